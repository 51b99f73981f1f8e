//! Decides from every server's `JSZ` report which replicas of each stream and consumer are current.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use chronik_rules::admission::{Redundancy, ReplicaGroup};
use serde::Deserialize;

use super::members::{Group, Peer, member_id};

/// The streams and consumers that one server holds. NATS omits empty lists.
#[derive(Debug, Deserialize)]
pub(super) struct Report {
    streams: usize,
    #[serde(default)]
    account_details: Vec<Account>,
}

#[derive(Debug, Deserialize)]
struct Account {
    id: String,
    #[serde(default)]
    stream_detail: Vec<Stream>,
}

#[derive(Debug, Deserialize)]
struct Stream {
    name: String,
    cluster: Option<Group>,
    config: Config,
    state: Position,
    #[serde(default)]
    consumer_detail: Vec<Consumer>,
}

#[derive(Debug, Deserialize)]
struct Consumer {
    name: String,
    cluster: Option<Group>,
    config: Config,
    delivered: Position,
    #[serde(default)]
    num_ack_pending: u64,
}

#[derive(Debug, Deserialize)]
struct Config {
    /// The configured number of replicas; 0 for a consumer that uses the default.
    num_replicas: usize,
    durable_name: Option<String>,
}

#[derive(Debug, Deserialize)]
struct Position {
    #[serde(alias = "consumer_seq")]
    last_seq: u64,
}

/// Identifies a stream or a consumer, which NATS calls assets.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct AssetName {
    pub(super) account: String,
    pub(super) stream: String,
    consumer: Option<String>,
}

#[derive(Debug, Default)]
struct Asset {
    /// The configured number of replicas.
    replicas: usize,
    /// The leader's view of the group.
    group: Option<Group>,
    /// The progress of each server that holds a copy: a stream's last sequence number, or the sum of a consumer's
    /// deliveries and acknowledgements.
    positions: BTreeMap<String, u64>,
    /// The peer ids of the servers that hold a copy, or that any of those lists.
    peers: BTreeSet<String>,
}

/// All streams and consumers of the cluster at one moment.
#[derive(Debug, Default)]
pub(super) struct Inventory {
    assets: BTreeMap<AssetName, Asset>,
    /// The accounts that may use JetStream.
    pub(super) accounts: BTreeSet<String>,
}

impl Report {
    /// Returns true if the report has the details of all the streams that it counts.
    fn is_complete(&self) -> bool {
        let accounts = self.account_details.iter();
        let detailed: usize = accounts.map(|account| account.stream_detail.len()).sum();
        detailed >= self.streams
    }
}

impl Consumer {
    /// Returns the number of replicas that is configured or implied, in a stream with `stream_replicas`.
    fn replicas(&self, stream_replicas: usize) -> usize {
        if self.config.num_replicas != 0 {
            return self.config.num_replicas;
        }
        if self.config.durable_name.is_some() {
            return stream_replicas;
        }
        // The default for other consumers depends on the version and the retention policy.
        self.cluster
            .as_ref()
            .map_or(1, |group| group.replicas.len() + 1)
    }

    /// Returns the sum of the deliveries and the acknowledgements.
    fn position(&self) -> u64 {
        let delivered = self.delivered.last_seq;
        let acknowledged = delivered.saturating_sub(self.num_ack_pending);
        delivered.saturating_add(acknowledged)
    }
}

impl Inventory {
    /// Builds the list of all JetStream streams and consumers from the per-server `reports`. Fails if the report of any
    /// server in `servers` is missing or incomplete.
    pub(super) fn new(
        mut reports: BTreeMap<String, Report>,
        servers: &BTreeSet<&str>,
    ) -> Result<Self, String> {
        let mut inventory = Self::default();
        for server in servers {
            let Some(report) = reports.remove(*server).filter(Report::is_complete) else {
                return Err(format!("server {server} did not report all of its streams"));
            };

            for account in report.account_details {
                inventory.accounts.insert(account.id.clone());
                for stream in account.stream_detail {
                    inventory.add_stream(server, &account.id, stream);
                }
            }
        }
        Ok(inventory)
    }

    /// Records the copy of a stream that `server` holds, and its copies of the stream's replicated consumers.
    fn add_stream(&mut self, server: &str, account: &str, stream: Stream) {
        let stream_name = AssetName::of_stream(account, &stream.name);
        let stream_replicas = stream.config.num_replicas;
        let asset = self.assets.entry(stream_name.clone()).or_default();
        asset.add_copy(
            server,
            stream_replicas,
            stream.cluster,
            stream.state.last_seq,
        );

        for consumer in stream.consumer_detail {
            // A consumer with one replica is not tracked, so it never counts as a problem or delays a removal.
            let replicas = consumer.replicas(stream_replicas);
            if replicas <= 1 {
                continue;
            }

            let position = consumer.position();
            let name = AssetName {
                consumer: Some(consumer.name),
                ..stream_name.clone()
            };
            let asset = self.assets.entry(name).or_default();
            asset.add_copy(
                server,
                replicas.min(stream_replicas),
                consumer.cluster,
                position,
            );
        }
    }

