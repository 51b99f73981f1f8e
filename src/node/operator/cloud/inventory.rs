//! Asks the platform for all its hosts when the state machine needs proof that most voters are gone.

use std::sync::Arc;

use chronik_core::{
    membership::datacenter,
    seats::{Inventory, InventoryRequest, digest},
};
use chronik_providers::{InstanceState, Spec};

use super::client::CloudClient;
use crate::{
    config::Config,
    handle::{Handle, live_config::LiveConfig},
    snapshot::Snapshot,
};

/// Answers the state machine's requests for as long as the agent runs. It repeats one that has failed.
pub(super) async fn serve(handle: Handle, configuration: LiveConfig) -> ! {
    let cloud = &handle.operator.cloud;
    let mut requests = cloud.inventory_request.subscribe();

    while requests.changed().await.is_ok() {
        let latest = requests.borrow_and_update().clone();
        let Some(request) = &*latest else {
            continue;
        };

        match take(&configuration.now().config, request).await {
            Ok(inventory) => {
                cloud
                    .state
                    .update(|state| state.inventory = Some(inventory));
            }
            Err(error) => {
                tracing::warn!(
                    error,
                    "cannot start a new list of voters yet: the hosts cannot be listed"
                );
                cloud
                    .state
                    .update(|state| state.failed_inventory = Some(request.number));
            }
        }
    }
    std::future::pending().await
}

/// Returns a digest of where this agent looks for hosts. Returns `None` if it does not replace voters, or if some of its
/// seeds come from a source that cannot list every host.
pub(super) async fn scope(config: &Config, snapshot: &Snapshot) -> Option<String> {
    if !config.replace_voters {
        return None;
    }

    let mut places = Vec::new();
    for spec in &config.retry_join {
        require_tracking(config, spec).ok()?;
        let implied = spec.connect(config.seed_port()).ok()?.implied_place().await;
        places.push(match implied {
            Some(place) => format!("{spec} in {place}"),
            None => spec.to_string(),
        });
    }
    places.sort();

    // A spec without a region means the host's own, which is also its default datacenter.
    let me = snapshot.membership.members.get(&snapshot.about.id)?;
    places.extend(datacenter::of(&me.tags).map(str::to_owned));
    Some(digest(&places.join("\n")))
}

/// Fails unless the provider of `spec` can tell this agent that a host is gone. A deleted pod counts only in a cluster
/// without a server, because its volume may hold a server's data.
pub(super) fn require_tracking(config: &Config, spec: &Spec) -> Result<(), String> {
    let provider = spec
        .connect(config.seed_port())
        .map_err(|error| error.to_string())?;

    let tracks_pods = spec.provider() == "k8s" && config.replace_voters;
    if tracks_pods || provider.confirms_termination() {
        return Ok(());
    }
    Err(format!(
        "provider={} cannot confirm that a host is gone",
        spec.provider()
    ))
}

/// Uses new providers, so that no answer comes from a cache.
async fn take(config: &Arc<Config>, request: &InventoryRequest) -> Result<Inventory, String> {
    for spec in &config.retry_join {
        require_tracking(config, spec)?;
    }
    let client = CloudClient::new(config);
    let mut inventory = Inventory {
        number: request.number,
        ..Inventory::default()
    };

    let found = client.states(&request.instances).await;
    if let Some(error) = found.error {
        return Err(error);
    }
    for (instance, state) in found.states {
        match state {
            InstanceState::Terminated => inventory.terminated.insert(instance),
            InstanceState::Running | InstanceState::Exists | InstanceState::ShuttingDown => {
                inventory.existing.insert(instance)
            }
            InstanceState::Unknown | InstanceState::Absent => continue,
        };
    }

    for (addr, instance) in client.hosts().await? {
        let instance = instance.ok_or_else(|| format!("the instance at {addr} is unknown"))?;
        inventory.hosts.entry(instance).or_default().insert(addr);
    }
    Ok(inventory)
}
