//! Compares the platform's complete list of hosts with the members, and decides which voters can never return.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
};

use super::{
    evidence::{Consequence, Departure, Host},
    notes::Obstacle,
    policy::seeks_vote,
    voter_hosts::VoterHosts,
    voter_list::Voters,
};
use crate::{
    membership::{Member, Membership, ReservedTag},
    node::Role,
};

/// Asks the platform about `instances`, and after that for all its hosts. No cached result may be used.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InventoryRequest {
    pub number: u64,
    pub instances: Vec<String>,
}

/// The platform's answer to an [`InventoryRequest`]. Instances are named `PROVIDER:ID`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Inventory {
    /// The number of the request.
    pub number: u64,
    /// Every instance that matches a provider's spec and could still run, with its addresses.
    pub hosts: BTreeMap<String, BTreeSet<SocketAddr>>,
    /// The requested instances that the platform lists as terminated.
    pub terminated: BTreeSet<String>,
    /// The requested instances that exist, whether or not they match a spec.
    pub existing: BTreeSet<String>,
}

impl Inventory {
    /// Leaves out the hosts that are known to lack an agent, unless they are half of all or more. They still exist, but
    /// cannot have a quorum.
    pub(crate) fn without_minority(&self, lacks_agent: impl Fn(SocketAddr) -> bool) -> Self {
        let mut inventory = self.clone();
        let idle = inventory.hosts.extract_if(.., |_, addrs| {
            !addrs.is_empty() && addrs.iter().copied().all(&lacks_agent)
        });
        let idle = Vec::from_iter(idle.map(|(instance, _)| instance));
        if idle.len() >= inventory.hosts.len() {
            return self.clone();
        }

        inventory.existing.extend(idle);
        inventory
    }

    /// Returns all agents that could be voters. Fails if there may be others, out of this node's sight.
    pub(super) fn electorate(
        &self,
        voters: &Voters,
        membership: &Membership,
    ) -> Result<Voters, Obstacle> {
        let mut electorate = Voters::new();
        let mut answering = BTreeSet::new();

        for member in membership.active() {
            let instance = self.instance_of(member);
            answering.extend(instance);

            // A member whose metadata is missing looks like an observer that may vote.
            if member.role == Role::Observer && !member.bootstrap.may_vote {
                continue;
            }
            if instance.is_some() {
                electorate.insert(member.id);
            } else if may_hold_vote(member, voters) {
                return Err(Obstacle::UnlistedMember(member.id));
            }
        }

        match self.hosts.keys().find(|host| !answering.contains(host)) {
            Some(silent) => Err(Obstacle::SilentHost(silent.clone())),
            None => Ok(electorate),
        }
    }

    /// Returns the voters that can never run again. `scope` is that of the agent that took this inventory.
    pub(super) fn gone_voters(
        &self,
        hosts: &VoterHosts,
        scope: &str,
        membership: &Membership,
    ) -> Voters {
        let mut gone = Voters::new();
        for (voter, host) in hosts.iter() {
            let is_active = membership.active().any(|member| member.id == *voter);
            let in_gossip = Departure::in_gossip(*voter, Some(host), membership);
            let mut evidence = self
                .departure_from(host, scope)
                .into_iter()
                .chain(in_gossip);

            if !is_active && evidence.any(|departure| departure.permits(Consequence::StartList)) {
                gone.insert(*voter);
            }
        }
        gone
    }

    fn departure_from(&self, host: &Host, scope: &str) -> Option<Departure> {
        if self.terminated.contains(&host.instance) {
            return Some(Departure::Terminated);
        }

        // Kubernetes keeps no record of a deleted pod, and EC2 drops a terminated instance after an hour. Absence is
        // proof only for an agent that looks where the voter has found itself.
        let exists =
            self.hosts.contains_key(&host.instance) || self.existing.contains(&host.instance);
        let is_in_scope = host.scope.as_deref() == Some(scope);
        (is_in_scope && !exists).then_some(Departure::Vanished)
    }

    /// Returns the listed instance whose gossip port `member` holds. Another agent on that host does not answer for it.
    fn instance_of(&self, member: &Member) -> Option<&String> {
        let Some(announced) = ReservedTag::Instance.of(&member.tags) else {
            let mut hosts = self.hosts.iter();
            let (instance, _) = hosts.find(|(_, addrs)| addrs.contains(&member.addr))?;
            return Some(instance);
        };

        let (instance, addrs) = self.hosts.get_key_value(announced)?;
        let has_port = addrs.iter().any(|addr| addr.port() == member.addr.port());
        has_port.then_some(instance)
    }
}

/// Returns false for a client that has only the default role. It takes no vote by itself, and has never been given one.
fn may_hold_vote(member: &Member, voters: &Voters) -> bool {
    seeks_vote(member)
        || member.bootstrap.may_vote
        || voters.contains(&member.id)
        || ReservedTag::Succession.of(&member.tags).is_some()
}
