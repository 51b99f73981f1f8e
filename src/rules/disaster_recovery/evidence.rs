//! Defines what an agent knows about the hosts, the backups and the cloud.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use chronik_core::{bootstrap::ClusterId, node::NodeId};
use serde::{Deserialize, Serialize};

use super::{
    data_dirs::DataDirs,
    record::{ClusterRecord, Deployment, Encoding, RecordedMember, Restoration},
};
use crate::{launch::LogEnd, survivors::UnmanagedMajority};

/// The time in which a host normally reads a record and stops its server.
const NORMAL_WAIT: Duration = Duration::from_secs(20);

/// What an agent gossips about its host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostReport {
    /// The token of the record that the host obeys, and will still obey after a restart.
    pub token: Option<u64>,
    /// As in [`RecordedMember`].
    pub host: Option<String>,
    #[serde(flatten)]
    pub dirs: DataDirs,
    pub server: ServerState,
    pub data: Option<DataCopy>,
    /// The reason why this host has failed to restore, or would.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The major and minor version of the installed server.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<(u32, u32)>,
    /// True if the host has a launcher that answers a [`Question`].
    #[serde(default)]
    pub can_prepare: bool,
    /// True if `exec` can back up the stopped server, and has not tried that yet.
    #[serde(default)]
    pub can_export: bool,
    /// True while the host would carry out `--restore-from`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub can_import: bool,
    /// The ids of its backup keys, the preferred one first.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keys: Option<Vec<String>>,
    /// True while it is a working voter whose reads of the record succeed on time.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_watching: bool,
    /// True while it backs up its running server. The agent ends a backup that stalls.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_backing_up: bool,
    /// True if its data was found to differ from that of a majority of the voters.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_odd_data: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub question: Option<Question>,
    /// The id of a question, and the id of any backup that was taken for it or else the obstacle.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub answer: Option<(u64, Result<Option<String>, String>)>,
}

/// What an agent asks of the hosts before it closes the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Question {
    pub id: u64,
    /// The host that does the job.
    pub node: NodeId,
    pub job: Job,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Job {
    /// Stage a backup of this size. The other hosts check that they could join the new cluster.
    Stage {
        restoration: Restoration,
        bytes: u64,
    },
    /// Back up the present data.
    Backup,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ServerState {
    /// A voter that has a leader.
    Serving,
    /// Any other server that runs, or is about to.
    Running,
    /// The launcher has inspected the data since the record took effect, and is waiting.
    Stopped,
    /// Stopped for a reinstatement, but the cluster that it replaces may still run on one of this host's seeds.
    CheckingSeeds,
    #[default]
    #[serde(other)]
    Unknown,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataCopy {
    pub cluster_id: Option<ClusterId>,
    /// The last committed log index. A server that is still receiving writes reports none.
    pub index: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub log_end: Option<LogEnd>,
    pub is_unreadable: bool,
    /// Indexes are comparable only on the same [branch](chronik_core::bootstrap::Bootstrap::branch).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub branch: Option<u64>,
}

/// A live agent that may have a server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    pub name: String,
    pub instance: Option<String>,
    /// Empty if the agent has no `--backup`.
    pub report: HostReport,
}

/// A complete backup that is not known to be corrupt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredBackup {
    pub id: String,
    pub cluster_id: ClusterId,
    /// The position among that cluster's backups.
    pub number: u64,
    pub unix_ms: u64,
    pub index: Option<u64>,
    pub bytes: u64,
    /// A text that changes whenever the server's data does.
    pub data_version: Option<String>,
    /// True if it was taken from a stopping or stopped server, which may have been behind.
    pub is_final: bool,
    pub branch: Option<u64>,
    pub log_end: Option<LogEnd>,
    pub encoding: Encoding,
}

/// The providers' answers. They must be newer than the hosts' reports, or a host could pass its vote to a new one between
/// the two.
#[derive(Debug, Clone)]
pub struct Census {
    /// For each absent member's instance, what is left of it; `None` if it is confirmed to be gone with its volumes.
    pub remains: BTreeMap<String, Option<String>>,
    /// The listed hosts, including stopped ones, that have no live agent; or the reason why there is no complete list.
    pub silent: Result<Vec<String>, String>,
    /// The absent members' instances that are listed as running.
    pub running: BTreeSet<String>,
}

