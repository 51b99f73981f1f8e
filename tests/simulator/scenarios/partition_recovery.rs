//! Tests recovery from partitions: all members agree within seconds, no healthy member is declared failed by its own
//! side, and no member of the larger side has to renew its identity.

use std::time::Duration;

use chronik_core::{gossip::Timing, membership::MemberStatus::Failed};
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
        for seed in 0..seed_count::scaled(16) {
            let count = 3 + usize::try_from(seed % 8).unwrap();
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
    for seed in 0..40 {
        let count = 4 + usize::try_from(seed % 7).unwrap();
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
