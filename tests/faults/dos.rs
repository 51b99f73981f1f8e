//! Runs every kind of attack at once against a five-agent cluster, and compares the agents' resource use with its
//! limits. `cargo bench --bench siege` runs for a minute; the test is a short version.

mod attacks;
pub(crate) mod envelope;
pub(crate) mod frames;

use std::{
    fmt, fs,
    net::UdpSocket,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use chronik_core::wire::Key;

use self::attacks::AttackTarget;
use crate::support::{
    cluster::{addrs, ever_logged_status, loopback, start, statuses},
    memory,
    process::{AgentProcess, TestDir},
    wait::{now, poll_until},
};

/// The gossip key, for runs that use one.
const KEY: [u8; 32] = *b"the key of five besieged agents.";
/// Number of agents.
pub(crate) const AGENTS: usize = 5;

/// Whether the cluster has a gossip key, and whether the attackers know it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AttackKeyMode {
    /// No gossip key: any host that reaches the port can take part.
    None,
    /// The cluster has a gossip key that the attackers do not know.
    Set,
    /// The attackers know the gossip key.
    Stolen,
}

/// One measurement and its limit.
#[derive(Debug)]
pub(crate) struct LimitMeasurement {
    pub(crate) name: &'static str,
    pub(crate) measured: f64,
    pub(crate) limit: f64,
    pub(crate) unit: &'static str,
}

impl LimitMeasurement {
    pub(crate) fn holds(&self) -> bool {
        self.measured <= self.limit
    }
}

impl fmt::Display for LimitMeasurement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            name,
            measured,
            limit,
            unit,
        } = self;
        let verdict = if self.holds() { "" } else { "  EXCEEDED" };
        write!(
            f,
            "{name:<46} {measured:>10.1} {limit:>10.1} {unit}{verdict}"
        )
    }
}

/// Observations made during the attack.
#[derive(Default)]
struct AttackObservations {
    millis: Vec<f64>,
    descriptors: usize,
    dials: f64,
    turn: f64,
    unanswered: usize,
    failed: usize,
}

/// Attacks a cluster for the given time, and returns the measurements.
pub(crate) fn run_attacks(seconds: u64, keys: AttackKeyMode) -> Vec<LimitMeasurement> {
    let dir = TestDir::new();
    let agents = cluster(
        &dir.private_file("keys", &Key::new(KEY.into()).to_text()),
        keys,
    );
    let stolen = (keys == AttackKeyMode::Stolen).then_some(KEY);
    let third = UdpSocket::bind((loopback(), 7946)).unwrap();
    third
        .set_read_timeout(Some(Duration::from_millis(100)))
        .unwrap();
    let third_addr = third.local_addr().unwrap();
    let until = now() + Duration::from_secs(seconds);
    let [first, second] = [0, 1].map(|number| AttackTarget::of(&agents[number], stolen, until));
    let (sent, ended) = (AtomicU64::new(0), Arc::new(AtomicBool::new(false)));
    let counting = {
        let ended = ended.clone();
        thread::spawn(move || count_bytes(&third, &ended))
    };
    let mut seen = thread::scope(|scope| {
        scope.spawn(|| attacks::datagrams(first, third_addr, &sent));
        scope.spawn(|| attacks::frames(first));
        scope.spawn(|| attacks::frames(second));
        scope.spawn(|| attacks::send_signed_state(second));
        scope.spawn(|| attacks::half_open(first));
        scope.spawn(|| attacks::serve_malicious_replies(first));
        scope.spawn(|| attacks::joins(first));
        scope.spawn(|| attacks::joins(second));
        scope.spawn(|| attacks::slow_readers(first));
        watch(&agents, until)
    });
    // The logs also show failure declarations that polling may have missed.
    for agent in &agents {
        let has_failed =
            |number: &usize| ever_logged_status(agent, &format!("n{number}"), "failed");
        seen.failed += (0..AGENTS).filter(has_failed).count();
    }
    ended.store(true, Ordering::Relaxed);
    let reflected = counting.join().unwrap();
    // A missing metric reads as zero, which is within every limit.
    assert!(seen.dials > 0.0, "no outgoing connection was measured");
    let stalled = agents
        .iter()
        .filter(|agent| agent.log().contains("has been stalled"))
        .count();
    let (there, gone): (Vec<_>, Vec<_>) = agents.iter().partition(|agent| is_responsive(agent));
    let peak = there
        .iter()
        .map(|agent| peak_memory_kb(agent.pid()))
        .max()
        .unwrap_or_default();
    seen.millis.sort_by(f64::total_cmp);
    let p99 = seen
        .millis
        .get(seen.millis.len() * 99 / 100)
        .copied()
        .unwrap_or_default();
    let ratio = reflected as f64 / (sent.load(Ordering::Relaxed) as f64).max(1.0);
    let row = |name, measured, limit, unit| LimitMeasurement {
        name,
        measured,
        limit,
        unit,
    };
    vec![
        row("Peak resident memory", peak as f64 / 1024.0, 64.0, "MiB"),
        row("File descriptors", seen.descriptors as f64, 256.0, ""),
        row("Outgoing connections", seen.dials, 64.0, ""),
        row("Longest event-loop iteration", seen.turn, 20.0, "ms"),
        row("API latency, p99", p99, 50.0, "ms"),
        row("Unanswered API requests", seen.unanswered as f64, 0.0, ""),
        row("Amplification factor", ratio, 1.0, ""),
        row("False failures", seen.failed as f64, 0.0, ""),
        row("Watchdog exits", stalled as f64, 0.0, ""),
        row("Unresponsive agents afterwards", gone.len() as f64, 0.0, ""),
    ]
}

