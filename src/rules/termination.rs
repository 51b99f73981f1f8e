//! Schedules the requests to the cloud about members that are down, and publishes the answers.
//!
//! Each agent publishes its instance in a reserved gossip tag. When a member fails or leaves, the agent that has run
//! longest asks the cloud, and lists the instances that are terminated or shutting down in a second tag. A member counts as
//! terminated only while it is down and its latest instance is on such a list. A node whose volume moves to a new instance keeps its id
//! but publishes that instance, so the confirmation does not follow it.
//!
//! Gossip does not name the instance of a voter that it has forgotten, or whose agent has restarted while the cloud did not
//! list it. The stored one counts then. Only the voters are sure to know it, so each of them asks. They do so even while that
//! agent is alive, to learn whether it has moved: see [`Host::to_store`].
//!
//! Kubernetes keeps no record of a deleted pod. Its absence counts only for an agent with the member's own *scope*, which
//! looks where that member has found itself. If an agent cannot ask, it says so in its tag, and the next one asks too.

#[cfg(test)]
mod model_check;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use chronik_core::{
    membership::{Membership, ReservedTag},
    node::{Epoch, NodeId},
    seats::{Consequence, Departure, Host, VoterHosts},
};

/// Minimum interval between two requests to the cloud. EC2 takes a minute or so to terminate an instance.
const MIN_INTERVAL: Duration = Duration::from_secs(10);
/// The same while a voter is missing, whose quorum the next host of a refresh would end.
const URGENT_INTERVAL: Duration = Duration::from_secs(2);
/// Maximum interval between requests about one instance, which is reached by those that stay stopped.
const MAX_INTERVAL: Duration = Duration::from_secs(600);
/// Interval after a failed request.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// The same while a voter is missing.
const URGENT_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// Time for which a confirmation stays published after its member was reaped, so that every agent sees it.
const RETENTION: Duration = Duration::from_secs(60);
/// Maximum number of instances in one request, and in the tag.
const MAX_INSTANCES: usize = 32;

/// Maximum number of agents that ask about one instance, which they reach while the cloud is down.
const MAX_CHECKERS: usize = 8;
/// The entry in [`ReservedTag::Terminated`] of an agent whose last request has failed.
const FAILING_MARK: &str = "!";

/// The results that the event loop publishes and acts on.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Terminations {
    /// The value of this agent's [`ReservedTag::Instance`].
    pub instance: Option<String>,
    /// The value of this agent's [`ReservedTag::Scope`].
    pub scope: Option<String>,
    /// The value of this agent's [`ReservedTag::Terminated`].
    pub confirmations: Option<String>,
    /// The terminated members, each with the start that ran on that instance.
    pub members: BTreeMap<NodeId, Epoch>,
}

impl Terminations {
    /// Returns the terminated members that have not returned since this was computed. Gossip may have forgotten them.
    pub fn current(&self, membership: &Membership) -> BTreeSet<NodeId> {
        let is_current = |(id, epoch): &(&NodeId, &Epoch)| {
            let member = membership.members.get(id);
            member.is_none_or(|member| member.epoch == **epoch && !member.status.is_active())
        };
        let current = self.members.iter().filter(is_current);
        current.map(|(id, _)| *id).collect()
    }
}

/// A member that runs on a known instance.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct CloudMember {
    id: NodeId,
    epoch: Epoch,
    is_active: bool,
    /// True if its host is stored, as those of the voters are.
    is_voter: bool,
    /// False if only the stored host names its instance.
    is_announced: bool,
    instance: String,
    scope: Option<String>,
    /// The value of its [`ReservedTag::Terminated`].
    confirmations: String,
}

impl CloudMember {
    /// Returns the members whose instances are known from gossip, or from the stored `hosts` of the voters.
    pub fn all(membership: &Membership, hosts: &VoterHosts) -> Vec<Self> {
        let listed = &membership.members;
        let forgotten = hosts.voters().filter(|id| !listed.contains_key(id));

        let ids = listed.keys().copied().chain(forgotten);
        ids.filter_map(|id| Self::of(id, membership, hosts))
            .collect()
    }

