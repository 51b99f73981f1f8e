//! Checks whether a server accepts connections.

use std::{io, time::Duration};

use chronik_rules::launch::Reply;
use futures_util::future::join_all;
use tokio::{net::TcpStream, time::timeout};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the best answer of one server's addresses. Without any address, it counts as closed.
pub async fn check(addresses: impl IntoIterator<Item = &str>) -> Reply {
    let answers = join_all(addresses.into_iter().map(connect)).await;

    if answers.contains(&Reply::Open) {
        Reply::Open
    } else if answers.is_empty() || answers.contains(&Reply::Closed) {
        Reply::Closed
    } else {
        Reply::Silent
    }
}

/// Tries one connection to `address`.
pub async fn connect(address: &str) -> Reply {
    match timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await {
        Ok(Ok(_)) => Reply::Open,
        Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => Reply::Closed,
        Ok(Err(_)) | Err(_) => Reply::Silent,
    }
}
