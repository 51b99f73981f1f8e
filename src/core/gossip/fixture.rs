//! Test fixture: one node's view of a small cluster, for unit tests of single components.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use rand::{SeedableRng as _, rngs::StdRng};

use super::{
    identity::{
        future_epoch_check::EpochLimit,
        peer::Peer,
        signed_record::{LeaveMessage, Record, RecordVerifier, Stamp},
    },
    members::MemberTable,
    read_only_context::GossipContext,
    swim::{
        foca_adapter::FocaAdapter,
        member::{MemberState, SwimStatus},
    },
    timing_profiles::Timing,
};
use crate::{
    membership::{MemberStatus, Metadata},
    node::{ClusterName, Epoch},
    signing::fixture::key,
};

/// Returns the test node with this number, in its first generation.
pub(super) fn peer(number: u8) -> Peer {
    Peer::new(
        key(number).id(),
        ([10, 0, 0, number], 7946).into(),
        Epoch(1),
        0,
    )
}

/// Returns the cluster name that all test nodes use.
pub(super) fn cluster() -> ClusterName {
    "chronik".parse().unwrap()
}

/// Returns the signed leave message of a test node's first generation.
pub(super) fn signed_leave(number: u8) -> LeaveMessage {
    LeaveMessage::sign(&key(number), &cluster(), peer(number))
}

/// Returns an arbitrary instant to use as the start of a test.
#[expect(
    clippy::disallowed_methods,
    reason = "tests need an arbitrary start time"
)]
pub(super) fn start() -> Instant {
    Instant::now()
}

/// Returns a test node's signed metadata record with the given version.
pub(super) fn record(number: u8, version: u32) -> Arc<Record> {
    let metadata = Metadata::placeholder(peer(number).id);
    let stamp = Stamp {
        epoch: Epoch(1),
        version,
    };
    Record::write(
        &key(number),
        &cluster(),
        (peer(number).addr(), stamp, 0),
        metadata,
    )
    .unwrap()
}

/// Node 1's view of the cluster.
pub(super) struct ClusterFixture {
    pub(super) swim: FocaAdapter,
    pub(super) members: MemberTable,
    pub(super) timing: Timing,
    pub(super) now: Instant,
    pub(super) epoch_limit: EpochLimit,
    pub(super) is_settling: bool,
}

impl ClusterFixture {
    /// Creates node 1's view with the given members, all alive.
    pub(super) fn of(numbers: impl IntoIterator<Item = u8>) -> Self {
        let now = start();
        let (timing, epoch_limit) = (Timing::LAN, EpochLimit::new(Epoch(0), now));
        let swim = FocaAdapter::new(
            peer(1),
            &timing,
            StdRng::seed_from_u64(2),
            RecordVerifier::new(cluster(), Record::read),
        );
        let members = MemberTable::new(peer(1).id);
        let mut view = Self {
            swim,
            members,
            timing,
            now,
            epoch_limit,
            is_settling: false,
        };
        numbers
            .into_iter()
            .for_each(|number| view.apply(MemberState::alive(peer(number))));
        view
    }

    /// Applies a member state to the SWIM engine and updates the member table.
    pub(super) fn apply(&mut self, member: MemberState) {
        self.swim.apply(
            member,
            super::inter_component_action::Dissemination::LocalOnly,
        );
        while self.swim.poll_output().is_some() {}
        let touched = self.swim.take_touched();
        self.members
            .update_from_swim(touched, &self.swim, MemberStatus::Alive, self.now);
    }

    /// Marks a member as suspect.
    pub(super) fn suspect(&mut self, number: u8, incarnation: u16) {
        self.apply(MemberState::new(
            peer(number),
            incarnation,
            SwimStatus::Suspect,
        ));
    }

    /// Records direct contact with a member.
    pub(super) fn record_contact(&mut self, number: u8) {
        self.members.record_contact(peer(number), self.now);
    }

    pub(super) fn advance(&mut self, wait: Duration) {
        self.now += wait;
    }

    pub(super) fn context(&self) -> GossipContext<'_> {
        GossipContext {
            now: self.now,
            epoch_limit: self.epoch_limit,
            timing: &self.timing,
            swim: &self.swim,
            members: &self.members,
            is_settling: self.is_settling,
            cpu: super::starvation::CpuState::Normal,
            sweep_began: None,
        }
    }
}
