//! Defines the request and response bodies of `/v1/peers`, and of the routes that change the seats.

use std::{net::IpAddr, num::NonZeroU16};

use chronik_core::{bootstrap::ClusterId, seats};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// This host's seat, and the hosts of all seats.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Peers {
    /// The id of the agents' cluster.
    pub cluster_id: ClusterId,
    /// This host's seat, counted from 1. Its successor inherits it.
    pub seat: u32,
    /// This host's member number, which no other member ever has.
    pub ordinal: u32,
    /// True if this host creates the cluster. Its server must first report data.
    pub create: bool,
    /// One peer for each seat, including this host, in the order of the seats.
    pub(crate) peers: Vec<Peer>,
}

impl Peers {
    /// Returns the peers as `HOST:PORT,…`.
    pub fn with_port(&self, port: NonZeroU16) -> String {
        let addrs = self
            .peers
            .iter()
            .map(|peer| format!("{}:{port}", peer.host));
        Vec::from_iter(addrs).join(",")
    }
}

/// The request body of `POST /v1/peers`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PeersRequest {
    /// True if the server has data.
    pub has_state: bool,
    /// The cluster of that data, from an earlier answer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_id: Option<ClusterId>,
    /// The member that owns that data, from the same answer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ordinal: Option<u32>,
    /// True if the server has no data because its last start has written nothing. It then keeps its ordinal.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unwritten: bool,
    /// True if the empty server now starts to join, with the identity in this request. Its seat is full once it reports data.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub joining: bool,
    /// The absolute path of the server's directory. An empty one is refused if the seat's data was in another.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data_dir: Option<String>,
}

/// The present or last holder of a seat.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "SeatHolder")]
pub(crate) struct Peer {
    /// The seat, counted from 1.
    pub(crate) seat: u32,
    /// The holder's member number.
    pub(crate) ordinal: u32,
    /// The holder's node name, or its id if the name is no longer known.
    pub(crate) name: String,
    /// The holder's last IP address. An IPv6 address has brackets, so that a port can follow it.
    pub(crate) host: String,
    /// The state of the holder's agent.
    pub(crate) status: PeerStatus,
    /// True if the holder's server has reported data, and is not gone.
    #[serde(default)]
    pub(crate) has_data: bool,
}

impl Peer {
    pub(crate) fn of(peer: &seats::Peer) -> Self {
        Self {
            seat: peer.seat,
            ordinal: peer.ordinal,
            name: peer.name.clone(),
            host: match peer.ip {
                IpAddr::V4(ip) => ip.to_string(),
                IpAddr::V6(ip) => format!("[{ip}]"),
            },
            status: match peer.status {
                seats::PeerStatus::Alive => PeerStatus::Alive,
                seats::PeerStatus::Down => PeerStatus::Down,
                seats::PeerStatus::Gone => PeerStatus::Gone,
            },
            has_data: peer.has_data,
        }
    }
}

/// The state of a seat's holder.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(rename = "SeatStatus")]
pub(crate) enum PeerStatus {
    /// Its agent responds.
    Alive,
    /// Its agent does not respond, but may return.
    Down,
    /// It will not return to this seat.
    Gone,
}

/// The request body of `POST /v1/peers/creator`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CreatorRequest {
    /// True to go on although a server has reported data, or another live host is the creator.
    #[serde(default)]
    pub i_will_lose_data: bool,
}

/// The request body of `POST /v1/voters/renew`, an empty object.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct RenewRequest {}

/// The response to `POST /v1/voters/renew`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RenewResponse {
    /// True if this request has started a new list; false if most voters were alive, so that nothing has changed.
    pub renewed: bool,
    /// The names of the voters, in the order of their seats.
    pub voters: Vec<String>,
}
