//! Lets a waiting host take the place of a voter that is stopping or gone, until a server lists its voters.
//!
//! Without such a list, the quorum would end with the initial hosts. Here the agents keep the list themselves. It never
//! makes a server bootstrap, and any list from a server takes precedence.
//!
//! One Paxos instance decides each single change. A voter that is gone is removed before its successor is added, and
//! one that is stopping is removed afterwards. `roster` combines the result with the servers' reports,
//! from which the quorum, the status and the expiry of members follow.
//!
//! - `evidence` says what shows that a member is gone, and what that permits. `departures` applies it to the voters.
//!   `intent`, `policy` and `schedule` choose the ballots.
//! - `seat_list` orders and numbers the voters, `copy_state` says which of them have data, and `heirs` returns data to its seat.
//!   `creator` chooses the host that creates the server's cluster. `seating`, `seat_changes` and `data_problem` apply these
//!   to one node's view.
//! - `server_requests` notes what the local server asks for, and `route` how it starts. `start` answers it.
//! - `messages` handles what the peers send, and `saving` what is stored.
//! - `copies` says whether a host may go, `recheck` has the copies that stay checked again, and `planned_stop` marks its seat.
//! - `renewal` starts a new list without a live majority, from the inventories that `operator/cloud/inventory` takes.
//!   `restart` does so on an operator's word, or if only the agents' state was lost. `new_list` drives both.
//! - `voter_hosts` remembers the current voters' instances, also if a server lists the voters.
//! - `abandoned` deletes the initial configuration of a cluster that has ended with its hosts.
//! - `model_check` shows that one list is chosen for each change, and that no partition has two quorums, even across a
//!   renewal.

mod abandoned;
mod announcement;
mod consensus;
mod copies;
mod copy_state;
mod creator;
mod data_problem;
mod departures;
mod envelope;
mod evidence;
mod heirs;
mod identity;
mod inquiry;
mod intent;
mod inventory;
mod list_state;
mod messages;
#[cfg(test)]
mod model_check;
mod new_list;
mod notes;
mod peers;
mod planned_stop;
mod policy;
mod recheck;
mod record;
mod renewal;
mod restart;
mod route;
mod saving;
mod schedule;
mod seat_changes;
mod seat_list;
mod seating;
mod server_requests;
mod summary;
mod view;
mod voter_hosts;
mod voter_list;

use std::time::{Duration, Instant};

use rand::{Rng as _, SeedableRng as _, rngs::StdRng};

use self::{
    abandoned::EndCheck,
    announcement::Readiness,
    consensus::{Consensus, DurableState, Message, Outgoing},
    departures::Departures,
    envelope::Envelope,
    identity::Presented,
    inquiry::Inquiry,
    notes::Notes,
    policy::{Policy, target_size},
    recheck::Rechecks,
    renewal::Renewal,
    schedule::{BallotSchedule, Proposal},
    seat_changes::LATER_TURN,
    seat_list::Seats,
    voter_list::{VoterList, Voters},
};
pub use self::{
    announcement::{announced_ip, announced_voters},
    copies::{Copies, Holder, Incomplete, MustStay, PlannedStop},
    creator::Asker,
    data_problem::DataProblem,
    evidence::{Consequence, Departure, Host, digest},
    identity::{DataIdentity, RecordAs, Refusal, RefusalKind, SeatReport},
    intent::{Participation, SuccessionRequest},
    inventory::{Inventory, InventoryRequest},
    list_state::ListState,
    notes::Obstacle,
    peers::{Awaited, CreatorRefused, NoPeers, Peer, PeerStatus, Peers, SeatsVersion},
    policy::{replaces_voters, seeks_vote, unlisted_hosts, waiting_hosts},
    recheck::{RECHECK_TIMEOUT, Rechecked},
    record::{ListRecord, SuccessionRecord},
    renewal::RenewalRefused,
    voter_hosts::VoterHosts,
};
pub(crate) use self::{
    copy_state::CopyState,
    creator::{CreatorFacts, Lack, Task},
    envelope::SuccessionMessage,
    intent::Intent,
    seating::Seating,
    view::SuccessionView,
};
use crate::{
    bootstrap::{Cluster, ClusterId, DisplayList, InitialConfig, Voter},
    membership::Membership,
    node::NodeId,
};

