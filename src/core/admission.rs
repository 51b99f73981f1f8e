//! Decides membership changes for the server cluster: which servers are added, promoted, replaced or removed, and with
//! which ordinal.
//!
//! A wrong, premature or surplus change can cost the quorum. [`Admission`] evaluates one observation of the cluster and
//! returns at most one change. It does no I/O and reads no clock. Its only state is timers.
//!
//! # How to drive it
//!
//! The agent of each member owns one [`Admission`]. Every few seconds, and after each change, it must do the following:
//!
//! 1. Read the leader's member list, **then** check which servers are up and collect the agents' status reports, and
//!    build a new [`ClusterObservation`] from them. Nothing in it may be older than the member list: stale liveness
//!    data would remove a voter that has recovered.
//! 2. If servers need ordinals, ask all voters' agents for the highest ordinal that they have persisted
//!    ([`PersistedOrdinals`]). Do this after reading the member list, and omit agents that do not respond.
//! 3. Pass the observation to [`Admission::handle_look`], even if the local server is not the leader. This keeps the
//!    failure timers running on every agent, so they survive a change of leader.
//! 4. **On the leader's agent only**: apply the resulting [`Step`] at the leader, with its precondition
//!    ([`Step::on_version`]), and observe again. If the server rejects the step or does not respond, discard the step
//!    and observe again. Steps are never stored or retried.
//! 5. Send each agent in [`PolicyOutcome::waits`] its reason for waiting. Send a joining server its ordinal only after
//!    it has been added. Every agent then persists the ordinals, because the agents' reports of the member list are
//!    replicated to all.
//!
//! Other agents forward their requests to the leader's agent. The server's own validation (etcd's strict
//! reconfiguration check) stays enabled. Pass an operator's request to [`Admission::ask`] with a fresh observation. The
//! command prints the plan, has its step applied as in step 4, and repeats with a new observation until the result is
//! [`RequestEvaluation::Done`]. Requests are not stored either.
//!
//! The caller must provide two guarantees. An agent that leaves permanently announces this (`is_leaving`), and stops
//! **only after its member has been removed**. A removed server that still has data stays in `wait` with
//! `removed_voter`: it is neither told to start nor given its old ordinal.
//!
//! # The rules
//!
//! - If the server supports learners, a joining server is promoted only once it is running and has caught up. Otherwise
//!   voters are added one at a time across the cluster: a majority of the new configuration must be up without the
//!   joining server, and no previously added voter may still be waiting to start.
//! - If an added member is not up after two minutes, the current leader's agent removes it. The same applies to a
//!   learner that is unreachable for that long.
//! - While the leader cannot reach some voter, no voter is added if that would make the voter count even. A change that
//!   makes the count odd does not raise the quorum size, so it need not wait.
//! - A voter is *dead* if the leader cannot reach it and all live voters' agents see its agent as failed,
//!   left, retired or forgotten. It is replaced once it has been dead for `--replace-failed`, provided that a majority
//!   of the other voters is up. With learners, the removal waits for a caught-up learner, which is promoted
//!   immediately. Without learners, it waits for a joining server. If the voter count is even, the dead voter is
//!   removed without a replacement. If the server rejects new learners while a voter is unreachable (etcd's strict
//!   reconfiguration check), a waiting joining server also triggers the removal.
//! - The voter count never exceeds `--voters`. The default is unlimited with learners, and the number of founders
//!   without. Surplus servers run as learners or wait.
//! - A server that leaves permanently is removed before it stops. Such removals happen one at a time and never remove
//!   the last voter. If the voter count is odd, every other voter must be up.
//! - A server is added automatically only if a gossip encryption key is set, its agent has proved that it holds the
//!   key, and the server has no data.
//! - A member's address is updated to the one that its agent advertises, provided that the other voters form a quorum.
//! - Every change needs a quorum, and is conditional on the configuration version if the server has one. A server
//!   without versions is safe only if the leader alone makes changes and the member list is read from the leader.
//! - [`Admission::plan_repair`] also removes a voter that has crashed or lost its data, and lets a running spare take
//!   over sooner. While all voters are up, it shrinks the cluster to a lower `--voters` and spreads the voters across
//!   zones.
//! - [`Admission::successor`] lets a waiting server vote before a voter leaves. This and a move between zones exceed
//!   `--voters` by one for a moment.
//! - [`Safeguards`] hold a change back while it depends on a member whose state is unknown, or on incomplete
//!   replication.
//!
//! # What the rules do not guarantee
//!
//! If the server supports learners and can remove and promote atomically, the agents never cause a loss of quorum.
//! Otherwise there are windows in which a three-voter cluster tolerates no failure, although it would have tolerated
//! one had the removed voter been kept and recovered:
//!
//! - With learners, if removal and promotion are separate changes (etcd): between the two, which is one round trip to
//!   the leader. Promoting first would be worse, because a failure would then cost the quorum even if the dead voter
//!   never recovered.
//! - If the server rejects new learners while a voter is down (etcd): from the removal until the joining server is
//!   promoted, unless a learner is already running, as with `--voters 3` and four servers.
//! - Without learners: from the removal until the joining server starts. There is also a window from adding a server
//!   until it starts, if permanent departures have left an odd voter count below `--voters`. The default limit (the
//!   number of founders) does not prevent that growth; lowering `--voters` before the departures does.
//!
//! The model checks record the counterexamples (module `exceptions` in `model_check/cases`).
//!
//! # See also
//!
//! For ordinals, see [`PersistedOrdinals`]. The `mutants` module names each rule, so that tests can disable one at a
//! time and show what breaks.

