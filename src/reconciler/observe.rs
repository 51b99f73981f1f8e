//! Builds one observation of the cluster for the admission policy, combining the cluster configuration, member health
//! and the agents' status reports from a single poll.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use super::voter_agents;
use crate::{
    admission::{
        AbsenceReason, Agent, AgentLiveness, AgentServerState, ClusterMemberEntry, ClusterMemberList,
        ClusterObservation, ObservedHealth, PersistedOrdinals, ReconfigCapabilities as Ability, Settings,
        VoterCount,
    },
    bootstrap::{Cluster, InitialConfig, ServerId},
    config::Config,
    membership::{Member, MemberStatus},
    membership_rpc::AgentStatusReport,
    node::{EndpointName, Endpoints, NodeId, Role},
    servers::{Kind, ServerMember, ServerPollResult},
    snapshot::Snapshot,
};

/// The fraction of the leader's index, in tenths, that a learner must have applied to count as caught up. It matches
/// etcd's `readyPercent`.
const CAUGHT_UP_NUMERATOR: u64 = 9;
const CAUGHT_UP_DENOMINATOR: u64 = 10;

/// The operator's policy for adding and removing cluster members.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct MembershipPolicy {
    /// `--voters`: the maximum number of voters.
    pub(crate) voters: Option<VoterCount>,
    /// `--replace-failed`; `None` for `never`.
    pub(crate) replace_failed: Option<Duration>,
    /// True if `--replace-failed` was set, which replaces the default timeouts of automatic repair.
    pub(crate) is_timeout_explicit: bool,
    /// True if a gossip encryption key is configured.
    pub(crate) has_gossip_key: bool,
}

impl MembershipPolicy {
    /// Returns the policy that the configuration sets.
    pub(super) fn of(config: &Config) -> Self {
        Self {
            voters: config.voters,
            replace_failed: config.replace_failed.0,
            is_timeout_explicit: config.draft.replace_failed.is_some(),
            has_gossip_key: config.encrypt_key_file.is_some(),
        }
    }
}

/// Builds the description of the cluster's members and their agents from which membership changes are decided. It
/// remembers which agent belongs to each member, even after that agent has been dropped from the gossip member list.
#[derive(Debug, Default)]
pub(super) struct ObservationBuilder {
    /// The last known agent of each member, keyed by the server's member id. If that agent is no longer in the gossip
    /// member list, it is treated as gone.
    agents_by_member: BTreeMap<String, NodeId>,
}

/// The inputs from which the view of the cluster for one membership decision is built.
pub(super) struct ObservationInputs<'a> {
    pub(super) kind: Kind,
    pub(super) capabilities: Ability,
    pub(super) response: &'a ServerPollResult,
    /// The members that are up, by the server's member ids.
    pub(super) up: &'a BTreeSet<String>,
    pub(super) reports: &'a BTreeMap<NodeId, AgentStatusReport>,
    pub(super) snapshot: &'a Snapshot,
    pub(super) cluster: &'a Cluster,
    /// The local server's endpoints, as announced by this agent.
    pub(super) own_endpoints: &'a Endpoints,
    pub(super) policy: MembershipPolicy,
}

impl ObservationBuilder {
    /// Updates the record of which agent belongs to each cluster member, and returns the node ids of those agents. This
    /// includes agents that have been dropped from the gossip member list.
    pub(super) fn member_agents(
        &mut self,
        kind: Kind,
        response: &ServerPollResult,
        snapshot: &Snapshot,
    ) -> BTreeSet<NodeId> {
        self.agents_by_member
            .retain(|member, _| response.members.iter().any(|listed| listed.member == *member));
        for member in &response.members {
            let agent = voter_agents::agent(kind, response, member, snapshot).map(|agent| agent.id);
            let former = || {
                voter_agents::agent_by_ordinal(member, snapshot)
                    .or_else(|| voter_agents::agent_by_recorded_address(member, snapshot))
            };
            if let Some(id) = agent.or_else(former) {
                self.agents_by_member.insert(member.member.clone(), id);
            }
        }
        self.agents_by_member.values().copied().collect()
    }

    /// Builds the view of the cluster from which the next membership change is decided.
    pub(super) fn build(&self, inputs: &ObservationInputs<'_>) -> ClusterObservation {
        let members: BTreeMap<ServerId, ClusterMemberEntry> =
            inputs.response.members.iter().filter_map(|member| self.member_entry(inputs, member)).collect();
        let voters: BTreeSet<NodeId> =
            members.values().filter(|member| member.is_voter).filter_map(|member| member.node).collect();
        let gossiped = inputs.snapshot.membership.members.values();
        let is_of_interest = |member: &&Member| {
            member.role == Role::Server || self.agents_by_member.values().any(|id| *id == member.id)
        };
        let known = self.agents_by_member.values().map(|id| (*id, inputs.agent(*id, &voters)));
        let agents =
            gossiped.filter(is_of_interest).map(|member| (member.id, inputs.agent(member.id, &voters)));
        ClusterObservation {
            list: ClusterMemberList {
                kind: inputs.capabilities,
                version: inputs.response.list_version,
                members,
            },
            agents: known.chain(agents).collect(),
            settings: Settings {
                voters: inputs.policy.voters,
                founders: inputs.founders(),
                replace_failed: inputs.policy.replace_failed,
                has_group_key: inputs.policy.has_gossip_key,
            },
            numbers: inputs.ordinals(),
        }
    }

