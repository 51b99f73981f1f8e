//! Determines each voter's state from the verdict, gossip, the local server's view of its peers, and confirmed data loss.

use std::collections::BTreeSet;

use chronik_core::{
    bootstrap::Voter,
    membership::MemberStatus,
    node::NodeId,
    planner::{MemberState, MemberVerdict, Verdict},
};

use crate::{
    api::{
        Time,
        status::{Progress, ServerStatus, VoterStatus},
    },
    server_list::claimed_leader,
    servers::{PolledServerStatus, ServerHealth},
    snapshot::{ShownVerdict, Snapshot},
};

/// Everything that one agent knows about the cluster's health.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Observations<'a> {
    pub(crate) snapshot: &'a Snapshot,
    pub(crate) server_health: &'a ServerHealth,
    /// The voters whose servers have lost their data.
    pub(crate) data_lost: &'a BTreeSet<NodeId>,
    pub(crate) verdict: &'a ShownVerdict,
}

impl Observations<'_> {
    /// Returns the state of every voter, sorted by name.
    pub(super) fn voters(&self) -> Vec<VoterStatus> {
        let voters = self.snapshot.founding.cluster.iter().flat_map(|cluster| &cluster.voters);
        let mut voters: Vec<_> = voters.map(|voter| self.voter(voter)).collect();
        voters.sort_by(|one, other| one.name.cmp(&other.name));
        voters
    }

    /// Returns the local server's view of the cluster, if its last poll succeeded.
    pub(super) fn server_view(&self) -> Option<&PolledServerStatus> {
        self.snapshot.server.as_deref().filter(|seen| seen.answers)
    }

    pub(super) fn is_established(&self) -> bool {
        self.snapshot.founding.cluster.as_ref().is_some_and(|cluster| cluster.established)
    }

    pub(super) fn verdict(&self) -> Option<&Verdict> {
        self.verdict.current.as_ref().map(|(verdict, _)| verdict)
    }

    /// Returns true if this agent should have a verdict, but has none. A leader's agent that contacts a non-voter
    /// without sending one is of an earlier release.
    pub(super) fn lacks_verdict(&self) -> bool {
        let Snapshot { founding: bootstrap, about, server, .. } = self.snapshot;
        let is_voter = bootstrap.cluster.as_ref().is_some_and(|cluster| cluster.has_voter(about.id));
        self.verdict().is_none() && server.is_some() && (is_voter || bootstrap.admits.is_none())
    }

    pub(super) fn progress(&self, member: &MemberVerdict) -> Progress {
        match member.state_now(&self.snapshot.membership) {
            MemberState::Current => Progress::Current,
            MemberState::Unverified => Progress::Unverified,
            MemberState::Behind => Progress::Behind,
            MemberState::Stalled => Progress::Stalled,
            MemberState::Down => Progress::Down,
            MemberState::Unknown => Progress::Unknown,
        }
    }

    fn voter(&self, voter: &Voter) -> VoterStatus {
        let Snapshot { membership, quorum, about, .. } = self.snapshot;
        let agent = membership.agent_of(voter);
        let id = agent.map(|agent| agent.id).or(voter.id);
        let name = agent.map_or_else(|| voter.to_string(), |agent| agent.name.to_string());
        let missing = quorum.missing.iter().find(|missing| missing.id == id && missing.name == name);
        let is_voter = |listed: Option<NodeId>, address: Option<&String>| match id {
            Some(_) => listed == id,
            None => voter.endpoints.values().any(|endpoint| Some(endpoint) == address),
        };
        let view = self.server_view();
        let listed =
            view.and_then(|seen| seen.members.iter().find(|it| is_voter(it.id, it.address.as_ref())));
        let checked = listed.filter(|listed| !self.server_health.unknown.contains_key(&listed.member));
        let assessed = self.verdict().and_then(|verdict| {
            let listed_name = listed.map_or(&name, |listed| &listed.name);
            let by_name = || verdict.members.iter().find(|it| it.node.is_none() && it.name == *listed_name);
            id.and_then(|id| verdict.member(id)).or_else(by_name)
        });
        let progress = assessed.map(|member| self.progress(member));
        // The verdict outranks the local probe, which also fails if only this host cannot reach the server.
        let conclusive =
            assessed.filter(|it| it.state != MemberState::Unknown && it.state_now(membership) == it.state);
        let is_up = conclusive.map(|it| it.state != MemberState::Down).or(checked.map(|listed| listed.up));
        // The last report of an agent that is gone or out of contact says nothing about its server now.
        let is_silent = missing.is_some_and(|it| quorum.stale || it.status == Some(MemberStatus::Suspect));
        let is_current = !is_silent || id == Some(about.id);
        let reported = agent.filter(|agent| agent.status.is_active() && is_current);
        let reports = [reported.and_then(|agent| agent.founding.server_up), is_up];
        let server = match reports.into_iter().flatten().min() {
            _ if id.is_some_and(|id| self.data_lost.contains(&id)) => ServerStatus::DataLost,
            Some(true) => ServerStatus::Up,
            Some(false) if self.is_established() => ServerStatus::Down,
            Some(false) => ServerStatus::Starting,
            None => ServerStatus::Unknown,
        };
        let since = missing.and_then(|missing| missing.since);
        let leads_local_server = view.and_then(|seen| seen.leader.as_ref()).is_some_and(|leader| {
            id.is_some() && leader.id == id || listed.is_some_and(|it| it.member == leader.member)
        });
        let is_leader = match claimed_leader(membership).filter(|_| view.is_none()) {
            Some(leader) => id == Some(leader),
            None => assessed
                .filter(|_| view.is_none() || self.verdict().is_some_and(|it| it.is_writable))
                .map_or(leads_local_server, |it| it.is_leader),
        };
        let is_alive = server == ServerStatus::Up || server == ServerStatus::Unknown && missing.is_none();
        VoterStatus {
            name,
            id,
            agent: agent.map(|agent| agent.status),
            server,
            progress,
            leader: server == ServerStatus::Up && is_leader,
            available: is_alive && progress != Some(Progress::Stalled),
            down_since: since.map(|at| Time::at(about, at)),
        }
    }
}

pub(super) fn available(voters: &[VoterStatus]) -> usize {
    voters.iter().filter(|voter| voter.available).count()
}

pub(super) fn own_name(snapshot: &Snapshot) -> String {
    snapshot.myself().map_or_else(|| snapshot.about.id.to_string(), |member| member.name.to_string())
}
