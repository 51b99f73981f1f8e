//! Tests of Paxos ballots: when one starts, which servers count and vote in it, and what ends it.

use super::*;

/// The server with the lowest id proposes as soon as the set of servers has been stable for a second.
#[test]
fn server_with_lowest_id_proposes_and_bootstraps_after_settling() {
    let mut host = Host::new(config_expecting(3));
    assert_eq!(host.reasons(), ["too_few_servers", "no_seeds"]);

    assert!(id(LOCAL) < id(PEER_B).min(id(PEER_C)));
    host.set_peer_view(view_with_peers(2));
    assert_eq!(host.reasons(), ["settling"]);

    host.wait(SECOND - SECOND / 10);
    assert_eq!(host.disk.promised, None, "no ballot starts early");

    let ballot = first_prepare_ballot(&host.wait(SECOND / 10));
    assert_eq!(
        host.disk.promised,
        Some(ballot),
        "its own promise is on disk before the ballot is announced"
    );
    assert_eq!(host.reasons(), ["agreeing"]);

    // Both peers promise, and neither has accepted a configuration before.
    host.receive(PEER_B, promise(PEER_B, ballot, None));
    let requests = accept_requests(&host.receive(PEER_C, promise(PEER_C, ballot, None)));
    let initial_config = &requests[0].1;
    assert_eq!(
        requests.iter().map(|(to, _)| *to).collect::<Vec<_>>(),
        [id(PEER_B), id(PEER_C)]
    );
    assert_eq!(
        initial_config.founders(),
        [founder(LOCAL), founder(PEER_B), founder(PEER_C)]
    );

    // Both peers accept, so the configuration is chosen and the host announces it.
    host.receive(PEER_B, accepted(PEER_B, ballot, initial_config));
    let pushed = host.receive(PEER_C, accepted(PEER_C, ballot, initial_config));
    assert_eq!(
        pushed,
        [PEER_B, PEER_C].map(|to| (id(to), config_push(initial_config)))
    );

    let Decision::Bootstrap(group) = host.machine.decision() else {
        panic!("{:?}", host.machine.decision())
    };
    assert_eq!(
        group.me,
        LocalServerRole {
            founder: true,
            voter: true,
            ordinal: Some(1)
        }
    );
    assert_eq!(group.cluster_id, initial_config.id());
    assert_eq!(group.founders.len(), 3);
    assert_eq!(group.voters.len(), 3);

    let restarted = Host::restarted(config_expecting(3), host.disk.clone());
    assert_eq!(
        restarted.machine.decision(),
        host.machine.decision(),
        "the same answer after a restart"
    );
}

/// The backoff lets the server with the lowest id run its ballot undisturbed.
#[test]
fn server_without_lowest_id_proposes_only_after_backoff() {
    let BallotTiming {
        settle,
        wait_max: longest_backoff,
        ..
    } = BallotTiming::LAN;
    assert!(id(PEER_C) > id(PEER_B));
    let mut host_c = Host::restarted(fixture::config(PEER_C), BootstrapRecord::empty(key(PEER_C)));
    let other_servers = [LOCAL, PEER_B].map(|server| (id(server), peer_entry(server)));
    host_c.set_peer_view(PeerView {
        nodes: other_servers.into(),
        ..view_with_peers(2)
    });

    host_c.wait(settle);
    assert!(host_c.machine.paxos.round().is_none(), "no ballot runs yet");

    let ballot = first_prepare_ballot(&host_c.wait(longest_backoff));
    assert_eq!(ballot.node, id(PEER_C));
}

#[test]
fn single_expected_server_bootstraps_alone() {
    let mut host = Host::new(config_expecting(1));

    host.wait(SECOND);

    assert_eq!(host.decision(), "bootstrap");
}

#[test]
fn unresponsive_seed_blocks_the_ballot_until_it_answers() {
    let mut host = Host::new(config_expecting(3));
    let silent_seed: SocketAddr = "10.0.0.9:7946".parse().unwrap();
    let listed = SeedListing {
        since: host.now,
        by: std::sync::Arc::new(["dns".into()].into()),
    };
    let mut view = PeerView {
        unanswered_seeds: [(silent_seed, listed)].into(),
        ..view_with_peers(2)
    };
    view.counted.silent.insert(silent_seed);

    host.set_peer_view(view);
    host.wait(600 * SECOND);
    assert_eq!(host.reasons(), ["unheard_seeds"]);

    host.set_peer_view(view_with_peers(2));
    host.wait(3 * SECOND);
    assert_eq!(host.reasons(), ["agreeing"]);
}

