//! Cancels a pending `voters recover` once the majority that it gave up is back.
//!
//! The returning voters cannot show that by electing a leader, because the pending recovery holds their servers back.

use std::time::Instant;

use chronik_core::{
    bootstrap::{Attestation, RecoveryRequest, Voter},
    machine::Machine,
};

use super::{position::Position, unmanaged::Unmanaged};

/// Follows the pending recovery from one snapshot to the next.
#[derive(Debug, Default)]
pub struct MajorityWatch {
    /// The request during which the majority has been missing. An operator may also recover beside an intact majority,
    /// as to change its addresses, and that must go ahead.
    lacked_majority: Option<RecoveryRequest>,
    /// The request during which too few of the voters' ports have answered for a majority. Unidentified answers cancel
    /// only such a request, because an operator has forced any other in spite of them.
    lacked_answers: Option<RecoveryRequest>,
}

impl MajorityWatch {
    /// Cancels the pending recovery if most voters run without an agent, or if a majority that was missing is back.
    pub fn review(&mut self, machine: &mut Machine, unmanaged: &Unmanaged, now: Instant) {
        let Some(request) = machine.pending_recovery() else {
            return;
        };
        let voters = machine.voters_before_recovery();

        let intact = voters
            .iter()
            .filter(|voter| is_intact(voter, machine))
            .count();
        let has_majority = intact > voters.len() / 2;
        // A majority cancels the request only if it was missing at some time during that request, because an operator
        // may deliberately recover beside an intact one.
        if !has_majority {
            self.lacked_majority = Some(request);
        }

        let answering = unmanaged.majority(&voters, machine.membership());
        if answering.is_none() {
            self.lacked_answers = Some(request);
        }

        let cause = if answering
            .as_ref()
            .is_some_and(|majority| majority.is_identified())
        {
            "most voters run without an agent"
        } else if answering.is_some() && self.lacked_answers == Some(request) {
            "most voters may run without an agent"
        } else if has_majority && self.lacked_majority == Some(request) {
            "a majority of the voters is back with its data"
        } else {
            return;
        };
        // The cancellation fails once the server has begun the new cluster. It is then too late, so the error is
        // ignored.
        machine.cancel_recovery(cause, now).ok();
    }
}

/// Returns true if the voter's agent is active, and reports that its server holds usable data.
fn is_intact(voter: &Voter, machine: &Machine) -> bool {
    let Some(agent) = machine.membership().agent_of(voter) else {
        return false;
    };
    // The local voter does not count while the recovery is held after a restart of the agent, because the agent has yet
    // to hear whether the launcher has replaced the local data.
    if agent.id == machine.me().id && machine.is_recovery_held() {
        return false;
    }

    let is_usable = !matches!(
        Position::of(agent),
        Some(Position::NoData | Position::Unmounted)
    );
    agent.status.is_active() && agent.bootstrap.attestation == Attestation::HoldsData && is_usable
}
