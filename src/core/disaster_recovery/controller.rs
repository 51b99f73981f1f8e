//! Makes every decision of an agent with `--backup`: about the store's record, backups, recoveries and the local server.

mod command;
mod encoding;
mod findings;
mod host;
mod import;
mod members;
pub(super) mod messages;
mod preparation;
mod records;
mod recovery;
mod schedule;
mod shutdown;
mod survey;
pub(super) mod view;

use std::time::{Duration, Instant};

use rand::{SeedableRng as _, rngs::StdRng};

use self::{
    command::Command,
    findings::Readiness,
    host::Host,
    import::Import,
    members::MemberRecorder,
    messages::{
        Action, BackupKind, ControllerState, Event, Export, HostUpdate, Instruction, LastBackup,
        Outbox, Shutdown,
    },
    preparation::Preparation,
    records::Records,
    recovery::Recovery,
    schedule::Schedule,
    shutdown::FinalBackup,
    view::View,
};
use super::{
    evidence::{Evidence, HostReport},
    local::{Hold, Task},
    record::ClusterRecord,
    request::{Plan, Request},
};
use crate::bootstrap::TypedReason;

/// How long the launcher stays alert after a question or a new record, within which the next step normally follows.
const URGENT_PERIOD: Duration = Duration::from_secs(10);

/// Pass each event to [`Self::handle`]. Call [`Self::poll`] after that, when the view changes, and at least once a second.
#[derive(Debug)]
pub struct Controller {
    records: Records,
    members: MemberRecorder,
    host: Host,
    schedule: Schedule,
    final_backup: FinalBackup,
    recovery: Recovery,
    preparation: Preparation,
    import: Import,
    /// The requests, each with the id of its client; `None` for the import's. Only the first is carried out.
    commands: Vec<(Option<u64>, Command)>,
    readiness: Readiness,
    urgent_until: Instant,
    state: ControllerState,
    out: Outbox,
}

impl Controller {
    /// `saved` is the record in the state directory.
    pub fn new(saved: Option<ClusterRecord>, seed: u64, now: Instant) -> Self {
        Self {
            state: ControllerState {
                record: saved.clone(),
                ..ControllerState::default()
            },
            records: Records::new(saved, now),
            members: MemberRecorder::default(),
            host: Host::new(now),
            schedule: Schedule::new(now),
            final_backup: FinalBackup::default(),
            recovery: Recovery::default(),
            preparation: Preparation::default(),
            import: Import::default(),
            commands: Vec::new(),
            readiness: Readiness::default(),
            urgent_until: now,
            out: Outbox {
                actions: Vec::new(),
                rng: StdRng::seed_from_u64(seed),
            },
        }
    }

    /// Returns the reason with which bootstrap must wait until the first [`Action::Apply`].
    pub fn initial_hold(&self) -> TypedReason {
        findings::explain(Hold::StoreUnread, &self.state, None, false, "")
    }

    /// Returns the state as of the last poll.
    pub fn state(&self) -> &ControllerState {
        &self.state
    }

    pub fn handle(&mut self, event: Event, view: &View<'_>) {
        match event {
            Event::Record(head) => {
                self.records
                    .handle_head(head.map(|head| *head), view, &mut self.out)
            }
            Event::Saved(result) => self.records.handle_saved(result, view.now),
            Event::Applied(started_cluster, branch) => {
                self.state.branch = branch;
                self.host.handle_applied(started_cluster, view.now);
            }
            Event::Volumes(volumes) => self.members.handle_volumes(volumes, view.now),
            Event::Surveyed(id, findings) => {
                self.recovery.handle_survey(id, &findings);
                self.commands
                    .iter_mut()
                    .for_each(|(_, command)| command.handle_survey(id, &findings));
            }
            Event::Reviewed {
                backups,
                data_version,
            } => self.schedule.handle_review(
                backups,
                data_version.as_deref(),
                self.state.encoding.as_ref(),
                view,
            ),
            Event::BackedUp(result) => self.schedule.handle_backup(result),
            Event::Verified(id, result) => self
                .commands
                .iter_mut()
                .for_each(|(_, it)| it.handle_verified(id, &result)),
            Event::Imported(result) => self.import.handle_imported(result, view.now),
            Event::Launcher(launcher) => self.host.handle_launcher(*launcher, view.now),
            Event::Leaving => self.schedule.handle_leaving(view.now),
            Event::BackupRequested => self.schedule.request(BackupKind::Requested, view.now),
            Event::RestoreRequested(client, request) => self.enqueue(Some(client), Some(request)),
            Event::CancelRequested(client) => self.cancel(client, view.now),
            Event::Withdrawn(client) => self.commands.retain(|(it, _)| *it != Some(client)),
        }
    }

