//! A host whose server has reported data outranks an empty one.

use chronik_core::{
    bootstrap::ServerReport,
    membership::ReservedTag,
    seats::{CreatorRefused, RenewalRefused},
};

use super::{
    Encryption, FOUNDERS, SECOND,
    defaults::{confirm_termination, list_only_running_hosts, restart_with_expect},
    group::Group,
    seats::{
        Data, appoint, ask, creates, default_group, look, order_creation, reinstall_agents, report,
        report_data_of, terminate_and_replace, with_data,
    },
};
use crate::{
    support::seed_count,
    world::{HostIndex, servers::REPLACE_AFTER},
};

#[test]
fn stopped_host_loses_its_seat_unless_it_has_the_last_copy() {
    for has_other_copy in [false, true] {
        let [keeper, other, _] = FOUNDERS;
        let mut group = default_group(0);
        appoint(&mut group, keeper);
        report(&mut group, keeper, Data::Present);
        if has_other_copy {
            assert!(!creates(&mut group, other));
            report(&mut group, other, Data::Present);
        }
        let spare = group.launch(1)[0];
        pass_checks(&mut group);

        group.power_off(&[keeper]);
        list_only_running_hosts(&mut group);
        group.run_for(REPLACE_AFTER + 60 * SECOND);

        assert_eq!(look(&mut group, spare).is_ok(), has_other_copy);
    }
}

/// Gives every running agent an endpoint check that passes.
pub(super) fn pass_checks(group: &mut Group) {
    for &host in &group.cluster.hosts {
        group.cluster.world.drive_machine(host, |machine, now| {
            machine.set_tag(ReservedTag::Checks, Some("db=passing,copy"), now)
        });
    }
}

#[test]
fn seat_of_the_last_copy_moves_after_its_termination() {
    let mut group = default_group(0);
    appoint(&mut group, FOUNDERS[0]);
    report(&mut group, FOUNDERS[0], Data::Present);

    let successor = terminate_and_replace(&mut group, FOUNDERS[0]);

    assert_eq!(look(&mut group, successor).unwrap().ordinal, 4);
}

#[test]
fn data_on_a_host_without_a_seat_takes_one_and_refuses_a_creator() {
    let mut group = default_group(0);
    let waiting = group.launch(1)[0];
    let answer = look(&mut group, FOUNDERS[0]).unwrap();
    report_data_of(&mut group, waiting, &answer);

    assert!(order_creation(&mut group, FOUNDERS[0]).is_err());
    group.assert_reaches_full_quorum();
    assert!(look(&mut group, waiting).is_ok());
    assert!(matches!(
        order_creation(&mut group, waiting),
        Err(CreatorRefused::HasData(_))
    ));
}

#[test]
fn data_without_a_seat_displaces_an_empty_holder_before_a_silent_one() {
    for empty in FOUNDERS {
        let mut group = default_group(0);
        let waiting = group.launch(1)[0];
        let answer = look(&mut group, empty).unwrap();
        assert!(ask(&mut group, empty).is_err());
        group.run_for(2 * SECOND);

        report_data_of(&mut group, waiting, &answer);
        group.assert_reaches_full_quorum();

        for host in FOUNDERS {
            assert_eq!(look(&mut group, host).is_ok(), host != empty, "{empty}");
        }
    }
}

#[test]
fn replace_voters_moves_a_full_seat_only_on_evidence() {
    let mut group = with_data(Group::with_three_voters(0, Encryption::Off));
    let spare = group.launch(1)[0];
    let before = places(&mut group, &FOUNDERS);

    group.stop_gracefully(&FOUNDERS[..1]);
    group.run_for(30 * SECOND);
    group.power_on(FOUNDERS[0]);
    group.power_off(&FOUNDERS[1..2]);
    group.run_for(30 * SECOND);
    group.power_on(FOUNDERS[1]);
    group.assert_reaches_full_quorum();
    assert_eq!(places(&mut group, &FOUNDERS), before);

    group.terminate(&FOUNDERS[2..]);
    confirm_termination(&mut group, FOUNDERS[2]);
    group.assert_reaches_full_quorum();
    assert!(look(&mut group, spare).is_ok());
}

