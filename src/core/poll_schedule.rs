//! Decides when an agent polls a seed provider.
//!
//! The schedule keeps one promise: if a provider's current result leads to a live agent of the deployment, the two meet
//! within 60 seconds. Where all agents share an API quota, three of them keep it for the rest; see `duty`.

mod duty;

use std::time::{Duration, Instant};

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

pub(crate) use self::duty::polls_for_others;
use self::duty::{Duty, PollGroup};
pub use self::duty::{PollView, announcement};

/// Range of the longest interval of an agent that has nobody to poll for it. The upper end leaves five seconds of the
/// promise for connecting. At the mean, 1,000 such agents make 19 calls per second, and EC2 allows 20.
const SEARCH_INTERVAL: (Duration, Duration) = (Duration::from_secs(50), Duration::from_secs(55));
/// Range of the interval of an agent that polls for its group. It leaves time for a second poll, which confirms a new
/// node at an address that a member had a moment ago.
const DUTY_INTERVAL: (Duration, Duration) = (Duration::from_secs(20), Duration::from_secs(30));
/// Range of the delay before an agent polls in place of another. It limits the calls while the duty passes from agent
/// to agent during an outage, and skips them while a new agent learns the member list.
const TAKEOVER_DELAY: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(10));
/// Range of the delay before an agent that has just lost all contact polls. A fleet may lose it at the same moment.
const ISOLATION_DELAY: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(5));
/// Longest interval for a provider without a shared quota.
const MAX_UNRATIONED_INTERVAL: Duration = Duration::from_secs(45);
/// Lower bound applied to a result's TTL, so that a TTL of 0 does not cause a busy loop.
const MIN_TTL: Duration = Duration::from_secs(5);
/// Number of agents on standby that may each retry a failing provider once per [`SEARCH_INTERVAL`]. A larger group
/// retries less often, which keeps it at two calls per second.
const RETRYING_AGENTS: u32 = 100;
/// Time per member of the group over which the agents spread their first poll after joining.
const FIRST_POLL_SPREAD: Duration = Duration::from_millis(100);
/// Range of the first intervals of a server that waits for a platform to list it. Until then it cannot announce its
/// instance, without which nobody can confirm its termination.
const UNLISTED_INTERVAL: (Duration, Duration) =
    (Duration::from_millis(1_750), Duration::from_millis(2_250));
/// Its later intervals are the time since its first poll, divided by this.
const UNLISTED_BACKOFF_DIVISOR: u32 = 4;
/// Time after which it stops hurrying, because it may never be listed. It has made about 20 calls by then.
const UNLISTED_TIMEOUT: Duration = Duration::from_mins(5);

/// Time for which an agent on standby leaves an unlisted member to those that poll for it.
const AWAIT_VOUCHER: Duration = Duration::from_secs(10);

/// The intervals at which a provider wants to be polled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PollIntervals {
    /// The minimum time between the end of one poll and the start of the next, once the provider lists this host.
    pub floor: Duration,
    /// The usual interval. With a shared quota, it applies to all agents on standby together.
    pub settled: Duration,
    /// True if all agents share one API quota.
    pub is_rationed: bool,
}

/// How a poll ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PollOutcome {
    /// The provider returned a result, which may have a TTL.
    Listed {
        valid_for: Option<Duration>,
    },
    Failed,
    /// The provider's API rejected the call because of its rate limit.
    Throttled,
}

/// A finished poll.
#[derive(Debug, Clone, Copy)]
pub struct Poll {
    pub intervals: PollIntervals,
    pub outcome: PollOutcome,
    /// True if the provider lists instances, but this host is not known to be among them.
    pub is_unlisted: bool,
    pub began: Instant,
    pub ended: Instant,
}

