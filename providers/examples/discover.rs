//! Polls the provider named in a spec and prints the addresses, one per line: `discover SPEC [TIMES]`.
//!
//! Warnings and errors go to standard error. The exit code is 0 if addresses were found, 2 if there were none, 4 if the
//! provider failed, and 64 for a usage error.

#![expect(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a command-line program prints its output"
)]

use std::{env, process::ExitCode};

use chronik_providers::{Discover, Spec};

/// Default port for seed addresses that have none.
const GOSSIP_PORT: u16 = 7946;

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let mut args = env::args().skip(1);
    let spec = args.next();
    let times = args.next().map_or(Ok(1), |times| times.parse::<u32>());
    let (Some(spec), Ok(times)) = (spec, times) else {
        eprintln!("usage: discover SPEC [TIMES]");
        return ExitCode::from(64);
    };
    let provider = match Spec::parse(&spec).and_then(|spec| spec.connect(GOSSIP_PORT)) {
        Ok(provider) => provider,
        Err(error) => {
            eprintln!("error: {error}");
            return ExitCode::from(64);
        }
    };
    let mut code = ExitCode::SUCCESS;
    for _ in 0..times {
        code = poll(provider.as_ref()).await;
    }
    code
}

async fn poll(provider: &dyn Discover) -> ExitCode {
    match provider.discover().await {
        Ok(seeds) => {
            for warning in &seeds.warnings {
                eprintln!("warning: {warning}");
            }
            for addr in &seeds.addrs {
                println!("{addr}");
            }
            if seeds.addrs.is_empty() {
                ExitCode::from(2)
            } else {
                ExitCode::SUCCESS
            }
        }
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::from(4)
        }
    }
}
