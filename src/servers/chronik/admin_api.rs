//! Sends requests to the admin API of one Chronik server.

use std::{
    hash::{DefaultHasher, Hash as _, Hasher as _},
    time::Duration,
};

use chronik_core::node::Endpoints;
use chronik_providers::Address;
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::Value;

use super::raft_config_comparison::ChronikMemberView;
use crate::{
    client::{http::Client, tls::TlsFiles, url::Url},
    default_endpoints::chronik::RAFT,
    driver::{Fault, PROBE_TIMEOUT, ServerRequestError},
};

/// How long a poll waits for each of its three requests. The request for the list continues after that.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_millis(1_200);

pub(super) const HEALTH: &str = "/admin/health";
pub(super) const ADD: &str = "/admin/add-node";
pub(super) const REMOVE: &str = "/admin/remove-node";
const VERSION: &str = "/health";
const STATUS: &str = "/admin/status";
const SUBJECTS: &str = "/subjects";
const KEY_HEADER: &str = "x-api-key";

/// Timeout for the list of partitions. Its cost grows with the square of their number.
pub(super) const STATUS_TIMEOUT: Duration = Duration::from_secs(120);
/// Each partition takes up to two hundred bytes.
const MAX_STATUS_BYTES: usize = 64 << 20;
/// The pause after an expensive list, as a multiple of the time that it took. One reader then uses about a twentieth of
/// a core.
const PAUSE_FACTOR: u32 = 20;
const MAX_CHEAP_PARTITIONS: usize = 100;
const MAX_PAUSE: Duration = Duration::from_secs(600);

/// The admin API of the local server or of a peer.
#[derive(Debug, Clone)]
pub(super) struct AdminApi {
    pub(super) client: Client,
}

/// The reply to `/admin/status`.
#[derive(Debug, Clone, Deserialize)]
pub(super) struct Status {
    /// The Raft leader's node id; null without a leader. A reply that lacks the field is not recognised.
    #[serde(deserialize_with = "Option::deserialize")]
    pub(super) leader_id: Option<u16>,
    #[serde(default)]
    pub(super) nodes: Vec<Node>,
    pub(super) partitions: Vec<Partition>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(super) struct Node {
    pub(super) node_id: u16,
    /// The Raft address.
    pub(super) address: String,
}

#[derive(Debug, Clone, Default, Deserialize)]
pub(super) struct Partition {
    pub(super) topic: String,
    pub(super) partition: u32,
    /// Null if the server has heard of the topic, but not of its assignment.
    pub(super) leader: Option<u16>,
    pub(super) replicas: Vec<u16>,
    /// The in-sync replicas. Any server but the partition's leader lists all replicas here.
    #[serde(default)]
    pub(super) isr: Vec<u16>,
    /// The followers that the leader has measured.
    #[serde(default)]
    pub(super) replica_lag: Vec<ReplicaLag>,
}

#[derive(Debug, Clone, Copy, Deserialize)]
pub(super) struct ReplicaLag {
    pub(super) node_id: u16,
    pub(super) lag: i64,
}

#[derive(Debug, Deserialize)]
struct VersionReply {
    version: String,
}

/// The reply to a change. Its HTTP status is 200 even if the change was rejected.
#[derive(Debug, Deserialize)]
struct ChangeReply {
    success: bool,
    message: String,
}

impl AdminApi {
    pub(super) fn local(url: Url, tls: TlsFiles) -> Self {
        Self {
            client: Client::new(url, tls).with_secret(KEY_HEADER),
        }
    }

    /// Returns the API on the host of `raft_addr`, at the same port as this one. It sends no API key.
    pub(super) fn peer(&self, raft_addr: &str) -> Result<Self, String> {
        let address: Address = raft_addr
            .parse()
            .map_err(|error| format!("invalid Raft address {raft_addr:?}: {error}"))?;
        Ok(Self {
            client: self
                .client
                .for_address(address.host, self.client.url().port),
        })
    }

    /// Like [`Self::peer`], for the server whose agent advertises `endpoints`.
    pub(super) fn peer_at(&self, endpoints: &Endpoints) -> Option<Self> {
        let (_, raft_addr) = RAFT.of(endpoints)?;
        self.peer(raft_addr).ok()
    }

    /// Checks that a peer is node `id`, and only then returns an API that sends the key to it.
    pub(super) async fn identify(&self, id: u16) -> Result<Self, ServerRequestError> {
        if self.health(PROBE_TIMEOUT).await?.node_id != id {
            return Err(self.fault(HEALTH, Fault::Refused(format!("it is not node {id}"))));
        }
        Ok(Self {
            client: self.client.clone().with_secret(KEY_HEADER),
        })
    }

