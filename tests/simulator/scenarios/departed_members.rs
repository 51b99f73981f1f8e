//! Simulates many short-lived members. Their cost must stay level, and they must take nothing from the live ones.

use std::time::Duration;

use chronik_core::{
    membership::MemberStatus::{Failed, Left},
    node::Role,
    wire::{Key, Keyring},
};

use crate::{
    scenarios::convergence::cluster,
    world::{
        HostIndex, Simulation, member_views::come_to_know_each_other, record_cache,
        servers::SimBootstrapSettings,
    },
};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
/// Number of short-lived members that run at the same time.
const WAVE: usize = 4;
/// A hundred departed members, those that ran at the same time, and the live ones.
const MAX_LISTED_MEMBERS: usize = 120;

/// Short-lived members join a cluster and depart. An agent keeps only about a hundred departed members, so no cost may
/// more than double between the first 100 and all 400.
#[test]
fn cost_is_level_after_400_members() {
    let no_keyring = None;
    let (mut world, seed_host) = three_servers_with_seed(no_keyring);
    run_short_lived_members(&mut world, seed_host, 100, Departure::LeaveOrCrash);
    let after_100 = Cost::measure(&mut world, seed_host);

    run_short_lived_members(&mut world, seed_host, 400 - 100, Departure::LeaveOrCrash);
    let after_all = Cost::measure(&mut world, seed_host);

    assert!(after_all.listed_members <= MAX_LISTED_MEMBERS);
    assert!(after_all.stored_entries <= 2 * after_100.stored_entries);
    assert!(after_all.idle_bytes <= 2 * after_100.idle_bytes);
    assert!(after_all.join_bytes <= 2 * after_100.join_bytes);
    assert!(after_all.join_verifications <= 2 * after_100.join_verifications);
}

/// Short-lived members join an encrypted cluster and depart. An agent keeps only about a hundred departed members, so
/// no cost may more than double between the first 100 and all 400.
#[test]
fn cost_is_level_after_400_members_with_a_key() {
    let (mut world, seed_host) = three_servers_with_seed(Some(keyring()));
    run_short_lived_members(&mut world, seed_host, 100, Departure::LeaveOrCrash);
    let after_100 = Cost::measure(&mut world, seed_host);

    run_short_lived_members(&mut world, seed_host, 400 - 100, Departure::LeaveOrCrash);
    let after_all = Cost::measure(&mut world, seed_host);

    assert!(after_all.listed_members <= MAX_LISTED_MEMBERS);
    assert!(after_all.stored_entries <= 2 * after_100.stored_entries);
    assert!(after_all.idle_bytes <= 2 * after_100.idle_bytes);
    assert!(after_all.join_bytes <= 2 * after_100.join_bytes);
    assert!(after_all.join_verifications <= 2 * after_100.join_verifications);
}

/// Short-lived members join a cluster and depart. An agent keeps only about a hundred departed members, so no cost may
/// more than double between the first 100 and all 20,000.
#[test]
#[ignore = "takes minutes: tests/run --nightly scale"]
fn cost_is_level_after_20000_members() {
    let no_keyring = None;
    let (mut world, seed_host) = three_servers_with_seed(no_keyring);
    run_short_lived_members(&mut world, seed_host, 100, Departure::LeaveOrCrash);
    let after_100 = Cost::measure(&mut world, seed_host);

    run_short_lived_members(&mut world, seed_host, 20_000 - 100, Departure::LeaveOrCrash);
    let after_all = Cost::measure(&mut world, seed_host);

    assert!(after_all.listed_members <= MAX_LISTED_MEMBERS);
    assert!(after_all.stored_entries <= 2 * after_100.stored_entries);
    assert!(after_all.idle_bytes <= 2 * after_100.idle_bytes);
    assert!(after_all.join_bytes <= 2 * after_100.join_bytes);
    assert!(after_all.join_verifications <= 2 * after_100.join_verifications);
}

/// Short-lived members join an encrypted cluster and depart. An agent keeps only about a hundred departed members, so
/// no cost may more than double between the first 100 and all 20,000.
#[test]
#[ignore = "takes minutes: tests/run --nightly scale"]
fn cost_is_level_after_20000_members_with_a_key() {
    let (mut world, seed_host) = three_servers_with_seed(Some(keyring()));
    run_short_lived_members(&mut world, seed_host, 100, Departure::LeaveOrCrash);
    let after_100 = Cost::measure(&mut world, seed_host);

    run_short_lived_members(&mut world, seed_host, 20_000 - 100, Departure::LeaveOrCrash);
    let after_all = Cost::measure(&mut world, seed_host);

    assert!(after_all.listed_members <= MAX_LISTED_MEMBERS);
    assert!(after_all.stored_entries <= 2 * after_100.stored_entries);
    assert!(after_all.idle_bytes <= 2 * after_100.idle_bytes);
    assert!(after_all.join_bytes <= 2 * after_100.join_bytes);
    assert!(after_all.join_verifications <= 2 * after_100.join_verifications);
}

