//! Tests of voter lists: which reported list is in effect, how ordinals are tracked, and how removed voters are
//! treated.

use super::*;

/// Returns the node ids in the voter list that the host considers current.
fn voters_in_effect(host: &Host) -> Vec<NodeId> {
    let cluster = host.machine.cluster().unwrap();
    cluster
        .voters
        .iter()
        .map(|voter| voter.id.unwrap())
        .collect()
}

/// Returns a cluster report that lists the given voters with their ordinals.
fn report_with_ordinals(
    cluster_id: ClusterId,
    Index(index): Index,
    voters: &[(usize, u16)],
) -> EstablishedReport {
    let voter = |(server, number): &(usize, u16)| VoterReport {
        voter: VoterRef::Id(id(*server)),
        number: Some(*number),
    };
    let highest_number = voters.iter().map(|(_, number)| *number).max();
    EstablishedReport {
        voters: voters.iter().map(voter).collect(),
        highest_number,
        ..cluster_report(cluster_id, Index(index), &[])
    }
}

#[test]
fn rejects_list_that_gives_two_voters_the_same_ordinal() {
    let cluster = founded_by([LOCAL, PEER_B, PEER_C]);
    let mut host = Host::with_initial_config(config_expecting(3), &cluster);
    let ordinal = 1;
    let voters = [(LOCAL, ordinal), (PEER_B, ordinal)];

    let result =
        host.server_reports_cluster(&report_with_ordinals(cluster.id(), Index(9), &voters));

    assert_eq!(result, Err(ReportRefused::SameNumber(ordinal)));
}

/// `number_on_disk` is the highest ordinal ever assigned. It outlasts the voter, so that no ordinal is used twice.
#[test]
fn voter_gets_reported_ordinal_and_highest_ordinal_is_retained() {
    const NEWCOMER: usize = PEER_F;

    let cluster = founded_by([LOCAL, PEER_B, PEER_C]);
    let mut host = Host::with_initial_config(config_expecting(3), &cluster);
    assert_eq!(host.machine.number_on_disk(), Some(3));

    let four_voters = [(LOCAL, 1), (PEER_B, 2), (PEER_C, 3), (NEWCOMER, 4)];
    host.server_reports_cluster(&report_with_ordinals(cluster.id(), Index(7), &four_voters))
        .unwrap();
    assert_eq!(
        host.machine.number_on_disk(),
        Some(3),
        "not before it is on disk"
    );

    host.save_and_send();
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

    // The newcomer is removed again.
    host.server_reports_cluster(&report_with_ordinals(
        cluster.id(),
        Index(8),
        &four_voters[..3],
    ))
    .unwrap();
    host.save_and_send();
    assert_eq!(ordinals(&host).len(), 3);
    assert_eq!(host.machine.number_on_disk(), Some(4));

    // The newcomer returns. A later list that names it by ordinal alone keeps that ordinal.
    host.server_reports_cluster(&report_with_ordinals(cluster.id(), Index(10), &four_voters))
        .unwrap();
    host.server_reports_cluster(&cluster_report(
        cluster.id(),
        Index(11),
        &[VoterRef::Ordinal(4)],
    ))
    .unwrap();
    host.save_and_send();
    assert_eq!(ordinals(&host), [Some(4)]);
}

/// A founder loses its disk, is removed, and is added back directly as a voter. Its new ordinal shows that it is a new
/// member, for which an empty disk is expected.
#[test]
fn readmitted_founder_joins_with_new_ordinal() {
    let cluster = founded_by([LOCAL, PEER_B, PEER_C]);
    let mut host = Host::with_initial_config(config_expecting(3), &cluster);
    host.server_requests_start(empty_server("first"));
    host.server_reports_cluster(&report_with_ordinals(
        cluster.id(),
        Index(1),
        &[(LOCAL, 1), (PEER_B, 2), (PEER_C, 3)],
    ))
    .unwrap();
    host.save_and_send();
    assert_eq!(host.decision(), "resume");

    host.server_reports(empty_server("second"));
    host.save_and_send();
    assert_eq!(host.reasons(), ["server_state_lost"]);

    let list_with_ordinals = |index: Index, members: &[(usize, u16)]| {
        let servers = members.iter().map(|(server, _)| *server);
        let mut list = voter_list(cluster.id(), index, servers);
        for (voter, (_, ordinal)) in list.voters.iter_mut().zip(members) {
            voter.ordinal = Some(*ordinal);
        }
        list
    };
    let removed = list_with_ordinals(Index(2), &[(PEER_B, 2), (PEER_C, 3)]);
    host.receive_voter_list(PEER_B, ReportNumber(1), removed);
    assert_eq!(host.decision(), "join");
    assert_eq!(
        host.machine.decision().group().unwrap().me.ordinal,
        None,
        "the old ordinal is not reused"
    );

    let readmitted = list_with_ordinals(Index(3), &[(LOCAL, 4), (PEER_B, 2), (PEER_C, 3)]);
    host.receive_voter_list(PEER_B, ReportNumber(2), readmitted);
    assert_eq!(host.decision(), "join");
    assert_eq!(host.machine.decision().group().unwrap().me.ordinal, Some(4));

    host.server_requests_start(empty_server("second"));
    host.server_reports(empty_server("third"));
    host.save_and_send();
    assert_eq!(
        host.reasons(),
        ["server_state_lost"],
        "it was started as member 4"
    );
}

