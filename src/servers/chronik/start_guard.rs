//! The checks of `exec` before it starts Chronik.

use std::{
    collections::BTreeMap,
    ffi::{OsStr, OsString},
    fs,
    io::{self, Read as _},
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, Instant},
};

use chronik_core::shared_state::server_start::CopyDoubt;
use chronik_os::clock::now;
use chronik_rules::launch::{
    Obstacle,
    ObstacleKind::{Delayed, Refused},
};
use futures_util::{
    FutureExt as _,
    future::{BoxFuture, OptionFuture, join, join_all},
};
use tokio::sync::watch;

use super::{
    admin_api::{AdminApi, Partition, STATUS_TIMEOUT, Status},
    copy_check::CopyCheck,
    data_format::{self, Stored},
    failover::{self, FAILOVER_TIME, FAILOVER_VARIABLE},
    first_copy::{self, FirstCopy, Stage},
    first_start::FirstStart,
    join_wait::JoinWait,
    moved_server::{self, Outcome},
    replacement_settings,
    server_watch::ServerWatch,
    versions::{ClusterRules, Version},
};
use crate::{
    capabilities::{ServerFacts, ServerStart, StartGuard, StartStep, StartVeto},
    default_endpoints::chronik::RAFT,
    driver::PROBE_TIMEOUT,
    launch::{
        data_dir::{FIRST_COPY_FILE, find_dir_setting},
        wrapped_command::ServerCommandLine,
    },
    subprocess,
};

const VERSION_TIMEOUT: Duration = Duration::from_secs(20);
/// Enough for the version, and for any wrapper script.
const MAX_TEXT_BYTES: usize = 64 << 10;
/// How long an obstacle stands before it is checked again, which lists the partitions of every voter.
const RECHECK_INTERVAL: Duration = Duration::from_secs(2);
const ALREADY_RUNNING: &str =
    "Chronik already runs on this host: stop this `exec`, or the one that has started it";

#[derive(Debug)]
pub(super) struct ChronikStartGuard {
    api: AdminApi,
    /// The server has not run since this time.
    created: Instant,
    join_wait: watch::Sender<Option<JoinWait>>,
    /// The last veto, and the time at which it is checked again.
    veto: watch::Sender<Option<(StartVeto, Instant)>>,
    /// Why the running server must stop.
    objection: watch::Sender<Option<String>>,
    facts: watch::Sender<ServerFacts>,
}

/// Another voter's response.
#[derive(Debug)]
struct Peer {
    id: u16,
    version: Option<Version>,
    list: PeerList,
}

#[derive(Debug)]
enum PeerList {
    Listed(Status),
    /// The voter is running, but the request failed, for example because it has another API key.
    Withheld(String),
    /// The voter has no address, or nothing at its address has identified itself as that voter.
    Absent(String),
    /// The start does not depend on it.
    NotAsked,
}

impl ChronikStartGuard {
    pub(super) fn new(api: AdminApi) -> Self {
        Self {
            api,
            created: now(),
            join_wait: watch::Sender::default(),
            veto: watch::Sender::default(),
            objection: watch::Sender::default(),
            facts: watch::Sender::default(),
        }
    }

