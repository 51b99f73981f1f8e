//! Tests of Paxos ballots: when one starts, which servers count and vote in it, and what ends it.

use super::*;

#[test]
fn oldest_of_three_servers_proposes_and_bootstraps_after_settling() {
    let mut host = Host::new(config(3));
    assert_eq!(host.reasons(), ["too_few_servers", "no_seeds"]);
    host.set_peer_view(view_with_peers(2));
    assert_eq!(host.reasons(), ["settling"]);
    let ballot = first_prepare_ballot(&host.wait(SECOND));
    assert_eq!(
        host.disk.promised,
        Some(ballot),
        "its own promise is on disk before the ballot is announced"
    );
    assert_eq!(host.reasons(), ["agreeing"]);
    host.receive(1, promise(1, ballot, None));
    let asked = accepts(&host.receive(2, promise(2, ballot, None)));
    let initial_config = &asked[0].1;
    assert_eq!(
        asked.iter().map(|(to, _)| *to).collect::<Vec<_>>(),
        [id(1), id(2)]
    );
    assert_eq!(
        initial_config.founders(),
        [founder(0), founder(1), founder(2)]
    );
    host.receive(1, accepted(1, ballot, initial_config));
    let pushed = host.receive(2, accepted(2, ballot, initial_config));
    assert_eq!(
        pushed,
        [1, 2].map(|to| (id(to), config_push(initial_config)))
    );
    let Decision::Bootstrap(group) = host.machine.decision() else {
        panic!()
    };
    assert_eq!(
        group.me,
        LocalServerRole {
            founder: true,
            voter: true,
            ordinal: Some(1)
        }
    );
    assert_eq!(
        (group.cluster_id, group.founders.len(), group.voters.len()),
        (initial_config.id(), 3, 3)
    );
    let again = Host::restarted(config(3), host.disk.clone());
    assert_eq!(
        again.machine.decision(),
        host.machine.decision(),
        "the same answer after a restart"
    );
}

#[test]
fn single_expected_server_bootstraps_alone() {
    let mut host = Host::new(config(1));
    host.wait(SECOND);
    assert_eq!(host.decision(), "bootstrap");
}

#[test]
fn unresponsive_seed_is_skipped_after_timeout_unless_gate_is_strict() {
    for (seed_gate, after) in [
        (SeedGate::Patient, "agreeing"),
        (SeedGate::Strict, "unheard_seeds"),
    ] {
        let mut host = Host::new(Config {
            seed_gate,
            ..config(3)
        });
        let addr: SocketAddr = "10.0.0.9:7946".parse().unwrap();
        let listed = SeedListing {
            since: host.now,
            by: std::sync::Arc::new(["dns".into()].into()),
        };
        let mut seen = PeerView {
            unanswered_seeds: [(addr, listed)].into(),
            ..view_with_peers(2)
        };
        seen.counted.silent.insert(addr);
        host.set_peer_view(seen);
        host.wait(9 * SECOND);
        assert_eq!(host.reasons(), ["unheard_seeds"]);
        host.wait(3 * SECOND);
        assert_eq!(host.reasons(), [after]);
    }
}

#[test]
fn refuses_ballots_if_settings_changed_after_accepting_config() {
    let before = initial_config_of(0..3, 1);
    let expectation = FounderExpectation::Count(3.try_into().unwrap());
    let mut host = Host::new(config(3));
    host.receive(
        1,
        Body::Accept(Box::new(Accept {
            ballot: before.ballot(),
            terms: expectation,
            founding: before,
            counted: electorate_of(3),
        })),
    );
    assert!(host.disk.accepted.is_some());
    let mut host = Host::restarted(config(2), host.disk);
    host.set_peer_view(PeerView::default());
    assert!(host.reasons().contains(&"expect_mismatch"));
    let prepare = prepare(5, 2);
    let sent = host.receive(1, Body::Prepare(prepare));
    assert!(matches!(
        &sent[0].1,
        Body::Nack(Nack {
            refusal: Refusal::OtherTerms,
            ..
        })
    ));
}

