//! Decides when the running server is backed up: on schedule, on request, and continually while the last voter waits for its
//! termination. While one host takes a backup, the others wait.

use std::{
    ops::Range,
    time::{Duration, Instant},
};

use chronik_core::bootstrap::ClusterId;

use super::{
    messages::{Action, BackupKind, ControllerState, Outbox},
    records::Records,
    view::View,
};
use crate::disaster_recovery::{
    choice::latest_backup, evidence::StoredBackup, local::Hold, record::Encoding,
};

/// The longest time between two listings, and before a failed backup is retried.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// The same while a cluster's first backup is expected.
const FIRST_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How long a voter's agent leaves a backup that is due to the agent before it in line.
const TAKEOVER_DELAY: Duration = Duration::from_secs(300);
/// After a long backup, the hosts that have waited for it begin this far apart, so that each hears of the one before it.
const STAGGER: Duration = Duration::from_secs(10);
/// The least such distance between hosts whose own backups fail. They may not see the short backup that has just succeeded
/// in the store, and would all begin as it ends.
const MIN_RETRY_STAGGER: Duration = Duration::from_secs(2);
/// The interval between the backups of a last voter, and how long they go on after it last asked to leave.
const LEAVING_INTERVAL: Duration = Duration::from_secs(5);
const LEAVING_PERIOD: Duration = Duration::from_secs(60);
/// The age at which a backup is repeated although the data seems unchanged.
const MAX_AGE: Duration = Duration::from_secs(24 * 3600);
/// How long a request waits for a new cluster to be recorded.
const REQUEST_PATIENCE: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) struct Schedule {
    backups: Vec<StoredBackup>,
    /// The cluster whose backups this agent watches, and the id of its latest backup if it has one. They are set by a
    /// *review*, which lists the stored backups and works out whether another is due.
    latest: Option<(ClusterId, Option<String>)>,
    /// The last time at which that backup had all writes. Without a backup, it is the time at which that was first
    /// seen.
    covered_at: Instant,
    /// The end of the last review; `None` if the next one is due at once.
    reviewed_at: Option<Instant>,
    is_reviewing: bool,
    /// True if the last review found a backup to be due.
    is_due: bool,
    /// True until the review that follows a backup, which must not repeat a failed one at once.
    has_just_tried: bool,
    requested: Option<(BackupKind, Instant)>,
    running: Option<BackupKind>,
    /// The result of the last request, once it has one.
    result: Option<Result<String, String>>,
    error: Option<Failure>,
    /// The last time at which the local server asked to leave its cluster.
    leaving_at: Option<Instant>,
    /// The last time at which the agent knew whether its server is up.
    server_state_known_at: Instant,
    /// From the first to the last time at which the latest backup of any host was seen running.
    busy: Range<Instant>,
    /// True while this host or another voter is taking a backup.
    is_busy: bool,
    /// True if the backup that `busy` refers to was this host's.
    was_own: bool,
}

/// What went wrong in the last attempt at a backup.
#[derive(Debug)]
struct Failure {
    /// True if the backup was taken, and only the deletion of old ones failed.
    is_expiry: bool,
    message: String,
}

