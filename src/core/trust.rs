//! Decides which members may act in the cluster if gossip has no key.
//!
//! Gossip admits every agent, and every agent may read. Only a trusted one may found the cluster, take a seat, be offered
//! to clients or send events. No other module knows this rule: the member list that they all read shows an untrusted
//! member as an observer that announces nothing.
//!
//! With a cloud or Kubernetes provider, the providers' lists are the credential. Other seeds may name only some of the
//! hosts, so without such a provider, private addresses and this host's own networks are trusted too.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::{Duration, Instant},
};

use ipnet::IpNet;

use crate::{
    bootstrap::{Cluster, PeerTable},
    discovery::Discovery,
    gossip::{FRESH_LISTING, Gossip},
    membership::{
        BootstrapSummary, Member, Metadata, ReservedTag, drift,
        standing::{self, Standing},
    },
    node::{Endpoints, NodeId, Role},
};

/// Number of newcomers that an agent vouches for. An agent that has missed one polls for itself.
const MAX_VOUCHED: usize = 20;
/// Number of ignored members that an agent names.
const MAX_REFUSED: usize = 8;
/// Number of departed members that stay trusted.
const MAX_DEPARTED: usize = 1_024;
/// Time after a member's arrival by which a provider would have listed it. EC2 can be 30 s late.
const LISTING_DELAY: Duration = Duration::from_secs(45);

/// What an agent trusts besides its providers' lists.
#[derive(Debug, Clone, Default)]
pub struct TrustSettings {
    /// The networks of `--trust-network`.
    pub named_networks: Vec<IpNet>,
    /// The networks of this host's interfaces.
    pub own_networks: Vec<IpNet>,
    /// The members that the agent trusted in its previous run, most recent first.
    pub remembered: Vec<NodeId>,
}

/// What shows that this agent, or some members, may belong to another deployment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Findings {
    /// A member that ignores this agent.
    pub ignored_by: Option<NodeId>,
    /// The members that share no seed with this agent.
    pub unrelated: Vec<NodeId>,
}

/// The parts of the agent's state that show whether a member belongs to the deployment.
#[derive(Clone, Copy)]
pub(crate) struct Credentials<'a> {
    pub(crate) gossip: &'a Gossip,
    pub(crate) discovery: &'a Discovery,
    pub(crate) peers: &'a PeerTable,
    pub(crate) cluster: Option<&'a Cluster>,
    /// True if this agent has `--bootstrap-expect` or `--founders`.
    pub(crate) may_found: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Trusted,
    Remembered,
    /// It is not trusted, but no provider has been asked since it arrived.
    Unverified,
    Refused,
    /// It is refused, and has been a member for too long to be listed late.
    Outsider,
}

impl Verdict {
    fn is_trusted(self) -> bool {
        matches!(self, Self::Trusted | Self::Remembered)
    }

    fn is_refused(self) -> bool {
        matches!(self, Self::Refused | Self::Outsider)
    }
}

#[derive(Debug, Clone, Copy)]
struct Entry {
    arrived_at: Instant,
    verdict: Verdict,
}

/// The trust in each member. A member that has been trusted stays so, which lets the cluster outlast a provider's outage.
#[derive(Debug)]
pub(crate) struct Trust {
    settings: TrustSettings,
    entries: BTreeMap<NodeId, Entry>,
    /// The remembered members that this run has not seen.
    unseen: BTreeSet<NodeId>,
    departed: VecDeque<NodeId>,
    /// The value of [`ReservedTag::Vouched`] of each trusted member that has one.
    vouchers: BTreeMap<NodeId, String>,
    /// The latest members that this agent has found in its providers' lists.
    vouched: VecDeque<NodeId>,
    /// The live members that are refused, and that do more than read.
    refused: BTreeSet<NodeId>,
    /// True if a verdict may have changed without a change of its member.
    needs_review: bool,
}

impl Trust {
    pub(crate) fn new(settings: TrustSettings) -> Self {
        Self {
            unseen: settings.remembered.iter().copied().collect(),
            settings,
            entries: BTreeMap::new(),
            departed: VecDeque::new(),
            vouchers: BTreeMap::new(),
            vouched: VecDeque::new(),
            refused: BTreeSet::new(),
            needs_review: false,
        }
    }

    pub(crate) fn trusts(&self, id: NodeId) -> bool {
        match self.entries.get(&id) {
            Some(entry) => entry.verdict.is_trusted(),
            None => self.unseen.contains(&id) || self.departed.contains(&id),
        }
    }

