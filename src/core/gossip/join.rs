//! Joining and rejoining the cluster. A node without members retries all known addresses indefinitely, and a node with
//! members keeps dialling the addresses that are missing from its cluster.

mod introduction;
mod lineage;
#[cfg(test)]
mod model_check;
mod peer_compatibility;

use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    net::SocketAddr,
    time::{Duration, Instant},
};

use rand::{
    RngExt as _,
    rngs::StdRng,
    seq::{IteratorRandom as _, SliceRandom as _},
};

pub use self::introduction::SeedListings;
pub(crate) use self::{introduction::FRESH_LISTING, lineage::Affiliation};
use self::{
    introduction::{AddressSource, Introductions},
    lineage::{Counterpart, LineageCheck, Surroundings},
    peer_compatibility::ProtocolChecks,
};
use super::{
    encoding::tcp_messages::Lineage,
    identity::peer::Peer,
    inter_component_action::{Action, DialPurpose, OutboundRequest},
    output::{Event, JoinId},
    read_only_context::GossipContext,
    sync::relay::MAX_UNRELAYED_SIZE,
    timer_queue::{TimerDelay, TimerEvent},
};
use crate::{
    cluster_id::ClusterId,
    node::{NodeId, Role},
    protocol_checks::{PeerProtocolMismatch, ProtocolCheckResults},
};

/// Number of seeds that a joining node tries to reach. Each costs a connection, but too few would be a single point of
/// failure.
const TARGET_SEEDS: usize = 3;
/// Maximum number of concurrent join dials. A round with more addresses waits for some dials to finish.
const MAX_OUTSTANDING: usize = 96;
/// Maximum number of attempts to join the cluster that may be scheduled at once. Startup schedules one, and each
/// discovery provider adds another when it delivers its first seed list.
const MAX_SCHEDULED_ROUNDS: usize = 4;

/// Number of seeds that a node with members dials per heal period because a provider has just listed them. At 45 seconds
/// between polls, that covers a list with more than a hundred addresses that are not members.
const LISTED_DIALS_PER_PERIOD: usize = 4;

/// Number of failed members that share their turn to be dialled with the seeds. `heal` dials the others separately.
const MAX_FAILED_AMONG_SEEDS: usize = 16;

/// Maximum number of operator-supplied join addresses to remember. The oldest is evicted first.
const MAX_OPERATOR_ADDRS: usize = 1_024;
/// Time for which an operator-supplied address is retried without a response, long enough for a host to return from
/// repair.
const OPERATOR_ADDR_TTL: Duration = Duration::from_secs(3_600);
/// Maximum number of addresses, in addition to the seeds, that are remembered as having responded.
const MAX_ANSWERED: usize = 1_024;

/// Join state: candidate addresses, the current round of dials, and operators' pending join requests.
#[derive(Debug)]
pub(super) struct JoinState {
    /// Addresses that the discovery providers currently list.
    seeds: BTreeSet<SocketAddr>,
    /// Addresses that an operator asked to join and at which no agent has responded yet, each with the time of the last
    /// request.
    operator_addrs: BTreeMap<SocketAddr, Instant>,
    /// Member addresses from the previous run, loaded from the state directory.
    cached: BTreeSet<SocketAddr>,
    /// Seeds that have not been dialled since a provider last returned them.
    undialled: BTreeSet<SocketAddr>,
    /// This node's advertised address.
    own: SocketAddr,
    /// Addresses whose latest response came from a node that advertises another address, as behind a load balancer or a
    /// NAT. That node may have been this one. The next connection may reach any other.
    aliases: BTreeSet<SocketAddr>,
    /// Addresses at which another agent has responded, whatever address it advertises.
    answered: BTreeSet<SocketAddr>,
    /// Seeds whose latest response named another cluster, each with that name.
    other_cluster: BTreeMap<SocketAddr, String>,
    /// The node that has last answered at each seed that is not its advertised address.
    alias_holders: BTreeMap<SocketAddr, NodeId>,
    /// True if `alias_holders` has gained an entry since the last call of `take_alias_news`.
    has_alias_news: bool,
    introductions: Introductions,
    lineage: LineageCheck,
    protocol_checks: ProtocolChecks,
    round: Option<JoinAttempt>,
    /// Number of connections opened to join the cluster that have not finished yet, including those from earlier
    /// attempts.
    outstanding: usize,
    /// Number of attempts to join the cluster that are scheduled but have not started.
    scheduled_rounds: usize,
    /// Number of consecutive attempts to join the cluster in which no agent responded.
    failed_rounds: u32,
    joins: OperatorJoins,
}

/// Operators' join requests.
#[derive(Debug, Default)]
struct OperatorJoins {
    pending: BTreeMap<JoinId, OperatorJoin>,
    next_id: u64,
}

/// An operator's request to join a set of addresses.
#[derive(Debug)]
struct OperatorJoin {
    outstanding: usize,
    /// Addresses whose dial has finished, each with its error if it failed.
    ended: Vec<(SocketAddr, Option<String>)>,
}

/// One join attempt over the candidate addresses. It dials them in batches of doubling size until enough have
/// responded.
#[derive(Debug)]
struct JoinAttempt {
    /// All addresses that this join attempt covers; `None` if they are few enough to be dialled at once.
    all_addrs: Option<BTreeSet<SocketAddr>>,
    /// Addresses not dialled yet, popped from the end.
    waiting: Vec<SocketAddr>,
    /// Number of addresses at which an agent has responded, or that count as reached without a dial.
    reached: usize,
    batch_size: usize,
}

