//! Defines what the controller sees of its agent in one round.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use chronik_core::{
    bootstrap::{Attestation, ClusterId, DirectiveAction, DirectiveSummary, Status},
    membership::{Member, MemberStatus, Membership, ReservedTag},
    node::{ClusterName, NodeId},
    quorum::Quorum,
};

use crate::{
    disaster_recovery::{
        evidence::{HostReport, Peer},
        record::{ClusterRecord, Deployment, RecordedMember},
    },
    launch::EtcdClusterId,
    survivors::{Unmanaged, UnmanagedMajority},
};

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

/// Returns the live agents that show any sign of a server. `decode` reads the value of [`ReservedTag::Recovery`]. An
/// agent whose tag is missing or cannot be decoded gets an empty report, so a recovery waits for it.
pub fn peers(
    membership: &Membership,
    decode: fn(&str) -> Option<HostReport>,
) -> BTreeMap<NodeId, Peer> {
    let mut peers = BTreeMap::new();
    for member in membership.active() {
        let tag = ReservedTag::Recovery.of(&member.tags);

        // A member is named after its id until its metadata has arrived, and may turn out to have a server. `Silent`
        // means that no server has told the agent whether it has data.
        let lacks_metadata = member.name.as_str() == member.id.to_string();
        let may_have_server = tag.is_some()
            || !member.endpoints.is_empty()
            || member.bootstrap.attestation != Attestation::Silent
            || lacks_metadata;
        if !may_have_server {
            continue;
        }

        let peer = Peer {
            name: member.name.to_string(),
            instance: instance_of(member).map(str::to_owned),
            report: tag.and_then(decode).unwrap_or_default(),
        };
        peers.insert(member.id, peer);
    }
    peers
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

    pub(super) fn etcd_cluster(&self) -> Option<EtcdClusterId> {
        let server = self.bootstrap.server.as_ref()?;
        EtcdClusterId::of_server(&server.report.server_id)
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

    /// Returns the voters that a recovery could not stop, if they are a majority. An agent that knows no cluster goes
    /// by its seeds, and by the number of voters in `record`.
    pub(super) fn unmanaged_majority(&self, record: &ClusterRecord) -> Option<UnmanagedMajority> {
        if let Some(cluster) = &self.bootstrap.cluster {
            return self.unmanaged.majority(&cluster.voters, self.membership);
        }
        self.unmanaged
            .majority_of_seeds(record.members.iter().filter(|member| member.votes).count())
    }

    /// Returns the voters according to gossip.
    pub(super) fn voters(&self) -> Vec<RecordedMember> {
        let Some(cluster) = &self.bootstrap.cluster else {
            return Vec::new();
        };

        let voters = cluster.voters.iter().map(|voter| RecordedMember {
            node: voter.id,
            name: voter.to_string(),
            votes: true,
            ..RecordedMember::default()
        });
        voters.collect()
    }

    /// Returns true if the local server is a working voter. A learner does not count, because it keeps naming a leader that
    /// has failed.
    pub(super) fn is_serving(&self) -> bool {
        let Some(server) = &self.server else {
            return false;
        };
        if !self.is_voter() || !server.is_up {
            return false;
        }

        // A voter whose disk hangs also keeps naming a leader that has failed.
        let is_leader_refuted = self.is_writable == Some(false) && !self.quorum.has_quorum();
        let has_leader = server.has_leader && !is_leader_refuted;
        let works_without_leader = server.is_leader_optional && self.is_writable == Some(true);
        has_leader || works_without_leader
    }

    /// Returns false for a peer that may just have failed.
    pub(super) fn is_responsive(&self, node: NodeId) -> bool {
        if node == self.me {
            return true;
        }

        let member = self.membership.members.get(&node);
        let is_alive = member.is_some_and(|member| member.status == MemberStatus::Alive);
        is_alive && !self.quorum.stale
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
            .filter_map(|(_, peer)| peer.report.token)
            .collect()
    }

    /// Returns this agent's place, from 0, in the order in which the voters' agents take backups and write the record.
    /// The leader's agent comes first. An agent has no place if it lacks `--backup`, if its server is down, or if its
    /// data differs from the majority's.
    pub(super) fn rank(&self) -> Option<u32> {
        let voters = &self.bootstrap.cluster.as_ref()?.voters;

        let mut line = Vec::new();
        for member in self.membership.active() {
            // Only voters stand in line, but any agent may be one while no voters are known.
            let may_be_voter = voters.is_empty()
                || voters
                    .iter()
                    .any(|voter| voter.is(member.id, &member.endpoints));
            let has_store =
                member.id == self.me || ReservedTag::Recovery.of(&member.tags).is_some();
            let is_fit =
                member.bootstrap.server_up != Some(false) && !self.odd_voters.contains(&member.id);
            if may_be_voter && has_store && is_fit {
                line.push(member.id);
            }
        }

        // `false` sorts first, and the others stay in the order of their ids.
        let leader = self.server.as_ref().and_then(|server| server.leader);
        line.sort_by_key(|id| Some(*id) != leader);

        let position = line.iter().position(|id| *id == self.me)?;
        position.try_into().ok()
    }

    /// Returns the clusters that an operator has given up in favour of the known one, either by overriding the
    /// bootstrap or by choosing which of two clusters to keep.
    pub(super) fn abandoned(&self) -> BTreeSet<ClusterId> {
        let mut ids = BTreeSet::new();
        if let Some(cluster) = &self.bootstrap.cluster
            && let Some(initial_config) = &cluster.initial_config
            && let Some(operator) = initial_config.operator()
        {
            ids.clone_from(&operator.overrides);
        }

        for directive in &self.bootstrap.directives {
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
            .directives
            .iter()
            .filter_map(DirectiveSummary::replaced_cluster);
        replaced
            .filter(|id| Some(*id) != self.cluster_id())
            .collect()
    }
}
