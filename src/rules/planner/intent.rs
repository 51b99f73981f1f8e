//! Reads from the history what earlier changes were meant to achieve, so that any agent can continue them.

use std::{collections::BTreeMap, time::Duration};

use chronik_core::{
    bootstrap::ServerId,
    node::NodeId,
    shared_state::{
        RepairCause,
        history::{ChangeAction, ChangeRecord},
    },
};

use super::inputs::Inputs;
use crate::admission::{Handover, VoterCount};

/// Time for which a record affects decisions. It covers an operator who follows an alert.
const RECENT: Duration = Duration::from_secs(600);
/// Time without a request after which the planner finishes a requested replacement by itself.
pub(super) const RESUME_DELAY: Duration = Duration::from_secs(10);
/// The wait before a server is added a third time. It doubles with each further failure.
const FIRST_BACKOFF: Duration = Duration::from_secs(60);
/// Time without visible progress after which a learner gives way to a waiting server.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(600);

/// A server's attempts to join since it last became a voter.
#[derive(Debug, Clone, Copy)]
pub(super) struct FailedJoins {
    pub(super) count: u32,
    /// True if it is too soon for the next attempt.
    pub(super) backs_off: bool,
}

/// Returns true if the record still affects decisions. A wrong clock makes it look old, which is the safe side.
pub(super) fn is_recent(record: &ChangeRecord, inputs: &Inputs<'_>) -> bool {
    age(record, inputs) < RECENT
}

pub(super) fn age(record: &ChangeRecord, inputs: &Inputs<'_>) -> Duration {
    Duration::from_millis(inputs.unix_ms.abs_diff(record.unix_ms))
}

/// Returns the recent completed changes, newest first.
pub(super) fn recent<'a>(inputs: &'a Inputs<'_>) -> impl Iterator<Item = &'a ChangeRecord> {
    inputs
        .shared
        .history
        .done()
        .rev()
        .filter(|record| is_recent(record, inputs))
}

/// Returns the servers that were recently removed because they did not start or catch up.
pub(super) fn failed_joins(inputs: &Inputs<'_>) -> BTreeMap<NodeId, FailedJoins> {
    // Count each server's failures, and keep the age of the last. A promotion or any other removal resets the count.
    let mut failures = BTreeMap::<NodeId, (u32, Duration)>::new();
    for record in inputs.shared.history.done() {
        let Some(node) = record.node else {
            continue;
        };
        // `NotReady` is the cause of the removal of a new member that did not start or catch up.
        if record.cause == RepairCause::NotReady.code() {
            let earlier = failures.get(&node).map_or(0, |(count, _)| *count);
            failures.insert(node, (earlier + 1, age(record, inputs)));
        } else if matches!(record.action, ChangeAction::Promote | ChangeAction::Remove) {
            failures.remove(&node);
        }
    }

    let mut recent = BTreeMap::new();
    for (node, (count, age)) in failures {
        if age < RECENT {
            // The first failure is retried at once. The wait starts with the second, and doubles with each further one.
            let backs_off = count > 1 && age < FIRST_BACKOFF * 2_u32.saturating_pow(count - 2);
            recent.insert(node, FailedJoins { count, backs_off });
        }
    }
    recent
}

/// Returns how long the learner of the agent `node` may show no progress. The timeout quadruples each time that this
/// learner was removed for exceeding it, so that two hosts whose progress is invisible do not displace each other
/// forever. A promotion resets it.
pub(super) fn catch_up_timeout(node: Option<NodeId>, inputs: &Inputs<'_>) -> Duration {
    let Some(node) = node else {
        return CATCH_UP_TIMEOUT;
    };

    let mut timeout = CATCH_UP_TIMEOUT;
    let mut added_ms = None;
    let history = &inputs.shared.history;
    for record in history.done().filter(|record| record.node == Some(node)) {
        match record.action {
            ChangeAction::AddLearner | ChangeAction::AddVoter => added_ms = Some(record.unix_ms),
            ChangeAction::Promote => {
                timeout = CATCH_UP_TIMEOUT;
                added_ms = None;
            }
            ChangeAction::Remove => {
                // Half the timeout counts as all of it, because the two records may come from different clocks.
                let lasted_ms =
                    added_ms.map_or(0, |added_ms| record.unix_ms.saturating_sub(added_ms));
                let has_timed_out = Duration::from_millis(lasted_ms) > timeout / 2;
                if record.cause == RepairCause::NotReady.code() && has_timed_out {
                    timeout = timeout.saturating_mul(4);
                }
            }
            ChangeAction::UpdateAddress => {}
        }
    }
    timeout
}

