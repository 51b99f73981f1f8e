//! Raft groups as NATS reports them, and the members of the JetStream meta group.

use std::{collections::BTreeSet, time::Duration};

use serde::Deserialize;
use sha2::{Digest as _, Sha256};

use crate::driver::ServerMember;

/// Prefix for a member that the leader knows only by its peer id.
pub(super) const PEER_ID_PREFIX: &str = "peer:";
/// The alphabet of peer ids.
const PEER_ID_ALPHABET: &[u8; 62] =
    b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
/// A follower is down after this long without contact. Heartbeats are sent every second.
const MAX_CONTACT_AGE: Duration = Duration::from_secs(4);

/// Returns the peer id of a member, which is a hash of its name (`getHash` in `server/events.go`).
pub(super) fn member_id(name: &str) -> String {
    if let Some(id) = name.strip_prefix(PEER_ID_PREFIX) {
        return id.to_owned();
    }

    let mut id = String::new();
    for byte in Sha256::digest(name).iter().take(8) {
        let index = usize::from(*byte) % PEER_ID_ALPHABET.len();
        let letter = PEER_ID_ALPHABET.get(index).copied().unwrap_or(b'0');
        id.push(char::from(letter));
    }
    id
}

/// A server's `JSZ` reply.
#[derive(Debug, Deserialize)]
pub(super) struct JetStream {
    /// The server's id. Unlike the other fields it is always present, so requiring it rejects replies of another
    /// format.
    #[serde(rename = "server_id")]
    _server_id: String,
    /// The Raft group of the cluster's metadata; `None` if JetStream is disabled or not clustered.
    pub(super) meta_cluster: Option<Group>,
}

/// One server's view of the Raft group of a stream, a consumer or the cluster's metadata.
#[derive(Debug, Deserialize)]
pub(super) struct Group {
    /// The leader's name. NATS omits it while there is no leader.
    #[serde(default)]
    pub(super) leader: String,
    /// The other peers. Only the leader's view is accurate.
    #[serde(default)]
    pub(super) replicas: Vec<Peer>,
}

/// A follower as its leader sees it.
#[derive(Debug, Deserialize)]
pub(super) struct Peer {
    pub(super) name: String,
    #[serde(rename = "peer")]
    pub(super) id: String,
    /// True if the follower has the whole Raft log.
    pub(super) current: bool,
    /// Nanoseconds since the last contact, or 0 if there was none. Since 2.11.11, each election resets it to 0.
    active: u64,
    /// True if the leader considers the follower offline. NATS sets this only minutes after a crash.
    #[serde(default)]
    offline: bool,
}

/// The client address in a server's `VARZ` reply.
#[derive(Debug, Deserialize)]
pub(super) struct ClientAddress {
    pub(super) host: String,
    pub(super) port: u16,
}

impl Peer {
    /// Returns true if the leader has heard from this peer recently.
    pub(super) fn is_active(&self) -> bool {
        !self.offline && self.active != 0 && Duration::from_nanos(self.active) < MAX_CONTACT_AGE
    }
}

impl Group {
    /// Returns the leader and its followers as cluster members.
    pub(super) fn members(self) -> Vec<ServerMember> {
        let mut members = vec![voter(self.leader, true)];
        for peer in self.replicas {
            let is_up = peer.is_active();
            // A name that does not hash to the peer id is a placeholder.
            let name = if member_id(&peer.name) == peer.id {
                peer.name
            } else {
                format!("{PEER_ID_PREFIX}{}", peer.id)
            };
            members.push(voter(name, is_up));
        }
        members
    }
}

pub(super) fn members_not_down(members: &[ServerMember]) -> BTreeSet<&str> {
    members
        .iter()
        .filter(|member| member.is_up != Some(false))
        .map(|member| member.member.as_str())
        .collect()
}

/// Builds a voting member whose address is not known yet.
pub(super) fn voter(name: String, is_up: bool) -> ServerMember {
    ServerMember {
        member: name.clone(),
        name,
        addresses: Vec::new(),
        votes: true,
        number: None,
        has_run: None,
        is_up: Some(is_up),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn computed_peer_ids_match_real_nats() {
        // Seen with nats-server 2.9.10.
        assert_eq!(
            [member_id("s1"), member_id("s2"), member_id("s3")],
            ["k2My6qdB", "noC8kOtg", "3ahZoO2Q"]
        );
    }

    #[test]
    fn member_is_up_only_after_recent_contact() {
        let meta: Group = serde_json::from_str(
            r#"{"name":"c1","leader":"s5","cluster_size":5,"replicas":[
                {"name":"s1","current":true,"active":226000000,"peer":"k2My6qdB"},
                {"name":"s2","current":true,"active":4226000000,"peer":"noC8kOtg"},
                {"name":"Server name unknown at this time (peerID: 3ahZoO2Q)","current":false,"offline":true,"active":0,
                 "peer":"3ahZoO2Q"},
                {"name":"s4","current":false,"active":0,"peer":"T81Pjkir"}]}"#,
        )
        .unwrap();
        let members: Vec<_> = meta
            .members()
            .into_iter()
            .map(|member| (member.member, member.is_up))
            .collect();
        let expected = [
            ("s5", true),
            ("s1", true),
            ("s2", false),
            ("peer:3ahZoO2Q", false),
            ("s4", false),
        ];
        assert_eq!(
            members,
            expected.map(|(name, is_up)| (name.to_owned(), Some(is_up)))
        );
    }

    #[test]
    fn missing_fields_are_errors() {
        assert!(
            serde_json::from_str::<Peer>(r#"{"name":"s1","current":true,"peer":"k2My6qdB"}"#)
                .is_err()
        );
        assert!(serde_json::from_str::<JetStream>("{}").is_err());
    }
}