#[test]
fn accepts_config_from_earlier_ballot_despite_address_change() {
    // Server 1 accepted {0,1,2} while server 0 had a different address, then all restarted. Every quorum of three
    // includes that accepted value, so server 0 would block bootstrap permanently if it insisted on its new address.
    let mut moved = founder(0);
    moved.endpoints = [("raft".parse().unwrap(), "10.9.9.9:5001".to_owned())].into();
    let old = Ballot {
        round: 1,
        node: id(1),
    };
    let founders = vec![moved, founder(1), founder(2)];
    let initial_config = InitialConfig::new(&name(), old, founders, None);
    let expectation = FounderExpectation::Count(3.try_into().unwrap());
    let accept = |ballot| {
        Body::Accept(Box::new(Accept {
            ballot,
            terms: expectation.clone(),
            founding: initial_config.clone(),
            counted: electorate_of(3),
        }))
    };
    let mut host = Host::new(config(3));
    let sent = host.receive(1, accept(old));
    assert!(
        matches!(
            &sent[0].1,
            Body::Nack(Nack {
                refusal: Refusal::NotMyEntry,
                ..
            })
        ),
        "a new configuration must list the current address: {sent:?}"
    );
    let later = Ballot {
        round: 2,
        node: id(1),
    };
    assert_eq!(
        host.receive(1, accept(later)),
        [(id(1), accepted(0, later, &initial_config))]
    );
}

#[test]
fn ballot_proceeds_without_unresponsive_founder_only_after_timeout() {
    let mut host = Host::new(config(3));
    host.set_peer_view(view_with_peers(3));
    let ballot = first_prepare_ballot(&host.wait(SECOND));
    let before = initial_config_of(1..4, 0);
    host.receive(1, promise(1, ballot, Some((before.ballot(), &before))));
    host.receive(2, promise(2, ballot, None));
    assert!(
        accepts(&host.wait(9 * SECOND)).is_empty(),
        "server 3 is a founder and has not promised"
    );
    let asked = accepts(&host.wait(2 * SECOND));
    assert!(
        asked
            .iter()
            .all(|(_, initial_config)| *initial_config == before)
    );
    assert!(
        asked.iter().any(|(to, _)| *to == id(2)),
        "any three may accept now"
    );
    host.receive(1, accepted(1, ballot, &before));
    host.receive(2, accepted(2, ballot, &before));
    assert_eq!(host.decision(), "join", "its own vote completes the quorum");
}

/// The timeout for a dead founder must not restart with each ballot, or competing ballots could keep waiting for it
/// indefinitely.
#[test]
fn founder_timeout_does_not_restart_with_each_ballot() {
    let before = initial_config_of(1..4, 1);
    let expectation = FounderExpectation::Count(3.try_into().unwrap());
    let accepted = Some(AcceptedProposal {
        ballot: before.ballot(),
        terms: expectation.clone(),
        founding: before.clone(),
    });
    let disk = BootstrapRecord {
        promised: Some(before.ballot()),
        accepted,
        ..BootstrapRecord::blank(key(0))
    };
    let mut host = Host::restarted(config(3), disk);
    for round in 2..13 {
        host.set_peer_view(view_with_peers(2));
        host.wait(SECOND);
        let prepare = prepare(round * 10, 3);
        host.receive(1, Body::Prepare(prepare));
    }
    host.set_peer_view(view_with_peers(2));
    let ballot = first_prepare_ballot(&host.wait(11 * SECOND));
    host.receive(1, promise(1, ballot, Some((before.ballot(), &before))));
    let sent = host.receive(2, promise(2, ballot, Some((before.ballot(), &before))));
    assert!(
        accepts(&[sent, host.wait(SECOND)].concat())
            .iter()
            .any(|(to, _)| *to == id(2))
    );
}

#[test]
fn founders_are_spread_over_zones() {
    let mut host = Host::new(Config {
        zone: Some("east".to_owned()),
        ..config(3)
    });
    host.set_peer_view(view_with_peers(4));
    let ballot = first_prepare_ballot(&host.wait(SECOND));
    let mut sent = Vec::new();
    for (server, zone) in [(1, "east"), (2, "east"), (3, "west"), (4, "north")] {
        let zone = Some(zone.to_owned());
        let promise = Promise {
            ballot,
            accepted: None,
            founder: founder(server),
            zone,
        };
        sent.extend(host.receive(server, Body::Promise(Box::new(promise))));
    }
    assert!(
        accepts(&sent)
            .iter()
            .all(|(_, initial_config)| initial_config.ids().eq([id(0), id(3), id(4)]))
    );
    assert_eq!(
        accepts(&sent).len(),
        2,
        "the proposer sends no Accept to itself"
    );
}

