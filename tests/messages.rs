//! Tests the HTTP problem documents and command-line errors that name a `chronik-agent` command. Each test causes the
//! problem for real, runs the command from the message, and checks that the problem is resolved. A message without a
//! row in the table fails the check.

use std::{collections::BTreeSet, fs, path::Path, time::Duration};

use serde_json::{Value, json};

use crate::{
    awaiting::within,
    cluster::{addrs, all_say, start},
    founding_api::{LOOK, places, wait_until},
    running::{Agent, Dir, Ended, program, run},
};

/// The way a message is tested.
enum Row {
    /// The name of the test that covers the message.
    Test(&'static str),
    /// No test: the message rejects nothing, and only says where to find more information.
    Shows,
}

/// Returns a fragment of each message, as written in the source, with the way it is tested.
#[expect(clippy::too_many_lines, reason = "one table")]
fn rows() -> Vec<(&'static str, Row)> {
    use Row::{Shows, Test};
    let members = || Test("ids_and_names_are_those_that_the_named_command_lists");
    let keys = || Test("keys_are_those_that_the_named_commands_make_and_list");
    let added = || Test("without_a_group_key_nobody_is_admitted_by_himself");
    let recovered = || Test("a_lost_majority_is_recovered_by_one_command_and_grows_again");
    let replaced =
        || Test("a_joiner_that_waits_for_a_voter_that_is_down_replaces_it_by_the_command_of_the_message");
    let judged = || Test("a_refusal_says_why_and_what_to_do");
    let words = || Test("clusters_and_agents_of_which_nothing_is_known_are_listed_by_the_named_command");
    vec![
        (
            "run `chronik-agent config reload` to reload",
            Test("a_file_that_is_wrong_anywhere_changes_nothing"),
        ),
        ("--require-encryption needs --encrypt-key-file", keys()),
        ("{error}; `chronik-agent members` lists the ids", members()),
        ("a UUID as `chronik-agent members` prints it", members()),
        ("with the ids that `chronik-agent members` lists", members()),
        ("no member is called {node:?}", members()),
        ("no node {0} is known here", members()),
        ("unknown agent {unknown}", members()),
        ("no server {0} is known", members()),
        ("with a key as `chronik-agent keygen` prints it", keys()),
        ("with an id as `chronik-agent keys list` shows it", keys()),
        ("invalid key id: write eight", keys()),
        ("line {0} is not a valid key: write", keys()),
        ("there is no key in it", keys()),
        ("no node runs at {}", Test("a_first_founder_that_is_gone_before_its_start_is_left_out")),
        ("report it with `chronik-agent bootstrap complete`", Test("an_operator_overrides_and_resets")),
        ("no cluster is known here: bootstrap one first", words()),
        ("a UUID as `chronik-agent bootstrap` prints it", words()),
        ("unknown command `{0}`", Test("a_command_that_there_is_not_is_found_in_the_list")),
        (
            "so it cannot report the voters",
            Test("an_operators_word_on_the_voters_counts_against_all_that_was_reported_before"),
        ),
        (
            "if that peer is gone or unrelated",
            Test("a_newer_seed_prevents_a_bootstrap_until_it_is_declared_gone"),
        ),
        ("so keeping it would leave none", words()),
        ("{0} is not a server or seed that counts", words()),
        (
            "so it is still counted until you declare",
            Test("a_member_is_forgotten_by_the_commands_that_the_refusals_name"),
        ),
        (
            "{0} is alive: stop its agent first",
            Test("a_member_is_forgotten_by_the_commands_that_the_refusals_name"),
        ),
        (
            "{0} is this agent, which is running",
            Test("a_member_is_forgotten_by_the_commands_that_the_refusals_name"),
        ),
        (
            "override with `chronik-agent bootstrap reset --cluster {id}`",
            Test("an_override_that_a_founder_refuses_changes_nothing_and_is_taken_back"),
        ),
        (
            ", and then repeat the bootstrap with",
            Test("an_endpoint_that_was_forgotten_is_agreed_on_by_the_command_that_exec_names"),
        ),
        ("an older copy would undo bootstrap votes", Test("fault_ends_by_a_reset")),
        (
            "invalid JSON ({0})",
            Test("a_certificate_is_verified_without_an_agent_and_proves_nothing_once_it_is_changed"),
        ),
        (
            "the file has no `certificate`",
            Test("a_certificate_is_verified_without_an_agent_and_proves_nothing_once_it_is_changed"),
        ),
        ("in which nodes had no keys", Test("old_record_ends_by_a_reset")),
        ("the key of this agent was copied", Test("key_was_copied_ends_by_a_reset")),
        ("too many overrides are known", Test("overrides_without_end_are_refused_until_a_reset")),
        ("no cluster is established here: see", recovered()),
        ("is the leader, so quorum is not lost", recovered()),
        ("keep the most up-to-date server", recovered()),
        ("now, and stop it first if it is running", recovered()),
        ("start the others; if they are permanently lost", recovered()),
        ("start {voter}, or replace it with", replaced()),
        ("replace that member with `chronik-agent voters replace {member}`", replaced()),
        ("several agents are called {node:?}", added()),
        ("no agent or member is called {node:?}", added()),
        ("admit this one with `chronik-agent voters add NODE`", added()),
        ("then run `chronik-agent voters add NODE`", added()),
        ("run `chronik-agent voters add NODE`, and start the server immediately", added()),
        ("no gossip key is set, so run `chronik-agent voters add {name}`", added()),
        ("the name is too long for a node name", added()),
        ("start it through `chronik-agent exec`, or report its state", added()),
        ("or remove it with `chronik-agent voters remove {member}`", judged()),
        ("no agent {0} is known here", judged()),
        ("is not in the cluster's member list: see", judged()),
        ("so it cannot be replaced: remove it with", judged()),
        ("any change already started continues", Shows),
        (
            "\"run `chronik-agent bootstrap` and follow its advice\"",
            Test("voters_differ_ends_with_the_next_report"),
        ),
        ("the state file is unusable, so this agent", Test("fault_ends_by_a_reset")),
        ("the local server is not a voter: see", Shows),
        ("the local server is not a voter yet: see", Shows),
        ("the local server has not reported any members yet", Shows),
        ("is in this agent's cluster: see", Shows),
        ("number {number} of `chronik-agent discovery`", Shows),
        ("both claim this name: `chronik-agent bootstrap` says more", Shows),
        ("compare `chronik-agent info` on both", Shows),
        ("and give every agent --encrypt-key-file", Shows),
        ("no quorum: `chronik-agent bootstrap` shows what it is waiting for", Shows),
        ("`chronik-agent bootstrap` shows what to do", Shows),
        ("the server does not respond: see", Shows),
        (
            "remove it; if the majority is lost",
            Test("test_etcd_forms_one_cluster_from_files_variables_and_wrappers"),
        ),
        (
            "or take over an existing cluster with",
            Test("test_adopted_etcd_resumes_and_recovers_with_its_original_file"),
        ),
        ("and fix what `chronik-agent voters` reports there", Shows),
        ("stop it, move its data directory aside", Test("test_server_in_a_cluster_of_its_own")),
        ("it runs in single-node mode", Test("test_double_hang_and_unknown_replies")),
        (
            "the system account must list the agent's user",
            Test("a_nats_that_does_not_know_its_agent_is_started_by_exec_instead"),
        ),
        ("or report it with PUT /v1/server", Test("test_reverted_agent_asks_its_server_to_report")),
        ("not done within {} s: check with", Shows),
        (
            "run `chronik-agent voters replace {name}` on {host}",
            Test("every_agent_shows_a_lost_disk_and_the_same_fix"),
        ),
        ("`chronik-agent voters recover --keep {name} --i-will-lose-data`", recovered()),
        ("start a new one and run `chronik-agent voters replace {name}`", replaced()),
        ("start it through `chronik-agent exec` on {name}", Test("the_tutorial_goes_as_it_says")),
        (
            "`chronik-agent bootstrap resolve --keep {id}`",
            Test("status_names_both_clusters_of_a_split_brain"),
        ),
        ("`chronik-agent forget {first}`", Test("status_without_servers_reports_failed_members")),
        ("`chronik-agent join {seed}` shows why", Shows),
        ("so run `chronik-agent status` and follow its advice", Shows),
        ("it is too old for this command", Shows),
    ]
}

/// Appends the path and contents of every file with this extension under `folder` to `found`.
fn sources(folder: &Path, extension: &str, found: &mut Vec<(String, String)>) {
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            sources(&path, extension, found);
        } else if path.extension().is_some_and(|kind| kind == extension) {
            found.push((path.display().to_string(), fs::read_to_string(&path).unwrap()));
        }
    }
}

