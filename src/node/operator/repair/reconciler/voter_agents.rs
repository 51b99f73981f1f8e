//! Maps the voters in the server's cluster configuration to their agents.

mod external_join;
mod reused_id;

use chronik_core::{
    bootstrap::{Cluster, EstablishedReport, Voter, VoterRef, VoterReport},
    membership::Member,
    node::{EndpointName, Endpoints, NodeId},
};
use chronik_servers::{
    Driver, Kind, Leader, ServerMember, ServerPollResult, launch::template::sanitize_name,
};

use crate::snapshot::Snapshot;

/// The voters in the cluster configuration that the local server reports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct VoterMap {
    kind: Kind,
    voters: Vec<VoterReport>,
    /// The highest numeric member id (such as ZooKeeper's `myid`), including non-voting members.
    highest_ordinal: Option<u16>,
}

impl VoterMap {
    /// Extracts the voter list from a poll of the server. If some voter has neither a known agent nor an address, the
    /// whole list is left empty, because a list without that voter would make the quorum seem smaller than it is. With
    /// hooks, an address alone is not enough, because there is no usual endpoint name to record it under.
    pub(super) fn from_response(
        driver: &dyn Driver,
        response: &ServerPollResult,
        snapshot: &Snapshot,
    ) -> Self {
        let kind = driver.kind();
        let mut voters = Vec::new();
        for member in response.members.iter().filter(|member| member.votes) {
            let voter = added_externally(driver, member, snapshot)
                .or_else(|| voter_ref(kind, response, member, snapshot));
            let Some(voter) = voter else {
                voters.clear();
                break;
            };
            voters.push(VoterReport {
                voter,
                number: member.number,
            });
        }

        Self {
            kind,
            voters,
            highest_ordinal: response
                .members
                .iter()
                .filter_map(|member| member.number)
                .max(),
        }
    }

    /// Converts this voter list into a report for the bootstrap state machine, provided that the list can be trusted as
    /// committed. Returns `None` otherwise, and always if there is no leader.
    ///
    /// The list is trusted if it was read from the leader or comes with a log index. A follower's list without an index
    /// may be stale. It is used only if the leader's agent cannot report the list itself, because it is not known as a
    /// founder or voter.
    pub(super) fn committed_report(
        &self,
        cluster: &Cluster,
        response: &ServerPollResult,
        snapshot: &Snapshot,
    ) -> Option<EstablishedReport> {
        let leader = response.leader.as_ref()?;
        let can_leaders_agent_report = self
            .agent(leader, response, snapshot)
            .is_some_and(|agent| cluster.has_say(agent.id));
        let is_from_leader = *leader == response.identity.member;

        let may_be_stale = !is_from_leader && response.index.is_none();
        if may_be_stale && can_leaders_agent_report {
            return None;
        }
        self.to_report(cluster, response)
    }

    /// Converts this voter list to a report, whether or not it is committed. Returns `None` if the list is empty, which
    /// is how [`Self::from_response`] leaves it if any voter is unidentified.
    pub(super) fn to_report(
        &self,
        cluster: &Cluster,
        response: &ServerPollResult,
    ) -> Option<EstablishedReport> {
        if self.voters.is_empty() {
            return None;
        }
        Some(EstablishedReport {
            cluster_id: cluster.id,
            config_index: response.index,
            voters: self.voters.clone(),
            highest_number: self.highest_ordinal,
            adopt: false,
        })
    }

    /// Returns true if this list, read from the server, has the same voters as the agent's record of `cluster`.
    pub(super) fn matches_cluster(&self, cluster: &Cluster) -> bool {
        self.voters.len() == cluster.voters.len()
            && self.voters.iter().all(|report| {
                cluster
                    .voters
                    .iter()
                    .any(|voter| is_same_voter(report, voter))
            })
    }

    /// Describes the leader, which the server identifies as `member`.
    pub(super) fn leader(
        &self,
        member: &str,
        response: &ServerPollResult,
        snapshot: &Snapshot,
    ) -> Leader {
        let agent = self.agent(member, response, snapshot);
        Leader {
            member: member.to_owned(),
            id: agent.map(|agent| agent.id),
            name: agent.map(|agent| agent.name.clone()),
        }
    }

