//! Opens an authenticated Erlang distribution connection, in plain text or over TLS.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use erl_dist::{
    DistributionFlags,
    handshake::{ClientSideHandshake, HandshakeStatus},
    node::{Creation, LocalNode, NodeName},
    term::Pid,
};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, DuplexStream, ReadBuf},
    net::TcpStream,
};

use crate::{
    client::{
        http::unreachable,
        tls::{self, TlsFiles},
        url::Url,
    },
    driver::Fault,
};

/// The protocol version since Erlang 23, the oldest that runs RabbitMQ 3.10.
const VERSION: u16 = 6;
/// Limit for a handshake message, which holds little more than a node name of up to 255 characters.
const MAX_MESSAGE: u16 = 2048;
/// The first two bytes of a TLS alert record.
const TLS_ALERT: u32 = 0x1503;
/// How long a TLS handshake with a RabbitMQ node may stall before the agent checks whether the node expects plain text
/// instead. It is short enough for that check to finish within the timeout for probing a member.
const STALLED_AFTER: Duration = Duration::from_millis(500);

pub(super) trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

/// Connects to a RabbitMQ node's inter-node port, and authenticates with the Erlang `cookie`. Returns the connection,
/// the node's name, and the Erlang process id that the agent uses as the sender of its messages.
pub(super) async fn connect(
    url: &Url,
    files: &TlsFiles,
    cookie: &str,
) -> Result<(Box<dyn Stream>, String, Pid), Fault> {
    let socket = dial(url).await?;
    let mut stream: Box<dyn Stream> = if url.is_secure {
        // A node without TLS would stall this handshake, so `detect_plain_text` tests for that on a second connection.
        tokio::select! {
            secured = Box::pin(tls::connect_tls(socket, url, files)) => Box::new(secured?),
            Some(fault) = detect_plain_text(url) => return Err(fault),
        }
    } else {
        Box::new(socket)
    };

    // `erl_dist` performs the handshake on an in-memory pipe, whose other end is relayed to the node.
    let (handshake_end, relay_end) = tokio::io::duplex(MAX_MESSAGE.into());
    let mut handshake = ClientSideHandshake::new(Compat(handshake_end), local_node()?, cookie);
    let authenticate = async {
        let status = handshake
            .execute_send_name(VERSION)
            .await
            .map_err(Fault::not_understood)?;
        let HandshakeStatus::Named { name, creation } = status else {
            return Err(Fault::not_understood(format!("{status:?}")));
        };
        // `execute_rest` ignores its argument unless the status is `Alive`.
        let (_, peer) = handshake
            .execute_rest(true)
            .await
            .map_err(Fault::not_understood)?;
        let pid = Pid::new(format!("{name}@localhost"), 0, 0, creation.get());
        Ok((peer.name.to_string(), pid))
    };

    let mut relay = Relay {
        local: relay_end,
        remote: &mut *stream,
        is_secure: url.is_secure,
    };
    let ((name, pid), ()) = tokio::try_join!(authenticate, relay.run())?;
    Ok((stream, name, pid))
}

async fn dial(url: &Url) -> Result<TcpStream, Fault> {
    let socket = TcpStream::connect(url.authority())
        .await
        .map_err(|error| unreachable(&error))?;
    socket
        .set_nodelay(true)
        .map_err(|error| unreachable(&error))?;
    Ok(socket)
}

/// Creates the identity with which the agent connects to RabbitMQ: a hidden Erlang node that asks RabbitMQ to assign it
/// a name. RabbitMQ reuses the names that it assigns, so repeated connections do not fill its atom table.
fn local_node() -> Result<LocalNode, Fault> {
    let name = NodeName::new("agent", "localhost").map_err(Fault::not_understood)?;
    let mut node = LocalNode::new(name, Creation::random());
    node.flags |= DistributionFlags::NAME_ME
        | DistributionFlags::SPAWN
        | DistributionFlags::DIST_MONITOR
        | DistributionFlags::DIST_MONITOR_NAME;
    Ok(node)
}

