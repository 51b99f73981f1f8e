//! Connects the seats and the creator's rules to what a node knows, and describes the result for the local server.

use std::{net::IpAddr, time::Instant};

use super::{
    creator::{Asker, CreatorFacts, Verdict, VoterFacts},
    departures::proof_of_departure,
    evidence::{Consequence, Departure},
    intent::CreatorIntent,
    notes::Notes,
    policy::Policy,
    seats::{Creation, Hosts, Seat, Seats},
    view::SuccessionView,
    voter_hosts::VoterHosts,
    voter_list::{VoterList, Voters},
};
use crate::{
    bootstrap::{Attestation, ClusterId, DataLoss, ServerUse},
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
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PeerStatus {
    Alive,
    /// The holder's agent does not respond, but may return.
    Down,
    /// The holder will not return to this seat.
    Gone,
}

/// The reason why a server gets no peers yet.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NoPeers {
    /// The reasons of the bootstrap decision say why.
    #[error("this agent has no cluster that its server may join")]
    NoCluster,
    #[error(
        "a server lists the voters, so the agents keep no seats: use `voters` from /v1/bootstrap"
    )]
    ListedByServer,
    #[error("this agent has just started, and has not heard from most voters yet")]
    Starting,
    #[error("this host holds none of the {0} seats: it gets one when a voter is permanently gone")]
    NoSeat(usize),
    #[error(
        "this host holds no seat, and asks for none: start its agent with --bootstrap-expect {0}"
    )]
    SeeksNoSeat(usize),
    #[error("the address of seat {0} is unknown: bring back its holder, or replace it")]
    UnknownAddress(u32),
    #[error("the agents are agreeing on the host that creates the cluster")]
    ChoosingCreator,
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
        "{0} already creates the cluster: start its server; if that will never run, add \
         --i-will-lose-data"
    )]
    HasCreator(String),
}

/// Why no host creates the cluster, although no server is known to have data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MissingCreator {
    /// The creator with this name is down or gone.
    Lost(String),
    /// Servers may have started before the agents could choose one.
    NeverChosen,
}

/// The seats of a list, together with one node's view of their holders.
#[derive(Clone, Copy)]
pub(super) struct Seating<'a> {
    pub(super) me: NodeId,
    pub(super) seats: &'a Seats,
    pub(super) policy: Policy<'a>,
    pub(super) hosts: &'a VoterHosts,
    pub(super) intent: &'a CreatorIntent,
    pub(super) view: &'a SuccessionView<'a>,
}

