//! Tests of which reports about a cluster are trusted, and of conflicts between two clusters.

use std::assert_matches;

use super::*;
use crate::bootstrap::replicated::authoritative_reports::ReportAuthority;

/// Unsolicited state is not trusted. The agent requests it from the apparent sender, with a nonce that only that member
/// receives.
#[test]
fn merges_state_only_from_response_with_matching_nonce() {
    let cluster = founded_by([LOCAL, PEER_B, PEER_C]);
    let mut host = Host::new(config_expecting(3));
    let deliver = |host: &mut Host, body: Body| {
        let message = message_with(body);
        host.machine.handle_message(id(PEER_B), &message, host.now);
        host.save_and_send()
    };

    let sent = deliver(&mut host, config_push(&cluster));
    let [(asked, Body::Ask(number))] = &sent[..] else {
        panic!("{sent:?}")
    };
    assert_eq!(*asked, id(PEER_B));
    assert_eq!(host.machine.cluster(), None);

    let certificates = [(cluster.id(), certify(&cluster))].into();
    let state = ReplicatedState {
        initial_configs: certificates,
        ..ReplicatedState::default()
    };
    let answer = |number| {
        Body::Answer(Box::new(ReplicatedStateResponse {
            number,
            replicated_state: state.clone(),
        }))
    };
    deliver(&mut host, answer(number ^ 1));
    assert_eq!(host.machine.cluster(), None, "wrong nonce");

    // The state is merged: the host now knows the cluster, and decides to bootstrap as one of its founders.
    deliver(&mut host, answer(*number));
    assert_eq!(host.decision(), "bootstrap");

    assert_eq!(
        deliver(&mut host, config_push(&cluster)),
        [],
        "nothing new to request"
    );
}

/// A voter list counts only if its author is a founder, or is named in a list that counts.
#[test]
fn node_cannot_gain_authority_through_its_own_report() {
    const OUTSIDER: usize = PEER_F;

    let cluster = founded_by([LOCAL, PEER_B, PEER_C]);
    let mut host = Host::with_initial_config(config_expecting(3), &cluster);

    // The outsider lists itself. If that list counted, it would mark the cluster as established.
    host.receive_voter_list(
        OUTSIDER,
        ReportNumber(1),
        voter_list(cluster.id(), Index(9), [OUTSIDER]),
    );
    assert!(!host.machine.cluster().unwrap().established);

    host.receive_voter_list(
        PEER_B,
        ReportNumber(1),
        voter_list(cluster.id(), Index(3), [LOCAL, PEER_B, OUTSIDER]),
    );
    assert_eq!(
        host.machine.cluster().unwrap().config_index,
        9,
        "a founder has listed the outsider, so the outsider's list with index 9 now applies"
    );
}

#[test]
fn server_with_foreign_data_waits_and_publishes_nothing() {
    let mut host =
        Host::with_initial_config(config_expecting(3), &founded_by([LOCAL, PEER_B, PEER_C]));
    let foreign_data = ServerReport {
        cluster_id: Some(foreign_cluster_id()),
        ..server_with_data("old")
    };

    host.server_reports(foreign_data);
    let sent = host.save_and_send();

    assert_eq!(host.reasons(), ["server_disagrees"]);
    assert!(host.disk.replicated_state.reports.is_empty(), "{sent:?}");
    assert!(sent.is_empty(), "{sent:?}");
}

#[test]
fn report_of_other_cluster_is_rejected_with_local_warning() {
    let cluster = founded_by([LOCAL, PEER_B, PEER_C]);
    let mut host = Host::with_initial_config(config_expecting(3), &cluster);

    // The peers are sent nothing, and the founder keeps its decision. The warning is a remark on that decision.
    let wrong = host.server_reports_cluster(&cluster_report(foreign_cluster_id(), Index(5), &[]));
    assert_matches!(wrong, Err(ReportRefused::OtherCluster { .. }));
    assert_eq!(host.save_and_send(), []);
    assert_eq!(host.decision(), "bootstrap");
    assert_matches!(host.machine.remarks(), [Reason::ServerDisagrees { .. }, ..]);

    // A report of the right cluster clears the warning. It shows that the cluster runs, so the founder resumes.
    host.server_reports_cluster(&cluster_report(cluster.id(), Index(1), &[]))
        .unwrap();
    host.save_and_send();
    assert_eq!(host.decision(), "resume");
    assert_eq!(host.machine.remarks(), []);
}

