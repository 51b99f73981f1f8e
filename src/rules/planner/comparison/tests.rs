//! Simulates the comparison on a model of etcd's history, with writes, lag, compactions, restarts and timeouts.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use super::*;
use crate::admission::fixture::{member, start};

const MEMBERS: usize = 3;
const SEEDS: u64 = 3_000;
/// The rounds with faults, and those after them.
const FAULTY_ROUNDS: u64 = 30;
const CALM_ROUNDS: u64 = 30;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Entry {
    Put,
    Compact,
    WriteCheck,
}

/// What has happened to the last write before the start, on one member.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Damage {
    None,
    Changed,
    Lost,
    Repeated,
}

struct World {
    rng: StdRng,
    log: Vec<Entry>,
    applied: [usize; MEMBERS],
    odd: (usize, Damage),
    /// The chances of a write, a compaction, and of each fault.
    rates: (f64, f64, f64),
    has_keys: bool,
    /// A server restarts at most once, and meanwhile serves an earlier revision than it has reported.
    may_restart: bool,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let damage = [
            Damage::None,
            Damage::None,
            Damage::Changed,
            Damage::Lost,
            Damage::Repeated,
        ];
        let odd = (
            rng.random_range(0..MEMBERS),
            damage[rng.random_range(0..damage.len())],
        );
        let rates = (
            [0.0, 0.05, 1.0][rng.random_range(0..3)],
            [0.0, 0.1][rng.random_range(0..2)],
            0.3,
        );
        let has_keys = odd.1 != Damage::None || rng.random_bool(0.7);
        Self {
            rng,
            log: vec![Entry::Put],
            applied: [0; MEMBERS],
            odd,
            rates,
            has_keys,
            may_restart: true,
        }
    }

    fn step(&mut self) {
        let (writes, compactions, faults) = self.rates;
        self.log
            .extend(self.rng.random_bool(writes).then_some(Entry::Put));
        self.log
            .extend(self.rng.random_bool(compactions).then_some(Entry::Compact));
        for applied in &mut self.applied {
            if !self.rng.random_bool(3.0 * faults) {
                *applied = self.log.len();
            }
        }
    }

    fn hash(&mut self, server: usize, revision: Option<u64>) -> MemberHash {
        self.step();
        let mut history = match self.odd {
            (odd, Damage::Changed) if odd == server => vec![1, 1, 1, 1, 1, 1, 2],
            (odd, Damage::Lost) if odd == server => vec![1; 2],
            (odd, Damage::Repeated) if odd == server => vec![1; 12],
            _ => vec![1; 7],
        };
        let restarts = self.may_restart && self.rng.random_bool(self.rates.2 / 4.0);
        self.may_restart &= !restarts;
        let mut compacted = 0;
        for (index, entry) in self.log[..if restarts { 0 } else { self.applied[server] }]
            .iter()
            .enumerate()
        {
            match entry {
                Entry::Put => history.push(10 + index),
                Entry::Compact => compacted += 1,
                Entry::WriteCheck => {}
            }
        }
        let latest = history.len() as u64;
        let revision = revision.filter(|it| *it <= latest).unwrap_or(latest);
        let leftovers = (!self.has_keys && compacted > 0).then_some(server);
        // A torn read stands for any fault that the model lacks.
        let noise = restarts && self.rng.random_bool(0.5);
        let mut hasher = DefaultHasher::new();
        (
            &history[..usize::try_from(revision).unwrap()],
            compacted,
            leftovers,
            noise,
        )
            .hash(&mut hasher);
        MemberHash {
            value: u32::try_from(hasher.finish() >> 32).unwrap(),
            compacted,
            revision,
            latest,
        }
    }

    fn pass(&mut self, request: &HashRequest) -> Hashes {
        let own = self.hash(0, request.revision);
        let mut members = BTreeMap::from([(member(0), own)]);
        for server in (1..MEMBERS).filter(|it| request.others.contains(&member(*it))) {
            if !self.rng.random_bool(self.rates.2 / 2.0) {
                members.insert(member(server), self.hash(server, Some(own.revision)));
            }
        }
        let is_quiet = self.hash(0, None).latest == own.revision;
        Hashes {
            revision: own.revision,
            is_quiet,
            has_keys: self.has_keys,
            members,
        }
    }
}

