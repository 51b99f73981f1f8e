//! Tests of how the local server's reports determine its bootstrap decision.

use std::assert_matches;

use super::*;

/// The server's report about its data: one dimension of the decision table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ServerReportCase {
    NoReport,
    /// No data, with the server id that was told to bootstrap.
    Empty,
    /// No data, with a different server id.
    EmptyWithOtherId,
    Data,
}

/// The agent's record of earlier decisions and starts: one dimension of the decision table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum StartHistoryCase {
    NeverTold,
    ToldThisServer,
    ToldSeveralServers,
    Started,
}

#[test]
fn voter_of_established_cluster_resumes_and_others_join() {
    let cluster = founded_by([LOCAL, PEER_B, PEER_C]);
    let mut host = Host::with_initial_config(config_expecting(3), &cluster);
    assert_eq!(host.decision(), "bootstrap");

    // The server reports that the cluster is running, which establishes it. It lists no voters, so the founders are the
    // voters.
    host.server_reports_cluster(&cluster_report(cluster.id(), Index(0), &[]))
        .unwrap();
    assert_eq!(host.decision(), "bootstrap", "not before it is on disk");

    host.save_and_send();
    assert_eq!(host.decision(), "resume");

    // A newer list omits the local server.
    let peer_b = VoterRef::Ordinal(2);
    let voters = [peer_b, VoterRef::Id(id(PEER_F))];
    host.server_reports_cluster(&cluster_report(cluster.id(), Index(7), &voters))
        .unwrap();
    host.save_and_send();
    assert_eq!(host.decision(), "join", "it was taken out of the voters");

    host.receive_voter_list(
        PEER_C,
        ReportNumber(1),
        voter_list(cluster.id(), Index(6), [LOCAL]),
    );
    assert_eq!(host.decision(), "join", "an older list changes nothing");

    // The newest list has the local server again, identified only by its Raft address.
    let local_endpoint = VoterRef::Endpoint("raft".parse().unwrap(), "10.0.0.1:5001".to_owned());
    host.server_reports_cluster(&cluster_report(cluster.id(), Index(8), &[local_endpoint]))
        .unwrap();
    host.save_and_send();
    assert_eq!(host.decision(), "resume", "it is named by its endpoint");
}

/// The three founders have the ordinals 1 to 3.
#[test]
fn rejects_voter_list_with_unassigned_ordinal() {
    let cluster = founded_by([LOCAL, PEER_B, PEER_C]);
    let mut host = Host::with_initial_config(config_expecting(3), &cluster);

    // Listing a fourth server does not give it an ordinal.
    let voters = [VoterRef::Ordinal(2), VoterRef::Id(id(PEER_F))];
    host.server_reports_cluster(&cluster_report(cluster.id(), Index(7), &voters))
        .unwrap();
    host.save_and_send();

    let report = cluster_report(cluster.id(), Index(9), &[VoterRef::Ordinal(4)]);
    assert_eq!(
        host.server_reports_cluster(&report),
        Err(ReportRefused::NoSuchOrdinal(4))
    );
}

#[test]
fn server_that_is_not_a_founder_joins() {
    let cluster = founded_by([PEER_B, PEER_C, PEER_D]);

    let host = Host::with_initial_config(config_expecting(3), &cluster);

    assert_eq!(host.decision(), "join");
}

#[test]
fn empty_server_bootstraps_only_if_sole_recipient_and_never_started() {
    let no_server_id = None;
    let cluster = founded_by([LOCAL, PEER_B, PEER_C]);

    for established in [false, true] {
        let mut host = Host::with_initial_config(config_expecting(3), &cluster);
        if established {
            host.receive_voter_list(
                PEER_B,
                ReportNumber(1),
                voter_list(cluster.id(), Index(1), [LOCAL, PEER_B, PEER_C]),
            );
            assert_eq!(
                host.decision(),
                "resume",
                "the server has not reported its data"
            );
        }

        host.server_reports(empty_server("first"));
        assert_eq!(host.decision(), "bootstrap", "established: {established}");

        // The server asks, and the agent records it as the recipient of the bootstrap decision.
        host.server_asks_for_decision(no_server_id);
        host.save_and_send();
        assert_eq!(
            host.disk.notes.as_ref().unwrap().told,
            BootstrapRecipient::Server("first".to_owned().try_into().unwrap()),
            "established: {established}"
        );
        assert_eq!(
            host.decision(),
            "bootstrap",
            "it asks again (established: {established})"
        );

        // Another server id means that the server that was told to bootstrap has lost its disk.
        host.server_reports(empty_server("second"));
        assert_eq!(
            host.reasons(),
            ["server_state_lost"],
            "established: {established}"
        );

        // The recipient itself may still bootstrap, until it has been seen with data.
        host.server_reports(empty_server("first"));
        assert_eq!(host.decision(), "bootstrap", "established: {established}");

        host.server_reports(server_with_data("first"));
        host.save_and_send();
        assert_eq!(
            host.decision(),
            if established { "resume" } else { "bootstrap" },
            "established: {established}"
        );

        host.server_reports(empty_server("first"));
        host.save_and_send();
        assert_eq!(
            host.reasons(),
            ["server_state_lost"],
            "it has had data (established: {established})"
        );
    }
}

