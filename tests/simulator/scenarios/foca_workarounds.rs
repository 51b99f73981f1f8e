//! Lists foca's weaknesses that the core works around, each with the tests that fail without the workaround.
//!
//! 1. A refuted suspicion still ends in a failure declaration: `foca_workarounds::refuted_suspicion_causes_no_renewal`
//! 2. An isolated node stays idle forever: `foca_workarounds::isolated_nodes_rejoin`
//!    - partition_recovery::two_partitioned_nodes_reconnect
//!    - convergence::node_started_before_its_seed_joins_later
//! 3. A healed partition makes every node renew its identity: `partition_recovery::partition_heals_within_three_seconds_without_disruption`
//! 4. A restart with an older epoch, and two nodes with one id: `foca_workarounds::restart_with_older_clock_joins_immediately`
//!    - foca_workarounds::node_with_rolled_back_disk_skips_past_later_epoch
//!    - foca_workarounds::copied_state_directory_is_reported_and_copy_stops
//! 5. A late packet brings back a member that has left: `foca_workarounds::late_packets_do_not_bring_back_member_that_left`
//!    - convergence::leave_spreads_immediately_and_is_not_a_failure
//! 6. A paused process declares its peers failed: `foca_workarounds::paused_node_does_not_declare_peers_failed`
//!    - failure_detection::pause_fails_no_peer_and_short_pause_is_tolerated
//!    - lifecycle::partitions::paused_agent_marks_quorum_stale_and_recovers
//!    - foca_workarounds::suspicion_expired_during_pause_can_be_refuted
//!    - detector_experiments::lifeguard::stalled_members_cause_few_false_failures
//! 7. Lost packets are mistaken for failures: `failure_detection::packet_loss_causes_no_failures`
//!    - failure_detection::packet_loss_causes_no_failure_or_renewal_at_any_size
//!    - failure_detection::tcp_probes_keep_members_alive_if_udp_is_blocked
//! 8. A rumour misses a member, or circulates forever: `foca_workarounds::rumour_reaches_all_members`
//!    - foca_workarounds::idle_cluster_sends_no_rumours
//!    - scale::join_and_crash_100_members
//!    - scale::join_and_crash_25_members_in_40_clusters
//! 9. Metadata is too large, old or missed: `convergence::oversized_metadata_reaches_all_members`
//!    - foca_workarounds::newest_rumour_wins_over_delayed_duplicates
//!    - foca_workarounds::idle_cluster_sends_no_rumours
//! 10. Input is malicious: `agent::malicious_packets::hundred_thousand_malicious_datagrams_have_no_effect`
//!    - agent::malicious_packets::invalid_frame_closes_the_connection_and_is_counted
//!    - agent::malicious_packets::slow_connections_are_limited_per_source_and_time_out
//!    - convergence::clusters_with_shared_seeds_never_merge
//!    - foca_workarounds::node_does_not_join_itself_via_own_seed
//!    - foca_workarounds::timers_of_discarded_foca_instance_are_dropped

use std::time::Duration;

use chronik_core::{
    gossip::Event,
    membership::MemberStatus::{Alive, Failed, Left, Suspect},
    node::Epoch,
};

use crate::{
    scenarios::convergence::cluster,
    support::seed_count,
    world::{HostIndex, Simulation, network::DatagramDuplication},
};

const SECOND: Duration = Duration::from_secs(1);
const DAY_MS: u64 = 86_400_000;

/// A node that believes it was declared failed rejoins under a renewed identity. With foca alone, that also happens
/// after a suspicion that it has refuted: dozens of times an hour at 20 % loss, and three-node clusters never settle.
#[test]
fn refuted_suspicion_causes_no_renewal() {
    let mut suspicions = 0;
    let mut needless_renewals = 0;
    for seed in 0..seed_count::scaled(10) {
        let (mut world, nodes) = cluster(seed, 5);

        world.network.loss = 0.15;
        world.run_for(300 * SECOND);
        world.network.loss = 0.0;

        suspicions += world
            .history
            .changes
            .iter()
            .filter(|change| change.status == Suspect)
            .count();
        let failures = world.history.failures().count();
        let renewed: u64 = nodes
            .iter()
            .map(|node| world.gossip(*node).counters().renewals)
            .sum();
        // A member that was declared failed must renew its identity; no other member may.
        if failures == 0 {
            needless_renewals += renewed;
        }

        let calm = world.run_until(15 * SECOND, |world| world.all_agree(&nodes));
        assert!(calm.is_some(), "seed {seed}: did not converge");
    }

    assert!(
        suspicions > 5,
        "too little packet loss to test anything: {suspicions} suspicions"
    );
    assert_eq!(
        needless_renewals, 0,
        "renewals without any failure, after {suspicions} suspicions"
    );
}

