//! Tests of persistent state: no message is sent before the state it depends on is written, and a node with untrusted
//! state does not vote.

use std::assert_matches;

use super::*;

#[test]
fn messages_and_decision_are_held_until_record_is_saved() {
    let mut host = Host::new(config_expecting(3));

    // The promise is not sent while its write is in progress.
    let prepare = prepare(Round(5));
    let message = message_with(Body::Prepare(prepare));
    host.machine.handle_message(id(PEER_B), &message, host.now);
    assert_eq!(host.machine.poll_message(), None);
    let promise_write = host.machine.poll_save().unwrap();
    assert!(host.machine.poll_save().is_none());

    // A response to a state request brings a configuration, which needs a second write.
    let nonce = host.machine.timers.state_request_nonce(id(PEER_B));
    let Body::Known(state) = config_push(&founded_in(Round(5), [LOCAL, PEER_B, PEER_C])) else {
        panic!("not a state push")
    };
    let body = Body::Answer(Box::new(ReplicatedStateResponse {
        number: nonce,
        replicated_state: *state,
    }));
    host.machine
        .handle_message(id(PEER_B), &message_with(body), host.now);

    // Only the first write completes.
    host.machine.saved(promise_write, host.now);
    assert_matches!(
        host.machine.poll_message().unwrap().message.body,
        Body::Promise(_)
    );
    assert_eq!(
        host.decision(),
        "wait",
        "an unsaved configuration is not handed to the server"
    );
    assert_eq!(host.reasons(), ["saving"]);

    host.save_and_send();
    assert_eq!(host.decision(), "bootstrap");
}

/// A copy of the state may have cast other votes, so the node must not vote even after the copy is gone. The flag is
/// persisted.
#[test]
fn untrusted_record_blocks_voting_until_config_is_chosen() {
    let mut host = Host::new(config_expecting(3));
    host.receive(PEER_B, Body::Prepare(prepare(Round(1))));
    assert!(host.machine.has_voted());
    host.machine.doubt(UntrustedRecord::Copied, host.now);
    host.save_and_send();

    // After a restart, the host still neither proposes, votes nor founds a cluster by override.
    let mut host = Host::restarted(config_expecting(3), host.disk);
    host.set_peer_view(view_with_peers(2));
    assert!(accept_requests(&host.wait(60 * SECOND)).is_empty());

    let sent = host.receive(PEER_B, Body::Prepare(prepare(Round(9))));
    assert_eq!(refusal_in(&sent), Some(Refusal::Fault), "{sent:?}");

    assert_eq!(
        host.machine.override_founders(
            &[id(LOCAL), id(PEER_B)].into(),
            DataLoss::Allowed,
            anonymous_author(),
            host.now
        ),
        Err(OverrideRefused::Doubted)
    );

    // The other servers choose a configuration.
    host.receive(PEER_B, config_push(&founded_by([LOCAL, PEER_B, PEER_C])));
    assert_eq!(
        host.decision(),
        "bootstrap",
        "earlier votes no longer matter"
    );
}

/// Doubt about a record concerns only its votes, which no longer matter once the configuration is chosen.
#[test]
fn founder_of_known_cluster_keeps_its_id_and_trusts_its_copied_record() {
    let mut host =
        Host::with_initial_config(config_expecting(3), &founded_by([LOCAL, PEER_B, PEER_C]));

    host.machine.doubt(UntrustedRecord::Copied, host.now);
    host.save_and_send();

    assert_eq!(host.disk.doubt, None);
    assert_eq!(
        host.disk.afresh(key(NEW_IDENTITY)),
        None,
        "a founder cannot take a new id"
    );
}

/// A reset must not retire a node id that another process is still using.
#[test]
fn reset_does_not_retire_id_used_by_another_process() {
    let mut host = Host::new(config_expecting(3));
    let other_process = SocketAddr::from(([127, 0, 0, 1], 7946));

    for (duplicate, retired_count) in [(Some(other_process), 0), (None, 1)] {
        host.set_peer_view(PeerView {
            duplicate,
            ..view_with_peers(2)
        });
        let new_record = host
            .machine
            .reset(key(NEW_IDENTITY), DataLoss::Refused, anonymous_author())
            .unwrap();
        assert_eq!(
            new_record.replicated_state.retired.len(),
            retired_count,
            "duplicate: {duplicate:?}"
        );
    }
}

