//! Limits the total size of large responses that clients have not read yet, so that slow readers cannot exhaust memory.

use std::{
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
};

use axum::{
    body::{Body, HttpBody as _},
    http::{HeaderValue, StatusCode, header::CONTENT_LENGTH},
    response::{IntoResponse as _, Response},
};
use chronik_os::quota::Quota;
use http_body_util::BodyExt as _;

use super::problem::Problem;
use crate::http::limits::MAX_QUOTA_EXEMPT_BYTES;

/// Limits the memory held by large responses that clients have not finished reading. The size of a large response
/// counts against `quota`, which all clients share, until its body is dropped. If the quota is exhausted, returns a 503
/// response instead.
pub(crate) fn charge_quota(response: Response, quota: &Arc<Quota>) -> Response {
    // A stream, such as the events or a backup, has no known length and is not counted.
    let Some(length) = response.body().size_hint().exact() else {
        return response;
    };
    if length <= MAX_QUOTA_EXEMPT_BYTES {
        return response;
    }

    // A quota is kept per source address; all clients are charged to the same one.
    let amount = usize::try_from(length).unwrap_or(usize::MAX);
    let Ok(reservation) = quota.reserve(IpAddr::V4(Ipv4Addr::LOCALHOST), amount) else {
        let detail = "too many large responses are waiting to be read by clients; \
                      retry, or request fewer members with `?status=` or `?tag=`";
        return Problem::new(StatusCode::SERVICE_UNAVAILABLE, detail).into_response();
    };

    let (mut parts, body) = response.into_parts();
    parts
        .headers
        .entry(CONTENT_LENGTH)
        .or_insert(HeaderValue::from(length));
    let counted = body.map_frame(move |frame| {
        // Capture the reservation, so that it is released when the body is dropped.
        let _reservation = &reservation;
        frame
    });
    Response::from_parts(parts, Body::new(counted))
}
