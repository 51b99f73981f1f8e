//! Model check of the shipped rules for the creator, with servers that follow the manual's recipe.
//!
//! Servers crash and lose their disks, hosts are terminated, and any voter may be replaced, even one that runs. Gossip
//! is as late as it can be: an agent may know an old list, a report of data may never spread, and no agent hears what
//! another's server was told. A ballot is one step, because the parent module shows that only one value is chosen.
//!
//! Invariant: the hosts never have the data of two clusters.

use super::{id, node_of};
use crate::{
    bootstrap::ServerUse,
    state_search::StateSearch,
    succession::{
        creator::{Asker, CreatorFacts, Verdict, VoterFacts},
        seats::Creation,
    },
};

/// Three founders, and one successor.
const HOSTS: usize = 4;
const SUCCESSOR: usize = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mutant {
    /// The server reports its data only after it has created the cluster.
    ReportsLate,
    /// A majority is enough to name a second creator.
    NeedsNoWitnesses,
    /// A server that has been given its peers counts as empty unless it reports data.
    TakesSilenceForNoData,
    /// A creator that is out of reach counts as terminated.
    TakesDownForTerminated,
    /// The list does not remember that a voter was replaced while its server could run.
    ForgetsReplacedVoter,
}

/// How far a server has come in creating a cluster. Any server that has been answered may also join one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
enum Phase {
    #[default]
    Idle,
    ToldToCreate,
    ReadyToCreate,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct List {
    voters: [bool; HOSTS],
    creation: Creation,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Host {
    is_terminated: bool,
    list: List,
    server: ServerUse,
    phase: Phase,
    /// The number of the cluster whose data is on the disk.
    data: Option<u8>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct World {
    chosen: List,
    hosts: [Host; HOSTS],
    clusters: u8,
}

impl World {
    fn start() -> Self {
        let list = List {
            voters: [true, true, true, false],
            creation: Creation::default(),
        };
        let host = Host {
            is_terminated: false,
            list,
            server: ServerUse::Unused,
            phase: Phase::Idle,
            data: None,
        };
        Self {
            chosen: list,
            hosts: [host; HOSTS],
            clusters: 0,
        }
    }

    fn existing(&self) -> impl Iterator<Item = usize> {
        (0..HOSTS).filter(|host| !self.hosts[*host].is_terminated)
    }

    fn live_voters(&self) -> Vec<usize> {
        Vec::from_iter(self.existing().filter(|host| self.chosen.voters[*host]))
    }

    fn has_two_clusters(&self) -> bool {
        let mut data = self.existing().filter_map(|host| self.hosts[host].data);
        let first = data.next();
        data.any(|other| Some(other) != first)
    }

    /// Returns what the agent of `me` knows.
    fn facts(&self, me: usize, mutant: Option<Mutant>) -> CreatorFacts {
        let own = &self.hosts[me];
        let creator = own.list.creation.creator.map(node_of);

        let describe = |host: usize| {
            let mut server = if host == me {
                own.server
            } else {
                ServerUse::Unused
            };
            if mutant == Some(Mutant::TakesSilenceForNoData) && server == ServerUse::Answered {
                server = ServerUse::Unused;
            }

            let is_mistaken = mutant == Some(Mutant::TakesDownForTerminated)
                && host != me
                && Some(host) == creator;
            let is_terminated = self.hosts[host].is_terminated || is_mistaken;
            VoterFacts {
                server,
                claims_data: server == ServerUse::Started,
                is_live: !is_terminated,
                is_terminated,
            }
        };

        let voters = (0..HOSTS).filter(|host| own.list.voters[*host]);
        CreatorFacts {
            me: id(me),
            creation: own.list.creation,
            voters: voters.map(|host| (id(host), describe(host))).collect(),
            live_data_holder: None,
            is_data_reported: own.server == ServerUse::Started,
            has_had_own_data: own.server == ServerUse::Started,
            // These values never hold a server back, so they allow the most behaviours.
            is_own_server_empty: false,
            awaits_ballot: true,
        }
    }

    fn with(&self, host: usize, change: impl FnOnce(&mut Host)) -> Self {
        let mut next = self.clone();
        change(&mut next.hosts[host]);
        next
    }

    fn successors(&self, mutant: Option<Mutant>) -> Vec<Self> {
        let mut successors = Vec::new();

        for host in self.existing() {
            successors.push(self.with(host, |it| it.list = self.chosen));
            successors.push(self.with(host, |it| {
                it.phase = Phase::Idle;
                it.data = None;
            }));
            successors.push(self.with(host, |it| {
                *it = Self::start().hosts[host];
                it.is_terminated = true;
            }));
            successors.extend(self.follow_recipe(host, mutant));
        }
        // The hosts 1 and 2 are interchangeable too.
        for voter in [0, 1] {
            successors.extend(self.replace(voter, mutant));
        }
        successors
    }

    /// Returns the states after the next step of the server of `host`.
    fn follow_recipe(&self, host: usize, mutant: Option<Mutant>) -> Vec<Self> {
        let own = self.hosts[host];
        if own.data.is_some() {
            // A report of that data could only prevent further creators.
            return Vec::new();
        }

        match own.phase {
            Phase::Idle => {
                let mut successors = self.ask(host, mutant);
                successors.push(self.with(host, Host::report_empty));
                successors.extend(self.join(host));
                successors
            }
            Phase::ToldToCreate => vec![self.with(host, |it| {
                it.phase = Phase::ReadyToCreate;
                if mutant != Some(Mutant::ReportsLate) {
                    it.server = ServerUse::Started;
                }
            })],
            Phase::ReadyToCreate => {
                let mut next = self.with(host, |it| it.data = Some(self.clusters));
                next.hosts[host].phase = Phase::Idle;
                next.clusters += 1;
                vec![next]
            }
        }
    }

    fn join(&self, host: usize) -> Option<Self> {
        let data = self.existing().find_map(|peer| self.hosts[peer].data)?;
        let has_peers = self.hosts[host].server != ServerUse::Unused;
        has_peers.then(|| self.with(host, |it| it.data = Some(data)))
    }

    fn ask(&self, host: usize, mutant: Option<Mutant>) -> Vec<Self> {
        if !self.hosts[host].list.voters[host] {
            return Vec::new();
        }

        let answer = |phase| {
            self.with(host, |it| {
                it.phase = phase;
                if it.server == ServerUse::Unused {
                    it.server = ServerUse::Answered;
                }
            })
        };
        match self.facts(host, mutant).verdict(Asker::Server) {
            Verdict::Create => vec![answer(Phase::ToldToCreate)],
            Verdict::Join => vec![answer(Phase::Idle)],
            Verdict::Apply => Vec::from_iter(self.appoint(host, mutant)),
            Verdict::AwaitCreator(_) => Vec::new(),
        }
    }

    /// Runs the ballot that makes `host` the creator. It tells each voter the chosen list before that one answers.
    fn appoint(&self, host: usize, mutant: Option<Mutant>) -> Option<Self> {
        // The hosts are interchangeable until there is a creator.
        let is_symmetric = self.chosen.creation.creator.is_none() && host != 0;
        if self.hosts[host].list != self.chosen || is_symmetric {
            return None;
        }

        let mut consenting = self.live_voters();
        consenting.retain(|voter| {
            let informed = self.with(*voter, |it| it.list = self.chosen);
            informed.facts(*voter, mutant).may_appoint()
        });
        let facts = self.facts(host, mutant);
        let has_witnesses = mutant == Some(Mutant::NeedsNoWitnesses)
            || facts
                .witnesses()
                .all(|witness| consenting.contains(&node_of(witness)));
        if consenting.len() < 2 || !has_witnesses {
            return None;
        }

        let mut next = self.clone();
        next.chosen.creation.creator = Some(id(host));
        next.hosts[host].list = next.chosen;
        Some(next)
    }

    /// Lets the successor take the seat of `voter`.
    fn replace(&self, voter: usize, mutant: Option<Mutant>) -> Option<Self> {
        let successor = &self.hosts[SUCCESSOR];
        let is_waiting = !successor.is_terminated && !self.chosen.voters[SUCCESSOR];
        if !is_waiting || successor.list != self.chosen || self.live_voters().len() < 2 {
            return None;
        }

        let mut next = self.clone();
        next.chosen.voters[voter] = false;
        next.chosen.voters[SUCCESSOR] = true;
        if mutant != Some(Mutant::ForgetsReplacedVoter) {
            let facts = self.facts(SUCCESSOR, mutant);
            next.chosen.creation = facts.next_creation(|other| *other != id(voter));
        }
        next.hosts[SUCCESSOR].list = next.chosen;
        Some(next)
    }

    /// Returns true if the creator is terminated, and all hosts that can have a seat are known to be empty.
    fn is_takeover_due(&self) -> bool {
        let Some(creator) = self.chosen.creation.creator else {
            return false;
        };
        let is_empty_voter =
            |host: usize| self.chosen.voters[host] && self.hosts[host].server == ServerUse::Unused;
        let mut existing = self.existing();

        self.hosts[node_of(creator)].is_terminated
            && !self.chosen.creation.may_have_data
            && self.live_voters().len() >= 2
            && existing
                .all(|host| is_empty_voter(host) || host == SUCCESSOR && !self.chosen.voters[host])
    }
}

impl Host {
    fn report_empty(&mut self) {
        if self.server == ServerUse::Answered {
            self.server = ServerUse::Unused;
        }
    }
}

/// Visits every reachable state, until `is_found` returns true.
fn search(mutant: Option<Mutant>, mut is_found: impl FnMut(&World) -> bool) -> bool {
    let mut search = StateSearch::new(World::start());

    while let Some(world) = search.pop() {
        if is_found(&world) {
            return true;
        }
        // Two creations are enough to show a second cluster.
        if world.clusters < 2 {
            for next in world.successors(mutant) {
                search.push(next, ());
            }
        }
    }
    false
}

#[test]
fn recipe_never_makes_two_clusters() {
    let mut has_seen_second_creation = false;

    let has_two_clusters = search(None, |world| {
        has_seen_second_creation |= world.clusters == 2;
        world.has_two_clusters()
    });

    assert!(!has_two_clusters);
    assert!(
        has_seen_second_creation,
        "the model never replaces a creator that was terminated with its data"
    );
}

#[test]
fn any_voter_can_take_over_from_a_terminated_creator_if_no_server_has_data() {
    let mut takeovers = 0;

    search(None, |world| {
        if !world.is_takeover_due() {
            return false;
        }
        for voter in world.live_voters() {
            let informed = world.with(voter, |it| it.list = world.chosen);
            let verdict = informed.facts(voter, None).verdict(Asker::Server);

            assert_eq!(verdict, Verdict::Apply, "{world:?}");
            assert!(informed.appoint(voter, None).is_some(), "{world:?}");
            takeovers += 1;
        }
        false
    });

    assert!(takeovers > 0);
}

/// Shows that the check can fail: with each injected bug, it finds a run that ends with two clusters.
#[test]
fn check_catches_each_way_to_a_second_cluster() {
    for mutant in [
        Mutant::ReportsLate,
        Mutant::NeedsNoWitnesses,
        Mutant::TakesSilenceForNoData,
        Mutant::TakesDownForTerminated,
        Mutant::ForgetsReplacedVoter,
    ] {
        assert!(search(Some(mutant), World::has_two_clusters), "{mutant:?}");
    }
}
