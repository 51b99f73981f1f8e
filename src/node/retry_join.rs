//! Polls the seed providers for as long as the agent runs. The core's `PollSchedule` decides when, and its
//! `ProviderSeeds` what a result means.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use chronik_core::{
    discovery::{
        Gap, LaunchedInstance, Listing, PlatformHost, PollResult, Power, ProviderSeeds,
        ProviderTraits,
    },
    escape::shown,
    node::TagKey,
    poll_schedule::{Poll, PollIntervals, PollOutcome, PollSchedule, PollView},
    seats::Departure,
};
use chronik_os::clock::now;
use chronik_providers::{
    Cadence, Coverage, Discover, DiscoverError, FailureKind, HostState, ListKind, Seeds,
};
use tokio::{
    sync::mpsc,
    time::{sleep, sleep_until},
};

use crate::{
    handle::Handle,
    net::own_instance,
    snapshot::{AgentStartupInfo, ProviderReport, Snapshot},
};

/// Interval at which the schedule is checked while the view is stale. Losing the last contact changes no snapshot index.
const STALE_RECHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The result of one provider poll, sent to the event loop.
#[derive(Debug)]
pub(crate) struct SeedUpdate {
    pub(crate) position: usize,
    pub(crate) report: ProviderReport,
    pub(crate) seeds: Arc<ProviderSeeds>,
}

/// The poller for one seed provider.
pub struct ProviderPoller {
    provider: Box<dyn Discover>,
    position: usize,
    report: ProviderReport,
    seeds: Arc<ProviderSeeds>,
    schedule: PollSchedule,
    /// How the last poll failed; `None` if it succeeded.
    last_failure: Option<FailureKind>,
}

impl std::fmt::Debug for ProviderPoller {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.report.fmt(f)
    }
}

impl ProviderPoller {
    /// Creates a poller that has not polled yet. `spec` is displayed, so it must have its secrets masked. The schedule
    /// also derives from it the group of agents that share the polling. `seed` seeds the jitter, and is not a seed
    /// address.
    pub fn new(
        position: usize,
        name: &'static str,
        spec: String,
        provider: Box<dyn Discover>,
        seed: u64,
    ) -> Self {
        let kind = provider.list_kind();
        let traits = ProviderTraits {
            is_fixed: kind == ListKind::Fixed,
            finds_all_hosts: matches!(kind, ListKind::Generated | ListKind::Instances),
            is_inventory: kind == ListKind::Instances,
            is_rationed: provider.cadence().rationed,
        };
        let seeds = Arc::new(ProviderSeeds::new(name, spec.clone(), traits));

        let schedule = PollSchedule::new(&spec, seed);
        let report = ProviderReport {
            provider: name,
            spec,
            addrs: Vec::new(),
            instances: BTreeMap::new(),
            answered: None,
            took: None,
            warnings: Vec::new(),
            error: None,
            failures: 0,
            polls: 0,
            next: None,
        };
        Self {
            provider,
            position,
            report,
            seeds,
            schedule,
            last_failure: None,
        }
    }

    /// Carries this provider's status over a configuration reload, by copying the entry with the same spec from the
    /// earlier `reports`. The seeds that it found before then stay in use until it responds again.
    pub(crate) fn restore(&mut self, reports: &[ProviderReport], seeds: &[Arc<ProviderSeeds>]) {
        if let Some(known) = reports.iter().find(|known| known.spec == self.report.spec) {
            self.report = known.clone();
        }
        if let Some(known) = seeds.iter().find(|known| known.spec() == self.report.spec) {
            Arc::make_mut(&mut self.seeds).restore(known);
        }
    }

    pub(crate) fn seeds(&self) -> Arc<ProviderSeeds> {
        self.seeds.clone()
    }

    /// Returns the provider's current status.
    pub fn report(&self) -> ProviderReport {
        self.report.clone()
    }

    /// Polls the provider in a loop and sends each result to the event loop, until the agent stops.
    pub(crate) async fn run(mut self, handle: Handle, updates: mpsc::Sender<SeedUpdate>) {
        let about = handle.snapshot().about.clone();
        loop {
            let began = now();
            let answer = if self.schedule.is_settled() {
                self.provider.refresh().await
            } else {
                self.provider.discover().await
            };
            self.record_poll(answer, &about, began, now());
            self.copy_own_tags(&handle);

            if self.wait_for_next_poll(&handle, &updates).await.is_none() {
                return;
            }
        }
    }

    /// Returns the member tags that the spec's `copy_tags` sets.
    pub(crate) fn copied_tag_keys(&self) -> Vec<TagKey> {
        let keys = self.provider.copied_tag_keys();
        keys.iter().filter_map(|key| key.parse().ok()).collect()
    }

