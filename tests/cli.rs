//! Tests the command line: exit codes and the full text of messages.

#[cfg(feature = "backup")]
mod backup;
mod exec;
mod pid_one;
pub(crate) mod remedies;
mod silent_mistakes;
mod status;
mod tables;
mod wait;

use std::{
    fs,
    io::{BufRead, BufReader},
    net::{TcpListener, TcpStream, UdpSocket},
    process::Stdio,
    time::Duration,
};

use crate::{
    api::bootstrap::{agent_slots, establish_cluster},
    support::{
        cluster::loopback,
        process::{
            AgentProcess, CliOutput, TestDir, agent_command, lock_demo_ports, run, send_signal,
        },
        wait::poll_until,
    },
};

const EXIT_TIMED_OUT: i32 = 3;
const EXIT_USAGE: i32 = 64;

const TIMEOUT: Duration = Duration::from_secs(30);

#[test]
fn usage_errors_exit_64_but_help_does_not() {
    assert_eq!(run(["--bnd", "x"]).code, EXIT_USAGE);
    assert_eq!(run(["members", "--stats", "alive"]).code, EXIT_USAGE);
    assert_eq!(run(["wait", "--for", "luck"]).code, EXIT_USAGE);
    assert_eq!(
        run(["--cluster", "x", "members"]).code,
        EXIT_USAGE,
        "subcommands must reject the agent's flags"
    );
    assert_eq!(run(["--help"]).code, 0);
}

#[test]
fn version_flags_print_the_version() {
    assert_eq!(
        run(["--version"]).stdout,
        format!("chronik-agent {}\n", env!("VERSION_WITH_COMMIT"))
    );
    assert_eq!(
        run(["-V"]).stdout.split_whitespace().nth(1),
        Some(env!("CARGO_PKG_VERSION"))
    );
}

#[test]
fn help_leads_with_a_short_summary() {
    let short = run(["-h"]).stdout;
    let long = run(["--help"]).stdout;

    assert!(short.lines().count() <= 40, "{short}");
    assert!(
        long.starts_with(short.split_once("Use --help").unwrap().0),
        "{long}"
    );

    // Discovery comes first, before any mention of a particular server.
    let before_etcd = short.split_once("etcd").unwrap().0;
    for text in [
        "\"provider=aws tag_key=chronik tag_value=server\"",
        "sidecar container",
        "/v1/members",
        "/v1/peers",
        "\n  members ",
    ] {
        assert!(before_etcd.contains(text), "{text}: {short}");
    }

    assert!(run(["discover", "--help"]).stdout.contains("provider=aws"));
}

#[test]
fn help_is_short_and_help_all_names_every_flag() {
    let help = run(["--help"]).stdout;
    let help_all = run(["--help-all"]).stdout;

    assert!(help.lines().count() <= 120, "{help}");
    assert!(help.contains("--help-all"), "{help}");

    for flag in chronik_node::config::FLAGS {
        let name = format!("--{}", flag.name);
        assert!(help_all.contains(&name), "{name}");

        let variable = flag.name.replace('-', "_").to_uppercase();
        assert!(
            help_all.contains(&format!("CHRONIK_AGENT_{variable}")),
            "{name}"
        );
    }
}

/// As in Consul, `agent` runs the agent, flags may have a single dash, and `version` prints the version.
#[test]
fn consuls_agent_and_version_commands_work() {
    let flags = [
        "-check",
        "-bind=127.0.0.1:0",
        "-http=127.0.0.1:0",
        "-state-dir",
        UNUSED_STATE_DIR,
    ];

    assert_eq!(
        run(["agent"].iter().chain(&flags)),
        CliOutput::succeeded(run(flags).stdout)
    );
    assert_eq!(run(["version"]), run(["--version"]));
}

#[test]
fn invalid_value_error_names_its_source() {
    let dir = TestDir::new();
    let file = dir.file("agent.toml", "profile = 'moon'\n");
    let wrong = "--profile \"moon\"";
    let remedy = "is not one of local, lan, wan\n";

    assert_eq!(
        run(["--check", "--profile", "moon"]),
        CliOutput::failed(EXIT_USAGE, format!("chronik-agent: {wrong} {remedy}"))
    );

    let from_file = format!("chronik-agent: {wrong} (from {file}) {remedy}");
    assert_eq!(
        run(["--check", "--config", &file]),
        CliOutput::failed(EXIT_USAGE, from_file)
    );

    let output = agent_command()
        .arg("--check")
        .env("CHRONIK_AGENT_PROFILE", "moon")
        .output()
        .unwrap();
    let from_environment = format!("chronik-agent: {wrong} (from CHRONIK_AGENT_PROFILE) {remedy}");
    assert_eq!(String::from_utf8(output.stderr).unwrap(), from_environment);
}

