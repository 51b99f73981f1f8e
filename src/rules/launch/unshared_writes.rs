//! Decides from the log's position whether a server that ran without its agent has acknowledged writes that a recovered
//! cluster lacks. If that cannot be told, the data stays in place.
//!
//! A server acknowledges a write only after it has committed it. Its data may therefore be moved aside if its last
//! committed entry was in its log when the agent went missing, or in the most advanced copy that the recovery compared.

#[cfg(test)]
mod model_check;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::log_end::LogEnd;

/// How far a copy of a Raft log has got.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct LogPosition {
    /// The last index that is known to be committed.
    pub committed: u64,
    /// The last entry; null if it is unknown.
    pub end: Option<LogEnd>,
}

/// What has become of the cluster that a host's data belongs to.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ClusterHistory {
    /// A recovery may have replaced the cluster, and nothing is known about its copies.
    #[default]
    Unknown,
    /// No recovery has replaced the cluster.
    Unbroken,
    /// A recovery has replaced the cluster. This is the most advanced copy that it compared.
    Replaced(LogPosition),
}

/// The log of the stopped local server.
#[derive(Debug, Clone, Copy)]
pub struct StoredLog {
    pub position: LogPosition,
    /// The term of the last committed entry, if the log still has that.
    pub committed_term: Option<u64>,
}

/// The time from the agent's absence until it accepts the data again. The server may restart within it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct UnsupervisedRun {
    /// The log when the agent went missing, if it was readable.
    began_at: Option<LogPosition>,
    server: ServerState,
}

/// etcd does not flush a change of the committed index alone, so only a clean stop makes the stored one reliable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum ServerState {
    /// The server runs, or has crashed.
    Started,
    Stopped,
    /// The server has started again after a crash, and may have forgotten a commit.
    Interrupted,
}

impl ClusterHistory {
    /// Combines whether gossip shows a recovery with what the backup store says, which may not know of it yet.
    pub fn combine(is_recovered: bool, stored: Self) -> Self {
        match stored {
            Self::Replaced(_) => stored,
            Self::Unknown | Self::Unbroken if is_recovered => Self::Unknown,
            Self::Unknown | Self::Unbroken => Self::Unbroken,
        }
    }
}

impl LogPosition {
    /// Returns true if this copy has the committed entry at `index`. An entry after this copy's own committed index may
    /// be a deposed leader's, so there the terms must match too.
    fn contains(self, index: u64, term: Option<u64>) -> bool {
        let has_same_leader = |end: LogEnd| Some(end.term) == term && index <= end.index;
        index <= self.committed || self.end.is_some_and(has_same_leader)
    }
}

impl UnsupervisedRun {
    /// Begins the run of a server that is running, or about to start, with its log at `position`.
    pub fn begin(position: Option<LogPosition>) -> Self {
        Self {
            began_at: position,
            server: ServerState::Started,
        }
    }

    /// Notes that the server starts again, still without its agent.
    pub fn handle_restart(&mut self) {
        self.server = match self.server {
            ServerState::Stopped => ServerState::Started,
            ServerState::Started | ServerState::Interrupted => ServerState::Interrupted,
        };
    }

    /// Notes that the server has shut down on request, without being killed.
    pub fn handle_clean_stop(&mut self) {
        if self.server == ServerState::Started {
            self.server = ServerState::Stopped;
        }
    }

    /// Returns true if the data must stay in place. `log` is `None` if it cannot be read.
    pub fn may_have_unshared_writes(self, log: Option<StoredLog>, history: ClusterHistory) -> bool {
        let last_known = match history {
            // Raft itself has kept every acknowledged write.
            ClusterHistory::Unbroken => return false,
            ClusterHistory::Replaced(position) => Some(position),
            ClusterHistory::Unknown => None,
        };
        let Some((index, term)) = log.and_then(|log| self.last_acknowledged(log)) else {
            return true;
        };

        let mut copies = self.began_at.into_iter().chain(last_known);
        !copies.any(|copy| copy.contains(index, term))
    }

    /// Returns the index and the term of the last entry that the server may have acknowledged.
    fn last_acknowledged(self, log: StoredLog) -> Option<(u64, Option<u64>)> {
        if self.server == ServerState::Stopped {
            return Some((log.position.committed, log.committed_term));
        }

        let end = log.position.end?;
        Some((end.index, Some(end.term)))
    }
}
