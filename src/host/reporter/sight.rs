//! Builds one observation of the cluster for the admission policy, combining the cluster configuration, member health
//! and the agents' status reports from a single poll.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use super::list;
use crate::{
    admission::{
        Agent, Away, Beside, Kind as Ability, Life, List, Listed, Look, Numbers, Seen, Settings, VoterCount,
    },
    bootstrap::{Cluster, Founding, ServerId},
    council::Account,
    membership::{Member, MemberStatus},
    node::{EndpointName, Endpoints, NodeId, Role},
    servers::{Answer, Kind, ServerMember},
    snapshot::Snapshot,
};

/// The fraction of the leader's index, in tenths, that a learner must have applied to count as caught up. It matches
/// etcd's `readyPercent`.
const CAUGHT_UP: u64 = 9;
const OF_TEN: u64 = 10;

/// The operator's policy for adding and removing cluster members.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Policy {
    /// `--voters`: the maximum number of voters.
    pub(crate) voters: Option<VoterCount>,
    /// `--replace-failed`; `None` for `never`.
    pub(crate) replace_failed: Option<Duration>,
    /// True if a gossip encryption key is configured.
    pub(crate) has_group_key: bool,
}

/// The builder of observations. It remembers each member's agent, even after gossip has forgotten that agent.
#[derive(Debug, Default)]
pub(super) struct Beholder {
    /// The last known agent of each member, keyed by the server's member id. An agent that gossip has forgotten counts
    /// as gone.
    known: BTreeMap<String, NodeId>,
}

/// The inputs from which one observation of the cluster is built.
pub(super) struct Facts<'a> {
    pub(super) kind: Kind,
    pub(super) ability: Ability,
    pub(super) answer: &'a Answer,
    /// The members that are up, by the server's member ids.
    pub(super) up: &'a BTreeSet<String>,
    pub(super) accounts: &'a BTreeMap<NodeId, Account>,
    pub(super) snapshot: &'a Snapshot,
    pub(super) cluster: &'a Cluster,
    /// The local server's endpoints, as announced by this agent.
    pub(super) own: &'a Endpoints,
    pub(super) policy: Policy,
}

impl Beholder {
    /// Updates the mapping from members to agents, and returns the agents' ids, including agents that gossip has
    /// forgotten.
    pub(super) fn beside(&mut self, kind: Kind, answer: &Answer, snapshot: &Snapshot) -> BTreeSet<NodeId> {
        self.known.retain(|member, _| answer.members.iter().any(|listed| listed.member == *member));
        for member in &answer.members {
            let agent = list::agent(kind, answer, member, snapshot).map(|agent| agent.id);
            let former = || list::numbered(member, snapshot).or_else(|| list::listed(member, snapshot));
            if let Some(id) = agent.or_else(former) {
                self.known.insert(member.member.clone(), id);
            }
        }
        self.known.values().copied().collect()
    }

    /// Builds the observation that the admission policy evaluates.
    pub(super) fn look(&self, facts: &Facts<'_>) -> Look {
        let members: BTreeMap<ServerId, Listed> =
            facts.answer.members.iter().filter_map(|member| self.listed(facts, member)).collect();
        let voters: BTreeSet<NodeId> =
            members.values().filter(|member| member.is_voter).filter_map(|member| member.node).collect();
        let gossips = facts.snapshot.membership.members.values();
        let is_of_interest =
            |member: &&Member| member.role == Role::Server || self.known.values().any(|id| *id == member.id);
        let known = self.known.values().map(|id| (*id, facts.agent(*id, &voters)));
        let agents =
            gossips.filter(is_of_interest).map(|member| (member.id, facts.agent(member.id, &voters)));
        Look {
            list: List { kind: facts.ability, version: facts.answer.list_version, members },
            agents: known.chain(agents).collect(),
            settings: Settings {
                voters: facts.policy.voters,
                founders: facts.founders(),
                replace_failed: facts.policy.replace_failed,
                has_group_key: facts.policy.has_group_key,
            },
            numbers: facts.numbers(),
        }
    }

    fn listed(&self, facts: &Facts<'_>, member: &ServerMember) -> Option<(ServerId, Listed)> {
        let node = self.known.get(&member.member).copied();
        let announced = node.and_then(|node| facts.address(node));
        let is_listed = |address: &String| member.addresses.contains(address);
        let name = node.and_then(|node| facts.name(node)).unwrap_or_else(|| match member.name.as_str() {
            "" => member.member.clone(),
            name => name.to_owned(),
        });
        let listed = Listed {
            name,
            node,
            is_voter: member.votes,
            seen: facts.seen(member, node),
            has_run: member.has_run,
            address: announced.filter(is_listed).or_else(|| member.addresses.first().cloned()),
            number: member.number,
        };
        Some((facts.answer.member_id(facts.kind, member)?, listed))
    }
}