    pub(super) async fn health(
        &self,
        within: Duration,
    ) -> Result<ChronikMemberView, ServerRequestError> {
        let reply = self.client.send(HEALTH, None, within).await?;
        self.parse(HEALTH, &reply.body)
    }

    pub(super) async fn version(&self, within: Duration) -> Result<String, ServerRequestError> {
        let reply = self.client.send(VERSION, None, within).await?;
        let VersionReply { version } = self.parse(VERSION, &reply.body)?;
        Ok(version)
    }

    /// Returns whether the schema registry is in use, or `None` if the server does not answer. One that asks for a
    /// password counts as in use.
    pub(super) async fn has_schemas(&self) -> Option<bool> {
        let reply = self.client.get_up_to(SUBJECTS, 16, PROBE_TIMEOUT).await;
        match reply.map_err(|error| error.fault) {
            Ok(body) => Some(body.trim_ascii() != b"[]"),
            Err(Fault::Status(404)) => Some(false),
            Err(fault) => fault.is_inconclusive().then_some(true),
        }
    }

    /// Reads the leader and all partitions, and sorts those by topic and number for the binary search in `led_row`.
    pub(super) async fn status(&self, within: Duration) -> Result<Status, ServerRequestError> {
        let body = self
            .client
            .get_up_to(STATUS, MAX_STATUS_BYTES, within)
            .await?;

        // A long list would delay the agent's other work.
        let api = self.clone();
        let parsing = tokio::task::spawn_blocking(move || {
            let mut status: Status = api.parse(STATUS, &body)?;
            status
                .partitions
                .sort_by(|one, other| one.key().cmp(&other.key()));
            Ok(status)
        });
        parsing
            .await
            .map_err(|error| self.fault(STATUS, Fault::Broken(error.to_string())))?
    }

    /// Asks for a membership change.
    pub(super) async fn change(
        &self,
        path: &str,
        body: &Value,
        within: Duration,
    ) -> Result<(), ServerRequestError> {
        let reply = self
            .client
            .send(path, Some(body.to_string().into()), within)
            .await?;
        let reply: ChangeReply = self.parse(path, &reply.body)?;
        if !reply.success {
            return Err(self.fault(path, Fault::refused(&reply.message)));
        }
        Ok(())
    }

    pub(super) fn fault(&self, path: &str, fault: Fault) -> ServerRequestError {
        self.client.fault(path, fault)
    }

    fn parse<T: DeserializeOwned>(&self, path: &str, body: &[u8]) -> Result<T, ServerRequestError> {
        serde_json::from_slice(body).map_err(|error| self.fault(path, Fault::not_understood(error)))
    }
}

impl Status {
    /// Returns the Raft address that the server has for node `id`.
    pub(super) fn address_of(&self, id: u16) -> Option<&str> {
        let node = self.nodes.iter().find(|node| node.node_id == id)?;
        Some(&node.address)
    }

    /// Returns a hash of the partitions and their leaders, which Raft keeps the same on all servers.
    pub(super) fn hash_assignments(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        for partition in &self.partitions {
            (partition.key(), partition.leader).hash(&mut hasher);
        }
        hasher.finish()
    }

    /// Returns this list's entry for `partition` from another list, if both name the same leader.
    pub(super) fn led_row(&self, partition: &Partition) -> Option<&Partition> {
        let position = self
            .partitions
            .binary_search_by(|row| row.key().cmp(&partition.key()))
            .ok()?;
        let row = &self.partitions[position];
        (row.leader == partition.leader).then_some(row)
    }
}

impl Partition {
    pub(super) fn key(&self) -> (&str, u32) {
        (&self.topic, self.partition)
    }

    pub(super) fn name(&self) -> String {
        format!("partition {} of topic {}", self.partition, self.topic)
    }
}

/// Returns how long to wait before the partitions are listed again, if the last request took this long.
///
/// A short list is cheap even if a busy host was slow to send it. An empty one must also be fresh, because it allows
/// changes without consent.
pub(super) fn pause_after(took: Duration, result: &Result<Status, ServerRequestError>) -> Duration {
    let is_expensive = match result {
        Ok(status) => status.partitions.len() > MAX_CHEAP_PARTITIONS,
        // Only a request that has timed out counts as expensive.
        Err(error) => matches!(error.fault, Fault::Silent(_)),
    };
    if is_expensive {
        (took * PAUSE_FACTOR).min(MAX_PAUSE)
    } else {
        Duration::ZERO
    }
}
