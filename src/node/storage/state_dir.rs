//! Manages the state directory: crash-safe records, and a lock that keeps out a second agent.
//!
//! A record is one file: a header line with its format and checksum, then JSON. It is written to a temporary file,
//! synced and renamed over the old one, and then the directory is synced. After a crash, either the old or the new
//! record exists, intact.

pub mod copy_detection;
mod error;
mod file_format;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzzing;
mod legacy;
mod migration;
mod permissions;
pub(crate) mod recovery;

use std::{
    fs::{self, DirBuilder, File, OpenOptions, TryLockError},
    io::{self, Read as _, Write as _},
    net::SocketAddr,
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
};

use rustix::fs::{Access, access};
use serde::{Serialize, de::DeserializeOwned};

pub use self::error::StateError;
use self::{
    copy_detection::{DirFingerprint, DirLocations},
    file_format::{DecodedRecordFile, decode_record, encode_record},
    permissions::DIR_MODE,
};
use super::files::{HOME, MODE, NODE, PEERS, StateFile};
pub use chronik_core::bootstrap::NodeRecord;

/// The state directory, locked until this value is dropped.
#[derive(Debug)]
pub struct StateDir {
    path: PathBuf,
    lock: File,
}

impl StateDir {
    /// Creates the directory if it is missing, and locks it.
    ///
    /// # Errors
    /// Fails if the directory cannot be set up, or another agent holds the lock.
    pub fn open(path: &Path) -> Result<Self, StateError> {
        DirBuilder::new()
            .recursive(true)
            .mode(DIR_MODE)
            .create(path)
            .map_err(|error| io_error(path, "make the directory", error))?;
        // If the agent's user owns the directory, this makes it and its state files private, or fails if it is open to
        // others and holds unrelated files. Another user's directory is used unchanged.
        permissions::restrict_permissions(path)?;

        let mut lock = open_lock(path).map_err(|error| io_error(path, "open its lock", error))?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                let mut holder = String::new();
                // The holder's pid only improves the error message, so a read failure is ignored.
                lock.read_to_string(&mut holder).ok();
                return Err(StateError::Locked {
                    path: path.to_owned(),
                    pid: holder.trim().parse().ok(),
                });
            }
            Err(TryLockError::Error(error)) => return Err(io_error(path, "lock it", error)),
        }

        // Leave this process's id for the error message of a second agent.
        lock.set_len(0)
            .and_then(|()| writeln!(lock, "{}", std::process::id()))
            .ok();
        Ok(Self {
            path: path.to_owned(),
            lock,
        })
    }

    /// Checks whether an agent could use the directory, without changing it. Returns false if a running agent holds the
    /// lock, and otherwise true. Unlike `open`, it accepts a directory that is open to others and holds unrelated
    /// files, and a file system without locks.
    ///
    /// # Errors
    /// Fails if the directory could not be created or written, or if the node's state file in it is unusable.
    pub fn look(path: &Path) -> Result<bool, StateError> {
        if !path.exists() {
            let existing_parent = path.ancestors().skip(1).find(|parent| parent.exists());
            check_writable(existing_parent.unwrap_or(Path::new(".")))
                .map_err(|error| io_error(path, "make the directory", error))?;
            return Ok(true);
        }
        check_writable(path).map_err(|error| io_error(path, "write to it", error))?;

        let lock = match File::open(path.join("lock")) {
            // No agent has ever locked this directory. The directory itself then stands in for the lock file, which
            // this check must not create.
            Err(error) if error.kind() == io::ErrorKind::NotFound => File::open(path),
            opened => opened,
        };
        let lock = lock.map_err(|error| io_error(path, "open its lock", error))?;
        if matches!(lock.try_lock_shared(), Err(TryLockError::WouldBlock)) {
            return Ok(false);
        }

        // The state file must be usable. A valid one in the `record 1` format is not checked, because `node` may reject
        // it although the agent would migrate it at startup. Any other legacy file is checked.
        let dir = Self {
            path: path.to_owned(),
            lock,
        };
        if dir.legacy_record().is_none() {
            dir.node()?;
        }
        Ok(true)
    }

    /// Reads the node's state without the lock, which a running agent may hold.
    pub fn peek(path: &Path) -> Option<NodeRecord> {
        Self::open_unlocked(path)?.node().ok().flatten()
    }

    /// Checks without the lock that the node's state, if there is any, can be read.
    pub(crate) fn check_record(path: &Path) -> Result<(), StateError> {
        if let Some(dir) = Self::open_unlocked(path) {
            dir.node()?;
        }
        Ok(())
    }

    /// Opens an existing directory for reading, without taking its lock.
    fn open_unlocked(path: &Path) -> Option<Self> {
        Some(Self {
            path: path.to_owned(),
            lock: File::open(path).ok()?,
        })
    }

    /// Reads this node's persistent state. Returns `None` on the first start.
    ///
    /// It also returns `None` for a file from an old version without node keys, provided that the file records no
    /// bootstrap vote and no cluster. Files in the old `record 1` format are migrated before this is called.
    ///
    /// # Errors
    /// Fails if the file is unreadable, or is in a legacy format and holds a vote or a cluster. Neither case is ever
    /// treated as a first start.
    pub fn node(&self) -> Result<Option<NodeRecord>, StateError> {
        match self.load(NODE)? {
            Some(DecodedRecordFile::Current(record)) => Ok(Some(record)),
            Some(DecodedRecordFile::Legacy(json)) if legacy::is_empty_record(&json) => Ok(None),
            Some(DecodedRecordFile::Legacy(_)) => Err(StateError::Former {
                path: NODE.path(&self.path),
            }),
            None => Ok(None),
        }
    }

    /// Writes this node's persistent state atomically and durably.
    ///
    /// # Errors
    /// Fails on an I/O error. Either the old or the new state file then exists, intact. Also fails if the directory has
    /// been emptied since it was locked: the next start would have this node's key, but not its votes in other files.
    pub fn keep_node(&self, record: &NodeRecord) -> Result<(), StateError> {
        if Self::lacks_node(&self.path) && !self.is_lock_in_place() {
            return Err(StateError::Deleted {
                path: self.path.clone(),
            });
        }
        self.store(NODE, record)
    }

    /// Returns true if an agent that started in `path` now would be a new node.
    pub(crate) fn lacks_node(path: &Path) -> bool {
        matches!(NODE.path(path).try_exists(), Ok(false))
    }

    /// Returns true if the directory's lock file is the one that this value holds.
    fn is_lock_in_place(&self) -> bool {
        match (self.lock.metadata(), fs::metadata(self.path.join("lock"))) {
            (Ok(held), Ok(found)) => (held.dev(), held.ino()) == (found.dev(), found.ino()),
            (Err(_), _) | (_, Err(_)) => false,
        }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Reads the member addresses cached by the previous run. They only supplement the seeds, so an unreadable list
    /// counts as empty.
    pub fn peers(&self) -> Vec<SocketAddr> {
        match self.load(PEERS).unwrap_or_default() {
            Some(DecodedRecordFile::Current(peers)) => peers,
            Some(DecodedRecordFile::Legacy(json)) => {
                serde_json::from_slice(&json).unwrap_or_default()
            }
            None => Vec::new(),
        }
    }

    /// Caches the members' addresses for the next start.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn keep_peers(&self, peers: &[SocketAddr]) -> Result<(), StateError> {
        self.store(PEERS, &peers)
    }

    /// Returns where the state directory is now (machine id and inode), and where it was when that was last recorded.
    /// The two differ if the directory has been copied.
    pub(crate) fn locations(&self) -> DirLocations {
        let recorded = match self.load(HOME) {
            Ok(Some(DecodedRecordFile::Current(home))) => Some(home),
            Ok(Some(DecodedRecordFile::Legacy(_)) | None) | Err(_) => None,
        };
        DirLocations {
            recorded,
            current: DirFingerprint::of(&self.path),
        }
    }

    /// Saves the state directory's current machine id and inode in it, so that a later start can detect that it was
    /// copied. A failure is only logged, because nothing else depends on this.
    pub(crate) fn record_location(&self, DirLocations { recorded, current }: DirLocations) {
        let result = match current {
            Ok(current) if recorded.as_ref() == Some(&current) => Ok(()),
            // No sync is needed: a torn file is simply ignored.
            Ok(current) => fs::write(HOME.path(&self.path), encode_record(&current)),
            Err(error) => Err(error),
        };
        if let Err(error) = result {
            tracing::warn!(
                %error,
                "cannot record the state directory's location; a copy of it will not be \
                 recognised at startup"
            );
        }
    }

    /// Reads and decodes a record file. Returns `None` if it is missing, or is unreadable or damaged and may be
    /// ignored.
    fn load<T: DeserializeOwned>(
        &self,
        file: StateFile,
    ) -> Result<Option<DecodedRecordFile<T>>, StateError> {
        let decoded = file.read_with(&self.path, |bytes| {
            decode_record(bytes).map_err(io::Error::other)
        });

        decoded.map_err(|error| {
            // An error that does not come from the operating system comes from decoding.
            let path = file.path(&self.path);
            if error.raw_os_error().is_some() {
                io_error(&path, "read it", error)
            } else {
                StateError::Damaged {
                    path,
                    problem: error.to_string(),
                }
            }
        })
    }

    fn store<T: Serialize>(&self, file: StateFile, record: &T) -> Result<(), StateError> {
        file.replace(&self.path, &encode_record(record))
            .map_err(|error| io_error(&file.path(&self.path), "write it", error))
    }
}

