//! Runs one round of the planner: collects its inputs, and carries out its plan through the driver.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use chronik_core::{
    admission::{Change, ClusterObservation, JoiningServer, NamedMember, ObservedHealth},
    bootstrap::{AdmissionStatus, Cluster, ClusterId},
    membership::Membership,
    membership_rpc::{ChangeResult, ChangeResultKind},
    node::Endpoints,
    planner::{
        self, Evidence, Inputs, POLL_INTERVAL, Plan, PlannedChange, Planner, Request, ServerView,
        Update, WaitingServer,
        second_voter::{NewVoter, voter_list_with},
    },
    string_enum::StringEnum as _,
};

use super::{
    hashing::Hashing,
    observe::{self, Poll},
    pending_joins::PendingJoins,
    refused_changes::RefusalTracker,
    repair_log,
    replication::ReplicationMonitor,
    space_alarm,
};
use crate::{
    handle::{
        Handle, HandleError, MembershipRpcCommand, Stopped, live_config::LiveConfig,
        planner_link::PlannerLink,
    },
    os::clock::now,
    servers::{
        Driver, Fault, MemberChange, PolledMemberStatus, ServerPollResult, ServerRequestError,
        WaitingServerStatus, launch::data_dir::unix_ms,
    },
};

/// The cluster's members and waiting servers, to be published as part of the agent's state.
#[derive(Debug, Default)]
pub(super) struct ReconcileStatus {
    pub(super) listed: Vec<PolledMemberStatus>,
    pub(super) waits: Vec<WaitingServerStatus>,
    pub(super) unknown: BTreeMap<String, String>,
    pub(super) replication_pending: Option<String>,
    pub(super) is_empty: bool,
    pub(super) shrink_target: Option<usize>,
    /// The response, if the round had a request.
    pub(super) response: Option<ChangeResult>,
    pub(super) awaits_proof: bool,
}

/// The part of the reconciler that changes the cluster's membership.
#[derive(Debug)]
pub(super) struct ChangeApplier {
    driver: Arc<dyn Driver>,
    /// The local server's endpoints, as announced by this agent.
    own_endpoints: Endpoints,
    configuration: LiveConfig,
    handle: Handle,
    link: PlannerLink,
    planner: Box<Planner>,
    /// The cluster that the planner has observed.
    cluster_id: Option<ClusterId>,
    refusals: RefusalTracker,
    replication: ReplicationMonitor,
    pending_joins: PendingJoins,
    hashing: Hashing,
    new_voter: NewVoter,
    /// The time from the start of the last poll to the next.
    pub(super) interval: Duration,
}

impl ChangeApplier {
    pub(super) fn new(
        driver: Arc<dyn Driver>,
        own_endpoints: Endpoints,
        configuration: LiveConfig,
        handle: Handle,
        link: PlannerLink,
    ) -> Self {
        let (planner, refusals, replication, pending_joins) = Default::default();
        Self {
            driver,
            own_endpoints,
            configuration,
            handle,
            link,
            planner,
            cluster_id: None,
            refusals,
            replication,
            pending_joins,
            hashing: Hashing::default(),
            new_voter: NewVoter::default(),
            interval: POLL_INTERVAL,
        }
    }

    /// Describes a change that the server keeps refusing, or a failure to restore replicas.
    pub(super) fn problem(&self) -> Option<String> {
        self.refusals
            .problem(now())
            .or_else(|| self.replication.problem())
    }

    /// Tells the other agents that the local server gives no view of the cluster.
    pub(super) async fn skip_round(&mut self, is_slow: bool) -> Result<(), Stopped> {
        self.interval = POLL_INTERVAL;
        self.link
            .share(Update {
                host: observe::host_report(&self.handle, is_slow),
                ..Update::default()
            })
            .await
    }

    /// Confirms its admission to a second voter that has yet to start, whether or not the local server still leads.
    pub(super) async fn notify_second_voter(&mut self) -> Result<(), Stopped> {
        let snapshot = self.handle.snapshot();
        let Some(status) = self
            .new_voter
            .status(&snapshot.founding, &snapshot.membership)
        else {
            return Ok(());
        };
        self.handle
            .council(MembershipRpcCommand::Tell(vec![status]))
            .await
    }

    /// Starts afresh in a restored cluster. The old members would otherwise seem to have been removed by hand.
    fn follow_cluster(&mut self, id: ClusterId) {
        if self
            .cluster_id
            .replace(id)
            .is_some_and(|before| before != id)
        {
            (
                self.planner,
                self.refusals,
                self.replication,
                self.pending_joins,
            ) = Default::default();
        }
    }

