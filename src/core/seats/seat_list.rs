//! Gives each voter a numbered seat, which its successor inherits, and an ordinal, which no other member ever has.
//!
//! A seat also records whether its holder has data, and the ordinal of the data that it had before, so that this data can
//! return to it. The seats are part of the value that each ballot chooses. A stored list may lack them.
//! An agent that has such a list derives the seats from the last ones that it knew, and the best derivation wins.

use std::{cmp::Reverse, net::IpAddr};

use minicbor::{Decode, Encode};
use serde::{Deserialize, Serialize};

use super::{
    copies::PlannedStop,
    copy_state::CopyState,
    voter_list::{VoterList, Voters},
};
use crate::node::NodeId;

/// The seats of one list of voters.
#[derive(
    Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Encode, Decode,
)]
pub(crate) struct Seats {
    /// The index of that list.
    #[n(0)]
    pub(super) index: u64,
    /// The order of the fields makes the better derivation the lesser value.
    #[n(1)]
    pub(super) derivation: Derivation,
    /// The number of seats.
    #[n(2)]
    pub(super) size: usize,
    /// The seats in order, and then the voters that wait for one, as during a handover.
    #[n(3)]
    pub(super) entries: Vec<Seat>,
    #[n(4)]
    pub(super) highest_ordinal: u32,
    #[n(5)]
    pub(crate) creation: Creation,
}

#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Encode, Decode,
)]
pub(crate) struct Seat {
    /// The present holder. A vacant seat has its last one, or the heir for which it is reserved.
    #[n(0)]
    pub(super) holder: NodeId,
    #[n(1)]
    pub(crate) ordinal: u32,
    /// The holder's last address.
    #[n(2)]
    pub(super) ip: Option<IpAddr>,
    #[n(3)]
    pub(super) is_vacant: bool,
    #[n(4)]
    #[cbor(default)]
    #[serde(default, rename = "content")]
    pub(crate) copy_state: CopyState,
    /// The ordinal of the last data that has left this seat, until the seat is full again.
    #[n(5)]
    pub(super) former: Option<u32>,
    /// Set from the time that the holder may take its server out of service.
    #[n(6)]
    #[serde(default, rename = "going", skip_serializing_if = "Option::is_none")]
    pub(super) planned_stop: Option<PlannedStop>,
}

/// A host without a seat that has the data of the member with this `ordinal`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Heir {
    pub(super) agent: NodeId,
    pub(super) ordinal: u32,
}

/// The last time that the seats had to be derived. All zero if every change has carried them.
#[derive(
    Debug,
    Clone,
    Copy,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
    Encode,
    Decode,
)]
pub(super) struct Derivation {
    /// The index of the list that came without seats.
    #[n(0)]
    pub(super) index: u64,
    /// The number of changes since the last seats that were known.
    #[n(1)]
    pub(super) changes: u64,
}

/// What the voters have agreed about the creation of the server's cluster.
#[derive(
    Debug,
    Clone,
    Copy,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
    Encode,
    Decode,
)]
pub(crate) struct Creation {
    /// The only host that may create the cluster.
    #[n(0)]
    pub(crate) creator: Option<NodeId>,
    /// True if an operator has named that host.
    #[n(1)]
    pub(super) is_forced: bool,
    /// True once a server may have data that the present voters cannot account for. Only an operator can then name a
    /// creator.
    #[n(2)]
    pub(super) may_have_data: bool,
}

/// What a node knows about the hosts when it fits the seats to another list.
pub(super) struct Hosts<'a> {
    /// The number of voters to aim for.
    pub(super) target_size: usize,
    pub(super) ip_of: &'a dyn Fn(NodeId) -> Option<IpAddr>,
    pub(super) is_full: &'a dyn Fn(NodeId) -> bool,
    pub(super) heir_of: &'a dyn Fn(&Seat) -> Option<Heir>,
}

impl Seat {
    fn new(holder: NodeId, ordinal: u32, ip: Option<IpAddr>) -> Self {
        Self {
            holder,
            ordinal,
            ip,
            is_vacant: false,
            copy_state: CopyState::Unknown,
            former: None,
            planned_stop: None,
        }
    }

    /// Returns true between the two ballots of an inheritance: the removal of the holder, and the addition of its heir.
    pub(super) fn is_reserved(&self) -> bool {
        self.is_vacant && self.copy_state == CopyState::Full
    }

    pub(super) fn has_had_data(&self) -> bool {
        self.has_used_ordinal() || self.former.is_some()
    }

    pub(super) fn has_used_ordinal(&self) -> bool {
        matches!(
            self.copy_state,
            CopyState::Joining | CopyState::Full | CopyState::Lost
        )
    }