/// The longest time for which a stopping voter waits to be relieved. With the leave that follows, it fits into the 30
/// seconds that Kubernetes and ECS allow.
pub const HANDOVER_TIMEOUT: Duration = Duration::from_secs(25);
/// The longest time that a ballot for an operator's choice of the creator may take to begin.
pub const CREATOR_ORDER_TIMEOUT: Duration = Duration::from_secs(8);
/// Time after which a host that the platform does not list is no longer new, but lacks its tag.
const NEW_HOST_TIME: Duration = Duration::from_secs(90);

/// The succession's state machine.
///
/// Pass it the peers' messages, and call [`Self::update`] after any change and at [`Self::poll_timeout`]. Store each
/// record from [`Self::poll_save`] and confirm it with [`Self::saved`], which releases the messages.
#[derive(Debug)]
pub(crate) struct Succession {
    me: NodeId,
    started: Instant,
    rng: StdRng,
    pub(crate) intent: Intent,
    /// The consensus of the cluster with this id. `None` until a cluster is known.
    current: Option<(ClusterId, Consensus)>,
    stored: SuccessionRecord,
    /// The messages that have yet to be sent. Votes are held back until the state is stored.
    held: Outgoing,
    /// The inquiries, the rechecks and their answers, which depend on no stored state.
    unheld: Vec<(NodeId, Envelope)>,
    /// The latest request for a promise that this node has not agreed to. It may have overtaken the gossip that explains it.
    deferred: Option<(NodeId, Message)>,
    schedule: BallotSchedule,
    departures: Departures,
    end_check: EndCheck,
    hosts: VoterHosts,
    presented: Option<Presented>,
    inquiry: Inquiry,
    rechecks: Rechecks,
    /// Set while this node leads the start of a new list.
    renewal: Option<Renewal>,
    /// Set while this node announces that it is too new to be listed.
    new_until: Option<Instant>,
    /// When the local data's claim to a seat, or the mark of this host's seat, must be reviewed.
    review_at: Option<Instant>,
}

impl Succession {
    pub(crate) fn new(me: NodeId, now: Instant) -> Self {
        Self {
            me,
            started: now,
            rng: StdRng::seed_from_u64(0),
            intent: Intent::default(),
            current: None,
            stored: SuccessionRecord::default(),
            held: Vec::new(),
            unheld: Vec::new(),
            deferred: None,
            schedule: BallotSchedule::default(),
            departures: Departures::default(),
            end_check: EndCheck::default(),
            hosts: VoterHosts::default(),
            presented: None,
            inquiry: Inquiry::default(),
            rechecks: Rechecks::new(me),
            renewal: None,
            new_until: None,
            review_at: None,
        }
    }

    /// Continues from the `stored` record. `seed` must be random for each start, because ballots derive from it.
    pub(crate) fn start(
        &mut self,
        participation: Participation,
        stored: Option<SuccessionRecord>,
        seed: u64,
    ) {
        self.intent.participation = participation;
        self.rng = StdRng::seed_from_u64(seed);
        self.stored = stored.unwrap_or_default();
        self.hosts = self.stored.hosts.clone();
        self.current = None;

        // A voter announces its list even while a conflict keeps it from selecting a cluster.
        if let Some(record) = &self.stored.list
            && record.node == self.me
        {
            let consensus = Consensus::new(self.me, record.state.clone());
            self.current = Some((record.cluster_id, consensus));
            self.presented = record.presented;
        }
    }

    /// Returns true if this node has a vote that another host can take.
    pub(crate) fn can_hand_over(&self, view: &SuccessionView<'_>) -> bool {
        let Some(policy) = self.policy(view) else {
            return false;
        };
        self.intent.is_eager()
            && self.may_vote(view)
            && self.is_voter()
            && !policy.is_full(&self.me)
            && policy.can_relieve()
    }

