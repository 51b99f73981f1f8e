//! Answers a server that starts from its seat, and checks the reports that must precede its start.

use std::{net::IpAddr, time::Instant};

use crate::{
    bootstrap::{Bootstrap, DataLoss, Decision, DisplayList, Reason},
    seats::{
        Asker, CopyState, CreatorFacts, CreatorRefused, Lack, NoPeers, Peers, Seating,
        SuccessionView, Task,
    },
};

/// What the agent knows about the seats.
#[derive(Clone, Copy, Default)]
pub(crate) struct SeatFacts<'a> {
    /// `None` without a cluster.
    pub(crate) view: Option<&'a SuccessionView<'a>>,
    /// Also `None` if the cluster is older than its agents, which then know it only from its servers.
    pub(crate) seating: Option<Seating<'a>>,
    /// This agent's address, while it may be about to advertise another.
    pub(crate) pending_ip: Option<IpAddr>,
}

/// What a server is told by the data in the seats.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// It starts on its data, or joins its peers.
    Join,
    Task(Task),
    Wait(Lack),
}

impl Verdict {
    pub(crate) fn of(facts: &CreatorFacts<'_>, asker: Asker) -> Self {
        if let Some(task) = facts.task() {
            return Self::Task(task);
        }
        if facts.server.has_any_data() || facts.full_voter.is_some() {
            return Self::Join;
        }

        // Servers that make plain requests may run without ever reporting, and must be able to restart.
        let may_have_run =
            facts.server.was_answered || facts.pending_creator().is_some() || facts.may_have_data();
        if asker != Asker::Launcher && may_have_run && facts.own_copy_state() != CopyState::Lost {
            return Self::Join;
        }
        Self::Wait(facts.lack())
    }
}

impl<'a> SeatFacts<'a> {
    /// Returns the seats, unless `decision` shows that this agent or its server belongs elsewhere.
    pub(crate) fn for_server(
        self,
        bootstrap: &Bootstrap,
        decision: &Decision,
    ) -> Result<Seating<'a>, NoPeers> {
        let has_other_data = matches!(
            decision.reasons(),
            [Reason::ClusterGivenUp { .. } | Reason::ServerDisagrees { .. }]
        );
        let may_be_copy = bootstrap.fault().is_some_and(Reason::is_quarantine_fault);
        if has_other_data || may_be_copy || matches!(decision, Decision::Conflict(_)) {
            return Err(NoPeers::NoCluster);
        }

        match self.view {
            Some(_) => self.seating.ok_or(NoPeers::ListedByServer),
            None if decision.awaits_only_ballot() => Err(NoPeers::Bootstrapping),
            None => Err(NoPeers::NoCluster),
        }
    }

    /// Like [`Self::for_server`], for a request for the peers.
    pub(crate) fn for_peers(
        self,
        bootstrap: &Bootstrap,
        decision: &Decision,
    ) -> Result<Seating<'a>, NoPeers> {
        let seating = self.for_server(bootstrap, decision)?;
        if seating.view.has_server_changed_list {
            return Err(NoPeers::ListedByServer);
        }
        match self.pending_ip {
            Some(ip) if !seating.view.is_listed_by_server => Err(NoPeers::AddressPending(ip)),
            Some(_) | None => Ok(seating),
        }
    }
}

impl Seating<'_> {
    /// Returns the answer to `asker`. Once a server lists the voters, the seats can only be looked at.
    pub(super) fn answer(&self, asker: Asker, now: Instant) -> Result<Peers, NoPeers> {
        let asker = if self.view.is_listed_by_server {
            Asker::Observer
        } else {
            asker
        };
        // The stored seats may be outdated, and so may their addresses.
        if self.policy.is_still_joining(now) {
            return Err(NoPeers::Starting);
        }
        if asker != Asker::Observer
            && self.claim(now)?.is_some()
            && self.early_inheritance().is_none()
        {
            return Err(self.await_ballot());
        }

        let mut peers = self.peers()?;
        let facts = self.facts(now);
        match (Verdict::of(&facts, asker), asker) {
            (Verdict::Task(Task::Create), _) if self.may_hold_ballot() => peers.create = true,
            (Verdict::Join, _) | (_, Asker::Observer) => {}
            (Verdict::Task(Task::Apply), _) if !self.intent.route.has_server() => {
                return Err(NoPeers::SingleRead);
            }
            (Verdict::Task(_), _) => return Err(self.await_ballot()),
            (Verdict::Wait(lack), _) => return Err(self.explain(lack, &facts)),
        }
        Ok(peers)
    }

    /// Checks that the presented data may start on this host.
    pub(crate) fn check_presented(&self, now: Instant) -> Result<(), NoPeers> {
        if self.presented.is_some() {
            self.claim(now)?;
        }
        Ok(())
    }

    /// Checks that the voters know this host as the creator, and its seat as full, so that no other host can get the role.
    pub(crate) fn check_creation(&self, now: Instant) -> Result<(), NoPeers> {
        if self.policy.is_still_joining(now) {
            return Err(NoPeers::Starting);
        }

        let seat = self.seats.seat_of(self.me);
        let Some((_, seat)) = seat.filter(|_seat| self.seats.creation.creator == Some(self.me))
        else {
            return Err(NoPeers::NoLongerCreator);
        };
        if !self.may_hold_ballot() {
            return Err(NoPeers::NoQuorum);
        }
        if seat.copy_state != CopyState::Full {
            return Err(NoPeers::Agreeing);
        }
        Ok(())
    }

    /// Checks that the voters know that this host's server joins with `ordinal`, so that no later one starts with it.
    pub(crate) fn check_joining(&self, ordinal: u32) -> Result<(), NoPeers> {
        let seat = self.seats.entry_of(self.me);
        let copy_state = seat
            .filter(|seat| seat.ordinal == ordinal)
            .map(|seat| seat.copy_state);

        match copy_state {
            None | Some(CopyState::Lost) => Err(NoPeers::SeatChanged(ordinal)),
            Some(CopyState::Joining) if !self.is_undecided => Ok(()),
            Some(_) => Err(self.await_ballot()),
        }
    }

    /// Checks that an operator may make this host the creator.
    pub(crate) fn check_order(&self, loss: DataLoss, now: Instant) -> Result<(), CreatorRefused> {
        if self.view.is_listed_by_server {
            return Err(NoPeers::ListedByServer.into());
        }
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

    fn may_hold_ballot(&self) -> bool {
        self.policy.has_live_majority() && self.view.may_change
    }

    fn await_ballot(&self) -> NoPeers {
        if self.may_hold_ballot() {
            NoPeers::Agreeing
        } else {
            NoPeers::NoQuorum
        }
    }

    fn explain(&self, lack: Lack, facts: &CreatorFacts<'_>) -> NoPeers {
        match lack {
            Lack::SilentSeats => {
                let others = facts.silent_seats().filter(|holder| *holder != self.me);
                let names = Vec::from_iter(others.map(|holder| self.name_of(holder)));
                if names.is_empty() {
                    self.await_ballot()
                } else {
                    NoPeers::AwaitingSeats(DisplayList(names))
                }
            }
            Lack::ReportOf(host) => NoPeers::AwaitingCreator(self.name_of(host)),
            Lack::SeatFor(host) => NoPeers::AwaitingData(self.name_of(host)),
            Lack::Data => NoPeers::NoData,
        }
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
}
