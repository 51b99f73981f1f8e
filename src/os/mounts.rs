//! Finds the volume that holds a directory, from the mount table that `proc_pid_mountinfo(5)` describes.

use std::{
    fs,
    path::{Path, PathBuf},
};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The number of symbolic links that Linux follows in one path.
const MAX_LINKS: u32 = 40;

/// The place of a directory among the mounts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct DirLocation {
    /// The mount point of the directory's volume.
    pub(crate) mount_point: PathBuf,
    /// The directory's path from the root of its file system, which a bind mount does not change.
    pub(crate) path_in_volume: PathBuf,
    /// The file system's device, such as `8:1`. It can change at a reboot.
    pub(crate) device: String,
}

/// Returns where `dir` is, or would be created. Returns `None` if there is no mount table.
pub(crate) fn locate(dir: &Path) -> Option<DirLocation> {
    let table = fs::read("/proc/self/mountinfo").ok()?;
    let dir = resolve(&std::path::absolute(dir).ok()?, MAX_LINKS)?;
    locate_in(&String::from_utf8_lossy(&table), Path::new(&*dir.to_string_lossy()))
}

/// Returns the space that an unprivileged process can still use in `dir`.
pub(crate) fn free_bytes(dir: &Path) -> std::io::Result<u64> {
    let space = rustix::fs::statvfs(dir)?;
    Ok(space.f_bavail.saturating_mul(space.f_frsize))
}

/// Follows the links in `path`, even those whose target does not exist.
fn resolve(path: &Path, links: u32) -> Option<PathBuf> {
    fs::canonicalize(path).ok().or_else(|| {
        let parent = resolve(path.parent()?, links)?;
        let path = parent.join(path.file_name()?);
        match fs::read_link(&path) {
            Ok(target) => resolve(&parent.join(target), links.checked_sub(1)?),
            Err(_) => Some(path),
        }
    })
}

/// Locates `dir`, an absolute path without links, in a mount table.
pub(crate) fn locate_in(table: &str, dir: &Path) -> Option<DirLocation> {
    let mounts: Vec<Mount<'_>> = table.lines().filter_map(|line| Mount::above(line, dir)).collect();
    let depth = |mount: &&Mount<'_>| mount.location.mount_point.components().count();
    let is_child = |child: &Mount<'_>, parent: &Mount<'_>| child.parent == parent.id && child.id != parent.id;
    let root = mounts.iter().filter(|it| !mounts.iter().any(|other| is_child(it, other))).min_by_key(depth);
    // Of two mounts on the same parent, the one nearer to the root hides the other.
    let crossed = std::iter::successors(root, |parent| {
        mounts.iter().filter(|child| is_child(child, parent)).min_by_key(depth)
    });
    let crossed: Vec<_> = crossed.take(mounts.len()).map(|mount| &mount.location).collect();
    let last = *crossed.last()?;
    // systemd binds a `StateDirectory` onto itself, which does not make it a volume.
    crossed
        .into_iter()
        .find(|it| it.device == last.device && it.path_in_volume == last.path_in_volume)
        .cloned()
}

/// A mount, and the location that a directory has unless another mount hides this one.
struct Mount<'a> {
    id: &'a str,
    parent: &'a str,
    location: DirLocation,
}

impl<'a> Mount<'a> {
    /// Parses a line of the mount table, if it describes a mount at or above `dir`.
    fn above(line: &'a str, dir: &Path) -> Option<Self> {
        let [id, parent, device, root, mount_point, ..] = line.split(' ').collect::<Vec<_>>()[..] else {
            return None;
        };
        let (mut path_in_volume, mount_point) = (unescape(root), unescape(mount_point));
        path_in_volume.extend(dir.strip_prefix(&mount_point).ok()?);
        Some(Self {
            id,
            parent,
            location: DirLocation { mount_point, path_in_volume, device: device.to_owned() },
        })
    }
}

fn unescape(path: &str) -> PathBuf {
    path.replace(r"\040", " ").replace(r"\011", "\t").replace(r"\012", "\n").replace(r"\134", r"\").into()
}
