//! Defines a server's bootstrap settings: the expected number of founders, or their ids.

use std::{collections::BTreeSet, num::NonZeroU16};

use minicbor::{Decode, Decoder, Encode, Encoder, decode, encode};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::id_hash;
use crate::{bootstrap::cbor, node::NodeId};

/// Maximum number of initial members, far above the number of voters in any real cluster.
pub const MOST_FOUNDERS: usize = 64;

/// Maximum number of servers in a ballot. Every request lists all of them and is sent to all of them, so traffic grows
/// quadratically: about 0.6 MB per phase at this limit.
const MAX_COUNTED_SERVERS: usize = 128;

/// The value of `--bootstrap-expect` or `--founders`. Servers take part in the same ballot only if their values are
/// equal, because quorums under different values need not overlap.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum FounderExpectation {
    /// `--bootstrap-expect N`: any N servers may be the initial cluster members, and any N form a quorum.
    Count(NonZeroU16),
    /// `--founders`: exactly these servers are the initial cluster members, and a majority of them forms a quorum.
    Named(NamedFounders),
}

/// The servers that an operator named as initial cluster members: at least one, and at most [`MOST_FOUNDERS`].
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "BTreeSet<NodeId>", into = "BTreeSet<NodeId>")]
pub struct NamedFounders(BTreeSet<NodeId>);

/// The error for a list of initial cluster members that is empty or too long.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "a list of initial cluster members must name at least one server and at most {MOST_FOUNDERS}"
)]
pub struct InvalidFounderCount;

impl TryFrom<BTreeSet<NodeId>> for NamedFounders {
    type Error = InvalidFounderCount;
    fn try_from(ids: BTreeSet<NodeId>) -> Result<Self, InvalidFounderCount> {
        let fits = (1..=MOST_FOUNDERS).contains(&ids.len());
        if fits {
            Ok(Self(ids))
        } else {
            Err(InvalidFounderCount)
        }
    }
}

impl From<NamedFounders> for BTreeSet<NodeId> {
    fn from(founders: NamedFounders) -> Self {
        founders.0
    }
}

impl NamedFounders {
    /// Returns the initial cluster members' ids in ascending order.
    pub fn ids(&self) -> &BTreeSet<NodeId> {
        &self.0
    }
}

impl FounderExpectation {
    /// Returns the number of initial cluster members.
    pub fn expect(&self) -> usize {
        match self {
            Self::Count(count) => usize::from(count.get()),
            Self::Named(founders) => founders.0.len(),
        }
    }

    /// Returns how many servers must vote in each Paxos phase once a ballot has stopped waiting for an unresponsive
    /// initial cluster member.
    ///
    /// With `--founders`, any two such quorums overlap. With `--bootstrap-expect`, they overlap as long as at most
    /// [`FounderExpectation::most_servers`] servers take part.
    pub fn quorum(&self) -> usize {
        match self {
            Self::Count(_) => self.expect(),
            Self::Named(founders) => founders.0.len() / 2 + 1,
        }
    }

    /// Returns the maximum number of servers for which any two quorums overlap (2N - 1), or `None` if the initial
    /// cluster members are named.
    pub fn most_servers(&self) -> Option<usize> {
        match self {
            Self::Count(_) => Some(2 * self.expect() - 1),
            Self::Named(_) => None,
        }
    }

    /// Returns the quorum of a ballot that counts more than 2N - 1 `servers`, or `None` for any other ballot. It leaves
    /// out N - 1 servers, so it overlaps every set of N among them.
    pub(crate) fn large_quorum(&self, servers: usize) -> Option<usize> {
        if servers <= self.most_servers()? {
            return None;
        }
        Some(servers - self.expect() + 1)
    }

    /// Returns the number of counted servers above which an agent does not take part in ballots, or `None` if the
    /// initial cluster members are named.
    pub(crate) fn server_limit(&self) -> Option<usize> {
        Some(self.most_servers()?.max(MAX_COUNTED_SERVERS))
    }

    /// Returns a digest of the named initial cluster members, for comparing lists between nodes, or `None` if only
    /// their number is set.
    pub fn named_digest(&self) -> Option<u64> {
        let Self::Named(NamedFounders(ids)) = self else {
            return None;
        };

        let mut hash = Sha256::new();
        for id in ids {
            hash.update(id.as_bytes());
        }
        Some(u64::from_be_bytes(id_hash::truncate_digest(hash)))
    }

    /// Returns true if the server `id` may vote: any server with `--bootstrap-expect`, and only a named one with
    /// `--founders`.
    pub fn counts(&self, id: NodeId) -> bool {
        match self {
            Self::Count(_) => true,
            Self::Named(founders) => founders.0.contains(&id),
        }
    }
}

/// Encoded as a map with one entry: key 0 for a count, or key 1 for a list of ids.
impl<C> Encode<C> for FounderExpectation {
    fn encode<W: encode::Write>(
        &self,
        e: &mut Encoder<W>,
        context: &mut C,
    ) -> Result<(), encode::Error<W::Error>> {
        e.map(1)?;
        match self {
            Self::Count(count) => e.u8(0)?.u16(count.get())?.ok(),
            Self::Named(founders) => {
                e.u8(1)?.array(founders.0.len() as u64)?;
                for id in founders.ids() {
                    cbor::node_id::encode(id, e, context)?;
                }
                Ok(())
            }
        }
    }
}

impl<'b, C> Decode<'b, C> for FounderExpectation {
    fn decode(d: &mut Decoder<'b>, context: &mut C) -> Result<Self, decode::Error> {
        if d.map()? != Some(1) {
            return Err(decode::Error::message(
                "bootstrap settings must be a count or a list of initial cluster \
                 members",
            ));
        }

        match d.u8()? {
            0 => Ok(Self::Count(d.decode_with(context)?)),
            1 => {
                let length = d.array()?.ok_or_else(|| {
                    decode::Error::message("indefinite-length lists are not supported")
                })?;
                let mut ids = BTreeSet::new();
                for _ in 0..length {
                    ids.insert(cbor::node_id::decode(d, context)?);
                }
                Ok(Self::Named(ids.try_into().map_err(decode::Error::custom)?))
            }
            _ => Err(decode::Error::message(
                "unknown kind of bootstrap settings; the sender may run a newer version",
            )),
        }
    }
}