/// A joining server that was just started has no data, so it does not confirm a cluster known only from a report.
/// Retracting that report removes the cluster.
#[test]
fn starting_empty_joiner_does_not_confirm_reported_cluster() {
    let reported_cluster: ClusterId = foreign_cluster_id();
    let mut host = Host::new(config_expecting(3));
    host.set_peer_view(view_with_peers(2));
    host.receive_voter_list(
        PEER_B,
        ReportNumber(1),
        voter_list(reported_cluster, Index(4), [PEER_B]),
    );

    let decision = host.server_requests_start(empty_server("first"));
    assert!(matches!(decision, Decision::Join(_)), "{decision:?}");
    host.save_and_send();
    assert_eq!(host.decision(), "join");

    let retraction = Report {
        number: 2,
        ..Report::default()
    };
    host.receive(PEER_B, report_push(PEER_B, retraction));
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
    let cluster = founded_by([PEER_B, PEER_C, PEER_D]);
    let mut host = Host::with_initial_config(config_expecting(3), &cluster);
    host.set_peer_view(view_with_peers(3));

    // The joiner may start only after a majority of the voters has confirmed its voter list.
    let early = host.server_requests_start(empty_server("fourth"));
    assert_eq!(early.reasons()[0].cause(), "voter_list_check");

    for voter in [PEER_C, PEER_D] {
        host.machine.rollback_guard.record_response(id(voter));
    }
    let decision = host.server_requests_start(empty_server("fourth"));
    assert!(matches!(decision, Decision::Join(_)), "{decision:?}");

    host.save_and_send();
    host.receive_voter_list(
        PEER_B,
        ReportNumber(1),
        voter_list(cluster.id(), Index(4), [LOCAL, PEER_B, PEER_C]),
    );
    assert_eq!(host.decision(), "resume");
}

/// A cluster known only from a server's report lasts until the report is retracted. While no reporter is alive, no
/// server bootstraps or joins.
#[test]
fn reported_cluster_needs_live_reporter_and_ends_on_retraction() {
    let reported_cluster: ClusterId = foreign_cluster_id();
    let mut host = Host::new(config_expecting(3));

    host.set_peer_view(view_with_peers(2));
    host.receive_voter_list(
        PEER_B,
        ReportNumber(1),
        voter_list(reported_cluster, Index(4), [PEER_B]),
    );
    assert_eq!(host.decision(), "join");

    // After a restart, the host is not in contact with the reporter.
    let mut host = Host::restarted(config_expecting(3), host.disk.clone());
    assert_eq!(host.reasons(), ["claim_unconfirmed"]);

    host.set_peer_view(view_with_peers(2));
    assert_eq!(host.decision(), "join");

    // A newer report without a voter list retracts the first.
    let retraction = Report {
        number: 2,
        ..Report::default()
    };
    host.receive(PEER_B, report_push(PEER_B, retraction));
    assert_eq!(host.machine.cluster(), None);
    // The three servers prepare to bootstrap a new cluster.
    assert_eq!(host.reasons(), ["settling"]);
}

#[test]
fn server_that_has_shown_no_data_cannot_introduce_a_cluster() {
    let unknown_cluster = foreign_cluster_id();
    let mut host = Host::new(config_expecting(3));

    let result = host.server_reports_cluster(&cluster_report(unknown_cluster, Index(1), &[]));

    assert_eq!(result, Err(ReportRefused::Unknown(unknown_cluster)));
    assert_eq!(host.machine.cluster(), None);
}

/// The agent knows no cluster. It takes the one that its server's data belongs to, and tells the first peer that
/// appears.
#[test]
fn server_with_data_introduces_its_cluster() {
    let mut host = Host::new(config_expecting(3));
    let cluster_id = foreign_cluster_id();

    host.server_reports(ServerReport {
        cluster_id: Some(cluster_id),
        ..server_with_data("old")
    });
    host.save_and_send();
    assert_eq!(host.decision(), "resume");
    assert_eq!(host.machine.cluster().unwrap().id, cluster_id);
    assert!(host.machine.cluster().unwrap().established);

    let sent = host.set_peer_view(view_with_peers(1));
    let has_own_report = |(_, body): &(NodeId, Body)| matches!(body, Body::Known(known) if known.reports.contains_key(&id(LOCAL)));
    assert!(sent.iter().any(has_own_report), "{sent:?}");
}

