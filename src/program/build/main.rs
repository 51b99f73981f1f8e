//! The build script: refuses systems other than Linux, records the commit for `--version`, and keeps NSS modules out of a
//! static build.
#![expect(
    clippy::disallowed_methods,
    reason = "cargo configures a build script through the environment"
)]
#![expect(
    clippy::print_stdout,
    reason = "a build script instructs cargo on standard output"
)]

mod commit;

use std::{env, path::Path};

fn main() {
    if env_var("CARGO_CFG_TARGET_OS") != "linux" {
        println!(
            "cargo::error=chronik-agent needs Linux; on another system, try it with \
             `docker compose up --build`."
        );
        return;
    }

    // Without such a line, cargo runs this script again whenever any file of the package changes.
    println!("cargo::rerun-if-changed=src/program/build");

    // Cargo also reports `release` for the profiles that inherit from it, such as `dist` and `bench`.
    let is_release = env_var("PROFILE") == "release";
    let commit = commit::find(Path::new(&env_var("CARGO_MANIFEST_DIR")), is_release);
    let suffix = commit
        .map(|commit| format!(" (commit {commit})"))
        .unwrap_or_default();
    // No CHRONIK_AGENT_ prefix: `cargo run` passes this variable to the agent, which would warn about an unknown
    // setting.
    println!(
        "cargo::rustc-env=VERSION_WITH_COMMIT={}{suffix}",
        env_var("CARGO_PKG_VERSION")
    );
    if env_var("CARGO_CFG_TARGET_ENV") == "gnu"
        && env_var("CARGO_CFG_TARGET_FEATURE").contains("crt-static")
    {
        link_builtin_lookups();
    }
}

/// Rust links through the target's C compiler, which also compiles a source file among its arguments.
fn link_builtin_lookups() {
    let source = format!(
        "{}/src/program/build/builtin_lookups.c",
        env_var("CARGO_MANIFEST_DIR")
    );
    println!("cargo::rustc-link-arg-bins=-fPIE");
    println!("cargo::rustc-link-arg-bins={source}");
}

fn env_var(name: &str) -> String {
    env::var(name).unwrap_or_default()
}
