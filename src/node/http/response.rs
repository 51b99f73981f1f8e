//! Provides what `GET` responses have in common: the change index, the ETag, and ages computed from the snapshot.

pub(crate) mod cache;
pub(crate) mod json;
pub(crate) mod problem;
pub(crate) mod shared_body;
pub(crate) mod unread_memory_budget;

use std::time::{Duration, Instant};

use axum::{
    body::Body,
    http::{
        HeaderMap, HeaderValue, StatusCode,
        header::{CACHE_CONTROL, CONTENT_TYPE, ETAG, IF_NONE_MATCH},
    },
    response::{IntoResponse, Response},
};

use self::shared_body::SharedBody;
use crate::{api::INDEX_HEADER, snapshot::Snapshot};

/// Returns the time between `at` and the moment the agent captured the state in `snapshot`.
pub(crate) fn age(snapshot: &Snapshot, at: Instant) -> Duration {
    snapshot.taken.saturating_duration_since(at)
}

/// A successful `GET` response, before `If-None-Match` is evaluated.
#[derive(Debug)]
pub(crate) struct IndexedResponse {
    /// The change index for long polling, which increases whenever the resource changes.
    index: u64,
    /// The ETag, which differs between any two states of the resource.
    etag: String,
    /// The JSON response body.
    body: SharedBody,
}

impl IndexedResponse {
    /// Creates a response whose ETag is made of the epoch, which identifies this run, and `index`. The ETag
    /// therefore stays the same when only details such as ages change in the body.
    pub(crate) fn new(snapshot: &Snapshot, index: u64, body: impl Into<SharedBody>) -> Self {
        // Each run counts its indexes from a base that derives from its epoch. The epoch itself keeps the ETags of two
        // runs apart even if their indexes overlap, as they can after the clock was set back.
        let tag = format!("{}-{index}", snapshot.about.epoch);
        Self {
            index,
            etag: tag,
            body: body.into(),
        }
    }

    /// Creates a response whose ETag is a hash of the body, for a resource that changes without increasing its index.
    pub(crate) fn with_content_etag(index: u64, body: impl Into<SharedBody>) -> Self {
        let body = body.into();
        Self {
            index,
            etag: format!("{:016x}", body.content_hash()),
            body,
        }
    }

    /// Appends `more` to the ETag, for a resource that also depends on state not covered by its index.
    pub(crate) fn with_etag_suffix(mut self, more: &str) -> Self {
        self.etag = format!("{}-{more}", self.etag);
        self
    }

    /// Builds the HTTP response, which is 304 Not Modified if the request's `If-None-Match` matches the ETag.
    pub(crate) fn to_response(&self, request: &HeaderMap) -> Response {
        let etag = ["W/\"", &self.etag, "\""].concat();
        let is_unchanged = request
            .get_all(IF_NONE_MATCH)
            .iter()
            .filter_map(|value| value.to_str().ok())
            .flat_map(|value| value.split(','))
            .any(|tag| tag.trim() == "*" || strip_weak_prefix(tag) == strip_weak_prefix(&etag));

        let mut response = if is_unchanged {
            StatusCode::NOT_MODIFIED.into_response()
        } else {
            let mut response = Response::new(Body::from(self.body.bytes()));
            response.extensions_mut().insert(self.body.charge.clone());
            let kind = HeaderValue::from_static("application/json");
            response.headers_mut().insert(CONTENT_TYPE, kind);
            response
        };

        let headers = response.headers_mut();
        headers.insert(INDEX_HEADER, self.index.into());
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
        if let Ok(etag) = HeaderValue::try_from(etag) {
            headers.insert(ETAG, etag);
        }
        response
    }
}

/// Strips the `W/` prefix from an ETag for weak comparison (RFC 9110, 8.8.3.2).
fn strip_weak_prefix(tag: &str) -> &str {
    let tag = tag.trim();
    tag.strip_prefix("W/").unwrap_or(tag)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::http::fixture;

    #[test]
    fn matching_etag_returns_304() {
        // The ETag is `EPOCH-INDEX`, where the epoch identifies the agent's run.
        let index = 7;
        let snapshot = fixture::snapshot(index);
        assert_eq!(snapshot.about.epoch.to_string(), "5");
        let answer = IndexedResponse::new(&snapshot, index, Bytes::from_static(b"{}"));

        let older_index = r#"W/"5-6""#;
        let earlier_run = r#"W/"4-7""#;
        for (sent, status) in [
            (r#"W/"5-7""#, StatusCode::NOT_MODIFIED),
            (r#""1-1", "5-7""#, StatusCode::NOT_MODIFIED),
            ("*", StatusCode::NOT_MODIFIED),
            (older_index, StatusCode::OK),
            (earlier_run, StatusCode::OK),
        ] {
            let mut request = HeaderMap::new();
            request.insert(IF_NONE_MATCH, HeaderValue::try_from(sent).unwrap());

            let response = answer.to_response(&request);

            assert_eq!(response.status(), status, "{sent}");
            assert_eq!(
                response.headers().get(ETAG).unwrap(),
                r#"W/"5-7""#,
                "{sent}"
            );
            assert_eq!(response.headers().get(INDEX_HEADER).unwrap(), "7", "{sent}");
        }
    }
}
