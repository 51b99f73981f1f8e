//! Joining and rejoining the cluster. A node without members retries all known addresses indefinitely, and a node with
//! members keeps dialling the addresses that are missing from its cluster.

#[cfg(test)]
mod checker;
mod findings;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    time::{Duration, Instant},
};

use rand::{
    RngExt as _,
    rngs::StdRng,
    seq::{IteratorRandom as _, SliceRandom as _},
};

use self::findings::Findings;
use super::{
    action::{Action, Purpose, Question},
    clock::{Tick, Wait},
    facts::Facts,
    output::{Event, JoinId},
    timing::Timing,
};
use crate::bootstrap::protocols::{Mismatch, Protocols};

/// Number of seeds that a joining node tries to reach. Each costs a connection, but too few would be a single point of
/// failure.
const WANTED: usize = 3;
/// Maximum number of concurrent join dials. A round with more addresses waits for some dials to finish.
const MAX_OUTSTANDING: usize = 96;
/// Maximum number of scheduled join rounds. Startup schedules one, and each provider's first seed list adds another.
const MAX_PLANNED: usize = 4;

/// Maximum number of operator-supplied join addresses to remember. The oldest is evicted first.
const MAX_ASKED: usize = 1_024;
/// Time for which an operator-supplied address is retried without a response, long enough for a host to return from
/// repair.
const ASKED_FOR: Duration = Duration::from_secs(3_600);
/// Maximum number of addresses, in addition to the seeds, that are remembered as having responded.
const MAX_ANSWERED: usize = 1_024;

/// Join state: candidate addresses, the current round of dials, and operators' pending join requests.
#[derive(Debug)]
pub(super) struct Joining {
    /// Addresses that the discovery providers currently list.
    seeds: BTreeSet<SocketAddr>,
    /// Addresses that an operator asked to join, each with the time of the last request or response.
    asked: BTreeMap<SocketAddr, Instant>,
    /// Member addresses from the previous run, loaded from the state directory.
    cached: BTreeSet<SocketAddr>,
    /// Addresses that turned out to be this node.
    own: BTreeSet<SocketAddr>,
    /// Addresses at which an agent has responded, whatever address it advertises.
    answered: BTreeSet<SocketAddr>,
    /// Seeds whose latest response named another cluster.
    other_cluster: BTreeSet<SocketAddr>,
    findings: Findings,
    round: Option<Round>,
    /// Number of unfinished join dials, including those from earlier rounds.
    outstanding: usize,
    /// Number of scheduled rounds that have not started.
    planned: usize,
    /// Number of consecutive rounds that reached no agent.
    fruitless: u32,
    /// Operators' pending join requests.
    joins: BTreeMap<JoinId, Join>,
    next_join: u64,
}

/// An operator's request to join a set of addresses.
#[derive(Debug)]
struct Join {
    outstanding: usize,
    /// Addresses whose dial has finished, each with its error if it failed.
    ended: Vec<(SocketAddr, Option<String>)>,
}

/// One join attempt over the candidate addresses. It dials them in batches of doubling size until enough have
/// responded.
#[derive(Debug)]
struct Round {
    /// All addresses of this round; `None` if they fit into one batch.
    long: Option<BTreeSet<SocketAddr>>,
    /// Addresses not dialled yet, popped from the end.
    waiting: Vec<SocketAddr>,
    reached: usize,
    width: usize,
}

impl Joining {
    /// Creates the join state for a node at `own`, with the member addresses cached from its previous run. The first
    /// round counts as scheduled.
    pub(super) fn new(own: SocketAddr, cached: Vec<SocketAddr>) -> Self {
        Self {
            seeds: BTreeSet::new(),
            asked: BTreeMap::new(),
            cached: cached.into_iter().collect(),
            own: [own].into(),
            answered: BTreeSet::new(),
            other_cluster: BTreeSet::new(),
            findings: Findings::default(),
            round: None,
            outstanding: 0,
            planned: 1,
            fruitless: 0,
            joins: BTreeMap::new(),
            next_join: 0,
        }
    }

    /// Replaces the seed addresses. Returns true if there is a new one that is not this node's own address.
    pub(super) fn set_seeds(&mut self, seeds: impl IntoIterator<Item = SocketAddr>) -> bool {
        let seeds: BTreeSet<_> = seeds.into_iter().collect();
        let any_new = seeds.difference(&self.seeds).any(|addr| !self.own.contains(addr));
        self.other_cluster.retain(|addr| seeds.contains(addr));
        self.seeds.difference(&seeds).for_each(|addr| self.findings.forget_seed(*addr));
        self.seeds = seeds;
        any_new
    }

