//! Runs the membership model check on each instance, and verifies that disabling a rule makes it fail.
//!
//! The state counts passed to `assert_safe_and_live`, and most others, equal those of the reference model from which
//! the rules were derived. Some counts differ when a rule is disabled:
//!
//! - `Version`, `FreshObservation`: here a stale member list without a quorum allows no change. The reference model
//!   checks only the current quorum.
//! - `LearnerFirst`: here a voter that never started counts as unreachable. The reference model counts only voters that
//!   have run.
//! - `EmptyDataOnly`: here the removed server is added again. In the reference model it votes without being added.
//! - `UnreachableIsDown`: here only dead voters count as down. The reference model uses an earlier form of the rule.
//! - `SurplusRunsAsLearner`: here the joining server waits. In the reference model it runs.

use super::{
    explore,
    parameters::{
        ALL_FAULTS, CallerGuarantee, DisabledSafetyRule, ExploredChanges, HOST_FAILURES, Instance,
        PERMANENT_LOSSES,
    },
};
use crate::admission::mutants::Rule;

/// Counts of all states, states without a quorum, and states that cannot reach an acceptable final state, followed by
/// the minimum number of running voters in an acceptable final state.
type ExplorationCounts = (usize, usize, usize, usize);

/// The production behaviour for etcd (remove, then promote) and for ZooKeeper (both in one atomic change).
const PRODUCTION_STEPS: [ExploredChanges; 2] = [
    ExploredChanges::First { can_swap: false },
    ExploredChanges::First { can_swap: true },
];

fn count_states(instance: &Instance) -> ExplorationCounts {
    let explored = explore(instance);
    println!(
        "{instance:?}: {} states {}",
        explored.states, explored.trace
    );
    (
        explored.states,
        explored.quorum_lost,
        explored.stuck,
        explored.min_running_voters,
    )
}

/// Explores every order of allowed changes and asserts the given counts. Then explores only the changes that the rules
/// choose, and asserts that they keep the quorum and can always reach an acceptable final state.
#[track_caller]
fn assert_safe_and_live(instance: Instance, states: usize, min_running: usize) {
    assert_eq!(count_states(&instance), (states, 0, 0, min_running));
    let single = [PRODUCTION_STEPS[1]];
    for steps in if instance.counts_recovered_voter {
        &single[..]
    } else {
        &PRODUCTION_STEPS[..]
    } {
        let (_, lost, stuck, up) = count_states(&Instance {
            steps: *steps,
            ..instance
        });
        assert_eq!((lost, stuck, up), (0, 0, min_running), "{steps:?}");
    }
}

/// Asserts that the instance passes, and that it fails with a rule or caller guarantee disabled. `expected` counts all
/// states, states without a quorum, and states that cannot reach an acceptable final state.
#[track_caller]
fn assert_fails_without(
    disabled: DisabledSafetyRule,
    instance: Instance,
    expected: (usize, usize, usize),
) {
    let (_, lost, stuck, _) = count_states(&instance);
    assert_eq!(
        (lost, stuck),
        (0, 0),
        "the instance must pass with every rule enabled"
    );
    let (states, lost, stuck, _) = count_states(&Instance {
        disabled,
        ..instance
    });
    assert_eq!((states, lost, stuck), expected, "{disabled:?}");
    assert!(lost + stuck > 0);
}

#[track_caller]
fn assert_rule_is_needed(rule: Rule, instance: Instance, expected: (usize, usize, usize)) {
    assert_fails_without(DisabledSafetyRule::Rule(rule), instance, expected);
}

fn three_voters(has_learners: bool, max: Option<u16>) -> Instance {
    Instance::new(3, 3, has_learners, max)
}

/// Returns the instance used for most mutation tests: three voters with learners, and up to two crashes.
fn two_crashes() -> Instance {
    Instance {
        crashes: 2,
        ..three_voters(true, None)
    }
}

/// Returns a variant of `instance` in which removal and promotion are atomic, and a removed voter that recovers counts
/// as up.
fn with_atomic_swap(instance: Instance) -> Instance {
    Instance {
        counts_recovered_voter: true,
        steps: ExploredChanges::All { one: true },
        ..instance
    }
}

