//! Works out the cluster's phase, on which the problems and their advice depend.

use super::{
    advice::Advice,
    condition::condition_of,
    facts::Facts,
    voters::{ServerStatus, VoterState},
};
use crate::{
    bootstrap::{Attestation, Reason},
    disaster_recovery::Hold,
    membership::MemberStatus,
    problem_code::Code,
    quorum::QuorumStatus,
    shared_state::{
        TIMEOUT_GRACE,
        verdict::{Finding, NextStep},
    },
    survivors,
};

/// How long a recovered cluster normally takes to grow back.
const REGROWTH_MS: u64 = 60_000;

pub(super) struct Situation<'a> {
    pub(super) facts: &'a Facts<'a>,
    pub(super) own_name: String,
    pub(super) phase: Phase,
    pub(super) voters: Vec<VoterState>,
    pub(super) available: usize,
    /// The hosts whose servers still have a leader in the cluster that a recovery has replaced.
    pub(super) rivals: Vec<String>,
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
        let rivals = Vec::from_iter(
            survivors::second_cluster(facts.membership)
                .iter()
                .map(|it| it.name.to_string()),
        );
        let phase = if rivals.is_empty() {
            phase(facts, &voters, available)
        } else {
            Phase::Conflict
        };
        Self {
            facts,
            own_name: facts.own_name(),
            phase,
            voters,
            available,
            rivals,
        }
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
            .filter(|it| !it.is_in_contact && !it.is_available && it.held.is_none());
        unseen.map(|voter| voter.name.clone()).collect()
    }

    /// Returns true if the unseen voters may have a quorum of their own.
    pub(super) fn may_be_cut_off(&self) -> bool {
        !self.voters.is_empty() && self.unseen().len() >= self.facts.quorum.required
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
        let unmoved = self.voters.iter().filter(|it| it.moved.is_none()).count();
        matches!(self.phase, Phase::NoQuorum | Phase::NotWritable)
            && !self.has_local_leader()
            && unmoved < self.facts.quorum.required
    }

    /// Returns the way to keep the new addresses, if every voter's data can be compared, so that it loses nothing.
    pub(super) fn readdressing(&self) -> Option<Advice> {
        let is_intact = |it: &VoterState| it.is_in_contact && it.has_usable_data();
        let how = if self.facts.store().is_some_and(|it| it.can_restore) && self.facts.has_key() {
            "run `chronik-agent backup restore`, which rebuilds the cluster from the most advanced voter"
        } else {
            "follow \"Changing addresses\" in servers/etcd.md"
        };
        (self.is_stranded() && self.voters.iter().all(is_intact)).then(|| {
            Advice::Text(format!(
                "to keep the new addresses instead, {how}; neither way loses an acknowledged write"
            ))
        })
    }

    /// Returns the advice to wait while a recovered cluster grows back. Any other would disturb it.
    pub(super) fn patience(&self) -> Option<Advice> {
        let backups = self
            .facts
            .backups
            .as_ref()
            .filter(|it| it.state.conflict.is_none())?;
        let recovery = backups
            .state
            .record
            .as_ref()
            .filter(|it| it.order.is_none())?
            .last_recovery
            .as_ref()?;
        let advice = || {
            Advice::Text("the cluster has just been recovered; check again in a minute".to_owned())
        };
        (backups.unix_ms.abs_diff(recovery.unix_ms) < REGROWTH_MS).then(advice)
    }

    pub(super) fn findings(&self) -> impl Iterator<Item = (Code, &Finding)> {
        let verdict = if self.follows_verdict() {
            self.facts.verdict
        } else {
            None
        };
        verdict
            .into_iter()
            .flat_map(|it| &it.findings)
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

    /// Returns the advice to replace `voter`, if the planner would accept that and plans nothing itself.
    pub(super) fn replacement(&self, voter: &str) -> Option<Advice> {
        let verdict = self
            .facts
            .verdict
            .filter(|it| self.phase == Phase::Quorate && it.next.is_none())?;
        let voter = verdict
            .replaceable
            .as_ref()?
            .iter()
            .find(|it| *it == voter)?
            .clone();
        // The request needs an agent whose server knows the leader.
        let host = self
            .voters
            .iter()
            .find(|it| it.is_available && it.responds_locally)?
            .name
            .clone();
        Some(Advice::Replace { voter, host })
    }

    /// Returns a host whose server is a learner or waits to be added, if there is one for each missing voter.
    pub(super) fn successor(&self) -> Option<String> {
        let is_learner = |id| {
            self.facts
                .verdict
                .and_then(|it| it.member(id))
                .is_some_and(|it| !it.is_voter)
        };
        let waiting = self.facts.membership.active_servers().filter(|it| {
            self.voters.iter().all(|voter| voter.id != Some(it.id))
                && (it.founding.attestation == Attestation::Blank || is_learner(it.id))
                && !condition_of(self.facts, it).is_some_and(|it| it.needs_operator())
        });
        let names = Vec::from_iter(waiting.map(|it| it.name.to_string()));
        names
            .iter()
            .min()
            .filter(|_| names.len() >= self.voters.len() - self.available)
            .cloned()
    }

    /// Returns true if the verdict names data that has one copy.
    pub(super) fn has_single_copy(&self) -> bool {
        self.findings()
            .any(|(code, _)| code == Code::UnreplicatedData)
    }

    /// Returns true if the verdict says so of the whole cluster, rather than of one member.
    pub(super) fn replicates_nothing(&self) -> bool {
        self.follows_verdict() && self.facts.verdict.is_some_and(|it| it.replicates_nothing())
    }

    fn follows_verdict(&self) -> bool {
        matches!(
            self.phase,
            Phase::Quorate | Phase::Unconfirmed | Phase::NotWritable | Phase::NoQuorum
        )
    }
}

