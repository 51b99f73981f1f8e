//! Keeps Sentinel from promoting a replica that has not received the data yet, which would empty all other members.
//!
//! Such a replica is held: it has priority 0 and is hidden from clients. The two settings together mark the hold, so
//! any agent can end it. A priority other than the default is left alone, because nothing would remember it.

use super::{client::RedisClient, replies::Info};
use crate::driver::ServerRequestError;

const DEFAULT_PRIORITY: u32 = 100;

pub(super) fn is_held(info: &Info) -> bool {
    info.priority == Some(0) && info.is_hidden
}

/// Holds `server` if it is an empty replica with the default settings, and releases it once it has data. `info` is its
/// current state.
pub(super) async fn update(server: &RedisClient, info: &Info) -> Result<(), ServerRequestError> {
    let has_data = info.has_keys || info.has_synchronised;
    if has_data && is_held(info) {
        return release(server).await;
    }

    let is_empty = !has_data && !info.is_loading;
    let has_default_settings = info.priority == Some(DEFAULT_PRIORITY) && !info.is_hidden;
    if is_empty && has_default_settings {
        return set_priority_and_announced(server, 0, "no").await;
    }
    Ok(())
}

pub(super) async fn release(server: &RedisClient) -> Result<(), ServerRequestError> {
    set_priority_and_announced(server, DEFAULT_PRIORITY, "yes").await?;
    // A failover during the hold has written it to the file.
    server.run_command(&["CONFIG", "REWRITE"]).await.map(drop)
}

async fn set_priority_and_announced(
    server: &RedisClient,
    priority: u32,
    announced: &str,
) -> Result<(), ServerRequestError> {
    let priority = priority.to_string();
    server
        .run_pipeline(
            &["CONFIG", "SET"],
            &[
                &["replica-priority", &priority],
                &["replica-announced", announced],
            ],
        )
        .await
}
