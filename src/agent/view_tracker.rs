//! Derives the [`View`] from the snapshots and from probes of absent members' ports. It does no I/O itself.
//!
//! Gossip tells only whether an agent responds, so `net/port_probes` connects to an absent member's endpoints, and
//! `host` keeps those that accept. `completeness` is the one rule for when a missing member may be reported as absent.

mod completeness;
mod host;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use chronik_core::{
    discovery::ProviderSeeds,
    membership::MemberStatus,
    node::NodeId,
    view::{Completeness, View},
};

use self::{completeness::CompletenessRule, host::Host};
use crate::{
    net::port_probes::{PortStates, WantedPorts},
    snapshot::Snapshot,
};

/// The longest interval between two probes of a port, which is that of the member's own checks.
pub(super) const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// With more live members, only agents that have clients probe, so that a service is not flooded when its agent restarts.
const SMALL_FLEET: usize = 16;

/// For each snapshot, call `handle_snapshot`, probe the `wanted_ports`, and pass the results to `update`.
#[derive(Debug)]
pub(super) struct ViewTracker {
    hosts: BTreeMap<NodeId, Host>,
    rule: CompletenessRule,
    current: Arc<View>,
}

impl ViewTracker {
    /// `remembered` are the members of the agent's previous run.
    pub(super) fn new(remembered: BTreeSet<NodeId>, first: &Snapshot) -> Self {
        Self {
            hosts: BTreeMap::new(),
            rule: CompletenessRule::new(remembered, first.taken),
            current: Arc::default(),
        }
    }

    pub(super) fn current(&self) -> &Arc<View> {
        &self.current
    }

    pub(super) fn is_listed(&self, id: NodeId) -> bool {
        self.hosts.get(&id).is_some_and(|host| host.is_listed)
    }

    pub(super) fn handle_snapshot(&mut self, snapshot: &Snapshot) {
        let members = &snapshot.membership.members;
        for member in members.values() {
            if let Some(host) = self.hosts.get_mut(&member.id) {
                host.handle_member(member);
            } else {
                let is_remembered = self.rule.remembers(member.id);
                self.hosts
                    .insert(member.id, Host::new(member, is_remembered));
            }
        }

        // An agent that is cut off may reap members that are alive.
        let keeps_removed = !self.current.is_complete();
        self.hosts
            .retain(|id, host| members.contains_key(id) || (keeps_removed && host.is_expected));
        for (id, host) in &mut self.hosts {
            if !members.contains_key(id) {
                host.handle_removal(snapshot.taken);
            }
        }
    }

    /// Returns the ports on which the view depends.
    pub(super) fn wanted_ports(&self, snapshot: &Snapshot, has_clients: bool) -> WantedPorts {
        let live_members = snapshot.membership.active().count();
        let is_cut_off = self.current.completeness == Completeness::CutOff;
        let probes_services = has_clients || live_members <= SMALL_FLEET;
        // A firewall that rejects gossip makes all other agents look crashed.
        let extends_holds = is_cut_off || live_members == 1;

        let mut wanted = WantedPorts::new();
        for host in self.hosts.values() {
            let rtt = host.member.rtt.unwrap_or_default();
            if probes_services && host.may_outlive_agent(extends_holds, snapshot.taken) {
                wanted.extend(host.service_ports().map(|port| (port, rtt)));
            }
            if is_cut_off && host.is_unaccounted_for() {
                wanted.insert(host.gossip_port(), rtt);
            }
        }
        wanted
    }

    /// Updates the view, and returns true if it has changed.
    pub(super) fn update(
        &mut self,
        snapshot: &Snapshot,
        providers: &[Arc<ProviderSeeds>],
        ports: &PortStates,
    ) -> bool {
        for host in self.hosts.values_mut() {
            host.handle_ports(ports);
        }
        self.mark_replaced_hosts();

        let before = self.current.completeness;
        let completeness = self.rule.update(before, snapshot, providers, &self.hosts);

        let mut members = Vec::new();
        for host in self.hosts.values_mut() {
            let usable = host.usable(completeness, ports);
            host.record_listing(usable.is_some(), completeness);
            members.extend(usable);
        }
        members.sort_by(|one, other| (&one.name, one.id).cmp(&(&other.name, other.id)));

        let view = View {
            completeness,
            members,
        };
        if view == *self.current {
            return false;
        }
        self.current = Arc::new(view);
        true
    }

    /// Marks the absent hosts whose gossip address a later agent has, as after a restart without state. That agent
    /// speaks for the services there.
    fn mark_replaced_hosts(&mut self) {
        let mut latest = BTreeMap::new();
        for host in self.hosts.values().filter(|host| host.has_metadata) {
            let rank = (host.member.status == MemberStatus::Alive, host.member.epoch);
            let best = latest.entry(host.member.addr).or_insert(rank);
            *best = rank.max(*best);
        }

        for host in self.hosts.values_mut() {
            let rank = (false, host.member.epoch);
            let has_successor = latest
                .get(&host.member.addr)
                .is_some_and(|best| *best > rank);
            host.is_replaced = has_successor && !host.member.status.is_active();
        }
    }
}
