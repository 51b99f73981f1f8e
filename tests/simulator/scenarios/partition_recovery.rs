//! Tests recovery from partitions: all members agree within seconds, no healthy member is declared failed by its own
//! side, and no member of the larger side has to renew its identity.

use std::time::Duration;

use chronik_core::{
    gossip::Timing,
    membership::MemberStatus::{Alive, Failed, Suspect},
};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use crate::{
    scenarios::convergence::cluster,
    support::seed_count,
    world::{HostIndex, Simulation, history::ObservedStatusChange},
};

const SECOND: Duration = Duration::from_secs(1);

/// Returns the number of identity renewals of each of `nodes`.
fn identity_renewals(world: &Simulation, nodes: &[HostIndex]) -> Vec<u64> {
    nodes
        .iter()
        .map(|node| world.gossip(*node).counters().renewals)
        .collect()
}

/// Partitions `count` nodes into the first `cut_off` and the rest for `time`, and returns how long they took to agree
/// again.
fn time_heal_and_assert_no_disruption(
    seed: u64,
    count: usize,
    cut_off: usize,
    time: Duration,
) -> Duration {
    let (mut world, nodes) = cluster(seed, count);
    world.run_for(10 * SECOND);

    let (one, other) = nodes.split_at(cut_off);
    world.cut(one, other);
    world.run_for(time);
    // A member that has lost all peers first assumes that it is the one cut off, and may still list them as alive.
    let is_first_side_larger = cut_off * 2 > count;
    let larger = if is_first_side_larger { one } else { other };
    let smaller = if is_first_side_larger { other } else { one };
    assert!(
        smaller
            .iter()
            .all(|gone| world.all_report_status(larger, *gone, Failed)),
        "seed {seed}: the partition was not detected"
    );

    let before = identity_renewals(&world, larger);
    world.heal();
    let healed = world.run_until(60 * SECOND, |world| world.all_agree(&nodes));
    let healed =
        healed.unwrap_or_else(|| panic!("seed {seed}: {cut_off} of {count} did not heal in 60 s"));

    world.run_for(20 * SECOND);
    assert!(
        world.all_agree(&nodes),
        "seed {seed}: the cluster did not stay converged"
    );

    let side = |node: &HostIndex| *node < cut_off;
    let own = |change: &&ObservedStatusChange| {
        change.status == Failed && side(&change.observer) == side(&change.subject)
    };
    assert_eq!(
        world.history.changes.iter().find(own),
        None,
        "seed {seed}: {cut_off} of {count}: declared failed by its own side"
    );
    if cut_off * 2 != count {
        assert_eq!(
            identity_renewals(&world, larger),
            before,
            "seed {seed}: the larger side has renewed itself"
        );
    }
    healed
}

/// The first `cut_off` of `count` members are partitioned from the rest. The heal time runs from the end of the
/// partition until all agree again. A disruption is a member that its own side declares failed, or one of the larger
/// side that has to rejoin.
#[test]
fn partition_heals_within_three_seconds_without_disruption() {
    for (count, cut_off, seeds) in [
        (3, 1, 20),
        (3, 2, 20),
        (5, 2, 10),
        (10, 1, 10),
        (10, 5, 20),
        (50, 1, 2),
        (50, 25, 2),
    ] {
        let partition_seconds: &[u32] = if count < 50 { &[30, 90] } else { &[30] };
        for time in partition_seconds {
            let mut took: Vec<_> = (0..seed_count::scaled(seeds))
                .map(|seed| {
                    time_heal_and_assert_no_disruption(seed, count, cut_off, *time * SECOND)
                })
                .collect();

            took.sort_unstable();
            let median = took[took.len() / 2];
            let worst = took[took.len() - 1];
            eprintln!(
                "{cut_off} of {count} partitioned for {time} s: healed after {median:.2?}, worst {worst:.2?}"
            );
            assert!(
                worst <= 3 * SECOND,
                "{cut_off} of {count} partitioned for {time} s: {took:?}"
            );
        }
    }
}

