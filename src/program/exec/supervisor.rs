//! Runs the server as a child process, so that a recovery, a defragmentation or a turn can stop it. The agent cannot:
//! it is usually another user, or in another container.

use std::{
    ffi::{OsStr, OsString},
    io::{self, Write as _},
    os::{
        linux::net::SocketAddrExt as _,
        unix::{
            ffi::OsStrExt as _,
            net,
            process::{CommandExt as _, ExitStatusExt as _},
        },
    },
    path::{Path, PathBuf},
    process::{Command, ExitStatus},
    sync::Arc,
    time::Duration,
};

use chronik_core::escape::shown;
use chronik_node::api::server_launch::LaunchReport;
use chronik_os::signals;
use chronik_rules::disaster_recovery::Shutdown;
use futures_util::future::{BoxFuture, select_all};
use nix::sys::signal::{SIGINT, SIGTERM, SigSet, SigmaskHow};
use rustix::{
    fs::{Access, access},
    param::linux_execfn,
    process::{Pid, Signal, getpid, getppid, kill_process, set_parent_process_death_signal},
};
use tokio::{
    net::UnixDatagram,
    process::Child,
    signal::unix::{self, SignalKind},
    time::{sleep, timeout},
};

use super::{
    disk_report,
    launch_report::{self, RESTARTED_FOR},
    local_server::LocalServer,
    process_tree,
    recorder::Recorder,
    recovery::Restorer,
    resume_record::ResumeRecord,
    seat_watch::SeatWatch,
    space,
    tls::{ServerTls, has_started_badly},
    unsupervised_run,
};
use crate::cli::{
    api_flags::ApiFlags, client::KeepAlive, output::Output, this_program::this_program,
};

const FORWARDED: [Signal; 6] = [
    Signal::TERM,
    Signal::INT,
    Signal::HUP,
    Signal::QUIT,
    Signal::USR1,
    Signal::USR2,
];
const STOPPING: [Signal; 2] = [Signal::TERM, Signal::INT];
/// How long a last backup may keep a server running, so that it can still stop within a pod's default grace period.
const LIVE_BACKUP_TIMEOUT: Duration = Duration::from_secs(20);
const FAREWELL_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a server may take to stop before it is killed, except for a recovery. It suits a spare that stops for a
/// defragmentation, which has no clients and survives a kill.
const SPARE_STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a server may take to stop in its turn, as in the Compose recipe.
const TURN_STOP_TIMEOUT: Duration = Duration::from_secs(60);
/// The variable that counts the restarts of an etcd that has started badly.
const BAD_STARTS: &str = "CHRONIK_EXEC_BAD_STARTS";
const MAX_BAD_STARTS: u32 = 10;
const NOTIFY_SOCKET: &str = "NOTIFY_SOCKET";

/// A server that runs as a child.
pub(super) struct Supervised {
    pub(super) server: Arc<LocalServer>,
    pub(super) restorer: Option<Box<Restorer>>,
    pub(super) tls: Option<Box<ServerTls>>,
    pub(super) recorder: Option<Box<Recorder>>,
    /// Work of the driver's that runs beside the server.
    pub(super) companion: Option<BoxFuture<'static, ()>>,
    pub(super) launch: Option<LaunchReport>,
    pub(super) seats: Option<Box<SeatWatch>>,
}

impl Supervised {
    /// Returns true if anything must run beside the server.
    pub(super) fn has_work(&self) -> bool {
        self.restorer.is_some()
            || self.tls.is_some()
            || self.recorder.is_some()
            || self.companion.is_some()
            || self.launch.is_some()
    }
}

/// The server's process, and the signals that are meant for it.
struct Server {
    child: Child,
    listeners: Vec<unix::Signal>,
    /// True if every stop is by SIGKILL, because the server's own shutdown loses data.
    is_stopped_by_kill: bool,
}

/// What ends a wait for the server.
enum Interruption {
    Exited(io::Result<ExitStatus>),
    /// This signal asks `exec` to stop, and has not been passed on.
    Stop(Signal),
}

/// Why the server must stop, after which `exec` starts again.
enum RestartCause {
    /// etcd rejects the plain clients that it should serve.
    BadStart,
    /// A recovery, the agent's decision or a newer cluster forbids it to run. It has this long to stop.
    Objection(Duration),
    Defragmentation(space::Defragmentation),
    /// The host has the turn to restart it, for this purpose.
    Turn(String),
}

