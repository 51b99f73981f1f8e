//! Property tests of the membership change rules over random observations, with mutation tests that disable one rule at
//! a time.
//!
//! The oracle reads only the observations and shares no predicates with the implementation. It can detect an unsafe
//! change but not a missing one, so rules that only ensure progress are left to the model check.

use std::{collections::BTreeMap, time::Duration};

use chronik_core::node::Role;
use proptest::prelude::*;
use rand::{SeedableRng as _, rngs::StdRng};

use super::{
    AbsenceReason, Agent, AgentLiveness, Change, ClusterMemberEntry, ClusterObservation, Decider,
    ObservedHealth, OperatorRequest, PersistedOrdinals, ReconfigCapabilities, Removal,
    RequestEvaluation, Step,
    absence_timers::AbsenceTimers,
    fixture::{self, CHRONIK, ETCD, ZOOKEEPER, id, member},
    mutants::{Mutant, Rule},
    policy::PolicyEvaluator,
};
use crate::admission::AgentServerState;

/// Number of servers in a random cluster.
const SERVERS: usize = 7;

/// A sequence of observations of a random cluster, each with the delay until the next.
type ObservationHistory = Vec<(ClusterObservation, Duration)>;

/// Random generator for one history of observations. The same seed gives the same history.
struct HistoryGenerator(StdRng);

impl HistoryGenerator {
    fn chance(&mut self, percent: u32) -> bool {
        self.0.random_range(0..100) < percent
    }

    fn one_of<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.0.random_range(0..choices.len())].clone()
    }

    fn address(&mut self) -> Option<String> {
        self.chance(25)
            .then(|| format!("10.0.0.{}:1", self.0.random_range(0..4)))
    }

    fn agent(&mut self, server: usize) -> Agent {
        let away = self.one_of(&[
            AbsenceReason::Failed,
            AbsenceReason::Left,
            AbsenceReason::Retired,
            AbsenceReason::Forgotten,
        ]);
        let liveness = match self.0.random_range(0..10) {
            0..6 => AgentLiveness::Alive,
            6 => AgentLiveness::AwayForSome(away),
            _ => AgentLiveness::AwayForAll(away),
        };
        let server_state = self.one_of(&[
            AgentServerState::Unknown,
            AgentServerState::Empty,
            AgentServerState::Waiting,
            AgentServerState::Waiting,
            AgentServerState::Begun,
            AgentServerState::Begun,
            AgentServerState::Lost,
        ]);
        Agent {
            liveness,
            role: if self.chance(10) {
                Role::Observer
            } else {
                Role::Server
            },
            is_proven: self.chance(80),
            is_leaving: self.chance(10),
            address: self.address(),
            ..fixture::agent(server, server_state)
        }
    }

    fn member_entry(&mut self, server: usize) -> ClusterMemberEntry {
        let seen = match self.0.random_range(0..9) {
            0..2 => ObservedHealth::Down,
            2 => ObservedHealth::Up,
            _ => ObservedHealth::CaughtUp,
        };
        let is_voter = self.chance(80);
        ClusterMemberEntry {
            has_run: self.one_of(&[None, None, None, Some(true), Some(false)]),
            address: self.address(),
            node: self.chance(90).then(|| id(server)),
            ..fixture::member_entry(server, is_voter, seen)
        }
    }

    /// Replaces one server's agent and member list entry with random ones, or omits them.
    fn randomize_server(&mut self, observation: &mut ClusterObservation, server: usize) {
        observation.agents.remove(&id(server));
        observation.list.members.remove(&member(server));
        if self.chance(90) {
            observation.agents.insert(id(server), self.agent(server));
        }
        if self.chance(65) {
            observation
                .list
                .members
                .insert(member(server), self.member_entry(server));
        }
    }

    /// Generates a sequence of observations in which consecutive ones differ in at most one server.
    fn history(&mut self) -> ObservationHistory {
        let kind = self.one_of(&[ETCD, ZOOKEEPER, CHRONIK]);
        let mut observation = fixture::look(kind, 0, 0);
        observation.list.version = self.chance(50).then(|| self.0.random_range(0..9));
        observation.settings.voters = self
            .one_of(&[None, None, Some(1_u16), Some(3), Some(5), Some(7)])
            .map(|max| max.try_into().unwrap());
        observation.settings.founders = self.0.random_range(1..=SERVERS);
        observation.settings.has_group_key = self.chance(85);
        let timeout = Duration::from_secs(self.one_of(&[30, 300]));
        observation.settings.replace_failed = self.chance(90).then_some(timeout);
        if self.chance(20) {
            let mut on_disk = BTreeMap::new();
            for server in 0..SERVERS {
                if self.chance(80) {
                    on_disk.insert(id(server), self.0.random_range(0..4));
                }
            }
            observation.numbers = Some(PersistedOrdinals { on_disk });
        }
        (0..SERVERS).for_each(|server| self.randomize_server(&mut observation, server));
        let mut history = Vec::new();
        for _ in 0..self.0.random_range(0..14) {
            let gap = self.one_of(&[5, 30, 60, 60, 60, 60, 61]);
            history.push((observation.clone(), Duration::from_secs(gap)));
            if self.chance(30) {
                let server = self.0.random_range(0..SERVERS);
                self.randomize_server(&mut observation, server);
            }
        }
        history.push((observation, Duration::ZERO));
        history
    }
}

