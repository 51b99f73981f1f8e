//! An authenticated NATS client connection that sends requests and collects their replies.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Value, json};
use tokio::time::timeout;

use super::{
    handshake::{Dialer, ServerInfo},
    nkey_auth::User,
};
use crate::{client::line_protocol::LineConnection, driver::Fault};

/// Timeout for the handshake and for each request.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_millis(1_200);
/// Asks every server for its JetStream state.
pub(super) const JSZ: &str = "$SYS.REQ.SERVER.PING.JSZ";
/// Read limit for the replies to one request. Stream reports take about 1 kB per replica, and by default NATS
/// disconnects a client that has more than this pending (`max_pending`).
const MAX_REPLY_BYTES: u64 = 64 << 20;
const MISSING_USER_HINT: &str = "the system account must list the agent's user: start NATS with \
    `chronik-agent exec`, and if you define `accounts`, include $CHRONIK_AGENT_USER in the system account";

/// An authenticated connection.
pub(super) struct Connection {
    lines: LineConnection,
    /// Prefix of reply subjects. All agents share the system account, so it must be unique in the cluster.
    inbox: String,
    /// Sequence number of the latest request on this connection.
    sequence: u64,
    pub(super) info: ServerInfo,
}

/// A message on a subscribed subject.
pub(super) struct Message {
    pub(super) subject: String,
    pub(super) headers: Vec<u8>,
    pub(super) body: Vec<u8>,
}

/// A reply to a `$SYS.REQ.SERVER` request.
#[derive(Debug, Deserialize)]
pub(super) struct Reply<T> {
    server: Sender,
    pub(super) data: T,
}

#[derive(Debug, Deserialize)]
struct Sender {
    name: String,
}

impl Connection {
    /// Connects, and authenticates as `user` if the server has nkey users.
    pub(super) async fn open(dialer: &Dialer, user: Option<&User>) -> Result<Self, Fault> {
        let (lines, info) = dialer.dial(REQUEST_TIMEOUT).await?;

        let mut credentials = Vec::new();
        if let Some(user) = user
            && let Some(nonce) = &info.nonce
        {
            credentials = vec![("nkey", user.name()), ("sig", user.sign(nonce))];
        }
        Self::log_in(lines, info, credentials).await
    }

    /// Connects, and authenticates with a password.
    pub(super) async fn open_as(
        dialer: &Dialer,
        user: &str,
        password: String,
    ) -> Result<Self, Fault> {
        let (lines, info) = dialer.dial(REQUEST_TIMEOUT).await?;
        let credentials = vec![("user", user.to_owned()), ("pass", password)];
        Self::log_in(lines, info, credentials).await
    }

    async fn log_in(
        lines: LineConnection,
        info: ServerInfo,
        credentials: Vec<(&str, String)>,
    ) -> Result<Self, Fault> {
        let mut options = json!({
            "verbose": false,
            "pedantic": false,
            "name": "chronik-agent",
            "lang": "rust",
            "version": env!("CARGO_PKG_VERSION"),
            "protocol": 1,
            "headers": true,
            "no_responders": true,
        });
        for (key, value) in credentials {
            options[key] = value.into();
        }

        let inbox = format!("_INBOX.chronik-agent.{}-{}", info.server_id, info.client_id);
        let mut connection = Self {
            lines,
            inbox,
            sequence: 0,
            info,
        };

        // The server does not acknowledge `CONNECT`, so the `PONG` shows that it has accepted the login.
        let login = format!("CONNECT {options}\r\nPING\r\n");
        connection.lines.send(&login).await?;
        while connection.line().await? != "PONG" {}
        Ok(connection)
    }

    /// Sends a request and returns the first reply.
    pub(super) async fn request<T: DeserializeOwned>(
        &mut self,
        subject: &str,
        body: &Value,
        within: Duration,
    ) -> Result<T, Fault> {
        let reply_to = self.publish(subject, body).await?;
        timeout(within, self.reply(&reply_to))
            .await
            .unwrap_or(Err(Fault::Silent(within)))
    }

    /// Broadcasts a NATS request, and collects the replies of the named `servers` for up to `within`. Returns them
    /// keyed by server name.
    ///
    /// If any reply is missing from the result, do not use this connection again: the timeout may have interrupted a
    /// read.
    pub(super) async fn gather<T: DeserializeOwned>(
        &mut self,
        subject: &str,
        body: &Value,
        servers: &BTreeSet<&str>,
        within: Duration,
    ) -> Result<BTreeMap<String, T>, Fault> {
        let reply_to = self.publish(subject, body).await?;
        let mut replies = BTreeMap::new();

        let receive_all = async {
            while replies.len() < servers.len() {
                let Reply { server, data } = self.reply(&reply_to).await?;
                if servers.contains(server.name.as_str()) {
                    replies.insert(server.name, data);
                }
            }
            Ok::<_, Fault>(())
        };
        match timeout(within, receive_all).await {
            Ok(Err(fault)) => Err(fault),
            // On timeout, keep the replies received so far.
            Ok(Ok(())) | Err(_) => Ok(replies),
        }
    }