mod absence_timers;
mod layout;
mod majority;
mod member_list;
mod membership_change;
mod mutants;
mod operator_request;
mod policy;
mod policy_input;
mod policy_output;
mod repair;
mod request_planner;
mod safeguards;
mod server_numbering;
mod succession;
mod voter_count;
mod wait_reason;

#[cfg(test)]
mod fixture;
#[cfg(test)]
mod model_check;
#[cfg(test)]
mod property_tests;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Instant,
};

pub use layout::LayoutInputs;
pub use member_list::{ClusterMemberEntry, ClusterMemberList, ObservedHealth, ReconfigCapabilities};
pub use membership_change::{Change, JoiningServer, NamedMember, Removal, Step};
pub use operator_request::{
    HasGroupKey, Note, OperatorRequest, OperatorRequestRefused, Plan, PlannedStep, RequestEvaluation,
};
pub use policy_input::{AbsenceReason, Agent, AgentLiveness, AgentServerState, ClusterObservation, Settings};
pub use policy_output::PolicyOutcome;
pub use repair::{Repair, RepairCause, RepairInputs};
pub use safeguards::{Hold, Safeguards};
pub use server_numbering::PersistedOrdinals;
pub use voter_count::{InvalidVoterCount, VoterCount};
pub use wait_reason::MembershipWaitReason;

use crate::{bootstrap::ServerId, node::NodeId};
use absence_timers::AbsenceTimers;
use layout::{LayoutRules, LayoutTimer};
use mutants::Rules;
use policy::PolicyEvaluator;
use repair::{RepairRules, RepairTimers};
use request_planner::Planner;
use succession::SuccessionTimer;

pub use crate::compat::admission::*;

/// Membership change policy of one agent. See the module documentation for how to drive it.
#[derive(Debug, Clone, Default)]
pub struct Admission {
    timers: AbsenceTimers,
    repairs: RepairTimers,
    layout: LayoutInputs,
    layout_timer: LayoutTimer,
    succession: SuccessionTimer,
}

/// Returns an evaluator of all rules that takes the agents' zones into account.
fn evaluator<'a>(
    observation: &'a ClusterObservation,
    timers: &'a AbsenceTimers,
    layout: &'a LayoutInputs,
    now: Instant,
) -> PolicyEvaluator<'a> {
    PolicyEvaluator { zones: &layout.zones, ..PolicyEvaluator::new(observation, timers, now, Rules::ALL) }
}

impl Admission {
    /// Sets the zones and the requests for fewer voters that all later decisions use.
    pub fn set_layout(&mut self, layout: LayoutInputs) {
        self.layout = layout;
    }

    /// Returns true if there are more voters than `--voters`, or if a spare would spread them more evenly across zones.
    pub fn is_layout_uneven(&self, observation: &ClusterObservation, now: Instant) -> bool {
        let policy = evaluator(observation, &self.timers, &self.layout, now);
        LayoutRules { policy, inputs: &self.layout, disabled: None }.is_uneven()
    }

    /// Returns the server that must be added ([`OperatorRequest::Add`]) before the voter `leaver` leaves permanently.
    /// Returns `None` if the voter can be removed now, or if no successor has started within two minutes.
    pub fn successor(
        &mut self,
        leaver: &ServerId,
        observation: &ClusterObservation,
        now: Instant,
    ) -> Option<NodeId> {
        let policy = evaluator(observation, &self.timers, &self.layout, now);
        let should_wait = self.succession.should_wait(&policy);
        succession::successor(&policy, leaver).filter(|_| should_wait)
    }

    /// Decides the next automatic membership change from a fresh observation of the cluster. The result also says why
    /// each other pending join, promotion or removal must wait. Updates the timers that track how long members have
    /// been down.
    pub fn handle_look(&mut self, observation: &ClusterObservation, now: Instant) -> PolicyOutcome {
        self.timers.observe(observation, now);
        evaluator(observation, &self.timers, &self.layout, now).outcome()
    }

