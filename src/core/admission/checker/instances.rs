//! Runs the membership model check on each instance, and verifies that disabling a rule makes it fail.
//!
//! The state counts passed to `holds`, and most others, equal those of the reference model from which the rules were
//! derived. Some counts differ when a rule is disabled:
//!
//! - `Version`, `FreshLook`: here a stale member list without a quorum allows no change. The reference model checks
//!   only the current quorum.
//! - `LearnerFirst`: here a voter that never started counts as unreachable. The reference model counts only voters that
//!   have run.
//! - `Blank`: here the removed server is added again. In the reference model it votes without being added.
//! - `Seen`: here only dead voters count as down. The reference model uses an earlier form of the rule.
//! - `Spare`: here the joining server waits. In the reference model it runs.

use super::{
    explore,
    instance::{ALL, GONE, Instance, LOST, LeftOut, Promise, Steps},
};
use crate::admission::rule::Rule;

/// Counts of all states, states without a quorum, and states that cannot reach an acceptable final state, followed by
/// the minimum number of running voters in an acceptable final state.
type Figures = (usize, usize, usize, usize);

/// The production behaviour for etcd (remove, then promote) and for ZooKeeper (both in one atomic change).
const GIVEN_OUT: [Steps; 2] = [Steps::First { can_swap: false }, Steps::First { can_swap: true }];

fn figures(instance: &Instance) -> Figures {
    let explored = explore(instance);
    println!("{instance:?}: {} states {}", explored.states, explored.trace);
    (explored.states, explored.lost, explored.endless, explored.least)
}

/// Explores every order of allowed changes and asserts the given counts. Then explores only the changes that the rules
/// choose, and asserts that they keep the quorum and can always reach an acceptable final state.
#[track_caller]
fn holds(instance: Instance, states: usize, least: usize) {
    assert_eq!(figures(&instance), (states, 0, 0, least));
    let single = [GIVEN_OUT[1]];
    for steps in if instance.heals { &single[..] } else { &GIVEN_OUT[..] } {
        let (_, lost, endless, up) = figures(&Instance { steps: *steps, ..instance });
        assert_eq!((lost, endless, up), (0, 0, least), "{steps:?}");
    }
}

/// Asserts that the instance passes, and that it fails with a rule or caller guarantee disabled. `expected` counts all
/// states, states without a quorum, and states that cannot reach an acceptable final state.
#[track_caller]
fn is_missed(left_out: LeftOut, instance: Instance, expected: (usize, usize, usize)) {
    let (_, lost, endless, _) = figures(&instance);
    assert_eq!((lost, endless), (0, 0), "nothing is wrong with it");
    let (states, lost, endless, _) = figures(&Instance { left_out, ..instance });
    assert_eq!((states, lost, endless), expected, "{left_out:?}");
    assert!(lost + endless > 0);
}

#[track_caller]
fn rule_is_missed(rule: Rule, instance: Instance, expected: (usize, usize, usize)) {
    is_missed(LeftOut::Rule(rule), instance, expected);
}

fn three(has_learners: bool, most: Option<u16>) -> Instance {
    Instance::new(3, 3, has_learners, most)
}

/// Returns the instance used for most mutation tests: three voters with learners, and up to two crashes.
fn two_crashes() -> Instance {
    Instance { crashes: 2, ..three(true, None) }
}

/// Returns a variant of `instance` in which removal and promotion are atomic, and a removed voter that recovers counts
/// as up.
fn in_one_change(instance: Instance) -> Instance {
    Instance { heals: true, steps: Steps::All { one: true }, ..instance }
}

#[test]
fn three_voters_with_learners_never_lose_their_quorum() {
    holds(three(true, None), 6002, 2);
    holds(three(true, Some(3)), 2390, 2);
    holds(in_one_change(three(true, Some(3))), 1063, 2);
}

#[test]
fn three_voters_without_learners_never_lose_their_quorum() {
    holds(three(false, None), 1379, 2);
}

#[test]
fn five_voters_never_lose_their_quorum() {
    holds(Instance::new(5, 3, true, Some(5)), 6073, 4);
    holds(Instance::new(5, 3, false, None), 5063, 4);
}

#[test]
fn five_voters_with_learners_that_grow_never_lose_their_quorum() {
    holds(Instance::new(5, 3, true, None), 13360, 4);
}

/// Returns an instance in which every host is replaced without an operator. It must end with as many running voters as
/// it began with.
fn all_hosts(voters: usize, has_learners: bool, most: Option<u16>) -> Instance {
    let crashes = u8::try_from(voters).unwrap();
    let base = Instance::new(voters, voters, has_learners, most);
    Instance { crashes, joiner_crashes: 0, faults: GONE, ..base }
}

