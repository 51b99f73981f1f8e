//! Records the volumes on which the local server last started, to tell a missing mount from a lost disk.
//!
//! Only the shape of the mounts is compared, never the device: a new, empty volume in the same place is a lost disk.

#[cfg(test)]
mod model_check;

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};

use crate::os::{
    atomic_file,
    mounts::{self, DirLocation},
};

/// The file in the state directory. It is read for each check, so that deleting it takes effect at once.
pub(crate) const FILE: &str = "volumes.json";
const MODE: u32 = 0o600;
const VERSION: u32 = 1;
/// The version of a record that also lists servers.
const VERSION_WITH_SERVERS: u32 = 2;
const MAX_SUPERSEDED: usize = 32;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct VolumeRecord {
    version: u32,
    dirs: BTreeMap<String, Volume>,
    /// The server that started last, if it is of a kind that erases old data.
    #[serde(skip_serializing_if = "Option::is_none")]
    server_id: Option<String>,
    /// The earlier ones in whose place an empty server was started, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    superseded: Vec<String>,
}

/// The volume of one directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Volume {
    mount_point: PathBuf,
    /// `None` if the record is on the same file system, and so cannot be present without it.
    path_in_volume: Option<PathBuf>,
}

/// Returns the reason to wait if one of `dirs` is no longer on its volume, or if the record cannot be read.
pub(crate) fn find_missing(state_dir: &Path, dirs: &BTreeMap<String, DirLocation>) -> Option<String> {
    let file = state_dir.join(FILE);
    let problem = match read(&file) {
        Ok(known) => {
            let (dir, volume) = known
                .dirs
                .iter()
                .find(|(dir, volume)| dirs.get(*dir).is_some_and(|now| volume.is_missing(now)))?;
            let mount_point = volume.mount_point.display();
            format!("the volume that held {dir} is not mounted at {mount_point}: mount it or a new one")
        }
        Err(error) => format!("cannot read the record of the server's volumes ({error}): restore it"),
    };
    Some(format!("{problem}, or delete the agent's {} to use the directory as it is", file.display()))
}

/// Returns true if an empty server has been started in place of the one with this id.
pub(crate) fn is_superseded(state_dir: &Path, server_id: &str) -> bool {
    read(&state_dir.join(FILE)).is_ok_and(|known| known.superseded.iter().any(|id| id == server_id))
}

/// Records the volumes of `dirs` and, if it is given, the id of the starting server and whether it has data.
///
/// # Errors
/// Fails if the record cannot be written.
pub(crate) fn write(
    state_dir: &Path,
    dirs: &BTreeMap<String, DirLocation>,
    server: Option<(String, bool)>,
) -> io::Result<()> {
    let (file, own_device) = (state_dir.join(FILE), mounts::locate(state_dir).map(|own| own.device));
    let volumes =
        dirs.iter().filter_map(|(dir, at)| Some((dir.clone(), Volume::of(at, own_device.as_deref())?)));
    let known = read(&file)?;
    let mut record = VolumeRecord { dirs: volumes.collect(), ..known.clone() };
    if let Some((id, has_data)) = server {
        record.version = VERSION_WITH_SERVERS;
        record.superseded.retain(|old| *old != id);
        record.superseded.extend(record.server_id.replace(id.clone()).filter(|old| *old != id && !has_data));
        record.superseded.drain(..record.superseded.len().saturating_sub(MAX_SUPERSEDED));
    }
    if record == known {
        return Ok(());
    }
    atomic_file::replace(&file, &serde_json::to_vec(&record)?, MODE)
}

fn read(file: &Path) -> io::Result<VolumeRecord> {
    let record: VolumeRecord = match fs::read(file) {
        Err(_) if !file.exists() => return Ok(VolumeRecord { version: VERSION, ..VolumeRecord::default() }),
        bytes => serde_json::from_slice(&bytes?)?,
    };
    match record.version {
        VERSION | VERSION_WITH_SERVERS => Ok(record),
        other => Err(io::Error::other(format!("it has the unknown version {other}"))),
    }
}

impl Volume {
    /// Returns `None` for the root file system, which is never missing.
    fn of(location: &DirLocation, own_device: Option<&str>) -> Option<Self> {
        location.mount_point.parent()?;
        Some(Self {
            mount_point: location.mount_point.clone(),
            path_in_volume: (own_device != Some(&location.device)).then(|| location.path_in_volume.clone()),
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
                && now.path_in_volume.ends_with(before.strip_prefix("/").unwrap_or(before))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_of_version_2_opens_and_each_version_keeps_its_format() {
        let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/state/auxiliary-files");
        let fixture = golden.join("volumes-2");
        assert!(is_superseded(&fixture, "host-1-old") && !is_superseded(&fixture, "host-1-new"));
        for file in ["volumes-1", "volumes-2"].map(|dir| golden.join(dir).join(FILE)) {
            assert_eq!(serde_json::to_vec(&read(&file).unwrap()).unwrap(), fs::read(file).unwrap());
        }
    }

    #[test]
    fn record_of_version_1_opens() {
        let fixture =
            Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/state/auxiliary-files/volumes-1");
        let is_missing = |table| {
            let location = mounts::locate_in(table, Path::new("/var/lib/etcd")).unwrap();
            find_missing(&fixture, &[("/var/lib/etcd".to_owned(), location)].into()).is_some()
        };
        assert!(is_missing("1 0 8:1 / /"));
        assert!(!is_missing("1 0 8:1 / /\n2 1 8:2 / /var/lib/etcd"));
    }
}
