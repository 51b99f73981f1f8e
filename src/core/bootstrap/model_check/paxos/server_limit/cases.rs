//! Lists the bounded models of ballots among more than 2N - 1 servers, and the mutants that they must catch.

use super::{Bounds, ElectorateCheckResult, ElectorateModel, Mutant, ServerBitSet};

const ALL_SERVERS: ServerBitSet = 0b1111;
const NO_SERVERS: ServerBitSet = 0;

/// Without a reset, `a` and `c` are symmetric, so one order of their ballots suffices.
const TWO_BALLOTS: Bounds = Bounds {
    rounds: [&[1], &[2]],
    older: NO_SERVERS,
    is_reset: false,
    is_partitioned: false,
    may_relax: false,
    mutant: None,
};
/// Older agents run no large ballots, which keeps the model small.
const ALL_RUN_OLDER_AGENTS: Bounds = Bounds {
    older: ALL_SERVERS,
    ..TWO_BALLOTS
};
/// Each side of a partition runs a ballot.
const SPLIT_INTO_PAIRS: Bounds = Bounds {
    is_partitioned: true,
    ..TWO_BALLOTS
};
/// Each side of a partition runs a ballot, and one side runs another.
const THREE_BALLOTS_IN_SPLIT_PAIRS: Bounds = Bounds {
    rounds: [&[1], &[2, 3]],
    ..SPLIT_INTO_PAIRS
};
const RESET_IN_BOTH_BALLOT_ORDERS: [Bounds; 2] = [
    Bounds {
        is_reset: true,
        ..ALL_RUN_OLDER_AGENTS
    },
    Bounds {
        is_reset: true,
        rounds: [&[2], &[1]],
        ..ALL_RUN_OLDER_AGENTS
    },
];

/// Four servers expect two founders, so two disjoint quorums exist. All run older agents, which refuse any ballot
/// that counts more than three servers. The search fails if two clusters form although one quorum knew of all four.
#[test]
fn split_brain_is_impossible_if_quorum_knows_of_excess_server() {
    let bounds = ALL_RUN_OLDER_AGENTS;

    let result = ElectorateModel::search(bounds);

    let two_clusters_despite_knowing_all_four = result.violation;
    assert_eq!(two_clusters_despite_knowing_all_four, None, "{bounds:?}");
    assert!(
        result.split_brains > 0,
        "control: quorums that know of fewer do bootstrap twice: {bounds:?}"
    );
    assert_eq!(
        result.large_ballots, 0,
        "older agents conclude no ballot that counts all four: {bounds:?}"
    );
}

/// Three servers with older agents expect two founders. One is reset and returns under a fourth id. A quorum that
/// knows of all four ids creates no second cluster.
#[test]
fn server_limit_stays_safe_when_reset_adds_node_id() {
    for bounds in RESET_IN_BOTH_BALLOT_ORDERS {
        let result = ElectorateModel::search(bounds);

        let two_clusters_despite_knowing_all_four = result.violation;
        assert_eq!(two_clusters_despite_knowing_all_four, None, "{bounds:?}");
        assert!(
            result.split_brains > 0,
            "control: quorums that know of fewer do bootstrap twice: {bounds:?}"
        );
        assert_eq!(
            result.large_ballots, 0,
            "older agents conclude no ballot that counts all four: {bounds:?}"
        );
    }
}

/// Four servers that expect two founders are split into pairs. Each pair runs a ballot, and one runs another. A ballot
/// is large if it counts all four servers. The search tries every order of events.
#[test]
fn large_ballot_after_partition_creates_no_second_cluster() {
    let ElectorateCheckResult {
        violation: two_clusters_despite_large_ballot,
        large_ballots: states_with_concluded_large_ballot,
        split_brains: states_with_two_clusters,
        ..
    } = ElectorateModel::search(THREE_BALLOTS_IN_SPLIT_PAIRS);

    assert_eq!(two_clusters_despite_large_ballot, None);
    assert!(states_with_concluded_large_ballot > 0);
    assert!(
        states_with_two_clusters > 0,
        "control: pairs that never hear of each other do bootstrap twice"
    );
}

