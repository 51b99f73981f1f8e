//! Queries every member's server and Sentinel, to find where the data is and whether a failover would succeed.

use std::collections::BTreeSet;

use chronik_rules::admission::{Placement, Redundancy, ReplicaGroup};
use futures_util::future::join_all;

use super::{
    client::RedisClient,
    empty_replica,
    replication_check::catch_up,
    replies::{Info, Instance, SentinelState, SentinelView, split},
    roster::Roster,
};
use crate::driver::{Fault, ServerPollResult, ServerRequestError};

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
    /// True if the host's agent reports that its server has no data.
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

    /// Returns true if the server is known to be down. An inconclusive error does not count.
    fn is_down(&self) -> bool {
        self.server
            .as_ref()
            .is_err_and(|error| !error.fault.is_inconclusive())
    }
}

impl Survey {
    /// Queries the members in `poll`. Also queries the other hosts whose Sentinels `view` still lists. Fails only if
    /// the master in `view` does not respond as one.
    pub(super) async fn take(
        client: &RedisClient,
        roster: &Roster,
        view: SentinelView,
        poll: &ServerPollResult,
    ) -> Result<Self, ServerRequestError> {
        let master_client = client.for_address(&view.master.address)?;
        let master = master_client.info().await?;
        if !master.is_master() {
            return Err(master_client.fault(Fault::Leaderless));
        }

        // Members and outsiders are queried together, the members first.
        let mut queries = Vec::new();
        for member in &poll.members {
            queries.push(query(client, roster, &view, &master, &member.member));
        }
        for (address, host) in &roster.hosts {
            let is_member = poll.members.iter().any(|member| member.member == *address);
            let is_sentinel_known = view.peers.iter().any(|peer| peer.address == host.sentinel);
            if !is_member && is_sentinel_known {
                queries.push(query(client, roster, &view, &master, address));
            }
        }
        let mut members = join_all(queries).await;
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
        let groups = vec![self.data_group(min_replicas), self.failover_group()];
        Placement::new(groups, self.first_problem())
    }

    /// Describes the data set: who has all of it, and how many copies it takes to accept writes.
    fn data_group(&self, min_replicas: usize) -> ReplicaGroup {
        let mut current = BTreeSet::from([self.view.master.address.clone()]);
        current.extend(self.current_replicas().map(|(address, _)| address.clone()));

        // After a failover, a replica's own `min-replicas-to-write` applies.
        let successor_needs_replica = self.current_replicas().any(|(_, info)| info.needs_replicas);
        let needed_replicas = min_replicas.max(usize::from(successor_needs_replica));

        ReplicaGroup::new(
            "the Redis data set".to_owned(),
            Redundancy::Replicated(1 + needed_replicas),
            self.member_addresses(),
            current,
        )
    }

    /// Describes the Sentinels: which of them are ready for a failover, and how many must remain for one to succeed.
    fn failover_group(&self) -> ReplicaGroup {
        let ready: Vec<_> = self
            .members
            .iter()
            .filter(|host| self.defect(host).is_none())
            .collect();

        // A Sentinel needs the votes of a majority of all that it knows, even of those that are gone.
        let most_known = ready
            .iter()
            .filter_map(|host| host.view())
            .map(|view| view.peers.len() + 1)
            .max()
            .unwrap_or(0);
        let votes = self.majority().max(most_known / 2 + 1);

        // A failover also needs a successor, so no more hosts may fail than there are promotable replicas, however many
        // Sentinels remain.
        let successors = self
            .current_replicas()
            .filter(|(_, info)| info.priority != Some(0))
            .count();
        let needed = votes.max(ready.len().saturating_sub(successors));

        ReplicaGroup::new(
            "Sentinel failover".to_owned(),
            Redundancy::Failover(needed),
            self.member_addresses(),
            ready.iter().map(|host| host.address.clone()).collect(),
        )
    }

