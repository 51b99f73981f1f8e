//! Model checks of the changes that remove a running voter: scale-down, moves between zones and departures.
//!
//! The model ignores timeouts. At any moment one voter may be down, and the leader's agent may lose its memory.
//! **Safety:** no change lowers the number of voters, or of failures tolerated, below that of the desired size.
//! The window until an added voter starts is not covered; see `exceptions` in `cases`.
//! **Liveness:** without faults, the changes end at the desired size and the best spread.

use std::collections::BTreeSet;

use chronik_core::shared_state::RepairCause;

use crate::admission::{
    AgentServerState, Change, ClusterObservation, Facts, Handover, LayoutInputs, ObservedHealth,
    OperatorRequest, ReconfigCapabilities, Removal, RequestEvaluation,
    absence_timers::AbsenceTimers,
    candidate::Candidate,
    fixture::{self, CHRONIK, ETCD, ZOOKEEPER, id, member, member_entry},
    mutants,
    policy::PolicyEvaluator,
    request_planner::RequestPlanner,
    succession,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Server {
    Voter,
    /// Added as a voter, and yet to start.
    Pending,
    Learner,
    Joiner,
    Departed,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct State {
    servers: Vec<Server>,
    down: Option<usize>,
    handover: Option<Handover>,
}

/// A safety rule of layout changes that the model check breaks, to show that it is needed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LayoutRule {
    /// Every voter is up.
    AllUp,
    /// The cluster shrinks only if every voter's agent asks for it. During a rollout, the leader's value may be old.
    Unanimous,
    /// A voter moves only to a zone with at least two voters fewer.
    ZoneGap,
    /// The learner is promoted before the voter that it replaces is removed.
    PromoteFirst,
}

#[derive(Debug, Clone, Copy)]
struct Model {
    kind: ReconfigCapabilities,
    /// One letter for each server.
    zones: &'static str,
    voters: usize,
    /// `--voters` on the leader's agent.
    target: u16,
    /// `--voters` on the agent of server 1, which differs during a rollout.
    other_target: u16,
    /// The number of voters that run `leave --for-good` at once.
    leavers: usize,
    has_succession: bool,
    disabled: Option<LayoutRule>,
}

impl Model {
    fn new(kind: ReconfigCapabilities, zones: &'static str, voters: usize, target: u16) -> Self {
        let other_target = target;
        Self {
            kind,
            zones,
            voters,
            target,
            other_target,
            leavers: 0,
            has_succession: true,
            disabled: None,
        }
    }

    fn observe(&self, state: &State) -> (ClusterObservation, LayoutInputs) {
        let mut observation = fixture::look(self.kind, 0, 0);
        observation.settings.voters = self.target.try_into().ok();
        let mut layout = LayoutInputs::default();
        for (at, server) in state
            .servers
            .iter()
            .enumerate()
            .filter(|(_, it)| **it != Server::Departed)
        {
            let is_empty = matches!(server, Server::Joiner | Server::Pending);
            let is_down = is_empty || state.down == Some(at);
            let seen = if is_down {
                ObservedHealth::Down
            } else {
                ObservedHealth::CaughtUp
            };
            if *server != Server::Joiner {
                observation.list.members.insert(
                    member(at),
                    member_entry(at, *server != Server::Learner, seen),
                );
            }
            let data = if is_empty {
                AgentServerState::Waiting
            } else {
                AgentServerState::Begun
            };
            observation.agents.insert(id(at), fixture::agent(at, data));
            layout.zones.insert(id(at), self.zones[at..=at].to_owned());
            // A departure takes less time than the wait before a scale-down.
            let target = usize::from(if at == 1 {
                self.other_target
            } else {
                self.target
            });
            layout
                .shrink_targets
                .extend((self.leavers == 0).then_some((id(at), target)));
            layout.leader = layout
                .leader
                .or((*server == Server::Voter && !is_down).then(|| id(at)));
        }
        (observation, layout)
    }

    /// Returns the states that the rules, the departures and a starting server lead to.
    fn steps(&self, state: &State) -> Vec<State> {
        let (mut observation, inputs) = self.observe(state);
        let now = fixture::start();
        let mut timers = AbsenceTimers::default();
        timers.observe(&observation, now);
        observation.facts = Facts {
            layout: inputs,
            handover: state.handover.clone(),
            ..Facts::default()
        };
        let policy = PolicyEvaluator::new(&observation, &timers, now);
        let mut candidates = self.candidates(policy).into_iter();
        let chosen = candidates.find(|it| it.cause().is_none_or(RepairCause::is_layout_change));
        let mut next = State {
            handover: None,
            ..state.clone()
        };
        if let Some(Candidate {
            change: Change::Promote(learner),
            removes: Some((voter, _)),
            ..
        }) = &chosen
        {
            next.handover = Some(Handover {
                voter: voter.id.clone(),
                learner: learner.id.clone(),
            });
        }
        let mut changes = Vec::from_iter(chosen.map(|it| it.change));
        for leaver in (0..self.leavers).map(member) {
            let successor = succession::successor(&policy, &leaver).filter(|_| self.has_succession);
            let request = successor.map_or(OperatorRequest::Remove(leaver), OperatorRequest::Add);
            if let Ok(RequestEvaluation::Does(plan)) =
                RequestPlanner::new(policy).evaluate(&request)
            {
                changes.push(plan.step.change);
            }
        }
        let mut updates: Vec<_> = changes.iter().map(|change| self.effect(change)).collect();
        updates.extend(
            state
                .servers
                .iter()
                .position(|it| *it == Server::Pending)
                .map(|at| (at, Server::Voter)),
        );
        let apply = |(at, server): (usize, Server)| {
            let mut next = next.clone();
            next.servers[at] = server;
            next.down.take_if(|down| *down == at);
            next
        };
        updates.into_iter().map(apply).collect()
    }

    /// Returns the changes that the rules propose, less the one that is disabled.
    fn candidates(&self, policy: PolicyEvaluator<'_>) -> Vec<Candidate> {
        let mut facts = policy.facts.clone();
        match self.disabled {
            None => return policy.candidates(),
            // This also deceives the guard, which has its own form of the rule.
            Some(LayoutRule::AllUp) => return mutants::with_voters_up(policy, |_| true),
            Some(LayoutRule::PromoteFirst) => {
                return policy.candidates().into_iter().map(remove_first).collect();
            }
            Some(LayoutRule::Unanimous) => {
                for target in facts.layout.shrink_targets.values_mut() {
                    *target = self.target.into();
                }
            }
            Some(LayoutRule::ZoneGap) => widen_zone_gaps(policy, &mut facts.layout),
        }

        let facts = &facts;
        PolicyEvaluator { facts, ..policy }.candidates()
    }

    /// Returns the server that `change` affects, and its new condition. A removed server rejoins unless it is leaving.
    fn effect(&self, change: &Change) -> (usize, Server) {
        let at = |name: &str| usize::from(name.as_bytes()[0] - b'a');
        match change {
            Change::AdmitLearner(joiner) => (at(&joiner.name), Server::Learner),
            Change::AdmitVoter(joiner) => (at(&joiner.name), Server::Pending),
            Change::Promote(learner) => (at(&learner.name), Server::Voter),
            Change::Remove(it, _) if at(&it.name) < self.leavers => {
                (at(&it.name), Server::Departed)
            }
            Change::Remove(it, _) => (at(&it.name), Server::Joiner),
            other => panic!("unexpected change: {other}"),
        }
    }

    fn initial(&self) -> State {
        let server = |at| {
            if at < self.voters {
                Server::Voter
            } else {
                Server::Joiner
            }
        };
        let mut servers: Vec<_> = (0..self.zones.len()).map(server).collect();
        // The first spare is already a learner, whatever its zone.
        if let Some(spare) = servers
            .get_mut(self.voters)
            .filter(|_| self.kind.has_learners())
        {
            *spare = Server::Learner;
        }
        State {
            servers,
            down: None,
            handover: None,
        }
    }

    /// Returns the first change that violates safety, if there is one.
    fn violation(&self) -> Option<(State, State)> {
        let desired = self.voters.min(self.target.max(self.other_target).into());
        let size = |state: &State| voters(state).count();
        let tolerated =
            |state: &State| ((size(state) - 1) / 2).checked_sub(state.down.iter().count());
        let mut seen = BTreeSet::new();
        let mut queue = vec![self.initial()];
        while let Some(state) = queue.pop() {
            if !seen.insert(state.clone()) {
                continue;
            }
            for next in self.steps(&state) {
                // A leaving voter that is down has no vote to hand over.
                let is_too_small =
                    next.down == state.down && size(&next) < size(&state).min(desired);
                if is_too_small || tolerated(&next) < tolerated(&state).min(Some(desired / 2)) {
                    return Some((state, next));
                }
                queue.push(next);
            }
            let crashes = voters(&state).map(Some).chain([None]);
            queue.extend(crashes.map(|down| State {
                down,
                ..state.clone()
            }));
            queue.push(State {
                handover: None,
                ..state
            });
        }
        None
    }

    /// Returns the voters' zones in every final state without faults, or `None` if the changes can go on forever.
    fn outcomes(&self) -> Option<BTreeSet<String>> {
        let mut states = BTreeSet::from([self.initial()]);
        let mut outcomes = BTreeSet::new();
        for _ in 0..50 {
            for state in std::mem::take(&mut states) {
                let next = self.steps(&state);
                if next.is_empty() {
                    let mut zones: Vec<_> = voters(&state).map(|at| &self.zones[at..=at]).collect();
                    zones.sort_unstable();
                    outcomes.insert(zones.concat());
                }
                states.extend(next);
            }
        }
        states.is_empty().then_some(outcomes)
    }

    #[track_caller]
    fn check(&self, expected: &str) {
        assert_eq!(self.violation(), None, "{self:?}");
        assert_eq!(
            self.outcomes(),
            Some([expected.to_owned()].into()),
            "{self:?}"
        );
    }
}

/// Begins a move between zones with the removal of the old voter.
fn remove_first(mut candidate: Candidate) -> Candidate {
    if let (Change::Promote(_), Some((voter, _))) = (&candidate.change, &candidate.removes) {
        candidate.change = Change::Remove(voter.clone(), Removal::Asked);
    }
    candidate
}

/// Shows a server without a vote in an empty zone, if its own has even one voter fewer than another.
fn widen_zone_gaps(policy: PolicyEvaluator<'_>, layout: &mut LayoutInputs) {
    let voters_beside = |node| policy.voters_in_zone_of(Some(node));
    let most = layout.zones.keys().copied().map(voters_beside).max();

    for (&node, zone) in &mut layout.zones {
        let member = policy.observation.member_of(node);
        let is_voter = member.is_some_and(|(_, member)| member.is_voter);
        if !is_voter && Some(voters_beside(node)) < most {
            *zone = "empty".to_owned();
        }
    }
}

fn voters(state: &State) -> impl Iterator<Item = usize> {
    (0..state.servers.len()).filter(|at| state.servers[*at] == Server::Voter)
}

#[test]
fn scale_down_reaches_the_target_and_keeps_every_zone() {
    for kind in [ETCD, ZOOKEEPER, CHRONIK] {
        Model::new(kind, "xxyyz", 5, 3).check("xyz");
        Model::new(kind, "xxxxx", 5, 1).check("x");
        Model {
            other_target: 3,
            ..Model::new(kind, "xxxxx", 5, 1)
        }
        .check("xxx");
        Model {
            other_target: 5,
            ..Model::new(kind, "xxxxx", 5, 3)
        }
        .check("xxxxx");
    }
}

#[test]
fn voters_are_spread_across_zones_if_the_server_has_learners() {
    for kind in [ETCD, ZOOKEEPER] {
        for (zones, expected) in [
            ("xxxyz", "xyz"),
            ("xxyxyz", "xyz"),
            ("xxyy", "xxy"),
            ("xxxxxy", "xxy"),
        ] {
            Model::new(kind, zones, 3, 3).check(expected);
        }
        Model::new(kind, "xxxyyzz", 5, 5).check("xxyyz");
    }
    Model::new(CHRONIK, "xxxyz", 3, 3).check("xxx");
}

#[test]
fn voters_that_leave_at_once_hand_over_to_their_successors() {
    for kind in [ETCD, ZOOKEEPER, CHRONIK] {
        for (leavers, zones) in [(1, "xxxx"), (2, "xxxxx"), (3, "xxxxxx")] {
            Model {
                leavers,
                ..Model::new(kind, zones, 3, 3)
            }
            .check("xxx");
        }
        let mutant = Model {
            leavers: 3,
            has_succession: false,
            ..Model::new(kind, "xxxxxx", 3, 3)
        };
        assert!(mutant.violation().is_some());
    }
}

#[test]
fn each_layout_rule_is_needed() {
    let without = |rule, model: Model| Model {
        disabled: Some(rule),
        ..model
    };
    let rollout = Model {
        other_target: 5,
        ..Model::new(ETCD, "xxxxx", 5, 3)
    };
    assert!(
        without(LayoutRule::Unanimous, rollout)
            .violation()
            .is_some()
    );
    assert!(
        without(LayoutRule::AllUp, Model::new(ETCD, "xxxxx", 5, 3))
            .violation()
            .is_some()
    );
    assert!(
        without(LayoutRule::PromoteFirst, Model::new(ETCD, "xxyz", 3, 3))
            .violation()
            .is_some()
    );
    assert_eq!(
        without(LayoutRule::ZoneGap, Model::new(ETCD, "xxyy", 3, 3)).outcomes(),
        None
    );
}
