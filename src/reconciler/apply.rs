//! Applies membership changes through the leader. Each change is based on a fresh observation. A rejected change is not
//! queued for retry; the next observation decides again.

use std::{collections::BTreeMap, sync::Arc, time::Instant};

use super::{
    decide::{self, ChangeDecider, member_change, member_name},
    observe::{MembershipPolicy, ObservationInputs},
    operator_requests::QueuedChangeRequest,
    pending_joins::PendingJoins,
    refused_changes::RefusalTracker,
    replication::ReplicationMonitor,
    voter_agents,
};
use crate::{
    admission::{
        Change, ClusterMemberEntry, ClusterObservation, ObservedHealth, ReconfigCapabilities as Ability,
        Repair, Safeguards,
    },
    bootstrap::{AdmissionStatus, Cluster, EstablishedReport, ServerId, VoterRef, VoterReport},
    handle::{Handle, HandleError, MembershipRpcCommand, Stopped},
    membership_rpc::{AgentStatusReport, ChangeOperation, ChangeResult, ChangeResultKind},
    node::{EndpointName, Endpoints, NodeId},
    servers::{
        Driver, Fault, Kind, MemberHealth, PolledMemberStatus, ServerPollResult, ServerRequestError,
        WaitingServerStatus,
    },
    snapshot::Snapshot,
    string_enum::StringEnum as _,
};

/// The cluster's members and waiting servers, to be published as part of the agent's state.
#[derive(Debug, Default)]
pub(super) struct ReconcileStatus {
    pub(super) listed: Vec<PolledMemberStatus>,
    pub(super) waits: Vec<WaitingServerStatus>,
    pub(super) unknown: BTreeMap<String, String>,
    pub(super) replication_pending: Option<String>,
    pub(super) next_repair: Option<Repair>,
    pub(super) shrink_target: Option<usize>,
}

/// Everything that is gathered about the cluster in order to decide on the next membership change.
struct ReconcileInputs<'a> {
    response: &'a ServerPollResult,
    cluster: ClusterObservation,
    safeguards: Safeguards,
}

/// The part of the reconciler that changes the cluster's membership.
#[derive(Debug)]
pub(super) struct ChangeApplier {
    driver: Arc<dyn Driver>,
    /// The local server's endpoints, as announced by this agent.
    own_endpoints: Endpoints,
    handle: Handle,
    decider: ChangeDecider,
    refusals: RefusalTracker,
    replication: ReplicationMonitor,
    pending_joins: PendingJoins,
    /// True while a membership change is in progress, which shortens the polling interval.
    pub(super) is_in_progress: bool,
}

impl ChangeApplier {
    pub(super) fn new(
        driver: Arc<dyn Driver>,
        own: Endpoints,
        policy: MembershipPolicy,
        handle: Handle,
    ) -> Self {
        Self {
            driver,
            own_endpoints: own,
            handle,
            decider: ChangeDecider::new(policy),
            refusals: RefusalTracker::default(),
            replication: ReplicationMonitor::default(),
            pending_joins: PendingJoins::default(),
            is_in_progress: false,
        }
    }

    /// Replaces the policy for all later observations.
    pub(super) fn set_policy(&mut self, policy: MembershipPolicy) {
        self.decider.policy = policy;
    }

    /// Describes a change that the server keeps refusing, or a failure to restore replicas.
    pub(super) fn problem(&self) -> Option<String> {
        self.refusals.problem(now()).or_else(|| self.replication.problem())
    }

