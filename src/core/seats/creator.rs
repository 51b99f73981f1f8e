//! Decides which host creates the cluster.
//!
//! Once every seat has said that it is empty, a ballot gives the role to the lowest one whose server is asking. A second
//! ballot makes that seat full before the server may create anything. Until then no data exists, so the role can pass on.
//! Afterwards, only an operator can name a creator. `model_check/data` checks these rules.
//!
//! Servers that follow the decision `bootstrap` need a majority of the founders, and so does the second ballot. A voter
//! takes part in only one of the two, which `model_check/routes` checks.

use super::{
    copy_state::{CopyState, LocalData, LocalServer},
    seat_list::{Creation, Seat, Seats},
    voter_list::Voters,
};
use crate::node::NodeId;

/// Everything that the rules read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CreatorFacts<'a> {
    pub(super) me: NodeId,
    pub(super) seats: &'a Seats,
    pub(crate) server: LocalServer,
    /// The voters that are permanently gone.
    pub(super) gone: Voters,
    /// Another voter whose seat is full, and whose host may still exist.
    pub(crate) full_voter: Option<NodeId>,
    /// Another live host whose server has data, but no full seat.
    pub(crate) unseated_data: Option<NodeId>,
    /// The other live voters whose servers have not reported. A person's read may have made their seats empty.
    pub(super) unreported: Voters,
    /// True if any server has ever reported data.
    pub(super) has_had_report: bool,
    /// True if the servers of most voters may be running on the decision `bootstrap`.
    pub(super) may_be_bootstrapped: bool,
}

/// Who asks for the peers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Asker {
    /// A plain request. It may come from a server that never reports its data, or from a person.
    Server,
    /// A launcher, which has said whether its server has data. An empty one waits until there is a cluster to join.
    Launcher,
    /// A program that starts no server. Nothing is recorded.
    Observer,
}

/// What an empty server's host does, unless that server simply joins or waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Task {
    Create,
    /// There is no creator, and this host asks the voters for the role.
    Apply,
    /// The server has lost its data, and gets a new ordinal first.
    Renumber,
}

/// What an empty server lacks while no seat is full.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lack {
    /// There is no creator, because some seats have not said that they are empty.
    SilentSeats,
    /// This creator has not reported data yet.
    ReportOf(NodeId),
    /// There is nothing to join until this host's data has a seat.
    SeatFor(NodeId),
    /// There is nothing to join, and only an operator can name a creator.
    Data,
}

impl Creation {
    /// Returns true if a creator has been allowed to begin, or may be by a ballot that `is_undecided`. A voter then no longer
    /// gives out the decision `bootstrap`.
    pub(super) fn is_begun(self, is_undecided: bool) -> bool {
        self.creator.is_some() && (self.may_have_data || self.is_forced || is_undecided)
    }
}

