//! The subset of etcd's v3 API that the agent uses. Field numbers are the same from 3.4 to 3.7; the serde names are
//! those of the JSON gateway and the peer port.
//!
//! Every member applies a request that goes through the log, and panics if it does not know it. So use no method that
//! 3.4 lacks, such as `AuthStatus`.

use std::{num::ParseIntError, str::FromStr};

use bytes::Bytes;
use prost::Message;
use serde::{Deserialize, Serialize};

use crate::driver::{Identity, ServerMember};

/// An API method, by its gRPC path and its gateway path.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Method {
    pub(crate) grpc: &'static str,
    pub(crate) gateway: &'static str,
}

pub(crate) const STATUS: Method =
    method("/etcdserverpb.Maintenance/Status", "/v3/maintenance/status");
/// With an empty request, this lists the alarms.
pub(crate) const ALARM: Method = method("/etcdserverpb.Maintenance/Alarm", "/v3/maintenance/alarm");
pub(crate) const DEFRAGMENT: Method = method(
    "/etcdserverpb.Maintenance/Defragment",
    "/v3/maintenance/defragment",
);
pub(crate) const MOVE_LEADER: Method = method(
    "/etcdserverpb.Maintenance/MoveLeader",
    "/v3/maintenance/transfer-leadership",
);
/// The gateway has this path from 3.5.10 on.
pub(crate) const HASH: Method =
    method("/etcdserverpb.Maintenance/HashKV", "/v3/maintenance/hashkv");
pub(crate) const RANGE: Method = method("/etcdserverpb.KV/Range", "/v3/kv/range");
pub(crate) const LIST: Method = method(
    "/etcdserverpb.Cluster/MemberList",
    "/v3/cluster/member/list",
);
pub(crate) const ADD: Method = method("/etcdserverpb.Cluster/MemberAdd", "/v3/cluster/member/add");
pub(crate) const PROMOTE: Method = method(
    "/etcdserverpb.Cluster/MemberPromote",
    "/v3/cluster/member/promote",
);
pub(crate) const REMOVE: Method = method(
    "/etcdserverpb.Cluster/MemberRemove",
    "/v3/cluster/member/remove",
);
pub(crate) const UPDATE: Method = method(
    "/etcdserverpb.Cluster/MemberUpdate",
    "/v3/cluster/member/update",
);
pub(crate) const LOGIN: Method = method("/etcdserverpb.Auth/Authenticate", "/v3/auth/authenticate");
/// Like [`SET_PASSWORD`], this takes the fields of a [`LoginRequest`].
pub(crate) const ADD_USER: Method = method("/etcdserverpb.Auth/UserAdd", "/v3/auth/user/add");
pub(crate) const SET_PASSWORD: Method = method(
    "/etcdserverpb.Auth/UserChangePassword",
    "/v3/auth/user/changepw",
);
pub(crate) const GRANT_ROLE: Method =
    method("/etcdserverpb.Auth/UserGrantRole", "/v3/auth/user/grant");
pub(crate) const ENABLE_AUTH: Method = method("/etcdserverpb.Auth/AuthEnable", "/v3/auth/enable");
pub(crate) const SNAPSHOT: Method = method(
    "/etcdserverpb.Maintenance/Snapshot",
    "/v3/maintenance/snapshot",
);

/// `AlarmType.NOSPACE` and `AlarmRequest.DEACTIVATE`.
pub(crate) const NO_SPACE: u64 = 1;
pub(crate) const DEACTIVATE: u64 = 2;

const fn method(grpc: &'static str, gateway: &'static str) -> Method {
    Method { grpc, gateway }
}

/// Returns true for the gRPC calls of a poll, which change nothing and so are safe to repeat.
pub(crate) fn is_read(path: &str, request: &[u8]) -> bool {
    let lists_alarms = path == ALARM.grpc && request.is_empty();
    path == STATUS.grpc || path == LIST.grpc || lists_alarms
}

