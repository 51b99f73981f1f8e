//! Transitions of the bounded membership model: server faults and events, and the changes chosen by the production
//! rules.

use std::{collections::BTreeMap, time::Instant};

use super::{
    parameters::{CallerGuarantee, ExploredChanges, Instance, VoterFault},
    policy_adapter,
    state::{ModelServerCondition, Server, State},
};
use crate::admission::{
    Change, Facts, ReconfigCapabilities, RepairInputs, Step, Timeout,
    fixture::{self, id, member},
    majority::majority,
    mutants::Mutant,
    policy::PolicyEvaluator,
};

/// Configuration version in every model state. The previous member list has this version minus one.
const VERSION: u64 = 7;

/// A model transition: the resulting state, a name for traces, and whether the rules and timeouts alone cause it.
pub(super) struct AdmissionTransition {
    pub(super) state: State,
    pub(super) name: String,
    pub(super) is_automatic: bool,
}

pub(super) struct AdmissionModel<'a> {
    instance: &'a Instance,
    /// Cache of allowed changes, keyed by server conditions, configuration version, and whether the agent has made only
    /// one observation.
    step_cache: BTreeMap<(Vec<ModelServerCondition>, u64, bool), Vec<Step>>,
    start: Instant,
}

impl<'a> AdmissionModel<'a> {
    pub(super) fn new(instance: &'a Instance) -> Self {
        Self {
            instance,
            step_cache: BTreeMap::new(),
            start: fixture::start(),
        }
    }

    pub(super) fn initial_state(&self) -> State {
        let server = |is, in_baseline| Server {
            condition: is,
            in_baseline,
            was_changed_last: false,
        };
        let voters = std::iter::repeat_n(
            server(ModelServerCondition::Voter, true),
            self.instance.voters,
        );
        let mut servers: Vec<_> = voters
            .chain(std::iter::repeat_n(
                server(ModelServerCondition::Absent, false),
                self.instance.joiners,
            ))
            .collect();
        servers.sort();
        State {
            servers,
            crashes: self.instance.crashes,
            joiner_crashes: self.instance.joiner_crashes,
            leaves: self.instance.leaves,
            admitter_is_gone: false,
        }
    }

    /// Returns true if safety is violated: the quorum is lost, or a removed voter votes with its old data.
    pub(super) fn violates_safety(&self, state: &State) -> bool {
        let conditions = state.conditions();
        let voters = conditions.iter().filter(|is| is.is_voter()).count();
        let up = conditions.iter().filter(|is| is.is_up()).count();
        up < majority(voters) || conditions.contains(&ModelServerCondition::RemovedVotes)
    }

    /// Returns every transition from `state`. States that violate safety are terminal, and are not passed here.
    pub(super) fn transitions(&mut self, state: &State) -> Vec<AdmissionTransition> {
        let mut out = Vec::new();
        for (at, server) in state.servers.iter().enumerate() {
            // Symmetry reduction: expand only the first of several identical servers.
            if !state.servers[..at].contains(server) {
                self.add_faults(state, at, &mut out);
                self.add_events(state, at, &mut out);
            }
        }
        self.add_agent_changes(state, &mut out);
        out
    }

    /// Adds the transitions in which a voter crashes. A baseline voter crashes only if a majority of the baseline stays
    /// up.
    fn add_faults(&self, state: &State, at: usize, out: &mut Vec<AdmissionTransition>) {
        let counts_recovered = self.instance.counts_recovered_voter;
        let is_down = |server: &&Server| {
            let is = server.condition;
            server.in_baseline
                && !is.is_up()
                && !(is == ModelServerCondition::RemovedBack && counts_recovered)
        };
        let baseline = state
            .servers
            .iter()
            .filter(|server| server.in_baseline)
            .count();
        let down = state.servers.iter().filter(is_down).count();
        let server = state.servers[at];
        let is_tolerated = !server.in_baseline || down < baseline.saturating_sub(1) / 2;
        if !server.condition.is_up() || state.crashes == 0 || !is_tolerated {
            return;
        }
        for fault in self.instance.faults {
            let (is, name) = match fault {
                VoterFault::Lost => (ModelServerCondition::Lost, "a voter is lost for ever"),
                VoterFault::Down => (ModelServerCondition::Down, "a voter fails or leaves"),
                VoterFault::ServerDown => (
                    ModelServerCondition::ServerDown,
                    "a server crashes while its agent keeps running",
                ),
            };
            let crashed = State {
                crashes: state.crashes - 1,
                ..state.clone()
            };
            out.push(world(crashed.clone(), at, is, name));
            if state
                .servers
                .iter()
                .any(|server| server.condition.is_pending())
            {
                let admitter = State {
                    admitter_is_gone: true,
                    ..crashed
                };
                out.push(world(
                    admitter,
                    at,
                    is,
                    "the voter whose agent added the pending server crashes",
                ));
            }
        }
    }