/// The polling schedule of one provider on one agent.
///
/// The first poll is due at once. After each poll, call [`Self::handle_poll`] and then [`Self::handle_view`]. Call the
/// latter again whenever the members or the quorum change, and poll when the time of [`Self::next_poll`] has come.
#[derive(Debug)]
pub struct PollSchedule {
    group: PollGroup,
    rng: StdRng,
    duty: Duty,
    is_voter: bool,
    last: Option<Poll>,
    /// `None` between a poll and the next view.
    next: Option<Instant>,
    /// Number of consecutive polls that have failed or have not ended the search for peers.
    attempts: u32,
    /// True once a poll has succeeded after the search for peers. An earlier result may not list this host yet, and so
    /// lack its zone and instance.
    has_settled_result: bool,
    /// Number of seeds and voters that were down in the last view.
    losses: usize,
    first_poll_at: Option<Instant>,
    /// The time of an additional poll, which looks for this host's own instance or for a new member's.
    extra: Option<Instant>,
    /// The arrival of the unlisted member for which `extra` was planned.
    awaited_arrival: Option<Instant>,
}

impl PollSchedule {
    /// Creates the schedule for the provider with this `spec`. `seed` seeds the jitter.
    pub fn new(spec: &str, seed: u64) -> Self {
        Self {
            group: PollGroup::of(spec),
            rng: StdRng::seed_from_u64(seed),
            duty: Duty::Searching,
            is_voter: false,
            last: None,
            next: None,
            attempts: 0,
            has_settled_result: false,
            losses: 0,
            first_poll_at: None,
            extra: None,
            awaited_arrival: None,
        }
    }

    /// Returns when to poll next, or `None` if a poll or a view is needed first.
    pub fn next_poll(&self) -> Option<Instant> {
        let next = self.next?;
        Some(self.extra.map_or(next, |extra| extra.min(next)))
    }

    /// Returns true if this agent has its peers, and a poll has succeeded since it first found them.
    pub fn is_settled(&self) -> bool {
        self.has_settled_result && self.duty != Duty::Searching
    }

    /// Records a finished poll.
    ///
    /// `attempts`, which determines the backoff, starts again at one if the poll succeeded after a failure, or
    /// succeeded after the search for peers has ended. Otherwise it grows by one.
    pub fn handle_poll(&mut self, poll: Poll) {
        let has_recovered =
            poll.has_succeeded() && self.last.is_some_and(|last| !last.has_succeeded());
        let is_settled = poll.has_succeeded() && self.duty != Duty::Searching;
        if has_recovered || is_settled {
            self.attempts = 0;
        }

        // An additional poll must not slow down the search for peers.
        let is_extra = self.extra.take().is_some() && self.next.is_some_and(|at| poll.began < at);
        if !is_extra {
            self.attempts = self.attempts.saturating_add(1);
        }

        self.first_poll_at.get_or_insert(poll.began);
        self.has_settled_result |= is_settled;
        self.last = Some(poll);
        self.next = None;
    }

    /// Adapts the schedule to the state of the cluster.
    ///
    /// The first view after a poll plans the next one. Later views move that poll if this agent's duty has changed.
    /// They also bring it forward if more seeds or voters are down than before, because their replacements may be
    /// listed, unless this agent is on standby or its last poll failed.
    pub fn handle_view(&mut self, view: &PollView<'_>, now: Instant) {
        let Some(last) = self.last else { return };

        // Agents poll for each other only if they share an API quota.
        let shared_group = last.intervals.is_rationed.then_some(self.group);
        let duty = view.duty(shared_group, !last.has_succeeded(), now);
        let previous_duty = std::mem::replace(&mut self.duty, duty);

        self.is_voter = view.is_voter;

        let losses = view.losses();
        let has_new_loss = losses > self.losses;
        self.losses = losses;

        let arrival = view.last_unlisted_arrival();
        if self.extra.is_none() || arrival != self.awaited_arrival {
            let own = self.extra_poll(&last, view);
            let other = arrival.and_then(|at| self.poll_for_newcomer(at, &last, view));
            self.extra = own.into_iter().chain(other).min();
            self.awaited_arrival = arrival;
        }

        let Some(planned) = self.next else {
            self.next = Some(self.regular_poll(&last));
            return;
        };

        // A change of duty moves the planned poll. Only going on standby may delay it.
        let next = match (previous_duty, duty) {
            (Duty::Polling | Duty::Standby { .. }, Duty::Searching) => {
                self.attempts = 0;
                planned.min(now + self.random(ISOLATION_DELAY))
            }
            (Duty::Standby { .. }, Duty::Polling) => planned.min(now + self.random(TAKEOVER_DELAY)),
            (Duty::Searching | Duty::Polling, Duty::Standby { .. }) => self.regular_poll(&last),
            (Duty::Searching, Duty::Polling) => planned.min(self.regular_poll(&last)),
            (Duty::Searching, Duty::Searching)
            | (Duty::Polling, Duty::Polling)
            | (Duty::Standby { .. }, Duty::Standby { .. }) => planned,
        };
        self.next = Some(next.max(last.next_allowed()));

        if has_new_loss {
            self.poll_early(now);
        }
    }

