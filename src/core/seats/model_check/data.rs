//! Model check of the shipped rules for the seats' data, with servers that follow the manual's recipe.
//!
//! Servers crash and lose their disks, hosts are terminated, a volume moves, and any voter may be replaced, even one that
//! runs. An operator names a creator whenever the command would be accepted and no data exists outside the seats. Gossip is as late as it
//! can be: no report spreads, and the first host may act on old seats. A ballot is one step, because the parent module
//! shows that only one value is chosen.

use crate::{
    node::NodeId,
    seats::{
        copy_state::{CopyState, LocalData, LocalServer},
        creator::{Asker, CreatorFacts, Task},
        seat_changes::Requests,
        seat_list::{Hosts, Seats},
        voter_list::{VoterList, Voters},
    },
    start::Verdict,
    state_search::StateSearch,
};

/// Three founders, and one successor.
const HOSTS: usize = 4;
const SUCCESSOR: usize = 3;
const MAX_FAULTS: u8 = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Violation {
    TwoClusters,
    /// An empty server starts with the ordinal of earlier data.
    OrdinalReused,
    /// Data starts with another ordinal, although no later data has filled its seat.
    OrdinalLost,
    /// The seat of a server that has joined is full before that server has had data.
    FalseCopy,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mutant {
    /// The creator does not wait until its seat is full.
    CreatesWithoutBallot,
    /// A seat that has not spoken counts as empty.
    TakesSilenceForEmpty,
    /// A holder that has lost its data starts like one that never had any.
    KeepsLostOrdinal,
    /// A seat forgets the data that leaves it.
    ForgetsFormerData,
    /// An empty server joins before its seat says so.
    JoinsWithoutBallot,
    /// An operator may name a creator beside a server that has joined, but has not reported data.
    IgnoresJoiner,
    /// A seat is full from the start of its empty server.
    TakesStartForData,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
enum Phase {
    #[default]
    Idle,
    ToldToCreate,
    ReadyToCreate,
    ToldToJoin,
    Copying,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Disk {
    cluster: u8,
    seat: u32,
    ordinal: u32,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Host {
    is_terminated: bool,
    server: LocalServer,
    phase: Phase,
    disk: Option<Disk>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct World {
    chosen: Seats,
    /// The seats that the first host knows while it is cut off.
    old_view: Option<Seats>,
    hosts: [Host; HOSTS],
    /// The highest ordinal under which each seat has had data, and the highest under which it has been full.
    last_data: [u32; 3],
    last_full: [u32; 3],
    clusters: u8,
    faults: u8,
    violation: Option<Violation>,
}

fn id(host: usize) -> NodeId {
    [u8::try_from(host).unwrap() + 1; 16].try_into().unwrap()
}

impl World {
    /// With `has_earlier_data`, the last founder's server has run since before the agents, and has not reported yet.
    fn start(has_earlier_data: bool) -> Self {
        let mut world = Self {
            chosen: Seats::initial((0..SUCCESSOR).map(|host| (id(host), [10, 0, 0, 1].into()))),
            old_view: None,
            hosts: [Host::default(); HOSTS],
            last_data: [0; 3],
            last_full: [0; 3],
            clusters: 0,
            faults: 0,
            violation: None,
        };
        if has_earlier_data {
            world.write(2, 0);
            world.clusters = 1;
            world.faults = MAX_FAULTS;
        }
        world
    }

    fn existing(&self) -> impl Iterator<Item = usize> {
        (0..HOSTS).filter(|host| !self.hosts[*host].is_terminated)
    }

    fn disks(&self) -> impl Iterator<Item = Disk> {
        self.hosts.iter().filter_map(|host| host.disk)
    }

    fn is_cut_off(&self, host: usize) -> bool {
        host == 0 && self.old_view.is_some()
    }

    fn view(&self, host: usize) -> &Seats {
        let old = self.old_view.as_ref().filter(|_seats| host == 0);
        old.unwrap_or(&self.chosen)
    }

    fn facts(&self, me: usize) -> CreatorFacts<'_> {
        let seats = self.view(me);
        let terminated = (0..HOSTS).filter(|host| self.hosts[*host].is_terminated);
        let gone: Voters = terminated.map(id).collect();
        let full = seats
            .occupied()
            .filter(|seat| seat.copy_state == CopyState::Full);

        CreatorFacts {
            me: id(me),
            seats,
            server: self.hosts[me].server,
            full_voter: full
                .map(|seat| seat.holder)
                .find(|it| *it != id(me) && !gone.contains(it)),
            gone,
            unseated_data: None,
            unreported: Voters::new(),
            has_had_report: false,
            may_be_bootstrapped: false,
        }
    }

    fn with(&self, change: impl FnOnce(&mut Self)) -> Self {
        let mut next = self.clone();
        change(&mut next);
        next
    }

    /// Gives the empty server of `host` the data of `cluster`.
    fn write(&mut self, host: usize, cluster: u8) {
        let Some((seat, entry)) = self.view(host).seat_of(id(host)) else {
            return;
        };
        let ordinal = entry.ordinal;

        if self.disks().any(|disk| disk.cluster != cluster) {
            self.violation = Some(Violation::TwoClusters);
        }
        self.hosts[host].disk = Some(Disk {
            cluster,
            seat,
            ordinal,
        });
        let last = &mut self.last_data[seat as usize - 1];
        *last = ordinal.max(*last);
    }

    fn successors(&self, mutant: Option<Mutant>) -> Vec<Self> {
        let mut successors = vec![self.with(|world| world.old_view = None)];
        for host in self.existing() {
            successors.push(self.follow_recipe(host, mutant));
            successors.extend(self.hold_ballot(host, false, mutant));
        }

        if self.faults < MAX_FAULTS {
            let mut faulty = self.with(|world| world.faults += 1).faults(mutant);
            faulty.retain(|next| *next != self.with(|world| world.faults += 1));
            successors.extend(faulty);
        }
        successors
    }

    fn faults(&self, mutant: Option<Mutant>) -> Vec<Self> {
        let mut next = vec![self.with(|world| {
            world.old_view.get_or_insert(self.chosen.clone());
        })];

        // The hosts 1 and 2 are interchangeable.
        for host in [0, 1]
            .into_iter()
            .filter(|host| !self.hosts[*host].is_terminated)
        {
            next.push(self.with(|world| {
                world.hosts[host].phase = Phase::Idle;
                world.hosts[host].disk = None;
            }));

            let terminated = self.with(|world| {
                world.hosts[host] = Host {
                    is_terminated: true,
                    ..Host::default()
                };
            });
            next.extend(self.replace(host, mutant));
            if let Some(replaced) = terminated.replace(host, mutant) {
                next.push(
                    replaced.with(|world| world.hosts[SUCCESSOR].disk = self.hosts[host].disk),
                );
                next.push(replaced);
            }
            next.push(terminated);
        }

        let is_any_full = self
            .chosen
            .occupied()
            .any(|seat| seat.copy_state == CopyState::Full);
        let is_creating = self
            .hosts
            .iter()
            .any(|host| host.phase == Phase::ReadyToCreate);
        let is_replaced_creator = is_creating && self.chosen.entry_of(id(SUCCESSOR)).is_some();
        let has_joiner = self.facts(1).joiner().is_some() && mutant != Some(Mutant::IgnoresJoiner);
        let has_unknown_data = (0..HOSTS).any(|host| {
            let seat = self.chosen.entry_of(id(host));
            let is_joining = seat.is_some_and(|seat| seat.copy_state == CopyState::Joining);
            let may_copy =
                self.hosts[host].disk.is_some() || self.hosts[host].phase == Phase::Copying;
            may_copy && !is_joining
        });
        if !is_any_full && !is_replaced_creator && !has_joiner && !has_unknown_data {
            let ordered = self.with(|world| world.hosts[1].server = LocalServer::default());
            next.extend(ordered.hold_ballot(1, true, mutant));
        }
        next
    }

    /// Returns the state after the next step of the server of `host`.
    fn follow_recipe(&self, host: usize, mutant: Option<Mutant>) -> Self {
        let mut next = self.clone();
        let view = self.view(host);

        match self.hosts[host].phase {
            Phase::Idle => next.report_and_ask(host, mutant),
            Phase::ToldToCreate => {
                let is_full = view
                    .entry_of(id(host))
                    .is_some_and(|seat| seat.copy_state == CopyState::Full);
                let own = &mut next.hosts[host];
                if view.creation.creator != Some(id(host)) {
                    own.phase = Phase::Idle;
                } else if is_full || mutant == Some(Mutant::CreatesWithoutBallot) {
                    own.server.has_run = true;
                    own.server.data = LocalData::Present;
                    own.phase = Phase::ReadyToCreate;
                }
            }
            Phase::ReadyToCreate => {
                next.write(host, self.clusters);
                next.clusters += 1;
                next.hosts[host].phase = Phase::Idle;
            }
            Phase::ToldToJoin => match view.entry_of(id(host)).map(|seat| seat.copy_state) {
                Some(CopyState::Joining) => next.hosts[host].phase = Phase::Copying,
                Some(CopyState::Full) => next.violation = Some(Violation::FalseCopy),
                None | Some(CopyState::Lost) => next.hosts[host].phase = Phase::Idle,
                Some(_) if mutant == Some(Mutant::JoinsWithoutBallot) => {
                    next.hosts[host].phase = Phase::Copying
                }
                Some(_) => {}
            },
            Phase::Copying => next.copy(host),
        }
        next
    }

    fn report_and_ask(&mut self, host: usize, mutant: Option<Mutant>) {
        let own = &mut self.hosts[host];
        own.server.has_asked = true;
        own.server.has_run |= own.disk.is_some();
        own.server.data = match own.disk {
            Some(_) => LocalData::Present,
            None => LocalData::Absent,
        };

        let Some((seat, entry)) = self.view(host).seat_of(id(host)) else {
            return;
        };
        let (ordinal, last_data) = (entry.ordinal, self.last_data[seat as usize - 1]);
        if let Some(disk) = self.hosts[host].disk {
            let is_latest = self.last_full[disk.seat as usize - 1] == disk.ordinal;
            if self.claim(host).is_none() && is_latest && ordinal != disk.ordinal {
                self.violation = Some(Violation::OrdinalLost);
            }
            return;
        }

        match Verdict::of(&self.facts(host), Asker::Launcher) {
            Verdict::Task(Task::Create) => {
                self.hosts[host].server.was_told_to_create = true;
                self.hosts[host].phase = Phase::ToldToCreate;
            }
            Verdict::Join => self.join(host, ordinal == last_data, mutant),
            Verdict::Task(Task::Renumber) if mutant == Some(Mutant::KeepsLostOrdinal) => {
                self.join(host, ordinal == last_data, mutant)
            }
            Verdict::Task(_) | Verdict::Wait(_) => {}
        }
    }

    /// Has a launcher announce the start of the empty server of `host`.
    fn join(&mut self, host: usize, is_ordinal_used: bool, mutant: Option<Mutant>) {
        if self.is_cut_off(host) {
            return;
        }
        if is_ordinal_used {
            self.violation = Some(Violation::OrdinalReused);
        }

        let own = &mut self.hosts[host];
        own.phase = Phase::ToldToJoin;
        own.server.was_told_to_create = false;
        own.server.data = match mutant {
            Some(Mutant::TakesStartForData) => LocalData::Present,
            Some(_) | None => LocalData::Joining,
        };
    }

    /// Gives the server of `host` its data once a peer has any. It reports that in a later step.
    fn copy(&mut self, host: usize) {
        let Some(donor) = self.disks().next().filter(|_disk| !self.is_cut_off(host)) else {
            return;
        };
        self.write(host, donor.cluster);
        self.hosts[host].phase = Phase::Idle;
    }

    /// Returns the ordinal that the data of `host` takes back.
    fn claim(&self, host: usize) -> Option<u32> {
        let own = self.hosts[host];
        let disk = own
            .disk
            .filter(|_disk| own.server.data == LocalData::Present)?;
        let seat = self.view(host).entry_of(id(host))?;
        (seat.former == Some(disk.ordinal)).then_some(disk.ordinal)
    }

    fn hold_ballot(&self, host: usize, is_ordered: bool, mutant: Option<Mutant>) -> Option<Self> {
        self.chosen.entry_of(id(host))?;
        let is_voting =
            |host: &usize| self.chosen.entry_of(id(*host)).is_some() && !self.is_cut_off(*host);
        if self.is_cut_off(host)
            || self.hosts[host].is_terminated
            || self.existing().filter(is_voting).count() < 2
        {
            return None;
        }

        let mut seen = self.chosen.clone();
        if mutant == Some(Mutant::TakesSilenceForEmpty) {
            for seat in seen
                .entries
                .iter_mut()
                .filter(|seat| seat.copy_state == CopyState::Unknown)
            {
                seat.copy_state = CopyState::Empty;
            }
        }
        let facts = CreatorFacts {
            seats: &seen,
            ..self.facts(host)
        };
        let requests = Requests {
            is_ordered,
            claim: self.claim(host),
            is_creating: self.hosts[host].phase == Phase::ToldToCreate,
            is_waiting: facts.server.has_asked,
        };

        let mut seats = seen.clone();
        facts.change_own_seat(&mut seats, requests);
        seats.creation = facts.next_creation(&seats);

        let mut next = self.clone();
        for (last_full, seat) in next.last_full.iter_mut().zip(&seats.entries) {
            if seat.copy_state == CopyState::Full {
                *last_full = seat.ordinal.max(*last_full);
            }
        }
        next.chosen = seats;
        Some(next)
    }

    /// Lets the successor take the seat of `voter`.
    fn replace(&self, voter: usize, mutant: Option<Mutant>) -> Option<Self> {
        let survivors = self
            .existing()
            .filter(|host| ![voter, SUCCESSOR].contains(host) && !self.is_cut_off(*host));
        if self.chosen.entry_of(id(SUCCESSOR)).is_some() || survivors.count() < 2 {
            return None;
        }

        let hosts = Hosts {
            target_size: 3,
            ip_of: &|_id| None,
            is_full: &|_id| false,
            heir_of: &|_seat| None,
        };
        let list = VoterList {
            index: 0,
            voters: (0..HOSTS).filter(|host| *host != voter).map(id).collect(),
        };
        let mut seats = self.chosen.follow(&list, &hosts);
        if mutant == Some(Mutant::ForgetsFormerData) {
            seats.entry_mut(id(SUCCESSOR))?.former = None;
        }
        seats.creation = self.facts(SUCCESSOR).next_creation(&seats);
        Some(self.with(|world| world.chosen = seats))
    }

    /// Returns true if the cluster forms, or forms again on every seat, once the faults end and all servers keep asking.
    fn recovers(&self) -> bool {
        let mut world = self.with(|world| world.old_view = None);
        for _ in 0..12 {
            for host in 0..HOSTS {
                if !world.hosts[host].is_terminated {
                    world = world.follow_recipe(host, None);
                    world = world.hold_ballot(host, false, None).unwrap_or(world);
                }
            }
        }

        let mut holders = world
            .existing()
            .filter(|host| world.chosen.entry_of(id(*host)).is_some());
        holders.all(|host| world.hosts[host].disk.is_some())
    }
}

/// Visits every reachable state, until `is_found` returns true.
fn search(mutant: Option<Mutant>, mut is_found: impl FnMut(&World) -> bool) -> bool {
    for has_earlier_data in [true, false] {
        let mut search = StateSearch::new(World::start(has_earlier_data));
        while let Some(world) = search.pop() {
            if is_found(&world) {
                return true;
            }
            for next in world.successors(mutant) {
                search.push(next, ());
            }
        }
    }
    false
}

#[test]
fn recipe_makes_one_cluster_and_needs_no_operator_before_data_exists() {
    let mut takeovers = 0;
    let mut renumberings = 0;

    search(None, |world| {
        assert_eq!(world.violation, None, "{world:#?}");

        let voters = world
            .existing()
            .filter(|host| world.chosen.entry_of(id(*host)).is_some());
        if !world.chosen.creation.may_have_data && voters.count() >= 2 {
            assert!(world.recovers(), "{world:#?}");
            let is_creator_lost =
                world.hosts[0].is_terminated && world.chosen.creation.creator == Some(id(0));
            takeovers += usize::from(is_creator_lost);
        }
        renumberings += usize::from(world.hosts[0].disk.is_some_and(|disk| disk.ordinal > 3));
        false
    });

    assert!(takeovers > 0 && renumberings > 0);
}

/// Shows that the check can fail: with each injected bug, it finds the violation that the rule prevents.
#[test]
fn check_catches_each_injected_bug() {
    for (mutant, violation) in [
        (Mutant::CreatesWithoutBallot, Violation::TwoClusters),
        (Mutant::TakesSilenceForEmpty, Violation::TwoClusters),
        (Mutant::KeepsLostOrdinal, Violation::OrdinalReused),
        (Mutant::ForgetsFormerData, Violation::OrdinalLost),
        (Mutant::JoinsWithoutBallot, Violation::OrdinalReused),
        (Mutant::IgnoresJoiner, Violation::TwoClusters),
        (Mutant::TakesStartForData, Violation::FalseCopy),
    ] {
        let is_caught = search(Some(mutant), |world| world.violation == Some(violation));
        assert!(is_caught, "{mutant:?}");
    }
}
