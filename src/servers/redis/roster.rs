//! Decides which servers are members.
//!
//! Redis has no member list. A master lists whatever replicates from it, and Sentinel forgets either nothing or
//! everything. So the agents' voter list is the record: a server enters it by replicating, and leaves it by a removal.

use std::collections::{BTreeMap, BTreeSet};

use chronik_core::{
    bootstrap::{Attestation, Cluster},
    membership::Membership,
    node::{Endpoints, Role},
};

use super::replies::{Info, Instance, SentinelView, split};
use crate::servers::kind::DefaultEndpoint;

pub(super) const SERVER: DefaultEndpoint = DefaultEndpoint {
    names: &["redis"],
    port: 6379,
};
pub(super) const SENTINEL: DefaultEndpoint = DefaultEndpoint {
    names: &["redis-sentinel"],
    port: 26379,
};

/// What the agents know about the servers, each of which is identified by its address.
#[derive(Debug, Clone, Default)]
pub(super) struct Roster {
    /// The servers that have an agent, whether or not they are members.
    pub(super) hosts: BTreeMap<String, Host>,
    /// The recorded voters. Empty until the cluster has formed.
    pub(super) voters: BTreeSet<String>,
    /// The recorded voters that this agent has removed. The next poll takes them off the record.
    removed: BTreeSet<String>,
}

/// A host with an agent.
#[derive(Debug, Clone)]
pub(super) struct Host {
    pub(super) sentinel: String,
    /// True if its server has no data, and so can join.
    pub(super) is_empty: bool,
    is_running: bool,
}

impl Roster {
    pub(super) fn update(&mut self, cluster: Option<&Cluster>, agents: &Membership) {
        let host = |endpoints: &Endpoints, is_empty, is_running| {
            let sentinel = SENTINEL.of(endpoints)?.1.to_owned();
            Some((
                SERVER.of(endpoints)?.1.to_owned(),
                Host {
                    sentinel,
                    is_empty,
                    is_running,
                },
            ))
        };
        let voters = cluster
            .iter()
            .filter(|it| it.established)
            .flat_map(|it| &it.voters)
            .map(|voter| {
                let announced = voter
                    .id
                    .and_then(|id| agents.members.get(&id))
                    .map(|agent| &agent.endpoints);
                announced
                    .filter(|it| SERVER.of(it).is_some())
                    .unwrap_or(&voter.endpoints)
            });
        let mut servers: Vec<_> = agents
            .members
            .values()
            .filter(|it| it.role == Role::Server)
            .collect();
        // A live agent overrides an earlier one at its address.
        servers.sort_by_key(|it| it.status.is_active());
        let announced = servers.into_iter().filter_map(|it| {
            let is_empty = it.status.is_active() && it.founding.attestation == Attestation::Blank;
            host(
                &it.endpoints,
                is_empty,
                it.status.is_active() && it.founding.server_up == Some(true),
            )
        });
        self.hosts = voters
            .clone()
            .filter_map(|it| host(it, false, false))
            .chain(announced)
            .collect();
        self.voters = voters
            .filter_map(|it| Some(SERVER.of(it)?.1.to_owned()))
            .collect();
        self.removed.retain(|it| self.voters.contains(it));
        self.voters.retain(|it| !self.removed.contains(it));
    }

    pub(super) fn remove(&mut self, member: &str) {
        self.removed.insert(member.to_owned());
    }

    /// Returns true for a recorded voter without data. It was recorded because it replicated, so it once had some.
    pub(super) fn has_lost_data(&self, member: &str) -> bool {
        self.voters.contains(member) && self.hosts.get(member).is_some_and(|host| host.is_empty)
    }

    /// Returns the members, given a Sentinel's view and the state of its master. A replica with neither an agent nor a
    /// Sentinel, such as one for backups, is not a member.
    pub(super) fn members(&self, view: &SentinelView, master: Option<&Info>) -> BTreeSet<String> {
        let connected = || master.iter().flat_map(|info| &info.replicas);
        let known = || {
            view.replicas
                .iter()
                .chain([&view.master])
                .map(|it| &it.address)
        };
        // The master lists the replica of a dead host until `repl-timeout`.
        let joined = connected().filter(|it| {
            (it.is_streaming || it.is_synchronising) && self.hosts.contains_key(&it.address)
                || it.is_streaming
                    && self
                        .unmanaged_sentinel(&it.address, view)
                        .is_some_and(|it| !it.is_down)
        });
        let unknown_voters = self.voters.iter().filter(|voter| {
            self.hosts.get(*voter).is_some_and(|host| host.is_running)
                && known()
                    .chain(connected().map(|it| &it.address))
                    .all(|it| it != *voter)
        });
        // A master that is unaware of most running voters leads another cluster, which its list must reveal.
        let is_separate = master.is_some() && unknown_voters.count() > self.voters.len() / 2;
        let mut members: BTreeSet<String> = if self.voters.is_empty() || is_separate {
            known().cloned().collect()
        } else {
            self.voters.clone()
        };
        members.retain(|it| self.sentinel_of(it, view).is_some());
        members.extend(joined.map(|it| &it.address).cloned());
        members.extend(master.map(|_| view.master.address.clone()));
        members
    }

    /// Returns the address of the Sentinel that runs beside `server`.
    pub(super) fn sentinel_of<'a>(
        &'a self,
        server: &str,
        view: &'a SentinelView,
    ) -> Option<&'a String> {
        let announced = self.hosts.get(server).map(|host| &host.sentinel);
        announced.or_else(|| Some(&self.unmanaged_sentinel(server, view)?.address))
    }

    /// Finds the Sentinel of a server without an agent. It is on the same host. If that host has several servers, the
    /// two ports must also be as far apart as those of a server with an agent.
    fn unmanaged_sentinel<'a>(&self, server: &str, view: &'a SentinelView) -> Option<&'a Instance> {
        let is_on_host = |it: &&Instance| split(&it.address).0 == split(server).0;
        let is_shared = view
            .replicas
            .iter()
            .chain([&view.master])
            .filter(is_on_host)
            .any(|it| it.address != server);
        let port = |address: &str| split(address).1.parse::<i32>().ok();
        let distance = |server: &str, sentinel: &str| Some(port(sentinel)? - port(server)?);
        view.peers.iter().filter(is_on_host).find(|peer| {
            let mut usual = self
                .hosts
                .iter()
                .map(|(server, host)| distance(server, &host.sentinel));
            self.hosts
                .values()
                .all(|host| host.sentinel != peer.address)
                && (!is_shared || usual.any(|it| it == distance(server, &peer.address)))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_without_an_agent_is_paired_only_with_its_own_sentinel() {
        let instance = |address: &str| Instance {
            address: address.to_owned(),
            ..Instance::default()
        };
        let servers = ["a:6380", "a:6381", "a:7000", "b:6379", "c:6379"];
        let view = SentinelView {
            master: instance("a:6379"),
            replicas: servers.map(instance).into(),
            peers: ["a:26379", "a:26380", "a:26381", "b:5000"]
                .map(instance)
                .into(),
            ..SentinelView::default()
        };
        let host = Host {
            sentinel: "a:26379".to_owned(),
            is_empty: false,
            is_running: true,
        };
        let roster = Roster {
            hosts: [("a:6379".to_owned(), host)].into(),
            ..Roster::default()
        };
        assert_eq!(
            servers.map(|it| roster.sentinel_of(it, &view).map(String::as_str)),
            [Some("a:26380"), Some("a:26381"), None, Some("b:5000"), None]
        );
    }
}
