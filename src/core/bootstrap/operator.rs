//! Builds and evaluates operator overrides, and defines the errors of the `override`, `resolve`, `vouch` and `reset`
//! commands.

use std::collections::BTreeSet;

use super::{
    ballot::Ballot,
    certificate::{Acceptance, Certificate},
    consent::Consent,
    founding::{ClusterId, Founder, Founding, Override},
    knowledge::{MAX_FOUNDINGS, Words},
    offer,
    record::FoundingRecord,
    speaker::Speaker,
    terms::Terms,
    word::Gone,
};
use crate::node::{ClusterName, NodeId};

/// The reason why a `bootstrap override` command was rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum OverrideRefused {
    /// A cluster is already running.
    #[error(
        "cluster {0} is established here: an override would create a second cluster (split brain); if its data is \
         lost anyway, pass --i-will-lose-data"
    )]
    Established(ClusterId),
    /// The local server has been started or has data.
    #[error(
        "the local server has been started in cluster {0}, or holds data: an override would create a second cluster \
         (split brain); empty its data directory, and pass --i-will-lose-data"
    )]
    Begun(ClusterId),
    /// A named founder is unknown.
    #[error("no server {0} is known: `chronik-agent members` lists the known servers")]
    Unknown(NodeId),
    /// The limit on stored initial configurations has been reached.
    #[error(
        "too many overrides are known: retry after resetting the agents with `chronik-agent bootstrap reset`"
    )]
    TooMany,
    /// This node's record was copied or rolled back.
    #[error(
        "the key of this agent was copied, or its saved state was rolled back: run `chronik-agent bootstrap reset` \
         here first, and then use its new id"
    )]
    Doubted,
    /// No server that may bootstrap is named.
    #[error(
        "cannot override: no named server may bootstrap a cluster; name at least one founder that runs with --bootstrap-expect \
         and without --join-only or --cluster-id"
    )]
    Nobody,
    /// The record cannot be trusted.
    #[error("this agent cannot write its state to disk: run the override on another agent")]
    Fault,
}

/// The reason why a command to keep or give up a cluster was rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ResolveRefused {
    /// The cluster is not active.
    #[error(
        "cluster {0} is not an active cluster here, so keeping it would leave none: `chronik-agent bootstrap` lists \
         the active clusters"
    )]
    Unknown(ClusterId),
}

/// The reason why a `bootstrap vouch --gone` command was rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum VouchRefused {
    /// The node is alive.
    #[error("{0} is alive, so it cannot be declared gone: stop it first, and then retry")]
    Alive(Gone),
    /// The node or address does not count towards the server limit.
    #[error(
        "{0} is not a server or seed that counts towards bootstrap here: `chronik-agent bootstrap` lists those \
        that do"
    )]
    NotCounted(Gone),
}

/// The operator's choice to allow or forbid losing the data of an established cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DataLoss {
    /// The command must fail instead of abandoning an established cluster.
    Refused,
    /// The operator passed `--i-will-lose-data`.
    Allowed,
}

/// The error for a `bootstrap reset` that would abandon an established cluster without `--i-will-lose-data`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("cluster {0} is established: forgetting it needs --i-will-lose-data")]
pub struct ResetRefused(pub ClusterId);

/// The local server's current state, which a founder checks before accepting an override.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ServerSeen {
    /// True if the server has data or has been started.
    pub(super) holds_data: bool,
    /// True if the server is confirmed to have no data and is waiting to start.
    pub(super) is_seen_blank: bool,
}

/// Returns this node's reply to an override that names it as a founder. Without a gossip key an attacker could have
/// sent the override, so it is refused unless it was issued at this agent.
pub(super) fn consider(record: &FoundingRecord, founding: &Founding, server: ServerSeen) -> Consent {
    let is_said_here = founding.ballot().node == record.node_id();
    if is_said_here || record.words == Words::Everywhere {
        judge(record, founding, server)
    } else {
        Consent::Unsaid
    }
}