#[test]
fn server_with_data_joins_if_its_own_voter_list_omits_it() {
    let mut host = Host::new(config_expecting(3));
    let cluster_id = foreign_cluster_id();
    host.server_reports(ServerReport {
        cluster_id: Some(cluster_id),
        ..server_with_data("old")
    });
    host.save_and_send();
    assert_eq!(host.decision(), "resume");
    host.set_peer_view(view_with_peers(1));

    host.server_reports_cluster(&cluster_report(
        cluster_id,
        Index(3),
        &[VoterRef::Id(id(PEER_B))],
    ))
    .unwrap();
    host.save_and_send();
    assert_eq!(host.decision(), "join", "a non-voter joins");
}

/// A founder that is committed to its cluster learns of a rival one. It only adds a warning, because a `conflict`
/// decision would prevent its server from restarting.
#[test]
fn rival_cluster_does_not_change_decision_in_certified_cluster() {
    let no_server_id = None;
    let cluster = founded_by([LOCAL, PEER_B, PEER_C]);
    let rival = founded_in(Round(2), [PEER_D, PEER_E, PEER_F]);
    // Three things commit a founder: its server was told to bootstrap, a peer reports the voters, or it has data.
    let mut told = Host::with_initial_config(config_expecting(3), &cluster);
    told.server_asks_for_decision(no_server_id);
    let mut established = Host::with_initial_config(config_expecting(3), &cluster);
    established.receive_voter_list(
        PEER_B,
        ReportNumber(1),
        voter_list(cluster.id(), Index(1), [LOCAL, PEER_B, PEER_C]),
    );
    let mut holding = Host::with_initial_config(config_expecting(3), &cluster);
    holding.server_reports(server_with_data("first"));

    for (case, mut host, decision_before_rival) in [
        ("told to bootstrap", told, "bootstrap"),
        ("established", established, "resume"),
        ("holds data", holding, "bootstrap"),
    ] {
        host.save_and_send();
        assert_eq!(host.decision(), decision_before_rival, "{case}");

        host.receive(PEER_E, config_push(&rival));
        assert_eq!(host.decision(), decision_before_rival, "{case}");
        assert!(
            matches!(host.machine.remarks(), [Reason::TwoClusters { .. }, ..]),
            "{case}"
        );

        let restarted = Host::restarted(config_expecting(3), host.disk.clone());
        assert_eq!(restarted.decision(), decision_before_rival, "{case}");
    }
}

#[test]
fn joins_only_pinned_cluster_and_wrong_pin_can_be_corrected() {
    let intended = founded_by([PEER_B, PEER_C, PEER_D]);
    let other = founded_in(Round(2), [PEER_B, PEER_C, PEER_D]);
    let pinned = Config {
        admission: BootstrapPolicy::Only(intended.id()),
        ..config_expecting(3)
    };
    assert_eq!(
        Host::with_initial_config(pinned.clone(), &intended).decision(),
        "join"
    );

    let mut host = Host::new(pinned);
    assert_eq!(host.reasons(), ["join_only", "no_seeds"]);

    // The host learns of a cluster other than the pinned one, and keeps waiting with the reason `join_only`.
    host.receive(PEER_B, config_push(&other));
    assert_eq!(host.reasons(), ["join_only"]);

    // After a restart with that cluster pinned instead, it joins from what it has stored.
    let corrected = Config {
        admission: BootstrapPolicy::Only(other.id()),
        ..config_expecting(3)
    };
    assert_eq!(
        Host::restarted(corrected, host.disk.clone()).decision(),
        "join"
    );
}

#[test]
fn ignores_initial_config_with_mismatched_id() {
    let wrong_id = ClusterId::from([3; 16]);
    let certificates = [(wrong_id, certify(&founded_by([LOCAL, PEER_B, PEER_C])))].into();
    let mut host = Host::new(config_expecting(3));

    host.receive(
        PEER_B,
        Body::Known(Box::new(ReplicatedState {
            initial_configs: certificates,
            ..ReplicatedState::default()
        })),
    );

    assert_eq!(host.machine.cluster(), None);
}

/// The same founders form different clusters in different ballots.
#[test]
fn state_digest_depends_on_the_known_cluster() {
    let one = founded_in(Round(1), [LOCAL, PEER_B, PEER_C]);
    let other = founded_in(Round(2), [LOCAL, PEER_B, PEER_C]);
    let empty = Host::new(config_expecting(3));
    let knows_one = Host::with_initial_config(config_expecting(3), &one);
    let knows_other = Host::with_initial_config(config_expecting(3), &other);
    let digest_of = |host: &Host| host.machine.replicated_state();

    assert_eq!(digest_of(&empty), None);
    assert!(digest_of(&knows_one).is_some());
    assert_ne!(digest_of(&knows_one), digest_of(&knows_other));
}

