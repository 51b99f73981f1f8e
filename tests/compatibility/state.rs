//! Checks that state directories of earlier releases load without loss, and that the last release can read the current ones.
//!
//! A fixture has no `home.json`: that file ties a directory to its inode, so the agent would treat the fixture as a
//! clone.

use std::{
    collections::BTreeMap,
    fs,
    net::{TcpListener, UdpSocket},
    path::Path,
    rc::Rc,
    time::Duration,
};

use serde_json::{Value, json};

use super::{ReleaseBinary, directories, golden, interface_facts::InterfaceFacts};
use crate::support::{
    cluster::addrs,
    process::{AgentProcess, RawHttpResponse, TestDir},
    wait::poll_until,
};

const TIMEOUT: Duration = Duration::from_secs(60);
const FIXTURES: &str = "state/keyed-record-1";
/// The release that an agent can be rolled back to. It refuses a record with an unknown field.
const ROLLBACK_RELEASE: &str = "d6153c1f";
const HEADER: &str = "chronik-agent keyed record 1 sha256 ";
/// The gossip addresses in the fixtures. `cluster::loopback` never returns them.
const RECORDED_ADDRS: [&str; 4] = [
    "127.0.43.1:4946",
    "127.0.43.2:4946",
    "127.0.43.3:4946",
    "127.0.43.4:4946",
];

/// File contents by name: the records of a state directory, and the gossip key file.
type StateDirFiles = BTreeMap<String, String>;

/// Each fixture is a state directory that a release wrote, with that release's API responses in `expected.json`.
/// They share one test, because they all use the same addresses.
#[test]
fn released_state_loads_and_is_written_back_unchanged() {
    let current_binary = ReleaseBinary::default();
    for fixture in directories(&golden(FIXTURES))
        .iter()
        .flat_map(|release| directories(release))
    {
        let mut files = read_files(&fixture);
        let expected: Value =
            serde_json::from_str(&files.remove("expected.json").unwrap()).unwrap();
        let cluster = expected["self"]["cluster"].as_str().unwrap();

        let (responses, written) = run_agent_on(&current_binary, &files, cluster);

        // The current agent still returns every value that the release did.
        let released_values = values_with_paths(&expected);
        let current_values = values_with_paths(&responses);
        let lost: Vec<_> = released_values.difference(&current_values).collect();
        assert!(
            lost.is_empty(),
            "{}: {lost:#?} is missing in {responses:#}",
            fixture.display()
        );

        // Each start increases `epoch`, which proves that the file was rewritten. The bootstrap state (`founding`) and
        // the format must be as before.
        let before = record_json(&files["node.json"]);
        let after = record_json(&written["node.json"]);
        assert!(
            after["epoch"].as_u64() > before["epoch"].as_u64(),
            "{}: not rewritten",
            fixture.display()
        );
        assert_eq!(
            after["founding"],
            before["founding"],
            "{}",
            fixture.display()
        );
        assert_eq!(
            fields_and_types([&written]),
            fields_and_types([&files]),
            "{}",
            fixture.display()
        );
    }
}

/// The release to which users may roll back refuses unknown fields. The current agent may therefore write only the
/// fields, types and enum values that occur in the recorded state files of that release.
#[test]
fn new_state_is_readable_by_rollback_release() {
    let fixtures = directories(&golden(FIXTURES).join(ROLLBACK_RELEASE));
    let released_files: Vec<_> = fixtures.iter().map(|fixture| read_files(fixture)).collect();
    let released = fields_and_types(&released_files);

    // Current agents take a cluster through its life, and their files are collected at each stage.
    let current_binary = ReleaseBinary::default();
    let (agent_addrs, _) = addrs(4);
    let files_by_stage = state_files_at_each_stage(&current_binary, &agent_addrs);
    let current = fields_and_types(files_by_stage.values());
    // This field appears only after a server has started, which shows that the stages got that far.
    assert!(
        current.contains("node.json.founding.notes.last_start.number is a number"),
        "{current:#?}"
    );

    let mut unknown: Vec<_> = current.difference(&released).collect();
    // The field `told` records which server got the decision `bootstrap`. The release also reads these two values,
    // although no fixture has them.
    unknown.retain(|fact| !fact.ends_with(".told = nobody"));
    unknown.retain(|fact| !fact.ends_with(".told = anybody"));
    assert!(
        unknown.is_empty(),
        "{ROLLBACK_RELEASE} would refuse {unknown:#?}"
    );
}

