//! Defines what the controller sees of its agent in one round.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use crate::{
    bootstrap::{Attestation, ClusterId, DirectiveAction, DirectiveSummary, Status},
    disaster_recovery::{
        evidence::{HostReport, Peer},
        record::{ClusterRecord, Deployment, RecordedMember},
    },
    membership::{Member, MemberStatus, Membership, ReservedTag},
    node::{ClusterName, NodeId},
    quorum::Quorum,
    survivors::{Unmanaged, UnmanagedMajority},
};

/// The name under which a recovery abandons the old cluster in gossip.
pub const RECOVERY_AUTHOR: &str = "recovery";

#[derive(Debug, Clone)]
pub struct Settings {
    pub cluster: ClusterName,
    pub deployment: Deployment,
    /// True if the server's data can be backed up and restored.
    pub has_snapshots: bool,
    pub interval: Duration,
    /// `--backup-compression`, if it is set.
    pub compresses: Option<bool>,
    /// The ids of the keys in `--backup-key-file`, or the reason why it cannot be read.
    pub backup_keys: Result<Vec<String>, String>,
    pub auto_recover: bool,
    /// With `--restore-from`, on an agent that may bootstrap: the number of hosts that a bootstrap needs.
    pub import_quorum: Option<usize>,
}

/// The result of the driver's latest poll.
#[derive(Debug, Clone, Default)]
pub struct ServerFacts {
    pub responds: bool,
    /// It is neither up nor down if the agent cannot tell.
    pub is_up: bool,
    pub is_down: bool,
    pub has_leader: bool,
    /// True if this kind of server need not name its leader.
    pub is_leader_optional: bool,
    pub leader: Option<NodeId>,
    pub applied: Option<u64>,
    pub members: Vec<RecordedMember>,
}

#[derive(Debug)]
pub struct View<'a> {
    pub now: Instant,
    pub unix_ms: u64,
    pub me: NodeId,
    pub settings: Settings,
    pub membership: &'a Membership,
    pub bootstrap: &'a Status,
    pub quorum: &'a Quorum,
    /// The result of [`peers`].
    pub peers: BTreeMap<NodeId, Peer>,
    /// `None` without a driver.
    pub server: Option<ServerFacts>,
    /// The planners' verdict, unless it is outdated.
    pub is_writable: Option<bool>,
    /// The agents whose voters hold other data than the majority. They take no scheduled backups.
    pub odd_voters: BTreeSet<NodeId>,
    pub is_in_maintenance: bool,
    pub unmanaged: Unmanaged,
}

/// Returns the live agents that show any sign of a server. `decode` reads the value of [`ReservedTag::Recovery`].
pub fn peers(
    membership: &Membership,
    decode: fn(&str) -> Option<HostReport>,
) -> BTreeMap<NodeId, Peer> {
    let has_server = |member: &&Member| {
        ReservedTag::Recovery.of(&member.tags).is_some()
            || !member.endpoints.is_empty()
            || member.founding.attestation != Attestation::Silent
            // The placeholder for metadata that has not arrived.
            || member.name.as_str() == member.id.to_string()
    };
    let peer = |member: &Member| Peer {
        name: member.name.to_string(),
        instance: instance_of(member).map(str::to_owned),
        report: ReservedTag::Recovery
            .of(&member.tags)
            .and_then(decode)
            .unwrap_or_default(),
    };
    membership
        .active()
        .filter(has_server)
        .map(|member| (member.id, peer(member)))
        .collect()
}

pub fn instance_of(member: &Member) -> Option<&str> {
    ReservedTag::Instance.of(&member.tags)
}

