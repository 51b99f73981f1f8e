//! Applies the rule of `copies` to one node's view, and keeps the mark of its seat in step with what it wants.

use std::time::{Duration, Instant};

use super::{
    copies::{Copies, Going, Holder, MustStay},
    notes::Notes,
    peers::Seating,
    policy::replaces_voters,
    seats::Seat,
};
use crate::membership::check_results;

/// Time after an agent's start for which its seat stays marked. A termination notice is read again within it.
const MARK_KEEPING_TIME: Duration = Duration::from_secs(10);

impl Seating<'_> {
    pub(super) fn copies(&self) -> Copies {
        let policy = &self.policy;
        let has_data = self.has_had_data();

        let describe = |seat: &Seat| {
            let member = self.view.membership.members.get(&seat.holder);
            // An agent of 0.9.0 only announces that it leaves.
            let is_retiring = member.is_some_and(|member| Notes::of(member).is_retiring);
            Holder {
                id: seat.holder,
                name: self.name_of(seat.holder),
                ordinal: seat.ordinal,
                is_live: policy.is_live(&seat.holder),
                is_full: !has_data || policy.is_full(&seat.holder),
                is_reported: !has_data || policy.has_reported_copy(&seat.holder),
                is_refused: member.is_some_and(|member| Notes::of(member).refusal.is_some()),
                has_failing_check: member.is_some_and(check_results::has_failing_check),
                is_certain: !has_data || policy.has_certain_copy(&seat.holder),
                going: seat.going.or(is_retiring.then_some(Going::Permanently)),
            }
        };
        Copies {
            wanted: policy.target_size,
            has_data,
            holders: self.seats.occupied().map(describe).collect(),
        }
    }

    /// Checks that this host may go. `is_undecided` is true while a ballot could still change its seat's mark.
    pub(super) fn check_going(&self, going: Going, is_undecided: bool) -> Result<(), MustStay> {
        let copies = self.copies();
        let Some(own) = copies.holder(self.me) else {
            let may_have_data = self.policy.is_full(&self.me) || self.own_seat_in_doubt().is_some();
            let has_other_copy = copies
                .holders
                .iter()
                .any(|holder| holder.is_live && holder.is_certain);
            return if may_have_data && !has_other_copy {
                Err(MustStay::LastCopy)
            } else {
                Ok(())
            };
        };
        if self.hands_vote_over(going) {
            return Ok(());
        }

        copies.check_going(own, going)?;
        if self.own_mark() < Some(going) || is_undecided {
            return Err(MustStay::Agreeing);
        }
        Ok(())
    }

    /// Returns true if this host is certain to leave permanently.
    pub(super) fn is_retiring(&self) -> bool {
        let is_wanted = self.going == Some(Going::Permanently);
        match self.seats.entry_of(self.me) {
            Some(seat) => {
                is_wanted && (seat.going == self.going || self.hands_vote_over(Going::Permanently))
            }
            None => is_wanted && self.check_going(Going::Permanently, false).is_ok(),
        }
    }

    /// Returns the mark that this host's seat should have.
    pub(super) fn wanted_mark(&self, now: Instant) -> Option<Going> {
        let mark = self.own_mark();
        if self.going > mark {
            let going = self.going?;
            let is_allowed = self.check_going(going, false) == Err(MustStay::Agreeing);
            return if is_allowed { self.going } else { mark };
        }

        if self.mark_kept_until(now).is_some() {
            mark
        } else {
            self.going
        }
    }

    /// Returns the end of the time for which the seat keeps a mark from before this agent's start.
    pub(super) fn mark_kept_until(&self, now: Instant) -> Option<Instant> {
        let end = self.policy.started + MARK_KEEPING_TIME;
        (self.own_mark().is_some() && now < end).then_some(end)
    }

    /// Returns true if any server has ever reported data of this cluster.
    pub(super) fn has_had_data(&self) -> bool {
        self.seats.entries.iter().any(Seat::has_had_data)
            || self.view.bootstrap.has_report_about(self.view.cluster.id)
    }

    fn own_mark(&self) -> Option<Going> {
        self.seats.entry_of(self.me)?.going
    }

    /// Without data, `--replace-voters` saves the quorum by a handover or a new list, so the host need not wait.
    fn hands_vote_over(&self, going: Going) -> bool {
        let me = self.view.membership.members.get(&self.me);
        going == Going::Permanently && !self.has_had_data() && me.is_some_and(replaces_voters)
    }
}