pub(super) fn record(program: &ReleaseBinary, release: &str) {
    for (stage, files) in state_files_at_each_stage(program, &RECORDED_ADDRS.map(str::to_owned)) {
        let cluster = record_json(&files["node.json"])["founding"]["cluster_name"].clone();
        let (responses, _) = run_agent_on(program, &files, cluster.as_str().unwrap_or("chronik"));
        let dir = golden(FIXTURES).join(release).join(stage);
        fs::create_dir_all(&dir).unwrap();
        fs::write(dir.join("expected.json"), format!("{responses}\n")).unwrap();
        files
            .iter()
            .for_each(|(name, text)| fs::write(dir.join(name), text).unwrap());
    }
}

/// Starts an agent on a copy of `files` and waits until it has contacted every stored peer. Returns the API's view of
/// its state, and the files that it leaves behind.
fn run_agent_on(
    program: &ReleaseBinary,
    files: &StateDirFiles,
    cluster: &str,
) -> (Value, StateDirFiles) {
    let dir = TestDir::new();
    fs::create_dir(dir.0.join("state")).unwrap();
    for (name, text) in files {
        dir.private_file(
            &if name == "key" {
                name.clone()
            } else {
                format!("state/{name}")
            },
            text,
        );
    }
    let peers = files
        .get("peers.json")
        .map_or(json!([]), |file| record_json(file));
    let listen = |peer: &Value| {
        let addr = peer.as_str().unwrap();
        // A process that another test is spawning holds the previous fixture's sockets until it has called exec.
        let (tcp, _) = poll_until(TIMEOUT, || {
            TcpListener::bind(addr).map_err(|error| format!("{addr}: {error}"))
        });
        let (udp, _) = poll_until(TIMEOUT, || {
            UdpSocket::bind(addr).map_err(|error| format!("{addr}: {error}"))
        });
        tcp.set_nonblocking(true)
            .and_then(|()| udp.set_nonblocking(true))
            .unwrap();
        (tcp, udp)
    };
    let peers: Vec<_> = peers.as_array().unwrap().iter().map(listen).collect();
    let agent = start(
        program,
        &Rc::new(dir),
        "n3",
        RECORDED_ADDRS[2],
        &["--cluster", cluster],
    );
    for (tcp, udp) in &peers {
        poll_until(TIMEOUT, || {
            let contact = tcp
                .accept()
                .map(drop)
                .or_else(|_| udp.recv(&mut [0; 2048]).map(drop));
            contact.map_err(|_| format!("the stored peer {:?} was not contacted", tcp.local_addr()))
        });
    }
    // The heartbeat of a running server. Without it, the rollback guard would wait for the peers' answers.
    let notes = &record_json(&files["node.json"])["founding"]["notes"];
    if let Some(start) = notes["last_start"].as_object() {
        let heartbeat = json!({
            "server_id": start["server_id"],
            "has_state": true,
            "cluster_id": notes["cluster_id"],
        });
        assert_success(&agent.put("/v1/server", &heartbeat.to_string()));
    }
    let myself = agent.get("/v1/self").json();
    let mut bootstrap = status(&agent);
    bootstrap
        .as_object_mut()
        .unwrap()
        .retain(|field, _| !["index", "reasons"].contains(&field.as_str()));
    let responses = json!({
        "self": {"id": myself["id"], "cluster": myself["cluster"]},
        "keys": agent.get("/v1/info").json()["encryption"]["keys"],
        "bootstrap": bootstrap,
    });
    (responses, saved(&agent.dir))
}

