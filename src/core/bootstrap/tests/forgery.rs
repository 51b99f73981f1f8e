//! Tests against false statements from untrusted peers.
//!
//! Without a gossip encryption key, any host that reaches the port can join and sign anything with its own keys. This
//! must not change the decision for a server that has been started or told to bootstrap, or make an empty server create
//! a different cluster.

use super::*;

/// Indices of the attacker's three identities.
const ATTACKER_NODES: [usize; 3] = [7, 8, 9];

/// Position in `servers()` of the server that has not yet been given a decision.
const UNDECIDED_SERVER: usize = 0;

/// Returns servers at various stages of their lifecycle, each with its expected decision.
fn servers() -> Vec<(&'static str, Host)> {
    let keyless = |expect| Config {
        words: DirectiveScope::Here,
        ..config(expect)
    };
    let one = initial_config_of(0..3, 1);
    let others = initial_config_of(1..4, 1);
    let knowing = |initial_config: &InitialConfig| {
        let mut host = Host::with_initial_config(keyless(3), initial_config);
        host.set_peer_view(view_with_peers(9));
        host
    };
    let with_data = |host: &mut Host, of: &InitialConfig| {
        let server = ServerReport {
            cluster_id: Some(of.id()),
            starts: Some(3),
            ..server_with_data("s0")
        };
        host.machine.server_attests(server, host.now);
        host.drain();
    };
    let lists = |host: &mut Host, of: &InitialConfig, by: &[usize], voters: &[usize]| {
        for reporter in by {
            host.receive(
                *reporter,
                group_report_push(*reporter, 1, group(of.id(), 7, voters.iter().copied())),
            );
        }
    };
    let mut blank = knowing(&one);
    blank.machine.server_attests(empty_server("s0"), blank.now);
    let mut told = knowing(&one);
    told.machine
        .server_asks(Some(&"s0".to_owned().try_into().unwrap()), told.now);
    let mut begun = knowing(&one);
    begun.machine.server_begins(empty_server("s0"), begun.now);
    let mut runs = knowing(&one);
    with_data(&mut runs, &one);
    lists(&mut runs, &one, &[1, 2], &[0, 1, 2]);
    let mut alone = Host::with_initial_config(keyless(1), &initial_config_of([0], 1));
    alone.set_peer_view(view_with_peers(9));
    with_data(&mut alone, &initial_config_of([0], 1));
    alone
        .machine
        .established(
            &report(initial_config_of([0], 1).id(), 7, &[VoterRef::Ordinal(1)]),
            alone.now,
        )
        .unwrap();
    let mut voter = knowing(&others);
    with_data(&mut voter, &others);
    lists(&mut voter, &others, &[1, 2, 3], &[0, 1, 2, 3]);
    // An adopted cluster: the server ran before any agent did, and has reported its voters.
    let mut adopted = Host::new(keyless(3));
    adopted.set_peer_view(view_with_peers(9));
    let old = ClusterId::from([5; 16]);
    let server = ServerReport {
        cluster_id: Some(old),
        starts: Some(3),
        ..server_with_data("s0")
    };
    adopted.machine.server_attests(server, adopted.now);
    let voters = [0, 1, 2].map(|voter| VoterRef::Id(id(voter)));
    adopted
        .machine
        .established(&report(old, 7, &voters), adopted.now)
        .unwrap();
    let mut all = vec![
        ("bootstrap", blank),
        ("bootstrap", told),
        ("bootstrap", begun),
        ("resume", runs),
        ("resume", alone),
        ("resume", voter),
        ("resume", adopted),
    ];
    for (told, host) in &mut all {
        host.drain();
        assert_eq!(host.decision(), *told);
    }
    all
}

