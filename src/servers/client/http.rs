//! Sends HTTP requests to a server, with time and size limits. Only a `GET` request reuses a connection, and redirects
//! are not followed.

use std::{error::Error as _, io, time::Duration};

use bytes::{Bytes, BytesMut};
use chronik_os::clock::now;
use chronik_providers::Host;
use http_body_util::{BodyExt as _, Full, LengthLimitError, Limited};
use hyper::{
    HeaderMap, Method, Request, StatusCode,
    body::Incoming,
    client::conn::http1,
    header::{AUTHORIZATION, CONTENT_TYPE, HOST, HeaderName, HeaderValue, LOCATION},
};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
};

use super::{
    pool::{Connection, Pool, Reads},
    tls::{self, TlsFiles},
    url::Url,
};
use crate::{
    admin_credential,
    driver::{Fault, ServerRequestError},
};

type Sender = http1::SendRequest<Full<Bytes>>;

/// Maximum size of a response body. A list of a hundred members with long names takes a tenth of this.
pub(crate) const MAX_BODY_BYTES: usize = 256 << 10;

/// Maximum size of the body of an error response.
const MAX_ERROR_BODY_BYTES: usize = 4 << 10;

/// The headers and body of a successful response.
#[derive(Debug)]
pub(crate) struct Reply {
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
}

/// An HTTP client for one port of a server.
#[derive(Debug, Clone)]
pub(crate) struct Client {
    url: Url,
    tls: TlsFiles,
    credential: RequestCredential,
    pub(crate) reads: Reads,
    idle: Pool<Sender>,
    #[cfg(feature = "drivers")]
    pub(crate) idle_grpc: Pool<h2::client::SendRequest<Bytes>>,
}

/// The credential that the client sends with each request.
#[derive(Debug, Clone)]
enum RequestCredential {
    Anonymous,
    /// The server's admin credential, sent in the header with this name.
    Secret(&'static str),
    /// An auth token that the server issued after a password login.
    Token(HeaderValue),
}

/// How much of a response body to read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum BodyReadMode {
    /// The whole body. A body that exceeds the size limit is an error.
    Whole,
    /// Only the start of the body, up to about this many bytes.
    Prefix(usize),
}

impl Client {
    pub(crate) fn new(url: Url, tls: TlsFiles) -> Self {
        Self {
            url,
            tls,
            credential: RequestCredential::Anonymous,
            reads: Reads::default(),
            idle: Pool::new(),
            #[cfg(feature = "drivers")]
            idle_grpc: Pool::new(),
        }
    }

    /// Returns a client that sends the server's admin credential in this header.
    pub(crate) fn with_secret(self, header: &'static str) -> Self {
        Self {
            credential: RequestCredential::Secret(header),
            ..self
        }
    }

    /// Returns a client for the same port that sends this auth token.
    pub(crate) fn with_token(&self, token: HeaderValue) -> Self {
        Self {
            credential: RequestCredential::Token(token),
            ..self.clone()
        }
    }

    /// Returns a client for another host and port, with the same scheme and certificates. It sends no credential.
    pub(crate) fn for_address(&self, host: Host, port: u16) -> Self {
        self.for_url(Url {
            host,
            port,
            ..self.url.clone()
        })
    }

    /// Like [`Self::for_address`], with any scheme.
    pub(crate) fn for_url(&self, url: Url) -> Self {
        Self {
            url,
            credential: RequestCredential::Anonymous,
            ..self.clone()
        }
    }

    /// Reads the server's admin credential, if a secret file is configured.
    pub(crate) fn secret(&self) -> Result<Option<String>, Fault> {
        self.tls
            .secret
            .as_deref()
            .map(admin_credential::read)
            .transpose()
    }

    pub(crate) fn tls(&self) -> &TlsFiles {
        &self.tls
    }

    pub(crate) fn url(&self) -> &Url {
        &self.url
    }