/// The host accepts a proposal for three founders and restarts expecting two. That proposal may have been chosen, and
/// a quorum of another size could miss it.
#[test]
fn refuses_ballots_if_settings_changed_after_accepting_config() {
    let proposal = founded_by([LOCAL, PEER_B, PEER_C]);
    let expectation = three_founders();
    let mut host = Host::new(config_expecting(3));
    host.receive(
        PEER_B,
        Body::Accept(Box::new(Accept {
            ballot: proposal.ballot(),
            terms: expectation,
            initial_config: proposal,
            counted: electorate_of(3),
        })),
    );
    assert!(host.disk.accepted.is_some());

    let mut host = Host::restarted(config_expecting(2), host.disk);
    host.set_peer_view(PeerView::default());
    assert!(host.reasons().contains(&"expect_mismatch"));

    let prepare = prepare_expecting(2, Round(5));
    let sent = host.receive(PEER_B, Body::Prepare(prepare));
    assert_eq!(refusal_in(&sent), Some(Refusal::OtherTerms));
}

/// A peer accepted a configuration while the local server had a different address, then all restarted. Every quorum of
/// three includes that accepted value, so the local server would block bootstrap permanently if it insisted on its new
/// address.
#[test]
fn accepts_config_from_earlier_ballot_despite_address_change() {
    let mut outdated_entry = founder(LOCAL);
    outdated_entry.endpoints = [("raft".parse().unwrap(), "10.9.9.9:5001".to_owned())].into();
    let original_ballot = Ballot {
        round: 1,
        node: id(PEER_B),
    };
    let founders = vec![outdated_entry, founder(PEER_B), founder(PEER_C)];
    let initial_config = InitialConfig::new(&name(), original_ballot, founders, None);
    let expectation = three_founders();
    let accept = |ballot| {
        Body::Accept(Box::new(Accept {
            ballot,
            terms: expectation.clone(),
            initial_config: initial_config.clone(),
            counted: electorate_of(3),
        }))
    };

    let mut host = Host::new(config_expecting(3));
    let sent = host.receive(PEER_B, accept(original_ballot));
    assert_eq!(
        refusal_in(&sent),
        Some(Refusal::NotMyEntry),
        "a new configuration must list the current address: {sent:?}"
    );

    let later_ballot = Ballot {
        round: 2,
        node: id(PEER_B),
    };
    assert_eq!(
        host.receive(PEER_B, accept(later_ballot)),
        [(id(PEER_B), accepted(LOCAL, later_ballot, &initial_config))]
    );
}

/// A ballot waits ten seconds for the promise of every proposed founder. After that, any quorum is enough.
#[test]
fn ballot_proceeds_without_unresponsive_founder_only_after_timeout() {
    const SILENT_FOUNDER: usize = PEER_D;

    let mut host = Host::new(config_expecting(3));
    host.set_peer_view(view_with_peers(3));
    let ballot = first_prepare_ballot(&host.wait(SECOND));

    // A peer has already accepted a configuration, so the host must propose that one.
    let earlier = founded_in(Round(0), [PEER_B, PEER_C, SILENT_FOUNDER]);
    host.receive(
        PEER_B,
        promise(PEER_B, ballot, Some((earlier.ballot(), &earlier))),
    );
    host.receive(PEER_C, promise(PEER_C, ballot, None));
    assert!(
        accept_requests(&host.wait(9 * SECOND)).is_empty(),
        "one founder has not promised"
    );

    let requests = accept_requests(&host.wait(2 * SECOND));
    assert!(
        requests
            .iter()
            .all(|(_, initial_config)| *initial_config == earlier)
    );
    assert!(
        requests.iter().any(|(to, _)| *to == id(PEER_C)),
        "any three may accept now"
    );

    // `join` shows that the configuration was chosen: the host is not one of its founders.
    host.receive(PEER_B, accepted(PEER_B, ballot, &earlier));
    host.receive(PEER_C, accepted(PEER_C, ballot, &earlier));
    assert_eq!(host.decision(), "join", "its own vote completes the quorum");
}

