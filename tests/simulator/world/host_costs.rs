//! Counts what each host sends and handles.

use bytes::Bytes;
use chronik_core::gossip::{Dial, ExchangeId};

use super::{HostIndex, Simulation};

/// The Ethernet, IPv4 and UDP headers.
const DATAGRAM_HEADERS: u64 = 42;

/// The Ethernet, IPv4 and TCP headers, with timestamps.
const SEGMENT_HEADERS: u64 = 66;

/// The segments without data that accompany a frame: an acknowledgement, and its share of the handshake and the close.
const SEGMENTS_PER_FRAME: u64 = 2;

const MAX_SEGMENT: u64 = 1_448;

/// The totals of one host, over all its processes.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct HostCosts {
    /// Bytes sent, with the headers that a network interface counts.
    pub(crate) bytes: u64,
    /// Connections attempted or accepted.
    pub(crate) connections: u64,
    /// Datagrams and frames sent or received, plus the records verified.
    pub(crate) work: u64,
}

/// The costs of a host, and what is needed to tell its connections apart.
#[derive(Default)]
pub(super) struct CostMeter {
    pub(super) costs: HostCosts,
    /// The exchange that has received the latest response. A further request of it uses the same connection.
    pub(super) answered: Option<ExchangeId>,
}

impl CostMeter {
    pub(super) fn count_datagram(&mut self, payload: &Bytes) {
        self.costs.bytes += payload.len() as u64 + DATAGRAM_HEADERS;
        self.costs.work += 1;
    }

    pub(super) fn count_frame(&mut self, length: u64) {
        let segments = SEGMENTS_PER_FRAME + length.div_ceil(MAX_SEGMENT);

        self.costs.bytes += length + segments * SEGMENT_HEADERS;
        self.costs.work += 1;
    }

    fn count_connection(&mut self) {
        self.costs.bytes += SEGMENT_HEADERS;
        self.costs.connections += 1;
    }
}

impl Simulation {
    pub(crate) fn costs(&self, host: HostIndex) -> HostCosts {
        self.hosts[host].meter.costs
    }

    pub(super) fn count_dial(&mut self, from: HostIndex, dial: &Dial) {
        if self.hosts[from].meter.answered == Some(dial.exchange) {
            return;
        }

        self.hosts[from].meter.count_connection();
        if let Some(&to) = self.by_addr.get(&dial.to)
            && self.is_running(to)
            && !self.network.is_cut_either_way(from, to)
        {
            self.hosts[to].meter.count_connection();
        }
    }
}
