//! Tests the silent connection by which a member notices the crash of its neighbour.

use std::{
    io::{ErrorKind, Read as _},
    net::TcpStream,
    time::Duration,
};

use crate::support::process::{AgentProcess, STEP_TIMEOUT};

const OPEN: ErrorKind = ErrorKind::WouldBlock;
const CLOSED: ErrorKind = ErrorKind::UnexpectedEof;
const BRIEFLY: Duration = Duration::from_secs(2);

#[test]
fn latest_silent_connection_stays_open_until_the_agent_dies() {
    let mut agent = AgentProcess::start(&[]);
    let myself = agent.get("/v1/self").json();
    let connect = || TcpStream::connect(myself["addr"].as_str().unwrap()).unwrap();

    let earlier = connect();
    assert_eq!(state_after(BRIEFLY, &earlier), OPEN);
    let latest = connect();

    assert_eq!(state_after(STEP_TIMEOUT, &earlier), CLOSED);
    assert_eq!(state_after(2 * BRIEFLY, &latest), OPEN);
    agent.kill();
    assert_eq!(state_after(STEP_TIMEOUT, &latest), CLOSED);
}

/// Unlike `read`, `read_exact` goes on after a signal, such as that for the exit of another test's agent.
fn state_after(timeout: Duration, mut stream: &TcpStream) -> ErrorKind {
    stream.set_read_timeout(Some(timeout)).unwrap();
    stream.read_exact(&mut [0]).unwrap_err().kind()
}
