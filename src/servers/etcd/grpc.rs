//! Unary gRPC calls, one connection each.

use bytes::{BufMut as _, Bytes, BytesMut};
use hyper::{HeaderMap, Request, StatusCode, header::CONTENT_TYPE};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
    task::JoinSet,
};

use crate::servers::{
    client::{
        http::{Client, MAX_BODY_BYTES, unreachable},
        tls,
    },
    driver::Fault,
};

const GRPC: &str = "application/grpc";

/// Sends an encoded message and returns the encoded response. The caller sets the timeout.
///
/// # Errors
/// [`Fault::Refused`] with the server's message for an error status; [`Fault::Broken`] if the port does not answer in
/// gRPC.
pub(super) async fn call(
    client: &Client,
    path: &str,
    metadata: HeaderMap,
    message: &[u8],
) -> Result<Bytes, Fault> {
    let url = client.url();
    let request = Request::post(format!("{url}{path}")).header(CONTENT_TYPE, GRPC).header("te", "trailers");
    let mut request = request.body(()).map_err(Fault::not_understood)?;
    request.headers_mut().extend(metadata);
    let stream = TcpStream::connect(url.authority()).await.map_err(|error| unreachable(&error))?;
    stream.set_nodelay(true).map_err(|error| unreachable(&error))?;
    if url.is_secure {
        // Offering HTTP/1.1 too lets the handshake succeed on a port that only serves the gateway.
        let stream = tls::secured_with_alpn(stream, url, client.tls(), &["h2", "http/1.1"]).await?;
        exchange(Box::new(stream), request, message).await
    } else {
        exchange(Box::new(stream), request, message).await
    }
}

/// A plain or TLS connection. Boxing it keeps a second copy of the HTTP/2 client out of the binary.
trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

async fn exchange(stream: Box<dyn Stream>, request: Request<()>, message: &[u8]) -> Result<Bytes, Fault> {
    let broken = |error: h2::Error| Fault::Broken(error.to_string());
    let mut builder = h2::client::Builder::new();
    builder.enable_push(false).max_header_list_size(16 << 10);
    let (sender, connection) = builder.handshake(stream).await.map_err(broken)?;
    // Dropping the set closes the connection.
    let mut tasks = JoinSet::new();
    tasks.spawn(connection);
    let mut sender = sender.ready().await.map_err(broken)?;
    let (response, mut upload) = sender.send_request(request, false).map_err(broken)?;
    upload.send_data(frame(message), true).map_err(broken)?;
    let (head, mut body) = response.await.map_err(broken)?.into_parts();
    let is_grpc =
        head.headers.get(CONTENT_TYPE).is_some_and(|kind| kind.as_bytes().starts_with(GRPC.as_bytes()));
    if head.status != StatusCode::OK || !is_grpc {
        return Err(Fault::Broken(format!("HTTP {} instead of a gRPC response", head.status)));
    }
    let mut received = BytesMut::new();
    while let Some(chunk) = body.data().await {
        let chunk = chunk.map_err(broken)?;
        body.flow_control().release_capacity(chunk.len()).map_err(broken)?;
        received.put(chunk);
        if received.len() > MAX_BODY_BYTES {
            return Err(Fault::TooLong(MAX_BODY_BYTES));
        }
    }
    // A response without a body may carry its status in the headers.
    unframe(&body.trailers().await.map_err(broken)?.unwrap_or(head.headers), received.freeze())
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
    let text = |name| trailers.get(name).map(|value| String::from_utf8_lossy(value.as_bytes()));
    let status =
        text("grpc-status").ok_or_else(|| Fault::not_understood("the gRPC response has no status"))?;
    if status != "0" {
        return Err(Fault::refused(&text("grpc-message").unwrap_or(format!("gRPC status {status}").into())));
    }
    let message = body.slice(body.len().min(5)..);
    if frame(&message) == body { Ok(message) } else { Err(Fault::not_understood("invalid gRPC framing")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn response_needs_zero_status_and_exactly_one_message() {
        let read = |trailers: &[(&str, &str)], body: &'static [u8]| {
            let trailers =
                trailers.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()));
            unframe(&trailers.collect(), Bytes::from_static(body))
        };
        let (ok, failed) = (("grpc-status", "0"), ("grpc-status", "14"));
        assert_eq!(read(&[ok], b"\0\0\0\0\x02hi").unwrap(), "hi");
        assert_eq!(read(&[failed, ("grpc-message", "no leader")], b""), Err(Fault::refused("no leader")));
        assert_eq!(read(&[failed], b""), Err(Fault::refused("gRPC status 14")));
        assert!(read(&[], b"\0\0\0\0\0").unwrap_err().is_inconclusive());
        for body in [&b""[..], b"\0\0\0\0\x03hi", b"\0\0\0\0\x01hi", b"\x01\0\0\0\x02hi"] {
            assert_eq!(read(&[ok], body), Err(Fault::not_understood("invalid gRPC framing")));
        }
    }
}
