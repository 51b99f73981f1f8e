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
//! - `copies` says whether a host may go, `recheck` has the copies that stay checked again, and `planned_stop` marks its seat.
//! - `renewal` starts a new list without a live majority, from the inventories that `operator/cloud/inventory` takes.
//!   `restart` does so on an operator's word, or if only the agents' state was lost.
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
mod evidence;
mod heirs;
mod identity;
mod inquiry;
mod intent;
mod inventory;
mod list_state;
#[cfg(test)]
mod model_check;
mod notes;
mod peers;
mod planned_stop;
mod policy;
mod recheck;
mod renewal;
mod restart;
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

use minicbor::{Decode, Encode};
use rand::{Rng as _, SeedableRng as _, rngs::StdRng};
use serde::{Deserialize, Serialize};

use self::{
    abandoned::{EndCheck, Rivalry},
    announcement::Readiness,
    consensus::{Body, Consensus, DurableState, Message, Outgoing, Vote},
    departures::Departures,
    identity::Presented,
    inquiry::Inquiry,
    notes::Notes,
    policy::{Policy, target_size},
    recheck::{RecheckMessage, Rechecks},
    renewal::{Renewal, RenewalView},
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
    renewal::RenewalRefused,
    voter_hosts::VoterHosts,
};
pub(crate) use self::{
    copy_state::CopyState,
    creator::{CreatorFacts, Lack, Task},
    intent::Intent,
    seating::Seating,
    view::SuccessionView,
};
use crate::{
    bootstrap::{Cluster, ClusterId, DisplayList, InitialConfig, StartHistory, Voter},
    membership::{Member, Membership, ReservedTag},
    node::NodeId,
};

/// The longest time for which a stopping voter waits to be relieved. With the leave that follows, it fits into the 30
/// seconds that Kubernetes and ECS allow.
pub const HANDOVER_TIMEOUT: Duration = Duration::from_secs(25);
/// The longest time that a ballot for an operator's choice of the creator may take to begin.
pub const CREATOR_ORDER_TIMEOUT: Duration = Duration::from_secs(8);
/// Time after which a host that the platform does not list is no longer new, but lacks its tag.
const NEW_HOST_TIME: Duration = Duration::from_secs(90);
/// Limit on the messages that wait for the disk. A lost message only costs a ballot.
const MAX_HELD_MESSAGES: usize = 256;

/// The state that must survive a restart. Each part has a file of its own.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SuccessionRecord {
    /// `None` while there is nothing to store about the agents' own list, as with a driver.
    pub list: Option<ListRecord>,
    /// The voters' hosts. They are kept both with a driver and with seats.
    pub hosts: VoterHosts,
}

/// The agents' own list, and this node's vote on the next one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListRecord {
    node: NodeId,
    cluster_id: ClusterId,
    #[serde(flatten)]
    state: DurableState,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    presented: Option<Presented>,
}