    /// Describes the first JetStream stream or consumer that is not fully replicated, or returns `None` if all are.
    /// `members` holds the peer ids of the cluster's current members.
    ///
    /// Followers of a busy stream always trail their leader. A follower therefore counts as caught up once it has
    /// reached the position that the leader had in `earlier`, a listing taken shortly before this one.
    pub(super) fn first_problem(
        &self,
        earlier: &Self,
        members: &BTreeSet<String>,
    ) -> Option<String> {
        // The assets with a running replica that is behind are examined first. A stopped server affects most assets,
        // and would otherwise hide them.
        let lagging = self
            .assets
            .iter()
            .filter(|(name, asset)| asset.lagging(name, earlier).is_some());
        let mut lagging_first = lagging.chain(&self.assets);
        lagging_first.find_map(|(name, asset)| asset.problem(name, earlier, members))
    }

    /// Returns the replica groups in a cluster of this many members, which they name by peer id. See
    /// [`Self::first_problem`] for `earlier`.
    pub(super) fn groups(&self, earlier: &Self, members: usize) -> Vec<ReplicaGroup> {
        let mut groups = Vec::new();
        for (name, asset) in &self.assets {
            groups.push(ReplicaGroup::new(
                name.to_string(),
                asset.redundancy(members),
                asset.peers.clone(),
                asset.current(name, earlier),
            ));
        }
        groups
    }

    pub(super) fn streams(&self) -> BTreeSet<AssetName> {
        self.assets
            .keys()
            .filter(|name| name.consumer.is_none())
            .cloned()
            .collect()
    }

    /// Returns the single-replica streams that `server` holds, each with whether it is already being moved.
    pub(super) fn unreplicated_on(&self, server: &str) -> Vec<(&AssetName, bool)> {
        let mut streams = Vec::new();
        for (name, asset) in &self.assets {
            let is_unreplicated_stream = name.consumer.is_none() && asset.replicas == 1;
            if is_unreplicated_stream && asset.positions.contains_key(server) {
                let has_second_copy = asset.positions.len() > 1;
                streams.push((name, asset.is_moving() || has_second_copy));
            }
        }
        streams
    }
}

impl AssetName {
    pub(super) fn of_stream(account: &str, stream: &str) -> Self {
        Self {
            account: account.to_owned(),
            stream: stream.to_owned(),
            consumer: None,
        }
    }
}

impl Asset {
    /// Records the copy that `server` holds, with that server's view of the Raft `group`.
    fn add_copy(&mut self, server: &str, replicas: usize, group: Option<Group>, position: u64) {
        self.replicas = self.replicas.max(replicas);
        self.positions.insert(server.to_owned(), position);
        self.peers.insert(member_id(server));

        let Some(group) = group else {
            return;
        };
        self.peers
            .extend(group.replicas.iter().map(|peer| peer.id.clone()));

        // Only the leader's own view is kept. A copy whose Raft node has not started yet also calls itself the leader,
        // but lists no followers, so of several such views the one with the most followers wins.
        let lists_most_followers = self
            .group
            .as_ref()
            .is_none_or(|known| group.replicas.len() > known.replicas.len());
        if group.leader == server && lists_most_followers {
            self.group = Some(group);
        }
    }

    /// Describes why this asset is not fully replicated, if it is not. See [`Inventory::first_problem`].
    fn problem(
        &self,
        name: &AssetName,
        earlier: &Inventory,
        members: &BTreeSet<String>,
    ) -> Option<String> {
        let Some(group) = &self.group else {
            return Some(format!("{name} has no leader"));
        };

        let removed = group
            .replicas
            .iter()
            .find(|peer| !members.contains(&peer.id));
        if let Some(removed) = removed {
            return Some(format!(
                "{name} still has a replica on the removed server {}; if this persists, run \
                 `nats stream cluster peer-remove` in the stream's account",
                removed.name
            ));
        }

        let ready = self.current(name, earlier).len();
        let wanted = self.replicas.min(members.len());
        if ready < wanted {
            let behind = match self.lagging(name, earlier) {
                Some(peer) => format!("; server {} is behind", peer.name),
                None => String::new(),
            };
            return Some(format!("{name} has {ready} of {wanted} replicas{behind}"));
        }

        let is_stream = name.consumer.is_none();
        if is_stream && self.is_moving() {
            return Some(format!("{name} is being moved"));
        }
        None
    }

