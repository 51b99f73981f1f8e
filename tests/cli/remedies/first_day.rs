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

/// Runs `--check` with further arguments, which are separated by `|`.
fn check(arguments: &str) -> CliOutput {
    run(CHECK_FLAGS.into_iter().chain(arguments.split('|')))
}

#[track_caller]
fn assert_says(output: &CliOutput, code: i32, text: &str) {
    assert!(
        output.code == code && output.stderr.contains(text),
        "expected {text:?}: {output:?}"
    );
}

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
        assert_says(&check(arguments), 64, advice);
    }
    for (arguments, advice) in [
        ("start", "without a command, the program runs the agent"),
        ("/chronik-agent|--check", "leave out the program's name"),
        ("peers", "'members' lists the agents"),
        ("members|--json", "'--format json'"),
        (
            "discovery|provider=static addrs=a",
            "try it with 'discover'",
        ),
        ("discover|provider=static zz=a", "its keys are addrs"),
    ] {
        assert_says(&run(arguments.split('|')), 64, advice);
    }
    assert!(
        !run(["members", "--name", "a"])
            .stderr
            .contains("--node-name")
    );
    assert!(
        !run(["provider=aws secret_access_key=hunter2"])
            .stderr
            .contains("hunter2")
    );
}

#[test]
fn doubtful_arguments_cause_a_warning() {
    assert_says(
        &check("--retry-join|aws"),
        0,
        "--retry-join: `aws` is read as a host name",
    );
    assert_says(
        &check("--node-name=\"a\""),
        0,
        "has quotes, which are part of the name",
    );
    assert_says(&check("--tag|a=b,c=d"), 0, "repeat --tag for each tag");
    assert_eq!(
        check("--retry-join|a:9092").stderr,
        "",
        "agents on other ports can have any port"
    );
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
        let output = run(CHECK_FLAGS[..3]
            .iter()
            .chain(&["--bind", "127.0.0.1", flag, seeds]));
        assert!(output.stderr.contains(warning), "{output:?}");
    }
}

#[test]
fn wrong_variables_and_file_keys_are_answered_with_the_right_ones() {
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
        assert_says(
            &output,
            0,
            &format!("{name} (did you mean `CHRONIK_AGENT_{meant}`?)"),
        );
    }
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
        assert_says(
            &check(&format!("--config|{}", dir.file("agent.toml", line))),
            64,
            advice,
        );
    }
}

#[track_caller]
fn wait_for(agent: &AgentProcess, text: &str) {
    poll_until(Duration::from_secs(30), || {
        let status = agent.get("/v1/status").body;
        status.contains(text).then_some(()).ok_or(status)
    });
}

#[test]
fn status_names_the_running_agents_that_cannot_bootstrap() {
    let places = agent_slots(3);
    let seeds = seeds(&places);
    let agent = |n: usize, flags: &[&str]| places[n].start(&[&["--join", &seeds], flags].concat());
    let expect = ["--bootstrap-expect", "3"];
    let first = agent(0, &expect);
    wait_for(
        &first,
        "\"start the others with the same --bootstrap-expect, or check the network\"",
    );
    let (second, third) = (agent(1, &[]), agent(2, &["--role", "observer"]));
    wait_for(
        &first,
        "\"restart the agent with --bootstrap-expect 3 on node-2; then start the others, or check the network; \
         --role observer excludes node-3\"",
    );
    drop(third);
    let third = agent(2, &["--bootstrap-expect", "5"]);
    wait_for(
        &first,
        "\"restart the agent with --bootstrap-expect 3 on node-2, node-3\"",
    );
    drop((second, third));
    let _others = [agent(1, &expect), agent(2, &expect)];
    wait_for(&first, "\"healthy\"");
}

#[test]
fn status_names_the_agents_that_may_only_join() {
    let places = agent_slots(2);
    let flags = ["--join", &seeds(&places), "--bootstrap-expect", "2"];
    let first = places[0].start(&flags);
    let second = places[1].start(&[&flags[..], &["--join-only"]].concat());
    wait_for(
        &first,
        "check the status on node-2; with --join-only or --cluster-id, an agent does not vote",
    );
    wait_for(
        &second,
        "only if no cluster has ever existed, leave out --join-only",
    );
    drop(second);
    let _second = places[1].start(&flags);
    wait_for(&first, "\"healthy\"");
}
