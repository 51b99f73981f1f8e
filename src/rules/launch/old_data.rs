//! Decides whether the data of a removed or rolled-back server may be moved aside, so that the server can join as a new
//! member. The rule needs positive evidence that the cluster works without this data; silence never satisfies it.

#[cfg(test)]
mod model_check;

use chronik_core::{
    bootstrap::{Cluster, Reason, Status},
    membership::Member,
    node::NodeId,
};

use super::obstacle::{
    Obstacle,
    ObstacleKind::{Delayed, Refused},
};

/// What the local agent knows without asking another. By default, nothing forbids a move.
#[derive(Debug, Clone, Copy, Default)]
pub struct Local {
    pub lacks_driver: bool,
    pub lacks_key: bool,
    pub is_repair_off: bool,
    pub is_in_maintenance: bool,
    /// True if the server was removed on request while it was running.
    pub is_kept_out: bool,
    /// True if the data is that of a voter with another agent, about which the leader is not asked.
    pub is_of_other_voter: bool,
    /// True if the data may have acknowledged writes that the recovered cluster lacks.
    pub has_diverged: bool,
    /// True if the installed server could not join again, because of its version.
    pub is_incompatible: bool,
    pub may_be_running: bool,
    pub is_unreadable: bool,
    /// True if this kind of server records its log index in its data.
    pub has_log_index: bool,
}

/// The reason why the local server cannot start on its data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OldData {
    /// The local voter list, which may be out of date or a recovered cluster's, does not include the server.
    Removed,
    /// The data is from a backup.
    RolledBack {
        /// The log index that the server had applied earlier, if this kind of server records one.
        reached: Option<u64>,
    },
}

/// The response of the leader's agent, which has just polled its server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaderEvidence {
    pub name: String,
    /// True if the leader holds data of the local agent's cluster.
    pub is_same_cluster: bool,
    /// True if the leader's configuration includes the local server, which could be removed without losing the quorum.
    pub lists_server: bool,
    /// The last log index that the leader has applied.
    pub applied: Option<u64>,
}

/// What the other agents have just reported. None of it may be reused from an earlier check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Evidence {
    pub data: OldData,
    pub leader: Option<LeaderEvidence>,
    /// The number of voters, including the local server if it is one.
    pub voters: usize,
    /// The names of the other voters whose servers are running on data of this cluster.
    pub running: Vec<String>,
}

/// What another voter's agent says about its server.
#[derive(Debug, Clone, Copy)]
pub struct VoterResponse<'a> {
    pub member: &'a Member,
    /// True if the server has been started or has data.
    pub has_begun: bool,
    pub applied: Option<u64>,
}

impl Local {
    /// Returns true if the server of `me` last held data of this cluster, and the settings allow moving that aside.
    pub fn allows_rebuild(self, status: &Status, me: NodeId) -> bool {
        !(self.lacks_driver || self.lacks_key || self.is_repair_off)
            && status.holders.values().any(|holder| *holder == me)
    }

    /// Checks what the local agent can tell by itself about moving the data aside. Returns why the data is old, and the
    /// established cluster from which [`Evidence`] must then be collected. The data of a foreign or abandoned cluster
    /// does not count as old.
    ///
    /// # Errors
    /// Returns the reason why the data must stay.
    pub fn check(self, status: &Status, me: NodeId) -> Result<(OldData, &Cluster), Obstacle> {
        if self.lacks_driver {
            return Err(Refused.because("the agent has no --server"));
        }

        if let Some(cluster) = &status.cluster
            && cluster.established
            && let Some(old_data) = self.classify(status, me)
        {
            let has_state_fault = status.fault.is_some();
            return match self.veto(has_state_fault) {
                Some(obstacle) => Err(obstacle),
                None => Ok((old_data, cluster)),
            };
        }

        let why = "the server was not removed from the cluster, and its data is not from a backup";
        Err(Delayed.because(why))
    }

    /// Returns why the server cannot start on its data, if that is a removal or a rollback.
    fn classify(self, status: &Status, me: NodeId) -> Option<OldData> {
        // The bootstrap decision cannot report a removal for data that `exec` cannot read. Such data is presumed to be
        // a removed server's, which is safe because `Evidence::check` still needs the leader to confirm the removal.
        if self.is_unreadable && self.allows_rebuild(status, me) {
            return Some(OldData::Removed);
        }
        // Data of a cluster that a recovery has replaced is treated like that of a removed server.
        if status.replaced_data().is_some() {
            return Some(OldData::Removed);
        }

        // The reason counts only if the decision has no other. `ServerBehind` means that the data shows less progress
        // than was recorded earlier (`known`).
        match status.decision.reasons() {
            [Reason::RemovedVoter { .. }] => Some(OldData::Removed),
            [Reason::ServerBehind { known, .. }] => Some(OldData::RolledBack {
                reached: self.has_log_index.then_some(*known),
            }),
            _ => None,
        }
    }

