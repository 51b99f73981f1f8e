//! Explores every interleaving of an automatic recovery with lost hosts, lost disks, partitions and restarts.
//!
//! Each mutant withholds one kind of evidence from the shipped rules, or breaks one promise of the code around them.

use std::time::Duration;

use super::*;
use crate::{bootstrap::ClusterId, node::NodeId, state_search::StateSearch};

const HOSTS: usize = 4;
/// The log index of the only backup.
const BACKUP_INDEX: u64 = 2;
/// Enough for two recoveries.
const MAX_RECORDS: usize = 5;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mutant {
    TimeoutIsProof,
    IgnoresKeptVolumes,
    TrustsRecordedMembers,
    UnconditionalWrite,
    ForgetsRecordOnRestart,
    IgnoresIndexes,
    IgnoresPaths,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
enum Place {
    #[default]
    Connected,
    /// Reaches the store, the cloud and the other partitioned hosts.
    Partitioned,
    /// The instance is terminated, and its volume can return on another.
    Detached,
    Destroyed,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
struct Host {
    place: Place,
    data: Option<(ClusterId, u64)>,
    is_running: bool,
    /// True while its launcher has a wrong, empty data directory.
    is_misdirected: bool,
    /// The position of the record that it has read.
    seen: usize,
    staged: Option<(Staged, u64)>,
    /// A record that it has decided to write, and its position. The request can outlive the host.
    writing: Option<(usize, ClusterRecord)>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct World {
    hosts: [Host; HOSTS],
    records: Vec<ClusterRecord>,
    faults_left: u8,
}

struct Model {
    /// The real voters of the first generation. The record always lists the first three hosts.
    voters: &'static [usize],
    mutant: Option<Mutant>,
}

fn node(host: usize) -> NodeId {
    [host as u8 + 1; 16].try_into().unwrap()
}

fn original() -> ClusterId {
    [0xFF; 16].into()
}

impl Host {
    fn is_up(&self) -> bool {
        matches!(self.place, Place::Connected | Place::Partitioned)
    }
}

impl Model {
    fn is_writable(&self, world: &World, host: &Host) -> bool {
        let is_with = |other: &Host| {
            other.is_running && other.place == host.place && other.data.unzip().0 == Some(original())
        };
        let present = self.voters.iter().filter(|voter| is_with(&world.hosts[**voter])).count();
        host.is_running && (!is_with(host) || present > self.voters.len() / 2)
    }

    fn local(&self, world: &World, at: usize) -> LocalHost {
        let host = &world.hosts[at];
        let server = match host.is_running {
            true if self.is_writable(world, host) => ServerState::Serving,
            true => ServerState::Running,
            false => ServerState::Stopped,
        };
        let has_index = self.mutant != Some(Mutant::IgnoresIndexes);
        let paths = (host.is_misdirected && self.mutant != Some(Mutant::IgnoresPaths)).then(String::new);
        let data = host.data.filter(|_| !host.is_misdirected).map(|(id, index)| DataCopy {
            cluster_id: Some(id),
            index: has_index.then_some(index),
            is_unreadable: false,
        });
        let current = Some(world.records[host.seen].cluster_id);
        LocalHost {
            node: node(at),
            cluster_id: host.data.unzip().0,
            is_cluster_confirmed: true,
            report: HostReport { server, data, paths, ..HostReport::default() },
            staged: host.staged.clone().unzip().0,
            access: StoreAccess::Read,
            is_record_served: world.hosts.iter().any(|it| it.is_running && it.data.unzip().0 == current),
        }
    }

    fn census(&self, world: &World, from: Place) -> Census {
        let is_gone = |host: &Host| match host.place {
            Place::Destroyed => true,
            Place::Detached => self.mutant == Some(Mutant::IgnoresKeptVolumes),
            Place::Connected | Place::Partitioned => self.mutant == Some(Mutant::TimeoutIsProof),
        };
        let hosts = world.hosts.iter().enumerate().map(|(at, host)| (at.to_string(), host));
        let is_listed = self.mutant != Some(Mutant::TrustsRecordedMembers);
        let silent =
            hosts.clone().filter(|(_, it)| is_listed && it.is_up() && it.place != from && !is_gone(it));
        Census {
            remains: hosts.map(|(name, host)| (name, (!is_gone(host)).then(String::new))).collect(),
            silent: Ok(silent.map(|(name, _)| name).collect()),
        }
    }

    /// Lets an agent decide. Returns the violation, if it commits a copy that is not the best one left.
    fn decide(&self, world: &mut World, at: usize) -> Result<(), &'static str> {
        let host = world.hosts[at].clone();
        let peers = (0..HOSTS).filter(|it| world.hosts[*it].place == host.place).map(|it| {
            let report = self.local(world, it).report(Some(&world.records[world.hosts[it].seen]));
            (node(it), Peer { name: it.to_string(), instance: Some(it.to_string()), report })
        });
        let (id, index) = (String::new(), Some(BACKUP_INDEX));
        let record = &world.records[host.seen];
        let evidence = Evidence {
            record,
            record_age: Duration::MAX,
            me: node(at),
            peers: peers.collect(),
            voters: Vec::new(),
            backups: vec![StoredBackup { id, cluster_id: original(), number: 1, unix_ms: 0, index }],
            census: self.census(world, host.place),
            unix_ms: 0,
        };
        match evidence.next_step(host.staged.as_ref().map(|(staged, _)| staged)) {
            Step::Idle | Step::Wait(_) => {}
            Step::Stage(restoration) => {
                let index = if restoration.backup.is_some() { BACKUP_INDEX } else { host.data.unwrap().1 };
                let cluster_id = [(host.seen * HOSTS + at) as u8; 16].into();
                world.hosts[at].staged =
                    Some((Staged { restoration, cluster_id, is_installed: false }, index));
            }
            Step::Close(next) | Step::End(next) => {
                let left =
                    world.hosts.iter().filter_map(|it| it.data).filter(|(id, _)| *id == record.cluster_id);
                let best = left.map(|(_, index)| index).fold(BACKUP_INDEX, u64::max);
                if next.cluster_id != record.cluster_id && host.staged.unwrap().1 < best {
                    return Err("a better copy is passed over");
                }
                world.hosts[at].writing = Some((host.seen + 1, next));
            }
        }
        Ok(())
    }

    fn write(&self, world: &mut World, at: usize) {
        let Some((position, record)) = world.hosts[at].writing.take() else { return };
        let count = world.records.len();
        if count < MAX_RECORDS && (position == count || self.mutant == Some(Mutant::UnconditionalWrite)) {
            world.records.push(ClusterRecord { token: count as u64, ..record });
        }
    }

    fn launch(&self, world: &mut World, at: usize) -> Result<(), &'static str> {
        let duty = self.local(world, at).duty(Some(&world.records[world.hosts[at].seen]));
        let host = &mut world.hosts[at];
        match duty.task {
            Some(Task::Stop) => host.is_running = false,
            Some(Task::MoveAside) => host.data = None,
            Some(Task::Install(id)) => {
                let (staged, index) = host.staged.as_mut().unwrap();
                (host.data, staged.is_installed) = (Some((id, *index)), true);
            }
            None if duty.hold.is_none() && host.data.is_none() => return Err("a blank host may bootstrap"),
            None if duty.hold.is_none() => (host.is_running, host.staged) = (true, None),
            Some(Task::Stage(_)) | None => {}
        }
        Ok(())
    }

    fn faults(&self, host: &Host) -> [(&'static str, Host); 4] {
        let blank = Host { data: None, staged: None, is_running: false, ..host.clone() };
        let seen = if self.mutant == Some(Mutant::ForgetsRecordOnRestart) { 0 } else { host.seen };
        [
            ("is destroyed", Host { place: Place::Destroyed, seen: 0, ..blank.clone() }),
            ("loses its disk", blank),
            ("is partitioned", Host { place: Place::Partitioned, ..host.clone() }),
            ("restarts", Host { is_running: false, seen, ..host.clone() }),
        ]
    }

    /// Returns the highest generation that becomes writable, or a violation with its trace.
    fn check(&self, hosts: [(Place, Option<u64>); HOSTS]) -> Result<usize, String> {
        let (mut search, mut reached) = (StateSearch::new(initial_world(hosts)), 0);
        while let Some(world) = search.pop() {
            let record = world.records.last().unwrap();
            for host in world.hosts.iter().filter(|host| self.is_writable(&world, host)) {
                if !record.is_current(host.data.unwrap().0) {
                    return Err(format!("a second cluster is writable: {:?}", search.trace()));
                }
                reached = reached.max(record.generations.len());
            }
            for (at, host) in world.hosts.iter().enumerate() {
                for action in ["writes", "returns", "reads", "decides", "launches"] {
                    let (mut next, mut result) = (world.clone(), Ok(()));
                    match action {
                        "writes" => self.write(&mut next, at),
                        "returns" if host.place != Place::Destroyed => {
                            next.hosts[at].place = Place::Connected
                        }
                        "reads" if host.is_up() => next.hosts[at].seen = world.records.len() - 1,
                        "decides" if host.is_up() && host.writing.is_none() => {
                            result = self.decide(&mut next, at)
                        }
                        "launches" if host.is_misdirected => next.hosts[at].is_misdirected = false,
                        "launches" if host.is_up() => result = self.launch(&mut next, at),
                        _ => continue,
                    }
                    result.map_err(|violation| format!("{violation}: {:?}", search.trace()))?;
                    search.push(next, (at, action));
                }
                for (fault, after) in
                    self.faults(host).into_iter().filter(|_| host.is_up() && world.faults_left > 0)
                {
                    let mut next = World { faults_left: world.faults_left - 1, ..world.clone() };
                    next.hosts[at] = after;
                    search.push(next, (at, fault));
                }
            }
        }
        Ok(reached)
    }
}

/// If the first host is connected, it begins with a wrong data directory.
fn initial_world(hosts: [(Place, Option<u64>); HOSTS]) -> World {
    let member = |host: usize| RecordedMember {
        node: Some(node(host)),
        votes: true,
        instance: Some(host.to_string()),
        ..RecordedMember::default()
    };
    let record =
        ClusterRecord::of_running_cluster(None, (original(), None), &[].into(), (0..3).map(member).collect());
    let host = |(place, index): (_, Option<u64>)| Host {
        place,
        data: index.map(|it| (original(), it)),
        ..Host::default()
    };
    let mut hosts = hosts.map(host);
    hosts[0].is_misdirected = hosts[0].place == Place::Connected;
    World { hosts, records: vec![record.unwrap()], faults_left: 2 }
}

const GONE: (Place, Option<u64>) = (Place::Destroyed, None);
const BLANK: (Place, Option<u64>) = (Place::Connected, None);

/// Checks that the rules are safe and reach a recovery, and that `mutant` causes `violation`.
fn check(voters: &'static [usize], hosts: [(Place, Option<u64>); HOSTS], mutant: Mutant, violation: &str) {
    assert!(Model { voters, mutant: None }.check(hosts).unwrap() >= 2);
    let found = Model { voters, mutant: Some(mutant) }.check(hosts).unwrap_err();
    assert!(found.starts_with(violation), "{found}");
}

#[test]
fn partition_is_not_proof() {
    let away = (Place::Partitioned, Some(2));
    check(&[0, 1, 2], [away, away, GONE, BLANK], Mutant::TimeoutIsProof, "a second cluster");
}

#[test]
fn kept_volume_is_waited_for() {
    check(
        &[0, 1, 2],
        [(Place::Detached, Some(3)), GONE, GONE, BLANK],
        Mutant::IgnoresKeptVolumes,
        "a better copy",
    );
}

#[test]
fn voter_that_the_store_missed_is_found() {
    check(
        &[3],
        [GONE, GONE, BLANK, (Place::Partitioned, Some(2))],
        Mutant::TrustsRecordedMembers,
        "a second cluster",
    );
}

#[test]
fn wrong_data_directory_is_not_proof() {
    check(
        &[0, 1, 2],
        [(Place::Connected, Some(3)), GONE, GONE, BLANK],
        Mutant::IgnoresPaths,
        "a better copy",
    );
}

#[test]
fn only_one_recovery_wins() {
    check(&[0, 1, 2], [GONE, GONE, BLANK, BLANK], Mutant::UnconditionalWrite, "a second cluster");
}

#[test]
fn stopped_member_stays_stopped() {
    check(
        &[3],
        [GONE, GONE, BLANK, (Place::Connected, Some(1))],
        Mutant::ForgetsRecordOnRestart,
        "a second cluster",
    );
}

#[test]
fn most_advanced_copy_is_chosen() {
    let hosts = [(Place::Connected, Some(1)), GONE, BLANK, (Place::Connected, Some(3))];
    check(&[0, 1, 2], hosts, Mutant::IgnoresIndexes, "a better copy");
}

#[test]
fn empty_learner_of_a_later_generation_is_no_copy() {
    let (mut world, successor) = (initial_world([GONE, GONE, GONE, BLANK]), ClusterId::from([0xEE; 16]));
    world.records[0].generations.push([successor].into());
    (world.records[0].cluster_id, world.records[0].order) = (successor, Some(Order::default()));
    for (index, expected) in [(0, BACKUP_INDEX), (1, 1)] {
        world.hosts[3].data = Some((successor, index));
        Model { voters: &[], mutant: None }.decide(&mut world, 3).unwrap();
        assert_eq!(world.hosts[3].staged.take().unwrap().1, expected);
    }
}
