//! Measures an agent's CPU time and private memory, and queries its API without blocking the peers.

use std::{fs, net::TcpStream, time::Duration};

use serde::Serialize;
use tokio::time::interval;

use crate::{
    line::rounded,
    support::{
        memory::status_kb,
        process::{AgentProcess, RawHttpResponse, request},
        wait::now,
    },
};

/// As in the configuration that Prometheus ships.
const SCRAPE_INTERVAL: Duration = Duration::from_secs(15);
/// The kernel records no peak of private memory, so it is sampled.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);

/// What the agent has used during one phase.
#[derive(Debug, Serialize)]
pub(crate) struct PhaseUsage {
    pub(crate) seconds: f64,
    pub(crate) millicores: f64,
    /// The highest sample of private memory (`RssAnon`).
    pub(crate) peak_mib: f64,
}

/// Measures the agent until `phase` completes, and scrapes its metrics meanwhile.
pub(crate) async fn usage_during(
    name: &str,
    agent: &AgentProcess,
    phase: impl Future<Output = ()>,
) -> PhaseUsage {
    let began = now();
    let cpu_before = cpu_seconds(agent.pid());
    let mut peak_mib = private_mib(agent.pid());

    let sample = async {
        let mut ticks = interval(SAMPLE_INTERVAL);
        loop {
            ticks.tick().await;
            peak_mib = peak_mib.max(private_mib(agent.pid()));
        }
    };
    let scrape = async {
        let mut ticks = interval(SCRAPE_INTERVAL);
        loop {
            ticks.tick().await;
            get(agent, "/metrics").await;
        }
    };
    tokio::select! {
        () = phase => {}
        () = sample => {}
        () = scrape => {}
    }

    let seconds = began.elapsed().as_secs_f64();
    let cores = (cpu_seconds(agent.pid()) - cpu_before) / seconds;
    let usage = PhaseUsage {
        seconds: rounded(seconds, 1),
        millicores: rounded(cores * 1000.0, 1),
        peak_mib: rounded(peak_mib, 2),
    };
    eprintln!(
        "{name}: {} s, {} millicores, {} MiB",
        usage.seconds, usage.millicores, usage.peak_mib
    );
    usage
}

/// Returns the number of members that the agent lists with this status.
pub(crate) async fn count_members(agent: &AgentProcess, status: &str) -> usize {
    let series = format!("chronik_agent_members{{status=\"{status}\"}} ");
    let metrics = get(agent, "/metrics").await.body;
    let value = metrics.lines().find_map(|line| line.strip_prefix(&series));
    value.unwrap().trim_end_matches(".0").parse().unwrap()
}

pub(crate) async fn get(agent: &AgentProcess, path: &str) -> RawHttpResponse {
    let addr = agent.http;
    let head = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n");
    let send = move || request(&mut TcpStream::connect(addr).unwrap(), &head, "");
    tokio::task::spawn_blocking(send).await.unwrap()
}

fn cpu_seconds(pid: u32) -> f64 {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
    let (_, after_name) = stat.rsplit_once(") ").unwrap();
    let user_and_system = after_name.split(' ').skip(11).take(2);
    let ticks: f64 = user_and_system
        .map(|field| field.parse::<f64>().unwrap())
        .sum();
    ticks / rustix::param::clock_ticks_per_second() as f64
}

fn private_mib(pid: u32) -> f64 {
    status_kb(pid, "RssAnon:") as f64 / 1024.0
}
