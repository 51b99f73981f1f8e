//! Learns the start ordinal of the `--statefulset`, on which it depends whether this pod may bootstrap a cluster.

use chronik_core::bootstrap::BootstrapPolicy;
use chronik_providers::StatefulSet;

use crate::config::{Config, sources::Sources};

/// Returns the configuration for the start ordinal that Kubernetes reports. Only a pod that its ordinal keeps from
/// bootstrapping asks, so the others start without the API server.
pub(crate) async fn apply(config: Config, sources: Sources) -> (Config, Sources) {
    let is_later_pod = config.admission == BootstrapPolicy::JoinOnly && !config.join_only;
    let Some(name) = &config.statefulset else {
        return (config, sources);
    };
    if !is_later_pod {
        return (config, sources);
    }

    with_start_ordinal(name, &sources)
        .await
        .unwrap_or_else(|error| {
            tracing::warn!(
                error,
                "cannot read the StatefulSet's start ordinal, so this pod only joins a cluster until it restarts"
            );
            (config, sources)
        })
}

async fn with_start_ordinal(name: &str, sources: &Sources) -> Result<(Config, Sources), String> {
    let ordinals = Box::pin(StatefulSet::new(name).ordinals()).await;
    let ordinals = ordinals.map_err(|error| error.message)?;

    let sources = sources.with_start_ordinal(ordinals.start);
    let config = sources.config().map_err(|error| error.to_string())?;
    Ok((config, sources))
}
