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

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use chronik_core::bootstrap::{ClusterId, Reason};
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
    evidence::{Evidence, HostReport, ServerState},
    local::{Hold, Task},
    record::ClusterRecord,
    request::{Plan, Request},
};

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
    pub fn initial_hold(&self) -> Reason {
        // The explanation of this hold uses none of these.
        let host_error = None;
        let has_snapshots = false;
        let restore_command = "";
        findings::explain(
            Hold::StoreUnread,
            &self.state,
            host_error,
            has_snapshots,
            restore_command,
        )
    }

    /// Returns the state as of the last poll.
    pub fn state(&self) -> &ControllerState {
        &self.state
    }

    /// Passes an event to the component that waits for it.
    pub fn handle(&mut self, event: Event, view: &View<'_>) {
        match event {
            Event::Record(head) => {
                let head = head.map(|head| *head);
                self.records.handle_head(head, view, &mut self.out);
            }
            Event::Saved(result) => self.records.handle_saved(result, view.now),
            Event::Applied(started_cluster, branch) => {
                self.state.branch = branch;
                self.host.handle_applied(started_cluster, view.now);
            }
            Event::Volumes(volumes) => self.members.handle_volumes(volumes, view.now),
            Event::Surveyed(id, findings) => {
                self.recovery.handle_survey(id, &findings);
                for (_, command) in &mut self.commands {
                    command.handle_survey(id, &findings);
                }
            }
            Event::Reviewed {
                backups,
                data_version,
            } => {
                let data_version = data_version.as_deref();
                let encoding = self.state.encoding.as_ref();
                self.schedule
                    .handle_review(backups, data_version, encoding, view);
            }
            Event::BackedUp(result) => self.schedule.handle_backup(result),
            Event::Verified(id, result) => {
                for (_, command) in &mut self.commands {
                    command.handle_verified(id, &result);
                }
            }
            Event::Imported(result) => self.import.handle_imported(result, view.now),
            Event::Launcher(launcher) => self.host.handle_launcher(*launcher, view.now),
            Event::Leaving => self.schedule.handle_leaving(view.now),
            Event::BackupRequested => self.schedule.request(BackupKind::Requested, view.now),
            Event::RestoreRequested(client, request) => self.enqueue(Some(client), Some(request)),
            Event::CancelRequested(client) => self.cancel(client, view.now),
            // The client has gone. Its requests are dropped, but an order that is already in the store stays there.
            Event::Withdrawn(client) => self.commands.retain(|(owner, _)| *owner != Some(client)),
        }
    }

    /// Advances every component, and returns the actions that they ask for.
    pub fn poll(&mut self, view: &View<'_>) -> Vec<Action> {
        if let Some(request) = self.import.poll(&self.records, view, &mut self.out) {
            // No client waits for the restore that the import asks for.
            let client = None;
            self.enqueue(client, Some(request));
        }
        self.poll_commands(view);

        // This keeps the running cluster and its members in the store's record. Recoveries and backups, below, need a
        // kind of server whose data can be backed up (`has_snapshots`).
        self.members.poll(&mut self.records, view, &mut self.out);
        if view.settings.has_snapshots {
            let launcher = self.host.launcher(view.now);
            self.recovery.poll(
                launcher,
                &mut self.records,
                &mut self.members,
                view,
                &mut self.out,
            );
        }

        self.describe_store(view);
        self.direct_host(view);
        if view.settings.has_snapshots {
            self.schedule
                .poll(&self.records, &self.state, view, &mut self.out);
        }

        // The next read is started last. Only one operation runs at a time, so back-to-back reads of a slow store would
        // otherwise keep the components above from ever writing.
        self.records.poll(&self.state, view, &mut self.out);
        std::mem::take(&mut self.out.actions)
    }

    /// Carries out the requests in order, until one has to wait.
    fn poll_commands(&mut self, view: &View<'_>) {
        while let Some((_, command)) = self.commands.first_mut() {
            let Some(result) = command.poll(&mut self.records, view, &mut self.out) else {
                return;
            };
            self.finish_command(result, view.now);
        }
    }

    /// Queues a restore, or a cancellation if `request` is `None`.
    fn enqueue(&mut self, client: Option<u64>, request: Option<Request>) {
        let command = Command::new(request, &mut self.records, &mut self.out);
        self.commands.push((client, command));
    }

    /// Drops a restore that this agent is still preparing, and queues the cancellation of one that the store records
    /// (its order). Any other request, even one that is still being judged, runs to its end before that cancellation.
    fn cancel(&mut self, client: u64, now: Instant) {
        let is_preparing = self
            .commands
            .first()
            .is_some_and(|(_, command)| command.is_preparing());
        // The first request is dropped only if it has given the hosts a job and has not begun to write its order. If
        // the store has no order either, nothing is left to cancel, and the client gets its answer at once.
        if is_preparing {
            let why = "the restore was cancelled before it stopped any server";
            self.finish_command(Err(why.to_owned()), now);

            let has_recorded_order = self
                .records
                .known()
                .is_some_and(|record| record.order.is_some());
            if !has_recorded_order {
                self.out.actions.push(Action::Cancelled(client, Ok(())));
                return;
            }
        }

        let cancellation = None;
        self.enqueue(Some(client), cancellation);
    }

    /// Removes the first request, and passes its result to its client or to the import.
    fn finish_command(&mut self, result: Result<Option<Plan>, String>, now: Instant) {
        let (client, command) = self.commands.remove(0);
        let Some(client) = client else {
            self.import.finish(result.err(), now);
            return;
        };

        // A restore that succeeds always has a plan; only a cancellation ends with `Ok(None)`.
        if command.is_cancellation() {
            self.out
                .actions
                .push(Action::Cancelled(client, result.map(drop)));
        } else if let Some(plan) = result.transpose() {
            self.out.actions.push(Action::Planned(client, plan));
        }
    }

    /// Updates what the state says about the store, the backups and the readiness for a recovery.
    fn describe_store(&mut self, view: &View<'_>) {
        let store_error = self.records.error(view);
        match (&store_error, &self.state.store_error) {
            (Some(error), None) => tracing::warn!(error, "cannot use the backup store"),
            (None, Some(_)) => tracing::info!("the backup store works again"),
            _ => {}
        }
        self.state.store_error = store_error;
        self.state.record = self.records.known().cloned();
        // `conflict` covers an agent that knows a cluster of its own, and `other_deployment` one that knows none.
        self.state.conflict = self
            .records
            .conflict(view)
            .or_else(|| findings::other_deployment(&self.records, view));

        self.describe_backups(view);
        self.describe_recovery(view);
    }

    /// Updates how this host stores its backups, why it cannot take any, and whether one is overdue.
    fn describe_backups(&mut self, view: &View<'_>) {
        let encoding = encoding::for_upload(self.records.known(), view);
        let should_take_backups = view.settings.has_snapshots && self.state.conflict.is_none();

        // A host that cannot encode a backup, as when it lacks the key, reports that in place of its last backup's
        // error. It does not if it takes no backups anyway.
        if let Err(error) = &encoding
            && should_take_backups
        {
            if self.state.backup_error.as_ref() != Some(error) {
                tracing::warn!(error, "this host cannot take backups");
            }
            self.state.backup_error = Some(error.clone());
            self.state.has_only_expiry_failed = false;
        } else {
            self.state.backup_error = self.schedule.error().cloned();
            self.state.has_only_expiry_failed = self.schedule.has_only_expiry_failed();
        }

        self.state.encoding = encoding.ok();
        self.state.is_overdue = self.schedule.is_overdue(view);
    }

    /// Updates whether a recovery is possible, what it waits for, and which hosts are in its way.
    fn describe_recovery(&mut self, view: &View<'_>) {
        let state = &mut self.state;
        // A recovery in another cluster's store is no concern of this host.
        state.waiting = if state.conflict.is_some() {
            None
        } else {
            self.recovery.progress().waiting.clone()
        };

        let is_store_usable =
            view.settings.has_snapshots && state.store_error.is_none() && state.conflict.is_none();
        // While there is no quorum, a dry run shows whether a plain `backup restore` would be accepted.
        state.can_restore = if is_store_usable && !view.quorum.has_quorum() {
            let evidence = Evidence {
                backups: self.schedule.backups().to_vec(),
                ..self.records.evidence(view)
            };
            Request::default().decide(&evidence).is_ok()
        } else {
            false
        };

        let record = self.records.known();
        state.replaced_servers = match record {
            Some(record) => findings::replaced_servers(record, view),
            None => Vec::new(),
        };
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
        // The duty says whether the server is held back, what the launcher must do, and whether to adopt a new cluster.
        let duty = local.duty(self.records.known());

        let mut report = local.report(self.records.known());
        if let Some(data) = &mut report.data {
            data.branch = self.state.branch;
        }
        report.keys = Some(view.own_keys().to_vec());
        report.is_watching = self.records.is_watching(view);

        self.state.hold = duty.hold;
        self.hold_for_import(&mut report, view);

        // A host that has nothing at stake leaves the polling of the store to a voter.
        let is_idle = report.data.is_none() && self.state.hold.is_none();
        self.state.watcher = if is_idle {
            self.records.watcher(view)
        } else {
            None
        };

        self.instruct_launcher(duty.task, &report, view);

        self.complete_report(&mut report, view);

        // A peer that has the record but no data may have stopped listing the store, and learns of backups by gossip.
        let has_peer_without_data = view
            .peers
            .values()
            .any(|peer| peer.report.token.is_some() && peer.report.data.is_none());
        let update = HostUpdate {
            hold: self.explain_hold(&report, view),
            replaced: self.replaced_clusters(&report),
            adopt: duty.adopt,
            announces_backup: report.is_watching && has_peer_without_data,
            report,
        };
        self.host
            .apply(update, self.records.token(), view.now, &mut self.out);
    }

    /// Reports whether an import is pending. If so, it holds the server back, unless something else already does.
    fn hold_for_import(&mut self, report: &mut HostReport, view: &View<'_>) {
        report.can_import = Import::is_pending(&self.records, view);
        if !report.can_import {
            return;
        }

        if report.error.is_none() {
            report.error = self.import.error().cloned();
        }
        // The import waits for enough ready hosts or for the host that does it. If it is up to this host, any error of
        // this host is shown.
        self.state.waiting = Import::obstacle(view).or(report.error.clone());
        self.state.hold.get_or_insert(Hold::Importing);
    }

    /// Prepares the report for gossip: adds the work in progress, and withholds what this host cannot promise yet.
    fn complete_report(&self, report: &mut HostReport, view: &View<'_>) {
        // The token promises that this host obeys the record even after a restart, so the record must be on disk.
        if !self.records.is_durable() {
            report.token = None;
        }

        let is_stopped = report.server == ServerState::Stopped;
        if is_stopped && host::is_checking_seeds(report, &self.records, view) {
            report.server = ServerState::CheckingSeeds;
        }

        let command = self.commands.first();
        report.question = command.and_then(|(_, command)| command.question().cloned());
        report.answer = self.preparation.answer();
        report.is_backing_up = self.schedule.is_running();
    }

    /// Returns the reason with which bootstrap must hold the local server back, if there is one.
    fn explain_hold(&self, report: &HostReport, view: &View<'_>) -> Option<Reason> {
        let hold = match self.state.hold {
            Some(hold) => hold,
            // Until the first update has been applied, it is unknown to which cluster the local data belongs.
            None if !self.host.is_ready() => Hold::StoreUnread,
            None => return None,
        };

        let restore = findings::restore_command(&self.records, view);
        let error = report.error.as_ref();
        let has_snapshots = view.settings.has_snapshots;
        Some(findings::explain(
            hold,
            &self.state,
            error,
            has_snapshots,
            &restore,
        ))
    }

    /// Returns the clusters that this host announces as replaced by a recovery.
    fn replaced_clusters(&self, report: &HostReport) -> BTreeSet<ClusterId> {
        // An empty host with a wrong --backup must not tell a working cluster that it has been replaced.
        if let Some(record) = self.records.known()
            && report.generation(record).is_some()
            && !self.records.is_from_other_store()
        {
            return record.replaced();
        }
        BTreeSet::new()
    }

    /// Sets the response to the launcher's reports. `task` is what the record demands, and comes before any staging.
    fn instruct_launcher(&mut self, task: Option<Task>, report: &HostReport, view: &View<'_>) {
        let launcher = self.host.launcher(view.now);
        let progress = self.recovery.progress();

        // What a restore in preparation wants staged comes before what a recovery that has begun wants.
        let prepared = self.preparation.poll(launcher, &mut self.schedule, view);
        let to_stage = prepared.or_else(|| progress.restoration.clone());
        // The launcher gets no task until bootstrap obeys the same record.
        let task = match self.host.obeys_since(&self.records) {
            Some(_) => task.or(to_stage.map(Task::Stage)),
            None => None,
        };

        // During a shutdown, this may tell the launcher to wait for a final backup, or to upload the data itself.
        let mut last_backup =
            self.final_backup
                .poll(launcher, report, &self.records, &mut self.schedule, view);
        // A recovery may also need an upload of the stopped server's data. What a shutdown demands comes first.
        if progress.wants_export {
            last_backup.get_or_insert(LastBackup::Export);
        }

        // While a restore is being prepared, or a new record holds the server back for a recovery, and for
        // `URGENT_PERIOD` after that, the launcher reports more often and keeps what it has staged.
        let is_recovering = matches!(self.state.hold, Some(Hold::Recovering | Hold::Replaced));
        let has_new_order = is_recovering && self.records.age(view.now) < URGENT_PERIOD;
        if self.preparation.is_asked() || has_new_order {
            self.urgent_until = view.now + URGENT_PERIOD;
        }

        // The copy of a store names a cluster that runs elsewhere.
        let replaces = match self.records.known() {
            Some(record) if !self.records.is_from_other_store() => record.etcd_cluster,
            Some(_) | None => None,
        };
        let data_cluster = report.data.and_then(|data| data.cluster_id);
        let history = self.records.known().zip(data_cluster);
        self.state.instruction = Instruction {
            replaces,
            history: history
                .map(|(record, id)| record.history_of(id))
                .unwrap_or_default(),
            task,
            is_urgent: view.now < self.urgent_until,
            last_backup,
        };
        self.state.export = if last_backup == Some(LastBackup::Export) {
            self.describe_export(report)
        } else {
            None
        };

        let shutdown = launcher.and_then(|launcher| launcher.shutdown);
        self.state.is_shutting_down = matches!(shutdown, Some(Shutdown::Begun | Shutdown::Exited));
    }

    /// Describes the stopped server's data for an upload. Current data is filed under the record's cluster id.
    fn describe_export(&self, report: &HostReport) -> Option<Export> {
        let record = self.records.known()?;
        let data = report.data?;
        let cluster_id = if report.has_current_data(record) {
            record.cluster_id
        } else {
            data.cluster_id?
        };

        Some(Export {
            cluster_id,
            index: data.index,
            log_end: data.log_end,
        })
    }
}