impl JoinState {
    /// Creates the join state for a node whose address is `own`. `cached` holds the member addresses saved by its
    /// previous run. The caller is expected to schedule the first join attempt.
    pub(super) fn new(own: SocketAddr, cached: Vec<SocketAddr>) -> Self {
        Self {
            seeds: BTreeSet::new(),
            operator_addrs: BTreeMap::new(),
            introductions: Introductions::new(&cached),
            cached: cached.into_iter().collect(),
            undialled: BTreeSet::new(),
            own,
            aliases: BTreeSet::new(),
            answered: BTreeSet::new(),
            other_cluster: BTreeMap::new(),
            alias_holders: BTreeMap::new(),
            has_alias_news: false,
            lineage: LineageCheck::default(),
            protocol_checks: ProtocolChecks::default(),
            round: None,
            outstanding: 0,
            scheduled_rounds: 1,
            failed_rounds: 0,
            joins: OperatorJoins::default(),
        }
    }

    /// Replaces the seed addresses. Returns true if there is a new one that is not this node's own address.
    pub(super) fn set_seeds(&mut self, seeds: impl IntoIterator<Item = SocketAddr>) -> bool {
        let seeds: BTreeSet<_> = seeds.into_iter().collect();
        let has_new_seed = seeds.difference(&self.seeds).any(|addr| *addr != self.own);

        self.undialled.retain(|addr| seeds.contains(addr));
        self.other_cluster.retain(|addr, _| seeds.contains(addr));
        self.alias_holders.retain(|addr, _| seeds.contains(addr));
        for removed in self.seeds.difference(&seeds) {
            self.protocol_checks.forget_seed(*removed);
        }

        self.seeds = seeds;
        has_new_seed
    }

    /// Records how current the seeds are. Each one that a provider has returned since the last call will be dialled.
    pub(super) fn set_listings(&mut self, listings: SeedListings, out: &mut Vec<Action>) {
        self.undialled
            .extend(self.introductions.newly_listed(&listings));
        self.introductions.set_listings(listings, out);
    }

    /// Dials `addrs` at an operator's request and returns the id under which `Event::JoinEnded` reports those dials.
    /// Later join rounds and `heal` retry each address until an agent responds, for at most `OPERATOR_ADDR_TTL`.
    pub(super) fn join(
        &mut self,
        addrs: impl IntoIterator<Item = SocketAddr>,
        now: Instant,
        out: &mut Vec<Action>,
    ) -> JoinId {
        let id = JoinId(self.joins.next_id);
        self.joins.next_id += 1;

        let addrs: BTreeSet<_> = addrs.into_iter().collect();
        self.joins.pending.insert(
            id,
            OperatorJoin {
                outstanding: addrs.len(),
                ended: Vec::new(),
            },
        );
        self.add_operator_addrs(&addrs, now);

        for to in addrs {
            out.push(Action::Dial {
                to,
                request: OutboundRequest::State,
                purpose: DialPurpose::OperatorJoin(id),
            });
        }

        // A request without addresses has already finished.
        self.finish_join(id, out);
        id
    }

    /// Remembers addresses that an operator asked to join, and evicts the oldest beyond `MAX_OPERATOR_ADDRS`.
    fn add_operator_addrs(&mut self, addrs: &BTreeSet<SocketAddr>, now: Instant) {
        for addr in addrs {
            self.operator_addrs.insert(*addr, now);
        }

        let excess = self.operator_addrs.len().saturating_sub(MAX_OPERATOR_ADDRS);
        if excess == 0 {
            return;
        }

        let mut oldest_first: Vec<_> = self
            .operator_addrs
            .iter()
            .map(|(addr, requested_at)| (*requested_at, *addr))
            .collect();
        oldest_first.sort_unstable();
        for (_, addr) in &oldest_first[..excess] {
            self.operator_addrs.remove(addr);
        }
    }

    /// Removes operator-supplied addresses that have not responded within `OPERATOR_ADDR_TTL`.
    fn expire_operator_addrs(&mut self, now: Instant) {
        self.operator_addrs
            .retain(|_, at| now.saturating_duration_since(*at) < OPERATOR_ADDR_TTL);
    }

    /// Records the result for one address of an operator's join request.
    pub(super) fn end_operator_dial(
        &mut self,
        id: JoinId,
        to: SocketAddr,
        outcome: Result<(), String>,
        out: &mut Vec<Action>,
    ) {
        if let Some(join) = self.joins.pending.get_mut(&id) {
            join.outstanding -= 1;
            join.ended.push((to, outcome.err()));
        }
        self.finish_join(id, out);
    }

    /// Reports the results of an operator's join request if all of its dials have ended.
    fn finish_join(&mut self, id: JoinId, out: &mut Vec<Action>) {
        let Entry::Occupied(entry) = self.joins.pending.entry(id) else {
            return;
        };

        if entry.get().outstanding == 0 {
            let join = entry.remove();
            out.push(Action::Emit(Event::JoinEnded(id, join.ended)));
        }
    }

    pub(super) fn introductions(&mut self) -> &mut Introductions {
        &mut self.introductions
    }

    fn source_of(&self, addr: SocketAddr) -> AddressSource {
        if self.operator_addrs.contains_key(&addr) {
            AddressSource::Operator
        } else if self.seeds.contains(&addr) {
            AddressSource::Provider
        } else {
            AddressSource::Memory
        }
    }

