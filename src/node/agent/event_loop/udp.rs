//! Passes datagrams between the gossip socket and the state machine.

use std::{
    net::{IpAddr, SocketAddr},
    time::{Duration, Instant},
};

use chronik_core::machine::Machine;

use crate::net::{sockets::Datagrams, transport::TransportQuotas};

/// The reason why the event loop stopped reading datagrams in one iteration.
pub(super) enum DatagramsEnd {
    /// No datagram is left in the socket.
    Drained,
    /// The time ran out after this many reads, so more datagrams may be waiting.
    OutOfTime(usize),
}

/// Passes received datagrams to the state machine, until the socket is empty or `time_limit` has passed since
/// `now`, the start of this iteration. Returns which of the two happened.
pub(super) fn receive(
    socket: &Datagrams,
    machine: &mut Machine,
    buffer: &mut [u8],
    time_limit: Duration,
    now: Instant,
) -> DatagramsEnd {
    let mut count = 0;
    while now.elapsed() < time_limit {
        match socket.try_receive(buffer) {
            Ok((length, from)) => machine.handle_datagram(canonical(from), &buffer[..length], now),
            Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {
                return DatagramsEnd::Drained;
            }
            // An ICMP error for an earlier send. More datagrams may follow it.
            Err(error) => tracing::trace!(%error, "datagram error"),
        }
        count += 1;
    }
    DatagramsEnd::OutOfTime(count)
}

/// Sends the state machine's datagrams from the socket, which is bound to `bound`.
pub(super) fn send(
    socket: &Datagrams,
    bound: SocketAddr,
    machine: &mut Machine,
    quotas: &TransportQuotas,
) {
    while let Some(transmit) = machine.poll_transmit() {
        let to = map_to_socket_family(bound, transmit.to);
        // If the send buffer is full, the datagram is dropped. The protocol tolerates packet loss.
        if let Err(error) = socket.send(&transmit.payload, to) {
            tracing::trace!(%to, %error, "datagram not sent");
            quotas.log_send_error(to, &error);
        }
    }
}

/// Converts an IPv4 destination to its IPv4-mapped form if the socket is bound to an IPv6 address.
fn map_to_socket_family(bound: SocketAddr, to: SocketAddr) -> SocketAddr {
    match (bound, to.ip()) {
        (SocketAddr::V6(_), IpAddr::V4(ip)) => {
            SocketAddr::new(ip.to_ipv6_mapped().into(), to.port())
        }
        _ => to,
    }
}

fn canonical(from: SocketAddr) -> SocketAddr {
    SocketAddr::new(from.ip().to_canonical(), from.port())
}