fn history(seed: u64) -> ObservationHistory {
    HistoryGenerator(StdRng::seed_from_u64(seed)).history()
}

/// Returns how long the predicate `is` has held continuously, up to the last observation. A gap of more than 60 seconds
/// between observations ends the period.
fn continuous_duration(
    history: &ObservationHistory,
    is: impl Fn(&ClusterObservation) -> bool,
) -> Duration {
    let mut held = Duration::ZERO;
    let mut observations = history.iter().rev();
    assert!(
        observations
            .next()
            .is_none_or(|(observation, _)| is(observation)),
        "the predicate must hold in the last observation"
    );
    for (observation, gap) in observations {
        if !is(observation) || *gap > Duration::from_mins(1) {
            break;
        }
        held += *gap;
    }
    held
}

fn voters(observation: &ClusterObservation) -> Vec<&ClusterMemberEntry> {
    observation
        .list
        .members
        .values()
        .filter(|member| member.is_voter)
        .collect()
}

fn agent_of<'a>(
    observation: &'a ClusterObservation,
    listed: &ClusterMemberEntry,
) -> Option<&'a Agent> {
    observation.agents.get(&listed.node?)
}

fn is_gone(observation: &ClusterObservation, listed: &ClusterMemberEntry) -> bool {
    let is_away = agent_of(observation, listed)
        .is_some_and(|agent| matches!(agent.liveness, AgentLiveness::AwayForAll(_)));
    listed.seen == ObservedHealth::Down && is_away
}

fn is_eligible(agent: &Agent) -> bool {
    agent.liveness == AgentLiveness::Alive && agent.role == Role::Server && !agent.is_leaving
}

fn is_ready(observation: &ClusterObservation, listed: &ClusterMemberEntry) -> bool {
    !listed.is_voter
        && listed.seen == ObservedHealth::CaughtUp
        && agent_of(observation, listed).is_some_and(is_eligible)
}

/// Returns the total number of voters and the number that are up after `change`.
fn tally_after(observation: &ClusterObservation, change: &Change) -> (usize, usize) {
    let count = voters(observation).len();
    let up = voters(observation)
        .iter()
        .filter(|voter| voter.seen != ObservedHealth::Down)
        .count();
    let of = |named: &super::NamedMember| &observation.list.members[&named.id];
    match change {
        Change::AdmitLearner(_) => (count, up),
        Change::AdmitVoter(_) => (count + 1, up),
        Change::Promote(_) => (count + 1, up + 1),
        Change::Remove(removed, _) if of(removed).is_voter => (
            count - 1,
            up - usize::from(of(removed).seen != ObservedHealth::Down),
        ),
        Change::Remove(..) => (count, up),
        Change::RemoveAndPromote { voter, .. } => (
            count,
            up + 1 - usize::from(of(voter).seen != ObservedHealth::Down),
        ),
        Change::UpdateAddress { member, .. } => {
            let is_up = of(member).is_voter && of(member).seen != ObservedHealth::Down;
            (count, up - usize::from(is_up))
        }
    }
}

macro_rules! rule {
    ($condition:expr, $what:literal) => {
        if !$condition {
            return Err($what);
        }
    };
}

