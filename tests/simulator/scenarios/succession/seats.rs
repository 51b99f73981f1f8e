//! The seats and the creator, as the servers on the hosts see them.

use std::{collections::BTreeSet, time::Duration};

use chronik_core::{
    bootstrap::{DataLoss, ServerReport},
    seats::SeatReport,
    seats::{Asker, CreatorRefused, DataProblem, NoPeers, Participation, PeerStatus, Peers},
};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use super::{
    Cluster, Encryption, FOUNDERS, SECOND,
    defaults::{confirm_termination, list_only_running_hosts, restart_with_expect},
    group::Group,
};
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
fn lowest_of_three_seats_that_ask_together_creates_the_cluster() {
    for seed in 0..seed_count::scaled(64) {
        let mut group = default_group(seed);

        let creators = creators_among(&mut group, &FOUNDERS);

        assert_eq!(creators.len(), 1, "seed {seed}");
        assert_eq!(
            look(&mut group, creators[0]).unwrap().seat,
            1,
            "seed {seed}"
        );
    }
}

/// All three seats propose their own contents at the same moment.
#[test]
fn creator_is_chosen_despite_slow_disks() {
    for seed in 0..seed_count::scaled(64) {
        let mut group = default_group(seed);
        group.slow_down_disks(Duration::from_millis(600));

        assert_eq!(
            creators_among(&mut group, &FOUNDERS).len(),
            1,
            "seed {seed}"
        );
    }
}

#[test]
fn nobody_creates_while_a_seat_has_not_spoken() {
    let [first, second, silent] = FOUNDERS;
    let mut group = default_group(0);
    let name = group.cluster.world.machine(silent).membership().members
        [&group.cluster.world.id(silent)]
        .name
        .to_string();

    for _ in 0..30 {
        assert!(ask(&mut group, first).is_err() && ask(&mut group, second).is_err());
        group.run_for(SECOND);
    }
    assert_eq!(
        data_problem(&group, silent),
        Some(DataProblem::SilentSeats(vec![name]))
    );

    // The requests may have been a person's, who has given up.
    group.run_for(10 * SECOND);
    assert_eq!(data_problem(&group, silent), None);
    assert!(creates(&mut group, silent));
}

#[test]
fn creator_that_is_terminated_before_its_report_is_succeeded() {
    let [creator, first, second] = FOUNDERS;
    let mut group = default_group(0);
    appoint(&mut group, creator);
    assert!(!creates(&mut group, first) && !creates(&mut group, second));

    group.terminate(&[creator]);
    confirm_termination(&mut group, creator);
    group.run_for(10 * SECOND);

    assert_eq!(creators_among(&mut group, &[first, second]).len(), 1);
}

#[test]
fn decision_that_one_host_has_given_out_blocks_no_creation() {
    let mut group = default_group(0);
    let world = &mut group.cluster.world;
    world.drive_machine(FOUNDERS[0], |machine, now| machine.server_asks(None, now));

    assert_eq!(creators_among(&mut group, &FOUNDERS).len(), 1);
}

