//! Applies the rule of `copies` to one node's view, and keeps the mark of its seat in step with what it wants.

use std::time::{Duration, Instant};

use super::{
    Envelope, Succession,
    copies::{Copies, Holder, MustStay, PlannedStop},
    notes::Notes,
    policy::replaces_voters,
    seat_list::Seat,
    seating::Seating,
    view::SuccessionView,
};
use crate::membership::check_results;

/// Time after an agent's start for which its seat stays marked. A termination notice is read again within it.
const MARK_KEEPING_TIME: Duration = Duration::from_secs(10);

impl Succession {
    /// Has every checked copy pass its checks again, after `at`. Returns false if that is no news.
    pub(crate) fn request_recheck(&mut self, at: Instant, now: Instant) -> bool {
        self.rechecks.request(at, now)
    }

    /// Returns the time after which the local checks must run again, if any agent waits for that.
    pub(crate) fn latest_recheck(&self) -> Option<Instant> {
        self.rechecks.latest_question()
    }

    /// Notes that the local checks, none of which `began` earlier, have passed. Returns true if any agent waited for that.
    pub(crate) fn handle_passed_checks(&mut self, began: Instant, now: Instant) -> bool {
        self.rechecks.answer(began, now)
    }

    pub(super) fn update_rechecks(&mut self, view: &SuccessionView<'_>, now: Instant) {
        let mut checked = Vec::new();
        let mut allowed = None;
        let is_needed = self.intent.planned_stop.is_some() || self.rechecks.is_requested();
        if is_needed && let Some(seating) = self.seating(view) {
            let copies = seating.copies();
            checked.extend(copies.checked().map(|holder| holder.id));
            allowed = seating
                .planned_stop
                .filter(|planned_stop| seating.check_gossip(&copies, *planned_stop).is_ok());
        }

        let members = &view.membership.members;
        self.rechecks
            .retain_askers(|id| members.get(id).is_some_and(|it| it.status.is_active()));
        self.rechecks.track_stop(allowed, now);
        self.rechecks.ask(&checked, &mut self.rng, now);

        while let Some((to, message)) = self.rechecks.poll_message() {
            self.unheld
                .push((to, Envelope::Recheck(view.cluster.id, message)));
        }
    }
}

impl Seating<'_> {
    pub(super) fn copies(&self) -> Copies {
        let policy = &self.policy;
        let has_data = self.has_had_data();

        let describe = |seat: &Seat| {
            let member = self.view.membership.members.get(&seat.holder);
            // An agent announces that it leaves before a ballot marks its seat.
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
                planned_stop: seat
                    .planned_stop
                    .or(is_retiring.then_some(PlannedStop::Permanent)),
            }
        };
        Copies {
            wanted: policy.target_size,
            has_data,
            holders: self.seats.occupied().map(describe).collect(),
        }
    }

    /// Checks that this host may go. `is_undecided` is true while a ballot could still change its seat's mark.
    pub(super) fn check_stop(
        &self,
        planned_stop: PlannedStop,
        is_undecided: bool,
    ) -> Result<(), MustStay> {
        let copies = self.copies();
        self.check_gossip(&copies, planned_stop)?;

        let is_awaited =
            |holder: &&Holder| holder.id != self.me && !self.rechecks.allows_stop(holder.id);
        if self.may_have_copy()
            && let Some(holder) = copies.checked().find(is_awaited)
        {
            let name = holder.name.clone();
            return Err(if self.rechecks.is_overdue(holder.id) {
                MustStay::Unconfirmed(name)
            } else {
                MustStay::Rechecking(name)
            });
        }

        let needs_mark = copies.holder(self.me).is_some() && !self.hands_vote_over(planned_stop);
        if needs_mark && (self.own_mark() < Some(planned_stop) || is_undecided) {
            return Err(MustStay::Agreeing);
        }
        Ok(())
    }

    /// Checks that this host may go according to the results that the others have last announced.
    fn check_gossip(&self, copies: &Copies, planned_stop: PlannedStop) -> Result<(), MustStay> {
        match copies.holder(self.me) {
            Some(_) if self.hands_vote_over(planned_stop) => Ok(()),
            Some(own) => copies.check_stop(own, planned_stop),
            None => {
                let mut holders = copies.holders.iter();
                let has_other_copy = holders.any(|holder| holder.is_live && holder.is_certain);
                (has_other_copy || !self.may_have_copy()).ok_or(MustStay::LastCopy)
            }
        }
    }

    fn may_have_copy(&self) -> bool {
        self.policy.is_full(&self.me) || self.own_seat_in_doubt().is_some()
    }

    /// Returns true if this host is certain to leave permanently.
    pub(super) fn is_retiring(&self) -> bool {
        let is_wanted = self.planned_stop == Some(PlannedStop::Permanent);
        match self.seats.entry_of(self.me) {
            Some(seat) => {
                is_wanted
                    && (seat.planned_stop == self.planned_stop
                        || self.hands_vote_over(PlannedStop::Permanent))
            }
            None => is_wanted && self.check_stop(PlannedStop::Permanent, false).is_ok(),
        }
    }

    /// Returns the mark that this host's seat should have.
    pub(super) fn wanted_mark(&self, now: Instant) -> Option<PlannedStop> {
        let mark = self.own_mark();
        if self.planned_stop > mark {
            let planned_stop = self.planned_stop?;
            let is_allowed = self.check_stop(planned_stop, false) == Err(MustStay::Agreeing);
            return if is_allowed { self.planned_stop } else { mark };
        }

        if self.mark_kept_until(now).is_some() {
            mark
        } else {
            self.planned_stop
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

    fn own_mark(&self) -> Option<PlannedStop> {
        self.seats.entry_of(self.me)?.planned_stop
    }

    /// Without data, `--replace-voters` saves the quorum by a handover or a new list, so the host need not wait.
    fn hands_vote_over(&self, planned_stop: PlannedStop) -> bool {
        let me = self.view.membership.members.get(&self.me);
        planned_stop == PlannedStop::Permanent
            && !self.has_had_data()
            && me.is_some_and(replaces_voters)
    }
}
