//! Schedules which member to probe in each period. With random targets, a member may be probed by several nodes at once
//! and then by none for a second. Instead, each node starts with its successor in id order and advances by one member
//! per period of wall-clock time. If clocks agree, exactly one node probes each member in each period; with clock skew,
//! the result is no worse than random selection.
//!
//! A node that receives a probe starts its own probe for that period immediately, so that one wake-up serves both. A
//! period's probes therefore pass through the cluster almost at once, and successive probes of a member are one period
//! apart.
//!
//! The regular probes stay inside a datacenter. A second schedule of the same kind covers all members, and sends only a
//! fraction of the probes that cross to another datacenter.

use std::time::{Duration, Instant};

use rand::{RngExt as _, rngs::StdRng};

use crate::gossip::{
    identity::peer::Peer,
    members::DatacenterKey,
    read_only_context::GossipContext,
    timer_queue::{GossipTimers, TimerEvent},
};

/// Number of regular probes per probe to another datacenter, between datacenters with at least this many members.
const MAX_LOCAL_PER_REMOTE: usize = 8;

/// Returns the local member that this node should probe now, or `None` if there is none. A failed probe is followed by
/// another in the same period, so the schedule is ahead by the number of consecutive `failures`.
pub(super) fn probe_target(failures: usize, context: &GossipContext<'_>) -> Option<Peer> {
    let own = context.members.own_datacenter();
    scheduled_target(failures, context, |datacenter| {
        !datacenter.is_remote_from(own)
    })
}

/// Returns the member of another datacenter that this node should probe in the current period, if any.
///
/// Probes between two large datacenters are rare, because their members watch their own neighbours. If either
/// datacenter has only one member, every scheduled probe is sent.
pub(super) fn remote_probe_target(context: &GossipContext<'_>, rng: &mut StdRng) -> Option<Peer> {
    let own = context.members.own_datacenter();
    // A node without a datacenter treats every member as local, so the regular probes cover them all.
    if !own.is_named() {
        return None;
    }

    let target = scheduled_target(0, context, |_| true)?;
    // A local target is left to the regular probes.
    let theirs = context.members.remote_datacenter(&target.id)?;

    // Send one in N of the scheduled probes, where N is the size of the smaller datacenter, up to
    // `MAX_LOCAL_PER_REMOTE`.
    let smaller_size = capped_size(own, context).min(capped_size(theirs, context));
    let is_chosen = rng.random_range(0..smaller_size.max(1)) == 0;
    is_chosen.then_some(target)
}

/// Counts the active members of a datacenter, up to `MAX_LOCAL_PER_REMOTE`.
fn capped_size(key: DatacenterKey, context: &GossipContext<'_>) -> usize {
    context
        .members
        .active_with_datacenters()
        .filter(|(_, datacenter)| *datacenter == key)
        .take(MAX_LOCAL_PER_REMOTE)
        .count()
}

/// Returns the target that is `ahead` periods from this one's, among the members of the datacenters that `includes` accepts.
fn scheduled_target(
    ahead: usize,
    context: &GossipContext<'_>,
    includes: impl Fn(DatacenterKey) -> bool,
) -> Option<Peer> {
    let me = context.me().id;
    let others = || {
        let members = context.members.active_with_datacenters();
        members
            .filter(|(other, datacenter)| other.id != me && includes(*datacenter))
            .map(|(other, _)| other)
    };

    let mut count = 0;
    let mut lower_ids = 0;
    for other in others() {
        count += 1;
        lower_ids += usize::from(other.id < me);
    }

    // The target starts at this node's successor in id order and advances by one member per period. There is none if no
    // other member is included.
    let index = target_index(lower_ids + ahead, period(context, context.now), count)?;
    others().nth(index)
}

/// Returns which of the `others` members to probe in probe period number `period`, as an index into their list sorted
/// by id. The target advances by one member per period, starting after this node. `before` is the number of members
/// with a lower id than this node's.
fn target_index(before: usize, period: u128, others: usize) -> Option<usize> {
    let passed = period.checked_rem(u128::try_from(others).ok()?)?;
    Some((before + usize::try_from(passed).ok()?) % others)
}

/// Returns the number of whole probe periods between the Unix epoch and `at`.
fn period(context: &GossipContext<'_>, at: Instant) -> u128 {
    context.epoch_limit.unix_time(at).as_nanos() / context.timing.probe_period.as_nanos().max(1)
}

/// Returns true if this node may start its next probe now: its last probe was answered, and a new probe period has
/// begun since that probe was sent. `answered` is the send time, or `None` if the probe was not answered.
pub(super) fn is_due(answered: Option<Instant>, context: &GossipContext<'_>) -> bool {
    answered.is_some_and(|last| period(context, last) < period(context, context.now))
}

