//! Records which user has made the local server's first report.

use std::{
    io,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};

use super::files::SERVER_USER;

#[derive(Serialize, Deserialize)]
struct Stored {
    version: u32,
    uid: u32,
}

pub(crate) fn path(state_dir: &Path) -> PathBuf {
    SERVER_USER.path(state_dir)
}

/// Returns the user's id, or `None` if there is no usable file.
pub(crate) fn load(state_dir: &Path) -> Option<u32> {
    let stored: Stored = SERVER_USER.read(state_dir).ok().flatten()?;
    Some(stored.uid)
}

pub(crate) fn save(state_dir: &Path, uid: u32) -> io::Result<()> {
    let version = SERVER_USER.version();
    SERVER_USER.write(state_dir, &Stored { version, uid })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn version_1_is_read_and_written_unchanged() {
        let fixture = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("../../tests/golden/state/auxiliary-files/server-user-1");
        let dir = tempfile::tempdir().unwrap();

        assert_eq!(load(dir.path()), None);
        assert_eq!(load(&fixture), Some(1001));

        save(dir.path(), 1001).unwrap();
        assert_eq!(
            fs::read(path(dir.path())).unwrap(),
            fs::read(path(&fixture)).unwrap()
        );
    }
}
