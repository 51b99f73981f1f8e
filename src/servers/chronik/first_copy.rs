//! With `--auto-replace`, lets a new server run only beside both others until Chronik has measured it.
//!
//! A partition's leader counts a new follower as in sync for ten seconds, even if it is empty. If that leader fails
//! meanwhile, the partition can fail over to the new server, and the last complete copy is truncated to match. Without the
//! new server there is no quorum, and so no failover. A marker file keeps the rule in force across a power cut.
//!
//! The watch begins with the second process. The first only joins, also without that flag; see `first_start`.
//!
//! No API shows that a storage error has stopped a server's Raft. The measurement therefore ends with a pause of the new
//! server, in which the other two must keep a leader by themselves.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, Instant},
};

use chronik_os::{
    atomic_file,
    clock::{now, wall_time},
};
use futures_util::future::{BoxFuture, join_all};
use tokio::{sync::watch, time::sleep};

use super::{
    admin_api::{AdminApi, STATUS_TIMEOUT, Status, pause_after},
    failover::FAILOVER_TIME,
    first_start::{FirstStart, RESTARTING, SNAPSHOT_EVERY},
};
use crate::capabilities::StartStep;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A leader has measured a new follower, and stored the result, within 15 seconds.
const MEASUREMENT_TIME: Duration = Duration::from_secs(18);
/// Twice the time within which a server without a quorum gives up its leader.
pub(super) const PAUSE: Duration = Duration::from_secs(8);
/// A third of the failover time, which leaves time to stop the server.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(FAILOVER_TIME.as_secs() / 3);
const _: () = assert!(MEASUREMENT_TIME.as_secs() + PAUSE.as_secs() < FAILOVER_TIME.as_secs());
/// The time within which `exec` starts the second process after the first.
const RESTART_TIME: Duration = Duration::from_secs(3);

/// The content of the marker once the server has the voter list.
const JOINED: &str = "joined\n";
/// The content once only the last pause remains.
const MEASURED: &str = "measured\n";
pub(super) const PAUSING: &str =
    "the new server pauses for a few seconds, to check that the others have a quorum without it";

/// How far a new server has come, according to its marker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    /// It has no voter list. An earlier process may have ended before it joined, so data alone does not show one.
    Joining,
    /// Its first process has just ended. The others had a quorum without it before that, and the watch ends before a
    /// failover, so it need not pause.
    JustJoined,
    Copying,
    Measured,
}

/// Watches the other servers while the new one makes its first copy.
pub(super) struct FirstCopy {
    pub(super) start: FirstStart,
    pub(super) stage: Stage,
    pub(super) peers: BTreeMap<u16, AdminApi>,
    pub(super) marker: PathBuf,
}

/// Times the availability of the other servers.
#[derive(Debug, Default)]
struct Timers {
    all_up_since: Option<Instant>,
    down_since: Option<Instant>,
}

#[derive(Debug, PartialEq, Eq)]
enum Outcome {
    /// The new server has all messages.
    Copied,
    /// Chronik no longer overrates the new server, provided that the Raft of both others runs.
    Measured,
    /// The new server must stop, because this node is down.
    Stop(u16),
}

/// Explains why the new server must not run while node `id` is down.
pub(super) fn danger(id: u16) -> String {
    format!(
        "node {id} is down or has no leader, so partitions could fail over to this incomplete copy: \
         check both other servers, or see \"A second fault\" in chronik.md"
    )
}

impl Stage {
    /// Returns `None` if the server has data, and no `marker`.
    pub(super) fn read(marker: &Path, is_empty: bool) -> Option<Self> {
        if is_empty {
            return Some(Self::Joining);
        }

        let written = fs::metadata(marker).ok()?.modified().ok();
        let age = written.and_then(|at| wall_time().duration_since(at).ok());
        Some(match fs::read_to_string(marker).as_deref() {
            Ok(JOINED) if age.is_some_and(|age| age < RESTART_TIME) => Self::JustJoined,
            Ok(JOINED) => Self::Copying,
            Ok(MEASURED) => Self::Measured,
            Ok(_) | Err(_) => Self::Joining,
        })
    }
}

impl StartStep for FirstCopy {
    fn configure(&self, command: &mut Command) {
        if self.stage == Stage::Joining {
            command.env(SNAPSHOT_EVERY, "1");
        }
    }

    fn run(self: Box<Self>) -> io::Result<BoxFuture<'static, ()>> {
        if self.stage != Stage::Joining {
            return Ok(Box::pin(self.watch()));
        }

        fs::File::create(&self.marker)?.sync_all()?;
        if let Some(dir) = self.marker.parent() {
            fs::File::open(dir)?.sync_all()?;
        }
        Ok(Box::pin(self.watch()))
    }
}

impl FirstCopy {
    async fn watch(self) {
        if self.stage == Stage::Joining {
            self.start.await_join().await;
            self.finish_stage(JOINED, RESTARTING);
            return;
        }

        let leaderless = watch::Sender::default();
        let outcome = tokio::select! {
            outcome = Box::pin(self.watch_peers(&leaderless)) => outcome,
            () = Box::pin(self.await_copy(&leaderless)) => Outcome::Copied,
        };

        match outcome {
            Outcome::Measured => self.finish_stage(MEASURED, PAUSING),
            Outcome::Copied => {
                fs::remove_file(&self.marker).ok();
            }
            Outcome::Stop(id) => {
                self.start.objection.send_replace(Some(danger(id)));
            }
        }
    }