#[test]
fn rejects_list_with_duplicate_voter() {
    let cluster = founded_by([LOCAL, PEER_B, PEER_C]);
    let mut host = Host::with_initial_config(config_expecting(3), &cluster);

    // The second founder has ordinal 2, so both entries name the same server.
    let twice = [VoterRef::Ordinal(2), VoterRef::Id(id(PEER_B))];
    let refused = host.server_reports_cluster(&cluster_report(cluster.id(), Index(7), &twice));

    let [first, second] = twice;
    assert_eq!(refused, Err(ReportRefused::SameVoter { first, second }));
    host.save_and_send();
    assert_eq!(host.decision(), "bootstrap", "nothing has changed");
}

/// A reporter's latest report replaces its earlier ones regardless of index, so a wrong index can be corrected.
#[test]
fn wrong_index_is_corrected_by_next_report_of_same_server() {
    let cluster = founded_by([LOCAL, PEER_B, PEER_C]);
    let mut host = Host::with_initial_config(config_expecting(3), &cluster);

    host.receive_voter_list(
        PEER_B,
        ReportNumber(1),
        voter_list(cluster.id(), Index(u64::MAX), [PEER_B]),
    );
    assert_eq!(
        voters_in_effect(&host),
        [id(PEER_B)],
        "the list with the wrong index is in effect"
    );

    host.receive_voter_list(
        PEER_B,
        ReportNumber(2),
        voter_list(cluster.id(), Index(9), [LOCAL, PEER_B, PEER_C]),
    );
    assert_eq!(
        voters_in_effect(&host),
        [LOCAL, PEER_B, PEER_C].map(id),
        "the next list is in effect despite its lower index"
    );
}

/// A committed voter list is known to a majority of its voters. An uncommitted one can therefore be refuted without an
/// operator, even if its reporter is dead.
#[test]
fn list_is_refuted_if_majority_of_its_voters_deny_it() {
    const REPORTER: usize = PEER_B;

    let cluster = founded_by([LOCAL, REPORTER, PEER_C]);
    let mut host = Host::with_initial_config(config_expecting(3), &cluster);
    host.set_peer_view(view_with_peers(2));

    // A server denies a list by reporting an older one after its agent has heard of the list.
    let founders = [LOCAL, REPORTER, PEER_C];
    let founders_by_ordinal = [1, 2, 3].map(VoterRef::Ordinal);
    let local_denial = cluster_report(cluster.id(), Index(8), &founders_by_ordinal);
    let denial_of = |ReportNumber(number): ReportNumber| GroupReport {
        heard: Some(ReportRef {
            reporter: id(REPORTER),
            number,
        }),
        ..voter_list(cluster.id(), Index(8), founders)
    };

    // `LOCAL` and `PEER_C` deny a list that contains only one of them.
    let first_list = [LOCAL, REPORTER];
    host.receive_voter_list(
        REPORTER,
        ReportNumber(1),
        voter_list(cluster.id(), Index(90), first_list),
    );
    assert_eq!(voters_in_effect(&host), first_list.map(id));

    host.server_reports_cluster(&local_denial).unwrap();
    host.save_and_send();
    assert_eq!(
        voters_in_effect(&host),
        first_list.map(id),
        "one of two is not a majority"
    );

    host.receive_voter_list(PEER_C, ReportNumber(1), denial_of(ReportNumber(1)));
    assert_eq!(
        voters_in_effect(&host),
        first_list.map(id),
        "the second denier is not in the list"
    );

    // They then deny a list that contains both.
    let second_list = [LOCAL, PEER_C];
    host.receive_voter_list(
        REPORTER,
        ReportNumber(2),
        voter_list(cluster.id(), Index(90), second_list),
    );
    host.server_reports_cluster(&local_denial).unwrap();
    let empty_denial = GroupReport {
        voters: vec![],
        ..denial_of(ReportNumber(2))
    };
    host.receive_voter_list(PEER_C, ReportNumber(2), empty_denial);
    assert_eq!(
        voters_in_effect(&host),
        second_list.map(id),
        "an empty list refutes nothing"
    );

    host.receive_voter_list(PEER_C, ReportNumber(3), denial_of(ReportNumber(2)));
    assert_eq!(
        voters_in_effect(&host),
        founders.map(id),
        "both of its voters deny it, so the older list applies"
    );
}

