//! Expires the replicated entries about departed nodes, so that the state does not grow with the age of the cluster.
//!
//! `superseded` decides which reports no longer determine anything. The most recent of those are kept as history, and a
//! [`Checkpoint`] stands in for the rest. Agents need not agree on their history, so the digest leaves it out.

mod commands;
#[cfg(test)]
pub(super) mod fixture;
pub(super) mod peer_history;
mod superseded;
#[cfg(test)]
mod tests;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    time::Instant,
};

use self::superseded::CurrentCluster;
use super::{
    inputs::DecisionInputs,
    replicated::{
        checkpoint::Checkpoint,
        signed_server_report::ListVersion,
        state::{DirectiveScope, EntryId, ReplicatedState},
    },
    storage::record::BootstrapRecord,
    successors::Successors,
};
use crate::node::NodeId;

/// Number of superseded reports that are kept of each [`Departed`] kind. It covers two complete replacements of seven
/// voters, so the earlier lists are still there if the latest is withdrawn.
pub(crate) const KEPT_REPORTS: usize = 16;
/// Limit on the expired entries that are remembered. It exceeds all that a stored record can hold.
const MAX_REMEMBERED: usize = 4_096;

/// What this process knows about the age of the replicated entries.
#[derive(Debug, Default)]
pub(super) struct Expiry {
    recency: BTreeMap<NodeId, Recency>,
    /// The stored entries that the digest leaves out.
    history: BTreeSet<EntryId>,
    /// The entries that have expired since the digest last changed. A peer may still send them, and verifying
    /// them again would use up the signature budget of every response.
    expired: BTreeSet<EntryId>,
    digest: Option<u64>,
}

/// How recently a node's report mattered. The lowest expires first.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Recency {
    /// When the report was last in use; `None` if that was before this process started.
    used_at: Option<Instant>,
    /// The latest list that is known to have named the node.
    listed_in: Option<ListVersion>,
}

/// The kinds of departed nodes. Each has its own history, so that many of one kind cannot displace another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Departed {
    Voter,
    NonVoter,
    MemberOfAbandonedCluster,
}

impl Expiry {
    /// Returns the record's replicated state without the entries that have expired, or `None` if it needs no change.
    pub(super) fn expire(
        &mut self,
        record: &BootstrapRecord,
        inputs: &DecisionInputs,
        successors: Option<&Successors>,
        now: Instant,
    ) -> Option<ReplicatedState> {
        let state = &record.replicated_state;
        let current = CurrentCluster::select(record, inputs, successors);
        let superseded = superseded::reporters(record, inputs, current.as_ref());
        self.update_recency(state, current.as_ref(), &superseded, now);

        let reporters = self.oldest_reporters(state, current.as_ref(), &superseded);
        let old_commands = commands::old_entries(state, &superseded, current.is_some());

        let mut expired = BTreeSet::new();
        for reporter in &reporters {
            expired.insert(state.report_id(*reporter));
        }
        for (entry, subject) in &old_commands {
            // A report must not outlast the command that makes the agents ignore it.
            let keeps_report = subject.is_some_and(|node| {
                state.reports.contains_key(&node) && !reporters.contains(&node)
            });
            if !keeps_report {
                expired.insert(*entry);
            }
        }

        // While the history is short, nothing has expired, and the digest covers all of it.
        self.history = old_commands.into_keys().collect();
        if superseded.len() >= KEPT_REPORTS {
            for reporter in &superseded {
                self.history.insert(state.report_id(*reporter));
            }
        }
        self.remember(&expired, record);

        // In a full state, the checkpoint also says whose reports are accepted beyond the limit.
        let needs_checkpoint = !reporters.is_empty() || state.is_full_of_reports();
        if expired.is_empty() && !needs_checkpoint {
            return None;
        }

        let mut next = state.clone();
        next.remove_all(&expired);
        remove_unused_checkpoints(&mut next);
        if needs_checkpoint
            && let Some(current) = &current
            && let Some(checkpoint) = self.next_checkpoint(state, current, &reporters)
        {
            checkpoint.store(&mut next, &inputs.config().cluster_name, current.cluster.id);
        }
        Some(next)
    }

    /// Returns the digest of `state` that agents compare.
    pub(super) fn digest(&self, state: &ReplicatedState, scope: DirectiveScope) -> Option<u64> {
        state.digest_without(&self.history, scope)
    }

    /// Returns true if `entry` would expire again at once.
    pub(super) fn has_expired(&self, entry: EntryId) -> bool {
        self.expired.contains(&entry)
    }

    /// Returns true if the digest may differ for ever from that of an agent that expires nothing.
    pub(super) fn is_active(&self) -> bool {
        !self.history.is_empty() || !self.expired.is_empty()
    }

