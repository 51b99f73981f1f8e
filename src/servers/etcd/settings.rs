//! Reads and writes etcd's configuration.

pub(super) mod merge_user_config;
#[cfg(feature = "tls")]
pub(crate) mod plain_settings;
pub(super) mod yaml;
