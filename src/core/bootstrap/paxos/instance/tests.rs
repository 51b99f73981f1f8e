//! Unit tests of one server's Paxos state machine.

use super::*;
use crate::bootstrap::{
    InitialConfig,
    fixture::{certify, electorate_of, founder, id, key, name, signed},
    message::{Accept, Prepare, Promise},
};

// The number of servers that the instance under test counts.
const THREE_SERVERS: usize = 3;
const FOUR_SERVERS: usize = 4;
/// The largest number of servers that a ballot may count.
const SERVER_LIMIT: usize = 5;

/// Runs `act` as server 0, which counts the first `servers` servers as participants.
fn run_as_server_0<R>(
    paxos: &mut PaxosInstance,
    servers: usize,
    act: impl FnOnce(&mut PaxosInstance, &Participation<'_>) -> R,
) -> R {
    let founder = founder(0);
    let name = name();
    let counted = electorate_of(servers);
    let expectation = terms();
    let participation = Participation {
        cluster_name: &name,
        terms: Ok(&expectation),
        founder: &founder,
        zone: None,
        electorate: &counted,
        server_limit: Some(SERVER_LIMIT),
    };
    act(paxos, &participation)
}

fn terms() -> FounderExpectation {
    FounderExpectation::Count(3.try_into().unwrap())
}

#[test]
fn ignores_ballot_request_not_sent_by_its_proposer() {
    let [proposer, impostor] = [1, 2];
    let untouched = || PaxosInstance::new(BootstrapRecord::empty(key(0)));
    let ballot = Ballot {
        round: 1,
        node: id(proposer),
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
        initial_config: initial_config.clone(),
        counted: electorate_of(3),
    };

    for body in [prepare, Body::Accept(Box::new(accept))] {
        let mut paxos = untouched();

        let response = run_as_server_0(&mut paxos, THREE_SERVERS, |paxos, participation| {
            paxos.receive(id(impostor), &body, participation)
        });

        assert_eq!(response, None, "{body:?}");
        assert_eq!(paxos, untouched(), "{body:?}");

        let response = run_as_server_0(&mut paxos, THREE_SERVERS, |paxos, participation| {
            paxos.receive(id(proposer), &body, participation)
        });

        assert!(response.is_some(), "{body:?}");
        assert_ne!(paxos, untouched(), "{body:?}");
    }
}

/// The proposer discovers more servers during its ballot, and counts them again at its next step.
#[test]
fn ballot_ends_when_proposer_exceeds_server_limit() {
    let highest_round_seen = 0;

    let mut paxos = PaxosInstance::new(BootstrapRecord::empty(key(0)));
    run_as_server_0(&mut paxos, THREE_SERVERS, |paxos, participation| {
        paxos.start_round(highest_round_seen, participation)
    })
    .unwrap();

    let step_with_known_servers = |paxos: &mut PaxosInstance, servers: usize| {
        run_as_server_0(paxos, servers, PaxosInstance::relax);
    };

    step_with_known_servers(&mut paxos, SERVER_LIMIT);
    assert!(paxos.round().is_some(), "the ballot still runs");

    step_with_known_servers(&mut paxos, SERVER_LIMIT + 1);
    assert!(paxos.round().is_none());
    assert!(paxos.oversized_electorate().is_some());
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
fn server_0_with_running_ballot(servers: usize) -> (PaxosInstance, Ballot) {
    let mut paxos = PaxosInstance::new(
        BootstrapRecord::empty(key(0)).with_cluster_name(&name(), DirectiveScope::Everywhere),
    );
    let ballot = run_as_server_0(&mut paxos, servers, |paxos, participation| {
        paxos.start_round(0, participation)
    })
    .unwrap();
    (paxos, ballot)
}

#[test]
fn ballot_ends_when_preempted_by_higher_ballot() {
    let (mut paxos, own_ballot) = server_0_with_running_ballot(THREE_SERVERS);
    assert!(paxos.round().is_some());
    let prepare = Prepare {
        ballot: Ballot {
            round: 9,
            node: id(1),
        },
        terms: terms(),
        counted: electorate_of(3),
    };
    assert!(prepare.ballot > own_ballot);

    run_as_server_0(&mut paxos, THREE_SERVERS, |paxos, participation| {
        paxos.receive(id(1), &Body::Prepare(prepare), participation)
    });

    assert!(paxos.round().is_none());
}

#[test]
fn ballot_ends_when_cluster_is_known() {
    let (mut paxos, ballot) = server_0_with_running_ballot(THREE_SERVERS);
    assert!(paxos.round().is_some());
    let initial_config = InitialConfig::new(&name(), ballot, (0..3).map(founder).collect(), None);
    let certificates = [(initial_config.id(), certify(&initial_config))].into();

    paxos.learn(
        &ReplicatedState {
            initial_configs: certificates,
            ..ReplicatedState::default()
        },
        &name(),
        DirectiveScope::Everywhere,
    );

    assert!(paxos.round().is_none());
}

#[test]
fn ballot_ends_when_abandoned() {
    let (mut paxos, _) = server_0_with_running_ballot(THREE_SERVERS);
    assert!(paxos.round().is_some());

    paxos.abandon_round();

    assert!(paxos.round().is_none());
}

/// Server 0 proposes the other three as founders. At first a ballot needs the votes of exactly those. Once it is
/// relaxed, any quorum may complete it, so server 0 votes too.
#[test]
fn non_founder_proposer_accepts_only_in_relaxed_ballot() {
    let (mut paxos, ballot) = server_0_with_running_ballot(FOUR_SERVERS);
    for server in 1..4 {
        run_as_server_0(&mut paxos, FOUR_SERVERS, |paxos, participation| {
            paxos.receive(id(server), &promise(server, ballot), participation)
        });
    }

    let other_three_as_founders = || Some((1..4).map(founder).collect());
    let has_proposed = run_as_server_0(&mut paxos, FOUR_SERVERS, |paxos, participation| {
        paxos.propose(participation, |_| other_three_as_founders())
    });

    assert!(has_proposed);
    assert_eq!(paxos.record().accepted, None, "only founders vote so far");

    run_as_server_0(&mut paxos, FOUR_SERVERS, PaxosInstance::relax);

    assert!(paxos.record().accepted.is_some());
}

#[test]
fn ignores_promise_from_outside_electorate() {
    let [participant, outsider] = [2, 3];
    let (mut paxos, ballot) = server_0_with_running_ballot(THREE_SERVERS);

    run_as_server_0(&mut paxos, THREE_SERVERS, |paxos, participation| {
        paxos.receive(id(outsider), &promise(outsider, ballot), participation)
    });
    run_as_server_0(&mut paxos, THREE_SERVERS, |paxos, participation| {
        paxos.receive(
            id(participant),
            &promise(participant, ballot),
            participation,
        )
    });

    let round = paxos.round().unwrap();
    assert!(round.has_responded(id(participant)));
    assert!(!round.has_responded(id(outsider)));
}

/// Every directive is numbered per node. Only those about clusters overrule each other, so only they record which
/// others they have seen.
#[test]
fn directive_gets_next_sequence_number_and_causal_history_if_it_is_about_clusters() {
    let retire_cluster = |cluster| DirectiveAction::Over([cluster; 16].into());
    let mut record =
        BootstrapRecord::empty(key(0)).with_cluster_name(&name(), DirectiveScope::Everywhere);
    let peer_directive = Directive {
        said: retire_cluster(5),
        node: id(1),
        number: 9,
        seen: BTreeSet::new(),
        by: Author::default(),
    };
    let peer_directive_id = peer_directive.id();
    record
        .replicated_state
        .directives
        .insert(peer_directive_id, signed(1, peer_directive));
    let mut paxos = PaxosInstance::new(record);

    paxos.issue_directive(retire_cluster(6), Author::default());
    paxos.issue_directive(DirectiveAction::GoneId(id(8)), Author::default());
    paxos.issue_directive(retire_cluster(7), Author::default());

    let directives = paxos.replicated_state().directives.values();
    let mut own: Vec<_> = directives
        .filter(|directive| directive.node == id(0))
        .collect();
    own.sort_by_key(|directive| directive.number);
    let numbers: Vec<_> = own.iter().map(|directive| directive.number).collect();
    assert_eq!(numbers, [1, 2, 3], "the peer's number does not matter");

    let [first, about_node, last] = own[..] else {
        panic!("{numbers:?}")
    };
    assert_eq!(first.seen, BTreeSet::from([peer_directive_id]));
    assert_eq!(about_node.seen, BTreeSet::new());
    // `first` already overrules the peer's directive.
    assert_eq!(last.seen, BTreeSet::from([first.id()]));
}

/// Peers can hold a newer report than the node itself if its state was restored from a backup or its last write was
/// lost.
#[test]
fn restores_report_number_and_accepted_overrides_from_peers() {
    let [accepted, refused]: [ClusterId; 2] = [[1; 16].into(), [2; 16].into()];
    // The lost report of the local node, server 0, accepted one override and refused another (`Begun`).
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
        BootstrapRecord::empty(key(0)).with_cluster_name(&name(), DirectiveScope::Everywhere),
    );

    assert!(paxos.learn(&theirs, &name(), DirectiveScope::Everywhere));

    let own = paxos.record().own_report().unwrap();
    assert_eq!(own.number, 8, "one above the report that peers hold");
    // An acceptance is irrevocable, so it is restored. A refusal is not.
    assert_eq!(own.consents.keys().collect::<Vec<_>>(), [&accepted]);

    assert!(
        !paxos.learn(&theirs, &name(), DirectiveScope::Everywhere),
        "the restored report is newer"
    );
}
