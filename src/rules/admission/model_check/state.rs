//! State of the bounded membership model: each server's condition, and the remaining fault budget.

use std::fmt;

/// Combined condition of a server and its agent. The variant order follows the reference model, and decides which of
/// two removed voters gives up its place in the baseline first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum ModelServerCondition {
    /// The server does not exist yet.
    Absent,
    /// A voter that has lost its disk and has no data.
    DataLost,
    /// A running learner that has not caught up. Only in fine-grained instances.
    CatchingUp,
    /// A dead learner. Only in fine-grained instances.
    DeadLearner,
    /// A voter whose host has failed or left, and may recover.
    Down,
    /// A voter whose host has been down for at least `--replace-failed`, and may recover.
    DownLong,
    /// An empty server that is waiting to join.
    Joiner,
    /// A learner that has caught up.
    Learner,
    /// A learner that has been added but has not started. Only in fine-grained instances.
    NewLearner,
    /// A server that has been added as a voter but has not started.
    Pending,
    /// A server that was added as a voter and died before starting.
    PendingDead,
    /// A removed voter that has recovered.
    RemovedBack,
    /// A voter whose server is down while its agent is alive.
    ServerDown,
    /// A voter that has recovered, but that a stale observation would still show as dead.
    UpAgain,
    /// A voter that is up.
    Voter,
    /// A running voter whose agent was told to leave permanently (`leave --for-good`).
    Leaving,
    /// A voter that is lost permanently.
    Lost,
    /// A permanently lost voter whose `--replace-failed` timeout has expired.
    LostLong,
    /// A removed voter that is lost permanently.
    RemovedLost,
    /// A removed voter that is down and may recover.
    Removed,
    /// A removed voter that was added again with its old data, which is a safety violation.
    RemovedVotes,
    /// A voter that is shutting down without having been removed.
    Stopping,
    /// A server that has stopped permanently and is not a member.
    Ended,
}

impl ModelServerCondition {
    /// Returns true for a running voter.
    pub(super) fn is_up(self) -> bool {
        matches!(
            self,
            Self::Voter | Self::UpAgain | Self::Leaving | Self::Stopping
        )
    }

    /// Returns true for a voter that has run before and is now down.
    pub(super) fn is_down(self) -> bool {
        self.is_gone() || matches!(self, Self::ServerDown | Self::DataLost)
    }

    /// Returns true for a voter whose server and agent are both down.
    pub(super) fn is_gone(self) -> bool {
        matches!(
            self,
            Self::Down | Self::DownLong | Self::Lost | Self::LostLong
        )
    }

    /// Returns true for a voter that has been added but has never started.
    pub(super) fn is_pending(self) -> bool {
        matches!(self, Self::Pending | Self::PendingDead)
    }

    /// Returns true for any voting member, running or not.
    pub(super) fn is_voter(self) -> bool {
        self.is_up() || self.is_down() || self.is_pending()
    }

    /// Returns true for any non-voting member, running or not.
    pub(super) fn is_learner(self) -> bool {
        matches!(
            self,
            Self::Learner | Self::NewLearner | Self::CatchingUp | Self::DeadLearner
        )
    }

    /// Returns true for a former voter that was removed after it had run, other than by leaving permanently.
    pub(super) fn is_removed(self) -> bool {
        matches!(self, Self::Removed | Self::RemovedBack | Self::RemovedLost)
    }

    /// Returns the condition of a member after its removal.
    pub(super) fn after_removal(self) -> Self {
        match self {
            Self::Down | Self::DownLong => Self::Removed,
            Self::Lost | Self::LostLong => Self::RemovedLost,
            Self::Pending | Self::NewLearner => Self::Joiner,
            Self::PendingDead | Self::DeadLearner | Self::Stopping | Self::Leaving => Self::Ended,
            Self::Voter | Self::UpAgain | Self::ServerDown | Self::DataLost => Self::RemovedBack,
            other => other,
        }
    }
}

/// One server in a model state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Server {
    pub(super) condition: ModelServerCondition,
    /// True if the server is in the baseline: the voter set as of the last time that all voters were up.
    pub(super) in_baseline: bool,
    /// True if the latest membership change affected this server.
    pub(super) was_changed_last: bool,
}

/// A model state. Servers are kept sorted, so that symmetric states compare equal.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct State {
    pub(super) servers: Vec<Server>,
    /// Number of voter crashes still allowed.
    pub(super) crashes: u8,
    /// Number of failures of joining servers still allowed.
    pub(super) joiner_crashes: u8,
    /// Number of voters that may still be told to leave permanently.
    pub(super) leaves: u8,
    /// True if the agent that added the not yet started voter is no longer the leader's agent.
    pub(super) admitter_is_gone: bool,
}

impl State {
    pub(super) fn conditions(&self) -> Vec<ModelServerCondition> {
        self.servers.iter().map(|server| server.condition).collect()
    }

    /// Returns the number of voters, running or not.
    pub(super) fn voters(&self) -> usize {
        self.servers
            .iter()
            .filter(|server| server.condition.is_voter())
            .count()
    }

    /// Applies new server conditions, then updates the baseline, the marker of the latest change and the sort order.
    pub(super) fn with_changes(
        mut self,
        changes: &[(usize, ModelServerCondition)],
        last: Option<usize>,
    ) -> Self {
        let servers = &mut self.servers;
        for (at, is) in changes {
            // A new running voter takes a removed voter's place in the baseline.
            let was_new = servers[*at].condition.is_learner()
                || servers[*at].condition == ModelServerCondition::Pending;
            let removed = servers
                .iter()
                .position(|server| server.condition.is_removed() && server.in_baseline);
            if let Some(removed) = removed.filter(|_| was_new && *is == ModelServerCondition::Voter)
            {
                servers[removed].in_baseline = false;
                servers[*at].in_baseline = true;
            }
            servers[*at].in_baseline &= *is != ModelServerCondition::Ended;
            servers[*at].condition = *is;
        }
        if let Some(last) = last {
            servers
                .iter_mut()
                .enumerate()
                .for_each(|(at, server)| server.was_changed_last = at == last);
        }
        let voters = servers.iter().filter(|server| server.condition.is_voter());
        let is_whole = voters.clone().all(|voter| voter.condition.is_up())
            && voters.count() >= servers.iter().filter(|server| server.in_baseline).count();
        if is_whole {
            servers
                .iter_mut()
                .for_each(|server| server.in_baseline = server.condition.is_voter());
        }
        self.admitter_is_gone &= servers.iter().any(|server| server.condition.is_pending());
        servers.sort();
        self
    }
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for server in self
            .servers
            .iter()
            .filter(|server| server.condition != ModelServerCondition::Absent)
        {
            let in_baseline = if server.in_baseline { "" } else { "+" };
            write!(f, " {:?}{in_baseline}", server.condition)?;
        }
        Ok(())
    }
}
