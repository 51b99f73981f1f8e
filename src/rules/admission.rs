//! Decides membership changes for the server cluster: which servers are added, promoted, replaced or removed, and with
//! which ordinal.
//!
//! A wrong, premature or surplus change can cost the quorum. [`Decider`] evaluates one observation of the cluster and
//! returns the allowed changes. It does no I/O and reads no clock. Its only state is timers.
//!
//! # How to drive it
//!
//! The agent of each member owns one [`Decider`]. Every few seconds, and after each change, it must do the following:
//!
//! 1. Read the leader's member list, **then** check which servers are up and collect the agents' status reports, and
//!    build a new [`ClusterObservation`] from them. Nothing in it may be older than the member list: stale liveness
//!    data would remove a voter that has recovered.
//! 2. If servers need ordinals, ask all voters' agents for the highest ordinal that they have persisted
//!    ([`PersistedOrdinals`]). Do this after reading the member list, and omit agents that do not respond.
//! 3. Pass the observation to [`Decider::schedule`], even if the local server is not
//!    the leader. This keeps the failure timers running on every agent, so they survive a change of leader.
//! 4. **On the leader's agent only**: apply the first [`Step`] that is due at the leader, with its precondition
//!    ([`Step::on_version`]), and observe again. If the server rejects the step or does not respond, discard the step
//!    and observe again. Steps are never stored or retried.
//! 5. Send each agent in [`PolicyOutcome::waits`] its reason for waiting. Send a joining server its ordinal only after
//!    it has been added. Every agent then persists the ordinals, because the agents' reports of the member list are
//!    replicated to all.
//!
//! Other agents forward their requests to the leader's agent. The server's own validation (etcd's strict
//! reconfiguration check) stays enabled. Pass an operator's request to [`Decider::request`] with a fresh observation. The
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
//! For ordinals, see [`PersistedOrdinals`]. The test module `mutants` names each rule, and breaks one at a time to show
//! that it is needed.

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
mod operator_request;
mod pinned;
mod placement;
mod policy;
mod policy_input;
mod policy_output;
mod repair;
mod replacement_outlook;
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
mod mutants;
#[cfg(test)]
mod property_tests;
#[cfg(test)]
mod tests;

pub use self::{
    auto_replace::Unmet,
    candidate::{Candidate, Timeout},
    decider::{Decider, data_given_up},
    facts::{AutoReplaceFacts, Facts, Handover, LayoutInputs, LearnerFacts, RepairInputs},
    member_list::{ClusterMemberEntry, ClusterMemberList, ObservedHealth, ReconfigCapabilities},
    membership_change::{Change, JoiningServer, NamedMember, Removal, Step},
    operator_request::{
        Note, OperatorRequest, OperatorRequestRefused, Plan, PlannedStep, RequestEvaluation,
    },
    pinned::takeover,
    placement::{Placement, Redundancy, ReplicaGroup, summarize},
    policy_input::{
        AbsenceReason, Agent, AgentLiveness, AgentServerState, ClusterObservation, Settings,
    },
    policy_output::PolicyOutcome,
    replacement_outlook::NoReplacement,
    safeguards::{Hold, Safeguards},
    schedule::Scheduled,
    server_numbering::PersistedOrdinals,
    voter_count::{InvalidVoterCount, VoterCount},
    wait_reason::MembershipWaitReason,
    write_check::WriteCheck,
};
