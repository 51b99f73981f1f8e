//! Tests of persistent state: no message is sent before the state it depends on is written, and a node with untrusted
//! state does not vote.

use super::*;

#[test]
fn messages_and_decision_are_held_until_record_is_saved() {
    let mut host = Host::new(config(3));
    let prepare = prepare(5, 3);
    let message = Message {
        cluster_name: name(),
        body: Body::Prepare(prepare),
    };
    host.machine.handle_message(id(1), &message, host.now);
    assert_eq!(host.machine.poll_message(), None);
    let first = host.machine.poll_save().unwrap();
    assert!(host.machine.poll_save().is_none());
    let number = host.machine.timers.state_request_nonce(id(1));
    let Body::Known(state) = config_push(&initial_config_of(0..3, 5)) else {
        panic!()
    };
    let body = Body::Answer(Box::new(ReplicatedStateResponse {
        number,
        knowledge: *state,
    }));
    host.machine.handle_message(
        id(1),
        &Message {
            cluster_name: name(),
            body,
        },
        host.now,
    );
    host.machine.saved(first, host.now);
    assert!(matches!(
        host.machine.poll_message().unwrap().message.body,
        Body::Promise(_)
    ));
    assert_eq!(
        host.decision(),
        "wait",
        "an unsaved configuration is not handed to the server"
    );
    assert_eq!(host.reasons(), ["saving"]);
    host.drain();
    assert_eq!(host.decision(), "bootstrap");
}

/// A copy of the state may have cast other votes, so the node must not vote even after the copy is gone. The flag is
/// persisted.
#[test]
fn untrusted_record_blocks_voting_until_config_is_chosen() {
    let mut host = Host::new(config(3));
    assert!(
        host.disk.afresh(key(9)).is_some(),
        "an unused id may be replaced"
    );
    host.receive(1, Body::Prepare(prepare(1, 3)));
    assert_eq!(host.disk.afresh(key(9)), None, "it has voted");
    for (distrust, code) in [
        (UntrustedRecord::RolledBack, "record_rolled_back"),
        (UntrustedRecord::Copied, "key_was_copied"),
        (UntrustedRecord::RolledBack, "key_was_copied"),
    ] {
        host.machine.doubt(distrust, host.now);
        host.drain();
        assert!(host.reasons().contains(&code), "{:?}", host.reasons());
    }
    let mut host = Host::restarted(config(3), host.disk);
    host.set_peer_view(view_with_peers(2));
    assert!(accepts(&host.wait(60 * SECOND)).is_empty());
    let sent = host.receive(1, Body::Prepare(prepare(9, 3)));
    assert!(
        matches!(
            &sent[0].1,
            Body::Nack(Nack {
                refusal: Refusal::Fault,
                ..
            })
        ),
        "{sent:?}"
    );
    assert_eq!(
        host.machine.override_founders(
            &[id(0), id(1)].into(),
            DataLoss::Allowed,
            anonymous_author(),
            host.now
        ),
        Err(OverrideRefused::Doubted)
    );
    host.receive(1, config_push(&initial_config_of(0..3, 1)));
    assert_eq!(
        host.decision(),
        "bootstrap",
        "earlier votes no longer matter"
    );
    let mut host = Host::with_initial_config(config(3), &initial_config_of(0..3, 1));
    host.machine.doubt(UntrustedRecord::Copied, host.now);
    host.drain();
    assert_eq!(
        (host.disk.doubt, host.disk.afresh(key(9))),
        (None, None),
        "a founder keeps its id, and its record stays trusted"
    );
}

/// A reset must not retire a node id that another process is still using.
#[test]
fn reset_does_not_retire_id_used_by_another_process() {
    let mut host = Host::new(config(3));
    for (duplicate, retired) in [(Some(([127, 0, 0, 1], 7946).into()), 0), (None, 1)] {
        host.set_peer_view(PeerView {
            duplicate,
            ..view_with_peers(2)
        });
        let next = host
            .machine
            .reset(key(9), DataLoss::Refused, anonymous_author())
            .unwrap();
        assert_eq!(next.knowledge.retired.len(), retired);
    }
}

