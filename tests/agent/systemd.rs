//! Tests the notifications that the agent sends to systemd's notify socket.

use std::{os::unix::net::UnixDatagram, process::Stdio, time::Duration};

use crate::support::process::{TestDir, agent_command, send_signal};

/// Time for two refreshes of the agent's task, on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(30);

#[test]
fn notifies_systemd_of_ready_watchdog_and_stopping() {
    let dir = TestDir::new();
    let path = dir.0.join("notify");
    let socket = UnixDatagram::bind(&path).unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    let receive = || {
        let mut buffer = [0; 256];
        let length = socket.recv(&mut buffer).unwrap();
        String::from_utf8(buffer[..length].to_vec()).unwrap()
    };

    let mut child = agent_command()
        .args([
            "--bind",
            "127.0.0.1:0",
            "--http",
            "127.0.0.1:0",
            "--state-dir",
        ])
        .arg(dir.0.join("state"))
        .env("NOTIFY_SOCKET", &path)
        .env("WATCHDOG_USEC", "10000000")
        .stdin(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();

    assert_eq!(receive(), "READY=1\nWATCHDOG=1\n");
    assert_eq!(receive(), "WATCHDOG=1\n");

    send_signal(child.id(), "TERM");

    // A watchdog keep-alive may have been sent before the signal arrived.
    let last = std::iter::repeat_with(receive).find(|heard| heard != "WATCHDOG=1\n");
    assert_eq!(last.as_deref(), Some("STOPPING=1\nWATCHDOG=1\n"));
    assert!(child.wait().unwrap().success());
}
