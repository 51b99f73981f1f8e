//! Derives the entries of bootstrap's view (`PeerView`) from the gossip membership and the seed list.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    num::NonZeroU16,
    sync::Arc,
    time::{Duration, Instant},
};

use crate::{
    bootstrap::{
        Bootstrap, Contact, Founder, LastNodeGeneration, PeerTable, PeerViewEntry, SeedListing,
    },
    discovery::{Discovery, Seeds},
    gossip::Gossip,
    membership::{Member, MemberStatus, Membership, standing},
    node::{NodeId, Role, Tags},
};

/// Minimum time for which a member counts as in direct contact after a message from it.
const MIN_DIRECT_CONTACT_WINDOW: Duration = Duration::from_secs(5);
/// Largest number of members for which the agent checks after every event whether it has newly heard from a member
/// directly, which can unblock a bootstrap. In larger clusters it checks once a second.
const MAX_EAGERLY_CHECKED_MEMBERS: usize = 64;
/// Maximum number of unresponsive seeds for which the agent opens a TCP connection to each before it bootstraps. It is
/// half the limit on open streams. With more seeds these extra connections are skipped, and only the regular join
/// attempts contact them.
const MAX_CHECKED_SEEDS: usize = 32;

/// An address returned by a discovery provider.
#[derive(Debug, Clone)]
pub struct Seed {
    /// The seed's gossip address.
    pub addr: SocketAddr,
    /// Name of the provider, for display.
    pub by: Arc<str>,
}

impl From<SocketAddr> for Seed {
    fn from(addr: SocketAddr) -> Self {
        Self {
            addr,
            by: "a provider".into(),
        }
    }
}

/// The conditions that determine which seeds bootstrap waits for, and when it checks them.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct SeedWaitPolicy {
    /// Set if bootstrap also waits for seeds whose IP address family differs from this node's.
    pub(super) both_families: bool,
    /// The time within which the agent at a seed would have restarted.
    pub(super) seed_timeout: Duration,
}

impl SeedWaitPolicy {
    /// Returns the unresponsive seeds that must be tried over TCP before a bootstrap. Each comes with a time: only a
    /// connection attempt that finishes after it counts. With more than `MAX_CHECKED_SEEDS`, the connections could use
    /// up the open streams, so none is returned, and only the regular join attempts contact them.
    ///
    /// Each seed is tried when it is first listed, and again after 70 % of the seed timeout in case its agent was
    /// restarting. The remaining 30 % covers a connection timeout.
    pub(super) fn due_checks(&self, silent: &Seeds, now: Instant) -> Vec<(SocketAddr, Instant)> {
        if silent.len() > MAX_CHECKED_SEEDS {
            return Vec::new();
        }

        let mut checks = Vec::new();
        for (addr, listing) in silent {
            let second_try_at = listing.since + self.seed_timeout * 7 / 10;
            let not_before = if now < second_try_at {
                listing.since
            } else {
                second_try_at
            };
            checks.push((*addr, not_before));
        }
        checks
    }
}

/// The borrowed state from which bootstrap's view of its peers is built.
#[derive(Clone, Copy)]
pub(super) struct PeerViewBuilder<'a> {
    pub(super) gossip: &'a Gossip,
    pub(super) membership: &'a Membership,
    pub(super) discovery: &'a Discovery,
    /// Nodes that operators have removed with `forget`.
    pub(super) forgotten: &'a BTreeMap<NodeId, LastNodeGeneration>,
    pub(super) seed_wait: SeedWaitPolicy,
    pub(super) peers: &'a PeerTable,
    pub(super) has_cluster: bool,
    /// The expected number of voters, if `--replace-voters` says that they store nothing.
    pub(super) stateless_voters: Option<NonZeroU16>,
}

