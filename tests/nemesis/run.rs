//! Executes a fault program, repairs what it left behind, waits for the expected state, and checks the history.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt, fs,
    os::unix::fs::PermissionsExt as _,
    path::Path,
    sync::mpsc::{self, Receiver},
    time::{Duration, Instant},
};

use rand::{SeedableRng as _, rngs::StdRng};

use crate::{
    attacker::BridgeAttacker,
    background_threads::{BackgroundThreads, Pace},
    disks::{DiskFault, DiskFaultKind},
    fault_schedule::{FaultSchedule, FaultTarget, NemesisFault, ScheduledFault},
    history::{HistoryEvent, HistoryEventKind, PolledStatus, millis_since, poll_agent},
    host::{NemesisHost, libfaketime},
    invariants::NemesisRecord,
    network::{BridgeNetwork, OneWayPartition},
    operators,
    support::wait::{now, poll_until},
};

/// Maximum age of an observation of another server's directory that `exec` may still rely on.
const MAX_OBSERVATION_AGE_MS: u64 = 6_000;
/// A wrapper for etcd that first records the server's id, start counter and arguments. It refuses to start a joining
/// server, as the cluster would until the server is added; etcd itself would leave behind a directory that looks like
/// data.
const ETCD_WRAPPER: &str = "#!/bin/sh
if [ -d \"$NEMESIS_DATA/member\" ]; then held=data; else held=blank; fi
read -r server <\"$NEMESIS_DATA/.chronik-server-id\"
read -r number <\"$NEMESIS_DATA/.chronik-server-starts\"
echo \"$held $server $number $*\" >>\"$NEMESIS_STARTS\"
case $held-$* in blank-*--initial-cluster-state=existing*) echo nobody has added this server; exit 1 ;; esac
exec etcd \"$@\"
";

/// A running fault program.
pub(crate) struct NemesisRun<'a> {
    pub(crate) schedule: &'a FaultSchedule,
    pub(crate) begin: Instant,
    pub(crate) nodes: Vec<NemesisHost>,
    network: BridgeNetwork,
    attacker: BridgeAttacker,
    rng: StdRng,
    incoming: Receiver<HistoryEvent>,
    pub(crate) events: Vec<HistoryEvent>,
    pub(crate) disk_faults: Vec<DiskFault>,
    /// Last answer of each host.
    last_status: Vec<Option<PolledStatus>>,
    /// Time in milliseconds at which each server was last seen without data.
    empty_at: Vec<Option<u64>>,
    /// Time in milliseconds of each step's backup, by step number.
    backup_times: BTreeMap<usize, u64>,
    /// Hosts whose wrong reports have not been retracted yet.
    pub(crate) unretracted: BTreeSet<usize>,
    /// True if any agent accepted an operator directive.
    pub(crate) has_directives: bool,
}

/// Runs a program in its own directory; on failure, prints the violations and the history.
pub(crate) fn run(program: &FaultSchedule, place: &Path) {
    print!("{program}");
    let (events, incoming) = mpsc::sync_channel(10_000);
    let mut run = NemesisRun::new(program, place, incoming);
    let threads = BackgroundThreads::start(&run, &events, Pace::FAST);
    run.execute_steps(&program.steps, 0);
    let mut findings = run.settle();
    let writes = threads.stop();
    run.supervise();
    findings.extend(run.check_writes(&writes));
    let answers = run.count(|seen| matches!(seen, HistoryEventKind::Status(_)));
    let starts = run.count(|seen| matches!(seen, HistoryEventKind::Started(_)));
    run.finish(
        program,
        &format!("{answers} answers, {starts} starts of etcd"),
        writes.len(),
        findings,
    );
}

impl<'a> NemesisRun<'a> {
    pub(crate) fn new(
        program: &'a FaultSchedule,
        place: &Path,
        incoming: Receiver<HistoryEvent>,
    ) -> Self {
        fs::write(place.join("etcd"), ETCD_WRAPPER).unwrap();
        fs::set_permissions(place.join("etcd"), fs::Permissions::from_mode(0o755)).unwrap();
        fs::write(
            place.join("keys"),
            "NjY2NjY2NjY2NjY2NjY2NjY2NjY2NjY2NjY2NjY2NjY=\n",
        )
        .unwrap();
        fs::set_permissions(place.join("keys"), fs::Permissions::from_mode(0o600)).unwrap();
        let network = BridgeNetwork::new(program.hosts);
        let nodes = (0..program.hosts)
            .map(|host| NemesisHost::new(host, place, &network, program))
            .collect();
        Self {
            schedule: program,
            begin: now(),
            nodes,
            network,
            attacker: BridgeAttacker::new(),
            rng: StdRng::seed_from_u64(program.seed),
            incoming,
            events: Vec::new(),
            disk_faults: Vec::new(),
            last_status: vec![None; program.hosts],
            empty_at: vec![Some(0); program.hosts],
            backup_times: BTreeMap::new(),
            unretracted: BTreeSet::new(),
            has_directives: false,
        }
    }

