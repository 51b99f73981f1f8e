//! Defines the identity that a server keeps with its data, and the reasons to refuse it.

use serde::{Deserialize, Serialize};

use crate::bootstrap::{ClusterId, ServerReport};

/// A report from a server that may start from its seat.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SeatReport {
    /// What the server says about its data.
    pub report: ServerReport,
    /// The member to which the data belongs, if the server keeps that.
    pub identity: Option<DataIdentity>,
    /// True if a launcher is about to start the server.
    pub is_start: bool,
    /// True if the report has no server id.
    pub is_unnamed: bool,
}

/// How the caller records a [`SeatReport`] that has been accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecordAs {
    /// A start, from which the server counts as having data.
    Start,
    /// A report. An empty server that joins from its seat has data only once it says so.
    Report,
}

/// The member to which a server's data belongs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataIdentity {
    pub cluster_id: ClusterId,
    pub ordinal: u32,
}

/// Why the data that a server presents may not start on this host.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error(
        "the server's data belongs to cluster {presented}, but the agents' cluster is {known}: mount \
         the right volume, or see \"If agents lose their state\" in own-server.md"
    )]
    OtherCluster {
        presented: ClusterId,
        known: ClusterId,
    },
    #[error(
        "the server had data before it first got its peers, so its ordinal may have changed: see \
         \"If agents lose their state\" in own-server.md"
    )]
    Earlier,
    #[error(
        "the server's data is that of member {ordinal}, which may still run on {holder}: if the data \
         has moved, stop that host"
    )]
    HolderMayRun { ordinal: u32, holder: String },
    #[error(
        "the server's data is a copy of member {ordinal}, which {holder} holds: mount the right \
         volume, move the copy aside, or replace {holder} first"
    )]
    Copy { ordinal: u32, holder: String },
    #[error(
        "the server's data is that of member {0}, which has been replaced: move the data aside, and \
         the server joins as a new member"
    )]
    Replaced(u32),
    #[error(
        "no seat that this agent knows has had the data of member {0}: mount the right volume, or see `chronik-agent status`"
    )]
    Unknown(u32),
}

/// The kind of a [`Refusal`], which other agents learn.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RefusalKind {
    OtherCluster,
    InUse,
    Replaced,
    /// The seat is full, but the server's directory is not the one that had its data.
    OtherDirectory,
}

impl Refusal {
    /// Returns `None` for a refusal that says nothing about the data.
    pub(super) fn kind(&self) -> Option<RefusalKind> {
        match self {
            Self::OtherCluster { .. } | Self::Earlier => Some(RefusalKind::OtherCluster),
            Self::HolderMayRun { .. } | Self::Copy { .. } => Some(RefusalKind::InUse),
            Self::Replaced(_) => Some(RefusalKind::Replaced),
            Self::Unknown(_) => None,
        }
    }
}

/// The identity that came with the local server's last report of data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Presented {
    #[serde(flatten)]
    pub(super) identity: DataIdentity,
    /// True if the holder has run beside this data. It must then be permanently gone before this copy may start.
    pub(super) is_copy: bool,
}
