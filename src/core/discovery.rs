//! Interprets the providers' polls: which addresses are seeds, how current they are, and whether they are all.
//!
//! The caller passes each [`PollResult`] to that provider's [`ProviderSeeds`], and then all of those to the machine.
//! A failed or partial lookup is never evidence that a host is gone.

mod anchors;
mod listed_host;
mod provider_seeds;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::Arc,
    time::Instant,
};

pub(crate) use self::listed_host::ListedHost;
use self::provider_seeds::LastPoll;
pub use self::{
    listed_host::{PlatformHost, Power},
    provider_seeds::{Gap, LaunchedInstance, Listing, PollResult, ProviderSeeds, ProviderTraits},
};
use crate::{
    bootstrap::{SeedCoverage, SeedListing},
    gossip::SeedListings,
    poll_schedule,
};

/// The seed addresses returned by discovery providers, each with its providers and the time it was first listed.
pub(crate) type Seeds = BTreeMap<SocketAddr, SeedListing>;

/// The seeds of all providers together.
#[derive(Debug, Default)]
pub(crate) struct Discovery {
    /// Empty if the caller sets the seeds directly.
    providers: Vec<Arc<ProviderSeeds>>,
    seeds: Seeds,
    /// The stopped instances that are clearly older than this host. They are no seeds, but may hold a cluster's data.
    stopped: Seeds,
    /// True while a provider has yet to return its first result.
    has_unheard_provider: bool,
}

impl Discovery {
    /// Replaces the state of all providers, given in the configured order.
    pub(crate) fn set_providers(&mut self, providers: &[Arc<ProviderSeeds>], now: Instant) {
        let mut seeds = Vec::new();
        let mut stopped = Vec::new();
        for (number, provider) in (1..).zip(providers) {
            let name = provider.name();
            let label = format!("provider {name}, number {number} of `chronik-agent discovery`");
            let label = Arc::<str>::from(label);
            seeds.extend(provider.addrs().map(|addr| (addr, label.clone())));
            stopped.extend(
                provider
                    .older_stopped()
                    .keys()
                    .map(|addr| (*addr, label.clone())),
            );
        }
        self.seeds = relist(&self.seeds, seeds.into_iter(), now);
        self.stopped = relist(&self.stopped, stopped.into_iter(), now);

        self.providers = providers.to_vec();
        self.has_unheard_provider = providers.iter().any(|provider| !provider.has_answered());
    }

    /// Replaces the seeds with a complete list of addresses, each with its provider's label.
    pub(crate) fn set_seeds(
        &mut self,
        seeds: impl Iterator<Item = (SocketAddr, Arc<str>)>,
        now: Instant,
    ) {
        self.providers.clear();
        self.seeds = relist(&self.seeds, seeds, now);
    }

    pub(crate) fn set_unheard_provider(&mut self, is_unheard: bool) {
        self.has_unheard_provider = is_unheard;
    }

    pub(crate) fn has_unheard_provider(&self) -> bool {
        self.has_unheard_provider
    }

    pub(crate) fn seeds(&self) -> &Seeds {
        &self.seeds
    }

    pub(crate) fn stopped(&self) -> &Seeds {
        &self.stopped
    }

    /// Returns the listed addresses, if the last poll of every provider shows that it lists no others.
    pub(crate) fn complete_seeds(&self) -> Option<BTreeSet<SocketAddr>> {
        if self.providers.is_empty() {
            return (!self.has_unheard_provider).then(|| self.seeds.keys().copied().collect());
        }

        let mut listed = BTreeSet::new();
        for provider in &self.providers {
            if provider.is_complete() {
                listed.extend(provider.addrs());
            } else if provider.last_poll() != LastPoll::Absent {
                return None;
            }
        }
        Some(listed)
    }