    fn of(id: NodeId, membership: &Membership, hosts: &VoterHosts) -> Option<Self> {
        let Host { instance, scope } = hosts.last_host(id, membership)?;
        let member = membership.members.get(&id);
        let tag = |tag: ReservedTag| tag.of(&member?.tags);

        Some(Self {
            id,
            epoch: member.map_or(Epoch(0), |member| member.epoch),
            is_active: member.is_some_and(|member| member.status.is_active()),
            is_voter: hosts.host_of(&id).is_some(),
            is_announced: tag(ReservedTag::Instance).is_some(),
            instance,
            scope,
            confirmations: tag(ReservedTag::Terminated).unwrap_or_default().to_owned(),
        })
    }

    /// Returns true unless its agent runs and announces this instance.
    fn needs_check(&self) -> bool {
        !self.is_active || !self.is_announced
    }

    fn provider(&self) -> &str {
        self.instance.split(':').next().unwrap_or_default()
    }

    fn has_scope_of(&self, other: &Self) -> bool {
        self.scope.is_some() && self.scope == other.scope
    }

    fn is_failing(&self) -> bool {
        self.confirmations.split(',').any(|it| it == FAILING_MARK)
    }
}

/// Returns true if any known instance may have to be checked.
pub fn has_doubt(membership: &Membership, hosts: &VoterHosts) -> bool {
    let down = membership
        .members
        .values()
        .filter(|it| !it.status.is_active());
    let ids = down.map(|member| member.id).chain(hosts.voters());

    let mut known = ids.filter_map(|id| CloudMember::of(id, membership, hosts));
    known.any(|member| member.needs_check())
}

/// Returns the members that are down, and whose instances are so surely gone that their data can be given up.
pub fn terminated(members: &[CloudMember]) -> BTreeMap<NodeId, Epoch> {
    let live = members.iter().filter(|member| member.is_active);
    let tags = Vec::from_iter(live.map(|member| member.confirmations.as_str()));

    let is_gone = |member: &&CloudMember| {
        !member.is_active
            && Departure::confirmed(&member.instance, tags.iter().copied())
                .is_some_and(|departure| departure.permits(Consequence::GiveUpData))
    };
    members
        .iter()
        .filter(is_gone)
        .map(|member| (member.id, member.epoch))
        .collect()
}

/// Schedules this agent's requests to the cloud, and remembers their results.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct InstanceChecks {
    /// The instances in doubt.
    schedule: BTreeMap<String, PendingCheck>,
    /// The instances that are gone, each with the last time at which its member was listed.
    gone: BTreeMap<String, Instant>,
    /// The members that another agent has confirmed, each with the last time at which it was listed. If that agent
    /// stops before all have reaped them, its successor must ask again, although it no longer lists them.
    confirmed_by_others: BTreeMap<NodeId, (CloudMember, Instant)>,
    not_before: Option<Instant>,
    /// True if the last request about an instance that is still in doubt has failed.
    is_failing: bool,
    /// True while a voter is missing.
    pub is_urgent: bool,
}

/// An instance that no live member announces, and that is not known to be gone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct PendingCheck {
    down_since: Instant,
    due_at: Instant,
    is_shutting_down: bool,
    /// True if this agent looks where the member has found itself.
    is_in_scope: bool,
}

impl InstanceChecks {
    /// Updates the confirmations and the schedule from `members`, and returns the instances that the agent `me` should
    /// ask the cloud about now, the most overdue first. Returns none during the pause after the last request.
    pub fn due(&mut self, members: &[CloudMember], me: NodeId, now: Instant) -> Vec<String> {
        self.expire_confirmations(members, now);
        let known = self.with_recently_reaped(members, now);
        self.update_schedule(&known, me, now);
        if self.not_before.is_some_and(|at| now < at) {
            return Vec::new();
        }

        let mut due: Vec<_> = self
            .schedule
            .iter()
            .filter(|(_, check)| check.due_at <= now)
            .collect();
        due.sort_by_key(|(_, check)| check.due_at);
        due.into_iter()
            .take(MAX_INSTANCES)
            .map(|(instance, _)| instance.clone())
            .collect()
    }

