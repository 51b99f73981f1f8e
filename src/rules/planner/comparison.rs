//! Decides when the members' data is compared, and what their hashes prove.
//!
//! A pass hashes each member's history up to one revision. Members differ only if two passes in a row say so. Anything
//! else that could explain unequal hashes, such as lag or a compaction, leaves a member out of the result.

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use chronik_core::{
    bootstrap::ServerId,
    shared_state::{comparison::Comparison, millis},
};

/// Interval between comparisons while the members stay the same. A hash delays the writes on its member.
const INTERVAL: Duration = Duration::from_hours(6);
/// The same while members differ, so that a difference which a compaction has removed is not reported for long.
const RECHECK_INTERVAL: Duration = Duration::from_mins(15);
/// The wait after a pass that left a member out. It quadruples with each further pass, up to [`INTERVAL`].
const RETRY_DELAY: Duration = Duration::from_secs(4);
/// Passes that follow each other at once: one finds a common revision, one a difference, and one confirms it.
const PROMPT_PASSES: u32 = 3;

/// A pass to start. It replaces any that is still running.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HashRequest {
    /// The members to hash after the local one, one at a time.
    pub others: Vec<ServerId>,
    /// The revision to hash, or `None` for the local server's latest.
    pub revision: Option<u64>,
}

/// The result of a pass. The default value is that of a failed one.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Hashes {
    /// The revision that the local server has hashed, and that the others were asked for.
    pub revision: u64,
    /// True if that was still the local server's latest revision at the end.
    pub is_quiet: bool,
    /// True if any key exists at that revision.
    pub has_keys: bool,
    /// The hashes of the members that responded.
    pub members: BTreeMap<ServerId, MemberHash>,
}

impl Hashes {
    /// Returns true if every member has hashed the requested revision and, if nothing was written during the pass, has
    /// no later one.
    fn are_at_same_revision(&self) -> bool {
        self.members.values().all(|hash| {
            let has_other_latest = self.is_quiet && hash.latest != self.revision;
            hash.revision == self.revision && !has_other_latest
        })
    }
}

/// The hash of one member's history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemberHash {
    /// The checksum.
    pub value: u32,
    /// The revision up to which the member has compacted the history, or 0.
    pub compacted: u64,
    /// The last revision that was hashed. A member that lacks the requested one hashes its latest.
    pub revision: u64,
    /// The member's latest revision.
    pub latest: u64,
}

/// What is known in one round.
#[derive(Debug)]
pub(super) struct Round<'a> {
    pub(super) me: &'a ServerId,
    pub(super) members: BTreeMap<&'a ServerId, Subject>,
    /// True if the local server has applied an entry that was proposed in this round, and this agent may start a pass.
    pub(super) commits: bool,
    /// False if members that agree are not compared again.
    pub(super) is_periodic: bool,
    /// The result of the pass, if that ended before this round.
    pub(super) hashes: Option<&'a Hashes>,
    pub(super) now: Instant,
    pub(super) unix_ms: u64,
}

impl Round<'_> {
    /// Returns the members that can be hashed now.
    fn ready_members(&self) -> impl Iterator<Item = (&ServerId, &Subject)> {
        self.members
            .iter()
            .filter(|(_, member)| member.is_ready)
            .map(|(id, member)| (*id, member))
    }
}

/// A member of the cluster.
#[derive(Debug, Clone, Copy)]
pub(super) struct Subject {
    pub(super) is_voter: bool,
    /// True if the member is current and is not being defragmented.
    pub(super) is_ready: bool,
    pub(super) applied: Option<u64>,
}

/// Runs the passes, and keeps their last result.
#[derive(Debug, Default)]
pub(super) struct Comparator {
    pub(super) result: Option<Comparison>,
    /// The cluster's members at the start of the last pass, and whether each was a voter.
    listed: BTreeMap<ServerId, bool>,
    /// `Some` while a pass is running. It holds the members that, at its start, had applied the log up to
    /// [`UnconfirmedPass::index`], or all ready members if no such index was required.
    running: Option<BTreeSet<ServerId>>,
    /// The last pass, if it needs another to confirm it.
    unconfirmed: Option<UnconfirmedPass>,
    /// The number of passes since the last complete result, or since a member was added or changed its role.
    passes: u32,
    /// The time before which no pass starts, because the earlier ones gave no complete result.
    retry_at: Option<Instant>,
}

