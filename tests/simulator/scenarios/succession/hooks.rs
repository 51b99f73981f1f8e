//! An Auto Scaling group with both lifecycle hooks replaces all hosts of a server, whose copies take up to two hours.
//!
//! After every step, at most one host is going, and most seats have a copy on a host that stays. Any agent may crash. In
//! the end, the new hosts all have the data, without a command.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use chronik_core::{
    membership::ReservedTag,
    seats::{Asker, DataIdentity, MustStay, NoPeers, PlannedStop, SeatReport, digest},
};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};

use super::{
    FOUNDERS, SECOND,
    defaults::list_only_running_hosts,
    group::{Group, instance},
    seats::{Data, default_group, look, send, server_report, with_data},
};
use crate::{support::seed_count, world::HostIndex};

const STEP: Duration = Duration::from_millis(250);
/// While only a long copy is under way.
const LONG_STEP: Duration = Duration::from_secs(60);
const LONGEST_COPY: Duration = Duration::from_hours(2);

#[test]
fn refresh_in_any_order_replaces_one_host_at_a_time() {
    for seed in seed_count::selected("REFRESH_SEEDS", 48) {
        assert_eq!(Refresh::new(seed, None).run(), Ok(()), "seed {seed}");
    }
}

#[test]
fn refresh_waits_for_a_copy_of_two_hours() {
    let mut refresh = Refresh::new(0, None);
    refresh.copy_times = vec![LONGEST_COPY, SECOND, SECOND];

    assert_eq!(refresh.run(), Ok(()));
}

#[test]
fn refresh_of_a_server_that_copies_in_place_ends_if_it_has_a_check() {
    for seed in seed_count::selected("REFRESH_SEEDS", 9) {
        let result = Refresh::in_place(seed, Recipe::FirstFileAndCheck, None).run();

        assert_eq!(result, Ok(()), "seed {seed}");
    }
}

#[test]
fn last_certain_copy_stays_while_the_others_have_only_a_plain_check() {
    for seed in seed_count::selected("REFRESH_SEEDS", 6) {
        let mut refresh = Refresh::in_place(seed, Recipe::FirstFile, None);

        assert_eq!(refresh.run(), Err(Violation::Stuck), "seed {seed}");
        let is_held = |index| {
            let list = &refresh.group.cluster.world.machine(index).roster().list;
            matches!(
                list.check_stop(PlannedStop::Permanent),
                Err(MustStay::CopiesUnchecked(_))
            )
        };
        assert!(refresh.hosts.keys().copied().any(is_held), "seed {seed}");
    }
}

#[test]
fn check_catches_a_first_file_that_counts_as_a_copy() {
    let mutant = Some(Mutant::TrustsAnyCheck);
    let loses_data =
        |seed| Refresh::in_place(seed, Recipe::FirstFile, mutant).run() == Err(Violation::NoCopy);

    assert!((0..6).any(loses_data));
}

