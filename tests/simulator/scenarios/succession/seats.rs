//! The seats and the creator, as the servers on the hosts see them.

use std::{collections::BTreeSet, time::Duration};

use chronik_core::{
    bootstrap::{DataLoss, ServerReport},
    succession::{
        Asker, CreatorRefused, MissingCreator, NoPeers, Participation, PeerStatus, Peers,
    },
};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use super::{Cluster, Encryption, FOUNDERS, SECOND, defaults::confirm_termination, group::Group};
use crate::{
    support::seed_count,
    world::{HostIndex, Simulation},
};

/// Eight times, a random host gives way to a new one, while another restarts at any point of a ballot.
#[test]
fn survivors_keep_their_seats_and_no_ordinal_is_used_twice() {
    for (seed, encryption) in seed_count::each_case(32, &Encryption::ALL) {
        let mut group = Group::with_three_voters(seed, encryption);
        let mut rng = StdRng::seed_from_u64(seed);
        group.cluster.world.network.loss = 0.05;
        let mut used_ordinals = BTreeSet::from([1, 2, 3]);

        for _ in 0..8 {
            let old = group.cluster.hosts[rng.random_range(0..3)];
            let before = look(&mut group, old).unwrap();
            let new = replace(&mut group, old, &mut rng);
            group.assert_reaches_full_quorum();
            group.run_for(3 * SECOND);

            let after = look(&mut group, new).unwrap();
            assert_eq!(after.seat, before.seat, "seed {seed}");
            assert!(used_ordinals.insert(after.ordinal), "seed {seed}");
            for (earlier, later) in before.peers.iter().zip(&after.peers) {
                assert!(earlier == later || later.seat == after.seat, "seed {seed}");
            }
            for host in group.cluster.hosts.clone() {
                let peers = look(&mut group, host).unwrap().peers;
                assert_eq!(peers, after.peers, "seed {seed}");
                assert_voters_are_in_seat_order(&group, host, &after);
            }
        }
    }
}

#[test]
fn seat_of_a_lost_successor_keeps_its_address_through_a_power_cut() {
    let mut group = default_group(0);
    let successor = terminate_and_replace(&mut group, FOUNDERS[0]);
    let seat = look(&mut group, successor).unwrap().seat;
    group.terminate(&[successor]);

    let survivors = group.cluster.hosts.clone();
    group.power_off(&survivors);
    for host in &survivors {
        group.power_on(*host);
    }
    group.run_for(5 * SECOND);

    let answer = look(&mut group, survivors[0]).unwrap();
    let missing = answer.peers.iter().find(|peer| peer.seat == seat).unwrap();
    assert_eq!(answer.peers.len(), 3);
    assert_eq!(missing.ip, Simulation::addr_of(successor).ip());
    assert_eq!(missing.status, PeerStatus::Down);
}

#[test]
fn lone_survivor_gets_its_peers_once_it_has_looked_for_the_others() {
    let mut group = group_with_running_servers();
    group.power_off(&FOUNDERS);

    group.power_on(FOUNDERS[0]);
    assert_eq!(ask(&mut group, FOUNDERS[0]), Err(NoPeers::Starting));

    group.run_for(11 * SECOND);
    assert!(!ask(&mut group, FOUNDERS[0]).unwrap().create);
}

#[test]
fn fourth_host_has_no_seat() {
    let mut group = default_group(0);

    let spare = group.launch(1)[0];

    assert_eq!(ask(&mut group, spare), Err(NoPeers::NoSeat(3)));
    assert_eq!(group.cluster.world.decision_name(spare), "join");
}

#[test]
fn one_of_three_hosts_that_ask_together_creates_the_cluster() {
    for seed in 0..seed_count::scaled(64) {
        let mut group = default_group(seed);
        group.cluster.world.network.loss = 0.05;
        for host in FOUNDERS {
            assert_eq!(ask(&mut group, host), Err(NoPeers::ChoosingCreator));
        }

        let creators = FOUNDERS.map(|host| creates(&mut group, host));

        assert_eq!(creators.iter().filter(|it| **it).count(), 1, "seed {seed}");
    }
}