    pub(super) async fn subscribe(&mut self, subjects: &[&str]) -> Result<(), Fault> {
        for subject in subjects {
            self.sequence += 1;
            self.lines
                .send(&format!("SUB {subject} {}\r\n", self.sequence))
                .await?;
        }
        Ok(())
    }

    /// Returns all messages that the server has received for the subscriptions so far.
    pub(super) async fn flush(&mut self) -> Result<Vec<Message>, Fault> {
        self.lines.reset_limit(MAX_REPLY_BYTES);
        self.lines.send("PING\r\n").await?;
        let mut messages = Vec::new();
        while let Some(message) = self.message().await? {
            messages.push(message);
        }
        Ok(messages)
    }

    /// Publishes a request and returns its reply subject.
    async fn publish(&mut self, subject: &str, body: &Value) -> Result<String, Fault> {
        if subject.contains(|char: char| char.is_ascii_whitespace()) {
            return Err(Fault::not_understood(format!(
                "{subject:?} is not a valid subject"
            )));
        }

        self.sequence += 1;
        let id = self.sequence;
        let reply_to = format!("{}.{id}", self.inbox);

        let body = body.to_string();
        self.lines.reset_limit(MAX_REPLY_BYTES);
        let request = format!(
            "SUB {reply_to} {id}\r\nPUB {subject} {reply_to} {}\r\n{body}\r\n",
            body.len()
        );
        self.lines.send(&request).await?;
        Ok(reply_to)
    }

    /// Waits for the next message on `reply_to`, and discards all others.
    async fn reply<T: DeserializeOwned>(&mut self, reply_to: &str) -> Result<T, Fault> {
        loop {
            if let Some(message) = self.message().await?
                && message.subject == reply_to
            {
                return decode(&message.headers, &message.body);
            }
        }
    }

    /// Reads the next message, or returns `None` at a `PONG`.
    async fn message(&mut self) -> Result<Option<Message>, Fault> {
        loop {
            let line = self.line().await?;
            let fields: Vec<&str> = line.split_ascii_whitespace().collect();
            let (subject, header_length, length) = match *fields.as_slice() {
                ["MSG", subject, .., length] => (subject, "0", length),
                ["HMSG", subject, .., header_length, length] => (subject, header_length, length),
                ["PING"] => {
                    self.lines.send("PONG\r\n").await?;
                    continue;
                }
                ["PONG"] => return Ok(None),
                _ => continue,
            };

            // The length covers the headers and the body.
            let invalid = || Fault::not_understood("a message has an invalid length");
            let length = length.parse().map_err(|_| invalid())?;
            let payload = self.lines.body(length).await?;
            let header_length = header_length.parse().map_err(|_| invalid())?;
            let (headers, body) = payload
                .split_at_checked(header_length)
                .ok_or_else(invalid)?;

            return Ok(Some(Message {
                subject: subject.to_owned(),
                headers: headers.to_vec(),
                body: body.to_vec(),
            }));
        }
    }

    /// Reads a protocol line, turning `-ERR` into a fault.
    async fn line(&mut self) -> Result<String, Fault> {
        const OPERATIONS: [&str; 6] = ["MSG", "HMSG", "PING", "PONG", "INFO", "+OK"];

        let line = self.lines.line().await?;
        if let Some(error) = line.strip_prefix("-ERR ") {
            let error = error.trim_matches('\'');
            if error.starts_with("Authorization") {
                return Err(Fault::refused(&format!("{error}; {MISSING_USER_HINT}")));
            }
            return Err(Fault::refused(error));
        }

        if !OPERATIONS
            .iter()
            .any(|operation| line.starts_with(operation))
        {
            let excerpt: String = line.chars().take(80).collect();
            return Err(Fault::not_understood(format!(
                "unexpected line {excerpt:?}"
            )));
        }
        Ok(line)
    }
}

/// Decodes a reply, or the error that it carries.
fn decode<T: DeserializeOwned>(headers: &[u8], body: &[u8]) -> Result<T, Fault> {
    #[derive(Deserialize)]
    struct Envelope {
        error: Option<Value>,
    }

    // System subjects have no subscribers in other accounts.
    if headers.starts_with(b"NATS/1.0 503") {
        return Err(Fault::Refused(format!(
            "no responders; {MISSING_USER_HINT}"
        )));
    }

    let envelope: Envelope = serde_json::from_slice(body).map_err(Fault::not_understood)?;
    match envelope.error {
        Some(error) => Err(Fault::refused(
            error["description"].as_str().unwrap_or(&error.to_string()),
        )),
        None => serde_json::from_slice(body).map_err(Fault::not_understood),
    }
}
