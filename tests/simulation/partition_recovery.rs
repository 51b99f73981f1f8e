//! Tests recovery from partitions: all members agree within seconds, no healthy member is declared failed by its own
//! side, and no member of the larger side has to renew its identity.

use std::time::Duration;

use chronik_core::{gossip::Timing, membership::MemberStatus::Failed};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use crate::{
    sim::{HostIndex, Simulation, history::ObservedStatusChange},
    simulation::convergence::cluster,
    support::seed_count,
};

const SECOND: Duration = Duration::from_secs(1);

/// Returns the number of identity renewals of each of `nodes`.
fn renewals(world: &Simulation, nodes: &[HostIndex]) -> Vec<u64> {
    nodes
        .iter()
        .map(|node| world.gossip(*node).counters().renewals)
        .collect()
}

/// Partitions `count` nodes into the first `left` and the rest for `time`, and returns how long they took to agree
/// again.
fn measure_heal_time(seed: u64, count: usize, left: usize, time: Duration) -> Duration {
    let (mut world, nodes) = cluster(seed, count);
    world.run_for(10 * SECOND);
    let (one, other) = nodes.split_at(left);
    world.cut(one, other);
    world.run_for(time);
    // A member that has lost all peers first assumes that it is the one cut off, and may still list them as alive.
    let (larger, smaller) = if left * 2 > count {
        (one, other)
    } else {
        (other, one)
    };
    assert!(
        smaller
            .iter()
            .all(|gone| world.all_report_status(larger, *gone, Failed)),
        "seed {seed}: the partition was not detected"
    );
    let before = renewals(&world, larger);
    world.heal();
    let healed = world.run_until(60 * SECOND, |world| world.all_agree(&nodes));
    let healed =
        healed.unwrap_or_else(|| panic!("seed {seed}: {left} of {count} did not heal in 60 s"));
    world.run_for(20 * SECOND);
    assert!(
        world.all_agree(&nodes),
        "seed {seed}: the cluster did not stay converged"
    );
    let side = |node: &HostIndex| *node < left;
    let own = |change: &&ObservedStatusChange| {
        change.status == Failed && side(&change.observer) == side(&change.subject)
    };
    assert_eq!(
        world.history.changes.iter().find(own),
        None,
        "seed {seed}: {left} of {count}: declared failed by its own side"
    );
    if left * 2 != count {
        assert_eq!(
            renewals(&world, larger),
            before,
            "seed {seed}: the larger side has renewed itself"
        );
    }
    healed
}

#[test]
fn partition_heals_within_three_seconds_without_disruption() {
    for (count, left, seeds) in [
        (3, 1, 20),
        (3, 2, 20),
        (5, 2, 10),
        (10, 1, 10),
        (10, 5, 20),
        (50, 1, 2),
        (50, 25, 2),
    ] {
        for time in if count < 50 { &[30, 90][..] } else { &[30][..] } {
            let mut took: Vec<_> = (0..seed_count::scaled(seeds))
                .map(|seed| measure_heal_time(seed, count, left, *time * SECOND))
                .collect();
            took.sort_unstable();
            let (median, worst) = (took[took.len() / 2], took[took.len() - 1]);
            eprintln!(
                "{left} of {count} partitioned for {time} s: healed after {median:.2?}, worst {worst:.2?}"
            );
            assert!(
                worst <= 3 * SECOND,
                "{left} of {count} partitioned for {time} s: {took:?}"
            );
        }
    }
}

