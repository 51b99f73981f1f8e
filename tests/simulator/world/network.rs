//! Simulates the network: latency, loss and partitions. Datagrams get lost; TCP connections are delayed or time out.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    ops::RangeInclusive,
    time::Duration,
};

use bytes::Bytes;
use chronik_core::{
    gossip::{Dial, DialError, ExchangeId, Peer},
    wire::{self, Kind},
};
use rand::RngExt as _;

use super::{HostIndex, Simulation, traffic_log::SentPacketKind};

/// Time after which a lost packet of a handshake is sent again (RFC 6298).
const HANDSHAKE_RETRY: Duration = Duration::from_secs(1);
/// Time after which the agent abandons a TCP connection.
const STREAM_TIMEOUT: Duration = Duration::from_secs(3);
/// Initial retransmission timeout of a lost segment; it doubles on each retry.
const RETRANSMIT: Duration = Duration::from_millis(200);
/// The payload of an IPv4 packet of 200 bytes.
const MAX_SMALL_DATAGRAM: usize = 172;

/// Network faults and host locations.
pub(crate) struct SimNetwork {
    /// Share of datagrams lost.
    pub(crate) loss: f64,
    /// Per-host loss rates for outgoing packets, which override `loss`.
    pub(crate) egress_loss: BTreeMap<HostIndex, f64>,
    /// Datagrams that arrive twice.
    pub(crate) duplication: Option<DatagramDuplication>,
    /// If set, bootstrap messages are duplicated and reordered, and this share of them is lost.
    pub(crate) bootstrap_loss: Option<f64>,
    /// Number of messages to which `bootstrap_loss` has applied.
    pub(crate) bootstrap_messages: u64,
    /// Directed pairs that cannot reach each other.
    cuts: BTreeSet<(HostIndex, HostIndex)>,
    /// Directed pairs between which datagrams are lost, and streams are not.
    pub(crate) udp_cuts: BTreeSet<(HostIndex, HostIndex)>,
    /// Addresses on a container bridge, which nothing reaches. A NAT lets their hosts open connections.
    pub(crate) bridged: BTreeSet<SocketAddr>,
    /// Hosts that neither send nor receive a datagram that is large enough to carry a record.
    pub(crate) loses_large_datagrams: BTreeSet<HostIndex>,
    /// Sequence numbers of the packets to drop. Datagrams and TCP connections are counted together, from 1.
    pub(crate) dropped_packets: RangeInclusive<u64>,
    /// Number of packets sent so far.
    sent: u64,
    /// Host positions in a plane, in milliseconds of round-trip time. Hosts without a position share one location.
    pub(crate) positions: BTreeMap<HostIndex, [f64; 2]>,
    /// The number of each host's datacenter, which its agent announces.
    pub(crate) datacenters: BTreeMap<HostIndex, usize>,
    /// Share of the packets between datacenters that are lost.
    pub(crate) link_loss: f64,
    /// Largest random deviation of the delay between datacenters, as a share of that delay.
    pub(crate) link_jitter: f64,
    /// Number of bytes sent between datacenters.
    pub(crate) cross_site_bytes: u64,
    pub(crate) liar: Option<CoordinateForger>,
}

impl Default for SimNetwork {
    fn default() -> Self {
        Self {
            loss: 0.0,
            egress_loss: BTreeMap::new(),
            duplication: None,
            bootstrap_loss: None,
            bootstrap_messages: 0,
            cuts: BTreeSet::new(),
            udp_cuts: BTreeSet::new(),
            bridged: BTreeSet::new(),
            loses_large_datagrams: BTreeSet::new(),
            dropped_packets: 0..=0,
            sent: 0,
            positions: BTreeMap::new(),
            datacenters: BTreeMap::new(),
            link_loss: 0.0,
            link_jitter: 0.0,
            cross_site_bytes: 0,
            liar: None,
        }
    }
}

impl SimNetwork {
    fn is_cut(&self, from: HostIndex, to: HostIndex) -> bool {
        self.cuts.contains(&(from, to))
    }

    /// Returns true if either direction is cut, which breaks a TCP connection.
    pub(super) fn is_cut_either_way(&self, one: HostIndex, other: HostIndex) -> bool {
        self.is_cut(one, other) || self.is_cut(other, one)
    }