    /// Decides whether the server may start, without using the cached veto.
    ///
    /// Returns the step that watches it. An obstacle means that
    /// its version does not fit the data or the other servers, or that it must wait. A joining server is one
    /// without data, in a cluster that it did not found.
    async fn check_now(
        &self,
        start: &ServerStart<'_>,
    ) -> Result<Option<Box<dyn StartStep>>, StartVeto> {
        // Chronik opens its files before its ports, and does not lock them.
        if self.api.health(PROBE_TIMEOUT).await.is_ok() {
            return Err(Delayed.because(ALREADY_RUNNING).into());
        }

        let dir = data_dir(start.dir, start.outputs, start.set);
        let launch = command_line(start.command, start.env);
        let installed = installed_version(&launch).await;
        let stored = Stored::read(&dir, start.set).map_err(|why| Refused.because(why))?;

        let new_address = own_address(start).filter(|address| {
            stored != Stored::Nothing && moved_server::has_moved(start.outputs, address)
        });
        let stage = Stage::read(&start.dir.join(FIRST_COPY_FILE), start.is_joining);
        // A server whose first copy is unconfirmed needs the lists to see whether the others have a leader.
        let needs_lists = stage.is_some() || new_address.is_some();
        let others = self.other_voters(start);
        let peers = if start.is_first {
            Vec::new()
        } else {
            let queries = others
                .iter()
                .map(|(id, api)| query_peer(*id, api.as_ref(), needs_lists));
            join_all(queries).await
        };

        let versions = Vec::from_iter(peers.iter().filter_map(|peer| peer.version));
        data_format::check(installed, stored, &versions).map_err(|why| Refused.because(why))?;

        // A joining or moved server may have to wait, until it leads no partition.
        if start.is_joining {
            require_list(&peers).map_err(|why| Delayed.because(why))?;
        }
        if let Some(address) = new_address {
            check_moved_server(start, address, &peers)?;
        }
        self.await_failover(start, &peers, failover_time(&launch))?;
        let first_copy = match stage {
            Some(stage) => Some(self.guard_first_copy(start, stage, &peers)?),
            None => None,
        };

        self.facts.send_replace(ServerFacts {
            is_joining: stage == Some(Stage::Joining),
            copy_doubt: Some(CopyDoubt::Uncompared),
            ..ServerFacts::default()
        });
        let copy = CopyCheck {
            me: start.me,
            local: self.api.clone(),
            voters: start.voters.clone(),
            dir,
        };
        let facts = self.facts.clone();
        Ok(Some(Box::new(WatchedStart {
            first_copy,
            watch: ServerWatch { copy, facts },
        })))
    }

    fn other_voters(&self, start: &ServerStart<'_>) -> BTreeMap<u16, Option<AdminApi>> {
        let others = start.voters.iter().filter(|(id, _)| **id != start.me);
        others
            .map(|(id, endpoints)| (*id, self.api.peer_at(endpoints)))
            .collect()
    }

    /// Returns the step that takes a new server through its next `stage`. If `--auto-replace` applies, it starts only
    /// beside both others.
    fn guard_first_copy(
        &self,
        start: &ServerStart<'_>,
        stage: Stage,
        peers: &[Peer],
    ) -> Result<Box<dyn StartStep>, Obstacle> {
        let is_guarded = start.has_auto_replace && peers.len() == 2;
        if is_guarded {
            self.await_survivors(start, stage, peers)?;
        }

        let marker = start.dir.join(FIRST_COPY_FILE);
        let is_done = match stage {
            // In a cluster of two, the restart would suspend the quorum.
            Stage::Joining => peers.len() < 2,
            Stage::JustJoined | Stage::Copying => !is_guarded,
            Stage::Measured => true,
        };
        if is_done {
            return Ok(Box::new(RemoveMarker(marker)));
        }

        let others = self.other_voters(start).into_iter();
        Ok(Box::new(FirstCopy {
            start: FirstStart {
                me: start.me,
                raft_addr: own_address(start).map(str::to_owned),
                local: self.api.clone(),
                objection: self.objection.clone(),
            },
            stage,
            peers: others.filter_map(|(id, api)| Some((id, api?))).collect(),
            marker,
        }))
    }

    /// Holds a new server back until both others have a leader without it.
    fn await_survivors(
        &self,
        start: &ServerStart<'_>,
        stage: Stage,
        peers: &[Peer],
    ) -> Result<(), Obstacle> {
        // A lone survivor has no leader either, so an absent server is named first.
        let absent = peers
            .iter()
            .find(|peer| matches!(peer.list, PeerList::Absent(_)));
        let leaderless = peers
            .iter()
            .find(|peer| peer.status_with_leader().is_none());
        if let Some(peer) = absent.or(leaderless) {
            return Err(Delayed.because(first_copy::danger(peer.id)));
        }

        let has_run = !start.is_joining && stage != Stage::JustJoined;
        if has_run && now() < self.created + first_copy::PAUSE {
            return Err(Delayed.because(first_copy::PAUSING));
        }
        Ok(())
    }

