//! Reads the names and settings that a server which joins an adopted cluster must share.

use futures_util::future::try_join_all;

use super::{client::RedisClient, replies::SentinelView};
use crate::{client::tls::TlsFiles, driver::ServerRequestError, running_settings::RunningSettings};

/// The server settings that decide which data a member can hold and keeps.
pub(super) const SERVER_SETTINGS: [&str; 6] = [
    "appendfsync",
    "appendonly",
    "databases",
    "maxmemory",
    "maxmemory-policy",
    "min-replicas-to-write",
];

/// Reads the master's name, the timeouts and the use of a password from the local Sentinel, whose view is `view`, and
/// the `SERVER_SETTINGS` from the local server.
pub(super) async fn settings(
    server: &RedisClient,
    sentinel: &RedisClient,
    view: SentinelView,
) -> Result<RunningSettings, ServerRequestError> {
    let values = try_join_all(SERVER_SETTINGS.map(|name| server.setting(name))).await?;

    // A new Sentinel must match the others in having a password, because those without one could not ask it for its
    // vote. If this Sentinel rejects a request without credentials, it has one. Every inconclusive error counts as a
    // rejection; the other errors mean that the Sentinel is down.
    let anonymous = RedisClient {
        tls: TlsFiles {
            secret: None,
            ..sentinel.tls.clone()
        },
        ..sentinel.clone()
    };
    let has_password = match anonymous.run_command(&["SENTINEL", "MASTERS"]).await {
        Ok(_) => "no",
        Err(error) if error.fault.is_inconclusive() => "yes",
        Err(error) => return Err(error),
    };

    let mut settings = RunningSettings::default()
        .shared("master-name", view.master.name)
        .shared("sentinel-auth", has_password);
    for (key, value) in SERVER_SETTINGS.into_iter().zip(values) {
        settings = settings.shared(key, value);
    }
    for (key, value) in view.settings.tuning {
        settings = settings.shared(key, value);
    }
    Ok(settings)
}