/// Checks that isolated nodes rejoin. Without the core's join loop, the SWIM engine stays idle for ever once it has no
/// peers.
#[test]
fn isolated_nodes_rejoin() {
    let seed = 1;
    let (mut world, nodes) = cluster(seed, 5);
    for node in &nodes {
        let others: Vec<_> = nodes
            .iter()
            .copied()
            .filter(|other| other != node)
            .collect();
        world.cut(&[*node], &others);
    }
    world.run_for(120 * SECOND);

    world.heal();

    let rejoined = world.run_until(15 * SECOND, |world| world.all_agree(&nodes));
    assert!(rejoined.is_some());
}

/// Checks that every member learns of a crash. With the engine's default retransmit count (5 for twenty members), one
/// crash in eight leaves some member with a stale entry until its own probe fails, many periods later.
#[test]
fn rumour_reaches_all_members() {
    for seed in 0..seed_count::scaled(60) {
        let (mut world, nodes) = cluster(seed, 20);
        let (&crashed, others) = nodes.split_last().unwrap();

        world.crash(crashed);
        let first = world.run_until(10 * SECOND, |world| {
            others
                .iter()
                .any(|node| world.status(*node, crashed) == Some(Failed))
        });
        assert!(first.is_some(), "seed {seed}: no member noticed");

        let all = world.run_until(SECOND, |world| {
            world.all_report_status(others, crashed, Failed)
        });
        assert!(all.is_some(), "seed {seed}: a member missed the failure");
    }
}

/// Restarts a node with its clock set back by a day. Its epoch, normally its start time, must continue from the one on
/// disk. Otherwise its peers would take it for an older process, and its attempts to rejoin would cause a packet storm.
#[test]
fn restart_with_older_clock_joins_immediately() {
    let seed = 2;
    let (mut world, nodes) = cluster(seed, 3);
    let restarted = nodes[2];
    world.crash(restarted);
    world.run_for(5 * SECOND);

    world.unix_ms -= DAY_MS;
    let before = world.traffic.datagrams;
    world.start(restarted);

    let rejoined = world.run_until(SECOND, |world| world.all_agree(&nodes));
    assert!(rejoined.is_some());
    let sent = world.traffic.datagrams - before;
    let generous_limit_for_one_join = 80;
    assert!(
        sent < generous_limit_for_one_join,
        "{sent} datagrams: a storm"
    );
}

/// Restores an old volume, whose epoch is an hour behind the one that the cluster knows. Unless the node advances its
/// epoch, it renews its identity once per round trip, millions of times.
#[test]
fn node_with_rolled_back_disk_skips_past_later_epoch() {
    let seed = 3;
    let (mut world, nodes) = cluster(seed, 3);
    let restored = nodes[2];
    let old_epoch = world.epoch_on_disk(restored);

    // An epoch is the start time in milliseconds, so this restart advances it by an hour.
    world.run_for(3_600 * SECOND);
    world.crash(restored);
    world.start(restored);
    let rejoined = world.run_until(2 * SECOND, |world| world.all_agree(&nodes));
    assert!(rejoined.is_some());

    world.crash(restored);
    world.set_epoch_on_disk(restored, old_epoch);
    // The clock goes back too, so that it cannot supply a later epoch.
    world.unix_ms -= DAY_MS;
    let sent_before = world.traffic.datagrams;
    world.start(restored);

    let rejoined = world.run_until(2 * SECOND, |world| world.all_agree(&nodes));
    assert!(rejoined.is_some());
    let sent = world.traffic.datagrams - sent_before;
    let generous_limit_for_one_join = 150;
    assert!(
        sent < generous_limit_for_one_join,
        "{sent} datagrams: a storm"
    );
    let identity_renewals = world.gossip(restored).counters().renewals;
    assert!(identity_renewals <= 3, "{identity_renewals} renewals");

    let almost_an_hour_ms = 3_500_000;
    assert!(
        world.epoch_on_disk(restored) > Epoch(old_epoch.0 + almost_an_hour_ms),
        "the new epoch must be saved"
    );
}