    /// Wraps `fault`, the reason why a request failed, in an error that also names the server's URL and the request
    /// path.
    pub(crate) fn fault(&self, path: &str, fault: Fault) -> ServerRequestError {
        ServerRequestError {
            place: self.url.to_string(),
            path: path.to_owned(),
            fault,
        }
    }

    /// Sends a `POST` request with `body` to `path`, or a `GET` request if `body` is `None`. The request times out
    /// after `within`. If the connection breaks, the check for a TLS mismatch in [`tls::diagnose`] takes a little extra
    /// time.
    pub(crate) async fn send(
        &self,
        path: &str,
        body: Option<Bytes>,
        within: Duration,
    ) -> Result<Reply, ServerRequestError> {
        let method = if body.is_some() {
            Method::POST
        } else {
            Method::GET
        };
        self.send_with_timeout(
            path,
            (method, body.unwrap_or_default()),
            BodyReadMode::Whole,
            within,
        )
        .await
    }

    /// Like [`Self::send`], for a `GET` request that has a body.
    pub(crate) async fn get_with_body(
        &self,
        path: &str,
        body: Bytes,
        within: Duration,
    ) -> Result<Reply, ServerRequestError> {
        self.send_with_timeout(path, (Method::GET, body), BodyReadMode::Whole, within)
            .await
    }

    /// GETs `path` and returns only the start of the body. For responses of unbounded length whose useful part comes
    /// first.
    pub(crate) async fn get_prefix(
        &self,
        path: &str,
        within: Duration,
    ) -> Result<Bytes, ServerRequestError> {
        self.get_up_to(path, MAX_BODY_BYTES, within).await
    }

    /// Like [`Self::get_prefix`], with another limit in bytes.
    pub(crate) async fn get_up_to(
        &self,
        path: &str,
        limit: usize,
        within: Duration,
    ) -> Result<Bytes, ServerRequestError> {
        self.send_with_timeout(
            path,
            (Method::GET, Bytes::new()),
            BodyReadMode::Prefix(limit),
            within,
        )
        .await
        .map(|reply| reply.body)
    }

    /// Sends a request with the method and the body in `content`, and waits for up to `within`. A failure other than
    /// that timeout may be checked for a TLS mismatch, on one more connection.
    async fn send_with_timeout(
        &self,
        path: &str,
        content: (Method, Bytes),
        read_mode: BodyReadMode,
        within: Duration,
    ) -> Result<Reply, ServerRequestError> {
        let result =
            tokio::time::timeout(within, self.send_request(path, content, read_mode)).await;
        let fault = match result {
            Ok(Ok(reply)) => return Ok(reply),
            Ok(Err(fault)) => tls::diagnose(&self.url, &self.tls, fault).await,
            Err(_) => Fault::Silent(within),
        };
        Err(self.fault(path, fault))
    }

    /// Sends a request with this client's credential. A `GET` request runs in its own task, so that it can finish and
    /// leave an open connection even if the caller gives up.
    async fn send_request(
        &self,
        path: &str,
        content: (Method, Bytes),
        read_mode: BodyReadMode,
    ) -> Result<Reply, Fault> {
        let mut request = request(&self.url, path, content);
        if let Some((name, value)) = self.credential_header()? {
            request.headers_mut().insert(name, value);
        }

        let is_read = request.method() == Method::GET;
        let client = self.clone();
        let delivery = Box::pin(async move { client.deliver(request, read_mode).await });
        let reply = if is_read {
            self.reads.run(delivery).await
        } else {
            delivery.await
        };

        // If the credential is missing, the server's error names the header that it expects.
        if let RequestCredential::Secret(header) = self.credential
            && let Err(Fault::Refused(message)) = &reply
            && mentions_header(message, header)
        {
            return Err(Fault::Secret(message.clone()));
        }
        reply
    }

    /// Returns the header that carries this client's credential, if it has one.
    fn credential_header(&self) -> Result<Option<(HeaderName, HeaderValue)>, Fault> {
        match &self.credential {
            RequestCredential::Anonymous => Ok(None),
            RequestCredential::Secret(header) => {
                let Some(secret) = self.secret()? else {
                    return Ok(None);
                };
                let name = HeaderName::from_static(header);
                Ok(Some((name, sensitive_header_value(&secret)?)))
            }
            RequestCredential::Token(token) => Ok(Some((AUTHORIZATION, token.clone()))),
        }
    }