/// The timeout for a dead founder must not restart with each ballot, or competing ballots could keep waiting for it
/// indefinitely.
#[test]
fn founder_timeout_does_not_restart_with_each_ballot() {
    const DEAD_FOUNDER: usize = PEER_D;

    // The host has accepted this configuration, so it must propose it again.
    let earlier = founded_by([PEER_B, PEER_C, DEAD_FOUNDER]);
    let expectation = three_founders();
    let accepted = Some(AcceptedProposal {
        ballot: earlier.ballot(),
        terms: expectation,
        initial_config: earlier.clone(),
    });
    let disk = BootstrapRecord {
        promised: Some(earlier.ballot()),
        accepted,
        ..BootstrapRecord::empty(key(LOCAL))
    };
    let only_b_and_c_alive = || view_with_peers(2);
    let mut host = Host::restarted(config_expecting(3), disk);

    // A peer starts a competing ballot every second, for longer than the timeout. Each outbids any ballot of the host.
    let competing_rounds = (20..).step_by(10);
    let timeout_seconds = 10;
    for round in competing_rounds.take(timeout_seconds + 1) {
        host.set_peer_view(only_b_and_c_alive());
        host.wait(SECOND);
        let prepare = prepare(Round(round));
        host.receive(PEER_B, Body::Prepare(prepare));
    }

    host.set_peer_view(only_b_and_c_alive());
    // The competing ballots stop, and the host starts its own after its back-off.
    let ample_for_backoff = 11 * SECOND;
    let ballot = first_prepare_ballot(&host.wait(ample_for_backoff));
    host.receive(
        PEER_B,
        promise(PEER_B, ballot, Some((earlier.ballot(), &earlier))),
    );
    let sent = host.receive(
        PEER_C,
        promise(PEER_C, ballot, Some((earlier.ballot(), &earlier))),
    );

    // A restarted timeout would hold back the `Accept` requests for another ten seconds.
    let sent_within_a_second = [sent, host.wait(SECOND)].concat();
    let requests = accept_requests(&sent_within_a_second);
    assert!(
        requests.iter().any(|(to, _)| *to == id(PEER_C)),
        "the ballot proceeds without the dead founder"
    );
}

#[test]
fn founders_are_spread_over_zones() {
    let mut host = Host::new(Config {
        zone: Some("east".to_owned()),
        ..config_expecting(3)
    });
    host.set_peer_view(view_with_peers(4));
    let ballot = first_prepare_ballot(&host.wait(SECOND));

    let mut sent = Vec::new();
    for (server, zone) in [
        (PEER_B, "east"),
        (PEER_C, "east"),
        (PEER_D, "west"),
        (PEER_E, "north"),
    ] {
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
        accept_requests(&sent)
            .iter()
            .all(|(_, initial_config)| initial_config.ids().eq([
                id(LOCAL),
                id(PEER_D),
                id(PEER_E)
            ]))
    );
    assert_eq!(
        accept_requests(&sent).len(),
        2,
        "the proposer sends no Accept to itself"
    );
}

/// With `--founders`, a majority of the named servers is enough once the others have been silent for ten seconds.
#[test]
fn named_founders_bootstrap_after_one_of_them_times_out() {
    const UNNAMED_SERVER: usize = PEER_D;

    let founders = [LOCAL, PEER_B, PEER_C].map(id);
    let named = BTreeSet::from(founders);
    let expectation = FounderExpectation::Named(named.try_into().unwrap());
    let peers = [PEER_B, PEER_C, UNNAMED_SERVER];
    let view = view_with_named_founders(peers.len(), &expectation);
    let mut host = Host::new(Config {
        terms: Some(expectation.clone()),
        ..config_expecting(3)
    });
    host.set_peer_view(view);
    let ballot = first_prepare_ballot(&host.wait(SECOND));

    // The third founder, `PEER_C`, never responds, and the unnamed server cannot stand in for it.
    host.receive(UNNAMED_SERVER, promise(UNNAMED_SERVER, ballot, None));
    host.receive(PEER_B, promise(PEER_B, ballot, None));
    assert!(accept_requests(&host.wait(9 * SECOND)).is_empty());

    let requests = accept_requests(&host.wait(2 * SECOND));
    assert!(!requests.is_empty(), "the ten seconds have passed");
    assert!(
        requests
            .iter()
            .all(|(_, initial_config)| initial_config.ids().eq(founders))
    );

    // With the host's own vote, two of the three founders accept.
    let (_, proposed) = &requests[0];
    host.receive(
        PEER_B,
        Body::Accepted(acceptance(PEER_B, ballot, &expectation, proposed).into()),
    );
    assert_eq!(host.decision(), "bootstrap");
}

/// Promising the maximum round would let a single message block every later ballot.
#[test]
fn refuses_implausibly_high_ballot_without_changing_state() {
    let mut host = Host::new(config_expecting(3));

    let sent = host.receive(PEER_B, Body::Prepare(prepare(Round(u64::MAX))));
    assert_eq!(refusal_in(&sent), Some(Refusal::TooFar));

    // A refusal that names the maximum round does not raise the host's next round either.
    let far = Some(Ballot {
        round: u64::MAX,
        node: id(PEER_C),
    });
    let nack = Nack {
        ballot: prepare(Round(1)).ballot,
        promised: far,
        refusal: Refusal::Promised,
        counted: None,
    };
    host.receive(PEER_C, Body::Nack(nack));
    assert_eq!(host.disk.promised, None);

    host.set_peer_view(view_with_peers(2));
    assert_eq!(first_prepare_ballot(&host.wait(SECOND)).round, 1);
}

