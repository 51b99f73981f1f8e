//! Runs lifecycle scenarios on clusters whose agents have drivers. In each phase a member joins, fails or loses its
//! data while other faults occur. An operator then follows the agents' advice, after which every live host must be a
//! voter and hold all acknowledged writes.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    path::Path,
    process::{Child, Command, Stdio},
    sync::mpsc::{self, SyncSender},
    time::Duration,
};

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};
use serde_json::Value;

use crate::{
    background_threads::{BackgroundThreads, Pace},
    fault_schedule::{
        AgentMode, FaultSchedule, FaultTarget, NemesisFault, ScheduledFault, random_fault,
    },
    history::{HistoryEvent, poll_agent},
    host::{NemesisHost, agent_binary},
    http::{request_agent, request_etcd},
    run::NemesisRun,
    support::wait::now,
    writes::{self, AcknowledgedWrite},
};

const FOUNDERS: usize = 3;
const HOSTS: usize = 7;
const PHASES: usize = 3;
/// Milliseconds of a phase in which faults begin, and the longest fault: agents only replace a voter that is gone for
/// longer.
const ACTIVE_MS: u64 = 5_000;
const MAX_FAULT_MS: u64 = 4_000;
/// The non-destructive kinds of fault: partitions, restarts, pauses and packet loss.
const NON_DESTRUCTIVE_FAULTS: [u8; 5] = [0, 1, 2, 3, 11];
/// Timeout for a cluster to recover once faults stop: a dead member is replaced after twelve seconds, and new members
/// join one at a time.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(75);

/// A lifecycle scenario, generated from a random seed.
#[derive(Debug)]
pub(crate) struct LifecycleScenario {
    /// The hosts; those after the founders come later.
    schedule: FaultSchedule,
    phases: Vec<LifecyclePhase>,
}

#[derive(Debug)]
struct LifecyclePhase {
    change: LifecycleChange,
    steps: Vec<ScheduledFault>,
}

/// A membership change. The affected host is chosen when it happens.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LifecycleChange {
    /// This many new hosts start at once.
    Join(usize),
    /// A server's disk is lost while its host stays up.
    LoseDisk,
    /// A host fails permanently, and a new one either takes its name and address or joins with its own.
    Die { is_reborn: bool },
    /// A host's disks are restored from an earlier backup.
    Restore,
    /// All hosts but one fail at once, and return with empty disks.
    LoseMajority,
}

impl LifecycleScenario {
    pub(crate) fn from_seed(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut chapters: Vec<LifecyclePhase> = (0..PHASES)
            .map(|_| LifecyclePhase::random(&mut rng))
            .collect();
        chapters.insert(
            0,
            LifecyclePhase {
                change: LifecycleChange::Join(0),
                steps: vec![],
            },
        );
        let starts = (0..HOSTS).map(|_| rng.random_range(0..1_000)).collect();
        let program = FaultSchedule {
            hosts: HOSTS,
            expect: FOUNDERS,
            keyed: true,
            mode: AgentMode::Assisted,
            starts,
            steps: vec![],
            seed,
        };
        Self {
            schedule: program,
            phases: chapters,
        }
    }
}

impl LifecyclePhase {
    fn random(rng: &mut StdRng) -> Self {
        let changes = [
            LifecycleChange::Join(1),
            LifecycleChange::Join(2),
            LifecycleChange::LoseDisk,
            LifecycleChange::Die { is_reborn: true },
            LifecycleChange::Die { is_reborn: false },
            LifecycleChange::Restore,
            LifecycleChange::LoseMajority,
        ];
        let change = *changes.choose(rng).unwrap();
        // An operator only abandons a lost majority when no other fault is active, not while it may return.
        let faults = if change == LifecycleChange::LoseMajority {
            0
        } else {
            rng.random_range(0..4)
        };
        let mut steps: Vec<ScheduledFault> = (0..faults)
            .map(|_| {
                let (at_ms, for_ms) = (
                    rng.random_range(0..ACTIVE_MS),
                    rng.random_range(300..MAX_FAULT_MS),
                );
                ScheduledFault {
                    at_ms,
                    for_ms,
                    fault: random_fault(
                        *NON_DESTRUCTIVE_FAULTS.choose(rng).unwrap(),
                        HOSTS,
                        FOUNDERS,
                        rng,
                    ),
                }
            })
            .collect();
        steps.sort_by_key(|step| step.at_ms);
        Self { change, steps }
    }
}

