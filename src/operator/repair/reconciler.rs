//! Runs the reconciler, the task that polls the local server through its driver every few seconds and reports the
//! result to the agent, as the server could itself do through the API. It also applies membership changes.

mod adoption;
mod apply;
pub(crate) mod data_loss;
mod error_log;
mod hashing;
pub(crate) mod observe;
mod pending_joins;
mod port_watch;
mod progress_counter;
mod refused_changes;
pub(crate) mod removal_watch;
mod repair_log;
mod replication;
mod space_alarm;
mod verify_server;
mod voter_agents;

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use chronik_core::{
    bootstrap::{Cluster, ClusterId, EstablishedReport, ServerReport},
    gossip::Settings,
    membership_rpc::{ChangeResult, ChangeResultKind, ChangeTarget},
    node::{ClusterName, Endpoints},
    planner::{Request, TIMEOUT_GRACE, second_voter},
    string_enum::StringEnum as _,
};
use tokio::sync::mpsc;

use self::{
    adoption::SettingsWatch,
    apply::{ChangeApplier, ReconcileStatus},
    error_log::ServerErrorLog,
    observe::Poll,
    port_watch::PortWatch,
    progress_counter::ProgressCounter,
    verify_server::Verifier,
    voter_agents::VoterMap,
};
use crate::{
    config::Config,
    handle::{
        Handle, HandleError, Stopped, live_config::LiveConfig,
        operator_requests::QueuedChangeRequest, planner_link::PlannerLink,
    },
    os::clock::now,
    servers::{
        ClusterMatch, Driver, Fault, Kind, LocalServerState, PolledServerStatus, ServerFlag,
        ServerHealth, ServerPollResult, ServerRequestError, StatusLink, hooks_driver,
    },
    snapshot::Snapshot,
};

/// The shortest pause between polls. After a change, it lets the other servers apply the new configuration.
const MIN_PAUSE: Duration = Duration::from_millis(200);
/// Time for which a request is held, so that a healthy cluster carries out a confirmed plan in one call. It covers a
/// poll by the other voters' agents.
const PROOF_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout for one poll, in case the driver does not enforce its own.
const POLL_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of consecutive failed polls after which the server counts as unresponsive. One is enough if the server has
/// closed its port. Timeouts must also last for [`TIMEOUT_GRACE`].
const UNRESPONSIVE_THRESHOLD: u32 = 3;
/// Number of consecutive polls in which the server's voter list must differ from the agent's before this is reported as
/// a problem. The delay gives gossip time to deliver a change that another agent already knows.
const MISMATCH_THRESHOLD: u32 = 2;

/// The connection to the local server.
#[derive(Debug)]
pub(crate) struct LocalServer {
    pub(crate) driver: Box<dyn Driver>,
    /// The server's endpoints, as announced by this agent.
    pub(crate) endpoints: Endpoints,
    /// Set with `--server api`.
    pub(crate) link: Option<StatusLink>,
}

impl LocalServer {
    /// Returns the connection to the local server, if `--server` is set.
    pub(crate) fn new(config: &Config, settings: &Settings) -> Option<Self> {
        let (server, own, link) = (
            config.server.as_ref()?,
            &settings.metadata.endpoints,
            StatusLink::default(),
        );
        let driver = if let ServerFlag::Hooks(dir) = server {
            hooks_driver(dir, own, link.clone(), config.flags.server_timeout())
        } else {
            server.driver(own, &config.server_tls, Some(&settings.key))
        };
        Some(Self {
            driver,
            endpoints: own.clone(),
            link: server.is_api().then_some(link),
        })
    }
}

/// The task that polls the local server and manages its cluster's membership.
#[derive(Debug)]
pub(crate) struct Reconciler {
    driver: Arc<dyn Driver>,
    /// The local server's endpoints, as announced by this agent.
    own_endpoints: Endpoints,
    /// The cluster's name.
    cluster_name: ClusterName,
    handle: Handle,
    status: PolledServerStatus,
    error_log: ServerErrorLog,
    /// Number of consecutive failed polls.
    failures: u32,
    /// The time of the last answer, if every poll since has timed out.
    answered_at: Option<Instant>,
    port: PortWatch,
    poll_timeout: Duration,
    /// Number of consecutive polls in which the voter list read from the server differed from the voter list in the
    /// agent's cluster state.
    mismatches: u32,
    last_reported: Option<ReportedVoterList>,
    applier: ChangeApplier,
    progress: ProgressCounter,
    settings: SettingsWatch,
    /// Operators' membership change requests.
    change_requests: mpsc::Receiver<QueuedChangeRequest>,
}

