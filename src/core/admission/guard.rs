//! The guard that every membership change passes, whether a rule proposes it or an operator requests it.

use super::{
    candidate::{Candidate, RepairCause},
    majority::{VoterTally, majority},
    member_list::ClusterMemberEntry,
    membership_change::{Change, Removal},
    mutants::Rule,
    pinned,
    placement::Holder,
    policy::{PolicyEvaluator, named_member},
    policy_input::{Agent, AgentServerState},
    safeguards::Hold,
    wait_reason::MembershipWaitReason,
};
use crate::{
    bootstrap::ServerId,
    node::{NodeId, Role},
};

/// The reason for the long wait if [`worsens_spread`] holds.
pub(super) const WORSE_SPREAD: &str =
    "the change would put more voters on one host or in one zone or datacenter";

/// Checks that the cluster has a quorum before and after `change`, and that the server can make it.
///
/// # Errors
/// Returns the reason why the change must wait.
pub(super) fn check(
    policy: &PolicyEvaluator<'_>,
    change: &Change,
) -> Result<(), MembershipWaitReason> {
    let (members, tally) = (&policy.observation.list.members, policy.tally);
    policy.check_quorum()?;
    match change {
        Change::AdmitLearner(_) => policy.check_can_add_learner(),
        Change::AdmitVoter(_) if pinned::takeover(change, policy.observation).is_some() => Ok(()),
        Change::AdmitVoter(_) => {
            if let Some((id, late)) = policy
                .first_not_started()
                .filter(|_| policy.rules.has(Rule::OneAtATime))
            {
                return Err(policy.not_started_reason(id, late));
            }
            policy.check_no_future_voter()?;
            check_growth(policy)?;
            // Only an operator adds a second voter, after a warning that the quorum is suspended until it starts.
            let is_safe = tally.with_voter(false).has_quorum()
                || tally.voters == 1
                || !policy.rules.has(Rule::NewMajority);
            is_safe
                .then_some(())
                .ok_or(MembershipWaitReason::QuorumLost {
                    up: tally.up,
                    voters: tally.voters,
                })
        }
        Change::Promote(_) => check_growth(policy),
        Change::Remove(removed, why) => check_removal(policy, &removed.id, *why),
        Change::RemoveAndPromote { voter, .. } => {
            check_ordinal_persisted(policy, &voter.id)?;
            check_quorum(
                policy,
                tally
                    .without_voter(members[&voter.id].is_up())
                    .with_voter(true),
            )
        }
        // The other voters must form a quorum, so that a wrong address cannot make the cluster unavailable.
        Change::UpdateAddress { member, .. } => {
            let counts = members[&member.id].is_voter && members[&member.id].is_up();
            check_quorum(
                policy,
                VoterTally {
                    up: tally.up - usize::from(counts),
                    ..tally
                },
            )
        }
    }
}