/// A rule that the simulation breaks, to show that its checks notice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Rule {
    SameCompaction,
    SomeKey,
    CaughtUp,
    Confirmation,
    LatestRevision,
    CommonRevision,
    KeptDifference,
}

/// Advances a comparator that lacks `rule`, by falsifying what that rule reads or discarding what it returns.
fn advance_without(
    rule: Rule,
    comparator: &mut Comparator,
    mut round: Round<'_>,
) -> Option<HashRequest> {
    let mut hashes = round.hashes.cloned();
    match (rule, &mut hashes) {
        (Rule::SameCompaction, Some(hashes)) => {
            let latest = hashes.members.values().map(|hash| hash.compacted).max();
            for hash in hashes.members.values_mut() {
                hash.compacted = latest.unwrap_or_default();
            }
        }
        (Rule::SomeKey, Some(hashes)) => hashes.has_keys = true,
        (Rule::CaughtUp, _) => {
            for subject in round.members.values_mut() {
                subject.applied = Some(u64::MAX);
            }
        }
        // The previous pass seems to have found the same groups.
        (Rule::Confirmation, Some(hashes)) => {
            let previous = comparator.unconfirmed.get_or_insert(UnconfirmedPass {
                hashes: Hashes::default(),
                groups: Vec::new(),
                is_repeat: false,
                index: None,
            });
            previous.groups = group_members(hashes, None);
        }
        // The cluster never seems idle.
        (Rule::LatestRevision, _) => {
            if let Some(previous) = &mut comparator.unconfirmed {
                previous.is_repeat = false;
            }
        }
        // The members that differed seem to have been removed.
        (Rule::KeptDifference, Some(_)) => round.members.clear(),
        (Rule::CommonRevision, _) | (_, None) => {}
    }

    let hashes = hashes.as_ref();
    let mut request = comparator.advance(&Round { hashes, ..round })?;
    if rule == Rule::CommonRevision {
        request.revision = None;
    }
    Some(request)
}

/// Returns the property that a seed violates.
fn simulate(seed: u64, disabled: Option<Rule>) -> Result<(), &'static str> {
    let mut world = World::new(seed);
    let mut comparator = Comparator::default();
    let (ids, start, mut hashes) = (Vec::from_iter((0..MEMBERS).map(member)), start(), None);
    let odd = (world.odd.1 != Damage::None).then(|| member(world.odd.0));
    let (mut differed, mut passes) = (false, 0);
    for number in 0..FAULTY_ROUNDS + CALM_ROUNDS {
        if number == FAULTY_ROUNDS {
            world.rates = (world.rates.0.floor(), 0.0, 0.0);
        }
        world.step();
        let subject = |it: usize| Subject {
            is_voter: true,
            is_ready: true,
            applied: Some(world.applied[it] as u64),
        };
        let members = ids.iter().zip((0..MEMBERS).map(subject)).collect();
        let commits = !world.rng.random_bool(world.rates.2);
        if commits {
            world.log.push(Entry::WriteCheck);
            world.applied[0] = world.log.len();
        }
        let elapsed = Duration::from_mins(30 * number);
        let (now, unix_ms, result) = (start + elapsed, millis(elapsed), hashes.take());
        let round = Round {
            me: &ids[0],
            members,
            commits,
            is_periodic: true,
            hashes: result.as_ref(),
            now,
            unix_ms,
        };
        let request = match disabled {
            Some(rule) => advance_without(rule, &mut comparator, round),
            None => comparator.advance(&round),
        };
        hashes = request.map(|request| world.pass(&request));
        passes += u64::from(hashes.is_some() && number >= FAULTY_ROUNDS + CALM_ROUNDS - 12);
        let groups = comparator.result.as_ref().map_or(&[][..], |it| &it.groups);
        if groups
            .iter()
            .filter(|it| it.iter().any(|id| Some(id) != odd.as_ref()))
            .count()
            > 1
        {
            return Err("false alarm");
        }
        if std::mem::replace(&mut differed, groups.len() > 1)
            && groups.iter().flatten().all(|id| Some(id) != odd.as_ref())
        {
            return Err("forgotten difference");
        }
    }
    let is_named = |odd| {
        comparator
            .result
            .as_ref()
            .is_some_and(|it| it.groups.len() == 2 && it.groups.contains(&[odd].into()))
    };
    match odd {
        Some(odd) => is_named(odd).then_some(()).ok_or("missed difference"),
        None => (passes <= 2 || !world.has_keys)
            .then_some(())
            .ok_or("needless passes"),
    }
}

