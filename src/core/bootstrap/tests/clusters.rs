//! Tests of which reports about a cluster are trusted, and of conflicts between two clusters.

use super::*;
use crate::bootstrap::replicated::authoritative_reports::ReportAuthority;

/// Unsolicited state is not trusted. The agent requests it from the apparent sender, with a nonce that only that member
/// receives.
#[test]
fn merges_state_only_from_response_with_matching_nonce() {
    let cluster = initial_config_of(0..3, 1);
    let mut host = Host::new(config(3));
    let deliver = |host: &mut Host, body: Body| {
        let message = Message {
            cluster_name: name(),
            body,
        };
        host.machine.handle_message(id(1), &message, host.now);
        host.drain()
    };
    let sent = deliver(&mut host, config_push(&cluster));
    let [(asked, Body::Ask(number))] = &sent[..] else {
        panic!("{sent:?}")
    };
    assert_eq!((*asked, host.machine.cluster()), (id(1), None));
    let certificates = [(cluster.id(), certify(&cluster))].into();
    let state = ReplicatedState {
        foundings: certificates,
        ..ReplicatedState::default()
    };
    let answer = |number| {
        Body::Answer(Box::new(ReplicatedStateResponse {
            number,
            knowledge: state.clone(),
        }))
    };
    deliver(&mut host, answer(number ^ 1));
    assert_eq!(host.machine.cluster(), None, "wrong nonce");
    deliver(&mut host, answer(*number));
    assert_eq!(host.decision(), "bootstrap");
    assert_eq!(
        deliver(&mut host, config_push(&cluster)),
        [],
        "nothing new to request"
    );
}

#[test]
fn node_cannot_gain_authority_through_its_own_report() {
    let cluster = initial_config_of(0..3, 1);
    let mut host = Host::with_initial_config(config(3), &cluster);
    host.receive(5, group_report_push(5, 1, group(cluster.id(), 9, [5])));
    assert!(!host.machine.cluster().unwrap().established);
    host.receive(
        1,
        group_report_push(1, 1, group(cluster.id(), 3, [0, 1, 5])),
    );
    assert_eq!(
        host.machine.cluster().unwrap().config_index,
        9,
        "a founder's list now includes the reporter"
    );
}

#[test]
fn server_with_foreign_data_waits_and_publishes_nothing() {
    let mut host = Host::with_initial_config(config(3), &initial_config_of(0..3, 1));
    let other = ServerReport {
        cluster_id: Some([9; 16].into()),
        ..server_with_data("old")
    };
    host.machine.server_attests(other, host.now);
    let sent = host.drain();
    assert_eq!(host.reasons(), ["server_disagrees"]);
    assert!(
        host.disk.knowledge.reports.is_empty() && sent.is_empty(),
        "{sent:?}"
    );
}

#[test]
fn report_of_other_cluster_is_rejected_with_local_warning() {
    let cluster = initial_config_of(0..3, 1);
    let mut host = Host::with_initial_config(config(3), &cluster);
    let wrong = host
        .machine
        .established(&report([9; 16].into(), 5, &[]), host.now);
    assert!(matches!(wrong, Err(ReportRefused::OtherCluster { .. })));
    assert_eq!(host.drain(), []);
    assert_eq!(host.decision(), "bootstrap");
    assert!(matches!(
        host.machine.remarks(),
        [Reason::ServerDisagrees { .. }, ..]
    ));
    host.machine
        .established(&report(cluster.id(), 1, &[]), host.now)
        .unwrap();
    host.drain();
    assert_eq!(
        (host.decision(), host.machine.remarks()),
        ("resume", &[][..])
    );
}

/// A joining server that was just started has no data, so it does not confirm a cluster known only from a report.
/// Retracting that report removes the cluster.
#[test]
fn starting_empty_joiner_does_not_confirm_reported_cluster() {
    let claim: ClusterId = [9; 16].into();
    let mut host = Host::new(config(3));
    host.set_peer_view(view_with_peers(2));
    host.receive(1, group_report_push(1, 1, group(claim, 4, [1])));
    let decision = host.machine.server_begins(empty_server("first"), host.now);
    assert!(matches!(decision, Decision::Join(_)), "{decision:?}");
    host.drain();
    assert_eq!(host.decision(), "join");
    let taken_back = Report {
        number: 2,
        ..Report::default()
    };
    host.receive(1, report_push(1, taken_back));
    assert_eq!(host.decision(), "wait");
    assert_eq!(
        host.machine.cluster(),
        None,
        "no node reports the cluster any more"
    );
}

