//! Builds clusters for benchmarks by passing messages between nodes directly, without a network or a clock.

use std::{
    net::SocketAddr,
    num::NonZeroU16,
    time::{Duration, Instant},
};

use bytes::Bytes;
use chronik_core::{
    bootstrap::{self, BootstrapPolicy, BootstrapRecord, FounderExpectation, NodeRecord},
    gossip::{self, Backlog, DialError, Gossip, Settings, Timing, Transmit},
    machine::Machine,
    membership::{BootstrapSummary, Metadata},
    node::{Epoch, Role},
    signing::{KEY_LEN, NodeKey},
};
use rand::{SeedableRng as _, rngs::StdRng};
use zeroize::Zeroizing;

/// Timeout for a node's next probe, which it sends every 300 ms.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

fn addr(number: usize) -> SocketAddr {
    let [.., high, low] = number.to_be_bytes();
    ([10, 0, high, low], 7946).into()
}

fn key(number: usize) -> NodeKey {
    let mut secret = Zeroizing::new([0; KEY_LEN]);
    secret[..8].copy_from_slice(&number.to_be_bytes());
    NodeKey::new(&secret)
}

/// Creates a node with realistic metadata: an endpoint and a tag.
fn node(number: usize, now: Instant) -> Gossip {
    let addr = addr(number);
    let metadata = Metadata {
        name: format!("node-{number}").parse().unwrap(),
        role: Role::Server,
        expect: None,
        endpoints: [("raft".parse().unwrap(), addr.to_string())].into(),
        tags: [("zone".parse().unwrap(), "eu-central-1a".to_owned())].into(),
        bootstrap: BootstrapSummary::default(),
    };
    let settings = Settings {
        cluster: "chronik".parse().unwrap(),
        timing: Timing::LAN,
        key: key(number),
        addr,
        epoch: Epoch(1),
        former: None,
        metadata,
        cached: vec![],
        encryption: None,
        read_record: gossip::Record::read,
        seed: number as u64,
    };
    Gossip::new(settings, now).unwrap()
}

/// Delivers the stream requests of `from` to `answer` until there are no more.
fn deliver_dials(
    from: &mut Gossip,
    now: Instant,
    mut answer: impl FnMut(SocketAddr, &[u8]) -> Option<Bytes>,
) {
    while let Some(dial) = from.poll_dial() {
        let mut reply = answer(from.me().addr(), &dial.frame).map(Vec::from);
        let reply = reply
            .as_deref_mut()
            .ok_or_else(|| DialError::Failed("silence".to_owned()));
        from.handle_reply(dial.exchange, reply, now);
    }
}

/// A hub node that knows every member, and the first member to join it, which knows only the hub.
pub(super) struct HubCluster {
    pub(super) node: Gossip,
    first: Gossip,
    pub(super) now: Instant,
}

impl HubCluster {
    /// Creates the hub of a cluster of `size`. Its rumours about all members but the first are still queued.
    pub(super) fn with_size(size: usize, now: Instant) -> Self {
        let mut hub = Self::pair(now);
        hub.settle();
        hub.grow(size);
        hub
    }

    /// Like `with_size`, but the first node has not announced its join yet.
    pub(super) fn with_pending_rumour(size: usize, now: Instant) -> Self {
        let mut hub = Self::pair(now);
        deliver_dials(&mut hub.first, now, |from, frame| {
            hub.node.handle_request(from, &mut frame.to_vec(), now)
        });
        hub.grow(size);
        hub
    }

    fn pair(now: Instant) -> Self {
        let (node, mut first) = (node(0, now), node(1, now));
        first.set_seeds([node.me().addr()], now);
        Self { node, first, now }
    }

    fn grow(&mut self, size: usize) {
        for number in 2..size {
            // Discard the responses; otherwise each of 1,000 nodes would verify 1,000 signatures.
            let mut joining = self.joining_node(number);
            while let Some(dial) = joining.poll_dial() {
                self.node
                    .handle_request(addr(number), &mut dial.frame.to_vec(), self.now);
            }
        }
        self.drain();
        let known = self.node.membership().active().count();
        assert_eq!(known, size, "not all nodes have joined");
    }

