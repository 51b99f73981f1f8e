//! The queue of outbound connections: concurrency limits, priorities, and which requests to drop on overflow. Dials
//! caused by untrusted peers, operators or seed lists cannot starve connections to members.

use std::{
    collections::{BTreeMap, VecDeque},
    net::SocketAddr,
    time::{Duration, Instant},
};

use crate::gossip::{inter_component_action::DialPurpose, output::ExchangeId};

/// Connect timeout, enough for three intercontinental round trips and one lost packet.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_millis(1_500);
/// Maximum number of concurrent outbound connections. With an intercontinental round trip of 0.3 s, this allows 200
/// dials a second if hosts respond, and 40 if none does.
const MAX_IN_FLIGHT: usize = 64;
/// Maximum number of concurrent dials for seeds, operators and untrusted peers together. The remaining slots are
/// reserved for members.
const MAX_NON_MEMBER_DIALS: usize = MAX_IN_FLIGHT - 8;
/// Maximum number of concurrent dials to addresses supplied by untrusted peers.
const MAX_UNTRUSTED_DIALS: usize = 4;
/// Maximum number of queued dials: four times the concurrency limit, or six seconds of work if no host responds.
const MAX_WAITING: usize = 256;
/// Limit on the bytes of in-flight frames, including copies kept for retries. One frame may overshoot it. The state of
/// a 10,000-node cluster is below 10 MB.
const MAX_BYTES: usize = 12 << 20;
/// Burst size of the rate limit on dials that untrusted peers trigger, enough for a mass join. The sustained rate is
/// four a second.
const UNTRUSTED_BURST: u32 = 16;
const UNTRUSTED_REFILL_INTERVAL: Duration = Duration::from_millis(250);

/// Queued and in-flight outbound connections.
#[derive(Debug, Default)]
pub(crate) struct DialQueue {
    /// Queued dials, in one queue per category.
    waiting: [VecDeque<QueuedDial>; DialCategory::ALL.len()],
    in_flight: BTreeMap<ExchangeId, ActiveDial>,
    /// Dials dropped from the queue, which the caller must complete with an error.
    dropped: VecDeque<ExchangeId>,
    untrusted_limiter: DialRateLimiter,
    /// Number of dials dropped from the queue since startup.
    dropped_total: u64,
}

/// Statistics about this node's outbound gossip connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DialStats {
    /// Number of connections in flight.
    pub in_flight: usize,
    /// Number of queued dials.
    pub waiting: usize,
    /// Number of dials dropped since startup, because of queue overflow, rate limiting or leaving.
    pub given_up: u64,
}

impl DialStats {
    /// Maximum number of connections in flight.
    pub const MAX_IN_FLIGHT: usize = MAX_IN_FLIGHT;
    /// Maximum number of queued dials.
    pub const MAX_WAITING: usize = MAX_WAITING;
}

/// A queued dial.
#[derive(Debug)]
pub(crate) struct QueuedDial {
    pub(crate) exchange: ExchangeId,
    pub(crate) to: SocketAddr,
    pub(crate) purpose: DialPurpose,
}

#[derive(Debug, Clone, Copy)]
struct ActiveDial {
    to: SocketAddr,
    is_exclusive: bool,
    category: DialCategory,
    bytes: usize,
}

/// The category of a dial, by who caused it. It determines priority and concurrency limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum DialCategory {
    Member,
    Seed,
    Operator,
    Untrusted,
}

impl DialCategory {
    const ALL: [Self; 4] = [Self::Member, Self::Seed, Self::Operator, Self::Untrusted];

    fn of(purpose: DialPurpose) -> Self {
        match purpose {
            DialPurpose::JoinRound => Self::Seed,
            DialPurpose::OperatorJoin(_) => Self::Operator,
            DialPurpose::DuplicateCheck => Self::Untrusted,
            DialPurpose::Exchange
            | DialPurpose::SyncDigest
            | DialPurpose::SyncEntries
            | DialPurpose::Handover
            | DialPurpose::Offer(_)
            | DialPurpose::Bootstrap
            | DialPurpose::Keys(..)
            | DialPurpose::Ping(_)
            | DialPurpose::Check(_) => Self::Member,
        }
    }
}