    pub fn poll(&mut self, view: &View<'_>) -> Vec<Action> {
        if let Some(request) = self.import.poll(&self.records, view, &mut self.out) {
            self.enqueue(None, Some(request));
        }
        while let Some(result) = self
            .commands
            .first_mut()
            .and_then(|(_, it)| it.poll(&mut self.records, view, &mut self.out))
        {
            self.finish_command(result, view.now);
        }
        self.members.poll(&mut self.records, view, &mut self.out);
        if view.settings.has_snapshots {
            let writers = (&mut self.records, &mut self.members);
            self.recovery
                .poll(self.host.launcher(view.now), writers, view, &mut self.out);
        }
        self.describe_store(view);
        self.direct_host(view);
        if view.settings.has_snapshots {
            self.schedule
                .poll(&self.records, &self.state, view, &mut self.out);
        }
        // Last, so that reads of a slow store leave room for writes.
        self.records.poll(&self.state, view, &mut self.out);
        std::mem::take(&mut self.out.actions)
    }

    fn enqueue(&mut self, client: Option<u64>, request: Option<Request>) {
        self.commands.push((
            client,
            Command::new(request, &mut self.records, &mut self.out),
        ));
    }

    fn cancel(&mut self, client: u64, now: Instant) {
        if self
            .commands
            .first()
            .is_some_and(|(_, command)| command.is_preparing())
        {
            self.finish_command(
                Err("the restore was cancelled before it stopped any server".to_owned()),
                now,
            );
            if self
                .records
                .known()
                .is_none_or(|record| record.order.is_none())
            {
                return self.out.actions.push(Action::Cancelled(client, Ok(())));
            }
        }
        self.enqueue(Some(client), None);
    }

    fn finish_command(&mut self, result: Result<Option<Plan>, String>, now: Instant) {
        match self.commands.remove(0) {
            (None, _) => self.import.finish(result.err(), now),
            (Some(client), command) if command.is_cancellation() => {
                self.out
                    .actions
                    .push(Action::Cancelled(client, result.map(drop)));
            }
            (Some(client), _) => self
                .out
                .actions
                .extend(result.transpose().map(|it| Action::Planned(client, it))),
        }
    }

    fn describe_store(&mut self, view: &View<'_>) {
        let (state, record, error) = (
            &mut self.state,
            self.records.known(),
            self.records.error(view),
        );
        match (&error, &state.store_error) {
            (Some(error), None) => tracing::warn!(error, "cannot use the backup store"),
            (None, Some(_)) => tracing::info!("the backup store works again"),
            _ => {}
        }
        (state.record, state.store_error) = (record.cloned(), error);
        state.conflict = self
            .records
            .conflict(view)
            .or_else(|| findings::other_deployment(&self.records, view));
        let encoding = encoding::for_upload(record, view);
        let obstacle = encoding
            .clone()
            .err()
            .filter(|_| view.settings.has_snapshots && state.conflict.is_none());
        if let (Some(error), true) = (&obstacle, obstacle != state.backup_error) {
            tracing::warn!(error, "this host cannot take backups");
        }
        state.backup_error = obstacle.or_else(|| self.schedule.error().cloned());
        (state.encoding, state.is_overdue) = (encoding.ok(), self.schedule.is_overdue(view));
        state.waiting = if state.conflict.is_some() {
            None
        } else {
            self.recovery.progress().waiting.clone()
        };
        let is_usable =
            view.settings.has_snapshots && state.store_error.is_none() && state.conflict.is_none();
        let evidence = || Evidence {
            backups: self.schedule.backups().to_vec(),
            ..self.records.evidence(view)
        };
        state.can_restore = is_usable
            && !view.quorum.has_quorum()
            && Request::default().decide(&evidence()).is_ok();
        state.replaced_servers = record
            .map(|it| findings::replaced_servers(it, view))
            .unwrap_or_default();
        state.unprepared = match record {
            Some(record) if view.settings.has_snapshots => self.readiness.unprepared(record, view),
            Some(_) | None => Vec::new(),
        };
    }

