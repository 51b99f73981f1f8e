//! Runs the tasks that poll the seed providers. A configuration reload restarts them, which triggers an immediate poll.

use std::net::SocketAddr;

use chronik_providers::{Reach, SpecError};
use rand::{Rng as _, rngs::StdRng};
use tokio::{sync::mpsc, task::JoinSet};

use crate::{
    config::{Config, DEFAULT_GOSSIP_PORT},
    handle::{Handle, live_config::LiveConfig},
    net::advertise,
    retry_join::{ProviderPoller, Update},
};

/// Creates a poller for each configured seed provider. `bound` is the gossip socket's address.
pub(super) fn create_pollers(
    config: &Config,
    bound: SocketAddr,
    rng: &mut StdRng,
) -> Result<Vec<ProviderPoller>, SpecError> {
    let poller = |(position, spec): (usize, &chronik_providers::Spec)| {
        let provider = spec.connect_within(Reach::of(bound), DEFAULT_GOSSIP_PORT)?;
        Ok(ProviderPoller::new(
            position,
            spec.provider(),
            spec.to_string(),
            provider,
            rng.next_u64(),
        ))
    };
    config.retry_join.iter().enumerate().map(poller).collect()
}

/// Returns the address families that the gossip socket reaches, if it is bound now. On an IPv6-only host, they differ from
/// those of `--bind`.
pub(super) fn reach(config: &Config) -> Reach {
    let interfaces = advertise::interfaces().unwrap_or_default();
    Reach::of(advertise::bound_for(config.bind, &interfaces))
}

/// Polls all seed providers until the agent stops.
pub(super) async fn poll_providers(
    mut pollers: Vec<ProviderPoller>,
    mut rng: StdRng,
    mut configuration: LiveConfig,
    handle: Handle,
    updates: mpsc::Sender<Update>,
) {
    let mut readings = configuration.now().readings;
    loop {
        let mut tasks = JoinSet::new();
        for poller in pollers.drain(..) {
            tasks.spawn(poller.run(handle.clone(), updates.clone()));
        }
        let mut next = loop {
            tokio::select! {
                Some(_) = tasks.join_next() => return,
                () = configuration.wait_for_reload(readings) => {}
            }
            let now = configuration.now();
            readings = now.readings;
            match create_pollers(&now.config, handle.snapshot().about.bound, &mut rng) {
                Ok(next) => break next,
                // Unlikely: the reload validated these specs a moment ago.
                Err(error) => {
                    tracing::error!(
                        "cannot reload the seed providers; keeping the current ones: {error}"
                    )
                }
            }
        };
        tasks.shutdown().await;
        let known = handle.snapshot().discovery.clone();
        next.iter_mut()
            .for_each(|poller| poller.restore_report(&known.providers));
        if handle
            .set_providers(next.iter().map(ProviderPoller::report).collect())
            .await
            .is_err()
        {
            return;
        }
        pollers = next;
    }
}
