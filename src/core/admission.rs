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
//! 3. Pass the observation to [`Admission::reconcile`] and [`Admission::plan_repair`], even if the local server is not
//!    the leader. This keeps the failure timers running on every agent, so they survive a change of leader.
//! 4. **On the leader's agent only**: apply the resulting [`Step`] at the leader, with its precondition
//!    ([`Step::on_version`]), and observe again. If the server rejects the step or does not respond, discard the step
//!    and observe again. Steps are never stored or retried.
//! 5. Send each agent in [`PolicyOutcome::waits`] its reason for waiting. Send a joining server its ordinal only after
//!    it has been added. Every agent then persists the ordinals, because the agents' reports of the member list are
//!    replicated to all.
//!
//! Other agents forward their requests to the leader's agent. The server's own validation (etcd's strict
//! reconfiguration check) stays enabled. Pass an operator's request to [`Admission::request`] with a fresh observation. The
//! command prints the plan, has its step applied as in step 4, and repeats with a new observation until the result is
//! [`RequestEvaluation::Done`]. Requests are not stored either.
//!
//! The caller must provide two guarantees. An agent that leaves permanently announces this (`is_leaving`), and stops
//! **only after its member has been removed**. A removed server that still has data stays in `wait` with
//! `removed_voter`: it is neither told to start nor given its old ordinal.
//!
//! # The rules
//!
//! `policy`, `repair` and `layout` propose changes, and `request_planner` turns a request into one. Each passes `guard`,
//! and `schedule` says when it is due. The manual's page "How repair decides" lists the rules. The agent runs them
//! through its planner, which adds evidence of progress and a record of intent.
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
mod address_order;
mod auto_replace;
mod candidate;
mod decider;
mod empty_hosts;
mod facts;
mod guard;
mod layout;
mod majority;
mod member_list;
mod membership_change;
mod mutants;
mod operator_request;
mod pinned;
mod placement;
mod policy;
mod policy_input;
mod policy_output;
mod repair;
mod request_planner;
mod safeguards;
mod schedule;
mod server_numbering;
mod succession;
mod voter_count;
mod wait_reason;
mod write_check;

#[cfg(test)]
pub(crate) mod fixture;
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

pub use candidate::{Repair, RepairCause};
pub use facts::{LayoutInputs, RepairInputs};
pub use member_list::{
    ClusterMemberEntry, ClusterMemberList, ObservedHealth, ReconfigCapabilities,
};
pub use membership_change::{Change, JoiningServer, NamedMember, Removal, Step};
pub use operator_request::{
    HasGroupKey, Note, OperatorRequest, OperatorRequestRefused, Plan, PlannedStep,
    RequestEvaluation,
};
pub use placement::{Placement, Redundancy, ReplicaGroup};
pub use policy_input::{
    AbsenceReason, Agent, AgentLiveness, AgentServerState, ClusterObservation, Settings,
};
pub use policy_output::PolicyOutcome;
pub use safeguards::{Hold, Safeguards};
pub use server_numbering::PersistedOrdinals;
pub use voter_count::{InvalidVoterCount, VoterCount};
pub use wait_reason::MembershipWaitReason;
pub use write_check::WriteCheck;

#[doc(hidden)]
pub use self::{
    auto_replace::Unmet,
    candidate::{Candidate, Timeout},
    decider::Decider,
    facts::{AutoReplaceFacts, Facts, Handover, LearnerFacts},
    pinned::takeover,
    placement::summarize,
    schedule::Scheduled,
};
use self::{layout::LayoutRules, request_planner::RequestPlanner};
use crate::{bootstrap::ServerId, node::NodeId};

pub use crate::compat::admission::*;

/// The membership change rules, for a caller that collects its own observations. See the module documentation for how
/// to drive it.
#[derive(Debug, Clone, Default)]
pub struct Admission {
    decider: Decider,
}

