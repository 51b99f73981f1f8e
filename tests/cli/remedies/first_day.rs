//! Tests the mistakes of a first deployment: each is either understood, or answered with its correction.

use std::time::Duration;

use super::CHECK_FLAGS;
use crate::{
    api::bootstrap::{agent_slots, seeds},
    support::{
        process::{AgentProcess, CliOutput, TestDir, agent_command, run},
        wait::poll_until,
    },
};

const EXIT_SUCCESS: i32 = 0;
const EXIT_USAGE: i32 = 64;

/// Runs `--check` with further arguments, which are separated by `|`.
fn check(arguments: &str) -> CliOutput {
    run(CHECK_FLAGS.into_iter().chain(arguments.split('|')))
}

#[track_caller]
fn assert_exit_and_stderr(output: &CliOutput, code: i32, text: &str) {
    assert_eq!(output.code, code, "expected {text:?}: {output:?}");
    assert!(
        output.stderr.contains(text),
        "expected {text:?}: {output:?}"
    );
}

/// Quotes reach the agent when no shell is involved, as in a container's argument list. `--check` must print the
/// same plan with and without them. `|` separates arguments.
#[test]
fn quotes_that_no_shell_removed_are_ignored() {
    let spec = "--retry-join|provider=static addrs=a,b";
    for (quoted, plain) in [
        ("--retry-join|\"provider=static addrs=a,b\"", spec),
        ("--retry-join='provider=static addrs=a,b'", spec),
        ("--retry-join|\"provider=static|addrs=a,b\"", spec),
        ("--retry-join|provider=static|addrs=\"a,b\"", spec),
        ("--join=\"10.0.0.1,10.0.0.2\"", "--join=10.0.0.1,10.0.0.2"),
        (
            "--bootstrap-expect=\"3\"|--cluster='a'|--tag=\"b=c\"",
            "--bootstrap-expect=3|--cluster=a|--tag=b=c",
        ),
    ] {
        assert_eq!(
            check(quoted),
            CliOutput::succeeded(check(plain).stdout),
            "{quoted}"
        );
    }

    if cfg!(feature = "exec") {
        let plan = check("--retry-join|provider=exec|command='/a b'").stdout;
        assert!(
            plan.contains("command=\"'/a b'\""),
            "a command keeps its quotes: {plan}"
        );
    }
}

/// Each mistake in the agent's flags is a usage error with advice. `|` separates arguments.
#[test]
fn wrong_arguments_are_answered_with_the_right_ones() {
    for (arguments, advice) in [
        (
            "--retry-join provider=static addrs=a",
            "make them two items of the list",
        ),
        (
            "provider=static addrs=a",
            "put a provider spec after --retry-join",
        ),
        (
            "--join|provider=static addrs=a",
            "use --retry-join, which also takes provider specs",
        ),
        (
            "--retry-join|provider=static addrs=a --bootstrap-expect 3",
            "with no flags among them",
        ),
        (
            "--retry-join|provider=static addrs=a --bootstrap-expect=3",
            "a flag goes outside the spec",
        ),
        (
            "--retry-join|provider=static addrs=a adrs=b",
            "for provider=static: its keys are addrs\n",
        ),
        (
            "--retry-join|provider=static|--retry-join|addrs=a",
            "put a provider and its keys in one string",
        ),
        (
            "--retry-join|[\"provider=static addrs=a\"]",
            "write the spec without brackets",
        ),
        (
            "--tag-key|a",
            "use '--retry-join \"provider=aws tag_key=KEY tag_value=VALUE\"'",
        ),
        ("--seeds|a", "use '--retry-join SPEC'"),
        ("--expect|3", "use '--bootstrap-expect N'"),
        ("--port|1", "use '--bind ADDR:PORT'"),
    ] {
        assert_exit_and_stderr(&check(arguments), EXIT_USAGE, advice);
    }
}