/// Returns the names of all Rust and conformance tests.
pub(crate) fn tests() -> BTreeSet<String> {
    let (root, mut files) = (Path::new(env!("CARGO_MANIFEST_DIR")), Vec::new());
    ["src", "tests"].iter().for_each(|folder| sources(&root.join(folder), "rs", &mut files));
    let mut python = Vec::new();
    sources(&root.join("tests/conformance"), "py", &mut python);
    let python = python.iter().flat_map(|(_, text)| text.lines());
    let python = python.filter_map(|line| line.strip_prefix("def ")?.split_once('('));
    let names = files.iter().flat_map(|(_, text)| text.split("fn ").skip(1));
    names.filter_map(|after| after.split_once("()")).chain(python).map(|(name, _)| name.to_owned()).collect()
}

/// Returns the lines of a source file without comments and unit tests, joining each continued string literal into one
/// line.
fn lines(text: &str) -> Vec<String> {
    let text = text.split("\n#[cfg(test)]\nmod tests {").next().unwrap();
    let joined = text.split("\\\n").map(str::trim_start).collect::<Vec<_>>().concat();
    let lines = joined.lines().map(str::trim_start).filter(|line| !line.starts_with("//"));
    lines.map(str::to_owned).collect()
}

/// Returns true if a source line names a `chronik-agent` command.
pub(crate) fn names_a_command(line: &str) -> bool {
    line.contains("`chronik-agent ")
}

