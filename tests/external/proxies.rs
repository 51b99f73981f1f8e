//! Tests nginx, HAProxy and Envoy in front of an agent, configured from docs/how-to/network.md and deploy/proxy.
//! `ENVOY` names the Envoy binary, since Debian has no package for it.

use std::{
    io::{BufRead as _, BufReader},
    process::{Command, Stdio},
    time::Duration,
};

use serde_json::Value;

use super::require_commands;
use crate::{
    daemon::{Daemon, free_port},
    support::{
        process::{AgentProcess, TestDir},
        wait::poll_until,
    },
};

const PAGE: &str = include_str!("../../docs/how-to/network.md");
const HAPROXY: &str = include_str!("../../deploy/proxy/haproxy.cfg");
const ENVOY: &str = include_str!("../../deploy/proxy/envoy.yaml");
const TIMEOUT: Duration = Duration::from_secs(20);

fn nginx_example() -> &'static str {
    let (_, example) = PAGE.split_once("```nginx\n").unwrap();
    let (example, _) = example.split_once("```").unwrap();
    example
}

/// Returns a proxy's example configuration, with this test's addresses substituted.
fn documented_config(example: &str, addresses: [(&str, String); 2]) -> String {
    addresses
        .into_iter()
        .fold(example.to_owned(), |example, (from, to)| {
            assert!(example.contains(from), "{from}: {example}");
            example.replace(from, &to)
        })
}

fn curl(url: &str, more: &[&str]) -> Result<String, String> {
    let output = Command::new("curl")
        .args(["-sSL", "--fail", "-m", "5", url])
        .args(more)
        .output();
    let output = output.map_err(|error| error.to_string())?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    if output.status.success() {
        Ok(text)
    } else {
        Err(String::from_utf8_lossy(&output.stderr).into_owned())
    }
}

fn assert_web_ui_loads(at: &str) {
    let (page, _) = poll_until(TIMEOUT, || curl(at, &[]));
    assert!(page.contains("<title>"), "{page}");
}

fn assert_member_list_loads_plain_and_gzipped(at: &str) {
    let members: Value =
        serde_json::from_str(&curl(&format!("{at}v1/members"), &[]).unwrap()).unwrap();
    assert_eq!(members["members"][0]["name"], "box");

    let packed = curl(&format!("{at}v1/members"), &["--compressed", "-D", "-"])
        .unwrap()
        .to_lowercase();
    assert!(packed.contains("content-encoding: gzip"), "{packed}");
    assert!(packed.contains("\"box\""), "{packed}");
}

fn assert_events_arrive_while_stream_is_open(at: &str) {
    let mut listening = Command::new("curl");
    let listening = listening
        .args(["-sN", "-m", "20", &format!("{at}v1/events")])
        .stdout(Stdio::piped());
    let mut listening = listening.spawn().unwrap();
    let lines = BufReader::new(listening.stdout.take().unwrap())
        .lines()
        .map_while(Result::ok);
    let events: Vec<_> = lines
        .take_while(|line| !line.starts_with("event: bootstrap"))
        .collect();
    // The stream stays open for twenty seconds, so curl must still be running.
    assert!(
        listening.try_wait().unwrap().is_none(),
        "the proxy buffered the events: {events:?}"
    );
    listening.kill().unwrap();
    listening.wait().unwrap();
    assert!(events.contains(&"event: members".to_owned()), "{events:?}");
}

/// The proxy runs as the agent's user, so the agent itself would accept these changes.
fn assert_only_reads_pass(at: &str) {
    for (method, path) in [
        ("POST", "v1/leave"),
        ("PUT", "v1/server"),
        ("DELETE", "v1/maintenance"),
    ] {
        let error = curl(&format!("{at}{path}"), &["-X", method]).unwrap_err();
        assert!(error.contains("error: 403"), "{method} {path}: {error}");
    }

    let head = curl(&format!("{at}livez"), &["--head"]).unwrap();
    assert!(head.starts_with("HTTP/1.1 200"), "{head}");
}

