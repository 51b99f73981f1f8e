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
use tokio::{io::AsyncReadExt as _, net::TcpStream, time::sleep};

use super::transport;

/// Idle time before a keep-alive. It is below the time for which the clouds' firewalls remember a connection.
const KEEP_ALIVE_TIME: Duration = Duration::from_secs(60);
/// A connection that has lasted this long is opened again at once.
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

/// Connects again and again, and yields whenever the neighbour's process may have exited.
///
/// An exit closes the connection in order. A reset comes from a firewall, which may reject all packets for a moment
/// longer, so the next attempt waits, and only its refusal counts.
fn closings(to: SocketAddr, source: IpAddr) -> BoxStream<'static, ()> {
    let attempt = move |mut delay: Duration| async move {
        loop {
            sleep(delay).await;
            let began = now();
            let ending = match connect(to, source).await {
                Ok(mut stream) => stream.read(&mut [0]).await.map(drop),
                Err(error) => {
                    tracing::debug!(%to, %error, "cannot connect to the neighbour");
                    Ok(())
                }
            };

            delay = next_delay(delay, began.elapsed());
            match ending {
                Ok(()) => return Some(((), delay)),
                Err(error) => {
                    tracing::debug!(%to, %error, "the connection to the neighbour is lost")
                }
            }
            delay = delay.max(MIN_DELAY);
        }
    };
    futures_util::stream::unfold(Duration::ZERO, attempt).boxed()
}

fn next_delay(delay: Duration, lasted: Duration) -> Duration {
    if lasted >= STABLE_TIME {
        return Duration::ZERO;
    }
    (delay * 2).clamp(MIN_DELAY, MAX_DELAY)
}

async fn connect(to: SocketAddr, source: IpAddr) -> io::Result<TcpStream> {
    let stream = transport::connect(to, source).await?;
    let socket = SockRef::from(&stream);
    socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEP_ALIVE_TIME))?;
    // The neighbour does not read from this connection, so only a reset frees it on both hosts.
    socket.set_linger(Some(Duration::ZERO))?;
    Ok(stream)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn reset_is_followed_by_a_new_connection_and_only_a_close_is_reported() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let mut closings = closings(addr, addr.ip());

        let while_open = tokio::time::timeout(Duration::from_millis(100), closings.next());
        assert!(while_open.await.is_err());
        let (first, _) = listener.accept().await.unwrap();
        SockRef::from(&first)
            .set_linger(Some(Duration::ZERO))
            .unwrap();
        drop(first);

        let second = tokio::select! {
            _ = closings.next() => panic!("the reset was reported"),
            second = listener.accept() => second.unwrap(),
        };

        drop(second);
        assert_eq!(closings.next().await, Some(()));
    }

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