    /// Separates the seat from any data that it has, and remembers whose that was.
    fn release_data(&mut self) {
        match self.copy_state {
            CopyState::Full => self.former = Some(self.ordinal),
            // A seat that still remembers earlier data has not been full since, so that data comes first.
            CopyState::Joining | CopyState::Lost => {
                self.former = self.former.or(Some(self.ordinal))
            }
            CopyState::Unknown | CopyState::Empty => {}
        }
        self.copy_state = CopyState::Unknown;
    }

    fn receive_data(&mut self, ordinal: u32) {
        self.ordinal = ordinal;
        self.copy_state = CopyState::Full;
        self.former = None;
    }
}

impl Seats {
    /// Seats the initial members in the order of their ordinals.
    pub(super) fn initial(founders: impl Iterator<Item = (NodeId, IpAddr)>) -> Self {
        let seats = (1..)
            .zip(founders)
            .map(|(ordinal, (holder, ip))| Seat::new(holder, ordinal, Some(ip)));
        let entries: Vec<_> = seats.collect();

        Self {
            index: 0,
            derivation: Derivation::default(),
            size: entries.len(),
            highest_ordinal: entries.last().map_or(0, |last| last.ordinal),
            entries,
            creation: Creation::default(),
        }
    }

    /// Returns true if these are valid seats for `list`.
    pub(super) fn describes(&self, list: &VoterList) -> bool {
        let holders: Voters = self.occupied().map(|seat| seat.holder).collect();
        self.index == list.index
            && holders == list.voters
            && self.occupied().count() == holders.len()
            && self.size <= self.entries.len()
    }

    /// Returns the voters' entries in order.
    pub(super) fn occupied(&self) -> impl Iterator<Item = &Seat> {
        self.entries.iter().filter(|seat| !seat.is_vacant)
    }

    /// Returns all seats, each with its number.
    pub(crate) fn numbered(&self) -> impl Iterator<Item = (u32, &Seat)> {
        (1..).zip(self.entries.iter().take(self.size))
    }

    /// Returns the seat that `id` holds, and its number.
    pub(crate) fn seat_of(&self, id: NodeId) -> Option<(u32, &Seat)> {
        self.numbered()
            .find(|(_, seat)| seat.holder == id && !seat.is_vacant)
    }

    /// Returns the seats of `next`, a later list.
    pub(super) fn follow(&self, next: &VoterList, hosts: &Hosts<'_>) -> Self {
        let mut seats = Self {
            index: next.index,
            ..self.clone()
        };

        let has_data = self
            .entries
            .iter()
            .any(|seat| seat.copy_state == CopyState::Full);
        for seat in &mut seats.entries {
            // A server that makes plain requests may have finished its copy without reporting that.
            if has_data
                && seat.copy_state == CopyState::Empty
                && !next.voters.contains(&seat.holder)
            {
                seat.former.get_or_insert(seat.ordinal);
            }
            if seat.is_vacant || !next.voters.contains(&seat.holder) {
                vacate(seat, hosts);
            }
        }
        for &voter in &next.voters {
            if !self.occupied().any(|seat| seat.holder == voter) {
                seats.add(voter, hosts);
            }
        }
        seats.fill_vacancies();
        seats.resize(hosts.target_size);
        seats
    }

    /// Returns the seats of `next`, a later list that has come without them. The changes in between may also have named
    /// a creator.
    pub(super) fn derive(&self, next: &VoterList, hosts: &Hosts<'_>) -> Self {
        let mut seats = self.follow(next, hosts);
        seats.derivation = Derivation {
            index: next.index,
            changes: next.index.saturating_sub(self.index),
        };
        seats.creation.may_have_data = true;
        seats
    }

    /// Returns the entry of the voter `id`, even if that still waits for a seat.
    pub(crate) fn entry_of(&self, id: NodeId) -> Option<&Seat> {
        self.entries.get(self.position_of(id)?)
    }

    /// Returns the seat in which the data with this `ordinal` is, or last was.
    pub(super) fn home_of(&self, ordinal: u32) -> Option<&Seat> {
        self.entries.get(self.position_of_data(ordinal)?)
    }

    pub(super) fn entry_mut(&mut self, id: NodeId) -> Option<&mut Seat> {
        let position = self.position_of(id)?;
        self.entries.get_mut(position)
    }

    /// Makes the voter `id`, which has lost its data, a new member in the same seat.
    pub(super) fn renumber(&mut self, id: NodeId) {
        if let Some(position) = self.position_of(id) {
            self.renumber_at(position);
            self.entries[position].copy_state = CopyState::Empty;
        }
    }

    /// Gives the voter `id` the `ordinal` and the seat of the data that it has presented. The holder of that seat gets
    /// the one that `id` leaves.
    pub(super) fn give_back(&mut self, id: NodeId, ordinal: u32) {
        let Some(own) = self.position_of(id) else {
            return;
        };
        let home = self.position_of_data(ordinal).unwrap_or(own);
        self.highest_ordinal = self.highest_ordinal.max(ordinal);

        if own != home {
            for position in [own, home] {
                if self.entries[position].has_used_ordinal()
                    || self.entries[position].ordinal == ordinal
                {
                    self.renumber_at(position);
                }
            }
            let former = self.entries[own].former;
            self.entries.swap(own, home);
            self.entries[own].former = former;
        }
        self.entries[home].receive_data(ordinal);
    }

