//! Measures the memory and CPU of one agent among thousands of synthetic peers: at rest, while members change, and after
//! a third of them fall silent. Prints a JSON line for each size, and fails if a limit is exceeded.
//!
//! With `--serve`, it only keeps such a fleet running, for the scenario `interfaces` of `benches/peers`.
#![expect(
    clippy::unwrap_used,
    clippy::panic,
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a benchmark prints its results and panics on errors"
)]

#[path = "../tests/faults/dos"]
#[expect(dead_code, reason = "shared with the tests, which use more of it")]
mod wire {
    pub(crate) mod envelope;
    pub(crate) mod frames;
}
#[path = "../tests/support"]
#[expect(dead_code, reason = "shared with the tests, which use more of it")]
mod support {
    pub(crate) mod cluster;
    pub(crate) mod memory;
    pub(crate) mod process;
    pub(crate) mod wait;
}
#[expect(
    dead_code,
    reason = "shared with other benchmarks, which use more of it"
)]
mod line;
mod synthetic {
    pub(crate) mod fleet;
    pub(crate) mod messages;
    pub(crate) mod meter;
    pub(crate) mod peer;
    pub(crate) mod serve;
}

use std::{process::ExitCode, time::Duration};

use clap::Parser;
use rustix::process::{Resource, getrlimit, setrlimit};
use serde_json::json;

use self::{
    line::{BenchResultLine, rounded},
    support::process::AgentProcess,
    synthetic::{
        fleet::{AgentRole, CHANGES_PER_SECOND, Fleet, NEW_RELEASE},
        meter::{PhaseUsage, count_members, get, usage_during},
        serve::serve,
    },
};

/// The limits at rest, for fleets of up to `MAX_LIMITED_SIZE` members.
const MAX_PRIVATE_MIB: f64 = 48.0;
const MAX_MILLICORES: f64 = 20.0;
const MAX_LIMITED_SIZE: usize = 5_000;
/// Time for the agent to finish gossiping about the members that have joined.
const SETTLE_TIME: Duration = Duration::from_secs(15);
const CHANGE_SECONDS: u32 = 15;
const LOSS_TIMEOUT: Duration = Duration::from_secs(90);

/// Measures one agent among synthetic peers.
#[derive(Parser)]
struct Args {
    /// Fleet sizes, including the agent and three voters
    #[arg(long, value_delimiter = ',', default_value = "100,1000,5000", value_parser = clap::value_parser!(u16).range(10..=16_384))]
    members: Vec<u16>,
    /// Duration of the measurement at rest, in seconds
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// Leave out the changes and the loss
    #[arg(long)]
    rest_only: bool,
    /// Measure nothing, but run a fleet of this size in which the agent votes, and take commands from standard input
    #[arg(long, value_name = "MEMBERS", value_parser = clap::value_parser!(u16).range(3..=16_384))]
    serve: Option<u16>,
    /// Passed by cargo
    #[arg(long, hide = true)]
    bench: bool,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let args = Args::parse();

    // Each peer has two sockets.
    let mut files = getrlimit(Resource::Nofile);
    files.current = files.maximum;
    setrlimit(Resource::Nofile, files).unwrap();

    if let Some(size) = args.serve {
        let peer_tasks = tokio::task::LocalSet::new();
        peer_tasks.run_until(Box::pin(serve(size.into()))).await;
        return ExitCode::SUCCESS;
    }

    let mut code = ExitCode::SUCCESS;
    for size in args.members.iter().copied().map(usize::from) {
        let peer_tasks = tokio::task::LocalSet::new();
        let rest = peer_tasks.run_until(Box::pin(measure(size, &args))).await;

        let is_over_limit = rest.peak_mib > MAX_PRIVATE_MIB || rest.millicores > MAX_MILLICORES;
        if is_over_limit && size <= MAX_LIMITED_SIZE {
            eprintln!(
                "{size} members exceed the limits at rest: {MAX_PRIVATE_MIB} MiB and {MAX_MILLICORES} millicores"
            );
            code = ExitCode::FAILURE;
        }
    }
    code
}

/// Runs the phases with one fleet, prints their results, and returns the usage at rest.
async fn measure(size: usize, args: &Args) -> PhaseUsage {
    let line = BenchResultLine::begin();
    let (agent, fleet) = Fleet::start(size, AgentRole::NonVoter, &[]).await;
    eprintln!(
        "{size} members; the agent has pid {} and its API at {}",
        agent.pid(),
        agent.http
    );

    let join = usage_during("join", &agent, async {
        fleet.join().await;
        pause(SETTLE_TIME).await;
    })
    .await;
    assert_eq!(count_members(&agent, "alive").await, size);

    let rest = usage_during("rest", &agent, pause(Duration::from_secs(args.seconds))).await;
    assert_eq!(count_members(&agent, "alive").await, size);
    let quorum = get(&agent, "/v1/quorum").await.json();
    assert_eq!(quorum["has_quorum"], true, "{quorum}");

    let mut figures = json!({"scenario": "synthetic", "n": size, "join": join, "rest": rest});
    if !args.rest_only {
        let count = usize::try_from(CHANGE_SECONDS * CHANGES_PER_SECOND).unwrap();
        figures["changes"] = json!(usage_during("changes", &agent, fleet.change_tags(count)).await);

        let loss = usage_during("loss", &agent, lose_zone(&agent, &fleet)).await;
        let is_detected = loss.seconds < LOSS_TIMEOUT.as_secs_f64();
        figures["loss"] = json!(loss);
        figures["loss_detected_s"] = json!(is_detected.then_some(rounded(loss.seconds, 0)));
        figures["cap_s"] = json!(LOSS_TIMEOUT.as_secs());

        // This comes last, because the full list takes memory too.
        let members = get(&agent, "/v1/members").await.body;
        assert_eq!(
            members.matches(NEW_RELEASE).count(),
            count.min(fleet.generated_count()),
            "the agent has missed a change"
        );
    }

    line.print("synthetic", figures);
    rest
}

/// Silences a zone, and waits until the agent lists its members as failed, or until the timeout.
async fn lose_zone(agent: &AgentProcess, fleet: &Fleet) {
    let lost = fleet.silence_zone();
    let detected = async {
        while count_members(agent, "failed").await != lost {
            pause(Duration::from_secs(1)).await;
        }
    };

    tokio::select! {
        () = detected => {}
        () = fleet.gossip_failures() => {}
        () = pause(LOSS_TIMEOUT) => {}
    }
}

/// Lets the peers run for `time`.
async fn pause(time: Duration) {
    let mut ticks = tokio::time::interval(time);
    ticks.reset();
    ticks.tick().await;
}
