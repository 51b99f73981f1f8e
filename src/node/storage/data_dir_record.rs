//! Records the directory in which a launcher has last found the data of this host's seat.

use std::{
    io,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};

use super::files::DATA_DIR;

#[derive(Serialize, Deserialize)]
struct Stored {
    version: u32,
    path: String,
}

pub(crate) fn path(state_dir: &Path) -> PathBuf {
    DATA_DIR.path(state_dir)
}

/// Returns the directory, or `None` if there is no usable file.
pub(crate) fn load(state_dir: &Path) -> Option<String> {
    let stored: Stored = DATA_DIR.read(state_dir).ok().flatten()?;
    Some(stored.path)
}

pub(crate) fn save(state_dir: &Path, path: String) -> io::Result<()> {
    let version = DATA_DIR.version();
    DATA_DIR.write(state_dir, &Stored { version, path })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn version_1_is_read_and_written_unchanged() {
        let fixture = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("../../tests/golden/state/auxiliary-files/data-dir-1");
        let dir = tempfile::tempdir().unwrap();

        assert_eq!(load(dir.path()), None);
        save(dir.path(), load(&fixture).unwrap()).unwrap();

        assert_eq!(load(dir.path()).unwrap(), "/var/lib/my-server");
        assert_eq!(
            fs::read(path(dir.path())).unwrap(),
            fs::read(path(&fixture)).unwrap()
        );
    }
}
