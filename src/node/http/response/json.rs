//! Builds the API's JSON responses.

use axum::{
    http::{HeaderValue, header::CONTENT_TYPE},
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use serde::Serialize;

/// Serialises a value as one line of JSON with a trailing newline.
pub(crate) fn json(value: &impl Serialize) -> Bytes {
    let mut text = serde_json::to_vec(value).expect("all map keys serialise as strings");
    text.push(b'\n');
    text.into()
}

/// Returns a 200 response with the given JSON body.
pub(crate) fn ok_response(line: Bytes) -> Response {
    (
        [(CONTENT_TYPE, HeaderValue::from_static("application/json"))],
        line,
    )
        .into_response()
}
