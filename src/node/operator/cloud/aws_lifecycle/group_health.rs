//! Exchanges health with the Auto Scaling group: reads which broken servers it is replacing and, with
//! `--aws-report-unhealthy`, reports one that the planner cannot repair. Only the author of the verdict does either.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use chronik_core::{
    bootstrap::Attestation,
    membership::{Member, MemberStatus, ReservedTag},
    membership_rpc::{ChangeOperation, ChangeResultKind, ChangeTarget},
    node::NodeId,
    shared_state::RepairCause,
};
use chronik_os::clock::now;
use chronik_providers::{Ec2Lifecycle, GroupState};
use chronik_rules::{
    admission::VoterCount,
    planner::{History, MemberState, Verdict, is_defragmenting},
};
use chronik_servers::launch::data_dir::unix_ms;
use tokio::time::sleep;

use super::{
    data_copy::DataCopy,
    report_rule::{Case, Consent},
};
use crate::{
    handle::{Handle, live_config::LiveConfig},
    operator::repair::{change_request, reconciler::observe::desired},
};

/// Interval between checks. The group is asked only while a server is broken.
const INTERVAL: Duration = Duration::from_secs(10);
/// The shortest time before a voter is reported, whatever `--replace-failed` says. It lets a crash loop be recognised.
const MIN_VOTER_TIMEOUT: Duration = Duration::from_secs(30);
/// The same for any other server. It covers two attempts to join.
const MIN_REJOIN_TIMEOUT: Duration = Duration::from_secs(300);
/// The most instances that Auto Scaling describes in one request.
const MAX_INSTANCES: usize = 50;

/// A server that does not work. It counts as a new one once it is removed or its host returns, which gives it time to be
/// rebuilt or to start.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct BrokenServer {
    is_voter: bool,
    node: NodeId,
    instance: String,
    has_agent: bool,
}

struct GroupHealth<'a> {
    handle: &'a Handle,
    configuration: &'a LiveConfig,
    broken_since: BTreeMap<BrokenServer, Instant>,
    /// The last logged reason for not reporting each server.
    objections: BTreeMap<BrokenServer, &'static str>,
}

/// Runs for as long as the agent does. Returns at once if no flag says that this instance is in a group.
pub(super) async fn watch(handle: &Handle, configuration: &LiveConfig) {
    let config = configuration.now().config.clone();
    let hooks = &config.aws_hooks;
    let is_in_group =
        hooks.termination.is_some() || hooks.launch.is_some() || hooks.reports_unhealthy;
    if !is_in_group {
        return;
    }

    let mut health = GroupHealth {
        handle,
        configuration,
        broken_since: BTreeMap::new(),
        objections: BTreeMap::new(),
    };
    let action = "exchange the servers' health with the Auto Scaling group";

    loop {
        sleep(INTERVAL).await;
        let result = Box::pin(health.exchange(hooks.reports_unhealthy)).await;
        handle.operator.cloud.record_attempt(action, &result);
    }
}

