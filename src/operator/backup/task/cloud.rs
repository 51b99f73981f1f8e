//! Asks the providers which hosts and volumes still exist.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::{Arc, OnceLock},
};

use chronik_core::{
    disaster_recovery::{Census, RecordedMember, instance_of},
    membership::Member,
};
use chronik_providers::{Discover, Seeds};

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
        let providers = self.config.retry_join.iter().map(|spec| {
            Ok((
                spec.provider(),
                spec.connect(DEFAULT_GOSSIP_PORT)
                    .map_err(|error| error.to_string())?,
            ))
        });
        providers
            .collect::<Result<_, _>>()
            .map(|connected| self.connected.get_or_init(|| connected))
    }

    /// Returns each provider that has any of `instances`, with their ids.
    fn owners(&self, instances: &[String]) -> Vec<(&'static str, &dyn Discover, Vec<String>)> {
        let owners = self.all().into_iter().flatten().map(|(name, provider)| {
            (
                *name,
                &**provider,
                Vec::from_iter(instances.iter().filter_map(|it| instance_id(it, name))),
            )
        });
        owners.filter(|(.., ids)| !ids.is_empty()).collect()
    }

    pub(super) async fn volumes(&self, instances: &[String]) -> BTreeMap<String, Vec<String>> {
        let mut volumes = BTreeMap::new();
        for (name, provider, ids) in self.owners(instances) {
            match provider.volumes(&ids).await {
                Ok(found) => volumes.extend(
                    found
                        .into_iter()
                        .map(|(id, it)| (format!("{name}:{id}"), it)),
                ),
                Err(error) => {
                    tracing::warn!(%error, "cannot record the members' volumes, which an automatic recovery needs");
                }
            }
        }
        volumes
    }

    pub(super) async fn census(&self, absent: &[RecordedMember], snapshot: &Snapshot) -> Census {
        let (mut remains, mut running) = (BTreeMap::new(), BTreeSet::new());
        let instances: Vec<_> = absent
            .iter()
            .filter_map(|member| member.instance.clone())
            .collect();
        for (name, provider, ids) in self.owners(&instances) {
            // A cloud that cannot be asked leaves the members unaccounted for, which the plan says.
            running.extend(
                provider
                    .running(&ids)
                    .await
                    .into_iter()
                    .flatten()
                    .map(|id| format!("{name}:{id}")),
            );
        }
        for member in absent {
            for (name, provider, ids) in self.owners(member.instance.as_slice()) {
                let Some((id, volumes)) = ids.first().zip(member.volumes.as_ref()) else {
                    continue;
                };
                let left = provider.remains(id, volumes).await;
                let left = left
                    .unwrap_or_else(|error| Some(format!("the cloud cannot be asked ({error})")));
                let is_gone = left.is_none();
                remains.insert(format!("{name}:{id}"), left);
                if is_gone {
                    break;
                }
            }
        }
        Census {
            remains,
            running,
            silent: self.find_silent(snapshot).await,
        }
    }

    async fn find_silent(&self, snapshot: &Snapshot) -> Result<Vec<String>, String> {
        let mut silent = Vec::new();
        for (name, provider) in self.all()? {
            let Seeds {
                addrs, instances, ..
            } = provider
                .inventory()
                .await
                .map_err(|error| format!("the hosts cannot be listed ({error})"))?;
            let has_agent = |addr: &SocketAddr| {
                let instance = instances.get(addr).map(|it| format!("{name}:{}", it.id));
                let is_there = |it: &Member| {
                    it.addr == *addr || instance.is_some() && instance_of(it) == instance.as_deref()
                };
                snapshot.membership.active().any(is_there)
            };
            silent.extend(
                addrs
                    .iter()
                    .filter(|addr| !has_agent(addr))
                    .map(ToString::to_string),
            );
        }
        Ok(silent)
    }
}

fn instance_id(instance: &str, provider: &str) -> Option<String> {
    Some(
        instance
            .strip_prefix(provider)?
            .strip_prefix(':')?
            .to_owned(),
    )
}