#[test]
fn two_partitioned_nodes_reconnect() {
    let members = 2;
    let cut_off = 1;
    let partition_time = 90 * SECOND;

    for seed in 0..20 {
        let took = time_heal_and_assert_no_disruption(seed, members, cut_off, partition_time);

        assert!(took <= 4 * SECOND, "seed {seed}: {took:?}");
    }
}

/// Returns a bootstrapped, settled cluster. With the WAN profile, each server has its own location.
fn bootstrapped_cluster(seed: u64, timing: Timing, count: usize) -> (Simulation, Vec<HostIndex>) {
    let mut world = Simulation::new(seed);
    world.timing = timing;
    let nodes = world.add_servers(count, u16::try_from(count).unwrap());
    if timing == Timing::WAN {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut place = || [rng.random_range(0.0..80.0), rng.random_range(0.0..80.0)];
        world
            .network
            .positions
            .extend(nodes.iter().map(|node| (*node, place())));
    }
    world.bootstrap(&nodes, 90 * SECOND);
    (world, nodes)
}

#[track_caller]
fn assert_all_agree_within(
    world: &mut Simulation,
    limit: Duration,
    nodes: &[HostIndex],
    case: &str,
) {
    let agreed = world.run_until(limit, |world| world.all_agree(nodes));
    assert!(
        agreed.is_some(),
        "{case}: did not converge again, {:?}",
        world.history.changes
    );

    world.run_for(30 * SECOND);
    assert!(
        world.all_agree(nodes),
        "{case}: the cluster did not stay converged"
    );
}

/// Returns the first change in which one of `nodes` lists another of them as failed.
fn first_failure_among(
    nodes: &[HostIndex],
    changes: &[ObservedStatusChange],
) -> Option<ObservedStatusChange> {
    changes.iter().copied().find(|change| {
        change.status == Failed
            && nodes.contains(&change.observer)
            && nodes.contains(&change.subject)
    })
}

/// A member's outgoing packets are dropped, and after half a minute it declares all others failed. When it recovers,
/// the others must ignore that: none lists another as failed, or renews its own identity in order to rejoin.
#[test]
fn member_recovering_from_egress_loss_fails_no_peers() {
    for timing in [Timing::LOCAL, Timing::LAN] {
        for (seed, count) in seed_count::each_case(16, &[3, 4, 5, 6, 7, 8, 9, 10]) {
            let (mut world, nodes) = bootstrapped_cluster(seed, timing, count);
            let (mute, others) = nodes.split_first().unwrap();
            let history_start = world.history.changes.len();
            let renewals_before = identity_renewals(&world, others);

            for other in others {
                world.cut_one_way(*mute, *other);
            }
            // The seeds spread the end of the outage around that half minute.
            let outage = 26 * SECOND + SECOND / 2 * u32::try_from(seed).unwrap();
            world.run_for(outage);
            world.heal();

            let case = format!("{:?}, seed {seed}", timing.probe_period);
            assert_all_agree_within(&mut world, 20 * SECOND, &nodes, &case);
            let changes = &world.history.changes[history_start..];
            assert_eq!(
                first_failure_among(others, changes),
                None,
                "{case}: {changes:?}"
            );
            assert_eq!(
                identity_renewals(&world, others),
                renewals_before,
                "{case}: others renew themselves"
            );
        }
    }
}

/// Heals a partition while each side is still declaring the other's members failed. The larger side must not adopt the
/// smaller side's declarations. A member renews its identity when it accepts that it was declared failed.
#[test]
fn healing_during_failure_declarations_causes_no_failure_within_the_larger_side() {
    for (seed, count) in (0..40).zip((4..=10).cycle()) {
        let (mut world, nodes) = bootstrapped_cluster(seed, Timing::WAN, count);
        let (smaller, larger) = nodes.split_at((nodes.len() - 1) / 2);
        let history_start = world.history.changes.len();
        let renewals_before = identity_renewals(&world, larger);

        // Each seed heals half a second later, to cover every stage of the declarations.
        let partition_time = 9 * SECOND + SECOND / 2 * u32::try_from(seed).unwrap();
        world.cut(smaller, larger);
        world.run_for(partition_time);
        let is_smaller_side_declared_failed = smaller
            .iter()
            .all(|gone| world.all_report_status(larger, *gone, Failed));
        world.heal();

        let case = format!("{} of {}, seed {seed}", smaller.len(), nodes.len());
        assert_all_agree_within(&mut world, 90 * SECOND, &nodes, &case);
        let changes = &world.history.changes[history_start..];
        assert_eq!(
            first_failure_among(larger, changes),
            None,
            "{case}: {changes:?}"
        );
        // After an earlier heal, a member may have to renew because the smaller side declared it failed first.
        if is_smaller_side_declared_failed {
            assert_eq!(
                identity_renewals(&world, larger),
                renewals_before,
                "{case}: the larger side renews itself"
            );
        }
    }
}

