//! A launcher reports a copy from its first file. No host gives up its seat on the strength of such a copy alone.

use std::assert_matches;

use chronik_core::{
    membership::ReservedTag,
    seats::{DataIdentity, MustStay, NoPeers, PlannedStop, SeatReport},
};

use super::{
    FOUNDERS, SECOND,
    data::pass_checks,
    defaults::list_only_running_hosts,
    group::Group,
    seats::{Data, appoint, creates, default_group, look, reinstall_agents, send, server_report},
};
use crate::world::{HostIndex, servers::REPLACE_AFTER};

const CREATOR: HostIndex = FOUNDERS[0];
const JOINERS: [HostIndex; 2] = [FOUNDERS[1], FOUNDERS[2]];

#[test]
fn stopped_creator_loses_its_seat_only_if_a_declared_check_of_another_copy_passes() {
    for (check, loses_seat) in [
        (None, false),
        (Some("db=failing"), false),
        (Some("db=passing"), false),
        (Some("db=passing,copy"), true),
    ] {
        let mut group = copying_group();
        let world = &mut group.cluster.world;
        world.drive_machine(JOINERS[0], |machine, now| {
            machine.set_tag(ReservedTag::Checks, check, now)
        });

        assert_eq!(
            is_replaced_while_stopped(&mut group, CREATOR),
            loses_seat,
            "{check:?}"
        );
    }
}

/// The creator's server may have stopped long ago.
#[test]
fn stopped_joiner_keeps_its_seat_beside_the_creators_unchecked_copy() {
    assert!(!is_replaced_while_stopped(&mut copying_group(), JOINERS[0]));
}

#[test]
fn no_host_goes_permanently_on_the_creators_copy_alone() {
    let group = copying_group();

    for host in FOUNDERS {
        assert_matches!(may_go(&group, host), Err(MustStay::CopiesUnchecked(_)));
    }
}

/// The server without a check may have stopped, which would leave a single copy.
#[test]
fn no_host_goes_permanently_while_only_one_other_copy_is_checked() {
    let mut group = copying_group();
    group
        .cluster
        .world
        .drive_machine(JOINERS[0], |machine, now| {
            machine.set_tag(ReservedTag::Checks, Some("db=passing,copy"), now)
        });
    group.run_for(3 * SECOND);

    assert_matches!(may_go(&group, CREATOR), Err(MustStay::CopiesUnchecked(_)));
    pass_checks(&mut group);
    group.run_for(3 * SECOND);
    assert_eq!(may_go(&group, CREATOR), Ok(()));
}

#[test]
fn copy_is_no_more_certain_after_its_agent_has_lost_its_state() {
    for hosts in [&JOINERS[..1], &JOINERS[..]] {
        let mut group = copying_group();
        let identities = Vec::from_iter(hosts.iter().map(|host| identity_of(&mut group, *host)));

        reinstall_agents(&mut group, hosts);
        for _ in 0..60 {
            group.run_for(SECOND);
            for (host, identity) in hosts.iter().zip(&identities) {
                let first_file = launchers_report(&group, *host, *identity, Data::Present);
                send(&mut group, *host, first_file).ok();
            }
        }

        assert_matches!(may_go(&group, CREATOR), Err(MustStay::CopiesUnchecked(_)));
    }
}

/// Returns a group whose servers launchers have started, and whose joiners have written their first files.
fn copying_group() -> Group {
    let mut group = default_group(0);
    appoint(&mut group, CREATOR);

    let identity = identity_of(&mut group, CREATOR);
    let creation = launchers_report(&group, CREATOR, identity, Data::Present);
    send_with_ballot(&mut group, CREATOR, creation);

    for host in JOINERS {
        join_in_place(&mut group, host);
    }
    group
}

fn join_in_place(group: &mut Group, host: HostIndex) {
    assert!(!creates(group, host));
    let identity = identity_of(group, host);

    let start = SeatReport {
        is_unnamed: true,
        is_start: true,
        ..launchers_report(group, host, identity, Data::Absent)
    };
    send_with_ballot(group, host, start);

    let first_file = launchers_report(group, host, identity, Data::Present);
    send(group, host, first_file).unwrap();
    group.run_for(3 * SECOND);
}

fn send_with_ballot(group: &mut Group, host: HostIndex, report: SeatReport) {
    assert_eq!(send(group, host, report.clone()), Err(NoPeers::Agreeing));
    group.run_for(5 * SECOND);
    send(group, host, report).unwrap();
}

fn launchers_report(
    group: &Group,
    host: HostIndex,
    identity: DataIdentity,
    data: Data,
) -> SeatReport {
    let mut report = server_report(group, host, data);
    report.cluster_id = report.has_state.then_some(identity.cluster_id);
    SeatReport {
        is_unnamed: true,
        report,
        identity: Some(identity),
        is_start: false,
    }
}

fn identity_of(group: &mut Group, host: HostIndex) -> DataIdentity {
    let peers = look(group, host).unwrap();
    DataIdentity {
        cluster_id: peers.cluster_id,
        ordinal: peers.ordinal,
    }
}

fn may_go(group: &Group, host: HostIndex) -> Result<(), MustStay> {
    let world = &group.cluster.world;
    let copies = &world.machine(host).roster().list.copies;
    copies.check_stop(
        copies.holder(world.id(host)).unwrap(),
        PlannedStop::Permanent,
    )
}

fn is_replaced_while_stopped(group: &mut Group, host: HostIndex) -> bool {
    let spare = group.launch(1)[0];

    group.power_off(&[host]);
    list_only_running_hosts(group);
    group.run_for(REPLACE_AFTER + 60 * SECOND);

    look(group, spare).is_ok()
}
