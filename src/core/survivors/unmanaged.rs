//! Answers one question: may a voter that no agent in contact controls still be running?
//!
//! A missing agent says nothing about its server, which restarts without it. The evidence is the server's own ports, and
//! the stored ejections. A recovery cannot stop such a server, so none completes beside a majority of them.

use std::{collections::BTreeSet, fmt};

use serde::{Deserialize, Serialize};

use crate::{
    bootstrap::{Attestation, Status, Voter},
    machine::Machine,
    membership::{Member, MemberStatus, Membership, ReservedTag},
    node::NodeId,
};

/// What an agent knows about the servers whose agents are not in contact.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Unmanaged {
    pub ejected: Ejected,
    /// The addresses that accepted a connection at the last check.
    pub listening: BTreeSet<String>,
}

/// The members that `eject` has taken from their agents. Their servers start unchecked, so the set must survive restarts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ejected(BTreeSet<NodeId>);

/// Voters that have a quorum among themselves, and that no agent could stop.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UnmanagedMajority {
    pub ejected: Vec<String>,
    /// The others, whose ports accept connections.
    pub running: Vec<String>,
    /// True if the voters are unknown, so that `running` has the addresses of seeds.
    pub is_presumed: bool,
}

impl Unmanaged {
    /// Returns true if the voter's server accepts connections without an agent.
    pub fn is_running(&self, voter: &Voter, membership: &Membership) -> bool {
        unmanaged_addresses(voter, membership)
            .iter()
            .any(|address| self.listening.contains(address))
    }

    pub fn is_ejected(&self, id: NodeId, membership: &Membership) -> bool {
        self.ejected.0.contains(&id) || membership.members.get(&id).is_some_and(announces_ejection)
    }

    /// Returns the voters that are ejected or that run without an agent, if together they are a majority of `voters`.
    /// No agent could stop them, so a recovery would make a second cluster beside them.
    pub fn majority(&self, voters: &[Voter], membership: &Membership) -> Option<UnmanagedMajority> {
        let mut majority = UnmanagedMajority::default();
        for voter in voters {
            let agent = membership.agent_of(voter);
            let name = agent.map_or_else(|| voter.to_string(), |agent| agent.name.to_string());
            let id = agent.map(|agent| agent.id).or(voter.id);
            if id.is_some_and(|id| self.is_ejected(id, membership)) {
                majority.ejected.push(name);
            } else if self.is_running(voter, membership) {
                majority.running.push(name);
            }
        }

        majority.ejected.sort();
        majority.running.sort();
        let count = majority.ejected.len() + majority.running.len();
        (count > voters.len() / 2).then_some(majority)
    }

    /// Like [`Self::majority`], for an agent that knows only the number of voters, and so has checked its seeds
    /// instead. The seeds may be only some of the voters, so one listening server is enough to presume a majority.
    pub(crate) fn majority_of_seeds(&self, voters: usize) -> Option<UnmanagedMajority> {
        if voters == 0 || self.listening.is_empty() {
            return None;
        }

        let running = self.listening.iter().cloned().collect();
        Some(UnmanagedMajority {
            ejected: Vec::new(),
            running,
            is_presumed: true,
        })
    }
}

impl UnmanagedMajority {
    /// Returns true if a recovery must be refused or cancelled, and false if it may wait for these servers to stop.
    ///
    /// Only a reinstatement waits, and only for servers that were found on the seeds. They may belong to the cluster
    /// that it replaces, whose agents read the order from the store even if gossip does not reach them.
    pub(crate) fn rules_out_recovery(&self, is_reinstatement: bool) -> bool {
        let may_obey_order = is_reinstatement && self.is_presumed;
        !may_obey_order
    }
}

/// Returns the addresses to check for [`Unmanaged::listening`]. There are none while most voters have an agent.
pub fn addresses_to_check(voters: &[Voter], membership: &Membership) -> BTreeSet<String> {
    let without_agent = voters
        .iter()
        .filter(|voter| !has_live_agent(voter, membership));
    if without_agent.count() <= voters.len() / 2 {
        return BTreeSet::new();
    }
    voters
        .iter()
        .flat_map(|voter| unmanaged_addresses(voter, membership))
        .collect()
}

fn has_live_agent(voter: &Voter, membership: &Membership) -> bool {
    membership
        .agent_of(voter)
        .is_some_and(|agent| agent.status.is_active())
}

/// Returns the known addresses of a voter's server, or none if the voter has a live agent. An address that another live
/// agent advertises is left out.
fn unmanaged_addresses(voter: &Voter, membership: &Membership) -> BTreeSet<String> {
    if has_live_agent(voter, membership) {
        return BTreeSet::new();
    }

    let mut addresses: BTreeSet<String> = voter.endpoints.values().cloned().collect();
    if let Some(agent) = membership.agent_of(voter) {
        addresses.extend(agent.endpoints.values().cloned());
    }
    // A new host may have taken over the address.
    for address in membership
        .active_servers()
        .flat_map(|member| member.endpoints.values())
    {
        addresses.remove(address);
    }
    addresses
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
            && member.founding.attestation != Attestation::Silent;
        return announces_ejection(member) || !has_agent_again;
    }

    status
        .cluster
        .as_ref()
        .is_none_or(|cluster| cluster.has_voter(id))
}

/// The reason why a recovery is refused or waits, with the fix.
impl fmt::Display for UnmanagedMajority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let running = self.running.join(", ");
        let ejected = self.ejected.join(", ");
        let see_manual = "see \"While other hosts have agents\" in eject.md";

        if self.is_presumed {
            return write!(
                f,
                "a server answers at {running} without an agent in contact, so the cluster may be \
                 running, and a recovery would make a second one: start the agents on its hosts, \
                 or stop its servers and keep them stopped"
            );
        }
        if running.is_empty() {
            return write!(
                f,
                "most voters are ejected ({ejected}), and would start again as a second cluster: \
                 {see_manual}"
            );
        }
        write!(
            f,
            "most voters run without an agent that could stop them, so a recovery would make a \
             second cluster: start the agents of {running}, or stop their servers and keep them \
             stopped"
        )?;
        if !ejected.is_empty() {
            write!(f, "; for {ejected}, {see_manual}")?;
        }
        Ok(())
    }
}
