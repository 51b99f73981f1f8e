//! Code that the integration tests and benchmarks share.

pub(crate) mod cluster;
pub(crate) mod environment;
pub(crate) mod etcd_stub;
pub(crate) mod limits;
pub(crate) mod memory;
pub(crate) mod process;
pub(crate) mod seed_count;
pub(crate) mod wait;