impl Facts<'_> {
    fn founders(&self) -> usize {
        let founding = self.cluster.founding.as_ref();
        founding.map_or(self.cluster.voters.len(), |founding: &Founding| founding.founders().len())
    }

    /// Returns the highest member number that each agent has persisted, or `None` if this cluster does not number its
    /// members.
    fn numbers(&self) -> Option<Numbers> {
        let has_numbers = self.answer.members.iter().any(|member| member.number.is_some());
        let on_disk = self.accounts.iter().filter_map(|(node, account)| Some((*node, account.number?)));
        has_numbers.then(|| Numbers { on_disk: on_disk.collect() })
    }

    /// Looks up a node in the gossip member list.
    fn gossips(&self, node: NodeId) -> Option<&Member> {
        self.snapshot.membership.members.get(&node)
    }

    fn name(&self, node: NodeId) -> Option<String> {
        self.gossips(node).map(|member| member.name.to_string())
    }

    /// Returns the name of the endpoint that holds a server's peer address: the local endpoint that appears in the
    /// cluster configuration, or else the default for this kind of server.
    pub(super) fn endpoint(&self) -> Option<EndpointName> {
        let me = self.answer.members.iter().find(|member| member.member == self.answer.identity.member);
        let is_mine =
            |(_, address): &(&EndpointName, &String)| me.is_some_and(|me| me.addresses.contains(address));
        let named = self.own.iter().find(is_mine).map(|(name, _)| name.clone());
        named.or_else(|| self.kind.facts().endpoints.first()?.names.first()?.parse().ok())
    }

    /// Returns the peer address that an agent announces for its server.
    fn address(&self, node: NodeId) -> Option<String> {
        let endpoints = &self.gossips(node)?.endpoints;
        let named = self.endpoint().and_then(|name| endpoints.get(&name).cloned());
        let usual = || self.kind.facts().endpoints.first()?.of(endpoints);
        named.or_else(|| usual().map(|(_, address)| address.to_owned()))
    }

    fn seen(&self, member: &ServerMember, node: Option<NodeId>) -> Seen {
        let is_me = member.member == self.answer.identity.member;
        if !is_me && !self.up.contains(&member.member) {
            return Seen::Down;
        }
        let applied = node.and_then(|node| self.accounts.get(&node)).and_then(|account| account.applied);
        let leaders = self.answer.index.unwrap_or(u64::MAX);
        let has_caught_up = applied.is_some_and(|applied| applied >= leaders / OF_TEN * CAUGHT_UP);
        if is_me || member.votes || has_caught_up { Seen::CaughtUp } else { Seen::Up }
    }

    /// Describes an agent for the admission policy. If the agent is down, includes whether all live voters' agents
    /// agree.
    fn agent(&self, node: NodeId, voters: &BTreeSet<NodeId>) -> Agent {
        let gossips = self.gossips(node);
        let is_me = node == self.snapshot.about.id;
        let account = self.accounts.get(&node);
        let away = match gossips.map(|member| member.status) {
            _ if is_me => None,
            Some(MemberStatus::Alive | MemberStatus::Suspect) => None,
            Some(MemberStatus::Failed) => Some(Away::Failed),
            Some(MemberStatus::Left) => Some(Away::Left),
            None => Some(Away::Forgotten),
        };
        Agent {
            name: self.name(node).unwrap_or_else(|| node.to_string()),
            life: away.map_or(Life::Alive, |away| {
                if self.is_away_for_all(node, voters) {
                    Life::AwayForAll(away)
                } else {
                    Life::AwayForSome(away)
                }
            }),
            role: gossips.map_or(Role::Server, |member| member.role),
            // The local server has just responded, so it has been started.
            server: account
                .map_or(if is_me { Beside::Begun } else { Beside::Unknown }, |it| it.server.into()),
            is_proven: self.policy.has_group_key && (is_me || account.is_some()),
            // An agent that leaves permanently requests its own removal.
            is_leaving: false,
            address: self.address(node),
        }
    }

    /// Returns true if the live agents of all other voters have confirmed that `node` is down.
    fn is_away_for_all(&self, node: NodeId, voters: &BTreeSet<NodeId>) -> bool {
        let lives = |id: &&NodeId| self.gossips(**id).is_some_and(|member| member.status.is_active());
        let others = voters.iter().filter(|id| **id != node && **id != self.snapshot.about.id);
        let says_so = |id: &NodeId| self.accounts.get(id).is_some_and(|account| account.has_away(node));
        others.filter(lives).all(says_so)
    }
}
