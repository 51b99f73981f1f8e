//! Stores a pending `voters recover` request in a file of its own.

use std::time::{Duration, SystemTime};

use chronik_core::bootstrap::RecoveryRequest;
use serde::{Deserialize, Serialize};

use super::{StateDir, StateError, file_format::DecodedRecordFile};
use crate::storage::files::RECOVERY;

/// How long an operator's request to recover from quorum loss survives restarts: enough for a reboot, but a host that
/// returns days later does not act on it.
const LIFETIME: Duration = Duration::from_hours(1);

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct StoredRecovery {
    request: RecoveryRequest,
    requested_at: SystemTime,
}

/// Returns the stored request, and whether it has expired at `now`. A clock that went back counts as time passed.
pub(crate) fn load(dir: &StateDir, now: SystemTime) -> Option<(RecoveryRequest, bool)> {
    let StoredRecovery {
        request,
        requested_at,
    } = read(dir)?;
    let age = now
        .duration_since(requested_at)
        .unwrap_or_else(|earlier| earlier.duration());
    Some((request, age > LIFETIME))
}

/// Stores the pending request, or removes the file if there is none. A stored request keeps its original time.
///
/// The removal is made durable by the write of the node's record that follows it.
pub(crate) fn store(
    dir: &StateDir,
    request: Option<RecoveryRequest>,
    now: SystemTime,
) -> Result<(), StateError> {
    let Some(request) = request else {
        return RECOVERY.remove(&dir.path).map_err(|error| StateError::Io {
            path: RECOVERY.path(&dir.path),
            action: "write it",
            error,
        });
    };

    let is_stored = read(dir).is_some_and(|stored| stored.request == request);
    if is_stored {
        return Ok(());
    }

    let stored = StoredRecovery {
        request,
        requested_at: now,
    };
    dir.store(RECOVERY, &stored)
}

fn read(dir: &StateDir) -> Option<StoredRecovery> {
    match dir.load(RECOVERY).ok()?? {
        DecodedRecordFile::Current(stored) => Some(stored),
        DecodedRecordFile::Legacy(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use serde_json::json;

    use super::*;

    #[test]
    fn repeating_a_request_does_not_postpone_its_expiry() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("recovery");
        let dir = StateDir::open(&path).unwrap();
        let id = "0191b3a0-0000-7000-8000-000000000001";
        let request = json!({"node_id": id, "cluster_id": id, "generation": 1, "report_number": 2, "reported_index": 9});
        let request: RecoveryRequest = serde_json::from_value(request).unwrap();
        let at = |minutes: u64| SystemTime::UNIX_EPOCH + Duration::from_mins(minutes);

        assert_eq!(LIFETIME, Duration::from_hours(1));
        let first = 100;
        let repeated = first + 50;
        store(&dir, Some(request), at(first)).unwrap();
        store(&dir, Some(request), at(repeated)).unwrap();

        // The request is valid within an hour of `first`, in either direction, because the clock may be set back.
        for (minutes, has_expired) in [(first + 59, false), (first + 61, true), (first - 61, true)]
        {
            assert_eq!(
                load(&dir, at(minutes)),
                Some((request, has_expired)),
                "minute {minutes}"
            );
        }

        // Storing no request clears it.
        store(&dir, None, at(repeated)).unwrap();
        assert_eq!(load(&dir, at(repeated)), None);
    }

    /// The fixture is a stored `voters recover` request. It expires `LIFETIME` after it was made.
    #[test]
    fn released_request_loads_and_is_written_back_unchanged() {
        let fixture = "/../../tests/golden/state/auxiliary-files/d1215ab/recovering/recovery.json";
        let golden_bytes = fs::read(env!("CARGO_MANIFEST_DIR").to_owned() + fixture).unwrap();
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("released-recovery");
        let dir = StateDir::open(&path).unwrap();
        fs::write(path.join("recovery.json"), &golden_bytes).unwrap();

        // These are the request and the time in that file.
        let request = json!({
            "node_id": "37425e7e-8a38-8f1e-bca6-e9c7fb67fdb0",
            "cluster_id": "9fc1c6f9-f167-f14e-5874-80de15122b52",
            "generation": 1,
            "report_number": 7,
            "reported_index": 9,
        });
        let request: RecoveryRequest = serde_json::from_value(request).unwrap();
        let requested_at = SystemTime::UNIX_EPOCH + Duration::new(1_798_252_374, 847_771_307);

        for (now, has_expired) in [(requested_at, false), (requested_at + 2 * LIFETIME, true)] {
            assert_eq!(load(&dir, now), Some((request, has_expired)), "{now:?}");
        }

        // Clear the request first, so that the file is written anew.
        store(&dir, None, requested_at).unwrap();
        store(&dir, Some(request), requested_at).unwrap();
        assert_eq!(fs::read(path.join("recovery.json")).unwrap(), golden_bytes);
    }
}
