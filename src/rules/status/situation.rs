//! Works out the cluster's phase, on which the problems and their advice depend.

use std::{cell::OnceCell, collections::BTreeMap};

use chronik_core::{
    bootstrap::Attestation,
    membership::{Member, MemberStatus},
    node::NodeId,
    problem_code::Code,
    quorum::QuorumStatus,
    seats::Departure,
    shared_state::{
        TIMEOUT_GRACE,
        verdict::{Finding, NextStep},
    },
    view::Completeness,
};

use super::{
    advice::{Advice, Task},
    condition::condition_of,
    facts::Facts,
    hosts::{self, HostState},
    voters::{ServerStatus, VoterState},
};
use crate::{disaster_recovery::Hold, survivors};

/// How long a recovered cluster normally takes to grow back.
const REGROWTH_MS: u64 = 60_000;

pub(super) struct Situation<'a> {
    pub(super) facts: &'a Facts<'a>,
    pub(super) own_name: String,
    pub(super) phase: Phase,
    /// True if there is no sign of a server, so that no message may speak of one.
    pub(super) has_only_agents: bool,
    pub(super) voters: Vec<VoterState>,
    pub(super) hosts: Vec<HostState>,
    /// The number of voters that count towards the quorum.
    pub(super) available: usize,
    /// The hosts whose servers still have a leader in the cluster that a recovery has replaced.
    pub(super) rivals: Vec<String>,
    /// The live members by name. Only a status with faulty hosts needs them.
    live_ids: OnceCell<BTreeMap<&'a str, Vec<NodeId>>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    /// No agent is configured to bootstrap a cluster.
    DiscoveryOnly,
    Forming,
    Quorate,
    /// The checks fail, but writes have just committed, and a majority of the voters may be merely slow.
    Unconfirmed,
    /// A majority of the voters is available, but writes fail.
    NotWritable,
    NoQuorum,
    /// A recovery has stopped the servers.
    Recovering,
    /// The backup store records a cluster that this agent has not found.
    Unreached,
    Conflict,
    /// This agent's state may be a copy.
    Quarantine,
}

impl<'a> Situation<'a> {
    pub(super) fn new(facts: &'a Facts<'a>) -> Self {
        let voters = facts.voters();
        let available = voters.iter().filter(|voter| voter.is_available).count();

        let rivals: Vec<String> = survivors::second_cluster(facts.membership)
            .iter()
            .map(|member| member.name.to_string())
            .collect();
        let phase = if rivals.is_empty() {
            phase(facts, &voters, available)
        } else {
            Phase::Conflict
        };

        Self {
            facts,
            own_name: facts.own_name(),
            phase,
            has_only_agents: facts.has_only_agents(),
            hosts: hosts::describe_all(facts, &voters),
            voters,
            available,
            rivals,
            live_ids: OnceCell::new(),
        }
    }

