//! Stores the voters that were out of contact while the local server had a leader.

use std::{io, path::Path};

use chronik_rules::survivors::Outlived;
use serde::{Deserialize, Serialize};

use super::files::OUTLIVED;

#[derive(Serialize, Deserialize)]
struct Stored {
    version: u32,
    voters: Outlived,
}

pub(crate) fn load(state_dir: &Path) -> Outlived {
    OUTLIVED
        .read::<Stored>(state_dir)
        .ok()
        .flatten()
        .map(|stored| stored.voters)
        .unwrap_or_default()
}

pub(crate) fn save(state_dir: &Path, voters: &Outlived) -> io::Result<()> {
    OUTLIVED.write(
        state_dir,
        &Stored {
            version: OUTLIVED.version(),
            voters: voters.clone(),
        },
    )
}