    /// Applies the known record to this host, and gossips the host's report.
    fn direct_host(&mut self, view: &View<'_>) {
        let local = self
            .host
            .observe(&self.records, self.schedule.backups(), view);
        let (duty, mut report) = (
            local.duty(self.records.known()),
            local.report(self.records.known()),
        );
        report
            .data
            .iter_mut()
            .for_each(|data| data.branch = self.state.branch);
        report.can_import = Import::is_pending(&self.records, view);
        if report.can_import {
            report.error = report.error.or(self.import.error().cloned());
            self.state.waiting = Import::obstacle(view).or(report.error.clone());
        }
        self.state.hold = duty.hold.or(report.can_import.then_some(Hold::Importing));
        let is_idle = report.data.is_none() && self.state.hold.is_none();
        self.state.watcher = if is_idle {
            self.records.watcher(view)
        } else {
            None
        };
        (report.keys, report.is_watching) = (
            Some(view.own_keys().to_vec()),
            self.records.is_watching(view),
        );
        let announces_backup = report.is_watching
            && view
                .peers
                .values()
                .any(|it| it.report.token.is_some() && it.report.data.is_none());
        self.instruct_launcher(duty.task, &report, view);
        report.token.take_if(|_| !self.records.is_durable());
        report.question = self
            .commands
            .first()
            .and_then(|(_, command)| command.question().cloned());
        (report.answer, report.is_backing_up) =
            (self.preparation.answer(), self.schedule.is_running());
        let hold = self
            .state
            .hold
            .or((!self.host.is_ready()).then_some(Hold::StoreUnread));
        let explain = |hold| {
            let restore = findings::restore_command(&self.records, view);
            findings::explain(
                hold,
                &self.state,
                report.error.as_ref(),
                view.settings.has_snapshots,
                &restore,
            )
        };
        // A blank host with a wrong --backup must not tell a working cluster that it has been replaced.
        let own = self
            .records
            .known()
            .filter(|it| report.generation(it).is_some() && !self.records.is_copy());
        let replaced = own.map(ClusterRecord::replaced).unwrap_or_default();
        let update = HostUpdate {
            hold: hold.map(explain),
            replaced,
            adopt: duty.adopt,
            report,
            announces_backup,
        };
        self.host
            .apply(update, self.records.token(), view.now, &mut self.out);
    }

    fn instruct_launcher(&mut self, task: Option<Task>, report: &HostReport, view: &View<'_>) {
        let (launcher, progress) = (self.host.launcher(view.now), self.recovery.progress());
        let prepared = self.preparation.poll(launcher, &mut self.schedule, view);
        let task = task.or_else(|| prepared.or(progress.restoration.clone()).map(Task::Stage));
        let last_backup =
            self.final_backup
                .poll((launcher, report), &self.records, &mut self.schedule, view);
        let last_backup = last_backup.or(progress.wants_export.then_some(LastBackup::Export));
        let is_recovering = matches!(self.state.hold, Some(Hold::Recovering | Hold::Replaced));
        if self.preparation.is_asked()
            || is_recovering && self.records.age(view.now) < URGENT_PERIOD
        {
            self.urgent_until = view.now + URGENT_PERIOD;
        }
        self.state.instruction = Instruction {
            task: self.host.obeys_since(&self.records).and(task),
            is_urgent: view.now < self.urgent_until,
            last_backup,
        };
        self.state.export = match (last_backup, self.records.known(), report.data) {
            (Some(LastBackup::Export), Some(record), Some(data)) => {
                let id = if report.has_current_data(record) {
                    Some(record.cluster_id)
                } else {
                    data.cluster_id
                };
                id.map(|cluster_id| Export {
                    cluster_id,
                    index: data.index,
                    log_end: data.log_end,
                })
            }
            _ => None,
        };
        self.state.is_shutting_down = launcher
            .and_then(|it| it.shutdown)
            .is_some_and(|it| it != Shutdown::Finished);
    }
}
