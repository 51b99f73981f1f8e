//! With `--auto-defrag`, explains and clears etcd's NOSPACE alarm.

use crate::{
    config::Config,
    operator::space::state::auto_defrag,
    servers::{ServerPollResult, WriteCheck},
};

/// Leaves the steps that the agents take out of the fix for refused writes.
pub(super) fn explain(writes: WriteCheck, poll: &ServerPollResult, config: &Config) -> WriteCheck {
    let is_refused = matches!(writes, WriteCheck::Refused { .. });
    let voters = poll.members.iter().filter(|member| member.votes).count();
    if !is_refused || voters < chronik_rules::defrag::MIN_VOTERS {
        return writes;
    }

    let Some(server) = auto_defrag(config) else {
        return writes;
    };
    server.describe_alarm(poll).unwrap_or(writes)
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
