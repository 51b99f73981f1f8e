//! Tests the tables that the commands print on a terminal, and that a pipe still gets the released forms.

use std::process::Command;

use crate::{
    api::bootstrap::wait_until,
    support::{
        cluster::{addrs, ec2_name, start, start_ec2_fleet},
        process::{AgentProcess, CliOutput, run},
    },
};

/// Runs a command on a pseudo-terminal of this width.
fn on_terminal(agent: &AgentProcess, columns: u16, command: &str) -> String {
    let program = env!("CARGO_BIN_EXE_chronik-agent");
    let line = format!(
        "stty cols {columns} rows 50; '{program}' {command} {}",
        agent.http_flag()
    );
    let output = Command::new("script")
        .args(["-qec", &line, "/dev/null"])
        .output()
        .unwrap();
    CliOutput::from(output).stdout.replace('\r', "")
}

/// Returns the words of each line that has a host's name as its first word, after any mark.
fn host_rows(text: &str) -> Vec<Vec<&str>> {
    text.lines()
        .map(|line| Vec::from_iter(line.trim_start_matches('*').split_whitespace()))
        .filter(|words| words.first().is_some_and(|word| word.starts_with("ip-")))
        .collect()
}

#[test]
fn commands_agree_on_each_host_and_keep_its_values_whole() {
    let numbers = [1, 2, 3, 10, 11];
    let agents = start_ec2_fleet(&numbers);
    let first = &agents[0];
    let names = numbers.map(ec2_name);
    let roles = ["voter", "voter", "voter", "server", "server"];

    wait_until(first, "/v1/hosts", |response| {
        response["hosts"][4]["services"][0]["failure"].is_string()
    });

    let members = on_terminal(first, 160, "members");
    let rows = host_rows(&members);
    assert_eq!(
        Vec::from_iter(rows.iter().map(|row| row[0])),
        names,
        "{members}"
    );
    for (row, role) in rows.iter().zip(roles) {
        assert!(row.contains(&role), "{members}");
        assert_eq!(row.contains(&"waiting"), role == "server", "{members}");
    }
    assert!(
        members.contains("web failing (connection refused)"),
        "{members}"
    );

    let narrow = on_terminal(first, 80, "members");
    assert_eq!(host_rows(&narrow).len(), names.len(), "{narrow}");
    assert!(narrow.contains("refused)"), "{narrow}");

    let servers = on_terminal(first, 160, "servers");
    for row in host_rows(&servers) {
        let position = names.iter().position(|name| name == row[0]).unwrap();
        assert_eq!(row[2], roles[position], "{servers}");
    }
    assert!(servers.contains(&names[3]), "{servers}");
    let piped = run(["servers", &first.http_flag()]).stdout;
    let mut piped_rows = host_rows(&piped);
    piped_rows.sort_by_key(|row| names.iter().position(|name| name == row[0]));
    assert_eq!(Vec::from_iter(piped_rows.iter().map(|row| row[2])), roles);

    let listed = first.get("/v1/members").json();
    for columns in [60, 80, 120] {
        let wide = on_terminal(first, columns, "members --format wide");

        let words = Vec::from_iter(wide.split_whitespace());
        for member in listed["members"].as_array().unwrap() {
            for field in ["name", "addr", "id"] {
                assert!(words.contains(&member[field].as_str().unwrap()), "{wide}");
            }
        }
        assert!(
            wide.lines().all(|line| line.len() <= columns.into()),
            "{wide}"
        );
    }

    // A pipe has the order of the API, and the role that the flag sets.
    let piped = run(["members", &first.http_flag()]).stdout;
    for (line, member) in piped.lines().zip(listed["members"].as_array().unwrap()) {
        let fields = Vec::from_iter(line.split('\t'));
        assert_eq!(
            [fields[0], fields[3]],
            [member["name"].as_str().unwrap(), "server"]
        );
    }
}

#[test]
fn failed_host_without_a_vote_is_named_and_degrades_nothing() {
    let mut agents = start_ec2_fleet(&[1, 2, 3, 9, 10]);

    agents[3].kill();
    agents[4].kill();

    let note = format!("2 agents failed: {}, {}", ec2_name(9), ec2_name(10));
    wait_until(&agents[0], "/v1/status", |status| {
        status["problems"][0]["message"] == note.as_str() && status["health"] == "healthy"
    });
    let status = run(["status", &agents[0].http_flag()]);
    assert_eq!(status.code, 0, "{status:?}");
    assert!(status.stdout.contains(&note), "{status:?}");

    let shown = on_terminal(&agents[0], 120, "status");
    let faulty = shown.lines().nth(1).unwrap();
    assert!(faulty.starts_with("Faulty hosts: "), "{shown}");
    assert!(
        faulty.ends_with(&format!("{}, {}.", ec2_name(9), ec2_name(10))),
        "{shown}"
    );
}

#[test]
fn host_that_restarts_without_its_state_has_failed_nowhere() {
    let (addrs, _) = addrs(2);
    let watcher = start("watcher", &addrs[0], &[]);
    let mut old = start("web", &addrs[1], &["--join", &addrs[0]]);
    wait_until(&watcher, "/v1/status", |status| status["agents_alive"] == 2);

    old.kill();
    wait_until(&watcher, "/v1/status", |status| status["agents_alive"] == 1);
    let _new = start("web", &addrs[1], &["--join", &addrs[0]]);

    let status = wait_until(&watcher, "/v1/status", |status| status["agents_alive"] == 2);
    assert_eq!(status["agents"], 2, "{status}");
    assert_eq!(status["health"], "healthy", "{status}");
    let members = on_terminal(&watcher, 120, "members");
    assert!(
        !members.lines().next().unwrap().contains("failed"),
        "{members}"
    );
}

#[test]
fn quorum_discovery_and_self_have_field_paths_only_in_a_pipe() {
    let agents = start_ec2_fleet(&[1, 2, 3]);
    let first = &agents[0];

    for (command, field, for_people) in [
        ("quorum", "voter_list.1.id", "3 of 3; a quorum needs 2"),
        ("discovery", "providers.1.spec", "finds 3 addresses"),
        ("self", "endpoints.web", "has joined other agents"),
    ] {
        let piped = run([command, &first.http_flag()]).stdout;
        let shown = on_terminal(first, 100, command);

        assert!(piped.contains(field), "{piped}");
        assert!(
            shown.contains(for_people) && !shown.contains(field),
            "{shown}"
        );
    }
    assert_eq!(host_rows(&on_terminal(first, 100, "quorum")).len(), 3);
}
