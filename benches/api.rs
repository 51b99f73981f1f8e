//! Benchmarks the HTTP API: listing members over a keep-alive connection, and the wake-up latency of a blocking query.
#![expect(
    clippy::unwrap_used,
    clippy::panic,
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a benchmark prints its results and panics on errors"
)]

#[path = "../tests/support"]
mod support {
    #[expect(dead_code, reason = "shared with the tests, which use more of it")]
    pub(crate) mod cluster;
    #[expect(dead_code, reason = "shared with the tests, which use more of it")]
    pub(crate) mod process;
    pub(crate) mod wait;
}
mod keep_alive;
mod line;

use std::{
    net::SocketAddr,
    time::{Duration, Instant},
};

use clap::Parser;
use serde_json::{Value, json};

use self::{
    keep_alive::KeepAliveConnection,
    line::{BenchResultLine, quantile, rounded},
    support::process::AgentProcess,
    support::wait::{now, poll_until},
};

/// Benchmarks the HTTP API of one agent in a cluster of real agents.
#[derive(Parser)]
struct Args {
    /// Number of agents
    #[arg(long, default_value_t = 60)]
    members: usize,
    /// Duration of the member list benchmark, in seconds
    #[arg(long, default_value_t = 5.0)]
    seconds: f64,
    /// Number of changes to wait for
    #[arg(long, default_value_t = 500)]
    changes: usize,
    /// Passed by cargo
    #[arg(long, hide = true)]
    bench: bool,
}

fn main() {
    let args = Args::parse();
    let (agents, joined) = start_cluster(args.members);
    eprintln!(
        "{} agents list each other {joined:?} after the last start",
        args.members
    );
    let line = BenchResultLine::begin();
    line.print("api", measure_members(agents[0].http, &args));
    let line = BenchResultLine::begin();
    line.print("api", measure_long_poll_latency(agents[0].http, &args));
}

/// Starts `count` agents, and waits until the first and the last list all of them.
fn start_cluster(count: usize) -> (Vec<AgentProcess>, Duration) {
    let (addrs, _) = support::cluster::addrs(count);
    let flags = ["--join", &addrs[0]];
    let agents: Vec<_> = (0..)
        .zip(&addrs)
        .map(|(number, addr): (usize, _)| {
            support::cluster::start(&format!("n{number}"), addr, &flags)
        })
        .collect();
    let all = || {
        for agent in [&agents[0], &agents[count - 1]] {
            let alive = support::cluster::statuses(agent)
                .values()
                .filter(|status| *status == "alive")
                .count();
            if alive != count {
                return Err(format!("{alive} of {count} are alive"));
            }
        }
        Ok(())
    };
    let ((), joined) = poll_until(Duration::from_secs(60), all);
    (agents, joined)
}

/// Requests the member list repeatedly over one connection.
fn measure_members(http: SocketAddr, args: &Args) -> Value {
    let mut connection = KeepAliveConnection::open(http);
    // The first request is a warm-up and is not measured.
    connection.get("/v1/members");
    let begin = now();
    let (mut micros, mut bytes) = (Vec::new(), 0);
    while begin.elapsed().as_secs_f64() < args.seconds {
        let asked = now();
        let body = connection.get("/v1/members");
        micros.push(micros_since(asked));
        bytes = body.len();
    }
    let per_second = micros.len() as f64 / begin.elapsed().as_secs_f64();
    micros.sort_by(f64::total_cmp);
    json!({"scenario": "members", "n": args.members, "requests": micros.len(),
        "requests_per_s": rounded(per_second, 0), "body_bytes": bytes, "p50_us": quantile(&micros, 0.5),
        "p99_us": quantile(&micros, 0.99), "worst_us": quantile(&micros, 1.0)})
}

/// Starts a blocking query on one connection and makes a change on another. Measures from before the change request
/// until the query returns.
fn measure_long_poll_latency(http: SocketAddr, args: &Args) -> Value {
    let (mut reader, mut writer) = (
        KeepAliveConnection::open(http),
        KeepAliveConnection::open(http),
    );
    let mut micros = Vec::new();
    let mut index = index_of(&reader.get("/v1/bootstrap"));
    for change in 0..args.changes {
        reader.send("GET", &format!("/v1/bootstrap?index={index}&wait=20s"), "");
        // This round trip gives the agent time to register the blocking query.
        writer.get("/livez");
        let changed = now();
        let report = json!({"server_id": "measured", "has_state": false, "once": change % 2 == 0});
        writer.send("PUT", "/v1/server", &report.to_string());
        let body = reader.receive();
        micros.push(micros_since(changed));
        writer.receive();
        let before = std::mem::replace(&mut index, index_of(&body));
        assert!(
            index > before,
            "change {change} was not seen: {}",
            String::from_utf8_lossy(&body)
        );
    }
    micros.sort_by(f64::total_cmp);
    json!({"scenario": "wake", "n": args.members, "changes": micros.len(), "p50_us": quantile(&micros, 0.5),
        "p99_us": quantile(&micros, 0.99), "worst_us": quantile(&micros, 1.0)})
}

fn micros_since(begin: Instant) -> f64 {
    rounded(begin.elapsed().as_secs_f64() * 1e6, 1)
}

fn index_of(body: &[u8]) -> u64 {
    let answer: Value = serde_json::from_slice(body).unwrap();
    answer["index"].as_u64().unwrap()
}
