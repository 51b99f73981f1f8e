//! One request to a server's own port: bounded in time and in size, never redirected, one connection each.

use std::{error::Error as _, io, time::Duration};

use bytes::{Bytes, BytesMut};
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
    task::JoinSet,
};

use super::{
    driver::{AskError, Fault},
    secret,
    tls::{self, TlsFiles},
    url::Url,
};

/// Largest answer that is read: a list of a hundred members with long names takes a tenth of it.
pub(super) const MOST: usize = 256 << 10;

/// Largest refusal that is read.
const MOST_WORDS: usize = 4 << 10;

/// A good answer: its headers and its body.
#[derive(Debug)]
pub(super) struct Reply {
    pub(super) headers: HeaderMap,
    pub(super) body: Bytes,
}

/// A client of one port of a server.
#[derive(Debug, Clone)]
pub(super) struct Client {
    url: Url,
    tls: TlsFiles,
    shows: Shown,
}

/// Words by which the server knows who asks.
#[derive(Debug, Clone)]
enum Shown {
    Nothing,
    /// Its secret, under this header.
    Secret(&'static str),
    /// The token that it has given to a user who has said his password.
    Token(HeaderValue),
}

/// The length of an answer that is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Length {
    /// All of it, or it is none.
    Whole,
    /// As much as fits.
    Start,
}

impl Client {
    pub(super) fn new(url: Url, tls: TlsFiles) -> Self {
        Self { url, tls, shows: Shown::Nothing }
    }

    /// A client that shows the server's secret under this header.
    pub(super) fn with_secret(self, header: &'static str) -> Self {
        Self { shows: Shown::Secret(header), ..self }
    }

    /// A client of the same port that shows this token.
    pub(super) fn with_token(&self, token: HeaderValue) -> Self {
        Self { shows: Shown::Token(token), ..self.clone() }
    }

    /// A client of another port, with the same scheme and certificates, which shows no secret.
    pub(super) fn elsewhere(&self, host: Host, port: u16) -> Self {
        let url = Url { host, port, ..self.url.clone() };
        Self { url, tls: self.tls.clone(), shows: Shown::Nothing }
    }

    /// The server's secret, if there is a file with one.
    pub(super) fn secret(&self) -> Result<Option<String>, Fault> {
        self.tls.secret.as_deref().map(secret::read).transpose()
    }

    pub(super) fn tls(&self) -> &TlsFiles {
        &self.tls
    }

    pub(super) fn url(&self) -> &Url {
        &self.url
    }

    /// A fault of an answer, with its place.
    pub(super) fn fault(&self, path: &str, fault: Fault) -> AskError {
        AskError { place: self.url.to_string(), path: path.to_owned(), fault }
    }

    /// POSTs `body` to `path`, or GETs `path` without one. Takes at most `within`, plus [`tls::diagnose`] if the connection breaks.
    pub(super) async fn send(
        &self,
        path: &str,
        body: Option<Bytes>,
        within: Duration,
    ) -> Result<Reply, AskError> {
        self.ask_within(path, body, Length::Whole, within).await
    }

    /// Asks for `path`, where all that matters stands at the start of an answer that may be of any length.
    pub(super) async fn start_of(&self, path: &str, within: Duration) -> Result<Bytes, AskError> {
        self.ask_within(path, None, Length::Start, within).await.map(|reply| reply.body)
    }

    async fn ask_within(
        &self,
        path: &str,
        body: Option<Bytes>,
        length: Length,
        within: Duration,
    ) -> Result<Reply, AskError> {
        let asked = tokio::time::timeout(within, self.ask(path, body, length)).await;
        let fault = match asked {
            Ok(Ok(reply)) => return Ok(reply),
            Ok(Err(fault)) => tls::diagnose(&self.url, &self.tls, fault).await,
            Err(_) => Fault::Silent(within),
        };
        Err(self.fault(path, fault))
    }

    async fn ask(&self, path: &str, body: Option<Bytes>, length: Length) -> Result<Reply, Fault> {
        let Self { url, tls, shows } = self;
        let mut request = request(url, path, body);
        let shown = match shows {
            Shown::Nothing => None,
            Shown::Secret(header) => match self.secret()? {
                Some(secret) => Some((HeaderName::from_static(header), hidden(&secret)?)),
                None => None,
            },
            Shown::Token(token) => Some((AUTHORIZATION, token.clone())),
        };
        request.headers_mut().extend(shown);
        // Looks the name up, if it is one, in the same time.
        let stream = TcpStream::connect(url.authority()).await.map_err(|error| unreachable(&error))?;
        let reply = if url.is_secure {
            exchange(tls::secured(stream, url, tls).await?, request, length).await
        } else {
            exchange(stream, request, length).await
        };
        match reply {
            // A server that is asked without one says itself what it wants.
            Err(Fault::Refused(words)) if matches!(shows, Shown::Secret(header) if names(&words, header)) => {
                Err(Fault::Secret(words))
            }
            reply => reply,
        }
    }
}

