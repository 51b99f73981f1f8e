//! The planner's verdict on the cluster, which one agent computes and every agent shows.

use std::collections::{BTreeMap, BTreeSet};

use minicbor::{Decode, Encode};

use crate::{
    membership::{Membership, ReservedTag},
    node::NodeId,
    problem_code::Code,
    server_version::MinorVersion,
};

/// The state of the cluster, the next step and the reasons, as of one observation.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Verdict {
    /// The agent that made the observation.
    #[n(0)]
    pub author: NodeId,
    /// The voters and learners.
    #[n(1)]
    pub members: Vec<MemberVerdict>,
    /// False if the cluster has no leader, does not commit, or refuses writes. A finding says which.
    #[n(2)]
    pub is_writable: bool,
    /// The problems that gossip alone does not show, most serious first.
    #[n(3)]
    pub findings: Vec<Finding>,
    /// The next automatic removal or replacement.
    #[n(4)]
    pub next: Option<NextStep>,
    /// The number of hosts that the weakest replica group can lose, if the data is in such groups.
    #[n(5)]
    pub data_tolerance: Option<usize>,
    /// The names of the failed voters for which a request to replace them would be carried out, if there are any.
    #[n(6)]
    pub replaceable: Option<Vec<String>>,
    /// The time since the last known commit, if it is recent and the check of the writes has failed without a refusal.
    #[n(7)]
    pub commit_age_ms: Option<u64>,
    /// See [`Self::replacement_obstacle`].
    #[n(8)]
    pub no_replacement: Option<Box<Finding>>,
    /// The version at which the cluster operates, if this kind of server has one.
    #[n(30)]
    pub cluster_version: Option<MinorVersion>,
}

/// The state of one member of the server's cluster.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct MemberVerdict {
    /// Display name.
    #[n(0)]
    pub name: String,
    /// The member's agent, if one is known.
    #[n(1)]
    pub node: Option<NodeId>,
    /// True for a voter, false for a learner.
    #[n(2)]
    pub is_voter: bool,
    /// True for the leader.
    #[n(3)]
    pub is_leader: bool,
    /// Whether the member keeps up with the leader.
    #[n(4)]
    pub state: MemberState,
    /// True if the member's agent was alive and, if writes fail, responded to the survey.
    #[n(5)]
    pub has_agent: bool,
    /// The version of the running server, as its agent last reported it.
    #[n(30)]
    pub version: Option<String>,
}

/// What the evidence says about a member's progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum MemberState {
    /// The member keeps up with the leader's commits.
    #[n(0)]
    Current,
    /// The member answers, but nothing shows its progress.
    #[n(1)]
    Unverified,
    /// The member replicates, but lags behind the leader.
    #[n(2)]
    Behind,
    /// The member answers, but does not replicate.
    #[n(3)]
    Stalled,
    /// The member neither answers nor replicates.
    #[n(4)]
    Down,
    /// The member could not be checked.
    #[n(5)]
    Unknown,
}

/// A problem, with its fix.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Finding {
    /// The code used in API responses.
    #[n(0)]
    pub code: String,
    /// True if the cluster is not healthy while the problem lasts.
    #[n(1)]
    pub degrades: bool,
    /// The name of the member concerned.
    #[n(2)]
    pub node: Option<String>,
    /// What is wrong.
    #[n(3)]
    pub message: String,
    /// What an operator can do, safest first.
    #[n(4)]
    pub fix: Option<String>,
}

/// An automatic change that is made when it is due, unless the cluster changes first.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct NextStep {
    /// The name of the member to remove.
    #[n(0)]
    pub member: String,
    /// The change in words, such as `replace node-3 with node-4`.
    #[n(1)]
    pub action: String,
    /// The [code](super::RepairCause::code) of its cause.
    #[n(2)]
    pub cause: String,
    /// The time from the observation until the change is due.
    #[n(3)]
    pub due_in_ms: u64,
    /// Why the change waits for the long timeout, if it does.
    #[n(4)]
    pub delay: Option<String>,
}

/// The overall health of an established cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Health {
    /// Writes commit, every voter is current, and the cluster has its desired size and replicas.
    Healthy,
    /// Writes commit, but something else does not hold or cannot be confirmed.
    Degraded,
    /// Writes fail.
    Unavailable,
}