#[test]
fn invalid_config_key_or_file_exits_64() {
    let dir = TestDir::new();
    let file = dir.file("agent.toml", "clutser = 'x'\n");

    let expected =
        format!("chronik-agent: {file}: unknown key `clutser`: did you mean `cluster`?\n");
    assert_eq!(
        run(["--check", "--config", &file]),
        CliOutput::failed(EXIT_USAGE, expected)
    );

    let expected = "chronik-agent: --config /none.toml: cannot be read: No such file or directory (os error 2)\n";
    assert_eq!(
        run(["--check", "--config", "/none.toml"]),
        CliOutput::failed(EXIT_USAGE, expected)
    );
}

/// An empty variable counts as unset, so the role keeps its default.
#[test]
fn flags_override_environment_which_overrides_file() {
    let dir = TestDir::new();
    let file = dir.file(
        "agent.toml",
        "cluster = 'file'\nnode-name = 'file'\nprofile = 'wan'\n[tag]\nzone = 'file'\n",
    );

    let output = agent_command()
        .args(["--check", "--config", &file, "--cluster", "flag"])
        .env("CHRONIK_AGENT_CLUSTER", "environment")
        .env("CHRONIK_AGENT_NODE_NAME", "environment")
        .env("CHRONIK_AGENT_TAG", "a=1,b=2")
        .env("CHRONIK_AGENT_ROLE", "")
        .output()
        .unwrap();

    let plan = String::from_utf8(output.stdout).unwrap();
    for line in [
        "cluster     flag",
        "node name   environment",
        "role        server",
        "profile     wan",
        "tags        a=1, b=2",
    ] {
        assert!(
            plan.lines().any(|found| found == line),
            "{line} is not in\n{plan}"
        );
    }
}

/// For `--check`: a directory that does not exist, and that the user could create.
const UNUSED_STATE_DIR: &str = concat!(env!("CARGO_TARGET_TMPDIR"), "/unused-state");

#[test]
fn check_prints_full_startup_plan() {
    let dir = TestDir::new();
    let socket = format!("unix:{}/api", dir.0.display());

    let checked = run([
        "--check",
        "--bind",
        "127.0.0.1:0",
        "--node-name",
        "box",
        "--state-dir",
        UNUSED_STATE_DIR,
        "--bootstrap-expect",
        "3",
        "--join",
        "127.0.0.2,127.0.0.3:9",
        "--endpoint",
        "raft=:5001",
        "--http",
        "127.0.0.1:0",
        "--http",
        &socket,
    ]);

    let expected = format!(
        "cluster     chronik\nnode name   box\nrole        server\ngossip      127.0.0.1:0 over UDP and TCP\n\
                    advertised  127.0.0.1:0 (the address that --bind names)\n\
                    http        http://127.0.0.1:0, {socket}\nhttp token  none: changes need root or the agent's user\nstate       {UNUSED_STATE_DIR}\n\
                    encryption  none: any host that can reach the gossip port can join\nprofile     lan\n\
                    bootstrap   once 3 servers are present, and every seed has answered\nendpoints   raft=:5001\ntags        none\n\
                    seeds       provider=static addrs=127.0.0.3:9,127.0.0.2\n"
    );
    assert_eq!(checked.code, 0);
    assert_eq!(checked.stdout, expected);
}