/// A member's outgoing packets are dropped for 5 to 7 s, so it suspects peers that never learn of the suspicion. It
/// must notify them afterwards so that they refute it. Otherwise it would list them as suspect for the whole suspicion
/// timeout.
#[test]
fn unnotified_suspect_is_notified_on_next_contact() {
    for seed in 0..40 {
        let (mut world, nodes) = bootstrapped_cluster(seed, Timing::WAN, 3);
        let (mute, others) = nodes.split_first().unwrap();
        let history_start = world.history.changes.len();

        for other in others {
            world.cut_one_way(*mute, *other);
        }
        world.run_for(5 * SECOND + SECOND / 20 * u32::try_from(seed).unwrap());
        world.heal();

        let case = format!("seed {seed}");
        assert_all_agree_within(&mut world, 15 * SECOND, &nodes, &case);
        let changes = &world.history.changes[history_start..];
        assert_eq!(
            first_failure_among(others, changes),
            None,
            "{case}: {changes:?}"
        );
    }
}

/// Two of three nodes restart with empty member lists, and the third is not among their seeds. Its pings address their
/// previous generations, and it declares no failure while it hears from no peer. All three must still meet again
/// without waiting for the next anti-entropy round.
#[test]
fn node_rejoins_peers_that_restarted_and_forgot_it() {
    for seed in 0..20 {
        let (mut world, nodes) = cluster(seed, 3);
        world.run_for(60 * SECOND);

        let restarted_peers = &nodes[..2];
        for &node in restarted_peers {
            world.crash(node);
            world.start(node);
        }

        let rejoined = world.run_until(6 * SECOND, |world| world.all_agree(&nodes));
        assert!(rejoined.is_some(), "seed {seed}");
    }
}

/// How some hosts lose contact with the rest.
#[derive(Debug, Clone, Copy)]
enum Outage {
    Partition,
    /// A partition after two blips, which have lengthened the absent hosts' suspicion timeout.
    ThirdPartition,
    Pause,
}

impl Outage {
    fn begin(self, world: &mut Simulation, absent: &[HostIndex], rest: &[HostIndex]) {
        match self {
            Self::Partition => world.cut(absent, rest),
            Self::ThirdPartition => {
                blip_twice(world, absent, rest);
                world.cut(absent, rest);
            }
            Self::Pause => absent.iter().for_each(|node| world.pause(*node)),
        }
    }

    /// Ends the outage. The `dead` hosts stay off the network.
    fn end(self, world: &mut Simulation, live: &[HostIndex], dead: &[HostIndex]) {
        match self {
            Self::Partition | Self::ThirdPartition => {
                world.heal();
                world.cut(dead, live);
            }
            Self::Pause => {
                for node in live {
                    if world.is_paused(*node) {
                        world.resume(*node);
                    }
                }
            }
        }
    }
}

fn blip_twice(world: &mut Simulation, absent: &[HostIndex], rest: &[HostIndex]) {
    for _ in 0..2 {
        world.cut(absent, rest);
        world.run_for(4 * SECOND);
        world.heal();
        world.run_for(5 * SECOND);
    }
}

/// The time from the end of an outage until all lists are right, of which one probe period is the wait for a first probe.
const RECOVERY_TIME: Duration =
    Duration::from_millis(3_700).saturating_add(Timing::LAN.probe_period);