    /// Returns the agent of the member that the server identifies as `member`.
    pub(super) fn agent<'a>(
        &self,
        member: &str,
        response: &ServerPollResult,
        snapshot: &'a Snapshot,
    ) -> Option<&'a Member> {
        let member = response
            .members
            .iter()
            .find(|listed| listed.member == member)?;
        agent(self.kind, response, member, snapshot)
    }
}

/// Returns true if `report`, read from the server, describes the recorded `voter`.
fn is_same_voter(report: &VoterReport, voter: &Voter) -> bool {
    let is_named = match &report.voter {
        VoterRef::Id(id) => voter.id == Some(*id),
        VoterRef::Ordinal(ordinal) => voter.ordinal == Some(*ordinal),
        VoterRef::Endpoint(name, address) => {
            voter.id.is_none() && voter.endpoints.get(name) == Some(address)
        }
    };
    let has_same_number = report.number.is_none() || report.number == voter.ordinal;
    is_named && has_same_number
}

/// Finds a cluster member's agent among the gossip members. In order of preference, it is:
///
/// 1. the agent that reported the member's data, or that was assigned its member number;
/// 2. the agent that announces the member's address;
/// 3. for a member known only by its id, an agent in the accepted voter list that matches no other member: the one that
///    it had at the last poll or is named after, or else the only one.
pub(super) fn agent<'a>(
    kind: Kind,
    response: &ServerPollResult,
    member: &ServerMember,
    snapshot: &'a Snapshot,
) -> Option<&'a Member> {
    known_agent(kind, response, member, snapshot)
        .or_else(|| agent_by_elimination(kind, response, member, snapshot))
}

/// Finds the agent of a member that is known only by its id, among the voters' agents that have no other member.
///
/// If exactly one such member and one such agent remain, they belong together. Otherwise, the member gets the agent
/// that it had at the last poll or is named after. Returns `None` if there is no such agent.
fn agent_by_elimination<'a>(
    kind: Kind,
    response: &ServerPollResult,
    member: &ServerMember,
    snapshot: &'a Snapshot,
) -> Option<&'a Member> {
    // Elimination applies only to a member that the server lists with neither an address nor a number. A member that
    // does have a number would have been matched by `known_agent` if the accepted voter list had that number. It is
    // therefore a new member, and must not be paired with an agent from that list.
    let is_known_only_by_id =
        |listed: &ServerMember| listed.addresses.is_empty() && listed.number.is_none();
    if !is_known_only_by_id(member) {
        return None;
    }
    let cluster = snapshot.founding.cluster.as_ref()?;

    let mut unmatched_agents: Vec<NodeId> =
        cluster.voters.iter().filter_map(|voter| voter.id).collect();
    let mut unmatched_members = 0;
    for listed in &response.members {
        if let Some(agent) = known_agent(kind, response, listed, snapshot) {
            unmatched_agents.retain(|id| *id != agent.id);
        } else if is_known_only_by_id(listed) {
            unmatched_members += 1;
        }
    }

    let is_only_pair = unmatched_agents.len() == 1 && unmatched_members == 1;
    let id = unmatched_agents.into_iter().find(|id| {
        is_only_pair
            || had_agent_at_last_poll(member, *id, snapshot)
            || is_named_after(kind, member, *id, snapshot)
    })?;
    snapshot.membership.members.get(&id)
}

fn had_agent_at_last_poll(member: &ServerMember, agent: NodeId, snapshot: &Snapshot) -> bool {
    let Some(last_poll) = &snapshot.server else {
        return false;
    };
    last_poll
        .members
        .iter()
        .any(|polled| polled.member == member.member && polled.id == Some(agent))
}

/// Returns true if the member's id is the name of `agent` with a suffix, as `exec` forms it.
fn is_named_after(kind: Kind, member: &ServerMember, agent: NodeId, snapshot: &Snapshot) -> bool {
    if !kind.properties().is_named_by_exec {
        return false;
    }
    let Some((name, _suffix)) = member.member.rsplit_once('-') else {
        return false;
    };
    let agent = snapshot.membership.members.get(&agent);
    agent.is_some_and(|agent| sanitize_name(agent.name.as_str()) == name)
}

