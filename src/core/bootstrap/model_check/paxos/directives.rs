//! Model check that operator directives have the same effect in every delivery order, using the production code.
//!
//! Two clusters conflict, and one directive keeps each. The second directive is either concurrent with the first or
//! causally later. An optional third directive follows both. Each directive reaches two nodes separately, in any order.
//! The expected counts come from an independent reference model of the same rule.

use std::collections::BTreeMap;

use crate::{
    bootstrap::{
        cluster::initial_config::{ClusterId, InitialConfig},
        fixture::{active_clusters_of, certify, founder, id, key, name, signed},
        operator::{
            author::Author,
            directive::{Directive, DirectiveAction},
        },
        paxos::{ballot::Ballot, instance::PaxosInstance},
        replicated::state::{DirectiveScope, ReplicatedState},
        storage::record::BootstrapRecord,
    },
    signing::Signed,
};

/// Which of the two conflicting clusters a node considers active.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum SurvivingCluster {
    Both,
    First,
    Second,
    /// Both clusters are active, because concurrent directives contradict each other.
    Disputed,
}

fn rival_configs() -> [InitialConfig; 2] {
    [0, 3].map(|first| {
        let ballot = Ballot {
            round: 1,
            node: id(first),
        };
        InitialConfig::new(
            &name(),
            ballot,
            (first..first + 3).map(founder).collect(),
            None,
        )
    })
}

/// Returns the replicated state of a node that knows both clusters and has received no directive.
fn state_without_directives() -> ReplicatedState {
    let certificates = rival_configs()
        .into_iter()
        .map(|initial_config| (initial_config.id(), certify(&initial_config)))
        .collect();
    ReplicatedState {
        foundings: certificates,
        ..ReplicatedState::default()
    }
}

fn surviving_cluster(state: &ReplicatedState) -> SurvivingCluster {
    let [first, second] = rival_configs().map(|initial_config| initial_config.id());
    let active = active_clusters_of(state);
    let is_active = |id: &ClusterId| active.clusters.contains_key(id);
    match (
        is_active(&first),
        is_active(&second),
        active.directives.disputed_clusters.is_empty(),
    ) {
        (true, true, true) => SurvivingCluster::Both,
        (true, true, false) => SurvivingCluster::Disputed,
        (true, false, true) => SurvivingCluster::First,
        (false, true, true) => SurvivingCluster::Second,
        other => panic!("no cluster is left: {other:?}"),
    }
}

/// Returns the directive to keep cluster `kept`, as issued by `node` after it has received the directives in `known`.
fn issue_keep_directive(
    node: usize,
    kept: usize,
    known: &[&Signed<Directive>],
) -> Signed<Directive> {
    let mut state = state_without_directives();
    state.words = known
        .iter()
        .map(|directive| (directive.id(), (*directive).clone()))
        .collect();
    let record =
        BootstrapRecord::blank(key(node)).with_cluster_name(&name(), DirectiveScope::Everywhere);
    let mut paxos = PaxosInstance::new(BootstrapRecord {
        knowledge: state,
        ..record
    });
    let ids = rival_configs().map(|initial_config| initial_config.id());
    paxos.issue_directive(
        DirectiveAction::Keep {
            kept: ids[kept],
            given_up: [ids[1 - kept]].into(),
        },
        Author::default(),
    );
    let new =
        |directive: &&Signed<Directive>| !known.iter().any(|known| known.id() == directive.id());
    paxos
        .replicated_state()
        .words
        .values()
        .find(new)
        .unwrap()
        .clone()
}

fn permutations(directives: &[Signed<Directive>]) -> Vec<Vec<Signed<Directive>>> {
    if directives.is_empty() {
        return vec![Vec::new()];
    }
    let from = |at: usize| {
        let mut rest = directives.to_vec();
        let first = rest.remove(at);
        permutations(&rest)
            .into_iter()
            .map(move |rest| [vec![first.clone()], rest].concat())
    };
    (0..directives.len()).flat_map(from).collect()
}

/// Delivers the directives in `order`, and returns which clusters the node considers active after each one.
fn states(
    order: &[Signed<Directive>],
    weigh: impl Fn(&ReplicatedState, &[Signed<Directive>]) -> SurvivingCluster,
) -> Vec<SurvivingCluster> {
    let mut state = state_without_directives();
    let arrive = |(at, directive): (usize, &Signed<Directive>)| {
        let directives = [(directive.id(), directive.clone())].into();
        let theirs = ReplicatedState {
            words: directives,
            ..ReplicatedState::default()
        };
        assert!(state.merge(&theirs, &name(), id(5), DirectiveScope::Everywhere));
        weigh(&state, &order[..=at])
    };
    order.iter().enumerate().map(arrive).collect()
}

