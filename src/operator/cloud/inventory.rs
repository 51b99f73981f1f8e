//! Asks the platform for all its hosts when the state machine needs proof that most voters are gone.

use std::convert::Infallible;

use chronik_core::{
    membership::datacenter,
    succession::{Inventory, InventoryRequest, digest},
};
use chronik_providers::{Discover, Presence, Spec};

use crate::{
    config::{Config, DEFAULT_GOSSIP_PORT},
    handle::{Handle, live_config::LiveConfig},
    snapshot::Snapshot,
};

/// Answers the state machine's requests for as long as the agent runs. It repeats one that has failed.
pub(super) async fn serve(handle: Handle, configuration: LiveConfig) -> Infallible {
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

/// Returns true if `provider` can tell this agent that a host is gone. A deleted pod counts only in a cluster without a
/// server, because its volume may hold a server's data.
pub(super) fn tracks_hosts(config: &Config, spec: &Spec, provider: &dyn Discover) -> bool {
    let tracks_pods = spec.provider() == "k8s" && config.flags.replace_voters;
    tracks_pods || provider.confirms_termination()
}

/// Returns a digest of where this agent looks for hosts. Returns `None` if it does not replace voters, or if some of its
/// seeds come from a source that cannot list every host.
pub(super) fn scope(config: &Config, snapshot: &Snapshot) -> Option<String> {
    if !config.flags.replace_voters {
        return None;
    }

    let mut places = Vec::new();
    for spec in &config.retry_join {
        connect(config, spec).ok()?;
        places.push(spec.to_string());
    }
    places.sort();

    // A spec without a region means the host's own, which is also its default datacenter.
    let me = snapshot.membership.members.get(&snapshot.about.id)?;
    places.extend(datacenter::of(&me.tags).map(str::to_owned));
    Some(digest(&places.join("\n")))
}

pub(super) fn connect(config: &Config, spec: &Spec) -> Result<Box<dyn Discover>, String> {
    let provider = spec
        .connect(DEFAULT_GOSSIP_PORT)
        .map_err(|error| error.to_string())?;
    if !tracks_hosts(config, spec, &*provider) {
        return Err(format!(
            "provider={} cannot confirm that a host is gone",
            spec.provider()
        ));
    }
    Ok(provider)
}

async fn take(config: &Config, request: &InventoryRequest) -> Result<Inventory, String> {
    let mut inventory = Inventory {
        number: request.number,
        ..Inventory::default()
    };

    for spec in &config.retry_join {
        let provider = connect(config, spec)?;
        let prefix = format!("{}:", spec.provider());
        look_up(&mut inventory, &*provider, &prefix, &request.instances).await?;

        let hosts = provider.inventory().await.map_err(|error| error.message)?;
        for addr in hosts.addrs {
            let Some(instance) = hosts.instances.get(&addr) else {
                return Err(format!("the instance at {addr} is unknown"));
            };
            let name = format!("{prefix}{}", instance.id);
            inventory.hosts.entry(name).or_default().insert(addr);
        }
    }
    Ok(inventory)
}

/// Records what `provider` says about those `instances` that have its `prefix`.
async fn look_up(
    inventory: &mut Inventory,
    provider: &dyn Discover,
    prefix: &str,
    instances: &[String],
) -> Result<(), String> {
    let ids: Vec<_> = instances
        .iter()
        .filter_map(|instance| instance.strip_prefix(prefix))
        .map(str::to_owned)
        .collect();
    if ids.is_empty() {
        return Ok(());
    }

    let found = provider
        .presence(&ids)
        .await
        .map_err(|error| error.message)?;
    for (id, presence) in found {
        let instance = format!("{prefix}{id}");
        // Kubernetes cannot tell a deleted pod from one in another cluster, so its answer counts as mere absence.
        if presence == Presence::Gone && provider.confirms_termination() {
            inventory.terminated.insert(instance);
        } else if presence == Presence::Exists {
            inventory.existing.insert(instance);
        }
    }
    Ok(())
}