    /// Judges a member that gossip has added or changed, and returns it as the rest of the agent must see it.
    pub(crate) fn admit(
        &mut self,
        mut member: Member,
        credentials: Credentials<'_>,
        now: Instant,
    ) -> Member {
        let verdict = self.judge(&member, credentials, now);
        if verdict.is_trusted() {
            self.record_voucher(&member);
        }
        if verdict.is_refused() && has_claims(&member) && member.status.is_active() {
            self.refused.insert(member.id);
        } else {
            self.refused.remove(&member.id);
        }

        let standing = match (verdict, has_claims(&member)) {
            (Verdict::Trusted, _) | (Verdict::Remembered, false) => return member,
            (Verdict::Remembered, true) => Standing::Remembered,
            (_, false) => Standing::Reader,
            (_, true) if verdict.is_refused() && standing::publishes(&member) => Standing::Silenced,
            (_, true) => Standing::Ignored,
        };
        let mut metadata = if verdict.is_trusted() {
            Metadata::clone(&member)
        } else {
            silence(&member, verdict, credentials)
        };
        ReservedTag::Trust.write(&mut metadata.tags, Some(standing.word()));
        member.metadata = Arc::new(metadata);
        member
    }

    pub(crate) fn remove(&mut self, id: NodeId) {
        if self.entries.contains_key(&id) && self.trusts(id) {
            self.departed.truncate(MAX_DEPARTED - 1);
            self.departed.push_front(id);
        }
        self.entries.remove(&id);
        self.vouchers.remove(&id);
        self.refused.remove(&id);
    }

    /// Notes a change of the providers' lists or of the voters.
    pub(crate) fn request_review(&mut self) {
        self.needs_review = true;
    }

    /// Returns the `members` whose verdict has changed since a review was requested. Pass each to [`Self::admit`] again.
    pub(crate) fn review<'a>(
        &mut self,
        members: impl Iterator<Item = &'a Member>,
        credentials: Credentials<'_>,
        now: Instant,
    ) -> Vec<NodeId> {
        let mut changed = Vec::new();
        if !std::mem::take(&mut self.needs_review) {
            return changed;
        }

        for member in members {
            if let Some(before) = self.entries.get(&member.id).map(|entry| entry.verdict)
                && self.judge(member, credentials, now) != before
            {
                changed.push(member.id);
            }
        }
        changed
    }

    /// Returns the value of [`ReservedTag::Vouched`], by which the agents that rarely poll learn of newcomers.
    pub(crate) fn vouched(&self) -> Option<String> {
        standing::id_list(self.vouched.iter().copied())
    }

    /// Returns the value of [`ReservedTag::Refused`], from which an ignored member learns why nothing happens.
    pub(crate) fn refused(&self) -> Option<String> {
        let mut ids = standing::id_list(self.refused.iter().copied().take(MAX_REFUSED))?;
        if self.refused.len() > MAX_REFUSED {
            ids.push_str(standing::AND_MORE);
        }
        Some(ids)
    }

    /// Returns the trusted members, whether they are up or down, and then those that only earlier runs have seen.
    pub(crate) fn to_store(&self) -> Vec<NodeId> {
        let entries = self.entries.iter();
        let trusted = entries.filter(|(_, entry)| entry.verdict.is_trusted());
        let remembered = self.settings.remembered.iter();
        let unseen = remembered.filter(|id| self.unseen.contains(id));

        // A fleet is not known at once, so only what exceeds the remembered number is dropped.
        let limit = self
            .settings
            .remembered
            .len()
            .max(self.entries.len() + MAX_DEPARTED);
        let ids = trusted.map(|(id, _)| id).chain(unseen);
        ids.copied().take(limit).collect()
    }

    /// Returns true if this agent would not trust its own host, according to the complete lists of its providers.
    pub(crate) fn omits_own_host(&self, credentials: Credentials<'_>) -> bool {
        let me = credentials.gossip.me();
        if self.trusts_address(me.addr().ip(), credentials) || credentials.names_voter(me.id) {
            return false;
        }

        let seeds = credentials.discovery.complete_seeds();
        seeds.is_some_and(|seeds| !seeds.iter().any(|seed| credentials.gossip.is_own(*seed)))
    }

    fn judge(&mut self, member: &Member, credentials: Credentials<'_>, now: Instant) -> Verdict {
        let id = member.id;
        let was_trusted = self.trusts(id);
        let arrived_at = self.entries.get(&id).map_or(now, |entry| entry.arrived_at);
        let is_listed = credentials.lists(member, arrived_at);

        let verdict = if is_listed || self.trusts_address(member.addr.ip(), credentials) {
            Verdict::Trusted
        } else {
            let is_known = was_trusted || self.is_vouched_for(id) || credentials.names_voter(id);
            match (is_known, credentials.omits(member, arrived_at)) {
                (true, false) => Verdict::Trusted,
                (true, true) => Verdict::Remembered,
                (false, false) => Verdict::Unverified,
                (false, true) if credentials.omits(member, arrived_at + LISTING_DELAY) => {
                    Verdict::Outsider
                }
                (false, true) => Verdict::Refused,
            }
        };

        if is_listed && !was_trusted {
            self.vouched.truncate(MAX_VOUCHED - 1);
            self.vouched.push_front(id);
        }
        let entry = Entry {
            arrived_at,
            verdict,
        };
        self.entries.insert(id, entry);
        self.unseen.remove(&id);
        verdict
    }

    fn trusts_address(&self, ip: IpAddr, credentials: Credentials<'_>) -> bool {
        let ip = ip.to_canonical();
        let is_in = |networks: &[IpNet]| networks.iter().any(|network| network.contains(&ip));

        let is_nearby = is_private(ip) || is_in(&self.settings.own_networks);
        is_in(&self.settings.named_networks)
            || (is_nearby && !credentials.discovery.has_inventory())
    }

    fn is_vouched_for(&self, id: NodeId) -> bool {
        self.vouchers.values().any(|ids| standing::names(ids, id))
    }

    fn record_voucher(&mut self, member: &Member) {
        let ids = ReservedTag::Vouched.of(&member.tags);
        if ids == self.vouchers.get(&member.id).map(String::as_str) {
            return;
        }

        match ids {
            Some(ids) => self.vouchers.insert(member.id, ids.to_owned()),
            None => self.vouchers.remove(&member.id),
        };
        self.needs_review = true;
    }
}