#[test]
fn started_server_found_empty_is_treated_as_data_loss() {
    let mut host =
        Host::with_initial_config(config_expecting(3), &founded_by([LOCAL, PEER_B, PEER_C]));
    let decision = host.server_requests_start(empty_server("first"));
    assert_matches!(decision, Decision::Bootstrap(_));
    host.save_and_send();

    let mut host = Host::restarted(config_expecting(3), host.disk.clone());
    host.server_reports(empty_server("first"));
    assert_eq!(host.reasons(), ["server_state_lost"]);

    let decision = host.server_requests_start(empty_server("first"));
    assert_matches!(decision, Decision::Wait { .. });
}

/// A delayed response that a founder is empty is ignored if it answers a request from before a restart.
#[test]
fn ignores_empty_data_response_from_before_restart() {
    let cluster = founded_by([LOCAL, PEER_B, PEER_C]);
    let mut host = Host::with_initial_config(config_expecting(3), &cluster);
    host.server_requests_start(empty_server("first"));
    host.save_and_send();

    // The started server is found empty. It may bootstrap again once the other founders have answered two rounds of
    // probes (`Look`) with "no data" (`Empty`).
    let still_empty = one_off(empty_server("first"));
    let mut responses = Vec::new();
    let mut host = Host::restarted(config_expecting(3), host.disk);
    host.pass_rollback_guard();
    host.server_reports(still_empty.clone());
    for _round in 0..2 {
        for (to, body) in host.wait(SECOND / 2) {
            if let Body::Look(probe) = body {
                let empty = Body::Empty(EmptyDataProbe {
                    holds: false,
                    ..probe
                });
                let peer = if to == id(PEER_C) { PEER_C } else { PEER_B };
                responses.push((peer, empty));
            }
        }
        for (from, empty) in responses.clone() {
            host.receive(from, empty);
        }
    }
    assert_eq!(host.decision(), "bootstrap");

    // After another restart, the same responses arrive again, once for each round.
    // As in a real restart, another random seed gives the new probes other request numbers.
    host.machine = restarted_with_other_seed(&host.disk, host.now);
    host.pass_rollback_guard();
    host.server_reports(still_empty);
    for _round in 0..2 {
        for (from, empty) in responses.clone() {
            host.receive(from, empty);
        }
    }
    assert_eq!(
        host.reasons(),
        ["server_state_lost"],
        "the responses that allowed a bootstrap before the restart no longer do"
    );
}

/// Returns the local state machine, restarted with a different random seed.
fn restarted_with_other_seed(disk: &BootstrapRecord, now: Instant) -> Agent {
    Agent::new(
        config_expecting(3),
        disk.clone(),
        now,
        StdRng::seed_from_u64(8),
    )
}

fn first_empty_data_probe(sent: &[(NodeId, Body)]) -> EmptyDataProbe {
    for (_, body) in sent {
        if let Body::Look(probe) = body {
            return *probe;
        }
    }
    panic!("no check request in {sent:?}")
}

/// A successful check that all founders are empty allows exactly one `bootstrap` response, and is then discarded.
#[test]
fn passed_empty_data_check_allows_exactly_one_bootstrap_response() {
    let no_server_id = None;
    let cluster = founded_by([LOCAL, PEER_B, PEER_C]);
    let mut host = Host::with_initial_config(config_expecting(3), &cluster);
    host.server_reports(empty_server("first"));
    let decision = host.server_asks_for_decision(no_server_id);
    assert!(matches!(decision, Decision::Bootstrap(_)), "{decision:?}");
    host.save_and_send();

    // The server that was told to bootstrap comes back empty, with a new id.
    host.server_reports(empty_server("second"));
    assert_eq!(host.reasons(), ["server_state_lost"]);

    let decision = host.server_asks_for_decision(no_server_id);
    assert!(
        matches!(decision, Decision::Wait { .. }),
        "the server waits while the check runs"
    );

    // The check takes two rounds. In each, the other founders answer that they have no data and ask for no delay.
    let mut sent = host.save_and_send();
    for _round in 0..2 {
        let probe = first_empty_data_probe(&sent);
        let no_data = Body::Empty(EmptyDataProbe {
            holds: false,
            ..probe
        });
        sent = host.receive(PEER_B, no_data.clone());
        sent.extend(host.receive(PEER_C, no_data));
        sent.extend(host.wait(SECOND / 2));
    }

    // The check has passed, so this request is answered with `bootstrap`. The decision then returns to `wait`.
    let server_id = empty_server("second").server_id;
    let decision = host.server_asks_for_decision(Some(&server_id));
    host.save_and_send();
    assert!(matches!(decision, Decision::Bootstrap(_)), "{decision:?}");
    assert_eq!(host.reasons(), ["server_state_lost"]);

    let repeated = host.server_asks_for_decision(Some(&server_id));
    assert!(matches!(repeated, Decision::Wait { .. }), "{repeated:?}");
}

