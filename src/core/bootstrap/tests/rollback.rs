//! Tests of the rollback guard's requests, messages and exemptions. Its safety is model-checked in
//! `model_check::paxos::rollback`.

use super::*;

fn launched(starts: u64) -> ServerReport {
    ServerReport {
        starts: Some(starts),
        once: true,
        ..server_with_data("s")
    }
}

/// Returns a voter of an established cluster of three, whose server was last started with counter 5.
fn voter() -> (Host, ClusterId) {
    let cluster = initial_config_of(0..3, 1);
    let mut host = Host::with_initial_config(config(3), &cluster);
    host.machine.server_begins(launched(5), host.now);
    host.machine
        .established(&report(cluster.id(), 1, &[]), host.now)
        .unwrap();
    host.drain();
    (host, cluster.id())
}

fn rebooted(disk: &BootstrapRecord) -> Host {
    let mut host = Host::restarted(config(3), disk.clone());
    host.machine.server_attests(launched(5), host.now);
    host.drain();
    host
}

#[test]
fn guard_names_missing_voters_and_retries_them_at_any_address() {
    let mut host = rebooted(&voter().0.disk);
    let message = host.machine.decision().reasons()[0].to_string();
    assert!(
        message.contains("1 more of these voters' agents (b, c) to confirm"),
        "{message}"
    );
    let mut seen = view_with_peers(1);
    let peer = seen.nodes.get_mut(&id(1)).unwrap();
    (peer.knowledge, peer.founder) = (
        host.machine.knowledge(),
        Founder {
            id: id(1),
            ..founder(8)
        },
    );
    host.set_peer_view(seen);
    let sent = host.wait(SECOND);
    let [(to, Body::Ask(number))] = sent[..] else {
        panic!("{sent:?}")
    };
    assert_eq!((to, host.decision()), (id(1), "wait"));
    host.receive(
        1,
        Body::Answer(Box::new(ReplicatedStateResponse {
            number,
            knowledge: ReplicatedState::default(),
        })),
    );
    assert_eq!(host.wait(SECOND), []);
    host.set_peer_view(view_with_peers(2));
    assert_eq!(host.decision(), "resume", "an open guard stays open");
}

/// Voter 1 has returned too. Returns the second in which the local server may start, if voter 2, which has been
/// recovered, comes into contact in the second `contact`.
fn start_of_returning_voter(contact: u32, running: Option<NodeId>) -> Option<u32> {
    let (before, cluster) = voter();
    let mut host = Host::restarted(
        Config {
            entry: ServerJoinMethod::Admitted,
            ..config(3)
        },
        before.disk,
    );
    host.machine.server_attests(launched(5), host.now);
    host.machine.set_running_servers(running.into_iter());
    host.set_peer_view(view_with_peers(1));
    let mut recovered = group(cluster, 9, [2]);
    recovered.generation = recovered.generation.next(&recovered.voters);
    (1..30).find(|second| {
        for (_, body) in host.wait(SECOND).into_iter().filter(|(to, _)| *to == id(1)) {
            if let Body::Ask(number) = body {
                let response = ReplicatedStateResponse {
                    number,
                    knowledge: ReplicatedState::default(),
                };
                host.receive(1, Body::Answer(Box::new(response)));
            }
        }
        if *second == contact {
            host.receive(2, group_report_push(2, 1, recovered.clone()));
        }
        host.decision() == "resume"
    })
}

#[test]
fn returning_majority_looks_for_a_recovered_cluster_for_a_limited_time() {
    for contact in 1..20 {
        assert_eq!(start_of_returning_voter(contact, None), None, "{contact}");
    }
    assert_eq!(start_of_returning_voter(u32::MAX, None), Some(20));
    assert_eq!(
        start_of_returning_voter(8, Some(id(1))),
        Some(1),
        "without the search, the old cluster resumes"
    );
}

#[test]
fn running_server_or_operator_command_opens_guard() {
    let (before, cluster) = voter();
    let ways: [fn(&mut Host, ClusterId); 3] = [
        |host, cluster| {
            host.machine
                .established(&report(cluster, 1, &[]), host.now)
                .unwrap()
        },
        |host, cluster| host.machine.recover(cluster, host.now).unwrap(),
        |host, _| {
            (1..3).for_each(|peer| {
                _ = host
                    .machine
                    .forget(id(peer), None, anonymous_author(), host.now)
                    .unwrap()
            })
        },
    ];
    for open in ways {
        let mut host = rebooted(&before.disk);
        assert_eq!(host.reasons(), ["not_admitted"]);
        open(&mut host, cluster);
        host.drain();
        assert_eq!(host.decision(), "resume");
    }
}

#[test]
fn peers_keep_progress_counter_when_driver_report_omits_it() {
    for driver_id in ["s", "redis:/a"] {
        let (mut host, _) = voter();
        let snapshot = host.disk.clone();
        host.machine.server_begins(launched(6), host.now);
        host.machine
            .server_attests(server_with_data(driver_id), host.now);
        host.drain();
        let mut reverted = Host::restarted(config(3), snapshot);
        reverted.receive(1, full_state_push(&host));
        assert_eq!(
            reverted.reasons(),
            ["not_admitted"],
            "the server has not reported yet"
        );
        for (starts, reasons) in [(5, &["server_state_old"][..]), (6, &[])] {
            reverted
                .machine
                .server_attests(launched(starts), reverted.now);
            reverted.drain();
            assert_eq!(
                reverted
                    .machine
                    .decision()
                    .reasons()
                    .iter()
                    .map(Reason::code)
                    .collect::<Vec<_>>(),
                reasons
            );
        }
    }
}

#[test]
fn counter_of_a_voter_that_joined_later_is_not_adopted() {
    for (voters, decision, published) in [([0, 1, 3], "resume", "s"), ([0, 1, 2], "wait", "t")] {
        let (mut host, cluster_id) = voter();
        let claim = |number, starts| {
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
        host.receive(1, group_report_push(1, 1, group(cluster_id, 2, voters)));
        host.receive(3, report_push(3, claim(1, 8)));
        host.receive(1, report_push(0, claim(100, 9)));
        assert_eq!(host.decision(), decision, "{voters:?}");
        let own = host.disk.own_report().unwrap();
        assert!(own.number > 100, "the copy's report is superseded");
        assert_eq!(own.holds.as_ref().unwrap().server_id.to_string(), published);
    }
}
