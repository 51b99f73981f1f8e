//! Decides whether the local server has caught up since its start, which makes its pod ready.
//!
//! Kubernetes deletes every unready pod of a rollout at once, so one server's fault must not make another unready. Only
//! the local server's own copies count, and only until it has caught up: later, they also fall behind when their
//! leader stops.
//!
//! Nothing is stored, because a record could outlive the process that it describes. A new agent assumes that its server
//! has just started, and one poll of a server that is current refutes that, whatever the other servers do.

use std::time::{Duration, Instant};

use chronik_core::shared_state::verdict::MemberState;

use crate::admission::Placement;

/// Time for which a server must stay current before its lag is ignored. Chronik lists a returning replica as in sync
/// until it has been behind for 10 s, and a placement can be 10 s old. With a slow poll, that is still less than the
/// chart's `minReadySeconds`.
const PROBATION: Duration = Duration::from_secs(25);

/// How far the running server has come. Reset it to the default whenever the server stops or starts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum CatchUp {
    /// The server is behind, or nothing shows yet that it is current.
    #[default]
    Pending,
    /// The server has been current since this time, but the evidence may predate its start.
    CurrentSince(Instant),
    /// The server has stayed current for long enough.
    Done,
}

/// What one poll shows about the local server's copies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OwnCopies {
    /// None is known to lack a write.
    Current,
    /// At least one lacks writes that another server has.
    Behind,
    /// They could not be checked.
    Unknown,
}

impl CatchUp {
    /// Takes the result of a poll into account.
    pub fn handle_poll(&mut self, copies: OwnCopies, now: Instant) {
        *self = match (*self, copies) {
            (Self::Done, _) | (_, OwnCopies::Unknown) => return,
            (_, OwnCopies::Behind) => Self::Pending,
            (Self::Pending, OwnCopies::Current) => Self::CurrentSince(now),
            (Self::CurrentSince(since), OwnCopies::Current) => {
                if now < since + PROBATION {
                    return;
                }
                Self::Done
            }
        };
    }

    /// Returns true while the server must not count as ready.
    pub fn is_pending(self) -> bool {
        self == Self::Pending
    }
}

impl OwnCopies {
    /// Judges the member `me`. `state` is the leader's verdict on its log, if there is one.
    pub fn of<M: Ord>(
        me: &M,
        has_leader: bool,
        state: Option<MemberState>,
        placement: &Placement<M>,
    ) -> Self {
        // A group without a current holder has no copy to catch up with, and may never get one.
        let lacks_writes = placement.groups.iter().any(|group| {
            group.holders.contains(me) && !group.current.is_empty() && !group.current.contains(me)
        });
        if lacks_writes || matches!(state, Some(MemberState::Behind | MemberState::Stalled)) {
            return Self::Behind;
        }

        // A verdict that calls the responding server down says nothing about its present run.
        let is_unchecked = placement.pending.is_some() && placement.unlisted.contains(me);
        if !has_leader || is_unchecked || state == Some(MemberState::Down) {
            return Self::Unknown;
        }
        Self::Current
    }
}

#[cfg(test)]
mod tests {
    use super::{
        OwnCopies::{Behind, Current, Unknown},
        *,
    };
    use crate::admission::{Redundancy, ReplicaGroup, fixture::start};

    #[test]
    fn only_the_own_replicas_count() {
        for (holders, current, expected) in [
            (&[1, 2, 3][..], &[1, 2, 3][..], Current),
            (&[1, 2, 3], &[1], Current),
            (&[2, 3], &[2], Current),
            (&[1, 2, 3], &[], Current),
            (&[1, 2, 3], &[2, 3], Behind),
        ] {
            let group = ReplicaGroup {
                name: "orders".to_owned(),
                redundancy: Redundancy::Replicated(2),
                holders: holders.iter().copied().collect(),
                current: current.iter().copied().collect(),
            };
            let placement = Placement::new(vec![group], Some("a replica is behind".to_owned()));

            let copies = OwnCopies::of(&1, true, None, &placement);

            assert_eq!(copies, expected, "{current:?} of {holders:?}");
        }
    }

    #[test]
    fn failed_check_counts_only_if_it_may_hide_an_own_replica() {
        for (unlisted, expected) in [(1, Unknown), (2, Current)] {
            let placement = Placement::unknown([unlisted].into(), "no list".to_owned());

            assert_eq!(OwnCopies::of(&1, true, None, &placement), expected);
        }
    }

    #[test]
    fn log_is_judged_by_the_leader() {
        for (has_leader, state, expected) in [
            (true, Some(MemberState::Current), Current),
            (true, None, Current),
            (true, Some(MemberState::Behind), Behind),
            (true, Some(MemberState::Stalled), Behind),
            (true, Some(MemberState::Down), Unknown),
            (false, None, Unknown),
        ] {
            let copies = OwnCopies::of(&1, has_leader, state, &Placement::default());

            assert_eq!(copies, expected, "{state:?}");
        }
    }

    #[test]
    fn lag_counts_until_the_server_has_stayed_current() {
        // Each poll has its second, its result, and whether the server is then pending.
        let polls = [
            (0, Unknown, true),
            (1, Current, false),
            (2, Unknown, false),
            (25, Current, false),
            (30, Unknown, false),
            (31, Behind, true),
            (32, Unknown, true),
            (40, Current, false),
            (65, Current, false),
            (66, Behind, false),
            (67, Unknown, false),
        ];
        let start = start();
        let mut catch_up = CatchUp::default();

        for (second, copies, is_pending) in polls {
            catch_up.handle_poll(copies, start + Duration::from_secs(second));

            assert_eq!(catch_up.is_pending(), is_pending, "at {second} s");
        }
    }
}
