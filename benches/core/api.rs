//! Benchmarks `GET /v1/members` for a large cluster on the real HTTP server, with and without a cached response.

use std::{
    net::SocketAddr,
    sync::Arc,
    time::{Instant, SystemTime},
};

use chronik_core::{
    bootstrap::{Decision, Status},
    counters::Counters,
    membership::Membership,
    node::Epoch,
    quorum::Quorum,
    wire::EncryptionStatus,
};
use chronik_node::{
    config::{Config, Host, HttpAddr, Options},
    handle::{Handle, live_config::LiveConfig},
    http,
    snapshot::{AgentStartupInfo, Clock, Discovery, Snapshot, StateWriteStats},
};
use tokio::sync::{mpsc, watch};

use crate::{keep_alive::KeepAliveConnection, measure, nodes::HubCluster, support::wait::now};

/// Measures both cases, including the loopback round trip.
pub(super) fn measure_members(size: usize) {
    let hub = HubCluster::with_size(size, now());
    let membership = hub.node.membership().clone();
    let me = *hub.node.me();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .unwrap();
    let started = now();
    let fresh = || Arc::new(snapshot(&membership, me.id, me.addr(), started));
    let (snapshots, seen) = watch::channel(fresh());
    let (commands, _) = mpsc::channel(1);
    let listeners = runtime
        .block_on(http::bind(&[HttpAddr::Tcp(([127, 0, 0, 1], 0).into())]))
        .unwrap();
    let HttpAddr::Tcp(addr) = listeners[0].addr() else {
        panic!("bound to TCP")
    };
    let host = Host {
        name: "measured".to_owned(),
        is_root: true,
        ..Host::default()
    };
    let config = Config::resolve(&Options::default(), &host).unwrap();
    let configuration = LiveConfig::fixed(config.into(), None);
    let handle = Handle::new(seen, commands);
    let mut tasks = tokio::task::JoinSet::new();
    tasks.spawn_on(
        async move { http::serve(listeners, handle, configuration, std::future::pending()).await },
        runtime.handle(),
    );
    let mut connection = KeepAliveConnection::open(addr);
    let known = connection.get("/v1/members").len();
    assert!(
        known > 100 * size,
        "{known} bytes are too few to list all members"
    );
    measure("members_known", size, || {
        assert_eq!(connection.get("/v1/members").len(), known)
    });
    measure("members_fresh", size, || {
        snapshots.send_replace(fresh());
        assert_eq!(connection.get("/v1/members").len(), known);
    });
}

fn snapshot(
    membership: &Membership,
    id: chronik_core::node::NodeId,
    addr: SocketAddr,
    started: Instant,
) -> Snapshot {
    let about = AgentStartupInfo {
        id,
        epoch: Epoch(1),
        cluster: "chronik".parse().unwrap(),
        bound: addr,
        advertised: addr,
        advertised_because: "it was measured".to_owned(),
        state_dir: String::new(),
        profile: "lan",
        started: Clock {
            instant: started,
            wall: SystemTime::UNIX_EPOCH,
        },
    };
    Snapshot {
        about: Arc::new(about),
        membership: Arc::new(membership.clone()),
        quorum: Arc::new(Quorum::forming(membership, None)),
        founding: Arc::new(Status {
            index: 1,
            decision: Decision::Wait { reasons: vec![] },
            cluster: None,
            server: None,
            fault: None,
            remarks: vec![],
            certificate: None,
            offers: vec![],
            directives: vec![],
            holders: [].into(),
            admits: None,
            own_data: None,
        }),
        server: None,
        discovery: Arc::new(Discovery::default()),
        counters: Counters::default(),
        budgets: vec![],
        writes: StateWriteStats::default(),
        notices: Arc::default(),
        encryption: EncryptionStatus::default(),
        joined: true,
        leaving: false,
        taken: started,
        view: Arc::default(),
        servers: Default::default(),
        versions: Arc::default(),
        roster: Default::default(),
    }
}
