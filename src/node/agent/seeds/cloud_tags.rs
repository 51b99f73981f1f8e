//! Keeps the host's zone, its region and the tags of `copy_tags` across restarts. Otherwise the host would leave the
//! answers for those tags until the cloud has responded.

use std::path::{Path, PathBuf};

use chronik_core::{escape::shown, machine::LAST_ZONE_TAG, membership::datacenter, node::Tags};

use super::cloud_region;
use crate::{handle::Handle, retry_join::ProviderPoller, storage::tag_records};

const LOCATION_TAGS: [&str; 2] = [LAST_ZONE_TAG, datacenter::TAG];

/// The first zone and region that the providers have reported for this host since the agent started.
#[derive(Default)]
pub(crate) struct Location {
    zone: Option<String>,
    region: Option<String>,
}

impl Location {
    pub(crate) fn record(&mut self, provider: &str, zone: &str) {
        if self.zone.is_none() {
            self.zone = Some(zone.to_owned());
        }
        if self.region.is_none() {
            self.region = cloud_region::of(provider, zone);
        }
    }

    /// Updates the cloud `tags`, and returns true if they changed. A value from the previous run stays only while the
    /// agent `is_waiting` for a provider, because the state directory may have moved.
    pub(crate) fn write(&self, tags: &mut Tags, is_waiting: bool) -> bool {
        let before = tags.clone();

        for (key, reported) in [(LAST_ZONE_TAG, &self.zone), (datacenter::TAG, &self.region)] {
            let key = key.parse().expect("a reserved key is valid");
            if let Some(value) = reported {
                tags.insert(key, shown(value).into_owned());
            } else if !is_waiting {
                tags.remove(&key);
            }
        }
        *tags != before
    }
}

pub(crate) fn restore(state_dir: &Path, pollers: &[ProviderPoller], handle: &Handle) {
    // Nothing would ever correct the stored tags.
    if pollers.is_empty() {
        return;
    }

    let stored = tag_records::load_cloud_tags(state_dir);
    handle.channels.cloud_tags.send_replace(stored);
    drop_unwanted(pollers, handle);
}

/// Removes the tags that no provider copies any more.
pub(crate) fn drop_unwanted(pollers: &[ProviderPoller], handle: &Handle) {
    let wanted: Vec<_> = pollers
        .iter()
        .flat_map(ProviderPoller::copied_tag_keys)
        .collect();

    handle.channels.cloud_tags.send_if_modified(|tags| {
        let count = tags.len();
        tags.retain(|key, _| wanted.contains(key) || LOCATION_TAGS.contains(&key.as_str()));
        tags.len() != count
    });
}

/// Returns a task that stores each change after this call.
pub(crate) fn store_changes(
    state_dir: PathBuf,
    handle: &Handle,
) -> impl Future<Output = !> + use<> {
    let mut changes = handle.channels.cloud_tags.subscribe();

    async move {
        while changes.changed().await.is_ok() {
            let tags = changes.borrow_and_update().clone();
            let state_dir = state_dir.clone();
            let write = move || tag_records::save_cloud_tags(&state_dir, &tags);

            if let Ok(Err(error)) = tokio::task::spawn_blocking(write).await {
                tracing::warn!(%error, "cannot store the cloud's tags: make --state-dir writable");
            }
        }
        std::future::pending().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn location_tags(zone: &str, region: &str) -> Tags {
        let keys = LOCATION_TAGS.map(|key| key.parse().unwrap());
        keys.into_iter()
            .zip([zone, region].map(str::to_owned))
            .collect()
    }

    #[test]
    fn first_reported_location_replaces_the_stored_one() {
        let mut tags = location_tags("us-west-2a", "us-west-2");
        let mut location = Location::default();
        let is_waiting = true;

        location.record("aws", "eu-central-1a");
        location.record("gce", "europe-west10-b");

        assert!(location.write(&mut tags, is_waiting));
        assert_eq!(tags, location_tags("eu-central-1a", "eu-central-1"));
        assert!(!location.write(&mut tags, is_waiting));
    }

    #[test]
    fn stored_location_stays_only_while_a_provider_may_still_report_one() {
        let stored = location_tags("us-west-2a", "us-west-2");

        for (is_waiting, expected) in [(true, stored.clone()), (false, Tags::new())] {
            let mut tags = stored.clone();

            let has_changed = Location::default().write(&mut tags, is_waiting);

            assert_eq!(tags, expected);
            assert_eq!(has_changed, !is_waiting);
        }
    }
}
