//! The build script: records the commit for `--version`.
#![expect(clippy::disallowed_methods, reason = "cargo configures a build script through the environment")]
#![expect(clippy::print_stdout, reason = "a build script instructs cargo on standard output")]

mod commit;

use std::{env, path::Path};

fn main() {
    let commit = commit::find(Path::new(&env_var("CARGO_MANIFEST_DIR")));
    let suffix = commit.map(|commit| format!(" (commit {commit})")).unwrap_or_default();
    // No CHRONIK_AGENT_ prefix: `cargo run` passes this variable to the agent, which would warn about an unknown
    // setting.
    println!("cargo::rustc-env=VERSION_WITH_COMMIT={}{suffix}", env_var("CARGO_PKG_VERSION"));
}

fn env_var(name: &str) -> String {
    env::var(name).unwrap_or_default()
}
