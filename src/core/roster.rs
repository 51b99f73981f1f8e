//! Says who votes now.
//!
//! The roster is computed once in each refresh, from the initial members, the servers' reports and the succession. The
//! quorum, the decision, the status and the commands read it, and reports expire only if they are not those of its voters.

use std::{collections::BTreeSet, time::Instant};

use crate::{
    bootstrap::{Bootstrap, Cluster, Successors, Voter, VoterName},
    membership::Membership,
    mode::VoterSource,
    node::{Endpoints, NodeId},
    seats::{ListState, Succession, SuccessionView, VoterHosts},
};

/// The voters, whose list that is, and what is known about their data and about changes to the list.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Roster {
    /// The cluster, with its present voters.
    pub cluster: Option<Cluster>,
    /// Whose list the voters are.
    pub source: VoterSource,
    /// The present voters as the decision takes them, if they are not the initial members.
    pub successors: Option<Successors>,
    /// True if a launcher starts the local server only on an answer about its seat.
    pub follows_seats: bool,
    /// The state of that list. Apart from the evidence about missing voters, it describes only the agents' own.
    pub list: ListState,
    /// Where the voters run, or last ran.
    pub hosts: VoterHosts,
}

impl Roster {
    /// `view` is `None` without a cluster.
    pub(crate) fn compute(
        bootstrap: &Bootstrap,
        succession: &Succession,
        membership: &Membership,
        view: Option<&SuccessionView<'_>>,
        now: Instant,
    ) -> Self {
        let is_listed_by_server = view.is_some_and(|view| view.is_listed_by_server);
        let mut roster = Self {
            source: VoterSource::of(bootstrap, membership, is_listed_by_server),
            ..Self::default()
        };
        let Some(view) = view else {
            return roster;
        };

        roster.successors = successors(succession, view);
        let cluster = match &roster.successors {
            Some(successors) => successors.apply_to(view.cluster),
            None => view.cluster.clone(),
        };
        if roster.source == VoterSource::Agents {
            roster.list = succession.describe(view, now);
            roster.follows_seats = succession.has_launcher();
        }
        roster.hosts = succession.hosts().clone();
        roster
            .list
            .add_announcements(&cluster, &roster.hosts, membership);
        roster.cluster = Some(cluster);
        roster
    }

    /// Records the time of a restart that has happened since the `previous` roster, or keeps that of an earlier one.
    pub(crate) fn track_restart(&mut self, previous: &Self, now: Instant) {
        if !self.list.is_restarted {
            return;
        }

        let has_just_restarted = previous.source == VoterSource::Agents
            && previous.list.generation != self.list.generation;
        self.list.restarted_at = has_just_restarted
            .then_some(now)
            .or(previous.list.restarted_at);
    }
}

/// Returns the list from the server of a voter that the agents have chosen. Only the agents' list makes it trustworthy.
pub(crate) fn listed_by_successor(
    bootstrap: &Bootstrap,
    succession: &Succession,
) -> Option<Successors> {
    let chosen = succession.voters(bootstrap.cluster()?)?;
    if bootstrap.has_server_list() {
        return None;
    }
    bootstrap.voters_listed_by(&chosen.iter().map(|(id, _)| *id).collect())
}

/// Returns the voters that have taken the place of the initial members, unless one of those has a server's list.
fn successors(succession: &Succession, view: &SuccessionView<'_>) -> Option<Successors> {
    let SuccessionView {
        cluster, bootstrap, ..
    } = *view;
    let chosen = succession.voters(cluster)?;
    if bootstrap.has_server_list() {
        return None;
    }
    if let Some(listed) = listed_by_successor(bootstrap, succession) {
        return Some(listed);
    }

    // Only a new agent of the same server inherits an ordinal, so all founders may still bootstrap together.
    let is_seated = |ordinal| chosen.iter().any(|(_, seated)| *seated == Some(ordinal));
    let has_all_founders = (1..).take(cluster.voters.len()).all(is_seated);

    let mut agents: BTreeSet<_> = chosen.iter().map(|(id, _)| *id).collect();
    let mut voters = Vec::new();
    for (voter, ordinal) in chosen {
        // As with an initial member, the vote goes with the server's data if its agent has lost its state.
        let current_agent = bootstrap.current_agent_of(voter, cluster.id);
        let is_other_agent = agents.insert(current_agent);
        let agent = if is_other_agent { current_agent } else { voter };
        voters.push(describe_voter(agent, ordinal, cluster, view.membership));
    }

    Some(Successors {
        cluster_id: cluster.id,
        voters,
        config_index: None,
        has_creator: succession.has_creator() || succession.has_launcher(),
        is_restarted: succession.is_restarted() && !has_all_founders,
    })
}

/// An initial member keeps the ordinal that it has among the founders, even if it has been replaced and has returned.
fn describe_voter(
    id: NodeId,
    ordinal: Option<u32>,
    cluster: &Cluster,
    membership: &Membership,
) -> Voter {
    if let Some(founder) = cluster.voters.iter().find(|voter| voter.id == Some(id)) {
        return founder.clone();
    }

    let member = membership.members.get(&id);
    Voter {
        id: Some(id),
        ordinal: ordinal.and_then(|ordinal| ordinal.try_into().ok()),
        name: member.map(|member| VoterName(member.name.clone())),
        endpoints: member.map_or_else(Endpoints::new, |member| member.endpoints.clone()),
    }
}
