//! Tests of operator directives: resolving conflicts, resetting agents, and forgetting nodes.

use super::*;

#[test]
fn split_brain_is_conflict_until_operator_resolves_it() {
    let (one, other) = (initial_config_of(0..3, 1), initial_config_of(3..6, 2));
    let mut host = Host::with_initial_config(config(3), &one);
    host.receive(4, config_push(&other));
    let Decision::Conflict(conflict) = host.machine.decision().clone() else {
        panic!()
    };
    assert_eq!(conflict.clusters, [one.id(), other.id()]);
    assert!(
        matches!(&conflict.reasons[..], [Reason::TwoClusters { ours, .. }] if *ours == one.id())
    );
    let mut host = Host::restarted(config(3), host.disk.clone());
    assert_eq!(*host.machine.decision(), Decision::Conflict(conflict));
    let unknown = ClusterId::from([9; 16]);
    assert_eq!(
        host.machine.resolve(unknown, anonymous_author(), host.now),
        Err(ResolveRefused::Unknown(unknown))
    );
    host.machine
        .resolve(one.id(), anonymous_author(), host.now)
        .unwrap();
    let sent = host.drain();
    assert_eq!(host.decision(), "bootstrap");
    let mut joiner = Host::with_initial_config(config(3), &other);
    joiner.receive(
        1,
        sent.into_iter()
            .map(|(_, body)| body)
            .next()
            .unwrap_or_else(|| full_state_push(&host)),
    );
    assert_eq!(
        joiner.machine.cluster().unwrap().id,
        one.id(),
        "the directive applies on every node"
    );
    let mut alone = Host::with_initial_config(
        Config {
            words: DirectiveScope::Here,
            ..config(3)
        },
        &other,
    );
    alone.receive(1, full_state_push(&host));
    assert_eq!(
        alone.decision(),
        "conflict",
        "without a gossip key the directive could be forged"
    );
}

#[test]
fn reset_retires_id_and_cluster_retires_once_all_founders_reset() {
    let cluster = initial_config_of(0..3, 1);
    let mut host = Host::with_initial_config(config(3), &cluster);
    host.machine
        .established(&report(cluster.id(), 1, &[]), host.now)
        .unwrap();
    host.drain();
    assert_eq!(
        host.machine
            .reset(key(9), DataLoss::Refused, anonymous_author()),
        Err(ResetRefused(cluster.id()))
    );
    let next = host
        .machine
        .reset(key(9), DataLoss::Allowed, anonymous_author())
        .unwrap();
    assert_eq!(
        (
            next.node_id(),
            next.knowledge.retired.keys().copied().collect::<Vec<_>>()
        ),
        (id(9), vec![id(0)])
    );
    let mut host = Host::with_initial_config(config(3), &cluster);
    for (retired, decision) in [(1, "bootstrap"), (2, "bootstrap")] {
        let retired = retired_ids([retired]);
        host.receive(
            5,
            Body::Known(Box::new(ReplicatedState {
                retired,
                ..ReplicatedState::default()
            })),
        );
        assert_eq!(host.decision(), decision);
    }
    let next = host
        .machine
        .reset(key(9), DataLoss::Refused, anonymous_author())
        .unwrap();
    let mut host = Host::restarted(config(3), next);
    host.receive(5, config_push(&cluster));
    host.receive(
        5,
        Body::Known(Box::new(ReplicatedState {
            retired: retired_ids([1, 2]),
            ..ReplicatedState::default()
        })),
    );
    assert!(
        host.reasons().contains(&"too_few_servers"),
        "the cluster is abandoned, so a new one may be bootstrapped"
    );
}

/// Servers that keep their ids can vote again after an operator retires their cluster, so they must still count towards
/// the limit. Otherwise six servers could bootstrap two clusters of three.
#[test]
fn servers_of_retired_cluster_still_count_towards_server_limit() {
    let cluster = initial_config_of(0..3, 1);
    let mut host = Host::with_initial_config(config(3), &cluster);
    host.set_peer_view(PeerView {
        counted: electorate_of(6),
        ..view_with_peers(2)
    });
    host.machine
        .give_up(cluster.id(), anonymous_author(), host.now)
        .unwrap();
    host.drain();
    assert!(
        host.reasons().contains(&"too_many_servers"),
        "{:?}",
        host.reasons()
    );
    let retired = retired_ids([1]);
    host.receive(
        2,
        Body::Known(Box::new(ReplicatedState {
            retired,
            ..ReplicatedState::default()
        })),
    );
    assert!(
        !host.reasons().contains(&"too_many_servers"),
        "a retired node no longer counts"
    );
}

