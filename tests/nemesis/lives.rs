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
    awaiting::now,
    history::{Event, look},
    http::{ask_agent, ask_etcd},
    node::{AGENT, Node},
    program::{Fault, Part, Program, Step, fault},
    run::Run,
    threads::Threads,
    writes::{self, Write},
};

const FOUNDERS: usize = 3;
const HOSTS: usize = 7;
const CHAPTERS: usize = 3;
/// Milliseconds of a phase in which faults begin, and the longest fault: agents only replace a voter that is gone for
/// longer.
const ACTIVE_MS: u64 = 5_000;
const LONGEST_MS: u64 = 4_000;
/// The non-destructive kinds of fault: partitions, restarts, pauses and packet loss.
const HARMLESS: [u8; 5] = [0, 1, 2, 3, 11];
/// Timeout for a cluster to recover once faults stop: a dead member is replaced after twelve seconds, and new members
/// join one at a time.
const REPAIRED: Duration = Duration::from_secs(75);

/// A lifecycle scenario, generated from a random seed.
#[derive(Debug)]
pub(crate) struct Life {
    /// The hosts; those after the founders come later.
    program: Program,
    chapters: Vec<Chapter>,
}

#[derive(Debug)]
struct Chapter {
    change: Change,
    steps: Vec<Step>,
}

/// A membership change. The affected host is chosen when it happens.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Change {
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

impl Life {
    pub(crate) fn of(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut chapters: Vec<Chapter> = (0..CHAPTERS).map(|_| Chapter::draw(&mut rng)).collect();
        chapters.insert(0, Chapter { change: Change::Join(0), steps: vec![] });
        let starts = (0..HOSTS).map(|_| rng.random_range(0..1_000)).collect();
        let program = Program {
            hosts: HOSTS,
            expect: FOUNDERS,
            keyed: true,
            has_drivers: true,
            starts,
            steps: vec![],
            seed,
        };
        Self { program, chapters }
    }
}

impl Chapter {
    fn draw(rng: &mut StdRng) -> Self {
        let changes = [
            Change::Join(1),
            Change::Join(2),
            Change::LoseDisk,
            Change::Die { is_reborn: true },
            Change::Die { is_reborn: false },
            Change::Restore,
            Change::LoseMajority,
        ];
        let change = *changes.choose(rng).unwrap();
        // An operator only abandons a lost majority when no other fault is active, not while it may return.
        let faults = if change == Change::LoseMajority { 0 } else { rng.random_range(0..4) };
        let mut steps: Vec<Step> = (0..faults)
            .map(|_| {
                let (at_ms, for_ms) = (rng.random_range(0..ACTIVE_MS), rng.random_range(300..LONGEST_MS));
                Step { at_ms, for_ms, fault: fault(*HARMLESS.choose(rng).unwrap(), HOSTS, FOUNDERS, rng) }
            })
            .collect();
        steps.sort_by_key(|step| step.at_ms);
        Self { change, steps }
    }
}

impl fmt::Display for Life {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "life {}:", self.program.seed)?;
        for Chapter { change, steps } in &self.chapters {
            writeln!(f, "  {change:?}")?;
            for Step { at_ms, for_ms, fault } in steps {
                writeln!(f, "    {at_ms:>6} ms, for {for_ms:>4} ms: {fault:?}")?;
            }
        }
        Ok(())
    }
}

/// Runs a scenario in its own directory; on failure, prints the violations and the history.
pub(crate) fn live(life: &Life, place: &Path) {
    print!("{life}");
    let (events, incoming) = mpsc::sync_channel(10_000);
    let mut run = Run::new(&life.program, place, incoming);
    run.nodes[FOUNDERS..].iter_mut().for_each(|node| node.hold(Part::Both));
    let rng = StdRng::seed_from_u64(life.program.seed);
    let mut cluster =
        Cluster { run, living: (0..FOUNDERS).collect(), writes: vec![], at_work: None, commands: 0, rng };
    let mut findings = Vec::new();
    for chapter in &life.chapters {
        findings = cluster.live_through(chapter, &events);
        if !findings.is_empty() {
            break;
        }
    }
    let Cluster { run, writes, commands, .. } = cluster;
    run.finish(life, &format!("{commands} commands"), writes.len(), findings);
}

