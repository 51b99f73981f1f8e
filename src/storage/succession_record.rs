//! Stores the voters that the agents have agreed on in a cluster without a server, and this node's vote on the next list.

use std::{io, path::Path};

use chronik_core::succession::SuccessionRecord;
use serde::{Deserialize, Serialize};

use super::{files::SUCCESSION, state_dir::StateError};

#[derive(Serialize, Deserialize)]
struct Stored {
    version: u32,
    #[serde(flatten)]
    record: SuccessionRecord,
}

/// Reads the record, or returns `None` if there is none. An error from the operating system is reported as an I/O
/// error, and any other as damage to the file.
pub(crate) fn load(state_dir: &Path) -> Result<Option<SuccessionRecord>, StateError> {
    let path = SUCCESSION.path(state_dir);
    match SUCCESSION.read::<Stored>(state_dir) {
        Ok(stored) => Ok(stored.map(|stored| stored.record)),
        Err(error) if error.raw_os_error().is_some() => Err(StateError::Io {
            path,
            action: "read it",
            error,
        }),
        Err(error) => Err(StateError::Damaged {
            path,
            problem: error.to_string(),
        }),
    }
}

/// Removes the record of a node that has been reset.
pub(crate) fn remove(state_dir: &Path) -> Result<(), StateError> {
    let path = SUCCESSION.path(state_dir);
    SUCCESSION
        .remove(state_dir)
        .map_err(|error| StateError::Io {
            path,
            action: "remove it",
            error,
        })
}

pub(crate) fn save(state_dir: &Path, record: SuccessionRecord) -> io::Result<()> {
    SUCCESSION.write(
        state_dir,
        &Stored {
            version: SUCCESSION.version(),
            record,
        },
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_1_is_read_and_written_unchanged() {
        let golden =
            include_str!("../../tests/golden/state/auxiliary-files/succession-1/succession.json");
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(SUCCESSION.path(dir.path()), golden).unwrap();

        let record = load(dir.path()).unwrap().unwrap();
        std::fs::write(SUCCESSION.path(dir.path()), "{").unwrap();
        assert!(
            matches!(load(dir.path()), Err(StateError::Damaged { .. })),
            "it may have held a vote"
        );

        save(dir.path(), record).unwrap();
        assert_eq!(
            std::fs::read_to_string(SUCCESSION.path(dir.path())).unwrap(),
            golden.trim_end()
        );
    }
}
