//! Decides when a node starts a ballot. Rival ballots cost every voter a write, so the proposers take turns.

use std::time::{Duration, Instant};

use rand::{RngExt as _, rngs::StdRng};

use super::voter_list::Voters;
use crate::backoff::Backoff;

/// Time allowed for a ballot, apart from its writes.
const BALLOT_TIMEOUT: Duration = Duration::from_secs(1);
/// A voter stores the list, its promise and its vote, and may be in the middle of another write.
const WRITES_PER_BALLOT: u32 = 4;
/// A write that takes longer has stalled, and says little about the next one.
const MAX_WRITE_TIME: Duration = Duration::from_secs(2);
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(5));
/// Range of the random delay, per server agent, that separates the proposers of one turn.
const STAGGER_PER_SERVER: Duration = Duration::from_millis(20);
const MAX_STAGGER: Duration = Duration::from_secs(5);

/// A change that this node wants.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Proposal {
    pub(super) voters: Voters,
    /// The time from which the voters would agree.
    pub(super) earliest: Instant,
    /// The number of ballots for which it leaves the change to better proposers.
    pub(super) turn: u32,
}

#[derive(Debug, Default)]
pub(super) struct BallotSchedule {
    /// The current proposal, and the start of its first turn.
    wanted: Option<(Proposal, Instant)>,
    retry_at: Option<Instant>,
    attempts: u32,
    /// The duration of the last write to the local disk, which stands in for the voters' disks.
    write_time: Duration,
    unsaved_since: Option<Instant>,
}

impl BallotSchedule {
    pub(super) fn cancel(&mut self) {
        self.wanted = None;
        self.retry_at = None;
        self.attempts = 0;
    }

    /// Returns true if a ballot for `proposal` must start now, and then schedules its retry.
    pub(super) fn poll_ballot(
        &mut self,
        proposal: &Proposal,
        servers: usize,
        rng: &mut StdRng,
        now: Instant,
    ) -> bool {
        let is_known = self
            .wanted
            .as_ref()
            .is_some_and(|(known, _)| known == proposal);
        if !is_known {
            let rivals = if proposal.turn == 0 { 1 } else { servers };
            let rivals = u32::try_from(rivals).unwrap_or(u32::MAX);
            let stagger = STAGGER_PER_SERVER.saturating_mul(rivals).min(MAX_STAGGER);
            let delay = rng.random_range(stagger / 20..=stagger);
            self.wanted = Some((proposal.clone(), proposal.earliest.max(now) + delay));
        }
        if self.poll_timeout().is_some_and(|due_at| now < due_at) {
            return false;
        }

        let backoff = RETRY_BACKOFF.wait(self.attempts, rng);
        self.retry_at = Some(now + self.ballot_time() + backoff);
        self.attempts = self.attempts.saturating_add(1);
        true
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        let (proposal, start) = self.wanted.as_ref()?;
        let own_turn = *start + self.ballot_time() * proposal.turn;
        self.retry_at.max(Some(own_turn))
    }

    /// Postpones the retry of a ballot that advances.
    pub(super) fn record_progress(&mut self, now: Instant) {
        self.retry_at = self.retry_at.max(Some(now + self.ballot_time()));
    }

    pub(super) fn record_unsaved(&mut self, now: Instant) {
        self.unsaved_since.get_or_insert(now);
    }

    pub(super) fn record_saved(&mut self, now: Instant) {
        if let Some(since) = self.unsaved_since.take() {
            self.write_time = MAX_WRITE_TIME.min(now - since);
        }
    }

    fn ballot_time(&self) -> Duration {
        BALLOT_TIMEOUT + self.write_time * WRITES_PER_BALLOT
    }
}
