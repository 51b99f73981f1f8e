//! Unit tests for the failure detector: each supplies an input and checks the exact actions that result.

use rand::SeedableRng as _;

use super::*;
use crate::gossip::fixture::{ClusterFixture, peer, signed_leave};

const LOCAL: u8 = 1;
const SUSPECT: u8 = 2;
const WITNESS: u8 = 3;
const OTHER_WITNESS: u8 = 4;
const NON_MEMBER: u8 = 9;

const NO_ACTIONS: [&str; 0] = [];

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

/// Returns the name of a member's constant, or its IP address if it has none.
fn role_of(member: &Peer) -> String {
    let ip = member.addr().ip();
    for (number, role) in [
        (SUSPECT, "SUSPECT"),
        (WITNESS, "WITNESS"),
        (OTHER_WITNESS, "OTHER_WITNESS"),
    ] {
        if peer(number).addr().ip() == ip {
            return role.to_owned();
        }
    }
    ip.to_string()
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
            format!("warn {}", role_of(to))
        }
        Action::Send(
            to,
            SwimMessage {
                message: MessageType::Ping(_),
                ..
            },
        ) => format!("ping {}", role_of(to)),
        Action::ScheduleAfter(_, TimerEvent::ExtraProbe { .. }) => {
            "schedule probe retry".to_owned()
        }
        Action::Send(to, SwimMessage { updates, items, .. }) => {
            format!(
                "send {} updates and {} items to {}",
                updates.len(),
                items.len(),
                role_of(to)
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
        Action::DeclareFailed { connectivity, .. } => {
            format!("declare failed while {connectivity:?}")
        }
        Action::Apply(members, Dissemination::Gossiped) => format!("apply {:?}", members[0].status),
        Action::Suspect(suspect) => format!("suspect because of {:?}", suspect.source),
        _ => format!("{action:?}"),
    };
    out.iter().map(line).collect()
}

/// Returns a detector with an open suspicion of `SUSPECT`.
fn detector_with_suspicion(view: &mut ClusterFixture) -> Detector {
    let mut detector = Detector::default();
    view.suspect(SUSPECT, 0);
    open_suspicion(&mut detector, view, &suspicion(SUSPECT, Evidence::Silent));
    detector
}

fn open_suspicion(
    detector: &mut Detector,
    view: &mut ClusterFixture,
    suspect: &SuspicionReport,
) -> Vec<String> {
    let mut out = vec![];
    let mut rng = StdRng::seed_from_u64(1);
    detector.track_suspicion(suspect, &view.context(), &mut rng, &mut out);
    describe_actions(&out)
}

fn review_suspicion(detector: &mut Detector, view: &mut ClusterFixture) -> Vec<String> {
    let mut out = vec![];
    let mut rng = StdRng::seed_from_u64(1);
    detector.review(peer(SUSPECT).id, &view.context(), &mut rng, &mut out);
    describe_actions(&out)
}

#[test]
fn new_suspicion_is_gossiped_notifies_suspect_and_requests_confirmation() {
    let mut view = ClusterFixture::of([SUSPECT, WITNESS]);
    let mut detector = Detector::default();
    let suspect = suspicion(SUSPECT, Evidence::Silent);

    assert_eq!(
        open_suspicion(&mut detector, &mut view, &suspect),
        NO_ACTIONS,
        "the member is still listed as alive"
    );

    let ask_witness_to_confirm = "send 0 updates and 1 items to WITNESS";
    view.suspect(SUSPECT, 0);
    let actions = open_suspicion(&mut detector, &mut view, &suspect);
    let expected = [
        "accuse Silent",
        "warn SUSPECT",
        ask_witness_to_confirm,
        "schedule review",
    ];
    assert_eq!(actions, expected);
}

/// A `Check` is a probe that another node has requested. That node has already asked for confirmations.
#[test]
fn suspicion_from_requested_check_asks_nobody_to_confirm() {
    let mut view = ClusterFixture::of([SUSPECT, WITNESS]);
    let mut detector = detector_with_suspicion(&mut view);
    assert_eq!(detector.suspicions(), 1);

    // A check of a second member goes unanswered.
    let check = SuspicionReport {
        source: SuspicionSource::Check,
        ..suspicion(WITNESS, Evidence::Silent)
    };
    view.suspect(WITNESS, 0);
    let actions = open_suspicion(&mut detector, &mut view, &check);
    assert_eq!(
        actions,
        ["accuse Silent", "warn WITNESS", "schedule review"],
        "only the accused member gets a message"
    );
    assert_eq!(detector.suspicions(), 2);
}