    /// Holds back an empty server that could become the leader of a partition, whose followers would then truncate
    /// their logs. A server that is not joining, or has no peers, is never held back.
    fn await_failover(
        &self,
        start: &ServerStart<'_>,
        peers: &[Peer],
        failover_time: Duration,
    ) -> Result<(), Obstacle> {
        if !start.is_joining || peers.is_empty() {
            return Ok(());
        }

        let lists_with_leader: BTreeMap<u16, &Status> = peers
            .iter()
            .filter_map(|peer| Some((peer.id, peer.status_with_leader()?)))
            .collect();
        let are_all_running = lists_with_leader.len() == peers.len();

        // The wait is taken out of its cell, updated, and put back.
        let previous_wait = self.join_wait.send_replace(None);
        let mut wait = previous_wait.unwrap_or_else(|| JoinWait::new(failover_time, now()));
        wait.may_give_up = !start.has_auto_replace;
        let reason = match lists_with_leader.values().next() {
            Some(status) => {
                // Any list from a server with a Raft leader names the partitions, but only a partition's leader knows
                // its in-sync replicas. `obstacle` waits for Chronik to reassign the partitions, and for those that
                // this server leads to fail over. It gives up on the failover once all others have run for a timeout.
                let partitions = with_leaders_in_sync(status, &lists_with_leader);
                wait.obstacle(start.me, &partitions, are_all_running, now())
            }
            None => {
                // Nothing fails over without a Raft leader, so the timeout for the failover starts again.
                wait.interrupt();
                Some("the other servers have no leader: start a majority of them".to_owned())
            }
        };
        self.join_wait.send_replace(Some(wait));

        match reason {
            Some(reason) => Err(Delayed.because(reason)),
            None => Ok(()),
        }
    }
}

impl StartGuard for ChronikStartGuard {
    /// Runs `check_now`, unless a recent check has vetoed the start. That veto is returned again for
    /// `RECHECK_INTERVAL`, or for as long as the check took if that is longer.
    fn check<'a>(
        &'a self,
        start: &'a ServerStart<'a>,
    ) -> BoxFuture<'a, Result<Option<Box<dyn StartStep>>, StartVeto>> {
        Box::pin(async move {
            let last = self.veto.borrow().clone();
            if let Some((veto, due)) = last
                && now() < due
            {
                return Err(veto);
            }

            let began = now();
            let result = self.check_now(start).await;
            let pause = RECHECK_INTERVAL.max(now() - began);

            let cached = match &result {
                Ok(_) => None,
                Err(veto) => Some((veto.clone(), now() + pause)),
            };
            self.veto.send_replace(cached);
            result
        })
    }

    fn unsupported_server(&self) -> BoxFuture<'_, Option<String>> {
        Box::pin(async {
            let version = self.api.version(PROBE_TIMEOUT).await.ok()?;
            Version::parse(&version)?.unsupported()
        })
    }

    fn objection(&self) -> BoxFuture<'_, String> {
        Box::pin(async {
            let mut changes = self.objection.subscribe();
            changes.wait_for(Option::is_some).await.ok();
            self.objection.borrow().clone().unwrap_or_default()
        })
    }

    fn facts(&self) -> ServerFacts {
        self.facts.borrow().clone()
    }

    /// After SIGTERM, Chronik deletes its log while it still serves and copies, which loses acknowledged messages. A
    /// container's client cannot pass SIGKILL on, so its server would keep running.
    fn is_stopped_by_kill(&self, command: &[OsString]) -> bool {
        !command_line(command, &[]).is_in_container()
    }

    fn has_replacement_settings(&self, command: &Command, outputs: &[PathBuf]) -> bool {
        replacement_settings::are_set(command, outputs)
    }
}

/// Runs the watch beside the server, and any stage of its first copy.
struct WatchedStart {
    first_copy: Option<Box<dyn StartStep>>,
    watch: ServerWatch,
}

impl StartStep for WatchedStart {
    fn configure(&self, command: &mut Command) {
        if let Some(step) = &self.first_copy {
            step.configure(command);
        }
    }

    fn run(self: Box<Self>) -> io::Result<BoxFuture<'static, ()>> {
        let first_copy = OptionFuture::from(self.first_copy.map(StartStep::run).transpose()?);
        Ok(Box::pin(join(first_copy, self.watch.run()).map(drop)))
    }
}

/// Removes any marker of a first copy that is no longer watched.
struct RemoveMarker(PathBuf);

impl StartStep for RemoveMarker {
    fn run(self: Box<Self>) -> io::Result<BoxFuture<'static, ()>> {
        fs::remove_file(&self.0).ok();
        Ok(Box::pin(std::future::ready(())))
    }
}