#[test]
fn two_partitioned_nodes_reconnect() {
    for seed in 0..20 {
        let took = measure_heal_time(seed, 2, 1, 90 * SECOND);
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

/// Asserts that all nodes agree within `limit`, and that none of `these` has declared another of them failed since
/// `from`.
fn assert_agreement(
    world: &mut Simulation,
    limit: Duration,
    nodes: &[HostIndex],
    these: &[HostIndex],
    from: usize,
    what: &str,
) {
    let agreed = world.run_until(limit, |world| world.all_agree(nodes));
    let recent = world.history.changes[from..].to_vec();
    assert!(
        agreed.is_some(),
        "{what}: did not converge again, {recent:?}"
    );
    world.run_for(30 * SECOND);
    assert!(
        world.all_agree(nodes),
        "{what}: the cluster did not stay converged"
    );
    let wrong = world.history.changes[from..].iter().find(|change| {
        change.status == Failed
            && these.contains(&change.observer)
            && these.contains(&change.subject)
    });
    assert_eq!(wrong, None, "{what}: {recent:?}");
}

/// Drops a member's outgoing packets. It learns that it was declared failed, renews its identity, and after half a
/// minute declares all others failed. Without the guard, the others treat it as a new member when it recovers, and
/// accept those declarations.
fn check_egress_loss_recovery(seed: u64, timing: Timing) {
    let (mut world, nodes) =
        bootstrapped_cluster(seed, timing, 3 + usize::try_from(seed % 8).unwrap());
    let (mute, others) = nodes.split_first().unwrap();
    let (from, before) = (world.history.changes.len(), renewals(&world, others));
    others.iter().for_each(|to| world.cut_one_way(*mute, *to));
    world.run_for(26 * SECOND + SECOND / 2 * u32::try_from(seed).unwrap());
    world.heal();
    let what = format!("{:?}, seed {seed}", timing.probe_period);
    assert_agreement(&mut world, 20 * SECOND, &nodes, others, from, &what);
    assert_eq!(
        renewals(&world, others),
        before,
        "{what}: others renew themselves"
    );
}

#[test]
fn member_recovering_from_egress_loss_fails_no_peers() {
    for timing in [Timing::LOCAL, Timing::LAN] {
        for seed in 0..seed_count::scaled(16) {
            check_egress_loss_recovery(seed, timing);
        }
    }
}

/// Heals a partition while members are still being declared failed, one by one. Members of the smaller side then
/// overestimate its size, and failure declarations from both sides are in flight.
fn check_heal_during_declarations(seed: u64) {
    let (mut world, nodes) =
        bootstrapped_cluster(seed, Timing::WAN, 4 + usize::try_from(seed % 7).unwrap());
    let (smaller, larger) = nodes.split_at((nodes.len() - 1) / 2);
    let (from, before) = (world.history.changes.len(), renewals(&world, larger));
    world.cut(smaller, larger);
    world.run_for(9 * SECOND + SECOND / 2 * u32::try_from(seed).unwrap());
    let all_declared = smaller
        .iter()
        .all(|gone| world.all_report_status(larger, *gone, Failed));
    world.heal();
    let what = format!("{} of {}, seed {seed}", smaller.len(), nodes.len());
    assert_agreement(&mut world, 90 * SECOND, &nodes, larger, from, &what);
    if all_declared {
        assert_eq!(
            renewals(&world, larger),
            before,
            "{what}: the larger side renews itself"
        );
    }
}

#[test]
fn healing_during_failure_declarations_causes_no_same_side_failures() {
    for seed in 0..40 {
        check_heal_during_declarations(seed);
    }
}

/// Drops a member's outgoing packets, so it suspects its peers and they never learn of the suspicion. Without the
/// guard, the suspicion lasts for the whole suspicion timeout.
fn check_unnotified_suspect(seed: u64) {
    let (mut world, nodes) = bootstrapped_cluster(seed, Timing::WAN, 3);
    let (mute, others) = nodes.split_first().unwrap();
    let from = world.history.changes.len();
    others.iter().for_each(|to| world.cut_one_way(*mute, *to));
    world.run_for(5 * SECOND + SECOND / 20 * u32::try_from(seed).unwrap());
    world.heal();
    assert_agreement(
        &mut world,
        15 * SECOND,
        &nodes,
        others,
        from,
        &format!("seed {seed}"),
    );
}

#[test]
fn unnotified_suspect_is_notified_on_next_contact() {
    for seed in 0..40 {
        check_unnotified_suspect(seed);
    }
}

/// The node's pings address its peers' previous generations, and a node that hears from no peer declares none failed.
/// Recovery must not have to wait for the next anti-entropy round.
#[test]
fn node_rejoins_peers_that_restarted_and_forgot_it() {
    for seed in 0..20 {
        let (mut world, nodes) = cluster(seed, 3);
        world.run_for(60 * SECOND);
        for node in [0, 1] {
            world.crash(node);
            world.start(node);
        }
        assert!(
            world
                .run_until(6 * SECOND, |world| world.all_agree(&nodes))
                .is_some(),
            "seed {seed}"
        );
    }
}