#[test]
fn fault_stops_voting_saving_and_bootstrap() {
    let mut host = Host::new(config(3));
    host.machine.handle_fault(
        Reason::Fault {
            why: "checksum".to_owned(),
        },
        host.now,
    );
    let prepare = prepare(5, 3);
    let sent = host.receive(1, Body::Prepare(prepare));
    assert!(matches!(
        &sent[0].1,
        Body::Nack(Nack {
            refusal: Refusal::Fault,
            ..
        })
    ));
    host.receive(1, config_push(&initial_config_of(0..3, 1)));
    assert_eq!(host.disk, BootstrapRecord::blank(key(0)));
    assert!(host.reasons().contains(&"fault"));
    let mut host = Host::with_initial_config(config(3), &initial_config_of(0..3, 1));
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

#[test]
fn quarantine_is_the_only_reason_whatever_its_wording() {
    let mut host = Host::new(config(3));
    let fault = Reason::NotAdmitted {
        why: "a copy".to_owned(),
        remedy: String::new(),
    };
    host.machine.handle_fault(fault.clone(), host.now);
    assert_eq!(host.machine.decision().reasons(), [fault]);
}

#[test]
fn failed_save_holds_messages_and_changes_until_retry_succeeds() {
    let mut host = Host::new(config(3));
    let prepare = |round| prepare(round, 3);
    let message = |round| Message {
        cluster_name: name(),
        body: Body::Prepare(prepare(round)),
    };
    host.machine.handle_message(id(1), &message(5), host.now);
    let refused = host.machine.poll_save().unwrap();
    host.machine.save_failed("disk full".to_owned(), host.now);
    assert!(host.reasons().contains(&"fault"));
    assert_eq!(
        host.machine.poll_message(),
        None,
        "an unsaved promise is withheld"
    );
    // While the write is failing, a later ballot is not promised, and the server's report is kept only in memory.
    host.machine.handle_message(id(1), &message(6), host.now);
    let cluster = initial_config_of(0..3, 1);
    let push = Message {
        cluster_name: name(),
        body: config_push(&cluster),
    };
    host.machine.handle_message(id(1), &push, host.now);
    host.machine
        .established(
            &EstablishedReport {
                adopt: true,
                ..report(cluster.id(), 1, &[])
            },
            host.now,
        )
        .unwrap();
    assert!(host.machine.poll_save().is_none() && !host.machine.is_durable());
    assert_eq!(host.machine.poll_message(), None);
    // The write finally succeeds.
    assert_eq!(
        refused.record().promised.map(|ballot| ballot.round),
        Some(5)
    );
    host.disk = refused.record().clone();
    host.machine.saved(refused, host.now);
    assert!(!host.reasons().contains(&"fault"));
    let sent = host.drain();
    assert!(
        sent.iter()
            .any(|(_, body)| matches!(body, Body::Promise(_))),
        "{sent:?}"
    );
    let known = host.disk.knowledge.reports[&id(0)]
        .group
        .as_ref()
        .unwrap()
        .cluster_id;
    assert_eq!(
        (
            host.disk.promised.unwrap().round,
            known,
            host.machine.is_durable()
        ),
        (5, cluster.id(), true)
    );
}

#[test]
fn successful_save_does_not_clear_unreadable_record_fault() {
    let mut host = Host::new(config(3));
    let prepare = prepare(5, 3);
    let message = Message {
        cluster_name: name(),
        body: Body::Prepare(prepare),
    };
    host.machine.handle_message(id(1), &message, host.now);
    let unsaved = host.machine.poll_save().unwrap();
    host.machine.handle_fault(
        Reason::Fault {
            why: "checksum".to_owned(),
        },
        host.now,
    );
    host.machine.save_failed("disk full".to_owned(), host.now);
    host.machine.saved(unsaved, host.now);
    assert!(matches!(host.machine.fault(), Some(Reason::Fault { .. })));
}

#[test]
fn held_messages_are_bounded_during_long_disk_failure() {
    let mut host = Host::new(config(3));
    let ask = |round| Message {
        cluster_name: name(),
        body: Body::Prepare(prepare(round, 3)),
    };
    host.machine.handle_message(id(1), &ask(1), host.now);
    let refused = host.machine.poll_save().unwrap();
    host.machine.save_failed("disk full".to_owned(), host.now);
    (2..10_000).for_each(|round| host.machine.handle_message(id(1), &ask(round), host.now));
    host.machine.saved(refused, host.now);
    assert!(host.drain().len() <= 1_024);
}

#[test]
fn duplicate_id_is_conflict_and_blocks_voting() {
    let mut host = Host::new(config(3));
    let addr = "10.0.0.9:7946".parse().unwrap();
    host.set_peer_view(PeerView {
        duplicate: Some(addr),
        ..view_with_peers(2)
    });
    let Decision::Conflict(conflict) = host.machine.decision() else {
        panic!()
    };
    assert_eq!(conflict.reasons, [Reason::DuplicateId { addr }]);
    let prepare = prepare(5, 3);
    let sent = host.receive(1, Body::Prepare(prepare));
    assert!(matches!(
        &sent[0].1,
        Body::Nack(Nack {
            refusal: Refusal::Fault,
            ..
        })
    ));
}

#[test]
fn messages_and_record_round_trip() {
    let cluster = initial_config_of(0..3, 1);
    let mut host = Host::with_initial_config(config(3), &cluster);
    host.machine.server_begins(empty_server("first"), host.now);
    host.receive(1, group_report_push(1, 1, group(cluster.id(), 4, [0, 1])));
    host.receive(4, config_push(&initial_config_of(3..6, 2)));
    host.machine
        .resolve(cluster.id(), anonymous_author(), host.now)
        .unwrap();
    host.drain();
    let json = serde_json::to_string(&host.disk).unwrap();
    let read = serde_json::from_str::<BootstrapRecord>(&json).unwrap();
    assert_eq!(
        BootstrapRecord {
            words: host.disk.words,
            ..read
        },
        host.disk
    );
    let newer = json.replacen('{', r#"{"vote_of_the_future":1,"#, 1);
    assert!(
        serde_json::from_str::<BootstrapRecord>(&newer).is_err(),
        "an unknown field must not be dropped silently"
    );
    let named: BTreeSet<NodeId> = (0..3).map(id).collect();
    let ballot = Ballot {
        round: 5,
        node: id(1),
    };
    let initial_config = initial_config_of(0..3, 1);
    let bodies = [
        Body::Prepare(Prepare {
            terms: FounderExpectation::Named(named.try_into().unwrap()),
            ..prepare(5, 3)
        }),
        promise(1, ballot, Some((ballot, &initial_config))),
        Body::Accept(Box::new(Accept {
            ballot,
            terms: FounderExpectation::Count(3.try_into().unwrap()),
            founding: initial_config.clone(),
            counted: electorate_of(3),
        })),
        accepted(1, ballot, &initial_config),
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
            knowledge: host.disk.knowledge.clone(),
        })),
    ];
    for body in bodies {
        let message = Message {
            cluster_name: name(),
            body,
        };
        let bytes = minicbor::to_vec(&message).unwrap();
        assert_eq!(minicbor::decode::<Message>(&bytes).unwrap(), message);
    }
}