#[test]
fn named_founders_bootstrap_after_one_of_them_times_out() {
    let named: BTreeSet<NodeId> = (0..3).map(id).collect();
    let expectation = FounderExpectation::Named(named.try_into().unwrap());
    let seen = view_with_named_founders(3, &expectation);
    let mut host = Host::new(Config {
        terms: Some(expectation.clone()),
        ..config(3)
    });
    host.set_peer_view(seen);
    let ballot = first_prepare_ballot(&host.wait(SECOND));
    host.receive(3, promise(3, ballot, None));
    host.receive(1, promise(1, ballot, None));
    assert!(accepts(&host.wait(9 * SECOND)).is_empty());
    let asked = accepts(&host.wait(2 * SECOND));
    assert!(
        asked
            .iter()
            .all(|(_, initial_config)| initial_config.ids().eq((0..3).map(id)))
    );
    host.receive(
        1,
        Body::Accepted(acceptance(1, ballot, &expectation, &asked[0].1).into()),
    );
    assert_eq!(host.decision(), "bootstrap");
}

/// Promising the maximum round would let a single message block every later ballot.
#[test]
fn refuses_implausibly_high_ballot_without_changing_state() {
    let mut host = Host::new(config(3));
    let sent = host.receive(1, Body::Prepare(prepare(u64::MAX, 3)));
    assert!(matches!(
        &sent[0].1,
        Body::Nack(Nack {
            refusal: Refusal::TooFar,
            ..
        })
    ));
    let far = Some(Ballot {
        round: u64::MAX,
        node: id(2),
    });
    let nack = Nack {
        ballot: prepare(1, 3).ballot,
        promised: far,
        refusal: Refusal::Promised,
        counted: None,
    };
    host.receive(2, Body::Nack(nack));
    assert_eq!(host.disk.promised, None);
    host.set_peer_view(view_with_peers(2));
    assert_eq!(first_prepare_ballot(&host.wait(SECOND)).round, 1);
}

/// Only a refusal that names a higher promise ends the ballot. Other refusals, and refusals of other ballots, do not.
#[test]
fn ballot_ends_when_higher_ballot_is_promised() {
    let mut host = Host::new(config(3));
    host.set_peer_view(view_with_peers(2));
    let ballot = first_prepare_ballot(&host.wait(SECOND));
    let higher = Ballot {
        round: ballot.round + 1,
        node: id(2),
    };
    let mut goes_on = |of: Ballot, promised: Option<Ballot>, refusal: Refusal| {
        host.receive(
            1,
            Body::Nack(Nack {
                ballot: of,
                promised,
                refusal,
                counted: None,
            }),
        );
        host.machine.paxos.round().is_some()
    };
    assert!(goes_on(ballot, None, Refusal::Fault));
    assert!(goes_on(ballot, Some(higher), Refusal::Fault));
    assert!(goes_on(ballot, Some(ballot), Refusal::Promised));
    assert!(goes_on(
        Ballot {
            node: id(1),
            ..ballot
        },
        Some(higher),
        Refusal::Promised
    ));
    assert!(!goes_on(ballot, Some(higher), Refusal::Promised));
}

/// The limit applies to the union of the servers that the proposer and acceptor know, even if each set alone is within
/// it.
#[test]
fn refuses_ballot_if_combined_electorate_exceeds_server_limit() {
    let mut host = Host::new(config(2));
    host.set_peer_view(PeerView {
        counted: electorate_of(3),
        ..view_with_peers(2)
    });
    let mut others = electorate_of(129);
    others.ids.remove(&id(2));
    let sent = host.receive(
        1,
        Body::Prepare(Prepare {
            counted: others.clone(),
            ..prepare(1, 2)
        }),
    );
    let [(_, Body::Nack(nack))] = &sent[..] else {
        panic!("{sent:?}")
    };
    assert_eq!(
        (nack.refusal, nack.counted.as_ref().map(Electorate::len)),
        (Refusal::TooManyServers, Some(3))
    );
    let unknown = Electorate {
        ids: [(id(1), founder(1).addr)].into(),
        ..Electorate::default()
    };
    let sent = host.receive(
        1,
        Body::Prepare(Prepare {
            counted: unknown,
            ..prepare(1, 2)
        }),
    );
    assert!(matches!(
        &sent[0].1,
        Body::Nack(Nack {
            refusal: Refusal::NotCounted,
            ..
        })
    ));
    assert_eq!(host.disk.promised, None);
}

