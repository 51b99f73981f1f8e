//! Polls the seed providers for as long as the agent runs: often while the node is alone, rarely once the cluster
//! is healthy, and at once if an unknown node answers at a seed.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    time::{Duration, Instant},
};

use chronik_core::backoff::Backoff;
use chronik_providers::{Cadence, Discover, DiscoverError, FailureKind, Seeds};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use tokio::sync::mpsc;

use crate::{
    handle::Handle,
    os::clock::now,
    snapshot::{ProviderReport, Snapshot},
};

pub use crate::compat::retry_join::*;

/// Lower bound applied to a result's TTL, so that a TTL of 0 does not cause a busy loop.
const MIN_TTL: Duration = Duration::from_secs(5);
/// Maximum polling interval while the node is alone or sees fewer servers than `--bootstrap-expect`.
const MAX_FORMING_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum backoff after failed polls.
const MAX_FAILURE_BACKOFF: Duration = Duration::from_secs(600);

/// The result of one provider poll, sent to the event loop.
#[derive(Debug)]
pub struct Update {
    /// The zero-based index of the provider's `--retry-join` option.
    pub position: usize,
    /// The provider's current status.
    pub report: ProviderReport,
}

/// The poller for one seed provider.
pub struct ProviderPoller {
    provider: Box<dyn Discover>,
    position: usize,
    report: ProviderReport,
    rng: StdRng,
    /// Number of consecutive polls while this node was alone or saw fewer servers than expected.
    forming_polls: u32,
}

impl std::fmt::Debug for ProviderPoller {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.report.fmt(f)
    }
}

/// The cluster conditions that determine how often providers are polled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct PollConditions {
    /// True if this node is alone, sees fewer servers than it expects, or cannot count them for a bootstrap.
    forming: bool,
    /// Number of active members, which all share a provider's rate limit.
    active_members: u32,
}

impl PollConditions {
    fn of(snapshot: &Snapshot) -> Self {
        let active = snapshot.membership.active().count();
        let awaits_full_list = snapshot.founding.cluster.is_none() && snapshot.discovery.is_partial();
        let short = snapshot.quorum.expect.is_some() && (!snapshot.quorum.expect_met || awaits_full_list);
        Self {
            forming: active <= 1 || short,
            active_members: u32::try_from(active.max(1)).unwrap_or(u32::MAX),
        }
    }
}

impl ProviderPoller {
    /// Creates a poller that has not polled yet. `spec` is for display, and must have its secrets masked.
    pub fn new(
        position: usize,
        name: &'static str,
        spec: String,
        provider: Box<dyn Discover>,
        seed: u64,
    ) -> Self {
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
        Self { provider, position, report, rng: StdRng::seed_from_u64(seed), forming_polls: 0 }
    }

    /// Carries this provider's status over a configuration reload, by copying the entry with the same spec from the
    /// earlier `reports`. The seeds that it found before then stay in use until it responds again.
    pub(crate) fn restore_report(&mut self, reports: &[ProviderReport]) {
        if let Some(known) = reports.iter().find(|known| known.spec == self.report.spec) {
            self.report = known.clone();
        }
    }

    /// Returns the provider's current status.
    pub fn report(&self) -> ProviderReport {
        self.report.clone()
    }

    /// Polls the provider in a loop and sends each result to the event loop, until the agent stops.
    pub async fn run(mut self, handle: Handle, updates: mpsc::Sender<Update>) {
        loop {
            let began = now();
            let answer = self.provider.discover().await;
            let conditions = PollConditions::of(&handle.snapshot());
            let wait = self.record_poll(answer, began, now(), conditions);
            let update = Update { position: self.position, report: self.report.clone() };
            if updates.send(update).await.is_err() {
                return;
            }
            tokio::select! {
                () = tokio::time::sleep(wait) => {}
                () = self.wait_for_poll_request(&handle, began), if self.report.error.is_none() => {}
                // Poll early if a healthy node becomes isolated or sees too few servers.
                lost = handle.wait_for(|snapshot| PollConditions::of(snapshot).forming), if !conditions.forming => {
                    if lost.is_err() {
                        return;
                    }
                    self.forming_polls = 0;
                    tokio::time::sleep(self.provider.cadence().floor.min(wait)).await;
                }
            }
        }
    }

    /// Waits until gossip needs a later poll than the one that `began`, and the provider's minimum interval has passed.
    fn wait_for_poll_request(&self, handle: &Handle, began: Instant) -> impl Future<Output = ()> + use<> {
        let mut requested = handle.channels.seed_poll_requested.subscribe();
        let allowed_at = now() + self.provider.cadence().floor;
        async move {
            if requested.wait_for(|at| *at >= Some(began)).await.is_err() {
                std::future::pending::<()>().await;
            }
            tokio::time::sleep_until(allowed_at.into()).await;
        }
    }

