//! Does the part of a recovery or a last backup that needs the server's data and tools.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::OpenOptionsExt as _,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use chronik_backup::backup_state::LauncherReport;
use chronik_core::bootstrap::ClusterId;
use chronik_node::api::{
    self,
    backup::{BackupEntry, BackupList},
};
use chronik_os::{stall::unless_stalled, systemd};
use chronik_rules::{
    disaster_recovery::{Instruction, LastBackup, Restoration, Shutdown, Staged, Task},
    launch::{EtcdClusterId, Obstacle, ObstacleKind, unshared_writes::ClusterHistory},
};
use chronik_servers::{
    Kind, ServerDataDirs, TlsFiles,
    launch::{
        data_dir::DataDir,
        error::ExecError,
        restore_journal::{self, RestoreJournal},
    },
    mounts,
    snapshots::{REVISION_BUMP, RestoreJob, Snapshots, StoredPosition},
};
use futures_util::StreamExt as _;
use tokio::time::timeout;

use super::{
    local_server::{LocalServer, now},
    old_data, unsupervised_run,
};
use crate::cli::{client::Client, error::CliError, output::wait_progress::WaitProgress};

const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// The interval around a recovery or a shutdown, each step of which waits for a report.
const URGENT_INTERVAL: Duration = Duration::from_millis(200);
/// The pause after a failure. An attempt may copy the whole database.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// The time after which a new attempt to stage counts as progress, and the number of attempts for which that holds.
const LONG_ATTEMPT: Duration = Duration::from_secs(20);
const MAX_LONG_ATTEMPTS: u32 = 3;
/// The number of failures after which a recovery without the store, which nothing would cancel, is made in place.
const MAX_LOCAL_ATTEMPTS: u32 = 3;
/// How long an export may neither change the data's volume nor upload anything.
const EXPORT_STALL_TIMEOUT: Duration = Duration::from_secs(300);

pub(super) struct Restorer {
    server: Arc<LocalServer>,
    /// A running server keeps its files, even if a link or a mount changes.
    dirs_at_start: LauncherReport,
    /// Without a store, the agent compares no copies, so the reports leave out the log and the tools.
    pub(super) has_store: bool,
    kind: Kind,
    snapshots: Arc<dyn Snapshots>,
    failure: Option<Failure>,
    /// Whether the agent's last instruction was urgent, as it is around a recovery or a shutdown; `None` before the
    /// first.
    is_urgent: Option<bool>,
    /// The cluster that a staged one replaces, according to the agent's last instruction.
    replaces: Option<EtcdClusterId>,
    /// What has become of the local data's cluster, according to the same instruction.
    history: ClusterHistory,
    has_exported: bool,
    /// The number of attempts to stage that took longer than [`LONG_ATTEMPT`].
    long_attempts: u32,
    /// The number of failed tasks in a recovery without the store.
    failed_attempts: u32,
    /// True while the running server is carrying out a recovery itself.
    pub(super) is_in_place: bool,
}

/// What an attempt at a task of a recovery or a `clone` command means for the server's start.
pub(super) enum TaskOutcome {
    /// No task has changed the data, and none holds the server back.
    Unchanged,
    /// A task has changed the directory, which must be opened again.
    Changed,
    /// A task holds the server back, although the decision may allow its start.
    Blocked(Obstacle),
}

/// The last task that has failed.
struct Failure {
    error: String,
    /// Set if the task was to stage.
    order: Option<u64>,
    /// The time into the wait at which to try again.
    retry_at: Duration,
}

/// Sends a report, and returns the instruction if the agent responds.
async fn send(client: &Client, report: &LauncherReport) -> Option<Instruction> {
    client.put("/v1/server/recovery", report).await.ok()
}

fn describe_dirs(dirs: &ServerDataDirs) -> LauncherReport {
    let all = || dirs.log_dir.iter().chain([&dirs.dir]);
    let path = |dir| Some(std::path::absolute(dir).ok()?.display().to_string());
    let resolved_path = |dir: &PathBuf| Some(mounts::real_path(dir)?.display().to_string());
    LauncherReport {
        paths: all().filter_map(path).collect(),
        resolved_paths: all().map(resolved_path).collect(),
        dirs: all().filter_map(|dir| mounts::locate(dir)).collect(),
        ..LauncherReport::default()
    }
}

