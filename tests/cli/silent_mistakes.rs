//! Tests that common mistakes are named together with their fix, and that their report ends once they are corrected.

use std::{fs, net::SocketAddr};

use serde_json::Value;

use crate::{
    api::bootstrap::wait_until,
    support::{
        cluster::{addrs, loopback, start},
        process::{AgentProcess, CliOutput, TestDir, agent_command, run},
    },
};

const EXIT_DEGRADED: i32 = 5;
const EXIT_USAGE: i32 = 64;

#[test]
fn status_names_a_wrong_cluster_on_both_sides_until_it_is_corrected() {
    let dir = TestDir::new();
    let key = dir.gossip_key_file();

    for key_flags in [&[][..], &["--encrypt-key-file", &key]] {
        let (addrs, seeds) = addrs(3);
        let start_in = |cluster: &str, at: usize| {
            let flags = ["--cluster", cluster, "--join", &seeds, "--profile", "local"];
            start(&format!("n{at}"), &addrs[at], &[&flags, key_flags].concat())
        };
        let mut typo = start_in("bleu", 2);
        let _second = start_in("blue", 1);
        let first = start_in("blue", 0);

        let mut theirs = [&addrs[0], &addrs[1]].map(|ip| format!("{ip}:7946"));
        theirs.sort_by_key(|addr| addr.parse::<SocketAddr>().unwrap());
        let message = format!(
            "this agent has --cluster bleu, but is refused at {}, where --cluster is blue",
            theirs.join(", ")
        );
        await_problems(&typo, "degraded", &[&message]);
        let printed = run(["status", &typo.http_flag()]);
        assert_eq!(printed.code, EXIT_DEGRADED, "{printed:?}");
        assert!(
            printed.stdout.contains("with the right --cluster"),
            "{printed:?}"
        );

        let note = format!(
            "this agent has --cluster blue, but is refused at {}:7946, where --cluster is bleu",
            addrs[2]
        );
        await_problems(&first, "healthy", &[&note]);

        typo.kill();
        let corrected = start_in("blue", 2);
        await_problems(&corrected, "healthy", &[]);
        await_problems(&first, "healthy", &[]);
    }
}

#[test]
fn missing_state_directory_degrades_until_it_is_back_or_the_agent_restarts() {
    let mut agent = AgentProcess::start(&[]);
    let state = agent.dir.0.join("state");
    let aside = agent.dir.0.join("aside");
    let message = format!(
        "the state of box is gone from --state-dir {}, so its next start loses its id, its votes and any drain",
        state.display()
    );
    await_problems(&agent, "healthy", &[]);

    fs::rename(&state, &aside).unwrap();
    let status = await_problems(&agent, "degraded", &[&message]);
    assert_eq!(status["problems"][0]["code"], "state_unsaved");

    // A reload saves the wait for the next check.
    fs::rename(&aside, &state).unwrap();
    agent.signal("HUP");
    await_problems(&agent, "healthy", &[]);

    fs::remove_dir_all(&state).unwrap();
    agent.signal("HUP");
    await_problems(&agent, "degraded", &[&message]);

    let old_id = agent.get("/v1/self").json()["id"].clone();
    agent.kill();
    agent.restart();
    await_problems(&agent, "healthy", &[]);
    assert_ne!(agent.get("/v1/self").json()["id"], old_id);
}

#[test]
fn value_that_looks_like_several_gets_a_warning_with_the_separator() {
    for (flag, value, shown, separator) in [
        ("tag", "a=1 b=2", "a=1 b=2", ','),
        ("tag", "a=1;b=2", "a=1;b=2", ','),
        ("tag", "c=3,a=x y b=2", "a=x y b=2", ','),
        (
            "on",
            "member-joined=true hush member-left=false",
            "member-joined=true …",
            ';',
        ),
        (
            "on",
            "member-joined=true,member-left=false",
            "member-joined=true,member-left=false",
            ';',
        ),
        ("http", "unix:api 127.0.0.1:1", "unix:api 127.0.0.1:1", ','),
    ] {
        let variable = format!("CHRONIK_AGENT_{}", flag.to_uppercase());

        let checked = check(&[(&variable, value)], &[]);

        let expected = format!(
            "chronik-agent: warning: --{flag} (from {variable}) has the single value `{shown}`, \
             which looks like several: separate them with `{separator}`\n"
        );
        assert_eq!((checked.code, checked.stderr), (0, expected));
    }

    let on_command_line = check(&[], &["--tag", "a=1,b=2"]).stderr;
    assert!(
        on_command_line.ends_with(": repeat --tag for each\n"),
        "{on_command_line}"
    );
}

