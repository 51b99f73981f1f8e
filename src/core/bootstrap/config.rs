//! Defines the configuration and timeouts of the bootstrap protocol.

use std::{net::SocketAddr, time::Duration};

use super::{cluster::founder_expectation::FounderExpectation, replicated::state::DirectiveScope};
use crate::{
    cluster_id::ClusterId,
    node::{ClusterName, Endpoints, NodeName, Role},
};

/// The bootstrap configuration of one agent.
#[derive(Debug, Clone)]
pub struct Config {
    /// Name of the cluster to bootstrap or join.
    pub cluster_name: ClusterName,
    /// Server or observer. Observers are never initial cluster members and do not vote.
    pub role: Role,
    /// This node's name.
    pub name: NodeName,
    /// This agent's gossip address.
    pub addr: SocketAddr,
    /// The local server's endpoints.
    pub endpoints: Endpoints,
    /// Zone of this node, such as a data centre; initial cluster members are spread over zones.
    pub zone: Option<String>,
    /// The expected number or ids of the initial members; `None` if this agent never bootstraps a cluster.
    pub terms: Option<FounderExpectation>,
    /// This agent's permission to bootstrap a cluster, or only to join one.
    pub admission: BootstrapPolicy,
    /// The way in which this kind of server is added to an existing cluster.
    pub entry: ServerJoinMethod,
    /// Whether operator commands such as `forget` apply only at the agent that received them, or at all agents.
    /// Commands issued at other nodes are trusted only if gossip is encrypted.
    pub directive_scope: DirectiveScope,
    /// The timeouts and backoff for ballots.
    pub timing: BallotTiming,
}

/// An agent's permission to bootstrap a new cluster, or only to join an existing one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BootstrapPolicy {
    /// Bootstrap a cluster, or join one that already exists.
    Found,
    /// `--join-only`: only join a cluster that other servers bootstrapped.
    JoinOnly,
    /// `--cluster-id`: only join the cluster with this id.
    Only(ClusterId),
}

/// The way in which a new server is added to an existing cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServerJoinMethod {
    /// The server is started immediately, and its operator or the server itself arranges its membership.
    Free,
    /// The leader's agent adds the server to the cluster configuration before it is started.
    Admitted,
    /// The server waits for permission to start, then adds itself to the cluster.
    ByItself,
}

/// The timeouts and backoff for Paxos ballots.
///
/// Each bootstrap message uses its own TCP connection, and a response is a separate message. A request and its response
/// therefore take three round trips (connection and message, each way: `2 × 1.5`), and a ballot takes six, plus disk
/// time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BallotTiming {
    /// Time for which the set of eligible servers must be stable before a ballot. It must exceed the time that gossip
    /// takes to discover all servers that start together. No event can replace it: a server that is not among the seeds
    /// yet, and may know a cluster, shows itself only when it dials in.
    pub settle: Duration,
    /// How long to wait for an unresponsive initial cluster member. A Paxos ballot first requires the vote of
    /// every proposed initial member; after this timeout, any quorum is enough.
    pub patience: Duration,
    /// Interval between resends of an unanswered request, which must exceed the response time. It is also how long a
    /// ballot waits for further promises once it has a quorum.
    pub retry: Duration,
    /// Minimum random delay before a node starts a Paxos ballot, except for the very first attempt. It is longer than a
    /// ballot takes, so that a new ballot does not interrupt one that is in progress.
    pub wait_min: Duration,
    /// Maximum backoff before a ballot.
    pub wait_max: Duration,
}

impl BallotTiming {
    /// Timing for one data centre. Nodes respond within milliseconds, so a ballot takes a fraction of `wait_min`, and
    /// the ten seconds of `patience` outlast an agent restart. If a disk takes 2 s per sync, and so 4 s per vote, a
    /// ballot takes 8 s to 16 s; after a few pre-empted ballots, the backoff grows long enough for one to finish.
    pub const LAN: Self = Self {
        settle: Duration::from_secs(1),
        patience: Duration::from_secs(10),
        retry: Duration::from_millis(300),
        wait_min: Duration::from_millis(500),
        wait_max: Duration::from_secs(30),
    };

    /// Timing for a single host. It equals the LAN timing, because disk writes dominate a ballot's duration.
    pub const LOCAL: Self = Self::LAN;

    /// Timing for several data centres, with round trips of up to 300 ms and packet loss, as in the WAN gossip profile.
    ///
    /// * `retry`: a response takes three round trips, 0.9 s, plus 0.5 s if a segment is lost (TCP retransmits after the
    ///   round trip plus 200 ms).
    /// * `wait_min`: a ballot needs two responses, so 1.8 s, or 2.8 s with a lost segment in each.
    /// * `wait_max`: with the slow disks described for [`Self::LAN`], a ballot takes 10 s to 19 s here, a fifth longer.
    /// * `settle`: a joining node waits up to 1 s before its first connection, and its state exchange takes 0.6 s.
    ///   Three gossip rounds, each a 300 ms period plus half a round trip, then spread the news in 1.4 s.
    /// * `patience`: the agent restart that [`Self::LAN`] allows for, plus the 10 s that gossip takes to declare an
    ///   unresponsive member failed (a 2 s probe period and an 8 s suspicion timeout).
    pub const WAN: Self = Self {
        settle: Duration::from_secs(3),
        patience: Duration::from_secs(20),
        retry: Duration::from_millis(1_500),
        wait_min: Duration::from_secs(3),
        wait_max: Duration::from_secs(36),
    };
}
