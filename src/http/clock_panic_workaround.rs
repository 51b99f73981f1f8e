//! Serves a request while the wall clock is before 1970 or after 9999.
//!
//! hyper formats the date whenever it polls a server connection, even with `auto_date_header(false)`, and panics on
//! such a clock. This fallback handles one request per connection, with the same limits and checks, and sends no `Date`
//! (RFC 9110, 6.6.1).

use std::{io, time::SystemTime};

use axum::{body::Body, response::IntoResponse as _};
use futures_util::StreamExt as _;
use hyper::{
    Request, StatusCode, Version,
    header::{CONTENT_LENGTH, TRANSFER_ENCODING},
};
use tokio::{
    io::{
        AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _,
        BufReader,
    },
    time::timeout,
};

use super::{
    limits::{HEAD_TIMEOUT, MAX_BODY_BYTES, MAX_HEAD_BYTES, MAX_HEADERS},
    listener::ApiConnectionInfo,
    middleware::ApiMiddleware,
};
use crate::snapshot::printable_time;

/// Returns true if the system clock is outside the range of dates that hyper can format for the `Date` header. The
/// connection must then be served by this module's fallback instead of hyper.
#[expect(
    clippy::disallowed_methods,
    reason = "checks the clock that hyper reads"
)]
pub(super) fn is_needed() -> bool {
    let now = SystemTime::now();
    printable_time(now) != now
}

/// Serves one HTTP request without hyper, for use while the system clock is out of range. The connection is closed
/// afterwards, which marks the end of the response body.
pub(super) async fn serve(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    info: ApiConnectionInfo,
    middleware: &ApiMiddleware,
) -> io::Result<()> {
    let response = match timeout(HEAD_TIMEOUT, read_request(&mut stream)).await? {
        Ok(request) => middleware.handle_request(request, info).await,
        Err(status) => status.into_response(),
    };

    let mut head = format!("HTTP/1.1 {}\r\n", response.status()).into_bytes();
    for (name, value) in response.headers() {
        head.extend([name.as_str().as_bytes(), b": ", value.as_bytes(), b"\r\n"].concat());
    }
    head.extend(b"connection: close\r\n\r\n");
    stream.write_all(&head).await?;

    let mut body = response.into_body().into_data_stream();
    while let Some(chunk) = body.next().await {
        stream.write_all(&chunk.map_err(io::Error::other)?).await?;
    }
    stream.shutdown().await
}

/// Reads one request, or returns the status with which to reject it. A chunked body is not supported.
async fn read_request(stream: impl AsyncRead + Unpin) -> Result<Request<Body>, StatusCode> {
    const INVALID: StatusCode = StatusCode::BAD_REQUEST;

    // The head ends with an empty line. At the size limit, the stream appears to end.
    let mut stream = BufReader::new(stream).take(MAX_HEAD_BYTES as u64);
    let mut head = Vec::new();
    while !head.ends_with(b"\n\r\n") && !head.ends_with(b"\n\n") {
        let bytes_read = stream
            .read_until(b'\n', &mut head)
            .await
            .map_err(|_| INVALID)?;
        if bytes_read == 0 {
            return Err(INVALID);
        }
    }
    let request = parse_head(&head).ok_or(INVALID)?;

    if request.headers().contains_key(TRANSFER_ENCODING) {
        return Err(StatusCode::LENGTH_REQUIRED);
    }
    let length = content_length(&request).ok_or(INVALID)?;
    if length > MAX_BODY_BYTES {
        return Err(StatusCode::PAYLOAD_TOO_LARGE);
    }

    let mut body = vec![0; length];
    let mut stream = stream.into_inner();
    stream.read_exact(&mut body).await.map_err(|_| INVALID)?;
    Ok(request.map(|()| body.into()))
}

/// Returns the declared length of the body: 0 without the header, and `None` if it is malformed or repeated.
fn content_length(request: &Request<()>) -> Option<usize> {
    let values: Vec<_> = request.headers().get_all(CONTENT_LENGTH).iter().collect();
    match values[..] {
        [] => Some(0),
        [length] => length.to_str().ok()?.parse().ok(),
        _ => None,
    }
}

/// Parses the request line and the headers. Returns `None` if they are malformed or incomplete, or if there are more
/// than `MAX_HEADERS` headers.
fn parse_head(head: &[u8]) -> Option<Request<()>> {
    let mut headers = [httparse::EMPTY_HEADER; MAX_HEADERS];
    let mut parsed = httparse::Request::new(&mut headers);
    let status = parsed.parse(head).ok()?;
    if !status.is_complete() {
        return None;
    }

    let version = if parsed.version? == 0 {
        Version::HTTP_10
    } else {
        Version::HTTP_11
    };
    let mut request = Request::builder()
        .method(parsed.method?)
        .uri(parsed.path?)
        .version(version);
    for header in parsed.headers.iter() {
        request = request.header(header.name, header.value);
    }
    request.body(()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn reads_only_the_announced_length_of_a_body() {
        let sent = "PUT /a?b HTTP/1.1\r\nContent-Length: 2\r\n\r\n{}x";

        let request = read_request(sent.as_bytes()).await.unwrap();
        assert_eq!(
            format!("{} {}", request.method(), request.uri()),
            "PUT /a?b"
        );
        assert_eq!(
            axum::body::to_bytes(request.into_body(), MAX_BODY_BYTES)
                .await
                .unwrap(),
            "{}"
        );
    }

    #[tokio::test]
    async fn rejects_a_malformed_or_oversized_request() {
        let body = "abc";
        let body_limit = 64 * 1024;
        let oversized_body = format!("Content-Length: {}", body_limit + 1);
        let oversized_header = format!("Cookie: {}", "x".repeat(MAX_HEAD_BYTES));

        for (case, headers, status) in [
            ("body shorter than announced", "Content-Length: 4", 400),
            ("invalid length", "Content-Length: -1", 400),
            ("two lengths", "Content-Length: 1\r\nContent-Length: 2", 400),
            ("body too large", oversized_body.as_str(), 413),
            ("no length", "Transfer-Encoding: chunked", 411),
            ("malformed header", "no colon", 400),
            ("header too large", oversized_header.as_str(), 400),
        ] {
            let sent = format!("PUT /a?b HTTP/1.1\r\n{headers}\r\n\r\n{body}");

            let rejection = read_request(sent.as_bytes()).await.unwrap_err();

            assert_eq!(rejection, status, "{case}");
        }
    }
}