    pub(super) fn member(&self, host: &HostState) -> Option<&'a Member> {
        self.facts.membership.members.get(&host.id?)
    }

    /// Returns true if another host with the same name has a live agent.
    pub(super) fn has_live_namesake(&self, host: &HostState) -> bool {
        let live_ids = self.live_ids.get_or_init(|| {
            let mut by_name = BTreeMap::<_, Vec<_>>::new();
            for member in self.facts.membership.active() {
                by_name
                    .entry(member.name.as_str())
                    .or_default()
                    .push(member.id);
            }
            by_name
        });

        let mut ids = live_ids.get(host.name.as_str()).into_iter().flatten();
        ids.any(|id| Some(*id) != host.id)
    }

    /// Returns true if this agent has lost contact with the others, and knows only what its own probes show.
    pub(super) fn is_cut_off(&self) -> bool {
        self.facts.contact.view.completeness == Completeness::CutOff
    }

    /// Returns true if this agent has yet to find a cluster, or sees no quorum in it.
    pub(super) fn lacks_quorum(&self) -> bool {
        matches!(
            self.phase,
            Phase::Forming | Phase::Unreached | Phase::NoQuorum
        )
    }

    /// Returns the number of further voters that a quorum needs.
    pub(super) fn needed(&self) -> usize {
        self.facts.quorum.required.saturating_sub(self.available)
    }

    /// Returns the voters of which this host sees neither the agent nor the server.
    pub(super) fn unseen(&self) -> Vec<String> {
        let unseen = self
            .voters
            .iter()
            .filter(|voter| !voter.is_in_contact && !voter.is_available && voter.held.is_none());
        unseen.map(|voter| voter.name.clone()).collect()
    }

    /// Returns the unseen voters whose hosts may still run their agents.
    pub(super) fn unseen_but_existing(&self) -> Vec<String> {
        let mut names = self.unseen();
        for voter in &self.voters {
            let departure = self.facts.departure_of(voter.id);
            if departure.is_some_and(|it| !matches!(it, Departure::Retired | Departure::Unlisted)) {
                names.retain(|name| *name != voter.name);
            }
        }
        names
    }

    /// Returns true if another live agent has the voter's name and endpoints, as after a reinstallation.
    pub(super) fn has_new_agent(&self, voter: &VoterState) -> bool {
        if self.has_only_agents {
            return false;
        }

        self.facts.membership.active_servers().any(|agent| {
            let has_same_endpoint = agent
                .endpoints
                .iter()
                .any(|(name, address)| voter.endpoints.get(name) == Some(address));
            Some(agent.id) != voter.id && agent.name.as_str() == voter.name && has_same_endpoint
        })
    }

    /// Returns true if the unseen voters may have a quorum of their own.
    pub(super) fn may_be_cut_off(&self) -> bool {
        !self.voters.is_empty() && self.unseen().len() >= self.facts.quorum.required
    }

    /// Returns true if the agents of most voters have fallen silent without leaving. A firewall around this host has
    /// that effect too, so they may well be running.
    pub(super) fn may_miss_running_agents(&self) -> bool {
        let silent = self
            .voters
            .iter()
            .filter(|voter| !voter.is_in_contact && voter.agent != Some(MemberStatus::Left));
        !self.has_only_agents && silent.count() >= self.facts.quorum.required
    }

    /// Returns the task that restores contact with the agent of a running server.
    pub(super) fn agent_task(&self) -> Task {
        if self.may_miss_running_agents() {
            Task::ReachAgent
        } else {
            Task::StartAgent
        }
    }

    /// Returns true if the local voter names a leader, so that an outage may already be over.
    pub(super) fn has_local_leader(&self) -> bool {
        self.facts.is_voter()
            && self
                .facts
                .server_view()
                .is_some_and(|server| server.has_leader)
    }

    /// Returns true if writes fail, and too few voters have kept their addresses to register the new ones of the others.
    pub(super) fn is_stranded(&self) -> bool {
        let unmoved = self
            .voters
            .iter()
            .filter(|voter| voter.moved.is_none())
            .count();
        matches!(self.phase, Phase::NoQuorum | Phase::NotWritable)
            && !self.has_only_agents
            && !self.has_local_leader()
            && unmoved < self.facts.quorum.required
    }

    /// Returns the advice on rebuilding a cluster at its voters' new addresses, if it is stranded (see
    /// [`Self::is_stranded`]). It is given only if every voter is in contact and has usable data, so that no write is
    /// lost.
    pub(super) fn readdressing(&self) -> Option<Advice> {
        let are_all_intact = self
            .voters
            .iter()
            .all(|voter| voter.is_in_contact && voter.has_usable_data());
        if !self.is_stranded() || !are_all_intact {
            return None;
        }

        // `backup restore` needs a usable backup store and a gossip key. Without them, the rebuild is manual.
        let how = if self.facts.can_restore() {
            "run `chronik-agent backup restore`, which rebuilds the cluster from the most advanced \
             voter"
        } else {
            "follow \"Changing addresses\" in servers/etcd.md"
        };
        Some(Advice::Text(format!(
            "to keep the new addresses instead, {how}; neither way loses an acknowledged write"
        )))
    }

    /// Returns the advice to wait if the store records that this cluster was recovered within the last minute, in which
    /// it grows back. Any other advice would disturb it.
    pub(super) fn regrowth_advice(&self) -> Option<Advice> {
        let backups = self.facts.backups.as_ref()?;
        let record = backups.state.record.as_ref()?;
        let is_of_other_cluster = backups.state.conflict.is_some();
        let is_recovery_under_way = record.order.is_some();
        if is_of_other_cluster || is_recovery_under_way {
            return None;
        }

        let recovery = record.last_recovery.as_ref()?;
        if backups.unix_ms.abs_diff(recovery.unix_ms) >= REGROWTH_MS {
            return None;
        }

        let advice = "the cluster has just been recovered; check again in a minute";
        Some(Advice::Text(advice.to_owned()))
    }

    pub(super) fn findings(&self) -> impl Iterator<Item = (Code, &Finding)> {
        let verdict = if self.follows_verdict() {
            self.facts.verdict
        } else {
            None
        };
        verdict
            .into_iter()
            .flat_map(|verdict| &verdict.findings)
            .map(|finding| (Code::named(&finding.code), finding))
    }

    pub(super) fn next_step(&self) -> Option<&NextStep> {
        if self.follows_verdict() {
            self.facts.verdict?.next.as_ref()
        } else {
            None
        }
    }

    pub(super) fn next_step_for(&self, member: &str) -> Option<NextStep> {
        self.next_step()
            .filter(|next| next.member == member)
            .cloned()
    }

    /// Returns the advice to run `voters replace` for `voter`, if the cluster has a quorum, and the planner would
    /// accept that request and plans nothing itself.
    pub(super) fn replacement(&self, voter: &str) -> Option<Advice> {
        let verdict = self.facts.verdict?;
        let is_replaceable = verdict
            .replaceable
            .as_ref()?
            .iter()
            .any(|name| name == voter);
        if self.phase != Phase::Quorate || verdict.next.is_some() || !is_replaceable {
            return None;
        }

        // The request needs an agent whose server knows the leader.
        let host = self
            .voters
            .iter()
            .find(|other| other.is_available && other.responds_locally)?;
        Some(Advice::Replace {
            voter: voter.to_owned(),
            host: host.name.clone(),
        })
    }

    /// Returns the name of a host that is waiting to become a voter; the first by name if there are several. Returns
    /// `None` if fewer hosts are waiting than voters are unavailable, because a new host is then needed in any case.
    pub(super) fn successor(&self) -> Option<String> {
        let names: Vec<String> = self
            .facts
            .membership
            .active_servers()
            .filter(|agent| self.is_waiting_to_vote(agent))
            .map(|agent| agent.name.to_string())
            .collect();

        let missing_voters = self.voters.len() - self.available;
        if names.len() < missing_voters {
            return None;
        }
        names.into_iter().min()
    }

    /// Returns true if the server of `agent` is empty or a learner, and could become a voter without an operator's help.
    fn is_waiting_to_vote(&self, agent: &Member) -> bool {
        if self.voters.iter().any(|voter| voter.id == Some(agent.id)) {
            return false;
        }

        let is_empty = agent.bootstrap.attestation == Attestation::Empty;
        let member = self
            .facts
            .verdict
            .and_then(|verdict| verdict.member(agent.id));
        let is_learner = member.is_some_and(|member| !member.is_voter);
        let is_blocked =
            condition_of(self.facts, agent).is_some_and(|condition| condition.needs_operator());
        (is_empty || is_learner) && !is_blocked
    }

    /// Returns true if the verdict names data that has one copy.
    pub(super) fn has_single_copy(&self) -> bool {
        self.findings()
            .any(|(code, _)| code == Code::UnreplicatedData)
    }

    fn follows_verdict(&self) -> bool {
        matches!(
            self.phase,
            Phase::Quorate | Phase::Unconfirmed | Phase::NotWritable | Phase::NoQuorum
        )
    }
}

