//! Tests of voter lists: which reported list is in effect, how ordinals are tracked, and how removed voters are
//! treated.

use super::*;

/// Returns a cluster report that lists the given voters with their ordinals.
fn numbered(cluster_id: ClusterId, index: u64, voters: &[(usize, u16)]) -> EstablishedReport {
    let voter = |(server, number): &(usize, u16)| VoterReport {
        voter: VoterRef::Id(id(*server)),
        number: Some(*number),
    };
    let highest_number = voters.iter().map(|(_, number)| *number).max();
    EstablishedReport {
        voters: voters.iter().map(voter).collect(),
        highest_number,
        ..report(cluster_id, index, &[])
    }
}

#[test]
fn voter_gets_reported_ordinal_and_highest_ordinal_is_retained() {
    let cluster = initial_config_of(0..3, 1);
    let mut host = Host::with_initial_config(config(3), &cluster);
    assert_eq!(host.machine.number_on_disk(), Some(3));
    let four = [(0, 1), (1, 2), (2, 3), (5, 4)];
    host.machine
        .established(&numbered(cluster.id(), 7, &four), host.now)
        .unwrap();
    assert_eq!(
        host.machine.number_on_disk(),
        Some(3),
        "not before it is on disk"
    );
    host.drain();
    assert_eq!(host.machine.number_on_disk(), Some(4));
    let ordinals = |host: &Host| -> Vec<Option<u16>> {
        host.machine
            .cluster()
            .unwrap()
            .voters
            .iter()
            .map(|voter| voter.ordinal)
            .collect()
    };
    assert_eq!(ordinals(&host), [1, 2, 3, 4].map(Some));
    host.machine
        .established(&numbered(cluster.id(), 8, &four[..3]), host.now)
        .unwrap();
    host.drain();
    assert_eq!(
        (ordinals(&host).len(), host.machine.number_on_disk()),
        (3, Some(4))
    );
    let same = numbered(cluster.id(), 9, &[(0, 1), (1, 1)]);
    assert_eq!(
        host.machine.established(&same, host.now),
        Err(ReportRefused::SameNumber(1))
    );
    // A manual report may refer to a voter by ordinal alone, and the voter keeps that ordinal.
    host.machine
        .established(&numbered(cluster.id(), 10, &four), host.now)
        .unwrap();
    host.machine
        .established(&report(cluster.id(), 11, &[VoterRef::Ordinal(4)]), host.now)
        .unwrap();
    host.drain();
    assert_eq!(ordinals(&host), [Some(4)]);
}

/// A founder loses its disk, is removed, and is added back directly as a voter. Its new ordinal shows that it is a new
/// member, for which an empty disk is expected.
#[test]
fn readmitted_founder_joins_with_new_ordinal() {
    let cluster = initial_config_of(0..3, 1);
    let mut host = Host::with_initial_config(config(3), &cluster);
    host.machine.server_begins(empty_server("first"), host.now);
    host.machine
        .established(
            &numbered(cluster.id(), 1, &[(0, 1), (1, 2), (2, 3)]),
            host.now,
        )
        .unwrap();
    host.drain();
    assert_eq!(host.decision(), "resume");
    host.machine
        .server_attests(empty_server("second"), host.now);
    host.drain();
    assert_eq!(host.reasons(), ["server_state_lost"]);
    let list = |index, voters: &[usize], number| {
        let mut group = group(cluster.id(), index, voters.iter().copied());
        let numbers = voters.iter().map(|server| {
            if *server == 0 {
                number
            } else {
                *server as u16 + 1
            }
        });
        group
            .voters
            .iter_mut()
            .zip(numbers)
            .for_each(|(voter, number)| voter.ordinal = Some(number));
        group
    };
    host.receive(1, group_report_push(1, 1, list(2, &[1, 2], 0)));
    assert_eq!(host.decision(), "join");
    assert_eq!(
        host.machine.decision().group().unwrap().me.ordinal,
        None,
        "the old ordinal is not reused"
    );
    host.receive(1, group_report_push(1, 2, list(3, &[0, 1, 2], 4)));
    assert_eq!(host.decision(), "join");
    assert_eq!(host.machine.decision().group().unwrap().me.ordinal, Some(4));
    host.machine.server_begins(empty_server("second"), host.now);
    host.machine.server_attests(empty_server("third"), host.now);
    host.drain();
    assert_eq!(
        host.reasons(),
        ["server_state_lost"],
        "it was started as member 4"
    );
}