/// Returns the last known generation and address of a server that is being forgotten.
fn last_generation(server: usize) -> LastNodeGeneration {
    LastNodeGeneration {
        epoch: crate::node::Epoch(5),
        bump: 0,
        addr: founder(server).addr,
    }
}

#[test]
fn report_of_forgotten_node_is_ignored_until_it_reports_again() {
    let mut host = Host::new(config(3));
    let claimed: ClusterId = [7; 16].into();
    let claim = |number| group_report_push(1, number, group(claimed, 4, [1]));
    host.receive(1, claim(5));
    let mut gone = view_with_peers(2);
    gone.nodes.get_mut(&id(1)).unwrap().contact = Contact::Remembered;
    host.set_peer_view(gone.clone());
    assert_eq!(host.reasons(), ["claim_unconfirmed"]);
    assert_eq!(
        host.machine
            .forget(id(2), None, anonymous_author(), host.now),
        Err(ForgetRefused::Alive("c".to_owned()))
    );
    assert_eq!(
        host.machine
            .forget(id(0), None, anonymous_author(), host.now),
        Err(ForgetRefused::Myself(id(0)))
    );
    assert_eq!(
        host.machine
            .forget(id(9), None, anonymous_author(), host.now),
        Err(ForgetRefused::Unknown(id(9)))
    );
    assert_eq!(
        host.machine.forget(
            id(1),
            Some(last_generation(1)),
            anonymous_author(),
            host.now
        ),
        Ok(true),
        "it may have voted"
    );
    host.drain();
    assert!(
        !host.reasons().contains(&"claim_unconfirmed"),
        "{:?}",
        host.reasons()
    );
    host.receive(2, claim(5));
    assert!(
        !host.reasons().contains(&"claim_unconfirmed"),
        "a relayed copy of the report is ignored"
    );
    assert_eq!(
        host.machine.forgotten().into_iter().collect::<Vec<_>>(),
        [(id(1), last_generation(1))]
    );
    let mut again = Host::restarted(config(3), host.disk.clone());
    again.set_peer_view(view_with_peers(2));
    again.receive(1, claim(6));
    assert_eq!(again.decision(), "join", "a new report counts again");
}

#[test]
fn node_refutes_its_tombstone_with_new_report_number() {
    let mut host = Host::new(config(3));
    host.set_peer_view(view_with_peers(2));
    let before = host.disk.own_report().map_or(0, |report| report.number);
    let tombstone_push = |report: u64| {
        let action = DirectiveAction::Forgotten(NodeTombstone {
            id: id(0),
            last: Some(last_generation(0)),
            report,
            counts: false,
        });
        let directive = Directive {
            said: action,
            node: id(1),
            number: report / 2 + 1,
            seen: BTreeSet::new(),
            by: anonymous_author(),
        };
        Body::Known(Box::new(ReplicatedState {
            words: [(directive.id(), signed(1, directive))].into(),
            ..ReplicatedState::default()
        }))
    };
    host.receive(1, tombstone_push(u64::MAX));
    assert_eq!(
        host.disk.own_report(),
        None,
        "a tombstone for an unknown report is ignored"
    );
    host.receive(1, tombstone_push(before));
    assert_eq!(host.disk.own_report().unwrap().number, before + 1);
    assert!(!host.disk.knowledge.is_forgotten(id(0)));
}

#[test]
fn forgetting_all_voters_retires_cluster_and_voids_their_votes() {
    let initial_config = initial_config_of(1..=3, 1);
    let mut host = Host::with_initial_config(config(3), &initial_config);
    let mut gone = view_with_peers(5);
    (1..=3).for_each(|at| gone.nodes.get_mut(&id(at)).unwrap().contact = Contact::Remembered);
    host.set_peer_view(gone.clone());
    assert_eq!(host.decision(), "join");
    for at in 1..=3 {
        assert_eq!(host.decision(), "join");
        host.machine
            .forget(
                id(at),
                Some(last_generation(at)),
                anonymous_author(),
                host.now,
            )
            .unwrap();
        host.drain();
    }
    assert_eq!(host.decision(), "wait");
    assert!(
        !host.reasons().contains(&"too_many_servers"),
        "{:?}",
        host.reasons()
    );
}

