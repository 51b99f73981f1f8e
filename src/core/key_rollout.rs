//! Adds a gossip key to a running cluster by a rolling restart.
//!
//! Agents with and without a key cannot talk. An agent that has gained a key therefore goes on without it, and only
//! announces its id. It restarts with the key once every member announces the same, or a peer uses it already. Silence
//! shows neither, because the fault may be in this agent's own network.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    time::{Duration, Instant},
};

use crate::{
    membership::{Member, MemberStatus, Membership, ReservedTag},
    node::NodeId,
};

/// Time for which the last announcement may spread before the agents restart.
const SPREAD_TIME: Duration = Duration::from_secs(2);

/// Returns the members, up or down, that would be cut off if the others began to use the key with the id `key`.
pub fn members_without<'a>(
    key: &'a str,
    membership: &'a Membership,
) -> impl Iterator<Item = &'a Member> {
    let members = membership.members.values();
    members.filter(move |member| ReservedTag::PendingKey.of(&member.tags) != Some(key))
}

/// What an agent does about the key that it announces.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeyStep {
    /// It goes on without the key.
    Wait,
    /// It restarts with the key if the agent at any of these addresses answers a request that is encrypted with it.
    Ask(BTreeSet<SocketAddr>),
    /// It restarts with the key.
    Use,
}

/// Decides when an agent begins to use the key that it announces.
#[derive(Debug)]
pub struct KeyRollout {
    /// The members of the previous run that this one has not seen.
    unseen: BTreeMap<SocketAddr, NodeId>,
    /// Since when no member has lacked the key.
    complete_since: Option<Instant>,
}

impl KeyRollout {
    /// `remembered` are the members of the agent's previous run.
    pub fn new(remembered: BTreeMap<SocketAddr, NodeId>) -> Self {
        Self {
            unseen: remembered,
            complete_since: None,
        }
    }

    /// Returns the next step of the agent `me`. `seeds` is `None` until every provider has answered. Call it several
    /// times a second.
    pub fn step(
        &mut self,
        me: NodeId,
        membership: &Membership,
        seeds: Option<&BTreeSet<SocketAddr>>,
        now: Instant,
    ) -> KeyStep {
        let members = &membership.members;
        let own = members.get(&me);
        let Some(key) = own.and_then(|own| ReservedTag::PendingKey.of(&own.tags)) else {
            return KeyStep::Wait;
        };

        self.unseen.retain(|_, id| !members.contains_key(id));
        for member in members.values() {
            self.unseen.remove(&member.addr);
        }
        let is_listed = |addr| seeds.is_none_or(|seeds| seeds.contains(addr));
        let knows_all = members.len() > 1 && !self.unseen.keys().any(is_listed);

        if knows_all && members_without(key, membership).next().is_none() {
            let since = *self.complete_since.get_or_insert(now);
            return if now >= since + SPREAD_TIME {
                KeyStep::Use
            } else {
                KeyStep::Wait
            };
        }
        self.complete_since = None;

        // A new host may use the key too early. Following it would cut off the members that run without it.
        if members_without(key, membership).any(|member| member.status == MemberStatus::Alive) {
            return KeyStep::Wait;
        }
        let mut silent = seeds.cloned().unwrap_or_default();
        silent.extend(self.unseen.keys());
        silent.extend(members.values().map(|member| member.addr));
        for member in members.values() {
            if member.status == MemberStatus::Alive {
                silent.remove(&member.addr);
            }
        }
        KeyStep::Ask(silent)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{membership::Metadata, node::Epoch, signing::fixture::key};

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
        for downtime in [0, 1, 5, 59, 200] {
            assert_eq!(
                second_of_use(downtime, "new", None),
                Some(STOP + downtime + 2)
            );
            assert_eq!(second_of_use(downtime, "mistyped", None), None);
        }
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

    #[test]
    fn agent_that_misses_members_only_asks_whether_they_use_the_key() {
        let start = start();
        let [first, second, third] =
            [1, 2, 3].map(|number| member(number, MemberStatus::Alive, Some("new"), start));
        let plain = member(2, MemberStatus::Alive, None, start);
        let silent = member(2, MemberStatus::Suspect, None, start);
        let all = BTreeSet::from([first.addr, second.addr, third.addr]);
        let ask = |members: &[&Member]| KeyStep::Ask(members.iter().map(|it| it.addr).collect());

        for (other, seeds, expected) in [
            (None, Some(&all), ask(&[&second, &third])),
            (None, Some(&BTreeSet::new()), ask(&[&second, &third])),
            (Some(&second), Some(&all), ask(&[&third])),
            (Some(&second), None, ask(&[&third])),
            (Some(&second), Some(&BTreeSet::new()), KeyStep::Use),
            (Some(&silent), Some(&all), ask(&[&second, &third])),
            (Some(&plain), Some(&all), KeyStep::Wait),
        ] {
            let mut rollout =
                KeyRollout::new([(second.addr, second.id), (third.addr, third.id)].into());
            let members = membership([&first].into_iter().chain(other).cloned());

            rollout.step(first.id, &members, seeds, start);
            let step = rollout.step(first.id, &members, seeds, start + 3_600 * SECOND);

            assert_eq!(step, expected, "{other:?}, {seeds:?}");
        }
    }

    /// Returns when an agent with the key `new` begins to use it, if the last member restarts with `last_key`.
    fn second_of_use(downtime: u32, last_key: &str, mutant: Option<Mutant>) -> Option<u32> {
        let start = start();
        let last_key = match mutant {
            Some(Mutant::AcceptsAnyKey) => "new",
            Some(Mutant::IgnoresStoppedMembers) | None => last_key,
        };
        let first = member(1, MemberStatus::Alive, Some("new"), start);
        let mut rollout = KeyRollout::new(BTreeMap::new());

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

            let now = start + *second * SECOND;
            rollout.step(first.id, &membership(members), None, now) == KeyStep::Use
        })
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "tests need an arbitrary start time"
    )]
    fn start() -> Instant {
        Instant::now()
    }

    fn membership(members: impl IntoIterator<Item = Member>) -> Membership {
        Membership {
            index: 1,
            members: members.into_iter().map(|it| (it.id, it)).collect(),
        }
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
