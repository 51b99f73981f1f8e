//! Model servers with data follow the manual through random faults.
//!
//! After every step, at most one cluster has been created, and a copy has its ordinal unless later data has filled its
//! seat. An operator runs `bootstrap create` whenever the status offers it. Once the faults end, every seat gets the data.

use std::{collections::BTreeMap, time::Duration};

use chronik_core::{
    bootstrap::ServerReport,
    membership::ReservedTag,
    seats::SeatReport,
    seats::{Asker, DataIdentity, DataProblem, NoPeers, Peers, Refusal, digest},
};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};

use super::{
    FOUNDERS, SECOND,
    defaults::list_only_running_hosts,
    group::{Group, instance},
    seats::{Data, ask, data_problem, default_group, look, order_creation, send, server_report},
};
use crate::{support::seed_count, world::HostIndex};

const STEP: Duration = Duration::from_millis(250);
const SETTLING_STEPS: u32 = 800;

#[test]
fn servers_keep_one_cluster_and_their_ordinals_through_random_faults() {
    seed_count::selected("OWN_SERVERS_SEEDS", 256).for_each(run_episodes);
}

/// With this seed, a voter stops in the middle of a ballot that the joining host has promised.
#[test]
fn interrupted_ballot_does_not_keep_a_server_from_joining() {
    run_episodes(731);
}

