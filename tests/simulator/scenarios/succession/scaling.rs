//! A group of cloud instances or pods, of which several stop or are terminated at once.

use chronik_core::seats::Obstacle;

use super::{
    Encryption, FOUNDERS, SECOND,
    group::{Group, instance},
};
use crate::{
    support::seed_count,
    world::{HostIndex, Simulation},
};

/// Returns seeds with and without a gossip key.
fn cases() -> Vec<(u64, Encryption)> {
    seed_count::each_case(8, &Encryption::ALL)
}

/// Three times, three new hosts start and all three voters get SIGTERM. The votes must pass to the new hosts.
#[test]
fn all_voters_hand_over_at_once() {
    for (seed, encryption) in cases() {
        let mut group = Group::with_three_voters(seed, encryption);
        for _ in 0..3 {
            let old_voters = group.cluster.hosts.clone();
            group.launch(3);

            group.stop_gracefully(&old_voters);
            group
                .cluster
                .assert_all_come_to_agree_on_three_live_voters();
        }
    }
}

/// The group grows from three hosts to ten, and then the seven oldest stop together.
#[test]
fn votes_end_up_with_the_hosts_that_stay() {
    for (seed, encryption) in cases() {
        let mut group = Group::with_three_voters(seed, encryption);
        group.launch(7);

        let oldest = group.cluster.hosts[..7].to_vec();
        group.stop_gracefully(&oldest);
        group
            .cluster
            .assert_all_come_to_agree_on_three_live_voters();
    }
}

/// Three founders hand over to only two hosts. The list keeps three voters, so one host alone is no majority.
#[test]
fn two_remaining_hosts_have_a_quorum_and_one_has_none() {
    let mut group = Group::with_three_voters(0, Encryption::Off);
    let [first, last] = group.launch(2).try_into().unwrap();

    group.stop_gracefully(&FOUNDERS);
    assert!(group.has_quorum(last));

    // No host is left to take this vote. Even the proof that all others are gone gives the last host no quorum.
    group.stop_gracefully(&[first]);
    group.terminate(&[first]);
    group.terminate(&FOUNDERS);
    group.assert_stays_without_quorum();
}

/// The stopping voter is one of only two that are alive, so the quorum is lost unless it hands over before it leaves.
/// The two new hosts must end up with the votes of both.
#[test]
fn handover_survives_a_voter_that_has_just_crashed() {
    for (seed, encryption) in cases() {
        let [crashed, stopping, _] = FOUNDERS;
        let mut group = Group::with_three_voters(seed, encryption);
        group.launch(2);

        group.power_off(&[crashed]);
        group.stop_gracefully(&[stopping]);
        group
            .cluster
            .assert_all_come_to_agree_on_three_live_voters();
    }
}

/// A stopping voter delays its exit only while `can_hand_over` holds.
#[test]
fn voter_without_a_successor_does_not_wait() {
    let voter = FOUNDERS[0];
    let mut group = Group::with_three_voters(0, Encryption::Off);
    assert_eq!(group.cluster.hosts, FOUNDERS, "every host already votes");
    assert!(!group.cluster.world.machine(voter).can_hand_over());

    // Control: a fourth host could take the vote.
    group.launch(1);
    assert!(group.cluster.world.machine(voter).can_hand_over());
}

/// Two of three voters are terminated without a handover. The platform proves that they are gone, so the survivor and
/// two new hosts regain a quorum.
#[test]
fn terminated_majority_is_replaced_in_every_generation() {
    for (seed, encryption) in (0..).zip(Encryption::ALL) {
        let mut group = Group::with_three_voters(seed, encryption);
        for _ in 0..seed_count::scaled(100) {
            let oldest = group.cluster.hosts[..2].to_vec();
            group.terminate(&oldest);

            group.launch(2);
            group.assert_reaches_full_quorum();
        }
    }
}

/// All voters are terminated, and three new hosts learn of them only from a non-voter, the witness. The new hosts can
/// get a quorum only by starting a new voter list, which needs a live agent on every host that exists.
#[test]
fn hosts_that_never_met_the_voters_start_a_new_list() {
    for (seed, encryption) in cases() {
        let mut group = Group::with_three_voters(seed, encryption);

        // The founders hand their votes to three other hosts, so the voters differ from those of the bootstrap.
        let voters = group.launch(3);
        group.stop_gracefully(&FOUNDERS);
        group.terminate(&FOUNDERS);
        let [witness] = group.launch(1).try_into().unwrap();
        let [host_without_agent] = group.launch(1).try_into().unwrap();

        group.terminate(&voters);
        group.power_off(&[witness, host_without_agent]);
        // After its restart, the witness tells the new hosts only what it has on disk.
        group.power_on(witness);
        let new_hosts = group.launch(3);
        group.assert_stays_without_quorum();

        // Afterwards, every host has a live agent, and none has ever met the voters.
        group.terminate(&[witness, host_without_agent]);
        assert_eq!(group.cluster.hosts, new_hosts, "seed {seed}");
        group.assert_reaches_full_quorum();
    }
}