/// A refused connection indicates a crash. The node whose scheduled `Probe` finds it notifies members directly, first
/// of the suspicion and then of the failure. A node that only ran a `Check` at another's request leaves that to gossip.
#[test]
fn prober_that_finds_crash_notifies_same_members_of_suspicion_and_failure() {
    use Evidence::{Refused, Silent};
    const MAX_NOTIFIED: usize = 64;

    for (source, evidence, expected_notified) in [
        (SuspicionSource::Probe, Refused, MAX_NOTIFIED),
        (SuspicionSource::Check, Refused, 0),
        (SuspicionSource::Probe, Silent, 0),
    ] {
        // A direct notification is a message with one update: the suspect's new state.
        let direct_notifications = |notifications: Vec<String>| -> Vec<_> {
            notifications
                .into_iter()
                .filter(|line| line.starts_with("send 1 updates"))
                .collect()
        };
        let more_members_than_limit = 2..=100;
        let mut view = ClusterFixture::of(more_members_than_limit);
        let mut detector = Detector::default();
        let incarnation = 0;
        view.suspect(SUSPECT, incarnation);

        let report = SuspicionReport {
            source,
            ..suspicion(SUSPECT, evidence)
        };
        let actions = open_suspicion(&mut detector, &mut view, &report);
        let notified_of_suspicion = direct_notifications(actions);
        assert_eq!(
            notified_of_suspicion.len(),
            expected_notified,
            "{source:?}, {evidence:?}"
        );

        // Two witnesses confirm the suspicion, and it times out.
        view.advance(Duration::from_secs(1));
        for from in [WITNESS, OTHER_WITNESS] {
            view.record_contact(from);
            detector.handle_accusation(
                accusation(from, SUSPECT, evidence),
                &view.context(),
                &mut vec![],
            );
        }
        let declaration = review_suspicion(&mut detector, &mut view);
        assert_eq!(
            declaration.last().unwrap(),
            "declare failed while Connected",
            "{source:?}, {evidence:?}"
        );
        let notified_of_failure = direct_notifications(declaration);
        assert_eq!(
            notified_of_failure, notified_of_suspicion,
            "{source:?}, {evidence:?}"
        );
    }
}

#[test]
fn refused_connection_escalates_open_suspicion_once() {
    let mut view = ClusterFixture::of([SUSPECT, WITNESS]);
    let mut detector = detector_with_suspicion(&mut view);
    let mut add = |evidence| {
        let mut out = vec![];
        assert!(detector.add_evidence(&suspicion(SUSPECT, evidence), &view.context(), &mut out));
        describe_actions(&out)
    };

    assert_eq!(
        add(Evidence::Silent),
        NO_ACTIONS,
        "the suspicion already rests on silence"
    );

    // A refusal is stronger evidence, so the node gossips a new accusation and reschedules the timeout.
    assert_eq!(
        add(Evidence::Refused),
        ["accuse Refused", "schedule review"]
    );
    assert_eq!(
        add(Evidence::Refused),
        NO_ACTIONS,
        "the refusal is already known"
    );

    // Evidence against a member without an open suspicion is not taken.
    let mut out = vec![];
    assert!(!detector.add_evidence(
        &suspicion(WITNESS, Evidence::Silent),
        &view.context(),
        &mut out
    ));
}

#[test]
fn refuted_suspicion_is_dropped_without_reaching_foca() {
    let mut view = ClusterFixture::of([SUSPECT, WITNESS]);
    let mut detector = detector_with_suspicion(&mut view);

    // The suspect refutes with a higher incarnation.
    view.apply(MemberState::new(peer(SUSPECT), 1, SwimStatus::Alive));
    view.advance(Duration::from_secs(60));

    // The timeout is long past, but the review emits no "declare failed", the action that would tell foca.
    assert_eq!(review_suspicion(&mut detector, &mut view), NO_ACTIONS);
    let mut out = vec![];
    let late = suspicion(SUSPECT, Evidence::Silent);
    assert!(
        !detector.add_evidence(&late, &view.context(), &mut out),
        "the suspicion was dropped"
    );
}

/// A flooded host may drop a single notification. Without repeats it would never refute, and would be declared failed
/// four seconds later.
#[test]
fn suspect_is_notified_repeatedly_until_timeout() {
    let mut view = ClusterFixture::of([SUSPECT, WITNESS, OTHER_WITNESS]);
    let mut detector = detector_with_suspicion(&mut view);

    let run_millis = 3_000;
    let review_every_millis = 100;
    let warn_every_millis = 300;
    let mut notifications = 0;
    for _ in 0..run_millis / review_every_millis {
        view.advance(Duration::from_millis(review_every_millis));
        notifications += review_suspicion(&mut detector, &mut view)
            .iter()
            .filter(|action| action.starts_with("warn"))
            .count() as u64;
    }

    assert_eq!(notifications, run_millis / warn_every_millis);
}

