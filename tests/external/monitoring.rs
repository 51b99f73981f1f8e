//! Tests the Prometheus and Grafana files in `deploy/`: a real Prometheus scrapes real agents, some of which are
//! killed.

use std::{
    collections::BTreeSet,
    fs,
    io::Write as _,
    net::TcpStream,
    process::{Command, Stdio},
    time::Duration,
};

use serde_json::Value;

use super::require_commands;
use crate::{
    api::bootstrap::{agent_slots, establish_cluster},
    daemon::Daemon,
    support::{
        cluster::{addrs, loopback, start},
        process::{AgentProcess, TestDir, request},
        wait::poll_until,
    },
};

const REQUIRED_COMMANDS: [(&str, &str); 2] =
    [("prometheus", "prometheus"), ("promtool", "prometheus")];

fn deploy_path(file: &str) -> String {
    format!("{}/deploy/{file}", env!("CARGO_MANIFEST_DIR"))
}

/// Returns the metric names that occur in a text.
fn metric_names(text: &str) -> BTreeSet<&str> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    words
        .filter(|word| word.starts_with("chronik_agent_"))
        .collect()
}

#[test]
#[ignore = "needs Prometheus: tests/run --all"]
fn alert_rules_pass_their_promtool_tests() {
    require_commands(&REQUIRED_COMMANDS);

    let tested = Command::new("promtool")
        .args(["test", "rules", &deploy_path("prometheus/alerts_test.yaml")])
        .output()
        .unwrap();
    assert!(
        tested.status.success(),
        "{}",
        String::from_utf8_lossy(&tested.stderr)
    );
}