    /// Runs one round of membership management, using the latest poll of the local server. If that server is the
    /// leader, makes at most one membership change, or tells the agents of servers that want to join why they must
    /// wait.
    pub(super) async fn reconcile(
        &mut self,
        response: &ServerPollResult,
        cluster: &Cluster,
    ) -> Result<ReconcileStatus, Stopped> {
        let Some(capabilities) = self.driver.ability() else {
            self.is_in_progress = false;
            return Ok(ReconcileStatus::default());
        };
        let is_leader = response.leader.as_ref() == Some(&response.identity.member);
        let observed = self.observe(capabilities, response, cluster, is_leader).await?;
        let ReconcileInputs { cluster: observation, safeguards, .. } = &observed;
        let (outcome, holds) = self.decider.reconcile(observation, safeguards, now());
        let planned_at = now();
        let repair = self.decider.plan_repair(observation, safeguards, &self.handle, planned_at);
        let is_changing =
            outcome.step.is_some() || observation.list.members.values().any(|member| !member.is_voter);
        self.is_in_progress = is_changing || !outcome.waits.is_empty();
        let mut members = ReconcileStatus {
            listed: member_statuses(&observation.list.members),
            waits: Vec::new(),
            unknown: safeguards.unknown.iter().map(|(id, error)| (member_name(id), error.clone())).collect(),
            replication_pending: safeguards.replication_pending.clone(),
            next_repair: repair.clone(),
            shrink_target: self.decider.shrink_target(observation),
        };
        if !is_leader {
            self.refusals.clear();
            return Ok(members);
        }
        members.waits = decide::waiting_servers(observation, &outcome.waits, &holds);
        let due = repair.as_ref().filter(|repair| repair.due <= planned_at).map(|repair| &repair.step);
        if let Some(step) = outcome.step.as_ref().or(due) {
            if self.apply_and_record(&step.change, &observed).await.is_ok() {
                if let Some(repair) = repair.as_ref().filter(|repair| repair.step == *step) {
                    self.decider.record_repair(repair, observation, &self.handle, now());
                    (self.is_in_progress, members.next_repair) = (true, None);
                }
                self.report_new_voter(&step.change, response, cluster, observation).await?;
            }
            let Some(problem) = self.refusals.problem(now()) else { return Ok(members) };
            // A refusal that persists is retried at the idle interval.
            self.is_in_progress = false;
            self.notify_refusal(&step.change, problem, cluster).await?;
        }
        let me = self.handle.snapshot().about.id;
        let statuses = decide::admission_statuses(
            (cluster.id, self.peer_endpoint(response)),
            observation,
            (&outcome, &holds),
            me,
        );
        if !statuses.is_empty() {
            self.handle.council(MembershipRpcCommand::Tell(statuses)).await?;
        }
        self.replication.restore(&*self.driver, response).await;
        Ok(members)
    }