/// Checks an automatic membership change against the safety properties, and returns the first one that it violates.
fn check_step(history: &ObservationHistory, step: &Step) -> Result<(), &'static str> {
    let observation = &history.last().unwrap().0;
    let (count, up) = tally_after(observation, &step.change);
    rule!(
        step.on_version == observation.list.version,
        "a step must be conditional on the observed version"
    );
    rule!(
        up > count / 2,
        "a majority of the new configuration must be up"
    );
    let all_up = voters(observation)
        .iter()
        .all(|voter| voter.seen != ObservedHealth::Down);
    let max = observation.settings.voters.map_or(
        if observation.list.kind.learner_room > 0 {
            usize::MAX
        } else {
            observation.settings.founders
        },
        super::VoterCount::get,
    );
    let grows = matches!(step.change, Change::AdmitVoter(_) | Change::Promote(_));
    rule!(
        !grows || count <= max,
        "the voter count must not exceed --voters"
    );
    rule!(
        !grows || count % 2 == 1 || all_up,
        "the voter count must not become even while a voter is down"
    );
    match &step.change {
        Change::AdmitLearner(joiner) | Change::AdmitVoter(joiner) => {
            let accepts_learner = all_up || observation.list.kind.admits_beside_the_dead;
            rule!(
                accepts_learner || matches!(step.change, Change::AdmitVoter(_)),
                "this server rejects learners while a voter is down"
            );
            let agent = &observation.agents[&joiner.node];
            let is_listed = observation
                .list
                .members
                .values()
                .any(|member| member.node == Some(joiner.node));
            rule!(
                is_eligible(agent) && !is_listed,
                "a joining server must have an eligible agent and not be a member"
            );
            rule!(
                matches!(
                    agent.server,
                    AgentServerState::Empty | AgentServerState::Waiting | AgentServerState::Lost
                ),
                "a joining server must have no data"
            );
            rule!(
                observation.settings.has_group_key && agent.is_proven,
                "the agent must prove the gossip key"
            );
            rule!(
                observation.numbers.is_some() == joiner.number.is_some(),
                "ordinal iff the server uses them"
            );
        }
        Change::Promote(learner) => {
            rule!(
                is_ready(observation, &observation.list.members[&learner.id]),
                "must be caught up"
            );
        }
        Change::RemoveAndPromote { voter, learner } => {
            rule!(
                observation.list.kind.can_swap,
                "the server must support atomic swaps"
            );
            rule!(
                is_ready(observation, &observation.list.members[&learner.id]),
                "must be caught up"
            );
            check_dead_long_enough(history, &voter.id)?;
        }
        Change::Remove(removed, why) => check_removal(history, &removed.id, *why)?,
        Change::UpdateAddress { member, address } => {
            let agent = agent_of(observation, &observation.list.members[&member.id]).unwrap();
            rule!(
                agent.is_proven && agent.address.as_ref() == Some(address),
                "must be advertised"
            );
        }
    }
    if matches!(step.change, Change::AdmitVoter(_)) {
        rule!(
            observation.list.kind.learner_room == 0,
            "must join as a learner first"
        );
        rule!(
            !has_pending(observation),
            "voters must be added one at a time"
        );
    }
    Ok(())
}

/// Returns true if a voter has been added but has never run.
fn has_pending(observation: &ClusterObservation) -> bool {
    voters(observation).iter().any(|voter| {
        let waits = agent_of(observation, voter)
            .is_some_and(|agent| agent.server == AgentServerState::Waiting);
        voter.seen == ObservedHealth::Down && voter.has_run.map_or(waits, |has_run| !has_run)
    })
}

fn check_dead_long_enough(
    history: &ObservationHistory,
    removed: &chronik_core::bootstrap::ServerId,
) -> Result<(), &'static str> {
    let observation = &history.last().unwrap().0;
    rule!(
        is_gone(observation, &observation.list.members[removed]),
        "the voter must be dead"
    );
    let held = continuous_duration(history, |observation| {
        observation
            .list
            .members
            .get(removed)
            .is_some_and(|it| it.is_voter && is_gone(observation, it))
    });
    rule!(
        observation
            .settings
            .replace_failed
            .is_some_and(|timeout| held >= timeout),
        "--replace-failed must have expired"
    );
    Ok(())
}

