//! Inspects a server's data directory before `exec` starts it, to find the server's id and whether it has data.

use std::{
    collections::BTreeMap,
    ffi::OsString,
    fs,
    io::{self, Write as _},
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _, chown},
    path::{Path, PathBuf},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use chronik_core::{
    bootstrap::ClusterId,
    node::{Endpoints, Epoch, NodeId},
    string_enum::StringEnum as _,
};
use chronik_os::atomic_file;
use rand::RngExt as _;

use super::{error::ExecError, template::sanitize_name};
use crate::driver::{Driver, Identity, ServerDataDirs};

/// The file that stores the server's id. It is in the data directory, so a server that loses its data gets a new
/// identity.
pub const ID_FILE: &str = ".chronik-server-id";
/// The mode of the id and start counter files: world-readable, because they are not secret.
const ID_MODE: u32 = 0o644;
/// The file that stores the start counter. It is in the data directory, so restoring a backup also restores an older
/// counter.
const START_COUNTER_FILE: &str = ".chronik-server-starts";
/// How long after a server's start an unchanged data directory is taken to mean that the start failed. If the directory
/// is still unchanged after this time, the server probably ran and stored its data elsewhere. The limit reveals a wrong
/// `--attest` directory early, before a disk is lost.
const FAILED_START_WINDOW: Duration = Duration::from_secs(600);
/// The directory that holds data that was moved aside, in one subdirectory for each move.
pub(crate) const ARCHIVE_DIR: &str = ".chronik-old-data";
/// The file from which a voter can restart without its agent.
pub const RESUME_FILE: &str = ".chronik-resume.json";
/// The voters that `exec` has seen in a newer cluster than this data's.
pub const SUCCESSORS_FILE: &str = ".chronik-successors.json";
/// Marks data that may have writes that no agent knows of: its server has run without an agent, as after `eject`.
pub const EJECTED_FILE: &str = ".chronik-ejected";
/// Marks the data of a new server that the others may take for a complete copy, although it is not.
pub const FIRST_COPY_FILE: &str = ".chronik-first-copy";
/// The cluster and the ordinal of a server that starts from its seat.
pub const SEAT_FILE: &str = ".chronik-seat.json";
/// Directory entries that do not count as server data: the files of `exec`, and `lost+found` on a new file system.
const IGNORED_ENTRIES: [&str; 16] = [
    SEAT_FILE,
    ".chronik-seat.json.chronik-agent",
    FIRST_COPY_FILE,
    ".chronik-first-copy.chronik-agent",
    SUCCESSORS_FILE,
    ".chronik-successors.json.chronik-agent",
    EJECTED_FILE,
    ".chronik-ejected.chronik-agent",
    RESUME_FILE,
    ".chronik-resume.json.chronik-agent",
    ARCHIVE_DIR,
    ID_FILE,
    ".chronik-server-id.chronik-agent",
    START_COUNTER_FILE,
    ".chronik-server-starts.chronik-agent",
    "lost+found",
];

/// The server state found in a data directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DataDirInspection {
    /// The server's id, read from the directory or newly generated if there was none.
    pub server_id: String,
    /// True if the directory contains server data.
    pub has_state: bool,
    /// The server's own identifier for the cluster that the data belongs to, if a driver can read it.
    pub group: Option<String>,
    /// The start counter, or the position of the last log entry if a driver reads the data; `None` if there is none.
    pub starts: Option<u64>,
    /// The cluster id in the server's previous configuration, if the data depends on it. It only guides `bootstrap
    /// adopt`, because a configuration file does not prove whose data this is.
    pub configured_cluster: Option<ClusterId>,
    /// True if the server has written nothing since its last start.
    pub unwritten: bool,
}