/// Reschedules the probe timer for the next period, after a probe was answered with the given round-trip time.
pub(crate) fn schedule_next_probe(
    timers: &mut GossipTimers,
    round_trip: Duration,
    context: &GossipContext<'_>,
) {
    let next_probe = context.now + delay_to_next_probe(context, round_trip);
    let spread = context.timing.probe_deadline / 2;
    let is_probe = |event: &TimerEvent| context.swim.is_probe(event);

    // The health score and slow round trips stretch the probe period, and slow samples age out only as fast as new ones
    // arrive. After a prompt answer, the timers therefore return to the normal schedule.
    if round_trip <= context.timing.probe_rtt {
        timers.bring_forward(is_probe, next_probe);
    }
    // The ack timeout and the next probe get one deadline, which saves a wake-up. It is `next_probe` plus a random part
    // of `spread`, unless one of them is due later already.
    timers.postpone(is_probe, next_probe, spread);

    // While no member has failed, run the check for missing members now, to save it a separate wake-up.
    let is_heal_due_soon = timers.is_due_by(&TimerEvent::Heal, next_probe + spread);
    if is_heal_due_soon && context.members.failed(context.me().id).next().is_none() {
        timers.bring_forward(|event| *event == TimerEvent::Heal, context.now);
    }
}

/// Returns the time from now, when a probe has just been answered, until the middle of the next probe period. That is
/// when this node sends its next probe, unless an incoming probe triggers it earlier. Aiming at the middle tolerates
/// clock skew in either direction.
fn delay_to_next_probe(context: &GossipContext<'_>, round_trip: Duration) -> Duration {
    let period = context.timing.probe_period;
    let unix_now = context.epoch_limit.unix_time(context.now);
    let sent_at = unix_now.saturating_sub(round_trip);

    // How far into its period the answered probe was sent.
    let offset_nanos = sent_at.as_nanos() % period.as_nanos().max(1);
    let offset = Duration::from_nanos(u64::try_from(offset_nanos).unwrap_or(u64::MAX));

    (period * 3 / 2).saturating_sub(offset + round_trip)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gossip::fixture::{ClusterFixture, peer};

    #[test]
    fn each_other_member_is_probed_once_per_round() {
        let mut view = ClusterFixture::of(2..=9);
        let mut next_target = || {
            view.advance(view.timing.probe_period);
            probe_target(0, &view.context()).unwrap()
        };

        let round: Vec<_> = (0..8).map(|_| next_target()).collect();

        let mut probed: Vec<_> = round.iter().map(|peer| peer.id).collect();
        probed.sort_unstable();
        assert_eq!(
            probed,
            (2..=9).map(|number| peer(number).id).collect::<Vec<_>>()
        );
        assert_eq!(next_target(), round[0], "the next round repeats the order");
    }

    #[test]
    fn probe_after_a_failure_goes_to_the_next_member() {
        let mut view = ClusterFixture::of(2..=9);
        let after_failure = probe_target(1, &view.context());

        view.advance(view.timing.probe_period);

        assert_eq!(after_failure, probe_target(0, &view.context()));
    }

    #[test]
    fn lone_node_has_no_probe_target() {
        assert_eq!(probe_target(0, &ClusterFixture::of([]).context()), None);
    }

    #[test]
    fn each_member_is_probed_by_exactly_one_other_in_each_period() {
        for count in 2..20 {
            for period in 0..30 {
                let target_of = |me: usize| {
                    let at = target_index(me, period, count - 1).unwrap();

                    // The index refers to a list without the prober itself.
                    at + usize::from(at >= me)
                };

                let mut targets: Vec<_> = (0..count).map(target_of).collect();
                targets.sort_unstable();
                assert_eq!(
                    targets,
                    (0..count).collect::<Vec<_>>(),
                    "{count} members, period {period}"
                );
            }
        }
    }

    /// After an answered probe, the next may be sent (`is_due`) as soon as a new period begins. If no incoming probe
    /// triggers it, a fallback timer (`delay_to_next_probe`) sends it in the middle of that period.
    #[test]
    fn probes_once_per_period_with_fallback_in_middle_of_next() {
        let mut view = ClusterFixture::of([2]);
        let period = view.timing.probe_period;
        // The fixture's clock starts at the beginning of a period.
        let next_period = view.now + period;
        let middle_of_next_period = next_period + period / 2;

        // A probe is sent and answered late in the first period.
        view.advance(period * 8 / 10);
        let sent_at = view.now;
        let answered_probe = Some(sent_at);
        let unanswered_probe = None;
        let fallback_if_answered_now = |view: &ClusterFixture| {
            let round_trip = view.now - sent_at;
            view.now + delay_to_next_probe(&view.context(), round_trip)
        };
        view.advance(period / 10);
        assert!(!is_due(answered_probe, &view.context()));
        assert!(!is_due(unanswered_probe, &view.context()));
        assert_eq!(fallback_if_answered_now(&view), middle_of_next_period);

        view.advance(next_period - view.now);
        assert!(is_due(answered_probe, &view.context()));
        assert!(!is_due(unanswered_probe, &view.context()));
        assert_eq!(
            fallback_if_answered_now(&view),
            middle_of_next_period,
            "a slower answer does not move the fallback"
        );
    }
}