/// Returns every source line that may hold a user-facing message, with its file's path. Skips `reason.rs`, whose
/// messages have their own table.
fn told() -> Vec<(String, String)> {
    let mut files = Vec::new();
    sources(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src"), "rs", &mut files);
    let is_told = |path: &String| !["/reason.rs", "/tests.rs"].iter().any(|end| path.ends_with(end));
    files.retain(|(path, _)| is_told(path));
    let each = files.iter().flat_map(|(path, text)| lines(text).into_iter().map(|line| (path.clone(), line)));
    each.collect()
}

/// Checks that every source line selected by `is_meant` contains the fragment of some row, that every row matches such
/// a line, and that every test named by a row exists.
#[track_caller]
pub(crate) fn check_rows(rows: &[(&str, Option<&str>)], is_meant: impl Fn(&str) -> bool) {
    let (mut used, mut missing) = (vec![false; rows.len()], Vec::new());
    for (path, line) in told().iter().filter(|(_, line)| is_meant(line)) {
        let found: Vec<usize> = (0..rows.len()).filter(|at| line.contains(rows[*at].0)).collect();
        found.iter().for_each(|at| used[*at] = true);
        if found.is_empty() {
            missing.push(format!("{path}: {line}"));
        }
    }
    assert!(missing.is_empty(), "no row for:\n{}", missing.join("\n"));
    let tests = tests();
    for ((piece, test), used) in rows.iter().zip(used) {
        assert!(used, "nothing says any more: {piece}");
        assert!(test.is_none_or(|name| tests.contains(name)), "{piece}: no test {test:?}");
    }
}

#[test]
fn each_message_that_names_a_command_has_a_row_and_each_row_a_test() {
    let test = |(piece, row)| match row {
        Row::Test(name) => (piece, Some(name)),
        Row::Shows => (piece, None),
    };
    check_rows(&rows().into_iter().map(test).collect::<Vec<_>>(), names_a_command);
}

/// Returns the arguments of the first command that a message names, without the program name.
#[track_caller]
fn command(message: &str) -> Vec<String> {
    let (_, command) =
        message.split_once("`chronik-agent ").unwrap_or_else(|| panic!("no command in {message}"));
    let words = command.split('`').next().unwrap().split(' ');
    words.map(str::to_owned).collect()
}

/// Runs the command that a message names against an agent, and asserts that it succeeds.
#[track_caller]
fn carry_out(agent: &Agent, message: &str, more: &[&str]) -> Ended {
    let words = command(message);
    let at = agent.at();
    let ended = run(words.iter().map(String::as_str).chain([at.as_str()]).chain(more.iter().copied()));
    assert_eq!(ended.code, 0, "{words:?}: {ended:?}");
    ended
}

fn delete(agent: &Agent, path: &str) -> (u16, String) {
    agent.send(&format!("DELETE {path} HTTP/1.1\r\nHost: localhost\r\n"), "").problem()
}

#[test]
fn a_command_that_there_is_not_is_found_in_the_list() {
    let ended = run(["man", "forgets"]);
    assert_eq!(ended.code, 64);
    let listed = run(command(&ended.error)).out;
    assert!(listed.lines().any(|line| line.trim().starts_with("forget ")), "{listed}");
    assert_eq!(run(["man", "forget"]).code, 0);
}

const NOBODY: &str = "00000000-0000-0000-0000-000000000009";

#[test]
fn ids_and_names_are_those_that_the_named_command_lists() {
    let agent = Agent::start(&["--bootstrap-expect", "1"]);
    let me = agent.get("/v1/self").json()["id"].as_str().unwrap().to_owned();
    let lists = |message: &str| {
        let listed = carry_out(&agent, message, &["--format", "json"]).out;
        assert!(listed.contains(&me), "{listed}");
    };
    let (status, detail) = delete(&agent, "/v1/members/box");
    assert_eq!(status, 400);
    lists(&detail);
    let (status, detail) = delete(&agent, &format!("/v1/members/{NOBODY}"));
    assert_eq!(status, 404);
    lists(&detail);
    let (status, detail) = agent.post("/v1/bootstrap/override", "{}").problem();
    assert_eq!(status, 400);
    lists(&detail);
    let ended = run(["forget", "nobody", "--yes", &agent.at()]);
    assert_eq!(ended.code, 1);
    lists(&ended.error);
    let ended = run(["bootstrap", "adopt", "--voter", NOBODY, "--yes", &agent.at()]);
    assert_eq!(ended.code, 1);
    lists(&ended.error);
    let ended = run(["bootstrap", "override", "--founders", NOBODY, "--yes", &agent.at()]);
    assert_eq!(ended.code, 1);
    lists(&ended.error);
    assert_eq!(run(["bootstrap", "override", "--founders", &me, "--yes", &agent.at()]).code, 0);
}

#[test]
fn keys_are_those_that_the_named_commands_make_and_list() {
    let dir = Dir::new();
    let check = |flags: &[&str]| {
        let apart =
            ["--check", "--state-dir", "/nonexistent", "--bind", "127.0.0.1:0", "--http", "127.0.0.1:0"];
        run([&apart, flags].concat())
    };
    let needs = check(&["--require-encryption"]);
    assert_eq!(needs.code, 64, "{needs:?}");
    let made = run(command(&needs.error));
    assert_eq!(made.code, 0);
    for (text, problem) in [("", "there is no key in it"), ("x\n", "line 1 is not a valid key")] {
        let ended = check(&["--encrypt-key-file", &dir.private("wrong", text)]);
        assert!(ended.code == 64 && ended.error.contains(problem), "{ended:?}");
        let again = dir.private("right", &run(command(&ended.error)).out);
        assert_eq!(check(&["--encrypt-key-file", &again, "--require-encryption"]).code, 0);
    }
    let agent = Agent::start(&["--encrypt-key-file", &dir.private("key", &made.out)]);
    let (status, detail) = agent.post("/v1/keys/install", "{}").problem();
    assert_eq!(status, 400);
    let key = run(command(&detail)).out;
    assert_eq!(agent.post("/v1/keys/install", &json!({"key": key.trim()}).to_string()).status(), 200);
    for body in ["{}", r#"{"id":"x"}"#] {
        let (status, detail) = agent.post("/v1/keys/use", body).problem();
        assert_eq!(status, 400);
        let listed = carry_out(&agent, &detail, &[]).out;
        let is_id = |word: &&str| word.len() == 8 && word.bytes().all(|byte| byte.is_ascii_hexdigit());
        let words = listed.split(|byte: char| !byte.is_ascii_alphanumeric());
        let id = words.map(str::trim).find(is_id).unwrap_or_else(|| panic!("no id in {listed}"));
        assert_eq!(agent.post("/v1/keys/use", &json!({"id": id}).to_string()).status(), 200);
    }
}

#[test]
fn clusters_and_agents_of_which_nothing_is_known_are_listed_by_the_named_command() {
    let agent = Agent::start(&["--join-only"]);
    let ended = run(["bootstrap", "complete", &agent.at()]);
    assert_eq!(ended.code, 1);
    assert!(carry_out(&agent, &ended.error, &[]).out.contains("join_only"), "it says why there is none");
    let ended = run(["bootstrap", "resolve", "--keep", "x", "--yes", &agent.at()]);
    assert_ne!(ended.code, 0);
    carry_out(&agent, &ended.error, &[]);
    for words in [["resolve", "--keep", NOBODY], ["vouch", "--gone", NOBODY]] {
        let ended = run([&["bootstrap"][..], &words, &["--yes", &agent.at()]].concat());
        assert_eq!(ended.code, 1);
        carry_out(&agent, &ended.error, &[]);
    }
}

#[test]
fn a_member_is_forgotten_by_the_commands_that_the_refusals_name() {
    let (addrs, seeds) = addrs(2);
    let flags = ["--join", &seeds, "--profile", "local", "--bootstrap-expect", "3"];
    let [a, mut b] = std::array::from_fn(|n| start(["a", "b"][n], &addrs[n], &flags));
    within(Duration::from_secs(10), || all_say([&a, &b], &[("a", "alive"), ("b", "alive")]));
    let own = run(["forget", "b", "--yes", &b.at()]);
    assert!(own.code == 1 && own.error.contains("is this agent"), "{own:?}");
    let refused = run(["forget", "b", "--yes", &a.at()]);
    assert_eq!(refused.code, 1);
    assert_eq!(command(&own.error), command(&refused.error));
    carry_out(&b, &refused.error, &[]);
    assert_eq!(b.wait_for_end(), 0);
    within(Duration::from_secs(10), || all_say([&a], &[("a", "alive"), ("b", "left")]));
    assert_eq!(run(["forget", "b", "--yes", &a.at()]).code, 0);
    b.restart();
    within(Duration::from_secs(10), || all_say([&a, &b], &[("a", "alive"), ("b", "alive")]));
    b.kill();
    within(Duration::from_secs(30), || all_say([&a], &[("a", "alive"), ("b", "failed")]));
    let forgotten = run(["forget", "b", "--yes", &a.at()]);
    assert!(forgotten.code == 0 && forgotten.error.contains("It may have voted"), "{forgotten:?}");
    carry_out(&a, forgotten.error.split("It may").last().unwrap(), &["--yes"]);
}

/// The server cannot be initialised without the endpoint, and the initial configuration keeps the endpoints agreed at
/// bootstrap, so adding one needs an override.
#[test]
fn an_endpoint_that_was_forgotten_is_agreed_on_by_the_command_that_exec_names() {
    let dir = std::rc::Rc::new(Dir::new());
    let flags = ["--bind", "127.0.0.1:0", "--node-name", "box", "--bootstrap-expect", "1"];
    let agent = Agent::launch(dir.clone(), &flags);
    let met = |answer: &Value| answer["decision"] == "bootstrap";
    wait_until(&agent, LOOK, met);
    let data = dir.0.join("data").display().to_string();
    let exec = |agent: &Agent| {
        let at = agent.at();
        let args = ["exec", &at, "--template", "etcd", "--timeout", "30s", "--attest", &data, "--", "echo"];
        Ended::from(program().args(args).output().unwrap())
    };
    let failed = exec(&agent);
    assert_eq!(failed.code, 1);
    drop(agent);
    let agent = Agent::launch(dir.clone(), &[&flags[..], &["--endpoint", "etcd-peer=:2380"]].concat());
    wait_until(&agent, LOOK, |answer| !answer["cluster_id"].is_null());
    carry_out(&agent, failed.error.rsplit("repeat the bootstrap with").next().unwrap(), &["--yes"]);
    let filled = exec(&agent);
    assert!(
        filled.code == 0 && filled.out.contains("--initial-cluster=box=http://127.0.0.1:2380"),
        "{filled:?}"
    );
}

#[test]
fn a_voter_without_a_number_is_told_until_it_has_one() {
    let places = places(2);
    let first = places[0].start(&["--bootstrap-expect", "1"]);
    wait_until(&first, LOOK, |answer| answer["decision"] == "bootstrap");
    let second = places[1].start(&["--join-only", "--join", &places[0].gossip]);
    wait_until(&first, "/v1/members", |answer| answer["members"].as_array().map(Vec::len) == Some(2));
    let id = second.get("/v1/self").json()["id"].as_str().unwrap().to_owned();
    let report = |index: &str, voter: &str| {
        run(["bootstrap", "complete", "--config-index", index, "--voter", "1", "--voter", voter, &first.at()])
    };
    let apart = "raft=10.0.0.9:5001";
    let told = report("1", &id);
    assert!(told.code == 0 && told.error.starts_with("voter node-2 has no number: "), "{told:?}");
    assert!(told.error.contains("set it with --voter N=ID, and list all other voters too"), "{told:?}");
    let told = report("2", &format!("2={id}"));
    assert_eq!((told.code, told.error.as_str()), (0, ""));
    let told = report("3", apart);
    assert!(told.code == 0 && told.error.starts_with(&format!("voter {apart} has no number: ")), "{told:?}");
    let told = report("4", &format!("3={apart}"));
    assert_eq!((told.code, told.error.as_str()), (0, ""));
}