/// The proposer adds the servers that an acceptor counts to its own set and retries. It gives up once the set exceeds
/// the limit.
#[test]
fn proposer_merges_electorates_of_acceptors() {
    let mut host = Host::new(config(3));
    host.set_peer_view(view_with_peers(2));
    let ballot = first_prepare_ballot(&host.wait(SECOND));
    let nack = |electorate: Electorate| {
        Body::Nack(Nack {
            ballot,
            promised: None,
            refusal: Refusal::NotCounted,
            counted: Some(electorate),
        })
    };
    host.receive(1, nack(electorate_of(5)));
    let again = host.wait(SECOND);
    let asked = again.iter().find_map(|(_, body)| {
        if let Body::Prepare(prepare) = body {
            Some(prepare)
        } else {
            None
        }
    });
    assert_eq!(
        asked.map(|prepare| (prepare.ballot, prepare.counted.len())),
        Some((ballot, 5))
    );
    host.receive(2, nack(electorate_of(129)));
    assert!(host.machine.paxos.round().is_none());
    assert!(
        host.reasons().contains(&"too_many_servers"),
        "{:?}",
        host.reasons()
    );
}

#[test]
fn large_ballot_needs_all_but_two_servers_in_both_phases() {
    let mut host = Host::new(config(3));
    host.set_peer_view(view_with_peers(6));
    let ballot = first_prepare_ballot(&host.wait(SECOND));
    (1..=3).for_each(|server| _ = host.receive(server, promise(server, ballot, None)));
    assert_eq!(
        accepts(&host.wait(60 * SECOND)),
        [],
        "four of seven have promised"
    );
    host.receive(4, promise(4, ballot, None));
    let asked = accepts(&host.wait(SECOND));
    assert_eq!(
        asked.iter().map(|(to, _)| *to).collect::<BTreeSet<_>>(),
        (1..=6).map(id).collect()
    );
    let initial_config = &asked[0].1;
    (1..=3).for_each(|server| _ = host.receive(server, accepted(server, ballot, initial_config)));
    host.wait(60 * SECOND);
    assert_eq!(host.decision(), "wait", "four of seven have accepted");
    host.receive(6, accepted(6, ballot, initial_config));
    assert_eq!(host.decision(), "bootstrap");
    let acceptances = host.disk.knowledge.foundings[&initial_config.id()].acceptances();
    assert!(
        acceptances.iter().map(Signed::signer).eq((0..3).map(id)),
        "only the founders' are kept"
    );
}

#[test]
fn large_ballot_adopts_accepted_config_only_after_every_server_promises() {
    let mut host = Host::new(config(3));
    host.set_peer_view(PeerView {
        counted: electorate_of(6),
        ..view_with_peers(4)
    });
    host.receive(
        1,
        Body::Prepare(Prepare {
            counted: electorate_of(6),
            ..prepare(1, 3)
        }),
    );
    let ballot = first_prepare_ballot(&host.wait(60 * SECOND));
    let earlier = initial_config_of(1..4, 1);
    host.receive(1, promise(1, ballot, Some((earlier.ballot(), &earlier))));
    (2..=4).for_each(|server| _ = host.receive(server, promise(server, ballot, None)));
    assert_eq!(accepts(&host.wait(60 * SECOND)), []);
    assert_eq!(host.reasons(), ["too_many_servers", "agreeing"]);
    assert_eq!(
        accepts(&host.receive(5, promise(5, ballot, None)))[0].1,
        earlier
    );
}