/// Returns true if only one connection with this purpose may be open to an address at a time. That applies mainly to
/// transfers of the membership state, where a second one would be redundant. Probes and bootstrap messages are exempt,
/// because they are small, go only to members, and each one matters.
fn is_exclusive(purpose: DialPurpose) -> bool {
    match purpose {
        DialPurpose::JoinRound
        | DialPurpose::OperatorJoin(_)
        | DialPurpose::Exchange
        | DialPurpose::SyncDigest
        | DialPurpose::SyncEntries
        | DialPurpose::DuplicateCheck => true,
        DialPurpose::Ping(_)
        | DialPurpose::Check(_)
        | DialPurpose::Handover
        | DialPurpose::Offer(_)
        | DialPurpose::Bootstrap
        | DialPurpose::Keys(..) => false,
    }
}

impl DialQueue {
    /// Queues a dial. If the queue is full, drops the oldest dial of the category with the most queued.
    pub(crate) fn push(&mut self, dial: QueuedDial) {
        if self.count_waiting() >= MAX_WAITING {
            let longest_queue = self.waiting.iter_mut().max_by_key(|queue| queue.len());
            if let Some(oldest) = longest_queue.and_then(VecDeque::pop_front) {
                self.drop_dial(oldest.exchange);
            }
        }

        self.waiting[DialCategory::of(dial.purpose) as usize].push_back(dial);
    }

    /// Queues a dial at the front of its category, because it continues an exchange already in progress.
    pub(crate) fn push_first(&mut self, waiting: QueuedDial) {
        self.waiting[DialCategory::of(waiting.purpose) as usize].push_front(waiting);
    }

    fn count_waiting(&self) -> usize {
        self.waiting.iter().map(VecDeque::len).sum()
    }

    fn drop_dial(&mut self, exchange: ExchangeId) {
        self.dropped_total += 1;
        self.dropped.push_back(exchange);
    }

    /// Drops all queued dials.
    pub(crate) fn drop_all(&mut self) {
        for category in DialCategory::ALL {
            while let Some(dial) = self.waiting[category as usize].pop_front() {
                self.drop_dial(dial.exchange);
            }
        }
    }

    /// Returns the next dial that the limits allow, and counts it as in flight until `end` is called. Dials to members
    /// come first, then the category with the fewest in flight.
    pub(crate) fn next(&mut self) -> Option<QueuedDial> {
        if self.in_flight.len() >= MAX_IN_FLIGHT
            || self.count_waiting() == 0
            || self.bytes() >= MAX_BYTES
        {
            return None;
        }

        // `false` sorts first. Categories with equally many in flight stay in the order of their declaration.
        let mut by_priority = DialCategory::ALL.map(|category| {
            let is_non_member = category != DialCategory::Member;
            (is_non_member, self.count(category), category)
        });
        by_priority.sort_unstable();

        for (_, _, category) in by_priority {
            let Some(dial) = self.take_startable(category) else {
                continue;
            };

            let active = ActiveDial {
                to: dial.to,
                is_exclusive: is_exclusive(dial.purpose),
                category,
                bytes: 0,
            };
            self.in_flight.insert(dial.exchange, active);
            return Some(dial);
        }
        None
    }

    /// Removes and returns the first dial of a category that may start now.
    fn take_startable(&mut self, category: DialCategory) -> Option<QueuedDial> {
        if !self.has_slot(category) {
            return None;
        }

        let queue = &self.waiting[category as usize];
        let index = queue.iter().position(|dial| !self.is_blocked(dial))?;
        self.waiting[category as usize].remove(index)
    }

    /// Returns true if `dial` is exclusive, and must wait for another exclusive connection to the same address.
    fn is_blocked(&self, dial: &QueuedDial) -> bool {
        is_exclusive(dial.purpose)
            && self
                .in_flight
                .values()
                .any(|active| active.to == dial.to && active.is_exclusive)
    }

    /// Returns true if the concurrency limits of a category allow another connection.
    fn has_slot(&self, category: DialCategory) -> bool {
        let non_member_dials = self
            .in_flight
            .values()
            .filter(|flight| flight.category != DialCategory::Member)
            .count();
        match category {
            DialCategory::Member => true,
            DialCategory::Seed | DialCategory::Operator => non_member_dials < MAX_NON_MEMBER_DIALS,
            DialCategory::Untrusted => {
                non_member_dials < MAX_NON_MEMBER_DIALS
                    && self.count(DialCategory::Untrusted) < MAX_UNTRUSTED_DIALS
            }
        }
    }

