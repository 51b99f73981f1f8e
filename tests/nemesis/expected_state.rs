//! Derives each host's expected final state solely from what the fault program did to its disks.

use std::collections::BTreeSet;

use crate::{
    disks::{DiskFault, DiskFaultKind},
    fault_schedule::FaultTarget,
    history::PolledStatus,
};

/// The initial configuration of a run: the cluster id and its founders' agent ids.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ObservedInitialConfig {
    pub(crate) cluster: String,
    pub(crate) founders: BTreeSet<String>,
}

/// The ground truth about a host: the state of its disks, and the faults applied to them.
#[derive(Debug)]
pub(crate) struct HostGroundTruth<'a> {
    pub(crate) host: usize,
    /// True if the first agent here was a founder's.
    pub(crate) is_founder: bool,
    pub(crate) holds_data: bool,
    /// True if that data is from before its server's last start.
    pub(crate) is_stale: bool,
    /// True if the data predates a start that was counted but may not have happened.
    pub(crate) may_be_stale: bool,
    /// True if other agents know which agent this data first belonged to.
    pub(crate) is_owner_known: bool,
    pub(crate) disk_faults: &'a [DiskFault],
    /// True if the program stopped the server or filled its disk, possibly between its start and its first write.
    pub(crate) may_have_started: bool,
    /// True if no server holds data any more.
    pub(crate) all_empty: bool,
    /// True if a majority of the voters remains: those that have their agent or their data, and are not held back.
    pub(crate) has_quorum: bool,
}

impl HostGroundTruth<'_> {
    fn disk_faults(&self, part: FaultTarget) -> impl Iterator<Item = &DiskFault> {
        self.disk_faults
            .iter()
            .filter(move |fault| fault.host == self.host && fault.part == part)
    }

    /// Returns true if the server's directory was wiped while it held data, and is still empty.
    fn has_lost_data(&self) -> bool {
        !self.holds_data
            && self
                .disk_faults(FaultTarget::Server)
                .any(|fault| fault.held_data)
    }

    /// Returns true if the agent's state was rolled back, so that it may have forgotten that its server had started.
    fn may_have_forgotten(&self) -> bool {
        self.disk_faults(FaultTarget::Agent)
            .any(|fault| matches!(fault.kind, DiskFaultKind::RolledBack { .. }))
    }

    /// Returns true if the agent's state was never lost or replaced, so that it knows how often its server was started.
    fn has_intact_state(&self) -> bool {
        self.disk_faults(FaultTarget::Agent).next().is_none()
    }
}

/// Checks an agent's response against the ground truth about its host.
pub(crate) fn check_expected_state(
    truth: &HostGroundTruth<'_>,
    initial_config: &ObservedInitialConfig,
    status: &PolledStatus,
) -> Result<(), String> {
    let wrong = |expected: &str| {
        let codes: Vec<_> = status.reasons.iter().map(|(code, _)| code).collect();
        Err(format!(
            "host {}: expected {expected}, got {} {codes:?}",
            truth.host, status.decision
        ))
    };
    let is_founder = initial_config.founders.contains(&status.id);
    let starts = if status.established {
        "resume"
    } else {
        "bootstrap"
    };
    let of_cluster = status.cluster.as_ref() == Some(&initial_config.cluster);
    let lost = status.decision == "wait" && status.has_reason("server_state_lost");
    let is_expected = match (is_founder, truth.holds_data) {
        // Data from a backup lacks the writes acknowledged since. If the agent's state is also lost or old, the other
        // agents know of the last start only if it was gossiped in time.
        (_, true) if truth.is_stale => {
            let is_held_back = status.decision == "wait" && status.has_reason("server_state_old");
            is_held_back || (!truth.has_intact_state() && status.decision == starts)
        }
        (_, true) if truth.may_be_stale && status.has_reason("server_state_old") => {
            status.decision == "wait"
        }
        (true, true) => status.decision == starts,
        (true, false) if truth.has_lost_data() && !truth.all_empty => {
            // Rolled-back agent state may predate the server's first start, so the server is told to bootstrap as if it
            // were new. The documented trust model states that restored state is not detected.
            lost || (truth.may_have_forgotten()
                && !status.established
                && status.decision == "bootstrap")
        }
        // A founder normally starts at once and then holds data. One that was killed in between is indistinguishable
        // from one that lost its data, and is held back if others have started.
        (true, false) => {
            (!status.established && status.decision == "bootstrap")
                || (truth.may_have_started && lost)
        }
        // A new agent with a voter's data becomes that voter if the others know whose data it is; otherwise the server
        // joins with its data.
        (false, true) if truth.is_founder => {
            status.decision == starts || (!truth.is_owner_known && status.decision == "join")
        }
        // An empty server that has reported itself must not take over a founder's vote, or trust an unconfirmed list.
        (false, false) if status.decision == "wait" => status.reasons.iter().any(|(_, message)| {
            truth.is_founder && message.contains("whose vote it must not take over")
                || !truth.has_quorum && message.contains("confirm that no voter has its endpoints")
        }),
        (false, _) => status.decision == "join",
    };
    if !is_expected || !of_cluster {
        let expected = match (is_founder, truth.holds_data) {
            (_, true) if truth.is_stale => "wait, server_state_old",
            (true, true) => starts,
            (true, false) if truth.has_lost_data() && !truth.all_empty => "wait, server_state_lost",
            (true, false) => "bootstrap",
            (false, true) if truth.is_founder => starts,
            (false, _) => "join",
        };
        return wrong(&format!("{expected} of {}", initial_config.cluster));
    }
    let forbidden = [
        "two_clusters",
        "server_disagrees",
        "voters_differ",
        "duplicate_id",
    ];
    if let Some(code) = forbidden.iter().find(|code| status.has_reason(code)) {
        return wrong(&format!("no {code}"));
    }
    if status.quorum.has != truth.has_quorum {
        return wrong(&format!(
            "has_quorum {}, not {}",
            truth.has_quorum, status.quorum.has
        ));
    }
    Ok(())
}