/// An outage of the first `absent` of `count` hosts.
#[derive(Debug, Clone, Copy)]
struct OutageCase {
    count: usize,
    absent: usize,
    outage: Outage,
    length: Duration,
    seed: u64,
}

/// Returns the outages of one host and of a third of the fleet, for each of the lengths in `seconds`.
fn outage_cases(count: usize, seconds: &[u32], seeds: u64) -> Vec<OutageCase> {
    let mut kinds = vec![
        (Outage::Partition, 1),
        (Outage::ThirdPartition, 1),
        (Outage::Pause, 1),
    ];
    if count / 3 > 1 {
        kinds.push((Outage::Partition, count / 3));
    }

    let mut cases = Vec::new();
    for (outage, absent) in kinds {
        for length in seconds.iter().map(|seconds| *seconds * SECOND) {
            let case = |seed| OutageCase {
                count,
                absent,
                outage,
                length,
                seed,
            };
            cases.extend((0..seed_count::scaled(seeds)).map(case));
        }
    }
    cases
}

/// Measures all cases, and then fails with those that took longer than `limit`, or did not finish.
#[track_caller]
fn assert_each_within(
    limit: Duration,
    cases: &[OutageCase],
    measure: fn(OutageCase) -> Option<Duration>,
) {
    let times = cases.iter().map(|case| (case, measure(*case)));
    let slow: Vec<_> = times
        .inspect(|(case, took)| eprintln!("{case:?}: {took:.2?}"))
        .filter(|(_, took)| took.is_none_or(|took| took > limit))
        .collect();
    assert!(slow.is_empty(), "{slow:.2?}");
}

/// Stops hosts so that they refuse no connection.
fn power_off(world: &mut Simulation, dead: &[HostIndex], nodes: &[HostIndex]) {
    world.cut(dead, nodes);
    for node in dead {
        world.crash(*node);
    }
}

/// Hosts on both sides lose power during an outage. Returns the time from its end until all list them as failed.
fn time_until_deaths_are_known(case: OutageCase) -> Option<Duration> {
    let (mut world, nodes) = cluster(case.seed, case.count);
    world.run_for(10 * SECOND);
    let (absent, rest) = nodes.split_at(case.absent);
    let dead = [&absent[..case.absent / 4], &rest[..case.count.div_ceil(12)]].concat();
    let mut live = nodes.clone();
    live.retain(|node| !dead.contains(node));

    case.outage.begin(&mut world, absent, rest);
    world.run_for(case.length / 4);
    power_off(&mut world, &dead, &nodes);
    world.run_for(case.length * 3 / 4);
    case.outage.end(&mut world, &live, &dead);

    let are_failed = |world: &Simulation| {
        dead.iter()
            .all(|node| world.all_report_status(&live, *node, Failed))
    };
    let took = world.run_until(10 * SECOND, |world| {
        are_failed(world) && world.all_know_each_other(&live)
    })?;

    world.run_for(3 * SECOND);
    assert!(are_failed(&world), "{case:?}: a dead host has returned");
    let sides: (Vec<_>, Vec<_>) = live.iter().partition(|node| absent.contains(node));
    for side in <[_; 2]>::from(sides) {
        let false_failure = first_failure_among(&side, &world.history.changes);
        assert_eq!(false_failure, None, "{case:?}");
    }
    Some(took)
}

#[test]
fn deaths_are_known_after_outage_in_small_fleet() {
    let seconds = [1, 2, 4, 15, 28, 120];
    let cases = [
        outage_cases(3, &seconds, 64),
        outage_cases(12, &seconds, 32),
    ];
    assert_each_within(RECOVERY_TIME, &cases.concat(), time_until_deaths_are_known);
}

#[test]
fn deaths_are_known_after_outage_in_large_fleet() {
    let cases = outage_cases(60, &[1, 4, 40], 3);
    assert_each_within(RECOVERY_TIME, &cases, time_until_deaths_are_known);
}

