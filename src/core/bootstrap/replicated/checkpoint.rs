//! Defines the checkpoint, which keeps what a cluster's expired reports have established.
//!
//! A checkpoint is stored and sent in the form of a report, so the state file and the messages need no entry of
//! their own for it. Its key is derived from the cluster id and is no secret, so its signature proves nothing. It is therefore
//! never merged like a report: each agent writes its own.

use std::{cmp::Reverse, collections::BTreeSet};

use sha2::{Digest as _, Sha256};
use zeroize::Zeroizing;

use super::{
    signed_server_report::{
        GroupReport, ListVersion, MAX_VOTERS, Report, ReportRef, SEQUENCE_NUMBER_LIMIT,
        ServerDataClaim, VoterListGeneration,
    },
    state::ReplicatedState,
};
use crate::{
    bootstrap::cluster::Voter,
    cluster_id::ClusterId,
    node::{ClusterName, Endpoints, NodeId},
    signing::{NodeKey, Signed},
};

/// The summary of one cluster's expired reports.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Checkpoint {
    /// The nodes that may report the voters, although the lists that named them may have expired.
    pub(crate) trusted: BTreeSet<NodeId>,
    /// The latest list that named a voter whose report has expired. Of a server that last knew an earlier list, nobody
    /// can tell whether it became a voter afterwards.
    pub(crate) expired_through: ListVersion,
}

impl Checkpoint {
    /// Returns the checkpoint of a cluster, if `state` has one.
    pub(crate) fn of(state: &ReplicatedState, cluster_id: ClusterId) -> Option<Self> {
        let mut checkpoints = state.checkpoints();
        let (signer, list) = checkpoints.find(|(_, list)| list.cluster_id == cluster_id)?;
        Some(Self {
            trusted: list.voter_ids().filter(|id| *id != signer).collect(),
            expired_through: list.version(),
        })
    }

    /// Replaces the cluster's checkpoint in `state`, if it differs. Trusted nodes that have no report are left out.
    pub(crate) fn store(
        mut self,
        state: &mut ReplicatedState,
        name: &ClusterName,
        cluster_id: ClusterId,
    ) {
        let mut trusted = Vec::from_iter(self.trusted);
        trusted.retain(|id| state.reports.contains_key(id));
        trusted.sort_by_key(|id| Reverse(state.group_of(*id).map(GroupReport::version)));
        // The last place in the list is for the checkpoint itself.
        trusted.truncate(MAX_VOTERS - 1);
        self.trusted = trusted.into_iter().collect();
        if Self::of(state, cluster_id).as_ref() == Some(&self) {
            return;
        }

        let secret = Sha256::new_with_prefix("chronik-agent checkpoint 1")
            .chain_update(cluster_id.as_bytes())
            .finalize();
        let key = NodeKey::new(&Zeroizing::new(secret.into()));
        let report = self.to_report(state, cluster_id, key.id());

        Self::remove(state, cluster_id);
        state
            .reports
            .insert(key.id(), Signed::new(&key, name, report));
    }

    /// Removes the cluster's checkpoint from `state`.
    pub(crate) fn remove(state: &mut ReplicatedState, cluster_id: ClusterId) {
        state.reports.retain(|signer, report| {
            let checkpoint = report.as_checkpoint(*signer);
            checkpoint.is_none_or(|list| list.cluster_id != cluster_id)
        });
    }

    /// Encodes the checkpoint so that agents up to 0.6.0 draw the same conclusion from it.
    ///
    /// They take it for the outdated list of a departed agent that had taken over an initial member's server. They trust
    /// such an agent, and therefore the nodes in its list.
    fn to_report(&self, state: &ReplicatedState, cluster_id: ClusterId, signer: NodeId) -> Report {
        let holds = claim_of_a_founder(state, cluster_id);
        let mut listed = self.trusted.clone();
        // To those agents, a holder of data that no list names could be any voter that is known only by its endpoint.
        if holds.is_some() {
            listed.insert(signer);
        }

        let lists = || {
            let reports = state.server_reports();
            let lists = reports.filter_map(|(_, report)| report.group.as_ref());
            lists.filter(|list| list.cluster_id == cluster_id)
        };
        // They would see a conflict between two lists of one generation that differ in `named`.
        let number = self.expired_through.generation;
        let same_generation = lists().find(|list| list.generation.number == number);
        let generation = VoterListGeneration {
            number,
            named: same_generation.and_then(|list| list.generation.named),
        };
        // They replace a checkpoint only with one that has a higher number.
        let highest_index = lists().map(|list| list.index.value).max().unwrap_or(0);

        let group = GroupReport {
            cluster_id,
            index: self.expired_through.index,
            voters: listed.into_iter().map(voter_with_id).collect(),
            heard: Some(ReportRef::checkpoint_mark(signer)),
            generation,
            highest_number: None,
        };
        Report {
            number: highest_index.min(SEQUENCE_NUMBER_LIMIT - 1),
            holds,
            group: Some(group),
            ..Report::default()
        }
    }
}

/// Returns the claim of one of the cluster's initial members to its server's data, without the progress counter.
fn claim_of_a_founder(state: &ReplicatedState, cluster_id: ClusterId) -> Option<ServerDataClaim> {
    let founders = state.initial_configs.get(&cluster_id)?.ids();
    let claim = founders
        .filter_map(|founder| state.data_claim_of(founder))
        .find(|claim| claim.cluster_id == cluster_id)?;
    Some(ServerDataClaim {
        starts: None,
        ..claim.clone()
    })
}

fn voter_with_id(id: NodeId) -> Voter {
    Voter {
        id: Some(id),
        ordinal: None,
        name: None,
        endpoints: Endpoints::new(),
    }
}