/// A server's data directory, and the method used to inspect it.
#[derive(Debug)]
pub enum DataDir {
    /// A directory in which `exec` keeps its own files for the server's id and start counter.
    Generic {
        /// The path of the data directory.
        dir: PathBuf,
        /// The files that `exec` generates, which do not count as server data if they are in the directory.
        generated: Vec<PathBuf>,
        /// The agent's name, used as the prefix of a new server id because some servers use that id as their name.
        name: String,
        /// The driver, if there is one.
        driver: Option<Box<dyn Driver>>,
        /// True if the last start had failed before anything was written.
        unwritten: bool,
    },
    /// A directory whose data the server's driver can read, so no id or counter file is stored in it.
    DriverInspected {
        /// The driver that reads the server's data.
        driver: Box<dyn Driver>,
        /// The server's data and log directories.
        dirs: ServerDataDirs,
        /// The server id that is reported to the agent while the server has no data, and so no id of its own. It
        /// contains the directory's modification stamp, so a later `exec` gets a different id if anything was written
        /// in between.
        placeholder_id: String,
    },
}

impl DataDir {
    /// Creates a data directory that `driver` inspects. `agent` is the local node id, which becomes part of the
    /// placeholder server id.
    pub fn driver_inspected(driver: Box<dyn Driver>, dirs: ServerDataDirs, agent: NodeId) -> Self {
        // `first_filled` is the fixed directory that the server writes to first. If that is not empty or cannot be
        // read, a random stamp makes the id new.
        let stamp = empty_dir_stamp(&driver.first_filled(&dirs)).unwrap_or_else(|_| new_id());
        let placeholder_id = format!("{}:blank/{agent}-{stamp}", driver.kind().word());
        Self::DriverInspected {
            driver,
            dirs,
            placeholder_id,
        }
    }

    /// Creates a data directory for a server whose data no driver can read. `generated` lists the files that `exec`
    /// generates, and `name` is the agent's name.
    pub fn generic(
        driver: Option<Box<dyn Driver>>,
        dir: &Path,
        generated: &[PathBuf],
        name: &str,
    ) -> Result<Self, ExecError> {
        // Check now, so that files that `exec` writes later are not mistaken for writes by the server.
        let unwritten = is_unwritten(dir).map_err(|error| cannot_use(dir, error))?;
        Ok(Self::Generic {
            dir: dir.to_owned(),
            generated: generated.to_owned(),
            name: name.to_owned(),
            driver,
            unwritten,
        })
    }

    /// Inspects the directory and returns the server's id and data state. A generic directory and its id file are
    /// created if they are missing.
    pub fn inspect(&self) -> Result<DataDirInspection, ExecError> {
        match self {
            Self::Generic {
                dir,
                generated,
                name,
                unwritten,
                driver,
            } => {
                let mut inspection =
                    inspect_dir(dir, generated, name).map_err(|error| cannot_use(dir, error))?;

                // Without data, the result says whether the last start wrote nothing. With data, the driver may find
                // the cluster id in the previously generated files.
                if !inspection.has_state {
                    inspection.unwritten = *unwritten;
                } else if let Some(driver) = driver {
                    inspection.configured_cluster = driver.configured_cluster(generated);
                }
                Ok(inspection)
            }
            Self::DriverInspected {
                driver,
                dirs,
                placeholder_id,
            } => {
                // `look` reads the cluster and member ids from the data, and returns `None` if there is no data. The
                // placeholder id is used then, and also if those ids make no valid server id.
                let identity = driver.look(dirs)?;
                let has_state = identity.is_some();

                let stored_id = identity
                    .as_ref()
                    .and_then(|identity| identity.server_id(driver.kind()));
                let server_id = match stored_id {
                    Some(id) => id.to_string(),
                    None => placeholder_id.clone(),
                };

                Ok(DataDirInspection {
                    server_id,
                    has_state,
                    group: identity.map(|identity| identity.group),
                    configured_cluster: None,
                    starts: driver.last_entry(dirs)?,
                    // The agent believes `unwritten` only for the id under which it last recorded a start. A write or
                    // a wipe changes the stamp in the placeholder id, so lost data is still recognised.
                    unwritten: !has_state,
                })
            }
        }
    }

    /// Returns the cluster and the member that the data names, if a driver can read them.
    pub fn identity(&self) -> Option<Identity> {
        if let Self::DriverInspected { driver, dirs, .. } = self {
            driver.look(dirs).ok()?
        } else {
            None
        }
    }

