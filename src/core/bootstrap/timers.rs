//! Manages the timeouts, backoff and rate limits of the bootstrap protocol. They affect only liveness, never safety.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use rand::{RngExt, rngs::StdRng, seq::SliceRandom as _};

use super::{
    config::BallotTiming,
    message::{Body, Prepare, Refusal},
    paxos::ballot::Ballot,
};
use crate::node::NodeId;

/// Maximum number of peers to contact in one batch, because each message needs its own signature.
pub(super) const MAX_PEERS_PER_BATCH: usize = 64;
/// Base number of peers to synchronise with per anti-entropy round. It is small because, right after a change, nearly
/// all peers seem out of date until gossip has spread their new state digests. Contacting them all would delay that
/// gossip, and four peers per round are enough to spread the change epidemically.
const MIN_SYNC_FANOUT: usize = 4;
/// The same for a follower. All followers pull from the same few servers, and no decision waits for them.
const FOLLOWER_SYNC_FANOUT: usize = 1;
/// Time per member over which the followers' first pulls after a change are spread, and the limit of that time.
const FOLLOWER_STAGGER: (Duration, Duration) = (Duration::from_millis(20), Duration::from_secs(4));
/// Time per member that overrides that limit, so that the replicas together answer at most 500 pulls a second.
const MIN_PULL_SPACING: Duration = Duration::from_millis(2);
/// Number of anti-entropy rounds within which every peer whose state differs from this node's is contacted. Peers that
/// never converge therefore cannot starve the others. The bound holds for up to about a thousand peers.
const ROUNDS_TO_SYNC_ALL_PEERS: usize = 16;

/// Time between syncs with a peer whose state differs only in entries that have expired here.
const SYNC_PAUSE: Duration = Duration::from_secs(10);

/// The state digests of this node and of a peer.
type Digests = [Option<u64>; 2];

/// The set of eligible initial cluster members, and the time since which it has been unchanged.
#[derive(Debug)]
struct StableFounderSet {
    eligible: BTreeSet<NodeId>,
    since: Instant,
}

/// The recent anti-entropy syncs, which limit the rate of the next ones.
#[derive(Debug, Default)]
struct SyncHistory {
    /// For each peer, the time of the last push or pull of replicated state.
    last_synced: BTreeMap<NodeId, Instant>,
    /// The end of the current anti-entropy round, and the number of peers contacted in it.
    round: Option<(Instant, usize)>,
    /// For a follower, the time over which the pulls of all followers are spread. Its rounds are at least that long.
    spread: Duration,
    /// The peers whose last response had nothing new, each with the digests at that time and the end of the pause.
    paused: BTreeMap<NodeId, (Digests, Instant)>,
}

/// A node's part in anti-entropy; see `replicated::anti_entropy`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SyncRole {
    Replica,
    Follower,
}

/// Returns the time over which the followers among so many `peers` spread their pulls.
pub(crate) fn pull_spread(peers: usize) -> Duration {
    let (per_peer, max) = FOLLOWER_STAGGER;
    let peers = u32::try_from(peers).unwrap_or(u32::MAX);
    (per_peer * peers).min(max).max(MIN_PULL_SPACING * peers)
}

/// Returns how many peers one anti-entropy round contacts, if `differing` of them have another state than this node.
fn sync_fanout(differing: usize, role: SyncRole) -> usize {
    let min = if role == SyncRole::Follower {
        FOLLOWER_SYNC_FANOUT
    } else {
        MIN_SYNC_FANOUT
    };
    differing
        .div_ceil(ROUNDS_TO_SYNC_ALL_PEERS)
        .clamp(min, MAX_PEERS_PER_BATCH)
}