/// Returns the move between zones that the last promotion began, if it did.
pub(super) fn handover(inputs: &Inputs<'_>) -> Option<Handover> {
    let mut done = inputs.shared.history.done();
    let promotion = done.rfind(|record| record.action == ChangeAction::Promote)?;
    if promotion.cause != RepairCause::ZoneImbalance.code() {
        return None;
    }

    Some(Handover {
        voter: server_id(&promotion.replaces)?,
        learner: server_id(&promotion.member)?,
    })
}

/// Returns the recent records of requested replacements that have begun and not ended, newest first, each with the
/// outgoing voter. A voter appears once for each such record.
pub(super) fn unfinished<'a>(
    inputs: &'a Inputs<'_>,
) -> impl Iterator<Item = (ServerId, &'a ChangeRecord)> {
    recent(inputs)
        .filter(move |record| record.is_requested() && !has_replacement_ended(record, inputs))
        .filter_map(|record| Some((server_id(&record.replaces)?, record)))
        .filter(|(voter, _)| inputs.server.members.contains_key(voter))
}

/// Returns true if the voter that `begun` was to replace, or its successor, has been removed since.
fn has_replacement_ended(begun: &ChangeRecord, inputs: &Inputs<'_>) -> bool {
    recent(inputs)
        .filter(|later| later.sequence > begun.sequence && later.action == ChangeAction::Remove)
        .any(|removal| removal.member == begun.replaces || removal.node == begun.node)
}

/// Returns the former leader and the record of its requested removal, if that removal has got only as far as moving the
/// leadership. The record must be the last in the history, and between one and six times [`RESUME_DELAY`] old.
pub(super) fn leader_removal<'a>(inputs: &'a Inputs<'_>) -> Option<(ServerId, &'a ChangeRecord)> {
    let last = inputs.shared.history.changes.last()?;

    // Such a record was written by another agent, about the removal of its own server.
    let removes_author = last.action == ChangeAction::Remove && last.node == Some(last.author);
    if !removes_author || last.author == inputs.me {
        return None;
    }

    let is_open_request = !last.is_done && last.is_requested();
    let resume_window = RESUME_DELAY..6 * RESUME_DELAY;
    if !is_open_request || !resume_window.contains(&age(last, inputs)) {
        return None;
    }

    Some((server_id(&last.member)?, last))
}

/// Returns the recorded number of voters, unless `--voters` has changed since.
pub(super) fn recorded_size(inputs: &Inputs<'_>) -> Option<usize> {
    let limit = inputs.desired.voters.map(VoterCount::get);
    inputs
        .shared
        .history
        .size
        .filter(|size| size.limit == limit)
        .map(|size| size.voters)
}

/// Returns the number of voters that this agent asks the cluster to shrink to, if it has more.
pub(super) fn shrink_target(inputs: &Inputs<'_>) -> Option<usize> {
    // `voters add` may have raised the intended size above `--voters`.
    let limit = inputs.desired.voters?.get();
    let target = limit.max(recorded_size(inputs).unwrap_or(0));

    let members = inputs.server.members.values();
    let voters = members.filter(|member| member.is_voter).count();
    (voters > target).then_some(target)
}

pub(super) fn server_id(recorded: &Option<String>) -> Option<ServerId> {
    recorded.clone()?.try_into().ok()
}