impl Peer {
    fn status_with_leader(&self) -> Option<&Status> {
        let PeerList::Listed(status) = &self.list else {
            return None;
        };
        status.leader_id.is_some().then_some(status)
    }
}

/// Returns the local server's Raft address.
fn own_address<'a>(start: &'a ServerStart<'_>) -> Option<&'a str> {
    let (_, address) = RAFT.of(start.voters.get(&start.me)?)?;
    Some(address)
}

/// Applies the rule of [`moved_server`] to a server that is now at `address`, if both other voters have a leader and
/// expect it elsewhere. In any other case, they may need this server for their quorum.
fn check_moved_server(
    start: &ServerStart<'_>,
    address: &str,
    peers: &[Peer],
) -> Result<(), StartVeto> {
    let [first, second] = peers else {
        return Ok(());
    };
    let mut lists = BTreeMap::new();
    for peer in peers {
        let Some(status) = peer.status_with_leader() else {
            return Ok(());
        };
        if status.address_of(start.me).is_none_or(|it| it == address) {
            return Ok(());
        }
        lists.insert(peer.id, status);
    }

    let is_version_known = |peer: &Peer| {
        peer.version.is_some_and(|version| {
            ClusterRules::of(&[&version.to_string()]).allows_automatic_changes()
        })
    };
    let may_replace = start.has_auto_replace && peers.iter().all(is_version_known);
    let partitions = with_leaders_in_sync(lists[&first.id], &lists);

    match moved_server::decide(start.me, [first.id, second.id], &partitions, may_replace) {
        Outcome::Start => Ok(()),
        Outcome::Wait(reason) => Err(Delayed.because(reason).into()),
        Outcome::Replace => Err(StartVeto::Stranded(format!(
            "the other servers cannot reach this one at {address}, and both have every partition in \
             sync"
        ))),
    }
}

/// Returns the partitions in `status`, each with the in-sync replicas that its leader lists, or with none.
fn with_leaders_in_sync(status: &Status, lists: &BTreeMap<u16, &Status>) -> Vec<Partition> {
    let mut partitions = status.partitions.clone();
    for partition in &mut partitions {
        let row = partition
            .leader
            .and_then(|leader| lists.get(&leader)?.led_row(partition));
        partition.isr = row.map(|row| row.isr.clone()).unwrap_or_default();
    }
    partitions
}

/// Asks voter `id` for its version and, if `needs_list`, for its partitions.
async fn query_peer(id: u16, peer: Option<&AdminApi>, needs_list: bool) -> Peer {
    let absent = |error: String| Peer {
        id,
        version: None,
        list: PeerList::Absent(error),
    };
    let Some(peer) = peer else {
        return absent(format!("node {id} has no address"));
    };
    // `identify` checks the peer's node id, and only then returns an API that sends the key, which the list needs.
    let api = match peer.identify(id).await {
        Ok(api) => api,
        Err(error) => return absent(error.to_string()),
    };

    let version = peer
        .version(PROBE_TIMEOUT)
        .await
        .ok()
        .and_then(|text| Version::parse(&text));
    if !needs_list {
        return Peer {
            id,
            version,
            list: PeerList::NotAsked,
        };
    }
    let list = match api.status(STATUS_TIMEOUT).await {
        Ok(status) => PeerList::Listed(status),
        Err(error) => PeerList::Withheld(error.to_string()),
    };
    Peer { id, version, list }
}

/// Succeeds if a peer has listed the partitions, or there is none. Otherwise says why a joining server must wait.
fn require_list(peers: &[Peer]) -> Result<(), String> {
    let mut withheld = Vec::new();
    let mut absent = Vec::new();
    for peer in peers {
        match &peer.list {
            PeerList::Listed(_) | PeerList::NotAsked => return Ok(()),
            PeerList::Withheld(error) => withheld.push(error.as_str()),
            PeerList::Absent(error) => absent.push(error.as_str()),
        }
    }

    if peers.is_empty() {
        return Ok(());
    }

    let fix = if withheld.is_empty() {
        "start a voter, and make its API port reachable from this host"
    } else {
        "give this host the same admin API key as the running servers, or see in their logs why \
         they fail"
    };
    let errors = if withheld.is_empty() {
        absent
    } else {
        withheld
    };
    Err(format!(
        "this empty server would delete the messages of a partition that it leads, and no voter \
         lists the partitions: {fix} ({})",
        errors.join("; ")
    ))
}