    /// Returns true if the server's id is its name, and it has data although `exec` has never started it.
    pub fn is_named_by_operator(&self) -> bool {
        let Self::Generic {
            dir,
            generated,
            driver: Some(driver),
            ..
        } = self
        else {
            return false;
        };
        driver.kind().properties().is_named_by_exec
            && !dir.join(START_COUNTER_FILE).exists()
            && has_data(dir, generated).unwrap_or(false)
    }

    /// Stores the id of a server whose data does not identify it.
    pub fn set_server_id(&self, id: &str) -> Result<(), ExecError> {
        let Self::Generic { dir, .. } = self else {
            return Ok(());
        };
        let file = dir.join(ID_FILE);
        if fs::read_to_string(&file).is_ok_and(|stored| stored == id) {
            return Ok(());
        }
        atomic_file::replace(&file, id.as_bytes(), ID_MODE)
            .map_err(|error| cannot_use(dir, io::Error::other(error)))
    }

    /// Returns true if this kind of server rejoins the cluster just by starting, even after it was removed.
    pub fn rejoins_on_start(&self) -> bool {
        let Self::Generic {
            driver: Some(driver),
            ..
        } = self
        else {
            return false;
        };
        driver.kind().properties().takes_place_itself
    }

    /// Asks the driver whether a server without data may start now. Returns the reason why it must wait, or `None` if
    /// it may start. `others` are the endpoints of the servers that should already be running.
    pub async fn unmet_precondition(&self, others: &[Endpoints]) -> Option<String> {
        match self {
            Self::Generic {
                driver: Some(driver),
                ..
            } => driver.lacks(others, unix_ms()).await,
            Self::Generic { driver: None, .. } | Self::DriverInspected { .. } => None,
        }
    }

    /// Asks the driver for a reason why `command` must not yet start a server that may have run before.
    pub async fn restart_blocker(
        &self,
        command: &[OsString],
        voters: &[Endpoints],
    ) -> Option<String> {
        let Self::Generic {
            driver: Some(driver),
            dir,
            ..
        } = self
        else {
            return None;
        };
        driver.restart_blocker(dir, command, voters).await
    }

    /// Returns the configuration files that need updated peer addresses, each with its new content. `voters` maps each
    /// voter's member number (such as ZooKeeper's `myid`) to its current endpoints.
    pub fn updated_peer_configs(
        &self,
        configuration: &[PathBuf],
        voters: &BTreeMap<u16, Endpoints>,
    ) -> Result<Vec<(PathBuf, String)>, ExecError> {
        match self {
            Self::DriverInspected { driver, .. } => Ok(driver.readdressed(configuration, voters)?),
            Self::Generic { .. } => Ok(Vec::new()),
        }
    }

    /// Inspects the data directory one last time, immediately before the server starts. If `exec` keeps a start counter
    /// file in the directory, also increments it. The counter lets the agent detect data that was restored from a
    /// backup.
    pub fn record_start(&self) -> Result<DataDirInspection, ExecError> {
        let Self::Generic { dir, .. } = self else {
            let mut inspection = self.inspect()?;
            // A server without data has a placeholder id from `exec`, so this is the first start under that id.
            if !inspection.has_state && inspection.starts.is_none() {
                inspection.starts = Some(1);
            }
            return Ok(inspection);
        };

        // Write the counter before reporting it, so that a crash in between cannot make the data look like an old
        // backup.
        let starts = advance_start_counter(dir).map_err(|error| cannot_use(dir, error))?;
        let mut inspection = self.inspect()?;
        inspection.starts = Some(starts);
        Ok(inspection)
    }
}

fn cannot_use(dir: &Path, error: io::Error) -> ExecError {
    ExecError::File {
        what: "cannot use",
        path: dir.to_owned(),
        error,
    }
}

/// Returns the directory given for the setting `what`, such as `data_dir`. Looks in the `--set` values, then for
/// arguments such as `--data-dir DIR` or `data_dir=DIR`. Ignores a value that is still an unrendered template.
pub fn find_dir_setting(
    command: &[OsString],
    set: &[(String, String)],
    what: &str,
) -> Option<PathBuf> {
    let is_name = |name: &str| name.trim_start_matches('-').replace('-', "_") == what;
    let words: Vec<&str> = command.iter().filter_map(|word| word.to_str()).collect();

    let from_set = set
        .iter()
        .find(|(key, _)| is_name(key))
        .map(|(_, dir)| dir.as_str());
    let after_flag = words
        .windows(2)
        .find(|pair| pair[0].starts_with('-') && is_name(pair[0]))
        .map(|pair| pair[1]);
    let after_equals_sign = words
        .iter()
        .filter_map(|word| word.split_once('='))
        .find(|(name, _)| is_name(name))
        .map(|(_, dir)| dir);

    let dir = from_set.or(after_flag).or(after_equals_sign)?;
    let is_template = dir.contains("{{");
    if dir.is_empty() || is_template {
        return None;
    }
    Some(PathBuf::from(dir))
}

