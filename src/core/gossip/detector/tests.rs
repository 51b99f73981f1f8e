//! Unit tests for the failure detector: each supplies an input and checks the exact actions that result.

use rand::SeedableRng as _;

use super::*;
use crate::gossip::fixture::{ClusterFixture, peer};

/// Builds a suspicion of member `number`, raised by this node's own probe.
fn suspicion(number: u8, evidence: Evidence) -> SuspicionReport {
    SuspicionReport {
        accused: peer(number),
        incarnation: 0,
        evidence,
        source: SuspicionSource::Probe,
    }
}

fn accusation(from: u8, accused: u8, evidence: Evidence) -> Accusation {
    Accusation {
        from: peer(from).id,
        accused: peer(accused),
        incarnation: 0,
        evidence,
    }
}

/// Formats each action as one line of text, omitting payload bytes.
fn describe_actions(out: &[Action]) -> Vec<String> {
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "other actions use their debug format"
    )]
    let line = |action: &Action| match action {
        Action::Broadcast(Rumour::Accused(accusation)) => {
            format!("accuse {:?}", accusation.evidence)
        }
        Action::Send(
            to,
            SwimMessage {
                message: MessageType::Ping(0),
                ..
            },
        ) => {
            format!("warn {}", to.addr().ip())
        }
        Action::Send(to, SwimMessage { updates, items, .. }) => {
            format!(
                "send {} updates and {} items to {}",
                updates.len(),
                items.len(),
                to.addr().ip()
            )
        }
        Action::ScheduleAt(_, TimerEvent::ReviewSuspicion(_)) => "schedule review".to_owned(),
        Action::ScheduleAt(_, TimerEvent::ApplyDeclaration { .. }) => {
            "schedule declaration".to_owned()
        }
        Action::Dial { purpose, .. } => {
            format!(
                "dial for {}",
                format!("{purpose:?}").split('(').next().unwrap()
            )
        }
        Action::ScheduleAfter(_, TimerEvent::ConfirmTimeout(_)) => {
            "schedule confirm timeout".to_owned()
        }
        Action::DeclareFailed { connectivity, .. } => format!("declare failed, {connectivity:?}"),
        Action::Apply(members, Dissemination::Gossiped) => format!("apply {:?}", members[0].status),
        Action::Suspect(suspect) => format!("suspect, {:?}", suspect.source),
        _ => format!("{action:?}"),
    };
    out.iter().map(line).collect()
}

/// Returns a detector with an open suspicion of member 2.
fn detector_with_suspicion(view: &mut ClusterFixture) -> Detector {
    let mut detector = Detector::default();
    view.suspect(2, 0);
    open(&mut detector, view, &suspicion(2, Evidence::Silent));
    detector
}

fn open(
    detector: &mut Detector,
    view: &mut ClusterFixture,
    suspect: &SuspicionReport,
) -> Vec<String> {
    let mut out = vec![];
    let mut rng = StdRng::seed_from_u64(1);
    detector.track_suspicion(suspect, &view.context(), &mut rng, &mut out);
    describe_actions(&out)
}

fn review(detector: &mut Detector, view: &mut ClusterFixture) -> Vec<String> {
    let mut out = vec![];
    let mut rng = StdRng::seed_from_u64(1);
    detector.review(peer(2).id, &view.context(), &mut rng, &mut out);
    describe_actions(&out)
}

#[test]
fn new_suspicion_is_gossiped_notifies_suspect_and_requests_confirmation() {
    let mut view = ClusterFixture::of([2, 3]);
    let mut detector = Detector::default();
    let suspect = suspicion(2, Evidence::Silent);
    assert_eq!(
        open(&mut detector, &mut view, &suspect),
        [""; 0],
        "foca still lists the member as alive"
    );
    view.suspect(2, 0);
    let actions = open(&mut detector, &mut view, &suspect);
    let expected = [
        "accuse Silent",
        "warn 10.0.0.2",
        "send 0 updates and 1 items to 10.0.0.3",
        "schedule review",
    ];
    assert_eq!(actions, expected);
    let check = SuspicionReport {
        source: SuspicionSource::Check,
        ..suspicion(3, Evidence::Silent)
    };
    view.suspect(3, 0);
    let actions = open(&mut detector, &mut view, &check);
    assert_eq!(
        actions,
        ["accuse Silent", "warn 10.0.0.3", "schedule review"],
        "confirmations were already requested"
    );
    assert_eq!(detector.suspicions(), 2);
}