/// The wire format. Its variant numbers set it apart from the messages of the membership RPC. The seats belong to the
/// list in the same message.
#[derive(Debug, Encode, Decode)]
enum Envelope {
    #[n(32)]
    Succession(#[n(0)] ClusterId, #[n(1)] Message, #[n(2)] Option<Seats>),
    /// Asks for the recipient's list, and for the hosts of its voters.
    #[n(33)]
    Inquiry(#[n(0)] ClusterId),
    #[n(34)]
    Hosts(
        #[n(0)] ClusterId,
        #[n(1)] VoterList,
        #[n(2)] VoterHosts,
        #[n(3)] Option<Seats>,
    ),
    /// Questions go only to agents that announce a checked copy.
    #[n(35)]
    Recheck(#[n(0)] ClusterId, #[n(1)] RecheckMessage),
}

/// A decoded message from a peer.
#[derive(Debug)]
pub(crate) struct SuccessionMessage(Envelope);

impl SuccessionMessage {
    /// Returns `None` if the bytes belong to another protocol.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        minicbor::decode(bytes).ok().map(Self)
    }

    pub(crate) fn only_reads(&self) -> bool {
        matches!(
            self.0,
            Envelope::Inquiry(_) | Envelope::Recheck(_, RecheckMessage::Question(_))
        )
    }
}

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

    /// Starts a new list, on an operator's word that the voters which are down or `silent` are permanently gone. Returns
    /// false if most voters are alive. Nothing is changed then, so that the command can be repeated on any host.
    pub(crate) fn restart_list(
        &mut self,
        silent: &Voters,
        view: &SuccessionView<'_>,
        now: Instant,
    ) -> Result<bool, RenewalRefused> {
        let Some(voters) = self.plan_restart(silent, view, now)? else {
            return Ok(false);
        };
        self.start_list(voters, restart::UNSEEN_ORDINALS, view);
        Ok(true)
    }

    /// Starts a new list if the agents that lack a majority have been replaced by new ones beside the same data.
    fn seat_heirs(&mut self, view: &SuccessionView<'_>) {
        if self.may_vote(view)
            && let Some(voters) = self
                .seating(view)
                .and_then(|seating| seating.holders_and_heirs())
        {
            tracing::warn!("most voters have new agents, so their hosts start a new list");
            self.start_list(voters, 0, view);
        }
    }

    fn start_list(&mut self, voters: Voters, unseen_ordinals: u32, view: &SuccessionView<'_>) {
        let Some((_, consensus)) = &mut self.current else {
            return;
        };

        let messages = consensus.restart(voters);
        self.carry_seats_over(unseen_ordinals, view);
        self.on_new_list(view.membership);
        self.hold(messages);
    }

    /// Returns the voters that [`Self::restart_list`] would choose, or `None` if most of the present ones are alive.
    pub(crate) fn plan_restart(
        &self,
        silent: &Voters,
        view: &SuccessionView<'_>,
        now: Instant,
    ) -> Result<Option<Voters>, RenewalRefused> {
        if view.is_listed_by_server {
            return Err(RenewalRefused::ListedByServer);
        }
        let seating = self.seating(view).ok_or(RenewalRefused::NoCluster)?;
        let policy = seating.policy;
        let list = policy.list;
        if list.has_majority(|voter| policy.is_live(voter) && !silent.contains(voter)) {
            return Ok(None);
        }
        if !self.may_vote(view) {
            return Err(RenewalRefused::Untrusted);
        }
        if policy.is_still_joining(now) {
            return Err(RenewalRefused::Starting);
        }
        seating.check_restart(silent)?;

        // A host that has not joined this cluster would never hear of its seat.
        let has_joined = |id: &NodeId| {
            let host = view.membership.members.get(id);
            *id == self.me
                || host.is_some_and(|it| it.bootstrap.cluster_id == Some(view.cluster.id))
        };
        let mut voters = policy.remaining_hosts(silent);
        voters.retain(has_joined);
        if voters.is_empty() {
            return Err(RenewalRefused::NoHosts(policy.target_size));
        }
        Ok(Some(voters))
    }

    /// Returns true if the list descends from one that was started after the loss of a majority.
    pub(crate) fn is_restarted(&self) -> bool {
        self.consensus()
            .is_some_and(|consensus| consensus.list().is_restarted())
    }

    /// Returns the value of this node's [`ReservedTag::Successor`].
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

    /// Returns the value of this node's [`ReservedTag::Succession`].
    pub(crate) fn announcement(&self) -> Option<String> {
        let (cluster_id, consensus) = self.current.as_ref()?;
        Some(announcement::encode(*cluster_id, consensus.announced()?))
    }

    /// Returns the value of this node's [`ReservedTag::Seats`].
    pub(crate) fn announced_seats(&self) -> Option<String> {
        let consensus = self.consensus()?;
        let list = consensus.announced()?;
        Some(announcement::encode_seats(consensus.seats()?, list))
    }

    /// Returns the value of this node's [`ReservedTag::VoterNotes`].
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
        let history = view.bootstrap.start_history(view.cluster.id);
        let claim = seating.claim(now);
        let is_retiring = seating.is_retiring();
        let has_other_directory = is_voter && self.intent.server.has_other_directory;

        let notes = Notes {
            has_polled: is_voter && history.is_some_and(StartHistory::has_given_decision),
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

    /// Returns those of the `rivals` that have ended. If this node's own cluster may be one, it asks the platform.
    pub(crate) fn abandoned_clusters(
        &mut self,
        rivals: &[InitialConfig],
        membership: &Membership,
        now: Instant,
    ) -> Vec<ClusterId> {
        let rivalry = Rivalry {
            rivals,
            membership,
            me: self.me,
            own_cluster: self.current.as_ref().map(|(id, _)| *id),
            end_check: &self.end_check,
        };
        let abandoned = rivalry.abandoned_clusters();

        let is_live = |id: &NodeId| membership.active().any(|member| member.id == *id);
        let is_remnant = |consensus: &Consensus| {
            consensus.state().was_voter && !consensus.list().has_majority(is_live)
        };
        let may_have_ended = rivalry.has_working_rival()
            && self.intent.is_eager()
            && self.own_scope(membership).is_some()
            && self.consensus().is_some_and(is_remnant);
        if may_have_ended {
            self.end_check.ask_if_due(&self.hosts, &mut self.rng, now);
        } else {
            self.end_check.stop_asking();
        }
        abandoned
    }

    /// Adopts the lists that members announce, and starts a ballot if one is due. `view` is `None` without a cluster.
    pub(crate) fn update(&mut self, view: Option<&SuccessionView<'_>>, now: Instant) {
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

    pub(crate) fn handle_message(
        &mut self,
        from: NodeId,
        SuccessionMessage(envelope): SuccessionMessage,
        view: &SuccessionView<'_>,
        now: Instant,
    ) {
        let (Envelope::Succession(cluster_id, ..)
        | Envelope::Inquiry(cluster_id)
        | Envelope::Hosts(cluster_id, ..)
        | Envelope::Recheck(cluster_id, _)) = envelope;
        if cluster_id != view.cluster.id {
            return;
        }
        self.select_cluster(view.cluster);

        match envelope {
            Envelope::Succession(_, message, seats) => {
                self.learn(from, &message.list, seats.clone(), view);
                self.derive_missing_seats(view);

                if self.has_better_seats_for(&message, seats.as_ref()) {
                    self.send_list(from);
                } else {
                    self.process(from, message, view, now);
                }
            }
            Envelope::Inquiry(_) => self.answer_inquiry(from, cluster_id),
            Envelope::Recheck(_, message) => self.rechecks.handle_message(from, message, now),
            Envelope::Hosts(_, list, hosts, seats) => {
                self.learn(from, &list, seats, view);
                self.derive_missing_seats(view);
                self.hosts.complete(&self.present_voters(view), hosts);
            }
        }
    }

    pub(crate) fn inventory_request(&self) -> Option<&InventoryRequest> {
        match &self.renewal {
            Some(renewal) => renewal.request(),
            None => self.end_check.request.as_ref(),
        }
    }

    /// Handles the answer to the current [`Self::inventory_request`] while a conflict leaves this node without a cluster.
    pub(crate) fn handle_inventory_in_conflict(
        &mut self,
        inventory: &Inventory,
        membership: &Membership,
    ) {
        if let Some(scope) = self.own_scope(membership)
            && let Some((cluster_id, consensus)) = &self.current
        {
            let list = (*cluster_id, consensus.list());
            self.end_check
                .handle_inventory(inventory, list, &self.hosts, scope, membership);
        }
    }

    /// Handles the failure of the current [`Self::inventory_request`].
    pub(crate) fn handle_inventory_failure(&mut self, now: Instant) {
        if let Some(renewal) = &mut self.renewal {
            renewal.give_up(Obstacle::NoInventory, now);
        }
    }

    /// Continues a renewal with the answer to the current [`Self::inventory_request`].
    pub(crate) fn handle_inventory(
        &mut self,
        inventory: &Inventory,
        view: &SuccessionView<'_>,
        now: Instant,
    ) {
        let membership = view.membership;
        let Some(new_voters) = self.renewed_voters(view) else {
            return;
        };
        let Some(scope) = self.own_scope(membership) else {
            return;
        };
        let Some(renewal) = &mut self.renewal else {
            return;
        };
        let Some((_, consensus)) = &mut self.current else {
            return;
        };

        let old_voters = consensus.list().voters.clone();
        let old_index = consensus.list().index;
        let renewal_view = RenewalView {
            membership,
            hosts: &self.hosts,
            scope,
            new_voters,
        };
        let messages = renewal.handle_inventory(inventory, consensus, renewal_view, now);

        let list = consensus.list().clone();
        if list.index != old_index {
            self.carry_seats_over(0, view);
        }
        if list.voters != old_voters {
            tracing::warn!("most voters are terminated, so the remaining hosts start a new list");
            self.on_new_list(membership);
        }
        self.hold(messages);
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
            renewal,
        ];
        deadlines.into_iter().flatten().min()
    }

    /// Returns true if this node neither wants a change of the voters nor has been asked for one.
    pub(crate) fn is_idle(&self) -> bool {
        self.poll_timeout().is_none() && self.deferred.is_none() && self.intent.request.is_none()
    }

    /// Returns the record to store, if it differs from the stored one.
    pub(crate) fn poll_save(&self) -> Option<SuccessionRecord> {
        let list = self.unsaved_list();
        if list.is_none() && self.hosts == self.stored.hosts {
            return None;
        }
        Some(SuccessionRecord {
            list: list.or_else(|| self.stored.list.clone()),
            hosts: self.hosts.clone(),
        })
    }

    fn unsaved_list(&self) -> Option<ListRecord> {
        let (cluster_id, consensus) = self.current.as_ref()?;
        let state = consensus.state();

        // The initial state need not be stored, because it follows from the cluster's initial members. In a conflict,
        // however, only the record says which cluster has ended with the stored hosts.
        let may_end_with_hosts = self.intent.participation.votes() && !self.hosts.is_empty();
        let is_initial = state.list.index == 0
            && state.promised.is_none()
            && !may_end_with_hosts
            && self.presented.is_none()
            && self
                .stored_record(*cluster_id)
                .is_none_or(|record| record.presented.is_none());
        let is_stored = self
            .stored_record(*cluster_id)
            .is_some_and(|record| record.state == *state && record.presented == self.presented);
        if is_initial || is_stored {
            return None;
        }
        Some(ListRecord {
            node: self.me,
            cluster_id: *cluster_id,
            state: state.clone(),
            presented: self.presented,
        })
    }

    pub(crate) fn saved(&mut self, record: SuccessionRecord, now: Instant) {
        self.stored = record;
        self.schedule.record_saved(now);
    }

    /// Returns the next encoded message for another node. No vote is sent while the state is not stored.
    pub(crate) fn poll_message(&mut self) -> Option<(NodeId, Vec<u8>)> {
        let (to, envelope) = self.unheld.pop().or_else(|| self.release_message())?;
        let bytes = minicbor::to_vec(envelope);
        Some((to, bytes.expect("writing to a vector cannot fail")))
    }

    fn release_message(&mut self) -> Option<(NodeId, Envelope)> {
        let (cluster_id, consensus) = self.current.as_ref()?;
        let position = self.next_releasable(|to| to != self.me)?;

        let (to, message) = self.held.remove(position);
        let seats = consensus
            .seats()
            .filter(|seats| seats.describes(&message.list));
        Some((
            to,
            Envelope::Succession(*cluster_id, message, seats.cloned()),
        ))
    }

    /// Returns the position of the first message to such a recipient that need not wait for the disk.
    fn next_releasable(&self, is_recipient: impl Fn(NodeId) -> bool) -> Option<usize> {
        let is_stored = self.poll_save().is_none();
        self.held.iter().position(|(to, message)| {
            is_recipient(*to) && (is_stored || !message.body.needs_stored_state())
        })
    }

    fn consensus(&self) -> Option<&Consensus> {
        self.current.as_ref().map(|(_, consensus)| consensus)
    }

    /// Returns true while a ballot that this node has taken part in could still change the seats.
    pub(crate) fn is_undecided(&self) -> bool {
        self.consensus()
            .is_some_and(|consensus| consensus.state().promised.is_some())
    }

    fn stored_record(&self, cluster_id: ClusterId) -> Option<&ListRecord> {
        let record = self.stored.list.as_ref()?;
        let applies = record.node == self.me && record.cluster_id == cluster_id;
        applies.then_some(record)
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

    /// Returns true if `message` begins a ballot that builds on `seats`, and this node's are better derived.
    fn has_better_seats_for(&self, message: &Message, seats: Option<&Seats>) -> bool {
        let own = self.consensus().and_then(Consensus::seats);
        let is_better = own.zip(seats).is_some_and(|(own, theirs)| {
            own.index == theirs.index && own.without_contents() < theirs.without_contents()
        });
        is_better && matches!(message.body, Body::Prepare(_))
    }

    fn send_list(&mut self, to: NodeId) {
        if let Some(consensus) = self.consensus() {
            self.hold(consensus.reply(to, Body::Learn));
        }
    }

    pub(crate) fn is_voter(&self) -> bool {
        self.consensus()
            .is_some_and(|consensus| consensus.list().voters.contains(&self.me))
    }

    fn may_vote(&self, view: &SuccessionView<'_>) -> bool {
        self.intent.participation.votes() && view.may_change
    }

    /// Adopts `list` if it is later than this node's, and `from`, which reports that it has been chosen, can be
    /// trusted. With a gossip key, every member is trusted. Without one, any host can join and make that claim, so it
    /// is believed only if `from` is a voter, if this node has voted for that list, if no majority of the voters is alive
    /// to ask, or if the list has been restarted by hosts that the providers list. The same goes for `seats`.
    fn learn(
        &mut self,
        from: NodeId,
        list: &VoterList,
        seats: Option<Seats>,
        view: &SuccessionView<'_>,
    ) {
        let Some(state) = self.consensus().map(Consensus::state) else {
            return;
        };
        let is_later = list.outranks(&state.list);
        if !is_later && *list != state.list {
            return;
        }

        let is_own_vote = is_later
            && list.index - 1 == state.list.index
            && state
                .accepted
                .as_ref()
                .is_some_and(|vote| vote.voters == list.voters);
        let is_live = |id: &NodeId| {
            view.membership
                .members
                .get(id)
                .is_some_and(|it| it.status.is_active())
        };
        let is_trusted = view.has_key
            || state.list.voters.contains(&from)
            || is_own_vote
            || (is_later && !state.list.has_majority(is_live))
            || (list.is_restarted() && is_announced_by_listed_majority(list, view));
        let Some((_, consensus)) = &mut self.current else {
            return;
        };
        if !is_trusted {
            return;
        }

        let has_new_voters = list.voters != consensus.list().voters;
        consensus.learn(list);
        if let Some(seats) = seats {
            consensus.learn_seats(seats);
        }

        if has_new_voters {
            self.on_new_list(view.membership);
        } else if is_later {
            self.schedule.cancel();
        }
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

    /// Passes the message to the consensus if this node may vote, and queues the replies.
    fn process(&mut self, from: NodeId, message: Message, view: &SuccessionView<'_>, now: Instant) {
        // A `Learn` message carries nothing but the list.
        if !self.may_vote(view) || message.body == Body::Learn {
            return;
        }

        let Some(policy) = self.policy(view) else {
            return;
        };
        let list = policy.list.clone();
        if let Body::Prepare(vote) = &message.body
            && message.list == list
            && !(policy.agrees(from, &vote.voters, now)
                && self.agrees_to_seats(from, vote, view, now))
        {
            self.deferred = Some((from, message));
            return;
        }
        // A ballot that advances is neither started again nor outbid, however slow the voters' disks are.
        let is_progress = matches!(
            message.body,
            Body::Promise(..) | Body::Accept(_) | Body::Accepted(_)
        );
        if is_progress && message.list == list {
            self.schedule.record_progress(now);
        }
        if matches!(message.body, Body::RollCall(_)) && view.has_had_server {
            return;
        }

        let Some((_, consensus)) = &mut self.current else {
            return;
        };
        // A change to which this node does not consent has been deferred above. An acceptance that completes a majority
        // makes the consensus adopt the new list.
        let replies = consensus.handle(from, message, |_next| true);

        if consensus.list().voters != list.voters {
            self.on_new_list(view.membership);
        } else if consensus.list().index != list.index {
            self.schedule.cancel();
        }
        self.derive_missing_seats(view);
        self.hold(replies);
    }

    /// A stored vote may have no seats, and a later ballot may have to propose it again.
    fn agrees_to_seats(
        &self,
        proposer: NodeId,
        vote: &Vote,
        view: &SuccessionView<'_>,
        now: Instant,
    ) -> bool {
        match (&vote.seats, self.seating(view)) {
            (Some(seats), Some(seating)) => seating.agrees(proposer, &vote.voters, seats, now),
            (None, _) | (_, None) => true,
        }
    }

    fn hold(&mut self, messages: Outgoing) {
        self.held.extend(messages);
        self.held.truncate(MAX_HELD_MESSAGES);
    }

    /// Handles the messages from this node to itself. Its votes too wait until the state is stored.
    fn deliver_own_messages(&mut self, view: &SuccessionView<'_>, now: Instant) {
        while let Some(position) = self.next_releasable(|to| to == self.me) {
            let (_, message) = self.held.remove(position);
            self.process(self.me, message, view, now);
        }
    }

    fn own_scope<'a>(&self, membership: &'a Membership) -> Option<&'a str> {
        ReservedTag::Scope.of(&membership.members.get(&self.me)?.tags)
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

    fn inquire_if_due(&mut self, view: &SuccessionView<'_>, now: Instant) {
        if !self.has_untraceable_voter(view) {
            self.inquiry = Inquiry::default();
            return;
        }
        if let Some(member) = self.inquiry.poll_member(self.me, view.membership, now) {
            self.unheld
                .push((member, Envelope::Inquiry(view.cluster.id)));
        }
    }

    /// Returns true if this node could act on the termination of a missing voter, but does not know its host.
    fn has_untraceable_voter(&self, view: &SuccessionView<'_>) -> bool {
        let members = &view.membership.members;
        let Some(own) = members.get(&self.me).and_then(Host::of) else {
            return false;
        };
        let may_act = self.intent.participation == Participation::Driver
            || (own.scope.is_some() && self.may_vote(view));

        let is_untraceable = |voter: &NodeId| {
            let is_live = members.get(voter).is_some_and(|it| it.status.is_active());
            !is_live && self.hosts.instance_of(voter).is_none()
        };
        may_act && self.present_voters(view).iter().any(is_untraceable)
    }

    fn answer_inquiry(&mut self, from: NodeId, cluster_id: ClusterId) {
        // An adopted cluster has no list of the agents, and the empty one outranks none.
        let consensus = self.consensus();
        let list = consensus.map(|it| it.list().clone()).unwrap_or_default();
        let seats = consensus.and_then(Consensus::seats).cloned();

        let answer = Envelope::Hosts(cluster_id, list, self.hosts.clone(), seats);
        self.unheld.push((from, answer));
    }

    /// Returns the voters of a new list, if this node should try to start one.
    fn renewed_voters(&self, view: &SuccessionView<'_>) -> Option<Voters> {
        if !self.intent.is_eager() || view.has_had_server || !self.may_vote(view) {
            return None;
        }
        self.policy(view)?.renewed_by(self.me)
    }

    fn update_renewal(&mut self, view: &SuccessionView<'_>, now: Instant) {
        if self.renewed_voters(view).is_none() {
            self.renewal = None;
            return;
        }
        if let Some((_, consensus)) = &self.current {
            let renewal = self.renewal.get_or_insert_with(|| Renewal::new(now));
            renewal.update(consensus, &self.hosts, &mut self.rng, now);
        }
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

/// Returns true if most voters of `list` announce it, and are alive at addresses that the providers list.
fn is_announced_by_listed_majority(list: &VoterList, view: &SuccessionView<'_>) -> bool {
    let confirms = |member: &Member| {
        member.status.is_active()
            && view.discovery.seeds().contains_key(&member.addr)
            && announcement::list_of(member, view.cluster.id).as_ref() == Some(list)
    };
    list.has_majority(|id| view.membership.members.get(id).is_some_and(confirms))
}
