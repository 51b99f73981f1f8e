//! Stores the node id behind each cached peer address. The format of `peers.json` has no place for them.

use std::{collections::BTreeMap, io, net::SocketAddr, path::Path};

use chronik_core::node::NodeId;
use serde::{Deserialize, Serialize};

use super::files::PEER_IDS;

#[derive(Serialize, Deserialize)]
struct Stored {
    version: u32,
    peers: BTreeMap<SocketAddr, NodeId>,
}

/// Returns the ids of the `cached` addresses. The file has others if the cache has since been cleared or rewritten.
pub(crate) fn load(state_dir: &Path, cached: &[SocketAddr]) -> BTreeMap<SocketAddr, NodeId> {
    let stored = load_all(state_dir);
    cached
        .iter()
        .filter_map(|addr| Some((*addr, *stored.get(addr)?)))
        .collect()
}

pub(crate) fn load_all(state_dir: &Path) -> BTreeMap<SocketAddr, NodeId> {
    let stored = PEER_IDS.read::<Stored>(state_dir).ok().flatten();
    stored.map(|stored| stored.peers).unwrap_or_default()
}

pub(crate) fn save(state_dir: &Path, peers: BTreeMap<SocketAddr, NodeId>) -> io::Result<()> {
    PEER_IDS.write(
        state_dir,
        &Stored {
            version: PEER_IDS.version(),
            peers,
        },
    )
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn version_1_is_read_and_written() {
        let golden = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("../../tests/golden/state/auxiliary-files/peer-ids-1");
        let [first, second, unknown] =
            ["10.0.0.2:7946", "[fd00::3]:7946", "10.0.0.9:7946"].map(|addr| addr.parse().unwrap());
        let first_id = "5b1f0c52-7e0a-8c41-9d36-2f8a4be07c19".parse().unwrap();

        // The file has ids for `first` and `second`. Only those of the requested addresses are loaded.
        assert_eq!(load(&golden, &[first, unknown]), [(first, first_id)].into());

        let dir = tempfile::tempdir().unwrap();
        save(dir.path(), load(&golden, &[first, second])).unwrap();
        assert_eq!(
            fs::read(PEER_IDS.path(dir.path())).unwrap(),
            fs::read(PEER_IDS.path(&golden)).unwrap()
        );
    }
}
