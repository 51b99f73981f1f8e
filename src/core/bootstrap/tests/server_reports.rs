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
    let cluster = initial_config_of(0..3, 1);
    let mut host = Host::with_initial_config(config(3), &cluster);
    assert_eq!(host.decision(), "bootstrap");
    host.machine
        .established(&report(cluster.id(), 0, &[]), host.now)
        .unwrap();
    assert_eq!(host.decision(), "bootstrap", "not before it is on disk");
    host.drain();
    assert_eq!(host.decision(), "resume");
    let voters = [VoterRef::Ordinal(2), VoterRef::Id(id(5))];
    host.machine
        .established(&report(cluster.id(), 7, &voters), host.now)
        .unwrap();
    host.drain();
    assert_eq!(host.decision(), "join", "it was taken out of the voters");
    host.receive(2, group_report_push(2, 1, group(cluster.id(), 6, [0])));
    assert_eq!(host.decision(), "join", "an older list changes nothing");
    let endpoint = VoterRef::Endpoint("raft".parse().unwrap(), "10.0.0.1:5001".to_owned());
    host.machine
        .established(&report(cluster.id(), 8, &[endpoint]), host.now)
        .unwrap();
    host.drain();
    assert_eq!(host.decision(), "resume", "it is named by its endpoint");
    assert_eq!(
        host.machine
            .established(&report(cluster.id(), 9, &[VoterRef::Ordinal(4)]), host.now),
        Err(ReportRefused::NoSuchOrdinal(4))
    );
    assert_eq!(
        Host::with_initial_config(config(3), &initial_config_of(1..4, 1)).decision(),
        "join"
    );
}

#[test]
fn empty_server_bootstraps_only_if_sole_recipient_and_never_started() {
    let cluster = initial_config_of(0..3, 1);
    for established in [false, true] {
        let mut host = Host::with_initial_config(config(3), &cluster);
        if established {
            host.receive(
                1,
                group_report_push(1, 1, group(cluster.id(), 1, [0, 1, 2])),
            );
            assert_eq!(
                host.decision(),
                "resume",
                "the server has not reported its data"
            );
        }
        host.machine.server_attests(empty_server("first"), host.now);
        assert_eq!(host.decision(), "bootstrap", "established: {established}");
        host.machine.server_asks(None, host.now);
        host.drain();
        assert_eq!(
            host.disk.notes.as_ref().unwrap().told,
            BootstrapRecipient::Server("first".to_owned().try_into().unwrap())
        );
        assert_eq!(host.decision(), "bootstrap", "it asks again");
        host.machine
            .server_attests(empty_server("second"), host.now);
        assert_eq!(host.reasons(), ["server_state_lost"]);
        host.machine.server_attests(empty_server("first"), host.now);
        assert_eq!(host.decision(), "bootstrap");
        host.machine
            .server_attests(server_with_data("first"), host.now);
        host.drain();
        assert_eq!(
            host.decision(),
            if established { "resume" } else { "bootstrap" }
        );
        host.machine.server_attests(empty_server("first"), host.now);
        host.drain();
        assert_eq!(host.reasons(), ["server_state_lost"], "it has had data");
    }
}

#[test]
fn started_server_found_empty_is_treated_as_data_loss() {
    let mut host = Host::with_initial_config(config(3), &initial_config_of(0..3, 1));
    let decision = host.machine.server_begins(empty_server("first"), host.now);
    assert!(matches!(decision, Decision::Bootstrap(_)));
    host.drain();
    let mut host = Host::restarted(config(3), host.disk.clone());
    host.machine.server_attests(empty_server("first"), host.now);
    assert_eq!(host.reasons(), ["server_state_lost"]);
    let decision = host.machine.server_begins(empty_server("first"), host.now);
    assert!(matches!(decision, Decision::Wait { .. }));
}

