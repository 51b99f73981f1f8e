//! Gives each voter a numbered seat, which its successor inherits, and an ordinal, which no other member ever has.
//!
//! The seats are part of the value that each ballot chooses. Releases before 0.9.0 stored lists without them.
//! An agent that has such a list derives the seats from the last ones that it knew, and the best derivation wins.

use std::net::IpAddr;

use minicbor::{Decode, Encode};
use serde::{Deserialize, Serialize};

use super::voter_list::{VoterList, Voters};
use crate::node::NodeId;

/// The seats of one list of voters.
#[derive(
    Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Encode, Decode,
)]
pub(super) struct Seats {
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
    pub(super) creation: Creation,
}

#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Encode, Decode,
)]
pub(super) struct Seat {
    /// The present holder, or the last one if the seat is vacant.
    #[n(0)]
    pub(super) holder: NodeId,
    #[n(1)]
    pub(super) ordinal: u32,
    /// The holder's last address.
    #[n(2)]
    pub(super) ip: Option<IpAddr>,
    #[n(3)]
    pub(super) is_vacant: bool,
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
pub(super) struct Creation {
    /// The only host that may create the cluster.
    #[n(0)]
    pub(super) creator: Option<NodeId>,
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
    /// Returns the agent that runs beside a former voter's data.
    pub(super) current_agent_of: &'a dyn Fn(NodeId) -> NodeId,
}

impl Seats {
    /// Seats the initial members in the order of their ordinals.
    pub(super) fn initial(founders: impl Iterator<Item = (NodeId, IpAddr)>) -> Self {
        let seats = (1..).zip(founders).map(|(ordinal, (holder, ip))| Seat {
            holder,
            ordinal,
            ip: Some(ip),
            is_vacant: false,
        });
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
    pub(super) fn numbered(&self) -> impl Iterator<Item = (u32, &Seat)> {
        (1..).zip(self.entries.iter().take(self.size))
    }

    /// Returns the seat that `id` holds, and its number.
    pub(super) fn seat_of(&self, id: NodeId) -> Option<(u32, &Seat)> {
        self.numbered()
            .find(|(_, seat)| seat.holder == id && !seat.is_vacant)
    }

    /// Returns the seats of `next`, a later list.
    pub(super) fn follow(&self, next: &VoterList, hosts: &Hosts<'_>) -> Self {
        let mut seats = Self {
            index: next.index,
            ..self.clone()
        };

        for seat in &mut seats.entries {
            seat.is_vacant |= !next.voters.contains(&seat.holder);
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

    /// Records the present address of the voter `id`.
    pub(super) fn set_ip(&mut self, id: NodeId, ip: IpAddr) {
        for seat in &mut self.entries {
            if seat.holder == id && !seat.is_vacant {
                seat.ip = Some(ip);
            }
        }
    }

    /// Adds `voter` behind the seats. A new agent beside a former voter's data gets that voter's seat and ordinal
    /// instead, because the server is the same member.
    fn add(&mut self, voter: NodeId, hosts: &Hosts<'_>) {
        let ip = (hosts.ip_of)(voter);

        let inherited = self.entries.iter_mut().find(|seat| {
            seat.is_vacant && seat.holder != voter && (hosts.current_agent_of)(seat.holder) == voter
        });
        if let Some(seat) = inherited {
            seat.holder = voter;
            seat.ip = ip.or(seat.ip);
            seat.is_vacant = false;
            return;
        }

        self.highest_ordinal = self.highest_ordinal.saturating_add(1);
        self.entries.push(Seat {
            holder: voter,
            ordinal: self.highest_ordinal,
            ip,
            is_vacant: false,
        });
    }

    /// Moves the voters that wait for a seat into the vacant ones.
    fn fill_vacancies(&mut self) {
        let unseated = self.entries.split_off(self.size);

        for voter in unseated.into_iter().filter(|entry| !entry.is_vacant) {
            // A host that returns, even with a new agent, gets its old seat if that is vacant, so that no two entries name it.
            let vacant = self.entries.iter_mut().filter(|seat| seat.is_vacant);
            match vacant.min_by_key(|seat| (seat.holder != voter.holder, seat.ip != voter.ip)) {
                Some(seat) => {
                    let ip = voter.ip.or(seat.ip);
                    *seat = Seat { ip, ..voter };
                }
                None => self.entries.push(voter),
            }
        }
    }

    /// Approaches `target_size`, by new seats for the voters that wait for one, or by dropping vacant seats from
    /// the end. One in between stays, so that no seat is renumbered.
    fn resize(&mut self, target_size: usize) {
        self.size = self.size.max(target_size.min(self.entries.len()));

        while self.size > target_size && self.entries.pop_if(|seat| seat.is_vacant).is_some() {
            self.size -= 1;
        }
    }
}

#[cfg(test)]
mod tests;
