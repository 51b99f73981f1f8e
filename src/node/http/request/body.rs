//! Reads JSON request bodies with a size limit and a timeout. Error responses show an example of the expected body.

use std::{io, time::Duration};

use axum::{
    body::{Body, to_bytes},
    http::{
        HeaderMap, StatusCode,
        header::{CONTENT_LENGTH, CONTENT_TYPE},
    },
};
use bytes::Bytes;
use chronik_providers::text;
use futures_util::{
    StreamExt as _, TryStreamExt as _,
    stream::{self, BoxStream},
};
use serde::de::DeserializeOwned;

use crate::http::{
    limits::{BODY_TIMEOUT, MAX_BODY_BYTES},
    response::problem::Problem,
};

/// Length limit of a parser error, which may quote most of the body.
const MAX_ERROR_LEN: usize = 600;
/// The longest pause in an upload, whose sender may itself be reading from a store.
const UPLOAD_STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// Reads and parses a JSON request body. `hint` is an example of a valid body, which is included in error responses.
pub(crate) async fn read_json<T: DeserializeOwned>(
    headers: &HeaderMap,
    body: Body,
    hint: &str,
) -> Result<T, Problem> {
    require_type(headers, "application/json")?;
    parse_json(headers, body, hint).await
}

/// The same for any content type. The caller must have another defence against cross-site requests.
pub(crate) async fn parse_json<T: DeserializeOwned>(
    headers: &HeaderMap,
    body: Body,
    hint: &str,
) -> Result<T, Problem> {
    let body = receive(headers, body, hint).await?;

    let parsed = text::decode(&body).and_then(|body| Ok(serde_json::from_str(&body)?));
    parsed.map_err(|error| {
        let error = error.to_string();
        Problem::bad_request(format!(
            "cannot read the body: {}; {hint}",
            text::abridged(&error, MAX_ERROR_LEN)
        ))
    })
}

/// Streams a body of any size. It ends with an error if the client disconnects or stalls.
pub(crate) fn read_upload(
    headers: &HeaderMap,
    body: Body,
) -> Result<BoxStream<'static, io::Result<Bytes>>, Problem> {
    require_type(headers, "application/octet-stream")?;

    let chunks = stream::try_unfold(body.into_data_stream(), |mut chunks| async {
        let chunk = tokio::time::timeout(UPLOAD_STALL_TIMEOUT, chunks.try_next()).await?;
        let chunk = chunk.map_err(io::Error::other)?;
        Ok(chunk.map(|chunk| (chunk, chunks)))
    });
    Ok(chunks.fuse().boxed())
}

/// Rejects a body that has another media type. This prevents cross-site request forgery, because browsers send some
/// other content types cross-origin without a CORS preflight.
fn require_type(headers: &HeaderMap, expected: &str) -> Result<(), Problem> {
    let content_type = headers
        .get(CONTENT_TYPE)
        .and_then(|value| value.to_str().ok())
        .unwrap_or("");
    let kind = content_type.split(';').next().unwrap_or("").trim();
    if kind.eq_ignore_ascii_case(expected) {
        return Ok(());
    }

    Err(Problem::new(
        StatusCode::UNSUPPORTED_MEDIA_TYPE,
        format!("the body is declared as {kind:?}: send `Content-Type: {expected}`"),
    ))
}

/// Reads the whole body, within the limits on its size and on time.
async fn receive(headers: &HeaderMap, body: Body, hint: &str) -> Result<Bytes, Problem> {
    let too_large = || {
        Problem::new(
            StatusCode::PAYLOAD_TOO_LARGE,
            format!("the body is larger than {MAX_BODY_BYTES} bytes: {hint}"),
        )
    };

    let declared = headers
        .get(CONTENT_LENGTH)
        .and_then(|length| length.to_str().ok()?.parse::<usize>().ok());
    if declared.is_some_and(|declared| declared > MAX_BODY_BYTES) {
        return Err(too_large());
    }

    let Ok(read) = tokio::time::timeout(BODY_TIMEOUT, to_bytes(body, MAX_BODY_BYTES)).await else {
        let detail = format!(
            "the body did not arrive within {} s",
            BODY_TIMEOUT.as_secs()
        );
        return Err(Problem::new(StatusCode::REQUEST_TIMEOUT, detail));
    };

    // An oversized body without a declared length fails here. A disconnect or malformed chunks get the same response.
    read.map_err(|_| too_large())
}
