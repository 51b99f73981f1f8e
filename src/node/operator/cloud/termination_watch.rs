//! Asks the cloud about the instances of members that are down, and passes the results to the event loop.
//! [`chronik_rules::termination`] has the rules.

use std::{collections::BTreeMap, time::Duration};

use chronik_core::{membership::Membership, seats::Departure};
use chronik_os::clock::now;
use chronik_providers::InstanceState;
use chronik_rules::termination::{self, CloudMember, InstanceChecks, Terminations};

use super::{client::CloudClient, inventory};
use crate::{
    config::Config,
    handle::{Handle, live_config::LiveConfig},
    net::own_instance,
    snapshot::Snapshot,
};

/// Interval between evaluations while a member with a known instance is down.
const INTERVAL: Duration = Duration::from_secs(1);

/// This agent's instance, according to a provider that can confirm terminations.
struct OwnInstance {
    /// The provider's spec, with its secrets masked.
    spec: String,
    /// The instance, as `PROVIDER:ID`.
    instance: String,
    /// See [`inventory::scope`]. Of several agents on a host, only the one with the listed port has a scope.
    scope: Option<String>,
}

/// Follows the providers' listings of this host.
#[derive(Default)]
struct OwnInstanceTracker {
    own: Option<OwnInstance>,
    /// The last terminated instance that was taken for this host's. A listing may outlast its confirmation.
    disowned: Option<String>,
    /// Whether each spec can confirm terminations, so that its provider is not created again after every poll.
    is_supported: BTreeMap<String, bool>,
}

impl OwnInstanceTracker {
    /// Returns true if this agent, which evidently runs, names an instance that is confirmed to be terminated.
    fn is_refuted(&self, membership: &Membership) -> bool {
        self.own.as_ref().is_some_and(|own| {
            Departure::of_instance(&own.instance, membership) == Some(Departure::Terminated)
        })
    }

    /// Gives up such an instance, which can only be the last owner of this host's address.
    fn disown_if_refuted(&mut self, membership: &Membership) {
        if self.is_refuted(membership) {
            self.disowned = self.own.take().map(|own| own.instance);
            tracing::info!(
                instance = self.disowned,
                "the instance that was listed at this host's address has ended; waiting until this one is listed"
            );
        }
    }

    /// Takes the instance from the latest listing that has this host, because an earlier one may still have shown the
    /// address's last owner. A host that is no longer listed keeps its instance while that provider is configured.
    async fn update(&mut self, config: &Config, snapshot: &Snapshot) {
        let reports = &snapshot.discovery.providers;
        let is_configured = |spec: &String| reports.iter().any(|report| report.spec == *spec);
        self.is_supported.retain(|spec, _| is_configured(spec));
        self.own.take_if(|own| !is_configured(&own.spec));

        let me = snapshot.about.advertised;
        for spec in &config.retry_join {
            let Some(report) = reports.iter().find(|it| it.spec == spec.to_string()) else {
                continue;
            };
            let instance = match own_instance::find(&report.instances, me) {
                Some(listed) if !listed.id.is_empty() => {
                    format!("{}:{}", report.provider, listed.id)
                }
                Some(_) | None => continue,
            };
            if self.own.as_ref().is_some_and(|it| it.instance == instance) {
                return;
            }
            if self.disowned.as_ref() == Some(&instance) {
                continue;
            }

            let is_supported = self
                .is_supported
                .entry(report.spec.clone())
                .or_insert_with(|| inventory::require_tracking(config, spec).is_ok());
            if !*is_supported {
                continue;
            }

            let has_listed_port = report.addrs.iter().any(|addr| addr.port() == me.port());
            let scope = if has_listed_port {
                inventory::scope(config, snapshot).await
            } else {
                None
            };
            self.own = Some(OwnInstance {
                spec: report.spec.clone(),
                instance,
                scope,
            });
            return;
        }
    }
}

/// Returns the evidence in the cloud's answer about an instance.
fn departure_of(state: InstanceState) -> Option<Departure> {
    match state {
        InstanceState::Terminated => Some(Departure::Terminated),
        InstanceState::Absent => Some(Departure::Vanished),
        InstanceState::ShuttingDown => Some(Departure::ShuttingDown),
        InstanceState::Running | InstanceState::Exists | InstanceState::Unknown => None,
    }
}

/// Keeps the published terminations up to date for as long as the agent runs.
pub(crate) async fn watch(handle: Handle, configuration: LiveConfig) -> ! {
    let mut checks = InstanceChecks::default();
    let mut tracker = OwnInstanceTracker::default();
    let mut client = CloudClient::new(&configuration.now().config);
    let mut discovery_index = 0;
    let mut was_failing = false;

    loop {
        let snapshot = handle.snapshot();
        if snapshot.discovery.index != discovery_index {
            discovery_index = snapshot.discovery.index;
            let config = configuration.now().config.clone();
            tracker.update(&config, &snapshot).await;
        }
        tracker.disown_if_refuted(&snapshot.membership);
        let own = tracker.own.as_ref();

        let hosts = &snapshot.roster.hosts;
        checks.is_urgent = hosts.has_missing_voter(&snapshot.membership);
        let members = CloudMember::all(&snapshot.membership, hosts);
        let due = checks.due(&members, snapshot.about.id, now());
        // The waits below must not keep an old snapshot in memory.
        drop(snapshot);

        if !due.is_empty() && own.is_some() {
            let config = configuration.now().config.clone();
            if !client.is_for(&config) {
                client = CloudClient::new(&config);
            }

            let found = client.states(&due).await;
            if !was_failing && let Some(error) = &found.error {
                tracing::warn!(
                    error,
                    "cannot ask the cloud whether a member's instance is terminated"
                );
            }
            was_failing = found.error.is_some();

            // One region that fails must not delay the answers of the others.
            let has_answer = !was_failing || !found.states.is_empty();
            let states = found.states.into_iter();
            let departures = states
                .filter_map(|(instance, state)| Some((instance, departure_of(state)?)))
                .collect();
            for instance in checks.record(due, has_answer.then_some(&departures), now()) {
                tracing::info!(
                    instance,
                    "the cloud confirms that the instance is terminated"
                );
            }
        }

        let terminations = Terminations {
            instance: own.map(|own| own.instance.clone()),
            scope: own.and_then(|own| own.scope.clone()),
            confirmations: checks.confirmations(),
            members: termination::terminated(&members),
        };
        handle
            .operator
            .cloud
            .state
            .update(|state| state.terminations = terminations);
        // The first poll's result is read at once: a voter that dies before it has named its instance leaves no trace.
        if own.is_some() || !members.is_empty() || !checks.is_idle() {
            tokio::time::sleep(INTERVAL).await;
        }

        // With nothing to check or to expire, wait for a new discovery result or an instance in doubt.
        let has_work = |snapshot: &Snapshot| {
            snapshot.discovery.index != discovery_index
                || termination::has_doubt(&snapshot.membership, &snapshot.roster.hosts)
                || tracker.is_refuted(&snapshot.membership)
        };
        // The wait fails only once the agent has stopped, which leaves nothing to do.
        if checks.is_idle() && handle.wait_for(has_work).await.is_err() {
            std::future::pending::<!>().await;
        }
    }
}