    pub(super) fn set_affiliation(&mut self, affiliation: Affiliation) {
        self.lineage.own = affiliation;
    }

    #[cfg(feature = "simulation")]
    pub(super) fn ignore_lineage(&mut self) {
        self.lineage.is_disabled = true;
    }

    /// Returns the clusters that this node names in an exchange.
    pub(super) fn lineage(&self, context: &GossipContext<'_>) -> Lineage {
        self.lineage.presented(surroundings(context))
    }

    /// Returns the clusters that this node names in the request that follows [`Self::is_related`].
    pub(super) fn checked_lineage(&self) -> &Lineage {
        &self.lineage.last_presented
    }

    /// Returns true unless the node `id` at `addr`, which names `lineage`, belongs to another cluster.
    pub(super) fn is_related(
        &mut self,
        (id, addr): (NodeId, SocketAddr),
        lineage: Lineage,
        context: &GossipContext<'_>,
    ) -> bool {
        let other = Counterpart {
            lineage,
            is_live: context.members.is_active(&id),
            is_seed: self.seeds.contains(&addr),
        };
        let is_related = self.lineage.accept(other, surroundings(context));
        if !is_related && self.lineage.wants_poll(context.now) {
            self.introductions.request_poll();
        }
        is_related
    }

    /// Returns true if the node `id` is no live member, and has last announced a cluster that this node does not know.
    /// Only an exchange, which compares the lineages, can admit it.
    pub(super) fn is_of_other_cluster(&self, id: NodeId, context: &GossipContext<'_>) -> bool {
        if context.members.is_active(&id) || self.lineage.is_disabled {
            return false;
        }

        let record = context.members.record(&id);
        let announced = record.and_then(|record| record.metadata().bootstrap.cluster_id);
        let own = self.lineage(context);
        announced.is_some_and(|cluster| !own.is_empty() && !own.contains(&cluster))
    }

    pub(super) fn adopt_cluster(&mut self, cluster: ClusterId, now: Instant) {
        self.lineage.adopt(cluster, now);
    }

    /// Returns true if the agent that has last answered at `seed` belongs to another cluster of the same name.
    pub(super) fn is_foreign(&self, seed: SocketAddr) -> bool {
        self.protocol_checks.foreign().contains(&seed)
    }

    pub(super) fn has_foreign_seed(&self) -> bool {
        !self.protocol_checks.foreign().is_empty()
    }

    pub(super) fn is_incompatible(&self, addr: SocketAddr) -> bool {
        let mut incompatible = self.protocol_checks.incompatible();
        incompatible.any(|(known, _)| known == addr)
    }

    /// Returns true if a member had `addr` in this node's previous run.
    pub(super) fn is_cached(&self, addr: SocketAddr) -> bool {
        self.cached.contains(&addr)
    }

    /// Records that the agent at `addr` belongs to another cluster of the same name. An operator's join of it ends.
    pub(super) fn mark_foreign(&mut self, addr: SocketAddr) {
        // A join round may get there before the operator's own dial, which must still reach the same refusal.
        if self.joins.pending.is_empty() {
            self.operator_addrs.remove(&addr);
        }
        if self.seeds.contains(&addr) {
            self.protocol_checks.record_foreign(addr);
        }
    }

    /// Records that the node `peer` has named itself at `addr`.
    pub(super) fn record_identity(&mut self, addr: SocketAddr, peer: &Peer) {
        if addr == peer.addr() {
            self.alias_holders.remove(&addr);
        } else if self.seeds.contains(&addr) {
            self.has_alias_news |= self.alias_holders.insert(addr, peer.id) != Some(peer.id);
        }
    }

    /// Returns the seeds at which the node `id` has answered, although it advertises another address.
    pub(super) fn aliases_of(&self, id: NodeId) -> impl Iterator<Item = SocketAddr> {
        let holders = self.alias_holders.iter();
        holders
            .filter(move |(_, holder)| **holder == id)
            .map(|(addr, _)| *addr)
    }

    pub(super) fn take_alias_news(&mut self) -> bool {
        std::mem::take(&mut self.has_alias_news)
    }

    pub(super) fn listed_at(&self, seed: SocketAddr) -> Option<Instant> {
        self.introductions.listed_at(seed)
    }

    /// See [`Introductions::accept`].
    pub(super) fn accept(
        &mut self,
        addr: SocketAddr,
        id: NodeId,
        context: &GossipContext<'_>,
    ) -> bool {
        self.introductions
            .accept(addr, self.source_of(addr), id, context)
    }

    /// Returns true if the agent at `addr` has shown that it is too old.
    pub(super) fn is_outdated(&self, addr: SocketAddr) -> bool {
        self.protocol_checks
            .incompatible()
            .any(|known| known == (addr, PeerProtocolMismatch::Older))
    }

    /// Records that a connection to `addr` has reached this node.
    pub(super) fn mark_own(&mut self, addr: SocketAddr) {
        self.prune_responders();
        self.aliases.insert(addr);
        self.protocol_checks.clear(addr);
    }

    /// Returns true if `addr` is this node's advertised address, or has so far led only to this node.
    pub(super) fn is_own(&self, addr: SocketAddr) -> bool {
        addr == self.own || (self.is_alias(addr) && !self.answered.contains(&addr))
    }

