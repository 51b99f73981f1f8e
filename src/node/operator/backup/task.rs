//! Runs the [`Controller`] behind `--backup`, which makes all the decisions. This task only does its I/O.

mod census;
pub(crate) mod host_update;
mod jobs;
mod view;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use chronik_backup::{Backup, BackupStore, KeyFile};
use chronik_core::{machine::Machine, node::Role};
use chronik_os::clock::now;
use chronik_rules::disaster_recovery::{
    Action, BackupKind, Controller, Event, Instruction, Plan, View,
};
use futures_util::{
    FutureExt as _, StreamExt as _,
    future::BoxFuture,
    stream::{self, BoxStream, FuturesUnordered},
};
use tokio::sync::mpsc;

use self::{host_update::RecoveryEvents, jobs::Jobs, view::Observer};
use super::state::{BackupCommand, BackupLink, Responder};
use crate::{
    config::Config,
    handle::{Handle, live_config::LiveConfig},
    operator::cloud::client::CloudClient,
    snapshot::Snapshot,
    storage::cluster_record,
};

const TICK: Duration = Duration::from_secs(1);
/// The least time between two rounds that only gossip has caused.
const MIN_PAUSE: Duration = Duration::from_millis(50);
const KEY_FILE_INTERVAL: Duration = Duration::from_secs(2);
const MAX_QUEUED_COMMANDS: usize = 8;
/// The time in which an `exec` that was stopped together with the agent says so.
const SHUTDOWN_NOTICE: Duration = Duration::from_millis(300);
/// The longest time for which a stopping agent waits for `exec` to begin a last backup. It is within systemd's default timeout.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(80);

#[derive(Debug)]
pub(crate) struct BackupTask {
    pub(crate) link: BackupLink,
    controller: Box<Controller>,
    commands: mpsc::Receiver<BackupCommand>,
    events: RecoveryEvents,
    clients: Clients,
}

/// The API requests that await the controller's response.
#[derive(Debug, Default)]
struct Clients {
    last_id: u64,
    /// The report of `exec` that awaits its instruction.
    launcher: Option<Responder<Instruction>>,
    backups: Vec<Responder<Backup>>,
    restores: BTreeMap<u64, Responder<Plan>>,
    cancellations: BTreeMap<u64, Responder<()>>,
}

impl BackupTask {
    /// Creates the task, or returns `None` without `--backup` and for an observer. It also puts a hold on `machine`,
    /// which then takes part in no ballot and does not start its server until the controller lifts the hold.
    pub(crate) fn new(config: &Config, machine: &mut Machine) -> Option<Self> {
        let url = config.backup.url.as_ref()?;
        if config.role != Role::Server {
            return None;
        }

        let own = &machine.gossip().own_metadata().endpoints;
        let snapshots = config
            .server
            .as_ref()
            .and_then(|server| server.snapshots_at(own, &config.server_tls));
        let saved = cluster_record::read(&config.state_dir);
        let controller = Box::new(Controller::new(saved, rand::random(), now()));

        let (sender, commands) = mpsc::channel(MAX_QUEUED_COMMANDS);
        let store = BackupStore::open(url, &config.cluster).with_keys(config.backup.keys());
        let link = BackupLink::new(store, snapshots, controller.state().clone(), sender);

        machine
            .bootstrap()
            .set_hold(Some(controller.initial_hold()), now());
        machine.finish_input(now());

        Some(Self {
            link,
            controller,
            commands,
            events: RecoveryEvents::default(),
            clients: Clients::default(),
        })
    }

