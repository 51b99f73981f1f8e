//! Checks that all founders' servers have no data at the same moment. Only then may a server that was started before,
//! and now has no data, initialise again: no other server can depend on writes that it has lost.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use super::founding::ClusterId;
use crate::node::NodeId;

/// Time for which a server counts as waiting after it last said so. A waiting server repeats that every second.
pub(super) const SEEN_FOR: Duration = Duration::from_secs(3);
/// Interval between requests to the other founders.
const ASK_EVERY: Duration = Duration::from_millis(300);
/// Time for which the local server is held back after a message from another founder's check, so that concurrent checks
/// succeed together.
const HOLD_FOR: Duration = Duration::from_millis(1_500);

/// The state of the check that no founder's server has data. It is valid only for the local server's current wait.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Look {
    /// The cluster and the founders to check; `None` while no check is needed.
    target: Option<(ClusterId, BTreeSet<NodeId>)>,
    /// The number that identifies the current round's requests.
    number: u64,
    /// Founders that have confirmed in this round that they have no data.
    seen: BTreeSet<NodeId>,
    /// Number of consecutive rounds in which all founders had no data. Two are needed, to prove that all had none at
    /// one moment between the rounds.
    rounds: u8,
    asked_at: Option<Instant>,
    /// Time of the last message from another founder that is running its own check.
    looked_at: Option<Instant>,
}

/// The requests of the no-data check that are due to be sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Questions {
    pub(super) number: u64,
    pub(super) holds: bool,
    pub(super) to: Vec<NodeId>,
}

impl Look {
    /// Starts checking these founders, unless the same check is already running. Request numbers start at a random
    /// value, so that late responses to an earlier check or process are ignored.
    pub(super) fn begin(
        &mut self,
        cluster_id: ClusterId,
        founders: BTreeSet<NodeId>,
        draw: impl FnOnce() -> u32,
    ) {
        let target = Some((cluster_id, founders));
        if self.target != target {
            // The low bits leave room to number all rounds of this check.
            let number = u64::from(draw()) << 31;
            *self = Self { target, number, looked_at: self.looked_at, ..Self::default() };
            self.end_round();
        }
    }

    /// Ends the check and discards its results.
    pub(super) fn end(&mut self) {
        *self = Self { looked_at: self.looked_at, ..Self::default() };
    }

    /// Returns true if all founders had no data at the same moment during this check.
    pub(super) fn has_passed(&self) -> bool {
        self.target.is_some() && self.rounds >= 2
    }

    /// Returns the founders that have not confirmed in this round that they have no data.
    pub(super) fn unseen(&self) -> Vec<NodeId> {
        let founders = self.target.iter().flat_map(|(_, founders)| founders);
        founders.filter(|id| !self.seen.contains(id)).copied().collect()
    }

    /// Returns the requests that are due now, if any.
    pub(super) fn ask(&mut self, now: Instant) -> Option<Questions> {
        let is_due = self.asked_at.is_none_or(|asked| asked + ASK_EVERY <= now);
        if !self.is_under_way() || !is_due {
            return None;
        }
        self.asked_at = Some(now);
        Some(Questions { number: self.number, holds: self.rounds > 0, to: self.unseen() })
    }

    /// Returns the time of the next request or of the end of the hold on the local server, whichever is earlier.
    pub(super) fn wake(&self, now: Instant) -> Option<Instant> {
        let next = self.asked_at.filter(|_| self.is_under_way()).map(|asked| asked + ASK_EVERY);
        let free = self.looked_at.map(|at| at + HOLD_FOR).filter(|free| *free > now);
        [next, free].into_iter().flatten().min()
    }

    /// Records a founder's response. A negative response restarts the check from the first round.
    pub(super) fn note_answer(&mut self, from: NodeId, number: u64, is_blank: bool) {
        let is_asked = self.target.as_ref().is_some_and(|(_, founders)| founders.contains(&from));
        if number != self.number || !is_asked || self.has_passed() {
            return;
        }
        if is_blank {
            self.seen.insert(from);
            self.end_round();
        } else {
            self.number += 1;
            self.rounds = 0;
            self.seen.clear();
        }
    }

    fn end_round(&mut self) {
        while self.is_under_way() && self.unseen().is_empty() {
            self.rounds += 1;
            self.number += 1;
            self.asked_at = None;
            if !self.has_passed() {
                self.seen.clear();
            }
            if self.target.as_ref().is_some_and(|(_, founders)| !founders.is_empty()) {
                break;
            }
        }
    }

