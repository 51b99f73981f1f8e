//! Implements the CLI's HTTP client for the agent's API, over TCP or a Unix socket.

mod early_response;
mod keep_alive;

use std::{
    fs::{self, File},
    io, mem,
    net::IpAddr,
    net::Ipv4Addr,
    net::Ipv6Addr,
    net::SocketAddr,
    path::Path,
    time::Duration,
};

use axum::body::{Body, HttpBody as _};
use bytes::Bytes;
use chronik_core::mode::VoterSource;
use chronik_core::node::PersonName;
use chronik_core::release::OLDEST_RELEASE;
use chronik_node::{
    api::{self, INDEX_HEADER, bootstrap::BootstrapResponse},
    config::HttpAddr,
    storage::api_token::{SYSTEM_FILE, Token},
};
use futures_util::stream::BoxStream;
use http_body_util::BodyExt;
use hyper::{
    Method, Request, StatusCode,
    client::conn::http1,
    header::{AUTHORIZATION, CONTENT_TYPE, FROM, HOST},
};
use hyper_util::rt::TokioIo;
use serde::{Serialize, de::DeserializeOwned};
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt as _},
    net::{TcpStream, UnixStream},
    task::JoinSet,
};

pub(crate) use self::keep_alive::KeepAlive;

use self::{early_response::ReadAfterClose, keep_alive::Connection};

/// The API path for reading the bootstrap decision without side effects. Without `look=true`, the agent would assume
/// that the local server is asking, and record that it has been given the decision.
pub(crate) const BOOTSTRAP_PEEK_PATH: &str = "/v1/bootstrap?look=true";

/// The response timeout, added to any long-poll duration. A loopback request takes a millisecond, but joining many
/// unresponsive addresses takes several seconds.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);

/// A request that waits for the backup store has no time limit, because the agent ends work that stalls. At this interval,
/// the client checks that the agent still responds.
const LIVENESS_INTERVAL: Duration = Duration::from_secs(120);

/// The delay before another attempt to connect to a Unix socket whose queue is full.
const FULL_QUEUE_DELAY: Duration = Duration::from_millis(100);

/// An error from a request to the agent's API.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ClientError {
    /// The connection could not be opened: nothing is listening, or the network blocks it.
    #[error("cannot reach the agent at {at}: {error}: is it running? Set its address with --http")]
    Unreachable {
        /// The agent's address.
        at: HttpAddr,
        /// The operating system's error message.
        error: String,
    },
    /// The connection broke before the response was complete.
    #[error("{}", explain_broken(at, error))]
    Broken {
        /// The agent's address.
        at: HttpAddr,
        /// The underlying HTTP error.
        error: hyper::Error,
    },
    /// The request timed out.
    #[error(
        "the agent at {at} did not answer within {} s: it may be overloaded or paused; \
         if this persists, restart it",
        within.as_secs()
    )]
    Silent {
        /// The agent's address.
        at: HttpAddr,
        /// The timeout that elapsed.
        within: Duration,
    },
    /// The agent returned an error status.
    #[error("the agent at {at} refused {path}: {detail}")]
    Refused {
        /// The agent's address.
        at: HttpAddr,
        /// The request path.
        path: String,
        /// The HTTP status.
        status: u16,
        /// The agent's error message.
        detail: String,
    },
    /// The response could not be parsed: the address belongs to another program or an incompatible version.
    #[error(
        "the response from {at} to {path} is not a chronik-agent response: \
         {error}: set the agent's address with --http, or upgrade an agent that is older than {OLDEST_RELEASE}"
    )]
    NotUnderstood {
        /// The agent's address.
        at: HttpAddr,
        /// The request path.
        path: String,
        /// The parse error.
        error: String,
    },
}

impl ClientError {
    /// Returns true if a retry may succeed, because the agent may be starting, stopping or restarting, or its disk may
    /// be full.
    pub(crate) fn is_transient(&self) -> bool {
        match self {
            Self::Unreachable { .. } | Self::Silent { .. } => true,
            Self::Broken { error, .. } => body_error(error).is_none(),
            Self::Refused { status, .. } => *status == StatusCode::SERVICE_UNAVAILABLE,
            Self::NotUnderstood { .. } => false,
        }
    }
}

/// A successful response from the agent.
#[derive(Debug)]
pub(crate) struct RawApiResponse {
    /// The `X-Chronik-Index` header, if there is one.
    pub(crate) index: Option<u64>,
    /// The response body.
    pub(crate) body: Bytes,
}

/// A successful response whose body is unread, and its connection, which closes when it is dropped.
type OpenResponse = (hyper::Response<hyper::body::Incoming>, Connection);