#[test]
fn fault_stops_voting_saving_and_bootstrap() {
    let mut host = Host::new(config_expecting(3));
    host.machine.handle_fault(
        Reason::Fault {
            why: "checksum".to_owned(),
        },
        host.now,
    );

    let prepare = prepare(Round(5));
    let sent = host.receive(PEER_B, Body::Prepare(prepare));
    assert_eq!(refusal_in(&sent), Some(Refusal::Fault));

    // A healthy founder would save this configuration and bootstrap. This one writes nothing, and waits.
    host.receive(PEER_B, config_push(&founded_by([LOCAL, PEER_B, PEER_C])));
    assert_eq!(host.disk, BootstrapRecord::empty(key(LOCAL)));
    assert!(host.reasons().contains(&"fault"));
}

/// A founder that knows its configuration is normally told to bootstrap. During a fault it waits instead, because the
/// agent could not record that it gave this decision.
#[test]
fn fault_withholds_bootstrap_decision_from_founder() {
    let mut host =
        Host::with_initial_config(config_expecting(3), &founded_by([LOCAL, PEER_B, PEER_C]));
    assert_eq!(host.decision(), "bootstrap");

    host.machine.handle_fault(
        Reason::Fault {
            why: "disk full".to_owned(),
        },
        host.now,
    );

    assert_eq!(
        host.reasons(),
        ["fault"],
        "the start history cannot be saved"
    );
}

/// An agent is quarantined if its state may be a copy. That fault is recognised by its cause, so the text here is arbitrary.
#[test]
fn quarantine_is_the_only_reason_whatever_its_wording() {
    let mut host = Host::new(config_expecting(3));
    assert_eq!(host.reasons(), ["too_few_servers", "no_seeds"]);

    let fault = Reason::Other {
        cause: WaitCause::STATE_COPIED,
        sentence: "a copy".to_owned(),
        remedy: String::new(),
    };

    host.machine.handle_fault(fault.clone(), host.now);

    assert_eq!(host.machine.decision().reasons(), [fault]);
}

#[test]
fn failed_save_holds_messages_and_changes_until_retry_succeeds() {
    let mut host = Host::new(config_expecting(3));
    let prepare_message = |round| message_with(Body::Prepare(prepare(round)));

    host.machine
        .handle_message(id(PEER_B), &prepare_message(Round(5)), host.now);
    let failed_write = host.machine.poll_save().unwrap();
    host.machine.save_failed("disk full".to_owned(), host.now);
    assert!(host.reasons().contains(&"fault"));
    assert_eq!(
        host.machine.poll_message(),
        None,
        "an unsaved promise is withheld"
    );

    // While the write is failing, a later ballot is not promised, and the server's report is kept only in memory.
    host.machine
        .handle_message(id(PEER_B), &prepare_message(Round(6)), host.now);
    let cluster = founded_by([LOCAL, PEER_B, PEER_C]);
    let push = message_with(config_push(&cluster));
    host.machine.handle_message(id(PEER_B), &push, host.now);
    host.server_reports_cluster(&EstablishedReport {
        adopt: true,
        ..cluster_report(cluster.id(), Index(1), &[])
    })
    .unwrap();
    assert!(host.machine.poll_save().is_none());
    assert!(!host.machine.is_durable());
    assert_eq!(host.machine.poll_message(), None);

    // The write finally succeeds.
    assert_eq!(
        failed_write.record().promised.map(|ballot| ballot.round),
        Some(5)
    );
    host.disk = failed_write.record().clone();
    host.machine.saved(failed_write, host.now);
    assert!(!host.reasons().contains(&"fault"));

    let sent = host.save_and_send();
    assert!(
        sent.iter()
            .any(|(_, body)| matches!(body, Body::Promise(_))),
        "{sent:?}"
    );
    let reported_cluster = host.disk.replicated_state.reports[&id(LOCAL)]
        .group
        .as_ref()
        .unwrap()
        .cluster_id;
    assert_eq!(host.disk.promised.unwrap().round, 5);
    assert_eq!(reported_cluster, cluster.id());
    assert!(host.machine.is_durable());
}

