//! Checks that no safeguard rests on memory: restarting any agents changes no refusal and no list.

use std::collections::BTreeSet;

use chronik_core::{
    bootstrap::Attestation,
    node::NodeId,
    seats::{DataProblem, NoPeers, RenewalRefused},
};

use super::{
    FOUNDERS, SECOND,
    defaults::list_only_running_hosts,
    group::Group,
    seats::{
        Data, appoint, default_group, look, order_creation, reinstall_agents, report, try_report,
        with_data,
    },
};
use crate::world::{HostIndex, Simulation, servers::REPLACE_AFTER};

/// The refusals and the list of one agent.
#[derive(Debug, PartialEq)]
struct Answers {
    voters: BTreeSet<NodeId>,
    has_quorum: bool,
    /// The ordinal of each seat, if this host has one.
    ordinals: Option<Vec<u32>>,
    renewal: Option<RenewalRefused>,
    /// The answer to a report of data, if this host was told to create the cluster and has made none.
    creation: Option<NoPeers>,
    /// What this agent tells the others about its server's data.
    attestation: Attestation,
    data_problem: Option<DataProblem>,
    /// The decision itself may become `wait`, because the rollback guard asks the peers again after each restart.
    is_told_to_bootstrap: bool,
}

#[test]
fn founder_keeps_its_report_of_data_and_is_not_told_to_bootstrap() {
    let answers = answers_despite_restarts(FOUNDERS[1], || with_data(default_group(0)));

    assert_eq!(answers.attestation, Attestation::HoldsData);
    assert!(!answers.is_told_to_bootstrap);
}

#[test]
fn minority_that_is_cut_off_cannot_renew_the_list() {
    let host = FOUNDERS[2];

    let answers = answers_despite_restarts(host, || {
        let mut group = with_data(default_group(0));
        let spare = group.launch(1)[0];
        group.cluster.world.cut(&[host, spare], &FOUNDERS[..2]);
        group
    });

    assert_eq!(answers.renewal, Some(RenewalRefused::StillRunning));
}

#[test]
fn list_is_not_renewed_before_the_servers_of_new_agents_report() {
    let answers = answers_despite_restarts(FOUNDERS[0], || {
        let mut group = with_data(default_group(0));
        reinstall_agents(&mut group, &FOUNDERS[1..]);
        group
    });

    assert!(matches!(
        answers.renewal,
        Some(RenewalRefused::UnreportedServer(_))
    ));
}

#[test]
fn deposed_creator_may_not_go_on() {
    let [deposed, successor, _] = FOUNDERS;

    let answers = answers_despite_restarts(deposed, || {
        let mut group = default_group(0);
        appoint(&mut group, deposed);
        group.cluster.world.cut(&[deposed], &FOUNDERS[1..]);
        group.run_for(40 * SECOND);
        order_creation(&mut group, successor).unwrap();
        group.run_for(3 * SECOND);
        group.cluster.world.heal();
        group
    });

    assert_eq!(answers.creation, Some(NoPeers::NoLongerCreator));
}

#[test]
fn last_copy_keeps_its_seat() {
    let keeper = FOUNDERS[0];

    let answers = answers_despite_restarts(FOUNDERS[1], || {
        let mut group = default_group(0);
        appoint(&mut group, keeper);
        report(&mut group, keeper, Data::Present);
        group.launch(1);
        group.power_off(&[keeper]);
        group
    });

    assert_eq!(answers.ordinals, Some(vec![1, 2, 3]));
}

#[test]
fn host_that_has_never_met_the_voters_cannot_renew_their_list() {
    let mut group = with_data(default_group(0));
    let [first, second, cut_off] = FOUNDERS;
    group.power_off(&[cut_off]);
    let future_host = FOUNDERS.len();
    group
        .cluster
        .world
        .cut(&[cut_off, future_host], &[first, second]);
    group.power_on(cut_off);
    let new = group.launch(1)[0];
    list_only_running_hosts(&mut group);
    group.run_for(30 * SECOND);

    assert_eq!(
        answers_of(&mut group, new).renewal,
        Some(RenewalRefused::StillRunning)
    );
}

#[test]
fn list_is_not_renewed_before_the_cloud_has_answered() {
    let host = FOUNDERS[2];
    let mut group = with_data(default_group(0));
    group.cluster.world.cut(&[host], &FOUNDERS[..2]);
    group.power_off(&[host]);
    group.power_on(host);

    group
        .cluster
        .world
        .set_seeds(host, vec![Simulation::addr_of(host)]);
    group
        .cluster
        .world
        .drive_machine(host, |machine, _now| machine.note_unheard_providers(true));
    group.run_for(30 * SECOND);

    assert_eq!(
        answers_of(&mut group, host).renewal,
        Some(RenewalRefused::NoListing)
    );
}

/// Builds the situation once for each subset of its running agents, and restarts that subset. Asserts that all agents
/// end with the same answers in each run, and returns those of `host`.
fn answers_despite_restarts(host: HostIndex, situation: impl Fn() -> Group) -> Answers {
    let mut running = situation().cluster.hosts;
    running.sort_unstable();

    let run = |subset: usize| {
        let mut group = situation();
        group.run_for(20 * SECOND);

        let mut restarted = running.clone();
        restarted.retain(|host| subset & (1 << host) != 0);
        group.power_off(&restarted);
        for host in restarted {
            group.power_on(host);
        }
        list_only_running_hosts(&mut group);
        group.run_for(REPLACE_AFTER + 60 * SECOND);

        Vec::from_iter(running.iter().map(|host| answers_of(&mut group, *host)))
    };

    let mut expected = run(0);
    let all: usize = running.iter().map(|host| 1 << host).sum();
    for subset in (1..=all).filter(|subset| subset & all == *subset) {
        assert_eq!(run(subset), expected, "restarted hosts: {subset:#b}");
    }
    expected.remove(running.iter().position(|other| *other == host).unwrap())
}

fn answers_of(group: &mut Group, host: HostIndex) -> Answers {
    let peers = look(group, host).ok();
    let world = &group.cluster.world;

    let answers = Answers {
        voters: group.cluster.voters_of(host),
        has_quorum: group.has_quorum(host),
        ordinals: peers.map(|answer| answer.peers.iter().map(|peer| peer.ordinal).collect()),
        renewal: world.machine(host).renewal_refusal(world.now),
        creation: None,
        data_problem: world.machine(host).roster().list.data_problem.clone(),
        attestation: world.gossip(host).own_metadata().bootstrap.attestation,
        is_told_to_bootstrap: world.decision_name(host) == "bootstrap",
    };

    // A report that is accepted would change the other hosts' answers, so it is made only where it must fail.
    let is_deposed = matches!(
        world.machine(host).roster().list.data_problem,
        Some(DataProblem::CreatorWaits(_))
    ) && host == FOUNDERS[0];
    Answers {
        creation: is_deposed.then(|| try_report(group, host, Data::Present).unwrap_err()),
        ..answers
    }
}