#[test]
fn nack_ends_ballot_or_has_no_effect() {
    let mut host = Host::new(config(3));
    host.set_peer_view(view_with_peers(2));
    let ballot = first_prepare_ballot(&host.wait(SECOND));
    let before = host.machine.paxos.clone();
    for refusal in [Refusal::OtherTerms, Refusal::TooManyServers, Refusal::Fault] {
        host.receive(
            1,
            Body::Nack(Nack {
                ballot,
                promised: Some(ballot),
                refusal,
                counted: None,
            }),
        );
        assert_eq!(host.machine.paxos, before);
    }
    let higher = Ballot {
        round: ballot.round + 4,
        node: id(2),
    };
    host.receive(
        1,
        Body::Nack(Nack {
            ballot,
            promised: Some(higher),
            refusal: Refusal::Promised,
            counted: None,
        }),
    );
    assert_eq!(
        host.machine.paxos,
        PaxosInstance::new(before.record().clone())
    );
    let again = first_prepare_ballot(&host.wait(10 * SECOND));
    assert!(
        again.round > higher.round,
        "the next ballot is above every round seen"
    );
}

#[test]
fn may_vote_is_true_for_participants_and_past_voters() {
    let named = FounderExpectation::Named(
        [id(1), id(2)]
            .into_iter()
            .collect::<BTreeSet<_>>()
            .try_into()
            .unwrap(),
    );
    let disk = BootstrapRecord {
        promised: Some(Ballot {
            round: 1,
            node: id(1),
        }),
        ..BootstrapRecord::blank(key(0))
    };
    for (config, may_vote) in [
        (config(3), true),
        (
            Config {
                role: Role::Observer,
                ..config(3)
            },
            false,
        ),
        (
            Config {
                admission: BootstrapPolicy::JoinOnly,
                ..config(3)
            },
            false,
        ),
        (
            Config {
                terms: Some(named),
                ..config(3)
            },
            false,
        ),
        (config(0), false),
    ] {
        let new = Host::new(config.clone());
        assert_eq!(
            (new.machine.may_vote(), new.machine.has_voted()),
            (may_vote, false)
        );
        let voter = Host::restarted(config, disk.clone());
        assert!(voter.machine.may_vote() && voter.machine.has_voted());
    }
}

#[test]
fn acceptor_rejects_invalid_initial_configs() {
    let ballot = Ballot {
        round: 3,
        node: id(1),
    };
    let founders = |servers: usize| (0..servers).map(founder).collect();
    let operator = Some(Override {
        by: anonymous_author(),
        ..Override::default()
    });
    let later = Ballot {
        round: 4,
        node: id(1),
    };
    for (initial_config, refusal) in [
        (InitialConfig::new(&name(), ballot, founders(3), None), None),
        (
            InitialConfig::new(&name(), ballot, founders(3), operator),
            Some(Refusal::NotGenuine),
        ),
        (
            InitialConfig::new(&name(), later, founders(3), None),
            Some(Refusal::NotGenuine),
        ),
        (
            InitialConfig::new(&name(), ballot, founders(2), None),
            Some(Refusal::NotGenuine),
        ),
        (
            InitialConfig::new(&"other".parse().unwrap(), ballot, founders(3), None),
            Some(Refusal::NotGenuine),
        ),
    ] {
        let expectation = FounderExpectation::Count(3.try_into().unwrap());
        let accept = Accept {
            ballot,
            terms: expectation,
            founding: initial_config,
            counted: electorate_of(3),
        };
        let sent = Host::new(config(3)).receive(1, Body::Accept(Box::new(accept)));
        let refused = if let Body::Nack(nack) = &sent[0].1 {
            Some(nack.refusal)
        } else {
            None
        };
        assert_eq!(refused, refusal);
    }
}

#[test]
fn vote_for_retired_cluster_is_void() {
    let initial_config = initial_config_of(0..3, 1);
    let expectation = FounderExpectation::Count(3.try_into().unwrap());
    let accepted = AcceptedProposal {
        ballot: initial_config.ballot(),
        terms: expectation,
        founding: initial_config.clone(),
    };
    let mut record = BootstrapRecord {
        accepted: Some(accepted),
        ..BootstrapRecord::blank(key(0))
    };
    assert!(record.binding_accept().is_some());
    record.knowledge.retired = retired_ids([0, 1]);
    assert!(record.binding_accept().is_some());
    record.knowledge.retired = retired_ids([0, 1, 2]);
    assert!(record.binding_accept().is_none());
    record.knowledge.retired.clear();
    record
        .knowledge
        .foundings
        .insert(initial_config.id(), certify(&initial_config));
    assert!(record.binding_accept().is_none());
}