/// A pass that may show a difference.
#[derive(Debug)]
struct UnconfirmedPass {
    hashes: Hashes,
    /// The comparable members, grouped by their data. More than one group suggests a difference.
    groups: Vec<BTreeSet<ServerId>>,
    /// True if nothing was written during this pass, and it had the same hashes as the pass before it.
    is_repeat: bool,
    /// The local server's index in a later round. A member that has applied it has all that this pass saw.
    index: Option<u64>,
}

impl Comparator {
    /// Evaluates the running pass if its hashes have arrived. Otherwise, returns a new pass to start if one is due,
    /// none is running, writes commit, and the local member and at least one other are ready.
    pub(super) fn advance(&mut self, round: &Round<'_>) -> Option<HashRequest> {
        if let Some(hashes) = round.hashes {
            let ended_pass = self.running.take();
            if let Some(caught_up) = ended_pass {
                self.evaluate(hashes, &caught_up, round);
                return None;
            }
        }

        // A member that has been removed may never respond, so the running pass is abandoned.
        let has_lost_member = self.listed.keys().any(|id| !round.members.contains_key(id));
        if has_lost_member {
            self.running = None;
        }

        let local = round.members.get(round.me)?;
        let can_compare = local.is_ready && round.commits && round.ready_members().count() >= 2;
        if !can_compare || self.running.is_some() {
            return None;
        }

        let has_new_member_or_role = round
            .members
            .iter()
            .any(|(id, member)| self.listed.get(*id) != Some(&member.is_voter));
        // A new or promoted member is compared at once, however the earlier passes ended.
        if has_new_member_or_role {
            self.reset_backoff();
        }

        let is_backing_off = self.retry_at.is_some_and(|at| round.now < at);
        if is_backing_off || !self.is_due(round) {
            return None;
        }

        // Lag could explain unequal hashes, so a confirming pass waits for the members that are known to be behind.
        let required_index = self.pin_required_index(local.applied);
        if let Some(required) = required_index {
            let is_any_behind = round
                .ready_members()
                .filter_map(|(_, member)| member.applied)
                .any(|applied| applied < required);
            if is_any_behind {
                return None;
            }
        }

        Some(self.start_pass(round, required_index))
    }

    /// Returns the log index that the members must apply before the last pass can be confirmed, if there is one. The
    /// first call after that pass fixes it at `local_index`, so that a busy cluster can reach it.
    fn pin_required_index(&mut self, local_index: Option<u64>) -> Option<u64> {
        let pass = self.unconfirmed.as_mut()?;
        let local_index = local_index?;
        Some(*pass.index.get_or_insert(local_index))
    }

    /// Notes the members at the start of a pass and which of them have applied the log up to `required_index`, and
    /// returns the request for the hashes of all ready members.
    fn start_pass(&mut self, round: &Round<'_>, required_index: Option<u64>) -> HashRequest {
        self.listed = round
            .members
            .iter()
            .map(|(&id, member)| (id.clone(), member.is_voter))
            .collect();

        let mut caught_up = BTreeSet::new();
        let mut others = Vec::new();
        for (id, member) in round.ready_members() {
            let has_caught_up = match required_index {
                Some(required) => member.applied.is_some_and(|applied| applied >= required),
                None => true,
            };
            if has_caught_up {
                caught_up.insert(id.clone());
            }
            if id != round.me {
                others.push(id.clone());
            }
        }
        self.running = Some(caught_up);

        HashRequest {
            others,
            revision: self.common_revision(),
        }
    }

    /// Returns a revision that all members had in the unconfirmed pass, if writes continued during that pass. In a busy
    /// cluster, the other members may never have the local server's latest one.
    fn common_revision(&self) -> Option<u64> {
        let hashes = &self.unconfirmed.as_ref()?.hashes;
        if hashes.is_quiet {
            return None;
        }

        hashes.members.values().map(|hash| hash.revision).min()
    }

    fn reset_backoff(&mut self) {
        self.passes = 0;
        self.retry_at = None;
    }

    /// Continues from another agent's result, if that is newer.
    pub(super) fn adopt(&mut self, result: Option<&Comparison>) {
        if result.is_some_and(|result| result.supersedes(self.result.as_ref())) {
            *self = Self {
                result: result.cloned(),
                ..Self::default()
            };
        }
    }

    /// Returns true while the next round may bring a result.
    pub(super) fn is_busy(&self) -> bool {
        self.running.is_some()
    }

