//! Tests the program as a container's first process, which gets no signal that it has no handler for.

use std::{fs, process::Stdio};

use crate::support::{
    process::{AgentProcess, STEP_TIMEOUT, TestDir, send_signal, wrapped_agent_command},
    wait::poll_until,
};

/// 128 plus the number of SIGTERM.
const EXIT_STOPPED: i32 = 143;
const AS_PID_ONE: [&str; 6] = [
    "unshare",
    "--user",
    "--map-root-user",
    "--pid",
    "--fork",
    "--kill-child",
];

#[test]
#[ignore = "needs user namespaces: tests/run --all"]
fn waiting_commands_exit_on_sigterm_and_sigint() {
    let agent = AgentProcess::start(&["--endpoint", "web=:8080"]);
    let http = agent.http_flag();
    let no_agent = "--http=127.0.0.1:1";

    for args in [
        &["servers", "--watch", &http][..],
        &["monitor", &http],
        &["wait", no_agent],
        &["exec", no_agent, "--attest", "/nonexistent", "--", "true"],
    ] {
        for signal in ["TERM", "INT"] {
            let mut command = wrapped_agent_command(&AS_PID_ONE.map(str::to_owned));
            command
                .args(args)
                .stdout(Stdio::null())
                .stderr(Stdio::null());
            let mut unshare = command.spawn().unwrap();

            send_signal(started_program(unshare.id()), signal);

            let (status, _) = poll_until(STEP_TIMEOUT, || {
                let status = unshare.try_wait().unwrap();
                status.ok_or_else(|| format!("{args:?} ignores SIG{signal}"))
            });
            assert_eq!(status.code(), Some(EXIT_STOPPED), "{args:?}, SIG{signal}");
        }
    }
}

#[test]
#[ignore = "needs user namespaces: tests/run --all"]
fn agent_stops_gracefully() {
    let flags = ["--bind", "127.0.0.1:0"];
    let mut agent = AgentProcess::launch_wrapped(&AS_PID_ONE, TestDir::new(), &flags);

    send_signal(started_program(agent.pid()), "TERM");

    assert_eq!(agent.wait_for_exit(), 0, "{}", agent.log());
}

/// Returns the id of the child of `unshare`, once it has a second thread. It starts that after installing its handlers.
fn started_program(unshare: u32) -> u32 {
    let find = || {
        let children =
            fs::read_to_string(format!("/proc/{unshare}/task/{unshare}/children")).ok()?;
        let pid: u32 = children.trim().parse().ok()?;
        let threads = fs::read_dir(format!("/proc/{pid}/task")).ok()?.count();
        (threads > 1).then_some(pid)
    };
    poll_until(STEP_TIMEOUT, || {
        find().ok_or_else(|| "the program has not started".to_owned())
    })
    .0
}