impl View<'_> {
    pub(super) fn cluster_id(&self) -> Option<ClusterId> {
        self.bootstrap.cluster.as_ref().map(|cluster| cluster.id)
    }

    /// Returns the id that the local server's data gives to its cluster.
    pub(super) fn derived_id(&self) -> Option<ClusterId> {
        let server = self
            .bootstrap
            .server
            .as_ref()
            .filter(|server| server.report.has_state)?;
        ClusterId::of_server_data(&self.settings.cluster, &server.report.server_id)
    }

    pub(super) fn own_keys(&self) -> &[String] {
        self.settings.backup_keys.as_deref().unwrap_or_default()
    }

    pub(super) fn is_voter(&self) -> bool {
        self.bootstrap
            .cluster
            .as_ref()
            .is_some_and(|cluster| cluster.has_voter(self.me))
    }

    /// Returns the voters that a recovery could not stop, if they are a majority.
    pub(super) fn unmanaged_majority(&self, record: &ClusterRecord) -> Option<UnmanagedMajority> {
        if let Some(cluster) = &self.bootstrap.cluster {
            return self.unmanaged.majority(&cluster.voters, self.membership);
        }
        self.unmanaged
            .majority_of_seeds(record.members.iter().filter(|member| member.votes).count())
    }

    /// Returns the voters according to gossip.
    pub(super) fn voters(&self) -> Vec<RecordedMember> {
        let voters = self
            .bootstrap
            .cluster
            .iter()
            .flat_map(|cluster| &cluster.voters);
        voters
            .map(|it| RecordedMember {
                node: it.id,
                name: it.to_string(),
                votes: true,
                ..RecordedMember::default()
            })
            .collect()
    }

    /// Returns true if the local server is a working voter. A learner does not count, because it keeps naming a leader that
    /// has failed.
    pub(super) fn is_serving(&self) -> bool {
        // So does a voter whose disk hangs.
        let is_refuted = self.is_writable == Some(false) && !self.quorum.has_quorum();
        self.is_voter()
            && self.server.as_ref().is_some_and(|it| {
                it.is_up
                    && (it.has_leader && !is_refuted
                        || it.is_leader_optional && self.is_writable == Some(true))
            })
    }

    /// Returns false for a peer that may just have failed.
    pub(super) fn is_responsive(&self, node: NodeId) -> bool {
        let is_alive = self
            .membership
            .members
            .get(&node)
            .is_some_and(|it| it.status == MemberStatus::Alive);
        node == self.me || is_alive && !self.quorum.stale
    }

    pub(super) fn responsive_peers(&self) -> impl Iterator<Item = (&NodeId, &Peer)> {
        self.peers
            .iter()
            .filter(|(node, _)| self.is_responsive(**node))
    }

    /// Returns the tokens of the records that the other agents obey.
    pub(super) fn tokens(&self) -> BTreeSet<u64> {
        self.peers
            .iter()
            .filter(|(node, _)| **node != self.me)
            .filter_map(|(_, it)| it.report.token)
            .collect()
    }

    /// Returns this agent's place in the line of the voters' agents that have `--backup`. The leader's comes first.
    pub(super) fn rank(&self) -> Option<u32> {
        let cluster = self.bootstrap.cluster.as_ref()?;
        let leader = self.server.as_ref().and_then(|server| server.leader);
        let is_able = |member: &&Member| {
            let may_vote = cluster.voters.is_empty()
                || cluster
                    .voters
                    .iter()
                    .any(|it| it.is(member.id, &member.endpoints));
            let has_store =
                member.id == self.me || ReservedTag::Recovery.of(&member.tags).is_some();
            may_vote
                && has_store
                && member.founding.server_up != Some(false)
                && !self.odd_voters.contains(&member.id)
        };
        let mut line: Vec<_> = self
            .membership
            .active()
            .filter(is_able)
            .map(|member| member.id)
            .collect();
        line.sort_by_key(|id| Some(*id) != leader);
        line.iter().position(|id| *id == self.me)?.try_into().ok()
    }

    /// Returns the clusters that an operator has given up in favour of the known one.
    pub(super) fn abandoned(&self) -> BTreeSet<ClusterId> {
        let operator = self
            .bootstrap
            .cluster
            .as_ref()
            .and_then(|it| it.founding.as_ref()?.operator());
        let mut ids = operator.map(|it| it.overrides.clone()).unwrap_or_default();
        for directive in &self.bootstrap.words {
            if let DirectiveAction::Keep { given_up, .. } = &directive.said {
                ids.extend(given_up);
            }
        }
        ids
    }

    /// Returns the clusters that recoveries have replaced, according to gossip.
    pub(super) fn replaced(&self) -> BTreeSet<ClusterId> {
        let replaced = self
            .bootstrap
            .words
            .iter()
            .filter_map(DirectiveSummary::replaced_cluster);
        replaced
            .filter(|id| Some(*id) != self.cluster_id())
            .collect()
    }
}
