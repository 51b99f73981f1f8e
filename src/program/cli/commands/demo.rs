//! Implements `demo`, which runs a few local agents to show them forming a cluster and detecting a failure.

pub(crate) mod keyboard;
pub(crate) mod node;
pub(crate) mod screen;

use std::{
    fs,
    pin::{Pin, pin},
    time::Duration,
};

use chronik_core::membership::MemberStatus;
use chronik_node::{
    api::{self, bootstrap::DecisionName},
    config::{HttpAddr, LEAVE_WITHIN},
};
use clap::Args;
use keyboard::KeyPressReader;
use node::{DemoHost, DemoServerKind};
use screen::{DemoOutputKind, Row, Screen};

use crate::cli::{
    client::Client,
    error::CliError,
    output::{Outcome, Output},
};

pub(crate) use crate::cli::error::DemoError;

/// The interval between polls of the agents, short enough to show the brief suspect state.
const REFRESH_INTERVAL: Duration = Duration::from_millis(200);
/// The timeout for polling one agent, after which the table shows it as unresponsive.
const POLL_TIMEOUT: Duration = Duration::from_millis(300);
/// How long to wait for killed processes to exit before their files are removed.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);

/// The flags of `demo`.
#[derive(Debug, Args)]
pub(crate) struct DemoArgs {
    /// Number of agents to run
    #[arg(long, default_value = "3", value_parser = clap::value_parser!(u16).range(1..=99))]
    nodes: u16,
    /// Also run a real server of this kind with each agent
    #[arg(long, value_enum)]
    server: Option<DemoServerKind>,
    /// Keep the state and logs on exit, and print their location
    #[arg(long)]
    keep: bool,
}

/// Runs a demo cluster of local processes until the user quits. Then stops them and, without `--keep`, deletes their
/// files.
pub(crate) async fn run(
    args: &DemoArgs,
    output: &mut Output<'_>,
    interrupt: impl Future<Output = ()>,
) -> Result<Outcome, CliError> {
    let mut interrupt = pin!(interrupt);
    // Poll once before starting anything. This installs the signal handler, so the agents are always stopped on exit.
    tokio::select! {
        biased;
        () = interrupt.as_mut() => return Ok(Outcome::Done),
        () = std::future::ready(()) => {}
    }

    let dir = std::env::temp_dir().join(format!("chronik-agent-demo-{}", std::process::id()));
    let mut nodes = DemoHost::start_all(args.nodes, args.server, &dir)?;
    let shown = watch(&mut nodes, output, interrupt.as_mut()).await;
    stop(&mut nodes).await;

    if args.keep {
        writeln!(output.out, "state and logs are kept in {}", dir.display())?;
    } else if let Err(error) = fs::remove_dir_all(&dir) {
        writeln!(output.err, "cannot remove {}: {error}", dir.display())?;
    }
    shown.map(|()| Outcome::Done)
}

