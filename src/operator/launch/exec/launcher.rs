//! The loop of `exec`: makes the checks that [`launch::decide`] asks for, reports to the agent, and obeys.

use std::{ffi::OsString, mem, path::Path, process::Command, sync::Arc, time::Duration};

use chronik_core::{
    launch::{
        self, Check, Data, Facts, Instruction, LaunchStage, Obstacle, Permission,
        without_agent::{Assessment, Findings},
    },
    server_version::MinorVersion,
};

use super::{
    copied_data,
    decision::{Decision, Node},
    disk_report,
    local_server::{LocalServer, Location, NewerInfo},
    old_data::{self, OldDataCheck},
    preconditions,
    recorder::{Recorder, is_other_kind},
    recovery::Restorer,
    resume_record::ResumeRecord,
    running_settings,
    server_config::ServerConfigArgs,
    space,
    supervisor::Supervised,
    symptoms,
    tls::{self, ServerTls},
    without_agent::{AgentTimeout, Countdown, RecordedServer},
};
use crate::{
    api::server_disk::{DiskReport, DiskVerdict},
    cli::{
        client::Client,
        error::CliError,
        output::{Outcome, wait_progress::WaitProgress},
        wait_condition::{Condition, ConditionWaitResult, DecisionRequester},
    },
    servers::{
        capabilities::StartStep,
        launch::{
            data_dir::{DataDirInspection, EJECTED_FILE, RESUME_FILE, SUCCESSORS_FILE},
            error::ExecError,
        },
        snapshots::Snapshots,
    },
};

/// The longest pause between rounds. The agent trusts a report of an empty directory for only three seconds.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
const RECHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The pause before an agent that may be starting is asked again.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// How the wait of `exec` ends.
pub(super) enum End {
    /// Run the command; as a child, if the agent must be able to stop this server.
    Start(Box<Command>, Option<Supervised>),
    Exit(Outcome),
}

pub(super) struct Launcher<'a, 'b, 'c> {
    pub(super) client: &'a Client,
    pub(super) dir: &'a Path,
    pub(super) command: &'a [OsString],
    pub(super) configuration: &'a ServerConfigArgs,
    pub(super) condition: Condition,
    pub(super) agent_timeout: AgentTimeout,
    pub(super) countdown: Countdown,
    /// True if the agent last said that a volume is missing. Any record is then that of a copy which the volume hides.
    pub(super) is_volume_missing: bool,
    /// Remembers the installed server's version from one round to the next.
    pub(super) installation: Option<Arc<dyn Snapshots>>,
    pub(super) waiting: &'a mut WaitProgress<'b, 'c>,
}

/// What holds until the data or its volume changes.
struct Opened {
    server: Arc<LocalServer>,
    restorer: Option<Restorer>,
    old_data: OldDataCheck,
    is_condition_met: bool,
    /// The latest inspection.
    found: Result<DataDirInspection, ExecError>,
    /// What the next round tells the agent.
    report: DiskReport,
}

/// The facts of one round, and the responses behind them.
#[derive(Default)]
struct Round {
    facts: Facts,
    verdict: DiskVerdict,
    decision: Option<Decision>,
    /// What must be done once the server may start.
    start_step: Option<Box<dyn StartStep>>,
    installed_version: Option<MinorVersion>,
    stored_version: Option<MinorVersion>,
    /// Why the agent gives no decision, and the server that may start without one.
    agent_problem: String,
    recorded: Option<RecordedServer>,
}

impl Round {
    fn with_versions(&self, report: DiskReport) -> DiskReport {
        DiskReport {
            installed_version: self.installed_version,
            stored_version: self.stored_version,
            ..report
        }
    }
}

enum Next {
    Check,
    Round,
    /// The directory must be opened again.
    Reopen,
    End(End),
}