#[test]
fn forgotten_node_still_counts_towards_server_limit() {
    let mut host = Host::new(config(2));
    let mut all = view_with_peers(3);
    all.nodes
        .values_mut()
        .for_each(|node| node.expect = Some(2));
    (2..=3).for_each(|at| all.nodes.get_mut(&id(at)).unwrap().contact = Contact::Remembered);
    host.set_peer_view(all.clone());
    assert!(host.reasons().contains(&"too_many_servers"));
    assert_eq!(
        host.machine.forget(
            id(3),
            Some(last_generation(3)),
            anonymous_author(),
            host.now
        ),
        Ok(true)
    );
    all.nodes.remove(&id(3));
    all.counted.ids.remove(&id(3));
    host.set_peer_view(all.clone());
    assert!(
        host.reasons().contains(&"too_many_servers"),
        "{:?}",
        host.reasons()
    );
    host.machine
        .vouch(GoneTarget::Id(id(3)), anonymous_author(), host.now)
        .unwrap();
    host.drain();
    assert!(
        !host.reasons().contains(&"too_many_servers"),
        "{:?}",
        host.reasons()
    );
}

/// Without a gossip encryption key the `forget` directive is not replicated, so the forgotten node never learns of it
/// and cannot respond.
#[test]
fn tombstone_without_gossip_key_is_removed_when_node_returns() {
    let mut host = Host::new(Config {
        words: DirectiveScope::Here,
        ..config(3)
    });
    let claim = group_report_push(1, 5, group([7; 16].into(), 4, [1]));
    host.receive(1, claim);
    let mut gone = view_with_peers(2);
    gone.nodes.get_mut(&id(1)).unwrap().contact = Contact::Remembered;
    host.set_peer_view(gone);
    host.machine
        .forget(
            id(1),
            Some(last_generation(1)),
            anonymous_author(),
            host.now,
        )
        .unwrap();
    host.drain();
    assert!(!host.reasons().contains(&"claim_unconfirmed"));
    host.set_peer_view(view_with_peers(2));
    assert_eq!(host.decision(), "join");
    assert!(host.disk.knowledge.words.is_empty());
}

#[test]
fn gone_directive_is_shown_until_node_responds() {
    let mut host = Host::new(config(3));
    let (node, addr) = (GoneTarget::Id(id(1)), GoneTarget::Addr(founder(2).addr));
    let mut gone = view_with_peers(2);
    gone.nodes
        .values_mut()
        .for_each(|node| node.contact = Contact::Remembered);
    host.set_peer_view(gone);
    for gone in [node, addr] {
        host.machine
            .vouch(gone, anonymous_author(), host.now)
            .unwrap();
    }
    let shown = |host: &Host| {
        host.machine
            .words()
            .iter()
            .filter_map(|directive| directive.said.gone())
            .collect::<Vec<_>>()
    };
    assert_eq!(shown(&host).len(), 2);
    let mut seen = view_with_peers(2);
    seen.nodes.get_mut(&id(1)).unwrap().contact = Contact::Remembered;
    host.set_peer_view(seen);
    assert_eq!(shown(&host), [node]);
    host.set_peer_view(view_with_peers(1));
    assert_eq!(shown(&host), [addr]);
}

#[test]
fn node_forgotten_twice_is_counted_if_any_tombstone_counts_it() {
    let mut state = ReplicatedState::default();
    for (number, counts) in [(1, true), (2, false), (3, true)] {
        let action = DirectiveAction::Forgotten(NodeTombstone {
            id: id(5),
            last: None,
            report: 0,
            counts,
        });
        let directive = Directive {
            said: action,
            node: id(1),
            number,
            seen: BTreeSet::new(),
            by: anonymous_author(),
        };
        state.words.insert(directive.id(), signed(1, directive));
    }
    assert!(state.tombstones_by_node()[&id(5)].counts);
    state.words.retain(|_, directive| directive.number == 2);
    assert!(!state.tombstones_by_node()[&id(5)].counts);
}
