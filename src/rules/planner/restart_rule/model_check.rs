//! Explores three Chronik servers with two partitions, through two replacements at new addresses and the restarts that
//! follow. No leader may lack an acknowledged message, and some server with an old address can always restart in the end.
//!
//! Turns have their own check, so one server restarts at a time. Chronik's losses without any restart are left out: a
//! follower that misses a write leaves the in-sync set at once, and no leadership returns to an unmeasured follower.

use super::{check_election, check_groups};
use crate::{
    admission::{Redundancy, ReplicaGroup},
    state_search::StateSearch,
};

const SERVERS: [usize; 3] = [0, 1, 2];

#[test]
fn restarts_lose_nothing_and_finish() {
    assert_eq!(explore(None), None);
}

#[test]
fn restart_during_the_copy_loses_messages() {
    assert_eq!(explore(Some(Mutant::IgnoresCopy)), Some(Failure::Loss));
}

#[test]
fn restart_before_the_first_count_of_voters_loses_messages() {
    assert_eq!(explore(Some(Mutant::IgnoresCount)), Some(Failure::Loss));
}

#[test]
fn waiting_for_every_replica_never_ends() {
    assert_eq!(explore(Some(Mutant::AwaitsAll)), Some(Failure::Deadlock));
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mutant {
    IgnoresCopy,
    IgnoresCount,
    AwaitsAll,
}

#[derive(Debug, PartialEq, Eq)]
enum Failure {
    Loss,
    Deadlock,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Replica {
    InSync,
    /// It lacks messages, but Chronik lists it as in sync and may fail over to it.
    Unmeasured,
    Behind,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Partition {
    leader: usize,
    replicas: [Replica; 3],
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct World {
    /// Each prefers the server of its own index as its leader.
    partitions: [Partition; 2],
    /// Whether the first server has an old address of the second.
    has_old_address: [[bool; 3]; 3],
    stopped: Option<usize>,
    /// The server that has counted no voters so far.
    settling: Option<usize>,
    is_settling_server_elected: bool,
    replacements_left: u8,
}

fn explore(mutant: Option<Mutant>) -> Option<Failure> {
    let mut search = StateSearch::new(World {
        partitions: [0, 1].map(|leader| Partition {
            leader,
            replicas: [Replica::InSync; 3],
        }),
        has_old_address: [[false; 3]; 3],
        stopped: None,
        settling: None,
        is_settling_server_elected: false,
        replacements_left: 2,
    });

    while let Some(world) = search.pop() {
        let lacks_messages = |it: &Partition| it.replicas[it.leader] != Replica::InSync;
        if world.partitions.iter().any(lacks_messages) {
            return Some(Failure::Loss);
        }

        let progress = [world.recoveries(), world.restarts(mutant)].concat();
        if progress.is_empty() && world.has_old_address.as_flattened().contains(&true) {
            return Some(Failure::Deadlock);
        }

        for next in [
            progress,
            world.writes(),
            world.moves(),
            world.replacements(),
        ]
        .concat()
        {
            search.push(next, ());
        }
    }
    None
}

impl World {
    fn can_fetch(&self, follower: usize, leader: usize) -> bool {
        let are_running = self.stopped != Some(follower) && self.stopped != Some(leader);
        are_running && !self.has_old_address[follower][leader]
    }

    /// Returns the replicas that the driver confirms as in sync.
    fn current(&self, partition: &Partition) -> Vec<usize> {
        let is_current = |server: &usize| {
            partition.replicas[*server] == Replica::InSync
                && self.can_fetch(*server, partition.leader)
        };
        SERVERS.into_iter().filter(is_current).collect()
    }

    fn may_restart(&self, server: usize, mutant: Option<Mutant>) -> bool {
        let groups = self.partitions.map(|partition| {
            let current = self.current(&partition).into_iter().collect();
            ReplicaGroup::new(
                String::new(),
                Redundancy::Replicated(2),
                SERVERS.into(),
                current,
            )
        });
        let stops = |other: &usize| *other == server || mutant == Some(Mutant::AwaitsAll);
        let is_copied = check_groups(&groups, stops).is_ok();

        let others = SERVERS.into_iter().filter(|other| *other != server);
        let others = others.map(|other| ("", self.settling == Some(other)));
        let has_counted = check_election(others).is_ok();

        (is_copied || mutant == Some(Mutant::IgnoresCopy))
            && (has_counted || mutant == Some(Mutant::IgnoresCount))
    }

    /// Stops a server that has an old address. In the worst case, that elects the newest one.
    fn restarts(&self, mutant: Option<Mutant>) -> Vec<Self> {
        let mut worlds = Vec::new();
        for server in SERVERS {
            let must_restart = self.has_old_address[server].contains(&true);
            if must_restart && self.stopped.is_none() && self.may_restart(server, mutant) {
                worlds.push(Self {
                    stopped: Some(server),
                    is_settling_server_elected: self.settling.is_some(),
                    ..*self
                });
            }
        }
        worlds
    }

    /// Returns the steps that are certain to happen: a start, a count of the voters, and a follower catching up.
    fn recoveries(&self) -> Vec<Self> {
        let mut worlds = Vec::new();
        if let Some(server) = self.stopped {
            let mut next = *self;
            next.stopped = None;
            next.has_old_address[server] = [false; 3];
            worlds.push(next);
        }

        if self.settling.is_some() {
            let mut next = *self;
            if self.is_settling_server_elected {
                next.partitions[0].leader = 0;
                next.partitions[1].leader = 1;
            }
            next.settling = None;
            next.is_settling_server_elected = false;
            worlds.push(next);
        }

        for (index, partition) in self.partitions.iter().enumerate() {
            for server in SERVERS {
                let is_behind = partition.replicas[server] != Replica::InSync;
                if is_behind && self.can_fetch(server, partition.leader) {
                    let mut next = *self;
                    next.partitions[index].replicas[server] = Replica::InSync;
                    worlds.push(next);
                }
            }
        }
        worlds
    }

    /// Acknowledges a message that two replicas have.
    fn writes(&self) -> Vec<Self> {
        let mut worlds = Vec::new();
        for (index, partition) in self.partitions.iter().enumerate() {
            if let [one, other] = self.current(partition)[..] {
                let mut replicas = [Replica::Behind; 3];
                replicas[one] = Replica::InSync;
                replicas[other] = Replica::InSync;

                let mut next = *self;
                next.partitions[index].replicas = replicas;
                worlds.push(next);
            }
        }
        worlds
    }

    /// Fails a partition over, or returns it to its preferred leader.
    fn moves(&self) -> Vec<Self> {
        let mut worlds = Vec::new();
        for (index, partition) in self.partitions.iter().enumerate() {
            for server in SERVERS {
                let is_heir = self.stopped == Some(partition.leader)
                    && partition.replicas[server] != Replica::Behind;
                let is_preferred = server == index && self.current(partition).contains(&server);
                if is_heir || is_preferred {
                    let mut next = *self;
                    next.partitions[index].leader = server;
                    worlds.push(next);
                }
            }
        }
        worlds
    }

    /// Replaces a server with an empty one at a new address, if its partitions can fail over.
    fn replacements(&self) -> Vec<Self> {
        if self.replacements_left == 0 || self.stopped.is_some() || self.settling.is_some() {
            return Vec::new();
        }
        SERVERS
            .into_iter()
            .filter_map(|server| self.replace(server))
            .collect()
    }

    fn replace(mut self, server: usize) -> Option<Self> {
        for partition in &mut self.partitions {
            partition.replicas[server] = Replica::Unmeasured;
            if partition.leader == server {
                partition.leader = partition
                    .replicas
                    .iter()
                    .position(|it| *it == Replica::InSync)?;
            }
        }

        for addresses in &mut self.has_old_address {
            addresses[server] = true;
        }
        self.has_old_address[server] = [false; 3];
        self.settling = Some(server);
        self.replacements_left -= 1;
        Some(self)
    }
}
