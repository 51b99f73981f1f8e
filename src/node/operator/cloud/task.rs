//! Runs the watchers of the platforms that this build supports.

use super::{inventory, statefulset, termination_watch};
use crate::handle::{Handle, live_config::LiveConfig};

/// Runs the watchers side by side. They publish a StatefulSet's replicas, let its stuck rollout go on, serve an AWS
/// Auto Scaling group's hooks and health reports, and ask the platform which hosts exist and which are gone.
pub(crate) async fn watch(handle: Handle, configuration: LiveConfig) {
    let name = configuration.now().config.statefulset.clone();
    let replicas = statefulset::watch(name, |ordinals| {
        let cloud = &handle.operator.cloud;
        cloud.state.update(|state| state.ordinals = Some(ordinals));
    });

    #[cfg(feature = "aws")]
    let notices = super::aws_lifecycle::watch(handle.clone(), configuration.clone());
    #[cfg(not(feature = "aws"))]
    let notices = std::future::ready(());

    #[cfg(feature = "k8s")]
    let rollout = super::stuck_rollout::watch(handle.clone(), configuration.clone());
    #[cfg(not(feature = "k8s"))]
    let rollout = std::future::ready(());

    tokio::join!(
        replicas,
        rollout,
        notices,
        inventory::serve(handle.clone(), configuration.clone()),
        termination_watch::watch(handle.clone(), configuration)
    );
}
