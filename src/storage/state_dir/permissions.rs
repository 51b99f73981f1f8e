//! Restricts the permissions of the state directory and its files, even if the agent did not create them.

use std::{
    ffi::OsStr,
    fs::{self, Permissions},
    io,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _},
    path::Path,
};

use super::error::StateError;
use crate::storage::files;

/// Mode of the state directory: accessible only to the agent's user.
pub(super) const DIR_MODE: u32 = 0o700;
const SETGID: u32 = 0o2000;

/// Removes group and other permissions from the directory and its state files.
///
/// A directory that is open to others and contains unrelated files is rejected instead, because it may be a system
/// directory. A directory owned by another user is used unchanged, because that is common for container volumes.
pub(super) fn restrict_permissions(dir: &Path) -> Result<(), StateError> {
    let failed = |error| StateError::Io {
        path: dir.to_owned(),
        action: "read its permissions",
        error,
    };
    let found = fs::metadata(dir).map_err(failed)?;
    let mode = found.permissions().mode() & 0o777;
    if found.uid() != rustix::process::geteuid().as_raw() {
        // The kubelet gives a volume to the pod's `fsGroup` and sets this bit. No other pod can reach the volume.
        let is_pod_volume = found.mode() & SETGID != 0 && crate::os::kubernetes::is_in_pod();
        if mode & 0o022 != 0 && !is_pod_volume {
            tracing::warn!(
                path = %dir.display(), owner = found.uid(), mode = format_args!("{mode:04o}"),
                "the state directory belongs to another user, and other users can modify its contents"
            );
        }
        return Ok(());
    }
    let open = mode & !DIR_MODE & 0o777 != 0;
    for entry in fs::read_dir(dir).map_err(failed)? {
        let entry = entry.map_err(failed)?;
        if !is_expected_entry(&entry.file_name()) {
            if open {
                let other = entry.file_name().to_string_lossy().into_owned();
                return Err(StateError::Open {
                    path: dir.to_owned(),
                    mode,
                    other,
                });
            }
            continue;
        }
        let file = fs::symlink_metadata(entry.path()).map_err(failed)?;
        if file.is_file() && file.permissions().mode() & !files::MODE & 0o777 != 0 {
            set_mode(&entry.path(), files::MODE)?;
        }
    }
    if open {
        tracing::warn!(
            path = %dir.display(), was = format_args!("{mode:04o}"),
            "the state directory was accessible to other users; its permissions have been restricted"
        );
        set_mode(dir, DIR_MODE)?;
    }
    Ok(())
}

fn set_mode(path: &Path, mode: u32) -> Result<(), StateError> {
    fs::set_permissions(path, Permissions::from_mode(mode)).map_err(|error: io::Error| {
        StateError::Io {
            path: path.to_owned(),
            action: "restrict its permissions",
            error,
        }
    })
}

/// Returns true for names expected in a state directory: the lock, state files, temporary files and `lost+found`.
fn is_expected_entry(name: &OsStr) -> bool {
    let record = matches!(
        Path::new(name).extension().and_then(OsStr::to_str),
        Some("json" | "new" | "chronik-agent")
    );
    record || name == "lock" || name == "lost+found"
}
