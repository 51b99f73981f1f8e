//! The queue of outbound connections: concurrency limits, priorities, and which requests to drop on overflow. Dials
//! caused by untrusted peers, operators or seed lists cannot starve connections to members.

use std::{
    collections::{BTreeMap, VecDeque},
    net::SocketAddr,
    time::{Duration, Instant},
};

use super::{action::Purpose, output::ExchangeId};

/// Connect timeout, enough for three intercontinental round trips and one lost packet.
pub(super) const CONNECT_WITHIN: Duration = Duration::from_millis(1_500);
/// Maximum number of concurrent outbound connections. With an intercontinental round trip of 0.3 s, this allows 200
/// dials a second if hosts respond, and 40 if none does.
const MAX_IN_FLIGHT: usize = 64;
/// Maximum number of concurrent dials for seeds, operators and untrusted peers together. The remaining slots are
/// reserved for members.
const FOR_OTHERS: usize = MAX_IN_FLIGHT - 8;
/// Maximum number of concurrent dials to addresses supplied by untrusted peers.
const FOR_STRANGERS: usize = 4;
/// Maximum number of queued dials: four times the concurrency limit, or six seconds of work if no host responds.
const MAX_WAITING: usize = 256;
/// Limit on the bytes of in-flight frames, including copies kept for retries. One frame may overshoot it. The state of
/// a 10,000-node cluster is below 10 MB.
const MAX_BYTES: usize = 12 << 20;
/// Burst size of the rate limit on dials that untrusted peers trigger, enough for a mass join. The sustained rate is
/// four a second.
const FAVOURS: u32 = 16;
const FAVOUR_EVERY: Duration = Duration::from_millis(250);

/// Queued and in-flight outbound connections.
#[derive(Debug, Default)]
pub(super) struct Dials {
    /// Queued dials, in one queue per category.
    waiting: [VecDeque<Waiting>; Errand::ALL.len()],
    in_flight: BTreeMap<ExchangeId, InFlight>,
    /// Dials dropped from the queue, which the caller must complete with an error.
    dropped: VecDeque<ExchangeId>,
    favours: Favours,
    /// Number of dials dropped from the queue since startup.
    given_up: u64,
}

/// Statistics about this node's outbound gossip connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DialUse {
    /// Number of connections in flight.
    pub in_flight: usize,
    /// Number of queued dials.
    pub waiting: usize,
    /// Number of dials dropped since startup, because of queue overflow, rate limiting or leaving.
    pub given_up: u64,
}

impl DialUse {
    /// Maximum number of connections in flight.
    pub const MAX_IN_FLIGHT: usize = MAX_IN_FLIGHT;
    /// Maximum number of queued dials.
    pub const MAX_WAITING: usize = MAX_WAITING;
}

/// A queued dial.
#[derive(Debug)]
pub(super) struct Waiting {
    pub(super) exchange: ExchangeId,
    pub(super) to: SocketAddr,
    pub(super) purpose: Purpose,
}

#[derive(Debug, Clone, Copy)]
struct InFlight {
    to: SocketAddr,
    brings_state: bool,
    errand: Errand,
    bytes: usize,
}

/// The category of a dial, by who caused it. It determines priority and concurrency limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Errand {
    Member,
    Seed,
    Operator,
    Stranger,
}

impl Errand {
    const ALL: [Self; 4] = [Self::Member, Self::Seed, Self::Operator, Self::Stranger];

    fn of(purpose: Purpose) -> Self {
        match purpose {
            Purpose::Round => Self::Seed,
            Purpose::Asked(_) => Self::Operator,
            Purpose::Duplicate => Self::Stranger,
            Purpose::Exchange
            | Purpose::Compare
            | Purpose::Trade
            | Purpose::Founding
            | Purpose::Keys(..)
            | Purpose::Ping(_)
            | Purpose::Check(_) => Self::Member,
        }
    }
}

/// Returns true if the connection is of a kind, mainly state transfers, that is limited to one per address at a time.
/// Probes and bootstrap messages are exempt: they are small, go only to members, and are not redundant.
fn brings_state(purpose: Purpose) -> bool {
    match purpose {
        Purpose::Round
        | Purpose::Asked(_)
        | Purpose::Exchange
        | Purpose::Compare
        | Purpose::Trade
        | Purpose::Duplicate => true,
        Purpose::Ping(_) | Purpose::Check(_) | Purpose::Founding | Purpose::Keys(..) => false,
    }
}