#[test]
fn wait_reason_shows_ballot_progress() {
    let mut host = Host::new(config(3));
    host.set_peer_view(view_with_peers(2));
    let ballot = first_prepare_ballot(&host.wait(SECOND));
    let Decision::Wait { reasons } = host.machine.decision() else {
        panic!()
    };
    assert!(
        matches!(&reasons[..], [Reason::Unanswered { missing, .. }] if missing.0 == [id(1), id(2)])
    );
    host.receive(1, promise(1, ballot, None));
    let sent = host.receive(2, promise(2, ballot, None));
    assert_eq!(accepts(&sent).len(), 2);
    let mut mismatch = view_with_peers(2);
    mismatch.nodes.get_mut(&id(1)).unwrap().expect = Some(5);
    host.set_peer_view(mismatch);
    assert!(host.reasons().contains(&"expect_mismatch") && host.machine.paxos.round().is_none());
    let mut asked = Host::new(config(3));
    asked.set_peer_view(view_with_peers(2));
    asked.wait(SECOND - SECOND / 10);
    asked.receive(1, Body::Prepare(prepare(1, 3)));
    asked.wait(SECOND / 5);
    let Decision::Wait { reasons } = asked.machine.decision() else {
        panic!()
    };
    assert!(
        matches!(reasons[..], [Reason::Agreeing { .. }]),
        "another node runs the ballot: {reasons:?}"
    );
}

#[test]
fn founder_timeout_starts_when_contact_is_lost() {
    let before = initial_config_of(0..3, 1);
    let expectation = FounderExpectation::Count(3.try_into().unwrap());
    let accepted = Some(AcceptedProposal {
        ballot: before.ballot(),
        terms: expectation,
        founding: before,
    });
    let mut host = Host::restarted(
        config(3),
        BootstrapRecord {
            accepted,
            ..BootstrapRecord::blank(key(0))
        },
    );
    host.set_peer_view(view_with_peers(1));
    let is_silent = |server| host.machine.timers.response_deadline(id(server)).is_some();
    assert_eq!([0, 1, 2].map(is_silent), [false, false, true]);
}

#[test]
fn founder_lists_are_compared_only_with_bootstrapping_servers() {
    let named = |servers: [usize; 3]| {
        FounderExpectation::Named(
            servers
                .map(id)
                .into_iter()
                .collect::<BTreeSet<_>>()
                .try_into()
                .unwrap(),
        )
    };
    let (mine, theirs) = (named([0, 1, 2]), named([0, 1, 3]));
    let changes: [fn(&mut PeerViewEntry); 3] = [
        |_| (),
        |node| node.expect = None,
        |node| (node.cluster_id, node.expect) = (Some([1; 16].into()), Some(3)),
    ];
    for (change, differ) in changes.into_iter().zip([true, false, false]) {
        let mut host = Host::new(Config {
            terms: Some(mine.clone()),
            ..config(3)
        });
        let mut seen = view_with_named_founders(3, &mine);
        let other = seen.nodes.get_mut(&id(3)).unwrap();
        other.named = theirs.named_digest();
        change(other);
        host.set_peer_view(seen);
        let Decision::Wait { reasons } = host.machine.decision() else {
            panic!()
        };
        let is_reported = reasons
            .iter()
            .any(|reason| matches!(reason, Reason::FoundersDiffer { .. }));
        assert_eq!(is_reported, differ, "{reasons:?}");
    }
}

/// The reason lists each server by its advertised name and id, or by id alone if it has no name yet. Live servers
/// come last.
#[test]
fn too_many_servers_reason_lists_each_server_by_name_and_id() {
    let mut host = Host::new(config(3));
    let mut seen = PeerView {
        counted: electorate_of(6),
        ..view_with_peers(2)
    };
    seen.nodes.get_mut(&id(1)).unwrap().founder.name = id(1).to_string().parse().unwrap();
    host.set_peer_view(seen);
    let Decision::Wait { reasons } = host.machine.decision() else {
        panic!()
    };
    let [Reason::TooManyServers { who, .. }] = &reasons[..] else {
        panic!("{reasons:?}")
    };
    let names: Vec<_> = who
        .servers
        .iter()
        .skip(3)
        .map(|(name, _)| name.clone())
        .collect();
    assert_eq!(
        names,
        [
            format!("a ({})", id(0)),
            id(1).to_string(),
            format!("c ({})", id(2))
        ]
    );
}

