//! The voters of a group that runs without `--replace-voters`.

use std::num::NonZeroU16;

use chronik_core::{
    membership::ReservedTag,
    mode::VoterSource,
    seats::{Departure, Participation, PlannedStop, digest},
};

use super::{
    Cluster, Encryption, FOUNDERS, SECOND,
    group::{Group, instance},
};
use crate::{
    support::seed_count,
    world::{HostIndex, Simulation, discovery::PollMutant, servers::REPLACE_AFTER},
};

const SURVIVOR: HostIndex = FOUNDERS[0];
const MISSING: HostIndex = FOUNDERS[2];

#[test]
fn votes_follow_terminated_hosts_with_or_without_a_key() {
    for (seed, encryption) in (0..).zip(Encryption::ALL) {
        let mut group = Group::of(Cluster::start(seed, encryption, Participation::Voter));

        for _ in 0..5 {
            let oldest = group.cluster.hosts[0];
            group.terminate(&[oldest]);
            confirm_termination(&mut group, oldest);
            let new = group.launch(1)[0];

            group.assert_reaches_full_quorum();
            let world = &group.cluster.world;
            assert_eq!(world.decision_name(new), "join");
            assert_eq!(world.machine(new).roster().source, VoterSource::Agents);
        }
    }
}

#[test]
fn terminated_voter_is_named_and_stays_until_it_has_a_successor() {
    let mut group = Group::of(Cluster::start(0, Encryption::Off, Participation::Voter));
    let missing = group.cluster.world.id(MISSING);

    group.terminate(&[MISSING]);
    confirm_termination(&mut group, MISSING);
    group.run_for(30 * SECOND);

    let report = group.cluster.world.machine(SURVIVOR).roster();
    assert_eq!(report.list.gone, [(missing, Departure::Terminated)].into());
    assert!(is_voter(&group, MISSING));
}

#[test]
fn only_a_permanent_leave_frees_the_vote() {
    for is_permanent in [false, true] {
        let mut group = group_with_spare();
        if is_permanent {
            group.cluster.world.drive_machine(MISSING, |machine, _| {
                machine.set_planned_stop(Some(PlannedStop::Permanent))
            });
        }
        group.run_for(3 * SECOND);

        group.stop_gracefully(&[MISSING]);
        group.run_for(30 * SECOND);

        assert_eq!(is_voter(&group, MISSING), !is_permanent);
    }
}

#[test]
fn failed_voter_is_replaced_ten_minutes_after_it_was_last_listed() {
    let mut group = group_with_spare();
    group.power_off(&[MISSING]);
    group.cluster.world.run_for(REPLACE_AFTER + 30 * SECOND);
    assert!(is_voter(&group, MISSING), "it is still listed");

    list_only_running_hosts(&mut group);
    group.cluster.world.run_for(REPLACE_AFTER - 5 * SECOND);
    assert!(is_voter(&group, MISSING), "the wait is not over");

    group.assert_reaches_full_quorum();
}

/// The missing voter's name is listed throughout, but cannot be looked up.
#[test]
fn failed_lookup_is_no_evidence_that_a_voter_is_unlisted() {
    for mutant in [None, Some(PollMutant::PartialIsComplete)] {
        let mut group = group_with_spare();
        let all = group
            .existing
            .iter()
            .copied()
            .map(Simulation::addr_of)
            .collect();
        group.power_off(&[MISSING]);

        let Cluster { world, hosts, .. } = &mut group.cluster;
        world.poll_mutant = mutant;
        world.fail_lookups(hosts, &[MISSING]);
        world.list_in_provider(hosts, all);
        world.run_for(REPLACE_AFTER + 90 * SECOND);

        assert_eq!(is_voter(&group, MISSING), mutant.is_none(), "{mutant:?}");
    }
}

/// The address stays listed, but belongs to the new node.
#[test]
fn reinstalled_host_takes_the_vote_of_its_predecessor() {
    let mut group = Group::of(Cluster::start(0, Encryption::Off, Participation::Voter));

    group.power_off(&[MISSING]);
    group.cluster.world.wipe(MISSING);
    group.power_on(MISSING);

    group.assert_reaches_full_quorum();
}

/// No cloud names the hosts, as with containers that have no volume. A spare must not get ahead of the new agent.
#[test]
fn new_agent_with_the_name_and_address_of_a_voter_takes_its_vote() {
    for seed in 0..seed_count::scaled(32) {
        let mut cluster = Cluster::start(seed, Encryption::Off, Participation::Voter);
        cluster.add_host();
        cluster.world.run_for(20 * SECOND);

        cluster.world.crash(MISSING);
        cluster.world.wipe(MISSING);
        cluster.world.start(MISSING);
        cluster.world.run_for(30 * SECOND);

        let new_agent = cluster.world.id(MISSING);
        assert!(
            cluster.voters_of(SURVIVOR).contains(&new_agent),
            "seed {seed}"
        );
    }
}

