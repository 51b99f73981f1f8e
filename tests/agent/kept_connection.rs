//! Tests the silent connection by which a member notices the crash of its neighbour.

use std::{
    io::{ErrorKind, Read as _},
    net::TcpStream,
    time::Duration,
};

use crate::support::process::{AgentProcess, STEP_TIMEOUT};

#[test]
fn latest_silent_connection_stays_open_until_the_agent_dies() {
    let mut agent = AgentProcess::start(&[]);
    let myself = agent.get("/v1/self").json();
    let connect = || TcpStream::connect(myself["addr"].as_str().unwrap()).unwrap();
    let read = |mut stream: &TcpStream, timeout| {
        stream.set_read_timeout(Some(timeout)).unwrap();
        stream.read(&mut [0]).map_err(|error| error.kind())
    };
    let is_open = |stream| read(stream, Duration::from_secs(2)) == Err(ErrorKind::WouldBlock);

    let earlier = connect();
    assert!(is_open(&earlier));
    let latest = connect();

    assert_eq!(read(&earlier, STEP_TIMEOUT), Ok(0));
    assert!(is_open(&latest));
    agent.kill();
    assert_eq!(read(&latest, STEP_TIMEOUT), Ok(0));
}
