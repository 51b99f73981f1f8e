//! Stores the history of membership changes, so that an operator's intent survives a restart of every agent.

use std::{io, path::Path};

use chronik_rules::planner::History;
use serde::{Deserialize, Serialize};

use super::files::MEMBERSHIP;

#[derive(Serialize, Deserialize)]
struct Stored {
    version: u32,
    history: History,
}

/// Reads the stored history. An unusable file is only logged, because the other agents have copies.
pub(crate) fn load(state_dir: &Path) -> History {
    MEMBERSHIP
        .read::<Stored>(state_dir)
        .ok()
        .flatten()
        .map(|stored| stored.history)
        .unwrap_or_default()
}

/// Replaces the stored history.
pub(crate) fn save(state_dir: &Path, history: History) -> io::Result<()> {
    MEMBERSHIP.write(
        state_dir,
        &Stored {
            version: MEMBERSHIP.version(),
            history,
        },
    )
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// The golden file is from a cluster with `--voters 3`, to which an operator added a fourth voter.
    #[test]
    fn version_1_is_read_and_written_unchanged() {
        let dir =
            Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/golden/state/membership-1");

        let history = load(&dir);
        let size = history.size.unwrap();
        assert_eq!(size.voters, 4);
        assert_eq!(size.limit, Some(3));

        let written = serde_json::to_string_pretty(&Stored {
            version: MEMBERSHIP.version(),
            history,
        })
        .unwrap();
        assert_eq!(written, fs::read_to_string(MEMBERSHIP.path(&dir)).unwrap());
    }
}
