//! Tests of the rollback guard's requests, messages and exemptions. Its safety is model-checked in
//! `model_check::paxos::rollback`.

use super::*;

fn data_with_counter(starts: u64) -> ServerReport {
    ServerReport {
        starts: Some(starts),
        once: true,
        ..server_with_data("s")
    }
}

/// Returns a voter of an established cluster of three, whose server was last started with counter 5.
fn established_voter_of_three() -> (Host, ClusterId) {
    let cluster = founded_by([LOCAL, PEER_B, PEER_C]);
    let mut host = Host::with_initial_config(config_expecting(3), &cluster);
    host.server_requests_start(data_with_counter(5));
    host.server_reports_cluster(&cluster_report(cluster.id(), Index(1), &[]))
        .unwrap();
    host.save_and_send();
    (host, cluster.id())
}

fn rebooted(disk: &BootstrapRecord) -> Host {
    let mut host = Host::restarted(config_expecting(3), disk.clone());
    host.server_reports(data_with_counter(5));
    host.save_and_send();
    host
}

/// After a reboot, the rollback guard holds a voter back until another voter's agent confirms that its state is
/// current.
#[test]
fn guard_names_the_other_two_voters_and_needs_one_of_them() {
    let (before, _) = established_voter_of_three();
    let host = rebooted(&before.disk);

    // The local voter is named "a". With "b" or "c", it has a majority.
    let message = host.machine.decision().reasons()[0].to_string();
    assert!(
        message.contains("1 more of these voters' agents (b, c) to confirm"),
        "{message}"
    );
}

/// After a reboot, the rollback guard holds one of three voters back until another confirms that its state is current.
#[test]
fn guard_asks_voter_at_new_address_and_opens_on_its_answer() {
    let (before, _) = established_voter_of_three();
    let mut host = rebooted(&before.disk);
    let held_by_guard = ["not_admitted"];
    assert_eq!(host.reasons(), held_by_guard);

    // `PEER_B` appears with another machine's addresses. It advertises the same state digest (`replicated_state`) as the host,
    // so only the guard has a reason to ask for its state.
    let mut view = view_with_peers(1);
    let peer = view.nodes.get_mut(&id(PEER_B)).unwrap();
    let unused_host = 8;
    let other_machine = founder(unused_host);
    peer.replicated_state = host.machine.replicated_state();
    peer.founder = Founder {
        id: id(PEER_B),
        ..other_machine
    };
    host.set_peer_view(view);
    let sent = host.wait(SECOND);
    let [(to, Body::Ask(number))] = sent[..] else {
        panic!("{sent:?}")
    };
    assert_eq!(to, id(PEER_B));
    assert_eq!(host.decision(), "wait");

    // The voter answers and knows of nothing newer, which opens the guard.
    host.receive(
        PEER_B,
        Body::Answer(Box::new(ReplicatedStateResponse {
            number,
            replicated_state: ReplicatedState::default(),
        })),
    );
    assert_eq!(host.wait(SECOND), [], "the request is not repeated");

    // The other voter appears later, and the host does not wait for its answer.
    host.set_peer_view(view_with_peers(2));
    assert_eq!(host.decision(), "resume", "an open guard stays open");
}

/// Reboots a voter of three whose server joins by admission. `PEER_B`'s agent is in contact, and `PEER_C`'s is not.
fn voter_rebooted_with_peer_b(running_servers: &[NodeId]) -> (Host, ClusterId) {
    let (before, cluster) = established_voter_of_three();
    let config = Config {
        entry: ServerJoinMethod::Admitted,
        ..config_expecting(3)
    };
    let mut host = Host::restarted(config, before.disk);
    host.server_reports(data_with_counter(5));
    host.machine
        .set_running_servers(running_servers.iter().copied());
    host.set_peer_view(view_with_peers(1));
    (host, cluster)
}

/// Lets a second pass. `PEER_B` answers each state request, and knows of nothing newer.
fn wait_one_second_with_peer_b_answering(host: &mut Host) {
    for (to, body) in host.wait(SECOND) {
        if to == id(PEER_B)
            && let Body::Ask(number) = body
        {
            let response = ReplicatedStateResponse {
                number,
                replicated_state: ReplicatedState::default(),
            };
            host.receive(PEER_B, Body::Answer(Box::new(response)));
        }
    }
}

/// Two of three voters return. An operator may have recovered the cluster on the third meanwhile, so they look for it
/// before they resume the old cluster.
#[test]
fn returning_majority_looks_for_a_recovered_cluster_for_a_limited_time() {
    const SEARCH_SECONDS: u32 = 20;
    let no_running_servers = [];
    let (mut host, _) = voter_rebooted_with_peer_b(&no_running_servers);

    for second in 1..SEARCH_SECONDS {
        wait_one_second_with_peer_b_answering(&mut host);
        assert_ne!(host.decision(), "resume", "after {second} s");
    }

    wait_one_second_with_peer_b_answering(&mut host);
    assert_eq!(host.decision(), "resume");
}

/// Two of three voters return, and look for the third (`PEER_C`) before they resume. An operator has made it the only
/// voter meanwhile, so resuming would split the cluster.
#[test]
fn returning_majority_that_finds_a_recovered_cluster_does_not_resume() {
    const SEARCH_SECONDS: u32 = 20;
    let no_running_servers = [];

    for found_at in 1..SEARCH_SECONDS {
        let (mut host, cluster) = voter_rebooted_with_peer_b(&no_running_servers);

        // A recovery starts a new generation of voter lists, which supersedes the old one.
        let mut recovered = voter_list(cluster, Index(9), [PEER_C]);
        recovered.generation = recovered.generation.next(&recovered.voters);

        for second in 1..SEARCH_SECONDS + 10 {
            wait_one_second_with_peer_b_answering(&mut host);
            if second == found_at {
                host.receive_voter_list(PEER_C, ReportNumber(1), recovered.clone());
            }

            assert_ne!(
                host.decision(),
                "resume",
                "after {second} s, found at {found_at} s"
            );
        }
    }
}

