//! The rules for a [pinned placement](super::Placement::pinned), in which data is found by its member's ordinal.
//!
//! Adding or removing a member puts all data at risk. A dead voter is therefore replaced by a *takeover*: an empty server
//! gets its ordinal, and the member list stays the same. An operator requests one, or [`auto_replace`] proposes it.

use chronik_core::bootstrap::ServerId;

use super::{
    auto_replace::{self, Unmet},
    empty_hosts::successor,
    member_list::ClusterMemberEntry,
    membership_change::{Change, JoiningServer},
    policy::{PolicyEvaluator, named_member},
    policy_input::{AgentServerState, ClusterObservation},
    safeguards::Hold,
};

/// Returns the member whose ordinal `change` gives to another server, and that server, if the change is a takeover.
pub fn takeover<'a>(
    change: &'a Change,
    observation: &'a ClusterObservation,
) -> Option<(&'a ServerId, &'a ClusterMemberEntry, &'a JoiningServer)> {
    let Change::AdmitVoter(joiner) = change else {
        return None;
    };

    let ordinal = joiner.number?;
    let mut members = observation.list.members.iter();
    let (id, member) = members.find(|(_, member)| member.number == Some(ordinal))?;
    Some((id, member, joiner))
}

/// Returns true if the voter's server cannot start by itself while the agents hand its ordinal over.
fn is_stopped(observation: &ClusterObservation, voter: &ClusterMemberEntry) -> bool {
    let agent = observation.agent_of(voter);
    let has_lost_data = agent.is_some_and(|agent| agent.server == AgentServerState::Lost);
    observation.is_dead(voter) || (!voter.is_up() && has_lost_data)
}

/// Returns why a voter of a pinned placement cannot be replaced yet, even if the operator accepts a loss of data: the
/// server's version is unsupported, or the voter may still run and use its ordinal.
///
/// Returns `None` if the voter is stopped, or if it is running in a cluster without data, where it is replaced as
/// usual. These rules do not apply to a learner or to another kind of placement.
pub(super) fn replacement_hold(policy: &PolicyEvaluator<'_>, id: &ServerId) -> Option<Hold> {
    let placement = &policy.facts.placement;
    let member = policy.observation.list.members.get(id)?;
    if !placement.is_pinned || !member.is_voter {
        return None;
    }
    if let Some(hold) = version_hold(policy) {
        return Some(hold);
    }

    let runs_without_data = member.is_up() && placement.all_data().is_none();
    if runs_without_data || is_stopped(policy.observation, member) {
        return None;
    }
    Some(Hold::MayRun(named_member(id, member)))
}

/// Returns why the server's version allows no change, whatever an operator accepts.
fn version_hold(policy: &PolicyEvaluator<'_>) -> Option<Hold> {
    policy
        .facts
        .placement
        .unsupported
        .clone()
        .map(Hold::UnsupportedVersion)
}

/// Returns why `change` needs an operator's consent to a loss of data, or why the server's version forbids it.
pub(super) fn hold(policy: &PolicyEvaluator<'_>, change: &Change) -> Option<Hold> {
    if let Some((id, ..)) = takeover(change, policy.observation) {
        return member_hold(policy, id);
    }
    match change {
        Change::AdmitLearner(joiner) | Change::AdmitVoter(joiner) => {
            let is_removal = false;
            reassignment(policy, &joiner.name, is_removal)
        }
        Change::Remove(member, _) | Change::RemoveAndPromote { voter: member, .. } => {
            let is_removal = true;
            reassignment(policy, &member.name, is_removal)
        }
        Change::Promote(_) | Change::UpdateAddress { .. } => None,
    }
}

/// Returns why the cluster cannot do without the member `id` yet. A running member would be removed, which reassigns
/// all data, and one that is down would be taken over by an empty server. Returns `None` if the server's version allows
/// changes, and no data is at risk, the operator accepts its loss, or `--auto-replace` allows the takeover.
pub(super) fn member_hold(policy: &PolicyEvaluator<'_>, id: &ServerId) -> Option<Hold> {
    let member = policy.observation.list.members.get(id)?;
    if member.is_up() {
        let is_removal = true;
        return reassignment(policy, &member.name, is_removal);
    }
    if let Some(hold) = version_hold(policy) {
        return Some(hold);
    }
    if policy.facts.accepts_data_loss {
        return None;
    }

    if auto_replace::is_requested(policy) {
        let unmet = auto_replace::evaluate(policy, id, member).err()?;
        // Other versions are handled as without the setting.
        if unmet != Unmet::Version {
            return Some(unmet.hold(&member.name));
        }
    }

    // The command is not advised while a survivor's copy is behind, because that copy could then win.
    if let Err(unmet) = auto_replace::check_in_sync(policy) {
        return Some(unmet.hold(&member.name));
    }

    // The member is removed and added again, which can reassign all data.
    Some(Hold::Takeover {
        data: policy.facts.placement.all_data()?,
        member: named_member(id, member),
        successor: successor(policy, member).map(|(_, agent)| agent.name.clone()),
        is_stopped: is_stopped(policy.observation, member),
    })
}

/// Returns why the server `name` cannot be added or, if `is_removal` is true, removed: the server's version forbids all
/// changes, or the change would reassign the data of a pinned placement and the operator has not accepted its loss.
pub(super) fn reassignment(
    policy: &PolicyEvaluator<'_>,
    name: &str,
    is_removal: bool,
) -> Option<Hold> {
    if let Some(hold) = version_hold(policy) {
        return Some(hold);
    }

    let placement = &policy.facts.placement;
    if !placement.is_pinned || policy.facts.accepts_data_loss {
        return None;
    }

    // A cluster that is known to have no data can lose none, so it needs no consent.
    let data = placement.all_data()?;
    Some(Hold::Reassignment {
        name: name.to_owned(),
        is_removal,
        data,
    })
}