#[test]
fn only_refused_prober_notifies_directly_and_same_members_twice() {
    use Evidence::{Refused, Silent};
    for (source, evidence, count) in [
        (SuspicionSource::Probe, Refused, 64),
        (SuspicionSource::Check, Refused, 0),
        (SuspicionSource::Probe, Silent, 0),
    ] {
        let direct = |notifications: Vec<String>| -> Vec<_> {
            notifications
                .into_iter()
                .filter(|line| line.starts_with("send 1 updates"))
                .collect()
        };
        let (mut view, mut detector) = (ClusterFixture::of(2..=100), Detector::default());
        view.suspect(2, 0);
        let first = direct(open(
            &mut detector,
            &mut view,
            &SuspicionReport {
                source,
                ..suspicion(2, evidence)
            },
        ));
        assert_eq!(first.len(), count, "{source:?}, {evidence:?}");
        view.advance(Duration::from_secs(1));
        for from in [3, 4] {
            view.record_contact(from);
            detector.handle_accusation(accusation(from, 2, evidence), &view.context(), &mut vec![]);
        }
        let declaration = review(&mut detector, &mut view);
        assert_eq!(declaration.last().unwrap(), "declare failed, Connected");
        assert_eq!(direct(declaration), first);
    }
}

#[test]
fn refused_connection_escalates_open_suspicion_once() {
    let mut view = ClusterFixture::of([2, 3]);
    let mut detector = detector_with_suspicion(&mut view);
    let mut add = |evidence| {
        let mut out = vec![];
        assert!(detector.add_evidence(&suspicion(2, evidence), &view.context(), &mut out));
        describe_actions(&out)
    };
    assert_eq!(add(Evidence::Silent), [""; 0]);
    assert_eq!(
        add(Evidence::Refused),
        ["accuse Refused", "schedule review"]
    );
    assert_eq!(add(Evidence::Refused), [""; 0]);
    let mut out = vec![];
    assert!(!detector.add_evidence(&suspicion(3, Evidence::Silent), &view.context(), &mut out));
}

#[test]
fn refuted_suspicion_is_dropped_without_reaching_foca() {
    let mut view = ClusterFixture::of([2, 3]);
    let mut detector = detector_with_suspicion(&mut view);
    view.apply(MemberState::new(peer(2), 1, SwimStatus::Alive));
    view.advance(Duration::from_secs(60));
    assert_eq!(review(&mut detector, &mut view), [""; 0]);
    let mut out = vec![];
    let late = suspicion(2, Evidence::Silent);
    assert!(
        !detector.add_evidence(&late, &view.context(), &mut out),
        "the suspicion was dropped"
    );
}

/// A flooded host may drop a single notification. Without repeats it would never refute, and would be declared failed
/// four seconds later.
#[test]
fn suspect_is_notified_repeatedly_until_timeout() {
    let mut view = ClusterFixture::of([2, 3, 4]);
    let mut detector = detector_with_suspicion(&mut view);
    let mut notifications = 0;
    for _ in 0..30 {
        view.advance(Duration::from_millis(100));
        notifications += review(&mut detector, &mut view)
            .iter()
            .filter(|action| action.starts_with("warn"))
            .count();
    }
    assert_eq!(notifications, 10);
}

