//! Parses the parts of a request: body, query string and headers.

pub(crate) mod body;
pub(crate) mod operator_name;
pub(crate) mod query;