/// Runs `server`, and exits with its status. If it must be stopped for a `RestartCause`, starts `exec` again instead.
pub(super) async fn run(
    server: &Command,
    mut supervised: Supervised,
    api: &ApiFlags,
    output: &mut Output<'_>,
) -> io::Result<!> {
    check_program(server)?;
    let guard = supervised.server.start_guard.as_ref();
    let is_stopped_by_kill =
        guard.is_some_and(|guard| guard.is_stopped_by_kill(&supervised.server.command));
    if let Some(launch) = &mut supervised.launch
        && let Some(guard) = guard
    {
        launch.stops_safely = is_stopped_by_kill;
        let outputs = supervised.server.configuration.outputs();
        launch.has_replacement_settings = guard.has_replacement_settings(server, outputs);
    }

    let listeners = FORWARDED
        .iter()
        .map(|forwarded| signals::listen(SignalKind::from_raw(forwarded.as_raw())))
        .collect::<io::Result<Vec<_>>>()?;

    // The child is this program again, which ties its life to this process and then becomes the server.
    let mut command = this_program();
    command.args(["exec", "--parent", &std::process::id().to_string(), "--"]);
    command.arg(server.get_program()).args(server.get_args());
    command.env_clear().envs(
        server
            .get_envs()
            .filter_map(|(name, value)| Some((name, value?))),
    );

    // Under systemd, the child's readiness and watchdog messages are passed on, because it is not the main process.
    let relay = relay_notifications(notification_socket(&mut command)?);
    let server = Server {
        child: spawn(command, is_stopped_by_kill)?,
        listeners,
        is_stopped_by_kill,
    };

    let companion = run_companion(supervised.companion.take());
    tokio::select! {
        status = server.supervise(supervised, api, output) => exit_like(status?),
        never = relay => never,
        never = companion => never,
    }
}

/// A server that must be stopped by SIGKILL inherits SIGTERM and SIGINT as blocked. Ctrl-C and some supervisors send them to
/// the whole process group.
fn spawn(command: Command, is_stopped_by_kill: bool) -> io::Result<Child> {
    let blocked = if is_stopped_by_kill {
        SIGTERM | SIGINT
    } else {
        SigSet::empty()
    };

    let own_mask = blocked.thread_swap_mask(SigmaskHow::SIG_BLOCK)?;
    let child = tokio::process::Command::from(command).spawn();
    own_mask.thread_set_mask()?;
    child
}

async fn run_companion(companion: Option<BoxFuture<'static, ()>>) -> ! {
    if let Some(companion) = companion {
        companion.await;
    }
    std::future::pending().await
}

impl Server {
    /// Returns the server's status once it has exited by itself or on a signal. If it must be stopped for another reason,
    /// replaces this process with a new `exec`.
    async fn supervise(
        mut self,
        supervised: Supervised,
        api: &ApiFlags,
        output: &mut Output<'_>,
    ) -> io::Result<ExitStatus> {
        let Supervised {
            server,
            mut restorer,
            tls,
            recorder,
            launch,
            mut seats,
            ..
        } = supervised;
        // In a bad start, etcd comes up without serving the plain clients that `--tls-allow-plain` admits.
        let bad_starts = std::env::var_os(BAD_STARTS)
            .and_then(|count| count.to_str()?.parse().ok())
            .unwrap_or(0);

        let objection = Box::pin(await_objection(
            &server,
            restorer.as_deref_mut(),
            recorder,
            api,
        ));
        let pid = self.child.id();
        let renewal = async {
            match (tls, pid) {
                (Some(tls), Some(pid)) => Box::pin(tls.renew(&server, pid, api, output)).await,
                _ => std::future::pending().await,
            }
        };
        let watching = async {
            tokio::select! {
                true = Box::pin(has_started_badly(&server)), if bad_starts < MAX_BAD_STARTS => {
                    RestartCause::BadStart
                }
                never = renewal => never,
                stop_timeout = objection => RestartCause::Objection(stop_timeout),
                job = space::watch(&server, api) => RestartCause::Defragmentation(job),
                purpose = Box::pin(launch_report::watch(launch, seats.as_deref_mut(), &server, api)) => RestartCause::Turn(purpose),
            }
        };

        let outcome = self.during(watching).await;
        // The server may have written its first data just before it ended.
        if matches!(outcome, Err(Interruption::Exited(_)))
            && let Some(seats) = &mut seats
            && let Ok(client) = api.client()
        {
            Box::pin(seats.report_first_data(&server, &client)).await;
        }
        match outcome {
            Ok(cause) => self.restart(cause, &server, bad_starts, api, output).await,
            Err(Interruption::Exited(status)) => status,
            Err(Interruption::Stop(_)) if self.is_stopped_by_kill => {
                self.kill().await?;
                Ok(ExitStatus::default())
            }
            // A last backup needs a store. Without one, the signal is only passed on.
            Err(Interruption::Stop(signal)) => {
                let status = match &restorer {
                    Some(restorer) if restorer.has_store => {
                        Box::pin(self.shut_down(signal, restorer, api, output)).await?
                    }
                    Some(_) | None => self.stop(signal, std::future::pending::<()>).await?,
                };
                record_stop(&server, status).await;
                Ok(status)
            }
        }
    }