impl Seating<'_> {
    /// Returns the answer to `asker`.
    pub(super) fn answer(&self, asker: Asker, now: Instant) -> Result<Peers, NoPeers> {
        let mut peers = self.peers(now)?;
        let may_create = self.policy.has_live_majority() && self.view.may_change;

        match (self.facts().verdict(asker), asker) {
            (Verdict::Create, _) if may_create => peers.create = true,
            (Verdict::Join, _) | (_, Asker::Observer) => {}
            (Verdict::Apply, _) if may_create => return Err(NoPeers::ChoosingCreator),
            (Verdict::Create | Verdict::Apply, _) => return Err(NoPeers::NoQuorum),
            (Verdict::AwaitCreator(creator), _) => {
                return Err(NoPeers::AwaitingCreator(self.name_of(creator)));
            }
        }
        Ok(peers)
    }

    /// Returns true if this host is the creator, and a live majority would know of another.
    pub(super) fn is_confirmed_creator(&self) -> bool {
        self.seats.creation.creator == Some(self.me)
            && self.seats.seat_of(self.me).is_some()
            && self.policy.has_live_majority()
            && self.view.may_change
    }

    /// Checks that an operator may make this host the creator.
    pub(super) fn check_order(&self, loss: DataLoss, now: Instant) -> Result<(), CreatorRefused> {
        self.peers(now)?;
        if !self.policy.has_live_majority() {
            return Err(NoPeers::NoQuorum.into());
        }
        if loss == DataLoss::Allowed {
            return Ok(());
        }

        let facts = self.facts();
        if let Some(holder) = facts.data_holder() {
            return Err(CreatorRefused::HasData(self.name_of(holder)));
        }
        match facts.live_creator() {
            Some(creator) if creator != self.me => {
                Err(CreatorRefused::HasCreator(self.name_of(creator)))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Returns why no host creates the cluster, if a server has asked for one.
    pub(super) fn missing_creator(&self) -> Option<MissingCreator> {
        let creator = self.seats.creation.creator;
        if creator.is_none() && !self.intent.has_asked {
            return None;
        }

        let facts = self.facts();
        if !facts.needs_operator() || self.view.cluster.established {
            return None;
        }
        let Some(creator) = creator else {
            return Some(MissingCreator::NeverChosen);
        };

        let mut live_voters = facts.voters.values().filter(|voter| voter.is_live);
        let is_awaited =
            self.intent.has_asked || live_voters.any(|voter| voter.server != ServerUse::Unused);
        is_awaited.then(|| MissingCreator::Lost(self.name_of(creator)))
    }

    /// Returns the seats that this node proposes with the `voters` of the next list, and the voters that must consent
    /// besides a majority.
    pub(super) fn proposal(&self, voters: &Voters, now: Instant) -> (Seats, Voters) {
        let next = self.next_list(voters);
        let mut seats = self.rearrange(&next);
        seats.creation = self.facts().next_creation(|id| voters.contains(id));

        let mut witnesses = Voters::new();
        if *voters == self.policy.list.voters
            && let Some(creation) = self.wanted_creation(now)
        {
            seats.creation = creation;
            if !creation.is_forced {
                witnesses.extend(self.facts().witnesses());
            }
        }
        (seats, witnesses)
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

    /// Returns the role of creator, if this node asks for it.
    pub(super) fn wanted_creation(&self, now: Instant) -> Option<Creation> {
        let present = self.seats.creation;
        let is_forced = self
            .intent
            .order
            .is_some_and(|order| now < order.until && order.replaces == present);
        let applies = self.intent.awaits_ballot && self.facts().may_appoint();

        let wanted = Creation {
            creator: Some(self.me),
            is_forced,
            ..present
        };
        let holds_seat = self.seats.seat_of(self.me).is_some();
        ((is_forced || applies) && holds_seat && wanted != present).then_some(wanted)
    }

    /// Returns true if this voter has moved, or the number of seats is outdated, while the voters stay the same.
    pub(super) fn is_outdated(&self) -> bool {
        let list = self.policy.list;
        list.voters.contains(&self.me) && self.rearrange(list) != *self.seats
    }

    /// Returns true if this node consents to the seats that `proposer` wants for the `voters` of the next list.
    pub(super) fn agrees(&self, proposer: NodeId, voters: &Voters, seats: &Seats) -> bool {
        let next = self.next_list(voters);
        if !seats.describes(&next) {
            return false;
        }

        let present = self.seats.creation;
        let proposed = seats.creation;
        if proposed.creator == present.creator {
            return true;
        }
        proposed.creator == Some(proposer) && (proposed.is_forced || self.facts().may_appoint())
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
        if let Some(ip) = self.ip_of(self.me) {
            seats.set_ip(self.me, ip);
        }
        seats
    }

    fn with_hosts(&self, arrange: impl FnOnce(&Hosts<'_>) -> Seats) -> Seats {
        let view = self.view;
        arrange(&Hosts {
            target_size: self.policy.target_size,
            ip_of: &|id| self.ip_of(id),
            current_agent_of: &|id| view.bootstrap.current_agent_of(id, view.cluster.id),
        })
    }

    /// Describes the seats, if this node holds one.
    fn peers(&self, now: Instant) -> Result<Peers, NoPeers> {
        // The stored seats may be outdated, and so may their addresses.
        if self.policy.is_still_joining(now) {
            return Err(NoPeers::Starting);
        }

        // A new agent beside a voter's data answers for that seat, even before the ballots have passed it on.
        let mut seats = self.seats.numbered();
        let inherited = seats.find(|(_, seat)| self.policy.heir_of(seat.holder) == Some(self.me));
        let Some((seat, own)) = self.seats.seat_of(self.me).or(inherited) else {
            return Err(self.reason_for_no_seat());
        };

        let seats = self.seats.numbered();
        let peers = seats.map(|(number, seat)| self.describe(number, seat));
        Ok(Peers {
            cluster_id: self.view.cluster.id,
            seat,
            ordinal: own.ordinal,
            create: false,
            peers: peers.collect::<Result<_, _>>()?,
        })
    }

    fn reason_for_no_seat(&self) -> NoPeers {
        if !self.policy.seeks_vote(&self.me) {
            NoPeers::SeeksNoSeat(self.seats.size)
        } else if self.policy.has_live_majority() {
            NoPeers::NoSeat(self.seats.size)
        } else {
            NoPeers::NoQuorum
        }
    }

    fn describe(&self, number: u32, seat: &Seat) -> Result<Peer, NoPeers> {
        let status = if self.policy.heir_of(seat.holder).is_some() {
            PeerStatus::Alive
        } else if seat.is_vacant || self.departure_of(seat.holder).is_some() {
            PeerStatus::Gone
        } else if self.policy.is_live(&seat.holder) {
            PeerStatus::Alive
        } else {
            PeerStatus::Down
        };

        let ip = self.ip_of(seat.holder).or(seat.ip);
        Ok(Peer {
            seat: number,
            ordinal: seat.ordinal,
            name: self.name_of(seat.holder),
            ip: ip.ok_or(NoPeers::UnknownAddress(number))?,
            status,
        })
    }

    fn facts(&self) -> CreatorFacts {
        let bootstrap = self.view.bootstrap;
        let cluster_id = self.view.cluster.id;
        let voters = self.policy.list.voters.iter();
        let mut live_agents = self.view.membership.active().map(|agent| agent.id);

        CreatorFacts {
            me: self.me,
            creation: self.seats.creation,
            voters: voters.map(|id| (*id, self.voter_facts(*id))).collect(),
            live_data_holder: live_agents.find(|id| self.policy.is_full(id)),
            is_data_reported: bootstrap.has_report_about(cluster_id),
            has_had_own_data: bootstrap.has_server_had_data(cluster_id),
            is_own_server_empty: bootstrap.attestation() == Attestation::Empty
                && bootstrap.server_use(cluster_id) == ServerUse::Unused,
            awaits_ballot: self.intent.awaits_ballot,
        }
    }

    fn voter_facts(&self, id: NodeId) -> VoterFacts {
        let bootstrap = self.view.bootstrap;
        let cluster_id = self.view.cluster.id;

        let server = if id == self.me {
            bootstrap.server_use(cluster_id)
        } else {
            let member = self.view.membership.members.get(&id);
            member.map_or(ServerUse::Unused, |member| Notes::of(member).server)
        };
        VoterFacts {
            server,
            claims_data: self.policy.is_full(&id),
            is_live: self.policy.is_live(&id),
            is_terminated: self
                .departure_of(id)
                .is_some_and(|departure| departure.permits(Consequence::ReplaceCreator)),
        }
    }

    fn departure_of(&self, id: NodeId) -> Option<Departure> {
        proof_of_departure(id, &self.policy, self.hosts)
    }

    fn ip_of(&self, id: NodeId) -> Option<IpAddr> {
        Some(self.view.membership.members.get(&id)?.addr.ip())
    }

    fn name_of(&self, id: NodeId) -> String {
        if let Some(member) = self.view.membership.members.get(&id) {
            return member.name.to_string();
        }

        let initial_config = self.view.cluster.initial_config.as_ref();
        match initial_config.and_then(|initial_config| initial_config.founder(id)) {
            Some(founder) => founder.name.to_string(),
            None => id.to_string(),
        }
    }
}