#[test]
fn two_confirmations_let_failure_be_declared_within_a_second() {
    let mut view = ClusterFixture::of([SUSPECT, WITNESS, OTHER_WITNESS]);
    let mut detector = detector_with_suspicion(&mut view);

    view.advance(Duration::from_millis(900));
    view.record_contact(WITNESS);
    assert_eq!(
        review_suspicion(&mut detector, &mut view),
        ["warn SUSPECT", "schedule review"],
        "no confirmation yet"
    );

    for from in [WITNESS, OTHER_WITNESS] {
        let mut out = vec![];
        let report = accusation(from, SUSPECT, Evidence::Silent);
        detector.handle_accusation(report, &view.context(), &mut out);
        assert_eq!(describe_actions(&out), ["schedule review"]);
    }
    assert_eq!(
        review_suspicion(&mut detector, &mut view),
        ["declare failed while Connected"]
    );
}

/// The witness stays in contact but never confirms the suspicion, which casts doubt on it.
#[test]
fn unconfirmed_suspect_is_declared_failed_only_at_fourth_timeout() {
    let longest_timeout = Duration::from_secs(4);
    let mut view = ClusterFixture::of([SUSPECT, WITNESS, OTHER_WITNESS]);
    view.record_contact(WITNESS);
    let mut detector = detector_with_suspicion(&mut view);
    let mut actions_at_next_timeout = || {
        view.advance(longest_timeout);
        view.record_contact(WITNESS);
        review_suspicion(&mut detector, &mut view)
    };

    for timeout in 1..=3 {
        let actions = actions_at_next_timeout();
        assert_eq!(actions[0], "warn SUSPECT", "timeout {timeout}");
        assert_eq!(
            actions.last().unwrap(),
            "schedule review",
            "timeout {timeout}"
        );
    }

    assert_eq!(
        actions_at_next_timeout(),
        ["declare failed while Connected"]
    );
}

#[test]
fn isolated_node_delays_declaration_then_marks_it_cut_off() {
    let mut view = ClusterFixture::of([SUSPECT, WITNESS]);
    view.record_contact(WITNESS);
    let mut detector = detector_with_suspicion(&mut view);

    // No member is heard from again, so the fault may be local. Long after the usual timeout, the node only warns.
    view.advance(Duration::from_secs(20));
    assert_eq!(
        review_suspicion(&mut detector, &mut view)[0],
        "warn SUSPECT"
    );

    // After 26 seconds, the 25 seconds of `ISOLATION_GRACE` are over.
    view.advance(Duration::from_secs(6));
    assert_eq!(
        review_suspicion(&mut detector, &mut view),
        ["declare failed while CutOff"]
    );
}

/// A node that hears nobody may itself be at fault. When a suspicion times out, it declares the failure only if it was
/// in contact both when the timeout started and since. Otherwise it warns the suspect and restarts the timeout.
#[test]
fn brief_contact_does_not_let_isolated_node_declare_failures() {
    const SILENCE: bool = false;
    const CONTACT: bool = true;

    // After eight silent seconds, the node gets a confirmed suspicion and one moment of contact.
    let mut view = ClusterFixture::of([SUSPECT, WITNESS, OTHER_WITNESS]);
    view.record_contact(WITNESS);
    view.advance(Duration::from_secs(8));
    let mut detector = detector_with_suspicion(&mut view);
    for from in [WITNESS, OTHER_WITNESS] {
        detector.handle_accusation(
            accusation(from, SUSPECT, Evidence::Silent),
            &view.context(),
            &mut vec![],
        );
    }
    view.record_contact(WITNESS);

    // A confirmed suspicion times out within a second, so each call returns the reaction to one timeout.
    let mut after_second_of = |heard: bool| {
        view.advance(Duration::from_millis(500));
        if heard {
            view.record_contact(WITNESS);
        }
        view.advance(Duration::from_millis(500));
        review_suspicion(&mut detector, &mut view).remove(0)
    };

    assert_eq!(
        after_second_of(SILENCE),
        "warn SUSPECT",
        "this node was isolated when the timeout started"
    );
    assert_eq!(
        after_second_of(SILENCE),
        "warn SUSPECT",
        "no contact since the timeout restarted"
    );
    assert_eq!(after_second_of(CONTACT), "declare failed while Connected");
}

