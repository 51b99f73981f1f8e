//! Defines the operator directives. A directive applies unless a causally later one supersedes it, so the
//! result is independent of clocks and delivery order.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::SocketAddr,
};

use minicbor::{Decode, Encode};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::{author::Author, forget_directive::NodeTombstone};
use crate::{
    bootstrap::{cbor, cluster::id_hash},
    cluster_id::ClusterId,
    node::NodeId,
    signing::{Domain, Signed, Statement},
};

/// The id of a replicated operator command, such as `forget`: a digest of its whole content.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(transparent)]
pub struct DirectiveId(#[n(0)] ClusterId);

impl DirectiveId {
    /// Returns the id as bytes.
    pub(crate) fn as_bytes(&self) -> &[u8; 16] {
        self.0.as_bytes()
    }
}

impl fmt::Debug for DirectiveId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl Serialize for DirectiveId {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for DirectiveId {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        ClusterId::deserialize(deserializer).map(Self)
    }
}

/// A stored order from an operator, such as to forget a node or abandon a cluster, with its origin and causal history.
#[derive(
    Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Encode, Decode,
)]
#[serde(deny_unknown_fields)]
#[cbor(map)]
pub struct Directive {
    /// The action that the operator ordered.
    #[n(0)]
    pub said: DirectiveAction,
    /// The node where the operator issued this order.
    #[cbor(n(1), with = "cbor::node_id")]
    pub node: NodeId,
    /// Sequence number among the operator commands issued at that node.
    #[n(2)]
    pub number: u64,
    /// For a command about clusters, those of the issuing node's earlier ones that this one overrules.
    #[n(3)]
    pub seen: BTreeSet<DirectiveId>,
    /// The operator who issued this order.
    #[n(4)]
    pub by: Author,
}

/// An operator's order, such as to abandon a cluster, as shown in the status, without its causal history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DirectiveSummary {
    /// The action that the operator ordered.
    pub said: DirectiveAction,
    /// The node where the operator issued this order.
    pub node: NodeId,
    /// The operator who issued this order.
    pub by: Author,
}

impl DirectiveSummary {
    /// Returns the cluster that this directive ends, if a recovery has issued it.
    pub fn replaced_cluster(&self) -> Option<ClusterId> {
        if let DirectiveAction::Over(id) = self.said {
            self.by.is_recovery().then_some(id)
        } else {
            None
        }
    }
}

/// An action that an operator can order the agents to take.
#[derive(
    Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Encode, Decode,
)]
#[serde(rename_all = "snake_case")]
pub enum DirectiveAction {
    /// Resolves a split brain by keeping one cluster and giving up the others.
    #[n(0)]
    Keep {
        /// The cluster to keep.
        #[n(0)]
        kept: ClusterId,
        /// The clusters to give up.
        #[n(1)]
        given_up: BTreeSet<ClusterId>,
    },
    /// Abandons this cluster, so that it no longer counts as active.
    #[n(1)]
    Over(#[n(0)] ClusterId),
    /// Declares this node permanently gone, so that it no longer counts as a server that may vote in a bootstrap.
    #[n(2)]
    GoneId(#[cbor(n(0), with = "cbor::node_id")] NodeId),
    /// Declares the agent at this address permanently gone, so that it no longer counts as a server that may vote in a
    /// bootstrap.
    #[n(3)]
    GoneAddr(#[cbor(n(0), with = "cbor::text")] SocketAddr),
    /// Hides this node from every view until it proves that it is alive.
    #[n(4)]
    Forgotten(#[n(0)] NodeTombstone),
}

impl Statement for Directive {
    const DOMAIN: Domain = Domain::Directive;
}

impl fmt::Display for DirectiveAction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Keep { kept, .. } => {
                write!(
                    f,
                    "cluster {kept} is kept, and other clusters with the same name are abandoned"
                )
            }
            Self::Over(id) => write!(f, "cluster {id} is abandoned"),
            Self::GoneId(id) => write!(
                f,
                "{id} is permanently gone and no longer counts for bootstrap"
            ),
            Self::GoneAddr(addr) => {
                write!(
                    f,
                    "{addr} is permanently gone and no longer counts for bootstrap"
                )
            }
            Self::Forgotten(forgotten) => write!(f, "{} is forgotten", forgotten.id),
        }
    }
}

impl Directive {
    /// Logs a `forget` command. Each node does so once, when it first stores it. The other commands are part of the
    /// status, from which the agent logs them with the names of their hosts.
    pub(crate) fn log(&self) {
        if matches!(self.said, DirectiveAction::Forgotten(_)) {
            tracing::info!(by = %self.by, at = %self.node, "operator command: {}", self.said);
        }
    }