    /// Handles the news that the instance which the last poll listed at this host's address has ended. The platform has
    /// yet to list this host, then. Call [`Self::handle_view`] afterwards.
    pub fn handle_outdated_instance(&mut self) {
        if let Some(last) = &mut self.last {
            last.is_unlisted = true;
        }
    }

    /// Handles gossip's request, made at `asked_at`, for a result that is newer than that.
    pub fn handle_request(&mut self, asked_at: Instant) {
        if self.last.is_some_and(|last| last.began <= asked_at) {
            self.poll_early(asked_at);
        }
    }

    /// Brings the next poll forward to `at`, as far as the provider allows. An agent on standby leaves that to the
    /// others unless it is a voter, and a failing provider keeps its backoff.
    fn poll_early(&mut self, at: Instant) {
        let Some(last) = self.last else { return };
        let Some(planned) = self.next else { return };

        let is_on_standby = matches!(self.duty, Duty::Standby { .. }) && !self.is_voter;
        if last.has_succeeded() && !is_on_standby {
            self.next = Some(planned.min(at).max(last.next_allowed()));
        }
    }

    /// Returns when to look for this host's instance again, if it is a new server that the platform does not list yet.
    fn extra_poll(&mut self, last: &Poll, view: &PollView<'_>) -> Option<Instant> {
        let may_appear = last.is_unlisted && last.outcome != PollOutcome::Failed;
        if !may_appear || !view.may_vote() {
            return None;
        }
        self.retry_unlisted(self.first_poll_at?, last, view)
    }

    /// Returns when to look for a member that has `arrived` without being listed. It cannot act until then.
    fn poll_for_newcomer(
        &mut self,
        arrived: Instant,
        last: &Poll,
        view: &PollView<'_>,
    ) -> Option<Instant> {
        if !last.has_succeeded() {
            return None;
        }

        match self.duty {
            Duty::Standby { group_size } => {
                let overdue_at = arrived + AWAIT_VOUCHER;
                let spread = self.random((Duration::ZERO, FIRST_POLL_SPREAD * group_size));
                (last.began < overdue_at).then_some(overdue_at + spread)
            }
            Duty::Polling if last.began < arrived => {
                Some(arrived.max(last.ended + UNLISTED_INTERVAL.0))
            }
            Duty::Polling | Duty::Searching => self
                .retry_unlisted(arrived, last, view)
                .map(|at| at.max(arrived)),
        }
    }

    /// Returns when to look again for a host that has been unlisted `since` that time.
    fn retry_unlisted(
        &mut self,
        since: Instant,
        last: &Poll,
        view: &PollView<'_>,
    ) -> Option<Instant> {
        let waited = last.ended.saturating_duration_since(since);
        if waited >= UNLISTED_TIMEOUT {
            return None;
        }

        // Even if no member of a large fleet is listed, together they make only ten such calls per second.
        let members = u32::try_from(view.membership.active().count()).ok()?;
        let interval = self
            .random(UNLISTED_INTERVAL)
            .max(waited / UNLISTED_BACKOFF_DIVISOR)
            .max(FIRST_POLL_SPREAD * members);
        Some(last.ended + interval)
    }

