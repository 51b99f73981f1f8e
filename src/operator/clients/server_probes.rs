//! Tells a stopped agent from a dead host, which gossip cannot, by connecting to the server on that host.

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

use chronik_core::{membership::Member, node::NodeId};
use tokio::{
    net::TcpStream,
    task::{AbortHandle, JoinSet},
    time::{sleep, timeout},
};

use crate::servers::EndpointRole;

/// The time allowed beyond two round trips. A dead host stays listed for at most this much longer.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(250);
/// The interval grows by this much with each probe: a host that shuts down stops its server soon after its agent.
const INTERVAL_STEP: Duration = Duration::from_millis(100);
const MAX_INTERVAL: Duration = Duration::from_secs(5);

/// One task for each server, which ends at the first failure. Whatever listens there later may be another server.
#[derive(Debug, Default)]
pub(crate) struct ServerProbes {
    tasks: JoinSet<()>,
    by_agent: BTreeMap<NodeId, AbortHandle>,
}

impl ServerProbes {
    /// Probes the servers of these agents, and stops all other probes. An agent without a usable endpoint is skipped,
    /// and a probe that has failed is not started again while its agent stays in the list.
    pub(crate) fn watch<'a>(&mut self, agents: impl Iterator<Item = &'a Member>) {
        let mut before = std::mem::take(&mut self.by_agent);
        for agent in agents {
            if let Some(running) = before.remove(&agent.id) {
                self.by_agent.insert(agent.id, running);
            } else if let Some(addr) = address(agent) {
                let limit = CONNECT_TIMEOUT + 2 * agent.rtt.unwrap_or_default();
                let task = self.tasks.spawn(probe(addr, limit));
                self.by_agent.insert(agent.id, task);
            }
        }

        for unwanted in before.values() {
            unwanted.abort();
        }
    }

    /// Returns true if this agent's server is being probed, and no probe has failed.
    pub(crate) fn is_listening(&self, agent: NodeId) -> bool {
        self.by_agent
            .get(&agent)
            .is_some_and(|task| !task.is_finished())
    }

    /// Waits until a task ends. Returns `None` if there is none.
    pub(crate) async fn changed(&mut self) -> Option<()> {
        self.tasks.join_next().await.map(drop)
    }
}

/// Returns the client port at the agent's own address. A driver without a `client` endpoint has that port first.
fn address(agent: &Member) -> Option<SocketAddr> {
    let endpoints = &agent.endpoints;
    let first = endpoints.values().next().map(String::as_str);
    let endpoint = EndpointRole::Client.address(endpoints).or(first)?;

    let (_host, port) = endpoint.rsplit_once(':')?;
    Some(SocketAddr::new(agent.addr.ip(), port.parse().ok()?))
}

/// Connects to `addr` at growing intervals, and returns at the first failure.
async fn probe(addr: SocketAddr, limit: Duration) {
    let mut interval = Duration::ZERO;
    loop {
        let is_listening = matches!(timeout(limit, TcpStream::connect(addr)).await, Ok(Ok(_)));
        if !is_listening {
            return;
        }

        interval = MAX_INTERVAL.min(interval + INTERVAL_STEP);
        sleep(interval).await;
    }
}