    /// Computes the id of the operator's command from its content.
    pub fn id(&self) -> DirectiveId {
        let bytes = minicbor::to_vec(self).expect("writing to a vector cannot fail");
        DirectiveId(id_hash::truncate_digest(Sha256::new_with_prefix(bytes)).into())
    }
}

/// A node or an address that an operator declares permanently gone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum GoneTarget {
    /// A node.
    Id(NodeId),
    /// A seed address listed by a discovery provider.
    Addr(SocketAddr),
}

impl GoneTarget {
    /// Returns the operator action that declares this node or address gone.
    pub(crate) fn to_action(self) -> DirectiveAction {
        match self {
            Self::Id(id) => DirectiveAction::GoneId(id),
            Self::Addr(addr) => DirectiveAction::GoneAddr(addr),
        }
    }
}

impl fmt::Display for GoneTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Id(id) => id.fmt(f),
            Self::Addr(addr) => addr.fmt(f),
        }
    }
}

/// Returns the operator commands to show in the status. `forget` is omitted, because forgotten nodes should
/// stay hidden and there may be many.
pub(crate) fn summarize_directives(
    directives: &BTreeMap<DirectiveId, Signed<Directive>>,
) -> impl Iterator<Item = DirectiveSummary> {
    let shown = directives
        .values()
        .filter(|directive| !matches!(directive.said, DirectiveAction::Forgotten(_)));
    shown.map(|directive| DirectiveSummary {
        said: directive.said.clone(),
        node: directive.node,
        by: directive.by.clone(),
    })
}

/// The combined effect of all operator commands, such as to abandon a cluster, that have not been superseded.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct DirectiveEffects {
    /// Clusters that an operator has given up or retired.
    pub(crate) retired_clusters: BTreeSet<ClusterId>,
    /// Clusters that one operator's command keeps and a concurrent one abandons.
    pub(crate) disputed_clusters: BTreeSet<ClusterId>,
    /// Nodes declared permanently gone.
    pub(crate) gone_nodes: BTreeSet<NodeId>,
    /// Addresses declared permanently gone.
    pub(crate) gone_addrs: BTreeSet<SocketAddr>,
}

impl DirectiveEffects {
    /// Computes the combined effect of a set of operator commands.
    pub(crate) fn compute(directives: &BTreeMap<DirectiveId, Signed<Directive>>) -> Self {
        let mut effects = Self::default();
        let mut kept = BTreeSet::new();

        for (id, directive) in directives {
            // A `Keep` or `Over` is overruled by any other one whose issuer had seen it, even one about another
            // cluster.
            if directive.said.is_about_clusters() && is_overruled(id, directives) {
                continue;
            }
            match &directive.said {
                DirectiveAction::Keep {
                    kept: cluster,
                    given_up,
                } => {
                    kept.insert(*cluster);
                    effects.retired_clusters.extend(given_up);
                }
                DirectiveAction::Over(cluster) => {
                    effects.retired_clusters.insert(*cluster);
                }
                DirectiveAction::GoneId(node) => {
                    effects.gone_nodes.insert(*node);
                }
                DirectiveAction::GoneAddr(addr) => {
                    effects.gone_addrs.insert(*addr);
                }
                // Tombstones are evaluated separately, by `ReplicatedState::tombstones_by_node`.
                DirectiveAction::Forgotten(_) => {}
            }
        }

        // The loop above has skipped overruled directives. An overruled `Keep` has no effect, but an overruled `Over`
        // still retires its cluster, unless a `Keep` that is in effect keeps that very cluster.
        for directive in directives.values() {
            if let DirectiveAction::Over(cluster) = directive.said
                && !kept.contains(&cluster)
            {
                effects.retired_clusters.insert(cluster);
            }
        }

        effects.disputed_clusters = kept
            .intersection(&effects.retired_clusters)
            .copied()
            .collect();
        effects
    }