#[test]
fn warns_about_different_lists_with_same_version() {
    let cluster = founded_by([LOCAL, PEER_B, PEER_C]);
    let mut host = Host::with_initial_config(config_expecting(3), &cluster);

    host.receive_voter_list(
        PEER_B,
        ReportNumber(1),
        voter_list(cluster.id(), Index(9), [LOCAL, PEER_B]),
    );
    host.receive_voter_list(
        PEER_C,
        ReportNumber(1),
        voter_list(cluster.id(), Index(9), [LOCAL, PEER_C]),
    );
    assert!(
        host.machine
            .remarks()
            .iter()
            .any(|reason| matches!(reason, Reason::VotersDiffer { .. }))
    );

    host.receive_voter_list(
        PEER_C,
        ReportNumber(2),
        voter_list(cluster.id(), Index(9), [LOCAL, PEER_B]),
    );
    assert_eq!(host.machine.remarks(), []);
}

/// If the server has no configuration version, a changed voter list gets a higher index than every report that its
/// agent has seen.
#[test]
fn changed_unversioned_list_outranks_all_lists_known_to_reporter() {
    let cluster = founded_by([LOCAL, PEER_B, PEER_C, PEER_D]);
    let mut host = Host::with_initial_config(config_expecting(4), &cluster);
    let agent_assigned = |value| ListIndex {
        is_given: false,
        value,
    };
    let peer_list = |index| GroupReport {
        index,
        ..voter_list(cluster.id(), Index(0), [LOCAL, PEER_B, PEER_C])
    };
    let other_voters = [VoterRef::Ordinal(1), VoterRef::Ordinal(4)];
    let local_list = EstablishedReport {
        config_index: None,
        ..cluster_report(cluster.id(), Index(0), &other_voters)
    };
    let published_list = |host: &Host| host.disk.own_report().unwrap().group.clone().unwrap();

    host.receive_voter_list(PEER_B, ReportNumber(1), peer_list(agent_assigned(1)));
    host.server_reports_cluster(&local_list).unwrap();
    host.save_and_send();
    assert_eq!(
        published_list(&host).index,
        agent_assigned(2),
        "one above the peer's list"
    );

    host.receive_voter_list(PEER_B, ReportNumber(2), peer_list(agent_assigned(3)));
    host.server_reports_cluster(&local_list).unwrap();
    host.save_and_send();
    assert_eq!(
        published_list(&host).index,
        agent_assigned(2),
        "an unchanged list keeps its index"
    );
}

#[test]
fn removed_voter_waits_until_its_data_is_deleted() {
    let cluster = founded_by([LOCAL, PEER_B, PEER_C]);
    let mut host = Host::with_initial_config(config_expecting(3), &cluster);
    host.server_reports(server_with_data("first"));

    host.receive_voter_list(
        PEER_B,
        ReportNumber(1),
        voter_list(cluster.id(), Index(1), [PEER_B, PEER_C]),
    );
    assert_eq!(host.reasons(), ["removed_voter"]);

    host.server_reports(empty_server("first"));
    assert_eq!(host.decision(), "join");
}

#[test]
fn operator_voter_list_supersedes_all_earlier_reports() {
    let cluster = founded_by([LOCAL, PEER_B, PEER_C]);
    let mut host = Host::with_initial_config(config_expecting(3), &cluster);
    host.receive_voter_list(
        PEER_B,
        ReportNumber(4),
        voter_list(cluster.id(), Index(9), [LOCAL, PEER_B, PEER_C]),
    );

    let alone = [VoterRef::Id(id(LOCAL))];
    host.server_reports_cluster(&cluster_report(cluster.id(), Index(3), &alone))
        .unwrap();
    host.save_and_send();
    assert_eq!(
        voters_in_effect(&host),
        [LOCAL, PEER_B, PEER_C].map(id),
        "the list with the higher index wins"
    );

    // The operator imposes the same list, which starts a new generation of lists.
    let adopt = EstablishedReport {
        adopt: true,
        ..cluster_report(cluster.id(), Index(3), &alone)
    };
    host.server_reports_cluster(&adopt).unwrap();
    host.save_and_send();
    assert_eq!(voters_in_effect(&host), [id(LOCAL)]);

    host.receive_voter_list(
        PEER_B,
        ReportNumber(5),
        voter_list(cluster.id(), Index(12), [LOCAL, PEER_B, PEER_C]),
    );
    assert_eq!(
        voters_in_effect(&host),
        [id(LOCAL)],
        "a list of the old generation loses despite its higher index"
    );

    let both = [VoterRef::Id(id(LOCAL)), VoterRef::Id(id(PEER_D))];
    host.server_reports_cluster(&cluster_report(cluster.id(), Index(4), &both))
        .unwrap();
    host.save_and_send();
    assert_eq!(
        voters_in_effect(&host),
        [id(LOCAL), id(PEER_D)],
        "its own reports keep the generation"
    );

    // A peer's list does apply if it is of the new generation.
    let own_list = host.disk.own_report().unwrap().group.clone().unwrap();
    let theirs = GroupReport {
        generation: own_list.generation,
        ..voter_list(cluster.id(), Index(5), [LOCAL, PEER_D, PEER_E])
    };
    host.receive_voter_list(PEER_D, ReportNumber(1), theirs);
    assert_eq!(voters_in_effect(&host), [id(LOCAL), id(PEER_D), id(PEER_E)]);
}