/// A cluster and its operator.
struct Cluster<'a> {
    run: Run<'a>,
    living: BTreeSet<usize>,
    /// All acknowledged writes that must still exist.
    writes: Vec<Write>,
    /// The command that the operator waits for.
    at_work: Option<(usize, Child)>,
    commands: usize,
    rng: StdRng,
}

impl Cluster<'_> {
    /// Runs one phase, and returns the violations at its end.
    fn live_through(&mut self, chapter: &Chapter, events: &SyncSender<Event>) -> Vec<String> {
        let threads = Threads::start(&self.run, events);
        self.run.note(0, format!("{:?}, while {:?} live", chapter.change, self.living));
        let back = self.begin(chapter.change);
        self.run.carry_out(&chapter.steps, self.run.at());
        back.into_iter().for_each(|host| self.set_up(host));
        let mut wrong = self.repair();
        let writes = threads.stop();
        self.run.tend();
        // Writes held only by the abandoned majority are lost.
        if chapter.change != Change::LoseMajority {
            self.writes.extend(writes);
        }
        if wrong.is_empty() {
            wrong = self.judge_writes();
        }
        wrong
    }

    /// Applies a membership change; returns the hosts that will return with empty disks.
    fn begin(&mut self, change: Change) -> BTreeSet<usize> {
        let living: Vec<usize> = self.living.iter().copied().collect();
        let one = *living.choose(&mut self.rng).unwrap();
        match change {
            Change::Join(count) => self.join(count),
            Change::LoseDisk => {
                let wipe = Fault::Wipe { host: one, part: Part::Server };
                self.run.carry_out(&[Step { at_ms: 0, for_ms: 500, fault: wipe }], self.run.at());
            }
            Change::Restore => {
                let part = if self.rng.random() { Part::Server } else { Part::Both };
                let rollback = Fault::Rollback { host: one, part };
                self.run.carry_out(&[Step { at_ms: 0, for_ms: 5_000, fault: rollback }], self.run.at());
            }
            Change::Die { is_reborn } => {
                self.bury(one);
                if is_reborn {
                    return BTreeSet::from([one]);
                }
                self.living.remove(&one);
                self.join(1);
            }
            Change::LoseMajority => {
                let applied = |host: &usize| {
                    let answer = ask_agent(&self.run.nodes[*host].socket(), "GET", "/v1/self", "");
                    answer.map_or(0, |(_, it)| it["driver"]["applied_index"].as_u64().unwrap_or(0))
                };
                let kept = living.iter().copied().max_by_key(applied).unwrap();
                let others: BTreeSet<usize> = living.into_iter().filter(|host| *host != kept).collect();
                others.iter().for_each(|host| self.bury(*host));
                self.recover(kept);
                return others;
            }
        }
        BTreeSet::new()
    }

    /// Starts up to `count` new hosts, as far as unused ones remain.
    fn join(&mut self, count: usize) {
        let new: Vec<usize> = (0..HOSTS).filter(|host| !self.living.contains(host)).take(count).collect();
        new.into_iter().for_each(|host| self.set_up(host));
    }

    /// Starts a new host with this index and empty disks.
    fn set_up(&mut self, host: usize) {
        let node = &mut self.run.nodes[host];
        node.disks.wipe(Part::Agent);
        node.disks.wipe(Part::Server);
        node.release(Part::Both);
        self.living.insert(host);
        self.run.note(host, "a new host");
    }

    fn bury(&mut self, host: usize) {
        self.run.nodes[host].hold(Part::Both);
        self.run.nodes[host].kill(Part::Both);
        self.run.note(host, "dies for good");
    }

    /// Recovers the cluster from one host and abandons the others, as the etcd documentation describes.
    fn recover(&mut self, kept: usize) {
        let node = format!("h{kept}");
        let words = ["voters", "recover", "--keep", &node, "--yes", "--timeout", "1s", "--i-will-lose-data"];
        let begin = now();
        while begin.elapsed() < REPAIRED {
            self.run.wait_until(self.run.at() + 300);
            let said = self.command(kept, &words).output().unwrap();
            self.run.note(kept, format!("voters recover: {said:?}"));
            if matches!(said.status.code(), Some(0 | 3)) {
                break;
            }
        }
        self.commands += 1;
        self.run.nodes[kept].kill(Part::Server);
    }

    /// Builds a CLI command that talks to this host's agent.
    fn command(&self, host: usize, words: &[&str]) -> Command {
        let mut command = Command::new(AGENT);
        command.args(words).arg("--http").arg(format!("unix:{}", self.run.nodes[host].socket().display()));
        command.stdin(Stdio::null());
        command
    }

    /// Follows the agents' advice until all live hosts are voters; returns the problems that remain at the timeout.
    fn repair(&mut self) -> Vec<String> {
        let begin = now();
        loop {
            self.run.wait_until(self.run.at() + 300);
            let wrong = self.judge();
            if wrong.is_empty() || begin.elapsed() > REPAIRED {
                return wrong;
            }
            self.operate();
        }
    }

    /// Runs at most one repair command at a time, as a single operator would.
    fn operate(&mut self) {
        if let Some((host, child)) = &mut self.at_work {
            let Some(status) = child.try_wait().unwrap() else { return };
            let host = *host;
            self.at_work = None;
            self.run.note(host, format!("the command ended: {status}"));
        }
        for host in self.living.clone() {
            let Ok(said) = look(&self.run.nodes[host].socket()) else { continue };
            if said.has("server_state_lost") {
                let node = format!("h{host}");
                let other = *self.living.iter().find(|other| **other != host).unwrap();
                let words = ["voters", "replace", &node, "--yes", "--timeout", "30s"];
                let child = self.command(other, &words).stdout(Stdio::null()).spawn().unwrap();
                self.run.note(host, format!("voters replace {node}, said at host {other}"));
                self.at_work = Some((host, child));
                self.commands += 1;
                return;
            }
            // If the agent's state was also restored, only etcd itself can detect a very recent backup.
            let is_behind = self.run.nodes[host].server_log().contains("] is out of range [lastIndex(");
            if said.has("removed_voter") || said.has("server_state_old") || is_behind {
                self.run.nodes[host].forget_server();
                self.run.note(host, "its data directory is emptied");
                self.commands += 1;
            }
        }
    }

    /// Checks that every live host reports exactly the live hosts as voters.
    fn judge(&self) -> Vec<String> {
        let wanted: BTreeMap<String, bool> =
            self.living.iter().map(|host| (format!("h{host}"), true)).collect();
        let wrong = |host: &usize| {
            let said = match look(&self.run.nodes[*host].socket()) {
                Ok(said) => said,
                Err(error) => return Some(format!("host {host} does not answer: {error}")),
            };
            if said.decision != "resume" || !said.reasons.is_empty() || !said.quorum.has {
                return Some(format!("host {host} is told {} {:?}", said.decision, said.reasons));
            }
            let listed = ask_etcd(Node::clients(*host), "/v3/cluster/member/list", "{}");
            let listed = match listed {
                Ok((200, answer)) => answer["members"].as_array().cloned().unwrap_or_default(),
                other => return Some(format!("the etcd of host {host} says {other:?}")),
            };
            let votes = |member: &Value| {
                (member["name"].as_str().unwrap_or_default().to_owned(), member["isLearner"] != true)
            };
            let listed: BTreeMap<String, bool> = listed.iter().map(votes).collect();
            (listed != wanted).then(|| format!("{listed:?} vote by the word of host {host}, not {wanted:?}"))
        };
        self.living.iter().filter_map(wrong).collect()
    }

    /// Checks that every server has all acknowledged writes.
    fn judge_writes(&mut self) -> Vec<String> {
        let mut findings = Vec::new();
        for host in self.living.clone() {
            let begin = now();
            let mut read = writes::read(host);
            // A server may refuse reads just after a leader change.
            while read.is_err() && begin.elapsed() < Duration::from_secs(10) {
                self.run.wait_until(self.run.at() + 200);
                read = writes::read(host);
            }
            match read {
                Ok((cluster, keys)) => {
                    let lost: Vec<&Write> = self
                        .writes
                        .iter()
                        .filter(|write| write.cluster != cluster || !keys.contains(&write.key))
                        .collect();
                    if let Some(first) = lost.first() {
                        findings.push(format!(
                            "host {host} lacks {} of {} acknowledged writes, the first of them {first:?}",
                            lost.len(),
                            self.writes.len()
                        ));
                    }
                }
                Err(error) => findings.push(format!("the etcd of host {host} does not answer: {error}")),
            }
        }
        findings
    }
}
