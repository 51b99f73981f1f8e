//! Implements `maintenance run`, `restart`, `acquire` and `release`.

use std::{
    ffi::OsString,
    io,
    os::unix::process::ExitStatusExt as _,
    path::Path,
    pin::{Pin, pin},
    time::Duration,
};

use chronik_core::{
    escape::shown,
    turn::{State, Until},
};
use chronik_node::{
    api::maintenance::{DEFAULT_TURN_TIMEOUT, TurnRequest, TurnStatus},
    api::{maintenance::parse_duration, restart_owner::RestartOwner},
};
use chronik_os::{clock::now, shutdown};
use clap::Args;
use futures_util::{FutureExt as _, future::FusedFuture};
use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, set_child_subreaper, wait};
use tokio::time::sleep;

use crate::cli::{
    api_flags::ApiFlags,
    client::{Client, ClientError, with_query},
    error::CliError,
    output::{Completion, Outcome, Output},
};

const PATH: &str = "/v1/maintenance/turn";
const NOT_SUPERVISED: &str = "no server runs directly under a current `exec` on this host: pass the command that \
                              restarts it to `maintenance run` instead, and stop Chronik only with SIGKILL";
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Time for which an agent that does not respond counts as restarting.
const RESTART_TIME: Duration = Duration::from_secs(60);
/// Delay before a hint is printed, if the agent gives neither a grant nor a reason.
const SILENCE: Duration = Duration::from_secs(30);
/// Time that a turn gets to end if it was already overdue at its release.
const LATE_RELEASE_TIME: Duration = Duration::from_secs(30);
/// The exit code of a shell that cannot run a command.
const NOT_RUN: u8 = 127;
/// A shell adds this to the number of the signal that killed a command.
const KILLED: u8 = 128;

#[derive(Debug, Args)]
pub(super) struct AcquireArgs {
    #[command(flatten)]
    at: ApiFlags,
    /// Time within which the host must be back. After it, the host may be replaced, and no other gets a turn
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, default_value = DEFAULT_TURN_TIMEOUT)]
    timeout: Duration,
    /// Exit with code 3 if the turn is not granted within this time [default: no limit]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    wait: Option<Duration>,
    /// Take the turn even if a restart of this server can make its data unreadable, as with Chronik
    #[arg(long)]
    i_will_lose_data: bool,
}

