//! Records whether a removal of the local server was meant to keep it out of the cluster.
//!
//! It also records the voters that the server has outlived, which decide whether it may rejoin after a recovery.

use std::{path::Path, time::Duration};

use chronik_os::clock::now;
use chronik_rules::{
    planner::removal_intent::{Facts, RecordChange, RemovalIntent},
    survivors::Outlived,
};
use chronik_servers::ServerFlag;

use crate::{
    handle::{Handle, live_config::LiveConfig},
    operator::repair::state::LocalCopy,
    storage::{outlived_voters, removal_record},
};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Keeps the removal record and the outlived voters up to date for as long as the agent runs. It does nothing on an
/// agent without `--server`.
pub(crate) async fn watch(handle: Handle, configuration: LiveConfig) -> ! {
    let config = configuration.now().config.clone();
    let Some(kind) = config.server.as_ref().map(ServerFlag::kind) else {
        std::future::pending::<!>().await;
    };

    let mut stored = outlived_voters::load(&config.state_dir);
    handle
        .operator
        .repair
        .state
        .update(|state| state.copy = LocalCopy::new(kind, stored.clone()));

    let mut intent = RemovalIntent::default();
    // A change of the record is repeated until it succeeds.
    let mut unsaved = None;
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let snapshot = handle.snapshot();
        let active = configuration.now();
        let config = &*active.config;
        let now = now();

        // The outlived voters matter only for a kind of server that supports `voters recover`.
        if kind.properties().recovery_method.is_some() {
            record_outlived(&handle, &config.state_dir, &mut stored).await;
        }

        // A poll of a server that is managed through hooks need not name a leader, so its answer alone is enough.
        let is_leader_optional = kind.properties().is_status_optional;
        let serves = snapshot.server.as_ref().is_some_and(|server| {
            server.answers && (server.leader.is_some() || is_leader_optional)
        });
        let facts = Facts {
            me: snapshot.about.id,
            membership: &snapshot.membership,
            decision: &snapshot.founding.decision,
            shared: &handle.operator.repair.get().shared,
            serves,
            has_admission_status: snapshot.founding.admits.is_some(),
            replace_failed: config.replace_failed.0,
        };
        // `observe` says whether to write or clear the record that keeps a removed server from rejoining.
        if let Some(change) = intent.observe(facts, || removal_record::exists(config), now) {
            unsaved = Some(change);
        }

        let written = match unsaved {
            Some(RecordChange::Write) => removal_record::write(config),
            Some(RecordChange::Clear) => removal_record::clear(config),
            None => continue,
        };
        handle
            .operator
            .repair
            .record_write(removal_record::SUBJECT, &written);
        if written.is_ok() {
            unsaved = None;
        }
    }
}

/// Updates the outlived voters, and stores them if they differ from `stored`. The next call retries a failed write. A
/// voter is outlived if it was out of contact while the local server had a leader. If that voter was recovered alone
/// meanwhile, the local data may have writes that it lacks.
async fn record_outlived(handle: &Handle, state_dir: &Path, stored: &mut Outlived) {
    let snapshot = handle.snapshot();
    let has_leader = snapshot
        .server
        .as_ref()
        .is_some_and(|server| server.leader.is_some());
    // The set changes only while the local server has a leader, because only then can its cluster accept writes.
    if has_leader
        && let Some(me) = snapshot.myself()
        && let Some(cluster) = &snapshot.founding.cluster
    {
        handle.operator.repair.state.update(|state| {
            state
                .copy
                .outlived
                .observe(me, cluster, &snapshot.membership)
        });
    }

    let outlived = handle.operator.repair.get().copy.outlived.clone();
    let mut written = Ok(());
    if outlived != *stored {
        let dir = state_dir.to_owned();
        let copy = outlived.clone();
        let write = tokio::task::spawn_blocking(move || outlived_voters::save(&dir, &copy));
        written = write.await.unwrap_or_else(|error| Err(error.into()));
    }

    handle
        .operator
        .repair
        .record_write("which voters its server has outlived", &written);
    if written.is_ok() {
        *stored = outlived;
    }
}