/// Formats an id as etcd prints it.
pub(crate) fn hex(id: u64) -> String {
    format!("{id:x}")
}

/// An etcd API request without arguments, or a response whose contents are not needed.
#[derive(Message, Serialize, Deserialize)]
pub(crate) struct Empty {}

#[derive(Message, Serialize)]
pub(crate) struct ListRequest {
    /// Makes a quorum confirm the leader first. etcd 3.4 ignores it.
    #[prost(bool, tag = "1")]
    pub(crate) linearizable: bool,
}

#[derive(Message, Serialize)]
pub(crate) struct AddRequest {
    #[prost(string, repeated, tag = "1")]
    #[serde(rename = "peerURLs")]
    pub(crate) peer_urls: Vec<String>,
    #[prost(bool, tag = "2")]
    #[serde(rename = "isLearner")]
    pub(crate) is_learner: bool,
}

/// A request to promote, remove or update a member. Only an update has URLs.
#[derive(Message, Serialize)]
pub(crate) struct MemberRequest {
    #[prost(uint64, tag = "1")]
    #[serde(rename = "ID")]
    pub(crate) id: u64,
    #[prost(string, repeated, tag = "2")]
    #[serde(rename = "peerURLs", skip_serializing_if = "Vec::is_empty")]
    pub(crate) peer_urls: Vec<String>,
}

#[derive(Message, Serialize)]
pub(crate) struct MoveLeaderRequest {
    #[prost(uint64, tag = "1")]
    #[serde(rename = "targetID")]
    pub(crate) target: u64,
}

#[derive(Message, Serialize)]
#[prost(skip_debug)]
pub(crate) struct LoginRequest {
    #[prost(string, tag = "1")]
    pub(crate) name: String,
    #[prost(string, tag = "2")]
    pub(crate) password: String,
}

#[derive(Message, Serialize)]
pub(crate) struct GrantRequest {
    #[prost(string, tag = "1")]
    pub(crate) user: String,
    #[prost(string, tag = "2")]
    pub(crate) role: String,
}

#[derive(Message, Deserialize)]
#[prost(skip_debug)]
pub(crate) struct Login {
    #[prost(string, tag = "2")]
    pub(crate) token: String,
}

#[derive(Message, Serialize)]
pub(crate) struct AlarmRequest {
    #[prost(uint64, tag = "1")]
    pub(crate) action: u64,
    #[prost(uint64, tag = "2")]
    #[serde(rename = "memberID")]
    pub(crate) member: u64,
    #[prost(uint64, tag = "3")]
    pub(crate) alarm: u64,
}

#[derive(Message, Deserialize)]
pub(crate) struct Alarms {
    #[prost(message, repeated, tag = "2")]
    #[serde(default)]
    pub(crate) alarms: Vec<Alarm>,
}

#[derive(Message, Deserialize)]
pub(crate) struct Alarm {
    #[prost(uint64, tag = "1")]
    #[serde(default, rename = "memberID", deserialize_with = "number")]
    pub(crate) member: u64,
}

#[derive(Message, Serialize)]
pub(crate) struct HashRequest {
    /// 0 for the latest.
    #[prost(uint64, tag = "1")]
    pub(crate) revision: u64,
}

#[derive(Message, Deserialize)]
pub(crate) struct Hash {
    /// The peer port sets only the revision.
    #[prost(message, required, tag = "1")]
    pub(crate) header: Header,
    #[prost(uint32, tag = "2")]
    #[serde(default)]
    pub(crate) hash: u32,
    /// -1 before the first compaction.
    #[prost(int64, tag = "3")]
    #[serde(default, deserialize_with = "number")]
    pub(crate) compact_revision: i64,
}

/// A `RangeRequest` that counts all keys.
#[derive(Message, Serialize)]
pub(crate) struct CountRequest {
    #[prost(bytes = "vec", tag = "1")]
    #[serde(serialize_with = "zero_key")]
    key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    #[serde(serialize_with = "zero_key")]
    range_end: Vec<u8>,
    #[prost(uint64, tag = "4")]
    revision: u64,
    #[prost(bool, tag = "9")]
    count_only: bool,
}