#[derive(Debug, Args)]
pub(super) struct RunArgs {
    #[command(flatten)]
    turn: AcquireArgs,
    /// Keep the turn until the host has rebooted. A reboot through systemd is detected without this flag
    #[arg(long)]
    reboot: bool,
    /// The command and its arguments
    #[arg(required = true, trailing_var_arg = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

#[derive(Debug, Args)]
pub(super) struct ReleaseArgs {
    #[command(flatten)]
    at: ApiFlags,
    /// Stop waiting for this host, which has not come back, and let the others continue
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
}

impl AcquireArgs {
    fn request(&self, owner: String, until: Until) -> TurnRequest {
        let timeout = Some(humantime::format_duration(self.timeout).to_string());
        TurnRequest {
            owner,
            timeout,
            until,
            i_will_lose_data: self.i_will_lose_data,
        }
    }
}

pub(super) async fn acquire(
    args: &AcquireArgs,
    output: &mut Output<'_>,
) -> Result<Outcome, CliError> {
    let request = args.request("maintenance acquire".to_owned(), Until::Released);
    let client = args.at.client()?;
    let before: TurnStatus = client.get_json(PATH).await?;
    let was_held = before.state == State::Granted && before.owner.as_ref() == Some(&request.owner);

    let waited = await_grant(&client, &request, args.wait, output).await?;
    // The server may already have been stopped on the first answer.
    if waited != Outcome::Done && !was_held {
        withdraw(&client, &request).await;
    }
    Ok(waited)
}

/// Takes a turn in which the agent has `exec` restart the server, and waits until that is current again. The agent
/// releases the turn itself.
pub(super) async fn restart(
    args: &AcquireArgs,
    output: &mut Output<'_>,
) -> Result<Outcome, CliError> {
    let client = args.at.client()?;
    let before: TurnStatus = client.get_json(PATH).await?;
    let Some(launch) = before.launch else {
        say(output, NOT_SUPERVISED);
        return Ok(Outcome::Failed);
    };

    let request = args.request(RestartOwner::Command.name(launch), Until::Exit);
    let waited = await_grant(&client, &request, args.wait, output).await?;
    if waited != Outcome::Done {
        withdraw(&client, &request).await;
        return Ok(waited);
    }

    loop {
        sleep(POLL_INTERVAL).await;
        let status = retry(async || client.get_json(PATH).await).await?;
        if status.owner.as_ref() == Some(&request.owner) {
            continue;
        }

        if status.launch == Some(launch) {
            say(
                output,
                "the turn was withdrawn before the server could restart; repeat the command",
            );
            return Ok(Outcome::Failed);
        }
        return await_end(&client, output).await;
    }
}

/// Releases this host's turn, and waits until its server is current again, or fails if that is overdue. With `--node`,
/// it instead tells the cluster to stop waiting for that host, and returns at once.
pub(super) async fn release(
    args: &ReleaseArgs,
    output: &mut Output<'_>,
) -> Result<Outcome, CliError> {
    let client = args.at.client()?;
    let path = with_query(PATH, args.node.clone().map(|node| ("node", node)));

    let before = retry(async || client.get_json(PATH).await).await?;
    if args.node.is_none() && before.state == State::Idle {
        say(output, "this host has no turn");
        return Ok(Outcome::Done);
    }

    retry(async || client.delete(&path).await).await?;

    let Some(node) = &args.node else {
        return await_end(&client, output).await;
    };
    say(
        output,
        &format!("the other hosts no longer wait for {node}, unless it still uses its turn"),
    );
    Ok(Outcome::Done)
}

/// Waits for this host's turn, runs the command during it, and ends the turn. A command's nonzero exit code becomes
/// that of this process. An `interrupt` during the command sends it SIGTERM, and the turn is then ended as usual.
pub(super) async fn run(
    args: &RunArgs,
    output: &mut Output<'_>,
    interrupt: impl Future<Output = ()>,
) -> Result<Completion, CliError> {
    let client = args.turn.at.client()?;
    let mut interrupt = pin!(interrupt.fuse());
    // A process id alone can recur after a reboot, and in each container.
    let owner = format!(
        "maintenance run (process {}, {:04x})",
        std::process::id(),
        rand::random::<u16>()
    );
    let request = args.turn.request(owner, Until::Exit);

    let waited = tokio::select! {
        outcome = await_grant(&client, &request, args.turn.wait, output) => outcome?,
        () = &mut interrupt => Outcome::Stopped,
    };
    // The wait has timed out or was interrupted, so withdraw the request without running the command.
    if waited != Outcome::Done {
        withdraw(&client, &request).await;
        return Ok(waited.into());
    }

    let executed = tokio::select! {
        code = execute(args, interrupt.as_mut()) => code,
        // Repeating the request tells the agent that the command still runs.
        never = renew(&client, &request) => never,
    };
    let code = match executed {
        Ok(code) => code,
        Err(error) => {
            let program = Path::new(&args.command[0]).display();
            say(output, &format!("cannot run {program}: {error}"));
            NOT_RUN
        }
    };

    let outcome = tokio::select! {
        outcome = end_turn(args, &client, request, code, output) => outcome?,
        () = interrupt => Outcome::Stopped,
    };
    Ok(Completion {
        exit_code: (code != 0).then_some(code),
        ..outcome.into()
    })
}

/// Releases the turn after the command has exited with `code`, or extends it over a reboot. It is extended whatever the
/// code if systemd has a shutdown pending. Only a release after a success waits for the server to be current again.
async fn end_turn(
    args: &RunArgs,
    client: &Client,
    mut request: TurnRequest,
    code: u8,
    output: &mut Output<'_>,
) -> Result<Outcome, CliError> {
    // A code above `KILLED` means that a signal ended the command. It may have succeeded all the same, because the
    // reboot itself can kill it.
    let may_have_succeeded = code == 0 || code > KILLED;
    let asks_for_reboot = args.reboot || is_reboot(&args.command);
    if (may_have_succeeded && asks_for_reboot) || shutdown::is_pending().await {
        request.until = Until::Reboot;
        // If the agent has already stopped, its next start releases the turn all the same.
        client.put::<TurnStatus>(PATH, &request).await.ok();
        say(
            output,
            "the turn lasts until this host has rebooted and its server is current",
        );
        return Ok(Outcome::Done);
    }

    if code != 0 {
        let failure_path = with_query(PATH, [("failed", request.owner.clone())]);
        // Report the failure. The release below follows even if that fails.
        client.delete::<TurnStatus>(&failure_path).await.ok();
    }
    let path = release_path(&request);
    retry(async || client.delete(&path).await).await?;

    if code == 0 {
        return await_end(client, output).await;
    }
    say(
        output,
        "the command failed; if this server is down, the commands that wait on other hosts are \
         cancelled",
    );
    Ok(Outcome::Failed)
}

/// Withdraws a request that was not granted. If that fails, it lapses by itself.
async fn withdraw(client: &Client, request: &TurnRequest) {
    client
        .delete::<TurnStatus>(&release_path(request))
        .await
        .ok();
}

/// Returns the path that releases the turn of this request's owner, and no other.
fn release_path(request: &TurnRequest) -> String {
    with_query(PATH, [("owner", request.owner.clone())])
}

/// Repeats `request` until the turn is granted or `limit` has passed, and prints each new reason to wait.
async fn await_grant(
    client: &Client,
    request: &TurnRequest,
    limit: Option<Duration>,
    output: &mut Output<'_>,
) -> Result<Outcome, CliError> {
    let mut status: TurnStatus = client.put(PATH, request).await?;
    let start = now();
    let mut last_reason = None;

    while status.state != State::Granted {
        let mut reason = status.reason;
        // If the agent has given no reason at all for `SILENCE`, print the likely one.
        let is_unexplained = last_reason.is_none() && now() >= start + SILENCE;
        if reason.is_none() && is_unexplained {
            reason = Some(String::from(
                "no turn has been granted yet; the leader's agent must be running",
            ));
        }
        if let Some(reason) = reason
            && last_reason.as_ref() != Some(&reason)
        {
            say(output, &reason);
            last_reason = Some(reason);
        }

        if limit.is_some_and(|limit| now() >= start + limit) {
            say(output, "the turn was not granted within --wait");
            return Ok(Outcome::TimedOut);
        }

        sleep(POLL_INTERVAL).await;
        status = retry(async || client.put(PATH, request).await).await?;
    }

    say(output, "it is this host's turn");
    Ok(Outcome::Done)
}

/// Waits until the released turn has ended, which it does once the server is current again.
async fn await_end(client: &Client, output: &mut Output<'_>) -> Result<Outcome, CliError> {
    let earliest_failure = now() + LATE_RELEASE_TIME;
    loop {
        let status = retry(async || client.get_json(PATH).await).await?;
        match status.state {
            State::Recovering => sleep(POLL_INTERVAL).await,
            // The turn may have timed out before its release, so the server still gets some time to come back.
            State::Overdue if now() < earliest_failure => sleep(POLL_INTERVAL).await,
            State::Overdue => {
                let reason = status.reason.as_deref();
                say(
                    output,
                    reason.unwrap_or("the server has not come back in time"),
                );
                return Ok(Outcome::Failed);
            }
            // `Waiting` and `Granted` belong to a newer request on this host, so the released turn is over.
            State::Idle | State::Waiting | State::Granted => {
                say(output, "the turn has ended");
                return Ok(Outcome::Done);
            }
        }
    }
}

/// Tells the agent that the command still runs. The command may itself restart the agent.
async fn renew(client: &Client, request: &TurnRequest) -> ! {
    loop {
        sleep(POLL_INTERVAL).await;
        client.put::<TurnStatus>(PATH, request).await.ok();
    }
}

/// Runs the command, and returns its exit code as a shell would. On `interrupt`, it sends SIGTERM to the command, and
/// waits for it and, for up to the turn's timeout, for the processes that it has started.
async fn execute(
    RunArgs { command, turn, .. }: &RunArgs,
    interrupt: Pin<&mut impl FusedFuture<Output = ()>>,
) -> io::Result<u8> {
    let mut child = tokio::process::Command::new(&command[0])
        .args(&command[1..])
        .spawn()?;
    let pid = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?));

    let status = tokio::select! {
        status = child.wait() => status?,
        () = interrupt => {
            // If the command is a shell, it dies at once, while the update that it started goes on. As a subreaper,
            // this process inherits such orphans, and can wait for them.
            set_child_subreaper(Some(getpid())).ok();
            if let Some(pid) = pid {
                kill_process(pid, Signal::TERM).ok();
            }
            let status = child.wait().await?;

            // Its orphans are now children of this process. `wait` fails once none is left.
            let deadline = now() + turn.timeout;
            while wait(WaitOptions::NOHANG).is_ok() && now() < deadline {
                sleep(POLL_INTERVAL).await;
            }
            status
        }
    };

    let code = status
        .code()
        .or(status.signal().map(|signal| i32::from(KILLED) + signal));
    Ok(code.and_then(|code| code.try_into().ok()).unwrap_or(1))
}

/// Recognises the usual reboot commands, also where the init system cannot be asked.
fn is_reboot(command: &[OsString]) -> bool {
    let words: Vec<_> = command
        .iter()
        .filter_map(|word| Path::new(word).file_name()?.to_str())
        .collect();
    let words = words.strip_prefix(&["sudo"]).unwrap_or(&words);
    matches!(
        words.strip_prefix(&["systemctl"]).unwrap_or(words),
        ["reboot" | "soft-reboot" | "kexec" | "poweroff"] | ["shutdown", "-r" | "-h", ..]
    )
}

async fn retry(
    request: impl AsyncFn() -> Result<TurnStatus, ClientError>,
) -> Result<TurnStatus, ClientError> {
    let deadline = now() + RESTART_TIME;
    loop {
        match request().await {
            Err(error) if error.is_transient() && now() < deadline => sleep(POLL_INTERVAL).await,
            result => return result,
        }
    }
}

/// Reports progress. A closed terminal must not keep the turn from being released.
fn say(output: &mut Output<'_>, text: &str) {
    writeln!(output.err, "{}", shown(text)).ok();
}