/// Shows the state of the hosts until the user quits. On a terminal, a digit kills or restarts that host.
async fn watch(
    nodes: &mut [DemoHost],
    output: &mut Output<'_>,
    mut interrupt: Pin<&mut impl Future<Output = ()>>,
) -> Result<(), CliError> {
    let mut keys = if output.terminal {
        KeyPressReader::listen()
    } else {
        None
    };
    let output_kind = if output.terminal {
        DemoOutputKind::Terminal
    } else {
        DemoOutputKind::Pipe
    };
    let mut screen = Screen::new(output_kind, usage_hints(nodes, keys.is_some()));

    loop {
        // Without a keyboard, nothing can restart a host.
        if keys.is_none() && nodes.iter_mut().all(|node| node.exit_status().is_some()) {
            let last = nodes
                .first()
                .map_or_else(String::new, DemoHost::last_log_line);
            return Err(DemoError::AllEnded(last).into());
        }

        // Race against the interrupt, so that Ctrl-C does not wait for a paused agent.
        let rows = tokio::select! {
            rows = collect_rows(nodes) => rows,
            () = interrupt.as_mut() => return Ok(()),
        };
        screen.draw(output.out, &rows)?;

        let pressed = async {
            match &mut keys {
                Some(keys) => keys.next().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = tokio::time::sleep(REFRESH_INTERVAL) => {}
            () = interrupt.as_mut() => return Ok(()),
            key = pressed => {
                if key == 'q' {
                    return Ok(());
                }
                toggle_host(nodes, key)?;
            }
        }
    }
}

/// Returns the lines to show below the table.
fn usage_hints(nodes: &[DemoHost], has_keyboard: bool) -> Vec<String> {
    let mut hints = Vec::new();
    if let Some(node) = nodes.first() {
        hints.push(format!("in a browser: http://{}/ui", node.http()));
    }

    if has_keyboard {
        let last = nodes.len().min(9);
        hints.push(format!(
            "press {last} to kill node-{last}, and again to bring it back; q quits"
        ));
    } else {
        let victim = nodes.last().map_or(0, DemoHost::pid);
        hints.push(format!(
            "try `kill -9 {victim}` to see the others notice; Ctrl-C quits"
        ));
    }
    hints
}

/// Kills or restarts the host whose number is `key`, counting from 1. Other keys do nothing.
fn toggle_host(nodes: &mut [DemoHost], key: char) -> Result<(), DemoError> {
    if let Some(number @ 1..) = key.to_digit(10)
        && let Some(node) = nodes.get_mut(number as usize - 1)
    {
        node.toggle()?;
    }
    Ok(())
}

/// The API responses fetched from one demo agent.
struct DemoAgentStatus {
    members: api::Members,
    quorum: api::Quorum,
    bootstrap: api::bootstrap::BootstrapResponse,
    myself: api::LocalAgentInfo,
}

async fn fetch_status(node: &DemoHost) -> Option<DemoAgentStatus> {
    let client = Client::new(HttpAddr::Tcp(node.http()), None);
    let fetch = async {
        Some(DemoAgentStatus {
            members: client.get_json("/v1/members").await.ok()?,
            quorum: client.get_json("/v1/quorum").await.ok()?,
            bootstrap: client.peek_bootstrap().await.ok()?,
            myself: client.get_json("/v1/self").await.ok()?,
        })
    };
    tokio::time::timeout(POLL_TIMEOUT, fetch).await.ok()?
}

async fn collect_rows(nodes: &mut [DemoHost]) -> Vec<Row> {
    let mut rows = Vec::with_capacity(nodes.len());
    for node in nodes {
        let ended = node.exit_status();
        let view = if ended.is_none() {
            fetch_status(node).await
        } else {
            None
        };

        let unknown = || "-".to_owned();
        rows.push(Row {
            name: node.name.clone(),
            process: match (ended, &view) {
                (Some(ended), _) => format!("exited, {ended}"),
                (None, Some(_)) => "running".to_owned(),
                (None, None) => "unresponsive".to_owned(),
            },
            sees: view
                .as_ref()
                .map_or_else(unknown, |view| describe_members(&view.members)),
            quorum: view
                .as_ref()
                .map_or_else(unknown, |view| describe_quorum(&view.quorum)),
            server: view.as_ref().map_or_else(unknown, describe_server),
        });
    }
    rows
}

fn describe_members(members: &api::Members) -> String {
    use MemberStatus::{Alive, Failed, Left, Suspect};

    let mut counts = Vec::new();
    for status in [Alive, Suspect, Failed, Left] {
        let all = members.members.iter();
        let count = all.filter(|member| member.status == status).count();
        if count > 0 {
            counts.push(format!("{count} {status}"));
        }
    }
    counts.join(", ")
}

fn describe_quorum(quorum: &api::Quorum) -> String {
    let word = if quorum.has_quorum { "yes" } else { "no" };
    format!("{word}, {} of {}", quorum.voters_alive, quorum.voters)
}

/// Describes the state of an agent's local server, or its bootstrap decision if no server responds.
fn describe_server(view: &DemoAgentStatus) -> String {
    if let Some(driver) = &view.myself.driver
        && driver.answers
    {
        let leader = driver.leader.as_ref().and_then(|leader| leader.id);
        let state = if leader == Some(view.myself.id) {
            "up (leader)"
        } else {
            "up"
        };
        return state.to_owned();
    }

    let state = match view.bootstrap.decision {
        DecisionName::Wait => "waiting",
        DecisionName::Bootstrap => "ready to bootstrap",
        DecisionName::Resume => "ready to resume",
        DecisionName::Join => "ready to join",
        DecisionName::Conflict => "conflict",
    };
    state.to_owned()
}

/// Asks all demo processes to stop, and kills those that outlast the graceful leave timeout, as an etcd leader does
/// while it tries to transfer leadership to a stopped member.
async fn stop(nodes: &mut [DemoHost]) {
    nodes.iter_mut().for_each(DemoHost::terminate);
    wait_for_exit(nodes, LEAVE_WITHIN + Duration::from_secs(1)).await;

    nodes.iter_mut().for_each(DemoHost::kill);
    wait_for_exit(nodes, KILL_TIMEOUT).await;
}

/// Waits until all demo processes have exited, or until the timeout.
async fn wait_for_exit(nodes: &mut [DemoHost], timeout: Duration) {
    let all = async {
        for node in nodes {
            node.wait_for_exit().await;
        }
    };
    tokio::time::timeout(timeout, all).await.ok();
}
