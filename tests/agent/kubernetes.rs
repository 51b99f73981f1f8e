//! Tests the features for pods that need no Kubernetes. tests/kubernetes runs them in real pods.

use std::{net::TcpStream, process::Command, time::Duration};

use crate::support::{
    process::{AgentProcess, TestDir, request, run},
    wait::poll_until,
};

/// Exit code for an invalid command line or configuration.
const EXIT_USAGE: i32 = 64;

#[test]
fn metrics_address_serves_nothing_else() {
    let agent = AgentProcess::start(&["--metrics", "127.0.0.1:0"]);
    let logged_address = || {
        let log = agent.log();
        let (_, rest) = log.split_once("serving metrics at=http://")?;
        rest.lines().next().map(str::to_owned)
    };
    let (address, _) = poll_until(Duration::from_secs(30), || {
        logged_address().ok_or_else(|| agent.log())
    });
    let status = |line: &str| {
        let head = format!("{line} HTTP/1.1\r\nHost: pod.example\r\n");
        request(&mut TcpStream::connect(&address).unwrap(), &head, "").status()
    };

    assert_eq!(status("GET /metrics"), 200);
    assert_eq!(status("GET /livez"), 200);
    assert_eq!(status("GET /v1/members"), 404);
    assert_eq!(status("POST /v1/leave"), 404);
    assert_eq!(status("GET /metrics/../v1/self"), 404);

    // A second agent cannot take the same metrics address.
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

    assert_eq!(missing.code, 1, "{missing:?}");
    assert!(missing.stderr.contains("no/such/file"), "{missing:?}");
}

/// The pods of the StatefulSet `etcd` are called `etcd-0`, `etcd-1` and so on.
#[test]
fn statefulset_needs_the_name_of_one_of_its_pods() {
    let refused = run(["--check", "--statefulset=etcd", "--node-name=web-0"]);

    assert_eq!(refused.code, EXIT_USAGE, "{refused:?}");
    assert!(
        refused.stderr.contains("has no pod called web-0"),
        "{refused:?}"
    );
}

#[test]
fn leave_if_scaled_down_needs_a_statefulset_and_keeps_the_agent_running() {
    let agent = AgentProcess::start(&[]);

    let refused = run(["leave", "--if-scaled-down", &agent.http_flag()]);

    assert_eq!(refused.code, 1, "{refused:?}");
    assert!(refused.stderr.contains("no --statefulset"), "{refused:?}");
    assert_eq!(agent.get("/livez").status(), 200);
}
