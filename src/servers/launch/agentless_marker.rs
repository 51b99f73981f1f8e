//! Reads and writes the marker of data whose server has run without its agent, and may have writes that no agent knows of.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use chronik_os::atomic_file;
use chronik_rules::launch::unshared_writes::UnsupervisedRun;
use serde::{Deserialize, Serialize};

use super::data_dir::EJECTED_FILE;

const VERSION: u32 = 2;
/// The whole content of a marker of version 1.
const LEGACY_CONTENT: &[u8] = b"ran without its agent\n";
const MODE: u32 = 0o644;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Marker {
    Missing,
    /// The log's position decides whether the data stays.
    Run(UnsupervisedRun),
    /// The data stays. The marker is the empty one of `eject`, of another version, or unreadable.
    Unconditional,
}

#[derive(Serialize, Deserialize)]
struct Stored {
    version: u32,
    run: UnsupervisedRun,
}

pub fn path(dir: &Path) -> PathBuf {
    dir.join(EJECTED_FILE)
}

pub fn read(dir: &Path) -> Marker {
    let path = path(dir);
    if fs::symlink_metadata(&path).is_err() {
        return Marker::Missing;
    }

    let bytes = fs::read(path).unwrap_or_default();
    match serde_json::from_slice::<Stored>(&bytes) {
        Ok(stored) if stored.version == VERSION => Marker::Run(stored.run),
        Ok(_) | Err(_) => Marker::Unconditional,
    }
}

/// Returns true for `exec`'s marker of version 1, as opposed to that of `eject`.
pub fn is_legacy(dir: &Path) -> bool {
    fs::read(path(dir)).is_ok_and(|content| content == LEGACY_CONTENT)
}

pub fn write(dir: &Path, run: UnsupervisedRun) -> io::Result<()> {
    let stored = Stored {
        version: VERSION,
        run,
    };
    atomic_file::replace(&path(dir), &serde_json::to_vec(&stored)?, MODE)
}

/// Says why marked data stays in place, and how to give it up.
pub fn refusal(dir: &Path) -> io::Error {
    io::Error::other(format!(
        "the server has run without its agent, and may have writes that the cluster lacks; to \
         keep those, see \"Split brain\" in runbook.md; to give them up, delete {}",
        path(dir).display()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_2_loads_and_is_written_back_unchanged() {
        let golden = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("../../tests/golden/state/auxiliary-files/agentless-2");
        let Marker::Run(run) = read(&golden) else {
            panic!("the marker is not read as a run");
        };
        let dir = tempfile::tempdir().unwrap();

        write(dir.path(), run).unwrap();

        let written = fs::read(path(dir.path())).unwrap();
        assert_eq!(written, fs::read(path(&golden)).unwrap());
    }

    #[test]
    fn any_other_content_keeps_the_data() {
        let later_version = br#"{"version":3,"run":{"began_at":null,"server":"stopped"}}"#;
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(read(dir.path()), Marker::Missing);

        for content in [&b""[..], LEGACY_CONTENT, later_version] {
            fs::write(path(dir.path()), content).unwrap();

            assert_eq!(read(dir.path()), Marker::Unconditional);
            assert_eq!(is_legacy(dir.path()), content == LEGACY_CONTENT);
        }
    }
}
