//! Generates docs/performance.md from the raw results in docs/performance, both below the working directory.
#![expect(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "prints tables, and reports invalid raw results"
)]

#[path = "report/page.rs"]
mod page;

use std::{fs, path::Path, process::ExitCode};

use clap::Parser;

/// Generates the performance page.
#[derive(Parser)]
struct Args {
    /// Print this part's table, and leave the page as it is
    #[arg(long, value_name = "PART", value_parser = ["interfaces", "targets"])]
    print: Option<String>,
    /// Passed by cargo
    #[arg(long, hide = true)]
    bench: bool,
}

fn main() -> ExitCode {
    match report(&Args::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

fn report(args: &Args) -> Result<(), String> {
    let root = Path::new(".");
    if let Some(part) = &args.print {
        println!("{}", page::fill(root, &format!("{{{part}}}"))?);
        return Ok(());
    }

    fs::write(page::PATH, page::render(root)?).map_err(|error| format!("{}: {error}", page::PATH))
}