/// A client of the agent at one address.
#[derive(Debug, Clone)]
pub(crate) struct Client {
    addr: HttpAddr,
    token: Option<Token>,
    keep_alive: Option<KeepAlive>,
}

impl Client {
    pub(crate) fn new(at: HttpAddr, token: Option<Token>) -> Self {
        // The address may be shared with an agent that listens on all interfaces, which is then reached over loopback.
        let at = match at {
            HttpAddr::Tcp(addr) if addr.ip().is_unspecified() => {
                let loopback: IpAddr = if addr.is_ipv4() {
                    Ipv4Addr::LOCALHOST.into()
                } else {
                    Ipv6Addr::LOCALHOST.into()
                };
                HttpAddr::Tcp(SocketAddr::new(loopback, addr.port()))
            }
            at @ (HttpAddr::Tcp(_) | HttpAddr::Unix(_)) => at,
        };

        Self {
            addr: at,
            token,
            keep_alive: None,
        }
    }

    /// Sends the `GET` and `PUT` requests over one connection. A `PUT` fails if the agent closes it just then, so the caller
    /// must repeat those.
    pub(crate) fn with_keep_alive(self, keep_alive: &KeepAlive) -> Self {
        Self {
            keep_alive: Some(keep_alive.clone()),
            ..self
        }
    }

    /// Sends a `GET` request. `wait` is the long-poll duration requested in `path`, and extends the timeout.
    pub(crate) async fn get(
        &self,
        path: &str,
        wait: Duration,
    ) -> Result<RawApiResponse, ClientError> {
        self.request(Method::GET, path, Bytes::new(), wait).await
    }

    /// Sends a `GET` request without long polling and parses the JSON response.
    pub(crate) async fn get_json<T: DeserializeOwned>(&self, path: &str) -> Result<T, ClientError> {
        self.parse(path, &self.get(path, Duration::ZERO).await?)
    }

    /// Fetches the descriptions of the hosts for a table on a terminal. Returns `None` for any other output, which
    /// scripts read, and if the request fails.
    pub(crate) async fn hosts_for(&self, is_terminal: bool) -> Option<api::hosts::Hosts> {
        if !is_terminal {
            return None;
        }
        Box::pin(self.get_json("/v1/hosts")).await.ok()
    }

    /// Fetches the bootstrap decision without side effects: the agent does not record that the local server has been
    /// given the decision.
    pub(crate) async fn peek_bootstrap(&self) -> Result<BootstrapResponse, ClientError> {
        self.get_json(BOOTSTRAP_PEEK_PATH).await
    }

    /// Returns whose list of voters counts.
    pub(crate) async fn voter_source(&self) -> Result<VoterSource, ClientError> {
        let quorum: api::Quorum = self.get_json("/v1/quorum").await?;
        Ok(quorum.voter_source)
    }

    pub(crate) async fn post<T: DeserializeOwned>(
        &self,
        path: &str,
        request: &impl Serialize,
    ) -> Result<T, ClientError> {
        self.parse(path, &self.post_bytes(path, to_json_body(request)).await?)
    }

    /// Sends a `POST` request with a raw body, which may be empty.
    pub(crate) async fn post_bytes(
        &self,
        path: &str,
        body: Bytes,
    ) -> Result<RawApiResponse, ClientError> {
        self.request(Method::POST, path, body, Duration::ZERO).await
    }

    /// Sends an empty `POST` request that may take `extra` longer than usual.
    pub(crate) async fn post_within(
        &self,
        path: &str,
        extra: Duration,
    ) -> Result<RawApiResponse, ClientError> {
        self.request(Method::POST, path, Bytes::new(), extra).await
    }

