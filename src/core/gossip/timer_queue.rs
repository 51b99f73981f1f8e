//! The timer queue shared by the SWIM engine and the other gossip components, the RNG, and detection of process pauses.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    time::{Duration, Instant},
};

use rand::{RngExt as _, rngs::StdRng};

use super::{
    identity::peer::Peer,
    starvation::{CpuState, Starvation},
    swim::timer::SwimTimer,
};
use crate::node::NodeId;

/// A timer event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum TimerEvent {
    /// One of the SWIM engine's timers.
    Swim(SwimTimer),
    /// Dials the next batch of addresses in the current join round.
    NextJoinBatch,
    /// Starts a new attempt to join the cluster, if this node has no other active members.
    JoinRound,
    /// Dials a few of the failed members and of the seeds that are not members, if any, and reaps departed members.
    Heal,
    /// Starts an anti-entropy sync with a random member, unless this schedule has been superseded.
    Sync(SyncScheduleId),
    /// Asks a member for missing metadata records.
    FetchRecords,
    /// Starts an exchange with a failed member that is reported to be reachable, if it is still failed.
    Exchange(SocketAddr),
    /// Checks whether the suspicion of this member has timed out.
    ReviewSuspicion(NodeId),
    /// Marks a member as failed because another node declared it failed, unless the member has refuted the claim by
    /// now.
    ApplyDeclaration {
        /// The member that was declared failed.
        accused: Peer,
        /// Incarnation at which the member was declared failed.
        incarnation: u16,
    },
    /// Times out the confirmation probe of a member that another node suspects.
    ConfirmTimeout(NodeId),
    /// Retries or ends a probe that runs alongside the regular one.
    ExtraProbe {
        /// Target of the probe.
        target: NodeId,
        /// Sequence number of the probe.
        number: u8,
    },
    /// Starts the next probes of a sweep.
    Sweep,
    /// Tests whether a member that misses probes can be reached at its advertised address.
    CheckAddress(NodeId),
    /// Relays the waiting records.
    Relay,
    /// Relays the record of a server that has joined, unless it has been replaced meanwhile.
    RelayFirstRecord(NodeId),
    /// Announces this node's record, if a change to it is waiting.
    Announce,
    /// Sends a nack to a peer whose indirect probe got no response from its target.
    Nack {
        /// The peer that requested the indirect probe.
        asker: Peer,
        /// Target of the probe.
        target: NodeId,
        /// Sequence number of the probe.
        number: u8,
    },
    /// Checks whether a member is still degraded (flapping).
    RefreshDegraded(NodeId),
    /// Checks whether the other process that uses this node's id is still running.
    DuplicateCheck,
    /// Fails the requests that were dropped from the dial queue.
    FailDroppedDials,
    /// Gossips this node's leave message again. Holds the round number.
    LeaveRound(u8),
}

/// Sequence number of an anti-entropy schedule. Starting a new schedule invalidates the timers of earlier ones.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct SyncScheduleId(pub(super) u32);

impl TimerEvent {
    /// Returns the factor by which a lack of CPU time lengthens this timer.
    fn slowdown(&self, cpu: CpuState) -> u32 {
        if matches!(
            self,
            Self::Swim(SwimTimer::Gossip { .. }) | Self::Sweep | Self::FetchRecords
        ) {
            cpu.interval_factor()
        } else if matches!(self, Self::ExtraProbe { .. } | Self::ConfirmTimeout(_)) {
            cpu.timeout_factor()
        } else {
            1
        }
    }

