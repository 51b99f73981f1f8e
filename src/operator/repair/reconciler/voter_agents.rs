//! Maps the voters in the server's cluster configuration to their agents.

mod reused_id;

use chronik_core::{
    bootstrap::{Cluster, EstablishedReport, Voter, VoterRef, VoterReport},
    membership::Member,
    node::{EndpointName, NodeId},
};

use crate::{
    servers::{Kind, Leader, ServerMember, ServerPollResult, launch::template::sanitize_name},
    snapshot::Snapshot,
};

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
    /// whole list is left empty, because a list without that voter would make the quorum seem smaller than it is.
    pub(super) fn from_response(
        kind: Kind,
        response: &ServerPollResult,
        snapshot: &Snapshot,
    ) -> Self {
        let voters = response.members.iter().filter(|member| member.votes);
        let report = |member: &ServerMember| {
            let voter = voter_ref(kind, response, member, snapshot)?;
            Some(VoterReport {
                voter,
                number: member.number,
            })
        };
        let voters: Option<_> = voters.map(report).collect();
        Self {
            kind,
            voters: voters.unwrap_or_default(),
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
        let counts = self
            .agent(leader, response, snapshot)
            .is_some_and(|agent| cluster.has_say(agent.id));
        let is_committed =
            *leader == response.identity.member || response.index.is_some() || !counts;
        is_committed
            .then(|| self.to_report(cluster, response))
            .flatten()
    }

    /// Converts this voter list to a report, whether or not it is committed. Returns `None` if any voter is
    /// unidentified.
    pub(super) fn to_report(
        &self,
        cluster: &Cluster,
        response: &ServerPollResult,
    ) -> Option<EstablishedReport> {
        (!self.voters.is_empty()).then(|| EstablishedReport {
            cluster_id: cluster.id,
            config_index: response.index,
            voters: self.voters.clone(),
            highest_number: self.highest_ordinal,
            adopt: false,
        })
    }

    /// Returns true if this list, read from the server, has the same voters as the agent's record of `cluster`.
    pub(super) fn matches_cluster(&self, cluster: &Cluster) -> bool {
        let is_it = |report: &VoterReport, voter: &Voter| {
            let is_named = match &report.voter {
                VoterRef::Id(id) => voter.id == Some(*id),
                VoterRef::Ordinal(ordinal) => voter.ordinal == Some(*ordinal),
                VoterRef::Endpoint(name, address) => {
                    voter.id.is_none() && voter.endpoints.get(name) == Some(address)
                }
            };
            is_named && (report.number.is_none() || report.number == voter.ordinal)
        };
        self.voters.len() == cluster.voters.len()
            && self
                .voters
                .iter()
                .all(|reference| cluster.voters.iter().any(|voter| is_it(reference, voter)))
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
            id: agent.map(|it| it.id),
            name: agent.map(|it| it.name.clone()),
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
    known_agent(kind, response, member, snapshot).or_else(|| {
        // A member with an unknown number is new, so it cannot match an agent in the accepted voter list.
        let is_nameless = |member: &&ServerMember| {
            member.addresses.is_empty()
                && member.number.is_none()
                && known_agent(kind, response, member, snapshot).is_none()
        };
        is_nameless(&member).then_some(())?;
        let listed = &snapshot.founding.cluster.as_ref()?.voters;
        let has_other_member = |id: &NodeId| {
            response.members.iter().any(|member| {
                known_agent(kind, response, member, snapshot).is_some_and(|agent| agent.id == *id)
            })
        };
        let left: Vec<_> = listed
            .iter()
            .filter_map(|voter| voter.id)
            .filter(|id| !has_other_member(id))
            .collect();
        let is_its_agent = |id: &&NodeId| {
            let mut polled = snapshot.server.iter().flat_map(|server| &server.members);
            let named_after = member
                .member
                .rsplit_once('-')
                .filter(|_| kind.facts().is_named_by_exec);
            let agent = snapshot.membership.members.get(id);
            polled.any(|it| it.member == member.member && it.id == Some(**id))
                || named_after
                    .zip(agent)
                    .is_some_and(|((name, _), agent)| sanitize_name(agent.name.as_str()) == name)
        };
        let is_only = left.len() == 1 && response.members.iter().filter(is_nameless).count() == 1;
        let id = *left.iter().find(|id| is_only || is_its_agent(id))?;
        snapshot.membership.members.get(&id)
    })
}

fn known_agent<'a>(
    kind: Kind,
    response: &ServerPollResult,
    member: &ServerMember,
    snapshot: &'a Snapshot,
) -> Option<&'a Member> {
    let members = &snapshot.membership.members;
    if let Some(holder) =
        agent_by_data(kind, response, member, snapshot).and_then(|id| members.get(&id))
    {
        return Some(holder);
    }
    if let Some(id) = agent_by_ordinal(member, snapshot) {
        return members.get(&id);
    }
    if kind == Kind::Hooks && agent_by_data(kind, response, member, snapshot).is_some() {
        return None;
    }
    if member.is_up != Some(true) && agent_by_name(kind, response, member, snapshot).is_some() {
        // The member's agent has been forgotten. Another server at its address would have another name.
        return None;
    }
    // An agent that announces a member's address may be a new agent on the same host. Its server has no data and must
    // not take that member's place, or it would vote without the member's log.
    let cluster = snapshot.founding.cluster.as_ref();
    let is_candidate = |agent: &Member| {
        member.has_run != Some(true)
            || snapshot
                .founding
                .holders
                .values()
                .any(|holder| *holder == agent.id)
            || cluster.is_none_or(|cluster| cluster.voters.is_empty() || cluster.has_say(agent.id))
    };
    let is_announced = |agent: &&Member| {
        agent
            .endpoints
            .values()
            .any(|announced| member.addresses.contains(announced))
            && is_candidate(agent)
    };
    let mut announcing: Vec<&Member> = members.values().filter(is_announced).collect();
    announcing.sort_by_key(|agent| !agent.status.is_active());
    announcing.first().copied()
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
    // After a takeover, the old agent still reports data under the member's id.
    if kind.properties().has_pinned_data
        && let Some(successor) = agent_by_ordinal(member, snapshot)
    {
        return holder.filter(|it| *it == successor);
    }
    if kind != Kind::Hooks || member.number.is_some() {
        return holder;
    }
    let is_alive = |id: &NodeId| {
        snapshot
            .membership
            .members
            .get(id)
            .is_some_and(|it| it.status.is_active())
    };
    reused_id::owner(
        holder.map(|id| (id, is_alive(&id))),
        agent_by_recorded_address(member, snapshot),
    )
}