/// Hosts change a tag during an outage. Returns the time from its end until all list each other as alive, with those tags.
fn time_until_lists_are_current(case: OutageCase) -> Option<Duration> {
    let (mut world, nodes) = cluster(case.seed, case.count);
    world.run_for(10 * SECOND);
    let (absent, rest) = nodes.split_at(case.absent);
    let mut changing = vec![absent[0], rest[0]];

    case.outage.begin(&mut world, absent, rest);
    changing.retain(|node| !world.is_paused(*node));
    for node in &changing {
        world.drive_gossip(*node, |gossip, now| {
            let mut metadata = gossip.own_metadata().clone();
            metadata
                .tags
                .insert("colour".parse().unwrap(), "green".to_owned());
            gossip.set_metadata(metadata, now).unwrap();
        });
    }
    world.run_for(case.length);
    case.outage.end(&mut world, &nodes, &[]);

    let is_current = |world: &Simulation, owner: HostIndex| {
        let tags = &world.gossip(owner).own_metadata().tags;
        nodes.iter().all(|node| {
            world
                .member(*node, owner)
                .is_some_and(|member| member.tags == *tags)
        })
    };
    world.run_until(10 * SECOND, |world| {
        world.all_agree(&nodes) && changing.iter().all(|owner| is_current(world, *owner))
    })
}

#[test]
fn lists_are_current_after_outage_in_small_fleet() {
    let seconds = [1, 2, 4, 15, 28, 600];
    let cases =
        [(2, 64), (3, 64), (12, 16)].map(|(count, seeds)| outage_cases(count, &seconds, seeds));
    assert_each_within(RECOVERY_TIME, &cases.concat(), time_until_lists_are_current);
}

#[test]
fn lists_are_current_after_outage_in_large_fleet() {
    let cases = outage_cases(60, &[1, 4, 40], 3);
    assert_each_within(RECOVERY_TIME, &cases, time_until_lists_are_current);
}

#[test]
fn restarted_agent_knows_failed_members_after_outage() {
    for count in [3, 12, 60] {
        let (mut world, nodes) = cluster(1, count);
        let restarted = nodes[1];
        let dead = nodes[2];
        world.crash(restarted);
        power_off(&mut world, &[dead], &nodes);
        world.run_for(10 * SECOND);

        world.start(restarted);

        let known = world.run_until(SECOND, |world| {
            world.status(restarted, dead) == Some(Failed)
        });
        assert!(known.is_some(), "{count} members");
    }
}

/// Two blips earn a host a suspicion timeout of 24 s, and then it dies. In two cases of three, a tenth of the hosts is off
/// the network while the suspicion spreads. They rejoin, or only refute if they have had blips of their own.
#[test]
fn host_that_dies_after_outages_stays_suspect_until_it_fails() {
    let cases = [(false, false), (true, false), (true, true)];

    for (count, seeds) in [(2, 64), (3, 64), (12, 32), (60, 2)] {
        for (seed, (are_cut_off, had_blips)) in seed_count::each_case(3 * seeds, &cases) {
            let case = format!("{count} members, seed {seed}");
            let (mut world, nodes) = cluster(seed, count);
            let (&dying, live) = nodes.split_last().unwrap();
            let absent = &live[..count.div_ceil(10)];
            if had_blips {
                blip_twice(&mut world, absent, &nodes);
            }
            blip_twice(&mut world, &[dying], live);

            power_off(&mut world, &[dying], &nodes);
            if are_cut_off {
                world.cut(absent, live);
                world.run_for(2 * SECOND);
                Outage::Partition.end(&mut world, live, &[dying]);
            }
            world.run_for(RECOVERY_TIME);

            for node in live {
                let status = world.status(*node, dying);
                assert!(
                    matches!(status, Some(Suspect | Failed)),
                    "{case}: {status:?} on n{node}"
                );
            }
            let history_start = world.history.changes.len();
            let failed = world.run_until(30 * SECOND, |world| {
                world.all_report_status(live, dying, Failed)
            });
            assert!(failed.is_some(), "{case}");
            let revival = world.history.changes[history_start..]
                .iter()
                .find(|change| change.subject == dying && change.status == Alive);
            assert_eq!(revival, None, "{case}");
        }
    }
}