    /// Returns the first local reason why the data must stay, whatever the other agents report. `Refused` marks a
    /// reason that needs an operator's action, and `Delayed` one that normally ends by itself.
    pub(super) fn veto(self, has_state_fault: bool) -> Option<Obstacle> {
        let obstacle = if self.has_diverged {
            Refused.because("it may have acknowledged writes that the recovered cluster lacks")
        } else if self.is_of_other_voter {
            Delayed.because("it is that of a voter that the cluster still lists")
        } else if self.is_incompatible {
            Refused.because("the cluster does not accept the installed server's version")
        } else if self.lacks_key {
            // Without a gossip key, the agents do not add the emptied server to the cluster again by themselves.
            Refused.because("the agent has no --encrypt-key-file")
        } else if self.is_repair_off {
            Refused.because(
                "--replace-failed is never, which is the default for Chronik: set it, \
                 or move the data aside",
            )
        } else if self.is_in_maintenance {
            Delayed.because("maintenance mode is on")
        } else if has_state_fault {
            Refused.because("the agent cannot use its state directory")
        } else if self.is_kept_out {
            Refused.because("the server was removed on request while it was running")
        } else if self.may_be_running {
            Delayed.because("a server may still be using that data")
        } else {
            return None;
        };
        Some(obstacle)
    }
}

impl Evidence {
    /// Builds the evidence from the `responses` of the other voters' agents.
    ///
    /// `leader` is the leader's agent, if it has answered a trial request to remove the local server, with true if it
    /// still lists that server as a member. `has_index` is true if any agent has reported a log index. An agent reports
    /// that index only while its server responds, so the index then shows that the server is up. Otherwise the gossiped
    /// state of the server is used.
    pub fn from_responses(
        (data, cluster): (OldData, &Cluster),
        status: &Status,
        leader: Option<(NodeId, bool)>,
        responses: &[VoterResponse<'_>],
        has_index: bool,
    ) -> Self {
        // `holders` names the agents whose servers hold data of this cluster.
        let holds_data = |id: NodeId| status.holders.values().any(|holder| *holder == id);

        let mut running = Vec::new();
        for response in responses {
            let is_up = if has_index {
                response.applied.is_some()
            } else {
                response.member.bootstrap.server_up == Some(true)
            };
            if response.has_begun && is_up && holds_data(response.member.id) {
                running.push(response.member.name.to_string());
            }
        }

        // The leader counts only if its agent is among those that have responded.
        let leader = leader.and_then(|(id, lists_server)| {
            let response = responses.iter().find(|response| response.member.id == id)?;
            Some(LeaderEvidence {
                name: response.member.name.to_string(),
                is_same_cluster: holds_data(id),
                lists_server,
                applied: response.applied,
            })
        });

        Self {
            data,
            leader,
            voters: cluster.voters.len(),
            running,
        }
    }

    /// Returns a description of the evidence if the data may be moved aside.
    ///
    /// # Errors
    /// Returns the reason why the data must stay.
    pub fn check(&self) -> Result<String, Obstacle> {
        let Some(leader) = self.leader.as_ref().filter(|leader| leader.is_same_cluster) else {
            let why = "no leader has confirmed that the cluster can do without this server";
            return Err(Delayed.because(why));
        };

        let voters = self.voters;
        if self.running.len() <= voters / 2 {
            let why = format!("no majority of the {voters} voters is running without this server");
            return Err(Delayed.because(why));
        }

        let name = &leader.name;
        let finding = match self.data {
            OldData::Removed => {
                if leader.lists_server {
                    let why = format!("the leader, {name}, still lists this server as a member");
                    return Err(Delayed.because(why));
                }
                "the server was removed from the cluster"
            }
            OldData::RolledBack { reached } => {
                // `reached` is the log index that the local server had applied before its rollback. While the server is
                // still a member, its data stays unless the leader has applied at least that much. That is not checked
                // for a server that has been removed, or of a kind that records no index.
                let may_lack_writes = reached
                    .is_some_and(|reached| leader.applied.is_none_or(|applied| applied < reached));
                if leader.lists_server && may_lack_writes {
                    return Err(Delayed.because(format!(
                        "the leader, {name}, is also missing the writes that this server lost"
                    )));
                }
                "the data is from a backup"
            }
        };

        Ok(format!(
            "{finding}, {name} is the leader, and {} of {voters} voters are running with their \
             data ({})",
            self.running.len(),
            self.running.join(", ")
        ))
    }
}
