//! Stores the history of membership changes, so that an operator's intent survives a restart of every agent. It is a
//! file of its own, which earlier versions ignore.

use std::{io, path::Path};

use chronik_core::planner::History;
use serde::{Deserialize, Serialize};

use super::versioned_json;

const FILE: &str = "membership.json";
const VERSION: u32 = 1;

#[derive(Serialize, Deserialize)]
struct Stored {
    version: u32,
    history: History,
}

/// Reads the stored history. An unusable file is only logged, because the other agents have copies.
pub(crate) fn load(state_dir: &Path) -> History {
    let path = state_dir.join(FILE);
    let error = match versioned_json::read(&path, VERSION, |it: &Stored| it.version) {
        Ok(stored) => return stored.map(|it| it.history).unwrap_or_default(),
        Err(error) => error,
    };
    tracing::warn!(path = %path.display(), error, "cannot read the history of membership changes; taking it from the other agents");
    History::default()
}

/// Replaces the stored history.
pub(crate) fn save(state_dir: &Path, history: History) -> io::Result<()> {
    versioned_json::write(&state_dir.join(FILE), &Stored { version: VERSION, history })
}

#[cfg(test)]
mod tests {
    use std::fs;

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
