//! Decides when a host defragments its server's database.
//!
//! Call [`Defragmenter::advance`] at least every few seconds, and start the method that it returns. Pass the result to
//! [`Defragmenter::finish`]. After either, call [`Defragmenter::update_turn`].

use std::time::{Duration, Instant};

use chronik_core::{
    node::NodeId,
    turn::{Ask, HostTurn, Purpose, Until},
};

use crate::{
    planner::{Safeguard, Verdict},
    status::{Code, Problem},
};

/// Enough to copy 8 GiB, etcd's suggested maximum, at 5 MB/s. A member that takes longer counts as hung.
pub const TIMEOUT: Duration = Duration::from_mins(30);
/// The owner of the turn.
pub const OWNER: &str = "--auto-defrag";
/// A smaller cluster cannot spare a voter.
pub const MIN_VOTERS: usize = 3;
/// The alert `ChronikAgentQuotaNearlyFull` has the same threshold.
const NEARLY_FULL_PERCENT: u64 = 80;
/// With less room than this leaves, the alarm would soon return.
const FULL_PERCENT: u64 = 90;
/// The server reuses free pages, so far from the quota, only a large gain is worth a pause.
const ROUTINE_GAIN_BYTES: u64 = 100_000_000;
/// Even a new file has a few free pages.
const MIN_GAIN_BYTES: u64 = 100_000;
/// The log grows by a segment of this size, also during the copy.
const DISK_MARGIN_BYTES: u64 = 64_000_000;
/// The least time between defragmentations that are not urgent. Each may move the leadership.
const ROUTINE_INTERVAL: Duration = Duration::from_hours(1);
/// The wait after a first failure. It doubles up to about an hour.
const FIRST_BACKOFF: Duration = Duration::from_secs(30);
const MAX_DOUBLINGS: u32 = 7;
/// Time after which the wait for a snapshot is reported. Most backups and new members need less.
const SNAPSHOT_GRACE: Duration = Duration::from_mins(1);
const GUIDE: &str = "as under \"Compaction and the quota\" in servers/etcd.md";

/// The local database at one moment.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Database {
    pub file_bytes: u64,
    pub used_bytes: u64,
    /// The size of the file at which writes stop, if there is one.
    pub quota_bytes: Option<u64>,
    /// The revision up to which the history has been compacted.
    pub compacted: u64,
    pub is_leader: bool,
    /// True during an automatic or manual defragmentation.
    pub is_defragmenting: bool,
    /// True while a snapshot is sent, received or applied, for a client or for Raft.
    pub has_snapshot: bool,
    /// True if a defragmentation can corrupt the data in this version of the server.
    pub is_version_unsafe: bool,
    /// True if it can do so when a Raft snapshot arrives meanwhile. That is rare, whereas a full database stops all writes.
    pub has_snapshot_race: bool,
}

/// The recent report of an `exec` that supervises the server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Launcher {
    pub free_bytes: u64,
    /// Why it could not defragment the stopped server.
    pub tool_error: Option<String>,
    pub is_defragmenting: bool,
}

/// What a host knows.
#[derive(Debug, Clone, Copy)]
pub struct Inputs<'a> {
    pub me: NodeId,
    /// `--auto-defrag`.
    pub is_enabled: bool,
    /// With `has_turn`, it must have been read during that turn.
    pub database: Option<Database>,
    pub launcher: Option<&'a Launcher>,
    pub verdict: Option<&'a Verdict>,
    pub has_turn: bool,
    pub now: Instant,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Method {
    /// Through the server's API.
    Online,
    /// By `exec`, which stops the server meanwhile. A learner refuses the request.
    Offline,
}

/// Why a host does not defragment, however worthwhile that is.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Obstacle {
    UnsafeVersion,
    TooFewVoters,
    Unsupervised,
    NoTool(String),
    NoDiskSpace,
    Failed(String),
    Snapshot,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Idle,
    AwaitsTurn,
    Running,
}

/// One host's progress. An agent's restart only forgets the waits.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Defragmenter {
    phase: Phase,
    is_enabled: bool,
    database: Option<Database>,
    /// True if the latest verdict says that the cluster is not writable.
    do_writes_fail: bool,
    /// Set only if a defragmentation is worthwhile.
    obstacle: Option<Obstacle>,
    /// The time since which a defragmentation has been running, whether it was started here or by hand.
    busy_since: Option<Instant>,
    /// The time since which every reading has shown a snapshot in transit.
    snapshot_since: Option<Instant>,
    /// [`Database::compacted`] at the start of the last attempt, unless that has failed.
    compacted: u64,
    /// The end of the last successful attempt, which delays the next routine one.
    succeeded_at: Option<Instant>,
    failure: Option<Failure>,
    disabled: Option<Safeguard>,
}

