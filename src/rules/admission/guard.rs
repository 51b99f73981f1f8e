//! The guard that every membership change passes, whether a rule proposes it or an operator requests it.
//!
//! A *takeover* gives the ordinal of a voter that is down to an empty server. It is used with a *pinned placement*, in
//! which data is found by its member's ordinal.

use chronik_core::{bootstrap::ServerId, node::NodeId, shared_state::RepairCause};

use super::{
    candidate::Candidate,
    empty_hosts::emptied_host,
    majority::{VoterTally, majority},
    membership_change::{Change, NamedMember, Removal},
    pinned,
    placement::Holder,
    policy::{PolicyEvaluator, named_member},
    safeguards::Hold,
    wait_reason::MembershipWaitReason,
};

/// The reason for the long wait if [`worsens_spread`] holds.
pub(super) const WORSE_SPREAD: &str =
    "the change would put more voters on one host or in one zone or datacenter";

/// Checks that the cluster has a quorum before and after `change`, and that the server can make it. The exception is
/// the addition of a second voter without a learner stage, which suspends the quorum until that server starts.
///
/// # Errors
/// Returns the reason why the change must wait.
pub(super) fn check(
    policy: &PolicyEvaluator<'_>,
    change: &Change,
) -> Result<(), MembershipWaitReason> {
    policy.check_quorum()?;

    let members = &policy.observation.list.members;
    match change {
        Change::AdmitLearner(_) => policy.check_can_add_learner(),
        // A takeover leaves the member list as it is.
        Change::AdmitVoter(_) if pinned::takeover(change, policy.observation).is_some() => Ok(()),
        Change::AdmitVoter(_) => check_new_voter(policy),
        // A promotion waits while a voter is down and their number is odd, because it would then enlarge the quorum.
        Change::Promote(_) => check_growth(policy),
        Change::Remove(removed, why) => check_removal(policy, &removed.id, *why),
        Change::RemoveAndPromote { voter, .. } => {
            // Enough remaining voters must have stored the highest ordinal, so that it is never assigned again.
            check_ordinal_persisted(policy, &voter.id)?;
            let is_up = members[&voter.id].is_up();
            let is_learner_up = true;
            let after = policy.tally.without_voter(is_up).with_voter(is_learner_up);
            check_quorum(policy, after)
        }
        // The other voters must form a quorum, so that a wrong address cannot make the cluster unavailable.
        Change::UpdateAddress { member, .. } => {
            let moved = &members[&member.id];
            let mut if_unreachable = policy.tally;
            if moved.is_voter && moved.is_up() {
                if_unreachable.up -= 1;
            }
            check_quorum(policy, if_unreachable)
        }
    }
}

/// Checks that a server that has yet to start can be added as a voter.
fn check_new_voter(policy: &PolicyEvaluator<'_>) -> Result<(), MembershipWaitReason> {
    policy.check_all_started()?;
    policy.check_no_future_voter()?;
    check_growth(policy)?;

    // The quorum must hold while the new voter has yet to start. A cluster with one voter is exempt: only an operator
    // adds a second voter, after a warning that the quorum is suspended until it starts.
    let VoterTally { up, voters } = policy.tally;
    let is_new_voter_up = false;
    let keeps_quorum = policy.tally.with_voter(is_new_voter_up).has_quorum();
    if keeps_quorum || voters == 1 {
        return Ok(());
    }
    Err(MembershipWaitReason::QuorumLost { up, voters })
}

/// Returns why `change` must wait for a reason other than the quorum: it needs an operator's consent, counts on the
/// host that has the maintenance turn, adds or promotes an unfit server, or gives up a copy of the data that is needed.
pub(super) fn hold(policy: &PolicyEvaluator<'_>, change: &Change) -> Option<Hold> {
    // This holds back an addition, a removal or a takeover if the server's version forbids changes, or if it would lose
    // the data of a pinned placement without consent. It never applies to a promotion or an address update.
    if let Some(hold) = pinned::hold(policy, change) {
        return Some(hold);
    }
    // Nothing else applies to a takeover, which leaves the member list as it is.
    if pinned::takeover(change, policy.observation).is_some() {
        return None;
    }
    if let Some(hold) = turn_hold(policy, change) {
        return Some(hold);
    }

    let promotion_hold = |learner: &NamedMember| {
        let node = policy.observation.list.members[&learner.id].node;
        policy.facts.promotion_hold(node).cloned()
    };
    match change {
        Change::AdmitLearner(joiner) | Change::AdmitVoter(joiner) => {
            // Only these four holds forbid the addition. The others, such as a back-off, only keep the server from
            // being chosen automatically, so an operator may still add it.
            let hold = policy.facts.unfit.get(&joiner.node)?;
            let is_binding = matches!(
                hold,
                Hold::NoDiskSpace { .. }
                    | Hold::IncompatibleVersion(_)
                    | Hold::DataDiffers
                    | Hold::TwoClusters
            );
            is_binding.then(|| hold.clone())
        }
        Change::Promote(learner) => promotion_hold(learner),
        Change::Remove(removed, _) => {
            let promoted_learners = 0;
            removal_hold(policy, &removed.id, promoted_learners)
        }
        Change::RemoveAndPromote { voter, learner } => {
            let promoted_learners = 1;
            promotion_hold(learner).or_else(|| removal_hold(policy, &voter.id, promoted_learners))
        }
        Change::UpdateAddress { .. } => None,
    }
}

