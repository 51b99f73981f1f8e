//! Lets a StatefulSet's rollout pass the empty pods that a wrong `--backup` holds back. Kubernetes waits for the first
//! updated pod, which cannot become ready without the others.

use std::time::Duration;

use chronik_providers::StatefulSet;

use crate::{
    handle::{Handle, live_config::LiveConfig},
    os::kubernetes::pod_ordinal,
};

/// Interval between checks. Kubernetes is asked only while the pod is empty.
const INTERVAL: Duration = Duration::from_secs(10);

/// Deletes this pod if it is outdated, has no data and knows no cluster. Returns at once without both flags.
pub(crate) async fn watch(handle: Handle, configuration: LiveConfig) {
    let config = configuration.now().config.clone();
    let (Some(name), Some(_)) = (&config.flags.statefulset, &config.flags.backup.url) else {
        return;
    };
    let Some(ordinal) = pod_ordinal(config.node_name.as_str(), name) else {
        return;
    };
    let is_empty = || {
        let founding = &handle.snapshot().founding;
        founding.cluster.is_none()
            && founding
                .server
                .as_ref()
                .is_some_and(|server| !server.report.has_state)
    };
    let (mut statefulset, mut has_warned) = (StatefulSet::new(name), false);
    loop {
        tokio::time::sleep(INTERVAL).await;
        if !is_empty() {
            continue;
        }
        match Box::pin(statefulset.delete_if_outdated(ordinal)).await {
            Ok(true) => {
                return tracing::info!("deleted this empty pod, so that the rollout can continue");
            }
            Err(error) if !std::mem::replace(&mut has_warned, true) => {
                tracing::warn!(%error, "after a change of the StatefulSet, delete this empty pod yourself");
            }
            Ok(false) | Err(_) => {}
        }
    }
}
