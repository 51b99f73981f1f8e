//! Keeps the latest report and the seeds of each provider, and this host's location as they give it.

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc, time::Instant};

use chronik_core::{
    bootstrap::{Reason, WaitCause},
    discovery::{ProviderSeeds, ProviderTraits},
    machine::Machine,
    node::ClusterName,
};

use super::cloud_tags::Location;
use crate::{
    agent::quarantine::copies_name::is_name_of_copies,
    handle::LoopChannels,
    net::own_instance,
    retry_join::{ProviderPoller, SeedUpdate},
    snapshot::{AgentStartupInfo, Discovery, ProviderReport},
};

pub(crate) struct ProviderReports {
    about: Arc<AgentStartupInfo>,
    channels: Arc<LoopChannels>,
    current: Arc<Discovery>,
    location: Location,
}

impl ProviderReports {
    pub(crate) fn new(
        pollers: &[ProviderPoller],
        about: Arc<AgentStartupInfo>,
        channels: Arc<LoopChannels>,
    ) -> Self {
        let seeds = pollers.iter().map(ProviderPoller::seeds).collect();
        channels.seeds.send_replace(seeds);

        // Each run counts its indexes from another base, so that a long poll from before a restart returns at once.
        let current = Arc::new(Discovery {
            index: about.index_base() + 1,
            providers: pollers.iter().map(ProviderPoller::report).collect(),
            other_clusters: BTreeMap::new(),
        });
        Self {
            about,
            channels,
            current,
            location: Location::default(),
        }
    }

    pub(crate) fn current(&self) -> &Arc<Discovery> {
        &self.current
    }

    /// Stores a provider's status. Returns true if it has been polled since its previous status.
    pub(crate) fn update(&mut self, update: SeedUpdate) -> bool {
        let SeedUpdate {
            position,
            report,
            seeds,
        } = update;
        let discovery = Arc::make_mut(&mut self.current);
        let Some(known) = discovery.providers.get_mut(position) else {
            return false;
        };
        // Ignore a late report from a provider that a reload has just replaced.
        if known.spec != report.spec {
            return false;
        }

        let has_polled = known.polls != report.polls;
        *known = report;
        discovery.index += 1;
        self.channels
            .seeds
            .send_modify(|providers| providers[position] = seeds);
        has_polled
    }

    /// Replaces the list of providers. One that stays keeps its seeds, and the traits of a new one come with its first poll.
    pub(crate) fn replace(&mut self, reports: Vec<ProviderReport>) {
        let known = self.channels.seeds.borrow().clone();
        let providers = reports.iter().map(|report| {
            if let Some(kept) = known.iter().find(|seeds| seeds.spec() == report.spec) {
                return kept.clone();
            }
            let traits = ProviderTraits::default();
            ProviderSeeds::new(report.provider, report.spec.clone(), traits).into()
        });
        self.channels.seeds.send_replace(providers.collect());

        let discovery = Arc::make_mut(&mut self.current);
        discovery.providers = reports;
        discovery.index += 1;
    }

    /// Stores the seeds whose agents have another `--cluster`.
    pub(crate) fn update_other_clusters(&mut self, machine: &Machine) {
        let found = other_clusters(machine);
        if found != self.current.other_clusters {
            let discovery = Arc::make_mut(&mut self.current);
            discovery.other_clusters = found;
            discovery.index += 1;
        }
    }

    /// Gossips the zone and the region that the providers report for this host, and keeps them for the next start.
    pub(crate) fn announce_location(&mut self, machine: &mut Machine, now: Instant) {
        if let Some((provider, zone)) = self.own_zone() {
            machine.note_zone(&zone, now);
            self.location.record(provider, &zone);
        }

        let providers = self.channels.seeds.borrow();
        let is_waiting = providers
            .iter()
            .any(|seeds| !seeds.has_answered() || seeds.has_outage());
        let tags = &self.channels.cloud_tags;
        tags.send_if_modified(|tags| self.location.write(tags, is_waiting));
        machine.set_cloud_tags(&tags.borrow(), now);
    }

    /// Returns the zone that a provider reports for this host, and that provider's name.
    fn own_zone(&self) -> Option<(&'static str, String)> {
        self.current.providers.iter().find_map(|report| {
            let instance = own_instance::find(&report.instances, self.about.advertised)?;
            Some((report.provider, instance.zone.clone()?))
        })
    }
}

/// Returns the seeds whose agents have another `--cluster`. An agent in quarantine gossips under a derived name, which
/// says nothing about its flag.
fn other_clusters(machine: &Machine) -> BTreeMap<SocketAddr, ClusterName> {
    let answers = machine.gossip().other_clusters();
    let fault = machine.bootstrap_status().fault.as_ref();
    let is_quarantined = fault
        .and_then(Reason::wait_cause)
        .is_some_and(|cause| WaitCause::is_quarantine(cause.code));
    if answers.is_empty() || is_quarantined {
        return BTreeMap::new();
    }

    let mut found: BTreeMap<_, _> = answers
        .iter()
        .filter(|(_, name)| !is_name_of_copies(name))
        .filter_map(|(seed, name)| Some((*seed, name.parse().ok()?)))
        .collect();

    // A corrected agent joins by itself, and may not be dialled again for a long time.
    for member in machine.membership().active() {
        found.remove(&member.addr);
    }
    found
}
