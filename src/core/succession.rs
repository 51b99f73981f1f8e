//! Lets a waiting host take the place of a voter that is stopping or gone, in a cluster that has no server.
//!
//! Without a server, nothing reports a voter list, so the quorum would end with the initial hosts. Here the agents keep
//! the list themselves. It never makes a server bootstrap, and any list from a server takes precedence.
//!
//! One Paxos instance decides each single change. A voter that is gone is removed before its successor is added, and
//! one that is stopping is removed afterwards. `machine/voter_succession` puts the result into the published cluster,
//! from which the quorum, the status and the expiry of members follow.
//!
//! - `renewal` starts a new list without a live majority, from the inventories that `operator/cloud/inventory` takes.
//! - `voter_hosts` remembers the current voters' instances for that, and nothing about earlier ones.
//! - `abandoned` deletes the initial configuration of a cluster that only a bystander remembers.
//! - `model_check` shows that one list is chosen for each change, and that no partition has two quorums, even across a
//!   renewal.

mod abandoned;
mod announcement;
mod consensus;
mod inquiry;
mod inventory;
#[cfg(test)]
mod model_check;
mod policy;
mod renewal;
mod voter_hosts;

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use minicbor::{Decode, Encode};
use rand::{Rng as _, RngExt as _, SeedableRng as _, rngs::StdRng};
use serde::{Deserialize, Serialize};

pub(crate) use self::abandoned::abandoned_clusters;
use self::{
    announcement::Readiness,
    consensus::{Body, Consensus, DurableState, Message, Outgoing, VoterList, Voters},
    inquiry::Inquiry,
    policy::Policy,
    renewal::{Renewal, RenewalView},
};
pub use self::{
    inventory::{Inventory, InventoryRequest},
    policy::{is_serverless, replaces_voters, target_size, unlisted_hosts, waiting_hosts},
    voter_hosts::VoterHosts,
};
use crate::{
    backoff::Backoff,
    bootstrap::{Cluster, ClusterId, DisplayList},
    membership::{Membership, ReservedTag},
    node::NodeId,
};

/// The longest time for which a stopping voter waits to be relieved. With the leave that follows, it fits into the ten
/// seconds that container runtimes allow.
pub const HANDOVER_TIMEOUT: Duration = Duration::from_secs(6);
/// Time allowed for a ballot, to which [`RETRY_BACKOFF`] is added.
const BALLOT_TIMEOUT: Duration = Duration::from_millis(500);
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(5));
/// Range of the random delay before a first ballot, per server agent, so that waiting hosts rarely compete.
const STAGGER_PER_SERVER: Duration = Duration::from_millis(20);
const VOTER_STAGGER: Duration = Duration::from_millis(60);
const MAX_STAGGER: Duration = Duration::from_secs(5);
/// Time after which a voter settles a ballot that it has accepted, because the proposer seems to be gone. Otherwise the
/// next ballot, however much later, would have to carry out that outdated change.
const SETTLE_DELAY: Duration = Duration::from_secs(2);
/// Limit on the messages that wait for the disk. A lost message only costs a ballot.
const MAX_HELD_MESSAGES: usize = 256;

/// The state that must survive a restart.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SuccessionRecord {
    node: NodeId,
    cluster_id: ClusterId,
    #[serde(flatten)]
    state: DurableState,
    /// Stored in a file of its own, which release 0.6.0 ignores.
    #[serde(skip)]
    pub hosts: VoterHosts,
}

/// An agent's part in the succession of voters.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Participation {
    /// It only learns the list, because it has a server or cannot use its stored votes.
    #[default]
    Learner,
    /// It also votes while it is a voter, and carries out an operator's request.
    Voter,
    /// It also takes the place of a voter that is stopping or gone, and hands its own vote over.
    Successor,
}

/// An operator's request to make `successor` a voter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SuccessionRequest {
    pub successor: NodeId,
    /// The voter to remove first, unless the list has a vacancy.
    pub predecessor: Option<NodeId>,
    /// The time after which no further ballot is started.
    pub until: Instant,
}

