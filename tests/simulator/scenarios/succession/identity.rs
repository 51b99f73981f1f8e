//! Data that presents its identity gets its seat and its ordinal back.

use chronik_core::{
    membership::ReservedTag,
    seats::SeatReport,
    seats::{Asker, CreatorRefused, DataIdentity, DataProblem, NoPeers, Peers, Refusal},
};

use super::{
    FOUNDERS, SECOND,
    data::pass_checks,
    defaults::{confirm_termination, list_only_running_hosts},
    group::Group,
    seats::{
        Data, data_problem, default_group, look, order_creation, reinstall_agents, report, send,
        server_report, terminate_and_replace, with_data,
    },
};
use crate::world::{HostIndex, servers::REPLACE_AFTER};

#[test]
fn moved_volume_takes_its_ordinal_back_on_the_successor() {
    let mut group = with_data(default_group(0));
    let before = look(&mut group, FOUNDERS[1]).unwrap();
    let successor = terminate_and_replace(&mut group, FOUNDERS[1]);

    let after = start(&mut group, successor, Some(&before)).unwrap();

    assert_eq!(place(&after), place(&before));
}

#[test]
fn moved_volume_outranks_a_successor_until_that_has_data() {
    for is_refilled in [false, true] {
        let mut group = with_data(default_group(0));
        let before = look(&mut group, FOUNDERS[1]).unwrap();
        let successor = terminate_and_replace(&mut group, FOUNDERS[1]);
        start(&mut group, successor, None).unwrap();
        if is_refilled {
            report(&mut group, successor, Data::Present);
        }
        let heir = group.launch(1)[0];

        let answer = start(&mut group, heir, Some(&before));

        let expected = if is_refilled {
            Err(Refusal::Replaced(before.ordinal).into())
        } else {
            Ok(place(&before))
        };
        assert_eq!(answer.map(|peers| place(&peers)), expected);
        assert_eq!(look(&mut group, successor).is_ok(), is_refilled);
    }
}

/// Each host gets the volume of the next one, while all are stopped or while their agents run.
#[test]
fn rotated_volumes_take_their_seats_along() {
    for (hosts, is_restarted) in [
        (&FOUNDERS[..2], false),
        (&FOUNDERS[..], false),
        (&FOUNDERS[..], true),
    ] {
        let mut group = with_data(default_group(0));
        let mut volumes = Vec::from_iter(hosts.iter().map(|host| look(&mut group, *host).unwrap()));
        for (host, volume) in hosts.iter().zip(&volumes) {
            start(&mut group, *host, Some(volume)).unwrap();
        }
        volumes.rotate_left(1);
        if is_restarted {
            group.power_off(hosts);
            hosts.iter().for_each(|host| group.power_on(*host));
        }

        for (host, volume) in hosts.iter().zip(&volumes) {
            let answer = start(&mut group, *host, Some(volume));
            assert!(answer.is_err() || place(&answer.unwrap()) == place(volume));
        }
        for (host, volume) in hosts.iter().zip(&volumes) {
            assert_eq!(
                place(&start(&mut group, *host, Some(volume)).unwrap()),
                place(volume)
            );
        }
    }
}

#[test]
fn old_volume_is_refused_on_its_own_host_once_that_has_new_data() {
    let host = FOUNDERS[0];
    let mut group = with_data(default_group(0));
    let old = look(&mut group, host).unwrap();
    let new = start(&mut group, host, None).unwrap();
    start(&mut group, host, Some(&new)).unwrap();
    group.run_for(SECOND);

    assert_eq!(
        start(&mut group, host, Some(&old)),
        Err(Refusal::Replaced(old.ordinal).into())
    );
    assert_eq!(
        place(&start(&mut group, host, Some(&new)).unwrap()),
        place(&new)
    );
}

#[test]
fn replaced_data_starts_again_if_it_is_all_that_is_left_until_an_operator_gives_it_up() {
    for is_given_up in [false, true] {
        let [host, other, _] = FOUNDERS;
        let mut group = with_data(default_group(0));
        let old = look(&mut group, host).unwrap();
        let new = start(&mut group, host, None).unwrap();
        start(&mut group, host, Some(&new)).unwrap();
        group.run_for(SECOND);
        for host in FOUNDERS {
            ask_once(&mut group, host, None).ok();
        }
        group.run_for(10 * SECOND);
        if is_given_up {
            order_creation(&mut group, other).unwrap();
            assert!(start(&mut group, other, None).unwrap().ordinal > new.ordinal);
        }

        let answer = start(&mut group, host, Some(&old));

        assert_eq!(
            answer.ok().map(|peers| place(&peers)),
            (!is_given_up).then(|| place(&old))
        );
    }
}

