//! Tests whether a TCP port is open without its server seeing a connection, as HAProxy's checks do.
//!
//! Linux can delay the last packet of the handshake. A reset in its place ends the connection before the server's
//! kernel offers it to `accept`. The server thus neither logs the probe nor counts it against this host, as MySQL would.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
    time::Duration,
};

use socket2::SockRef;
use tokio::{
    net::{TcpListener, TcpSocket},
    time::timeout,
};

/// A probe that takes longer than a round trip and this may have been seen: Linux delays the packet for only 200 ms.
pub(crate) const UNSEEN_TIME: Duration = Duration::from_millis(150);
/// Ample time for a connection on loopback to reach its listener.
const SELF_TEST_TIME: Duration = Duration::from_millis(20);

pub(crate) async fn probe(addr: SocketAddr) -> io::Result<()> {
    let socket = if addr.is_ipv4() {
        TcpSocket::new_v4()?
    } else {
        TcpSocket::new_v6()?
    };

    // Without these options it is an ordinary connection, which `is_supported` notices.
    let options = SockRef::from(&socket);
    options.set_linger(Some(Duration::ZERO)).ok();
    #[cfg(target_os = "linux")]
    options.set_tcp_quickack(false).ok();

    socket.connect(addr).await.map(drop)
}

/// Returns true if a listener on loopback does not see a probe. A sandbox may accept the options and ignore them.
pub(crate) async fn is_supported() -> bool {
    cfg!(target_os = "linux") && is_unseen_on_loopback().await.unwrap_or(false)
}

async fn is_unseen_on_loopback() -> io::Result<bool> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    timeout(UNSEEN_TIME, probe(listener.local_addr()?)).await??;

    let accepted = timeout(SELF_TEST_TIME, listener.accept()).await;
    Ok(accepted.is_err())
}
