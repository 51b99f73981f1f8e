//! Decides which host has the data of a seat whose holder has not.
//!
//! A server presents the cluster's id and its ordinal, which it keeps with its data. If it presents nothing, its agent
//! takes it for the server that last reported under the same id. That agent checks the claim and announces it, and the
//! voters then give it the seat.

use std::time::{Duration, Instant};

use super::{
    content::Content,
    departures::{is_listed_as_running, proof_of_departure, was_at},
    evidence::Departure,
    identity::{DataIdentity, Refusal},
    notes::Notes,
    peers::Seating,
    policy::{Policy, seeks_vote},
    seats::{Heir, Seat},
};
use crate::{
    membership::{Member, MemberStatus, ReservedTag},
    node::NodeId,
};

/// Time for which a holder may still seem alive after its data has moved. One that is alive for longer has a second copy.
const MOVE_TIME: Duration = Duration::from_secs(5);

impl Policy<'_> {
    /// Returns the live host without a seat that inherits `seat`.
    pub(super) fn heir_of(&self, seat: &Seat) -> Option<Heir> {
        let is_settled =
            !seat.is_vacant && seat.former.is_none() && !self.is_open_to(seat, seat.ordinal);
        if is_settled || (seat.is_vacant && !self.has_free_seat()) {
            return None;
        }

        let heir = |host: &Member, ordinal| Heir {
            agent: host.id,
            ordinal,
        };
        if seat.is_reserved()
            && let Some(host) = self.unseated_hosts().find(|host| host.id == seat.holder)
        {
            return Some(heir(host, seat.ordinal));
        }

        let announced = self.unseated_hosts().find_map(|host| {
            let ordinal = Notes::of(host).heir_of?;
            self.is_open_to(seat, ordinal).then(|| heir(host, ordinal))
        });
        announced.or_else(|| Some(heir(self.asker_on_host_of(seat)?, seat.ordinal)))
    }

    /// Returns the seat that `agent` inherits, with its ordinal there.
    pub(super) fn inheritance_of(&self, agent: NodeId) -> Option<(&Seat, u32)> {
        self.seats.entries.iter().find_map(|seat| {
            let heir = self.heir_of(seat).filter(|heir| heir.agent == agent)?;
            Some((seat, heir.ordinal))
        })
    }

    /// Returns a waiting host that has data, while no seat has any or has an heir. It outranks every holder.
    pub(super) fn stranded_copy(&self) -> Option<NodeId> {
        let has_data =
            |seat: &Seat| seat.is_reserved() || (!seat.is_vacant && self.is_full(&seat.holder));
        let seats = &self.seats.entries;
        if !self.bootstrap.has_report_about(self.cluster_id)
            || seats
                .iter()
                .any(|seat| has_data(seat) || self.heir_of(seat).is_some())
        {
            return None;
        }

        let host = self.unseated_hosts().find(|host| {
            self.is_full(&host.id)
                && seeks_vote(host)
                && ReservedTag::Held.of(&host.tags).is_none()
                && Notes::of(host).refusal.is_none()
        });
        Some(host?.id)
    }

    /// Returns true if the live `voter` must give its seat to a host that has data.
    pub(super) fn is_outranked(&self, voter: NodeId) -> bool {
        let Some(seat) = self.seats.entry_of(voter) else {
            return false;
        };
        self.heir_of(seat).is_some() || self.stranded_copy().is_some()
    }

    /// Returns the heirs for which seats are reserved.
    pub(super) fn awaited_heirs(&self) -> impl Iterator<Item = NodeId> {
        let reserved = self.seats.entries.iter().filter(|seat| seat.is_reserved());
        reserved
            .map(|seat| seat.holder)
            .filter(|heir| self.seats.entry_of(*heir).is_none())
    }

    /// Returns true if the data with this `ordinal` may take `seat`.
    fn is_open_to(&self, seat: &Seat, ordinal: u32) -> bool {
        if seat.ordinal == ordinal {
            return seat.is_vacant || seat.content == Content::Lost || !self.is_live(&seat.holder);
        }

        let has_other_data = seat.is_reserved() || (!seat.is_vacant && self.is_full(&seat.holder));
        seat.former == Some(ordinal) && !has_other_data
    }

    /// Returns a new agent on the host of a full seat, if a plain request has asked it for a seat. That request does not
    /// say whether the data is still there, so the agent goes on as the same member until its server says otherwise.
    fn asker_on_host_of(&self, seat: &Seat) -> Option<&Member> {
        let departure = proof_of_departure(seat.holder, self)?;
        let is_same_host = matches!(departure, Departure::NewAgent | Departure::Namesake);
        if !is_same_host || seat.is_vacant || !self.is_full(&seat.holder) {
            return None;
        }

        self.unseated_hosts().find(|host| {
            Notes::of(host).has_empty_server
                && was_at(seat.holder, seat.ip, host.addr, self.membership)
        })
    }

    fn has_free_seat(&self) -> bool {
        self.seats.occupied().count() < self.target_size
    }

    fn unseated_hosts(&self) -> impl Iterator<Item = &Member> {
        let hosts = self.membership.active_servers();
        hosts.filter(|host| self.seats.entry_of(host.id).is_none())
    }
}

