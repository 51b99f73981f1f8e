//! Stores the voters' hosts and, in a cluster without a server, the voters that the agents have agreed on and this node's
//! vote on the next list.

use std::{io, panic::resume_unwind, path::Path, thread};

use chronik_core::seats::{ListRecord, SuccessionRecord, VoterHosts};
use serde::{Deserialize, Serialize};

use super::{
    files::{SUCCESSION, VOTER_HOSTS},
    state_dir::StateError,
};

/// The seats have a version of their own, because adding their contents left the rest of the record as it was.
const SEATS_VERSION: u32 = 2;

#[derive(Serialize, Deserialize)]
struct Stored {
    version: u32,
    /// `None` for version 1, whose seats have no contents.
    seats_version: Option<u32>,
    #[serde(flatten)]
    record: ListRecord,
}

#[derive(Serialize, Deserialize)]
struct StoredHosts {
    version: u32,
    hosts: VoterHosts,
}

/// Reads the record. An error from the operating system is reported as an I/O error, and any other as damage to the file.
pub(crate) fn load(state_dir: &Path) -> Result<SuccessionRecord, StateError> {
    Ok(SuccessionRecord {
        list: load_list(state_dir)?,
        hosts: load_hosts(state_dir),
    })
}

fn load_list(state_dir: &Path) -> Result<Option<ListRecord>, StateError> {
    let path = SUCCESSION.path(state_dir);
    match SUCCESSION.read::<Stored>(state_dir) {
        Ok(None) => Ok(None),
        Ok(Some(Stored {
            seats_version: Some(version),
            ..
        })) if version > SEATS_VERSION => Err(StateError::Io {
            path,
            action: "read it",
            error: io::Error::other(format!(
                "its seats have version {version}: use the release that wrote them"
            )),
        }),
        Ok(Some(Stored { record, .. })) => Ok(Some(record)),
        Err(error) if error.raw_os_error().is_some() => Err(StateError::Io {
            path,
            action: "read it",
            error,
        }),
        Err(error) => Err(StateError::Damaged {
            path,
            problem: error.to_string(),
        }),
    }
}

/// Reads the voters' hosts. If the file is lost, they are learned from the peers again.
fn load_hosts(state_dir: &Path) -> VoterHosts {
    match VOTER_HOSTS.read::<StoredHosts>(state_dir) {
        Ok(Some(stored)) => stored.hosts,
        Ok(None) | Err(_) => VoterHosts::default(),
    }
}

/// Removes the record of a node that has been reset.
pub(crate) fn remove(state_dir: &Path) -> Result<(), StateError> {
    for file in [SUCCESSION, VOTER_HOSTS] {
        file.remove(state_dir).map_err(|error| StateError::Io {
            path: file.path(state_dir),
            action: "remove it",
            error,
        })?;
    }
    Ok(())
}

/// Writes both files at once, because a handover waits for each sync. Either may be older than the other after a crash.
pub(crate) fn save(state_dir: &Path, record: SuccessionRecord) -> io::Result<()> {
    let hosts = StoredHosts {
        version: VOTER_HOSTS.version(),
        hosts: record.hosts,
    };
    let Some(record) = record.list else {
        return VOTER_HOSTS.write(state_dir, &hosts);
    };
    let stored = Stored {
        version: SUCCESSION.version(),
        seats_version: Some(SEATS_VERSION),
        record,
    };
    if hosts.hosts == load_hosts(state_dir) {
        return SUCCESSION.write(state_dir, &stored);
    }

    thread::scope(|scope| {
        let writer =
            thread::Builder::new().spawn_scoped(scope, || VOTER_HOSTS.write(state_dir, &hosts))?;
        SUCCESSION.write(state_dir, &stored)?;
        writer.join().unwrap_or_else(|panic| resume_unwind(panic))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// With a driver, there is no list beside them.
    #[test]
    fn hosts_of_version_1_are_read_and_written_unchanged() {
        let golden =
            Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/golden/state/auxiliary-files");
        let golden_hosts = golden.join("voter-hosts-1");
        let text_in = |dir: &Path| std::fs::read_to_string(VOTER_HOSTS.path(dir)).unwrap();

        for list in [None, load_list(&golden.join("succession-1")).unwrap()] {
            let hosts = load_hosts(&golden_hosts);
            let record = SuccessionRecord { list, hosts };

            let dir = tempfile::tempdir().unwrap();
            save(dir.path(), record.clone()).unwrap();

            assert_eq!(text_in(dir.path()), text_in(&golden_hosts).trim_end());
            assert_eq!(load(dir.path()).unwrap(), record);
        }
    }

    #[test]
    fn version_1_keeps_every_field() {
        assert_keeps_every_field(include_str!(
            "../../../tests/golden/state/auxiliary-files/succession-1/succession.json"
        ));
    }

    #[test]
    fn seats_of_version_1_keep_every_field() {
        assert_keeps_every_field(include_str!(
            "../../../tests/golden/state/auxiliary-files/succession-1-seats/succession.json"
        ));
    }

    #[test]
    fn seats_of_version_2_are_read_and_written_unchanged() {
        assert_eq!(rewritten(SEATS_2), SEATS_2.trim_end());
    }

    #[test]
    fn seats_of_a_later_release_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        let later = SEATS_2.replace(r#""seats_version": 2"#, r#""seats_version": 3"#);
        std::fs::write(SUCCESSION.path(dir.path()), later).unwrap();

        let error = load(dir.path()).unwrap_err();

        assert!(error.to_string().contains("version 3"), "{error}");
    }

    const SEATS_2: &str = include_str!(
        "../../../tests/golden/state/auxiliary-files/succession-1-seats-2/succession.json"
    );

    /// Asserts that the only additions are the version of the seats, and their unknown contents.
    fn assert_keeps_every_field(golden: &str) {
        let compact = |text: &str| String::from_iter(text.split_whitespace());

        let written = compact(&rewritten(golden))
            .replace(r#""seats_version":2,"#, "")
            .replace(r#","content":"unknown","former":null"#, "");

        assert_eq!(written, compact(golden));
    }

    fn rewritten(golden: &str) -> String {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(SUCCESSION.path(dir.path()), golden).unwrap();
        let record = load(dir.path()).unwrap();

        let empty_dir = tempfile::tempdir().unwrap();
        save(empty_dir.path(), record).unwrap();
        std::fs::read_to_string(SUCCESSION.path(empty_dir.path())).unwrap()
    }

    /// A damaged file may have held a vote, so it must not count as absent.
    #[test]
    fn damaged_file_is_an_error_until_it_is_saved_again() {
        let golden = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("../../tests/golden/state/auxiliary-files/succession-1");
        let valid_record = load(&golden).unwrap();
        let dir = tempfile::tempdir().unwrap();

        std::fs::write(SUCCESSION.path(dir.path()), "{").unwrap();
        assert!(matches!(load(dir.path()), Err(StateError::Damaged { .. })));

        save(dir.path(), valid_record.clone()).unwrap();
        assert_eq!(load(dir.path()).unwrap(), valid_record);
    }
}
