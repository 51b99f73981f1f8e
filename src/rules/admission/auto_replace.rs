//! The rule of `--auto-replace`: when a [takeover](super::pinned) can lose nothing, and so needs no operator.
//!
//! A takeover removes a voter and adds it again. The servers may then make any remaining voter the leader of any
//! partition. That is harmless only if each of them has every acknowledged message. With three voters and three replicas,
//! a write needs both survivors once the third is gone, so survivors that are in sync stay in sync.

use std::time::Duration;

use chronik_core::{bootstrap::ServerId, node::NodeId, shared_state::RepairCause};

use super::{
    candidate::{Candidate, DATA_LOST_TIMEOUT, TERMINATED_TIMEOUT, Timeout},
    empty_hosts,
    member_list::ClusterMemberEntry,
    membership_change::Change,
    placement::Placement,
    policy::{PolicyEvaluator, named_member},
    policy_input::AgentServerState,
    safeguards::Hold,
};

/// The number of voters, and of each partition's replicas.
const SIZE: usize = 3;
/// Default wait for a host that was shut down. It outlasts a reboot.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(600);

/// A condition that does not hold. A `String` names a host, or the data.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(missing_docs, reason = "each variant's sentence describes it")]
pub enum Unmet {
    NotRequested,
    Version,
    Voters(usize),
    Replicas(String),
    Consent(String),
    Settings(String),
    Maintenance,
    Starting,
    HasData,
    MayRun,
    SurvivorDown(String),
    Turn(String),
    Unlisted,
    OutOfSync { host: String, data: String },
    StillInSync,
    NoSuccessor,
}

/// Returns true if any host asks for automatic replacement, and the server is of a kind that it applies to.
pub(super) fn is_requested(policy: &PolicyEvaluator<'_>) -> bool {
    let facts = policy.facts;
    facts.placement.is_pinned && !facts.repair.auto_replace.consenting.is_empty()
}

/// Returns the takeovers that need no operator.
pub(super) fn candidates(policy: &PolicyEvaluator<'_>) -> Vec<Candidate> {
    if !is_requested(policy) {
        return Vec::new();
    }

    let down = policy
        .observation
        .voters()
        .filter(|(_, voter)| !voter.is_up());
    down.filter_map(|(id, voter)| evaluate(policy, id, voter).ok())
        .collect()
}

/// Proposes the takeover of `voter`, which is down, or returns the first condition that it must wait for.
pub(super) fn evaluate(
    policy: &PolicyEvaluator<'_>,
    id: &ServerId,
    voter: &ClusterMemberEntry,
) -> Result<Candidate, Unmet> {
    if is_starting(policy, voter) {
        return Err(Unmet::Starting);
    }
    check_cluster(policy)?;
    if policy.facts.repair.auto_replace.is_in_maintenance {
        return Err(Unmet::Maintenance);
    }

    check_survivors(policy, id)?;
    check_copies(policy, id)?;
    let Some((cause, wait)) = proof_of_stop(policy, voter) else {
        let agent = policy.observation.agent_of(voter);
        if agent.is_some_and(|agent| agent.is_alive()) {
            return Err(Unmet::HasData);
        }
        return Err(Unmet::MayRun);
    };

    let (node, agent) = empty_hosts::successor(policy, voter).ok_or(Unmet::NoSuccessor)?;
    if !policy.facts.repair.auto_replace.consenting.contains(&node) {
        return Err(Unmet::Consent(agent.name.clone()));
    }
    let mut joiner = policy
        .joining_server(node, agent)
        .map_err(|_| Unmet::NoSuccessor)?;
    joiner.number = voter.number;

    Ok(Candidate {
        change: Change::AdmitVoter(joiner),
        removes: Some((named_member(id, voter), cause)),
        replacement: Some(agent.name.clone()),
        wait: Timeout::Short(wait),
    })
}

/// Returns the wait reason for an empty host while only the timeout delays the takeover of the voter `name`.
pub(super) fn countdown(policy: &PolicyEvaluator<'_>, name: &str) -> Option<Hold> {
    is_requested(policy).then(|| Hold::TakeoverNotReady {
        problem: format!("{name} will be replaced when its timeout or its maintenance turn ends"),
        remedy: "wait; --auto-replace needs no command".to_owned(),
    })
}

/// Returns why no host of this cluster would be replaced. Without the flag, that is reported only where it would help.
pub(super) fn obstacle_in_advance(policy: &PolicyEvaluator<'_>) -> Option<Unmet> {
    if is_requested(policy) {
        return check_cluster(policy).err();
    }

    let placement = &policy.facts.placement;
    let would_apply =
        placement.is_pinned && has_known_procedure(placement) && policy.tally.voters == SIZE;
    would_apply.then_some(Unmet::NotRequested)
}