/// Once the voter list includes a joining server that was started, the server is assumed to have data even without a
/// report.
#[test]
fn started_joiner_resumes_once_listed_as_voter() {
    let cluster = initial_config_of(1..4, 1);
    let mut host = Host::with_initial_config(config(3), &cluster);
    host.set_peer_view(view_with_peers(3));
    let early = host.machine.server_begins(empty_server("fourth"), host.now);
    assert_eq!(early.reasons()[0].cause(), "voter_list_check");
    (2..4).for_each(|voter| host.machine.rollback_guard.record_response(id(voter)));
    let decision = host.machine.server_begins(empty_server("fourth"), host.now);
    assert!(matches!(decision, Decision::Join(_)), "{decision:?}");
    host.drain();
    host.receive(
        1,
        group_report_push(1, 1, group(cluster.id(), 4, [0, 1, 2])),
    );
    assert_eq!(host.decision(), "resume");
}

/// A cluster known only from a server's report lasts until the report is retracted. While no reporter is alive, no
/// server bootstraps or joins.
#[test]
fn reported_cluster_needs_live_reporter_and_ends_on_retraction() {
    let claim: ClusterId = [9; 16].into();
    let mut host = Host::new(config(3));
    let refused = host.machine.established(&report(claim, 1, &[]), host.now);
    assert_eq!(refused, Err(ReportRefused::Unknown(claim)));
    host.set_peer_view(view_with_peers(2));
    host.receive(1, group_report_push(1, 1, group(claim, 4, [1])));
    assert_eq!(host.decision(), "join");
    let mut host = Host::restarted(config(3), host.disk.clone());
    assert_eq!(
        host.reasons(),
        ["claim_unconfirmed"],
        "after a power failure, half of the site is up"
    );
    host.set_peer_view(view_with_peers(2));
    assert_eq!(host.decision(), "join");
    let taken_back = Report {
        number: 2,
        ..Report::default()
    };
    host.receive(1, report_push(1, taken_back));
    assert_eq!(host.reasons(), ["settling"]);
}

#[test]
fn server_with_data_introduces_its_cluster() {
    let mut host = Host::new(config(3));
    let cluster_id = ClusterId::from([9; 16]);
    host.machine.server_attests(
        ServerReport {
            cluster_id: Some(cluster_id),
            ..server_with_data("old")
        },
        host.now,
    );
    host.drain();
    assert_eq!(host.decision(), "resume");
    assert!(host.machine.cluster().unwrap().established);
    let sent = host.set_peer_view(view_with_peers(1));
    let has_own_report = |(_, body): &(NodeId, Body)| matches!(body, Body::Known(known) if known.reports.contains_key(&id(0)));
    assert!(sent.iter().any(has_own_report), "{sent:?}");
    host.machine
        .established(&report(cluster_id, 3, &[VoterRef::Id(id(1))]), host.now)
        .unwrap();
    host.drain();
    assert_eq!(host.decision(), "join", "its voters are known now");
}

/// A conflicting report or initial configuration must not prevent the servers of a running cluster from restarting.
#[test]
fn rival_cluster_does_not_change_decision_in_certified_cluster() {
    let (one, other) = (initial_config_of(0..3, 1), initial_config_of(3..6, 2));
    let mut told = Host::with_initial_config(config(3), &one);
    told.machine.server_asks(None, told.now);
    let mut established = Host::with_initial_config(config(3), &one);
    established.receive(1, group_report_push(1, 1, group(one.id(), 1, [0, 1, 2])));
    let mut holding = Host::with_initial_config(config(3), &one);
    holding
        .machine
        .server_attests(server_with_data("first"), holding.now);
    for (mut host, decision) in [
        (told, "bootstrap"),
        (established, "resume"),
        (holding, "bootstrap"),
    ] {
        host.drain();
        host.receive(4, config_push(&other));
        assert_eq!(host.decision(), decision);
        assert!(matches!(
            host.machine.remarks(),
            [Reason::TwoClusters { .. }, ..]
        ));
        let again = Host::restarted(config(3), host.disk.clone());
        assert_eq!(again.decision(), decision);
    }
}