    /// Stops the server, runs any defragmentation, and replaces this process with a new `exec`. Returns a successful
    /// status instead if a signal asks `exec` to stop meanwhile.
    async fn restart(
        &mut self,
        cause: RestartCause,
        server: &Arc<LocalServer>,
        bad_starts: u32,
        api: &ApiFlags,
        output: &mut Output<'_>,
    ) -> io::Result<ExitStatus> {
        let is_bad_start = matches!(cause, RestartCause::BadStart);
        if is_bad_start {
            writeln!(
                output.err,
                "chronik-agent: restarting etcd, which rejects its plain clients"
            )
            .ok();
        }

        let mut turn_purpose = None;
        if let RestartCause::Turn(purpose) = &cause {
            writeln!(
                output.err,
                "chronik-agent: restarting the server for {}",
                shown(purpose)
            )
            .ok();
            turn_purpose = Some(purpose.clone());
        }

        let stop_timeout = match cause {
            RestartCause::Turn(_) => TURN_STOP_TIMEOUT,
            RestartCause::Objection(stop_timeout) => stop_timeout,
            RestartCause::BadStart | RestartCause::Defragmentation(_) => SPARE_STOP_TIMEOUT,
        };
        let mut interruption = Ok(());
        if !self.is_stopped_by_kill {
            // The wait ends early if the server exits or `exec` receives a stop signal.
            send_signal(&self.child, Signal::TERM);
            interruption = self.during(sleep(stop_timeout)).await;
        }
        let status = self.kill().await?;
        record_stop(server, status).await;
        if let Err(Interruption::Stop(_)) = interruption {
            return Ok(ExitStatus::default());
        }

        if let RestartCause::Defragmentation(defragmentation) = cause {
            tokio::select! {
                biased;
                () = await_signal(&mut self.listeners, &STOPPING) => return Ok(ExitStatus::default()),
                () = defragmentation.run(api) => {}
            }
        }

        let mut variables = Vec::new();
        if is_bad_start {
            variables.push((BAD_STARTS, (bad_starts + 1).to_string()));
        }
        if let Some(purpose) = turn_purpose {
            variables.push((RESTARTED_FOR, purpose));
        }
        Err(exec_again(&variables, output))
    }

    /// Kills the server, unless it has exited, and returns its status.
    async fn kill(&mut self) -> io::Result<ExitStatus> {
        if let Some(pid) = pid_of(&self.child) {
            process_tree::kill(pid);
        }
        self.child.wait().await
    }

    /// Passes on `signal`, and repeats `work` until the server has exited.
    async fn stop<F: Future>(
        &mut self,
        signal: Signal,
        work: impl Fn() -> F,
    ) -> io::Result<ExitStatus> {
        send_signal(&self.child, signal);
        loop {
            match self.during(work()).await {
                Err(Interruption::Exited(status)) => return status,
                Err(Interruption::Stop(signal)) => send_signal(&self.child, signal),
                Ok(_) => {}
            }
        }
    }