#[test]
fn warns_if_server_has_not_reported_its_data() {
    let mut host =
        Host::with_initial_config(config_expecting(3), &founded_by([LOCAL, PEER_B, PEER_C]));
    assert_eq!(host.decision(), "bootstrap");
    assert_eq!(host.machine.remarks(), [Reason::ServerUnknown]);

    host.server_reports(empty_server("first"));
    assert_eq!(host.machine.remarks(), []);
}

#[test]
fn founder_with_data_keeps_bootstrapping_until_cluster_is_established() {
    let cluster = founded_by([LOCAL, PEER_B, PEER_C]);
    let mut host = Host::with_initial_config(config_expecting(3), &cluster);

    host.server_reports(server_with_data("first"));
    assert_eq!(host.decision(), "bootstrap");

    // A founder's voter list shows that the cluster is running, which establishes it.
    host.receive_voter_list(
        PEER_B,
        ReportNumber(1),
        voter_list(cluster.id(), Index(1), [LOCAL, PEER_B, PEER_C]),
    );
    assert_eq!(host.decision(), "resume");
}

#[test]
fn new_agent_with_data_of_voter_replaces_its_dead_agent() {
    const OLD_AGENT: usize = PEER_B;

    let cluster = founded_by([OLD_AGENT, PEER_C, PEER_D]);
    let mut host = Host::with_initial_config(config_expecting(3), &cluster);

    // The first founder's agent has claimed the data of server "s1".
    let holds = Some(ServerDataClaim {
        server_id: "s1".to_owned().try_into().unwrap(),
        cluster_id: cluster.id(),
        starts: None,
    });
    let report = Report {
        number: 1,
        holds,
        group: Some(voter_list(
            cluster.id(),
            Index(1),
            [OLD_AGENT, PEER_C, PEER_D],
        )),
        ..Report::default()
    };
    host.receive(OLD_AGENT, report_push(OLD_AGENT, report));

    // The local agent, which is no founder, now finds the same data on its server.
    let data = ServerReport {
        cluster_id: Some(cluster.id()),
        ..server_with_data("s1")
    };
    host.set_peer_view(view_with_peers(3));
    host.server_reports(data.clone());
    host.save_and_send();
    assert_eq!(
        host.reasons(),
        ["server_id_taken"],
        "the first agent is alive"
    );

    let mut view = view_with_peers(3);
    mark_down(&mut view, OLD_AGENT);
    host.set_peer_view(view);
    host.server_reports(data);
    host.save_and_send();

    // The local agent takes over the first founder's role, ordinal and place among the voters.
    let Decision::Resume(group) = host.machine.decision() else {
        panic!("{:?}", host.machine.decision())
    };
    assert_eq!(
        group.me,
        LocalServerRole {
            founder: true,
            voter: true,
            ordinal: Some(1)
        }
    );
    assert!(
        group.voters.iter().any(|voter| voter.id == Some(id(LOCAL))),
        "the new agent is listed: {group:?}"
    );
    assert_eq!(group.voters.len(), 3, "it is not a fourth voter");
}

/// The founder voted for a cluster of three, and now has `--bootstrap-expect 5`.
#[test]
fn founder_that_voted_bootstraps_although_its_settings_have_changed() {
    let cluster = founded_by([LOCAL, PEER_B, PEER_C]);

    // The vote is known from the founder's signature on the configuration.
    let mut signer = Host::new(config_expecting(5));
    signer.receive(
        PEER_B,
        config_push_signed_by(&cluster, [LOCAL, PEER_B, PEER_C]),
    );
    assert_eq!(signer.decision(), "bootstrap");

    // The vote is known only from the founder's own disk.
    let vote = AcceptedProposal {
        ballot: cluster.ballot(),
        terms: three_founders(),
        initial_config: cluster.clone(),
    };
    let disk = BootstrapRecord {
        accepted: Some(vote),
        ..BootstrapRecord::empty(key(LOCAL))
    };
    let mut non_signer = Host::restarted(config_expecting(5), disk);
    non_signer.receive(
        PEER_B,
        config_push_signed_by(&cluster, [PEER_B, PEER_C, PEER_D]),
    );
    assert_eq!(non_signer.decision(), "bootstrap");
}

