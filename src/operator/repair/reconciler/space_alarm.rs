//! With `--auto-defrag`, explains and clears etcd's NOSPACE alarm.

use crate::{
    config::Config,
    operator::space::state::auto_defrag,
    servers::{ServerPollResult, WriteCheck},
};

/// Leaves the steps that the agents take out of the fix for refused writes.
pub(super) fn explain(writes: WriteCheck, poll: &ServerPollResult, config: &Config) -> WriteCheck {
    let is_automatic = matches!(writes, WriteCheck::Refused { .. })
        && poll.members.iter().filter(|it| it.votes).count() >= chronik_core::defrag::MIN_VOTERS;
    is_automatic
        .then(|| auto_defrag(config)?.describe_alarm(poll))
        .flatten()
        .unwrap_or(writes)
}

pub(super) async fn clear(config: &Config) {
    let Some(server) = auto_defrag(config) else {
        return;
    };
    match server.clear_alarm().await {
        Ok(true) => tracing::info!("cleared the NOSPACE alarm, because every member has room"),
        Ok(false) => {}
        Err(error) => tracing::warn!(%error, "cannot clear the NOSPACE alarm"),
    }
}