impl Credentials<'_> {
    /// Returns true if a provider lists an address of `member`, and does not mean an earlier holder of that address.
    fn lists(self, member: &Member, arrived_at: Instant) -> bool {
        self.addrs_of(member).any(|addr| {
            let Some(listed_at) = self.gossip.listed_at(addr) else {
                return false;
            };
            let has_other_holder = self.peers.at(addr).iter().any(|id| *id != member.id);
            let is_fresh = arrived_at < listed_at + FRESH_LISTING && !has_other_holder;
            listed_at >= arrived_at || is_fresh
        })
    }

    /// Returns true if the providers' complete lists lack `member`, although it had arrived by then.
    fn omits(self, member: &Member, arrived_at: Instant) -> bool {
        let is_seed = |addr| self.discovery.seeds().contains_key(&addr);
        self.discovery.is_complete_since(arrived_at) && !self.addrs_of(member).any(is_seed)
    }

    /// Returns the advertised address, and the seeds at which `member` has answered, as behind a NAT.
    fn addrs_of(self, member: &Member) -> impl Iterator<Item = SocketAddr> {
        std::iter::once(member.addr).chain(self.gossip.aliases_of(member.id))
    }

    fn names_voter(self, id: NodeId) -> bool {
        self.cluster.is_some_and(|cluster| cluster.has_voter(id))
    }
}

/// Returns true if `member` does more than read.
pub(crate) fn has_claims(member: &Metadata) -> bool {
    member.role == Role::Server || standing::publishes(member)
}

/// Returns the metadata of an untrusted `member`, without whatever other agents would act on.
fn silence(member: &Member, verdict: Verdict, credentials: Credentials<'_>) -> Metadata {
    let mut tags = member.tags.clone();
    tags.retain(|key, _| !ReservedTag::is_internal(key));
    for tag in [
        ReservedTag::Adrift,
        ReservedTag::PendingKey,
        ReservedTag::Seeds,
    ] {
        tag.write(&mut tags, tag.of(&member.tags));
    }

    // It may be a true member that the provider lists late or no longer. Its vote or its cluster must then still
    // prevent a second cluster. A bystander has neither, and nobody waits for it.
    let claimed = member.bootstrap;
    let takes_part = !drift::is_bystander(member);
    let is_server = takes_part && member.role == Role::Server;
    // A live outsider would have announced any cluster that its vote has helped to choose.
    let may_hide_vote = claimed.has_voted && !member.status.is_active();
    let bootstrap = BootstrapSummary {
        cluster_id: claimed
            .cluster_id
            .filter(|_id| takes_part && credentials.may_found),
        replicated_state: claimed.replicated_state,
        may_vote: is_server && claimed.may_vote && (may_hide_vote || verdict != Verdict::Outsider),
        has_voted: is_server && claimed.has_voted,
        ..BootstrapSummary::default()
    };

    Metadata {
        name: member.name.clone(),
        role: Role::Observer,
        expect: None,
        endpoints: Endpoints::new(),
        tags,
        bootstrap,
    }
}

/// Returns true for an address that the internet does not route.
fn is_private(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => {
            // Carrier-grade NAT and some VPNs use 100.64.0.0/10.
            let is_shared = matches!(ip.octets(), [100, 64..128, ..]);
            ip.is_private() || ip.is_loopback() || ip.is_link_local() || is_shared
        }
        IpAddr::V6(ip) => ip.is_unique_local() || ip.is_loopback() || ip.is_unicast_link_local(),
    }
}
