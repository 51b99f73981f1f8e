//! Has the checked copies pass their endpoint checks again, before anything relies on them.
//!
//! Gossip shows a failure only after two attempts of a check. A holder therefore answers a question only once checks that
//! began after it have passed. A failure gets no answer, because gossip then ends the question.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use minicbor::{Decode, Encode};
use rand::{Rng as _, rngs::StdRng};

use super::copies::PlannedStop;
use crate::{membership::check_results::MAX_TIMEOUT, node::NodeId};

/// The longest time that an answer can take: the rest of one attempt, and the whole of the next.
pub const RECHECK_TIMEOUT: Duration = MAX_TIMEOUT.saturating_mul(2);
/// Delay before a question is repeated, in case it or its answer was lost.
const RESEND_DELAY: Duration = Duration::from_secs(1);

/// For each holder, the time of the latest question that it has answered.
pub type Rechecked = BTreeMap<NodeId, Instant>;

/// The number identifies a question.
#[derive(Debug, Clone, Copy, Encode, Decode)]
pub(super) enum RecheckMessage {
    #[n(0)]
    Question(#[n(0)] u64),
    #[n(1)]
    Passed(#[n(0)] u64),
}

#[derive(Debug, Clone, Copy)]
struct SentQuestion {
    number: u64,
    asked_at: Instant,
    send_at: Instant,
    is_overdue: bool,
}

#[derive(Debug, Clone, Copy)]
struct ReceivedQuestion {
    number: u64,
    received_at: Instant,
}

/// One agent's questions and answers. A restart loses them, so that every holder is asked again.
#[derive(Debug)]
pub(super) struct Rechecks {
    me: NodeId,
    /// How this host wants to go, and since when gossip has allowed that.
    planned_stop: Option<(PlannedStop, Instant)>,
    /// The time of a client's latest request.
    requested_at: Option<Instant>,
    sent: BTreeMap<NodeId, SentQuestion>,
    rechecked: Rechecked,
    received: BTreeMap<NodeId, ReceivedQuestion>,
    outbox: Vec<(NodeId, RecheckMessage)>,
}

impl Rechecks {
    pub(super) fn new(me: NodeId) -> Self {
        Self {
            me,
            planned_stop: None,
            requested_at: None,
            sent: BTreeMap::new(),
            rechecked: Rechecked::new(),
            received: BTreeMap::new(),
            outbox: Vec::new(),
        }
    }

    /// Makes every checked copy answer a question from `at` or later. Returns false if that is no news.
    pub(super) fn request(&mut self, at: Instant, now: Instant) -> bool {
        let is_new = self.requested_at < Some(at) && now < at + RECHECK_TIMEOUT;
        if is_new {
            self.requested_at = Some(at);
        }
        is_new
    }

    pub(super) fn is_requested(&self) -> bool {
        self.requested_at.is_some()
    }

    /// Notes how gossip allows this host to go. A request that has had to wait thus needs answers from the end of its wait.
    pub(super) fn track_stop(&mut self, allowed: Option<PlannedStop>, now: Instant) {
        if allowed != self.planned_stop.map(|(planned_stop, _)| planned_stop) {
            self.planned_stop = allowed.map(|planned_stop| (planned_stop, now));
        }
    }

    /// Returns true if `holder` has answered since this host could first go.
    pub(super) fn allows_stop(&self, holder: NodeId) -> bool {
        self.planned_stop
            .is_some_and(|(_, since)| has_answered(&self.rechecked, holder, since))
    }

    /// Returns true if `holder` has had time to answer, and has not.
    pub(super) fn is_overdue(&self, holder: NodeId) -> bool {
        self.sent.get(&holder).is_some_and(|it| it.is_overdue)
    }

    /// Asks those of the `checked` holders whose answers are missing, and forgets all others.
    pub(super) fn ask(&mut self, checked: &[NodeId], rng: &mut StdRng, now: Instant) {
        self.requested_at.take_if(|at| *at + RECHECK_TIMEOUT <= now);
        self.rechecked.retain(|holder, _| checked.contains(holder));

        let Some(since) = self
            .planned_stop
            .map(|(_, since)| since)
            .max(self.requested_at)
        else {
            self.sent.clear();
            return;
        };
        let mut awaited = checked.to_vec();
        awaited.retain(|holder| !has_answered(&self.rechecked, *holder, since));
        self.sent.retain(|holder, _| awaited.contains(holder));

        for holder in awaited {
            // An open question stays, or frequent requests could keep a slow check from answering any.
            let question = self.sent.entry(holder).or_insert_with(|| SentQuestion {
                number: rng.next_u64(),
                asked_at: now,
                send_at: now,
                is_overdue: false,
            });
            question.is_overdue = question.asked_at + RECHECK_TIMEOUT <= now;
            if question.send_at <= now {
                question.send_at = now + RESEND_DELAY;
                let message = RecheckMessage::Question(question.number);
                self.send(holder, message, now);
            }
        }
    }

    pub(super) fn handle_message(&mut self, from: NodeId, message: RecheckMessage, now: Instant) {
        match message {
            RecheckMessage::Question(number) => {
                if self.received.get(&from).map(|it| it.number) != Some(number) {
                    let question = ReceivedQuestion {
                        number,
                        received_at: now,
                    };
                    self.received.insert(from, question);
                }
            }
            RecheckMessage::Passed(number) => {
                if let Some(question) = self.sent.get(&from)
                    && question.number == number
                {
                    self.rechecked.insert(from, question.asked_at);
                    self.sent.remove(&from);
                }
            }
        }
    }

    /// Answers the questions that arrived before the local checks `began`, all of which have passed. Returns true if there
    /// were any.
    pub(super) fn answer(&mut self, began: Instant, now: Instant) -> bool {
        let is_answered =
            |_: &NodeId, question: &mut ReceivedQuestion| question.received_at <= began;
        let answered = Vec::from_iter(self.received.extract_if(.., is_answered));

        for (asker, question) in &answered {
            self.send(*asker, RecheckMessage::Passed(question.number), now);
        }
        !answered.is_empty()
    }

    /// Forgets the questions of agents that are down.
    pub(super) fn retain_askers(&mut self, is_live: impl Fn(&NodeId) -> bool) {
        self.received.retain(|asker, _| is_live(asker));
    }

    /// Returns when the latest question arrived that the local checks have yet to answer.
    pub(super) fn latest_question(&self) -> Option<Instant> {
        self.received.values().map(|it| it.received_at).max()
    }

    pub(super) fn rechecked(&self) -> &Rechecked {
        &self.rechecked
    }

    pub(super) fn poll_message(&mut self) -> Option<(NodeId, RecheckMessage)> {
        self.outbox.pop()
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.sent.values().map(|question| question.send_at).min()
    }

    fn send(&mut self, to: NodeId, message: RecheckMessage, now: Instant) {
        if to == self.me {
            self.handle_message(to, message, now);
        } else {
            self.outbox.push((to, message));
        }
    }
}

/// Returns true if checks of `holder` that began at `since` or later have passed.
pub(super) fn has_answered(rechecked: &Rechecked, holder: NodeId, since: Instant) -> bool {
    rechecked.get(&holder).is_some_and(|at| *at >= since)
}
