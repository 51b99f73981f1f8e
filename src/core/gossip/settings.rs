//! Settings of the machine, and the construction of its parts from them.

use std::{collections::VecDeque, net::SocketAddr, time::Instant};

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use super::{
    action::Agenda,
    clock::Clock,
    comparing::Comparing,
    coordinates::Coordinates,
    detector::Detector,
    engine::Engine,
    horizon::Horizon,
    joining::Joining,
    keyrings::Keyrings,
    link::Link,
    own::Own,
    partition::Partition,
    parts::{Parts, Phase},
    peer::Peer,
    record::{ReadRecord, Reader},
    roster::Roster,
    timing::Timing,
};
use crate::{
    membership::Metadata,
    node::{ClusterName, Epoch},
    signing::NodeKey,
    wire::{Encryption, Wire},
};

/// Everything the machine needs to know before it starts.
#[derive(Debug, Clone)]
pub struct Settings {
    /// Cluster; agents of others are never listened to.
    pub cluster: ClusterName,
    /// Speed of the protocol.
    pub timing: Timing,
    /// Key of this node, from which its id is derived.
    pub key: NodeKey,
    /// Address at which it gossips.
    pub addr: SocketAddr,
    /// Number of its start, persisted already.
    pub epoch: Epoch,
    /// The latest start before this one that this node's record knew; a later one was another process's, or the record went back.
    pub former: Option<Epoch>,
    /// Metadata of this node.
    pub metadata: Metadata,
    /// Members of the last run, to try beside the seeds.
    pub cached: Vec<SocketAddr>,
    /// Encryption of packets; `None` for none.
    pub encryption: Option<Encryption>,
    /// Reader of others' metadata: [`Record::read`](super::Record::read).
    pub read_record: ReadRecord,
    /// Seed of the generator: the same seed and the same input give the same output.
    pub seed: u64,
}

impl Settings {
    /// Builds the parts, and returns them with the metadata that they have yet to publish.
    pub(super) fn assemble(self, now: Instant) -> (Box<Parts>, Metadata) {
        let me = Peer::new(self.key.id(), self.addr, self.epoch, 0);
        let Self { cluster, timing, key, former, metadata, cached, encryption, read_record, seed, .. } = self;
        let mut rng = StdRng::seed_from_u64(seed);
        let engine_rng = StdRng::seed_from_u64(rng.random());
        let own = Own::new(key, cluster.clone(), rng.random(), former);
        let secret = StdRng::seed_from_u64(seed.rotate_left(1)).random();
        let parts = Box::new(Parts {
            engine: Engine::new(me, &timing, engine_rng, Reader::new(cluster.clone(), read_record)),
            roster: Roster::new(me.id),
            detector: Detector::default(),
            partition: Partition::default(),
            joining: Joining::new(me.addr(), cached),
            comparing: Comparing::new(&timing),
            link: Link::new(Wire::new(cluster, encryption), secret),
            keyrings: Keyrings::default(),
            clock: Clock::new(rng, now),
            coordinates: Coordinates::new(StdRng::seed_from_u64(!seed)),
            own,
            horizon: Horizon::new(me.epoch(), now),
            agenda: Agenda::default(),
            timing,
            phase: Phase::Running,
            events: VecDeque::new(),
        });
        (parts, metadata)
    }
}
