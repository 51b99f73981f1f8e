//! Looks up one TCP socket of this network namespace, through `sock_diag(7)`.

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
const TCP_LISTEN: u8 = 10;
/// Size of `nlmsghdr`, and of that header followed by `inet_diag_req_v2` or by `inet_diag_msg`.
const HEADER_LEN: usize = 16;
const REQUEST_LEN: u32 = 72;
const REPLY_LEN: usize = 88;

#[derive(Debug, Clone, Copy)]
pub(crate) struct TcpSocket {
    pub(crate) is_listener: bool,
    pub(crate) uid: u32,
    /// Zero if no process has the socket open.
    pub(crate) inode: u64,
}

/// Returns the socket that would receive a packet from `peer` to `local`: that of the connection, or else a listener.
///
/// # Errors
/// Fails if the kernel or a sandbox does not allow the query.
pub(crate) fn find(local: SocketAddr, peer: SocketAddr) -> io::Result<Option<TcpSocket>> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = rustix::net::socket_with(
        AddressFamily::NETLINK,
        SocketType::DGRAM,
        flags,
        Some(netlink::SOCK_DIAG),
    )?;
    rustix::net::send(&socket, &request(local, peer), SendFlags::empty())?;

    // The kernel answers before `send` returns. Only the start of the answer matters.
    let mut reply = [0; REPLY_LEN];
    rustix::net::recv(&socket, &mut reply, RecvFlags::empty())?;

    // The header has the message type after its four bytes of length. An error's negated errno follows the header.
    let message_type = u16::from_ne_bytes([reply[4], reply[5]]);
    let word = |at: usize| [reply[at], reply[at + 1], reply[at + 2], reply[at + 3]];
    let errno = i32::from_ne_bytes(word(HEADER_LEN)).saturating_neg();

    // The kernel answers with the socket if there is one, and with `ENOENT` if there is none.
    if message_type == SOCK_DIAG_BY_FAMILY {
        // `inet_diag_msg` has the state in its second byte, and ends with the user and the inode.
        Ok(Some(TcpSocket {
            is_listener: reply[HEADER_LEN + 1] == TCP_LISTEN,
            uid: u32::from_ne_bytes(word(REPLY_LEN - 8)),
            inode: u32::from_ne_bytes(word(REPLY_LEN - 4)).into(),
        }))
    } else if message_type == NLMSG_ERROR && errno == Errno::NOENT.raw_os_error() {
        Ok(None)
    } else {
        Err(io::Error::from_raw_os_error(errno))
    }
}

fn request(local: SocketAddr, peer: SocketAddr) -> Vec<u8> {
    let family = if local.is_ipv4() {
        AddressFamily::INET
    } else {
        AddressFamily::INET6
    };

    let sequence_and_sender = [0; 8];
    let every_state = [0xFF; 4];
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
        &local.port().to_be_bytes(),
        &peer.port().to_be_bytes(),
        &padded(local.ip()),
        &padded(peer.ip()),
        &interface,
        &no_cookie,
    ];
    fields.concat()
}

fn padded(ip: IpAddr) -> Vec<u8> {
    let mut octets = match ip {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    };
    octets.resize(16, 0);
    octets
}
