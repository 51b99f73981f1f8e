//! Builds and evaluates operator overrides, and defines the errors of the `override`, `resolve`, `vouch` and `reset`
//! commands.

pub(crate) mod author;
mod commands;
pub(crate) mod departed_node_checks;
pub(crate) mod directive;
pub(crate) mod forget_directive;
pub(crate) mod override_following;
pub(crate) mod override_proposal;
pub(crate) mod override_reply;

use std::collections::BTreeSet;

use super::{
    cluster::{
        founder_expectation::FounderExpectation,
        initial_config::{Founder, InitialConfig, Override},
    },
    paxos::{
        ballot::Ballot,
        certificate::{Acceptance, Certificate},
    },
    replicated::{active_clusters::ActiveClusters, state::MAX_INITIAL_CONFIGS},
    storage::record::BootstrapRecord,
};
use crate::{
    cluster_id::ClusterId,
    node::{ClusterName, NodeId},
};
use author::Author;
use directive::GoneTarget;
use override_reply::OverrideReply;

/// The reason why a `bootstrap override` command was rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum OverrideRefused {
    /// A cluster is already running.
    #[error(
        "cluster {0} has already formed: an override would create a second cluster (split brain); if its data is lost \
         anyway, pass --i-will-lose-data"
    )]
    Established(ClusterId),
    /// The local server has been started or has data.
    #[error(
        "the local server has been started in cluster {0}, or holds data: an override would create a second cluster \
         (split brain); move its data directory aside, and pass --i-will-lose-data"
    )]
    Begun(ClusterId),
    /// A named initial cluster member is unknown.
    #[error("no server {0} is known: `chronik-agent members` lists the known servers")]
    Unknown(NodeId),
    /// The limit on stored initial configurations has been reached.
    #[error(
        "the limit on stored overrides has been reached: retry after resetting the agents with `chronik-agent bootstrap reset`"
    )]
    TooMany,
    /// This node's persistent state was copied or rolled back.
    #[error(
        "this agent's state directory was copied or rolled back: run `chronik-agent bootstrap reset` here first, and \
         then use the agent's new node id"
    )]
    Doubted,
    /// The override names no server that is allowed to bootstrap a cluster.
    #[error(
        "cannot override: no named server may bootstrap a cluster; name at least one server that runs with \
         --bootstrap-expect and without --join-only or --cluster-id"
    )]
    Nobody,
    /// This agent's persistent state cannot be read, trusted or written.
    #[error(
        "this agent's saved state cannot be read, trusted or written: run the override on another agent"
    )]
    Fault,
}

/// The reason why a command to keep or give up a cluster was rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ResolveRefused {
    /// The cluster is not active.
    #[error(
        "cluster {0} is not an active cluster on this agent: `chronik-agent bootstrap` lists \
         the active clusters"
    )]
    Unknown(ClusterId),
}

/// The reason why a `bootstrap vouch --gone` command was rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum VouchRefused {
    /// The node is alive.
    #[error("{0} is alive, so it cannot be declared gone: stop it first, and then retry")]
    Alive(GoneTarget),
    /// The node or address does not count towards the limit on servers that may vote in a bootstrap.
    #[error(
        "{0} is not a server or seed address that this agent counts towards the bootstrap quorum: \
        `chronik-agent bootstrap` names any that block it"
    )]
    NotCounted(GoneTarget),
}

/// The operator's choice to allow or forbid losing the data of a cluster that has already formed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DataLoss {
    /// The command must fail instead of abandoning a cluster that has already formed.
    Refused,
    /// The operator passed `--i-will-lose-data`.
    Allowed,
}

/// The error for a `bootstrap reset` without `--i-will-lose-data` that would abandon a cluster that has already formed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("cluster {0} has already formed: forgetting it needs --i-will-lose-data")]
pub struct ResetRefused(pub ClusterId);

/// The local server's current state, which an initial cluster member checks before accepting an override.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LocalServerDataState {
    /// True if the server has data or has been started.
    pub(super) holds_data: bool,
    /// True if the server is confirmed to have no data and is waiting to start.
    pub(super) is_empty_and_waiting: bool,
}

