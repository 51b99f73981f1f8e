//! Checks the agent against fixtures that earlier releases wrote to `tests/golden`.
//!
//! `docs/how-to/upgrade.md` lists what is promised, and deploy/RELEASING.md explains how to record another release.

mod interface;
mod interface_facts;
mod migration;
mod openapi;
mod replaced_voter;
mod state;
mod version;

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::Stdio,
    rc::Rc,
};

use crate::support::process::{AgentProcess, CliOutput, TestDir, wrapped_agent_command};

/// The agent under test, or the binary of a release whose fixtures are being recorded.
#[derive(Default)]
struct ReleaseBinary {
    wrapper: Vec<String>,
}

impl ReleaseBinary {
    fn at(binary: &str) -> Self {
        // A wrapper gets the agent under test as its first argument. This one drops it.
        Self {
            wrapper: ["sh", "-c", r#"shift; exec "$0" "$@""#, binary]
                .map(str::to_owned)
                .into(),
        }
    }

    fn run(&self, args: &[&str]) -> CliOutput {
        wrapped_agent_command(&self.wrapper)
            .args(args)
            .stdin(Stdio::null())
            .output()
            .unwrap()
            .into()
    }

    fn start_agent(&self, dir: impl Into<Rc<TestDir>>, flags: &[&str]) -> AgentProcess {
        AgentProcess::launch_wrapped(
            &self.wrapper.iter().map(String::as_str).collect::<Vec<_>>(),
            dir,
            flags,
        )
    }
}

fn golden(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/golden")
        .join(path)
}

/// Returns the directories in `parent`, of which there must be at least one.
fn directories(parent: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(parent)
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let mut found: Vec<_> = entries.filter(|path| path.is_dir()).collect();
    found.sort();
    assert!(!found.is_empty(), "no fixtures in {}", parent.display());
    found
}

/// Saves a release's OpenAPI document, command line, metrics and state files as fixtures for the other tests.
#[test]
#[ignore = "writes fixtures; needs RELEASE and RELEASE_BINARY"]
fn record_release() {
    let variable = |name| {
        env::var_os(name)
            .unwrap_or_else(|| panic!("set {name}"))
            .into_string()
            .unwrap()
    };
    let release = variable("RELEASE");
    let program = ReleaseBinary::at(&variable("RELEASE_BINARY"));

    interface::record(&program, &release);
    state::record(&program, &release);
    replaced_voter::record(&program, &release);
}