#[test]
fn only_real_differences_are_found_and_all_of_them() {
    for seed in 0..SEEDS {
        assert_eq!(simulate(seed, None), Ok(()), "seed {seed}");
    }
}

#[test]
fn every_mutant_is_caught() {
    for (rule, expected) in [
        (Rule::SameCompaction, "false alarm"),
        (Rule::SomeKey, "false alarm"),
        (Rule::CaughtUp, "false alarm"),
        (Rule::Confirmation, "false alarm"),
        (Rule::LatestRevision, "missed difference"),
        (Rule::CommonRevision, "missed difference"),
        (Rule::KeptDifference, "forgotten difference"),
    ] {
        assert!(
            (0..SEEDS).any(|seed| simulate(seed, Some(rule)) == Err(expected)),
            "{rule:?}"
        );
    }
}

#[test]
fn health_is_unconfirmed_until_the_first_result_or_failure() {
    for (seed, fails) in (0..200).flat_map(|seed| [(seed, false), (seed, true)]) {
        let (mut world, mut comparator) = (World::new(seed), Comparator::default());
        world.rates = (world.rates.0.floor(), 0.0, 0.0);
        let (ids, start, mut hashes) = (Vec::from_iter((0..MEMBERS).map(member)), start(), None);
        for number in 0..CALM_ROUNDS {
            let subject = Subject {
                is_voter: true,
                is_ready: true,
                applied: Some(number),
            };
            let (members, result) = (ids.iter().map(|id| (id, subject)).collect(), hashes.take());
            let now = start + Duration::from_secs(number);
            let round = Round {
                me: &ids[0],
                members,
                commits: true,
                is_periodic: true,
                hashes: result.as_ref(),
                now,
                unix_ms: 0,
            };
            hashes = comparator.advance(&round).map(|it| {
                if fails {
                    Hashes::default()
                } else {
                    world.pass(&it)
                }
            });
            let is_open = if fails {
                number == 0
            } else {
                comparator.result.is_none()
            };
            assert_eq!(
                comparator.is_unconfirmed(),
                is_open,
                "seed {seed}, round {number}"
            );
        }
    }
}

#[test]
fn members_that_agree_are_compared_again_only_if_the_comparison_is_periodic() {
    for is_periodic in [true, false] {
        let mut world = World::new(0);
        world.odd = (0, Damage::None);
        world.rates = (0.0, 0.0, 0.0);
        world.has_keys = true;

        let ids = Vec::from_iter((0..MEMBERS).map(member));
        let start = start();
        let mut comparator = Comparator::default();
        let mut hashes = None;
        let mut last_pass = None;
        for hour in 0..24 {
            let subject = Subject {
                is_voter: true,
                is_ready: true,
                applied: Some(hour),
            };
            let elapsed = Duration::from_hours(hour);
            let request = comparator.advance(&Round {
                me: &ids[0],
                members: ids.iter().map(|id| (id, subject)).collect(),
                commits: true,
                is_periodic,
                hashes: hashes.as_ref(),
                now: start + elapsed,
                unix_ms: millis(elapsed),
            });

            hashes = request.map(|request| world.pass(&request));
            if hashes.is_some() {
                last_pass = Some(elapsed);
            }
        }

        assert_eq!(last_pass.unwrap() >= INTERVAL, is_periodic);
    }
}