    /// Returns how this asset survives the loss of a server, in a cluster of this many members.
    fn redundancy(&self, members: usize) -> Redundancy {
        if self.replicas <= 1 {
            return Redundancy::Movable;
        }

        // The quorum is a majority of the present or the configured size, whichever is larger.
        let present_size = match &self.group {
            Some(group) => group.replicas.len() + 1,
            None => self.peers.len(),
        };
        let configured_size = self.replicas.min(members);
        Redundancy::Replicated(present_size.max(configured_size) / 2 + 1)
    }

    /// Returns the peer ids of the leader and of the followers that have caught up.
    ///
    /// A follower has caught up if it has the data, is in contact with the leader, and is not stalled. It has the data
    /// if it has reached the position that the leader had in the `earlier` inventory or, for a consumer, if NATS calls
    /// it current. The result is empty without a leader.
    fn current(&self, name: &AssetName, earlier: &Inventory) -> BTreeSet<String> {
        let Some(group) = &self.group else {
            return BTreeSet::new();
        };
        let earlier = earlier.assets.get(name).unwrap_or(self);
        let target = earlier.leader_position().or(self.leader_position());

        let mut current = BTreeSet::from([member_id(&group.leader)]);
        for peer in &group.replicas {
            // A follower has no position if its server is down or has reported no copy.
            let Some(&position) = self.positions.get(&peer.name) else {
                continue;
            };

            // A stream replica is `current` as soon as it has the Raft snapshot, before it has fetched the messages. A
            // consumer's snapshot is its whole state.
            let has_reached_target = target.is_none_or(|target| position >= target);
            let is_current_consumer = name.consumer.is_some() && peer.current;
            let has_data = has_reached_target || is_current_consumer;
            if peer.is_active() && has_data && !self.is_stalled(peer, earlier) {
                current.insert(peer.id.clone());
            }
        }
        current
    }

    /// Returns a follower that is running and holds a copy, but has not caught up.
    fn lagging(&self, name: &AssetName, earlier: &Inventory) -> Option<&Peer> {
        let current = self.current(name, earlier);
        let mut followers = self.group.iter().flat_map(|group| &group.replicas);
        followers.find(|peer| {
            let holds_copy = self.positions.contains_key(&peer.name);
            peer.is_active() && holds_copy && !current.contains(&peer.id)
        })
    }

    /// Returns true if `peer` lacks Raft entries in both listings and made no progress between them. Such a follower
    /// can still have the leader's position, which deletions and elections do not change.
    fn is_stalled(&self, peer: &Peer, earlier: &Self) -> bool {
        let mut earlier_peers = earlier.group.iter().flat_map(|group| &group.replicas);
        let was_current = earlier_peers.any(|before| before.id == peer.id && before.current);

        let has_advanced = match (
            earlier.positions.get(&peer.name),
            self.positions.get(&peer.name),
        ) {
            (Some(before), Some(now)) => now > before,
            (None, Some(_)) => true,
            (_, None) => false,
        };
        !peer.current && !was_current && !has_advanced
    }

    fn leader_position(&self) -> Option<u64> {
        self.positions.get(&self.group.as_ref()?.leader).copied()
    }

    /// Returns true if the stream or consumer is being moved, which shows as a group with both the old and the new
    /// peers.
    fn is_moving(&self) -> bool {
        self.group
            .as_ref()
            .is_some_and(|group| group.replicas.len() >= self.replicas)
    }
}

