//! Model check that operator directives have the same effect in every delivery order, using the production code.
//!
//! Two clusters conflict, and one directive keeps each. The second directive is either concurrent with the first or
//! causally later. An optional third directive follows both. Each directive reaches two nodes separately, in any order.
//! The expected counts come from an independent reference model of the same rule.

use crate::{
    bootstrap::{
        cluster::initial_config::InitialConfig,
        fixture::{active_clusters_of, certify, founder, id, key, name, signed},
        operator::{
            author::Author,
            directive::{Directive, DirectiveAction},
        },
        paxos::{ballot::Ballot, instance::PaxosInstance},
        replicated::state::{DirectiveScope, ReplicatedState},
        storage::record::BootstrapRecord,
    },
    cluster_id::ClusterId,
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
        initial_configs: certificates,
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
    state.directives = known
        .iter()
        .map(|directive| (directive.id(), (*directive).clone()))
        .collect();
    let record =
        BootstrapRecord::empty(key(node)).with_cluster_name(&name(), DirectiveScope::Everywhere);
    let mut paxos = PaxosInstance::new(BootstrapRecord {
        replicated_state: state,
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
        .directives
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
            directives,
            ..ReplicatedState::default()
        };
        assert!(state.merge(&theirs, &name(), id(5), DirectiveScope::Everywhere));
        weigh(&state, &order[..=at])
    };
    order.iter().enumerate().map(arrive).collect()
}

/// The result of delivering the same directives to two nodes, each in an order of its own.
#[derive(Debug)]
struct Run {
    has_third_directive: bool,
    second_saw_first: bool,
    result_on_one_node: SurvivingCluster,
    result_on_other_node: SurvivingCluster,
    /// True if the first node switches directly from one cluster to the other.
    switches_cluster: bool,
}

/// Runs every pair of delivery orders. `weigh` decides which cluster a node keeps.
fn deliver_in_every_pair_of_orders(
    weigh: impl Fn(&ReplicatedState, &[Signed<Directive>]) -> SurvivingCluster + Copy,
) -> Vec<Run> {
    let mut runs = Vec::new();
    for has_seen in [false, true] {
        for has_third_directive in [false, true] {
            let first = issue_keep_directive(0, 0, &[]);
            let second = if has_seen {
                issue_keep_directive(1, 1, &[&first])
            } else {
                issue_keep_directive(1, 1, &[])
            };
            let third = has_third_directive.then(|| issue_keep_directive(2, 0, &[&first, &second]));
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
                    runs.push(Run {
                        has_third_directive,
                        second_saw_first: has_seen,
                        result_on_one_node: *one.last().unwrap(),
                        result_on_other_node: *other.last().unwrap(),
                        switches_cluster: one.windows(2).any(is_turn),
                    });
                }
            }
        }
    }
    runs
}

/// One directive keeps the first of two rival clusters, another keeps the second, and an optional third, which has
/// seen both, keeps the first. Two nodes receive them in every pair of orders.
#[test]
fn every_delivery_order_converges_on_every_node() {
    use SurvivingCluster::{Disputed, First, Second};

    let runs = deliver_in_every_pair_of_orders(|state, _| surviving_cluster(state));

    for run in &runs {
        let expected = if run.has_third_directive {
            First
        } else if run.second_saw_first {
            Second
        } else {
            Disputed
        };
        assert_eq!(run.result_on_one_node, expected, "{run:?}");
        assert_eq!(run.result_on_other_node, expected, "{run:?}");
    }

    // Two directives have two orders, and three have six.
    for (has_third_directive, orders) in [(false, 2), (true, 6)] {
        for second_saw_first in [false, true] {
            let case = (has_third_directive, second_saw_first);
            let runs_of_case = runs
                .iter()
                .filter(|run| (run.has_third_directive, run.second_saw_first) == case);
            assert_eq!(runs_of_case.count(), orders * orders, "{case:?}");
        }
    }
}

/// Two nodes receive contradictory directives on which cluster to keep, in every pair of orders. Only the final
/// result is independent of the order: a node may keep one cluster, and switch when the next directive arrives.
#[test]
fn node_switches_cluster_in_as_many_runs_as_in_reference_model() {
    let counted_by_independent_model = 26;

    let runs = deliver_in_every_pair_of_orders(|state, _| surviving_cluster(state));

    let runs_with_switch = runs.iter().filter(|run| run.switches_cluster).count();
    assert_eq!(runs_with_switch, counted_by_independent_model);
}

/// Two nodes receive contradictory directives on which of two rival clusters to keep. If the last to arrive won, they
/// could keep different clusters.
#[test]
fn catches_directives_applied_in_arrival_order() {
    let [first, _] = rival_configs().map(|initial_config| initial_config.id());
    let last_to_arrive_wins = |_: &ReplicatedState, arrived: &[Signed<Directive>]| {
        let keeps_first = matches!(&arrived.last().unwrap().said, DirectiveAction::Keep { kept, .. } if *kept == first);
        if keeps_first {
            SurvivingCluster::First
        } else {
            SurvivingCluster::Second
        }
    };

    let runs = deliver_in_every_pair_of_orders(last_to_arrive_wins);

    let nodes_disagree = |run: &Run| run.result_on_one_node != run.result_on_other_node;
    assert!(runs.iter().any(nodes_disagree), "{runs:?}");
}

/// Two operator directives keep rival clusters. A third normally settles the dispute, because it records that it has
/// seen both. With that record stripped, the dispute remains in every delivery order.
#[test]
fn catches_directives_without_causal_history() {
    let decide_without_history = |state: &ReplicatedState, _arrived: &[Signed<Directive>]| {
        surviving_cluster(&without_causal_history(state))
    };

    let runs = deliver_in_every_pair_of_orders(decide_without_history);

    let runs_with_third: Vec<_> = runs.iter().filter(|run| run.has_third_directive).collect();
    assert!(!runs_with_third.is_empty());
    for run in runs_with_third {
        assert_eq!(
            run.result_on_one_node,
            SurvivingCluster::Disputed,
            "{run:?}"
        );
    }
}

/// Returns the state as if no directive recorded which others its author had seen.
fn without_causal_history(state: &ReplicatedState) -> ReplicatedState {
    let mut stripped = state.clone();
    stripped.directives.clear();
    for original in state.directives.values() {
        let author = (0..3).find(|node| id(*node) == original.node).unwrap();
        let directive = Directive {
            seen: [].into(),
            ..(**original).clone()
        };
        stripped
            .directives
            .insert(directive.id(), signed(author, directive));
    }
    stripped
}