/// Finds a member's agent by the member's data, its number or its address, in that order.
fn known_agent<'a>(
    kind: Kind,
    response: &ServerPollResult,
    member: &ServerMember,
    snapshot: &'a Snapshot,
) -> Option<&'a Member> {
    let agents = &snapshot.membership.members;
    let holder = agent_by_data(kind, response, member, snapshot);
    if let Some(agent) = holder.and_then(|id| agents.get(&id)) {
        return Some(agent);
    }
    if let Some(id) = agent_by_ordinal(member, snapshot) {
        return agents.get(&id);
    }

    // If `holder` is set here, its agent is no longer among the gossip members. With hooks, the member stays with that
    // forgotten agent, and does not pass to a new agent at the same address.
    if kind == Kind::Hooks && holder.is_some() {
        return None;
    }
    // `agent_by_name` returns that same `holder` if members are named after their data. Such a member stays with it
    // too, unless it is known to be up: a new server at its address would have another name.
    if member.is_up != Some(true) && agent_by_name(kind, response, member, snapshot).is_some() {
        return None;
    }
    agent_by_announced_address(member, snapshot)
}

/// Finds an agent that announces the member's address, and prefers a live one.
fn agent_by_announced_address<'a>(
    member: &ServerMember,
    snapshot: &'a Snapshot,
) -> Option<&'a Member> {
    let candidates: Vec<&Member> = snapshot
        .membership
        .members
        .values()
        .filter(|agent| has_address_among(member, &agent.endpoints))
        .filter(|agent| may_own(agent, member, snapshot))
        .collect();

    let live = candidates.iter().find(|agent| agent.status.is_active());
    live.or(candidates.first()).copied()
}

/// Returns true if `agent`, which announces the member's address, may be taken for the member's agent.
///
/// It may be a new agent on the same host, whose empty server would vote without the member's log. A member that is
/// known to have run therefore goes only to an agent that has reported data or is a founder or voter, unless no voters
/// are known yet.
fn may_own(agent: &Member, member: &ServerMember, snapshot: &Snapshot) -> bool {
    if member.has_run != Some(true) {
        return true;
    }

    let has_data = snapshot
        .founding
        .holders
        .values()
        .any(|holder| *holder == agent.id);
    let cluster = snapshot.founding.cluster.as_ref();
    has_data || cluster.is_none_or(|cluster| cluster.voters.is_empty() || cluster.has_say(agent.id))
}

fn has_address_among(member: &ServerMember, endpoints: &Endpoints) -> bool {
    endpoints
        .values()
        .any(|address| member.addresses.contains(address))
}

/// Returns the agent whose local server holds this member's data, according to the server ids that the agents have
/// reported.
fn agent_by_data(
    kind: Kind,
    response: &ServerPollResult,
    member: &ServerMember,
    snapshot: &Snapshot,
) -> Option<NodeId> {
    let holder = response
        .member_id(kind, member)
        .and_then(|id| snapshot.founding.holders.get(&id))
        .copied();

    // With pinned data, which Chronik ties to a member's number, a replacement takes over the old member's number,
    // while the old agent still reports data under the member's id. If the voter list has that number, the holder
    // therefore counts only if the number is assigned to it.
    if kind.properties().has_pinned_data
        && let Some(successor) = agent_by_ordinal(member, snapshot)
    {
        return holder.filter(|holder| *holder == successor);
    }
    if kind != Kind::Hooks || member.number.is_some() {
        return holder;
    }

    // A server that is managed through hooks, and whose members have no numbers, may reuse a member's id. The holder
    // then counts only while it is alive. Otherwise, the result is the voter recorded at the member's address, whether
    // or not it is alive, and `None` if there is none.
    let is_alive = |id: &NodeId| {
        snapshot
            .membership
            .members
            .get(id)
            .is_some_and(|agent| agent.status.is_active())
    };
    reused_id::owner(
        holder.map(|id| (id, is_alive(&id))),
        agent_by_recorded_address(member, snapshot),
    )
}

/// Returns the agent that holds this member's data, for kinds of server whose member name is the id that `exec` stores
/// with the data. Returns `None` for all other kinds.
fn agent_by_name(
    kind: Kind,
    response: &ServerPollResult,
    member: &ServerMember,
    snapshot: &Snapshot,
) -> Option<NodeId> {
    if !kind.properties().is_named_by_exec {
        return None;
    }
    agent_by_data(kind, response, member, snapshot)
}