    /// Returns true if a directive gives up the cluster, and none contradicts that.
    pub(crate) fn has_ended(&self, id: ClusterId) -> bool {
        self.retired_clusters.contains(&id) && !self.disputed_clusters.contains(&id)
    }

    /// Returns the clusters for which [`Self::has_ended`] is true.
    pub(crate) fn ended_clusters(&self) -> impl Iterator<Item = ClusterId> {
        self.retired_clusters
            .difference(&self.disputed_clusters)
            .copied()
    }
}

/// Returns true if a directive about clusters was issued with knowledge of the directive `id`.
fn is_overruled(id: &DirectiveId, directives: &BTreeMap<DirectiveId, Signed<Directive>>) -> bool {
    directives
        .values()
        .any(|later| later.seen.contains(id) && later.said.is_about_clusters())
}

impl DirectiveAction {
    /// Returns the node or address that this operator's command declares permanently gone, if any.
    pub fn gone(&self) -> Option<GoneTarget> {
        match self {
            Self::GoneId(id) => Some(GoneTarget::Id(*id)),
            Self::GoneAddr(addr) => Some(GoneTarget::Addr(*addr)),
            Self::Keep { .. } | Self::Over(_) | Self::Forgotten(_) => None,
        }
    }

    /// Returns true if this is a `forget` command for the node `id`.
    pub(crate) fn forgets(&self, id: NodeId) -> bool {
        matches!(self, Self::Forgotten(tombstone) if tombstone.id == id)
    }

    /// Returns true if this command keeps or abandons a cluster.
    pub(crate) fn is_about_clusters(&self) -> bool {
        matches!(self, Self::Keep { .. } | Self::Over(_))
    }