#[test]
fn only_higher_id_of_two_peers_at_one_address_counts_as_alive() {
    let mut host = Host::new(config(3));
    let mut seen = view_with_peers(3);
    seen.nodes.get_mut(&id(1)).unwrap().founder.addr = founder(2).addr;
    seen.nodes.get_mut(&id(3)).unwrap().founder.addr = founder(0).addr;
    host.set_peer_view(seen);
    let inputs = &host.machine.inputs;
    assert_eq!(
        [0, 1, 2, 3].map(|server| inputs.is_alive(id(server))),
        [true, false, true, false]
    );
}

#[test]
fn observer_refuses_ballots_and_attestation_follows_server_report() {
    let mut host = Host::new(Config {
        role: Role::Observer,
        ..config(3)
    });
    let sent = host.receive(1, Body::Prepare(prepare(1, 3)));
    assert!(matches!(
        &sent[0].1,
        Body::Nack(Nack {
            refusal: Refusal::NotTakingPart,
            ..
        })
    ));
    assert_eq!(host.machine.attestation(), Attestation::Silent);
    for (report, attestation) in [
        (empty_server("a"), Attestation::Blank),
        (server_with_data("a"), Attestation::HoldsData),
    ] {
        host.machine.server_attests(report, host.now);
        assert_eq!(host.machine.attestation(), attestation);
    }
}

#[test]
fn refused_ballot_is_retried_once_surplus_seeds_no_longer_count() {
    let mut host = Host::new(config(3));
    let surplus = Electorate {
        silent: (5..131).map(|seed| founder(seed).addr).collect(),
        ..electorate_of(3)
    };
    host.set_peer_view(view_with_peers(2));
    let ballot = first_prepare_ballot(&host.wait(2 * SECOND));
    let refusal = Nack {
        ballot,
        promised: None,
        refusal: Refusal::TooManyServers,
        counted: Some(surplus.clone()),
    };
    host.receive(1, Body::Nack(refusal));
    host.wait(60 * SECOND);
    assert_eq!(
        host.reasons(),
        ["too_many_servers"],
        "nothing is known here about those seeds"
    );
    let listed = SeedListing {
        since: host.now,
        by: Default::default(),
    };
    let unanswered_seeds = surplus
        .silent
        .iter()
        .map(|addr| (*addr, listed.clone()))
        .collect();
    host.set_peer_view(PeerView {
        counted: surplus,
        unanswered_seeds,
        ..view_with_peers(2)
    });
    host.set_peer_view(view_with_peers(2));
    assert!(first_prepare_ballot(&host.wait(60 * SECOND)) > ballot);
}

#[test]
fn acceptor_does_not_vote_while_seed_is_incompatible_or_unchecked() {
    use crate::bootstrap::incompatible_peers::{PeerProtocolMismatch, ProtocolCheckResults};
    let addr: SocketAddr = "10.0.0.9:7946".parse().unwrap();
    let incompatible = ProtocolCheckResults {
        incompatible: [(addr, PeerProtocolMismatch::Older)].into(),
        ..ProtocolCheckResults::default()
    };
    let unchecked = ProtocolCheckResults {
        unchecked: [addr].into(),
        ..ProtocolCheckResults::default()
    };
    for (protocols, votes) in [
        (incompatible, false),
        (unchecked, false),
        (ProtocolCheckResults::default(), true),
    ] {
        let mut host = Host::new(config(3));
        let (mut seen, mut prepare) = (view_with_peers(2), prepare(1, 3));
        seen.counted.silent.insert(addr);
        prepare.counted.silent.insert(addr);
        host.machine.set_protocols(protocols);
        host.set_peer_view(seen);
        host.receive(1, Body::Prepare(prepare));
        assert_eq!(host.disk.promised.is_some(), votes);
        host.receive(1, config_push(&initial_config_of(1..4, 1)));
        assert_eq!(host.decision(), "join", "a known cluster is not affected");
    }
}
