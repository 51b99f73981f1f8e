//! The replicated record of recent membership changes and of the size that the cluster should have.
//!
//! A change is recorded, with its cause and requester, before it is made. Any agent can therefore finish it, and a
//! removed server knows whether it may return. Copies merge without coordination.

use minicbor::{Decode, Encode};
use serde::{Deserialize, Serialize};

use super::repair_cause::RepairCause;
use crate::{bootstrap::ClusterId, node::NodeId};

/// Completed changes that are kept: enough for the replacement of seven voters, at four changes each.
const MAX_DONE: usize = 32;
/// Changes that are kept although they are not known to have been made.
const MAX_PENDING: usize = 4;

/// The recent membership changes of one cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cbor(map)]
pub struct History {
    /// The cluster, once it is known.
    #[n(0)]
    pub cluster_id: Option<ClusterId>,
    /// The changes, oldest first.
    #[n(1)]
    pub changes: Vec<ChangeRecord>,
    /// The latest intended size.
    #[n(2)]
    pub size: Option<SizeRecord>,
}

/// One membership change.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cbor(map)]
pub struct ChangeRecord {
    /// A logical clock. With `author`, it identifies the record.
    #[n(0)]
    pub sequence: u64,
    /// The agent that made or noticed the change.
    #[n(1)]
    pub author: NodeId,
    /// The author's wall clock.
    #[n(2)]
    pub unix_ms: u64,
    /// What happens to the member.
    #[n(3)]
    pub action: ChangeAction,
    /// The member's display name.
    #[n(4)]
    pub name: String,
    /// The member's agent, if one is known.
    #[n(5)]
    pub node: Option<NodeId>,
    /// The member's server id. A server that is being added has none yet.
    #[n(6)]
    pub member: Option<String>,
    /// A [repair cause](RepairCause::code), or one of this type's constants.
    #[n(7)]
    pub cause: String,
    /// The name of the agent at which an operator requested the change.
    #[n(8)]
    pub requester: Option<String>,
    /// The name of the server that is expected to take a removed member's place.
    #[n(9)]
    pub replacement: Option<String>,
    /// The server id of the voter that is removed once this member can take its place.
    #[n(10)]
    pub replaces: Option<String>,
    /// True if the member's server was running.
    #[n(11)]
    pub was_running: bool,
    /// True once the server has made the change.
    #[n(12)]
    pub is_done: bool,
}

/// What a membership change does to a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cbor(index_only)]
#[serde(rename_all = "snake_case")]
pub enum ChangeAction {
    /// The server is added as a learner.
    #[n(0)]
    AddLearner,
    /// The server is added as a voter.
    #[n(1)]
    AddVoter,
    /// The learner becomes a voter.
    #[n(2)]
    Promote,
    /// The member is removed.
    #[n(3)]
    Remove,
    /// The member gets a new peer address.
    #[n(4)]
    UpdateAddress,
}

/// The number of voters that the cluster is meant to have. The record with the highest sequence wins.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode, Serialize, Deserialize,
)]
#[cbor(map)]
pub struct SizeRecord {
    /// A logical clock.
    #[n(0)]
    pub sequence: u64,
    /// The number of voters.
    #[n(1)]
    pub voters: usize,
    /// `--voters` at the time. The record does not apply under another value.
    #[n(2)]
    pub limit: Option<usize>,
}

impl ChangeRecord {
    /// The cause of a change that `voters add`, `remove` or `replace` asked for.
    pub const REQUESTED: &str = "requested";
    /// The cause of a change for a voter that leaves permanently.
    pub const LEAVING: &str = "leaving";
    /// The cause of an automatic addition or promotion.
    pub const JOINED: &str = "joined";
    /// The cause of a change that follows a member's new address.
    pub const ADDRESS_CHANGED: &str = "address_changed";
    /// The cause of a change made with the server's own tools, or by an agent that keeps no history.
    pub const EXTERNAL: &str = "external";

    /// Returns the value that identifies this record and orders it among the others.
    pub fn key(&self) -> (u64, NodeId) {
        (self.sequence, self.author)
    }