/// Creates `dir` and any missing parents with the owner of the nearest existing ancestor, so that a server that drops
/// root privileges can write to it. An existing directory is left unchanged.
pub(crate) fn create_dir_inheriting_owner(dir: &Path) -> io::Result<()> {
    if dir.is_dir() {
        return Ok(());
    }

    let parent = parent_dir(dir);
    create_dir_inheriting_owner(parent)?;
    // Use mode 0700, because etcd warns about a data directory that other users can access.
    fs::DirBuilder::new().mode(0o700).create(dir)?;

    let created = fs::metadata(dir)?;
    let parent = fs::metadata(parent)?;
    if created.uid() != parent.uid() || created.gid() != parent.gid() {
        // Only root may change the owner. For any other user the server runs as that user, so a failure is harmless.
        chown(dir, Some(parent.uid()), Some(parent.gid())).ok();
    }
    Ok(())
}

/// Returns the parent directory of `path`, or `.` if it has none.
pub(crate) fn parent_dir(path: &Path) -> &Path {
    path.parent()
        .filter(|above| !above.as_os_str().is_empty())
        .unwrap_or(Path::new("."))
}

/// Inspects `dir`, creating it and the server id file if they are missing. The files in `generated` do not count as
/// data. A new server id starts with `name`.
///
/// # Errors
/// Fails if the directory cannot be read or written.
fn inspect_dir(dir: &Path, generated: &[PathBuf], name: &str) -> io::Result<DataDirInspection> {
    create_dir_inheriting_owner(dir)?;
    let has_state = has_data(dir, generated)?;
    let id_file = dir.join(ID_FILE);
    let mut server_id = read_or_empty(&id_file)?.trim().to_owned();
    let (starts, _) = read_start_counter(dir)?;

    if server_id.is_empty() {
        let random = new_id();
        let suffix = random.get(..8).unwrap_or(&random);
        server_id = format!("{}-{suffix}", sanitize_name(name));
        // Write atomically: a truncated id would identify a different server at the next start.
        atomic_file::replace(&id_file, server_id.as_bytes(), ID_MODE)?;
    }

    Ok(DataDirInspection {
        server_id,
        has_state,
        group: None,
        configured_cluster: None,
        starts,
        unwritten: false,
    })
}

/// Reads a text file. A missing one counts as empty.
fn read_or_empty(file: &Path) -> io::Result<String> {
    match fs::read_to_string(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
        result => result,
    }
}

/// Returns true if `dir` contains anything that `exec` did not write. `generated` lists the output files of `exec`.
pub(crate) fn has_data(dir: &Path, generated: &[PathBuf]) -> io::Result<bool> {
    // Only the parent is resolved, because the file may not exist yet.
    let absolute_path = |file: &PathBuf| {
        let parent = fs::canonicalize(parent_dir(file)).ok()?;
        Some(parent.join(file.file_name()?))
    };
    let generated: Vec<PathBuf> = generated.iter().filter_map(absolute_path).collect();

    has_data_recursive(&fs::canonicalize(dir)?, &generated)
}

/// Returns true if `dir` contains anything other than `lost+found`, the files of `exec` and the directories on the way
/// to a `generated` file. Any other subdirectory counts as data, even if it is empty.
fn has_data_recursive(dir: &Path, generated: &[PathBuf]) -> io::Result<bool> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let path = entry.path();
        let name = entry.file_name();

        let is_ignored = IGNORED_ENTRIES.iter().any(|ignored| name == *ignored);
        // Match by prefix, because servers rewrite a configuration file through a temporary file named after it.
        let is_generated = generated.iter().any(|file| is_named_after(&path, file));
        if is_ignored || is_generated {
            continue;
        }

        // Any other entry is data, except a directory that leads to a generated file, which is searched in turn.
        let contains_generated = generated.iter().any(|file| file.starts_with(&path));
        if !contains_generated || has_data_recursive(&path, generated)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns true if the text of `path` begins with that of `file`, as `zoo.cfg.tmp` does with `zoo.cfg`.