#[test]
fn creator_that_has_reported_never_creates_again() {
    let mut group = default_group(0);
    let creator = FOUNDERS[1];
    assert!(creates(&mut group, creator));
    assert!(creates(&mut group, creator), "it has not reported yet");

    report(&mut group, creator, Data::Present);
    group.power_off(&[creator]);
    group.power_on(creator);
    report(&mut group, creator, Data::Absent);

    for host in FOUNDERS {
        assert!(!creates(&mut group, host), "host {host}");
    }
}

#[test]
fn nobody_creates_after_all_hosts_of_a_running_cluster_are_replaced() {
    let mut group = group_with_running_servers();

    let successors = FOUNDERS.map(|host| terminate_and_replace(&mut group, host));

    for host in successors {
        assert!(!creates(&mut group, host), "host {host}");
    }
}

#[test]
fn successor_creates_the_cluster_if_no_founder_had_a_server() {
    let mut group = default_group(0);
    let successors = FOUNDERS.map(|host| terminate_and_replace(&mut group, host));

    let creators = successors.map(|host| creates(&mut group, host));

    assert_eq!(creators, [true, false, false]);
}

#[test]
fn creator_is_succeeded_once_it_is_terminated_and_the_others_are_empty() {
    let [creator, first, second] = FOUNDERS;
    let mut group = default_group(0);
    assert!(creates(&mut group, creator));
    assert!(!creates(&mut group, first));
    assert!(!creates(&mut group, second));

    group.terminate(&[creator]);
    confirm_termination(&mut group, creator);
    group.run_for(10 * SECOND);
    report(&mut group, first, Data::Absent);
    let answer = ask(&mut group, first);
    assert!(matches!(answer, Err(NoPeers::AwaitingCreator(_))));

    report(&mut group, second, Data::Absent);
    assert!(creates(&mut group, first));
    assert!(!creates(&mut group, second));
}

/// Only gossip could tell the successor that the silent server may have joined, and it has not done so yet.
#[test]
fn voter_whose_server_was_answered_prevents_a_takeover() {
    let [creator, answered, _] = FOUNDERS;
    let mut group = default_group(0);
    assert!(creates(&mut group, creator));
    let others = [FOUNDERS[0], FOUNDERS[2]];
    group.cluster.world.cut(&[answered], &others);
    assert!(!ask(&mut group, answered).unwrap().create);

    group.terminate(&[creator]);
    group.cluster.world.heal();
    confirm_termination(&mut group, creator);
    let successor = group.launch(1)[0];
    group.assert_reaches_full_quorum();

    assert!(!creates(&mut group, successor));
}

#[test]
fn one_command_names_a_creator_where_the_agents_cannot_tell() {
    let [creator, first, second] = FOUNDERS;
    let mut group = default_group(0);
    assert!(creates(&mut group, creator));
    assert!(!creates(&mut group, first));
    let successor = terminate_and_replace(&mut group, creator);
    assert!(!creates(&mut group, successor));
    assert!(matches!(
        missing_creator(&group, second),
        Some(MissingCreator::Lost(_))
    ));

    // Two operators act at the same moment, and a third after them.
    assert_eq!(order_creation(&mut group, first), Ok(()));
    assert_eq!(order_creation(&mut group, successor), Ok(()));
    group.run_for(10 * SECOND);
    let refusal = order_creation(&mut group, second);

    assert!(matches!(refusal, Err(CreatorRefused::HasCreator(_))));
    assert_ne!(creates(&mut group, first), creates(&mut group, successor));
    assert_eq!(missing_creator(&group, second), None);
}

#[test]
fn command_is_refused_beside_data() {
    let mut group = group_with_running_servers();

    let refusal = order_creation(&mut group, FOUNDERS[2]);

    assert!(matches!(refusal, Err(CreatorRefused::HasData(_))));
}

/// The founders' servers have followed `/v1/bootstrap`, and have never reported.
#[test]
fn nobody_creates_beside_servers_that_started_from_the_decision() {
    let mut group = default_group(0);
    for host in FOUNDERS {
        let world = &mut group.cluster.world;
        world.drive_machine(host, |machine, now| machine.server_asks(None, now));
    }

    let successors = FOUNDERS.map(|host| terminate_and_replace(&mut group, host));

    for host in successors {
        assert!(!creates(&mut group, host), "host {host}");
        group.run_for(SECOND);
        let cause = missing_creator(&group, host);
        assert_eq!(cause, Some(MissingCreator::NeverChosen));
    }
}

