//! Queries the simulated hosts' member lists, and whether they agree.

use std::cell::Cell;

use chronik_core::{
    gossip::{Gossip, Peer},
    membership::{Member, MemberStatus},
    node::NodeId,
};

use super::{HostIndex, Simulation, history::ObservedStatusChange, process::SimProcess};

impl Simulation {
    /// Adds the changes in the published member list of `node` to the history.
    pub(super) fn record_changes(&mut self, node: HostIndex) {
        let at = self.now.duration_since(self.start);
        let host = &mut self.hosts[node];
        if let Some(bare) = host.process.as_mut().and_then(SimProcess::plain_foca_mut) {
            for (addr, status) in bare.changes.drain(..) {
                let change = ObservedStatusChange {
                    at,
                    observer: node,
                    subject: self.by_addr[&addr],
                    status,
                };
                self.history.add_change(change);
                self.history.version += 1;
            }
            return;
        }
        let process = host.process.as_mut().unwrap();
        if process.gossip().index() == host.seen_index {
            return;
        }
        host.seen_index = process.gossip().index();
        assert_eq!(
            process.gossip().counters().overlooked,
            0,
            "n{node} published a stale member entry"
        );
        self.history.version += 1;
        if self.history.is_paused {
            return;
        }
        let now = self.now;
        let changed = process.poll_changed(|status| self.history.keeps(status));
        for member in changed.into_iter().filter(|member| member.since == now) {
            let subject = self.by_addr[&member.addr];
            self.history.add_change(ObservedStatusChange {
                at,
                observer: node,
                subject,
                status: member.status,
            });
        }
    }

    pub(crate) fn gossip(&self, node: HostIndex) -> &Gossip {
        self.hosts[node].process.as_ref().unwrap().gossip()
    }

    /// False for a host that has not started since it was wiped.
    pub(crate) fn has_state(&self, node: HostIndex) -> bool {
        self.hosts[node].disk.is_some()
    }

    pub(crate) fn id(&self, node: HostIndex) -> NodeId {
        self.hosts[node].disk.as_ref().unwrap().bootstrap.node_id()
    }

    /// Returns a node's identity as it was before any renewal.
    pub(super) fn peer(&self, node: HostIndex) -> Peer {
        let epoch = self.hosts[node].disk.as_ref().unwrap().epoch;
        Peer::new(self.id(node), self.hosts[node].addr, epoch, 0)
    }

    pub(crate) fn status(&self, observer: HostIndex, subject: HostIndex) -> Option<MemberStatus> {
        if let Some(bare) = self.hosts[observer]
            .process
            .as_ref()
            .and_then(SimProcess::plain_foca)
        {
            return bare.status(self.id(subject));
        }
        self.gossip(observer).status(self.id(subject))
    }

    /// The entry of `subject` in the list of `observer`.
    pub(crate) fn member(&self, observer: HostIndex, subject: HostIndex) -> Option<Member> {
        self.gossip(observer).member(self.id(subject))
    }

    /// True if `observer` has the metadata of `subject`.
    fn has_name(&self, observer: HostIndex, subject: HostIndex) -> bool {
        let metadata = self.gossip(observer).metadata(self.id(subject));
        metadata.is_some_and(|metadata| metadata.name.as_str() == self.hosts[subject].name)
    }

    /// True if each of `nodes` lists exactly `nodes` as alive, with their metadata.
    pub(crate) fn all_agree(&self, nodes: &[HostIndex]) -> bool {
        nodes.iter().all(|observer| {
            let alive = self
                .gossip(*observer)
                .statuses()
                .filter(|status| *status == MemberStatus::Alive);
            alive.count() == nodes.len()
                && nodes
                    .iter()
                    .all(|subject| self.has_name(*observer, *subject))
        })
    }

    /// True if each of `nodes` lists all of them, with their metadata, as alive or at worst suspected.
    pub(crate) fn all_know_each_other(&self, nodes: &[HostIndex]) -> bool {
        nodes
            .iter()
            .all(|observer| self.knows_all(*observer, nodes))
    }

    fn knows_all(&self, observer: HostIndex, nodes: &[HostIndex]) -> bool {
        let gossip = self.gossip(observer);
        gossip.statuses().count() >= nodes.len()
            && nodes.iter().all(|subject| {
                let status = self.status(observer, *subject);
                status.is_some_and(MemberStatus::is_active) && self.has_name(observer, *subject)
            })
    }

    /// True if each of `observers` gives `subject` this status.
    pub(crate) fn all_report_status(
        &self,
        observers: &[HostIndex],
        subject: HostIndex,
        status: MemberStatus,
    ) -> bool {
        observers
            .iter()
            .all(|observer| self.status(*observer, subject) == Some(status))
    }
}

/// Returns [`Simulation::all_know_each_other`] as a condition for repeated checks. Each check resumes at the node where
/// the last one stopped, and succeeds only if all nodes pass in one go.
pub(crate) fn come_to_know_each_other(nodes: &[HostIndex]) -> impl Fn(&Simulation) -> bool {
    let doubtful = Cell::new(0);
    move |world| {
        let from_here = nodes[doubtful.get()..].iter();
        doubtful.set(
            doubtful.get()
                + from_here
                    .take_while(|node| world.knows_all(**node, nodes))
                    .count(),
        );
        if doubtful.get() < nodes.len() {
            return false;
        }
        doubtful.set(0);
        world.all_know_each_other(nodes)
    }
}