/// Another node declares a member failed that is alive in this node's view.
#[test]
fn remote_declaration_of_alive_member_raises_at_most_a_suspicion() {
    let mut view = ClusterFixture::of([SUSPECT, WITNESS]);
    let mut detector = Detector::default();

    let actions = hear_that_suspect_failed(&mut detector, &view);
    assert_eq!(actions, ["suspect because of Declaration"]);

    // Just after this node has rejoined from a partition, declarations may be outdated.
    view.is_settling = true;
    let actions = hear_that_suspect_failed(&mut detector, &view);
    assert_eq!(actions, ["ping SUSPECT", "schedule probe retry"]);
}

/// Another node declares a member failed that is already suspect here.
#[test]
fn remote_declaration_applies_only_after_time_to_refute() {
    let mut view = ClusterFixture::of([SUSPECT, WITNESS]);
    let mut detector = Detector::default();
    let incarnation = 0;

    view.suspect(SUSPECT, incarnation);
    let actions = hear_that_suspect_failed(&mut detector, &view);
    assert_eq!(actions, ["schedule declaration"]);

    let actions = hear_that_suspect_failed(&mut detector, &view);
    assert_eq!(actions, NO_ACTIONS, "the timer is already scheduled");

    // The timer fires without a refutation.
    view.advance(Timing::LAN.refute_timeout());
    let mut on_timer = vec![];
    detector.apply_declaration(&peer(SUSPECT), incarnation, &view.context(), &mut on_timer);
    assert_eq!(describe_actions(&on_timer), ["apply Down"]);

    // The test does not carry out that action. The suspect's time is up, so a repeated declaration needs no timer.
    let actions = hear_that_suspect_failed(&mut detector, &view);
    assert_eq!(actions, ["apply Down"]);
}

/// This node verifies another's failure declaration with a suspicion of its own, whose timeout then decides.
#[test]
fn repeated_declaration_is_ignored_while_the_first_is_being_verified() {
    let mut view = ClusterFixture::of([SUSPECT, WITNESS]);
    let mut detector = Detector::default();
    let incarnation = 0;
    view.suspect(SUSPECT, incarnation);
    view.advance(Timing::LAN.refute_timeout());

    // The time to refute is over, so a detector without such a suspicion accepts the declaration.
    let actions = hear_that_suspect_failed(&mut Detector::default(), &view);
    assert_eq!(actions, ["apply Down"]);

    let own_suspicion = SuspicionReport {
        source: SuspicionSource::Declaration,
        ..suspicion(SUSPECT, Evidence::Silent)
    };
    open_suspicion(&mut detector, &mut view, &own_suspicion);
    let actions = hear_that_suspect_failed(&mut detector, &view);
    assert_eq!(actions, NO_ACTIONS);
}

/// Delivers another node's declaration that `SUSPECT` has failed, and describes the detector's actions.
fn hear_that_suspect_failed(detector: &mut Detector, view: &ClusterFixture) -> Vec<String> {
    let mut out = vec![];
    detector.handle_declaration(&MemberState::down(peer(SUSPECT)), &view.context(), &mut out);
    describe_actions(&out)
}

#[test]
fn reminders_to_responsive_suspect_are_rate_limited() {
    let mut view = ClusterFixture::of([SUSPECT]);
    let mut detector = Detector::default();
    let mut remind = |view: &ClusterFixture| {
        let mut out = vec![];
        detector.remind(&peer(SUSPECT), &view.context(), &mut out);
        describe_actions(&out)
    };

    assert_eq!(remind(&view), NO_ACTIONS, "the member is not suspect");

    view.suspect(SUSPECT, 0);
    assert_eq!(remind(&view), ["warn SUSPECT"]);
    assert_eq!(
        remind(&view),
        NO_ACTIONS,
        "too soon after the last reminder"
    );

    view.advance(Timing::LAN.refute_timeout());
    assert_eq!(remind(&view), ["warn SUSPECT"]);
}