/// Only a refusal that names a higher promise ends the ballot. Other refusals, and refusals of other ballots, do not.
#[test]
fn ballot_ends_when_higher_ballot_is_promised() {
    let mut host = Host::new(config_expecting(3));
    host.set_peer_view(view_with_peers(2));
    let ballot = first_prepare_ballot(&host.wait(SECOND));
    let unrelated_ballot = Ballot {
        node: id(PEER_B),
        ..ballot
    };
    let higher = Ballot {
        round: ballot.round + 1,
        node: id(PEER_C),
    };

    let mut survives_nack = |refused: Ballot, promised: Option<Ballot>, refusal: Refusal| {
        host.receive(
            PEER_B,
            Body::Nack(Nack {
                ballot: refused,
                promised,
                refusal,
                counted: None,
            }),
        );
        host.machine.paxos.round().is_some()
    };

    assert!(survives_nack(ballot, None, Refusal::Fault));
    assert!(survives_nack(ballot, Some(higher), Refusal::Fault));
    assert!(survives_nack(ballot, Some(ballot), Refusal::Promised));
    assert!(survives_nack(
        unrelated_ballot,
        Some(higher),
        Refusal::Promised
    ));
    assert!(!survives_nack(ballot, Some(higher), Refusal::Promised));
}

/// The limit applies to the union of the servers that the proposer and acceptor know, even if each set alone is within
/// it.
#[test]
fn refuses_ballot_if_combined_electorate_exceeds_server_limit() {
    let mut host = Host::new(config_expecting(2));
    host.set_peer_view(PeerView {
        counted: electorate_of(3),
        ..view_with_peers(2)
    });

    // The proposer counts as many servers as the limit allows, and the host knows one more.
    let mut at_limit = electorate_of(SERVER_LIMIT + 1);
    at_limit.ids.remove(&id(PEER_C));

    let sent = host.receive(
        PEER_B,
        Body::Prepare(Prepare {
            counted: at_limit.clone(),
            ..prepare_expecting(2, Round(1))
        }),
    );
    let [(_, Body::Nack(nack))] = &sent[..] else {
        panic!("{sent:?}")
    };
    assert_eq!(nack.refusal, Refusal::TooManyServers);
    // The refusal tells the proposer of the three servers that the host counts.
    assert_eq!(nack.counted.as_ref().map(Electorate::len), Some(3));

    assert_eq!(host.disk.promised, None);
}

/// Otherwise a proposer could avoid the server limit by leaving servers out.
#[test]
fn refuses_ballot_that_omits_servers_known_to_acceptor() {
    let mut host = Host::new(config_expecting(2));
    host.set_peer_view(view_with_peers(2));

    let only_proposer = Electorate {
        ids: [(id(PEER_B), founder(PEER_B).addr)].into(),
        ..Electorate::default()
    };
    let sent = host.receive(
        PEER_B,
        Body::Prepare(Prepare {
            counted: only_proposer,
            ..prepare_expecting(2, Round(1))
        }),
    );
    assert_eq!(refusal_in(&sent), Some(Refusal::NotCounted));
    assert_eq!(host.disk.promised, None);
}

/// The proposer adds the servers that an acceptor counts to its own set and retries. It gives up once the set exceeds
/// the limit.
#[test]
fn proposer_merges_electorates_of_acceptors() {
    let mut host = Host::new(config_expecting(3));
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

    host.receive(PEER_B, nack(electorate_of(5)));
    let sent = host.wait(SECOND);
    let retried = sent.iter().find_map(|(_, body)| {
        if let Body::Prepare(prepare) = body {
            Some(prepare)
        } else {
            None
        }
    });
    let retried = retried.expect("the host sends its Prepare again");
    assert_eq!(retried.ballot, ballot);
    assert_eq!(retried.counted.len(), 5);

    host.receive(PEER_C, nack(electorate_of(SERVER_LIMIT + 1)));
    assert!(host.machine.paxos.round().is_none());
    assert!(
        host.reasons().contains(&"too_many_servers"),
        "{:?}",
        host.reasons()
    );
}

/// Seven servers could form two clusters of three. A ballot therefore needs five votes, which leaves too few for a
/// second cluster.
#[test]
fn large_ballot_needs_all_but_two_servers_in_both_phases() {
    let mut host = Host::new(config_expecting(3));
    host.set_peer_view(view_with_peers(6));
    let ballot = first_prepare_ballot(&host.wait(SECOND));

    // The host's own vote counts in both phases. Waiting a minute shows that no timeout lowers the quorum.
    for peer in [PEER_B, PEER_C, PEER_D] {
        host.receive(peer, promise(peer, ballot, None));
    }
    assert_eq!(
        accept_requests(&host.wait(60 * SECOND)),
        [],
        "four of seven have promised"
    );

    host.receive(PEER_E, promise(PEER_E, ballot, None));
    let asked = accept_requests(&host.wait(SECOND));
    assert_eq!(
        asked.iter().map(|(to, _)| *to).collect::<BTreeSet<_>>(),
        (PEER_B..=PEER_G).map(id).collect()
    );

    let initial_config = &asked[0].1;
    for peer in [PEER_B, PEER_C, PEER_D] {
        host.receive(peer, accepted(peer, ballot, initial_config));
    }
    host.wait(60 * SECOND);
    assert_eq!(host.decision(), "wait", "four of seven have accepted");

    host.receive(PEER_G, accepted(PEER_G, ballot, initial_config));
    assert_eq!(host.decision(), "bootstrap");
    let acceptances =
        host.disk.replicated_state.initial_configs[&initial_config.id()].acceptances();
    assert!(
        acceptances
            .iter()
            .map(Signed::signer)
            .eq([LOCAL, PEER_B, PEER_C].map(id)),
        "only the founders' are kept"
    );
}