    /// Dials `addrs` at an operator's request and remembers them for later join rounds.
    pub(super) fn join(
        &mut self,
        addrs: impl IntoIterator<Item = SocketAddr>,
        now: Instant,
        out: &mut Vec<Action>,
    ) -> JoinId {
        let id = JoinId(self.next_join);
        self.next_join += 1;
        let addrs: BTreeSet<_> = addrs.into_iter().collect();
        self.joins.insert(id, Join { outstanding: addrs.len(), ended: Vec::new() });
        self.remember_asked(&addrs, now);
        for to in addrs {
            out.push(Action::Ask { to, question: Question::State, purpose: Purpose::Asked(id) });
        }
        self.finish_join(id, out);
        id
    }

    fn remember_asked(&mut self, addrs: &BTreeSet<SocketAddr>, now: Instant) {
        self.asked.extend(addrs.iter().map(|addr| (*addr, now)));
        let too_many = self.asked.len().saturating_sub(MAX_ASKED);
        if too_many > 0 {
            let mut oldest: Vec<_> = self.asked.iter().map(|(addr, at)| (*at, *addr)).collect();
            oldest.sort_unstable();
            for (_, addr) in &oldest[..too_many] {
                self.asked.remove(addr);
            }
        }
    }

    /// Removes operator-supplied addresses that have not responded within `ASKED_FOR`.
    fn forget_asked(&mut self, now: Instant) {
        self.asked.retain(|_, at| now.saturating_duration_since(*at) < ASKED_FOR);
    }

    /// Records the result for one address of an operator's join request.
    pub(super) fn end_asked(
        &mut self,
        id: JoinId,
        to: SocketAddr,
        outcome: Result<(), String>,
        out: &mut Vec<Action>,
    ) {
        if let Some(join) = self.joins.get_mut(&id) {
            join.outstanding -= 1;
            join.ended.push((to, outcome.err()));
        }
        self.finish_join(id, out);
    }

    fn finish_join(&mut self, id: JoinId, out: &mut Vec<Action>) {
        if self.joins.get(&id).is_some_and(|join| join.outstanding == 0)
            && let Some(join) = self.joins.remove(&id)
        {
            out.push(Action::Emit(Event::JoinEnded(id, join.ended)));
        }
    }

    /// Marks `addr` as this node's own address, so that join rounds skip it.
    pub(super) fn mark_own(&mut self, addr: SocketAddr) {
        self.own.insert(addr);
        self.findings.clear(addr);
    }

    /// Returns true if `addr` is known to be one of this node's own addresses.
    pub(super) fn is_own(&self, addr: SocketAddr) -> bool {
        self.own.contains(&addr)
    }

    /// Records that an agent responded at `addr`. This is remembered at least as long as a provider lists the address.
    pub(super) fn mark_answered(&mut self, addr: SocketAddr, now: Instant) {
        if let Some(at) = self.asked.get_mut(&addr) {
            *at = now;
        }
        if self.answered.len() > self.seeds.len() + MAX_ANSWERED {
            self.answered.retain(|addr| self.seeds.contains(addr));
        }
        self.answered.insert(addr);
        self.findings.clear(addr);
    }

    /// Records whether the latest dial of `addr` reached another cluster. Any other outcome withdraws that finding, because the
    /// address may have been reassigned.
    pub(super) fn note_cluster(
        &mut self,
        addr: SocketAddr,
        is_other: bool,
        rng: &mut StdRng,
        out: &mut Vec<Action>,
    ) {
        if !is_other {
            self.other_cluster.remove(&addr);
            return;
        }
        self.findings.clear(addr);
        if self.seeds.contains(&addr) && self.other_cluster.insert(addr) {
            // That cluster probably has more seeds in the list, and each delays the bootstrap until it has been dialled.
            let unanswered = self.seeds.iter().copied().filter(|seed| !self.has_answered(*seed));
            out.extend(unanswered.sample(rng, WANTED).into_iter().map(Action::exchange));
        }
    }