/// A report with `adopt` is an operator's command to impose a voter list.
#[test]
fn operator_voter_list_is_refused_on_host_that_is_neither_founder_nor_voter() {
    const OUTSIDER: usize = 7;
    let cluster = founded_by([LOCAL, PEER_B, PEER_C]);

    // A founder accepts such a command.
    let mut host = Host::with_initial_config(config_expecting(3), &cluster);
    host.receive_voter_list(
        PEER_B,
        ReportNumber(4),
        voter_list(cluster.id(), Index(9), [LOCAL, PEER_B, PEER_C]),
    );
    let adopt = EstablishedReport {
        adopt: true,
        ..cluster_report(cluster.id(), Index(3), &[VoterRef::Id(id(LOCAL))])
    };
    assert_eq!(host.server_reports_cluster(&adopt), Ok(()));
    host.save_and_send();

    // A host that has only heard of the cluster does not.
    let mut outsider = Host::restarted(config_expecting(3), BootstrapRecord::empty(key(OUTSIDER)));
    outsider.receive(LOCAL, full_state_push(&host));
    let adopt = EstablishedReport {
        adopt: true,
        ..cluster_report(cluster.id(), Index(9), &[VoterRef::Id(id(OUTSIDER))])
    };
    assert_eq!(
        outsider.server_reports_cluster(&adopt),
        Err(ReportRefused::NotNamed(cluster.id())),
        "a node cannot make itself a voter"
    );
}

