//! Decides whether the data of a removed or rolled-back server may be moved aside, so that the server can join as a new
//! member. The rule needs positive evidence that the cluster works without this data; silence never satisfies it.

#[cfg(test)]
mod model_check;

/// The reason why the local server cannot start on its data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OldData {
    /// The local voter list does not include the server. That list may be out of date.
    Removed,
    /// The data is from a backup.
    RolledBack {
        /// The log index that the server had applied earlier, if this kind of server records one.
        reached: Option<u64>,
    },
}

/// The response of the leader's agent, which has just polled its server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LeaderEvidence {
    pub(crate) name: String,
    /// True if the leader holds data of the local agent's cluster.
    pub(crate) is_same_cluster: bool,
    /// True if the leader's configuration includes the local server, which could be removed without losing the quorum.
    pub(crate) lists_server: bool,
    /// The last log index that the leader has applied.
    pub(crate) applied: Option<u64>,
}

/// What the other agents have just reported. None of it may be reused from an earlier check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Evidence {
    pub(crate) data: OldData,
    pub(crate) leader: Option<LeaderEvidence>,
    /// The number of voters, including the local server if it is one.
    pub(crate) voters: usize,
    /// The names of the other voters whose servers are running on data of this cluster.
    pub(crate) running: Vec<String>,
}

impl Evidence {
    /// Returns a description of the evidence if the data may be moved aside.
    ///
    /// # Errors
    /// Returns the reason why the data must stay.
    pub(crate) fn check(&self) -> Result<String, String> {
        let Some(leader) = self.leader.as_ref().filter(|leader| leader.is_same_cluster) else {
            return Err("no leader has confirmed that the cluster can do without this server".to_owned());
        };
        let name = &leader.name;
        if self.running.len() <= self.voters / 2 {
            return Err(format!("no majority of the {} voters is running without this server", self.voters));
        }
        let finding = match self.data {
            OldData::Removed if leader.lists_server => {
                return Err(format!("the leader, {name}, still lists this server as a member"));
            }
            OldData::RolledBack { reached } if leader.lists_server && leader.applied < reached => {
                return Err(format!("the leader, {name}, is also missing the writes that this server lost"));
            }
            OldData::Removed => "the server was removed from the cluster",
            OldData::RolledBack { .. } => "the data is from a backup",
        };
        let (running, voters) = (&self.running, self.voters);
        Ok(format!(
            "{finding}, {name} is the leader, and {} of {voters} voters are running with their data ({})",
            running.len(),
            running.join(", ")
        ))
    }
}