/// The timers and backoff state for this node's ballots and anti-entropy sync.
#[derive(Debug)]
pub(super) struct BootstrapTimers {
    me: NodeId,
    /// The timing as configured.
    profile: BallotTiming,
    /// The timing in use: `profile`, lengthened to fit the slowest link.
    timing: BallotTiming,
    rng: StdRng,
    settled: Option<StableFounderSet>,
    /// Time at which this server starts its next ballot.
    attempt_at: Option<Instant>,
    /// Number of this node's ballots that failed, which determines the backoff.
    failures: u32,
    /// The highest ballot round seen.
    highest_round: u64,
    /// For each server with an outstanding request, the time of the first unanswered one.
    unanswered_since: BTreeMap<NodeId, Instant>,
    /// For each initial cluster member that this node has voted for but has not recently heard from directly, the time
    /// at which contact was lost.
    absent_since: BTreeMap<NodeId, Instant>,
    ballot_ended_at: Option<Instant>,
    resend_at: Option<Instant>,
    /// Time until which a ballot waits for further promises, once a quorum has promised.
    gather_until: Option<Instant>,
    sync: SyncHistory,
    /// For each peer, the random number of the outstanding state request. Other hosts cannot guess it.
    state_request_nonces: BTreeMap<NodeId, u64>,
    /// The earliest pending deadline.
    next_deadline: Option<Instant>,
}

impl BootstrapTimers {
    pub(super) fn new(me: NodeId, timing: BallotTiming, rng: StdRng) -> Self {
        Self {
            me,
            profile: timing,
            timing,
            rng,
            settled: None,
            attempt_at: None,
            failures: 0,
            highest_round: 0,
            unanswered_since: BTreeMap::new(),
            absent_since: BTreeMap::new(),
            ballot_ended_at: None,
            resend_at: None,
            gather_until: None,
            sync: SyncHistory::default(),
            state_request_nonces: BTreeMap::new(),
            next_deadline: None,
        }
    }

    /// Lengthens the timeouts to fit the round-trip time to the farthest server. A response takes three round trips and
    /// a ballot six, so shorter timeouts would make proposers interrupt each other.
    pub(super) fn adapt_to_link(&mut self, round_trip: Duration) {
        self.timing.retry = self.profile.retry.max(round_trip * 3);
        self.timing.wait_min = self.profile.wait_min.max(round_trip * 6);
    }

    /// Returns the highest ballot round seen.
    pub(super) fn highest_round(&self) -> u64 {
        self.highest_round
    }