/// The founder did not vote for the configuration. Either it was unreachable and its `--bootstrap-expect` has since
/// changed, or the signers are an attacker's identities.
#[test]
fn founder_that_did_not_vote_bootstraps_only_if_settings_match() {
    let cluster = founded_by([LOCAL, PEER_B, PEER_C]);
    let host_that_did_not_vote = |config| {
        let mut host = Host::new(config);
        host.receive(
            PEER_B,
            config_push_signed_by(&cluster, [PEER_B, PEER_C, PEER_D]),
        );
        host
    };

    assert_eq!(
        host_that_did_not_vote(config_expecting(3)).decision(),
        "bootstrap"
    );

    // With other settings it waits, until they are corrected or the operator gives up the cluster.
    for config in [
        config_expecting(1),
        config_expecting(5),
        config_without_expect(),
    ] {
        let case = format!("{:?}", config.terms);
        let mut host = host_that_did_not_vote(config);
        assert_eq!(host.reasons(), ["expect_mismatch"], "{case}");

        let corrected = Host::restarted(config_expecting(3), host.disk.clone());
        assert_eq!(corrected.decision(), "bootstrap", "{case}");

        host.machine
            .give_up(cluster.id(), anonymous_author(), host.now)
            .unwrap();
        host.save_and_send();
        assert!(host.machine.cluster().is_none(), "{case}");
    }
}

/// Checks every combination of the server's report, the agent's start history, whether the cluster is established, and
/// whether the server is a voter. An empty server that may have run before is never told to bootstrap here; only the
/// check that all founders are empty allows that.
#[test]
fn decision_table_is_correct_for_every_combination() {
    let cluster = founded_by([LOCAL, PEER_B, PEER_C]);
    for data in [
        ServerReportCase::NoReport,
        ServerReportCase::Empty,
        ServerReportCase::EmptyWithOtherId,
        ServerReportCase::Data,
    ] {
        for past in [
            StartHistoryCase::NeverTold,
            StartHistoryCase::ToldThisServer,
            StartHistoryCase::ToldSeveralServers,
            StartHistoryCase::Started,
        ] {
            for (established, voters) in [
                (false, [LOCAL, PEER_B, PEER_C]),
                (true, [LOCAL, PEER_B, PEER_C]),
                (true, [PEER_B, PEER_C, PEER_D]),
            ] {
                // The agent restarts with this history of what it has told its server, whose id is "it".
                let mut host = Host::with_initial_config(config_expecting(3), &cluster);
                let mut disk = host.disk.clone();
                let mut history = StartHistory::new(cluster.id());
                match past {
                    StartHistoryCase::NeverTold => {}
                    StartHistoryCase::ToldThisServer => {
                        history.told =
                            BootstrapRecipient::Server("it".to_owned().try_into().unwrap())
                    }
                    StartHistoryCase::ToldSeveralServers => {
                        history.told = BootstrapRecipient::Anybody
                    }
                    StartHistoryCase::Started => history.begun = true,
                }
                disk.notes = Some(history);
                host = Host::restarted(config_expecting(3), disk);
                host.pass_rollback_guard();
                if established {
                    host.receive_voter_list(
                        PEER_B,
                        ReportNumber(1),
                        voter_list(cluster.id(), Index(1), voters),
                    );
                }

                match data {
                    ServerReportCase::NoReport => {}
                    ServerReportCase::Empty => host.server_reports(empty_server("it")),
                    ServerReportCase::EmptyWithOtherId => {
                        host.server_reports(empty_server("other"))
                    }
                    ServerReportCase::Data => host.server_reports(server_with_data("it")),
                }
                host.save_and_send();

                // A server that was told to bootstrap may have run, unless that same server is still empty.
                let is_told_but_still_empty =
                    past == StartHistoryCase::ToldThisServer && data == ServerReportCase::Empty;
                let has_never_run = past == StartHistoryCase::NeverTold || is_told_but_still_empty;
                let is_empty = matches!(
                    data,
                    ServerReportCase::Empty | ServerReportCase::EmptyWithOtherId
                );
                let is_voter = voters.contains(&LOCAL);
                let expected = if !is_voter && data == ServerReportCase::Data {
                    "removed_voter"
                } else if !is_voter {
                    "join"
                } else if is_empty && !has_never_run {
                    "server_state_lost"
                } else if established && !is_empty {
                    "resume"
                } else {
                    "bootstrap"
                };

                let decision_or_reason_to_wait = match host.decision() {
                    "wait" => host.reasons()[0],
                    decision => decision,
                };
                assert_eq!(
                    decision_or_reason_to_wait, expected,
                    "{data:?}, {past:?}, established: {established}, {voters:?}"
                );
            }
        }
    }
}

/// Returns why a new host still waits after two seconds with this view of its peers.
fn reasons_to_wait(config: Config, peer_view: PeerView) -> Vec<&'static str> {
    let mut host = Host::new(config);
    host.set_peer_view(peer_view);
    host.wait(2 * SECOND);
    host.reasons()
}

#[test]
fn waits_without_bootstrap_expect() {
    assert_eq!(
        reasons_to_wait(config_without_expect(), view_with_peers(2)),
        ["expect_not_set"]
    );
}