/// Number of delivery orders, keyed by whether there is a third directive, whether the second followed the first, and
/// the final result on each of the two nodes.
type DeliveryOrderOutcomes = BTreeMap<(bool, bool, SurvivingCluster, SurvivingCluster), usize>;

/// Runs every pair of delivery orders. Returns the final results, and the number of runs in which the first node
/// switches directly from one cluster to the other.
fn deliver_in_every_pair_of_orders(
    weigh: impl Fn(&ReplicatedState, &[Signed<Directive>]) -> SurvivingCluster + Copy,
) -> (DeliveryOrderOutcomes, usize) {
    let (mut ends, mut turns) = (BTreeMap::new(), 0);
    for has_seen in [false, true] {
        for has_third in [false, true] {
            let first = issue_keep_directive(0, 0, &[]);
            let second = if has_seen {
                issue_keep_directive(1, 1, &[&first])
            } else {
                issue_keep_directive(1, 1, &[])
            };
            let third = has_third.then(|| issue_keep_directive(2, 0, &[&first, &second]));
            let directives: Vec<Signed<Directive>> =
                [first, second].into_iter().chain(third).collect();
            for one in permutations(&directives) {
                for other in permutations(&directives) {
                    let [one, other] = [&one, &other].map(|order| states(order, weigh));
                    let is_turn = |pair: &[SurvivingCluster]| {
                        matches!(
                            pair,
                            [SurvivingCluster::First, SurvivingCluster::Second]
                                | [SurvivingCluster::Second, SurvivingCluster::First]
                        )
                    };
                    turns += usize::from(one.windows(2).any(is_turn));
                    let end = (
                        has_third,
                        has_seen,
                        *one.last().unwrap(),
                        *other.last().unwrap(),
                    );
                    *ends.entry(end).or_default() += 1;
                }
            }
        }
    }
    (ends, turns)
}

/// One directive keeps the first of two rival clusters, another keeps the second, and an optional third, which has
/// seen both, keeps the first. Two nodes receive them in every pair of orders.
#[test]
fn every_delivery_order_converges_on_every_node() {
    use SurvivingCluster::{Disputed, First, Second};

    let (outcomes, runs_that_switch_cluster) =
        deliver_in_every_pair_of_orders(|state, _| surviving_cluster(state));

    // Both nodes have the same result in every row. Two directives give 2 × 2 pairs of orders, and three give 6 × 6.
    let expected = [
        // ((has a third, the second saw the first, result on one node, result on the other), runs)
        ((false, false, Disputed, Disputed), 4),
        ((false, true, Second, Second), 4),
        ((true, false, First, First), 36),
        ((true, true, First, First), 36),
    ];
    assert_eq!(outcomes, DeliveryOrderOutcomes::from(expected));
    // Only the final result is independent of the order: in some runs, a node keeps one cluster and then the other.
    assert_eq!(runs_that_switch_cluster, 26);
}

/// Two nodes receive contradictory directives on which of two rival clusters to keep. If the last to arrive won, they
/// could keep different clusters.
#[test]
fn catches_directives_applied_in_arrival_order() {
    let [first, _] = rival_configs().map(|initial_config| initial_config.id());
    let by_arrival = |_: &ReplicatedState, arrived: &[Signed<Directive>]| {
        let keeps_first = matches!(&arrived.last().unwrap().said, DirectiveAction::Keep { kept, .. } if *kept == first);
        if keeps_first {
            SurvivingCluster::First
        } else {
            SurvivingCluster::Second
        }
    };

    let (outcomes, _) = deliver_in_every_pair_of_orders(by_arrival);

    assert!(
        outcomes
            .keys()
            .any(|(_, _, kept_by_one, kept_by_other)| kept_by_one != kept_by_other),
        "the nodes never diverge: {outcomes:?}"
    );
}

/// Two directives keep rival clusters. A third settles the dispute only because it records that it has seen both.
#[test]
fn catches_directives_without_causal_history() {
    let without_history = |state: &ReplicatedState, _: &[Signed<Directive>]| {
        let mut forgetful = state.clone();
        forgetful.words = forgetful
            .words
            .into_values()
            .map(|directive| {
                let node = (0..3).find(|node| id(*node) == directive.node).unwrap();
                signed(
                    node,
                    Directive {
                        seen: [].into(),
                        ..(*directive).clone()
                    },
                )
            })
            .map(|directive| (directive.id(), directive))
            .collect();
        surviving_cluster(&forgetful)
    };

    let (outcomes, _) = deliver_in_every_pair_of_orders(without_history);

    let is_decided = |(has_third, _, one, _): &(bool, bool, SurvivingCluster, SurvivingCluster)| {
        *has_third && *one != SurvivingCluster::Disputed
    };
    assert!(
        !outcomes.keys().any(is_decided),
        "a third directive cannot end the dispute without causal history: {outcomes:?}"
    );
}