fn phase(facts: &Facts<'_>, voters: &[VoterState], available: usize) -> Phase {
    let Facts {
        quorum, bootstrap, ..
    } = facts;
    let is_writable = facts.is_writable();
    // The servers can keep their quorum while most agents are down.
    let has_leader =
        is_writable == Some(true) || facts.server_view().is_some_and(|it| it.has_leader);
    let has_quorum = available >= quorum.required && (quorum.has_quorum() || has_leader);
    // Without a driver, the cluster may never be reported as established.
    let is_forming = quorum.status == QuorumStatus::Forming
        || !facts.is_established()
            && (facts.server.is_some() || quorum.has_quorum() && !has_quorum);
    match facts.store().and_then(|store| store.hold) {
        _ if bootstrap.quarantine().is_some() => Phase::Quarantine,
        // The other servers may be slow to stop, or unable to.
        Some(Hold::Recovering | Hold::Importing) if !has_quorum || is_writable != Some(true) => {
            Phase::Recovering
        }
        _ if quorum.status == QuorumStatus::Conflict => Phase::Conflict,
        _ if is_discovery_only(facts) => Phase::DiscoveryOnly,
        Some(Hold::ClusterExists | Hold::Replaced) if is_forming => Phase::Unreached,
        _ if is_forming => Phase::Forming,
        _ if (!has_quorum || is_writable == Some(false)) && may_be_slow(facts, voters) => {
            Phase::Unconfirmed
        }
        _ if !has_quorum => Phase::NoQuorum,
        _ if is_writable == Some(false) => Phase::NotWritable,
        _ => Phase::Quorate,
    }
}

/// Returns true if slow hosts or an election can explain the failed checks.
fn may_be_slow(facts: &Facts<'_>, voters: &[VoterState]) -> bool {
    // A silent agent says nothing about its server, unless the local server has lost its leader too.
    let may_follow = facts.may_follow_leader();
    let may_run = |it: &&VoterState| match it.server {
        _ if it.is_available => true,
        ServerStatus::DataLost => false,
        ServerStatus::Up | ServerStatus::Starting | ServerStatus::Down | ServerStatus::Unknown => {
            it.responds_locally
                || it.has_condition(&[Code::ServerSlow])
                || may_follow && !it.is_in_contact && it.agent != Some(MemberStatus::Left)
        }
    };
    facts
        .committed_at
        .is_some_and(|at| facts.now < at + TIMEOUT_GRACE)
        && voters.iter().filter(may_run).count() >= facts.quorum.required
}

fn is_discovery_only(
    Facts {
        bootstrap,
        server,
        membership,
        ..
    }: &Facts<'_>,
) -> bool {
    bootstrap
        .decision
        .reasons()
        .iter()
        .any(|it| matches!(it, Reason::ExpectNotSet | Reason::Observer))
        && bootstrap.cluster.is_none()
        && server.is_none()
        && bootstrap.server.is_none()
        && membership
            .members
            .values()
            .all(|member| member.expect.is_none())
}