/// Six servers could form two clusters of three, so a configuration from an earlier ballot is proposed again only when
/// all six have said what they accepted.
#[test]
fn large_ballot_adopts_accepted_config_only_after_every_server_promises() {
    const LAST_SERVER: usize = PEER_F;

    let mut host = Host::new(config_expecting(3));
    host.set_peer_view(PeerView {
        counted: electorate_of(6),
        ..view_with_peers(4)
    });
    // A peer runs round 1, so the host's own ballot, which starts after a back-off, comes later.
    host.receive(
        PEER_B,
        Body::Prepare(Prepare {
            counted: electorate_of(6),
            ..prepare(Round(1))
        }),
    );
    let ballot = first_prepare_ballot(&host.wait(60 * SECOND));

    // Five of the six promise, counting the host, and one has accepted a configuration. No timeout makes that enough.
    let earlier = founded_by([PEER_B, PEER_C, PEER_D]);
    host.receive(
        PEER_B,
        promise(PEER_B, ballot, Some((earlier.ballot(), &earlier))),
    );
    for peer in [PEER_C, PEER_D, PEER_E] {
        host.receive(peer, promise(peer, ballot, None));
    }
    assert_eq!(accept_requests(&host.wait(60 * SECOND)), []);
    assert_eq!(host.reasons(), ["too_many_servers", "agreeing"]);

    let sent = host.receive(LAST_SERVER, promise(LAST_SERVER, ballot, None));
    let (_, proposed) = &accept_requests(&sent)[0];
    assert_eq!(*proposed, earlier);
}

/// A refusal (`Nack`) ends the host's ballot if the peer has promised a higher one. The other refusals change
/// nothing.
#[test]
fn nack_ends_ballot_or_has_no_effect() {
    let mut host = Host::new(config_expecting(3));
    host.set_peer_view(view_with_peers(2));
    let ballot = first_prepare_ballot(&host.wait(SECOND));
    let before = host.machine.paxos.clone();

    for refusal in [Refusal::OtherTerms, Refusal::TooManyServers, Refusal::Fault] {
        host.receive(
            PEER_B,
            Body::Nack(Nack {
                ballot,
                promised: Some(ballot),
                refusal,
                counted: None,
            }),
        );
        assert_eq!(host.machine.paxos, before, "{refusal:?}");
    }

    let higher = Ballot {
        round: ballot.round + 4,
        node: id(PEER_C),
    };
    host.receive(
        PEER_B,
        Body::Nack(Nack {
            ballot,
            promised: Some(higher),
            refusal: Refusal::Promised,
            counted: None,
        }),
    );
    assert_eq!(
        host.machine.paxos,
        PaxosInstance::new(before.record().clone()),
        "the ballot ends, and the record is unchanged"
    );

    let next_ballot = first_prepare_ballot(&host.wait(10 * SECOND));
    assert!(
        next_ballot.round > higher.round,
        "the next ballot is above every round seen"
    );
}

/// The settings decide whether a new agent may vote. An agent that has already promised counts as a voter under any
/// settings.
#[test]
fn may_vote_is_true_for_participants_and_past_voters() {
    let other_founders = FounderExpectation::Named(
        [id(PEER_B), id(PEER_C)]
            .into_iter()
            .collect::<BTreeSet<_>>()
            .try_into()
            .unwrap(),
    );
    let disk_with_promise = BootstrapRecord {
        promised: Some(Ballot {
            round: 1,
            node: id(PEER_B),
        }),
        ..BootstrapRecord::empty(key(LOCAL))
    };

    for (config, may_vote) in [
        (config_expecting(3), true),
        (
            Config {
                role: Role::Observer,
                ..config_expecting(3)
            },
            false,
        ),
        (
            Config {
                admission: BootstrapPolicy::JoinOnly,
                ..config_expecting(3)
            },
            false,
        ),
        (
            Config {
                terms: Some(other_founders),
                ..config_expecting(3)
            },
            false,
        ),
        (config_without_expect(), false),
    ] {
        let new_agent = Host::new(config.clone());
        assert_eq!(new_agent.machine.may_vote(), may_vote, "{config:?}");
        assert!(!new_agent.machine.has_voted(), "{config:?}");

        let past_voter = Host::restarted(config.clone(), disk_with_promise.clone());
        assert!(past_voter.machine.may_vote(), "{config:?}");
        assert!(past_voter.machine.has_voted(), "{config:?}");
    }
}

