//! Keeps each host's removal record, as `reconciler/removal_watch` does.

use chronik_rules::planner::{
    Safeguard,
    removal_intent::{Facts, RecordChange},
};

use super::{Deployment, LONG_TIMEOUT, raft};
use crate::world::HostIndex;

impl Deployment {
    pub(super) fn watch_removal(&mut self, host: HostIndex) {
        if self.now.subsec_nanos() != 0 || self.setup.mutant == Some(Safeguard::RemovalIntent) {
            return;
        }
        let shared = self
            .world
            .machine_mut(host)
            .unwrap()
            .membership_rpc()
            .replica()
            .state()
            .clone();
        let (machine, stored) = (self.world.machine(host), &mut self.hosts[host]);
        let facts = Facts {
            me: machine.me().id,
            membership: machine.membership(),
            decision: &machine.bootstrap_status().decision,
            shared: &shared,
            serves: stored.reconciler.serves,
            has_admission_status: machine.bootstrap_status().admits.is_some()
                || self.setup.mutant == Some(Safeguard::ConfirmedRemoval),
            replace_failed: self.setup.repairs.then_some(LONG_TIMEOUT),
        };
        let change =
            stored
                .reconciler
                .removal
                .observe(facts, || stored.is_removal_recorded, self.world.now);
        if let Some(change) = change {
            stored.is_removal_recorded = change == RecordChange::Write;
            self.note(format_args!("n{host}: {change:?} the removal record"));
        }
    }

    pub(crate) fn has_removal_record(&self, host: HostIndex) -> bool {
        self.hosts[host].is_removal_recorded
    }

    /// Removes a member without the agents, as `etcdctl member remove` does.
    pub(crate) fn remove_with_server_tool(&mut self, host: HostIndex) {
        let member = raft::member_at(self.raft.configuration(), host).unwrap();
        let mut members = self.raft.configuration().clone();
        members.remove(&member);
        let leader = self.raft.leader.unwrap();
        self.raft.propose(leader, members).unwrap();
        self.oracle.changed_at = self.now;
        self.note(format_args!("n{host} is removed with the server's tool"));
    }
}