/// The local server counts too, so there is one more server than there are peers.
#[test]
fn waits_with_too_few_or_too_many_servers() {
    assert_eq!(
        reasons_to_wait(config_expecting(3), view_with_peers(1)),
        ["too_few_servers"]
    );
    assert_eq!(
        reasons_to_wait(config_expecting(3), view_with_peers(SERVER_LIMIT)),
        ["too_many_servers"]
    );

    // Three servers are out of contact, and could form a cluster of their own.
    assert_eq!(
        reasons_to_wait(
            config_expecting(3),
            PeerView {
                counted: electorate_of(6),
                ..view_with_peers(2)
            }
        ),
        ["too_many_servers"]
    );
}

#[test]
fn host_without_peers_says_whether_it_has_seeds() {
    assert_eq!(
        reasons_to_wait(
            config_expecting(3),
            PeerView {
                seeds: 2,
                ..view_with_peers(0)
            }
        ),
        ["too_few_servers", "alone"]
    );
    assert_eq!(
        reasons_to_wait(
            config_expecting(3),
            PeerView {
                seeds: 0,
                ..view_with_peers(0)
            }
        ),
        ["too_few_servers", "no_seeds"]
    );
}

#[test]
fn observer_and_join_only_server_wait_despite_enough_peers() {
    assert_eq!(
        reasons_to_wait(
            Config {
                role: Role::Observer,
                ..config_expecting(3)
            },
            view_with_peers(2)
        ),
        ["observer"]
    );
    let join_only = Config {
        admission: BootstrapPolicy::JoinOnly,
        ..config_expecting(3)
    };
    assert_eq!(
        reasons_to_wait(join_only, view_with_peers(2)),
        ["join_only"]
    );
}

#[test]
fn waits_if_a_peer_expects_another_number_of_servers() {
    let mut view = view_with_peers(3);
    view.nodes.get_mut(&id(PEER_D)).unwrap().expect = Some(5);
    assert_eq!(
        reasons_to_wait(config_expecting(3), view),
        ["expect_mismatch"]
    );
}

#[test]
fn peer_known_only_through_others_does_not_count_as_expected_server() {
    let mut view = view_with_peers(2);
    view.nodes.get_mut(&id(PEER_C)).unwrap().contact = Contact::Reported;
    assert_eq!(
        reasons_to_wait(config_expecting(3), view),
        ["too_few_servers"],
        "indirect contact is not enough"
    );
}

#[test]
fn waits_to_learn_cluster_that_a_peer_advertises() {
    let mut view = view_with_peers(3);
    view.nodes.get_mut(&id(PEER_C)).unwrap().cluster_id = Some([1; 16].into());
    assert_eq!(reasons_to_wait(config_expecting(3), view), ["learning"]);
}

#[test]
fn server_omitted_from_named_founders_waits() {
    let named: BTreeSet<NodeId> = [id(PEER_B), id(PEER_C), id(PEER_D)].into();
    let expectation = FounderExpectation::Named(named.try_into().unwrap());
    let config = || Config {
        terms: Some(expectation.clone()),
        ..config_expecting(3)
    };

    let peers_with_same_list = view_with_named_founders(3, &expectation);
    assert_eq!(
        reasons_to_wait(config(), peers_with_same_list),
        ["not_named"]
    );

    // Peers with other settings do not count as founders.
    let peers_without_list = view_with_peers(3);
    assert_eq!(
        reasons_to_wait(config(), peers_without_list),
        ["not_named", "too_few_servers", "expect_mismatch"]
    );
}

#[test]
fn server_with_data_of_unknown_cluster_waits() {
    let mut host = Host::new(config_expecting(3));

    host.server_reports(server_with_data("old"));
    host.set_peer_view(view_with_peers(2));

    assert_eq!(host.reasons(), ["server_holds_data"]);
}

/// A launcher retries its start request, with the same start counter, if the response was lost. No server was started,
/// so its empty disk is not data loss.
#[test]
fn retried_start_request_is_not_treated_as_data_loss() {
    let cluster = founded_by([LOCAL, PEER_B, PEER_C]);
    let mut host = Host::with_initial_config(config_expecting(3), &cluster);
    let request = ServerReport {
        starts: Some(7),
        ..one_off(empty_server("s1"))
    };
    let restart_in_running_cluster = |host: Host| {
        let mut host = Host::restarted(config_expecting(3), host.disk);
        let voters = voter_list(cluster.id(), Index(1), [LOCAL, PEER_B, PEER_C]);
        host.receive_voter_list(PEER_B, ReportNumber(1), voters);
        host
    };

    for attempt in ["first request", "retry"] {
        let decision = host.server_requests_start(request.clone());
        assert!(
            matches!(decision, Decision::Bootstrap(_)),
            "{attempt}: {decision:?}"
        );
        host.save_and_send();
    }

    host = restart_in_running_cluster(host);
    for attempt in ["retry after the restart", "further retry"] {
        let decision = host.server_requests_start(request.clone());
        assert!(
            matches!(decision, Decision::Bootstrap(_)),
            "{attempt}: {decision:?}"
        );
        host.save_and_send();
    }

    // In contrast, a report that requests no start is not a retry.
    host = restart_in_running_cluster(host);
    host.server_reports(request.clone());
    host.save_and_send();
    assert_eq!(host.reasons(), ["server_state_lost"]);

    // Nor is a request with the next counter.
    let next_start = ServerReport {
        starts: Some(8),
        ..request
    };
    let decision = host.server_requests_start(next_start);
    assert!(matches!(decision, Decision::Wait { .. }), "{decision:?}");
}