#[test]
fn creator_that_has_reported_never_creates_again() {
    let mut group = default_group(0);
    let creator = FOUNDERS[1];
    appoint(&mut group, creator);
    assert!(creates(&mut group, creator), "it has not reported yet");

    report(&mut group, creator, Data::Present);
    group.power_off(&[creator]);
    group.power_on(creator);
    report(&mut group, creator, Data::Absent);

    assert_eq!(ask(&mut group, creator), Err(NoPeers::NoData));
    for host in [FOUNDERS[0], FOUNDERS[2]] {
        assert!(!creates(&mut group, host), "host {host}");
        assert_eq!(data_problem(&group, host), Some(DataProblem::AllLost));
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

    assert_eq!(creators_among(&mut group, &successors).len(), 1);
}

#[test]
fn one_command_names_a_creator_after_all_data_is_lost() {
    let [creator, first, second] = FOUNDERS;
    let mut group = default_group(0);
    appoint(&mut group, creator);
    report(&mut group, creator, Data::Present);
    assert!(!creates(&mut group, first));
    let successor = terminate_and_replace(&mut group, creator);
    assert!(!creates(&mut group, successor));
    assert_eq!(data_problem(&group, second), Some(DataProblem::AllLost));

    // Two operators act at the same moment, and a third after them.
    assert_eq!(order_creation(&mut group, first), Ok(()));
    assert_eq!(order_creation(&mut group, successor), Ok(()));
    group.run_for(10 * SECOND);
    let refusal = order_creation(&mut group, second);

    assert!(matches!(refusal, Err(CreatorRefused::HasCreator(_))));
    assert_ne!(creates(&mut group, first), creates(&mut group, successor));
    assert!(matches!(
        data_problem(&group, second),
        Some(DataProblem::CreatorWaits(_))
    ));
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
        let cause = data_problem(&group, host);
        assert_eq!(cause, Some(DataProblem::NoCreator { is_awaited: false }));
    }
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Data {
    Present,
    Absent,
}

/// The creator is cut off between its two calls, and an operator names another.
#[test]
fn deposed_creator_may_not_go_on() {
    let mut group = default_group(0);
    let [deposed, successor, third] = FOUNDERS;
    appoint(&mut group, deposed);

    group.cluster.world.cut(&[deposed], &[successor, third]);
    assert_eq!(
        try_report(&mut group, deposed, Data::Present),
        Err(NoPeers::Agreeing)
    );
    group.run_for(40 * SECOND);
    order_creation(&mut group, successor).unwrap();
    group.run_for(3 * SECOND);
    assert!(creates(&mut group, successor));
    report(&mut group, successor, Data::Present);

    assert_eq!(
        try_report(&mut group, deposed, Data::Present),
        Err(NoPeers::NoQuorum)
    );
    group.cluster.world.heal();
    group.run_for(40 * SECOND);
    assert_eq!(
        try_report(&mut group, deposed, Data::Present),
        Err(NoPeers::NoLongerCreator)
    );

    assert!(!creates(&mut group, deposed));
    assert_eq!(try_report(&mut group, deposed, Data::Present), Ok(()));
}

/// A server that waits to join may write files, and report those as data.
#[test]
fn report_of_a_joining_server_does_not_depose_the_creator() {
    let [creator, joiner, _] = FOUNDERS;
    let mut group = default_group(0);
    appoint(&mut group, creator);
    assert!(!creates(&mut group, joiner));

    report(&mut group, joiner, Data::Present);

    report(&mut group, creator, Data::Present);
    assert!(
        look(&mut group, creator)
            .unwrap()
            .peers
            .iter()
            .filter(|peer| peer.has_data)
            .count()
            == 2
    );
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

/// The server has reported its data to the old agent, or a person asks. All hosts have restarted, so only the stored
/// instance and address show whose host it is.
#[test]
fn plain_request_to_a_new_agent_keeps_the_seat_full() {
    let mut group = group_with_running_servers();
    let host = FOUNDERS[2];
    group.launch(1);
    let before = look(&mut group, host).unwrap();

    let hosts = group.cluster.hosts.clone();
    group.power_off(&hosts);
    group.cluster.world.wipe(host);
    for host in hosts {
        group.power_on(host);
    }

    group.run_for(60 * SECOND);

    assert!(!creates(&mut group, host));
    assert_eq!(look(&mut group, host), Ok(before.clone()));

    // The disk may be empty, so no other host may rely on it yet.
    let complete_copies = |group: &Group| {
        let roster = group.cluster.world.machine(FOUNDERS[0]).roster();
        roster.list.copies.complete().count()
    };
    group.run_for(10 * SECOND);
    assert_eq!(complete_copies(&group), 2);

    report_data_of(&mut group, host, &before);
    group.run_for(10 * SECOND);
    assert_eq!(complete_copies(&group), 3);
}

/// A lagging listing gives the new host the old one's instance, and the termination is confirmed half a minute late.
#[test]
fn plain_request_at_a_reused_address_gets_a_new_ordinal() {
    let mut group = group_with_running_servers();
    let host = FOUNDERS[2];

    reinstall_agents(&mut group, &[host]);
    for _ in 0..30 {
        group.run_for(SECOND);
        assert!(ask(&mut group, host).is_err());
    }
    confirm_termination(&mut group, host);

    assert!(!creates(&mut group, host));
    assert_eq!(look(&mut group, host).unwrap().ordinal, 4);
}

/// No listing has shown yet that the new host at a lost voter's address is another instance.
#[test]
fn plain_request_lets_an_operator_renew_the_list_at_once() {
    let [survivor, reinstalled, lost] = FOUNDERS;
    let mut group = group_with_running_servers();
    group.terminate(&[lost]);
    reinstall_agents(&mut group, &[reinstalled]);
    list_only_running_hosts(&mut group);
    group.run_for(15 * SECOND);

    assert!(ask(&mut group, reinstalled).is_err());
    group.run_for(SECOND);

    let world = &mut group.cluster.world;
    assert_eq!(
        world.drive_machine(survivor, |machine, now| machine.renew_voters(now)),
        Ok(true)
    );
}

/// Two more seats are vacant, and the server beside the new agent reports its data late.
#[test]
fn new_agent_on_the_host_of_a_full_seat_takes_no_other_seat() {
    let heir = FOUNDERS[0];
    let mut group = group_with_running_servers();
    let before = look(&mut group, heir).unwrap();
    for host in FOUNDERS {
        restart_with_expect(&mut group, host, 5);
    }

    reinstall_agents(&mut group, &[heir]);
    group.run_for(30 * SECOND);
    assert_eq!(look(&mut group, heir), Err(NoPeers::Unreported));

    report_data_of(&mut group, heir, &before);
    group.run_for(10 * SECOND);
    assert_eq!(look(&mut group, heir), Ok(before));
    assert_eq!(group.cluster.world.quorum(heir).voters, 3);
}

/// The server reports once, while the old agent has only just failed, and nothing happens afterwards.
#[test]
fn moved_data_gets_its_seat_without_another_request() {
    let old = FOUNDERS[2];
    let mut group = group_with_running_servers();
    let before = look(&mut group, old).unwrap();
    let new = group.launch(1)[0];
    group.run_for(100 * SECOND);

    let old_report = server_report(&group, old, Data::Present);
    group.terminate(&[old]);
    list_only_running_hosts(&mut group);
    let report = SeatReport {
        is_unnamed: true,
        report: old_report,
        identity: None,
        is_start: false,
    };
    send(&mut group, new, report).unwrap();
    group.run_for(12 * SECOND);

    let answer = look(&mut group, FOUNDERS[0]).unwrap();
    let seat = answer
        .peers
        .iter()
        .find(|peer| peer.ordinal == before.ordinal)
        .unwrap();
    assert_eq!(seat.ip, Simulation::addr_of(new).ip());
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
    appoint(&mut group, FOUNDERS[0]);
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

/// Makes `creator` the creator, as the last host to speak and the only one that goes on asking.
#[track_caller]
pub(super) fn appoint(group: &mut Group, creator: HostIndex) {
    for host in FOUNDERS.into_iter().filter(|host| *host != creator) {
        assert!(ask(group, host).is_err());
    }
    group.run_for(6 * SECOND);

    assert!(creates(group, creator));
}

/// Lets `hosts` ask together for half a minute, and returns those that are told to create the cluster.
fn creators_among(group: &mut Group, hosts: &[HostIndex]) -> Vec<HostIndex> {
    let mut creators = BTreeSet::new();
    for _ in 0..30 {
        for host in hosts {
            if ask(group, *host).is_ok_and(|peers| peers.create) {
                creators.insert(*host);
            }
        }
        group.run_for(SECOND);
    }
    creators.into_iter().collect()
}

#[track_caller]
pub(super) fn report(group: &mut Group, host: HostIndex, data: Data) {
    if try_report(group, host, data).is_err() {
        group.run_for(3 * SECOND);
        try_report(group, host, data).unwrap();
    }
    group.run_for(2 * SECOND);
}

pub(super) fn try_report(group: &mut Group, host: HostIndex, data: Data) -> Result<(), NoPeers> {
    let report = SeatReport {
        is_unnamed: true,
        report: server_report(group, host, data),
        identity: None,
        is_start: false,
    };
    send(group, host, report)
}

/// Returns the report that the API makes of a request without a server id.
pub(super) fn server_report(group: &Group, host: HostIndex, data: Data) -> ServerReport {
    let has_state = data == Data::Present;
    ServerReport {
        has_state,
        once: true,
        cluster_id: group.cluster_id_on(host).filter(|_id| has_state),
        ..ServerReport::blank(format!("server-{host}").try_into().unwrap())
    }
}

pub(super) fn send(group: &mut Group, host: HostIndex, report: SeatReport) -> Result<(), NoPeers> {
    group.cluster.world.drive_machine(host, |machine, now| {
        machine.check_report(report.clone(), now)?;
        machine.server_attests(report.report, now);
        Ok(())
    })
}

pub(super) fn data_problem(group: &Group, host: HostIndex) -> Option<DataProblem> {
    group
        .cluster
        .world
        .machine(host)
        .roster()
        .list
        .data_problem
        .clone()
}

pub(super) fn order_creation(group: &mut Group, host: HostIndex) -> Result<(), CreatorRefused> {
    let world = &mut group.cluster.world;
    world.drive_machine(host, |machine, now| {
        machine.order_creation(DataLoss::Refused, now)
    })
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