#[test]
fn three_voters_with_learners_never_lose_their_quorum() {
    assert_safe_and_live(three_voters(true, None), 6002, 2);
    assert_safe_and_live(three_voters(true, Some(3)), 2390, 2);
    assert_safe_and_live(with_atomic_swap(three_voters(true, Some(3))), 1063, 2);
}

#[test]
fn three_voters_without_learners_never_lose_their_quorum() {
    assert_safe_and_live(three_voters(false, None), 1379, 2);
}

#[test]
fn five_voters_never_lose_their_quorum() {
    assert_safe_and_live(Instance::new(5, 3, true, Some(5)), 6073, 4);
    assert_safe_and_live(Instance::new(5, 3, false, None), 5063, 4);
}

#[test]
fn five_voters_with_learners_that_grow_never_lose_their_quorum() {
    assert_safe_and_live(Instance::new(5, 3, true, None), 13360, 4);
}

/// Returns an instance in which every host is replaced without an operator. It must end with as many running voters as
/// it began with.
fn replacing_all_hosts(voters: usize, has_learners: bool, max: Option<u16>) -> Instance {
    let crashes = u8::try_from(voters).unwrap();
    let base = Instance::new(voters, voters, has_learners, max);
    Instance {
        crashes,
        joiner_crashes: 0,
        faults: HOST_FAILURES,
        ..base
    }
}

#[test]
fn three_hosts_are_all_replaced() {
    assert_safe_and_live(replacing_all_hosts(3, true, None), 3728, 3);
    assert_safe_and_live(replacing_all_hosts(3, true, Some(3)), 1397, 3);
    assert_safe_and_live(replacing_all_hosts(3, false, None), 680, 3);
}

#[test]
fn five_hosts_are_all_replaced() {
    let (_, lost, stuck, min_running) = count_states(&Instance {
        steps: PRODUCTION_STEPS[0],
        ..replacing_all_hosts(5, true, Some(5))
    });
    assert_eq!((lost, stuck, min_running), (0, 0, 5));
}

#[test]
fn five_hosts_are_all_replaced_in_every_order() {
    assert_safe_and_live(replacing_all_hosts(5, true, Some(5)), 50197, 5);
    assert_safe_and_live(replacing_all_hosts(5, false, None), 23391, 5);
}

#[test]
fn disabled_replacement_keeps_quorum_and_defers_to_operator() {
    assert_safe_and_live(
        Instance {
            crashes: 2,
            never_replaced: true,
            ..three_voters(true, None)
        },
        684,
        2,
    );
}

fn all_leave(voters: u8, has_learners: bool) -> Instance {
    let half = usize::from(voters / 2);
    let base = Instance::new(voters.into(), half, has_learners, None);
    Instance {
        crashes: voters / 2,
        leaves: voters,
        faults: if voters == 3 {
            ALL_FAULTS
        } else {
            PERMANENT_LOSSES
        },
        ..base
    }
}

#[test]
fn voters_leave_permanently_one_at_a_time_except_the_last() {
    assert_safe_and_live(all_leave(3, true), 708, 1);
    assert_safe_and_live(all_leave(3, false), 485, 1);
    assert_safe_and_live(all_leave(5, true), 8523, 1);
}

/// Many servers join at once. This corresponds to the second reference model, `admit`, whose rule for learners gives
/// the same result.
#[test]
fn many_simultaneous_joiners_never_cost_the_quorum() {
    let crowd = |joiners| Instance {
        joiners,
        crashes: 1,
        joiner_crashes: 0,
        faults: PERMANENT_LOSSES,
        ..three_voters(true, None)
    };
    let never = |joiners| Instance {
        never_replaced: true,
        ..crowd(joiners)
    };
    assert_safe_and_live(never(3), 53, 2);
    let (_, lost, stuck, _) = count_states(&Instance {
        steps: PRODUCTION_STEPS[0],
        ..never(27)
    });
    assert_eq!((lost, stuck), (0, 0));
}