    /// Keeps each confirmation while its member is listed as down, and for [`RETENTION`] afterwards.
    fn expire_confirmations(&mut self, members: &[CloudMember], now: Instant) {
        for member in members {
            if !member.is_active
                && let Some(listed_at) = self.gone.get_mut(&member.instance)
            {
                *listed_at = now;
            }
        }
        self.gone
            .retain(|_, listed_at| now < *listed_at + RETENTION);
    }

    /// Returns `members`, and those that were reaped on another agent's confirmation within [`RETENTION`].
    fn with_recently_reaped(&mut self, members: &[CloudMember], now: Instant) -> Vec<CloudMember> {
        for member in members {
            self.confirmed_by_others.remove(&member.id);
        }
        self.confirmed_by_others
            .retain(|_, (_, listed_at)| now < *listed_at + RETENTION);

        let reaped = self.confirmed_by_others.values().map(|(member, _)| member);
        let known = members.iter().chain(reaped).cloned().collect();

        let confirmed = terminated(members);
        for member in members {
            if confirmed.contains_key(&member.id) && !self.gone.contains_key(&member.instance) {
                self.confirmed_by_others
                    .insert(member.id, (member.clone(), now));
            }
        }
        known
    }

    /// Schedules exactly the instances in doubt that `me` is responsible for. A new one is due at once.
    fn update_schedule(&mut self, members: &[CloudMember], me: NodeId, now: Instant) {
        let confirmed = terminated(members);
        let own = members.iter().find(|member| member.id == me);

        let mut schedule = BTreeMap::new();
        for member in members {
            let is_confirmed =
                confirmed.contains_key(&member.id) || self.gone.contains_key(&member.instance);
            let is_in_doubt = member.needs_check() && !is_confirmed;
            if is_in_doubt
                && let Some(own) = own
                && is_checker(own, member, members)
            {
                let first_check = PendingCheck {
                    down_since: now,
                    due_at: now,
                    is_shutting_down: false,
                    is_in_scope: false,
                };
                let mut check = *self.schedule.get(&member.instance).unwrap_or(&first_check);
                check.is_in_scope = own.has_scope_of(member);
                schedule.insert(member.instance.clone(), check);
            }
        }
        self.is_failing &= !schedule.is_empty();
        self.schedule = schedule;
    }

    /// Records the cloud's response about the instances in `asked`; `None` if the request failed. Returns those that
    /// are terminated.
    pub fn record(
        &mut self,
        asked: Vec<String>,
        response: Option<&BTreeMap<String, Departure>>,
        now: Instant,
    ) -> Vec<String> {
        let pause = match response {
            Some(_) if self.is_urgent => URGENT_INTERVAL,
            Some(_) => MIN_INTERVAL,
            None if self.is_urgent => URGENT_RETRY_INTERVAL,
            None => RETRY_INTERVAL,
        };
        self.not_before = Some(now + pause);
        self.is_failing = response.is_none();

        let mut gone = Vec::new();
        for instance in asked {
            let departure = response.and_then(|response| response.get(&instance));

            let mut is_gone = departure == Some(&Departure::Terminated);

            // The longer a member has been down, the less often its instance is checked.
            if let Some(check) = self.schedule.get_mut(&instance) {
                let down_for = now - check.down_since;
                check.due_at = now + (down_for / 10).min(MAX_INTERVAL);
                check.is_shutting_down |= departure == Some(&Departure::ShuttingDown);
                is_gone |= departure == Some(&Departure::Vanished) && check.is_in_scope;
            }
            if is_gone {
                self.gone.insert(instance.clone(), now);
                gone.push(instance);
            }
        }
        gone
    }