#[test]
fn check_reports_that_join_only_overrides_bootstrap_expect() {
    let bootstrap_line = |flags: &[&str]| {
        let own = [
            "--check",
            "--bind",
            "127.0.0.1:0",
            "--http",
            "127.0.0.1:0",
            "--state-dir",
            UNUSED_STATE_DIR,
            "--bootstrap-expect",
            "3",
        ];
        let checked = run(own.iter().chain(flags));
        assert_eq!(checked.code, 0);
        assert_eq!(checked.stderr, "");
        checked
            .stdout
            .lines()
            .find_map(|line| line.strip_prefix("bootstrap   "))
            .unwrap()
            .to_owned()
    };

    let overruled = "regardless of --bootstrap-expect 3";
    assert_eq!(
        bootstrap_line(&["--join-only"]),
        format!("never: joins a cluster that others bootstrap, {overruled}")
    );

    let id = "0191b3a0-0000-7000-8000-000000000001";
    let expected = format!("never: joins cluster {id} or none, {overruled}");
    assert_eq!(bootstrap_line(&["--cluster-id", id]), expected);
}

#[test]
fn address_in_use_is_reported_immediately() {
    let agent = AgentProcess::start(&[]);
    let http = agent.http.to_string();
    let dir = TestDir::new();
    let state = dir.0.join("state").display().to_string();

    let second_agent = run([
        "--bind",
        "127.0.0.1:0",
        "--http",
        &http,
        "--state-dir",
        &state,
    ]);

    assert_eq!(second_agent.code, 1);
    let expected =
        format!("--http {http}: address in use, possibly by another agent: choose another --http");
    assert!(second_agent.stderr.contains(&expected), "{second_agent:?}");
}

#[test]
fn unreachable_agent_error_names_address() {
    let expected = "chronik-agent: cannot reach the agent at http://127.0.0.1:1: connection refused: is it running? \
                    Set its address with --http\n";

    for command in [
        "members",
        "quorum",
        "discovery",
        "self",
        "info",
        "leave",
        "health",
    ] {
        assert_eq!(
            run([command, "--http", "127.0.0.1:1"]),
            CliOutput::failed(1, expected),
            "{command}"
        );
    }

    // `wait` keeps trying until its timeout.
    let waited = run([
        "wait",
        "--for",
        "joined",
        "--timeout",
        "300ms",
        "--http",
        "127.0.0.1:1",
    ]);
    let expected = "timed out after 300ms: cannot reach the agent at http://127.0.0.1:1: connection refused: is it \
                    running? Set its address with --http\n";
    assert_eq!(waited.code, EXIT_TIMED_OUT);
    assert_eq!(waited.stdout, "");
    assert_eq!(waited.stderr.as_str(), expected);
}

#[test]
fn members_prints_lines_table_json_or_template() {
    let agent = AgentProcess::start(&["--tag", "zone=a", "--endpoint", "raft=:5001"]);
    let members = |more: &[&str]| run(["members", &agent.http_flag()].iter().chain(more));

    // In a pipe, the default is one line of tab-separated cells for each member.
    let piped = members(&["--tag", "zone=a"]);
    let cells: Vec<&str> = piped.stdout.trim_end().split('\t').collect();
    assert_eq!(piped.code, 0, "{piped:?}");
    let [
        name,
        _addr,
        status,
        role,
        _since,
        endpoints,
        tags,
        _id,
        version,
        service_remarks,
    ] = cells[..]
    else {
        panic!("wrong number of cells: {piped:?}");
    };
    assert_eq!(name, "box");
    assert_eq!(status, "alive");
    assert_eq!(role, "server");
    assert_eq!(endpoints, "raft=127.0.0.1:5001");
    assert_eq!(tags, "zone=a");
    assert_eq!(version, env!("CARGO_PKG_VERSION"));
    assert_eq!(service_remarks, "-");

    let table = members(&["--format", "table"]).stdout;
    assert!(
        table.starts_with("The only member is alive.\n\n"),
        "{table}"
    );
    assert!(table.contains("*  box "), "{table}");
    assert!(table.lines().all(|line| line.len() <= 80), "{table}");

    let wide = members(&["--format", "wide"]).stdout;
    assert!(wide.contains(" raft=127.0.0.1:5001  zone=a "), "{wide}");

    let json = members(&["--format", "json"]).stdout;
    let json: serde_json::Value = serde_json::from_str(&json).unwrap();
    assert_eq!(json["members"][0]["name"], "box");

    let template = |text| members(&["--format", "template", "--template", text]);
    assert_eq!(
        template("{{ name }} {{ endpoints.raft }}").stdout,
        "box 127.0.0.1:5001\n"
    );

    let misspelt = template("{{ nmae }}");
    assert_eq!(misspelt.code, 1, "{misspelt:?}");
    assert!(
        misspelt
            .stderr
            .contains("--template \"{{ nmae }}\": undefined value"),
        "{misspelt:?}"
    );

    // Exit code 2 means that no member matches.
    assert_eq!(members(&["--status", "failed"]), CliOutput::failed(2, ""));
    assert_eq!(members(&["--role", "observer", "--format", "json"]).code, 2);
}

