//! Stores the tags that the configuration does not have: those of `--persist-tags`, and those copied from the cloud.

use std::{collections::BTreeMap, io, path::Path};

use chronik_core::node::{TagKey, Tags, check_tag_value};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::files::{CLOUD_TAGS, StateFile, TAGS};

/// Changes to the configured tags. `None` removes one.
pub(crate) type TagOverrides = BTreeMap<TagKey, Option<String>>;

#[derive(Serialize, Deserialize)]
struct Stored<T> {
    version: u32,
    tags: T,
}

pub(crate) fn load_overrides(state_dir: &Path) -> TagOverrides {
    let mut tags: TagOverrides = load(TAGS, state_dir);
    tags.retain(|_, value| value.as_deref().is_none_or(is_valid));
    tags
}

pub(crate) fn save_overrides(state_dir: &Path, tags: &TagOverrides) -> io::Result<()> {
    let version = TAGS.version();
    TAGS.write(state_dir, &Stored { version, tags })
}

pub(crate) fn load_cloud_tags(state_dir: &Path) -> Tags {
    let mut tags: Tags = load(CLOUD_TAGS, state_dir);
    tags.retain(|_, value| is_valid(value));
    tags
}

pub(crate) fn save_cloud_tags(state_dir: &Path, tags: &Tags) -> io::Result<()> {
    let version = CLOUD_TAGS.version();
    CLOUD_TAGS.write(state_dir, &Stored { version, tags })
}

fn load<T: DeserializeOwned + Default>(file: StateFile, state_dir: &Path) -> T {
    let stored: Option<Stored<T>> = file.read(state_dir).ok().flatten();
    stored.map(|stored| stored.tags).unwrap_or_default()
}

/// An edited file may have a value for which peers would reject this member's whole record.
fn is_valid(value: &str) -> bool {
    check_tag_value(value).is_ok()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn reads_version_1() {
        let fixture = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("../../tests/golden/state/auxiliary-files/tags-1");

        let overrides = load_overrides(&fixture);
        let cloud_tags = load_cloud_tags(&fixture);

        assert_eq!(json!(overrides), json!({"rack": null, "release": "v2"}));
        assert_eq!(json!(cloud_tags), json!({"env": "prod"}));
    }
}
