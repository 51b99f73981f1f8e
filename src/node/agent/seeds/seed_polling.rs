//! Runs the tasks that poll the seed providers. A configuration reload restarts them, which triggers an immediate poll.

use std::net::SocketAddr;

use chronik_providers::{Reach, SpecError};
use rand::{Rng as _, rngs::StdRng};
use tokio::{sync::mpsc, task::JoinSet};

use super::cloud_tags;
use crate::{
    config::Config,
    handle::{Handle, live_config::LiveConfig},
    net::advertise::{self, ListenAddrs},
    retry_join::{ProviderPoller, SeedUpdate},
};

/// Creates a poller for each configured seed provider. `bound` is the gossip socket's address.
pub(crate) fn create_pollers(
    config: &Config,
    bound: SocketAddr,
    rng: &mut StdRng,
) -> Result<Vec<ProviderPoller>, SpecError> {
    let mut pollers = Vec::new();
    for (position, spec) in config.retry_join.iter().enumerate() {
        let provider = spec.connect_within(Reach::of(bound), config.seed_port())?;
        pollers.push(ProviderPoller::new(
            position,
            spec.provider(),
            spec.to_string(),
            provider,
            rng.next_u64(),
        ));
    }
    Ok(pollers)
}

/// Returns the address families that the gossip socket reaches, if it is bound now. They may differ from those of
/// `--bind`.
pub(crate) fn reach(config: &Config) -> Reach {
    let interfaces = advertise::interfaces().unwrap_or_default();
    Reach::of(ListenAddrs::of(config, &interfaces).gossip)
}

/// Polls all seed providers until the agent stops.
pub(crate) async fn poll_providers(
    mut pollers: Vec<ProviderPoller>,
    mut rng: StdRng,
    mut configuration: LiveConfig,
    handle: Handle,
    updates: mpsc::Sender<SeedUpdate>,
) {
    let mut load_count = configuration.now().readings;
    loop {
        let mut tasks = JoinSet::new();
        for poller in pollers {
            tasks.spawn(poller.run(handle.clone(), updates.clone()));
        }

        // Let the pollers run until a reload of the configuration provides their replacements. A poller ends only when
        // the agent has stopped.
        pollers = loop {
            tokio::select! {
                Some(_) = tasks.join_next() => return,
                () = configuration.wait_for_reload(load_count) => {}
            }

            let active = configuration.now();
            load_count = active.readings;
            match create_pollers(&active.config, handle.snapshot().about.bound, &mut rng) {
                Ok(replacements) => break replacements,
                // Unlikely: the reload validated these specs a moment ago.
                Err(error) => {
                    tracing::error!(
                        "cannot reload the seed providers; keeping the current ones: {error}"
                    )
                }
            }
        };
        tasks.shutdown().await;
        cloud_tags::drop_unwanted(&pollers, &handle);

        // A provider that the reload has kept also keeps its seeds.
        let discovery = handle.snapshot().discovery.clone();
        for poller in &mut pollers {
            poller.restore(&discovery.providers, &handle.channels.seeds.borrow());
        }
        let reports = pollers.iter().map(ProviderPoller::report).collect();
        if handle.set_providers(reports).await.is_err() {
            return;
        }
    }
}