    fn crosses_sites(&self, from: HostIndex, to: HostIndex) -> bool {
        self.datacenters.get(&from) != self.datacenters.get(&to)
    }

    /// Counts a packet, and returns true if the scenario drops it.
    fn count_and_should_drop(&mut self) -> bool {
        self.sent += 1;
        self.dropped_packets.contains(&self.sent)
    }

    /// Returns the loss rate for this node's outgoing packets, which include TCP acknowledgements.
    fn loss_from(&self, node: HostIndex) -> f64 {
        self.egress_loss.get(&node).copied().unwrap_or(self.loss)
    }

    /// Returns the round-trip time between two hosts' positions, excluding their own delays.
    pub(crate) fn distance(&self, one: HostIndex, other: HostIndex) -> Option<Duration> {
        let ([x, y], [u, v]) = (self.positions.get(&one)?, self.positions.get(&other)?);
        Some(Duration::from_secs_f64((x - u).hypot(y - v) / 1e3))
    }
}

/// Settings for duplicating datagrams.
pub(crate) struct DatagramDuplication {
    /// Fraction of datagrams that are duplicated.
    pub(crate) fraction: f64,
    /// Longest delay of the second arrival.
    pub(crate) max_delay: Duration,
}

/// A host whose network coordinates are replaced with false ones in transit.
pub(crate) struct CoordinateForger {
    pub(crate) node: HostIndex,
    /// Coordinates as bytes, used in turn.
    pub(crate) false_coordinates: Vec<[u8; 12]>,
}

/// A simulation event: a packet arrives or a timer fires.
pub(super) enum SimEvent {
    Datagram {
        from: SocketAddr,
        to: HostIndex,
        payload: Bytes,
    },
    Request {
        from: HostIndex,
        boot: u32,
        exchange: ExchangeId,
        to: HostIndex,
        frame: Bytes,
    },
    Reply {
        to: HostIndex,
        boot: u32,
        exchange: ExchangeId,
        answer: Result<Bytes, DialError>,
    },
    /// The connection from this host to its neighbour closes.
    NeighbourClosed(HostIndex, Peer),
    Wake(HostIndex),
    /// This host's server sends a heartbeat. Ignored if the agent has restarted since it was scheduled.
    Heartbeat(HostIndex, u32),
}

impl SimEvent {
    pub(super) fn node(&self) -> HostIndex {
        match self {
            Self::Datagram { to, .. } | Self::Request { to, .. } | Self::Reply { to, .. } => *to,
            Self::NeighbourClosed(node, _) | Self::Wake(node) | Self::Heartbeat(node, _) => *node,
        }
    }

    /// Returns the size of the event's payload in bytes.
    fn length(&self) -> u64 {
        let bytes = match self {
            Self::Datagram { payload, .. } => payload.len(),
            Self::Request { frame, .. } => frame.len(),
            Self::Reply { answer, .. } => answer.as_ref().map_or(0, Bytes::len),
            Self::NeighbourClosed(..) | Self::Wake(_) | Self::Heartbeat(..) => 0,
        };
        bytes as u64
    }
}

/// True if a message ends with a coordinate: its length, its kind, twelve bytes.
fn is_coordinate(message: &[u8]) -> bool {
    message.len() > 15 && message[message.len() - 15..].starts_with(&[0, 13, 8])
}

impl Simulation {
    /// Cuts every connection between the two sides, both ways.
    pub(crate) fn cut(&mut self, one: &[HostIndex], other: &[HostIndex]) {
        for (a, b) in one.iter().flat_map(|a| other.iter().map(move |b| (*a, *b))) {
            self.network.cuts.extend([(a, b), (b, a)]);
        }
    }

    /// Cuts what `from` sends to `to`, and nothing else.
    pub(crate) fn cut_one_way(&mut self, from: HostIndex, to: HostIndex) {
        self.network.cuts.insert((from, to));
    }

    pub(crate) fn heal(&mut self) {
        self.network.cuts.clear();
        self.network.udp_cuts.clear();
        self.network.loses_large_datagrams.clear();
    }

    /// Returns the address from which a host's packets come.
    pub(super) fn source_addr(&self, host: HostIndex) -> SocketAddr {
        if self.network.bridged.contains(&self.hosts[host].addr) {
            return Self::addr_of(host);
        }
        self.hosts[host].addr
    }