impl GroupHealth<'_> {
    /// Publishes the broken servers that the group is replacing. If there are none and `may_report` is set, reports
    /// those that are due.
    async fn exchange(&mut self, may_report: bool) -> Result<(), String> {
        self.observe();

        // The planner need not wait as long for a voter that the group has given up. A failed read publishes an empty
        // set, so that it does not act on an old answer.
        let unhealthy = self.read_unhealthy().await;
        let published = unhealthy.clone().unwrap_or_default();
        self.handle
            .operator
            .cloud
            .state
            .update(|state| state.unhealthy = published);
        let is_replacing = !unhealthy?.is_empty();
        if is_replacing || !may_report {
            return Ok(());
        }

        for server in Vec::from_iter(self.broken_since.keys().cloned()) {
            let Some(reason) = self.report(&server).await? else {
                continue;
            };
            let last_logged = self.objections.insert(server.clone(), reason);
            if last_logged != Some(reason) {
                tracing::warn!(
                    instance = server.instance,
                    reason,
                    "not reporting a broken server to its group; \
                     repair it, or snapshot its volumes and terminate it"
                );
            }
        }
        Ok(())
    }

    /// Rebuilds `broken_since` from the planner's current verdict, and returns that verdict. Returns `None`, and leaves
    /// `broken_since` empty, if there is no verdict, another agent wrote it, or automatic repair is off, as it is in
    /// maintenance mode and without a gossip key.
    fn observe(&mut self) -> Option<Verdict> {
        let snapshot = self.handle.snapshot();
        let shared = self.handle.operator.repair.get().shared.clone();
        let settings = desired(&self.configuration.now().config, self.handle);
        let is_repair_on = settings.replace_failed.is_some() && settings.has_gossip_key;

        // The early returns below leave the list empty, which restarts the timers.
        let before = std::mem::take(&mut self.broken_since);
        self.objections
            .retain(|server, _| before.contains_key(server));

        let (verdict, _) = shared.verdict(snapshot.about.id, &snapshot.membership, now())?;
        if verdict.author != snapshot.about.id || !is_repair_on {
            return None;
        }

        for agent in snapshot.membership.members.values() {
            // A host that has or is offered the maintenance turn, or that defragments, may be out of service on
            // purpose.
            let is_in_maintenance =
                Some(agent.id) == shared.turns.holder() || is_defragmenting(agent);
            if is_in_maintenance {
                continue;
            }
            if let Some(server) = broken(agent, verdict, &shared.history) {
                let since = before.get(&server).copied().unwrap_or_else(now);
                self.broken_since.insert(server, since);
            }
        }
        Some(verdict.clone())
    }

    /// Returns the broken servers whose instances the group is replacing. It asks about at most `MAX_INSTANCES`, voters
    /// first.
    async fn read_unhealthy(&self) -> Result<BTreeSet<NodeId>, String> {
        if self.broken_since.is_empty() {
            return Ok(BTreeSet::new());
        }

        // The keys sort by `is_voter` first, and `true` sorts last.
        let voters_first = self.broken_since.keys().rev().take(MAX_INSTANCES);
        let ids: Vec<_> = voters_first.map(|server| server.instance.clone()).collect();
        let mut replaced = Ec2Lifecycle::group_instances(&ids).await?;
        replaced.retain(|_, instance| {
            instance.is_unhealthy || instance.state.starts_with("Terminating")
        });

        Ok(self
            .broken_since
            .keys()
            .filter(|server| replaced.contains_key(&server.instance))
            .map(|server| server.node)
            .collect())
    }

    /// Reports `server` to its group as unhealthy, if it has been broken for long enough and nothing speaks against
    /// that. Returns the objection if there is one, and `None` both after a report and if none is due.
    async fn report(&mut self, server: &BrokenServer) -> Result<Option<&'static str>, String> {
        let Some(case) = self.observe_case(server).filter(Case::is_due) else {
            return Ok(None);
        };
        // The local conditions are checked first, without the `Consent` that takes requests to obtain.
        if let Some(reason) = case.objection(None) {
            return Ok(Some(reason));
        }

        let group = Ec2Lifecycle::new()
            .await?
            .group_state(&server.instance)
            .await?;
        let node = server.node.to_string();
        // A group that is not settled is an objection anyway, so the planner is then not asked.
        let guard_allows = group == GroupState::Settled && self.is_removal_allowed(&node).await;

        // The cluster may have changed during the requests.
        let Some(case) = self.observe_case(server) else {
            return Ok(None);
        };
        let objection = case.objection(Some(Consent {
            guard_allows,
            group,
        }));

        if objection.is_none() {
            Ec2Lifecycle::report_unhealthy(&server.instance).await?;
            tracing::warn!(
                instance = server.instance,
                node,
                "reported a broken server as unhealthy to its group"
            );
            // If the server is still broken at the next check, its timer starts again.
            self.broken_since.remove(server);
        }
        Ok(objection)
    }

    /// Asks the planner, with a dry run, whether the server of `node` may be removed or already has been.
    async fn is_removal_allowed(&self, node: &str) -> bool {
        let removal = (ChangeOperation::Remove, ChangeTarget::new(node));
        let Ok(response) = change_request::forward(self.handle, removal, None).await else {
            return false;
        };
        matches!(
            response.verdict,
            ChangeResultKind::Plan | ChangeResultKind::Done
        )
    }

    /// Updates which servers are broken, and returns the facts that decide whether `server` may be reported. Returns
    /// `None` if there is nothing to decide: the server works again, its agent has left, the planner has a next step of
    /// its own, or this agent is not the one that reports.
    fn observe_case(&mut self, server: &BrokenServer) -> Option<Case> {
        let verdict = self.observe()?;
        if verdict.next.is_some() {
            return None;
        }

        let snapshot = self.handle.snapshot();
        let config = self.configuration.now().config.clone();
        let settings = desired(&config, self.handle);
        let agents = &snapshot.membership;
        let agent = agents.members.get(&server.node)?;
        if agent.status == MemberStatus::Left {
            return None;
        }

        let other_voters = verdict
            .members
            .iter()
            .filter(|member| member.is_voter && member.node != Some(server.node));
        // `state_now` does not count a voter as current if gossip has reported its failure since the verdict.
        let current_voters = other_voters
            .clone()
            .filter(|member| member.state_now(agents) == MemberState::Current)
            .count();
        let is_only_fault = verdict.is_writable
            && current_voters == other_voters.count()
            && self.broken_since.len() == 1;

        let min_timeout = if server.is_voter {
            MIN_VOTER_TIMEOUT
        } else {
            MIN_REJOIN_TIMEOUT
        };
        let repair = self.handle.operator.repair.get();
        let last_failure = repair.shared.history.last_failure_except(server.node);

        let broken_since = *self.broken_since.get(server)?;
        let kind = config.server.as_ref()?.kind();
        Some(Case {
            broken_for: now() - broken_since,
            timeout: settings
                .replace_failed
                .map(|timeout| timeout.max(min_timeout)),
            responds: agent.status == MemberStatus::Alive,
            is_fully_replicated: kind.properties().is_fully_replicated,
            copy: DataCopy::of(&snapshot, server.node),
            current_voters,
            desired_voters: settings.voters.map_or(0, VoterCount::get),
            is_only_fault,
            since_other_failure: last_failure
                .map(|at| Duration::from_millis(unix_ms().saturating_sub(at))),
        })
    }
}

