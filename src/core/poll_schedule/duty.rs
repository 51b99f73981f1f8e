//! Chooses the agents that poll a provider whose API quota is shared.
//!
//! Agents with the same spec get the same result, so a few can poll for all. Gossip introduces any node that they find to the
//! rest. Each agent announces a digest of such specs, and whether the provider is failing. From the member list, every
//! agent then derives the same ranking, without any further message.

use std::{
    collections::BTreeSet,
    net::SocketAddr,
    time::{Duration, Instant},
};

use crate::{
    membership::{Member, Membership, ReservedTag, datacenter, standing},
    node::{NodeId, Role},
    quorum::{Missing, Quorum},
};

/// Number of agents of a group that poll. The others take over if these fail.
const POLLING_AGENTS: usize = 3;
/// Time without a message from any member after which an agent with a stale view counts as cut off.
const ISOLATED_AFTER: Duration = Duration::from_secs(2);
/// Time for which a voter polls for itself after another has gone missing. Its replacement depends on a current list.
const WATCH_MISSING_VOTER: Duration = Duration::from_hours(1);
/// The suffix of a digest whose provider is failing.
const FAILING: char = '!';

/// The agents that use the same provider spec.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct PollGroup(u32);

impl PollGroup {
    pub(super) fn of(spec: &str) -> Self {
        Self(crc32fast::hash(spec.as_bytes()))
    }

    /// Returns whether this group's provider is failing on `member`, or `None` if the member does not use it.
    fn is_failing_on(self, member: &Member) -> Option<bool> {
        let announced = ReservedTag::Seeds.of(&member.tags)?;
        let is_this_group =
            |entry: &&str| u32::from_str_radix(entry.trim_end_matches(FAILING), 16) == Ok(self.0);

        let entry = announced.split(',').find(is_this_group)?;
        Some(entry.ends_with(FAILING))
    }
}

/// Returns the value of [`ReservedTag::Seeds`], given the spec of each provider with a shared quota and whether it is
/// failing.
pub fn announcement<'a>(providers: impl Iterator<Item = (&'a str, bool)>) -> Option<String> {
    let mut entries = Vec::new();
    for (spec, is_failing) in providers {
        let mut entry = format!("{:08x}", PollGroup::of(spec).0);
        if is_failing {
            entry.push(FAILING);
        }
        entries.push(entry);
    }

    if entries.is_empty() {
        return None;
    }
    Some(entries.join(","))
}

/// Returns true if the agent `me` ranks among the trusted ones that poll, and others may be on standby.
pub(crate) fn polls_for_others(me: NodeId, membership: &Membership) -> bool {
    fn group_of(member: &Member) -> Option<(&str, Option<&str>)> {
        Some((
            ReservedTag::Seeds.of(&member.tags)?,
            datacenter::of(&member.tags),
        ))
    }

    let Some(own_group) = membership.members.get(&me).and_then(group_of) else {
        return false;
    };

    // The members are sorted by id.
    let mut pollers = membership
        .active()
        .filter(|member| group_of(member) == Some(own_group) && standing::is_trusted(member))
        .take(POLLING_AGENTS);
    membership.members.len() > POLLING_AGENTS && pollers.any(|member| member.id == me)
}

/// An agent's part in polling a provider.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Duty {
    /// It cannot rely on others: it has no contact with them, or it is a server that waits for a bootstrap or for more
    /// servers.
    Searching,
    /// It polls regularly.
    Polling,
    /// Other members of its group poll for it.
    Standby { group_size: u32 },
}

/// What the schedule needs to know about the cluster.
#[derive(Debug, Clone, Copy)]
pub struct PollView<'a> {
    pub me: NodeId,
    pub membership: &'a Membership,
    pub quorum: &'a Quorum,
    /// True if this agent knows of a bootstrapped cluster.
    pub has_cluster: bool,
    /// True if this node is one of that cluster's voters.
    pub is_voter: bool,
    /// The provider's last result.
    pub seeds: &'a [SocketAddr],
}