#[test]
fn ignores_other_cluster_names_and_state_received_during_fault() {
    let mut host = Host::new(config(3));
    let other = Message {
        cluster_name: "other".parse().unwrap(),
        body: Body::Prepare(prepare(1, 3)),
    };
    host.machine.handle_message(id(1), &other, host.now);
    assert_eq!(host.drain(), []);
    host.machine.handle_fault(Reason::OldRecord, host.now);
    let known = Message {
        cluster_name: name(),
        body: config_push(&initial_config_of(0..3, 1)),
    };
    host.machine.handle_message(id(1), &known, host.now);
    assert_eq!(host.drain(), []);
}

#[test]
fn node_without_votes_may_take_new_id_unless_server_has_data() {
    let mut host = Host::new(config(3));
    assert!(host.machine.afresh(key(9)).is_some());
    host.machine.server_attests(server_with_data("a"), host.now);
    assert_eq!(host.machine.afresh(key(9)), None);
}

#[test]
fn duplicate_id_takes_precedence_over_other_reasons() {
    let (own, other) = (initial_config_of(0..3, 1), initial_config_of(3..6, 2));
    let duplicate = Some("10.0.0.9:7946".parse().unwrap());
    let mut host = Host::with_initial_config(config(3), &own);
    host.machine.server_asks(None, host.now);
    host.drain();
    host.receive(4, config_push(&other));
    host.set_peer_view(PeerView {
        duplicate,
        ..view_with_peers(2)
    });
    let Decision::Conflict(conflict) = host.machine.decision() else {
        panic!()
    };
    assert_eq!(
        conflict.clusters,
        [own.id()],
        "only the node's own cluster is listed"
    );

    let mut host = Host::new(config(3));
    host.set_peer_view(view_with_peers(4));
    host.machine
        .override_founders(
            &[id(0), id(4)].into(),
            DataLoss::Refused,
            anonymous_author(),
            host.now,
        )
        .unwrap();
    host.drain();
    let Decision::Wait { reasons } = host.machine.decision().clone() else {
        panic!()
    };
    let [
        Reason::OverridePending {
            others, missing, ..
        },
    ] = &reasons[..]
    else {
        panic!("{reasons:?}")
    };
    assert_eq!((&others.0[..], missing.0.len()), (&[id(0)][..], 1));
    host.receive(4, config_push(&own));
    host.receive(4, config_push(&other));
    assert_eq!(
        host.reasons(),
        ["override_pending"],
        "other clusters do not cancel the override"
    );
    host.set_peer_view(PeerView {
        duplicate,
        ..view_with_peers(4)
    });
    assert_eq!(host.decision(), "conflict");
}

