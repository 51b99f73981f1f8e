//! Parses the parts of a request: body, query string and headers.

pub(crate) mod body;
pub(crate) mod from_header;
pub(crate) mod query;