    /// Gathers the facts needed to decide on the next membership change. Checks whether the data is fully replicated,
    /// and probes the members listed in the poll result `reported`. If the local server is the leader or some member is
    /// not up, also asks the members' agents for their status.
    async fn observe<'a>(
        &mut self,
        capabilities: Ability,
        reported: &'a ServerPollResult,
        cluster: &Cluster,
        is_leader: bool,
    ) -> Result<ReconcileInputs<'a>, Stopped> {
        let kind = self.driver.kind();
        let mut safeguards = Safeguards::default();
        safeguards.replication_pending = self.replication.check(&*self.driver, reported, now()).await;
        let response = &self.pending_joins.merge_into(reported);
        let about = self.decider.member_agents(kind, response, &self.handle.snapshot());
        let mut health = self.driver.probe(response).await;
        health.up.insert(response.identity.member.clone());
        let are_all_up = response.members.iter().all(|it| health.up.contains(&it.member));
        // If nothing needs to be planned, only the leader's agent has anything to decide.
        let needs_reports = is_leader || !are_all_up || self.decider.is_layout_uneven;
        let reports = if needs_reports { self.handle.survey(about).await? } else { BTreeMap::new() };
        let snapshot = self.handle.snapshot();
        consult_agents(kind, response, &snapshot, &reports, &mut health);
        for member in response.members.iter().filter(|it| !health.up.contains(&it.member)) {
            safeguards
                .unknown
                .extend(response.member_id(kind, member).zip(health.unknown.remove(&member.member)));
        }
        let inputs = ObservationInputs {
            kind,
            capabilities,
            response,
            up: &health.up,
            reports: &reports,
            snapshot: &snapshot,
            cluster,
            own_endpoints: &self.own_endpoints,
            policy: self.decider.policy,
        };
        Ok(ReconcileInputs { response: reported, cluster: self.decider.observe(&inputs, now()), safeguards })
    }

    /// Asks the server to make a membership change, and records whether it refused. A failed change is not retried
    /// here: the next poll decides afresh whether it is still needed.
    async fn apply_and_record(
        &mut self,
        change: &Change,
        observed: &ReconcileInputs<'_>,
    ) -> Result<(), ServerRequestError> {
        let server = self.driver.kind().word();
        let Err(error) = self.apply(change, observed).await else {
            tracing::info!(server, "{change}: done");
            self.refusals.clear();
            return Ok(());
        };
        tracing::debug!(server, %error, "{change}: refused");
        let all_voters_up =
            observed.cluster.list.members.values().all(|it| !it.is_voter || it.seen != ObservedHealth::Down);
        self.refusals.record(change, &error, all_voters_up, now());
        if let Some(transfer) = self.driver.clear_stuck_leader(observed.response, &error)
            && self.refusals.take_transfer(now())
        {
            match transfer.await {
                Ok(()) => {
                    tracing::info!(server, %change, %error, "transferred leadership because the leader kept refusing a change")
                }
                Err(error) => {
                    tracing::warn!(server, %error, "cannot transfer leadership; restart the leader")
                }
            }
        }
        Err(error)
    }

    async fn apply(
        &mut self,
        change: &Change,
        observed: &ReconcileInputs<'_>,
    ) -> Result<(), ServerRequestError> {
        let ReconcileInputs { cluster: observation, safeguards, .. } = observed;
        let gone = self.decider.removable_with(change, &safeguards.assume_up(observation), now());
        let agents = &self.handle.snapshot().membership;
        let Some(member_change) = member_change(change, observation, agents, &gone) else {
            let problem = "the member's agent announces no peer address: start it with --endpoint".to_owned();
            return Err(ServerRequestError {
                place: self.driver.place(),
                path: String::new(),
                fault: Fault::Refused(problem),
            });
        };
        let is_here = self.driver.kind().facts().takes_place_itself
            && self.pending_joins.record_change(change, &member_change);
        if is_here { Ok(()) } else { self.driver.change(&member_change, observation.list.version).await }
    }

    /// Right after a voter is added, reports the new voter list to the bootstrap state machine, including the new
    /// voter's numeric server id. This is done only for servers that report no log index. Such a server may list its
    /// members by number alone, so other agents could not tell which node has the new number.
    async fn report_new_voter(
        &self,
        change: &Change,
        response: &ServerPollResult,
        cluster: &Cluster,
        observation: &ClusterObservation,
    ) -> Result<(), Stopped> {
        let (Change::AdmitVoter(joiner), None) = (change, response.index) else { return Ok(()) };
        let Some(number) = joiner.number else { return Ok(()) };
        let voter = |id, number| VoterReport { voter: VoterRef::Id(id), number };
        let listed = observation.list.members.values().filter(|member| member.is_voter);
        let listed = listed.filter_map(|member| Some(voter(member.node?, member.number)));
        let report = EstablishedReport {
            cluster_id: cluster.id,
            config_index: None,
            voters: listed.chain([voter(joiner.node, Some(number))]).collect(),
            highest_number: Some(number),
            adopt: false,
        };
        match self.handle.establish(report).await {
            Err(HandleError::Stopped(stopped)) => Err(stopped),
            // The next poll repeats this report and surfaces any rejection.
            Ok(()) | Err(HandleError::Unwritten(_) | HandleError::Refused(_)) => Ok(()),
        }
    }

    /// Notifies a joining server's agent of why the leader refuses to add it.
    async fn notify_refusal(
        &self,
        change: &Change,
        problem: String,
        cluster: &Cluster,
    ) -> Result<(), Stopped> {
        let (Change::AdmitLearner(joiner) | Change::AdmitVoter(joiner)) = change else { return Ok(()) };
        let remedy = "fix that on the leader's host".to_owned();
        let wait = Some(decide::wait_reason_from_error(&problem, remedy));
        let status = AdmissionStatus { cluster_id: cluster.id, is_listed: false, wait, members: Vec::new() };
        self.handle.council(MembershipRpcCommand::Tell(vec![(joiner.node, status)])).await
    }

    /// Handles an operator's membership change request using a fresh observation, and executes the first step of the
    /// plan if requested.
    pub(super) async fn handle_change_request(
        &mut self,
        queued: QueuedChangeRequest,
        ready: Result<(ServerPollResult, Cluster), ChangeResult>,
    ) -> Result<(), Stopped> {
        let refused = ChangeResult::of(ChangeResultKind::Refused);
        let capabilities = self.driver.ability().ok_or_else(|| {
            let kind = self.driver.kind().word();
            refused(format!(
                "cannot change the members of {kind}: add `admit` and `remove` hooks next to the `members` hook"
            ))
        });
        let result = match capabilities.and_then(|capabilities| Ok((capabilities, ready?))) {
            Err(result) => result,
            Ok((capabilities, (response, cluster))) => {
                self.replication.invalidate();
                let observed = self.observe(capabilities, &response, &cluster, true).await?;
                let ReconcileInputs { cluster: observation, safeguards, .. } = &observed;
                let requester = queued.requester.agent(self.handle.snapshot().about.id);
                let request = (queued.operation, queued.node.as_str(), requester);
                match self.decider.evaluate_request(request, observation, safeguards, now()) {
                    (Some(change), result) if queued.execute => {
                        match self.apply_and_record(&change, &observed).await {
                            Ok(()) => {
                                self.report_new_voter(&change, &response, &cluster, observation).await?;
                                ChangeResult {
                                    verdict: verdict_after(queued.operation, &change),
                                    text: format!("{change}: done"),
                                    ..result
                                }
                            }
                            Err(error) => refused(format!("{change}: {error}; retry in a moment")),
                        }
                    }
                    (_, result) => result,
                }
            }
        };
        self.is_in_progress = true;
        queued.requester.respond(result, &self.handle).await
    }

    /// Returns the name of the endpoint under which servers announce their peer address.
    fn peer_endpoint(&self, response: &ServerPollResult) -> Option<EndpointName> {
        let me = response.members.iter().find(|member| member.member == response.identity.member);
        let mine = self
            .own_endpoints
            .iter()
            .find(|(_, address)| me.is_some_and(|me| me.addresses.contains(address)));
        let usual = || self.driver.kind().facts().endpoints.first()?.names.first()?.parse().ok();
        mine.map(|(name, _)| name.clone()).or_else(usual)
    }
}

