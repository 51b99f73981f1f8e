//! Compares the platform's complete list of hosts with the members, and decides which voters can never return.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
};

use super::{
    notes::Obstacle,
    voter_hosts::{Host, VoterHosts},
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
    /// Returns all agents that could be voters. Fails if there may be others, out of this node's sight.
    pub(super) fn electorate(&self, membership: &Membership) -> Result<Voters, Obstacle> {
        let mut electorate = Voters::new();
        let mut answering = BTreeSet::new();

        for member in membership.active() {
            let instance = self.instance_of(member);
            answering.extend(instance);

            // A member whose metadata is missing looks like an observer that may vote.
            if member.role == Role::Observer && !member.founding.may_vote {
                continue;
            }
            if instance.is_none() {
                return Err(Obstacle::UnlistedMember(member.id));
            }
            electorate.insert(member.id);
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
            if !is_active && self.is_vacated(host, scope, membership) {
                gone.insert(*voter);
            }
        }
        gone
    }

    fn is_vacated(&self, host: &Host, scope: &str, membership: &Membership) -> bool {
        if self.terminated.contains(&host.instance) {
            return true;
        }

        // Kubernetes keeps no record of a deleted pod, and EC2 drops a terminated instance after an hour. Absence is
        // proof only for an agent that looks where the voter has found itself.
        if host.scope.as_deref() != Some(scope) {
            return false;
        }
        let exists =
            self.hosts.contains_key(&host.instance) || self.existing.contains(&host.instance);

        // A container that restarts without its state is a new node on the same host and port.
        let has_new_agent = membership
            .active()
            .any(|member| Host::of(member).as_ref() == Some(host));
        !exists || has_new_agent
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
