//! Passes the controller's decisions about this host to the event loop.

use std::time::{Duration, Instant};

use chronik_core::{
    bootstrap::{Author, ClusterId},
    disaster_recovery::{ControllerState, HostUpdate},
    escape::shown,
    machine::Machine,
    membership::ReservedTag,
};
use tokio::sync::{mpsc, oneshot};

use crate::{
    api::backup::{BackupEntry, RecoveryTag},
    backup_state::describe_recovery,
    notice::{self, Event},
    os::clock::now,
    snapshot::Snapshot,
};

#[derive(Debug)]
pub(crate) struct PendingUpdate {
    update: HostUpdate,
    latest: Option<BackupEntry>,
    event: Option<Event>,
    reply: oneshot::Sender<(Option<ClusterId>, Option<u64>)>,
}

impl PendingUpdate {
    /// Returns the event to publish, if any.
    pub(crate) fn apply(self, machine: &mut Machine, by: &Author, now: Instant) -> Option<Event> {
        let HostUpdate {
            hold,
            replaced,
            adopt,
            report,
            announces_backup,
        } = self.update;
        let tag = RecoveryTag {
            report,
            latest: self.latest.filter(|_| announces_backup),
        };
        machine.bootstrap().set_hold(hold, now);
        machine
            .bootstrap()
            .replace_clusters(&replaced, adopt, by, now);
        machine.set_tag(
            ReservedTag::Recovery,
            serde_json::to_string(&tag).ok().as_deref(),
            now,
        );
        // The task may have ended.
        self.reply
            .send((
                machine.bootstrap().started_cluster(),
                machine.bootstrap().branch(),
            ))
            .ok();
        self.event
    }
}

/// Returns the cluster in which the local server was last started, and its branch. Never returns if the agent is leaving.
pub(super) async fn send(
    updates: mpsc::Sender<PendingUpdate>,
    update: HostUpdate,
    latest: Option<BackupEntry>,
    event: Option<Event>,
) -> (Option<ClusterId>, Option<u64>) {
    let (reply, applied) = oneshot::channel();
    updates
        .send(PendingUpdate {
            update,
            latest,
            event,
            reply,
        })
        .await
        .ok();
    match applied.await {
        Ok(origin) => origin,
        Err(_) => std::future::pending().await,
    }
}

/// Holds the time of the last recovery that was reported as an event.
#[derive(Debug, Default)]
pub(super) struct RecoveryEvents(Option<u64>);

impl RecoveryEvents {
    pub(super) fn next(&mut self, state: &ControllerState, snapshot: &Snapshot) -> Option<Event> {
        let recovery = state.record.as_ref()?.last_recovery.as_ref()?;
        if state.conflict.is_some() || self.0.replace(recovery.unix_ms) == Some(recovery.unix_ms) {
            return None;
        }
        let started = snapshot.about.started;
        let age = Duration::from_millis(started.unix_ms().saturating_sub(recovery.unix_ms));
        let at = started
            .instant
            .checked_sub(age)
            .filter(|_| !age.is_zero())
            .unwrap_or_else(now);
        let values = [("details", shown(&describe_recovery(recovery)).into_owned())];
        Some(Event {
            is_past: !age.is_zero(),
            ..Event::new(&notice::RECOVERED, (at, at), Vec::new(), None, &values)
        })
    }
}