#[test]
fn rejects_list_with_duplicate_voter() {
    let cluster = initial_config_of(0..3, 1);
    let mut host = Host::with_initial_config(config(3), &cluster);
    let twice = [VoterRef::Ordinal(2), VoterRef::Id(id(1))];
    let refused = host
        .machine
        .established(&report(cluster.id(), 7, &twice), host.now);
    let [first, second] = twice;
    assert_eq!(refused, Err(ReportRefused::SameVoter { first, second }));
    host.drain();
    assert_eq!(host.decision(), "bootstrap", "nothing has changed");
}

/// A reporter's latest report replaces its earlier ones regardless of index, so a wrong index can be corrected.
#[test]
fn wrong_index_is_corrected_by_next_report_of_same_server() {
    let cluster = initial_config_of(0..3, 1);
    let mut host = Host::with_initial_config(config(3), &cluster);
    host.receive(
        1,
        group_report_push(1, 1, group(cluster.id(), u64::MAX, [1])),
    );
    assert_eq!(host.machine.cluster().unwrap().voters.len(), 1);
    host.receive(
        1,
        group_report_push(1, 2, group(cluster.id(), 9, [0, 1, 2])),
    );
    assert_eq!(host.machine.cluster().unwrap().voters.len(), 3);
}

/// A committed voter list is known to a majority of its voters. An uncommitted one can therefore be refuted without an
/// operator, even if its reporter is dead.
#[test]
fn list_is_refuted_if_majority_of_its_voters_deny_it() {
    let cluster = initial_config_of(0..3, 1);
    let mut host = Host::with_initial_config(config(3), &cluster);
    host.set_peer_view(view_with_peers(2));
    host.receive(1, group_report_push(1, 1, group(cluster.id(), 90, [0, 1])));
    assert_eq!(host.machine.cluster().unwrap().voters.len(), 2);
    let all = [
        VoterRef::Ordinal(1),
        VoterRef::Ordinal(2),
        VoterRef::Ordinal(3),
    ];
    host.machine
        .established(&report(cluster.id(), 8, &all), host.now)
        .unwrap();
    host.drain();
    assert_eq!(
        host.machine.cluster().unwrap().voters.len(),
        2,
        "one of two is not a majority"
    );
    let heard = Some(ReportRef {
        reporter: id(1),
        number: 1,
    });
    host.receive(
        2,
        group_report_push(
            2,
            1,
            GroupReport {
                heard,
                ..group(cluster.id(), 8, [0, 1, 2])
            },
        ),
    );
    assert_eq!(
        host.machine.cluster().unwrap().voters.len(),
        2,
        "server 2 is not in the list"
    );
    host.receive(1, group_report_push(1, 2, group(cluster.id(), 90, [0, 2])));
    host.machine
        .established(&report(cluster.id(), 8, &all), host.now)
        .unwrap();
    let heard = Some(ReportRef {
        reporter: id(1),
        number: 2,
    });
    host.receive(
        2,
        group_report_push(
            2,
            2,
            GroupReport {
                heard,
                ..group(cluster.id(), 8, [])
            },
        ),
    );
    assert_eq!(
        host.machine.cluster().unwrap().voters.len(),
        2,
        "an empty list refutes nothing"
    );
    host.receive(
        2,
        group_report_push(
            2,
            3,
            GroupReport {
                heard,
                ..group(cluster.id(), 8, [0, 1, 2])
            },
        ),
    );
    assert_eq!(
        host.machine.cluster().unwrap().voters.len(),
        3,
        "both of its voters deny it"
    );
}

#[test]
fn warns_about_different_lists_with_same_version() {
    let cluster = initial_config_of(0..3, 1);
    let mut host = Host::with_initial_config(config(3), &cluster);
    host.receive(1, group_report_push(1, 1, group(cluster.id(), 9, [0, 1])));
    host.receive(2, group_report_push(2, 1, group(cluster.id(), 9, [0, 2])));
    assert!(
        host.machine
            .remarks()
            .iter()
            .any(|reason| matches!(reason, Reason::VotersDiffer { .. }))
    );
    host.receive(2, group_report_push(2, 2, group(cluster.id(), 9, [0, 1])));
    assert_eq!(host.machine.remarks(), []);
}