    /// Records that a dial of `addr` has ended, or that an incompatible agent has called from there.
    pub(super) fn note_protocol(&mut self, addr: SocketAddr, mismatch: Option<Mismatch>, now: Instant) {
        let is_seed = self.seeds.contains(&addr);
        if is_seed {
            self.findings.note_dialled(addr, now);
        }
        if let Some(mismatch) = mismatch.filter(|_| !self.own.contains(&addr)) {
            self.findings.note_mismatch(addr, mismatch, is_seed, now);
        }
    }

    /// Dials the seeds whose check is due. While this node is alone, its round makes the first dial of each.
    pub(super) fn check_protocols(
        &mut self,
        due: &[(SocketAddr, Instant)],
        is_alone: bool,
        out: &mut Vec<Action>,
    ) -> Protocols {
        let unchecked = self.findings.await_dials(due);
        let to_dial = unchecked.iter().filter(|seed| !is_alone || self.findings.was_dialled(**seed));
        out.extend(to_dial.copied().map(Action::exchange));
        Protocols { incompatible: self.findings.incompatible().collect(), unchecked }
    }

    /// True if the results of the checks have changed since this was last called.
    pub(super) fn take_protocol_news(&mut self) -> bool {
        self.findings.take_changed()
    }

    /// True if an agent of this cluster or another has answered at `addr`.
    pub(super) fn has_answered(&self, addr: SocketAddr) -> bool {
        self.answered.contains(&addr) || self.own.contains(&addr) || self.other_cluster.contains(&addr)
    }

    /// Starts a join round over all known addresses, including those of failed members, and schedules the next round.
    pub(super) fn begin_round(&mut self, facts: &Facts<'_>, rng: &mut StdRng, out: &mut Vec<Action>) {
        self.forget_asked(facts.now);
        let failed = facts.roster.failed(facts.me().id).map(|peer| peer.addr());
        if self.try_begin_round(failed, rng) {
            self.widen(facts.timing, out);
        }
        if self.try_plan() {
            let wait = facts.timing.join_backoff.wait(self.fruitless, rng);
            out.push(Action::After(Wait::Exactly(wait), Tick::JoinRound));
        }
    }

    /// Starts a round in random order and returns true, unless a large round is still running. Such a round takes
    /// minutes if no host responds, and restarting it would never reach its last addresses. It therefore continues,
    /// with new addresses dialled next.
    fn try_begin_round(&mut self, failed: impl Iterator<Item = SocketAddr>, rng: &mut StdRng) -> bool {
        let known = self.seeds.iter().chain(self.asked.keys()).chain(&self.cached).copied();
        let all: BTreeSet<_> = known.chain(failed).filter(|addr| !self.own.contains(addr)).collect();
        self.fruitless = self.fruitless.saturating_add(1);
        if let Some(Round { long: Some(of), waiting, .. }) = &mut self.round
            && !waiting.is_empty()
        {
            waiting.retain(|addr| all.contains(addr));
            let mut new: Vec<_> = all.difference(of).copied().collect();
            new.shuffle(rng);
            of.extend(&new);
            waiting.extend(new);
            return false;
        }
        let mut waiting: Vec<_> = all.iter().copied().collect();
        waiting.shuffle(rng);
        let long = (waiting.len() > MAX_OUTSTANDING).then_some(all);
        if long.is_some() {
            // Dial addresses that have had an agent first, because they are more likely to have one now.
            waiting.sort_by_key(|addr| self.cached.contains(addr) || self.answered.contains(addr));
        }
        self.round = Some(Round { long, waiting, reached: 0, width: WANTED });
        true
    }

    /// Reserves one more scheduled round. Returns false if the limit has been reached.
    fn try_plan(&mut self) -> bool {
        let may = self.planned < MAX_PLANNED;
        self.planned += usize::from(may);
        may
    }

    /// Schedules a join round immediately, because the SWIM engine has no active members left.
    pub(super) fn plan_now(&mut self, facts: &Facts<'_>, out: &mut Vec<Action>) {
        if self.try_plan() {
            out.push(Action::At(facts.now, Tick::JoinRound));
        }
    }

    /// Records that a scheduled round's timer has fired.
    pub(super) fn note_due(&mut self) {
        self.planned = self.planned.saturating_sub(1);
    }