    /// Returns the voters of `cluster` in the order of their seats, each with its ordinal, if they have changed since
    /// the bootstrap.
    pub(crate) fn voters(&self, cluster: &Cluster) -> Option<Vec<(NodeId, Option<u32>)>> {
        let (id, consensus) = self.current.as_ref()?;
        if *id != cluster.id || consensus.list().index == 0 {
            return None;
        }

        // A stored record may have no seats until the first update.
        let Some(seats) = consensus.seats() else {
            let voters = consensus.list().voters.iter();
            return Some(voters.map(|id| (*id, None)).collect());
        };

        // A ballot may have changed no more than the creator, or an address.
        let founders = cluster.initial_config.iter().flat_map(InitialConfig::ids);
        let has_founders = seats.occupied().map(|seat| seat.holder).eq(founders);
        if has_founders && !self.is_restarted() {
            return None;
        }

        let voters = seats.occupied();
        Some(
            voters
                .map(|seat| (seat.holder, Some(seat.ordinal)))
                .collect(),
        )
    }

    /// Returns true if the agents' list has exactly these `voters`.
    pub(crate) fn has_voters(&self, voters: &[Voter]) -> bool {
        self.consensus().is_some_and(|consensus| {
            let chosen = &consensus.list().voters;
            let is_chosen = |voter: &Voter| voter.id.is_some_and(|id| chosen.contains(&id));
            voters.len() == chosen.len() && voters.iter().all(is_chosen)
        })
    }

    /// Returns true if the voters have chosen a host to create the server's cluster.
    pub(crate) fn has_creator(&self) -> bool {
        let seats = self.consensus().and_then(Consensus::seats);
        seats.is_some_and(|seats| seats.creation.creator.is_some())
    }

    /// Returns true if the list descends from one that was started after the loss of a majority.
    pub(crate) fn is_restarted(&self) -> bool {
        self.consensus()
            .is_some_and(|consensus| consensus.list().is_restarted())
    }

    /// Returns the value of this node's [`crate::membership::ReservedTag::Successor`].
    pub(crate) fn readiness(&self) -> Option<&'static str> {
        let is_unfit = self.intent.is_held_back && !self.is_voter();
        if self.intent.participation != Participation::Successor || is_unfit {
            return None;
        }

