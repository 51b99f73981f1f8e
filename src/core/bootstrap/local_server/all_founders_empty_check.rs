//! Checks that all founders' servers have no data at the same moment. Only then may a server that was started before,
//! and now has no data, initialise again: no other server can depend on writes that it has lost.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use crate::{cluster_id::ClusterId, node::NodeId};

/// Time for which a server counts as waiting to start after its last request to the agent. A waiting server sends one
/// every second.
pub(crate) const SERVER_WAITING_TTL: Duration = Duration::from_secs(3);
/// Interval between requests to the other initial cluster members.
const REQUEST_INTERVAL: Duration = Duration::from_millis(300);
/// How long the local server's start is delayed after hearing that another initial cluster member is checking that all
/// initial members have no data. Starting earlier would make that check fail, whereas the delay lets concurrent checks
/// all succeed.
const START_HOLD_DURATION: Duration = Duration::from_millis(1_500);

/// The state of the check that no initial cluster member's server has data. An initial member that may have lost its
/// data must pass this check before it initialises again. The result is discarded as soon as the local server stops
/// waiting to start.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct EmptyDataCheck {
    /// The cluster and the initial members to check; `None` while no check is needed.
    target: Option<(ClusterId, BTreeSet<NodeId>)>,
    /// The id of the current round of requests that ask the initial cluster members whether they have data. Responses
    /// with another id are ignored.
    number: u64,
    /// Initial cluster members that have confirmed in this round that they have no data.
    confirmed: BTreeSet<NodeId>,
    /// Number of consecutive polling rounds in which every initial cluster member answered that it has no data. Initial
    /// members answer at different times, so two rounds are needed to prove that all were empty at the same moment.
    rounds: u8,
    requested_at: Option<Instant>,
    /// Time of the last message from another initial cluster member that is running its own check.
    peer_check_at: Option<Instant>,
}

/// The requests to send now, which ask other initial cluster members whether their servers have no data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct EmptyDataRequests {
    pub(crate) number: u64,
    /// True if the receivers must briefly delay starting their servers, because this round can complete the check.
    pub(crate) holds: bool,
    pub(crate) to: Vec<NodeId>,
}

impl EmptyDataCheck {
    /// Starts asking these initial cluster members whether their servers have no data, unless the same check is already
    /// running. Request numbers start at a random value, so that late responses to an earlier check or process are
    /// ignored.
    pub(crate) fn start(
        &mut self,
        cluster_id: ClusterId,
        founders: BTreeSet<NodeId>,
        draw: impl FnOnce() -> u32,
    ) {
        let target = Some((cluster_id, founders));
        if self.target == target {
            return;
        }

        // Each round adds one to the request number. The shift leaves the low 31 bits free for that. `peer_check_at` is
        // kept, because it delays the local server for the sake of another member's check.
        let number = u64::from(draw()) << 31;
        *self = Self {
            target,
            number,
            peer_check_at: self.peer_check_at,
            ..Self::default()
        };
        // If there is no other initial member to ask, this makes the check pass at once.
        self.end_round();
    }

    /// Ends the check and discards its results.
    pub(crate) fn reset(&mut self) {
        *self = Self {
            peer_check_at: self.peer_check_at,
            ..Self::default()
        };
    }

    /// Returns true if all initial cluster members had no data at the same moment during this check.
    pub(crate) fn has_passed(&self) -> bool {
        self.target.is_some() && self.rounds >= 2
    }

    /// Returns the initial cluster members that have not confirmed in this round that they have no data.
    pub(crate) fn unconfirmed(&self) -> Vec<NodeId> {
        let founders = self.target.iter().flat_map(|(_, founders)| founders);
        founders
            .filter(|id| !self.confirmed.contains(id))
            .copied()
            .collect()
    }

    /// Returns the requests that are due now, if any.
    pub(crate) fn poll_requests(&mut self, now: Instant) -> Option<EmptyDataRequests> {
        let is_due = self
            .requested_at
            .is_none_or(|at| at + REQUEST_INTERVAL <= now);
        if !self.is_running() || !is_due {
            return None;
        }

        self.requested_at = Some(now);
        Some(EmptyDataRequests {
            number: self.number,
            holds: self.rounds > 0,
            to: self.unconfirmed(),
        })
    }

    /// Returns the next time at which this check needs attention: when a request must be resent, or when the local
    /// server's start stops being delayed for another initial cluster member's check.
    pub(crate) fn next_deadline(&self, now: Instant) -> Option<Instant> {
        let resend_at = if self.is_running() {
            self.requested_at.map(|at| at + REQUEST_INTERVAL)
        } else {
            None
        };
        let hold_ends_at = self
            .peer_check_at
            .map(|at| at + START_HOLD_DURATION)
            .filter(|end| *end > now);
        [resend_at, hold_ends_at].into_iter().flatten().min()
    }

