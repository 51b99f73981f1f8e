//! Answers one question: may a voter that no agent in contact controls still be running?
//!
//! A missing agent says nothing about its server, which restarts without it. The evidence is the server's own ports, and
//! the stored ejections. A recovery cannot stop such a server, so none completes beside a majority of them.

use std::collections::{BTreeMap, BTreeSet};

use chronik_core::{
    bootstrap::{Attestation, ClusterId, Status, Voter},
    machine::Machine,
    membership::{Member, MemberStatus, Membership, ReservedTag},
    node::{Endpoints, NodeId},
};
use serde::{Deserialize, Serialize};

use super::{
    listener::Listener,
    unmanaged_majority::{AnsweringServer, UnmanagedMajority},
};

/// What an agent knows about the servers whose agents are not in contact.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Unmanaged {
    pub ejected: Ejected,
    /// What accepted a connection at the last check, by address.
    pub listening: BTreeMap<String, Listener>,
    /// The members whose instances the cloud confirms to be terminated.
    pub terminated: BTreeSet<NodeId>,
    pub last_check: PortCheck,
}

/// What the agent knew when it began a check of the ports. That decides which addresses the check has covered.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PortCheck {
    /// The token of the store's record, if that ordered a recovery.
    pub order: Option<u64>,
    /// The cluster whose voters were checked; `None` if the seeds were.
    pub cluster: Option<ClusterId>,
    /// True if the seeds were checked while a provider had no complete result.
    pub lacks_seeds: bool,
}

/// The members that `eject` has taken from their agents. Their servers start unchecked, so the set must survive restarts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ejected(BTreeSet<NodeId>);

impl Unmanaged {
    /// Returns true if the voter's server is known to run without an agent.
    pub fn is_running(&self, voter: &Voter, membership: &Membership) -> bool {
        matches!(
            self.listener_at(voter, membership),
            Some((_, Listener::Identified))
        )
    }

    /// Returns what is left if an operator overrides the unidentified answers.
    pub fn identified(mut self) -> Self {
        self.listening
            .retain(|_, listener| *listener == Listener::Identified);
        self
    }

    pub fn is_ejected(&self, id: NodeId, membership: &Membership) -> bool {
        self.ejected.0.contains(&id) || membership.members.get(&id).is_some_and(announces_ejection)
    }

    /// Returns the voters that are ejected or that may run without an agent, if together they are a majority of `voters`.
    /// No agent could stop them, so a recovery would make a second cluster beside them.
    pub fn majority(&self, voters: &[Voter], membership: &Membership) -> Option<UnmanagedMajority> {
        let mut majority = UnmanagedMajority {
            voters: Some(voters.len()),
            ..UnmanagedMajority::default()
        };
        for voter in voters {
            let agent = membership.agent_of(voter);
            let name = agent.map_or_else(|| voter.to_string(), |agent| agent.name.to_string());
            let node = node_of(voter, membership);
            if node.is_some_and(|node| self.is_ejected(node, membership)) {
                majority.ejected.push(name);
            } else if let Some((address, listener)) = self.listener_at(voter, membership) {
                majority.answering.push(AnsweringServer {
                    node,
                    name,
                    address,
                    listener,
                });
            }
        }

        majority.ejected.sort();
        majority.answering.sort_by(|a, b| a.name.cmp(&b.name));
        majority.if_enough()
    }

    /// Like [`Self::majority`], for an agent that knows only the number of voters, and so has checked its seeds
    /// instead.
    pub(crate) fn majority_of_seeds(&self, voters: usize) -> Option<UnmanagedMajority> {
        if voters == 0 {
            return None;
        }

        let mut majority = UnmanagedMajority::default();
        for (address, listener) in &self.listening {
            majority.answering.push(AnsweringServer {
                node: None,
                name: address.clone(),
                address: address.clone(),
                listener: *listener,
            });
        }
        majority.if_enough()
    }

    /// Returns the strongest sign that the voter runs without an agent, and the address that has given it.
    fn listener_at(&self, voter: &Voter, membership: &Membership) -> Option<(String, Listener)> {
        if node_of(voter, membership).is_some_and(|node| self.terminated.contains(&node)) {
            return None;
        }

        unmanaged_endpoints(voter, membership)
            .iter()
            .flat_map(Endpoints::values)
            .filter(|address| !is_taken_over(address, membership))
            .filter_map(|address| Some((address.clone(), *self.listening.get(address)?)))
            .max_by_key(|(_, listener)| *listener == Listener::Identified)
    }
}

