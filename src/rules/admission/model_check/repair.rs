//! Model checks of automatic repair. The model ignores its timeouts, so it covers a repair at any moment.

use super::{
    explore,
    parameters::{ALL_FAULTS, DisabledSafetyRule, ExploredChanges, Instance, VoterFault},
};
use crate::admission::{
    AgentServerState, Change,
    absence_timers::AbsenceTimers,
    fixture::{self, CHRONIK, ETCD, ZOOKEEPER, id, mark_down},
    mutants::{Mutant, Rule},
    policy::PolicyEvaluator,
};

/// Returns instances with repair that behave like etcd, like ZooKeeper and like a server without learners.
fn servers(voters: u16, joiners: usize) -> [Instance; 3] {
    let instance = |has_learners, can_swap, is_strict| Instance {
        repairs: true,
        faults: ALL_FAULTS,
        crashes: 2,
        steps: ExploredChanges::First { can_swap },
        is_fine_grained: has_learners,
        is_strict,
        ..Instance::new(voters.into(), joiners, has_learners, Some(voters))
    };
    [
        instance(true, false, true),
        instance(true, true, false),
        instance(false, false, false),
    ]
}

#[test]
fn repair_keeps_the_quorum_and_needs_no_operator_after_data_loss() {
    for instance in [(3, 0), (3, 2), (5, 0), (5, 1)]
        .into_iter()
        .flat_map(|(voters, joiners)| servers(voters, joiners))
    {
        let explored = explore(&instance);
        assert_eq!(
            (explored.quorum_lost, explored.stuck),
            (0, 0),
            "{instance:?}: {}",
            explored.trace
        );
    }
}

/// Returns the lowest voter count while the servers of five voters crash one after another, as in a bad rollout.
fn min_voters_in_bad_rollout(joiners: usize, disabled: DisabledSafetyRule) -> [usize; 3] {
    servers(5, joiners).map(|instance| {
        explore(&Instance {
            faults: &[VoterFault::ServerDown],
            crashes: 3,
            disabled,
            outlasts_rollout: false,
            ..instance
        })
        .min_voters
    })
}

#[test]
fn bad_rollout_removes_at_most_one_voter_before_its_replacement_votes() {
    assert_eq!(
        min_voters_in_bad_rollout(2, DisabledSafetyRule::Nothing),
        [4, 5, 4]
    );
    assert_eq!(
        min_voters_in_bad_rollout(2, DisabledSafetyRule::Rule(Rule::FullStrength)),
        [3, 5, 4]
    );
}

#[test]
fn crashed_voter_stays_if_nothing_can_replace_it() {
    assert_eq!(
        min_voters_in_bad_rollout(0, DisabledSafetyRule::Nothing),
        [5, 5, 5]
    );
    assert_eq!(
        min_voters_in_bad_rollout(0, DisabledSafetyRule::Rule(Rule::JoinerBeforeRemoval)),
        [4, 5, 4]
    );
}

/// Returns true if some cluster of up to six voters allows a repair while no majority has its data. The remaining
/// voters might then lack an acknowledged write.
fn repairs_without_majority(disabled: Option<Rule>) -> bool {
    let sizes = [ETCD, ZOOKEEPER, CHRONIK]
        .into_iter()
        .flat_map(|kind| (1..=6).map(move |voters| (kind, voters)));
    sizes.into_iter().any(|(kind, voters)| {
        (0..=voters).any(|lost| {
            let mut observation = fixture::look(kind, voters, 0);
            for server in 0..lost {
                mark_down(&mut observation, server, false);
                observation.agents.get_mut(&id(server)).unwrap().server = AgentServerState::Lost;
            }
            let timers = AbsenceTimers::default();
            let policy = PolicyEvaluator::new(&observation, &timers, fixture::start());
            let steps = Mutant { policy, disabled }.candidates();
            assert!(
                steps
                    .iter()
                    .all(|step| matches!(step.change, Change::Remove(..)))
            );
            !steps.is_empty() && voters - lost <= voters / 2
        })
    })
}

#[test]
fn repair_needs_a_majority_with_data() {
    assert!(!repairs_without_majority(None));
    assert!(repairs_without_majority(Some(Rule::Majority)));
}