    /// Returns true if the node that last responded at `addr` advertises another address.
    pub(super) fn is_alias(&self, addr: SocketAddr) -> bool {
        self.aliases.contains(&addr)
    }

    /// Records that an agent that advertises `advertised` responded at `addr`. This is remembered at least as long as a
    /// provider lists the address.
    pub(super) fn mark_answered(&mut self, addr: SocketAddr, advertised: SocketAddr) {
        // From now on that agent is known by its id, and the operator has not vouched for the address's next holder.
        self.operator_addrs.remove(&addr);
        self.introductions.record_meeting(addr);
        self.protocol_checks.clear(addr);

        self.prune_responders();
        self.answered.insert(addr);
        if addr == advertised {
            self.aliases.remove(&addr);
        } else {
            self.aliases.insert(addr);
        }
    }

    /// Forgets the response at the address of a removed member, unless it is a seed.
    pub(super) fn release(&mut self, addr: SocketAddr) {
        if !self.seeds.contains(&addr) {
            self.answered.remove(&addr);
            self.aliases.remove(&addr);
        }
    }

    /// Forgets the responses at addresses other than the seeds, if there are too many.
    fn prune_responders(&mut self) {
        if self.answered.len().max(self.aliases.len()) > self.seeds.len() + MAX_ANSWERED {
            self.answered.retain(|addr| self.seeds.contains(addr));
            self.aliases.retain(|addr| self.seeds.contains(addr));
        }
    }

    /// Records whether the agent at `addr` belongs to another cluster, according to the latest connection to it. Only
    /// the latest result counts, because the address may have been reassigned. `other` is that cluster's name, and `None`
    /// also after a failed dial. Only seeds are recorded, because the bootstrap waits for them to answer.
    pub(super) fn record_cluster(
        &mut self,
        addr: SocketAddr,
        other: Option<&str>,
        rng: &mut StdRng,
        out: &mut Vec<Action>,
    ) {
        let Some(name) = other else {
            self.other_cluster.remove(&addr);
            return;
        };

        // Another cluster's agent must not block the bootstrap as incompatible.
        self.protocol_checks.clear(addr);
        if !self.seeds.contains(&addr) {
            return;
        }

        let is_news = self.other_cluster.insert(addr, name.to_owned()).is_none();
        if is_news {
            // That cluster probably has more seeds in the list, and each delays the bootstrap until it has been
            // dialled. A few of the seeds that have not answered are therefore dialled now.
            let unanswered = self
                .seeds
                .iter()
                .copied()
                .filter(|seed| !self.has_answered(*seed));
            for seed in unanswered.sample(rng, TARGET_SEEDS) {
                out.push(Action::exchange(seed));
            }
        }
    }

    /// Records the result of checking the protocol version of the agent at `addr`. `mismatch` is set if that agent is
    /// incompatible. Called when a connection to `addr` ends, or when an incompatible agent connects from there.
    pub(super) fn record_protocol(
        &mut self,
        addr: SocketAddr,
        mismatch: Option<PeerProtocolMismatch>,
        now: Instant,
    ) {
        let is_seed = self.seeds.contains(&addr);
        if is_seed {
            self.protocol_checks.record_dial(addr, now);
        }
        // The lack of a mismatch does not clear an earlier one, because the dial may simply have failed.
        if let Some(mismatch) = mismatch
            && addr != self.own
        {
            self.protocol_checks
                .record_mismatch(addr, mismatch, is_seed, now);
        }
    }

    /// Records whether the host at `addr` has refused or closed the latest connection.
    pub(super) fn record_rejection(&mut self, addr: SocketAddr, is_rejected: bool) {
        if self.seeds.contains(&addr) {
            self.protocol_checks.record_rejection(addr, is_rejected);
        }
    }

    pub(super) fn was_rejected_by(&self, seed: SocketAddr) -> bool {
        self.protocol_checks.was_rejected_by(seed)
    }

    /// Dials the seeds in `due` to check their protocol version, and returns the results so far. While this node has no
    /// other members, a seed that has never been dialled is skipped, because the attempt to join will dial it anyway.
    pub(super) fn check_protocols(
        &mut self,
        due: &[(SocketAddr, Instant)],
        is_alone: bool,
        out: &mut Vec<Action>,
    ) -> ProtocolCheckResults {
        let unchecked = self.protocol_checks.await_dials(due);
        for &seed in &unchecked {
            if !is_alone || self.protocol_checks.was_dialled(seed) {
                out.push(Action::exchange(seed));
            }
        }

        ProtocolCheckResults {
            incompatible: self.protocol_checks.incompatible().collect(),
            unchecked,
            foreign: self.protocol_checks.foreign().clone(),
            ..ProtocolCheckResults::default()
        }
    }

    /// True if the results of the protocol version checks have changed since this was last called.
    pub(super) fn take_protocols_changed(&mut self) -> bool {
        self.protocol_checks.take_changed()
    }

    /// Returns the number of remembered responses.
    pub(super) fn stored_entries(&self) -> usize {
        self.answered.len() + self.aliases.len()
    }

    /// Returns the seeds at which the latest response came from an agent that advertises another address.
    pub(super) fn alias_seeds(&self) -> BTreeSet<SocketAddr> {
        &self.aliases & &self.seeds
    }

    pub(super) fn other_clusters(&self) -> &BTreeMap<SocketAddr, String> {
        &self.other_cluster
    }

