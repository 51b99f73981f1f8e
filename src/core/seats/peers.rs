//! Connects the seats and the creator's rules to what a node knows, and answers the local server.

use std::{net::IpAddr, time::Instant};

use super::{
    copies::PlannedStop,
    copy_state::{CopyState, LocalData, LocalServer},
    creator::{Asker, CreatorFacts, Verdict},
    departures::proof_of_departure,
    evidence::Consequence,
    identity::{Presented, Refusal, RefusalKind},
    intent::ServerIntent,
    notes::Notes,
    policy::Policy,
    recheck::Rechecks,
    seat_list::{Seat, Seats},
    view::SuccessionView,
};
use crate::{
    bootstrap::{Attestation, ClusterId, DataLoss, DisplayList, StartHistory},
    membership::Member,
    node::NodeId,
};

/// The answer to a server whose host holds a seat.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peers {
    pub cluster_id: ClusterId,
    pub seat: u32,
    pub ordinal: u32,
    /// True if this host creates the cluster.
    pub create: bool,
    /// Every seat, in order.
    pub peers: Vec<Peer>,
}

/// One seat, with its present or last holder.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    pub seat: u32,
    pub ordinal: u32,
    pub name: String,
    pub ip: IpAddr,
    pub status: PeerStatus,
    pub has_data: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PeerStatus {
    Alive,
    /// The holder's agent does not respond, but may return.
    Down,
    /// The holder will not return to this seat.
    Gone,
}

/// Identifies a cluster's seats. Each ballot about them yields a new version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SeatsVersion {
    pub(super) cluster_id: ClusterId,
    pub(super) index: u64,
}

/// The reason why a server gets no peers yet.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NoPeers {
    /// The reasons of the bootstrap decision say why.
    #[error("this agent has no cluster that its server may join")]
    NoCluster,
    /// The same, but only the bootstrap's own timers and ballot are left.
    #[error("the agents are about to agree on a cluster")]
    Bootstrapping,
    #[error(
        "a server lists the voters, so the agents keep no seats: use `voters` from /v1/bootstrap"
    )]
    ListedByServer,
    #[error("this agent has just started, and has not heard from most voters yet")]
    Starting,
    #[error(
        "this agent may be about to give up its address {0}: bring the network up, or set --advertise"
    )]
    AddressPending(IpAddr),
    #[error("this host holds none of the {0} seats: it gets one when a voter is permanently gone")]
    NoSeat(usize),
    #[error(
        "this host holds no seat, and asks for none: start its agent with --bootstrap-expect {0}"
    )]
    SeeksNoSeat(usize),
    #[error(
        "a server with data has run at this address: to get a seat sooner, report whether this one has data"
    )]
    Unreported,
    #[error("the address of seat {0} is unknown: bring back its holder, or replace it")]
    UnknownAddress(u32),
    #[error("the voters are agreeing on this host's seat")]
    Agreeing,
    #[error(
        "the cluster is created once every server has asked for its peers: start the server on {0}"
    )]
    AwaitingSeats(DisplayList<String>),
    #[error("no seat has data, and that of {0} has no seat yet: see `chronik-agent status`")]
    AwaitingData(String),
    #[error(
        "this server is empty, and no seat has data for it to copy: see `chronik-agent status`"
    )]
    NoData,
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error("most voters are out of reach: see `chronik-agent status`")]
    NoQuorum,
    #[error(
        "{0} was chosen to create the cluster, and has not reported data yet: see `chronik-agent status`"
    )]
    AwaitingCreator(String),
    #[error(
        "this host may no longer be the creator: do not create the cluster, but ask /v1/peers again"
    )]
    NoLongerCreator,
    #[error(
        "this host no longer has the ordinal {0}: do not start the server, but ask for its peers again"
    )]
    SeatChanged(u32),
}

/// What stands between a server and its answer, if the [`SeatsVersion`] changes once that is over.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Awaited {
    /// The agents need nobody else to finish it.
    Ballot,
    /// It may be starting at this moment, or never.
    OtherServer,
}

impl NoPeers {
    /// Returns what the answer waits for, or `None` if no change of the seats is in sight.
    pub fn awaited(&self) -> Option<Awaited> {
        if matches!(self, Self::Bootstrapping | Self::Agreeing) {
            Some(Awaited::Ballot)
        } else if matches!(self, Self::AwaitingSeats(_) | Self::AwaitingCreator(_)) {
            Some(Awaited::OtherServer)
        } else {
            None
        }
    }