/// Two witnesses suspect a member, and ask this node to confirm that with a probe of its own (a `Check`).
#[test]
fn confirm_probe_uses_udp_and_tcp_and_reports_to_requesters() {
    let mut view = ClusterFixture::of([SUSPECT, WITNESS, OTHER_WITNESS]);
    let mut detector = Detector::default();
    let suspected_incarnation = 0;
    let send_suspect_state_to =
        |host: u8| format!("send 1 updates and 0 items to {}", role_of(&peer(host)));
    let send_accusation_to =
        |host: u8| format!("send 0 updates and 1 items to {}", role_of(&peer(host)));
    let request_confirmation = |detector: &mut Detector, view: &ClusterFixture, requester| {
        let mut out = vec![];
        detector.start_confirm_probe(
            peer(requester),
            &peer(SUSPECT),
            suspected_incarnation,
            &view.context(),
            &mut out,
        );
        describe_actions(&out)
    };
    let end_tcp_probe =
        |detector: &mut Detector, view: &ClusterFixture, error: Option<&DialError>| {
            let mut out = vec![];
            let purpose = DialPurpose::Check(peer(SUSPECT));
            detector.end_tcp_probe(purpose, error, &view.context(), &mut out);
            describe_actions(&out)
        };

    // The first request starts a UDP ping ("warn") and a TCP dial. The second shares them.
    let probe_actions = ["warn SUSPECT", "dial for Check", "schedule confirm timeout"];
    assert_eq!(
        request_confirmation(&mut detector, &view, WITNESS),
        probe_actions
    );
    assert_eq!(
        request_confirmation(&mut detector, &view, OTHER_WITNESS),
        NO_ACTIONS,
        "a confirmation probe is in progress"
    );

    // The suspect responds, and both requesters learn that it is alive.
    view.advance(Duration::from_millis(5));
    view.record_contact(SUSPECT);
    let no_error = None;
    let actions = end_tcp_probe(&mut detector, &view, no_error);
    let replies = [WITNESS, OTHER_WITNESS].map(send_suspect_state_to);
    assert_eq!(actions, replies, "the suspect responded");

    // The next probe is refused, so this node suspects the member too and confirms to the requester.
    request_confirmation(&mut detector, &view, WITNESS);
    let actions = end_tcp_probe(&mut detector, &view, Some(&DialError::Refused));
    assert_eq!(
        actions,
        [
            "suspect because of Check".to_owned(),
            send_accusation_to(WITNESS)
        ]
    );

    // The suspect refutes with a higher incarnation, so another request is answered without a probe.
    view.apply(MemberState::new(
        peer(SUSPECT),
        suspected_incarnation + 1,
        SwimStatus::Alive,
    ));
    assert_eq!(
        request_confirmation(&mut detector, &view, WITNESS),
        [send_suspect_state_to(WITNESS)],
        "the suspicion was already refuted"
    );
}

#[test]
fn refutes_accusations_of_self_and_drops_those_of_unknown_nodes() {
    let view = ClusterFixture::of([SUSPECT]);
    let mut detector = Detector::default();
    let mut hear_accusation = |from, accused| {
        let mut out = vec![];
        let report = accusation(from, accused, Evidence::Silent);
        detector.handle_accusation(report, &view.context(), &mut out);
        describe_actions(&out)
    };

    assert_eq!(
        hear_accusation(WITNESS, LOCAL),
        ["apply Suspect"],
        "the local node is marked as suspect in foca, which reacts by refuting"
    );
    assert_eq!(hear_accusation(WITNESS, NON_MEMBER), NO_ACTIONS);
    assert_eq!(
        hear_accusation(WITNESS, SUSPECT),
        NO_ACTIONS,
        "this node has no open suspicion"
    );
    assert_eq!(
        detector.confirmations.len(),
        1,
        "only the accusation of the member is stored"
    );
}

/// Sends accusations from invented nodes, with ever higher incarnations and generations, and against members that do
/// not exist.
#[test]
fn hostile_member_cannot_grow_accusation_table_without_limit() {
    let view = ClusterFixture::of([SUSPECT]);
    let mut detector = Detector::default();

    for number in 0..3_000_u16 {
        let from = NodeId::try_from((u128::from(number) << 8 | 7).to_be_bytes()).unwrap();
        let unknown = Peer::new(from, peer(SUSPECT).addr(), peer(SUSPECT).epoch(), 0);
        let later = peer(SUSPECT).with_generation(crate::node::Epoch(u64::from(number)), 0);
        for accused in [peer(SUSPECT), later, unknown] {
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

    // Only accusations of the one real member are stored, and a member has at most six accusers.
    let kept = detector.confirmations.len();
    assert!(kept <= 6, "{kept} accusations are stored");
}

#[test]
fn member_that_has_missed_a_leave_is_sent_the_leave_message() {
    let mut view = ClusterFixture::of([SUSPECT, WITNESS]);
    view.members.record_leave(signed_leave(SUSPECT));
    view.apply(MemberState::down(peer(SUSPECT)));

    let answer = confirm_failure(peer(WITNESS), &peer(SUSPECT), &view.context());

    let Some(Action::Send(to, message)) = answer else {
        panic!("{answer:?}");
    };
    let leave = Rumour::Left(signed_leave(SUSPECT).into());
    assert_eq!(to, peer(WITNESS));
    assert_eq!(message.items, [leave.encode()]);
}