/// If the server has no configuration version, a changed voter list gets a higher index than every report that its
/// agent has seen.
#[test]
fn changed_unversioned_list_outranks_all_lists_known_to_reporter() {
    let cluster = initial_config_of(0..4, 1);
    let mut host = Host::with_initial_config(config(4), &cluster);
    let own = |index: u64, voters: &[usize]| {
        let index = ListIndex {
            is_given: false,
            value: index,
        };
        GroupReport {
            index,
            ..group(cluster.id(), 0, voters.to_vec())
        }
    };
    host.receive(1, group_report_push(1, 1, own(1, &[0, 1, 2])));
    let report = |voters: &[VoterRef]| EstablishedReport {
        config_index: None,
        ..report(cluster.id(), 0, voters)
    };
    host.machine
        .established(
            &report(&[VoterRef::Ordinal(1), VoterRef::Ordinal(4)]),
            host.now,
        )
        .unwrap();
    host.drain();
    let group = host.disk.knowledge.reports[&id(0)].group.clone().unwrap();
    assert_eq!(
        group.index,
        ListIndex {
            is_given: false,
            value: 2
        }
    );
    host.receive(1, group_report_push(1, 2, own(3, &[0, 1, 2])));
    host.machine
        .established(
            &report(&[VoterRef::Ordinal(1), VoterRef::Ordinal(4)]),
            host.now,
        )
        .unwrap();
    host.drain();
    let group = host.disk.knowledge.reports[&id(0)].group.clone().unwrap();
    assert_eq!(group.index.value, 2, "the same list keeps its number");
}

#[test]
fn removed_voter_waits_until_its_data_is_deleted() {
    let cluster = initial_config_of(0..3, 1);
    let mut host = Host::with_initial_config(config(3), &cluster);
    host.machine
        .server_attests(server_with_data("first"), host.now);
    host.receive(1, group_report_push(1, 1, group(cluster.id(), 1, [1, 2])));
    assert_eq!(host.reasons(), ["removed_voter"]);
    host.machine.server_attests(empty_server("first"), host.now);
    assert_eq!(host.decision(), "join");
}

#[test]
fn operator_voter_list_supersedes_all_earlier_reports() {
    let cluster = initial_config_of(0..3, 1);
    let mut host = Host::with_initial_config(config(3), &cluster);
    host.receive(
        1,
        group_report_push(1, 4, group(cluster.id(), 9, [0, 1, 2])),
    );
    let voters = |host: &Host| -> Vec<NodeId> {
        host.machine
            .cluster()
            .unwrap()
            .voters
            .iter()
            .filter_map(|voter| voter.id)
            .collect()
    };
    let alone = [VoterRef::Id(id(0))];
    host.machine
        .established(&report(cluster.id(), 3, &alone), host.now)
        .unwrap();
    host.drain();
    assert_eq!(
        voters(&host).len(),
        3,
        "the list with the higher index wins"
    );
    let adopt = EstablishedReport {
        adopt: true,
        ..report(cluster.id(), 3, &alone)
    };
    host.machine.established(&adopt, host.now).unwrap();
    host.drain();
    assert_eq!(voters(&host), [id(0)]);
    host.receive(
        1,
        group_report_push(1, 5, group(cluster.id(), 12, [0, 1, 2])),
    );
    assert_eq!(
        voters(&host),
        [id(0)],
        "the report predates the operator's list"
    );
    let both = [VoterRef::Id(id(0)), VoterRef::Id(id(3))];
    host.machine
        .established(&report(cluster.id(), 4, &both), host.now)
        .unwrap();
    host.drain();
    assert_eq!(
        voters(&host),
        [id(0), id(3)],
        "its own reports keep the generation"
    );
    // A voter kept by the operator's list also carries the directive in its reports, although no command was run there.
    let of_host = full_state_push(&host);
    let carried = host.disk.own_report().unwrap().group.clone().unwrap();
    let theirs = GroupReport {
        generation: carried.generation,
        ..group(cluster.id(), 5, [0, 3, 4])
    };
    host.receive(3, group_report_push(3, 1, theirs));
    assert_eq!(voters(&host), [id(0), id(3), id(4)]);
    let mut outsider = Host::restarted(config(3), BootstrapRecord::blank(key(7)));
    outsider.receive(0, of_host);
    let adopt = EstablishedReport {
        adopt: true,
        ..report(cluster.id(), 9, &[VoterRef::Id(id(7))])
    };
    assert_eq!(
        outsider.machine.established(&adopt, outsider.now),
        Err(ReportRefused::NotNamed(cluster.id())),
        "a node cannot make itself a voter"
    );
}

