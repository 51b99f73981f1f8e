//! Schedules which member to probe in each period. With random targets, a member may be probed by several nodes at once
//! and then by none for a second. Instead, each node starts with its successor in id order and advances by one member
//! per period of wall-clock time. If clocks agree, exactly one node probes each member in each period; with clock skew,
//! the result is no worse than random selection.
//!
//! A node that receives a probe starts its own probe for that period immediately, so that one wake-up serves both. A
//! period's probes therefore pass through the cluster almost at once, and successive probes of a member are one period
//! apart.

use std::time::{Duration, Instant};

use crate::gossip::{
    clock::{Clock, Tick},
    facts::Facts,
    peer::Peer,
};

/// Returns the member that this node should probe in the current period, or `None` if it is alone.
pub(in crate::gossip) fn turn(facts: &Facts<'_>) -> Option<Peer> {
    let me = facts.me().id;
    let others = || facts.roster.active().filter(|other| other.id != me);
    let (count, before) =
        others().fold((0, 0), |(count, before), other| (count + 1, before + usize::from(other.id < me)));
    others().nth(place(before, period(facts, facts.now), count)?)
}

/// Returns the index of the probe target among the other members, sorted by id. `before` is the number of members whose
/// id is lower than this node's.
fn place(before: usize, period: u128, others: usize) -> Option<usize> {
    let passed = period.checked_rem(u128::try_from(others).ok()?)?;
    Some((before + usize::try_from(passed).ok()?) % others)
}

/// Returns the number of whole probe periods between the Unix epoch and `at`.
fn period(facts: &Facts<'_>, at: Instant) -> u128 {
    facts.horizon.since_1970(at).as_nanos() / facts.timing.probe_period.as_nanos().max(1)
}

/// Returns true if this node's last probe was answered and was sent in an earlier period. `answered` is that probe's
/// send time.
pub(super) fn is_due(answered: Option<Instant>, facts: &Facts<'_>) -> bool {
    answered.is_some_and(|last| period(facts, last) < period(facts, facts.now))
}

/// Reschedules the probe timer for the next period, after a probe was answered with the given round-trip time.
pub(in crate::gossip) fn plan_rest(clock: &mut Clock, round_trip: Duration, facts: &Facts<'_>) {
    let (next, spread) = (facts.now + rest(facts, round_trip), facts.timing.probe_period / 2);
    let is_probe = |tick: &Tick| facts.engine.is_probe(tick);
    // Undo any stretching of the period caused by a slow response: slow samples age out only as fast as new ones
    // arrive.
    if round_trip <= facts.timing.probe_rtt {
        clock.hasten(is_probe, next);
    }
    clock.put_off(is_probe, next, spread);
    // While no member has failed, run the check for missing members now, to save it a separate wake-up.
    if clock.is_due_by(&Tick::Heal, next + spread) && facts.roster.failed(facts.me().id).next().is_none() {
        clock.hasten(|tick| *tick == Tick::Heal, facts.now);
    }
}

/// Returns the delay from an answered probe until the middle of the next period, when this node probes even if it has
/// not been probed itself. Aiming at the middle tolerates clock skew in either direction.
fn rest(facts: &Facts<'_>, round_trip: Duration) -> Duration {
    let length = facts.timing.probe_period;
    let asked = facts.horizon.since_1970(facts.now).saturating_sub(round_trip);
    let passed = asked.as_nanos() % length.as_nanos().max(1);
    let passed = Duration::from_nanos(u64::try_from(passed).unwrap_or(u64::MAX));
    (length * 3 / 2).saturating_sub(passed + round_trip)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gossip::fixture::{View, peer};

    #[test]
    fn each_other_member_has_its_turn_once_in_a_round() {
        let mut view = View::of(2..=9);
        let mut next = || {
            view.wait(view.timing.probe_period);
            turn(&view.facts()).unwrap()
        };
        let round: Vec<_> = (0..8).map(|_| next()).collect();
        let mut all: Vec<_> = round.iter().map(|peer| peer.id).collect();
        all.sort_unstable();
        assert_eq!(all, (2..=9).map(|number| peer(number).id).collect::<Vec<_>>());
        assert_eq!(next(), round[0]);
        assert_eq!(turn(&View::of([]).facts()), None);
    }

    #[test]
    fn each_member_is_probed_by_exactly_one_other_in_each_period() {
        for count in 2..20 {
            for passed in 0..30 {
                let probed = |me: usize| {
                    let at = place(me, passed, count - 1).unwrap();
                    at + usize::from(at >= me)
                };
                let mut all: Vec<_> = (0..count).map(probed).collect();
                all.sort_unstable();
                assert_eq!(all, (0..count).collect::<Vec<_>>());
            }
        }
    }

    #[test]
    fn a_node_probes_once_in_a_period_and_by_itself_from_the_middle_of_the_next_on() {
        let mut view = View::of([2]);
        let (period, round_trip) = (view.timing.probe_period, view.timing.probe_period / 10);
        view.wait(period * 8 / 10);
        let probed = view.now;
        view.wait(round_trip);
        assert!(!is_due(Some(probed), &view.facts()) && !is_due(None, &view.facts()));
        assert_eq!(rest(&view.facts(), round_trip), period * 6 / 10);
        view.wait(round_trip);
        assert!(is_due(Some(probed), &view.facts()));
        // The answer may come in the next period.
        assert_eq!(rest(&view.facts(), round_trip * 2), period / 2);
    }
}
