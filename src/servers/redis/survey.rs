//! Queries every member's server and Sentinel, to find where the data is and whether a failover would succeed.

use std::collections::BTreeSet;

use chronik_core::admission::{Placement, Redundancy, ReplicaGroup};
use futures_util::future::join_all;

use super::{
    client::RedisClient,
    empty_replica,
    replication_check::catch_up,
    replies::{Info, Instance, SentinelState, SentinelView, split},
    roster::Roster,
};
use crate::servers::driver::{Fault, ServerPollResult, ServerRequestError};

/// The state of the cluster at one time.
pub(super) struct Survey {
    /// The view of the Sentinel that named the master.
    pub(super) view: SentinelView,
    pub(super) master: Info,
    pub(super) members: Vec<SurveyedHost>,
    /// The removed and spare hosts whose Sentinels are still known.
    pub(super) outsiders: Vec<SurveyedHost>,
}

/// A server and its Sentinel.
pub(super) struct SurveyedHost {
    pub(super) address: String,
    pub(super) server: Result<Info, ServerRequestError>,
    pub(super) sentinel_address: String,
    pub(super) sentinel: Result<SentinelState, ServerRequestError>,
    is_empty: bool,
}

/// The reason why a member's Sentinel cannot be relied on for a failover.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum Defect {
    #[error("is not running; start it")]
    Down,
    #[error("monitors several masters; give each cluster its own Sentinels")]
    Shared,
    #[error("does not monitor this cluster yet")]
    Unassigned,
    #[error("has not switched to the current master yet")]
    OtherMaster,
    #[error("announces an old address")]
    OldAddress,
    #[error("cannot reach the master")]
    CutOff,
    #[error("has not discovered all replicas yet")]
    MissingReplica,
    #[error("has a quorum other than the majority of the members")]
    WrongQuorum,
    #[error("is not in contact with all other Sentinels")]
    MissingPeer,
}

impl SurveyedHost {
    pub(super) fn view(&self) -> Option<&SentinelView> {
        self.sentinel.as_ref().ok()?.view()
    }

    fn is_down(&self) -> bool {
        self.server
            .as_ref()
            .is_err_and(|error| !error.fault.is_inconclusive())
    }
}

impl Survey {
    /// Queries the members in `poll`. Fails only if the master in `view` does not respond as one.
    pub(super) async fn take(
        client: &RedisClient,
        roster: &Roster,
        view: SentinelView,
        poll: &ServerPollResult,
    ) -> Result<Self, ServerRequestError> {
        let port = client.for_address(&view.master.address)?;
        let master = port.info().await?;
        if !master.is_master() {
            return Err(port.fault(Fault::Leaderless));
        }
        let outsiders = roster.hosts.iter().filter(|(server, host)| {
            poll.members.iter().all(|it| it.member != **server)
                && view.peers.iter().any(|peer| peer.address == host.sentinel)
        });
        let addresses = poll
            .members
            .iter()
            .map(|it| &it.member)
            .chain(outsiders.map(|(server, _)| server));
        let queries = addresses.map(|address| query(client, roster, (&view, &master), address));
        let mut members = join_all(Vec::from_iter(queries)).await;
        let outsiders = members.split_off(poll.members.len());
        Ok(Self {
            view,
            master,
            members,
            outsiders,
        })
    }

    /// Returns the replica groups. `min_replicas` is the master's `min-replicas-to-write`.
    pub(super) fn placement(&self, min_replicas: usize) -> Placement {
        let holders: BTreeSet<String> = self.members.iter().map(|it| it.address.clone()).collect();
        let current = self
            .current_replicas()
            .map(|(address, _)| address)
            .chain([&self.view.master.address]);
        let copies = 1 + min_replicas.max(
            self.current_replicas()
                .any(|(_, it)| it.needs_replicas)
                .into(),
        );
        let ready = || self.members.iter().filter(|it| self.defect(it).is_none());
        // A Sentinel needs the votes of a majority of all that it knows, even of those that are gone.
        let known = ready()
            .filter_map(SurveyedHost::view)
            .map(|it| it.peers.len() + 1)
            .max()
            .unwrap_or(0);
        // No number of Sentinels helps once the master and all that could succeed it have failed.
        let successors = self
            .current_replicas()
            .filter(|(_, it)| it.priority != Some(0))
            .count();
        let votes = self
            .majority()
            .max(known / 2 + 1)
            .max(ready().count().saturating_sub(successors));
        let group = |name: &str, redundancy, current| {
            ReplicaGroup::new(name.to_owned(), redundancy, holders.clone(), current)
        };
        let groups = vec![
            group(
                "the Redis data set",
                Redundancy::Replicated(copies),
                current.cloned().collect(),
            ),
            group(
                "Sentinel failover",
                Redundancy::Failover(votes),
                ready().map(|it| it.address.clone()).collect(),
            ),
        ];
        let replica = self.members.iter().find_map(|it| self.replica_problem(it));
        let sentinel = || self.members.iter().find_map(|it| self.sentinel_problem(it));
        let surplus = || {
            Some(format!(
                "the Sentinel of {} votes, but is not a member",
                self.surplus().next()?.address
            ))
        };
        Placement::new(groups, replica.or_else(sentinel).or_else(surplus))
    }

    pub(super) fn majority(&self) -> usize {
        self.members.len() / 2 + 1
    }