/// A host that joins later never saw the members depart, so it must learn from its peers how each one did.
#[test]
fn new_host_tells_left_members_from_failed_ones() {
    let seed = 0;
    let (mut world, hosts) = cluster(seed, 2);
    let seed_host = hosts[0];
    // An agent lists about a hundred departed members, so none of these is dropped.
    let leavers = run_short_lived_members(&mut world, seed_host, 96, Departure::Leave);

    let newcomer = join(&mut world, seed_host);
    world.run_for(5 * SECOND);

    for leaver in leavers {
        assert_eq!(world.status(newcomer, leaver), Some(Left), "n{leaver}");
    }

    let crashed = hosts[1];
    world.crash(crashed);
    world.run_for(10 * SECOND);
    let later_newcomer = join(&mut world, seed_host);
    world.run_for(5 * SECOND);

    assert_eq!(world.status(later_newcomer, crashed), Some(Failed));
}

/// An agent lists about a hundred departed members. It drops the oldest beyond that, but never a voter.
#[test]
fn failed_voter_outlasts_later_departures() {
    let mut world = Simulation::new(0);
    let bootstrap_expect = 3;
    let voters = world.add_servers(3, bootstrap_expect);
    world.bootstrap(&voters, MINUTE);
    let [survivor, first_lost, second_lost] = voters[..] else {
        unreachable!()
    };
    world.crash(first_lost);
    world.crash(second_lost);

    let departed = run_short_lived_members(&mut world, survivor, 140, Departure::Leave);
    let newcomer = start_observer(&mut world, survivor);
    world.run_for(MINUTE);

    // The first of the 140 leavers has been dropped, but the voters, which crashed even earlier, are still listed.
    for host in [survivor, newcomer] {
        assert_eq!(world.status(host, departed[0]), None, "n{host}");
        assert_eq!(world.status(host, first_lost), Some(Failed), "n{host}");
        assert_eq!(world.status(host, second_lost), Some(Failed), "n{host}");
    }
}

/// The failed server may have voted for a cluster that runs out of reach.
/// It therefore stays listed, although an agent keeps only about a hundred departed members.
#[test]
fn possible_voter_of_an_unfinished_bootstrap_outlasts_later_departures() {
    let mut world = Simulation::new(0);
    let bootstrap_expect = 3;
    // With two of three expected servers, the bootstrap cannot finish.
    let servers = world.add_servers(2, bootstrap_expect);
    let [survivor, lost] = servers[..] else {
        unreachable!()
    };
    world.start_all(&servers);
    let observer = start_observer(&mut world, survivor);
    world.run_for(5 * SECOND);
    world.crash(lost);

    run_short_lived_members(&mut world, survivor, 140, Departure::Leave);

    assert_eq!(world.status(survivor, lost), Some(Failed));
    assert_eq!(world.status(observer, lost), Some(Failed));
}

/// The small side loses more members at once than the hundred departed ones that an agent normally lists.
#[test]
fn large_partition_is_listed_whole_and_heals_without_seeds() {
    let seed = 0;
    let (mut world, hosts) = cluster(seed, 130);
    for host in &hosts {
        world.drive_gossip(*host, |gossip, now| gossip.set_seeds([], now));
    }
    world.run_for(10 * SECOND);
    let (few, many) = hosts.split_at(5);

    world.cut(few, many);
    world.run_for(MINUTE);
    for host in many {
        assert!(world.all_report_status(few, *host, Failed), "n{host}");
    }

    world.heal();
    let healed = world.run_until(MINUTE, come_to_know_each_other(&hosts));
    assert!(healed.is_some());
}

/// During a partition, so many members come and go on the busy side that they push the quiet side off its lists.
#[test]
fn side_that_has_dropped_the_other_meets_it_again() {
    let seed = 0;
    let (mut world, hosts) = cluster(seed, 4);
    let (busy, quiet) = hosts.split_at(2);
    // An agent lists about a hundred departed members. Hosts are numbered in the order of their creation.
    let short_lived_count = 140;
    let future_hosts: Vec<_> = (hosts.len()..hosts.len() + short_lived_count).collect();
    world.cut(busy, quiet);
    world.cut(&future_hosts, quiet);
    world.run_for(MINUTE);

    run_short_lived_members(
        &mut world,
        busy[0],
        short_lived_count,
        Departure::LeaveOrCrash,
    );
    assert_eq!(
        world.status(busy[0], quiet[0]),
        None,
        "the quiet side must have been dropped"
    );

    world.heal();

    let healed = world.run_until(10 * SECOND, |world| world.all_agree(&hosts));
    assert!(healed.is_some());
}

/// One agent forgets a departed member that its peer still lists, as when only one learns that an instance is
/// terminated. If they kept syncing to settle that difference, their idle traffic would grow.
#[test]
fn member_that_only_one_agent_has_forgotten_causes_no_endless_syncs() {
    let seed = 0;
    let (mut world, hosts) = cluster(seed, 3);
    let [forgetting, _, terminated] = hosts[..] else {
        unreachable!()
    };
    let terminated_peer = *world.gossip(terminated).me();
    world.leave(terminated);
    world.run_for(MINUTE);
    let before = bytes_in_a_minute(&mut world);

    world.drive_gossip(forgetting, |gossip, now| {
        gossip.forget(terminated_peer, now)
    });
    world.run_for(2 * MINUTE);

    let after = bytes_in_a_minute(&mut world);
    assert!(after <= 2 * before, "{after} bytes, and {before} before");
}