/// Returns an etcd-like instance with at most one learner, which is added, starts and catches up in separate steps and
/// may fail at any of them.
fn one_learner_at_a_time() -> Instance {
    Instance {
        is_fine_grained: true,
        joiners: 2,
        crashes: 2,
        ..three_voters(true, None)
    }
}

#[test]
fn one_learner_at_a_time_never_costs_the_quorum() {
    assert_safe_and_live(one_learner_at_a_time(), 1863, 2);
    assert_safe_and_live(
        Instance {
            voter_limit: Some(3),
            ..one_learner_at_a_time()
        },
        1317,
        2,
    );
}

/// Models etcd, which rejects new learners while a voter is down.
#[test]
fn removing_dead_voters_keeps_quorum_under_strict_reconfig_check() {
    assert_safe_and_live(
        Instance {
            is_strict: true,
            ..three_voters(true, None)
        },
        6245,
        2,
    );
    assert_safe_and_live(
        Instance {
            is_strict: true,
            ..replacing_all_hosts(3, true, None)
        },
        3953,
        3,
    );
}

#[test]
fn disabling_a_rule_fails_the_model_check() {
    assert_rule_is_needed(Rule::NoGrowthWhileVoterDown, two_crashes(), (3710, 162, 0));
    assert_rule_is_needed(Rule::LearnerFirst, two_crashes(), (8083, 1419, 0));
    assert_rule_is_needed(
        Rule::Version,
        Instance {
            joiners: 1,
            leaves: 2,
            ..two_crashes()
        },
        (1416, 66, 66),
    );
    assert_rule_is_needed(
        Rule::Version,
        Instance {
            crashes: 2,
            ..three_voters(false, None)
        },
        (1089, 165, 30),
    );
    assert_rule_is_needed(Rule::EmptyDataOnly, two_crashes(), (3024, 523, 504));
    assert_rule_is_needed(
        Rule::SurplusRunsAsLearner,
        Instance {
            voter_limit: Some(3),
            ..two_crashes()
        },
        (105, 0, 56),
    );
    assert_rule_is_needed(Rule::UnreachableIsDown, two_crashes(), (2922, 54, 0));
    assert_rule_is_needed(Rule::ShrinkEvenCount, two_crashes(), (2441, 0, 102));
    assert_rule_is_needed(
        Rule::LearnerBeforeRemoval,
        with_atomic_swap(two_crashes()),
        (2444, 45, 0),
    );
    assert_rule_is_needed(Rule::VoterLimit, three_voters(false, None), (7281, 624, 0));
    assert_rule_is_needed(
        Rule::RemoveNeverStarted,
        three_voters(false, None),
        (1181, 0, 81),
    );
    assert_rule_is_needed(
        Rule::RemoveNeverStarted,
        one_learner_at_a_time(),
        (1185, 0, 150),
    );
    assert_rule_is_needed(Rule::CaughtUp, one_learner_at_a_time(), (3657, 714, 0));
    let single = Instance {
        joiners: 1,
        ..Instance::new(1, 1, false, Some(3))
    };
    assert_rule_is_needed(Rule::NewMajority, single, (4, 1, 2));
    let all = Instance {
        crashes: 0,
        leaves: 3,
        joiners: 0,
        ..two_crashes()
    };
    assert_rule_is_needed(Rule::Majority, all, (10, 1, 3));
}

#[test]
fn leaving_while_another_voter_is_dead_can_lose_quorum() {
    let leaving = Instance {
        leaves: 2,
        ..Instance::new(5, 2, true, None)
    };
    assert_rule_is_needed(Rule::NoLeaveWhileVoterDown, leaving, (46380, 463, 0));
}