/// The voter list that this agent reported last.
#[derive(Debug, PartialEq, Eq)]
struct ReportedVoterList {
    cluster_id: ClusterId,
    list: VoterMap,
    /// The version of the voter list in the agent's cluster state at the time of this report. A different version later
    /// shows that another report has replaced the list.
    config_index: u64,
}

impl Reconciler {
    pub(crate) fn new(
        LocalServer {
            driver,
            endpoints: own,
            link: reports,
        }: LocalServer,
        configuration: LiveConfig,
        handle: Handle,
        (requests, link): (mpsc::Receiver<QueuedChangeRequest>, PlannerLink),
    ) -> Self {
        let driver: Arc<dyn Driver> = driver.into();
        let config = configuration.now().config.clone();
        let server = if reports.is_some() {
            ServerFlag::API.to_owned()
        } else {
            format!("{}={}", driver.kind().word(), driver.place())
        };
        // A poll runs up to two hooks.
        let hooks = if driver.kind() == Kind::Hooks {
            2 * config.flags.server_timeout()
        } else {
            Duration::ZERO
        };
        let settings = SettingsWatch::load(config.state_dir.clone());
        handle
            .operator
            .repair
            .state
            .update(|it| it.server_health.settings = settings.tag(&handle.snapshot()));
        Self {
            applier: ChangeApplier::new(
                driver.clone(),
                own.clone(),
                configuration,
                handle.clone(),
                link,
            ),
            error_log: ServerErrorLog::new(server.clone()),
            status: PolledServerStatus::unasked(server, driver.user()),
            port: PortWatch::new(&driver.place(), reports),
            poll_timeout: POLL_TIMEOUT + hooks,
            driver,
            own_endpoints: own,
            cluster_name: config.cluster.clone(),
            handle,
            failures: 0,
            answered_at: None,
            mismatches: 0,
            last_reported: None,
            progress: ProgressCounter::default(),
            settings,
            change_requests: requests,
        }
    }

    /// Polls the server and handles membership change requests until the agent stops.
    pub(crate) async fn run(mut self) {
        if self
            .handle
            .see(self.status.clone(), false, None)
            .await
            .is_err()
        {
            return;
        }
        while self.run_round().await.is_ok() {}
    }

    /// Polls the server, then waits for the next poll or answers one request.
    async fn run_round(&mut self) -> Result<(), Stopped> {
        let started = now();
        self.poll_server().await?;
        self.applier.notify_second_voter().await?;
        data_loss::check(&self.handle).await?;
        let pause = self
            .applier
            .interval
            .saturating_sub(now() - started)
            .max(MIN_PAUSE);
        tokio::select! {
            () = tokio::time::sleep(pause) => Ok(()),
            () = self.port.changed() => Ok(()),
            Some(queued) = self.change_requests.recv() => self.handle_change_request(queued).await,
        }
    }

    /// Answers an operator's request from a fresh poll, and makes the first step of its plan if asked to.
    async fn handle_change_request(&mut self, queued: QueuedChangeRequest) -> Result<(), Stopped> {
        let QueuedChangeRequest {
            operation,
            node,
            execute,
            requester,
        } = queued;
        let ChangeTarget {
            node,
            accepts_data_loss,
        } = ChangeTarget::from_wire(&node);
        let request = Request {
            operation,
            node: node.to_owned(),
            execute,
            accepts_data_loss,
            requester: requester.agent(self.handle.snapshot().about.id),
        };
        let until = now() + PROOF_TIMEOUT;
        loop {
            let (result, awaits_proof) = match self.poll_for_request().await {
                Ok((response, cluster)) => {
                    let status =
                        Box::pin(self.applier.reconcile(&response, &cluster, Some(&request)))
                            .await?;
                    (status.response, status.awaits_proof)
                }
                Err(result) => (Some(result), false),
            };
            let result = result.unwrap_or_else(ChangeResult::not_leader);
            if !awaits_proof || now() >= until {
                return requester.respond(result, &self.handle).await;
            }
            tokio::time::sleep(MIN_PAUSE).await;
        }
    }

