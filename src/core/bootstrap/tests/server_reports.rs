//! Tests of how the local server's reports determine its bootstrap decision.

use super::*;

/// The server's report about its data: one dimension of the decision table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ServerReportCase {
    Nothing,
    /// No data, with the server id that was told to bootstrap.
    Empty,
    /// No data, with a different server id.
    EmptyWithOtherId,
    Data,
}

/// The agent's record of earlier decisions and starts: one dimension of the decision table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum StartHistoryCase {
    Nothing,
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

    // A newer list omits the local server, which has ordinal 1 and the endpoint 10.0.0.1:5001.
    let voters = [VoterRef::Ordinal(2), VoterRef::Id(id(PEER_F))];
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

    let endpoint = VoterRef::Endpoint("raft".parse().unwrap(), "10.0.0.1:5001".to_owned());
    host.server_reports_cluster(&cluster_report(cluster.id(), Index(8), &[endpoint]))
        .unwrap();
    host.save_and_send();
    assert_eq!(host.decision(), "resume", "it is named by its endpoint");

    // Only the ordinals 1 to 3 have been assigned.
    assert_eq!(
        host.server_reports_cluster(&cluster_report(
            cluster.id(),
            Index(9),
            &[VoterRef::Ordinal(4)]
        )),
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
    assert!(matches!(decision, Decision::Bootstrap(_)));
    host.save_and_send();

    let mut host = Host::restarted(config_expecting(3), host.disk.clone());
    host.server_reports(empty_server("first"));
    assert_eq!(host.reasons(), ["server_state_lost"]);

    let decision = host.server_requests_start(empty_server("first"));
    assert!(matches!(decision, Decision::Wait { .. }));
}

/// A delayed response that a founder is empty is ignored if it answers a request from before a restart.
#[test]
fn ignores_empty_data_response_from_before_restart() {
    let cluster = founded_by([LOCAL, PEER_B, PEER_C]);
    let mut host = Host::with_initial_config(config_expecting(3), &cluster);
    host.server_requests_start(empty_server("first"));
    host.save_and_send();

    // The started server is found empty. It may bootstrap again once the other founders have answered two rounds of
    // probes (`Look`) with "no data" (`Blank`).
    let still_empty = one_off(empty_server("first"));
    let mut responses = Vec::new();
    let mut host = Host::restarted(config_expecting(3), host.disk);
    host.pass_rollback_guard();
    host.server_reports(still_empty.clone());
    for _round in 0..2 {
        for (to, body) in host.wait(SECOND / 2) {
            if let Body::Look(probe) = body {
                let blank = Body::Blank(EmptyDataProbe {
                    holds: false,
                    ..probe
                });
                let peer = if to == id(PEER_C) { PEER_C } else { PEER_B };
                responses.push((peer, blank));
            }
        }
        for (from, blank) in responses.clone() {
            host.receive(from, blank);
        }
    }
    assert_eq!(host.decision(), "bootstrap");

    // After another restart, the same responses arrive again, once for each round.
    let mut host = Host {
        // Like a real restart, another random seed gives the new check other request numbers.
        machine: restarted_with_other_seed(&host.disk, host.now),
        ..host
    };
    host.pass_rollback_guard();
    host.server_reports(still_empty);
    for (from, blank) in responses.clone().into_iter().chain(responses) {
        host.receive(from, blank);
    }
    assert_eq!(
        host.reasons(),
        ["server_state_lost"],
        "the responses that allowed a bootstrap before the restart no longer do"
    );
}

/// Returns the local state machine, restarted with a different random seed.
fn restarted_with_other_seed(disk: &BootstrapRecord, now: Instant) -> Bootstrap {
    Bootstrap::new(
        config_expecting(3),
        disk.clone(),
        now,
        StdRng::seed_from_u64(8),
    )
}

