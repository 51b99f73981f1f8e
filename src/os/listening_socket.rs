//! Asks the Linux kernel whether a local TCP port has a listener. Unlike a test connection, this is invisible to the
//! server, which would log every connection that closes without a TLS handshake or a login.

use std::{io, net::SocketAddr};

use crate::sock_diag;

/// Returns true if a socket in this network namespace would accept a connection to `addr`.
///
/// # Errors
/// Fails if the kernel or a sandbox does not allow the query.
pub fn is_listening(addr: SocketAddr) -> io::Result<bool> {
    let no_peer = SocketAddr::from(([0; 4], 0));
    Ok(sock_diag::find(addr, no_peer)?.is_some())
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn sees_a_listener_until_it_closes() {
        let listener = TcpListener::bind("127.99.0.1:0").unwrap();
        let addr = listener.local_addr().unwrap();

        assert!(is_listening(addr).unwrap());
        assert!(!is_listening(([127, 99, 0, 2], addr.port()).into()).unwrap());

        drop(listener);
        assert!(!is_listening(addr).unwrap());
    }
}