    async fn query_server(&self) -> Result<ServerPollResult, ServerRequestError> {
        let late = |_| Err(self.error(Fault::Silent(self.poll_timeout)));
        let before = self.handle.snapshot();
        self.driver
            .observe_agents(before.founding.cluster.as_ref(), &before.membership);
        let known: Vec<_> = before.founding.holders.keys().cloned().collect();
        let mut response = tokio::time::timeout(self.poll_timeout, self.driver.ask_among(&known))
            .await
            .unwrap_or_else(late)?;
        let snapshot = self.handle.snapshot();
        self.driver
            .recognise(&mut response, &mut snapshot.founding.holders.keys());
        adoption::locate(&*self.driver, &mut response, &self.own_endpoints, &snapshot);
        Ok(voter_agents::with_addresses(
            self.driver.kind(),
            response,
            &snapshot,
        ))
    }

    async fn poll_server(&mut self) -> Result<(), Stopped> {
        let polled = self.query_server().await;
        let snapshot = self.handle.snapshot();
        let has_lost_data = self
            .handle
            .operator
            .repair
            .get()
            .data_loss
            .voters(&snapshot)
            .contains(&snapshot.about.id);
        let health = |state| ServerHealth {
            state,
            ..ServerHealth::default()
        };
        match polled {
            Ok(response) => match self.verifier(&response, &snapshot).rejection() {
                Some((state, problem)) => {
                    self.handle_failed_poll(health(state), problem, true).await
                }
                None => self.handle_response(response, &snapshot).await,
            },
            Err(error) if self.may_be_slow(&error.fault) => {
                let slow = ServerHealth {
                    has_timed_out: true,
                    ..health(LocalServerState::Unknown)
                };
                self.handle_failed_poll(slow, self.driver.explain(&error), true)
                    .await
            }
            Err(error) if error.fault.is_inconclusive() => {
                self.report_locked_out_server(&snapshot).await?;
                let problem = format!(
                    "{}; the server's state is unknown until this is fixed",
                    self.driver.explain(&error)
                );
                let is_login_refused = matches!(error.fault, Fault::Secret(_))
                    && self.driver.kind().properties().serves_if_login_refused;
                self.handle_failed_poll(
                    ServerHealth {
                        is_login_refused,
                        ..health(LocalServerState::Unknown)
                    },
                    problem,
                    true,
                )
                .await
            }
            Err(error) if matches!(error.fault, Fault::Unreachable(_)) && has_lost_data => {
                // The usual advice, to start the server, would be wrong. A notice has logged the fix.
                let kind = self.driver.kind();
                let name = if kind == Kind::Hooks {
                    "the local server"
                } else {
                    kind.word()
                };
                let problem = format!("{name} is not running, because its data is lost");
                self.handle_failed_poll(health(LocalServerState::Down), problem, false)
                    .await
            }
            Err(error) => {
                // An unreachable server is normal before its first start and during a restart, so do not warn.
                let is_established = snapshot
                    .founding
                    .cluster
                    .as_ref()
                    .is_some_and(|cluster| cluster.established);
                let is_expected = is_established && self.failures + 1 >= UNRESPONSIVE_THRESHOLD;
                let should_warn = is_expected || !matches!(error.fault, Fault::Unreachable(_));
                let has_timed_out = matches!(error.fault, Fault::Silent(_));
                self.handle_failed_poll(
                    ServerHealth {
                        has_timed_out,
                        ..health(LocalServerState::Down)
                    },
                    self.driver.explain(&error),
                    should_warn,
                )
                .await
            }
        }
    }

    /// Returns true if the server has answered recently, and nothing shows that it has stopped since.
    fn may_be_slow(&self, fault: &Fault) -> bool {
        // A server with `--server api` counts as unreachable after its first timeout.
        let is_late = matches!(fault, Fault::Silent(_))
            || self.failures > 0 && matches!(fault, Fault::Unreachable(_));
        is_late
            && !self.port.is_closed()
            && self
                .answered_at
                .is_some_and(|at| now() < at + TIMEOUT_GRACE)
    }