#[test]
fn breaking_a_caller_guarantee_fails_the_model_check() {
    let all = Instance {
        crashes: 0,
        leaves: 3,
        joiners: 0,
        ..two_crashes()
    };
    assert_fails_without(
        DisabledSafetyRule::CallerGuarantee(CallerGuarantee::StopsAfterRemoval),
        all,
        (28, 6, 9),
    );
    assert_fails_without(
        DisabledSafetyRule::CallerGuarantee(CallerGuarantee::FreshObservation),
        two_crashes(),
        (3427, 54, 0),
    );
    let without = Instance::new(5, 3, false, None);
    assert_fails_without(
        DisabledSafetyRule::CallerGuarantee(CallerGuarantee::AllAgentsObserve),
        without,
        (5063, 0, 216),
    );
}

/// Known cases in which the quorum can be lost with every rule enabled.
mod exceptions {
    use super::*;

    #[track_caller]
    fn assert_loses_quorum(instance: Instance, expected: (usize, usize), trace: &str) {
        let explored = explore(&instance);
        assert_eq!(
            (explored.states, explored.quorum_lost, explored.stuck),
            (expected.0, expected.1, 0)
        );
        assert_eq!(explored.trace, trace);
    }

    /// Growing an odd voter count is unsafe without learners, which is why `--voters` then defaults to the number of
    /// founders.
    #[test]
    fn growing_odd_voter_count_without_learners_can_lose_quorum() {
        assert_loses_quorum(
            three_voters(false, Some(5)),
            (6208, 396),
            "a joiner appears > admit c as a voter > a voter is lost for ever = Pending+ Voter Voter Lost",
        );
    }

    /// Limiting the voters to the number of founders does not always prevent unsafe growth. After two of five voters
    /// leave permanently, three remain and a joining server becomes the fourth. The reference model has no such
    /// instance, but gives the same trace when run on it.
    #[test]
    fn join_after_permanent_leaves_can_lose_quorum_without_learners() {
        let left = Instance {
            crashes: 1,
            leaves: 2,
            faults: PERMANENT_LOSSES,
            ..Instance::new(5, 1, false, None)
        };
        assert_loses_quorum(
            left,
            (230, 4),
            "a joiner appears > leave --for-good is said > leave --for-good is said > remove e, which is leaving \
             permanently > remove e, which is leaving permanently > admit a as a voter > a voter is lost for ever = \
             Pending+ Voter Voter Lost Ended+ Ended+",
        );
    }

    /// Had the removed voter been kept, its recovery would have let the cluster survive the next failure.
    #[test]
    fn failure_between_removal_and_start_loses_quorum_without_learners() {
        assert_loses_quorum(
            Instance {
                counts_recovered_voter: true,
                ..three_voters(false, None)
            },
            (1730, 351),
            "a joiner appears > a voter fails or leaves > --replace-failed passes > remove c, which is gone > \
             the removed one comes back > a voter is lost for ever = Joiner+ RemovedBack Voter Lost",
        );
    }

    /// If the server rejects new learners while a voter is down, as etcd does, three voters tolerate no failure from
    /// the removal until the replacement is promoted. With `--voters 3` and a learner already running, this window is
    /// one round trip.
    #[test]
    fn failure_before_promotion_loses_quorum_under_strict_reconfig_check() {
        assert_loses_quorum(
            Instance {
                counts_recovered_voter: true,
                is_strict: true,
                steps: PRODUCTION_STEPS[0],
                ..three_voters(true, None)
            },
            (5295, 231),
            "a joiner appears > a voter fails or leaves > --replace-failed passes > remove c, which is gone > \
             the removed one comes back > a voter is lost for ever = Joiner+ RemovedBack Voter Lost",
        );
    }

    /// If the server cannot remove and promote atomically, three voters tolerate no failure between the two changes.
    /// Promoting first would be worse: the next failure would cost the quorum even if the dead voter never recovered.
    #[test]
    fn failure_between_separate_removal_and_promotion_loses_quorum() {
        assert_loses_quorum(
            Instance {
                counts_recovered_voter: true,
                steps: PRODUCTION_STEPS[0],
                ..three_voters(true, Some(3))
            },
            (1805, 126),
            "a joiner appears > a voter fails or leaves > --replace-failed passes > admit d as a learner > remove c, \
             which is gone > the removed one comes back > a voter is lost for ever = Learner+ RemovedBack Voter Lost",
        );
    }
}