    /// Stops the server, with a last backup if the agent wants one.
    async fn shut_down(
        &mut self,
        signal: Signal,
        restorer: &Restorer,
        api: &ApiFlags,
        output: &mut Output<'_>,
    ) -> io::Result<ExitStatus> {
        let report = async |step| restorer.report_shutdown(&api.client().ok()?, step).await;
        let can_export = restorer.snapshots().can_export();

        // A server whose data cannot be exported after it has stopped is backed up while it still runs. The report
        // returns once the agent is done. The timeout, a second stop signal or the server's exit ends the wait early.
        if !can_export {
            self.during(timeout(LIVE_BACKUP_TIMEOUT, report(Shutdown::Begun)))
                .await
                .ok();
        }

        let reporting =
            || async { tokio::join!(report(Shutdown::Begun), sleep(restorer.report_interval())) };
        let status = self.stop(signal, reporting).await;

        if can_export {
            // A second Ctrl-C skips the backup. SIGTERM does not, because the kubelet may send it twice.
            let interrupted = await_signal(&mut self.listeners, &[Signal::INT]);
            tokio::select! {
                reported = report(Shutdown::Exited) => {
                    if let Some(message) = reported {
                        writeln!(output.err, "{}", shown(&message)).ok();
                    }
                }
                () = interrupted => {}
            }
        }

        // This tells the agent that `exec` is exiting, so that an agent which is stopping too need not wait any longer.
        timeout(FAREWELL_TIMEOUT, report(Shutdown::Finished))
            .await
            .ok();
        status
    }

    /// Waits for `work`, and passes on the signals that do not stop the server.
    async fn during<T>(&mut self, work: impl Future<Output = T>) -> Result<T, Interruption> {
        let mut work = Box::pin(work);
        loop {
            tokio::select! {
                biased;
                signal = next_signal(&mut self.listeners) => {
                    if STOPPING.contains(&signal) {
                        return Err(Interruption::Stop(signal));
                    }
                    send_signal(&self.child, signal);
                }
                status = self.child.wait() => return Err(Interruption::Exited(status)),
                result = &mut work => return Ok(result),
            }
        }
    }
}

/// Records a clean stop, unless the server has failed or was killed. etcd raises the signal again once it has shut down.
async fn record_stop(server: &Arc<LocalServer>, status: ExitStatus) {
    let mut signals = STOPPING.iter().map(|signal| signal.as_raw());
    if status.success() || signals.any(|signal| status.signal() == Some(signal)) {
        unsupervised_run::record_clean_stop(server).await;
    }
}

/// Waits until the server must stop, and returns the time that it has for that. The restorer stops it for a recovery.
/// The recorder stops it if another voter serves a newer cluster, or if the agent finds a start without it unsafe.
/// The driver's start guard can stop it too.
async fn await_objection(
    server: &LocalServer,
    restorer: Option<&mut Restorer>,
    recorder: Option<Box<Recorder>>,
    api: &ApiFlags,
) -> Duration {
    let recovery = async {
        let Some(restorer) = restorer else {
            return std::future::pending().await;
        };
        let keep_alive = KeepAlive::default();
        loop {
            // A new client reads the API token again, which may have been rotated.
            if let Ok(client) = api.client() {
                let client = client.with_keep_alive(&keep_alive);
                let must_stop = Box::pin(restorer.watch(&client)).await;
                if must_stop {
                    return restorer.snapshots().stop_timeout();
                }
            }
            sleep(restorer.report_interval()).await;
        }
    };

    let recording = async {
        let Some(mut recorder) = recorder else {
            return std::future::pending().await;
        };
        Box::pin(recorder.run(api)).await
    };

    let guarding = async {
        let Some(guard) = &server.start_guard else {
            return std::future::pending().await;
        };
        let why = guard.objection().await;

        // Otherwise, `status` would ask for a start until the next `exec` has reported.
        if let Ok(client) = api.client() {
            Box::pin(disk_report::send_pending_start(&client)).await;
        }
        why
    };

    let objection = async {
        let why = tokio::select! {
            why = recording => why,
            why = guarding => why,
        };
        writeln!(
            io::stderr(),
            "chronik-agent: stopping the server, because {}",
            shown(&why)
        )
        .ok();
        SPARE_STOP_TIMEOUT
    };

    let stop_timeout = tokio::select! {
        time = recovery => time,
        time = objection => time,
    };

    // The resume record is deleted, so that the server cannot start again without its agent's decision.
    let dir = server.dirs.dir.clone();
    let revoking = tokio::task::spawn_blocking(move || ResumeRecord::revoke(&dir));
    // A hung disk must not keep the server running.
    timeout(FAREWELL_TIMEOUT, revoking).await.ok();
    stop_timeout
}

/// Waits for any signal. `listeners` are in the order of [`FORWARDED`].
async fn next_signal(listeners: &mut [unix::Signal]) -> Signal {
    let receiving = listeners
        .iter_mut()
        .map(|listener| Box::pin(listener.recv()));
    let (_, index, _) = select_all(receiving).await;
    FORWARDED[index]
}

