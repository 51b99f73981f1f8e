//! Holds the latest values that the event loop and the other tasks share. Requests to the loop are commands instead.

use std::{
    collections::BTreeSet,
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use chronik_core::{
    discovery::ProviderSeeds,
    node::{Epoch, Tags},
    seats::SuccessionRequest,
    view::endpoint_ips::ResolvedNames,
};
use tokio::sync::{Notify, watch};

use super::user_event_link::UserEventLink;
use crate::services::own_checks::OwnChecks;

/// What the event loop and the other tasks exchange, apart from commands.
#[derive(Debug, Default)]
pub(crate) struct LoopChannels {
    /// True if the agent has DNS or a handler, or has been asked for the servers or the event stream.
    pub(crate) has_clients: watch::Sender<bool>,
    pub(crate) user_events: UserEventLink,
    /// What the polls of each provider have shown, in the configured order.
    pub(crate) seeds: watch::Sender<Vec<Arc<ProviderSeeds>>>,
    /// When gossip last asked for current seeds, because an unknown node answered at one.
    pub(crate) seed_poll_requested: watch::Sender<Option<Instant>>,
    /// This run's start timestamp, once a peer has refused it as too far in the future.
    pub(crate) refused_epoch: watch::Sender<Option<Epoch>>,
    pub(crate) addresses: AddressChannels,
    /// The checks of `--endpoint-check` and their results, which the event loop announces.
    pub(crate) endpoint_checks: watch::Sender<OwnChecks>,
    /// The addresses of the hosts that this agent's endpoints name.
    pub(crate) resolved_names: watch::Sender<ResolvedNames>,
    /// True while this host is drained, which the event loop announces.
    pub(crate) is_draining: watch::Sender<bool>,
    /// This host's zone, region and tags from `copy_tags`, which the event loop announces.
    pub(crate) cloud_tags: watch::Sender<Tags>,
    /// Makes the event loop announce a change now, instead of with its next snapshot.
    pub(crate) refresh: Notify,
    /// True once the startup probe has passed, or if this node has run before.
    pub(crate) has_started_up: watch::Sender<bool>,
    /// An operator's latest request to change the voters of a cluster without a server.
    pub(crate) succession_request: watch::Sender<Option<SuccessionRequest>>,
    /// The value of `--replace-failed`, from the start and from each reload; `None` for `never`.
    pub(crate) replace_after: watch::Sender<Option<Duration>>,
    /// True while `leave --for-good` or the termination hook asks the voters to let this host go.
    pub(crate) is_retiring: watch::Sender<bool>,
    /// When a client last asked for the checked copies to pass their checks again.
    pub(crate) recheck_requested: watch::Sender<Option<Instant>>,
    /// The time after which the local checks must run again, while any agent waits for that.
    pub(crate) latest_recheck: watch::Sender<Option<Instant>>,
    /// What a maintenance turn without a driver needs from the event loop.
    pub(crate) seat_turn: watch::Sender<SeatTurn>,
    /// The progress of `clone detach`, which the event loop announces.
    pub(crate) detach: watch::Sender<Option<&'static str>>,
}

/// The state of a maintenance turn on a host without a driver.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct SeatTurn {
    /// True from the request until the end of the turn.
    pub(crate) is_wanted: bool,
    /// True while clients must avoid the server, which is about to stop.
    pub(crate) is_draining: bool,
}

/// What the event loop has learned about the addresses that may lead to this agent.
#[derive(Debug, Default)]
pub(crate) struct AddressChannels {
    /// The seeds that have led to an agent with another address, as a load balancer does.
    pub(crate) alias_seeds: watch::Sender<BTreeSet<SocketAddr>>,
    /// The address of the host, once it appears that a container bridge hides the advertised one.
    pub(crate) outer_address: watch::Sender<Option<SocketAddr>>,
}