/// Returns Chronik's data directory, which may be below the one that `exec` was given.
///
/// `attested` is the directory that `exec` was given, and is the default. A different `--set data_dir` takes
/// precedence, and then the `data_dir` in one of the generated files, `outputs`.
fn data_dir(attested: &Path, outputs: &[PathBuf], set: &[(String, String)]) -> PathBuf {
    let given = find_dir_setting(&[], set, "data_dir").filter(|dir| dir != attested);
    let configured = outputs.iter().find_map(|file| {
        let table: toml::Table = fs::read_to_string(file).ok()?.parse().ok()?;
        Some(PathBuf::from(table.get("data_dir")?.as_str()?))
    });

    // The file may be from a time when the volume was mounted elsewhere.
    let configured = configured.filter(|dir| dir.starts_with(attested));
    given.or(configured).unwrap_or_else(|| attested.to_owned())
}

/// Returns the server's command with its environment. `given` holds the variables from `--env`.
fn command_line(command: &[OsString], given: &[(String, String)]) -> ServerCommandLine {
    let mut launch = ServerCommandLine {
        argv: command.to_vec(),
        env: std::env::vars_os().collect(),
        programs: &["chronik-server*"],
    };
    for (name, value) in given {
        launch.env.insert(name.into(), value.into());
    }
    // A wrapper can set variables too, as in `env NAME=VALUE chronik-server`.
    for word in launch.wrapper() {
        if let Some((name, value)) = word.split_once('=')
            && !name.starts_with('-')
        {
            launch.env.insert(name.into(), value.into());
        }
    }
    launch
}

/// Returns the failover time that the other servers are assumed to have: the user's, if that is longer than the default.
fn failover_time(launch: &ServerCommandLine) -> Duration {
    let value = launch.env.get(OsStr::new(FAILOVER_VARIABLE));
    let chosen = value.and_then(|value| failover::parse(value));
    chosen.unwrap_or_default().max(FAILOVER_TIME)
}

/// Runs `chronik-server --version`. Returns `None` if a container or a script hides the program, or if it fails or
/// prints no version.
async fn installed_version(launch: &ServerCommandLine) -> Option<Version> {
    if launch.is_in_container() {
        return None;
    }
    let program = launch.executable()?;
    // A script that drops its arguments would start the server.
    if !receives_arguments(&program).ok()? {
        return None;
    }

    let mut command = tokio::process::Command::new(program);
    command
        .arg("--version")
        .envs(&launch.env)
        .env_remove("NOTIFY_SOCKET");
    let output = subprocess::run(command, &[], VERSION_TIMEOUT, MAX_TEXT_BYTES)
        .await
        .ok()?;
    String::from_utf8_lossy(&output)
        .split_whitespace()
        .find_map(Version::parse)
}

/// Returns true if `program` is a binary, or a script that forwards its arguments.
fn receives_arguments(program: &Path) -> io::Result<bool> {
    let mut head = Vec::new();
    fs::File::open(program)?
        .take(MAX_TEXT_BYTES as u64)
        .read_to_end(&mut head)?;

    let is_binary = head.starts_with(b"\x7fELF");
    let script = String::from_utf8_lossy(&head);
    let forwards_arguments = ["$@", "${@}", "$*", "${*}"]
        .iter()
        .any(|mark| script.contains(mark));
    Ok(is_binary || forwards_arguments)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn joining_server_waits_for_a_list_of_the_partitions() {
        let listed: fn() -> PeerList = || {
            PeerList::Listed(Status {
                nodes: Vec::new(),
                leader_id: None,
                partitions: Vec::new(),
            })
        };
        let withheld: fn() -> PeerList = || PeerList::Withheld(String::new());
        let absent: fn() -> PeerList = || PeerList::Absent(String::new());

        for (others, starts) in [
            ([listed, withheld], true),
            ([withheld, withheld], false),
            ([withheld, absent], false),
            ([absent, absent], false),
        ] {
            let peers = others.map(|list| Peer {
                id: 0,
                version: None,
                list: list(),
            });
            assert_eq!(require_list(&peers).is_ok(), starts, "{peers:?}");
        }
    }
}
