//! With `--auto-defrag`, explains and clears etcd's NOSPACE alarm.

use crate::{
    config::Config,
    servers::{EtcdSpace, ServerFlag, ServerPollResult, Url, WriteCheck},
};

fn managed_etcd(config: &Config) -> Option<&Url> {
    let Some(ServerFlag::Etcd(url)) = &config.server else { return None };
    config.draft.auto_defrag.then_some(url)
}

/// Leaves the steps that the agents take out of the fix for refused writes.
pub(super) fn explain(writes: WriteCheck, poll: &ServerPollResult, config: &Config) -> WriteCheck {
    let is_automatic = matches!(writes, WriteCheck::Refused { .. })
        && poll.members.iter().filter(|it| it.votes).count() >= chronik_core::defrag::MIN_VOTERS
        && managed_etcd(config).is_some();
    is_automatic.then(|| EtcdSpace::describe_alarm(poll)).flatten().unwrap_or(writes)
}

pub(super) async fn clear(config: &Config) {
    let Some(url) = managed_etcd(config) else { return };
    let etcd = EtcdSpace::new(url.clone(), config.server_tls.clone());
    match Box::pin(etcd.clear_alarm()).await {
        Ok(true) => tracing::info!("cleared the NOSPACE alarm, because every member has room"),
        Ok(false) => {}
        Err(error) => tracing::warn!(%error, "cannot clear the NOSPACE alarm"),
    }
}