    /// Returns the one-way delay: the host's own, plus the distance if the hosts have positions.
    fn latency(&mut self, from: HostIndex, to: Option<HostIndex>) -> Duration {
        let own = Duration::from_micros(self.rng.random_range(200..1_000));
        let mut way = to
            .and_then(|to| self.network.distance(from, to))
            .unwrap_or_default();
        if to.is_some_and(|to| self.network.crosses_sites(from, to)) {
            way = way.mul_f64(1.0 + self.network.link_jitter * self.rng.random_range(-1.0..1.0));
        }
        own + way / 2
    }

    /// Returns the payload, with its trailing coordinate replaced by the next false one if `from` is the lying host.
    pub(super) fn forge_coordinate(&self, from: HostIndex, payload: Bytes) -> Bytes {
        let Some(CoordinateForger {
            node,
            false_coordinates: lies,
        }) = &self.network.liar
        else {
            return payload;
        };
        let cluster = &self.hosts[from].cluster;
        match wire::open(cluster, &payload) {
            Ok((Kind::Swim, message)) if from == *node && is_coordinate(message) => {
                let lie = lies[usize::try_from(self.traffic.datagrams).unwrap() % lies.len()];
                let forged = [&message[..message.len() - lie.len()], &lie[..]].concat();
                wire::seal(cluster, Kind::Swim, &forged)
            }
            // A TCP reply wraps the datagram, whose header matches the frame's except for the kind.
            Ok((Kind::Reply, reply)) if from == *node => {
                let name = cluster.as_str().as_bytes();
                let Some(at) = reply.windows(name.len()).position(|part| part == name) else {
                    return payload;
                };
                let (head, datagram) = reply.split_at(at.saturating_sub(4));
                let forged = self.forge_coordinate(from, Bytes::copy_from_slice(datagram));
                wire::seal(cluster, Kind::Reply, &[head, &forged].concat())
            }
            Ok(_) | Err(_) => payload,
        }
    }

    pub(super) fn send_datagram(&mut self, from: HostIndex, to: SocketAddr, payload: Bytes) {
        self.hosts[from].meter.count_datagram(&payload);
        self.traffic.datagrams += 1;
        self.traffic.bytes += payload.len() as u64;
        self.hash_packet(SentPacketKind::Datagram, from, to, &payload);
        self.record_datagram(from, to, &payload);
        let mut lost = self.rng.random_bool(self.network.loss_from(from))
            || self.network.count_and_should_drop();
        if let Some(count) = &mut self.traffic.coordinates {
            let opened = wire::open(&self.hosts[from].cluster, &payload);
            *count += u64::from(opened.is_ok_and(|(_, message)| is_coordinate(message)));
        }
        lost |= self.network.bridged.contains(&to);
        let to = self.by_addr.get(&to).copied();
        let at = self.now + self.latency(from, to);
        let Some(to) = to else {
            return;
        };
        if self.network.crosses_sites(from, to) {
            self.network.cross_site_bytes += payload.len() as u64;
            lost |= self.rng.random_bool(self.network.link_loss);
        }
        let is_too_large_for = |host| self.network.loses_large_datagrams.contains(host);
        lost |= payload.len() > MAX_SMALL_DATAGRAM && [from, to].iter().any(is_too_large_for);
        let payload = self.forge_coordinate(from, payload);
        if !lost && !self.network.is_cut(from, to) && !self.network.udp_cuts.contains(&(from, to)) {
            let from = self.source_addr(from);
            if let Some(DatagramDuplication {
                fraction: share,
                max_delay: latest,
            }) = &self.network.duplication
                && self.rng.random_bool(*share)
            {
                let late = latest.mul_f64(self.rng.random());
                self.push(
                    at + late,
                    SimEvent::Datagram {
                        from,
                        to,
                        payload: payload.clone(),
                    },
                );
            }
            self.push(at, SimEvent::Datagram { from, to, payload });
        }
    }