fn run_episodes(seed: u64) {
    let mut run = Run::new(seed);
    for _ in 0..3 {
        run.episode();
        run.settle();
    }
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Recipe {
    /// The two calls of release 0.9.0.
    Plain,
    /// `chronik-agent peers --data-dir`.
    Command,
}

#[derive(Debug, Clone, Copy, PartialEq)]
struct Place {
    seat: u32,
    identity: DataIdentity,
}

#[derive(Debug, Clone, Copy, Default, PartialEq)]
enum Phase {
    #[default]
    Starting,
    /// It has an answer, and reports its start before it goes on. The flag is true for the creator.
    Reporting(Place, bool),
    Creating(Place),
    Joining(Place),
    Running,
}

#[derive(Debug, Clone, Copy, Default)]
struct Server {
    phase: Phase,
    disk: Option<Place>,
    /// True if the command has recorded a start, and nothing has been written since.
    is_unwritten: bool,
    /// True once another agent has learned of the data while its server ran.
    is_known: bool,
}

struct Run {
    seed: u64,
    rng: StdRng,
    recipe: Recipe,
    group: Group,
    servers: BTreeMap<HostIndex, Server>,
    stopped: Vec<HostIndex>,
    terminated: Vec<HostIndex>,
    /// The ordinal under which each seat was last filled, or reported as filled.
    last_data: BTreeMap<u32, u32>,
    written_ordinals: Vec<u32>,
    has_cluster: bool,
    story: Vec<String>,
}

impl Run {
    fn new(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let recipes = [Recipe::Plain, Recipe::Command, Recipe::Command];
        let mut run = Self {
            seed,
            recipe: *recipes.choose(&mut rng).unwrap(),
            rng,
            group: default_group(seed),
            servers: FOUNDERS.map(|host| (host, Server::default())).into(),
            stopped: Vec::new(),
            terminated: Vec::new(),
            last_data: BTreeMap::new(),
            written_ordinals: Vec::new(),
            has_cluster: false,
            story: Vec::new(),
        };
        if run.rng.random() {
            run.launch(Server::default());
        }
        run
    }

    /// Has some faults from which every host returns, and one that destroys something.
    fn episode(&mut self) {
        let destructive = self.rng.random_range(0..4);
        for event in 0..4 {
            let steps = *[0, 1, 2, 4, 12, 40].choose(&mut self.rng).unwrap();
            for _ in 0..steps {
                self.step();
            }

            let Some(&host) = self.group.cluster.hosts.choose(&mut self.rng) else {
                continue;
            };
            if event == destructive {
                self.destroy(host);
            } else {
                self.disturb(host);
            }
            list_only_running_hosts(&mut self.group);
        }
    }

    fn disturb(&mut self, host: HostIndex) {
        let running = self.group.cluster.hosts.clone();
        match self.rng.random_range(0..6) {
            0 => {
                self.note(format!("the agent of {host} restarts"));
                self.group.power_off(&[host]);
                self.group.power_on(host);
            }
            1 => {
                self.note(format!("the server of {host} restarts"));
                self.server(host).phase = Phase::Starting;
            }
            2 => {
                self.note(format!("{host} stops"));
                self.stop(host);
                self.stopped.push(host);
            }
            3 => {
                self.note("all hosts reboot".to_owned());
                running.iter().for_each(|host| self.stop(*host));
                running.iter().for_each(|host| self.group.power_on(*host));
            }
            4 => {
                self.note(format!("{host} is cut off"));
                let others = Vec::from_iter(running.into_iter().filter(|other| *other != host));
                self.group.cluster.world.cut(&[host], &others);
            }
            _ => {
                self.note(format!("a person asks {host}"));
                ask(&mut self.group, host).ok();
            }
        }
    }

    fn destroy(&mut self, host: HostIndex) {
        let server = *self.server(host);
        let kinds = if self.recipe == Recipe::Plain { 3 } else { 5 };
        match self.rng.random_range(0..kinds) {
            0 => {
                self.note(format!("{host} is terminated"));
                self.terminate(host);
                self.launch(Server::default());
            }
            1 => {
                self.note(format!("the agent of {host} loses its state"));
                self.stop(host);
                self.group.cluster.world.wipe(host);
                self.group.power_on(host);
            }
            2 => {
                self.note(format!("{host} loses its data"));
                *self.server(host) = Server::default();
            }
            3 => {
                self.note(format!("{host} gets a new root volume"));
                self.stop(host);
                *self.server(host) = Server::default();
                self.group.cluster.world.wipe(host);
                self.group.power_on(host);
            }
            _ => {
                self.note(format!("the volume of {host} moves"));
                self.terminate(host);
                self.launch(Server {
                    phase: Phase::Starting,
                    ..server
                });
            }
        }
    }

    fn stop(&mut self, host: HostIndex) {
        self.group.power_off(&[host]);
        self.server(host).phase = Phase::Starting;
    }

    fn terminate(&mut self, host: HostIndex) {
        self.group.terminate(&[host]);
        self.servers.remove(&host);
        self.terminated.push(host);
    }

    fn launch(&mut self, server: Server) {
        let host = self.group.launch(1)[0];
        self.servers.insert(host, server);
    }

    /// Ends all faults, and waits until the three holders run. Only the loss of all data needs an operator.
    fn settle(&mut self) {
        self.note("all faults end".to_owned());
        self.group.cluster.world.heal();
        while let Some(host) = self.stopped.pop() {
            self.group.power_on(host);
        }
        list_only_running_hosts(&mut self.group);

        for step in 0..SETTLING_STEPS {
            self.step();
            if step % 4 == 0 && self.is_settled() {
                return;
            }
            if step == SETTLING_STEPS / 2 {
                self.create_again();
            }
        }
        self.fail("the seats do not all get the data");
    }

    fn is_settled(&mut self) -> bool {
        let mut holders = 0;
        for host in self.group.cluster.hosts.clone() {
            let Ok(answer) = look(&mut self.group, host) else {
                continue;
            };
            let server = self.servers[&host];
            let is_member = server
                .disk
                .is_some_and(|disk| disk.identity.ordinal == answer.ordinal);
            let has_voters = self.group.cluster.world.quorum(host).voters_alive == 3;
            let roster = self.group.cluster.world.machine(host).roster();
            let is_calm = roster.list.data_problem.is_none()
                && roster
                    .list
                    .full
                    .contains(&self.group.cluster.world.id(host));
            if server.phase != Phase::Running || !is_member || !has_voters || !is_calm {
                return false;
            }
            holders += 1;
        }
        holders == 3
    }

    /// Follows the status once the agents have not managed by themselves, which must mean that no data is left.
    fn create_again(&mut self) {
        if self.servers.values().any(|server| server.disk.is_some()) || self.last_data.is_empty() {
            self.fail("an operator is needed although no data has been lost");
        }

        // A server that waits to join has not said that it is empty.
        let hosts = self.group.cluster.hosts.clone();
        for host in &hosts {
            let report = self.report(*host, Data::Absent, None);
            send(&mut self.group, *host, report).unwrap();
        }
        self.group.run_for(10 * SECOND);

        let host = hosts
            .into_iter()
            .find(|host| look(&mut self.group, *host).is_ok())
            .unwrap();
        if !matches!(
            data_problem(&self.group, host),
            Some(DataProblem::AllLost | DataProblem::NoCreator { is_awaited: true })
        ) {
            self.fail("the status does not show the loss");
        }
        self.note(format!("an operator makes {host} the creator"));
        order_creation(&mut self.group, host).unwrap();
        self.has_cluster = false;
        self.written_ordinals.clear();
        self.servers
            .values_mut()
            .for_each(|server| server.phase = Phase::Starting);
    }

    fn step(&mut self) {
        let confirmed =
            Vec::from_iter(self.terminated.iter().map(|host| digest(&instance(*host)))).join(",");
        for host in self.group.cluster.hosts.clone() {
            if !confirmed.is_empty() {
                let now = self.group.cluster.world.now;
                let machine = self.group.cluster.world.machine_mut(host).unwrap();
                machine.set_tag(ReservedTag::Terminated, Some(&confirmed), now);
            }
            if self.rng.random() {
                self.advance_server(host);
            }

            let world = &self.group.cluster.world;
            let is_known_to = |other: &HostIndex| {
                *other != host
                    && world
                        .machine(*other)
                        .roster()
                        .list
                        .full
                        .contains(&world.id(host))
            };
            let is_known = self.servers[&host].phase == Phase::Running
                && self.group.cluster.hosts.iter().any(is_known_to);
            self.server(host).is_known |= is_known;

            let server = self.servers[&host];
            let is_joining =
                matches!(server.phase, Phase::Joining(_)) && self.recipe != Recipe::Plain;
            let own_id = self.group.cluster.world.id(host);
            let roster = self.group.cluster.world.machine(host).roster();
            if is_joining && roster.list.full.contains(&own_id) {
                self.fail(&format!("{host} counts as a copy before it has data"));
            }

            let is_advised = matches!(
                data_problem(&self.group, host),
                Some(DataProblem::CreatorDown(_))
            );
            if is_advised
                && self.rng.random_bool(0.2)
                && order_creation(&mut self.group, host).is_ok()
            {
                self.note(format!("an operator makes {host} the creator"));
            }
        }
        self.group.run_for(STEP);
    }

    fn advance_server(&mut self, host: HostIndex) {
        let phase = match self.server(host).phase {
            Phase::Starting => self.start(host).unwrap_or_default(),
            Phase::Reporting(place, creates) => self.report_start(host, place, creates),
            Phase::Creating(place) => {
                self.note(format!("{host} creates the cluster"));
                if self.has_cluster {
                    self.fail("a second cluster is created");
                }
                self.has_cluster = true;
                self.write(host, place)
            }
            Phase::Joining(place) => self.join(host, place),
            Phase::Running => self.watch_seat(host),
        };
        self.server(host).phase = phase;
    }

    fn start(&mut self, host: HostIndex) -> Result<Phase, NoPeers> {
        let disk = self.server(host).disk;
        let is_plain = self.recipe == Recipe::Plain;
        if disk.is_some() || !is_plain {
            let data = if disk.is_some() {
                Data::Present
            } else {
                Data::Absent
            };
            let report = self.report(host, data, disk);
            let sent = send(&mut self.group, host, report);
            if let (Err(NoPeers::Refused(Refusal::Replaced(ordinal))), Some(disk)) = (&sent, disk) {
                if self.last_data[&disk.seat] == *ordinal {
                    self.fail(&format!("the latest data of seat {} is refused", disk.seat));
                }
                self.note(format!("{host} moves its data aside"));
                *self.server(host) = Server::default();
            }
            sent?;
        }

        let asker = if is_plain {
            Asker::Server
        } else {
            Asker::Launcher
        };
        let world = &mut self.group.cluster.world;
        let answer = world.drive_machine(host, |machine, now| machine.ask_for_peers(asker, now))?;
        let place = place_of(&answer);

        if let Some(disk) = disk {
            // Data without an identity cannot be told that its member has been replaced, and has no claim to an ordinal
            // if its only report was lost with its agent's state.
            let is_replaced = self.last_data[&disk.seat] != disk.identity.ordinal;
            let may_be_new_member = is_plain && (is_replaced || !self.servers[&host].is_known);
            if place.identity != disk.identity && !may_be_new_member {
                self.fail(&format!(
                    "the data of {host} has {disk:?}, and gets {place:?}"
                ));
            }
            self.server(host).disk = Some(place);
            self.fill(place);
            return Ok(Phase::Running);
        }
        if !is_plain && self.written_ordinals.contains(&answer.ordinal) {
            self.fail(&format!(
                "{host} starts empty with the used ordinal {}",
                answer.ordinal
            ));
        }

        if answer.create || self.recipe == Recipe::Command {
            self.server(host).is_unwritten = !is_plain;
            return Ok(Phase::Reporting(place, answer.create));
        }
        Ok(Phase::Joining(place))
    }

    fn report_start(&mut self, host: HostIndex, place: Place, creates: bool) -> Phase {
        let report = if creates {
            // The ballot may succeed even if the server never learns of that.
            self.fill(place);
            self.report(host, Data::Present, Some(place))
        } else {
            SeatReport {
                is_unnamed: true,
                is_start: true,
                ..self.report(host, Data::Absent, Some(place))
            }
        };
        let has_cluster = self.group.cluster_id_on(host).is_some();
        match send(&mut self.group, host, report) {
            Ok(()) if has_cluster && creates => Phase::Creating(place),
            Ok(()) if has_cluster => Phase::Joining(place),
            Err(refusal)
                if refusal.is_final()
                    || self.recipe != Recipe::Plain && refusal != NoPeers::Agreeing =>
            {
                Phase::Starting
            }
            Ok(()) | Err(_) => Phase::Reporting(place, creates),
        }
    }

    /// Copies the data, or gives up and starts again if no peer runs.
    fn join(&mut self, host: HostIndex, place: Place) -> Phase {
        let has_donor = self
            .servers
            .values()
            .any(|server| server.phase == Phase::Running);
        if !has_donor || !self.holds(host, place) {
            return Phase::Starting;
        }
        if self.rng.random_bool(0.8) {
            return Phase::Joining(place);
        }

        self.note(format!(
            "{host} has copied the data as {}",
            place.identity.ordinal
        ));
        self.write(host, place)
    }

    /// A server restarts if its host has another ordinal or no seat, as those of the examples do.
    fn watch_seat(&mut self, host: HostIndex) -> Phase {
        let disk = self.server(host).disk;
        match disk {
            Some(disk) if self.holds(host, disk) => Phase::Running,
            Some(_) | None => Phase::Starting,
        }
    }

    fn holds(&mut self, host: HostIndex, place: Place) -> bool {
        match look(&mut self.group, host) {
            Ok(answer) => place_of(&answer) == place,
            Err(refusal) => !matches!(refusal, NoPeers::NoSeat(_)),
        }
    }

    /// Gives the server its data. Its next start reports that.
    fn write(&mut self, host: HostIndex, place: Place) -> Phase {
        let server = self.server(host);
        server.disk = Some(place);
        server.is_unwritten = false;
        self.written_ordinals.push(place.identity.ordinal);
        self.fill(place);
        Phase::Starting
    }

    fn fill(&mut self, place: Place) {
        self.last_data.insert(place.seat, place.identity.ordinal);
    }

    fn report(&self, host: HostIndex, data: Data, place: Option<Place>) -> SeatReport {
        SeatReport {
            is_unnamed: true,
            report: ServerReport {
                unwritten: data == Data::Absent && self.servers[&host].is_unwritten,
                ..server_report(&self.group, host, data)
            },
            identity: place
                .map(|place| place.identity)
                .filter(|_identity| self.recipe != Recipe::Plain),
            is_start: false,
        }
    }

    fn server(&mut self, host: HostIndex) -> &mut Server {
        self.servers.get_mut(&host).unwrap()
    }

    fn note(&mut self, event: String) {
        let time = self.group.cluster.world.elapsed().as_secs_f32();
        self.story.push(format!("{time:7.2} {event}"));
    }

    #[track_caller]
    fn fail(&mut self, what: &str) -> ! {
        for host in self.group.cluster.hosts.clone() {
            let seats = look(&mut self.group, host).map(|answer| (answer.seat, answer.ordinal));
            let tags = &self.group.cluster.world.gossip(host).own_metadata().tags;
            let tags = [ReservedTag::Seats, ReservedTag::VoterNotes]
                .map(|tag| tag.of(tags).map(str::to_owned));
            let problem = data_problem(&self.group, host);
            self.note(format!(
                "{host}: {seats:?} {problem:?} {tags:?} {:?}",
                self.servers[&host]
            ));
        }
        panic!(
            "seed {} with {:?}: {what}\n{}",
            self.seed,
            self.recipe,
            self.story.join("\n")
        );
    }
}

fn place_of(answer: &Peers) -> Place {
    Place {
        seat: answer.seat,
        identity: DataIdentity {
            cluster_id: answer.cluster_id,
            ordinal: answer.ordinal,
        },
    }
}
