//! Asks the Linux kernel whether a local TCP port has a listener, through `sock_diag(7)`. Unlike a test connection, this
//! is invisible to the server, which would log every connection that closes without a TLS handshake or a login.

use std::{
    io,
    net::{IpAddr, SocketAddr},
};

use rustix::{
    io::Errno,
    net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink},
};

const SOCK_DIAG_BY_FAMILY: u16 = 20;
const NLMSG_ERROR: u16 = 2;
const NLM_F_REQUEST: u16 = 1;
const IPPROTO_TCP: u8 = 6;
/// Size of `nlmsghdr`, and of that header followed by `inet_diag_req_v2`.
const HEADER_LEN: usize = 16;
const REQUEST_LEN: u32 = 72;

/// Returns true if a socket in this network namespace would accept a connection to `addr`.
///
/// # Errors
/// Fails if the kernel or a sandbox does not allow the query.
pub fn is_listening(addr: SocketAddr) -> io::Result<bool> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = rustix::net::socket_with(
        AddressFamily::NETLINK,
        SocketType::DGRAM,
        flags,
        Some(netlink::SOCK_DIAG),
    )?;
    rustix::net::send(&socket, &request(addr), SendFlags::empty())?;

    // The kernel answers before `send` returns. Only the start of the answer matters.
    let mut reply = [0; HEADER_LEN + 4];
    rustix::net::recv(&socket, &mut reply, RecvFlags::empty())?;

    // The header has the message type after its four bytes of length. An error's negated errno follows the header.
    let message_type = u16::from_ne_bytes([reply[4], reply[5]]);
    let [.., code_0, code_1, code_2, code_3] = reply;
    let errno = i32::from_ne_bytes([code_0, code_1, code_2, code_3]).saturating_neg();

    // The kernel answers with the socket if there is one, and with `ENOENT` if there is none.
    if message_type == SOCK_DIAG_BY_FAMILY {
        Ok(true)
    } else if message_type == NLMSG_ERROR && errno == Errno::NOENT.raw_os_error() {
        Ok(false)
    } else {
        Err(io::Error::from_raw_os_error(errno))
    }
}

/// Encodes the lookup of the socket that has the local address `addr` and no peer.
fn request(addr: SocketAddr) -> Vec<u8> {
    let (family, mut local) = match addr.ip() {
        IpAddr::V4(ip) => (AddressFamily::INET, ip.octets().to_vec()),
        IpAddr::V6(ip) => (AddressFamily::INET6, ip.octets().to_vec()),
    };
    local.resize(16, 0);

    let sequence_and_sender = [0; 8];
    let every_state = [0xFF; 4];
    let peer_port = [0; 2];
    let peer_addr = [0; 16];
    let interface = [0; 4];
    let no_cookie = [0xFF; 8];

    let fields: [&[u8]; 12] = [
        // `nlmsghdr`
        &REQUEST_LEN.to_ne_bytes(),
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &NLM_F_REQUEST.to_ne_bytes(),
        &sequence_and_sender,
        // `inet_diag_req_v2`
        &[family.as_raw().to_le_bytes()[0], IPPROTO_TCP, 0, 0],
        &every_state,
        &addr.port().to_be_bytes(),
        &peer_port,
        &local,
        &peer_addr,
        &interface,
        &no_cookie,
    ];
    fields.concat()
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