    /// True if an agent of this cluster or another has answered at `addr`.
    pub(super) fn has_answered(&self, addr: SocketAddr) -> bool {
        self.answered.contains(&addr) || self.is_own(addr) || self.other_cluster.contains_key(&addr)
    }

    /// Starts a join round over the known addresses, including a few of failed members, or adds the new ones to a long
    /// round that is still running. Schedules the next round after a backoff, unless `MAX_SCHEDULED_ROUNDS` are
    /// scheduled.
    pub(super) fn begin_round(
        &mut self,
        context: &GossipContext<'_>,
        rng: &mut StdRng,
        out: &mut Vec<Action>,
    ) {
        self.expire_operator_addrs(context.now);
        let mut failed = context.members.failed_addrs(context.me().id);
        failed.truncate(MAX_FAILED_AMONG_SEEDS);

        // The first seeds and the first timer each start a round. One that is under way has a timer for its next batch.
        let is_dialling = self.round.is_some() && self.outstanding > 0;
        let is_new_round = self.try_begin_round(failed.into_iter(), rng);
        if is_new_round {
            // One seed comes first, because one copy of the table is enough. Later batches double in size.
            if let Some(round) = &mut self.round {
                round.batch_size = if is_dialling { TARGET_SEEDS } else { 1 };
            }
            if !is_dialling {
                self.dial_next_batch(context, out);
            }
        }

        let may_schedule = self.try_reserve_round();
        if may_schedule {
            let wait = context.timing.join_backoff.wait(self.failed_rounds, rng);
            out.push(Action::ScheduleAfter(
                TimerDelay::Exactly(wait),
                TimerEvent::JoinRound,
            ));
        }
    }

    /// Prepares a new attempt to join the cluster over all known addresses, in random order, and returns true.
    /// `dial_next_batch` does the dialling.
    ///
    /// If an earlier attempt over a long address list is still running, adds any new addresses to it and returns false.
    /// Such an attempt takes minutes if no host responds, so restarting it would never reach the last addresses.
    fn try_begin_round(
        &mut self,
        failed: impl Iterator<Item = SocketAddr>,
        rng: &mut StdRng,
    ) -> bool {
        let mut addrs = self.seeds.clone();
        addrs.extend(self.operator_addrs.keys());
        addrs.extend(&self.cached);
        addrs.extend(failed);
        // An alias of this node is left to `heal`, which dials less often.
        addrs.retain(|addr| !self.is_own(*addr));

        // The round counts as failed until one of its dials succeeds.
        self.failed_rounds = self.failed_rounds.saturating_add(1);

        if let Some(round) = &mut self.round
            && let Some(covered) = &mut round.all_addrs
            && !round.waiting.is_empty()
        {
            round.waiting.retain(|addr| addrs.contains(addr));

            let mut added: Vec<_> = addrs.difference(covered).copied().collect();
            added.shuffle(rng);
            covered.extend(&added);
            round.waiting.extend(added);
            return false;
        }

        let mut waiting: Vec<_> = addrs.iter().copied().collect();
        waiting.shuffle(rng);

        let is_long = waiting.len() > MAX_OUTSTANDING;
        if is_long {
            // Dial addresses that have had an agent first, because they are more likely to have one now. They sort to
            // the end, from which the list is taken.
            waiting.sort_by_key(|addr| self.cached.contains(addr) || self.answered.contains(addr));
        }

        self.round = Some(JoinAttempt {
            all_addrs: is_long.then_some(addrs),
            waiting,
            reached: 0,
            batch_size: TARGET_SEEDS,
        });
        true
    }

    /// Counts one more scheduled attempt to join the cluster. Returns false if `MAX_SCHEDULED_ROUNDS` attempts are
    /// already scheduled.
    fn try_reserve_round(&mut self) -> bool {
        if self.scheduled_rounds >= MAX_SCHEDULED_ROUNDS {
            return false;
        }
        self.scheduled_rounds += 1;
        true
    }

    /// Schedules a join round immediately, because the SWIM engine has no active members left.
    pub(super) fn schedule_round_now(
        &mut self,
        context: &GossipContext<'_>,
        out: &mut Vec<Action>,
    ) {
        let may_schedule = self.try_reserve_round();
        if may_schedule {
            out.push(Action::ScheduleAt(context.now, TimerEvent::JoinRound));
        }
    }

    /// Records that the timer for a scheduled attempt to join the cluster has fired.
    pub(super) fn on_round_timer(&mut self) {
        self.scheduled_rounds = self.scheduled_rounds.saturating_sub(1);
    }

    /// Dials the round's next batch of addresses and schedules the following batch. The round ends instead once
    /// `TARGET_SEEDS` addresses have been reached or none is left. A batch is empty while `MAX_OUTSTANDING` dials are
    /// pending.
    pub(super) fn dial_next_batch(&mut self, context: &GossipContext<'_>, out: &mut Vec<Action>) {
        if let Some(round) = &mut self.round
            && round.reached > 0
            && needs_one_seed(context)
        {
            // A node that has reached one seed has its member list. Another seed that is a member would only send
            // the same list again, so it counts as reached without a dial.
            let member_addrs: BTreeSet<_> =
                context.members.active().map(|peer| peer.addr()).collect();
            let waiting_before = round.waiting.len();
            round.waiting.retain(|addr| !member_addrs.contains(addr));
            round.reached += waiting_before - round.waiting.len();
        }

        let Some(addrs) = self.next_batch() else {
            return;
        };
        for to in addrs {
            out.push(Action::Dial {
                to,
                request: OutboundRequest::State,
                purpose: DialPurpose::JoinRound,
            });
        }

        out.push(Action::ScheduleAfter(
            TimerDelay::Exactly(context.timing.widen_after),
            TimerEvent::NextJoinBatch,
        ));
    }

