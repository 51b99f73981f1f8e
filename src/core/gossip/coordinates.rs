//! Network coordinates of this node and its peers, estimated from probe round-trip times. Implements Vivaldi with
//! heights: Dabek, Cox, Kaashoek and Morris, "Vivaldi: A Decentralized Network Coordinate System" (SIGCOMM 2004). A
//! peer's self-reported coordinate is trusted only as far as a measured round trip supports it.

use std::{collections::BTreeMap, time::Duration};

use rand::{RngExt as _, rngs::StdRng};

use super::{
    identity::peer::Peer,
    swim::{codec::put_item, foca_adapter::OutgoingMessage, message::MessageType},
    sync::rumours::Rumour,
};
use crate::{
    membership::{Coordinate, DIMENSIONS, distance},
    node::NodeId,
    wire::MAX_PAYLOAD,
};

/// The Vivaldi algorithm's gain: the fraction of the prediction error by which one round-trip sample adjusts this
/// node's position and error estimate. The Vivaldi paper calls it `c_c` and `c_e`.
const GAIN: f64 = 0.25;
/// Lower bound on any node's error estimate, whatever it reports. Real round-trip times vary by more than this.
const MIN_ERROR: f64 = 0.02;
/// Cap on the relative error of one round-trip sample, as a multiple of this node's own error estimate. The cap keeps a
/// lying peer from moving a stable coordinate far. A real change in the network still gets through: every sample is
/// then off, so the error estimate grows, and the cap with it.
const MAX_ERROR_FACTOR: f64 = 3.0;
/// Minimum height (access link latency) in seconds, so that heights never reach zero and can grow again; as in Serf.
const MIN_HEIGHT: f64 = 10e-6;
/// Fraction by which each round-trip sample pulls this node's coordinate towards the origin, so that the coordinates do
/// not drift over time. The pull is tiny compared with the distance that a sample can move the coordinate.
const GRAVITY: f64 = 1e-4;
/// Longest round-trip time that is accepted. A longer one indicates a process pause, not network distance; as in Serf.
const MAX_RTT: Duration = Duration::from_secs(10);
/// Number of samples in the median filter that discards a single delayed round trip; as in Serf.
const MEDIAN_SAMPLES: usize = 3;
/// Distance that this node's coordinate must move before it is sent to a peer again.
const RESEND_DISTANCE: Duration = Duration::from_micros(250);
/// Makes coordinate updates to distant peers rarer. This node resends its coordinate to a peer once it has moved by
/// `RESEND_DISTANCE` plus this fraction of the round-trip time to that peer.
const RESEND_RTT_FRACTION: f64 = 0.05;
/// Number of acks after which the coordinate is resent even if it has not moved, because datagrams can be lost.
const RESEND_AFTER_ACKS: u8 = 16;

/// The network coordinates of this node and its peers.
#[derive(Debug)]
pub(super) struct Coordinates {
    position: [f64; DIMENSIONS],
    height: f64,
    error: f64,
    /// A separate RNG, so that coordinates do not affect the random choices of the other gossip components.
    rng: StdRng,
    /// The coordinate published to peers, or `None` before the first round trip.
    own: Option<Coordinate>,
    known: BTreeMap<NodeId, PeerPosition>,
}

/// Per-peer state: the peer's coordinate, recent round-trip times, and the coordinate last sent to it.
#[derive(Debug, Default)]
struct PeerPosition {
    coordinate: Option<Coordinate>,
    /// Recent round-trip times, newest first.
    recent: Vec<Duration>,
    last_sent: Option<(Peer, Coordinate)>,
    /// Number of acks sent to the peer since it was last sent this node's coordinate.
    acks_since_sent: u8,
}

impl PeerPosition {
    fn median_rtt(&self) -> Option<Duration> {
        let mut recent = self.recent.clone();
        recent.sort_unstable();
        recent.get(recent.len() / 2).copied()
    }
}

impl Coordinates {
    /// Creates the initial state, at the origin and with maximum error.
    pub(super) fn new(rng: StdRng) -> Self {
        let position = [0.0; DIMENSIONS];
        Self {
            position,
            height: MIN_HEIGHT,
            error: 1.0,
            rng,
            own: None,
            known: BTreeMap::new(),
        }
    }

    /// Returns this node's coordinate, or `None` before the first measured round trip.
    pub(super) fn own(&self) -> Option<Coordinate> {
        self.own
    }

    /// Returns the coordinate that a peer last reported.
    pub(super) fn of(&self, id: &NodeId) -> Option<Coordinate> {
        self.known.get(id)?.coordinate
    }

    /// Stores the coordinate that a peer reported.
    pub(super) fn set_peer(&mut self, id: NodeId, coordinate: Coordinate) {
        self.known.entry(id).or_default().coordinate = Some(coordinate);
    }

