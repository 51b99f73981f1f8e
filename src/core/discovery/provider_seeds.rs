//! What the polls of one provider have shown so far.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};

use super::listed_host::PlatformHost;

/// Time for which an address is kept while other names resolve but some do not. A name may fail for ever, and a dead
/// address counts towards the server limit.
const KEEP_UNRESOLVED: Duration = Duration::from_mins(10);
/// No earlier address is kept beyond this number of seeds, which is the largest result of a poll.
const MAX_SEEDS: usize = 16_384;
/// An instance that was launched this long before this host is not part of the same start, and has had time to boot.
const CLEARLY_OLDER: Duration = Duration::from_mins(5);

/// The properties of a provider on which rules depend.
#[derive(Debug, Clone, Copy, Default)]
pub struct ProviderTraits {
    /// True if the list is part of the configuration, so that it still names hosts that are gone.
    pub is_fixed: bool,
    /// False if the list may be written by hand, and name only some of the hosts.
    pub finds_all_hosts: bool,
    /// True if a cloud or Kubernetes lists the hosts, so that only its administrators can add one.
    pub is_inventory: bool,
    /// True if all agents share one API quota.
    pub is_rationed: bool,
}

/// How a poll ended.
#[derive(Debug, Clone)]
pub enum PollResult {
    /// The provider lists exactly these addresses.
    Complete(Listing),
    /// The provider lists these addresses, and perhaps others.
    Partial(Listing, Gap),
    /// None of the provider's names exists. It lists no host, but that may be a mistake, so its seeds stay in use.
    Absent,
    Failed,
}

/// The reason why a result is partial.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Gap {
    /// Some names could not be looked up, which may never change.
    Unresolved,
    /// The platform has an outage that hides some of its hosts.
    Outage,
}

/// The hosts that a poll has found.
#[derive(Debug, Clone, Default)]
pub struct Listing {
    /// Distinct addresses, in the provider's order.
    pub addrs: Vec<SocketAddr>,
    /// The hosts at those addresses, as far as the provider describes them.
    pub hosts: BTreeMap<SocketAddr, PlatformHost>,
    /// The addresses of each host that has several.
    pub same_host: Vec<BTreeSet<SocketAddr>>,
    /// The instances that are running, and whose age is known.
    pub running: BTreeMap<SocketAddr, LaunchedInstance>,
    /// The instances that are stopped. Their addresses are not in `addrs`.
    pub stopped: BTreeMap<SocketAddr, LaunchedInstance>,
    /// When this host was launched.
    pub own_launch: Option<SystemTime>,
}

/// An instance that a cloud lists, with the time of its first start.
#[derive(Debug, Clone)]
pub struct LaunchedInstance {
    pub id: String,
    pub launched: SystemTime,
}

/// The seeds of one provider. Pass it the result of each poll.
#[derive(Debug, Clone)]
pub struct ProviderSeeds {
    name: &'static str,
    spec: String,
    traits: ProviderTraits,
    seeds: Vec<KnownSeed>,
    last_poll: LastPoll,
    /// When the last successful poll began.
    answered_at: Option<Instant>,
    /// What the last successful poll lacked.
    gap: Option<Gap>,
    /// The ids of the stopped instances that are clearly older than this host.
    older_stopped: BTreeMap<SocketAddr, String>,
    /// What the last poll that described each seed's host has said.
    hosts: BTreeMap<SocketAddr, PlatformHost>,
    /// All addresses of each seed's host, if it has several.
    same_host: BTreeMap<SocketAddr, Arc<BTreeSet<SocketAddr>>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LastPoll {
    None,
    Listed,
    Absent,
    Failed,
}

#[derive(Debug, Clone)]
pub(super) struct KnownSeed {
    pub(super) addr: SocketAddr,
    /// When the last poll that returned the address began. A result may describe any moment during its poll.
    pub(super) listed_at: Instant,
    /// Since when partial results have lacked the address.
    omitted_since: Option<Instant>,
    /// The id of the running instance at the address, if that is clearly older than this host.
    pub(super) older_instance: Option<String>,
}

impl ProviderSeeds {
    /// Creates the state before the first poll. `name` is only displayed, and `spec` identifies the provider.
    pub fn new(name: &'static str, spec: String, traits: ProviderTraits) -> Self {
        Self {
            name,
            spec,
            traits,
            seeds: Vec::new(),
            last_poll: LastPoll::None,
            answered_at: None,
            gap: None,
            older_stopped: BTreeMap::new(),
            hosts: BTreeMap::new(),
            same_host: BTreeMap::new(),
        }
    }

    /// Continues from the `earlier` state of the same provider, after a reload of the configuration.
    pub fn restore(&mut self, earlier: &Self) {
        *self = Self {
            traits: self.traits,
            ..earlier.clone()
        };
    }

