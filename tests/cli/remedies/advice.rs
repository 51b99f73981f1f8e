//! Tests the messages that give advice in prose; `errors` covers those that name a command. Each test sends the
//! rejected input and then follows the advice.

use std::time::Duration;

use serde_json::{Value, json};

use super::CHECK_FLAGS;
use crate::{
    api::bootstrap::{PEEK_DECISION_PATH, agent_slots, seeds, start_alone, wait_until},
    support::{
        cluster::{addrs, all_list_members, start},
        process::{AgentProcess, CliOutput, TestDir, agent_command, run},
        wait::poll_until,
    },
};

const EXIT_USAGE: i32 = 64;

const TIMEOUT: Duration = Duration::from_secs(30);

/// The way a message is tested. In the inputs, `ME` stands for the agent's id, `CLUSTER` for its cluster's id, `ID` for
/// another node's id, and `DIR` for a directory.
enum AdviceCoverage {
    /// Flags that the agent rejects with this message, and the alternatives that the message suggests.
    Flags(&'static str, &'static [&'static str]),
    /// A command that fails with this message against a running agent, and the suggested alternatives.
    Command(&'static str, &'static [&'static str]),
    /// An HTTP request that is rejected with this message, and the corrected request, each with its body.
    Request(&'static str, &'static str),
}

const OTHER_NODE_ID: &str = "0191b3a0-0000-7000-8000-000000000001";

/// Returns a fragment of each message, as written in the source, with the way it is tested.
#[expect(clippy::too_many_lines, reason = "one table")]
fn advice_table() -> Vec<(&'static str, AdviceCoverage)> {
    use AdviceCoverage::{Command, Flags, Request};
    vec![
        // Status reports.
        (
            "is not a duration from 1s to 5m",
            Flags(
                "--server-timeout 0s",
                &["--server etcd --server-timeout 30s"],
            ),
        ),
        (
            "takes no address, because the server calls",
            Flags(
                "--server api=x --endpoint raft=:5000",
                &["--server api --endpoint raft=:5000"],
            ),
        ),
        // Maintenance mode.
        (
            "is not a duration between 1s and 24h",
            Command("maintenance on --for 25h", &["maintenance on --for 30m"]),
        ),
        // Individual flags.
        (
            "; name each founder once",
            Flags("--founders ID,ID", &["--founders ID"]),
        ),
        (
            "; give each tag one value",
            Flags("--tag zone=a --tag zone=b", &["--tag zone=b"]),
        ),
        (
            "; give each endpoint one address",
            Flags("--endpoint a=:1 --endpoint a=:2", &["--endpoint a=:2"]),
        ),
        (
            "is not a datacenter name: use",
            Flags("--datacenter eu/1", &["--datacenter eu-central-1"]),
        ),
        (
            "write 10m, or never",
            Flags(
                "--replace-failed soon",
                &["--replace-failed 10m", "--replace-failed never"],
            ),
        ),
        (
            "write 24h or 7days",
            Flags(
                "--reap-left soon",
                &["--reap-left 24h", "--reap-failed 7days"],
            ),
        ),
        (
            "is not a network; write it as",
            Flags("--advertise 10.0.0.0/x", &["--advertise 127.0.0.0/8"]),
        ),
        (
            "write the port that peers connect to",
            Flags("--advertise 10.0.0.1:0", &["--advertise 10.0.0.1:7946"]),
        ),
        (
            "leave the flag out to detect one automatically",
            Flags(
                "--advertise 0.0.0.0",
                &[
                    "",
                    "--advertise 10.0.0.1",
                    "--advertise lo",
                    "--advertise 127.0.0.0/8",
                ],
            ),
        ),
        (
            "has an empty path; write unix:",
            Flags("--http unix:", &["--http unix:/run/chronik-agent.sock"]),
        ),
        (
            "is neither ADDR:PORT nor unix:PATH; write",
            Flags(
                "--http db1",
                &[
                    "--http 127.0.0.1:7947",
                    "--http [::1]:7947",
                    "--http unix:/run/chronik-agent.sock",
                ],
            ),
        ),
        (
            "is not a valid number of voters: write",
            Flags(
                "--voters x",
                &["--server etcd --voters 3", "--server etcd --voters 5", ""],
            ),
        ),
        (
            "would leave no voters: give an odd number",
            Flags("--voters 0", &["--server etcd --voters 1", ""]),
        ),
        (
            "is even and tolerates no more failures",
            Flags(
                "--voters 4",
                &["--server etcd --voters 3", "--server etcd --voters 5"],
            ),
        ),
        (
            "has an IPv6 address without brackets",
            Flags(
                "--endpoint raft=fd00::1:5001",
                &["--endpoint raft=[fd00::1]:5001"],
            ),
        ),
        (
            "is not a valid host name; write it without scheme",
            Flags(
                "--http-allow-host http://node-1.example.com:1",
                &["--http-allow-host node-1.example.com"],
            ),
        ),
        (
            "has an invalid level `{word}`; write one of",
            Flags(
                "--log-level loud",
                &["--log-level debug", "--log-level info,chronik_agent=debug"],
            ),
        ),
        (
            "write a filter like info,chronik_agent=debug",
            Flags(
                "--log-level chronik_agent=loud",
                &["--log-level info,chronik_agent=debug"],
            ),
        ),
        (
            "is not a valid {}: write {}",
            Flags("--cluster a/b", &["--cluster a-b_c.D9"]),
        ),
        (
            "is not a valid number of servers: write 1 to",
            Flags(
                "--bootstrap-expect 0",
                &["--bootstrap-expect 3", "--bootstrap-expect 5", ""],
            ),
        ),
        (
            "; for discovery use --retry-join",
            Flags(
                "--join 10.0.0.256",
                &["--join 10.0.0.1", "--join node1:7946", "--retry-join db1"],
            ),
        ),
        (
            "write ADDR or ADDR:PORT, such as",
            Flags(
                "--bind eth0",
                &["--bind 0.0.0.0:7946", "--bind [::]:7946", "--advertise lo"],
            ),
        ),
        (
            "is not a known kind of server: write KIND",
            Flags(
                "--server mysql",
                &["--server etcd", "--server nats=nats://127.0.0.1:4222"],
            ),
        ),
        (
            "needs a directory: write",
            Flags("--server hooks=x", &["--server hooks=DIR"]),
        ),
        (
            "has an invalid URL `{text}`: write {plain}",
            Flags("--server nats=x", &["--server nats=nats://127.0.0.1:4222"]),
        ),
        (
            "has an invalid address `{text}`: write HOST:PORT",
            Flags(
                "--server zookeeper=x",
                &["--server zookeeper=127.0.0.1:2181"],
            ),
        ),
        // Conflicting flags.
        (
            ": leave out the seeds, or set --bootstrap-expect",
            Flags(
                "--bootstrap-expect 1 --join 10.0.0.1",
                &[
                    "--bootstrap-expect 1",
                    "--bootstrap-expect 3 --join 10.0.0.1",
                ],
            ),
        ),
        (
            "and never bootstraps: leave out one",
            Flags(
                "--founders ID --cluster-id ID",
                &["--founders ID", "--cluster-id ID"],
            ),
        ),
        (
            "disables bootstrapping: leave out --join-only",
            Flags(
                "--founders ID --join-only",
                &["--founders ID", "--join-only"],
            ),
        ),
        (
            ": leave out --bootstrap-expect",
            Flags("--founders ID --bootstrap-expect 3", &["--founders ID"]),
        ),
        (
            "use the same port: change the port of one",
            Flags(
                "--http 127.0.0.1:7946 --bind 127.0.0.1:7946",
                &["--http 127.0.0.1:7947 --bind 127.0.0.1:7946"],
            ),
        ),
        (
            "--http-token-file FILE, or listen on",
            Flags(
                "--http 10.0.0.1:7947",
                &[
                    "--http 10.0.0.1:7947 --http-token-file DIR/token",
                    "--http 127.0.0.1:7947",
                    "--http unix:DIR/http",
                ],
            ),
        ),
        (
            "but an observer has none: leave it out",
            Flags(
                "--server etcd --role observer",
                &["--server etcd", "--role observer"],
            ),
        ),
        (
            "but this agent is an observer: leave it out",
            Flags(
                "--bootstrap-expect 3 --role observer",
                &["--bootstrap-expect 3", "--role observer"],
            ),
        ),
        (
            "cannot be read: {error}; specify a file that contains the token",
            Flags(
                "--http-token-file DIR/none",
                &["--http-token-file DIR/token"],
            ),
        ),
        // Host failures, and hosts that do not match the configuration.
        (
            "no interface of that name has a usable",
            Flags("--advertise nope0", &["--advertise lo"]),
        ),
        (
            "no address of this host is in that",
            Flags("--advertise 203.0.113.0/24", &["--advertise lo"]),
        ),
        // Queries and bodies.
        (
            "is not KEY=VALUE: write tag=zone=a",
            Request("GET /v1/members?tag=a", "GET /v1/members?tag=zone=a"),
        ),
        (
            "is not a valid duration: write it as 30s",
            Request(
                "GET /v1/members?index=0&wait=30",
                "GET /v1/members?index=0&wait=30s",
            ),
        ),
        (
            "is too long: wait at most 10m",
            Request(
                "GET /v1/members?index=0&wait=11m",
                "GET /v1/members?index=0&wait=10m",
            ),
        ),
        (
            "`{key}` is given twice: give it once",
            Request("GET /v1/members?index=0&index=1", "GET /v1/members?index=0"),
        ),
        (
            "invalid value: write {}",
            Request(
                r#"POST /v1/config/set {"tags":{"zone":"\n"}}"#,
                r#"POST /v1/config/set {"tags":{"zone":"a"}}"#,
            ),
        ),
        // The server's report.
        (
            "use the cluster id {known}, or move",
            Request(
                r#"PUT /v1/bootstrap/established {"cluster_id":"ID"}"#,
                r#"PUT /v1/bootstrap/established {"cluster_id":"CLUSTER"}"#,
            ),
        ),
        (
            "has no initial member or voter with number {0}: name it by id",
            Request(
                r#"PUT /v1/bootstrap/established {"cluster_id":"CLUSTER","voters":[{"ordinal":9}]}"#,
                r#"PUT /v1/bootstrap/established {"cluster_id":"CLUSTER","voters":[{"id":"ME"}]}"#,
            ),
        ),
        (
            "are the same server: name each voter once",
            Request(
                r#"PUT /v1/bootstrap/established {"cluster_id":"CLUSTER","voters":[{"id":"ME"},{"ordinal":1}]}"#,
                r#"PUT /v1/bootstrap/established {"cluster_id":"CLUSTER","voters":[{"id":"ME"}]}"#,
            ),
        ),
        (
            "two voters have number {0}: give each",
            Request(
                r#"PUT /v1/bootstrap/established {"cluster_id":"CLUSTER","voters":[{"id":"ME"},{"id":"ID","ordinal":1}]}"#,
                r#"PUT /v1/bootstrap/established {"cluster_id":"CLUSTER","voters":[{"id":"ME"},{"id":"ID","ordinal":2}]}"#,
            ),
        ),
        (
            "has two numbers: write {number}=ID",
            Command(
                "bootstrap complete --voter 1=1",
                &["bootstrap complete --voter 1=ME"],
            ),
        ),
        // Voters.
        (
            "start it with --server, or remove the server",
            Command("leave --for-good", &["leave"]),
        ),
        // Commands.
        (
            "invalid number of members `{count}`; write members=3",
            Command("wait --for members=x", &["wait --for members=1"]),
        ),
        (
            "; name another file, or -",
            Command(
                "debug bundle --output DIR/none/x",
                &["debug bundle --output DIR/x", "debug bundle --output -"],
            ),
        ),
    ]
}

/// Returns the longest part of a message fragment without placeholders, which appears verbatim in the output.
fn longest_text_without_placeholders(fragment: &str) -> &str {
    let parts = fragment.split(['{', '}']).step_by(2);
    parts.max_by_key(|part| part.len()).unwrap()
}

/// Follows the advice in configuration errors. For example, `--check` rejects `--voters 4` with "is even and tolerates no
/// more failures", and accepts the suggested `--voters 3` and `--voters 5`.
#[test]
fn suggested_flags_are_accepted() {
    let dir = TestDir::new();

    // The rows refer to a token file and a hook in `DIR`.
    dir.private_file("token", "0123456789abcdef0123456789abcdef");
    let members_hook = dir.0.join("members");
    std::os::unix::fs::symlink("/bin/true", members_hook).unwrap();

    // Use a running agent's state directory, so that the check treats the ports as that agent's own: another test may
    // be using the ports that a message suggests.
    let port_owner = start_alone(&[]);
    let state = port_owner.dir.0.join("state").display().to_string();
    let check = |flags: &str| {
        let flags = flags
            .replace("ID", OTHER_NODE_ID)
            .replace("DIR", dir.0.to_str().unwrap());
        let mut args = vec!["--check", "--state-dir", &state];
        if !flags.contains("--bind") {
            args.extend(["--bind", "127.0.0.1"]);
        }
        args.extend(flags.split_whitespace());
        run(args)
    };

    for (error_format, row) in advice_table() {
        let AdviceCoverage::Flags(invalid_flags, corrections) = row else {
            continue;
        };
        let expected_error = longest_text_without_placeholders(error_format);

        let refused = check(invalid_flags);
        assert_eq!(refused.code, EXIT_USAGE, "{invalid_flags}: {refused:?}");
        assert!(
            refused.stderr.contains(expected_error),
            "{invalid_flags}: {refused:?}"
        );

        for corrected_flags in corrections {
            let accepted = check(corrected_flags);
            assert_eq!(accepted.code, 0, "{corrected_flags}");
            assert_eq!(accepted.stderr, "", "{corrected_flags}");
        }
    }
}

/// Starts an agent that bootstraps a single-node cluster. Returns it with a function that fills in the placeholders of
/// a test input.
fn start_single_founder() -> (AgentProcess, impl Fn(&str) -> String) {
    let agent = start_alone(&[]);
    let answer = wait_until(&agent, PEEK_DECISION_PATH, |answer| {
        answer["decision"] == "bootstrap"
    });
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    let me = text(&agent.get("/v1/self").json()["id"]);
    let cluster = text(&answer["cluster_id"]);
    let dir = agent.dir.0.display().to_string();
    let fill = move |text: &str| {
        text.replace("CLUSTER", &cluster)
            .replace("DIR", &dir)
            .replace("ME", &me)
            .replace("\"ID\"", &format!("{OTHER_NODE_ID:?}"))
    };
    (agent, fill)
}

/// Follows the advice in API errors. For example, `GET /v1/members?tag=a` fails with "write tag=zone=a", and
/// `GET /v1/members?tag=zone=a` then succeeds. The table's requests have the form `METHOD PATH [BODY]`.
#[test]
fn suggested_requests_are_accepted() {
    // The agent's node id and cluster id replace `ME` and `CLUSTER` in the requests.
    let (agent, fill_placeholders) = start_single_founder();
    let send = |request: &str| {
        let request = fill_placeholders(request);
        let mut words = request.splitn(3, ' ');
        let method = words.next().unwrap();
        let path = words.next().unwrap();
        let body = words.next().unwrap_or("");
        let content_type = if body.is_empty() {
            ""
        } else {
            "Content-Type: application/json\r\n"
        };
        agent.send(
            &format!("{method} {path} HTTP/1.1\r\nHost: localhost\r\n{content_type}"),
            body,
        )
    };

    for (error_format, row) in advice_table() {
        let AdviceCoverage::Request(invalid_request, corrected_request) = row else {
            continue;
        };
        let expected_error = longest_text_without_placeholders(error_format);

        let (_status, detail) = send(invalid_request).problem();
        assert!(
            detail.contains(expected_error),
            "{invalid_request}: {detail}"
        );

        let accepted = send(corrected_request);
        assert_eq!(
            accepted.status(),
            200,
            "{corrected_request}: {}",
            accepted.body
        );
    }
}

/// Follows the advice in command errors. For example, `maintenance on --for 25h` fails with "is not a duration between
/// 1s and 24h", and `maintenance on --for 30m` then succeeds.
#[test]
fn suggested_commands_succeed() {
    for (error_format, row) in advice_table() {
        let AdviceCoverage::Command(invalid_command, corrections) = row else {
            continue;
        };
        let expected_error = longest_text_without_placeholders(error_format);

        // Each row gets its own agent, whose node id and directory replace the row's `ME` and `DIR`.
        let (agent, fill_placeholders) = start_single_founder();
        let at = agent.http_flag();
        let run_on_agent =
            |command: &str| run(fill_placeholders(command).split(' ').chain([at.as_str()]));

        let refused = run_on_agent(invalid_command);
        assert_ne!(refused.code, 0, "{invalid_command}: {refused:?}");
        assert!(
            refused.stderr.contains(expected_error),
            "{invalid_command}: {refused:?}"
        );

        for corrected_command in corrections {
            let accepted = run_on_agent(corrected_command);
            assert_eq!(accepted.code, 0, "{corrected_command}: {accepted:?}");
        }
    }
}

/// The maximum that the error states is exact: that many pass, and one more is a usage error.
#[test]
fn tag_and_endpoint_counts_are_limited() {
    for (flag, value) in [("--tag", "=a"), ("--endpoint", "=:1")] {
        let check = |count: usize| {
            let given = (0..count).flat_map(|n| [flag.to_owned(), format!("n{n}{value}")]);
            run(CHECK_FLAGS.map(str::to_owned).into_iter().chain(given))
        };

        // 65 exceeds both limits.
        let refused = check(65);
        let (_, max) = refused
            .stderr
            .split_once("the maximum is ")
            .unwrap_or_else(|| panic!("{refused:?}"));
        let max = max.split(':').next().unwrap().parse().unwrap();

        assert_eq!(check(max).code, 0, "{flag}");
        assert_eq!(check(max + 1).code, EXIT_USAGE, "{flag}");
    }
}

#[test]
fn datacenter_does_not_count_as_a_tag() {
    const MAX_TAGS: usize = 64;

    let check = |count: usize| {
        let tags = (0..count).map(|number| format!("--tag=k{number}=v"));
        run(CHECK_FLAGS
            .map(str::to_owned)
            .into_iter()
            .chain(tags)
            .chain(["--datacenter=east".to_owned()]))
    };

    assert_eq!(check(MAX_TAGS).code, 0);
    assert_eq!(check(MAX_TAGS + 1).code, EXIT_USAGE);
}

/// With `--bootstrap-expect`, a typo in the cluster's variable is an error, not a warning. The error suggests the
/// right name, which then works. Unrelated variables are ignored.
#[test]
fn rejects_misspelt_environment_variable() {
    let check_with_variable = |name: &str| {
        CliOutput::from(
            agent_command()
                .args(CHECK_FLAGS)
                .arg("--bootstrap-expect=3")
                .env(name, "x")
                .output()
                .unwrap(),
        )
    };

    let refused = check_with_variable("CHRONIK_AGENT_CLUSTR");
    let suggested = refused
        .stderr
        .split('`')
        .nth(1)
        .unwrap_or_else(|| panic!("{refused:?}"));
    assert_eq!(refused.code, EXIT_USAGE);
    assert_eq!(suggested, "CHRONIK_AGENT_CLUSTER");

    assert!(
        check_with_variable(suggested)
            .stdout
            .starts_with("cluster     x\n")
    );
    assert_eq!(check_with_variable("SOMETHING_ELSE").code, 0);
}

fn keygen() -> String {
    run(["keygen"]).stdout
}

#[test]
fn key_file_is_accepted_after_suggested_fixes() {
    const MAX_KEYS: usize = 8;

    let dir = TestDir::new();
    let check = |keys: &[String]| {
        let file = dir.private_file("keys", &keys.concat());
        run(CHECK_FLAGS.into_iter().chain(["--encrypt-key-file", &file]))
    };
    let keys: Vec<String> = (0..MAX_KEYS + 1).map(|_| keygen()).collect();

    let twice = check(&[keys[0].clone(), keys[0].clone()]);
    assert_eq!(twice.code, EXIT_USAGE, "{twice:?}");
    assert!(
        twice.stderr.contains("is listed twice: name it once"),
        "{twice:?}"
    );
    let one = check(&keys[..1]);
    assert_eq!(one.code, 0, "{one:?}");

    let many = check(&keys);
    assert_eq!(many.code, EXIT_USAGE, "{many:?}");
    assert!(
        many.stderr.contains("more than 8 keys: remove those"),
        "{many:?}"
    );
    assert_eq!(check(&keys[..MAX_KEYS]).code, 0);
}

#[test]
fn keys_install_takes_one_key_at_a_time() {
    let dir = TestDir::new();
    let agent = AgentProcess::start(&["--encrypt-key-file", &dir.gossip_key_file()]);
    let new_keys = [keygen(), keygen()];
    let install = |keys: &[String]| {
        run([
            "keys",
            "install",
            &agent.http_flag(),
            &dir.private_file("new", &keys.concat()),
        ])
    };

    let several = install(&new_keys);
    assert_eq!(several.code, 1, "{several:?}");
    assert!(
        several
            .stderr
            .contains("give a file with only the key to install"),
        "{several:?}"
    );

    let single = install(&new_keys[..1]);
    assert_eq!(single.code, 0, "{single:?}");
}

/// An agent with a key and one without cannot join in either direction, and the receiver says why.
#[test]
fn agent_joins_once_given_gossip_key() {
    let dir = TestDir::new();
    let key = dir.private_file("key", &keygen());
    let (addrs, _) = addrs(2);
    let keyed = start("keyed", &addrs[0], &["--encrypt-key-file", &key]);
    let open = start("open", &addrs[1], &[]);
    let await_decryption_error = |agent: &AgentProcess, wanted: &str| {
        poll_until(TIMEOUT, || {
            let last = agent.get("/v1/info").json()["encryption"]["last_undecryptable"].to_string();
            last.contains(wanted).then_some(()).ok_or(last)
        });
    };

    assert_eq!(run(["join", &open.http_flag(), &addrs[0]]).code, 1);
    await_decryption_error(
        &keyed,
        "it is not encrypted: give the agent there the cluster's --encrypt-key-file",
    );

    assert_eq!(run(["join", &keyed.http_flag(), &addrs[1]]).code, 1);
    await_decryption_error(
        &open,
        "it is encrypted, and this agent has no key: give it the cluster's --encrypt-key-file",
    );

    drop(open);
    let open = start("open", &addrs[1], &["--encrypt-key-file", &key]);
    let joined = run(["join", &open.http_flag(), &addrs[0]]);

    assert_eq!(joined.code, 0, "{joined:?}");
    poll_until(TIMEOUT, || {
        all_list_members([&keyed, &open], &[("keyed", "alive"), ("open", "alive")])
    });
}

#[test]
fn voters_with_same_endpoint_are_distinguished_by_id() {
    let slots = agent_slots(2);
    let seeds = seeds(&slots);
    let flags = [
        "--join",
        &seeds,
        "--bootstrap-expect",
        "2",
        "--endpoint",
        "raft=10.0.0.9:5001",
    ];
    let agents = [slots[0].start(&flags), slots[1].start(&flags)];
    let has_bootstrapped = |answer: &Value| answer["decision"] == "bootstrap";
    let cluster =
        wait_until(&agents[0], PEEK_DECISION_PATH, has_bootstrapped)["cluster_id"].clone();
    let report = |voters: Value| {
        let report = json!({"cluster_id": cluster, "voters": voters});
        agents[0].put("/v1/bootstrap/established", &report.to_string())
    };

    let (status, detail) = report(json!([{"endpoint": {"raft": "10.0.0.9:5001"}}])).problem();
    assert_eq!(status, 409, "{detail}");
    assert!(
        detail.contains("all advertise that endpoint: name it by id"),
        "{detail}"
    );

    let ids = agents
        .each_ref()
        .map(|agent| json!({"id": agent.get("/v1/self").json()["id"]}));
    assert_eq!(report(json!(ids)).status(), 200);
}

#[test]
fn live_node_can_be_declared_gone_only_after_it_stops() {
    let slots = agent_slots(2);
    let seeds = seeds(&slots);
    let flags = ["--join", &seeds, "--bootstrap-expect", "3"];
    let first = slots[0].start(&flags);
    let mut second = slots[1].start(&flags);
    poll_until(TIMEOUT, || {
        all_list_members([&first], &[("node-1", "alive"), ("node-2", "alive")])
    });
    let id = second.get("/v1/self").json()["id"]
        .as_str()
        .unwrap()
        .to_owned();
    let declare_second_gone = || {
        run([
            "bootstrap",
            "vouch",
            "--gone",
            &id,
            "--yes",
            &first.http_flag(),
        ])
    };

    let refused = declare_second_gone();
    assert_eq!(refused.code, 1, "{refused:?}");
    assert!(
        refused.stderr.contains("stop it first, and then retry"),
        "{refused:?}"
    );

    second.kill();
    poll_until(TIMEOUT, || {
        all_list_members([&first], &[("node-1", "alive"), ("node-2", "failed")])
    });

    assert_eq!(declare_second_gone().code, 0);
}

#[test]
fn nodes_with_same_name_are_distinguished_by_id() {
    let (addrs, seeds) = addrs(3);
    let first = start("first", &addrs[0], &["--join", &seeds]);
    let twin = start("twin", &addrs[1], &["--join", &seeds]);
    let other_twin = start("twin", &addrs[2], &["--join", &seeds]);
    let lists_all = |members: &Value| members["members"].as_array().unwrap().len() == 3;
    wait_until(&first, "/v1/members", lists_all);

    let refused = run(["forget", "twin", "--yes", &first.http_flag()]);

    assert_eq!(refused.code, 1);
    let (_, suggested_ids) = refused
        .stderr
        .split_once("specify one of them by id: ")
        .unwrap_or_else(|| panic!("{refused:?}"));
    for agent in [&twin, &other_twin] {
        let id = agent.get("/v1/self").json()["id"]
            .as_str()
            .unwrap()
            .to_owned();
        assert!(suggested_ids.contains(&id), "{suggested_ids}");

        // The command now fails because the member is alive, which shows that the id identified it.
        let by_id = run(["forget", &id, "--yes", &first.http_flag()]);
        assert!(
            by_id.stderr.contains("is alive: stop its agent first"),
            "{by_id:?}"
        );
    }
}
