//! Builds the seats that a node proposes, and checks those that others propose.

use std::time::Instant;

use super::{
    copy_state::CopyState,
    creator::{CreatorFacts, Task},
    seat_list::{Hosts, Seats},
    seating::Seating,
    voter_list::{VoterList, Voters},
};
use crate::{bootstrap::DataLoss, node::NodeId};

/// The turn of a change that can wait for the others' news, or for their own ballots.
pub(super) const LATER_TURN: u32 = 2;

/// What the local server and the operator ask of this voter's seat.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Requests {
    /// True if an operator makes this host the creator.
    pub(super) is_ordered: bool,
    /// The ordinal that the local data takes back.
    pub(super) claim: Option<u32>,
    /// True if the server has been told to create the cluster, and is reporting data.
    pub(super) is_creating: bool,
    /// True if the server waits for the choice of a creator.
    pub(super) is_waiting: bool,
}

impl CreatorFacts<'_> {
    /// Makes the next change that follows from `requests` and from the server's reports, and returns its turn.
    pub(super) fn change_own_seat(&self, seats: &mut Seats, requests: Requests) -> u32 {
        if requests.is_ordered {
            seats.force_creator(self.me);
            return 0;
        }
        if let Some(ordinal) = requests.claim {
            seats.give_back(self.me, ordinal);
            return 0;
        }

        let is_creating = requests.is_creating && seats.creation.creator == Some(self.me);
        if let Some(seat) = seats.entry_mut(self.me) {
            let copy_state = if is_creating {
                CopyState::Full
            } else {
                seat.copy_state.after(self.server)
            };
            if copy_state != seat.copy_state {
                seat.copy_state = copy_state;
                seat.former.take_if(|_former| copy_state == CopyState::Full);
                return 0;
            }
        }

        let task = self.task();
        if task == Some(Task::Apply) && requests.is_waiting {
            seats.creation.creator = Some(self.me);
            seats.creation.is_forced = false;
            return LATER_TURN.saturating_mul(self.rank().try_into().unwrap_or(u32::MAX));
        }
        // The other servers may have lost their data too, and must have time to say so.
        if task == Some(Task::Renumber) && self.server.has_asked {
            seats.renumber(self.me);
        }
        LATER_TURN
    }
}

impl Seating<'_> {
    /// Returns the seats that this node proposes with the `voters` of the next list.
    pub(super) fn proposal(&self, voters: &Voters, now: Instant) -> Seats {
        let next = self.next_list(voters);
        let mut seats = self.rearrange(&next);

        if *voters == self.policy.list.voters {
            self.change_own_seat(&mut seats, now);
        }
        seats.creation = self.facts(now).next_creation(&seats);
        seats
    }

    /// Returns the turn in which this voter proposes other seats for the same voters, if it wants any.
    pub(super) fn turn_for_change(&self, now: Instant) -> Option<u32> {
        self.seats.entry_of(self.me)?;

        let mut seats = self.rearrange(self.policy.list);
        let turn = self.change_own_seat(&mut seats, now);
        (seats != *self.seats).then_some(turn)
    }

    /// Returns the seats of the present list, which this node has started after the loss of a majority. The lost voters
    /// may have chosen a creator, and may have given out `unseen_ordinals` that this node has not heard of.
    pub(super) fn after_loss(&self, unseen_ordinals: u32) -> Seats {
        let known = Seats {
            highest_ordinal: self.seats.highest_ordinal.saturating_add(unseen_ordinals),
            ..self.seats.clone()
        };
        let mut seats = self.with_hosts(|hosts| known.follow(self.policy.list, hosts));
        seats.creation.may_have_data = true;
        seats
    }

    /// Returns the seats of the present list, which has come without them.
    pub(super) fn derive(&self) -> Seats {
        self.with_hosts(|hosts| self.seats.derive(self.policy.list, hosts))
    }

    /// Returns true if this node consents to the seats that `proposer` wants for the `voters` of the next list.
    pub(super) fn agrees(
        &self,
        proposer: NodeId,
        voters: &Voters,
        seats: &Seats,
        now: Instant,
    ) -> bool {
        if !seats.describes(&self.next_list(voters)) {
            return false;
        }

        let facts = self.facts(now);
        if !facts.allows_creation(seats) {
            return false;
        }

        let proposed = seats.creation;
        if proposed.creator == self.seats.creation.creator {
            return true;
        }
        proposed.creator == Some(proposer) && (proposed.is_forced || facts.allows_new_creator())
    }

    /// Makes the next change that this voter wants for its own seat, and returns its turn.
    fn change_own_seat(&self, seats: &mut Seats, now: Instant) -> u32 {
        let requests = Requests {
            is_ordered: self.is_ordered_to_create(now),
            claim: self.claim(now).ok().flatten(),
            is_creating: self.intent.is_creating,
            is_waiting: self.intent.waits_until.is_some(),
        };
        let turn = self.facts(now).change_own_seat(seats, requests);

        let mark = self.wanted_mark(now);
        match seats.entry_mut(self.me) {
            Some(seat) if seat.planned_stop != mark => {
                seat.planned_stop = mark;
                0
            }
            Some(_) | None => turn,
        }
    }

    /// An order without consent to a loss lapses if another seat may have got data since it was checked.
    fn is_ordered_to_create(&self, now: Instant) -> bool {
        self.intent.order.is_some_and(|order| {
            let facts = self.facts(now);
            let may_have_copy = facts.full_voter.or(facts.joiner()).is_some();
            let is_safe = order.loss == DataLoss::Allowed || !may_have_copy;
            now < order.until && order.replaces == self.seats.creation && is_safe
        })
    }

    fn next_list(&self, voters: &Voters) -> VoterList {
        VoterList {
            index: self.seats.index.saturating_add(1),
            voters: voters.clone(),
        }
    }

    fn rearrange(&self, next: &VoterList) -> Seats {
        let mut seats = self.with_hosts(|hosts| self.seats.follow(next, hosts));

        // Each voter keeps only its own address up to date, because its view of the others may be behind.
        if let Some(ip) = self.ip_of(self.me)
            && let Some(seat) = seats.entry_mut(self.me)
        {
            seat.ip = Some(ip);
        }
        seats
    }

    fn with_hosts(&self, arrange: impl FnOnce(&Hosts<'_>) -> Seats) -> Seats {
        arrange(&Hosts {
            target_size: self.policy.target_size,
            ip_of: &|id| self.ip_of(id),
            is_full: &|id| self.policy.is_full(&id),
            heir_of: &|seat| self.policy.heir_of(seat),
        })
    }
}
