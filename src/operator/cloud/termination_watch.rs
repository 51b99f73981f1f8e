//! Asks the cloud about the instances of members that are down, and passes the results to the event loop.
//! [`super::termination`] has the rules.

use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    time::Duration,
};

use chronik_core::{membership::Member, node::NodeId};
use chronik_providers::{Discover, Presence};

use super::{
    inventory,
    termination::{self, CloudMember, InstanceChecks, Terminations},
};
use crate::{
    config::{Config, DEFAULT_GOSSIP_PORT},
    handle::{Handle, live_config::LiveConfig},
    net::own_instance,
    os::clock::now,
    snapshot::Snapshot,
};

/// Interval between evaluations while a member with a known instance is down.
const INTERVAL: Duration = Duration::from_secs(1);

/// The provider that lists this agent's own instance, and that can confirm terminations.
struct OwnCloud {
    /// The provider's spec, with its secrets masked.
    spec: String,
    name: &'static str,
    provider: Box<dyn Discover>,
    /// This agent's instance, as `PROVIDER:ID`.
    instance: String,
    /// See [`inventory::scope`]. Of several agents on a host, only the one with the listed port has a scope.
    scope: Option<String>,
}

impl OwnCloud {
    /// Finds the instance that has one of this host's addresses in the providers' latest results. `unsupported` remembers the
    /// specs that cannot confirm terminations, so that their providers are not created again after every poll.
    fn find(
        config: &Config,
        snapshot: &Snapshot,
        unsupported: &mut BTreeSet<String>,
    ) -> Option<Self> {
        let me = snapshot.about.advertised;
        for spec in &config.retry_join {
            let report = snapshot.discovery.providers.iter().find(|report| {
                let is_candidate =
                    !report.instances.is_empty() && !unsupported.contains(&report.spec);
                is_candidate && report.spec == spec.to_string()
            });
            let Some(report) = report else {
                continue;
            };
            let instance = match own_instance::find(&report.instances, me) {
                Some(instance) if !instance.id.is_empty() => instance,
                Some(_) | None => continue,
            };

            let Ok(provider) = spec.connect(DEFAULT_GOSSIP_PORT) else {
                continue;
            };
            if !inventory::tracks_hosts(config, spec, &*provider) {
                unsupported.insert(report.spec.clone());
                continue;
            }

            let has_listed_port = report.addrs.iter().any(|addr| addr.port() == me.port());
            let scope = if has_listed_port {
                inventory::scope(config, snapshot)
            } else {
                None
            };

            let name = spec.provider();
            return Some(Self {
                spec: report.spec.clone(),
                name,
                provider,
                instance: format!("{name}:{}", instance.id),
                scope,
            });
        }
        None
    }

    fn is_configured(&self, snapshot: &Snapshot) -> bool {
        let mut reports = snapshot.discovery.providers.iter();
        reports.any(|report| report.spec == self.spec)
    }

    /// Adopts the new id of an Azure machine that has moved to another resource group. Its last segment stays the same.
    fn follow_move(mut self, snapshot: &Snapshot) -> Self {
        let last_segment = self.instance.rsplit('/').next();
        let moved = snapshot
            .discovery
            .providers
            .iter()
            .filter(|report| report.spec == self.spec)
            .filter_map(|report| own_instance::find(&report.instances, snapshot.about.advertised))
            .find(|instance| instance.id.rsplit('/').next() == last_segment);

        if let Some(instance) = moved {
            self.instance = format!("{}:{}", self.name, instance.id);
        }
        self
    }

    /// Asks the cloud about `instances`. They and the result have the prefix `PROVIDER:`.
    async fn presence(
        &self,
        instances: &[String],
        config: &Config,
    ) -> Result<BTreeMap<String, Presence>, String> {
        let ids: Vec<_> = instances
            .iter()
            .filter_map(|instance| Some(instance.split_once(':')?.1.to_owned()))
            .collect();
        let mut found = self
            .provider
            .presence(&ids)
            .await
            .map_err(|error| error.message)?;

        // Such a provider sees only its own namespace, so the others must lack the instance too.
        if !self.provider.confirms_termination() {
            let others = config
                .retry_join
                .iter()
                .filter(|spec| spec.provider() == self.name && spec.to_string() != self.spec);
            for spec in others {
                let provider = inventory::connect(config, spec)?;
                let there = provider
                    .presence(&ids)
                    .await
                    .map_err(|error| error.message)?;
                found.extend(
                    there
                        .into_iter()
                        .filter(|(_, presence)| *presence != Presence::Gone),
                );
            }
        }

        Ok(found
            .into_iter()
            .map(|(id, presence)| (format!("{}:{id}", self.name), presence))
            .collect())
    }
}