/// Returns `agent`'s server if it is a member that is down or does not replicate, or if a repair removed it and it
/// fails to rejoin. Returns `None` for an agent that does not gossip an EC2 instance id, since it cannot be reported.
fn broken(agent: &Member, verdict: &Verdict, history: &History) -> Option<BrokenServer> {
    let instance = ReservedTag::Instance
        .of(&agent.tags)?
        .strip_prefix("aws:")?;

    let member = verdict.member(agent.id);
    let is_broken = match member {
        Some(member) => matches!(member.state, MemberState::Down | MemberState::Stalled),
        None => fails_to_rejoin(agent, history),
    };
    if !is_broken {
        return None;
    }

    Some(BrokenServer {
        is_voter: member.is_some_and(|member| member.is_voter),
        node: agent.id,
        instance: instance.to_owned(),
        has_agent: agent.status.is_active(),
    })
}

/// Returns true if a repair removed the server of this live agent for a fault, and it is not just waiting, empty, to be
/// added again.
fn fails_to_rejoin(agent: &Member, history: &History) -> bool {
    let last_change = history.done().rfind(|change| change.node == Some(agent.id));
    let Some(cause) = last_change.and_then(|change| change.repair_cause()) else {
        return false;
    };

    let is_waiting =
        agent.bootstrap.attestation == Attestation::Empty && cause != RepairCause::NotReady;
    agent.status.is_active() && !cause.is_layout_change() && !is_waiting
}