/// Checks that the termination of a voter's host would lead to its takeover, once the survivors are in sync.
pub(super) fn check_outlook(policy: &PolicyEvaluator<'_>) -> Result<(), Unmet> {
    if !is_requested(policy) {
        return Err(Unmet::NotRequested);
    }
    check_cluster(policy)?;

    let hosts = &policy.facts.repair.auto_replace;
    if hosts.is_in_maintenance {
        return Err(Unmet::Maintenance);
    }
    for (_, voter) in policy.observation.voters() {
        if let Some((node, agent)) = empty_hosts::successor(policy, voter)
            && !hosts.consenting.contains(&node)
        {
            return Err(Unmet::Consent(agent.name.clone()));
        }
    }
    Ok(())
}

/// Checks the conditions that can be met before a host fails.
fn check_cluster(policy: &PolicyEvaluator<'_>) -> Result<(), Unmet> {
    let placement = &policy.facts.placement;
    if !has_known_procedure(placement) {
        return Err(Unmet::Version);
    }
    if policy.tally.voters != SIZE {
        return Err(Unmet::Voters(policy.tally.voters));
    }
    for group in &placement.groups {
        if group.holders.len() != SIZE {
            return Err(Unmet::Replicas(group.name.clone()));
        }
    }

    let hosts = &policy.facts.repair.auto_replace;
    for (_, voter) in policy.observation.voters() {
        let Some(node) = responding_agent(policy, voter) else {
            continue;
        };
        if !hosts.consenting.contains(&node) {
            return Err(Unmet::Consent(voter.name.clone()));
        }
        if !hosts.prepared.contains(&node) {
            return Err(Unmet::Settings(voter.name.clone()));
        }
    }
    Ok(())
}

/// Returns what shows that the voter's server has stopped, and the default wait. Silence does not: a server that is only
/// cut off would later acknowledge writes under the id of its successor.
pub(super) fn proof_of_stop(
    policy: &PolicyEvaluator<'_>,
    voter: &ClusterMemberEntry,
) -> Option<(RepairCause, Duration)> {
    let node = voter.node?;
    if !is_requested(policy) || voter.is_up() {
        return None;
    }

    let is_dead = policy.observation.is_dead(voter);
    if is_dead && policy.facts.repair.terminated.contains(&node) {
        return Some((RepairCause::InstanceTerminated, TERMINATED_TIMEOUT));
    }
    if empty_hosts::emptied_host(policy, voter).is_some() {
        return Some((RepairCause::DataLost, DATA_LOST_TIMEOUT));
    }
    if is_dead && policy.facts.repair.auto_replace.shut_down.contains(&node) {
        return Some((RepairCause::HostStopped, SHUTDOWN_TIMEOUT));
    }
    None
}

/// Checks that each running member is in sync for all the replicated data that it holds. A partition that a dead member
/// still leads has no replica in sync.
pub(super) fn check_in_sync(policy: &PolicyEvaluator<'_>) -> Result<(), Unmet> {
    let running = policy
        .observation
        .voters()
        .filter(|(_, voter)| voter.is_up());
    for (id, voter) in running {
        for group in &policy.facts.placement.groups {
            if group.holders.contains(id) && !group.current.contains(id) {
                return Err(Unmet::OutOfSync {
                    host: voter.name.clone(),
                    data: group.name.clone(),
                });
            }
        }
    }
    Ok(())
}

fn has_known_procedure(placement: &Placement<ServerId>) -> bool {
    placement.unsupported.is_none() && placement.unknown_version.is_none()
}

/// Returns true if the voter is a successor that waits for its first start.
fn is_starting(policy: &PolicyEvaluator<'_>, voter: &ClusterMemberEntry) -> bool {
    let Some(agent) = policy.observation.agent_of(voter) else {
        return false;
    };
    let has_taken_over = voter.node == policy.facts.repair.auto_replace.starting;
    agent.is_alive() && (has_taken_over || agent.server == AgentServerState::Waiting)
}

/// Returns the agent of a running voter, if it has answered in this round.
fn responding_agent(policy: &PolicyEvaluator<'_>, voter: &ClusterMemberEntry) -> Option<NodeId> {
    let agent = policy.observation.agent_of(voter)?;
    if voter.is_up() && agent.is_proven {
        voter.node
    } else {
        None
    }
}

fn check_survivors(policy: &PolicyEvaluator<'_>, replaced: &ServerId) -> Result<(), Unmet> {
    for (id, survivor) in policy.observation.voters() {
        if id == replaced {
            continue;
        }
        if responding_agent(policy, survivor).is_none() {
            return Err(Unmet::SurvivorDown(survivor.name.clone()));
        }
        if policy.facts.is_in_maintenance(survivor) {
            return Err(Unmet::Turn(survivor.name.clone()));
        }
    }
    Ok(())
}

