//! Tracks another process that holds this node's key. A duplicate counts only while it keeps answering challenges with
//! a valid proof.

use std::{
    net::SocketAddr,
    time::{Duration, Instant},
};

use super::challenge::{Outcome, Twin};
use crate::node::Epoch;

/// Number of consecutive unanswered challenges after which the duplicate process is considered gone.
const MISSED: u8 = 3;

/// State of the duplicate process, if there is one.
#[derive(Debug, Default)]
pub(super) struct Duplicates {
    other: Option<Other>,
    /// The last generation, signed by another process, that this node superseded by raising its own epoch.
    outlived: Option<Outlived>,
}

#[derive(Debug)]
struct Other {
    /// The address at which the duplicate responds.
    at: SocketAddr,
    /// Epoch in the duplicate's most recent proof.
    epoch: Epoch,
    missed: u8,
}

#[derive(Debug)]
struct Outlived {
    instance: u64,
    epoch: Epoch,
    /// Time at which the other process was last seen to raise its epoch in turn.
    grew_at: Option<Instant>,
}

/// The reaction to a later generation of this node that another process has signed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Rivalry {
    /// The other process may no longer be running, so this node supersedes it with a higher epoch.
    Outlive,
    /// The other process raised its epoch after this node did, so it is running. Holds true the first time this is
    /// detected.
    Grows(bool),
}

/// The effect of a finished challenge on duplicate tracking.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Meeting {
    /// A duplicate process responded. The flag is true if it was not known before.
    Met(Twin, bool),
    /// The known duplicate has missed too many challenges. Holds its last known epoch.
    Gone(Epoch),
    /// Nothing changed, or there is no duplicate.
    Nothing,
}

impl Duplicates {
    /// Returns the address of the duplicate process, if there is one.
    pub(super) fn addr(&self) -> Option<SocketAddr> {
        self.other.as_ref().map(|other| other.at)
    }

    /// Decides how to react to a later generation of this node that another process has signed. Two duplicates that
    /// cannot reach each other would raise their epochs forever, so this node holds back for `quiet` after seeing the
    /// other one raise its epoch.
    pub(super) fn weigh(&mut self, instance: u64, epoch: Epoch, quiet: Duration, now: Instant) -> Rivalry {
        if let Some(known) = self.outlived.as_mut().filter(|known| known.instance == instance) {
            if known.grew_at.is_some_and(|at| now < at + quiet) {
                return Rivalry::Grows(false);
            }
            if epoch > known.epoch {
                known.epoch = epoch;
                return Rivalry::Grows(known.grew_at.replace(now).is_none());
            }
        }
        self.outlived = Some(Outlived { instance, epoch, grew_at: None });
        Rivalry::Outlive
    }

    /// Records the outcome of a challenge sent to `to`.
    pub(super) fn note_outcome(&mut self, to: SocketAddr, outcome: Outcome) -> Meeting {
        if let Outcome::Twin(twin) = outcome {
            let is_news = self.other.is_none();
            self.other = Some(Other { at: to, epoch: twin.life.epoch(), missed: 0 });
            return Meeting::Met(twin, is_news);
        }
        match &mut self.other {
            Some(other) if other.at == to => {
                other.missed += 1;
                if other.missed < MISSED {
                    return Meeting::Nothing;
                }
                let last = other.epoch;
                self.other = None;
                Meeting::Gone(last)
            }
            Some(_) | None => Meeting::Nothing,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{
        super::fixture::{peer, start},
        *,
    };

    #[test]
    fn the_other_process_is_gone_after_three_challenges_without_an_answer() {
        let twin = Twin { life: peer(3), instance: 2, has_stopped: false };
        let mut duplicates = Duplicates::default();
        let mut ask = |outcome| duplicates.note_outcome(peer(3).addr(), outcome);
        let (met, none) = (Outcome::Twin(twin), Outcome::Nobody);
        assert_eq!(ask(none), Meeting::Nothing, "a stranger said that there is one");
        assert_eq!(ask(met), Meeting::Met(twin, true));
        assert_eq!((ask(none), ask(met)), (Meeting::Nothing, Meeting::Met(twin, false)));
        assert_eq!(
            [ask(none), ask(Outcome::Myself), ask(none)],
            [Meeting::Nothing, Meeting::Nothing, Meeting::Gone(peer(3).epoch())]
        );
        assert_eq!(duplicates.addr(), None);
    }

    #[test]
    fn two_that_cannot_reach_each_other_do_not_outlive_one_another_for_ever() {
        let start = start();
        let quiet = Duration::from_secs(10);
        let mut duplicates = Duplicates::default();
        let mut weigh =
            |epoch, seconds| duplicates.weigh(7, Epoch(epoch), quiet, start + Duration::from_secs(seconds));
        assert_eq!(weigh(10, 0), Rivalry::Outlive);
        assert_eq!(weigh(12, 1), Rivalry::Grows(true), "this node has lived as 11 meanwhile");
        assert_eq!((weigh(12, 2), weigh(14, 3)), (Rivalry::Grows(false), Rivalry::Grows(false)));
        assert_eq!(weigh(12, 20), Rivalry::Outlive, "others only remember it");
    }
}