    /// Passes this host's cloud tags to the event loop. They stay as they are while the provider does not list the host.
    fn copy_own_tags(&self, handle: &Handle) {
        let keys = self.copied_tag_keys();
        if keys.is_empty() {
            return;
        }

        let advertised = handle.snapshot().about.advertised;
        let instance = own_instance::find(&self.report.instances, advertised);
        let Some(values) = instance.and_then(|own| self.provider.copied_tags(&own.id)) else {
            return;
        };

        handle.channels.cloud_tags.send_if_modified(|tags| {
            let before = tags.clone();
            for key in keys {
                match values.get(key.as_str()) {
                    Some(value) => tags.insert(key, shown(value).into_owned()),
                    None => tags.remove(&key),
                };
            }
            *tags != before
        });
    }

    /// Sends the report to the event loop, and again whenever the time of the next poll changes. Returns at that time,
    /// or with `None` if the agent has stopped.
    async fn wait_for_next_poll(
        &mut self,
        handle: &Handle,
        updates: &mpsc::Sender<SeedUpdate>,
    ) -> Option<()> {
        let mut snapshots = handle.subscribe();
        let mut requests = handle.channels.seed_poll_requested.subscribe();

        loop {
            let snapshot = snapshots.borrow_and_update().clone();
            let is_stale = snapshot.quorum.stale;
            self.update_schedule(&snapshot, *requests.borrow_and_update());
            drop(snapshot);

            // The schedule has had both a poll and a view by now, so it has a time.
            let next = self.schedule.next_poll()?;
            if self.report.next != Some(next) {
                self.report.next = Some(next);
                let update = SeedUpdate {
                    position: self.position,
                    report: self.report(),
                    seeds: self.seeds(),
                };
                updates.send(update).await.ok()?;
            }

            tokio::select! {
                biased;
                () = sleep_until(next.into()) => return Some(()),
                changed = snapshots.changed() => changed.ok()?,
                // Gossip asks for a poll when an unknown node answers at a seed address.
                changed = requests.changed() => changed.ok()?,
                // The view is stale if this agent was paused or hears from no member. Losing the last contact then
                // publishes no snapshot, so a timer is needed.
                () = sleep(STALE_RECHECK_INTERVAL), if is_stale => {}
            }
        }
    }

    /// Passes the cluster's state to the schedule, and the time at which gossip last asked for a poll.
    fn update_schedule(&mut self, snapshot: &Snapshot, requested_at: Option<Instant>) {
        if self.lists_ended_instance(snapshot) {
            self.schedule.handle_outdated_instance();
        }

        let cluster = snapshot.founding.cluster.as_ref();
        let view = PollView {
            me: snapshot.about.id,
            membership: &snapshot.membership,
            quorum: &snapshot.quorum,
            has_cluster: cluster.is_some(),
            is_voter: cluster.is_some_and(|cluster| cluster.has_voter(snapshot.about.id)),
            seeds: &self.report.addrs,
        };
        self.schedule.handle_view(&view, now());

        if let Some(at) = requested_at {
            self.schedule.handle_request(at);
        }
    }

    /// Returns true if the last result has an instance at this host's address whose end the cloud has since confirmed.
    fn lists_ended_instance(&self, snapshot: &Snapshot) -> bool {
        let listed = own_instance::find(&self.report.instances, snapshot.about.advertised);
        listed.is_some_and(|listed| {
            let instance = format!("{}:{}", self.report.provider, listed.id);
            Departure::of_instance(&instance, &snapshot.membership).is_some()
        })
    }

    /// Records the result of a poll. A failed or partial poll keeps the earlier seeds.
    fn record_poll(
        &mut self,
        answer: Result<Seeds, DiscoverError>,
        about: &AgentStartupInfo,
        began: Instant,
        ended: Instant,
    ) {
        self.report.polls += 1;
        self.report.took = Some(ended.duration_since(began));
        // This makes `wait_for_next_poll` send the new report.
        self.report.next = None;

        let result = poll_result(self.report.provider, &answer, about);
        Arc::make_mut(&mut self.seeds).handle_poll(result, began);
        let outcome = match answer {
            Ok(mut seeds) => {
                seeds
                    .warnings
                    .extend(self.copy_tags_warning(&seeds, about.advertised));
                self.record_seeds(seeds, ended)
            }
            Err(error) => self.record_failure(error),
        };

        let Cadence {
            floor,
            settled,
            rationed,
        } = self.provider.cadence();
        let intervals = PollIntervals {
            floor,
            settled,
            is_rationed: rationed,
        };
        self.schedule.handle_poll(Poll {
            intervals,
            outcome,
            is_unlisted: self.is_unlisted(about.advertised),
            began,
            ended,
        });
    }