    /// Adds the history's violations to `findings` and prints a summary. If there are any, prints the history and
    /// fails.
    pub(crate) fn finish(
        self,
        plan: &dyn fmt::Display,
        details: &str,
        writes: usize,
        mut findings: Vec<String>,
    ) {
        findings.extend(self.record().violations());
        findings.extend(self.panics());
        findings.extend(crate::writes::find_divergence(self.nodes.len()));
        let summary = format!(
            "seed {}: {}, {details}, {writes} writes, {} findings, {} s",
            self.schedule.seed,
            if self.record().initial_config().is_some() {
                "one bootstrap"
            } else {
                "no unique bootstrap"
            },
            findings.len(),
            self.begin.elapsed().as_secs(),
        );
        println!("{summary}");
        if !findings.is_empty() || crate::support::environment::text("NEMESIS_HISTORY").is_some() {
            self.print_history();
        }
        drop(self);
        assert!(
            findings.is_empty(),
            "{summary}\n{plan}{}",
            findings.join("\n")
        );
    }

    pub(crate) fn at(&self) -> u64 {
        millis_since(self.begin)
    }

    pub(crate) fn record(&self) -> NemesisRecord<'_> {
        NemesisRecord {
            schedule: self.schedule,
            events: &self.events,
            disk_faults: &self.disk_faults,
        }
    }

    pub(crate) fn count(&self, is_one: impl Fn(&HistoryEventKind) -> bool) -> usize {
        self.events
            .iter()
            .filter(|event| is_one(&event.kind))
            .count()
    }

    pub(crate) fn note(&mut self, host: usize, what: impl Into<String>) {
        let at = self.at();
        self.events.push(HistoryEvent {
            at,
            host,
            kind: HistoryEventKind::Action(what.into()),
        });
    }

    /// Starts the processes that should run, and collects new observations.
    pub(crate) fn supervise(&mut self) {
        self.attacker.capture();
        let at = self.at();
        while let Ok(event) = self.incoming.try_recv() {
            self.observe(event);
        }
        for host in 0..self.nodes.len() {
            let is_empty = !self.nodes[host].disks.holds_data();
            // A server that is told to join starts once it is added to the cluster, which no operator does here.
            let joins = self.last_status[host]
                .as_ref()
                .is_some_and(|status| status.decision == "join");
            let seen =
                self.nodes[host].supervise(at, self.schedule.has_drivers() || !(is_empty && joins));
            for mut what in seen {
                if let HistoryEventKind::Started(start) = &mut what {
                    let is_lately = |empty_at: &Option<u64>| {
                        empty_at.is_some_and(|empty| empty + MAX_OBSERVATION_AGE_MS > at)
                    };
                    start.all_were_empty = self.empty_at.iter().all(is_lately);
                }
                self.events.push(HistoryEvent {
                    at,
                    host,
                    kind: what,
                });
            }
            if is_empty {
                self.empty_at[host] = Some(at);
            }
        }
    }

    /// Waits until a poller reports a change, or for `timeout`.
    pub(crate) fn wait_for_event(&mut self, timeout: Duration) {
        if let Ok(event) = self.incoming.recv_timeout(timeout) {
            self.observe(event);
        }
    }

    fn observe(&mut self, event: HistoryEvent) {
        if let HistoryEventKind::Status(status) = &event.kind {
            self.last_status[event.host] = Some((**status).clone());
        }
        self.events.push(event);
    }

    /// Carries out all steps, each at its time since `from`, until the last has ended.
    pub(crate) fn execute_steps(&mut self, steps: &[ScheduledFault], from: u64) {
        let mut turns: Vec<(u64, bool, usize)> = Vec::new();
        for (number, step) in steps.iter().enumerate() {
            turns.push((from + step.at_ms, true, number));
            turns.push((from + step.at_ms + step.for_ms, false, number));
        }
        turns.sort_unstable_by_key(|(at, begins, number)| (*at, !begins, *number));
        for (at, begins, number) in turns {
            self.wait_until(at);
            let step = &steps[number];
            if begins {
                self.begin_step(number, step);
            } else {
                self.end_step(number, step);
            }
        }
    }

    pub(crate) fn wait_until(&mut self, at: u64) {
        poll_until(Duration::from_secs(60), || {
            self.supervise();
            if self.at() >= at {
                Ok(())
            } else {
                Err(format!("{at} ms have not passed"))
            }
        });
    }

    /// Wipes or replaces a directory while its process is stopped, and records the loss.
    fn apply_disk_fault(&mut self, host: usize, part: FaultTarget, what: DiskFaultKind) {
        let at = self.at();
        for part in [FaultTarget::Agent, FaultTarget::Server]
            .into_iter()
            .filter(|one| part == FaultTarget::Both || part == *one)
        {
            let node = &self.nodes[host];
            let held_data = part == FaultTarget::Server && node.disks.holds_data();
            let counted = node
                .disks
                .last_start()
                .filter(|_| part == FaultTarget::Server);
            match what {
                DiskFaultKind::Wiped => node.disks.wipe(part),
                DiskFaultKind::RolledBack { taken } => {
                    drop(node.disks.restore(part, &backup_name(part, taken)))
                }
                DiskFaultKind::Copied { from } => {
                    drop(node.disks.take_state_of(&self.nodes[from].disks))
                }
            }
            self.disk_faults.push(DiskFault {
                at,
                host,
                part,
                kind: what,
                held_data,
                last_start: counted,
            });
        }
    }

    pub(crate) fn begin_step(&mut self, number: usize, step: &ScheduledFault) {
        let at = self.at();
        let mut message = String::new();
        match &step.fault {
            NemesisFault::Cut { cut, both_ways } => self.cut(cut, *both_ways),
            NemesisFault::Loss { thousandths } => self.network.add_loss(*thousandths),
            NemesisFault::Down { host, part, term } => {
                self.nodes[*host].hold(*part);
                if *term {
                    self.nodes[*host].terminate(*part, at)
                } else {
                    self.nodes[*host].kill(*part)
                }
            }
            NemesisFault::Pause { host, part } => self.nodes[*host].pause(*part, true),
            NemesisFault::Wipe { host, part } => {
                self.nodes[*host].hold(*part);
                self.nodes[*host].kill(*part);
                self.apply_disk_fault(*host, *part, DiskFaultKind::Wiped);
            }
            NemesisFault::Rollback { host, part } => {
                self.nodes[*host].kill(*part);
                for part in [FaultTarget::Agent, FaultTarget::Server] {
                    self.nodes[*host]
                        .disks
                        .back_up(part, &backup_name(part, at));
                }
                self.backup_times.insert(number, at);
            }
            NemesisFault::Copy { from, to } => {
                self.nodes[*to].kill(FaultTarget::Agent);
                self.apply_disk_fault(
                    *to,
                    FaultTarget::Agent,
                    DiskFaultKind::Copied { from: *from },
                );
            }
            NemesisFault::DiskFull { host, part } => self.set_disk_full(*host, *part, true),
            NemesisFault::HungDisk { host } => self.nodes[*host].hang_disk(true),
            NemesisFault::LateMount { host } => {
                self.nodes[*host].kill(FaultTarget::Both);
                self.nodes[*host].disks.detach_server_volume();
            }
            NemesisFault::Clock { host, seconds } => {
                message = if libfaketime().is_some() {
                    String::new()
                } else {
                    "not done: no libfaketime here".to_owned()
                };
                self.nodes[*host].set_clock(*seconds);
            }
            NemesisFault::ChangeFlags { host, flags } => {
                self.nodes[*host].other_flags = Some(*flags);
                self.nodes[*host].terminate(FaultTarget::Agent, at);
            }
            NemesisFault::WrongReport { host, number } => {
                message = operators::report_wrong_cluster(&self.nodes[*host], *number);
                self.unretracted.insert(*host);
            }
            NemesisFault::Report { host } => message = operators::report(&self.nodes[*host]),
            NemesisFault::Forge { to, as_if, forgery } => {
                let sent = self.attacker.send(*to, *as_if, *forgery, &mut self.rng);
                message = format!("{sent} datagrams");
            }
            NemesisFault::ConflictingDirectives {
                cut,
                one,
                other,
                number,
            } => {
                self.cut(cut, true);
                message = self.issue_conflicting_directives(*one, *other, *number);
            }
        }
        self.note(
            host_of(&step.fault),
            format!("step {number} begins: {:?} {message}", step.fault),
        );
    }

    pub(crate) fn end_step(&mut self, number: usize, step: &ScheduledFault) {
        let at = self.at();
        let mut message = String::new();
        match &step.fault {
            NemesisFault::Cut { cut, both_ways } => self.heal(cut, *both_ways),
            NemesisFault::Loss { thousandths } => self.network.remove_loss(*thousandths),
            NemesisFault::Down { host, part, .. } | NemesisFault::Wipe { host, part } => {
                self.nodes[*host].release(*part)
            }
            NemesisFault::Pause { host, part } => self.nodes[*host].pause(*part, false),
            NemesisFault::Rollback { host, part } => {
                self.nodes[*host].kill(*part);
                let taken = self.backup_times[&number];
                self.apply_disk_fault(*host, *part, DiskFaultKind::RolledBack { taken });
            }
            NemesisFault::Copy { to, .. } => self.remove_copy(*to),
            NemesisFault::DiskFull { host, part } => self.set_disk_full(*host, *part, false),
            NemesisFault::HungDisk { host } => self.nodes[*host].hang_disk(false),
            NemesisFault::LateMount { host } => self.nodes[*host].disks.attach_server_volume(),
            NemesisFault::Clock { host, .. } => self.nodes[*host].set_clock(0),
            NemesisFault::ChangeFlags { host, .. } => {
                self.nodes[*host].other_flags = None;
                self.nodes[*host].terminate(FaultTarget::Agent, at);
            }
            NemesisFault::WrongReport { host, .. } => message = self.retract(*host),
            NemesisFault::Report { .. } | NemesisFault::Forge { .. } => return,
            NemesisFault::ConflictingDirectives { cut, other, .. } => {
                self.heal(cut, true);
                message = self.retract(*other);
            }
        }
        self.note(
            host_of(&step.fault),
            format!("step {number} ends: {message}"),
        );
    }

    fn set_disk_full(&mut self, host: usize, target: FaultTarget, is_full: bool) {
        let disks = &mut self.nodes[host].disks;
        for_each_target(target, |part| {
            if is_full {
                disks.fill(part)
            } else {
                disks.free(part)
            }
        });
        if target.has_agent() {
            let (at, kind) = (self.at(), HistoryEventKind::AgentDisk { is_full });
            self.events.push(HistoryEvent { at, host, kind });
        }
    }

    fn cut(&mut self, cut: &OneWayPartition, both_ways: bool) {
        self.network.cut(cut);
        if both_ways {
            self.network.cut(&cut.reversed());
        }
    }

    fn heal(&mut self, cut: &OneWayPartition, both_ways: bool) {
        self.network.heal(cut);
        if both_ways {
            self.network.heal(&cut.reversed());
        }
    }

    /// Stops the agent that has copied state and deletes the copy, as the reason `duplicate_id` advises.
    pub(crate) fn remove_copy(&mut self, host: usize) {
        if self.nodes[host].disks.has_copied_state() {
            self.nodes[host].kill(FaultTarget::Agent);
            self.apply_disk_fault(host, FaultTarget::Agent, DiskFaultKind::Wiped);
        }
    }

    pub(crate) fn retract(&mut self, host: usize) -> String {
        if !self.unretracted.contains(&host) {
            return "already retracted".to_owned();
        }
        let answer = operators::retract(&self.nodes[host]);
        if operators::is_accepted(&answer) {
            self.unretracted.remove(&host);
        }
        answer
    }

    /// Issues conflicting directives: one side keeps the real cluster, and the other a made-up one.
    fn issue_conflicting_directives(&mut self, one: usize, other: usize, number: u64) -> String {
        let reported = operators::report_wrong_cluster(&self.nodes[other], number);
        self.unretracted.insert(other);
        let against = operators::resolve(&self.nodes[other], &operators::wrong_id(number));
        let known = poll_agent(&self.nodes[one].socket())
            .ok()
            .and_then(|status| status.cluster);
        let kept = known.map_or("no cluster is known".to_owned(), |known| {
            operators::resolve(&self.nodes[one], &known)
        });
        self.has_directives |= operators::is_accepted(&against) || operators::is_accepted(&kept);
        format!("reported: {reported}; against: {against}; kept: {kept}")
    }
}