    /// Sends a request that waits for the backup store.
    pub(crate) async fn request_slow(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> Result<RawApiResponse, ClientError> {
        self.while_responsive(self.request(method, path, body, Duration::MAX))
            .await?
    }

    /// Awaits `work` without a time limit, but fails once a periodic liveness probe times out.
    async fn while_responsive<T>(&self, work: impl Future<Output = T>) -> Result<T, ClientError> {
        let silence = async {
            loop {
                tokio::time::sleep(LIVENESS_INTERVAL).await;
                let probe = self.get("/livez", LIVENESS_INTERVAL).await;
                if let Err(error @ ClientError::Silent { .. }) = probe {
                    return error;
                }
            }
        };

        tokio::select! {
            done = Box::pin(work) => Ok(done),
            error = Box::pin(silence) => Err(error),
        }
    }

    /// Sends a `POST` request during which the agent may transfer a backup, or wait for slow checks.
    pub(crate) async fn post_slow<T: DeserializeOwned>(
        &self,
        path: &str,
        request: &impl Serialize,
    ) -> Result<T, ClientError> {
        let body = to_json_body(request);
        let response = self.request_slow(Method::POST, path, body).await?;
        self.parse(path, &response)
    }

    /// Streams `data` in a `POST` request. An error in `data` aborts the request, so the agent never takes it as complete.
    pub(crate) async fn upload<T: DeserializeOwned>(
        &self,
        path: &str,
        data: BoxStream<'static, io::Result<Bytes>>,
    ) -> Result<T, ClientError> {
        let sent = self.send(Method::POST, path, Body::from_stream(data), Duration::MAX);
        self.parse(path, &self.while_responsive(sent).await??)
    }

    /// Sends a `POST` request, and streams the response into `file`. There is no time limit while the agent responds to
    /// liveness probes. After a failure, `file` may hold a part of the response.
    pub(crate) async fn download(
        &self,
        path: &str,
        request: &impl Serialize,
        file: File,
    ) -> io::Result<()> {
        let mut file = tokio::fs::File::from_std(file);
        let transfer = async {
            let connection = self.connect().await.map_err(io::Error::other)?;
            let (mut response, _connection) = self
                .exchange(connection, Method::POST, path, to_json_body(request).into())
                .await
                .map_err(io::Error::other)?;

            while let Some(frame) = response.frame().await {
                let frame = frame.map_err(|_| {
                    io::Error::other("the agent broke off the transfer; its log says why")
                })?;
                file.write_all(&frame.into_data().unwrap_or_default())
                    .await?;
            }
            file.flush().await
        };

        self.while_responsive(transfer)
            .await
            .map_err(io::Error::other)?
    }

    pub(crate) async fn put<T: DeserializeOwned>(
        &self,
        path: &str,
        request: &impl Serialize,
    ) -> Result<T, ClientError> {
        let body = to_json_body(request);
        let response = self
            .request(Method::PUT, path, body, Duration::ZERO)
            .await?;
        self.parse(path, &response)
    }

    pub(crate) async fn delete<T: DeserializeOwned>(&self, path: &str) -> Result<T, ClientError> {
        let response = self
            .request(Method::DELETE, path, Bytes::new(), Duration::ZERO)
            .await?;
        self.parse(path, &response)
    }

    /// Parses the JSON response from `path`.
    pub(crate) fn parse<T: DeserializeOwned>(
        &self,
        path: &str,
        response: &RawApiResponse,
    ) -> Result<T, ClientError> {
        serde_json::from_slice(&response.body)
            .map_err(|error| self.invalid_response(path, error.to_string()))
    }

    pub(crate) fn invalid_response(&self, path: &str, error: String) -> ClientError {
        ClientError::NotUnderstood {
            at: self.addr.clone(),
            path: path.to_owned(),
            error,
        }
    }

    async fn request(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
        wait: Duration,
    ) -> Result<RawApiResponse, ClientError> {
        self.send(method, path, body.into(), wait).await
    }

    /// Sends one request and reads the whole response, within `wait` plus the response timeout.
    async fn send(
        &self,
        method: Method,
        path: &str,
        body: Body,
        wait: Duration,
    ) -> Result<RawApiResponse, ClientError> {
        let within = wait.saturating_add(RESPONSE_TIMEOUT);
        let response = async {
            let can_reuse = method == Method::GET || method == Method::PUT;
            let keep_alive = self.keep_alive.as_ref().filter(|_idle| can_reuse);
            let mut body = body;

            if let Some(keep_alive) = keep_alive
                && let Some(idle) = keep_alive.take().await
            {
                let sent = self.send_on(idle, method.clone(), path, mem::take(&mut body));
                match sent.await {
                    // A busy agent closes idle connections. A `GET` has no body, so it can be sent again.
                    Err(ClientError::Broken { .. }) if method == Method::GET => {}
                    response => return response,
                }
            }

            let connection = self.connect().await?;
            self.send_on(connection, method, path, body).await
        };

        match tokio::time::timeout(within, response).await {
            Ok(result) => result,
            Err(_timed_out) => Err(ClientError::Silent {
                at: self.addr.clone(),
                within,
            }),
        }
    }

    /// Sends one request on `connection`, reads the whole response, and keeps the connection if this client does.
    async fn send_on(
        &self,
        connection: Connection,
        method: Method,
        path: &str,
        body: Body,
    ) -> Result<RawApiResponse, ClientError> {
        let (response, connection) = self.exchange(connection, method, path, body).await?;
        let index = response.headers().get(INDEX_HEADER);
        let index = index.and_then(|index| index.to_str().ok()?.parse().ok());
        let body = response.into_body().collect().await;
        let body = body.map_err(|error| self.broken(error))?.to_bytes();

        if let Some(keep_alive) = &self.keep_alive {
            keep_alive.put(connection);
        }
        Ok(RawApiResponse { index, body })
    }

    async fn connect(&self) -> Result<Connection, ClientError> {
        match &self.addr {
            HttpAddr::Tcp(addr) => {
                let stream = TcpStream::connect(addr)
                    .await
                    .map_err(|error| self.unreachable(&error))?;
                self.handshake(stream).await
            }
            HttpAddr::Unix(socket) => {
                let stream = connect_unix(socket)
                    .await
                    .map_err(|error| self.unreachable(&error))?;
                self.handshake(stream).await
            }
        }
    }

    /// Starts HTTP on `stream`. A task drives the connection until it is dropped.
    async fn handshake(
        &self,
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    ) -> Result<Connection, ClientError> {
        let (sender, io) = http1::handshake(TokioIo::new(ReadAfterClose(stream)))
            .await
            .map_err(|error| self.broken(error))?;

        let mut task = JoinSet::new();
        task.spawn(io);
        Ok(Connection {
            sender,
            _task: task,
        })
    }

    fn broken(&self, error: hyper::Error) -> ClientError {
        ClientError::Broken {
            at: self.addr.clone(),
            error,
        }
    }

    fn unreachable(&self, error: &io::Error) -> ClientError {
        // Drop the error number from messages such as "Connection refused (os error 111)"; it adds nothing.
        let text = error.to_string();
        let text = text
            .split(" (os error")
            .next()
            .unwrap_or(&text)
            .to_lowercase();
        ClientError::Unreachable {
            at: self.addr.clone(),
            error: text,
        }
    }

    /// Sends a request, and returns the unread response if its status is 200. Any other status becomes an error.
    async fn exchange(
        &self,
        mut connection: Connection,
        method: Method,
        path: &str,
        body: Body,
    ) -> Result<OpenResponse, ClientError> {
        let request = self.build_request(method, path, body);
        let response = connection.sender.send_request(request).await;
        let response = response.map_err(|error| self.broken(error))?;
        let status = response.status();
        if status == StatusCode::OK {
            return Ok((response, connection));
        }

        let body = response.into_body().collect().await;
        let body = body.map_err(|error| self.broken(error))?.to_bytes();
        let problem: api::Problem = serde_json::from_slice(&body)
            .map_err(|_| self.invalid_response(path, format!("status {status}")))?;

        let is_local = matches!(self.addr, HttpAddr::Tcp(addr) if addr.ip().is_loopback());
        let lacks_token = status == StatusCode::UNAUTHORIZED && is_local && self.token.is_none();
        // If the installation's token file could not be used, the reason for that replaces the agent's message.
        let detail = if lacks_token {
            explain_system_token().unwrap_or(problem.detail)
        } else {
            problem.detail
        };
        Err(ClientError::Refused {
            at: self.addr.clone(),
            path: path.to_owned(),
            status: status.as_u16(),
            detail,
        })
    }

    fn build_request(&self, method: Method, path: &str, body: Body) -> Request<Body> {
        let host = match &self.addr {
            HttpAddr::Tcp(addr) => addr.to_string(),
            HttpAddr::Unix(_) => "localhost".to_owned(),
        };
        let is_change = method != Method::GET;
        let mut request = Request::builder()
            .method(method)
            .uri(path)
            .header(HOST, host);

        // The `From` header tells the agent which person has asked for the change.
        if is_change && let Some(person) = operator_name() {
            request = request.header(FROM, person.as_str().as_bytes());
        }

        // Only an upload has no known length.
        request = match body.size_hint().exact() {
            Some(0) => request,
            Some(_) => request.header(CONTENT_TYPE, "application/json"),
            None => request.header(CONTENT_TYPE, "application/octet-stream"),
        };

        if let Some(token) = &self.token {
            request = request.header(AUTHORIZATION, token.bearer());
        }
        request.body(body).expect("request paths are URL-encoded")
    }
}

/// Connects to a Unix socket. While its queue is full, as that of a frozen agent soon is, this waits as TCP does. An
/// error would suggest that no agent is running.
async fn connect_unix(socket: &Path) -> io::Result<UnixStream> {
    loop {
        match UnixStream::connect(socket).await {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                tokio::time::sleep(FULL_QUEUE_DELAY).await;
            }
            result => return result,
        }
    }
}

