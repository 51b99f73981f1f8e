//! Generates docs/performance.md from the raw results in docs/performance.
#![expect(clippy::print_stderr, reason = "reports invalid raw results")]

#[path = "report/page.rs"]
mod page;

use std::{fs, io, path::Path, process::ExitCode};

fn main() -> ExitCode {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    match page::render(root)
        .map_err(io::Error::other)
        .and_then(|text| fs::write(root.join(page::PATH), text))
    {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}
