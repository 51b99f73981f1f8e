//! Carries out the health checks that `core/view` decides on.

mod http_request;
pub(super) mod own_endpoints;