impl Restorer {
    /// Returns `None` if this kind of server cannot be restored.
    pub(super) fn new(server: Arc<LocalServer>, has_store: bool) -> Option<Self> {
        let flag = server.flag()?;
        let snapshots = flag.snapshots(&TlsFiles::default())?;
        Some(Self {
            dirs_at_start: describe_dirs(&server.dirs),
            server,
            has_store,
            kind: flag.kind(),
            snapshots,
            failure: None,
            is_urgent: None,
            replaces: None,
            history: ClusterHistory::Unknown,
            has_exported: false,
            long_attempts: 0,
            failed_attempts: 0,
            is_in_place: false,
        })
    }

    pub(super) fn report_interval(&self) -> Duration {
        if self.is_urgent == Some(false) {
            REPORT_INTERVAL
        } else {
            URGENT_INTERVAL
        }
    }

    pub(super) fn snapshots(&self) -> &dyn Snapshots {
        &*self.snapshots
    }

    /// Reports the data, and carries out the agent's task.
    pub(super) async fn advance(
        &mut self,
        client: &Client,
        waiting: &mut WaitProgress<'_, '_>,
    ) -> Result<TaskOutcome, CliError> {
        let journal =
            RestoreJournal::read(&self.server.dirs.dir).map_err(|error| self.file_error(error))?;

        // An installation that was interrupted is completed without asking the agent.
        if let Some(journal) = &journal
            && journal.is_moved
            && !journal.staged.is_installed
        {
            self.install(journal.clone())
                .map_err(|error| self.file_error(error))?;
            return Ok(TaskOutcome::Changed);
        }

        let report = self.describe_stopped();
        // An agent that does not respond counts as having no task.
        let instruction = send(client, &report).await.unwrap_or_default();
        self.is_urgent = Some(instruction.is_urgent);
        self.replaces = instruction.replaces;
        self.history = instruction.history;

        // The agent wants a backup of the stopped server's data. That is tried once, and changes no data.
        if instruction.last_backup == Some(LastBackup::Export) && !self.has_exported {
            self.has_exported = true;
            let message = waiting.report_during(self.export(client, &report)).await;
            waiting.note(&message);
            return Ok(TaskOutcome::Unchanged);
        }
        let Some(task) = instruction.task else {
            return Ok(TaskOutcome::Unchanged);
        };

        // This is an obstacle, which every host's status shows. It is no failure, because the data can still be restored.
        if task == Task::MoveAside
            && let Err(why) = unsupervised_run::check_movable(&self.server, self.history)
        {
            let detail = format!("the old data stays, because {why}");
            return Ok(TaskOutcome::Blocked(ObstacleKind::Refused.because(detail)));
        }

        Ok(self
            .attempt_task(client, task, journal, report, waiting)
            .await)
    }

