//! Finds out which hosts and volumes of a cluster still exist.

use std::collections::{BTreeMap, BTreeSet};

use chronik_providers::InstanceState;
use chronik_rules::disaster_recovery::{Census, RecordedMember, instance_of};

use crate::{operator::cloud::client::CloudClient, snapshot::Snapshot};

/// Asks the cloud what is left of the `absent` members, and which of its hosts have no live agent.
pub(super) async fn take(
    cloud: &CloudClient,
    absent: &[RecordedMember],
    snapshot: &Snapshot,
) -> Census {
    let running = find_running(cloud, absent).await;
    let remains = find_remains(cloud, absent).await;
    let silent = find_silent(cloud, snapshot).await;
    Census {
        remains,
        running,
        silent,
    }
}

/// Returns the instances of `members` that are running. If a cloud cannot be asked, its instances do not count as
/// running. They do not count as gone either, which only [`find_remains`] can establish.
async fn find_running(cloud: &CloudClient, members: &[RecordedMember]) -> BTreeSet<String> {
    let instances = Vec::from_iter(members.iter().filter_map(|it| it.instance.clone()));

    let mut states = cloud.states(&instances).await.states;
    states.retain(|_, state| *state == InstanceState::Running);
    states.into_keys().collect()
}

/// Describes what is left of each member's instance and volumes, with `None` for nothing. A member whose volumes were
/// not recorded, or whose instance has no provider here, is left out. Only `None` proves a member gone.
async fn find_remains(
    cloud: &CloudClient,
    members: &[RecordedMember],
) -> BTreeMap<String, Option<String>> {
    let mut remains = BTreeMap::new();
    for member in members {
        if let Some(instance) = &member.instance
            && let Some(volumes) = &member.volumes
            && let Some(left) = cloud.remains(instance, volumes).await
        {
            remains.insert(instance.clone(), left);
        }
    }
    remains
}

/// Returns the addresses of the hosts that the providers list, and that have no live agent. Such a host may have become
/// a member unrecorded, so it prevents an automatic recovery, and so does an error.
async fn find_silent(cloud: &CloudClient, snapshot: &Snapshot) -> Result<Vec<String>, String> {
    let hosts = cloud.hosts().await;
    let hosts = hosts.map_err(|error| format!("the hosts cannot be listed ({error})"))?;

    let mut silent = Vec::new();
    for (addr, instance) in hosts {
        let has_agent = snapshot.membership.active().any(|agent| {
            let is_on_instance = instance.is_some() && instance_of(agent) == instance.as_deref();
            agent.addr == addr || is_on_instance
        });
        if !has_agent {
            silent.push(addr.to_string());
        }
    }
    Ok(silent)
}
