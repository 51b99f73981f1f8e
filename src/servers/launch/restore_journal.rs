//! Records, next to the server's data, how far `exec` has got with a restored cluster, so that each step survives a crash.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use chronik_os::atomic_file;
use chronik_rules::disaster_recovery::Staged;
use serde::{Deserialize, Serialize};

use super::data_dir::{ARCHIVE_DIR, create_dir_inheriting_owner};
use crate::staging::Staging;

const FILE: &str = "restore.json";
const DOWNLOAD: &str = "download";
const MODE: u32 = 0o600;
const VERSION: u32 = 1;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreJournal {
    version: u32,
    pub staged: Staged,
    /// True once the old data is out of the way. Whatever is in the data directory is then part of the new cluster.
    pub is_moved: bool,
}

impl RestoreJournal {
    pub fn new(staged: Staged) -> Self {
        Self {
            version: VERSION,
            staged,
            is_moved: false,
        }
    }

    pub fn read(dir: &Path) -> io::Result<Option<Self>> {
        let path = dir.join(ARCHIVE_DIR).join(FILE);
        if !path.exists() {
            return Ok(None);
        }
        let journal: Self = serde_json::from_slice(&fs::read(path)?)?;
        match journal.version {
            VERSION => Ok(Some(journal)),
            other => Err(io::Error::other(format!(
                "{FILE} has the unknown version {other}"
            ))),
        }
    }

    pub fn write(&self, dir: &Path) -> io::Result<()> {
        atomic_file::replace(
            &dir.join(ARCHIVE_DIR).join(FILE),
            &serde_json::to_vec(self)?,
            MODE,
        )
    }

    /// Removes the journal, and then any downloaded, staged or exported copy.
    pub fn clear(dir: &Path) -> io::Result<()> {
        let archive = dir.join(ARCHIVE_DIR);
        for name in [FILE, DOWNLOAD] {
            let path = archive.join(name);
            if path.exists() {
                fs::remove_file(path)?;
                atomic_file::sync_dir(&archive)?;
            }
        }
        if !archive.exists() {
            return Ok(());
        }

        // The second removal is attempted even if the first one fails.
        // Both staging directories are inside the archive.
        let staged_removal = Staging::of(dir)?.remove();
        let exported_removal = Staging::for_export(dir)?.remove();
        staged_removal.and(exported_removal)
    }
}

/// Returns the path for a downloaded backup, whose directory exists.
pub fn download_path(dir: &Path) -> io::Result<PathBuf> {
    create_dir_inheriting_owner(&dir.join(ARCHIVE_DIR))?;
    Ok(dir.join(ARCHIVE_DIR).join(DOWNLOAD))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_1_loads_and_is_written_back_unchanged() {
        let golden = include_bytes!("../../../tests/golden/recovery-1/restore.json");
        let temp = tempfile::tempdir().unwrap();
        let path = download_path(temp.path()).unwrap().with_file_name(FILE);
        fs::write(&path, golden).unwrap();
        let journal = RestoreJournal::read(temp.path()).unwrap().unwrap();
        RestoreJournal::clear(temp.path()).unwrap();
        assert!(!path.exists());
        journal.write(temp.path()).unwrap();
        assert_eq!(fs::read(path).unwrap(), golden);
    }
}