    /// Returns true if nothing is scheduled or published.
    pub fn is_idle(&self) -> bool {
        self.schedule.is_empty() && self.gone.is_empty()
    }

    /// Returns the value of this agent's [`ReservedTag::Terminated`]. Members that are still listed come first.
    pub fn confirmations(&self) -> Option<String> {
        let mut gone: Vec<_> = self.gone.iter().collect();
        gone.sort_by_key(|(_, seen)| std::cmp::Reverse(**seen));
        let terminated = gone
            .iter()
            .map(|(instance, _)| Departure::Terminated.confirmation(instance));
        let shutting_down = self
            .schedule
            .iter()
            .filter(|(instance, check)| {
                check.is_shutting_down && !self.gone.contains_key(*instance)
            })
            .map(|(instance, _)| Departure::ShuttingDown.confirmation(instance));

        let entries = terminated.chain(shutting_down);
        let mut digests: BTreeSet<_> = entries.take(MAX_INSTANCES).collect();
        if self.is_failing {
            digests.insert(FAILING_MARK.to_owned());
        }

        if digests.is_empty() {
            return None;
        }
        Some(Vec::from_iter(digests).join(","))
    }
}

/// Returns true if `me` asks about the instance of `down`.
///
/// The live agents with its provider take turns: first those with its scope, and among equals the one that has run longest,
/// and so has seen the most members. An isolated agent asks nothing, or a network outage would make every agent ask.
/// A voter does not wait for its turn if the others may not know the instance.
fn is_checker(me: &CloudMember, down: &CloudMember, members: &[CloudMember]) -> bool {
    let live = || members.iter().filter(|member| !member.needs_check());
    let is_isolated = members.iter().filter(|it| it.is_active).nth(1).is_none();
    if me.needs_check() || me.provider() != down.provider() || is_isolated {
        return false;
    }
    if me.is_voter && !down.is_announced {
        return true;
    }

    let turn = |agent: &CloudMember| (!agent.has_scope_of(down), agent.epoch, agent.id);
    let earlier =
        live().filter(|agent| agent.provider() == down.provider() && turn(agent) < turn(me));
    (1..)
        .zip(earlier)
        .all(|(count, agent)| count < MAX_CHECKERS && agent.is_failing())
}

#[cfg(test)]
mod tests {
    use chronik_core::seats::digest;

    use super::*;