/// Decides whether this node accepts an operator override (a hand-picked list of initial members) that names it.
/// Without gossip encryption an attacker could have sent the override, so it is then accepted only if it was issued at
/// this agent.
pub(super) fn reply_to_override(
    record: &BootstrapRecord,
    initial_config: &InitialConfig,
    server: LocalServerDataState,
) -> OverrideReply {
    let is_issued_here = initial_config.ballot().node == record.node_id();
    if is_issued_here || record.trusts_remote_directives() {
        evaluate_trusted_override(record, initial_config, server)
    } else {
        OverrideReply::Unsaid
    }
}

/// Returns this node's reply to an override, assuming that it came from a real operator.
fn evaluate_trusted_override(
    record: &BootstrapRecord,
    initial_config: &InitialConfig,
    server: LocalServerDataState,
) -> OverrideReply {
    // A configuration that Paxos chose is no override, and needs no consent.
    let Some(operator) = initial_config.operator() else {
        return OverrideReply::Accepted;
    };
    // This node's state was copied or rolled back, so it may have made commitments that it does not remember.
    if record.doubt.is_some() {
        return OverrideReply::Doubted;
    }

    // The override must name every other cluster that this node knows, or it could cause a split brain.
    let active = record.active_clusters();
    let accepted = override_proposal::accepted_overrides(
        &record.replicated_state,
        record.node_id(),
        &active.directives,
    );
    let mut unnamed: BTreeSet<ClusterId> = active.clusters.keys().copied().collect();
    unnamed.extend(accepted.into_iter().map(InitialConfig::id));
    unnamed.retain(|id| *id != initial_config.id() && !operator.overrides.contains(id));
    if !unnamed.is_empty() {
        return OverrideReply::Unnamed(unnamed);
    }

    // The remaining checks protect data, which `--i-will-lose-data` gives up.
    if operator.forced {
        return OverrideReply::Accepted;
    }
    for id in active.clusters.keys().copied() {
        // Every node is treated as alive here, so that the reply does not depend on gossip.
        let cluster = active.cluster(id, &|_| true);
        if cluster.is_some_and(|cluster| cluster.established) {
            return OverrideReply::Established(id);
        }
    }
    if server.holds_data || may_be_running(record, &active, server) {
        return OverrideReply::Begun;
    }

    OverrideReply::Accepted
}

/// Returns true if the local server has been started in an active cluster, or may be about to start in one.
fn may_be_running(
    record: &BootstrapRecord,
    active: &ActiveClusters<'_>,
    server: LocalServerDataState,
) -> bool {
    let Some(history) = &record.notes else {
        return false;
    };
    if !active.clusters.contains_key(&history.cluster_id) {
        return false;
    }

    // A server that was told to initialise may be about to start, unless it shows that it is still waiting.
    let may_be_starting = history.may_have_started() && !server.is_empty_and_waiting;
    history.begun || may_be_starting
}