/// The last attempt, if it has failed.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Failure {
    /// The number of failures in a row, which stops rising at `MAX_DOUBLINGS + 1`.
    count: u32,
    retry_at: Instant,
    error: String,
}

impl Database {
    /// Returns the size of the file in percent of the quota.
    pub fn percent(&self) -> Option<u64> {
        self.file_bytes
            .saturating_mul(100)
            .checked_div(self.quota_bytes?)
    }

    fn has_room(&self) -> bool {
        self.percent().is_none_or(|percent| percent < FULL_PERCENT)
    }

    /// Returns true if a defragmentation would free at least `bytes`, and more than even a new file has free.
    fn would_free(&self, bytes: u64) -> bool {
        let unused_bytes = self.file_bytes.saturating_sub(self.used_bytes);
        unused_bytes >= bytes.max(MIN_GAIN_BYTES)
    }
}

impl Defragmenter {
    /// Returns one that lacks a rule, for mutation tests.
    pub fn without(safeguard: Safeguard) -> Self {
        Self {
            disabled: Some(safeguard),
            ..Self::default()
        }
    }

    /// Returns the method by which to start a defragmentation now, if one is worthwhile, nothing prevents it, and this
    /// host has its maintenance turn, the planner's permission for one host at a time to pause its server. If only the
    /// turn is missing, [`Self::wants_turn`] becomes true. `disabled` is set only by mutation tests.
    pub fn advance(&mut self, inputs: &Inputs<'_>) -> Option<Method> {
        self.record_inputs(inputs);
        // An attempt is under way, and only `finish` ends it.
        if self.phase == Phase::Running {
            return None;
        }

        let Some(database) = self.due_database(inputs.now) else {
            self.phase = Phase::Idle;
            self.obstacle = None;
            return None;
        };

        // The verdict is the planner's latest assessment of the cluster. A change of leader can leave a gap between
        // verdicts, during which the phase is kept.
        let verdict = inputs.verdict?;
        // From here on, every early return gives up the turn or the request for it, unless it sets another phase.
        self.phase = Phase::Idle;
        // A server that is not a member is not defragmented. A learner refuses the online request.
        let member = verdict.member(inputs.me)?;
        let method = if member.is_voter {
            Method::Online
        } else {
            Method::Offline
        };

        self.obstacle = self.find_obstacle(&database, method, inputs);
        // A snapshot in transit only delays the attempt, so it is reported as an obstacle only if it lasts.
        let awaits_snapshot =
            database.has_snapshot && self.disabled != Some(Safeguard::DefragConditions);
        if self.obstacle.is_some() || awaits_snapshot {
            return None;
        }

        if self.disabled != Some(Safeguard::DefragTurn) {
            if !inputs.has_turn {
                self.phase = Phase::AwaitsTurn;
                return None;
            }
            // The leader is not defragmented. If the server was elected during its turn, the phase stays idle, which
            // releases the turn: only the offer of a new one moves the leadership away.
            if database.is_leader {
                return None;
            }
        }

        self.phase = Phase::Running;
        self.busy_since = Some(inputs.now);
        self.compacted = database.compacted;
        Some(method)
    }

    /// Stores the latest readings, and since when any defragmentation has been running.
    fn record_inputs(&mut self, inputs: &Inputs<'_>) {
        let is_busy = self.phase == Phase::Running
            || inputs
                .database
                .is_some_and(|database| database.is_defragmenting)
            || inputs
                .launcher
                .is_some_and(|launcher| launcher.is_defragmenting);
        if is_busy {
            self.busy_since.get_or_insert(inputs.now);
        } else {
            self.busy_since = None;
        }

        if inputs
            .database
            .is_some_and(|database| database.has_snapshot)
        {
            self.snapshot_since.get_or_insert(inputs.now);
        } else {
            self.snapshot_since = None;
        }

        self.is_enabled = inputs.is_enabled;
        self.database = inputs.database;
        self.do_writes_fail = inputs.verdict.is_some_and(|verdict| !verdict.is_writable);
    }

