//! Tests that an agent with a stalled event loop exits, so that its service manager restarts it, and that it keeps its
//! vote.

use std::process::Command;

use crate::support::{
    cluster::{addrs, start},
    process::run,
    wait::poll_until,
};

#[test]
fn agent_stalled_on_disk_exits_and_bootstraps_after_restart() {
    let (addrs, seeds) = addrs(2);
    let flags = ["--join", &seeds, "--bootstrap-expect", "2"];
    let mut stuck = start("stuck", &addrs[0], &flags);
    // The thread that next writes the state file blocks on this pipe, which has no reader.
    let pipe = stuck.dir.0.join("state/.node.json.chronik-agent");
    let mkfifo = Command::new("mkfifo").arg(&pipe).status().unwrap();
    assert!(mkfifo.success());

    // With the second server, the bootstrap begins, and the first must save its vote.
    let other = start("other", &addrs[1], &flags);

    assert_eq!(
        stuck.wait_for_exit(),
        1,
        "the watchdog must exit with code 1"
    );
    let log = stuck.log();
    assert!(
        log.contains("the agent's event loop has been stalled for 8 s or more: it is blocked"),
        "{log}"
    );

    std::fs::remove_file(pipe).unwrap();
    stuck.restart();

    for agent in [&stuck, &other] {
        poll_until(std::time::Duration::from_secs(30), || {
            let decision = run(["bootstrap", &agent.http_flag(), "--format", "json"]);
            if decision.stdout.contains("\"bootstrap\"") {
                Ok(())
            } else {
                Err(decision.stdout)
            }
        });
    }
}