/// Two of the three voters return on the same instances with new ids, which proves that the old ids are gone. The old
/// voter list has lost its majority for good, so a quorum can come only from a new list.
#[test]
fn containers_that_restart_without_state_start_a_new_list() {
    let mut group = Group::with_three_voters(0, Encryption::Off);

    for host in &FOUNDERS[..2] {
        group.power_off(&[*host]);
        group.cluster.world.wipe(*host);
        group.power_on(*host);
    }

    group.assert_reaches_full_quorum();
}

/// A host that is off, or that the provider no longer lists, still exists. Only its termination is proof.
#[test]
fn voters_that_may_return_are_not_replaced() {
    let majority = &FOUNDERS[..2];
    let mut group = Group::with_three_voters(0, Encryption::Off);
    group.launch(2);

    group.power_off(majority);
    group.assert_stays_without_quorum();

    // Without their tags, the hosts drop out of the provider's list.
    group.untagged.extend(majority);
    group.assert_stays_without_quorum();

    group.terminate(majority);
    group.assert_reaches_full_quorum();
}

/// Two voters announce another scope than the one that the other hosts can list, so they would be absent from that list
/// even if they ran. Their termination is thus unproven, and the two new hosts must not take their votes.
#[test]
fn absence_proves_nothing_about_voters_in_another_place() {
    let majority = &FOUNDERS[..2];
    let mut group = Group::with_three_voters(0, Encryption::Off);
    for host in majority {
        group.announce_scope(*host, "elsewhere");
    }
    group.launch(2);

    group.terminate(majority);
    group.assert_stays_without_quorum();
}

/// The founders hand their votes to the successors, which the cut-off hosts miss. Those know only terminated voters,
/// but must not give themselves a quorum with a new list, because the platform still lists hosts that they cannot
/// reach.
#[test]
fn hosts_that_missed_a_handover_start_no_second_list() {
    let mut group = Group::with_three_voters(0, Encryption::Off);
    let cut_off = group.launch(3);
    let successors = group.launch(3);
    group.cluster.world.cut(&cut_off, &FOUNDERS);
    group.cluster.world.cut(&cut_off, &successors);

    group.stop_gracefully(&FOUNDERS);
    group.terminate(&FOUNDERS);
    group.run_for(60 * SECOND);
    for host in successors {
        assert!(group.has_quorum(host), "successor {host}");
    }
    for host in cut_off {
        assert!(!group.has_quorum(host), "cut-off host {host}");
    }

    group.cluster.world.heal();
    group.assert_reaches_full_quorum();
}

#[test]
fn maintenance_mode_suspends_every_replacement() {
    let [stopped, terminated, survivor] = FOUNDERS;
    let mut group = Group::with_three_voters(0, Encryption::Off);
    let founders = group.cluster.voters_of(survivor);
    group.launch(2);
    group.set_maintenance(true);

    // Normally, a voter that stops hands its vote to one of the two new hosts.
    group.stop_gracefully(&[stopped]);
    assert_eq!(group.cluster.voters_of(survivor), founders);

    // Normally, the remaining hosts replace a terminated majority.
    group.terminate(&[stopped, terminated]);
    group.assert_stays_without_quorum();

    group.set_maintenance(false);
    group.assert_reaches_full_quorum();
}

#[test]
fn host_that_the_platform_does_not_list_is_pointed_out() {
    let mut group = Group::with_three_voters(1, Encryption::On);

    // This host joins by gossip, but announces no instance of the platform.
    let mistagged = group.cluster.add_host();
    group.run_for(3 * SECOND);

    let world = &group.cluster.world;
    let unlisted = chronik_core::seats::unlisted_hosts(world.machine(FOUNDERS[0]).membership());
    assert_eq!(
        Vec::from_iter(unlisted.iter().map(|host| host.id)),
        [world.id(mistagged)]
    );
}