    /// Attempts `task`, unless a failure is too recent, and records the result. Returns `Changed` on success.
    /// Otherwise, a recovery without the backup store returns `Blocked`, unless it falls back to a recovery in place.
    /// One with the store returns `Unchanged`, and leaves it to the agent's decision to hold the server back.
    async fn attempt_task(
        &mut self,
        client: &Client,
        task: Task,
        journal: Option<RestoreJournal>,
        report: LauncherReport,
        waiting: &mut WaitProgress<'_, '_>,
    ) -> TaskOutcome {
        // A local restoration belongs to a recovery without the store.
        let restoration = match &task {
            Task::Stage(wanted) => Some(wanted),
            Task::Install(_) | Task::Stop => {
                journal.as_ref().map(|journal| &journal.staged.restoration)
            }
            Task::MoveAside => None,
        };
        let is_local = restoration.is_some_and(Restoration::is_local);
        let is_installed = journal
            .as_ref()
            .is_some_and(|journal| journal.staged.is_installed);

        let mut order = None;
        if let Task::Stage(wanted) = &task {
            if is_local && !self.can_stage() {
                // The server starts, and recovers in place.
                return TaskOutcome::Unchanged;
            }
            order = Some(wanted.order);
        }

        let is_backing_off = self
            .failure
            .as_ref()
            .is_some_and(|failure| waiting.elapsed() < failure.retry_at);
        let result = if is_backing_off {
            None
        } else {
            self.carry_out(client, task, journal, report, waiting).await
        };

        match result {
            Some(Ok(message)) => {
                waiting.note(&message);
                self.failure = None;
                if is_local {
                    // Report the result at once. Otherwise, the agent would take newly installed data for another
                    // cluster's.
                    send(client, &self.describe_stopped()).await;
                }
                return TaskOutcome::Changed;
            }
            // With a store, the error is printed with the agent's reason to wait.
            Some(Err(error)) => {
                if is_local {
                    self.failed_attempts += 1;
                }
                self.failure = Some(Failure {
                    error: error.to_string(),
                    order,
                    retry_at: waiting.elapsed() + RETRY_INTERVAL,
                });
            }
            None => {}
        }

        if is_local {
            return TaskOutcome::Blocked(self.obstacle(is_installed));
        }
        TaskOutcome::Unchanged
    }

    /// Carries out `task` on the stopped server's data, and returns a message about it. Returns `None` if the task is
    /// already done, or does not apply. To stage is to build a new cluster's data beside the present data, and to
    /// install is to put it in that data's place.
    async fn carry_out(
        &mut self,
        client: &Client,
        task: Task,
        journal: Option<RestoreJournal>,
        report: LauncherReport,
        waiting: &mut WaitProgress<'_, '_>,
    ) -> Option<io::Result<String>> {
        match task {
            Task::Stage(wanted) => {
                let is_staged = journal.is_some_and(|journal| journal.staged.restoration == wanted);
                if is_staged {
                    return None;
                }
                waiting.note("staging the data as a new cluster");
                Some(
                    waiting
                        .report_during(self.stage(client, wanted, report))
                        .await,
                )
            }
            Task::Install(cluster_id) => {
                let journal = journal?;
                // Only the staged cluster that the agent names is installed, and only once.
                if journal.staged.cluster_id != cluster_id || journal.is_moved {
                    return None;
                }
                Some(self.replace_data(&report, journal))
            }
            Task::MoveAside => {
                let may_have_data = report.server_id.is_some() || report.is_unreadable;
                if !may_have_data {
                    return None;
                }
                let result = self.move_aside(&report);
                Some(result.map(|moved| format!("a recovery has replaced the cluster{moved}")))
            }
            // The server is not running.
            Task::Stop => None,
        }
    }

    /// Moves any data aside, and installs the staged data in its place.
    fn replace_data(&self, report: &LauncherReport, journal: RestoreJournal) -> io::Result<String> {
        let moved = self.move_aside(report)?;
        self.install(journal)?;
        Ok(format!("installed the restored data{moved}"))
    }

    /// Says why a recovery without the store holds the server back.
    fn obstacle(&self, is_installed: bool) -> Obstacle {
        if let Some(failure) = &self.failure {
            ObstacleKind::Refused.because(format!("cannot restore the data: {}", failure.error))
        } else if is_installed {
            ObstacleKind::Refused.because(
                "the agent does not accept the restored data, because its state directory is \
                 unusable or the recovery was cancelled; if the old cluster has a leader again, \
                 move this data aside",
            )
        } else {
            ObstacleKind::Delayed.because(
                "the agent is saving the request, or asking the others whether the cluster has \
                 a leader",
            )
        }
    }

    /// Readies the data for a recovery that keeps the cluster id, which the server carries out at its start.
    pub(super) fn prepare_in_place(
        &self,
        waiting: &mut WaitProgress<'_, '_>,
    ) -> Result<(), ExecError> {
        waiting.note(
            "recovering under the same cluster id; a new one needs a gossip key, the server's \
             restore tool, space for a copy, and no --cluster-id",
        );
        self.snapshots
            .commit_log(&self.server.dirs)
            .map_err(|error| self.file_error(error))
    }