    /// Runs one round on the latest poll of the local server, and makes at most one membership change.
    pub(super) async fn reconcile(
        &mut self,
        reported: &ServerPollResult,
        cluster: &Cluster,
        request: Option<&Request>,
    ) -> Result<ReconcileStatus, Stopped> {
        self.follow_cluster(cluster.id);
        let driver = self.driver.clone();
        let poll = Poll {
            driver: &*driver,
            response: &self.pending_joins.merge_into(reported),
        };
        let Some(view) = poll.view(&self.own_endpoints, &self.handle.snapshot()) else {
            return self
                .skip_round(false)
                .await
                .map(|()| ReconcileStatus::default());
        };
        let hashes = self.hashing.take_result();
        let (checks, update) = self.with_inputs(&view, cluster, request, Planner::checks);
        let survey = self.link.survey(
            update,
            checks.survey.clone().unwrap_or_default(),
            checks.about.clone(),
        );
        let placement = self
            .replication
            .check(&*driver, reported, checks.placement, now());
        let (evidence, reports, placement) = tokio::join!(poll.check(&checks), survey, placement);
        let reports = checks.survey.and(Some(reports?)).unwrap_or_default();
        let writes =
            space_alarm::explain(evidence.writes, reported, &self.configuration.now().config);
        let evidence = Evidence {
            writes,
            reports,
            hashes,
            placement: placement.map(|it| poll.server_id(it)),
            ..evidence
        };
        let plan = self.with_inputs(&view, cluster, request, |planner, inputs| {
            planner.plan(inputs, &evidence)
        });
        let mut status = status(&plan, poll, evidence.placement.pending);
        self.interval = plan.interval;
        if let Some(request) = plan.hashes.clone() {
            self.hashing
                .start(request, poll, &self.configuration.now().config);
        }
        repair_log::record(&plan.confirmed, None, &self.handle);
        let announce_to = plan
            .step
            .as_ref()
            .map(|it| it.announce_to.clone())
            .unwrap_or_default();
        self.link
            .survey(plan.update.clone(), announce_to, BTreeSet::new())
            .await?;
        if plan.clears_space_alarm {
            space_alarm::clear(&self.configuration.now().config).await;
        }
        if let Some(planned) = &plan.step {
            let change = &planned.step.change;
            if now() >= planned.expires_at {
                let why =
                    format!("{change}: the agent was paused, and must check the cluster again");
                status.response = Some(ChangeResult::of(ChangeResultKind::Waits)(why));
                return Ok(status);
            }
            let Err(error) = self
                .apply_and_record(planned, &plan.observation, poll)
                .await
            else {
                repair_log::record(&planned.records, Some(planned.waited), &self.handle);
                self.link.share(self.planner.applied(&plan, now())).await?;
                self.interval = Duration::ZERO;
                return self
                    .report_new_voter(&plan, &view, reported.index, cluster)
                    .await
                    .map(|()| status);
            };
            status.response = Some(ChangeResult::of(ChangeResultKind::Refused)(format!(
                "{change}: {error}; retry in a moment"
            )));
            // An admission status must follow the survey that it is based on, with no other in between.
            let Some(problem) = self
                .refusals
                .problem(now())
                .filter(|_| planned.announce_to.is_empty())
            else {
                return Ok(status);
            };
            self.interval = POLL_INTERVAL;
            self.notify_refusal(change, problem, cluster).await?;
        }
        move_leadership(
            &plan,
            Poll {
                response: reported,
                ..poll
            },
        )
        .await;
        if !plan.is_acting {
            self.refusals.clear();
        } else if request.is_none() {
            self.handle
                .council(MembershipRpcCommand::Tell(plan.statuses))
                .await?;
            self.replication.restore(&*driver, reported).await;
        }
        Ok(status)
    }