impl CreatorFacts<'_> {
    pub(crate) fn task(&self) -> Option<Task> {
        if self.server.has_any_data() {
            return None;
        }

        let is_lost = self.own_copy_state() == CopyState::Lost;
        if !is_lost && self.may_create() {
            Some(Task::Create)
        } else if self.may_appoint() {
            Some(Task::Apply)
        } else {
            (is_lost && self.full_voter.is_some()).then_some(Task::Renumber)
        }
    }

    /// Returns why an empty server has no cluster to join, while no seat is full.
    pub(crate) fn lack(&self) -> Lack {
        if let Some(host) = self.unseated_data {
            Lack::SeatFor(host)
        } else if self.pending_creator() == Some(self.me)
            && self.awaits_reports()
            && !self.may_create()
        {
            Lack::SilentSeats
        } else if let Some(creator) = self.pending_creator() {
            Lack::ReportOf(creator)
        } else if self.may_have_data() {
            Lack::Data
        } else {
            Lack::SilentSeats
        }
    }

    /// Returns true if the role of creator is this host's to take.
    pub(super) fn may_appoint(&self) -> bool {
        self.is_role_free() && self.silent_seats().next().is_none()
    }

    /// Returns true if this voter consents to a new creator. The proposer has checked the rest against the same seats.
    pub(super) fn allows_new_creator(&self) -> bool {
        !self.may_have_data() && self.unseated_data.is_none() && !self.server.has_any_data()
    }

    /// Returns true if this voter consents to the `proposed` seats, as far as they let the creator begin.
    pub(super) fn allows_creation(&self, proposed: &Seats) -> bool {
        let has_begun = |seats: &Seats| {
            let seat = seats
                .creation
                .creator
                .and_then(|creator| seats.entry_of(creator));
            seat.is_some_and(Seat::has_had_data)
        };
        let begins = has_begun(proposed) && !has_begun(self.seats);
        !begins || proposed.creation.is_forced || !self.server.may_bootstrap()
    }

    /// Returns the holders that have not said that they are empty. For a launcher, only a report says that.
    pub(crate) fn silent_seats(&self) -> impl Iterator<Item = NodeId> {
        let silent = self.remaining_seats().filter(|seat| {
            seat.copy_state != CopyState::Empty || self.awaits_report_of(seat.holder)
        });
        silent.map(|seat| seat.holder)
    }

    /// Returns a holder whose server may have copied the data, but has not reported that.
    pub(crate) fn joiner(&self) -> Option<NodeId> {
        let mut seats = self.remaining_seats();
        Some(
            seats
                .find(|seat| seat.copy_state == CopyState::Joining)?
                .holder,
        )
    }

    /// Returns the number of lower seats, which come first in the choice of the creator.
    pub(super) fn rank(&self) -> usize {
        let seats = self.remaining_seats();
        seats.take_while(|seat| seat.holder != self.me).count()
    }

    /// Returns what the voters must remember about the creation, if the seats change to `next`.
    pub(super) fn next_creation(&self, next: &Seats) -> Creation {
        let loses_unknown_creator = self
            .unknown_creator()
            .is_some_and(|creator| next.entry_of(creator).is_none());
        let has_data = next.entries.iter().any(Seat::has_had_data);
        // Only a voter's own agent says that it has given out the decision, and a report can still take that back.
        let loses_voter = self
            .seats
            .occupied()
            .any(|seat| next.entry_of(seat.holder).is_none());

        Creation {
            may_have_data: self.has_sign_of_data()
                || (self.may_be_bootstrapped && loses_voter)
                || has_data
                || loses_unknown_creator,
            ..next.creation
        }
    }

    /// Returns the creator, if it holds a seat that has not had data since it was named.
    pub(crate) fn pending_creator(&self) -> Option<NodeId> {
        let creation = self.seats.creation;
        let mut seats = self.remaining_seats();
        let seat = seats.find(|seat| Some(seat.holder) == creation.creator)?;

        let is_pending = !seat.has_had_data() && (creation.is_forced || !self.may_have_data());
        is_pending.then_some(seat.holder)
    }

    fn may_create(&self) -> bool {
        let creation = self.seats.creation;
        if creation.creator != Some(self.me) || self.seats.seat_of(self.me).is_none() {
            return false;
        }
        // Whatever the others have written since, they have had no cluster to join.
        if self.server.data == LocalData::Unwritten && self.server.was_told_to_create {
            return true;
        }
        if self.server.has_run {
            return false;
        }

        // This host's own seat is full if the response to its server's report was lost.
        let is_others_data = |seat: &Seat| seat.has_used_ordinal() && seat.holder != self.me;
        let may_have_other_data = self.has_had_report
            || self.may_be_bootstrapped
            || self.awaits_reports()
            || self.unseated_data.is_some()
            || self.seats.entries.iter().any(is_others_data);
        creation.is_forced || !may_have_other_data
    }

    fn is_role_free(&self) -> bool {
        self.allows_new_creator() && self.pending_creator().is_none()
    }

    fn awaits_reports(&self) -> bool {
        self.remaining_seats()
            .any(|seat| self.awaits_report_of(seat.holder))
    }

    fn awaits_report_of(&self, holder: NodeId) -> bool {
        self.server.is_empty_launcher() && self.unreported.contains(&holder)
    }

    pub(crate) fn may_have_data(&self) -> bool {
        self.has_sign_of_data() || self.may_be_bootstrapped
    }

    fn has_sign_of_data(&self) -> bool {
        self.seats.creation.may_have_data
            || self.has_had_report
            || self.seats.entries.iter().any(Seat::has_had_data)
            || self
                .unknown_creator()
                .is_some_and(|creator| self.gone.contains(&creator))
    }

    /// Returns the creator of seats that were stored without their contents. It may have created the cluster without a ballot.
    fn unknown_creator(&self) -> Option<NodeId> {
        let seat = self.seats.entry_of(self.seats.creation.creator?)?;
        (seat.copy_state == CopyState::Unknown).then_some(seat.holder)
    }

    pub(crate) fn own_copy_state(&self) -> CopyState {
        let seat = self.seats.entry_of(self.me);
        seat.map_or(CopyState::Unknown, |seat| {
            seat.copy_state.after(self.server)
        })
    }

    fn remaining_seats(&self) -> impl Iterator<Item = &Seat> {
        let seats = self.seats.numbered().map(|(_, seat)| seat);
        seats.filter(|seat| !seat.is_vacant && !self.gone.contains(&seat.holder))
    }
}
