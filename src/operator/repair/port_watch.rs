//! Checks the ports of the voters whose agents are not in contact, while those are a majority.

use std::{collections::BTreeSet, convert::Infallible, net::SocketAddr, time::Duration};

use chronik_core::survivors::Support;
use futures_util::future::join_all;

use crate::{handle::Handle, os::port_check, servers::EndpointRole};

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The most seeds that are checked, so that a wide provider query does not become a port scan.
const MAX_SEEDS: usize = 64;

pub(crate) async fn watch(handle: Handle) -> Infallible {
    let mut changes = handle.operator.repair.state.subscribe();
    loop {
        refresh(&handle).await;
        tokio::time::sleep(CHECK_INTERVAL).await;

        // An agent that knows its cluster has nothing to do until the event loop names some addresses.
        if handle.snapshot().founding.cluster.is_some() {
            let has_work = changes.wait_for(|state| {
                !state.absent.addresses.is_empty() || !state.absent.unmanaged.listening.is_empty()
            });
            drop(has_work.await);
        }
    }
}

/// Checks the ports now. A request for a recovery calls this, so that it is not judged on an earlier check.
pub(crate) async fn refresh(handle: &Handle) {
    let addresses = addresses(handle);
    let answers = join_all(addresses.iter().map(|address| port_check::connect(address))).await;

    let mut listening = BTreeSet::new();
    for (address, answer) in addresses.into_iter().zip(answers) {
        if answer.is_listening() {
            listening.insert(address);
        }
    }
    handle
        .operator
        .repair
        .state
        .update(|state| state.absent.unmanaged.listening = listening);
}

/// Returns the addresses whose ports must be checked. There are none unless a recovery is possible, from the local data
/// or from the backup store. An agent that knows its cluster checks the addresses that the event loop has named. One
/// that knows no cluster checks the seeds, provided that the store records a cluster with members.
fn addresses(handle: &Handle) -> BTreeSet<String> {
    // The check keeps a recovery from replacing a cluster whose majority still runs without agents.
    let repair = handle.operator.repair.get();
    let store = handle
        .operator
        .backup
        .link
        .as_ref()
        .filter(|link| link.snapshots.is_some());
    if repair.copy.support == Support::None && store.is_none() {
        return BTreeSet::new();
    }
    if handle.snapshot().founding.cluster.is_some() {
        return repair.absent.addresses.clone();
    }

    // This agent knows no cluster, but the store's record may.
    let is_recorded = store.is_some_and(|link| {
        link.state()
            .record
            .as_ref()
            .is_some_and(|record| !record.members.is_empty())
    });
    if is_recorded {
        seed_addresses(handle)
    } else {
        BTreeSet::new()
    }
}

/// Returns the local server's peer port on up to `MAX_SEEDS` seeds that have no live agent. The store's record lists no
/// addresses, so the other servers are assumed to use the same port. The set is empty if that port is unknown.
fn seed_addresses(handle: &Handle) -> BTreeSet<String> {
    let snapshot = handle.snapshot();
    let Some(endpoints) = snapshot.myself().map(|me| &me.endpoints) else {
        return BTreeSet::new();
    };
    let first = endpoints.values().next().map(String::as_str);
    let Some(address) = EndpointRole::Peer.address(endpoints).or(first) else {
        return BTreeSet::new();
    };
    let Some(port) = address
        .rsplit_once(':')
        .and_then(|(_, port)| port.parse::<u16>().ok())
    else {
        return BTreeSet::new();
    };

    let managed: BTreeSet<_> = snapshot
        .membership
        .active()
        .map(|member| member.addr.ip())
        .collect();
    let seeds = snapshot
        .discovery
        .providers
        .iter()
        .flat_map(|report| &report.addrs);
    let unmanaged = seeds.filter(|seed| !managed.contains(&seed.ip()));
    unmanaged
        .take(MAX_SEEDS)
        .map(|seed| SocketAddr::new(seed.ip(), port).to_string())
        .collect()
}