#[derive(PartialEq)]
pub(super) enum Data {
    Present,
    Absent,
}

/// The creator is cut off between its two calls, and an operator names another.
#[test]
fn deposed_creator_may_not_go_on() {
    let mut group = default_group(0);
    let [deposed, successor, third] = FOUNDERS;
    assert!(creates(&mut group, deposed));
    assert_eq!(check_creation(&group, deposed), Ok(()));

    group.cluster.world.cut(&[deposed], &[successor, third]);
    group.run_for(40 * SECOND);
    order_creation(&mut group, successor).unwrap();
    group.run_for(3 * SECOND);
    assert!(creates(&mut group, successor));
    assert_eq!(check_creation(&group, successor), Ok(()));
    report(&mut group, successor, Data::Present);

    let refusal = Err(NoPeers::NoLongerCreator);
    assert_eq!(check_creation(&group, deposed), refusal);
    group.cluster.world.heal();
    group.run_for(40 * SECOND);
    assert_eq!(check_creation(&group, deposed), refusal);

    assert!(!creates(&mut group, deposed));
    assert_eq!(check_creation(&group, deposed), Ok(()));
}

/// A server that waits to join may write files, and report those as data.
#[test]
fn report_of_a_joining_server_does_not_depose_the_creator() {
    let [creator, joiner, _] = FOUNDERS;
    let mut group = default_group(0);
    assert!(creates(&mut group, creator));
    assert!(!creates(&mut group, joiner));

    report(&mut group, joiner, Data::Present);

    assert_eq!(check_creation(&group, creator), Ok(()));
}

/// The server reports late, and a spare waits. An earlier move of the seat would give that server a new ordinal.
#[test]
fn server_that_outlives_its_agent_keeps_its_seat_and_ordinal() {
    let mut group = group_with_running_servers();
    let host = FOUNDERS[2];
    group.launch(1);
    let before = look(&mut group, host).unwrap();

    reinstall_agents(&mut group, &[host]);
    group.run_for(60 * SECOND);
    report_data_of(&mut group, host, &before);

    group.assert_reaches_full_quorum();
    assert_eq!(look(&mut group, host).unwrap().peers, before.peers);
    assert_eq!(look(&mut group, FOUNDERS[0]).unwrap().peers, before.peers);
}

#[test]
fn empty_server_beside_a_new_agent_gets_the_seat_with_a_new_ordinal() {
    let mut group = group_with_running_servers();
    let host = FOUNDERS[2];
    let before = look(&mut group, host).unwrap();

    reinstall_agents(&mut group, &[host]);
    assert!(!creates(&mut group, host));

    let after = look(&mut group, host).unwrap();
    assert_eq!((after.seat, after.ordinal), (before.seat, 4));
}

#[test]
fn servers_that_outlive_most_agents_keep_their_peers_without_a_command() {
    let mut group = group_with_running_servers();
    group.launch(1);
    let before = look(&mut group, FOUNDERS[0]).unwrap();

    reinstall_agents(&mut group, &FOUNDERS[1..]);
    group.run_for(30 * SECOND);
    for host in &FOUNDERS[1..] {
        report_data_of(&mut group, *host, &before);
    }
    for host in FOUNDERS {
        assert_eq!(look(&mut group, host).unwrap().peers, before.peers);
    }

    group.assert_reaches_full_quorum();
    for host in FOUNDERS {
        assert_eq!(look(&mut group, host).unwrap().peers, before.peers);
    }
}

pub(super) fn reinstall_agents(group: &mut Group, hosts: &[HostIndex]) {
    group.power_off(hosts);
    for host in hosts {
        group.cluster.world.wipe(*host);
        group.power_on(*host);
    }
}

