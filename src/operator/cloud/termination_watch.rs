//! Asks the cloud about the instances of members that are down, and passes the results to the event loop.
//! [`super::termination`] has the rules.

use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    time::Duration,
};

use chronik_core::membership::Member;
use chronik_providers::{Discover, Presence};

use super::termination::{self, CloudMember, InstanceChecks, Terminations};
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
        config.retry_join.iter().find_map(|spec| {
            let reports = snapshot.discovery.providers.iter();
            let mut reports =
                reports.filter(|it| !it.instances.is_empty() && !unsupported.contains(&it.spec));
            let report = reports.find(|it| it.spec == spec.to_string())?;
            let instance =
                own_instance::find(&report.instances, me).filter(|it| !it.id.is_empty())?;
            let provider = spec.connect(DEFAULT_GOSSIP_PORT).ok()?;
            if !provider.confirms_termination() {
                unsupported.insert(report.spec.clone());
                return None;
            }
            let name = spec.provider();
            Some(Self {
                spec: report.spec.clone(),
                name,
                provider,
                instance: format!("{name}:{}", instance.id),
            })
        })
    }

    /// Adopts the new id of an Azure machine that has moved to another resource group. Its last segment stays the same.
    fn follow_move(mut self, snapshot: &Snapshot) -> Self {
        let reports = snapshot
            .discovery
            .providers
            .iter()
            .filter(|report| report.spec == self.spec);
        let mut own = reports
            .filter_map(|report| own_instance::find(&report.instances, snapshot.about.advertised));
        if let Some(instance) =
            own.find(|it| it.id.rsplit('/').next() == self.instance.rsplit('/').next())
        {
            self.instance = format!("{}:{}", self.name, instance.id);
        }
        self
    }

    async fn presence(&self, instances: &[String]) -> Result<BTreeMap<String, Presence>, String> {
        let ids: Vec<_> = instances
            .iter()
            .filter_map(|it| Some(it.split_once(':')?.1.to_owned()))
            .collect();
        let found = self
            .provider
            .presence(&ids)
            .await
            .map_err(|error| error.message)?;
        Ok(found
            .into_iter()
            .map(|(id, presence)| (format!("{}:{id}", self.name), presence))
            .collect())
    }
}

/// Keeps the published terminations up to date for as long as the agent runs.
pub(crate) async fn watch(handle: Handle, configuration: LiveConfig) -> Infallible {
    let (mut checks, mut cloud) = (InstanceChecks::default(), None::<OwnCloud>);
    let (mut discovery_index, mut unsupported, mut was_failing) = (0, BTreeSet::new(), false);
    loop {
        let snapshot = handle.snapshot();
        if std::mem::replace(&mut discovery_index, snapshot.discovery.index) != discovery_index {
            // A process never moves to another instance, so its identity outlasts a removed tag.
            let is_configured = |it: &OwnCloud| {
                snapshot
                    .discovery
                    .providers
                    .iter()
                    .any(|report| report.spec == it.spec)
            };
            cloud = cloud
                .filter(is_configured)
                .map(|cloud| cloud.follow_move(&snapshot))
                .or_else(|| {
                    OwnCloud::find(&configuration.now().config, &snapshot, &mut unsupported)
                });
        }
        let members: Vec<_> = snapshot
            .membership
            .members
            .values()
            .filter_map(CloudMember::of)
            .collect();
        let due = checks.due(&members, snapshot.about.id, now());
        // The waits below must not keep an old snapshot in memory.
        drop(snapshot);
        if let Some(cloud) = cloud.as_ref().filter(|_| !due.is_empty()) {
            let response = cloud.presence(&due).await;
            if let (Err(error), false) = (&response, was_failing) {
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
        let confirmations = checks.confirmations();
        let is_idle = checks.is_idle();
        let instance = cloud.as_ref().map(|cloud| cloud.instance.clone());
        let members = termination::terminated(&members);
        handle.operator.cloud.state.update(|it| {
            it.terminations = Terminations {
                instance,
                confirmations,
                members,
            }
        });
        tokio::time::sleep(INTERVAL).await;
        let is_in_doubt =
            |member: &Member| !member.status.is_active() && CloudMember::of(member).is_some();
        let has_work = |snapshot: &Snapshot| {
            snapshot.discovery.index != discovery_index
                || snapshot.membership.members.values().any(is_in_doubt)
        };
        if is_idle && handle.wait_for(has_work).await.is_err() {
            return std::future::pending().await;
        }
    }
}