    /// Returns true if the check is running and has not succeeded yet.
    pub(super) fn is_under_way(&self) -> bool {
        self.target.is_some() && !self.has_passed()
    }

    /// Records that another founder's check may be about to succeed, which briefly holds back the local server.
    pub(super) fn note_other(&mut self, now: Instant) {
        self.looked_at = Some(now);
    }

    /// Returns true while the local server must not start because another founder is running its check.
    pub(super) fn is_held(&self, now: Instant) -> bool {
        self.looked_at.is_some_and(|at| now < at + HOLD_FOR)
    }
}

/// Test-only access for the model check of the decision table, which saves and restores the state of a check.
#[cfg(test)]
impl Look {
    pub(super) fn at(
        cluster_id: ClusterId,
        founders: BTreeSet<NodeId>,
        seen: BTreeSet<NodeId>,
        rounds: u8,
    ) -> Self {
        Self { target: Some((cluster_id, founders)), seen, rounds, ..Self::default() }
    }

    pub(super) fn progress(&self) -> Option<(u8, &BTreeSet<NodeId>)> {
        self.target.as_ref().map(|_| (self.rounds, &self.seen))
    }

    pub(super) fn number(&self) -> u64 {
        self.number
    }
}

#[cfg(test)]
mod tests {
    use super::{super::fixture::id, *};

    fn look() -> (Look, Instant) {
        #[expect(clippy::disallowed_methods, reason = "any instant will do to count from")]
        let now = Instant::now();
        let mut look = Look::default();
        look.begin([1; 16].into(), [id(1), id(2)].into(), || 7);
        (look, now)
    }

    #[test]
    fn each_is_seen_once_more_after_all_were_seen() {
        let (mut look, now) = look();
        let Questions { number, holds, to } = look.ask(now).unwrap();
        assert_eq!((holds, to), (false, vec![id(1), id(2)]));
        look.note_answer(id(1), number, true);
        look.note_answer(id(2), number, true);
        assert!(!look.has_passed());
        let again = look.ask(now).unwrap();
        look.note_answer(id(1), number, true);
        assert_eq!(
            (again.to, look.unseen().len()),
            (vec![id(1), id(2)], 2),
            "an answer to an earlier question is none"
        );
        assert!(again.holds, "others are not started while this node is about to pass");
        look.note_answer(id(1), again.number, true);
        look.note_answer(id(2), again.number, true);
        assert!(look.has_passed());
        look.end();
        assert!(!look.has_passed());
    }

    #[test]
    fn one_that_is_not_blank_takes_all_back() {
        let (mut look, now) = look();
        let Questions { number, .. } = look.ask(now).unwrap();
        look.note_answer(id(1), number, true);
        look.note_answer(id(2), number, false);
        look.note_answer(id(1), number, true);
        assert_eq!(look.unseen(), [id(1), id(2)], "an answer to a question before that says nothing of now");
        let Questions { number, .. } = look.ask(now + ASK_EVERY).unwrap();
        look.note_answer(id(9), number, true);
        assert_eq!(look.unseen().len(), 2, "a stranger's answer is none");
    }

    #[test]
    fn a_founder_without_others_has_seen_them_all() {
        let mut look = Look::default();
        look.begin([1; 16].into(), BTreeSet::new(), || 7);
        assert!(look.has_passed());
    }

    /// The second round has been aborted while responses to both rounds are still in flight.
    #[test]
    fn no_late_answer_counts_after_one_that_was_not_blank() {
        let (mut look, now) = look();
        let first = look.ask(now).unwrap().number;
        assert!(first >= 1 << 31, "far from those of an earlier wait");
        let answer = |look: &mut Look, number| {
            look.note_answer(id(1), number, true);
            look.note_answer(id(2), number, true);
        };
        answer(&mut look, first);
        let second = look.ask(now).unwrap().number;
        look.note_answer(id(1), second, false);
        for number in [first, second] {
            answer(&mut look, number);
        }
        assert_eq!(look.unseen(), [id(1), id(2)]);
    }

    #[test]
    fn another_that_looks_holds_the_server_here_whatever_this_one_looks_for() {
        let (mut look, now) = look();
        assert!(!look.is_held(now));
        look.note_other(now);
        look.begin([2; 16].into(), [id(1)].into(), || 7);
        assert!(look.is_held(now));
        look.end();
        assert!(look.is_held(now) && !look.is_held(now + HOLD_FOR));
        assert_eq!((look.wake(now), look.wake(now + HOLD_FOR)), (Some(now + HOLD_FOR), None));
    }
}