    fn add_events(&self, state: &State, at: usize, out: &mut Vec<AdmissionTransition>) {
        let mut world = |is, name| out.push(world(state.clone(), at, is, name));
        let is = state.servers[at].condition;
        match is {
            ModelServerCondition::Down | ModelServerCondition::ServerDown => {
                world(ModelServerCondition::Voter, "it comes back with its data")
            }
            ModelServerCondition::DownLong
                if self.instance.upholds(CallerGuarantee::FreshObservation) =>
            {
                world(ModelServerCondition::Voter, "it comes back with its data");
            }
            ModelServerCondition::DownLong => {
                world(ModelServerCondition::UpAgain, "it comes back with its data")
            }
            ModelServerCondition::Removed => world(
                ModelServerCondition::RemovedBack,
                "the removed one comes back",
            ),
            ModelServerCondition::Voter if state.leaves > 0 => {
                let leaving = State {
                    leaves: state.leaves - 1,
                    ..state.clone()
                };
                out.push(self::world(
                    leaving,
                    at,
                    ModelServerCondition::Leaving,
                    "leave --for-good is said",
                ));
            }
            _ => {}
        }
        if matches!(
            is,
            ModelServerCondition::Down | ModelServerCondition::DownLong
        ) {
            out.push(self::world(
                state.clone(),
                at,
                ModelServerCondition::DataLost,
                "it comes back without data",
            ));
        }
        if state.joiner_crashes > 0 {
            let crashed = State {
                joiner_crashes: state.joiner_crashes - 1,
                ..state.clone()
            };
            let dead = match is {
                ModelServerCondition::Joiner => Some(ModelServerCondition::Ended),
                ModelServerCondition::Learner if !self.instance.is_fine_grained => {
                    Some(ModelServerCondition::Ended)
                }
                ModelServerCondition::Learner
                | ModelServerCondition::NewLearner
                | ModelServerCondition::CatchingUp => Some(ModelServerCondition::DeadLearner),
                ModelServerCondition::Pending => Some(ModelServerCondition::PendingDead),
                _ => None,
            };
            out.extend(dead.map(|dead| self::world(crashed, at, dead, "a joining server crashes")));
        }
        let mut automatic = |is, name| {
            out.push(AdmissionTransition {
                is_automatic: true,
                ..self::world(state.clone(), at, is, name)
            });
        };
        match is {
            ModelServerCondition::Absent => {
                automatic(ModelServerCondition::Joiner, "a joiner appears")
            }
            ModelServerCondition::Down if !self.instance.never_replaced => {
                automatic(ModelServerCondition::DownLong, "--replace-failed passes")
            }
            ModelServerCondition::Lost if !self.instance.never_replaced => {
                automatic(ModelServerCondition::LostLong, "--replace-failed passes")
            }
            ModelServerCondition::Pending => {
                automatic(ModelServerCondition::Voter, "the added voter starts")
            }
            ModelServerCondition::Stopping => {
                automatic(ModelServerCondition::Lost, "the leaving voter stops")
            }
            ModelServerCondition::NewLearner => {
                automatic(ModelServerCondition::CatchingUp, "the learner starts")
            }
            ModelServerCondition::CatchingUp => {
                automatic(ModelServerCondition::Learner, "the learner has caught up")
            }
            _ => {}
        }
    }

