//! Simulates three voters among hosts that have the server role, but neither a vote nor a server.

use std::time::Duration;

use chronik_core::{
    bootstrap::{EstablishedReport, VoterRef},
    membership::BootstrapSummary,
};

use crate::world::{HostIndex, Simulation, servers::SimBootstrapSettings};

const SECOND: Duration = Duration::from_secs(1);
const VOTERS: [HostIndex; 3] = [0, 1, 2];
/// The hosts before this one join a small fleet, in which every server announces its digest.
const FIRST_FOLLOWER: HostIndex = 7;
const MEMBERS: usize = 24;

/// Bootstraps three voters, and adds the other hosts one by one.
fn fleet(expect: u16) -> Simulation {
    let mut world = Simulation::new(0);
    world.history.only_failures = true;
    world.add_servers(3, 3);
    world.bootstrap(&VOTERS, 20 * SECOND);

    for _ in VOTERS.len()..MEMBERS {
        join(&mut world, expect, VOTERS[0]);
        world.run_for(SECOND / 5);
    }
    world.run_for(5 * SECOND);
    world
}

fn join(world: &mut Simulation, expect: u16, seed: HostIndex) -> HostIndex {
    let host = world.add_server(
        SimBootstrapSettings::expect(expect),
        vec![Simulation::addr_of(seed)],
    );
    world.start(host);
    host
}

fn announced(world: &Simulation, host: HostIndex) -> BootstrapSummary {
    world.gossip(host).own_metadata().bootstrap
}

fn has_state_of(world: &Simulation, host: HostIndex, other: HostIndex) -> bool {
    world.record(host).bootstrap.replicated_state == world.record(other).bootstrap.replicated_state
}

/// Changes the replicated state at the first voter.
fn report_voters(world: &mut Simulation) {
    let report = EstablishedReport {
        cluster_id: announced(world, VOTERS[0]).cluster_id.unwrap(),
        config_index: Some(1),
        voters: VOTERS
            .map(|host| VoterRef::Id(world.id(host)).into())
            .into(),
        highest_number: None,
        adopt: false,
    };
    world
        .drive_machine(VOTERS[0], |machine, now| machine.established(&report, now))
        .unwrap();
}

#[test]
fn joining_host_pulls_the_state_once_and_restarts_with_its_final_record() {
    for (expect, seed) in [(0, VOTERS[0]), (3, FIRST_FOLLOWER)] {
        let mut world = fleet(expect);
        let host = join(&mut world, expect, seed);
        world
            .run_until(SECOND / 2, |world| has_state_of(world, host, VOTERS[0]))
            .expect("the first request is answered");
        world.run_for(2 * SECOND);

        // One is the response. Gossip may add a sync.
        let accepted = world.gossip(host).counters().exchanges_in;
        assert!(accepted <= 2, "{accepted} connections");
        let summary = announced(&world, host);
        assert_eq!(summary.cluster_id, announced(&world, VOTERS[0]).cluster_id);
        assert_eq!(summary.replicated_state, None);

        world.crash(host);
        world.start(host);
        let changed_after = world.run_until(15 * SECOND, |world| announced(world, host) != summary);
        assert_eq!(changed_after, None);
    }
}

#[test]
fn followers_learn_a_report_without_changing_their_records() {
    let mut world = fleet(3);
    let summaries = |world: &Simulation| {
        Vec::from_iter((FIRST_FOLLOWER..MEMBERS).map(|host| announced(world, host)))
    };
    let before = summaries(&world);

    report_voters(&mut world);
    world.run_for(3 * SECOND);
    for host in 0..MEMBERS {
        assert!(has_state_of(&world, host, VOTERS[0]), "n{host}");
    }

    world.run_for(15 * SECOND);
    assert_eq!(summaries(&world), before);
}

#[test]
fn followers_stop_a_second_bootstrap_after_all_others_are_wiped_only_if_there_was_data() {
    for had_data in [true, false] {
        let mut world = fleet(0);
        let old_cluster = announced(&world, VOTERS[0]).cluster_id;
        if had_data {
            report_voters(&mut world);
            world.run_for(3 * SECOND);
        }
        for host in 0..FIRST_FOLLOWER {
            world.crash(host);
            world.wipe(host);
            world.set_seeds(host, vec![Simulation::addr_of(FIRST_FOLLOWER)]);
        }

        world.start_all(&VOTERS);
        world.run_for(90 * SECOND);

        let cluster = announced(&world, VOTERS[0]).cluster_id;
        assert!(cluster.is_some(), "had_data: {had_data}");
        assert_eq!(cluster == old_cluster, had_data);
        for host in VOTERS.into_iter().chain(FIRST_FOLLOWER..MEMBERS) {
            let announced = announced(&world, host).cluster_id;
            assert_eq!(announced, cluster, "n{host}, had_data: {had_data}");
        }
    }
}

#[test]
fn report_that_only_some_followers_have_outlives_the_voters() {
    let mut world = fleet(0);
    let absent = MEMBERS - 1;
    world.crash(absent);
    report_voters(&mut world);
    world.run_for(3 * SECOND);
    for host in 0..FIRST_FOLLOWER {
        world.crash(host);
    }

    world.set_seeds(absent, vec![Simulation::addr_of(FIRST_FOLLOWER)]);
    world.start(absent);

    world
        .run_until(30 * SECOND, |world| has_state_of(world, absent, VOTERS[0]))
        .expect("a follower announces its digest");
}