/// A header's value that no log shows.
pub(super) fn hidden(word: &str) -> Result<HeaderValue, Fault> {
    let mut value = HeaderValue::from_str(word).map_err(|error| Fault::Secret(error.to_string()))?;
    value.set_sensitive(true);
    Ok(value)
}

/// True if a text has this header's name.
fn names(words: &str, header: &str) -> bool {
    words.to_ascii_lowercase().contains(header)
}

fn request(url: &Url, path: &str, body: Option<Bytes>) -> Request<Full<Bytes>> {
    let method = if body.is_some() { Method::POST } else { Method::GET };
    Request::builder()
        .method(method)
        .uri(path)
        .header(HOST, url.authority())
        .header(CONTENT_TYPE, "application/json")
        .body(Full::new(body.unwrap_or_default()))
        .expect("paths are written in this module's callers, and a host and its port are a header's value")
}

/// Nobody took the connection.
pub(super) fn unreachable(error: &io::Error) -> Fault {
    // "Connection refused (os error 111)": the number says nothing more.
    let text = error.to_string();
    Fault::Unreachable(text.split(" (os error").next().unwrap_or(&text).to_lowercase())
}

async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    request: Request<Full<Bytes>>,
    length: Length,
) -> Result<Reply, Fault> {
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(broken)?;
    // Dropped with its connection at the end of this function.
    let mut tasks = JoinSet::new();
    tasks.spawn(connection);
    let response = sender.send_request(request).await.map_err(broken)?;
    let (head, body) = response.into_parts();
    match head.status {
        StatusCode::OK => {}
        status if status.is_redirection() => {
            let to = head.headers.get(LOCATION).map(|to| String::from_utf8_lossy(to.as_bytes()));
            return Err(Fault::Redirect(to.unwrap_or_default().chars().take(200).collect()));
        }
        status => {
            let body = Limited::new(body, MOST_WORDS).collect().await;
            return Err(refusal(status, &body.map(|body| body.to_bytes()).unwrap_or_default()));
        }
    }
    let body = if length == Length::Start { start(body).await.map_err(broken)? } else { whole(body).await? };
    Ok(Reply { headers: head.headers, body })
}

/// Classifies a failed exchange. A server that sends a TLS alert, or something other than HTTP, is running.
fn broken(error: hyper::Error) -> Fault {
    match error.source().and_then(|cause| cause.downcast_ref::<io::Error>()) {
        Some(cause) if cause.kind() == io::ErrorKind::InvalidData => Fault::Tls(cause.to_string()),
        Some(cause) => Fault::Broken(cause.to_string()),
        None if error.is_parse() => Fault::not_understood(error),
        None => Fault::Broken(error.to_string()),
    }
}

async fn whole(body: Incoming) -> Result<Bytes, Fault> {
    let body = Limited::new(body, MOST).collect().await.map_err(|error| {
        if error.is::<LengthLimitError>() { Fault::TooLong(MOST) } else { Fault::Broken(error.to_string()) }
    })?;
    Ok(body.to_bytes())
}

async fn start(mut body: Incoming) -> Result<Bytes, hyper::Error> {
    let mut start = BytesMut::new();
    while let Some(frame) = body.frame().await {
        start.extend(frame?.into_data().ok());
        if start.len() >= MOST {
            break;
        }
    }
    Ok(start.freeze())
}

/// The fault for an HTTP error, with the server's own text if it sent any.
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
    use super::*;

    #[test]
    fn an_http_error_keeps_the_servers_text() {
        for (body, expected) in [
            (r#"{"error":"not the leader"}"#, Fault::refused("not the leader")),
            (r#"{"code":14,"message":"unhealthy cluster"}"#, Fault::refused("unhealthy cluster")),
            ("bad\u{1b} certificate\n", Fault::refused("HTTP 400: bad certificate")),
            ("\n", Fault::Status(400)),
        ] {
            assert_eq!(refusal(StatusCode::BAD_REQUEST, body.as_bytes()), expected);
        }
    }
}
