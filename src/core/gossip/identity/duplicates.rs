//! Tracks another process that holds this node's key. A duplicate counts only while it keeps answering challenges with
//! a valid proof.

use std::{
    net::SocketAddr,
    time::{Duration, Instant},
};

use super::{
    duplicate_challenge::{ChallengeOutcome, DuplicateProcess},
    peer::Peer,
};
use crate::node::Epoch;

/// Number of consecutive unanswered challenges after which the duplicate process is considered gone.
const MAX_MISSED_CHALLENGES: u8 = 3;

/// State of another process that uses this node's key, if there is one.
#[derive(Debug, Default)]
pub(crate) struct DuplicateTracker {
    other: Option<KnownDuplicate>,
    /// The last process that announced a later start time under this node's key. This node responded by raising its own
    /// start timestamp (epoch) above that time, so that peers prefer this node.
    superseded: Option<SupersededGeneration>,
    /// The epoch with which this process started, once it has been raised.
    first_epoch: Option<Epoch>,
}

#[derive(Debug)]
struct KnownDuplicate {
    /// The address at which the duplicate responds.
    at: SocketAddr,
    /// Epoch (start timestamp) in the most recent proof from the other process with this node's key.
    epoch: Epoch,
    has_stopped: bool,
    /// Number of consecutive challenges that the duplicate has left without a valid proof.
    missed: u8,
}

#[derive(Debug)]
struct SupersededGeneration {
    instance: u64,
    epoch: Epoch,
    /// Time at which the other process with this node's key was last seen to outbid this node, by announcing an even
    /// later start timestamp (epoch).
    raised_at: Option<Instant>,
}

/// The reaction when another process with this node's key announces a later start than this node's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EpochConflict {
    /// The other process may no longer be running, so this node supersedes it with a higher epoch (start timestamp).
    Supersede,
    /// The other process is running: after this node raised its start timestamp (epoch), that process announced an even
    /// later one. The flag is true the first time that this is detected.
    StillRunning(bool),
}

/// What this node has learnt about a duplicate (another process with the same node key) from asking an address to prove
/// that it holds the key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DuplicateChange {
    /// A duplicate process responded. The flag is true if it was not known before.
    Found(DuplicateProcess, bool),
    /// The other process with this node's key has stopped responding. Holds its last known start timestamp (epoch).
    Gone(Epoch),
    /// Nothing changed, or there is no duplicate.
    Unchanged,
}

impl DuplicateTracker {
    /// Returns the address of the duplicate process, if there is one.
    pub(crate) fn addr(&self) -> Option<SocketAddr> {
        self.other.as_ref().map(|other| other.at)
    }

    /// Notes this process's epoch before it is raised.
    pub(crate) fn record_epoch(&mut self, epoch: Epoch) {
        self.first_epoch.get_or_insert(epoch);
    }

    /// Returns the identity by which this process is compared with a duplicate. An original that has outbid its copy
    /// must not seem the later of the two. Once the duplicate has stopped, it needs the current epoch to resume above it.
    pub(crate) fn compared_identity(&self, me: Peer) -> Peer {
        let has_duplicate_stopped = self.other.as_ref().is_some_and(|other| other.has_stopped);
        if has_duplicate_stopped {
            return me;
        }

        match self.first_epoch {
            Some(epoch) => me.with_generation(epoch, 0),
            None => me,
        }
    }

    /// Decides how to react when another process with this node's key announces a later start timestamp (epoch).
    /// Normally this node raises its own epoch above it. If the other process then raises its epoch again, this node
    /// keeps its own, because the two would otherwise outbid each other forever. It outbids that process again only
    /// after a period of `quiet` in which the other epoch has not risen.
    pub(crate) fn resolve_conflict(
        &mut self,
        instance: u64,
        epoch: Epoch,
        quiet: Duration,
        now: Instant,
    ) -> EpochConflict {
        if let Some(known) = &mut self.superseded
            && known.instance == instance
        {
            let is_in_quiet_period = known.raised_at.is_some_and(|at| now < at + quiet);
            if is_in_quiet_period {
                let is_first_time = false;
                return EpochConflict::StillRunning(is_first_time);
            }

            let has_raised_again = epoch > known.epoch;
            if has_raised_again {
                let is_first_time = known.raised_at.is_none();
                known.epoch = epoch;
                known.raised_at = Some(now);
                return EpochConflict::StillRunning(is_first_time);
            }
        }

        // The process (`instance` is its random id) is new here, or has announced no later epoch than the recorded one
        // and no quiet period is running.
        self.superseded = Some(SupersededGeneration {
            instance,
            epoch,
            raised_at: None,
        });
        EpochConflict::Supersede
    }