    pub(crate) fn member(number: u8, instance: &str, is_active: bool) -> CloudMember {
        let (id, epoch) = ([number + 1; 16].try_into().unwrap(), Epoch(number.into()));
        CloudMember {
            id,
            epoch,
            is_active,
            is_voter: false,
            is_announced: true,
            instance: instance.to_owned(),
            scope: None,
            confirmations: String::new(),
        }
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "only differences between instants matter"
    )]
    pub(crate) fn start() -> Instant {
        Instant::now()
    }

    /// Returns the seconds in which member `me` asks about an instance that stays stopped.
    fn requests(members: &[CloudMember], me: usize, seconds: u64) -> Vec<u64> {
        let (mut checks, start) = (InstanceChecks::default(), start());
        let asks = |second: &u64| {
            let now = start + Duration::from_secs(*second);
            let due = checks.due(members, members[me].id, now);
            !due.is_empty() && checks.record(due, Some(&BTreeMap::new()), now).is_empty()
        };
        (0..seconds).filter(asks).collect()
    }

    #[test]
    fn one_agent_asks_and_backs_off() {
        let members = [
            member(0, "gce:a", true),
            member(1, "aws:b", true),
            member(2, "aws:c", true),
            member(3, "aws:d", false),
        ];
        assert_eq!(requests(&members, 1, 35), [0, 10, 20, 30]);
        assert!(requests(&members, 1, 3600).len() < 50);
        assert!(requests(&members, 0, 35).is_empty() && requests(&members, 2, 35).is_empty());
        assert!(
            requests(&members[2..], 0, 35).is_empty(),
            "the agent is isolated"
        );
    }

    #[test]
    fn every_voter_asks_about_an_instance_that_is_only_stored() {
        let voter = |number, instance, is_active, is_announced| CloudMember {
            is_voter: true,
            is_announced,
            ..member(number, instance, is_active)
        };

        for is_active in [false, true] {
            let members = [
                member(0, "aws:oldest", true),
                member(1, "aws:client", true),
                voter(2, "aws:a", true, true),
                voter(3, "aws:b", true, true),
                voter(4, "aws:stored", is_active, false),
            ];

            let asked = [0, 1, 2, 3, 4].map(|me| requests(&members, me, 1).len());

            assert_eq!(asked, [1, 0, 1, 1, 0]);
        }
    }

    #[test]
    fn next_agent_asks_while_the_earlier_ones_cannot() {
        let mut members = Vec::from_iter((0..12).map(|number| member(number, "aws:up", true)));
        members.push(member(12, "aws:down", false));
        let now = start();
        let mut checks = vec![InstanceChecks::default(); 12];

        let has_asked = Vec::from_iter((0..12).map(|at| {
            assert!(at == 11 || requests(&members, at + 1, 1).is_empty());
            let due = checks[at].due(&members, members[at].id, now);
            if due.is_empty() {
                return false;
            }
            checks[at].record(due, None, now);
            members[at].confirmations = checks[at].confirmations().unwrap();
            true
        }));
        assert_eq!(has_asked.iter().filter(|it| **it).count(), MAX_CHECKERS);

        let later = now + RETRY_INTERVAL;
        let due = checks[0].due(&members, members[0].id, later);
        checks[0].record(due, Some(&BTreeMap::new()), later);
        assert_eq!(checks[0].confirmations(), None);
    }

    #[test]
    fn agent_with_the_members_scope_asks_before_an_older_one() {
        let in_green = |member| CloudMember {
            scope: Some("green".to_owned()),
            ..member
        };
        let members = [
            member(0, "k8s:a", true),
            in_green(member(1, "k8s:b", true)),
            in_green(member(2, "k8s:c", false)),
        ];

        assert_eq!([0, 1].map(|me| requests(&members, me, 1).len()), [0, 1]);
    }

    #[test]
    fn next_checker_asks_again_about_a_member_that_it_has_just_reaped() {
        let mut first_checker = member(0, "aws:a", true);
        first_checker.confirmations = digest("aws:d");
        let next_checker = member(1, "aws:b", true);
        let newcomer = member(2, "aws:c", true);
        let reaped = member(3, "aws:d", false);
        let me = next_checker.id;
        let now = start();
        let mut checks = InstanceChecks::default();
        checks.due(&[first_checker, next_checker.clone(), reaped], me, now);

        let remaining = [next_checker, newcomer];

        assert_eq!(checks.due(&remaining, me, now), ["aws:d"]);
        assert!(checks.due(&remaining, me, now + RETENTION).is_empty());
    }

    #[test]
    fn confirmation_outlasts_the_member_briefly() {
        let members = [
            member(0, "aws:a", true),
            member(1, "aws:b", true),
            member(2, "aws:c", false),
        ];
        let (mut checks, now, me) = (InstanceChecks::default(), start(), members[0].id);
        let due = checks.due(&members, me, now);
        checks.record(
            due,
            Some(&[("aws:c".to_owned(), Departure::Terminated)].into()),
            now,
        );
        for (listed, seconds, is_published) in [(3, 600, true), (2, 659, true), (2, 660, false)] {
            assert!(
                checks
                    .due(&members[..listed], me, now + Duration::from_secs(seconds))
                    .is_empty()
            );
            assert_eq!(checks.confirmations().is_some(), is_published);
        }
    }
}