#[test]
fn successful_save_does_not_clear_unreadable_record_fault() {
    let mut host = Host::new(config_expecting(3));
    let prepare = prepare(Round(5));
    let message = message_with(Body::Prepare(prepare));
    host.machine.handle_message(id(PEER_B), &message, host.now);
    let unsaved = host.machine.poll_save().unwrap();

    // The record turns out to be corrupt. Then the pending write fails, and succeeds when it is retried.
    host.machine.handle_fault(
        Reason::Fault {
            why: "checksum".to_owned(),
        },
        host.now,
    );
    host.machine.save_failed("disk full".to_owned(), host.now);
    host.machine.saved(unsaved, host.now);

    assert_matches!(host.machine.fault(), Some(Reason::Fault { .. }));
}

#[test]
fn held_messages_are_bounded_during_long_disk_failure() {
    const MAX_HELD_MESSAGES: usize = 1_024;

    let mut host = Host::new(config_expecting(3));
    let prepare_in_round = |round| message_with(Body::Prepare(prepare(Round(round))));
    host.machine
        .handle_message(id(PEER_B), &prepare_in_round(1), host.now);
    let failed_write = host.machine.poll_save().unwrap();
    host.machine.save_failed("disk full".to_owned(), host.now);

    // Nearly 10,000 more requests arrive. No response can be sent until the write succeeds.
    for round in 2..10_000 {
        host.machine
            .handle_message(id(PEER_B), &prepare_in_round(round), host.now);
    }
    host.machine.saved(failed_write, host.now);

    let released_messages = host.save_and_send().len();
    assert!(released_messages > 0);
    assert!(released_messages <= MAX_HELD_MESSAGES);
}

#[test]
fn duplicate_id_is_conflict_and_blocks_voting() {
    let mut host = Host::new(config_expecting(3));
    let addr = "10.0.0.9:7946".parse().unwrap();

    host.set_peer_view(PeerView {
        duplicate: Some(addr),
        ..view_with_peers(2)
    });
    let Decision::Conflict(conflict) = host.machine.decision() else {
        panic!("{:?}", host.machine.decision())
    };
    assert_eq!(conflict.reasons, [Reason::DuplicateId { addr }]);

    let prepare = prepare(Round(5));
    let sent = host.receive(PEER_B, Body::Prepare(prepare));
    assert_eq!(refusal_in(&sent), Some(Refusal::Fault));
}

/// Returns a host whose record has a start history, a report, two clusters and a directive.
fn host_with_populated_record() -> Host {
    let cluster = founded_by([LOCAL, PEER_B, PEER_C]);
    let mut host = Host::with_initial_config(config_expecting(3), &cluster);
    host.server_requests_start(empty_server("first"));
    host.receive_voter_list(
        PEER_B,
        ReportNumber(1),
        voter_list(cluster.id(), Index(4), [LOCAL, PEER_B]),
    );
    host.receive(
        PEER_E,
        config_push(&founded_in(Round(2), [PEER_D, PEER_E, PEER_F])),
    );
    host.machine
        .resolve(cluster.id(), anonymous_author(), host.now)
        .unwrap();
    host.save_and_send();
    host
}