    /// Returns false if a recovery without the store must be made in place, which needs no tool and no space.
    fn can_stage(&self) -> bool {
        self.failed_attempts < MAX_LOCAL_ATTEMPTS
            && self.snapshots.check_tools(&self.server.command).is_ok()
    }

    /// Reports the running server, and stages a backup beside it if asked to. Returns true if the server must stop.
    pub(super) async fn watch(&mut self, client: &Client) -> bool {
        let report = self.describe();
        let Some(instruction) = send(client, &report).await else {
            self.is_urgent = Some(false);
            return false;
        };
        self.is_urgent = Some(instruction.is_urgent);
        self.replaces = instruction.replaces;
        self.history = instruction.history;

        // Without a task, no recovery is in progress. With a store, whatever an earlier one has staged is removed once
        // the agent's instruction is no longer urgent.
        let Some(task) = instruction.task else {
            self.is_in_place = false;
            if self.has_store && !instruction.is_urgent {
                self.abandon_restore(&report);
            }
            return false;
        };

        match task {
            Task::Stop => true,
            // A recovery without the store uses the server's own data, which can be staged only once it has stopped.
            // The server keeps running if it is already recovering in place, or if staging is not possible.
            Task::Stage(wanted) if wanted.is_local() => !self.is_in_place && self.can_stage(),
            Task::Stage(wanted) => {
                self.stage_beside_server(client, wanted, report).await;
                false
            }
            // These need a stopped server, which the agent asks for with `Stop`.
            Task::Install(_) | Task::MoveAside => false,
        }
    }

    /// Stages a backup while the server runs. Does nothing if it is already staged, if `report` says that this order
    /// has failed, or if `wanted` names no backup: the server's own data can be staged only once it has stopped.
    async fn stage_beside_server(
        &mut self,
        client: &Client,
        wanted: Restoration,
        report: LauncherReport,
    ) {
        let has_failed = report.failed_order == Some(wanted.order);
        let is_staged = report
            .staged
            .as_ref()
            .is_some_and(|staged| staged.restoration == wanted);
        if wanted.backup.is_none() || has_failed || is_staged {
            return;
        }

        // A failure returns in later reports as `failed_order`, which keeps this order from being tried again.
        let order = wanted.order;
        let result = self.stage(client, wanted, report).await;
        self.failure = result.err().map(|error| Failure {
            error: error.to_string(),
            order: Some(order),
            retry_at: Duration::MAX,
        });
    }

    /// Cleans up after a restore that was given up. Whatever cannot be removed now goes at the next start.
    fn abandon_restore(&mut self, report: &LauncherReport) {
        let failure = self.failure.take();
        if failure.is_some() || report.staged.is_some() {
            self.finish().ok();
        }
    }

    /// Reports a step of a shutdown until the agent has nothing more to do in it. Returns a message about any export.
    pub(super) async fn report_shutdown(&self, client: &Client, step: Shutdown) -> Option<String> {
        // Only the data of a server that has exited can be exported, and only by some drivers.
        let can_export_now = step == Shutdown::Exited && self.snapshots.can_export();
        let described = if can_export_now {
            self.describe_stopped()
        } else {
            self.describe()
        };
        // `is_running` says that this launcher has started the server, so it stays true after the exit.
        let report = LauncherReport {
            is_running: true,
            shutdown: Some(step),
            ..described
        };

        // Without a response, or without a part in a last backup, there is nothing more to do. `Wait` means that the
        // agent is deciding, or taking the backup itself. The only other instruction asks for an export.
        loop {
            let instruction = send(client, &report).await?;
            if instruction.last_backup? != LastBackup::Wait {
                break;
            }
            tokio::time::sleep(URGENT_INTERVAL).await;
        }

        if !can_export_now {
            return None;
        }
        Some(self.export(client, &report).await)
    }