/// Builds and signs an operator override: a new cluster with exactly these initial members, which replaces the clusters
/// known to this node. The new cluster id is a hash that includes the ids of the replaced clusters.
///
/// If this node is named, and an identical override is stored that it has yet to accept and can, that one is returned
/// instead. `known` holds the nodes known to gossip, and `seen` is the highest ballot round seen.
///
/// # Errors
/// Fails if the record has no cluster name, `founders` is empty or too long, one of them is unknown, too many
/// configurations are stored, or this node is named and its state is distrusted. Unless `loss` allows it, it also fails
/// if the local server is named and has been started, or if a cluster has already formed and this node's state is
/// trusted.
pub(super) fn build_override(
    record: &BootstrapRecord,
    founders: &BTreeSet<NodeId>,
    known: &[&Founder],
    seen: u64,
    loss: DataLoss,
    by: Author,
    server: LocalServerDataState,
) -> Result<Certificate, OverrideRefused> {
    let cluster_name = record.cluster_name.as_ref().ok_or(OverrideRefused::Fault)?;
    let certificates = &record.replicated_state.initial_configs;
    if founders.is_empty() {
        return Err(OverrideRefused::Nobody);
    }
    if certificates.len() >= MAX_INITIAL_CONFIGS {
        return Err(OverrideRefused::TooMany);
    }

    let entries = founder_entries(founders, known)?;
    let forced = loss == DataLoss::Allowed;
    let is_founder = founders.contains(&record.node_id());
    if is_founder && let Some(existing) = find_identical_override(record, &entries, forced, server)
    {
        return Ok(existing.clone());
    }

    let mut overrides: BTreeSet<ClusterId> =
        record.active_clusters().clusters.into_keys().collect();
    overrides.extend(certificates.values().map(|certificate| certificate.id()));
    let operator = Override {
        overrides,
        forced,
        by,
    };
    let ballot = next_ballot(record, seen);
    let initial_config = InitialConfig::new(cluster_name, ballot, entries, Some(operator));

    // Unless the override is forced, a running cluster refuses it whether or not this node is named. A distrusted node
    // replies `Doubted` before it looks for such a cluster. `Doubted` and `Begun` matter only if this node is one of
    // the new initial members, each of which gives its own reply later. `Unsaid` and `Unnamed` cannot occur, because
    // the override is issued here and names every known cluster.
    match reply_to_override(record, &initial_config, server) {
        OverrideReply::Established(id) => Err(OverrideRefused::Established(id)),
        OverrideReply::Begun if is_founder => {
            let begun = record.notes.as_ref().map(|history| history.cluster_id);
            Err(OverrideRefused::Begun(begun.unwrap_or(initial_config.id())))
        }
        OverrideReply::Doubted if is_founder => Err(OverrideRefused::Doubted),
        OverrideReply::Begun
        | OverrideReply::Accepted
        | OverrideReply::Doubted
        | OverrideReply::Unsaid
        | OverrideReply::Unnamed(_) => certify_override(record, cluster_name, initial_config),
    }
}

/// Looks up each of `founders` among the `known` nodes, and returns their entries in sorted order.
fn founder_entries(
    founders: &BTreeSet<NodeId>,
    known: &[&Founder],
) -> Result<Vec<Founder>, OverrideRefused> {
    let mut entries = Vec::new();
    for id in founders {
        let Some(&entry) = known.iter().find(|node| node.id == *id) else {
            return Err(OverrideRefused::Unknown(*id));
        };
        entries.push(entry.clone());
    }
    entries.sort();
    Ok(entries)
}

/// Returns the latest stored override with the same initial members and the same `forced` flag that this node has not
/// accepted yet, but could.
fn find_identical_override<'a>(
    record: &'a BootstrapRecord,
    entries: &[Founder],
    forced: bool,
    server: LocalServerDataState,
) -> Option<&'a Certificate> {
    let state = &record.replicated_state;
    state
        .initial_configs
        .values()
        .filter(|other| other.founders() == entries)
        .filter(|other| {
            other
                .operator()
                .is_some_and(|operator| operator.forced == forced)
        })
        .filter(|other| !override_proposal::has_accepted(state, other, record.node_id()))
        .filter(|other| evaluate_trusted_override(record, other, server) == OverrideReply::Accepted)
        .max_by_key(|other| other.ballot())
}

/// Returns a ballot of this node whose round is above `seen`, the last promise and every stored configuration.
fn next_ballot(record: &BootstrapRecord, seen: u64) -> Ballot {
    let promised = record.promised.map_or(0, |promised| promised.round);
    let mut highest = seen.max(promised);
    for certificate in record.replicated_state.initial_configs.values() {
        highest = highest.max(certificate.ballot().round);
    }

    Ballot {
        round: highest.saturating_add(1),
        node: record.node_id(),
    }
}

/// Signs an override with this node's key and returns its certificate.
///
/// # Errors
/// Fails if the override names no initial member, or more than the 64 that are allowed.
fn certify_override(
    record: &BootstrapRecord,
    name: &ClusterName,
    initial_config: InitialConfig,
) -> Result<Certificate, OverrideRefused> {
    let ids: BTreeSet<NodeId> = initial_config.ids().collect();
    let expectation =
        FounderExpectation::Named(ids.try_into().map_err(|_| OverrideRefused::Nobody)?);
    let acceptance = Acceptance::sign(
        &record.key,
        name,
        initial_config.ballot(),
        &expectation,
        &initial_config,
    );
    Certificate::new(initial_config, [acceptance]).map_err(|_| OverrideRefused::Nobody)
}