/// Returns the error of an upload's source, if that is what ended the request.
fn body_error(error: &hyper::Error) -> Option<&axum::Error> {
    std::error::Error::source(error)?.downcast_ref()
}

fn explain_broken(at: &HttpAddr, error: &hyper::Error) -> String {
    match body_error(error) {
        Some(cause) => cause.to_string(),
        None => format!(
            "the agent at {at} closed the connection before completing its response: \
             {error}: did it stop?"
        ),
    }
}

/// Returns the reason why the token that the installation created was not sent, and the fix. Returns `None` if
/// the file can be opened, or if it fails for another reason than permissions and the host's configuration does not
/// name it.
fn explain_system_token() -> Option<String> {
    let Err(error) = File::open(SYSTEM_FILE) else {
        return None;
    };
    let is_configured = || {
        fs::read_to_string("/etc/chronik-agent.toml")
            .is_ok_and(|config| config.contains(SYSTEM_FILE))
    };

    let cause = if error.kind() == io::ErrorKind::PermissionDenied {
        "this user cannot read: run the command as root"
    } else if is_configured() {
        "is missing: create it again, as under \"Restrict changes\" in install.md"
    } else {
        return None;
    };
    Some(format!(
        "this request needs the token in {SYSTEM_FILE}, which {cause}"
    ))
}

