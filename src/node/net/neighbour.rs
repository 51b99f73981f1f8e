//! Keeps a silent TCP connection to the neighbour that gossip names, and reports when it closes.

use std::{
    future::pending,
    io,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use chronik_core::gossip::Peer;
use chronik_os::clock::now;
use futures_util::{StreamExt as _, stream::BoxStream};
use socket2::{SockRef, TcpKeepalive};
use tokio::{io::AsyncReadExt as _, time::sleep};

use super::transport;

/// Idle time before a keep-alive. It is below the time for which the clouds' firewalls remember a connection.
const KEEP_ALIVE_TIME: Duration = Duration::from_secs(60);
/// A connection that has lasted this long is opened again at once. An agent of 0.9.0 closes it after 10 s.
const STABLE_TIME: Duration = Duration::from_secs(5);
/// The delay after a shorter connection doubles within these bounds, because a proxy or a firewall may close every one.
const MIN_DELAY: Duration = Duration::from_secs(1);
const MAX_DELAY: Duration = Duration::from_secs(60);

pub(crate) struct NeighbourConnection {
    /// The address from which the connection is opened.
    source: IpAddr,
    current: Option<(Peer, BoxStream<'static, ()>)>,
}

impl NeighbourConnection {
    pub(crate) fn new(source: IpAddr) -> Self {
        Self {
            source,
            current: None,
        }
    }

    /// Moves the connection to `neighbour`, unless it is there already.
    pub(crate) fn follow(&mut self, neighbour: Option<Peer>) {
        if self.current.as_ref().map(|(peer, _)| *peer) != neighbour {
            self.current = neighbour.map(|peer| (peer, closings(peer.addr(), self.source)));
        }
    }

    /// Returns the neighbour once the connection has closed, or could not be opened. This is cancel-safe.
    pub(crate) async fn closed(&mut self) -> Peer {
        let Some((peer, closings)) = &mut self.current else {
            return pending().await;
        };
        closings.next().await;
        *peer
    }
}

/// Connects again and again, and yields at the end of each attempt.
fn closings(to: SocketAddr, source: IpAddr) -> BoxStream<'static, ()> {
    let attempt = move |delay: Duration| async move {
        sleep(delay).await;
        let began = now();
        if let Err(error) = hold(to, source).await {
            tracing::debug!(%to, %error, "the connection to the neighbour has failed");
        }
        Some(((), next_delay(delay, began.elapsed())))
    };
    futures_util::stream::unfold(Duration::ZERO, attempt).boxed()
}

fn next_delay(delay: Duration, lasted: Duration) -> Duration {
    if lasted >= STABLE_TIME {
        return Duration::ZERO;
    }
    (delay * 2).clamp(MIN_DELAY, MAX_DELAY)
}

async fn hold(to: SocketAddr, source: IpAddr) -> io::Result<()> {
    let mut stream = transport::connect(to, source).await?;
    let socket = SockRef::from(&stream);
    socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEP_ALIVE_TIME))?;
    // The neighbour does not read from this connection, so only a reset frees it on both hosts.
    socket.set_linger(Some(Duration::ZERO))?;

    stream.read(&mut [0]).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_grows_while_connections_end_early() {
        let delays = std::iter::successors(Some(Duration::ZERO), |delay| {
            Some(next_delay(*delay, Duration::ZERO))
        });
        let seconds = Vec::from_iter(delays.take(9).map(|delay| delay.as_secs()));

        assert_eq!(seconds, [0, 1, 2, 4, 8, 16, 32, 60, 60]);
        assert_eq!(next_delay(MAX_DELAY, STABLE_TIME), Duration::ZERO);
    }
}