    /// Records an initial cluster member's answer to whether its server has no data. The last confirmation ends the
    /// round. If `is_empty` is false, all earlier answers are discarded and the check starts over.
    ///
    /// The answer is ignored if it belongs to another round, if the sender was not asked, or if the check has already
    /// passed.
    pub(crate) fn record_response(&mut self, from: NodeId, number: u64, is_empty: bool) {
        let is_asked = self
            .target
            .as_ref()
            .is_some_and(|(_, founders)| founders.contains(&from));
        if number != self.number || !is_asked || self.has_passed() {
            return;
        }

        if is_empty {
            self.confirmed.insert(from);
            self.end_round();
        } else {
            self.number += 1;
            self.rounds = 0;
            self.confirmed.clear();
        }
    }

    /// Ends the current round if every initial member has confirmed. With no other member to ask, all rounds end at once.
    fn end_round(&mut self) {
        let has_others_to_ask = self
            .target
            .as_ref()
            .is_some_and(|(_, founders)| !founders.is_empty());

        while self.is_running() && self.unconfirmed().is_empty() {
            self.rounds += 1;
            self.number += 1;
            self.requested_at = None;
            // Every member must confirm again in the next round, if there is one.
            if !self.has_passed() {
                self.confirmed.clear();
            }

            if has_others_to_ask {
                break;
            }
        }
    }

    /// Returns true if the check is running and has not succeeded yet.
    pub(crate) fn is_running(&self) -> bool {
        self.target.is_some() && !self.has_passed()
    }

    /// Records that another initial cluster member is about to confirm that all initial members have no data. The local
    /// server's start is delayed briefly, so that it does not make that check fail.
    pub(crate) fn record_peer_check(&mut self, now: Instant) {
        self.peer_check_at = Some(now);
    }

    /// Returns true while the local server's start is delayed because another initial cluster member is checking that
    /// all initial members have no data.
    pub(crate) fn is_start_held(&self, now: Instant) -> bool {
        self.peer_check_at
            .is_some_and(|at| now < at + START_HOLD_DURATION)
    }
}

/// Test-only access for the model check of the decision table, which saves and restores the state of a check.
#[cfg(test)]
impl EmptyDataCheck {
    pub(crate) fn from_progress(
        cluster_id: ClusterId,
        founders: BTreeSet<NodeId>,
        seen: BTreeSet<NodeId>,
        rounds: u8,
    ) -> Self {
        Self {
            target: Some((cluster_id, founders)),
            confirmed: seen,
            rounds,
            ..Self::default()
        }
    }

    pub(crate) fn progress(&self) -> Option<(u8, &BTreeSet<NodeId>)> {
        self.target.as_ref().map(|_| (self.rounds, &self.confirmed))
    }