/// Classifies the cluster's state. Where several phases apply, the one that is checked first wins. `available` is the
/// number of `voters` that count towards the quorum.
fn phase(facts: &Facts<'_>, voters: &[VoterState], available: usize) -> Phase {
    let quorum = facts.quorum;
    let hold = facts.store().and_then(|store| store.hold);
    let do_writes_commit = facts.is_writable() == Some(true);
    let do_writes_fail = facts.is_writable() == Some(false);

    // `quorum.has_quorum()` goes by gossip between the agents. The servers can keep their quorum while most agents are
    // down, so a leader is accepted as evidence too.
    let has_leader =
        do_writes_commit || facts.server_view().is_some_and(|server| server.has_leader);
    let has_quorum = available >= quorum.required && (quorum.has_quorum() || has_leader);

    // An agent is in quarantine if its state may be a copy of another host's.
    if facts.bootstrap.quarantine().is_some() {
        return Phase::Quarantine;
    }
    // A recovery that holds this host back may not have stopped the other servers yet, or may be unable to. The cluster
    // counts as recovering only once it no longer works.
    let still_works = has_quorum && do_writes_commit;
    if matches!(hold, Some(Hold::Recovering | Hold::Importing)) && !still_works {
        return Phase::Recovering;
    }
    if quorum.status == QuorumStatus::Conflict {
        return Phase::Conflict;
    }
    if facts.server_signs().is_discovery_only(facts.roster.source) {
        return Phase::DiscoveryOnly;
    }

    // With a driver, a cluster is forming until it is reported as established. Without one, that report may never come,
    // so it counts as forming only while the agents have a quorum and the servers do not.
    let have_only_agents_quorum = quorum.has_quorum() && !has_quorum;
    let awaits_first_start =
        !facts.is_established() && (facts.server.is_some() || have_only_agents_quorum);
    if quorum.status == QuorumStatus::Forming || awaits_first_start {
        // These holds mean that the backup store records a cluster which this host has not joined.
        let exists_elsewhere = matches!(hold, Some(Hold::ClusterExists | Hold::Replaced));
        return if exists_elsewhere {
            Phase::Unreached
        } else {
            Phase::Forming
        };
    }

    if has_quorum && !do_writes_fail {
        Phase::Quorate
    } else if may_be_slow(facts, voters) {
        Phase::Unconfirmed
    } else if has_quorum {
        Phase::NotWritable
    } else {
        Phase::NoQuorum
    }
}

/// Returns true if slow hosts or an election can explain the failed checks.
fn may_be_slow(facts: &Facts<'_>, voters: &[VoterState]) -> bool {
    let has_just_committed = facts
        .leadership
        .committed_at
        .is_some_and(|at| facts.now < at + TIMEOUT_GRACE);
    let maybe_running = voters.iter().filter(|voter| may_be_running(facts, voter));
    has_just_committed && maybe_running.count() >= facts.quorum.required
}

/// Returns true if the voter's server runs, or may only be too slow to show it.
fn may_be_running(facts: &Facts<'_>, voter: &VoterState) -> bool {
    if voter.is_available {
        return true;
    }
    if voter.server == ServerStatus::DataLost {
        return false;
    }
    if voter.responds_locally || voter.has_condition(&[Code::ServerSlow]) {
        return true;
    }

    // A silent agent says nothing about its server, unless the local server has lost its leader too.
    let is_agent_silent = !voter.is_in_contact && voter.agent != Some(MemberStatus::Left);
    is_agent_silent && facts.may_follow_leader()
}
