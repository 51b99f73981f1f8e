//! Stores the history of membership changes, so that an operator's intent survives a restart of every agent. It is a
//! file of its own, which earlier versions ignore.

use std::{fs, io, path::Path};

use chronik_core::planner::History;
use serde::{Deserialize, Serialize};

use crate::os::atomic_file;

const FILE: &str = "membership.json";
const VERSION: u32 = 1;
const MODE: u32 = 0o600;

#[derive(Serialize, Deserialize)]
struct Stored {
    version: u32,
    history: History,
}

/// Reads the stored history. An unusable file is only logged, because the other agents have copies.
pub(crate) fn load(state_dir: &Path) -> History {
    let path = state_dir.join(FILE);
    let error = match fs::read(&path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)) {
        Ok(Stored { version: VERSION, history }) => return history,
        Ok(Stored { version, .. }) => format!("unknown version {version}"),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return History::default(),
        Err(error) => error.to_string(),
    };
    tracing::warn!(path = %path.display(), error, "cannot read the history of membership changes; taking it from the other agents");
    History::default()
}

/// Replaces the stored history.
pub(crate) fn save(state_dir: &Path, history: History) -> io::Result<()> {
    let bytes = serde_json::to_vec_pretty(&Stored { version: VERSION, history })?;
    atomic_file::replace(&state_dir.join(FILE), &bytes, MODE).map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_1_opens_whole() {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/state/membership-1");
        let history = load(&dir);
        assert_eq!(history.size.map(|size| (size.voters, size.limit)), Some((4, Some(3))));
        let written = serde_json::to_string_pretty(&Stored { version: VERSION, history }).unwrap();
        assert_eq!(written, fs::read_to_string(dir.join(FILE)).unwrap());
    }
}