    /// Returns the cause if this is an automatic removal.
    pub fn repair_cause(&self) -> Option<RepairCause> {
        if self.action != ChangeAction::Remove {
            return None;
        }
        RepairCause::ALL
            .iter()
            .copied()
            .find(|cause| cause.code() == self.cause)
    }

    /// Returns true for the removal of a server that was down, or that a repair has found faulty.
    fn removes_failed_server(&self) -> bool {
        let is_repair = self
            .repair_cause()
            .is_some_and(|cause| !cause.is_layout_change());
        self.action == ChangeAction::Remove && (is_repair || !self.was_running)
    }

    /// Returns true if an operator or a departing host asked for this change.
    pub fn is_requested(&self) -> bool {
        self.cause == Self::REQUESTED || self.cause == Self::LEAVING
    }
}

impl History {
    /// Returns the changes that have been made, oldest first.
    pub fn done(&self) -> impl DoubleEndedIterator<Item = &ChangeRecord> {
        self.changes.iter().filter(|change| change.is_done)
    }

    /// Returns whether `node`'s server is meant to stay out of the cluster, which it is if it was removed on request
    /// while it was running. Returns `None` unless its last recorded change is a removal whose intent an agent has
    /// recorded.
    pub fn keeps_out(&self, node: NodeId) -> Option<bool> {
        // The server can learn of its removal before the record is marked as done.
        let last = self
            .changes
            .iter()
            .rfind(|change| change.node == Some(node))?;
        if last.action != ChangeAction::Remove || last.cause == ChangeRecord::EXTERNAL {
            return None;
        }
        Some(last.is_requested() && last.was_running)
    }

    /// Returns the latest time, in Unix milliseconds, at which a failed server other than `node`'s may have been
    /// removed. A full history may have dropped such a record just before its oldest one.
    pub fn last_failure_except(&self, node: NodeId) -> Option<u64> {
        let last_failure = self
            .done()
            .rfind(|change| change.node != Some(node) && change.removes_failed_server());
        let oldest_if_full = self.done().nth_back(MAX_DONE - 1);
        last_failure.or(oldest_if_full).map(|change| change.unix_ms)
    }

    /// Returns true if no change of this cluster has concerned `node`. A full history may have dropped one.
    pub fn never_changed(&self, node: NodeId) -> bool {
        self.done().count() < MAX_DONE
            && self.changes.iter().all(|change| change.node != Some(node))
    }

    /// Adds what `other` knows, if it is about the same cluster, and then drops the oldest records beyond the limits.
    pub(crate) fn merge(&mut self, other: Self) {
        if other.cluster_id != self.cluster_id || self.cluster_id.is_none() {
            return;
        }
        self.size = [self.size, other.size].into_iter().flatten().max();

        // Of two copies of a record, the completed one sorts first, and so is the one that is kept.
        self.changes.extend(other.changes);
        self.changes
            .sort_by_key(|change| (change.key(), !change.is_done));
        self.changes.dedup_by_key(|change| change.key());

        self.keep_latest(MAX_DONE, |change| change.is_done);
        self.keep_latest(MAX_PENDING, |change| !change.is_done);
    }

    /// Drops the oldest of the changes for which `is_counted` is true, until at most `max` of them are left.
    fn keep_latest(&mut self, max: usize, is_counted: fn(&ChangeRecord) -> bool) {
        let count = self
            .changes
            .iter()
            .filter(|change| is_counted(change))
            .count();
        let mut excess = count.saturating_sub(max);

        for change in std::mem::take(&mut self.changes) {
            if excess > 0 && is_counted(&change) {
                excess -= 1;
            } else {
                self.changes.push(change);
            }
        }
    }

    /// Returns a sequence number above all recorded ones.
    pub fn next_sequence(&self) -> u64 {
        let of_changes = self.changes.last().map_or(0, |change| change.sequence);
        let of_size = self.size.map_or(0, |size| size.sequence);
        of_changes.max(of_size).saturating_add(1)
    }

    pub(crate) fn digest(&self) -> u32 {
        crc32fast::hash(&minicbor::to_vec(self).expect("writing to a vector cannot fail"))
    }
}
