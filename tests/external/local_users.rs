//! Tests which users may make changes through the API of an agent without a token.

use std::{
    fs,
    os::unix::{fs::PermissionsExt as _, process::CommandExt as _},
    process::Command,
    rc::Rc,
};

use super::{require_commands, require_root};
use crate::{
    api::bootstrap::{PEEK_DECISION_PATH, wait_until},
    support::{
        process::{AgentProcess, CliOutput, STEP_TIMEOUT, TestDir, agent_command},
        wait::poll_until,
    },
};

const ROOT: u32 = 0;
const AGENT: u32 = 65_532;
const SERVER: u32 = 1001;
const OTHER: u32 = 1002;
/// `shift` drops the path of the original binary, which other users may be unable to reach.
const AS_AGENT: [&str; 4] = [
    "sh",
    "-c",
    "shift; exec setpriv --reuid=65532 --regid=65532 --clear-groups DIR/program \"$@\"",
    "sh",
];
const HAS_DATA: &str = r#"{"has_state":true}"#;
const IS_EMPTY: &str = r#"{"has_state":false}"#;

#[test]
#[ignore = "needs root and other programs: tests/run --all"]
fn only_root_and_the_agents_user_command_the_agent() {
    let mut agent = start(&AS_AGENT, shared_dir(), &[]);
    let exec = run_as(&agent, SERVER, "exec --timeout=30s --attest=data -- true");
    assert_eq!(exec.code, 0, "{exec:?}");

    for user in [SERVER, OTHER] {
        assert_eq!(run_as(&agent, user, "members").code, 0);
        for command in [
            "event deploy v2",
            "tags set a=b",
            "bootstrap create --i-will-lose-data --yes",
            "leave",
        ] {
            let cause = format!("user {user} may not make this change: make it as root");
            assert_refused(&run_as(&agent, user, command), &cause);
        }
    }

    assert_eq!(run_as(&agent, AGENT, "event deploy v2").code, 0);
    assert_eq!(run_as(&agent, ROOT, "leave").code, 0);
    assert_eq!(agent.wait_for_exit(), 0);
}

