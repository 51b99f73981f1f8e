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

use super::replies::{Info, Instance, Replica, SentinelView, split};
use crate::default_endpoints::redis::{SENTINEL, SERVER};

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

impl Host {
    /// Returns the server's address and its host, of whose state nothing is known yet. `None` if an endpoint is missing.
    fn of(endpoints: &Endpoints) -> Option<(String, Self)> {
        let (_, server) = SERVER.of(endpoints)?;
        let (_, sentinel) = SENTINEL.of(endpoints)?;
        let host = Self {
            sentinel: sentinel.to_owned(),
            is_empty: false,
            is_running: false,
        };
        Some((server.to_owned(), host))
    }
}

impl Roster {
    /// Rebuilds the hosts and the voters from what the agents know now.
    pub(super) fn update(&mut self, cluster: Option<&Cluster>, agents: &Membership) {
        self.hosts.clear();
        self.voters.clear();

        for endpoints in voter_endpoints(cluster, agents) {
            if let Some((_, address)) = SERVER.of(endpoints) {
                self.voters.insert(address.to_owned());
            }
            if let Some((address, host)) = Host::of(endpoints) {
                self.hosts.insert(address, host);
            }
        }

        let mut server_agents: Vec<_> = agents
            .members
            .values()
            .filter(|agent| agent.role == Role::Server)
            .collect();
        // A live agent overrides an earlier one at its address. It is inserted later, because `false` sorts first.
        server_agents.sort_by_key(|agent| agent.status.is_active());
        for agent in server_agents {
            let Some((address, mut host)) = Host::of(&agent.endpoints) else {
                continue;
            };
            // The last report of an agent that has failed or left may be out of date, so it is not used.
            if agent.status.is_active() {
                host.is_empty = agent.bootstrap.attestation == Attestation::Empty;
                host.is_running = agent.bootstrap.server_up == Some(true);
            }
            self.hosts.insert(address, host);
        }

        // A removal is remembered only while the record still has that voter.
        self.removed.retain(|address| self.voters.contains(address));
        self.voters
            .retain(|address| !self.removed.contains(address));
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
    ///
    /// The members are the recorded voters, the master and the replicas that have joined. If no voters are recorded
    /// yet, or the master leads another cluster, the servers that the Sentinel knows take the place of the voters.
    pub(super) fn members(&self, view: &SentinelView, master: Option<&Info>) -> BTreeSet<String> {
        let is_other_cluster = master.is_some_and(|master| self.leads_other_cluster(master, view));
        let mut members: BTreeSet<String> = if self.voters.is_empty() || is_other_cluster {
            view.servers()
                .map(|server| server.address.clone())
                .collect()
        } else {
            self.voters.clone()
        };
        // Even a recorded voter is dropped if no Sentinel is known for it.
        members.retain(|address| self.sentinel_of(address, view).is_some());

        // `master` is `None` if the master is down, or if the local server does not agree that it is the master.
        if let Some(master) = master {
            members.insert(view.master.address.clone());
            for replica in &master.replicas {
                if self.has_joined(replica, view) {
                    members.insert(replica.address.clone());
                }
            }
        }
        members
    }

    /// Returns true if most voters are running, but neither `master` nor the Sentinel's `view` knows them. That master
    /// then leads another cluster, which the member list must reveal.
    fn leads_other_cluster(&self, master: &Info, view: &SentinelView) -> bool {
        let unknown_voters = self.voters.iter().filter(|voter| {
            let is_running = self.hosts.get(*voter).is_some_and(|host| host.is_running);
            is_running && !view.knows(voter) && !master.has_replica(voter)
        });
        unknown_voters.count() > self.voters.len() / 2
    }

    /// Returns true if a replica that the master lists is a member because it replicates. Being listed is not enough:
    /// the master lists the replica of a dead host until `repl-timeout`.
    fn has_joined(&self, replica: &Replica, view: &SentinelView) -> bool {
        if self.hosts.contains_key(&replica.address) {
            return replica.is_streaming || replica.is_synchronising;
        }

        // Without an agent, it also needs a running Sentinel.
        let sentinel = self.unmanaged_sentinel(&replica.address, view);
        replica.is_streaming && sentinel.is_some_and(|sentinel| !sentinel.is_down)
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
        let shares_host = view
            .servers()
            .any(|other| other.address != server && is_same_host(&other.address, server));

        view.peers.iter().find(|peer| {
            let has_agent = self
                .hosts
                .values()
                .any(|host| host.sentinel == peer.address);
            if has_agent || !is_same_host(&peer.address, server) {
                return false;
            }
            !shares_host || self.has_usual_port_offset(server, &peer.address)
        })
    }

    /// Returns true if the ports of `server` and `sentinel` are as far apart as those of some host with an agent.
    fn has_usual_port_offset(&self, server: &str, sentinel: &str) -> bool {
        let offset = port_offset(server, sentinel);
        self.hosts
            .iter()
            .any(|(address, host)| port_offset(address, &host.sentinel) == offset)
    }
}

/// Returns the endpoints of the recorded voters, or none before the cluster is established. Those that a voter's agent
/// announces now take precedence over the recorded ones.
fn voter_endpoints<'a>(cluster: Option<&'a Cluster>, agents: &'a Membership) -> Vec<&'a Endpoints> {
    let Some(cluster) = cluster.filter(|cluster| cluster.established) else {
        return Vec::new();
    };

    let mut endpoints = Vec::new();
    for voter in &cluster.voters {
        let agent = voter.id.and_then(|id| agents.members.get(&id));
        match agent {
            Some(agent) if SERVER.of(&agent.endpoints).is_some() => {
                endpoints.push(&agent.endpoints)
            }
            _ => endpoints.push(&voter.endpoints),
        }
    }
    endpoints
}

fn is_same_host(address: &str, other: &str) -> bool {
    let (host, _) = split(address);
    let (other_host, _) = split(other);
    host == other_host
}

/// Returns the port of `sentinel` minus that of `server`.
fn port_offset(server: &str, sentinel: &str) -> Option<i32> {
    let (_, server_port) = split(server);
    let (_, sentinel_port) = split(sentinel);
    Some(sentinel_port.parse::<i32>().ok()? - server_port.parse::<i32>().ok()?)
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
