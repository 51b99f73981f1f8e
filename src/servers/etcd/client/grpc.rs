//! gRPC calls with one response or a stream of them. Only reads reuse a connection.

use bytes::{BufMut as _, Bytes, BytesMut};
use chronik_os::clock::now;
use hyper::{HeaderMap, Request, StatusCode, header::CONTENT_TYPE};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
};

use crate::{
    client::{
        http::{Client, MAX_BODY_BYTES, unreachable},
        pool::Connection,
        tls,
        url::Url,
    },
    driver::Fault,
    etcd::client::messages::is_read,
};

type Sender = h2::client::SendRequest<Bytes>;

const GRPC: &str = "application/grpc";
/// How far the server may send ahead of the reader. The default of 64 KiB would stall a snapshot every two messages.
const WINDOW_BYTES: u32 = 4 << 20;
/// The size of the prefix that [`frame`] adds.
const PREFIX_BYTES: usize = 5;

/// A response whose body is still arriving.
pub(crate) struct Response {
    headers: HeaderMap,
    body: h2::RecvStream,
    received: BytesMut,
    connection: Connection<Sender>,
}

impl Response {
    /// Returns the next message of a stream, or `None` once it has ended successfully.
    pub(crate) async fn message(&mut self) -> Result<Option<Bytes>, Fault> {
        loop {
            if let Some(message) = self.take_buffered_message() {
                return Ok(Some(message));
            }
            let has_more = self.receive().await?;
            if !has_more {
                break;
            }
        }

        check_status(&self.trailers().await?)?;
        // Leftover bytes are a message that is cut off or compressed.
        if !self.received.is_empty() {
            return Err(invalid_framing());
        }
        Ok(None)
    }

    /// Removes the first message from the buffer, if it is complete and uncompressed.
    fn take_buffered_message(&mut self) -> Option<Bytes> {
        let (&[compression, length @ ..], rest) =
            self.received.split_first_chunk::<PREFIX_BYTES>()?;
        let length = u32::from_be_bytes(length) as usize;
        if compression != 0 || rest.len() < length {
            return None;
        }

        let framed = self.received.split_to(PREFIX_BYTES + length).freeze();
        Some(framed.slice(PREFIX_BYTES..))
    }

    /// Returns the only message.
    async fn single(&mut self) -> Result<Bytes, Fault> {
        while self.receive().await? {}
        unframe(&self.trailers().await?, self.received.split().freeze())
    }

    /// Buffers the next chunk of the body. Returns false at its end.
    async fn receive(&mut self) -> Result<bool, Fault> {
        let Some(chunk) = self.body.data().await.transpose().map_err(broken)? else {
            return Ok(false);
        };
        self.body
            .flow_control()
            .release_capacity(chunk.len())
            .map_err(broken)?;

        self.received.extend_from_slice(&chunk);
        if self.received.len() > MAX_BODY_BYTES {
            Err(Fault::TooLong(MAX_BODY_BYTES))
        } else {
            Ok(true)
        }
    }

    async fn trailers(&mut self) -> Result<HeaderMap, Fault> {
        // A response without a body may carry its status in the headers.
        let trailers = self.body.trailers().await.map_err(broken)?;
        Ok(trailers.unwrap_or_else(|| self.headers.clone()))
    }
}

/// Sends an encoded message and returns the encoded response. The caller sets the timeout.
///
/// # Errors
/// [`Fault::Refused`] with the server's message for an error status; [`Fault::Broken`] if the port does not answer in
/// gRPC.
pub(crate) async fn call(
    client: &Client,
    path: &str,
    metadata: HeaderMap,
    message: &[u8],
) -> Result<Bytes, Fault> {
    if !is_read(path, message) {
        return open(client, path, metadata, message).await?.single().await;
    }

    // A read is a call of a poll that changes nothing, so it may be repeated and may reuse a connection. It runs
    // through `client.reads`, which needs a future that owns its arguments.
    let owned_client = client.clone();
    let path = path.to_owned();
    let message = message.to_vec();
    let request = Box::pin(async move { read(&owned_client, &path, metadata, &message).await });
    client.reads.run(request).await
}

/// Makes a call that is safe to repeat: on an idle connection, or on a new one if that fails.
async fn read(
    client: &Client,
    path: &str,
    metadata: HeaderMap,
    message: &[u8],
) -> Result<Bytes, Fault> {
    let url = client.url();
    let idle = &client.idle_grpc;

    if let Some(connection) = idle.take(url, now())
        && let Ok(mut response) =
            exchange(connection, request(url, path, metadata.clone())?, message).await
        && let Ok(reply) = response.single().await
    {
        idle.put(response.connection);
        return Ok(reply);
    }

    let mut response = open(client, path, metadata, message).await?;
    let reply = response.single().await?;
    idle.put(response.connection);
    Ok(reply)
}

