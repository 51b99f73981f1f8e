//! Tests against false statements from untrusted peers.
//!
//! Without a gossip encryption key, any host that reaches the port can join and sign anything with its own keys. This
//! must not change the decision for a server that has been started or told to bootstrap, or make an empty server create
//! a different cluster.

use super::*;

/// The scope of directives with and without a gossip encryption key.
const WITH_KEY: DirectiveScope = DirectiveScope::Everywhere;
const WITHOUT_KEY: DirectiveScope = DirectiveScope::Here;

/// Indices of the attacker's three identities.
const ATTACKER_NODES: [usize; 3] = [7, 8, 9];
/// The identity that sends the forgeries.
const ATTACKER: usize = 9;

/// Position in `hosts_at_each_stage()` of the server that has not yet been given a decision.
const UNDECIDED_SERVER: usize = 0;

/// Returns servers at various stages of their lifecycle.
fn hosts_at_each_stage() -> Vec<Host> {
    let keyless = |expect| without_gossip_key(config_expecting(expect));
    let one = founded_by([LOCAL, PEER_B, PEER_C]);
    let others = founded_by([PEER_B, PEER_C, PEER_D]);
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
        host.server_reports(server);
        host.save_and_send();
    };
    let lists = |host: &mut Host, of: &InitialConfig, by: &[usize], voters: &[usize]| {
        for reporter in by {
            host.receive_voter_list(
                *reporter,
                ReportNumber(1),
                voter_list(of.id(), Index(7), voters.iter().copied()),
            );
        }
    };

    let mut empty = knowing(&one);
    empty.server_reports(empty_server("s0"));

    let mut told = knowing(&one);
    told.server_asks_for_decision(Some(&"s0".to_owned().try_into().unwrap()));

    let mut begun = knowing(&one);
    begun.server_requests_start(empty_server("s0"));

    let mut runs = knowing(&one);
    with_data(&mut runs, &one);
    lists(&mut runs, &one, &[PEER_B, PEER_C], &[LOCAL, PEER_B, PEER_C]);

    let mut alone = Host::with_initial_config(keyless(1), &founded_by([LOCAL]));
    alone.set_peer_view(view_with_peers(9));
    with_data(&mut alone, &founded_by([LOCAL]));
    alone
        .server_reports_cluster(&cluster_report(
            founded_by([LOCAL]).id(),
            Index(7),
            &[VoterRef::Ordinal(1)],
        ))
        .unwrap();

    let mut voter = knowing(&others);
    with_data(&mut voter, &others);
    lists(
        &mut voter,
        &others,
        &[PEER_B, PEER_C, PEER_D],
        &[LOCAL, PEER_B, PEER_C, PEER_D],
    );

    // An adopted cluster: the server ran before any agent did, and has reported its voters.
    let mut adopted = Host::new(keyless(3));
    adopted.set_peer_view(view_with_peers(9));
    let old = ClusterId::from([5; 16]);
    let server = ServerReport {
        cluster_id: Some(old),
        starts: Some(3),
        ..server_with_data("s0")
    };
    adopted.server_reports(server);
    let voters = [LOCAL, PEER_B, PEER_C].map(|voter| VoterRef::Id(id(voter)));
    adopted
        .server_reports_cluster(&cluster_report(old, Index(7), &voters))
        .unwrap();

    let mut all = vec![
        ("bootstrap", empty),
        ("bootstrap", told),
        ("bootstrap", begun),
        ("resume", runs),
        ("resume", alone),
        ("resume", voter),
        ("resume", adopted),
    ];
    for (told, host) in &mut all {
        host.save_and_send();
        assert_eq!(host.decision(), *told);
    }
    all.into_iter().map(|(_, host)| host).collect()
}