impl fmt::Display for AssetName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(consumer) = &self.consumer {
            write!(f, "consumer {consumer} of ")?;
        }
        write!(f, "stream {} in account {}", self.stream, self.account)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn required_replica_count_is_capped_by_member_count() {
        let two = inventory(&[("a", 9), ("b", 9)], |_, _| {});
        assert_eq!(problem(&two, &two, "ab"), None);
        assert_eq!(
            problem(&two, &two, "abc").unwrap(),
            "stream S in account A has 2 of 3 replicas"
        );
        assert!(
            problem(&two, &two, "ac")
                .unwrap()
                .contains("on the removed server b")
        );
    }

    #[test]
    fn current_replica_must_also_reach_leader_sequence() {
        let at = |leader, follower| {
            inventory(&[("a", leader), ("b", leader), ("c", follower)], |_, _| {})
        };
        let pending = "stream S in account A has 2 of 3 replicas; server c is behind";
        assert_eq!(problem(&at(20, 8), &at(9, 0), "abc").unwrap(), pending);
        assert_eq!(problem(&at(20, 9), &at(9, 0), "abc"), None);
    }

    #[test]
    fn stalled_follower_at_leader_sequence_is_not_a_current_copy() {
        for (group, name) in [
            ("/cluster", "stream S in account A"),
            (
                "/consumer_detail/0/cluster",
                "consumer C of stream S in account A",
            ),
        ] {
            let all = inventory(&[("a", 9), ("b", 9), ("c", 9)], |_, stream| {
                stream.pointer_mut(group).unwrap()["replicas"][1]["current"] = json!(false);
            });
            assert_eq!(
                problem(&all, &all, "abc").unwrap(),
                format!("{name} has 2 of 3 replicas; server c is behind")
            );
            let groups = all.groups(&all, 3);
            let stalled = groups.iter().find(|it| it.name == name).unwrap();
            assert_eq!(stalled.current, [member_id("a"), "b".to_owned()].into());
        }
    }

    #[test]
    fn stopped_server_does_not_hide_a_stalled_follower() {
        let all = inventory(&[("a", 9), ("b", 9), ("c", 9)], |_, stream| {
            stream["cluster"]["replicas"][0]["active"] = json!(0);
            let followers = &mut stream["consumer_detail"][0]["cluster"]["replicas"];
            followers[0]["active"] = json!(0);
            followers[1]["current"] = json!(false);
        });
        let expected =
            "consumer C of stream S in account A has 1 of 3 replicas; server c is behind";
        assert_eq!(problem(&all, &all, "abc").unwrap(), expected);
    }

    #[test]
    fn follower_with_entries_in_flight_is_not_stalled() {
        let at = |position, current: bool| {
            inventory(
                &[("a", position), ("b", position), ("c", position)],
                |_, stream| {
                    stream["cluster"]["replicas"][1]["current"] = json!(current);
                },
            )
        };
        assert_eq!(problem(&at(20, false), &at(9, false), "abc"), None);
        assert_eq!(problem(&at(9, false), &at(9, true), "abc"), None);
        assert_eq!(problem(&at(9, true), &at(9, false), "abc"), None);
    }

    #[test]
    fn acknowledgements_are_progress() {
        let with_pending = |count: u64| {
            inventory(&[("a", 9), ("b", 9), ("c", 9)], |_, stream| {
                let consumer = &mut stream["consumer_detail"][0];
                consumer["num_ack_pending"] = json!(count);
                consumer["cluster"]["replicas"][1]["current"] = json!(false);
            })
        };
        assert_eq!(problem(&with_pending(0), &with_pending(1), "abc"), None);
    }

    #[test]
    fn reports_each_kind_of_replication_problem() {
        for (server, field, value, expected) in [
            (
                "a",
                "/cluster/leader",
                json!(""),
                "stream S in account A has no leader",
            ),
            (
                "a",
                "/cluster/replicas/0/active",
                json!(0),
                "stream S in account A has 2 of 3 replicas",
            ),
            (
                "c",
                "/consumer_detail",
                json!([]),
                "consumer C of stream S in account A has 2 of 3 replicas",
            ),
        ] {
            let all = inventory(&[("a", 9), ("b", 9), ("c", 9)], |name, stream| {
                if name == server {
                    *stream.pointer_mut(field).unwrap() = value.clone();
                }
            });
            assert_eq!(problem(&all, &all, "abc").unwrap(), expected);
        }
    }

    #[test]
    fn rejects_missing_or_partial_report() {
        for reports in [json!({}), json!({"a": {"streams": 1}})] {
            let error = Inventory::new(serde_json::from_value(reports).unwrap(), &["a"].into())
                .unwrap_err();
            assert_eq!(error, "server a did not report all of its streams");
        }
    }

    fn problem(now: &Inventory, earlier: &Inventory, members: &str) -> Option<String> {
        now.first_problem(earlier, &members.chars().map(String::from).collect())
    }

    /// Builds an inventory of one three-replica stream with a durable consumer, led by `a`, with copies at these
    /// positions.
    fn inventory(copies: &[(&str, u64)], edit: impl Fn(&str, &mut Value)) -> Inventory {
        let peer = |(name, _): &(&str, u64)| json!({"name": name, "peer": name, "current": true, "active": 1});
        let group =
            json!({"leader": "a", "replicas": copies[1..].iter().map(peer).collect::<Vec<_>>()});
        let reports = copies.iter().map(|(server, position)| {
            let consumer = json!({"name": "C", "cluster": group, "delivered": {"consumer_seq": 1},
                "config": {"num_replicas": 0, "durable_name": "C"}});
            let mut stream = json!({"name": "S", "cluster": group, "config": {"num_replicas": 3},
                "state": {"last_seq": position}, "consumer_detail": [consumer]});
            edit(server, &mut stream);
            let report =
                json!({"streams": 1, "account_details": [{"id": "A", "stream_detail": [stream]}]});
            (
                (*server).to_owned(),
                serde_json::from_value(report).unwrap(),
            )
        });
        Inventory::new(
            reports.collect(),
            &copies.iter().map(|(server, _)| *server).collect(),
        )
        .unwrap()
    }
}
