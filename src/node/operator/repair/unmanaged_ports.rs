//! Checks the ports of the voters whose agents are not in contact, while those are a majority.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    time::Duration,
};

use chronik_core::node::Endpoints;
use chronik_rules::{
    launch::Reply,
    survivors::{Listener, PortCheck, Support, client_port_reply, known_servers},
};
use chronik_servers::{EndpointRole, Kind, port_check, server_addresses};
use futures_util::future::{join, join_all};
use tokio::time::{sleep, timeout};

use crate::{config::Config, handle::Handle, snapshot::Snapshot};

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How long a server that accepts the connection may take to identify itself.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// The most seeds that are checked, so that a wide provider query does not become a port scan.
const MAX_SEEDS: usize = 64;

pub(crate) async fn watch(handle: Handle, config: &Config) -> ! {
    let mut changes = handle.operator.repair.state.subscribe();
    loop {
        Box::pin(refresh(&handle, config)).await;
        sleep(CHECK_INTERVAL).await;

        // An agent that knows its cluster has nothing to do until the event loop names some servers. With a store, a
        // new record may need a check at any time.
        let has_store = handle.operator.backup.link.is_some();
        if !has_store && handle.snapshot().founding.cluster.is_some() {
            let has_work = changes.wait_for(|state| {
                !state.absent.servers.is_empty() || !state.absent.unmanaged.listening.is_empty()
            });
            drop(has_work.await);
        }
    }
}

/// Checks the ports now, if a recovery is possible. A request for one calls this, so that it is not judged on an earlier
/// check.
///
/// An agent that knows its cluster checks the servers that the event loop has named. One that knows no cluster checks
/// the seeds, provided that the store records a cluster with members.
pub(crate) async fn refresh(handle: &Handle, config: &Config) {
    let repair = &handle.operator.repair;
    let link = handle.operator.backup.link.as_ref();
    let store = link.filter(|link| link.snapshots.is_some());
    if repair.get().copy.support == Support::None && store.is_none() {
        return;
    }

    let record = store.and_then(|link| link.state().record.clone());
    let record = record.as_ref();
    let snapshot = handle.snapshot();
    let kind = config.server.as_ref().map(|flag| flag.kind());
    let mut check = PortCheck {
        order: record
            .filter(|record| record.order.is_some())
            .map(|record| record.token),
        cluster: snapshot.founding.cluster.as_ref().map(|cluster| cluster.id),
        lacks_seeds: false,
    };

    let mut addresses = BTreeSet::new();
    let mut client_addresses = BTreeSet::new();
    if check.cluster.is_some() {
        for endpoints in &repair.get().absent.servers {
            addresses.extend(
                server_addresses(kind, endpoints)
                    .into_iter()
                    .map(str::to_owned),
            );
            // A firewall may hide the peer ports of a majority that still serves its clients.
            if kind.is_some_and(|kind| kind.has_peer_inspection()) {
                client_addresses.extend(EndpointRole::Client.address(endpoints).map(str::to_owned));
            }
        }
    } else if record.is_some_and(|record| !record.members.is_empty()) {
        addresses = seed_addresses(&snapshot, kind);
        check.lacks_seeds = lacks_seeds(handle, &snapshot);
    }

    let peer_requests = addresses.iter().map(|address| ask(address, config));
    let client_requests = client_addresses
        .iter()
        .map(|address| ask_client_port(address, config, &snapshot));
    let (peer_replies, client_replies) =
        join(join_all(peer_requests), join_all(client_requests)).await;
    let addresses = addresses.into_iter().chain(client_addresses);
    let replies = peer_replies.into_iter().chain(client_replies);

    let recorded = record.and_then(|record| record.generations.last());
    let mut listening = BTreeMap::new();
    for (address, reply) in addresses.zip(replies) {
        if let Some(listener) = Listener::of(reply, &config.cluster, &snapshot.founding, recorded) {
            listening.insert(address, listener);
        }
    }
    repair.state.update(|state| {
        state.absent.unmanaged.listening = listening;
        state.absent.unmanaged.last_check = check;
    });
}

async fn ask(address: &str, config: &Config) -> Reply {
    let port = port_check::connect(address).await;
    if !port.is_listening() {
        return port;
    }
    ask_for_cluster(address, config).await.unwrap_or(port)
}

/// Returns `None` unless this kind of server can be asked, and one responds at the peer port `address`.
async fn ask_for_cluster(address: &str, config: &Config) -> Option<Reply> {
    let peers = config
        .server
        .as_ref()?
        .peer_inspection(&config.server_tls)?;
    let endpoints = Endpoints::from([("peer".parse().ok()?, address.to_owned())]);
    let request = peers.members_at(&endpoints, &[]);
    let (cluster, _) = timeout(ANSWER_TIMEOUT, request).await.ok()??;

    // Nothing else about the member matters to a recovery.
    Some(Reply::Members {
        cluster: cluster.parse().ok()?,
        has_local_server: false,
        has_voter_name: false,
    })
}

async fn ask_client_port(address: &str, config: &Config, snapshot: &Snapshot) -> Reply {
    let port = port_check::connect(address).await;
    if !port.is_listening() {
        return port;
    }
    ask_for_identity(address, config, snapshot)
        .await
        .unwrap_or(port)
}

/// Returns `None` unless a server identifies itself at the client port `address`.
async fn ask_for_identity(address: &str, config: &Config, snapshot: &Snapshot) -> Option<Reply> {
    let server = config.server.as_ref()?;
    let peers = server.peer_inspection(&config.server_tls)?;
    let known = known_servers(&snapshot.founding);
    let identity = timeout(ANSWER_TIMEOUT, peers.identity_at(address, &known))
        .await
        .ok()??;

    let id = identity.server_id(server.kind())?;
    Some(client_port_reply(
        &id,
        &snapshot.membership,
        &snapshot.founding,
    ))
}

/// Returns true unless the last poll of every provider has given a complete result.
fn lacks_seeds(handle: &Handle, snapshot: &Snapshot) -> bool {
    let providers = handle.channels.seeds.borrow();
    let reports = &snapshot.discovery.providers;

    // The snapshot may be from before the last poll.
    let mut pairs = providers.iter().zip(reports);
    providers.len() != reports.len()
        || pairs.any(|(seeds, report)| {
            !seeds.is_complete() || !seeds.addrs().eq(report.addrs.iter().copied())
        })
}

/// Returns the local server's peer port on up to `MAX_SEEDS` seeds that have no live agent. The store's record lists no
/// addresses, so the other servers are assumed to use the same port. The set is empty if that port is unknown.
fn seed_addresses(snapshot: &Snapshot, kind: Option<Kind>) -> BTreeSet<String> {
    let Some(me) = snapshot.myself() else {
        return BTreeSet::new();
    };
    let Some(address) = server_addresses(kind, &me.endpoints).into_iter().next() else {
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
