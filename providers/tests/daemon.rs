//! Runs a server process for the duration of a test.

use std::{
    io::{BufRead, BufReader},
    mem,
    net::{TcpListener, UdpSocket},
    ops::Range,
    os::{
        linux::net::SocketAddrExt as _,
        unix::net::{SocketAddr, UnixDatagram},
    },
    process::{self, Child, Command, Stdio},
    sync::mpsc::sync_channel,
    thread,
    time::Duration,
};

/// The startup timeout. moto, the slowest server, takes 3 s on an idle machine.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// Ports below the kernel's ephemeral range, which no connection or listener on port 0 takes before a server binds them.
const RESERVABLE_PORTS: Range<u16> = 10_000..20_000;

/// A running server, which is killed when it is dropped.
pub(crate) struct Daemon(Child);

impl Daemon {
    /// Starts a server and waits for a stderr line that contains `ready`. Returns the server and that line.
    pub(crate) fn start(command: &mut Command, ready: &'static str) -> (Self, String) {
        let program = command.get_program().to_string_lossy().into_owned();
        let mut child = command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap_or_else(|e| {
                panic!("{program} cannot be started: {e}; install it, or use tests/run --all")
            });
        let lines = BufReader::new(child.stderr.take().unwrap())
            .lines()
            .map_while(Result::ok);
        let (send, receive) = sync_channel(1);
        // Keep reading after that line, because a full pipe would block the server.
        thread::spawn(move || {
            let mut log = Vec::new();
            let mut waiting = true;
            for line in lines {
                if waiting && line.contains(ready) {
                    waiting = false;
                    let _ = send.send(Ok(line));
                } else if waiting {
                    log.push(line);
                }
            }
            let _ = send.try_send(Err(log.join("\n")));
        });
        match receive.recv_timeout(START_TIMEOUT) {
            Ok(Ok(line)) => (Self(child), line),
            Ok(Err(log)) => panic!("{program} exited:\n{log}"),
            Err(_) => panic!("{program} did not log `{ready}` within {START_TIMEOUT:?}"),
        }
    }
}

impl Daemon {
    /// Returns the server's process ID.
    #[cfg_attr(
        not(feature = "dns"),
        expect(dead_code, reason = "only the DNS tests enter a network namespace")
    )]
    pub(crate) fn id(&self) -> u32 {
        self.0.id()
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Finds a port that is free on loopback, for both UDP and TCP, and reserves it until this process exits.
pub(crate) fn free_port() -> u16 {
    // Starting at an offset makes it unlikely that a port is reused straight after another test released it.
    let offset = process::id() as usize % RESERVABLE_PORTS.len();
    for port in RESERVABLE_PORTS
        .cycle()
        .skip(offset)
        .take(RESERVABLE_PORTS.len())
    {
        // An abstract socket name is a lock between test processes that the kernel releases on exit.
        let name =
            SocketAddr::from_abstract_name(format!("chronik-agent-test-port-{port}")).unwrap();
        let Ok(reservation) = UnixDatagram::bind_addr(&name) else {
            continue;
        };
        if TcpListener::bind(("127.0.0.1", port)).is_ok()
            && UdpSocket::bind(("127.0.0.1", port)).is_ok()
        {
            mem::forget(reservation);
            return port;
        }
    }
    panic!("no free port on loopback");
}
