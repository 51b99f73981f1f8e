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
        let (dir, volume) = self.dirs.iter().find(|(dir, volume)| {
            let location = dirs.get(*dir);
            location.is_some_and(|location| volume.is_missing(location))
        })?;

        let mount_point = volume.mount_point.display();
        let file = file.display();
        Some(ObstacleKind::VolumeMissing.because(format!(
            "the volume that held {dir} is not mounted at {mount_point}: mount it; only if it is \
             permanently lost, mount a new one, or delete the agent's {file} to use the directory \
             as it is"
        )))
    }

    /// Returns true if an empty server has been started in place of the one with this id.
    pub fn is_superseded(&self, server_id: &str) -> bool {
        self.superseded.iter().any(|id| id == server_id)
    }

    /// Returns true if another server than the one with this id has started last. Its data may have come from another
    /// host, and have been replaced by a server that started here.
    pub fn has_other_server(&self, server_id: &str) -> bool {
        self.server_id.as_ref().is_some_and(|id| id != server_id)
    }

    /// Returns the record that results from a start of the server in `dirs`.
    ///
    /// `own_device` is the device on which this record is stored. `server` is given only for a kind of server that
    /// erases old data: it holds the server's id, and true if the server starts with data.
    pub fn after_start(
        &self,
        dirs: &BTreeMap<String, DirLocation>,
        own_device: Option<&str>,
        server: Option<(String, bool)>,
    ) -> Self {
        let volumes = dirs
            .iter()
            .filter_map(|(dir, location)| Some((dir.clone(), Volume::of(location, own_device)?)));
        let mut record = Self {
            dirs: volumes.collect(),
            ..self.clone()
        };

        if let Some((id, has_data)) = server {
            record.note_server(id, has_data);
        }
        record
    }

    /// Records the server that starts. If it starts empty under a new id, it supersedes the one before it.
    fn note_server(&mut self, id: String, has_data: bool) {
        self.version = VERSION_WITH_SERVERS;
        self.superseded.retain(|old| *old != id);

        if let Some(previous) = &self.server_id
            && *previous != id
            && !has_data
        {
            self.superseded.push(previous.clone());
        }
        self.server_id = Some(id);

        let excess = self.superseded.len().saturating_sub(MAX_SUPERSEDED);
        self.superseded.drain(..excess);
    }
}

impl Volume {
    /// Describes the volume of the directory at `location`. `own_device` is the device on which the record is stored.
    /// Returns `None` for the root file system, which is never missing.
    fn of(location: &DirLocation, own_device: Option<&str>) -> Option<Self> {
        let is_root = location.mount_point.parent().is_none();
        if is_root {
            return None;
        }

        let path_in_volume = if own_device == Some(&location.device) {
            None
        } else {
            Some(location.path_in_volume.clone())
        };
        Some(Self {
            mount_point: location.mount_point.clone(),
            path_in_volume,
        })
    }

    /// Returns true if this volume is not mounted, judging by `now`, the directory's present location. That location is
    /// then the directory underneath, which the volume would hide.
    fn is_missing(&self, now: &DirLocation) -> bool {
        // Without the volume, the directory falls to a mount further up.
        if now.mount_point != self.mount_point {
            return self.mount_point.starts_with(&now.mount_point);
        }

        // A bind mount, as into a container, exists even if the volume under its source does not. The path in the file
        // system then gains that volume's mount point as a prefix.
        let Some(before) = &self.path_in_volume else {
            return false;
        };
        let relative_before = before.strip_prefix("/").unwrap_or(before);
        *before != now.path_in_volume && now.path_in_volume.ends_with(relative_before)
    }
}

/// Returns the location of `dir`, an absolute path without links, according to `table`, which has the format of
/// `/proc/self/mountinfo`. Returns `None` if no mount in the table contains `dir`.
pub fn locate_in(table: &str, dir: &Path) -> Option<DirLocation> {
    let mounts: Vec<Mount<'_>> = table
        .lines()
        .filter_map(|line| Mount::above(line, dir))
        .collect();
    // The root is the shallowest mount whose parent is not among these mounts.
    let root = mounts
        .iter()
        .filter(|mount| !mounts.iter().any(|other| mount.is_child_of(other)))
        .min_by_key(|mount| mount.depth());

    // Follow the mounts from the root down to `dir`. The limit on their number ends a cycle in the table.
    let mut crossed = Vec::new();
    let mut next = root;
    while let Some(mount) = next
        && crossed.len() < mounts.len()
    {
        crossed.push(&mount.location);

        // Of two mounts on the same parent, the one nearer to the root hides the other.
        let children = mounts.iter().filter(|child| child.is_child_of(mount));
        next = children.min_by_key(|child| child.depth());
    }

    // The result is the outermost mount through which `dir` is the same directory of the same device. That skips a
    // directory that is bound onto itself, as systemd does with a `StateDirectory`, which does not make it a volume.
    let innermost = *crossed.last()?;
    crossed
        .into_iter()
        .find(|location| {
            location.device == innermost.device
                && location.path_in_volume == innermost.path_in_volume
        })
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
        let fields: Vec<_> = line.split(' ').collect();
        let [id, parent, device, root, mount_point, ..] = fields[..] else {
            return None;
        };

        let mount_point = unescape(mount_point);
        let below_mount_point = dir.strip_prefix(&mount_point).ok()?;
        // `root` is the directory of the file system that appears at the mount point. It is `/` unless only a part is
        // mounted, as by a bind mount.
        let mut path_in_volume = unescape(root);
        path_in_volume.extend(below_mount_point);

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

    fn is_child_of(&self, other: &Self) -> bool {
        self.parent == other.id && self.id != other.id
    }

    fn depth(&self) -> usize {
        self.location.mount_point.components().count()
    }
}

fn unescape(path: &str) -> PathBuf {
    path.replace(r"\040", " ")
        .replace(r"\011", "\t")
        .replace(r"\012", "\n")
        .replace(r"\134", r"\")
        .into()
}
