//! Stores operator directives as a grow-only set. A directive applies unless a causally later one supersedes it, so the
//! result is independent of clocks and delivery order.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::SocketAddr,
};

use minicbor::{Decode, Encode};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::{cbor, digest, forgetting::Forgotten, founding::ClusterId, speaker::Speaker};
use crate::{
    node::NodeId,
    signing::{Domain, Signed, Statement},
};

/// The id of an operator directive: a digest of its whole content.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(transparent)]
pub struct WordId(#[n(0)] ClusterId);

impl WordId {
    /// Returns the id as bytes.
    pub(super) fn as_bytes(&self) -> &[u8; 16] {
        self.0.as_bytes()
    }
}

impl fmt::Debug for WordId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl Serialize for WordId {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for WordId {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        ClusterId::deserialize(deserializer).map(Self)
    }
}

/// An operator directive, with its origin and causal history.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Encode, Decode)]
#[serde(deny_unknown_fields)]
#[cbor(map)]
pub struct Word {
    /// The action that the directive orders.
    #[n(0)]
    pub said: Said,
    /// The node where the directive was issued.
    #[cbor(n(1), with = "cbor::node_id")]
    pub node: NodeId,
    /// Sequence number among the directives issued at that node.
    #[n(2)]
    pub number: u64,
    /// The directives that the node already knew, which causally precede this one.
    #[n(3)]
    pub seen: BTreeSet<WordId>,
    /// The person who issued the directive.
    #[n(4)]
    pub by: Speaker,
}

/// An operator directive as shown in the status, without its causal history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Uttered {
    /// The action that the directive orders.
    pub said: Said,
    /// The node where the directive was issued.
    pub node: NodeId,
    /// The person who issued the directive.
    pub by: Speaker,
}

/// The action that an operator directive orders.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Encode, Decode)]
#[serde(rename_all = "snake_case")]
pub enum Said {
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
    /// Retires this cluster.
    #[n(1)]
    Over(#[n(0)] ClusterId),
    /// Declares this node permanently gone, so that it no longer counts towards the server limit.
    #[n(2)]
    GoneId(#[cbor(n(0), with = "cbor::node_id")] NodeId),
    /// Declares the agent at this address permanently gone, so that it no longer counts towards the server limit.
    #[n(3)]
    GoneAddr(#[cbor(n(0), with = "cbor::text")] SocketAddr),
    /// Hides this node from every view until it proves that it is alive.
    #[n(4)]
    Forgotten(#[n(0)] Forgotten),
}

impl Statement for Word {
    const DOMAIN: Domain = Domain::Word;
}

impl fmt::Display for Said {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Keep { kept, .. } => {
                write!(f, "cluster {kept} is kept, and other clusters with the same name are abandoned")
            }
            Self::Over(id) => write!(f, "cluster {id} is retired"),
            Self::GoneId(id) => write!(f, "{id} is permanently gone and is no longer counted"),
            Self::GoneAddr(addr) => write!(f, "{addr} is permanently gone and is no longer counted"),
            Self::Forgotten(forgotten) => write!(f, "{} is forgotten", forgotten.id),
        }
    }
}

impl Word {
    /// Logs the directive. Each node does so once, when it first stores it.
    pub(super) fn log(&self) {
        tracing::info!(by = %self.by, at = %self.node, "operator command: {}", self.said);
    }

    /// Computes the directive's id from its content.
    pub fn id(&self) -> WordId {
        let bytes = minicbor::to_vec(self).expect("writing to a vector cannot fail");
        WordId(digest::first(Sha256::new_with_prefix(bytes)).into())
    }
}

/// A node or an address that an operator declares permanently gone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Gone {
    /// A node.
    Id(NodeId),
    /// A seed address listed by a discovery provider.
    Addr(SocketAddr),
}

impl Gone {
    /// Returns the directive that declares this node or address gone.
    pub(super) fn said(self) -> Said {
        match self {
            Self::Id(id) => Said::GoneId(id),
            Self::Addr(addr) => Said::GoneAddr(addr),
        }
    }
}

impl fmt::Display for Gone {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Id(id) => id.fmt(f),
            Self::Addr(addr) => addr.fmt(f),
        }
    }
}

/// Returns the directives to show in the status. `forget` directives are omitted, because forgotten nodes should stay
/// hidden and there may be many.
pub(super) fn uttered(words: &BTreeMap<WordId, Signed<Word>>) -> impl Iterator<Item = Uttered> {
    let shown = words.values().filter(|word| !matches!(word.said, Said::Forgotten(_)));
    shown.map(|word| Uttered { said: word.said.clone(), node: word.node, by: word.by.clone() })
}

/// The combined effect of all operator directives that have not been superseded.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Spoken {
    /// Clusters that an operator has given up or retired.
    pub(super) ended: BTreeSet<ClusterId>,
    /// Clusters that one directive keeps and a concurrent one gives up.
    pub(super) disputed: BTreeSet<ClusterId>,
    /// Nodes declared permanently gone.
    pub(super) gone: BTreeSet<NodeId>,
    /// Addresses declared permanently gone.
    pub(super) gone_addrs: BTreeSet<SocketAddr>,
}