impl CountRequest {
    pub(crate) fn all(revision: u64) -> Self {
        Self {
            key: vec![0],
            range_end: vec![0],
            revision,
            count_only: true,
        }
    }
}

#[derive(Message, Deserialize)]
pub(crate) struct Count {
    #[prost(message, required, tag = "1")]
    pub(crate) header: Header,
    #[prost(uint64, tag = "4")]
    #[serde(default, deserialize_with = "number")]
    pub(crate) count: u64,
}

/// The response to `GET /version`.
#[derive(Deserialize)]
pub(crate) struct Versions {
    #[serde(rename = "etcdserver")]
    pub(crate) server: String,
    /// The minor version of the oldest member, once all have been seen.
    #[serde(rename = "etcdcluster")]
    pub(crate) cluster: String,
}

#[derive(Message)]
#[prost(skip_debug)]
pub(crate) struct SnapshotPart {
    #[prost(bytes = "bytes", tag = "3")]
    pub(crate) blob: Bytes,
}

#[derive(Message, Deserialize)]
pub(crate) struct Header {
    #[prost(uint64, tag = "1")]
    #[serde(default, deserialize_with = "number")]
    cluster_id: u64,
    #[prost(uint64, tag = "2")]
    #[serde(default, deserialize_with = "number")]
    member_id: u64,
    #[prost(uint64, tag = "3")]
    #[serde(default, deserialize_with = "number")]
    pub(crate) revision: u64,
    #[prost(uint64, tag = "4")]
    #[serde(default, deserialize_with = "number")]
    pub(crate) raft_term: u64,
}

impl Header {
    /// Returns the identity of the responding member; `None` if an id is missing, which protobuf decodes as zero.
    pub(crate) fn identity(&self) -> Option<Identity> {
        if self.cluster_id == 0 || self.member_id == 0 {
            return None;
        }
        Some(Identity {
            group: hex(self.cluster_id),
            member: hex(self.member_id),
        })
    }
}

/// A member's own status. Both encodings omit zero values.
#[derive(Message, Deserialize)]
pub(crate) struct Status {
    #[prost(message, required, tag = "1")]
    pub(crate) header: Header,
    #[prost(string, tag = "2")]
    pub(crate) version: String,
    #[prost(uint64, tag = "3")]
    #[serde(default, rename = "dbSize", deserialize_with = "number")]
    pub(crate) database_bytes: u64,
    #[prost(uint64, tag = "4")]
    #[serde(default, deserialize_with = "number")]
    pub(crate) leader: u64,
    #[prost(uint64, tag = "7")]
    #[serde(default, rename = "raftAppliedIndex", deserialize_with = "number")]
    pub(crate) applied: u64,
    #[prost(string, repeated, tag = "8")]
    #[serde(default)]
    pub(crate) errors: Vec<String>,
    #[prost(bool, tag = "10")]
    #[serde(default, rename = "isLearner")]
    pub(crate) is_learner: bool,
}

#[derive(Message, Deserialize)]
pub(crate) struct EtcdMemberListResponse {
    #[prost(message, required, tag = "1")]
    pub(crate) header: Header,
    #[prost(message, repeated, tag = "2")]
    pub(crate) members: Vec<Member>,
}

#[derive(Message, Deserialize)]
pub(crate) struct Member {
    #[prost(uint64, tag = "1")]
    #[serde(alias = "ID", deserialize_with = "number")]
    pub(crate) id: u64,
    #[prost(string, tag = "2")]
    #[serde(default)]
    pub(crate) name: String,
    #[prost(string, repeated, tag = "3")]
    #[serde(default, rename = "peerURLs")]
    pub(crate) peer_urls: Vec<String>,
    #[prost(string, repeated, tag = "4")]
    #[serde(default, rename = "clientURLs")]
    pub(crate) client_urls: Vec<String>,
    #[prost(bool, tag = "5")]
    #[serde(default, rename = "isLearner")]
    pub(crate) is_learner: bool,
}

