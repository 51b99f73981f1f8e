//! Stores the running settings of an adopted server, so that they survive a restart of every host. It is a file of its
//! own, which earlier versions ignore.

use std::{io, path::Path};

use serde::{Deserialize, Serialize};

use super::versioned_json;
use crate::servers::RunningSettings;

const FILE: &str = "server-settings.json";
const VERSION: u32 = 1;

#[derive(Serialize, Deserialize)]
struct Stored {
    version: u32,
    settings: RunningSettings,
}

/// Reads the stored settings. An unusable file is only logged, because the running server reports them again.
pub(crate) fn load(state_dir: &Path) -> RunningSettings {
    let path = state_dir.join(FILE);
    let error = match versioned_json::read(&path, VERSION, |it: &Stored| it.version) {
        Ok(stored) => return stored.map(|it| it.settings).unwrap_or_default(),
        Err(error) => error,
    };
    tracing::warn!(path = %path.display(), error, "cannot read the server's stored settings");
    RunningSettings::default()
}

/// Replaces the stored settings.
pub(crate) fn save(state_dir: &Path, settings: RunningSettings) -> io::Result<()> {
    versioned_json::write(&state_dir.join(FILE), &Stored { version: VERSION, settings })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn version_1_opens_whole() {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/state/server-settings-1");
        let expected =
            RunningSettings::default().shared("cluster_name", "production").own("server_name", "n1");
        assert_eq!(load(&dir), expected);
        let written = serde_json::to_string_pretty(&Stored { version: VERSION, settings: expected }).unwrap();
        assert_eq!(written, fs::read_to_string(dir.join(FILE)).unwrap());
    }
}