    fn remember(&mut self, expired: &BTreeSet<EntryId>, record: &BootstrapRecord) {
        // After a change, such as a withdrawn voter list, an expired entry may be needed again.
        let digest = self.digest(&record.replicated_state, record.directive_scope);
        if digest != self.digest || self.expired.len() >= MAX_REMEMBERED {
            self.expired.clear();
        }

        self.digest = digest;
        self.expired.extend(expired);
    }

    fn update_recency(
        &mut self,
        state: &ReplicatedState,
        current: Option<&CurrentCluster<'_>>,
        superseded: &BTreeSet<NodeId>,
        now: Instant,
    ) {
        // A peer that lags behind may send an expired report again, so its recency is kept for a while.
        if self.recency.len() > state.reports.len() + KEPT_REPORTS {
            let mut expired = Vec::from_iter(self.recency.keys().copied());
            expired.retain(|id| !state.reports.contains_key(id));
            expired.sort_by_key(|id| Reverse(self.recency[id]));
            for id in expired.iter().skip(KEPT_REPORTS) {
                self.recency.remove(id);
            }
        }

        for (reporter, _) in state.server_reports() {
            let recency = self.recency.entry(*reporter).or_default();
            if !superseded.contains(reporter) {
                recency.used_at = Some(now);
            }
        }

        let Some(current) = current else { return };
        for (voter, version) in current.listed_voters() {
            if let Some(recency) = self.recency.get_mut(&voter) {
                recency.listed_in = recency.listed_in.max(Some(version));
            }
        }
    }

    /// Returns the authors of the `superseded` reports for which the history has no room.
    fn oldest_reporters(
        &self,
        state: &ReplicatedState,
        current: Option<&CurrentCluster<'_>>,
        superseded: &BTreeSet<NodeId>,
    ) -> BTreeSet<NodeId> {
        let mut by_kind: BTreeMap<Departed, Vec<NodeId>> = BTreeMap::new();
        for reporter in superseded {
            let kind = self.kind_of(*reporter, state, current);
            by_kind.entry(kind).or_default().push(*reporter);
        }

        // Any server that no list has named may have run as a voter that is known only by its endpoint.
        if current.is_some_and(CurrentCluster::has_unidentified_voter) {
            by_kind.remove(&Departed::NonVoter);
        }

        let mut oldest = BTreeSet::new();
        for mut reporters in by_kind.into_values() {
            reporters.sort_by_key(|id| {
                let own_list = state.group_of(*id).map(|list| list.version());
                Reverse((self.recency[id], own_list))
            });
            oldest.extend(reporters.into_iter().skip(KEPT_REPORTS));
        }
        oldest
    }

    fn kind_of(
        &self,
        reporter: NodeId,
        state: &ReplicatedState,
        current: Option<&CurrentCluster<'_>>,
    ) -> Departed {
        let Some(current) = current else {
            return Departed::NonVoter;
        };

        let mut clusters = state.reports[&reporter].claimed_clusters();
        if clusters.any(|id| id != current.cluster.id) {
            return Departed::MemberOfAbandonedCluster;
        }

        let own_list = state.group_of(reporter);
        let was_listed = self.recency[&reporter].listed_in.is_some()
            || own_list.is_some_and(|list| list.has_voter(reporter));
        if was_listed || current.trusted.contains(&reporter) {
            Departed::Voter
        } else {
            Departed::NonVoter
        }
    }

    /// Returns the checkpoint that stands in for the `expiring` nodes' reports. Without a voter list, none is needed.
    fn next_checkpoint(
        &self,
        state: &ReplicatedState,
        current: &CurrentCluster<'_>,
        expiring: &BTreeSet<NodeId>,
    ) -> Option<Checkpoint> {
        let current_version = current.version()?;
        let previous = Checkpoint::of(state, current.cluster.id).unwrap_or_default();

        // A version that is not below the current one is that of a list that has been withdrawn.
        let expired_through = expiring
            .iter()
            .filter_map(|id| self.recency[id].listed_in)
            .chain([previous.expired_through])
            .filter(|version| *version < current_version)
            .max();

        // A leader that stays overwrites the only lists that have named its former voters.
        let mut trusted = current.trusted.clone();
        for (id, recency) in &self.recency {
            let was_voter = recency.listed_in.is_some_and(|it| it < current_version);
            if was_voter && !current.trusted.is_empty() {
                trusted.insert(*id);
            }
        }

        Some(Checkpoint {
            trusted,
            expired_through: expired_through.unwrap_or_default(),
        })
    }
}

/// Removes the checkpoints of the clusters whose last report has expired.
fn remove_unused_checkpoints(state: &mut ReplicatedState) {
    let clusters = Vec::from_iter(state.checkpoints().map(|(_, list)| list.cluster_id));
    for cluster_id in clusters {
        if !state.has_report_about(cluster_id) {
            Checkpoint::remove(state, cluster_id);
        }
    }
}
