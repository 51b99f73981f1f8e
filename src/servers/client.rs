//! The network clients that the drivers share.

pub(super) mod certificate_probe;
pub(super) mod http;
pub(super) mod line_protocol;
pub(super) mod pool;
pub(super) mod tls;
pub(super) mod url;