/// Returns why a member must stay for the sake of the data. `promoted` counts the learners that become voters in the
/// same change.
fn removal_hold(policy: &PolicyEvaluator<'_>, removed: &ServerId, promoted: usize) -> Option<Hold> {
    let PolicyEvaluator {
        observation,
        facts,
        tally,
        ..
    } = *policy;

    // The two replication checks below apply only to a voter that may be running. A learner is not part of the quorum,
    // and the removal of a voter that is down commits only if a majority of the others is current anyway.
    let member = &observation.list.members[removed];
    let may_be_running = member.is_up() || facts.safeguards.unknown.contains_key(removed);
    if !member.is_voter || !may_be_running {
        return data_hold(policy, removed);
    }

    if let Some(detail) = &facts.safeguards.replication_pending {
        return Some(Hold::ReplicationPending(detail.clone()));
    }

    // The new quorum must not depend on a voter that lags.
    let (lagging, current): (Vec<_>, Vec<_>) = observation
        .voters()
        .filter(|(id, voter)| *id != removed && voter.is_up())
        .partition(|(id, _)| facts.lagging.contains(id));
    let new_quorum = majority(tally.voters - 1 + promoted);
    if current.len() + promoted < new_quorum
        && let Some((_, voter)) = lagging.first()
    {
        let detail = format!("{} is not known to have caught up", voter.name);
        return Some(Hold::ReplicationPending(detail));
    }

    data_hold(policy, removed)
}

/// Holds back a change that counts on the holder of the maintenance turn, whose host may stop at any moment. A change
/// counts on the holder if it gives the holder a vote or, while the holder is a running voter, if it adds a voter that
/// has yet to start or removes another running voter without promoting a learner in the same change.
fn turn_hold(policy: &PolicyEvaluator<'_>, change: &Change) -> Option<Hold> {
    let observation = policy.observation;
    let holder = policy.facts.turn?;
    let holders_member = observation.member_of(holder);
    let is_holder = |id| holders_member.is_some_and(|(holders_id, _)| holders_id == id);
    let is_holder_in_quorum =
        holders_member.is_some_and(|(_, member)| member.is_voter && member.is_up());

    let counts_on_holder = match change {
        Change::AdmitLearner(_) | Change::UpdateAddress { .. } => false,
        Change::AdmitVoter(joiner) => is_holder_in_quorum || joiner.node == holder,
        Change::Promote(learner) | Change::RemoveAndPromote { learner, .. } => {
            is_holder(&learner.id)
        }
        Change::Remove(removed, _) => {
            let removes_running_voter = observation
                .voters()
                .any(|(id, voter)| *id == removed.id && voter.is_up());
            is_holder_in_quorum && removes_running_voter && !is_holder(&removed.id)
        }
    };
    if !counts_on_holder {
        return None;
    }

    let name = observation.agents.get(&holder)?.name.clone();
    Some(Hold::MaintenanceTurn(name))
}

/// Returns true if `candidate` would replace a member during its maintenance turn, although it may yet come back.
pub(super) fn interrupts_turn(policy: &PolicyEvaluator<'_>, candidate: &Candidate) -> bool {
    let Some((removed, cause)) = &candidate.removes else {
        return false;
    };

    let member = &policy.observation.list.members[&removed.id];
    let cannot_return = matches!(
        cause,
        RepairCause::DataLost | RepairCause::InstanceTerminated
    );
    policy.facts.is_in_maintenance(member) && !cannot_return
}