fn to_json_body(request: &impl Serialize) -> Bytes {
    serde_json::to_vec(request)
        .expect("requests have only string keys")
        .into()
}

/// Returns `path` with `pairs` appended as a URL-encoded query string.
pub(crate) fn with_query<'a>(
    path: &str,
    pairs: impl IntoIterator<Item = (&'a str, String)>,
) -> String {
    let mut query = form_urlencoded::Serializer::new(String::new());
    query.extend_pairs(pairs);
    match query.finish().as_str() {
        "" => path.to_owned(),
        query => format!("{path}?{query}"),
    }
}

/// Returns the login name of the user running the command, which the agent records with manual interventions such as a
/// bootstrap override.
fn operator_name() -> Option<PersonName> {
    let names = ["SUDO_USER", "USER", "LOGNAME"]
        .into_iter()
        .filter_map(std::env::var_os);
    names.filter_map(|name| name.to_str()?.parse().ok()).next()
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use tokio::io::{AsyncBufReadExt as _, BufReader};

    use super::*;

    /// Sends three `GET` requests to a server that closes a connection on receiving a request beyond
    /// `responses_per_connection`, and returns the number of connections.
    async fn count_connections(responses_per_connection: usize) -> usize {
        let temp = tempfile::tempdir().unwrap();
        let socket = temp.path().join("api");
        let listener = tokio::net::UnixListener::bind(&socket).unwrap();
        let client = Client::new(HttpAddr::Unix(socket), None);
        let client = client.with_keep_alive(&KeepAlive::default());

        let mut connections = 0;
        let serve = async {
            loop {
                let (stream, _) = listener.accept().await.unwrap();
                connections += 1;
                respond(stream, responses_per_connection).await;
            }
        };
        let ask = async {
            for _ in 0..3 {
                client.get("/livez", Duration::ZERO).await.unwrap();
            }
        };
        tokio::select! {
            () = serve => {}
            () = Box::pin(ask) => {}
        }
        connections
    }

    async fn respond(mut stream: UnixStream, responses: usize) {
        let (reader, mut writer) = stream.split();
        let mut lines = BufReader::new(reader).lines();

        let mut sent = 0;
        while let Some(line) = lines.next_line().await.unwrap() {
            if !line.is_empty() {
                continue;
            }
            if sent == responses {
                return;
            }

            let response = b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok";
            writer.write_all(response).await.unwrap();
            sent += 1;
        }
    }

    #[tokio::test]
    async fn reads_share_a_connection() {
        assert_eq!(count_connections(3).await, 1);
    }

    #[tokio::test]
    async fn read_is_repeated_if_the_agent_closes_the_kept_connection() {
        assert_eq!(count_connections(1).await, 3);
    }

    #[tokio::test]
    async fn frozen_agent_with_a_full_queue_is_not_taken_for_a_stopped_one() {
        let temp = tempfile::tempdir().unwrap();
        let socket = temp.path().join("api");
        let listener = UnixListener::bind(&socket).unwrap();
        rustix::net::listen(&listener, 0).unwrap();
        let _queued = UnixStream::connect(&socket).await.unwrap();
        let client = Client::new(HttpAddr::Unix(socket), None);

        let frozen = tokio::time::timeout(2 * FULL_QUEUE_DELAY, client.connect()).await;
        assert!(frozen.is_err(), "the client must keep waiting");

        drop(listener);
        let stopped = client.connect().await;
        assert!(matches!(stopped, Err(ClientError::Unreachable { .. })));
    }
}
