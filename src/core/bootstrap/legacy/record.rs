//! The `record 1` schema, and its conversion to the current record.

use std::collections::BTreeSet;

use serde::Deserialize;
use uuid::Uuid;

use super::report_fields::MigrationOrigin;
use crate::{
    bootstrap::{
        cluster::{
            Cluster, Voter,
            initial_config::{Founder, InitialConfig, Override},
            server_id::ServerId,
        },
        paxos::ballot::Ballot,
        replicated::signed_server_report::{GroupReport, ListIndex, Report, VoterListGeneration},
        storage::{
            record::{AcceptedProposal, BootstrapRecord, NodeRecord},
            start_history::{BootstrapRecipient, StartHistory},
        },
    },
    cluster_id::ClusterId,
    node::{ClusterName, Endpoints, Epoch, NodeId, Role, check_endpoint},
    signing::NodeKey,
};

/// A node's persistent state in the old file format (`record 1`), from before node ids were derived from signing keys.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LegacyRecord {
    epoch: Epoch,
    #[serde(rename = "founding")]
    bootstrap: State,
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
    #[serde(rename = "founding")]
    initial_config: Option<StoredInitialConfig>,
    voters: Vec<Voter>,
    config_index: u64,
    established: bool,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
struct StoredInitialConfig {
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
        self.bootstrap.node_id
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
        } = self.bootstrap;
        let cluster = cluster.map(Cluster::from);
        let cluster = cluster.as_ref();
        let initial_config = cluster.and_then(|cluster| cluster.initial_config.as_ref());

        let is_voter = cluster.is_some_and(|cluster| {
            cluster
                .voters
                .iter()
                .any(|voter| voter.is(former_id, endpoints))
        });
        let is_founder = cluster.is_some_and(|cluster| cluster.has_founder(former_id));
        let is_member = is_voter || is_founder;

        // A node that knows a rival cluster and is no member of this one must keep waiting in that conflict. It
        // publishes no voter list, because a list would make this cluster its own.
        let may_publish_list = is_member || rival.is_none();
        let group = match cluster {
            Some(cluster) if cluster.established && may_publish_list => {
                Some(to_group_report(cluster))
            }
            Some(_) | None => None,
        };

        // The origin names the cluster, unless the voter list already does and there is no initial configuration to
        // add.
        let list_says_all = group.is_some() && initial_config.is_none();
        let cluster_id = if list_says_all {
            None
        } else {
            cluster.map(|cluster| cluster.id)
        };
        // An observer that is no member keeps its report local, because the replicated state may lack room for all
        // observers.
        let origin = MigrationOrigin {
            former_id,
            cluster_id,
            rival,
            is_local: role == Role::Observer && !is_member,
        };
        let report = Report {
            number: 1,
            group,
            ..Report::default()
        };
        let report = origin.sign(initial_config, &key, name, report);

        let mut record = BootstrapRecord {
            cluster_name: Some(name.clone()),
            promised,
            accepted,
            notes: cluster.map(|cluster| to_start_history(cluster, claim, is_voter, is_member)),
            ..BootstrapRecord::empty(key)
        };
        record
            .replicated_state
            .reports
            .insert(record.node_id(), report);
        NodeRecord {
            epoch: self.epoch,
            bootstrap: record,
        }
    }
}

impl From<StoredCluster> for Cluster {
    fn from(stored: StoredCluster) -> Self {
        Self {
            id: stored.id,
            initial_config: stored.initial_config.map(to_initial_config),
            voters: stored.voters,
            config_index: stored.config_index,
            established: stored.established,
        }
    }
}

fn to_initial_config(stored: StoredInitialConfig) -> InitialConfig {
    let operator = stored.operator.map(|operator| Override {
        overrides: operator.overrides,
        ..Override::default()
    });
    InitialConfig::from_legacy_parts(stored.id, stored.ballot, stored.founders, operator)
}

/// Converts the stored voter list into the form in which agents gossip it.
fn to_group_report(cluster: &Cluster) -> GroupReport {
    // A list at index 0 that equals the initial members was never reported by a server. It is marked as not
    // server-supplied (`is_given` is false), so that any list that a server reports outranks it.
    let founders = cluster
        .initial_config
        .clone()
        .map(Cluster::founded)
        .map(|initial| initial.voters)
        .unwrap_or_default();
    let is_given = cluster.config_index > 0 || cluster.voters != founders;

    // Reported endpoints were not validated, and a report with an invalid one cannot be decoded.
    let mut voters = cluster.voters.clone();
    for voter in &mut voters {
        voter
            .endpoints
            .retain(|_, addr| check_endpoint(addr).is_ok());
    }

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
    is_member: bool,
) -> StartHistory {
    let server_id = claim
        .filter(|claim| claim.cluster_id == cluster.id)
        .map(|claim| claim.server_id);

    // A server id that is a UUID shows that `exec` launched the server. `exec` kept that id in a hidden file, which
    // survives `rm -r DIR/*`, so only `begun` can reveal such a loss of data. Other ids are lost with the data.
    let was_launched = server_id
        .as_ref()
        .is_some_and(|id| Uuid::parse_str(&id.to_string()).is_ok());
    let is_running_voter = cluster.established && is_voter;

    StartHistory {
        told: server_id.map_or(BootstrapRecipient::Nobody, BootstrapRecipient::Server),
        begun: was_launched || is_running_voter,
        named: is_voter,
        // A server that was told to join may have done so without any list showing it.
        newcomer: !is_member,
        ..StartHistory::new(cluster.id)
    }
}