#[test]
fn concurrent_operator_voter_lists_conflict_unless_equal() {
    let cluster = initial_config_of(0..3, 1);
    let mut host = Host::with_initial_config(config(3), &cluster);
    let listed = |voters: &[usize], index| {
        let group = group(cluster.id(), index, voters.to_vec());
        GroupReport {
            generation: VoterListGeneration::default().next(&group.voters),
            ..group
        }
    };
    host.receive(1, group_report_push(1, 1, listed(&[0, 1], 4)));
    host.receive(2, group_report_push(2, 1, listed(&[0, 1], 4)));
    assert!(
        host.machine
            .remarks()
            .iter()
            .all(|reason| reason.code() != "voters_differ")
    );
    host.receive(2, group_report_push(2, 2, listed(&[0, 2], 6)));
    assert!(
        host.machine
            .remarks()
            .iter()
            .any(|reason| reason.code() == "voters_differ")
    );
    let adopt = EstablishedReport {
        adopt: true,
        ..report(cluster.id(), 1, &[VoterRef::Id(id(0)), VoterRef::Id(id(1))])
    };
    host.machine.established(&adopt, host.now).unwrap();
    host.drain();
    assert!(
        host.machine
            .remarks()
            .iter()
            .all(|reason| reason.code() != "voters_differ"),
        "it has seen both"
    );
}

/// Returns the leader's agent's notification that this server is a member, or that it must wait for the given reason.
fn admission_status(cluster_id: ClusterId, wait: Option<AdmissionDelay>) -> AdmissionStatus {
    AdmissionStatus {
        cluster_id,
        is_listed: wait.is_none(),
        wait,
        members: vec![],
    }
}

#[test]
fn admission_status_is_accepted_only_from_founders_and_voters() {
    let cluster = initial_config_of(1..4, 1);
    let joiner = Config {
        entry: ServerJoinMethod::Admitted,
        ..config(3)
    };
    let mut host = Host::with_initial_config(joiner, &cluster);
    host.machine.server_attests(empty_server("a"), host.now);
    host.drain();
    assert_eq!(host.reasons(), ["not_admitted"]);
    let down = || Some(AdmissionDelay::VoterDown("b".to_owned()));
    host.machine
        .hear_admittance(id(9), admission_status(cluster.id(), None), host.now);
    host.machine
        .hear_admittance(id(1), admission_status([9; 16].into(), None), host.now);
    let long = Some(AdmissionDelay::VoterDown("x".repeat(1_000)));
    host.machine
        .hear_admittance(id(1), admission_status(cluster.id(), long), host.now);
    assert_eq!(
        (host.reasons(), host.machine.admits()),
        (vec!["not_admitted"], None)
    );
    host.machine
        .hear_admittance(id(1), admission_status(cluster.id(), down()), host.now);
    assert_eq!(
        (host.reasons(), host.machine.admits()),
        (vec!["voter_down"], Some(id(1)))
    );
    host.machine
        .hear_admittance(id(2), admission_status(cluster.id(), None), host.now);
    assert_eq!(
        (host.decision(), host.machine.admits()),
        ("join", Some(id(2)))
    );
    let other = Some(AdmissionDelay::Other("x".to_owned(), "y".to_owned()));
    for (wait, remarks) in [(down(), vec!["voter_down"]), (other, vec![])] {
        let members = vec![Voter::founder(1, &founder(1))];
        let status = AdmissionStatus {
            is_listed: true,
            members,
            ..admission_status(cluster.id(), wait)
        };
        host.machine.hear_admittance(id(2), status, host.now);
        assert_eq!(host.decision(), "join");
        assert_eq!(
            host.machine
                .remarks()
                .iter()
                .map(Reason::code)
                .collect::<Vec<_>>(),
            remarks
        );
    }
    host.wait(11 * SECOND);
    assert_eq!(
        host.reasons(),
        ["not_admitted"],
        "the admission status has expired"
    );
    host.machine
        .hear_admittance(id(2), admission_status(cluster.id(), None), host.now);
    host.machine.server_attests(server_with_data("a"), host.now);
    host.receive(
        1,
        group_report_push(1, 1, group(cluster.id(), 1, [0, 1, 2])),
    );
    assert_eq!(
        (host.decision(), host.machine.admits()),
        ("resume", None),
        "it is a voter now"
    );
}