/// Returns the agent that holds this member's data, if the member is named after that data and not after its address.
fn agent_by_name(
    kind: Kind,
    response: &ServerPollResult,
    member: &ServerMember,
    snapshot: &Snapshot,
) -> Option<NodeId> {
    agent_by_data(kind, response, member, snapshot).filter(|_| kind.facts().is_named_by_exec)
}

/// Looks up this member's address in the agent's own record of the voters, and returns the node id stored with it. That
/// node may no longer exist.
pub(super) fn agent_by_recorded_address(
    member: &ServerMember,
    snapshot: &Snapshot,
) -> Option<NodeId> {
    let voters = snapshot
        .founding
        .cluster
        .iter()
        .flat_map(|cluster| &cluster.voters);
    let is_it = |voter: &&Voter| {
        voter
            .endpoints
            .values()
            .any(|address| member.addresses.contains(address))
    };
    voters.filter(is_it).find_map(|voter| voter.id)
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
    let address = |member: &ServerMember| {
        let recorded = member.number.and_then(|number| voter(number, snapshot));
        let id = recorded.map_or_else(
            || agent_by_name(kind, &response, member, snapshot),
            |voter| voter.id,
        );
        let recorded = recorded.or_else(|| {
            let id = id?;
            snapshot
                .founding
                .cluster
                .as_ref()?
                .voters
                .iter()
                .find(|voter| voter.id == Some(id))
        });
        let announced = id
            .and_then(|id| snapshot.membership.members.get(&id))
            .map(|agent| &agent.endpoints);
        let endpoints = announced.or(recorded.map(|voter| &voter.endpoints))?;
        kind.facts()
            .endpoints
            .first()?
            .of(endpoints)
            .map(|(_, address)| address.to_owned())
    };
    let missing = response
        .members
        .iter()
        .map(|it| it.addresses.is_empty().then(|| address(it)).flatten());
    let missing: Vec<_> = missing.collect();
    for (member, address) in response.members.iter_mut().zip(missing) {
        member.addresses.extend(address);
    }
    response
}

fn voter_ref(
    kind: Kind,
    response: &ServerPollResult,
    member: &ServerMember,
    snapshot: &Snapshot,
) -> Option<VoterRef> {
    let held = agent_by_data(kind, response, member, snapshot)
        .or_else(|| agent_by_ordinal(member, snapshot));
    if let Some(id) = held.or_else(|| Some(agent(kind, response, member, snapshot)?.id)) {
        return Some(VoterRef::Id(id));
    }
    if let Some(id) = agent_by_recorded_address(member, snapshot) {
        return Some(VoterRef::Id(id));
    }
    // No known agent announces this member, so identify it by its address.
    let name: EndpointName = kind
        .facts()
        .endpoints
        .first()?
        .names
        .first()?
        .parse()
        .ok()?;
    Some(VoterRef::Endpoint(name, member.addresses.first()?.clone()))
}
