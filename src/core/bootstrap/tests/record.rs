//! Tests of persistent state: no message is sent before the state it depends on is written, and a node with untrusted
//! state does not vote.

use super::*;

#[test]
fn nothing_leaves_before_the_record_is_written() {
    let mut host = Host::new(config(3));
    let prepare = prepare(5, 3);
    let message = Message { cluster_name: name(), body: Body::Prepare(prepare) };
    host.machine.handle_message(id(1), &message, host.now);
    assert_eq!(host.machine.poll_message(), None);
    let first = host.machine.poll_save().unwrap();
    assert!(host.machine.poll_save().is_none());
    let number = host.machine.pace.number_question(id(1));
    let Body::Known(knowledge) = founded(&founding(0..3, 5)) else { panic!() };
    let body = Body::Answer(Box::new(Answer { number, knowledge: *knowledge }));
    host.machine.handle_message(id(1), &Message { cluster_name: name(), body }, host.now);
    host.machine.saved(first, host.now);
    assert!(matches!(host.machine.poll_message().unwrap().message.body, Body::Promise(_)));
    assert_eq!(host.decision(), "wait", "a founding that is not on disk is handed to nobody");
    assert_eq!(host.reasons(), ["saving"]);
    host.drain();
    assert_eq!(host.decision(), "bootstrap");
}

/// A copy of the state may have cast other votes, so the node must not vote even after the copy is gone. The flag is
/// persisted.
#[test]
fn a_doubted_record_votes_no_more_and_a_founding_ends_that() {
    let mut host = Host::new(config(3));
    assert!(host.disk.afresh(key(9)).is_some(), "nobody misses it");
    host.hear(1, Body::Prepare(prepare(1, 3)));
    assert_eq!(host.disk.afresh(key(9)), None, "it has voted");
    for (doubt, code) in [
        (Doubt::RolledBack, "record_rolled_back"),
        (Doubt::Copied, "key_was_copied"),
        (Doubt::RolledBack, "key_was_copied"),
    ] {
        host.machine.doubt(doubt, host.now);
        host.drain();
        assert!(host.reasons().contains(&code), "{:?}", host.reasons());
    }
    let mut host = Host::restarted(config(3), host.disk);
    host.see(sightings(2));
    assert!(accepts(&host.wait(60 * SECOND)).is_empty());
    let said = host.hear(1, Body::Prepare(prepare(9, 3)));
    assert!(matches!(&said[0].1, Body::Nack(Nack { refusal: Refusal::Fault, .. })), "{said:?}");
    assert_eq!(
        host.machine.override_founders(&[id(0), id(1)].into(), DataLoss::Allowed, nobody(), host.now),
        Err(OverrideRefused::Doubted)
    );
    host.hear(1, founded(&founding(0..3, 1)));
    assert_eq!(host.decision(), "bootstrap", "all votes are settled");
    let mut host = Host::knowing(config(3), &founding(0..3, 1));
    host.machine.doubt(Doubt::Copied, host.now);
    host.drain();
    assert_eq!(
        (host.disk.doubt, host.disk.afresh(key(9))),
        (None, None),
        "it is a founder, and nothing is in doubt"
    );
}

/// A reset must not retire a node id that another process is still using.
#[test]
fn a_reset_retires_no_id_that_another_process_has() {
    let mut host = Host::new(config(3));
    for (duplicate, retired) in [(Some(([127, 0, 0, 1], 7946).into()), 0), (None, 1)] {
        host.see(Sightings { duplicate, ..sightings(2) });
        let next = host.machine.reset(key(9), DataLoss::Refused, nobody()).unwrap();
        assert_eq!(next.knowledge.retired.len(), retired);
    }
}