    /// Returns the database if it should be defragmented, and is not being so already.
    fn due_database(&self, now: Instant) -> Option<Database> {
        let database = self.database?;
        if !self.is_enabled || self.busy_since.is_some() {
            return None;
        }

        // New writes may fill the free pages during the wait, but the leadership may already have moved for this turn.
        let is_due = self.phase == Phase::AwaitsTurn || self.is_worthwhile(&database, now);
        is_due.then_some(database)
    }

    /// Ends the attempt that [`Self::advance`] has started. After a failure, the next attempt waits for a time that
    /// doubles with each failure in a row, up to 64 minutes. A success resets that wait.
    pub fn finish(&mut self, result: Result<(), String>, now: Instant) {
        self.phase = Phase::Idle;
        let earlier_failure = self.failure.take();

        match result {
            Ok(()) => self.succeeded_at = Some(now),
            Err(error) => {
                let doublings =
                    earlier_failure.map_or(0, |failure| failure.count.min(MAX_DOUBLINGS));
                self.failure = Some(Failure {
                    count: doublings + 1,
                    retry_at: now + FIRST_BACKOFF * (1 << doublings),
                    error,
                });
                // The failed attempt has not reclaimed what the last compaction freed, so that compaction counts as new
                // again.
                self.compacted = 0;
            }
        }
    }

    /// Asks for the host's turn, or releases it.
    pub fn update_turn(&self, turn: &mut HostTurn, is_server_needed: bool, now: Instant) {
        if !self.wants_turn() {
            turn.release(OWNER, now);
            return;
        }

        let request = Ask {
            owner: OWNER.to_owned(),
            purpose: Purpose::Defragment,
            timeout: TIMEOUT,
            until: Until::Released,
        };
        // If the quorum depends on this server (`is_server_needed`), a grant that has not been used yet is given back.
        // That protects no write while this database is full.
        let is_full = self.has_room() == Some(false);
        turn.request(request, is_server_needed && !is_full, now);
    }

    pub fn wants_turn(&self) -> bool {
        self.phase != Phase::Idle
    }

    pub fn database(&self) -> Option<Database> {
        self.database
    }

    /// Returns whether the database has room, while writes fail. An earlier reading would say nothing about the alarm.
    pub fn has_room(&self) -> Option<bool> {
        let database = self.database?;
        if !self.do_writes_fail || database.is_version_unsafe {
            return None;
        }
        Some(database.has_room())
    }

    /// Returns the notes for the status of the host `name`. While a defragmentation runs and has not timed out, that is
    /// the only note. Otherwise, they name an obstacle, a nearly full quota and a risky server version.
    pub fn notes(&self, name: &str, now: Instant) -> Vec<Problem> {
        if self.busy_since.is_some_and(|since| now < since + TIMEOUT) {
            let message = format!("the server of {name} is defragmenting its database");
            return vec![Problem::note(Code::Defragmenting, Some(name), message)];
        }

        let mut notes = Vec::new();
        if let Some(obstacle) = &self.obstacle {
            let (why, fix) = obstacle.explain();
            let message = format!("{name} is not defragmented, because {why}");
            notes.push(Problem::note(Code::DefragBlocked, Some(name), message).with_fix(fix));
        }
        notes.extend(self.quota_note(name));
        notes.extend(self.risk_note(name));
        notes
    }

    /// Returns the note on a database that is near its quota.
    fn quota_note(&self, name: &str) -> Option<Problem> {
        let percent = self.database?.percent()?;
        if percent < NEARLY_FULL_PERCENT {
            return None;
        }

        let message =
            format!("the database of {name} is at {percent}% of its quota; at 100%, writes stop");
        // If --auto-defrag is on and yet idle, a defragmentation would free too little or is blocked.
        let fix = if !self.is_enabled {
            format!("compact and defragment it, {GUIDE}")
        } else if self.phase == Phase::Idle {
            format!("compact its history, delete keys or raise the quota, {GUIDE}")
        } else {
            "wait: it is defragmented as soon as the cluster can spare this member".to_owned()
        };
        Some(Problem::note(Code::QuotaNearlyFull, Some(name), message).with_fix(fix))
    }

    /// Returns the note on a server version that is defragmented although a snapshot could then corrupt its data.
    fn risk_note(&self, name: &str) -> Option<Problem> {
        let database = self.database?;
        let may_defragment = self.is_enabled && !database.is_version_unsafe;
        if !may_defragment || !database.has_snapshot_race {
            return None;
        }

        let message = format!(
            "in the etcd version of {name}, a Raft snapshot that arrives during a defragmentation \
             can corrupt that member's data"
        );
        let fix = "upgrade etcd to 3.4.38, 3.5.23, 3.6.5 or later, or turn off --auto-defrag";
        Some(Problem::note(Code::DefragRisky, Some(name), message).with_fix(fix))
    }

