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
fn established_voter() -> (Host, ClusterId) {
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
fn guard_names_missing_voters_and_retries_them_at_any_address() {
    let (before, _) = established_voter();
    let mut host = rebooted(&before.disk);
    let message = host.machine.decision().reasons()[0].to_string();
    assert!(
        message.contains("1 more of these voters' agents (b, c) to confirm"),
        "{message}"
    );

    // One voter appears at a new address. It is asked although it advertises the same state as the host.
    let mut view = view_with_peers(1);
    let peer = view.nodes.get_mut(&id(PEER_B)).unwrap();
    let other_machine = founder(8);
    peer.knowledge = host.machine.knowledge();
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
            knowledge: ReplicatedState::default(),
        })),
    );
    assert_eq!(host.wait(SECOND), [], "the request is not repeated");

    // The other voter appears later, and the host does not wait for its answer.
    host.set_peer_view(view_with_peers(2));
    assert_eq!(host.decision(), "resume", "an open guard stays open");
}

/// `PEER_B` has returned too. Returns the second in which the local server may start, if `PEER_C`, which has been
/// recovered, comes into contact in the second `contact`.
fn second_at_which_voter_resumes(contact: u32, running: Option<NodeId>) -> Option<u32> {
    let (before, cluster) = established_voter();
    let mut host = Host::restarted(
        Config {
            entry: ServerJoinMethod::Admitted,
            ..config_expecting(3)
        },
        before.disk,
    );
    host.server_reports(data_with_counter(5));
    host.machine.set_running_servers(running.into_iter());
    host.set_peer_view(view_with_peers(1));
    let mut recovered = voter_list(cluster, Index(9), [PEER_C]);
    recovered.generation = recovered.generation.next(&recovered.voters);

    for second in 1..30 {
        for (_, body) in host
            .wait(SECOND)
            .into_iter()
            .filter(|(to, _)| *to == id(PEER_B))
        {
            if let Body::Ask(number) = body {
                let response = ReplicatedStateResponse {
                    number,
                    knowledge: ReplicatedState::default(),
                };
                host.receive(PEER_B, Body::Answer(Box::new(response)));
            }
        }
        if second == contact {
            host.receive_voter_list(PEER_C, ReportNumber(1), recovered.clone());
        }
        if host.decision() == "resume" {
            return Some(second);
        }
    }
    None
}

/// Two of three voters return after an operator has recovered the cluster on the third. They look for it for 20 seconds
/// before they resume the old cluster, unless one of their servers is already running.
#[test]
fn returning_majority_looks_for_a_recovered_cluster_for_a_limited_time() {
    const SEARCH_SECONDS: u32 = 20;
    const NEVER: u32 = u32::MAX;
    let no_running_server = None;

    // If the recovered voter is found during the search, the local voter never resumes the old cluster.
    for found_at in 1..SEARCH_SECONDS {
        let resumed_at = second_at_which_voter_resumes(found_at, no_running_server);
        assert_eq!(resumed_at, None, "recovered voter found at {found_at} s");
    }

    let resumed_at = second_at_which_voter_resumes(NEVER, no_running_server);
    assert_eq!(resumed_at, Some(SEARCH_SECONDS));

    // The other returning server is running, so the local voter resumes at once, before it finds the recovered one.
    let found_at = 8;
    let running_server = Some(id(PEER_B));
    let resumed_at = second_at_which_voter_resumes(found_at, running_server);
    assert_eq!(
        resumed_at,
        Some(1),
        "without the search, the old cluster resumes"
    );
}

/// After a reboot, the rollback guard holds a voter back until a peer confirms its state. Each of these events releases
/// it without a peer.
#[test]
fn running_server_or_operator_command_opens_guard() {
    type OpenGuard = fn(&mut Host, ClusterId);

    let (before, cluster) = established_voter();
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
    for driver_id in ["s", "redis:/a"] {
        // The snapshot is taken at counter 5, before one more start.
        let (mut host, _) = established_voter();
        let snapshot = host.disk.clone();
        host.server_requests_start(data_with_counter(6));
        host.server_reports(server_with_data(driver_id));
        host.save_and_send();

        // The host is reverted to the snapshot, and a peer returns what the host last published.
        let mut reverted = Host::restarted(config_expecting(3), snapshot);
        reverted.receive(PEER_B, full_state_push(&host));
        assert_eq!(
            reverted.reasons(),
            ["not_admitted"],
            "the server has not reported yet ({driver_id})"
        );

        // The snapshot's data is recognised as old, which is possible only if the peer's copy still had counter 6.
        for (starts, reasons) in [(5, &["server_state_old"][..]), (6, &[])] {
            reverted.server_reports(data_with_counter(starts));
            reverted.save_and_send();
            assert_eq!(
                reverted
                    .machine
                    .decision()
                    .reasons()
                    .iter()
                    .map(Reason::code)
                    .collect::<Vec<_>>(),
                reasons,
                "{driver_id}, counter {starts}"
            );
        }
    }
}

/// The local server is "s". A copy of this agent has published a higher start counter for server "t", which a newcomer
/// also claims. If the newcomer is a voter, the counter is its own and the host resumes. Otherwise the host takes it as
/// evidence of its own rollback, and waits.
#[test]
fn counter_of_a_voter_that_joined_later_is_not_adopted() {
    const NEWCOMER: usize = PEER_D;

    for (voters, decision, published_server) in [
        ([LOCAL, PEER_B, NEWCOMER], "resume", "s"),
        ([LOCAL, PEER_B, PEER_C], "wait", "t"),
    ] {
        let (mut host, cluster_id) = established_voter();
        let claim = |ReportNumber(number): ReportNumber, starts| {
            let server_id = server_with_data("t").server_id;
            let holds = Some(ServerDataClaim {
                server_id,
                cluster_id,
                starts: Some(starts),
            });
            Report {
                number,
                holds,
                ..Report::default()
            }
        };
        host.receive_voter_list(
            PEER_B,
            ReportNumber(1),
            voter_list(cluster_id, Index(2), voters),
        );

        let starts = 8;
        host.receive(
            NEWCOMER,
            report_push(NEWCOMER, claim(ReportNumber(1), starts)),
        );
        host.receive(
            PEER_B,
            report_push(LOCAL, claim(ReportNumber(100), starts + 1)),
        );

        assert_eq!(host.decision(), decision, "{voters:?}");
        let own = host.disk.own_report().unwrap();
        assert!(
            own.number > 100,
            "the copy's report is superseded ({voters:?})"
        );
        assert_eq!(
            own.holds.as_ref().unwrap().server_id.to_string(),
            published_server,
            "{voters:?}"
        );
    }
}
