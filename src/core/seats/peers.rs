//! Defines the answer to a request for the peers. `start/seat` has its rules.

use std::net::IpAddr;

use super::identity::Refusal;
use crate::bootstrap::{ClusterId, DisplayList};

/// The answer to a server whose host holds a seat.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peers {
    pub cluster_id: ClusterId,
    pub seat: u32,
    pub ordinal: u32,
    /// True if this host creates the cluster.
    pub create: bool,
    /// Every seat, in order.
    pub peers: Vec<Peer>,
}

/// One seat, with its present or last holder.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    pub seat: u32,
    pub ordinal: u32,
    pub name: String,
    pub ip: IpAddr,
    pub status: PeerStatus,
    pub has_data: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PeerStatus {
    Alive,
    /// The holder's agent does not respond, but may return.
    Down,
    /// The holder will not return to this seat.
    Gone,
}

/// Identifies a cluster's seats. Each ballot about them yields a new version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SeatsVersion {
    pub(super) cluster_id: ClusterId,
    pub(super) index: u64,
}

/// The reason why a server gets no peers yet.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NoPeers {
    /// The reasons of the bootstrap decision say why.
    #[error("this agent has no cluster that its server may join")]
    NoCluster,
    /// The same, but only the bootstrap's own timers and ballot are left.
    #[error("the agents are about to agree on a cluster")]
    Bootstrapping,
    #[error(
        "a server lists the voters, so the agents keep no seats: use `voters` from /v1/bootstrap"
    )]
    ListedByServer,
    #[error("this agent has just started, and has not heard from most voters yet")]
    Starting,
    #[error(
        "this agent may be about to give up its address {0}: bring the network up, or set --advertise"
    )]
    AddressPending(IpAddr),
    #[error("this host holds none of the {0} seats: it gets one when a voter is permanently gone")]
    NoSeat(usize),
    #[error(
        "this host holds no seat, and asks for none: start its agent with --bootstrap-expect {0}"
    )]
    SeeksNoSeat(usize),
    #[error(
        "a server with data has run at this address: to get a seat sooner, report whether this one has data"
    )]
    Unreported,
    #[error("the address of seat {0} is unknown: bring back its holder, or replace it")]
    UnknownAddress(u32),
    #[error(
        "a single read chooses no creator: a server repeats the request, and a person adds ?look=true"
    )]
    SingleRead,
    #[error("the voters are agreeing on this host's seat")]
    Agreeing,
    #[error(
        "the cluster is created once every server has asked for its peers: start the server on {0}"
    )]
    AwaitingSeats(DisplayList<String>),
    #[error("no seat has data, and that of {0} has no seat yet: see `chronik-agent status`")]
    AwaitingData(String),
    #[error(
        "this server is empty, and no seat has data for it to copy: see `chronik-agent status`"
    )]
    NoData,
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error("most voters are out of reach: see `chronik-agent status`")]
    NoQuorum,
    #[error(
        "{0} was chosen to create the cluster, and has not reported data yet: see `chronik-agent status`"
    )]
    AwaitingCreator(String),
    #[error(
        "this host may no longer be the creator: do not create the cluster, but ask /v1/peers again"
    )]
    NoLongerCreator,
    #[error(
        "this host no longer has the ordinal {0}: do not start the server, but ask for its peers again"
    )]
    SeatChanged(u32),
}

/// What stands between a server and its answer, if the [`SeatsVersion`] changes once that is over.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Awaited {
    /// The agents need nobody else to finish it.
    Ballot,
    /// It may be starting at this moment, or never.
    OtherServer,
}

impl NoPeers {
    /// Returns what the answer waits for, or `None` if no change of the seats is in sight.
    pub fn awaited(&self) -> Option<Awaited> {
        if matches!(self, Self::Bootstrapping | Self::Agreeing) {
            Some(Awaited::Ballot)
        } else if matches!(
            self,
            Self::AwaitingSeats(_) | Self::AwaitingCreator(_) | Self::SingleRead
        ) {
            Some(Awaited::OtherServer)
        } else {
            None
        }
    }

    /// Returns true if it is useless to repeat the request.
    pub fn is_final(&self) -> bool {
        matches!(
            self,
            Self::ListedByServer
                | Self::NoLongerCreator
                | Self::SeatChanged(_)
                | Self::Refused(
                    Refusal::OtherCluster { .. } | Refusal::Copy { .. } | Refusal::Replaced(_)
                )
        )
    }
}

/// The reason why an operator cannot make this host the creator.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CreatorRefused {
    #[error(transparent)]
    Unavailable(#[from] NoPeers),
    #[error(
        "the server of {0} has reported data, so this could make a second cluster: if every \
         server is empty nevertheless, add --i-will-lose-data"
    )]
    HasData(String),
    #[error(
        "the server of {0} has been started to join the cluster, and may have a copy of the data: \
         restart it, so that it reports that; if it is empty nevertheless, add --i-will-lose-data"
    )]
    MayHaveData(String),
    #[error(
        "{0} already creates the cluster: start its server; if that will never run, add \
         --i-will-lose-data"
    )]
    HasCreator(String),
}