#[test]
fn lower_start_counter_is_detected_as_restored_backup() {
    let cluster = founded_by([LOCAL, PEER_B, PEER_C]);
    let mut host = Host::with_initial_config(config_expecting(3), &cluster);
    let with_counter = |number| ServerReport {
        starts: Some(number),
        once: true,
        ..server_with_data("s1")
    };

    // The server starts empty with counter 7, writes data and establishes the cluster.
    host.server_requests_start(ServerReport {
        has_state: false,
        ..with_counter(7)
    });
    host.server_reports(with_counter(7));
    host.server_reports_cluster(&cluster_report(cluster.id(), Index(1), &[]))
        .unwrap();
    host.save_and_send();
    assert_eq!(host.decision(), "resume");

    // Its data is replaced by a backup from an earlier start.
    host.server_reports(with_counter(6));
    host.save_and_send();
    assert_eq!(host.reasons(), ["server_state_old"]);
    assert_eq!(
        host.disk.own_data_claim().unwrap().starts,
        Some(7),
        "the lower counter is not published"
    );

    let mut restarted = Host::restarted(config_expecting(3), host.disk.clone());
    restarted.server_reports(with_counter(6));
    restarted.save_and_send();
    assert_eq!(
        restarted.reasons(),
        ["server_state_old"],
        "counter 7 survives the restart"
    );

    // A peer confirms the agent's own state, which a restarted voter needs before it can resume.
    restarted.pass_rollback_guard();
    let without_counter = one_off(server_with_data("s1"));
    restarted.server_reports(without_counter);
    restarted.save_and_send();
    assert_eq!(
        restarted.decision(),
        "resume",
        "without a counter, a backup is undetectable"
    );

    restarted.server_reports(with_counter(8));
    restarted.save_and_send();
    assert_eq!(restarted.decision(), "resume");
}

/// The restored agent has no record of the later start, but a peer still has the report that announced it.
#[test]
fn peer_reveals_that_agent_and_server_were_both_restored_from_backup() {
    let cluster = founded_by([LOCAL, PEER_B, PEER_C]);
    let with_counter = |number| ServerReport {
        starts: Some(number),
        ..one_off(server_with_data("s1"))
    };
    let mut before_restore = Host::with_initial_config(config_expecting(3), &cluster);
    before_restore.server_requests_start(with_counter(7));
    before_restore
        .server_reports_cluster(&cluster_report(cluster.id(), Index(1), &[]))
        .unwrap();
    before_restore.server_requests_start(with_counter(8));
    before_restore.save_and_send();
    assert_eq!(
        before_restore.disk.own_data_claim().unwrap().starts,
        Some(8)
    );

    let mut restored = Host::with_initial_config(config_expecting(3), &cluster);
    restored.server_reports(with_counter(6));
    restored.save_and_send();
    assert_eq!(restored.decision(), "bootstrap");

    let state_with_higher_counter = full_state_push(&before_restore);
    restored.receive(PEER_B, state_with_higher_counter);
    assert_eq!(restored.reasons(), ["server_state_old"]);
}

/// A one-off report comes from a launcher. `server_comes` is true while that launcher is waiting to start an empty
/// server.
#[test]
fn one_off_empty_report_marks_server_as_waiting_until_timeout() {
    let mut host = Host::new(config_expecting(3));

    host.server_reports(empty_server("a"));
    assert!(
        !host.machine.server_comes(host.now),
        "a heartbeat does not mean that it is waiting"
    );

    host.server_reports(one_off(empty_server("a")));
    let expiry = host.now + local_server::all_founders_empty_check::SERVER_WAITING_TTL;
    assert!(host.machine.server_comes(expiry - Duration::from_millis(1)));
    assert!(!host.machine.server_comes(expiry));

    host.server_reports(one_off(server_with_data("a")));
    assert!(!host.machine.server_comes(host.now));
}

/// Returns a founder whose launcher is waiting to start an empty server.
fn empty_founder_about_to_bootstrap(cluster: &InitialConfig) -> Host {
    let mut host = Host::with_initial_config(config_expecting(3), cluster);
    host.server_reports(one_off(empty_server("a")));
    host.save_and_send();
    host
}

