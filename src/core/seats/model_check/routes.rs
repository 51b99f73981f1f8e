//! Model check of a new cluster whose servers use both routes, while people read either on any host.
//!
//! Each server is started by a launcher, makes plain requests for its peers, or follows the decision. No note spreads by gossip,
//! and a voter learns the result of a ballot as late as it likes. The decision is given out whenever the stored facts allow
//! it, because the route that an agent has inferred is no safeguard.

use crate::{
    node::NodeId,
    seats::{
        copy_state::{CopyState, LocalData, LocalServer},
        creator::{Asker, CreatorFacts, Task},
        seat_changes::Requests,
        seat_list::Seats,
        voter_list::Voters,
    },
    start::Verdict,
    state_search::StateSearch,
};

const HOSTS: usize = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Kind {
    Launcher,
    /// It has a launcher, and the data of a cluster from before the agents.
    EarlierData,
    Plain,
    FollowsDecision,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mutant {
    /// A voter lets the creator begin although it has given out the decision.
    ConsentsAfterDecision,
    /// A voter gives out the decision while it awaits the result of that ballot.
    DecidesDuringBallot,
    /// A launcher takes a read for the word of a host's server.
    TrustsReads,
    /// A launcher's report does not take back a decision that someone has read.
    KeepsReadDecision,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Host {
    kind: Kind,
    server: LocalServer,
    seats: Seats,
    is_undecided: bool,
    /// True once the server itself has been told to create the cluster.
    is_creating: bool,
    has_started: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct World {
    chosen: Seats,
    hosts: [Host; HOSTS],
}

fn id(host: usize) -> NodeId {
    [u8::try_from(host).unwrap() + 1; 16].try_into().unwrap()
}

impl World {
    fn start(kinds: [Kind; HOSTS]) -> Self {
        let chosen = Seats::initial((0..HOSTS).map(|host| (id(host), [10, 0, 0, 1].into())));
        let hosts = kinds.map(|kind| Host {
            kind,
            server: LocalServer::default(),
            seats: chosen.clone(),
            is_undecided: false,
            is_creating: false,
            has_started: false,
        });
        Self { chosen, hosts }
    }

    fn clusters(&self) -> usize {
        let count =
            |is_counted: fn(&Host) -> bool| self.hosts.iter().filter(|it| is_counted(it)).count();
        let founders = count(|host| host.has_started && host.kind == Kind::FollowsDecision);

        count(|host| host.has_started && host.is_creating)
            + count(|host| host.kind == Kind::EarlierData)
            + usize::from(founders > HOSTS / 2)
    }

    fn facts(&self, me: usize, mutant: Option<Mutant>) -> CreatorFacts<'_> {
        let host = &self.hosts[me];
        let is_unreported = |other: &usize| self.hosts[*other].server.data == LocalData::Unreported;
        let unreported = (0..HOSTS)
            .filter(is_unreported)
            .filter(|_| mutant != Some(Mutant::TrustsReads));
        let full = host
            .seats
            .occupied()
            .filter(|seat| seat.copy_state == CopyState::Full);
        let has_data = |other: &usize| *other != me && self.hosts[*other].server.has_any_data();

        let mut server = host.server;
        server.has_launcher &= mutant != Some(Mutant::KeepsReadDecision);
        CreatorFacts {
            me: id(me),
            seats: &host.seats,
            server,
            gone: Voters::new(),
            full_voter: full.map(|seat| seat.holder).find(|it| *it != id(me)),
            // One gossip record says both that a server has reported, and whether it has data.
            unseated_data: (0..HOSTS).find(has_data).map(id),
            unreported: unreported.map(id).collect(),
            has_had_report: false,
            may_be_bootstrapped: false,
        }
    }

    fn with(&self, host: usize, change: impl FnOnce(&mut Host)) -> Self {
        let mut next = self.clone();
        change(&mut next.hosts[host]);
        next
    }

    fn successors(&self, mutant: Option<Mutant>) -> Vec<Self> {
        let mut next = Vec::new();
        for host in 0..HOSTS {
            next.push(self.learn(host));
            next.push(self.ask_for_peers(host, Asker::Server, mutant).0);
            next.extend(self.ask_for_decision(host, mutant));
            next.extend(self.run_server(host, mutant));
            // Someone tries a launcher by hand, before the server has started.
            if self.hosts[host].kind == Kind::FollowsDecision && !self.hosts[host].has_started {
                next.push(self.report(host, LocalData::Absent));
            }
            for other in (0..HOSTS).filter(|other| *other != host) {
                next.extend(self.hold_ballot(host, other, mutant));
            }
        }
        next
    }

    fn learn(&self, host: usize) -> Self {
        self.with(host, |host| {
            host.seats = self.chosen.clone();
            host.is_undecided = false;
        })
    }

    /// Also returns true if the caller is told to create the cluster.
    fn ask_for_peers(&self, host: usize, asker: Asker, mutant: Option<Mutant>) -> (Self, bool) {
        let mut next = self.with(host, |host| host.server.has_asked = true);
        let creates = Verdict::of(&next.facts(host, mutant), asker) == Verdict::Task(Task::Create);
        if creates {
            next.hosts[host].server.was_told_to_create = true;
            next.hosts[host].server.was_told_to_bootstrap = false;
        }
        (next, creates)
    }

    /// Returns `None` if the decision is not `bootstrap`.
    fn ask_for_decision(&self, host: usize, mutant: Option<Mutant>) -> Option<Self> {
        let own = &self.hosts[host];
        let is_undecided = own.is_undecided && mutant != Some(Mutant::DecidesDuringBallot);

        (!own.seats.creation.is_begun(is_undecided)).then(|| {
            self.with(host, |host| {
                host.server.was_told_to_bootstrap |= !host.server.was_told_to_create;
                host.server.has_launcher = false;
            })
        })
    }

    /// Reports `data`, as a launcher does before it asks.
    fn report(&self, host: usize, data: LocalData) -> Self {
        self.with(host, |host| {
            host.server.data = data;
            host.server.has_launcher = true;
        })
    }

    fn run_server(&self, host: usize, mutant: Option<Mutant>) -> Option<Self> {
        let own = &self.hosts[host];
        if own.is_creating {
            let is_full = own.seats.entry_of(id(host))?.copy_state == CopyState::Full;
            return is_full.then(|| self.with(host, |host| host.has_started = true));
        }

        let (next, creates) = match own.kind {
            Kind::Launcher => {
                self.report(host, LocalData::Absent)
                    .ask_for_peers(host, Asker::Launcher, mutant)
            }
            Kind::EarlierData => return Some(self.report(host, LocalData::Present)),
            Kind::Plain => self.ask_for_peers(host, Asker::Server, mutant),
            Kind::FollowsDecision => {
                let next = self.ask_for_decision(host, mutant)?;
                return Some(next.with(host, |host| host.has_started = true));
            }
        };
        Some(next.with(host, |host| host.is_creating = creates))
    }

    /// Has `host` change its own seat with the vote of `other`, which does not learn the result.
    fn hold_ballot(&self, host: usize, other: usize, mutant: Option<Mutant>) -> Option<Self> {
        let mut next = self.learn(host).learn(other);
        let facts = next.facts(host, mutant);
        let requests = Requests {
            is_creating: next.hosts[host].is_creating,
            is_waiting: facts.server.has_asked,
            ..Requests::default()
        };
        let mut seats = self.chosen.clone();
        facts.change_own_seat(&mut seats, requests);
        seats.creation = facts.next_creation(&seats);

        let voter = next.facts(other, mutant);
        let is_new_creator = seats.creation.creator != self.chosen.creation.creator;
        let consents = (!is_new_creator || voter.allows_new_creator())
            && (voter.allows_creation(&seats) || mutant == Some(Mutant::ConsentsAfterDecision));
        if !consents || seats == self.chosen {
            return None;
        }

        next.hosts[other].is_undecided = true;
        next.hosts[host].seats = seats.clone();
        next.chosen = seats;
        Some(next)
    }

    /// Returns true if the cluster is created once the reads end, and all servers keep asking.
    fn is_created_in_the_end(&self, mutant: Option<Mutant>) -> bool {
        let mut world = self.clone();
        for _ in 0..6 {
            for host in 0..HOSTS {
                world = world.learn(host);
                world = world.run_server(host, mutant).unwrap_or(world);
                for other in (0..HOSTS).filter(|other| *other != host) {
                    world = world.hold_ballot(host, other, mutant).unwrap_or(world);
                }
            }
        }
        world.clusters() == 1
    }
}

/// Returns a reachable state for which `is_wanted` returns true.
fn find(
    kinds: [Kind; HOSTS],
    mutant: Option<Mutant>,
    is_wanted: impl Fn(&World) -> bool,
) -> Option<World> {
    let mut search = StateSearch::new(World::start(kinds));
    while let Some(world) = search.pop() {
        if is_wanted(&world) {
            return Some(world);
        }
        for next in world.successors(mutant) {
            search.push(next, ());
        }
    }
    None
}

const BESIDE_TWO_FOUNDERS: [Kind; HOSTS] =
    [Kind::Plain, Kind::FollowsDecision, Kind::FollowsDecision];
const BESIDE_EARLIER_DATA: [Kind; HOSTS] = [Kind::Launcher, Kind::Launcher, Kind::EarlierData];
const LAUNCHERS: [Kind; HOSTS] = [Kind::Launcher; HOSTS];

/// The order of the hosts decides only whose ballot comes first, and the model tries each.
fn assert_one_cluster(kinds: [Kind; HOSTS]) {
    assert_eq!(find(kinds, None, |world| world.clusters() > 1), None);
    assert!(
        find(kinds, None, |world| world.clusters() == 1).is_some(),
        "{kinds:?}"
    );
}

#[test]
fn servers_on_both_routes_make_at_most_one_cluster() {
    assert_one_cluster(BESIDE_TWO_FOUNDERS);
    assert_one_cluster(BESIDE_EARLIER_DATA);
}

#[test]
fn other_mixes_of_servers_make_at_most_one_cluster() {
    use Kind::{FollowsDecision, Launcher, Plain};

    assert_one_cluster([Launcher, FollowsDecision, FollowsDecision]);
    assert_one_cluster([Launcher, Plain, FollowsDecision]);
    assert_one_cluster([Plain, Plain, FollowsDecision]);
    assert_one_cluster([Launcher, Launcher, Plain]);
}

#[test]
fn no_read_keeps_launchers_from_creating_their_cluster() {
    assert_eq!(
        find(LAUNCHERS, None, |world| !world.is_created_in_the_end(None)),
        None
    );
}

#[test]
fn check_catches_each_injected_bug() {
    for (mutant, kinds) in [
        (Mutant::ConsentsAfterDecision, BESIDE_TWO_FOUNDERS),
        (Mutant::DecidesDuringBallot, BESIDE_TWO_FOUNDERS),
        (Mutant::TrustsReads, BESIDE_EARLIER_DATA),
    ] {
        let found = find(kinds, Some(mutant), |world| world.clusters() > 1);
        assert!(found.is_some(), "{mutant:?}");
    }

    let mutant = Some(Mutant::KeepsReadDecision);
    assert!(
        find(LAUNCHERS, mutant, |world| !world
            .is_created_in_the_end(mutant))
        .is_some()
    );
}
