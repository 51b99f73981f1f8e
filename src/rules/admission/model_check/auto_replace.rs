//! Model check of `--auto-replace`, against the shipped rule.
//!
//! A producer writes to one partition while followers lag, and one voter is cut off, loses power or is terminated. A blank
//! host waits. The model follows Chronik: a write needs only some of the in-sync replicas, their list is out of date
//! between two measurements, and a takeover can make any survivor the partition's leader.
//!
//! Each mutant hides one fact from the rule, and so disables the condition that reads it.

use std::collections::BTreeSet;

use chronik_core::bootstrap::ServerId;

use crate::{
    admission::{
        ClusterObservation, Decider, PersistedOrdinals, Placement, Redundancy, ReplicaGroup,
        fixture::{self, CHRONIK, id, member},
        takeover,
    },
    state_search::StateSearch,
};

/// The voter that fails.
const OLD: usize = 0;

const LOST: &str = "a survivor that lacks an acknowledged message can become the leader";
const DUPLICATE: &str = "two servers run under one id";
const UNASKED: &str = "a host is replaced without consent";
const UNKNOWN_PROCEDURE: &str = "a host of another version is replaced";

const USUAL: Cluster = Cluster {
    voters: 3,
    replicas: 3,
    copies_per_write: 2,
    version: Version::Current,
    host_without_consent: None,
};

#[test]
fn dead_host_is_replaced_and_no_message_is_lost() {
    let takeovers = explore(USUAL, None).unwrap();

    assert!(takeovers > 0);
}

#[test]
fn survivors_must_be_in_sync() {
    assert_eq!(explore(USUAL, Some(Mutant::RunningIsInSync)), Err(LOST));
}

#[test]
fn in_sync_replicas_must_be_measured_after_the_failure() {
    assert_eq!(explore(USUAL, Some(Mutant::AnyMeasurement)), Err(LOST));
}

#[test]
fn silence_does_not_prove_that_the_server_has_stopped() {
    assert_eq!(
        explore(USUAL, Some(Mutant::SilentIsTerminated)),
        Err(DUPLICATE)
    );
}

#[test]
fn five_voters_need_an_operator() {
    let cluster = Cluster { voters: 5, ..USUAL };

    assert_eq!(explore(cluster, None), Ok(0));
    assert_eq!(explore(cluster, Some(Mutant::AlwaysThreeVoters)), Err(LOST));
}

#[test]
fn fewer_than_three_replicas_need_an_operator() {
    for replicas in [1, 2] {
        let cluster = Cluster { replicas, ..USUAL };

        assert_eq!(explore(cluster, None), Ok(0));
        assert_eq!(
            explore(cluster, Some(Mutant::SkipSmallPartitions)),
            Err(LOST)
        );
    }
}

#[test]
fn writes_with_one_copy_need_an_operator() {
    let cluster = Cluster {
        copies_per_write: 1,
        ..USUAL
    };

    assert_eq!(explore(cluster, None), Ok(0));
    assert_eq!(explore(cluster, Some(Mutant::AnySettings)), Err(LOST));
}

#[test]
fn other_versions_need_an_operator() {
    for version in [Version::TooOld, Version::Uncheckable] {
        let cluster = Cluster { version, ..USUAL };

        assert_eq!(explore(cluster, None), Ok(0));
        assert_eq!(
            explore(cluster, Some(Mutant::AnyVersion)),
            Err(UNKNOWN_PROCEDURE)
        );
    }
}

