//! Tests of operator directives: resolving conflicts, resetting agents, and forgetting nodes.

use std::assert_matches;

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
    assert_matches!(&conflict.reasons[..], [Reason::TwoClusters { ours, .. }] if *ours == cluster.id());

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
    host.save_and_send();
    assert_eq!(host.decision(), "bootstrap");
}

/// Without a gossip key, the operator's directive could be forged.
#[test]
fn resolution_of_split_brain_spreads_only_with_gossip_key() {
    let kept = founded_by([LOCAL, PEER_B, PEER_C]);
    let rival = founded_in(Round(2), [PEER_D, PEER_E, PEER_F]);
    let mut host = Host::with_initial_config(config_expecting(3), &kept);
    host.receive(PEER_E, config_push(&rival));
    host.machine
        .resolve(kept.id(), anonymous_author(), host.now)
        .unwrap();
    host.save_and_send();

    let mut host_with_key = Host::with_initial_config(config_expecting(3), &rival);
    host_with_key.receive(PEER_B, full_state_push(&host));
    assert_eq!(host_with_key.machine.cluster().unwrap().id, kept.id());

    let mut keyless_host =
        Host::with_initial_config(without_gossip_key(config_expecting(3)), &rival);
    keyless_host.receive(PEER_B, full_state_push(&host));
    assert_eq!(keyless_host.decision(), "conflict");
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
            .replicated_state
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
    assert_eq!(host.machine.cluster(), None);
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
        rejoins: 0,
        addr: founder(server).addr,
    }
}

/// The host knows of a cluster only from one peer's report. While that report counts, the host waits with
/// `claim_unconfirmed` if the peer is down, and joins if it is alive.
#[test]
fn report_of_forgotten_node_is_ignored_until_it_reports_again() {
    const REPORTER: usize = PEER_B;
    const LIVE_PEER: usize = PEER_C;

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

    let counts_towards_server_limit = forget_node(&mut host, REPORTER);
    assert!(counts_towards_server_limit, "it may have voted");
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

#[test]
fn live_local_and_unknown_nodes_cannot_be_forgotten() {
    let node_outside_view = 9;
    let no_last_generation = None;
    let mut host = Host::new(config_expecting(3));
    // Peers "b" and "c" are alive.
    host.set_peer_view(view_with_peers(2));

    for (node, refusal) in [
        (PEER_C, ForgetRefused::Alive("c".to_owned())),
        (LOCAL, ForgetRefused::Myself(id(LOCAL))),
        (
            node_outside_view,
            ForgetRefused::Unknown(id(node_outside_view)),
        ),
    ] {
        let result =
            host.machine
                .forget(id(node), no_last_generation, anonymous_author(), host.now);

        assert_eq!(result, Err(refusal), "node {node}");
        host.save_and_send();
        let stored_directives = host.disk.replicated_state.directives.len();
        assert_eq!(stored_directives, 0, "node {node}");
    }
}

/// A peer announces that the live local node is forgotten. A tombstone covers reports up to a given number, so a newer
/// report cancels it.
#[test]
fn node_refutes_its_tombstone_with_new_report_number() {
    let mut host = Host::new(config_expecting(3));
    host.set_peer_view(view_with_peers(2));
    assert_eq!(host.disk.own_report(), None);
    let reports_published = 0;
    let tombstone_up_to = |report: u64| {
        let tombstone = NodeTombstone {
            id: id(LOCAL),
            last: Some(last_generation(LOCAL)),
            report,
            counts: false,
        };
        Body::Known(Box::new(state_with_tombstones(&[tombstone])))
    };

    host.receive(PEER_B, tombstone_up_to(u64::MAX));
    assert_eq!(
        host.disk.own_report(),
        None,
        "a tombstone for a report that was never published is ignored"
    );

    host.receive(PEER_B, tombstone_up_to(reports_published));
    assert_eq!(
        host.disk.own_report().unwrap().number,
        reports_published + 1
    );
    assert!(!host.disk.replicated_state.is_forgotten(id(LOCAL)));
}

#[test]
fn forgetting_all_voters_retires_cluster_and_excludes_them_from_server_limit() {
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
        forget_node(&mut host, voter);
        host.save_and_send();
    }

    assert_eq!(host.machine.cluster(), None);

    // Six servers could form two clusters of three, which would block a new bootstrap if all still counted.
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

    let still_counts = forget_node(&mut host, FORGOTTEN);
    assert!(still_counts);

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

/// Without a gossip key the `forget` directive is not replicated, so the forgotten node cannot refute its tombstone.
/// The host must remove it by itself.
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
    assert!(
        host.reasons().contains(&"claim_unconfirmed"),
        "the only node that reports the cluster is down"
    );

    forget_node(&mut host, REPORTER);
    host.save_and_send();

    let stored_directives = |host: &Host| host.disk.replicated_state.directives.len();
    assert_eq!(stored_directives(&host), 1, "the tombstone");
    assert!(!host.reasons().contains(&"claim_unconfirmed"));

    // The node is alive again. The host joins the cluster that it reported.
    host.set_peer_view(view_with_peers(2));
    assert_eq!(host.decision(), "join");
    assert_eq!(stored_directives(&host), 0);
}

#[test]
fn gone_directive_is_hidden_while_node_responds() {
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
        let listed_directives = host.machine.directives();
        listed_directives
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
    let only_peer_b = view_with_peers(1);
    host.set_peer_view(only_peer_b);
    assert_eq!(shown(&host), [peer_c_by_addr]);
}

/// Each `forget` leaves a tombstone, whose `counts` says that the node may have voted, and so still counts towards the
/// server limit.
#[test]
fn node_forgotten_twice_is_counted_if_any_tombstone_counts_it() {
    let node = id(PEER_F);
    let counting = NodeTombstone {
        id: node,
        last: None,
        report: 0,
        counts: true,
    };
    let not_counting = NodeTombstone {
        counts: false,
        ..counting
    };
    let is_counted = |tombstones: &[NodeTombstone]| {
        state_with_tombstones(tombstones).tombstones_by_node()[&node].counts
    };

    assert!(is_counted(&[counting, not_counting]));
    assert!(is_counted(&[not_counting, counting]));
    assert!(is_counted(&[counting, not_counting, counting]));

    assert!(!is_counted(&[not_counting]));
    assert!(!is_counted(&[not_counting, not_counting]));
}

/// Returns a state with one `forget` directive of `PEER_B` for each tombstone.
fn state_with_tombstones(tombstones: &[NodeTombstone]) -> ReplicatedState {
    let mut state = ReplicatedState::default();
    for (number, tombstone) in (1..).zip(tombstones) {
        let directive = Directive {
            said: DirectiveAction::Forgotten(*tombstone),
            node: id(PEER_B),
            number,
            seen: BTreeSet::new(),
            by: anonymous_author(),
        };
        state
            .directives
            .insert(directive.id(), signed(PEER_B, directive));
    }
    state
}

/// Runs `forget` at the host. Returns true if the node still counts towards the server limit.
fn forget_node(host: &mut Host, node: usize) -> bool {
    let last = Some(last_generation(node));
    host.machine
        .forget(id(node), last, anonymous_author(), host.now)
        .unwrap()
}