/// An agent that waits for a bootstrap keeps departed members until its 6 MiB for metadata are used up.
#[test]
fn departed_members_make_room_for_the_tags_of_live_ones() {
    let mut world = Simulation::new(0);
    // Recording every status change would only slow the test down.
    world.history.is_paused = true;
    let server = world.add_server(SimBootstrapSettings::expect(3), Vec::new());
    world.start(server);

    let metadata_limit = 6 * 1024 * 1024;
    let large_tags_bytes = 15_000;
    let leavers = 440;
    assert!(leavers * large_tags_bytes > metadata_limit);
    for _ in 0..leavers {
        let member = world.add_host("chronik", Vec::new());
        world.start(member);
        set_large_tags(&mut world, member);
        world.drive_gossip(member, |gossip, now| {
            gossip.set_seeds([Simulation::addr_of(server)], now);
        });
        // The member joins, which gives the server its tags.
        world.run_for(SECOND / 100);
        world.leave(member);
        world.run_for(SECOND / 2);
    }

    let newcomer = join(&mut world, server);
    set_large_tags(&mut world, newcomer);
    world.run_for(5 * SECOND);

    // The server can hold the newcomer's tags only if it has freed space that departed members took.
    let seen = world.member(server, newcomer).unwrap();
    assert!(seen.tags == world.gossip(newcomer).own_metadata().tags);
}

/// Bootstraps three servers, and returns the one through which other members join.
fn three_servers_with_seed(keyring: Option<Keyring>) -> (Simulation, HostIndex) {
    let mut world = Simulation::new(0);
    world.keyring = keyring;
    world.history.is_paused = true;
    let voters = world.add_servers(3, 3);
    world.bootstrap(&voters, MINUTE);
    (world, voters[0])
}

#[derive(Debug)]
struct Cost {
    /// The members that an input may have to scan.
    listed_members: usize,
    stored_entries: usize,
    idle_bytes: u64,
    join_bytes: u64,
    join_verifications: u64,
}

impl Cost {
    fn measure(world: &mut Simulation, seed: HostIndex) -> Self {
        let idle_bytes = bytes_in_a_minute(world);

        let bytes_before_join = world.traffic.bytes;
        let reads_before_join = record_cache::reads();
        let newcomer = start_observer(world, seed);
        world.run_for(5 * SECOND);

        let cost = Self {
            listed_members: count_listed_members(world, seed),
            stored_entries: world.gossip(seed).stored_entries(),
            idle_bytes,
            join_bytes: world.traffic.bytes - bytes_before_join,
            join_verifications: record_cache::reads() - reads_before_join,
        };
        eprintln!("{cost:?}");
        world.leave(newcomer);
        cost
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Departure {
    Leave,
    /// One member of each wave crashes, and the others leave.
    LeaveOrCrash,
}

/// Runs `count` members for a second each, and returns them.
fn run_short_lived_members(
    world: &mut Simulation,
    seed: HostIndex,
    count: usize,
    departure: Departure,
) -> Vec<HostIndex> {
    let mut departed = Vec::new();
    while departed.len() < count {
        let wave: Vec<_> = (0..WAVE).map(|_| join(world, seed)).collect();
        world.run_for(SECOND);

        for member in &wave {
            if departure == Departure::LeaveOrCrash && *member == wave[0] {
                world.crash(*member);
            } else {
                world.leave(*member);
            }
        }
        world.run_for(2 * SECOND);
        departed.extend(wave);
    }

    world.run_for(10 * SECOND);
    departed
}

fn join(world: &mut Simulation, seed: HostIndex) -> HostIndex {
    let host = world.add_host("chronik", vec![Simulation::addr_of(seed)]);
    world.start(host);
    host
}

fn start_observer(world: &mut Simulation, seed: HostIndex) -> HostIndex {
    let settings = SimBootstrapSettings {
        role: Role::Observer,
        ..SimBootstrapSettings::expect(0)
    };
    let host = world.add_server(settings, vec![Simulation::addr_of(seed)]);
    world.start(host);
    host
}

/// Makes a host an observer with 15 KB of tags.
fn set_large_tags(world: &mut Simulation, host: HostIndex) {
    let mut metadata = world.gossip(host).own_metadata().clone();
    metadata.role = Role::Observer;
    for number in 0..60 {
        let key = format!("t{number}").parse().unwrap();
        metadata.tags.insert(key, "x".repeat(250));
    }
    world.drive_gossip(host, |gossip, now| {
        gossip.set_metadata(metadata, now).unwrap();
    });
}

fn bytes_in_a_minute(world: &mut Simulation) -> u64 {
    let before = world.traffic.bytes;
    world.run_for(MINUTE);
    world.traffic.bytes - before
}

fn count_listed_members(world: &Simulation, host: HostIndex) -> usize {
    world.gossip(host).statuses().count()
}

fn keyring() -> Keyring {
    Keyring::single(Key::new([1; 32].into()))
}