/// Returns the reason why the data does not allow `change` yet: it would give up a copy that is needed, or add a server
/// that has no room for one or has an incompatible version.
pub(super) fn hold(policy: &PolicyEvaluator<'_>, change: &Change) -> Option<Hold> {
    let facts = policy.facts;
    if pinned::takeover(change, policy.observation).is_some() {
        return pinned::hold(policy, change);
    }
    if let Some(hold) = pinned::hold(policy, change).or_else(|| turn_hold(policy, change)) {
        return Some(hold);
    }
    if let Change::Promote(learner) | Change::RemoveAndPromote { learner, .. } = change
        && let Some(hold) = facts.promotion_hold(policy.observation.list.members[&learner.id].node)
    {
        return Some(hold.clone());
    }
    let (removed, promoted) = match change {
        Change::AdmitLearner(joiner) | Change::AdmitVoter(joiner) => {
            return facts
                .unfit
                .get(&joiner.node)
                .filter(|it| {
                    matches!(
                        it,
                        Hold::NoDiskSpace { .. } | Hold::IncompatibleVersion(_) | Hold::DataDiffers
                    )
                })
                .cloned();
        }
        Change::Promote(_) | Change::UpdateAddress { .. } => return None,
        Change::Remove(removed, _) => (&removed.id, 0),
        Change::RemoveAndPromote { voter, .. } => (&voter.id, 1),
    };
    // The removal of a voter that is down commits only if a majority of the others is current.
    let member = &policy.observation.list.members[removed];
    if !member.is_voter || !member.is_up() && !facts.safeguards.unknown.contains_key(removed) {
        return data_hold(policy, removed);
    }
    let others = policy
        .observation
        .voters()
        .filter(|(id, voter)| *id != removed && voter.is_up());
    let (lagging, current): (Vec<_>, Vec<_>) =
        others.partition(|(id, _)| facts.lagging.contains(id));
    let is_needed = current.len() + promoted < majority(policy.tally.voters - 1 + promoted);
    let lag = lagging
        .first()
        .filter(|_| is_needed)
        .map(|(_, it)| format!("{} is not known to have caught up", it.name));
    facts
        .safeguards
        .replication_pending
        .clone()
        .or(lag)
        .map(Hold::ReplicationPending)
        .or_else(|| data_hold(policy, removed))
}

/// Holds back a change that counts on a host which may stop at any moment, because it has the maintenance turn.
fn turn_hold(policy: &PolicyEvaluator<'_>, change: &Change) -> Option<Hold> {
    let (observation, node) = (policy.observation, policy.facts.turn?);
    let member = observation.member_of(node);
    let is_holder = |id| member.is_some_and(|(own, _)| own == id);
    let is_counted = member.is_some_and(|(_, it)| it.is_voter && it.is_up());
    let counts_on_it = match change {
        Change::AdmitLearner(_) | Change::UpdateAddress { .. } => false,
        Change::AdmitVoter(joiner) => is_counted || joiner.node == node,
        Change::Promote(learner) | Change::RemoveAndPromote { learner, .. } => {
            is_holder(&learner.id)
        }
        Change::Remove(removed, _) => {
            let is_running = observation
                .voters()
                .any(|(id, it)| *id == removed.id && it.is_up());
            is_counted && is_running && !is_holder(&removed.id)
        }
    };
    counts_on_it.then_some(Hold::MaintenanceTurn(
        observation.agents.get(&node)?.name.clone(),
    ))
}

/// Returns true if `candidate` would replace a member during its maintenance turn, although it may yet come back.
pub(super) fn interrupts_turn(policy: &PolicyEvaluator<'_>, candidate: &Candidate) -> bool {
    candidate.removes.as_ref().is_some_and(|(member, cause)| {
        policy
            .facts
            .is_in_maintenance(&policy.observation.list.members[&member.id])
            && !matches!(
                cause,
                RepairCause::DataLost | RepairCause::InstanceTerminated
            )
    })
}

/// Returns the reason to keep a member whose removal could lose data that is not on a majority of the voters.
pub(super) fn data_hold(policy: &PolicyEvaluator<'_>, id: &ServerId) -> Option<Hold> {
    if policy.facts.placement.is_pinned {
        return pinned::member_hold(policy, id);
    }
    if policy.facts.safeguards.disputed.contains(id) && !policy.facts.accepts_data_loss {
        return Some(Hold::DataDiffers);
    }
    let members = &policy.observation.list.members;
    let state = |id: &ServerId| match members.get(id) {
        Some(member) if member.is_up() => Holder::Running,
        Some(member) if emptied_host(policy, member).is_none() => Holder::Away,
        Some(_) | None => Holder::Gone,
    };
    let data = policy
        .facts
        .placement
        .blocking(id, state)
        .filter(|_| !policy.facts.accepts_data_loss)?;
    let member = named_member(id, members.get(id)?);
    Some(match state(id) {
        Holder::Running => Hold::OnlyCopy {
            member,
            data,
            is_running: true,
        },
        Holder::Away => Hold::OnlyCopy {
            member,
            data,
            is_running: false,
        },
        Holder::Gone => Hold::ReplicasUnavailable { member, data },
    })
}