impl PeerViewBuilder<'_> {
    /// Returns each peer at `addr`, and whether it counts as a possible participant in a ballot.
    ///
    /// A server that is down still counts, because it may have voted. That ends once another has taken over its
    /// address, so that the old process and its persistent state are gone.
    pub(super) fn count_at(&self, addr: SocketAddr) -> Vec<(NodeId, bool)> {
        let members = &self.membership.members;
        let peers = self.peers.at(addr).iter().filter_map(|id| members.get(id));
        let me = members
            .get(&self.gossip.me().id)
            .filter(|me| me.addr == addr);

        let is_taken = peers
            .clone()
            .chain(me)
            .any(|member| member.status.is_active());
        let latest = peers.clone().chain(me).map(|member| member.epoch).max();
        let is_replaced =
            |peer: &Member| !peer.status.is_active() && (is_taken || Some(peer.epoch) < latest);
        peers
            .map(|peer| (peer.id, may_vote(peer) && !is_replaced(peer)))
            .collect()
    }

    /// Returns the instances among the `silent` seeds that are clearly older than this host, and are stopped or drop its packets.
    pub(super) fn unreachable_older_instances(
        &self,
        silent: &Seeds,
    ) -> BTreeMap<SocketAddr, String> {
        let is_unreachable =
            |addr| silent.contains_key(&addr) && !self.gossip.was_rejected_by(addr);
        self.discovery.older_instances(is_unreachable)
    }

    /// Returns true if the set of unresponsive seeds differs from bootstrap's. It can change without a membership event.
    pub(super) fn have_seeds_changed(&self, now: Instant) -> bool {
        self.unresponsive_seeds(now) != self.peers.view().unanswered_seeds
    }

    /// Returns true if this node is waiting to bootstrap and has just heard directly from a member that `bootstrap`
    /// knows only through other nodes. Initial cluster members must be in direct contact, so this may allow the
    /// bootstrap to begin.
    pub(super) fn has_new_direct_contact(&self, bootstrap: &Bootstrap, now: Instant) -> bool {
        let members = &self.membership.members;
        let waits_to_bootstrap =
            self.gossip.own_metadata().expect.is_some() && bootstrap.cluster().is_none();
        // A large cluster leaves this to the periodic check, because this function runs after every batch of input.
        if !waits_to_bootstrap || members.len() > MAX_EAGERLY_CHECKED_MEMBERS {
            return false;
        }

        let view = self.peers.view();
        members.values().any(|member| {
            let contact_in_view = view.nodes.get(&member.id).map(|node| node.contact);
            contact_in_view == Some(Contact::Reported)
                && contact(member, self.gossip, self.membership, now) == Contact::Direct
        })
    }

    /// Converts a gossip member, with the bootstrap summary that it advertises, into an entry of bootstrap's view.
    pub(super) fn describe_peer(&self, member: &Member, now: Instant) -> PeerViewEntry {
        // In the summary, `named` is a digest of the member's explicit list of founders, `attestation` says whether its
        // server has data, and `replicated_state` is a digest of its replicated bootstrap state.
        let summary = member.bootstrap;
        PeerViewEntry {
            founder: Founder {
                id: member.id,
                name: member.name.clone(),
                addr: member.addr,
                endpoints: member.endpoints.clone(),
            },
            zone: zone_of(&member.tags),
            role: member.role,
            contact: contact(member, self.gossip, self.membership, now),
            expect: member.expect.map(NonZeroU16::get),
            named: summary.named,
            cluster_id: summary.cluster_id,
            attestation: summary.attestation,
            replicated_state: summary.replicated_state,
        }
    }

    /// Returns the seeds and older stopped instances that a bootstrap waits for. It leaves out those whose host has
    /// responded or was removed with `forget`, and those of an IP address family that the socket cannot reach.
    pub(super) fn unresponsive_seeds(&self, now: Instant) -> Seeds {
        let own_addr = self.gossip.me().addr();
        let mut unresponsive = Seeds::new();
        for (addr, listing) in self
            .discovery
            .seeds()
            .iter()
            .chain(self.discovery.stopped())
        {
            let is_awaited = self.seed_wait.both_families || addr.is_ipv4() == own_addr.is_ipv4();
            let mut addrs = self.discovery.addresses_of(*addr);
            if is_awaited && !addrs.any(|addr| self.has_responded(addr)) {
                unresponsive.insert(*addr, listing.clone());
            }
        }
        for last in self.forgotten.values() {
            unresponsive.remove(&last.addr);
        }

        if let Some(voters) = self.stateless_voters
            && !unresponsive.is_empty()
            && !self.membership.active().any(|member| member.has_server())
        {
            // Hosts that drop their packets may run agents, which must be too few for a quorum.
            unresponsive.retain(|addr, _| !self.lacks_agent(*addr, now));
            let is_overdue = |listing: &SeedListing| self.is_overdue(listing, now);
            let are_few = unresponsive.len() * 2 < usize::from(voters.get());
            let mut addrs = unresponsive.keys();
            if are_few
                && unresponsive.values().all(is_overdue)
                && !addrs.any(|addr| self.gossip.is_incompatible(*addr))
            {
                unresponsive.clear();
            }
        }
        unresponsive
    }

    /// Returns true if the host at `seed` still refuses connections, although its agent has had time to start.
    pub(super) fn lacks_agent(&self, seed: SocketAddr, now: Instant) -> bool {
        let listing = self.discovery.seeds().get(&seed);
        let mut members = self.members_at(seed);
        listing.is_some_and(|listing| self.is_overdue(listing, now))
            && self.gossip.was_rejected_by(seed)
            && !self.gossip.is_incompatible(seed)
            && !members.any(|member| member.status.is_active())
    }

    fn is_overdue(&self, listing: &SeedListing, now: Instant) -> bool {
        now >= listing.since + self.seed_wait.seed_timeout
    }

    /// Returns true if a ballot accounts for the agent at `addr` without waiting for that address.
    fn has_responded(&self, addr: SocketAddr) -> bool {
        let mut members = self.members_at(addr).peekable();
        if members.peek().is_none() {
            // This is also true for this node's own address, and for an agent with another cluster name.
            return self.gossip.has_answered(addr);
        }
        self.has_cluster || self.gossip.is_own(addr) || !members.all(is_down_in_cluster)
    }

    fn members_at(&self, addr: SocketAddr) -> impl Iterator<Item = &Member> {
        let ids = self.peers.at(addr).iter();
        ids.filter_map(|id| self.membership.members.get(id))
    }
}

