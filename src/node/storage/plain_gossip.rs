//! Records that the agent has last run without a gossip key, so that its cluster may still have none.

use std::{io, path::Path};

use serde::{Deserialize, Serialize};

use super::files::PLAIN_GOSSIP;

#[derive(Serialize, Deserialize)]
struct Stored {
    version: u32,
}

pub(crate) fn exists(state_dir: &Path) -> bool {
    matches!(PLAIN_GOSSIP.read::<Stored>(state_dir), Ok(Some(_)))
}

/// Writes or removes the record, unless it is right already.
pub(crate) fn set(state_dir: &Path, is_plain: bool) -> io::Result<()> {
    let version = PLAIN_GOSSIP.version();
    match (exists(state_dir), is_plain) {
        (false, true) => PLAIN_GOSSIP.write(state_dir, &Stored { version }),
        (true, false) => PLAIN_GOSSIP.remove(state_dir),
        (false, false) | (true, true) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn version_1_is_read_written_unchanged_and_removed() {
        let fixture = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("../../tests/golden/state/auxiliary-files/plain-gossip-1");
        let dir = tempfile::tempdir().unwrap();
        assert!(exists(&fixture));

        set(dir.path(), true).unwrap();
        assert_eq!(
            fs::read(PLAIN_GOSSIP.path(dir.path())).unwrap(),
            fs::read(PLAIN_GOSSIP.path(&fixture)).unwrap()
        );

        set(dir.path(), false).unwrap();
        assert!(!exists(dir.path()));
    }
}
