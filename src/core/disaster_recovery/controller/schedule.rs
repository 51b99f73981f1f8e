//! Decides when the running server is backed up: on schedule, on request, and continually while the last voter waits for its
//! termination. While one host takes a backup, the others wait.

use std::time::{Duration, Instant};

use super::{
    messages::{Action, BackupKind, ControllerState, Outbox},
    records::Records,
    view::View,
};
use crate::{
    bootstrap::ClusterId,
    disaster_recovery::{
        choice::latest_backup, evidence::StoredBackup, local::Hold, record::Encoding,
    },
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
    /// The cluster and the latest backup that `covered_at` refers to.
    latest: Option<(ClusterId, Option<String>)>,
    /// The last time at which that backup had all writes, or else since which there has been none.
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
    error: Option<String>,
    leaving_at: Option<Instant>,
    /// The last time at which the agent knew whether its server is up.
    known_at: Instant,
    /// The first and the last time at which the latest backup of any host was seen running.
    busy: (Instant, Instant),
    is_busy: bool,
    /// True if that backup was this host's.
    was_own: bool,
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
            known_at: now,
            busy: (now, now),
            is_busy: false,
            was_own: false,
        }
    }

    pub(super) fn backups(&self) -> &[StoredBackup] {
        &self.backups
    }

    pub(super) fn error(&self) -> Option<&String> {
        self.error.as_ref()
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
        self.requested = self
            .requested
            .filter(|(it, _)| *it == BackupKind::Requested)
            .or(Some((kind, now)));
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

    pub(super) fn poll(
        &mut self,
        records: &Records,
        state: &ControllerState,
        view: &View<'_>,
        out: &mut Outbox,
    ) {
        if view
            .server
            .as_ref()
            .is_some_and(|server| server.is_up || server.is_down)
        {
            self.known_at = view.now;
        }
        self.observe_backups(view);
        // A refusal need not wait.
        let may_begin =
            |kind| !view.is_serving() || self.turn(kind, view).is_some_and(|at| at <= view.now);
        if self.running.is_none()
            && self
                .requested
                .map_or(self.is_due, |(kind, _)| may_begin(kind))
        {
            self.begin_backup(records, view, out);
        }
        let is_first = self
            .latest
            .as_ref()
            .is_some_and(|(_, backup)| backup.is_none())
            && view.now - self.covered_at < CHECK_INTERVAL;
        // The local server then waits for another host's backup.
        let is_awaited = state.hold == Some(Hold::Replaced);
        let pause = self.interval(view).min(if is_first || is_awaited {
            FIRST_CHECK_INTERVAL
        } else {
            CHECK_INTERVAL
        });
        let is_stale = |at| {
            state.watcher.is_none() && view.now >= at + pause
                || self
                    .due_at(view)
                    .is_some_and(|due| at < due && due <= view.now)
                || self.watched_cluster(view) != self.latest.as_ref().map(|(id, _)| *id)
        };
        if !self.is_reviewing
            && self
                .reviewed_at
                .is_none_or(|at| self.running.is_none() && is_stale(at))
        {
            self.is_reviewing = true;
            out.actions.push(Action::Review {
                with_version: view.is_serving(),
            });
        }
    }

    fn observe_backups(&mut self, view: &View<'_>) {
        let is_voter = |node| {
            view.bootstrap
                .cluster
                .as_ref()
                .is_some_and(|it| it.has_voter(node))
        };
        let mut others = view
            .peers
            .iter()
            .filter(|(node, _)| **node != view.me && is_voter(**node));
        let is_busy = self.running.is_some() || others.any(|(_, peer)| peer.report.is_backing_up);
        if is_busy {
            self.busy = (if self.is_busy { self.busy.0 } else { view.now }, view.now);
            self.was_own = self.running.is_some();
            self.is_due = false;
        }
        self.is_busy = is_busy;
    }

    /// Returns the earliest time at which a backup of this kind overlaps no other; `None` while one is running.
    ///
    /// Requests go first. A host whose last backup failed goes last, because its attempts would otherwise keep out the others.
    fn turn(&self, kind: BackupKind, view: &View<'_>) -> Option<Instant> {
        let round = match kind {
            // A server that is stopping cannot wait.
            BackupKind::Final => return Some(view.now),
            BackupKind::Requested => 0,
            BackupKind::Scheduled => 1 + u32::from(self.error.is_some()),
        };
        let (voters, (begin, end)) = (u32::try_from(view.voters().len()).ok()?, self.busy);
        let place = round * voters + view.rank().unwrap_or(0);

        let mut stagger = STAGGER.min(end - begin);
        if kind == BackupKind::Scheduled && self.error.is_some() && !self.was_own {
            stagger = stagger.max(MIN_RETRY_STAGGER);
        }
        (!self.is_busy).then(|| end + stagger * place)
    }

    fn begin_backup(&mut self, records: &Records, view: &View<'_>, out: &mut Outbox) {
        let serving = match view.bootstrap.decision.group() {
            Some(group) if view.is_serving() => Ok(group.cluster_id),
            _ if self.known_at < view.now => {
                Err("the agent cannot query the local server: `chronik-agent status` says why")
            }
            Some(_) | None => {
                Err("the local server is not a voter with a leader: run the command on one that is")
            }
        };
        let may_pass = serving.is_ok() && records.conflict(view).is_none();
        let allowed = serving
            .map_err(str::to_owned)
            .and_then(|id| records.check_upload(id, view).map(|()| id));
        match (allowed, self.requested) {
            (Ok(cluster_id), requested) => {
                let kind = requested.map_or(BackupKind::Scheduled, |(kind, _)| kind);
                (self.running, self.requested, self.is_due) = (Some(kind), None, false);
                out.actions.push(Action::BackUp(cluster_id, kind));
            }
            (Err(why), Some((_, since))) if !may_pass || view.now >= since + REQUEST_PATIENCE => {
                (self.requested, self.result) = (None, Some(Err(why.clone())));
                out.actions.push(Action::RefuseBackup(why));
            }
            (Err(_), _) => {}
        }
    }

    /// Returns the cluster whose backups this agent answers for. A voter that it cannot query may still be accepting writes.
    fn watched_cluster(&self, view: &View<'_>) -> Option<ClusterId> {
        let may_serve =
            view.is_serving() || view.is_voter() && view.now > self.known_at + CHECK_INTERVAL;
        if may_serve {
            view.bootstrap
                .decision
                .group()
                .map(|group| group.cluster_id)
        } else {
            None
        }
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

    /// Returns the time at which this agent should take the next backup.
    fn due_at(&self, view: &View<'_>) -> Option<Instant> {
        let interval = self
            .latest
            .as_ref()?
            .1
            .as_ref()
            .map_or(Duration::ZERO, |_| self.interval(view));
        let due = self.covered_at + interval + TAKEOVER_DELAY * view.rank()?;
        Some(due.max(self.turn(BackupKind::Scheduled, view)?))
    }

    /// Works out until when the latest backup had all writes. With an outdated list, an attempt is made and reports the error.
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
        let (cluster_id, has_just_tried) = (
            self.watched_cluster(view),
            std::mem::take(&mut self.has_just_tried),
        );
        let backup = cluster_id.and_then(|id| latest_backup(&self.backups, id));
        let latest = cluster_id.map(|id| (id, backup.map(|backup| backup.id.clone())));
        let age =
            Duration::from_millis(backup.map_or(0, |it| view.unix_ms.saturating_sub(it.unix_ms)));
        if self.latest != latest {
            (self.latest, self.covered_at) =
                (latest, view.now.checked_sub(age).unwrap_or(view.now));
            self.error.take_if(|_| !has_just_tried);
        }
        if age < MAX_AGE
            && version.is_some()
            && backup.is_some_and(|it| it.data_version.as_deref() == version)
            // A new key calls for a new backup.
            && backup.zip(encoding).is_none_or(|(it, encoding)| it.encoding.key() == encoding.key())
        {
            self.covered_at = view.now;
        }
        (self.reviewed_at, self.is_reviewing) = (Some(view.now), false);
        self.is_due = !has_just_tried
            && self.running.is_none()
            && self.due_at(view).is_some_and(|due| due <= view.now);
    }

    pub(super) fn handle_backup(&mut self, result: Result<(String, Option<String>), String>) {
        let error = result.clone().map_or_else(Some, |(_, error)| error);
        if let (Some(error), None) = (&error, &self.error) {
            tracing::warn!(error, "the backup failed, and will be retried");
        }
        if self.running.take() != Some(BackupKind::Scheduled) && self.requested.is_none() {
            self.result = Some(result.map(|(id, _)| id));
        }
        (self.error, self.has_just_tried, self.reviewed_at) = (error, true, None);
    }
}
