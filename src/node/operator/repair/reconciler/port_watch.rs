//! Notices between two polls that the local server has closed or reopened its port, so that a crash is reported at once.

use std::{net::SocketAddr, time::Duration};

use chronik_os::listening_socket::is_listening;
use chronik_servers::StatusLink;

/// Interval between checks. With gossip, the whole cluster then learns of a crash within a second.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Watches the port at which the driver polls the server, or the connection on which the server reports.
///
/// It has no effect until the port was seen open after a successful poll. A server in another network namespace or on
/// another host, or a kernel without the query, therefore leaves the detection to the polls.
#[derive(Debug)]
pub(super) struct PortWatch {
    /// `HOST:PORT`, until the first successful poll.
    unresolved: Option<String>,
    addr: Option<SocketAddr>,
    reports: Option<StatusLink>,
    is_open: bool,
}

impl PortWatch {
    /// Creates a watch for a driver's address, which is a URL or `HOST:PORT`.
    pub(super) fn new(place: &str, reports: Option<StatusLink>) -> Self {
        let authority = place.split_once("://").map_or(place, |(_, rest)| rest);
        Self {
            unresolved: Some(authority.to_owned()),
            addr: None,
            reports,
            is_open: false,
        }
    }

    /// Records that the server has just answered a poll.
    pub(super) async fn record_answer(&mut self) {
        if let Some(authority) = self.unresolved.take() {
            let mut addrs = tokio::net::lookup_host(authority)
                .await
                .into_iter()
                .flatten();
            self.addr = addrs.find(|addr| is_listening(*addr).unwrap_or(false));
        }
        self.is_open = !self.is_closed();
    }

    /// Returns true if the server had its port open and has closed it.
    pub(super) fn is_closed(&self) -> bool {
        if self.reports.as_ref().is_some_and(StatusLink::is_closed) {
            return true;
        }
        self.addr
            .is_some_and(|addr| matches!(is_listening(addr), Ok(false)))
    }

    /// Completes when the port closes or opens again.
    pub(super) async fn changed(&mut self) {
        if self.addr.is_none() && self.reports.is_none() {
            return std::future::pending().await;
        }
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let is_open = !self.is_closed();
            if is_open != self.is_open {
                self.is_open = is_open;
                return;
            }
        }
    }
}