#[test]
fn a_fault_stops_votes_writes_and_foundings() {
    let mut host = Host::new(config(3));
    host.machine.handle_fault(Reason::Fault { why: "checksum".to_owned() }, host.now);
    let prepare = prepare(5, 3);
    let said = host.hear(1, Body::Prepare(prepare));
    assert!(matches!(&said[0].1, Body::Nack(Nack { refusal: Refusal::Fault, .. })));
    host.hear(1, founded(&founding(0..3, 1)));
    assert_eq!(host.disk, FoundingRecord::blank(key(0)));
    assert!(host.reasons().contains(&"fault"));
    let mut host = Host::knowing(config(3), &founding(0..3, 1));
    host.machine.handle_fault(Reason::Fault { why: "disk full".to_owned() }, host.now);
    assert_eq!(host.reasons(), ["fault"], "a note could not be written");
}

#[test]
fn what_the_disk_refuses_is_neither_said_nor_lost_and_is_said_once_it_is_written() {
    let mut host = Host::new(config(3));
    let prepare = |round| prepare(round, 3);
    let message = |round| Message { cluster_name: name(), body: Body::Prepare(prepare(round)) };
    host.machine.handle_message(id(1), &message(5), host.now);
    let refused = host.machine.poll_save().unwrap();
    host.machine.save_failed("disk full".to_owned(), host.now);
    assert!(host.reasons().contains(&"fault"));
    assert_eq!(host.machine.poll_message(), None, "a promise that is not on disk");
    // While the write is failing, a later ballot is not promised, and the server's report is kept only in memory.
    host.machine.handle_message(id(1), &message(6), host.now);
    let cluster = founding(0..3, 1);
    let told = Message { cluster_name: name(), body: founded(&cluster) };
    host.machine.handle_message(id(1), &told, host.now);
    host.machine
        .established(&EstablishedReport { adopt: true, ..report(cluster.id(), 1, &[]) }, host.now)
        .unwrap();
    assert!(host.machine.poll_save().is_none() && !host.machine.is_durable());
    assert_eq!(host.machine.poll_message(), None);
    // The write finally succeeds.
    assert_eq!(refused.record().promised.map(|ballot| ballot.round), Some(5));
    host.disk = refused.record().clone();
    host.machine.saved(refused, host.now);
    assert!(!host.reasons().contains(&"fault"));
    let said = host.drain();
    assert!(said.iter().any(|(_, body)| matches!(body, Body::Promise(_))), "{said:?}");
    let known = host.disk.knowledge.reports[&id(0)].group.as_ref().unwrap().cluster_id;
    assert_eq!(
        (host.disk.promised.unwrap().round, known, host.machine.is_durable()),
        (5, cluster.id(), true)
    );
}

#[test]
fn a_record_that_does_not_read_is_not_mended_by_a_disk_that_writes() {
    let mut host = Host::new(config(3));
    let prepare = prepare(5, 3);
    let message = Message { cluster_name: name(), body: Body::Prepare(prepare) };
    host.machine.handle_message(id(1), &message, host.now);
    let unsaved = host.machine.poll_save().unwrap();
    host.machine.handle_fault(Reason::Fault { why: "checksum".to_owned() }, host.now);
    host.machine.save_failed("disk full".to_owned(), host.now);
    host.machine.saved(unsaved, host.now);
    assert!(matches!(host.machine.fault(), Some(Reason::Fault { .. })));
}

#[test]
fn a_disk_that_refuses_for_days_does_not_fill_the_memory() {
    let mut host = Host::new(config(3));
    let ask = |round| Message { cluster_name: name(), body: Body::Prepare(prepare(round, 3)) };
    host.machine.handle_message(id(1), &ask(1), host.now);
    let refused = host.machine.poll_save().unwrap();
    host.machine.save_failed("disk full".to_owned(), host.now);
    (2..10_000).for_each(|round| host.machine.handle_message(id(1), &ask(round), host.now));
    host.machine.saved(refused, host.now);
    assert!(host.drain().len() <= 1_024);
}