impl fmt::Display for LifecycleScenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "lifecycle scenario {}:", self.schedule.seed)?;
        for LifecyclePhase { change, steps } in &self.phases {
            writeln!(f, "  {change:?}")?;
            for ScheduledFault {
                at_ms,
                for_ms,
                fault,
            } in steps
            {
                writeln!(f, "    {at_ms:>6} ms, for {for_ms:>4} ms: {fault:?}")?;
            }
        }
        Ok(())
    }
}

/// Runs a scenario in its own directory; on failure, prints the violations and the history.
pub(crate) fn run_scenario(scenario: &LifecycleScenario, place: &Path) {
    print!("{scenario}");
    let (events, incoming) = mpsc::sync_channel(10_000);
    let mut run = NemesisRun::new(&scenario.schedule, place, incoming);
    run.nodes[FOUNDERS..]
        .iter_mut()
        .for_each(|node| node.hold(FaultTarget::Both));
    let rng = StdRng::seed_from_u64(scenario.schedule.seed);
    let mut cluster = LifecycleCluster {
        run,
        live_hosts: (0..FOUNDERS).collect(),
        writes: vec![],
        running_command: None,
        commands: 0,
        rng,
    };
    let mut findings = Vec::new();
    for phase in &scenario.phases {
        findings = cluster.run_phase(phase, &events);
        if !findings.is_empty() {
            break;
        }
    }
    let LifecycleCluster {
        run,
        writes,
        commands,
        ..
    } = cluster;
    run.finish(
        scenario,
        &format!("{commands} commands"),
        writes.len(),
        findings,
    );
}

/// A cluster and its operator.
struct LifecycleCluster<'a> {
    run: NemesisRun<'a>,
    live_hosts: BTreeSet<usize>,
    /// All acknowledged writes that must still exist.
    writes: Vec<AcknowledgedWrite>,
    /// The command that the operator waits for.
    running_command: Option<(usize, Child)>,
    commands: usize,
    rng: StdRng,
}

