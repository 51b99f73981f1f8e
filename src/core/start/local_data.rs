//! Keeps the local server from starting on data that is foreign, outdated, copied, or still in use on another host.

use std::net::SocketAddr;

use super::facts::Facts;
use crate::{
    bootstrap::{
        BootstrapRecord, Cluster, ClusterId, DecisionInputs, DisplayList, Group, Reason, ServerId,
        ServerJoinMethod, WaitCause, data_identity, expired_history::KnownVoters,
        moved_data::MovedData, rollback_guard, snapshot_restore,
    },
    node::NodeId,
};

impl Facts<'_> {
    /// Returns a reason why the local server must not start although its cluster is known. For example, its data
    /// belongs to another cluster, or was restored from an old backup.
    pub(super) fn blocking_reason(&self, cluster: &Cluster, group: &Group) -> Option<Reason> {
        if let Some(reason) = self.other_cluster_reason(cluster) {
            return Some(reason);
        }
        // This applies if the cluster is known only from the reports of nodes that are not alive.
        if let Some(reason) = self.unconfirmed_claim_reason(cluster.id) {
            return Some(reason);
        }
        // Two live agents with the same pre-upgrade id stem from one state file, and must not both act as this voter.
        if group.me.voter
            && let Some(addr) = self.other_holder_of_former_id()
        {
            return Some(Reason::DuplicateId { addr });
        }
        if let Some(reason) = self.outdated_data_reason(cluster) {
            return Some(reason);
        }

        // If another live agent's server has the same id, the data was probably copied. This node gives way unless it
        // is an initial member or a voter.
        let server = self.inputs.server_with_data()?;
        if let Some(other_agent) = self.other_holder(cluster, &server.server_id, group) {
            return Some(Reason::ServerIdTaken {
                server_id: server.server_id.clone(),
                by: self.inputs.name_of(other_agent),
            });
        }

        let moved = MovedData::find(cluster, self.saved, self.inputs)?;
        Some(moved_data_reason(&moved, self.inputs))
    }

    /// Returns the reason to wait if the local server has data of a cluster other than `cluster`, or may have data of one
    /// that was given up.
    fn other_cluster_reason(&self, cluster: &Cluster) -> Option<Reason> {
        let Self { saved, inputs, .. } = self;
        if inputs.server_is_empty() {
            return None;
        }

        let reported = inputs.server().and_then(|server| server.cluster_id);
        if let Some(reported) = reported
            && reported != cluster.id
        {
            if self.is_given_up(reported, cluster) {
                return Some(Reason::ClusterGivenUp {
                    cluster_id: reported,
                });
            }
            return Some(Reason::ServerDisagrees {
                server: reported,
                known: cluster.id,
            });
        }

        // The server has not named another cluster. It may still have the data of the cluster in which it was last
        // started, which blocks the start only if that cluster was given up. `proves` is true if the data itself
        // (etcd's) shows that it belongs to `cluster`.
        let started = saved.started_cluster()?;
        let may_have_other_data =
            started != cluster.id && !data_identity::proves(inputs, cluster.id);
        if may_have_other_data && self.is_given_up(started, cluster) {
            return Some(Reason::ClusterGivenUp {
                cluster_id: started,
            });
        }
        None
    }

    /// Returns true if the cluster `id` was given up by an operator directive, or by the override that created
    /// `selected`.
    fn is_given_up(&self, id: ClusterId, selected: &Cluster) -> bool {
        let initial_config = selected.initial_config.as_ref();
        let is_overridden =
            initial_config.is_some_and(|initial_config| initial_config.replaces(id));
        is_overridden || self.active.directives.retired_clusters.contains(&id)
    }

    /// Returns the reason to wait if the cluster is known only from the reports of nodes that are not alive.
    fn unconfirmed_claim_reason(&self, cluster_id: ClusterId) -> Option<Reason> {
        let evidence = &self.active.clusters[&cluster_id];
        let reporters = &evidence.reporters;
        let is_confirmed = evidence.initial_config.is_some()
            || reporters.iter().any(|id| self.inputs.is_alive(*id));
        if is_confirmed {
            return None;
        }

        let names = reporters.iter().map(|id| self.inputs.name_of(*id));
        Some(Reason::ClaimUnconfirmed {
            cluster_id,
            by: DisplayList(names.collect()),
        })
    }

    /// Returns the reason to wait if the local server's progress counter is lower than one that was recorded for it.
    ///
    /// The data is then an old copy. A fresh restore from a snapshot has its own reason, because an operator may
    /// confirm it, which lowers the recorded counter to match. The other two reasons differ in their remedy: if the
    /// agents manage the cluster's membership, they replace the server themselves.
    fn outdated_data_reason(&self, cluster: &Cluster) -> Option<Reason> {
        let Self { saved, inputs, .. } = self;
        let server = inputs.server_with_data()?;
        // `starts` is the progress counter: a start count or a log index. `known` is the highest value in the start
        // history or in the agents' reports.
        let shows = server.starts?;
        let known = saved.highest_progress(&server.server_id, cluster.id)?;
        if shows >= known {
            return None;
        }

        if let Some(reason) = unconfirmed_restore_reason(cluster, inputs) {
            return Some(reason);
        }

        // `Free` means that the agents do not manage the cluster's membership.
        let has_driver = inputs.config().entry != ServerJoinMethod::Free;
        if has_driver {
            Some(Reason::ServerBehind { shows, known })
        } else {
            Some(Reason::ServerStateOld { shows, known })
        }
    }

    /// Returns another live agent whose server uses the same server id in this cluster, which suggests that a data
    /// directory was copied. Always returns `None` if this node is an initial member or a voter entry has its node id,
    /// because the other agent must then give way. An entry that matches only by an endpoint does not count.
    fn other_holder(
        &self,
        cluster: &Cluster,
        server_id: &ServerId,
        group: &Group,
    ) -> Option<NodeId> {
        let me = self.saved.node_id();
        if group.me.founder || group.voters.iter().any(|voter| voter.id == Some(me)) {
            return None;
        }

        for (reporter, report) in &self.saved.replicated_state.reports {
            let Some(claim) = &report.holds else {
                continue;
            };
            let is_same_server = claim.cluster_id == cluster.id && claim.server_id == *server_id;
            if is_same_server && *reporter != me && self.inputs.is_alive(*reporter) {
                return Some(*reporter);
            }
        }
        None
    }

    /// Returns true if the local server has data and nothing links that data to this cluster. Joining could discard the
    /// data or merge two clusters.
    pub(super) fn holds_unidentified_data(&self, cluster: &Cluster) -> bool {
        let Self {
            saved,
            inputs,
            active,
            ..
        } = self;
        let Some(server) = inputs.server_with_data() else {
            return false;
        };
        // Only a cluster id in the server's report identifies the data here, and `other_cluster_reason` checks that it
        // is the right one. etcd data whose derived id was not accepted has none, so the checks below apply.
        if server.cluster_id.is_some() {
            return false;
        }

        // The data is linked to the cluster if the leader's agent lists the server, or if it was started in the
        // cluster.
        let admission = inputs.admission_status(cluster.id);
        let is_admitted = admission.is_some_and(|status| status.is_listed);
        if is_admitted || saved.may_have_started_in(cluster.id) {
            return false;
        }

        // An agent that has lost its own state recognises a member by its server id or its endpoints.
        let holders = active.holders(cluster.id, &|id| inputs.is_alive(id));
        let is_local =
            |voter| rollback_guard::agent_of(voter, cluster, inputs) == Some(saved.node_id());
        let is_recognised =
            holders.contains_key(&server.server_id) || cluster.voters.iter().any(is_local);
        !is_recognised
    }

    /// Returns the address of another live agent that had the same node id as this one before both were upgraded to
    /// key-based ids. That means that a state file was copied.
    ///
    /// Without gossip encryption, any host could make that claim. The result is then `None` if the local server has
    /// data, so that a false claim cannot keep it from starting.
    fn other_holder_of_former_id(&self) -> Option<SocketAddr> {
        let Self { saved, inputs, .. } = self;
        let has_key = saved.trusts_remote_directives();
        if !has_key && inputs.server_holds_data() {
            return None;
        }

        let former_id = saved.former_id()?;
        let mut claimants = saved.authority().former_ids().claimants(former_id);
        let other = claimants.find(|id| *id != saved.node_id() && inputs.is_alive(*id))?;
        Some(inputs.peer_view().nodes.get(&other)?.founder.addr)
    }
}