    /// Returns true if the space to be gained is worth a pause. The nearer the quota, the smaller a gain is enough.
    fn is_worthwhile(&self, database: &Database, now: Instant) -> bool {
        let quota = database.quota_bytes.unwrap_or(u64::MAX);

        // A full database that stops writes is defragmented for even a small gain.
        if self.do_writes_fail && !database.has_room() {
            // The pages that a compaction has freed count as used until the next write, which a full database refuses.
            // A compaction since the last attempt is therefore reason enough.
            let has_compacted_since = database.compacted != self.compacted;
            return database.would_free(quota / 100) || has_compacted_since;
        }

        let is_nearly_full = database
            .percent()
            .is_some_and(|percent| percent >= NEARLY_FULL_PERCENT);
        if is_nearly_full && database.would_free(quota / 10) {
            return true;
        }

        // Otherwise, a defragmentation is routine: it is rate-limited, and needs a large gain that halves the file.
        let is_routine_due = self
            .succeeded_at
            .is_none_or(|at| now >= at + ROUTINE_INTERVAL);
        let is_half_unused = database.would_free(database.file_bytes / 2);
        let is_large_gain = database.would_free(ROUTINE_GAIN_BYTES.min(quota / 4));
        is_routine_due && is_half_unused && is_large_gain
    }

    /// Returns the first reason why the database must not be defragmented by `method` now.
    fn find_obstacle(
        &self,
        database: &Database,
        method: Method,
        inputs: &Inputs<'_>,
    ) -> Option<Obstacle> {
        if self.disabled == Some(Safeguard::DefragConditions) {
            return None;
        }
        if database.is_version_unsafe {
            return Some(Obstacle::UnsafeVersion);
        }

        // Only voters are defragmented online, and only a voter's pause can cost the quorum.
        let has_too_few_voters = inputs
            .verdict
            .is_some_and(|verdict| verdict.voters().count() < MIN_VOTERS);
        if method == Method::Online && has_too_few_voters {
            return Some(Obstacle::TooFewVoters);
        }

        // Only the launcher measures the free disk space, so even the online method needs it.
        let Some(launcher) = inputs.launcher else {
            return Some(Obstacle::Unsupervised);
        };
        if method == Method::Offline
            && let Some(why) = &launcher.tool_error
        {
            return Some(Obstacle::NoTool(why.clone()));
        }

        // A defragmentation writes a copy of the used pages beside the old file.
        let margin = database.used_bytes / 4 + DISK_MARGIN_BYTES;
        if launcher.free_bytes < database.used_bytes.saturating_add(margin) {
            return Some(Obstacle::NoDiskSpace);
        }

        let has_lasting_snapshot = self
            .snapshot_since
            .is_some_and(|since| inputs.now >= since + SNAPSHOT_GRACE);
        if has_lasting_snapshot {
            return Some(Obstacle::Snapshot);
        }

        // An earlier failure is an obstacle only until its backoff has passed.
        let failure = self.failure.as_ref()?;
        if inputs.now < failure.retry_at {
            return Some(Obstacle::Failed(failure.error.clone()));
        }
        None
    }
}

impl Obstacle {
    /// Returns the cause and its fix.
    fn explain(&self) -> (String, String) {
        let (why, fix): (&str, &str) = match self {
            Self::UnsafeVersion => (
                "that can corrupt the data in its etcd version",
                "upgrade etcd",
            ),
            Self::TooFewVoters => (
                "writes would pause with fewer than three voters",
                &format!("defragment it by hand, {GUIDE}"),
            ),
            Self::Unsupervised => (
                "no `exec` reports its free disk space",
                "restart the server through `exec`, which is needed once after setting \
                 --auto-defrag",
            ),
            // A spare is a learner, which refuses the online request. The launcher's error serves as the fix.
            Self::NoTool(why) => ("a spare needs etcd's offline tool", why),
            Self::NoDiskSpace => (
                "its data volume has no room for a copy of the database",
                "free space there, or grow the volume",
            ),
            Self::Failed(error) => (
                &format!("the last attempt failed: {error}"),
                "see the server's log; it is retried automatically",
            ),
            Self::Snapshot => (
                "a snapshot has been in transit for over a minute",
                "wait for the backup or the new member, or stop the client that reads the snapshot",
            ),
        };
        (why.to_owned(), fix.to_owned())
    }
}