#[test]
fn three_hosts_are_all_replaced() {
    holds(all_hosts(3, true, None), 3728, 3);
    holds(all_hosts(3, true, Some(3)), 1397, 3);
    holds(all_hosts(3, false, None), 680, 3);
}

#[test]
fn five_hosts_are_all_replaced() {
    let (_, lost, endless, least) = figures(&Instance { steps: GIVEN_OUT[0], ..all_hosts(5, true, Some(5)) });
    assert_eq!((lost, endless, least), (0, 0, 5));
}

#[test]
fn five_hosts_are_all_replaced_in_every_order() {
    holds(all_hosts(5, true, Some(5)), 50197, 5);
    holds(all_hosts(5, false, None), 23391, 5);
}

#[test]
fn without_replacement_a_person_is_named() {
    holds(Instance { crashes: 2, never_replaced: true, ..three(true, None) }, 684, 2);
}

fn all_leave(voters: u8, has_learners: bool) -> Instance {
    let half = usize::from(voters / 2);
    let base = Instance::new(voters.into(), half, has_learners, None);
    Instance { crashes: voters / 2, leaves: voters, faults: if voters == 3 { ALL } else { LOST }, ..base }
}

#[test]
fn voters_leave_for_good_one_after_the_other_and_never_the_last() {
    holds(all_leave(3, true), 708, 1);
    holds(all_leave(3, false), 485, 1);
    holds(all_leave(5, true), 8523, 1);
}

/// Many servers join at once. This corresponds to the second reference model, `admit`, whose rule for learners gives
/// the same result.
#[test]
fn a_crowd_of_joiners_never_outnumbers_the_voters() {
    let crowd =
        |joiners| Instance { joiners, crashes: 1, joiner_crashes: 0, faults: LOST, ..three(true, None) };
    let never = |joiners| Instance { never_replaced: true, ..crowd(joiners) };
    holds(never(3), 53, 2);
    let (_, lost, endless, _) = figures(&Instance { steps: GIVEN_OUT[0], ..never(27) });
    assert_eq!((lost, endless), (0, 0));
}

/// Returns an etcd-like instance with at most one learner, which is added, starts and catches up in separate steps and
/// may fail at any of them.
fn one_learner_at_a_time() -> Instance {
    Instance { is_fine: true, joiners: 2, crashes: 2, ..three(true, None) }
}

#[test]
fn one_learner_at_a_time_never_costs_the_quorum() {
    holds(one_learner_at_a_time(), 1863, 2);
    holds(Instance { most: Some(3), ..one_learner_at_a_time() }, 1317, 2);
}

/// Models etcd, which rejects new learners while a voter is down.
#[test]
fn where_no_learner_is_taken_beside_the_dead_the_quorum_is_not_lost_by_their_removal() {
    holds(Instance { is_strict: true, ..three(true, None) }, 6245, 2);
    holds(Instance { is_strict: true, ..all_hosts(3, true, None) }, 3953, 3);
}

#[test]
fn each_rule_is_missed_by_somebody() {
    rule_is_missed(Rule::NeverOutnumber, two_crashes(), (3710, 162, 0));
    rule_is_missed(Rule::LearnerFirst, two_crashes(), (8986, 1527, 0));
    rule_is_missed(Rule::Version, Instance { joiners: 1, leaves: 2, ..two_crashes() }, (1416, 66, 66));
    rule_is_missed(Rule::Version, Instance { crashes: 2, ..three(false, None) }, (1089, 165, 30));
    rule_is_missed(Rule::Blank, two_crashes(), (3024, 523, 504));
    rule_is_missed(Rule::Spare, Instance { most: Some(3), ..two_crashes() }, (105, 0, 56));
    rule_is_missed(Rule::Seen, two_crashes(), (2922, 54, 0));
    rule_is_missed(Rule::Even, two_crashes(), (2462, 0, 102));
    rule_is_missed(Rule::First, in_one_change(two_crashes()), (2444, 45, 0));
    rule_is_missed(Rule::Enough, three(false, None), (7281, 624, 0));
    rule_is_missed(Rule::NotUp, three(false, None), (1181, 0, 81));
    rule_is_missed(Rule::NotUp, one_learner_at_a_time(), (1185, 0, 150));
    rule_is_missed(Rule::CaughtUp, one_learner_at_a_time(), (3657, 714, 0));
    let single = Instance { joiners: 1, ..Instance::new(1, 1, false, Some(3)) };
    rule_is_missed(Rule::NewMajority, single, (4, 1, 2));
    let all = Instance { crashes: 0, leaves: 3, joiners: 0, ..two_crashes() };
    rule_is_missed(Rule::Majority, all, (10, 1, 3));
}