    /// Describes the first problem with a member's replica, or else with a member's Sentinel, or else a non-member's
    /// Sentinel that must stop voting. That leaves out a host that may be joining or being rebuilt (see `surplus`).
    /// Returns `None` if there is no problem.
    fn first_problem(&self) -> Option<String> {
        if let Some(problem) = self
            .members
            .iter()
            .find_map(|host| self.replica_problem(host))
        {
            return Some(problem);
        }
        if let Some(problem) = self
            .members
            .iter()
            .find_map(|host| self.sentinel_problem(host))
        {
            return Some(problem);
        }

        let address = &self.surplus().next()?.address;
        Some(format!(
            "the Sentinel of {address} votes, but is not a member"
        ))
    }

    fn member_addresses(&self) -> BTreeSet<String> {
        self.members
            .iter()
            .map(|host| host.address.clone())
            .collect()
    }

    /// Returns the views of the members' Sentinels that monitor one master.
    pub(super) fn member_views(&self) -> impl Iterator<Item = &SentinelView> {
        self.members.iter().filter_map(SurveyedHost::view)
    }

    /// Returns true if the master reports that the server on `host` is receiving its writes.
    pub(super) fn is_streaming(&self, host: &SurveyedHost) -> bool {
        self.master
            .streaming()
            .any(|address| *address == host.address)
    }

    pub(super) fn majority(&self) -> usize {
        self.members.len() / 2 + 1
    }

    /// Returns the first defect of the Sentinel on `host`, or `None` if it is ready for a failover.
    pub(super) fn defect(&self, host: &SurveyedHost) -> Option<Defect> {
        let view = match &host.sentinel {
            Ok(SentinelState::Monitoring(view)) => view,
            Ok(SentinelState::Idle) => return Some(Defect::Unassigned),
            Ok(SentinelState::Shared) => return Some(Defect::Shared),
            Err(_) => return Some(Defect::Down),
        };

        if view.master.address != self.view.master.address {
            // A Sentinel learns of a failover only from the Sentinels that it is in contact with. An isolated one would
            // never switch by itself, so it must be assigned to the master again.
            if view.is_isolated() {
                return Some(Defect::Unassigned);
            }
            return Some(Defect::OtherMaster);
        }
        // Sentinels cooperate only if they monitor the master under the same name.
        if view.master.name != self.view.master.name {
            return Some(Defect::Unassigned);
        }

        let (current_host, _) = split(&host.sentinel_address);
        if !view.announced_host.is_empty() && view.announced_host != current_host {
            return Some(Defect::OldAddress);
        }
        if view.master.is_down {
            return Some(Defect::CutOff);
        }
        if !self.knows_replicas(view) {
            return Some(Defect::MissingReplica);
        }
        if view.settings.quorum != self.majority() {
            return Some(Defect::WrongQuorum);
        }

        // Only the members' Sentinels that respond and monitor a master are expected. The 1 is this Sentinel.
        let peers_up = view.peers.iter().filter(|peer| !peer.is_down).count();
        if peers_up + 1 < self.member_views().count() {
            return Some(Defect::MissingPeer);
        }
        None
    }

    /// Returns true if `view` lists every current replica as up, except those that the user hides from Sentinel.
    pub(super) fn knows_replicas(&self, view: &SentinelView) -> bool {
        self.current_replicas().all(|(address, info)| {
            let is_hidden_by_user = info.is_hidden && !empty_replica::is_held(info);
            let is_listed = view
                .replicas
                .iter()
                .any(|replica| replica.address == *address && !replica.is_down);
            is_hidden_by_user || is_listed
        })
    }