#[derive(Debug, Clone)]
pub(super) struct Evidence {
    pub(super) record: ClusterRecord,
    /// True if the record was not written for this store, and so only describes the backups in it.
    pub(super) is_copy: bool,
    /// This agent's deployment.
    pub(super) deployment: Deployment,
    /// The time since this agent first read that record.
    pub(super) record_age: Duration,
    pub(super) me: NodeId,
    /// The live agents, including this one.
    pub(super) peers: BTreeMap<NodeId, Peer>,
    /// Those from which a message has arrived since this agent read the record.
    pub(super) heard: BTreeSet<NodeId>,
    /// All agents that gossip lists, including failed ones.
    pub(super) contacts: BTreeSet<NodeId>,
    /// The current generation's voters according to gossip; empty if no agent remembers them.
    pub(super) voters: Vec<RecordedMember>,
    /// What the ports and the ejections show. [`Self::unmanaged_majority`] weighs it against the census.
    pub(super) unmanaged: Option<UnmanagedMajority>,
    pub(super) backups: Vec<StoredBackup>,
    pub(super) census: Census,
    pub(super) unix_ms: u64,
}

impl HostReport {
    pub(super) fn generation(&self, record: &ClusterRecord) -> Option<usize> {
        record.generation(self.data?.cluster_id?)
    }

    /// Returns the host's data if it is readable, and the state of its server is known.
    pub(super) fn readable_data(&self) -> Option<DataCopy> {
        if self.server == ServerState::Unknown {
            return None;
        }
        self.data.filter(|data| !data.is_unreadable)
    }

    pub fn has_current_data(&self, record: &ClusterRecord) -> bool {
        self.generation(record) == Some(record.generations.len())
    }

    /// Returns true if the host has readable data of the current generation.
    pub(super) fn has_intact_data(&self, record: &ClusterRecord) -> bool {
        let is_readable = self.data.is_some_and(|data| !data.is_unreadable);
        is_readable && self.has_current_data(record)
    }

    pub fn has_foreign_data(&self, record: &ClusterRecord) -> bool {
        self.data.is_some() && self.generation(record).is_none()
    }

    pub fn is_serving(&self, record: &ClusterRecord) -> bool {
        self.server == ServerState::Serving && self.has_current_data(record)
    }

    pub(super) fn can_read(&self, encoding: &Encoding) -> bool {
        encoding
            .key()
            .is_none_or(|key| self.keys.iter().flatten().any(|own| own == key))
    }

    pub fn is_running(&self) -> bool {
        matches!(self.server, ServerState::Serving | ServerState::Running)
    }
}

impl Evidence {
    /// Returns the live agent on a member's host.
    pub(super) fn host_of(&self, member: &RecordedMember) -> Option<&Peer> {
        if let Some(peer) = member.node.and_then(|node| self.peers.get(&node)) {
            return Some(peer);
        }

        // An agent that has lost its state has another id, but reports the same host.
        let host = member.host.as_ref()?;
        let mut peers = self.peers.values();
        peers.find(|peer| {
            peer.report.host.as_ref() == Some(host) && peer.instance == member.instance
        })
    }

    /// Returns the members that neither report nor are proven to be gone, each with the reason.
    pub(super) fn unaccounted(&self) -> Vec<String> {
        let unrecorded = self
            .voters
            .iter()
            .filter(|voter| self.recorded(voter).is_none());
        self.record
            .members
            .iter()
            .chain(unrecorded)
            .filter_map(|member| self.doubt(member))
            .collect()
    }

