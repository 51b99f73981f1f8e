//! Benchmarks the core's hot paths, driving it through its public interface as the agent does.
//!
//! It uses no framework: criterion adds 17 packages to every test build, and lighter ones do not print raw results.
#![expect(
    clippy::unwrap_used,
    clippy::panic,
    clippy::print_stdout,
    reason = "a benchmark prints its results and panics on errors"
)]

#[path = "core/api.rs"]
mod api;
#[path = "../tests/support"]
mod support {
    #[expect(dead_code, reason = "shared with the tests, which use more of it")]
    pub(crate) mod wait;
}
mod keep_alive;
mod line;
#[path = "core/nodes.rs"]
mod nodes;

use std::{
    num::NonZeroU16,
    time::{Duration, Instant},
};

use clap::Parser;
use serde_json::json;

use self::{
    line::{BenchResultLine, quantile, rounded},
    nodes::HubCluster,
    support::wait::now,
};

/// Benchmarks the core's hot paths.
#[derive(Parser)]
struct Args {
    /// Run only the benchmarks whose name contains this text
    #[arg(default_value = "")]
    filter: String,
    /// Passed by cargo
    #[arg(long, hide = true)]
    bench: bool,
}

const SAMPLES: usize = 30;
/// Minimum duration of a sample, so that the clock's resolution is negligible.
const MIN_SAMPLE_TIME: Duration = Duration::from_millis(5);
/// Sizes of a small and a large cluster.
const SIZES: [usize; 2] = [10, 1_000];
const LARGE_SIZE: usize = 1_000;

fn main() {
    let args = Args::parse();
    let wanted = |name: &str| name.contains(&args.filter);
    for size in SIZES {
        if wanted("ping") {
            measure_ping("ping", size, HubCluster::with_size);
            measure_ping("ping_news", size, HubCluster::with_pending_rumour);
        }
        if wanted("busy_second") {
            measure_busy_second(size);
        }
    }
    if wanted("join") {
        measure_join(LARGE_SIZE);
    }
    if wanted("publish") {
        measure_publish(LARGE_SIZE);
    }
    if wanted("members") {
        api::measure_members(LARGE_SIZE);
    }
    if wanted("decision_turn") {
        measure_decision_turn(10);
    }
}

/// Samples `work`, calling it for at least `MIN_SAMPLE_TIME` each time, and prints the time per call.
fn measure(name: &str, size: usize, mut work: impl FnMut()) {
    let line = BenchResultLine::begin();
    let begin = now();
    let mut calls = 0_u32;
    while begin.elapsed() < MIN_SAMPLE_TIME {
        work();
        calls += 1;
    }
    let sample = |_| {
        let begin = now();
        for _ in 0..calls {
            work();
        }
        begin.elapsed().as_secs_f64() / f64::from(calls)
    };
    print(&line, name, size, (0..SAMPLES).map(sample).collect());
}

/// Prints the minimum, median and maximum of per-call times given in seconds.
fn print(line: &BenchResultLine, name: &str, size: usize, mut seconds: Vec<f64>) {
    seconds.sort_by(f64::total_cmp);
    let micros = |share| rounded(quantile(&seconds, share) * 1e6, 3);
    line.print(
        "core",
        json!({"scenario": name, "n": size, "samples": seconds.len(), "min_us": micros(0.0),
            "median_us": micros(0.5), "max_us": micros(1.0)}),
    );
}

/// Measures answering a probe that carries either no update or one that is already known.
fn measure_ping(name: &str, size: usize, hub: fn(usize, Instant) -> HubCluster) {
    let mut hub = hub(size, now());
    let (from, ping) = hub.next_ping();
    while hub.node.backlog() != chronik_core::gossip::Backlog::default() {
        hub.node.handle_datagram(from, &ping, hub.now);
        assert_eq!(hub.drain(), 1, "expected exactly one ack");
    }
    measure(name, size, || {
        hub.node.handle_datagram(from, &ping, hub.now);
        assert_eq!(hub.drain(), 1);
    });
}

/// Measures one second of gossip right after all members have joined, while rumours fill every packet.
fn measure_busy_second(size: usize) {
    let line = BenchResultLine::begin();
    let second = |_| {
        let mut hub = HubCluster::with_size(size, now());
        // At most 32 member announcements are queued, whatever the cluster size.
        assert!(
            hub.node.backlog().updates > size.min(32) / 2,
            "expected queued rumours"
        );
        let end = hub.now + Duration::from_secs(1);
        let begin = now();
        while let Some(due) = hub.node.poll_timeout().filter(|due| *due <= end) {
            hub.node.handle_timeout(due);
            hub.drain();
            while hub.node.poll_dial().is_some() {}
        }
        begin.elapsed().as_secs_f64()
    };
    print(
        &line,
        "busy_second",
        size,
        (0..SAMPLES / 3).map(second).collect(),
    );
}

/// Measures both sides of a join, in which the new node fetches all members and verifies their signatures.
fn measure_join(size: usize) {
    let line = BenchResultLine::begin();
    let mut hub = HubCluster::with_size(size, now());
    let join = |number| {
        let begin = now();
        let joiner = hub.join(size + number);
        let took = begin.elapsed().as_secs_f64();
        assert_eq!(
            joiner.membership().active().count(),
            size + number + 1,
            "the new node must know every member"
        );
        took
    };
    print(&line, "join", size, (0..SAMPLES).map(join).collect());
}

/// Measures copying the member list into a snapshot.
fn measure_publish(size: usize) {
    let hub = HubCluster::with_size(size, now());
    let mut membership = hub.node.membership();
    measure("publish", size, || {
        membership
            .members
            .values_mut()
            .for_each(|member| hub.node.refresh_contact(member));
        std::hint::black_box(membership.clone());
    });
}

/// Measures the once-a-second bootstrap step with ten servers that are waiting for one more.
fn measure_decision_turn(size: usize) {
    let start = now();
    let expect = u16::try_from(size + 1)
        .ok()
        .and_then(NonZeroU16::new)
        .unwrap();
    let mut machine = nodes::machine(size, expect, start);
    let mut at: Instant = start;
    measure("decision_turn", size, || {
        at += Duration::from_secs(1);
        machine.finish_input(at);
    });
}