    /// Returns true if it is useless to repeat the request.
    pub fn is_final(&self) -> bool {
        matches!(
            self,
            Self::ListedByServer
                | Self::NoLongerCreator
                | Self::SeatChanged(_)
                | Self::Refused(
                    Refusal::OtherCluster { .. } | Refusal::Copy { .. } | Refusal::Replaced(_)
                )
        )
    }
}

/// The reason why an operator cannot make this host the creator.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CreatorRefused {
    #[error(transparent)]
    Unavailable(#[from] NoPeers),
    #[error(
        "the server of {0} has reported data, so this could make a second cluster: if every \
         server is empty nevertheless, add --i-will-lose-data"
    )]
    HasData(String),
    #[error(
        "the server of {0} has been started to join the cluster, and may have a copy of the data: \
         restart it, so that it reports that; if it is empty nevertheless, add --i-will-lose-data"
    )]
    MayHaveData(String),
    #[error(
        "{0} already creates the cluster: start its server; if that will never run, add \
         --i-will-lose-data"
    )]
    HasCreator(String),
}

/// The seats of a list, together with one node's view of their holders.
#[derive(Clone, Copy)]
pub(super) struct Seating<'a> {
    pub(super) me: NodeId,
    pub(super) seats: &'a Seats,
    pub(super) policy: Policy<'a>,
    pub(super) intent: &'a ServerIntent,
    pub(super) presented: Option<Presented>,
    pub(super) planned_stop: Option<PlannedStop>,
    pub(super) rechecks: &'a Rechecks,
    pub(super) view: &'a SuccessionView<'a>,
}