impl Dials {
    /// Queues a dial. If the queue is full, drops the oldest dial of the category with the most queued.
    pub(super) fn push(&mut self, waiting: Waiting) {
        if self.count_waiting() >= MAX_WAITING {
            let oldest =
                self.waiting.iter_mut().max_by_key(|queue| queue.len()).and_then(VecDeque::pop_front);
            self.give_up(oldest);
        }
        self.waiting[Errand::of(waiting.purpose) as usize].push_back(waiting);
    }

    /// Queues a dial at the front of its category, because it continues an exchange already in progress.
    pub(super) fn push_first(&mut self, waiting: Waiting) {
        self.waiting[Errand::of(waiting.purpose) as usize].push_front(waiting);
    }

    fn count_waiting(&self) -> usize {
        self.waiting.iter().map(VecDeque::len).sum()
    }

    fn give_up(&mut self, waiting: Option<Waiting>) {
        self.given_up += u64::from(waiting.is_some());
        self.dropped.extend(waiting.map(|waiting| waiting.exchange));
    }

    /// Drops all queued dials.
    pub(super) fn drop_all(&mut self) {
        while let Some(waiting) = self.waiting.iter_mut().find_map(VecDeque::pop_front) {
            self.give_up(Some(waiting));
        }
    }

    /// Returns the next dial that the limits allow. Dials to members come first, then the category with the fewest in
    /// flight.
    pub(super) fn next(&mut self) -> Option<Waiting> {
        if self.in_flight.len() >= MAX_IN_FLIGHT || self.count_waiting() == 0 || self.bytes() >= MAX_BYTES {
            return None;
        }
        let mut errands = Errand::ALL.map(|errand| (errand != Errand::Member, self.count(errand), errand));
        errands.sort_unstable();
        let next = errands.into_iter().find_map(|(.., errand)| {
            let may = self.may(errand);
            let queue = &mut self.waiting[errand as usize];
            let at = queue.iter().position(|it| {
                let is_busy = |flight: &InFlight| flight.to == it.to && flight.brings_state;
                may && !(brings_state(it.purpose) && self.in_flight.values().any(is_busy))
            })?;
            queue.remove(at)
        })?;
        let (brings_state, errand) = (brings_state(next.purpose), Errand::of(next.purpose));
        self.in_flight.insert(next.exchange, InFlight { to: next.to, brings_state, errand, bytes: 0 });
        Some(next)
    }

    fn may(&self, errand: Errand) -> bool {
        let of_others = self.in_flight.values().filter(|flight| flight.errand != Errand::Member).count();
        match errand {
            Errand::Member => true,
            Errand::Seed | Errand::Operator => of_others < FOR_OTHERS,
            Errand::Stranger => of_others < FOR_OTHERS && self.count(Errand::Stranger) < FOR_STRANGERS,
        }
    }

    fn count(&self, errand: Errand) -> usize {
        self.in_flight.values().filter(|flight| flight.errand == errand).count()
    }

    fn bytes(&self) -> usize {
        self.in_flight.values().map(|flight| flight.bytes).sum()
    }

    /// Records how many bytes an in-flight connection holds for its frame.
    pub(super) fn note_frame(&mut self, exchange: ExchangeId, bytes: usize) {
        if let Some(flight) = self.in_flight.get_mut(&exchange) {
            flight.bytes = bytes;
        }
    }

    /// Releases the slot of a finished connection.
    pub(super) fn end(&mut self, exchange: ExchangeId) {
        self.in_flight.remove(&exchange);
    }

    /// Returns the next dial that was dropped from the queue.
    pub(super) fn poll_dropped(&mut self) -> Option<ExchangeId> {
        self.dropped.pop_front()
    }

    /// Returns true if a dropped dial is waiting to be polled.
    pub(super) fn has_dropped(&self) -> bool {
        !self.dropped.is_empty()
    }

    /// Takes a token for a dial that an untrusted peer triggered. Returns false if the rate limit is exceeded.
    pub(super) fn try_favour(&mut self, now: Instant) -> bool {
        self.favours.try_take(now)
    }

