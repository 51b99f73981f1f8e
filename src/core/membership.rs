//! The public membership view: an ordered, versioned list of members, derived from gossip.

pub mod check_results;
mod coordinate;
pub mod datacenter;
pub(crate) mod drift;
pub mod former_id;
mod metadata;
mod reserved_tag;
pub mod standing;

use std::{
    collections::BTreeMap,
    fmt,
    net::SocketAddr,
    ops::Deref,
    sync::Arc,
    time::{Duration, Instant},
};

use minicbor::{Decode, Encode};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::reserved_tag::ReservedTag;
pub use self::{
    coordinate::{Coordinate, DIMENSIONS, ImpossibleCoordinate, distance},
    metadata::{Attestation, BootstrapSummary, Metadata},
};

use crate::{
    node::{Epoch, NodeId, Role},
    string_enum::StringEnum,
};

/// A member's liveness status since its latest known start or rejoin.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum MemberStatus {
    /// Responds to probes, from this node or from other members.
    Alive,
    /// Missed a probe and has not yet refuted the resulting suspicion.
    Suspect,
    /// Did not refute a suspicion before it timed out: crashed, paused or unreachable.
    Failed,
    /// Left the cluster gracefully.
    Left,
}

impl MemberStatus {
    /// Returns true for alive and suspect members. A suspicion alone does not remove a member.
    pub fn is_active(self) -> bool {
        matches!(self, Self::Alive | Self::Suspect)
    }
}

impl StringEnum for MemberStatus {
    const ALL: &'static [Self] = &[Self::Alive, Self::Suspect, Self::Failed, Self::Left];

    fn word(self) -> &'static str {
        match self {
            Self::Alive => "alive",
            Self::Suspect => "suspect",
            Self::Failed => "failed",
            Self::Left => "left",
        }
    }

    fn meaning(self) -> &'static str {
        match self {
            Self::Alive => "Responds to probes, directly or through another member",
            Self::Suspect => "Missed a probe and has not yet confirmed that it is alive",
            Self::Failed => {
                "Did not respond before the suspicion timeout: crashed, paused or unreachable"
            }
            Self::Left => "Left gracefully",
        }
    }
}

impl fmt::Display for MemberStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.word())
    }
}

/// The path by which a member answers probes, ordered from best to worst.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
    JsonSchema,
    Encode,
    Decode,
)]
#[serde(rename_all = "lowercase")]
#[cbor(index_only)]
pub enum Reach {
    /// UDP works in both directions.
    #[n(0)]
    Datagram,
    /// UDP is lost or blocked, but the member answered over TCP.
    #[n(1)]
    Stream,
    /// The member is reachable only indirectly, through other members.
    #[n(2)]
    Others,
}

/// A node in the membership view. It dereferences to its metadata, so `member.name` and `member.role` work directly.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    /// The member's node id.
    pub id: NodeId,
    /// The member's gossip address.
    pub addr: SocketAddr,
    /// The member's liveness status.
    pub status: MemberStatus,
    /// The metadata that the member publishes. It is shared because the view is cloned for readers on every change.
    /// Until it arrives, the member appears as an observer named after its id.
    pub metadata: Arc<Metadata>,
    /// The epoch (timestamp) of the member's latest known start.
    pub epoch: Epoch,
    /// Time at which the member's status last changed.
    pub since: Instant,
    /// Time of the last packet received directly from the member; `None` if it is known only through other members.
    pub last_heard: Option<Instant>,
    /// Set if the member is flapping (repeatedly suspected or declared failed within seconds), or if its messages
    /// arrive but its address is unreachable.
    pub degraded: bool,
    /// Smoothed UDP round-trip time to the member; `None` until it has answered a UDP probe.
    pub rtt: Option<Duration>,
    /// The path by which the member answered the last probe.
    pub reach: Option<Reach>,
    /// The member's network coordinate; `None` until it has announced one.
    pub coordinate: Option<Coordinate>,
}

impl Deref for Member {
    type Target = Metadata;

    fn deref(&self) -> &Metadata {
        &self.metadata
    }
}

/// All known members, including this node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Membership {
    /// Version of the view. It increases with every visible change, except changes to `last_heard`, `rtt`, `reach` and
    /// `coordinate`.
    pub index: u64,
    /// Members by id, so that every listing has the same order everywhere.
    pub members: BTreeMap<NodeId, Member>,
}

impl Membership {
    /// Returns the members that are alive or suspect.
    pub fn active(&self) -> impl Iterator<Item = &Member> {
        self.members
            .values()
            .filter(|member| member.status.is_active())
    }

    /// Returns true if this agent is the only live member, and others may return.
    pub fn have_all_others_failed(&self) -> bool {
        let mut members = self.members.values();
        self.active().count() == 1 && members.any(|member| member.status == MemberStatus::Failed)
    }

    /// Returns the alive or suspect members that have the server role.
    pub fn active_servers(&self) -> impl Iterator<Item = &Member> {
        self.active().filter(|member| member.role == Role::Server)
    }
}