/// A peer asks (`Look`) whether the local server is empty (`Empty`). A founder that sets `holds`, in a question or an
/// answer, makes the host delay its server's start, so that the server stays empty during that founder's check.
#[test]
fn responds_to_empty_data_check_and_delays_local_start() {
    const FOUNDER: usize = PEER_B;
    const NON_FOUNDER: usize = PEER_F;
    let cluster = founded_by([LOCAL, FOUNDER, PEER_C]);
    let with_hold = EmptyDataProbe {
        cluster_id: cluster.id(),
        number: 7,
        holds: true,
    };
    let without_hold = EmptyDataProbe {
        holds: false,
        ..with_hold
    };

    for (sender, probe, expected_decision) in [
        (FOUNDER, with_hold, "wait"),
        (FOUNDER, without_hold, "bootstrap"),
        (NON_FOUNDER, with_hold, "bootstrap"),
    ] {
        let case = format!("{probe:?} from {sender}");

        let mut asked = empty_founder_about_to_bootstrap(&cluster);
        let sent = asked.receive(sender, Body::Look(probe));
        let (_, Body::Empty(answer)) = &sent[0] else {
            panic!("{case}: {sent:?}")
        };
        assert!(!answer.holds, "the host runs no check of its own: {case}");
        assert_eq!(asked.decision(), expected_decision, "{case}");

        let mut answered = empty_founder_about_to_bootstrap(&cluster);
        answered.receive(sender, Body::Empty(probe));
        assert_eq!(answered.decision(), expected_decision, "{case}");
    }
}

/// `Look` asks whether a founder is empty, `Empty` confirms it and `NotEmpty` does not. In each, `holds` asks the
/// recipient to delay its server's start.
#[test]
fn empty_data_check_of_another_cluster_is_denied_and_delays_nothing() {
    let cluster = founded_by([LOCAL, PEER_B, PEER_C]);
    let foreign_probe = EmptyDataProbe {
        cluster_id: foreign_cluster_id(),
        number: 7,
        holds: true,
    };

    let mut asked = empty_founder_about_to_bootstrap(&cluster);
    let sent = asked.receive(PEER_B, Body::Look(foreign_probe));
    let (_, Body::NotEmpty(answer)) = &sent[0] else {
        panic!("{sent:?}")
    };
    assert!(!answer.holds, "the host runs no check of its own");
    assert_eq!(asked.decision(), "bootstrap");

    let mut answered = empty_founder_about_to_bootstrap(&cluster);
    answered.receive(PEER_B, Body::Empty(foreign_probe));
    assert_eq!(answered.decision(), "bootstrap");
}

/// A founder asks (`Look`) whether the others are empty, in order to bootstrap again. A voter list shows that the
/// cluster has run, so even an empty host then denies it (`NotEmpty`).
#[test]
fn empty_data_check_is_denied_once_cluster_is_established() {
    let cluster = founded_by([LOCAL, PEER_B, PEER_C]);
    let mut host = empty_founder_about_to_bootstrap(&cluster);
    let voters = voter_list(cluster.id(), Index(1), [LOCAL, PEER_B, PEER_C]);
    host.receive_voter_list(PEER_B, ReportNumber(1), voters);

    let probe = EmptyDataProbe {
        cluster_id: cluster.id(),
        number: 7,
        holds: true,
    };
    let sent = host.receive(PEER_B, Body::Look(probe));

    let (_, Body::NotEmpty(answer)) = &sent[0] else {
        panic!("{sent:?}")
    };
    assert!(
        !answer.holds,
        "the host does not ask the peer to delay its start"
    );
}

#[test]
fn server_report_is_broadcast_immediately() {
    let cluster = founded_by([LOCAL, PEER_B, PEER_C]);
    let mut host = Host::with_initial_config(config_expecting(3), &cluster);
    host.set_peer_view(view_with_peers(2));

    // Drain the messages that the new peers cause. No time passes after this, so no timer can send the report.
    host.wait(2 * SECOND);

    host.server_reports_cluster(&cluster_report(cluster.id(), Index(1), &[]))
        .unwrap();
    let recipients: BTreeSet<NodeId> = host
        .save_and_send()
        .into_iter()
        .filter(|(_, body)| *body == full_state_push(&host))
        .map(|(to, _)| to)
        .collect();

    assert_eq!(recipients, [id(PEER_B), id(PEER_C)].into());
}

/// The other founders would look for the server at the endpoint in the initial configuration.
#[test]
fn founder_with_changed_endpoints_does_not_bootstrap() {
    let no_zone = None;
    let cluster = founded_by([LOCAL, PEER_B, PEER_C]);
    let mut host = Host::with_initial_config(config_expecting(3), &cluster);
    host.server_reports(empty_server("a"));
    host.save_and_send();
    assert_eq!(host.decision(), "bootstrap");

    host.machine.announce(
        [("raft".parse().unwrap(), "10.9.9.9:5001".to_owned())].into(),
        no_zone,
    );
    host.set_peer_view(view_with_peers(2));
    assert_eq!(host.reasons(), ["founder_moved"]);
}