    /// Returns the current dial statistics.
    pub(super) fn use_now(&self) -> DialUse {
        let given_up = self.given_up + self.favours.refused;
        DialUse { in_flight: self.in_flight.len(), waiting: self.count_waiting(), given_up }
    }
}

/// A token bucket that rate-limits dials triggered by untrusted peers.
#[derive(Debug, Default)]
struct Favours {
    /// Number of tokens taken and not yet refilled.
    granted: u32,
    /// Time from which the next refill is measured.
    since: Option<Instant>,
    refused: u64,
}

impl Favours {
    fn try_take(&mut self, now: Instant) -> bool {
        let since = self.since.unwrap_or(now);
        let passed = now.saturating_duration_since(since);
        let back = u32::try_from(passed.as_millis() / FAVOUR_EVERY.as_millis()).unwrap_or(u32::MAX);
        self.granted = self.granted.saturating_sub(back);
        self.since = Some(if self.granted == 0 { now } else { since + FAVOUR_EVERY * back });
        let may = self.granted < FAVOURS;
        self.granted += u32::from(may);
        self.refused += u64::from(!may);
        may
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gossip::{
        fixture::{peer, start},
        output::JoinId,
    };

    fn waiting(number: u64, port: u16, purpose: Purpose) -> Waiting {
        Waiting { exchange: ExchangeId(number), to: ([10, 0, 0, 1], port).into(), purpose }
    }

    #[test]
    fn however_many_are_asked_for_few_are_under_way_and_members_find_a_place() {
        let mut dials = Dials::default();
        for number in 0..10_000_u16 {
            dials.push(waiting(number.into(), number, Purpose::Asked(JoinId(0))));
            while dials.next().is_some() {}
        }
        let (in_flight, waiting_now) = (FOR_OTHERS, MAX_WAITING);
        let given_up = 10_000 - (in_flight + waiting_now) as u64;
        assert_eq!(dials.use_now(), DialUse { in_flight, waiting: waiting_now, given_up });
        assert_eq!(dials.poll_dropped(), Some(ExchangeId(56)), "the oldest that waited");
        dials.push(waiting(10_001, 1, Purpose::Ping(peer(2))));
        assert_eq!(dials.next().unwrap().exchange, ExchangeId(10_001));
        assert!(dials.next().is_none());
        dials.end(ExchangeId(0));
        dials.push(waiting(10_002, 20_000, Purpose::Round));
        assert_eq!(dials.next().unwrap().exchange, ExchangeId(10_002), "seeds have none under way");
    }

    #[test]
    fn no_address_is_sent_two_states_at_once_and_strangers_have_few_dials() {
        let mut dials = Dials::default();
        dials.push(waiting(1, 7, Purpose::Exchange));
        dials.push(waiting(2, 7, Purpose::Compare));
        dials.push(waiting(3, 7, Purpose::Check(peer(2))));
        assert_eq!([1, 3].map(ExchangeId), [dials.next(), dials.next()].map(|next| next.unwrap().exchange));
        assert!(dials.next().is_none());
        dials.end(ExchangeId(1));
        assert_eq!(dials.next().unwrap().exchange, ExchangeId(2));
        (10..20).for_each(|number| dials.push(waiting(number.into(), number, Purpose::Duplicate)));
        assert_eq!(std::iter::from_fn(|| dials.next()).count(), FOR_STRANGERS);
    }

    #[test]
    fn while_long_frames_are_under_way_others_wait() {
        let mut dials = Dials::default();
        for number in 1..5 {
            dials.push(waiting(number.into(), number, Purpose::Exchange));
        }
        for number in 1..=2 {
            assert!(dials.next().is_some());
            dials.note_frame(ExchangeId(number), MAX_BYTES - 1);
        }
        assert!(dials.next().is_none());
        dials.end(ExchangeId(1));
        dials.end(ExchangeId(2));
        assert!(dials.next().is_some());
    }

    #[test]
    fn strangers_are_granted_a_few_dials_and_then_four_a_second() {
        let (mut favours, begin) = (Favours::default(), start());
        let granted = (0..1_000).filter(|_| favours.try_take(begin)).count();
        let more = (1..=10_000).filter(|ms| favours.try_take(begin + Duration::from_millis(*ms))).count();
        assert_eq!((granted, more), (FAVOURS as usize, 40));
    }
}