/// Returns the live agent that has an empty server in place of `voter`: the voter's own agent, or a new one at its
/// address if the agent's state was lost too.
pub(super) fn emptied_host<'a>(
    policy: &PolicyEvaluator<'a>,
    voter: &ClusterMemberEntry,
) -> Option<&'a Agent> {
    let observation = policy.observation;
    let is_emptied = |(node, agent): &(&NodeId, &Agent)| {
        let is_empty = agent.server == AgentServerState::Waiting
            && policy.facts.repair.empty_servers.contains(node);
        let has_lost_data = if voter.node == Some(**node) {
            agent.server == AgentServerState::Lost || is_empty && voter.has_run == Some(true)
        } else {
            let is_at_address = voter.address.is_some() && voter.address == agent.address;
            is_empty
                && is_at_address
                && observation.is_dead(voter)
                && observation.member_of(**node).is_none()
        };
        has_lost_data && agent.is_alive() && agent.is_proven && agent.role == Role::Server
    };
    observation
        .agents
        .iter()
        .find(is_emptied)
        .map(|(_, agent)| agent)
}

/// Returns true if moving a vote between two agents would concentrate the voters on a host, in a zone or in a
/// datacenter.
pub(super) fn worsens_spread(
    policy: &PolicyEvaluator<'_>,
    from: Option<NodeId>,
    to: Option<NodeId>,
) -> bool {
    policy.facts.failure_domains.iter().any(|domains| {
        let domain = |node: Option<NodeId>| domains.get(&node?);
        let voters_in = |name| {
            policy
                .observation
                .voters()
                .filter(|(_, it)| domain(it.node) == Some(name))
                .count()
        };
        domain(from)
            .zip(domain(to))
            .is_some_and(|(from, to)| from != to && voters_in(to) >= voters_in(from))
    })
}

/// Checks that no unreachable voter blocks adding another voter.
pub(super) fn check_growth(policy: &PolicyEvaluator<'_>) -> Result<(), MembershipWaitReason> {
    let down = policy.first_down(None).filter(|_| !policy.may_grow());
    down.map_or(Ok(()), |(id, voter)| Err(policy.absence_reason(id, voter)))
}

fn check_removal(
    policy: &PolicyEvaluator<'_>,
    id: &ServerId,
    why: Removal,
) -> Result<(), MembershipWaitReason> {
    let (member, tally) = (&policy.observation.list.members[id], policy.tally);
    if member.is_voter && (member.is_up() || why == Removal::Leaves) {
        if tally.voters <= 1 && policy.rules.has(Rule::Majority) {
            return Err(MembershipWaitReason::LastVoter);
        }
        if let Some((id, late)) = policy.first_not_started().filter(|(late, _)| *late != id) {
            return Err(policy.not_started_reason(id, late));
        }
        if let Some((down, voter)) = policy.first_down(Some(id))
            && !tally.is_even()
            && policy.rules.has(Rule::NoLeaveWhileVoterDown)
        {
            return Err(MembershipWaitReason::VoterDown {
                voter: named_member(down, voter),
            });
        }
    }
    check_quorum(
        policy,
        if member.is_voter {
            tally.without_voter(member.is_up())
        } else {
            tally
        },
    )?;
    check_ordinal_persisted(policy, id)
}

fn check_quorum(
    policy: &PolicyEvaluator<'_>,
    tally: VoterTally,
) -> Result<(), MembershipWaitReason> {
    PolicyEvaluator { tally, ..*policy }.check_quorum()
}

/// Checks that enough remaining voters have persisted the highest ordinal, so that it is never assigned again.
fn check_ordinal_persisted(
    policy: &PolicyEvaluator<'_>,
    removed: &ServerId,
) -> Result<(), MembershipWaitReason> {
    let observation = policy.observation;
    observation.numbers.as_ref().map_or(Ok(()), |numbers| {
        numbers.may_remove(&observation.list, removed)
    })
}
