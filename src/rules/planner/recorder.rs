//! Writes the history: each change before it is made, its completion, changes made by others, and the intended size.

#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use chronik_core::{
    bootstrap::ServerId,
    shared_state::history::{ChangeAction, ChangeRecord, History, SizeRecord},
};

use super::{inputs::Inputs, intent};
use crate::admission::{
    Change, ClusterMemberEntry, ClusterObservation, JoiningServer, NamedMember, VoterCount,
    takeover,
};

/// Time for which a member list must stay the same before unexplained differences are recorded. Some servers rebuild
/// their list now and then.
const SETTLE_TIME: Duration = Duration::from_secs(4);
/// Time for which repeated attempts at a change share one record.
const RETRY_WINDOW: Duration = Duration::from_secs(60);

type Members = BTreeMap<ServerId, ClusterMemberEntry>;

/// A change to make now, with what the history says about it.
#[derive(Debug, Clone)]
pub(super) struct Intended {
    pub(super) change: Change,
    /// A repair cause's code, or one of the constants of [`ChangeRecord`].
    pub(super) cause: &'static str,
    /// The name of the agent that received the operator's request, if there was one.
    pub(super) requester: Option<String>,
    /// The name of the incoming server of a replacement. It is written only to the record of a removal.
    pub(super) replacement: Option<String>,
    /// The id of the outgoing voter of a replacement. It is written only to records other than a removal, where it
    /// shows which voter has yet to be removed.
    pub(super) replaces: Option<ServerId>,
}

/// Detects changes of the member list.
#[derive(Debug, Default)]
pub(super) struct ListWatch {
    /// The first list, or else the last one that has stayed the same for [`SETTLE_TIME`].
    settled: Option<Members>,
    /// The most recent list, and the time since which its voters and learners have been the same.
    latest: Option<(Members, Instant)>,
}

impl ListWatch {
    /// Takes this round's member list. Once a list with other voters or learners has stayed the same for
    /// [`SETTLE_TIME`], returns the list that was settled before it. It does so only once for each such change.
    pub(super) fn observe(&mut self, members: &Members, now: Instant) -> Option<Members> {
        let unchanged_since = match &self.latest {
            Some((latest, since)) if have_same_roles(latest, members) => *since,
            _ => {
                self.latest = Some((members.clone(), now));
                now
            }
        };

        // The first list needs no wait, because there is none to compare it with.
        let is_settling = now < unchanged_since + SETTLE_TIME;
        if is_settling && self.settled.is_some() {
            return None;
        }

        let previous = self.settled.replace(members.clone());
        previous.filter(|previous| !have_same_roles(previous, members))
    }
}

/// Adds to a copy of the history during one round.
pub(super) struct Recorder<'a> {
    pub(super) inputs: &'a Inputs<'a>,
    pub(super) observation: &'a ClusterObservation,
    pub(super) history: &'a mut History,
}