#[test]
fn declaration_is_prompt_if_confirmed_and_otherwise_postponed_three_times() {
    let mut view = ClusterFixture::of([2, 3, 4]);
    let mut detector = detector_with_suspicion(&mut view);
    view.advance(Duration::from_millis(900));
    view.record_contact(3);
    assert_eq!(
        review(&mut detector, &mut view),
        ["warn 10.0.0.2", "schedule review"],
        "no confirmation yet"
    );
    for from in [3, 4] {
        let mut out = vec![];
        let report = accusation(from, 2, Evidence::Silent);
        detector.handle_accusation(report, &view.context(), &mut out);
        assert_eq!(describe_actions(&out), ["schedule review"]);
    }
    assert_eq!(
        review(&mut detector, &mut view),
        ["declare failed, Connected"]
    );

    let mut alone = detector_with_suspicion(&mut view);
    let mut late = 0;
    loop {
        view.advance(Duration::from_secs(4));
        view.record_contact(3);
        match &review(&mut alone, &mut view)[..] {
            [declaration] => break assert_eq!(declaration, "declare failed, Connected"),
            again => assert_eq!(again[0], "warn 10.0.0.2"),
        }
        late += 1;
    }
    assert_eq!(late, 3);
}

#[test]
fn isolated_node_delays_declaration_then_marks_it_cut_off() {
    let mut view = ClusterFixture::of([2, 3]);
    view.record_contact(3);
    let mut detector = detector_with_suspicion(&mut view);
    view.advance(Duration::from_secs(20));
    assert_eq!(review(&mut detector, &mut view)[0], "warn 10.0.0.2");
    view.advance(Duration::from_secs(6));
    assert_eq!(review(&mut detector, &mut view), ["declare failed, CutOff"]);
}

/// A node that stalls for eight seconds, runs for a millisecond and stalls again must not declare healthy members
/// failed afterwards.
#[test]
fn brief_contact_does_not_let_isolated_node_declare_failures() {
    let mut view = ClusterFixture::of([2, 3, 4]);
    view.record_contact(3);
    view.advance(Duration::from_secs(8));
    let mut detector = detector_with_suspicion(&mut view);
    for from in [3, 4] {
        detector.handle_accusation(
            accusation(from, 2, Evidence::Silent),
            &view.context(),
            &mut vec![],
        );
    }
    view.record_contact(3);
    let mut next = |heard: bool| {
        view.advance(Duration::from_millis(500));
        if heard {
            view.record_contact(3);
        }
        view.advance(Duration::from_millis(500));
        review(&mut detector, &mut view).remove(0)
    };
    assert_eq!(
        next(false),
        "warn 10.0.0.2",
        "this node was isolated when the timeout started"
    );
    assert_eq!(
        next(false),
        "warn 10.0.0.2",
        "no contact since the timeout restarted"
    );
    assert_eq!(next(true), "declare failed, Connected");
}

#[test]
fn remote_declaration_applies_only_after_time_to_refute() {
    let mut view = ClusterFixture::of([2, 3]);
    let mut detector = Detector::default();
    let hear = |detector: &mut Detector, view: &ClusterFixture| {
        let mut out = vec![];
        detector.handle_declaration(&MemberState::down(peer(2)), &view.context(), &mut out);
        describe_actions(&out)
    };
    assert_eq!(
        hear(&mut detector, &view),
        ["suspect, Declaration"],
        "the member is not yet suspect here"
    );
    view.is_settling = true;
    assert_eq!(
        hear(&mut detector, &view),
        [""; 0],
        "this node has just rejoined after a partition"
    );
    view.is_settling = false;
    view.suspect(2, 0);
    assert_eq!(hear(&mut detector, &view), ["schedule declaration"]);
    assert_eq!(
        hear(&mut detector, &view),
        [""; 0],
        "the timer is already scheduled"
    );
    view.advance(Timing::LAN.refute_timeout());
    let mut out = vec![];
    detector.apply_declaration(&peer(2), 0, &view.context(), &mut out);
    assert_eq!(describe_actions(&out), ["apply Down"]);
    assert_eq!(hear(&mut detector, &view), ["apply Down"]);
    let declared = SuspicionReport {
        source: SuspicionSource::Declaration,
        ..suspicion(2, Evidence::Silent)
    };
    open(&mut detector, &mut view, &declared);
    assert_eq!(
        hear(&mut detector, &view),
        [""; 0],
        "the local suspicion must time out first"
    );
}

