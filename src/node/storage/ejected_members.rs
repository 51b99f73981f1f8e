//! Stores the members that `eject` has taken from their agents.

use std::{io, path::Path};

use chronik_rules::survivors::Ejected;
use serde::{Deserialize, Serialize};

use super::files::EJECTED;

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Ejections {
    version: u32,
    pub(crate) members: Ejected,
    /// The hosts that had not stored this agent's own ejection when it stopped for that. `eject` prints them.
    pub unaware_hosts: Option<Vec<String>>,
}

pub fn load(state_dir: &Path) -> Ejections {
    EJECTED.read(state_dir).ok().flatten().unwrap_or_default()
}

pub(crate) fn save(
    state_dir: &Path,
    members: Ejected,
    unaware_hosts: Option<Vec<String>>,
) -> io::Result<()> {
    EJECTED.write(
        state_dir,
        &Ejections {
            version: EJECTED.version(),
            members,
            unaware_hosts,
        },
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_of_version_1_is_read_whole() {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("../../tests/golden/state/auxiliary-files/ejected-1");
        let stored: serde_json::Value =
            serde_json::from_slice(&std::fs::read(EJECTED.path(&dir)).unwrap()).unwrap();

        assert_eq!(serde_json::to_value(load(&dir)).unwrap(), stored);
    }
}