/// Returns the endpoints of the servers to check for [`Unmanaged::listening`]. There are none while most voters have
/// an agent.
pub fn servers_to_check(voters: &[Voter], membership: &Membership) -> Vec<Endpoints> {
    let without_agent = voters
        .iter()
        .filter(|voter| !has_live_agent(voter, membership));
    if without_agent.count() <= voters.len() / 2 {
        return Vec::new();
    }
    voters
        .iter()
        .flat_map(|voter| unmanaged_endpoints(voter, membership))
        .collect()
}

fn has_live_agent(voter: &Voter, membership: &Membership) -> bool {
    membership
        .agent_of(voter)
        .is_some_and(|agent| agent.status.is_active())
}

fn node_of(voter: &Voter, membership: &Membership) -> Option<NodeId> {
    membership
        .agent_of(voter)
        .map(|agent| agent.id)
        .or(voter.id)
}

/// Returns the endpoints with which a voter is listed, and those that its agent last advertised. Returns none if the
/// voter has a live agent.
fn unmanaged_endpoints(voter: &Voter, membership: &Membership) -> Vec<Endpoints> {
    if has_live_agent(voter, membership) {
        return Vec::new();
    }

    let mut known = vec![voter.endpoints.clone()];
    if let Some(agent) = membership.agent_of(voter)
        && agent.endpoints != voter.endpoints
    {
        known.push(agent.endpoints.clone());
    }
    known
}

/// Returns true if a live agent advertises the address for its own server.
fn is_taken_over(address: &str, membership: &Membership) -> bool {
    membership
        .active_servers()
        .flat_map(|member| member.endpoints.values())
        .any(|advertised| advertised == address)
}

fn announces_ejection(agent: &Member) -> bool {
    ReservedTag::Ejected.of(&agent.tags).is_some()
}

impl Ejected {
    /// Adds the announced ejections, and drops the members that have returned to their agents or left the cluster.
    pub fn observe(&mut self, me: NodeId, membership: &Membership, status: &Status) {
        self.0
            .retain(|id| is_still_ejected(*id, membership, status));

        for member in membership.members.values() {
            if member.id != me && announces_ejection(member) {
                self.0.insert(member.id);
            }
        }
    }

    /// Drops the members that an operator has declared gone with `forget`, on any host.
    pub fn drop_forgotten(&mut self, machine: &Machine) {
        self.0.retain(|id| {
            machine.membership().members.contains_key(id) || !machine.is_forgotten(*id)
        });
    }

    /// Returns the tag that tells the agents which are being ejected that this set, which is on disk, includes them.
    pub fn acknowledgement(&self, membership: &Membership) -> Option<String> {
        let mut waiting = Vec::new();
        for id in &self.0 {
            let agent = membership.members.get(id);
            if agent.is_some_and(|agent| agent.status.is_active()) {
                waiting.push(id.to_string());
            }
        }

        if waiting.is_empty() {
            return None;
        }
        Some(waiting.join(","))
    }

    /// Returns the names of the hosts that could begin a recovery, and are not known to have stored the ejection of
    /// `me`. These are the live agents with a server whose tag does not acknowledge the ejection, and the voters
    /// without a live agent. Hosts that are ejected themselves are left out.
    pub fn unaware_hosts(
        &self,
        me: NodeId,
        membership: &Membership,
        voters: &[Voter],
    ) -> Vec<String> {
        let own_id = me.to_string();
        let mut unaware = BTreeSet::new();

        for member in membership.active_servers() {
            let stored = ReservedTag::KnownEjections
                .of(&member.tags)
                .unwrap_or_default();
            let is_aware = stored.split(',').any(|id| id == own_id);
            let has_server = !member.endpoints.is_empty();
            if member.id != me && has_server && !is_aware && !announces_ejection(member) {
                unaware.insert(member.name.to_string());
            }
        }

        // A voter whose agent is absent cannot have stored it, and may return.
        for voter in voters {
            let is_ejected = voter.id.is_some_and(|id| id == me || self.0.contains(&id));
            if !is_ejected && !has_live_agent(voter, membership) {
                unaware.insert(voter.to_string());
            }
        }
        unaware.into_iter().collect()
    }
}

/// Returns true if the member `id` must stay in the set of ejected members. A member that gossip knows stays until its
/// agent is alive, has a report from its server and no longer announces the ejection. A member that gossip has
/// forgotten stays until the cluster is known not to have it as a voter.
fn is_still_ejected(id: NodeId, membership: &Membership, status: &Status) -> bool {
    if let Some(member) = membership.members.get(&id) {
        let has_agent_again = member.status == MemberStatus::Alive
            && member.bootstrap.attestation != Attestation::Silent;
        return announces_ejection(member) || !has_agent_again;
    }

    status
        .cluster
        .as_ref()
        .is_none_or(|cluster| cluster.has_voter(id))
}