/// Returns the peak of resident memory. The code of a debug build is left out, because it alone can fill the limit.
pub(crate) fn peak_memory_kb(pid: u32) -> u64 {
    let debug_code = if cfg!(debug_assertions) {
        memory::status_kb(pid, "RssFile:")
    } else {
        0
    };
    memory::peak_kb(pid) - debug_code
}

fn cluster(key_file: &str, keys: AttackKeyMode) -> Vec<AgentProcess> {
    let (addrs, seeds) = addrs(AGENTS);
    let mut flags = vec!["--join", &seeds, "--bootstrap-expect", "5"];
    if keys != AttackKeyMode::None {
        flags.extend(["--encrypt-key-file", key_file]);
    }
    let agents: Vec<_> = addrs
        .iter()
        .enumerate()
        .map(|(number, addr)| start(&format!("n{number}"), addr, &flags))
        .collect();
    poll_until(Duration::from_secs(60), || {
        let lists_all = |agent: &AgentProcess| {
            statuses(agent)
                .values()
                .filter(|status| *status == "alive")
                .count()
                == AGENTS
        };
        agents
            .iter()
            .all(lists_all)
            .then_some(())
            .ok_or_else(|| "the agents do not list each other yet".to_owned())
    });
    agents
}

/// Monitors the agents until the deadline.
fn watch(agents: &[AgentProcess], until: Instant) -> AttackObservations {
    let mut seen = AttackObservations::default();
    while now() < until {
        for (number, agent) in agents.iter().enumerate() {
            let open = fs::read_dir(format!("/proc/{}/fd", agent.pid())).map_or(0, Iterator::count);
            seen.descriptors = seen.descriptors.max(open);
            let begin = now();
            let answer = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
                agent.get("/v1/quorum").status()
            }));
            seen.millis.push(begin.elapsed().as_secs_f64() * 1_000.0);
            seen.unanswered += usize::from(answer.ok() != Some(200));
            if number < 2 {
                let [dials, turn] = ["dials", "turn_milliseconds"]
                    .map(|budget| metric(agent, &format!("budget_used{{budget=\"{budget}\"}}")));
                (seen.dials, seen.turn) = (seen.dials.max(dials), seen.turn.max(turn));
            }
        }
    }
    seen
}

fn metric(agent: &AgentProcess, name: &str) -> f64 {
    let text = agent.get("/metrics").body;
    let line = text
        .lines()
        .find_map(|line| line.strip_prefix(&format!("chronik_agent_{name} ")));
    line.and_then(|value| value.parse().ok())
        .unwrap_or_default()
}

fn is_responsive(agent: &AgentProcess) -> bool {
    let begin = now();
    let answers = || {
        let asked = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            agent.get("/livez").status()
        }));
        asked.ok() == Some(200)
    };
    while begin.elapsed() < Duration::from_secs(5) {
        if answers() {
            return true;
        }
    }
    false
}

/// Counts the bytes that arrive at a third party's address.
fn count_bytes(socket: &UdpSocket, ended: &AtomicBool) -> u64 {
    let (mut bytes, mut buffer) = (0, [0; 2048]);
    while !ended.load(Ordering::Relaxed) {
        bytes += socket.recv(&mut buffer).unwrap_or(0) as u64;
    }
    bytes
}