fn check_removal(
    history: &ObservationHistory,
    removed: &chronik_core::bootstrap::ServerId,
    why: Removal,
) -> Result<(), &'static str> {
    let observation = &history.last().unwrap().0;
    let listed = &observation.list.members[removed];
    let is_odd = voters(observation).len() % 2 == 1;
    match why {
        Removal::Gone => {
            check_dead_long_enough(history, removed)?;
            let ready = observation
                .list
                .members
                .values()
                .any(|member| is_ready(observation, member));
            let listed = |node| {
                observation
                    .list
                    .members
                    .values()
                    .any(|member| member.node == Some(node))
            };
            let waiting = observation.agents.iter().filter(|(node, agent)| {
                let is_empty = matches!(
                    agent.server,
                    AgentServerState::Empty | AgentServerState::Waiting | AgentServerState::Lost
                );
                is_eligible(agent) && is_empty && !listed(**node)
            });
            let addresses: Vec<_> = waiting.map(|(_, agent)| &agent.address).collect();
            // Two members never share an address, so a replacement at the same address needs the removal first.
            let inherits = addresses.contains(&&observation.list.members[removed].address);
            let ReconfigCapabilities {
                learner_room,
                admits_beside_the_dead,
                ..
            } = observation.list.kind;
            let has_learner = observation
                .list
                .members
                .values()
                .any(|member| !member.is_voter);
            let needs_room = learner_room == 0 || !admits_beside_the_dead && !has_learner;
            let takes_over = ready || inherits || !addresses.is_empty() && needs_room;
            rule!(
                !is_odd || takes_over,
                "an odd voter count needs a replacement"
            );
            rule!(
                !is_odd || inherits || !observation.list.kind.can_swap,
                "the swap must be atomic"
            );
        }
        Removal::NotUp => {
            rule!(
                listed.seen == ObservedHealth::Down,
                "the member must be down"
            );
            let is_down = |observation: &ClusterObservation| {
                observation
                    .list
                    .members
                    .get(removed)
                    .is_some_and(|member| member.seen == ObservedHealth::Down)
            };
            let has_lost_data = agent_of(observation, listed).is_some_and(|agent| {
                agent.is_alive() && agent.is_proven && agent.server == AgentServerState::Lost
            });
            let is_emptied_learner =
                !listed.is_voter && listed.has_run == Some(true) && has_lost_data;
            let seconds = if is_emptied_learner { 30 } else { 120 };
            rule!(
                continuous_duration(history, is_down) >= Duration::from_secs(seconds),
                "the member must have been down for two minutes, or an emptied learner for 30 s"
            );
        }
        Removal::Leaves => {
            let agent = agent_of(observation, listed)
                .filter(|agent| agent.liveness == AgentLiveness::Alive && agent.is_leaving);
            rule!(agent.is_some(), "the agent must be alive and leaving");
            let mut others = observation
                .list
                .members
                .iter()
                .filter(|(id, member)| *id != removed && member.is_voter);
            let all_up = others.all(|(_, member)| member.seen != ObservedHealth::Down);
            rule!(
                !listed.is_voter || !is_odd || all_up,
                "with an odd voter count, every other voter must be up"
            );
        }
        Removal::Asked => return Err("no operator requested the removal"),
    }
    Ok(())
}

/// Returns every change that the rules allow after this history of observations.
fn steps(history: &ObservationHistory, disabled: Option<Rule>) -> Vec<Step> {
    let mut now = fixture::start();
    let mut timers = AbsenceTimers::default();
    for (observation, gap) in history {
        timers.observe(observation, now);
        now += *gap;
    }
    let policy = PolicyEvaluator::new(&history.last().unwrap().0, &timers, now);
    Mutant { policy, disabled }.allowed_steps()
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(16_000) })]

    #[test]
    fn every_candidate_step_is_safe_and_first_is_chosen(seed: u64) {
        let history = history(seed);
        let all = steps(&history, None);
        for step in &all {
            prop_assert_eq!(check_step(&history, step), Ok(()), "{:?}", step);
        }
        let (mut one, mut two) = (Decider::default(), Decider::default());
        let mut now = fixture::start();
        for (observation, gap) in &history {
            let outcome = fixture::decide(&mut one, observation, now).0;
            prop_assert_eq!(&outcome, &fixture::decide(&mut two, observation, now).0);
            for wait in outcome.waits.values() {
                prop_assert!(!wait.code().is_empty() && !wait.to_string().ends_with(['.', ' ']));
            }
            now += *gap;
        }
        let outcome = fixture::decide(&mut one, &history.last().unwrap().0, now).0;
        prop_assert_eq!(outcome.step.as_ref(), all.first());
    }

    #[test]
    fn plan_keeps_quorum_unless_it_warns_otherwise(seed: u64, server in 0..SERVERS, kind in 0..3) {
        let history = history(seed);
        let observation = &history.last().unwrap().0;
        let mut decider = Decider::default();
        let ask = match kind {
            0 => OperatorRequest::Add(id(server)),
            1 => OperatorRequest::Remove(member(server)),
            _ => OperatorRequest::Replace(member(server)),
        };
        match decider.request(&ask, observation, fixture::start()).unwrap() {
            Ok(RequestEvaluation::Does(plan)) => {
                prop_assert_eq!(plan.step.on_version, observation.list.version);
                let (count, up) = tally_after(observation, &plan.step.change);
                let warns = plan.notes.iter().any(|note| note.to_string().contains("has no quorum"));
                prop_assert!(up > count / 2 || warns && count == 2, "{}", plan);
                let text = plan.to_string();
                prop_assert!(text.starts_with("first "), "{}", text);
                let all_up = voters(observation).iter().all(|voter| voter.seen != ObservedHealth::Down);
                let grows = matches!(plan.step.change, Change::AdmitVoter(_) | Change::Promote(_));
                prop_assert!(!grows || count % 2 == 1 || all_up, "{}", plan);
            }
            Ok(RequestEvaluation::Waits(wait)) => prop_assert!(!wait.sentence().is_empty()),
            Ok(RequestEvaluation::Done) => {}
            Err(refused) => {
                let text = refused.to_string();
                prop_assert!(text.contains(": "), "a cause and a remedy: {}", text);
            }
        }
    }
}

