//! Runs one round of the planner: collects its inputs, and carries out its plan through the driver.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use chronik_core::{
    bootstrap::{AdmissionStatus, Cluster, ClusterId},
    membership::Membership,
    membership_rpc::{ChangeResult, ChangeResultKind},
    node::Endpoints,
    string_enum::StringEnum as _,
};
use chronik_os::clock::now;
use chronik_rules::{
    admission::{Change, ClusterObservation, JoiningServer, NamedMember, ObservedHealth},
    catch_up::OwnCopies,
    planner::{
        self, AwaitedStep, Evidence, Inputs, POLL_INTERVAL, Plan, PlannedChange, Planner, Request,
        ServerView, StepError, Update,
        second_voter::{NewVoter, voter_list_with},
    },
};
use chronik_servers::{
    Driver, Fault, MemberChange, PolledMemberStatus, ServerPollResult, ServerRequestError,
    WaitingServerStatus, launch::data_dir::unix_ms,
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
use crate::handle::{Handle, HandleError, MembershipRpcCommand, Stopped, live_config::LiveConfig};

/// The cluster's members and waiting servers, to be published as part of the agent's state.
#[derive(Debug, Default)]
pub(super) struct ReconcileStatus {
    pub(super) listed: Vec<PolledMemberStatus>,
    pub(super) waits: Vec<WaitingServerStatus>,
    /// The members whose state could not be checked, by the server's own id, each with the error.
    pub(super) unknown: BTreeMap<String, String>,
    pub(super) replication_pending: Option<String>,
    /// True if the local server is known to hold no data groups, such as streams or queues.
    pub(super) is_empty: bool,
    /// The number of voters to which this agent asks the cluster to shrink.
    pub(super) shrink_target: Option<usize>,
    /// The response, if the round had a request.
    pub(super) response: Option<ChangeResult>,
    /// True if the requested removal waits only for the evidence of the next rounds.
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
    ) -> Self {
        Self {
            driver,
            own_endpoints,
            configuration,
            handle,
            planner: Box::default(),
            cluster_id: None,
            refusals: RefusalTracker::default(),
            replication: ReplicationMonitor::default(),
            pending_joins: PendingJoins::default(),
            hashing: Hashing::default(),
            new_voter: NewVoter::default(),
            interval: POLL_INTERVAL,
        }
    }

    /// Describes a change that the server keeps refusing, or a failure to restore replicas.
    pub(super) fn problem(&self) -> Option<String> {
        self.planner
            .attempts
            .refused_change()
            .or_else(|| self.replication.problem())
    }

    /// Tells the other agents that the local server gives no view of the cluster. If it `is_slow`, meaning that it has
    /// only timed out recently, it still counts as up for this host's maintenance turn.
    pub(super) async fn skip_round(&mut self, is_slow: bool) -> Result<(), Stopped> {
        self.interval = POLL_INTERVAL;
        self.handle
            .share_update(Update {
                host: observe::host_report(&self.configuration.now().config, &self.handle, is_slow),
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
            .membership_rpc(MembershipRpcCommand::Tell(vec![status]))
            .await
    }

    /// Starts afresh in a restored cluster. The old members would otherwise seem to have been removed by hand.
    fn follow_cluster(&mut self, id: ClusterId) {
        let previous = self.cluster_id.replace(id);
        if previous.is_some_and(|previous| previous != id) {
            *self.planner = Planner::default();
            self.refusals = RefusalTracker::default();
            self.replication = ReplicationMonitor::default();
            self.pending_joins = PendingJoins::default();
        }
    }

    /// Runs one round on the latest poll of the local server, and makes at most one membership change.
    ///
    /// The round ends early, without [`Self::finish_round`], if the local server has no valid id, or if the planned
    /// change has expired, has been made, or has met a refusal that is not reported yet.
    pub(super) async fn reconcile(
        &mut self,
        reported: &ServerPollResult,
        cluster: &Cluster,
        request: Option<&Request>,
    ) -> Result<ReconcileStatus, Stopped> {
        self.follow_cluster(cluster.id);
        let has_auto_replace = self.configuration.now().config.auto_replace;
        let turns = &self.handle.operator.turns;
        turns.handle_poll(&*self.driver, reported, has_auto_replace, now());

        // The planner counts admitted servers as members before they have joined.
        let driver = self.driver.clone();
        let with_pending_joins = self.pending_joins.merge_into(reported);
        let poll = Poll {
            driver: &*driver,
            response: &with_pending_joins,
        };
        let Some(view) = poll.view(&self.own_endpoints, &self.handle.snapshot()) else {
            let is_slow = false;
            self.skip_round(is_slow).await?;
            return Ok(ReconcileStatus::default());
        };

        let evidence = self
            .collect_evidence(poll, reported, &view, cluster, request)
            .await?;
        let plan = self.with_inputs(&view, cluster, request, |planner, inputs| {
            planner.plan(inputs, &evidence)
        });
        self.follow_catch_up(&view, &plan);
        let mut status = status(&plan, poll, evidence.placement.pending);
        self.begin_plan(&plan, poll).await?;

        if let Some(planned) = &plan.step {
            let change = &planned.step.change;
            // The evidence for the change is too old, as after a pause of this process, so the change is not made.
            if now() >= planned.expires_at {
                let why =
                    format!("{change}: the agent was paused, and must check the cluster again");
                status.response = Some(ChangeResult::of(ChangeResultKind::Waits)(why));
                return Ok(status);
            }

            match self
                .apply_and_record(planned, &plan.observation, poll)
                .await
            {
                Ok(()) => {
                    // An automatic removal is logged, and the other agents learn that the change is done. The next poll
                    // follows without the usual interval, unless this change keeps having no effect.
                    repair_log::record(&planned.records, Some(planned.waited), &self.handle);
                    self.handle
                        .share_update(self.planner.applied(&plan, now()))
                        .await?;
                    let step = AwaitedStep::Change(change.clone());
                    self.interval = match self.planner.attempts.problem(&step) {
                        Some(_) => POLL_INTERVAL,
                        None => Duration::ZERO,
                    };
                    self.report_new_voter(&plan, &view, reported.index, cluster)
                        .await?;
                    return Ok(status);
                }
                Err(ServerRequestError {
                    fault: Fault::NotReady(why),
                    ..
                }) => {
                    status.response = Some(ChangeResult::of(ChangeResultKind::Waits)(format!(
                        "{change}: {why}"
                    )));
                }
                Err(error) => {
                    let why = format!("{change}: {error}; retry in a moment");
                    status.response = Some(ChangeResult::of(ChangeResultKind::Refused)(why));
                }
            }

            let is_reported = self.report_lasting_refusal(planned, cluster).await?;
            if !is_reported {
                return Ok(status);
            }
        }

        // No change was planned, or the server keeps refusing it.
        let reported_poll = Poll {
            driver: &*driver,
            response: reported,
        };
        self.finish_round(plan, reported_poll, request).await?;
        Ok(status)
    }

    /// Reports that the server refuses `planned`, if the refusal persists or needs an operator. Returns true if it did,
    /// in which case the round goes on.
    async fn report_lasting_refusal(
        &mut self,
        planned: &PlannedChange,
        cluster: &Cluster,
    ) -> Result<bool, Stopped> {
        let step = AwaitedStep::Change(planned.step.change.clone());
        let Some(problem) = self.planner.attempts.problem(&step) else {
            return Ok(false);
        };
        // `announce_to` is empty on a repeated attempt. On a first attempt, `begin_plan` has announced the change in a
        // second survey. No admission status may be sent then, because it must directly follow the survey that it is
        // based on.
        if !planned.announce_to.is_empty() {
            return Ok(false);
        }

        self.interval = POLL_INTERVAL;
        self.notify_refusal(&planned.step.change, problem, cluster)
            .await?;
        Ok(true)
    }

    /// Ends a round that has changed no member: moves the leadership if that is planned, and, if this agent is acting
    /// and has no request to answer, sends the admission statuses and restores the replication.
    async fn finish_round(
        &mut self,
        plan: Plan,
        poll: Poll<'_>,
        request: Option<&Request>,
    ) -> Result<(), Stopped> {
        if plan.moves_leadership {
            take_leadership(poll).await;
        }
        self.hand_over(&plan, poll).await;

        // Only one agent makes changes. Any other forgets its refusals, because it no longer repeats those attempts.
        if !plan.is_acting {
            self.refusals.clear();
        } else if request.is_none() {
            self.handle
                .membership_rpc(MembershipRpcCommand::Tell(plan.statuses))
                .await?;

            let started = now();
            let result = self.replication.restore(poll.driver, poll.response).await;
            self.record_attempt(AwaitedStep::RestoreReplicas, &result, started);
        }
        Ok(())
    }

    /// Gives the leadership away if this host is next to have a maintenance turn, in which its server may stop.
    async fn hand_over(&mut self, plan: &Plan, poll: Poll<'_>) {
        let Some(successor) = plan.hands_over_to.as_ref().and_then(|id| poll.member(id)) else {
            return;
        };
        let Some(transfer) = poll.driver.hand_over(poll.response, &successor) else {
            return;
        };

        let started = now();
        let result = transfer.await;
        match &result {
            Ok(()) => tracing::info!("transferred the leadership before this host's turn"),
            Err(error) => {
                tracing::warn!(%error, "cannot transfer the leadership, so this host's turn must wait")
            }
        }
        self.record_attempt(AwaitedStep::HandOver, &result, started);
    }

    /// Tells the planner the result of an attempt that has just ended.
    fn record_attempt(
        &mut self,
        step: AwaitedStep,
        result: &Result<(), ServerRequestError>,
        started: Instant,
    ) {
        let result = result.as_ref().copied().map_err(|error| StepError {
            message: error.to_string(),
            needs_operator: matches!(error.fault, Fault::Secret(_)),
        });
        self.planner.attempts.record(step, result, started..now());
    }

    /// Makes the checks that the planner asks for, all at once. Unlike `poll`, `reported` lacks the pending joins.
    async fn collect_evidence(
        &mut self,
        poll: Poll<'_>,
        reported: &ServerPollResult,
        view: &ServerView,
        cluster: &Cluster,
        request: Option<&Request>,
    ) -> Result<Evidence, Stopped> {
        // This is the result of a comparison of the members' data that an earlier round has started, if it has ended.
        let hashes = self.hashing.take_result();
        let (checks, update) = self.with_inputs(view, cluster, request, Planner::checks);

        let surveyed_agents = checks.survey.clone().unwrap_or_default();
        let survey = self
            .handle
            .update_and_survey(update, surveyed_agents, checks.about.clone());
        // The last placement may be from before the server's start.
        let catch_up = self.handle.operator.repair.get().catch_up;
        let must_be_fresh = checks.placement || catch_up.is_pending();
        let placement = self
            .replication
            .check(poll.driver, reported, must_be_fresh, now());
        let (evidence, reports, placement) = tokio::join!(poll.check(&checks), survey, placement);

        let mut reports = reports?;
        // The call to `survey` also shares `update`, so it is made even if the planner has asked for no reports.
        if checks.survey.is_none() {
            reports.clear();
        }
        // With `--auto-defrag`, the advice for refused writes leaves out the steps that the agents take themselves.
        let mut writes = evidence.writes.clone();
        if space_alarm::has_all_agents(view, &evidence, &self.handle.snapshot().membership) {
            writes = space_alarm::explain(writes, reported, &self.configuration.now().config);
        }
        Ok(Evidence {
            writes,
            reports,
            hashes,
            placement: placement.map(|member| poll.server_id(member)),
            ..evidence
        })
    }

    /// Records whether the local server's own copies are current, for `health --for ready`.
    fn follow_catch_up(&self, view: &ServerView, plan: &Plan) {
        let agent = self.handle.snapshot().about.id;
        let has_leader = view.leader.is_some();
        let placement = &plan.observation.facts.placement;

        self.handle.operator.repair.state.update(|state| {
            let verdict = state.verdict.current.as_ref();
            let member = verdict.and_then(|(verdict, _)| verdict.member(agent));
            let log = member.map(|member| member.state);
            let copies = OwnCopies::of(&view.me, has_leader, log, placement);
            state.catch_up.handle_poll(copies, now());
        });
    }

    /// Carries out the parts of `plan` that come before its membership change, such as announcing that change.
    async fn begin_plan(&mut self, plan: &Plan, poll: Poll<'_>) -> Result<(), Stopped> {
        self.interval = plan.interval;
        // This starts a comparison of the members' data in the background. A later round takes its result.
        if let Some(request) = plan.hashes.clone() {
            self.hashing
                .start(request, poll, &self.configuration.now().config);
        }
        // These changes have turned out to be complete, although the server never confirmed them.
        repair_log::record(&plan.confirmed, None, &self.handle);

        let announce_to = match &plan.step {
            Some(planned) => planned.announce_to.clone(),
            None => BTreeSet::new(),
        };
        // The survey serves to share the plan's update with the agents in `announce_to`. Their reports are not used.
        self.handle
            .update_and_survey(plan.update.clone(), announce_to, BTreeSet::new())
            .await?;

        // Every member has room again, so etcd's NOSPACE alarm is cleared. This does nothing without `--auto-defrag`.
        if plan.clears_space_alarm {
            let started = now();
            let result = space_alarm::clear(&self.configuration.now().config).await;
            self.record_attempt(AwaitedStep::ClearAlarm, &result, started);
        }
        Ok(())
    }

    /// Calls the planner with the agent's state as it is now. Building the host's report also brings this host's
    /// maintenance turn up to date.
    fn with_inputs<T>(
        &mut self,
        server: &ServerView,
        cluster: &Cluster,
        request: Option<&Request>,
        call: impl FnOnce(&mut Planner, &Inputs<'_>) -> T,
    ) -> T {
        let snapshot = self.handle.snapshot();
        let operator = &self.handle.operator;
        let shared = operator.repair.get().shared.clone();
        let terminated = operator
            .cloud
            .get()
            .terminations
            .current(&snapshot.membership);
        let unhealthy = operator.cloud.get().unhealthy.clone();

        // The planner runs only on a successful poll.
        let is_server_up = true;
        let inputs = Inputs {
            me: snapshot.about.id,
            desired: observe::desired(&self.configuration.now().config, &self.handle),
            server,
            cluster,
            agents: &snapshot.membership,
            terminated: &terminated,
            unhealthy: &unhealthy,
            host: &observe::host_report(
                &self.configuration.now().config,
                &self.handle,
                is_server_up,
            ),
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
        let server = self.driver.kind().word();
        let change = &planned.step.change;
        let started = now();
        let step = AwaitedStep::Change(change.clone());
        // A change that keeps failing is skipped for a while after a timeout, and that error is returned again.
        if self.planner.attempts.problem(&step).is_some() {
            self.refusals.check_backoff(started)?;
        }

        let result = self.apply(planned, observation, poll).await;
        // The preparation can take hours, and is no failure.
        if let Err(error) = &result
            && matches!(error.fault, Fault::NotReady(_))
        {
            return result;
        }
        self.record_attempt(step, &result, started);
        let Err(error) = result else {
            tracing::info!(server, "{change}: done");
            self.refusals.clear();
            return Ok(());
        };

        tracing::debug!(server, %error, "{change}: refused");
        let all_voters_up = observation
            .list
            .members
            .values()
            .all(|member| !member.is_voter || member.seen != ObservedHealth::Down);
        self.refusals
            .record(change, &error, all_voters_up, started..now());

        // If the driver offers a leadership transfer as the remedy for this error, it is made only once the refusals
        // have persisted with every voter up.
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

    /// Makes a planned change, normally through the driver.
    ///
    /// A takeover gives a listed member's number to an empty server. The driver prepares it, which in
    /// Chronik removes the node and adds it again, and the agents then record the number's new owner. For a kind of
    /// server that joins by itself, an admission, or the removal of a server that has not joined yet, changes only the
    /// pending joins.
    async fn apply(
        &mut self,
        planned: &PlannedChange,
        observation: &ClusterObservation,
        poll: Poll<'_>,
    ) -> Result<(), ServerRequestError> {
        if planned.is_takeover {
            return self.take_over(planned, observation).await;
        }

        let change = member_change(
            planned,
            observation,
            poll,
            &self.handle.snapshot().membership,
        );
        // The change was planned from this poll, which therefore lists its members. Only a joiner can be incomplete.
        let Some(change) = change else {
            return Err(self.refusal(
                &"the member's agent announces no peer address: start it with --endpoint",
            ));
        };

        if self.driver.joins_itself() {
            let is_complete = self
                .pending_joins
                .record_change(&planned.step.change, &change);
            if is_complete {
                return Ok(());
            }
        }

        // `data_given_up` names data that may have no other current copy, and that is already lost or whose loss an
        // operator has accepted. `on_version` is set only for ZooKeeper, which rejects the change if its configuration
        // has changed since the poll.
        let Some(data) = &planned.data_given_up else {
            return self.driver.change(&change, planned.step.on_version).await;
        };
        self.driver
            .change_with_data_loss(&change, planned.step.on_version)
            .await?;
        tracing::warn!(change = %planned.step.change, data, "the change may have lost data with no other current copy");
        Ok(())
    }

    /// Records that a member's number belongs to another agent now. The server's own member list ends up the same.
    async fn take_over(
        &self,
        planned: &PlannedChange,
        observation: &ClusterObservation,
    ) -> Result<(), ServerRequestError> {
        let no_successor = || self.refusal(&"the change names no successor");
        let Change::AdmitVoter(joiner) = &planned.step.change else {
            return Err(no_successor());
        };
        let id = self.cluster_id.ok_or_else(no_successor)?;

        // The successor displaces the voter that has its number. A shorter list would also drop a voter without an
        // agent. The comparison assumes that every member votes, so a learner would cause the same refusal.
        let report = voter_list_with(joiner, id, None, observation);
        if report.voters.len() != observation.list.members.len() {
            return Err(self.refusal(&"another member has no agent: start one on its host"));
        }

        let snapshot = self.handle.snapshot();
        let agent_gone = || self.refusal(&"the successor's agent is gone");
        let number = joiner.number.ok_or_else(agent_gone)?;
        let successor = snapshot
            .membership
            .members
            .get(&joiner.node)
            .ok_or_else(agent_gone)?;
        // Chronik removes the node and adds it again, so that its leader forgets the node's old log.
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
        // There is a list to record only for a second voter, or for a server that reports no log index, whose own list
        // may not show which node has the new number.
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
        // Only an admission has a waiting server to notify.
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
            .membership_rpc(MembershipRpcCommand::Tell(vec![(joiner.node, status)]))
            .await
    }
}

/// Takes the leadership from a leader that has no working agent. If that fails, the planner reports that leader.
async fn take_leadership(poll: Poll<'_>) {
    let Some(transfer) = poll.driver.request_leadership(poll.response) else {
        return;
    };
    match transfer.await {
        Ok(()) => tracing::info!("moved the leadership, because the leader has no working agent"),
        Err(error) => {
            tracing::warn!(%error, "cannot take over from a leader that has no working agent")
        }
    }
}

/// Converts a planned change into the driver's request. Returns `None` if the server to add has no known agent or
/// address, or if the poll does not list a member that the change names.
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
        Change::AdmitLearner(joiner) => {
            let votes = false;
            admit(joiner, votes)?
        }
        Change::AdmitVoter(joiner) => {
            let votes = true;
            admit(joiner, votes)?
        }
        Change::Promote(named) => MemberChange::Promote {
            member: member(named)?,
        },
        Change::Remove(named, _) => MemberChange::Remove {
            member: member(named)?,
            // These are other dead voters that may go too, because some servers cannot forget one without all.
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

/// Describes the members and the waiting servers as `plan` sees them. It is empty if the driver can only observe.
fn status(plan: &Plan, poll: Poll<'_>, mut replication_pending: Option<String>) -> ReconcileStatus {
    if poll.driver.ability().is_none() {
        return ReconcileStatus::default();
    }

    let mut listed = Vec::new();
    for (id, observed) in &plan.observation.list.members {
        let Some(member) = poll.member(id) else {
            continue;
        };
        listed.push(PolledMemberStatus {
            member,
            name: observed.name.clone(),
            id: observed.node,
            address: observed.address.clone(),
            votes: observed.is_voter,
            up: observed.seen != ObservedHealth::Down && !plan.unknown.contains_key(id),
        });
    }

    let waits = plan.waiting.iter().map(|waiting| WaitingServerStatus {
        id: waiting.id,
        name: waiting.name.clone(),
        code: waiting.code,
        message: waiting.message.clone(),
    });
    let unknown = plan
        .unknown
        .iter()
        .filter_map(|(id, error)| Some((poll.member(id)?, error.clone())));

    let local_server = plan.update.host.server;
    let is_lagging = local_server.is_some_and(|server| server.is_lagging_learner);
    if is_lagging && replication_pending.is_none() {
        replication_pending =
            Some("the local learner has not caught up with the voters".to_owned());
    }

    ReconcileStatus {
        listed,
        waits: waits.collect(),
        unknown: unknown.collect(),
        replication_pending,
        is_empty: local_server.is_some_and(|server| server.all_groups() == Some(0)),
        shrink_target: plan.shrink_target,
        response: plan.response.clone(),
        awaits_proof: plan.awaits_proof,
    }
}