impl Recorder<'_> {
    /// Records a change that is about to be made, unless an earlier attempt has. Returns its records.
    pub(super) fn begin(&mut self, intended: &Intended) -> Vec<ChangeRecord> {
        let mut records = self.describe_change(&intended.change);
        let mut attempts = Vec::new();
        for record in &mut records {
            record.cause = intended.cause.to_owned();
            record.requester = intended.requester.clone();
            // Each record names the other side of a replacement: a removal names the incoming server, and any other
            // record the outgoing voter.
            if record.action == ChangeAction::Remove {
                record.replacement = intended.replacement.clone();
            } else {
                record.replaces = intended.replaces.clone().map(String::from);
            }

            // Some removals begin by stopping the server, so only the first attempt knows whether it was running.
            if let Some(earlier) = self.earlier_attempt(record) {
                record.was_running = earlier.was_running;
                attempts.push(earlier.clone());
            }
        }

        // A retry keeps the earlier records only if it repeats that whole change. With another successor it gets its
        // own, because a takeover is recognized by two records from one round.
        let is_one_round = attempts
            .windows(2)
            .all(|pair| pair[0].unix_ms == pair[1].unix_ms);
        if attempts.len() == records.len() && is_one_round {
            return attempts;
        }
        records
            .into_iter()
            .map(|record| self.append(record))
            .collect()
    }

    /// Returns a record for each member that `change` affects. A takeover is recorded as the removal of the member
    /// whose ordinal is reused, followed by the addition. The caller fills in the cause.
    fn describe_change(&self, change: &Change) -> Vec<ChangeRecord> {
        let of_member = |action, member: &NamedMember| {
            self.describe(
                action,
                &member.id,
                &self.observation.list.members[&member.id],
            )
        };
        let of_joiner = |action, joiner: &JoiningServer| ChangeRecord {
            node: Some(joiner.node),
            ..self.new_record(action, &joiner.name)
        };

        match change {
            Change::AdmitLearner(joiner) => vec![of_joiner(ChangeAction::AddLearner, joiner)],
            Change::AdmitVoter(joiner) => {
                let added = of_joiner(ChangeAction::AddVoter, joiner);
                match takeover(change, self.observation) {
                    Some((id, displaced, _)) => {
                        vec![self.describe(ChangeAction::Remove, id, displaced), added]
                    }
                    None => vec![added],
                }
            }
            Change::Promote(learner) => vec![of_member(ChangeAction::Promote, learner)],
            Change::Remove(member, _) => vec![of_member(ChangeAction::Remove, member)],
            Change::RemoveAndPromote { voter, learner } => vec![
                of_member(ChangeAction::Remove, voter),
                of_member(ChangeAction::Promote, learner),
            ],
            Change::UpdateAddress { member, .. } => {
                vec![of_member(ChangeAction::UpdateAddress, member)]
            }
        }
    }

    /// Returns the record of a recent, incomplete attempt at the same change for the same cause.
    fn earlier_attempt(&self, record: &ChangeRecord) -> Option<&ChangeRecord> {
        let mut changes = self.history.changes.iter();
        let earlier = changes.rfind(|earlier| is_same_change(earlier, record))?;

        let is_recent = intent::age(earlier, self.inputs) < RETRY_WINDOW;
        let is_retry = !earlier.is_done && earlier.cause == record.cause && is_recent;
        is_retry.then_some(earlier)
    }

    /// Completes the recent records of changes that took effect without a reply from the server, and returns them.
    pub(super) fn confirm(&mut self) -> Vec<ChangeRecord> {
        let mut confirmed = Vec::new();
        for position in 0..self.history.changes.len() {
            let record = &self.history.changes[position];
            let later = &self.history.changes[position + 1..];

            // Of several attempts at one change, only the last is completed.
            let is_open =
                !record.is_done && !later.iter().any(|later| is_same_change(later, record));
            if is_open && intent::is_recent(record, self.inputs) && self.has_taken_effect(record) {
                let record = &mut self.history.changes[position];
                record.is_done = true;
                confirmed.push(record.clone());
            }
        }
        confirmed
    }

    /// Records the removals, additions and promotions since the member list `before` that no agent has recorded.
    pub(super) fn record_external(&mut self, before: &Members) {
        let members = &self.observation.list.members;

        for (id, member) in before {
            // A server that joins by itself is listed under a provisional id until it starts, so the disappearance of a
            // member that has never run is not recorded as a removal.
            let has_never_run = member.has_run == Some(false);
            if !members.contains_key(id) && !has_never_run {
                self.record_unless_known(ChangeAction::Remove, id, member);
            }
        }

        for (id, member) in members {
            let action = match before.get(id) {
                None if member.is_voter => ChangeAction::AddVoter,
                None => ChangeAction::AddLearner,
                Some(old) if member.is_voter && !old.is_voter => ChangeAction::Promote,
                Some(_) => continue,
            };
            self.record_unless_known(action, id, member);
        }
    }

    /// Records a change as made from outside the agents, unless a recent record explains it.
    fn record_unless_known(
        &mut self,
        action: ChangeAction,
        id: &ServerId,
        member: &ClusterMemberEntry,
    ) {
        let record = ChangeRecord {
            is_done: true,
            ..self.describe(action, id, member)
        };

        // A new voter may have been added and promoted between two settled lists. A server that promotes itself is
        // recorded as added as a voter, whichever of its steps the list shows.
        let may_be_promotion = action == ChangeAction::AddVoter;
        let may_be_admission =
            self.inputs.server.abilities.promotes_itself() && action != ChangeAction::Remove;
        let is_known = self.has_recent(action, &record)
            || (may_be_promotion && self.has_recent(ChangeAction::Promote, &record))
            || (may_be_admission && self.has_recent(ChangeAction::AddVoter, &record));

        if !is_known {
            self.append(record);
        }
    }

    /// Returns true if the history has a recent, completed `action` on the member that `subject` is about.
    fn has_recent(&self, action: ChangeAction, subject: &ChangeRecord) -> bool {
        self.history
            .done()
            .filter(|record| intent::is_recent(record, self.inputs))
            .any(|record| record.action == action && is_same_member(record, subject))
    }

    /// Records the intended number of voters, if it has changed or an operator has just resized the cluster.
    ///
    /// With `--voters`, the number is at least that value. Only `voters add` raises it further, and it falls back as
    /// the extra voters go. Without `--voters`, it starts from `--bootstrap-expect` and follows the cluster's growth, and
    /// only a deliberate removal lowers it.
    pub(super) fn record_size(&mut self) {
        let limit = self.inputs.desired.voters.map(VoterCount::get);
        let present = self.observation.voters().count();

        // A size that was recorded under another `--voters` no longer applies.
        let recorded = self.history.size.filter(|size| size.limit == limit);
        let is_resized = recorded.is_some_and(|size| self.was_resized_deliberately(size));
        let wanted = if is_resized {
            present
        } else if self.history.size.is_none() {
            // A recovery begins a new history with one voter, which must not become the intended size.
            let me = self.inputs.agents.members.get(&self.inputs.me);
            me.and_then(|me| me.expect)
                .map_or(0, |expect| expect.get().into())
        } else {
            recorded.map_or(0, |size| size.voters)
        };
        let voters = match limit {
            Some(limit) => wanted.min(present).max(limit),
            None => wanted.max(present),
        };

        let has_changed = recorded.is_none_or(|size| size.voters != voters);
        // A resize is recorded even if the number is the same, so that the new sequence marks it as handled.
        if is_resized || has_changed {
            self.history.size = Some(SizeRecord {
                sequence: self.history.next_sequence(),
                voters,
                limit,
            });
        }
    }

    /// Returns true if the last completed change, ignoring added learners, came after `size` was recorded and was meant
    /// to change the number of voters. A step of a replacement is not, and neither is a takeover.
    fn was_resized_deliberately(&self, size: SizeRecord) -> bool {
        let mut done = self.history.done();
        let Some(last) = done.rfind(|record| record.action != ChangeAction::AddLearner) else {
            return false;
        };

        let is_new = last.sequence > size.sequence && self.has_taken_effect(last);
        let is_replacement = last.replaces.is_some() || last.replacement.is_some();
        let is_takeover = self.removal_in_takeover(last).is_some();
        if !is_new || is_replacement || is_takeover {
            return false;
        }

        let is_removal = last.action == ChangeAction::Remove;

        // With `--voters`, only a requested addition resizes the cluster. Without, only a deliberate removal does.
        let has_voters_option = size.limit.is_some();
        if has_voters_option {
            !is_removal && last.cause == ChangeRecord::REQUESTED
        } else {
            is_removal && (last.is_requested() || last.cause == ChangeRecord::EXTERNAL)
        }
    }

    /// Returns true if the member list shows the result of the recorded change.
    fn has_taken_effect(&self, record: &ChangeRecord) -> bool {
        // An agent that takes over its own ordinal is listed beforehand, so the list shows nothing unless its member
        // has been removed in between.
        let was_listed_all_along = self
            .removal_in_takeover(record)
            .is_some_and(|removal| removal.node == record.node && !removal.is_done);
        if was_listed_all_along {
            return false;
        }

        let observation = self.observation;
        let member =
            intent::server_id(&record.member).and_then(|id| observation.list.members.get(&id));

        // A server that is being added has no id yet, so an addition is recognized by its agent.
        // An address update is complete once the member is listed at the address that its agent announces.
        match record.action {
            ChangeAction::AddLearner | ChangeAction::AddVoter => record
                .node
                .is_some_and(|node| observation.member_of(node).is_some()),
            ChangeAction::Promote => member.is_some_and(|member| member.is_voter),
            ChangeAction::Remove => member.is_none(),
            ChangeAction::UpdateAddress => member.is_some_and(|member| {
                let agent = observation.agent_of(member);
                agent.is_some_and(|agent| agent.address == member.address)
            }),
        }
    }

    /// Returns the record of the displaced member's removal, if `addition` is the second record of a takeover. No other
    /// change records a removal and a new voter in the same round.
    fn removal_in_takeover(&self, addition: &ChangeRecord) -> Option<&ChangeRecord> {
        if addition.action != ChangeAction::AddVoter {
            return None;
        }

        self.history.changes.iter().rfind(|record| {
            let is_same_round =
                record.author == addition.author && record.unix_ms == addition.unix_ms;
            let is_replaced = record.action == ChangeAction::Remove && record.replacement.is_some();
            is_same_round && is_replaced && record.cause == addition.cause
        })
    }

    fn append(&mut self, record: ChangeRecord) -> ChangeRecord {
        let record = ChangeRecord {
            sequence: self.history.next_sequence(),
            ..record
        };
        self.history.changes.push(record.clone());
        record
    }

    fn describe(
        &self,
        action: ChangeAction,
        id: &ServerId,
        member: &ClusterMemberEntry,
    ) -> ChangeRecord {
        ChangeRecord {
            node: member.node,
            member: Some(id.to_string()),
            was_running: member.is_up(),
            ..self.new_record(action, &member.name)
        }
    }

    /// Returns a record with only the action and the name. Its cause is external until the caller sets another.
    fn new_record(&self, action: ChangeAction, name: &str) -> ChangeRecord {
        ChangeRecord {
            sequence: 0,
            author: self.inputs.me,
            unix_ms: self.inputs.unix_ms,
            action,
            name: name.to_owned(),
            node: None,
            member: None,
            cause: ChangeRecord::EXTERNAL.to_owned(),
            requester: None,
            replacement: None,
            replaces: None,
            was_running: false,
            is_done: false,
        }
    }
}

fn is_same_change(one: &ChangeRecord, other: &ChangeRecord) -> bool {
    one.action == other.action && is_same_member(one, other)
}

/// Compares two records by their members' ids or, if one lacks that id, by their agents.
fn is_same_member(one: &ChangeRecord, other: &ChangeRecord) -> bool {
    match (&one.member, &other.member) {
        (Some(one_id), Some(other_id)) => one_id == other_id,
        _ => one.node == other.node,
    }
}

/// Returns true if two lists have the same voters and the same learners.
fn have_same_roles(one: &Members, other: &Members) -> bool {
    let one_roles = one.iter().map(|(id, member)| (id, member.is_voter));
    let other_roles = other.iter().map(|(id, member)| (id, member.is_voter));
    one_roles.eq(other_roles)
}