    /// Returns the next addresses to dial in the current attempt to join the cluster, or `None` if the attempt has
    /// finished. The list is empty while too many earlier connections are still pending.
    fn next_batch(&mut self) -> Option<Vec<SocketAddr>> {
        let round = self.round.as_mut()?;
        if round.reached >= TARGET_SEEDS || round.waiting.is_empty() {
            self.round = None;
            return None;
        }

        let free = MAX_OUTSTANDING.saturating_sub(self.outstanding);
        let count = round.batch_size.min(free).min(round.waiting.len());
        round.batch_size = (2 * round.batch_size).min(MAX_OUTSTANDING);
        self.outstanding += count;
        Some(round.waiting.split_off(round.waiting.len() - count))
    }

    /// Records the result of one dial in a join round.
    pub(super) fn record_dial_result(&mut self, dial: JoinDialResult) {
        self.outstanding = self.outstanding.saturating_sub(1);

        if dial == JoinDialResult::Reached {
            self.failed_rounds = 0;
            if let Some(round) = &mut self.round {
                round.reached += 1;
            }
        }
    }

    /// Tries to heal a network partition by dialling at most one failed member, or one seed that is not a member,
    /// chosen at random. A failed member may have recovered, and such a seed may belong to a part of the cluster that
    /// this node has not met. A few seeds that a provider has just listed are dialled in addition, and so is one of
    /// the earlier failures if there are many.
    pub(super) fn heal(
        &mut self,
        context: &GossipContext<'_>,
        rng: &mut StdRng,
        out: &mut Vec<Action>,
    ) {
        self.expire_operator_addrs(context.now);
        // An address that an operator asked to join needs no further dial once a member has it.
        self.operator_addrs
            .retain(|addr, _| !context.swim.members().any(|peer| peer.addr() == *addr));
        // Agents stop counting as incompatible once they are members or, unless they are seeds, have been silent for a
        // minute.
        self.protocol_checks.expire(&self.seeds, context);

        let active = context.swim.members().map(|peer| peer.addr());
        let mut failed = context.members.failed_addrs(context.me().id);
        let failed_earlier = failed.split_off(failed.len().min(MAX_FAILED_AMONG_SEEDS));

        let mut chosen = Vec::from_iter(self.choose_missing(active, failed.into_iter(), rng));
        if !failed_earlier.is_empty() {
            let choices = failed_earlier.len().max(context.others());
            chosen.extend(failed_earlier.get(rng.random_range(0..choices)));
        }

        for to in chosen {
            // An address is skipped for a while after a node without an introduction has answered there.
            if !self.introductions.has_unknown_node_at(to, context) {
                out.push(Action::exchange(to));
            }
        }

        self.dial_listed_seeds(context, rng, out);
    }

    /// Dials a few of the seeds that a provider has just returned and that are not members. The random choice in
    /// [`Self::heal`] is not enough, because this node may be the only one of thousands that knows the address.
    fn dial_listed_seeds(
        &mut self,
        context: &GossipContext<'_>,
        rng: &mut StdRng,
        out: &mut Vec<Action>,
    ) {
        // The join rounds of a node that is alone cover all seeds.
        if self.undialled.is_empty() || context.swim.is_alone() {
            return;
        }

        self.undialled.remove(&self.own);
        for member in context.swim.members() {
            self.undialled.remove(&member.addr());
        }

        let candidates = self.undialled.iter().copied();
        let chosen = candidates.sample(rng, LISTED_DIALS_PER_PERIOD);
        for addr in chosen {
            self.undialled.remove(&addr);
            out.push(Action::exchange(addr));
        }
    }

    /// Randomly picks one address among the failed members and the seeds and operator-supplied addresses that are not
    /// members, or none. Every active node calls this periodically, so the odds are set such that the cluster as a
    /// whole dials each address about once per period.
    fn choose_missing(
        &self,
        active: impl Iterator<Item = SocketAddr>,
        failed: impl Iterator<Item = SocketAddr>,
        rng: &mut StdRng,
    ) -> Option<SocketAddr> {
        let mut missing: BTreeSet<_> = self
            .seeds
            .iter()
            .chain(self.operator_addrs.keys())
            .copied()
            .collect();

        // Remove members from the seed set instead of collecting them: there are usually far more members than seeds.
        let mut active_count = 0;
        for addr in active {
            active_count += 1;
            missing.remove(&addr);
        }

        missing.extend(failed);
        // A member of the previous run whose agent speaks an incompatible protocol version also counts as missing.
        for (addr, _) in self.protocol_checks.incompatible() {
            if self.cached.contains(&addr) {
                missing.insert(addr);
            }
        }
        missing.remove(&self.own);

        // If there are more active members than missing addresses, the index may lie beyond the set and pick nothing.
        // The set is small enough for a linear scan.
        let choices = missing.len().max(active_count).max(1);
        let index = rng.random_range(0..choices);
        missing.into_iter().nth(index)
    }
}

fn surroundings(context: &GossipContext<'_>) -> Surroundings {
    Surroundings {
        is_alone: context.swim.is_alone(),
        now: context.now,
    }
}

