//! Manages the timeouts, backoff and rate limits of the bootstrap protocol. They affect only liveness, never safety.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Instant,
};

use rand::{RngExt, rngs::StdRng, seq::SliceRandom as _};

use super::{
    ballot::Ballot,
    config::BallotTiming,
    message::{Body, Nack, Prepare, Refusal},
};
use crate::node::NodeId;

/// Maximum number of peers to contact in one batch, because each message needs its own signature.
pub(super) const TOLD_AT_ONCE: usize = 64;
/// Base number of peers to synchronise with per anti-entropy round. After any change, nearly all peers appear to differ
/// until their new digests have spread. Contacting all of them would delay the gossip that carries those digests, while
/// a fan-out of four spreads the change like a rumour.
const TOLD_A_ROUND: usize = 4;
/// Number of rounds within which every differing peer is contacted, for up to about a thousand peers. This keeps peers
/// that differ permanently from starving the others.
const ROUNDS_FOR_ALL: usize = 16;

/// The set of eligible founders, and the time since which it has been unchanged.
#[derive(Debug)]
struct Settled {
    eligible: BTreeSet<NodeId>,
    since: Instant,
}

/// The timers and backoff state for this node's ballots and anti-entropy sync.
#[derive(Debug)]
pub(super) struct Pace {
    me: NodeId,
    timing: BallotTiming,
    rng: StdRng,
    settled: Option<Settled>,
    /// Time at which this server starts its next ballot.
    attempt_at: Option<Instant>,
    /// Number of this node's ballots that failed, which determines the backoff.
    failures: u32,
    /// The highest ballot round seen.
    highest_round: u64,
    /// For each server with an outstanding request, the time of the first unanswered one.
    asked: BTreeMap<NodeId, Instant>,
    /// For each founder in the accepted configuration that is not in direct contact, the time at which contact was
    /// lost.
    absent: BTreeMap<NodeId, Instant>,
    campaign_ended: Option<Instant>,
    resend_at: Option<Instant>,
    /// Time until which a ballot waits for further promises, once a quorum has promised.
    gather_until: Option<Instant>,
    /// For each peer, the time of the last push or pull of replicated state.
    told: BTreeMap<NodeId, Instant>,
    /// The end of the current anti-entropy round, and the number of peers contacted in it.
    telling: Option<(Instant, usize)>,
    /// For each peer, the random number of the outstanding state request. Other hosts cannot guess it.
    questions: BTreeMap<NodeId, u64>,
    /// The earliest pending deadline.
    wake: Option<Instant>,
}

impl Pace {
    pub(super) fn new(me: NodeId, timing: BallotTiming, rng: StdRng) -> Self {
        Self {
            me,
            timing,
            rng,
            settled: None,
            attempt_at: None,
            failures: 0,
            highest_round: 0,
            asked: BTreeMap::new(),
            absent: BTreeMap::new(),
            campaign_ended: None,
            resend_at: None,
            gather_until: None,
            told: BTreeMap::new(),
            telling: None,
            questions: BTreeMap::new(),
            wake: None,
        }
    }

    /// Returns the highest ballot round seen.
    pub(super) fn highest_round(&self) -> u64 {
        self.highest_round
    }

    /// Returns the earliest pending deadline.
    pub(super) fn wake(&self) -> Option<Instant> {
        self.wake
    }

    /// Clears the pending deadline, which is recomputed at the end of each input.
    pub(super) fn clear_wake(&mut self) {
        self.wake = None;
    }

    /// Schedules a wake-up at `at`, unless an earlier one is pending. `None` has no effect.
    pub(super) fn wake_at(&mut self, at: impl Into<Option<Instant>>) {
        self.wake = [self.wake, at.into()].into_iter().flatten().min();
    }

