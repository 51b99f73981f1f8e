//! Carries out the health checks that `core/view` decides on, and watches the ports of a server without a driver.

pub(super) mod absent_members;
pub(super) mod crash_watch;
pub(super) mod endpoint_names;
mod http_request;
pub(super) mod own_endpoints;