    fn copy_tags_warning(&self, seeds: &Seeds, advertised: SocketAddr) -> Option<String> {
        let has_no_source = !self.copied_tag_keys().is_empty()
            && own_instance::find(&seeds.instances, advertised).is_none();
        let warning = "copy_tags copies nothing while the spec does not list this host: \
                       unless the host has just started, make the spec match it, or use --tag";
        has_no_source.then(|| warning.to_owned())
    }

    /// Returns true if the provider lists instances, but not this host.
    fn is_unlisted(&self, advertised: SocketAddr) -> bool {
        self.provider.list_kind() == ListKind::Instances
            && !self.report.addrs.contains(&advertised)
            && own_instance::find(&self.report.instances, advertised).is_none()
    }

    /// Stores and logs the result of a successful poll, and clears the failures.
    fn record_seeds(&mut self, seeds: Seeds, now: Instant) -> PollOutcome {
        let Seeds {
            valid_for,
            warnings,
            instances,
            ..
        } = seeds;
        let addrs: Vec<_> = self.seeds.addrs().collect();
        self.log_seeds(&addrs, &warnings);

        self.report.addrs = addrs;
        self.report.instances = instances;
        self.report.warnings = warnings;
        self.report.answered = Some(now);
        self.report.error = None;
        self.report.failures = 0;
        self.last_failure = None;
        PollOutcome::Listed { valid_for }
    }

    fn record_failure(&mut self, error: DiscoverError) -> PollOutcome {
        self.log_failure(&error);
        self.last_failure = Some(error.kind);
        self.report.failures = self.report.failures.saturating_add(1);
        self.report.error = Some(error.message);

        if error.kind == FailureKind::Throttled {
            PollOutcome::Throttled
        } else {
            PollOutcome::Failed
        }
    }

    /// Logs the result of a successful poll, unless it repeats the previous one.
    fn log_seeds(&self, addrs: &[SocketAddr], warnings: &[String]) {
        let provider = self.report.provider;
        let spec = &self.report.spec;

        let last_poll_succeeded = self.report.answered.is_some() && self.report.error.is_none();
        if !last_poll_succeeded || self.report.addrs != addrs {
            tracing::info!(provider, spec, ?addrs, count = addrs.len(), "seeds");
            if addrs.is_empty() {
                tracing::warn!(
                    provider,
                    spec,
                    "a discovery provider finds no host, not even this one: if this persists, check --retry-join"
                );
            }
        }

        if self.report.warnings != warnings {
            for warning in warnings {
                tracing::warn!(
                    provider,
                    spec,
                    warning,
                    "the seed addresses from a discovery provider are incomplete: \
                     see the `warning` field for the fix"
                );
            }
        }
    }

    /// Logs a kind of failure once, not at every poll. The message may differ each time, by a request id.
    fn log_failure(&self, error: &DiscoverError) {
        let provider = self.report.provider;
        let spec = &self.report.spec;
        let message = &error.message;

        if self.last_failure == Some(error.kind) {
            tracing::debug!(provider, spec, message, "the provider still fails");
        } else {
            tracing::warn!(
                provider,
                spec,
                error = message,
                "the provider failed; the agent continues with the addresses it already knows"
            );
        }
    }
}

/// Converts a provider's answer to the core's type.
fn poll_result(
    provider: &str,
    answer: &Result<Seeds, DiscoverError>,
    about: &AgentStartupInfo,
) -> PollResult {
    let lookup = match answer {
        Ok(lookup) => lookup,
        Err(error) if error.kind == FailureKind::Absent => return PollResult::Absent,
        Err(_) => return PollResult::Failed,
    };

    let listing = listing(provider, lookup, about);
    match lookup.coverage {
        Coverage::Complete => PollResult::Complete(listing),
        Coverage::Unresolved => PollResult::Partial(listing, Gap::Unresolved),
        Coverage::Outage => PollResult::Partial(listing, Gap::Outage),
    }
}

fn listing(provider: &str, lookup: &Seeds, about: &AgentStartupInfo) -> Listing {
    let instances = &lookup.instances;
    let mut running = BTreeMap::new();
    for (addr, instance) in instances {
        if let Some(&launched) = lookup.launched.get(addr) {
            let id = instance.id.clone();
            running.insert(*addr, LaunchedInstance { id, launched });
        }
    }

    // A host that the cloud does not list yet is hardly older than its agent.
    let own = own_instance::find(instances, about.advertised)
        .and_then(|own| running.values().find(|instance| instance.id == own.id));
    let own_launch = own.map_or(about.started.wall, |own| own.launched);

    let stopped = lookup.stopped.clone().into_iter();
    let stopped = stopped.map(|(addr, (id, launched))| (addr, LaunchedInstance { id, launched }));

    Listing {
        addrs: lookup.addrs.clone(),
        hosts: platform_hosts(provider, lookup),
        same_host: same_host(lookup),
        running,
        stopped: stopped.collect(),
        own_launch: Some(own_launch),
    }
}