/// The last host to restart with the lower number has data, so it is down when the list begins to shrink.
#[test]
fn shrinking_list_drops_the_empty_hosts() {
    for seed in 0..seed_count::scaled(16) {
        let mut group = with_data(default_group(seed));
        let before = places(&mut group, &FOUNDERS);
        let mut hosts = group.launch(2);
        hosts.extend(FOUNDERS);
        for host in &hosts {
            restart_with_expect(&mut group, *host, 5);
        }
        assert_eq!(group.cluster.voters_of(FOUNDERS[0]).len(), 5, "seed {seed}");

        let (last, others) = hosts.split_last().unwrap();
        for host in others {
            restart_with_expect(&mut group, *host, 3);
        }
        group.power_off(&[*last]);
        group.run_for(30 * SECOND);
        group.power_on(*last);
        restart_with_expect(&mut group, *last, 3);

        group.assert_reaches_full_quorum();
        assert_eq!(places(&mut group, &FOUNDERS), before, "seed {seed}");
    }
}

/// One voter is permanently gone, so the agents need `voters renew`. Two empty hosts compete with the heir.
#[test]
fn new_list_seats_the_heir_before_the_empty_hosts() {
    for seed in 0..seed_count::scaled(16) {
        let [survivor, heir, lost] = FOUNDERS;
        let mut group = with_data(default_group(seed));
        let answer = look(&mut group, heir).unwrap();
        group.launch(2);

        group.terminate(&[lost]);
        reinstall_agents(&mut group, &[heir]);
        restart_all(&mut group);
        list_only_running_hosts(&mut group);
        group.run_for(30 * SECOND);
        let refusal = renew(&mut group, survivor);
        assert!(
            matches!(refusal, Err(RenewalRefused::UnreportedServer(_))),
            "seed {seed}: {refusal:?}"
        );

        report_data_of(&mut group, heir, &answer);
        assert_eq!(renew(&mut group, survivor), Ok(true), "seed {seed}");

        group.assert_reaches_full_quorum();
        assert_eq!(
            places(&mut group, &[heir]),
            [(answer.seat, answer.ordinal)],
            "seed {seed}"
        );
    }
}

/// Two founders have started from the decision, and their agents lose their state before the third server starts.
#[test]
fn late_founder_still_bootstraps_after_the_heirs_have_renewed_the_list() {
    let [late, started @ ..] = FOUNDERS;
    let mut group = default_group(0);
    let answer = look(&mut group, late).unwrap();
    for host in started {
        report_data_of(&mut group, host, &answer);
    }

    reinstall_agents(&mut group, &started);
    group.run_for(30 * SECOND);
    for host in started {
        report_data_of(&mut group, host, &answer);
    }
    group.assert_reaches_full_quorum();

    assert!(group.cluster.world.machine(late).roster().list.is_restarted);
    assert_eq!(group.cluster.world.decision_name(late), "bootstrap");
}

#[test]
fn empty_server_that_asks_does_not_prevent_a_new_list() {
    let mut group = with_data(default_group(0));
    reinstall_agents(&mut group, &FOUNDERS[1..]);
    group.run_for(60 * SECOND);

    for host in &FOUNDERS[1..] {
        assert!(ask(&mut group, *host).is_err());
    }
    group.run_for(3 * SECOND);

    assert_eq!(renew(&mut group, FOUNDERS[0]), Ok(true));
}

/// The survivor is stopped while the four other voters replace one of them, and then they are all lost.
#[test]
fn new_list_skips_the_ordinals_that_its_survivor_has_missed() {
    let [survivor, replaced, _] = FOUNDERS;
    let mut group = default_group(0);
    group.launch(2);
    for host in group.cluster.hosts.clone() {
        restart_with_expect(&mut group, host, 5);
    }

    group.power_off(&[survivor]);
    group.terminate(&[replaced]);
    confirm_termination(&mut group, replaced);
    let successor = group.launch(1)[0];
    group.run_for(30 * SECOND);
    let used = look(&mut group, successor).unwrap().ordinal;

    group.terminate(&group.cluster.hosts.clone());
    group.power_on(survivor);
    let new = group.launch(2);
    list_only_running_hosts(&mut group);
    group.run_for(30 * SECOND);
    assert_eq!(renew(&mut group, survivor), Ok(true));
    group.run_for(10 * SECOND);

    for (_, ordinal) in places(&mut group, &new) {
        assert!(ordinal > used, "{ordinal}");
    }
}

