//! Binds the gossip sockets: UDP and TCP on the same port.

use std::{
    future::pending,
    io,
    net::{SocketAddr, UdpSocket},
};

use chronik_os::fd_limit;
use rustix::net::sockopt;
use socket2::{Domain, SockRef, Socket, Type};
use tokio::{
    io::{Interest, unix::AsyncFd},
    net::TcpListener,
};

/// TCP maximum segment size: the minimum IPv6 MTU (1280) less 60 bytes of headers. Datagrams are limited for the same
/// reason: a tunnel that silently drops larger packets would let members probe each other but never sync their state.
const TCP_MSS: u32 = 1_220;
/// Requested size of the UDP receive buffer; the kernel doubles it for bookkeeping. It holds 1,365 small datagrams. The
/// default holds 277, which is only 3 ms of a flood of 100,000 per second, less than the scheduling delay on a busy
/// CPU. A much larger buffer would delay probe responses during a flood.
const RECEIVE_BUFFER: usize = 512 << 10;

/// A failure to bind the gossip address.
#[derive(Debug, thiserror::Error)]
#[error(
    "--bind {addr}: cannot listen on {protocol}: {error}; {}",
    remedy(error)
)]
pub struct BindError {
    addr: SocketAddr,
    protocol: &'static str,
    error: io::Error,
}

fn remedy(error: &io::Error) -> &'static str {
    if error.kind() == io::ErrorKind::AddrNotAvailable {
        "this host has no such address: specify one that it has, \
         or start the agent once the network is up"
    } else {
        "another agent may be running here: choose another --bind"
    }
}

/// Checks that both sockets could be bound to `addr`, without keeping them open. Concurrent checks do not conflict.
///
/// # Errors
/// Fails if either bind fails, and names the address and protocol.
pub fn try_bind(addr: SocketAddr) -> Result<(), BindError> {
    for (protocol, kind) in [("TCP", Type::STREAM), ("UDP", Type::DGRAM)] {
        try_bind_socket(addr, kind).map_err(|error| BindError {
            addr,
            protocol,
            error,
        })?;
    }
    Ok(())
}

/// Test-binds one socket. Fails if the address is in use or does not belong to this host.
pub(crate) fn try_bind_socket(addr: SocketAddr, kind: Type) -> io::Result<()> {
    let socket = Socket::new(Domain::for_address(addr), kind, None)?;
    // `SO_REUSEADDR` lets concurrent checks share the address, but still conflicts with a running agent.
    socket.set_reuse_address(true)?;
    socket.bind(&addr.into())
}

/// The UDP and TCP gossip sockets, which share a port.
#[derive(Debug)]
pub struct Sockets {
    /// The UDP socket.
    pub datagrams: Datagrams,
    /// The TCP listener.
    pub tcp: TcpListener,
    /// The address that both sockets are bound to.
    pub addr: SocketAddr,
}

/// Binds both sockets to `addr`. If its port is 0, the system chooses the TCP port, and UDP uses the same one.
///
/// # Errors
/// Fails if either bind fails, and names the address and protocol.
pub async fn bind(addr: SocketAddr) -> Result<Sockets, BindError> {
    let failed = |protocol| {
        move |error| BindError {
            addr,
            protocol,
            error,
        }
    };

    let tcp = TcpListener::bind(addr).await.map_err(failed("TCP"))?;
    set_tcp_options(&SockRef::from(&tcp)).map_err(failed("TCP"))?;

    let bound = tcp.local_addr().map_err(failed("TCP"))?;
    let datagrams = Datagrams::bind(bound).map_err(failed("UDP"))?;
    Ok(Sockets {
        datagrams,
        tcp,
        addr: bound,
    })
}

/// Prepares a socket for gossip. Accepted connections inherit the options of their listener.
pub(super) fn set_tcp_options(socket: &SockRef<'_>) -> io::Result<()> {
    socket.set_tcp_mss(TCP_MSS)?;
    socket.set_tcp_nodelay(true)?;

    // A frame is answered at once, so its acknowledgement can travel with the answer.
    if let Err(error) = socket.set_tcp_quickack(false) {
        tracing::trace!(%error, "cannot delay TCP acknowledgements");
    }
    Ok(())
}

/// A UDP socket registered for read readiness only. Tokio's own also watches for write readiness, which would wake the
/// task once more for each datagram sent.
#[derive(Debug)]
pub struct Datagrams(AsyncFd<UdpSocket>);

impl Datagrams {
    fn bind(addr: SocketAddr) -> io::Result<Self> {
        let socket = UdpSocket::bind(addr)?;
        socket.set_nonblocking(true)?;
        enlarge_buffer(&socket);
        fd_limit::register_readable(socket).map(Self)
    }

    /// Waits until a datagram may be available.
    pub async fn readable(&self) {
        if self.0.readable().await.is_err() {
            // An error means that the runtime is being shut down.
            pending().await
        }
    }

    /// Receives the next datagram without blocking, and returns its length and sender.
    ///
    /// # Errors
    /// `WouldBlock` if none is queued. Any other error is an ICMP error for an earlier send.
    pub fn try_receive(&self, buffer: &mut [u8]) -> io::Result<(usize, SocketAddr)> {
        self.0
            .try_io(Interest::READABLE, |socket| socket.recv_from(buffer))
    }

    /// Sends a datagram without blocking.
    ///
    /// # Errors
    /// Returns the I/O error, which is `WouldBlock` if the send buffer is full.
    pub fn send(&self, datagram: &[u8], to: SocketAddr) -> io::Result<usize> {
        self.0.get_ref().send_to(datagram, to)
    }
}

/// Enlarges the socket's receive buffer, as far as the kernel allows.
fn enlarge_buffer(udp: &UdpSocket) {
    let resized = sockopt::set_socket_recv_buffer_size(udp, RECEIVE_BUFFER);

    // The kernel reports twice the size that it has granted.
    match resized.and_then(|()| sockopt::socket_recv_buffer_size(udp)) {
        Ok(bytes) if bytes / 2 >= RECEIVE_BUFFER => {}
        Ok(bytes) => tracing::debug!(
            bytes = bytes / 2,
            wanted = RECEIVE_BUFFER,
            "the socket's buffer is small: raise net.core.rmem_max if datagrams are lost"
        ),
        Err(error) => tracing::debug!(%error, "cannot enlarge the socket's receive buffer"),
    }
}