impl Launcher<'_, '_, '_> {
    pub(super) async fn run(mut self) -> Result<End, CliError> {
        let (mut opened, mut round) = (None::<Opened>, Round::default());
        loop {
            match Box::pin(self.step(&mut opened, &mut round)).await {
                Ok(Next::Check) => {}
                Ok(Next::Round) => round = Round::default(),
                Ok(Next::Reopen) => (opened, round) = (None, Round::default()),
                Ok(Next::End(end)) => return Ok(end),
                Err(CliError::Client(error))
                    if self.waiting.fails_fast && !self.waiting.is_expired() =>
                {
                    (round.facts.is_agent_unusable, round.agent_problem) =
                        (true, error.to_string());
                }
                Err(error) => return Err(error),
            }
        }
    }

    async fn step(
        &mut self,
        opened: &mut Option<Opened>,
        round: &mut Round,
    ) -> Result<Next, CliError> {
        Ok(match (launch::decide(&round.facts), opened) {
            (Instruction::Check(Check::Disk), opened) => {
                self.check_disk(opened.as_mut(), round).await?
            }
            (Instruction::Check(Check::Record), _) => Box::pin(self.check_record(round)).await?,
            (Instruction::StartFromRecord, _) => Box::pin(self.start_from_record(round)).await?,
            (Instruction::Wait(obstacle), _) if round.facts.is_agent_unusable => {
                let detail = format!("{}; {}", round.agent_problem, obstacle.detail);
                let is_checking = self.countdown.is_check_due(self.waiting.elapsed());
                let time = if is_checking || round.decision.is_some() {
                    RECHECK_INTERVAL
                } else {
                    RETRY_INTERVAL
                };
                self.pause(Obstacle { detail, ..obstacle }, time, Next::Round)
                    .await?
            }
            // Nothing may touch the directory of a missing volume.
            (Instruction::Wait(obstacle), _) if round.facts.data.is_none() => {
                self.pause(obstacle, RECHECK_INTERVAL, Next::Reopen).await?
            }
            (_, opened @ None) => {
                let opened = opened.insert(self.open(&round.verdict).await?);
                self.await_decision(opened, round).await?
            }
            (Instruction::Check(check), Some(opened)) => {
                Box::pin(self.check(check, opened, round)).await?
            }
            (Instruction::AwaitDecision, Some(opened)) => {
                self.await_decision(opened, round).await?
            }
            (Instruction::Wait(obstacle), Some(opened))
                if opened.found.is_ok() || !self.waiting.is_expired() =>
            {
                self.wait(obstacle, opened, round).await?
            }
            (Instruction::Wait(_) | Instruction::Fail, opened) => {
                opened.take().map(|it| it.found).transpose()?;
                Next::Reopen
            }
            (Instruction::MoveAside(evidence), Some(opened)) => {
                let moved = opened
                    .old_data
                    .move_aside(&opened.server, &evidence, self.waiting);
                round.facts.old_data = moved.err().map(Err);
                if round.facts.old_data.is_some() {
                    Next::Check
                } else {
                    Next::Reopen
                }
            }
            (Instruction::Start, Some(opened)) => Box::pin(self.start(opened, round)).await?,
        })
    }

    async fn check_record(&mut self, round: &mut Round) -> Result<Next, CliError> {
        let findings = round.facts.record.insert(Findings::default());
        if !self.countdown.is_check_due(self.waiting.elapsed()) {
            return Ok(Next::Check);
        }
        old_data::finish_move(self.dir, self.waiting)?;
        round.recorded = RecordedServer::open(self.dir, self.command, self.configuration)?;
        match &round.recorded {
            Some(it) if !self.agent_timeout.applies_to(&it.server)? => {
                ResumeRecord::revoke(self.dir)
            }
            Some(it) => {
                let found = self.waiting.report_during(Box::pin(it.examine())).await;
                *findings = self.countdown.complete(found, self.waiting.elapsed());
                if ResumeRecord::read(self.dir).is_none()
                    && let Some(obstacle) = findings.obstacle()
                {
                    self.waiting.note(&format!(
                        "warning: {}; from now on, it needs its agent",
                        obstacle.detail
                    ));
                }
            }
            None => findings.is_other_data = true,
        }
        Ok(Next::Check)
    }

    async fn start_from_record(&mut self, round: &mut Round) -> Result<Next, CliError> {
        let Some(recorded) = round.recorded.take() else {
            return Ok(Next::Round);
        };
        let RecordedServer {
            server, decision, ..
        } = &recorded;
        let step = match preconditions::peers(None, server, &server.data.inspect()?, decision).await
        {
            Ok(step) => step,
            Err(obstacle) => return self.pause(obstacle, REPORT_INTERVAL, Next::Round).await,
        };
        let why = &round.agent_problem;
        self.waiting.note(&format!(
            "warning: restarting the server without the agent's decision: {why}"
        ));
        let (prepared, mut supervised) = recorded.prepare(self.waiting).await?;
        supervised.companion = preconditions::finish(&supervised.server, step, self.waiting)?;
        Ok(Next::End(End::Start(prepared.command, Some(supervised))))
    }

    /// Reports the data, and applies the agent's decision to the resume record.
    async fn request_decision(&mut self, found: &DataDirInspection) -> Result<Decision, CliError> {
        let decision = Decision::request(self.client, found, false, self.waiting).await?;
        if decision.assessment().revokes_record() || self.agent_timeout == AgentTimeout::Never {
            ResumeRecord::revoke(self.dir);
            self.waiting.fails_fast = false;
        } else if decision.assessment() == Assessment::Pending {
            self.countdown.restart(self.waiting.elapsed());
        }
        Ok(decision)
    }

    async fn locate(&mut self) -> Result<Location, CliError> {
        let client = self.client;
        let response = self
            .waiting
            .retry(async || client.get("/v1/info", Duration::ZERO).await)
            .await?;
        let NewerInfo { config } = client.parse("/v1/info", &response)?;
        let info = (client.parse("/v1/info", &response)?, config);
        Ok(Location::new(
            info,
            self.dir,
            self.command,
            self.configuration.clone(),
            self.condition.decides(),
        )?)
    }

    /// Opens the directory and reports its data, on which the agent's verdict about the disk depends.
    async fn open(&mut self, verdict: &DiskVerdict) -> Result<Opened, CliError> {
        old_data::finish_move(self.dir, self.waiting)?;
        let server = Arc::new(self.locate().await?.open(self.command)?);
        self.agent_timeout.applies_to(&server)?;
        running_settings::keep_name(self.client, &server.data, self.waiting).await?;
        let found = server.data.inspect();
        if let Ok(found) = &found {
            self.request_decision(found).await?;
        }
        Ok(Opened {
            restorer: Restorer::new(server.clone(), verdict.can_recover),
            server,
            old_data: OldDataCheck::default(),
            is_condition_met: false,
            found,
            report: DiskReport::default(),
        })
    }

    /// Returns `None` if the agent manages the server that was opened, and whose data is in the directory.
    async fn check_agent(
        &mut self,
        opened: Option<&Opened>,
        round: &mut Round,
    ) -> Result<Option<Next>, CliError> {
        let record = ResumeRecord::read(self.dir)
            .filter(|_| self.agent_timeout != AgentTimeout::Never && !self.is_volume_missing);
        self.waiting.fails_fast = record.is_some();
        let client = self.client;
        let info: serde_json::Value = self
            .waiting
            .retry(async || client.get_json("/v1/info").await)
            .await?;
        let flag = &info["config"]["server"];
        if record.is_some_and(|it| it.info["config"]["server"] != *flag)
            && let Ok(Some(recorded)) =
                RecordedServer::open(self.dir, self.command, self.configuration)
            && is_other_kind(&recorded.server, &info)
        {
            round.facts.is_agent_unusable = true;
            round.agent_problem = format!(
                "the agent's --server {flag} does not match the data: correct it, or if it is right, delete {}",
                self.dir.join(RESUME_FILE).display()
            );
            return Ok(Some(Next::Check));
        }
        Ok(opened
            .filter(|it| it.server.info.config.server.as_deref() != flag.as_str())
            .map(|_| Next::Reopen))
    }

    async fn check_disk(
        &mut self,
        mut opened: Option<&mut Opened>,
        round: &mut Round,
    ) -> Result<Next, CliError> {
        if let Some(next) = self.check_agent(opened.as_deref(), round).await? {
            return Ok(next);
        }
        let (dirs, report) = match &mut opened {
            Some(opened) => (opened.server.dirs.clone(), mem::take(&mut opened.report)),
            None => {
                let location = self.locate().await?;
                self.installation = self.installation.take().or_else(|| location.snapshots());
                (
                    location.dirs.clone(),
                    DiskReport {
                        has_data: location.has_data(),
                        ..DiskReport::default()
                    },
                )
            }
        };
        if let Some(installation) = &self.installation {
            round.installed_version = installation.exact_version(self.command);
            round.stored_version = installation.stored_version(&dirs);
        }
        let report = round.with_versions(report);
        round.verdict = disk_report::send(self.client, &dirs, report, self.waiting).await?;
        self.is_volume_missing = round.verdict.missing_volume.is_some();
        round.facts.disk = Some(round.verdict.disk());
        if let Some(restorer) = opened.and_then(|it| it.restorer.as_mut()) {
            restorer.has_store = round.verdict.can_recover;
        }
        Ok(Next::Check)
    }

    async fn check(
        &mut self,
        check: Check,
        opened: &mut Opened,
        round: &mut Round,
    ) -> Result<Next, CliError> {
        let (client, waiting, server, facts) = (
            self.client,
            &mut *self.waiting,
            &*opened.server,
            &mut round.facts,
        );
        match (check, opened.found.as_ref().ok(), &round.decision) {
            (Check::Data, previous, _) => {
                let was_readable = previous.is_some();
                if old_data::finish_move(self.dir, waiting)? {
                    return Ok(Next::Reopen);
                }
                running_settings::keep_name(client, &server.data, waiting).await?;
                opened.found = server.data.inspect();
                if opened.found.is_ok() != was_readable {
                    return Ok(Next::Reopen);
                }
                tls::ensure_certificate(server);
                opened.report.committed_index = server.committed_index();
                facts.data = Some(symptoms::classify(&opened.found));
            }
            (Check::Tasks, found, _) => {
                let mut result = match opened
                    .restorer
                    .as_mut()
                    .filter(|_| round.verdict.has_recovery_tasks())
                {
                    Some(restorer) => Box::pin(restorer.advance(client, waiting)).await?,
                    None => None,
                };
                if let (None, Some((task, found))) =
                    (&result, round.verdict.clone.as_ref().zip(found))
                {
                    result = copied_data::advance(client, task, server, found, waiting).await?;
                }
                if result == Some(Ok(())) {
                    return Ok(Next::Reopen);
                }
                facts.tasks = result.or(Some(Ok(())));
            }
            (Check::Permission, Some(found), _) => {
                let decision = round.decision.insert(self.request_decision(found).await?);
                facts.is_agent_unusable =
                    self.waiting.fails_fast && decision.assessment() == Assessment::Unknown;
                round.agent_problem = decision.response.why();
                let is_replaced = round.verdict.is_replaced && found.has_state;
                facts.permission = Some(permission(decision, opened.is_condition_met, is_replaced));
                if !found.has_state || facts.permission != Some(Permission::DataIsOld) {
                    opened.old_data = OldDataCheck::default();
                }
            }
            (Check::OldData, found, _) => {
                facts.old_data = Some(opened.old_data.ask(client, server, found, waiting).await)
            }
            (Check::Sync, _, Some(decision)) => {
                facts.sync = Some(preconditions::sync(client, server, decision, waiting).await?)
            }
            (Check::Founders, _, Some(decision)) => {
                facts.founders = Some(preconditions::founders(client, server, decision).await)
            }
            (Check::PackageData, Some(found), Some(decision)) => {
                let result = preconditions::package_data(server, found, decision, waiting);
                // An earlier agent shows only this field.
                opened.report.start_refusal = result.clone().err().map(|it| it.detail);
                facts.package_data = Some(result);
            }
            (Check::Peers, Some(found), Some(decision)) => {
                match preconditions::peers(Some(client), server, found, decision).await {
                    Ok(step) => {
                        round.start_step = step;
                        facts.peers = Some(Ok(()));
                    }
                    Err(obstacle) => facts.peers = Some(Err(obstacle)),
                }
            }
            _ => unreachable!("the table asks for {check:?} only after the checks that it needs"),
        }
        Ok(Next::Check)
    }

    async fn wait(
        &mut self,
        mut obstacle: Obstacle,
        opened: &mut Opened,
        round: &Round,
    ) -> Result<Next, CliError> {
        let is_unreadable = matches!(round.facts.data, Some(Data::Unreadable(_)));
        if is_unreadable {
            opened.report.stage = LaunchStage::Unreadable;
            match opened.server.check_movable() {
                Ok(()) => opened.report.can_move_data = true,
                Err(why) => {
                    obstacle.detail =
                        format!("{}; it cannot be rebuilt, because {why}", obstacle.detail)
                }
            }
        }
        // The agent knows its own refusal better.
        if round.verdict.disk().refusal.as_ref() != Some(&obstacle) {
            opened.report.obstacle = Some(obstacle.clone());
        }
        if round.facts.permission == Some(Permission::DataIsOld) {
            return self.await_decision(opened, round).await;
        }
        self.pause(
            obstacle,
            if is_unreadable {
                REPORT_INTERVAL
            } else {
                RECHECK_INTERVAL
            },
            Next::Round,
        )
        .await
    }

    async fn pause(
        &mut self,
        obstacle: Obstacle,
        time: Duration,
        next: Next,
    ) -> Result<Next, CliError> {
        self.waiting.set_reason(obstacle.detail);
        if self.waiting.is_expired() {
            return Ok(Next::End(End::Exit(self.waiting.report_timeout()?)));
        }
        self.waiting.report_during(tokio::time::sleep(time)).await;
        Ok(next)
    }

    /// Waits for the condition of `--for` and then for the decision, until the next report is due.
    async fn await_decision(
        &mut self,
        opened: &mut Opened,
        round: &Round,
    ) -> Result<Next, CliError> {
        let Ok(found) = &opened.found else {
            return Ok(Next::Round);
        };
        let requester = DecisionRequester::Launcher(Some(found.server_id.clone()));
        let interval = match &opened.restorer {
            Some(restorer) if round.verdict.can_recover => restorer.report_interval(),
            _ => REPORT_INTERVAL,
        };
        for condition in self.condition.then_bootstrap() {
            let limit = self.waiting.remaining().unwrap_or(interval).min(interval);
            let waited = condition
                .wait(self.client, &requester, Some(limit), self.waiting)
                .await?;
            if let Some(outcome) = outcome_if_unmet(&waited, self.waiting)? {
                return Ok(Next::End(End::Exit(outcome)));
            }
            opened.is_condition_met = matches!(waited, ConditionWaitResult::Met(_));
            if !opened.is_condition_met {
                break;
            }
        }
        Ok(Next::Round)
    }

    /// Prepares the command, and tells the agent that the server is starting, which it may no longer allow.
    async fn start(&mut self, opened: &mut Opened, round: &mut Round) -> Result<Next, CliError> {
        let (Ok(found), Some(decision)) = (&opened.found, &round.decision) else {
            return Ok(Next::Round);
        };
        let (client, waiting, server, verdict) = (
            self.client,
            &mut *self.waiting,
            &opened.server,
            &round.verdict,
        );
        // The request may be newer than this round's check of the tasks.
        if let Some(restorer) = opened
            .restorer
            .as_mut()
            .filter(|_| verdict.has_recovery_tasks())
            && decision.response.recover
            && Box::pin(restorer.advance(client, waiting)).await?.is_some()
        {
            return Ok(Next::Reopen);
        }
        let args = (&server.configuration, &*server.command);
        let node: Node = waiting
            .retry(async || client.get_json("/v1/self").await)
            .await?;
        let tls = ServerTls::prepare(server, &node.endpoints, decision)
            .await?
            .map(Box::new);
        let variables = tls.as_ref().map_or(&[][..], |it| &it.template_variables);
        let mut prepared = decision
            .prepare(
                client,
                args,
                variables,
                found.has_state.then_some(&server.data),
                waiting,
            )
            .await?;
        let report = DiskReport {
            stage: if found.has_state {
                LaunchStage::StartingOnData
            } else {
                LaunchStage::StartingEmpty
            },
            can_move_data: verdict.has_start_failed
                && verdict.allows_rebuild
                && server.check_movable().is_ok(),
            committed_index: opened.report.committed_index,
            obstacle: symptoms::observe(server, &prepared),
            old_copies: Some(space::old_copies(&server.dirs)),
            ..round.with_versions(DiskReport::default())
        };
        if !disk_report::send(client, &server.dirs, report, waiting)
            .await?
            .disk()
            .allows_start()
        {
            return Ok(Next::Reopen);
        }
        let starting = server.data.record_start()?;
        let last = Decision::request(client, &starting, true, waiting).await?;
        if !last.allows_start() {
            return Ok(Next::Reopen);
        }
        if !last.is_like(decision) {
            // The agent has already recorded the start, so start with the latest decision.
            prepared = last
                .prepare(
                    client,
                    args,
                    variables,
                    starting.has_state.then_some(&server.data),
                    waiting,
                )
                .await?;
        }
        let companion = preconditions::finish(server, round.start_step.take(), waiting)?;
        if let Some(restorer) = opened.restorer.as_ref().filter(|_| last.response.recover) {
            restorer.prepare_in_place(waiting)?;
        }
        match &opened.restorer {
            Some(restorer) if verdict.can_recover => restorer.finish()?,
            Some(restorer) if found.has_state => restorer.discard_unused(),
            _ => {}
        }
        // The agent has accepted this data, and watches it from here on.
        std::fs::remove_file(server.dirs.dir.join(EJECTED_FILE)).ok();
        std::fs::remove_file(server.dirs.dir.join(SUCCESSORS_FILE)).ok();
        let has_store = verdict.has_recovery_tasks().then_some(verdict.can_recover);
        let mut restorer = has_store
            .and_then(|it| Restorer::new(server.clone(), it))
            .map(Box::new);
        restorer
            .iter_mut()
            .for_each(|it| it.is_in_place = last.response.recover);
        let recorder = self
            .agent_timeout
            .applies_to(server)?
            .then(|| Recorder::new(server.clone(), &last, has_store, true));
        let supervised = Supervised {
            server: server.clone(),
            restorer,
            tls,
            recorder,
            companion,
        };
        let supervised = (supervised.has_work() || verdict.can_defragment).then_some(supervised);
        Ok(Next::End(End::Start(prepared.command, supervised)))
    }
}

/// Combines the decision with the condition of `--for`, and with whether a recovery has replaced the data's cluster.
fn permission(decision: &Decision, is_condition_met: bool, is_replaced: bool) -> Permission {
    if decision.allows_start() && !is_condition_met {
        Permission::Withheld
    } else if decision.permission() == Permission::Withheld && is_replaced {
        Permission::DataIsOld
    } else {
        decision.permission()
    }
}

/// Prints the reason and returns the outcome if the decision is `conflict` or `--timeout` has expired.
pub(super) fn outcome_if_unmet(
    waited: &ConditionWaitResult,
    waiting: &mut WaitProgress<'_, '_>,
) -> Result<Option<Outcome>, CliError> {
    match waited {
        ConditionWaitResult::Conflict(why) => {
            writeln!(waiting.output.err, "conflict: {why}")?;
            Ok(Some(Outcome::Failed))
        }
        ConditionWaitResult::TimedOut if waiting.is_expired() => {
            Ok(Some(waiting.report_timeout()?))
        }
        ConditionWaitResult::Met(_) | ConditionWaitResult::TimedOut => Ok(None),
    }
}
