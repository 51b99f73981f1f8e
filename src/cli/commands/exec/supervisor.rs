//! Runs the server as a child process, so that a recovery can stop it. The agent cannot: it is usually another user, or in
//! another container.

use std::{
    convert::Infallible,
    ffi::OsString,
    io,
    os::{
        linux::net::SocketAddrExt as _,
        unix::{
            net,
            process::{CommandExt as _, ExitStatusExt as _},
        },
    },
    process::{Command, ExitStatus},
    time::Duration,
};

use chronik_core::disaster_recovery::Task;
use futures_util::future::select_all;
use rustix::process::{Pid, Signal, getpid, getppid, kill_process, set_parent_process_death_signal};
use tokio::{
    net::UnixDatagram,
    process::Child,
    signal::unix::{SignalKind, signal},
    sync::Notify,
};

use super::recovery::{self, RunningReport};
use crate::cli::api_flags::ApiFlags;

const FORWARDED: [Signal; 6] =
    [Signal::TERM, Signal::INT, Signal::HUP, Signal::QUIT, Signal::USR1, Signal::USR2];
/// How long a server may take to stop before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);
const NOTIFY_SOCKET: &str = "NOTIFY_SOCKET";

/// Runs `server`, and exits with its status. If a recovery stops it, starts `exec` again instead.
pub(super) async fn run(server: &Command, report: &RunningReport, api: &ApiFlags) -> io::Result<Infallible> {
    let listeners = FORWARDED.iter().map(|it| signal(SignalKind::from_raw(it.as_raw())));
    let mut listeners = listeners.collect::<io::Result<Vec<_>>>()?;
    let mut command = this_program();
    command.args(["exec", "--parent", &std::process::id().to_string(), "--"]);
    command.arg(server.get_program()).args(server.get_args());
    command.env_clear().envs(server.get_envs().filter_map(|(name, value)| Some((name, value?))));
    let mut relay = Box::pin(relay_notifications(notification_socket(&mut command)?));
    let mut child = tokio::process::Command::from(command).spawn()?;
    let stop_request = Notify::new();
    let mut reporting = Box::pin(keep_reporting(report, api, &stop_request));
    let mut deadline = Box::pin(tokio::time::sleep(Duration::MAX));
    let (mut is_recovering, mut is_ending) = (false, false);
    loop {
        tokio::select! {
            biased;
            (_, position, _) = select_all(listeners.iter_mut().map(|it| Box::pin(it.recv()))) => {
                is_ending |= [Signal::TERM, Signal::INT].contains(&FORWARDED[position]);
                send_signal(&child, FORWARDED[position]);
            }
            status = child.wait() => {
                if is_recovering && !is_ending {
                    return Err(this_program().args(std::env::args_os().skip(1)).exec());
                }
                exit_like(status?);
            }
            () = stop_request.notified(), if !is_recovering => {
                is_recovering = true;
                send_signal(&child, Signal::TERM);
                deadline.set(tokio::time::sleep(STOP_TIMEOUT));
            }
            () = &mut deadline => {
                send_signal(&child, Signal::KILL);
                deadline.set(tokio::time::sleep(Duration::MAX));
            }
            never = &mut reporting => match never {},
            never = &mut relay => match never {},
        }
    }
}

/// Replaces this process with `command`, which dies with `parent` as if the two were one process.
pub(super) fn exec_child(parent: i32, command: &[OsString]) -> io::Result<Infallible> {
    set_parent_process_death_signal(Some(Signal::KILL))?;
    match command.split_first().filter(|_| Pid::as_raw(getppid()) == parent) {
        Some((program, arguments)) => Err(Command::new(program).args(arguments).exec()),
        None => Err(io::Error::other("its parent has exited")),
    }
}

fn this_program() -> Command {
    // After an upgrade has replaced the file, only the link still leads to it.
    let path = std::env::current_exe().ok().filter(|path| path.exists());
    Command::new(path.unwrap_or_else(|| "/proc/self/exe".into()))
}

fn send_signal(child: &Child, signal: Signal) {
    if let Some(pid) = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)) {
        // The server may just have exited.
        kill_process(pid, signal).ok();
    }
}

/// Ends this process so that a service manager sees what became of the server. As for systemd, an end by SIGTERM or SIGINT
/// is a success.
fn exit_like(status: ExitStatus) -> ! {
    let fatal = status.signal().filter(|it| ![Signal::TERM, Signal::INT].map(Signal::as_raw).contains(it));
    if fatal.is_some() {
        // The server's own signal might be handled here, or dump a useless core. PID 1 ignores this one too.
        kill_process(getpid(), Signal::KILL).ok();
    }
    std::process::exit(status.code().or(fatal.map(|signal| 128 + signal)).unwrap_or(0))
}

/// Reports until the server has exited, which takes etcd over 10 s without a leader.
async fn keep_reporting(report: &RunningReport, api: &ApiFlags, stop_request: &Notify) -> Infallible {
    loop {
        // A new client reads the API token again, which may have been rotated.
        if let Ok(client) = api.client()
            && recovery::send(&client, &report()).await == Some(Task::Stop)
        {
            stop_request.notify_one();
        }
        tokio::time::sleep(recovery::REPORT_INTERVAL).await;
    }
}

/// Gives the server a socket in place of systemd's, which accepts notifications only from the main process.
fn notification_socket(command: &mut Command) -> io::Result<Option<UnixDatagram>> {
    if std::env::var_os(NOTIFY_SOCKET).is_none() {
        return Ok(None);
    }
    let name = format!("chronik-agent/{:x}", rand::random::<u64>());
    let socket = net::UnixDatagram::bind_addr(&net::SocketAddr::from_abstract_name(&name)?)?;
    socket.set_nonblocking(true)?;
    command.env(NOTIFY_SOCKET, format!("@{name}")).env_remove("WATCHDOG_PID");
    UnixDatagram::from_std(socket).map(Some)
}

/// Passes on only the signs of life, because any local user can write to the socket.
async fn relay_notifications(socket: Option<UnixDatagram>) -> Infallible {
    let mut buffer = [0; 1024];
    while let Some(socket) = &socket
        && let Ok(length) = socket.recv(&mut buffer).await
    {
        let message = String::from_utf8_lossy(&buffer[..length]);
        for line in message.lines().filter(|line| ["READY=1", "WATCHDOG=1"].contains(line)) {
            sd_notify::notify(&[sd_notify::NotifyState::Custom(line)]).ok();
        }
    }
    std::future::pending().await
}
