//! Directs the launcher in a recovery that the store does not arbitrate, and stops a server that gossip shows to be replaced.
//!
//! The steps are those of any recovery. The pending `voters recover` request takes the place of the order, and the
//! launcher's journal that of the committing record. Gossip then carries the replacement to the other hosts, and they carry
//! it to any store.

use std::time::Instant;

use super::{controller::messages::Launcher, local::Task, record::Restoration};
use crate::{bootstrap::Author, machine::Machine, survivors};

/// The tokens of the store's records are all lower.
const FIRST_LOCAL_ORDER: u64 = 1 << 32;

impl Restoration {
    /// Returns true if it was ordered without the store.
    pub fn is_local(&self) -> bool {
        self.order >= FIRST_LOCAL_ORDER
    }
}

/// Returns the launcher's task. Once it has installed the new cluster, makes that replace the old one.
///
/// A launcher that must stage its own data stops its server first. After a stop task, it must not start the server.
pub fn direct_launcher(
    machine: &mut Machine,
    launcher: &Launcher,
    by: &Author,
    now: Instant,
) -> Option<Task> {
    let (staged, is_running) = (
        launcher
            .staged
            .as_ref()
            .filter(|it| it.restoration.is_local()),
        launcher.is_running,
    );
    let cluster = machine.founding().cluster.clone()?;
    let held = launcher
        .server_id
        .as_ref()
        .and_then(|id| machine.bootstrap().cluster_of(id));
    if let Some(new) = staged
        .map(|it| it.cluster_id)
        .filter(|id| held == Some(*id) && *id != cluster.id)
    {
        // The request itself may have been lost in a crash. Had it been cancelled, the other voters would count again.
        if cluster.voters.len() == 1 && cluster.has_voter(machine.me().id) {
            // The old servers' data may name the cluster by another id than the agents do.
            let holders = machine.founding().holders.clone();
            let ids = holders
                .keys()
                .filter_map(|id| machine.bootstrap().cluster_of(id));
            let replaced = ids.filter(|id| *id != new).chain([cluster.id]).collect();
            machine
                .bootstrap()
                .replace_clusters(&replaced, Some(new), by, now);
            machine.finish_input(now);
        }
        let is_adopted = machine.bootstrap().started_cluster() == Some(new);
        return (!is_adopted).then_some(Task::Stop);
    }
    let Some((number, is_held)) = machine.bootstrap().recovery_under_new_id() else {
        return (is_running && survivors::is_superseded(machine)).then_some(Task::Stop);
    };
    let order = FIRST_LOCAL_ORDER + number;
    match staged.filter(|it| it.restoration.order == order) {
        Some(staged) if !is_held && !is_running => {
            machine.bootstrap().note_recovery_begun();
            Some(Task::Install(staged.cluster_id))
        }
        Some(staged) => Some(Task::Stage(staged.restoration.clone())),
        None => {
            let generations = 1 + u32::from(machine.founding().replaced_data().is_some());
            Some(Task::Stage(Restoration {
                order,
                backup: None,
                generations,
            }))
        }
    }
}