/// Looks up this member's address in the agent's own record of the voters, and returns the node id stored with it. That
/// node may no longer exist.
pub(super) fn agent_by_recorded_address(
    member: &ServerMember,
    snapshot: &Snapshot,
) -> Option<NodeId> {
    let cluster = snapshot.founding.cluster.as_ref()?;
    cluster
        .voters
        .iter()
        .filter(|voter| has_address_among(member, &voter.endpoints))
        .find_map(|voter| voter.id)
}

/// Returns the agent whose server was assigned this member's numeric id, such as ZooKeeper's `myid`. Only a
/// takeover reuses one.
pub(super) fn agent_by_ordinal(member: &ServerMember, snapshot: &Snapshot) -> Option<NodeId> {
    voter(member.number?, snapshot)?.id
}

fn voter(number: u16, snapshot: &Snapshot) -> Option<&Voter> {
    snapshot
        .founding
        .cluster
        .as_ref()?
        .voters
        .iter()
        .find(|voter| voter.ordinal == Some(number))
}

/// Fills in the addresses of members that the server lists without one, from the endpoints that their agents announce
/// or last announced. Chronik lists members only by number, and NATS has no address for a member that is down. Without
/// the address, a new agent on that member's host would not be recognised as its replacement.
pub(super) fn with_addresses(
    kind: Kind,
    mut response: ServerPollResult,
    snapshot: &Snapshot,
) -> ServerPollResult {
    // All lookups use the response as the server gave it.
    let mut found = Vec::new();
    for (index, member) in response.members.iter().enumerate() {
        if member.addresses.is_empty()
            && let Some(address) = announced_address(kind, &response, member, snapshot)
        {
            found.push((index, address));
        }
    }

    for (index, address) in found {
        response.members[index].addresses.push(address);
    }
    response
}

/// Returns the peer address that the member's agent announces, or else the one in the agents' voter list.
///
/// The agent is found by the member's number, or else by its name, if `exec` names this kind of server after its data.
/// The voter list is used only if that agent is not among the gossip members. With hooks, the result is always `None`,
/// because no endpoint is known to be the peer address.
fn announced_address(
    kind: Kind,
    response: &ServerPollResult,
    member: &ServerMember,
    snapshot: &Snapshot,
) -> Option<String> {
    let (agent_id, recorded) = match member.number.and_then(|number| voter(number, snapshot)) {
        Some(voter) => (voter.id, Some(voter)),
        None => {
            let id = agent_by_name(kind, response, member, snapshot)?;
            let cluster = snapshot.founding.cluster.as_ref();
            let recorded = cluster
                .and_then(|cluster| cluster.voters.iter().find(|voter| voter.id == Some(id)));
            (Some(id), recorded)
        }
    };

    let endpoints = match agent_id.and_then(|id| snapshot.membership.members.get(&id)) {
        Some(agent) => &agent.endpoints,
        None => &recorded?.endpoints,
    };
    let (_, address) = kind.properties().endpoints.first()?.of(endpoints)?;
    Some(address.to_owned())
}

fn added_externally(
    driver: &dyn Driver,
    member: &ServerMember,
    snapshot: &Snapshot,
) -> Option<VoterRef> {
    let number = member.number?;
    let address = driver.listed_address(number)?;
    external_join::host_of(number, &address, snapshot).map(VoterRef::Id)
}

/// Identifies a voter for the bootstrap state machine, by its agent's id if possible.
fn voter_ref(
    kind: Kind,
    response: &ServerPollResult,
    member: &ServerMember,
    snapshot: &Snapshot,
) -> Option<VoterRef> {
    let agent_id = agent_by_data(kind, response, member, snapshot)
        .or_else(|| agent_by_ordinal(member, snapshot))
        .or_else(|| agent(kind, response, member, snapshot).map(|agent| agent.id))
        .or_else(|| agent_by_recorded_address(member, snapshot));
    if let Some(id) = agent_id {
        return Some(VoterRef::Id(id));
    }

    // No known agent announces this member, so identify it by its address.
    let peer_endpoint = kind.properties().endpoints.first()?;
    let name: EndpointName = peer_endpoint.names.first()?.parse().ok()?;
    let address = member.addresses.first()?;
    Some(VoterRef::Endpoint(name, address.clone()))
}