#[test]
fn a_voter_that_leaves_beside_a_dead_one_is_missed() {
    let leaving = Instance { leaves: 2, ..Instance::new(5, 2, true, None) };
    rule_is_missed(Rule::Leaver, leaving, (46380, 463, 0));
}

#[test]
fn each_promise_of_the_caller_is_missed() {
    let all = Instance { crashes: 0, leaves: 3, joiners: 0, ..two_crashes() };
    is_missed(LeftOut::Promise(Promise::StopsRemoved), all, (28, 6, 9));
    is_missed(LeftOut::Promise(Promise::FreshLook), two_crashes(), (3427, 54, 0));
    let without = Instance::new(5, 3, false, None);
    is_missed(LeftOut::Promise(Promise::AllLook), without, (5063, 0, 216));
}

/// Known cases in which the quorum can be lost with every rule enabled.
mod exceptions {
    use super::*;

    #[track_caller]
    fn costs(instance: Instance, expected: (usize, usize), trace: &str) {
        let explored = explore(&instance);
        assert_eq!((explored.states, explored.lost, explored.endless), (expected.0, expected.1, 0));
        assert_eq!(explored.trace, trace);
    }

    /// Growing an odd voter count is unsafe without learners, which is why `--voters` then defaults to the number of
    /// founders.
    #[test]
    fn no_odd_list_grows_safely_without_learners() {
        costs(
            three(false, Some(5)),
            (6208, 396),
            "a joiner appears > admit c as a voter > a voter is lost for ever = Pending+ Voter Voter Lost",
        );
    }

    /// Limiting the voters to the number of founders does not always prevent unsafe growth. After two of five voters
    /// leave permanently, three remain and a joining server becomes the fourth. The reference model has no such
    /// instance, but gives the same trace when run on it.
    #[test]
    fn who_joins_after_others_have_left_for_good_makes_an_odd_list_grow_without_learners() {
        let left = Instance { crashes: 1, leaves: 2, faults: LOST, ..Instance::new(5, 1, false, None) };
        costs(
            left,
            (230, 4),
            "a joiner appears > leave --for-good is said > leave --for-good is said > remove e, which is leaving \
             permanently > remove e, which is leaving permanently > admit a as a voter > a voter is lost for ever = \
             Pending+ Voter Voter Lost Ended+ Ended+",
        );
    }

    /// Had the removed voter been kept, its recovery would have let the cluster survive the next failure.
    #[test]
    fn without_learners_three_bear_no_failure_between_a_removal_and_the_start() {
        costs(
            Instance { heals: true, ..three(false, None) },
            (1730, 351),
            "a joiner appears > a voter fails or leaves > --replace-failed passes > remove c, which is gone > \
             the removed one comes back > a voter is lost for ever = Joiner+ RemovedBack Voter Lost",
        );
    }

    /// If the server rejects new learners while a voter is down, as etcd does, three voters tolerate no failure from
    /// the removal until the replacement is promoted. With `--voters 3` and a learner already running, this window is
    /// one round trip.
    #[test]
    fn where_no_learner_is_taken_beside_the_dead_three_bear_no_failure_between_a_removal_and_the_vote() {
        costs(
            Instance { heals: true, is_strict: true, steps: GIVEN_OUT[0], ..three(true, None) },
            (5295, 231),
            "a joiner appears > a voter fails or leaves > --replace-failed passes > remove c, which is gone > \
             the removed one comes back > a voter is lost for ever = Joiner+ RemovedBack Voter Lost",
        );
    }

    /// If the server cannot remove and promote atomically, three voters tolerate no failure between the two changes.
    /// Promoting first would be worse: the next failure would cost the quorum even if the dead voter never recovered.
    #[test]
    fn in_two_changes_three_bear_no_failure_between_a_removal_and_the_vote() {
        costs(
            Instance { heals: true, steps: GIVEN_OUT[0], ..three(true, Some(3)) },
            (1805, 126),
            "a joiner appears > a voter fails or leaves > --replace-failed passes > admit d as a learner > remove c, \
             which is gone > the removed one comes back > a voter is lost for ever = Learner+ RemovedBack Voter Lost",
        );
    }
}