    fn member_entry(
        &self,
        inputs: &ObservationInputs<'_>,
        member: &ServerMember,
    ) -> Option<(ServerId, ClusterMemberEntry)> {
        let node = self.agents_by_member.get(&member.member).copied();
        let announced = node.and_then(|node| inputs.address(node));
        let is_listed = |address: &String| member.addresses.contains(address);
        let name = node.and_then(|node| inputs.name(node)).unwrap_or_else(|| match member.name.as_str() {
            "" => member.member.clone(),
            name => name.to_owned(),
        });
        let listed = ClusterMemberEntry {
            name,
            node,
            is_voter: member.votes,
            seen: inputs.health(member, node),
            has_run: member.has_run,
            address: announced.filter(is_listed).or_else(|| member.addresses.first().cloned()),
            number: member.number,
        };
        Some((inputs.response.member_id(inputs.kind, member)?, listed))
    }
}

/// Returns true if a learner that has applied the index `applied` is close enough to the leader to be promoted.
pub(super) fn is_caught_up(applied: u64, leader_index: u64) -> bool {
    applied >= leader_index / CAUGHT_UP_DENOMINATOR * CAUGHT_UP_NUMERATOR
}

impl ObservationInputs<'_> {
    fn founders(&self) -> usize {
        let initial_config = self.cluster.founding.as_ref();
        initial_config.map_or(self.cluster.voters.len(), |initial_config: &InitialConfig| {
            initial_config.founders().len()
        })
    }

    /// Returns the highest member number (such as ZooKeeper's `myid`) that each agent has persisted, or `None` if this
    /// cluster does not number its members.
    fn ordinals(&self) -> Option<PersistedOrdinals> {
        let has_numbers = self.response.members.iter().any(|member| member.number.is_some());
        let on_disk = self.reports.iter().filter_map(|(node, report)| Some((*node, report.number?)));
        has_numbers.then(|| PersistedOrdinals { on_disk: on_disk.collect() })
    }

    /// Looks up a node in the gossip member list.
    fn gossip_member(&self, node: NodeId) -> Option<&Member> {
        self.snapshot.membership.members.get(&node)
    }

    fn name(&self, node: NodeId) -> Option<String> {
        self.gossip_member(node).map(|member| member.name.to_string())
    }

    /// Returns the name, such as `peer`, of the endpoint under which agents advertise their server's peer address. It
    /// is the name of the local endpoint whose address appears in the server's member list, or else the default name
    /// for this kind of server.
    pub(super) fn endpoint(&self) -> Option<EndpointName> {
        let me = self.response.members.iter().find(|member| member.member == self.response.identity.member);
        let is_mine =
            |(_, address): &(&EndpointName, &String)| me.is_some_and(|me| me.addresses.contains(address));
        let named = self.own_endpoints.iter().find(is_mine).map(|(name, _)| name.clone());
        named.or_else(|| self.kind.facts().endpoints.first()?.names.first()?.parse().ok())
    }

    /// Returns the peer address that an agent announces for its server.
    fn address(&self, node: NodeId) -> Option<String> {
        let endpoints = &self.gossip_member(node)?.endpoints;
        let named = self.endpoint().and_then(|name| endpoints.get(&name).cloned());
        let usual = || self.kind.facts().endpoints.first()?.of(endpoints);
        named.or_else(|| usual().map(|(_, address)| address.to_owned()))
    }

    fn health(&self, member: &ServerMember, node: Option<NodeId>) -> ObservedHealth {
        let is_me = member.member == self.response.identity.member;
        if !is_me && !self.up.contains(&member.member) {
            return ObservedHealth::Down;
        }
        let applied = node.and_then(|node| self.reports.get(&node)).and_then(|report| report.applied);
        let leader_index = self.response.index.unwrap_or(u64::MAX);
        let has_caught_up = applied.is_some_and(|applied| is_caught_up(applied, leader_index));
        if is_me || member.votes || has_caught_up { ObservedHealth::CaughtUp } else { ObservedHealth::Up }
    }

    /// Collects what is known about the agent `node`, as input for deciding membership changes. If that agent is down,
    /// the result also says whether the live agents of all other voters see it as down too.
    fn agent(&self, node: NodeId, voters: &BTreeSet<NodeId>) -> Agent {
        let gossiped = self.gossip_member(node);
        let is_me = node == self.snapshot.about.id;
        let report = self.reports.get(&node);
        let away = match gossiped.map(|member| member.status) {
            _ if is_me => None,
            Some(MemberStatus::Alive | MemberStatus::Suspect) => None,
            Some(MemberStatus::Failed) => Some(AbsenceReason::Failed),
            Some(MemberStatus::Left) => Some(AbsenceReason::Left),
            None => Some(AbsenceReason::Forgotten),
        };
        Agent {
            name: self.name(node).unwrap_or_else(|| node.to_string()),
            life: away.map_or(AgentLiveness::Alive, |away| {
                if self.is_confirmed_absent(node, voters) {
                    AgentLiveness::AwayForAll(away)
                } else {
                    AgentLiveness::AwayForSome(away)
                }
            }),
            role: gossiped.map_or(Role::Server, |member| member.role),
            // The local server has just responded, so it has been started.
            server: report
                .map_or(if is_me { AgentServerState::Begun } else { AgentServerState::Unknown }, |it| {
                    it.server.into()
                }),
            is_proven: self.policy.has_gossip_key && (is_me || report.is_some()),
            // An agent that leaves permanently requests its own removal.
            is_leaving: false,
            address: self.address(node),
        }
    }

    /// Returns true if the live agents of all other voters have confirmed that `node` is down.
    fn is_confirmed_absent(&self, node: NodeId, voters: &BTreeSet<NodeId>) -> bool {
        let is_alive =
            |id: &&NodeId| self.gossip_member(**id).is_some_and(|member| member.status.is_active());
        let others = voters.iter().filter(|id| **id != node && **id != self.snapshot.about.id);
        let confirms = |id: &NodeId| self.reports.get(id).is_some_and(|report| report.has_away(node));
        others.filter(is_alive).all(confirms)
    }
}