/// Four servers that expect two founders are split into pairs. Older agents refuse ballots that count all four. In
/// every order of events, two clusters form only if neither quorum knew of all four, which no rule could detect.
#[test]
fn older_agents_on_either_side_of_partition_create_no_second_cluster() {
    // One bit per server: each server alone runs an older agent, then each side of the partition does.
    for older in [0b0001, 0b0010, 0b0100, 0b1000, 0b0011, 0b1100] {
        let bounds = Bounds {
            older,
            ..SPLIT_INTO_PAIRS
        };

        let result = ElectorateModel::search(bounds);

        let two_clusters_despite_knowing_all_four = result.violation;
        assert_eq!(two_clusters_despite_knowing_all_four, None, "{bounds:?}");
        assert_search_is_not_vacuous(&result, bounds);
    }
}

/// Four current agents expect two founders and learn of each other in any order, with or without a reset. A ballot
/// that counts all four is large, and never creates a second cluster.
#[test]
#[ignore = "too slow without --release"]
fn large_ballots_are_safe_whichever_servers_each_one_counts() {
    let without_reset = [TWO_BALLOTS];
    let with_reset = RESET_IN_BOTH_BALLOT_ORDERS.map(|bounds| Bounds {
        older: NO_SERVERS,
        ..bounds
    });

    for bounds in without_reset.into_iter().chain(with_reset) {
        let result = ElectorateModel::search(bounds);

        let two_clusters_despite_knowing_all_four = result.violation;
        assert_eq!(two_clusters_despite_knowing_all_four, None, "{bounds:?}");
        assert!(
            result.split_brains > 0,
            "control: quorums that know of fewer do bootstrap twice: {bounds:?}"
        );
        assert!(
            result.large_ballots > 0,
            "control: a ballot that counts all four can conclude: {bounds:?}"
        );
    }
}

/// Four partitioned servers expect two founders. Whichever subset runs older agents, a quorum that knows of all
/// four creates no second cluster.
#[test]
#[ignore = "too slow without --release"]
fn any_mix_of_versions_is_safe_in_three_ballots() {
    // One bit per server. An older agent refuses any ballot that counts all four.
    let non_empty_subsets = 0b0001..=ALL_SERVERS;

    for older in non_empty_subsets {
        let bounds = Bounds {
            older,
            ..THREE_BALLOTS_IN_SPLIT_PAIRS
        };

        let result = ElectorateModel::search(bounds);

        let two_clusters_despite_knowing_all_four = result.violation;
        assert_eq!(two_clusters_despite_knowing_all_four, None, "{bounds:?}");
        assert_search_is_not_vacuous(&result, bounds);
    }
}

/// Four partitioned servers expect two founders, and a ballot may complete without all its founders. A quorum that
/// knows of all four still creates no second cluster.
#[test]
#[ignore = "too slow without --release"]
fn three_relaxed_ballots_are_safe_in_any_order() {
    // The rounds of each side's proposer: the single ballot comes before, between or after the other two.
    let orders: [[&[u64]; 2]; 3] = [[&[1], &[2, 3]], [&[2], &[1, 3]], [&[3], &[1, 2]]];

    for rounds in orders {
        let bounds = Bounds {
            rounds,
            may_relax: true,
            ..THREE_BALLOTS_IN_SPLIT_PAIRS
        };

        let result = ElectorateModel::search(bounds);

        let two_clusters_despite_knowing_all_four = result.violation;
        assert_eq!(two_clusters_despite_knowing_all_four, None, "{bounds:?}");
        assert!(
            result.split_brains > 0,
            "control: quorums that know of fewer do bootstrap twice: {bounds:?}"
        );
        assert!(
            result.large_ballots > 0,
            "control: a ballot that counts all four can conclude: {bounds:?}"
        );
    }
}

/// Four servers expect two founders. If a ballot does not say which servers its proposer counts, a quorum can
/// overlook the excess server and create a second cluster.
#[test]
fn catches_ballot_without_electorate() {
    for bounds in [ALL_RUN_OLDER_AGENTS, SPLIT_INTO_PAIRS] {
        let mutated = Bounds {
            mutant: Some(Mutant::OmitsElectorate),
            ..bounds
        };

        let split_brain = ElectorateModel::search(mutated).violation;

        assert!(split_brain.is_some(), "not caught: {mutated:?}");
    }
}

/// Four servers expect two founders. An acceptor that votes although it knows of more servers than the proposer
/// allows a second cluster.
#[test]
fn catches_vote_for_proposer_with_incomplete_electorate() {
    for bounds in [ALL_RUN_OLDER_AGENTS, SPLIT_INTO_PAIRS] {
        let mutated = Bounds {
            mutant: Some(Mutant::VotesDespiteUnknownServers),
            ..bounds
        };

        let split_brain = ElectorateModel::search(mutated).violation;

        assert!(split_brain.is_some(), "not caught: {mutated:?}");
    }
}

