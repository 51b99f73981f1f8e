//! Tests the web UI in a real browser, driven by `page.py` and `page_scenarios.py`.

use std::{path::Path, process::Command};

use serde_json::{Value, json};

use super::require_commands;
use crate::{
    api::{
        bootstrap::wait_until,
        token::{TOKEN, start_with_token},
    },
    support::{
        cluster::{addrs, start, start_ec2_fleet, start_trio},
        process::AgentProcess,
    },
};

const SCENARIOS: &str = "page_scenarios.py";
const FLEET: [u8; 12] = [1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12];

#[test]
#[ignore = "needs Chromium: tests/run --all"]
fn web_ui_shows_failure_and_is_accessible() {
    let agents = start_trio(&["--profile", "local"]);
    let page = format!("http://{}/ui", agents[0].http);

    // The script opens the first agent's page at phone and desktop widths, and kills the third agent.
    let output = run_script("page.py", &[&page, &agents[2].pid().to_string()]);

    // It finds no accessibility violation, no error, and no width at which the page scrolls sideways.
    let mut found: Value = serde_json::from_slice(&output).unwrap();
    let seen_ms = found
        .as_object_mut()
        .unwrap()
        .remove("seen_ms")
        .unwrap()
        .as_u64()
        .unwrap();
    assert_eq!(
        found,
        json!({"violations": [], "errors": [], "scrolled": []})
    );
    // This takes a second on an idle machine, but other tests run concurrently.
    assert!(
        seen_ms < 5000,
        "the page showed the failure after {seen_ms} ms"
    );
}

#[test]
#[ignore = "needs Chromium: tests/run --all"]
fn web_ui_searches_the_hosts() {
    run_on_fleet("search");
}

#[test]
#[ignore = "needs Chromium: tests/run --all"]
fn web_ui_keeps_its_filters_in_the_url() {
    run_on_fleet("filters");
}

#[test]
#[ignore = "needs Chromium: tests/run --all"]
fn web_ui_is_accessible_in_both_themes_and_shows_tags_as_text() {
    run_on_fleet("accessibility");
}

#[test]
#[ignore = "needs Chromium: tests/run --all"]
fn web_ui_keeps_the_focus_and_the_scroll_position_in_an_update() {
    let agents = start_ec2_fleet(&FLEET);

    let victim = agents[11].pid().to_string();
    run_script(SCENARIOS, &["live_updates", &page_of(&agents[0]), &victim]);
}

#[test]
#[ignore = "needs Chromium: tests/run --all"]
fn web_ui_asks_another_host_for_the_token() {
    let (_agent, public_port) = start_with_token(&[]);

    let page = format!("http://127.0.0.1:{public_port}/ui");
    run_script(SCENARIOS, &["token", &page, TOKEN]);
}

#[test]
#[ignore = "needs Chromium: tests/run --all"]
fn web_ui_says_when_its_data_is_outdated() {
    let agent = AgentProcess::start(&[]);

    run_script(
        SCENARIOS,
        &["stopped_agent", &page_of(&agent), &agent.pid().to_string()],
    );
}

#[test]
#[ignore = "needs Chromium: tests/run --all"]
fn web_ui_shows_the_seats_their_copies_and_the_waiting_host() {
    let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("--endpoint=db={}", server.local_addr().unwrap());
    let [a, b, c] = start_trio(&[
        "--profile=local",
        &endpoint,
        "--endpoint-check=db=tcp copy=true",
    ]);
    wait_until(&a, "/v1/status", |status| status["health"] == "healthy");

    let seed = a.get("/v1/self").json()["addr"]
        .as_str()
        .unwrap()
        .to_owned();
    let flags = ["--join", &seed, "--bootstrap-expect=3", "--profile=local"];
    let waiting = start("d", &addrs(1).0[0], &flags);

    run_with_agents("seats", &[&a, &b, &c, &waiting]);
}

#[test]
#[ignore = "needs Chromium: tests/run --all"]
fn web_ui_shows_vacant_seats_as_faults() {
    let (_, addr) = addrs(1);
    let mut alone = start("box", &addr, &["--bootstrap-expect=1"]);
    wait_until(&alone, "/v1/status", |status| status["health"] == "healthy");

    alone.kill();
    let flags = ["--bind", &addr, "--join", &addr, "--bootstrap-expect=3"];
    let grown = AgentProcess::launch(alone.dir.clone(), &flags);

    run_script(SCENARIOS, &["vacant_seats", &page_of(&grown)]);
}

#[test]
#[ignore = "needs Chromium: tests/run --all"]
fn web_ui_follows_a_service_and_keeps_its_history() {
    let (addrs, seeds) = addrs(2);
    let service = ["--endpoint=web=:8080", "--endpoint-check=web=tcp"];
    let web = start("web-1", &addrs[0], &service);
    let watcher = start("watcher", &addrs[1], &["--join", &seeds]);

    run_with_agents("service", &[&watcher, &web]);
}

#[test]
#[ignore = "needs Chromium: tests/run --all"]
fn web_ui_follows_the_verdict_in_the_background_and_says_when_its_agent_has_left() {
    let agents = start_trio(&["--profile=local"]);

    run_with_agents("departures", &agents.each_ref());
}

#[test]
#[ignore = "needs Chromium: tests/run --all"]
fn web_ui_keeps_the_open_details_in_the_url_and_fits_a_phone() {
    run_on_fleet("link_on_phone");
}

#[test]
#[ignore = "needs Chromium: tests/run --all"]
fn web_ui_tells_a_proxy_from_its_agent() {
    let agent = AgentProcess::start(&[]);

    run_script(SCENARIOS, &["proxy", &page_of(&agent)]);
}

/// Runs a scenario on the first agent's page. It gets the program, and `HTTP_ADDRESS,PID` for each agent.
fn run_with_agents(scenario: &str, agents: &[&AgentProcess]) {
    let page = page_of(agents[0]);
    let describe = |agent: &&AgentProcess| format!("{},{}", agent.http, agent.pid());
    let agents = Vec::from_iter(agents.iter().map(describe));

    let mut arguments = vec![scenario, &page, env!("CARGO_BIN_EXE_chronik-agent")];
    arguments.extend(agents.iter().map(String::as_str));
    run_script(SCENARIOS, &arguments);
}

fn run_on_fleet(scenario: &str) {
    let agents = start_ec2_fleet(&FLEET);
    run_script(SCENARIOS, &[scenario, &page_of(&agents[0])]);
}

fn page_of(agent: &AgentProcess) -> String {
    format!("http://{}/ui", agent.http)
}

/// Runs a script of this directory, asserts that it succeeds, and returns its output.
#[track_caller]
fn run_script(name: &str, arguments: &[&str]) -> Vec<u8> {
    require_commands(&[("chromium", "chromium")]);
    let tests = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests");
    let python = tests.join(".venv/bin/python");
    assert!(
        python.exists(),
        "tests/.venv is missing: run tests/scripts/venv once, which creates it with python3"
    );

    let output = Command::new(python)
        .arg(tests.join("external").join(name))
        .args(arguments)
        .output()
        .unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    output.stdout
}