/// Returns the response to a request after `change` was made for it. A voter whose successor was added still waits for
/// its own removal.
fn verdict_after(operation: ChangeOperation, change: &Change) -> ChangeResultKind {
    let is_pending = operation == ChangeOperation::Remove && !matches!(change, Change::Remove(..));
    if is_pending { ChangeResultKind::Waits } else { ChangeResultKind::Made }
}

/// Marks members as up in `health` on the word of their own agents. This applies only to members that the driver could
/// not check from this host, and whose agent reports that its server responds.
fn consult_agents(
    kind: Kind,
    response: &ServerPollResult,
    snapshot: &Snapshot,
    reports: &BTreeMap<NodeId, AgentStatusReport>,
    health: &mut MemberHealth,
) {
    for member in &response.members {
        // Hooks may leave liveness to the agents entirely.
        let is_delegated = kind.properties().is_status_optional && member.is_up.is_none();
        let agent =
            voter_agents::agent(kind, response, member, snapshot).filter(|agent| agent.status.is_active());
        let Some(agent) = agent.filter(|_| is_delegated || health.unknown.contains_key(&member.member))
        else {
            continue;
        };
        // An agent reports an applied index only while its server responds, and sooner than gossip would.
        let responds = reports.get(&agent.id).and_then(|report| report.applied).map(|_| true);
        match responds.or(agent.founding.server_up) {
            Some(true) if is_delegated || reports.contains_key(&agent.id) => {
                health.up.insert(member.member.clone());
            }
            None if is_delegated => {
                health.unknown.insert(member.member.clone(), "its agent cannot query it".to_owned());
            }
            // Older agents also report a server as down if they cannot authenticate, so that settles nothing.
            Some(_) | None => {}
        }
    }
}

fn member_statuses(members: &BTreeMap<ServerId, ClusterMemberEntry>) -> Vec<PolledMemberStatus> {
    let member = |(id, listed): (&ServerId, &ClusterMemberEntry)| PolledMemberStatus {
        member: member_name(id),
        name: listed.name.clone(),
        id: listed.node,
        address: listed.address.clone(),
        votes: listed.is_voter,
        up: listed.seen != ObservedHealth::Down,
    };
    members.iter().map(member).collect()
}

#[expect(clippy::disallowed_methods, reason = "the shell reads the clock")]
fn now() -> Instant {
    Instant::now()
}
