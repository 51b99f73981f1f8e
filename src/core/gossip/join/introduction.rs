//! Decides which nodes this node may exchange its member list with. Clouds and container platforms reuse addresses, so
//! the agent at a member's address may belong to another deployment.
//!
//! A known node is accepted at any address. An unknown one needs an introduction: an operator's `join`, or a provider
//! result that is recent enough to be about that node and not about the previous holder of its address.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    net::SocketAddr,
    time::{Duration, Instant},
};

use crate::{
    gossip::{
        identity::peer::Peer, inter_component_action::Action, read_only_context::GossipContext,
    },
    node::NodeId,
};

/// Age up to which a provider's result introduces any node that answers at an address that is not a member's. It covers a
/// join round, and is less than a cloud needs to terminate an instance and boot another at its address.
pub(crate) const FRESH_LISTING: Duration = Duration::from_secs(10);
/// Time for which a provider may still list a member's address after that member has failed or left. Until then, a new
/// node there is introduced only by a poll that began after it was seen.
const LISTING_LAG: Duration = Duration::from_secs(30);
/// Time for which an address is not dialled to heal a partition after an unknown node has answered there.
const UNKNOWN_NODE_BACKOFF: Duration = Duration::from_secs(30);
/// Time for which the providers get to find a member before cached addresses without a node id are trusted.
const PROVIDER_HEAD_START: Duration = Duration::from_secs(10);
/// Limits on the remembered unknown nodes and callers. One that is evicted is found again by its next message.
const MAX_UNKNOWN_NODES: usize = 1_024;
const MAX_CALLERS: usize = 64;

/// How current the seeds are.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SeedListings {
    /// When a provider last returned each seed. A seed without an entry never becomes outdated.
    pub listed_at: BTreeMap<SocketAddr, Instant>,
    /// True if the providers will find this node's cluster even though they list no other host now: one has yet to
    /// answer, or lists every host, as a cloud's inventory does.
    pub finds_all_hosts: bool,
}

/// Who gave this node an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AddressSource {
    Operator,
    Provider,
    /// The member table or the peer cache.
    Memory,
}

/// What this node knows about who is behind an address, beyond its member table.
#[derive(Debug, Default)]
pub(crate) struct Introductions {
    listings: SeedListings,
    /// The members of the previous run.
    remembered: BTreeSet<NodeId>,
    /// Cached addresses without a node id, as in a state directory without `peer-ids.json`. They stand in for the previous run's
    /// members until this node has met one, and not before `trust_unidentified_at`.
    unidentified: BTreeSet<SocketAddr>,
    trust_unidentified_at: Option<Instant>,
    /// Nodes that have addressed this node by its id, and so were introduced to it on their side.
    callers: VecDeque<NodeId>,
    unknown_nodes: BTreeMap<SocketAddr, UnknownNode>,
    /// True if an unknown node has answered at a seed, so that the providers should be polled again.
    needs_poll: bool,
}

/// An unknown node that answered at an address without an introduction.
#[derive(Debug, Clone, Copy)]
struct UnknownNode {
    id: NodeId,
    first_seen: Instant,
    last_seen: Instant,
}

impl Introductions {
    pub(super) fn new(cached: &[SocketAddr]) -> Self {
        Self {
            unidentified: cached.iter().copied().collect(),
            ..Self::default()
        }
    }

    /// Records that the node at `addr` has become known.
    pub(super) fn record_meeting(&mut self, addr: SocketAddr) {
        self.unidentified.clear();
        self.unknown_nodes.remove(&addr);
    }

    fn knows(&self, peer: NodeId, context: &GossipContext<'_>) -> bool {
        context.members.contains(&peer)
            || self.remembered.contains(&peer)
            || self.callers.contains(&peer)
    }

    pub(super) fn listed_at(&self, seed: SocketAddr) -> Option<Instant> {
        self.listings.listed_at.get(&seed).copied()
    }

    /// True if a provider has listed `addr` since the unknown node there was first seen.
    fn is_confirmed(&self, addr: SocketAddr, unknown: &UnknownNode) -> bool {
        self.listings
            .listed_at
            .get(&addr)
            .is_some_and(|at| *at > unknown.first_seen)
    }

    /// Records the node ids behind the cached addresses.
    pub(crate) fn remember(
        &mut self,
        members: &BTreeMap<SocketAddr, NodeId>,
        has_providers: bool,
        now: Instant,
    ) {
        self.remembered.extend(members.values());
        self.unidentified.retain(|addr| !members.contains_key(addr));
        self.trust_unidentified_at = has_providers.then(|| now + PROVIDER_HEAD_START);
    }