pub(super) fn is_named_after(path: &Path, file: &Path) -> bool {
    let prefix = file.as_os_str().as_encoded_bytes();
    path.as_os_str().as_encoded_bytes().starts_with(prefix)
}

/// Advances the counter in `dir`, and returns its new value. It is based on the clock, so it increases even if the file was
/// deleted.
///
/// # Errors
/// Fails if the directory cannot be read or written.
pub fn advance_counter(dir: &Path) -> io::Result<u64> {
    let (previous, _) = read_start_counter(dir)?;
    let Epoch(number) = Epoch::next(previous.map(Epoch), unix_ms());
    atomic_file::replace(
        &dir.join(START_COUNTER_FILE),
        format!("{number}\n").as_bytes(),
        ID_MODE,
    )?;
    Ok(number)
}

/// Like [`advance_counter`], but also records the directory's modification stamp, to detect later writes.
fn advance_start_counter(dir: &Path) -> io::Result<u64> {
    let number = advance_counter(dir)?;
    let path = dir.join(START_COUNTER_FILE);

    // Append in place, which does not change the directory's modification time.
    let mut file = fs::OpenOptions::new().append(true).open(path)?;
    file.write_all(modification_stamp(dir)?.as_bytes())?;
    Ok(number)
}

/// Returns whether the server has data in `dir`, or `None` if `start` is no longer the last start recorded there.
///
/// # Errors
/// Fails if the directory cannot be read.
pub fn has_data_since(dir: &Path, start: u64) -> io::Result<Option<bool>> {
    let (last_start, _) = read_start_counter(dir)?;
    if last_start != Some(start) {
        return Ok(None);
    }
    has_data(dir, &[]).map(Some)
}

/// Reads the start counter and the directory modification stamp that was recorded at the last start.
fn read_start_counter(dir: &Path) -> io::Result<(Option<u64>, Option<String>)> {
    let text = read_or_empty(&dir.join(START_COUNTER_FILE))?;
    let mut lines = text.lines();
    let counter = lines.next().and_then(|number| number.parse().ok());
    let stamp = lines.next().map(str::to_owned);
    Ok((counter, stamp))
}

/// Returns true if the last start was recent and `dir` has not been modified since.
fn is_unwritten(dir: &Path) -> io::Result<bool> {
    // The counter is based on the clock, so it also gives the time of the last start.
    let (Some(started_ms), Some(stamp_at_start)) = read_start_counter(dir)? else {
        return Ok(false);
    };

    let since_start = Duration::from_millis(unix_ms().saturating_sub(started_ms));
    Ok(since_start < FAILED_START_WINDOW && stamp_at_start == modification_stamp(dir)?)
}