/// Each mistaken command is a usage error with advice. `|` separates arguments.
#[test]
fn wrong_commands_are_answered_with_the_right_ones() {
    for (arguments, advice) in [
        ("start", "without a command, the program runs the agent"),
        ("/chronik-agent|--check", "leave out the program's name"),
        ("nodes", "'members' lists the agents"),
        ("leader", "'status' and 'voters' show the leader"),
        ("members|--json", "'--format json'"),
        (
            "discovery|provider=static addrs=a",
            "try it with 'discover'",
        ),
        ("discover|provider=static zz=a", "its keys are addrs"),
    ] {
        assert_exit_and_stderr(&run(arguments.split('|')), EXIT_USAGE, advice);
    }
}

/// The agent has the flag `--node-name`, but `members` does not.
#[test]
fn subcommand_error_does_not_suggest_a_flag_of_the_agent() {
    let agent = run(CHECK_FLAGS.into_iter().chain(["--name", "a"]));
    assert!(agent.stderr.contains("--node-name"), "{agent:?}");

    let members = run(["members", "--name", "a"]);
    assert_eq!(members.code, EXIT_USAGE, "{members:?}");
    assert!(!members.stderr.contains("--node-name"), "{members:?}");
}

/// The provider spec lacks the `--retry-join` before it.
#[test]
fn error_for_a_misplaced_spec_does_not_repeat_its_secret() {
    let refused = run(["provider=aws secret_access_key=hunter2"]);

    assert_eq!(refused.code, EXIT_USAGE, "{refused:?}");
    assert!(!refused.stderr.contains("hunter2"), "{refused:?}");
}

/// `--check` accepts arguments that are valid but probably mistaken, and warns about them. `|` separates
/// arguments.
#[test]
fn doubtful_arguments_cause_a_warning() {
    assert_exit_and_stderr(
        &check("--retry-join|aws"),
        EXIT_SUCCESS,
        "--retry-join: `aws` is read as a host name",
    );
    assert_exit_and_stderr(
        &check("--node-name=\"a\""),
        EXIT_SUCCESS,
        "has quotes, which are part of the name",
    );
    assert_exit_and_stderr(
        &check("--tag|a=b,c=d"),
        EXIT_SUCCESS,
        "looks like several: repeat --tag for each",
    );
}

/// An agent that is not on the default gossip port assumes nothing about the ports of its seeds.
#[test]
fn seed_on_the_kafka_port_causes_no_warning_if_the_agent_has_a_custom_port() {
    assert!(CHECK_FLAGS.join(" ").contains("--bind 127.0.0.1:0"));

    let output = run(CHECK_FLAGS.into_iter().chain(["--retry-join", "a:9092"]));

    assert_eq!(output.stderr, "");
}

/// `--bind` names no port here, so the agent and presumably its seeds use the default gossip port.
#[test]
fn seed_on_the_port_of_another_service_causes_a_warning() {
    let dir = TestDir::new();
    let state_dir = dir.0.join("state").display().to_string();

    for (flag, seeds, warning) in [
        (
            "--retry-join",
            "a:9092,b:9092",
            "--retry-join: 9092 is the port of Chronik's Kafka API",
        ),
        (
            "--join",
            "10.0.0.1:7947",
            "--join: 7947 is the port of the agent's HTTP API",
        ),
    ] {
        // The exit code depends on whether the default port is free.
        let output = run([
            "--check",
            "--state-dir",
            &state_dir,
            "--bind",
            "127.0.0.1",
            flag,
            seeds,
        ]);
        assert!(output.stderr.contains(warning), "{flag}: {output:?}");
    }
}

