//! Unit tests of one server's Paxos state machine.

use super::*;
use crate::bootstrap::{
    InitialConfig,
    fixture::{certify, electorate_of, founder, id, key, name, signed},
    message::{Accept, Prepare, Promise},
};

/// Runs `act` as server 0, which counts the first `servers` servers as participants.
fn run_as_server_0<R>(
    paxos: &mut PaxosInstance,
    servers: usize,
    act: impl FnOnce(&mut PaxosInstance, &Participation<'_>) -> R,
) -> R {
    let (founder, name, counted, expectation) =
        (founder(0), name(), electorate_of(servers), terms());
    let part = Participation {
        cluster_name: &name,
        terms: Ok(&expectation),
        founder: &founder,
        zone: None,
        electorate: &counted,
        server_limit: Some(5),
    };
    act(paxos, &part)
}

fn terms() -> FounderExpectation {
    FounderExpectation::Count(3.try_into().unwrap())
}

#[test]
fn ignores_ballot_request_not_sent_by_its_proposer() {
    let new = || PaxosInstance::new(BootstrapRecord::blank(key(0)));
    let ballot = Ballot {
        round: 1,
        node: id(1),
    };
    let initial_config = InitialConfig::new(&name(), ballot, (0..3).map(founder).collect(), None);
    let prepare = Body::Prepare(Prepare {
        ballot,
        terms: terms(),
        counted: electorate_of(3),
    });
    let accept = Accept {
        ballot,
        terms: terms(),
        founding: initial_config.clone(),
        counted: electorate_of(3),
    };
    for body in [prepare, Body::Accept(Box::new(accept))] {
        let mut paxos = new();
        assert_eq!(
            run_as_server_0(&mut paxos, 3, |paxos, part| paxos.receive(
                id(2),
                &body,
                part
            )),
            None
        );
        assert_eq!(
            paxos,
            new(),
            "a request for another node's ballot changes nothing"
        );
        assert!(
            run_as_server_0(&mut paxos, 3, |paxos, part| paxos.receive(
                id(1),
                &body,
                part
            ))
            .is_some()
        );
        assert_ne!(paxos, new());
    }
}

#[test]
fn ballot_ends_when_proposer_exceeds_server_limit() {
    let mut paxos = PaxosInstance::new(BootstrapRecord::blank(key(0)));
    run_as_server_0(&mut paxos, 3, |paxos, part| paxos.start_round(0, part)).unwrap();
    run_as_server_0(&mut paxos, 5, PaxosInstance::relax);
    assert!(paxos.round().is_some());
    run_as_server_0(&mut paxos, 6, PaxosInstance::relax);
    assert!(paxos.round().is_none() && paxos.oversized_electorate().is_some());
}

/// Returns the promise of a server that has not accepted any value.
fn promise(server: usize, ballot: Ballot) -> Body {
    Body::Promise(Box::new(Promise {
        ballot,
        accepted: None,
        founder: founder(server),
        zone: None,
    }))
}

/// Returns server 0 after it has started a ballot that counts `servers` participants, and that ballot.
fn with_started_round(servers: usize) -> (PaxosInstance, Ballot) {
    let mut paxos = PaxosInstance::new(
        BootstrapRecord::blank(key(0)).with_cluster_name(&name(), DirectiveScope::Everywhere),
    );
    let ballot = run_as_server_0(&mut paxos, servers, |paxos, part| {
        paxos.start_round(0, part)
    })
    .unwrap();
    (paxos, ballot)
}

#[test]
fn ballot_ends_when_preempted_or_abandoned_or_cluster_is_known() {
    let (mut paxos, _) = with_started_round(3);
    let prepare = Prepare {
        ballot: Ballot {
            round: 9,
            node: id(1),
        },
        terms: terms(),
        counted: electorate_of(3),
    };
    run_as_server_0(&mut paxos, 3, |paxos, part| {
        paxos.receive(id(1), &Body::Prepare(prepare), part)
    });
    assert!(paxos.round().is_none());
    let (mut paxos, ballot) = with_started_round(3);
    let initial_config = InitialConfig::new(&name(), ballot, (0..3).map(founder).collect(), None);
    let certificates = [(initial_config.id(), certify(&initial_config))].into();
    paxos.learn(
        &ReplicatedState {
            foundings: certificates,
            ..ReplicatedState::default()
        },
        &name(),
        DirectiveScope::Everywhere,
    );
    assert!(paxos.round().is_none());
    let (mut paxos, _) = with_started_round(3);
    paxos.abandon_round();
    assert!(paxos.round().is_none());
}

#[test]
fn non_founder_proposer_accepts_only_in_relaxed_ballot() {
    let (mut paxos, ballot) = with_started_round(4);
    for server in 1..4 {
        run_as_server_0(&mut paxos, 4, |paxos, part| {
            paxos.receive(id(server), &promise(server, ballot), part)
        });
    }
    let others = || Some((1..4).map(founder).collect());
    assert!(run_as_server_0(&mut paxos, 4, |paxos, part| paxos
        .propose(part, |_| others())));
    assert_eq!(paxos.record().accepted, None);
    run_as_server_0(&mut paxos, 4, PaxosInstance::relax);
    assert!(paxos.record().accepted.is_some());
}

#[test]
fn ignores_promise_from_outside_electorate() {
    let (mut paxos, ballot) = with_started_round(3);
    run_as_server_0(&mut paxos, 3, |paxos, part| {
        paxos.receive(id(3), &promise(3, ballot), part)
    });
    run_as_server_0(&mut paxos, 3, |paxos, part| {
        paxos.receive(id(2), &promise(2, ballot), part)
    });
    let round = paxos.round().unwrap();
    assert_eq!(
        (round.has_responded(id(2)), round.has_responded(id(3))),
        (true, false)
    );
}

#[test]
fn directive_gets_next_sequence_number_and_causal_history_if_it_is_about_clusters() {
    let action = |cluster| DirectiveAction::Over([cluster; 16].into());
    let mut record =
        BootstrapRecord::blank(key(0)).with_cluster_name(&name(), DirectiveScope::Everywhere);
    let other = Directive {
        said: action(5),
        node: id(1),
        number: 9,
        seen: BTreeSet::new(),
        by: Author::default(),
    };
    record.knowledge.words.insert(other.id(), signed(1, other));
    let mut paxos = PaxosInstance::new(record);

    paxos.issue_directive(action(6), Author::default());
    paxos.issue_directive(DirectiveAction::GoneId(id(8)), Author::default());
    paxos.issue_directive(action(7), Author::default());

    let own = paxos
        .replicated_state()
        .words
        .values()
        .filter(|directive| directive.node == id(0));
    let mut own: Vec<_> = own
        .map(|directive| (directive.number, directive.seen.len()))
        .collect();
    own.sort_unstable();
    assert_eq!(own, [(1, 1), (2, 0), (3, 2)]);
}

/// Peers can hold a newer report than the node itself if its state was restored from a backup or its last write was
/// lost.
#[test]
fn restores_report_number_and_accepted_overrides_from_peers() {
    let [accepted, refused]: [ClusterId; 2] = [[1; 16].into(), [2; 16].into()];
    let replies = [
        (accepted, OverrideReply::Accepted),
        (refused, OverrideReply::Begun),
    ]
    .into();
    let reports = [(
        id(0),
        signed(
            0,
            Report {
                number: 7,
                consents: replies,
                ..Report::default()
            },
        ),
    )]
    .into();
    let theirs = ReplicatedState {
        reports,
        ..ReplicatedState::default()
    };
    let mut paxos = PaxosInstance::new(
        BootstrapRecord::blank(key(0)).with_cluster_name(&name(), DirectiveScope::Everywhere),
    );
    assert!(paxos.learn(&theirs, &name(), DirectiveScope::Everywhere));
    let own = paxos.record().own_report().unwrap();
    assert_eq!(
        (own.number, own.consents.keys().collect::<Vec<_>>()),
        (8, vec![&accepted])
    );
    assert!(
        !paxos.learn(&theirs, &name(), DirectiveScope::Everywhere),
        "the restored report is newer"
    );
}
