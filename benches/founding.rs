//! Benchmarks bootstrap. Three real agents start in random order at random times. The measurement runs from the last
//! start until all three return `bootstrap` with the same cluster and founders.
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
mod line;

use std::{
    process::ExitCode,
    sync::atomic::{AtomicUsize, Ordering},
    thread,
    time::{Duration, Instant},
};

use clap::Parser;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::SliceRandom as _};
use serde_json::{Value, json};

use self::{
    line::{BenchResultLine, quantile, rounded},
    support::wait::{now, poll_until},
};

/// Limit on the time from the last start until every agent has decided, in seconds.
const TARGET_SECONDS: f64 = 2.0;
/// Number of founders.
const SERVERS: usize = 3;
/// Timeout for each step of a run.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Repeatedly starts three agents at random times and measures how long bootstrap takes.
#[derive(Parser)]
struct Args {
    /// Number of runs
    #[arg(long, default_value_t = 50)]
    starts: u64,
    /// Maximum time between the first and the last start in a run, in seconds
    #[arg(long, default_value_t = 3.0)]
    spread_s: f64,
    /// Random seed for the start times
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Passed by cargo
    #[arg(long, hide = true)]
    bench: bool,
}

/// One agent's decision, as a client observed it.
struct TimedDecision {
    started: Instant,
    decided: Instant,
    answer: Value,
}

fn main() -> ExitCode {
    let args = Args::parse();
    let mut rng = StdRng::seed_from_u64(args.seed);
    let mut took: Vec<f64> = (0..args.starts)
        .map(|run| measure_bootstrap(run, &args, &mut rng))
        .collect();
    took.sort_by(f64::total_cmp);
    let Some(worst) = took.last().copied() else {
        return ExitCode::SUCCESS;
    };
    let (median, p99) = (quantile(&took, 0.5), quantile(&took, 0.99));
    eprintln!(
        "{} runs: median {median} s, p99 {p99} s, worst {worst} s",
        took.len()
    );
    if worst > TARGET_SECONDS {
        eprintln!("a bootstrap took longer than {TARGET_SECONDS} s");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

/// Runs one bootstrap and returns the seconds from the last start until every agent has decided.
fn measure_bootstrap(run: u64, args: &Args, rng: &mut StdRng) -> f64 {
    let line = BenchResultLine::begin();
    let mut offsets: [f64; SERVERS] =
        std::array::from_fn(|_| rng.random_range(0.0..=args.spread_s));
    offsets[0] = 0.0;
    offsets.shuffle(rng);
    let decision = read_decisions(&offsets);
    let answers: Vec<_> = decision
        .iter()
        .map(|decision| [&decision.answer["cluster_id"], &decision.answer["founders"]])
        .collect();
    assert!(
        answers.iter().all(|answer| *answer == answers[0]),
        "the agents bootstrapped different clusters: {answers:?}"
    );
    let last = decision
        .iter()
        .map(|decision| decision.started)
        .max()
        .unwrap();
    let each: Vec<f64> = decision
        .iter()
        .map(|decision| rounded((decision.decided - last).as_secs_f64(), 4))
        .collect();
    let seconds = each.iter().copied().fold(0.0, f64::max);
    let offsets = offsets.map(|offset| rounded(offset, 3));
    line.print(
        "founding",
        json!({"scenario": "founding", "n": SERVERS, "run": run, "seed": args.seed, "offsets_s": offsets,
            "each_s": each, "seconds": seconds}),
    );
    seconds
}

/// Starts an agent at each offset and reads its decision. All agents run until all have decided.
fn read_decisions(offsets: &[f64]) -> Vec<TimedDecision> {
    let (addrs, seeds) = support::cluster::addrs(offsets.len());
    let begin = now();
    let done = AtomicUsize::new(0);
    thread::scope(|scope| {
        let threads: Vec<_> = (0..)
            .zip(offsets.iter().zip(&addrs))
            .map(|(number, (offset, addr))| {
                let (done, seeds) = (&done, &seeds);
                let start = begin + Duration::from_secs_f64(*offset);
                scope.spawn(move || read_decision(number, addr, seeds, start, done))
            })
            .collect();
        threads
            .into_iter()
            .map(|thread| thread.join().unwrap())
            .collect()
    })
}

fn read_decision(
    number: usize,
    addr: &str,
    seeds: &str,
    start: Instant,
    done: &AtomicUsize,
) -> TimedDecision {
    poll_until(TIMEOUT, || {
        if now() >= start {
            Ok(())
        } else {
            Err("too early".to_owned())
        }
    });
    let started = now();
    let expect = SERVERS.to_string();
    let endpoint = format!("raft=:{}", 5001 + number);
    let flags = [
        "--join",
        seeds,
        "--bootstrap-expect",
        &expect,
        "--endpoint",
        &endpoint,
    ];
    let agent = support::cluster::start(&format!("n{number}"), addr, &flags);
    let mut index = 0;
    let answer = loop {
        let answer = agent
            .get(&format!("/v1/bootstrap?index={index}&wait=20s"))
            .json();
        if answer["decision"] == "bootstrap" {
            break answer;
        }
        assert_eq!(answer["decision"], "wait", "{answer}");
        assert!(started.elapsed() < TIMEOUT, "still {answer}");
        index = answer["index"].as_u64().unwrap();
    };
    let decided = now();
    // Keep this agent running until the others have decided. The timeout covers one of them failing.
    done.fetch_add(1, Ordering::Relaxed);
    poll_until(TIMEOUT, || match done.load(Ordering::Relaxed) {
        SERVERS => Ok(()),
        count => Err(format!("{count} have decided")),
    });
    TimedDecision {
        started,
        decided,
        answer,
    }
}