    pub(super) fn defect(&self, host: &SurveyedHost) -> Option<Defect> {
        let view = match &host.sentinel {
            Ok(SentinelState::Monitoring(view)) => view,
            Ok(SentinelState::Idle) => return Some(Defect::Unassigned),
            Ok(SentinelState::Shared) => return Some(Defect::Shared),
            Err(_) => return Some(Defect::Down),
        };
        let has_name = view.master.name == self.view.master.name;
        let has_master = view.master.address == self.view.master.address;
        // A Sentinel learns of a failover only from the Sentinels that it is in contact with.
        let is_stranded = view.master.is_down && view.peers.iter().all(|it| it.is_silent);
        let running = self.members.iter().filter_map(SurveyedHost::view).count();
        let checks = [
            (
                if has_master { !has_name } else { is_stranded },
                Defect::Unassigned,
            ),
            (!has_master, Defect::OtherMaster),
            (
                !["", split(&host.sentinel_address).0].contains(&&*view.announced_host),
                Defect::OldAddress,
            ),
            (view.master.is_down, Defect::CutOff),
            (!self.knows_replicas(view), Defect::MissingReplica),
            (view.settings.quorum != self.majority(), Defect::WrongQuorum),
            (
                view.peers.iter().filter(|it| !it.is_down).count() + 1 < running,
                Defect::MissingPeer,
            ),
        ];
        checks
            .into_iter()
            .find_map(|(holds, defect)| holds.then_some(defect))
    }

    pub(super) fn knows_replicas(&self, view: &SentinelView) -> bool {
        self.current_replicas().all(|(address, info)| {
            info.is_hidden && !empty_replica::is_held(info)
                || view
                    .replicas
                    .iter()
                    .any(|it| it.address == *address && !it.is_down)
        })
    }

    /// Returns a Sentinel or replica in `view` that is not a member, and that a reset would not discover again.
    pub(super) fn ghost<'a>(&self, view: &'a SentinelView) -> Option<&'a Instance> {
        let idle = || {
            self.outsiders
                .iter()
                .filter(|it| matches!(it.sentinel, Ok(SentinelState::Idle)))
        };
        let sentinel = view.peers.iter().find(|peer| {
            self.members
                .iter()
                .all(|it| it.sentinel_address != peer.address)
                && (peer.is_silent || idle().any(|it| it.sentinel_address == peer.address))
        });
        sentinel.or(view.replicas.iter().find(|replica| {
            (replica.is_down || replica.is_disconnected)
                && self.members.iter().all(|it| it.address != replica.address)
                && !self.master.has_replica(&replica.address)
        }))
    }

    /// Returns the removed and spare hosts whose Sentinels must stop voting. One with a running server is joining.
    pub(super) fn surplus(&self) -> impl Iterator<Item = &SurveyedHost> {
        // One more than an even number does not raise the majority, so a host that is rebuilt in place keeps voting.
        let has_room = self.members.len().is_multiple_of(2) && self.outsiders.len() == 1;
        self.outsiders.iter().filter(move |it| {
            it.is_down()
                && it
                    .view()
                    .is_some_and(|view| view.master.name == self.view.master.name)
                && !(has_room && it.is_empty)
        })
    }

    fn current_replicas(&self) -> impl Iterator<Item = (&String, &Info)> {
        let running = self
            .members
            .iter()
            .filter_map(|it| Some((&it.address, it.server.as_ref().ok()?)));
        running.filter(|(address, it)| {
            it.has_caught_up_with(&self.master) && self.master.has_replica(address)
        })
    }

    /// Members that are down are ignored here; the quorum checks for membership changes account for them.
    fn replica_problem(&self, host: &SurveyedHost) -> Option<String> {
        let address = &host.address;
        let problem = match &host.server {
            _ if *address == self.view.master.address => return None,
            Err(error) if !host.is_down() => return Some(format!("the replica at {error}")),
            Err(_) if self.master.streaming().any(|it| it == address) => "does not respond",
            Ok(it) if !it.is_linked_to(&self.master) || empty_replica::is_held(it) => {
                "has not finished synchronising with the master"
            }
            Ok(it) if !it.has_caught_up_with(&self.master) => "is behind the master",
            Ok(_) if !self.master.has_replica(address) => {
                "is not listed by the master; check its replica-announce-ip"
            }
            Ok(_) | Err(_) => return None,
        };
        Some(format!("replica {address} {problem}"))
    }

    fn sentinel_problem(&self, host: &SurveyedHost) -> Option<String> {
        let problem = match (&host.sentinel, self.defect(host)) {
            (Err(error), _) if error.fault.is_inconclusive() => {
                return Some(format!("the Sentinel at {error}"));
            }
            (Err(_), _) if host.is_down() => return None,
            (_, Some(defect)) => defect.to_string(),
            (_, None) => format!(
                "still lists {}, which is not a member",
                self.ghost(host.view()?)?.address
            ),
        };
        Some(format!("the Sentinel of {} {problem}", host.address))
    }
}

async fn query(
    client: &RedisClient,
    roster: &Roster,
    (view, master): (&SentinelView, &Info),
    address: &str,
) -> SurveyedHost {
    let sentinel_address = roster.sentinel_of(address, view);
    let unknown = || {
        client.fault(Fault::Unreachable(
            "no Sentinel is known on this host".to_owned(),
        ))
    };
    let (server, sentinel) = tokio::join!(catch_up(client, address, master), async {
        client
            .for_address(sentinel_address.ok_or_else(unknown)?)?
            .sentinel_state()
            .await
    });
    SurveyedHost {
        address: address.to_owned(),
        server,
        sentinel_address: sentinel_address.cloned().unwrap_or_default(),
        sentinel,
        is_empty: roster.hosts.get(address).is_some_and(|host| host.is_empty),
    }
}
