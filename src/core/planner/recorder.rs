//! Writes the history: each change before it is made, its completion, changes made by others, and the intended size.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use super::{inputs::Inputs, intent};
use crate::{
    admission::{
        Change, ClusterMemberEntry, ClusterObservation, NamedMember, VoterCount, takeover,
    },
    bootstrap::ServerId,
    shared_state::history::{ChangeAction, ChangeRecord, History, SizeRecord},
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
    pub(super) cause: &'static str,
    pub(super) requester: Option<String>,
    pub(super) replacement: Option<String>,
    pub(super) replaces: Option<ServerId>,
}

/// Detects changes of the member list.
#[derive(Debug, Default)]
pub(super) struct ListWatch {
    settled: Option<Members>,
    latest: Option<(Members, Instant)>,
}

impl ListWatch {
    /// Returns the previous member list, once another has settled.
    pub(super) fn observe(&mut self, members: &Members, now: Instant) -> Option<Members> {
        let is_same = |other: &Members| {
            other
                .iter()
                .map(|(id, it)| (id, it.is_voter))
                .eq(members.iter().map(|(id, it)| (id, it.is_voter)))
        };
        self.latest.take_if(|(latest, _)| !is_same(latest));
        let (_, since) = self.latest.get_or_insert_with(|| (members.clone(), now));
        if now < *since + SETTLE_TIME && self.settled.is_some() {
            return None;
        }
        self.settled
            .replace(members.clone())
            .filter(|before| !is_same(before))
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
        let of = |action, it: &NamedMember| {
            self.describe(action, &it.id, &self.observation.list.members[&it.id])
        };
        let records = match &intended.change {
            Change::AdmitLearner(it) => {
                vec![ChangeRecord {
                    node: Some(it.node),
                    ..self.blank(ChangeAction::AddLearner, &it.name)
                }]
            }
            Change::AdmitVoter(it) => {
                let removed = takeover(&intended.change, self.observation)
                    .map(|(id, member, _)| self.describe(ChangeAction::Remove, id, member));
                let added = ChangeRecord {
                    node: Some(it.node),
                    ..self.blank(ChangeAction::AddVoter, &it.name)
                };
                removed.into_iter().chain([added]).collect()
            }
            Change::Promote(learner) => vec![of(ChangeAction::Promote, learner)],
            Change::Remove(member, _) => vec![of(ChangeAction::Remove, member)],
            Change::RemoveAndPromote { voter, learner } => {
                vec![
                    of(ChangeAction::Remove, voter),
                    of(ChangeAction::Promote, learner),
                ]
            }
            Change::UpdateAddress { member, .. } => vec![of(ChangeAction::UpdateAddress, member)],
        };
        let record = |record: ChangeRecord| {
            let is_removal = record.action == ChangeAction::Remove;
            let record = ChangeRecord {
                cause: intended.cause.to_owned(),
                requester: intended.requester.clone(),
                replacement: intended.replacement.clone().filter(|_| is_removal),
                replaces: intended
                    .replaces
                    .clone()
                    .filter(|_| !is_removal)
                    .map(String::from),
                ..record
            };
            // Some removals begin by stopping the server, so the first attempt says whether it was running.
            let earlier = self
                .history
                .changes
                .iter()
                .rfind(|it| is_same_change(it, &record));
            let earlier = earlier.filter(|it| {
                !it.is_done
                    && it.cause == record.cause
                    && intent::age(it, self.inputs) < RETRY_WINDOW
            });
            earlier.cloned().unwrap_or_else(|| self.append(record))
        };
        records.into_iter().map(record).collect()
    }

    /// Completes the records of changes that took effect without a reply from the server, and returns them.
    pub(super) fn confirm(&mut self) -> Vec<ChangeRecord> {
        let mut confirmed = Vec::new();
        for at in 0..self.history.changes.len() {
            let (record, later) = (&self.history.changes[at], &self.history.changes[at + 1..]);
            let is_open = !record.is_done && !later.iter().any(|it| is_same_change(it, record));
            if is_open && intent::is_recent(record, self.inputs) && self.has_taken_effect(record) {
                self.history.changes[at].is_done = true;
                confirmed.push(self.history.changes[at].clone());
            }
        }
        confirmed
    }