    /// Returns true if a voter is missing from the last result, and either the first attempt to compare it is under way
    /// or an unconfirmed pass suggests a difference. Retries after a backoff do not count as the first attempt, so a
    /// member that cannot be hashed does not keep this true.
    pub(super) fn is_unconfirmed(&self) -> bool {
        let is_under_way = self.running.is_some() || self.unconfirmed.is_some();
        let is_first_attempt = is_under_way && self.retry_at.is_none();
        let may_differ = self
            .unconfirmed
            .as_ref()
            .is_some_and(|pass| pass.groups.len() > 1);
        if !is_first_attempt && !may_differ {
            return false;
        }

        let was_compared = |id| self.result.as_ref().is_some_and(|result| result.covers(id));
        self.listed
            .iter()
            .any(|(id, is_voter)| *is_voter && !was_compared(id))
    }

    /// Returns true if there is no result, a pass awaits confirmation, or the result does not cover a ready member in
    /// its present role. An old result is due too, but one without a difference only if comparisons are periodic.
    fn is_due(&self, round: &Round<'_>) -> bool {
        let Some(result) = &self.result else {
            return true;
        };
        if self.unconfirmed.is_some() {
            return true;
        }

        // `among` drops the members that have been removed, whose data no longer matters.
        let differs = result.among(|id| round.members.contains_key(id)).len() > 1;
        let age = round.unix_ms.abs_diff(result.unix_ms);
        let is_outdated = if differs {
            age >= millis(RECHECK_INTERVAL)
        } else {
            round.is_periodic && age >= millis(INTERVAL)
        };

        let has_new_member = round.ready_members().any(|(id, member)| {
            let was_promoted = member.is_voter && result.learners.contains(id);
            !result.covers(id) || was_promoted
        });
        is_outdated || has_new_member
    }

    /// Takes the hashes of a pass that has ended. Inconclusive ones are kept for the next pass to confirm. Conclusive
    /// ones become the result, or are discarded if they cover fewer than two members or would hide a known difference.
    ///
    /// `caught_up` holds the members that, at the start of this pass, had applied all that the previous pass saw.
    fn evaluate(&mut self, hashes: &Hashes, caught_up: &BTreeSet<ServerId>, round: &Round<'_>) {
        let previous = self.unconfirmed.take();
        // A pass is quiet if the local server's revision did not change during it.
        let is_repeat =
            hashes.is_quiet && previous.as_ref().is_some_and(|pass| pass.hashes == *hashes);

        // After three passes with the same hashes, the cluster counts as idle: the log advanced but nothing was
        // written, so all members must be at the same revision. Two passes are not enough, because the first one did
        // not wait for lagging members.
        let is_idle = is_repeat && previous.as_ref().is_some_and(|pass| pass.is_repeat);

        let caught_up_if_idle = is_idle.then_some(caught_up);
        let groups = group_members(hashes, caught_up_if_idle);
        let is_conclusive = is_idle || is_conclusive(hashes, &groups, previous.as_ref());

        // Back off before the next pass. The first inconclusive passes skip this, and it is reset by a result that covers
        // every member, or by a new member or role.
        let backoff = RETRY_DELAY * 4_u32.pow(self.passes.min(8));
        self.retry_at = Some(round.now + backoff.min(INTERVAL));
        self.passes = self.passes.saturating_add(1);

        if is_conclusive {
            self.record_result(groups, hashes.revision, round);
            return;
        }

        if self.passes < PROMPT_PASSES {
            self.retry_at = None;
        }
        self.unconfirmed = Some(UnconfirmedPass {
            hashes: hashes.clone(),
            groups,
            is_repeat,
            index: None,
        });
    }

    /// Makes `groups` the result, unless they hold fewer than two members or would hide a known difference.
    fn record_result(&mut self, groups: Vec<BTreeSet<ServerId>>, revision: u64, round: &Round<'_>) {
        // The learners are noted so that each is compared again after its promotion.
        let learners = self
            .listed
            .iter()
            .filter(|(_, is_voter)| !**is_voter)
            .map(|(id, _)| id.clone())
            .collect();
        // The serial tells the other agents which of two results is newer, whatever their clocks say.
        let serial = match &self.result {
            Some(last) => last.serial.saturating_add(1),
            None => 0,
        };
        let result = Comparison {
            groups,
            learners,
            unix_ms: round.unix_ms,
            serial,
        };

        let members = result.groups.iter().flatten().count();
        if members < 2 {
            return;
        }

        // A known difference does not end because a member could not be hashed.
        if self.would_hide_difference(&result, round) {
            return;
        }

        // A result that leaves a member out is stored too, but the backoff then limits the retries.
        let is_complete = self.listed.keys().all(|id| result.covers(id));
        if is_complete {
            self.reset_backoff();
        }

        let versions = result.groups.len();
        tracing::info!(revision, members, versions, "compared the members' data");
        self.result = Some(result);
    }