    /// Describes the host at the seed `addr`. Of several providers, one that does not call it stopped counts.
    pub(crate) fn host_at(&self, addr: SocketAddr) -> ListedHost<'_> {
        let hosts = self.providers.iter().filter_map(|it| it.host_at(addr));
        ListedHost {
            addr,
            host: hosts.min_by_key(|host| host.power),
            addrs: self.providers.iter().find_map(|it| it.addresses_of(addr)),
        }
    }

    /// Returns `seed`, and the other listed addresses of its host.
    pub(crate) fn addresses_of(&self, seed: SocketAddr) -> impl Iterator<Item = SocketAddr> {
        let listed = self
            .providers
            .iter()
            .filter_map(move |it| it.addresses_of(seed));
        listed.flatten().copied().chain([seed])
    }

    /// Returns true if `seed` is part of the configuration, so that it stays after its host has gone.
    pub(crate) fn is_fixed(&self, seed: SocketAddr) -> bool {
        let mut fixed = self.providers.iter().filter(|it| it.traits().is_fixed);
        self.providers.is_empty() || fixed.any(|provider| provider.addrs().any(|addr| addr == seed))
    }

    pub(crate) fn has_only_fixed_lists(&self) -> bool {
        self.providers.iter().all(|it| it.traits().is_fixed)
    }

    pub(crate) fn has_inventory(&self) -> bool {
        self.providers
            .iter()
            .any(|provider| provider.traits().is_inventory)
    }

    /// Returns true if every provider has returned its whole list in a poll that began at `since` or later.
    pub(crate) fn is_complete_since(&self, since: Instant) -> bool {
        self.providers
            .iter()
            .all(|provider| provider.is_complete_since(since))
    }

    pub(crate) fn coverage(&self) -> SeedCoverage {
        let mut coverage = SeedCoverage::default();
        for provider in &self.providers {
            coverage.has_outage |= provider.has_outage();
            coverage.has_failed_lookup |= provider.has_failed_lookup();
        }
        coverage
    }

    /// Returns the addresses and ids of the instances that are clearly older than this host, and that are stopped or
    /// unreachable at all their addresses.
    pub(crate) fn older_instances(
        &self,
        is_unreachable: impl Fn(SocketAddr) -> bool,
    ) -> BTreeMap<SocketAddr, String> {
        let mut unreachable = BTreeMap::new();
        let mut reached = BTreeSet::new();
        for seed in self.providers.iter().flat_map(|provider| provider.seeds()) {
            let Some(id) = &seed.older_instance else {
                continue;
            };
            if is_unreachable(seed.addr) {
                unreachable.insert(seed.addr, id.clone());
            } else {
                reached.insert(id);
            }
        }

        unreachable.retain(|_, id| !reached.contains(&*id));
        for provider in &self.providers {
            unreachable.extend(provider.older_stopped().clone());
        }
        unreachable
    }

    /// Returns the gossip tag that names the providers whose polling the agents share, and which of them are failing.
    pub(crate) fn announcement(&self) -> Option<String> {
        let providers = self.providers.iter();
        let shared = providers.filter(|provider| provider.traits().is_rationed);
        poll_schedule::announcement(shared.map(|provider| (provider.spec(), provider.is_failing())))
    }
}

/// Returns the listings of `seeds`. An address that is already `known` keeps the time at which it was first listed.
fn relist(
    known: &Seeds,
    seeds: impl Iterator<Item = (SocketAddr, Arc<str>)>,
    now: Instant,
) -> Seeds {
    let mut listed = Seeds::new();
    // Most seeds have one provider. Sharing its set saves several megabytes per copy of a large list.
    let mut only_provider = Arc::new(BTreeSet::new());

    for (addr, label) in seeds {
        if let Some(listing) = listed.get_mut(&addr) {
            Arc::make_mut(&mut listing.by).insert(label);
            continue;
        }

        if !only_provider.contains(&label) {
            only_provider = Arc::new(BTreeSet::from([label]));
        }
        let since = known.get(&addr).map_or(now, |known| known.since);
        let by = only_provider.clone();
        listed.insert(addr, SeedListing { since, by });
    }
    listed
}

/// Returns how current each seed is. Gossip uses those times to tell whether a listing is about the node that is at an
/// address now, or about an earlier one.
pub fn listings(providers: &[Arc<ProviderSeeds>]) -> SeedListings {
    let mut listings = SeedListings::default();
    for provider in providers {
        for seed in provider.seeds() {
            let latest = listings
                .listed_at
                .entry(seed.addr)
                .or_insert(seed.listed_at);
            *latest = seed.listed_at.max(*latest);
        }

        // A provider that has yet to answer may still list this node's cluster, whatever its kind.
        listings.finds_all_hosts |= provider.traits().finds_all_hosts || !provider.has_answered();
    }
    listings
}

#[cfg(test)]
mod tests;