/// A delayed response that a founder is empty is ignored if it answers a request from before a restart or from an
/// earlier wait.
#[test]
fn ignores_empty_data_response_from_before_restart() {
    let cluster = initial_config_of(0..3, 1);
    let mut host = Host::with_initial_config(config(3), &cluster);
    host.machine.server_begins(empty_server("first"), host.now);
    host.drain();
    let once = ServerReport {
        once: true,
        ..empty_server("first")
    };
    let mut late = Vec::new();
    let mut host = Host::restarted(config(3), host.disk);
    host.pass_rollback_guard();
    host.machine.server_attests(once.clone(), host.now);
    for _ in 0..2 {
        for (to, body) in host.wait(SECOND / 2) {
            if let Body::Look(probe) = body {
                let blank = Body::Blank(EmptyDataProbe {
                    holds: false,
                    ..probe
                });
                late.push((usize::from(to == id(2)) + 1, blank));
            }
        }
        for (from, blank) in late.clone() {
            host.receive(from, blank);
        }
    }
    assert_eq!(host.decision(), "bootstrap");
    let mut host = Host {
        machine: restarted_with_other_seed(&host.disk, host.now),
        ..host
    };
    host.pass_rollback_guard();
    host.machine.server_attests(once, host.now);
    for (from, blank) in late.clone().into_iter().chain(late) {
        host.receive(from, blank);
    }
    assert_eq!(host.reasons(), ["server_state_lost"]);
}

/// Returns server 0 restarted with a different random seed.
fn restarted_with_other_seed(disk: &BootstrapRecord, now: Instant) -> Bootstrap {
    Bootstrap::new(config(3), disk.clone(), now, StdRng::seed_from_u64(8))
}

/// A successful check that all founders are empty allows exactly one `bootstrap` response, and is then discarded.
#[test]
fn passed_empty_data_check_allows_exactly_one_bootstrap_response() {
    let cluster = initial_config_of(0..3, 1);
    let mut host = Host::with_initial_config(config(3), &cluster);
    host.machine.server_attests(empty_server("first"), host.now);
    host.machine.server_asks(None, host.now);
    host.drain();
    host.machine
        .server_attests(empty_server("second"), host.now);
    assert_eq!(host.reasons(), ["server_state_lost"]);
    let decision = host.machine.server_asks(None, host.now);
    assert!(
        matches!(decision, Decision::Wait { .. }),
        "the server waits while the check runs"
    );
    let mut sent = host.drain();
    for _ in 0..2 {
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
        sent = [1, 2]
            .into_iter()
            .flat_map(|other| host.receive(other, blank.clone()))
            .collect();
        sent.extend(host.wait(SECOND / 2));
    }
    let server_id = empty_server("second").server_id;
    let decision = host.machine.server_asks(Some(&server_id), host.now);
    host.drain();
    assert!(matches!(decision, Decision::Bootstrap(_)), "{decision:?}");
    assert_eq!(
        host.reasons(),
        ["server_state_lost"],
        "the next request needs a new check"
    );
}

#[test]
fn warns_if_server_has_not_reported_its_data() {
    let mut host = Host::with_initial_config(config(3), &initial_config_of(0..3, 1));
    assert_eq!(host.decision(), "bootstrap");
    assert_eq!(host.machine.remarks(), [Reason::ServerUnknown]);
    host.machine.server_attests(empty_server("first"), host.now);
    assert_eq!(host.machine.remarks(), []);
}

#[test]
fn founder_with_data_keeps_bootstrapping_until_cluster_is_established() {
    let cluster = initial_config_of(0..3, 1);
    let mut host = Host::with_initial_config(config(3), &cluster);
    host.machine
        .server_attests(server_with_data("first"), host.now);
    assert_eq!(host.decision(), "bootstrap");
    host.receive(
        1,
        group_report_push(1, 1, group(cluster.id(), 1, [0, 1, 2])),
    );
    assert_eq!(host.decision(), "resume");
}