    pub(crate) fn number(&self) -> u64 {
        self.number
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bootstrap::fixture::id;

    const FOUNDER_B: usize = 1;
    const FOUNDER_C: usize = 2;
    const NON_FOUNDER: usize = 9;

    const EMPTY: bool = true;
    const NOT_EMPTY: bool = false;

    fn started_check_of_b_and_c() -> (EmptyDataCheck, Instant) {
        #[expect(
            clippy::disallowed_methods,
            reason = "only differences between instants matter"
        )]
        let now = Instant::now();
        let mut check = EmptyDataCheck::default();
        check.start([1; 16].into(), [id(FOUNDER_B), id(FOUNDER_C)].into(), || 7);
        (check, now)
    }

    /// The local founder asks the other two whether their servers are empty. They respond at different times, so one
    /// round cannot show that both were empty at the same moment.
    #[test]
    fn check_passes_only_after_two_full_rounds() {
        let (mut check, now) = started_check_of_b_and_c();
        let EmptyDataRequests { number, holds, to } = check.poll_requests(now).unwrap();
        assert!(!holds, "the first round asks no peer to delay its start");
        assert_eq!(to, [id(FOUNDER_B), id(FOUNDER_C)]);

        check.record_response(id(FOUNDER_B), number, EMPTY);
        check.record_response(id(FOUNDER_C), number, EMPTY);
        assert!(!check.has_passed());

        // The second round asks both again. B repeats its first response, which leaves both unconfirmed.
        let second_round = check.poll_requests(now).unwrap();
        check.record_response(id(FOUNDER_B), number, EMPTY);
        assert_eq!(second_round.to, [id(FOUNDER_B), id(FOUNDER_C)]);
        assert_eq!(
            check.unconfirmed().len(),
            2,
            "a response to an earlier round is ignored"
        );
        assert!(
            second_round.holds,
            "the last round asks the peers to delay their starts"
        );

        check.record_response(id(FOUNDER_B), second_round.number, EMPTY);
        check.record_response(id(FOUNDER_C), second_round.number, EMPTY);
        assert!(check.has_passed());

        check.reset();
        assert!(!check.has_passed());
    }

    /// The check asks founders B and C whether their servers are empty. A restart discards all confirmations.
    #[test]
    fn negative_response_restarts_check() {
        let (mut check, now) = started_check_of_b_and_c();
        let EmptyDataRequests { number, .. } = check.poll_requests(now).unwrap();

        // B confirms, C's response restarts the check, and B's response arrives a second time.
        check.record_response(id(FOUNDER_B), number, EMPTY);
        check.record_response(id(FOUNDER_C), number, NOT_EMPTY);
        check.record_response(id(FOUNDER_B), number, EMPTY);

        assert_eq!(
            check.unconfirmed(),
            [id(FOUNDER_B), id(FOUNDER_C)],
            "B's confirmation is discarded, and its duplicate is ignored"
        );
    }

    #[test]
    fn response_of_non_founder_confirms_nothing_after_restart() {
        let (mut check, now) = started_check_of_b_and_c();
        let aborted = check.poll_requests(now).unwrap();
        check.record_response(id(FOUNDER_C), aborted.number, NOT_EMPTY);
        let current = check.poll_requests(now + REQUEST_INTERVAL).unwrap();

        check.record_response(id(NON_FOUNDER), current.number, EMPTY);

        assert_eq!(check.unconfirmed(), [id(FOUNDER_B), id(FOUNDER_C)]);
    }

    #[test]
    fn sole_founder_passes_immediately() {
        let draw_random_number = || 7;
        let mut check = EmptyDataCheck::default();
        let other_founders = BTreeSet::new();

        check.start([1; 16].into(), other_founders, draw_random_number);

        assert!(check.has_passed());
    }

    /// The check passes once founders B and C have responded as empty in two rounds. B aborts the second round while
    /// responses to both rounds are still in flight.
    #[test]
    fn late_responses_are_ignored_after_negative_response() {
        let (mut check, now) = started_check_of_b_and_c();

        let first = check.poll_requests(now).unwrap().number;

        let both_respond_empty = |check: &mut EmptyDataCheck, number| {
            check.record_response(id(FOUNDER_B), number, EMPTY);
            check.record_response(id(FOUNDER_C), number, EMPTY);
        };
        both_respond_empty(&mut check, first);
        let second = check.poll_requests(now).unwrap().number;
        check.record_response(id(FOUNDER_B), second, NOT_EMPTY);

        for number in [first, second] {
            both_respond_empty(&mut check, number);
        }

        assert!(!check.has_passed());
        assert_eq!(check.unconfirmed(), [id(FOUNDER_B), id(FOUNDER_C)]);
    }

    /// A check numbers its requests from a random multiple of 2^31, so that responses to an earlier check do not match.
    #[test]
    fn request_numbers_start_far_from_zero() {
        // This check draws a fixed, nonzero number in place of a random one.
        let (mut check, now) = started_check_of_b_and_c();

        let smallest_nonzero_multiple: u64 = 1 << 31;

        let first_number = check.poll_requests(now).unwrap().number;

        assert!(first_number >= smallest_nonzero_multiple, "{first_number}");
    }

    /// While a peer checks that all founders are empty, the local server must not start.
    #[test]
    fn peer_check_delays_local_start_regardless_of_own_check() {
        let draw_random_number = || 7;
        let (mut check, now) = started_check_of_b_and_c();
        assert!(!check.is_start_held(now));

        // A peer announces its check. Neither starting another local check nor ending it lifts the hold.
        check.record_peer_check(now);
        check.start([2; 16].into(), [id(FOUNDER_B)].into(), draw_random_number);
        assert!(check.is_start_held(now));

        check.reset();
        assert!(check.is_start_held(now));

        // The hold ends only with time, and the agent is woken for that.
        let hold_ends = now + START_HOLD_DURATION;
        assert!(!check.is_start_held(hold_ends));
        assert_eq!(check.next_deadline(now), Some(hold_ends));
        assert_eq!(check.next_deadline(hold_ends), None);
    }
}