/// Each command prints the response of the API route with its name, as text or JSON. The agent is called `box`.
#[test]
fn show_commands_print_matching_endpoint() {
    let agent = AgentProcess::start(&[]);
    let collapse_spaces = |line: &str| line.split_whitespace().collect::<Vec<_>>().join(" ");

    // `quorum` exits with 2 because a lone agent has none.
    for (command, exit_code, line) in [
        ("quorum", 2, "status forming"),
        ("discovery", 0, "providers -"),
        ("self", 0, "name box"),
        ("info", 0, "config.node_name box"),
    ] {
        let shown = run([command, &agent.http_flag()]);
        assert_eq!(shown.code, exit_code, "{command}: {shown:?}");
        assert!(
            shown
                .stdout
                .lines()
                .any(|found| collapse_spaces(found) == line),
            "{line} is not in\n{shown:?}"
        );

        let json = run([command, &agent.http_flag(), "--format", "json"]).stdout;
        assert!(json.starts_with("{\"index\":"), "{command}: {json}");
    }

    assert_eq!(
        run(["health", &agent.http_flag()]),
        CliOutput::succeeded("ok\n")
    );
}

#[test]
fn wait_exits_when_condition_holds_or_on_timeout() {
    let agent = AgentProcess::start(&[]);
    let wait = |what: &str| {
        run([
            "wait",
            &agent.http_flag(),
            "--timeout",
            "400ms",
            "--for",
            what,
        ])
    };

    let satisfied = wait("members=1");
    assert_eq!(satisfied.code, 0, "{satisfied:?}");
    assert!(
        satisfied.stdout.starts_with("{\"cluster\":\"chronik\""),
        "{satisfied:?}"
    );

    assert_eq!(
        wait("members=9"),
        CliOutput::failed(
            EXIT_TIMED_OUT,
            "timed out after 400ms: 1 of 9 members are alive\n"
        )
    );

    let expected =
        "timed out after 400ms: the agent has not been in contact with any other agent\n";
    assert_eq!(wait("joined"), CliOutput::failed(EXIT_TIMED_OUT, expected));
}

/// `quorum` exits with 0 while all three voters are alive, and with 2 once two of them have crashed.
#[test]
fn quorum_exit_code_reflects_quorum() {
    let slots = agent_slots(3);
    let (mut agents, _) = establish_cluster(&slots);
    let (survivor, others) = agents.split_first_mut().unwrap();
    let quorum = |format: &str| run(["quorum", "--format", format, &survivor.http_flag()]);

    let healthy = quorum("table");
    assert_eq!(healthy.code, 0, "{healthy:?}");
    assert!(
        healthy
            .stdout
            .starts_with("There is a quorum: all 3 voters are alive, and 2 are needed.\n"),
        "{healthy:?}"
    );

    others.iter_mut().for_each(AgentProcess::kill);

    let lost = || match quorum("table") {
        ended if ended.code == 2 => Ok(ended.stdout),
        ended => Err(ended.stdout),
    };
    let (message, _) = poll_until(TIMEOUT, lost);
    assert!(message.starts_with("NO QUORUM"), "{message}");
    assert_eq!(quorum("json").code, 2);
}

#[test]
fn reachability_succeeds_on_healthy_cluster() {
    let (agents, _) = establish_cluster(&agent_slots(3));

    // The agents must first have probed each other.
    let (reachability, _) = poll_until(TIMEOUT, || {
        let ended = run(["reachability", &agents[0].http_flag()]);
        let all_reachable = "All 3 agents can reach each other over UDP and TCP.\n";
        if ended.stdout.starts_with(all_reachable) {
            Ok(ended)
        } else {
            Err(ended.stdout)
        }
    });
    assert_eq!(reachability.code, 0);
}