#[test]
fn new_agent_with_data_of_voter_replaces_its_dead_agent() {
    let cluster = initial_config_of(1..4, 1);
    let mut host = Host::with_initial_config(config(3), &cluster);
    let holds = Some(ServerDataClaim {
        server_id: "s1".to_owned().try_into().unwrap(),
        cluster_id: cluster.id(),
        starts: None,
    });
    let report = Report {
        number: 1,
        holds,
        group: Some(group(cluster.id(), 1, [1, 2, 3])),
        ..Report::default()
    };
    host.receive(1, report_push(1, report));
    let data = ServerReport {
        cluster_id: Some(cluster.id()),
        ..server_with_data("s1")
    };
    host.set_peer_view(view_with_peers(3));
    host.machine.server_attests(data.clone(), host.now);
    host.drain();
    assert_eq!(
        host.reasons(),
        ["server_id_taken"],
        "the first agent is alive"
    );
    let mut seen = view_with_peers(3);
    seen.nodes.get_mut(&id(1)).unwrap().contact = Contact::Remembered;
    host.set_peer_view(seen);
    host.machine.server_attests(data, host.now);
    host.drain();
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
        group.voters.iter().any(|voter| voter.id == Some(id(0))),
        "it is counted once: {group:?}"
    );
    assert_eq!(group.voters.len(), 3);
}

/// The founder did not vote for the configuration. Either it was unreachable and its `--bootstrap-expect` has since
/// changed, or the signers are an attacker's identities.
#[test]
fn founder_that_did_not_vote_bootstraps_only_if_settings_match() {
    let cluster = initial_config_of(0..3, 1);
    let heard = |config| {
        let mut host = Host::new(config);
        host.receive(1, config_push_signed_by(&cluster, [1, 2, 3]));
        host
    };
    assert_eq!(heard(config(3)).decision(), "bootstrap");
    assert_eq!(
        Host::with_initial_config(config(5), &cluster).decision(),
        "bootstrap",
        "its own signature is in the certificate"
    );
    let expectation = FounderExpectation::Count(3.try_into().unwrap());
    let accepted = Some(AcceptedProposal {
        ballot: cluster.ballot(),
        terms: expectation,
        founding: cluster.clone(),
    });
    let mut voted = Host::restarted(
        config(5),
        BootstrapRecord {
            accepted,
            ..BootstrapRecord::blank(key(0))
        },
    );
    voted.receive(1, config_push_signed_by(&cluster, [1, 2, 3]));
    assert_eq!(
        voted.decision(),
        "bootstrap",
        "it accepted, although the certificate omits it"
    );
    for config in [
        config(1),
        config(5),
        Config {
            terms: None,
            ..config(3)
        },
    ] {
        let mut host = heard(config);
        assert_eq!(host.reasons(), ["expect_mismatch"]);
        assert_eq!(
            Host::restarted(fixture::config(0), host.disk.clone()).decision(),
            "bootstrap"
        );
        host.machine
            .give_up(cluster.id(), anonymous_author(), host.now)
            .unwrap();
        host.drain();
        assert!(host.machine.cluster().is_none());
    }
}