/// Waits for one of the `wanted` signals, and discards any others.
async fn await_signal(listeners: &mut [unix::Signal], wanted: &[Signal]) {
    loop {
        let signal = next_signal(listeners).await;
        if wanted.contains(&signal) {
            return;
        }
    }
}

/// Replaces this process with `command`, which dies with `parent` as if the two were one process.
pub(super) fn exec_child(parent: i32, command: &[OsString]) -> io::Result<!> {
    set_parent_process_death_signal(Some(Signal::KILL))?;

    // The signal is not sent for a parent that had already exited.
    if let Some((program, arguments)) = command.split_first()
        && Pid::as_raw(getppid()) == parent
    {
        return Err(Command::new(program).args(arguments).exec());
    }
    Err(io::Error::other("its parent has exited"))
}

/// Fails if the server's program cannot be executed, which is checked here because the child cannot tell the agent. The
/// program is sought in the command's `PATH`, and then as it is given. Without a `PATH`, nothing is checked.
fn check_program(server: &Command) -> io::Result<()> {
    let Some((_, Some(path))) = server.get_envs().find(|(name, _)| *name == "PATH") else {
        return Ok(());
    };
    let check = |dir: PathBuf| access(dir.join(server.get_program()), Access::EXEC_OK);
    if std::env::split_paths(path).any(|dir| check(dir).is_ok()) {
        Ok(())
    } else {
        Ok(check(PathBuf::new())?)
    }
}

/// Replaces this process with a new `exec` that has these further `variables`. It runs the program that is now installed
/// at the path of this one, so that a restart of the server completes an upgrade.
fn exec_again(variables: &[(&str, String)], output: &mut Output<'_>) -> io::Error {
    let exec = |mut command: Command| {
        command.args(std::env::args_os().skip(1));
        command.envs(variables.iter().cloned()).exec()
    };

    // The kernel has kept the path as it was given, so a changed symbolic link counts too.
    let installed = Path::new(".").join(OsStr::from_bytes(linux_execfn().to_bytes()));
    let error = exec(Command::new(&installed));

    writeln!(
        output.err,
        "chronik-agent: warning: cannot run {}, so this `exec` keeps its version: {error}",
        installed.display()
    )
    .ok();
    exec(this_program())
}

fn pid_of(child: &Child) -> Option<Pid> {
    Pid::from_raw(child.id()?.try_into().ok()?)
}

fn send_signal(child: &Child, signal: Signal) {
    if let Some(pid) = pid_of(child) {
        // The server may just have exited.
        kill_process(pid, signal).ok();
    }
}

/// Ends this process so that a service manager sees what became of the server. As for systemd, an end by SIGTERM or SIGINT
/// is a success.
fn exit_like(status: ExitStatus) -> ! {
    if let Some(signal) = status.signal()
        && !STOPPING.map(Signal::as_raw).contains(&signal)
    {
        // The server's own signal might be handled here, or dump a useless core. PID 1 ignores this one too.
        kill_process(getpid(), Signal::KILL).ok();
        std::process::exit(128 + signal);
    }
    std::process::exit(status.code().unwrap_or(0))
}

/// Gives the server a socket in place of systemd's, which accepts notifications only from the main process.
fn notification_socket(command: &mut Command) -> io::Result<Option<UnixDatagram>> {
    if std::env::var_os(NOTIFY_SOCKET).is_none() {
        return Ok(None);
    }
    let name = format!("chronik-agent/{:x}", rand::random::<u64>());
    let socket = net::UnixDatagram::bind_addr(&net::SocketAddr::from_abstract_name(&name)?)?;
    socket.set_nonblocking(true)?;
    command
        .env(NOTIFY_SOCKET, format!("@{name}"))
        .env_remove("WATCHDOG_PID");
    UnixDatagram::from_std(socket).map(Some)
}

/// Passes on only the signs of life, because any local user can write to the socket.
async fn relay_notifications(socket: Option<UnixDatagram>) -> ! {
    let mut buffer = [0; 1024];
    while let Some(socket) = &socket
        && let Ok(length) = socket.recv(&mut buffer).await
    {
        let message = String::from_utf8_lossy(&buffer[..length]);
        for line in message
            .lines()
            .filter(|line| ["READY=1", "WATCHDOG=1"].contains(line))
        {
            sd_notify::notify(&[sd_notify::NotifyState::Custom(line)]).ok();
        }
    }
    std::future::pending().await
}