/// A successful check that all founders are empty allows exactly one `bootstrap` response, and is then discarded.
#[test]
fn passed_empty_data_check_allows_exactly_one_bootstrap_response() {
    let no_server_id = None;
    let cluster = founded_by([LOCAL, PEER_B, PEER_C]);
    let mut host = Host::with_initial_config(config_expecting(3), &cluster);
    host.server_reports(empty_server("first"));
    host.server_asks_for_decision(no_server_id);
    host.save_and_send();

    // The server that was told to bootstrap comes back empty, with a new id.
    host.server_reports(empty_server("second"));
    assert_eq!(host.reasons(), ["server_state_lost"]);

    let decision = host.server_asks_for_decision(no_server_id);
    assert!(
        matches!(decision, Decision::Wait { .. }),
        "the server waits while the check runs"
    );

    // The other founders answer two rounds of probes (`Look`) with "no data" (`Blank`).
    let mut sent = host.save_and_send();
    for _round in 0..2 {
        let as_probe = |(_, body): &(NodeId, Body)| {
            if let Body::Look(probe) = body {
                Some(*probe)
            } else {
                None
            }
        };
        let probe = sent
            .iter()
            .find_map(as_probe)
            .unwrap_or_else(|| panic!("no check request in {sent:?}"));
        let blank = Body::Blank(EmptyDataProbe {
            holds: false,
            ..probe
        });
        sent = host.receive(PEER_B, blank.clone());
        sent.extend(host.receive(PEER_C, blank));
        sent.extend(host.wait(SECOND / 2));
    }

    // The check has passed, so this request is answered with `bootstrap`. The decision then returns to `wait`.
    let server_id = empty_server("second").server_id;
    let decision = host.server_asks_for_decision(Some(&server_id));
    host.save_and_send();
    assert!(matches!(decision, Decision::Bootstrap(_)), "{decision:?}");
    assert_eq!(
        host.reasons(),
        ["server_state_lost"],
        "a second request would be told to wait for a new check"
    );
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

    // In contrast, a founder that did vote bootstraps even though it now expects five servers.
    assert_eq!(
        Host::with_initial_config(config_expecting(5), &cluster).decision(),
        "bootstrap",
        "its own signature is in the certificate"
    );

    let expectation = three_founders();
    let accepted = Some(AcceptedProposal {
        ballot: cluster.ballot(),
        terms: expectation,
        founding: cluster.clone(),
    });
    let mut voted = Host::restarted(
        config_expecting(5),
        BootstrapRecord {
            accepted,
            ..BootstrapRecord::blank(key(LOCAL))
        },
    );
    voted.receive(
        PEER_B,
        config_push_signed_by(&cluster, [PEER_B, PEER_C, PEER_D]),
    );
    assert_eq!(
        voted.decision(),
        "bootstrap",
        "it accepted, although the certificate omits it"
    );

    // With other settings it waits, until they are corrected or the operator gives up the cluster.
    for config in [
        config_expecting(1),
        config_expecting(5),
        Config {
            terms: None,
            ..config_expecting(3)
        },
    ] {
        let case = format!("{:?}", config.terms);
        let mut host = host_that_did_not_vote(config);
        assert_eq!(host.reasons(), ["expect_mismatch"], "{case}");

        // The fixture's settings expect three servers, which matches the cluster.
        assert_eq!(
            Host::restarted(fixture::config(LOCAL), host.disk.clone()).decision(),
            "bootstrap",
            "{case}"
        );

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
        ServerReportCase::Nothing,
        ServerReportCase::Empty,
        ServerReportCase::EmptyWithOtherId,
        ServerReportCase::Data,
    ] {
        for past in [
            StartHistoryCase::Nothing,
            StartHistoryCase::ToldThisServer,
            StartHistoryCase::ToldSeveralServers,
            StartHistoryCase::Started,
        ] {
            for (established, voters) in [
                (false, [LOCAL, PEER_B, PEER_C]),
                (true, [LOCAL, PEER_B, PEER_C]),
                (true, [PEER_B, PEER_C, PEER_D]),
            ] {
                let mut host = Host::with_initial_config(config_expecting(3), &cluster);
                let mut disk = host.disk.clone();
                let mut history = StartHistory::new(cluster.id());
                match past {
                    StartHistoryCase::Nothing => {}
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
                    ServerReportCase::Nothing => {}
                    ServerReportCase::Empty => host.server_reports(empty_server("it")),
                    ServerReportCase::EmptyWithOtherId => {
                        host.server_reports(empty_server("other"))
                    }
                    ServerReportCase::Data => host.server_reports(server_with_data("it")),
                }
                host.save_and_send();

                let has_never_run = match (data, past) {
                    (_, StartHistoryCase::Nothing) => true,
                    (ServerReportCase::Empty, StartHistoryCase::ToldThisServer) => true,
                    (
                        _,
                        StartHistoryCase::ToldThisServer
                        | StartHistoryCase::ToldSeveralServers
                        | StartHistoryCase::Started,
                    ) => false,
                };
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

                let told = match host.decision() {
                    "wait" => host.reasons()[0],
                    decision => decision,
                };
                assert_eq!(
                    told, expected,
                    "{data:?}, {past:?}, established: {established}, {voters:?}"
                );
            }
        }
    }
}