    /// Records the result of a poll and returns the delay until the next one. A failed or partial poll keeps the
    /// earlier seeds.
    fn record_poll(
        &mut self,
        answer: Result<Seeds, DiscoverError>,
        began: Instant,
        now: Instant,
        conditions: PollConditions,
    ) -> Duration {
        self.report.polls += 1;
        self.report.took = Some(now.duration_since(began));
        let cadence = self.provider.cadence();
        let wait = match answer {
            Ok(mut seeds) => {
                if ProviderReport::is_partial(&seeds.warnings) {
                    seeds.extend(self.report.addrs.iter().copied());
                }
                let Seeds { addrs, valid_for, warnings, instances } = seeds;
                self.log_seeds(&addrs, &warnings);
                self.report = ProviderReport {
                    addrs,
                    instances,
                    warnings,
                    answered: Some(now),
                    error: None,
                    failures: 0,
                    ..self.report.clone()
                };
                self.delay_after_success(cadence, conditions, valid_for)
            }
            Err(error) => {
                self.log_failure(&error);
                self.report.failures = self.report.failures.saturating_add(1);
                self.report.error = Some(error.message);
                // A throttled API is shared with other clients, so back off twice as fast.
                let steps = if error.kind == FailureKind::Throttled {
                    self.report.failures.saturating_mul(2)
                } else {
                    self.report.failures
                };
                cadence.floor.max(Backoff::new(cadence.floor, MAX_FAILURE_BACKOFF).wait(steps, &mut self.rng))
            }
        };
        self.report.next = Some(now + wait);
        wait
    }

    /// Returns how long to wait after a successful poll of a seed provider. Normally this is the provider's
    /// steady-state interval. While the node is alone or sees too few servers, it polls sooner, with a backoff that
    /// starts at the provider's minimum interval.
    fn delay_after_success(
        &mut self,
        cadence: Cadence,
        conditions: PollConditions,
        valid_for: Option<Duration>,
    ) -> Duration {
        let settled = self.steady_state_delay(cadence, conditions, valid_for);
        if !conditions.forming {
            self.forming_polls = 0;
            return settled;
        }
        self.forming_polls = self.forming_polls.saturating_add(1);
        let backoff = Backoff::new(cadence.floor, MAX_FORMING_INTERVAL);
        backoff.wait(self.forming_polls, &mut self.rng).min(settled).max(cadence.floor)
    }

    fn steady_state_delay(
        &mut self,
        cadence: Cadence,
        conditions: PollConditions,
        valid_for: Option<Duration>,
    ) -> Duration {
        // Each of N members polls once per N intervals on average, so the cluster polls about once per interval.
        let interval = if cadence.rationed {
            cadence.settled.saturating_mul(conditions.active_members)
        } else {
            cadence.settled
        };
        let jittered = interval.mul_f64(self.rng.random_range(0.5..1.5));
        match valid_for {
            Some(valid) if !cadence.rationed => jittered.min(valid.max(MIN_TTL)).max(cadence.floor),
            _ => jittered,
        }
    }

    fn log_seeds(&self, addrs: &[SocketAddr], warnings: &[String]) {
        let (provider, spec) = (self.report.provider, &self.report.spec);
        if self.report.answered.is_none() || self.report.error.is_some() || self.report.addrs != addrs {
            tracing::info!(provider, spec, ?addrs, "seeds");
        }
        if self.report.warnings != warnings {
            for warning in warnings {
                tracing::warn!(
                    provider,
                    spec,
                    warning,
                    "the seed addresses from a discovery provider are incomplete: see the `warning` field for the fix"
                );
            }
        }
    }

    /// Logs a failure once, not at every poll.
    fn log_failure(&self, error: &DiscoverError) {
        let (provider, spec, message) = (self.report.provider, &self.report.spec, &error.message);
        if self.report.error.as_ref() == Some(message) {
            tracing::debug!(provider, spec, message, "the provider still fails");
        } else {
            tracing::info!(
                provider,
                spec,
                error = message,
                "the provider failed; the agent continues with the addresses it already knows"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn waits(spec: &str, valid_for: Option<Duration>, conditions: PollConditions) -> Vec<Duration> {
        let spec: chronik_providers::Spec = chronik_providers::Spec::parse(spec).unwrap();
        let provider = spec.connect(7946).unwrap();
        let cadence = provider.cadence();
        let mut poller = ProviderPoller::new(0, spec.provider(), spec.to_string(), provider, 1);
        (0..1_000).map(|_| poller.delay_after_success(cadence, conditions, valid_for)).collect()
    }

    #[test]
    fn polls_at_least_as_often_while_forming_as_in_steady_state() {
        let conditions = PollConditions { forming: true, active_members: 3 };
        // A static list's steady-state interval is 15 to 45 s, capped by the result's TTL.
        let waits = |valid_for| waits("10.0.0.1", valid_for, conditions);
        assert!(waits(None).iter().all(|wait| *wait <= Duration::from_secs(45)));
        let valid = Duration::from_secs(7);
        assert!(waits(Some(valid)).iter().all(|wait| (Duration::from_secs(1)..=valid).contains(wait)));
    }
}