/// Returns an error if the RabbitMQ node at `url`, which is expected to use TLS, accepts a plain-text Erlang handshake.
/// Such a node would otherwise look hung: it reads the TLS greeting as the start of a long message and waits for the
/// rest. The check sends only the first handshake message, which does not involve the Erlang cookie.
async fn detect_plain_text(url: &Url) -> Option<Fault> {
    tokio::time::sleep(STALLED_AFTER).await;

    let socket = dial(url).await.ok()?;
    let mut handshake = ClientSideHandshake::new(Compat(socket), local_node().ok()?, "");
    handshake.execute_send_name(VERSION).await.ok()?;
    Some(Fault::Tls(
        "the node does not use inter-node TLS; enable it, or remove tls:// from --server"
            .to_owned(),
    ))
}

/// Forwards handshake messages between `erl_dist` and the node. Over TLS, Erlang prefixes them with a four-byte length,
/// whereas `erl_dist` supports only the two bytes used in plain text.
struct Relay<'a> {
    local: DuplexStream,
    remote: &'a mut dyn Stream,
    is_secure: bool,
}

impl Relay<'_> {
    /// Relays the two rounds of the Erlang handshake, and classifies a failure by the round in which it occurs.
    async fn run(&mut self) -> Result<(), Fault> {
        // The agent sends its name, and the node sends two replies: a status and a challenge.
        self.exchange(2).await.map_err(|error| {
            // With TLS 1.3, a rejected client certificate shows only on the first read. `Unsupported` means that the
            // node has answered plain text with a TLS alert. Of these faults, only `Broken` counts the node as down.
            if self.is_secure || error.kind() == io::ErrorKind::Unsupported {
                Fault::Tls(error.to_string())
            } else if error.kind() == io::ErrorKind::ConnectionReset {
                Fault::Broken(error.to_string())
            } else {
                Fault::not_understood(format!("Erlang handshake failed: {error}"))
            }
        })?;

        // The agent sends its proof of the cookie, and the node replies with its own. If the agent's is wrong, the node
        // closes the connection instead, so any failure in this round is attributed to the cookie.
        self.exchange(1)
            .await
            .map_err(|_| Fault::Secret("the node rejected the Erlang cookie".to_owned()))
    }

    /// Forwards one message to the node, and this many replies back.
    async fn exchange(&mut self, replies: usize) -> io::Result<()> {
        self.forward_request().await?;
        for _ in 0..replies {
            self.forward_reply().await?;
        }
        Ok(())
    }

    async fn forward_request(&mut self) -> io::Result<()> {
        let length = self.local.read_u16().await?;
        let mut message = vec![0; length.into()];
        self.local.read_exact(&mut message).await?;

        // Over TLS, the length has four bytes.
        let padding: &[u8] = if self.is_secure { &[0, 0] } else { &[] };
        let frame = [padding, &length.to_be_bytes(), &message].concat();
        self.remote.write_all(&frame).await?;
        self.remote.flush().await
    }

    /// Forwards one message from the node to `erl_dist`, with a two-byte length. Fails if the length shows that the
    /// port is not a distribution port, or requires TLS.
    async fn forward_reply(&mut self) -> io::Result<()> {
        let length = if self.is_secure {
            self.remote.read_u32().await?
        } else {
            self.remote.read_u16().await?.into()
        };
        if length == TLS_ALERT {
            let problem = "the node requires inter-node TLS; use --server rabbitmq=tls://HOST:PORT";
            return Err(io::Error::new(io::ErrorKind::Unsupported, problem));
        }
        let length = match u16::try_from(length) {
            Ok(length) if length <= MAX_MESSAGE => length,
            _ => return Err(io::Error::other("this is not a distribution port")),
        };

        let mut message = vec![0; length.into()];
        self.remote.read_exact(&mut message).await?;
        self.local.write_u16(length).await?;
        self.local.write_all(&message).await
    }
}

/// Adapts a tokio stream to the I/O traits that `erl_dist` uses.
struct Compat<S>(S);

impl<S: Stream> futures_util::AsyncRead for Compat<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        let mut buffer = ReadBuf::new(buffer);
        Pin::new(&mut self.0)
            .poll_read(context, &mut buffer)
            .map_ok(|()| buffer.filled().len())
    }
}

impl<S: Stream> futures_util::AsyncWrite for Compat<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_close(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}
