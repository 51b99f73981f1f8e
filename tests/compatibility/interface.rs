//! Checks that the HTTP API, the command line and the metrics stay backward compatible. Each is read from the binary,
//! as a user sees it.

use std::{fs, time::Duration};

use serde_json::Value;

use super::{
    ReleaseBinary, directories, golden,
    interface_facts::{self, InterfaceFacts, format_requirement},
    openapi,
};
use crate::support::{cluster::addrs, process::TestDir, wait::poll_until};

/// Labels whose values are fixed strings that queries select on. The others hold ids, names and versions.
const ENUMERATED_LABELS: [&str; 7] = [
    "budget", "decision", "event", "level", "provider", "quantile", "status",
];

/// The flags of the last release that are gone. Each needs an upgrade step.
const REMOVED_FLAGS: &[&str] = &[];

/// Every route, field and value in a release's recorded OpenAPI document still exists, with no new demand on clients.
#[test]
fn http_api_is_backward_compatible() {
    let current = openapi::facts(&document(&ReleaseBinary::default()));

    assert_compatible_with_last_release(
        "openapi.json",
        |text| openapi::facts(&serde_json::from_str(text).unwrap()),
        &current,
    );
}

/// Everything that a release's recorded command line accepted is still offered, and nothing more is required.
#[test]
fn commands_flags_variables_and_config_keys_are_backward_compatible() {
    let current = command_line(&ReleaseBinary::default());

    let steps = include_str!("../../UPGRADING.md");
    for flag in REMOVED_FLAGS {
        assert!(steps.contains(&format!("`--{flag}` is gone")), "{flag}");
    }
    let without_removed_flags = |text: &str| {
        let mut facts = interface_facts::parse(text);
        facts.retain(|fact| !REMOVED_FLAGS.iter().any(|flag| fact.contains(flag)));
        facts
    };

    assert_compatible_with_last_release("command-line.txt", without_removed_flags, &current);
}

/// A running agent still exports every metric and label that was recorded for a release.
#[test]
fn metrics_and_labels_are_backward_compatible() {
    let current = metrics(&ReleaseBinary::default());

    assert_compatible_with_last_release("metrics.txt", interface_facts::parse, &current);
}

pub(super) fn record(program: &ReleaseBinary, release: &str) {
    let dir = golden("interface").join(release);
    fs::create_dir_all(&dir).unwrap();
    fs::write(dir.join("openapi.json"), openapi::print(&document(program))).unwrap();
    fs::write(
        dir.join("command-line.txt"),
        interface_facts::print(&command_line(program)),
    )
    .unwrap();
    fs::write(
        dir.join("metrics.txt"),
        interface_facts::print(&metrics(program)),
    )
    .unwrap();
}

fn assert_compatible_with_last_release(
    file: &str,
    parse: impl Fn(&str) -> InterfaceFacts,
    current: &InterfaceFacts,
) {
    for path in directories(&golden("interface"))
        .iter()
        .map(|release| release.join(file))
    {
        let released = parse(&fs::read_to_string(&path).unwrap());
        assert!(!released.is_empty(), "{} is empty", path.display());
        let breaks = interface_facts::breaking_changes(&released, current);
        assert!(
            breaks.is_empty(),
            "incompatible with {}:\n{}",
            path.display(),
            breaks.join("\n")
        );
    }
}

fn document(program: &ReleaseBinary) -> Value {
    program
        .start_agent(TestDir::new(), &["--bind", "127.0.0.1:0"])
        .get("/openapi.json")
        .json()
}

fn command_line(program: &ReleaseBinary) -> InterfaceFacts {
    let mut facts = InterfaceFacts::new();
    let mut commands = vec!["chronik-agent".to_owned()];
    while let Some(command) = commands.pop() {
        // The program's own `-h` is only a summary, and so is its `--help` after release 0.8.0.
        let flag = if command.contains(' ') {
            "-h"
        } else if program.run(&["--help-all"]).code == 0 {
            "--help-all"
        } else {
            "--help"
        };
        let help = program.run(&command.split(' ').skip(1).chain([flag]).collect::<Vec<_>>());
        assert_eq!(help.code, 0, "{command}: {help:?}");
        commands.extend(read_help(&command, &help.stdout, &mut facts));
    }

    let dir = TestDir::new();
    let is_key = |key: &str| {
        // No key takes a float, so the agent only reads the file.
        let file = dir.file("agent.toml", &format!("{key} = 0.5\n"));
        !program
            .run(&["--check", "--config", &file])
            .stderr
            .contains("unknown key")
    };
    assert!(
        !is_key("no-such-key"),
        "the message for an unknown key has changed"
    );
    let flags = facts
        .iter()
        .filter_map(|fact| fact.strip_prefix("chronik-agent --"));
    let keys = flags.filter(|flag| !flag.contains(' ') && is_key(flag));
    let keys: Vec<_> = keys.map(|key| format!("config key {key}")).collect();
    facts.extend(keys);
    facts
}