/// What a node knows beside the succession's own state.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SuccessionView<'a> {
    /// The cluster according to bootstrap.
    pub(crate) cluster: &'a Cluster,
    pub(crate) membership: &'a Membership,
    /// True if gossip is encrypted, so that every member is trusted.
    pub(crate) has_key: bool,
    /// False if a server has listed the voters, or if this node's identity or state is in doubt.
    pub(crate) may_change: bool,
    /// True if a server has ever reported data of the cluster.
    pub(crate) has_had_server: bool,
}

/// The wire format. Its variant numbers set it apart from the messages of the membership RPC.
#[derive(Debug, Encode, Decode)]
enum Envelope {
    #[n(32)]
    Succession(#[n(0)] ClusterId, #[n(1)] Message),
    /// Asks for the recipient's list, and for the hosts of its voters.
    #[n(33)]
    Inquiry(#[n(0)] ClusterId),
    #[n(34)]
    Hosts(#[n(0)] ClusterId, #[n(1)] VoterList, #[n(2)] VoterHosts),
}

/// A decoded message from a peer.
#[derive(Debug)]
pub(crate) struct SuccessionMessage(Envelope);

impl SuccessionMessage {
    /// Returns `None` if the bytes belong to another protocol.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        minicbor::decode(bytes).ok().map(Self)
    }
}

/// What the operator wants of this node.
#[derive(Debug, Default)]
struct Intent {
    participation: Participation,
    request: Option<SuccessionRequest>,
    is_stopping: bool,
    is_in_maintenance: bool,
}

impl Intent {
    /// Returns true if this node changes the voters without being asked.
    fn is_automatic(&self) -> bool {
        self.participation == Participation::Successor && !self.is_in_maintenance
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
    intent: Intent,
    /// The consensus of the cluster with this id. `None` until a cluster is known.
    current: Option<(ClusterId, Consensus)>,
    stored: Option<SuccessionRecord>,
    /// The messages that have yet to be sent. They are held back until the state is stored.
    held: Outgoing,
    /// The inquiries and their answers, which depend on no stored state.
    unheld: Vec<(NodeId, Envelope)>,
    /// The latest request for a promise that this node has not agreed to. It may have overtaken the gossip that explains it.
    deferred: Option<(NodeId, Message)>,
    /// When this node starts its next ballot, if it still has a reason to then.
    ballot_at: Option<Instant>,
    /// Number of ballots that this node has started for the current list.
    attempts: u32,
    hosts: VoterHosts,
    inquiry: Inquiry,
    /// Set while this node leads the start of a new list.
    renewal: Option<Renewal>,
}

impl Succession {
    pub(crate) fn new(me: NodeId, now: Instant) -> Self {
        Self {
            me,
            started: now,
            rng: StdRng::seed_from_u64(0),
            intent: Intent::default(),
            current: None,
            stored: None,
            held: Vec::new(),
            unheld: Vec::new(),
            deferred: None,
            ballot_at: None,
            attempts: 0,
            hosts: VoterHosts::default(),
            inquiry: Inquiry::default(),
            renewal: None,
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
        self.stored = stored;
        self.current = None;

        // A voter announces its list even while a conflict keeps it from selecting a cluster.
        if let Some(record) = &self.stored
            && record.node == self.me
        {
            let consensus = Consensus::new(self.me, record.state.clone());
            self.current = Some((record.cluster_id, consensus));
            self.hosts = record.hosts.clone();
        }
    }

    pub(crate) fn set_request(&mut self, request: Option<SuccessionRequest>) -> bool {
        let has_changed = self.intent.request != request;
        self.intent.request = request;
        has_changed
    }

    /// Suspends or resumes automatic changes. Returns true if that is news.
    pub(crate) fn set_maintenance(&mut self, is_on: bool) -> bool {
        let has_changed = self.intent.is_in_maintenance != is_on;
        self.intent.is_in_maintenance = is_on;
        has_changed
    }

    /// Offers this node's vote to the waiting hosts.
    pub(crate) fn begin_stop(&mut self) {
        self.intent.is_stopping = true;
    }

    /// Returns true if this node has a vote that another host can take.
    pub(crate) fn can_hand_over(&self, view: &SuccessionView<'_>) -> bool {
        let Some(list) = self.consensus().map(Consensus::list) else {
            return false;
        };
        self.intent.is_automatic()
            && self.may_vote(view)
            && list.voters.contains(&self.me)
            && self.policy(list, view).can_relieve()
    }

    /// Returns the voters of `cluster_id`, if they have changed since the bootstrap.
    pub(crate) fn voters(&self, cluster_id: ClusterId) -> Option<&BTreeSet<NodeId>> {
        let (id, consensus) = self.current.as_ref()?;
        let list = consensus.list();
        let has_changed = *id == cluster_id && list.index > 0;
        has_changed.then_some(&list.voters)
    }

    /// Returns the value of this node's [`ReservedTag::Successor`].
    pub(crate) fn readiness(&self) -> Option<&'static str> {
        if self.intent.participation != Participation::Successor {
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

    /// Adopts the lists that members announce, and starts a ballot if one is due. `view` is `None` without a cluster.
    pub(crate) fn update(&mut self, view: Option<&SuccessionView<'_>>, now: Instant) {
        let Some(view) = view else {
            self.ballot_at = None;
            self.inquiry = Inquiry::default();
            self.renewal = None;
            return;
        };
        self.select_cluster(view.cluster);

        for member in view.membership.members.values() {
            let Some(index) = self.consensus().map(|consensus| consensus.list().index) else {
                break;
            };
            if let Some(list) = announcement::later_list(member, view.cluster.id, index) {
                self.learn(member.id, &list, view);
            }
        }

        if let Some((from, message)) = self.deferred.take() {
            self.process(from, message, view, now);
        }
        self.deliver_own_messages(view, now);
        self.propose_if_due(view, now);

        self.record_hosts(view);
        self.inquire_if_due(view, now);
        self.update_renewal(view, now);
    }

    pub(crate) fn handle_message(
        &mut self,
        from: NodeId,
        SuccessionMessage(envelope): SuccessionMessage,
        view: &SuccessionView<'_>,
        now: Instant,
    ) {
        let (Envelope::Succession(cluster_id, _)
        | Envelope::Inquiry(cluster_id)
        | Envelope::Hosts(cluster_id, ..)) = envelope;
        if cluster_id != view.cluster.id {
            return;
        }
        self.select_cluster(view.cluster);

        match envelope {
            Envelope::Succession(_, message) => self.process(from, message, view, now),
            Envelope::Inquiry(_) => self.answer_inquiry(from),
            Envelope::Hosts(_, list, hosts) => {
                self.learn(from, &list, view);
                if let Some((_, consensus)) = &self.current {
                    self.hosts.complete(&consensus.list().voters, hosts);
                }
            }
        }
    }

    pub(crate) fn inventory_request(&self) -> Option<&InventoryRequest> {
        self.renewal.as_ref()?.request()
    }

    /// Continues a renewal with the answer to the current [`Self::inventory_request`].
    pub(crate) fn handle_inventory(
        &mut self,
        inventory: &Inventory,
        view: &SuccessionView<'_>,
        now: Instant,
    ) {
        let Some(new_voters) = self.renewed_voters(view) else {
            return;
        };
        let Some(scope) = self.own_scope(view) else {
            return;
        };
        let Some(renewal) = &mut self.renewal else {
            return;
        };
        let Some((_, consensus)) = &mut self.current else {
            return;
        };

        let old_voters = consensus.list().voters.clone();
        let view = RenewalView {
            membership: view.membership,
            hosts: &self.hosts,
            scope,
            new_voters,
        };
        let messages = renewal.handle_inventory(inventory, consensus, view, now);

        if consensus.list().voters != old_voters {
            tracing::warn!("most voters are terminated, so the remaining hosts start a new list");
            self.on_new_list();
        }
        self.hold(messages);
    }

    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        let renewal = self.renewal.as_ref().map(Renewal::poll_timeout);
        let deadlines = [self.ballot_at, self.inquiry.poll_timeout(), renewal];
        deadlines.into_iter().flatten().min()
    }

    /// Returns the record to store, if it differs from the stored one.
    pub(crate) fn poll_save(&self) -> Option<SuccessionRecord> {
        let (cluster_id, consensus) = self.current.as_ref()?;
        let state = consensus.state();

        // The initial state need not be stored, because it follows from the cluster's initial members.
        let is_initial = state.list.index == 0 && state.promised.is_none() && self.hosts.is_empty();
        let is_stored = self
            .stored_record(*cluster_id)
            .is_some_and(|record| record.state == *state && record.hosts == self.hosts);
        if is_initial || is_stored {
            return None;
        }
        Some(SuccessionRecord {
            node: self.me,
            cluster_id: *cluster_id,
            state: state.clone(),
            hosts: self.hosts.clone(),
        })
    }

    pub(crate) fn saved(&mut self, record: SuccessionRecord) {
        self.stored = Some(record);
    }

    /// Returns the next encoded message for another node. No vote is sent while the state is not stored.
    pub(crate) fn poll_message(&mut self) -> Option<(NodeId, Vec<u8>)> {
        let (to, envelope) = self.unheld.pop().or_else(|| self.release_message())?;
        let bytes = minicbor::to_vec(envelope);
        Some((to, bytes.expect("writing to a vector cannot fail")))
    }

    fn release_message(&mut self) -> Option<(NodeId, Envelope)> {
        let (cluster_id, _) = self.current.as_ref()?;
        let position = self.held.iter().position(|(to, _)| *to != self.me)?;
        if self.poll_save().is_some() {
            return None;
        }

        let (to, message) = self.held.remove(position);
        Some((to, Envelope::Succession(*cluster_id, message)))
    }

    fn consensus(&self) -> Option<&Consensus> {
        self.current.as_ref().map(|(_, consensus)| consensus)
    }

    fn stored_record(&self, cluster_id: ClusterId) -> Option<&SuccessionRecord> {
        let record = self.stored.as_ref()?;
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
        self.hosts = VoterHosts::default();
        self.current = None;
        let Some(founding) = &cluster.founding else {
            return;
        };

        let stored = self
            .stored_record(cluster.id)
            .map(|record| record.state.clone());
        let state =
            stored.unwrap_or_else(|| DurableState::initial(self.me, founding.ids().collect()));
        self.current = Some((cluster.id, Consensus::new(self.me, state)));
    }

    fn policy<'a>(&self, list: &'a VoterList, view: &SuccessionView<'a>) -> Policy<'a> {
        Policy {
            list,
            target_size: target_size(view.cluster),
            membership: view.membership,
            started: self.started,
        }
    }

    fn is_voter(&self) -> bool {
        self.consensus()
            .is_some_and(|consensus| consensus.list().voters.contains(&self.me))
    }

    fn may_vote(&self, view: &SuccessionView<'_>) -> bool {
        self.intent.participation != Participation::Learner
            && view.may_change
            && is_serverless(view.cluster, view.membership)
    }

    /// Adopts `list` if it is later than this node's, and `from`, which reports that it has been chosen, can be
    /// trusted. With a gossip key, every member is trusted. Without one, any host can join and make that claim, so it
    /// is believed only if `from` is a voter, if this node has voted for that list, or if no majority of the voters is
    /// alive to ask.
    fn learn(&mut self, from: NodeId, list: &VoterList, view: &SuccessionView<'_>) {
        let Some(state) = self.consensus().map(Consensus::state) else {
            return;
        };
        if list.index <= state.list.index {
            return;
        }

        let is_own_vote = list.index - 1 == state.list.index
            && state
                .accepted
                .as_ref()
                .is_some_and(|vote| vote.voters == list.voters);
        let is_trusted = view.has_key
            || state.list.voters.contains(&from)
            || is_own_vote
            || !self.policy(&state.list, view).has_live_majority();

        if is_trusted && let Some((_, consensus)) = &mut self.current {
            consensus.learn(list);
            self.on_new_list();
        }
    }

    fn on_new_list(&mut self) {
        self.attempts = 0;
        self.ballot_at = None;

        if let Some(VoterList { index, voters }) = self.consensus().map(Consensus::list) {
            tracing::info!(
                index,
                voters = %DisplayList(voters.iter().collect()),
                "the agents have agreed on a new list of voters"
            );
        }
    }

    /// Learns the sender's list, passes the message to the consensus if this node may vote, and queues the replies.
    fn process(&mut self, from: NodeId, message: Message, view: &SuccessionView<'_>, now: Instant) {
        self.learn(from, &message.list, view);
        // A `Learn` message carries nothing but the list.
        if !self.may_vote(view) || message.body == Body::Learn {
            return;
        }

        let Some(list) = self.consensus().map(|consensus| consensus.list().clone()) else {
            return;
        };
        let policy = self.policy(&list, view);
        if let Body::Prepare(vote) = &message.body
            && message.list == list
            && !policy.agrees(from, &vote.voters, now)
        {
            self.deferred = Some((from, message));
            return;
        }
        // A ballot that advances is not started again, however slow the voters' disks are.
        if matches!(message.body, Body::Promise(..)) && message.list == list {
            self.ballot_at = self.ballot_at.max(Some(now + 2 * BALLOT_TIMEOUT));
        }
        if matches!(message.body, Body::RollCall(_)) && view.has_had_server {
            return;
        }

        let Some((_, consensus)) = &mut self.current else {
            return;
        };
        // The policy decides whether this node consents to a proposed change. An acceptance that completes a majority
        // makes the consensus adopt the new list.
        let replies = consensus.handle(from, message, |next| policy.agrees(from, next, now));

        if consensus.list().index != list.index {
            self.on_new_list();
        }
        self.hold(replies);
    }

    fn hold(&mut self, messages: Outgoing) {
        self.held.extend(messages);
        self.held.truncate(MAX_HELD_MESSAGES);
    }

    /// Handles the messages from this node to itself. Like any others, they wait until the state is stored.
    fn deliver_own_messages(&mut self, view: &SuccessionView<'_>, now: Instant) {
        while let Some(position) = self.held.iter().position(|(to, _)| *to == self.me) {
            if self.poll_save().is_some() {
                return;
            }
            let (_, message) = self.held.remove(position);
            self.process(self.me, message, view, now);
        }
    }

    fn own_scope<'a>(&self, view: &SuccessionView<'a>) -> Option<&'a str> {
        ReservedTag::Scope.of(&view.membership.members.get(&self.me)?.tags)
    }

    /// Keeps the voters' hosts up to date, in a cluster where some agent could use them.
    fn record_hosts(&mut self, view: &SuccessionView<'_>) {
        let mut servers = view.membership.active_servers();
        let is_needed = !self.hosts.is_empty() || servers.any(replaces_voters);

        if is_needed && let Some((_, consensus)) = &self.current {
            self.hosts.update(&consensus.list().voters, view.membership);
        }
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

    /// Returns true if this node could ask the platform about a missing voter, but does not know its host.
    fn has_untraceable_voter(&self, view: &SuccessionView<'_>) -> bool {
        let Some(list) = self.consensus().map(Consensus::list) else {
            return false;
        };

        let policy = self.policy(list, view);
        let is_untraceable = |voter| !policy.is_live(voter) && !self.hosts.knows(voter);
        self.own_scope(view).is_some()
            && self.may_vote(view)
            && list.voters.iter().any(is_untraceable)
    }

    fn answer_inquiry(&mut self, from: NodeId) {
        if let Some((cluster_id, consensus)) = &self.current {
            let answer = Envelope::Hosts(*cluster_id, consensus.list().clone(), self.hosts.clone());
            self.unheld.push((from, answer));
        }
    }

    /// Returns the voters of a new list, if this node should try to start one.
    fn renewed_voters(&self, view: &SuccessionView<'_>) -> Option<Voters> {
        if !self.intent.is_automatic() || view.has_had_server || !self.may_vote(view) {
            return None;
        }
        self.policy(self.consensus()?.list(), view)
            .renewed_by(self.me)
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
        let Some((voters, earliest)) = self.next_proposal(view, now) else {
            self.ballot_at = None;
            return;
        };

        // The first ballot is scheduled after a random delay that grows with the number of servers, so that waiting
        // hosts rarely compete.
        let servers = u32::try_from(view.membership.active_servers().count()).unwrap_or(u32::MAX);
        let stagger = if voters.len() == target_size(view.cluster) && self.is_voter() {
            // Only the voters compete to complete a handover.
            VOTER_STAGGER
        } else {
            STAGGER_PER_SERVER
                .saturating_mul(servers.max(1))
                .min(MAX_STAGGER)
        };

        // A handover cannot wait for a ballot that was scheduled for a later change.
        let earliest = earliest.max(now);
        if self.attempts == 0 && self.ballot_at.is_some_and(|at| at > earliest + stagger) {
            self.ballot_at = None;
        }
        let Some(ballot_at) = self.ballot_at else {
            let delay = self.rng.random_range(stagger / 20..=stagger);
            self.ballot_at = Some(earliest + delay);
            return;
        };
        if now < ballot_at {
            return;
        }

        // The retry is scheduled now, and a new list cancels it.
        let backoff = RETRY_BACKOFF.wait(self.attempts, &mut self.rng);
        self.ballot_at = Some(now + BALLOT_TIMEOUT + backoff);
        self.attempts = self.attempts.saturating_add(1);

        let Some((_, consensus)) = &mut self.current else {
            return;
        };
        let requests = consensus.propose(voters, self.rng.next_u64());
        self.hold(requests);
        self.deliver_own_messages(view, now);
    }

    /// Returns the list that this node wants next, and the time from which it may propose it. An operator's unexpired
    /// request takes precedence over this node's own wish to become a voter. Returns `None` if no change is wanted, if
    /// this node may not vote, or if no majority of the voters is alive.
    fn next_proposal(&self, view: &SuccessionView<'_>, now: Instant) -> Option<(Voters, Instant)> {
        let state = self.consensus()?.state();
        let policy = self.policy(&state.list, view);

        let request = self.intent.request.filter(|request| now < request.until);
        let mut proposal = if self.intent.is_stopping {
            // It might be gone before it has told the others of the result.
            return None;
        } else if let Some(voters) = policy.without_surplus() {
            // Rival ballots cost writes, so a waiting host steps in only if the voters do not, as when all are stopping.
            if self.is_voter() {
                Some((voters, now))
            } else {
                self.intent
                    .is_automatic()
                    .then_some((voters, now + BALLOT_TIMEOUT))
            }
        } else if let Some(request) = request {
            policy.next_step(request.successor, request.predecessor)
        } else if self.intent.is_automatic() {
            policy.next_step(self.me, None)
        } else {
            None
        };

        // A vote that this node has accepted, but that has not led to a new list, belongs to a ballot that may have
        // been interrupted. Proposing the current voters again settles that ballot.
        if proposal.is_none() && state.accepted.is_some() {
            proposal = Some((state.list.voters.clone(), now + SETTLE_DELAY));
        }

        let proposal = proposal?;
        let may_propose = self.may_vote(view) && policy.has_live_majority();
        may_propose.then_some(proposal)
    }
}
