//! The loop of `exec`: makes the checks that [`launch::decide`] asks for, reports to the agent, and obeys.

use std::{ffi::OsString, mem, path::Path, process::Command, sync::Arc, time::Duration};

use chronik_core::{seats::DataIdentity, server_version::MinorVersion};
use chronik_node::api::{
    server_disk::{DiskReport, DiskVerdict},
    server_launch::LaunchReport,
};
use chronik_rules::launch::{
    self, Check, Data, Facts, Instruction, LaunchStage, Obstacle, ObstacleKind, Permission,
    without_agent::{Assessment, Findings},
};
use chronik_servers::{
    capabilities::{StartStep, StartVeto},
    launch::{
        data_dir::{DataDirInspection, EJECTED_FILE, RESUME_FILE, SUCCESSORS_FILE},
        error::ExecError,
        seat_file,
    },
    snapshots::Snapshots,
};

use super::{
    copied_data,
    decision::{Decision, Node, Prepared, SeatData},
    disk_report, launch_report,
    local_server::{LocalServer, Location},
    old_data::{self, OldDataCheck},
    preconditions,
    recorder::{Recorder, is_other_kind},
    recovery::{Restorer, TaskOutcome},
    resume_record::ResumeRecord,
    running_settings, seat,
    seat_watch::SeatWatch,
    server_config::ServerConfigArgs,
    space,
    supervisor::Supervised,
    symptoms,
    tls::{self, ServerTls},
    without_agent::{AgentTimeout, Countdown, RecordedServer},
};
use crate::cli::{
    client::Client,
    error::CliError,
    output::{Outcome, wait_progress::WaitProgress},
    wait_condition::{Condition, ConditionWaitResult, DecisionRequester},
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
    /// True if the command's templates use this host's seat, for which it must then wait.
    pub(super) uses_seat: bool,
    pub(super) agent_timeout: AgentTimeout,
    pub(super) countdown: Countdown,
    /// True if the agent last said that a volume is missing. A resume record in the directory is then ignored, because
    /// it belongs to other data, which the volume hides when it is mounted.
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
    /// True if the last wait found the condition of `--for` met, and a decision made.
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
    /// The response of `/v1/peers`, if the command uses it.
    seat: Option<serde_json::Value>,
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

/// How the loop continues after a step.
enum Next {
    /// Continue this round, with the facts found so far.
    Check,
    /// Begin a new round, without any facts.
    Round,
    /// The directory must be opened again.
    Reopen,
    End(End),
}

impl<'a> Launcher<'a, '_, '_> {
    /// Repeats [`Self::step`] until the server may start or `exec` must exit.
    pub(super) async fn run(mut self) -> Result<End, CliError> {
        let mut opened: Option<Opened> = None;
        let mut round = Round::default();
        loop {
            match Box::pin(self.step(&mut opened, &mut round)).await {
                Ok(Next::Check) => {}
                Ok(Next::Round) => round = Round::default(),
                Ok(Next::Reopen) => {
                    opened = None;
                    round = Round::default();
                }
                Ok(Next::End(end)) => return Ok(end),
                // `fails_fast` is set while there is a resume record to fall back on. A failed request is then no error:
                // the round continues without the agent.
                Err(CliError::Client(error))
                    if self.waiting.fails_fast && !self.waiting.is_expired() =>
                {
                    round.facts.is_agent_unusable = true;
                    round.agent_problem = error.to_string();
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Carries out the instruction that follows from this round's facts.
    async fn step(
        &mut self,
        opened: &mut Option<Opened>,
        round: &mut Round,
    ) -> Result<Next, CliError> {
        match (launch::decide(&round.facts), opened) {
            (Instruction::Check(Check::Disk), opened) => {
                self.check_disk(opened.as_mut(), round).await
            }
            (Instruction::Check(Check::Record), _) => Box::pin(self.check_record(round)).await,
            (Instruction::StartFromRecord, _) => Box::pin(self.start_from_record(round)).await,
            (Instruction::Wait(obstacle), opened) => {
                Box::pin(self.handle_obstacle(obstacle, opened, round)).await
            }

            // Every other instruction needs the directory open.
            (_, unopened @ None) => self.open_and_await_decision(unopened, round).await,
            (Instruction::Check(check), Some(opened)) => {
                Box::pin(self.check(check, opened, round)).await
            }
            (Instruction::AwaitDecision, Some(opened)) => self.await_decision(opened, round).await,
            // The data could not be inspected, and `exec` exits with that error.
            (Instruction::Fail, opened) => fail_with_inspection_error(opened.take()),
            (Instruction::MoveAside(evidence), Some(opened)) => {
                Ok(self.move_aside(&evidence, opened, round))
            }
            (Instruction::Start, Some(opened)) => Box::pin(self.start(opened, round)).await,
        }
    }

    /// Waits while `obstacle` holds the server back. Fails if the data is still unreadable when the wait times out.
    async fn handle_obstacle(
        &mut self,
        obstacle: Obstacle,
        directory: &mut Option<Opened>,
        round: &Round,
    ) -> Result<Next, CliError> {
        // The agent gives no decision, and `obstacle` says why the server cannot start from its resume record either.
        if round.facts.is_agent_unusable {
            return self.wait_for_agent(obstacle, round).await;
        }

        // Only a missing volume is an obstacle before the data is inspected. Nothing may touch its directory.
        if round.facts.data.is_none() {
            return self.pause(obstacle, RECHECK_INTERVAL, Next::Reopen).await;
        }

        // Data is inspected only in an open directory, so this is merely a safeguard.
        let Some(opened) = directory else {
            return self.open_and_await_decision(directory, round).await;
        };
        if opened.found.is_err() && self.waiting.is_expired() {
            return fail_with_inspection_error(directory.take());
        }
        self.wait(obstacle, opened, round).await
    }

    /// Opens the directory, stores it in `directory`, and waits for the agent's decision about its data.
    async fn open_and_await_decision(
        &mut self,
        directory: &mut Option<Opened>,
        round: &Round,
    ) -> Result<Next, CliError> {
        let opened = directory.insert(self.open(&round.verdict).await?);
        self.await_decision(opened, round).await
    }

    /// Pauses while the agent gives no decision, and `obstacle` prevents a start without one.
    async fn wait_for_agent(
        &mut self,
        obstacle: Obstacle,
        round: &Round,
    ) -> Result<Next, CliError> {
        let is_checking = self.countdown.is_check_due(self.waiting.elapsed());
        let time = if is_checking || round.decision.is_some() {
            RECHECK_INTERVAL
        } else {
            RETRY_INTERVAL
        };

        let detail = format!("{}; {}", round.agent_problem, obstacle.detail);
        self.pause(Obstacle { detail, ..obstacle }, time, Next::Round)
            .await
    }

    /// Moves the old data aside. A failure becomes this round's reason why the data stays.
    fn move_aside(&mut self, evidence: &str, opened: &mut Opened, round: &mut Round) -> Next {
        match opened
            .old_data
            .move_aside(&opened.server, evidence, self.waiting)
        {
            Ok(()) => Next::Reopen,
            Err(obstacle) => {
                round.facts.old_data = Some(Err(obstacle));
                Next::Check
            }
        }
    }

    /// Finds out whether the resume record lets the server start without its agent.
    ///
    /// The findings are stored in `round`. Nothing is checked before the second half of `--agent-timeout`.
    async fn check_record(&mut self, round: &mut Round) -> Result<Next, CliError> {
        // The default findings make the server wait.
        let findings = round.facts.record.insert(Findings::default());
        if !self.countdown.is_check_due(self.waiting.elapsed()) {
            return Ok(Next::Check);
        }

        // An interrupted move of old data is completed first, so that a part of the data is not taken for all of it.
        old_data::finish_move(self.dir, self.waiting)?;
        round.recorded = RecordedServer::open(self.dir, self.command, self.configuration)?;
        // The record is gone or unusable, or the directory does not hold the very data that it describes.
        let Some(recorded) = &round.recorded else {
            findings.is_other_data = true;
            return Ok(Next::Check);
        };
        // This server may not restart without its agent, so its record is deleted, and it waits.
        if !self.agent_timeout.applies_to(&recorded.server)? {
            ResumeRecord::revoke(self.dir);
            return Ok(Next::Check);
        }

        let examined = self
            .waiting
            .report_during(Box::pin(recorded.examine()))
            .await;
        // `complete` adds whether the timeout is over. It postpones that while no majority of the hosts responds.
        *findings = self.countdown.complete(examined, self.waiting.elapsed());

        let removal = &mut self.countdown.removal;
        let is_removal_confirmed = removal.observe(examined, self.waiting.elapsed());
        if is_removal_confirmed {
            ResumeRecord::revoke(self.dir);
        }

        // `examine` deletes the record too, if the other voters show a newer cluster.
        let is_revoked = ResumeRecord::read(self.dir).is_none();
        if is_revoked && let Some(obstacle) = findings.obstacle() {
            self.waiting.note(&format!(
                "warning: {}; from now on, it needs its agent",
                obstacle.detail
            ));
        }
        Ok(Next::Check)
    }

    /// Prepares the server's start from its resume record, without the agent's decision. If the other servers are not
    /// ready for it, pauses and begins a new round instead.
    async fn start_from_record(&mut self, round: &mut Round) -> Result<Next, CliError> {
        let Some(recorded) = round.recorded.take() else {
            return Ok(Next::Round);
        };

        let found = recorded.server.data.inspect()?;
        let checked =
            preconditions::peers(None, &recorded.server, &found, &recorded.decision).await;
        let step = match checked {
            Ok(step) => step,
            Err(veto) => {
                let obstacle = match veto {
                    StartVeto::Wait(obstacle) => obstacle,
                    // Only an agent can have the server replaced.
                    StartVeto::Stranded(evidence) => ObstacleKind::Delayed.because(evidence),
                };
                return self.pause(obstacle, REPORT_INTERVAL, Next::Round).await;
            }
        };

        let why = &round.agent_problem;
        self.waiting.note(&format!(
            "warning: restarting the server without the agent's decision: {why}"
        ));
        let (mut prepared, mut supervised) = recorded.prepare(self.waiting).await?;
        // This runs the driver's last step before the start, if any, and returns the work that runs beside the server.
        supervised.companion =
            preconditions::finish(&supervised.server, step, &mut prepared.command)?;
        Ok(Next::End(End::Start(prepared.command, Some(supervised))))
    }

    /// Reports the data, and applies the agent's decision to the resume record.
    async fn request_decision(&mut self, found: &DataDirInspection) -> Result<Decision, CliError> {
        let begun = false;
        let identity = if self.uses_seat && found.has_state {
            seat_file::read(self.dir)?
        } else {
            None
        };
        let seat = self.seat_data(identity);
        let decision = Decision::request(self.client, found, seat, begun, self.waiting).await?;
        // Without a record to fall back on, failed requests are retried again. `Pending` means that the agent will
        // decide shortly, so it gets the whole `--agent-timeout` anew.
        if decision.assessment().revokes_record() || self.agent_timeout == AgentTimeout::Never {
            ResumeRecord::revoke(self.dir);
            self.waiting.fails_fast = false;
        } else if decision.assessment() == Assessment::Pending {
            self.countdown.restart(self.waiting.elapsed());
        }
        Ok(decision)
    }

    fn seat_data(&self, identity: Option<DataIdentity>) -> Option<SeatData<'a>> {
        let dir = self.dir;
        self.uses_seat.then_some(SeatData { dir, identity })
    }

    /// Asks the agent for its settings, and derives the server's driver and directories without writing there.
    async fn locate(&mut self) -> Result<Location, CliError> {
        let client = self.client;
        let info = self
            .waiting
            .retry(async || client.get_json("/v1/info").await)
            .await?;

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
        // Fail early if this server does not allow the given `--agent-timeout`.
        self.agent_timeout.applies_to(&server)?;
        // An adopted server whose id is its name keeps the name under which it ran. This stores that name as its id.
        running_settings::keep_name(self.client, &server.data, self.waiting).await?;

        let found = server.data.inspect();
        // The request reports the data, and deletes the resume record if the agent objects. The decision is asked for
        // again later. An inspection error is kept in `found`, because a rebuild may replace unreadable data.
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

    /// Checks the agent's `--server`, and returns `None` if the round may go on. If it names another kind of server
    /// than the resume record, the agent counts as unusable in this round. If it or `--auto-replace` has changed since the directory was
    /// opened, the directory must be opened again.
    ///
    /// This also makes requests fail at the first error if there is a resume record to fall back on.
    async fn check_agent(
        &mut self,
        opened: Option<&Opened>,
        round: &mut Round,
    ) -> Result<Option<Next>, CliError> {
        let mut record = ResumeRecord::read(self.dir);
        if self.agent_timeout == AgentTimeout::Never || self.is_volume_missing {
            record = None;
        }
        self.waiting.fails_fast = record.is_some();

        let client = self.client;
        let info: serde_json::Value = self
            .waiting
            .retry(async || client.get_json("/v1/info").await)
            .await?;
        let flag = &info["config"]["server"];

        let differs_from_record =
            record.is_some_and(|record| record.info["config"]["server"] != *flag);
        if differs_from_record
            && let Ok(Some(recorded)) =
                RecordedServer::open(self.dir, self.command, self.configuration)
            && is_other_kind(&recorded.server, &info)
        {
            round.facts.is_agent_unusable = true;
            round.agent_problem = format!(
                "the agent's --server {flag} does not match the data: correct it, or if it is \
                 right, delete {}",
                self.dir.join(RESUME_FILE).display()
            );
            return Ok(Some(Next::Check));
        }

        let Some(Opened { server, .. }) = opened else {
            return Ok(None);
        };
        let has_auto_replace = info["config"]["auto_replace"] == true;
        let has_changed = server.info.config.server.as_deref() != flag.as_str()
            || server.info.config.auto_replace != has_auto_replace;
        if has_changed {
            return Ok(Some(Next::Reopen));
        }
        Ok(None)
    }

    /// Describes the disk to the agent, and stores its verdict in `round`.
    async fn check_disk(
        &mut self,
        mut opened: Option<&mut Opened>,
        round: &mut Round,
    ) -> Result<Next, CliError> {
        // `check_agent` ends this check early if the agent's `--server` contradicts the record, or has changed.
        if let Some(next) = self.check_agent(opened.as_deref(), round).await? {
            return Ok(next);
        }

        // An open directory has a report that the last round has prepared. Otherwise, the directories are only located,
        // without writing there, because their volumes may be missing.
        let (dirs, report) = match &mut opened {
            Some(opened) => (opened.server.dirs.clone(), mem::take(&mut opened.report)),
            None => {
                let location = self.locate().await?;
                if self.installation.is_none() {
                    self.installation = location.snapshots();
                }
                let report = DiskReport {
                    has_data: location.has_data(),
                    ..DiskReport::default()
                };
                (location.dirs.clone(), report)
            }
        };
        // The agent is told the version of the installed server, and the cluster version in its data.
        if let Some(installation) = &self.installation {
            round.installed_version = installation.exact_version(self.command);
            round.stored_version = installation.stored_version(&dirs);
        }

        let report = round.with_versions(report);
        round.verdict = disk_report::send(self.client, &dirs, report, self.waiting).await?;

        self.is_volume_missing = round.verdict.missing_volume.is_some();
        round.facts.disk = Some(round.verdict.disk());
        if let Some(opened) = opened
            && let Some(restorer) = &mut opened.restorer
        {
            // `can_recover` means that the agent has a backup store from which this server can be restored.
            restorer.has_store = round.verdict.can_recover;
        }
        Ok(Next::Check)
    }

    /// Makes a check that needs the directory open, and stores its result in the round's facts.
    async fn check(
        &mut self,
        check: Check,
        opened: &mut Opened,
        round: &mut Round,
    ) -> Result<Next, CliError> {
        let client = self.client;
        let server = &*opened.server;
        let facts = &mut round.facts;

        match (check, opened.found.as_ref().ok(), &round.decision) {
            (Check::Data, _, _) => return self.check_data(opened, facts).await,
            (Check::Tasks, _, _) => return self.check_tasks(opened, round).await,
            (Check::Permission, Some(found), _) => {
                let decision = self.request_decision(found).await?;
                // An agent that cannot judge the data is treated as missing, if there is a resume record to fall back
                // on.
                facts.is_agent_unusable =
                    self.waiting.fails_fast && decision.assessment() == Assessment::Unknown;
                round.agent_problem = decision.response.why();

                // If a recovery has replaced the data's cluster, a withheld start counts as old data. A start is also
                // withheld until the condition of `--for` is met.
                let is_replaced = round.verdict.is_replaced && found.has_state;
                facts.permission =
                    Some(permission(&decision, opened.is_condition_met, is_replaced));
                round.decision = Some(decision);

                let has_old_data =
                    found.has_state && facts.permission == Some(Permission::DataIsOld);
                // The checks for moving old data aside start afresh if the data is found to be old again.
                if !has_old_data {
                    opened.old_data = OldDataCheck::default();
                }
                if self.uses_seat && !has_old_data {
                    return self.check_seat(round).await;
                }
            }
            // This asks the agent whether the cluster can do without the data, so that it may be moved aside.
            (Check::OldData, found, _) => {
                facts.old_data = Some(
                    opened
                        .old_data
                        .ask(client, server, found, self.waiting)
                        .await,
                );
            }
            // This holds the start back for a few seconds if the agent has just started and may have stale knowledge.
            (Check::Sync, _, Some(decision)) => {
                facts.sync =
                    Some(preconditions::sync(client, server, decision, self.waiting).await?);
            }
            // This has the founders agree again if they were chosen without the endpoint that the server needs.
            (Check::Founders, _, Some(decision)) => {
                facts.founders = Some(preconditions::founders(client, server, decision).await);
            }
            // This refuses to create an empty cluster beside the data of a server that a distribution's package
            // started.
            (Check::PackageData, Some(found), Some(decision)) => {
                let result = preconditions::package_data(server, found, decision, self.waiting);
                opened.report.start_refusal = result.clone().err().map(|obstacle| obstacle.detail);
                facts.package_data = Some(result);
            }
            // This asks whether the other servers are ready for this one, and keeps any step to run just before the
            // start.
            (Check::Peers, Some(found), Some(decision)) => {
                match preconditions::peers(Some(client), server, found, decision).await {
                    Ok(step) => {
                        round.start_step = step;
                        facts.peers = Some(Ok(()));
                    }
                    Err(StartVeto::Wait(obstacle)) => facts.peers = Some(Err(obstacle)),
                    Err(StartVeto::Stranded(evidence)) => {
                        facts.is_stranded = true;
                        facts.old_data = Some(preconditions::stranded_data(client, evidence).await);
                    }
                }
            }
            _ => unreachable!("the table asks for {check:?} only after the checks that it needs"),
        }
        Ok(Next::Check)
    }

    /// Adds this host's seat to the round's decision, or pauses and begins a new round.
    ///
    /// It asks even while the decision is to wait, because the choice of a creator ends one such wait.
    async fn check_seat(&mut self, round: &mut Round) -> Result<Next, CliError> {
        let answer = match seat::request(self.client).await? {
            Ok(answer) => answer,
            Err(reason) => {
                let obstacle = ObstacleKind::Delayed.because(reason);
                return self.pause(obstacle, RECHECK_INTERVAL, Next::Round).await;
            }
        };

        if let Some(decision) = &mut round.decision {
            seat::add_variables(&answer, &mut decision.values);
        }
        round.seat = Some(answer);
        Ok(Next::Check)
    }

    /// Inspects the data again. Data that has moved, or become readable or unreadable, is reopened.
    async fn check_data(
        &mut self,
        opened: &mut Opened,
        facts: &mut Facts,
    ) -> Result<Next, CliError> {
        let has_moved = old_data::finish_move(self.dir, self.waiting)?;
        if has_moved {
            return Ok(Next::Reopen);
        }

        let server = &*opened.server;
        // An adopted server whose id is its name keeps the name under which it ran, once its agent announces that.
        running_settings::keep_name(self.client, &server.data, self.waiting).await?;

        let was_readable = opened.found.is_ok();
        opened.found = server.data.inspect();
        if opened.found.is_ok() != was_readable {
            return Ok(Next::Reopen);
        }

        // With automatic TLS, the later checks need a certificate to connect to other servers. This issues one if
        // needed.
        tls::ensure_certificate(server);
        opened.report.committed_index = server.committed_index();
        facts.data = Some(symptoms::classify(&opened.found));
        Ok(Next::Check)
    }

    /// Carries out the next task of a recovery, or else of a `clone` command.
    async fn check_tasks(
        &mut self,
        opened: &mut Opened,
        round: &mut Round,
    ) -> Result<Next, CliError> {
        let mut outcome = TaskOutcome::Unchanged;
        if round.verdict.has_recovery_tasks()
            && let Some(restorer) = &mut opened.restorer
        {
            outcome = Box::pin(restorer.advance(self.client, self.waiting)).await?;
        }
        if matches!(outcome, TaskOutcome::Unchanged)
            && let Some(task) = &round.verdict.clone
            && let Ok(found) = &opened.found
        {
            outcome = copied_data::advance(self.client, task, &opened.server, found, self.waiting)
                .await?;
        }

        match outcome {
            TaskOutcome::Changed => return Ok(Next::Reopen),
            TaskOutcome::Blocked(obstacle) => round.facts.tasks = Some(Err(obstacle)),
            TaskOutcome::Unchanged => round.facts.tasks = Some(Ok(())),
        }
        Ok(Next::Check)
    }

    /// Notes `obstacle` for the next report to the agent, and waits for the next round.
    async fn wait(
        &mut self,
        mut obstacle: Obstacle,
        opened: &mut Opened,
        round: &Round,
    ) -> Result<Next, CliError> {
        let is_unreadable = matches!(round.facts.data, Some(Data::Unreadable(_)));
        // Unreadable data can be rebuilt from the other members only if it can be moved aside, so the agent is told
        // that.
        if is_unreadable {
            opened.report.stage = LaunchStage::Unreadable;
            match opened.server.check_movable() {
                Ok(()) => opened.report.can_move_data = true,
                Err(why) => obstacle.detail += &format!("; it cannot be rebuilt, because {why}"),
            }
        }

        // An obstacle that is the agent's own refusal is not reported back to it.
        if round.verdict.disk().refusal.as_ref() != Some(&obstacle) {
            opened.report.obstacle = Some(obstacle.clone());
        }

        // With old data, the wait is a request for the decision instead of a pause, so that a new decision ends it.
        if round.facts.permission == Some(Permission::DataIsOld) {
            return self.await_decision(opened, round).await;
        }
        let time = if is_unreadable {
            REPORT_INTERVAL
        } else {
            RECHECK_INTERVAL
        };
        self.pause(obstacle, time, Next::Round).await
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

    /// Waits for the condition of `--for` and then for the decision, until the next report is due. Ends `exec` on a
    /// `conflict` or once `--timeout` has expired. Otherwise, notes whether both were met, and begins a new round.
    async fn await_decision(
        &mut self,
        opened: &mut Opened,
        round: &Round,
    ) -> Result<Next, CliError> {
        // Unreadable data has no server id for which to ask.
        let Ok(found) = &opened.found else {
            return Ok(Next::Round);
        };
        let requester = DecisionRequester::Launcher(Some(found.server_id.clone()));
        // With a backup store, reports are more frequent around a recovery, each step of which waits for one.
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
    ///
    /// If a recovery task intervenes, or the agent's last verdict or decision forbids the start, the directory is
    /// opened again.
    async fn start(&mut self, opened: &mut Opened, round: &mut Round) -> Result<Next, CliError> {
        let Ok(found) = &opened.found else {
            return Ok(Next::Round);
        };
        let Some(decision) = &round.decision else {
            return Ok(Next::Round);
        };
        let client = self.client;
        let server = &opened.server;
        let verdict = &round.verdict;

        // The checks read the secret file as it is now, so the server must not start with an earlier content.
        if server.has_outdated_secret() {
            return Ok(Next::Reopen);
        }

        // The request for a recovery may have arrived after this round's check of the tasks, so check them again.
        if decision.response.recover
            && verdict.has_recovery_tasks()
            && let Some(restorer) = &mut opened.restorer
        {
            let outcome = Box::pin(restorer.advance(client, self.waiting)).await?;
            if matches!(outcome, TaskOutcome::Changed | TaskOutcome::Blocked(_)) {
                return Ok(Next::Reopen);
            }
        }

        let node: Node = self
            .waiting
            .retry(async || client.get_json("/v1/self").await)
            .await?;
        let tls = ServerTls::prepare(server, &node.endpoints, decision)
            .await?
            .map(Box::new);
        let mut prepared = self
            .prepare_command(server, found, decision, tls.as_deref())
            .await?;

        let report = starting_report(opened, round, found.has_state, &prepared);
        let last_verdict = disk_report::send(client, &server.dirs, report, self.waiting).await?;
        if !last_verdict.disk().allows_start() {
            return Ok(Next::Reopen);
        }

        let identity = round.seat.as_ref().and_then(seat::identity);
        if let Some(identity) = identity {
            seat_file::write(self.dir, identity)?;
        }

        // This inspects the data one last time, and increments any start counter in the directory.
        let starting = server.data.record_start()?;
        let begun = true;
        let seat = self.seat_data(identity);
        let mut last_decision =
            Decision::request(client, &starting, seat, begun, self.waiting).await?;
        if !last_decision.allows_start() {
            return Ok(Next::Reopen);
        }
        if let Some(answer) = &round.seat {
            seat::add_variables(answer, &mut last_decision.values);
        }
        if !last_decision.is_like(decision) {
            // The agent has already recorded the start, so start with the latest decision.
            prepared = self
                .prepare_command(server, &starting, &last_decision, tls.as_deref())
                .await?;
        }

        let companion =
            preconditions::finish(server, round.start_step.take(), &mut prepared.command)?;
        if let Some(restorer) = &opened.restorer {
            // With `recover`, the server makes itself the only voter as it starts. Its whole log is first marked as
            // committed, so that none of it is dropped. With or without `recover`, the journal and the copies of a
            // recovery are removed: always with a backup store, and without one only if the server has data and no
            // backup has begun to replace it.
            if last_decision.response.recover {
                restorer.prepare_in_place(self.waiting)?;
            }
            if verdict.can_recover {
                restorer.finish()?;
            } else if found.has_state {
                restorer.discard_unused();
            }
        }

        // The agent has accepted this data, and watches it from here on. That ends the need for the marker of a run
        // without an agent, and for the list of voters that were seen in a newer cluster.
        std::fs::remove_file(server.dirs.dir.join(EJECTED_FILE)).ok();
        std::fs::remove_file(server.dirs.dir.join(SUCCESSORS_FILE)).ok();

        let mut supervised = Supervised {
            tls,
            companion,
            ..self.supervision(server, verdict, &last_decision)?
        };
        if let Some(answer) = round.seat.take() {
            let watch = SeatWatch::new(
                server,
                last_decision.values,
                prepared.node,
                answer,
                starting.has_state,
            );
            supervised.seats = Some(Box::new(watch));
            supervised.launch.get_or_insert_with(|| LaunchReport {
                id: rand::random(),
                ..LaunchReport::default()
            });
        }
        // The server runs as a child only if something runs beside it, or if it may be stopped for a defragmentation.
        // Otherwise, it replaces this process.
        let must_supervise = supervised.has_work() || verdict.can_defragment;
        Ok(Next::End(End::Start(
            prepared.command,
            must_supervise.then_some(supervised),
        )))
    }

    /// Renders the server's command from `decision`, and writes its configuration files.
    async fn prepare_command(
        &mut self,
        server: &LocalServer,
        found: &DataDirInspection,
        decision: &Decision,
        tls: Option<&ServerTls>,
    ) -> Result<Prepared, CliError> {
        let variables = match tls {
            Some(tls) => tls.template_variables.as_slice(),
            None => &[],
        };
        let data = found.has_state.then_some(&server.data);
        decision
            .prepare(
                self.client,
                &server.configuration,
                &server.command,
                variables,
                data,
                self.waiting,
            )
            .await
    }

    /// Sets up what must run beside the server, if anything: the restorer, which does this host's part in a recovery,
    /// and the recorder, which keeps the resume record of a server that may restart without its agent.
    fn supervision(
        &self,
        server: &Arc<LocalServer>,
        verdict: &DiskVerdict,
        decision: &Decision,
    ) -> Result<Supervised, ExecError> {
        let mut supervised = Supervised {
            server: server.clone(),
            restorer: None,
            tls: None,
            recorder: None,
            companion: None,
            launch: None,
            seats: None,
        };
        if self.condition.decides() {
            supervised.launch = launch_report::of(server, decision);
        }

        // This is `None` if the agent directs no recoveries at all.
        let has_store = verdict.has_recovery_tasks().then_some(verdict.can_recover);
        if let Some(has_store) = has_store
            && let Some(mut restorer) = Restorer::new(server.clone(), has_store)
        {
            restorer.is_in_place = decision.response.recover;
            supervised.restorer = Some(Box::new(restorer));
        }

        if self.agent_timeout.applies_to(server)? {
            let is_confirmed = true;
            supervised.recorder = Some(Recorder::new(
                server.clone(),
                decision,
                has_store,
                is_confirmed,
            ));
        }
        Ok(supervised)
    }
}

/// Returns the error of the latest inspection. If there is none, the directory is opened again.
fn fail_with_inspection_error(opened: Option<Opened>) -> Result<Next, CliError> {
    match opened.map(|opened| opened.found) {
        Some(Err(error)) => Err(error.into()),
        Some(Ok(_)) | None => Ok(Next::Reopen),
    }
}

/// Returns the disk report which tells the agent that the server is about to start.
fn starting_report(
    opened: &Opened,
    round: &Round,
    has_data: bool,
    prepared: &Prepared,
) -> DiskReport {
    let server = &opened.server;
    let stage = if has_data {
        LaunchStage::StartingOnData
    } else {
        LaunchStage::StartingEmpty
    };
    // A server that keeps failing is rebuilt from the other members only if its data can be moved aside. That check
    // lists every file, so it is made only after a failed start.
    let may_need_rebuild = round.verdict.has_start_failed && round.verdict.allows_rebuild;

    round.with_versions(DiskReport {
        stage,
        can_move_data: may_need_rebuild && server.check_movable().is_ok(),
        committed_index: opened.report.committed_index,
        // This is a likely cause of failure, such as a full disk. It is shown only if the server then fails.
        obstacle: symptoms::observe(server, prepared),
        old_copies: Some(space::old_copies(&server.dirs)),
        ..DiskReport::default()
    })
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