impl OneWayPartition {
    fn reversed(&self) -> Self {
        Self {
            from: self.to.clone(),
            to: self.from.clone(),
        }
    }
}

fn for_each_target(part: FaultTarget, mut act: impl FnMut(FaultTarget)) {
    [FaultTarget::Agent, FaultTarget::Server]
        .into_iter()
        .filter(|one| part == FaultTarget::Both || part == *one)
        .for_each(&mut act);
}

/// The name of a copy that was taken at this millisecond.
fn backup_name(part: FaultTarget, at: u64) -> String {
    format!("{part:?}-{at}")
}

/// Returns the host under which a fault is recorded.
fn host_of(fault: &NemesisFault) -> usize {
    match fault {
        NemesisFault::Cut { cut, .. } => *cut.from.first().unwrap(),
        NemesisFault::Loss { .. } => 0,
        NemesisFault::Down { host, .. }
        | NemesisFault::Pause { host, .. }
        | NemesisFault::Wipe { host, .. }
        | NemesisFault::Rollback { host, .. }
        | NemesisFault::DiskFull { host, .. }
        | NemesisFault::HungDisk { host }
        | NemesisFault::LateMount { host }
        | NemesisFault::Clock { host, .. }
        | NemesisFault::ChangeFlags { host, .. }
        | NemesisFault::WrongReport { host, .. }
        | NemesisFault::Report { host } => *host,
        NemesisFault::Copy { to, .. } | NemesisFault::Forge { to, .. } => *to,
        NemesisFault::ConflictingDirectives { one, .. } => *one,
    }
}