    /// Backs up the stopped server's data through the agent, and returns the result as a message.
    async fn export(&self, client: &Client, report: &LauncherReport) -> String {
        let uploaded_chunks = Arc::new(AtomicU64::new(0));
        let upload = self.upload_export(client, uploaded_chunks.clone());

        // Writing the export changes the volume's free space, and uploading it counts chunks.
        let mut previous = None;
        let measure_progress = || {
            let free_bytes = mounts::free_bytes(&self.server.dirs.dir).ok();
            let progress = (free_bytes, uploaded_chunks.load(Ordering::Relaxed));
            if previous.is_some_and(|previous| previous != progress) {
                systemd::extend_timeout(EXPORT_STALL_TIMEOUT);
            }
            previous = Some(progress);
            progress
        };

        let work = Box::pin(keep_reporting(client, report, upload));
        let result = unless_stalled(EXPORT_STALL_TIMEOUT, measure_progress, work)
            .await
            .unwrap_or_else(|| Err(io::Error::other("the backup has stalled")));
        match result {
            Ok(BackupEntry { id, .. }) => format!("took the backup {id} of the stopped server"),
            Err(error) => {
                format!("cannot back up the stopped server, whose data stays on its disk: {error}")
            }
        }
    }

    /// Exports the data to a file and uploads that to the agent, adding each chunk to `counter`.
    async fn upload_export(
        &self,
        client: &Client,
        counter: Arc<AtomicU64>,
    ) -> io::Result<BackupEntry> {
        let snapshots = self.snapshots.clone();
        let dirs = self.server.dirs.clone();
        let command = self.server.command.clone();
        let file = tokio::task::spawn_blocking(move || snapshots.export(&dirs, &command)).await??;

        let chunks = chronik_backup::read_file(file).inspect(move |_| {
            counter.fetch_add(1, Ordering::Relaxed);
        });
        client
            .upload("/v1/server/recovery/export", chunks.boxed())
            .await
            .map_err(io::Error::other)
    }

    /// Removes what a recovery has left.
    pub(super) fn finish(&self) -> Result<(), ExecError> {
        RestoreJournal::clear(&self.server.dirs.dir).map_err(|error| self.file_error(error))
    }

    /// Removes a copy that was staged before the store was given up, unless it has begun to replace the data.
    /// A recovery without a store is complete once the server may start.
    pub(super) fn discard_unused(&self) {
        let Ok(journal) = RestoreJournal::read(&self.server.dirs.dir) else {
            return;
        };
        let must_keep = journal
            .is_some_and(|journal| journal.is_moved && !journal.staged.restoration.is_local());
        if !must_keep {
            self.finish().ok();
        }
    }

    fn file_error(&self, error: io::Error) -> ExecError {
        ExecError::File {
            what: "cannot finish the recovery in",
            path: self.server.dirs.dir.clone(),
            error,
        }
    }

    /// Describes the host of a running server.
    fn describe(&self) -> LauncherReport {
        self.describe_host(self.dirs_at_start.clone())
    }

    /// Without a store, the report has only the staged data. With one, it also has `dirs`, and says whether this host is
    /// ready for a recovery. The check that the data can move, and the free space, are included only while the agent's
    /// instruction is urgent.
    fn describe_host(&self, dirs: LauncherReport) -> LauncherReport {
        let staged = RestoreJournal::read(&self.server.dirs.dir)
            .ok()
            .flatten()
            .map(|journal| journal.staged);
        if !self.has_store {
            return LauncherReport {
                is_running: true,
                staged,
                ..LauncherReport::default()
            };
        }

        let is_urgent = self.is_urgent == Some(true);
        let mut readiness = self.snapshots.check_tools(&self.server.command);
        if readiness.is_ok() && is_urgent {
            let may_run = true;
            readiness = self.check_movable(may_run);
        }

        // A present problem takes precedence over the last task's failure.
        let (error, failed_order) = match (readiness, &self.failure) {
            (Err(error), _) => (Some(error.to_string()), None),
            (Ok(()), Some(failure)) => (Some(failure.error.clone()), failure.order),
            (Ok(()), None) => (None, None),
        };

        LauncherReport {
            is_running: true,
            staged,
            error,
            failed_order,
            version: self.snapshots.version(&self.server.command).map(Into::into),
            // This tells the agent that this release of `exec` can stage a backup while the server runs.
            can_prepare: true,
            can_export: self.snapshots.can_export() && !self.has_exported,
            free_bytes: is_urgent.then(|| self.bytes_for_staging()),
            ..dirs
        }
    }

