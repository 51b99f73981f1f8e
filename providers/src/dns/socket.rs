//! Provides the sockets through which hickory reaches one name server. Its default sockets fall short in five cases:
//!
//! - They are not connected, so a closed port looks like a timeout (`hickory_alone_loses_the_cause_of_a_failure` in
//!   `failover/tests.rs`).
//! - hickory discards an error response that omits the question, which is how unbound refuses a query (same test).
//! - hickory fails on a datagram larger than the advertised size (`hickory_alone_misses_answers_of_a_single_server`).
//! - hickory discards a truncated response that ends within a record, instead of retrying over TCP (same test).
//! - hickory's configuration has no IPv6 zone, which a link-local name server needs
//!   (`link_local_name_server_is_reached_through_its_interface` in `tests/dns/libc_comparison.rs`).

use std::{
    io,
    net::SocketAddr,
    sync::OnceLock,
    task::{Context, Poll},
    time::Duration,
};

use async_trait::async_trait;
use futures_util::{FutureExt, future::BoxFuture};
use hickory_resolver::net::runtime::{
    DnsUdpSocket, RuntimeProvider, TokioHandle, TokioRuntimeProvider, TokioTime,
};
use tokio::net::UdpSocket;

/// hickory's tokio runtime, with every socket connected to one name server.
#[derive(Clone)]
pub(crate) struct Sockets {
    /// The server's address, including its IPv6 zone.
    server: SocketAddr,
    tokio: TokioRuntimeProvider,
}

impl Sockets {
    /// Creates the socket factory for `server`.
    pub(crate) fn new(server: SocketAddr) -> Self {
        Self {
            server,
            tokio: TokioRuntimeProvider::new(),
        }
    }
}

impl RuntimeProvider for Sockets {
    type Handle = TokioHandle;
    type Timer = TokioTime;
    type Udp = ConnectedSocket;
    type Tcp = <TokioRuntimeProvider as RuntimeProvider>::Tcp;

    fn create_handle(&self) -> TokioHandle {
        self.tokio.create_handle()
    }

    fn connect_tcp(
        &self,
        _: SocketAddr,
        local: Option<SocketAddr>,
        timeout: Option<Duration>,
    ) -> BoxFuture<'static, io::Result<Self::Tcp>> {
        self.tokio.connect_tcp(self.server, local, timeout)
    }

    /// Binds a socket and connects it to the name server, so that the kernel reports a closed port as an error.
    fn bind_udp(
        &self,
        local: SocketAddr,
        _: SocketAddr,
    ) -> BoxFuture<'static, io::Result<ConnectedSocket>> {
        let server = self.server;
        let connect = async move {
            let socket = UdpSocket::bind(local).await?;
            socket.connect(server).await?;
            Ok(ConnectedSocket {
                socket,
                server,
                query: OnceLock::new(),
            })
        };
        connect.boxed()
    }
}

/// A connected UDP socket that carries one query.
pub(crate) struct ConnectedSocket {
    socket: UdpSocket,
    server: SocketAddr,
    /// The query, once it has been sent.
    query: OnceLock<Vec<u8>>,
}

#[async_trait]
impl DnsUdpSocket for ConnectedSocket {
    type Time = TokioTime;

    fn poll_send_to(
        &self,
        cx: &mut Context<'_>,
        query: &[u8],
        _: SocketAddr,
    ) -> Poll<io::Result<usize>> {
        self.query.get_or_init(|| query.to_vec());
        self.socket.poll_send(cx, query)
    }

    /// Required by the trait. hickory's client calls only [`Self::recv_from`].
    fn poll_recv_from(
        &self,
        cx: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<(usize, SocketAddr)>> {
        DnsUdpSocket::poll_recv_from(&self.socket, cx, buffer)
    }

    /// Receives a response. Unlike polling, tokio's `recv` also wakes up for the ICMP error from a closed port.
    async fn recv_from(&self, buffer: &mut [u8]) -> io::Result<(usize, SocketAddr)> {
        // The extra byte reveals a datagram that does not fit.
        let mut datagram = vec![0; buffer.len() + 1];
        let length = self.socket.recv(&mut datagram).await?;
        datagram.truncate(length);

        let query: &[u8] = self.query.get().map_or(&[], Vec::as_slice);
        let response = normalize(datagram, query, buffer.len());
        let length = io::Read::read(&mut response.as_slice(), buffer)?;
        // The kernel has checked the source. It differs from the configured address only for `nameserver 0.0.0.0`.
        Ok((length, self.server))
    }
}

/// Repairs the DNS responses that hickory may reject: an error response without a question section, a truncated one,
/// and one longer than `limit`. The result is `query` with the response's id and flags, so it has no answer records.
/// An oversized response is also marked as truncated. Any other response is returned unchanged.
pub(crate) fn normalize(mut response: Vec<u8>, query: &[u8], limit: usize) -> Vec<u8> {
    // The header starts with the id, the flags and the number of questions, two bytes each (RFC 1035, 4.1.1).
    const ID_AND_FLAGS: usize = 4;
    const TRUNCATED: u8 = 0x02;
    const CODE: u8 = 0x0f;
    const NOERROR: u8 = 0;
    const NXDOMAIN: u8 = 3;

    let is_oversized = response.len() > limit;
    match response.as_mut_slice() {
        // A server may cut a response anywhere, so only its header can be used (RFC 2181, 9).
        [_, _, flags, _, ..] if is_oversized || *flags & TRUNCATED != 0 => *flags |= TRUNCATED,
        // No question, and an error code. NOERROR and NXDOMAIN are left for hickory to discard, because they would
        // count as an answer about a name that the response does not mention.
        [_, _, _, flags, 0, 0, ..] if !matches!(*flags & CODE, NOERROR | NXDOMAIN) => {}
        _ => return response,
    }

    // The rest of the query supplies the record counts and the question.
    response.truncate(ID_AND_FLAGS);
    response.extend(query.iter().skip(ID_AND_FLAGS));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An id, flags, one question, and a byte that stands for the rest.
    const QUERY: [u8; 7] = [0, 7, 0x01, 0, 0, 1, b'q'];

    #[test]
    fn response_is_marked_as_truncated_only_above_the_limit() {
        let response = vec![0, 7, 0x81, 0x80, 0, 1, b'q', b'a'];

        assert_eq!(normalize(response.clone(), &QUERY, 8), response);
        assert_eq!(
            normalize(response, &QUERY, 7),
            [0, 7, 0x83, 0x80, 0, 1, b'q']
        );
    }

    #[test]
    fn truncated_response_keeps_only_its_id_and_flags() {
        let response = [0, 7, 0x83, 0x80, 0, 1, b'q', b'a'];

        for length in 4..=response.len() {
            let repaired = normalize(response[..length].to_vec(), &QUERY, 512);

            assert_eq!(repaired, [0, 7, 0x83, 0x80, 0, 1, b'q'], "{length}");
        }
    }

    #[test]
    fn missing_question_is_supplied_only_for_an_error_that_says_nothing_about_the_name() {
        let without_question = |flags| vec![0, 7, 0x81, flags, 0, 0];
        let [no_error, nx_domain, refused] = [0x80, 0x83, 0x85];

        let repaired = normalize(without_question(refused), &QUERY, 512);
        assert_eq!(repaired, [0, 7, 0x81, refused, 0, 1, b'q']);

        for response in [no_error, nx_domain].map(without_question) {
            assert_eq!(normalize(response.clone(), &QUERY, 512), response);
        }
    }
}