#[test]
fn reminders_to_responsive_suspect_are_rate_limited() {
    let mut view = ClusterFixture::of([2]);
    let mut detector = Detector::default();
    let mut remind = |view: &ClusterFixture| {
        let mut out = vec![];
        detector.remind(&peer(2), &view.context(), &mut out);
        describe_actions(&out)
    };
    assert_eq!(remind(&view), [""; 0], "the member is not suspect");
    view.suspect(2, 0);
    assert_eq!(remind(&view), ["warn 10.0.0.2"]);
    assert_eq!(remind(&view), [""; 0]);
    view.advance(Timing::LAN.refute_timeout());
    assert_eq!(remind(&view), ["warn 10.0.0.2"]);
}

#[test]
fn confirm_probe_uses_udp_and_tcp_and_reports_to_requesters() {
    let mut view = ClusterFixture::of([2, 3, 4]);
    let mut detector = Detector::default();
    let check = |detector: &mut Detector, view: &ClusterFixture, asker| {
        let mut out = vec![];
        detector.start_confirm_probe(peer(asker), &peer(2), 0, &view.context(), &mut out);
        describe_actions(&out)
    };
    let probe_actions = [
        "warn 10.0.0.2",
        "dial for Check",
        "schedule confirm timeout",
    ];
    assert_eq!(check(&mut detector, &view, 3), probe_actions);
    assert_eq!(
        check(&mut detector, &view, 4),
        [""; 0],
        "a confirmation probe is in progress"
    );
    view.advance(Duration::from_millis(5));
    view.record_contact(2);
    let mut out = vec![];
    detector.end_tcp_probe(DialPurpose::Check(peer(2)), None, &view.context(), &mut out);
    let replies = [
        "send 1 updates and 0 items to 10.0.0.3",
        "send 1 updates and 0 items to 10.0.0.4",
    ];
    assert_eq!(describe_actions(&out), replies, "the suspect responded");
    check(&mut detector, &view, 3);
    let mut out = vec![];
    detector.end_tcp_probe(
        DialPurpose::Check(peer(2)),
        Some(&DialError::Refused),
        &view.context(),
        &mut out,
    );
    assert_eq!(
        describe_actions(&out),
        ["suspect, Check", "send 0 updates and 1 items to 10.0.0.3"]
    );
    view.apply(MemberState::new(peer(2), 1, SwimStatus::Alive));
    let known = ["send 1 updates and 0 items to 10.0.0.3"];
    assert_eq!(
        check(&mut detector, &view, 3),
        known,
        "the suspicion was already refuted"
    );
}

#[test]
fn refutes_accusations_of_self_and_drops_those_of_unknown_nodes() {
    let view = ClusterFixture::of([2]);
    let mut detector = Detector::default();
    let mut hear = |from, accused| {
        let mut out = vec![];
        let report = accusation(from, accused, Evidence::Silent);
        detector.handle_accusation(report, &view.context(), &mut out);
        describe_actions(&out)
    };
    assert_eq!(hear(3, 1), ["apply Suspect"], "foca refutes the accusation");
    assert_eq!(hear(3, 9), [""; 0]);
    assert_eq!(hear(3, 2), [""; 0], "this node has no open suspicion");
    assert_eq!(detector.confirmations.len(), 1);
}

/// Sends accusations from invented nodes, with ever higher incarnations and generations, and against members that do
/// not exist.
#[test]
fn hostile_member_cannot_grow_accusation_table_without_limit() {
    let view = ClusterFixture::of([2]);
    let mut detector = Detector::default();
    for number in 0..3_000_u16 {
        let from = NodeId::try_from((u128::from(number) << 8 | 7).to_be_bytes()).unwrap();
        let unknown = Peer::new(from, peer(2).addr(), peer(2).epoch(), 0);
        let later = peer(2).with_generation(crate::node::Epoch(u64::from(number)), 0);
        for accused in [peer(2), later, unknown] {
            for evidence in [Evidence::Silent, Evidence::Refused] {
                let accusation = Accusation {
                    from,
                    accused,
                    incarnation: number,
                    evidence,
                };
                detector.handle_accusation(accusation, &view.context(), &mut vec![]);
            }
        }
    }
    let kept = detector.confirmations.len();
    assert!(kept <= 6, "{kept} accusations are stored");
}