/// Runs every subcommand on the troubleshooting page. Those that need `--server` may refuse, since these agents
/// have none.
#[test]
fn troubleshooting_commands_pass_on_healthy_cluster() {
    let slots = agent_slots(3);
    let (agents, _) = establish_cluster(&slots);
    let dir = TestDir::new();
    let bundle_file = dir.0.join("agent.json").display().to_string();
    let page =
        include_str!("../docs/how-to/troubleshooting.md").replace("agent.json", &bundle_file);
    let commands = page
        .lines()
        .filter_map(|line| line.strip_prefix("chronik-agent "));
    // A line that begins with a flag runs the agent itself.
    let subcommands = commands.filter(|line| !line.starts_with("--"));

    for line in subcommands {
        let without_comment = line.split('#').next().unwrap();
        let words = without_comment.split_whitespace();
        let at = agents[0].http_flag();
        let words: Vec<&str> = words.chain([at.as_str()]).collect();
        poll_until(TIMEOUT, || {
            let ended = run(&words);
            let needs_server = ended.stderr.contains("this agent does not manage a server");
            if ended.code == 0 || needs_server {
                Ok(())
            } else {
                Err(format!("{line}: {ended:?}"))
            }
        });
    }

    // The page's `debug bundle` command saved the API's responses by path.
    let bundle: serde_json::Value =
        serde_json::from_slice(&fs::read(&bundle_file).unwrap()).unwrap();
    assert_eq!(bundle["/v1/quorum"]["has_quorum"], true);
}

#[test]
fn join_and_leave_commands_control_agent() {
    let mut agent = AgentProcess::start(&[]);

    // Nothing listens at port 1 of loopback.
    let unreachable = run(["join", &agent.http_flag(), "127.0.0.1:1"]);
    assert_eq!(unreachable.code, 1, "{unreachable:?}");
    assert!(
        unreachable.stdout.starts_with("127.0.0.1:1 failed: "),
        "{unreachable:?}"
    );

    let by_name = run(["join", &agent.http_flag(), "localhost:1"]);
    assert!(
        by_name.stdout.contains("127.0.0.1:1 failed: "),
        "{by_name:?}"
    );

    let expected = format!(
        "chronik-agent: the agent at http://{} refused /v1/join: \"db 1\" is not a valid address: send ADDR or ADDR:PORT; \
         for a host name, use --retry-join\n",
        agent.http
    );
    assert_eq!(
        run(["join", &agent.http_flag(), "db 1"]),
        CliOutput::failed(1, expected)
    );

    assert_eq!(
        run(["leave", &agent.http_flag()]),
        CliOutput::succeeded("the agent has left and is stopping\n")
    );
    assert_eq!(agent.wait_for_exit(), 0);
}

#[test]
fn agent_exits_successfully_on_sigterm_and_sigint() {
    for signal in ["TERM", "INT"] {
        let mut agent = AgentProcess::start(&[]);

        agent.signal(signal);

        assert_eq!(agent.wait_for_exit(), 0, "{signal}");
    }
}

#[test]
fn prints_completions() {
    for shell in ["bash", "zsh", "fish"] {
        let completions = run(["completions", shell]);

        assert_eq!(completions.code, 0, "{shell}");
        assert!(completions.stdout.contains("bootstrap-expect"), "{shell}");
        assert!(completions.stdout.contains("observer"), "{shell}");
    }
}

#[test]
fn prints_man_pages() {
    let page = run(["man"]).stdout;

    for section in [
        "OPTIONS",
        "SUBCOMMANDS",
        "ENVIRONMENT",
        "FILES",
        "\"EXIT STATUS\"",
        "EXAMPLES",
    ] {
        assert!(page.contains(&format!(".SH {section}\n")), "{section}");
    }

    assert!(
        run(["man", "wait"])
            .stdout
            .contains(".TH chronik-agent-wait 1")
    );

    let expected =
        "chronik-agent: unknown command `nothing`: `chronik-agent --help` lists the commands\n";
    assert_eq!(
        run(["man", "nothing"]),
        CliOutput::failed(EXIT_USAGE, expected)
    );
}

/// A bare list means the `static` provider. The default port is 7946.
#[test]
fn discover_prints_each_address_with_its_provider() {
    let found = run(["discover", "10.0.0.1,10.0.0.2:9"]);

    assert_eq!(found.code, 0);
    assert_eq!(found.stdout, "10.0.0.1:7946\tstatic\n10.0.0.2:9\tstatic\n");
    assert!(
        found
            .stderr
            .starts_with("2 addresses from provider=static addrs=10.0.0.1,10.0.0.2:9 in "),
        "{found:?}"
    );
}