/// Adds the facts in the short help of `command`, and returns its subcommands.
fn read_help(command: &str, help: &str, facts: &mut InterfaceFacts) -> Vec<String> {
    facts.insert(command.to_owned());
    let (_, help) = help.split_once("Usage: ").unwrap();
    let usage = help.lines().next().unwrap();
    let required = usage
        .split(' ')
        .filter(|word| word.starts_with("--") && word.len() > 2);
    facts.extend(required.map(|flag| format_requirement(command, &format!("requires {flag}"))));

    let mut subcommands = Vec::new();
    let mut position = 0;
    let help = help.split("\nSpecs:").next().unwrap();
    let help = help
        .split_once("\nGet started:")
        .map_or(help, |(_, rest)| rest.split_once("\n\n").unwrap().1);
    for entry in help_entries(help.split("\nExamples:").next().unwrap()) {
        let head = entry.split("  ").next().unwrap();
        let subject = if let Some(at) = head.find("--") {
            let flag = head[at..].split([' ', '[', '=', '.']).next().unwrap();
            let subject = format!("{command} {flag}");
            facts.extend(
                head[..at]
                    .strip_suffix(", ")
                    .map(|short| format!("{subject} is also {short}")),
            );
            facts.extend(
                head.contains('<')
                    .then(|| format!("{subject} takes a value")),
            );
            facts.extend(
                head.contains(" <")
                    .then(|| format_requirement(&subject, "requires a value")),
            );
            subject
        } else if head.starts_with(['<', '[']) {
            position += 1;
            let name = format!("argument {position}");
            facts.extend(
                head.starts_with('<')
                    .then(|| format_requirement(command, &format!("requires {name}"))),
            );
            format!("{command} {name}")
        } else {
            subcommands.extend((head != "help").then(|| format!("{command} {head}")));
            continue;
        };
        let entry = entry.split_whitespace().collect::<Vec<_>>().join(" ");
        let note = |name| Some(entry.split_once(name)?.1.split_once(']')?.0);
        facts.extend(
            note("[env: ").map(|variable| format!("{subject} has the variable {variable}")),
        );
        let values = note("[possible values: ")
            .into_iter()
            .flat_map(|values| values.split(", "));
        facts.extend(values.map(|value| format!("{subject} can be {value}")));
        facts.insert(subject);
    }
    subcommands
}

/// Splits a help text into its flags, arguments and subcommands, each with its description after two spaces.
fn help_entries(help: &str) -> Vec<String> {
    let mut entries: Vec<String> = Vec::new();
    for line in help.lines() {
        let text = line.trim_start();
        match (line.len() - text.len(), entries.last_mut()) {
            (2 | 6, _) => entries.push(text.to_owned()),
            (7.., Some(entry)) => *entry += &format!("  {text}"),
            _ => {}
        }
    }
    entries
}

/// Scrapes an agent before and after it bootstraps with a peer, because many metrics have samples in only one state.
fn metrics(program: &ReleaseBinary) -> InterfaceFacts {
    let (addrs, seeds) = addrs(2);
    let start = |addr: &str| {
        let flags = [
            "--bind",
            addr,
            "--node-name",
            addr,
            "--join",
            &seeds,
            "--bootstrap-expect",
            "2",
        ];
        program.start_agent(
            TestDir::new(),
            &[&flags[..], &["--profile", "local"]].concat(),
        )
    };
    let agent = start(&addrs[0]);
    let mut page = agent.get("/metrics").body;
    let _peer = start(&addrs[1]);
    poll_until(Duration::from_secs(60), || {
        agent.put("/v1/server", r#"{"server_id": "a", "has_state": false}"#);
        let later = agent.get("/metrics").body;
        let late = [
            "cluster_info",
            "coordinate_error",
            "provider_answered_seconds",
            "rtt_seconds",
            "server_up",
        ];
        if let Some(missing) = late
            .iter()
            .find(|name| !later.contains(&format!("\nchronik_agent_{name}")))
        {
            return Err(format!("no sample of {missing}"));
        }
        page += &later;
        Ok(())
    });
    page.lines().flat_map(read_metric).collect()
}

fn read_metric(line: &str) -> Vec<String> {
    if let Some(comment) = line.strip_prefix('#') {
        let declared = comment
            .strip_prefix(" TYPE ")
            .and_then(|rest| rest.split(' ').next());
        return declared.map(str::to_owned).into_iter().collect();
    }
    let name = line.split(['{', ' ']).next().unwrap();
    let labels = line
        .split_once('{')
        .and_then(|(_, rest)| rest.rsplit_once("\"}"));
    let labels = labels
        .into_iter()
        .flat_map(|(labels, _)| labels.split("\","));
    let facts = labels
        .filter_map(|label| label.split_once("=\""))
        .map(|(label, value)| {
            let value = if ENUMERATED_LABELS.contains(&label) {
                value
            } else {
                "*"
            };
            format!("{name} {label}={value}")
        });
    facts.chain([name.to_owned()]).collect()
}