    /// Returns a Sentinel or replica in `view` that is not a member, and that a reset would not discover again.
    pub(super) fn ghost<'a>(&self, view: &'a SentinelView) -> Option<&'a Instance> {
        if let Some(peer) = view.peers.iter().find(|peer| self.is_ghost_sentinel(peer)) {
            return Some(peer);
        }
        view.replicas
            .iter()
            .find(|replica| self.is_ghost_replica(replica))
    }

    fn is_ghost_sentinel(&self, peer: &Instance) -> bool {
        let is_member = self
            .members
            .iter()
            .any(|host| host.sentinel_address == peer.address);
        let is_idle = self.outsiders.iter().any(|host| {
            host.sentinel_address == peer.address
                && matches!(host.sentinel, Ok(SentinelState::Idle))
        });
        !is_member && (peer.is_silent || is_idle)
    }

    fn is_ghost_replica(&self, replica: &Instance) -> bool {
        let is_member = self
            .members
            .iter()
            .any(|host| host.address == replica.address);
        let is_unreachable = replica.is_down || replica.is_disconnected;
        !is_member && is_unreachable && !self.master.has_replica(&replica.address)
    }

    /// Returns the removed and spare hosts whose Sentinels must stop voting. A host whose server is not known to be
    /// down is left out, because it may be joining.
    pub(super) fn surplus(&self) -> impl Iterator<Item = &SurveyedHost> {
        // With an even number of members, one extra Sentinel does not raise the majority. So a single outsider without
        // data, such as a host that is being rebuilt in place, may keep voting.
        let has_room = self.members.len().is_multiple_of(2) && self.outsiders.len() == 1;

        self.outsiders.iter().filter(move |host| {
            let votes = host
                .view()
                .is_some_and(|view| view.master.name == self.view.master.name);
            let may_keep_voting = has_room && host.is_empty;
            host.is_down() && votes && !may_keep_voting
        })
    }

    /// Returns the members that the master lists as its replicas, and that have all its writes.
    fn current_replicas(&self) -> impl Iterator<Item = (&String, &Info)> {
        let running = self
            .members
            .iter()
            .filter_map(|host| Some((&host.address, host.server.as_ref().ok()?)));
        running.filter(|(address, info)| {
            info.has_caught_up_with(&self.master) && self.master.has_replica(address)
        })
    }

    /// Describes why the replica on `host` is not up to date. Returns `None` for the master, and for a replica that is
    /// down and no longer streaming, which the quorum checks for membership changes account for.
    fn replica_problem(&self, host: &SurveyedHost) -> Option<String> {
        let address = &host.address;
        if *address == self.view.master.address {
            return None;
        }

        let info = match &host.server {
            Ok(info) => info,
            Err(error) => {
                if error.fault.is_inconclusive() {
                    return Some(format!("the replica at {error}"));
                }
                if self.is_streaming(host) {
                    return Some(format!("replica {address} does not respond"));
                }
                return None;
            }
        };

        // A held replica was empty and still has priority 0, so Sentinel cannot promote it yet.
        let problem = if !info.is_linked_to(&self.master) || empty_replica::is_held(info) {
            "has not finished synchronising with the master"
        } else if !info.has_caught_up_with(&self.master) {
            "is behind the master"
        } else if !self.master.has_replica(address) {
            "is not listed by the master; check its replica-announce-ip"
        } else {
            return None;
        };
        Some(format!("replica {address} {problem}"))
    }

    /// Describes what is wrong with a member's Sentinel. It is ignored if its server is down too.
    fn sentinel_problem(&self, host: &SurveyedHost) -> Option<String> {
        if let Err(error) = &host.sentinel {
            if error.fault.is_inconclusive() {
                return Some(format!("the Sentinel at {error}"));
            }
            if host.is_down() {
                return None;
            }
        }

        let problem = match self.defect(host) {
            Some(defect) => defect.to_string(),
            None => {
                let ghost = self.ghost(host.view()?)?;
                format!("still lists {}, which is not a member", ghost.address)
            }
        };
        Some(format!("the Sentinel of {} {problem}", host.address))
    }
}

/// Queries the server at `address` and its Sentinel concurrently.
async fn query(
    client: &RedisClient,
    roster: &Roster,
    view: &SentinelView,
    master: &Info,
    address: &str,
) -> SurveyedHost {
    let sentinel_address = roster.sentinel_of(address, view);
    let query_sentinel = async {
        let Some(sentinel_address) = sentinel_address else {
            let problem = "no Sentinel is known on this host".to_owned();
            return Err(client.fault(Fault::Unreachable(problem)));
        };
        client.for_address(sentinel_address)?.sentinel_state().await
    };
    // `catch_up` gives a linked replica a short time to reach the master's offset, and returns its last state.
    let (server, sentinel) = tokio::join!(catch_up(client, address, master), query_sentinel);

    SurveyedHost {
        address: address.to_owned(),
        server,
        sentinel_address: sentinel_address.cloned().unwrap_or_default(),
        sentinel,
        is_empty: roster.hosts.get(address).is_some_and(|host| host.is_empty),
    }
}
