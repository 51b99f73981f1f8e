//! Keeps a copy of the backup store's latest record, so that a server that was stopped for a recovery stays stopped after a
//! restart, even if the store is then unreachable.

use std::{io, path::Path};

use chronik_rules::disaster_recovery::ClusterRecord;

use super::files::STORE_RECORD;

pub fn read(state_dir: &Path) -> Option<ClusterRecord> {
    STORE_RECORD.read(state_dir).ok()?
}

pub(crate) fn write(state_dir: &Path, record: Option<&ClusterRecord>) -> io::Result<()> {
    match record {
        Some(record) => STORE_RECORD.write(state_dir, record),
        None => STORE_RECORD.remove(state_dir),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// Each golden record is of a cluster that has been recovered before, and is closed for another recovery. A stored
    /// record may lack the deployment.
    #[test]
    fn version_1_loads_and_is_written_back_unchanged() {
        assert_eq!(STORE_RECORD.version(), ClusterRecord::VERSION);

        for (fixture, names_deployment) in [
            ("recovery-1", false),
            ("recovery-1-owned", true),
            ("recovery-1-extended", true),
            ("recovery-1-last-known", true),
            ("recovery-1-resolved", true),
        ] {
            let golden = Path::new(env!("CARGO_MANIFEST_DIR"))
                .join("../../tests/golden")
                .join(fixture);
            let temp = tempfile::tempdir().unwrap();

            let record = read(&golden).unwrap();
            assert!(record.order.is_some(), "{fixture}: the pending recovery");
            assert!(record.last_recovery.is_some(), "{fixture}");
            assert!(
                !record.replaced().is_empty(),
                "{fixture}: the earlier cluster ids"
            );

            write(temp.path(), Some(&record)).unwrap();
            assert_eq!(
                fs::read(STORE_RECORD.path(temp.path())).unwrap(),
                fs::read(STORE_RECORD.path(&golden)).unwrap(),
                "{fixture}"
            );
            assert_eq!(record.deployment.is_some(), names_deployment, "{fixture}");
        }
    }
}
