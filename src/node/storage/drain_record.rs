//! Records that this host is drained.

use std::{io, path::Path};

use chronik_os::atomic_file;
use serde::Serialize;

use super::files::DRAIN;

#[derive(Serialize)]
struct Stored {
    version: u32,
}

/// Returns true if a drain is recorded. A damaged file counts too, because the host's service may be stopped.
pub(crate) fn exists(state_dir: &Path) -> bool {
    DRAIN.path(state_dir).exists()
}

pub(crate) fn save(state_dir: &Path, is_draining: bool) -> io::Result<()> {
    if is_draining {
        let version = DRAIN.version();
        return DRAIN.write(state_dir, &Stored { version });
    }

    DRAIN.remove(state_dir)?;
    atomic_file::sync_dir(state_dir)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The fixture is the state directory of a drained host. The presence of the drain file is all that counts.
    #[test]
    fn version_1_records_a_drain() {
        let fixture = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("../../tests/golden/state/auxiliary-files/drain-1");

        let never_drained = tempfile::tempdir().unwrap();
        let is_drain_recorded_in = exists;

        assert!(is_drain_recorded_in(&fixture));
        assert!(!is_drain_recorded_in(never_drained.path()));
    }
}