#[test]
fn recovering_server_starts_alone_until_it_reports_cluster() {
    let cluster = initial_config_of(0..3, 1);
    let mut host = Host::with_initial_config(config(3), &cluster);
    host.machine.server_attests(server_with_data("a"), host.now);
    host.machine
        .established(&report(cluster.id(), 4, &[]), host.now)
        .unwrap();
    host.drain();
    let group = |host: &Host| host.machine.decision().group().unwrap().clone();
    assert!(!group(&host).recovers);
    host.machine.recover(cluster.id(), host.now).unwrap();
    host.drain();
    assert_eq!(
        (group(&host).recovers, group(&host).voters.len()),
        (true, 1)
    );
    let alone = host.disk.own_report().unwrap().group.clone().unwrap();
    host.machine
        .established(&report(cluster.id(), 5, &[VoterRef::Id(id(0))]), host.now)
        .unwrap();
    host.drain();
    assert!(!group(&host).recovers);
    let reported = host.disk.own_report().unwrap().group.clone().unwrap();
    assert_eq!(
        reported.generation, alone.generation,
        "later reports keep the generation"
    );
}

#[test]
fn operator_can_recover_from_backup_data() {
    let cluster = initial_config_of(0..3, 1);
    let mut host = Host::with_initial_config(
        Config {
            entry: ServerJoinMethod::Admitted,
            ..config(3)
        },
        &cluster,
    );
    let at = |number| ServerReport {
        starts: Some(number),
        once: true,
        ..server_with_data("a")
    };
    host.machine.server_attests(at(900), host.now);
    host.machine
        .established(&report(cluster.id(), 4, &[]), host.now)
        .unwrap();
    host.machine.server_attests(at(500), host.now);
    host.drain();
    assert_eq!(host.reasons(), ["server_state_old"]);
    host.machine.recover(cluster.id(), host.now).unwrap();
    host.drain();
    assert_eq!(host.decision(), "resume");
    host.machine
        .established(&report(cluster.id(), 5, &[VoterRef::Id(id(0))]), host.now)
        .unwrap();
    host.machine.server_attests(at(501), host.now);
    host.drain();
    assert_eq!(
        host.decision(),
        "resume",
        "the earlier progress is discarded"
    );
    host.machine.server_attests(at(500), host.now);
    host.drain();
    assert_eq!(host.reasons(), ["server_state_old"]);
}

#[test]
fn warns_if_local_voter_list_differs_from_effective_list() {
    let cluster = initial_config_of(0..3, 1);
    let mut host = Host::with_initial_config(config(3), &cluster);
    let codes = |host: &Host| {
        host.machine
            .remarks()
            .iter()
            .map(Reason::code)
            .collect::<Vec<_>>()
    };
    assert_eq!(codes(&host), ["server_unknown"]);
    host.machine.server_attests(empty_server("a"), host.now);
    let list = |cluster_id, ordinals: &[u16]| {
        let voters: Vec<_> = ordinals.iter().copied().map(VoterRef::Ordinal).collect();
        Some(report(cluster_id, 1, &voters))
    };
    for (list, remarks) in [
        (list(cluster.id(), &[1, 2]), vec!["members_differ"]),
        (list(cluster.id(), &[1, 2, 3]), vec![]),
        (list([9; 16].into(), &[1, 2]), vec![]),
    ] {
        host.machine.server_lists(list, host.now);
        assert_eq!(codes(&host), remarks);
    }
}

#[test]
fn removed_founder_gets_no_ordinal() {
    let cluster = initial_config_of(0..3, 1);
    let ordinal = |host: &Host| host.machine.decision().group().unwrap().me.ordinal;
    let mut host = Host::new(Config { ..config(3) });
    host.receive(2, config_push(&cluster));
    assert_eq!(ordinal(&host), Some(1));
    host.receive(1, group_report_push(1, 1, group(cluster.id(), 1, [1, 2])));
    assert_eq!((host.decision(), ordinal(&host)), ("join", None));
    let initial_config = initial_config_of(1..4, 1);
    assert_eq!(
        [0, 1, 2, 3].map(|server| initial_config.ordinal(id(server))),
        [None, Some(1), Some(2), Some(3)]
    );
}

