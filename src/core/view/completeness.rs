//! Decides whether this agent's view is complete. `src/core/view/README.md` describes the rule for users.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use super::{host::Host, inputs::ViewInputs, usable::Completeness};
use crate::{
    discovery::ProviderSeeds,
    membership::{Member, MemberStatus, standing},
    node::NodeId,
};

/// Time without an arrival after which no running agent is expected. It is the longest wait between two attempts to join.
const SETTLE_TIME: Duration = Duration::from_secs(3);
/// The same for members of the previous run if all agents have restarted, because some may not be running yet.
const RESTART_TIME: Duration = Duration::from_secs(15);
/// Ends those waits in a fleet where members arrive all the time.
const MAX_WAIT: Duration = Duration::from_secs(60);
/// A member that started this many milliseconds before this agent has not restarted with it, and knows all others.
const SENIORITY_MS: u64 = 60_000;
/// Time after which an agent that reaches neither the other agents nor their services concludes that they are gone.
const DOUBT_TIME: Duration = Duration::from_secs(300);
/// Gossip is also stale after a pause, or if voters are silent. A message within this time shows that it still works.
const RECENT_CONTACT: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct CompletenessRule {
    remembered: BTreeMap<SocketAddr, NodeId>,
    started_at: Instant,
    /// The last time at which the agent had no contact with the others.
    isolated_at: Instant,
    /// The last time at which the live members became more.
    arrival_at: Instant,
    live_members: usize,
}

impl CompletenessRule {
    pub(super) fn new(remembered: BTreeMap<SocketAddr, NodeId>, now: Instant) -> Self {
        Self {
            remembered,
            started_at: now,
            isolated_at: now,
            arrival_at: now,
            live_members: 1,
        }
    }

    pub(super) fn remembers(&self, member: &Member) -> bool {
        self.remembered.get(&member.addr) == Some(&member.id)
    }

    pub(super) fn update(
        &mut self,
        before: Completeness,
        inputs: &ViewInputs<'_>,
        hosts: &BTreeMap<NodeId, Host>,
        now: Instant,
    ) -> Completeness {
        let live_members = inputs.membership.active().count();
        if live_members > self.live_members {
            self.arrival_at = now;
        }
        self.live_members = live_members;

        if is_searching(inputs, now - self.started_at)
            || (before == Completeness::Joining
                && awaits_first_listing(inputs)
                && !trusts_another(inputs))
            || hears_nobody(inputs, now)
            || has_lost_the_others(inputs, hosts, now)
        {
            self.isolated_at = now;
            return match before {
                Completeness::Joining => Completeness::Joining,
                Completeness::CutOff | Completeness::Complete => Completeness::CutOff,
            };
        }

        // Members arrive one by one, both at the start and after a loss of contact.
        let wait = match before {
            Completeness::Joining => self.join_wait(inputs, hosts, now),
            Completeness::CutOff if hosts.values().any(Host::is_unaccounted_for) => SETTLE_TIME,
            Completeness::CutOff | Completeness::Complete => return Completeness::Complete,
        };
        let quiet_since = self.isolated_at.max(self.arrival_at);
        if now < quiet_since + wait && now < self.isolated_at + MAX_WAIT {
            return before;
        }
        Completeness::Complete
    }

    /// Returns how long a new agent waits for the next member. It is zero if none is known to be missing.
    fn join_wait(
        &self,
        inputs: &ViewInputs<'_>,
        hosts: &BTreeMap<NodeId, Host>,
        now: Instant,
    ) -> Duration {
        let is_senior =
            |member: &Member| member.epoch.0.saturating_add(SENIORITY_MS) < inputs.me.epoch().0;
        let knows_senior = inputs.membership.active().any(is_senior);

        let misses_remembered = self.remembered.values().any(|id| !hosts.contains_key(id));
        if misses_remembered && !knows_senior {
            return RESTART_TIME;
        }

        let addrs: BTreeSet<_> = hosts.values().map(|host| host.member.addr).collect();
        let mut seeds = inputs.providers.iter().flat_map(|seeds| seeds.addrs());
        let misses_seed = !knows_senior && seeds.any(|seed| !addrs.contains(&seed));

        let lacks_details = |host: &Host| {
            host.has_pending_probe(now) || (host.member.status.is_active() && !host.has_metadata)
        };
        if misses_remembered
            || misses_seed
            || awaits_first_listing(inputs)
            || hosts.values().any(lacks_details)
        {
            return SETTLE_TIME;
        }
        Duration::ZERO
    }
}

/// Returns true if this agent has met no other yet, although its providers list some or have not answered.
fn is_searching(inputs: &ViewInputs<'_>, uptime: Duration) -> bool {
    let own = inputs.me.addr();
    let has_waited = uptime >= DOUBT_TIME;

    let may_list_others = |seeds: &Arc<ProviderSeeds>| {
        // A static list still names the other hosts after the fleet has shrunk to this one.
        let is_outdated =
            has_waited && seeds.traits().is_fixed && seeds.addrs().any(|addr| addr == own);
        let lists_others = seeds.addrs().any(|addr| addr != own);
        !seeds.has_answered() || (lists_others && !is_outdated)
    };
    !inputs.has_joined && inputs.providers.iter().any(may_list_others)
}

/// Returns true if this agent ignores a member that a provider may list once it answers.
fn awaits_first_listing(inputs: &ViewInputs<'_>) -> bool {
    inputs.providers.iter().any(|seeds| !seeds.has_answered())
        && inputs.others().any(standing::is_ignored)
}

fn trusts_another(inputs: &ViewInputs<'_>) -> bool {
    let mut members = inputs.membership.members.values();
    members.any(|member| member.id != inputs.me.id && standing::is_trusted(member))
}

/// Returns true if the members that gossip still lists as live have all fallen silent.
pub(super) fn hears_nobody(inputs: &ViewInputs<'_>, now: Instant) -> bool {
    let was_heard = |member: &Member| {
        member
            .last_heard
            .is_some_and(|at| now < at + RECENT_CONTACT)
    };
    let has_others = inputs.others().next().is_some();
    inputs.is_stale && has_others && !inputs.others().any(was_heard)
}

/// Returns true if the failures that this agent sees are more likely its own: it is left alone, or with fewer members
/// than have failed although their services work.
fn has_lost_the_others(
    inputs: &ViewInputs<'_>,
    hosts: &BTreeMap<NodeId, Host>,
    now: Instant,
) -> bool {
    let mut lost = hosts
        .values()
        .filter(|host| host.member.status == MemberStatus::Failed && host.is_unaccounted_for());

    let is_alone = !inputs
        .others()
        .any(|member| member.status == MemberStatus::Alive);
    if is_alone {
        let may_return = |host: &Host| {
            let is_forgotten = !inputs.membership.members.contains_key(&host.member.id);
            !is_forgotten && now < host.hold_start() + DOUBT_TIME
        };
        return lost.any(|host| host.is_serving(now) || may_return(host));
    }

    let serving = lost.filter(|host| host.is_serving(now)).count();
    serving > inputs.membership.active().count()
}