/// Returns why the member `id` must stay for the sake of its data: its copy may be the right one among differing
/// copies, or the only current one, or too few other replicas are current. Returns `None` if its removal risks no data,
/// or if the operator accepts the loss. A pinned placement has its own rules.
pub(super) fn data_hold(policy: &PolicyEvaluator<'_>, id: &ServerId) -> Option<Hold> {
    let facts = policy.facts;
    if facts.placement.is_pinned {
        return pinned::member_hold(policy, id);
    }
    if facts.accepts_data_loss {
        return None;
    }
    if facts.safeguards.disputed.contains(id) {
        return Some(Hold::DataDiffers);
    }

    // `blocking` names the data that needs this member. Without any, there is no hold.
    let data = facts
        .placement
        .blocking(id, |holder| holder_state(policy, holder))?;
    let member = named_member(id, policy.observation.list.members.get(id)?);
    let state = holder_state(policy, id);
    // The member's own copy is lost, but its empty successor could help to elect a replica that is behind.
    if state == Holder::Gone {
        return Some(Hold::ReplicasUnavailable { member, data });
    }
    Some(Hold::OnlyCopy {
        member,
        data,
        is_running: state == Holder::Running,
    })
}

/// Returns whether a member's copies of the data are in service, may come back or are lost.
fn holder_state(policy: &PolicyEvaluator<'_>, id: &ServerId) -> Holder {
    let Some(member) = policy.observation.list.members.get(id) else {
        return Holder::Gone;
    };

    if member.is_up() {
        Holder::Running
    } else if emptied_host(policy, member).is_some() {
        Holder::Gone
    } else {
        Holder::Away
    }
}

/// Returns true if moving a vote from the agent `from` to the agent `to` would concentrate the voters on a host, in a
/// zone or in a datacenter. That is so if the vote moves to another of these that already has at least as many voters
/// as the one that it leaves. A level that is unknown for either agent is skipped.
pub(super) fn worsens_spread(
    policy: &PolicyEvaluator<'_>,
    from: Option<NodeId>,
    to: Option<NodeId>,
) -> bool {
    for domains in &policy.facts.failure_domains {
        let domain_of = |node: Option<NodeId>| domains.get(&node?);
        let Some(source) = domain_of(from) else {
            continue;
        };
        let Some(target) = domain_of(to) else {
            continue;
        };

        let voters_in = |domain| {
            let voters = policy.observation.voters();
            voters
                .filter(|(_, voter)| domain_of(voter.node) == Some(domain))
                .count()
        };
        if source != target && voters_in(target) >= voters_in(source) {
            return true;
        }
    }
    false
}

/// Checks that no unreachable voter blocks adding another voter.
pub(super) fn check_growth(policy: &PolicyEvaluator<'_>) -> Result<(), MembershipWaitReason> {
    if !policy.may_grow()
        && let Some((id, voter)) = policy.first_down(None)
    {
        return Err(policy.absence_reason(id, voter));
    }
    Ok(())
}

/// Checks that the cluster keeps its quorum, and remembers its highest ordinal, without the member `id`.
fn check_removal(
    policy: &PolicyEvaluator<'_>,
    id: &ServerId,
    why: Removal,
) -> Result<(), MembershipWaitReason> {
    let member = &policy.observation.list.members[id];
    // Giving up a voter that is running or leaving is a choice, so it needs stricter checks than removing a failed one.
    let is_voluntary = member.is_up() || why == Removal::Leaves;
    if member.is_voter && is_voluntary {
        check_can_spare_voter(policy, id)?;
    }

    let after = if member.is_voter {
        policy.tally.without_voter(member.is_up())
    } else {
        policy.tally
    };
    check_quorum(policy, after)?;
    check_ordinal_persisted(policy, id)
}

/// Checks that the other voters are fit enough to let a running or leaving voter go.
fn check_can_spare_voter(
    policy: &PolicyEvaluator<'_>,
    id: &ServerId,
) -> Result<(), MembershipWaitReason> {
    if policy.tally.voters <= 1 {
        return Err(MembershipWaitReason::LastVoter);
    }

    // A voter that was added but has yet to start already counts for the quorum, so no other voter goes until it runs.
    if let Some((starting_id, starting)) = policy.first_not_started()
        && starting_id != id
    {
        return Err(policy.not_started_reason(starting_id, starting));
    }

    // While another voter is down, the removal is allowed only from an even number of voters, where it also makes the
    // quorum smaller. From an odd number, the same quorum would have to come from fewer voters.
    if let Some((down_id, down)) = policy.first_down(Some(id))
        && !policy.tally.is_even()
    {
        let voter = named_member(down_id, down);
        return Err(MembershipWaitReason::VoterDown { voter });
    }
    Ok(())
}

/// Checks that the cluster would have a quorum with the voters in `tally`.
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
    match &observation.numbers {
        Some(numbers) => numbers.may_remove(&observation.list, removed),
        None => Ok(()),
    }
}