#[test]
fn exposes_certificate_once_cluster_is_known() {
    let cluster = founded_by([LOCAL, PEER_B, PEER_C]);

    let empty = Host::new(config_expecting(3));
    let informed = Host::with_initial_config(config_expecting(3), &cluster);

    assert_eq!(empty.machine.certificate(), None);
    assert_eq!(informed.machine.certificate(), Some(&certify(&cluster)));
}

/// Any node can get into the replicated state by publishing a report. That must not entitle it to publish the
/// cluster's voter list.
#[test]
fn state_mentions_reporters_but_only_founders_and_voters_have_authority() {
    const FOUNDER: usize = PEER_C;
    const LATER_VOTER: usize = PEER_E;
    const OUTSIDER: usize = PEER_F;
    const UNKNOWN: usize = PEER_G;

    let cluster = founded_by([LOCAL, PEER_B, FOUNDER]);
    let mut host = Host::with_initial_config(config_expecting(3), &cluster);

    // The outsider publishes an empty report, and a founder lists a new voter. Nothing refers to `UNKNOWN`.
    host.receive(
        OUTSIDER,
        report_push(
            OUTSIDER,
            Report {
                number: 1,
                ..Report::default()
            },
        ),
    );
    host.receive_voter_list(
        PEER_B,
        ReportNumber(1),
        voter_list(cluster.id(), Index(1), [LOCAL, PEER_B, LATER_VOTER]),
    );

    let state = &host.disk.replicated_state;
    assert!(state.mentions(id(FOUNDER)));
    assert!(state.mentions(id(LATER_VOTER)));
    assert!(state.mentions(id(OUTSIDER)));
    assert!(!state.mentions(id(UNKNOWN)));

    let may_publish_voters = |server: usize, cluster_id| {
        let everyone_is_alive = |_: NodeId| true;
        let authority = ReportAuthority {
            me: id(server),
            ..host.disk.authority()
        };
        authority.may_report(cluster_id, &everyone_is_alive)
    };
    assert!(may_publish_voters(LOCAL, cluster.id()));
    assert!(may_publish_voters(LATER_VOTER, cluster.id()));
    assert!(!may_publish_voters(OUTSIDER, cluster.id()));
    assert!(
        may_publish_voters(OUTSIDER, foreign_cluster_id()),
        "any node may report a cluster without known founders"
    );
}

/// Neither cluster was bootstrapped by the agents, so each exists only while some server reports it.
#[test]
fn conflict_of_reported_clusters_ends_when_one_loses_its_data() {
    let local_cluster = ClusterId::from([7; 16]);
    let peer_cluster = ClusterId::from([8; 16]);
    let mut host = Host::new(config_expecting(3));
    host.set_peer_view(view_with_peers(2));
    let data = ServerReport {
        cluster_id: Some(local_cluster),
        ..server_with_data("a")
    };
    host.server_reports(data);
    host.save_and_send();

    host.receive_voter_list(
        PEER_B,
        ReportNumber(1),
        voter_list(peer_cluster, Index(1), [PEER_B]),
    );
    assert_eq!(host.decision(), "conflict");

    // The local server loses its data. A peer then responds, which shows that the agent was not rolled back.
    host.server_reports(empty_server("b"));
    host.pass_rollback_guard();
    assert_eq!(host.decision(), "join");
    assert_eq!(host.machine.cluster().unwrap().id, peer_cluster);
}

/// The number of messages signed per event loop turn is limited, so in a large cluster the founders and voters are sent
/// new reports first.
#[test]
fn local_changes_are_pushed_to_founders_and_voters_first() {
    const PEERS: usize = 99;
    const SECOND_FOUNDER: usize = 98;
    const THIRD_FOUNDER: usize = 99;

    let cluster = founded_by([LOCAL, SECOND_FOUNDER, THIRD_FOUNDER]);
    let mut host = Host::with_initial_config(config_expecting(3), &cluster);
    host.set_peer_view(view_with_peers(PEERS));

    host.server_reports_cluster(&cluster_report(cluster.id(), Index(7), &[]))
        .unwrap();
    let recipients: BTreeSet<NodeId> = host.save_and_send().into_iter().map(|(to, _)| to).collect();

    assert!(recipients.len() < PEERS, "{recipients:?}");
    assert!(recipients.contains(&id(SECOND_FOUNDER)), "{recipients:?}");
    assert!(recipients.contains(&id(THIRD_FOUNDER)), "{recipients:?}");
}
