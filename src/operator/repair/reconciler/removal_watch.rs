//! Records whether a removal of the local server was meant to keep it out of the cluster.
//!
//! It also records the voters that the server has outlived, which decide whether it may rejoin after a recovery.

use std::{convert::Infallible, path::Path, time::Duration};

use chronik_core::{
    planner::removal_intent::{Facts, RecordChange, RemovalIntent},
    survivors::Outlived,
};

use crate::{
    handle::{Handle, live_config::LiveConfig},
    operator::repair::state::LocalCopy,
    os::clock::now,
    servers::ServerFlag,
    storage::{outlived_voters, removal_record},
};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Keeps the removal record up to date for as long as the agent runs.
pub(crate) async fn watch(handle: Handle, configuration: LiveConfig) -> Infallible {
    let mut intent = RemovalIntent::default();
    let config = configuration.now().config.clone();
    let Some(kind) = config.server.as_ref().map(ServerFlag::kind) else {
        return std::future::pending().await;
    };
    let mut stored = outlived_voters::load(&config.state_dir);
    handle.operator.repair.state.update(|it| it.copy = LocalCopy::new(kind, stored.clone()));
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let (snapshot, active, now) = (handle.snapshot(), configuration.now(), now());
        let config = &*active.config;
        if kind.facts().recovery.is_some() {
            record_outlived(&handle, &config.state_dir, &mut stored).await;
        }
        let is_leader_optional = kind.properties().is_status_optional;
        let serves = snapshot
            .server
            .as_ref()
            .is_some_and(|it| it.answers && (it.leader.is_some() || is_leader_optional));
        let facts = Facts {
            me: snapshot.about.id,
            membership: &snapshot.membership,
            decision: &snapshot.founding.decision,
            shared: &handle.operator.repair.get().shared,
            serves,
            replace_failed: config.replace_failed.0,
        };
        match intent.observe(facts, || removal_record::exists(config), now) {
            Some(RecordChange::Write) => removal_record::write(config),
            Some(RecordChange::Clear) => removal_record::clear(config),
            None => {}
        }
    }
}

/// Updates the outlived voters, and stores them if they differ from `stored`. The next call retries a failed write.
async fn record_outlived(handle: &Handle, state_dir: &Path, stored: &mut Outlived) {
    let snapshot = handle.snapshot();
    if let (Some(me), Some(cluster)) = (snapshot.myself(), &snapshot.founding.cluster)
        && snapshot.server.as_ref().is_some_and(|it| it.leader.is_some())
    {
        handle.operator.repair.state.update(|it| it.copy.outlived.observe(me, cluster, &snapshot.membership));
    }
    let (outlived, dir) = (handle.operator.repair.get().copy.outlived.clone(), state_dir.to_owned());
    if outlived != *stored {
        match tokio::task::spawn_blocking(move || outlived_voters::save(&dir, &outlived).map(|()| outlived))
            .await
        {
            Ok(Ok(saved)) => *stored = saved,
            error => tracing::debug!(?error, "cannot store the outlived voters"),
        }
    }
}