impl Seating<'_> {
    /// Returns the answer to `asker`.
    pub(super) fn answer(&self, asker: Asker, now: Instant) -> Result<Peers, NoPeers> {
        // The stored seats may be outdated, and so may their addresses.
        if self.policy.is_still_joining(now) {
            return Err(NoPeers::Starting);
        }

        let may_vote = self.policy.has_live_majority() && self.view.may_change;
        let ballot = || {
            if may_vote {
                NoPeers::Agreeing
            } else {
                NoPeers::NoQuorum
            }
        };
        if asker != Asker::Observer
            && self.claim(now)?.is_some()
            && self.early_inheritance().is_none()
        {
            return Err(ballot());
        }

        let mut peers = self.peers()?;
        let facts = self.facts(now);
        match (facts.verdict(asker), asker) {
            (Verdict::Create, _) if may_vote => peers.create = true,
            (Verdict::Join, _) | (_, Asker::Observer) => {}
            (Verdict::Create | Verdict::Apply | Verdict::Renumber, _) => return Err(ballot()),
            (Verdict::AwaitSeats, _) => {
                let others = facts.silent_seats().filter(|holder| *holder != self.me);
                let names = Vec::from_iter(others.map(|holder| self.name_of(holder)));
                return Err(if names.is_empty() {
                    ballot()
                } else {
                    NoPeers::AwaitingSeats(DisplayList(names))
                });
            }
            (Verdict::AwaitCreator(host), _) => {
                return Err(NoPeers::AwaitingCreator(self.name_of(host)));
            }
            (Verdict::AwaitData(host), _) => return Err(NoPeers::AwaitingData(self.name_of(host))),
            (Verdict::NoData, _) => return Err(NoPeers::NoData),
        }
        Ok(peers)
    }

    /// Checks that the voters know this host as the creator, and its seat as full, so that no other host can get the role.
    pub(super) fn check_creation(&self, now: Instant) -> Result<(), NoPeers> {
        if self.policy.is_still_joining(now) {
            return Err(NoPeers::Starting);
        }

        let seat = self.seats.seat_of(self.me);
        let Some((_, seat)) = seat.filter(|_seat| self.seats.creation.creator == Some(self.me))
        else {
            return Err(NoPeers::NoLongerCreator);
        };
        if !self.policy.has_live_majority() || !self.view.may_change {
            return Err(NoPeers::NoQuorum);
        }
        if seat.copy_state != CopyState::Full {
            return Err(NoPeers::Agreeing);
        }
        Ok(())
    }

    /// Checks that the voters know that this host's server joins with `ordinal`, so that no later one starts with it.
    /// `is_undecided` is true while a ballot could still change its seat.
    pub(super) fn check_joining(&self, ordinal: u32, is_undecided: bool) -> Result<(), NoPeers> {
        let seat = self.seats.entry_of(self.me);
        let copy_state = seat
            .filter(|seat| seat.ordinal == ordinal)
            .map(|seat| seat.copy_state);

        match copy_state {
            None | Some(CopyState::Lost) => Err(NoPeers::SeatChanged(ordinal)),
            Some(CopyState::Joining) if !is_undecided => Ok(()),
            Some(_) if self.policy.has_live_majority() && self.view.may_change => {
                Err(NoPeers::Agreeing)
            }
            Some(_) => Err(NoPeers::NoQuorum),
        }
    }

    /// Checks that an operator may make this host the creator.
    pub(super) fn check_order(&self, loss: DataLoss, now: Instant) -> Result<(), CreatorRefused> {
        self.answer(Asker::Observer, now)?;
        if !self.policy.has_live_majority() {
            return Err(NoPeers::NoQuorum.into());
        }
        if loss == DataLoss::Allowed {
            return Ok(());
        }

        let facts = self.facts(now);
        let own = (self.policy.is_full(&self.me) || facts.server.has_any_data()).then_some(self.me);
        if let Some(holder) = own.or(facts.full_voter).or(facts.unseated_data) {
            return Err(CreatorRefused::HasData(self.name_of(holder)));
        }
        if let Some(joiner) = facts.joiner() {
            return Err(CreatorRefused::MayHaveData(self.name_of(joiner)));
        }
        match facts.pending_creator() {
            Some(creator) if creator != self.me && self.policy.is_live(&creator) => {
                Err(CreatorRefused::HasCreator(self.name_of(creator)))
            }
            Some(_) | None => Ok(()),
        }
    }

    pub(super) fn facts(&self, now: Instant) -> CreatorFacts<'_> {
        let policy = &self.policy;
        let departure_of = |id: &NodeId| proof_of_departure(*id, policy);
        let has_copy = |id: &NodeId| {
            let is_terminated =
                departure_of(id).is_some_and(|it| it.permits(Consequence::DiscountCopy));
            *id != self.me && policy.is_full(id) && !is_terminated
        };
        let full_voter = policy.holders().into_iter().find(has_copy);

        let has_unseated_data = |host: &&Member| {
            let has_data =
                host.bootstrap.attestation == Attestation::HoldsData || policy.is_full(&host.id);
            let refusal = Notes::of(host).refusal;
            host.id != self.me && refusal.map_or(has_data, |kind| kind != RefusalKind::Replaced)
        };
        let unseated_data = match full_voter {
            Some(_) => None,
            None => self
                .view
                .membership
                .active_servers()
                .find(has_unseated_data),
        };

        let members = &self.view.membership.members;
        let has_polled = |id: &NodeId| members.get(id).is_some_and(|it| Notes::of(it).has_polled);
        let voters = policy.list.voters.iter().copied();
        CreatorFacts {
            me: self.me,
            seats: self.seats,
            server: self.local_server(now),
            gone: voters.filter(|id| departure_of(id).is_some()).collect(),
            full_voter,
            unseated_data: unseated_data.map(|host| host.id),
            is_data_suspected: self.view.bootstrap.has_report_about(self.view.cluster.id)
                || policy.list.has_majority(has_polled),
        }
    }

    pub(super) fn local_server(&self, now: Instant) -> LocalServer {
        let bootstrap = self.view.bootstrap;
        let cluster_id = self.view.cluster.id;
        let history = bootstrap.start_history(cluster_id);
        let has_run = history.is_some_and(|history| history.begun);
        let was_told_to_create = history.is_some_and(StartHistory::was_told_to_create);
        let was_answered = history.is_some_and(StartHistory::has_been_given_peers);
        let is_claimed = bootstrap.claims_data(self.me, cluster_id);
        let own = self.seats.entry_of(self.me);
        let is_joining = own.is_some_and(|seat| self.intent.joins_as == Some(seat.ordinal));

        let data = match bootstrap.server_report() {
            _ if self.claim(now).is_err() => LocalData::Foreign,
            Some(report) if report.has_state && !is_claimed => LocalData::Foreign,
            Some(report) if report.has_state => LocalData::Present,
            _ if is_joining && !is_claimed => LocalData::Joining,
            Some(report) if report.unwritten => LocalData::Unwritten,
            Some(_) => LocalData::Absent,
            None if is_claimed => LocalData::Present,
            None => LocalData::Unreported,
        };
        LocalServer {
            data,
            has_asked: self.intent.has_asked || was_answered,
            was_answered,
            has_run,
            was_told_to_create,
        }
    }

    pub(super) fn name_of(&self, id: NodeId) -> String {
        if let Some(member) = self.view.membership.members.get(&id) {
            return member.name.to_string();
        }

        let initial_config = self.view.cluster.initial_config.as_ref();
        match initial_config.and_then(|initial_config| initial_config.founder(id)) {
            Some(founder) => founder.name.to_string(),
            None => id.to_string(),
        }
    }

    /// Returns the address of a member, unless it is another host's loopback address, which that is about to give up.
    pub(super) fn ip_of(&self, id: NodeId) -> Option<IpAddr> {
        let ip_of = |id| Some(self.view.membership.members.get(&id)?.addr.ip());
        let is_on_loopback = ip_of(self.me).is_some_and(|own| own.is_loopback());
        ip_of(id).filter(|ip| is_on_loopback || !ip.is_loopback())
    }

    /// Returns the seat for which this host answers before the ballots have passed it on, so that its server can restart
    /// even without a quorum. That needs the holder's data at the holder's address.
    fn early_inheritance(&self) -> Option<&Seat> {
        let (seat, ordinal) = self.policy.inheritance_of(self.me)?;
        let is_same_member = seat.ordinal == ordinal && self.is_on_host_of(seat);
        (is_same_member && self.policy.is_full(&self.me)).then_some(seat)
    }

    /// Describes the seats, if this node holds one.
    fn peers(&self) -> Result<Peers, NoPeers> {
        let own = self
            .seats
            .entry_of(self.me)
            .or_else(|| self.early_inheritance());
        let Some((seat, own)) = self.seats.numbered().find(|(_, seat)| Some(*seat) == own) else {
            return Err(self.reason_for_no_seat());
        };

        Ok(Peers {
            cluster_id: self.view.cluster.id,
            seat,
            ordinal: own.ordinal,
            create: false,
            peers: self.describe_seats()?,
        })
    }

    pub(super) fn describe_seats(&self) -> Result<Vec<Peer>, NoPeers> {
        let seats = self.seats.numbered();
        seats
            .map(|(number, seat)| self.describe(number, seat))
            .collect()
    }

    fn reason_for_no_seat(&self) -> NoPeers {
        if !self.policy.seeks_vote(&self.me) {
            NoPeers::SeeksNoSeat(self.policy.target_size)
        } else if !self.policy.has_live_majority() {
            NoPeers::NoQuorum
        } else if self.own_seat_in_doubt().is_some() {
            NoPeers::Unreported
        } else {
            NoPeers::NoSeat(self.policy.target_size)
        }
    }

    fn describe(&self, number: u32, seat: &Seat) -> Result<Peer, NoPeers> {
        let policy = &self.policy;
        let heir = policy
            .heir_of(seat)
            .filter(|heir| heir.ordinal == seat.ordinal);
        let has_holder = !seat.is_vacant || seat.is_reserved();

        let status = if heir.is_some() {
            PeerStatus::Alive
        } else if !has_holder || proof_of_departure(seat.holder, policy).is_some() {
            PeerStatus::Gone
        } else if policy.is_live(&seat.holder) {
            PeerStatus::Alive
        } else {
            PeerStatus::Down
        };

        let ip = self.ip_of(seat.holder).filter(|_ip| has_holder).or(seat.ip);
        Ok(Peer {
            seat: number,
            ordinal: seat.ordinal,
            name: self.name_of(seat.holder),
            ip: ip.ok_or(NoPeers::UnknownAddress(number))?,
            status,
            has_data: status != PeerStatus::Gone
                && (seat.is_reserved() || policy.is_full(&seat.holder)),
        })
    }
}