#[test]
fn separator_that_belongs_to_a_value_gets_no_warning() {
    for variable in [
        ("CHRONIK_AGENT_TAG", "owner=data team,b=2"),
        ("CHRONIK_AGENT_TAG", "args=\"a=1 b=2\""),
        (
            "CHRONIK_AGENT_ON",
            "member-joined,member-left=env LEVEL=2 true",
        ),
        ("CHRONIK_AGENT_ON", "member-joined=echo 'user=me'"),
        ("CHRONIK_AGENT_RETRY_JOIN", "127.0.0.2 127.0.0.3"),
    ] {
        let checked = check(&[variable], &[]);

        assert_eq!(
            (checked.code, checked.stderr.as_str()),
            (0, ""),
            "{variable:?}"
        );
    }
}

#[test]
fn too_many_values_are_refused_with_the_limit() {
    let check_repeated = |flag: &str, count| check(&[], &vec![flag; count]);

    assert_eq!(check_repeated("--retry-join=127.0.0.2", 256).code, 0);
    for flag in [
        "--retry-join=127.0.0.2",
        "--on=member-joined=true",
        "--http-allow-host=name",
        "--trust-network=127.0.0.0/8",
    ] {
        let checked = check_repeated(flag, 257);

        let (name, _) = flag.split_once('=').unwrap();
        let expected =
            format!("chronik-agent: {name} is given 257 times, but the maximum is 256: give fewer");
        assert_eq!(checked.code, EXIT_USAGE, "{checked:?}");
        assert!(checked.stderr.starts_with(&expected), "{checked:?}");
    }
}

#[test]
fn log_line_that_quotes_a_long_input_is_shortened_in_both_formats() {
    let tag = format!("a={} b=2", "x".repeat(14_000));

    for format in ["text", "json"] {
        let agent = AgentProcess::start(&["--tag", &tag, "--log-format", format]);

        let log = agent.log();
        let line = log.lines().find(|line| line.contains("a=xxx")).unwrap();
        assert!(line.len() < 8_200, "{format}: {} bytes", line.len());
        assert!(line.contains("repeat --tag for each"), "{format}: {line}");
        assert_eq!(
            serde_json::from_str::<Value>(line).is_ok(),
            format == "json"
        );
    }
}

/// Waits until the agent reports this health and exactly these problems, and returns its status. The note on packets
/// that could not be decrypted is left out: it tells of the past, and expires by time.
#[track_caller]
fn await_problems(agent: &AgentProcess, health: &str, messages: &[&str]) -> Value {
    wait_until(agent, "/v1/status", |status| {
        let problems = status["problems"].as_array().unwrap().iter();
        let found: Vec<_> = problems
            .filter(|problem| problem["code"] != "gossip_key" || problem["degrades"] == true)
            .map(|problem| problem["message"].as_str().unwrap())
            .collect();
        status["health"] == health && found == messages
    })
}

/// Runs `--check` in an empty directory, with addresses that no other test uses.
fn check(variables: &[(&str, &str)], flags: &[&str]) -> CliOutput {
    let dir = TestDir::new();
    let addr = loopback().to_string();
    let mut command = agent_command();
    command
        .current_dir(&dir.0)
        .args(["--check", "--state-dir", "state", "--bind", &addr])
        .args(flags)
        .env("CHRONIK_AGENT_HTTP", &addr)
        .envs(variables.iter().copied());
    command.output().unwrap().into()
}
