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

pub(crate) fn load(state_dir: &Path) -> Option<(u64, Ask)> {
    let Stored {
        id,
        owner,
        timeout_s,
        until,
        ..
    } = TURN.read(state_dir).ok()??;
    Some((
        id,
        Ask {
            owner,
            purpose: Purpose::Restart,
            timeout: Duration::from_secs(timeout_s.into()),
            until,
        },
    ))
}

pub(crate) fn save(state_dir: &Path, held: Option<(u64, Ask)>) -> io::Result<()> {
    let Some((
        id,
        Ask {
            owner,
            timeout,
            until,
            ..
        },
    )) = held
    else {
        return TURN.remove(state_dir);
    };
    let timeout_s = timeout.as_secs().try_into().unwrap_or(u32::MAX);
    TURN.write(
        state_dir,
        &Stored {
            version: TURN.version(),
            id,
            owner,
            timeout_s,
            until,
        },
    )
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
        save(dir.path(), load(dir.path())).unwrap();
        assert_eq!(fs::read_to_string(TURN.path(dir.path())).unwrap(), golden);
    }
}