#[test]
fn discover_prints_json() {
    let found = run(["discover", "--format", "json", "10.0.0.1"]);

    let mut json: serde_json::Value = serde_json::from_str(&found.stdout).unwrap();
    // The duration differs from run to run.
    json["took_s"] = 0.into();
    let expected = serde_json::json!({
        "provider": "static", "spec": "provider=static addrs=10.0.0.1", "addrs": ["10.0.0.1:7946"], "took_s": 0,
        "valid_for_s": null, "warnings": [],
    });
    assert_eq!(found.code, 0);
    assert_eq!(json, expected);
}

#[test]
fn discover_rejects_unknown_provider() {
    let misspelt = run(["discover", "provider=sttic addrs=a"]);
    assert_eq!(misspelt.code, EXIT_USAGE);
    assert!(
        misspelt
            .stderr
            .starts_with("chronik-agent: unknown provider `sttic`"),
        "{misspelt:?}"
    );
}

#[test]
fn wait_members_and_join_work_with_two_agents() {
    let first = AgentProcess::start(&["--profile", "local"]);
    let wait = agent_command()
        .args([
            "wait",
            &first.http_flag(),
            "--for",
            "members=2",
            "--timeout",
            "30s",
        ])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();

    // A second agent joins through its seed, which ends the pending `wait`.
    let addr = first.get("/v1/self").json()["addr"]
        .as_str()
        .unwrap()
        .to_owned();
    let second = AgentProcess::start(&["--profile", "local", "--join", &addr]);

    let met = wait.wait_with_output().unwrap();
    assert_eq!(met.status.code(), Some(0));
    let members: serde_json::Value = serde_json::from_slice(&met.stdout).unwrap();
    assert_eq!(members["members"].as_array().unwrap().len(), 2);

    let joined = run([
        "wait",
        &second.http_flag(),
        "--for",
        "joined",
        "--timeout",
        "30s",
    ]);
    assert_eq!(joined.code, 0, "{joined:?}");
    assert!(joined.stdout.contains("\"joined\":true"), "{joined:?}");

    let seen = second.get("/v1/members").json();
    let seed = seen["members"]
        .as_array()
        .unwrap()
        .iter()
        .find(|member| member["addr"] == addr.as_str())
        .unwrap();
    assert_eq!(seed["source"], "static");

    // A third agent has no seeds, and joins by command.
    let third = AgentProcess::start(&["--profile", "local"]);
    let expected = CliOutput::succeeded(format!("{addr} joined\n"));
    assert_eq!(run(["join", &third.http_flag(), &addr]), expected);
    let waited = run([
        "wait",
        &first.http_flag(),
        "--for",
        "members=3",
        "--timeout",
        "30s",
    ]);
    assert_eq!(waited.code, 0);
    assert_eq!(waited.stderr, "");
}