    /// Breaks ties between timers with exactly the same deadline, lowest first. Other timers run in the order of their
    /// deadlines, even when late. The SWIM engine requires that a probe's ack timeout runs before the next probe.
    fn priority(&self) -> u8 {
        match self {
            Self::Swim(SwimTimer::AckTimeout { .. }) => 0,
            Self::Swim(SwimTimer::NextProbe { .. }) => 1,
            Self::ReviewSuspicion(_) | Self::ApplyDeclaration { .. } => 2,
            Self::Swim(SwimTimer::Gossip { .. }) => 3,
            Self::NextJoinBatch
            | Self::JoinRound
            | Self::Heal
            | Self::Sync(_)
            | Self::FetchRecords
            | Self::Exchange(_)
            | Self::ConfirmTimeout(_)
            | Self::ExtraProbe { .. }
            | Self::Sweep
            | Self::CheckAddress(_)
            | Self::Relay
            | Self::RelayFirstRecord(_)
            | Self::Announce
            | Self::Nack { .. }
            | Self::RefreshDegraded(_)
            | Self::DuplicateCheck
            | Self::FailDroppedDials
            | Self::LeaveRound(_) => 4,
        }
    }
}

/// A delay, with optional random jitter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TimerDelay {
    /// Exactly this duration.
    Exactly(Duration),
    /// Between 0.5 and 1.5 times this duration, so that nodes do not stay synchronised.
    WideJitter(Duration),
    /// This duration plus or minus 10%, so that nodes slowly drift out of sync.
    NarrowJitter(Duration),
    /// Between zero and this duration, so that nodes reacting to the same event do not all act at once.
    UpTo(Duration),
}

/// Timer lateness above which the process counts as overloaded: four times the scheduling delay of a virtual machine.
const SLOW_THRESHOLD: Duration = Duration::from_millis(250);

/// The timer queue and the RNG.
#[derive(Debug)]
pub(super) struct GossipTimers {
    queue: TimerEventQueue,
    rng: StdRng,
    /// Number of process pauses detected since startup.
    stalls: u64,
    starvation: Starvation,
    /// Time of the most recent poll for due timers.
    last_poll: Instant,
}

/// Classification of how overdue the next timer is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Lateness {
    /// The timer is on time.
    OnTime,
    /// The timer is late enough to indicate that this node is overloaded.
    Slow,
    /// The process was paused for this long and may have missed acks.
    Paused(Duration),
}

impl GossipTimers {
    /// Creates an empty timer queue that draws jitter from `rng`.
    pub(super) fn new(rng: StdRng, now: Instant) -> Self {
        Self {
            queue: TimerEventQueue::default(),
            rng,
            stalls: 0,
            starvation: Starvation::new(now),
            last_poll: now,
        }
    }

    /// Returns the time of the most recent poll for due timers, for callers that are not passed the current time.
    pub(super) fn last_poll(&self) -> Instant {
        self.last_poll
    }

    /// Returns the RNG that the gossip components share.
    pub(super) fn rng(&mut self) -> &mut StdRng {
        &mut self.rng
    }

    /// Schedules `tick` for `at`.
    pub(super) fn schedule(&mut self, at: Instant, tick: TimerEvent) {
        self.queue.schedule(at, tick);
    }

    /// Schedules `tick` after `wait`.
    pub(super) fn schedule_after(&mut self, now: Instant, wait: TimerDelay, tick: TimerEvent) {
        let wait = self.apply_jitter(wait) * tick.slowdown(self.cpu_state(now));
        self.queue.schedule(now + wait, tick);
    }

    fn apply_jitter(&mut self, wait: TimerDelay) -> Duration {
        match wait {
            TimerDelay::Exactly(wait) => wait,
            TimerDelay::WideJitter(wait) => wait.mul_f64(self.rng.random_range(0.5..1.5)),
            TimerDelay::NarrowJitter(wait) => wait.mul_f64(self.rng.random_range(0.9..1.1)),
            TimerDelay::UpTo(max) => max.mul_f64(self.rng.random_range(0.0..1.0)),
        }
    }

    /// Returns the deadline of the next timer.
    pub(super) fn next(&self) -> Option<Instant> {
        self.queue.next()
    }

