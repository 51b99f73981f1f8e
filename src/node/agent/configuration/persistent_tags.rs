//! Implements `--persist-tags`, which keeps the changes of `tags set` and `tags unset` across restarts.

use chronik_core::gossip;

use super::core_settings;
use crate::{
    config::{Config, sources::Sources},
    storage::tag_records,
};

/// Applies the stored changes. If they no longer fit beside the configured tags, the agent starts without them.
pub(crate) fn restore(config: Config, sources: Sources) -> (Config, Sources) {
    if !config.member.persists_tags {
        return (config, sources);
    }

    match with_stored_tags(&config, &sources) {
        Ok(restored) => restored,
        Err(error) => {
            tracing::warn!(
                error,
                "ignoring the stored tags: remove some --tag, and restart the agent"
            );
            (config, sources)
        }
    }
}

fn with_stored_tags(config: &Config, sources: &Sources) -> Result<(Config, Sources), String> {
    let stored = tag_records::load_overrides(&config.state_dir);
    let sources = sources
        .say(stored, None)
        .map_err(|error| error.to_string())?;
    let config = sources.config().map_err(|error| error.to_string())?;

    let metadata = core_settings::metadata(&config, config.bind);
    gossip::encode(&metadata).map_err(|error| error.to_string())?;
    Ok((config, sources))
}

/// Stores the tag overrides of `next`, if they differ from those of `stored`.
pub(crate) async fn save(config: &Config, stored: &Sources, next: &Sources) -> Result<(), String> {
    if !config.member.persists_tags || stored.tag_overrides() == next.tag_overrides() {
        return Ok(());
    }

    let state_dir = config.state_dir.clone();
    let tags = next.tag_overrides().clone();
    let write = tokio::task::spawn_blocking(move || tag_records::save_overrides(&state_dir, &tags));

    let written = write.await.map_err(|error| error.to_string())?;
    written.map_err(|error| {
        let state_dir = config.state_dir.display();
        format!("cannot store the tags in {state_dir}: {error}; make it writable, and try again")
    })
}