/// Like [`call`], but always on a new connection, and returns as soon as the response's body begins.
pub(crate) async fn open(
    client: &Client,
    path: &str,
    metadata: HeaderMap,
    message: &[u8],
) -> Result<Response, Fault> {
    let url = client.url();
    let stream = TcpStream::connect(url.authority())
        .await
        .map_err(|error| unreachable(&error))?;
    stream
        .set_nodelay(true)
        .map_err(|error| unreachable(&error))?;

    let stream: Box<dyn Stream> = if url.is_secure {
        // Offering HTTP/1.1 too lets the handshake succeed on a port that only serves the gateway.
        Box::new(tls::secured_with_alpn(stream, url, client.tls(), &["h2", "http/1.1"]).await?)
    } else {
        Box::new(stream)
    };

    let mut builder = h2::client::Builder::new();
    builder.enable_push(false).max_header_list_size(16 << 10);
    builder
        .initial_window_size(WINDOW_BYTES)
        .initial_connection_window_size(WINDOW_BYTES);
    let (sender, io) = builder.handshake(stream).await.map_err(broken)?;
    let connection = Connection::new(url, sender, io);

    exchange(connection, request(url, path, metadata)?, message).await
}

fn request(url: &Url, path: &str, metadata: HeaderMap) -> Result<Request<()>, Fault> {
    let request = Request::post(format!("{url}{path}"))
        .header(CONTENT_TYPE, GRPC)
        .header("te", "trailers");
    let mut request = request.body(()).map_err(Fault::not_understood)?;
    request.headers_mut().extend(metadata);
    Ok(request)
}

/// A plain or TLS connection. Boxing it keeps a second copy of the HTTP/2 client out of the binary.
trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

/// Sends a request, and waits for the first chunk of the response's body.
async fn exchange(
    connection: Connection<Sender>,
    request: Request<()>,
    message: &[u8],
) -> Result<Response, Fault> {
    let mut sender = connection.sender.clone().ready().await.map_err(broken)?;
    let ends_with_headers = false;
    let (response, mut upload) = sender
        .send_request(request, ends_with_headers)
        .map_err(broken)?;
    let ends_request = true;
    upload
        .send_data(frame(message), ends_request)
        .map_err(broken)?;

    let (head, body) = response.await.map_err(broken)?.into_parts();
    let is_grpc = head
        .headers
        .get(CONTENT_TYPE)
        .is_some_and(|kind| kind.as_bytes().starts_with(GRPC.as_bytes()));
    // The port does not speak gRPC. `Broken` is the fault after which a session tries the JSON gateway.
    if head.status != StatusCode::OK || !is_grpc {
        return Err(Fault::Broken(format!(
            "HTTP {} instead of a gRPC response",
            head.status
        )));
    }

    let mut response = Response {
        headers: head.headers,
        body,
        received: BytesMut::new(),
        connection,
    };
    let has_body = response.receive().await?;
    // A response without a body is always a failure. Its status is the better error, if it reports one.
    if !has_body {
        check_status(&response.trailers().await?)?;
        return Err(invalid_framing());
    }
    Ok(response)
}

fn broken(error: h2::Error) -> Fault {
    Fault::Broken(error.to_string())
}

fn invalid_framing() -> Fault {
    Fault::not_understood("invalid gRPC framing")
}

/// Prefixes a message with a zero byte (uncompressed) and its length in four bytes.
fn frame(message: &[u8]) -> Bytes {
    let mut framed = BytesMut::new();
    framed.put_u8(0);
    framed.put_uint(message.len() as u64, 4);
    framed.put(message);
    framed.freeze()
}

/// Returns the single message of a successful response.
fn unframe(trailers: &HeaderMap, body: Bytes) -> Result<Bytes, Fault> {
    check_status(trailers)?;
    let message = body.slice(body.len().min(PREFIX_BYTES)..);
    if frame(&message) == body {
        Ok(message)
    } else {
        Err(invalid_framing())
    }
}

fn check_status(trailers: &HeaderMap) -> Result<(), Fault> {
    let text = |name| {
        trailers
            .get(name)
            .map(|value| String::from_utf8_lossy(value.as_bytes()))
    };
    let status = text("grpc-status")
        .ok_or_else(|| Fault::not_understood("the gRPC response has no status"))?;
    if status == "0" {
        return Ok(());
    }

    let message = text("grpc-message").unwrap_or(format!("gRPC status {status}").into());
    Err(Fault::refused(&message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn response_needs_zero_status_and_exactly_one_message() {
        let read = |trailers: &[(&str, &str)], body: &'static [u8]| {
            let trailers = trailers
                .iter()
                .map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()));
            unframe(&trailers.collect(), Bytes::from_static(body))
        };
        let (ok, failed) = (("grpc-status", "0"), ("grpc-status", "14"));
        assert_eq!(read(&[ok], b"\0\0\0\0\x02hi").unwrap(), "hi");
        assert_eq!(
            read(&[failed, ("grpc-message", "no leader")], b""),
            Err(Fault::refused("no leader"))
        );
        assert_eq!(read(&[failed], b""), Err(Fault::refused("gRPC status 14")));
        assert!(read(&[], b"\0\0\0\0\0").unwrap_err().is_inconclusive());
        for body in [
            &b""[..],
            b"\0\0\0\0\x03hi",
            b"\0\0\0\0\x01hi",
            b"\x01\0\0\0\x02hi",
        ] {
            assert_eq!(
                read(&[ok], body),
                Err(Fault::not_understood("invalid gRPC framing"))
            );
        }
    }
}