impl Spoken {
    /// Computes the combined effect of a set of directives.
    pub(super) fn weigh(words: &BTreeMap<WordId, Signed<Word>>) -> Self {
        let is_overruled = |id: &WordId, word: &Word| {
            words.values().any(|later| {
                later.seen.contains(id) && later.said.is_about_clusters() == word.said.is_about_clusters()
            })
        };
        let standing =
            words.iter().filter(|(id, word)| !word.said.is_about_clusters() || !is_overruled(id, word));
        let (mut kept, mut ended, mut spoken) = (BTreeSet::new(), BTreeSet::new(), Self::default());
        for (_, word) in standing {
            match &word.said {
                Said::Keep { kept: id, given_up } => {
                    kept.insert(*id);
                    ended.extend(given_up);
                }
                Said::Over(id) => _ = ended.insert(*id),
                Said::GoneId(id) => _ = spoken.gone.insert(*id),
                Said::GoneAddr(addr) => _ = spoken.gone_addrs.insert(*addr),
                Said::Forgotten(_) => {}
            }
        }
        // A retired cluster stays retired after a later directive, unless that directive keeps this very cluster.
        let all = words.values().filter_map(|word| match &word.said {
            Said::Over(id) => Some(*id),
            Said::Keep { .. } | Said::GoneId(_) | Said::GoneAddr(_) | Said::Forgotten(_) => None,
        });
        ended.extend(all.filter(|id| !kept.contains(id)));
        spoken.disputed = kept.intersection(&ended).copied().collect();
        spoken.ended = ended;
        spoken
    }
}

impl Said {
    /// Returns the node or address that this directive declares permanently gone, if any.
    pub fn gone(&self) -> Option<Gone> {
        match self {
            Self::GoneId(id) => Some(Gone::Id(*id)),
            Self::GoneAddr(addr) => Some(Gone::Addr(*addr)),
            Self::Keep { .. } | Self::Over(_) | Self::Forgotten(_) => None,
        }
    }

    fn is_about_clusters(&self) -> bool {
        matches!(self, Self::Keep { .. } | Self::Over(_))
    }
}

#[cfg(test)]
mod tests {
    use super::{
        super::fixture::{id, signed},
        *,
    };

    fn keep(kept: u8, other: u8, node: usize, seen: &[&Word]) -> Word {
        let said = Said::Keep { kept: [kept; 16].into(), given_up: [[other; 16].into()].into() };
        let seen = seen.iter().map(|word| word.id()).collect();
        Word { said, node: id(node), number: 1, seen, by: Speaker::default() }
    }

    fn weigh(words: &[&Word]) -> Spoken {
        let signed = |word: &&Word| (word.id(), signed(0, (*word).clone()));
        Spoken::weigh(&words.iter().map(signed).collect())
    }

    /// Directives form a set, so delivery order is irrelevant. Two concurrent, contradictory directives are disputed
    /// until a third one supersedes both.
    #[test]
    fn opposite_words_are_disputed_until_one_is_said_that_has_seen_both() {
        let (k, l): (ClusterId, ClusterId) = ([1; 16].into(), [2; 16].into());
        let first = keep(1, 2, 0, &[]);
        assert_eq!(weigh(&[&first]).ended, [l].into());
        let unseen = keep(2, 1, 1, &[]);
        assert_eq!(weigh(&[&first, &unseen]).disputed, [k, l].into());
        let later = keep(2, 1, 1, &[&first]);
        let spoken = weigh(&[&first, &later]);
        assert_eq!((spoken.ended, spoken.disputed), ([k].into(), BTreeSet::new()));
        let third = keep(1, 2, 2, &[&first, &unseen]);
        let spoken = weigh(&[&first, &unseen, &third]);
        assert_eq!((spoken.ended, spoken.disputed), ([l].into(), BTreeSet::new()));
    }

    /// A directive that declares a node gone is not superseded by later directives about other nodes or about clusters.
    #[test]
    fn a_word_on_one_that_is_gone_is_overruled_by_none() {
        let word = |said, number, seen: &[&Word]| {
            let seen = seen.iter().map(|word| word.id()).collect();
            Word { said, node: id(1), number, seen, by: Speaker::default() }
        };
        let first = word(Said::GoneId(id(2)), 1, &[]);
        let second = word(Said::GoneId(id(3)), 2, &[&first]);
        let third = word(Said::Over([1; 16].into()), 3, &[&first, &second]);
        let words = [first, second, third].map(|word| (word.id(), signed(1, word))).into();
        let spoken = Spoken::weigh(&words);
        assert_eq!(spoken.gone, [id(2), id(3)].into());
        assert_eq!(spoken.ended, [[1; 16].into()].into());
    }

    #[test]
    fn a_cluster_that_is_over_stays_so_unless_it_is_kept_again() {
        let over = Word { said: Said::Over([1; 16].into()), ..keep(0, 0, 1, &[]) };
        for (kept, ended) in [(1, vec![[2; 16].into()]), (3, vec![[1; 16].into(), [2; 16].into()])] {
            let later = keep(kept, 2, 1, &[&over]);
            let words = [over.clone(), later].map(|word| (word.id(), signed(1, word))).into();
            assert_eq!(Spoken::weigh(&words).ended.into_iter().collect::<Vec<_>>(), ended);
        }
    }
}