/// A denial of an earlier report does not refute the reporter's current list. Two different lists with the same index
/// are reported as `voters_differ`.
#[test]
fn list_is_refuted_only_by_voters_that_saw_it_and_report_older_one() {
    let cluster = initial_config_of(0..3, 1);
    for (heard, index, voters, differ) in [(1, 8, 2, false), (2, 8, 3, false), (2, 90, 2, true)] {
        let mut host = Host::with_initial_config(config(3), &cluster);
        host.set_peer_view(view_with_peers(3));
        host.receive(1, group_report_push(1, 2, group(cluster.id(), 90, [2, 3])));
        for denier in [2, 3] {
            let heard = Some(ReportRef {
                reporter: id(1),
                number: heard,
            });
            let denial = GroupReport {
                heard,
                ..group(cluster.id(), index, [0, 1, 2])
            };
            host.receive(denier, group_report_push(denier, 1, denial));
        }
        let is_reported = host
            .machine
            .remarks()
            .iter()
            .any(|reason| reason.code() == "voters_differ");
        assert_eq!(is_reported, differ);
        assert!(differ || host.machine.cluster().unwrap().voters.len() == voters);
    }
}

/// If a kind of server adds itself to the cluster, one that has data but is not listed was either removed or
/// interrupted during its first start.
#[test]
fn self_joining_server_restarts_after_interrupted_first_start() {
    let cluster = initial_config_of(0..3, 1);
    for (entry, expected) in [
        (ServerJoinMethod::ByItself, "join"),
        (ServerJoinMethod::Admitted, "wait"),
    ] {
        let mut host = Host::with_initial_config(Config { entry, ..config(3) }, &cluster);
        let list = |index, voters: &[usize]| {
            group_report_push(1, index, group(cluster.id(), index, voters.to_vec()))
        };
        host.machine.server_begins(empty_server("a"), host.now);
        host.drain();
        host.machine.server_attests(server_with_data("a"), host.now);
        host.receive(1, list(1, &[1, 2]));
        assert_eq!(host.decision(), expected);
        assert_eq!(host.machine.server_comes(host.now), expected == "join");
        host.receive(1, list(2, &[0, 1, 2]));
        assert_eq!(host.decision(), "resume");
        host.receive(1, list(3, &[1, 2]));
        assert_eq!(host.reasons(), ["removed_voter"]);
        assert!(!host.machine.server_comes(host.now));
    }
}

/// A server that was never a voter may join with data of this cluster; a removed voter must be emptied first.
#[test]
fn unlisted_server_with_data_joins_unless_it_was_removed() {
    let cluster = initial_config_of(1..4, 1);
    let list =
        |index, voters: [usize; 3]| group_report_push(1, index, group(cluster.id(), index, voters));
    let mut host = Host::with_initial_config(config(3), &cluster);
    host.receive(1, list(1, [1, 2, 3]));
    host.machine.server_attests(server_with_data("a"), host.now);
    host.drain();
    assert_eq!(host.reasons(), ["server_holds_data"]);
    let identified = ServerReport {
        cluster_id: Some(cluster.id()),
        ..server_with_data("a")
    };
    host.machine.server_attests(identified, host.now);
    host.drain();
    assert_eq!(host.decision(), "join");
    host.receive(1, list(2, [0, 1, 2]));
    assert_eq!(host.decision(), "resume");
    host.machine.server_attests(empty_server("a"), host.now);
    host.drain();
    assert_eq!(host.reasons(), ["server_state_lost"]);
    host.machine.server_attests(server_with_data("a"), host.now);
    host.receive(1, list(3, [1, 2, 3]));
    assert_eq!(host.reasons(), ["removed_voter"]);
    host.machine
        .hear_admittance(id(1), admission_status(cluster.id(), None), host.now);
    host.wait(SECOND);
    assert_eq!(host.decision(), "join", "it was admitted again");
}