    /// Makes `id` the creator on an operator's word. Earlier data then has no seat to return to, and its ordinals
    /// are not used again.
    pub(super) fn force_creator(&mut self, id: NodeId) {
        self.creation.creator = Some(id);
        self.creation.is_forced = true;

        for position in 0..self.entries.len() {
            if self.entries[position].has_had_data() {
                self.renumber_at(position);
                self.entries[position].former = None;
            }
        }
        if let Some(seat) = self.entry_mut(id) {
            seat.copy_state = CopyState::Empty;
        }
    }

    /// Returns these seats without their contents, as a stored record of version 1 has them.
    pub(super) fn without_contents(&self) -> Self {
        let mut seats = self.clone();
        for seat in &mut seats.entries {
            seat.copy_state = CopyState::Unknown;
            seat.former = None;
            seat.planned_stop = None;
        }
        seats
    }

    /// Returns true if these are better derived than `other`, or are the same seats with their contents.
    pub(super) fn is_better_than(&self, other: &Self) -> bool {
        (self.without_contents(), Reverse(self)) < (other.without_contents(), Reverse(other))
    }

    fn position_of(&self, id: NodeId) -> Option<usize> {
        let mut entries = self.entries.iter();
        entries.position(|seat| seat.holder == id && !seat.is_vacant)
    }

    fn position_of_data(&self, ordinal: u32) -> Option<usize> {
        let mut entries = self.entries.iter();
        entries.position(|seat| seat.ordinal == ordinal || seat.former == Some(ordinal))
    }

    fn next_ordinal(&mut self) -> u32 {
        self.highest_ordinal = self.highest_ordinal.saturating_add(1);
        self.highest_ordinal
    }

    fn renumber_at(&mut self, position: usize) {
        let ordinal = self.next_ordinal();
        let seat = &mut self.entries[position];
        seat.release_data();
        seat.ordinal = ordinal;
    }

    /// Adds `voter` behind the seats, unless one is reserved for it.
    fn add(&mut self, voter: NodeId, hosts: &Hosts<'_>) {
        let mut seats = self.entries.iter_mut();
        if let Some(seat) = seats.find(|seat| seat.is_reserved() && seat.holder == voter) {
            seat.is_vacant = false;
            return;
        }

        let ordinal = self.next_ordinal();
        self.entries
            .push(Seat::new(voter, ordinal, (hosts.ip_of)(voter)));
    }

    /// Moves the voters that wait for a seat into the vacant ones.
    fn fill_vacancies(&mut self) {
        let unseated = self.entries.split_off(self.size);

        for voter in unseated.into_iter().filter(|entry| !entry.is_vacant) {
            // A host that returns, even with a new agent, gets its old seat if that is vacant, so that no two entries name it.
            let vacant = self.entries.iter_mut().filter(|seat| seat.is_vacant);
            let drawbacks = |seat: &&mut Seat| {
                (
                    seat.is_reserved(),
                    seat.holder != voter.holder,
                    seat.ip != voter.ip,
                )
            };
            match vacant.min_by_key(drawbacks) {
                Some(seat) => {
                    seat.release_data();
                    *seat = Seat {
                        ip: voter.ip.or(seat.ip),
                        former: seat.former,
                        ..voter
                    };
                }
                None => self.entries.push(voter),
            }
        }
    }

    /// Approaches `target_size`, by new seats for the voters that wait for one, or by dropping vacant seats from
    /// the end. One in between stays, so that no seat is renumbered. So does one that has had data, because a server such as
    /// MinIO lays its data out by the number of its peers.
    fn resize(&mut self, target_size: usize) {
        self.size = self.size.max(target_size.min(self.entries.len()));

        let is_unused = |seat: &mut Seat| seat.is_vacant && !seat.has_had_data();
        while self.size > target_size && self.entries.pop_if(is_unused).is_some() {
            self.size -= 1;
        }
    }
}

/// Makes `seat` vacant, or reserves it if the data has an heir.
fn vacate(seat: &mut Seat, hosts: &Hosts<'_>) {
    let heir = (hosts.heir_of)(seat);

    if !seat.is_vacant {
        if (hosts.is_full)(seat.holder) {
            seat.copy_state = CopyState::Full;
        }
        seat.release_data();
        seat.is_vacant = true;
        seat.planned_stop = None;
    }
    if let Some(heir) = heir {
        seat.holder = heir.agent;
        seat.ip = (hosts.ip_of)(heir.agent).or(seat.ip);
        seat.receive_data(heir.ordinal);
    }
}

#[cfg(test)]
mod tests;