#[test]
fn server_maps_to_live_agent_that_reports_its_data() {
    let no_server_id = None;
    let cluster = founded_by([LOCAL, PEER_B, PEER_C]);
    let holds = |server_id: &str, cluster_id| ServerDataClaim {
        server_id: server_id.to_owned().try_into().unwrap(),
        cluster_id,
        starts: Some(5),
    };
    let mut host = Host::with_initial_config(config_expecting(3), &cluster);

    // Handing out the bootstrap decision commits the host to this cluster, even when it hears of another.
    host.server_asks_for_decision(no_server_id);
    host.save_and_send();

    // Two agents claim the data of server "a". Server "b" belongs to another cluster.
    for (reporter, holding) in [
        (PEER_B, holds("a", cluster.id())),
        (PEER_C, holds("a", cluster.id())),
        (PEER_D, holds("b", foreign_cluster_id())),
    ] {
        host.receive(
            reporter,
            report_push(
                reporter,
                Report {
                    number: 1,
                    holds: Some(holding),
                    ..Report::default()
                },
            ),
        );
    }

    let agent_by_server = |host: &Host| -> Vec<(String, NodeId)> {
        host.machine
            .holders()
            .iter()
            .map(|(server, agent)| (server.to_string(), *agent))
            .collect()
    };

    // While both claimants are alive, the lower id wins.
    assert!(id(PEER_B) < id(PEER_C));
    host.set_peer_view(view_with_peers(3));
    assert_eq!(agent_by_server(&host), [("a".to_owned(), id(PEER_B))]);

    let mut view = view_with_peers(3);
    mark_down(&mut view, PEER_B);
    host.set_peer_view(view);
    assert_eq!(agent_by_server(&host), [("a".to_owned(), id(PEER_C))]);

    // Both claimants retire their ids, which another peer relays.
    host.receive(PEER_F, retirement_push(retired_ids([PEER_B, PEER_C])));
    assert!(agent_by_server(&host).is_empty());
}

#[test]
fn start_counter_is_found_only_under_its_own_server_and_cluster() {
    let cluster = founded_by([LOCAL, PEER_B, PEER_C]);
    let mut host = Host::with_initial_config(config_expecting(3), &cluster);
    let server = |text: &str| ServerId::try_from(text.to_owned()).unwrap();

    for (reporter, server_id, cluster_id) in [
        (PEER_B, server("a"), cluster.id()),
        (PEER_C, server("a"), cluster.id()),
        (PEER_D, server("b"), foreign_cluster_id()),
    ] {
        let claim = ServerDataClaim {
            server_id,
            cluster_id,
            starts: Some(5),
        };
        let report = Report {
            number: 1,
            holds: Some(claim),
            ..Report::default()
        };
        host.receive(reporter, report_push(reporter, report));
    }

    let authority = host.disk.authority();
    let start_counter = |text: &str| authority.highest_progress(&server(text), cluster.id());
    assert_eq!(start_counter("a"), Some(5));
    assert_eq!(start_counter("b"), None, "another cluster");
    assert_eq!(start_counter("c"), None, "an unknown server");
}

/// A founder's member number is its position among the founders, counted from one.
#[test]
fn start_history_records_member_number() {
    let cluster = founded_by([LOCAL, PEER_B, PEER_C]);

    for (server, number) in [(LOCAL, 1), (PEER_C, 3)] {
        let mut host =
            Host::restarted(fixture::config(server), BootstrapRecord::empty(key(server)));
        host.receive(PEER_B, config_push(&cluster));

        host.server_reports(server_with_data("a"));
        host.save_and_send();

        let history = host.disk.notes.as_ref().unwrap();
        assert_eq!(history.number, Some(number), "server {server}");
    }
}

/// Data can reappear after a restore from backup or a late disk mount. It is then reported again, as before.
#[test]
fn reappearing_data_is_reported_again() {
    let cluster = founded_by([LOCAL, PEER_B, PEER_C]);
    let mut host = Host::with_initial_config(config_expecting(3), &cluster);
    let data = ServerReport {
        cluster_id: Some(cluster.id()),
        starts: Some(5),
        ..server_with_data("s1")
    };

    for (step, server, claims_data) in [
        ("present", data.clone(), true),
        ("missing", empty_server("s2"), false),
        ("back", data, true),
    ] {
        host.server_reports(server);
        host.save_and_send();
        assert_eq!(
            host.disk.own_report().unwrap().holds.is_some(),
            claims_data,
            "the data is {step}"
        );
    }
}

#[test]
fn server_data_is_not_published_during_fault() {
    let cluster = founded_by([LOCAL, PEER_B, PEER_C]);
    let mut healthy = Host::with_initial_config(config_expecting(3), &cluster);
    let mut faulty = Host::with_initial_config(config_expecting(3), &cluster);
    faulty.machine.handle_fault(
        Reason::Fault {
            why: "disk full".to_owned(),
        },
        faulty.now,
    );

    let data = ServerReport {
        cluster_id: Some(cluster.id()),
        ..server_with_data("s1")
    };
    healthy.server_reports(data.clone());
    faulty.server_reports(data);

    let publishes_data = |host: &Host| host.machine.paxos.record().own_data_claim().is_some();
    assert!(publishes_data(&healthy));
    assert!(!publishes_data(&faulty));
}
