//! Passes the controller's decisions about this host to the event loop.

use std::time::{Duration, Instant};

use chronik_backup::backup_state::describe_recovery;
use chronik_core::{
    bootstrap::{Author, ClusterId},
    escape::shown,
    machine::Machine,
    membership::ReservedTag,
};
use chronik_os::clock::now;
use chronik_rules::disaster_recovery::{ControllerState, HostUpdate};

use crate::{
    api::backup::{BackupEntry, RecoveryTag},
    handle::{
        Handle,
        recovery_command::{PendingUpdate, RecoveryCommand},
    },
    notice::{self, Event},
    snapshot::Snapshot,
};

/// Applies the update to the state machine, announces this host's recovery report in gossip, and tells the backup
/// task in which cluster and branch the local server was last started. Returns the event to publish, if any.
pub(crate) fn apply(
    pending: PendingUpdate,
    machine: &mut Machine,
    by: &Author,
    now: Instant,
) -> Option<Event> {
    let HostUpdate {
        hold,
        replaced,
        adopt,
        report,
        announces_backup,
    } = pending.update;

    // A hold keeps the local server from starting. Unless the agent's state has a fault, the `replaced` clusters
    // are abandoned, and the local server is declared the only voter of the restored cluster `adopt`, if that is
    // new.
    machine.bootstrap().set_hold(hold, now);
    machine.replace_clusters(&replaced, adopt, by, now);

    // A host that watches the store may also gossip the latest backup, for the hosts that do not list the store.
    let latest = if announces_backup {
        pending.latest
    } else {
        None
    };
    let tag = serde_json::to_string(&RecoveryTag { report, latest }).ok();
    machine.set_tag(ReservedTag::Recovery, tag.as_deref(), now);

    let started_cluster = machine.bootstrap().started_cluster();
    let branch = machine.branch();
    // The task may have ended.
    pending.reply.send((started_cluster, branch)).ok();
    pending.event
}

/// Sends an update to the event loop, and waits until it is applied. Returns the cluster in which the local server was
/// last started, and its branch. Never returns if the event loop drops the update, as it does while the agent is
/// leaving.
pub(super) async fn send(
    handle: Handle,
    update: HostUpdate,
    latest: Option<BackupEntry>,
    event: Option<Event>,
) -> (Option<ClusterId>, Option<u64>) {
    let applied = handle.send_recovery_step(|reply| {
        RecoveryCommand::Update(Box::new(PendingUpdate {
            update,
            latest,
            event,
            reply,
        }))
    });
    match applied.await {
        Ok(origin) => origin,
        Err(_) => std::future::pending().await,
    }
}

/// Holds the time of the last recovery that was reported as an event.
#[derive(Debug, Default)]
pub(super) struct RecoveryEvents(Option<u64>);

impl RecoveryEvents {
    /// Returns an event for the store's last recovery, unless that has been reported or the store belongs to another
    /// cluster.
    pub(super) fn next(&mut self, state: &ControllerState, snapshot: &Snapshot) -> Option<Event> {
        let recovery = state.record.as_ref()?.last_recovery.as_ref()?;
        let is_reported = self.0 == Some(recovery.unix_ms);
        if state.conflict.is_some() || is_reported {
            return None;
        }
        self.0 = Some(recovery.unix_ms);

        // A recovery from before this agent's start is dated back. It is listed, but not logged or passed on.
        let started = snapshot.about.started;
        let age_at_start =
            Duration::from_millis(started.unix_ms().saturating_sub(recovery.unix_ms));
        let is_past = !age_at_start.is_zero();
        let at = if is_past {
            started
                .instant
                .checked_sub(age_at_start)
                .unwrap_or_else(now)
        } else {
            now()
        };

        let values = [("details", shown(&describe_recovery(recovery)).into_owned())];
        Some(Event {
            is_past,
            ..Event::new(&notice::RECOVERED, (at, at), Vec::new(), None, &values)
        })
    }
}