/// A replaced voter returns with its old list, and is cut off together with a new agent beside another voter's data.
#[test]
fn heir_completes_no_quorum_of_an_outdated_list() {
    let [replaced, heir, third] = FOUNDERS;
    let mut group = with_data(default_group(0));
    let answer = look(&mut group, heir).unwrap();
    let spare = group.launch(1)[0];
    pass_checks(&mut group);
    group.power_off(&[replaced]);
    list_only_running_hosts(&mut group);
    group.run_for(REPLACE_AFTER + 60 * SECOND);
    assert!(look(&mut group, spare).is_ok());

    group.cluster.world.cut(&[replaced, heir], &[third, spare]);
    reinstall_agents(&mut group, &[heir]);
    group.power_on(replaced);
    list_only_running_hosts(&mut group);
    group.run_for(20 * SECOND);
    report_data_of(&mut group, heir, &answer);
    group.run_for(60 * SECOND);

    assert_eq!(group.cluster.world.quorum(replaced).voters_alive, 2);
    assert!(!group.has_quorum(replaced) && !group.has_quorum(heir));
    assert!(group.has_quorum(third));
}

/// Every holder of the first list is present, but most have new agents, and a later list has a quorum elsewhere.
#[test]
fn heirs_do_not_renew_their_list_while_a_listed_host_is_silent() {
    let mut group = with_data(default_group(0));
    let answer = look(&mut group, FOUNDERS[0]).unwrap();
    let successors = group.launch(2);
    pass_checks(&mut group);
    for replaced in &FOUNDERS[..2] {
        group.power_off(&[*replaced]);
        list_only_running_hosts(&mut group);
        group.run_for(REPLACE_AFTER + 60 * SECOND);
        for host in successors.clone() {
            if let Ok(answer) = look(&mut group, host) {
                report_data_of(&mut group, host, &answer);
            }
        }
    }

    group.cluster.world.cut(&FOUNDERS, &successors);
    group.power_on(FOUNDERS[0]);
    reinstall_agents(&mut group, &FOUNDERS[1..]);
    list_only_running_hosts(&mut group);
    group.run_for(20 * SECOND);
    for host in &FOUNDERS[1..] {
        report_data_of(&mut group, *host, &answer);
    }
    group.run_for(60 * SECOND);

    assert_eq!(group.cluster.world.quorum(FOUNDERS[0]).voters_alive, 3);
    assert!(group.has_quorum(successors[0]));
    assert!(FOUNDERS.iter().all(|host| !group.has_quorum(*host)));
}

/// After a power cut, no agent remembers the holder, and its report may have expired. The server makes only plain calls.
#[test]
fn new_agent_at_the_address_of_a_forgotten_holder_inherits_its_seat() {
    for has_data in [false, true] {
        let host = FOUNDERS[2];
        let mut group = with_data(default_group(0));
        let answer = look(&mut group, host).unwrap();

        group.power_off(&FOUNDERS);
        group.cluster.world.wipe(host);
        for host in FOUNDERS {
            group.power_on(host);
        }
        group.run_for(10 * SECOND);
        if has_data {
            // No stored report has this id, as if the holder's had expired.
            let report = ServerReport {
                has_state: true,
                once: true,
                ..ServerReport::blank("unlinked".to_owned().try_into().unwrap())
            };
            let world = &mut group.cluster.world;
            world.drive_machine(host, |machine, now| machine.server_attests(report, now));
        }
        assert!(ask(&mut group, host).is_err(), "{has_data}");
        group.run_for(60 * SECOND);

        let inherited = places(&mut group, &[host]);
        assert_eq!(inherited, [(answer.seat, answer.ordinal)], "{has_data}");
    }
}

fn restart_all(group: &mut Group) {
    let hosts = group.cluster.hosts.clone();
    group.power_off(&hosts);
    for host in hosts {
        group.power_on(host);
    }
}

fn places(group: &mut Group, hosts: &[HostIndex]) -> Vec<(u32, u32)> {
    let answers = hosts.iter().map(|host| look(group, *host).unwrap());
    answers
        .map(|answer| (answer.seat, answer.ordinal))
        .collect()
}

fn renew(group: &mut Group, host: HostIndex) -> Result<bool, RenewalRefused> {
    let world = &mut group.cluster.world;
    world.drive_machine(host, |machine, now| machine.renew_voters(now))
}