    /// Returns the space that a staged copy may take. Free space that cannot be measured counts as unlimited.
    fn bytes_for_staging(&self) -> u64 {
        let free_bytes = mounts::free_bytes(&self.server.dirs.dir).unwrap_or(u64::MAX);
        free_bytes.saturating_sub(self.snapshots.overhead_bytes())
    }

    /// Describes the host of a stopped server, and its data.
    fn describe_stopped(&self) -> LauncherReport {
        let found = self.server.data.inspect();
        let mut is_unreadable = found.is_err();
        let server_id = match found {
            Ok(found) if found.has_state => Some(found.server_id),
            Ok(_) | Err(_) => None,
        };

        let mut position = StoredPosition::default();
        // The position in the log lets the agents compare the copies, which they do here only with a store.
        if server_id.is_some() && self.has_store {
            match self.snapshots.stored_position(&self.server.dirs) {
                Ok(stored) => position = stored,
                Err(_) => is_unreadable = true,
            }
        }

        LauncherReport {
            server_id,
            is_unreadable,
            index: position.index,
            log_end: position.log_end,
            is_running: false,
            ..self.describe_host(describe_dirs(&self.server.dirs))
        }
    }

    /// Checks that the old data can be moved aside, because it would be too late to find that out once the recovery is
    /// committed. If the server `may_run`, the checks that need it stopped are left out.
    fn check_movable(&self, may_run: bool) -> io::Result<()> {
        if !self.server.dirs.dir.exists() {
            return Ok(());
        }

        let entries = self.server.entries()?;
        let needed = self.server.needed_paths(&self.server.info);
        if may_run {
            entries.check_paths(&needed)
        } else {
            entries.check_replaceable(&needed)
        }
    }

    /// Stages a new cluster beside the data, and keeps reporting to the agent meanwhile.
    async fn stage(
        &mut self,
        client: &Client,
        restoration: Restoration,
        mut report: LauncherReport,
    ) -> io::Result<String> {
        self.check_movable(report.is_running)?;
        // A backup may take the place of data that an earlier recovery has left behind.
        if restoration.backup.is_some() {
            unsupervised_run::check_movable(&self.server, self.history)?;
        }

        // `prepare` begins by removing whatever was staged before.
        report.staged = None;
        let mut work = Box::pin(self.prepare(client, restoration));
        if let Ok(result) = timeout(LONG_ATTEMPT, keep_reporting(client, &report, &mut work)).await
        {
            return result;
        }

        // The agent cancels the recovery if the last attempt's error stays in the reports. An attempt that has run this
        // long counts as progress, so the error is withdrawn, but only for the first few such attempts.
        if self.long_attempts < MAX_LONG_ATTEMPTS {
            report.error = None;
        }
        let result = keep_reporting(client, &report, work).await;
        self.long_attempts += 1;
        result
    }

