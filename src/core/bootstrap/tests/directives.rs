//! Tests of operator directives: resolving conflicts, resetting agents, and forgetting nodes.

use super::*;

#[test]
fn split_brain_is_conflict_until_operator_resolves_it() {
    let cluster = founded_by([LOCAL, PEER_B, PEER_C]);
    let rival = founded_in(Round(2), [PEER_D, PEER_E, PEER_F]);
    let mut host = Host::with_initial_config(config_expecting(3), &cluster);

    host.receive(PEER_E, config_push(&rival));
    let Decision::Conflict(conflict) = host.machine.decision().clone() else {
        panic!("{:?}", host.machine.decision())
    };
    assert_eq!(conflict.clusters, [cluster.id(), rival.id()]);
    assert!(
        matches!(&conflict.reasons[..], [Reason::TwoClusters { ours, .. }] if *ours == cluster.id())
    );

    // The conflict survives a restart.
    let mut host = Host::restarted(config_expecting(3), host.disk.clone());
    assert_eq!(*host.machine.decision(), Decision::Conflict(conflict));

    // The operator chooses the cluster to keep, which must be a known one.
    let unknown = foreign_cluster_id();
    assert_eq!(
        host.machine.resolve(unknown, anonymous_author(), host.now),
        Err(ResolveRefused::Unknown(unknown))
    );

    host.machine
        .resolve(cluster.id(), anonymous_author(), host.now)
        .unwrap();
    let sent = host.save_and_send();
    assert_eq!(host.decision(), "bootstrap");

    // Another agent, which knows only the rival, receives the host's state.
    let mut joiner = Host::with_initial_config(config_expecting(3), &rival);
    joiner.receive(
        PEER_B,
        sent.into_iter()
            .map(|(_, body)| body)
            .next()
            .unwrap_or_else(|| full_state_push(&host)),
    );
    assert_eq!(
        joiner.machine.cluster().unwrap().id,
        cluster.id(),
        "the directive applies on every node"
    );

    let mut keyless_host =
        Host::with_initial_config(without_gossip_key(config_expecting(3)), &rival);
    keyless_host.receive(PEER_B, full_state_push(&host));
    assert_eq!(
        keyless_host.decision(),
        "conflict",
        "without a gossip key the directive could be forged"
    );
}

#[test]
fn reset_of_established_member_needs_consent_to_data_loss_and_retires_its_id() {
    let cluster = founded_by([LOCAL, PEER_B, PEER_C]);
    let mut host = Host::with_initial_config(config_expecting(3), &cluster);

    // The server reports that the cluster is running, which establishes it.
    host.server_reports_cluster(&cluster_report(cluster.id(), Index(1), &[]))
        .unwrap();
    host.save_and_send();

    assert_eq!(
        host.machine
            .reset(key(NEW_IDENTITY), DataLoss::Refused, anonymous_author()),
        Err(ResetRefused(cluster.id()))
    );

    let new_record = host
        .machine
        .reset(key(NEW_IDENTITY), DataLoss::Allowed, anonymous_author())
        .unwrap();
    assert_eq!(new_record.node_id(), id(NEW_IDENTITY));
    assert_eq!(
        new_record
            .knowledge
            .retired
            .keys()
            .copied()
            .collect::<Vec<_>>(),
        vec![id(LOCAL)]
    );
}

#[test]
fn cluster_retires_once_all_founders_reset() {
    const RELAY: usize = PEER_F;

    let cluster = founded_by([LOCAL, PEER_B, PEER_C]);
    let mut host = Host::with_initial_config(config_expecting(3), &cluster);

    // A node that resets retires its id. The cluster stands as long as one founder is left.
    for peer in [PEER_B, PEER_C] {
        host.receive(RELAY, retirement_push(retired_ids([peer])));
        assert_eq!(host.decision(), "bootstrap", "founder {peer} has reset");
    }

    // The last founder resets too, and then hears of the old cluster again.
    let new_record = host
        .machine
        .reset(key(NEW_IDENTITY), DataLoss::Refused, anonymous_author())
        .unwrap();
    let mut host = Host::restarted(config_expecting(3), new_record);
    host.receive(RELAY, config_push(&cluster));
    host.receive(RELAY, retirement_push(retired_ids([PEER_B, PEER_C])));
    assert!(
        host.reasons().contains(&"too_few_servers"),
        "the host waits for servers to found a new cluster, instead of joining the old one"
    );
}