    /// Dials the round's next batch of addresses and schedules the following batch. Does nothing if the round has
    /// finished.
    pub(super) fn widen(&mut self, timing: &Timing, out: &mut Vec<Action>) {
        let Some(addrs) = self.next_batch() else { return };
        let ask = |to| Action::Ask { to, question: Question::State, purpose: Purpose::Round };
        out.extend(addrs.into_iter().map(ask));
        out.push(Action::After(Wait::Exactly(timing.widen_after), Tick::Widen));
    }

    /// Returns the next batch of addresses, which is empty while too many dials are unfinished, or `None` if the round
    /// has finished.
    fn next_batch(&mut self) -> Option<Vec<SocketAddr>> {
        let round = self.round.as_mut()?;
        if round.reached >= WANTED || round.waiting.is_empty() {
            self.round = None;
            return None;
        }
        let free = MAX_OUTSTANDING.saturating_sub(self.outstanding);
        let count = round.width.min(free).min(round.waiting.len());
        round.width = (2 * round.width).min(MAX_OUTSTANDING);
        self.outstanding += count;
        Some(round.waiting.split_off(round.waiting.len() - count))
    }

    /// Records the result of one dial in a join round.
    pub(super) fn note_ended(&mut self, dial: DialEnd) {
        if dial == DialEnd::Reached {
            self.fruitless = 0;
        }
        self.outstanding = self.outstanding.saturating_sub(1);
        if let Some(round) = &mut self.round {
            round.reached += usize::from(dial == DialEnd::Reached);
        }
    }

    /// Dials at most one missing address, to heal partitions. A failed member may have recovered, and a seed that is
    /// not a member may belong to another half of the cluster.
    pub(super) fn heal(&mut self, facts: &Facts<'_>, rng: &mut StdRng, out: &mut Vec<Action>) {
        self.forget_asked(facts.now);
        self.findings.expire(&self.seeds, facts);
        let active = facts.engine.members().map(|peer| peer.addr());
        let failed = facts.roster.failed(facts.me().id).map(|peer| peer.addr());
        if let Some(to) = self.choose_missing(active, failed, rng) {
            out.push(Action::exchange(to));
        }
    }

    /// Picks at most one missing address. The probability is chosen so that all `active` nodes together dial each
    /// address about once per period.
    fn choose_missing(
        &self,
        active: impl Iterator<Item = SocketAddr>,
        failed: impl Iterator<Item = SocketAddr>,
        rng: &mut StdRng,
    ) -> Option<SocketAddr> {
        let mut missing: BTreeSet<_> = self.seeds.iter().chain(self.asked.keys()).copied().collect();
        // Remove members from the seed set instead of collecting them: there are usually far more members than seeds.
        let mut count = 0;
        for addr in active {
            count += 1;
            missing.remove(&addr);
        }
        missing.extend(failed);
        missing.extend(
            self.findings.incompatible().map(|(addr, _)| addr).filter(|addr| self.cached.contains(addr)),
        );
        missing.retain(|addr| !self.own.contains(addr));
        // The set is small enough for a linear scan.
        let nth = rng.random_range(0..missing.len().max(count).max(1));
        missing.into_iter().nth(nth)
    }
}