    /// Runs for as long as the agent does. Each round gives the controller the current view and the last event, starts
    /// the actions that it asks for, and waits for a job's result, a command, a new reading of the key file or a change
    /// of state.
    pub(crate) async fn run(mut self, handle: Handle, configuration: LiveConfig) {
        let has_snapshots = self.link.snapshots.is_some();
        let mut observer = Observer::new(configuration.now().config.clone(), has_snapshots);
        let mut providers = Arc::new(CloudClient::new(&observer.config));
        let key_file = self.link.store.keys().clone();
        let mut keys = key_file.ids().await;
        let mut key_reads = reread(key_file);
        let mut running_jobs = FuturesUnordered::new();
        let mut event = None;

        loop {
            let snapshot = handle.snapshot();
            let config = configuration.now().config.clone();
            let is_reloaded = !Arc::ptr_eq(&config, &observer.config);
            if is_reloaded {
                providers = Arc::new(CloudClient::new(&config));
                observer = Observer::new(config.clone(), has_snapshots);
            }

            let view = observer.view(&handle, &snapshot, &keys);
            self.handle_events(event.take(), &view);
            let actions = self.controller.poll(&view);
            self.publish_state();

            for action in actions {
                let jobs = Jobs {
                    link: self.link.clone(),
                    config: config.clone(),
                    providers: providers.clone(),
                };
                if let Some(job) = self.begin(action, jobs, &handle, &snapshot) {
                    running_jobs.push(job);
                }
            }

            event = tokio::select! {
                Some(event) = running_jobs.next() => Some(event),
                Some(command) = self.commands.recv() => {
                    Some(self.clients.accept(command, &observer, &snapshot))
                }
                Some(read) = key_reads.next() => {
                    keys = read;
                    None
                }
                () = next_change(&handle, &snapshot) => None,
            };
        }
    }

    /// Gives the controller `event`, and then withdraws each request for a restore whose client has gone.
    fn handle_events(&mut self, event: Option<Event>, view: &View<'_>) {
        if let Some(event) = event {
            self.controller.handle(event, view);
        }

        let abandoned = self
            .clients
            .restores
            .extract_if(.., |_, reply| reply.is_closed());
        for (id, _) in abandoned {
            self.controller.handle(Event::Withdrawn(id), view);
        }
    }

    /// Publishes the controller's state, and answers any waiting report of `exec` from it.
    fn publish_state(&mut self) {
        let state = self.controller.state();
        self.link.state.send_replace(state.clone());
        if let Some(reply) = self.clients.launcher.take() {
            reply.send(Ok(state.instruction.clone())).ok();
        }
    }

    /// Returns the future that carries out `action`, and yields the controller's next event. An action that only
    /// responds to API clients is carried out at once, and gives `None`. A failure to respond is ignored, because the
    /// client may have gone.
    fn begin(
        &mut self,
        action: Action,
        jobs: Jobs,
        handle: &Handle,
        snapshot: &Arc<Snapshot>,
    ) -> Option<BoxFuture<'static, Event>> {
        Some(match action {
            // The record is the store's description of the cluster. `SaveRecord` keeps a copy in the state directory.
            Action::ReadRecord => jobs.access_record(None).map(Event::Record).boxed(),
            Action::WriteRecord(number, record) => jobs
                .access_record(Some((number, record)))
                .map(Event::Record)
                .boxed(),
            Action::SaveRecord(record) => jobs.save_record(record).map(Event::Saved).boxed(),
            // The event loop applies the update. It also gets the latest backup to announce, and an event for any
            // recovery that has not been reported.
            Action::Apply(update) => {
                let state = self.controller.state();
                let event = self.events.next(state, snapshot);
                let latest = state.record.as_ref().and_then(|record| {
                    let listing = self.link.listing.borrow();
                    listing.latest(record.cluster_id).map(Into::into)
                });
                host_update::send(handle.clone(), update, latest, event)
                    .map(|(cluster, branch)| Event::Applied(cluster, branch))
                    .boxed()
            }
            Action::FindVolumes(instances) => {
                async move { Event::Volumes(jobs.providers.volumes(&instances).await) }.boxed()
            }
            // This asks the providers what is left of the absent members, and lists the backups.
            Action::Survey(id, absent) => jobs
                .survey(absent, snapshot.clone())
                .map(move |result| Event::Surveyed(id, result))
                .boxed(),
            // This lists the backups, and may ask the server for its data version.
            Action::Review { with_version } => jobs.review(with_version).boxed(),
            Action::BackUp(cluster_id, kind) => {
                // Only a requested backup answers the waiting clients. They keep waiting during any other kind.
                let clients = if kind == BackupKind::Requested {
                    std::mem::take(&mut self.clients.backups)
                } else {
                    Vec::new()
                };
                jobs.back_up(cluster_id, kind, clients)
                    .map(Event::BackedUp)
                    .boxed()
            }
            Action::Verify(id, backup) => jobs
                .verify(backup)
                .map(move |result| Event::Verified(id, result))
                .boxed(),
            Action::Import => jobs.import().map(Event::Imported).boxed(),
            Action::RefuseBackup(why) => {
                for reply in self.clients.backups.drain(..) {
                    reply.send(Err(why.clone())).ok();
                }
                return None;
            }
            Action::Planned(id, plan) => {
                if let Some(reply) = self.clients.restores.remove(&id) {
                    reply.send(plan).ok();
                }
                return None;
            }
            Action::Cancelled(id, result) => {
                if let Some(reply) = self.clients.cancellations.remove(&id) {
                    reply.send(result).ok();
                }
                return None;
            }
        })
    }
}