    /// Returns true if the last result shows a difference among the present members, and `new` leaves one of them out.
    fn would_hide_difference(&self, new: &Comparison, round: &Round<'_>) -> bool {
        let Some(last) = &self.result else {
            return false;
        };

        let known_groups = last.among(|id| round.members.contains_key(id));
        known_groups.len() > 1 && known_groups.iter().flatten().any(|id| !new.covers(id))
    }
}

/// Returns true if a pass in a cluster that is not known to be idle needs no further pass. Agreement is conclusive
/// if all members were at the same revision. A difference is conclusive if `previous` found the same groups, unless
/// the members were at different revisions although nothing was written during the pass.
fn is_conclusive(
    hashes: &Hashes,
    groups: &[BTreeSet<ServerId>],
    previous: Option<&UnconfirmedPass>,
) -> bool {
    // A member at another revision may only lag, or may have lost or repeated a write.
    let has_difference = groups.len() > 1;
    if !has_difference {
        return hashes.are_at_same_revision();
    }
    if hashes.is_quiet && !hashes.are_at_same_revision() {
        return false;
    }

    previous.is_some_and(|pass| pass.groups == groups)
}

/// Returns the members whose hashes are comparable, in one group for each version of the data. The result is empty
/// if no member is comparable, or if unequal hashes would prove nothing.
///
/// `caught_up_if_idle` is `None` unless the cluster is known to be idle. It then holds the members that have
/// applied all log entries which the previous pass saw, so that lag cannot explain a revision that they lack.
fn group_members(
    hashes: &Hashes,
    caught_up_if_idle: Option<&BTreeSet<ServerId>>,
) -> Vec<BTreeSet<ServerId>> {
    let mut comparable = Vec::new();
    for (id, hash) in &hashes.members {
        let is_comparable = match caught_up_if_idle {
            // In an idle cluster, a member is left out only if it lacks the revision and may merely lag.
            Some(caught_up) => hash.latest >= hashes.revision || caught_up.contains(id),
            // Otherwise, only hashes of the requested revision can be compared.
            None => hash.revision == hashes.revision,
        };
        if is_comparable {
            comparable.push((id, hash));
        }
    }

    // A compaction changes the hash, so only the members with the most frequent compaction point are compared. In a
    // tie, the point of the member with the highest id among the tied ones is used.
    let compactions = Vec::from_iter(comparable.iter().map(|(_, hash)| hash.compacted));
    let Some(common_compaction) = most_frequent(&compactions) else {
        return Vec::new();
    };
    comparable.retain(|(_, hash)| hash.compacted == common_compaction);

    // In an idle cluster, another latest revision is a difference too.
    let is_idle = caught_up_if_idle.is_some();
    let mut groups = BTreeMap::<_, BTreeSet<_>>::new();
    for (id, hash) in comparable {
        let latest = is_idle.then_some(hash.latest);
        groups
            .entry((hash.value, latest))
            .or_default()
            .insert(id.clone());
    }

    // If no key exists, etcd's hash also covers what a compaction has yet to delete, and what only some versions
    // delete. After a compaction, unequal hashes then prove no difference.
    let is_unreliable = !hashes.has_keys && common_compaction > 0;
    if groups.len() > 1 && is_unreliable {
        return Vec::new();
    }

    // Sorted by their members, the groups of two passes can be compared although the hashes have changed.
    let mut groups = Vec::from_iter(groups.into_values());
    groups.sort();
    groups
}

/// Returns the value that occurs most often, or `None` if there are no values. Of several equally frequent values, it
/// returns the one whose last occurrence in `values` is latest.
fn most_frequent(values: &[u64]) -> Option<u64> {
    let occurrences = |value: &u64| values.iter().filter(|other| *other == value).count();
    values.iter().copied().max_by_key(occurrences)
}