/// Servers that keep their ids can vote again after an operator retires their cluster, so they must still count towards
/// the limit. Otherwise six servers could bootstrap two clusters of three.
#[test]
fn servers_of_retired_cluster_still_count_towards_server_limit() {
    let cluster = founded_by([LOCAL, PEER_B, PEER_C]);
    let mut host = Host::with_initial_config(config_expecting(3), &cluster);
    host.set_peer_view(PeerView {
        counted: electorate_of(6),
        ..view_with_peers(2)
    });

    host.machine
        .give_up(cluster.id(), anonymous_author(), host.now)
        .unwrap();
    host.save_and_send();
    assert!(
        host.reasons().contains(&"too_many_servers"),
        "{:?}",
        host.reasons()
    );

    let retired = retired_ids([PEER_B]);
    host.receive(PEER_C, retirement_push(retired));
    assert!(
        !host.reasons().contains(&"too_many_servers"),
        "a retired id no longer counts, and five servers cannot form two clusters"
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

/// The host knows of a cluster only from one peer's report. While that report counts, the host waits with
/// `claim_unconfirmed` if the peer is down, and joins if it is alive.
#[test]
fn report_of_forgotten_node_is_ignored_until_it_reports_again() {
    const REPORTER: usize = PEER_B;
    const LIVE_PEER: usize = PEER_C;

    let no_last_generation = None;
    let mut host = Host::new(config_expecting(3));
    let claimed: ClusterId = [7; 16].into();
    let claim = |number: ReportNumber| {
        voter_list_push(REPORTER, number, voter_list(claimed, Index(4), [REPORTER]))
    };
    host.receive(REPORTER, claim(ReportNumber(5)));
    let mut view = view_with_peers(2);
    mark_down(&mut view, REPORTER);
    host.set_peer_view(view.clone());
    assert_eq!(host.reasons(), ["claim_unconfirmed"]);

    // Only a known peer that is down can be forgotten.
    assert_eq!(
        host.machine.forget(
            id(LIVE_PEER),
            no_last_generation,
            anonymous_author(),
            host.now
        ),
        Err(ForgetRefused::Alive("c".to_owned()))
    );
    assert_eq!(
        host.machine
            .forget(id(LOCAL), no_last_generation, anonymous_author(), host.now),
        Err(ForgetRefused::Myself(id(LOCAL)))
    );
    assert_eq!(
        host.machine.forget(
            id(STRANGER),
            no_last_generation,
            anonymous_author(),
            host.now
        ),
        Err(ForgetRefused::Unknown(id(STRANGER)))
    );

    assert_eq!(
        host.machine.forget(
            id(REPORTER),
            Some(last_generation(REPORTER)),
            anonymous_author(),
            host.now
        ),
        Ok(true),
        "it is forgotten, but counts towards the server limit because it may have voted"
    );
    host.save_and_send();
    assert!(
        !host.reasons().contains(&"claim_unconfirmed"),
        "{:?}",
        host.reasons()
    );

    host.receive(LIVE_PEER, claim(ReportNumber(5)));
    assert!(
        !host.reasons().contains(&"claim_unconfirmed"),
        "a relayed copy of the report is ignored"
    );
    assert_eq!(
        host.machine.forgotten().into_iter().collect::<Vec<_>>(),
        [(id(REPORTER), last_generation(REPORTER))]
    );

    let mut restarted = Host::restarted(config_expecting(3), host.disk.clone());
    restarted.set_peer_view(view_with_peers(2));
    restarted.receive(REPORTER, claim(ReportNumber(6)));
    assert_eq!(restarted.decision(), "join", "a new report counts again");
}

/// A peer announces that the live local node is forgotten. A tombstone covers reports up to a given number, so a newer
/// report cancels it.
#[test]
fn node_refutes_its_tombstone_with_new_report_number() {
    let mut host = Host::new(config_expecting(3));
    host.set_peer_view(view_with_peers(2));
    let current_number = host.disk.own_report().map_or(0, |report| report.number);
    let tombstone_push = |report: u64| {
        let action = DirectiveAction::Forgotten(NodeTombstone {
            id: id(LOCAL),
            last: Some(last_generation(LOCAL)),
            report,
            counts: false,
        });
        let directive = Directive {
            said: action,
            node: id(PEER_B),
            // This only gives the two directives different numbers, without overflow.
            number: report / 2 + 1,
            seen: BTreeSet::new(),
            by: anonymous_author(),
        };
        Body::Known(Box::new(ReplicatedState {
            words: [(directive.id(), signed(PEER_B, directive))].into(),
            ..ReplicatedState::default()
        }))
    };

    host.receive(PEER_B, tombstone_push(u64::MAX));
    assert_eq!(
        host.disk.own_report(),
        None,
        "a tombstone for an unknown report is ignored"
    );

    host.receive(PEER_B, tombstone_push(current_number));
    assert_eq!(host.disk.own_report().unwrap().number, current_number + 1);
    assert!(!host.disk.knowledge.is_forgotten(id(LOCAL)));
}

#[test]
fn forgetting_all_voters_retires_cluster_and_voids_their_votes() {
    let initial_config = founded_by([PEER_B, PEER_C, PEER_D]);
    let mut host = Host::with_initial_config(config_expecting(3), &initial_config);
    let mut view = view_with_peers(5);
    for voter in [PEER_B, PEER_C, PEER_D] {
        mark_down(&mut view, voter);
    }
    host.set_peer_view(view.clone());
    assert_eq!(host.decision(), "join");

    for voter in [PEER_B, PEER_C, PEER_D] {
        assert_eq!(host.decision(), "join", "before voter {voter} is forgotten");
        host.machine
            .forget(
                id(voter),
                Some(last_generation(voter)),
                anonymous_author(),
                host.now,
            )
            .unwrap();
        host.save_and_send();
    }

    // No cluster is left to join. The host and its five peers would be too many for a new bootstrap, as they could form
    // two clusters of three, but the forgotten three no longer count.
    assert_eq!(host.decision(), "wait");
    assert!(
        !host.reasons().contains(&"too_many_servers"),
        "{:?}",
        host.reasons()
    );
}

/// Four servers could form two clusters of two. A forgotten node may already have voted, so it counts until an operator
/// vouches that it is permanently gone.
#[test]
fn forgotten_node_still_counts_towards_server_limit() {
    const FORGOTTEN: usize = PEER_D;

    let mut host = Host::new(config_expecting(2));
    let mut view = view_with_peers(3);
    for node in view.nodes.values_mut() {
        node.expect = Some(2);
    }
    mark_down(&mut view, PEER_C);
    mark_down(&mut view, FORGOTTEN);
    host.set_peer_view(view.clone());
    assert!(host.reasons().contains(&"too_many_servers"));

    assert_eq!(
        host.machine.forget(
            id(FORGOTTEN),
            Some(last_generation(FORGOTTEN)),
            anonymous_author(),
            host.now
        ),
        Ok(true),
        "it still counts"
    );

    // Gossip drops the forgotten node, which leaves three servers in view.
    view.nodes.remove(&id(FORGOTTEN));
    view.counted.ids.remove(&id(FORGOTTEN));
    host.set_peer_view(view.clone());
    assert!(
        host.reasons().contains(&"too_many_servers"),
        "{:?}",
        host.reasons()
    );

    host.machine
        .vouch(GoneTarget::Id(id(FORGOTTEN)), anonymous_author(), host.now)
        .unwrap();
    host.save_and_send();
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
    const REPORTER: usize = PEER_B;

    let mut host = Host::new(without_gossip_key(config_expecting(3)));
    let claim = voter_list_push(
        REPORTER,
        ReportNumber(5),
        voter_list([7; 16].into(), Index(4), [REPORTER]),
    );
    host.receive(REPORTER, claim);
    let mut view = view_with_peers(2);
    mark_down(&mut view, REPORTER);
    host.set_peer_view(view);

    host.machine
        .forget(
            id(REPORTER),
            Some(last_generation(REPORTER)),
            anonymous_author(),
            host.now,
        )
        .unwrap();
    host.save_and_send();

    // The tombstone hides the report, which the host would otherwise wait to have confirmed.
    assert!(!host.reasons().contains(&"claim_unconfirmed"));

    // The node is alive again. The host joins the cluster that it reported, and the tombstone is gone from the stored
    // directives (`words`).
    host.set_peer_view(view_with_peers(2));
    assert_eq!(host.decision(), "join");
    assert!(host.disk.knowledge.words.is_empty());
}

#[test]
fn gone_directive_is_shown_until_node_responds() {
    let mut host = Host::new(config_expecting(3));
    let peer_b_by_id = GoneTarget::Id(id(PEER_B));
    let peer_c_by_addr = GoneTarget::Addr(founder(PEER_C).addr);
    let mut both_down = view_with_peers(2);
    mark_down(&mut both_down, PEER_B);
    mark_down(&mut both_down, PEER_C);
    host.set_peer_view(both_down);

    // The operator declares both peers permanently gone.
    for gone in [peer_b_by_id, peer_c_by_addr] {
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

    // Only `PEER_C` responds.
    let mut seen = view_with_peers(2);
    mark_down(&mut seen, PEER_B);
    host.set_peer_view(seen);
    assert_eq!(shown(&host), [peer_b_by_id]);

    // Only `PEER_B` responds. The directive for `PEER_C` was hidden, not deleted, so it is shown again.
    host.set_peer_view(view_with_peers(1));
    assert_eq!(shown(&host), [peer_c_by_addr]);
}

/// A tombstone's `counts` says that the node may have voted, and so still counts towards the server limit.
#[test]
fn node_forgotten_twice_is_counted_if_any_tombstone_counts_it() {
    const FORGOTTEN: usize = PEER_F;

    let mut state = ReplicatedState::default();
    for (number, counts) in [(1, true), (2, false), (3, true)] {
        let action = DirectiveAction::Forgotten(NodeTombstone {
            id: id(FORGOTTEN),
            last: None,
            report: 0,
            counts,
        });
        let directive = Directive {
            said: action,
            node: id(PEER_B),
            number,
            seen: BTreeSet::new(),
            by: anonymous_author(),
        };
        state
            .words
            .insert(directive.id(), signed(PEER_B, directive));
    }
    assert!(state.tombstones_by_node()[&id(FORGOTTEN)].counts);

    state.words.retain(|_, directive| directive.number == 2);
    assert!(!state.tombstones_by_node()[&id(FORGOTTEN)].counts);
}