impl Seating<'_> {
    /// Returns the ordinal of the local data, if this host may take that data's seat and does not have it yet.
    ///
    /// # Errors
    /// Fails if the data belongs to another cluster, if its member may still run elsewhere, or if later data has filled
    /// its seat.
    pub(super) fn claim(&self, now: Instant) -> Result<Option<u32>, Refusal> {
        let Some(ordinal) = self.ordinal_of_local_data()? else {
            return Ok(None);
        };
        let Some(seat) = self.seats.home_of(ordinal) else {
            return self.claim_without_seat(ordinal);
        };
        if seat.holder == self.me {
            return Ok((seat.is_vacant || seat.ordinal != ordinal).then_some(ordinal));
        }

        let policy = &self.policy;
        let has_holder = seat.ordinal == ordinal
            && (seat.is_reserved() || (!seat.is_vacant && seat.content != Content::Lost));
        if !has_holder && policy.is_open_to(seat, ordinal) {
            return Ok(Some(ordinal));
        }
        if !has_holder {
            return self.claim_without_seat(ordinal);
        }

        let holder = self.name_of(seat.holder);
        let is_copy = self.presented.is_some_and(|presented| presented.is_copy);
        if !policy.is_live(&seat.holder) && self.has_stopped(seat, is_copy, now) {
            Ok(Some(ordinal))
        } else if is_copy {
            Err(Refusal::Copy { ordinal, holder })
        } else {
            Err(Refusal::HolderMayRun { ordinal, holder })
        }
    }

    /// Data of a member that has been replaced starts again only if it is all that is left.
    fn claim_without_seat(&self, ordinal: u32) -> Result<Option<u32>, Refusal> {
        let policy = &self.policy;
        let creation = self.seats.creation;
        let is_other_full = |seat: &Seat| {
            seat.holder != self.me
                && (seat.is_reserved() || (!seat.is_vacant && policy.is_full(&seat.holder)))
        };
        let creator = creation
            .creator
            .and_then(|creator| self.seats.entry_of(creator));
        let is_given_up = creation.is_forced && creator.is_some_and(|seat| !seat.has_had_data());

        if !policy.has_live_majority() {
            Err(Refusal::Unknown(ordinal))
        } else if is_given_up || self.seats.entries.iter().any(is_other_full) {
            Err(Refusal::Replaced(ordinal))
        } else {
            Ok(self.seats.entry_of(self.me).map(|_seat| ordinal))
        }
    }

    /// Returns true if the holder of the presented data is still alive well after the server has presented it.
    pub(super) fn proves_copy(&self, presented_at: Instant, now: Instant) -> bool {
        let Err(Refusal::HolderMayRun { ordinal, .. }) = self.claim(now) else {
            return false;
        };

        let members = &self.view.membership.members;
        let holder = self
            .seats
            .home_of(ordinal)
            .and_then(|seat| members.get(&seat.holder));
        now >= presented_at + MOVE_TIME
            && holder.is_some_and(|holder| holder.status == MemberStatus::Alive)
    }

    /// Returns true if this host has the address at which the holder of `seat` last ran.
    pub(super) fn is_on_host_of(&self, seat: &Seat) -> bool {
        let membership = self.view.membership;
        let me = membership.members.get(&self.me);
        me.is_some_and(|me| was_at(seat.holder, seat.ip, me.addr, membership))
    }

    fn ordinal_of_local_data(&self) -> Result<Option<u32>, Refusal> {
        let known = self.view.cluster.id;

        match self.presented.map(|presented| presented.identity) {
            Some(DataIdentity {
                cluster_id,
                ordinal,
            }) if cluster_id == known => Ok(Some(ordinal)),
            Some(DataIdentity { cluster_id, .. }) => Err(Refusal::OtherCluster {
                presented: cluster_id,
                known,
            }),
            None if self.seats.entry_of(self.me).is_some() => Ok(None),
            None => {
                let is_own_server = |holder| {
                    holder != self.me
                        && self.view.bootstrap.current_agent_of(holder, known) == self.me
                };
                let mut seats = self.seats.entries.iter();
                Ok(seats
                    .find(|seat| is_own_server(seat.holder))
                    .map(|seat| seat.ordinal))
            }
        }
    }

    /// Returns true if nothing suggests that the server of `seat`, whose agent is down, still runs.
    fn has_stopped(&self, seat: &Seat, is_copy: bool, now: Instant) -> bool {
        let policy = &self.policy;
        if self.is_on_host_of(seat) || proof_of_departure(seat.holder, policy).is_some() {
            return true;
        }

        !is_copy
            && !is_listed_as_running(seat.holder, seat.ip, policy, self.view)
            && policy
                .replaceable_at(seat.holder)
                .is_some_and(|at| at <= now)
    }
}
