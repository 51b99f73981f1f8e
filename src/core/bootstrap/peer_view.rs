//! Holds the view of peers and seed addresses that gossip and the discovery providers supply to the bootstrap protocol.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::Arc,
    time::Instant,
};

use super::{
    cluster::initial_config::Founder,
    operator::{directive::DirectiveEffects, forget_directive::NodeTombstone},
    paxos::electorate::Electorate,
};
use crate::{
    cluster_id::ClusterId,
    membership::Attestation,
    node::{NodeId, Role},
};

/// A snapshot of the peers and seed addresses known to gossip and the discovery providers. It replaces the previous
/// snapshot.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PeerView {
    /// The other nodes.
    pub nodes: BTreeMap<NodeId, PeerViewEntry>,
    /// The other servers that may cast a Paxos vote: alive, failed or departed, or known only as a seed address.
    pub counted: Electorate,
    /// Number of addresses that the providers list, without this node's own.
    pub seeds: usize,
    /// Seed addresses that have not answered.
    pub unanswered_seeds: BTreeMap<SocketAddr, SeedListing>,
    /// True while some discovery provider has never answered, so that its addresses are unknown.
    pub unheard_providers: bool,
    /// Address of another agent that uses this node's id.
    pub duplicate: Option<SocketAddr>,
}

/// A [`PeerView`] that is updated one peer at a time, and finds peers by their address.
#[derive(Debug, Clone, Default)]
pub(crate) struct PeerTable {
    view: PeerView,
    by_addr: BTreeMap<SocketAddr, Vec<NodeId>>,
}

impl PeerTable {
    pub(super) fn new(view: PeerView) -> Self {
        let mut by_addr = BTreeMap::<_, Vec<_>>::new();
        for (id, node) in &view.nodes {
            by_addr.entry(node.founder.addr).or_default().push(*id);
        }
        Self { view, by_addr }
    }

    pub(crate) fn view(&self) -> &PeerView {
        &self.view
    }

    /// Returns the peers that have this address, alive or not.
    pub(crate) fn at(&self, addr: SocketAddr) -> &[NodeId] {
        self.by_addr.get(&addr).map_or(&[], Vec::as_slice)
    }

    /// Adds, replaces or removes a peer.
    pub(super) fn set(&mut self, id: NodeId, entry: Option<PeerViewEntry>) {
        if let Some(before) = self.view.nodes.get(&id)
            && let Some(ids) = self.by_addr.get_mut(&before.founder.addr)
        {
            ids.retain(|other| *other != id);
            if ids.is_empty() {
                self.by_addr.remove(&before.founder.addr);
            }
        }

        let Some(entry) = entry else {
            self.view.nodes.remove(&id);
            return;
        };
        self.view.unanswered_seeds.remove(&entry.founder.addr);
        self.by_addr.entry(entry.founder.addr).or_default().push(id);
        self.view.nodes.insert(id, entry);
    }

    pub(super) fn set_counted(&mut self, id: NodeId, addr: Option<SocketAddr>) {
        self.view.counted.set(id, addr);
    }

    pub(super) fn update_contacts(&mut self, contact_of: impl Fn(NodeId) -> Contact) {
        for (id, node) in &mut self.view.nodes {
            node.contact = contact_of(*id);
        }
    }

    pub(super) fn set_seeds(&mut self, seeds: SeedView) {
        // A silent seed may be a server. An incompatible peer may have a vote, and counting it also lets an operator
        // declare it gone.
        let silent = seeds.unanswered.keys().copied().chain(seeds.incompatible);
        self.view.counted.silent = silent.collect();
        self.view.seeds = seeds.count;
        self.view.unanswered_seeds = seeds.unanswered;
        self.view.unheard_providers = seeds.has_unheard_provider;
        self.view.duplicate = seeds.duplicate;
    }
}

/// The parts of a [`PeerView`] that describe addresses rather than members.
#[derive(Debug)]
pub(crate) struct SeedView {
    pub(crate) count: usize,
    pub(crate) unanswered: BTreeMap<SocketAddr, SeedListing>,
    pub(crate) incompatible: Vec<SocketAddr>,
    pub(crate) has_unheard_provider: bool,
    pub(crate) duplicate: Option<SocketAddr>,
}