/// The result of one dial in a join round.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DialEnd {
    /// An agent responded.
    Reached,
    /// The dial failed or was skipped.
    Failed,
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng as _;

    use super::*;
    use crate::gossip::{
        fixture::{View, peer, start},
        swim::member::MemberState,
    };

    fn addr(port: u16) -> SocketAddr {
        ([10, 0, 0, 1], port).into()
    }

    #[test]
    fn a_round_widens_until_three_have_answered() {
        let mut rng = StdRng::seed_from_u64(1);
        let mut joining = Joining::new(addr(1), vec![]);
        joining.set_seeds((1..=51).map(addr));
        joining.try_begin_round(std::iter::empty(), &mut rng);
        let first = joining.next_batch().unwrap();
        assert_eq!(first.len(), 3);
        assert!(!first.contains(&addr(1)), "a node never dials itself");
        let sizes: Vec<_> = (0..4).map(|_| joining.next_batch().unwrap().len()).collect();
        assert_eq!(sizes, [6, 12, 24, 5], "fifty addresses are dialled in five steps");

        joining.try_begin_round(std::iter::empty(), &mut rng);
        joining.next_batch();
        (0..3).for_each(|_| joining.note_ended(DialEnd::Reached));
        assert_eq!(joining.next_batch(), None, "three are enough");
    }

    #[test]
    fn a_round_over_thousands_dials_each_though_it_is_begun_again_and_bounds_those_that_do_not_answer() {
        let mut rng = StdRng::seed_from_u64(3);
        let mut joining = Joining::new(addr(1), vec![addr(77)]);
        joining.set_seeds((2..=20_001).map(addr));
        assert!(joining.try_begin_round(std::iter::empty(), &mut rng));
        let (mut dialled, mut silent) = (Vec::new(), 0);
        while let Some(addrs) = joining.next_batch() {
            silent += addrs.len();
            dialled.extend(addrs);
            assert!(silent <= MAX_OUTSTANDING);
            // Let a random number of dials time out, possibly none.
            let over = rng.random_range(0..=silent.min(40));
            (0..over).for_each(|_| joining.note_ended(DialEnd::Failed));
            silent -= over;
            if dialled.len() > 10_000 && joining.set_seeds((3..=20_002).map(addr)) {
                assert!(!joining.try_begin_round(std::iter::empty(), &mut rng));
                assert_eq!(joining.round.as_ref().unwrap().waiting.last(), Some(&addr(20_002)), "it is new");
            }
        }
        assert!(dialled[..WANTED].contains(&addr(77)), "it was a member");
        let every: BTreeSet<_> = dialled.iter().copied().collect();
        assert_eq!(every.len(), dialled.len(), "twice");
        assert!((3..=20_002).all(|port| every.contains(&addr(port))));
    }

    #[test]
    fn a_missing_address_is_dialled_about_once_a_period_by_all_together() {
        let mut rng = StdRng::seed_from_u64(2);
        let joining = Joining::new(addr(1), vec![]);
        let dials = (0..10_000)
            .filter(|_| {
                joining.choose_missing((1..=100).map(addr), [addr(999)].into_iter(), &mut rng).is_some()
            })
            .count();
        assert!((80..120).contains(&dials), "{dials} of 10,000, expected one in a hundred");
    }

    #[test]
    fn an_operators_join_dials_each_address_once_and_ends_with_the_last() {
        let (mut joining, mut out) = (Joining::new(addr(1), vec![]), vec![]);
        let id = joining.join([addr(2), addr(3), addr(2)], start(), &mut out);
        let dialled: Vec<_> = out.iter().map(|action| format!("{action:?}")).collect();
        let ask = |port| format!("Ask {{ to: 10.0.0.1:{port}, question: State, purpose: Asked({id:?}) }}");
        assert_eq!(dialled, [ask(2), ask(3)]);
        out.clear();
        joining.end_asked(id, addr(2), Ok(()), &mut out);
        assert!(out.is_empty());
        joining.end_asked(id, addr(3), Err("silent".to_owned()), &mut out);
        let ended = vec![(addr(2), None), (addr(3), Some("silent".to_owned()))];
        assert!(matches!(&out[..], [Action::Emit(Event::JoinEnded(of, how))] if *of == id && *how == ended));
    }

    #[test]
    fn rounds_are_planned_one_after_the_other_and_not_without_end() {
        let view = View::of([]);
        let mut joining = Joining::new(addr(1), vec![]);
        let plan = |joining: &mut Joining| {
            let mut out = vec![];
            joining.plan_now(&view.facts(), &mut out);
            out.len()
        };
        let planned: Vec<_> = (0..5).map(|_| plan(&mut joining)).collect();
        assert_eq!(planned, [1, 1, 1, 0, 0], "the first is planned from the start");
        joining.note_due();
        assert_eq!(plan(&mut joining), 1);
    }

    #[test]
    fn a_failed_member_and_a_seed_that_is_no_member_are_missing() {
        let mut view = View::of([2]);
        view.apply(MemberState::down(peer(2)));
        let mut joining = Joining::new(peer(1).addr(), vec![]);
        joining.set_seeds([peer(1).addr(), addr(9)]);
        let mut dialled = BTreeSet::new();
        for seed in 0..50 {
            let mut out = vec![];
            joining.heal(&view.facts(), &mut StdRng::seed_from_u64(seed), &mut out);
            let [Action::Ask { to, purpose: Purpose::Exchange, .. }] = &out[..] else { panic!("{out:?}") };
            dialled.insert(*to);
        }
        assert_eq!(dialled, [peer(2).addr(), addr(9)].into());
    }
}
