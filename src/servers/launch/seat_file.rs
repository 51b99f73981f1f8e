//! Keeps the identity of a server's data beside that data, so that the two move together.

use std::{fs, io, path::Path};

use chronik_core::seats::DataIdentity;
use chronik_os::atomic_file;
use serde::{Deserialize, Serialize};

use super::{data_dir::SEAT_FILE, error::ExecError};
use crate::mounts;

const VERSION: u32 = 1;
/// Separates the path from the mount point in a directory's name, which the agent stores.
const VOLUME_PREFIX: &str = " (on the volume at ";
/// World-readable, because the identity is no secret.
const MODE: u32 = 0o644;

#[derive(Serialize, Deserialize)]
struct Stored {
    version: u32,
    #[serde(flatten)]
    identity: DataIdentity,
}

/// Returns the identity of the data in `dir`, or `None` if it has never had a seat.
///
/// # Errors
/// Fails if the file is unreadable, damaged, or from a later release.
pub fn read(dir: &Path) -> Result<Option<DataIdentity>, ExecError> {
    let path = dir.join(SEAT_FILE);
    let identity = match fs::read(&path) {
        Ok(bytes) => parse(&bytes),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => Err(error),
    };

    identity.map(Some).map_err(|error| ExecError::File {
        what: "cannot read",
        path,
        error,
    })
}

/// Stores the identity of the data in `dir`. An unchanged one leaves the directory as it is.
///
/// # Errors
/// Fails if the file cannot be written.
pub fn write(dir: &Path, identity: DataIdentity) -> Result<(), ExecError> {
    if read(dir).is_ok_and(|stored| stored == Some(identity)) {
        return Ok(());
    }

    let path = dir.join(SEAT_FILE);
    let stored = Stored {
        version: VERSION,
        identity,
    };
    let written = serde_json::to_string(&stored)
        .map_err(io::Error::other)
        .and_then(|text| {
            let line = text + "\n";
            atomic_file::replace(&path, line.as_bytes(), MODE).map_err(io::Error::other)
        });
    written.map_err(|error| ExecError::File {
        what: "cannot write",
        path,
        error,
    })
}

fn parse(bytes: &[u8]) -> io::Result<DataIdentity> {
    let stored: Stored = serde_json::from_slice(bytes).map_err(|error| {
        io::Error::other(format!(
            "{error}: restore the file, or delete it if this data has always been on this host"
        ))
    })?;
    if stored.version != VERSION {
        let version = stored.version;
        return Err(io::Error::other(format!(
            "it has version {version}: use the release that wrote it"
        )));
    }
    Ok(stored.identity)
}

/// Returns the path in a result of [`name_of_dir`].
pub fn path_of_name(name: &str) -> &Path {
    Path::new(
        name.rsplit_once(VOLUME_PREFIX)
            .map_or(name, |(path, _)| path),
    )
}

/// Returns the name under which the agent knows `dir`, however the user has spelt it. The name includes the mount
/// point, so that the directory beneath an unmounted volume is not taken for a new disk.
pub fn name_of_dir(dir: &Path) -> Option<String> {
    let path = dir.canonicalize().ok()?;
    Some(match mounts::locate(dir) {
        Some(location) => format!(
            "{}{VOLUME_PREFIX}{})",
            path.display(),
            location.mount_point.display()
        ),
        None => path.display().to_string(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOLDEN: &str =
        include_str!("../../../tests/golden/state/auxiliary-files/seat-1/.chronik-seat.json");

    #[test]
    fn version_1_is_read_and_written_unchanged() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(read(dir.path()).unwrap(), None);

        write(dir.path(), parse(GOLDEN.as_bytes()).unwrap()).unwrap();

        assert_eq!(
            fs::read_to_string(dir.path().join(SEAT_FILE)).unwrap(),
            GOLDEN
        );
        assert_eq!(read(dir.path()).unwrap().unwrap().ordinal, 4);
    }

    #[test]
    fn damaged_or_later_file_is_an_error_with_a_fix() {
        let error = |text: &str| parse(text.as_bytes()).unwrap_err().to_string();

        assert!(error("").contains("restore the file"));
        assert!(error(&GOLDEN.replace(":1,", ":2,")).contains("it has version 2"));
    }
}