impl LifecycleCluster<'_> {
    /// Runs one phase, and returns the violations at its end.
    fn run_phase(
        &mut self,
        phase: &LifecyclePhase,
        events: &SyncSender<HistoryEvent>,
    ) -> Vec<String> {
        let threads = BackgroundThreads::start(&self.run, events, Pace::FAST);
        self.run.note(
            0,
            format!("{:?}, with live hosts {:?}", phase.change, self.live_hosts),
        );
        let back = self.apply_change(phase.change);
        self.run.execute_steps(&phase.steps, self.run.at());
        back.into_iter().for_each(|host| self.set_up(host));
        let mut wrong = self.repair();
        let writes = threads.stop();
        self.run.supervise();
        // Writes held only by the abandoned majority are lost.
        if phase.change == LifecycleChange::LoseMajority {
            writes::carry_over(&mut self.writes, u64::MAX, &self.live_hosts);
        } else {
            self.writes.extend(writes);
        }
        if wrong.is_empty() {
            wrong = self.check_writes();
        }
        wrong
    }

    /// Applies a membership change; returns the hosts that will return with empty disks.
    fn apply_change(&mut self, change: LifecycleChange) -> BTreeSet<usize> {
        let living: Vec<usize> = self.live_hosts.iter().copied().collect();
        let one = *living.choose(&mut self.rng).unwrap();
        match change {
            LifecycleChange::Join(count) => self.join(count),
            LifecycleChange::LoseDisk => {
                let wipe = NemesisFault::Wipe {
                    host: one,
                    part: FaultTarget::Server,
                };
                self.run.execute_steps(
                    &[ScheduledFault {
                        at_ms: 0,
                        for_ms: 500,
                        fault: wipe,
                    }],
                    self.run.at(),
                );
            }
            LifecycleChange::Restore => {
                let part = if self.rng.random() {
                    FaultTarget::Server
                } else {
                    FaultTarget::Both
                };
                let rollback = NemesisFault::Rollback { host: one, part };
                self.run.execute_steps(
                    &[ScheduledFault {
                        at_ms: 0,
                        for_ms: 5_000,
                        fault: rollback,
                    }],
                    self.run.at(),
                );
            }
            LifecycleChange::Die { is_reborn } => {
                self.kill_permanently(one);
                if is_reborn {
                    return BTreeSet::from([one]);
                }
                self.live_hosts.remove(&one);
                self.join(1);
            }
            LifecycleChange::LoseMajority => {
                let applied = |host: &usize| {
                    let answer =
                        request_agent(&self.run.nodes[*host].socket(), "GET", "/v1/self", "");
                    answer.map_or(0, |(_, it)| {
                        it["driver"]["applied_index"].as_u64().unwrap_or(0)
                    })
                };
                let kept = living.iter().copied().max_by_key(applied).unwrap();
                let others: BTreeSet<usize> =
                    living.into_iter().filter(|host| *host != kept).collect();
                others.iter().for_each(|host| self.kill_permanently(*host));
                self.recover(kept);
                return others;
            }
        }
        BTreeSet::new()
    }

    /// Starts up to `count` new hosts, as far as unused ones remain.
    fn join(&mut self, count: usize) {
        let new: Vec<usize> = (0..HOSTS)
            .filter(|host| !self.live_hosts.contains(host))
            .take(count)
            .collect();
        new.into_iter().for_each(|host| self.set_up(host));
    }

    /// Starts a new host with this index and empty disks.
    fn set_up(&mut self, host: usize) {
        let node = &mut self.run.nodes[host];
        node.disks.wipe(FaultTarget::Agent);
        node.disks.wipe(FaultTarget::Server);
        node.release(FaultTarget::Both);
        self.live_hosts.insert(host);
        self.run.note(host, "a new host");
    }

    fn kill_permanently(&mut self, host: usize) {
        self.run.nodes[host].hold(FaultTarget::Both);
        self.run.nodes[host].kill(FaultTarget::Both);
        self.run.note(host, "fails permanently");
    }

    /// Recovers the cluster from one host and abandons the others, as the etcd documentation describes.
    fn recover(&mut self, kept: usize) {
        let node = format!("h{kept}");
        let words = [
            "voters",
            "recover",
            "--keep",
            &node,
            "--yes",
            "--timeout",
            "1s",
            "--i-will-lose-data",
        ];
        let begin = now();
        while begin.elapsed() < RECOVERY_TIMEOUT {
            self.run.wait_until(self.run.at() + 300);
            let output = self.command(kept, &words).output().unwrap();
            self.run.note(kept, format!("voters recover: {output:?}"));
            if matches!(output.status.code(), Some(0 | 3)) {
                break;
            }
        }
        self.commands += 1;
        self.run.nodes[kept].kill(FaultTarget::Server);
    }

    /// Builds a CLI command that talks to this host's agent.
    fn command(&self, host: usize, words: &[&str]) -> Command {
        let mut command = Command::new(agent_binary());
        command
            .args(words)
            .arg("--http")
            .arg(format!("unix:{}", self.run.nodes[host].socket().display()));
        command.stdin(Stdio::null());
        command
    }

    /// Follows the agents' advice until all live hosts are voters; returns the problems that remain at the timeout.
    fn repair(&mut self) -> Vec<String> {
        let begin = now();
        loop {
            self.run.wait_until(self.run.at() + 300);
            let wrong = self.check_voters();
            if wrong.is_empty() || begin.elapsed() > RECOVERY_TIMEOUT {
                return wrong;
            }
            self.run_next_repair();
        }
    }

    /// Runs at most one repair command at a time, as a single operator would.
    fn run_next_repair(&mut self) {
        if let Some((host, child)) = &mut self.running_command {
            let Some(status) = child.try_wait().unwrap() else {
                return;
            };
            let host = *host;
            self.running_command = None;
            self.run.note(host, format!("the command exited: {status}"));
        }
        for host in self.live_hosts.clone() {
            let Ok(polled) = poll_agent(&self.run.nodes[host].socket()) else {
                continue;
            };
            if polled.has_reason("server_state_lost") {
                let node = format!("h{host}");
                let other = *self
                    .live_hosts
                    .iter()
                    .find(|other| **other != host)
                    .unwrap();
                let words = ["voters", "replace", &node, "--yes", "--timeout", "30s"];
                let child = self
                    .command(other, &words)
                    .stdout(Stdio::null())
                    .spawn()
                    .unwrap();
                self.run
                    .note(host, format!("voters replace {node}, run on host {other}"));
                self.running_command = Some((host, child));
                self.commands += 1;
                return;
            }
            // Only etcd itself can detect a backup that is newer than the last log index that the agents know.
            let is_behind = self.run.nodes[host]
                .server_log()
                .contains(") is out of range [lastIndex(");
            if is_behind {
                self.run.nodes[host].wipe_server();
                self.run.note(host, "its data directory is emptied");
                self.commands += 1;
            }
        }
    }

    /// Checks that every live host reports exactly the live hosts as voters.
    fn check_voters(&self) -> Vec<String> {
        let wanted: BTreeMap<String, bool> = self
            .live_hosts
            .iter()
            .map(|host| (format!("h{host}"), true))
            .collect();
        let wrong = |host: &usize| {
            let polled = match poll_agent(&self.run.nodes[*host].socket()) {
                Ok(polled) => polled,
                Err(error) => return Some(format!("host {host} does not answer: {error}")),
            };
            if polled.decision != "resume" || !polled.reasons.is_empty() || !polled.quorum.has {
                return Some(format!(
                    "host {host} has the decision {} {:?}",
                    polled.decision, polled.reasons
                ));
            }
            let listed = request_etcd(
                NemesisHost::client_addr(*host),
                "/v3/cluster/member/list",
                "{}",
            );
            let listed = match listed {
                Ok((200, answer)) => answer["members"].as_array().cloned().unwrap_or_default(),
                other => return Some(format!("the etcd of host {host} returned {other:?}")),
            };
            let votes = |member: &Value| {
                (
                    member["name"].as_str().unwrap_or_default().to_owned(),
                    member["isLearner"] != true,
                )
            };
            let listed: BTreeMap<String, bool> = listed.iter().map(votes).collect();
            (listed != wanted)
                .then(|| format!("host {host} lists the voters {listed:?}, expected {wanted:?}"))
        };
        self.live_hosts.iter().filter_map(wrong).collect()
    }

    /// Checks that every server has all acknowledged writes.
    fn check_writes(&mut self) -> Vec<String> {
        let mut findings = Vec::new();
        for host in self.live_hosts.clone() {
            let begin = now();
            let mut read = writes::read(host);
            // A server may refuse reads just after a leader change.
            while read.is_err() && begin.elapsed() < Duration::from_secs(10) {
                self.run.wait_until(self.run.at() + 200);
                read = writes::read(host);
            }
            match read {
                Ok((cluster, keys)) => {
                    findings.extend(writes::find_lost(host, &self.writes, &cluster, &keys))
                }
                Err(error) => {
                    findings.push(format!("the etcd of host {host} does not answer: {error}"))
                }
            }
        }
        findings
    }
}
