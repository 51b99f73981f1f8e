//! Tests that maintenance mode reaches every agent, outlives the agent that started it, and ends.

use std::time::Duration;

use crate::support::{
    cluster::{addrs, all_list_members, start},
    process::{AgentProcess, run},
    wait::poll_until,
};

const TIMEOUT: Duration = Duration::from_secs(30);

#[track_caller]
fn wait_for_mode(agent: &AgentProcess, active: bool) {
    poll_until(TIMEOUT, || {
        let status = agent.get("/v1/maintenance").json();
        (status["active"] == active)
            .then_some(())
            .ok_or_else(|| status.to_string())
    });
}

#[test]
fn maintenance_mode_outlives_the_agent_that_started_it() {
    const ON: bool = true;
    const OFF: bool = false;
    let (addrs, _) = addrs(3);
    let server = start("server", &addrs[0], &[]);
    let observer = start(
        "observer",
        &addrs[1],
        &["--join", &addrs[0], "--role", "observer"],
    );
    poll_until(TIMEOUT, || {
        all_list_members(
            [&server, &observer],
            &[("observer", "alive"), ("server", "alive")],
        )
    });

    let started = run(["maintenance", "on", "--for", "1h", &observer.http_flag()]);

    assert!(
        started
            .stdout
            .starts_with("maintenance mode is on for another 59m"),
        "{started:?}"
    );
    wait_for_mode(&server, ON);

    // The mode travels in a tag. It must survive both the observer's crash and a change of the server's tags.
    drop(observer);
    assert_eq!(run(["tags", "set", "rack=1", &server.http_flag()]).code, 0);
    let late = start("late", &addrs[2], &["--join", &addrs[0]]);

    wait_for_mode(&late, ON);
    let status = run(["status", &late.http_flag()]);
    assert!(
        status
            .stdout
            .contains("Note:    maintenance mode is on until "),
        "{status:?}"
    );

    // Any agent can end the mode.
    assert_eq!(
        run(["maintenance", "off", &late.http_flag()]).stdout,
        "maintenance mode is off\n"
    );
    wait_for_mode(&server, OFF);

    // The mode also expires by itself.
    assert_eq!(
        run(["maintenance", "on", "--for", "2s", &server.http_flag()]).code,
        0
    );
    wait_for_mode(&server, OFF);

    // The server has logged the start and the end of both periods.
    poll_until(TIMEOUT, || {
        let log = server.log();
        let counts = ["started", "ended"]
            .map(|event| log.matches(&format!("maintenance mode {event}")).count());
        (counts == [2, 2]).then_some(()).ok_or(log)
    });
}

/// The mode is stored in a reserved tag, which does not count towards the limit of 64 user tags.
#[test]
fn maintenance_mode_tag_is_exempt_from_the_tag_limit_and_hidden_in_tables() {
    let tags: Vec<_> = (0..64).map(|number| format!("--tag=k{number}=v")).collect();
    let agent = AgentProcess::start(&tags.iter().map(String::as_str).collect::<Vec<_>>());

    assert_eq!(
        run(["maintenance", "on", "--for", "1m", &agent.http_flag()]).code,
        0
    );
    assert_eq!(run(["tags", "set", "k0=w", &agent.http_flag()]).code, 0);

    // JSON shows the reserved tag, and the table hides it.
    assert!(
        run(["members", "--format=json", &agent.http_flag()])
            .stdout
            .contains("chronik.maintenance")
    );
    let listed = run(["members", &agent.http_flag()]).stdout;
    assert!(listed.contains("k9=v"), "{listed}");
    assert!(!listed.contains("chronik."), "{listed}");
}