    /// Records a round-trip time to a peer and updates this node's coordinate.
    ///
    /// The median of the last few round trips is used, so that one delayed ack does not move the coordinate.
    pub(super) fn measure(&mut self, id: NodeId, rtt: Duration) {
        if rtt > MAX_RTT {
            return;
        }

        let peer = self.known.entry(id).or_default();
        peer.recent.truncate(MEDIAN_SAMPLES - 1);
        peer.recent.insert(0, rtt);
        let median = peer.median_rtt().unwrap_or(rtt);
        let median_seconds = median.as_secs_f64().max(MIN_HEIGHT);

        // If the peer has no coordinate yet, publish the current position (initially the origin): one node has to go
        // first.
        if let Some(theirs) = peer.coordinate {
            self.update_position(median_seconds, &theirs);
        }

        self.own = Coordinate::new(self.position, self.height, self.error).ok();
        if self.own.is_none() {
            // The coordinate is out of range, so reset it.
            self.position = [0.0; DIMENSIONS];
            self.height = MIN_HEIGHT;
            self.error = 1.0;
        }
    }

    /// Updates this node's position with the algorithm in figure 3 of the Vivaldi paper, limiting the effect of one
    /// sample.
    fn update_position(&mut self, rtt: f64, theirs: &Coordinate) {
        // The residual is positive if the measured round trip is longer than the coordinates predict.
        let peer_position = theirs.position();
        let separation = distance(&self.position, &peer_position);
        let heights = self.height + theirs.height();
        let residual = rtt - (separation + heights);
        let sample_error = (residual.abs() / rtt)
            .min(MAX_ERROR_FACTOR * self.error)
            .min(1.0);

        // The less accurate this node is compared with the peer, the more the sample counts.
        let weight = self.error / (self.error + theirs.error().max(MIN_ERROR));
        let gain = GAIN * weight;
        self.error = (self.error * (1.0 - gain) + sample_error * gain).clamp(MIN_ERROR, 1.0);

        // A positive force pushes this node away from the peer.
        let force = gain * (sample_error * rtt).copysign(residual);
        let direction = self.direction(&peer_position, separation);
        for (axis, along) in self.position.iter_mut().zip(direction) {
            *axis = (*axis + along * force) * (1.0 - GRAVITY);
        }

        // The height takes its share of the force, except if the separation is too small to divide by.
        if separation > MIN_HEIGHT {
            self.height = (self.height + force * heights / separation).max(MIN_HEIGHT);
        }
    }

    /// Returns the unit vector pointing away from `peer_position`, or a random one if this node is there too.
    fn direction(
        &mut self,
        peer_position: &[f64; DIMENSIONS],
        separation: f64,
    ) -> [f64; DIMENSIONS] {
        if separation > MIN_HEIGHT / 10.0 {
            let mut away = self.position;
            for (axis, theirs) in away.iter_mut().zip(peer_position) {
                *axis = (*axis - theirs) / separation;
            }
            return away;
        }

        let random: [f64; DIMENSIONS] = std::array::from_fn(|_| self.rng.random_range(-1.0..1.0));
        let length = distance(&random, &[0.0; DIMENSIONS]).max(f64::MIN_POSITIVE);
        random.map(|axis| axis / length)
    }

    /// Appends this node's network coordinate to an outgoing ack if the recipient's copy is out of date. The coordinate
    /// goes last in the message, so an agent that cannot parse it has already processed everything else.
    pub(super) fn append_to(&mut self, sent: &mut OutgoingMessage) {
        // An item has a two-byte length and a type tag.
        let fits = sent.bytes.len() + 2 + 1 + Coordinate::LEN <= MAX_PAYLOAD;
        let is_ack = matches!(sent.header.message, MessageType::Ack(_));
        if !fits || !is_ack {
            return;
        }

        if let Some(own) = self.update_for(&sent.to) {
            put_item(&Rumour::Coordinate(sent.to, own).encode(), &mut sent.bytes);
        }
    }

    /// Returns the coordinate to include in an ack to `peer`, or `None` if the peer's copy is still accurate and
    /// recent, or this node has no coordinate. A coordinate that is returned counts as sent.
    fn update_for(&mut self, peer: &Peer) -> Option<Coordinate> {
        let own = self.own?;
        let known = self.known.entry(peer.id).or_default();
        known.acks_since_sent = known.acks_since_sent.saturating_add(1);

        let rtt = known.median_rtt().unwrap_or_default();
        let threshold = RESEND_DISTANCE + rtt.mul_f64(RESEND_RTT_FRACTION);
        // The copy is stale if none was sent, the peer has restarted or rejoined since, or the coordinate has moved
        // enough.
        let is_stale = known.last_sent.is_none_or(|(recipient, sent)| {
            recipient != *peer || distance_moved(&sent, &own) > threshold.as_secs_f64()
        });
        if !is_stale && known.acks_since_sent < RESEND_AFTER_ACKS {
            return None;
        }

        known.last_sent = Some((*peer, own));
        known.acks_since_sent = 0;
        Some(own)
    }