#[test]
#[ignore = "needs Prometheus: tests/run --all"]
fn live_metrics_pass_promtool_and_cover_the_alerts_and_dashboard() {
    require_commands(&REQUIRED_COMMANDS);

    // A live agent serves its metrics in both text formats.
    let (addrs, seeds) = addrs(2);
    let flags = ["--join", &seeds, "--bootstrap-expect", "3"];
    let agent = start("a", &addrs[0], &flags);
    let _peer = start("b", &addrs[1], &flags);
    // Round-trip times appear only after a peer has been probed.
    let median =
        "# TYPE chronik_agent_rtt_seconds summary\nchronik_agent_rtt_seconds{quantile=\"0.5\"} ";
    let (scraped, _) = poll_until(Duration::from_secs(30), || {
        let page = agent.get("/metrics").body;
        if page.contains(median) {
            Ok(page)
        } else {
            Err(page)
        }
    });

    let head = "GET /metrics HTTP/1.0\r\nAccept: application/openmetrics-text\r\n";
    let open_metrics = request(&mut TcpStream::connect(agent.http).unwrap(), head, "").body;
    assert!(open_metrics.contains(median), "{open_metrics}");
    assert!(open_metrics.ends_with("# EOF\n"), "{open_metrics}");

    // promtool has no complaint about them.
    let mut tool = Command::new("promtool");
    let tool = tool
        .args(["check", "metrics"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut tool = tool.spawn().unwrap();
    tool.stdin
        .take()
        .unwrap()
        .write_all(scraped.as_bytes())
        .unwrap();
    let checked = tool.wait_with_output().unwrap();
    assert_eq!(String::from_utf8_lossy(&checked.stderr).trim(), "");
    assert_eq!(checked.status.code(), Some(0));

    // The alerts and the dashboard use only metrics that the agent exports.
    let exported = metric_names(&scraped);
    for file in ["prometheus/alerts.yaml", "grafana/chronik-agent.json"] {
        let text = fs::read_to_string(deploy_path(file)).unwrap();
        let unknown: Vec<_> = metric_names(&text).difference(&exported).copied().collect();
        assert_eq!(unknown, Vec::<&str>::new(), "{file}");
    }
}

/// A Prometheus that scrapes the agents every second, with the shipped alert rules changed to fire immediately.
struct Prometheus {
    at: String,
    _daemon: Daemon,
    _dir: TestDir,
}

impl Prometheus {
    fn watch(agents: &[&AgentProcess]) -> Self {
        let dir = TestDir::new();
        let at = format!("{}:9090", loopback());
        let rules = fs::read_to_string(deploy_path("prometheus/alerts.yaml")).unwrap();
        let at_once = |line: &str| {
            if line.trim().starts_with("for: ") {
                "        for: 0s"
            } else {
                line
            }
            .to_owned()
        };
        dir.file(
            "alerts.yaml",
            &rules.lines().map(at_once).collect::<Vec<_>>().join("\n"),
        );
        let targets: Vec<_> = agents.iter().map(|agent| agent.http.to_string()).collect();
        let config = dir.file(
            "prometheus.yaml",
            &format!(
                "global: {{scrape_interval: 1s, evaluation_interval: 1s}}\nrule_files: [alerts.yaml]\nscrape_configs:\n  \
                 - job_name: chronik-agent\n    static_configs: [{{targets: {targets:?}}}]\n"
            ),
        );
        let mut command = Command::new("prometheus");
        command
            .arg(format!("--config.file={config}"))
            .arg(format!("--web.listen-address={at}"));
        command.arg(format!(
            "--storage.tsdb.path={}",
            dir.0.join("data").display()
        ));
        let (daemon, _) = Daemon::start(&mut command, "ready to receive web requests");
        Self {
            at,
            _daemon: daemon,
            _dir: dir,
        }
    }

    /// The alerts that fire.
    fn alerts(&self) -> BTreeSet<String> {
        let mut stream = TcpStream::connect(&self.at).unwrap();
        let answer = request(
            &mut stream,
            "GET /api/v1/alerts HTTP/1.0\r\nHost: prometheus\r\n",
            "",
        )
        .json();
        let firing = |alert: &&Value| alert["state"] == "firing";
        let alerts = answer["data"]["alerts"]
            .as_array()
            .unwrap()
            .iter()
            .filter(firing);
        alerts
            .map(|alert| alert["labels"]["alertname"].as_str().unwrap().to_owned())
            .collect()
    }
}

/// The remaining alerts need a broken disk or a split brain, so only promtool tests their rules.
#[test]
#[ignore = "needs Prometheus: tests/run --all"]
fn outages_fire_alerts() {
    require_commands(&REQUIRED_COMMANDS);

    // Prometheus watches a healthy cluster, and one agent that cannot resolve its seed.
    let (mut agents, _) = establish_cluster(&agent_slots(3));
    let flags = [
        "--bootstrap-expect",
        "3",
        "--retry-join",
        "no-such-host.invalid",
    ];
    let lonely = start("lonely", &loopback().to_string(), &flags);
    let prometheus = Prometheus::watch(&[&agents[0], &agents[1], &agents[2], &lonely]);
    let fires_exactly = |wanted: &[&str]| {
        let fired = prometheus.alerts();
        let wanted: BTreeSet<_> = wanted
            .iter()
            .map(|name| format!("ChronikAgent{name}"))
            .collect();
        if fired == wanted {
            Ok(())
        } else {
            Err(format!("{fired:?}"))
        }
    };

    // At first only the lonely agent causes alerts.
    poll_until(Duration::from_secs(30), || {
        fires_exactly(&["ProviderFails", "ServerWaits"])
    });

    // A server sends two heartbeats and then no more, which fires `ServerSilent`.
    for _ in 0..2 {
        let report = agents[0].put("/v1/server", r#"{"server_id": "s1", "has_state": true}"#);
        assert_eq!(report.status(), 200, "{}", report.body);
    }
    // The other two voters crash, which fires `Down`, `VoterMissing` and `QuorumLost`.
    agents[1..].iter_mut().for_each(AgentProcess::kill);

    let all = [
        "Down",
        "ProviderFails",
        "QuorumLost",
        "ServerSilent",
        "ServerWaits",
        "VoterMissing",
    ];
    poll_until(Duration::from_secs(90), || fires_exactly(&all));
}
