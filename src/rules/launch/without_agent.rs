//! Decides whether a voter may restart while its agent is missing, or cannot tell whether it may.
//!
//! The launcher keeps a *resume record* beside the data while the agent confirms the voter, and deletes it as soon as the
//! agent objects. An objection thus outlasts the agent, and needs no free space.

#[cfg(test)]
mod model_check;

use std::time::Duration;

use chronik_core::bootstrap::WaitCause;

use super::{
    answer::Answer,
    obstacle::{Obstacle, ObstacleKind},
    successors::VoterAnswer,
};

/// How long the other voters must omit a server before its record is deleted. A restarting etcd answers while it still
/// replays its log, and omits the members that later entries add.
const REPLAY_TIMEOUT: Duration = Duration::from_secs(60);

/// The reasons that count against the data even if the agent has no usable state.
const EVIDENCE: [&str; 10] = [
    WaitCause::STATE_COPIED.code,
    WaitCause::STATE_DISPLACED.code,
    WaitCause::RECOVERING.code,
    WaitCause::CLUSTER_REPLACED.code,
    WaitCause::SNAPSHOT_RESTORED.code,
    "cluster_given_up",
    "duplicate_id",
    "removed_voter",
    "server_state_old",
    "two_clusters",
];
/// The reasons that say only that the agent lacks its peers, its store or its disk.
const NO_INFORMATION: [&str; 4] = [
    WaitCause::ROLLBACK_CHECK.code,
    WaitCause::STORE_UNREAD.code,
    "claim_unconfirmed",
    "saving",
];
/// The waits that end by themselves.
const BOUNDED: [&str; 3] = [WaitCause::RECOVERY_CHECK.code, "another_server", "settling"];

/// What the bootstrap decision says about restarting on the present data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Assessment {
    /// The server is a voter of an established cluster: write the record.
    Confirmed,
    /// The agent will know shortly.
    Pending,
    /// The agent cannot tell, which is no different from a missing agent.
    Unknown,
    /// Delete the record.
    Rejected,
    /// The same, and a server that has started from it must stop, because its peers would not notice the fault.
    Unsafe,
}

/// What a launcher that has a resume record finds by itself.
#[derive(Debug, Clone, Copy, Default)]
pub struct Findings {
    /// True once the agent has had its time to decide.
    pub is_due: bool,
    /// True unless the directory is the recorded one, and holds readable data of the recorded server.
    pub is_other_data: bool,
    pub is_other_host: bool,
    /// True if something accepts connections at the server's own endpoints.
    pub is_running: bool,
    /// True if a cluster that may have replaced this one responds at a voter's address.
    pub is_replaced: bool,
    /// True if other voters respond, and none of them lists this server.
    pub is_removed: bool,
    /// True unless the hosts of a majority respond. A start would gain nothing, and the others may return with evidence.
    pub is_isolated: bool,
}

/// Tells a removal from a member list that is still being replayed.
#[derive(Debug, Clone, Copy, Default)]
pub struct RemovalTimer {
    omitted_since: Option<Duration>,
}

impl RemovalTimer {
    /// Takes note of `findings`, which were made at `elapsed`. Returns true if the record must be deleted, because the
    /// voters that have revealed a removal may be down next time. A newer cluster revokes it too, through
    /// [`super::successors::Successors`].
    pub fn observe(&mut self, findings: Findings, elapsed: Duration) -> bool {
        if !findings.is_removed {
            self.omitted_since = None;
            return false;
        }

        let since = *self.omitted_since.get_or_insert(elapsed);
        elapsed >= since + REPLAY_TIMEOUT
    }
}

impl Assessment {
    /// Interprets a bootstrap decision to wait. `causes` are the codes of its reasons, and `knows_cluster` is true if
    /// the decision names a cluster.
    ///
    /// Evidence against the data takes precedence over an agent that cannot tell, and that over a wait that ends by
    /// itself. If none of these applies, as with a cause from a later release, the decision counts as an objection.
    pub fn of_wait(causes: &[&str], knows_cluster: bool) -> Self {
        let has_any = |codes: &[&str]| causes.iter().any(|cause| codes.contains(cause));
        // Data that is rolled back or copied is unsafe even while it runs, because its peers would not notice the
        // fault.
        if has_any(&["server_state_old", WaitCause::STATE_COPIED.code]) {
            Self::Unsafe
        } else if has_any(&EVIDENCE) {
            Self::Rejected
        } else if !knows_cluster || has_any(&["fault", "old_record"]) || has_any(&NO_INFORMATION) {
            Self::Unknown
        } else if has_any(&BOUNDED) {
            Self::Pending
        } else {
            Self::Rejected
        }
    }

    pub fn revokes_record(self) -> bool {
        matches!(self, Self::Rejected | Self::Unsafe)
    }
}

impl Findings {
    /// Derives `is_replaced`, `is_removed` and `is_isolated` from the answers of all other voters. The caller sets the
    /// other fields.
    pub fn of_voters(answers: &[VoterAnswer]) -> Self {
        let count = |wanted: Answer| {
            answers
                .iter()
                .filter(|voter| voter.answer == wanted)
                .count()
        };
        let reachable = answers.len() - count(Answer::Silent);

        // A namesake may come from a recovery that shows no descent. The server then waits for its agent, unless the
        // rest of a majority already runs.
        let completes_majority = is_majority_with_local(count(Answer::ListsServer), answers.len());
        let is_in_doubt = count(Answer::Namesake) > 0 && !completes_majority;

        Self {
            is_replaced: count(Answer::Successor) > 0 || is_in_doubt,
            is_removed: count(Answer::OmitsServer) > 0 && count(Answer::ListsServer) == 0,
            is_isolated: !is_majority_with_local(reachable, answers.len()),
            ..Self::default()
        }
    }

    /// Returns the reason why the server must not start without the agent's decision.
    pub fn obstacle(self) -> Option<Obstacle> {
        if let Some(why) = self.objection() {
            let detail = format!("the server does not restart without the agent, because {why}");
            return Some(ObstacleKind::Delayed.because(detail));
        }

        if !self.is_due {
            let detail = "an intact voter restarts without the agent after --agent-timeout";
            return Some(ObstacleKind::Delayed.because(detail));
        }
        None
    }

    /// Describes the first finding that speaks against a restart.
    fn objection(self) -> Option<&'static str> {
        if self.is_other_data {
            Some("its data is missing, unreadable or a copy")
        } else if self.is_other_host {
            Some("its data was last used on another machine or address")
        } else if self.is_running {
            Some("another process listens on its ports")
        } else if self.is_replaced {
            Some(
                "a voter's address has shown another cluster or newer certificates, as after a \
                 recovery",
            )
        } else if self.is_removed {
            Some("the other voters no longer list it")
        } else if self.is_isolated {
            Some("most voters' hosts are out of reach")
        } else {
            None
        }
    }
}

/// Returns true if the local voter and `count` of the `others` are a majority.
fn is_majority_with_local(count: usize, others: usize) -> bool {
    2 * (count + 1) > others + 1
}