    fn count(&self, category: DialCategory) -> usize {
        self.in_flight
            .values()
            .filter(|flight| flight.category == category)
            .count()
    }

    fn bytes(&self) -> usize {
        self.in_flight.values().map(|flight| flight.bytes).sum()
    }

    /// Records how many bytes an in-flight connection holds for its frame.
    pub(crate) fn set_frame_bytes(&mut self, exchange: ExchangeId, bytes: usize) {
        if let Some(flight) = self.in_flight.get_mut(&exchange) {
            flight.bytes = bytes;
        }
    }

    /// Releases the slot of a finished connection.
    pub(crate) fn end(&mut self, exchange: ExchangeId) {
        self.in_flight.remove(&exchange);
    }

    /// Returns the next dial that was dropped from the queue.
    pub(crate) fn poll_dropped(&mut self) -> Option<ExchangeId> {
        self.dropped.pop_front()
    }

    /// Returns true if a dropped dial is waiting to be polled.
    pub(crate) fn has_dropped(&self) -> bool {
        !self.dropped.is_empty()
    }

    /// Applies the rate limit on outbound connections that untrusted peers can trigger. Returns true if one more is
    /// allowed now, and counts it.
    pub(crate) fn try_take_untrusted_token(&mut self, now: Instant) -> bool {
        self.untrusted_limiter.try_take(now)
    }

    /// Returns the current dial statistics.
    pub(crate) fn stats(&self) -> DialStats {
        let given_up = self.dropped_total + self.untrusted_limiter.refused;
        DialStats {
            in_flight: self.in_flight.len(),
            waiting: self.count_waiting(),
            given_up,
        }
    }
}

/// A token bucket that rate-limits dials triggered by untrusted peers.
#[derive(Debug, Default)]
struct DialRateLimiter {
    /// Number of tokens taken and not yet refilled.
    granted: u32,
    /// Time from which the next refill is measured.
    since: Option<Instant>,
    refused: u64,
}

impl DialRateLimiter {
    /// Takes a token and returns true if there is one. Otherwise counts a refusal.
    fn try_take(&mut self, now: Instant) -> bool {
        self.refill(now);

        if self.granted >= UNTRUSTED_BURST {
            self.refused += 1;
            return false;
        }
        self.granted += 1;
        true
    }