#[test]
fn record_round_trips_as_json_and_rejects_unknown_fields() {
    let host = host_with_populated_record();

    // The record is stored as JSON, apart from the directive scope (`words`), which is a setting.
    let json = serde_json::to_string(&host.disk).unwrap();
    let read = serde_json::from_str::<BootstrapRecord>(&json).unwrap();
    assert_eq!(
        BootstrapRecord {
            directive_scope: host.disk.directive_scope,
            ..read
        },
        host.disk
    );

    let newer = json.replacen('{', r#"{"vote_of_the_future":1,"#, 1);
    assert!(
        serde_json::from_str::<BootstrapRecord>(&newer).is_err(),
        "an unknown field must not be dropped silently"
    );
}

#[test]
fn ballot_and_state_messages_round_trip_as_cbor() {
    let host = host_with_populated_record();
    let named: BTreeSet<NodeId> = (0..3).map(id).collect();
    let ballot = Ballot {
        round: 5,
        node: id(PEER_B),
    };
    let initial_config = founded_by([LOCAL, PEER_B, PEER_C]);
    let bodies = [
        Body::Prepare(Prepare {
            terms: FounderExpectation::Named(named.try_into().unwrap()),
            ..prepare(Round(5))
        }),
        promise(PEER_B, ballot, Some((ballot, &initial_config))),
        Body::Accept(Box::new(Accept {
            ballot,
            terms: three_founders(),
            initial_config: initial_config.clone(),
            counted: electorate_of(3),
        })),
        accepted(PEER_B, ballot, &initial_config),
        Body::Nack(Nack {
            ballot,
            promised: None,
            refusal: Refusal::Fault,
            counted: Some(electorate_of(2)),
        }),
        full_state_push(&host),
        Body::Ask(7),
        Body::Answer(Box::new(ReplicatedStateResponse {
            number: 7,
            replicated_state: host.disk.replicated_state.clone(),
        })),
    ];

    for body in bodies {
        let message = message_with(body);
        let bytes = minicbor::to_vec(&message).unwrap();
        assert_eq!(minicbor::decode::<Message>(&bytes).unwrap(), message);
    }
}

#[test]
fn ignores_message_for_other_cluster_name() {
    let mut host = Host::new(config_expecting(3));

    let other = Message {
        cluster_name: "other".parse().unwrap(),
        body: Body::Prepare(prepare(Round(1))),
    };
    host.machine.handle_message(id(PEER_B), &other, host.now);

    assert_eq!(host.save_and_send(), []);

    let with_own_name = message_with(other.body);
    host.machine
        .handle_message(id(PEER_B), &with_own_name, host.now);
    assert_ne!(host.save_and_send(), []);
}

#[test]
fn does_not_request_announced_state_during_fault() {
    let mut healthy = Host::new(config_expecting(3));
    let mut faulty = Host::new(config_expecting(3));
    faulty.machine.handle_fault(Reason::OldRecord, faulty.now);
    let announcement = message_with(config_push(&founded_by([LOCAL, PEER_B, PEER_C])));

    for host in [&mut healthy, &mut faulty] {
        host.machine
            .handle_message(id(PEER_B), &announcement, host.now);
    }

    assert_matches!(healthy.save_and_send()[..], [(_, Body::Ask(_))]);
    assert_eq!(faulty.save_and_send(), []);
}

/// `afresh` returns the node's record under a new id, or `None` if the node must keep its id.
#[test]
fn node_without_votes_may_take_new_id_unless_server_has_data() {
    let mut host = Host::new(config_expecting(3));
    assert!(host.machine.afresh(key(NEW_IDENTITY)).is_some());

    host.server_reports(server_with_data("a"));
    assert_eq!(host.machine.afresh(key(NEW_IDENTITY)), None);
}

#[test]
fn duplicate_id_takes_precedence_over_rival_cluster() {
    let no_server_id = None;
    let own = founded_by([LOCAL, PEER_B, PEER_C]);
    let rival = founded_in(Round(2), [PEER_D, PEER_E, PEER_F]);

    let addr = "10.0.0.9:7946".parse().unwrap();
    let mut host = Host::with_initial_config(config_expecting(3), &own);

    // Once its server has fetched the decision to bootstrap, the host only warns of a rival.
    host.server_asks_for_decision(no_server_id);
    host.save_and_send();
    host.receive(PEER_E, config_push(&rival));
    assert_eq!(host.decision(), "bootstrap");
    assert_matches!(host.machine.remarks(), [Reason::TwoClusters { .. }, ..]);

    // Another process, at `addr`, uses this node's id.
    host.set_peer_view(PeerView {
        duplicate: Some(addr),
        ..view_with_peers(2)
    });

    let Decision::Conflict(conflict) = host.machine.decision() else {
        panic!("{:?}", host.machine.decision())
    };
    assert_eq!(conflict.reasons, [Reason::DuplicateId { addr }]);
    assert_eq!(conflict.clusters, [own.id()], "the rival is not listed");
}

#[test]
fn pending_override_shows_which_founders_have_accepted() {
    let mut host = Host::new(config_expecting(3));
    host.set_peer_view(view_with_peers(4));

    host.machine
        .override_founders(
            &[id(LOCAL), id(PEER_E)].into(),
            DataLoss::Refused,
            anonymous_author(),
            host.now,
        )
        .unwrap();
    host.save_and_send();
    let Decision::Wait { reasons } = host.machine.decision().clone() else {
        panic!("{:?}", host.machine.decision())
    };
    let [
        Reason::OverridePending {
            others: accepted_by,
            missing,
            ..
        },
    ] = &reasons[..]
    else {
        panic!("{reasons:?}")
    };
    assert_eq!(
        &accepted_by.0[..],
        &[id(LOCAL)][..],
        "only this host has accepted"
    );
    assert_eq!(missing.0.len(), 1, "the other founder has not accepted");
}

#[test]
fn duplicate_id_takes_precedence_over_pending_override() {
    let own = founded_by([LOCAL, PEER_B, PEER_C]);
    let rival = founded_in(Round(2), [PEER_D, PEER_E, PEER_F]);
    let addr = "10.0.0.9:7946".parse().unwrap();
    let mut host = Host::new(config_expecting(3));
    host.set_peer_view(view_with_peers(4));
    let new_founders = [id(LOCAL), id(PEER_E)].into();
    host.machine
        .override_founders(
            &new_founders,
            DataLoss::Refused,
            anonymous_author(),
            host.now,
        )
        .unwrap();
    host.save_and_send();
    assert_eq!(host.reasons(), ["override_pending"]);

    // Two rival clusters would normally be a conflict.
    host.receive(PEER_E, config_push(&own));
    host.receive(PEER_E, config_push(&rival));
    assert_eq!(
        host.reasons(),
        ["override_pending"],
        "other clusters do not cancel the override"
    );

    // Another process uses this node's id. Unlike the two clusters, that turns the wait into a conflict.
    host.set_peer_view(PeerView {
        duplicate: Some(addr),
        ..view_with_peers(4)
    });
    let Decision::Conflict(conflict) = host.machine.decision() else {
        panic!("{:?}", host.machine.decision())
    };
    assert_eq!(conflict.reasons[0], Reason::DuplicateId { addr });
}

#[test]
fn report_exceeding_any_limit_is_invalid() {
    type Change = fn(&mut Report);
    const MAX_COUNTER: u64 = (1 << 48) - 1;
    const MAX_VOTERS: usize = 64;
    const MAX_CONSENTS: u8 = 16;

    let is_valid_after = |change: Change| {
        let holds = ServerDataClaim {
            server_id: "a".to_owned().try_into().unwrap(),
            cluster_id: [1; 16].into(),
            starts: Some(1),
        };
        let mut report = Report {
            number: 1,
            holds: Some(holds),
            group: Some(voter_list([1; 16].into(), Index(1), [PEER_B])),
            ..Report::default()
        };
        change(&mut report);
        report.is_within_limits()
    };

    fn list_of(report: &mut Report) -> &mut GroupReport {
        report.group.as_mut().unwrap()
    }

    let raise_to_limits = |report: &mut Report| {
        report.number = MAX_COUNTER;
        list_of(report).voters = (0..MAX_VOTERS)
            .map(|_| Voter::founder(1, &founder(PEER_B)))
            .collect();
        list_of(report).generation.number = MAX_COUNTER;
        list_of(report).index = ListIndex {
            is_given: false,
            value: MAX_COUNTER,
        };
        report.holds.as_mut().unwrap().starts = Some(MAX_COUNTER);
        report.consents = (0..MAX_CONSENTS)
            .map(|number| ([number; 16].into(), OverrideReply::Begun))
            .collect();
    };

    assert!(is_valid_after(raise_to_limits));
    assert!(
        is_valid_after(|report| list_of(report).index.value = u64::MAX),
        "an index that the server supplies has no limit"
    );

    let excesses: [(&str, Change); 6] = [
        ("report number", |report| report.number = MAX_COUNTER + 1),
        ("voters", |report| {
            list_of(report).voters = (0..=MAX_VOTERS)
                .map(|_| Voter::founder(1, &founder(PEER_B)))
                .collect()
        }),
        ("generation", |report| {
            list_of(report).generation.number = MAX_COUNTER + 1
        }),
        ("agent-assigned index", |report| {
            list_of(report).index = ListIndex {
                is_given: false,
                value: MAX_COUNTER + 1,
            }
        }),
        ("start counter", |report| {
            report.holds.as_mut().unwrap().starts = Some(MAX_COUNTER + 1)
        }),
        ("consents", |report| {
            report.consents = (0..=MAX_CONSENTS)
                .map(|number| ([number; 16].into(), OverrideReply::Begun))
                .collect()
        }),
    ];
    for (limit, exceed) in excesses {
        assert!(!is_valid_after(exceed), "{limit}");
    }
}

#[test]
fn server_id_has_1_to_128_bytes_and_no_line_break() {
    let server_id = |text: &str| ServerId::try_from(text.to_owned());

    assert_eq!(String::from(server_id("a").unwrap()), "a");
    assert!(server_id(&"a".repeat(128)).is_ok());
    assert!(server_id(&"a".repeat(129)).is_err());
    assert!(server_id("").is_err());
    assert!(server_id("a\n").is_err());
}

#[test]
fn named_founders_cannot_be_empty_and_their_quorum_is_a_majority() {
    let named =
        |founders: usize| NamedFounders::try_from((0..founders).map(id).collect::<BTreeSet<_>>());
    assert!(named(0).is_err());

    let five = named(5).unwrap();
    assert_eq!(BTreeSet::from(five.clone()).len(), 5);
    assert_eq!(FounderExpectation::Named(five).quorum(), 3);
}

#[test]
fn parts_of_operator_commands_are_displayed_as_plain_text() {
    assert_eq!(
        DirectiveAction::GoneId(id(PEER_B)).to_string(),
        format!(
            "{} is permanently gone and no longer counts for bootstrap",
            id(PEER_B)
        )
    );
    assert_eq!(
        GoneTarget::Addr(founder(PEER_B).addr).to_string(),
        "10.0.0.2:7946"
    );
    assert_eq!(OverrideReply::Accepted.to_string(), "has accepted");
    assert_eq!(anonymous_author().to_string(), "somebody");
}

#[test]
fn electorate_is_empty_only_without_servers() {
    assert!(Electorate::default().is_empty());
    assert!(!electorate_of(1).is_empty());
}

#[test]
fn cluster_id_keeps_its_bytes_and_is_displayed_with_length_of_uuid() {
    let id: ClusterId = [7; 16].into();

    assert_eq!(id.as_bytes(), &[7; 16]);
    assert_eq!(id.to_string().len(), 36);
}

#[test]
fn node_cannot_take_new_id_after_voting() {
    let can_take_new_id = |host: &Host| host.disk.afresh(key(NEW_IDENTITY)).is_some();
    let mut host = Host::new(config_expecting(3));
    assert!(can_take_new_id(&host));

    host.receive(PEER_B, Body::Prepare(prepare(Round(1))));

    assert!(host.machine.has_voted());
    assert!(!can_take_new_id(&host));
}

/// A node that has voted finds several reasons in turn to distrust its stored votes.
#[test]
fn copied_key_takes_precedence_over_rollback_as_reason_to_wait() {
    let mut host = Host::new(config_expecting(3));
    host.receive(PEER_B, Body::Prepare(prepare(Round(1))));

    for (finding, expected_reason) in [
        (UntrustedRecord::RolledBack, "record_rolled_back"),
        (UntrustedRecord::Copied, "key_was_copied"),
        (UntrustedRecord::RolledBack, "key_was_copied"),
    ] {
        host.machine.doubt(finding, host.now);
        host.save_and_send();

        let reasons = host.reasons();
        assert!(
            reasons.contains(&expected_reason),
            "{expected_reason}: {reasons:?}"
        );
    }
}
