//! Decides whether a graceful shutdown of the local server needs a final backup.
//!
//! It does unless a majority of the voters keeps serving. The server accepts writes until it exits, so the launcher
//! uploads the data directory afterwards if it can. Otherwise the agent backs up the server while it still runs.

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
    record::ClusterRecord,
};

/// The time in which hosts that are stopped together hear of each other.
const GOSSIP_TIME: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct FinalBackup {
    /// The time at which the shutdown was first reported.
    since: Option<Instant>,
    /// True once too few other voters were seen serving.
    is_needed: bool,
    /// True once the launcher has been told to upload the data.
    is_exporting: bool,
    /// True once it has been logged that the store cannot take the backup.
    is_skipped: bool,
}

impl FinalBackup {
    /// Returns the launcher's part in the final backup, or `None` if it need not wait for one.
    pub(super) fn poll(
        &mut self,
        launcher: Option<&Launcher>,
        report: &HostReport,
        records: &Records,
        schedule: &mut Schedule,
        view: &View<'_>,
    ) -> Option<LastBackup> {
        let is_stopping = |launcher: &&Launcher| {
            matches!(launcher.shutdown, Some(Shutdown::Begun | Shutdown::Exited))
        };
        let Some(launcher) = launcher.filter(is_stopping) else {
            *self = Self::default();
            return None;
        };
        let since = *self.since.get_or_insert(view.now);

        // Only data of the cluster that the store records as current gets a final backup.
        let record = records.known()?;
        if !report.has_current_data(record) {
            return None;
        }

        // If the launcher can upload the data, nothing is decided until the server has exited.
        if launcher.can_export && launcher.shutdown == Some(Shutdown::Begun) {
            return Some(LastBackup::Wait);
        }

        if !self.is_needed {
            if is_served_by_others(record, view) {
                // The other voters may be stopping too, so the launcher waits until gossip has had time to say so.
                let may_lack_news = view.now < since + GOSSIP_TIME;
                return may_lack_news.then_some(LastBackup::Wait);
            }

            // The launcher's upload needs a fresh list of the backups. Without an upload, the agent takes the backup.
            self.is_needed = true;
            if launcher.can_export {
                schedule.review_again();
            } else {
                schedule.request(BackupKind::Final, view.now);
            }
        }

        if let Err(error) = check_store(record, records, view) {
            if !self.is_skipped {
                self.is_skipped = true;
                tracing::warn!(error, "the server stops without a last backup");
            }
            return None;
        }

        if launcher.can_export {
            return self.direct_export(launcher, record, schedule);
        }
        let is_agent_backing_up = schedule.result().is_none();
        is_agent_backing_up.then_some(LastBackup::Wait)
    }

    /// Has the launcher upload the stopped server's data, if a fresh listing shows it to be ahead of the cluster's most
    /// advanced backup. Returns `Wait` until that listing has been tried, and `None` if there is nothing to upload.
    /// Once given, the instruction to upload stands.
    fn direct_export(
        &mut self,
        launcher: &Launcher,
        record: &ClusterRecord,
        schedule: &Schedule,
    ) -> Option<LastBackup> {
        if self.is_exporting {
            return Some(LastBackup::Export);
        }
        if !schedule.is_reviewed() {
            return Some(LastBackup::Wait);
        }

        // A learner has a log, with index 0, before it has received any data.
        let has_data = launcher.index.is_some_and(|index| index > 0);
        let latest = latest_backup(schedule.backups(), record.cluster_id);
        let is_ahead_of_store = latest.is_none_or(|backup| {
            is_ahead(
                (launcher.index, launcher.log_end),
                (backup.index, backup.log_end),
            )
        });
        self.is_exporting = has_data && is_ahead_of_store;
        self.is_exporting.then_some(LastBackup::Export)
    }
}

/// Returns true if a majority of the voters keeps serving without this host.
fn is_served_by_others(record: &ClusterRecord, view: &View<'_>) -> bool {
    let serving = view
        .responsive_peers()
        .filter(|(node, peer)| **node != view.me && peer.report.is_serving(record));
    serving.count() > view.voters().len() / 2
}

/// Checks that the store can take a backup of the recorded cluster now.
fn check_store(record: &ClusterRecord, records: &Records, view: &View<'_>) -> Result<(), String> {
    // This may be a restart, which must not wait for a store that is known to be down.
    if records.access() != StoreAccess::Read
        && let Some(error) = records.request_error()
    {
        return Err(error.clone());
    }
    records.check_upload(record.cluster_id, view)
}
