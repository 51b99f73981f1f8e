//! Connects the seats and the creator's rules to what one node knows.

use std::{net::IpAddr, time::Instant};

use super::{
    copies::PlannedStop,
    copy_state::{LocalData, LocalServer},
    creator::CreatorFacts,
    departures::proof_of_departure,
    evidence::Consequence,
    identity::{Presented, RefusalKind},
    intent::ServerIntent,
    notes::Notes,
    peers::{NoPeers, Peer, PeerStatus},
    policy::Policy,
    recheck::Rechecks,
    seat_list::{Seat, Seats},
    view::SuccessionView,
};
use crate::{
    bootstrap::{Attestation, StartHistory},
    membership::Member,
    node::NodeId,
};

/// The seats of a list, together with one node's view of their holders.
#[derive(Clone, Copy)]
pub(crate) struct Seating<'a> {
    pub(crate) me: NodeId,
    pub(crate) seats: &'a Seats,
    pub(crate) policy: Policy<'a>,
    pub(crate) intent: &'a ServerIntent,
    pub(crate) presented: Option<Presented>,
    pub(super) planned_stop: Option<PlannedStop>,
    /// True while a ballot that this node has taken part in could still change the seats.
    pub(crate) is_undecided: bool,
    pub(super) rechecks: &'a Rechecks,
    pub(crate) view: &'a SuccessionView<'a>,
}

impl Seating<'_> {
    pub(crate) fn facts(&self, now: Instant) -> CreatorFacts<'_> {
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
        let unreported = policy
            .live_voters()
            .filter(|voter| voter.bootstrap.attestation == Attestation::Silent);
        CreatorFacts {
            me: self.me,
            seats: self.seats,
            server: self.local_server(now),
            gone: voters.filter(|id| departure_of(id).is_some()).collect(),
            full_voter,
            unseated_data: unseated_data.map(|host| host.id),
            unreported: unreported
                .map(|voter| voter.id)
                .filter(|id| *id != self.me)
                .collect(),
            has_had_report: self.view.bootstrap.has_report_about(self.view.cluster.id),
            may_be_bootstrapped: policy.list.has_majority(has_polled),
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
            was_told_to_bootstrap: history.is_some_and(StartHistory::has_given_decision),
            has_launcher: self.intent.route.uses_seat(),
        }
    }

    /// Returns true if the seats are about to make the server's cluster, or have made it.
    pub(crate) fn is_creation_begun(&self) -> bool {
        self.seats.creation.is_begun(self.is_undecided)
    }

    pub(crate) fn name_of(&self, id: NodeId) -> String {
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
    pub(crate) fn early_inheritance(&self) -> Option<&Seat> {
        let (seat, ordinal) = self.policy.inheritance_of(self.me)?;
        let is_same_member = seat.ordinal == ordinal && self.is_on_host_of(seat);
        (is_same_member && self.policy.is_full(&self.me)).then_some(seat)
    }

    pub(crate) fn describe_seats(&self) -> Result<Vec<Peer>, NoPeers> {
        let seats = self.seats.numbered();
        seats
            .map(|(number, seat)| self.describe(number, seat))
            .collect()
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
