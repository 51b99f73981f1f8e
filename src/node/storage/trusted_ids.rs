//! Stores the members that an agent without a gossip key trusts, so that a restart needs no provider.

use std::{io, path::Path};

use chronik_core::node::NodeId;
use serde::{Deserialize, Serialize};

use super::files::TRUSTED;

#[derive(Serialize, Deserialize)]
struct Stored {
    version: u32,
    /// The most recently seen come first.
    ids: Vec<NodeId>,
}

pub(crate) fn load(state_dir: &Path) -> Vec<NodeId> {
    let stored = TRUSTED.read::<Stored>(state_dir).ok().flatten();
    stored.map(|stored| stored.ids).unwrap_or_default()
}

pub(crate) fn save(state_dir: &Path, ids: Vec<NodeId>) -> io::Result<()> {
    let version = TRUSTED.version();
    TRUSTED.write(state_dir, &Stored { version, ids })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn version_1_is_read_and_written_unchanged() {
        let fixture = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("../../tests/golden/state/auxiliary-files/trusted-1");
        let dir = tempfile::tempdir().unwrap();

        let ids = load(&fixture);
        assert_eq!(ids.len(), 2);

        save(dir.path(), ids).unwrap();
        assert_eq!(
            fs::read(TRUSTED.path(dir.path())).unwrap(),
            fs::read(TRUSTED.path(&fixture)).unwrap()
        );
    }
}
