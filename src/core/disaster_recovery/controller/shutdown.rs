//! Decides whether a server that is stopped in order needs a last backup.
//!
//! It does unless a majority keeps serving. The stopped data is backed up, because writes go on until the server exits.

use std::time::{Duration, Instant};

use super::{
    messages::{BackupKind, LastBackup, Launcher, Shutdown},
    records::Records,
    schedule::Schedule,
    view::View,
};
use crate::disaster_recovery::{
    choice::{is_ahead, latest_backup},
    evidence::HostReport,
    local::StoreAccess,
};

/// The time in which hosts that are stopped together hear of each other.
const GOSSIP_TIME: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct FinalBackup {
    since: Option<Instant>,
    is_needed: bool,
    is_exporting: bool,
    is_skipped: bool,
}

impl FinalBackup {
    pub(super) fn poll(
        &mut self,
        (launcher, report): (Option<&Launcher>, &HostReport),
        records: &Records,
        schedule: &mut Schedule,
        view: &View<'_>,
    ) -> Option<LastBackup> {
        let Some(launcher) =
            launcher.filter(|it| matches!(it.shutdown, Some(Shutdown::Begun | Shutdown::Exited)))
        else {
            *self = Self::default();
            return None;
        };
        let since = *self.since.get_or_insert(view.now);
        let record = records
            .known()
            .filter(|record| report.has_current_data(record))?;
        if launcher.can_export && launcher.shutdown == Some(Shutdown::Begun) {
            return Some(LastBackup::Wait);
        }
        if !self.is_needed {
            let serving = view
                .responsive_peers()
                .filter(|(node, it)| **node != view.me && it.report.is_serving(record));
            if serving.count() > view.voters().len() / 2 {
                return (view.now < since + GOSSIP_TIME).then_some(LastBackup::Wait);
            }
            self.is_needed = true;
            if launcher.can_export {
                schedule.review_again();
            } else {
                schedule.request(BackupKind::Final, view.now);
            }
        }
        // This may be a restart, which must not wait for a store that is known to be down.
        let failure = if records.access() == StoreAccess::Read {
            None
        } else {
            records.request_error().cloned()
        };
        if let Some(error) = failure.or_else(|| records.check_upload(record.cluster_id, view).err())
        {
            if !std::mem::replace(&mut self.is_skipped, true) {
                tracing::warn!(error, "the server stops without a last backup");
            }
            return None;
        }
        if !launcher.can_export {
            return schedule.result().is_none().then_some(LastBackup::Wait);
        }
        if !self.is_exporting && !schedule.is_reviewed() {
            return Some(LastBackup::Wait);
        }
        let latest = latest_backup(schedule.backups(), record.cluster_id);
        self.is_exporting |= launcher.index > Some(0)
            && latest.is_none_or(|it| {
                is_ahead((launcher.index, launcher.log_end), (it.index, it.log_end))
            });
        self.is_exporting.then_some(LastBackup::Export)
    }
}