/// Opens the lock file in `dir`, and creates it if it is missing.
fn open_lock(dir: &Path) -> io::Result<File> {
    let path = dir.join("lock");
    let writable = OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .mode(MODE)
        .open(&path);

    // An existing lock works on a disk that cannot be written.
    writable.or_else(|write_error| File::open(&path).map_err(|_| write_error))
}

/// Checks that this process may create files in `dir`.
fn check_writable(dir: &Path) -> io::Result<()> {
    access(dir, Access::WRITE_OK | Access::EXEC_OK).map_err(io::Error::from)
}

fn io_error(path: &Path, action: &'static str, error: io::Error) -> StateError {
    StateError::Io {
        path: path.to_owned(),
        action,
        error,
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use zeroize::Zeroizing;

    use super::*;
    use chronik_core::{
        bootstrap::BootstrapRecord,
        node::Epoch,
        signing::{KEY_LEN, NodeKey},
    };

    fn record() -> NodeRecord {
        NodeRecord {
            epoch: Epoch(7),
            bootstrap: BootstrapRecord::empty(NodeKey::new(&Zeroizing::new([1; KEY_LEN]))),
        }
    }

    #[test]
    fn record_round_trips() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("state");
        let dir = StateDir::open(&path).unwrap();
        assert_eq!(dir.node().unwrap(), None, "a first start");

        dir.keep_node(&record()).unwrap();
        assert_eq!(dir.node().unwrap(), Some(record()));
    }

    #[test]
    fn identity_is_not_written_into_an_emptied_directory() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("state");
        let aside = temp.path().join("aside");
        let dir = StateDir::open(&path).unwrap();
        dir.keep_node(&record()).unwrap();

        fs::rename(&path, &aside).unwrap();
        fs::create_dir(&path).unwrap();
        let refused = dir.keep_node(&record());
        assert!(
            matches!(refused, Err(StateError::Deleted { .. })),
            "{refused:?}"
        );
        assert!(StateDir::lacks_node(&path));

        // The directory works again once it is back, and the loss of either file alone erases no vote.
        fs::rename(&aside, &path).unwrap();
        for name in ["node.json", "lock"] {
            fs::remove_file(path.join(name)).unwrap();
            dir.keep_node(&record()).unwrap();
            assert!(!StateDir::lacks_node(&path), "{name}");
        }
    }

    #[test]
    fn lock_error_names_holding_process() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("state");
        let first = StateDir::open(&path).unwrap();

        let error = StateDir::open(&path).unwrap_err().to_string();
        let holder = format!("in use by another agent (process {})", std::process::id());
        assert!(error.contains(&holder), "{error}");

        drop(first);
        StateDir::open(&path).unwrap();
    }

    #[test]
    fn corrupt_record_is_an_error_not_a_first_start() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("state");
        let dir = StateDir::open(&path).unwrap();
        dir.keep_node(&record()).unwrap();
        let whole = fs::read(path.join("node.json")).unwrap();

        for length in 0..whole.len() {
            fs::write(path.join("node.json"), &whole[..length]).unwrap();
            assert!(
                matches!(dir.node(), Err(StateError::Damaged { .. })),
                "cut to {length} bytes"
            );
        }

        for position in 0..whole.len() {
            let mut flipped = whole.clone();
            flipped[position] ^= 1;
            fs::write(path.join("node.json"), flipped).unwrap();
            assert!(
                matches!(dir.node(), Err(StateError::Damaged { .. })),
                "flipped at {position}"
            );
        }
    }

    #[test]
    fn create_error_names_path_and_fix() {
        let error = StateDir::open(Path::new("/proc/nowhere"))
            .unwrap_err()
            .to_string();

        assert!(
            error.starts_with("--state-dir /proc/nowhere: cannot make the directory: "),
            "{error}"
        );
        assert!(
            error.ends_with("give the agent's user a directory it may write to"),
            "{error}"
        );
    }

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().permissions().mode() & 0o777
    }

    #[test]
    fn restricts_permissions_of_world_readable_directory() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("state");
        fs::create_dir(&path).unwrap();
        fs::write(path.join("node.json"), "").unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o777)).unwrap();
        fs::set_permissions(path.join("node.json"), fs::Permissions::from_mode(0o666)).unwrap();

        let _dir = StateDir::open(&path).unwrap();

        let modes = [".", "node.json", "lock"].map(|name| mode(&path.join(name)));
        assert_eq!(modes, [0o700, 0o600, 0o600]);
    }

    #[test]
    fn rejects_open_directory_with_unrelated_files_without_changing_it() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("state");
        fs::create_dir(&path).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
        fs::write(path.join("passwd"), "").unwrap();

        let error = StateDir::open(&path).unwrap_err().to_string();

        let expected = "is open to others (mode 0755) and contains the unrelated entry \"passwd\": give the agent \
                        a directory of its own, or chmod 700 this one";
        assert!(error.ends_with(expected), "{error}");
        assert_eq!(mode(&path), 0o755);
        assert!(!path.join("lock").exists());

        // The suggested fix works.
        fs::set_permissions(&path, fs::Permissions::from_mode(0o700)).unwrap();
        StateDir::open(&path).unwrap();
    }
}