    /// Returns true if `tick` is scheduled at or before `at`.
    pub(super) fn is_due_by(&self, tick: &TimerEvent, at: Instant) -> bool {
        self.queue
            .ticks
            .iter()
            .take_while(|((due, ..), _)| *due <= at)
            .any(|(_, event)| event == tick)
    }

    /// Removes and returns the next timer that is due at `now`.
    pub(super) fn pop_due(&mut self, now: Instant) -> Option<TimerEvent> {
        self.last_poll = now;
        self.queue.pop_due(now)
    }

    /// Postpones all timers for which `selects` returns true to one common deadline, so that the process wakes up only
    /// once for them. That deadline is `from` plus a random part of `spread`, or the latest of their current deadlines
    /// if that is later.
    pub(super) fn postpone(
        &mut self,
        selects: impl Fn(&TimerEvent) -> bool,
        from: Instant,
        spread: Duration,
    ) {
        let timers = self.queue.take(selects);

        let mut deadline = from + self.apply_jitter(TimerDelay::UpTo(spread));
        for (due, _) in &timers {
            deadline = deadline.max(*due);
        }

        for (_, event) in timers {
            self.queue.schedule(deadline, event);
        }
    }

    /// Moves all timers for which `selects` returns true to `at`, if they are due later. Timers that are due earlier
    /// are left alone, because an overdue timer is how a process pause is detected.
    pub(super) fn bring_forward(&mut self, selects: impl Fn(&TimerEvent) -> bool, at: Instant) {
        for (due, event) in self.queue.take(selects) {
            self.queue.schedule(due.min(at), event);
        }
    }

    /// Cancels the SWIM engine's timers. A restarted engine schedules its own.
    pub(super) fn cancel_foca_timers(&mut self) {
        self.queue
            .ticks
            .retain(|_, tick| !matches!(tick, TimerEvent::Swim(_)));
    }

    /// Cancels all timers.
    pub(super) fn clear(&mut self) {
        self.queue.ticks.clear();
    }

    /// Classifies how overdue the next timer is. A delay above `stall` is recorded as a process pause.
    pub(super) fn check_lateness(&mut self, stall: Duration, now: Instant) -> Lateness {
        let late = self
            .next()
            .map_or(Duration::ZERO, |due| now.saturating_duration_since(due));

        if late > stall {
            self.stalls += 1;
            Lateness::Paused(late)
        } else if late > SLOW_THRESHOLD {
            Lateness::Slow
        } else {
            Lateness::OnTime
        }
    }

    /// Counts the lateness of the next timer towards starvation, in a cluster of this many `members`.
    pub(super) fn track_starvation(&mut self, members: usize, now: Instant) {
        if let Some(due) = self.next() {
            self.starvation
                .record_delay(now.saturating_duration_since(due), members, now);
        }
    }

    pub(super) fn cpu_state(&self, now: Instant) -> CpuState {
        self.starvation.state(now)
    }

    pub(super) fn starvation(&mut self) -> &mut Starvation {
        &mut self.starvation
    }

    /// Returns the number of scheduled timers.
    pub(super) fn stored_entries(&self) -> usize {
        self.queue.ticks.len()
    }

    /// Returns the number of process pauses detected since startup.
    pub(super) fn stalls(&self) -> u64 {
        self.stalls
    }
}

/// Timers ordered by deadline, then priority, then insertion order, so that runs are deterministic.
#[derive(Debug, Default)]
struct TimerEventQueue {
    ticks: BTreeMap<(Instant, u8, u64), TimerEvent>,
    sequence: u64,
}

impl TimerEventQueue {
    fn schedule(&mut self, at: Instant, tick: TimerEvent) {
        self.sequence += 1;
        self.ticks
            .insert((at, tick.priority(), self.sequence), tick);
    }

    fn next(&self) -> Option<Instant> {
        self.ticks.first_key_value().map(|((at, ..), _)| *at)
    }