/// The address of a stopped or cut-off voter may be in use elsewhere, as in overlapping networks.
#[test]
fn agent_on_another_instance_is_no_evidence_against_a_voter() {
    let mut group = group_with_spare();
    let voter = group.cluster.world.id(MISSING);

    group.power_off(&[MISSING]);
    group.cluster.world.wipe(MISSING);
    group.power_on(MISSING);
    group.cluster.world.drive_machine(MISSING, |machine, now| {
        machine.set_tag(ReservedTag::Instance, Some("cloud:another"), now);
    });
    group.run_for(60 * SECOND);

    assert!(group.cluster.voters_of(SURVIVOR).contains(&voter));
}

#[test]
fn voter_with_replace_failed_never_does_not_consent() {
    let mut group = group_with_spare();
    group
        .cluster
        .world
        .drive_machine(SURVIVOR, |machine, _| machine.set_replace_after(None));

    group.terminate(&[MISSING]);
    confirm_termination(&mut group, MISSING);
    group.run_for(60 * SECOND);

    assert!(is_voter(&group, MISSING));
    let report = group.cluster.world.machine(FOUNDERS[1]).roster();
    assert_eq!(report.list.refused_by.len(), 1);
}

#[test]
fn client_with_the_default_role_takes_no_vote() {
    let mut group = group_with_spare();
    let client = FOUNDERS.len();
    let unset = 0;
    restart_with_expect(&mut group, client, unset);

    group.terminate(&[MISSING]);
    confirm_termination(&mut group, MISSING);
    group.run_for(30 * SECOND);

    assert!(is_voter(&group, MISSING));
    assert!(!is_voter(&group, client));
}

#[test]
fn terminated_majority_is_not_replaced() {
    let mut group = group_with_spare();

    group.terminate(&FOUNDERS[1..]);

    group.assert_stays_without_quorum();
}

#[test]
fn list_shrinks_once_every_live_voter_expects_fewer() {
    let mut group = Group::of(Cluster::start(0, Encryption::Off, Participation::Voter));
    group.terminate(&[MISSING]);

    restart_with_expect(&mut group, FOUNDERS[0], 2);
    assert_eq!(group.cluster.world.quorum(SURVIVOR).voters, 3);

    restart_with_expect(&mut group, FOUNDERS[1], 2);
    let quorum = group.cluster.world.quorum(SURVIVOR);
    assert_eq!((quorum.voters_alive, quorum.voters), (2, 2));
}

/// The waiting hosts still have the old value, which must not reverse the change once they vote.
#[test]
fn list_grows_once_every_live_voter_expects_more() {
    let mut group = group_with_spare();
    group.launch(2);

    for founder in FOUNDERS {
        assert_eq!(group.cluster.world.quorum(SURVIVOR).voters, 3);
        restart_with_expect(&mut group, founder, 5);
    }

    let voters = group.cluster.voters_of(SURVIVOR);
    assert_eq!(voters.len(), 5);
    group.run_for(30 * SECOND);
    assert_eq!(group.cluster.voters_of(SURVIVOR), voters);
}

fn group_with_spare() -> Group {
    let mut group = Group::of(Cluster::start(0, Encryption::Off, Participation::Voter));
    group.launch(1);
    group
}

fn is_voter(group: &Group, host: HostIndex) -> bool {
    let voters = group.cluster.voters_of(SURVIVOR);
    voters.contains(&group.cluster.world.id(host))
}

pub(super) fn confirm_termination(group: &mut Group, host: HostIndex) {
    let checker = group.cluster.hosts[0];
    let confirmed = digest(&instance(host));
    group.cluster.world.drive_machine(checker, |machine, now| {
        machine.set_tag(ReservedTag::Terminated, Some(&confirmed), now);
    });
}

pub(super) fn list_only_running_hosts(group: &mut Group) {
    let Cluster { world, hosts, .. } = &mut group.cluster;
    let seeds: Vec<_> = hosts.iter().copied().map(Simulation::addr_of).collect();
    for host in hosts {
        world.set_seeds(*host, seeds.clone());
    }
}

pub(super) fn restart_with_expect(group: &mut Group, host: HostIndex, expect: u16) {
    group.power_off(&[host]);
    group
        .cluster
        .world
        .change_settings(host, |settings| settings.expect = NonZeroU16::new(expect));
    group.power_on(host);
    group.run_for(20 * SECOND);
}
