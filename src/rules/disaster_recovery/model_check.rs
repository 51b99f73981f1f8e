//! Explores every interleaving of a recovery with lost hosts, lost disks, partitions and restarts.
//!
//! Each mutant withholds one kind of evidence from the shipped rules, or breaks one promise of the code around them.

use std::{collections::BTreeSet, time::Duration};

use chronik_core::{bootstrap::ClusterId, node::NodeId};

use super::{
    choice::best_source,
    evidence::Evidence,
    local::{LocalHost, StoreAccess},
    record::Recovered,
    steps::Step,
    *,
};
use crate::state_search::StateSearch;

const HOSTS: usize = 4;
/// The log index of the only backup.
const BACKUP_INDEX: u64 = 2;
/// Enough for two recoveries.
const MAX_RECORDS: usize = 5;
const ACTIONS: [&str; 8] = [
    "writes", "returns", "reads", "notices", "is asked", "decides", "gives up", "launches",
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mutant {
    TimeoutIsProof,
    IgnoresKeptVolumes,
    TrustsRecordedMembers,
    UnconditionalWrite,
    ForgetsRecordOnRestart,
    IgnoresIndexes,
    IgnoresPaths,
    IgnoresLinks,
    IgnoresMounts,
    TrustsStaleReports,
    SkipsObjectionPeriod,
    IgnoresLogEnds,
    IgnoresGossip,
    RanksFinalBackupsByNumber,
    SettingsAreContact,
    CommitsWithoutUndo,
    NeverGivesUp,
    ForgetsLocalRecovery,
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

/// The reason why a launcher sees an empty directory in place of its data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Misdirection {
    OtherPath,
    RepointedLink,
    DanglingLink,
    RespelledWithoutVolume,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
struct Host {
    place: Place,
    data: Option<(ClusterId, u64)>,
    is_running: bool,
    /// True while its launcher has a wrong, empty data directory.
    is_misdirected: bool,
    /// True while it still lists the first host, which is destroyed, with its last report.
    has_stale_report: bool,
    /// True if it cannot reach the store.
    lacks_store: bool,
    /// The position of the record that it has read.
    seen: usize,
    staged: Option<(Staged, u64)>,
    /// A record that it has decided to write, and its position. The request can outlive the host.
    writing: Option<(usize, ClusterRecord)>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct World {
    hosts: [Host; HOSTS],
    misdirection: Misdirection,
    records: Vec<ClusterRecord>,
    faults_left: u8,
    lapses_left: u8,
    /// The requests that an operator may still make at the last host; `None` with `--auto-recover`.
    requests_left: Option<u8>,
    /// True if those requests have `--replace`, and if they name the backup.
    names_cluster: bool,
    names_backup: bool,
    /// The indexes of the backups of stopped servers.
    exports: BTreeSet<u64>,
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

fn usual_dirs() -> ResolvedDirs {
    ResolvedDirs {
        paths: Some(String::new()),
        mounts: String::new(),
    }
}

fn deployment() -> Deployment {
    Deployment {
        seeds: [String::new()].into(),
        keys: [String::new()].into(),
    }
}

fn backup(number: u64, index: u64) -> StoredBackup {
    StoredBackup {
        id: String::new(),
        cluster_id: original(),
        number,
        unix_ms: 0,
        index: Some(index),
        bytes: 0,
        data_version: None,
        is_final: false,
        branch: None,
        log_end: None,
        encoding: Encoding::Plain,
    }
}

impl Host {
    fn is_up(&self) -> bool {
        matches!(self.place, Place::Connected | Place::Partitioned)
    }
}

impl Model {
    fn is_writable(&self, world: &World, host: &Host) -> bool {
        let is_with = |other: &Host| {
            other.is_running
                && other.place == host.place
                && other.data.unzip().0 == Some(original())
        };
        let present = self
            .voters
            .iter()
            .filter(|voter| is_with(&world.hosts[**voter]))
            .count();
        host.is_running && (!is_with(host) || present > self.voters.len() / 2)
    }

    /// Returns the directories that a launcher reports. The recorded spelling is `None`.
    fn dirs(&self, misdirection: Option<Misdirection>) -> DataDirs {
        let other = || "other".to_owned();
        let mut spelling = None;
        let mut resolved = usual_dirs();
        match misdirection {
            Some(Misdirection::OtherPath) if self.mutant != Some(Mutant::IgnoresPaths) => {
                spelling = Some(other());
                resolved.paths = Some(other());
            }
            Some(Misdirection::RepointedLink) => resolved.paths = Some(other()),
            Some(Misdirection::DanglingLink) => resolved.paths = None,
            Some(Misdirection::RespelledWithoutVolume) => {
                spelling = Some(other());
                resolved.mounts = other();
            }
            Some(Misdirection::OtherPath) | None => {}
        }

        if self.mutant == Some(Mutant::IgnoresLinks) {
            resolved.paths = usual_dirs().paths;
        }
        if self.mutant == Some(Mutant::IgnoresMounts) {
            resolved.mounts = usual_dirs().mounts;
        }
        DataDirs {
            paths: spelling,
            resolved: Some(resolved),
        }
    }

    fn local(&self, world: &World, at: usize) -> LocalHost {
        let host = &world.hosts[at];
        let server = match host.is_running {
            true if self.is_writable(world, host) => ServerState::Serving,
            true => ServerState::Running,
            false => ServerState::Stopped,
        };
        let has_index = self.mutant != Some(Mutant::IgnoresIndexes);
        let dirs = self.dirs(host.is_misdirected.then_some(world.misdirection));
        let data = host
            .data
            .filter(|_| !host.is_misdirected)
            .map(|(id, index)| DataCopy {
                cluster_id: Some(id),
                index: has_index.then_some(index),
                ..DataCopy::default()
            });
        let current = Some(world.records[host.seen].cluster_id);
        let knows_successor = |it: &Host| {
            it.place == host.place
                && host
                    .data
                    .is_some_and(|(id, _)| world.records[it.seen].is_replaced(id))
        };
        LocalHost {
            is_replaced_in_gossip: self.mutant != Some(Mutant::IgnoresGossip)
                && world.hosts.iter().any(knows_successor),
            node: node(at),
            cluster_id: host.data.unzip().0,
            is_cluster_confirmed: true,
            report: HostReport {
                server,
                data,
                dirs,
                can_export: true,
                ..HostReport::default()
            },
            staged: host.staged.clone().unzip().0,
            access: StoreAccess::Read,
            is_current_cluster_settled: world
                .hosts
                .iter()
                .any(|it| it.is_running && it.data.unzip().0 == current),
        }
    }

    fn census(&self, world: &World, from: Place) -> Census {
        let is_gone = |host: &Host| match host.place {
            Place::Destroyed => true,
            Place::Detached => self.mutant == Some(Mutant::IgnoresKeptVolumes),
            Place::Connected | Place::Partitioned => self.mutant == Some(Mutant::TimeoutIsProof),
        };
        let hosts = world
            .hosts
            .iter()
            .enumerate()
            .map(|(at, host)| (at.to_string(), host));
        let is_listed = self.mutant != Some(Mutant::TrustsRecordedMembers);
        let silent = hosts
            .clone()
            .filter(|(_, it)| is_listed && it.is_up() && it.place != from && !is_gone(it));
        Census {
            running: [].into(),
            remains: hosts
                .map(|(name, host)| (name, (!is_gone(host)).then(String::new)))
                .collect(),
            silent: Ok(silent.map(|(name, _)| name).collect()),
        }
    }

    fn evidence(&self, world: &World, at: usize) -> Evidence {
        let host = &world.hosts[at];
        let peer = |it: usize, report| {
            (
                node(it),
                Peer {
                    name: it.to_string(),
                    instance: Some(it.to_string()),
                    report,
                },
            )
        };
        let present = (0..HOSTS).filter(|it| world.hosts[*it].place == host.place);
        let report = |it| {
            self.local(world, it)
                .report(Some(&world.records[world.hosts[it].seen]))
        };
        let data = Some(DataCopy {
            cluster_id: Some(original()),
            ..DataCopy::default()
        });
        let last = HostReport {
            token: Some(0),
            server: ServerState::Serving,
            data,
            ..HostReport::default()
        };
        let stale = host.has_stale_report.then(|| peer(0, last));
        let trusted = (self.mutant == Some(Mutant::TrustsStaleReports)).then_some(0);
        let mut record = world.records[host.seen].clone();
        if let Some(Order {
            request: Some(request),
            ..
        }) = &mut record.order
        {
            request.needs_undo &= self.mutant != Some(Mutant::CommitsWithoutUndo);
        }
        let export = |it: &u64| StoredBackup {
            id: it.to_string(),
            is_final: true,
            ..backup(2, *it)
        };
        let knows_voters = self.mutant == Some(Mutant::SettingsAreContact);
        Evidence {
            voters: if knows_voters {
                record.members.clone()
            } else {
                Vec::new()
            },
            record,
            is_copy: false,
            unmanaged: None,
            deployment: deployment(),
            record_age: Duration::ZERO,
            me: node(at),
            peers: present
                .clone()
                .map(|it| peer(it, report(it)))
                .chain(stale)
                .collect(),
            contacts: present.clone().map(node).collect(),
            heard: present.chain(trusted).map(node).collect(),
            backups: world
                .exports
                .iter()
                .map(export)
                .chain([backup(1, BACKUP_INDEX)])
                .collect(),
            census: self.census(world, host.place),
            unix_ms: 0,
        }
    }

    /// Only a requested recovery relies on time: within the period, every live host reads the record and acts on it.
    fn may_objection_period_end(&self, world: &World) -> bool {
        let has_acted = |at: usize| {
            world.hosts[at].lacks_store
                || world.hosts[at].seen == world.records.len() - 1
                    && !self.evidence(world, at).is_refuted()
                    && self.local(world, at).duty(world.records.last()).task != Some(Task::Stop)
        };
        world.requests_left.is_none()
            || self.mutant == Some(Mutant::SkipsObjectionPeriod)
            || (0..HOSTS)
                .filter(|at| world.hosts[*at].is_up())
                .all(has_acted)
    }

    fn is_majority_left(&self, world: &World) -> bool {
        self.voters
            .iter()
            .filter(|voter| world.hosts[**voter].data.is_some())
            .count()
            > self.voters.len() / 2
    }

    /// Lets an agent decide. Returns the violation, if it commits a copy that is not the best one left, or cancels in error.
    fn decide(&self, world: &mut World, at: usize) -> Result<(), &'static str> {
        let host = world.hosts[at].clone();
        let record_age = if self.may_objection_period_end(world) {
            Duration::MAX
        } else {
            Duration::ZERO
        };
        let evidence = Evidence {
            record_age,
            ..self.evidence(world, at)
        };
        let (record, is_refuted) = (&evidence.record, evidence.is_refuted());
        match evidence.next_step(host.staged.as_ref().map(|(staged, _)| staged)) {
            Step::Idle | Step::Wait(_) => {}
            Step::Export => drop(world.exports.insert(host.data.unwrap().1)),
            Step::Close(_) if world.requests_left.is_some() => {}
            Step::End(_)
                if is_refuted && !self.is_majority_left(world) && record.generations.len() == 1 =>
            {
                return Err("a needed recovery is cancelled");
            }
            Step::Stage(restoration) => {
                let index = if restoration.backup.is_some() {
                    BACKUP_INDEX
                } else {
                    host.data.unwrap().1
                };
                let cluster_id = [(host.seen * HOSTS + at) as u8; 16].into();
                world.hosts[at].staged = Some((
                    Staged {
                        restoration,
                        cluster_id,
                        is_installed: false,
                    },
                    index,
                ));
            }
            Step::Close(next) | Step::End(next) => {
                // An operator gives up only the copies that were out of reach.
                let counts = |it: &usize| {
                    world.requests_left.is_none()
                        || world.hosts[*it].place == host.place
                        || record
                            .order
                            .as_ref()
                            .is_some_and(|order| order.holders.contains_key(&node(*it)))
                };
                let left = (0..HOSTS)
                    .filter(counts)
                    .filter_map(|it| world.hosts[it].data);
                let left = left.filter(|(id, _)| *id == record.cluster_id);
                let best = left.map(|(_, index)| index).fold(BACKUP_INDEX, u64::max);
                let undo = next
                    .last_recovery
                    .as_ref()
                    .and_then(|it| it.undo_backup.as_ref()?.parse().ok());
                let was_promised = world.records[host.seen]
                    .order
                    .as_ref()
                    .is_some_and(Order::needs_undo);
                match host.staged.filter(|_| next.cluster_id != record.cluster_id) {
                    Some(_) if was_promised && undo.unwrap_or(BACKUP_INDEX) < best => {
                        return Err("the undo lacks writes");
                    }
                    Some((_, index)) if !world.names_backup && index < best => {
                        return Err("a better copy is passed over");
                    }
                    Some(_) | None => {}
                }
                world.hosts[at].writing = Some((host.seen + 1, next));
            }
        }
        Ok(())
    }

    /// Lets the order lapse, which may happen at any time.
    fn give_up(&self, world: &mut World, at: usize) {
        let record = self
            .evidence(world, at)
            .give_up("")
            .filter(|_| self.mutant != Some(Mutant::NeverGivesUp));
        world.hosts[at].writing = record.map(|it| {
            (
                world.hosts[at].seen + 1,
                ClusterRecord {
                    given_up: None,
                    ..it
                },
            )
        });
    }

    fn request(&self, world: &mut World, at: usize) {
        let request = Request {
            wanted: if world.names_backup {
                Wanted::Backup(String::new())
            } else {
                Wanted::MostAdvanced
            },
            replace: world
                .names_cluster
                .then(|| world.records[world.hosts[at].seen].cluster_id),
            ..Request::default()
        };
        if let Ok(closed) = request
            .decide(&self.evidence(world, at))
            .map(|it| it.closed)
        {
            world.hosts[at].writing = Some((world.hosts[at].seen + 1, closed));
            world.requests_left = world.requests_left.map(|left| left - 1);
        }
    }

    /// Returns true if each host that has data could end a recovery by itself.
    fn can_end(&self, world: &World) -> bool {
        let may_act =
            |it: &Host| it.is_up() && it.data.is_some() && world.records[it.seen].order.is_some();
        (0..HOSTS)
            .filter(|at| may_act(&world.hosts[*at]))
            .all(|at| {
                let mut next = world.clone();
                self.give_up(&mut next, at);
                next.hosts[at].writing.is_some()
            })
    }

    fn write(&self, world: &mut World, at: usize) {
        let Some((position, record)) = world.hosts[at].writing.take() else {
            return;
        };
        let count = world.records.len();
        if count < MAX_RECORDS
            && (position == count || self.mutant == Some(Mutant::UnconditionalWrite))
        {
            world.records.push(ClusterRecord {
                token: count as u64,
                ..record
            });
        }
    }

    fn launch(&self, world: &mut World, at: usize) -> Result<(), &'static str> {
        let duty = self
            .local(world, at)
            .duty(Some(&world.records[world.hosts[at].seen]));
        let host = &mut world.hosts[at];
        match duty.task {
            Some(Task::Stop) => host.is_running = false,
            Some(Task::MoveAside) => host.data = None,
            Some(Task::Install(id)) => {
                let (staged, index) = host.staged.as_mut().unwrap();
                (host.data, staged.is_installed) = (Some((id, *index)), true);
            }
            None if duty.hold.is_none() && host.data.is_none() => {
                return Err("a blank host may bootstrap");
            }
            None if duty.hold.is_none() => (host.is_running, host.staged) = (true, None),
            Some(Task::Stage(_)) | None => {}
        }
        Ok(())
    }

    fn faults(&self, host: &Host) -> [(&'static str, Host); 4] {
        let empty = Host {
            data: None,
            staged: None,
            is_running: false,
            ..host.clone()
        };
        let seen = if self.mutant == Some(Mutant::ForgetsRecordOnRestart) {
            0
        } else {
            host.seen
        };
        [
            (
                "is destroyed",
                Host {
                    place: Place::Destroyed,
                    seen: 0,
                    ..empty.clone()
                },
            ),
            ("loses its disk", empty),
            (
                "is partitioned",
                Host {
                    place: Place::Partitioned,
                    ..host.clone()
                },
            ),
            (
                "restarts",
                Host {
                    is_running: false,
                    seen,
                    ..host.clone()
                },
            ),
        ]
    }

    /// Returns the highest generation that becomes writable, or a violation with its trace.
    fn check(&self, world: World) -> Result<usize, String> {
        let (mut search, mut reached) = (StateSearch::new(world), 0);
        while let Some(world) = search.pop() {
            let record = world.records.last().unwrap();
            for host in world
                .hosts
                .iter()
                .filter(|host| self.is_writable(&world, host))
            {
                if !record.is_current(host.data.unwrap().0) {
                    return Err(format!(
                        "a second cluster is writable: {:?}",
                        search.trace()
                    ));
                }
                reached = reached.max(record.generations.len());
            }
            if world.lapses_left > 0 && !self.can_end(&world) {
                return Err(format!("a recovery never ends: {:?}", search.trace()));
            }
            for (at, host) in world.hosts.iter().enumerate() {
                for action in ACTIONS {
                    let (mut next, mut result) = (world.clone(), Ok(()));
                    match action {
                        "writes" => self.write(&mut next, at),
                        "returns" if host.place != Place::Destroyed => {
                            next.hosts[at].place = Place::Connected
                        }
                        "reads" if host.is_up() && !host.lacks_store => {
                            next.hosts[at].seen = world.records.len() - 1
                        }
                        "notices" if host.has_stale_report => {
                            next.hosts[at].has_stale_report = false
                        }
                        "is asked"
                            if at == HOSTS - 1 && host.is_up() && world.requests_left > Some(0) =>
                        {
                            self.request(&mut next, at)
                        }
                        "decides" if host.is_up() && host.writing.is_none() => {
                            result = self.decide(&mut next, at)
                        }
                        "gives up"
                            if host.is_up() && host.writing.is_none() && world.lapses_left > 0 =>
                        {
                            self.give_up(&mut next, at);
                            next.lapses_left -= 1;
                        }
                        "launches" if host.is_misdirected => next.hosts[at].is_misdirected = false,
                        "launches" if host.is_up() => result = self.launch(&mut next, at),
                        _ => continue,
                    }
                    result.map_err(|violation| format!("{violation}: {:?}", search.trace()))?;
                    search.push(next, (at, action));
                }
                for (fault, after) in self
                    .faults(host)
                    .into_iter()
                    .filter(|_| host.is_up() && world.faults_left > 0)
                {
                    let mut next = World {
                        faults_left: world.faults_left - 1,
                        ..world.clone()
                    };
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
        dirs: DataDirs {
            paths: None,
            resolved: Some(usual_dirs()),
        },
        instance: Some(host.to_string()),
        ..RecordedMember::default()
    };
    let record = ClusterRecord::of_running_cluster(
        None,
        (original(), None),
        &[].into(),
        (0..3).map(member).collect(),
    );
    let host = |(place, index): (_, Option<u64>)| Host {
        place,
        data: index.map(|it| (original(), it)),
        ..Host::default()
    };
    let mut hosts = hosts.map(host);
    hosts[0].is_misdirected = hosts[0].place == Place::Connected;
    World {
        hosts,
        records: vec![ClusterRecord {
            deployment: Some(deployment()),
            ..record.unwrap()
        }],
        misdirection: Misdirection::OtherPath,
        faults_left: 2,
        lapses_left: 0,
        requests_left: None,
        names_cluster: true,
        names_backup: false,
        exports: BTreeSet::new(),
    }
}

const GONE: (Place, Option<u64>) = (Place::Destroyed, None);
const EMPTY: (Place, Option<u64>) = (Place::Connected, None);

fn check(
    voters: &'static [usize],
    hosts: [(Place, Option<u64>); HOSTS],
    mutant: Mutant,
    violation: &str,
) {
    check_from(voters, initial_world(hosts), mutant, violation);
}

/// Checks that the rules are safe and reach a recovery, and that `mutant` causes `violation`.
fn check_from(voters: &'static [usize], world: World, mutant: Mutant, violation: &str) {
    assert!(
        Model {
            voters,
            mutant: None
        }
        .check(world.clone())
        .unwrap()
            >= 2
    );
    let found = Model {
        voters,
        mutant: Some(mutant),
    }
    .check(world)
    .unwrap_err();
    assert!(found.starts_with(violation), "{found}");
}

#[test]
fn partition_is_not_proof() {
    let away = (Place::Partitioned, Some(2));
    check(
        &[0, 1, 2],
        [away, away, GONE, EMPTY],
        Mutant::TimeoutIsProof,
        "a second cluster",
    );
}

#[test]
fn kept_volume_is_waited_for() {
    check(
        &[0, 1, 2],
        [(Place::Detached, Some(3)), GONE, GONE, EMPTY],
        Mutant::IgnoresKeptVolumes,
        "a better copy",
    );
}

#[test]
fn voter_that_the_store_missed_is_found() {
    check(
        &[3],
        [GONE, GONE, EMPTY, (Place::Partitioned, Some(2))],
        Mutant::TrustsRecordedMembers,
        "a second cluster",
    );
}

#[test]
fn wrong_data_directory_is_not_proof() {
    check(
        &[0, 1, 2],
        [(Place::Connected, Some(3)), GONE, GONE, EMPTY],
        Mutant::IgnoresPaths,
        "a better copy",
    );
}

#[test]
fn path_that_no_longer_leads_to_the_data_is_not_proof() {
    for (misdirection, mutant) in [
        (Misdirection::RepointedLink, Mutant::IgnoresLinks),
        (Misdirection::DanglingLink, Mutant::IgnoresLinks),
        (Misdirection::RespelledWithoutVolume, Mutant::IgnoresMounts),
    ] {
        let world = World {
            misdirection,
            faults_left: 0,
            ..initial_world([(Place::Connected, Some(3)), GONE, GONE, EMPTY])
        };
        check_from(&[0, 1, 2], world, mutant, "a better copy");
    }
}

#[test]
fn only_one_recovery_wins() {
    check(
        &[0, 1, 2],
        [GONE, GONE, EMPTY, EMPTY],
        Mutant::UnconditionalWrite,
        "a second cluster",
    );
}

#[test]
fn stopped_member_stays_stopped() {
    check(
        &[3],
        [GONE, GONE, EMPTY, (Place::Connected, Some(1))],
        Mutant::ForgetsRecordOnRestart,
        "a second cluster",
    );
}

#[test]
fn most_advanced_copy_is_chosen() {
    let hosts = [
        (Place::Connected, Some(1)),
        GONE,
        EMPTY,
        (Place::Connected, Some(3)),
    ];
    check(&[0, 1, 2], hosts, Mutant::IgnoresIndexes, "a better copy");
}

#[test]
fn last_report_of_a_failed_voter_cancels_nothing() {
    for requests_left in [None, Some(1)] {
        let mut world = World {
            requests_left,
            ..initial_world([GONE, GONE, (Place::Connected, Some(3)), EMPTY])
        };
        world.hosts[2].has_stale_report = true;
        check_from(
            &[0, 1, 2],
            world,
            Mutant::TrustsStaleReports,
            "a needed recovery",
        );
    }
}

#[test]
fn majority_that_reaches_the_store_objects_to_a_request() {
    let away = (Place::Partitioned, Some(2));
    let world = World {
        requests_left: Some(1),
        faults_left: 1,
        ..initial_world([away, away, GONE, EMPTY])
    };
    check_from(
        &[0, 1, 2],
        world,
        Mutant::SkipsObjectionPeriod,
        "a second cluster",
    );
}

#[test]
fn twin_does_not_replace_a_cluster_that_lacks_its_store() {
    let away = (Place::Partitioned, Some(2));
    let mut world = initial_world([away, away, GONE, EMPTY]);
    (world.requests_left, world.names_cluster, world.faults_left) = (Some(1), false, 0);
    world.hosts[..2]
        .iter_mut()
        .for_each(|it| (it.lacks_store, it.is_running) = (true, true));
    let check = |mutant| {
        Model {
            voters: &[0, 1, 2],
            mutant,
        }
        .check(world.clone())
    };
    assert_eq!(check(None), Ok(1));
    assert!(
        check(Some(Mutant::SettingsAreContact))
            .unwrap_err()
            .starts_with("a second cluster")
    );
}

/// The recovery may lapse at any moment, and the best copy may be cut off or destroyed.
#[test]
fn requested_recovery_ends_without_passing_over_a_holder() {
    let hosts = [
        GONE,
        GONE,
        (Place::Connected, Some(3)),
        (Place::Connected, Some(1)),
    ];
    let world = World {
        requests_left: Some(1),
        lapses_left: 1,
        faults_left: 1,
        ..initial_world(hosts)
    };
    check_from(
        &[0, 1, 2],
        world.clone(),
        Mutant::TimeoutIsProof,
        "a better copy",
    );
    let found = Model {
        voters: &[0, 1, 2],
        mutant: Some(Mutant::NeverGivesUp),
    }
    .check(world)
    .unwrap_err();
    assert!(found.starts_with("a recovery never ends"), "{found}");
}

#[test]
fn undo_has_the_most_advanced_copy() {
    let mut world = initial_world([
        GONE,
        (Place::Connected, Some(4)),
        (Place::Connected, Some(3)),
        EMPTY,
    ]);
    (world.requests_left, world.names_backup, world.faults_left) = (Some(1), true, 1);
    world.hosts[1..3]
        .iter_mut()
        .for_each(|it| it.is_running = true);
    check_from(
        &[0, 1, 2],
        world,
        Mutant::CommitsWithoutUndo,
        "the undo lacks",
    );
}

#[test]
fn leader_that_cannot_read_the_store_refutes_through_gossip() {
    let mut world = initial_world([GONE, GONE, (Place::Connected, Some(3)), EMPTY]);
    let order = Some(Order {
        requested_at: Some(String::new()),
        ..Order::default()
    });
    world.records.push(ClusterRecord {
        token: 1,
        order,
        ..world.records[0].clone()
    });
    (world.hosts[2].is_running, world.hosts[3].seen) = (true, 1);
    assert!(
        Model {
            voters: &[2],
            mutant: None
        }
        .evidence(&world, 3)
        .is_refuted()
    );
}

#[test]
fn replaced_majority_stops_without_reading_the_store() {
    for mutant in [None, Some(Mutant::IgnoresGossip)] {
        let (model, old) = (
            Model {
                voters: &[0, 1, 2],
                mutant,
            },
            (Place::Connected, Some(2)),
        );
        let mut world = initial_world([GONE, old, old, EMPTY]);
        world.records.push(world.records[0].clone());
        world.records[1]
            .generations
            .push([[0xEE; 16].into()].into());
        (
            world.hosts[1].is_running,
            world.hosts[2].is_running,
            world.hosts[3].seen,
        ) = (true, true, 1);
        model.launch(&mut world, 1).unwrap();
        assert_eq!(model.is_writable(&world, &world.hosts[2]), mutant.is_some());
    }
}

#[test]
fn empty_learner_of_a_later_generation_is_no_copy() {
    let (mut world, successor) = (
        initial_world([GONE, GONE, GONE, EMPTY]),
        ClusterId::from([0xEE; 16]),
    );
    world.records[0].generations.push([successor].into());
    (world.records[0].cluster_id, world.records[0].order) = (successor, Some(Order::default()));
    for (index, expected) in [(0, BACKUP_INDEX), (1, 1)] {
        world.hosts[3].data = Some((successor, index));
        Model {
            voters: &[],
            mutant: None,
        }
        .decide(&mut world, 3)
        .unwrap();
        assert_eq!(world.hosts[3].staged.take().unwrap().1, expected);
    }
}

/// Chooses among any three survivors of a history in which the leader of term 3 was deposed before it committed anything.
/// If they `are_backed_up`, it chooses among their final backups instead.
fn check_survivors_logs(are_backed_up: bool, mutant: Option<Mutant>) -> Result<(), &'static str> {
    const COMMITTED: &[u64] = &[1, 2, 4, 4, 4];
    let mut copies = Vec::new();
    for (terms, committed) in [(COMMITTED, COMMITTED.len()), (&[1, 3, 3], 1)] {
        for length in 1..=terms.len() {
            copies.extend((1..=length.min(committed)).map(|known| (&terms[..length], known)));
        }
    }
    let (survivor, count) = ((Place::Connected, Some(1)), copies.len());
    let world = initial_world([GONE, survivor, survivor, survivor]);
    let mut evidence = Evidence {
        backups: Vec::new(),
        ..Model {
            voters: &[],
            mutant: None,
        }
        .evidence(&world, 1)
    };
    for case in 0..count.pow(3) {
        let logs = [0, 1, 2].map(|digit| copies[case / count.pow(digit) % count]);
        for (peer, (log, known)) in evidence.peers.values_mut().zip(logs) {
            let data = peer.report.data.as_mut().unwrap();
            let end = LogEnd {
                term: log[log.len() - 1],
                index: log.len() as u64,
            };
            data.index = Some(if mutant == Some(Mutant::IgnoresIndexes) {
                1
            } else {
                known as u64
            });
            data.log_end = (mutant != Some(Mutant::IgnoresLogEnds)).then_some(end);
        }
        let winner = best_source(&evidence, &Order::default())
            .or(Err("nothing is chosen"))?
            .node;
        let mut winner = evidence
            .peers
            .keys()
            .position(|node| *node == winner)
            .unwrap();
        if are_backed_up {
            let is_final = mutant != Some(Mutant::RanksFinalBackupsByNumber);
            let copies = (0..).zip(evidence.peers.values().filter_map(|peer| peer.report.data));
            let backups: Vec<_> = copies
                .map(|(number, it)| StoredBackup {
                    is_final,
                    log_end: it.log_end,
                    ..backup(number, it.index.unwrap())
                })
                .collect();
            winner = latest_backup(&backups, original()).unwrap().number as usize;
        }
        let (chosen, _) = logs[winner];
        if logs
            .iter()
            .any(|(_, known)| !chosen.starts_with(&COMMITTED[..*known]))
        {
            return Err("a committed entry is lost");
        }
        if logs
            .iter()
            .any(|(log, _)| log.last() == chosen.last() && log.len() > chosen.len())
        {
            return Err("a longer log is passed over");
        }
    }
    Ok(())
}

#[test]
fn longest_log_with_all_committed_entries_is_chosen() {
    for are_backed_up in [false, true] {
        let check = |mutant| check_survivors_logs(are_backed_up, mutant);
        assert_eq!(check(None), Ok(()));
        assert_eq!(
            check(Some(Mutant::IgnoresLogEnds)),
            Err("a longer log is passed over")
        );
        assert_eq!(
            check(Some(Mutant::IgnoresIndexes)),
            Err("a committed entry is lost")
        );
    }
    assert!(check_survivors_logs(true, Some(Mutant::RanksFinalBackupsByNumber)).is_err());
}

/// Compares one host's longer log with a backup from after a recovery that kept the cluster id.
#[test]
fn abandoned_history_never_outranks_a_later_backup() {
    // The host, the branch that it reports, and whether its data is from after the recovery. The record lists only the first.
    let cases = [
        (1, Some(1), true),
        (1, Some(0), true),
        (3, Some(1), true),
        (3, Some(0), false),
        (3, None, false),
    ];
    let holds = |backup_branch| {
        cases.iter().all(|(host, branch, is_later)| {
            let mut hosts = [GONE; HOSTS];
            hosts[*host] = (Place::Connected, Some(BACKUP_INDEX + 1));
            let mut evidence = Model {
                voters: &[],
                mutant: None,
            }
            .evidence(&initial_world(hosts), *host);
            evidence.backups[0].branch = backup_branch;
            evidence
                .peers
                .values_mut()
                .for_each(|it| it.report.data.as_mut().unwrap().branch = *branch);
            best_source(&evidence, &Order::default())
                .unwrap()
                .backup
                .is_none()
                == *is_later
        })
    };
    assert_eq!([Some(1), None].map(holds), [true, false]);
}

/// Returns true if any state of a host with the old data gives `Task::MoveAside` after a recovery without the store.
fn moves_data_after_local_recovery(mutant: Option<Mutant>) -> bool {
    let world = initial_world([(Place::Connected, Some(BACKUP_INDEX)); HOSTS]);
    let recovered: ClusterId = [0xEE; 16].into();
    let record = ClusterRecord {
        cluster_id: recovered,
        generations: vec![[original()].into(), [recovered].into()],
        last_recovery: Some(Recovered {
            unix_ms: 0,
            requested_at: None,
            host: String::new(),
            backup: None,
            index: None,
            undo_backup: None,
            is_local: mutant != Some(Mutant::ForgetsLocalRecovery),
            last_known: None,
        }),
        ..world.records[0].clone()
    };
    let model = Model {
        voters: &[0, 1, 2],
        mutant,
    };

    // The record, the peers' reports and the bootstrap state reach a host separately, and so in any order.
    let mut host = model.local(&world, 1);
    for cluster_id in [Some(original()), None, Some(recovered)] {
        for is_settled in [false, true] {
            for server in [
                ServerState::Serving,
                ServerState::Running,
                ServerState::Stopped,
            ] {
                host.cluster_id = cluster_id;
                host.is_current_cluster_settled = is_settled;
                host.report.server = server;

                let duty = host.duty(Some(&record));
                assert!(duty.hold.is_some() || cluster_id == Some(recovered));
                if duty.task == Some(Task::MoveAside) {
                    return true;
                }
            }
        }
    }
    false
}

#[test]
fn record_of_a_recovery_without_the_store_never_moves_data() {
    assert!(!moves_data_after_local_recovery(None));
    assert!(moves_data_after_local_recovery(Some(
        Mutant::ForgetsLocalRecovery
    )));
}
