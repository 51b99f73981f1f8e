//! Tests with external dependencies: proxies, a browser, name servers, a tracer, a clock-shifting
//! library, and root privileges. They are ignored so that `cargo test` passes anywhere; `tests/run --all` provides the
//! dependencies and runs them. A missing dependency then fails the test.

mod containers;
mod demo;
#[cfg(feature = "dns")]
mod discovery_dns;
mod disk_faults;
mod hosts_file;
mod known_issues;
mod local_users;
mod monitoring;
mod openapi;
mod proxies;
mod separate_users;
mod tutorial;
mod wall_clock;
mod web_ui;

/// Asserts that each of these commands is installed; each is named with the Debian package that has it.
#[track_caller]
fn require_commands(commands: &[(&str, &str)]) {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let is_there =
        |command: &str| std::env::split_paths(&path).any(|place| place.join(command).exists());
    let missing = commands.iter().filter(|(command, _)| !is_there(command));
    let missing: Vec<_> = missing
        .map(|(command, package)| format!("{command} ({package} on Debian)"))
        .collect();
    assert!(
        missing.is_empty(),
        "not installed: {}; install them, or use tests/run --all",
        missing.join(", ")
    );
}

/// Asserts that root runs the test: only root may mount, and trace other processes.
#[track_caller]
fn require_root() {
    let is_root = rustix::process::geteuid().is_root();
    assert!(is_root, "this test needs root to mount and trace");
}