    /// Calls the planner with the agent's state as it is now.
    fn with_inputs<T>(
        &mut self,
        server: &ServerView,
        cluster: &Cluster,
        request: Option<&Request>,
        call: impl FnOnce(&mut Planner, &Inputs<'_>) -> T,
    ) -> T {
        let (snapshot, shared) = (
            self.handle.snapshot(),
            self.handle.operator.repair.get().shared.clone(),
        );
        let terminated = self
            .handle
            .operator
            .cloud
            .get()
            .terminations
            .current(&snapshot.membership)
            .map(|it| it.id)
            .collect();
        let unhealthy = self.handle.operator.cloud.get().unhealthy.clone();
        let inputs = Inputs {
            me: snapshot.about.id,
            desired: observe::desired(&self.configuration.now().config, &self.handle),
            server,
            cluster,
            agents: &snapshot.membership,
            terminated: &terminated,
            unhealthy: &unhealthy,
            host: &observe::host_report(&self.handle, true),
            shared: &shared,
            request,
            now: now(),
            unix_ms: unix_ms(),
        };
        call(&mut self.planner, &inputs)
    }

    /// Asks the server to make a membership change, and records whether it refused. A failed change is not retried
    /// here: the next poll decides afresh whether it is still needed.
    async fn apply_and_record(
        &mut self,
        planned: &PlannedChange,
        observation: &ClusterObservation,
        poll: Poll<'_>,
    ) -> Result<(), ServerRequestError> {
        let (server, change) = (self.driver.kind().word(), &planned.step.change);
        let started = now();
        self.refusals.check_backoff(change, started)?;
        let Err(error) = self.apply(planned, observation, poll).await else {
            tracing::info!(server, "{change}: done");
            self.refusals.clear();
            return Ok(());
        };
        tracing::debug!(server, %error, "{change}: refused");
        let all_voters_up = observation
            .list
            .members
            .values()
            .all(|it| !it.is_voter || it.seen != ObservedHealth::Down);
        self.refusals
            .record(change, &error, all_voters_up, started..now());
        if let Some(transfer) = self.driver.clear_stuck_leader(poll.response, &error)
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
        planned: &PlannedChange,
        observation: &ClusterObservation,
        poll: Poll<'_>,
    ) -> Result<(), ServerRequestError> {
        if planned.is_takeover {
            return self.take_over(planned, observation).await;
        }
        let Some(change) = member_change(
            planned,
            observation,
            poll,
            &self.handle.snapshot().membership,
        ) else {
            return Err(self.refusal(
                &"the member's agent announces no peer address: start it with --endpoint",
            ));
        };
        let is_here = self.driver.joins_itself()
            && self
                .pending_joins
                .record_change(&planned.step.change, &change);
        match &planned.data_given_up {
            _ if is_here => Ok(()),
            None => self.driver.change(&change, planned.step.on_version).await,
            Some(data) => {
                self.driver
                    .change_with_data_loss(&change, planned.step.on_version)
                    .await?;
                tracing::warn!(change = %planned.step.change, data, "the change may have lost data with no other current copy");
                Ok(())
            }
        }
    }

    /// Records that a member's number belongs to another agent now. The server's own member list ends up the same.
    async fn take_over(
        &self,
        planned: &PlannedChange,
        observation: &ClusterObservation,
    ) -> Result<(), ServerRequestError> {
        let (Change::AdmitVoter(joiner), Some(id)) = (&planned.step.change, self.cluster_id) else {
            return Err(self.refusal(&"the change names no successor"));
        };
        let report = voter_list_with(joiner, id, None, observation);
        if report.voters.len() != observation.list.members.len() {
            return Err(self.refusal(&"another member has no agent: start one on its host"));
        }

        let snapshot = self.handle.snapshot();
        let (Some(number), Some(successor)) =
            (joiner.number, snapshot.membership.members.get(&joiner.node))
        else {
            return Err(self.refusal(&"the successor's agent is gone"));
        };
        self.driver
            .prepare_takeover(number, &successor.endpoints)
            .await?;

        match self.handle.establish(report).await {
            // The event loop repeats a failed write, and reports it.
            Ok(()) | Err(HandleError::Unwritten(_)) => {
                let data = planned.data_given_up.as_deref();
                tracing::warn!(successor = %joiner, data, "gave the id of a stopped member to an empty server");
                Ok(())
            }
            Err(HandleError::Stopped(stopped)) => Err(self.refusal(&stopped)),
            Err(HandleError::Refused(refused)) => Err(self.refusal(&refused)),
        }
    }

    fn refusal(&self, problem: &impl ToString) -> ServerRequestError {
        let fault = Fault::Refused(problem.to_string());
        ServerRequestError {
            place: self.driver.place(),
            path: String::new(),
            fault,
        }
    }

    /// Records the new voter list right after a change, if the next poll might not.
    async fn report_new_voter(
        &mut self,
        plan: &Plan,
        view: &ServerView,
        index: Option<u64>,
        cluster: &Cluster,
    ) -> Result<(), Stopped> {
        let Some(report) = self
            .new_voter
            .applied(plan, &view.abilities, index, cluster.id)
        else {
            return Ok(());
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
        let (Change::AdmitLearner(joiner) | Change::AdmitVoter(joiner)) = change else {
            return Ok(());
        };
        let remedy = "fix that on the leader's host".to_owned();
        let wait = Some(planner::delay_from_error(&problem, remedy));
        let status = AdmissionStatus {
            cluster_id: cluster.id,
            is_listed: false,
            wait,
            members: Vec::new(),
        };
        self.handle
            .council(MembershipRpcCommand::Tell(vec![(joiner.node, status)]))
            .await
    }
}

/// Takes the leadership or gives it away, if the plan says so.
async fn move_leadership(plan: &Plan, poll: Poll<'_>) {
    if plan.moves_leadership
        && let Some(transfer) = poll.driver.request_leadership(poll.response)
    {
        match transfer.await {
            Ok(()) => {
                tracing::info!("moved the leadership, because the leader has no working agent")
            }
            Err(error) => {
                tracing::warn!(%error, "cannot take over from a leader that has no working agent")
            }
        }
    }
    if let Some(successor) = plan.hands_over_to.as_ref().and_then(|id| poll.member(id))
        && let Some(transfer) = poll.driver.hand_over(poll.response, &successor)
    {
        match transfer.await {
            Ok(()) => tracing::info!("transferred the leadership before this host's turn"),
            Err(error) => {
                tracing::warn!(%error, "cannot transfer the leadership, so this host's turn must wait")
            }
        }
    }
}

/// Converts a planned change into the driver's request. Returns `None` if the server to add has no known address.
fn member_change(
    planned: &PlannedChange,
    observation: &ClusterObservation,
    poll: Poll<'_>,
    agents: &Membership,
) -> Option<MemberChange> {
    let member = |named: &NamedMember| poll.member(&named.id);
    let admit = |joiner: &JoiningServer, votes| {
        Some(MemberChange::Admit {
            name: joiner.name.clone(),
            address: observation.agents.get(&joiner.node)?.address.clone()?,
            endpoints: agents.members.get(&joiner.node)?.endpoints.clone(),
            number: joiner.number,
            votes,
        })
    };
    Some(match &planned.step.change {
        Change::AdmitLearner(joiner) => admit(joiner, false)?,
        Change::AdmitVoter(joiner) => admit(joiner, true)?,
        Change::Promote(named) => MemberChange::Promote {
            member: member(named)?,
        },
        Change::Remove(named, _) => MemberChange::Remove {
            member: member(named)?,
            gone: planned
                .also_gone
                .iter()
                .filter_map(|id| poll.member(id))
                .collect(),
        },
        Change::UpdateAddress {
            member: named,
            address,
        } => MemberChange::Move {
            member: member(named)?,
            address: address.clone(),
        },
        Change::RemoveAndPromote { voter, learner } => MemberChange::Swap {
            leaving: member(voter)?,
            member: member(learner)?,
        },
    })
}

fn status(plan: &Plan, poll: Poll<'_>, replication_pending: Option<String>) -> ReconcileStatus {
    if poll.driver.ability().is_none() {
        return ReconcileStatus::default();
    }
    let listed = plan
        .observation
        .list
        .members
        .iter()
        .filter_map(|(id, listed)| {
            Some(PolledMemberStatus {
                member: poll.member(id)?,
                name: listed.name.clone(),
                id: listed.node,
                address: listed.address.clone(),
                votes: listed.is_voter,
                up: listed.seen != ObservedHealth::Down && !plan.unknown.contains_key(id),
            })
        });
    let waits = plan.waiting.iter().cloned();
    let lags = plan
        .update
        .host
        .server
        .is_some_and(|server| server.is_lagging_learner);
    ReconcileStatus {
        listed: listed.collect(),
        waits: waits
            .map(
                |WaitingServer {
                     id,
                     name,
                     code,
                     message,
                 }| WaitingServerStatus {
                    id,
                    name,
                    code,
                    message,
                },
            )
            .collect(),
        unknown: plan
            .unknown
            .iter()
            .filter_map(|(id, error)| Some((poll.member(id)?, error.clone())))
            .collect(),
        replication_pending: replication_pending
            .or(lags.then(|| "the local learner has not caught up with the voters".to_owned())),
        is_empty: plan
            .update
            .host
            .server
            .is_some_and(|server| server.all_groups() == Some(0)),
        shrink_target: plan.shrink_target,
        response: plan.response.clone(),
        awaits_proof: plan.awaits_proof,
    }
}