/// The agents may have been restored from a backup, so the data must not be moved aside.
#[test]
fn ordinal_that_the_seats_have_never_had_is_not_called_replaced() {
    let mut group = with_data(default_group(0));
    let mut later = look(&mut group, FOUNDERS[0]).unwrap();
    later.ordinal = 4;
    let host = group.launch(1)[0];

    assert_eq!(
        start(&mut group, host, Some(&later)),
        Err(Refusal::Unknown(4).into())
    );
}

#[test]
fn data_of_another_cluster_is_refused_and_blocks_the_creation() {
    let foreign = look(&mut default_group(1), FOUNDERS[0]).unwrap();
    let mut group = default_group(0);
    let waiting = group.launch(1)[0];

    let answer = start(&mut group, waiting, Some(&foreign));

    assert!(matches!(
        answer,
        Err(NoPeers::Refused(Refusal::OtherCluster { .. }))
    ));
    for host in FOUNDERS {
        assert!(start(&mut group, host, None).is_err());
    }
}

/// No cloud says whether the holder runs, and both its agent and the copy's restart.
#[test]
fn copy_of_a_running_member_is_refused_until_that_is_permanently_gone() {
    let holder = FOUNDERS[0];
    let mut group = with_data(default_group(0));
    let before = look(&mut group, holder).unwrap();
    let copy = group.launch(1)[0];
    assert!(matches!(
        start(&mut group, copy, Some(&before)),
        Err(NoPeers::Refused(Refusal::Copy { .. }))
    ));

    group.power_off(&[holder, copy]);
    group.power_on(copy);
    list_only_running_hosts(&mut group);
    assert!(matches!(
        start(&mut group, copy, Some(&before)),
        Err(NoPeers::Refused(Refusal::Copy { .. }))
    ));

    group.terminate(&[holder]);
    confirm_termination(&mut group, holder);
    assert_eq!(
        place(&start(&mut group, copy, Some(&before)).unwrap()),
        place(&before)
    );
}

#[test]
fn moved_volume_waits_while_the_cloud_lists_its_host_as_running() {
    let holder = FOUNDERS[0];
    let mut group = with_data(default_group(0));
    let before = look(&mut group, holder).unwrap();
    let heir = group.launch(1)[0];
    group.power_off(&[holder]);
    group.run_for(20 * SECOND);
    assert!(matches!(
        start(&mut group, heir, Some(&before)),
        Err(NoPeers::Refused(Refusal::HolderMayRun { .. }))
    ));

    list_only_running_hosts(&mut group);

    assert_eq!(
        place(&start(&mut group, heir, Some(&before)).unwrap()),
        place(&before)
    );
}

/// The heir loses power between the removal of the old agent and its own addition.
#[test]
fn seat_waits_for_an_heir_that_is_down_until_that_is_gone() {
    for is_gone in [false, true] {
        let heir = FOUNDERS[2];
        let mut group = with_data(default_group(0));
        let before = look(&mut group, heir).unwrap();
        let spare = group.launch(1)[0];
        reinstall_agents(&mut group, &[heir]);
        group.run_for(20 * SECOND);

        ask_once(&mut group, heir, Some(&before)).ok();
        let world = &mut group.cluster.world;
        let mut steps = 0..100_000;
        while world.quorum(heir).voters != 2 {
            steps.next().expect("the old agent is removed");
            world.run_for(SECOND / 5_000);
        }
        group.power_off(&[heir]);
        group.run_for(60 * SECOND);
        assert!(look(&mut group, spare).is_err());

        if is_gone {
            pass_checks(&mut group);
            list_only_running_hosts(&mut group);
            group.run_for(REPLACE_AFTER + 60 * SECOND);
            assert_eq!(place(&look(&mut group, spare).unwrap()), (before.seat, 4));
        } else {
            group.power_on(heir);
            assert_eq!(
                place(&start(&mut group, heir, Some(&before)).unwrap()),
                place(&before)
            );
        }
    }
}

#[test]
fn holder_that_has_lost_its_disk_joins_as_a_new_member() {
    let host = FOUNDERS[0];
    let mut group = with_data(default_group(0));
    let before = look(&mut group, host).unwrap();

    let after = start(&mut group, host, None).unwrap();

    assert_eq!(
        (after.seat, after.ordinal, after.create),
        (before.seat, 4, false)
    );
    assert_eq!(group.cluster.world.decision_name(host), "join");
    let member = group.cluster.world.gossip(host).own_metadata();
    assert_eq!(ReservedTag::Held.of(&member.tags), None);
}