#[test]
fn acceptor_rejects_invalid_initial_configs() {
    let ballot = Ballot {
        round: 3,
        node: id(PEER_B),
    };
    let founders = |servers: usize| (0..servers).map(founder).collect();
    let operator = Some(Override {
        by: anonymous_author(),
        ..Override::default()
    });
    let later = Ballot {
        round: 4,
        node: id(PEER_B),
    };

    for (case, initial_config, refusal) in [
        (
            "valid",
            InitialConfig::new(&name(), ballot, founders(3), None),
            None,
        ),
        (
            "an operator's override",
            InitialConfig::new(&name(), ballot, founders(3), operator),
            Some(Refusal::NotGenuine),
        ),
        (
            "created in a later ballot",
            InitialConfig::new(&name(), later, founders(3), None),
            Some(Refusal::NotGenuine),
        ),
        (
            "too few founders",
            InitialConfig::new(&name(), ballot, founders(2), None),
            Some(Refusal::NotGenuine),
        ),
        (
            "another cluster name",
            InitialConfig::new(&"other".parse().unwrap(), ballot, founders(3), None),
            Some(Refusal::NotGenuine),
        ),
    ] {
        let expectation = three_founders();
        let accept = Accept {
            ballot,
            terms: expectation,
            initial_config,
            counted: electorate_of(3),
        };

        let sent = Host::new(config_expecting(3)).receive(PEER_B, Body::Accept(Box::new(accept)));

        assert_eq!(refusal_in(&sent), refusal, "{case}");
    }
}

/// An accepted configuration binds later ballots, which must propose it again, unless its cluster can never run.
#[test]
fn vote_for_retired_cluster_is_void() {
    let is_bound_by_vote = |record: &BootstrapRecord| record.binding_accept().is_some();
    let initial_config = founded_by([LOCAL, PEER_B, PEER_C]);
    let mut voted = BootstrapRecord::empty(key(LOCAL));
    voted.accepted = Some(AcceptedProposal {
        ballot: initial_config.ballot(),
        terms: three_founders(),
        initial_config: initial_config.clone(),
    });
    assert!(is_bound_by_vote(&voted));

    let mut one_founder_left = voted.clone();
    one_founder_left.replicated_state.retired = retired_ids([LOCAL, PEER_B]);
    assert!(is_bound_by_vote(&one_founder_left));

    let mut no_founder_left = voted.clone();
    no_founder_left.replicated_state.retired = retired_ids([LOCAL, PEER_B, PEER_C]);
    assert!(!is_bound_by_vote(&no_founder_left));

    // Ballots run only while no cluster is active, so one that has a certificate must have been abandoned.
    let mut abandoned = voted;
    abandoned.replicated_state.initial_configs =
        [(initial_config.id(), certify(&initial_config))].into();
    assert!(!is_bound_by_vote(&abandoned));
}

#[test]
fn wait_reason_names_peers_that_have_not_answered_ballot() {
    let mut host = Host::new(config_expecting(3));
    host.set_peer_view(view_with_peers(2));

    host.wait(SECOND);
    assert!(host.machine.paxos.round().is_some(), "its ballot runs");

    let Decision::Wait { reasons } = host.machine.decision() else {
        panic!("{:?}", host.machine.decision())
    };
    let [Reason::Unanswered { missing, .. }] = &reasons[..] else {
        panic!("{reasons:?}")
    };
    assert_eq!(missing.0, [id(PEER_B), id(PEER_C)]);
}

#[test]
fn peer_with_different_bootstrap_expect_ends_running_ballot() {
    let mut host = Host::new(config_expecting(3));
    host.set_peer_view(view_with_peers(2));
    let ballot = first_prepare_ballot(&host.wait(SECOND));
    host.receive(PEER_B, promise(PEER_B, ballot, None));
    let sent = host.receive(PEER_C, promise(PEER_C, ballot, None));
    assert_eq!(
        accept_requests(&sent).len(),
        2,
        "both peers are asked to accept"
    );
    assert!(host.machine.paxos.round().is_some());

    let mut mismatch = view_with_peers(2);
    mismatch.nodes.get_mut(&id(PEER_B)).unwrap().expect = Some(5);
    host.set_peer_view(mismatch);

    assert!(host.reasons().contains(&"expect_mismatch"));
    assert!(host.machine.paxos.round().is_none());
}