    /// Returns the [`Directive::seen`] of a new directive with this action. Only commands about clusters overrule each
    /// other.
    ///
    /// Each recovery issues an `Over`, so listing all earlier ones would make the state grow quadratically. An `Over`
    /// therefore leaves out any `Over` that a stored directive already overrules. A peer that still lacks that directive
    /// can at worst show a cluster as disputed.
    pub(crate) fn overruled_among(
        &self,
        stored: &BTreeMap<DirectiveId, Signed<Directive>>,
    ) -> BTreeSet<DirectiveId> {
        if !self.is_about_clusters() {
            return BTreeSet::new();
        }

        let mut seen = BTreeSet::new();
        for (id, earlier) in stored {
            let are_both_over = matches!((self, &earlier.said), (Self::Over(_), Self::Over(_)));
            let is_redundant = are_both_over && is_overruled(id, stored);
            if earlier.said.is_about_clusters() && !is_redundant {
                seen.insert(*id);
            }
        }
        seen
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bootstrap::fixture::{id, signed};

    struct Keep(u8);
    struct GiveUp(u8);
    struct HasSeen<'a>(&'a [&'a Directive]);

    /// The `Keep` is concurrent with all of them, and so revives its cluster only if that cluster's `Over` is overruled.
    #[test]
    fn each_recovery_names_only_the_one_before_it_and_yet_overrules_all() {
        let mut stored = BTreeMap::new();
        for cluster in 1..=20 {
            let said = DirectiveAction::Over([cluster; 16].into());
            let directive = Directive {
                seen: said.overruled_among(&stored),
                said,
                node: id(1),
                number: cluster.into(),
                by: Author::default(),
            };
            assert_eq!(directive.seen.len(), usize::from(cluster > 1));
            stored.insert(directive.id(), signed(1, directive));
        }

        let keep = DirectiveAction::Keep {
            kept: [3; 16].into(),
            given_up: BTreeSet::new(),
        };
        assert_eq!(keep.overruled_among(&stored).len(), 20);

        let concurrent = Directive {
            said: keep,
            node: id(2),
            number: 1,
            seen: BTreeSet::new(),
            by: Author::default(),
        };
        stored.insert(concurrent.id(), signed(2, concurrent));
        let effects = DirectiveEffects::compute(&stored);
        assert_eq!(effects.ended_clusters().count(), 19);
        assert!(!effects.retired_clusters.contains(&[3; 16].into()));
    }

    fn issued_at(
        node: usize,
        Keep(kept): Keep,
        GiveUp(other): GiveUp,
        HasSeen(seen): HasSeen<'_>,
    ) -> Directive {
        let action = DirectiveAction::Keep {
            kept: [kept; 16].into(),
            given_up: [[other; 16].into()].into(),
        };
        let seen = seen.iter().map(|directive| directive.id()).collect();
        Directive {
            said: action,
            node: id(node),
            number: 1,
            seen,
            by: Author::default(),
        }
    }

    fn effects_of(directives: &[&Directive]) -> DirectiveEffects {
        let signed = |directive: &&Directive| (directive.id(), signed(0, (*directive).clone()));
        DirectiveEffects::compute(&directives.iter().map(signed).collect())
    }

    /// Directives form a set, so delivery order is irrelevant. Two concurrent, contradictory directives are disputed
    /// until a third one supersedes both.
    #[test]
    fn concurrent_directives_conflict_until_later_one_supersedes_both() {
        let [red, blue]: [u8; 2] = [1, 2];
        let [red_id, blue_id] = [red, blue].map(|byte| ClusterId::from([byte; 16]));
        let [first_node, second_node, third_node] = [0, 1, 2];

        let first = issued_at(first_node, Keep(red), GiveUp(blue), HasSeen(&[]));
        assert_eq!(effects_of(&[&first]).retired_clusters, [blue_id].into());

        let concurrent = issued_at(second_node, Keep(blue), GiveUp(red), HasSeen(&[]));
        let effects = effects_of(&[&first, &concurrent]);
        assert_eq!(effects.disputed_clusters, [red_id, blue_id].into());

        // Had its author seen the first, it would win.
        let later = issued_at(second_node, Keep(blue), GiveUp(red), HasSeen(&[&first]));
        let effects = effects_of(&[&first, &later]);
        assert_eq!(effects.retired_clusters, [red_id].into());
        assert_eq!(effects.disputed_clusters, BTreeSet::new());

        let third = issued_at(
            third_node,
            Keep(red),
            GiveUp(blue),
            HasSeen(&[&first, &concurrent]),
        );
        let effects = effects_of(&[&first, &concurrent, &third]);
        assert_eq!(effects.retired_clusters, [blue_id].into());
        assert_eq!(effects.disputed_clusters, BTreeSet::new());
    }

    /// A directive that declares a node gone is not superseded by later directives about other nodes or about clusters.
    #[test]
    fn gone_directive_is_never_superseded() {
        let author = 1;
        let [gone_first, gone_later] = [2, 3].map(id);
        let cluster = ClusterId::from([1; 16]);
        let directive = |action, number, seen: &[&Directive]| {
            let seen = seen.iter().map(|directive| directive.id()).collect();
            Directive {
                said: action,
                node: id(author),
                number,
                seen,
                by: Author::default(),
            }
        };
        let first = directive(DirectiveAction::GoneId(gone_first), 1, &[]);
        let second = directive(DirectiveAction::GoneId(gone_later), 2, &[&first]);
        let retires_cluster = directive(DirectiveAction::Over(cluster), 3, &[&first, &second]);
        let directives = [first, second, retires_cluster]
            .map(|directive| (directive.id(), signed(author, directive)))
            .into();

        let effects = DirectiveEffects::compute(&directives);

        assert_eq!(effects.gone_nodes, [gone_first, gone_later].into());
        assert_eq!(effects.retired_clusters, [cluster].into());
    }

    #[test]
    fn retired_cluster_stays_retired_unless_explicitly_kept() {
        let node = 1;
        let [retired, rival, unrelated]: [u8; 3] = [1, 2, 3];
        let [retired_id, rival_id] = [retired, rival].map(|byte| ClusterId::from([byte; 16]));
        let retirement = Directive {
            said: DirectiveAction::Over(retired_id),
            node: id(node),
            number: 1,
            seen: BTreeSet::new(),
            by: Author::default(),
        };

        let keeps_retired = issued_at(node, Keep(retired), GiveUp(rival), HasSeen(&[&retirement]));
        let effects = effects_of(&[&retirement, &keeps_retired]);
        assert_eq!(effects.retired_clusters, [rival_id].into());

        let keeps_unrelated = issued_at(
            node,
            Keep(unrelated),
            GiveUp(rival),
            HasSeen(&[&retirement]),
        );
        let effects = effects_of(&[&retirement, &keeps_unrelated]);
        assert_eq!(effects.retired_clusters, [retired_id, rival_id].into());
    }
}
