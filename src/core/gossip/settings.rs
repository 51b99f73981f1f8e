//! Startup settings of the gossip state machine, and construction of its components.

use std::{collections::VecDeque, net::SocketAddr, time::Instant};

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use super::{
    component_dispatch::{GossipComponents, GossipPhase},
    coordinates::Coordinates,
    detector::Detector,
    identity::{
        future_epoch_check::EpochLimit,
        local_key::LocalKey,
        peer::Peer,
        signed_record::{ReadRecord, RecordVerifier},
    },
    inter_component_action::ActionQueue,
    join::JoinState,
    keyring_rpc::KeyringRpc,
    members::MemberTable,
    net::packet_io::Link,
    swim::foca_adapter::FocaAdapter,
    sync::{anti_entropy::AntiEntropy, partition_recovery::PartitionHealer},
    timer_queue::GossipTimers,
    timing_profiles::Timing,
};
use crate::{
    membership::Metadata,
    node::{ClusterName, Epoch},
    signing::NodeKey,
    wire::{Encryption, Wire},
};

/// The settings required to start the gossip state machine.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The cluster name. Packets from other clusters are rejected.
    pub cluster: ClusterName,
    /// The protocol's intervals and timeouts.
    pub timing: Timing,
    /// This node's signing key, from which its id is derived.
    pub key: NodeKey,
    /// The gossip address that this node advertises.
    pub addr: SocketAddr,
    /// The epoch (start timestamp) of this run, which must already be persisted.
    pub epoch: Epoch,
    /// The start timestamp (epoch) of this node's previous run, as saved on disk. If peers know of a run between that
    /// one and this one, another process has used this node's key or the state directory was restored from a backup.
    pub former: Option<Epoch>,
    /// Metadata of this node.
    pub metadata: Metadata,
    /// Member addresses from the previous run, dialled in addition to the seeds.
    pub cached: Vec<SocketAddr>,
    /// Packet encryption settings, or `None` to disable encryption.
    pub encryption: Option<Encryption>,
    /// The function that verifies and decodes other nodes' metadata, normally [`Record::read`](super::Record::read).
    pub read_record: ReadRecord,
    /// The RNG seed. The same seed and the same input give the same output.
    pub seed: u64,
}

impl Settings {
    /// Builds the components, and returns them with this node's metadata, which has not been published yet.
    pub(super) fn assemble(self, now: Instant) -> (Box<GossipComponents>, Metadata) {
        let me = Peer::new(self.key.id(), self.addr, self.epoch, 0);
        let Self {
            cluster,
            timing,
            key,
            former,
            metadata,
            cached,
            encryption,
            read_record,
            seed,
            ..
        } = self;

        // Every random value derives from the one seed, so that a run can be reproduced.
        let mut rng = StdRng::seed_from_u64(seed);
        let engine_rng = StdRng::seed_from_u64(rng.random());
        // The instance id tells this process apart from any other that uses the same node key.
        let instance = rng.random();
        let cookie_secret = StdRng::seed_from_u64(seed.rotate_left(1)).random();

        let local_key = LocalKey::new(key, cluster.clone(), instance, former);
        let components = Box::new(GossipComponents {
            swim: FocaAdapter::new(
                me,
                &timing,
                engine_rng,
                RecordVerifier::new(cluster.clone(), read_record),
            ),
            members: MemberTable::new(me.id),
            detector: Detector::default(),
            partition: PartitionHealer::default(),
            joining: JoinState::new(me.addr(), cached),
            anti_entropy: AntiEntropy::new(&timing),
            link: Link::new(Wire::new(cluster, encryption), cookie_secret),
            keyring_rpc: KeyringRpc::default(),
            timers: GossipTimers::new(rng, now),
            coordinates: Coordinates::new(StdRng::seed_from_u64(!seed)),
            local_key,
            epoch_limit: EpochLimit::new(me.epoch(), now),
            actions: ActionQueue::default(),
            timing,
            phase: GossipPhase::Running,
            events: VecDeque::new(),
        });
        (components, metadata)
    }
}