    /// Exchanges packets between the hub and the first node until neither has queued rumours.
    fn settle(&mut self) {
        let end = self.now + PROBE_TIMEOUT;
        let mut due = Some(self.now);
        while let Some(now) = due.filter(|now| *now < end) {
            self.now = now;
            deliver_packets(&mut self.first, &mut self.node, now);
            deliver_packets(&mut self.node, &mut self.first, now);
            deliver_packets(&mut self.first, &mut self.node, now);
            due = [self.first.poll_timeout(), self.node.poll_timeout()]
                .into_iter()
                .flatten()
                .min();
        }
        assert_eq!(
            [self.first.backlog(), self.node.backlog()],
            [Backlog::default(); 2],
            "expected no queued rumours"
        );
    }

    fn joining_node(&self, number: usize) -> Gossip {
        let mut joining = node(number, self.now);
        joining.set_seeds([self.node.me().addr()], self.now);
        joining
    }

    /// Joins one more node, which learns all existing members.
    pub(super) fn join(&mut self, number: usize) -> Gossip {
        let mut joining = self.joining_node(number);
        deliver_dials(&mut joining, self.now, |from, frame| {
            self.node
                .handle_request(from, &mut frame.to_vec(), self.now)
        });
        joining
    }

    /// Runs the first node until it sends a probe, and returns its address and the probe.
    pub(super) fn next_ping(&mut self) -> (SocketAddr, Bytes) {
        let (from, hub) = (self.first.me().addr(), self.node.me().addr());
        // Probes are the datagrams that get a response.
        while let Some(due) = self
            .first
            .poll_timeout()
            .filter(|due| *due < self.now + PROBE_TIMEOUT)
        {
            self.first.handle_timeout(due);
            while let Some(Transmit { to, payload }) = self.first.poll_transmit() {
                assert_eq!(to, hub, "the first node knows only the hub");
                self.node.handle_datagram(from, &payload, self.now);
                if self.drain() > 0 {
                    return (from, payload);
                }
            }
        }
        panic!("no probe in {PROBE_TIMEOUT:?}");
    }

    /// Discards the queued outgoing datagrams and returns their number.
    pub(super) fn drain(&mut self) -> usize {
        std::iter::from_fn(|| self.node.poll_transmit()).count()
    }
}

/// Fires one node's due timers and delivers its packets to the other.
fn deliver_packets(from: &mut Gossip, to: &mut Gossip, now: Instant) {
    if from.poll_timeout().is_some_and(|due| due <= now) {
        from.handle_timeout(now);
    }
    deliver_dials(from, now, |addr, frame| {
        to.handle_request(addr, &mut frame.to_vec(), now)
    });
    while let Some(transmit) = from.poll_transmit() {
        to.handle_datagram(from.me().addr(), &transmit.payload, now);
    }
}

/// Creates the full state machine of one of `size` servers that are waiting for `expect` servers.
pub(super) fn machine(size: usize, expect: NonZeroU16, now: Instant) -> Machine {
    let gossip = node(0, now);
    let config = bootstrap::Config {
        cluster_name: "chronik".parse().unwrap(),
        role: Role::Server,
        name: "node-0".parse().unwrap(),
        addr: gossip.me().addr(),
        endpoints: gossip.own_metadata().endpoints.clone(),
        zone: Some("eu-central-1a".to_owned()),
        terms: Some(FounderExpectation::Count(expect)),
        admission: BootstrapPolicy::Found,
        entry: bootstrap::ServerJoinMethod::Free,
        directive_scope: bootstrap::DirectiveScope::Here,
        timing: bootstrap::BallotTiming::LAN,
    };
    let record = NodeRecord {
        epoch: Epoch(1),
        bootstrap: BootstrapRecord::empty(key(0)),
    };
    let mut machine = Machine::new(gossip, config, record, StdRng::seed_from_u64(1), now);
    for number in 1..size {
        let mut joining = node(number, now);
        joining.set_seeds([machine.me().addr()], now);
        deliver_dials(&mut joining, now, |from, frame| {
            machine.handle_request(from, &mut frame.to_vec(), now)
        });
    }
    machine.finish_input(now);
    assert_eq!(
        machine.membership().active().count(),
        size,
        "not all nodes have joined"
    );
    machine
}
