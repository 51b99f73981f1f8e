//! Reads and writes a private JSON file that states the version of its format.

use std::{fs, io, path::Path};

use serde::{Serialize, de::DeserializeOwned};

use crate::os::atomic_file;

const MODE: u32 = 0o600;

/// Returns `None` if there is no file, and an error if it is unusable or its version is not `expected`.
pub(super) fn read<T: DeserializeOwned>(
    path: &Path,
    expected: u32,
    version: fn(&T) -> u32,
) -> Result<Option<T>, String> {
    match fs::read(path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)) {
        Ok(stored) if version(&stored) == expected => Ok(Some(stored)),
        Ok(stored) => Err(format!("unknown version {}", version(&stored))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error.to_string()),
    }
}

pub(super) fn write(path: &Path, stored: &impl Serialize) -> io::Result<()> {
    atomic_file::replace(path, &serde_json::to_vec_pretty(stored)?, MODE).map_err(io::Error::other)
}