#[test]
fn wait_reason_shows_that_another_node_runs_the_ballot() {
    let mut host = Host::new(config_expecting(3));
    host.set_peer_view(view_with_peers(2));

    // The peer's ballot arrives just before the host has settled for a second and would start its own.
    host.wait(SECOND - SECOND / 10);
    host.receive(PEER_B, Body::Prepare(prepare(Round(1))));
    host.wait(SECOND / 5);

    let Decision::Wait { reasons } = host.machine.decision() else {
        panic!("{:?}", host.machine.decision())
    };
    // With a ballot of its own, the host would give the reason `Unanswered`, since no peer has responded.
    assert!(
        matches!(reasons[..], [Reason::Agreeing { .. }]),
        "another node runs the ballot: {reasons:?}"
    );
}

/// The host has accepted a configuration, so its next ballot will wait for those founders. For one that is out of
/// contact, the timeout starts before the ballot does.
#[test]
fn founder_timeout_starts_when_contact_is_lost() {
    let proposal = founded_by([LOCAL, PEER_B, PEER_C]);
    let expectation = three_founders();
    let accepted = Some(AcceptedProposal {
        ballot: proposal.ballot(),
        terms: expectation,
        initial_config: proposal,
    });
    let mut host = Host::restarted(
        config_expecting(3),
        BootstrapRecord {
            accepted,
            ..BootstrapRecord::empty(key(LOCAL))
        },
    );

    host.set_peer_view(view_with_peers(1));
    let has_timeout = |server| host.machine.timers.response_deadline(id(server)).is_some();

    assert!(!has_timeout(LOCAL));
    assert!(!has_timeout(PEER_B), "it is the one peer in the view");
    assert!(has_timeout(PEER_C), "it is missing from the view");
}

/// One peer advertises a different `--founders` list. That matters only if the peer is trying to bootstrap.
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
    let mine = named([LOCAL, PEER_B, PEER_C]);
    let theirs = named([LOCAL, PEER_B, PEER_D]);
    let bootstrapping: fn(&mut PeerViewEntry) = |_| ();
    let not_taking_part: fn(&mut PeerViewEntry) = |peer| peer.expect = None;
    let in_a_cluster: fn(&mut PeerViewEntry) = |peer| {
        peer.cluster_id = Some([1; 16].into());
        peer.expect = Some(3);
    };

    for (case, change, expects_mismatch) in [
        ("bootstrapping", bootstrapping, true),
        ("not taking part", not_taking_part, false),
        ("in a cluster", in_a_cluster, false),
    ] {
        let mut host = Host::new(Config {
            terms: Some(mine.clone()),
            ..config_expecting(3)
        });
        let mut view = view_with_named_founders(3, &mine);
        let other = view.nodes.get_mut(&id(PEER_D)).unwrap();
        other.named = theirs.named_digest();
        change(other);

        host.set_peer_view(view);

        let Decision::Wait { reasons } = host.machine.decision() else {
            panic!("{:?}", host.machine.decision())
        };
        let is_reported = reasons
            .iter()
            .any(|reason| matches!(reason, Reason::FoundersDiffer { .. }));
        assert_eq!(is_reported, expects_mismatch, "{case}: {reasons:?}");
    }
}

/// The reason lists each server by its advertised name and id, or by id alone if it has no name yet. Live servers
/// come last.
#[test]
fn too_many_servers_reason_lists_each_server_by_name_and_id() {
    const UNNAMED_PEER: usize = PEER_B;

    let mut host = Host::new(config_expecting(3));
    // Six servers could form two clusters of three. Only the host, named "a", and peers "b" and "c" are alive.
    let mut view = PeerView {
        counted: electorate_of(6),
        ..view_with_peers(2)
    };
    // A peer without a name has its id in that field.
    view.nodes.get_mut(&id(UNNAMED_PEER)).unwrap().founder.name =
        id(UNNAMED_PEER).to_string().parse().unwrap();

    host.set_peer_view(view);

    let Decision::Wait { reasons } = host.machine.decision() else {
        panic!("{:?}", host.machine.decision())
    };
    let [Reason::TooManyServers { who, .. }] = &reasons[..] else {
        panic!("{reasons:?}")
    };
    let absent_servers = 3;
    let live_names: Vec<_> = who
        .servers
        .iter()
        .skip(absent_servers)
        .map(|(name, _)| name.clone())
        .collect();
    assert_eq!(
        live_names,
        [
            format!("a ({})", id(LOCAL)),
            id(UNNAMED_PEER).to_string(),
            format!("c ({})", id(PEER_C))
        ]
    );
}