impl Schedule {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            backups: Vec::new(),
            latest: None,
            covered_at: now,
            reviewed_at: None,
            is_reviewing: false,
            is_due: false,
            has_just_tried: false,
            requested: None,
            running: None,
            result: None,
            error: None,
            leaving_at: None,
            server_state_known_at: now,
            busy: now..now,
            is_busy: false,
            was_own: false,
        }
    }

    pub(super) fn backups(&self) -> &[StoredBackup] {
        &self.backups
    }

    pub(super) fn error(&self) -> Option<&String> {
        self.error.as_ref().map(|failure| &failure.message)
    }

    pub(super) fn has_only_expiry_failed(&self) -> bool {
        self.error.as_ref().is_some_and(|failure| failure.is_expiry)
    }

    pub(super) fn is_running(&self) -> bool {
        self.running.is_some()
    }

    pub(super) fn is_overdue(&self, view: &View<'_>) -> bool {
        self.latest.is_some()
            && view.now >= self.covered_at + 2 * view.settings.interval + CHECK_INTERVAL
    }

    pub(super) fn handle_leaving(&mut self, now: Instant) {
        self.leaving_at = Some(now);
    }

    /// Asks for a backup that begins after this call.
    pub(super) fn request(&mut self, kind: BackupKind, now: Instant) {
        // Only a waiting `Requested` backup keeps its kind and its time. One of any other kind is replaced.
        let is_request_waiting = matches!(self.requested, Some((BackupKind::Requested, _)));
        if !is_request_waiting {
            self.requested = Some((kind, now));
        }
        self.result = None;
    }

    pub(super) fn result(&self) -> Option<&Result<String, String>> {
        self.result.as_ref()
    }

    /// Has the backups listed again. [`Self::is_reviewed`] says when that is done.
    pub(super) fn review_again(&mut self) {
        self.reviewed_at = None;
    }

    pub(super) fn is_reviewed(&self) -> bool {
        self.reviewed_at.is_some()
    }

    /// Begins a backup that is requested or due, and has the backups listed when the last review is out of date.
    pub(super) fn poll(
        &mut self,
        records: &Records,
        state: &ControllerState,
        view: &View<'_>,
        out: &mut Outbox,
    ) {
        // If a voter's state stays unknown for `CHECK_INTERVAL`, `watched_cluster` has its agent watch the backups all
        // the same, because the server may be accepting writes.
        let is_server_state_known = view
            .server
            .as_ref()
            .is_some_and(|server| server.is_up || server.is_down);
        if is_server_state_known {
            self.server_state_known_at = view.now;
        }
        self.observe_backups(view);

        if self.should_begin_backup(view) {
            self.begin_backup(records, view, out);
        }

        if !self.is_reviewing && self.is_review_due(state, view) {
            self.is_reviewing = true;
            out.actions.push(Action::Review {
                // The server's data version shows whether anything has been written since the latest backup.
                with_version: view.is_serving(),
            });
        }
    }

    fn should_begin_backup(&self, view: &View<'_>) -> bool {
        if self.running.is_some() {
            return false;
        }
        let Some((kind, _)) = self.requested else {
            return self.is_due;
        };

        // A request to a server that is not serving is refused, which need not wait for this host's turn.
        !view.is_serving() || self.turn(kind, view).is_some_and(|at| at <= view.now)
    }

    /// Returns true if the last review is old, or if a backup has become due or the cluster has changed since. While
    /// this host takes a backup, only a review that was asked for is due, because one follows the backup anyway.
    fn is_review_due(&self, state: &ControllerState, view: &View<'_>) -> bool {
        let Some(reviewed_at) = self.reviewed_at else {
            return true;
        };
        if self.running.is_some() {
            return false;
        }

        let has_no_backup = matches!(self.latest, Some((_, None)));
        let expects_first_backup = has_no_backup && view.now - self.covered_at < CHECK_INTERVAL;
        // A host with replaced data waits for the new cluster's first backup before it moves that data aside.
        let is_backup_awaited = state.hold == Some(Hold::Replaced);
        let check_interval = if expects_first_backup || is_backup_awaited {
            FIRST_CHECK_INTERVAL
        } else {
            CHECK_INTERVAL
        };
        let pause = check_interval.min(self.interval(view));
        // An agent with a watcher leaves the regular polling of the store to that voter.
        let is_old = state.watcher.is_none() && view.now >= reviewed_at + pause;

        let has_become_due = self
            .due_at(view)
            .is_some_and(|due| reviewed_at < due && due <= view.now);
        let reviewed_cluster = self.latest.as_ref().map(|(id, _)| *id);
        is_old || has_become_due || self.watched_cluster(view) != reviewed_cluster
    }

    /// Tracks the period in which this host or another voter is taking a backup.
    fn observe_backups(&mut self, view: &View<'_>) {
        let cluster = view.bootstrap.cluster.as_ref();
        let is_other_voter_busy = view.peers.iter().any(|(&node, peer)| {
            let is_voter = cluster.is_some_and(|cluster| cluster.has_voter(node));
            node != view.me && is_voter && peer.report.is_backing_up
        });

        let was_busy = self.is_busy;
        self.is_busy = self.running.is_some() || is_other_voter_busy;
        if !self.is_busy {
            return;
        }

        if !was_busy {
            self.busy.start = view.now;
        }
        self.busy.end = view.now;
        self.was_own = self.running.is_some();
        // The running backup covers any that was due. The next review decides again.
        self.is_due = false;
    }

    /// Returns the earliest time at which a backup of this kind may begin; `None` while it must wait for a running one.
    ///
    /// Requests go first. A host whose last backup failed goes last, because its attempts would otherwise keep out the
    /// others. A final backup is the exception: it gets the present time, even if another backup is running.
    fn turn(&self, kind: BackupKind, view: &View<'_>) -> Option<Instant> {
        let is_retry = kind == BackupKind::Scheduled && self.error.is_some();
        let round = match kind {
            // A server that is stopping cannot wait.
            BackupKind::Final => return Some(view.now),
            BackupKind::Requested => 0,
            BackupKind::Scheduled if is_retry => 2,
            BackupKind::Scheduled => 1,
        };
        if self.is_busy {
            return None;
        }

        // Each round has a slot for every voter, counted from the end of the last backup. `rank` is this agent's place
        // among the voters' agents, with the leader's first. An agent without a place shares the first slot.
        let voters = u32::try_from(view.voters().len()).ok()?;
        let slot = round * voters + view.rank().unwrap_or(0);

        // A slot is no longer than the last backup took, so that short backups cause no long waits. Retries after
        // another host's backup are the exception: the failing hosts may not see that backup in the store, and would
        // all begin as it ends.
        let mut slot_length = STAGGER.min(self.busy.end - self.busy.start);
        if is_retry && !self.was_own {
            slot_length = slot_length.max(MIN_RETRY_STAGGER);
        }
        Some(self.busy.end + slot_length * slot)
    }

    /// Starts the backup if the server and the store allow it. Otherwise a request is refused, or waits for a while,
    /// and a scheduled backup stays due.
    fn begin_backup(&mut self, records: &Records, view: &View<'_>, out: &mut Outbox) {
        let cluster_id = match self.served_cluster(view) {
            Ok(cluster_id) => cluster_id,
            Err(why) => {
                self.refuse_request(why.to_owned(), out);
                return;
            }
        };

        if let Err(why) = records.check_upload(cluster_id, view) {
            // The store may be about to record a new cluster, unless it belongs to another.
            let has_waited = self
                .requested
                .is_some_and(|(_, since)| view.now >= since + REQUEST_PATIENCE);
            if has_waited || records.conflict(view).is_some() {
                self.refuse_request(why, out);
            }
            return;
        }

        let kind = self
            .requested
            .map_or(BackupKind::Scheduled, |(kind, _)| kind);
        self.running = Some(kind);
        self.requested = None;
        self.is_due = false;
        out.actions.push(Action::BackUp(cluster_id, kind));
    }

    /// Returns the cluster that the local server is serving, or the reason why that server cannot be backed up.
    fn served_cluster(&self, view: &View<'_>) -> Result<ClusterId, &'static str> {
        if let Some(group) = view.bootstrap.decision.group()
            && view.is_serving()
        {
            return Ok(group.cluster_id);
        }

        // `poll` has set this to the present time if the agent knows whether its server is up.
        if self.server_state_known_at < view.now {
            Err("the agent cannot query the local server: `chronik-agent status` says why")
        } else {
            Err("the local server is not a voter with a leader: run the command on one that is")
        }
    }

    /// Refuses the waiting request, if there is one.
    fn refuse_request(&mut self, why: String, out: &mut Outbox) {
        if self.requested.is_none() {
            return;
        }

        self.requested = None;
        self.result = Some(Err(why.clone()));
        out.actions.push(Action::RefuseBackup(why));
    }

    /// Returns the cluster whose backups this agent answers for. A voter that it cannot query may still be accepting writes.
    fn watched_cluster(&self, view: &View<'_>) -> Option<ClusterId> {
        let is_unchecked_voter =
            view.is_voter() && view.now > self.server_state_known_at + CHECK_INTERVAL;
        if !view.is_serving() && !is_unchecked_voter {
            return None;
        }

        let group = view.bootstrap.decision.group()?;
        Some(group.cluster_id)
    }

    fn interval(&self, view: &View<'_>) -> Duration {
        let is_leaving = self
            .leaving_at
            .is_some_and(|at| view.now - at < LEAVING_PERIOD);
        let configured = view.settings.interval;
        if is_leaving && view.voters().len() == 1 {
            configured.min(LEAVING_INTERVAL)
        } else {
            configured
        }
    }

    /// Returns the time at which this agent should take the next scheduled backup. Returns `None` if it watches no
    /// cluster, has no place among the voters' agents, or must wait for a running backup.
    fn due_at(&self, view: &View<'_>) -> Option<Instant> {
        // A cluster's first backup is due at once.
        let (_, latest_id) = self.latest.as_ref()?;
        let interval = match latest_id {
            Some(_) => self.interval(view),
            None => Duration::ZERO,
        };

        let due = self.covered_at + interval + TAKEOVER_DELAY * view.rank()?;
        Some(due.max(self.turn(BackupKind::Scheduled, view)?))
    }

    /// Works out until when the latest backup had all writes, and whether the next one is due.
    ///
    /// `backups` is `None` if the listing has failed. The previous list is then used, so that a backup is still
    /// attempted when due, and reports the store's error. `version` is the server's current data version, and
    /// `encoding` is how this host would store a backup now.
    pub(super) fn handle_review(
        &mut self,
        backups: Option<Vec<StoredBackup>>,
        version: Option<&str>,
        encoding: Option<&Encoding>,
        view: &View<'_>,
    ) {
        if let Some(backups) = backups {
            self.backups = backups;
        }
        let has_just_tried = std::mem::take(&mut self.has_just_tried);

        let cluster_id = self.watched_cluster(view);
        let backup = cluster_id.and_then(|id| latest_backup(&self.backups, id));
        let age_ms = backup.map_or(0, |backup| view.unix_ms.saturating_sub(backup.unix_ms));
        let age = Duration::from_millis(age_ms);

        // A new backup had all writes when it was taken. If it is another host's, it also settles this host's failure.
        let latest = cluster_id.map(|id| (id, backup.map(|backup| backup.id.clone())));
        if self.latest != latest {
            self.latest = latest;
            self.covered_at = view.now.checked_sub(age).unwrap_or(view.now);
            if !has_just_tried {
                self.error = None;
            }
        }

        if let Some(backup) = backup {
            let is_data_unchanged = version.is_some() && backup.data_version.as_deref() == version;
            // A backup of unchanged data still has all writes. It is repeated only for a new key, or once it is old.
            let is_key_unchanged =
                encoding.is_none_or(|encoding| backup.encoding.key() == encoding.key());
            if is_data_unchanged && is_key_unchanged && age < MAX_AGE {
                self.covered_at = view.now;
            }
        }

        self.reviewed_at = Some(view.now);
        self.is_reviewing = false;
        self.is_due = !has_just_tried
            && self.running.is_none()
            && self.due_at(view).is_some_and(|due| due <= view.now);
    }

    /// Takes the result of a backup: its id and any reason why old ones were not deleted, or else its error. Either
    /// reason is kept as the error, and the first of its kind in a row is logged. A review is then due at once.
    pub(super) fn handle_backup(&mut self, result: Result<(String, Option<String>), String>) {
        let error = match &result {
            Ok((_, None)) => None,
            Ok((_, Some(error))) => Some(Failure {
                is_expiry: true,
                message: format!(
                    "the last backup was taken, but old ones could not be deleted: {error}"
                ),
            }),
            Err(error) => Some(Failure {
                is_expiry: false,
                message: error.clone(),
            }),
        };
        if let Some(failure) = &error {
            self.log_unless_repeated(failure);
        }

        // A request that arrived during this backup waits for the next one, so `result` stays empty until then.
        let was_scheduled = self.running == Some(BackupKind::Scheduled);
        if !was_scheduled && self.requested.is_none() {
            self.result = Some(result.map(|(id, _)| id));
        }

        self.running = None;
        self.error = error;
        self.has_just_tried = true;
        self.reviewed_at = None;
    }

    fn log_unless_repeated(&self, failure: &Failure) {
        let is_repeated = self
            .error
            .as_ref()
            .is_some_and(|previous| previous.is_expiry == failure.is_expiry);
        if is_repeated {
            return;
        }

        let error = &failure.message;
        if failure.is_expiry {
            tracing::warn!(error, "cannot delete old backups");
        } else {
            tracing::warn!(error, "the backup failed, and will be retried");
        }
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::admission::fixture;

    #[test]
    fn failed_expiry_is_not_reported_as_a_failed_backup() {
        let mut schedule = Schedule::new(fixture::start());

        schedule.handle_backup(Ok(("first".to_owned(), Some("access denied".to_owned()))));
        assert_eq!(schedule.result(), Some(&Ok("first".to_owned())));
        assert_eq!(
            schedule.error().unwrap(),
            "the last backup was taken, but old ones could not be deleted: access denied"
        );

        schedule.handle_backup(Err("the store is full".to_owned()));
        assert_eq!(schedule.error().unwrap(), "the store is full");

        schedule.handle_backup(Ok(("second".to_owned(), None)));
        assert_eq!(schedule.error(), None);
    }
}