    /// Builds the new cluster's data from a backup or from the server's own data, and records it in the journal.
    async fn prepare(&self, client: &Client, restoration: Restoration) -> io::Result<String> {
        let dir = &self.server.dirs.dir;
        // This removes the journal and the copies of any earlier attempt.
        RestoreJournal::clear(dir)?;
        let download = restore_journal::download_path(dir)?;

        // A backup may lack the agent's user, so its login is requested. The server's own data already has that user.
        let login = if restoration.is_local() {
            None
        } else {
            let response = client
                .post_slow("/v1/server/recovery/login", &restoration)
                .await;
            Some(response.map_err(io::Error::other)?)
        };

        if let Some(id) = &restoration.backup {
            let file = File::options()
                .write(true)
                .create_new(true)
                .mode(0o600)
                .open(&download)?;
            let fetched = client
                .download("/v1/server/recovery/backup", &restoration, file)
                .await;
            fetched.map_err(|error| {
                io::Error::other(format!("cannot download the backup {id}: {error}"))
            })?;
        }

        let node: api::LocalAgentInfo = client
            .get_json("/v1/self")
            .await
            .map_err(io::Error::other)?;
        let token = ClusterId::from(rand::random::<[u8; 16]>());
        let job = RestoreJob {
            dirs: self.server.dirs.clone(),
            snapshot: restoration.backup.is_some().then(|| download.clone()),
            name: self.server.info.config.node_name.to_string(),
            endpoints: node.endpoints.clone(),
            token: token.to_string(),
            etcd_cluster: self
                .predecessor(&restoration)
                .map(|id| id.successor(rand::random())),
            // Clients may have seen later revisions than the copy has, in each generation since it was current.
            revision_bump: REVISION_BUMP * u64::from(restoration.generations),
            backed_up_index: backed_up_index(client, &restoration).await,
            command: self.server.command.clone(),
            set: self.server.configuration.set().to_vec(),
            login,
        };
        let snapshots = self.snapshots.clone();
        let identity = tokio::task::spawn_blocking(move || snapshots.prepare(&job)).await?;
        fs::remove_file(download).ok();

        // If the staged data identifies its server, the cluster id follows from that.
        let server_id = identity?.and_then(|identity| identity.server_id(self.kind));
        let cluster_name = &self.server.info.config.cluster;
        let cluster_id = server_id
            .and_then(|server_id| ClusterId::of_server_data(cluster_name, &server_id))
            .unwrap_or(token);

        let journal = RestoreJournal::new(Staged {
            restoration,
            cluster_id,
            is_installed: false,
        });
        journal.write(dir)?;
        Ok(format!(
            "staged the restored data as the cluster {cluster_id}"
        ))
    }

    /// Returns the etcd cluster that `restoration` replaces: the store's, or else that of the local data.
    fn predecessor(&self, restoration: &Restoration) -> Option<EtcdClusterId> {
        let identity = self.server.data.identity();
        let Some(local) = identity.and_then(|me| me.group.parse::<EtcdClusterId>().ok()) else {
            return self.replaces;
        };
        let recorded = self.replaces.unwrap_or(local);

        // Either may be outdated. A store that takes no part in the recovery may also belong to another cluster.
        let is_record_wrong =
            local.succeeds(recorded) || (restoration.is_local() && !recorded.succeeds(local));
        Some(if is_record_wrong { local } else { recorded })
    }

    /// Moves any data aside, and returns the end of a sentence that says where it went. The text is empty if there was
    /// no data.
    fn move_aside(&self, report: &LauncherReport) -> io::Result<String> {
        let entries = self.server.entries()?;
        // Without a driver that reads the data, a missing server id means that the directory holds no data.
        let is_blank =
            report.server_id.is_none() && matches!(self.server.data, DataDir::Generic { .. });
        if is_blank || entries.is_empty() {
            return Ok(String::new());
        }

        let copies = entries.replace(&self.server.needed_paths(&self.server.info), now())?;
        Ok(format!(
            "; moved the old data to {}",
            old_data::list_copies(&copies)
        ))
    }

    fn install(&self, mut journal: RestoreJournal) -> io::Result<()> {
        journal.is_moved = true;
        journal.write(&self.server.dirs.dir)?;
        self.snapshots.install(&self.server.dirs)?;
        journal.staged.is_installed = true;
        journal.write(&self.server.dirs.dir)
    }
}

/// Returns the highest index among the store's backups. A recovery goes on without it if they cannot be listed.
async fn backed_up_index(client: &Client, restoration: &Restoration) -> Option<u64> {
    if restoration.is_local() {
        return None;
    }

    let list: BackupList = client.get_json("/v1/backups").await.ok()?;
    list.backups.iter().filter_map(|backup| backup.index).max()
}

/// Repeats `report` until `work` is done.
async fn keep_reporting<T>(
    client: &Client,
    report: &LauncherReport,
    work: impl Future<Output = T>,
) -> T {
    let reporting = async {
        loop {
            send(client, report).await;
            tokio::time::sleep(REPORT_INTERVAL).await;
        }
    };
    tokio::select! {
        result = work => result,
        never = reporting => never,
    }
}