    /// Returns the seeds that a provider has returned again, or for the first time, according to `listings`.
    pub(super) fn newly_listed<'a>(
        &'a self,
        listings: &'a SeedListings,
    ) -> impl Iterator<Item = SocketAddr> + 'a {
        let is_new =
            |(addr, at): &(&SocketAddr, &Instant)| self.listings.listed_at.get(addr) != Some(at);
        listings
            .listed_at
            .iter()
            .filter(is_new)
            .map(|(addr, _)| *addr)
    }

    /// Records how current the seeds are, and dials the unknown nodes that a provider has now confirmed.
    pub(super) fn set_listings(&mut self, listings: SeedListings, out: &mut Vec<Action>) {
        let confirmed_before = self.confirmed_addrs();
        self.listings = listings;

        for addr in self.confirmed_addrs().difference(&confirmed_before) {
            out.push(Action::exchange(*addr));
        }
    }

    /// Returns the addresses that a provider has listed since an unknown node was first seen there.
    fn confirmed_addrs(&self) -> BTreeSet<SocketAddr> {
        self.unknown_nodes
            .iter()
            .filter(|(addr, unknown)| self.is_confirmed(**addr, unknown))
            .map(|(addr, _)| *addr)
            .collect()
    }

    pub(super) fn request_poll(&mut self) {
        self.needs_poll = true;
    }

    /// Returns true if the providers should be polled again because of an answer since the last call.
    pub(crate) fn take_poll_request(&mut self) -> bool {
        std::mem::take(&mut self.needs_poll)
    }

    /// Records that a node whose signed record is missing here has sent a message to this node's id.
    pub(crate) fn record_caller(&mut self, caller: &Peer) {
        let callers = &mut self.callers;
        if !callers.contains(&caller.id) {
            callers.truncate(MAX_CALLERS - 1);
            callers.push_front(caller.id);
        }
    }

    /// Returns true if any node that answers at `addr` counts as introduced.
    fn introduces_anyone_at(
        &self,
        addr: SocketAddr,
        source: AddressSource,
        context: &GossipContext<'_>,
    ) -> bool {
        if self.trusts_unidentified(addr, context) {
            return true;
        }

        match source {
            AddressSource::Operator => true,
            AddressSource::Provider => self.is_listing_current(addr, context),
            AddressSource::Memory => false,
        }
    }

    /// Returns true if `addr` was cached without a node id, and still stands in for a member of the previous run.
    fn trusts_unidentified(&self, addr: SocketAddr, context: &GossipContext<'_>) -> bool {
        let has_met_member = context.members.last_contact().is_some();
        let is_head_start_over = self
            .trust_unidentified_at
            .is_none_or(|at| at <= context.now);
        self.unidentified.contains(&addr) && !has_met_member && is_head_start_over
    }

    /// Returns true if a provider's listing of `addr` is about the node that is there now, and not a previous one.
    fn is_listing_current(&self, addr: SocketAddr, context: &GossipContext<'_>) -> bool {
        let Some(listed_at) = self.listings.listed_at.get(&addr) else {
            // A seed without a listing time never becomes outdated.
            return true;
        };

        let is_fresh = context.now < *listed_at + FRESH_LISTING;
        is_fresh
            && !context
                .members
                .had_member_at(addr, LISTING_LAG, context.now)
    }

    /// Returns true if this node may exchange its member list with the node `id`, which has answered at `addr`.
    /// Otherwise it records an unknown node, and requests a provider poll if `addr` is a seed.
    ///
    /// A node is accepted if it is already known, if any node at `addr` counts as introduced, or if `addr` is a seed
    /// that a provider has listed again since this same node was first seen there.
    pub(super) fn accept(
        &mut self,
        addr: SocketAddr,
        source: AddressSource,
        id: NodeId,
        context: &GossipContext<'_>,
    ) -> bool {
        if self.knows(id, context) || self.introduces_anyone_at(addr, source, context) {
            return true;
        }

        let is_seed = source == AddressSource::Provider;
        let earlier = self
            .unknown_nodes
            .get(&addr)
            .copied()
            .filter(|unknown| unknown.id == id);
        if is_seed && earlier.is_some_and(|unknown| self.is_confirmed(addr, &unknown)) {
            return true;
        }

        if earlier.is_none() {
            if !is_seed {
                tracing::info!(
                    %addr, %id,
                    "an unknown agent has taken over a member's address; ignoring it"
                );
            }
            self.make_room_for_unknown_node();
        }

        let unknown = UnknownNode {
            id,
            first_seen: earlier.map_or(context.now, |unknown| unknown.first_seen),
            last_seen: context.now,
        };
        self.unknown_nodes.insert(addr, unknown);
        if is_seed {
            self.needs_poll = true;
        }
        false
    }

    /// Evicts the unknown node that was seen least recently, if the table is full.
    fn make_room_for_unknown_node(&mut self) {
        if self.unknown_nodes.len() < MAX_UNKNOWN_NODES {
            return;
        }

        let oldest = self
            .unknown_nodes
            .iter()
            .min_by_key(|(_, unknown)| unknown.last_seen);
        if let Some((&addr, _)) = oldest {
            self.unknown_nodes.remove(&addr);
        }
    }

    /// Returns true if an unknown node has answered at `addr` so recently that another dial would find the same.
    pub(super) fn has_unknown_node_at(
        &self,
        addr: SocketAddr,
        context: &GossipContext<'_>,
    ) -> bool {
        let Some(unknown) = self.unknown_nodes.get(&addr) else {
            return false;
        };

        let is_recent = context.now < unknown.last_seen + UNKNOWN_NODE_BACKOFF;
        is_recent && !self.is_confirmed(addr, unknown) && !self.knows(unknown.id, context)
    }
}