/// How much of the providers' lists a node knows.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct SeedCoverage {
    /// True while an outage hides some of a provider's addresses.
    pub(crate) has_outage: bool,
    /// True if some of a provider's names cannot be looked up, or if it has answered before but its last poll has failed.
    pub(crate) has_failed_lookup: bool,
    /// True while it is open whether a listed address is this node's own.
    pub(crate) is_address_pending: bool,
}

impl PeerView {
    /// Applies operator commands to `electorate`, the set of servers that may vote in a bootstrap. Nodes removed with
    /// `forget` are added back if they may have voted. Nodes declared permanently gone are dropped, and so are those in
    /// `settled`, which are departed initial cluster members of clusters that no longer exist.
    pub(super) fn adjust_electorate(
        &self,
        electorate: &mut Electorate,
        me: NodeId,
        effects: &DirectiveEffects,
        settled: &BTreeSet<NodeId>,
        forgotten: &BTreeMap<NodeId, NodeTombstone>,
    ) {
        let Electorate { ids, silent } = electorate;

        for tombstone in forgotten.values().filter(|tombstone| tombstone.counts) {
            // A node that gossip never knew has no address under which it could be counted.
            let Some(last) = tombstone.last else {
                continue;
            };
            // A node that is still in the view needs no tombstone: its gossiped state decides whether it counts.
            let is_member = tombstone.id == me || self.nodes.contains_key(&tombstone.id);
            // A forgotten node is not added back if a counted node has its address, because that node has replaced it.
            let is_replaced = ids.values().any(|addr| *addr == last.addr);
            if !is_member && !is_replaced {
                ids.insert(tombstone.id, last.addr);
            }
        }

        ids.retain(|id, addr| {
            if *id == me {
                return true;
            }
            // An operator's declaration does not apply to a node that is alive after all.
            let is_declared_gone =
                effects.gone_nodes.contains(id) || effects.gone_addrs.contains(addr);
            let is_gone =
                is_declared_gone && !self.nodes.get(id).is_some_and(PeerViewEntry::is_alive);
            !is_gone && !settled.contains(id)
        });
        // `silent` holds the seed addresses that have never answered, which count as servers until declared gone.
        silent.retain(|addr| !effects.gone_addrs.contains(addr));
    }
}

/// The origin of a seed address: since when it has been listed, and by which discovery providers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SeedListing {
    /// Time since which the address has been listed.
    pub since: Instant,
    /// Names of the providers that list the address, for display. Shared because thousands of these entries are cloned
    /// every second.
    pub by: Arc<BTreeSet<Arc<str>>>,
}

/// Another node, as gossip knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerViewEntry {
    /// The peer's id, name and addresses, as they would be listed if it became an initial cluster member.
    pub founder: Founder,
    /// Its zone, such as a data centre.
    pub zone: Option<String>,
    /// The peer's role: a server's agent or an observer.
    pub role: Role,
    /// The peer's liveness, and whether it is in direct contact.
    pub contact: Contact,
    /// The number of initial cluster members that the peer expects, if it advertises one.
    pub expect: Option<u16>,
    /// Digest of the peer's `--founders` list, if it has one: see [`FounderExpectation::named_digest`].
    ///
    /// [`FounderExpectation::named_digest`]: super::FounderExpectation::named_digest
    pub named: Option<u64>,
    /// The cluster id that the peer advertises.
    pub cluster_id: Option<ClusterId>,
    /// The peer's latest statement on whether its server has data.
    pub attestation: Attestation,
    /// Hash of the peer's copy of the replicated bootstrap state, used to detect differences; `None` if that state is
    /// empty.
    pub replicated_state: Option<u64>,
}

/// The liveness of a peer, and whether this node has heard from it directly.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Contact {
    /// The node failed or left.
    Remembered,
    /// Other nodes report that the node is alive.
    Reported,
    /// The node was recently heard from directly.
    Direct,
}

impl PeerViewEntry {
    /// Returns true if the peer is alive, by direct contact or according to other nodes.
    pub(super) fn is_alive(&self) -> bool {
        self.contact > Contact::Remembered
    }
}
