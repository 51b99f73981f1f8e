//! A ZooKeeper client port, plain or TLS, and its four-letter-word commands.

use std::{fmt, time::Duration};

use crate::{
    client::{
        line_protocol::LineConnection,
        tls::{self, TlsFiles},
        url::{Schemes, Url},
    },
    driver::{Fault, PROBE_TIMEOUT, ServerRequestError},
};

/// `tls://HOST:PORT` selects TLS. A plain port is written without a scheme.
pub(super) const SCHEMES: Schemes = Schemes {
    plain: "tcp",
    secure: "tls",
    port: 2181,
};
/// Read limit per connection: ten times the configuration of a hundred members.
const MAX_BYTES: u64 = 64 << 10;
/// The reply to any command while the server is starting or has no quorum.
const NOT_SERVING: &str = "This ZooKeeper instance is not currently serving requests";

/// One server's client port.
#[derive(Debug, Clone)]
pub(super) struct ZooKeeperClient {
    pub(super) url: Url,
    pub(super) files: TlsFiles,
}

impl ZooKeeperClient {
    /// Runs a four-letter word on a new connection.
    pub(super) async fn four_letter_command(
        &self,
        word: &str,
        within: Duration,
    ) -> Result<String, ServerRequestError> {
        let reply = match tokio::time::timeout(within, self.run(word)).await {
            Ok(reply) => reply,
            Err(_) if self.url.is_secure => Err(Fault::Silent(within)),
            // A plain request may have timed out because the port uses TLS. Such a port keeps waiting, because four
            // letters are shorter than a TLS record header.
            Err(_) => {
                let url = Url {
                    schemes: SCHEMES,
                    ..self.url.clone()
                };
                Err(tls::diagnose(&url, &self.files, Fault::Silent(within)).await)
            }
        };
        reply.map_err(|fault| self.fault(word, fault))
    }

    /// Sends `word` on a new connection and returns the whole reply, without an overall timeout. A reply that says that
    /// the server is not serving, or that the command is not allowed, becomes an error.
    async fn run(&self, word: &str) -> Result<String, Fault> {
        let mut stream = self.connect().await?;
        let exchange = async {
            stream.send(word).await?;
            stream.read_until_closed().await
        };
        let reply = match exchange.await {
            Ok(reply) => reply,
            // A running server drops a plain connection in these two cases. `Broken` would count it as down, whereas
            // `Refused` leaves its state unknown.
            Err(Fault::Broken(error)) if !self.url.is_secure => {
                return Err(Fault::Refused(format!(
                    "{error}; if the port requires TLS, use tls:// in --server, otherwise check \
                     maxClientCnxns"
                )));
            }
            Err(fault) => return Err(fault),
        };

        let reply = String::from_utf8_lossy(&reply).into_owned();
        if reply.starts_with(NOT_SERVING) {
            return Err(Fault::Leaderless);
        }
        if reply.contains("is not in the whitelist") {
            let error = reply.trim_end().trim_end_matches('.');
            return Err(Fault::refused(&format!(
                "{error}; set `4lw.commands.whitelist=srvr,conf` in zoo.cfg"
            )));
        }
        Ok(reply)
    }

    pub(super) async fn connect(&self) -> Result<LineConnection, Fault> {
        // A dead host must not use up the longer timeout that a slow server gets.
        let stream = tokio::time::timeout(PROBE_TIMEOUT, LineConnection::open(&self.url)).await;
        let mut stream = stream.unwrap_or(Err(Fault::Silent(PROBE_TIMEOUT)))?;
        stream.reset_limit(MAX_BYTES);
        if self.url.is_secure {
            Box::pin(stream.upgrade_to_tls(&self.url, &self.files)).await
        } else {
            Ok(stream)
        }
    }

    /// Wraps `fault`, the reason why a request failed, in an error that also names the server's address and the
    /// request.
    pub(super) fn fault(&self, request: &str, fault: Fault) -> ServerRequestError {
        ServerRequestError {
            place: self.to_string(),
            path: format!(" ({request})"),
            fault,
        }
    }
}

impl fmt::Display for ZooKeeperClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.url.is_secure {
            self.url.fmt(f)
        } else {
            f.write_str(&self.url.authority())
        }
    }
}