/// The claims that an agent's status makes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Assessment {
    /// The overall health.
    pub health: Health,
    /// Writes continue if any hosts up to this number fail.
    pub failures_tolerated: usize,
    /// True if evidence is missing, so that the cluster may be in better condition, and other agents may disagree.
    pub is_partial: bool,
}

impl Finding {
    pub fn problem(code: &Code, node: Option<&str>, message: String, fix: Option<&str>) -> Self {
        Self {
            code: code.as_str().to_owned(),
            degrades: true,
            node: node.map(str::to_owned),
            message,
            fix: fix.map(str::to_owned),
        }
    }

    pub fn into_remark(self) -> Self {
        Self {
            degrades: false,
            ..self
        }
    }
}

impl MemberVerdict {
    /// Returns the member's state, unless gossip has since cast doubt on it. Gossip reports a crash sooner than the
    /// next verdict does.
    pub fn state_now(&self, agents: &Membership) -> MemberState {
        let agent = self.node.and_then(|node| agents.members.get(&node));
        let is_fine = agent.is_some_and(|agent| {
            agent.status.is_active() && agent.bootstrap.server_up != Some(false)
        });
        let is_in_doubt = self.state == MemberState::Current && self.has_agent && !is_fine;
        if is_in_doubt {
            MemberState::Unverified
        } else {
            self.state
        }
    }

    /// Returns true if the quorum can rely on this member when another one fails or restarts.
    pub(crate) fn is_dependable(&self, agents: &Membership) -> bool {
        self.state_now(agents) == MemberState::Current
            && self.node.is_none_or(|node| can_reconnect(agents, node))
    }

    /// Returns what identifies the member's host. Agents on loopback stand for separate hosts.
    pub(crate) fn host(&self, agents: &Membership) -> Option<String> {
        host_of(agents, self.node?)
    }
}

/// Returns false if the host's server works only as long as its open connections last.
pub fn can_reconnect(agents: &Membership, node: NodeId) -> bool {
    condition_code(agents, node) != Some(Code::CertificateExpired)
}

/// Returns the code of the most serious fault that an agent announces for its host.
fn condition_code(agents: &Membership, node: NodeId) -> Option<Code> {
    ReservedTag::Condition
        .of(&agents.members.get(&node)?.tags)?
        .split(' ')
        .next()
        .map(Code::named)
}

/// Returns the host that an agent announces, or else its address; `None` if that is on loopback or unknown.
pub fn host_of(agents: &Membership, node: NodeId) -> Option<String> {
    let agent = agents.members.get(&node)?;
    if let Some(announced) = ReservedTag::Host.of(&agent.tags) {
        return Some(announced.to_owned());
    }

    let ip = agent.addr.ip();
    if ip.is_loopback() {
        None
    } else {
        Some(ip.to_string())
    }
}

impl Verdict {
    /// Returns why a voter whose host is terminated would not be replaced without an operator. An author of release
    /// 0.10.0 says that only in its findings, and only while all voters are up.
    pub fn replacement_obstacle(&self) -> Option<&Finding> {
        let mut findings = self.findings.iter();
        let note = findings.find(|finding| finding.code == Code::RepairOff.as_str());
        self.no_replacement.as_deref().or(note)
    }

    /// Returns the agents of the voters whose data differs from that of a majority.
    pub fn odd_voters(&self) -> BTreeSet<NodeId> {
        let odd_names: Vec<&String> = self
            .findings
            .iter()
            .filter(|finding| finding.degrades && finding.code == Code::DataDiffers.as_str())
            .filter_map(|finding| finding.node.as_ref())
            .collect();

        self.voters()
            .filter(|voter| odd_names.contains(&&voter.name))
            .filter_map(|voter| voter.node)
            .collect()
    }