    /// Returns the reason why a member may have data that no live host reports. Returns `None` if the member is
    /// accounted for: its host reports the data or its loss, or the cloud confirms that the data is gone.
    pub(super) fn doubt(&self, member: &RecordedMember) -> Option<String> {
        let name = &member.name;
        let Some(peer) = self.host_of(member) else {
            let why = self.remains_of(member)?;
            if self.has_empty_namesake(member) {
                return Some(format!(
                    "{name} has a new agent and no data, which may still be in another directory, on another \
                     volume or on another machine"
                ));
            }
            return Some(format!("{name} does not respond, and {why}"));
        };
        if peer.report.server == ServerState::Unknown {
            return Some(not_reporting(name));
        }

        // A report without the data proves its loss only if it is about the recorded directories and instance.
        let is_same_place =
            peer.report.dirs.are_same_as(&member.dirs) && peer.instance == member.instance;
        if is_same_place || peer.report.has_current_data(&self.record) {
            return None;
        }
        Some(format!(
            "{name} lacks the data, but may have it in another directory or on another volume"
        ))
    }

    /// Returns true if a live host with the member's name and instance reports an empty data directory.
    fn has_empty_namesake(&self, member: &RecordedMember) -> bool {
        self.peers.values().any(|peer| {
            let is_namesake = peer.name == member.name && peer.instance == member.instance;
            let is_empty = peer.report.server == ServerState::Stopped && peer.report.data.is_none();
            is_namesake && is_empty
        })
    }

    /// Returns why an absent member's data may still exist, or `None` if the cloud confirms that it is gone.
    fn remains_of(&self, member: &RecordedMember) -> Option<&str> {
        let instance = member.instance.as_ref();
        match instance.and_then(|instance| self.census.remains.get(instance)) {
            Some(remains) => remains.as_deref(),
            None => Some("no cloud confirms that its data is gone"),
        }
    }

    /// Returns the voters that a recovery could not stop, if they are a majority. Answers from the address of a
    /// destroyed voter do not count, nor do unidentified ones if the recovery `is_forced`.
    pub(super) fn unmanaged_majority(&self, is_forced: bool) -> Option<UnmanagedMajority> {
        let voters = self.record.members.iter().filter(|member| member.votes);
        let destroyed: Vec<NodeId> = voters
            .clone()
            .filter(|voter| self.remains_of(voter).is_none())
            .filter_map(|voter| voter.node)
            .collect();
        let majority = self.unmanaged.clone()?.without(&destroyed)?;

        // A seed is no particular voter's address. An identified server there may be a member that the record lacks.
        let is_quorum_destroyed = 2 * destroyed.len() >= voters.count();
        if is_forced || (majority.is_presumed() && is_quorum_destroyed) {
            return majority.identified();
        }
        Some(majority)
    }

    /// Returns the recorded members whose hosts have no live agent.
    pub(super) fn absent_members(&self) -> Vec<RecordedMember> {
        self.record
            .members
            .iter()
            .filter(|member| self.host_of(member).is_none())
            .cloned()
            .collect()
    }

    pub(super) fn is_served(&self) -> bool {
        self.peers
            .values()
            .any(|peer| peer.report.is_serving(&self.record))
    }

    pub(super) fn recorded(&self, voter: &RecordedMember) -> Option<&RecordedMember> {
        self.record
            .members
            .iter()
            .find(|member| voter.node.is_some() && member.node == voter.node)
    }

    /// Checks that all live agents have read the record. A placeholder stands for an empty store, and needs no reading.
    pub(super) fn check_acknowledged(&self) -> Result<(), String> {
        if self.record.is_placeholder() {
            return Ok(());
        }

        let mut peers = self.peers.values();
        let behind = peers.find(|peer| peer.report.token != Some(self.record.token));
        let Some(Peer { name, .. }) = behind else {
            return Ok(());
        };

        let advice = self.advice("; check that it has the same --backup and can reach it");
        Err(format!(
            "{name} has not read the store's latest record yet{advice}"
        ))
    }

    /// Returns `text` once a wait has lasted longer than it normally does.
    pub(super) fn advice(&self, text: &'static str) -> &'static str {
        if self.record_age > NORMAL_WAIT {
            text
        } else {
            ""
        }
    }
}

pub(super) fn not_reporting(name: &str) -> String {
    format!("no `exec` on {name} reports its data")
}