#[test]
#[ignore = "needs root and other programs: tests/run --all"]
fn report_belongs_to_its_first_user_until_the_record_is_deleted() {
    let mut agent = start(&AS_AGENT, shared_dir(), &[]);
    assert_eq!(report_as(&agent, OTHER, "{"), "400");
    let peers = run_as(&agent, SERVER, "peers --data-dir=data");
    assert_eq!(peers.code, 0, "{peers:?}");
    // Root's report does not take the server's place.
    assert_eq!(report_as(&agent, ROOT, HAS_DATA), "200");

    agent.kill();
    agent.restart();
    wait_for_text(&agent, "/v1/peers?look=true", r#""has_data":true"#);

    assert_eq!(report_as(&agent, OTHER, IS_EMPTY), "403");
    assert_eq!(report_as(&agent, OTHER, HAS_DATA), "200", "no change");
    let refused = run_as(&agent, OTHER, "peers --data-dir=empty");
    assert_refused(&refused, "because user 1001 made its first report");
    assert_eq!(agent.get("/v1/self").json()["server"]["has_state"], true);
    assert_eq!(report_as(&agent, SERVER, HAS_DATA), "200");

    // The server gets a new user, as the refusal says.
    let (_, fix) = refused.stderr.split_once("delete ").unwrap();
    let (record, _) = fix.split_once(" and restart the agent").unwrap();
    fs::remove_file(record).unwrap();
    agent.kill();
    agent.restart();

    poll_until(STEP_TIMEOUT, || match report_as(&agent, OTHER, HAS_DATA) {
        status if status == "200" => Ok(()),
        status => Err(status),
    });
    assert_eq!(report_as(&agent, SERVER, IS_EMPTY), "403");
}

/// The Compose files give the server's container its own user, and the agent's group.
#[test]
#[ignore = "needs root and other programs: tests/run --all"]
fn group_of_the_socket_may_make_changes_and_its_report_is_protected() {
    let agent = start(&AS_AGENT, shared_dir(), &["--http", "unix:DIR/agent.sock"]);
    let socket = format!("--http=unix:{}/agent.sock", agent.dir.0.display());

    for words in ["peers --data-dir=data", "tags set a=b"] {
        let mut command = Command::new(agent.dir.0.join("program"));
        command.uid(SERVER).gid(AGENT).current_dir(&agent.dir.0);
        let output = command.args(words.split(' ')).arg(&socket).output();

        let ended = CliOutput::from(output.unwrap());
        assert_eq!(ended.code, 0, "{ended:?}");
    }
    assert_eq!(report_as(&agent, OTHER, IS_EMPTY), "403");
}

/// An earlier release's unit has `PrivateUsers=yes`, which maps only root and the agent's user.
#[test]
#[ignore = "needs root and other programs: tests/run --all"]
fn hidden_users_may_only_report_and_the_status_says_so() {
    let dir = shared_dir();
    dir.file("as-service", r#"STATE_DIRECTORY=${0%/*}/state exec "$@""#);
    let hiding = ["sh", "DIR/as-service", "unshare", "--map-root-user"];
    let agent = start(&hiding, dir.clone(), &[]);

    let peers = run_as(&agent, SERVER, "peers --data-dir=data");
    assert_eq!(peers.code, 0, "{peers:?}");
    let refused = run_as(&agent, SERVER, "leave");
    assert_refused(
        &refused,
        "a user outside the agent's user namespace may not",
    );
    wait_for_text(&agent, "/v1/status", "remove `PrivateUsers=`");

    // Without the namespace, the server has another id, and is not locked out.
    drop(agent);
    let agent = start(&hiding[..2], dir, &[]);
    assert_eq!(report_as(&agent, SERVER, HAS_DATA), "200");
    assert_eq!(report_as(&agent, OTHER, IS_EMPTY), "403");
    assert!(!agent.get("/v1/status").body.contains("api_unrestricted"));
}

#[test]
#[ignore = "needs root and other programs: tests/run --all"]
fn root_adds_the_endpoints_that_the_servers_user_may_not() {
    let dir = shared_dir();
    drop(start(&AS_AGENT, dir.clone(), &[]));
    let agent = start(&AS_AGENT, dir, &["--server", "etcd=http://127.0.0.1:1"]);

    let refused = run_as(&agent, SERVER, "exec --timeout=5s --attest=data -- echo");
    assert_refused(&refused, "user 1001 may not make this change");

    let (_, advice) = refused.stderr.split_once("with `chronik-agent ").unwrap();
    let (command, _) = advice.split_once('`').unwrap();
    let repeated = run_as(&agent, ROOT, &format!("{command} --yes"));
    assert_eq!(repeated.code, 0, "{repeated:?}");

    let started = run_as(&agent, SERVER, "exec --timeout=30s --attest=data -- echo");
    assert!(started.stdout.contains("--initial-cluster="), "{started:?}");
}

/// Returns a directory that every user may write to, with a copy of the binary and two empty directories.
fn shared_dir() -> Rc<TestDir> {
    require_root();
    require_commands(&[("curl", "curl"), ("setpriv", "util-linux")]);
    let dir = TestDir::new();
    fs::copy(agent_command().get_program(), dir.0.join("program")).unwrap();

    for name in [".", "data", "empty"] {
        fs::create_dir_all(dir.0.join(name)).unwrap();
        fs::set_permissions(dir.0.join(name), fs::Permissions::from_mode(0o777)).unwrap();
    }
    dir.into()
}

/// Starts a cluster of one, and waits for its id.
fn start(wrapper: &[&str], dir: Rc<TestDir>, flags: &[&str]) -> AgentProcess {
    let own = [
        "--bind=127.0.0.1:0",
        "--node-name=box",
        "--bootstrap-expect=1",
    ];
    let agent = AgentProcess::launch_wrapped(wrapper, dir, &[&own, flags].concat());
    wait_until(&agent, PEEK_DECISION_PATH, |answer| {
        !answer["cluster_id"].is_null()
    });
    agent
}

fn run_as(agent: &AgentProcess, user: u32, words: &str) -> CliOutput {
    let mut command = Command::new(agent.dir.0.join("program"));
    command.uid(user).gid(user).current_dir(&agent.dir.0);
    command.env("CHRONIK_AGENT_HTTP", agent.http.to_string());
    command.args(words.split(' ')).output().unwrap().into()
}

/// Sends `PUT /v1/server`, and returns the status.
fn report_as(agent: &AgentProcess, user: u32, body: &str) -> String {
    let mut curl = Command::new("curl");
    curl.uid(user).gid(user).env_remove("http_proxy");
    curl.args(["-s", "-o", "/dev/null", "-w", "%{http_code}", "-X", "PUT"]);
    curl.args(["--json", body, &format!("{}/v1/server", agent.http)]);
    CliOutput::from(curl.output().unwrap()).stdout
}

fn wait_for_text(agent: &AgentProcess, path: &str, text: &str) {
    poll_until(STEP_TIMEOUT, || match agent.get(path).body {
        body if body.contains(text) => Ok(()),
        body => Err(body),
    });
}

#[track_caller]
fn assert_refused(ended: &CliOutput, cause: &str) {
    assert_ne!(ended.code, 0, "{ended:?}");
    assert!(ended.stderr.contains(cause), "{ended:?}");
}
