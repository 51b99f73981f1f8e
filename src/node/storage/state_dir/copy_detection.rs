//! Records a state directory's location inside it, so that a copy, for example in a machine image, can be detected.

use std::{fs, io, os::unix::fs::MetadataExt as _, path::Path};

use serde::{Deserialize, Serialize};

use super::file_format::checksum;

/// The fingerprint of a directory's location: its machine and inode.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct DirFingerprint {
    /// A hash of `/etc/machine-id`, which is confidential; `None` if the machine has no id.
    machine: Option<String>,
    /// The directory's inode number.
    directory: u64,
}

impl DirFingerprint {
    /// Returns the location fingerprint of a local directory.
    pub(super) fn of(dir: &Path) -> io::Result<Self> {
        Ok(Self {
            machine: machine_digest(),
            directory: fs::metadata(dir)?.ino(),
        })
    }
}

/// Returns a hash of this machine's id, if it has one.
pub fn machine_digest() -> Option<String> {
    let id = fs::read("/etc/machine-id")
        .ok()
        .filter(|id| !id.trim_ascii().is_empty())?;
    Some(checksum(
        &[b"chronik-agent home 1 ", id.trim_ascii()].concat(),
    ))
}

/// The current and the recorded location of a state directory.
#[derive(Debug)]
pub(crate) struct DirLocations {
    /// The location recorded in the directory, if readable.
    pub(super) recorded: Option<DirFingerprint>,
    /// The current location, or the error from determining it.
    pub(super) current: io::Result<DirFingerprint>,
}

impl DirLocations {
    pub(crate) fn is_recorded(&self) -> bool {
        self.recorded.is_some()
    }

    /// Returns true if the directory is known to be a copy, or to come from another machine.
    pub(crate) fn has_moved(&self) -> bool {
        match (&self.recorded, &self.current) {
            (Some(recorded), Ok(current)) => recorded != current,
            (None, _) | (_, Err(_)) => false,
        }
    }
}