    pub(super) fn open_stream(&mut self, from: HostIndex, dial: Dial) {
        self.count_dial(from, &dial);

        let Dial {
            exchange,
            to,
            frame,
            connect_within,
            ..
        } = dial;
        let boot = self.hosts[from].boot;
        self.hash_packet(SentPacketKind::Dial, from, to, &frame);
        self.record_request(from, to, &frame);
        let answer = Err(DialError::Unreached(connect_within));
        let unreached = SimEvent::Reply {
            to: from,
            boot,
            exchange,
            answer,
        };
        let Some(to) = self.route_stream(from, exchange, to) else {
            return self.push(self.now + connect_within, unreached);
        };
        // `Request::Bootstrap` is a CBOR pair that begins with the variant number 2.
        if let Some(loss) = self.network.bootstrap_loss
            && matches!(
                wire::open(&self.hosts[from].cluster, &frame),
                Ok((Kind::Request, [0x82, 2, ..]))
            )
        {
            self.push(
                self.now,
                SimEvent::Reply {
                    to: from,
                    boot,
                    exchange,
                    answer: Err(DialError::Closed),
                },
            );
            return self.send_unreliably(from, to, exchange, &frame, loss);
        }
        let shakes_hands =
            (1.0 - self.network.loss_from(from)) * (1.0 - self.network.loss_from(to));
        let is_late = connect_within < HANDSHAKE_RETRY && !self.rng.random_bool(shakes_hands);
        if self.network.is_cut_either_way(from, to)
            || self.network.count_and_should_drop()
            || is_late
        {
            return self.push(self.now + connect_within, unreached);
        }
        self.send_stream(
            from,
            to,
            SimEvent::Request {
                from,
                boot,
                exchange,
                to,
                frame,
            },
        );
    }

    /// Delivers up to two copies of a request, one in twenty of them late. Unlike TCP, this needs no return path.
    fn send_unreliably(
        &mut self,
        from: HostIndex,
        to: HostIndex,
        exchange: ExchangeId,
        frame: &Bytes,
        loss: f64,
    ) {
        self.network.bootstrap_messages += 1;
        for _ in 0..self.rng.random_range(1..=2) {
            if !self.network.is_cut(from, to) && !self.rng.random_bool(loss) {
                let max_delay = if self.rng.random_ratio(1, 20) {
                    3_000
                } else {
                    30
                };
                let at = self.now + Duration::from_millis(self.rng.random_range(1..max_delay));
                // No process has the number 0, so the reply is discarded.
                self.push(
                    at,
                    SimEvent::Request {
                        from,
                        boot: 0,
                        exchange,
                        to,
                        frame: frame.clone(),
                    },
                );
            }
        }
    }

    /// Sends over TCP. Lost segments delay delivery, and the connection times out after `STREAM_TIMEOUT`.
    pub(super) fn send_stream(&mut self, from: HostIndex, to: HostIndex, event: SimEvent) {
        let mut late = Duration::ZERO;
        let mut loss = self.network.loss_from(from).max(self.network.loss_from(to));
        if self.network.crosses_sites(from, to) {
            self.network.cross_site_bytes += event.length();
            loss = loss.max(self.network.link_loss);
        }
        self.traffic.bytes += event.length();
        self.hosts[from].meter.count_frame(event.length());
        for _segment in 0..2 {
            let mut wait = RETRANSMIT;
            while self.rng.random_bool(loss) {
                late = late.saturating_add(wait);
                wait = wait.saturating_mul(2);
            }
        }
        let at = self.now + self.latency(from, Some(to)) * 2 + late.min(2 * STREAM_TIMEOUT);
        let broken = late > STREAM_TIMEOUT || self.network.is_cut_either_way(from, to);
        let dialler = match &event {
            SimEvent::Request {
                from,
                boot,
                exchange,
                ..
            } => Some((*from, *boot, *exchange)),
            SimEvent::Reply {
                to, boot, exchange, ..
            } => Some((*to, *boot, *exchange)),
            SimEvent::Datagram { .. }
            | SimEvent::NeighbourClosed(..)
            | SimEvent::Wake(_)
            | SimEvent::Heartbeat(..) => None,
        };
        match dialler {
            Some((to, boot, exchange)) if broken => {
                let answer = Err(DialError::Failed("timed out".to_owned()));
                let reply = SimEvent::Reply {
                    to,
                    boot,
                    exchange,
                    answer,
                };
                self.push(self.now + STREAM_TIMEOUT, reply);
            }
            _ => self.push(at, event),
        }
    }
}
