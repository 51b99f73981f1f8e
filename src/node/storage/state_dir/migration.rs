//! Migrates a state file from the `record 1` format, which predates node keys, after making a backup.

use std::fs;

use chronik_core::bootstrap::{NodeRecord, legacy::LegacyRecord};
use chronik_os::atomic_file;

use super::{
    StateDir, StateError,
    file_format::{DecodedRecordFile, RECORD_1, decode_record},
};
use crate::storage::files::{MODE, NODE};

/// File name of the state file's backup from before the migration. Renaming it to `node.json` undoes the migration.
const BACKUP: &str = "node.record-1.json";

impl StateDir {
    /// Converts the node's state file if it is in the legacy `record 1` format. `convert` builds the new record, with a
    /// new key and so a new node id. Any other file is left alone, even a damaged one.
    ///
    /// The backup is durable before the file is replaced, and the replacement is atomic. After a crash the directory
    /// therefore has either the original file, which is migrated again, or the new one. No other node has seen the new
    /// key by then.
    ///
    /// # Errors
    /// Fails if the backup or the new file cannot be written.
    pub(crate) fn migrate(
        &self,
        convert: impl FnOnce(LegacyRecord) -> NodeRecord,
    ) -> Result<(), StateError> {
        let Some((record, bytes)) = self.legacy_record() else {
            return Ok(());
        };

        let backup = self.path.join(BACKUP);
        if let Err(error) = atomic_file::replace(&backup, &bytes, MODE) {
            return Err(StateError::Io {
                path: backup,
                action: "back up the state file before migrating it",
                error,
            });
        }

        let former_id = record.node_id();
        let record = convert(record);
        self.keep_node(&record)?;
        tracing::info!(
            %former_id, id = %record.bootstrap.node_id(), backup = %backup.display(),
            "migrated the state directory; the node has a new id, and its former id remains valid"
        );
        Ok(())
    }

    /// Reads the node's state file for migration, and returns its parsed content and its raw bytes. Returns `None`
    /// unless the file is valid and in the old `record 1` format; errors are left for [`Self::node`] to report.
    pub(super) fn legacy_record(&self) -> Option<(LegacyRecord, Vec<u8>)> {
        let bytes = fs::read(NODE.path(&self.path))
            .ok()
            .filter(|bytes| bytes.starts_with(RECORD_1.as_bytes()))?;
        let Ok(DecodedRecordFile::Legacy(json)) = decode_record::<NodeRecord>(&bytes) else {
            return None;
        };
        Some((serde_json::from_slice(&json).ok()?, bytes))
    }
}
