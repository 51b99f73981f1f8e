//! Carries out the health checks that `core/view` decides on.

pub(super) mod absent_members;
mod http_request;
pub(super) mod own_endpoints;