    /// Updates the timers for a received message. The sender counts as responsive unless it refuses to take part. A new
    /// ballot from another node postpones this node's own, to give it time to finish.
    pub(super) fn note_message(&mut self, from: NodeId, body: &Body, now: Instant) {
        let refuses = matches!(body, Body::Nack(nack) if nack.refusal != Refusal::Promised);
        if !refuses {
            self.asked.remove(&from);
            self.absent.remove(&from);
        }
        let highest = Some(Ballot { round: self.highest_round, node: self.me });
        let is_near = |ballot: &Ballot| ballot.follows(highest);
        if let Body::Prepare(Prepare { ballot, .. }) = body
            && ballot.round > self.highest_round
            && is_near(ballot)
        {
            self.highest_round = ballot.round;
            self.postpone(now);
        }
        if let Body::Nack(Nack { promised: Some(promised), .. }) = body
            && is_near(promised)
        {
            self.highest_round = self.highest_round.max(promised.round);
        }
    }

    /// Returns the time at which the set of `eligible` founders will have been stable for the settle time. A changed
    /// set restarts the timer.
    pub(super) fn settles_at(&mut self, eligible: &BTreeSet<NodeId>, now: Instant) -> Instant {
        let since = match &self.settled {
            Some(settled) if settled.eligible == *eligible => settled.since,
            _ => {
                self.attempt_at = None;
                now
            }
        };
        self.settled = Some(Settled { eligible: eligible.clone(), since });
        since + self.timing.settle
    }

