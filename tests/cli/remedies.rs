//! Tests that the fix suggested by each message works.

mod advice;
mod errors;
mod log_messages;
pub(crate) mod wait_reasons;