    /// Records whether the process at `to` proved that it holds this node's key, and returns whether a duplicate of
    /// this node was found or has disappeared.
    pub(crate) fn record_outcome(
        &mut self,
        to: SocketAddr,
        outcome: ChallengeOutcome,
    ) -> DuplicateChange {
        if let ChallengeOutcome::Duplicate(duplicate) = outcome {
            let is_news = self.other.is_none();
            self.other = Some(KnownDuplicate {
                at: to,
                epoch: duplicate.peer.epoch(),
                has_stopped: duplicate.has_stopped,
                missed: 0,
            });
            return DuplicateChange::Found(duplicate, is_news);
        }

        // A missing proof counts only at the address of the known duplicate.
        let Some(other) = self.other.as_mut().filter(|other| other.at == to) else {
            return DuplicateChange::Unchanged;
        };
        other.missed += 1;
        if other.missed < MAX_MISSED_CHALLENGES {
            return DuplicateChange::Unchanged;
        }

        let last_epoch = other.epoch;
        self.other = None;
        DuplicateChange::Gone(last_epoch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gossip::fixture::{peer, start};

    #[test]
    fn duplicate_is_gone_after_three_missed_challenges() {
        const NEW: bool = true;
        const KNOWN: bool = false;
        let duplicate = DuplicateProcess {
            peer: peer(3),
            instance: 2,
            has_stopped: false,
        };
        let mut duplicates = DuplicateTracker::default();
        let mut record = |outcome| duplicates.record_outcome(peer(3).addr(), outcome);
        let proven = ChallengeOutcome::Duplicate(duplicate);
        let missed = ChallengeOutcome::Unproven;

        assert_eq!(
            record(missed),
            DuplicateChange::Unchanged,
            "an unproven claim is ignored"
        );
        assert_eq!(record(proven), DuplicateChange::Found(duplicate, NEW));

        // A proof after one miss starts the count again.
        assert_eq!(record(missed), DuplicateChange::Unchanged);
        assert_eq!(record(proven), DuplicateChange::Found(duplicate, KNOWN));

        // Three misses follow. Reaching this process itself counts as one.
        assert_eq!(record(missed), DuplicateChange::Unchanged);
        assert_eq!(record(ChallengeOutcome::Myself), DuplicateChange::Unchanged);
        assert_eq!(record(missed), DuplicateChange::Gone(peer(3).epoch()));
        assert_eq!(duplicates.addr(), None);
    }

    /// Another process has this node's key, and announces a higher epoch. `Supersede` makes this node raise its own
    /// epoch above that, and `StillRunning` makes it hold back.
    #[test]
    fn node_that_is_outbid_in_turn_keeps_its_epoch_for_the_quiet_period() {
        const OTHER_INSTANCE: u64 = 7;
        const FIRST_TIME: bool = true;
        const AGAIN: bool = false;
        let start = start();
        let second = Duration::from_secs(1);
        let quiet_period = 10 * second;
        let mut duplicates = DuplicateTracker::default();
        let mut other_announces =
            |epoch, at| duplicates.resolve_conflict(OTHER_INSTANCE, epoch, quiet_period, at);

        assert_eq!(other_announces(Epoch(10), start), EpochConflict::Supersede);

        // The other process answers this node's epoch 11 with 12, which starts the quiet period.
        let outbid_at = start + second;
        assert_eq!(
            other_announces(Epoch(12), outbid_at),
            EpochConflict::StillRunning(FIRST_TIME)
        );

        // Announcements during that period are ignored, whatever their epoch.
        assert_eq!(
            other_announces(Epoch(12), outbid_at + second),
            EpochConflict::StillRunning(AGAIN)
        );
        assert_eq!(
            other_announces(Epoch(14), outbid_at + 2 * second),
            EpochConflict::StillRunning(AGAIN)
        );

        // Afterwards, the same epoch as at its start may be the leftover of a process that is gone.
        assert_eq!(
            other_announces(Epoch(12), start + 2 * quiet_period),
            EpochConflict::Supersede
        );
    }

    /// Two processes have the same key. Every second, the one with the lower epoch hears of the other's, and decides
    /// whether to raise its own above it (`Supersede`).
    #[test]
    fn partitioned_duplicates_raise_epochs_at_most_once_per_quiet_period() {
        const OTHER_INSTANCE: u64 = 7;
        let start = start();
        let quiet_period = Duration::from_secs(10);
        let mut behind = DuplicateTracker::default();
        let mut ahead = DuplicateTracker::default();
        let mut highest_epoch = Epoch(10);

        let mut raised_at = Vec::new();
        for elapsed in (0..100).map(Duration::from_secs) {
            let reaction = behind.resolve_conflict(
                OTHER_INSTANCE,
                highest_epoch,
                quiet_period,
                start + elapsed,
            );
            if reaction == EpochConflict::Supersede {
                highest_epoch = Epoch(highest_epoch.0 + 1);
                raised_at.push(elapsed);
                std::mem::swap(&mut behind, &mut ahead);
            }
        }

        // Only the first raise of each process is immediate.
        assert_eq!(raised_at[..2], [0, 1].map(Duration::from_secs));
        for pair in raised_at[1..].windows(2) {
            assert!(pair[1] >= pair[0] + quiet_period, "{raised_at:?}");
        }
    }
}