/// Takes agents through the stages that add something to a record, and returns the files of node `n3` after each stage.
fn state_files_at_each_stage(
    program: &ReleaseBinary,
    addrs: &[String],
) -> BTreeMap<&'static str, StateDirFiles> {
    let key = program.run(&["keygen"]).stdout + &program.run(&["keygen"]).stdout;
    let new_dir = || {
        let dir = TestDir::new();
        dir.private_file("key", &key);
        Rc::new(dir)
    };
    let mut stages = BTreeMap::new();

    let alone = start(program, &new_dir(), "n3", &addrs[2], &[]);
    stages.insert("new", saved(&alone.dir));
    bootstrap_alone(&alone);
    stages.insert("overridden", saved(&alone.dir));
    assert_success(&alone.post("/v1/bootstrap/reset", r#"{"i_will_lose_data": true}"#));
    stages.insert(
        "reset",
        await_files(&alone.dir, |files| has_replicated_state(files, "retired")),
    );
    drop(alone);

    let join = ["--join", &addrs[..3].join(",")];
    let agents = [0, 1, 2].map(|n| {
        start(
            program,
            &new_dir(),
            &format!("n{}", n + 1),
            &addrs[n],
            &join,
        )
    });
    let dir = agents[2].dir.clone();
    for (n, agent) in agents.iter().enumerate() {
        let report = json!({"server_id": format!("server-{n}"), "has_state": false, "once": true});
        assert_success(&agent.put("/v1/server", &report.to_string()));
        await_bootstrap(agent);
    }
    let has_voted =
        |files: &StateDirFiles| !record_json(&files["node.json"])["founding"]["accepted"].is_null();
    stages.insert(
        "bootstrapped",
        await_files(&dir, |files| {
            has_voted(files) && files.contains_key("peers.json")
        }),
    );

    let cluster_id = status(&agents[2])["cluster_id"].clone();
    for (n, agent) in agents.iter().enumerate() {
        let id = format!("server-{n}");
        let report = json!({"server_id": id, "has_state": true, "cluster_id": cluster_id, "starts": 2, "once": true});
        assert_success(&agent.put("/v1/server", &report.to_string()));
        let voters = [1, 2, 3].map(|ordinal| json!({"ordinal": ordinal}));
        let group = json!({"cluster_id": cluster_id, "config_index": 7, "voters": voters});
        assert_success(&agent.put("/v1/bootstrap/established", &group.to_string()));
    }
    forget_observer(
        &agents[2],
        start(program, &new_dir(), "observer", &addrs[3], &join),
    );
    stages.insert(
        "established",
        await_files(&dir, |files| has_replicated_state(files, "words")),
    );
    drop(agents);

    bootstrap_alone(&start(
        program,
        &dir,
        "n3",
        &addrs[2],
        &["--cluster", "other"],
    ));
    let is_shelved = |files: &StateDirFiles| {
        record_json(&files["node.json"])["founding"]["shelved"] != json!({})
    };
    stages.insert("renamed", await_files(&dir, is_shelved));
    stages
}

fn start(
    program: &ReleaseBinary,
    dir: &Rc<TestDir>,
    name: &str,
    addr: &str,
    flags: &[&str],
) -> AgentProcess {
    let own = [
        "--node-name",
        name,
        "--bind",
        addr,
        "--endpoint",
        "raft=:5001",
        "--tag",
        "zone=a",
    ];
    let common = ["--encrypt-key-file", "DIR/key", "--profile", "local"];
    let role = if name == "observer" {
        ["--role", "observer"]
    } else {
        ["--bootstrap-expect", "3"]
    };
    program.start_agent(dir.clone(), &[&own[..], &common, &role, flags].concat())
}

fn bootstrap_alone(agent: &AgentProcess) {
    let id = agent.get("/v1/self").json()["id"].clone();
    assert_success(&agent.post(
        "/v1/bootstrap/override",
        &json!({"founders": [id]}).to_string(),
    ));
    await_bootstrap(agent);
}

fn forget_observer(agent: &AgentProcess, mut observer: AgentProcess) {
    let id = observer.get("/v1/self").json()["id"]
        .as_str()
        .unwrap()
        .to_owned();
    poll_until(TIMEOUT, || {
        agent
            .get("/v1/members")
            .body
            .contains(&id)
            .then_some(())
            .ok_or("not joined".to_owned())
    });
    observer.signal("TERM");
    observer.wait_for_exit();
    poll_until(TIMEOUT, || {
        let response = agent.send(
            &format!("DELETE /v1/members/{id} HTTP/1.1\r\nHost: localhost\r\n"),
            "",
        );
        if response.status() < 300 {
            Ok(())
        } else {
            Err(response.body)
        }
    });
}

#[track_caller]
fn assert_success(response: &RawHttpResponse) {
    assert!(response.status() < 300, "{}", response.body);
}

fn status(agent: &AgentProcess) -> Value {
    agent.get("/v1/bootstrap?look=true").json()
}

/// Polls as a server does, so that the agent records the answer.
#[track_caller]
fn await_bootstrap(agent: &AgentProcess) {
    poll_until(TIMEOUT, || {
        let status = agent.get("/v1/bootstrap").json();
        if status["decision"] == "bootstrap" {
            Ok(())
        } else {
            Err(status.to_string())
        }
    });
}

#[track_caller]
fn await_files(dir: &TestDir, is_ready: impl Fn(&StateDirFiles) -> bool) -> StateDirFiles {
    poll_until(TIMEOUT, || {
        Some(saved(dir))
            .filter(&is_ready)
            .ok_or_else(|| format!("{:?}", saved(dir)))
    })
    .0
}

fn has_replicated_state(files: &StateDirFiles, part: &str) -> bool {
    record_json(&files["node.json"])["founding"]["knowledge"][part] != json!({})
}

fn saved(dir: &TestDir) -> StateDirFiles {
    let paths = [
        ("node.json", "state/node.json"),
        ("peers.json", "state/peers.json"),
        ("key", "key"),
    ];
    let read = |(name, path): (&str, &str)| {
        Some((name.to_owned(), fs::read_to_string(dir.0.join(path)).ok()?))
    };
    paths.into_iter().filter_map(read).collect()
}

fn read_files(fixture: &Path) -> StateDirFiles {
    let entries = fs::read_dir(fixture).unwrap().map(Result::unwrap);
    let read = |file: fs::DirEntry| {
        (
            file.file_name().into_string().unwrap(),
            fs::read_to_string(file.path()).unwrap(),
        )
    };
    entries.map(read).collect()
}

/// Returns the JSON of a record, whose format must be the one that the rollback release reads.
fn record_json(record: &str) -> Value {
    let (header, json) = record.split_once('\n').unwrap();
    assert!(
        header.starts_with(HEADER),
        "{ROLLBACK_RELEASE} cannot read the format {header}"
    );
    serde_json::from_str(json).unwrap()
}

/// Adds each scalar in `value` with its path.
fn leaves(path: &str, value: &Value, found: &mut InterfaceFacts) {
    if let Some(fields) = value.as_object() {
        fields
            .iter()
            .for_each(|(key, value)| leaves(&format!("{path}.{key}"), value, found));
    } else if let Some(items) = value.as_array() {
        found.insert(format!("{path} has {} items", items.len()));
        items
            .iter()
            .enumerate()
            .for_each(|(n, item)| leaves(&format!("{path}[{n}]"), item, found));
    } else {
        found.insert(format!("{path} = {value}"));
    }
}

fn values_with_paths(json: &Value) -> InterfaceFacts {
    let mut found = InterfaceFacts::new();
    leaves("", json, &mut found);
    found
}

/// Returns the fields, types and enum values in the records of these directories, without ids, keys and numbers.
fn fields_and_types<'a>(
    directories: impl IntoIterator<Item = &'a StateDirFiles>,
) -> InterfaceFacts {
    fn add(path: &str, value: &Value, found: &mut InterfaceFacts) {
        let is_word = |text: &str| text.chars().all(|c| c.is_ascii_lowercase() || c == '_');
        let is_id = |text: &str| text.parse::<uuid::Uuid>().is_ok();
        found.insert(path.to_owned());
        match value {
            Value::Object(fields) => fields.iter().for_each(|(key, value)| {
                add(
                    &format!("{path}.{}", if is_id(key) { "*" } else { key }),
                    value,
                    found,
                );
            }),
            Value::Array(items) => items
                .iter()
                .for_each(|item| add(&format!("{path}[]"), item, found)),
            Value::String(text) if is_word(text) => found.extend([format!("{path} = {text}")]),
            Value::String(_) => found.extend([format!("{path} is a string")]),
            Value::Number(_) => found.extend([format!("{path} is a number")]),
            Value::Bool(_) => found.extend([format!("{path} is a boolean")]),
            Value::Null => {}
        }
    }
    let mut found = InterfaceFacts::new();
    for (name, text) in directories.into_iter().flatten() {
        if ["node.json", "peers.json"].contains(&name.as_str()) {
            add(name, &record_json(text), &mut found);
        }
    }
    found
}
