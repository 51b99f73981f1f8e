//! The `record 1` schema, and its conversion to the current record.

use std::collections::BTreeSet;

use serde::Deserialize;
use uuid::Uuid;

use super::report_fields::MigrationOrigin;
use crate::{
    bootstrap::{
        cluster::{
            Cluster, Voter,
            initial_config::{ClusterId, Founder, InitialConfig, Override},
            server_id::ServerId,
        },
        paxos::ballot::Ballot,
        replicated::signed_server_report::{GroupReport, ListIndex, Report, VoterListGeneration},
        storage::{
            record::{AcceptedProposal, BootstrapRecord, NodeRecord},
            start_history::{BootstrapRecipient, StartHistory},
        },
    },
    node::{ClusterName, Endpoints, Epoch, NodeId, Role, check_endpoint},
    signing::NodeKey,
};

/// A node's persistent state in the old file format (`record 1`), from before node ids were derived from signing keys.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LegacyRecord {
    epoch: Epoch,
    founding: State,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
struct State {
    node_id: NodeId,
    promised: Option<Ballot>,
    accepted: Option<AcceptedProposal>,
    cluster: Option<StoredCluster>,
    /// A second cluster with the same name.
    rival: Option<ClusterId>,
    claim: Option<Claim>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
struct StoredCluster {
    id: ClusterId,
    /// `None` if the cluster existed before its agents.
    founding: Option<StoredFounding>,
    voters: Vec<Voter>,
    config_index: u64,
    established: bool,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
struct StoredFounding {
    id: ClusterId,
    ballot: Ballot,
    founders: Vec<Founder>,
    operator: Option<StoredOverride>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
struct StoredOverride {
    overrides: BTreeSet<ClusterId>,
}

/// The local server that the agent told to initialise a new cluster, as stored in the old state format.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
struct Claim {
    cluster_id: ClusterId,
    server_id: ServerId,
}

impl LegacyRecord {
    /// Returns the node's id from before the migration.
    pub fn node_id(&self) -> NodeId {
        self.founding.node_id
    }

    /// Converts this old-format state to the current format, giving the node the new, random signing `key`. The other
    /// arguments come from the node's configuration, because the old format did not store them.
    pub fn migrate(
        self,
        key: NodeKey,
        name: &ClusterName,
        role: Role,
        endpoints: &Endpoints,
    ) -> NodeRecord {
        let State {
            node_id: former_id,
            promised,
            accepted,
            cluster,
            rival,
            claim,
        } = self.founding;
        let cluster = cluster.map(Cluster::from);
        let is_voter = cluster
            .iter()
            .flat_map(|it| &it.voters)
            .any(|voter| voter.is(former_id, endpoints));
        let has_seat = is_voter
            || cluster
                .as_ref()
                .is_some_and(|cluster| cluster.has_founder(former_id));
        // A list would make this cluster the node's own, and so end a conflict in which a non-member has to wait.
        let is_listed = |cluster: &&Cluster| cluster.established && (has_seat || rival.is_none());
        let group = cluster.as_ref().filter(is_listed).map(to_group_report);
        let initial_config = cluster
            .as_ref()
            .and_then(|cluster| cluster.founding.as_ref());
        let origin = MigrationOrigin {
            former_id,
            cluster_id: cluster
                .as_ref()
                .map(|it| it.id)
                .filter(|_| initial_config.is_some() || group.is_none()),
            rival,
            is_local: role == Role::Observer && !has_seat,
        };
        let report = origin.sign(
            initial_config,
            &key,
            name,
            Report {
                number: 1,
                group,
                ..Report::default()
            },
        );
        let mut record = BootstrapRecord {
            cluster_name: Some(name.clone()),
            promised,
            accepted,
            notes: cluster
                .as_ref()
                .map(|cluster| to_start_history(cluster, claim, is_voter, has_seat)),
            ..BootstrapRecord::blank(key)
        };
        record.knowledge.reports.insert(record.node_id(), report);
        NodeRecord {
            epoch: self.epoch,
            founding: record,
        }
    }
}

impl From<StoredCluster> for Cluster {
    fn from(
        StoredCluster {
            id,
            founding,
            voters,
            config_index,
            established,
        }: StoredCluster,
    ) -> Self {
        let initial_config = founding.map(
            |StoredFounding {
                 id,
                 ballot,
                 founders,
                 operator,
             }| {
                let operator = operator.map(|it| Override {
                    overrides: it.overrides,
                    ..Override::default()
                });
                InitialConfig::from_legacy_parts(id, ballot, founders, operator)
            },
        );
        Self {
            id,
            founding: initial_config,
            voters,
            config_index,
            established,
        }
    }
}

/// Converts the stored voter list into the form in which agents gossip it.
fn to_group_report(cluster: &Cluster) -> GroupReport {
    // At index 0 the list is usually just the founders, and any list that a server reports must take precedence over
    // that.
    let founders = cluster
        .founding
        .clone()
        .map(Cluster::founded)
        .map(|it| it.voters)
        .unwrap_or_default();
    let is_given = cluster.config_index > 0 || cluster.voters != founders;
    let mut voters = cluster.voters.clone();
    // Reported endpoints were not validated, and a report with an invalid one cannot be decoded.
    voters.iter_mut().for_each(|voter| {
        voter
            .endpoints
            .retain(|_, addr| check_endpoint(addr).is_ok())
    });
    GroupReport {
        cluster_id: cluster.id,
        index: ListIndex {
            is_given,
            value: cluster.config_index,
        },
        voters,
        heard: None,
        generation: VoterListGeneration::default(),
        highest_number: None,
    }
}

/// Builds the local server's start history from old-format state, which did not record whether the server was started.
/// The server counts as started if `exec` launched it, or if it is a voter of a running cluster.
fn to_start_history(
    cluster: &Cluster,
    claim: Option<Claim>,
    is_voter: bool,
    has_seat: bool,
) -> StartHistory {
    let server_id = claim
        .filter(|claim| claim.cluster_id == cluster.id)
        .map(|claim| claim.server_id);
    // `exec` named servers by a UUID in a hidden file, which survives `rm -r DIR/*`. Other ids are lost with the data.
    let was_launched = server_id
        .as_ref()
        .is_some_and(|id| Uuid::parse_str(&id.to_string()).is_ok());
    StartHistory {
        told: server_id.map_or(BootstrapRecipient::Nobody, BootstrapRecipient::Server),
        begun: was_launched || cluster.established && is_voter,
        named: is_voter,
        // A server that was told to join may have done so without any list showing it.
        newcomer: !has_seat,
        ..StartHistory::new(cluster.id)
    }
}
