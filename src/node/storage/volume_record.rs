//! Stores the record of the volumes on which the local server last started.

use std::{io, path::Path};

use chronik_rules::launch::volume::VolumeRecord;

use super::files::VOLUMES;

pub(crate) fn write(state_dir: &Path, record: &VolumeRecord) -> io::Result<()> {
    VOLUMES.write(state_dir, record)
}

/// Reads the record. Do so for each check, so that deleting it takes effect at once. A failing disk or a damaged file counts as
/// no record if the server `is_safe_without` one. An unknown version does not.
pub(crate) fn read(state_dir: &Path, is_safe_without: bool) -> io::Result<VolumeRecord> {
    let error = match VOLUMES.read::<VolumeRecord>(state_dir) {
        Ok(record) => return Ok(record.unwrap_or_default()),
        Err(error) => error,
    };

    let has_unknown_version = error.kind() == io::ErrorKind::Other;
    let may_ignore = is_safe_without && !has_unknown_version;
    if may_ignore || !VOLUMES.path(state_dir).exists() {
        return Ok(VolumeRecord::default());
    }
    Err(error)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// False, so that `read` fails on a damaged file, instead of returning an empty record.
    const IS_SAFE_WITHOUT_RECORD: bool = false;

    #[test]
    fn record_of_version_2_opens_and_each_version_keeps_its_format() {
        let golden =
            Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/golden/state/auxiliary-files");

        // The record says that the server host-1-new has superseded host-1-old.
        let fixture = read(&golden.join("volumes-2"), IS_SAFE_WITHOUT_RECORD).unwrap();
        assert!(fixture.is_superseded("host-1-old"));
        assert!(!fixture.is_superseded("host-1-new"));

        for dir in ["volumes-1", "volumes-2"].map(|dir| golden.join(dir)) {
            assert_eq!(
                serde_json::to_vec(&read(&dir, IS_SAFE_WITHOUT_RECORD).unwrap()).unwrap(),
                std::fs::read(VOLUMES.path(&dir)).unwrap(),
                "{dir:?}"
            );
        }
    }

    /// The record says that `/var/lib/etcd` was on a volume of its own, which is missing unless it is mounted.
    #[test]
    fn record_of_version_1_detects_an_unmounted_volume() {
        let fixture = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("../../tests/golden/state/auxiliary-files/volumes-1");
        let record = read(&fixture, IS_SAFE_WITHOUT_RECORD).unwrap();
        let is_missing = |mount_table| {
            let location =
                chronik_rules::launch::volume::locate_in(mount_table, Path::new("/var/lib/etcd"))
                    .unwrap();
            let dirs = [("/var/lib/etcd".to_owned(), location)].into();
            record.find_missing(&dirs, &fixture).is_some()
        };

        // As in /proc/self/mountinfo, a line has the id, parent, device, root and mount point.
        let only_root = "1 0 8:1 / /";
        assert!(is_missing(only_root));

        let root_and_volume = "1 0 8:1 / /\n2 1 8:2 / /var/lib/etcd";
        assert!(!is_missing(root_and_volume));
    }
}
