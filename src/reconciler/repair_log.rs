//! Logs and counts automatic repairs, and remembers them so that an operator's late `voters replace` succeeds.

use std::time::{Duration, Instant};

use crate::{
    admission::{Repair, RepairCause},
    handle::Handle,
};

/// Time for which a repair satisfies a request to replace the same voter. It covers an operator who follows an alert.
const REMEMBERED_FOR: Duration = Duration::from_secs(600);

/// The repairs that this agent has made recently.
#[derive(Debug, Default)]
pub(super) struct RepairLog(Vec<(Repair, Vec<String>, Instant)>);

impl RepairLog {
    /// Records a repair that has just started. `aliases` are the other names by which an operator may know the voter.
    pub(super) fn record(&mut self, repair: &Repair, aliases: Vec<String>, handle: &Handle, now: Instant) {
        let Repair { voter, cause, replacement, since, .. } = repair;
        let seconds = now.saturating_duration_since(*since).as_secs();
        tracing::info!(
            cause = cause.code(),
            seconds,
            replacement,
            "automatic repair: removed {voter} because {}",
            evidence(*cause)
        );
        handle.repairs.send_modify(|counts| *counts.entry(*cause).or_default() += 1);
        self.0.retain(|(.., at)| now.saturating_duration_since(*at) < REMEMBERED_FOR);
        self.0.push((repair.clone(), aliases, now));
    }

    /// Returns the latest recent repair of the voter with this name or id.
    pub(super) fn find(&self, name: &str, now: Instant) -> Option<&Repair> {
        let mut recent =
            self.0.iter().rev().filter(|(.., at)| now.saturating_duration_since(*at) < REMEMBERED_FOR);
        let found = recent
            .find(|(repair, aliases, _)| repair.voter.name == name || aliases.iter().any(|it| it == name));
        found.map(|(repair, ..)| repair)
    }
}

fn evidence(cause: RepairCause) -> &'static str {
    match cause {
        RepairCause::HostFailed => "its server was unreachable and the other voters saw its agent as failed",
        RepairCause::HostStopped => "its server was unreachable and its agent had left",
        RepairCause::ServerDown => "its server stayed down or kept crashing while its agent was alive",
        RepairCause::InstanceTerminated => {
            "its host was down and the cloud confirmed that its instance is terminated"
        }
        RepairCause::DataLost => "its host reported an empty data directory",
        RepairCause::AboveTarget => "its host was down and the cluster had more voters than --voters",
        RepairCause::ScaleDown => {
            "scale-down: all voters were up, and there were more of them than --voters on each of their agents"
        }
        RepairCause::ZoneImbalance => "a server in another zone spreads the voters more evenly",
        _ => "it was down",
    }
}