/// Returns true if `member` is down, and had a cluster already. It takes part in no ballot, so it holds a bootstrap only
/// as any other seed does. Clients pass on such members long after their hosts are gone.
fn is_down_in_cluster(member: &Member) -> bool {
    !member.status.is_active() && member.bootstrap.cluster_id.is_some()
}

/// Classifies a member as recently heard from directly, alive only according to other nodes, or gone. A suspect
/// member is never in direct contact.
pub(super) fn contact(
    member: &Member,
    gossip: &Gossip,
    membership: &Membership,
    now: Instant,
) -> Contact {
    let period = gossip.timing().probe_period;
    let size = membership.members.len();
    let is_recent = |at| now.duration_since(at) <= direct_contact_window(period, size);

    match member.status {
        MemberStatus::Alive if gossip.last_heard(member.id).is_some_and(is_recent) => {
            Contact::Direct
        }
        MemberStatus::Alive | MemberStatus::Suspect => Contact::Reported,
        MemberStatus::Failed | MemberStatus::Left => Contact::Remembered,
    }
}

/// Returns how long a member counts as in direct contact after a message from it: three full probe rounds for this
/// cluster size, with a lower limit.
pub(super) fn direct_contact_window(probe_period: Duration, members: usize) -> Duration {
    let round = probe_period * u32::try_from(members).unwrap_or(u32::MAX);
    MIN_DIRECT_CONTACT_WINDOW.max(round * 3)
}

/// Returns true if a member must be counted as a possible voter in bootstrap: a server that has not ruled out voting,
/// or a node whose metadata has not arrived yet. A server that has left counts only if it has already voted.
pub(super) fn may_vote(member: &Member) -> bool {
    // Until its metadata arrives, a member has its id as its name.
    let lacks_metadata = member.id.is_printed_as(member.name.as_str());
    if lacks_metadata {
        return true;
    }
    if (member.role != Role::Server && standing::is_trusted(member)) || is_down_in_cluster(member) {
        return false;
    }

    if member.status == MemberStatus::Left {
        member.bootstrap.has_voted
    } else {
        member.bootstrap.may_vote
    }
}

/// Returns a node's `zone` tag, which is used to spread initial cluster members across zones.
pub fn zone_of(tags: &Tags) -> Option<String> {
    tags.iter()
        .find(|(key, _)| key.as_str() == "zone")
        .map(|(_, zone)| zone.clone())
}