impl From<Member> for ServerMember {
    fn from(member: Member) -> Self {
        let without_scheme = |url: String| match url.split_once("://") {
            Some((_, address)) => address.to_owned(),
            None => url,
        };

        Self {
            member: hex(member.id),
            // A member publishes its name when it first starts.
            has_run: Some(!member.name.is_empty()),
            is_up: None,
            name: member.name,
            addresses: member.peer_urls.into_iter().map(without_scheme).collect(),
            votes: !member.is_learner,
            number: None,
        }
    }
}

/// Writes the key of one zero byte in base64, for the gateway.
fn zero_key<S: serde::Serializer>(_: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str("AA==")
}

/// Reads a 64-bit number, which is a string from the gateway and a number from the peer port.
fn number<'de, D, T>(deserializer: D) -> Result<T, D::Error>
where
    D: serde::Deserializer<'de>,
    T: Deserialize<'de> + FromStr<Err = ParseIntError>,
{
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Written<T> {
        Text(String),
        Number(T),
    }
    match Written::deserialize(deserializer)? {
        Written::Text(text) => text.parse().map_err(serde::de::Error::custom),
        Written::Number(number) => Ok(number),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A status response captured from etcd 3.4.23.
    const STATUS_RESPONSE: &str = r#"{"header":{"cluster_id":"18442473120952679702","member_id":"15755076947241765032",
        "revision":"1","raft_term":"2"},"version":"3.4.23","dbSize":"20480","leader":"15755076947241765032","raftIndex":"4",
        "raftTerm":"2","raftAppliedIndex":"4","dbSizeInUse":"16384"}"#;
    const PEERS_RESPONSE: &str = r#"[{"id":15755076947241765032,"peerURLs":["http://127.0.0.1:33380"],"name":"default",
        "clientURLs":["http://127.0.0.1:33379"]},{"id":7,"isLearner":true,"peerURLs":["https://[::1]:2380"]}]"#;

    #[test]
    fn parses_captured_responses() {
        let status: Status = serde_json::from_str(STATUS_RESPONSE).unwrap();
        let identity = Identity {
            group: "fff0d3975212fd16".to_owned(),
            member: "daa54702714a88a8".to_owned(),
        };
        assert_eq!(status.header.identity().unwrap(), identity);
        assert_eq!(
            (hex(status.leader), status.applied),
            (identity.member.clone(), 4)
        );
        assert_eq!(status.database_bytes, 20480);
        let members: Vec<Member> = serde_json::from_str(PEERS_RESPONSE).unwrap();
        let members: Vec<ServerMember> = members.into_iter().map(ServerMember::from).collect();
        let member = |member: &str, name: &str, address: &str, votes| ServerMember {
            member: member.to_owned(),
            name: name.to_owned(),
            addresses: vec![address.to_owned()],
            votes,
            number: None,
            has_run: Some(!name.is_empty()),
            is_up: None,
        };
        let expected = [
            member(&identity.member, "default", "127.0.0.1:33380", true),
            member("7", "", "[::1]:2380", false),
        ];
        assert_eq!(members, expected);
    }

    #[test]
    fn omitted_status_fields_default_to_zero() {
        let text = r#"{"header":{"cluster_id":"1","member_id":"2"},"version":"3.4.23","errors":["etcdserver: no leader"]}"#;
        let status: Status = serde_json::from_str(text).unwrap();
        assert_eq!(
            (status.leader, status.applied, status.errors.len()),
            (0, 0, 1)
        );
    }

    #[test]
    fn empty_protobuf_response_has_no_identity() {
        assert_eq!(Status::decode(&[][..]).unwrap().header.identity(), None);
    }
}