/// Runs two processes with the same node id: both report the conflict, the later one stops, and the cluster keeps the
/// earlier one.
#[test]
fn copied_state_directory_is_reported_and_copy_stops() {
    let seed = 4;
    let (mut world, nodes) = cluster(seed, 3);
    let original = nodes[2];
    let copy = world.add_host(
        "chronik",
        nodes
            .iter()
            .map(|node| Simulation::addr_of(*node))
            .collect(),
    );
    world.clone_disk(original, copy);
    world.run_for(SECOND);

    world.start(copy);
    // `is_duplicate` means that the node has stopped gossiping, because an older process has its id.
    let stopped = world.run_until(30 * SECOND, |world| world.gossip(copy).is_duplicate());
    assert!(stopped.is_some(), "the copy did not stop");

    world.run_for(30 * SECOND);
    assert!(
        world.all_agree(&nodes),
        "the original members must be unaffected"
    );
    let reported = |node| {
        world
            .history
            .events
            .iter()
            .any(|(at, event)| *at == node && matches!(event, Event::DuplicateId { .. }))
    };
    assert!(reported(original));
    assert!(reported(copy));
}

/// Creates a five-member cluster in which one member has a tag of `length` bytes.
fn five_members_with_one_long_tag(seed: u64, length: usize) -> Simulation {
    let (mut world, _) = cluster(seed, 5);
    world.drive_gossip(0, |gossip, now| {
        let mut metadata = gossip.own_metadata().clone();
        metadata
            .tags
            .insert("long".parse().unwrap(), "v".repeat(length));
        gossip.set_metadata(metadata, now).unwrap();
    });
    world.run_for(60 * SECOND);
    world
}

/// A rumour that the SWIM engine accepts but can never send would stay queued for ever and cause endless traffic.
#[test]
fn idle_cluster_sends_no_rumours() {
    let seed = 5;
    // The tag lengths range from one that fits into a rumour (600 bytes) to one that exceeds a datagram.
    for length in [500, 900, 1_000, 1_050, 1_100, 1_150, 2_000] {
        // The tag was set a minute ago, so its rumour should have ended.
        let mut world = five_members_with_one_long_tag(seed, length);

        let before = world.traffic.datagrams;
        world.run_for(60 * SECOND);

        // An idle node sends one probe every 300 ms, which gets one ack.
        let probes_per_node = 60_000 / 300 + 1;
        let probes_and_acks = 5 * probes_per_node * 2;
        let sent = world.traffic.datagrams - before;
        assert!(
            sent <= probes_and_acks,
            "{length} bytes of metadata: {sent} datagrams in an idle minute"
        );
    }
}

/// Sets the tag `v` of the first node to `version`, and gossips it.
fn set_first_nodes_version_tag(world: &mut Simulation, version: u32) {
    world.drive_gossip(0, |gossip, now| {
        let mut metadata = gossip.own_metadata().clone();
        metadata
            .tags
            .insert("v".parse().unwrap(), version.to_string());
        gossip.set_metadata(metadata, now).unwrap();
    });
}

/// Returns the first node's tag `v`, as last seen by `node`.
fn version_seen_by(world: &Simulation, node: HostIndex) -> u32 {
    let metadata = world.gossip(node).metadata(world.id(0));
    let tag = metadata.and_then(|metadata| metadata.tags.get(&"v".parse().unwrap()));
    tag.map_or(0, |tag| tag.parse().unwrap())
}

