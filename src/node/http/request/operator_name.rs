//! Extracts the operator's name from a request's `From` header (RFC 9110, section 10.1.2). The name is not
//! authenticated; it is only displayed with operator directives.

use axum::{
    extract::FromRequestParts,
    http::{header::FROM, request::Parts},
};
use chronik_core::node::PersonName;

use crate::http::response::problem::Problem;

/// The operator's name from the `From` header, if the request has one.
#[derive(Debug)]
pub(crate) struct OperatorFromHeader(pub(crate) Option<PersonName>);

impl<S: Sync> FromRequestParts<S> for OperatorFromHeader {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Problem> {
        let Some(value) = parts.headers.get(FROM) else {
            return Ok(Self(None));
        };
        let text = String::from_utf8_lossy(value.as_bytes());
        let name = text
            .parse()
            .map_err(|error| Problem::bad_request(format!("header `From`: {error}")))?;
        Ok(Self(Some(name)))
    }
}