/// Checks that both survivors have every acknowledged message.
fn check_copies(policy: &PolicyEvaluator<'_>, replaced: &ServerId) -> Result<(), Unmet> {
    // The servers share one list of partitions, so it does not matter that the dead one cannot be asked.
    let placement = &policy.facts.placement;
    if placement.unlisted.iter().any(|id| id != replaced) {
        return Err(Unmet::Unlisted);
    }

    // A follower counts as in sync for a while after it has fallen behind. Only a measurement that has dropped the dead
    // server covers the last writes that this server has acknowledged.
    if placement.lists_down_member_in_sync {
        return Err(Unmet::StillInSync);
    }
    check_in_sync(policy)
}

impl Unmet {
    /// Returns the hold on the takeover of the voter `name`.
    pub(super) fn hold(&self, name: &str) -> Hold {
        let by_hand = "see \"Replace a host by hand\" in chronik.md";
        let remedy = match self {
            Self::MayRun => format!(
                "start {name} with its data; if that is permanently gone, terminate its instance, \
                 start a new host at its address, or {by_hand}"
            ),
            // A survivor cannot be restarted while a voter is down.
            Self::NotRequested
            | Self::Version
            | Self::Voters(_)
            | Self::Replicas(_)
            | Self::Settings(_) => {
                format!("start {name} with its data; if that is permanently gone, {by_hand}")
            }
            Self::OutOfSync { .. } | Self::StillInSync | Self::Unlisted => format!(
                "wait a minute for the failover; if this lasts, read the servers' logs, and start \
                 {name} with its data or {by_hand}"
            ),
            Self::Consent(_)
            | Self::Maintenance
            | Self::Starting
            | Self::HasData
            | Self::SurvivorDown(_)
            | Self::Turn(_)
            | Self::NoSuccessor => self.fix(),
        };

        Hold::TakeoverNotReady {
            problem: self.problem(name),
            remedy,
        }
    }

    /// Describes the condition. `voter` names the voter to replace.
    pub fn problem(&self, voter: &str) -> String {
        match self {
            Self::NotRequested => "the agents run without --auto-replace".to_owned(),
            Self::Version => {
                "--auto-replace does not apply to this version of the server".to_owned()
            }
            Self::Voters(count) => format!("the cluster has {count} voters instead of {SIZE}"),
            Self::Replicas(data) => format!("{data} does not have {SIZE} replicas"),
            Self::Consent(host) => format!("the agent on {host} runs without --auto-replace"),
            Self::Settings(host) => {
                format!("the server on {host} was not started with the settings of --auto-replace")
            }
            Self::Maintenance => "maintenance mode is on".to_owned(),
            Self::Starting => format!("{voter} has just been added, and has yet to start"),
            Self::HasData => "its agent runs, and reports no loss of data".to_owned(),
            Self::MayRun => format!("nothing proves that the server of {voter} stays stopped"),
            Self::SurvivorDown(host) => {
                format!("the server or the agent on {host} does not respond either")
            }
            Self::Turn(host) => format!("{host} has the maintenance turn"),
            Self::Unlisted => "the servers have not listed all partitions yet".to_owned(),
            Self::OutOfSync { host, data } => format!("{host} is not confirmed in sync for {data}"),
            Self::StillInSync => format!("the other servers still list {voter} as in sync"),
            Self::NoSuccessor => "no empty host is waiting".to_owned(),
        }
    }

    /// Returns what meets the condition.
    pub fn fix(&self) -> String {
        match self {
            Self::NotRequested => {
                "that flag can be added only while all servers run; see \"Replace a host \
                 automatically\" in chronik.md"
                    .to_owned()
            }
            Self::Consent(host) => format!("set --auto-replace on {host} too"),
            Self::Settings(host) => format!(
                "run `chronik-agent maintenance restart` on {host}; if this note stays, see \
                 \"Replace a host automatically\" in chronik.md"
            ),
            Self::Maintenance => "end it when the maintenance is over".to_owned(),
            Self::Starting => "wait; if this lasts, read the log of its server".to_owned(),
            Self::HasData => "follow the other advice about its server, or read its log".to_owned(),
            Self::SurvivorDown(host) => format!("if this lasts, start both on {host}"),
            Self::Turn(_) => "the replacement begins when that turn has ended".to_owned(),
            Self::NoSuccessor => "start a new host with an agent and an empty server".to_owned(),
            Self::Replicas(_) => "see \"A topic with one replica\" in chronik.md".to_owned(),
            Self::Version
            | Self::Voters(_)
            | Self::MayRun
            | Self::Unlisted
            | Self::OutOfSync { .. }
            | Self::StillInSync => "see \"Replace a host automatically\" in chronik.md".to_owned(),
        }
    }
}
