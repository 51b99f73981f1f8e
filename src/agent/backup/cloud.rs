//! Asks the providers which hosts and volumes still exist.

use std::{collections::BTreeMap, net::SocketAddr};

use chronik_core::{
    disaster_recovery::{Census, RecordedMember},
    membership::Member,
};
use chronik_providers::{Discover, Seeds};

use super::context;
use crate::{
    config::{Config, DEFAULT_GOSSIP_PORT},
    snapshot::Snapshot,
};

/// The providers of `--retry-join` and `--join`, each with its name.
pub(super) struct Providers(Vec<(&'static str, Box<dyn Discover>)>);

impl Providers {
    pub(super) fn connect(config: &Config) -> Result<Self, String> {
        let providers = config.retry_join.iter().map(|spec| {
            Ok((spec.provider(), spec.connect(DEFAULT_GOSSIP_PORT).map_err(|error| error.to_string())?))
        });
        providers.collect::<Result<_, _>>().map(Self)
    }

    /// Updates the members' volumes. Those of an instance that no provider describes stay as they are.
    pub(super) async fn find_volumes(&self, members: &mut [RecordedMember]) {
        for (name, provider) in &self.0 {
            let ids: Vec<_> = members.iter().filter_map(|member| instance_id(member, name)).collect();
            if ids.is_empty() {
                continue;
            }
            let found = provider.volumes(&ids).await.unwrap_or_else(|error| {
                tracing::warn!(%error, "cannot record the members' volumes, which an automatic recovery needs");
                BTreeMap::new()
            });
            for member in &mut *members {
                if let Some(volumes) = instance_id(member, name).and_then(|id| found.get(&id)) {
                    member.volumes = Some(volumes.clone());
                }
            }
        }
    }

    pub(super) async fn census(&self, absent: &[&RecordedMember], snapshot: &Snapshot) -> Census {
        let mut remains = BTreeMap::new();
        for member in absent {
            for (name, provider) in &self.0 {
                let Some((id, volumes)) = instance_id(member, name).zip(member.volumes.as_ref()) else {
                    continue;
                };
                let left = provider.remains(&id, volumes).await;
                let left = left.unwrap_or_else(|error| Some(format!("the cloud cannot be asked ({error})")));
                let is_gone = left.is_none();
                remains.insert(format!("{name}:{id}"), left);
                if is_gone {
                    break;
                }
            }
        }
        Census { remains, silent: self.find_silent(snapshot).await }
    }

    async fn find_silent(&self, snapshot: &Snapshot) -> Result<Vec<String>, String> {
        let mut silent = Vec::new();
        for (name, provider) in &self.0 {
            let Seeds { addrs, instances, .. } = provider
                .inventory()
                .await
                .map_err(|error| format!("the hosts cannot be listed ({error})"))?;
            let has_agent = |addr: &SocketAddr| {
                let instance = instances.get(addr).map(|it| format!("{name}:{}", it.id));
                let is_there = |it: &Member| {
                    it.addr == *addr || instance.is_some() && context::instance(it) == instance.as_ref()
                };
                snapshot.membership.active().any(is_there)
            };
            silent.extend(addrs.iter().filter(|addr| !has_agent(addr)).map(ToString::to_string));
        }
        Ok(silent)
    }
}

fn instance_id(member: &RecordedMember, provider: &str) -> Option<String> {
    Some(member.instance.as_ref()?.strip_prefix(provider)?.strip_prefix(':')?.to_owned())
}
