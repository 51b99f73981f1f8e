//! Stores the running settings of an adopted server, so that they survive a restart of every host. It is a file of its
//! own, which earlier versions ignore.

use std::{fs, io, path::Path};

use serde::{Deserialize, Serialize};

use crate::{os::atomic_file, servers::RunningSettings};

const FILE: &str = "server-settings.json";
const VERSION: u32 = 1;
const MODE: u32 = 0o600;

#[derive(Serialize, Deserialize)]
struct Stored {
    version: u32,
    settings: RunningSettings,
}

/// Reads the stored settings. An unusable file is only logged, because the running server reports them again.
pub(crate) fn load(state_dir: &Path) -> RunningSettings {
    let path = state_dir.join(FILE);
    let error = match fs::read(&path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)) {
        Ok(Stored { version: VERSION, settings }) => return settings,
        Ok(Stored { version, .. }) => format!("unknown version {version}"),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return RunningSettings::default(),
        Err(error) => error.to_string(),
    };
    tracing::warn!(path = %path.display(), error, "cannot read the server's stored settings");
    RunningSettings::default()
}

/// Replaces the stored settings.
pub(crate) fn save(state_dir: &Path, settings: RunningSettings) -> io::Result<()> {
    let bytes = serde_json::to_vec_pretty(&Stored { version: VERSION, settings })?;
    atomic_file::replace(&state_dir.join(FILE), &bytes, MODE).map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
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
