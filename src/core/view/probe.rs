//! Defines the probes that the view asks for, and their outcomes.

use std::{net::SocketAddr, time::Duration};

use super::{announced_check::HttpCheck, own_check::DEFAULT_TIMEOUT};
use crate::node::NodeId;

/// Allows for one lost SYN, which Linux repeats after a second.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1_500);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProbeId {
    pub(super) member: NodeId,
    pub(super) number: u64,
}

/// One connection to the host of a member whose agent is absent. It must end with exactly one final outcome.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Probe {
    pub id: ProbeId,
    /// The IP address is always that of the member's agent.
    pub addr: SocketAddr,
    pub kind: ProbeKind,
    /// The last known round-trip time to the host.
    pub rtt: Duration,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProbeKind {
    /// Connects to the gossip port, and ends the stream. An agent of any release then closes it, unless it is frozen.
    Agent,
    /// Tests whether a port is open, if possible without the server seeing a connection.
    Port,
    /// Runs the member's check. `host` is the value of the `Host` header.
    Http { check: HttpCheck, host: String },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProbeOutcome {
    /// The connection is established, and the final outcome follows.
    Connected,
    /// The port is open. `was_seen` is true if the server may have accepted a connection.
    Open {
        was_seen: bool,
    },
    /// The status of an HTTP response.
    Status(u16),
    /// The connection has ended without a valid response.
    Closed,
    /// The connection is established, but nothing has answered in time.
    Hung,
    Refused,
    Unreachable,
}

impl Probe {
    pub fn connect_timeout(&self) -> Duration {
        CONNECT_TIMEOUT + 2 * self.rtt
    }

    /// Returns the time allowed after the connection is established. A request with TLS takes three round trips.
    pub fn response_timeout(&self) -> Duration {
        let timeout = match &self.kind {
            ProbeKind::Http { check, .. } => check.timeout,
            ProbeKind::Agent | ProbeKind::Port => DEFAULT_TIMEOUT,
        };
        timeout + 3 * self.rtt
    }
}