impl Clients {
    /// Keeps the reply channel of `command`, and returns the command as an event for the controller.
    fn accept(
        &mut self,
        command: BackupCommand,
        observer: &Observer,
        snapshot: &Snapshot,
    ) -> Event {
        match command {
            BackupCommand::Report(report, reply) => {
                self.launcher = Some(reply);
                Event::Launcher(Box::new(observer.launcher(*report, snapshot)))
            }
            // The local server has asked to leave its cluster. Nobody awaits a reply.
            BackupCommand::Leaving => Event::Leaving,
            BackupCommand::BackUp(reply) => {
                self.backups.push(reply);
                Event::BackupRequested
            }
            BackupCommand::Restore(request, reply) => {
                self.last_id += 1;
                self.restores.insert(self.last_id, reply);
                Event::RestoreRequested(self.last_id, request)
            }
            BackupCommand::Cancel(reply) => {
                self.last_id += 1;
                self.cancellations.insert(self.last_id, reply);
                Event::CancelRequested(self.last_id)
            }
        }
    }
}

/// Yields the ids of the keys in `file` at regular intervals.
fn reread(file: KeyFile) -> BoxStream<'static, Result<Vec<String>, String>> {
    let read = |file: KeyFile| async {
        tokio::time::sleep(KEY_FILE_INTERVAL).await;
        Some((file.ids().await, file))
    };
    stream::unfold(file, read).boxed()
}

/// Waits until the members, the bootstrap state or the server's status differ from `seen`, or the next tick is due.
async fn next_change(handle: &Handle, seen: &Snapshot) {
    let indexes = |snapshot: &Snapshot| {
        let server_index = snapshot.server.as_ref().map(|server| server.index);
        (
            snapshot.membership.index,
            snapshot.founding.index,
            server_index,
        )
    };

    tokio::time::sleep(MIN_PAUSE).await;
    let changed = handle.wait_for(|snapshot| indexes(snapshot) != indexes(seen));
    tokio::time::timeout(TICK, changed).await.ok();
}

/// Keeps a stopping agent running for as long as a stopping `exec` may need it for a last backup.
pub(crate) async fn outlast_launcher(link: Option<BackupLink>) {
    let Some(link) = link.filter(|link| link.snapshots.is_some()) else {
        return;
    };
    tokio::time::sleep(SHUTDOWN_NOTICE).await;

    let mut state = link.state.subscribe();
    let finished = state.wait_for(|state| !state.is_shutting_down);
    tokio::time::timeout(SHUTDOWN_TIMEOUT, finished).await.ok();

    // A running export is awaited without a limit, because `exec` ends one that stalls.
    state
        .wait_for(|state| !state.is_shutting_down || state.export.is_none())
        .await
        .ok();
}
