//! Reads from the history what earlier changes were meant to achieve, so that any agent can continue them.

use std::{collections::BTreeMap, time::Duration};

use super::inputs::Inputs;
use crate::{
    admission::{Handover, RepairCause, VoterCount},
    bootstrap::ServerId,
    node::NodeId,
    shared_state::history::{ChangeAction, ChangeRecord},
};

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
    let mut failures = BTreeMap::new();
    for (node, record) in inputs
        .shared
        .history
        .done()
        .filter_map(|it| Some((it.node?, it)))
    {
        if record.cause == RepairCause::NotReady.code() {
            let count = failures.get(&node).map_or(1_u32, |(count, _)| count + 1);
            failures.insert(node, (count, age(record, inputs)));
        } else if matches!(record.action, ChangeAction::Promote | ChangeAction::Remove) {
            failures.remove(&node);
        }
    }
    let recent = failures.into_iter().filter(|(_, (_, age))| *age < RECENT);
    let backs_off =
        |count: u32, age| count > 1 && age < FIRST_BACKOFF * 2_u32.saturating_pow(count - 2);
    recent
        .map(|(node, (count, age))| {
            (
                node,
                FailedJoins {
                    count,
                    backs_off: backs_off(count, age),
                },
            )
        })
        .collect()
}

/// Returns how long a learner may show no progress. That quadruples whenever it has not been enough, so that two hosts whose
/// progress is invisible do not displace each other forever.
pub(super) fn catch_up_timeout(node: Option<NodeId>, inputs: &Inputs<'_>) -> Duration {
    let (mut timeout, mut added_ms) = (CATCH_UP_TIMEOUT, u64::MAX);
    for record in inputs
        .shared
        .history
        .done()
        .filter(|it| node.is_some() && it.node == node)
    {
        let lasted = Duration::from_millis(record.unix_ms.saturating_sub(added_ms));
        match record.action {
            ChangeAction::AddLearner | ChangeAction::AddVoter => added_ms = record.unix_ms,
            ChangeAction::Promote => (timeout, added_ms) = (CATCH_UP_TIMEOUT, u64::MAX),
            // The two records may come from different clocks.
            ChangeAction::Remove
                if record.cause == RepairCause::NotReady.code() && lasted > timeout / 2 =>
            {
                timeout = timeout.saturating_mul(4);
            }
            ChangeAction::Remove | ChangeAction::UpdateAddress => {}
        }
    }
    timeout
}

/// Returns the move between zones that the last promotion began, if it did.
pub(super) fn handover(inputs: &Inputs<'_>) -> Option<Handover> {
    let last = inputs
        .shared
        .history
        .done()
        .rfind(|record| record.action == ChangeAction::Promote)?;
    let handover = Handover {
        voter: server_id(&last.replaces)?,
        learner: server_id(&last.member)?,
    };
    (last.cause == RepairCause::ZoneImbalance.code()).then_some(handover)
}

/// Returns each voter whose requested replacement has begun, with the latest record of that.
pub(super) fn unfinished<'a>(
    inputs: &'a Inputs<'_>,
) -> impl Iterator<Item = (ServerId, &'a ChangeRecord)> {
    let is_removed = |begun: &ChangeRecord| {
        let mut later = recent(inputs)
            .filter(|it| it.sequence > begun.sequence && it.action == ChangeAction::Remove);
        later.any(|it| it.member == begun.replaces || it.node == begun.node)
    };
    let begun = recent(inputs).filter(move |record| record.is_requested() && !is_removed(record));
    begun
        .filter_map(|it| Some((server_id(&it.replaces)?, it)))
        .filter(|(id, _)| inputs.server.members.contains_key(id))
}

/// Returns the requested removal of a former leader that has got only as far as moving the leadership.
pub(super) fn leader_removal<'a>(inputs: &'a Inputs<'_>) -> Option<(ServerId, &'a ChangeRecord)> {
    let last = inputs.shared.history.changes.last()?;
    let is_own = last.action == ChangeAction::Remove
        && last.node == Some(last.author)
        && last.author != inputs.me;
    let is_open = !last.is_done
        && last.is_requested()
        && (RESUME_DELAY..6 * RESUME_DELAY).contains(&age(last, inputs));
    Some((server_id(&last.member).filter(|_| is_own && is_open)?, last))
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
    let target = inputs
        .desired
        .voters?
        .get()
        .max(recorded_size(inputs).unwrap_or(0));
    (inputs
        .server
        .members
        .values()
        .filter(|member| member.is_voter)
        .count()
        > target)
        .then_some(target)
}

pub(super) fn server_id(recorded: &Option<String>) -> Option<ServerId> {
    recorded.clone()?.try_into().ok()
}