/// Checks every combination of the server's report, the agent's start history, whether the cluster is established, and
/// whether the server is a voter. An empty server that may have run before is never told to bootstrap here; only the
/// check that all founders are empty allows that.
#[test]
fn decision_table_is_correct_for_every_combination() {
    let cluster = initial_config_of(0..3, 1);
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
            for (established, voters) in [(false, [0, 1, 2]), (true, [0, 1, 2]), (true, [1, 2, 3])]
            {
                let mut host = Host::with_initial_config(config(3), &cluster);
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
                host = Host::restarted(config(3), disk);
                host.pass_rollback_guard();
                if established {
                    host.receive(1, group_report_push(1, 1, group(cluster.id(), 1, voters)));
                }
                match data {
                    ServerReportCase::Nothing => {}
                    ServerReportCase::Empty => {
                        host.machine.server_attests(empty_server("it"), host.now)
                    }
                    ServerReportCase::EmptyWithOtherId => {
                        host.machine.server_attests(empty_server("other"), host.now)
                    }
                    ServerReportCase::Data => host
                        .machine
                        .server_attests(server_with_data("it"), host.now),
                }
                host.drain();
                let is_new = match (data, past) {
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
                let expected = match (voters.contains(&0), established) {
                    (false, _) if data == ServerReportCase::Data => "removed_voter",
                    (false, _) => "join",
                    (true, _) if is_empty && !is_new => "server_state_lost",
                    (true, true) if is_empty => "bootstrap",
                    (true, true) => "resume",
                    (true, false) => "bootstrap",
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
    assert_eq!(reasons(config(0), view_with_peers(2)), ["expect_not_set"]);
    assert_eq!(reasons(config(3), view_with_peers(1)), ["too_few_servers"]);
    assert_eq!(
        reasons(config(3), view_with_peers(128)),
        ["too_many_servers"]
    );
    assert_eq!(
        reasons(
            config(3),
            PeerView {
                counted: electorate_of(6),
                ..view_with_peers(2)
            }
        ),
        ["too_many_servers"]
    );
    assert_eq!(
        reasons(
            config(3),
            PeerView {
                seeds: 2,
                ..view_with_peers(0)
            }
        ),
        ["too_few_servers", "alone"]
    );
    assert_eq!(
        reasons(
            config(3),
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
                ..config(3)
            },
            view_with_peers(2)
        ),
        ["observer"]
    );
    let join_only = Config {
        admission: BootstrapPolicy::JoinOnly,
        ..config(3)
    };
    assert_eq!(reasons(join_only, view_with_peers(2)), ["join_only"]);
    let mut seen = view_with_peers(3);
    seen.nodes.get_mut(&id(3)).unwrap().expect = Some(5);
    assert_eq!(reasons(config(3), seen), ["expect_mismatch"]);
    let mut seen = view_with_peers(2);
    seen.nodes.get_mut(&id(2)).unwrap().contact = Contact::Reported;
    assert_eq!(
        reasons(config(3), seen),
        ["too_few_servers"],
        "indirect contact is not enough"
    );
    let mut seen = view_with_peers(3);
    seen.nodes.get_mut(&id(2)).unwrap().cluster_id = Some([1; 16].into());
    assert_eq!(reasons(config(3), seen), ["learning"]);
    let named: BTreeSet<NodeId> = [id(1), id(2), id(3)].into();
    let expectation = FounderExpectation::Named(named.try_into().unwrap());
    let seen = view_with_named_founders(3, &expectation);
    assert_eq!(
        reasons(
            Config {
                terms: Some(expectation.clone()),
                ..config(3)
            },
            seen
        ),
        ["not_named"]
    );
    let differ = reasons(
        Config {
            terms: Some(expectation),
            ..config(3)
        },
        view_with_peers(3),
    );
    assert_eq!(differ, ["not_named", "too_few_servers", "expect_mismatch"]);
    let mut host = Host::new(config(3));
    host.machine
        .server_attests(server_with_data("old"), host.now);
    host.set_peer_view(view_with_peers(2));
    assert_eq!(host.reasons(), ["server_holds_data"]);
}

/// A start report is retried if the response was lost or the agent exited before responding. No server was started, so
/// this is not data loss.
#[test]
fn retried_start_request_is_not_treated_as_data_loss() {
    let cluster = initial_config_of(0..3, 1);
    let mut host = Host::with_initial_config(config(3), &cluster);
    let begins = |number| ServerReport {
        starts: Some(number),
        once: true,
        ..empty_server("s1")
    };
    for established in [false, true] {
        for _attempt in 0..2 {
            let decision = host.machine.server_begins(begins(7), host.now);
            assert!(
                matches!(decision, Decision::Bootstrap(_)),
                "{established}: {decision:?}"
            );
            host.drain();
        }
        host = Host::restarted(config(3), host.disk);
        host.receive(1, group_report_push(1, 1, group(cluster.id(), 1, 0..3)));
    }
    host.machine.server_attests(begins(7), host.now);
    host.drain();
    assert_eq!(
        host.reasons(),
        ["server_state_lost"],
        "a plain report is not a retried start request"
    );
    let decision = host.machine.server_begins(begins(8), host.now);
    assert!(
        matches!(decision, Decision::Wait { .. }),
        "another start: {decision:?}"
    );
}

#[test]
fn lower_start_counter_is_detected_as_restored_backup() {
    let cluster = initial_config_of(0..3, 1);
    let mut host = Host::with_initial_config(config(3), &cluster);
    let started = |number| ServerReport {
        starts: Some(number),
        once: true,
        ..server_with_data("s1")
    };
    host.machine.server_begins(
        ServerReport {
            has_state: false,
            ..started(7)
        },
        host.now,
    );
    host.machine.server_attests(started(7), host.now);
    host.machine
        .established(&report(cluster.id(), 1, &[]), host.now)
        .unwrap();
    host.drain();
    assert_eq!(host.decision(), "resume");
    host.machine.server_attests(started(6), host.now);
    host.drain();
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
    let mut again = Host::restarted(config(3), host.disk.clone());
    again.machine.server_attests(started(6), again.now);
    again.drain();
    assert_eq!(again.reasons(), ["server_state_old"], "it is on disk");
    again.pass_rollback_guard();
    again.machine.server_attests(
        ServerReport {
            starts: None,
            ..started(0)
        },
        again.now,
    );
    again.drain();
    assert_eq!(
        again.decision(),
        "resume",
        "without a counter, a backup is undetectable"
    );
    again.machine.server_attests(started(8), again.now);
    again.drain();
    assert_eq!(again.decision(), "resume");

    // Both the agent's state and the server's data were restored from a backup, but a peer knows of a later start.
    let mut restored = Host::with_initial_config(config(3), &cluster);
    restored.machine.server_attests(started(6), restored.now);
    restored.drain();
    restored.receive(1, full_state_push(&again));
    assert_eq!(restored.reasons(), ["server_state_old"]);
}

#[test]
fn one_off_empty_report_marks_server_as_waiting_until_timeout() {
    let mut host = Host::new(config(3));
    host.machine.server_attests(empty_server("a"), host.now);
    assert!(
        !host.machine.server_comes(host.now),
        "a heartbeat does not mean that it is waiting"
    );
    host.machine.server_attests(
        ServerReport {
            once: true,
            ..empty_server("a")
        },
        host.now,
    );
    assert!(host.machine.server_comes(
        host.now + decision::all_founders_empty_check::SERVER_WAITING_TTL
            - Duration::from_millis(1)
    ));
    assert!(
        !host
            .machine
            .server_comes(host.now + decision::all_founders_empty_check::SERVER_WAITING_TTL)
    );
    host.machine.server_attests(
        ServerReport {
            once: true,
            ..server_with_data("a")
        },
        host.now,
    );
    assert!(!host.machine.server_comes(host.now));
}

#[test]
fn responds_to_empty_data_check_and_delays_local_start() {
    let cluster = initial_config_of(0..3, 1);
    let request = |cluster_id, holds| {
        Body::Look(EmptyDataProbe {
            cluster_id,
            number: 7,
            holds,
        })
    };
    let waiting = || {
        let mut host = Host::with_initial_config(config(3), &cluster);
        host.machine.server_attests(
            ServerReport {
                once: true,
                ..empty_server("a")
            },
            host.now,
        );
        host.drain();
        host
    };
    let is_empty = |sent: &[(NodeId, Body)]| match sent {
        [(_, Body::Blank(probe) | Body::NotBlank(probe)), ..] => {
            assert!(!probe.holds, "this node runs no check of its own");
            matches!(sent[0].1, Body::Blank(_))
        }
        _ => panic!("{sent:?}"),
    };
    for (from, cluster_id, holds, blank, decision) in [
        (1, cluster.id(), true, true, "wait"),
        (1, cluster.id(), false, true, "bootstrap"),
        (5, cluster.id(), true, true, "bootstrap"),
        (1, [9; 16].into(), true, false, "bootstrap"),
    ] {
        let mut host = waiting();
        assert_eq!(
            is_empty(&host.receive(from, request(cluster_id, holds))),
            blank
        );
        assert_eq!(host.decision(), decision);
        let mut host = waiting();
        host.receive(
            from,
            Body::Blank(EmptyDataProbe {
                cluster_id,
                number: 7,
                holds,
            }),
        );
        assert_eq!(host.decision(), decision);
    }
    let mut established = waiting();
    established.receive(
        1,
        group_report_push(1, 1, group(cluster.id(), 1, [0, 1, 2])),
    );
    assert!(
        !is_empty(&established.receive(1, request(cluster.id(), true))),
        "the cluster is established"
    );
}

#[test]
fn server_report_is_broadcast_immediately() {
    let cluster = initial_config_of(0..3, 1);
    let mut host = Host::with_initial_config(config(3), &cluster);
    host.set_peer_view(view_with_peers(2));
    host.wait(2 * SECOND);
    host.machine
        .established(&report(cluster.id(), 1, &[]), host.now)
        .unwrap();
    let recipients: BTreeSet<NodeId> = host
        .drain()
        .into_iter()
        .filter(|(_, body)| *body == full_state_push(&host))
        .map(|(to, _)| to)
        .collect();
    assert_eq!(recipients, [id(1), id(2)].into());
}

#[test]
fn founder_with_changed_endpoints_does_not_bootstrap() {
    let cluster = initial_config_of(0..3, 1);
    let mut host = Host::with_initial_config(config(3), &cluster);
    host.machine.server_attests(empty_server("a"), host.now);
    host.drain();
    assert_eq!(host.decision(), "bootstrap");
    host.machine.announce(
        [("raft".parse().unwrap(), "10.9.9.9:5001".to_owned())].into(),
        None,
    );
    host.set_peer_view(view_with_peers(2));
    assert_eq!(host.reasons(), ["founder_moved"]);
}

#[test]
fn server_maps_to_live_agent_that_reports_its_data() {
    let cluster = initial_config_of(0..3, 1);
    let holds = |server_id: &str, cluster_id| ServerDataClaim {
        server_id: server_id.to_owned().try_into().unwrap(),
        cluster_id,
        starts: Some(5),
    };
    let mut host = Host::with_initial_config(config(3), &cluster);
    host.machine.server_asks(None, host.now);
    host.drain();
    for (reporter, holding) in [
        (1, holds("a", cluster.id())),
        (2, holds("a", cluster.id())),
        (3, holds("b", [9; 16].into())),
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
    let mut seen = view_with_peers(3);
    seen.nodes.get_mut(&id(1)).unwrap().contact = Contact::Remembered;
    for (seen, holder) in [(view_with_peers(3), id(1)), (seen, id(2))] {
        host.set_peer_view(seen);
        let holders: Vec<_> = host
            .machine
            .holders()
            .iter()
            .map(|(server, id)| (server.to_string(), *id))
            .collect();
        assert_eq!(holders, [("a".to_owned(), holder)]);
    }
    let read = host.disk.authority();
    let last = |server_id: &str, cluster_id| {
        read.highest_progress(&server_id.to_owned().try_into().unwrap(), cluster_id)
    };
    assert_eq!(
        [
            last("a", cluster.id()),
            last("b", cluster.id()),
            last("c", cluster.id())
        ],
        [Some(5), None, None]
    );
    host.receive(
        5,
        Body::Known(Box::new(ReplicatedState {
            retired: retired_ids([1, 2]),
            ..ReplicatedState::default()
        })),
    );
    assert!(host.machine.holders().is_empty());
}

#[test]
fn start_history_records_member_number() {
    let cluster = initial_config_of(0..3, 1);
    for (server, number) in [(0, 1), (2, 3)] {
        let mut host =
            Host::restarted(fixture::config(server), BootstrapRecord::blank(key(server)));
        host.receive(1, config_push(&cluster));
        host.machine.server_attests(server_with_data("a"), host.now);
        host.drain();
        assert_eq!(host.disk.notes.as_ref().unwrap().number, Some(number));
    }
}

/// Data can reappear after a restore from backup or a late disk mount. It is then reported again, as before.
#[test]
fn reappearing_data_is_reported_again() {
    let cluster = initial_config_of(0..3, 1);
    let mut host = Host::with_initial_config(config(3), &cluster);
    let data = ServerReport {
        cluster_id: Some(cluster.id()),
        starts: Some(5),
        ..server_with_data("s1")
    };
    for (server, holds) in [
        (data.clone(), true),
        (empty_server("s2"), false),
        (data, true),
    ] {
        host.machine.server_attests(server, host.now);
        host.drain();
        assert_eq!(host.disk.own_report().unwrap().holds.is_some(), holds);
    }
}

#[test]
fn server_data_is_not_published_during_fault() {
    let cluster = initial_config_of(0..3, 1);
    let mut host = Host::with_initial_config(config(3), &cluster);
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
    host.machine.server_attests(data, host.now);
    assert!(
        host.machine
            .paxos
            .record()
            .own_report()
            .is_none_or(|own| own.holds.is_none())
    );
}