pub(super) fn report_data_of(group: &mut Group, host: HostIndex, answer: &Peers) {
    let report = ServerReport {
        has_state: true,
        once: true,
        cluster_id: Some(answer.cluster_id),
        ..ServerReport::blank(format!("server-{host}").try_into().unwrap())
    };

    let world = &mut group.cluster.world;
    world.drive_machine(host, |machine, now| machine.server_attests(report, now));
    group.run_for(2 * SECOND);
}

pub(super) fn default_group(seed: u64) -> Group {
    Group::of(Cluster::start(seed, Encryption::Off, Participation::Voter))
}

fn group_with_running_servers() -> Group {
    with_data(default_group(0))
}

/// Lets the first founder create the cluster, and all of them report data.
pub(super) fn with_data(mut group: Group) -> Group {
    for host in FOUNDERS {
        assert_eq!(creates(&mut group, host), host == FOUNDERS[0]);
        report(&mut group, host, Data::Present);
    }
    group
}

/// Replaces `old` by a handover or after a crash, and restarts another host meanwhile. Returns the new host.
fn replace(group: &mut Group, old: HostIndex, rng: &mut StdRng) -> HostIndex {
    let new = group.launch(1)[0];
    if rng.random() {
        group.stop_gracefully(&[old]);
        group.existing.remove(&old);
    } else {
        group.terminate(&[old]);
    }

    group.run_for(Duration::from_millis(rng.random_range(0..8_000)));
    let restarted = group.cluster.hosts[rng.random_range(0..3)];
    group.power_off(&[restarted]);
    group.power_on(restarted);
    new
}

pub(super) fn terminate_and_replace(group: &mut Group, old: HostIndex) -> HostIndex {
    group.run_for(SECOND);
    group.terminate(&[old]);
    confirm_termination(group, old);

    let new = group.launch(1)[0];
    group.assert_reaches_full_quorum();
    new
}

pub(super) fn look(group: &mut Group, host: HostIndex) -> Result<Peers, NoPeers> {
    let world = &mut group.cluster.world;
    world.drive_machine(host, |machine, now| {
        machine.ask_for_peers(Asker::Observer, now)
    })
}

pub(super) fn ask(group: &mut Group, host: HostIndex) -> Result<Peers, NoPeers> {
    let world = &mut group.cluster.world;
    world.drive_machine(host, |machine, now| {
        machine.ask_for_peers(Asker::Server, now)
    })
}

/// Asks until there is an answer, as `curl --retry` does.
#[track_caller]
pub(super) fn creates(group: &mut Group, host: HostIndex) -> bool {
    for _ in 0..30 {
        if let Ok(peers) = ask(group, host) {
            return peers.create;
        }
        group.run_for(SECOND);
    }
    panic!("host {host} gets {:?}", ask(group, host));
}

pub(super) fn report(group: &mut Group, host: HostIndex, data: Data) {
    let report = ServerReport {
        has_state: data == Data::Present,
        once: true,
        ..ServerReport::blank(format!("server-{host}").try_into().unwrap())
    };

    let world = &mut group.cluster.world;
    world.drive_machine(host, |machine, now| machine.server_attests(report, now));
    group.run_for(2 * SECOND);
}

fn check_creation(group: &Group, host: HostIndex) -> Result<(), NoPeers> {
    group.cluster.world.machine(host).check_creation()
}

pub(super) fn order_creation(group: &mut Group, host: HostIndex) -> Result<(), CreatorRefused> {
    let world = &mut group.cluster.world;
    world.drive_machine(host, |machine, now| {
        machine.order_creation(DataLoss::Refused, now)
    })
}

fn missing_creator(group: &Group, host: HostIndex) -> Option<MissingCreator> {
    let report = group.cluster.world.machine(host).voter_list();
    report.missing_creator.clone()
}

#[track_caller]
fn assert_voters_are_in_seat_order(group: &Group, host: HostIndex, answer: &Peers) {
    let cluster = group
        .cluster
        .world
        .machine(host)
        .bootstrap_status()
        .cluster
        .iter();
    let voters = cluster.flat_map(|cluster| &cluster.voters);

    let ordinals = Vec::from_iter(voters.map(|voter| voter.ordinal.map(u32::from)));
    let expected = Vec::from_iter(answer.peers.iter().map(|peer| Some(peer.ordinal)));
    assert_eq!(ordinals, expected);
}
