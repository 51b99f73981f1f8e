//! Says in advance whether an empty host would take the place of a voter whose host is terminated. If not, the lifecycle
//! hooks hold, because an instance refresh would leave the cluster with a server less.

use chronik_core::{problem_code::Code, shared_state::verdict::Finding};

use super::{
    auto_replace::{self, Unmet},
    policy::PolicyEvaluator,
};

/// Why a voter's successor would wait for an operator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NoReplacement {
    /// Without a gossip key, no server is added automatically.
    NoGossipKey,
    /// The driver refuses changes, or needs consent to them, for this reason.
    Driver(String),
    /// A condition of `--auto-replace` does not hold.
    Takeover(Unmet),
}

impl NoReplacement {
    /// Describes the obstacle, and what removes it.
    pub fn finding(&self) -> Finding {
        let (problem, fix) = match self {
            Self::NoGossipKey => (
                "there is no gossip key".to_owned(),
                Some("give every agent the same --encrypt-key-file".to_owned()),
            ),
            Self::Driver(reason) => (reason.clone(), None),
            Self::Takeover(unmet) => (unmet.problem("a voter"), Some(unmet.fix())),
        };

        let message = format!("a dead host would not be replaced automatically, because {problem}");
        Finding::problem(&Code::RepairOff, None, message, fix.as_deref()).into_remark()
    }
}

/// Returns the obstacle, whether or not all voters are up. That no host waits yet is none: a group may terminate first.
pub(super) fn obstacle(policy: &PolicyEvaluator<'_>) -> Option<NoReplacement> {
    let placement = &policy.facts.placement;
    let reason = placement.unsupported.as_ref();
    if let Some(reason) = reason.or(placement.unknown_version.as_ref()) {
        return Some(NoReplacement::Driver(reason.clone()));
    }
    if placement.is_pinned {
        return auto_replace::check_outlook(policy)
            .err()
            .map(NoReplacement::Takeover);
    }

    // An operator may have added the successor already.
    let has_successor = policy.is_above_target() || policy.promotable_learners().next().is_some();
    let may_add = policy.observation.settings.has_group_key;
    (!may_add && !has_successor).then_some(NoReplacement::NoGossipKey)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admission::{
        ClusterObservation, Decider, Placement, Redundancy, ReplicaGroup, VoterCount,
        fixture::{self, CHRONIK, ETCD, ZOOKEEPER, id, member},
    };

    #[test]
    fn hosts_are_replaced_with_the_usual_settings_even_before_one_waits() {
        for spares in [0, 1] {
            assert_eq!(outlook(&pinned(3, spares)), None);
            assert_eq!(outlook(&fixture::look(ETCD, 3, spares)), None);
        }
    }

    #[test]
    fn each_unmet_condition_of_a_takeover_is_an_obstacle() {
        type Change = fn(&mut ClusterObservation);
        let cases: [(Change, Unmet); 6] = [
            (
                |it| it.facts.repair.auto_replace.consenting.clear(),
                Unmet::NotRequested,
            ),
            (
                |it| _ = it.facts.repair.auto_replace.consenting.remove(&id(1)),
                Unmet::Consent("b".to_owned()),
            ),
            (
                |it| _ = it.facts.repair.auto_replace.consenting.remove(&id(3)),
                Unmet::Consent("d".to_owned()),
            ),
            (
                |it| _ = it.facts.repair.auto_replace.prepared.remove(&id(1)),
                Unmet::Settings("b".to_owned()),
            ),
            (
                |it| it.facts.repair.auto_replace.is_in_maintenance = true,
                Unmet::Maintenance,
            ),
            (|it| *it = pinned(5, 1), Unmet::Voters(5)),
        ];

        for (change, unmet) in cases {
            let mut observation = pinned(3, 1);
            change(&mut observation);
            let expected = Some(NoReplacement::Takeover(unmet));
            assert_eq!(outlook(&observation), expected);

            // A server that restarts must not release its hook.
            let is_agent_gone = false;
            fixture::mark_down(&mut observation, 0, is_agent_gone);
            assert_eq!(outlook(&observation), expected);
        }
    }

    #[test]
    fn driver_that_refuses_changes_or_needs_consent_is_an_obstacle() {
        for mark in [Placement::without_changes, Placement::with_unknown_version] {
            for mut observation in [pinned(3, 1), fixture::look(ETCD, 3, 1)] {
                let placement = observation.facts.placement.clone();
                observation.facts.placement = mark(placement, "(why)".to_owned());

                let expected = NoReplacement::Driver("(why)".to_owned());
                assert_eq!(outlook(&observation), Some(expected));
            }
        }
    }

    #[test]
    fn lack_of_a_key_is_an_obstacle_until_an_operator_has_added_the_successor() {
        for (voters, expected) in [(3, Some(NoReplacement::NoGossipKey)), (4, None)] {
            let mut observation = fixture::look(ZOOKEEPER, voters, 1);
            observation.settings.has_group_key = false;
            observation.settings.voters = VoterCount::try_from(3_u16).ok();

            assert_eq!(outlook(&observation), expected);
        }
    }

    fn outlook(observation: &ClusterObservation) -> Option<NoReplacement> {
        Decider::default().replacement_obstacle(observation, fixture::start())
    }

    /// Returns a cluster with pinned data whose hosts all have `--auto-replace`.
    fn pinned(voters: usize, spares: usize) -> ClusterObservation {
        let holders = || (0..3).map(member).collect();
        let partition = ReplicaGroup::new(
            String::new(),
            Redundancy::Replicated(2),
            holders(),
            holders(),
        );

        let mut observation = fixture::look(CHRONIK, voters, spares);
        observation.facts.placement = Placement::new(vec![partition], None).pinned();

        let repair = &mut observation.facts.repair;
        repair.empty_servers = (voters..voters + spares).map(id).collect();
        repair.auto_replace.consenting = (0..voters + spares).map(id).collect();
        repair.auto_replace.prepared = (0..voters).map(id).collect();
        observation
    }
}