    /// Puts back one token for each whole interval that has passed.
    fn refill(&mut self, now: Instant) {
        let since = self.since.unwrap_or(now);
        let elapsed = now.saturating_duration_since(since);
        let intervals = elapsed.as_millis() / UNTRUSTED_REFILL_INTERVAL.as_millis();
        let tokens = u32::try_from(intervals).unwrap_or(u32::MAX);
        self.granted = self.granted.saturating_sub(tokens);

        // The started interval counts towards the next token, unless the bucket is full.
        self.since = if self.granted == 0 {
            Some(now)
        } else {
            Some(since + UNTRUSTED_REFILL_INTERVAL * tokens)
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gossip::{
        fixture::{peer, start},
        output::JoinId,
    };

    fn queued_dial(number: u64, port: u16, purpose: DialPurpose) -> QueuedDial {
        QueuedDial {
            exchange: ExchangeId(number),
            to: ([10, 0, 0, 1], port).into(),
            purpose,
        }
    }

    #[test]
    fn dial_flood_is_limited_and_leaves_slots_for_members() {
        const PING: u64 = 10_001;
        const MEMBER_PORT: u16 = 1;
        const SEED_DIAL: u64 = 10_002;
        const SEED_PORT: u16 = 20_000;
        let mut dials = DialQueue::default();

        // An operator joins 10,000 addresses, and no dial ends.
        for number in 0..10_000_u16 {
            dials.push(queued_dial(
                number.into(),
                number,
                DialPurpose::OperatorJoin(JoinId(0)),
            ));
            while dials.next().is_some() {}
        }

        let given_up = 10_000 - (MAX_NON_MEMBER_DIALS + MAX_WAITING) as u64;
        assert_eq!(
            dials.stats(),
            DialStats {
                in_flight: MAX_NON_MEMBER_DIALS,
                waiting: MAX_WAITING,
                given_up
            }
        );

        // Dials 0 to 55 took the `MAX_NON_MEMBER_DIALS` slots.
        let first_to_wait = ExchangeId(56);
        assert_eq!(
            dials.poll_dropped(),
            Some(first_to_wait),
            "the oldest queued dial is dropped"
        );

        // A ping to a member still starts at once.
        dials.push(queued_dial(PING, MEMBER_PORT, DialPurpose::Ping(peer(2))));
        assert_eq!(dials.next().unwrap().exchange, ExchangeId(PING));
        assert!(dials.next().is_none());

        // When a slot becomes free, a dial to a seed overtakes the flood.
        dials.end(ExchangeId(0));
        dials.push(queued_dial(SEED_DIAL, SEED_PORT, DialPurpose::JoinRound));
        assert_eq!(
            dials.next().unwrap().exchange,
            ExchangeId(SEED_DIAL),
            "the category with the fewest dials in flight goes first"
        );
    }

    #[test]
    fn only_one_state_transfer_per_address_runs_at_a_time() {
        const PORT: u16 = 7;
        const EXCHANGE: u64 = 1;
        const SYNC: u64 = 2;
        const CHECK: u64 = 3;
        let mut dials = DialQueue::default();
        dials.push(queued_dial(EXCHANGE, PORT, DialPurpose::Exchange));
        dials.push(queued_dial(SYNC, PORT, DialPurpose::SyncDigest));
        dials.push(queued_dial(CHECK, PORT, DialPurpose::Check(peer(2))));

        // The sync waits for the exchange with the same address. The check transfers no state, so it does not wait.
        assert_eq!(dials.next().unwrap().exchange, ExchangeId(EXCHANGE));
        assert_eq!(dials.next().unwrap().exchange, ExchangeId(CHECK));
        assert!(dials.next().is_none());

        dials.end(ExchangeId(EXCHANGE));
        assert_eq!(dials.next().unwrap().exchange, ExchangeId(SYNC));
    }

    #[test]
    fn untrusted_dials_have_a_limit_of_their_own() {
        let mut dials = DialQueue::default();
        let trusted = queued_dial(1, 7946, DialPurpose::SyncDigest);
        dials.push(trusted);
        assert!(dials.next().is_some());

        // Duplicate checks are untrusted dials. Ten are queued, each for another address.
        for port in 10..20_u16 {
            dials.push(queued_dial(port.into(), port, DialPurpose::DuplicateCheck));
        }

        let started = std::iter::from_fn(|| dials.next()).count();
        assert_eq!(started, MAX_UNTRUSTED_DIALS);
    }

    #[test]
    fn in_flight_byte_limit_delays_further_dials() {
        let mut dials = DialQueue::default();
        for number in 1..5 {
            dials.push(queued_dial(number.into(), number, DialPurpose::Exchange));
        }

        // The first dial's frame stays below the limit, so a second dial starts.
        assert!(dials.next().is_some());
        dials.set_frame_bytes(ExchangeId(1), MAX_BYTES - 1);
        assert!(dials.next().is_some());

        // Together, the two frames exceed the limit, so the third dial waits until they end.
        dials.set_frame_bytes(ExchangeId(2), MAX_BYTES - 1);
        assert!(dials.next().is_none());

        dials.end(ExchangeId(1));
        dials.end(ExchangeId(2));
        assert!(dials.next().is_some());
    }

    #[test]
    fn untrusted_dials_get_burst_then_four_per_second() {
        let mut limiter = DialRateLimiter::default();
        let begin = start();

        let mut at_once = 0;
        for _ in 0..1_000 {
            if limiter.try_take(begin) {
                at_once += 1;
            }
        }
        assert_eq!(at_once, UNTRUSTED_BURST as usize);

        let mut in_ten_seconds = 0;
        for millis in 1..=10_000 {
            if limiter.try_take(begin + Duration::from_millis(millis)) {
                in_ten_seconds += 1;
            }
        }
        assert_eq!(in_ten_seconds, 40);
    }
}
