//! Checks that every agent has every change three seconds after the network works again.
//!
//! A drain, a check's result and a tag all change the member's record, so a tag stands for them.
//! `MISSED_SEEDS=0..1000` selects other random seeds.

use std::time::Duration;

use chronik_core::membership::{MemberStatus, Metadata};
use rand::{
    RngExt as _,
    seq::{IndexedRandom as _, SliceRandom as _},
};

use super::fleet::{Fleet, SECOND};
use crate::{
    support::seed_count,
    world::{HostIndex, Simulation},
};

const DEADLINE: Duration = Duration::from_secs(3);
const OUTAGES_PER_SEED: usize = 4;
/// Lets the effects of the previous outage end, so that no early sync hides a miss.
const REST: Duration = Duration::from_secs(20);
/// Makes a record too large to gossip.
const LARGE_TAG_BYTES: usize = 250;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Loss {
    AllPackets,
    LargeDatagrams,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Surroundings {
    Plain,
    /// Half of the agents have forgotten a member that the others list, so that their lists always differ.
    SelectiveLists,
    /// Every other host is in a second datacenter, 80 ms away.
    TwoDatacenters,
    WithoutDigests,
}

#[derive(Debug)]
struct Outage {
    loss: Loss,
    affected: Vec<HostIndex>,
    length: Duration,
    /// The hosts that change their records, all at one time during the outage.
    changing: Vec<HostIndex>,
    changes_after: Duration,
    has_large_records: bool,
    /// The first of the changing hosts then leaves at once, as with the command `leave`.
    has_leave: bool,
}

#[test]
fn small_fleets_have_every_change_in_time() {
    check_outages(&[5, 12, 30], Surroundings::Plain, 24);
}

#[test]
fn fleet_of_a_hundred_has_every_change_in_time() {
    check_outages(&[100], Surroundings::Plain, 6);
}

#[test]
fn agents_with_selective_lists_have_every_change_in_time() {
    check_outages(&[12, 30], Surroundings::SelectiveLists, 8);
}

#[test]
fn two_datacenters_have_every_change_in_time() {
    check_outages(&[12, 30], Surroundings::TwoDatacenters, 8);
}

/// The mutant's pings have no digest.
#[test]
fn pings_without_digests_miss_changes() {
    let miss = (0..20).find_map(|seed| run_outages(12, Surroundings::WithoutDigests, seed).err());

    assert!(miss.is_some_and(|miss| miss.contains("lacks the")));
}

fn check_outages(sizes: &[u32], surroundings: Surroundings, usual_seeds: u64) {
    let mut failures = Vec::new();
    for seed in seed_count::selected("MISSED_SEEDS", usual_seeds) {
        for &size in sizes {
            if let Err(failure) = run_outages(size, surroundings, seed) {
                failures.push(format!("{size} hosts, seed {seed}: {failure}"));
            }
        }
    }

    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

fn run_outages(size: u32, surroundings: Surroundings, seed: u64) -> Result<(), String> {
    let mut fleet = start_fleet(size, surroundings, seed);

    for number in 0..OUTAGES_PER_SEED {
        fleet.world.run_for(REST);
        let outage = choose_outage(&mut fleet);
        let records = cause(&outage, &format!("v{number}"), &mut fleet);
        let leaver = outage.has_leave.then(|| outage.changing[0]);

        fleet.world.run_for(DEADLINE);
        if let Some(miss) = find_miss(&fleet, &records, leaver) {
            let mut late = Duration::ZERO;
            while late < 60 * SECOND && find_miss(&fleet, &records, leaver).is_some() {
                fleet.world.run_for(SECOND / 10);
                late += SECOND / 10;
            }
            return Err(format!("{miss}, {late:?} late, after {outage:?}"));
        }

        if let Some(leaver) = leaver {
            fleet.world.start(leaver);
        }
    }
    Ok(())
}

fn start_fleet(size: u32, surroundings: Surroundings, seed: u64) -> Fleet {
    let mut world = Simulation::new(seed);
    world.adds_hosts_without_sweeps = surroundings == Surroundings::WithoutDigests;
    if surroundings == Surroundings::TwoDatacenters {
        for host in 0..size as usize {
            let position = [[0.0, 0.0], [80.0, 0.0]][host % 2];
            world.network.datacenters.insert(host, host % 2);
            world.network.positions.insert(host, position);
        }
    }
    let mut fleet = Fleet::grow_in(world, size);

    if surroundings == Surroundings::SelectiveLists {
        let gone = fleet.hosts.pop().unwrap();
        let id = fleet.world.id(gone);
        fleet.world.crash(gone);
        fleet.world.run_for(5 * SECOND);

        for host in fleet.hosts.iter().step_by(2) {
            fleet
                .world
                .drive_machine(*host, |machine, now| machine.reap(id, now));
            assert_eq!(fleet.world.status(*host, gone), None);
        }
    }
    fleet
}

fn choose_outage(fleet: &mut Fleet) -> Outage {
    let size = fleet.hosts.len();
    let rng = &mut fleet.world.rng;
    let mut pick = |counts: &[usize]| {
        let mut hosts = fleet.hosts.clone();
        hosts.shuffle(rng);
        hosts.truncate(*counts.choose(rng).unwrap());
        hosts
    };
    let affected = pick(&[1, size.div_ceil(3)]);
    let mut changing = pick(&[1, 1, 3, size]);
    if rng.random() && !changing.contains(&affected[0]) {
        changing[0] = affected[0];
    }

    let seconds = [0.1..0.6, 0.6..3.0, 3.0..8.0].choose(rng).unwrap().clone();
    let length = Duration::from_secs_f64(rng.random_range(seconds));
    Outage {
        loss: *[Loss::AllPackets, Loss::LargeDatagrams]
            .choose(rng)
            .unwrap(),
        affected,
        length,
        changing,
        changes_after: length.mul_f64(rng.random()),
        has_large_records: rng.random(),
        has_leave: rng.random_ratio(1, 3),
    }
}

/// Runs an outage to its end, and returns the new record of each changing host.
fn cause(outage: &Outage, release: &str, fleet: &mut Fleet) -> Vec<(HostIndex, Metadata)> {
    match outage.loss {
        Loss::AllPackets => {
            let mut others = fleet.hosts.clone();
            others.retain(|host| !outage.affected.contains(host));
            fleet.world.cut(&outage.affected, &others);
        }
        Loss::LargeDatagrams => {
            let affected = outage.affected.iter().copied();
            fleet.world.network.loses_large_datagrams.extend(affected);
        }
    }
    fleet.world.run_for(outage.changes_after);

    let mut records = Vec::new();
    for host in &outage.changing {
        let metadata = change_record(*host, release, outage.has_large_records, fleet);
        records.push((*host, metadata));
    }
    if outage.has_leave {
        fleet.world.leave(outage.changing[0]);
    }

    fleet.world.run_for(outage.length - outage.changes_after);
    fleet.world.heal();
    records
}

fn change_record(host: HostIndex, release: &str, is_large: bool, fleet: &mut Fleet) -> Metadata {
    let mut own = fleet.world.gossip(host).own_metadata().clone();
    own.tags.retain(|key, _| key.as_str() == "zone");
    own.tags
        .insert("release".parse().unwrap(), release.to_owned());
    if is_large {
        for key in ["a", "b", "c"] {
            own.tags
                .insert(key.parse().unwrap(), "x".repeat(LARGE_TAG_BYTES));
        }
    }

    fleet.world.drive_machine(host, |machine, now| {
        machine.announce(own.endpoints, own.tags, now).unwrap();
    });
    fleet.world.gossip(host).own_metadata().clone()
}

/// Describes a change or a leave that a live agent lacks. A host that has left without reaching anybody is excepted.
fn find_miss(
    fleet: &Fleet,
    records: &[(HostIndex, Metadata)],
    leaver: Option<HostIndex>,
) -> Option<String> {
    let world = &fleet.world;
    let mut live = fleet.hosts.clone();
    live.retain(|host| Some(*host) != leaver);

    let release = |metadata: &Metadata| metadata.tags.get(&"release".parse().unwrap()).cloned();
    let has_record = |observer: HostIndex, host: HostIndex, record: &Metadata| {
        let known = world.gossip(observer).metadata(world.id(host));
        known.is_some_and(|known| release(known) == release(record))
    };
    let has_leave = |observer, host| world.status(observer, host) == Some(MemberStatus::Left);

    for (host, record) in records {
        let has_left = Some(*host) == leaver;
        if has_left && !live.iter().any(|observer| has_leave(*observer, *host)) {
            continue;
        }

        for observer in &live {
            let status = world.status(*observer, *host);
            if !has_record(*observer, *host, record) {
                return Some(format!(
                    "{observer} lacks the record of {host} ({status:?})"
                ));
            }
            if has_left && !has_leave(*observer, *host) {
                return Some(format!("{observer} lacks the leave of {host} ({status:?})"));
            }
        }
    }
    None
}
