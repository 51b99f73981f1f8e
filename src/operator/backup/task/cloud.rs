//! Asks the providers which hosts and volumes still exist.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, OnceLock},
};

use chronik_providers::Discover;
use chronik_rules::disaster_recovery::{Census, RecordedMember, instance_of};

use crate::{
    config::{Config, DEFAULT_GOSSIP_PORT},
    snapshot::Snapshot,
};

type Connected = Vec<(&'static str, Box<dyn Discover>)>;

/// The providers of `--retry-join` and `--join`, each with its name. Most agents never need them.
pub(super) struct Providers {
    config: Arc<Config>,
    connected: OnceLock<Connected>,
}

impl Providers {
    pub(super) fn new(config: &Arc<Config>) -> Self {
        Self {
            config: config.clone(),
            connected: OnceLock::new(),
        }
    }

    fn all(&self) -> Result<&Connected, String> {
        if let Some(connected) = self.connected.get() {
            return Ok(connected);
        }

        let mut connected = Vec::new();
        for spec in &self.config.retry_join {
            let provider = spec
                .connect(DEFAULT_GOSSIP_PORT)
                .map_err(|error| error.to_string())?;
            connected.push((spec.provider(), provider));
        }
        Ok(self.connected.get_or_init(|| connected))
    }

    /// Returns each provider whose name is the prefix of any of `instances` (`PROVIDER:ID`), with those ids. It does
    /// not ask whether they exist. Returns none at all if any provider cannot be set up.
    fn owners(&self, instances: &[String]) -> Vec<(&'static str, &dyn Discover, Vec<String>)> {
        let Ok(providers) = self.all() else {
            return Vec::new();
        };

        let mut owners = Vec::new();
        for (name, provider) in providers {
            let ids: Vec<_> = instances
                .iter()
                .filter_map(|instance| instance_id(instance, name))
                .collect();
            if !ids.is_empty() {
                owners.push((*name, &**provider, ids));
            }
        }
        owners
    }

    /// Returns the volumes that are attached to each of `instances`, which are named `PROVIDER:ID`. The instances of a
    /// provider that fails are left out.
    pub(super) async fn volumes(&self, instances: &[String]) -> BTreeMap<String, Vec<String>> {
        let mut volumes = BTreeMap::new();
        for (name, provider, ids) in self.owners(instances) {
            match provider.volumes(&ids).await {
                Ok(found) => {
                    for (id, attached) in found {
                        volumes.insert(format!("{name}:{id}"), attached);
                    }
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot record the members' volumes, which an automatic recovery needs");
                }
            }
        }
        volumes
    }

    /// Asks the cloud what is left of the `absent` members, and which of its hosts have no live agent.
    pub(super) async fn census(&self, absent: &[RecordedMember], snapshot: &Snapshot) -> Census {
        let running = self.find_running(absent).await;
        let remains = self.find_remains(absent).await;
        let silent = self.find_silent(snapshot).await;
        Census {
            remains,
            running,
            silent,
        }
    }

    /// Returns the instances of `members` that are running.
    async fn find_running(&self, members: &[RecordedMember]) -> BTreeSet<String> {
        let instances: Vec<_> = members
            .iter()
            .filter_map(|member| member.instance.clone())
            .collect();

        let mut running = BTreeSet::new();
        for (name, provider, ids) in self.owners(&instances) {
            // If a cloud cannot be asked, its instances do not count as running. They do not count as gone either,
            // which only `find_remains` can establish.
            let Ok(running_ids) = provider.running(&ids).await else {
                continue;
            };
            for id in running_ids {
                running.insert(format!("{name}:{id}"));
            }
        }
        running
    }

    /// Describes what is left of each member's instance and volumes, with `None` for nothing. A member whose volumes
    /// were not recorded, or whose instance has no provider here, is left out. Only `None` proves a member gone.
    async fn find_remains(&self, members: &[RecordedMember]) -> BTreeMap<String, Option<String>> {
        let mut remains = BTreeMap::new();
        for member in members {
            for (name, provider, ids) in self.owners(member.instance.as_slice()) {
                let Some((id, volumes)) = ids.first().zip(member.volumes.as_ref()) else {
                    continue;
                };
                let left = match provider.remains(id, volumes).await {
                    Ok(left) => left,
                    Err(error) => Some(format!("the cloud cannot be asked ({error})")),
                };

                // Several providers may have this name. One that finds nothing left is enough, because `None` needs
                // proof: a provider for another account or region says that it cannot tell.
                let is_gone = left.is_none();
                remains.insert(format!("{name}:{id}"), left);
                if is_gone {
                    break;
                }
            }
        }
        remains
    }

    /// Returns the addresses of the hosts that the providers list, and that have no live agent. Such a host may have
    /// become a member unrecorded, so it prevents an automatic recovery, and so does an error.
    async fn find_silent(&self, snapshot: &Snapshot) -> Result<Vec<String>, String> {
        let mut silent = Vec::new();
        for (name, provider) in self.all()? {
            let hosts = provider
                .inventory()
                .await
                .map_err(|error| format!("the hosts cannot be listed ({error})"))?;

            for addr in &hosts.addrs {
                let instance = hosts
                    .instances
                    .get(addr)
                    .map(|instance| format!("{name}:{}", instance.id));
                let has_agent = snapshot.membership.active().any(|agent| {
                    let is_on_instance =
                        instance.is_some() && instance_of(agent) == instance.as_deref();
                    agent.addr == *addr || is_on_instance
                });
                if !has_agent {
                    silent.push(addr.to_string());
                }
            }
        }
        Ok(silent)
    }
}

/// Returns the id in `PROVIDER:ID`, if the instance belongs to `provider`.
fn instance_id(instance: &str, provider: &str) -> Option<String> {
    let id = instance.strip_prefix(provider)?.strip_prefix(':')?;
    Some(id.to_owned())
}