#[test]
fn a_copied_id_is_a_conflict_without_votes() {
    let mut host = Host::new(config(3));
    let addr = "10.0.0.9:7946".parse().unwrap();
    host.see(Sightings { duplicate: Some(addr), ..sightings(2) });
    let Decision::Conflict(conflict) = host.machine.decision() else { panic!() };
    assert_eq!(conflict.reasons, [Reason::DuplicateId { addr }]);
    let prepare = prepare(5, 3);
    let said = host.hear(1, Body::Prepare(prepare));
    assert!(matches!(&said[0].1, Body::Nack(Nack { refusal: Refusal::Fault, .. })));
}

#[test]
fn a_message_survives_the_wire_and_a_record_the_disk() {
    let cluster = founding(0..3, 1);
    let mut host = Host::knowing(config(3), &cluster);
    host.machine.server_begins(blank_server("first"), host.now);
    host.hear(1, reported(1, 1, group(cluster.id(), 4, [0, 1])));
    host.hear(4, founded(&founding(3..6, 2)));
    host.machine.resolve(cluster.id(), nobody(), host.now).unwrap();
    host.drain();
    let json = serde_json::to_string(&host.disk).unwrap();
    let read = serde_json::from_str::<FoundingRecord>(&json).unwrap();
    assert_eq!(FoundingRecord { words: host.disk.words, ..read }, host.disk);
    let newer = json.replacen('{', r#"{"vote_of_the_future":1,"#, 1);
    assert!(
        serde_json::from_str::<FoundingRecord>(&newer).is_err(),
        "an unknown field is not to be forgotten"
    );
    let named: BTreeSet<NodeId> = (0..3).map(id).collect();
    let ballot = Ballot { round: 5, node: id(1) };
    let founding = founding(0..3, 1);
    let bodies = [
        Body::Prepare(Prepare { terms: Terms::Named(named.try_into().unwrap()), ..prepare(5, 3) }),
        promise(1, ballot, Some((ballot, &founding))),
        Body::Accept(Box::new(Accept {
            ballot,
            terms: Terms::Count(3.try_into().unwrap()),
            founding: founding.clone(),
            counted: counted(3),
        })),
        accepted(1, ballot, &founding),
        Body::Nack(Nack { ballot, promised: None, refusal: Refusal::Fault, counted: Some(counted(2)) }),
        known(&host),
        Body::Ask(7),
        Body::Answer(Box::new(Answer { number: 7, knowledge: host.disk.knowledge.clone() })),
    ];
    for body in bodies {
        let message = Message { cluster_name: name(), body };
        let bytes = minicbor::to_vec(&message).unwrap();
        assert_eq!(minicbor::decode::<Message>(&bytes).unwrap(), message);
    }
}

#[test]
fn nothing_is_heard_under_another_name_and_nothing_learnt_while_the_record_does_not_serve() {
    let mut host = Host::new(config(3));
    let other = Message { cluster_name: "other".parse().unwrap(), body: Body::Prepare(prepare(1, 3)) };
    host.machine.handle_message(id(1), &other, host.now);
    assert_eq!(host.drain(), []);
    host.machine.handle_fault(Reason::OldRecord, host.now);
    let known = Message { cluster_name: name(), body: founded(&founding(0..3, 1)) };
    host.machine.handle_message(id(1), &known, host.now);
    assert_eq!(host.drain(), []);
}

#[test]
fn a_node_without_votes_may_start_afresh_unless_its_server_holds_data() {
    let mut host = Host::new(config(3));
    assert!(host.machine.afresh(key(9)).is_some());
    host.machine.server_attests(server_with_data("a"), host.now);
    assert_eq!(host.machine.afresh(key(9)), None);
}

#[test]
fn a_copied_id_goes_before_every_other_reason() {
    let (own, other) = (founding(0..3, 1), founding(3..6, 2));
    let duplicate = Some("10.0.0.9:7946".parse().unwrap());
    let mut host = Host::knowing(config(3), &own);
    host.machine.server_asks(None, host.now);
    host.drain();
    host.hear(4, founded(&other));
    host.see(Sightings { duplicate, ..sightings(2) });
    let Decision::Conflict(conflict) = host.machine.decision() else { panic!() };
    assert_eq!(conflict.clusters, [own.id()], "which cluster is meant is not in question");

    let mut host = Host::new(config(3));
    host.see(sightings(4));
    host.machine.override_founders(&[id(0), id(4)].into(), DataLoss::Refused, nobody(), host.now).unwrap();
    host.drain();
    let Decision::Wait { reasons } = host.machine.decision().clone() else { panic!() };
    let [Reason::OverridePending { others, missing, .. }] = &reasons[..] else { panic!("{reasons:?}") };
    assert_eq!((&others.0[..], missing.0.len()), (&[id(0)][..], 1));
    host.hear(4, founded(&own));
    host.hear(4, founded(&other));
    assert_eq!(host.reasons(), ["override_pending"], "what others found meanwhile does not end it");
    host.see(Sightings { duplicate, ..sightings(4) });
    assert_eq!(host.decision(), "conflict");
}

#[test]
fn a_report_that_keeps_no_bound_is_none() {
    let report = |change: fn(&mut Report)| {
        let holds = Holding {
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
        report.is_sound()
    };
    fn of(report: &mut Report) -> &mut GroupReport {
        report.group.as_mut().unwrap()
    }
    let most = |report: &mut Report| {
        report.number = (1 << 48) - 1;
        of(report).voters = (0..64).map(|_| Voter::founder(1, &founder(1))).collect();
        of(report).generation.number = (1 << 48) - 1;
        of(report).index = ListIndex { is_given: false, value: (1 << 48) - 1 };
        report.holds.as_mut().unwrap().starts = Some((1 << 48) - 1);
        report.consents = (0..16).map(|number| ([number; 16].into(), Consent::Begun)).collect();
    };
    assert!(
        report(most) && report(|report| of(report).index.value = u64::MAX),
        "a server numbers as it likes"
    );
    let wrong: [fn(&mut Report); 6] = [
        |report| report.number = 1 << 48,
        |report| of(report).voters = (0..65).map(|_| Voter::founder(1, &founder(1))).collect(),
        |report| of(report).generation.number = 1 << 48,
        |report| of(report).index = ListIndex { is_given: false, value: 1 << 48 },
        |report| report.holds.as_mut().unwrap().starts = Some(1 << 48),
        |report| report.consents = (0..17).map(|number| ([number; 16].into(), Consent::Begun)).collect(),
    ];
    assert!(wrong.into_iter().all(|wrong| !report(wrong)));
}

#[test]
fn ids_names_and_lists_keep_their_bounds() {
    let server_id = |text: &str| ServerId::try_from(text.to_owned());
    assert_eq!(String::from(server_id("a").unwrap()), "a");
    assert!(server_id(&"a".repeat(128)).is_ok() && server_id(&"a".repeat(129)).is_err());
    assert!(server_id("").is_err() && server_id("a\n").is_err());
    let named = |founders: usize| NamedFounders::try_from((0..founders).map(id).collect::<BTreeSet<_>>());
    assert!(named(0).is_err());
    let five = named(5).unwrap();
    assert_eq!((BTreeSet::from(five.clone()).len(), Terms::Named(five).quorum()), (5, 3));
    assert_eq!(
        Said::GoneId(id(1)).to_string(),
        format!("{} is permanently gone and is no longer counted", id(1))
    );
    assert_eq!(Gone::Addr(founder(1).addr).to_string(), "10.0.0.2:7946");
    assert_eq!(Consent::Accepted.to_string(), "has accepted");
    assert!(Counted::default().is_empty() && !counted(1).is_empty());
    assert_eq!(nobody().to_string(), "somebody");
    let id: ClusterId = [7; 16].into();
    assert_eq!((id.as_bytes(), id.to_string().len()), (&[7; 16], 36));
}