#[test]
fn empty_server_beside_a_new_agent_gets_the_seat_with_a_new_ordinal() {
    let host = FOUNDERS[2];
    let mut group = with_data(default_group(0));
    let before = look(&mut group, host).unwrap();

    reinstall_agents(&mut group, &[host]);

    assert_eq!(
        place(&start(&mut group, host, None).unwrap()),
        (before.seat, 4)
    );
}

/// The volumes have only failed to mount, so the data returns later.
#[test]
fn servers_that_are_all_empty_wait_and_keep_their_ordinals() {
    let mut group = with_data(default_group(0));
    let before = FOUNDERS.map(|host| look(&mut group, host).unwrap());

    for _ in 0..20 {
        for host in FOUNDERS {
            assert!(ask_once(&mut group, host, None).is_err());
        }
        group.run_for(SECOND);
    }
    assert_eq!(
        data_problem(&group, FOUNDERS[0]),
        Some(DataProblem::AllLost)
    );

    for (host, before) in FOUNDERS.into_iter().zip(&before) {
        assert_eq!(
            place(&start(&mut group, host, Some(before)).unwrap()),
            place(before)
        );
    }
}

/// The volumes have only failed to mount, and each server starts before the next has said that it is empty.
#[test]
fn servers_that_start_empty_in_turn_do_not_replace_their_data() {
    let mut group = with_data(default_group(0));
    let before = FOUNDERS.map(|host| look(&mut group, host).unwrap());

    let has_joined = FOUNDERS.map(|host| join(&mut group, host).is_ok());

    assert_eq!(has_joined, [true, true, false]);
    for (host, before) in FOUNDERS.into_iter().zip(&before) {
        assert_eq!(
            place(&start(&mut group, host, Some(before)).unwrap()),
            place(before)
        );
    }
}

#[test]
fn joiner_that_loses_its_disk_unreported_does_not_reuse_its_ordinal_or_displace_earlier_data() {
    let host = FOUNDERS[0];
    let mut group = with_data(default_group(0));
    let before = look(&mut group, host).unwrap();
    let first = join(&mut group, host).unwrap();
    group.power_off(&[host]);
    group.power_on(host);

    let second = join(&mut group, host).unwrap();

    assert_eq!([first.ordinal, second.ordinal], [4, 5]);
    assert_eq!(
        place(&start(&mut group, host, Some(&before)).unwrap()),
        place(&before)
    );
}

/// The agent checks a report and records it in two steps, and ballots may run between them.
#[test]
fn joiner_that_has_written_nothing_keeps_its_ordinal_while_its_report_is_recorded() {
    let host = FOUNDERS[0];
    let mut group = with_data(default_group(0));
    let first = join(&mut group, host).unwrap();
    let mut report = SeatReport {
        is_unnamed: true,
        report: server_report(&group, host, Data::Absent),
        identity: None,
        is_start: false,
    };
    report.report.unwritten = true;

    let world = &mut group.cluster.world;
    let checked = world.drive_machine(host, |machine, now| {
        machine.check_report(report.clone(), now)
    });
    checked.unwrap();
    group.run_for(10 * SECOND);
    send(&mut group, host, report).unwrap();
    group.run_for(10 * SECOND);

    assert_eq!(place(&look(&mut group, host).unwrap()), place(&first));
}

#[test]
fn no_cluster_is_created_beside_a_joiner_until_that_says_that_it_is_empty() {
    let [joiner, others @ ..] = FOUNDERS;
    let mut group = with_data(default_group(0));
    join(&mut group, joiner).unwrap();
    for host in others {
        ask_once(&mut group, host, None).ok();
    }
    group.run_for(10 * SECOND);

    assert!(matches!(
        data_problem(&group, others[0]),
        Some(DataProblem::UnreportedCopy(_))
    ));
    assert!(matches!(
        order_creation(&mut group, others[0]),
        Err(CreatorRefused::MayHaveData(_))
    ));

    start(&mut group, joiner, None).unwrap_err();
    assert_eq!(data_problem(&group, others[0]), Some(DataProblem::AllLost));
    assert_eq!(order_creation(&mut group, others[0]), Ok(()));
}