/// The first node counts a tag up, while 30 % of the datagrams are duplicated up to ten seconds late. One member is
/// partitioned for a while, and returns with a stale value. No member may ever see the tag go back.
#[test]
fn newest_rumour_wins_over_delayed_duplicates() {
    for seed in 0..5 {
        let (mut world, nodes) = cluster(seed, 6);
        let (&partitioned, others) = nodes.split_last().unwrap();
        world.network.duplication = Some(DatagramDuplication {
            fraction: 0.3,
            max_delay: 10 * SECOND,
        });
        let changes_before = world.history.changes.len();

        let mut versions_seen = vec![0; nodes.len()];
        let mut run_and_assert_no_rollback = |world: &mut Simulation, time: Duration| {
            let end = world.elapsed() + time;
            while world.elapsed() < end {
                world.run_for(Duration::from_millis(10));
                for (node, last) in nodes.iter().zip(&mut versions_seen) {
                    let now = version_seen_by(world, *node);
                    assert!(
                        now >= *last,
                        "seed {seed}: n{node} went back from {last} to {now}"
                    );
                    *last = now;
                }
            }
        };

        let last_version = 40;
        for version in 1..=last_version {
            if version == 10 {
                world.cut(&[partitioned], others);
            }
            if version == 30 {
                world.heal();
            }
            set_first_nodes_version_tag(&mut world, version);
            run_and_assert_no_rollback(&mut world, SECOND / 4);
        }
        run_and_assert_no_rollback(&mut world, 15 * SECOND);

        assert!(
            nodes
                .iter()
                .all(|node| version_seen_by(&world, *node) == last_version),
            "seed {seed}: a member missed the last version"
        );
        // Failures across the partition are expected, but none within a side.
        for change in &world.history.changes[changes_before..] {
            let is_among_connected =
                change.observer != partitioned && change.subject != partitioned;
            if is_among_connected && change.observer != change.subject {
                assert_ne!(change.status, Failed, "seed {seed}: {change:?}");
            }
        }

        // Once the duplicates stop, the rumours must die out and leave only idle traffic.
        world.network.duplication = None;
        world.run_for(20 * SECOND);
        let before = world.traffic.datagrams;
        world.run_for(60 * SECOND);
        // An idle node sends one probe every 300 ms, which gets one ack.
        let probes_per_node = 60_000 / 300 + 1;
        let probes_and_acks = 6 * probes_per_node * 2;
        let sent = world.traffic.datagrams - before;
        assert!(
            sent <= probes_and_acks,
            "seed {seed}: stale rumours keep circulating, {sent} datagrams in a minute"
        );
    }
}

/// The node's seeds contain its own address, since providers list all nodes, and another address that leads to it.
#[test]
fn node_does_not_join_itself_via_own_seed() {
    let mut world = Simulation::new(1);
    let own_addr = Simulation::addr_of(0);
    let alias = ([192, 0, 2, 7], 7946).into();
    let alone = world.add_host("chronik", vec![own_addr, alias]);
    world.add_alias(alone, alias);

    world.start(alone);
    world.run_for(10 * SECOND);
    assert!(world.gossip(alone).is_own(own_addr));
    assert!(world.gossip(alone).is_own(alias));

    let dials_before = world.gossip(alone).counters().exchanges_out;
    world.run_for(600 * SECOND);
    // The alias may be a load balancer that later leads to a peer, so the node keeps dialling it.
    let dials = world.gossip(alone).counters().exchanges_out - dials_before;
    let about_one_per_second = 400..=700;
    assert!(about_one_per_second.contains(&dials), "{dials}");
    assert_eq!(
        world.gossip(alone).membership().members.len(),
        1,
        "the node must list only itself"
    );
    assert!(
        !world.gossip(alone).is_duplicate(),
        "it mistakes itself for another process with its id"
    );
    assert!(
        world.history.events.is_empty(),
        "{:?}",
        world.history.events
    );
    assert_eq!(world.traffic.datagrams, 0, "it probes itself");
}

/// For over ten minutes, a node's only seeds are its own address and an alias that leads back to it. Two peers that
/// start afterwards must still form a stable cluster with it.
#[test]
fn peers_join_a_node_that_has_long_dialled_only_itself() {
    let mut world = Simulation::new(1);
    let own_addr = Simulation::addr_of(0);
    let alias = ([192, 0, 2, 7], 7946).into();
    let alone = world.add_host("chronik", vec![own_addr, alias]);
    world.add_alias(alone, alias);
    world.start(alone);
    world.run_for(610 * SECOND);

    let addrs: Vec<_> = (0..3).map(Simulation::addr_of).collect();
    let others = [
        world.add_host("chronik", addrs.clone()),
        world.add_host("chronik", addrs),
    ];
    world.start_all(&others);
    let all = [alone, others[0], others[1]];
    let joined = world.run_until(5 * SECOND, |world| world.all_agree(&all));
    assert!(joined.is_some());

    world.run_for(60 * SECOND);
    assert!(world.all_agree(&all), "the cluster must stay converged");
    // No node was declared failed and had to rejoin, which would count as a renewal.
    for node in all {
        assert_eq!(world.gossip(node).counters().renewals, 0, "n{node}");
    }
}

