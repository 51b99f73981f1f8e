//! Tells a missing mount from a lost disk, by the volumes on which the server last started.
//!
//! Only the shape of the mounts is compared, never the device: a new, empty volume in the same place is a lost disk.

#[cfg(test)]
mod model_check;

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::obstacle::{Obstacle, ObstacleKind};

pub const VERSION: u32 = 1;
/// The version of a record that also lists servers.
pub const VERSION_WITH_SERVERS: u32 = 2;
const MAX_SUPERSEDED: usize = 32;

/// The server's last start.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct VolumeRecord {
    pub version: u32,
    dirs: BTreeMap<String, Volume>,
    /// The server that started last, if it is of a kind that erases old data.
    #[serde(skip_serializing_if = "Option::is_none")]
    server_id: Option<String>,
    /// The earlier ones in whose place an empty server was started, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    superseded: Vec<String>,
}

/// The volume of one directory.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
struct Volume {
    mount_point: PathBuf,
    /// `None` if the record is on the same file system, and so cannot be present without it.
    path_in_volume: Option<PathBuf>,
}

/// The place of a directory among the mounts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DirLocation {
    /// The mount point of the directory's volume.
    pub mount_point: PathBuf,
    /// The directory's path from the root of its file system, which a bind mount does not change.
    pub path_in_volume: PathBuf,
    /// The file system's device, such as `8:1`. It can change at a reboot.
    pub device: String,
}

impl Default for VolumeRecord {
    fn default() -> Self {
        Self {
            version: VERSION,
            dirs: BTreeMap::new(),
            server_id: None,
            superseded: Vec::new(),
        }
    }
}

impl VolumeRecord {
    pub fn mount_points(self) -> impl Iterator<Item = PathBuf> {
        self.dirs.into_values().map(|volume| volume.mount_point)
    }

    /// Returns the reason to wait if one of `dirs` is no longer on its volume. `file` holds this record.
    pub fn find_missing(
        &self,
        dirs: &BTreeMap<String, DirLocation>,
        file: &Path,
    ) -> Option<Obstacle> {
        let (dir, volume) = self
            .dirs
            .iter()
            .find(|(dir, volume)| dirs.get(*dir).is_some_and(|now| volume.is_missing(now)))?;
        let (mount_point, file) = (volume.mount_point.display(), file.display());
        Some(ObstacleKind::VolumeMissing.because(format!(
            "the volume that held {dir} is not mounted at {mount_point}: mount it; only if it is permanently lost, mount a new one, or delete the agent's \
             {file} to use the directory as it is"
        )))
    }

    /// Returns true if an empty server has been started in place of the one with this id.
    pub fn is_superseded(&self, server_id: &str) -> bool {
        self.superseded.iter().any(|id| id == server_id)
    }

    /// Returns the record of a start in `dirs`. `own_device` holds the record. `server` is the id of a server that
    /// erases old data, and whether it has any.
    pub fn after_start(
        &self,
        dirs: &BTreeMap<String, DirLocation>,
        own_device: Option<&str>,
        server: Option<(String, bool)>,
    ) -> Self {
        let volumes = dirs
            .iter()
            .filter_map(|(dir, at)| Some((dir.clone(), Volume::of(at, own_device)?)));
        let mut record = Self {
            dirs: volumes.collect(),
            ..self.clone()
        };
        if let Some((id, has_data)) = server {
            record.version = VERSION_WITH_SERVERS;
            record.superseded.retain(|old| *old != id);
            record.superseded.extend(
                record
                    .server_id
                    .replace(id.clone())
                    .filter(|old| *old != id && !has_data),
            );
            record
                .superseded
                .drain(..record.superseded.len().saturating_sub(MAX_SUPERSEDED));
        }
        record
    }
}

impl Volume {
    /// Returns `None` for the root file system, which is never missing.
    fn of(location: &DirLocation, own_device: Option<&str>) -> Option<Self> {
        location.mount_point.parent()?;
        Some(Self {
            mount_point: location.mount_point.clone(),
            path_in_volume: (own_device != Some(&location.device))
                .then(|| location.path_in_volume.clone()),
        })
    }

    /// Returns true if `now` is the directory that this volume would hide.
    fn is_missing(&self, now: &DirLocation) -> bool {
        if now.mount_point != self.mount_point {
            return self.mount_point.starts_with(&now.mount_point);
        }
        // A bind mount, as into a container, exists even if the volume under its source does not. The path in the file
        // system then gains that volume's mount point as a prefix.
        self.path_in_volume.as_ref().is_some_and(|before| {
            *before != now.path_in_volume
                && now
                    .path_in_volume
                    .ends_with(before.strip_prefix("/").unwrap_or(before))
        })
    }
}

/// Locates `dir`, an absolute path without links, in a mount table.
pub fn locate_in(table: &str, dir: &Path) -> Option<DirLocation> {
    let mounts: Vec<Mount<'_>> = table
        .lines()
        .filter_map(|line| Mount::above(line, dir))
        .collect();
    let depth = |mount: &&Mount<'_>| mount.location.mount_point.components().count();
    let is_child =
        |child: &Mount<'_>, parent: &Mount<'_>| child.parent == parent.id && child.id != parent.id;
    let root = mounts
        .iter()
        .filter(|it| !mounts.iter().any(|other| is_child(it, other)))
        .min_by_key(depth);
    // Of two mounts on the same parent, the one nearer to the root hides the other.
    let crossed = std::iter::successors(root, |parent| {
        mounts
            .iter()
            .filter(|child| is_child(child, parent))
            .min_by_key(depth)
    });
    let crossed: Vec<_> = crossed
        .take(mounts.len())
        .map(|mount| &mount.location)
        .collect();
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
        let [id, parent, device, root, mount_point, ..] = line.split(' ').collect::<Vec<_>>()[..]
        else {
            return None;
        };
        let (mut path_in_volume, mount_point) = (unescape(root), unescape(mount_point));
        path_in_volume.extend(dir.strip_prefix(&mount_point).ok()?);
        Some(Self {
            id,
            parent,
            location: DirLocation {
                mount_point,
                path_in_volume,
                device: device.to_owned(),
            },
        })
    }
}

fn unescape(path: &str) -> PathBuf {
    path.replace(r"\040", " ")
        .replace(r"\011", "\t")
        .replace(r"\012", "\n")
        .replace(r"\134", r"\")
        .into()
}