/// Returns this node's reply to an override, assuming that it came from a real operator.
fn judge(record: &FoundingRecord, founding: &Founding, server: ServerSeen) -> Consent {
    let Some(operator) = founding.operator() else { return Consent::Accepted };
    if record.doubt.is_some() {
        return Consent::Doubted;
    }
    let standing = record.standing();
    let accepted = offer::accepted(&record.knowledge, record.node_id(), &standing.spoken);
    let known = standing.clusters.keys().copied().chain(accepted.into_iter().map(Founding::id));
    let unnamed: BTreeSet<ClusterId> =
        known.filter(|id| *id != founding.id() && !operator.overrides.contains(id)).collect();
    if !unnamed.is_empty() {
        return Consent::Unnamed(unnamed);
    }
    if operator.forced {
        return Consent::Accepted;
    }
    let is_established =
        |id: &&ClusterId| standing.cluster(**id, &|_| true).is_some_and(|cluster| cluster.established);
    if let Some(id) = standing.clusters.keys().find(is_established) {
        return Consent::Established(*id);
    }
    let noted = record.notes.as_ref().filter(|notes| standing.clusters.contains_key(&notes.cluster_id));
    // A server that was told to initialise may be about to start, unless it shows that it is still waiting.
    let has_begun = noted.is_some_and(|notes| notes.begun || notes.is_own() && !server.is_seen_blank);
    if has_begun || server.holds_data { Consent::Begun } else { Consent::Accepted }
}

/// Builds an override with exactly these founders, signed by this node. Its cluster id covers the list of clusters that
/// it replaces. If an identical override was issued at another founder and this node can accept it, returns that one
/// instead. `known` holds the nodes known to gossip, and `seen` is the highest ballot round seen.
///
/// # Errors
/// Fails if a founder is unknown, a cluster is established, or the local server is a named founder and has been
/// started.
pub(super) fn overriding(
    record: &FoundingRecord,
    founders: &BTreeSet<NodeId>,
    known: &[&Founder],
    seen: u64,
    loss: DataLoss,
    by: Speaker,
    server: ServerSeen,
) -> Result<Certificate, OverrideRefused> {
    let cluster_name = record.cluster_name.as_ref().ok_or(OverrideRefused::Fault)?;
    if founders.is_empty() {
        return Err(OverrideRefused::Nobody);
    }
    if record.knowledge.foundings.len() >= MAX_FOUNDINGS {
        return Err(OverrideRefused::TooMany);
    }
    let standing = record.standing();
    let foundings = || record.knowledge.foundings.values();
    let overrides: BTreeSet<ClusterId> =
        standing.clusters.keys().copied().chain(foundings().map(|founding| founding.id())).collect();
    let entry = |id: &NodeId| {
        let entry = known.iter().find(|founder| founder.id == *id);
        entry.map(|founder| (*founder).clone()).ok_or(OverrideRefused::Unknown(*id))
    };
    let mut entries: Vec<Founder> = founders.iter().map(entry).collect::<Result<_, _>>()?;
    entries.sort();
    let forced = loss == DataLoss::Allowed;
    let is_said_elsewhere = |other: &&Certificate| {
        let is_alike =
            other.founders() == entries && other.operator().is_some_and(|operator| operator.forced == forced);
        is_alike
            && !offer::has_accepted(&record.knowledge, other, record.node_id())
            && judge(record, other, server) == Consent::Accepted
    };
    let said = foundings().filter(|_| founders.contains(&record.node_id())).filter(is_said_elsewhere);
    if let Some(said) = said.max_by_key(|founding| founding.ballot()) {
        return Ok(said.clone());
    }
    let promised = record.promised.map(|promised| promised.round);
    let recorded = promised.max(foundings().map(|founding| founding.ballot().round).max()).unwrap_or(0);
    let ballot = Ballot { round: recorded.max(seen).saturating_add(1), node: record.node_id() };
    let operator = Override { overrides, forced, by };
    let founding = Founding::new(cluster_name, ballot, entries, Some(operator));
    match consider(record, &founding, server) {
        Consent::Established(id) => Err(OverrideRefused::Established(id)),
        Consent::Begun if founders.contains(&record.node_id()) => {
            let begun = record.notes.as_ref().map(|notes| notes.cluster_id);
            Err(OverrideRefused::Begun(begun.unwrap_or(founding.id())))
        }
        Consent::Doubted if founders.contains(&record.node_id()) => Err(OverrideRefused::Doubted),
        Consent::Begun | Consent::Accepted | Consent::Doubted | Consent::Unsaid | Consent::Unnamed(_) => {
            proven(record, cluster_name, founding)
        }
    }
}

/// Signs an override with this node's key and returns its certificate.
///
/// # Errors
/// Fails if the override names no founder.
fn proven(
    record: &FoundingRecord,
    name: &ClusterName,
    founding: Founding,
) -> Result<Certificate, OverrideRefused> {
    let ids: BTreeSet<NodeId> = founding.ids().collect();
    let terms = Terms::Named(ids.try_into().map_err(|_| OverrideRefused::Nobody)?);
    let acceptance = Acceptance::sign(&record.key, name, founding.ballot(), &terms, &founding);
    Certificate::new(founding, [acceptance]).map_err(|_| OverrideRefused::Nobody)
}