/// Four servers expect two founders. A proposer that ignores a server discovered during its ballot can create a
/// second cluster.
#[test]
fn catches_proposer_that_counts_servers_only_at_ballot_start() {
    for bounds in [ALL_RUN_OLDER_AGENTS, SPLIT_INTO_PAIRS] {
        let mutated = Bounds {
            mutant: Some(Mutant::FreezesElectorate),
            ..bounds
        };

        let split_brain = ElectorateModel::search(mutated).violation;

        assert!(split_brain.is_some(), "not caught: {mutated:?}");
    }
}

/// A reset server may have voted under its old id. If only the new id counts, a second cluster can form.
#[test]
fn catches_reset_that_drops_old_id_from_electorate() {
    let mutated = RESET_IN_BOTH_BALLOT_ORDERS.map(|bounds| Bounds {
        mutant: Some(Mutant::ResetDropsOldId),
        ..bounds
    });

    let split_brain = mutated
        .into_iter()
        .find_map(|bounds| ElectorateModel::search(bounds).violation);

    assert!(split_brain.is_some(), "the mutant was not caught");
}

/// Four servers expect N = 2 founders. A ballot that counts all four is large, and needs three promises. The mutant
/// proposes after two, so it can miss what the other pair has chosen and create a second cluster.
#[test]
fn catches_large_ballot_that_proposes_after_n_promises() {
    let mutated = Bounds {
        mutant: Some(Mutant::SmallPromiseQuorum),
        ..SPLIT_INTO_PAIRS
    };

    let split_brain = ElectorateModel::search(mutated).violation;

    assert!(split_brain.is_some(), "the mutant was not caught");
}

/// Four servers expect N = 2 founders. A ballot that counts all four is large, and needs three accepts. The mutant
/// concludes after two, which leaves the other pair free to create a second cluster.
#[test]
fn catches_large_ballot_that_concludes_after_n_accepts() {
    let mutated = Bounds {
        mutant: Some(Mutant::SmallAcceptQuorum),
        ..SPLIT_INTO_PAIRS
    };

    let split_brain = ElectorateModel::search(mutated).violation;

    assert!(split_brain.is_some(), "the mutant was not caught");
}

/// Four servers expect two founders. One pair chooses a configuration, and the other pair accepts another in a later
/// ballot. A third ballot counts all four. If it adopts the latest configuration after only three promises, it can
/// miss the one server that knows of the first cluster, and the search finds a second cluster.
#[test]
fn catches_large_ballot_that_adopts_config_without_all_promises() {
    let mutated = Bounds {
        mutant: Some(Mutant::AdoptsWithoutAllPromises),
        ..THREE_BALLOTS_IN_SPLIT_PAIRS
    };

    let split_brain = ElectorateModel::search(mutated).violation;

    assert!(split_brain.is_some(), "the mutant was not caught");
}

/// A proposer that discovers a fourth server after collecting only two promises must stop. Otherwise it can create
/// a second cluster.
#[test]
fn catches_ballot_that_becomes_large_in_phase_two() {
    let mutated = Bounds {
        mutant: Some(Mutant::GrowsWhileAccepting),
        ..SPLIT_INTO_PAIRS
    };

    let split_brain = ElectorateModel::search(mutated).violation;

    assert!(split_brain.is_some(), "the mutant was not caught");
}

/// Asserts that the search reached split brains that no quorum could detect, and large ballots where they can conclude.
fn assert_search_is_not_vacuous(result: &ElectorateCheckResult, bounds: Bounds) {
    let ElectorateCheckResult {
        states,
        split_brains,
        large_ballots,
        ..
    } = *result;
    println!(
        "{bounds:?}: {states} states, {split_brains} with a split brain that no quorum could detect"
    );
    assert!(
        split_brains > 0,
        "isolated groups must be able to bootstrap twice, or the search is vacuous"
    );
    match bounds.older.count_ones() {
        0 => assert!(large_ballots > 0, "a large ballot must be able to conclude"),
        1 => {}
        _ => assert_eq!(
            large_ballots, 0,
            "older agents do not vote in a large ballot"
        ),
    }
}
