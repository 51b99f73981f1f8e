//! Provides test fixtures for numbered servers: server 0 is named `a`, server 1 `b`, and so on.

use std::{collections::BTreeSet, time::Instant};

use rand::{SeedableRng, rngs::StdRng};

use super::{
    cluster::{
        founder_expectation::FounderExpectation,
        initial_config::{Founder, InitialConfig},
    },
    config::{BallotTiming, BootstrapPolicy, Config, ServerJoinMethod},
    paxos::{
        ballot::Ballot,
        certificate::{Acceptance, Certificate},
        electorate::Electorate,
    },
    peer_view::{Contact, PeerViewEntry},
    replicated::{
        active_clusters::ActiveClusters,
        authoritative_reports::ReportAuthority,
        state::{DirectiveScope, ReplicatedState},
    },
    storage::record::BootstrapRecord,
};
use crate::{
    membership::Attestation,
    node::{ClusterName, NodeId, Role},
    signing::{self, NodeKey, Signed, Statement},
    start::fixture::Agent,
};

/// Returns a test server's key. A higher server number gives a greater node id.
pub(super) fn key(server: usize) -> NodeKey {
    signing::fixture::key(u8::try_from(server).unwrap())
}

/// Returns a test server's node id.
pub(super) fn id(server: usize) -> NodeId {
    key(server).id()
}

/// Signs a statement with a test server's key.
pub(super) fn signed<T: Statement>(server: usize, statement: T) -> Signed<T> {
    Signed::new(&key(server), &name(), statement)
}

/// Returns a test server's signed acceptance of an initial configuration.
pub(super) fn acceptance(
    server: usize,
    ballot: Ballot,
    expectation: &FounderExpectation,
    initial_config: &InitialConfig,
) -> Signed<Acceptance> {
    Acceptance::sign(&key(server), &name(), ballot, expectation, initial_config)
}

/// Builds a certificate for an initial configuration, signed by its founders and by the node that proposed it.
pub(super) fn certify(initial_config: &InitialConfig) -> Certificate {
    let ids: BTreeSet<NodeId> = initial_config
        .ids()
        .chain([initial_config.ballot().node])
        .collect();
    let expectation = match initial_config.operator() {
        Some(_) => FounderExpectation::Named(
            initial_config
                .ids()
                .collect::<BTreeSet<_>>()
                .try_into()
                .unwrap(),
        ),
        None => FounderExpectation::Count(
            u16::try_from(initial_config.founders().len())
                .unwrap()
                .try_into()
                .unwrap(),
        ),
    };
    let servers = (0..=usize::from(u8::MAX)).filter(|server| ids.contains(&id(*server)));
    let accepted = servers.map(|server| {
        acceptance(
            server,
            initial_config.ballot(),
            &expectation,
            initial_config,
        )
    });
    Certificate::new(initial_config.clone(), accepted).unwrap()
}

/// Returns the active clusters in this replicated state, as server 0 sees them with a gossip key.
pub(super) fn active_clusters_of(state: &ReplicatedState) -> ActiveClusters<'_> {
    ActiveClusters::compute(
        ReportAuthority {
            state,
            me: id(0),
            scope: DirectiveScope::Everywhere,
        },
        None,
    )
}

/// Returns the cluster name that all test servers use.
pub(super) fn name() -> ClusterName {
    "test".parse().unwrap()
}

/// Returns a test server's entry for an initial configuration.
pub(super) fn founder(server: usize) -> Founder {
    let name = char::from_digit(u32::try_from(server).unwrap() + 10, 36);
    Founder {
        id: id(server),
        name: name
            .map_or_else(|| format!("n{server}"), String::from)
            .parse()
            .unwrap(),
        addr: format!("10.0.0.{}:7946", (server + 1) % 256)
            .parse()
            .unwrap(),
        endpoints: [(
            "raft".parse().unwrap(),
            format!("10.0.0.{}:5001", server + 1),
        )]
        .into(),
    }
}

/// Returns the configuration of a test server with `--bootstrap-expect 3`.
pub(super) fn config(server: usize) -> Config {
    let entry = founder(server);
    Config {
        cluster_name: name(),
        role: Role::Server,
        name: entry.name,
        addr: entry.addr,
        endpoints: entry.endpoints,
        zone: None,
        terms: Some(FounderExpectation::Count(3.try_into().unwrap())),
        admission: BootstrapPolicy::Found,
        entry: ServerJoinMethod::Free,
        directive_scope: DirectiveScope::Everywhere,
        timing: BallotTiming::LAN,
    }
}

/// Returns an initial configuration of the first three test servers, proposed by server 0.
pub(super) fn sample_config() -> InitialConfig {
    let ballot = Ballot {
        round: 1,
        node: id(0),
    };
    InitialConfig::new(&name(), ballot, (0..3).map(founder).collect(), None)
}

/// Starts a test server's agent with this replicated state. Returns the agent and the time of its start.
pub(super) fn start_agent(server: usize, state: ReplicatedState) -> (Agent, Instant) {
    let record = BootstrapRecord {
        cluster_name: Some(name()),
        replicated_state: state,
        ..BootstrapRecord::empty(key(server))
    };
    #[expect(
        clippy::disallowed_methods,
        reason = "the result does not depend on the time"
    )]
    let now = Instant::now();

    let agent = Agent::new(config(server), record, now, StdRng::seed_from_u64(7));
    (agent, now)
}

/// Returns the first `servers` test servers as a set of Paxos participants.
pub(super) fn electorate_of(servers: usize) -> Electorate {
    Electorate {
        ids: (0..servers)
            .map(|server| (id(server), founder(server).addr))
            .collect(),
        ..Electorate::default()
    }
}

/// Returns the gossip entry of a live server that has not reported.
pub(super) fn peer_entry(server: usize) -> PeerViewEntry {
    PeerViewEntry {
        founder: founder(server),
        zone: None,
        role: Role::Server,
        contact: Contact::Direct,
        expect: Some(3),
        named: None,
        cluster_id: None,
        attestation: Attestation::Silent,
        replicated_state: None,
    }
}
