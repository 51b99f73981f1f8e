//! An operator's `voters renew` after the loss of a majority.

use std::time::Duration;

use chronik_core::seats::{Participation, RenewalRefused};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use super::{
    Cluster, Encryption, FOUNDERS, SECOND,
    defaults::{confirm_termination, list_only_running_hosts},
    group::Group,
};
use crate::{support::seed_count, world::HostIndex};

#[test]
fn command_has_the_same_result_on_any_hosts_in_any_order() {
    let cases = [
        (Encryption::Off, 2),
        (Encryption::On, 2),
        (Encryption::Off, 3),
        (Encryption::On, 3),
    ];

    for (seed, (encryption, lost)) in seed_count::each_case(64, &cases) {
        let mut group = Group::of(Cluster::start(seed, encryption, Participation::Voter));
        let mut rng = StdRng::seed_from_u64(seed);
        let cluster_id = group.cluster_id_on(FOUNDERS[0]);
        group.launch(lost + 1);
        group.terminate(&FOUNDERS[..lost]);
        list_only_running_hosts(&mut group);
        group.run_for(30 * SECOND);

        // Some commands come before the host has heard of the previous one.
        for _ in 0..rng.random_range(1..6) {
            let hosts = &group.cluster.hosts;
            let host = hosts[rng.random_range(0..hosts.len())];
            renew(&mut group, host);
            group.run_for(rng.random_range(0..3) * Duration::from_millis(500));
        }

        group.assert_reaches_full_quorum();
        for host in group.cluster.hosts.clone() {
            assert_eq!(group.cluster_id_on(host), cluster_id, "seed {seed}");
            let decision = group.cluster.world.decision_name(host);
            assert_ne!(decision, "bootstrap", "seed {seed}");
        }

        // Automatic replacement goes on.
        let oldest = group.cluster.hosts[0];
        group.terminate(&[oldest]);
        confirm_termination(&mut group, oldest);
        group.assert_reaches_full_quorum();
    }
}

#[test]
fn last_voter_gets_new_peers_that_start_after_the_command() {
    let mut group = Group::of(Cluster::start(0, Encryption::Off, Participation::Voter));
    group.terminate(&FOUNDERS[1..]);
    list_only_running_hosts(&mut group);
    group.run_for(60 * SECOND);

    assert!(renew(&mut group, FOUNDERS[0]));
    group.launch(2);

    group.assert_reaches_full_quorum();
}

#[test]
fn command_changes_nothing_while_most_voters_are_alive() {
    let mut group = Group::of(Cluster::start(0, Encryption::Off, Participation::Voter));
    let spare = group.launch(1)[0];
    let voters = group.cluster.voters_of(FOUNDERS[0]);
    group.power_off(&FOUNDERS[2..]);
    group.run_for(30 * SECOND);

    assert!(!renew(&mut group, spare));
    group.run_for(10 * SECOND);

    assert_eq!(group.cluster.voters_of(spare), voters);
}

#[test]
fn host_that_is_cut_off_cannot_unseat_voters_that_the_cloud_lists() {
    let mut group = Group::of(Cluster::start(0, Encryption::Off, Participation::Voter));
    let spare = group.launch(1)[0];
    group.cluster.world.cut(&[spare], &FOUNDERS);

    // At first, gossip still lists the voters as alive.
    for _ in 0..4 {
        group.run_for(15 * SECOND);

        let world = &mut group.cluster.world;
        let result = world.drive_machine(spare, |machine, now| machine.renew_voters(now));
        assert_eq!(result, Err(RenewalRefused::StillRunning));
    }
}

fn renew(group: &mut Group, host: HostIndex) -> bool {
    let world = &mut group.cluster.world;
    let result = world.drive_machine(host, |machine, now| machine.renew_voters(now));
    result.unwrap()
}