/// Returns the false statements that an attacker can make about the `known` cluster and about others, each with a
/// description.
fn forged_states(known: ClusterId) -> Vec<(&'static str, ReplicatedState)> {
    let attacker = ATTACKER_NODES[2];
    let ballot = |round| Ballot {
        round,
        node: id(attacker),
    };
    let certified = |founders: &[usize], terms: u16, signers: &[usize]| {
        let initial_config = InitialConfig::new(
            &name(),
            ballot(0),
            founders.iter().copied().map(founder).collect(),
            None,
        );
        let expectation = FounderExpectation::Count(terms.try_into().unwrap());
        let signed = signers
            .iter()
            .map(|by| acceptance(*by, ballot(0), &expectation, &initial_config));
        let cert = Certificate::new(initial_config.clone(), signed).unwrap();
        ReplicatedState {
            foundings: [(initial_config.id(), cert)].into(),
            ..ReplicatedState::default()
        }
    };
    let overriding = |founders: &[usize], forced: bool| {
        let operator = Override {
            overrides: [known].into(),
            forced,
            by: anonymous_author(),
        };
        let founders: Vec<Founder> = founders.iter().copied().map(founder).collect();
        let initial_config = InitialConfig::new(&name(), ballot(9), founders, Some(operator));
        let replies = [(initial_config.id(), OverrideReply::Accepted)].into();
        let lie = Report {
            number: 1,
            consents: replies,
            ..Report::default()
        };
        ReplicatedState {
            foundings: [(initial_config.id(), certify(&initial_config))].into(),
            reports: ATTACKER_NODES
                .map(|by| (id(by), signed(by, lie.clone())))
                .into(),
            ..ReplicatedState::default()
        }
    };
    let lie = |report: Report| {
        let reports = [(
            id(attacker),
            signed(
                attacker,
                Report {
                    number: 1,
                    ..report
                },
            ),
        )]
        .into();
        ReplicatedState {
            reports,
            ..ReplicatedState::default()
        }
    };
    let holds = |cluster_id, starts| {
        Some(ServerDataClaim {
            server_id: "s0".to_owned().try_into().unwrap(),
            cluster_id,
            starts: Some(starts),
        })
    };
    let mine = |cluster_id| GroupReport {
        highest_number: Some(u16::MAX),
        ..group(cluster_id, u64::MAX, [attacker])
    };
    let generation = VoterListGeneration {
        number: 9,
        named: Some([7; 16].into()),
    };
    let nowhere: ClusterId = [7; 16].into();
    let other = |founders: &[usize]| certified(founders, 1, &[attacker]);
    vec![
        ("a cluster of this server alone", other(&[0])),
        ("a cluster of the attacker alone", other(&[attacker])),
        (
            "a cluster of this server and invented founders",
            certified(&[0, 7, 8], 3, &ATTACKER_NODES),
        ),
        (
            "the same founders in another cluster",
            certified(&[0, 1, 2], 3, &ATTACKER_NODES),
        ),
        (
            "an override naming only this server",
            overriding(&[0], false),
        ),
        (
            "a forced override naming only this server",
            overriding(&[0], true),
        ),
        (
            "an override naming the attacker",
            overriding(&[attacker], true),
        ),
        ("an override naming both", overriding(&[0, attacker], true)),
        (
            "a voter list of only the attacker",
            lie(Report {
                group: Some(mine(known)),
                ..Report::default()
            }),
        ),
        (
            "the data of this server",
            lie(Report {
                holds: holds(known, 3),
                ..Report::default()
            }),
        ),
        (
            "newer data of this server",
            lie(Report {
                holds: holds(known, 1 << 40),
                ..Report::default()
            }),
        ),
        (
            "its data in another cluster",
            lie(Report {
                holds: holds(nowhere, 3),
                ..Report::default()
            }),
        ),
        (
            "a voter list with a claim to this server's data",
            lie(Report {
                holds: holds(known, 3),
                group: Some(mine(known)),
                ..Report::default()
            }),
        ),
        (
            "an operator's voter list with a claim to this server's data",
            lie(Report {
                holds: holds(known, 3),
                group: Some(GroupReport {
                    generation,
                    ..mine(known)
                }),
                ..Report::default()
            }),
        ),
        (
            "a nonexistent cluster",
            lie(Report {
                group: Some(mine(nowhere)),
                ..Report::default()
            }),
        ),
    ]
}

