//! Builds the API's error responses as RFC 9457 problem documents.

use std::fmt::Display;

use axum::{
    body::Body,
    http::{
        HeaderValue, StatusCode,
        header::{CONTENT_TYPE, RETRY_AFTER},
    },
    response::{IntoResponse, Response},
};

use super::json::json;
use crate::{
    api,
    handle::{HandleError, Stopped, Unwritten},
};

/// The `Retry-After` value, in seconds, sent with 429 and 503 responses.
const RETRY_AFTER_SECONDS: HeaderValue = HeaderValue::from_static("1");

/// An API error: an HTTP status code and a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Problem {
    status: StatusCode,
    detail: String,
    fleet_lock_kind: Option<&'static str>,
}

impl Problem {
    pub(crate) fn new(status: StatusCode, detail: impl Into<String>) -> Self {
        let detail = detail.into();
        Self {
            status,
            detail,
            fleet_lock_kind: None,
        }
    }

    /// Adds the fields `kind` and `value`, which FleetLock clients read.
    pub(crate) fn for_fleet_lock(self, kind: &'static str) -> Self {
        Self {
            fleet_lock_kind: Some(kind),
            ..self
        }
    }

    pub(crate) fn bad_request(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, detail)
    }

    /// Creates a 409 Conflict error, for a request that the state of the agent or its cluster does not allow.
    pub(crate) fn conflict(refused: &impl Display) -> Self {
        Self::new(StatusCode::CONFLICT, refused.to_string())
    }
}

impl From<Stopped> for Problem {
    fn from(_: Stopped) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "the agent is stopping")
    }
}

impl From<Unwritten> for Problem {
    fn from(unwritten: Unwritten) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, unwritten.to_string())
    }
}

impl<R: Display> From<HandleError<R>> for Problem {
    fn from(error: HandleError<R>) -> Self {
        match error {
            HandleError::Stopped(stopped) => stopped.into(),
            HandleError::Unwritten(unwritten) => unwritten.into(),
            HandleError::Refused(refused) => Self::conflict(&refused),
        }
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let document = api::Problem {
            kind: "about:blank".to_owned(),
            title: self.status.canonical_reason().unwrap_or("Error").to_owned(),
            status: self.status.as_u16(),
            detail: self.detail,
        };
        let body = match self.fleet_lock_kind {
            None => json(&document),
            Some(kind) => {
                let mut extended = serde_json::json!(document);
                extended["kind"] = kind.into();
                extended["value"] = document.detail.into();
                json(&extended)
            }
        };

        let mut response = Response::new(Body::from(body));
        *response.status_mut() = self.status;
        let kind = HeaderValue::from_static("application/problem+json");
        response.headers_mut().insert(CONTENT_TYPE, kind);

        let is_temporary = matches!(
            self.status,
            StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE
        );
        if is_temporary {
            response
                .headers_mut()
                .insert(RETRY_AFTER, RETRY_AFTER_SECONDS);
        }
        response
    }
}
