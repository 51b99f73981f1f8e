//! Runs the reconciler, the task that polls the local server through its driver every few seconds and reports the
//! result to the agent, as the server could itself do through the API. It also applies membership changes.
//!
//! The reconciler collects the planner's inputs, and carries out the change that it chooses. `port_watch` triggers a
//! poll when the server's port closes or opens.
//!
//! A server that was removed on request stays out. `removal_watch` saves that fact in `storage/removal_record`, which
//! also decides how long it applies. Meanwhile, `launch/old_data` refuses to move the data aside.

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
    string_enum::StringEnum as _,
};
use chronik_os::clock::now;
use chronik_rules::planner::{Request, TIMEOUT_GRACE, second_voter};
use chronik_servers::{
    ClusterMatch, Driver, Fault, Kind, LocalServerState, PolledServerStatus, ServerFlag,
    ServerHealth, ServerPollResult, ServerRequestError, StatusLink, hooks_driver,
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
        Handle, HandleError, Stopped,
        live_config::LiveConfig,
        operator_requests::{ChangeRequester, QueuedChangeRequest},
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
        let server = config.server.as_ref()?;
        let own = &settings.metadata.endpoints;
        let link = StatusLink::default();

        let driver = if let ServerFlag::Hooks(dir) = server {
            hooks_driver(dir, own, link.clone(), config.server_timeout())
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
    /// Number of consecutive failed polls. A poll that leaves the state unknown for another reason than a timeout, such
    /// as a refused login, resets it to zero.
    failures: u32,
    /// The time of the server's last answer. A poll that fails for any reason but a timeout clears it.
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
        requests: mpsc::Receiver<QueuedChangeRequest>,
    ) -> Self {
        let driver: Arc<dyn Driver> = driver.into();
        let config = configuration.now().config.clone();
        let server = if reports.is_some() {
            ServerFlag::API.to_owned()
        } else {
            format!("{}={}", driver.kind().word(), driver.place())
        };
        // A poll runs up to two hooks.
        let hooks_timeout = if driver.kind() == Kind::Hooks {
            2 * config.server_timeout()
        } else {
            Duration::ZERO
        };

        let settings = SettingsWatch::load(config.state_dir.clone());
        handle
            .operator
            .repair
            .state
            .update(|state| state.server_health.settings = settings.tag(&handle.snapshot()));

        Self {
            applier: ChangeApplier::new(driver.clone(), own.clone(), configuration, handle.clone()),
            error_log: ServerErrorLog::new(server.clone()),
            status: PolledServerStatus::unasked(server, driver.user()),
            port: PortWatch::new(&driver.place(), reports),
            poll_timeout: POLL_TIMEOUT + hooks_timeout,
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
        let is_unresponsive = false;
        // The status from before the first poll is published first. That fails only if the agent has stopped.
        let published = self
            .handle
            .see(self.status.clone(), is_unresponsive, None)
            .await;
        if published.is_err() {
            return;
        }
        while self.run_round().await.is_ok() {}
    }

    /// Polls the server, then waits until the next poll is due or the server's port has closed or reopened. A request
    /// that arrives first is answered, and ends the round too.
    async fn run_round(&mut self) -> Result<(), Stopped> {
        let started = now();
        self.poll_server().await?;
        // A second voter is told of its admission even after a failed poll, because the cluster has no quorum until
        // that voter starts.
        self.applier.notify_second_voter().await?;
        // This finds the voters that have lost their data, for the status.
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
    ///
    /// While a removal waits only for the evidence of further rounds, the request is held and the poll is repeated, for
    /// up to [`PROOF_TIMEOUT`]. If the round gives no response, the reply is that this agent does not lead.
    async fn handle_change_request(&mut self, queued: QueuedChangeRequest) -> Result<(), Stopped> {
        let QueuedChangeRequest {
            operation,
            node,
            execute,
            requester,
        } = queued;
        let target = match &requester {
            ChangeRequester::Local(_) => ChangeTarget::from_wire(&node),
            ChangeRequester::Remote(_, forwarded) => forwarded.target(),
        };
        let request = Request {
            operation,
            node: target.node.to_owned(),
            execute,
            accepts_data_loss: target.accepts_data_loss,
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

    /// Polls the server through its driver, and adds what the agents know about its members.
    async fn query_server(&self) -> Result<ServerPollResult, ServerRequestError> {
        let before = self.handle.snapshot();
        // Some servers keep no member list, so their drivers get the recorded voters and the agents first. A driver may
        // also infer the cluster id from `known_ids`, the server ids that the agents have reported.
        self.driver
            .observe_agents(before.founding.cluster.as_ref(), &before.membership);
        let known_ids: Vec<_> = before.founding.holders.keys().cloned().collect();
        let mut holders = before.founding.holders.iter();
        let own_data = holders.find(|(_, agent)| **agent == before.about.id);
        self.driver.observe_local_id(own_data.map(|(id, _)| id));

        let polled =
            tokio::time::timeout(self.poll_timeout, self.driver.ask_among(&known_ids)).await;
        let Ok(result) = polled else {
            return Err(self.error(Fault::Silent(self.poll_timeout)));
        };
        let mut response = result?;

        let snapshot = self.handle.snapshot();
        // `recognise` replaces internal ids with the members' usual names. `locate` and `with_addresses` fill in the
        // addresses that the server does not report, from those that the agents announce.
        self.driver
            .recognise(&mut response, &mut snapshot.founding.holders.keys());
        adoption::locate(&*self.driver, &mut response, &self.own_endpoints, &snapshot);
        Ok(voter_agents::with_addresses(
            self.driver.kind(),
            response,
            &snapshot,
        ))
    }

    /// Polls the local server once, and publishes the result. A response from another host's server or from a separate
    /// cluster counts as a failed poll.
    async fn poll_server(&mut self) -> Result<(), Stopped> {
        let polled = self.query_server().await;
        let snapshot = self.handle.snapshot();
        let response = match polled {
            Ok(response) => response,
            Err(error) => return self.handle_poll_error(&error, &snapshot).await,
        };

        if let Some((state, problem)) = self.verifier(&response, &snapshot).rejection() {
            let health = ServerHealth {
                state,
                ..ServerHealth::default()
            };
            let should_warn = true;
            return self.handle_failed_poll(health, problem, should_warn).await;
        }
        self.handle_response(response, &snapshot).await
    }

    /// Decides whether `error` shows that the server is down or leaves its state unknown, and records the failed poll.
    ///
    /// The state is unknown if the server may only be slow, or if something listens but the agent cannot log in,
    /// complete the TLS handshake or understand the reply. Any other error means that the server is down.
    async fn handle_poll_error(
        &mut self,
        error: &ServerRequestError,
        snapshot: &Snapshot,
    ) -> Result<(), Stopped> {
        let lost_voters = self.handle.operator.repair.get().data_loss.voters(snapshot);
        let has_lost_data = lost_voters.contains(&snapshot.about.id);
        let kind = self.driver.kind();

        if self.may_be_slow(&error.fault) {
            let health = ServerHealth {
                state: LocalServerState::Unknown,
                has_timed_out: true,
                ..ServerHealth::default()
            };
            let problem = self.driver.explain(error);
            let should_warn = true;
            return self.handle_failed_poll(health, problem, should_warn).await;
        }

        if error.fault.is_inconclusive() {
            self.report_locked_out_server(snapshot).await?;
            let problem = format!(
                "{}; the server's state is unknown until this is fixed",
                self.driver.explain(error)
            );
            let health = ServerHealth {
                state: LocalServerState::Unknown,
                is_login_refused: matches!(error.fault, Fault::Secret(_))
                    && kind.properties().serves_if_login_refused,
                ..ServerHealth::default()
            };
            let should_warn = true;
            return self.handle_failed_poll(health, problem, should_warn).await;
        }

        self.handle.operator.repair.reset_catch_up();
        let health = ServerHealth {
            state: LocalServerState::Down,
            has_timed_out: matches!(error.fault, Fault::Silent(_)),
            // The other drivers also report this fault if the whole cluster has no leader.
            is_stalled: kind == Kind::Chronik && error.fault == Fault::Leaderless,
            ..ServerHealth::default()
        };
        let is_unreachable = matches!(error.fault, Fault::Unreachable(_));
        if is_unreachable {
            self.handle.operator.turns.handle_server_stop();
        }
        if is_unreachable && has_lost_data {
            // The usual advice, to start the server, would be wrong. No warning is needed, because the notice about the
            // lost data has already logged the fix.
            let name = if kind == Kind::Hooks {
                "the local server"
            } else {
                kind.word()
            };
            let problem = format!("{name} is not running, because its data is lost");
            let should_warn = false;
            return self.handle_failed_poll(health, problem, should_warn).await;
        }

        // An unreachable server is normal before its first start and during a restart, so it causes a warning only once
        // it has missed several polls in an established cluster. Any other fault causes one at once.
        let cluster = snapshot.founding.cluster.as_ref();
        let is_established = cluster.is_some_and(|cluster| cluster.established);
        let is_overdue = is_established && self.failures + 1 >= UNRESPONSIVE_THRESHOLD;
        let should_warn = is_overdue || !is_unreachable;
        let problem = self.driver.explain(error);
        self.handle_failed_poll(health, problem, should_warn).await
    }

    /// Returns true if `fault` may only mean that the server is slow: the poll has timed out, the server's port is not
    /// known to be closed, and its last answer is less than [`TIMEOUT_GRACE`] old.
    fn may_be_slow(&self, fault: &Fault) -> bool {
        // With `--server api`, the polls after the first timeout fail as `Unreachable`, so those count as timeouts too.
        let is_unreachable_again = self.failures > 0 && matches!(fault, Fault::Unreachable(_));
        let is_late = matches!(fault, Fault::Silent(_)) || is_unreachable_again;

        is_late
            && !self.port.is_closed()
            && self
                .answered_at
                .is_some_and(|at| now() < at + TIMEOUT_GRACE)
    }

    /// Reports a running server as having data, although the agent cannot log in to it. This keeps agents that have lost
    /// their state, and with it their login, from bootstrapping a new cluster over the running one.
    async fn report_locked_out_server(&mut self, snapshot: &Snapshot) -> Result<(), Stopped> {
        // The report is needed only while the agent knows neither a cluster nor its server.
        if snapshot.founding.cluster.is_some() || snapshot.founding.server.is_some() {
            return Ok(());
        }
        // Some servers show before the login that `exec` started them in a cluster. Without that, nothing is reported.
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
        // `once` marks the report as no heartbeat, because a heartbeat would count the server as up.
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

    /// Records a failed poll of the local server, logs the problem and publishes the new status. A poll that the server
    /// has rejected, as for a wrong login, resets the count of failures after which the server is declared down.
    async fn handle_failed_poll(
        &mut self,
        health: ServerHealth,
        problem: String,
        should_warn: bool,
    ) -> Result<(), Stopped> {
        // An unknown state without a timeout means that something responded, but that the poll was of no use.
        let is_rejected = health.state == LocalServerState::Unknown && !health.has_timed_out;
        // Without the time of the last answer, a later timeout is not excused as slowness.
        if !health.has_timed_out {
            self.answered_at = None;
        }
        self.failures = if is_rejected {
            0
        } else {
            self.failures.saturating_add(1)
        };
        self.mismatches = 0;

        // The planner cannot run without a poll, so the other agents are told that this server gives no view.
        self.applier.skip_round(health.is_slow()).await?;
        self.error_log.record(&problem, should_warn, now());
        // A server that runs but cannot be managed may be an obstacle to its adoption, which is then announced.
        let obstacle = is_rejected.then_some(&*problem);
        self.settings
            .handle_failure(obstacle, &self.handle.snapshot());

        let status = PolledServerStatus {
            answers: false,
            leader: None,
            troubles: vec![problem],
            ..self.status.clone()
        };
        self.publish_status(status, health, None).await
    }

    /// Publishes the result of a poll. `mismatch` is the server's voter list, if it keeps differing from the agent's.
    async fn publish_status(
        &mut self,
        status: PolledServerStatus,
        mut health: ServerHealth,
        mismatch: Option<EstablishedReport>,
    ) -> Result<(), Stopped> {
        // These are the running settings of an adopted server, which the event loop announces in gossip.
        health.settings = self.settings.tag(&self.handle.snapshot());
        let repair = &self.handle.operator.repair;
        let has_health_changed = repair
            .state
            .update(|state| state.server_health = health.clone());

        // The index wakes long polls. A changed status has already raised it.
        let has_status_changed = self.status.update(status);
        if has_health_changed && !has_status_changed {
            self.status.index += 1;
        }

        let has_stopped = self.failures > 0 && self.port.is_closed();
        let keeps_failing = self.failures >= UNRESPONSIVE_THRESHOLD && !health.is_slow();
        let is_unresponsive =
            has_stopped || keeps_failing || health.state == LocalServerState::WrongCluster;
        // `see` hands the status to the event loop, which publishes it, and counts an unresponsive server as down.
        self.handle
            .see(self.status.clone(), is_unresponsive, mismatch)
            .await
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

    /// Handles a successful poll: reports the server and its voters, runs the planner, and publishes the status.
    ///
    /// The voters are reported and the planner runs only if the server is verified to be in this agent's cluster.
    async fn handle_response(
        &mut self,
        response: ServerPollResult,
        snapshot: &Arc<Snapshot>,
    ) -> Result<(), Stopped> {
        self.failures = 0;
        self.answered_at = Some(now());
        self.port.record_answer().await;

        let cluster = snapshot.founding.cluster.as_ref();
        let cluster_match = ClusterMatch::of(
            &*self.driver,
            &self.cluster_name,
            &response.identity,
            cluster,
        );
        let is_own_cluster = matches!(cluster_match, ClusterMatch::Same(_));
        // This reads the settings of a server that the agents did not bootstrap and, while no cluster is known, checks
        // that it can be adopted. The settings of another cluster's server are not taken.
        if cluster.is_none() || is_own_cluster {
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

        let list = VoterMap::from_response(&*self.driver, &response, snapshot);
        let mut problems = response.troubles.clone();
        let mut mismatch = None;
        let mut reconciled = ReconcileStatus::default();
        if is_own_cluster && let Some(cluster) = cluster {
            // Any requested recovery comes first. The voters are reported only if the list can be trusted and is news
            // to the agent. The planner then runs one round, in which it may make one membership change.
            problems.extend(self.recover_if_requested(snapshot).await);
            if let Some(report) = self.trusted_report(&list, cluster, &response, snapshot)
                && self.should_report_voters(&list, cluster)
            {
                problems.extend(self.report_voters(report, list.clone(), cluster).await?);
            }
            mismatch = self.persistent_mismatch(&list, cluster.id, &response);
            reconciled = Box::pin(self.applier.reconcile(&response, cluster, None)).await?;
            problems.extend(self.applier.problem());
        } else {
            let is_slow = false;
            self.applier.skip_round(is_slow).await?;
            problems.extend(self.verifier(&response, snapshot).cluster_mismatch());
        }

        match problems.first() {
            Some(problem) => self.error_log.record(problem, true, now()),
            None => self.error_log.record_recovery(now()),
        }

        let leader = response
            .leader
            .as_ref()
            .map(|member| list.leader(member, &response, snapshot));
        let status = PolledServerStatus {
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
            members: reconciled.listed,
            waits: reconciled.waits,
            troubles: problems,
            ..self.status.clone()
        };

        // A server whose cluster cannot be verified, or whose agent knows no cluster yet, still counts as up.
        let is_foreign = matches!(cluster_match, ClusterMatch::Other(_));
        let state = if is_foreign {
            LocalServerState::WrongCluster
        } else {
            LocalServerState::Up
        };
        // Restarting a server that is known to hold no data costs nothing.
        let restart_cost = if reconciled.is_empty {
            None
        } else {
            self.driver.restart_cost()
        };
        let health = ServerHealth {
            state,
            unknown: reconciled.unknown,
            replication_pending: reconciled.replication_pending,
            restart_cost,
            shrink_target: reconciled.shrink_target,
            ..ServerHealth::default()
        };
        self.publish_status(status, health, mismatch).await
    }

    /// Makes the running server its cluster's only member, if the decision says to recover. Returns any failure.
    async fn recover_if_requested(&self, snapshot: &Snapshot) -> Option<String> {
        let group = snapshot.founding.decision.group()?;
        if !group.recovers {
            return None;
        }

        match self.driver.go_alone().await {
            Ok(()) => None,
            Err(error) => Some(format!(
                "cannot recover as a single-server cluster: {} at {error}",
                self.driver.kind().word()
            )),
        }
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
        let has_identity_in_data = kind.properties().data.is_some();
        let last = snapshot.founding.server.as_ref();
        let last_report = last.map(|last| &last.report);
        let me = response
            .members
            .iter()
            .find(|member| member.member == response.identity.member);
        let is_numbered = me.is_some_and(|me| me.number.is_some());

        // A member number does not identify the data. If the driver cannot read an identity from the data either, the
        // id and the counter that `exec` stores with the data are kept, even through a restart of this agent.
        let reported = last_report.map(|report| (&report.server_id, report.starts));
        let stored = snapshot
            .founding
            .own_data
            .as_ref()
            .map(|data| (&data.server_id, data.starts));
        let kept = reported
            .or(stored)
            .filter(|_kept| is_numbered && !has_identity_in_data);
        let server_id = match kept {
            Some((id, _)) => Some(id.clone()),
            None => response.identity.server_id(kind),
        };
        let Some(server_id) = server_id else {
            return Ok(());
        };
        let own_report = last_report.filter(|report| report.server_id == server_id);

        // A server in the wrong cluster is reported once. A repeated report is a heartbeat, and would count for the
        // quorum.
        let cluster_id = cluster_match.proven();
        let is_reported = own_report.is_some_and(|report| report.cluster_id == cluster_id);
        if is_reported && matches!(cluster_match, ClusterMatch::Other(_)) {
            return Ok(());
        }

        if last.is_some_and(|last| last.excludes(&server_id)) {
            // The previous local server still counts as up, but one with another id now responds at its address. It is
            // marked as down first, because a running server excludes the report of another.
            let is_unresponsive = true;
            self.handle
                .see(self.status.clone(), is_unresponsive, None)
                .await?;
        }

        // `progress` chooses the log index to report, and `observe` resets it at the first response after a server's
        // start. `exec` compares that index with the end of the server's log, to detect data restored from a backup.
        self.progress
            .observe(own_report, snapshot.founding.decision.reasons());
        let mut applied = None;
        if has_identity_in_data && let Some(index) = response.index {
            let version = self.driver.data_version();
            applied = Some(self.progress.next(index, version, &response.members));
        }

        let starts = match kept {
            Some((_, at_start)) => at_start.max(self.handle.operator.turns.launch_counter(now())),
            None => applied,
        };
        let report = ServerReport::running(server_id, cluster_id, starts);
        self.handle.attest(report).await?;
        Ok(())
    }

    /// Returns the report of `list` if the list can be trusted as committed, or if it results from the admission of a
    /// second voter. Returns `None` otherwise.
    fn trusted_report(
        &self,
        list: &VoterMap,
        cluster: &Cluster,
        response: &ServerPollResult,
        snapshot: &Snapshot,
    ) -> Option<EstablishedReport> {
        if let Some(report) = list.committed_report(cluster, response, snapshot) {
            return Some(report);
        }

        // The exception for a second voter does not apply to kinds that support `voters recover`. After that command,
        // such a server lists the voters that were given up until it has restarted.
        if self.driver.kind().properties().recovery_method.is_some() {
            return None;
        }

        // The admission of a second voter suspends the quorum until that voter starts, so no leader confirms the list.
        let report = list.to_report(cluster, response)?;
        let repair = self.handle.operator.repair.get();
        let is_admitted =
            second_voter::is_admitted(&report, cluster, &repair.shared.history, snapshot.about.id);
        is_admitted.then_some(report)
    }

    /// Returns true if `list`, the voter list just read from the server, should be reported to the bootstrap state
    /// machine. That is the case if the cluster is not yet known to have formed, or if this list has not been reported
    /// before.
    ///
    /// The list is also reported again if a different one has since replaced it in the agent's cluster state. This is
    /// how a wrong list gets corrected.
    fn should_report_voters(&self, list: &VoterMap, cluster: &Cluster) -> bool {
        let Some(last) = &self.last_reported else {
            return true;
        };
        let is_reported = last.cluster_id == cluster.id && last.list == *list;
        let is_replaced =
            last.config_index != cluster.config_index && !list.matches_cluster(cluster);
        !cluster.established || !is_reported || is_replaced
    }

    /// Polls the local server for an operator's request, and checks that it is in this agent's cluster. The error is
    /// the reply that tells the operator to wait or refuses the request.
    async fn poll_for_request(&self) -> Result<(ServerPollResult, Cluster), ChangeResult> {
        let waits = ChangeResult::of(ChangeResultKind::Waits);
        let refused = ChangeResult::of(ChangeResultKind::Refused);

        let kind = self.driver.kind().word();
        // A driver without any ability can only observe the members.
        if self.driver.ability().is_none() {
            return Err(refused(format!(
                "cannot change the members of {kind}: add `admit` and `remove` hooks next to the \
                 `members` hook"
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
        let report = list.to_report(accepted, response);

        // A server without a leader may have a stale list.
        let is_comparable = report.is_some() && response.leader.is_some();
        if !is_comparable || list.matches_cluster(accepted) {
            self.mismatches = 0;
            return None;
        }

        self.mismatches = self.mismatches.saturating_add(1);
        if self.mismatches < MISMATCH_THRESHOLD {
            return None;
        }
        report
    }
}