    /// Returns the earliest pending deadline.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.next_deadline
    }

    /// Clears the pending deadline, which is recomputed at the end of each input.
    pub(super) fn clear_deadline(&mut self) {
        self.next_deadline = None;
    }

    /// Schedules a wake-up at `at`, unless an earlier one is pending. `None` has no effect.
    pub(super) fn wake_at(&mut self, at: impl Into<Option<Instant>>) {
        self.next_deadline = [self.next_deadline, at.into()].into_iter().flatten().min();
    }

    /// Updates the timers for a received message. The sender counts as responsive unless it refuses to take part. A new
    /// ballot from another node postpones this node's own, to give it time to finish.
    pub(super) fn on_message(&mut self, from: NodeId, body: &Body, now: Instant) {
        // A refusal because of a higher promise comes from a server that does take part, so it counts as a response.
        let refuses = matches!(body, Body::Nack(nack) if nack.refusal != Refusal::Promised);
        if !refuses {
            self.unanswered_since.remove(&from);
            self.absent_since.remove(&from);
        }

        // `is_next_highest` accepts a round above the highest one seen, unless the jump could exhaust the rounds.
        if let Body::Prepare(Prepare { ballot, .. }) = body
            && self.is_next_highest(ballot)
        {
            self.highest_round = ballot.round;
            self.postpone(now);
        }

        // A refusal names the sender's highest promise, which this node's next ballot must exceed.
        if let Body::Nack(nack) = body
            && let Some(promised) = &nack.promised
            && self.is_next_highest(promised)
        {
            self.highest_round = promised.round;
        }
    }

    /// Returns true if a ballot's round is above the highest one seen, but not by so much that it could exhaust the rounds.
    fn is_next_highest(&self, ballot: &Ballot) -> bool {
        let highest = Ballot {
            round: self.highest_round,
            node: self.me,
        };
        ballot.round > highest.round && ballot.is_within_round_limit(Some(highest))
    }

    /// Returns the time at which the set of `eligible` initial cluster members will have been unchanged for long enough
    /// to start a ballot (`BallotTiming::settle`). The wait restarts if the set differs from the previous call.
    pub(super) fn settles_at(&mut self, eligible: &BTreeSet<NodeId>, now: Instant) -> Instant {
        let since = match &self.settled {
            Some(settled) if settled.eligible == *eligible => settled.since,
            _ => {
                self.attempt_at = None;
                now
            }
        };
        self.settled = Some(StableFounderSet {
            eligible: eligible.clone(),
            since,
        });
        since + self.timing.settle
    }

    /// Restarts the quiet period that must pass before this node starts a Paxos ballot, and cancels any scheduled
    /// ballot. Called while a precondition for a ballot is unmet.
    pub(super) fn reset_settle_timer(&mut self) {
        self.settled = None;
        self.attempt_at = None;
    }

    /// Returns the start time of this node's next ballot. The eligible server with the lowest id starts immediately;
    /// other servers, and all retries, wait for a random backoff.
    pub(super) fn next_attempt(&mut self, now: Instant) -> Instant {
        let at_once = self.rank() == 0 && self.failures == 0;
        match self.attempt_at {
            Some(at) => at,
            None if at_once => now,
            None => self.postpone(now),
        }
    }

    /// Returns the number of eligible servers with a lower id than this node's.
    fn rank(&self) -> u32 {
        let eligible = self.settled.iter().flat_map(|settled| &settled.eligible);
        u32::try_from(eligible.filter(|id| **id < self.me).count()).unwrap_or(u32::MAX)
    }

    /// Schedules this node's next Paxos ballot after a random backoff, so that competing proposers rarely collide. The
    /// maximum backoff grows with the number of eligible servers that have a lower node id, and doubles with each of
    /// the first eight failed ballots, up to `wait_max`. Returns the scheduled time.
    fn postpone(&mut self, now: Instant) -> Instant {
        let BallotTiming {
            wait_min, wait_max, ..
        } = self.timing;

        let rank_factor = self.rank().saturating_add(2);
        let failure_factor = 2_u32.saturating_pow(self.failures.min(8));
        let factor = rank_factor.saturating_mul(failure_factor);
        let longest = wait_min.saturating_mul(factor).min(wait_max).max(wait_min);

        let at = now + self.rng.random_range(wait_min..=longest);
        self.attempt_at = Some(at);
        at
    }

    /// Resets the timers when this node starts a Paxos ballot. Response timeouts normally carry over from the previous
    /// ballot, but are cleared if that ballot ended long ago.
    pub(super) fn on_ballot_started(&mut self, round: u64, now: Instant) {
        self.highest_round = round;
        let long_ago = |ended: Instant| ended + self.timing.patience < now;
        if self.ballot_ended_at.is_some_and(long_ago) {
            self.unanswered_since.clear();
        }
        self.attempt_at = None;
        self.resend_at = None;
        self.gather_until = None;
    }

    /// Records that this node's ballot ended without choosing a configuration, and backs off.
    pub(super) fn on_ballot_failed(&mut self, now: Instant) {
        self.ballot_ended_at = Some(now);
        self.failures = self.failures.saturating_add(1);
        self.postpone(now);
    }

    /// Starts the response timeout for the server `id`, unless it is already running.
    pub(super) fn start_response_timeout(&mut self, id: NodeId, now: Instant) {
        self.unanswered_since.entry(id).or_insert(now);
    }

    /// Records which proposed initial cluster members this node has not recently heard from, and starts a timeout for
    /// each new one. These timeouts are not reset by a new ballot. Otherwise they might never expire, because proposers
    /// keep interrupting each other's ballots while they wait for a dead initial member.
    pub(super) fn set_absent_founders(&mut self, absent: &BTreeSet<NodeId>, now: Instant) {
        self.absent_since.retain(|id, _| absent.contains(id));
        for id in absent {
            self.absent_since.entry(*id).or_insert(now);
        }
    }

    /// Returns the time at which to stop waiting for the unresponsive server `id`, or `None` if this node is not
    /// waiting for it.
    pub(super) fn response_deadline(&self, id: NodeId) -> Option<Instant> {
        let since = [self.unanswered_since.get(&id), self.absent_since.get(&id)]
            .into_iter()
            .flatten()
            .min();
        since.map(|since| *since + self.timing.patience)
    }

    /// Returns how long the proposer waits for the remaining Paxos promises after a quorum has promised, as a deadline.
    /// The first call in a ballot starts the timer.
    pub(super) fn gather_until(&mut self, extra_retries: u32, now: Instant) -> Instant {
        let first_deadline = *self.gather_until.get_or_insert(now + self.timing.retry);
        first_deadline + self.timing.retry * extra_retries
    }

    /// Clears the resend timer so that a new request can be sent immediately.
    pub(super) fn reset_resend_timer(&mut self) {
        self.resend_at = None;
    }

    /// Returns true if the ballot's request is due to be sent, and schedules the next resend.
    pub(super) fn poll_resend(&mut self, now: Instant) -> bool {
        let is_time = self.resend_at.is_none_or(|at| at <= now);
        if is_time {
            self.resend_at = Some(now + self.timing.retry);
        }
        self.wake_at(self.resend_at);
        is_time
    }

    /// Returns the random number for a state request to the peer `id`. It is reused until the peer responds, so a
    /// response to any retry is valid.
    pub(super) fn state_request_nonce(&mut self, id: NodeId) -> u64 {
        let Self {
            state_request_nonces: nonces,
            rng,
            ..
        } = self;
        *nonces.entry(id).or_insert_with(|| rng.random())
    }

    /// Returns an unpredictable random number.
    pub(super) fn random_u32(&mut self) -> u32 {
        self.rng.random()
    }

    /// Returns true if a state request with this number to the peer `id` is outstanding.
    pub(super) fn is_awaiting_state(&self, id: NodeId, number: u64) -> bool {
        self.state_request_nonces.get(&id) == Some(&number)
    }

    /// Completes the outstanding state request to the peer `id`. Returns false if there is none with this number.
    pub(super) fn complete_state_request(&mut self, id: NodeId, number: u64) -> bool {
        let is_asked = self.is_awaiting_state(id, number);
        if is_asked {
            self.state_request_nonces.remove(&id);
        }
        is_asked
    }

    /// Pauses the sync with a peer that has nothing new, although its digest differs.
    pub(super) fn pause_sync(&mut self, id: NodeId, digests: Digests, now: Instant) {
        self.sync.paused.insert(id, (digests, now + SYNC_PAUSE));
    }

    /// Returns the end of the pause for this peer. A change of either digest ends it at once.
    pub(super) fn sync_paused_until(
        &self,
        id: NodeId,
        digests: Digests,
        now: Instant,
    ) -> Option<Instant> {
        let (paused_at, until) = self.sync.paused.get(&id)?;
        let is_paused = *paused_at == digests && now < *until;
        is_paused.then_some(*until)
    }

    /// Drops the sync state of a peer that is no longer in the member list.
    pub(super) fn remove_peer(&mut self, id: NodeId) {
        self.sync.last_synced.remove(&id);
        self.sync.paused.remove(&id);
        self.state_request_nonces.remove(&id);
    }

    /// Treats these peers as just synchronised, which delays the next sync with them.
    pub(super) fn record_synced(&mut self, ids: &[NodeId], now: Instant) {
        for id in ids {
            self.sync.last_synced.insert(*id, now);
        }
    }

    /// Returns true until the first anti-entropy round begins.
    pub(super) fn awaits_first_sync(&self) -> bool {
        self.sync.round.is_none()
    }

    /// Begins an anti-entropy round in which no further peer is contacted.
    pub(super) fn skip_sync_round(&mut self, now: Instant) {
        self.sync.round = Some((now + 2 * self.timing.retry, usize::MAX));
    }

    /// Delays the first anti-entropy round after a quiet period by a random time, so that the followers among `peers`
    /// do not all contact the servers at once.
    pub(super) fn stagger_sync(&mut self, peers: usize, now: Instant) {
        let spread = pull_spread(peers);
        self.sync.spread = spread;

        let was_quiet = self
            .sync
            .round
            .is_none_or(|(ended_at, _)| ended_at + 4 * self.timing.retry < now);
        if was_quiet {
            let delay = self.rng.random_range(Duration::ZERO..=spread);
            // The delay takes the form of a round whose quota is already used up (`usize::MAX` peers contacted), so
            // that no peer is contacted until it ends.
            self.sync.round = Some((now + delay, usize::MAX));
        }
    }

    /// Selects the peers among `ids` to synchronise with now. Each round lasts two `retry` intervals, or a follower's
    /// `spread` if that is longer, and contacts a few peers, starting with those that have waited longest. No peer is
    /// contacted again until a round's length has passed. The selected peers are recorded as contacted, and the next
    /// wake-up is scheduled.
    pub(super) fn select_sync_peers(
        &mut self,
        ids: impl Iterator<Item = NodeId>,
        role: SyncRole,
        now: Instant,
    ) -> Vec<NodeId> {
        if role == SyncRole::Replica {
            self.sync.spread = Duration::ZERO;
        }
        let round_length = (2 * self.timing.retry).max(self.sync.spread);

        // Peers that were never contacted (`None`) sort first, then those that have waited longest.
        let mut waiting: Vec<_> = ids
            .map(|id| (self.sync.last_synced.get(&id).copied(), id))
            .collect();
        waiting.sort_unstable();
        let due = waiting
            .iter()
            .filter(|(synced_at, _)| synced_at.is_none_or(|at| at + round_length <= now))
            .count();

        let running_round = self.sync.round.filter(|(ends_at, _)| now < *ends_at);
        let (round_ends_at, contacted) = running_round.unwrap_or((now + round_length, 0));
        let quota_left = sync_fanout(waiting.len(), role).saturating_sub(contacted);
        let count = due.min(quota_left);

        // Wake up when the next peer can be contacted. That is at the end of the round if the quota leaves due peers
        // waiting; otherwise when the first peer that is not due becomes so; otherwise when those selected now are due
        // again.
        if count < due {
            self.wake_at(round_ends_at);
        } else if let Some((synced_at, _)) = waiting.get(due) {
            self.wake_at(synced_at.map(|at| at + round_length));
        } else if due > 0 {
            self.wake_at(now + round_length);
        }
        if count == 0 {
            return Vec::new();
        }

        if count < due {
            // Break ties randomly, or all nodes would choose the same peers.
            waiting.shuffle(&mut self.rng);
            waiting.sort_by_key(|(synced_at, _)| *synced_at);
        }
        let selected: Vec<_> = waiting.into_iter().take(count).map(|(_, id)| id).collect();

        self.sync.round = Some((round_ends_at, contacted + count));
        self.record_synced(&selected, now);
        selected
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng as _;

    use super::*;
    use crate::bootstrap::{
        cluster::founder_expectation::FounderExpectation,
        fixture::{electorate_of, id},
        message::Nack,
    };

    const TIMING: BallotTiming = BallotTiming::LAN;
    const ONE_MS: Duration = Duration::from_millis(1);

    /// Returns the timers of server `me`, one of three eligible founders.
    fn timers_of_server(me: usize) -> (BootstrapTimers, Instant) {
        #[expect(
            clippy::disallowed_methods,
            reason = "only differences between instants matter"
        )]
        let now = Instant::now();
        let mut timers = BootstrapTimers::new(id(me), TIMING, StdRng::seed_from_u64(1));
        assert_eq!(
            timers.settles_at(&(0..3).map(id).collect(), now),
            now + TIMING.settle
        );
        (timers, now)
    }

    fn prepare(round: u64) -> Body {
        let ballot = Ballot { round, node: id(2) };
        Body::Prepare(Prepare {
            ballot,
            terms: FounderExpectation::Count(3.try_into().unwrap()),
            counted: electorate_of(3),
        })
    }

    #[test]
    fn settle_timer_restarts_on_membership_change_or_unmet_precondition() {
        // The timer started at `now`, with servers 0 to 2.
        let (mut timers, now) = timers_of_server(0);
        let later = now + ONE_MS;

        // With the same servers, it keeps running.
        assert_eq!(
            timers.settles_at(&(0..3).map(id).collect(), later),
            now + TIMING.settle
        );

        // A fourth server restarts it.
        assert_eq!(
            timers.settles_at(&(0..4).map(id).collect(), later),
            later + TIMING.settle
        );

        // The agent makes this call while a precondition for a ballot is unmet. The servers are unchanged.
        timers.reset_settle_timer();
        let later = later + ONE_MS;
        assert_eq!(
            timers.settles_at(&(0..4).map(id).collect(), later),
            later + TIMING.settle
        );
    }

    #[test]
    fn server_with_lowest_id_proposes_immediately_but_backs_off_on_retry() {
        let (mut lowest, now) = timers_of_server(0);
        assert_eq!(lowest.next_attempt(now), now);

        lowest.on_ballot_failed(now);
        let round = 1;
        lowest.on_ballot_started(round, now);
        assert!(
            lowest.next_attempt(now) >= now + TIMING.wait_min,
            "a retry backs off"
        );
    }

    /// Server 0 has the lowest id and proposes first. The others wait, so that they do not disrupt a ballot.
    #[test]
    fn server_with_higher_id_waits_and_backs_off_on_new_ballots() {
        let (mut higher, now) = timers_of_server(1);
        let attempt = higher.next_attempt(now);
        assert!(attempt >= now + TIMING.wait_min);
        assert_eq!(
            higher.next_attempt(now + ONE_MS),
            attempt,
            "the random delay is drawn only once"
        );

        // Another server's new ballot, in round 4, postpones the attempt.
        higher.on_message(id(2), &prepare(4), now + TIMING.wait_max);
        let postponed = higher.next_attempt(now);
        assert!(postponed > now + TIMING.wait_max);
        assert_eq!(higher.highest_round(), 4);

        // A repeated or older ballot does not.
        for round in [4, 3] {
            higher.on_message(id(2), &prepare(round), now + 2 * TIMING.wait_max);
        }
        assert_eq!(higher.next_attempt(now), postponed);
        assert_eq!(higher.highest_round(), 4);
    }

    /// A proposer waits up to `patience` for a peer to respond.
    #[test]
    fn response_timeout_is_cleared_by_refusal_unless_peer_is_faulty() {
        let (mut timers, now) = timers_of_server(0);
        let peer = id(1);
        let deadline = Some(now + TIMING.patience);
        timers.start_response_timeout(peer, now);
        let refuses = |refusal| {
            let ballot = Ballot {
                round: 1,
                node: id(0),
            };
            Body::Nack(Nack {
                ballot,
                promised: None,
                refusal,
                counted: None,
            })
        };

        timers.on_message(peer, &refuses(Refusal::Fault), now);
        assert_eq!(
            timers.response_deadline(peer),
            deadline,
            "a refusal to take part is not a response"
        );

        // A refusal because of a higher promise is a response.
        timers.on_message(peer, &refuses(Refusal::Promised), now);
        assert_eq!(timers.response_deadline(peer), None);
    }

    /// A proposer waits up to `patience` for a peer to respond, even across ballots.
    #[test]
    fn response_timeout_carries_over_only_to_ballot_that_starts_soon_after_failure() {
        let (mut timers, now) = timers_of_server(0);
        let peer = id(1);
        let round = 1;
        let deadline = now + TIMING.patience;
        timers.start_response_timeout(peer, now);
        timers.on_ballot_failed(now);

        let longest_gap = TIMING.patience;
        timers.on_ballot_started(round, now + longest_gap);
        assert_eq!(timers.response_deadline(peer), Some(deadline));

        timers.on_ballot_started(round + 1, now + longest_gap + ONE_MS);
        assert_eq!(timers.response_deadline(peer), None);
    }

    #[test]
    fn syncs_with_each_peer_at_most_once_per_two_retry_intervals() {
        let (mut timers, now) = timers_of_server(0);
        let next_allowed = now + 2 * TIMING.retry;
        let peer = id(1);
        let start_due_syncs = |timers: &mut BootstrapTimers, at: Instant| {
            timers.select_sync_peers([peer].into_iter(), SyncRole::Replica, at)
        };

        for peer_initiates in [false, true] {
            let case = format!("peer initiates: {peer_initiates}");
            timers.sync.last_synced.clear();
            timers.clear_deadline();

            // The first sync takes place at `now`.
            if peer_initiates {
                timers.record_synced(&[peer], now);
            } else {
                assert_eq!(start_due_syncs(&mut timers, now), [peer]);
            }

            assert_eq!(
                start_due_syncs(&mut timers, next_allowed - ONE_MS),
                [],
                "{case}"
            );
            assert_eq!(timers.next_deadline(), Some(next_allowed), "{case}");
            assert_eq!(start_due_syncs(&mut timers, next_allowed), [peer], "{case}");
        }
    }

    /// Without this rate limit, bootstrapping sixty nodes keeps two CPUs busy for most of a minute.
    #[test]
    fn sync_fanout_is_limited_and_rotates_through_all_peers() {
        let round = 2 * TIMING.retry;
        // `fanout` is the number of peers expected in each round, which grows with the cluster.
        for (peers, fanout) in [(60, 4), (150, 10)] {
            let (mut timers, mut now) = timers_of_server(0);
            let all = || (0..peers).map(id);

            let mut synced = Vec::new();
            for _ in 0..peers / fanout {
                timers.clear_deadline();
                let next = timers.select_sync_peers(all(), SyncRole::Replica, now);
                assert_eq!(next.len(), fanout, "{peers} peers");
                assert_eq!(timers.next_deadline(), Some(now + round), "{peers} peers");

                now += round;
                assert_eq!(
                    timers.select_sync_peers(all(), SyncRole::Replica, now - ONE_MS),
                    [],
                    "{peers} peers, before the next round"
                );
                synced.extend(next);
            }

            assert!(
                !synced.is_sorted(),
                "without shuffling, all nodes would pick the same peers"
            );
            synced.sort_unstable();
            assert!(synced.into_iter().eq(all()), "{peers} peers");
        }
    }

    /// A sync message may be lost, so the agent must wake up to try again.
    #[test]
    fn sync_sets_deadline_only_if_there_is_a_peer_to_sync_with() {
        let (mut timers, now) = timers_of_server(0);

        let sync_interval = 2 * TIMING.retry;
        let peer = id(200);

        timers.clear_deadline();
        timers.select_sync_peers([peer].into_iter(), SyncRole::Replica, now);
        assert_eq!(timers.next_deadline(), Some(now + sync_interval));

        timers.clear_deadline();
        timers.select_sync_peers(std::iter::empty(), SyncRole::Replica, now);
        assert_eq!(timers.next_deadline(), None);
    }
}
