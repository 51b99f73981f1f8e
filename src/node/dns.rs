//! Serves the live members and the usable servers over DNS, for `--dns`. It never sends a query of its own.
//!
//! Answers come from an index. After a change, each part of it is built by the first query that needs it.

mod branches;
mod group;
mod names;
mod record;
mod request;
mod response;
mod service;
mod source;
mod target;
#[cfg(test)]
mod tests;
mod zone;

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use chronik_os::accept_loop::{AcceptFailures, EvictionQueue};
use socket2::Type;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream, UdpSocket},
    task::JoinSet,
    time::timeout,
};

use self::{
    response::{MAX_PAYLOAD, Transport},
    source::ZoneSource,
};
use crate::{handle::Handle, net::sockets};

/// Number of TCP connections at which a new one evicts the oldest. Clients need TCP only for a truncated answer.
const MAX_CONNECTIONS: usize = 32;
/// How long a new connection first waits for another to end. In a burst of lookups, even the oldest is still in use.
const EVICTION_DELAY: Duration = Duration::from_millis(100);
/// Number of datagrams after which the other tasks get a turn. That is less than a millisecond of work.
const UDP_BATCH: usize = 32;
/// Time allowed for one query and its answer over TCP. RFC 7766, 6.2.3, recommends an idle timeout of seconds.
const TCP_TIMEOUT: Duration = Duration::from_secs(10);

/// The bound sockets of `--dns`.
#[derive(Debug)]
pub(crate) struct DnsServer {
    udp: UdpSocket,
    tcp: TcpListener,
    addr: SocketAddr,
}

impl DnsServer {
    /// Binds UDP and TCP to the same port, if there is an address.
    pub(crate) async fn bind(addr: Option<SocketAddr>) -> io::Result<Option<Self>> {
        let Some(addr) = addr else { return Ok(None) };
        let tcp = TcpListener::bind(addr)
            .await
            .map_err(|error| bind_error(addr, &error))?;
        let addr = tcp.local_addr()?;
        let udp = UdpSocket::bind(addr)
            .await
            .map_err(|error| bind_error(addr, &error))?;
        Ok(Some(Self { udp, tcp, addr }))
    }

    /// Answers queries until it is dropped.
    pub(crate) async fn serve(self, handle: Handle) -> ! {
        let about = handle.snapshot().about.clone();
        let reached_at = if self.addr.ip().is_unspecified() {
            about.advertised
        } else {
            self.addr
        };
        let source = Arc::new(ZoneSource::new(reached_at.ip(), handle));

        tracing::info!(at = %self.addr, zone = %source.origin, "serving DNS");
        tokio::join!(serve_udp(&self.udp, &source), serve_tcp(&self.tcp, &source)).0
    }
}

/// Checks that the address can be bound, without keeping it.
pub fn try_bind(addr: SocketAddr) -> io::Result<()> {
    for kind in [Type::STREAM, Type::DGRAM] {
        sockets::try_bind_socket(addr, kind).map_err(|error| bind_error(addr, &error))?;
    }
    Ok(())
}

fn bind_error(addr: SocketAddr, error: &io::Error) -> io::Error {
    let need = if error.kind() == io::ErrorKind::PermissionDenied {
        "a port below 1024 needs CAP_NET_BIND_SERVICE"
    } else {
        "it must be an address of this host, with a port that is free for UDP and TCP"
    };
    io::Error::new(error.kind(), format!("--dns {addr}: {error}; {need}"))
}

async fn serve_udp(socket: &UdpSocket, source: &ZoneSource) -> ! {
    let mut buffer = vec![0; MAX_PAYLOAD.into()];
    loop {
        for _ in 0..UDP_BATCH {
            let Ok((length, from)) = socket.recv_from(&mut buffer).await else {
                continue;
            };

            let transport = Transport::Udp { client: from.ip() };
            let response = source.zone().respond(&buffer[..length], transport);
            if let Some(response) = response
                && let Err(error) = socket.send_to(&response, from).await
            {
                tracing::trace!(%from, %error, "DNS response not sent");
            }
        }
        // A flood of queries must not delay the other tasks.
        tokio::task::yield_now().await;
    }
}

/// Answers queries over TCP, with one task per connection. A connection ends on an error, a timeout or its eviction.
async fn serve_tcp(listener: &TcpListener, source: &Arc<ZoneSource>) -> ! {
    let mut connections = JoinSet::new();
    let mut clients = EvictionQueue::default();
    let mut failures = AcceptFailures::default();

    loop {
        let mut stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            Err(error) => {
                // This may log a warning, and delays the next attempt so that a lasting error does not spin the loop.
                failures.pause("a DNS connection", &error).await;
                continue;
            }
        };

        // glibc sends its queries for A and AAAA together, and the second answer must not wait for an acknowledgement.
        stream.set_nodelay(true).ok();

        // Reap the connections that have ended.
        while connections.try_join_next().is_some() {}
        if clients.count() >= MAX_CONNECTIONS {
            timeout(EVICTION_DELAY, connections.join_next()).await.ok();
        }
        if clients.count() >= MAX_CONNECTIONS {
            // The oldest connection makes room. Yielding lets its task close the socket.
            clients.evict_oldest();
            tokio::task::yield_now().await;
        }

        let evicted = clients.register();
        let source = Arc::clone(source);
        connections.spawn(async move {
            let served = async {
                while let Ok(Ok(())) = timeout(TCP_TIMEOUT, exchange(&mut stream, &source)).await {
                    tokio::task::yield_now().await;
                }
            };
            tokio::select! {
                () = served => {}
                _ = evicted => {}
            }
        });
    }
}

/// Answers one query. Each message is preceded by its length (RFC 1035, 4.2.2).
async fn exchange(stream: &mut TcpStream, source: &ZoneSource) -> io::Result<()> {
    let length = stream.read_u16().await?;
    if length > MAX_PAYLOAD {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let mut query = vec![0; length.into()];
    stream.read_exact(&mut query).await?;

    let response = source
        .zone()
        .respond(&query, Transport::Tcp)
        .ok_or(io::ErrorKind::InvalidData)?;
    let length = u16::try_from(response.len()).map_err(io::Error::other)?;
    stream
        .write_all(&[&length.to_be_bytes(), &response[..]].concat())
        .await
}