#[test]
fn both_survivors_and_the_successor_must_consent() {
    for host in [1, 2, 3] {
        let cluster = Cluster {
            host_without_consent: Some(host),
            ..USUAL
        };

        assert_eq!(explore(cluster, None), Ok(0));
        assert_eq!(explore(cluster, Some(Mutant::AllConsent)), Err(UNASKED));
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mutant {
    RunningIsInSync,
    AnyMeasurement,
    SilentIsTerminated,
    AlwaysThreeVoters,
    SkipSmallPartitions,
    AnySettings,
    AnyVersion,
    AllConsent,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Version {
    TooOld,
    Current,
    /// A newer version, whose copies cannot be compared.
    Uncheckable,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Cluster {
    voters: usize,
    /// The first voters hold the partition.
    replicas: usize,
    /// `min_insync_replicas`.
    copies_per_write: usize,
    version: Version,
    host_without_consent: Option<usize>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum OldHost {
    Running,
    CutOff,
    PoweredOff,
    Terminated,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct World {
    cluster: Cluster,
    old: OldHost,
    /// The partition's leader.
    leader: usize,
    /// The hosts that have every acknowledged message that the leader has.
    complete: BTreeSet<usize>,
    /// The in-sync replicas at the last measurement.
    listed: BTreeSet<usize>,
}

/// Returns the number of reachable worlds in which the rule replaces the host, or the first violation.
fn explore(cluster: Cluster, mutant: Option<Mutant>) -> Result<usize, &'static str> {
    let holders = BTreeSet::from_iter(0..cluster.replicas);
    let mut search = StateSearch::new(World {
        cluster,
        old: OldHost::Running,
        leader: OLD,
        complete: holders.clone(),
        listed: holders,
    });

    let mut takeovers = 0;
    while let Some(world) = search.pop() {
        if world.is_replaced(mutant) {
            world.check_takeover()?;
            takeovers += 1;
        }
        for next in world.events() {
            search.push(next, ());
        }
    }
    Ok(takeovers)
}

impl World {
    fn check_takeover(&self) -> Result<(), &'static str> {
        if self.cluster.host_without_consent.is_some() {
            return Err(UNASKED);
        }
        if self.cluster.version != Version::Current {
            return Err(UNKNOWN_PROCEDURE);
        }
        if matches!(self.old, OldHost::Running | OldHost::CutOff) {
            return Err(DUPLICATE);
        }

        let mut survivors = 1..self.cluster.voters;
        if !survivors.all(|host| self.complete.contains(&host)) {
            return Err(LOST);
        }
        Ok(())
    }

    fn reachable_holders(&self) -> BTreeSet<usize> {
        (0..self.cluster.replicas)
            .filter(|host| *host != OLD || self.old == OldHost::Running)
            .collect()
    }

    fn events(&self) -> Vec<Self> {
        let reachable = self.reachable_holders();
        let mut worlds = Vec::new();

        if self.old != OldHost::Terminated {
            for old in [
                OldHost::Running,
                OldHost::CutOff,
                OldHost::PoweredOff,
                OldHost::Terminated,
            ] {
                worlds.push(Self {
                    old,
                    ..self.clone()
                });
            }
        }

        // A failover to a replica that is behind is the server's own loss, which no rule of the agents causes.
        for &leader in reachable.intersection(&self.complete) {
            worlds.push(Self {
                leader,
                ..self.clone()
            });
        }
        if !reachable.contains(&self.leader) {
            return worlds;
        }

        let measured = &reachable & &self.complete;
        worlds.push(Self {
            listed: measured,
            ..self.clone()
        });

        for &host in &reachable {
            let mut caught_up = self.clone();
            caught_up.complete.insert(host);
            worlds.push(caught_up);

            // A follower that acknowledges a write is in sync.
            let copies = BTreeSet::from([self.leader, host]);
            if copies.len() >= self.cluster.copies_per_write {
                worlds.push(Self {
                    listed: &self.listed | &copies,
                    complete: copies,
                    ..self.clone()
                });
            }
        }
        worlds
    }

    fn is_replaced(&self, mutant: Option<Mutant>) -> bool {
        let mut observation = self.observation(mutant);
        let facts = &mut observation.facts;
        facts.placement = self.placement(mutant);

        let empty_host = observation.list.members.len();
        facts.repair.empty_servers.insert(id(empty_host));
        if self.old == OldHost::Terminated || mutant == Some(Mutant::SilentIsTerminated) {
            facts.repair.terminated.insert(id(OLD));
        }

        for host in 0..=empty_host {
            if self.cluster.host_without_consent != Some(host) || mutant == Some(Mutant::AllConsent)
            {
                facts.repair.auto_replace.consenting.insert(id(host));
            }
            if self.cluster.copies_per_write == 2 || mutant == Some(Mutant::AnySettings) {
                facts.repair.auto_replace.prepared.insert(id(host));
            }
        }

        let schedule = Decider::default().schedule(&observation, fixture::start());
        schedule
            .iter()
            .any(|step| takeover(&step.candidate.change, &observation).is_some())
    }

    fn observation(&self, mutant: Option<Mutant>) -> ClusterObservation {
        let voters = if mutant == Some(Mutant::AlwaysThreeVoters) {
            3
        } else {
            self.cluster.voters
        };

        let mut observation = fixture::look(CHRONIK, voters, 1);
        observation.settings.replace_failed = None;
        observation.numbers = Some(PersistedOrdinals {
            on_disk: (0..voters).map(|host| (id(host), 5)).collect(),
        });
        for (number, entry) in (1..).zip(observation.list.members.values_mut()) {
            entry.number = Some(number);
        }

        if self.old != OldHost::Running {
            let is_agent_gone = true;
            fixture::mark_down(&mut observation, OLD, is_agent_gone);
        }
        observation
    }

    fn placement(&self, mutant: Option<Mutant>) -> Placement<ServerId> {
        let reachable = self.reachable_holders();
        let reported = if mutant == Some(Mutant::RunningIsInSync) {
            &self.listed | &reachable
        } else if reachable.contains(&self.leader) {
            self.listed.clone()
        } else {
            BTreeSet::new()
        };
        let partition = ReplicaGroup::new(
            String::new(),
            Redundancy::Replicated(2),
            (0..self.cluster.replicas).map(member).collect(),
            reported.into_iter().map(member).collect(),
        );

        let mut placement = Placement::new(vec![partition], None).pinned();
        placement
            .exclude_down_members(|holder| reachable.iter().any(|host| member(*host) == *holder));
        if mutant == Some(Mutant::AnyMeasurement) {
            placement.lists_down_member_in_sync = false;
        }
        if mutant == Some(Mutant::SkipSmallPartitions) {
            placement.groups.retain(|group| group.holders.len() == 3);
        }

        if mutant == Some(Mutant::AnyVersion) {
            return placement;
        }
        match self.cluster.version {
            Version::TooOld => placement.without_changes(String::new()),
            Version::Current => placement,
            Version::Uncheckable => placement.with_unknown_version(String::new()),
        }
    }
}