    /// Returns the time of the poll after `last` if nothing else happens. The interval counts from its start, so that a
    /// call that times out does not extend it, but the provider's minimum pause after its end is always kept.
    fn regular_poll(&mut self, last: &Poll) -> Instant {
        let longest = self.longest_interval(last);

        // An agent that searches for peers, or whose poll has failed, starts with a short interval that doubles with
        // each attempt. An agent on standby does not hurry after a failure, because others poll for it.
        let is_backing_off = match last.outcome {
            PollOutcome::Listed { .. } => self.duty == Duty::Searching,
            PollOutcome::Failed => !matches!(self.duty, Duty::Standby { .. }),
            // Other clients share the API, so go to the longest interval at once.
            PollOutcome::Throttled => false,
        };
        let doublings = self.attempts.saturating_sub(1).min(16);
        let ceiling = last
            .intervals
            .floor
            .max(Duration::from_millis(250))
            .saturating_mul(1 << doublings);

        let interval = if is_backing_off && ceiling < longest {
            self.random((ceiling / 2, ceiling))
        } else {
            longest
        };
        last.next_allowed().max(last.began + interval)
    }

    /// Returns the regular interval between polls, which is also the limit of any backoff.
    ///
    /// Without a shared quota, it is the provider's usual interval with jitter, at most `MAX_UNRATIONED_INTERVAL`. A
    /// result's TTL, taken as at least `MIN_TTL`, can shorten it. After a failed or throttled poll, `DUTY_INTERVAL`
    /// applies instead. With a shared quota, it depends on this agent's duty.
    fn longest_interval(&mut self, last: &Poll) -> Duration {
        let PollIntervals {
            settled,
            is_rationed,
            ..
        } = last.intervals;

        if !is_rationed {
            let interval = self
                .random((settled / 2, settled * 3 / 2))
                .min(MAX_UNRATIONED_INTERVAL);
            return match last.outcome {
                PollOutcome::Listed {
                    valid_for: Some(ttl),
                } => interval.min(ttl.max(MIN_TTL)),
                PollOutcome::Listed { valid_for: None } => interval,
                PollOutcome::Failed | PollOutcome::Throttled => self.random(DUTY_INTERVAL),
            };
        }

        match self.duty {
            Duty::Searching => self.random(SEARCH_INTERVAL),
            Duty::Polling => self.random(DUTY_INTERVAL),
            Duty::Standby { group_size } => self.standby_interval(last, group_size),
        }
    }

    /// Returns the interval of an agent for which others in its group of `group_size` poll.
    fn standby_interval(&mut self, last: &Poll, group_size: u32) -> Duration {
        let PollIntervals { floor, settled, .. } = last.intervals;

        if !last.has_succeeded() {
            // The interval grows with the group once that has more than `RETRYING_AGENTS` members.
            return self.random(SEARCH_INTERVAL) * group_size.max(RETRYING_AGENTS)
                / RETRYING_AGENTS;
        }

        if !self.has_settled_result {
            // The last result may not list this host yet, so poll again soon.
            return self.random((floor, floor + FIRST_POLL_SPREAD * group_size));
        }

        // Each of N members polls once per N intervals, so together they poll about once per interval.
        let mean = settled.saturating_mul(group_size);
        self.random((mean / 2, mean * 3 / 2))
    }

    fn random(&mut self, (shortest, longest): (Duration, Duration)) -> Duration {
        self.rng.random_range(shortest..=longest)
    }
}

impl Poll {
    fn has_succeeded(&self) -> bool {
        matches!(self.outcome, PollOutcome::Listed { .. })
    }

    fn next_allowed(&self) -> Instant {
        self.ended + self.intervals.floor
    }
}

#[cfg(test)]
mod tests;
