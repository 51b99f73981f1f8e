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

    let metadata = fs::metadata(dir).map_err(failed)?;
    if metadata.uid() != rustix::process::geteuid().as_raw() {
        warn_if_writable_by_others(dir, &metadata);
        return Ok(());
    }

    let mode = permission_bits(&metadata);
    let is_open_to_others = mode & !DIR_MODE != 0;
    for entry in fs::read_dir(dir).map_err(failed)? {
        let entry = entry.map_err(failed)?;

        if is_expected_entry(&entry.file_name()) {
            let file = fs::symlink_metadata(entry.path()).map_err(failed)?;
            let has_extra_permissions = permission_bits(&file) & !files::MODE != 0;
            if file.is_file() && has_extra_permissions {
                set_mode(&entry.path(), files::MODE)?;
            }
        } else if is_open_to_others {
            return Err(StateError::Open {
                path: dir.to_owned(),
                mode,
                other: entry.file_name().to_string_lossy().into_owned(),
            });
        }
    }

    if is_open_to_others {
        set_mode(dir, DIR_MODE)?;
        tracing::warn!(
            path = %dir.display(), was = format_args!("{mode:04o}"),
            "the state directory was accessible to other users; \
             its permissions have been restricted"
        );
    }
    Ok(())
}

/// Warns if a state directory that belongs to another user is writable by its group or by everyone.
fn warn_if_writable_by_others(dir: &Path, metadata: &fs::Metadata) {
    let mode = permission_bits(metadata);
    let is_writable_by_others = mode & 0o022 != 0;
    // The kubelet gives a volume to the pod's `fsGroup` and sets this bit. No other pod can reach the volume.
    let is_pod_volume = metadata.mode() & SETGID != 0 && chronik_os::kubernetes::is_in_pod();

    if is_writable_by_others && !is_pod_volume {
        tracing::warn!(
            path = %dir.display(), owner = metadata.uid(), mode = format_args!("{mode:04o}"),
            "the state directory belongs to another user, and other users can modify its contents"
        );
    }
}

fn permission_bits(metadata: &fs::Metadata) -> u32 {
    metadata.permissions().mode() & 0o777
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
    let is_state_file = matches!(
        Path::new(name).extension().and_then(OsStr::to_str),
        Some("json" | "new" | "chronik-agent")
    );
    is_state_file || name == "lock" || name == "lost+found"
}