/// A node that rejoins after a partition restarts its SWIM engine. The old engine's timers must not reach the new one:
/// they would double the probe rate and advance probes that it never started.
#[test]
fn timers_of_discarded_foca_instance_are_dropped() {
    for seed in 0..5 {
        let (mut world, nodes) = cluster(seed, 5);
        let (minority, majority) = nodes.split_at(2);

        for _ in 0..3 {
            world.cut(minority, majority);
            world.run_for(30 * SECOND);
            world.heal();
            let healed = world.run_until(15 * SECOND, |world| world.all_agree(&nodes));
            assert!(healed.is_some(), "seed {seed}");
        }
        // `renewals` counts these restarts of the engine.
        assert!(
            nodes
                .iter()
                .any(|node| world.gossip(*node).counters().renewals >= 3),
            "seed {seed}: no node renewed after each partition"
        );

        world.run_for(30 * SECOND);
        // An engine refuses inputs that it does not expect, such as the timer of a probe that it never started.
        let count_refused_inputs = |world: &Simulation| {
            nodes
                .iter()
                .map(|node| world.gossip(*node).counters().refused)
                .sum::<u64>()
        };
        let sent_before = world.traffic.datagrams;
        let refused_before = count_refused_inputs(&world);
        world.run_for(60 * SECOND);

        // An idle node sends one probe every 300 ms, which gets one ack.
        let probes_per_node = 60_000 / 300 + 1;
        let probes_and_acks = 5 * probes_per_node * 2;
        let sent = world.traffic.datagrams - sent_before;
        assert!(
            sent <= probes_and_acks,
            "seed {seed}: {sent} datagrams in an idle minute"
        );
        assert_eq!(
            count_refused_inputs(&world),
            refused_before,
            "seed {seed}: the engine refused a timer"
        );
    }
}

/// Checks that a node that has left stays away. The SWIM engine would rejoin if it saw a late packet that declares it
/// failed.
#[test]
fn late_packets_do_not_bring_back_member_that_left() {
    let seed = 6;
    let (mut world, nodes) = cluster(seed, 5);
    let (&leaver, others) = nodes.split_last().unwrap();
    world.pause(leaver);
    // The others have declared it failed, and those packets are still in its socket buffer when it leaves.
    let failed = world.run_until(10 * SECOND, |world| {
        world.all_report_status(others, leaver, Failed)
    });
    assert!(failed.is_some());

    let before = world.history.changes.len();
    world.drive_gossip(leaver, |gossip, now| gossip.leave(now));
    world.resume(leaver);
    world.run_for(30 * SECOND);

    let rejoined = world.history.changes[before..]
        .iter()
        .any(|change| change.subject == leaver && change.status == Alive);
    assert!(!rejoined, "{:?}", &world.history.changes[before..]);
    assert!(world.all_report_status(others, leaver, Left));
}

/// Checks that a process that resumes after a pause does not declare members failed for being silent during the pause.
#[test]
fn paused_node_does_not_declare_peers_failed() {
    for seconds in [1_u32, 2, 5, 20, 60] {
        for seed in 0..seed_count::scaled(10) {
            let (mut world, nodes) = cluster(seed, 5);
            let paused = nodes[4];
            // With a little packet loss, the paused member has open suspicions when it resumes.
            world.network.loss = 0.05;
            world.run_for(5 * SECOND);

            let before = world.history.changes.len();
            world.pause(paused);
            world.run_for(seconds * SECOND);
            world.resume(paused);
            world.run_for(10 * SECOND);

            let accused: Vec<_> = world.history.changes[before..]
                .iter()
                .filter(|change| change.subject != paused && change.status == Failed)
                .collect();
            assert!(accused.is_empty(), "{seconds} s, seed {seed}: {accused:?}");

            world.network.loss = 0.0;
            let converged = world.run_until(15 * SECOND, |world| world.all_agree(&nodes));
            assert!(converged.is_some(), "{seconds} s, seed {seed}");
        }
    }
}

