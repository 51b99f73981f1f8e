//! Decides which missing voters are permanently gone.
//!
//! Each voter judges by its own evidence and announces the result. Without `--replace-voters`, a waiting host asks for a
//! place only once a majority has done so. It may have only just started, and so have no evidence itself.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    time::{Duration, Instant},
};

use super::{
    copies::PlannedStop,
    evidence::{Consequence, Departure, Host},
    notes::Notes,
    policy::Policy,
    view::SuccessionView,
    voter_hosts::VoterHosts,
};
use crate::{
    bootstrap::Attestation,
    discovery::{ListedHost, Power},
    membership::{Member, Membership, ReservedTag},
    node::NodeId,
};

/// One voter's evidence about the others.
#[derive(Debug, Default)]
pub(super) struct Departures {
    pub(super) gone: BTreeMap<NodeId, Departure>,
    unlisted_since: BTreeMap<NodeId, Instant>,
    /// When the next voter will have been unlisted for long enough.
    due_at: Option<Instant>,
}

impl Departures {
    /// Evaluates every voter again. `timeout` is the value of `--replace-failed`, and `scope` is this agent's.
    pub(super) fn assess(
        &self,
        scope: Option<&str>,
        policy: &Policy<'_>,
        view: &SuccessionView<'_>,
        timeout: Option<Duration>,
        now: Instant,
    ) -> Self {
        let mut next = Self::default();

        for voter in policy.holders() {
            if let Some(departure) = proof_of_departure(voter, policy) {
                next.gone.insert(voter, departure);
                continue;
            }

            // Without a majority, this agent may be the one that is cut off.
            let is_down = !policy.is_live(&voter) && policy.has_live_majority();
            // A stopped instance is unlisted too, so that is not enough to give up the last copy of the data.
            if !is_down || policy.may_have_last_copy(&voter) {
                continue;
            }
            // A voter that has found itself with other providers may be listed there.
            let its_scope = policy
                .hosts
                .host_of(&voter)
                .and_then(|host| host.scope.as_deref());
            if its_scope.is_some() && its_scope != scope {
                continue;
            }
            let seeds = view.discovery.complete_seeds();
            if seeds
                .as_ref()
                .is_some_and(|seeds| may_be_listed(voter, seeds, policy, view))
            {
                continue;
            }

            // A failed lookup neither starts nor completes the wait.
            let since = match self.unlisted_since.get(&voter) {
                Some(since) => *since,
                None if seeds.is_some() => now,
                None => continue,
            };
            next.unlisted_since.insert(voter, since);

            let Some(due_at) = timeout.and_then(|timeout| since.checked_add(timeout)) else {
                continue;
            };
            if now < due_at {
                next.due_at = Some(next.due_at.map_or(due_at, |other| other.min(due_at)));
            } else if seeds.is_some() {
                next.gone.insert(voter, Departure::Unlisted);
            }
        }
        next
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.due_at
    }
}

/// Returns the evidence that needs no waiting time.
pub(super) fn proof_of_departure(voter: NodeId, policy: &Policy<'_>) -> Option<Departure> {
    let membership = policy.membership;
    let member = membership.members.get(&voter);
    let is_retiring = member.is_some_and(|member| Notes::of(member).is_retiring);
    if policy.is_live(&voter) {
        return is_retiring.then_some(Departure::Retired);
    }
    let mark = policy
        .seats
        .entry_of(voter)
        .and_then(|seat| seat.planned_stop);
    let retired =
        (is_retiring || mark == Some(PlannedStop::Permanent)).then_some(Departure::Retired);

    // The voters keep this evidence for each other, through their restarts and after the cloud has dropped the instance.
    let remembered = policy
        .live_voters()
        .filter_map(|other| Notes::of(other).gone.remove(&voter))
        .filter(|departure| *departure != Departure::Unlisted);
    let host = policy.hosts.host_of(&voter);
    let shown_by = |agent: &Member| evidence_from(agent, voter, policy);
    let mut present = Departure::in_gossip(voter, host, membership)
        .or_else(|| membership.active().find_map(shown_by));

    // The server may have outlived its agent, so a full seat waits until that server has spoken.
    let is_data_in_doubt = matches!(present, Some(Departure::NewAgent | Departure::Namesake))
        && policy.is_full(&voter);
    let is_empty_successor = |agent: &Member| {
        agent.bootstrap.attestation == Attestation::Empty && shown_by(agent).is_some()
    };
    if is_data_in_doubt && !membership.active().any(is_empty_successor) {
        present = None;
    }

    let strongest = remembered.chain(present).chain(retired).min()?;
    strongest
        .permits(Consequence::MoveSeat)
        .then_some(strongest)
}