#[test]
fn joins_only_pinned_cluster_and_wrong_pin_can_be_corrected() {
    let (intended, other) = (initial_config_of(1..4, 1), initial_config_of(1..4, 2));
    let pinned = Config {
        admission: BootstrapPolicy::Only(intended.id()),
        ..config(3)
    };
    assert_eq!(
        Host::with_initial_config(pinned.clone(), &intended).decision(),
        "join"
    );
    let mut host = Host::new(pinned);
    assert_eq!(host.reasons(), ["join_only", "no_seeds"]);
    host.receive(1, config_push(&other));
    assert_eq!(host.reasons(), ["join_only"]);
    let corrected = Config {
        admission: BootstrapPolicy::Only(other.id()),
        ..config(3)
    };
    assert_eq!(
        Host::restarted(corrected, host.disk.clone()).decision(),
        "join"
    );
}

#[test]
fn ignores_initial_config_with_mismatched_id() {
    let certificates = [([3; 16].into(), certify(&initial_config_of(0..3, 1)))].into();
    let mut host = Host::new(config(3));
    host.receive(
        1,
        Body::Known(Box::new(ReplicatedState {
            foundings: certificates,
            ..ReplicatedState::default()
        })),
    );
    assert_eq!(host.machine.cluster(), None);
}

#[test]
fn exposes_certificate_and_state_digest() {
    let (one, other) = (initial_config_of(0..3, 1), initial_config_of(0..3, 2));
    let [blank, one_host, other_host] = [
        Host::new(config(3)),
        Host::with_initial_config(config(3), &one),
        Host::with_initial_config(config(3), &other),
    ];
    assert_eq!(
        (blank.machine.certificate(), blank.machine.knowledge()),
        (None, None)
    );
    assert_eq!(one_host.machine.certificate(), Some(&certify(&one)));
    assert_ne!(one_host.machine.knowledge(), other_host.machine.knowledge());
    assert!(one_host.machine.knowledge().is_some());
}

#[test]
fn state_mentions_reporters_but_only_founders_and_voters_have_authority() {
    let cluster = initial_config_of(0..3, 1);
    let mut host = Host::with_initial_config(config(3), &cluster);
    host.receive(
        5,
        report_push(
            5,
            Report {
                number: 1,
                ..Report::default()
            },
        ),
    );
    host.receive(
        1,
        group_report_push(1, 1, group(cluster.id(), 1, [0, 1, 4])),
    );
    let state = &host.disk.knowledge;
    assert_eq!(
        [2, 4, 5, 6].map(|server| state.mentions(id(server))),
        [true, true, true, false]
    );
    let may = |server: usize, cluster_id| {
        ReportAuthority {
            me: id(server),
            ..host.disk.authority()
        }
        .may_report(cluster_id, &|_| true)
    };
    assert_eq!(
        [0, 4, 5].map(|server| may(server, cluster.id())),
        [true, true, false]
    );
    assert!(may(5, [9; 16].into()), "that cluster has no founders");
}

/// Neither cluster was bootstrapped by the agents, so each exists only while some server reports it.
#[test]
fn conflict_of_reported_clusters_ends_when_one_loses_its_data() {
    let mut host = Host::new(config(3));
    host.set_peer_view(view_with_peers(2));
    let data = ServerReport {
        cluster_id: Some([7; 16].into()),
        ..server_with_data("a")
    };
    host.machine.server_attests(data, host.now);
    host.drain();
    host.receive(1, group_report_push(1, 1, group([8; 16].into(), 1, [1])));
    assert_eq!(host.decision(), "conflict");
    host.machine.server_attests(empty_server("b"), host.now);
    host.pass_rollback_guard();
    assert_eq!(
        (host.decision(), host.machine.cluster().unwrap().id),
        ("join", [8; 16].into())
    );
}

/// The number of messages signed per event loop turn is limited, so in a large cluster the founders and voters are sent
/// new reports first.
#[test]
fn local_changes_are_pushed_to_founders_and_voters_first() {
    let cluster = initial_config_of([0, 98, 99], 1);
    let mut host = Host::with_initial_config(config(3), &cluster);
    host.set_peer_view(view_with_peers(99));
    host.machine
        .established(&report(cluster.id(), 7, &[]), host.now)
        .unwrap();
    let recipients: BTreeSet<NodeId> = host.drain().into_iter().map(|(to, _)| to).collect();
    assert!(
        recipients.len() < 99 && recipients.contains(&id(98)) && recipients.contains(&id(99)),
        "{recipients:?}"
    );
}