    /// Returns the health and the failure tolerance, given the reader's view of the agents.
    pub fn assess(&self, agents: &Membership) -> Assessment {
        // A voter that was current counts as unverified if gossip has since cast doubt on it.
        let states: Vec<_> = self.voters().map(|voter| voter.state_now(agents)).collect();

        // The evidence is partial unless a majority of the voters has an agent, and every voter's state is known.
        let voters_with_agent = self.voters().filter(|voter| voter.has_agent).count();
        let has_uncertain_voter = states
            .iter()
            .any(|state| matches!(state, MemberState::Unverified | MemberState::Unknown));
        let is_partial = voters_with_agent <= states.len() / 2 || has_uncertain_voter;
        if !self.is_writable {
            return Assessment {
                health: Health::Unavailable,
                failures_tolerated: 0,
                is_partial,
            };
        }

        let are_all_current = states.iter().all(|state| *state == MemberState::Current);
        let has_problem = self.findings.iter().any(|finding| finding.degrades);
        let health = if are_all_current && !has_problem {
            Health::Healthy
        } else {
            Health::Degraded
        };
        Assessment {
            health,
            failures_tolerated: self.failures_tolerated(agents),
            is_partial,
        }
    }

    /// Returns the member whose agent is `node`.
    pub fn member(&self, node: NodeId) -> Option<&MemberVerdict> {
        self.members.iter().find(|member| member.node == Some(node))
    }

    /// Returns the sorted names of the members that run each version.
    pub fn members_by_version(&self) -> BTreeMap<&str, Vec<&str>> {
        let mut by_version: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for member in &self.members {
            if let Some(version) = &member.version {
                by_version.entry(version).or_default().push(&member.name);
            }
        }

        for names in by_version.values_mut() {
            names.sort_unstable();
        }
        by_version
    }

    /// Returns true if the two verdicts differ at most in the times since the last commit and until the next step.
    pub fn is_same_as(&self, other: &Self) -> bool {
        self.without_times() == other.without_times()
    }

    fn without_times(&self) -> Self {
        let mut verdict = self.clone();
        verdict.commit_age_ms = None;
        if let Some(next) = &mut verdict.next {
            next.due_in_ms = 0;
        }
        verdict
    }

    pub fn voters(&self) -> impl Iterator<Item = &MemberVerdict> {
        self.members.iter().filter(|member| member.is_voter)
    }

    /// Returns the names of the voters that share a host with another voter.
    pub fn colocated_voters(&self, agents: &Membership) -> BTreeSet<&str> {
        let mut by_host: BTreeMap<String, Vec<&str>> = BTreeMap::new();
        for voter in self.voters() {
            if let Some(host) = voter.host(agents) {
                by_host.entry(host).or_default().push(&voter.name);
            }
        }

        by_host
            .into_values()
            .filter(|names| names.len() > 1)
            .flatten()
            .collect()
    }

    /// Returns how many hosts can fail before the voters or any replica group lose their quorum.
    fn failures_tolerated(&self, agents: &Membership) -> usize {
        let quorum = self.voters().count() / 2 + 1;
        // A voter counts only if it is current, and no expired certificate would keep it from reconnecting.
        let dependable = self.voters().filter(|voter| voter.is_dependable(agents));
        let by_voters = hosts_to_spare(dependable.map(|voter| voter.host(agents)), quorum);

        let Some(by_data) = self.data_tolerance else {
            return by_voters;
        };

        // Any member that has become undependable since the observation may belong to the weakest group.
        let failed_since = self
            .members
            .iter()
            .filter(|member| member.state == MemberState::Current && !member.is_dependable(agents))
            .count();
        by_voters.min(by_data.saturating_sub(failed_since))
    }
}

/// Counts how many hosts can fail while `quorum` replicas remain, taking those with the most replicas first. Each item
/// of `hosts` is the host of one replica, or `None` if that host is unknown.
pub fn hosts_to_spare(hosts: impl Iterator<Item = Option<String>>, quorum: usize) -> usize {
    // A replica whose host is unknown counts as a host of its own.
    let mut replicas_per_host = Vec::new();
    let mut on_known_hosts = BTreeMap::<String, usize>::new();
    for host in hosts {
        match host {
            Some(host) => *on_known_hosts.entry(host).or_default() += 1,
            None => replicas_per_host.push(1),
        }
    }
    replicas_per_host.extend(on_known_hosts.into_values());
    replicas_per_host.sort_unstable();

    // Fail the largest host, again and again, as long as another remains.
    let mut spare = 0;
    while replicas_per_host.len() > 1 {
        replicas_per_host.pop();
        if replicas_per_host.iter().sum::<usize>() < quorum {
            break;
        }
        spare += 1;
    }
    spare
}