/// Returns the false statements that an attacker can make about the `known` cluster and about others, each with a
/// description.
fn forged_states(known: ClusterId) -> Vec<(&'static str, ReplicatedState)> {
    let attacker = ATTACKER;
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
            initial_configs: [(initial_config.id(), cert)].into(),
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
            initial_configs: [(initial_config.id(), certify(&initial_config))].into(),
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
        ..voter_list(cluster_id, Index(u64::MAX), [attacker])
    };
    let generation = VoterListGeneration {
        number: 9,
        named: Some([7; 16].into()),
    };
    let nowhere: ClusterId = [7; 16].into();
    let other = |founders: &[usize]| certified(founders, 1, &[attacker]);

    vec![
        ("a cluster of this server alone", other(&[LOCAL])),
        ("a cluster of the attacker alone", other(&[attacker])),
        (
            "a cluster of this server and invented founders",
            certified(&[LOCAL, 7, 8], 3, &ATTACKER_NODES),
        ),
        (
            "the same founders in another cluster",
            certified(&[LOCAL, PEER_B, PEER_C], 3, &ATTACKER_NODES),
        ),
        (
            "an override naming only this server",
            overriding(&[LOCAL], false),
        ),
        (
            "a forced override naming only this server",
            overriding(&[LOCAL], true),
        ),
        (
            "an override naming the attacker",
            overriding(&[attacker], true),
        ),
        (
            "an override naming both",
            overriding(&[LOCAL, attacker], true),
        ),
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

/// A host without a gossip key receives each forged certificate, override and report, at each stage from an empty
/// founder to a running voter. None may change its cluster or decision, or use up member numbers.
#[test]
fn forged_state_does_not_change_decision_in_existing_cluster() {
    const VOTERS_IN_LARGEST_CLUSTER: u16 = 4;

    for (stage, untouched) in hosts_at_each_stage().iter().enumerate() {
        let cluster = untouched.machine.cluster().unwrap();

        for (forgery, state) in forged_states(cluster.id) {
            let case = format!("stage {stage}, {forgery}");
            let mut host = hosts_at_each_stage().swap_remove(stage);
            let decision_before = host.machine.decision().clone();

            host.receive(ATTACKER, Body::Known(Box::new(state)));
            let view_including_attacker = view_with_peers(9);
            host.set_peer_view(view_including_attacker);
            host.wait(SECOND);

            // The exception: a server that has not fetched a decision yet may be held back by a forged rival cluster.
            let waits_for_operator = stage == UNDECIDED_SERVER && host.decision() == "conflict";
            if !waits_for_operator {
                assert_eq!(host.machine.cluster(), Some(cluster), "{case}");
                assert_eq!(*host.machine.decision(), decision_before, "{case}");
            }

            let record = host.machine.paxos.record();
            let highest_member_number = record.authority().highest_ordinal(cluster.id);
            assert!(
                highest_member_number <= VOTERS_IN_LARGEST_CLUSTER,
                "{case}: {highest_member_number}"
            );
        }
    }
}

/// An empty server that expects three founders receives each forged certificate, override and report, some of which
/// name only one or two. A forgery with three may succeed: without a gossip key, it looks like a real cluster.
#[test]
fn forged_state_cannot_bootstrap_with_unexpected_founder_count() {
    let any_cluster = ClusterId::from([1; 16]);

    for (forgery, state) in forged_states(any_cluster) {
        let mut host = Host::new(without_gossip_key(config_expecting(3)));
        host.server_reports(empty_server("s0"));
        host.set_peer_view(view_with_peers(1));
        assert_eq!(host.decision(), "wait", "before {forgery}");

        host.receive(ATTACKER, Body::Known(Box::new(state)));
        host.wait(SECOND);

        if let Decision::Bootstrap(group) = host.machine.decision() {
            assert_eq!(group.founders.len(), 3, "{forgery}");
        }
    }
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

/// A voter's agent has lost its state, and a new agent now reports a newer voter list for the same server. Without a
/// gossip key that could be a forgery, so it counts only if no other voter is alive.
#[test]
fn replacement_agent_has_authority_with_key_or_if_no_voter_is_alive() {
    const OLD_AGENT: usize = PEER_B;
    const NEW_AGENT: usize = PEER_F;

    let old_index = 7;
    let new_index = 8;
    let cluster = founded_by([OLD_AGENT, PEER_C, PEER_D]);
    let index_in_effect = |scope, other_peers: Contact| {
        let mut host = Host::with_initial_config(
            Config {
                directive_scope: scope,
                ..config_expecting(3)
            },
            &cluster,
        );
        let mut view = view_with_peers(6);
        for node in view.nodes.values_mut() {
            node.contact = other_peers;
        }
        mark_down(&mut view, OLD_AGENT);
        view.nodes.get_mut(&id(NEW_AGENT)).unwrap().contact = Contact::Direct;
        host.set_peer_view(view);

        host.receive(
            OLD_AGENT,
            report_with_server_id(
                OLD_AGENT,
                "s1",
                voter_list(cluster.id(), Index(old_index), [OLD_AGENT, PEER_C, PEER_D]),
            ),
        );
        host.receive(
            NEW_AGENT,
            report_with_server_id(
                NEW_AGENT,
                "s1",
                voter_list(cluster.id(), Index(new_index), [OLD_AGENT, PEER_C]),
            ),
        );
        host.machine.cluster().unwrap().config_index
    };

    let alive = Contact::Direct;
    let down = Contact::Remembered;
    assert_eq!(index_in_effect(WITH_KEY, alive), new_index);
    assert_eq!(index_in_effect(WITH_KEY, down), new_index);
    assert_eq!(index_in_effect(WITHOUT_KEY, alive), old_index);
    assert_eq!(index_in_effect(WITHOUT_KEY, down), new_index);
}

/// In an adopted cluster without a gossip encryption key, once the local server has reported a voter list, only those
/// voters' reports count.
#[test]
fn adopted_cluster_without_key_trusts_only_locally_listed_voters() {
    const OUTSIDER: usize = PEER_F;

    let adopted = ClusterId::from([5; 16]);
    let local_index = 7;
    let outsider_index = 8;
    let index_in_effect = |scope, local_list: Option<[usize; 2]>| {
        let mut host = Host::new(Config {
            directive_scope: scope,
            ..config_expecting(3)
        });
        host.set_peer_view(view_with_peers(6));
        let server = ServerReport {
            cluster_id: Some(adopted),
            ..server_with_data("s0")
        };
        host.server_reports(server);
        if let Some(voters) = local_list {
            let voters = voters.map(|voter| VoterRef::Id(id(voter)));
            host.server_reports_cluster(&cluster_report(adopted, Index(local_index), &voters))
                .unwrap();
        }

        host.receive_voter_list(
            OUTSIDER,
            ReportNumber(1),
            voter_list(adopted, Index(outsider_index), [LOCAL, PEER_B, OUTSIDER]),
        );
        host.machine.cluster().unwrap().config_index
    };

    let local_list = Some([LOCAL, PEER_B]);
    assert_eq!(index_in_effect(WITH_KEY, local_list), outsider_index);
    assert_eq!(index_in_effect(WITH_KEY, None), outsider_index);
    assert_eq!(index_in_effect(WITHOUT_KEY, local_list), local_index);
    assert_eq!(index_in_effect(WITHOUT_KEY, None), outsider_index);
}

/// Several agents claim the data of one server. Without a gossip key, the claims of outsiders could be forged, so
/// neither of them becomes its holder.
#[test]
fn contested_server_has_no_agent_without_key_or_authority() {
    const FOUNDER: usize = PEER_C;
    const OUTSIDER: usize = PEER_E;
    const OTHER_OUTSIDER: usize = PEER_F;

    let cluster = founded_by([PEER_B, FOUNDER, PEER_D]);
    let holder = |scope, claimants: &[usize]| {
        let mut host = Host::with_initial_config(
            Config {
                directive_scope: scope,
                ..config_expecting(3)
            },
            &cluster,
        );
        host.set_peer_view(view_with_peers(6));
        if claimants.contains(&LOCAL) {
            let server = ServerReport {
                cluster_id: Some(cluster.id()),
                ..server_with_data("s")
            };
            host.server_reports(server);
        }
        for claimant in claimants.iter().filter(|claimant| **claimant != LOCAL) {
            host.receive(
                *claimant,
                report_with_server_id(*claimant, "s", voter_list(cluster.id(), Index(1), [])),
            );
        }
        host.save_and_send();
        host.machine.holders().values().next().copied()
    };

    assert_eq!(holder(WITHOUT_KEY, &[OUTSIDER, OTHER_OUTSIDER]), None);
    assert_eq!(
        holder(WITH_KEY, &[OUTSIDER, OTHER_OUTSIDER]),
        Some(id(OUTSIDER).min(id(OTHER_OUTSIDER)))
    );
    assert_eq!(
        holder(WITHOUT_KEY, &[FOUNDER, OUTSIDER, OTHER_OUTSIDER]),
        Some(id(FOUNDER)),
        "a founder's claim wins"
    );
    assert_eq!(
        holder(WITHOUT_KEY, &[LOCAL, OUTSIDER, OTHER_OUTSIDER]),
        Some(id(LOCAL)),
        "this agent's claim wins among non-founders"
    );
}

/// Some of five founders leave for a new cluster by override. Without a gossip key, the host joins the new cluster only
/// if they are a majority. Otherwise both clusters stay active, which is a conflict.
#[test]
fn cluster_is_replaced_once_majority_of_founders_accept_override() {
    let original = founded_by([LOCAL, PEER_B, PEER_C, PEER_D, PEER_E]);
    let operator = Override {
        overrides: [original.id()].into(),
        ..Override::default()
    };

    for (leavers, decision) in [
        (vec![PEER_B, PEER_C], "conflict"),
        (vec![PEER_B, PEER_C, PEER_D], "join"),
    ] {
        let founders: Vec<Founder> = leavers.iter().copied().map(founder).collect();
        let replacement = InitialConfig::new(
            &name(),
            Ballot {
                round: 5,
                node: id(PEER_B),
            },
            founders,
            Some(operator.clone()),
        );
        let replies = [(replacement.id(), OverrideReply::Accepted)].into();
        let consent = Report {
            number: 1,
            consents: replies,
            ..Report::default()
        };
        let reports = leavers
            .iter()
            .copied()
            .map(|by| (id(by), signed(by, consent.clone())))
            .collect();
        let certificates = [(replacement.id(), certify(&replacement))].into();
        let mut host =
            Host::with_initial_config(without_gossip_key(config_expecting(5)), &original);

        let override_accepted_by_leavers = ReplicatedState {
            reports,
            initial_configs: certificates,
            ..ReplicatedState::default()
        };
        host.receive(PEER_B, Body::Known(Box::new(override_accepted_by_leavers)));

        assert_eq!(host.decision(), decision, "founders {leavers:?} leave");
    }
}
