//! Decides from every server's `JSZ` report which replicas of each stream and consumer are current.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use chronik_core::admission::{Redundancy, ReplicaGroup};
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

impl Inventory {
    /// Builds the list of all JetStream streams and consumers from the per-server `reports`. Fails if the report of any
    /// server in `servers` is missing or incomplete.
    pub(super) fn new(
        mut reports: BTreeMap<String, Report>,
        servers: &BTreeSet<&str>,
    ) -> Result<Self, String> {
        let mut this = Self::default();
        for server in servers {
            let is_complete = |report: &Report| {
                report
                    .account_details
                    .iter()
                    .map(|it| it.stream_detail.len())
                    .sum::<usize>()
                    >= report.streams
            };
            let report = reports.remove(*server).filter(is_complete);
            let report = report
                .ok_or_else(|| format!("server {server} did not report all of its streams"))?;
            for account in report.account_details {
                this.accounts.insert(account.id.clone());
                for stream in account.stream_detail {
                    this.add_stream(server, &account.id, stream);
                }
            }
        }
        Ok(this)
    }

    fn add_stream(&mut self, server: &str, account: &str, stream: Stream) {
        let mut add = |consumer, replicas, group: Option<Group>, position: u64| {
            let name = AssetName {
                account: account.to_owned(),
                stream: stream.name.clone(),
                consumer,
            };
            let asset = self.assets.entry(name).or_default();
            asset.replicas = asset.replicas.max(replicas);
            asset.positions.insert(server.to_owned(), position);
            let listed = group
                .iter()
                .flat_map(|group| &group.replicas)
                .map(|peer| peer.id.clone());
            asset.peers.extend(listed.chain([member_id(server)]));
            // A copy whose Raft node has not started yet also calls itself the leader, but lists no followers.
            let claims = group
                .filter(|group| group.leader == server)
                .into_iter()
                .chain(asset.group.take());
            asset.group = claims.max_by_key(|group| group.replicas.len());
        };
        add(
            None,
            stream.config.num_replicas,
            stream.cluster,
            stream.state.last_seq,
        );
        for Consumer {
            name,
            cluster,
            config,
            delivered,
            num_ack_pending,
        } in stream.consumer_detail
        {
            let replicas = match config.num_replicas {
                0 if config.durable_name.is_some() => stream.config.num_replicas,
                // The default for other consumers depends on the version and the retention policy.
                0 => cluster.as_ref().map_or(1, |group| group.replicas.len() + 1),
                configured => configured,
            };
            if replicas > 1 {
                let acknowledged = delivered.last_seq.saturating_sub(num_ack_pending);
                let position = delivered.last_seq.saturating_add(acknowledged);
                add(
                    Some(name),
                    replicas.min(stream.config.num_replicas),
                    cluster,
                    position,
                );
            }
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
        // A stopped server affects most assets, and would otherwise hide a running one that is behind.
        let lagging = self
            .assets
            .iter()
            .filter(|(name, asset)| asset.lagging(name, earlier).is_some());
        lagging.chain(&self.assets).find_map(|(name, asset)| {
            let Some(group) = &asset.group else { return Some(format!("{name} has no leader")) };
            if let Some(removed) = group.replicas.iter().find(|peer| !members.contains(&peer.id)) {
                return Some(format!(
                    "{name} still has a replica on the removed server {}; if this persists, run `nats stream cluster \
                     peer-remove` in the stream's account",
                    removed.name
                ));
            }
            let ready = asset.current(name, earlier).len();
            let wanted = asset.replicas.min(members.len());
            if ready < wanted {
                let behind = asset.lagging(name, earlier).map(|it| format!("; server {} is behind", it.name));
                return Some(format!("{name} has {ready} of {wanted} replicas{}", behind.unwrap_or_default()));
            }
            (name.consumer.is_none() && asset.is_moving()).then(|| format!("{name} is being moved"))
        })
    }

    /// Returns the replica groups in a cluster of this many members, which they name by peer id. See
    /// [`Self::first_problem`] for `earlier`.
    pub(super) fn groups(&self, earlier: &Self, members: usize) -> Vec<ReplicaGroup> {
        let group = |(name, asset): (&AssetName, &Asset)| {
            let listed = asset
                .group
                .as_ref()
                .map_or(asset.peers.len(), |group| group.replicas.len() + 1);
            let quorum = listed.max(asset.replicas.min(members)) / 2 + 1;
            let redundancy = if asset.replicas > 1 {
                Redundancy::Replicated(quorum)
            } else {
                Redundancy::Movable
            };
            ReplicaGroup::new(
                name.to_string(),
                redundancy,
                asset.peers.clone(),
                asset.current(name, earlier),
            )
        };
        self.assets.iter().map(group).collect()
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
        let streams = self
            .assets
            .iter()
            .filter(|(name, _)| name.consumer.is_none());
        let held = streams
            .filter(|(_, asset)| asset.replicas == 1 && asset.positions.contains_key(server));
        held.map(|(name, asset)| (name, asset.is_moving() || asset.positions.len() > 1))
            .collect()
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
    /// Returns the peer ids of the leader and of the followers that have caught up.
    fn current(&self, name: &AssetName, earlier: &Inventory) -> BTreeSet<String> {
        let Some(group) = &self.group else {
            return BTreeSet::new();
        };
        let earlier = earlier.assets.get(name).unwrap_or(self);
        let target = earlier.leader_position().or(self.leader_position());
        // A stream replica is `current` as soon as it has the Raft snapshot, before it has fetched the messages. A
        // consumer's snapshot is its whole state.
        let has_caught_up = |peer: &&Peer| {
            let Some(position) = self.positions.get(&peer.name) else {
                return false;
            };
            let has_data = Some(*position) >= target || name.consumer.is_some() && peer.current;
            peer.is_active() && has_data && !self.is_stalled(peer, earlier)
        };
        let followers = group
            .replicas
            .iter()
            .filter(has_caught_up)
            .map(|peer| peer.id.clone());
        followers.chain([member_id(&group.leader)]).collect()
    }

    /// Returns a follower that is running and holds a copy, but has not caught up.
    fn lagging(&self, name: &AssetName, earlier: &Inventory) -> Option<&Peer> {
        let current = self.current(name, earlier);
        let mut followers = self.group.iter().flat_map(|group| &group.replicas);
        followers.find(|it| {
            it.is_active() && self.positions.contains_key(&it.name) && !current.contains(&it.id)
        })
    }

    /// Returns true if `peer` lacks Raft entries in both listings and made no progress between them. Such a follower
    /// can still have the leader's position, which deletions and elections do not change.
    fn is_stalled(&self, peer: &Peer, earlier: &Self) -> bool {
        let mut earlier_peers = earlier.group.iter().flat_map(|group| &group.replicas);
        let was_current = earlier_peers.any(|it| it.id == peer.id && it.current);
        let has_advanced = self.positions.get(&peer.name) > earlier.positions.get(&peer.name);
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
        self.consumer
            .iter()
            .try_for_each(|consumer| write!(f, "consumer {consumer} of "))?;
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