/// The group is scaled to zero each night. The observer outlives it, and meets a new host before three can bootstrap.
#[test]
fn observer_that_meets_the_first_host_of_the_morning_holds_no_bootstrap() {
    for (seed, encryption) in cases() {
        let mut group = Group::with_three_voters(seed, encryption);
        let observer = group.add_observer();

        for _ in 0..2 {
            group.terminate(&group.cluster.hosts.clone());
            group.run_for(60 * SECOND);
            let first_host = group.launch(1)[0];
            assert_eq!(group.cluster_id_on(first_host), None, "seed {seed}");

            // The poll gives the observer the new host's address.
            group.poll_provider(observer);
            assert_eq!(group.cluster_id_on(first_host), None, "seed {seed}");

            // The three new hosts become the voters, and the observer has a quorum only if it counts them as such.
            group.launch(2);
            group.assert_reaches_full_quorum();
            group.run_for(5 * SECOND);
            assert!(group.has_quorum(observer), "seed {seed}");
        }
    }
}

/// Each new set of hosts bootstraps before the observer finds it. The observer keeps only the latest cluster.
#[test]
fn observer_follows_a_group_that_has_bootstrapped_again() {
    for (seed, encryption) in cases() {
        let mut group = Group::with_three_voters(seed, encryption);
        let observer = group.add_observer();

        for _ in 0..3 {
            group.terminate(&group.cluster.hosts.clone());
            group.run_for(60 * SECOND);
            group.launch(3);
            group.assert_reaches_full_quorum();

            group.poll_provider(observer);
            group.assert_reaches_full_quorum();

            // The earlier voters are all terminated, so a quorum means that the observer counts the new ones.
            assert!(group.has_quorum(observer), "seed {seed}");
        }

        let stored = &group
            .cluster
            .world
            .record(observer)
            .bootstrap
            .replicated_state;
        assert_eq!(stored.initial_configs.len(), 1);
    }
}

/// New hosts bootstrap a second cluster while the founders are off. An observer of the first cluster may just follow
/// the second. A returning founder may not, so the new hosts must then report a conflict between the two clusters.
#[test]
fn voter_of_an_earlier_cluster_still_causes_a_conflict() {
    let [returning, ..] = FOUNDERS;
    let mut group = Group::with_three_voters(0, Encryption::Off);
    let observer = group.add_observer();
    let first_cluster = group.cluster_id_on(returning);
    group.power_off(&FOUNDERS);

    let [newcomer, _, _] = group.launch(3).try_into().unwrap();
    group.assert_reaches_full_quorum();
    assert_ne!(group.cluster_id_on(newcomer), first_cluster);

    // A poll of the provider brings a host into contact with the new ones.
    group.poll_provider(observer);
    assert_ne!(group.cluster.world.decision_name(newcomer), "conflict");

    group.power_on(returning);
    group.poll_provider(returning);
    group.poll_provider(newcomer);
    group.run_for(30 * SECOND);

    assert_eq!(group.cluster.world.decision_name(newcomer), "conflict");
}

/// The group has been scaled to zero and back, while one of its voters was stopped.
#[test]
fn stopped_voter_gives_up_its_cluster_once_the_others_are_terminated() {
    for (seed, encryption) in cases() {
        let [returning, others @ ..] = FOUNDERS;
        let mut group = Group::with_three_voters(seed, encryption);
        group.power_off(&[returning]);
        group.terminate(&others);
        let newcomer = group.launch(3)[0];
        group.assert_reaches_full_quorum();
        let second_cluster = group.cluster_id_on(newcomer);

        group.power_on(returning);
        group.poll_provider(returning);
        group.poll_provider(newcomer);

        group.assert_reaches_full_quorum();
        assert_eq!(group.cluster_id_on(returning), second_cluster);
        assert_eq!(group.cluster.world.decision_name(returning), "join");
    }
}

/// Each write syncs the file and its directory, and a sync takes 300 ms.
#[test]
fn all_voters_hand_over_on_slow_disks() {
    for (seed, encryption) in cases() {
        let mut group = Group::with_three_voters(seed, encryption);
        group.launch(3);
        group.slow_down_disks(SECOND * 6 / 10);

        group.stop_gracefully(&FOUNDERS);

        for host in &group.cluster.hosts {
            let quorum = group.cluster.world.quorum(*host);
            assert_eq!((quorum.voters_alive, quorum.voters), (3, 3), "seed {seed}");
        }
    }
}