#[expect(
    clippy::disallowed_methods,
    reason = "`exec` is outside the deterministic core"
)]
pub fn unix_ms() -> u64 {
    let since = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// Returns the modification stamp of an empty directory, creating the directory if it is missing. An unchanged stamp
/// means that nothing was written there.
///
/// # Errors
/// Fails if the directory cannot be created or read, or is not empty, since the stamp would miss writes to existing
/// entries.
fn empty_dir_stamp(dir: &Path) -> io::Result<String> {
    create_dir_inheriting_owner(dir)?;
    if fs::read_dir(dir)?.next().is_some() {
        return Err(io::ErrorKind::DirectoryNotEmpty.into());
    }
    modification_stamp(dir)
}

/// Returns a stamp made of a directory's inode, creation time and modification time. It reflects changes to the
/// directory's entries, not to their contents.
fn modification_stamp(dir: &Path) -> io::Result<String> {
    let found = fs::metadata(dir)?;
    // Not every file system records the creation time.
    let created = found
        .created()
        .ok()
        .and_then(|created| created.duration_since(UNIX_EPOCH).ok())
        .unwrap_or_default();

    let seconds = found.mtime();
    let nanoseconds = found.mtime_nsec();
    Ok(format!(
        "{:x}-{:x}-{seconds:x}.{nanoseconds:x}",
        found.ino(),
        created.as_nanos()
    ))
}

#[expect(
    clippy::disallowed_methods,
    reason = "`exec` is outside the deterministic core"
)]
fn new_id() -> String {
    uuid::Builder::from_random_bytes(rand::rng().random())
        .into_uuid()
        .to_string()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn finds_data_dir_in_arguments_and_set_values() {
        let found = |words: &[&str], set: &[(&str, &str)]| {
            let words: Vec<OsString> = words.iter().map(OsString::from).collect();
            let set: Vec<_> = set
                .iter()
                .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
                .collect();
            find_dir_setting(&words, &set, "data_dir").map(|dir| dir.display().to_string())
        };
        let dir = Some("/data".to_owned());
        assert_eq!(found(&["etcd", "--data-dir", "/data"], &[]), dir);
        assert_eq!(
            found(&["etcd", "--data-dir=/data", "--name", "x"], &[]),
            dir
        );
        assert_eq!(found(&["server", "data_dir=/data"], &[]), dir);
        assert_eq!(found(&["server"], &[("data_dir", "/data")]), dir);
        assert_eq!(found(&["etcd", "--name", "data-dir"], &[]), None);
        assert_eq!(
            found(&["etcd", "--data-dir={{ node.name }}"], &[]),
            None,
            "it is filled in later"
        );
    }

    #[test]
    fn stamp_detects_writes_and_requires_empty_directory() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path().join("written");
        let data = dir.join("data");
        create_dir_inheriting_owner(&data).unwrap();
        fs::File::open(&data)
            .unwrap()
            .set_modified(UNIX_EPOCH)
            .unwrap();
        let first = empty_dir_stamp(&data).unwrap();
        assert_eq!(empty_dir_stamp(&data).unwrap(), first);
        fs::create_dir(data.join("member")).unwrap();
        assert!(
            empty_dir_stamp(&data).is_err(),
            "what is written into `member` does not change `data`"
        );
        fs::remove_dir(data.join("member")).unwrap();
        assert_ne!(empty_dir_stamp(&data).unwrap(), first);
    }

    #[test]
    fn generated_files_do_not_count_as_data() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path().join("ours");
        create_dir_inheriting_owner(&dir.join("own")).unwrap();
        let generated = [dir.join("own/its.conf")];
        let has_state = || inspect_dir(&dir, &generated, "box").unwrap().has_state;
        assert!(!has_state());
        for name in ["its.conf", "its.conf-7.tmp"] {
            fs::write(dir.join("own").join(name), "").unwrap();
            assert!(!has_state(), "{name}");
        }
        fs::write(dir.join("own/its.wal"), "").unwrap();
        assert!(has_state());
    }

    #[test]
    fn parent_of_bare_file_name_is_current_directory() {
        assert_eq!(parent_dir(Path::new("sentinel.conf")), Path::new("."));
        assert!(create_dir_inheriting_owner(parent_dir(Path::new("sentinel.conf"))).is_ok());
        assert_eq!(
            parent_dir(Path::new("/data/sentinel.conf")),
            Path::new("/data")
        );
    }

    #[test]
    fn new_data_dir_is_private_and_keeps_id_and_start_counter() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path().join("data");
        let found = inspect_dir(&dir.join("server"), &[], "box").unwrap();
        assert!(!found.has_state);
        assert_eq!(
            fs::metadata(dir.join("server"))
                .unwrap()
                .permissions()
                .mode()
                & 0o777,
            0o700
        );
        assert_eq!(
            inspect_dir(&dir.join("server"), &[], "box").unwrap(),
            found,
            "the same server"
        );
        let first = advance_start_counter(&dir.join("server")).unwrap();
        let second = advance_start_counter(&dir.join("server")).unwrap();
        assert!(first < second);
        let counted = DataDirInspection {
            starts: Some(second),
            ..found
        };
        assert_eq!(
            inspect_dir(&dir.join("server"), &[], "box").unwrap(),
            counted,
            "no data yet"
        );
    }
}
