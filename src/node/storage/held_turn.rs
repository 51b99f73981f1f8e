//! Stores the maintenance turn that this host holds.

use std::{io, path::Path, time::Duration};

use chronik_core::turn::{Ask, Purpose, Until};
use serde::{Deserialize, Serialize};

use super::files::TURN;

#[derive(Serialize, Deserialize)]
struct Stored {
    version: u32,
    id: u64,
    owner: String,
    timeout_s: u32,
    until: Until,
}

/// Returns the id and the request of the stored turn, or `None` if there is no usable file.
pub(crate) fn load(state_dir: &Path) -> Option<(u64, Ask)> {
    let stored: Stored = TURN.read(state_dir).ok().flatten()?;

    let request = Ask {
        owner: stored.owner,
        purpose: Purpose::Restart,
        timeout: Duration::from_secs(stored.timeout_s.into()),
        until: stored.until,
    };
    Some((stored.id, request))
}

/// Stores the id and the request of the `held` turn, or removes the file if there is none.
pub(crate) fn save(state_dir: &Path, held: Option<(u64, Ask)>) -> io::Result<()> {
    let Some((id, request)) = held else {
        return TURN.remove(state_dir);
    };

    let stored = Stored {
        version: TURN.version(),
        id,
        owner: request.owner,
        timeout_s: request.timeout.as_secs().try_into().unwrap_or(u32::MAX),
        until: request.until,
    };
    TURN.write(state_dir, &stored)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn version_1_is_read_and_written_unchanged() {
        let golden = r#"{"version":1,"id":7,"owner":"cli","timeout_s":900,"until":"reboot"}"#;
        let dir = tempfile::tempdir().unwrap();
        fs::write(TURN.path(dir.path()), golden).unwrap();

        let turn = load(dir.path());
        let empty_dir = tempfile::tempdir().unwrap();
        save(empty_dir.path(), turn).unwrap();

        assert_eq!(
            fs::read_to_string(TURN.path(empty_dir.path())).unwrap(),
            golden
        );
    }
}