/// An agent measures the round-trip time to its peers, and estimates that between two others from their
/// coordinates.
#[test]
fn rtt_is_measured_estimated_or_unknown() {
    let [a, b, c] = crate::support::cluster::start_trio(&["--profile", "local"]);
    let rtt_as_json = |agent: &AgentProcess, from: &str, to: &str| {
        let text = run(["rtt", &agent.http_flag(), from, to, "--format", "json"]).stdout;
        serde_json::from_str::<serde_json::Value>(&text).unwrap()
    };

    // Check one pair as seen from both ends and from the third member, once all have been probed.
    poll_until(Duration::from_secs(30), || {
        for (agent, from, to, basis) in [
            (&a, "a", "b", "measured"),
            (&b, "a", "b", "measured"),
            (&c, "a", "b", "estimated"),
        ] {
            let answer = rtt_as_json(agent, from, to);
            if answer["basis"] != basis
                || answer["rtt_s"]
                    .as_f64()
                    .is_none_or(|rtt| !(0.0..0.5).contains(&rtt))
            {
                return Err(format!("expected {basis}: {answer}"));
            }
        }
        Ok(())
    });

    let measured = run(["rtt", &a.http_flag(), "b"]);
    assert_eq!(measured.code, 0, "{measured:?}");
    assert!(measured.stdout.starts_with("a <-> b: "), "{measured:?}");
    assert!(measured.stdout.ends_with(" ms, measured\n"), "{measured:?}");

    let estimated = run(["rtt", &c.http_flag(), "a", "b"]);
    assert_eq!(estimated.code, 0, "{estimated:?}");
    assert!(estimated.stdout.starts_with("a <-> b: "), "{estimated:?}");
    assert!(
        estimated.stdout.contains(" ms, estimated, within about "),
        "{estimated:?}"
    );

    let unknown =
        "`to=nobody` does not match any member's name or id: /v1/members lists names and ids\n";
    assert_eq!(
        run(["rtt", &a.http_flag(), "nobody"]),
        CliOutput::failed(2, unknown)
    );

    let to_itself = run(["rtt", &a.http_flag(), "a"]);
    assert_eq!(to_itself.code, 1, "{to_itself:?}");
    assert!(to_itself.stderr.contains("are both"), "{to_itself:?}");

    // The agent's own coordinate has three dimensions, and its error is exported as a metric.
    let myself = a.get("/v1/self").json();
    assert_eq!(
        myself["coordinate"]["position_s"].as_array().unwrap().len(),
        3
    );
    assert!(
        a.get("/metrics")
            .body
            .contains("\nchronik_agent_coordinate_error 0.")
    );
}

#[test]
fn demo_forms_cluster_and_cleans_up() {
    let _ports = lock_demo_ports();
    let dir = TestDir::new();
    let mut demo = agent_command()
        .args(["demo", "--nodes", "2"])
        .env("TMPDIR", &dir.0)
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(demo.stdout.take().unwrap())
        .lines()
        .map_while(Result::ok);

    // Keep the pipe open, because the demo exits when its output has no reader.
    let met = lines.find(|line| line.contains("running; sees 2 alive"));
    assert!(met.is_some());

    send_signal(demo.id(), "INT");

    assert_eq!(demo.wait().unwrap().code(), Some(0));
    drop(lines);
    assert_eq!(
        fs::read_dir(&dir.0).unwrap().count(),
        0,
        "state and logs must be removed"
    );
}

/// `--check` reports every problem that would prevent startup, and changes nothing.
#[test]
fn check_reports_startup_problems_on_this_host() {
    let addr = loopback().to_string();
    let dir = TestDir::new();
    let state = dir.0.join("state").display().to_string();
    let api = format!("{addr}:7947");
    let flags = ["--bind", &addr, "--http", &api, "--state-dir", &state];
    let check = || run(["--check"].into_iter().chain(flags));

    assert_eq!(check().code, 0);
    assert!(!dir.0.join("state").exists());

    // Another program holds both ports.
    let taken = [(
        TcpListener::bind(&api).unwrap(),
        UdpSocket::bind((addr.as_str(), 7946)).unwrap(),
    )];
    let ports_taken = check();

    let problems: Vec<&str> = ports_taken.stderr.lines().collect();
    assert_eq!(ports_taken.code, 1, "{ports_taken:?}");
    assert_eq!(problems.len(), 2, "{ports_taken:?}");
    assert!(
        problems[0].ends_with("address in use, possibly by another agent: choose another --http"),
        "{ports_taken:?}"
    );
    assert!(
        problems[1].contains(&format!("--bind {addr}:7946: cannot listen on UDP")),
        "{ports_taken:?}"
    );
    drop(taken);

    fs::create_dir(&state).unwrap();
    fs::write(format!("{state}/node.json"), "nonsense").unwrap();
    let corrupt_state = check();

    assert_eq!(corrupt_state.code, 1, "{corrupt_state:?}");
    assert!(
        corrupt_state.stderr.contains("node.json is unreadable"),
        "{corrupt_state:?}"
    );
    fs::remove_dir_all(&state).unwrap();

    // Ports held by the agent that runs with this same configuration are not a problem.
    let mut agent = agent_command()
        .args(flags)
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    poll_until(Duration::from_secs(10), || {
        TcpStream::connect(&api).map_err(|error| error.to_string())
    });
    let checked = check();
    agent.kill().unwrap();
    agent.wait().unwrap();

    assert_eq!(checked.code, 0);
    assert_eq!(checked.stderr, "");
}
