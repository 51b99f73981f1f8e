//! Decides whether the local copy of a partition has every message that its leader has.
//!
//! A follower stores its position apart from its messages, so it can have a gap although it is in sync and has no lag.
//! The files show the gaps. Each one counts only once the servers have confirmed it, because the leader may have the same
//! gap, and because the server may keep messages where the agent does not look, as in a remote archive.

use std::ops::Range;

use super::kafka::NextMessage;
use crate::driver::Fault;

/// What is known about one partition before any gap is examined.
#[derive(Debug, Clone)]
pub(super) struct Offsets {
    /// The offsets that the copy must have, as far as the leader has them.
    pub(super) wanted: Range<i64>,
    /// The offset at which the local server goes on copying. It is read before the files.
    pub(super) position: i64,
    /// The offsets in the local files.
    pub(super) held: Vec<Range<i64>>,
}

/// The two questions about a gap in the files.
pub(super) trait Witnesses {
    /// Asks the leader for its first message from `offset` on.
    async fn next_on_leader(&self, offset: i64) -> Result<NextMessage, Fault>;

    /// Asks the local server for the offset of its first message from `timestamp` on.
    async fn local_offset_at(&self, timestamp: i64) -> Result<i64, Fault>;
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Outcome {
    Whole,
    /// The server has yet to copy the rest.
    Behind,
    /// The server has a message that its files do not show.
    Hidden,
    /// The leader has messages at these offsets, which the server has passed without them.
    Gap(Range<i64>),
}

pub(super) async fn judge(offsets: Offsets, witnesses: &impl Witnesses) -> Result<Outcome, Fault> {
    for gap in gaps(offsets.wanted, offsets.held) {
        if gap.start >= offsets.position {
            return Ok(Outcome::Behind);
        }

        let passed = gap.start..gap.end.min(offsets.position);
        match witnesses.next_on_leader(gap.start).await? {
            NextMessage::Uncommitted => return Ok(Outcome::Behind),
            NextMessage::At { offset, timestamp } if offset < passed.end => {
                let found = witnesses.local_offset_at(timestamp).await?;
                if passed.contains(&found) {
                    return Ok(Outcome::Hidden);
                }
                return Ok(Outcome::Gap(passed));
            }
            NextMessage::At { offset, .. } if offset < gap.end => return Ok(Outcome::Behind),
            NextMessage::At { .. } | NextMessage::Missing => {}
        }
    }
    Ok(Outcome::Whole)
}

/// Returns the parts of `wanted` that are in none of the `held` ranges, in ascending order.
fn gaps(wanted: Range<i64>, mut held: Vec<Range<i64>>) -> Vec<Range<i64>> {
    held.sort_by_key(|range| range.start);
    held.push(wanted.end..wanted.end);

    let mut gaps = Vec::new();
    let mut next = wanted.start;
    for range in held {
        let gap = next..range.start.min(wanted.end);
        if !gap.is_empty() {
            gaps.push(gap);
        }
        next = next.max(range.end);
    }
    gaps
}

#[cfg(test)]
mod model_check {
    //! Explores every leader and follower of a log with five offsets, each of which either of them may lack.

    use futures_util::FutureExt as _;

    use super::*;

    const END: i64 = 5;

    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    enum Mutant {
        /// A follower without lag has every message.
        TrustsPosition,
        /// Every gap in the files is a loss.
        IgnoresLeader,
        /// The files show all that the server has.
        IgnoresLocalServer,
    }

    /// A message's timestamp equals its offset.
    #[derive(Debug)]
    struct World {
        leader: Vec<i64>,
        follower: Vec<i64>,
        position: i64,
        /// The follower's messages below this offset are in a remote archive.
        local_from: i64,
        mutant: Option<Mutant>,
    }

    #[test]
    fn copy_counts_exactly_if_it_has_the_leaders_messages() {
        assert_eq!(explore(None), Ok(()));
    }

    #[test]
    fn every_mutant_is_caught() {
        for (mutant, violation) in [
            (Mutant::TrustsPosition, "an incomplete copy counts"),
            (Mutant::IgnoresLeader, "a whole copy is reported"),
            (Mutant::IgnoresLocalServer, "a whole copy is reported"),
        ] {
            assert_eq!(explore(Some(mutant)), Err(violation), "{mutant:?}");
        }
    }

    fn explore(mutant: Option<Mutant>) -> Result<(), &'static str> {
        let subset = |bits: u32| Vec::from_iter((0..END).filter(|offset| bits >> offset & 1 == 1));
        for leader in 0..1 << END {
            for kept in 0..1 << END {
                for position in 0..=END {
                    for local_from in 0..=position {
                        let world = World {
                            leader: subset(leader),
                            follower: subset(leader & kept & ((1 << position) - 1)),
                            position,
                            local_from,
                            mutant,
                        };
                        world.check()?;
                    }
                }
            }
        }
        Ok(())
    }

    impl World {
        fn check(&self) -> Result<(), &'static str> {
            let in_files = self.follower.iter().filter(|it| **it >= self.local_from);
            let mut held = Vec::from_iter(in_files.rev().map(|offset| *offset..offset + 1));
            if self.mutant == Some(Mutant::TrustsPosition) {
                held.push(0..self.position);
            }
            let offsets = Offsets {
                wanted: 0..END,
                position: self.position,
                held,
            };
            let mut lacking = self.leader.iter().filter(|it| !self.follower.contains(it));
            let first_lacking = lacking.next();
            let has_skipped = first_lacking.is_some_and(|offset| *offset < self.position);

            let Some(Ok(outcome)) = judge(offsets, self).now_or_never() else {
                return Err("the rule gives no answer");
            };
            match outcome {
                Outcome::Whole if first_lacking.is_some() => Err("an incomplete copy counts"),
                Outcome::Gap(_) | Outcome::Hidden if self.local_from == 0 && !has_skipped => {
                    Err("a whole copy is reported")
                }
                Outcome::Gap(_) if !has_skipped => Err("a whole copy is reported"),
                Outcome::Hidden if self.local_from == 0 => Err("a gap is excused"),
                Outcome::Behind if self.position == END => Err("the wait never ends"),
                Outcome::Whole | Outcome::Gap(_) | Outcome::Hidden | Outcome::Behind => Ok(()),
            }
        }
    }

    impl Witnesses for World {
        async fn next_on_leader(&self, from: i64) -> Result<NextMessage, Fault> {
            let mut next = self.leader.iter().copied().find(|offset| *offset >= from);
            if self.mutant == Some(Mutant::IgnoresLeader) {
                next = Some(from);
            }
            Ok(next.map_or(NextMessage::Missing, |offset| NextMessage::At {
                offset,
                timestamp: offset,
            }))
        }

        async fn local_offset_at(&self, timestamp: i64) -> Result<i64, Fault> {
            let mut messages = self.follower.iter().copied();
            let found = messages.find(|offset| *offset >= timestamp);
            if self.mutant == Some(Mutant::IgnoresLocalServer) {
                return Ok(-1);
            }
            Ok(found.unwrap_or(-1))
        }
    }
}
