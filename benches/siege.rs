//! Runs denial-of-service attacks on five agents: without a gossip key, with one, and with a stolen one. Prints each
//! measurement with its limit and as a JSON line, and fails if a limit is exceeded.
#![expect(
    clippy::unwrap_used,
    clippy::panic,
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a benchmark prints its results and panics on errors"
)]

#[path = "../tests/faults"]
mod faults {
    pub(crate) mod dos;
}
#[path = "../tests/support"]
mod support {
    #[expect(dead_code, reason = "shared with the tests, which use more of it")]
    pub(crate) mod cluster;
    #[expect(dead_code, reason = "shared with the tests, which use more of it")]
    pub(crate) mod memory;
    #[expect(dead_code, reason = "shared with the tests, which use more of it")]
    pub(crate) mod process;
    pub(crate) mod wait;
}
#[expect(
    dead_code,
    reason = "shared with other benchmarks, which use more of it"
)]
mod line;

use std::{path::PathBuf, process::ExitCode};

use clap::Parser;
use serde_json::json;

use self::{
    faults::dos::{AGENTS, AttackKeyMode, LimitMeasurement, run_attacks},
    line::{BenchResultLine, rounded},
};

/// Runs denial-of-service attacks on a cluster of five agents.
#[derive(Parser)]
struct Args {
    /// Duration of each attack, in seconds
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// Run only this key setup
    #[arg(long, value_parser = ["none", "set", "stolen"])]
    keys: Option<String>,
    /// Write the attack traffic to this directory as a fuzz corpus, such as fuzz/target/corpus
    #[arg(long)]
    corpus: Option<PathBuf>,
    /// Passed by cargo
    #[arg(long, hide = true)]
    bench: bool,
}

fn main() -> ExitCode {
    let args = Args::parse();
    if let Some(corpus) = args.corpus {
        faults::dos::envelope::CORPUS.set(corpus).unwrap();
    }
    let mut all_hold = true;
    let key_modes = [
        (AttackKeyMode::None, "none"),
        (AttackKeyMode::Set, "set"),
        (AttackKeyMode::Stolen, "stolen"),
    ];
    for (keys, name) in key_modes
        .into_iter()
        .filter(|(_, name)| args.keys.as_deref().is_none_or(|keys| keys == *name))
    {
        let line = BenchResultLine::begin();
        let rows = run_attacks(args.seconds, keys);
        eprintln!(
            "{} seconds, keys: {name}\n{:<46} {:>10} {:>10}",
            args.seconds, "", "measured", "limit"
        );
        rows.iter().for_each(|row| eprintln!("{row}"));
        all_hold &= rows.iter().all(LimitMeasurement::holds);
        for LimitMeasurement {
            name: what,
            measured,
            limit,
            unit,
        } in &rows
        {
            let figures = json!({"scenario": "siege", "n": AGENTS, "keys": name, "seconds": args.seconds, "what": what,
                "measured": rounded(*measured, 3), "bound": limit, "unit": unit});
            line.print("siege", figures);
        }
    }
    if all_hold {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}