#[test]
fn voters_show_current_endpoints_and_unknown_ones_reported_address() {
    let cluster = initial_config_of(0..3, 1);
    let mut host = Host::with_initial_config(config(3), &cluster);
    let mut seen = view_with_peers(2);
    let moved: Endpoints = [("raft".parse().unwrap(), "10.9.9.9:5001".to_owned())].into();
    seen.nodes.get_mut(&id(1)).unwrap().founder.endpoints = moved.clone();
    seen.nodes
        .get_mut(&id(2))
        .unwrap()
        .founder
        .endpoints
        .clear();
    host.set_peer_view(seen);
    let endpoints = |host: &Host| -> Vec<Endpoints> {
        let voters = &host.machine.decision().group().unwrap().voters;
        voters.iter().map(|voter| voter.endpoints.clone()).collect()
    };
    assert_eq!(
        endpoints(&host),
        [founder(0).endpoints, moved, founder(2).endpoints]
    );
    let outsider: Endpoints = [("raft".parse().unwrap(), "10.0.0.99:1".to_owned())].into();
    let by_address = VoterRef::Endpoint("raft".parse().unwrap(), "10.0.0.99:1".to_owned());
    assert_eq!(by_address.to_string(), "raft=10.0.0.99:1");
    host.machine
        .established(
            &report(cluster.id(), 1, &[VoterRef::Id(id(0)), by_address]),
            host.now,
        )
        .unwrap();
    host.drain();
    assert_eq!(endpoints(&host), [founder(0).endpoints, outsider]);
}

#[test]
fn next_index_follows_agent_assigned_indexes_of_same_cluster() {
    let cluster = initial_config_of(0..3, 1);
    let mut host = Host::with_initial_config(config(3), &cluster);
    let own = |cluster_id, value| {
        let index = ListIndex {
            is_given: false,
            value,
        };
        GroupReport {
            index,
            ..group(cluster_id, 0, [0, 1, 2])
        }
    };
    for (reporter, group, next) in [
        (1, group(cluster.id(), 90, [0, 1, 2]), 1),
        (2, own(cluster.id(), 4), 5),
        (3, own([9; 16].into(), 7), 5),
    ] {
        host.receive(reporter, group_report_push(reporter, 1, group));
        assert_eq!(
            host.disk
                .authority()
                .next_agent_assigned_index(cluster.id()),
            next
        );
    }
}

#[test]
fn voter_kept_by_operator_propagates_list_generation() {
    let cluster = initial_config_of(0..3, 1);
    for (voters, is_kept) in [([0, 1], true), ([1, 2], false)] {
        let mut host = Host::with_initial_config(config(3), &cluster);
        let listed = group(cluster.id(), 4, voters);
        let generation = VoterListGeneration::default().next(&listed.voters);
        host.receive(
            1,
            group_report_push(
                1,
                1,
                GroupReport {
                    generation,
                    ..listed
                },
            ),
        );
        host.machine
            .established(&report(cluster.id(), 5, &[VoterRef::Id(id(0))]), host.now)
            .unwrap();
        host.drain();
        let own = host
            .disk
            .own_report()
            .unwrap()
            .group
            .as_ref()
            .unwrap()
            .generation;
        assert_eq!(
            own,
            if is_kept {
                generation
            } else {
                VoterListGeneration::default()
            }
        );
    }
}

#[test]
fn refused_adoption_abandons_no_cluster() {
    let known = initial_config_of(0..3, 1);
    let rival = initial_config_of(3..6, 2);
    let alone = [VoterRef::Id(id(0))];
    let mut host = Host::with_initial_config(config(3), &known);
    host.machine
        .established(&report(known.id(), 1, &alone), host.now)
        .unwrap();
    host.receive(3, config_push(&rival));
    assert_eq!(host.disk.active_clusters().clusters.len(), 2);

    let data = server_with_data("etcd:b/1");
    let restored = ClusterId::of_server_data(&name(), &data.server_id).unwrap();
    let server = ServerReport {
        cluster_id: Some(restored),
        ..data
    };
    host.machine.server_attests(server, host.now);
    let adopt = EstablishedReport {
        adopt: true,
        ..report(restored, 1, &alone)
    };

    let result = host
        .machine
        .established_by(&adopt, anonymous_author(), host.now);
    host.drain();
    assert_eq!(host.machine.cluster().unwrap().id, known.id());
    assert!(host.disk.knowledge.words.is_empty());
    assert_eq!(
        result,
        Err(ReportRefused::OtherCluster {
            reported: restored,
            known: known.id(),
        })
    );

    host.machine
        .resolve(known.id(), anonymous_author(), host.now)
        .unwrap();
    host.machine
        .established_by(&adopt, anonymous_author(), host.now)
        .unwrap();
    host.drain();
    assert_eq!(host.machine.cluster().unwrap().id, restored);
}
