//! Checks that agents keep their voters when they start on the state that a release wrote after replacing one.

use std::{fs, path::Path, time::Duration};

use serde_json::{Value, json};

use super::{ReleaseBinary, directories, golden};
use crate::support::{
    process::{AgentProcess, TestDir},
    wait::poll_until,
};

const TIMEOUT: Duration = Duration::from_secs(60);
const FIXTURES: &str = "state/replaced-voter";
/// The first two tie a directory to its inode and its host, so the agent would treat a fixture as a clone.
const UNRECORDED_FILES: [&str; 4] = [
    "home.json",
    "location.json",
    "lock",
    ".reserve.chronik-agent",
];
/// Node 4 has taken the vote of node 3.
const VOTERS: [u8; 3] = [1, 2, 4];

/// A fixture has the state directory of each current voter, and the release's API response in `expected.json`.
/// They share one test, because they all use the same addresses.
#[test]
fn released_state_keeps_its_replaced_voter() {
    for fixture in directories(&golden(FIXTURES)) {
        let expected = read_json(&fixture.join("expected.json"));

        let agents = VOTERS.map(|node| {
            let dir = TestDir::new();
            copy_state(&fixture.join(name(node)), &dir.0.join("state"));
            start(&ReleaseBinary::default(), dir, node, &[])
        });

        for (agent, node) in agents.iter().zip(VOTERS) {
            await_voters(agent, VOTERS);
            assert_eq!(identity(agent), expected, "{}", fixture.display());
            // The same index shows that the list was read, and not agreed on again.
            assert_eq!(
                stored_list(&agent.dir.0.join("state")),
                stored_list(&fixture.join(name(node))),
                "{}",
                fixture.display()
            );
        }
    }
}

pub(super) fn record(program: &ReleaseBinary, release: &str) {
    let seeds = [1, 2, 3].map(addr).join(",");
    let join = |node| start(program, TestDir::new(), node, &["--join", &seeds]);
    let [first, second, leaver] = [1, 2, 3].map(join);
    for founder in [&first, &second, &leaver] {
        await_voters(founder, [1, 2, 3]);
    }

    let successor = join(4);
    let left = program.run(&["leave", "--for-good", &leaver.http_flag()]);
    assert_eq!(left.code, 0, "{left:?}");
    let mut voters = [first, second, successor];
    for agent in &voters {
        await_voters(agent, VOTERS);
        poll_until(TIMEOUT, || {
            let state = agent.dir.0.join("state");
            let list = stored_list(&state);
            // The agents may first agree on a list of two voters.
            let is_whole = list["voters"].as_array().map(Vec::len) == Some(VOTERS.len());
            let is_saved = is_whole && list["index"] != 0 && state.join("peers.json").exists();
            is_saved.then_some(()).ok_or(list.to_string())
        });
    }

    let fixture = golden(FIXTURES).join(release);
    let expected = identity(&voters[0]);
    for (agent, node) in voters.iter_mut().zip(VOTERS) {
        agent.kill();
        copy_state(&agent.dir.0.join("state"), &fixture.join(name(node)));
    }
    fs::write(fixture.join("expected.json"), format!("{expected}\n")).unwrap();
}

fn name(node: u8) -> String {
    format!("n{node}")
}

/// Returns a gossip address of the fixtures. No other test uses it.
fn addr(node: u8) -> String {
    format!("127.0.43.{node}:4956")
}

fn start(program: &ReleaseBinary, dir: TestDir, node: u8, flags: &[&str]) -> AgentProcess {
    let own = ["--node-name", &name(node), "--bind", &addr(node)];
    let common = ["--bootstrap-expect", "3", "--profile", "local"];
    program.start_agent(dir, &[&own[..], &common, flags].concat())
}

#[track_caller]
fn await_voters(agent: &AgentProcess, nodes: [u8; 3]) {
    poll_until(TIMEOUT, || {
        let quorum = agent.get("/v1/quorum").json();
        let names = sorted(&quorum["voter_list"], "name");
        let is_whole = quorum["voters_alive"] == 3 && names == nodes.map(name);
        is_whole.then_some(()).ok_or(quorum.to_string())
    });
}

/// Returns the ids of the cluster, its founders and its current voters.
fn identity(agent: &AgentProcess) -> Value {
    let bootstrap = agent.get("/v1/bootstrap?look=true").json();
    json!({
        "cluster_id": bootstrap["cluster_id"],
        "founders": sorted(&bootstrap["founders"], "id"),
        "voters": sorted(&bootstrap["voters"], "id"),
    })
}

fn sorted<'a>(list: &'a Value, field: &str) -> Vec<&'a str> {
    let entries = list.as_array().into_iter().flatten();
    let mut values: Vec<_> = entries.filter_map(|entry| entry[field].as_str()).collect();
    values.sort_unstable();
    values
}

/// Returns the voters in a state directory and the index of that list, or null if it has none.
fn stored_list(state_dir: &Path) -> Value {
    let path = state_dir.join("succession.json");
    if !path.exists() {
        return Value::Null;
    }
    read_json(&path)["list"].clone()
}

fn read_json(path: &Path) -> Value {
    serde_json::from_slice(&fs::read(path).unwrap()).unwrap()
}

fn copy_state(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let file = entry.unwrap().file_name();
        if !UNRECORDED_FILES.iter().any(|skipped| file == *skipped) {
            fs::copy(from.join(&file), to.join(&file)).unwrap();
        }
    }
}
