//! Adds a gossip key to a running cluster by a rolling restart.
//!
//! Agents with and without a key cannot talk. An agent that has gained a key therefore goes on without it, and only
//! announces its id. Once every member announces the same, each agent restarts with the key.

use std::time::{Duration, Instant};

use crate::{
    membership::{Member, Membership, ReservedTag},
    node::NodeId,
};

/// Time for which a member that has stopped still counts, because it may be restarting.
const RESTART_TIME: Duration = Duration::from_secs(60);
/// Time for which the last announcement may spread before the agents restart.
const SPREAD_TIME: Duration = Duration::from_secs(2);
/// Time after which an agent that reaches nobody assumes that the others use the key already.
const SEARCH_TIME: Duration = Duration::from_secs(10);

/// Returns the members that would be cut off if the others began to use the key with the id `key`.
pub fn members_without<'a>(
    key: &'a str,
    membership: &'a Membership,
    now: Instant,
) -> impl Iterator<Item = &'a Member> {
    membership.members.values().filter(move |member| {
        let is_present = member.status.is_active() || now < member.since + RESTART_TIME;
        is_present && ReservedTag::PendingKey.of(&member.tags) != Some(key)
    })
}

/// Decides when an agent begins to use the key that it announces.
#[derive(Debug, Default)]
pub struct KeyRollout {
    /// Since when no member has lacked the key.
    complete_since: Option<Instant>,
}

impl KeyRollout {
    /// Returns true once the agent `me` must restart with its key. Call it several times a second.
    pub fn is_due(&mut self, me: NodeId, membership: &Membership, now: Instant) -> bool {
        let own = membership.members.get(&me);
        let key = own.and_then(|own| ReservedTag::PendingKey.of(&own.tags));
        if key.is_none_or(|key| members_without(key, membership, now).next().is_some()) {
            self.complete_since = None;
            return false;
        }

        let knows_others = membership.members.len() > 1;
        let wait = if knows_others {
            SPREAD_TIME
        } else {
            SEARCH_TIME
        };
        now >= *self.complete_since.get_or_insert(now) + wait
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        membership::{MemberStatus, Metadata},
        node::Epoch,
        signing::fixture::key,
    };

    const SECOND: Duration = Duration::from_secs(1);
    /// The time at which the last member stops for its restart.
    const STOP: u32 = 30;

    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    enum Mutant {
        IgnoresStoppedMembers,
        AcceptsAnyKey,
    }

    #[test]
    fn key_is_used_only_once_the_last_member_has_returned_with_it() {
        for downtime in [0, 1, 5, 59] {
            assert_eq!(
                second_of_use(downtime, "new", None),
                Some(STOP + downtime + 2)
            );
            assert_eq!(second_of_use(downtime, "mistyped", None), None);
        }
    }

    #[test]
    fn member_that_stays_away_delays_the_key_for_a_minute() {
        assert_eq!(second_of_use(200, "new", None), Some(STOP + 62));
    }

    /// With each injected bug, the first agent uses the key while a member that runs, or soon will, lacks it.
    #[test]
    fn check_catches_each_injected_bug() {
        let early = Some(STOP + 2);
        assert_eq!(
            second_of_use(5, "new", Some(Mutant::IgnoresStoppedMembers)),
            early
        );
        assert_eq!(
            second_of_use(0, "mistyped", Some(Mutant::AcceptsAnyKey)),
            early
        );
    }

    /// Returns when an agent with the key `new` begins to use it, if the last member restarts with `last_key`.
    fn second_of_use(downtime: u32, last_key: &str, mutant: Option<Mutant>) -> Option<u32> {
        #[expect(
            clippy::disallowed_methods,
            reason = "tests need an arbitrary start time"
        )]
        let start = Instant::now();
        let last_key = match mutant {
            Some(Mutant::AcceptsAnyKey) => "new",
            Some(Mutant::IgnoresStoppedMembers) | None => last_key,
        };
        let first = member(1, MemberStatus::Alive, Some("new"), start);
        let mut rollout = KeyRollout::default();

        (0..300).find(|second| {
            let last = if *second < STOP {
                member(2, MemberStatus::Alive, None, start)
            } else if *second < STOP + downtime {
                member(2, MemberStatus::Left, None, start + STOP * SECOND)
            } else {
                member(2, MemberStatus::Alive, Some(last_key), start)
            };
            let mut members = vec![
                first.clone(),
                member(3, MemberStatus::Alive, Some("new"), start),
            ];
            if last.status.is_active() || mutant != Some(Mutant::IgnoresStoppedMembers) {
                members.push(last);
            }

            let membership = Membership {
                index: 1,
                members: members.into_iter().map(|it| (it.id, it)).collect(),
            };
            rollout.is_due(first.id, &membership, start + *second * SECOND)
        })
    }

    fn member(
        number: u8,
        status: MemberStatus,
        pending_key: Option<&str>,
        since: Instant,
    ) -> Member {
        let id = key(number).id();
        let mut metadata = Metadata::placeholder(id);
        ReservedTag::PendingKey.write(&mut metadata.tags, pending_key);
        Member {
            id,
            addr: ([10, 0, 0, number], 7946).into(),
            status,
            metadata: metadata.into(),
            epoch: Epoch(1),
            since,
            last_heard: None,
            degraded: false,
            rtt: None,
            reach: None,
            coordinate: None,
        }
    }
}