    /// Reports a running server as having data, although the agent cannot log in to it. This keeps agents that have lost
    /// their state, and with it their login, from bootstrapping a new cluster over the running one.
    async fn report_locked_out_server(&mut self, snapshot: &Snapshot) -> Result<(), Stopped> {
        if snapshot.founding.cluster.is_some() || snapshot.founding.server.is_some() {
            return Ok(());
        }
        let Some(identity) = self.driver.announced_identity().await else {
            return Ok(());
        };
        let Some(server_id) = identity.server_id(self.driver.kind()) else {
            return Ok(());
        };
        self.status.update(PolledServerStatus {
            group: Some(identity.group),
            ..self.status.clone()
        });
        // A heartbeat would count the server as up.
        self.handle
            .attest(ServerReport {
                once: true,
                ..ServerReport::running(server_id, None, None)
            })
            .await?;
        Ok(())
    }

    fn error(&self, fault: Fault) -> ServerRequestError {
        ServerRequestError {
            place: self.driver.place(),
            path: String::new(),
            fault,
        }
    }

    /// Records a failed poll of the local server, logs the problem and publishes the new status. A poll that the
    /// server has rejected, as for a wrong login, does not count towards declaring the server down.
    async fn handle_failed_poll(
        &mut self,
        health @ ServerHealth { state, .. }: ServerHealth,
        problem: String,
        should_warn: bool,
    ) -> Result<(), Stopped> {
        let is_rejected = state == LocalServerState::Unknown && !health.has_timed_out;
        self.answered_at.take_if(|_| !health.has_timed_out);
        self.failures = if is_rejected {
            0
        } else {
            self.failures.saturating_add(1)
        };
        self.mismatches = 0;
        self.applier.skip_round(health.is_slow()).await?;
        self.error_log.record(&problem, should_warn, now());
        let obstacle = is_rejected.then_some(&*problem);
        self.settings
            .handle_failure(obstacle, &self.handle.snapshot());
        let seen = PolledServerStatus {
            answers: false,
            leader: None,
            troubles: vec![problem],
            ..self.status.clone()
        };
        self.publish_status(seen, health, None).await
    }

    async fn publish_status(
        &mut self,
        seen: PolledServerStatus,
        health: ServerHealth,
        list: Option<EstablishedReport>,
    ) -> Result<(), Stopped> {
        let health = ServerHealth {
            settings: self.settings.tag(&self.handle.snapshot()),
            ..health
        };
        let health_changed = self
            .handle
            .operator
            .repair
            .state
            .update(|state| state.server_health = health.clone());
        if !self.status.update(seen) && health_changed {
            self.status.index += 1;
        }
        let has_stopped = self.failures > 0 && self.port.is_closed();
        let is_silent = has_stopped
            || self.failures >= UNRESPONSIVE_THRESHOLD && !health.is_slow()
            || health.state == LocalServerState::WrongCluster;
        self.handle.see(self.status.clone(), is_silent, list).await
    }