    /// Sends `request` on a new connection. A `GET` request first tries an idle one, and leaves its own for the next.
    async fn deliver(
        &self,
        request: Request<Full<Bytes>>,
        read_mode: BodyReadMode,
    ) -> Result<Reply, Fault> {
        let Self { url, tls, idle, .. } = self;
        let is_read = request.method() == Method::GET;

        // The server may have closed an idle connection, so after any failure on it the request is sent again on a new
        // one. Only a `GET` request is safe to repeat.
        if is_read
            && let Some(mut connection) = idle.take(url, now())
            && connection.sender.ready().await.is_ok()
            && let Ok(reply) = exchange(&mut connection.sender, request.clone(), read_mode).await
        {
            idle.put(connection);
            return Ok(reply);
        }

        // This also resolves a host name. The only timeout is the caller's.
        let stream = TcpStream::connect(url.authority())
            .await
            .map_err(|error| unreachable(&error))?;
        let mut connection = if url.is_secure {
            handshake(url, tls::connect_tls(stream, url, tls).await?).await?
        } else {
            handshake(url, stream).await?
        };

        let reply = exchange(&mut connection.sender, request, read_mode).await?;
        if is_read {
            idle.put(connection);
        }
        Ok(reply)
    }
}

/// Builds a header value that is marked as sensitive, so that it is never logged.
pub(crate) fn sensitive_header_value(secret: &str) -> Result<HeaderValue, Fault> {
    let mut value =
        HeaderValue::from_str(secret).map_err(|error| Fault::Secret(error.to_string()))?;
    value.set_sensitive(true);
    Ok(value)
}

/// Returns true if the text mentions this header's name, ignoring case.
fn mentions_header(message: &str, header: &str) -> bool {
    message.to_ascii_lowercase().contains(header)
}

fn request(url: &Url, path: &str, (method, body): (Method, Bytes)) -> Request<Full<Bytes>> {
    Request::builder()
        .method(method)
        .uri(path)
        .header(HOST, url.authority())
        .header(CONTENT_TYPE, "application/json")
        .body(Full::new(body))
        .expect("callers pass constant paths, and HOST:PORT is a valid header value")
}

/// Converts a failed connection attempt into a fault.
pub(crate) fn unreachable(error: &io::Error) -> Fault {
    // Strip the redundant number from "Connection refused (os error 111)".
    let text = error.to_string();
    Fault::Unreachable(
        text.split(" (os error")
            .next()
            .unwrap_or(&text)
            .to_lowercase(),
    )
}

async fn handshake(
    url: &Url,
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
) -> Result<Connection<Sender>, Fault> {
    let (sender, io) = http1::handshake(TokioIo::new(stream))
        .await
        .map_err(broken)?;
    Ok(Connection::new(url, sender, io))
}

/// Sends `request` on an open connection, and reads the response. Any status other than 200 is an error.
async fn exchange(
    sender: &mut Sender,
    request: Request<Full<Bytes>>,
    read_mode: BodyReadMode,
) -> Result<Reply, Fault> {
    let response = sender.send_request(request).await.map_err(broken)?;
    let (head, body) = response.into_parts();

    if head.status.is_redirection() {
        let location = head.headers.get(LOCATION).map(HeaderValue::as_bytes);
        let location = String::from_utf8_lossy(location.unwrap_or_default());
        return Err(Fault::Redirect(location.chars().take(200).collect()));
    }
    if head.status != StatusCode::OK {
        let collected = Limited::new(body, MAX_ERROR_BODY_BYTES).collect().await;
        let body = collected.map(|body| body.to_bytes()).unwrap_or_default();
        return Err(refusal(head.status, &body));
    }

    let body = match read_mode {
        BodyReadMode::Prefix(limit) => read_body_prefix(body, limit).await.map_err(broken)?,
        BodyReadMode::Whole => read_whole_body(body).await?,
    };
    Ok(Reply {
        headers: head.headers,
        body,
    })
}