#[test]
fn concurrent_operator_voter_lists_conflict_unless_equal() {
    let cluster = founded_by([LOCAL, PEER_B, PEER_C]);
    let mut host = Host::with_initial_config(config_expecting(3), &cluster);

    // An operator's list starts a new generation. These all follow the initial generation, so they are concurrent.
    let operator_list = |voters: &[usize], index| {
        let group = voter_list(cluster.id(), index, voters.to_vec());
        GroupReport {
            generation: VoterListGeneration::default().next(&group.voters),
            ..group
        }
    };

    host.receive_voter_list(
        PEER_B,
        ReportNumber(1),
        operator_list(&[LOCAL, PEER_B], Index(4)),
    );
    host.receive_voter_list(
        PEER_C,
        ReportNumber(1),
        operator_list(&[LOCAL, PEER_B], Index(4)),
    );
    assert!(!host.warnings().contains(&"voters_differ"));

    host.receive_voter_list(
        PEER_C,
        ReportNumber(2),
        operator_list(&[LOCAL, PEER_C], Index(6)),
    );
    assert!(host.warnings().contains(&"voters_differ"));

    // The operator imposes a list at this host, which has seen both.
    let adopt = EstablishedReport {
        adopt: true,
        ..cluster_report(
            cluster.id(),
            Index(1),
            &[VoterRef::Id(id(LOCAL)), VoterRef::Id(id(PEER_B))],
        )
    };
    host.server_reports_cluster(&adopt).unwrap();
    host.save_and_send();
    assert!(
        !host.warnings().contains(&"voters_differ"),
        "the operator's new list supersedes both"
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

/// Returns a host with an empty server, which the leader must add to the cluster before it may start.
fn joiner_awaiting_admission(cluster: &InitialConfig) -> Host {
    let config = Config {
        entry: ServerJoinMethod::Admitted,
        ..config_expecting(3)
    };
    let mut host = Host::with_initial_config(config, cluster);
    host.server_reports(empty_server("a"));
    host.save_and_send();
    host
}

fn receive_admission_status(host: &mut Host, sender: usize, status: AdmissionStatus) {
    host.machine.hear_admittance(id(sender), status, host.now);
}

fn admitted_to(cluster_id: ClusterId) -> AdmissionStatus {
    admission_status(cluster_id, None)
}

/// In an admission status, the leader's agent tells a joiner that it is admitted, or why it must wait.
#[test]
fn admission_status_is_accepted_only_if_valid_and_from_a_cluster_member() {
    const NON_MEMBER: usize = 9;
    let cluster = founded_by([PEER_B, PEER_C, PEER_D]);
    let mut host = joiner_awaiting_admission(&cluster);
    assert_eq!(host.reasons(), ["not_admitted"]);
    let accepted_sender = |host: &Host| host.machine.admits();
    let voter_down = |name: &str| {
        admission_status(
            cluster.id(),
            Some(AdmissionDelay::VoterDown(name.to_owned())),
        )
    };

    for (case, sender, status) in [
        ("not a member", NON_MEMBER, admitted_to(cluster.id())),
        ("another cluster", PEER_B, admitted_to(foreign_cluster_id())),
        ("too long", PEER_B, voter_down(&"x".repeat(1_000))),
    ] {
        receive_admission_status(&mut host, sender, status);
        assert_eq!(host.reasons(), ["not_admitted"], "{case}");
        assert_eq!(accepted_sender(&host), None, "{case}");
    }

    receive_admission_status(&mut host, PEER_B, voter_down("b"));
    assert_eq!(host.reasons(), ["voter_down"]);
    assert_eq!(accepted_sender(&host), Some(id(PEER_B)));

    receive_admission_status(&mut host, PEER_C, admitted_to(cluster.id()));
    assert_eq!(host.decision(), "join");
    assert_eq!(accepted_sender(&host), Some(id(PEER_C)));
}

/// The leader has already added the joiner to the cluster (`is_listed`), so a delay no longer keeps it from starting.
#[test]
fn admission_delay_of_listed_server_is_at_most_a_warning() {
    const LEADER: usize = PEER_C;
    let cluster = founded_by([PEER_B, LEADER, PEER_D]);
    let mut host = joiner_awaiting_admission(&cluster);
    let voter_down = AdmissionDelay::VoterDown("b".to_owned());
    let other_delay = AdmissionDelay::Other("x".to_owned(), "y".to_owned());

    for (delay, expected_warnings) in [(voter_down, vec!["voter_down"]), (other_delay, vec![])] {
        let case = format!("{delay:?}");
        let status = AdmissionStatus {
            cluster_id: cluster.id(),
            is_listed: true,
            wait: Some(delay),
            members: vec![Voter::founder(1, &founder(PEER_B))],
        };

        receive_admission_status(&mut host, LEADER, status);

        assert_eq!(host.decision(), "join", "{case}");
        assert_eq!(host.warnings(), expected_warnings, "{case}");
    }

    // The listing counts only until the status expires.
    let status_lifetime = 10 * SECOND;
    host.wait(status_lifetime + SECOND);
    assert_eq!(host.reasons(), ["not_admitted"]);
}

#[test]
fn admission_status_ends_on_expiry_or_when_server_becomes_voter() {
    const LEADER: usize = PEER_C;
    let status_lifetime = 10 * SECOND;
    let cluster = founded_by([PEER_B, LEADER, PEER_D]);
    let mut host = joiner_awaiting_admission(&cluster);
    let has_admission_status = |host: &Host| host.machine.admits().is_some();

    receive_admission_status(&mut host, LEADER, admitted_to(cluster.id()));
    assert_eq!(host.decision(), "join");

    host.wait(status_lifetime + SECOND);
    assert_eq!(host.reasons(), ["not_admitted"]);

    receive_admission_status(&mut host, LEADER, admitted_to(cluster.id()));
    assert!(has_admission_status(&host));

    // The server starts, and appears in the voter list.
    host.server_reports(server_with_data("a"));
    host.receive_voter_list(
        PEER_B,
        ReportNumber(1),
        voter_list(cluster.id(), Index(1), [LOCAL, PEER_B, LEADER]),
    );
    assert_eq!(host.decision(), "resume");
    assert!(!has_admission_status(&host));
}

/// After an operator's `recover`, the decision tells the server to restart as the only voter (`recovers`). That order
/// ends when the server reports the running cluster.
#[test]
fn recovering_server_starts_alone_until_it_reports_cluster() {
    let cluster = founded_by([LOCAL, PEER_B, PEER_C]);
    let mut host = Host::with_initial_config(config_expecting(3), &cluster);
    host.server_reports(server_with_data("a"));
    host.server_reports_cluster(&cluster_report(cluster.id(), Index(4), &[]))
        .unwrap();
    host.save_and_send();
    let group = |host: &Host| host.machine.decision().group().unwrap().clone();
    assert!(!group(&host).recovers);

    host.machine.recover(cluster.id(), host.now).unwrap();
    host.save_and_send();
    assert!(group(&host).recovers);
    assert_eq!(group(&host).voters.len(), 1);
    let alone = host.disk.own_report().unwrap().group.clone().unwrap();

    host.server_reports_cluster(&cluster_report(
        cluster.id(),
        Index(5),
        &[VoterRef::Id(id(LOCAL))],
    ))
    .unwrap();
    host.save_and_send();
    assert!(!group(&host).recovers);
    let reported = host.disk.own_report().unwrap().group.clone().unwrap();
    assert_eq!(
        reported.generation, alone.generation,
        "later reports keep the generation of voter lists that the recovery started"
    );
}

#[test]
fn operator_can_recover_from_backup_data() {
    let cluster = founded_by([LOCAL, PEER_B, PEER_C]);
    let mut host = Host::with_initial_config(
        Config {
            entry: ServerJoinMethod::Admitted,
            ..config_expecting(3)
        },
        &cluster,
    );
    let data_with_counter = |number| ServerReport {
        starts: Some(number),
        once: true,
        ..server_with_data("a")
    };
    host.server_reports(data_with_counter(900));
    host.server_reports_cluster(&cluster_report(cluster.id(), Index(4), &[]))
        .unwrap();

    // The data is restored from a backup, so its start counter falls.
    host.server_reports(data_with_counter(500));
    host.save_and_send();
    assert_eq!(host.reasons(), ["server_state_old"]);

    host.machine.recover(cluster.id(), host.now).unwrap();
    host.save_and_send();
    assert_eq!(host.decision(), "resume");

    host.server_reports_cluster(&cluster_report(
        cluster.id(),
        Index(5),
        &[VoterRef::Id(id(LOCAL))],
    ))
    .unwrap();
    host.server_reports(data_with_counter(501));
    host.save_and_send();
    assert_eq!(
        host.decision(),
        "resume",
        "the recovery has discarded counter 900"
    );

    // Backups are still detected, now against counter 501.
    host.server_reports(data_with_counter(500));
    host.save_and_send();
    assert_eq!(host.reasons(), ["server_state_old"]);
}

#[test]
fn warns_if_local_voter_list_differs_from_effective_list() {
    let cluster = founded_by([LOCAL, PEER_B, PEER_C]);
    let mut host = Host::with_initial_config(config_expecting(3), &cluster);
    assert_eq!(
        host.warnings(),
        ["server_unknown"],
        "the server has not reported yet"
    );

    host.server_reports(empty_server("a"));
    let list = |cluster_id, ordinals: &[u16]| {
        let voters: Vec<_> = ordinals.iter().copied().map(VoterRef::Ordinal).collect();
        Some(cluster_report(cluster_id, Index(1), &voters))
    };

    // The effective list is the three founders, with ordinals 1 to 3. Each case is the local server's own list.
    for (case, list, warnings) in [
        (
            "a founder is missing",
            list(cluster.id(), &[1, 2]),
            vec!["members_differ"],
        ),
        ("all founders", list(cluster.id(), &[1, 2, 3]), vec![]),
        (
            "another cluster",
            list(foreign_cluster_id(), &[1, 2]),
            vec![],
        ),
    ] {
        host.machine.server_lists(list, host.now);
        assert_eq!(host.warnings(), warnings, "{case}");
    }
}

#[test]
fn removed_founder_gets_no_ordinal() {
    let cluster = founded_by([LOCAL, PEER_B, PEER_C]);
    let ordinal = |host: &Host| host.machine.decision().group().unwrap().me.ordinal;
    let mut host = Host::new(config_expecting(3));
    host.receive(PEER_C, config_push(&cluster));
    assert_eq!(ordinal(&host), Some(1));

    host.receive_voter_list(
        PEER_B,
        ReportNumber(1),
        voter_list(cluster.id(), Index(1), [PEER_B, PEER_C]),
    );
    assert_eq!(host.decision(), "join");
    assert_eq!(ordinal(&host), None);
}

#[test]
fn only_founders_have_ordinals_in_initial_config() {
    let initial_config = founded_by([PEER_B, PEER_C, PEER_D]);

    assert_eq!(
        [LOCAL, PEER_B, PEER_C, PEER_D].map(|server| initial_config.ordinal(id(server))),
        [None, Some(1), Some(2), Some(3)]
    );
}

/// `PEER_B` reports a voter list, but both servers in it report another. That refutes the list only if they have
/// `heard` of that very report and still have an older index. Otherwise they may just be lagging.
#[test]
fn list_is_refuted_only_by_voters_that_saw_it_and_report_older_one() {
    let founders = [LOCAL, PEER_B, PEER_C];
    let cluster = founded_by(founders);
    let disputed_voters = [PEER_C, PEER_D];
    let disputed_report = 2;
    let disputed_index = 90;
    let older_index = 8;
    let host_after_denials = |ReportNumber(last_heard): ReportNumber, Index(index): Index| {
        let mut host = Host::with_initial_config(config_expecting(3), &cluster);
        host.set_peer_view(view_with_peers(3));
        let disputed = voter_list(cluster.id(), Index(disputed_index), disputed_voters);
        host.receive_voter_list(PEER_B, ReportNumber(disputed_report), disputed);

        for voter in disputed_voters {
            let denial = GroupReport {
                heard: Some(ReportRef {
                    reporter: id(PEER_B),
                    number: last_heard,
                }),
                ..voter_list(cluster.id(), Index(index), founders)
            };
            host.receive_voter_list(voter, ReportNumber(1), denial);
        }
        host
    };

    let not_refuted = host_after_denials(ReportNumber(disputed_report - 1), Index(older_index));
    assert_eq!(voters_in_effect(&not_refuted), disputed_voters.map(id));
    assert!(!not_refuted.warnings().contains(&"voters_differ"));

    let refuted = host_after_denials(ReportNumber(disputed_report), Index(older_index));
    assert_eq!(voters_in_effect(&refuted), founders.map(id));
    assert!(!refuted.warnings().contains(&"voters_differ"));

    // Two different lists with the same index are a conflict instead.
    let in_conflict = host_after_denials(ReportNumber(disputed_report), Index(disputed_index));
    assert!(in_conflict.warnings().contains(&"voters_differ"));
}

/// A server has data after its first start, but no voter list has named it yet. If it adds itself to the cluster
/// (`ByItself`), it was interrupted before doing so, and must join. If it is added before it starts (`Admitted`),
/// it must have been removed, and waits.
#[test]
fn never_listed_server_with_data_joins_only_if_it_adds_itself() {
    let cluster = founded_by([LOCAL, PEER_B, PEER_C]);
    for (entry, expected) in [
        (ServerJoinMethod::ByItself, "join"),
        (ServerJoinMethod::Admitted, "wait"),
    ] {
        let mut host = Host::with_initial_config(
            Config {
                entry,
                ..config_expecting(3)
            },
            &cluster,
        );
        let list = |Index(index): Index, voters: &[usize]| {
            voter_list_push(
                PEER_B,
                ReportNumber(index),
                voter_list(cluster.id(), Index(index), voters.to_vec()),
            )
        };

        // The first start writes data, but the cluster's voter list does not include the server.
        host.server_requests_start(empty_server("a"));
        host.save_and_send();
        host.server_reports(server_with_data("a"));

        host.receive(PEER_B, list(Index(1), &[PEER_B, PEER_C]));
        assert_eq!(host.decision(), expected, "{entry:?}");
        let is_joining = |host: &Host| host.machine.server_comes(host.now);
        assert_eq!(is_joining(&host), expected == "join", "{entry:?}");

        host.receive(PEER_B, list(Index(2), &[LOCAL, PEER_B, PEER_C]));
        assert_eq!(host.decision(), "resume", "{entry:?}");

        // The server has been listed, so its absence now means that it was removed.
        host.receive(PEER_B, list(Index(3), &[PEER_B, PEER_C]));
        assert_eq!(host.reasons(), ["removed_voter"], "{entry:?}");
        assert!(!is_joining(&host), "{entry:?}");
    }
}

/// A server that was never a voter may join with data of this cluster. A removed voter with data waits, unless it is
/// admitted again.
#[test]
fn unlisted_server_with_data_joins_unless_it_was_removed() {
    let cluster = founded_by([PEER_B, PEER_C, PEER_D]);
    let list = |Index(index): Index, voters: [usize; 3]| {
        voter_list_push(
            PEER_B,
            ReportNumber(index),
            voter_list(cluster.id(), Index(index), voters),
        )
    };
    let mut host = Host::with_initial_config(config_expecting(3), &cluster);
    host.receive(PEER_B, list(Index(1), [PEER_B, PEER_C, PEER_D]));

    host.server_reports(server_with_data("a"));
    host.save_and_send();
    // The server has not said which cluster its data belongs to.
    assert_eq!(host.reasons(), ["server_holds_data"]);

    // The server now says which cluster its data belongs to.
    let identified = ServerReport {
        cluster_id: Some(cluster.id()),
        ..server_with_data("a")
    };
    host.server_reports(identified);
    host.save_and_send();
    assert_eq!(host.decision(), "join");

    // It becomes a voter, for which an empty disk means lost data.
    host.receive(PEER_B, list(Index(2), [LOCAL, PEER_B, PEER_C]));
    assert_eq!(host.decision(), "resume");

    host.server_reports(empty_server("a"));
    host.save_and_send();
    assert_eq!(host.reasons(), ["server_state_lost"]);

    // Its data is back, but it is removed from the voters. Unlike before, it may not join.
    host.server_reports(server_with_data("a"));
    host.receive(PEER_B, list(Index(3), [PEER_B, PEER_C, PEER_D]));
    assert_eq!(host.reasons(), ["removed_voter"]);

    receive_admission_status(&mut host, PEER_B, admitted_to(cluster.id()));
    host.wait(SECOND);
    assert_eq!(host.decision(), "join", "it was admitted again");
}

/// A voter's endpoints come from gossip, or else from the initial configuration. A voter without an agent has the
/// address that the server reported.
#[test]
fn voters_show_current_endpoints_and_unknown_ones_reported_address() {
    const MOVED_PEER: usize = PEER_B;
    const PEER_WITHOUT_ENDPOINTS: usize = PEER_C;

    let cluster = founded_by([LOCAL, MOVED_PEER, PEER_WITHOUT_ENDPOINTS]);
    let mut host = Host::with_initial_config(config_expecting(3), &cluster);
    let mut view = view_with_peers(2);
    let moved: Endpoints = [("raft".parse().unwrap(), "10.9.9.9:5001".to_owned())].into();
    view.nodes
        .get_mut(&id(MOVED_PEER))
        .unwrap()
        .founder
        .endpoints = moved.clone();
    view.nodes
        .get_mut(&id(PEER_WITHOUT_ENDPOINTS))
        .unwrap()
        .founder
        .endpoints
        .clear();

    host.set_peer_view(view);
    let endpoints = |host: &Host| -> Vec<Endpoints> {
        let voters = &host.machine.decision().group().unwrap().voters;
        voters.iter().map(|voter| voter.endpoints.clone()).collect()
    };
    assert_eq!(
        endpoints(&host),
        [
            founder(LOCAL).endpoints,
            moved,
            founder(PEER_WITHOUT_ENDPOINTS).endpoints
        ]
    );

    let outsider: Endpoints = [("raft".parse().unwrap(), "10.0.0.99:1".to_owned())].into();
    let by_address = VoterRef::Endpoint("raft".parse().unwrap(), "10.0.0.99:1".to_owned());
    assert_eq!(by_address.to_string(), "raft=10.0.0.99:1");
    host.server_reports_cluster(&cluster_report(
        cluster.id(),
        Index(1),
        &[VoterRef::Id(id(LOCAL)), by_address],
    ))
    .unwrap();
    host.save_and_send();
    assert_eq!(endpoints(&host), [founder(LOCAL).endpoints, outsider]);
}

#[test]
fn next_index_follows_agent_assigned_indexes_of_same_cluster() {
    let cluster = founded_by([LOCAL, PEER_B, PEER_C]);
    let mut host = Host::with_initial_config(config_expecting(3), &cluster);
    let agent_indexed_list = |cluster_id, Index(value): Index| {
        let index = ListIndex {
            is_given: false,
            value,
        };
        GroupReport {
            index,
            ..voter_list(cluster_id, Index(0), [LOCAL, PEER_B, PEER_C])
        }
    };
    let next_index = |host: &Host| {
        host.disk
            .authority()
            .next_agent_assigned_index(cluster.id())
            .value
    };

    let server_indexed_list = voter_list(cluster.id(), Index(90), [LOCAL, PEER_B, PEER_C]);
    host.receive_voter_list(PEER_B, ReportNumber(1), server_indexed_list);
    assert_eq!(next_index(&host), 1, "a server's own index is ignored");

    host.receive_voter_list(
        PEER_C,
        ReportNumber(1),
        agent_indexed_list(cluster.id(), Index(4)),
    );
    assert_eq!(next_index(&host), 5);

    host.receive_voter_list(
        PEER_D,
        ReportNumber(1),
        agent_indexed_list(foreign_cluster_id(), Index(7)),
    );
    assert_eq!(next_index(&host), 5, "another cluster's index is ignored");
}

/// An operator's voter list starts a new generation. The local agent's next report carries that generation only if the
/// list kept its server.
#[test]
fn voter_kept_by_operator_propagates_list_generation() {
    let cluster = founded_by([LOCAL, PEER_B, PEER_C]);
    let initial_generation = VoterListGeneration::default();

    for voters in [[LOCAL, PEER_B], [PEER_B, PEER_C]] {
        let mut host = Host::with_initial_config(config_expecting(3), &cluster);
        let operator_list = voter_list(cluster.id(), Index(4), voters);
        let operator_generation = initial_generation.next(&operator_list.voters);
        host.receive_voter_list(
            PEER_B,
            ReportNumber(1),
            GroupReport {
                generation: operator_generation,
                ..operator_list
            },
        );

        // Any later list from the local server makes the agent publish a report.
        host.server_reports_cluster(&cluster_report(
            cluster.id(),
            Index(5),
            &[VoterRef::Id(id(LOCAL))],
        ))
        .unwrap();
        host.save_and_send();

        let published_list = host.disk.own_report().unwrap().group.as_ref().unwrap();
        let expected = if voters.contains(&LOCAL) {
            operator_generation
        } else {
            initial_generation
        };
        assert_eq!(published_list.generation, expected, "{voters:?}");
    }
}

/// The operator adopts the cluster of restored data while two other clusters are in conflict. That is refused without
/// recording a directive, and succeeds once the conflict is resolved.
#[test]
fn refused_adoption_abandons_no_cluster() {
    let known = founded_by([LOCAL, PEER_B, PEER_C]);
    let rival = founded_in(Round(2), [PEER_D, PEER_E, PEER_F]);
    let alone = [VoterRef::Id(id(LOCAL))];
    let mut host = Host::with_initial_config(config_expecting(3), &known);
    host.server_reports_cluster(&cluster_report(known.id(), Index(1), &alone))
        .unwrap();
    host.receive(PEER_D, config_push(&rival));
    assert_eq!(host.disk.active_clusters().clusters.len(), 2);

    let data = server_with_data("etcd:b/1");
    let restored = ClusterId::of_server_data(&name(), &data.server_id).unwrap();
    let server = ServerReport {
        cluster_id: Some(restored),
        ..data
    };
    host.server_reports(server);
    let adopt = EstablishedReport {
        adopt: true,
        ..cluster_report(restored, Index(1), &alone)
    };

    let result = host
        .machine
        .established_by(&adopt, anonymous_author(), host.now);
    host.save_and_send();
    assert_eq!(host.machine.cluster().unwrap().id, known.id());
    assert!(
        host.disk.replicated_state.directives.is_empty(),
        "no directive to abandon a cluster is stored"
    );
    assert_eq!(
        result,
        Err(ReportRefused::OtherCluster {
            reported: restored,
            known: known.id()
        })
    );

    host.machine
        .resolve(known.id(), anonymous_author(), host.now)
        .unwrap();
    host.machine
        .established_by(&adopt, anonymous_author(), host.now)
        .unwrap();
    host.save_and_send();
    assert_eq!(host.machine.cluster().unwrap().id, restored);
}