    fn verifier<'a>(
        &'a self,
        response: &'a ServerPollResult,
        snapshot: &'a Snapshot,
    ) -> Verifier<'a> {
        Verifier {
            driver: &*self.driver,
            own_endpoints: &self.own_endpoints,
            response,
            snapshot,
        }
    }

    async fn handle_response(
        &mut self,
        response: ServerPollResult,
        snapshot: &Arc<Snapshot>,
    ) -> Result<(), Stopped> {
        (self.failures, self.answered_at) = (0, Some(now()));
        self.port.record_answer().await;
        let kind = self.driver.kind();
        let cluster = snapshot.founding.cluster.as_ref();
        let cluster_match = ClusterMatch::of(
            &*self.driver,
            &self.cluster_name,
            &response.identity,
            cluster,
        );
        if cluster.is_none() || matches!(cluster_match, ClusterMatch::Same(_)) {
            let poll = Poll {
                driver: &*self.driver,
                response: &response,
            };
            self.settings
                .handle_poll(poll, &self.own_endpoints, snapshot)
                .await;
        }
        self.report_server(&response, cluster_match, snapshot)
            .await?;
        let mut problems = response.troubles.clone();
        let list = VoterMap::from_response(kind, &response, snapshot);
        let mut differing = None;
        let mut members = ReconcileStatus::default();
        match (cluster_match, cluster) {
            (ClusterMatch::Same(_), Some(cluster)) => {
                if snapshot
                    .founding
                    .decision
                    .group()
                    .is_some_and(|group| group.recovers)
                    && let Err(error) = self.driver.go_alone().await
                {
                    problems.push(format!(
                        "cannot recover as a single-server cluster: {} at {error}",
                        kind.word()
                    ));
                }
                let report = self.trusted_report(&list, cluster, &response, snapshot);
                if let Some(report) = report.filter(|_| self.should_report_voters(&list, cluster)) {
                    problems.extend(self.report_voters(report, list.clone(), cluster).await?);
                }
                differing = self.persistent_mismatch(&list, cluster.id, &response);
                members = Box::pin(self.applier.reconcile(&response, cluster, None)).await?;
                problems.extend(self.applier.problem());
            }
            _ => {
                self.applier.skip_round(false).await?;
                problems.extend(self.verifier(&response, snapshot).cluster_mismatch());
            }
        }
        match problems.first() {
            Some(problem) => self.error_log.record(problem, true, now()),
            None => self.error_log.record_recovery(now()),
        }
        let leader = response
            .leader
            .as_ref()
            .map(|member| list.leader(member, &response, snapshot));
        let seen = PolledServerStatus {
            answers: true,
            applied: self.driver.applied(&response).or(response.index),
            version: response.version.or_else(|| self.status.version.clone()),
            group: Some(response.identity.group),
            leader,
            voters: response
                .members
                .iter()
                .filter(|member| member.votes)
                .count(),
            members: members.listed,
            waits: members.waits,
            troubles: problems,
            ..self.status.clone()
        };
        let is_foreign = matches!(cluster_match, ClusterMatch::Other(_));
        let state = if is_foreign {
            LocalServerState::WrongCluster
        } else {
            LocalServerState::Up
        };
        let ReconcileStatus {
            unknown,
            replication_pending,
            shrink_target,
            is_empty,
            ..
        } = members;
        let health = ServerHealth {
            state,
            unknown,
            replication_pending,
            restart_cost: if is_empty {
                None
            } else {
                self.driver.restart_cost()
            },
            shrink_target,
            ..ServerHealth::default()
        };
        self.publish_status(seen, health, differing).await
    }

    /// Passes the local server's identity and progress, as read by the latest poll, to the agent's bootstrap state
    /// machine.
    async fn report_server(
        &mut self,
        response: &ServerPollResult,
        cluster_match: ClusterMatch,
        snapshot: &Snapshot,
    ) -> Result<(), Stopped> {
        let kind = self.driver.kind();
        let last = snapshot.founding.server.as_ref();
        let me = response
            .members
            .iter()
            .find(|member| member.member == response.identity.member);
        let is_numbered = me.is_some_and(|me| me.number.is_some());
        // A member number does not identify the data, so keep the id that `exec` stores with the data.
        let kept = last
            .map(|last| &last.report)
            .filter(|_| kind.facts().data.is_none() && is_numbered);
        let server_id = kept
            .map(|kept| kept.server_id.clone())
            .or_else(|| response.identity.server_id(kind));
        if let Some(server_id) = server_id {
            let cluster_id = cluster_match.proven();
            // A server in the wrong cluster is reported once. A repeated report is a heartbeat, and would count for the
            // quorum.
            let is_reported = last.is_some_and(|it| {
                it.report.server_id == server_id && it.report.cluster_id == cluster_id
            });
            if is_reported && matches!(cluster_match, ClusterMatch::Other(_)) {
                return Ok(());
            }
            if last.is_some_and(|last| last.excludes(&server_id)) {
                // The previous local server is gone, and a different one now responds at its address.
                self.handle.see(self.status.clone(), true, None).await?;
            }
            // `exec` compares this index with the end of the server's log, to detect data restored from a backup.
            let own = last
                .map(|last| &last.report)
                .filter(|last| last.server_id == server_id);
            self.progress
                .observe(own, snapshot.founding.decision.reasons());
            let applied = kind.facts().data.as_ref().and(response.index);
            let applied = applied.map(|index| {
                self.progress
                    .next(index, self.driver.data_version(), &response.members)
            });
            let starts = kept.and_then(|kept| kept.starts).or(applied);
            let report = ServerReport::running(server_id, cluster_id, starts);
            self.handle.attest(report).await?;
        }
        Ok(())
    }

    /// Returns the report of `list`, unless the list may be stale or uncommitted.
    fn trusted_report(
        &self,
        list: &VoterMap,
        cluster: &Cluster,
        response: &ServerPollResult,
        snapshot: &Snapshot,
    ) -> Option<EstablishedReport> {
        list.committed_report(cluster, response, snapshot)
            .or_else(|| {
                // After `voters recover`, the server lists the voters that were given up until it has restarted.
                let report = list
                    .to_report(cluster, response)
                    .filter(|_| self.driver.kind().facts().recovery.is_none())?;
                second_voter::is_admitted(
                    &report,
                    cluster,
                    &self.handle.operator.repair.get().shared.history,
                    snapshot.about.id,
                )
                .then_some(report)
            })
    }

    /// Returns true if `list`, the voter list just read from the server, should be reported to the bootstrap state
    /// machine. That is the case if the cluster is not yet known to have formed, or if this list has not been reported
    /// before.
    ///
    /// The list is also reported again if a different one has since replaced it in the agent's cluster state. This is
    /// how a wrong list gets corrected.
    fn should_report_voters(&self, list: &VoterMap, cluster: &Cluster) -> bool {
        let is_reported = self.last_reported.as_ref().is_some_and(|last| {
            last.cluster_id == cluster.id
                && last.list == *list
                && (list.matches_cluster(cluster) || last.config_index == cluster.config_index)
        });
        !cluster.established || !is_reported
    }

    /// Polls the local server for an operator's request, and checks that it is in this agent's cluster. The error is
    /// the reply that tells the operator to wait or refuses the request.
    async fn poll_for_request(&self) -> Result<(ServerPollResult, Cluster), ChangeResult> {
        let (waits, refused) = (
            ChangeResult::of(ChangeResultKind::Waits),
            ChangeResult::of(ChangeResultKind::Refused),
        );
        let kind = self.driver.kind().word();
        if self.driver.ability().is_none() {
            return Err(refused(format!(
                "cannot change the members of {kind}: add `admit` and `remove` hooks next to the `members` hook"
            )));
        }
        let response = self
            .query_server()
            .await
            .map_err(|error| waits(self.driver.explain(&error)))?;
        let snapshot = self.handle.snapshot();
        if let Some((_, problem)) = self.verifier(&response, &snapshot).rejection() {
            return Err(refused(problem));
        }
        let cluster = snapshot.founding.cluster.clone();
        let cluster_match = ClusterMatch::of(
            &*self.driver,
            &self.cluster_name,
            &response.identity,
            cluster.as_ref(),
        );
        match (cluster_match, cluster) {
            (ClusterMatch::Same(_), Some(cluster)) => Ok((response, cluster)),
            _ => Err(refused(format!(
                "cannot verify that {} is in this agent's cluster: see `chronik-agent self`",
                self.driver.label()
            ))),
        }
    }

    /// Passes the voter list read from the server to the agent's bootstrap state machine. Returns an error message if
    /// the list is rejected.
    async fn report_voters(
        &mut self,
        report: EstablishedReport,
        list: VoterMap,
        cluster: &Cluster,
    ) -> Result<Option<String>, Stopped> {
        match self.handle.establish(report).await {
            // The event loop repeats a failed write, and reports it.
            Ok(()) | Err(HandleError::Unwritten(_)) => {
                self.last_reported = Some(ReportedVoterList {
                    cluster_id: cluster.id,
                    list,
                    config_index: cluster.config_index,
                });
                Ok(None)
            }
            Err(HandleError::Stopped(stopped)) => Err(stopped),
            Err(HandleError::Refused(refused)) => Ok(Some(refused.to_string())),
        }
    }

    /// Compares the voter list read from the server with the one in the agent's cluster state. Returns the server's
    /// list if the two have differed for several consecutive polls, and otherwise `None`.
    fn persistent_mismatch(
        &mut self,
        list: &VoterMap,
        id: ClusterId,
        response: &ServerPollResult,
    ) -> Option<EstablishedReport> {
        let snapshot = self.handle.snapshot();
        let accepted = snapshot
            .founding
            .cluster
            .as_ref()
            .filter(|cluster| cluster.id == id)?;
        // A server without a leader may have a stale list.
        let report = list
            .to_report(accepted, response)
            .filter(|_| response.leader.is_some());
        let differs = report.is_some() && !list.matches_cluster(accepted);
        self.mismatches = if differs {
            self.mismatches.saturating_add(1)
        } else {
            0
        };
        report.filter(|_| self.mismatches >= MISMATCH_THRESHOLD)
    }
}
