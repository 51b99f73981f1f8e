//! Directs the launcher in a `voters recover` without a backup store, and stops a server whose cluster gossip shows to
//! be replaced.
//!
//! As in any recovery, the launcher stages a new cluster and then installs it. Without a store, the pending
//! `voters recover` request serves as the order, and the launcher's journal as the record of the commit. Gossip then tells
//! the other hosts that their cluster has been replaced, and they write that to the store if they have one.

use std::{collections::BTreeSet, time::Instant};

use chronik_core::{
    bootstrap::{Author, Cluster, ClusterId},
    machine::Machine,
};

use super::{controller::messages::Launcher, local::Task, record::Restoration};
use crate::survivors;

/// The lowest id of an order that is given without the store. The store's tokens have 32 bits, so they are all lower.
const FIRST_LOCAL_ORDER: u64 = 1 << 32;

impl Restoration {
    /// Returns true if it was ordered without the store.
    pub fn is_local(&self) -> bool {
        self.order >= FIRST_LOCAL_ORDER
    }
}

/// Returns the launcher's next task. Once the launcher has installed the new cluster, this also records in the agent that
/// it replaces the old one.
///
/// The launcher stops its server before it stages its own data. While its task is [`Task::Stop`], it must not start the
/// server.
pub fn direct_launcher(
    machine: &mut Machine,
    launcher: &Launcher,
    by: &Author,
    now: Instant,
) -> Option<Task> {
    // An agent that knows no cluster has no task for the launcher.
    let cluster = machine.bootstrap_status().cluster.clone()?;
    let staged = launcher
        .staged
        .as_ref()
        .filter(|staged| staged.restoration.is_local());

    // The new cluster is installed if the data directory belongs to it. The server waits until the agent has adopted it.
    let server_id = launcher.server_id.as_ref();
    let cluster_on_disk = server_id.and_then(|id| machine.bootstrap().cluster_of(id));
    if let Some(staged) = staged
        && cluster_on_disk == Some(staged.cluster_id)
        && staged.cluster_id != cluster.id
    {
        adopt(machine, &cluster, staged.cluster_id, by, now);
        let is_adopted = machine.bootstrap().started_cluster() == Some(staged.cluster_id);
        return if is_adopted { None } else { Some(Task::Stop) };
    }

    // Without a pending `voters recover` that gives the cluster a new id, the only task is to stop a server whose
    // cluster has been replaced. `must_wait` is true if the agent's state has a fault, or if the request is held back
    // after a restart of the agent.
    let Some((request_number, must_wait)) = machine.bootstrap().recovery_under_new_id() else {
        let must_stop = launcher.is_running && survivors::is_superseded(machine);
        return must_stop.then_some(Task::Stop);
    };

    let order = FIRST_LOCAL_ORDER + request_number;
    let Some(staged) = staged.filter(|staged| staged.restoration.order == order) else {
        // The restore advances the revision once per generation, beyond any that clients have seen. Data of a cluster
        // that has already been replaced is one generation further back.
        let is_replaced = machine.bootstrap_status().replaced_data().is_some();
        return Some(Task::Stage(Restoration {
            order,
            backup: None,
            generations: if is_replaced { 2 } else { 1 },
        }));
    };

    // The staged cluster is installed only once the server has stopped and the request need not wait. Until then, the
    // launcher keeps its task.
    if must_wait || launcher.is_running {
        return Some(Task::Stage(staged.restoration.clone()));
    }
    // From here on, the recovery can no longer be cancelled.
    machine.bootstrap().note_recovery_begun();
    Some(Task::Install(staged.cluster_id))
}

/// Records that the installed cluster `new` replaces `old`, unless the recovery has been cancelled. In the new cluster,
/// the local server is the only voter. `replace_clusters` does nothing if the agent's state has a fault.
fn adopt(machine: &mut Machine, old: &Cluster, new: ClusterId, by: &Author, now: Instant) {
    // The pending request may have been lost in a crash, so the voters show whether it still stands: `voters recover`
    // has made this node the only one, and a cancellation would have brought the others back.
    let is_only_voter = old.voters.len() == 1 && old.has_voter(machine.me().id);
    if !is_only_voter {
        return;
    }

    // The old servers' data may name the cluster by another id than the agents do.
    let mut replaced = BTreeSet::from([old.id]);
    let holders = machine.bootstrap_status().holders.clone();
    for server_id in holders.keys() {
        if let Some(cluster_id) = machine.bootstrap().cluster_of(server_id)
            && cluster_id != new
        {
            replaced.insert(cluster_id);
        }
    }

    machine.replace_clusters(&replaced, Some(new), by, now);
    // This passes the change on to gossip, and refreshes the machine's cached status.
    machine.finish_input(now);
}