#[test]
fn report_exceeding_any_limit_is_invalid() {
    let report = |change: fn(&mut Report)| {
        let holds = ServerDataClaim {
            server_id: "a".to_owned().try_into().unwrap(),
            cluster_id: [1; 16].into(),
            starts: Some(1),
        };
        let mut report = Report {
            number: 1,
            holds: Some(holds),
            group: Some(group([1; 16].into(), 1, [1])),
            ..Report::default()
        };
        change(&mut report);
        report.is_within_limits()
    };
    fn of(report: &mut Report) -> &mut GroupReport {
        report.group.as_mut().unwrap()
    }
    let max = |report: &mut Report| {
        report.number = (1 << 48) - 1;
        of(report).voters = (0..64).map(|_| Voter::founder(1, &founder(1))).collect();
        of(report).generation.number = (1 << 48) - 1;
        of(report).index = ListIndex {
            is_given: false,
            value: (1 << 48) - 1,
        };
        report.holds.as_mut().unwrap().starts = Some((1 << 48) - 1);
        report.consents = (0..16)
            .map(|number| ([number; 16].into(), OverrideReply::Begun))
            .collect();
    };
    assert!(
        report(max) && report(|report| of(report).index.value = u64::MAX),
        "values at the limits, and any server-supplied index, are valid"
    );
    let wrong: [fn(&mut Report); 6] = [
        |report| report.number = 1 << 48,
        |report| of(report).voters = (0..65).map(|_| Voter::founder(1, &founder(1))).collect(),
        |report| of(report).generation.number = 1 << 48,
        |report| {
            of(report).index = ListIndex {
                is_given: false,
                value: 1 << 48,
            }
        },
        |report| report.holds.as_mut().unwrap().starts = Some(1 << 48),
        |report| {
            report.consents = (0..17)
                .map(|number| ([number; 16].into(), OverrideReply::Begun))
                .collect()
        },
    ];
    assert!(wrong.into_iter().all(|wrong| !report(wrong)));
}

#[test]
fn ids_and_founder_lists_are_validated_and_displayed() {
    let server_id = |text: &str| ServerId::try_from(text.to_owned());
    assert_eq!(String::from(server_id("a").unwrap()), "a");
    assert!(server_id(&"a".repeat(128)).is_ok() && server_id(&"a".repeat(129)).is_err());
    assert!(server_id("").is_err() && server_id("a\n").is_err());
    let named =
        |founders: usize| NamedFounders::try_from((0..founders).map(id).collect::<BTreeSet<_>>());
    assert!(named(0).is_err());
    let five = named(5).unwrap();
    assert_eq!(
        (
            BTreeSet::from(five.clone()).len(),
            FounderExpectation::Named(five).quorum()
        ),
        (5, 3)
    );
    assert_eq!(
        DirectiveAction::GoneId(id(1)).to_string(),
        format!(
            "{} is permanently gone and no longer counts for bootstrap",
            id(1)
        )
    );
    assert_eq!(
        GoneTarget::Addr(founder(1).addr).to_string(),
        "10.0.0.2:7946"
    );
    assert_eq!(OverrideReply::Accepted.to_string(), "has accepted");
    assert!(Electorate::default().is_empty() && !electorate_of(1).is_empty());
    assert_eq!(anonymous_author().to_string(), "somebody");
    let id: ClusterId = [7; 16].into();
    assert_eq!((id.as_bytes(), id.to_string().len()), (&[7; 16], 36));
}
