//! Reports the backups that recoveries leave behind. Retention covers only the running cluster, so they never expire.

use chronik_backup::{Backup, BackupStore};
use chronik_core::bootstrap::ClusterId;
use chronik_rules::{
    disaster_recovery::{ClusterRecord, ControllerState, imported_cluster},
    status::{Code, Problem},
};

/// The note returns with the remaining clusters.
const MAX_NAMED_CLUSTERS: usize = 10;

/// Returns a note with the size of the old backups, and the command that deletes those of the oldest clusters. `listed`
/// is the listing that the agent makes anyway to schedule backups.
pub(super) fn note(
    store: &BackupStore,
    state: &ControllerState,
    listed: &[Backup],
) -> Option<Problem> {
    let record = state.record.as_ref()?;
    // A host with a watcher does not list the store regularly, and so would not notice a deletion.
    let is_listing_current = state.watcher.is_none() && state.store_error.is_none();
    if !is_listing_current || may_be_needed(state, record, listed) {
        return None;
    }

    let old: Vec<&Backup> = listed
        .iter()
        .filter(|backup| is_old(backup.origin.cluster_id, record))
        .collect();
    if old.is_empty() {
        return None;
    }

    let mebibytes = old
        .iter()
        .fold(0, |sum, backup| backup.stored_bytes.saturating_add(sum))
        .div_ceil(1 << 20);
    let message = format!(
        "the store keeps {mebibytes} MiB of backups from before the last recovery, which never expire"
    );

    let mut ids: Vec<ClusterId> = old.iter().map(|backup| backup.origin.cluster_id).collect();
    ids.sort_by_cached_key(|id| (record.generation(*id), *id));
    ids.dedup();
    ids.truncate(MAX_NAMED_CLUSTERS);

    let command = store.deletion_command(&ids)?;
    let fix = format!(
        "when you are sure that you will neither undo a recovery nor restore any of them, run `{command}`"
    );
    Some(Problem::note(Code::OldBackupsKept, None, message).with_fix(fix))
}

/// Returns true if the store is another cluster's, or if a recovery may yet use an old backup: one is under way, or the
/// new cluster has no backup of its own.
fn may_be_needed(state: &ControllerState, record: &ClusterRecord, listed: &[Backup]) -> bool {
    let has_current_backup = listed
        .iter()
        .any(|backup| !backup.is_corrupt && record.is_current(backup.origin.cluster_id));
    let is_recovering = record.order.is_some() || state.hold.is_some();
    state.conflict.is_some() || is_recovering || !has_current_backup
}

/// An id that the record lacks is not old, because it may be that of a successor.
fn is_old(id: ClusterId, record: &ClusterRecord) -> bool {
    let is_import = id == imported_cluster() && record.last_recovery.is_some();
    record.is_replaced(id) || is_import
}

#[cfg(test)]
mod tests {
    use chronik_backup::BackupOrigin;
    use chronik_rules::{
        disaster_recovery::{Encoding, Order},
        status::Platform,
    };
    use serde_json::json;

    use super::*;

    const OLDEST: u8 = 2;
    const REPLACED: u8 = 1;
    const CURRENT: u8 = 3;
    const UNKNOWN: u8 = 4;

    #[test]
    fn note_has_the_size_and_the_ids_of_only_the_replaced_clusters() {
        let listed = [REPLACED, REPLACED, OLDEST, CURRENT, UNKNOWN].map(backup);

        let note = note(&store(), &state(), &listed).unwrap();

        assert!(!note.degrades);
        assert_eq!(
            note.message,
            "the store keeps 3 MiB of backups from before the last recovery, which never expire"
        );
        let fix = Platform::Host.describe(&note.advice).unwrap();
        let command = format!(
            "`find /store/orders/backups -name '{}.*' -delete -o -name '{}.*' -delete`",
            id(OLDEST),
            id(REPLACED)
        );
        assert!(fix.ends_with(&command), "{fix}");
    }

    #[test]
    fn no_deletion_is_advised_while_a_recovery_may_need_the_old_backups() {
        let corrupt = Backup {
            is_corrupt: true,
            ..backup(CURRENT)
        };
        assert_eq!(note(&store(), &state(), &[backup(OLDEST), corrupt]), None);

        let mut recovering = state();
        recovering.record.as_mut().unwrap().order = Some(Order::default());
        let foreign = ControllerState {
            conflict: Some(id(CURRENT)),
            ..state()
        };
        for state in [recovering, foreign] {
            assert_eq!(note(&store(), &state, &[OLDEST, CURRENT].map(backup)), None);
        }
    }

    fn id(number: u8) -> ClusterId {
        [number; 16].into()
    }

    fn store() -> BackupStore {
        BackupStore::open(&"/store".parse().unwrap(), &"orders".parse().unwrap())
    }

    fn state() -> ControllerState {
        let record = json!({
            "version": 1,
            "token": 1,
            "cluster_id": id(CURRENT),
            "generations": [[id(OLDEST)], [id(REPLACED)], [id(CURRENT)]],
            "members": [],
        });
        ControllerState {
            record: serde_json::from_value(record).unwrap(),
            ..ControllerState::default()
        }
    }

    fn backup(cluster: u8) -> Backup {
        Backup {
            id: "1-9f3c1a7e".to_owned(),
            number: 1,
            origin: BackupOrigin::new(id(cluster), &"node-1".parse().unwrap(), 0),
            encoding: Encoding::Compressed,
            stored_bytes: 1 << 20,
            bytes: 5 << 20,
            sha256: String::new(),
            is_corrupt: false,
        }
    }
}