        let readiness = if self.intent.is_stopping {
            Readiness::Stopping
        } else {
            Readiness::Ready
        };
        Some(readiness.word())
    }

    /// Returns the value of this node's [`crate::membership::ReservedTag::Succession`].
    pub(crate) fn announcement(&self) -> Option<String> {
        let (cluster_id, consensus) = self.current.as_ref()?;
        Some(announcement::encode(*cluster_id, consensus.announced()?))
    }

    /// Returns the value of this node's [`crate::membership::ReservedTag::Seats`].
    pub(crate) fn announced_seats(&self) -> Option<String> {
        let consensus = self.consensus()?;
        let list = consensus.announced()?;
        Some(announcement::encode_seats(consensus.seats()?, list))
    }

    /// Returns the value of this node's [`crate::membership::ReservedTag::VoterNotes`].
    pub(crate) fn notes(&self, view: &SuccessionView<'_>, now: Instant) -> Option<String> {
        if !self.may_vote(view) {
            return None;
        }

        let seating = self.seating(view)?;
        let policy = seating.policy;
        let is_voter = self.is_voter();
        // A voter that is leaving permanently is announced while it is still alive.
        let lacks_voter = !self.departures.gone.is_empty()
            || policy.live_voters().count() < policy.list.voters.len();
        let claim = seating.claim(now);
        let is_retiring = seating.is_retiring();
        let has_other_directory = is_voter && self.intent.server.has_other_directory;

        let notes = Notes {
            has_polled: is_voter && seating.local_server(now).may_bootstrap(),
            awaits_creator: is_voter
                && self.intent.server.waits_until.is_some()
                && !seating.seats.creation.may_have_data,
            has_asked: self.intent.server.has_asked && seating.own_seat_in_doubt().is_some(),
            refusal: match &claim {
                Ok(_) => has_other_directory.then_some(RefusalKind::OtherDirectory),
                Err(refusal) => refusal.kind(),
            },
            heir_of: claim
                .ok()
                .flatten()
                .filter(|_ordinal| !is_voter && !is_retiring),
            gone: self.departures.gone.clone(),
            keeps_voters: lacks_voter && is_voter && self.intent.replace_after.is_none(),
            is_retiring,
            awaits_listing: self.new_until.is_some(),
            obstacle: self
                .renewal
                .as_ref()
                .and_then(|renewal| renewal.obstacle.clone()),
        };
        notes.encode()
    }

    /// Adopts the lists that members announce, and starts a ballot if one is due. `view` is `None` without a cluster.
    pub(crate) fn update(&mut self, view: Option<&SuccessionView<'_>>, now: Instant) {
        self.intent
            .server
            .route
            .asks_until
            .take_if(|until| *until <= now);
        let Some(view) = view else {
            self.schedule.cancel();
            self.rechecks = Rechecks::new(self.me);
            self.departures = Departures::default();
            self.new_until = None;
            self.review_at = None;
            self.intent.server.waits_until = None;
            self.inquiry = Inquiry::default();
            self.renewal = None;
            return;
        };
        self.select_cluster(view.cluster);

        for member in view.membership.members.values() {
            // Every departed voter still announces the list that it last knew.
            let own_index = self.consensus().map(|consensus| consensus.list().index);
            if announcement::index_of(member) < own_index {
                continue;
            }
            if let Some(list) = announcement::list_of(member, view.cluster.id) {
                let seats = announcement::seats_of(member, &list);
                self.learn(member.id, &list, seats, view);
            }
        }
        self.derive_missing_seats(view);
        self.seat_heirs(view);

        if let Some((from, message)) = self.deferred.take() {
            self.process(from, message, view, now);
        }
        self.deliver_own_messages(view, now);
        self.review_requests(view, now);
        self.update_rechecks(view, now);
        self.propose_if_due(view, now);

        self.record_hosts(view);
        self.assess_departures(view, now);
        self.new_until = self.end_of_wait_for_listing(view, now);
        self.review_at = self.seating(view).and_then(|seating| {
            let times = [seating.claim_changes_at(now), seating.mark_kept_until(now)];
            times.into_iter().flatten().min()
        });
        self.inquire_if_due(view, now);
        self.update_renewal(view, now);

        if self.poll_save().is_some() {
            self.schedule.record_unsaved(now);
        }
    }

    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        let renewal = self.renewal.as_ref().map(Renewal::poll_timeout);
        let deadlines = [
            self.schedule.poll_timeout(),
            self.departures.poll_timeout(),
            self.inquiry.poll_timeout(),
            self.rechecks.poll_timeout(),
            self.end_check.retry_at,
            self.new_until,
            self.review_at,
            self.intent.server.waits_until,
            self.intent.server.route.asks_until,
            renewal,
        ];
        deadlines.into_iter().flatten().min()
    }

    /// Returns true if this node neither wants a change of the voters nor has been asked for one.
    pub(crate) fn is_idle(&self) -> bool {
        self.poll_timeout().is_none() && self.deferred.is_none() && self.intent.request.is_none()
    }

    fn consensus(&self) -> Option<&Consensus> {
        self.current.as_ref().map(|(_, consensus)| consensus)
    }

    /// Returns true while a ballot that this node has taken part in could still change the seats.
    fn is_undecided(&self) -> bool {
        self.consensus()
            .is_some_and(|consensus| consensus.state().promised.is_some())
    }

    /// Makes `cluster` the one whose voters are agreed on. If it differs from the current one, as after `bootstrap
    /// override`, the consensus starts again from the stored state for that cluster, or else from its initial members.
    /// A cluster whose initial members are unknown gets no consensus.
    fn select_cluster(&mut self, cluster: &Cluster) {
        let current_id = self.current.as_ref().map(|(id, _)| *id);
        if current_id == Some(cluster.id) {
            return;
        }

        self.held.clear();
        self.deferred = None;
        self.renewal = None;
        self.current = None;
        let Some(initial_config) = &cluster.initial_config else {
            return;
        };

        let stored = self
            .stored_record(cluster.id)
            .map(|record| record.state.clone());
        let state = stored
            .unwrap_or_else(|| DurableState::initial(self.me, initial_config.ids().collect()));
        self.current = Some((cluster.id, Consensus::new(self.me, state)));
    }

    /// Returns the last seats that this node knows, with its view of their holders.
    pub(crate) fn seating<'a>(&'a self, view: &'a SuccessionView<'a>) -> Option<Seating<'a>> {
        let policy = self.policy(view)?;
        Some(Seating {
            me: self.me,
            seats: policy.seats,
            policy,
            intent: &self.intent.server,
            presented: self.presented,
            planned_stop: self.intent.planned_stop,
            is_undecided: self.is_undecided(),
            rechecks: &self.rechecks,
            view,
        })
    }

    fn policy<'a>(&'a self, view: &SuccessionView<'a>) -> Option<Policy<'a>> {
        let (cluster_id, consensus) = self.current.as_ref()?;
        if *cluster_id != view.cluster.id {
            return None;
        }

        let list = consensus.list();
        Some(Policy {
            list,
            seats: consensus.state().seats.as_ref()?,
            hosts: &self.hosts,
            target_size: target_size(list, view.cluster, view.membership),
            membership: view.membership,
            bootstrap: view.bootstrap,
            cluster_id: view.cluster.id,
            started: self.started,
        })
    }

    /// Gives the list its seats, if it has come without them.
    fn derive_missing_seats(&mut self, view: &SuccessionView<'_>) {
        if let Some(initial_config) = &view.cluster.initial_config
            && let Some((_, consensus)) = &mut self.current
            && consensus.state().seats.is_none()
        {
            let founders = initial_config.founders().iter();
            let seats = Seats::initial(founders.map(|founder| (founder.id, founder.addr.ip())));
            consensus.set_seats(seats);
        }

        let has_seats = self.consensus().and_then(Consensus::seats).is_some();
        if !has_seats
            && let Some(seats) = self.seating(view).map(|seating| seating.derive())
            && let Some((_, consensus)) = &mut self.current
        {
            consensus.set_seats(seats);
        }
    }

    /// Gives seats to the list that this node has just closed or restarted.
    fn carry_seats_over(&mut self, unseen_ordinals: u32, view: &SuccessionView<'_>) {
        if let Some(seats) = self
            .seating(view)
            .map(|seating| seating.after_loss(unseen_ordinals))
            && let Some((_, consensus)) = &mut self.current
        {
            consensus.set_seats(seats);
        }
    }

    pub(crate) fn is_voter(&self) -> bool {
        self.consensus()
            .is_some_and(|consensus| consensus.list().voters.contains(&self.me))
    }

    fn may_vote(&self, view: &SuccessionView<'_>) -> bool {
        self.intent.participation.votes() && view.may_change
    }

    fn on_new_list(&mut self, membership: &Membership) {
        self.schedule.cancel();

        if let Some(VoterList { index, voters }) = self.consensus().map(Consensus::list) {
            let names = voters.iter().map(|id| match membership.members.get(id) {
                Some(member) => member.name.to_string(),
                None => id.to_string(),
            });
            tracing::info!(
                index,
                names = %DisplayList(names.collect()),
                voters = %DisplayList(voters.iter().collect()),
                "the agents have agreed on a new list of voters"
            );
        }
    }

    pub(crate) fn hosts(&self) -> &VoterHosts {
        &self.hosts
    }

    /// Returns the voters on the list that counts, which is a server's or else the agents' own.
    fn present_voters(&self, view: &SuccessionView<'_>) -> Voters {
        if let Some(listed) = &view.server_voters {
            return listed.clone();
        }
        match self.policy(view) {
            Some(policy) => policy.holders(),
            None => view.cluster.voters.iter().filter_map(|it| it.id).collect(),
        }
    }

    /// Keeps the hosts of the present voters up to date.
    fn record_hosts(&mut self, view: &SuccessionView<'_>) {
        let mut voters = self.present_voters(view);

        // If the agent to which a voter's data has moved gives it up, the former agent is the voter again.
        let may_return = |former: &NodeId| {
            let current = view.bootstrap.current_agent_of(*former, view.cluster.id);
            let agent = view.membership.members.get(&current);
            voters.contains(&current)
                && agent.is_some_and(|it| it.bootstrap.server_up != Some(true))
        };
        let known = self.hosts.voters();
        let former = known.filter(|id| view.is_listed_by_server && !voters.contains(id));
        voters.extend(Voters::from_iter(former.filter(may_return)));

        self.hosts.update(&voters, view.membership);
    }

    fn assess_departures(&mut self, view: &SuccessionView<'_>, now: Instant) {
        self.departures = match self.policy(view) {
            Some(policy) if self.is_voter() && self.may_vote(view) => {
                let timeout = self.intent.replace_after;
                let scope = self.own_scope(view.membership);
                self.departures.assess(scope, &policy, view, timeout, now)
            }
            Some(_) | None => Departures::default(),
        };
    }

    /// Returns until when this host counts as new, if the platform lists the voters but not yet this host.
    fn end_of_wait_for_listing(&self, view: &SuccessionView<'_>, now: Instant) -> Option<Instant> {
        let end = self.started + NEW_HOST_TIME;
        let is_waiting = now < end
            && self.intent.participation == Participation::Successor
            && !self.hosts.is_empty()
            && self.own_scope(view.membership).is_none();
        is_waiting.then_some(end)
    }

    /// Schedules a ballot if this node wants a change, and starts it once it is due.
    fn propose_if_due(&mut self, view: &SuccessionView<'_>, now: Instant) {
        let Some(proposal) = self.next_proposal(view, now) else {
            self.schedule.cancel();
            return;
        };

        let servers = view.membership.active_servers().count();
        let is_due = self
            .schedule
            .poll_ballot(&proposal, servers, &mut self.rng, now);
        if is_due
            && let Some(seating) = self.seating(view)
            && let seats = seating.proposal(&proposal.voters, now)
            && let Some((_, consensus)) = &mut self.current
        {
            let nonce = self.rng.next_u64();
            let requests = consensus.propose(proposal.voters, Some(seats), nonce);
            self.hold(requests);
            self.deliver_own_messages(view, now);
        }
    }

    /// Returns the change that this node wants, if it may vote and a majority of the voters is alive.
    fn next_proposal(&self, view: &SuccessionView<'_>, now: Instant) -> Option<Proposal> {
        let seating = self.seating(view)?;
        let policy = seating.policy;

        // A node that is stopping might be gone before it has told the others of the result.
        if self.intent.is_stopping || !self.may_vote(view) || !policy.has_live_majority() {
            return None;
        }
        // Refused data would make a useless voter, and so would a host that is leaving.
        let is_fit = seating.claim(now).is_ok() && !seating.is_retiring();
        let wants_change = self.is_voter() || self.intent.request.is_some() || is_fit;
        if wants_change && let Some(proposal) = self.intent.proposal(self.me, &policy, now) {
            return Some(proposal);
        }

        // A vote that this node has accepted, but that has not led to a new list, belongs to a ballot that may have
        // been interrupted. Proposing the current voters again settles that ballot. Otherwise the next one, however much
        // later, would have to carry out that outdated change.
        let state = self.consensus()?.state();
        let needs_decided_seat =
            self.intent.planned_stop.is_some() || self.intent.server.joins_as.is_some();
        let awaits_end_of_ballot = needs_decided_seat && self.is_undecided();
        let has_open_vote = state.accepted.is_some() || awaits_end_of_ballot;
        let turn = seating
            .turn_for_change(now)
            .or(has_open_vote.then_some(LATER_TURN))?;
        Some(Proposal {
            voters: policy.list.voters.clone(),
            earliest: self.started,
            turn,
        })
    }
}