#[test]
fn reports_each_reason_to_wait() {
    let reasons = |config: Config, peer_view: PeerView| {
        let mut host = Host::new(config);
        host.set_peer_view(peer_view);
        host.wait(2 * SECOND);
        host.reasons()
    };

    assert_eq!(
        reasons(config_without_expect(), view_with_peers(2)),
        ["expect_not_set"]
    );
    assert_eq!(
        reasons(config_expecting(3), view_with_peers(1)),
        ["too_few_servers"]
    );
    assert_eq!(
        reasons(config_expecting(3), view_with_peers(SERVER_LIMIT)),
        ["too_many_servers"]
    );

    // Three servers are out of contact, and could form a cluster of their own.
    assert_eq!(
        reasons(
            config_expecting(3),
            PeerView {
                counted: electorate_of(6),
                ..view_with_peers(2)
            }
        ),
        ["too_many_servers"]
    );

    assert_eq!(
        reasons(
            config_expecting(3),
            PeerView {
                seeds: 2,
                ..view_with_peers(0)
            }
        ),
        ["too_few_servers", "alone"]
    );
    assert_eq!(
        reasons(
            config_expecting(3),
            PeerView {
                seeds: 0,
                ..view_with_peers(0)
            }
        ),
        ["too_few_servers", "no_seeds"]
    );

    assert_eq!(
        reasons(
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
    assert_eq!(reasons(join_only, view_with_peers(2)), ["join_only"]);

    let mut view = view_with_peers(3);
    view.nodes.get_mut(&id(PEER_D)).unwrap().expect = Some(5);
    assert_eq!(reasons(config_expecting(3), view), ["expect_mismatch"]);

    let mut view = view_with_peers(2);
    view.nodes.get_mut(&id(PEER_C)).unwrap().contact = Contact::Reported;
    assert_eq!(
        reasons(config_expecting(3), view),
        ["too_few_servers"],
        "indirect contact is not enough"
    );

    // A peer advertises a cluster that the host has not learnt yet.
    let mut view = view_with_peers(3);
    view.nodes.get_mut(&id(PEER_C)).unwrap().cluster_id = Some([1; 16].into());
    assert_eq!(reasons(config_expecting(3), view), ["learning"]);

    // `--founders` omits the local server. The peers first have the same list, and then none.
    let named: BTreeSet<NodeId> = [id(PEER_B), id(PEER_C), id(PEER_D)].into();
    let expectation = FounderExpectation::Named(named.try_into().unwrap());
    let view = view_with_named_founders(3, &expectation);
    assert_eq!(
        reasons(
            Config {
                terms: Some(expectation.clone()),
                ..config_expecting(3)
            },
            view
        ),
        ["not_named"]
    );
    let differ = reasons(
        Config {
            terms: Some(expectation),
            ..config_expecting(3)
        },
        view_with_peers(3),
    );
    assert_eq!(differ, ["not_named", "too_few_servers", "expect_mismatch"]);
}

#[test]
fn server_with_data_of_unknown_cluster_waits() {
    let mut host = Host::new(config_expecting(3));

    host.server_reports(server_with_data("old"));
    host.set_peer_view(view_with_peers(2));

    assert_eq!(host.reasons(), ["server_holds_data"]);
}

/// A start report is retried if the response was lost or the agent exited before responding. No server was started, so
/// this is not data loss.
#[test]
fn retried_start_request_is_not_treated_as_data_loss() {
    let cluster = founded_by([LOCAL, PEER_B, PEER_C]);
    let mut host = Host::with_initial_config(config_expecting(3), &cluster);
    let empty_at_start = |number| ServerReport {
        starts: Some(number),
        once: true,
        ..empty_server("s1")
    };

    // A request with the same start counter is a retry. It is repeated before and after a restart, at which a peer's
    // voter list establishes the cluster.
    for established in [false, true] {
        for _attempt in 0..2 {
            let decision = host.server_requests_start(empty_at_start(7));
            assert!(
                matches!(decision, Decision::Bootstrap(_)),
                "{established}: {decision:?}"
            );
            host.save_and_send();
        }
        host = Host::restarted(config_expecting(3), host.disk);
        host.receive_voter_list(
            PEER_B,
            ReportNumber(1),
            voter_list(cluster.id(), Index(1), [LOCAL, PEER_B, PEER_C]),
        );
    }

    host.server_reports(empty_at_start(7));
    host.save_and_send();
    assert_eq!(
        host.reasons(),
        ["server_state_lost"],
        "a plain report is not a retried start request"
    );

    let decision = host.server_requests_start(empty_at_start(8));
    assert!(
        matches!(decision, Decision::Wait { .. }),
        "another start: {decision:?}"
    );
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
        host.disk
            .own_report()
            .unwrap()
            .holds
            .as_ref()
            .unwrap()
            .starts,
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
    restarted.server_reports(ServerReport {
        starts: None,
        ..with_counter(0)
    });
    restarted.save_and_send();
    assert_eq!(
        restarted.decision(),
        "resume",
        "without a counter, a backup is undetectable"
    );

    restarted.server_reports(with_counter(8));
    restarted.save_and_send();
    assert_eq!(restarted.decision(), "resume");

    // Both the agent's state and the server's data were restored from a backup, but a peer knows of a later start.
    let mut restored = Host::with_initial_config(config_expecting(3), &cluster);
    restored.server_reports(with_counter(6));
    restored.save_and_send();
    restored.receive(PEER_B, full_state_push(&restarted));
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
    let expiry = host.now + decision::all_founders_empty_check::SERVER_WAITING_TTL;
    assert!(host.machine.server_comes(expiry - Duration::from_millis(1)));
    assert!(!host.machine.server_comes(expiry));

    host.server_reports(one_off(server_with_data("a")));
    assert!(!host.machine.server_comes(host.now));
}

/// A peer asks (`Look`) whether the local server is empty (`Blank`). If a founder of the same cluster sets `holds`, the
/// host also delays its server's start, so that the answer stays true.
#[test]
fn responds_to_empty_data_check_and_delays_local_start() {
    const OUTSIDER: usize = PEER_F;
    const HOLD: bool = true;
    const EMPTY: bool = true;

    let cluster = founded_by([LOCAL, PEER_B, PEER_C]);
    let request = |cluster_id, holds| {
        Body::Look(EmptyDataProbe {
            cluster_id,
            number: 7,
            holds,
        })
    };
    let waiting_host = || {
        let mut host = Host::with_initial_config(config_expecting(3), &cluster);
        host.server_reports(one_off(empty_server("a")));
        host.save_and_send();
        host
    };
    let answers_empty = |sent: &[(NodeId, Body)]| match sent {
        [(_, Body::Blank(probe) | Body::NotBlank(probe)), ..] => {
            assert!(!probe.holds, "this node runs no check of its own");
            matches!(sent[0].1, Body::Blank(_))
        }
        _ => panic!("{sent:?}"),
    };

    for (case, from, cluster_id, holds, expects_empty, decision) in [
        ("founder holds", PEER_B, cluster.id(), HOLD, EMPTY, "wait"),
        (
            "founder only asks",
            PEER_B,
            cluster.id(),
            !HOLD,
            EMPTY,
            "bootstrap",
        ),
        (
            "outsider holds",
            OUTSIDER,
            cluster.id(),
            HOLD,
            EMPTY,
            "bootstrap",
        ),
        (
            "other cluster",
            PEER_B,
            foreign_cluster_id(),
            HOLD,
            !EMPTY,
            "bootstrap",
        ),
    ] {
        let mut host = waiting_host();
        assert_eq!(
            answers_empty(&host.receive(from, request(cluster_id, holds))),
            expects_empty,
            "{case}"
        );
        assert_eq!(host.decision(), decision, "{case}");

        // The flag has the same effect in a response.
        let mut host = waiting_host();
        host.receive(
            from,
            Body::Blank(EmptyDataProbe {
                cluster_id,
                number: 7,
                holds,
            }),
        );
        assert_eq!(host.decision(), decision, "{case}");
    }

    let mut established = waiting_host();
    established.receive_voter_list(
        PEER_B,
        ReportNumber(1),
        voter_list(cluster.id(), Index(1), [LOCAL, PEER_B, PEER_C]),
    );
    assert!(
        !answers_empty(&established.receive(PEER_B, request(cluster.id(), HOLD))),
        "the cluster is established"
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

    // The server is told to bootstrap, so the host stays with this cluster when it hears of another.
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

    // The claimant with the lower id is the holder, unless it is down.
    let mut view = view_with_peers(3);
    mark_down(&mut view, PEER_B);
    for (view, holder) in [(view_with_peers(3), id(PEER_B)), (view, id(PEER_C))] {
        host.set_peer_view(view);
        let holders: Vec<_> = host
            .machine
            .holders()
            .iter()
            .map(|(server, id)| (server.to_string(), *id))
            .collect();
        assert_eq!(holders, [("a".to_owned(), holder)], "holder {holder}");
    }

    // A claim's start counter is likewise found only under its own server and cluster.
    let authority = host.disk.authority();
    let start_counter = |server_id: &str, cluster_id| {
        authority.highest_progress(&server_id.to_owned().try_into().unwrap(), cluster_id)
    };
    assert_eq!(start_counter("a", cluster.id()), Some(5));
    assert_eq!(start_counter("b", cluster.id()), None, "another cluster");
    assert_eq!(start_counter("c", cluster.id()), None, "an unknown server");

    // Both claimants retire their ids, which another peer relays.
    host.receive(PEER_F, retirement_push(retired_ids([PEER_B, PEER_C])));
    assert!(host.machine.holders().is_empty());
}

/// A founder's member number is its position among the founders, counted from one.
#[test]
fn start_history_records_member_number() {
    let cluster = founded_by([LOCAL, PEER_B, PEER_C]);

    for (server, number) in [(LOCAL, 1), (PEER_C, 3)] {
        let mut host =
            Host::restarted(fixture::config(server), BootstrapRecord::blank(key(server)));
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
    let mut host = Host::with_initial_config(config_expecting(3), &cluster);
    host.machine.handle_fault(
        Reason::Fault {
            why: "disk full".to_owned(),
        },
        host.now,
    );

    let data = ServerReport {
        cluster_id: Some(cluster.id()),
        ..server_with_data("s1")
    };
    host.server_reports(data);

    // Without the fault, the report that the agent shares with its peers would now claim the data in `holds`.
    assert!(
        host.machine
            .paxos
            .record()
            .own_report()
            .is_none_or(|own| own.holds.is_none())
    );
}
