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

use crate::{
    bootstrap::ServerId,
    shared_state::{comparison::Comparison, millis},
};

/// Interval between comparisons while the members stay the same. A hash delays the writes on its member.
const INTERVAL: Duration = Duration::from_secs(6 * 3600);
/// The same while members differ, so that a difference which a compaction has removed is not reported for long.
const RECHECK_INTERVAL: Duration = Duration::from_secs(900);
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

/// What is known in one round of the reporting agent.
#[derive(Debug)]
pub(super) struct Round<'a> {
    pub(super) me: &'a ServerId,
    pub(super) members: BTreeMap<&'a ServerId, Subject>,
    /// True if the local server has applied an entry that was proposed in this round.
    pub(super) commits: bool,
    /// False if members that agree are not compared again.
    pub(super) is_periodic: bool,
    /// The result of the pass, if that ended before this round.
    pub(super) hashes: Option<&'a Hashes>,
    pub(super) now: Instant,
    pub(super) unix_ms: u64,
}

/// A member of the cluster.
#[derive(Debug, Clone, Copy)]
pub(super) struct Subject {
    pub(super) is_voter: bool,
    /// True if the member is current and is not being defragmented.
    pub(super) is_ready: bool,
    pub(super) applied: Option<u64>,
}

/// A rule that the simulation disables, to show that its checks notice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Rule {
    SameCompaction,
    SomeKey,
    CaughtUp,
    Confirmation,
    LatestRevision,
    CommonRevision,
    KeptDifference,
}

/// Runs the passes, and keeps their last result.
#[derive(Debug, Default)]
pub(super) struct Comparator {
    pub(super) result: Option<Comparison>,
    /// The cluster's members at the start of the last pass, and whether each was a voter.
    listed: BTreeMap<ServerId, bool>,
    /// Set during a pass, to the members that are known to have applied all that the suspect pass saw.
    running: Option<BTreeSet<ServerId>>,
    suspect: Option<Suspect>,
    /// The number of passes since the last complete result.
    passes: u32,
    retry_at: Option<Instant>,
    disabled: Option<Rule>,
}

/// A pass that may show a difference.
#[derive(Debug)]
struct Suspect {
    hashes: Hashes,
    groups: Vec<BTreeSet<ServerId>>,
    /// True if it had the same hashes as the pass before it, in an idle cluster.
    is_repeat: bool,
    /// The local server's index in a later round.
    index: Option<u64>,
}

impl Comparator {
    /// Takes the result of a pass, and returns the next pass if one is due.
    pub(super) fn advance(&mut self, round: &Round<'_>) -> Option<HashRequest> {
        if let Some(hashes) = round.hashes
            && let Some(caught_up) = self.running.take()
        {
            self.evaluate(hashes, &caught_up, round);
            return None;
        }
        // A member that has been removed may never respond.
        self.running
            .take_if(|_| self.listed.keys().any(|id| !round.members.contains_key(id)));
        let ready = || round.members.iter().filter(|(_, it)| it.is_ready);
        let own = round
            .members
            .get(round.me)
            .filter(|it| it.is_ready && round.commits)?;
        if self.running.is_some() || ready().count() < 2 {
            return None;
        }
        if round
            .members
            .iter()
            .any(|(id, it)| self.listed.get(*id) != Some(&it.is_voter))
        {
            (self.passes, self.retry_at) = (0, None);
        }
        if self.retry_at.is_some_and(|at| round.now < at) || !self.is_due(round) {
            return None;
        }
        let index = self
            .suspect
            .as_mut()
            .and_then(|it| Some(*it.index.get_or_insert(own.applied?)));
        let index = index.filter(|_| self.has(Rule::CaughtUp));
        if ready().any(|(_, it)| it.applied.is_some() && it.applied < index) {
            return None;
        }
        self.listed = round
            .members
            .iter()
            .map(|(id, it)| ((*id).clone(), it.is_voter))
            .collect();
        self.running = Some(
            ready()
                .filter(|(_, it)| it.applied >= index)
                .map(|it| (*it.0).clone())
                .collect(),
        );
        let busy = self
            .suspect
            .as_ref()
            .filter(|it| !it.hashes.is_quiet && self.has(Rule::CommonRevision));
        Some(HashRequest {
            others: ready()
                .map(|(id, _)| *id)
                .filter(|id| *id != round.me)
                .cloned()
                .collect(),
            revision: busy.and_then(|it| it.hashes.members.values().map(|it| it.revision).min()),
        })
    }