/// Returns the addresses of each host that has several. Another port on the same host is another agent's.
fn same_host(lookup: &Seeds) -> Vec<BTreeSet<SocketAddr>> {
    let mut by_instance = BTreeMap::<_, BTreeSet<_>>::new();
    for (addr, instance) in &lookup.instances {
        if !instance.id.is_empty() {
            let addrs = by_instance.entry((&instance.id, addr.port())).or_default();
            addrs.insert(*addr);
        }
    }

    let of_instances = by_instance.into_values().filter(|addrs| addrs.len() > 1);
    of_instances.chain(lookup.same_host.clone()).collect()
}

fn platform_hosts(provider: &str, lookup: &Seeds) -> BTreeMap<SocketAddr, PlatformHost> {
    let mut hosts = BTreeMap::new();
    for (addr, listed) in &lookup.instances {
        // An address that several instances have identifies none.
        if listed.id.is_empty() {
            continue;
        }

        let power = match HostState::of(provider, &listed.state) {
            HostState::Running => Power::On,
            HostState::Unknown => Power::Unknown,
            HostState::NotRunning | HostState::Terminated => Power::Off,
        };
        let instance = format!("{provider}:{}", listed.id);
        hosts.insert(*addr, PlatformHost { instance, power });
    }
    hosts
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use chronik_providers::{Instance, Spec};

    use super::*;
    use crate::http::fixture;

    fn static_poller() -> ProviderPoller {
        let spec = Spec::parse("10.0.0.2").unwrap();
        ProviderPoller::new(
            0,
            "static",
            spec.to_string(),
            spec.connect(7946).unwrap(),
            0,
        )
    }

    fn addr(host: u8) -> SocketAddr {
        ([10, 0, 0, host], 7946).into()
    }

    fn lookup(hosts: &[u8], coverage: Coverage) -> Seeds {
        Seeds {
            addrs: hosts.iter().copied().map(addr).collect(),
            coverage,
            ..Seeds::default()
        }
    }

    #[test]
    fn report_counts_polls_and_keeps_the_seeds_until_a_complete_result() {
        let about = fixture::snapshot(1).about;
        let failure = || {
            Err(DiscoverError {
                provider: "dns",
                kind: FailureKind::Unavailable,
                message: "no answer".to_owned(),
            })
        };
        let mut poller = static_poller();

        let polls = [
            (Ok(lookup(&[2], Coverage::Complete)), vec![2], 0),
            (failure(), vec![2], 1),
            (failure(), vec![2], 2),
            (Ok(lookup(&[3], Coverage::Outage)), vec![3, 2], 0),
            (Ok(lookup(&[3], Coverage::Complete)), vec![3], 0),
        ];
        for (count, (answer, hosts, failures)) in (1..).zip(polls) {
            poller.record_poll(answer, &about, now(), now());

            let report = poller.report();
            assert_eq!(report.polls, count);
            assert_eq!(report.addrs, Vec::from_iter(hosts.into_iter().map(addr)));
            assert_eq!(report.failures, failures, "poll {count}");
            assert_eq!(report.error.is_some(), failures > 0, "poll {count}");
        }
    }

    #[test]
    fn only_a_confirmed_absence_is_evidence_about_hosts() {
        let about = fixture::snapshot(1).about;
        let result = |kind| {
            let error = DiscoverError {
                provider: "dns",
                kind,
                message: String::new(),
            };
            poll_result("dns", &Err(error), &about)
        };

        assert!(matches!(result(FailureKind::Absent), PollResult::Absent));
        assert!(matches!(
            result(FailureKind::Unavailable),
            PollResult::Failed
        ));
    }

    #[test]
    fn launch_of_this_host_is_that_of_its_instance_or_else_the_agents_start() {
        let about = fixture::snapshot(1).about;
        let launched = |host: u8| SystemTime::UNIX_EPOCH + Duration::from_secs(host.into());

        // This agent advertises the address of host 1.
        for (hosts, expected) in [([0, 1], launched(1)), ([2, 3], about.started.wall)] {
            let mut found = lookup(&hosts, Coverage::Complete);
            for host in hosts {
                let instance = Instance {
                    id: format!("i-{host}"),
                    ..Instance::default()
                };
                found.instances.insert(addr(host), instance);
                found.launched.insert(addr(host), launched(host));
            }

            assert_eq!(
                listing("aws", &found, &about).own_launch,
                Some(expected),
                "{hosts:?}"
            );
        }
    }
}
