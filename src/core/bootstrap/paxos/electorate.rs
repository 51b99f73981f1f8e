//! Tracks the servers that may cast a Paxos vote. Every ballot carries the proposer's set, so nodes that know different
//! servers use a quorum that is large enough for all of them.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
};

use minicbor::{Decode, Encode};

use crate::{bootstrap::cbor, node::NodeId};

/// Maximum number of server ids, and of seed addresses, decoded from a peer's list of Paxos participants. It is far
/// above the number of servers that may take part in a bootstrap.
const MAX_ENTRIES: u64 = 4_096;

/// The servers that may cast, or may have cast, a Paxos vote.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Electorate {
    /// Servers with a known node id, each with its agent's address.
    pub ids: BTreeMap<NodeId, SocketAddr>,
    /// Seed addresses that a discovery provider lists but that have never answered.
    pub silent: BTreeSet<SocketAddr>,
}

impl Electorate {
    /// Returns the number of distinct servers. An unanswered address that belongs to a known server is not counted
    /// twice.
    pub fn len(&self) -> usize {
        if self.silent.is_empty() {
            return self.ids.len();
        }

        let known: BTreeSet<&SocketAddr> = self.ids.values().collect();
        let unknown = self.silent.iter().filter(|addr| !known.contains(addr));
        self.ids.len() + unknown.count()
    }

    /// Returns true if no server is counted.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Counts the server `id` at `addr`, or stops counting it.
    pub(crate) fn set(&mut self, id: NodeId, addr: Option<SocketAddr>) {
        match addr {
            Some(addr) => self.ids.insert(id, addr),
            None => self.ids.remove(&id),
        };
    }

    /// Adds the servers in `other` to this set.
    pub(crate) fn merge(&mut self, other: &Self) {
        for (id, addr) in &other.ids {
            self.ids.entry(*id).or_insert(*addr);
        }
        self.silent.extend(&other.silent);
    }

    /// Returns the union of both sets.
    pub(crate) fn union(&self, other: &Self) -> Self {
        let mut both = self.clone();
        both.merge(other);
        both
    }
}

/// Encoded as a two-element array: a map from id to address, and a list of unanswered addresses.
impl<C> Encode<C> for Electorate {
    fn encode<W: minicbor::encode::Write>(
        &self,
        e: &mut minicbor::Encoder<W>,
        context: &mut C,
    ) -> Result<(), minicbor::encode::Error<W::Error>> {
        e.array(2)?.map(self.ids.len() as u64)?;
        for (id, addr) in &self.ids {
            cbor::node_id::encode(id, e, context)?;
            cbor::text::encode(addr, e, context)?;
        }

        e.array(self.silent.len() as u64)?;
        for addr in &self.silent {
            cbor::text::encode(addr, e, context)?;
        }
        Ok(())
    }
}

/// Returns the length of a CBOR map or array, unless it is indefinite or above the limit.
fn checked_length(length: Option<u64>) -> Result<u64, minicbor::decode::Error> {
    match length {
        Some(length) if length <= MAX_ENTRIES => Ok(length),
        _ => Err(minicbor::decode::Error::message(
            "bootstrap node list is too long or has no length",
        )),
    }
}

impl<'b, C> Decode<'b, C> for Electorate {
    /// Reads a map from id to address, and then a list of unanswered seed addresses. Fails if either has no stated
    /// length or more than `MAX_ENTRIES` entries.
    fn decode(
        d: &mut minicbor::Decoder<'b>,
        context: &mut C,
    ) -> Result<Self, minicbor::decode::Error> {
        if d.array()? != Some(2) {
            return Err(minicbor::decode::Error::message(
                "the list of bootstrap participants is malformed",
            ));
        }

        let mut electorate = Self::default();
        for _ in 0..checked_length(d.map()?)? {
            let id = cbor::node_id::decode(d, context)?;
            let addr = cbor::text::decode(d, context)?;
            electorate.ids.insert(id, addr);
        }
        for _ in 0..checked_length(d.array()?)? {
            electorate.silent.insert(cbor::text::decode(d, context)?);
        }
        Ok(electorate)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bootstrap::fixture::id;

    #[test]
    fn seed_address_of_known_server_is_counted_once() {
        let addr = |last: u8| SocketAddr::from(([10, 0, 0, last], 7946));
        let ours = Electorate {
            ids: [(id(0), addr(1))].into(),
            silent: [addr(2)].into(),
        };
        let theirs = Electorate {
            ids: [(id(1), addr(2))].into(),
            silent: [addr(1), addr(3)].into(),
        };

        assert_eq!(ours.len(), 2);
        assert_eq!(theirs.len(), 3);
        // Each side knows the server behind one of the other's silent seed addresses.
        assert_eq!(ours.union(&theirs).len(), 3);

        let bytes = minicbor::to_vec(&theirs).unwrap();
        assert_eq!(minicbor::decode::<Electorate>(&bytes).unwrap(), theirs);
    }
}
