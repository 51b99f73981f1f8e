//! Sends the request of an HTTP check.

use bytes::Bytes;
use http_body_util::Empty;
use hyper::{
    Request, StatusCode,
    client::conn::http1,
    header::{CONNECTION, HOST, USER_AGENT},
};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};

const PRODUCT: &str = concat!("chronik-agent/", env!("CARGO_PKG_VERSION"));

/// Sends `GET path`, and returns the status. It follows no redirect, and reads no body.
pub(super) async fn get(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    host: &str,
    path: &str,
) -> Result<StatusCode, String> {
    let request = Request::get(path)
        .header(HOST, host)
        .header(USER_AGENT, PRODUCT)
        .header(CONNECTION, "close");
    let request = request
        .body(Empty::<Bytes>::new())
        .map_err(|error| error.to_string())?;
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream))
        .await
        .map_err(|error| error.to_string())?;

    let drive_connection = async {
        // The response reports any error of the connection.
        connection.await.ok();
        std::future::pending().await
    };
    let response = tokio::select! {
        response = sender.send_request(request) => response,
        never = drive_connection => never,
    };

    let response = response.map_err(|error| error.to_string())?;
    Ok(response.status())
}