/// Two returning voters normally look for the third for 20 seconds, in case an operator has recovered the cluster
/// there.
#[test]
fn returning_voter_resumes_at_once_if_another_server_is_running() {
    let running_servers = [id(PEER_B)];
    let (mut host, _) = voter_rebooted_with_peer_b(&running_servers);

    wait_one_second_with_peer_b_answering(&mut host);

    assert_eq!(host.decision(), "resume");
}

/// After a reboot, the rollback guard holds a voter back until a peer confirms its state. Each of these events releases
/// it without a peer.
#[test]
fn running_server_or_operator_command_opens_guard() {
    type OpenGuard = fn(&mut Host, ClusterId);

    let (before, cluster) = established_voter_of_three();
    let ways: [(&str, OpenGuard); 3] = [
        ("the server is running", |host, cluster| {
            host.server_reports_cluster(&cluster_report(cluster, Index(1), &[]))
                .unwrap();
        }),
        ("the operator recovers the cluster", |host, cluster| {
            host.machine.recover(cluster, host.now).unwrap();
        }),
        ("the operator forgets the other voters", |host, _| {
            for peer in [PEER_B, PEER_C] {
                let no_last_generation = None;
                host.machine
                    .forget(id(peer), no_last_generation, anonymous_author(), host.now)
                    .unwrap();
            }
        }),
    ];

    for (case, open) in ways {
        let mut host = rebooted(&before.disk);
        assert_eq!(host.reasons(), ["not_admitted"], "{case}");

        open(&mut host, cluster);
        host.save_and_send();
        assert_eq!(host.decision(), "resume", "{case}");
    }
}

/// The launcher reports a start counter, and a driver then reports without one, under the same or another server id.
/// The published counter must survive, so that peers can reveal a rollback.
#[test]
fn peers_keep_progress_counter_when_driver_report_omits_it() {
    let launcher_id = "s";
    let published_counter = |host: &Host| host.disk.own_data_claim().unwrap().starts;

    for driver_id in [launcher_id, "redis:/a"] {
        let (mut host, _) = established_voter_of_three();
        assert_eq!(published_counter(&host), Some(5));
        let snapshot = host.disk.clone();

        let launcher_report = data_with_counter(6);
        let driver_report = server_with_data(driver_id);
        assert_eq!(driver_report.starts, None);
        host.server_requests_start(launcher_report);
        host.server_reports(driver_report);
        host.save_and_send();
        assert_eq!(published_counter(&host), Some(6), "{driver_id}");

        // The host is reverted to the snapshot, and a peer returns what the host last published.
        let mut reverted = Host::restarted(config_expecting(3), snapshot);
        reverted.receive(PEER_B, full_state_push(&host));
        assert_eq!(
            reverted.reasons(),
            ["not_admitted"],
            "the server has not reported yet ({driver_id})"
        );

        // The snapshot's data is recognised as old, and only the latest data may start.
        reverted.server_reports(data_with_counter(5));
        reverted.save_and_send();
        assert_eq!(reverted.reasons(), ["server_state_old"], "{driver_id}");

        reverted.server_reports(data_with_counter(6));
        reverted.save_and_send();
        let reasons_to_wait = reverted.machine.decision().reasons().len();
        assert_eq!(reasons_to_wait, 0, "{driver_id}");
    }
}

/// A peer returns a report that has this agent's signature, but that the agent does not remember. That normally means
/// a rollback, so the agent adopts the report's server and start counter, and waits. If that server is another voter's,
/// however, the report came from a clone of this agent on that voter's host.
#[test]
fn unknown_own_report_means_rollback_unless_it_describes_another_voters_server() {
    const NEWCOMER: usize = PEER_D;
    let local_server = "s";
    let newcomer_server = "t";
    let newcomer_starts = 8;
    let published_server = |host: &Host| host.disk.own_data_claim().unwrap().server_id.to_string();

    let newcomer_is_voter = [LOCAL, PEER_B, NEWCOMER];
    let newcomer_is_no_voter = [LOCAL, PEER_B, PEER_C];
    for (voters, expected_decision, expected_server) in [
        (newcomer_is_voter, "resume", local_server),
        (newcomer_is_no_voter, "wait", newcomer_server),
    ] {
        let (mut host, cluster_id) = established_voter_of_three();
        assert_eq!(published_server(&host), local_server);
        host.receive_voter_list(
            PEER_B,
            ReportNumber(1),
            voter_list(cluster_id, Index(2), voters),
        );
        let report_of_newcomer_server = |ReportNumber(number): ReportNumber, starts| Report {
            number,
            holds: Some(ServerDataClaim {
                server_id: server_with_data(newcomer_server).server_id,
                cluster_id,
                starts: Some(starts),
            }),
            ..Report::default()
        };
        let newcomer_report = report_of_newcomer_server(ReportNumber(1), newcomer_starts);
        host.receive(NEWCOMER, report_push(NEWCOMER, newcomer_report));

        let never_used_number = ReportNumber(100);
        let unknown_report = report_of_newcomer_server(never_used_number, newcomer_starts + 1);
        let signed_by_this_agent = report_push(LOCAL, unknown_report.clone());
        host.receive(PEER_B, signed_by_this_agent);

        assert_eq!(host.decision(), expected_decision, "{voters:?}");
        assert_eq!(published_server(&host), expected_server, "{voters:?}");
        assert!(
            host.disk.own_report().unwrap().number > unknown_report.number,
            "the unknown report is superseded ({voters:?})"
        );
    }
}
