//! Opens a connection to the NATS client port, up to the server's `INFO` line and the TLS handshake.
//!
//! A server normally sends `INFO` in plain text and then upgrades to TLS. With `handshake_first` it sends nothing
//! before the handshake, so it looks like a stalled server until the client speaks.

use std::{
    pin::pin,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use serde::Deserialize;
use tokio::time::{sleep, timeout};

use crate::{
    admin_credential,
    client::{line_protocol::LineConnection, tls::TlsFiles, url::Url},
    driver::Fault,
};

/// Time to wait for a plain `INFO` before also trying a TLS handshake, which some NATS servers expect first. A healthy
/// server sends it as soon as it accepts.
const TLS_FIRST_DELAY: Duration = Duration::from_millis(250);

/// The server's `INFO` line.
#[derive(Debug, Deserialize)]
pub(super) struct ServerInfo {
    pub(super) server_id: String,
    pub(super) server_name: String,
    pub(super) version: String,
    /// The id that the server gave to this connection, unique among its connections.
    pub(super) client_id: u64,
    #[serde(default)]
    pub(super) cluster: String,
    pub(super) host: String,
    pub(super) port: u16,
    /// The challenge to sign; present if the server has nkey users.
    pub(super) nonce: Option<String>,
    #[serde(default)]
    tls_required: bool,
    #[serde(default)]
    tls_available: bool,
}

/// Connects to one server and detects the order of its handshake.
#[derive(Debug)]
pub(super) struct Dialer {
    pub(super) url: Url,
    pub(super) files: TlsFiles,
    /// True if the server expects the TLS handshake before `INFO`. This is remembered because the server logs an error
    /// for each attempt in the wrong order.
    is_tls_first: AtomicBool,
}

impl Dialer {
    pub(super) fn new(url: Url, files: TlsFiles) -> Self {
        Self {
            url,
            files,
            is_tls_first: AtomicBool::new(false),
        }
    }

    /// Reads `--server-secret-file`, if it is set.
    pub(super) fn password(&self) -> Result<Option<String>, Fault> {
        let path = self.files.secret.as_deref();
        path.map(admin_credential::read).transpose()
    }

    /// Connects, reads the server's `INFO`, and sets up TLS in the order that the server expects.
    pub(super) async fn dial(
        &self,
        within: Duration,
    ) -> Result<(LineConnection, ServerInfo), Fault> {
        let mut timeout_fault = Fault::Silent(within);
        let attempts = Box::pin(self.try_both_orders(&mut timeout_fault));
        let result = timeout(within, attempts).await;
        result.unwrap_or(Err(timeout_fault))
    }

    /// Waits for a plain `INFO`, and tries the TLS handshake first on a second connection if none arrives soon. If that
    /// fails, its error is stored in `timeout_fault`, for the caller to report if the wait times out.
    async fn try_both_orders(
        &self,
        timeout_fault: &mut Fault,
    ) -> Result<(LineConnection, ServerInfo), Fault> {
        // If TLS first worked last time, it is tried at once. After a failure, the order is detected anew.
        if self.is_tls_first.load(Ordering::Relaxed)
            && let Ok(opened) = self.try_tls_first().await
        {
            return Ok(opened);
        }
        self.is_tls_first.store(false, Ordering::Relaxed);

        let mut lines = LineConnection::open(&self.url).await?;
        let info = {
            let mut plain_info = pin!(read_info(&mut lines));
            let fallback = async {
                sleep(TLS_FIRST_DELAY).await;
                self.try_tls_first().await
            };
            tokio::select! {
                info = &mut plain_info => info?,
                opened = fallback => match opened {
                    Ok(opened) => return Ok(opened),
                    // The fallback also fails on a server that is merely slow, so its error counts only if no INFO
                    // arrives.
                    Err(fault) => {
                        *timeout_fault = fault.clone();
                        plain_info.await.map_err(|_| fault)?
                    }
                },
            }
        };

        self.upgrade(lines, info).await
    }

    /// Opens a connection with the TLS handshake before `INFO`, and remembers that order if it works. With a plain URL
    /// it never succeeds: once the server reacts to plain text, it returns an error that advises `tls://`.
    async fn try_tls_first(&self) -> Result<(LineConnection, ServerInfo), Fault> {
        let mut lines = LineConnection::open(&self.url).await?;
        if !self.url.is_secure {
            // A server that expects a handshake hangs up on plain text, whereas a stalled one does not react.
            lines.send("PING\r\n").await?;
            lines.line().await.ok();
            let problem =
                "the server sends no INFO; if it sets handshake_first, use tls:// in --server";
            return Err(Fault::Tls(problem.to_owned()));
        }

        lines = lines.upgrade_to_tls(&self.url, &self.files).await?;
        let info = read_info(&mut lines).await?;
        self.is_tls_first.store(true, Ordering::Relaxed);
        Ok((lines, info))
    }

    /// Starts TLS after a plain `INFO` if the URL asks for it. Fails if the URL and the server disagree.
    async fn upgrade(
        &self,
        lines: LineConnection,
        info: ServerInfo,
    ) -> Result<(LineConnection, ServerInfo), Fault> {
        if !self.url.is_secure {
            if info.tls_required {
                let problem = "the server requires TLS; use tls:// in --server";
                return Err(Fault::Tls(problem.to_owned()));
            }
            return Ok((lines, info));
        }

        if !info.tls_required && !info.tls_available {
            let problem = "the server does not offer TLS; use nats:// in --server";
            return Err(Fault::Tls(problem.to_owned()));
        }
        let lines = lines.upgrade_to_tls(&self.url, &self.files).await?;
        Ok((lines, info))
    }
}

async fn read_info(lines: &mut LineConnection) -> Result<ServerInfo, Fault> {
    let line = lines.line().await?;
    let Some(json) = line.strip_prefix("INFO ") else {
        let excerpt: String = line.chars().take(80).collect();
        return Err(Fault::NotUnderstood(format!(
            "expected INFO, got {excerpt:?}"
        )));
    };
    serde_json::from_str(json).map_err(Fault::not_understood)
}