/// Runs nginx with the configuration from the docs, which serves the agent under `/agent/`. Through that prefix, the
/// web UI and the member list must load, and events must arrive unbuffered.
#[test]
#[ignore = "needs curl, nginx and HAProxy: tests/run --all"]
fn api_and_ui_work_under_nginx_path_prefix() {
    require_commands(&[("nginx", "nginx-light"), ("curl", "curl")]);
    let agent = AgentProcess::start(&[]);
    let dir = TestDir::new();
    let port = free_port();

    let substitutions = [
        ("127.0.0.1:7947", agent.http.to_string()),
        ("listen 8080", format!("listen {port}")),
    ];
    let server = documented_config(nginx_example(), substitutions);

    // The rest of the configuration keeps nginx in the foreground, and its files in the test's directory.
    let paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        .map(|name| format!("{name}_temp_path {name};\n"));
    let globals =
        "daemon off; master_process off; error_log stderr notice; pid nginx.pid; events {}";
    let config = format!(
        "{globals} http {{ access_log off; {} {server} }}",
        paths.concat()
    );
    let file = dir.file("nginx.conf", &config);
    let prefix = dir.0.display().to_string();
    // The proxy counts as started once it prints "epoll".
    let _nginx = Daemon::start(
        Command::new("nginx").args(["-p", &prefix, "-c", &file, "-e", "stderr"]),
        "epoll",
    );

    let proxied_agent = format!("http://127.0.0.1:{port}/agent/");
    assert_web_ui_loads(&proxied_agent);
    assert_member_list_loads_plain_and_gzipped(&proxied_agent);
    assert_events_arrive_while_stream_is_open(&proxied_agent);
    assert_only_reads_pass(&proxied_agent);
}

/// Runs HAProxy with the example configuration, which serves the agent under `/agent/`. Through that prefix, the
/// web UI and the member list must load, and events must arrive unbuffered.
#[test]
#[ignore = "needs curl, nginx and HAProxy: tests/run --all"]
fn api_and_ui_work_under_haproxy_path_prefix() {
    require_commands(&[("haproxy", "haproxy"), ("curl", "curl")]);
    let agent = AgentProcess::start(&[]);
    let dir = TestDir::new();
    let port = free_port();

    let substitutions = [
        ("127.0.0.1:7947", agent.http.to_string()),
        (":8081", format!(":{port}")),
    ];
    let file = dir.file("haproxy.cfg", &documented_config(HAPROXY, substitutions));
    // The proxy counts as started once it prints "epoll".
    let _haproxy = Daemon::start(
        Command::new("haproxy").args(["-V", "-db", "-f", &file]),
        "epoll",
    );

    let proxied_agent = format!("http://127.0.0.1:{port}/agent/");
    assert_web_ui_loads(&proxied_agent);
    assert_member_list_loads_plain_and_gzipped(&proxied_agent);
    assert_events_arrive_while_stream_is_open(&proxied_agent);
    assert_only_reads_pass(&proxied_agent);
}

/// Runs Envoy with the example configuration, which serves the agent under `/agent/`. Through that prefix, the
/// web UI and the member list must load, and events must arrive unbuffered.
#[test]
#[ignore = "needs curl, and the path of Envoy in ENVOY"]
fn api_and_ui_work_under_envoy_path_prefix() {
    let program = std::env::var_os("ENVOY").expect("set ENVOY to the path of the Envoy binary");
    require_commands(&[("curl", "curl")]);
    let agent = AgentProcess::start(&[]);
    let dir = TestDir::new();
    let port = free_port();

    let upstream = format!(
        "address: {}, port_value: {}",
        agent.http.ip(),
        agent.http.port()
    );
    let substitutions = [
        ("address: 127.0.0.1, port_value: 7947", upstream),
        ("port_value: 8082", format!("port_value: {port}")),
    ];
    let file = dir.file("envoy.yaml", &documented_config(ENVOY, substitutions));
    let ready_message = "starting main dispatch loop";
    let _envoy = Daemon::start(Command::new(program).args(["-c", &file]), ready_message);

    let proxied_agent = format!("http://127.0.0.1:{port}/agent/");
    assert_web_ui_loads(&proxied_agent);
    assert_member_list_loads_plain_and_gzipped(&proxied_agent);
    assert_events_arrive_while_stream_is_open(&proxied_agent);
    assert_only_reads_pass(&proxied_agent);
}