    /// Writes `stage` to the marker, and has the server stopped for `reason`. If the marker keeps its old content, the
    /// next process repeats the stage.
    fn finish_stage(&self, stage: &str, reason: &str) {
        let objection = match atomic_file::replace(&self.marker, stage.as_bytes(), 0o644) {
            Ok(()) => reason.to_owned(),
            Err(error) => format!("{reason}; cannot write {}: {error}", self.marker.display()),
        };
        self.start.objection.send_replace(Some(objection));
    }

    /// A server among `leaderless` answers, but its Raft is cut off, so it counts as down.
    async fn watch_peers(&self, leaderless: &watch::Sender<BTreeSet<u16>>) -> Outcome {
        let mut timers = Timers::default();
        loop {
            let probes = self
                .peers
                .iter()
                .map(async |(id, peer)| peer.identify(*id).await.is_err().then_some(*id));
            let silent = join_all(probes).await.into_iter().flatten().next();
            let down = silent.or_else(|| leaderless.borrow().first().copied());
            let has_joined = self.start.has_joined().await;

            if let Some(outcome) = timers.observe(down, has_joined, now()) {
                return outcome;
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Returns once every partition's leader has seen the new server without lag. Until then, it keeps the servers
    /// that know no Raft leader in `leaderless`.
    async fn await_copy(&self, leaderless: &watch::Sender<BTreeSet<u16>>) {
        let mut copied = BTreeSet::new();
        loop {
            for (id, peer) in &self.peers {
                sleep(CHECK_INTERVAL).await;
                let Some(status) = read_list(*id, peer).await else {
                    continue;
                };

                if status.leader_id.is_none() {
                    leaderless.send_if_modified(|ids| ids.insert(*id));
                    continue;
                }
                leaderless.send_if_modified(|ids| ids.remove(id));

                for partition in &status.partitions {
                    let mut lags = partition.replica_lag.iter();
                    let has_no_lag = lags.any(|lag| lag.node_id == self.start.me && lag.lag == 0);
                    if partition.leader == Some(*id) && has_no_lag {
                        copied.insert(partition.name());
                    }
                }

                let mut partitions = status.partitions.iter();
                if partitions.all(|partition| copied.contains(&partition.name())) {
                    return;
                }
            }
        }
    }
}

async fn read_list(id: u16, peer: &AdminApi) -> Option<Status> {
    let api = peer.identify(id).await.ok()?;

    let began = now();
    let result = api.status(STATUS_TIMEOUT).await;
    sleep(pause_after(now() - began, &result)).await;
    result.ok()
}

impl Timers {
    /// `down` is another server that does not answer. Returns `None` while the watch must go on.
    fn observe(&mut self, down: Option<u16>, has_joined: bool, now: Instant) -> Option<Outcome> {
        if let Some(id) = down {
            self.all_up_since = None;
            let since = *self.down_since.get_or_insert(now);
            return (now >= since + OUTAGE_TIMEOUT).then_some(Outcome::Stop(id));
        }

        self.down_since = None;
        if !has_joined {
            self.all_up_since = None;
            return None;
        }
        let since = *self.all_up_since.get_or_insert(now);
        (now >= since + MEASUREMENT_TIME).then_some(Outcome::Measured)
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;

    const LEADER: u16 = 2;
    const OVERRATED_SECONDS: u64 = 15;
    const FAILOVER_SECONDS: u64 = FAILOVER_TIME.as_secs();
    const END: u64 = 200;

    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    enum Mutant {
        IgnoreOutage,
        /// The measurement is timed from the start of the process.
        JoinsAtOnce,
    }

    #[test]
    fn partition_never_fails_over_to_an_incomplete_copy() {
        assert_eq!(count_losses(None), 0);
        assert!(count_losses(Some(Mutant::IgnoreOutage)) > 0);
        assert!(count_losses(Some(Mutant::JoinsAtOnce)) > 0);
    }

    #[test]
    fn quick_restart_of_another_server_stops_nothing() {
        assert_eq!(simulate(0, 5..12, None), (30, Outcome::Measured));
    }

    #[test]
    fn failure_after_the_measurement_stops_nothing() {
        assert_eq!(simulate(0, 19..END, None), (18, Outcome::Measured));
    }

    /// Lets the leader fail at each second in which it lists the empty server as in sync.
    fn count_losses(mutant: Option<Mutant>) -> usize {
        let mut losses = 0;
        for joins_at in 0..60 {
            for fails_at in joins_at..=joins_at + OVERRATED_SECONDS {
                let (ends_at, outcome) = simulate(joins_at, fails_at..END, mutant);
                if outcome == Outcome::Measured || ends_at >= fails_at + FAILOVER_SECONDS {
                    losses += 1;
                }
            }
        }
        losses
    }

    /// Returns the second at which the watch ends, and how.
    fn simulate(joins_at: u64, outage: Range<u64>, mutant: Option<Mutant>) -> (u64, Outcome) {
        let start = now();
        let mut timers = Timers::default();

        for second in 0..END {
            let is_down = outage.contains(&second) && mutant != Some(Mutant::IgnoreOutage);
            let has_joined = second >= joins_at || mutant == Some(Mutant::JoinsAtOnce);
            let time = start + Duration::from_secs(second);
            if let Some(outcome) = timers.observe(is_down.then_some(LEADER), has_joined, time) {
                return (second, outcome);
            }
        }
        unreachable!("the watch ends");
    }
}
