//! Builds bootstrap's view of its peers (`PeerView`) from the gossip membership and the seed list.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    num::NonZeroU16,
    sync::Arc,
    time::{Duration, Instant},
};

use crate::{
    bootstrap::{
        Bootstrap, Contact, Electorate, Founder, LastNodeGeneration, PeerView, PeerViewEntry,
    },
    discovery::{Discovery, Seeds},
    gossip::Gossip,
    membership::{Member, MemberStatus, Membership},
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

/// The conditions that determine which seeds bootstrap waits for, and for how long.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct SeedWaitPolicy {
    /// Set if bootstrap also waits for seeds whose IP address family differs from this node's.
    pub(super) both_families: bool,
    /// How long bootstrap waits for an unresponsive seed.
    pub(super) seed_timeout: Duration,
}

impl SeedWaitPolicy {
    /// Returns the unresponsive seeds that must be tried over TCP before a bootstrap. Each comes with a time: only a
    /// connection attempt that finishes after it counts. With more than `MAX_CHECKED_SEEDS`, the connections could use
    /// up the open streams, so none is returned, and only the regular join attempts contact them.
    ///
    /// Each seed is tried when it is first listed, and again after 70 % of the seed timeout in case its agent was
    /// restarting. The remaining 30 % covers a connection timeout, so a dead seed does not delay the bootstrap further.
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
    /// Address of another agent that is using this node's id, if one was detected.
    pub(super) duplicate: Option<SocketAddr>,
}

impl PeerViewBuilder<'_> {
    /// Collects everything that bootstrap needs to know about other nodes and seeds.
    pub(super) fn build(&self, now: Instant) -> PeerView {
        let me = self.gossip.me().id;
        let others = self
            .membership
            .members
            .values()
            .filter(|member| member.id != me);
        let nodes = others
            .clone()
            .map(|member| (member.id, self.describe_peer(member, now)))
            .collect();

        let unanswered_seeds = self.unresponsive_seeds();
        // Servers that are down still count, because they may have voted. So do silent seeds, which may be servers.
        let counted = Electorate {
            ids: others
                .filter(|member| may_vote(member) && !self.is_replaced(member))
                .map(|member| (member.id, member.addr))
                .collect(),
            silent: unanswered_seeds.keys().copied().collect(),
        };

        let other_seeds = self
            .discovery
            .seeds()
            .keys()
            .filter(|addr| !self.gossip.is_own(**addr));
        PeerView {
            nodes,
            counted,
            seeds: other_seeds.count(),
            unanswered_seeds,
            unheard_providers: self.discovery.has_unheard_provider(),
            duplicate: self.duplicate,
        }
    }

    /// Returns the running instances among the `silent` seeds that are clearly older than this host, and drop its packets.
    pub(super) fn unreachable_older_instances(
        &self,
        silent: &Seeds,
    ) -> BTreeMap<SocketAddr, String> {
        let is_unreachable =
            |addr| silent.contains_key(&addr) && !self.gossip.was_rejected_by(addr);
        self.discovery.older_instances(is_unreachable)
    }

    /// Returns true if `member` is down and another has since taken over its address, so that the old process and its
    /// persistent state are gone.
    fn is_replaced(&self, member: &Member) -> bool {
        if member.status.is_active() {
            return false;
        }

        self.membership
            .members
            .values()
            .filter(|other| other.id != member.id && other.addr == member.addr)
            .any(|other| other.status.is_active() || other.epoch > member.epoch)
    }

    /// Returns true if `bootstrap`'s view of the peers is out of date: a server's state (heard directly, known
    /// second-hand, or gone) or the set of unresponsive seeds has changed. Both can change with time alone, without any
    /// membership event.
    pub(super) fn has_aged(&self, bootstrap: &Bootstrap, now: Instant) -> bool {
        let view = bootstrap.peer_view();

        // Only a ballot needs direct contact, and only with servers. A new member changes the membership's index.
        for (id, node) in &view.nodes {
            if node.role != Role::Server {
                continue;
            }

            let member = self.membership.members.get(id);
            if member.is_some_and(|member| self.contact(member, now) != node.contact) {
                return true;
            }
        }
        self.unresponsive_seeds() != view.unanswered_seeds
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

        let view = bootstrap.peer_view();
        members.values().any(|member| {
            let contact_in_view = view.nodes.get(&member.id).map(|node| node.contact);
            contact_in_view == Some(Contact::Reported)
                && self.contact(member, now) == Contact::Direct
        })
    }

    /// Classifies a member as recently heard from directly, alive only according to other nodes, or gone. A suspect
    /// member is never in direct contact.
    fn contact(&self, member: &Member, now: Instant) -> Contact {
        let period = self.gossip.timing().probe_period;
        let size = self.membership.members.len();
        let is_recent = |at| now.duration_since(at) <= direct_contact_window(period, size);

        match member.status {
            MemberStatus::Alive if self.gossip.last_heard(member.id).is_some_and(is_recent) => {
                Contact::Direct
            }
            MemberStatus::Alive | MemberStatus::Suspect => Contact::Reported,
            MemberStatus::Failed | MemberStatus::Left => Contact::Remembered,
        }
    }

    /// Converts a gossip member, with the bootstrap summary that it advertises, into an entry of bootstrap's view.
    fn describe_peer(&self, member: &Member, now: Instant) -> PeerViewEntry {
        // In the summary, `named` is a digest of the member's explicit list of founders, `attestation` says whether its
        // server has data, and `knowledge` is a digest of its replicated bootstrap state.
        let summary = member.founding;
        PeerViewEntry {
            founder: Founder {
                id: member.id,
                name: member.name.clone(),
                addr: member.addr,
                endpoints: member.endpoints.clone(),
            },
            zone: zone_of(&member.tags),
            role: member.role,
            contact: self.contact(member, now),
            expect: member.expect.map(NonZeroU16::get),
            named: summary.named,
            cluster_id: summary.cluster_id,
            attestation: summary.attestation,
            knowledge: summary.knowledge,
        }
    }

    /// Returns the seeds from which no agent has responded, excluding the addresses of members and of nodes removed
    /// with `forget`. By default, seeds of the other IP address family are excluded too, because a dual-stack DNS name
    /// lists each server twice.
    fn unresponsive_seeds(&self) -> Seeds {
        let own_addr = self.gossip.me().addr();
        let mut unresponsive = Seeds::new();
        for (addr, listing) in self.discovery.seeds() {
            let is_awaited = self.seed_wait.both_families || addr.is_ipv4() == own_addr.is_ipv4();
            // `has_answered` is also true for this node's own address, and for an agent of another cluster.
            if is_awaited && !self.gossip.has_answered(*addr) {
                unresponsive.insert(*addr, listing.clone());
            }
        }
        if unresponsive.is_empty() {
            return unresponsive;
        }

        for member in self.membership.members.values() {
            unresponsive.remove(&member.addr);
        }
        for last in self.forgotten.values() {
            unresponsive.remove(&last.addr);
        }
        unresponsive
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
    if member.role != Role::Server {
        return false;
    }

    if member.status == MemberStatus::Left {
        member.founding.has_voted
    } else {
        member.founding.may_vote
    }
}

/// Returns a node's `zone` tag, which is used to spread initial cluster members across zones.
pub fn zone_of(tags: &Tags) -> Option<String> {
    tags.iter()
        .find(|(key, _)| key.as_str() == "zone")
        .map(|(_, zone)| zone.clone())
}