/// Converts hyper's error into the reason why the request failed. A TLS alert or a reply that is not HTTP is kept apart
/// from a broken connection, because it shows that the server is running.
fn broken(error: hyper::Error) -> Fault {
    match error
        .source()
        .and_then(|cause| cause.downcast_ref::<io::Error>())
    {
        Some(cause) if cause.kind() == io::ErrorKind::InvalidData => Fault::Tls(cause.to_string()),
        Some(cause) => Fault::Broken(cause.to_string()),
        None if error.is_parse() => Fault::not_understood(error),
        None => Fault::Broken(error.to_string()),
    }
}

async fn read_whole_body(body: Incoming) -> Result<Bytes, Fault> {
    let body = Limited::new(body, MAX_BODY_BYTES)
        .collect()
        .await
        .map_err(|error| {
            if error.is::<LengthLimitError>() {
                Fault::TooLong(MAX_BODY_BYTES)
            } else {
                Fault::Broken(error.to_string())
            }
        })?;
    Ok(body.to_bytes())
}

async fn read_body_prefix(mut body: Incoming, limit: usize) -> Result<Bytes, hyper::Error> {
    let mut start = BytesMut::new();
    while let Some(frame) = body.frame().await {
        if let Ok(data) = frame?.into_data() {
            start.extend_from_slice(&data);
        }
        if start.len() >= limit {
            break;
        }
    }
    Ok(start.freeze())
}

/// Builds the fault for an HTTP error, with the server's own message if it sent one.
fn refusal(status: StatusCode, body: &[u8]) -> Fault {
    let json: Value = serde_json::from_slice(body).unwrap_or_default();
    if let Some(message) = json["error"].as_str().or(json["message"].as_str()) {
        return Fault::refused(message);
    }
    match String::from_utf8_lossy(body).trim() {
        "" => Fault::Status(status.as_u16()),
        text => Fault::refused(&format!("HTTP {}: {text}", status.as_u16())),
    }
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::TcpListener,
    };

    use super::*;

    #[tokio::test]
    async fn only_reads_reuse_a_connection_and_survive_its_loss() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap())
            .parse()
            .unwrap();
        let server = async {
            let mut open = Vec::new();
            // Each request's connection, and whether it is answered.
            for (number, answers) in [(0, true), (0, true), (1, true), (0, false), (2, true)] {
                if number == open.len() {
                    open.push(listener.accept().await.unwrap().0);
                }
                assert_ne!(open[number].read(&mut [0; 1024]).await.unwrap(), 0);
                if answers {
                    let reply = format!("HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\n{number}");
                    open[number].write_all(reply.as_bytes()).await.unwrap();
                } else {
                    open[number].shutdown().await.unwrap();
                }
            }
        };
        let client = Client::new(url, TlsFiles::default());
        let requests = async {
            for (body, number) in [
                (None, "0"),
                (None, "0"),
                (Some(Bytes::new()), "1"),
                (None, "2"),
            ] {
                assert_eq!(
                    client
                        .send("/", body, Duration::from_secs(30))
                        .await
                        .unwrap()
                        .body,
                    number
                );
            }
        };
        tokio::join!(server, requests);
    }

    #[test]
    fn http_error_includes_server_message() {
        for (body, expected) in [
            (
                r#"{"error":"not the leader"}"#,
                Fault::refused("not the leader"),
            ),
            (
                r#"{"code":14,"message":"unhealthy cluster"}"#,
                Fault::refused("unhealthy cluster"),
            ),
            (
                "bad\u{1b} certificate\n",
                Fault::refused("HTTP 400: bad certificate"),
            ),
            ("\n", Fault::Status(400)),
        ] {
            assert_eq!(refusal(StatusCode::BAD_REQUEST, body.as_bytes()), expected);
        }
    }
}