    /// Adds the changes made by the leader's agent, and by a deposed leader's agent that still has the previous member
    /// list.
    fn add_agent_changes(&mut self, state: &State, out: &mut Vec<AdmissionTransition>) {
        let conditions = state.conditions();
        let mut views = vec![(conditions.clone(), VERSION, "")];
        if let Some(last) = state
            .servers
            .iter()
            .position(|server| server.was_changed_last)
        {
            let mut before = conditions.clone();
            let was_removed =
                before[last].is_removed() || before[last] == ModelServerCondition::Ended;
            before[last] = match self.instance.has_learners {
                _ if was_removed => ModelServerCondition::LostLong,
                true => ModelServerCondition::Learner,
                false => ModelServerCondition::Joiner,
            };
            views.push((before, VERSION - 1, " using the previous member list"));
        }
        if conditions.contains(&ModelServerCondition::UpAgain) {
            let before = conditions.iter().map(|is| match is {
                ModelServerCondition::UpAgain => ModelServerCondition::DownLong,
                is if is.is_down() => ModelServerCondition::Voter,
                is => *is,
            });
            views.push((before.collect(), VERSION, " using a stale observation"));
        }
        let is_fresh =
            state.admitter_is_gone && !self.instance.upholds(CallerGuarantee::AllAgentsObserve);
        for (view, version, tag) in views {
            for step in self.allowed_steps(&view, version, is_fresh) {
                // The server rejects a change whose version precondition fails.
                if step.on_version.is_none_or(|version| version == VERSION) {
                    out.extend(self.apply_change(state, &conditions, &step.change, tag));
                }
            }
        }
    }

    /// Returns the changes that the rules allow for this view of the cluster, using the cache.
    fn allowed_steps(
        &mut self,
        view: &[ModelServerCondition],
        version: u64,
        is_fresh: bool,
    ) -> Vec<Step> {
        let key = (view.to_vec(), version, is_fresh);
        if let Some(steps) = self.step_cache.get(&key) {
            return steps.clone();
        }
        let capacity = match (self.instance.has_learners, self.instance.is_fine_grained) {
            (false, _) => 0,
            (true, false) => usize::MAX,
            (true, true) => 1,
        };
        let swaps: &[bool] = match self.instance.steps {
            ExploredChanges::All { one: true } | ExploredChanges::First { can_swap: true } => {
                &[true]
            }
            ExploredChanges::All { one: false } => &[false, true],
            ExploredChanges::First { can_swap: false } => &[false],
        };
        let mut steps = Vec::new();
        for can_swap in swaps {
            let admits_beside_the_dead = !self.instance.is_strict;
            let kind = ReconfigCapabilities {
                learner_room: capacity,
                can_swap: *can_swap,
                admits_beside_the_dead,
            };
            let observation = policy_adapter::build_observation(view, self.instance, kind, version);
            let (timers, now) =
                policy_adapter::build_timers(view, self.instance, kind, self.start, is_fresh);
            let policy = PolicyEvaluator::new(&observation, &timers, now);
            let disabled = self.instance.disabled_rule();
            let rules = Mutant { policy, disabled };
            match self.instance.steps {
                ExploredChanges::All { .. } => steps.extend(rules.allowed_steps()),
                ExploredChanges::First { .. } => {
                    steps.extend(rules.allowed_steps().into_iter().next())
                }
            }
            if self.instance.repairs && rules.allowed_steps().is_empty() {
                // The cloud may report any instance as terminated, even one whose volume later returns.
                let terminated = policy.observation.agents.keys().copied().collect();
                for inputs in [
                    RepairInputs::default(),
                    RepairInputs {
                        terminated,
                        ..RepairInputs::default()
                    },
                ] {
                    let rebuildable = if self.instance.outlasts_rollout {
                        inputs.terminated.clone()
                    } else {
                        Default::default()
                    };
                    let facts = Facts {
                        repair: inputs,
                        rebuildable,
                        ..Facts::default()
                    };
                    let policy = PolicyEvaluator {
                        facts: &facts,
                        ..policy
                    };
                    let mut allowed = Mutant { policy, disabled }.candidates();
                    allowed.retain(|it| {
                        self.instance.outlasts_rollout || it.wait != Timeout::Extended
                    });
                    let allowed = allowed
                        .into_iter()
                        .map(|it| rules.conditional_step(it.change));
                    let new: Vec<_> = allowed.filter(|step| !steps.contains(step)).collect();
                    steps.extend(new);
                }
            }
        }
        self.step_cache.insert(key, steps.clone());
        steps
    }

