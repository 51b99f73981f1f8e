//! The waits around the agreement. None of it can make a founding unsafe.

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

/// Servers that are told something, or asked, in one turn: each message has a signature of its own.
pub(super) const TOLD_AT_ONCE: usize = 64;
/// Nodes that are told or asked in one round because gossip says that they know something else. After any news it says so of nearly
/// all, until their new digests have come round. If each told each, those messages would hold up the very gossip that ends them;
/// four each spread news as a rumour spreads.
const TOLD_A_ROUND: usize = 4;
/// Rounds in which each of up to a thousand such nodes has its turn, so that those which differ for good keep no other waiting.
const ROUNDS_FOR_ALL: usize = 16;

/// Servers that could found, and the time since which nothing has changed about that.
#[derive(Debug)]
struct Settled {
    eligible: BTreeSet<NodeId>,
    since: Instant,
}

/// The clockwork of one server's ballots.
#[derive(Debug)]
pub(super) struct Pace {
    me: NodeId,
    timing: BallotTiming,
    rng: StdRng,
    settled: Option<Settled>,
    /// Time at which this server starts its next ballot.
    attempt_at: Option<Instant>,
    /// Number of its ballots that were overtaken.
    failures: u32,
    /// The highest round heard of.
    highest_round: u64,
    /// Time since which a question to a server is unanswered.
    asked: BTreeMap<NodeId, Instant>,
    /// Time since which a server that is listed in an accepted founding is out of direct contact.
    absent: BTreeMap<NodeId, Instant>,
    campaign_ended: Option<Instant>,
    resend_at: Option<Instant>,
    /// Time until which a ballot waits for further promises, once a quorum has promised.
    gather_until: Option<Instant>,
    /// Time at which a server was last told, or asked, about a cluster.
    told: BTreeMap<NodeId, Instant>,
    /// End of the present round of telling, and the number of nodes that were told in it.
    telling: Option<(Instant, usize)>,
    /// Number of the last question to a server for what it knows: nobody else can know it.
    questions: BTreeMap<NodeId, u64>,
    /// Earliest time at which something is due.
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

    /// The highest round heard of.
    pub(super) fn highest_round(&self) -> u64 {
        self.highest_round
    }

    /// Time at which something is due, if nothing happens before.
    pub(super) fn wake(&self) -> Option<Instant> {
        self.wake
    }

    /// Forgets what was due: the end of an input says anew what is.
    pub(super) fn clear_wake(&mut self) {
        self.wake = None;
    }

    /// Makes something due at `at`, if that is a time.
    pub(super) fn wake_at(&mut self, at: impl Into<Option<Instant>>) {
        self.wake = [self.wake, at.into()].into_iter().flatten().min();
    }

    /// Notes what a message tells about its sender and about ballots: a sender that does not refuse to take part has
    /// answered, and another server's ballot gets its time.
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

    /// Time at which the view will have been unchanged for long enough, if `eligible` can found and nothing stands
    /// against it.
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

    /// Notes that something stands against a ballot.
    pub(super) fn unsettle(&mut self) {
        self.settled = None;
        self.attempt_at = None;
    }

    /// Time of this server's next ballot: at once for the first server, later for those behind it and after every
    /// failure.
    pub(super) fn next_attempt(&mut self, now: Instant) -> Instant {
        let at_once = self.rank() == 0 && self.failures == 0;
        match self.attempt_at {
            Some(at) => at,
            None if at_once => now,
            None => self.postpone(now),
        }
    }

    /// Number of eligible servers with a lower id.
    fn rank(&self) -> u32 {
        let eligible = self.settled.iter().flat_map(|settled| &settled.eligible);
        u32::try_from(eligible.filter(|id| **id < self.me).count()).unwrap_or(u32::MAX)
    }