    /// Drops the state of peers for which `known` returns false.
    pub(super) fn retain(&mut self, known: impl Fn(&NodeId) -> bool) {
        self.known.retain(|id, _| known(id));
    }
}

/// Returns the most that a round-trip estimate can change, in seconds, when a node moves between two coordinates.
fn distance_moved(from: &Coordinate, to: &Coordinate) -> f64 {
    distance(&from.position(), &to.position()) + (from.height() - to.height()).abs()
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng as _;

    use super::*;
    use crate::node::Epoch;

    const MS: Duration = Duration::from_millis(1);

    fn peer(last: u8) -> Peer {
        let id = NodeId::try_from([last; 16]).unwrap();
        Peer::new(id, ([10, 0, 0, last], 7946).into(), Epoch(1), 0)
    }

    fn node(seed: u64) -> Coordinates {
        Coordinates::new(StdRng::seed_from_u64(seed))
    }

    #[test]
    fn two_nodes_converge_on_their_round_trip_time() {
        let mut first = node(1);
        let mut second = node(2);

        for _ in 0..50 {
            first.measure(peer(2).id, 10 * MS);
            second.set_peer(peer(1).id, first.own().unwrap());
            second.measure(peer(1).id, 10 * MS);
            first.set_peer(peer(2).id, second.own().unwrap());
        }

        let estimate = first.own().unwrap().round_trip(&second.own().unwrap());
        assert!(estimate.abs_diff(10 * MS) < MS / 2, "{estimate:?}");
        assert!(first.own().unwrap().error() < 0.1);
    }

    #[test]
    fn implausible_and_outlier_samples_do_not_move_coordinate() {
        let mut local = node(1);
        local.set_peer(
            peer(2).id,
            Coordinate::new([0.01, 0.0, 0.0], 0.0, 0.1).unwrap(),
        );

        // A node gets its coordinate from its first valid sample. One above `MAX_RTT` is discarded.
        local.measure(peer(2).id, MAX_RTT + MS);
        assert_eq!(local.own(), None);

        // Once the coordinate has settled at 10 ms, single extreme samples barely move it.
        for _ in 0..100 {
            local.measure(peer(2).id, 10 * MS);
        }
        let before = local.own().unwrap();
        local.measure(peer(2).id, MAX_RTT);
        local.measure(peer(2).id, Duration::ZERO);
        assert!(distance_moved(&before, &local.own().unwrap()) < 0.0005);
    }

    /// This holds whatever coordinate and error estimate the peer reports.
    #[test]
    fn false_coordinate_barely_moves_converged_node() {
        let honest = peer(2).id;
        let liar = peer(3).id;
        let mut local = node(1);
        local.set_peer(honest, Coordinate::new([0.01, 0.0, 0.0], 0.0, 0.1).unwrap());
        for _ in 0..100 {
            local.measure(honest, 10 * MS);
        }
        let before = local.own().unwrap();

        // The liar claims to be seconds away, with an error estimate of zero.
        local.set_peer(liar, Coordinate::new([2.0, 2.0, -2.0], 0.6, 0.0).unwrap());
        local.measure(liar, 10 * MS);

        let moved = distance_moved(&before, &local.own().unwrap());
        assert!(moved > 0.0, "{moved}");
        assert!(moved < 0.001, "{moved}");
    }

    #[test]
    fn coordinate_is_sent_initially_after_moving_and_periodically() {
        let mut local = node(1);
        assert_eq!(
            local.update_for(&peer(2)),
            None,
            "no round trip has been measured"
        );

        local.measure(peer(2).id, 10 * MS);
        let ack_has_coordinate = |local: &mut Coordinates, to| local.update_for(&to).is_some();
        assert!(ack_has_coordinate(&mut local, peer(2)));

        let acks_until_resend = (1..).find(|_| ack_has_coordinate(&mut local, peer(2)));
        assert_eq!(acks_until_resend, Some(usize::from(RESEND_AFTER_ACKS)));

        let renewed = peer(2).with_generation(Epoch(1), 1);
        assert!(
            ack_has_coordinate(&mut local, renewed),
            "a new generation needs the coordinate again"
        );
        assert!(!ack_has_coordinate(&mut local, renewed));

        local.position = [0.001, 0.0, 0.0];
        local.measure(peer(2).id, 10 * MS);
        assert!(
            ack_has_coordinate(&mut local, renewed),
            "the coordinate moved by a tenth of the round trip"
        );
    }
}