    /// Returns a member's condition after its removal, or `None` if it is not a member.
    fn after_member_removal(&self, is: ModelServerCondition) -> Option<ModelServerCondition> {
        if self.instance.repairs && is == ModelServerCondition::DataLost {
            return Some(ModelServerCondition::Joiner);
        }
        (is.is_voter() || is.is_learner()).then(|| is.after_removal())
    }

    /// Returns the transition in which the server applies `change`, or `None` if the affected members are not in a
    /// state that allows it.
    fn apply_change(
        &self,
        state: &State,
        is: &[ModelServerCondition],
        change: &Change,
        tag: &str,
    ) -> Option<AdmissionTransition> {
        let node = |of| (0..is.len()).find(|server| id(*server) == of);
        let server = |of| (0..is.len()).find(|server| member(*server) == of);
        let (changes, last) = match change {
            Change::AdmitLearner(joiner) => {
                let at = node(joiner.node)?;
                let learner = if self.instance.is_fine_grained {
                    ModelServerCondition::NewLearner
                } else {
                    ModelServerCondition::Learner
                };
                (vec![(at, after_admission(is[at], learner)?)], None)
            }
            Change::AdmitVoter(joiner) => {
                let at = node(joiner.node)?;
                (
                    vec![(at, after_admission(is[at], ModelServerCondition::Pending)?)],
                    Some(at),
                )
            }
            Change::Promote(learner) => {
                let at = server(learner.id.clone())?;
                (vec![(at, after_promotion(is[at])?)], Some(at))
            }
            Change::Remove(removed, _) => {
                let at = server(removed.id.clone())?;
                if is[at] == ModelServerCondition::Leaving
                    && !self.instance.upholds(CallerGuarantee::StopsAfterRemoval)
                {
                    (vec![(at, ModelServerCondition::Stopping)], None)
                } else {
                    (vec![(at, self.after_member_removal(is[at])?)], Some(at))
                }
            }
            Change::RemoveAndPromote { voter, learner } => {
                let (at, with) = (server(voter.id.clone())?, server(learner.id.clone())?);
                (
                    vec![
                        (at, self.after_member_removal(is[at])?),
                        (with, after_promotion(is[with])?),
                    ],
                    Some(at),
                )
            }
            Change::UpdateAddress { .. } => return None,
        };
        let name = format!("{change}{tag}");
        Some(AdmissionTransition {
            state: state.clone().with_changes(&changes, last),
            name,
            is_automatic: true,
        })
    }
}

fn world(state: State, at: usize, is: ModelServerCondition, name: &str) -> AdmissionTransition {
    AdmissionTransition {
        state: state.with_changes(&[(at, is)], None),
        name: name.to_owned(),
        is_automatic: false,
    }
}

/// Returns a server's condition after it is added. A removed server that still has data then votes with that data.
fn after_admission(
    is: ModelServerCondition,
    added: ModelServerCondition,
) -> Option<ModelServerCondition> {
    match is {
        ModelServerCondition::Joiner => Some(added),
        ModelServerCondition::RemovedBack => Some(ModelServerCondition::RemovedVotes),
        _ => None,
    }
}

/// Returns a learner's condition after its promotion.
fn after_promotion(is: ModelServerCondition) -> Option<ModelServerCondition> {
    match is {
        ModelServerCondition::Learner => Some(ModelServerCondition::Voter),
        ModelServerCondition::NewLearner | ModelServerCondition::CatchingUp => {
            Some(ModelServerCondition::Pending)
        }
        ModelServerCondition::DeadLearner => Some(ModelServerCondition::PendingDead),
        _ => None,
    }
}