/// Returns the evidence that `agent` has taken the place of `voter` on its host.
pub(super) fn evidence_from(
    agent: &Member,
    voter: NodeId,
    policy: &Policy<'_>,
) -> Option<Departure> {
    match policy.membership.members.get(&voter) {
        Some(member) => Departure::shown_by(agent, Some(member), policy.hosts.host_of(&voter)),
        None => is_on_stored_host(agent, voter, policy).then_some(Departure::NewAgent),
    }
}

/// Returns true if `agent` is new, and runs at the stored instance and address of `voter`, which gossip has forgotten.
fn is_on_stored_host(agent: &Member, voter: NodeId, policy: &Policy<'_>) -> bool {
    let instance = policy.hosts.instance_of(&voter);
    let last_ip = policy.seats.entry_of(voter).and_then(|seat| seat.ip);

    instance.is_some()
        && instance == ReservedTag::Instance.of(&agent.tags)
        && last_ip == Some(agent.addr.ip())
        && !policy.list.voters.contains(&agent.id)
}

/// Returns what a cloud's last answer says about the host of `voter`, whose seat has `last_ip`. Other providers also
/// list hosts that are gone, so they count as saying that it is off.
pub(super) fn listed_power(
    voter: NodeId,
    last_ip: Option<IpAddr>,
    policy: &Policy<'_>,
    view: &SuccessionView<'_>,
) -> Power {
    let membership = policy.membership;
    if !may_be_in_cloud(voter, policy.hosts, membership)
        || proof_of_departure(voter, policy).is_some()
    {
        return Power::Off;
    }

    let has_other_agent = |host: ListedHost<'_>| {
        let mut agents = membership.active();
        agents.any(|agent| agent.id != voter && host.has_agent(agent))
    };
    let hosts = view
        .discovery
        .seeds()
        .keys()
        .map(|seed| view.discovery.host_at(*seed));
    let own =
        hosts.filter(|host| is_host_of(voter, last_ip, *host, policy) && !has_other_agent(*host));
    own.map(ListedHost::power).min().unwrap_or(Power::Off)
}

/// Returns true if `host` has the instance or the last address of `voter`.
fn is_host_of(
    voter: NodeId,
    last_ip: Option<IpAddr>,
    host: ListedHost<'_>,
    policy: &Policy<'_>,
) -> bool {
    host.is_instance(policy.hosts.instance_of(&voter))
        || was_at(voter, last_ip, host.addr, policy.membership)
}

/// Returns true if `voter` has named its instance. One that this agent has never met may be like the live agents.
pub(super) fn may_be_in_cloud(voter: NodeId, hosts: &VoterHosts, membership: &Membership) -> bool {
    if hosts.instance_of(&voter).is_some() {
        return true;
    }
    let mut agents = membership.active();
    !membership.members.contains_key(&voter) && agents.any(|agent| Host::of(agent).is_some())
}

/// Returns true if `addr` is the last address of `voter`. After a restart, only the `last_ip` of its seat is known.
pub(super) fn was_at(
    voter: NodeId,
    last_ip: Option<IpAddr>,
    addr: SocketAddr,
    membership: &Membership,
) -> bool {
    match membership.members.get(&voter) {
        Some(member) => member.addr == addr,
        None => last_ip == Some(addr.ip()),
    }
}

/// Returns true if a seed whose host may run, and has no agent that answers, may be the host of `voter`.
fn may_be_listed(
    voter: NodeId,
    seeds: &BTreeSet<SocketAddr>,
    policy: &Policy<'_>,
    view: &SuccessionView<'_>,
) -> bool {
    let membership = policy.membership;
    let is_forgotten = !membership.members.contains_key(&voter);

    seeds.iter().any(|seed| {
        let host = view.discovery.host_at(*seed);
        host.power() != Power::Off
            && (is_forgotten || is_host_of(voter, None, host, policy))
            && !membership.active().any(|agent| host.has_agent(agent))
    })
}