/// Returns true for an observer, and in a large cluster. In a small one, a server meets the others directly.
fn needs_one_seed(context: &GossipContext<'_>) -> bool {
    context.size() > MAX_UNRELAYED_SIZE
        || context
            .members
            .record(&context.me().id)
            .is_some_and(|own| own.metadata().role == Role::Observer)
}

/// The result of one dial in a join round.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum JoinDialResult {
    /// An agent responded.
    Reached,
    /// The dial failed or was skipped.
    Failed,
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng as _;

    use super::*;
    use crate::gossip::{
        fixture::{ClusterFixture, peer, start},
        swim::member::MemberState,
    };

    fn addr(port: u16) -> SocketAddr {
        ([10, 0, 0, 1], port).into()
    }

    /// A node has itself and 50 others as seeds. None of them responds in its first join round.
    #[test]
    fn round_doubles_batches_until_three_seeds_respond() {
        let mut rng = StdRng::seed_from_u64(1);
        let own_addr = addr(1);
        let no_failed_members = std::iter::empty::<SocketAddr>;
        let mut joining = JoinState::new(own_addr, vec![]);
        joining.set_seeds((1..=51).map(addr));

        joining.try_begin_round(no_failed_members(), &mut rng);
        let first = joining.next_batch().unwrap();
        assert_eq!(first.len(), 3);
        assert!(!first.contains(&own_addr), "a node never dials itself");

        let sizes: Vec<_> = (0..4)
            .map(|_| joining.next_batch().unwrap().len())
            .collect();
        let remainder = 50 - (3 + 6 + 12 + 24);
        assert_eq!(sizes, [6, 12, 24, remainder]);

        // In the next round, the whole first batch responds.
        joining.try_begin_round(no_failed_members(), &mut rng);
        assert_eq!(joining.next_batch().unwrap().len(), 3);
        for _ in 0..3 {
            joining.record_dial_result(JoinDialResult::Reached);
        }
        assert_eq!(joining.next_batch(), None, "three seeds have responded");
    }

    /// A join round dials 20,000 seeds that never answer, a limited number at a time. A change of the seed list must
    /// not restart the round, or the last addresses might never be dialled.
    #[test]
    fn large_round_survives_seed_change_and_limits_outstanding_dials() {
        let mut rng = StdRng::seed_from_u64(3);
        let cached_member = addr(77);
        let own_addr = addr(1);
        let original_seeds = (2..=20_001).map(addr);
        let updated_seeds = (3..=20_002).map(addr);
        let added_seed = addr(20_002);
        let no_failed_members = std::iter::empty::<SocketAddr>;

        let mut joining = JoinState::new(own_addr, vec![cached_member]);
        joining.set_seeds(original_seeds);
        assert!(joining.try_begin_round(no_failed_members(), &mut rng));

        let mut dialled = Vec::new();
        let mut outstanding = 0;
        while let Some(addrs) = joining.next_batch() {
            outstanding += addrs.len();
            dialled.extend(addrs);
            assert!(outstanding <= MAX_OUTSTANDING, "{outstanding} dials");

            // Let a random number of dials time out, possibly none.
            let timed_out = rng.random_range(0..=outstanding.min(40));
            for _ in 0..timed_out {
                joining.record_dial_result(JoinDialResult::Failed);
            }
            outstanding -= timed_out;

            // From halfway on, discovery returns the updated list. Only the first time does it contain a new seed.
            let is_past_halfway = dialled.len() > 10_000;
            if !is_past_halfway {
                continue;
            }
            let has_new_seed = joining.set_seeds(updated_seeds.clone());
            if has_new_seed {
                let has_restarted = joining.try_begin_round(no_failed_members(), &mut rng);
                assert!(!has_restarted);
                let next_to_dial = joining.round.as_ref().unwrap().waiting.last();
                assert_eq!(next_to_dial, Some(&added_seed));
            }
        }

        // A member from the cache is the most likely to answer, so it goes first.
        let first_batch = &dialled[..TARGET_SEEDS];
        assert!(first_batch.contains(&cached_member));

        let distinct: BTreeSet<_> = dialled.iter().copied().collect();
        assert_eq!(
            distinct.len(),
            dialled.len(),
            "an address was dialled twice"
        );
        for seed in updated_seeds {
            assert!(distinct.contains(&seed), "{seed} was not dialled");
        }
    }

    /// Each of 100 active members draws once per period, so each must pick the failed member once in 100 draws.
    #[test]
    fn cluster_dials_missing_address_about_once_per_period() {
        let mut rng = StdRng::seed_from_u64(2);
        let joining = JoinState::new(addr(1), vec![]);

        let mut dials = 0;
        for _ in 0..10_000 {
            let active = (1..=100).map(addr);
            let failed = [addr(999)].into_iter();
            if joining.choose_missing(active, failed, &mut rng).is_some() {
                dials += 1;
            }
        }

        assert!(
            (80..120).contains(&dials),
            "{dials} of 10,000, expected one in a hundred"
        );
    }

    #[test]
    fn operator_join_dials_each_address_once_and_ends_after_last() {
        let mut joining = JoinState::new(addr(1), vec![]);
        let mut out = vec![];

        let id = joining.join([addr(2), addr(3), addr(2)], start(), &mut out);
        let dialled: Vec<_> = out.iter().map(|action| format!("{action:?}")).collect();
        let ask = |port| {
            format!("Dial {{ to: 10.0.0.1:{port}, request: State, purpose: OperatorJoin({id:?}) }}")
        };
        assert_eq!(dialled, [ask(2), ask(3)]);

        out.clear();
        joining.end_operator_dial(id, addr(2), Ok(()), &mut out);
        assert!(out.is_empty(), "one dial is still open");

        // The last dial fails. The result lists each address with its error, if it had one.
        joining.end_operator_dial(id, addr(3), Err("silent".to_owned()), &mut out);
        let ended = vec![(addr(2), None), (addr(3), Some("silent".to_owned()))];
        let [Action::Emit(Event::JoinEnded(ended_id, results))] = &out[..] else {
            panic!("{out:?}")
        };
        assert_eq!(*ended_id, id);
        assert_eq!(*results, ended);
    }

    #[test]
    fn at_most_four_join_rounds_are_scheduled_at_a_time() {
        let view = ClusterFixture::of([]);
        let mut joining = JoinState::new(addr(1), vec![]);
        let timers_added = |joining: &mut JoinState| {
            let mut out = vec![];
            joining.schedule_round_now(&view.context(), &mut out);
            out.len()
        };

        assert_eq!(joining.scheduled_rounds, 1, "the round at startup");
        for round in 2..=4 {
            assert_eq!(timers_added(&mut joining), 1, "round {round}");
        }
        for round in 5..=6 {
            assert_eq!(timers_added(&mut joining), 0, "round {round}");
        }

        // A timer that fires makes room for another.
        joining.on_round_timer();
        assert_eq!(timers_added(&mut joining), 1);
    }

    #[test]
    fn every_join_round_dials_the_seed_despite_200_failed_members() {
        let view = view_with_failed_members(2..=201);
        let mut joining = JoinState::new(peer(1).addr(), vec![]);
        let seed = addr(9);
        joining.set_seeds([seed]);
        let mut rng = StdRng::seed_from_u64(1);

        // The first batch and four more dial at most 3 + 6 + 12 + 24 + 48 addresses. A round that covered all failed
        // members would still be running when the next is due, and the seed would not be dialled again.
        for round in 1..=3 {
            let mut out = Vec::new();
            joining.begin_round(&view.context(), &mut rng, &mut out);
            for _batch in 0..4 {
                joining.dial_next_batch(&view.context(), &mut out);
            }

            assert_eq!(dials_of(seed, &out), 1, "round {round}");
        }
    }

    /// Each call of `heal` dials one of 17 preferred addresses (the seed and 16 failed members, voters first), and one
    /// of the other failed members.
    #[test]
    fn heal_prefers_seeds_and_voters_but_reaches_every_failed_member() {
        let failed_members = 2..=201;
        let mut view = view_with_failed_members(failed_members.clone());
        let failed_voter = peer(2);
        view.members
            .retention()
            .set_voters([failed_voter.id].into());
        let mut joining = JoinState::new(peer(1).addr(), vec![]);
        let seed = addr(9);
        joining.set_seeds([seed]);
        let mut rng = StdRng::seed_from_u64(1);

        let mut out = Vec::new();
        for _ in 0..1_000 {
            joining.heal(&view.context(), &mut rng, &mut out);
        }

        // A preferred address gets about 1,000 / 17 = 59 dials. Without preference, it would get 1,000 / 200 = 5.
        let preferred_minimum = 40;
        assert!(dials_of(seed, &out) > preferred_minimum);
        assert!(dials_of(failed_voter.addr(), &out) > preferred_minimum);
        let non_voter = peer(3);
        assert!(dials_of(non_voter.addr(), &out) > 0);

        // The choice is random, so the last few members may need more attempts.
        let mut attempts_left = 3_000;
        for number in failed_members {
            while dials_of(peer(number).addr(), &out) == 0 {
                assert!(attempts_left > 0, "member {number} is never dialled");
                attempts_left -= 1;
                joining.heal(&view.context(), &mut rng, &mut out);
            }
        }
    }

    /// Returns a view in which these members have failed, a second apart.
    fn view_with_failed_members(numbers: impl IntoIterator<Item = u8>) -> ClusterFixture {
        let mut view = ClusterFixture::of([]);
        for number in numbers {
            view.apply(MemberState::down(peer(number)));
            view.advance(Duration::from_secs(1));
        }
        view
    }

    fn dials_of(addr: SocketAddr, actions: &[Action]) -> usize {
        let is_dial = |action: &&Action| matches!(action, Action::Dial { to, .. } if *to == addr);
        actions.iter().filter(is_dial).count()
    }

    #[test]
    fn heal_dials_failed_members_and_non_member_seeds() {
        let own_addr = peer(1).addr();
        let failed = peer(2);
        let non_member_seed = addr(9);
        let mut view = ClusterFixture::of([2]);
        view.apply(MemberState::down(failed));
        let mut joining = JoinState::new(own_addr, vec![]);
        joining.set_seeds([own_addr, non_member_seed]);

        let mut dialled = BTreeSet::new();
        for rng_seed in 0..50 {
            let mut out = vec![];
            joining.heal(
                &view.context(),
                &mut StdRng::seed_from_u64(rng_seed),
                &mut out,
            );
            let [
                Action::Dial {
                    to,
                    purpose: DialPurpose::Exchange,
                    ..
                },
            ] = &out[..]
            else {
                panic!("{out:?}")
            };
            dialled.insert(*to);
        }

        assert_eq!(dialled, [failed.addr(), non_member_seed].into());
    }
}
