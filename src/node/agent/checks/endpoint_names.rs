//! Resolves the host names in this agent's endpoints, so that the others can give their addresses in DNS.

use std::{collections::BTreeSet, net::IpAddr, time::Duration};

use chronik_core::view::{endpoint_ips, own_check::CHECK_INTERVAL};
use futures_util::future::join_all;
use tokio::{
    net::lookup_host,
    time::{sleep, timeout},
};

use crate::handle::Handle;

/// The longest time for which a slow resolver delays the start.
const START_WAIT: Duration = Duration::from_secs(1);

/// Resolves the names before the agent gossips, so that a restart does not withdraw their addresses.
pub(crate) async fn resolve_once(handle: &Handle) {
    timeout(START_WAIT, resolve_all(handle)).await.ok();

    let snapshot = handle.snapshot();
    let resolved = handle.channels.resolved_names.borrow();
    for (endpoint, address) in snapshot.myself().iter().flat_map(|me| &me.endpoints) {
        if endpoint_ips::host_name(address).is_some_and(|name| !resolved.contains_key(name)) {
            tracing::warn!(
                %endpoint, address,
                "the host of the endpoint cannot be resolved yet, so the agents' DNS has only its SRV record: \
                 start that host, or correct --endpoint"
            );
        }
    }
}

/// Follows the names as closely as a check does, because a restarted container may have another address.
pub(crate) async fn keep_resolving(handle: Handle) -> ! {
    let mut changes = handle.channels.endpoint_checks.subscribe();
    loop {
        let has_names = resolve_all(&handle).await;

        // Every reload passes through the checks. The handle keeps the channel open.
        if !has_names {
            changes.changed().await.ok();
        }
        sleep(CHECK_INTERVAL).await;
    }
}

/// Returns true if any endpoint has a name.
async fn resolve_all(handle: &Handle) -> bool {
    let Some(me) = handle.snapshot().myself().cloned() else {
        return false;
    };
    let names: BTreeSet<_> = me
        .endpoints
        .values()
        .filter_map(|endpoint| endpoint_ips::host_name(endpoint))
        .collect();

    let resolved = &handle.channels.resolved_names;
    resolved.send_modify(|resolved| resolved.retain(|name, _| names.contains(name.as_str())));

    join_all(names.iter().map(|name| resolve(name, me.addr.ip(), handle))).await;
    !names.is_empty()
}

async fn resolve(name: &str, own: IpAddr, handle: &Handle) {
    let found: Vec<_> = match lookup_host((name, 0)).await {
        Ok(addrs) => addrs.map(|addr| addr.ip()).collect(),
        Err(error) => {
            tracing::debug!(name, %error, "the host of an endpoint cannot be resolved");
            Vec::new()
        }
    };

    let resolved = &handle.channels.resolved_names;
    let previous = resolved.borrow().get(name).copied();
    let chosen = endpoint_ips::choose(&found, previous, own);
    if chosen == previous {
        return;
    }

    // The last address of a stopped container may belong to another by now.
    resolved.send_modify(|resolved| {
        resolved.remove(name);
        resolved.extend(chosen.map(|ip| (name.to_owned(), ip)));
    });
    handle.channels.refresh.notify_one();
}