    fn pop_due(&mut self, now: Instant) -> Option<TimerEvent> {
        let entry = self.ticks.first_entry()?;
        let (due, ..) = *entry.key();
        if due > now {
            return None;
        }
        Some(entry.remove())
    }

    /// Removes and returns the selected timers with their deadlines.
    fn take(&mut self, selects: impl Fn(&TimerEvent) -> bool) -> Vec<(Instant, TimerEvent)> {
        self.ticks
            .extract_if(.., |_, tick| selects(tick))
            .map(|((at, ..), tick)| (at, tick))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng as _;

    use super::*;

    #[expect(
        clippy::disallowed_methods,
        reason = "tests need an arbitrary start time"
    )]
    fn start() -> Instant {
        Instant::now()
    }

    #[test]
    fn timers_postponed_together_share_the_latest_of_their_deadlines() {
        let start = start();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut timers = GossipTimers::new(StdRng::seed_from_u64(1), start);
        let batch = TimerEvent::NextJoinBatch;
        let leave = TimerEvent::LeaveRound(1);
        timers.schedule(at(1), batch.clone());
        timers.schedule(at(2), leave.clone());
        timers.schedule(at(5), TimerEvent::Heal);
        let not_before = at(1);
        let no_jitter = Duration::ZERO;

        timers.postpone(
            |event| *event == batch || *event == leave,
            not_before,
            no_jitter,
        );

        assert_eq!(timers.pop_due(at(1)), None);
        assert_eq!(timers.pop_due(at(2)), Some(batch));
        assert_eq!(timers.pop_due(at(2)), Some(leave));
    }

    #[test]
    fn postponing_an_unscheduled_timer_affects_no_other() {
        let start = start();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut timers = GossipTimers::new(StdRng::seed_from_u64(1), start);
        timers.schedule(at(3), TimerEvent::Heal);
        let no_jitter = Duration::ZERO;

        timers.postpone(|event| *event == TimerEvent::JoinRound, at(9), no_jitter);

        assert_eq!(timers.pop_due(at(3)), Some(TimerEvent::Heal));
    }

    #[test]
    fn postponed_timers_can_be_brought_forward_again() {
        let start = start();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut timers = GossipTimers::new(StdRng::seed_from_u64(1), start);
        let is_heal = |event: &TimerEvent| *event == TimerEvent::Heal;
        timers.schedule(at(3), TimerEvent::Heal);
        timers.schedule(at(5), TimerEvent::Heal);
        let no_jitter = Duration::ZERO;

        timers.postpone(is_heal, at(6), no_jitter);
        assert_eq!(timers.pop_due(at(5)), None);

        // The second call names a later time, and must not delay them.
        timers.bring_forward(is_heal, at(4));
        timers.bring_forward(is_heal, at(5));
        assert_eq!(timers.pop_due(at(4)), Some(TimerEvent::Heal));
        assert_eq!(timers.pop_due(at(4)), Some(TimerEvent::Heal));
    }

    #[test]
    fn classifies_late_timer_as_slow_and_very_late_as_paused() {
        let start = start();
        let stall = Duration::from_millis(500);
        let mut timers = GossipTimers::new(StdRng::seed_from_u64(1), start);
        assert_eq!(
            timers.check_lateness(stall, start + stall * 9),
            Lateness::OnTime,
            "nothing is due"
        );

        // A timer that is overdue by up to `stall` is at worst slow.
        timers.schedule(start, TimerEvent::Heal);
        assert_eq!(
            timers.check_lateness(stall, start + SLOW_THRESHOLD),
            Lateness::OnTime
        );
        assert_eq!(timers.check_lateness(stall, start + stall), Lateness::Slow);
        assert_eq!(timers.stalls(), 0);

        // A longer delay is a pause.
        let paused = start + stall * 2;
        assert_eq!(
            timers.check_lateness(stall, paused),
            Lateness::Paused(stall * 2)
        );
        assert_eq!(timers.stalls(), 1);
    }
}