/// Returns why the server waits until the claim has been saved.
fn moved_data_reason(moved: &MovedData<'_>, inputs: &DecisionInputs) -> Reason {
    let MovedData::OfVoter { voter, agents } = moved else {
        return Reason::ServerHoldsData;
    };
    if agents.iter().all(|id| inputs.has_stopped(*id)) {
        return inputs.fault().cloned().unwrap_or(Reason::Saving);
    }

    let remedy = "keep this data; if that host has not run the server since the data left it, and never \
                      will, run `chronik-agent clone resume` on this one";
    WaitCause::DATA_MOVED.reason(&voter.to_string(), remedy)
}

/// Returns the reason to wait for a server whose log is shorter than before because it was restored under its previous
/// identity. Such data may be the only good copy, so it is not reported as outdated.
fn unconfirmed_restore_reason(cluster: &Cluster, inputs: &DecisionInputs) -> Option<Reason> {
    if !snapshot_restore::is_freshly_restored(cluster, inputs) {
        return None;
    }

    let remedy = "if all servers were restored, run `chronik-agent bootstrap adopt` on one of \
                  them; if the cluster still runs, move this data aside so that the server can \
                  rejoin as a new member";
    Some(WaitCause::SNAPSHOT_RESTORED.reason("", remedy))
}

/// Returns the reason to wait for a voter that a later list omits, if this node cannot verify that list and most of its
/// fellow voters are gone. The reports that led from its list to the later one may have expired.
pub(super) fn unverified_removal(
    cluster: &Cluster,
    record: &BootstrapRecord,
    inputs: &DecisionInputs,
) -> Option<Reason> {
    let me = inputs.own_entry();
    if !cluster.has_voter(me.id) {
        return None;
    }

    let state = &record.replicated_state;
    let latest = state
        .server_reports()
        .filter(|(reporter, _)| !state.is_gone(**reporter))
        .filter_map(|(_, report)| report.group.as_ref())
        .filter(|list| list.cluster_id == cluster.id && !list.voters.is_empty())
        .max_by_key(|list| list.version())?;

    let authority = record.authority();
    let agent_of = |voter| authority.current_agent_of(voter, cluster.id, &|id| inputs.is_alive(id));
    let is_listed = latest.voters.iter().any(|it| it.is(me.id, &me.endpoints))
        || latest.voter_ids().any(|voter| agent_of(voter) == me.id);
    if is_listed {
        return None;
    }

    let known = KnownVoters::of(record, inputs, cluster.id);
    if known.has_live_majority || known.version >= latest.version() {
        return None;
    }

    let details = DisplayList(latest.voters.clone()).to_string();
    let remedy = "if those are the voters now, move the server's data aside, and run \
                  `chronik-agent bootstrap reset --i-will-lose-data` on this host; otherwise start \
                  the other voters' agents";
    Some(WaitCause::REMOVAL_UNVERIFIED.reason(&details, remedy))
}