#[test]
fn wrong_variables_cause_a_warning_with_the_right_ones() {
    for (name, meant) in [
        ("CHRONIK_RETRY_JOIN", "RETRY_JOIN"),
        ("CHRONIK_AGENT_SEEDS", "RETRY_JOIN"),
        ("CHRONIK_AGENT_NAME", "NODE_NAME"),
        ("CHRONIK_AGENT_DATA_DIR", "STATE_DIR"),
        ("CHRONIK_AGENT_ENCRYPT", "ENCRYPT_KEY_FILE"),
    ] {
        let output = agent_command()
            .args(CHECK_FLAGS)
            .env(name, "a")
            .output()
            .unwrap()
            .into();

        assert_exit_and_stderr(
            &output,
            EXIT_SUCCESS,
            &format!("{name} (did you mean `CHRONIK_AGENT_{meant}`?)"),
        );
    }
}

/// Each mistaken line in a configuration file makes `--check` fail with advice.
#[test]
fn wrong_file_keys_are_answered_with_the_right_ones() {
    let dir = TestDir::new();

    for (line, advice) in [
        ("peers = ['a']", "did you mean `retry-join`?"),
        ("tag_key = 'a'", "did you mean `retry-join`?"),
        ("data_dir = '/a'", "did you mean `state-dir`?"),
        (
            "retry-join = provider=static",
            "put quotes around a value that is text",
        ),
        ("[retry-join]\nprovider = 'static'", "a spec is one string"),
        (
            "retry-join = ['provider=static', 'addrs=a']",
            "put a provider and its keys in one string",
        ),
    ] {
        assert_exit_and_stderr(
            &check(&format!("--config|{}", dir.file("agent.toml", line))),
            EXIT_USAGE,
            advice,
        );
    }
}

#[track_caller]
fn wait_until_status_contains(agent: &AgentProcess, text: &str) {
    poll_until(Duration::from_secs(30), || {
        let status = agent.get("/v1/status").body;
        status.contains(text).then_some(()).ok_or(status)
    });
}

/// node-1 expects three servers. Its advice follows the others from absent through misconfigured to correct.
#[test]
fn status_names_the_running_agents_that_cannot_bootstrap() {
    const NODE_1: usize = 0;
    const NODE_2: usize = 1;
    const NODE_3: usize = 2;

    let slots = agent_slots(3);
    let seeds = seeds(&slots);
    let start = |n: usize, flags: &[&str]| slots[n].start(&[&["--join", &seeds], flags].concat());
    let expect = ["--bootstrap-expect", "3"];

    let first = start(NODE_1, &expect);
    wait_until_status_contains(
        &first,
        "\"start the others with the same --bootstrap-expect, or check the network\"",
    );

    let second = start(NODE_2, &[]);
    let third = start(NODE_3, &["--role", "observer"]);

    wait_until_status_contains(
        &first,
        "\"restart the agent with --bootstrap-expect 3 on node-2; then start the others, or check the network; \
         --role observer excludes node-3\"",
    );

    drop(third);
    let third = start(NODE_3, &["--bootstrap-expect", "5"]);

    wait_until_status_contains(
        &first,
        "\"restart the agent with --bootstrap-expect 3 on node-2, node-3\"",
    );

    drop((second, third));
    let _others = [start(NODE_2, &expect), start(NODE_3, &expect)];

    wait_until_status_contains(&first, "\"healthy\"");
}

/// Two servers are expected, but the second has `--join-only`. Both explain the wait, which ends without that
/// flag.
#[test]
fn status_names_the_agents_that_may_only_join() {
    let slots = agent_slots(2);
    let flags = ["--join", &seeds(&slots), "--bootstrap-expect", "2"];
    let first = slots[0].start(&flags);
    let second = slots[1].start(&[&flags[..], &["--join-only"]].concat());

    wait_until_status_contains(
        &first,
        "check the status on node-2; with --join-only or --cluster-id, an agent does not vote",
    );
    wait_until_status_contains(
        &second,
        "only if no cluster has ever existed, leave out --join-only",
    );

    drop(second);
    let _second = slots[1].start(&flags);

    wait_until_status_contains(&first, "\"healthy\"");
}