    /// Records the result of the poll that started at `began`.
    pub fn handle_poll(&mut self, result: PollResult, began: Instant) {
        match result {
            PollResult::Complete(listing) => self.record_listing(listing, None, began),
            PollResult::Partial(listing, gap) => self.record_listing(listing, Some(gap), began),
            PollResult::Absent => self.last_poll = LastPoll::Absent,
            PollResult::Failed => self.last_poll = LastPoll::Failed,
        }
    }

    /// Returns the addresses of the last successful poll, followed by the earlier ones that it may have missed.
    pub fn addrs(&self) -> impl Iterator<Item = SocketAddr> {
        self.seeds.iter().map(|seed| seed.addr)
    }

    /// Returns true if the last poll has returned the provider's whole list.
    pub fn is_complete(&self) -> bool {
        self.last_poll == LastPoll::Listed && self.gap.is_none()
    }

    /// Returns true if any poll has succeeded.
    pub fn has_answered(&self) -> bool {
        self.answered_at.is_some()
    }

    /// Returns true if an outage hid some hosts from the last successful poll.
    pub fn has_outage(&self) -> bool {
        self.gap == Some(Gap::Outage)
    }

    pub fn spec(&self) -> &str {
        &self.spec
    }

    pub fn traits(&self) -> ProviderTraits {
        self.traits
    }

    pub(super) fn name(&self) -> &'static str {
        self.name
    }

    pub(super) fn seeds(&self) -> &[KnownSeed] {
        &self.seeds
    }

    pub(super) fn last_poll(&self) -> LastPoll {
        self.last_poll
    }

    pub(super) fn is_failing(&self) -> bool {
        matches!(self.last_poll, LastPoll::Absent | LastPoll::Failed)
    }

    pub(super) fn is_complete_since(&self, since: Instant) -> bool {
        self.is_complete() && self.answered_at >= Some(since)
    }

    pub(super) fn has_failed_lookup(&self) -> bool {
        self.gap == Some(Gap::Unresolved) || (self.has_answered() && self.is_failing())
    }

    pub(super) fn older_stopped(&self) -> &BTreeMap<SocketAddr, String> {
        &self.older_stopped
    }

    pub(super) fn host_at(&self, addr: SocketAddr) -> Option<&PlatformHost> {
        self.hosts.get(&addr)
    }

    pub(super) fn addresses_of(&self, seed: SocketAddr) -> Option<&BTreeSet<SocketAddr>> {
        self.same_host.get(&seed).map(Arc::as_ref)
    }

    fn record_listing(&mut self, listing: Listing, gap: Option<Gap>, began: Instant) {
        let listed = listing.addrs.iter().map(|addr| KnownSeed {
            addr: *addr,
            listed_at: began,
            omitted_since: None,
            older_instance: listing
                .running
                .get(addr)
                .and_then(|instance| listing.id_if_older(instance)),
        });
        let earlier = std::mem::replace(&mut self.seeds, listed.collect());
        if let Some(gap) = gap {
            self.keep_omitted(earlier, gap, began);
        }

        self.older_stopped = listing
            .stopped
            .iter()
            .filter_map(|(addr, instance)| Some((*addr, listing.id_if_older(instance)?)))
            .collect();

        let mut earlier_hosts = std::mem::replace(&mut self.hosts, listing.hosts);
        for omitted in &self.seeds[listing.addrs.len()..] {
            self.hosts.extend(earlier_hosts.remove_entry(&omitted.addr));
        }

        self.same_host.clear();
        for addrs in listing.same_host.into_iter().map(Arc::new) {
            self.same_host
                .extend(addrs.iter().map(|addr| (*addr, addrs.clone())));
        }

        self.last_poll = LastPoll::Listed;
        self.answered_at = Some(began);
        self.gap = gap;
    }

    /// Appends the `earlier` seeds that a partial result lacks, the most recently listed first.
    fn keep_omitted(&mut self, mut earlier: Vec<KnownSeed>, gap: Gap, now: Instant) {
        let listed: BTreeSet<_> = self.addrs().collect();
        earlier.retain(|seed| !listed.contains(&seed.addr));
        earlier.sort_by_key(|seed| Reverse(seed.listed_at));

        for mut seed in earlier {
            let omitted_since = *seed.omitted_since.get_or_insert(now);
            let has_expired = gap == Gap::Unresolved && now >= omitted_since + KEEP_UNRESOLVED;
            if !has_expired && self.seeds.len() < MAX_SEEDS {
                self.seeds.push(seed);
            }
        }
    }
}

impl Listing {
    /// Returns the id of `instance`, if it is clearly older than this host.
    fn id_if_older(&self, instance: &LaunchedInstance) -> Option<String> {
        let head_start = self.own_launch?.duration_since(instance.launched).ok()?;
        (head_start >= CLEARLY_OLDER).then(|| instance.id.clone())
    }
}
