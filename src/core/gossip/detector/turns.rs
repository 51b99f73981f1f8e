//! The turns in which members are probed. If each node drew whom it probes, a member would be probed by several at one moment and by
//! nobody for a second after that. Here each node begins with the member behind it, in the order of their ids, and goes on to the next
//! with the time of day: of nodes whose clocks agree, exactly one probes a member in each period. Clocks that differ cost no
//! more than dice would.
//!
//! A node that is probed begins its own probe of that period at once, and has woken up once for both. So the probes of a period run
//! through the cluster within a moment, and from one probe of a member to the next it is one period.

use std::time::{Duration, Instant};

use crate::gossip::{
    clock::{Clock, Tick},
    facts::Facts,
    peer::Peer,
};

/// The member whose turn it is for this node now; `None` if there is no other.
pub(in crate::gossip) fn turn(facts: &Facts<'_>) -> Option<Peer> {
    let me = facts.me().id;
    let others = || facts.roster.active().filter(|other| other.id != me);
    let (count, before) =
        others().fold((0, 0), |(count, before), other| (count + 1, before + usize::from(other.id < me)));
    others().nth(place(before, period(facts, facts.now), count)?)
}

/// The place among the others, by their ids, of the one whose turn it is for a node with so many of them before it.
fn place(before: usize, period: u128, others: usize) -> Option<usize> {
    let passed = period.checked_rem(u128::try_from(others).ok()?)?;
    Some((before + usize::try_from(passed).ok()?) % others)
}

/// The number of the period at this time.
fn period(facts: &Facts<'_>, at: Instant) -> u128 {
    facts.horizon.since_1970(at).as_nanos() / facts.timing.probe_period.as_nanos().max(1)
}

/// True if this node has not probed anybody in this period, and has its answer to the probe of this time.
pub(super) fn is_due(answered: Option<Instant>, facts: &Facts<'_>) -> bool {
    answered.is_some_and(|last| period(facts, last) < period(facts, facts.now))
}

/// Lets a node rest until its next turn, which has just had its answer after this round trip.
pub(in crate::gossip) fn plan_rest(clock: &mut Clock, round_trip: Duration, facts: &Facts<'_>) {
    let (next, spread) = (facts.now + rest(facts, round_trip), facts.timing.probe_period / 2);
    let is_probe = |tick: &Tick| facts.engine.is_probe(tick);
    // The period may have been stretched for a slow answer. Slow ones are forgotten only as fast as quick ones follow.
    if round_trip <= facts.timing.probe_rtt {
        clock.hasten(is_probe, next);
    }
    clock.put_off(is_probe, next, spread);
    // The look for missing members is worth no wake-up of its own while none has failed.
    if clock.is_due_by(&Tick::Heal, next + spread) && facts.roster.failed(facts.me().id).next().is_none() {
        clock.hasten(|tick| *tick == Tick::Heal, facts.now);
    }
}

/// Time for which a node rests that has just had its answer after this round trip: until the middle of the next period. Then it need
/// not wait for being probed itself. So far from its ends, the clocks of others may be ahead or behind.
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