    /// Continues from another agent's result, if that is newer.
    pub(super) fn adopt(&mut self, result: Option<&Comparison>) {
        if result.is_some_and(|it| it.supersedes(self.result.as_ref())) {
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

    /// Returns true while a voter's first comparison is under way, or may have shown a difference. A member that cannot
    /// be hashed does not prolong that.
    pub(super) fn is_unconfirmed(&self) -> bool {
        let is_first_attempt =
            self.retry_at.is_none() && (self.running.is_some() || self.suspect.is_some());
        let is_new = |id| self.result.as_ref().is_none_or(|it| !it.covers(id));
        (is_first_attempt || self.suspect.as_ref().is_some_and(|it| it.groups.len() > 1))
            && self
                .listed
                .iter()
                .any(|(id, is_voter)| *is_voter && is_new(id))
    }

    fn is_due(&self, round: &Round<'_>) -> bool {
        let (Some(result), None) = (&self.result, &self.suspect) else {
            return true;
        };
        let differs = result.among(|id| round.members.contains_key(id)).len() > 1;
        let age = round.unix_ms.abs_diff(result.unix_ms);
        let is_outdated = if differs {
            age >= millis(RECHECK_INTERVAL)
        } else {
            round.is_periodic && age >= millis(INTERVAL)
        };

        let has_new_member = round.members.iter().any(|(id, it)| {
            it.is_ready && (!result.covers(id) || it.is_voter && result.learners.contains(id))
        });
        is_outdated || has_new_member
    }

    fn evaluate(&mut self, hashes: &Hashes, caught_up: &BTreeSet<ServerId>, round: &Round<'_>) {
        let before = self.suspect.take();
        let is_repeat = hashes.is_quiet && before.as_ref().is_some_and(|it| it.hashes == *hashes);
        // Nothing was written between the passes, although the log advanced, so all must be at the same revision. The
        // first pass does not count, because it has not waited for the members.
        let is_idle = is_repeat
            && before.as_ref().is_some_and(|it| it.is_repeat)
            && self.has(Rule::LatestRevision);
        let groups = self.groups(hashes, is_idle.then_some(caught_up));
        let is_uneven = |it: &MemberHash| {
            it.revision != hashes.revision || hashes.is_quiet && it.latest != hashes.revision
        };
        let is_certain = match groups.len() {
            _ if is_idle => true,
            count if (count < 2 || hashes.is_quiet) && hashes.members.values().any(is_uneven) => {
                false
            }
            ..2 => true,
            2.. => before.is_some_and(|it| it.groups == groups) || !self.has(Rule::Confirmation),
        };
        self.retry_at = Some(round.now + INTERVAL.min(RETRY_DELAY * 4_u32.pow(self.passes.min(8))));
        self.passes = self.passes.saturating_add(1);
        if !is_certain {
            self.retry_at.take_if(|_| self.passes < PROMPT_PASSES);
            self.suspect = Some(Suspect {
                hashes: hashes.clone(),
                groups,
                is_repeat,
                index: None,
            });
            return;
        }
        let learners = self
            .listed
            .iter()
            .filter(|(_, is_voter)| !**is_voter)
            .map(|(id, _)| id.clone());
        let serial = self
            .result
            .as_ref()
            .map_or(0, |it| it.serial.saturating_add(1));
        let new = Comparison {
            groups,
            learners: learners.collect(),
            unix_ms: round.unix_ms,
            serial,
        };
        // A known difference does not end because a member could not be hashed.
        let known = self
            .result
            .as_ref()
            .map(|it| it.among(|id| round.members.contains_key(id)));
        let hides =
            known.is_some_and(|it| it.len() > 1 && it.iter().flatten().any(|id| !new.covers(id)));
        if new.groups.iter().flatten().count() < 2 || hides && self.has(Rule::KeptDifference) {
            return;
        }
        if self.listed.keys().all(|id| new.covers(id)) {
            (self.passes, self.retry_at) = (0, None);
        }
        let (members, versions) = (new.groups.iter().flatten().count(), new.groups.len());
        tracing::info!(
            revision = hashes.revision,
            members,
            versions,
            "compared the members' data"
        );
        self.result = Some(new);
    }

    /// Groups the members whose hashes are comparable by their data. `caught_up` is set if the cluster is idle.
    fn groups(
        &self,
        hashes: &Hashes,
        caught_up: Option<&BTreeSet<ServerId>>,
    ) -> Vec<BTreeSet<ServerId>> {
        let usable = hashes.members.iter().filter(|(id, it)| match caught_up {
            Some(caught_up) => it.latest >= hashes.revision || caught_up.contains(id),
            None => it.revision == hashes.revision,
        });
        let points = usable.clone().map(|(_, it)| it.compacted);
        let common = points
            .clone()
            .max_by_key(|point| points.clone().filter(|it| it == point).count());
        let mut groups = BTreeMap::<_, BTreeSet<_>>::new();
        for (id, it) in
            usable.filter(|(_, it)| Some(it.compacted) == common || !self.has(Rule::SameCompaction))
        {
            groups
                .entry((it.value, caught_up.map(|_| it.latest)))
                .or_default()
                .insert(id.clone());
        }
        // Without any key, etcd also hashes what a compaction has yet to delete, and what only some versions delete.
        if groups.len() > 1 && !hashes.has_keys && common > Some(0) && self.has(Rule::SomeKey) {
            return Vec::new();
        }
        Vec::from_iter(BTreeSet::from_iter(groups.into_values()))
    }

    fn has(&self, rule: Rule) -> bool {
        self.disabled != Some(rule)
    }
}
