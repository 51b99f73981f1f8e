//! Tests the features for pods that need no Kubernetes. tests/kubernetes runs them in real pods.

use std::{net::TcpStream, process::Command, time::Duration};

use crate::support::{
    process::{AgentProcess, TestDir, request, run},
    wait::poll_until,
};

#[test]
fn metrics_address_serves_nothing_else() {
    let agent = AgentProcess::start(&["--metrics", "127.0.0.1:0"]);
    let address = || {
        Some(
            agent
                .log()
                .split_once("serving metrics at=http://")?
                .1
                .lines()
                .next()?
                .to_owned(),
        )
    };
    let (address, _) = poll_until(Duration::from_secs(30), || {
        address().ok_or_else(|| agent.log())
    });
    let status = |line: &str| {
        let head = format!("{line} HTTP/1.1\r\nHost: pod.example\r\n");
        request(&mut TcpStream::connect(&address).unwrap(), &head, "").status()
    };
    assert_eq!(["GET /metrics", "GET /livez"].map(status), [200, 200]);
    assert_eq!(
        [
            "GET /v1/members",
            "POST /v1/leave",
            "GET /metrics/../v1/self"
        ]
        .map(status),
        [404; 3]
    );
    let dir = TestDir::new();
    let state = dir.0.to_str().unwrap();
    let taken = run([
        "--bind=127.0.0.1:0",
        "--http=127.0.0.1:0",
        "--state-dir",
        state,
        "--metrics",
        &address,
    ]);
    assert!(
        taken
            .stderr
            .contains(&format!("--metrics {address}: address in use")),
        "{taken:?}"
    );
}

#[test]
fn copied_binary_runs() {
    let dir = TestDir::new();
    assert_eq!(run(["copy-binary", dir.0.to_str().unwrap()]).code, 0);
    let copy = Command::new(dir.0.join("chronik-agent"))
        .arg("--version")
        .output()
        .unwrap();
    assert_eq!(
        String::from_utf8(copy.stdout).unwrap(),
        run(["--version"]).stdout
    );
    let missing = run(["copy-binary", dir.0.join("no/such/file").to_str().unwrap()]);
    assert!(
        missing.code == 1 && missing.stderr.contains("no/such/file"),
        "{missing:?}"
    );
}

#[test]
fn statefulset_needs_the_name_of_one_of_its_pods() {
    let refused = run(["--check", "--statefulset=etcd", "--node-name=web-0"]);
    assert!(
        refused.code == 64 && refused.stderr.contains("has no pod called web-0"),
        "{refused:?}"
    );
}

#[test]
fn leave_if_scaled_down_needs_a_statefulset_and_keeps_the_agent_running() {
    let agent = AgentProcess::start(&[]);
    let refused = run(["leave", "--if-scaled-down", &agent.http_flag()]);
    assert!(
        refused.code == 1 && refused.stderr.contains("no --statefulset"),
        "{refused:?}"
    );
    assert_eq!(agent.get("/livez").status(), 200);
}