#[test]
fn forged_state_does_not_change_decision_in_existing_cluster() {
    let mut wrong = Vec::new();
    let (number, first) = (
        servers().len(),
        servers().swap_remove(0).1.machine.cluster().unwrap().id,
    );
    for at in 0..number {
        for which in 0..forged_states(first).len() {
            let (_, mut host) = servers().swap_remove(at);
            let cluster = host.machine.cluster().unwrap().clone();
            let (lie, state) = forged_states(cluster.id).swap_remove(which);
            let before = host.machine.decision().clone();
            host.receive(ATTACKER_NODES[2], Body::Known(Box::new(state)));
            host.set_peer_view(view_with_peers(9));
            host.wait(SECOND);
            // If two clusters share a name, a server that has never been started waits for an operator.
            let may_wait = at == UNDECIDED_SERVER && host.decision() == "conflict";
            let is_same =
                host.machine.cluster() == Some(&cluster) && *host.machine.decision() == before;
            if !is_same && !may_wait {
                wrong.push(format!("{at} {lie}: {:?}", host.machine.decision()));
            }
            let highest = host
                .machine
                .paxos
                .record()
                .authority()
                .highest_ordinal(cluster.id);
            if highest > 4 {
                wrong.push(format!("{at} {lie}: numbers up to {highest} are taken"));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// Known limit: an attacker who invents enough founders to match `--bootstrap-expect` is indistinguishable from real
/// members.
#[test]
fn forged_state_cannot_bootstrap_with_unexpected_founder_count() {
    let mut wrong = Vec::new();
    for which in 0..forged_states([1; 16].into()).len() {
        let mut host = Host::new(Config {
            words: DirectiveScope::Here,
            ..config(3)
        });
        host.machine.server_attests(empty_server("s0"), host.now);
        host.set_peer_view(view_with_peers(1));
        assert_eq!(host.decision(), "wait");
        let (lie, state) = forged_states([1; 16].into()).swap_remove(which);
        host.receive(ATTACKER_NODES[2], Body::Known(Box::new(state)));
        host.wait(SECOND);
        let founders = host
            .machine
            .decision()
            .group()
            .map_or(3, |group| group.founders.len());
        if host.decision() == "bootstrap" && founders != 3 {
            wrong.push(format!("{lie}: {:?}", host.machine.decision()));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// Returns a message in which `reporter` reports its server's id and cluster.
fn report_with_server_id(reporter: usize, server_id: &str, group: GroupReport) -> Body {
    let server_id = server_id.to_owned().try_into().unwrap();
    let holds = Some(ServerDataClaim {
        server_id,
        cluster_id: group.cluster_id,
        starts: None,
    });
    report_push(
        reporter,
        Report {
            number: 1,
            holds,
            group: Some(group),
            ..Report::default()
        },
    )
}

/// Server 1's agent has lost its state, and a new agent, node 5, now reports for the same server.
#[test]
fn replacement_agent_has_authority_with_key_or_if_no_voter_is_alive() {
    let cluster = initial_config_of(1..4, 1);
    let index = |scope, others_live: bool| {
        let mut host = Host::with_initial_config(
            Config {
                words: scope,
                ..config(3)
            },
            &cluster,
        );
        let mut seen = view_with_peers(6);
        for (id, node) in &mut seen.nodes {
            let lives = *id == self::id(5) || others_live && *id != self::id(1);
            node.contact = if lives {
                Contact::Direct
            } else {
                Contact::Remembered
            };
        }
        host.set_peer_view(seen);
        host.receive(
            1,
            report_with_server_id(1, "s1", group(cluster.id(), 7, [1, 2, 3])),
        );
        host.receive(
            5,
            report_with_server_id(5, "s1", group(cluster.id(), 8, [1, 2])),
        );
        host.machine.cluster().unwrap().config_index
    };
    let all = [DirectiveScope::Everywhere, DirectiveScope::Here]
        .map(|scope| [true, false].map(|live| index(scope, live)));
    assert_eq!(all, [[8, 8], [7, 8]]);
}

/// In an adopted cluster without a gossip encryption key, once the local server has reported a voter list, only those
/// voters' reports count.
#[test]
fn adopted_cluster_without_key_trusts_only_locally_listed_voters() {
    let old = ClusterId::from([5; 16]);
    let index = |scope, lists: bool| {
        let mut host = Host::new(Config {
            words: scope,
            ..config(3)
        });
        host.set_peer_view(view_with_peers(6));
        let server = ServerReport {
            cluster_id: Some(old),
            ..server_with_data("s0")
        };
        host.machine.server_attests(server, host.now);
        if lists {
            let voters = [0, 1].map(|voter| VoterRef::Id(id(voter)));
            host.machine
                .established(&report(old, 7, &voters), host.now)
                .unwrap();
        }
        host.receive(5, group_report_push(5, 1, group(old, 8, [0, 1, 5])));
        host.machine.cluster().unwrap().config_index
    };
    let all = [DirectiveScope::Everywhere, DirectiveScope::Here]
        .map(|scope| [true, false].map(|lists| index(scope, lists)));
    assert_eq!(all, [[8, 8], [7, 8]]);
}

#[test]
fn contested_server_has_no_agent_without_key_or_authority() {
    let cluster = initial_config_of(1..4, 1);
    let holder = |scope, claimants: &[usize]| {
        let mut host = Host::with_initial_config(
            Config {
                words: scope,
                ..config(3)
            },
            &cluster,
        );
        host.set_peer_view(view_with_peers(6));
        if claimants.contains(&0) {
            let server = ServerReport {
                cluster_id: Some(cluster.id()),
                ..server_with_data("s")
            };
            host.machine.server_attests(server, host.now);
        }
        for claimant in claimants.iter().filter(|claimant| **claimant != 0) {
            host.receive(
                *claimant,
                report_with_server_id(*claimant, "s", group(cluster.id(), 1, [])),
            );
        }
        host.drain();
        host.machine.holders().values().next().copied()
    };
    assert_eq!(holder(DirectiveScope::Here, &[4, 5]), None);
    assert_eq!(
        holder(DirectiveScope::Everywhere, &[4, 5]),
        Some(id(4).min(id(5)))
    );
    assert_eq!(
        holder(DirectiveScope::Here, &[2, 4, 5]),
        Some(id(2)),
        "a founder's claim wins"
    );
    assert_eq!(
        holder(DirectiveScope::Here, &[0, 4, 5]),
        Some(id(0)),
        "this agent's claim wins among non-founders"
    );
}

#[test]
fn cluster_is_replaced_once_majority_of_founders_accept_override() {
    let one = initial_config_of(0..5, 1);
    let operator = Override {
        overrides: [one.id()].into(),
        ..Override::default()
    };
    for (leavers, is_replaced) in [(2, false), (3, true)] {
        let founders: Vec<Founder> = (1..=leavers).map(founder).collect();
        let new = InitialConfig::new(
            &name(),
            Ballot {
                round: 5,
                node: id(1),
            },
            founders,
            Some(operator.clone()),
        );
        let replies = [(new.id(), OverrideReply::Accepted)].into();
        let report = Report {
            number: 1,
            consents: replies,
            ..Report::default()
        };
        let reports = (1..=leavers)
            .map(|by| (id(by), signed(by, report.clone())))
            .collect();
        let certificates = [(new.id(), certify(&new))].into();
        let mut host = Host::with_initial_config(
            Config {
                words: DirectiveScope::Here,
                ..config(5)
            },
            &one,
        );
        host.receive(
            1,
            Body::Known(Box::new(ReplicatedState {
                reports,
                foundings: certificates,
                ..ReplicatedState::default()
            })),
        );
        assert_eq!(
            host.decision(),
            if is_replaced { "join" } else { "conflict" }
        );
    }
}
