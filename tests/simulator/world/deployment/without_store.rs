//! Carries out the tasks of a recovery that the store does not arbitrate, as the agent's route and `exec` do.

use chronik_core::bootstrap::{Author, AuthorName};
use chronik_rules::disaster_recovery::{RECOVERY_AUTHOR, Staged, Task, direct_launcher};

use super::{Deployment, Recovery, operator::Mutant, raft};
use crate::world::HostIndex;

impl Deployment {
    /// Returns true if `voters recover` keeps the cluster id.
    pub(super) fn recovers_in_place(&self) -> bool {
        self.setup.recovery == Recovery::Off || self.operator.lacks_restore_tool
    }

    /// Returns the hosts whose servers still run in a replaced cluster.
    pub(crate) fn replaced_servers(&self) -> Vec<HostIndex> {
        let is_replaced = |host: &HostIndex| {
            self.raft.answers(*host)
                && raft::cluster_of(self.raft.data(*host).member) != self.raft.cluster
        };
        (0..self.hosts.len()).filter(is_replaced).collect()
    }

    /// Lets the launcher report. Returns true if it had a task, and so must not start the server.
    pub(super) fn advance_without_store(&mut self, host: HostIndex) -> bool {
        let record = self.hosts[host]
            .recovery
            .controller
            .as_ref()
            .and_then(|it| it.state().record.as_ref());
        if self.recovers_in_place() || record.is_some_and(|it| it.order.is_some()) {
            return false;
        }
        let is_running = self.raft.servers[host].process.is_some();
        let journal = self.hosts[host].recovery.staged.clone();
        let by = Author {
            by: RECOVERY_AUTHOR.parse().ok().map(AuthorName),
            at_ms: self.unix_ms(),
        };
        let launcher = self.launcher_report(host);
        let task = self.world.drive_machine(host, |machine, now| {
            direct_launcher(machine, &launcher, &by, now)
        });
        match (&task, journal) {
            (Some(Task::Stop), _) if self.operator.mutant == Some(Mutant::UnsupervisedServers) => {}
            (Some(Task::Stop | Task::Stage(_)), _) if is_running => {
                self.raft.servers[host].process = None
            }
            (Some(Task::Stage(wanted)), journal)
                if journal
                    .as_ref()
                    .is_none_or(|(it, _)| it.restoration != *wanted) =>
            {
                self.stage(host, wanted.clone());
            }
            (Some(Task::Install(_)), Some((staged, cluster))) if !staged.is_installed => {
                self.note(format_args!(
                    "n{host} installs its own data as a new cluster"
                ));
                self.raft.replace_cluster(cluster, host);
                self.raft.install(cluster, host);
                self.hosts[host].alone.clear_data_dir();
                self.hosts[host].recovery.staged = Some((
                    Staged {
                        is_installed: true,
                        ..staged
                    },
                    cluster,
                ));
            }
            _ => {}
        }
        task.is_some()
    }
}