/// All agents are new, and a host without data has got one of their seats. The holders speak before or after the host that waits.
#[test]
fn data_from_before_the_agents_takes_the_seat_of_a_host_without_any() {
    for waits_first in [false, true] {
        let [first, second, spare] = FOUNDERS;
        let mut group = default_group(0);
        let waiting = group.launch(1)[0];
        let mut hosts = [first, second, waiting];
        if waits_first {
            hosts.reverse();
        }

        for host in hosts {
            group.run_for(20 * SECOND);
            report(&mut group, host, Data::Present);
        }
        group.run_for(30 * SECOND);

        for host in hosts {
            let answer = look(&mut group, host).unwrap();
            assert!(answer.peers.iter().all(|peer| peer.has_data), "{answer:?}");
        }
        assert_eq!(look(&mut group, spare), Err(NoPeers::NoSeat(3)));
    }
}

/// The holder may have just died. Its seat and that of an evicted voter would then leave no quorum.
#[test]
fn data_of_a_holder_that_seems_alive_takes_no_other_seat() {
    let holder = FOUNDERS[0];
    let mut group = default_group(0);
    let newcomer = group.launch(1)[0];
    group.run_for(20 * SECOND);
    report(&mut group, holder, Data::Present);
    let before = look(&mut group, holder).unwrap();

    let same_server = SeatReport {
        is_unnamed: true,
        report: server_report(&group, holder, Data::Present),
        identity: None,
        is_start: false,
    };
    send(&mut group, newcomer, same_server).unwrap();
    group.run_for(30 * SECOND);

    assert_eq!(look(&mut group, holder), Ok(before));
}

#[test]
fn stray_files_do_not_take_the_seat_of_a_joiner() {
    let joiner = FOUNDERS[0];
    let mut group = with_data(default_group(0));
    let answer = join(&mut group, joiner).unwrap();
    let stray = group.launch(1)[0];
    group.run_for(10 * SECOND);

    report(&mut group, stray, Data::Present);
    group.run_for(30 * SECOND);

    assert_eq!(place(&look(&mut group, joiner).unwrap()), place(&answer));
}

/// Two hosts that have swapped their addresses derive the same id for servers that present none.
#[test]
fn voter_with_a_missing_voters_server_id_counts_once() {
    let [missing, survivor, _] = FOUNDERS;
    let mut group = with_data(default_group(0));
    let report = SeatReport {
        is_unnamed: true,
        report: server_report(&group, missing, Data::Present),
        identity: None,
        is_start: false,
    };
    send(&mut group, survivor, report).unwrap();

    group.power_off(&[missing]);
    group.run_for(30 * SECOND);

    assert_eq!(group.cluster.world.quorum(survivor).voters_alive, 2);
}

/// Starts an empty server, as a launcher does.
fn join(group: &mut Group, host: HostIndex) -> Result<Peers, NoPeers> {
    let answer = start(group, host, None)?;
    let report = SeatReport {
        is_unnamed: true,
        report: server_report(group, host, Data::Absent),
        identity: Some(DataIdentity {
            cluster_id: answer.cluster_id,
            ordinal: answer.ordinal,
        }),
        is_start: true,
    };

    assert_eq!(send(group, host, report.clone()), Err(NoPeers::Agreeing));
    group.run_for(6 * SECOND);
    send(group, host, report)?;
    Ok(answer)
}

fn place(peers: &Peers) -> (u32, u32) {
    (peers.seat, peers.ordinal)
}

/// Asks for up to half a minute, with the data that was written on the `earlier` answer, or with none.
fn start(group: &mut Group, host: HostIndex, earlier: Option<&Peers>) -> Result<Peers, NoPeers> {
    for _ in 0..30 {
        if let Ok(peers) = ask_once(group, host, earlier) {
            return Ok(peers);
        }
        group.run_for(SECOND);
    }
    ask_once(group, host, earlier)
}

fn ask_once(group: &mut Group, host: HostIndex, earlier: Option<&Peers>) -> Result<Peers, NoPeers> {
    let data = if earlier.is_some() {
        Data::Present
    } else {
        Data::Absent
    };
    let report = SeatReport {
        is_unnamed: true,
        report: server_report(group, host, data),
        identity: earlier.map(|peers| DataIdentity {
            cluster_id: peers.cluster_id,
            ordinal: peers.ordinal,
        }),
        is_start: false,
    };
    send(group, host, report)?;

    let world = &mut group.cluster.world;
    world.drive_machine(host, |machine, now| {
        machine.ask_for_peers(Asker::Launcher, now)
    })
}
