//! Sends one DNS query to one name server through hickory's resolver.
//!
//! hickory's [`NameServerPool`] builds the query, with EDNS if requested, retransmits it over UDP, validates the
//! response, and repeats the query over TCP if the response is truncated. The pool is the layer below hickory's
//! `Resolver` and its cache, so every poll reaches the name server. Each query has its own pool, because a shared pool
//! would merge a plain query with an EDNS query in flight. The pool's tasks and sockets end when the query is dropped.
//!
//! [`Connector`] preserves two facts that the pool discards. `failover/tests.rs` shows each loss:
//!
//! - The flags of an empty response, without which a lame server appears to confirm that there are no records
//!   (`hickory_alone_stops_at_the_first_bad_server`).
//! - The cause of an I/O error, such as a refused connection (`hickory_alone_loses_the_cause_of_a_failure`).

use std::{
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use async_trait::async_trait;
use futures_util::{FutureExt, StreamExt, TryFutureExt, future::BoxFuture, stream::BoxStream};
use hickory_resolver::{
    ConnectionProvider, NameServerPool, PoolContext, TlsConfig,
    config::{ConnectionConfig, NameServerConfig, ProtocolConfig, ResolverOpts},
    net::{
        NetError,
        xfer::{DnsExchange, DnsHandle, FirstAnswer},
    },
    proto::op::{DnsRequest, DnsRequestOptions, DnsResponse, Query},
};

use super::{response::reject_lame, socket::Sockets};

/// hickory's timeout for a query. It is longer than the overall deadline across all name servers, which therefore
/// expires first.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The transport protocol that a DNS query uses first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Transport {
    /// UDP, followed by TCP if the response is truncated.
    Udp,
    /// TCP only.
    Tcp,
}

/// Whether a query uses EDNS to advertise a larger response size.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EdnsMode {
    /// The query uses EDNS (RFC 6891).
    Edns,
    /// A plain RFC 1035 query, which limits UDP responses to 512 bytes.
    Plain,
}

/// Builds the request for `query`, with a random id.
pub(crate) fn request(query: &Query, mode: EdnsMode) -> DnsRequest {
    let mut options = DnsRequestOptions::default();
    options.use_edns = mode == EdnsMode::Edns;
    DnsRequest::from_query(query.clone(), options)
}

/// The network over which name servers are queried. The fuzz target replaces it.
#[async_trait]
pub(crate) trait Network: Send + Sync {
    /// Sends a request and waits for its response. As in hickory, error codes and negative answers are errors.
    async fn exchange(
        &self,
        server: SocketAddr,
        transport: Transport,
        request: DnsRequest,
    ) -> Result<DnsResponse, NetError>;
}

/// The real network, reached through hickory and the host's sockets.
pub(crate) struct SocketDnsNetwork;

#[async_trait]
impl Network for SocketDnsNetwork {
    /// Sends `request` to one name server. Over UDP, hickory repeats it over TCP if the response is truncated.
    async fn exchange(
        &self,
        server: SocketAddr,
        transport: Transport,
        request: DnsRequest,
    ) -> Result<DnsResponse, NetError> {
        let mut config = match transport {
            Transport::Udp => NameServerConfig::udp_and_tcp(server.ip()),
            Transport::Tcp => NameServerConfig::tcp(server.ip()),
        };
        for connection in &mut config.connections {
            connection.port = server.port();
        }

        let mut options = ResolverOpts::default();
        options.timeout = TIMEOUT;
        // hickory would pick any port above 1023, including one that the agent or its server is about to bind.
        options.os_port_selection = true;
        let context = Arc::new(PoolContext::new(options, TlsConfig::new()?));

        let connector = Connector {
            sockets: Sockets::new(server),
            transport,
        };
        NameServerPool::from_config([config], context, connector)
            .send(request)
            .first_answer()
            .await
    }
}

/// A factory for the hickory resolver's connections to a name server. It wraps the standard connections so that the
/// caller sees the real cause of a failure, which hickory's connection pool would otherwise discard.
#[derive(Clone)]
struct Connector {
    sockets: Sockets,
    transport: Transport,
}

impl ConnectionProvider for Connector {
    type Conn = Connection;
    type FutureConn = BoxFuture<'static, Result<Connection, NetError>>;
    type RuntimeProvider = Sockets;

    fn new_connection(
        &self,
        ip: IpAddr,
        config: &ConnectionConfig,
        context: &PoolContext,
    ) -> Result<Self::FutureConn, NetError> {
        let follows_truncation =
            self.transport == Transport::Udp && config.protocol == ProtocolConfig::Tcp;

        let connecting = self.sockets.new_connection(ip, config, context)?;
        let connecting = connecting.map_ok(move |exchange| Connection {
            exchange,
            follows_truncation,
        });
        Ok(connecting
            .map_err(move |error| keep_cause(error, follows_truncation))
            .boxed())
    }

    fn runtime_provider(&self) -> &Sockets {
        &self.sockets
    }
}

/// A hickory connection that passes I/O errors and lame responses (no answer, and no proof that there is none) to the
/// caller.
#[derive(Clone)]
struct Connection {
    exchange: DnsExchange<Sockets>,
    /// Whether this is the TCP connection that follows a truncated UDP response.
    follows_truncation: bool,
}

impl DnsHandle for Connection {
    type Response = BoxStream<'static, Result<DnsResponse, NetError>>;
    type Runtime = Sockets;

    fn send(&self, request: DnsRequest) -> Self::Response {
        let follows_truncation = self.follows_truncation;
        let check = move |result: Result<_, _>| {
            reject_lame(result.map_err(|error| keep_cause(error, follows_truncation))?)
        };
        self.exchange.send(request).map(check).boxed()
    }
}

/// Converts an I/O error from a DNS query into a text error, such as "is not a name server: the port is closed". Left
/// as an I/O error, hickory's connection pool would replace it with "no connections available".
fn keep_cause(error: NetError, follows_truncation: bool) -> NetError {
    let NetError::Io(cause) = error else {
        return error;
    };
    NetError::Msg(if follows_truncation {
        format!(
            "sent a truncated response and the TCP retry failed ({})",
            cause.kind()
        )
    } else if cause.kind() == io::ErrorKind::ConnectionRefused {
        "is not a name server: the port is closed".to_owned()
    } else {
        format!("cannot be queried: {cause}")
    })
}