    /// Records the differences from the member list `before` that no agent has recorded.
    pub(super) fn record_external(&mut self, before: &Members) {
        let members = &self.observation.list.members;
        // A server that joins by itself is listed under a provisional id until it starts.
        let removed = before
            .iter()
            .filter(|(id, it)| !members.contains_key(id) && it.has_run != Some(false));
        let added = members.iter().filter_map(|(id, it)| {
            match (before.get(id).map(|it| it.is_voter), it.is_voter) {
                (None, false) => Some((ChangeAction::AddLearner, id, it)),
                (None, true) => Some((ChangeAction::AddVoter, id, it)),
                (Some(false), true) => Some((ChangeAction::Promote, id, it)),
                (Some(_), _) => None,
            }
        });
        for (action, id, member) in removed
            .map(|(id, it)| (ChangeAction::Remove, id, it))
            .chain(added)
        {
            let record = ChangeRecord {
                is_done: true,
                ..self.describe(action, id, member)
            };
            let as_promotion = ChangeRecord {
                action: ChangeAction::Promote,
                ..record.clone()
            };
            let as_admission = ChangeRecord {
                action: ChangeAction::AddVoter,
                ..record.clone()
            };
            let is_joining =
                self.inputs.server.abilities.promotes_itself() && action != ChangeAction::Remove;
            let explains = |it: &ChangeRecord| {
                is_same_change(it, &record)
                    || action == ChangeAction::AddVoter && is_same_change(it, &as_promotion)
                    || is_joining && is_same_change(it, &as_admission)
            };
            if !self
                .history
                .done()
                .any(|it| intent::is_recent(it, self.inputs) && explains(it))
            {
                self.append(record);
            }
        }
    }

    /// Records the intended number of voters. With `--voters`, only `voters add` raises it. Without, it follows the
    /// cluster's growth, and only a deliberate removal lowers it.
    pub(super) fn record_size(&mut self) {
        let (limit, count) = (
            self.inputs.desired.voters.map(VoterCount::get),
            self.observation.voters().count(),
        );
        let before = self.history.size;
        let recorded = before.filter(|size| size.limit == limit);
        let is_new = |it: &&ChangeRecord| {
            recorded.is_some_and(|size| it.sequence > size.sequence) && self.has_taken_effect(it)
        };
        let last = self
            .history
            .done()
            .rfind(|it| it.action != ChangeAction::AddLearner)
            .filter(is_new);
        let deliberate = last
            .filter(|it| it.replaces.is_none() && it.replacement.is_none())
            .is_some_and(|it| match limit {
                Some(_) => it.action != ChangeAction::Remove && it.cause == ChangeRecord::REQUESTED,
                None => {
                    it.action == ChangeAction::Remove
                        && (it.is_requested() || it.cause == ChangeRecord::EXTERNAL)
                }
            });
        let wanted = if deliberate {
            count
        } else {
            recorded.map_or(0, |size| size.voters)
        };
        let voters = limit.map_or(wanted.max(count), |limit| wanted.min(count).max(limit));
        if deliberate || recorded.is_none_or(|size| size.voters != voters) {
            self.history.size = Some(SizeRecord {
                sequence: self.history.next_sequence(),
                voters,
                limit,
            });
        }
    }

    fn has_taken_effect(&self, record: &ChangeRecord) -> bool {
        let member =
            intent::server_id(&record.member).and_then(|id| self.observation.list.members.get(&id));
        match record.action {
            ChangeAction::AddLearner | ChangeAction::AddVoter => record
                .node
                .is_some_and(|node| self.observation.member_of(node).is_some()),
            ChangeAction::Promote => member.is_some_and(|member| member.is_voter),
            ChangeAction::Remove => member.is_none(),
            ChangeAction::UpdateAddress => member.is_some_and(|it| {
                self.observation
                    .agent_of(it)
                    .is_some_and(|agent| agent.address == it.address)
            }),
        }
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
            ..self.blank(action, &member.name)
        }
    }

    fn blank(&self, action: ChangeAction, name: &str) -> ChangeRecord {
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
    let members = one.member.as_ref().zip(other.member.as_ref());
    one.action == other.action
        && members.map_or(one.node == other.node, |(one, other)| one == other)
}