/// Checks that a suspicion timeout that expired during a pause is restarted, because a refutation could not have been
/// received.
#[test]
fn suspicion_expired_during_pause_can_be_refuted() {
    for seed in 0..seed_count::scaled(30) {
        let (mut world, nodes) = cluster(seed, 5);
        let (&accuser, others) = nodes.split_last().unwrap();
        // Heavy loss makes the accuser suspect a healthy member.
        world.network.loss = 0.4;
        let suspects = |world: &Simulation| {
            nodes
                .iter()
                .any(|node| world.status(accuser, *node) == Some(Suspect))
        };
        assert!(
            world.run_until(60 * SECOND, suspects).is_some(),
            "seed {seed}: no member under suspicion"
        );
        world.network.loss = 0.0;

        // The cut keeps refutations out of the socket buffer of the paused process.
        world.pause(accuser);
        for &other in others {
            world.cut_one_way(other, accuser);
        }
        world.run_for(2 * SECOND);
        world.heal();

        let before = world.history.changes.len();
        world.resume(accuser);
        world.run_for(10 * SECOND);

        // Had the expired timeout fired on resuming, the suspect would have been declared failed before it could
        // refute.
        let accused = world.history.changes[before..]
            .iter()
            .find(|change| change.subject != accuser && change.status == Failed);
        assert_eq!(accused, None, "seed {seed}");
    }
}

/// A member restarts too quickly to be declared failed. API clients must still see the restart, as a higher epoch
/// (start time) in another member's list.
#[test]
fn quick_restart_appears_as_new_epoch() {
    let seed = 7;
    let (mut world, nodes) = cluster(seed, 3);
    let observer = nodes[0];
    let restarted = nodes[2];
    let epoch = |world: &Simulation| {
        world.gossip(observer).membership().members[&world.id(restarted)].epoch
    };
    let before = epoch(&world);

    world.crash(restarted);
    world.run_for(Duration::from_millis(100));
    world.start(restarted);

    let shown = world.run_until(SECOND, |world| {
        epoch(world) > before && world.all_agree(&nodes)
    });
    assert!(shown.is_some());
    assert_eq!(world.history.failures().next(), None);
}

/// Gives a dead node's address to a new node: the dead node is declared failed, and the new one is a separate member.
#[test]
fn new_node_at_reused_address_is_separate_member() {
    let seed = 8;
    let (mut world, nodes) = cluster(seed, 3);
    let observer = nodes[0];
    let replaced = nodes[2];
    let dead = world.id(replaced);

    world.crash(replaced);
    world.wipe(replaced);
    world.start(replaced);

    assert_ne!(world.id(replaced), dead);
    let settled = world.run_until(5 * SECOND, |world| {
        world.all_agree(&nodes)
            && world.gossip(observer).membership().members[&dead].status == Failed
    });
    assert!(
        settled.is_some(),
        "the new one is alive, the dead one failed"
    );
}

/// The header of this file names tests in bullets of the form `- module::test`. A rename must not leave one dangling.
#[test]
fn additional_tests_listed_for_each_workaround_exist() {
    let header = include_str!("foca_workarounds.rs")
        .lines()
        .map_while(|line| line.strip_prefix("//!"));
    let listed_tests: Vec<_> = header
        .filter_map(|line| line.trim_start().strip_prefix("- "))
        .collect();
    let bullets_in_header = 21;
    assert_eq!(
        listed_tests.len(),
        bullets_in_header,
        "every bullet must be parsed"
    );

    for name in listed_tests {
        let (module, test) = name.rsplit_once("::").unwrap();
        // Tests of real agents are named from `tests`, and all others from the directory of this file.
        let directory = if module.starts_with("agent::") {
            "tests"
        } else {
            "tests/simulator/scenarios"
        };
        let repository = "../..";
        let path = format!("{repository}/{directory}/{}.rs", module.replace("::", "/"));
        let text = std::fs::read_to_string(path).unwrap();

        assert!(
            text.contains(&format!("#[test]\nfn {test}() {{")),
            "{name} is no test"
        );
    }
}
