//! Builds and evaluates operator overrides, and defines the errors of the `override`, `resolve`, `vouch` and `reset`
//! commands.

pub(crate) mod author;
pub(crate) mod departed_node_checks;
pub(crate) mod directive;
pub(crate) mod forget_directive;
pub(crate) mod override_proposal;
pub(crate) mod override_reply;

use std::collections::BTreeSet;

use super::{
    cluster::{
        founder_expectation::FounderExpectation,
        initial_config::{ClusterId, Founder, InitialConfig, Override},
    },
    paxos::{
        ballot::Ballot,
        certificate::{Acceptance, Certificate},
    },
    replicated::state::{DirectiveScope, MAX_INITIAL_CONFIGS},
    storage::record::BootstrapRecord,
};
use crate::node::{ClusterName, NodeId};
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
        `chronik-agent bootstrap` lists those that count"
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
pub(super) struct LocalServerDataState {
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
    if is_issued_here || record.words == DirectiveScope::Everywhere {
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
    let Some(operator) = initial_config.operator() else {
        return OverrideReply::Accepted;
    };
    if record.doubt.is_some() {
        return OverrideReply::Doubted;
    }
    let active = record.active_clusters();
    let accepted = override_proposal::accepted_overrides(
        &record.knowledge,
        record.node_id(),
        &active.directives,
    );
    let known = active
        .clusters
        .keys()
        .copied()
        .chain(accepted.into_iter().map(InitialConfig::id));
    let unnamed: BTreeSet<ClusterId> = known
        .filter(|id| *id != initial_config.id() && !operator.overrides.contains(id))
        .collect();
    if !unnamed.is_empty() {
        return OverrideReply::Unnamed(unnamed);
    }
    if operator.forced {
        return OverrideReply::Accepted;
    }
    let is_established = |id: &&ClusterId| {
        active
            .cluster(**id, &|_| true)
            .is_some_and(|cluster| cluster.established)
    };
    if let Some(id) = active.clusters.keys().find(is_established) {
        return OverrideReply::Established(*id);
    }
    let started = record
        .notes
        .as_ref()
        .filter(|history| active.clusters.contains_key(&history.cluster_id));
    // A server that was told to initialise may be about to start, unless it shows that it is still waiting.
    let has_begun = started.is_some_and(|history| {
        history.begun || history.may_have_started() && !server.is_empty_and_waiting
    });
    if has_begun || server.holds_data {
        OverrideReply::Begun
    } else {
        OverrideReply::Accepted
    }
}

/// Builds and signs an operator override: a new cluster with exactly these initial members, which replaces the clusters
/// known to this node. The new cluster id is a hash that includes the ids of the replaced clusters.
///
/// If the operator already issued an identical override at another initial member, and this node can accept it, that
/// one is returned instead. `known` holds the nodes known to gossip, and `seen` is the highest ballot round seen.
///
/// # Errors
/// Fails if an initial member is unknown, a cluster has already formed, or the local server is a named initial member
/// and has been started.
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
    if founders.is_empty() {
        return Err(OverrideRefused::Nobody);
    }
    if record.knowledge.foundings.len() >= MAX_INITIAL_CONFIGS {
        return Err(OverrideRefused::TooMany);
    }
    let active = record.active_clusters();
    let certificates = || record.knowledge.foundings.values();
    let overrides: BTreeSet<ClusterId> = active
        .clusters
        .keys()
        .copied()
        .chain(certificates().map(|certificate| certificate.id()))
        .collect();
    let entry = |id: &NodeId| {
        let entry = known.iter().find(|founder| founder.id == *id);
        entry
            .map(|founder| (*founder).clone())
            .ok_or(OverrideRefused::Unknown(*id))
    };
    let mut entries: Vec<Founder> = founders.iter().map(entry).collect::<Result<_, _>>()?;
    entries.sort();
    let forced = loss == DataLoss::Allowed;
    let is_issued_elsewhere = |other: &&Certificate| {
        let is_alike = other.founders() == entries
            && other
                .operator()
                .is_some_and(|operator| operator.forced == forced);
        is_alike
            && !override_proposal::has_accepted(&record.knowledge, other, record.node_id())
            && evaluate_trusted_override(record, other, server) == OverrideReply::Accepted
    };
    let existing = certificates()
        .filter(|_| founders.contains(&record.node_id()))
        .filter(is_issued_elsewhere);
    if let Some(existing) = existing.max_by_key(|certificate| certificate.ballot()) {
        return Ok(existing.clone());
    }
    let promised = record.promised.map(|promised| promised.round);
    let recorded = promised
        .max(
            certificates()
                .map(|certificate| certificate.ballot().round)
                .max(),
        )
        .unwrap_or(0);
    let ballot = Ballot {
        round: recorded.max(seen).saturating_add(1),
        node: record.node_id(),
    };
    let operator = Override {
        overrides,
        forced,
        by,
    };
    let initial_config = InitialConfig::new(cluster_name, ballot, entries, Some(operator));
    match reply_to_override(record, &initial_config, server) {
        OverrideReply::Established(id) => Err(OverrideRefused::Established(id)),
        OverrideReply::Begun if founders.contains(&record.node_id()) => {
            let begun = record.notes.as_ref().map(|history| history.cluster_id);
            Err(OverrideRefused::Begun(begun.unwrap_or(initial_config.id())))
        }
        OverrideReply::Doubted if founders.contains(&record.node_id()) => {
            Err(OverrideRefused::Doubted)
        }
        OverrideReply::Begun
        | OverrideReply::Accepted
        | OverrideReply::Doubted
        | OverrideReply::Unsaid
        | OverrideReply::Unnamed(_) => certify_override(record, cluster_name, initial_config),
    }
}

/// Signs an override with this node's key and returns its certificate.
///
/// # Errors
/// Fails if the override names no initial member.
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
