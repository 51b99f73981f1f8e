//! Stores the running settings of an adopted server, so that they survive a restart of every host.

use std::{io, path::Path};

use chronik_servers::RunningSettings;
use serde::{Deserialize, Serialize};

use super::files::SETTINGS;

#[derive(Serialize, Deserialize)]
struct Stored {
    version: u32,
    settings: RunningSettings,
}

/// Reads the stored settings. An unusable file is only logged, because the running server reports them again.
pub(crate) fn load(state_dir: &Path) -> RunningSettings {
    SETTINGS
        .read::<Stored>(state_dir)
        .ok()
        .flatten()
        .map(|stored| stored.settings)
        .unwrap_or_default()
}

/// Replaces the stored settings.
pub(crate) fn save(state_dir: &Path, settings: RunningSettings) -> io::Result<()> {
    SETTINGS.write(
        state_dir,
        &Stored {
            version: SETTINGS.version(),
            settings,
        },
    )
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// The golden file has one setting that all servers share, and one that is specific to this server.
    #[test]
    fn version_1_is_read_and_written_unchanged() {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("../../tests/golden/state/server-settings-1");
        let expected = RunningSettings::default()
            .shared("cluster_name", "production")
            .own("server_name", "n1");

        assert_eq!(load(&dir), expected);

        let written = serde_json::to_string_pretty(&Stored {
            version: SETTINGS.version(),
            settings: expected,
        })
        .unwrap();
        assert_eq!(written, fs::read_to_string(SETTINGS.path(&dir)).unwrap());
    }
}