    /// Decides the next automatic membership change, like [`Self::handle_look`], with two extra safeguards. If a
    /// member's health is unknown, the change must be allowed whether that member is up or down. A voter that may be
    /// running is not removed while replication is incomplete.
    ///
    /// The returned map lists the agents whose join, promotion or removal depends on a member of unknown health.
    pub fn reconcile(
        &mut self,
        observation: &ClusterObservation,
        safeguards: &Safeguards,
        now: Instant,
    ) -> (PolicyOutcome, BTreeMap<NodeId, Hold>) {
        // No failure timer runs for a member that may be up.
        let optimistic = safeguards.assume_up(observation);
        self.timers.observe(&optimistic, now);
        let [if_down, if_up] = [observation, &optimistic]
            .map(|observation| evaluator(observation, &self.timers, &self.layout, now));
        let allowed_if_up = if_up.allowed_steps();
        let step = if_down.allowed_steps().into_iter().find(|step| {
            allowed_if_up.contains(step) && safeguards.replication_hold(&step.change, observation).is_none()
        });
        let (mut outcome, mut holds) = (if_down.outcome_for(step.clone()), BTreeMap::new());
        if let Some(hold) = safeguards.unknown_hold(observation) {
            let waits_if_up = if_up.outcome_for(step).waits;
            let uncertain = outcome.waits.extract_if(.., |node, wait| waits_if_up.get(node) != Some(wait));
            holds.extend(uncertain.map(|(node, _)| (node, hold.clone())));
        }
        (outcome, holds)
    }

    /// Returns the next automatic repair or layout change, if one is planned. Call it after each [`Self::reconcile`], with the same
    /// observation. The leader's agent applies the repair once it is due and `reconcile` returns no step, and then calls
    /// [`Self::record_repair`].
    pub fn plan_repair(
        &mut self,
        observation: &ClusterObservation,
        safeguards: &Safeguards,
        inputs: &RepairInputs,
        now: Instant,
    ) -> Option<Repair> {
        if !safeguards.unknown.is_empty() {
            self.repairs.clear_outages();
            self.layout_timer.restart();
            return None;
        }
        let policy = evaluator(observation, &self.timers, &self.layout, now);
        let repair = self.repairs.plan(&RepairRules { policy, inputs, disabled: None });
        let rules = LayoutRules { policy, inputs: &self.layout, disabled: None };
        let layout = self.layout_timer.plan(&rules, self.repairs.rate_limited_until());
        repair.or(layout.filter(|_| safeguards.replication_pending.is_none()))
    }

    /// Counts a repair that has been applied towards the rate limit.
    pub fn record_repair(&mut self, now: Instant) {
        self.repairs.record(now);
    }

    /// Evaluates an operator's membership change request, like [`Self::ask`], but delays it if the result depends on a
    /// member whose health is unknown, or if it removes a running voter before replication is complete.
    ///
    /// # Errors
    /// The outer error means that the request is delayed for one of those two reasons. The inner error means that the
    /// membership change rules refuse it.
    pub fn request(
        &mut self,
        ask: &OperatorRequest,
        observation: &ClusterObservation,
        safeguards: &Safeguards,
        now: Instant,
    ) -> Result<Result<RequestEvaluation, OperatorRequestRefused>, Hold> {
        let if_up = self.ask(ask, &safeguards.assume_up(observation), now);
        let if_down = Planner::new(evaluator(observation, &self.timers, &self.layout, now)).evaluate(ask);
        let hold = match (&if_up, &if_down) {
            // With two unknown members, the request could remove the one that is up and keep the one that is down.
            (_, Ok(RequestEvaluation::Does(_))) if safeguards.unknown.len() > 1 => {
                safeguards.unknown_hold(observation)
            }
            (Ok(RequestEvaluation::Does(one)), Ok(RequestEvaluation::Does(other)))
                if one.step == other.step =>
            {
                safeguards.replication_hold(&one.step.change, observation)
            }
            _ if if_up == if_down => None,
            _ => safeguards.unknown_hold(observation),
        };
        hold.map_or(Ok(if_down), Err)
    }

    /// Returns the dead voters that may be removed along with `change`. For an automatic change, these are the voters
    /// whose `--replace-failed` timeout has expired. For a removal requested by an operator, they are all dead voters.
    ///
    /// Some servers cannot forget one dead member without forgetting all of them, so their drivers need this list.
    pub fn gone_beside(
        &self,
        change: &Change,
        observation: &ClusterObservation,
        now: Instant,
    ) -> BTreeSet<ServerId> {
        let policy = evaluator(observation, &self.timers, &self.layout, now);
        let is_requested = matches!(change, Change::Remove(_, Removal::Asked));
        let may_go = |id: &ServerId, voter: &ClusterMemberEntry| {
            policy.is_due_for_replacement(id, voter) || is_requested && observation.is_dead(voter)
        };
        observation.voters().filter(|(id, voter)| may_go(id, voter)).map(|(id, _)| id.clone()).collect()
    }

    /// Updates the failure timers from an observation, and evaluates an operator's membership change request against
    /// it.
    ///
    /// # Errors
    /// Fails if the request would cost the quorum or cannot be carried out. The error gives the cause and the fix.
    pub fn ask(
        &mut self,
        ask: &OperatorRequest,
        observation: &ClusterObservation,
        now: Instant,
    ) -> Result<RequestEvaluation, OperatorRequestRefused> {
        self.timers.observe(observation, now);
        Planner::new(evaluator(observation, &self.timers, &self.layout, now)).evaluate(ask)
    }
}
