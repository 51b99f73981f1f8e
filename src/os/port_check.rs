//! Checks whether a server accepts connections.

use std::{io, time::Duration};

use chronik_core::launch::Answer;
use futures_util::future::join_all;
use tokio::{net::TcpStream, time::timeout};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the best answer of one server's addresses. Without any address, it counts as closed.
pub(crate) async fn check(addresses: impl IntoIterator<Item = &String>) -> Answer {
    let answers = join_all(addresses.into_iter().map(|address| connect(address))).await;

    if answers.contains(&Answer::Open) {
        Answer::Open
    } else if answers.is_empty() || answers.contains(&Answer::Closed) {
        Answer::Closed
    } else {
        Answer::Silent
    }
}

pub(crate) async fn connect(address: &str) -> Answer {
    match timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await {
        Ok(Ok(_)) => Answer::Open,
        Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => Answer::Closed,
        Ok(Err(_)) | Err(_) => Answer::Silent,
    }
}