impl PollView<'_> {
    /// Returns this agent's duty. `group` is `None` for a provider without a shared quota.
    ///
    /// An agent searches if it is cut off, or is a server that still waits for a bootstrap or for more servers.
    /// Otherwise it polls, unless `POLLING_AGENTS` members of its group in its datacenter rank ahead of it and it
    /// misses no fellow voter. `is_failing` is true if this agent's last poll failed.
    pub(super) fn duty(&self, group: Option<PollGroup>, is_failing: bool, now: Instant) -> Duty {
        let Some(me) = self.membership.members.get(&self.me) else {
            return Duty::Searching;
        };

        // `expect` is `--bootstrap-expect`, and `expect_met` is true if at least that many servers are alive.
        let expects_servers = me.role == Role::Server && self.quorum.expect.is_some();
        let awaits_servers = expects_servers && !(self.quorum.expect_met && self.has_cluster);
        if awaits_servers || self.is_cut_off(now) {
            return Duty::Searching;
        }

        let Some(group) = group else {
            return Duty::Polling;
        };
        if self.misses_fellow_voter(me, now) {
            return Duty::Polling;
        }

        // Only members of the same datacenter can poll for this agent, because a spec without a region returns
        // different instances in each datacenter.
        let own_datacenter = datacenter::of(&me.tags);
        let mut group_size = 1;
        let mut ahead = 0;
        for member in self.others() {
            let Some(is_failing_there) = group.is_failing_on(member) else {
                continue;
            };
            if datacenter::of(&member.tags) != own_datacenter {
                continue;
            }

            group_size += 1;
            // Agents whose provider works come first, and then those with the lowest ids.
            // An untrusted agent cannot vouch for newcomers, so servers do not leave the polling to it.
            let may_stand_in = me.role != Role::Server || standing::is_trusted(member);
            if may_stand_in && (is_failing_there, member.id) < (is_failing, self.me) {
                ahead += 1;
            }
        }

        if ahead < POLLING_AGENTS {
            Duty::Polling
        } else {
            Duty::Standby { group_size }
        }
    }

    /// Returns the number of seeds and voters that are down. Their replacements may soon be listed.
    pub(super) fn losses(&self) -> usize {
        let members = self.membership.members.values();
        let mut down = members
            .filter(|member| !member.status.is_active())
            .peekable();
        if down.peek().is_none() {
            return self.quorum.missing.len();
        }

        let seeds = BTreeSet::from_iter(self.seeds);
        let lost_seeds = down.filter(|member| seeds.contains(&member.addr)).count();

        lost_seeds + self.quorum.missing.len()
    }

    /// Returns when the latest member arrived that is ignored, because no provider has listed it.
    pub(super) fn last_unlisted_arrival(&self) -> Option<Instant> {
        let ignored = self.others().filter(|member| standing::is_ignored(member));
        ignored.map(|member| member.since).max()
    }

    /// Returns true if this node has a vote or may get one.
    pub(super) fn may_vote(&self) -> bool {
        let me = self.membership.members.get(&self.me);
        let is_server = me.is_some_and(|me| me.role == Role::Server);
        is_server && (self.has_cluster || self.quorum.expect.is_some())
    }

    /// Returns true if this node is a voter, and another has recently gone missing.
    fn misses_fellow_voter(&self, me: &Member, now: Instant) -> bool {
        // A voter that this agent has never seen has been missing since the agent's start.
        let is_recent =
            |voter: &Missing| now < voter.since.unwrap_or(me.since) + WATCH_MISSING_VOTER;
        self.is_voter && self.quorum.missing.iter().any(is_recent)
    }

    /// Returns true if this agent has no other members, or only members that it no longer hears.
    fn is_cut_off(&self, now: Instant) -> bool {
        if !self.quorum.stale {
            return self.others().next().is_none();
        }

        let is_heard = |member: &Member| {
            member
                .last_heard
                .is_some_and(|at| now < at + ISOLATED_AFTER)
        };
        !self.others().any(is_heard)
    }

    fn others(&self) -> impl Iterator<Item = &Member> {
        self.membership
            .active()
            .filter(|member| member.id != self.me)
    }
}