#[test]
fn only_higher_id_of_two_peers_at_one_address_counts_as_alive() {
    const LOWER_ID: usize = PEER_B;
    const HIGHER_ID: usize = PEER_C;
    const AT_LOCAL_ADDR: usize = PEER_D;

    let mut host = Host::new(config_expecting(3));
    let mut view = view_with_peers(3);
    view.nodes.get_mut(&id(LOWER_ID)).unwrap().founder.addr = founder(HIGHER_ID).addr;
    view.nodes.get_mut(&id(AT_LOCAL_ADDR)).unwrap().founder.addr = founder(LOCAL).addr;

    host.set_peer_view(view);

    let inputs = &host.machine.inputs;
    assert!(inputs.is_alive(id(LOCAL)));
    assert!(!inputs.is_alive(id(LOWER_ID)));
    assert!(inputs.is_alive(id(HIGHER_ID)));
    assert!(
        !inputs.is_alive(id(AT_LOCAL_ADDR)),
        "the local agent always keeps its own address"
    );
}

#[test]
fn observer_refuses_ballots() {
    let mut host = Host::new(Config {
        role: Role::Observer,
        ..config_expecting(3)
    });

    let sent = host.receive(PEER_B, Body::Prepare(prepare(Round(1))));

    assert_eq!(refusal_in(&sent), Some(Refusal::NotTakingPart));
}

#[test]
fn attestation_follows_server_report() {
    let mut host = Host::new(Config {
        role: Role::Observer,
        ..config_expecting(3)
    });
    assert_eq!(host.machine.attestation(), Attestation::Silent);

    host.server_reports(empty_server("a"));
    assert_eq!(host.machine.attestation(), Attestation::Empty);

    host.server_reports(server_with_data("a"));
    assert_eq!(host.machine.attestation(), Attestation::HoldsData);
}

/// A seed address that never answers may be a server, so it counts towards the server limit. A peer refuses the
/// ballot because it knows too many such seeds.
#[test]
fn refused_ballot_is_retried_once_surplus_seeds_no_longer_count() {
    let mut host = Host::new(config_expecting(3));
    let servers = 3;
    let silent_seeds = SERVER_LIMIT + 1 - servers;
    let first_unused_host = 5;
    let one_over_limit = Electorate {
        silent: (first_unused_host..first_unused_host + silent_seeds)
            .map(|seed| founder(seed).addr)
            .collect(),
        ..electorate_of(servers)
    };
    host.set_peer_view(view_with_peers(2));
    let ballot = first_prepare_ballot(&host.wait(2 * SECOND));

    let refusal = Nack {
        ballot,
        promised: None,
        refusal: Refusal::TooManyServers,
        counted: Some(one_over_limit.clone()),
    };
    host.receive(PEER_B, Body::Nack(refusal));
    // Time alone does not end the wait.
    host.wait(60 * SECOND);
    assert_eq!(
        host.reasons(),
        ["too_many_servers"],
        "the host cannot tell whether the peer's seeds are gone"
    );

    // The host's own discovery lists the same seeds.
    let listed = SeedListing {
        since: host.now,
        by: Default::default(),
    };
    let unanswered_seeds = one_over_limit
        .silent
        .iter()
        .map(|addr| (*addr, listed.clone()))
        .collect();
    host.set_peer_view(PeerView {
        counted: one_over_limit,
        unanswered_seeds,
        ..view_with_peers(2)
    });

    // It then drops them, which shows that they are gone.
    let without_seeds = view_with_peers(2);
    host.set_peer_view(without_seeds);

    let retried_ballot = first_prepare_ballot(&host.wait(60 * SECOND));
    assert!(retried_ballot > ballot);
}

/// A silent seed may be an agent with another protocol version, which could bootstrap a cluster of its own.
#[test]
fn acceptor_does_not_vote_while_seed_is_incompatible_or_unchecked() {
    use crate::protocol_checks::{PeerProtocolMismatch, ProtocolCheckResults};
    let addr: SocketAddr = "10.0.0.9:7946".parse().unwrap();
    let incompatible = ProtocolCheckResults {
        incompatible: [(addr, PeerProtocolMismatch::Older)].into(),
        ..ProtocolCheckResults::default()
    };
    let unchecked = ProtocolCheckResults {
        unchecked: [addr].into(),
        ..ProtocolCheckResults::default()
    };

    for (case, protocols, votes) in [
        ("incompatible", incompatible, false),
        ("unchecked", unchecked, false),
        ("compatible", ProtocolCheckResults::default(), true),
    ] {
        let mut host = Host::new(config_expecting(3));
        let mut view = view_with_peers(2);
        let mut prepare = prepare(Round(1));
        view.counted.silent.insert(addr);
        prepare.counted.silent.insert(addr);
        host.machine.set_protocols(protocols);
        host.set_peer_view(view);

        host.receive(PEER_B, Body::Prepare(prepare));
        assert_eq!(host.disk.promised.is_some(), votes, "{case}");

        host.receive(PEER_B, config_push(&founded_by([PEER_B, PEER_C, PEER_D])));
        assert_eq!(
            host.decision(),
            "join",
            "a known cluster is not affected ({case})"
        );
    }
}