/// Keeps the published terminations up to date for as long as the agent runs.
pub(crate) async fn watch(handle: Handle, configuration: LiveConfig) -> Infallible {
    let mut checks = InstanceChecks::default();
    let mut cloud: Option<OwnCloud> = None;
    let mut unsupported = BTreeSet::new();
    let mut discovery_index = 0;
    let mut was_failing = false;

    loop {
        let snapshot = handle.snapshot();
        if snapshot.discovery.index != discovery_index {
            discovery_index = snapshot.discovery.index;
            // A process never moves to another instance. The instance that was found is therefore kept while its
            // provider is configured, even if the provider no longer lists it. Only its id can change, when an Azure
            // machine moves to another resource group (`follow_move`).
            cloud = match cloud {
                Some(cloud) if cloud.is_configured(&snapshot) => Some(cloud.follow_move(&snapshot)),
                Some(_) | None => {
                    OwnCloud::find(&configuration.now().config, &snapshot, &mut unsupported)
                }
            };
        }

        let missing_voters = handle.voter_list().missing_instances;
        checks.is_urgent = !missing_voters.is_empty();
        let members = cloud_members(&snapshot, missing_voters);
        let due = checks.due(&members, snapshot.about.id, now());
        // The waits below must not keep an old snapshot in memory.
        drop(snapshot);

        if !due.is_empty()
            && let Some(cloud) = &cloud
        {
            let config = configuration.now().config.clone();
            let response = cloud.presence(&due, &config).await;
            if !was_failing && let Err(error) = &response {
                tracing::warn!(
                    error,
                    "cannot ask the cloud whether a member's instance is terminated"
                );
            }
            was_failing = response.is_err();
            for instance in checks.record(due, response.as_ref().ok(), now()) {
                tracing::info!(
                    instance,
                    "the cloud confirms that the instance is terminated"
                );
            }
        }

        let terminations = Terminations {
            instance: cloud.as_ref().map(|cloud| cloud.instance.clone()),
            scope: cloud.as_ref().and_then(|cloud| cloud.scope.clone()),
            confirmations: checks.confirmations(),
            members: termination::terminated(&members),
        };
        handle
            .operator
            .cloud
            .state
            .update(|state| state.terminations = terminations);
        // The first poll's result is read at once: a voter that dies before it has named its instance leaves no trace.
        if cloud.is_some() || !members.is_empty() || !checks.is_idle() {
            tokio::time::sleep(INTERVAL).await;
        }

        // With nothing to check or to expire, wait for a new discovery result or a member that is down.
        let is_in_doubt =
            |member: &Member| !member.status.is_active() && CloudMember::of(member).is_some();
        let has_work = |snapshot: &Snapshot| {
            snapshot.discovery.index != discovery_index
                || snapshot.membership.members.values().any(is_in_doubt)
                || !handle.voter_list().missing_instances.is_empty()
        };
        // The wait fails only once the agent has stopped, which leaves nothing to do.
        if checks.is_idle() && handle.wait_for(has_work).await.is_err() {
            return std::future::pending().await;
        }
    }
}

/// Returns the members whose instances are known from gossip, or from the stored hosts of the `missing_voters`.
fn cloud_members(
    snapshot: &Snapshot,
    missing_voters: BTreeMap<NodeId, String>,
) -> Vec<CloudMember> {
    let listed = &snapshot.membership.members;
    let mut members: Vec<_> = listed.values().filter_map(CloudMember::of).collect();

    for (id, instance) in missing_voters {
        if listed.get(&id).and_then(CloudMember::of).is_none() {
            members.push(CloudMember::of_forgotten_voter(id, instance));
        }
    }
    members
}