impl Admission {
    /// Sets the zones and the requests for fewer voters that all later decisions use.
    pub fn set_layout(&mut self, layout: LayoutInputs) {
        self.decider.facts.layout = layout;
    }

    /// Returns true if there are more voters than `--voters`, or if a spare would spread them more evenly across zones.
    pub fn is_layout_uneven(&self, observation: &ClusterObservation, now: Instant) -> bool {
        LayoutRules {
            policy: self.decider.policy(observation, now),
        }
        .is_uneven()
    }

    /// Returns the server that must be added ([`OperatorRequest::Add`]) before the voter `leaver` leaves permanently.
    /// Returns `None` if the voter can be removed now, or if no successor has started within two minutes.
    pub fn successor(
        &mut self,
        leaver: &ServerId,
        observation: &ClusterObservation,
        now: Instant,
    ) -> Option<NodeId> {
        self.decider.successor(leaver, observation, now)
    }

    /// Decides the next automatic membership change from a fresh observation of the cluster. The result also says why
    /// each other pending join, promotion or removal must wait. Updates the timers that track how long members have
    /// been down.
    pub fn handle_look(&mut self, observation: &ClusterObservation, now: Instant) -> PolicyOutcome {
        self.reconcile(observation, &Safeguards::default(), now).0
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
        self.decider.facts.safeguards.clone_from(safeguards);

        // The changes that have a wait are left to `plan_repair`.
        let schedule = self.decider.schedule(observation, now);
        let due = schedule
            .into_iter()
            .find(|scheduled| scheduled.candidate.wait == Timeout::None);
        let step = due.map(|scheduled| Step {
            change: scheduled.candidate.change,
            on_version: observation.list.version,
        });
        self.decider.waits(step, observation, now)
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
        self.decider.facts.safeguards.clone_from(safeguards);
        self.decider.facts.repair.clone_from(inputs);

        // A change that has a cause is a repair or a layout change. The exception is the removal of a new member that
        // is not ready, which `reconcile` already returns.
        let is_repair = |scheduled: &Scheduled| {
            let cause = scheduled.candidate.cause();
            cause.is_some_and(|cause| cause != RepairCause::NotReady)
        };
        let schedule = self.decider.schedule(observation, now);
        let Scheduled {
            candidate,
            since,
            due,
        } = schedule.into_iter().find(is_repair)?;
        let (voter, cause) = candidate.removes?;

        // A move between zones begins with a promotion. Once that promotion is due, the voter and the learner are
        // recorded, because the second step must know which voter to remove.
        if let Change::Promote(learner) = &candidate.change {
            let handover = Handover {
                voter: voter.id.clone(),
                learner: learner.id.clone(),
            };
            self.decider.facts.handover = if due <= now { Some(handover) } else { None };
        }

        let step = Step {
            change: candidate.change,
            on_version: observation.list.version,
        };
        Some(Repair {
            voter,
            cause,
            replacement: candidate.replacement,
            since,
            due,
            step,
        })
    }

    /// Counts a repair that has been applied towards the rate limit.
    pub fn record_repair(&mut self, now: Instant) {
        self.decider.record_repair(now);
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
        self.decider.facts.safeguards.clone_from(safeguards);
        self.decider.request(ask, observation, now)
    }

    /// Returns the dead voters that may be removed along with `change`: those whose `--replace-failed` timeout has
    /// expired or, for a `Removal::Asked`, all of them. That marks an operator's removal, but also those of a layout
    /// change and of a learner whose address cannot be updated. A voter that is in maintenance or holds needed data is
    /// left out.
    ///
    /// Some servers cannot forget one dead member without forgetting all of them, so their drivers need this list.
    pub fn gone_beside(
        &self,
        change: &Change,
        observation: &ClusterObservation,
        now: Instant,
    ) -> BTreeSet<ServerId> {
        self.decider.gone_beside(change, observation, now)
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
        self.decider.timers.observe(observation, now);
        RequestPlanner::new(self.decider.policy(observation, now)).evaluate(ask)
    }
}
