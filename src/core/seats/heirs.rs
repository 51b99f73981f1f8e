//! Decides which host has the data of a seat whose holder has not.
//!
//! A server presents the cluster's id and its ordinal, which it keeps with its data. If it presents nothing, its agent
//! takes it for the server that last reported under the same id. That agent checks the claim and announces it, and the
//! voters then give it the seat.

use std::time::{Duration, Instant};

use super::{
    copy_state::CopyState,
    departures::{evidence_from, listed_power, proof_of_departure, was_at},
    evidence::Departure,
    identity::{DataIdentity, Refusal},
    notes::Notes,
    policy::{Policy, seeks_vote},
    renewal::LISTING_DELAY,
    seat_list::{Heir, Seat},
    seating::Seating,
};
use crate::{
    bootstrap::Attestation,
    discovery::Power,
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

        self.unseated_hosts().find_map(|host| {
            let ordinal = Notes::of(host).heir_of?;
            self.is_open_to(seat, ordinal).then(|| heir(host, ordinal))
        })
    }

    /// Returns the heir of `voter`, if that is down.
    pub(super) fn heir_of_missing(&self, voter: NodeId) -> Option<NodeId> {
        if self.is_live(&voter) {
            return None;
        }
        Some(self.heir_of(self.seats.entry_of(voter)?)?.agent)
    }

    /// Returns the full seat at whose address the new `agent` runs, while its server has not said whether it has that data.
    pub(super) fn seat_in_doubt(&self, agent: &Member) -> Option<&Seat> {
        let has_spoken =
            self.is_full(&agent.id) || agent.bootstrap.attestation == Attestation::Empty;
        if has_spoken || self.seats.entry_of(agent.id).is_some() {
            return None;
        }
        self.full_seat_at(agent)
    }

    /// Returns the full seat whose holder last ran at the address of `agent`, and is not known to be gone.
    fn full_seat_at(&self, agent: &Member) -> Option<&Seat> {
        self.seats.occupied().find(|seat| {
            was_at(seat.holder, seat.ip, agent.addr, self.membership)
                && self.is_full(&seat.holder)
                && proof_of_departure(seat.holder, self).is_none()
                && !self.is_agreed_gone(&seat.holder)
        })
    }

    /// Returns true if `seat` is full, or is reserved for data.
    pub(super) fn has_data(&self, seat: &Seat) -> bool {
        seat.is_reserved() || (!seat.is_vacant && self.is_full(&seat.holder))
    }

    /// Returns the seat that `agent` inherits, with its ordinal there.
    pub(super) fn inheritance_of(&self, agent: NodeId) -> Option<(&Seat, u32)> {
        self.seats.entries.iter().find_map(|seat| {
            let heir = self.heir_of(seat).filter(|heir| heir.agent == agent)?;
            Some((seat, heir.ordinal))
        })
    }

    /// Returns a waiting host whose data belongs to no seat, and outranks every holder without data.
    ///
    /// Data that is older than the seats does so until each seat has some. Once there has been a creator, such data may
    /// be a stray file, so it does only while no seat has any.
    pub(super) fn stranded_copy(&self) -> Option<NodeId> {
        if !self.bootstrap.has_report_about(self.cluster_id) {
            return None;
        }

        let mut seats = self.seats.entries.iter();
        let lacks_data = |seat: &Seat| !self.has_data(seat) && self.heir_of(seat).is_none();
        let is_data_needed = match self.seats.creation.creator {
            Some(_) => seats.all(lacks_data),
            None => seats.any(lacks_data),
        };
        if !is_data_needed {
            return None;
        }

        // Such data belongs to that holder's seat, even while the holder still seems alive.
        let has_holders_data = |host: &Member| {
            let mut seats = self.seats.occupied();
            seats.any(|seat| self.bootstrap.report_same_server(seat.holder, host.id))
        };
        let host = self.unseated_hosts().find(|host| {
            self.is_full(&host.id)
                && !has_holders_data(host)
                && seeks_vote(host)
                && ReservedTag::Held.of(&host.tags).is_none()
                && Notes::of(host).refusal.is_none()
                && self.inheritance_of(host.id).is_none()
        });
        Some(host?.id)
    }

    /// Returns true if the live `voter` must give its seat to a host that has data.
    pub(super) fn is_outranked(&self, voter: NodeId) -> bool {
        let Some(seat) = self.seats.entry_of(voter) else {
            return false;
        };
        self.heir_of(seat).is_some() || (!self.is_full(&voter) && self.stranded_copy().is_some())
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
            return seat.is_vacant
                || seat.copy_state == CopyState::Lost
                || !self.is_live(&seat.holder);
        }

        seat.former == Some(ordinal) && !self.has_data(seat)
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
    pub(crate) fn claim(&self, now: Instant) -> Result<Option<u32>, Refusal> {
        let Some(ordinal) = self.ordinal_of_local_data(now)? else {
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
            && (seat.is_reserved() || (!seat.is_vacant && seat.copy_state != CopyState::Lost));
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
        let is_other_full = |seat: &Seat| seat.holder != self.me && policy.has_data(seat);
        let creator = creation
            .creator
            .and_then(|creator| self.seats.entry_of(creator));
        let is_given_up = creation.is_forced && creator.is_some_and(|seat| !seat.has_had_data());
        let is_replaced = is_given_up || self.seats.entries.iter().any(is_other_full);
        // A later list, which this agent has yet to learn, may have given out that ordinal.
        let is_from_later_list = ordinal > self.seats.highest_ordinal;

        if !policy.has_live_majority() || (is_replaced && is_from_later_list) {
            Err(Refusal::Unknown(ordinal))
        } else if is_replaced {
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

    /// Returns the next time at which [`Self::claim`] may change without any news.
    pub(super) fn claim_changes_at(&self, now: Instant) -> Option<Instant> {
        let Err(Refusal::HolderMayRun { ordinal, .. }) = self.claim(now) else {
            let (_, inherits_at) = self.seat_of_plain_request()?;
            return (now < inherits_at).then_some(inherits_at);
        };

        let holder = self.seats.home_of(ordinal)?.holder;
        let is_copy_at = self.intent.presented_at.map(|at| at + MOVE_TIME);
        let times = [self.policy.replaceable_at(holder), is_copy_at];
        times.into_iter().flatten().filter(|at| now < *at).min()
    }

    /// Returns the full seat that was last held at this host's address, while the local server has reported nothing.
    pub(crate) fn own_seat_in_doubt(&self) -> Option<&Seat> {
        let me = self.view.membership.members.get(&self.me)?;
        self.policy.seat_in_doubt(me)
    }

    /// Returns true if this host has the address at which the holder of `seat` last ran.
    pub(super) fn is_on_host_of(&self, seat: &Seat) -> bool {
        let membership = self.view.membership;
        let me = membership.members.get(&self.me);
        me.is_some_and(|me| was_at(seat.holder, seat.ip, me.addr, membership))
    }

    fn ordinal_of_local_data(&self, now: Instant) -> Result<Option<u32>, Refusal> {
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
            None if self.has_earlier_data() => Err(Refusal::Earlier),
            None if self.seats.entry_of(self.me).is_some() => Ok(None),
            None => {
                let by_request = self.seat_of_plain_request().filter(|(_, at)| *at <= now);
                let seat = self
                    .seat_of_same_server()
                    .or(by_request.map(|(seat, _)| seat));
                Ok(seat.map(|seat| seat.ordinal))
            }
        }
    }

    /// Returns true if a founder's server makes plain requests with data that this cluster cannot have given it, as after
    /// all agents have lost their state. A launcher would have presented the identity of such data.
    fn has_earlier_data(&self) -> bool {
        let bootstrap = self.view.bootstrap;
        let cluster = self.view.cluster;
        let initial_config = cluster.initial_config.as_ref();
        let is_founder = initial_config.is_some_and(|config| config.founder(self.me).is_some());
        let was_answered = bootstrap
            .start_history(cluster.id)
            .is_some_and(|history| history.has_been_given_peers() || history.has_given_decision());

        let is_plain_request = self.intent.has_asked && !self.intent.route.has_launcher;
        let has_data = bootstrap.server_report().is_some_and(|it| it.has_state);
        let has_creator = self.seats.creation.creator.is_some();
        is_plain_request && has_data && is_founder && !was_answered && !has_creator
    }

    /// Returns the seat of an earlier agent whose server has reported under the same id as the local one.
    fn seat_of_same_server(&self) -> Option<&Seat> {
        let cluster_id = self.view.cluster.id;
        self.seats.entries.iter().find(|seat| {
            seat.holder != self.me
                && self
                    .view
                    .bootstrap
                    .current_agent_of(seat.holder, cluster_id)
                    == self.me
        })
    }

    /// Returns the full seat of this host's earlier agent, if a plain request has asked for a seat, and the time from which
    /// this agent inherits it. That request presents no identity, so the server stays the same member until it says that
    /// it is empty.
    fn seat_of_plain_request(&self) -> Option<(&Seat, Instant)> {
        let is_empty = self.view.bootstrap.attestation() == Attestation::Empty;
        let is_seated = self.seats.entry_of(self.me).is_some();
        if !self.intent.has_asked || is_empty || is_seated {
            return None;
        }

        let members = &self.view.membership.members;
        let me = members.get(&self.me)?;
        let seat = self.policy.full_seat_at(me)?;

        // The address alone counts only if nothing else is known about the holder.
        let is_listed = members.contains_key(&seat.holder);
        let has_instance = self.policy.hosts.instance_of(&seat.holder).is_some();
        let evidence = evidence_from(me, seat.holder, &self.policy);
        if evidence.is_none() && (is_listed || has_instance) {
            return None;
        }

        // A cloud first lists a new host at a reused address under the old instance.
        let delay = if evidence == Some(Departure::Namesake) {
            Duration::ZERO
        } else {
            LISTING_DELAY
        };
        Some((seat, self.policy.started + delay))
    }

    /// Returns true if nothing suggests that the server of `seat`, whose agent is down, still runs.
    fn has_stopped(&self, seat: &Seat, is_copy: bool, now: Instant) -> bool {
        let policy = &self.policy;
        if self.is_on_host_of(seat) || proof_of_departure(seat.holder, policy).is_some() {
            return true;
        }

        !is_copy
            && listed_power(seat.holder, seat.ip, policy, self.view) == Power::Off
            && policy
                .replaceable_at(seat.holder)
                .is_some_and(|at| at <= now)
    }
}
