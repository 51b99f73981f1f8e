//! Decides when a host defragments its server's database.
//!
//! Call [`Defragmenter::advance`] at least every few seconds, and start the method that it returns. Pass the result to
//! [`Defragmenter::finish`]. After either, call [`Defragmenter::update_turn`].

use std::time::{Duration, Instant};

use crate::{
    node::NodeId,
    planner::{Safeguard, Verdict},
    status::{Code, Problem},
    turn::{Ask, HostTurn, Purpose, Until},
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
    do_writes_fail: bool,
    /// Set only if a defragmentation is worthwhile.
    obstacle: Option<Obstacle>,
    busy_since: Option<Instant>,
    /// [`Database::compacted`] at the start of the last attempt, unless that has failed.
    compacted: u64,
    succeeded_at: Option<Instant>,
    /// The number of failures in a row, the end of the wait, and the last error.
    failure: Option<(u32, Instant, String)>,
    disabled: Option<Safeguard>,
}

impl Database {
    /// Returns the size of the file in percent of the quota.
    pub fn percent(&self) -> Option<u64> {
        self.file_bytes
            .saturating_mul(100)
            .checked_div(self.quota_bytes?)
    }

    fn has_room(&self) -> bool {
        self.percent() < Some(FULL_PERCENT)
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

    /// Returns the method by which to defragment now, if any.
    pub fn advance(&mut self, inputs: &Inputs<'_>) -> Option<Method> {
        let is_busy = self.phase == Phase::Running
            || inputs.database.is_some_and(|it| it.is_defragmenting)
            || inputs.launcher.is_some_and(|it| it.is_defragmenting);
        self.busy_since = is_busy.then(|| self.busy_since.unwrap_or(inputs.now));
        (self.is_enabled, self.database) = (inputs.is_enabled, inputs.database);
        self.do_writes_fail = inputs.verdict.is_some_and(|it| !it.is_writable);
        if self.phase == Phase::Running {
            return None;
        }
        // New writes may fill the free pages during the wait, but the leadership may already have moved for this turn.
        let has_asked = self.phase == Phase::AwaitsTurn;
        let is_due = |it: &Database| {
            self.is_enabled && !is_busy && (has_asked || self.is_worthwhile(it, inputs.now))
        };
        let Some(database) = inputs.database.filter(is_due) else {
            (self.phase, self.obstacle) = (Phase::Idle, None);
            return None;
        };
        // A change of leader can leave a gap between verdicts.
        let member = inputs.verdict?.member(inputs.me);
        self.phase = Phase::Idle;
        let method = if member?.is_voter {
            Method::Online
        } else {
            Method::Offline
        };
        self.obstacle = self.find_obstacle(&database, method, inputs);
        if self.obstacle.is_some()
            || database.has_snapshot && self.disabled != Some(Safeguard::DefragConditions)
        {
            return None;
        }
        if (!inputs.has_turn || database.is_leader) && self.disabled != Some(Safeguard::DefragTurn)
        {
            // A server that is elected during its turn gives that back, because only a new one moves the leadership.
            self.phase = if inputs.has_turn {
                Phase::Idle
            } else {
                Phase::AwaitsTurn
            };
            return None;
        }
        (self.phase, self.busy_since, self.compacted) =
            (Phase::Running, Some(inputs.now), database.compacted);
        Some(method)
    }

    /// Ends the attempt that [`Self::advance`] has started.
    pub fn finish(&mut self, result: Result<(), String>, now: Instant) {
        self.phase = Phase::Idle;
        let failures = self
            .failure
            .take()
            .map_or(0, |(count, ..)| count.min(MAX_DOUBLINGS));
        match result {
            Ok(()) => self.succeeded_at = Some(now),
            Err(error) => {
                self.failure = Some((failures + 1, now + FIRST_BACKOFF * (1 << failures), error));
                self.compacted = 0;
            }
        }
    }

    /// Asks for the host's turn, or releases it.
    pub fn update_turn(&self, turn: &mut HostTurn, is_server_needed: bool, now: Instant) {
        if self.wants_turn() {
            let (owner, purpose) = (OWNER.to_owned(), Purpose::Defragment);
            turn.request(
                Ask {
                    owner,
                    purpose,
                    timeout: TIMEOUT,
                    until: Until::Released,
                },
                is_server_needed,
                now,
            );
        } else {
            turn.release(OWNER, now);
        }
    }

    pub fn wants_turn(&self) -> bool {
        self.phase != Phase::Idle
    }

    pub fn database(&self) -> Option<Database> {
        self.database
    }

    /// Returns whether the database has room, while writes fail. An earlier reading would say nothing about the alarm.
    pub fn has_room(&self) -> Option<bool> {
        self.database
            .filter(|it| self.do_writes_fail && !it.is_version_unsafe)
            .map(|it| it.has_room())
    }

    /// Returns the notes for the status of the host `name`.
    pub fn notes(&self, name: &str, now: Instant) -> Vec<Problem> {
        let note = |code, message: String| Problem::note(code, Some(name), message);
        if self.busy_since.is_some_and(|since| now < since + TIMEOUT) {
            return vec![note(
                Code::Defragmenting,
                format!("the server of {name} is defragmenting its database"),
            )];
        }
        let blocked = self.obstacle.as_ref().map(|obstacle| {
            let (why, fix) = obstacle.explain();
            note(
                Code::DefragBlocked,
                format!("{name} is not defragmented, because {why}"),
            )
            .with_fix(fix)
        });
        let percent = self
            .database
            .and_then(|it| it.percent())
            .filter(|it| *it >= NEARLY_FULL_PERCENT);
        let full = percent.map(|percent| {
            let message = format!(
                "the database of {name} is at {percent}% of its quota; at 100%, writes stop"
            );
            note(Code::QuotaNearlyFull, message).with_fix(match self.phase {
                _ if !self.is_enabled => format!("compact and defragment it, {GUIDE}"),
                Phase::Idle => {
                    format!("compact its history, delete keys or raise the quota, {GUIDE}")
                }
                Phase::AwaitsTurn | Phase::Running => {
                    "wait: it is defragmented as soon as the cluster can spare this member"
                        .to_owned()
                }
            })
        });
        let is_risky = self
            .database
            .is_some_and(|it| it.has_snapshot_race && !it.is_version_unsafe);
        let risky = (self.is_enabled && is_risky).then(|| {
            let message = format!(
                "in the etcd version of {name}, a Raft snapshot that arrives during a defragmentation can corrupt that \
                 member's data"
            );
            note(Code::DefragRisky, message).with_fix("upgrade etcd to 3.4.38, 3.5.23, 3.6.5 or later, or turn off --auto-defrag".to_owned())
        });
        blocked.into_iter().chain(full).chain(risky).collect()
    }

    fn is_worthwhile(&self, database: &Database, now: Instant) -> bool {
        let quota = database.quota_bytes.unwrap_or(u64::MAX);
        let gains = |bytes: u64| {
            database.file_bytes.saturating_sub(database.used_bytes) >= bytes.max(MIN_GAIN_BYTES)
        };
        if self.do_writes_fail && !database.has_room() {
            // The pages that a compaction has freed last count as used until the next write.
            return gains(quota / 100) || database.compacted != self.compacted;
        }
        let has_rested = self
            .succeeded_at
            .is_none_or(|at| now >= at + ROUTINE_INTERVAL);
        database.percent() >= Some(NEARLY_FULL_PERCENT) && gains(quota / 10)
            || has_rested
                && gains(database.file_bytes / 2)
                && gains(ROUTINE_GAIN_BYTES.min(quota / 4))
    }

    fn find_obstacle(
        &self,
        database: &Database,
        method: Method,
        inputs: &Inputs<'_>,
    ) -> Option<Obstacle> {
        let needed = database
            .used_bytes
            .saturating_add(database.used_bytes / 4 + DISK_MARGIN_BYTES);
        Some(match (inputs.launcher, method) {
            _ if self.disabled == Some(Safeguard::DefragConditions) => return None,
            _ if database.is_version_unsafe => Obstacle::UnsafeVersion,
            (_, Method::Online)
                if inputs
                    .verdict
                    .is_some_and(|it| it.voters().count() < MIN_VOTERS) =>
            {
                Obstacle::TooFewVoters
            }
            (None, _) => Obstacle::Unsupervised,
            (
                Some(Launcher {
                    tool_error: Some(why),
                    ..
                }),
                Method::Offline,
            ) => Obstacle::NoTool(why.clone()),
            (Some(it), _) if it.free_bytes < needed => Obstacle::NoDiskSpace,
            _ => Obstacle::Failed(
                self.failure
                    .clone()
                    .filter(|(_, until, _)| inputs.now < *until)?
                    .2,
            ),
        })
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
                "restart the server through `exec`, which is needed once after setting --auto-defrag",
            ),
            Self::NoTool(why) => ("a spare needs etcd's offline tool", why),
            Self::NoDiskSpace => (
                "its data volume has no room for a copy of the database",
                "free space there, or grow the volume",
            ),
            Self::Failed(error) => (
                &format!("the last attempt failed: {error}"),
                "see the server's log; it is retried automatically",
            ),
        };
        (why.to_owned(), fix.to_owned())
    }
}
