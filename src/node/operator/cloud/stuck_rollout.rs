//! Lets a StatefulSet's rollout pass the empty pods that a wrong `--backup` holds back. Kubernetes waits for the first
//! updated pod, which cannot become ready without the others.

use std::time::Duration;

use chronik_os::kubernetes::pod_ordinal;
use chronik_providers::StatefulSet;

use crate::{
    handle::{Handle, live_config::LiveConfig},
    snapshot::Snapshot,
};

/// Interval between checks. Kubernetes is asked only while the pod is empty.
const INTERVAL: Duration = Duration::from_secs(10);

/// Deletes this pod if a rolling update has yet to replace it, and it has no data and knows no cluster. Returns at once
/// unless `--statefulset` and `--backup` are both set, and the node is named as a pod of that StatefulSet.
pub(crate) async fn watch(handle: Handle, configuration: LiveConfig) {
    let config = configuration.now().config.clone();
    let Some(name) = &config.statefulset else {
        return;
    };
    if config.backup.url.is_none() {
        return;
    }
    let Some(ordinal) = pod_ordinal(config.node_name.as_str(), name) else {
        return;
    };

    let mut statefulset = StatefulSet::new(name);
    let mut has_warned = false;
    loop {
        tokio::time::sleep(INTERVAL).await;
        if !is_empty(&handle.snapshot()) {
            continue;
        }

        match Box::pin(statefulset.delete_if_outdated(ordinal)).await {
            Ok(true) => {
                tracing::info!("deleted this empty pod, so that the rollout can continue");
                return;
            }
            Ok(false) => {}
            Err(error) => {
                if !has_warned {
                    tracing::warn!(
                        %error,
                        "after a change of the StatefulSet, delete this empty pod yourself"
                    );
                }
                has_warned = true;
            }
        }
    }
}

/// Returns true if the agent knows no cluster, and its server has reported that it has no data.
fn is_empty(snapshot: &Snapshot) -> bool {
    let server = snapshot.founding.server.as_ref();
    snapshot.founding.cluster.is_none() && server.is_some_and(|server| !server.report.has_state)
}
