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