#[test]
fn listed_hosts_without_agents_block_a_new_list_only_if_they_are_half_of_all() {
    for (idle, has_quorum) in [(2, true), (3, false)] {
        let mut group = Group::with_three_voters(0, Encryption::Off);
        group.launch(2);
        let idle = group.cluster.world.add_servers(idle, 3);
        group.existing.extend(idle);

        group.terminate(&FOUNDERS[..2]);
        for host in group.cluster.hosts.clone() {
            group.poll_provider(host);
        }

        if has_quorum {
            group.assert_reaches_full_quorum();
        } else {
            group.assert_stays_without_quorum();
        }
    }
}

#[test]
fn every_host_names_the_stopped_instance_that_blocks_a_new_list() {
    let mut group = Group::with_three_voters(0, Encryption::Off);
    let warm = group.launch(3)[0];
    group.power_off(&[warm]);

    group.terminate(&FOUNDERS[..2]);
    group.assert_stays_without_quorum();
    for host in &group.cluster.hosts {
        let report = group.cluster.world.machine(*host).roster();
        assert_eq!(
            report.list.obstacle,
            Some(Obstacle::SilentHost(instance(warm)))
        );
        assert!(!report.list.is_restarted);
    }

    group.terminate(&[warm]);
    group.assert_reaches_full_quorum();
    for host in &group.cluster.hosts {
        let report = group.cluster.world.machine(*host).roster();
        assert_eq!(report.list.obstacle, None);
        assert!(report.list.is_restarted);
        assert!(report.list.restarted_at.is_some());
    }
}

/// Returns a group in which two of the three voters are not listed by the platform, and those two.
fn group_with_unlisted_majority() -> (Group, [HostIndex; 2]) {
    let mut group = Group::with_three_voters(0, Encryption::Off);
    let unlisted = [group.cluster.add_host(), group.cluster.add_host()];
    group.run_for(3 * SECOND);
    group.stop_gracefully(&FOUNDERS[..2]);
    group.terminate(&FOUNDERS[..2]);
    (group, unlisted)
}

#[test]
fn voters_that_are_terminated_before_they_are_listed_are_replaced() {
    let (mut group, unlisted) = group_with_unlisted_majority();

    group.terminate(&unlisted);
    group.launch(2);

    group.assert_reaches_full_quorum();
}

#[test]
fn voters_that_are_listed_late_are_not_replaced() {
    let (mut group, unlisted) = group_with_unlisted_majority();
    group.power_off(&unlisted);
    group.launch(2);

    group.run_for(30 * SECOND);
    group.existing.extend(unlisted);

    group.assert_stays_without_quorum();
}

/// The platform would not list such hosts even if they ran.
#[test]
fn voters_that_have_long_lacked_their_tag_are_not_replaced() {
    let (mut group, unlisted) = group_with_unlisted_majority();
    group.run_for(90 * SECOND);

    group.power_off(&unlisted);
    group.launch(2);

    group.assert_stays_without_quorum();
}

#[test]
fn listed_host_takes_a_vote_before_an_unlisted_one() {
    for (seed, encryption) in cases() {
        let mut group = Group::with_three_voters(seed, encryption);
        group.cluster.add_host();
        group.cluster.add_host();
        let listed = group.launch(1)[0];

        group.stop_gracefully(&FOUNDERS[..1]);

        let voters = group.cluster.voters_of(listed);
        assert!(
            voters.contains(&group.cluster.world.id(listed)),
            "seed {seed}"
        );
    }
}

/// The platform lists the successors late, so the hosts that are cut off restart the list. There is no gossip key.
#[test]
fn second_list_is_a_conflict_until_the_providers_list_its_voters() {
    let mut group = Group::with_three_voters(0, Encryption::Off);
    let cut_off = group.launch(2);
    let successors = group.launch(3);
    group.untagged.extend(&successors);
    group.cluster.world.cut(&cut_off, &FOUNDERS);
    group.cluster.world.cut(&cut_off, &successors);
    group.stop_gracefully(&FOUNDERS);
    group.terminate(&FOUNDERS);
    group.run_for(30 * SECOND);
    assert!(group.has_quorum(cut_off[0]) && group.has_quorum(successors[0]));

    let own_side: Vec<_> = successors
        .iter()
        .copied()
        .map(Simulation::addr_of)
        .collect();
    for host in &successors {
        group.cluster.world.set_seeds(*host, own_side.clone());
    }
    // This keeps the restarted list at its two voters.
    group.set_maintenance(true);
    group.cluster.world.heal();
    group.run_for(60 * SECOND);
    let report = group.cluster.world.machine(successors[0]).roster();
    assert_eq!(report.list.rivals.len(), cut_off.len());

    group.set_maintenance(false);
    group.poll_provider(successors[0]);
    group.assert_reaches_full_quorum();
}
