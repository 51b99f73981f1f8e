//! Tests `provider=file`: running agents discover an agent that is added to the file.

use std::{fs, time::Duration};

use crate::support::{
    cluster::{addrs, all_list_members, start},
    process::{AgentProcess, TestDir},
    wait::poll_until,
};

#[test]
fn replacing_seeds_file_discovers_new_member() {
    let addrs = addrs(2).0;
    let dir = TestDir::new();
    let path = dir.file("seeds", &addrs[0]);
    let spec = format!("provider=file path={path}");
    let reader = start(
        "reader",
        &addrs[0],
        &["--retry-join", &spec, "--bootstrap-expect", "2"],
    );
    // The newcomer has no seeds: only the file's reader can find it.
    let newcomer = start("newcomer", &addrs[1], &[]);
    assert_eq!(all_list_members([&reader], &[("reader", "alive")]), Ok(()));

    fs::rename(dir.file("next", &addrs.join("\n")), &path).unwrap();

    poll_until(Duration::from_secs(20), || {
        all_list_members(
            [&reader, &newcomer],
            &[("reader", "alive"), ("newcomer", "alive")],
        )
    });
}

/// The provider fails first because its file is empty, and then because the file is missing.
#[test]
fn failure_is_logged_once_although_its_message_changes() {
    let dir = TestDir::new();
    let path = dir.file("seeds", "");
    let spec = format!("provider=file path={path}");
    let agent = AgentProcess::start(&["--retry-join", &spec, "--log-level", "debug"]);
    await_log(&agent, "the provider failed;");

    fs::remove_file(&path).unwrap();
    // The new error appears only in a debug line ("the provider still fails"), and is not announced as a new failure.
    await_log(&agent, "seeds cannot be read");

    assert_eq!(agent.log().matches("the provider failed;").count(), 1);
}

#[test]
fn warning_is_logged_once_while_the_addresses_change() {
    let addrs = addrs(2).0;
    let dir = TestDir::new();
    let with_invalid_entry = |addr: &str| format!("node:x {addr}");
    let path = dir.file("seeds", &with_invalid_entry(&addrs[0]));
    let agent = AgentProcess::start(&["--retry-join", &format!("provider=file path={path}")]);
    await_log(&agent, "are incomplete");

    fs::rename(dir.file("next", &with_invalid_entry(&addrs[1])), &path).unwrap();
    await_log(&agent, &format!("[{}:7946]", addrs[1]));
    // Once this poll is in the log, so is everything about the previous one.
    fs::rename(dir.file("next", "[]"), &path).unwrap();
    await_log(&agent, "provider finds no host");

    assert_eq!(agent.log().matches("are incomplete").count(), 1);
}

fn await_log(agent: &AgentProcess, text: &str) {
    poll_until(Duration::from_secs(60), || {
        let log = agent.log();
        if log.contains(text) { Ok(()) } else { Err(log) }
    });
}