/// Returns the properties that fail when a rule is disabled. There are none if only the model check detects that.
fn expected_violations(rule: Rule) -> &'static [&'static str] {
    const EVEN_COUNT: &str = "the voter count must not become even while a voter is down";
    const OTHER_VOTER_DOWN: &str = "with an odd voter count, every other voter must be up";
    const NO_REPLACEMENT: &str = "an odd voter count needs a replacement";
    const TOO_EARLY: &str = "--replace-failed must have expired";

    match rule {
        Rule::SurplusRunsAsLearner
        | Rule::ShrinkEvenCount
        | Rule::FullStrength
        | Rule::RemoveNeverStarted => &[],
        Rule::Majority | Rule::NewMajority => &["a majority of the new configuration must be up"],
        Rule::LearnerFirst => &["must join as a learner first"],
        Rule::CaughtUp => &["must be caught up"],
        Rule::NoGrowthWhileVoterDown => &[EVEN_COUNT],
        Rule::UnreachableIsDown => &[
            EVEN_COUNT,
            OTHER_VOTER_DOWN,
            "this server rejects learners while a voter is down",
        ],
        Rule::OneAtATime => &["voters must be added one at a time"],
        Rule::VoterLimit => &["the voter count must not exceed --voters"],
        Rule::EmptyDataOnly => &["a joining server must have no data"],
        Rule::GossipKeyRequired | Rule::KeyProofRequired => {
            &["the agent must prove the gossip key"]
        }
        Rule::DeadConfirmedByAll => &["the voter must be dead", TOO_EARLY],
        Rule::ReplaceTimeout => &[TOO_EARLY],
        Rule::LearnerBeforeRemoval => &[NO_REPLACEMENT, "the swap must be atomic"],
        Rule::JoinerBeforeRemoval => &[NO_REPLACEMENT],
        Rule::StartupGrace => {
            &["the member must have been down for two minutes, or an emptied learner for 30 s"]
        }
        Rule::NoLeaveWhileVoterDown => &[OTHER_VOTER_DOWN],
        Rule::Version => &["a step must be conditional on the observed version"],
    }
}

#[test]
fn disabling_a_safety_rule_allows_an_unsafe_step() {
    for &rule in Rule::ALL {
        for &violation in expected_violations(rule) {
            let is_detected = (0..20_000).any(|seed| {
                let history = history(seed);
                steps(&history, Some(rule))
                    .iter()
                    .any(|step| check_step(&history, step) == Err(violation))
            });
            assert!(
                is_detected,
                "disabling {rule:?} did not violate: {violation}"
            );
        }
    }
}

#[test]
fn generator_covers_every_server_kind_and_change() {
    // The properties cover a combination of server kind and change only if the generator produces it.
    let mut met: Vec<(ReconfigCapabilities, std::mem::Discriminant<Change>)> = Vec::new();
    for seed in 0..20_000 {
        let history = history(seed);
        for step in steps(&history, None) {
            let entry = (history[0].0.list.kind, std::mem::discriminant(&step.change));
            if !met.contains(&entry) {
                met.push(entry);
            }
        }
    }
    let of = |kind: ReconfigCapabilities| met.iter().filter(|(met, _)| *met == kind).count();
    // Chronik: add voter, promote (the random member list may contain a learner), remove, update address. etcd: add
    // learner, promote, remove, update address. ZooKeeper: as etcd, plus atomic remove-and-promote.
    assert_eq!((of(CHRONIK), of(ETCD), of(ZOOKEEPER)), (4, 4, 5));
}