#[test]
fn checks_catch_each_mutant() {
    for (mutant, violation) in [
        (Mutant::SkipsBallot, Violation::TwoGoing),
        (Mutant::TakesAgentForCopy, Violation::TooFewCopies),
    ] {
        let is_caught =
            (0..24).any(|seed| Refresh::new(seed, Some(mutant)).run() == Err(violation));
        assert!(is_caught, "{mutant:?}");
    }
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Mutant {
    /// The termination hook asks the rule, but does not wait for the mark of its seat.
    SkipsBallot,
    /// A server reports data before it has copied any.
    TakesAgentForCopy,
    /// Any check that passes counts as one with the option `copy`.
    TrustsAnyCheck,
}

/// How the agent learns that a server has its copy.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Recipe {
    /// The server's script reports it, and a check of its port passes from the start.
    Report,
    /// A launcher reports the first file of a copy that is written in place. A plain check of the port passes throughout.
    FirstFile,
    /// The same, but the check has the option `copy`, and fails until the copy is complete.
    FirstFileAndCheck,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Violation {
    TwoGoing,
    TooFewCopies,
    NoCopy,
    Stuck,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Order {
    TerminateFirst,
    LaunchFirst,
    Double,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Lifecycle {
    Launching,
    InService,
    Terminating,
    /// The hook is complete, and the host runs until this time.
    ShuttingDown(Instant),
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Disk {
    Empty,
    /// The server has its answer, and waits until the voters have stored its start.
    Starting(DataIdentity),
    Copying(DataIdentity, Instant),
    Full(DataIdentity),
}

#[derive(Debug, Clone, Copy)]
struct Host {
    lifecycle: Lifecycle,
    disk: Disk,
    /// Set while its agent is down.
    restarts_at: Option<Instant>,
    has_reported: bool,
}

struct Refresh {
    rng: StdRng,
    mutant: Option<Mutant>,
    order: Order,
    recipe: Recipe,
    group: Group,
    hosts: BTreeMap<HostIndex, Host>,
    /// The old hosts that the group has not begun to terminate.
    old: Vec<HostIndex>,
    launched: usize,
    copy_times: Vec<Duration>,
    crashes: u32,
    terminated: Vec<HostIndex>,
}

impl Refresh {
    fn new(seed: u64, mutant: Option<Mutant>) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut group = with_data(default_group(seed));

        let hosts = FOUNDERS.map(|index| {
            let host = Host {
                lifecycle: Lifecycle::InService,
                disk: Disk::Full(identity(&mut group, index)),
                restarts_at: None,
                has_reported: true,
            };
            (index, host)
        });
        let mut copy_times =
            Vec::from_iter((0..3).map(|_| *[0, 1, 5, 30, 200].choose(&mut rng).unwrap() * SECOND));
        if seed % 50 == 49 {
            copy_times[rng.random_range(0..3)] = LONGEST_COPY;
        }

        Self {
            order: [Order::TerminateFirst, Order::LaunchFirst, Order::Double][seed as usize % 3],
            crashes: rng.random_range(0..4),
            rng,
            mutant,
            recipe: Recipe::Report,
            group,
            hosts: hosts.into(),
            old: FOUNDERS.into(),
            launched: 0,
            copy_times,
            terminated: Vec::new(),
        }
    }

    /// Every copy outlasts the replacement of a host.
    fn in_place(seed: u64, recipe: Recipe, mutant: Option<Mutant>) -> Self {
        Self {
            recipe,
            copy_times: vec![200 * SECOND; 3],
            ..Self::new(seed, mutant)
        }
    }

    fn run(&mut self) -> Result<(), Violation> {
        let deadline = self.now() + self.copy_times.iter().sum::<Duration>() + 600 * SECOND;

        while !self.is_done() {
            if self.now() > deadline {
                return Err(Violation::Stuck);
            }
            self.advance_group();
            self.crash_sometimes();
            for index in Vec::from_iter(self.hosts.keys().copied()) {
                self.advance_host(index);
            }
            self.check()?;

            let step = if self.has_long_copy() {
                LONG_STEP
            } else {
                STEP
            };
            self.group.cluster.world.run_for(step);
        }
        Ok(())
    }

    fn check(&self) -> Result<(), Violation> {
        let is_going = |host: &&Host| matches!(host.lifecycle, Lifecycle::ShuttingDown(_));
        let copies = self
            .hosts
            .values()
            .filter(|host| matches!(host.disk, Disk::Full(_)));

        // A host counts as going until its successor has the data.
        let staying = copies.clone().filter(|host| !is_going(host)).count();
        if self.recipe == Recipe::FirstFile {
            return (staying > 0).ok_or(Violation::NoCopy);
        }
        if staying < 2 && copies.filter(is_going).count() > 1 {
            return Err(Violation::TwoGoing);
        }
        if staying < 2 {
            return Err(Violation::TooFewCopies);
        }
        Ok(())
    }

    fn is_done(&self) -> bool {
        let is_new_copy = |(index, host): (&HostIndex, &Host)| {
            !FOUNDERS.contains(index)
                && host.lifecycle == Lifecycle::InService
                && matches!(host.disk, Disk::Full(_))
        };
        self.hosts.len() == 3 && self.hosts.iter().all(is_new_copy)
    }

    fn has_long_copy(&self) -> bool {
        let is_long = |host: &Host| matches!(host.disk, Disk::Copying(_, end) if end > self.now() + 4 * LONG_STEP);
        self.hosts.values().any(is_long)
    }

    /// The group waits for the launch hooks, and never for a termination hook or a server.
    fn advance_group(&mut self) {
        let is_launching = self
            .hosts
            .values()
            .any(|host| host.lifecycle == Lifecycle::Launching);
        if is_launching {
            return;
        }

        let dropped = FOUNDERS.len() - self.old.len();
        let (drops, launches) = match self.order {
            Order::TerminateFirst => (1, 1),
            Order::LaunchFirst => (self.launched - dropped, 1),
            Order::Double => (self.launched, 3),
        };
        for _ in 0..drops.min(self.old.len()) {
            let index = self.old.remove(self.rng.random_range(0..self.old.len()));
            self.host(index).lifecycle = Lifecycle::Terminating;
        }
        for _ in 0..launches.min(3 - self.launched) {
            self.launch();
        }
    }

    fn launch(&mut self) {
        let host = Host {
            lifecycle: Lifecycle::Launching,
            disk: Disk::Empty,
            restarts_at: None,
            has_reported: false,
        };
        let index = self.group.launch(1)[0];
        self.hosts.insert(index, host);
        self.launched += 1;
    }

    fn crash_sometimes(&mut self) {
        if self.crashes == 0 || !self.rng.random_bool(0.03) {
            return;
        }
        let Some(&index) = self.group.cluster.hosts.choose(&mut self.rng) else {
            return;
        };

        self.crashes -= 1;
        self.group.power_off(&[index]);
        let restarts_at = self.now() + *[0, 1, 8, 30].choose(&mut self.rng).unwrap() * SECOND;
        self.host(index).restarts_at = Some(restarts_at);
    }

    fn advance_host(&mut self, index: HostIndex) {
        let now = self.now();
        let host = *self.host(index);

        if matches!(host.lifecycle, Lifecycle::ShuttingDown(end) if end <= now) {
            return self.terminate(index);
        }
        match host.restarts_at {
            Some(at) if at > now => return,
            Some(_) => {
                self.group.power_on(index);
                self.host(index).restarts_at = None;
            }
            None => {}
        }

        self.confirm_terminations(index);
        self.advance_server(index);
        self.advance_hook(index);
    }

    fn advance_hook(&mut self, index: HostIndex) {
        let lifecycle = self.host(index).lifecycle;
        let now = self.now();
        let world = &mut self.group.cluster.world;
        if matches!(
            lifecycle,
            Lifecycle::Terminating | Lifecycle::ShuttingDown(_)
        ) {
            world.drive_machine(index, |machine, _| {
                machine.set_planned_stop(Some(PlannedStop::Permanent))
            });
        }

        let me = world.id(index);
        let list = &world.machine(index).roster().list;
        let own = list.copies.holder(me);
        let is_complete = world.quorum(index).has_quorum()
            && list.copies.gap(me).is_none()
            && own.is_none_or(|own| own.fault().is_none());
        let may_go = match own {
            Some(own) if self.mutant == Some(Mutant::SkipsBallot) => {
                list.copies.check_stop(own, PlannedStop::Permanent)
            }
            Some(_) | None => list.check_stop(PlannedStop::Permanent),
        };

        if lifecycle == Lifecycle::Launching && is_complete {
            self.host(index).lifecycle = Lifecycle::InService;
        }
        if lifecycle == Lifecycle::Terminating && may_go.is_ok() {
            let shutdown_time = *[1, 5, 20].choose(&mut self.rng).unwrap() * SECOND;
            self.host(index).lifecycle = Lifecycle::ShuttingDown(now + shutdown_time);
        }
    }

    /// Follows `chronik-agent peers`.
    fn advance_server(&mut self, index: HostIndex) {
        let now = self.now();
        let host = *self.host(index);
        let reports_early =
            self.recipe != Recipe::Report || self.mutant == Some(Mutant::TakesAgentForCopy);

        let is_complete = matches!(host.disk, Disk::Full(_));
        let result = match self.recipe {
            Recipe::FirstFile if self.mutant != Some(Mutant::TrustsAnyCheck) => "data=passing",
            Recipe::FirstFileAndCheck if !is_complete => "data=failing",
            Recipe::Report | Recipe::FirstFile | Recipe::FirstFileAndCheck => "data=passing,copy",
        };
        let machine = self.group.cluster.world.machine_mut(index).unwrap();
        machine.set_tag(ReservedTag::Checks, Some(result), now);
        if result != "data=failing" {
            machine.handle_passed_checks(now, now);
        }

        match host.disk {
            Disk::Empty => {
                let is_sent = self.report(index, None);
                let world = &mut self.group.cluster.world;
                let answer = world.drive_machine(index, |machine, now| {
                    machine.ask_for_peers(Asker::Launcher, now)
                });
                if is_sent && answer.is_ok() {
                    self.host(index).disk = Disk::Starting(identity(&mut self.group, index));
                }
            }
            Disk::Starting(identity) => match self.report_start(index, identity) {
                Ok(()) => {
                    let end = now + self.copy_times.pop().unwrap();
                    self.host(index).disk = Disk::Copying(identity, end);
                }
                Err(refusal) if refusal.is_final() => self.host(index).disk = Disk::Empty,
                Err(_) => {}
            },
            Disk::Copying(identity, end) if end <= now => {
                self.host(index).disk = Disk::Full(identity)
            }
            Disk::Copying(..) if !reports_early => {}
            Disk::Copying(identity, _) | Disk::Full(identity) => {
                let has_reported = host.has_reported || self.report(index, Some(identity));
                self.host(index).has_reported = has_reported;
            }
        }
    }

    fn report(&mut self, index: HostIndex, identity: Option<DataIdentity>) -> bool {
        let data = if identity.is_some() {
            Data::Present
        } else {
            Data::Absent
        };
        let report = SeatReport {
            is_unnamed: true,
            report: server_report(&self.group, index, data),
            identity,
            is_start: false,
        };
        send(&mut self.group, index, report).is_ok()
    }

    /// Succeeds once an empty server may start.
    fn report_start(&mut self, index: HostIndex, identity: DataIdentity) -> Result<(), NoPeers> {
        if self.recipe == Recipe::Report {
            return Ok(());
        }

        let report = SeatReport {
            is_unnamed: true,
            report: server_report(&self.group, index, Data::Absent),
            identity: Some(identity),
            is_start: true,
        };
        send(&mut self.group, index, report)
    }

    fn terminate(&mut self, index: HostIndex) {
        if self.host(index).restarts_at.is_some() {
            self.group.existing.remove(&index);
        } else {
            self.group.terminate(&[index]);
        }
        self.hosts.remove(&index);
        self.terminated.push(index);
        list_only_running_hosts(&mut self.group);
    }

    fn confirm_terminations(&mut self, index: HostIndex) {
        let digests = Vec::from_iter(self.terminated.iter().map(|host| digest(&instance(*host))));
        let tag = Some(digests.join(",")).filter(|tag| !tag.is_empty());

        let now = self.now();
        let machine = self.group.cluster.world.machine_mut(index).unwrap();
        machine.set_tag(ReservedTag::Terminated, tag.as_deref(), now);
    }

    fn host(&mut self, index: HostIndex) -> &mut Host {
        self.hosts.get_mut(&index).unwrap()
    }

    fn now(&self) -> Instant {
        self.group.cluster.world.now
    }
}

fn identity(group: &mut Group, host: HostIndex) -> DataIdentity {
    let peers = look(group, host).unwrap();
    DataIdentity {
        cluster_id: peers.cluster_id,
        ordinal: peers.ordinal,
    }
}