    /// Draws a new wait. Its range grows with the rank and doubles with every failure, so that one server's turn comes
    /// well before the others'.
    fn postpone(&mut self, now: Instant) -> Instant {
        let BallotTiming { wait_min, wait_max, .. } = self.timing;
        let steps = self.rank().saturating_add(2).saturating_mul(2_u32.saturating_pow(self.failures.min(8)));
        let longest = wait_min.saturating_mul(steps).min(wait_max).max(wait_min);
        let at = now + self.rng.random_range(wait_min..=longest);
        self.attempt_at = Some(at);
        at
    }

    /// Notes that a ballot of this server starts. Silences from long before it tell nothing about now.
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

    /// Notes that a ballot of this server ended without a founding.
    pub(super) fn fail(&mut self, now: Instant) {
        self.campaign_ended = Some(now);
        self.failures = self.failures.saturating_add(1);
        self.postpone(now);
    }

    /// Notes that an answer of this server is awaited.
    pub(super) fn note_asked(&mut self, id: NodeId, now: Instant) {
        self.asked.entry(id).or_insert(now);
    }

    /// Notes that these servers, and only these, are out of direct contact now. Ballots of several servers overtake
    /// each other while they wait for a founder that is gone; its silence goes on through all of them.
    pub(super) fn note_absent(&mut self, absent: &BTreeSet<NodeId>, now: Instant) {
        self.absent.retain(|id, _| absent.contains(id));
        absent.iter().for_each(|id| _ = self.absent.entry(*id).or_insert(now));
    }

    /// Time at which this server will have been silent for the patience.
    pub(super) fn silent_at(&self, id: NodeId) -> Option<Instant> {
        let since = [self.asked.get(&id), self.absent.get(&id)].into_iter().flatten().min();
        since.map(|since| *since + self.timing.patience)
    }

    /// Time until which a ballot with a quorum of promises waits for the others; it counts from the first call on.
    pub(super) fn gather_until(&mut self, now: Instant) -> Instant {
        *self.gather_until.get_or_insert(now + self.timing.retry)
    }

    /// Lets the next question go out at once: it is another one.
    pub(super) fn ask_at_once(&mut self) {
        self.resend_at = None;
    }

    /// True if it is time to ask; the next time is an interval later, and due.
    pub(super) fn try_ask(&mut self, now: Instant) -> bool {
        let is_time = self.resend_at.is_none_or(|at| at <= now);
        if is_time {
            self.resend_at = Some(now + self.timing.retry);
        }
        self.wake_at(self.resend_at);
        is_time
    }

    /// The number of a question to a server for what it knows. It stays until it is answered, so that the answer to one of several
    /// questions counts.
    pub(super) fn number_question(&mut self, id: NodeId) -> u64 {
        let Self { questions, rng, .. } = self;
        *questions.entry(id).or_insert_with(|| rng.random())
    }

    /// A number that nobody can know.
    pub(super) fn draw(&mut self) -> u32 {
        self.rng.random()
    }

    /// True if this server was asked under this number, and has not answered.
    pub(super) fn awaits(&self, id: NodeId, number: u64) -> bool {
        self.questions.get(&id) == Some(&number)
    }

    /// True if this server was asked under this number; the question is answered then.
    pub(super) fn take_answer(&mut self, id: NodeId, number: u64) -> bool {
        let is_asked = self.awaits(id, number);
        if is_asked {
            self.questions.remove(&id);
        }
        is_asked
    }

    /// Notes that these servers were just told all that is known here.
    pub(super) fn note_told(&mut self, ids: &[NodeId], now: Instant) {
        ids.iter().for_each(|id| _ = self.told.insert(*id, now));
    }

    /// Those of these servers that are told of a cluster now, or asked for one: a few in each round of two intervals, first those that have
    /// waited longest. Each has its next time a round later at the earliest.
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
            // The dice decide among equals, or all nodes would choose the same.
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

    /// Server `me` among three that could found.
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

    /// When each of sixty told all others at once, their bootstrap kept two processors busy for most of a minute.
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