    /// Resets the settle timer because a precondition for a ballot is unmet.
    pub(super) fn unsettle(&mut self) {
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

    /// Schedules the next ballot after a random backoff. The range grows with this node's rank and doubles with each
    /// failure, so that competing proposers rarely collide.
    fn postpone(&mut self, now: Instant) -> Instant {
        let BallotTiming { wait_min, wait_max, .. } = self.timing;
        let steps = self.rank().saturating_add(2).saturating_mul(2_u32.saturating_pow(self.failures.min(8)));
        let longest = wait_min.saturating_mul(steps).min(wait_max).max(wait_min);
        let at = now + self.rng.random_range(wait_min..=longest);
        self.attempt_at = Some(at);
        at
    }

    /// Resets the timers for a new ballot of this node. Unanswered requests from a ballot that ended long ago are
    /// discarded as stale.
    pub(super) fn start(&mut self, round: u64, now: Instant) {
        self.highest_round = round;
        let long_ago = |ended: Instant| ended + self.timing.patience < now;
        if self.campaign_ended.is_some_and(long_ago) {
            self.asked.clear();
        }
        self.attempt_at = None;
        self.resend_at = None;
        self.gather_until = None;
    }

    /// Records that this node's ballot ended without choosing a configuration, and backs off.
    pub(super) fn fail(&mut self, now: Instant) {
        self.campaign_ended = Some(now);
        self.failures = self.failures.saturating_add(1);
        self.postpone(now);
    }

    /// Starts the response timeout for the server `id`, unless it is already running.
    pub(super) fn note_asked(&mut self, id: NodeId, now: Instant) {
        self.asked.entry(id).or_insert(now);
    }

    /// Sets the founders that are currently out of direct contact. Their timeouts persist across ballots, because
    /// proposers keep pre-empting each other while they wait for a dead founder.
    pub(super) fn note_absent(&mut self, absent: &BTreeSet<NodeId>, now: Instant) {
        self.absent.retain(|id, _| absent.contains(id));
        absent.iter().for_each(|id| _ = self.absent.entry(*id).or_insert(now));
    }

    /// Returns the time at which the server `id` will have been unresponsive for the `patience` timeout.
    pub(super) fn silent_at(&self, id: NodeId) -> Option<Instant> {
        let since = [self.asked.get(&id), self.absent.get(&id)].into_iter().flatten().min();
        since.map(|since| *since + self.timing.patience)
    }

    /// Returns the deadline for further promises once a quorum has promised. The first call in a ballot starts the
    /// timer.
    pub(super) fn gather_until(&mut self, now: Instant) -> Instant {
        *self.gather_until.get_or_insert(now + self.timing.retry)
    }

    /// Clears the resend timer so that a new request can be sent immediately.
    pub(super) fn ask_at_once(&mut self) {
        self.resend_at = None;
    }

    /// Returns true if the ballot's request is due to be sent, and schedules the next resend.
    pub(super) fn try_ask(&mut self, now: Instant) -> bool {
        let is_time = self.resend_at.is_none_or(|at| at <= now);
        if is_time {
            self.resend_at = Some(now + self.timing.retry);
        }
        self.wake_at(self.resend_at);
        is_time
    }

    /// Returns the random number for a state request to the peer `id`. It is reused until the peer responds, so a
    /// response to any retry is valid.
    pub(super) fn number_question(&mut self, id: NodeId) -> u64 {
        let Self { questions, rng, .. } = self;
        *questions.entry(id).or_insert_with(|| rng.random())
    }

    /// Returns an unpredictable random number.
    pub(super) fn draw(&mut self) -> u32 {
        self.rng.random()
    }

    /// Returns true if a state request with this number to the peer `id` is outstanding.
    pub(super) fn awaits(&self, id: NodeId, number: u64) -> bool {
        self.questions.get(&id) == Some(&number)
    }

    /// Completes the outstanding state request to the peer `id`. Returns false if there is none with this number.
    pub(super) fn take_answer(&mut self, id: NodeId, number: u64) -> bool {
        let is_asked = self.awaits(id, number);
        if is_asked {
            self.questions.remove(&id);
        }
        is_asked
    }

    /// Records that these peers have just been sent the replicated state, which delays the next sync with them.
    pub(super) fn note_told(&mut self, ids: &[NodeId], now: Instant) {
        ids.iter().for_each(|id| _ = self.told.insert(*id, now));
    }

    /// Selects the peers among `ids` to synchronise with now. Each round lasts two `retry` intervals and contacts a few
    /// peers, starting with those that have waited longest. No peer is contacted again until a round's length has
    /// passed.
    pub(super) fn next_told(&mut self, ids: impl Iterator<Item = NodeId>, now: Instant) -> Vec<NodeId> {
        let pause = 2 * self.timing.retry;
        let mut waiting: Vec<_> = ids.map(|id| (self.told.get(&id).copied(), id)).collect();
        waiting.sort_unstable();
        let is_due = |told: &Option<Instant>| told.is_none_or(|told| told + pause <= now);
        let due = waiting.iter().filter(|(told, _)| is_due(told)).count();
        let (ends, so_far) = self.telling.filter(|(ends, _)| now < *ends).unwrap_or((now + pause, 0));
        let most = waiting.len().div_ceil(ROUNDS_FOR_ALL).clamp(TOLD_A_ROUND, TOLD_AT_ONCE);
        let count = due.min(most.saturating_sub(so_far));
        let next = match waiting.get(due) {
            _ if count < due => Some(ends),
            Some((told, _)) => told.map(|told| told + pause),
            None => (due > 0).then_some(now + pause),
        };
        self.wake_at(next);
        if count == 0 {
            return Vec::new();
        }
        if count < due {
            // Break ties randomly, or all nodes would choose the same peers.
            waiting.shuffle(&mut self.rng);
            waiting.sort_by_key(|(told, _)| *told);
        }
        self.telling = Some((ends, so_far + count));
        let told: Vec<_> = waiting.into_iter().take(count).map(|(_, id)| id).collect();
        self.note_told(&told, now);
        told
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rand::SeedableRng as _;

    use super::*;
    use crate::bootstrap::{
        fixture::{counted, id},
        terms::Terms,
    };

    const TIMING: BallotTiming = BallotTiming::LAN;
    const MOMENT: Duration = Duration::from_millis(1);

    /// Returns the timers of server `me`, one of three eligible founders.
    fn pace(me: usize) -> (Pace, Instant) {
        #[expect(clippy::disallowed_methods, reason = "any instant will do to count from")]
        let now = Instant::now();
        let mut pace = Pace::new(id(me), TIMING, StdRng::seed_from_u64(1));
        assert_eq!(pace.settles_at(&(0..3).map(id).collect(), now), now + TIMING.settle);
        (pace, now)
    }

    fn prepare(round: u64) -> Body {
        let ballot = Ballot { round, node: id(2) };
        Body::Prepare(Prepare { ballot, terms: Terms::Count(3.try_into().unwrap()), counted: counted(3) })
    }

    #[test]
    fn the_view_settles_anew_with_each_other_server_and_after_each_obstacle() {
        let (mut pace, now) = pace(0);
        let later = now + MOMENT;
        assert_eq!(pace.settles_at(&(0..3).map(id).collect(), later), now + TIMING.settle);
        assert_eq!(pace.settles_at(&(0..4).map(id).collect(), later), later + TIMING.settle);
        pace.unsettle();
        let later = later + MOMENT;
        assert_eq!(pace.settles_at(&(0..4).map(id).collect(), later), later + TIMING.settle);
    }

    #[test]
    fn the_first_server_proposes_at_once_and_the_others_after_a_wait_which_a_new_ballot_begins_again() {
        let (mut first, now) = pace(0);
        assert_eq!(first.next_attempt(now), now);
        first.fail(now);
        first.start(1, now);
        assert!(first.next_attempt(now) >= now + TIMING.wait_min, "it was overtaken");
        let (mut second, now) = pace(1);
        let attempt = second.next_attempt(now);
        assert!(attempt >= now + TIMING.wait_min);
        assert_eq!(second.next_attempt(now + MOMENT), attempt);
        second.note_message(id(2), &prepare(4), now + TIMING.wait_max);
        let postponed = second.next_attempt(now);
        assert!(postponed > now + TIMING.wait_max && second.highest_round() == 4);
        for round in [4, 3] {
            second.note_message(id(2), &prepare(round), now + 2 * TIMING.wait_max);
        }
        assert_eq!((second.next_attempt(now), second.highest_round()), (postponed, 4), "no new ballot");
    }

    #[test]
    fn a_silence_lasts_until_an_answer_or_through_a_long_pause_between_ballots() {
        let (mut pace, now) = pace(0);
        let silent = Some(now + TIMING.patience);
        pace.note_asked(id(1), now);
        let refuses = |refusal| {
            let ballot = Ballot { round: 1, node: id(0) };
            Body::Nack(Nack { ballot, promised: None, refusal, counted: None })
        };
        pace.note_message(id(1), &refuses(Refusal::Fault), now);
        assert_eq!(pace.silent_at(id(1)), silent, "it takes no part");
        pace.fail(now);
        pace.start(1, now + TIMING.patience);
        assert_eq!(pace.silent_at(id(1)), silent);
        pace.start(2, now + TIMING.patience + MOMENT);
        assert_eq!(pace.silent_at(id(1)), None);
        pace.note_asked(id(1), now);
        pace.note_message(id(1), &refuses(Refusal::Promised), now);
        assert_eq!(pace.silent_at(id(1)), None);
    }

    #[test]
    fn each_is_told_once_in_two_intervals() {
        let (mut pace, now) = pace(0);
        let again = now + 2 * TIMING.retry;
        let tell: fn(&mut Pace, Instant) -> bool =
            |pace, now| !pace.next_told([id(1)].into_iter(), now).is_empty();
        let hear: fn(&mut Pace, Instant) -> bool = |pace, now| {
            pace.note_told(&[id(1)], now);
            true
        };
        for told in [tell, hear] {
            pace.told.clear();
            pace.clear_wake();
            assert!(told(&mut pace, now) && !tell(&mut pace, again - MOMENT));
            assert_eq!(pace.wake(), Some(again));
            assert!(tell(&mut pace, again));
        }
    }

    /// Without this rate limit, bootstrapping sixty nodes keeps two CPUs busy for most of a minute.
    #[test]
    fn of_many_a_few_are_told_in_each_round_and_each_in_its_turn() {
        let round = 2 * TIMING.retry;
        for (many, few) in [(60, 4), (150, 10)] {
            let (mut pace, mut now) = pace(0);
            let all = || (0..many).map(id);
            let mut told = Vec::new();
            for _ in 0..many / few {
                pace.clear_wake();
                let next = pace.next_told(all(), now);
                assert_eq!((next.len(), pace.wake()), (few, Some(now + round)));
                now += round;
                assert_eq!(pace.next_told(all(), now - MOMENT), []);
                told.extend(next);
            }
            assert!(!told.is_sorted(), "all nodes would begin with the same");
            told.sort_unstable();
            assert!(told.into_iter().eq(all()));
        }
        let (mut pace, now) = pace(0);
        for (asked, wake) in [(Some(200), Some(now + 2 * TIMING.retry)), (None, None)] {
            pace.clear_wake();
            pace.next_told(asked.into_iter().map(id), now);
            assert_eq!(pace.wake(), wake, "a message may be lost");
        }
    }
}
