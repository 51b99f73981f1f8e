//! Says what is wrong with the data in the seats, for the status.

use std::time::Instant;

use super::{copy_state::CopyState, creator::Lack, notes::Notes, seating::Seating};

/// Why the seats do not all have their data. Each string is a host's name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DataProblem {
    /// No cluster is created, because the servers of these hosts have not asked for their peers.
    SilentSeats(Vec<String>),
    /// This host is to create the cluster, but has not reported data.
    CreatorWaits(String),
    /// The same for a host that is down.
    CreatorDown(String),
    /// Servers may have started before the agents could choose a creator. `is_awaited` is true if the local one is known to
    /// be empty, and so waits for one.
    NoCreator { is_awaited: bool },
    /// No seat has data, but this host has.
    Unseated(String),
    /// No seat is full, but the server of this host has been started to join, and may have copied the data.
    UnreportedCopy(String),
    /// The seats have had data, and none has any now.
    AllLost,
    /// The servers of the `empty` hosts have not reported data. `creator` is set if no other has ever done so either.
    MissingCopies {
        empty: Vec<String>,
        creator: Option<String>,
    },
    /// Every seat is full, but an endpoint check of these hosts fails outside a turn.
    FailingCopies(Vec<String>),
}

impl Seating<'_> {
    pub(super) fn data_problem(&self, now: Instant) -> Option<DataProblem> {
        // A server that says that its cluster runs follows the decision, and the status has other rules for its data.
        if self.view.cluster.established {
            return None;
        }

        let facts = self.facts(now);
        let is_own_seat_full =
            self.seats.entry_of(self.me).is_some() && self.policy.is_full(&self.me);
        if facts.full_voter.is_some() || is_own_seat_full {
            return self.missing_copies().or_else(|| self.failing_copies());
        }
        if facts.server.has_any_data() {
            return self
                .claim(now)
                .is_ok()
                .then(|| DataProblem::Unseated(self.name_of(self.me)));
        }

        let has_had_creator = self.seats.creation.creator.is_some();
        match facts.lack() {
            Lack::SeatFor(host) => {
                let member = self.view.membership.members.get(&host);
                let is_refused = member.is_some_and(|it| Notes::of(it).refusal.is_some());
                (!is_refused).then(|| DataProblem::Unseated(self.name_of(host)))
            }
            Lack::ReportOf(host) if self.policy.is_live(&host) => {
                Some(DataProblem::CreatorWaits(self.name_of(host)))
            }
            Lack::ReportOf(host) => Some(DataProblem::CreatorDown(self.name_of(host))),
            Lack::Data if let Some(host) = facts.joiner() => {
                Some(DataProblem::UnreportedCopy(self.name_of(host)))
            }
            Lack::Data if self.has_had_data() => Some(DataProblem::AllLost),
            Lack::Data => facts.server.has_asked.then_some(DataProblem::NoCreator {
                is_awaited: self.intent.route.has_launcher,
            }),
            Lack::SilentSeats => {
                let is_awaited = has_had_creator
                    || self
                        .policy
                        .live_voters()
                        .any(|voter| Notes::of(voter).awaits_creator);
                let silent = Vec::from_iter(facts.silent_seats().map(|host| self.name_of(host)));
                match self.seats.creation.creator {
                    Some(creator) if silent.is_empty() => {
                        Some(DataProblem::CreatorDown(self.name_of(creator)))
                    }
                    Some(_) | None => (is_awaited && !silent.is_empty())
                        .then_some(DataProblem::SilentSeats(silent)),
                }
            }
        }
    }

    fn failing_copies(&self) -> Option<DataProblem> {
        let holders = self.copies().holders.into_iter();
        let failing = holders.filter(|holder| holder.is_live && holder.has_failing_check);

        let names = Vec::from_iter(failing.map(|holder| holder.name));
        (!names.is_empty()).then_some(DataProblem::FailingCopies(names))
    }

    fn missing_copies(&self) -> Option<DataProblem> {
        let policy = &self.policy;
        // Refused data is a problem of its own.
        let empty = policy.live_voters().filter(|voter| {
            !policy.has_reported_copy(&voter.id) && Notes::of(voter).refusal.is_none()
        });
        let empty = Vec::from_iter(empty.map(|voter| voter.name.to_string()));
        if empty.is_empty() {
            return None;
        }

        let mut used = self
            .seats
            .entries
            .iter()
            .filter(|seat| matches!(seat.copy_state, CopyState::Full | CopyState::Lost));
        let only_holder = used
            .next()
            .map(|seat| seat.holder)
            .filter(|_holder| used.next().is_none());
        let creator = only_holder.filter(|holder| self.seats.creation.creator == Some(*holder));
        Some(DataProblem::MissingCopies {
            empty,
            creator: creator.map(|id| self.name_of(id)),
        })
    }
}
