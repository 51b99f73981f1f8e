//! Tracks how long each voter has been dead, and how long each added member has failed to start. These timers are the
//! only state that the membership change rules keep.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use super::{list::Listed, look::Look};
use crate::bootstrap::ServerId;

/// Maximum gap between two observations before the timers are reset. Observations come every few seconds, so a few may
/// be missed, but after a longer pause a member may have recovered unnoticed.
pub(super) const LOOKS_APART: Duration = Duration::from_secs(60);

/// Timers that record since when each member has continuously been dead or not started, according to this agent's
/// observations.
#[derive(Debug, Clone, Default)]
pub(super) struct Times {
    last: Option<Instant>,
    gone: BTreeMap<ServerId, Instant>,
    not_up: BTreeMap<ServerId, Instant>,
}

impl Times {
    /// Updates the timers from an observation. A timer keeps running while its condition holds, and is cleared
    /// otherwise.
    pub(super) fn observe(&mut self, look: &Look, now: Instant) {
        let is_fresh = self.last.is_some_and(|last| now.saturating_duration_since(last) <= LOOKS_APART);
        if !is_fresh {
            self.gone.clear();
            self.not_up.clear();
        }
        self.last = Some(now);
        let not_up = std::mem::take(&mut self.not_up);
        let is_gone = |_: &ServerId, member: &Listed| member.is_voter && look.is_gone(member);
        // A voter that was seen as never started keeps that status until it is up, even if its agent reports a start in
        // the meantime.
        let is_not_up = |id: &ServerId, member: &Listed| {
            let is_noted = not_up.contains_key(id) && member.has_run != Some(true);
            !member.is_up() && (!member.is_voter || is_noted || look.has_never_run(member))
        };
        self.not_up = kept(&not_up, look, now, is_not_up);
        self.gone = kept(&self.gone, look, now, is_gone);
    }

    /// Returns the time since which a voter has been dead, or `None` if it is not.
    pub(super) fn gone_since(&self, member: &ServerId) -> Option<Instant> {
        self.gone.get(member).copied()
    }

    /// Returns the time since which an added voter has been waiting to start, or a learner has been down.
    pub(super) fn not_up_since(&self, member: &ServerId) -> Option<Instant> {
        self.not_up.get(member).copied()
    }
}

/// Returns the start times of the members that match the predicate `is`: the time in `before`, or `now` for a new
/// match.
fn kept(
    before: &BTreeMap<ServerId, Instant>,
    look: &Look,
    now: Instant,
    is: impl Fn(&ServerId, &Listed) -> bool,
) -> BTreeMap<ServerId, Instant> {
    let members = look.list.members.iter().filter(|(id, member)| is(id, member));
    members.map(|(id, _)| (id.clone(), before.get(id).copied().unwrap_or(now))).collect()
}
