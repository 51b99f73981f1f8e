//! The data directory of a server that is about to be started: tells if there is data, and the server's id.

use std::{
    collections::BTreeMap,
    ffi::OsString,
    fs,
    io::{self, Write as _},
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _, chown},
    path::{Path, PathBuf},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use rand::RngExt as _;

use super::{error::ExecError, template::plain};
use crate::{
    choice::Choice as _,
    durable,
    node::{Endpoints, Epoch, NodeId},
    servers::{DataPlace, Driver},
};

/// The file with the server's id. It lies beside the data, so that a server that loses its data is another server.
const ID_FILE: &str = ".chronik-server-id";
/// Mode of that file: readable for all, because the id is no secret.
const ID_MODE: u32 = 0o644;
/// The file with the number of the last start. It lies beside the data, so that a backup brings back the number, too.
const STARTS_FILE: &str = ".chronik-server-starts";
/// Time after a start in which it counts as failed if nothing was written. Later, the server that ran writes elsewhere, which is found out
/// in this way: `--attest` has to name the right directory before a disk is lost.
const FAILS_WITHIN: Duration = Duration::from_secs(600);
/// Names that are no data: ours, and that of a fresh file system.
const NO_DATA: [&str; 5] = [
    ID_FILE,
    ".chronik-server-id.chronik-agent",
    STARTS_FILE,
    ".chronik-server-starts.chronik-agent",
    "lost+found",
];

/// A server as its data directory shows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Found {
    /// The id that is kept there; made now if there was none.
    pub(super) server_id: String,
    /// True if there is anything else.
    pub(super) has_state: bool,
    /// The group of the data by the server's own name for it, if a driver reads that.
    pub(super) group: Option<String>,
    /// Number of the last start, or of the last entry in the log; `None` if there is none.
    pub(super) starts: Option<u64>,
    /// True if nothing was written since that start.
    pub(super) unwritten: bool,
}

/// A data directory, and how to look into it.
#[derive(Debug)]
pub(super) enum DataDir {
    /// By a file of ours in it.
    Plain {
        /// The directory.
        dir: PathBuf,
        /// Files that `exec` writes, perhaps there: they are no data.
        ours: Vec<PathBuf>,
        /// The name of its agent, with which the id of a new one begins: some servers bear that id.
        name: String,
        /// The driver, if there is one.
        driver: Option<Box<dyn Driver>>,
        /// True if the last start had failed before anything was written.
        unwritten: bool,
    },
    /// By the driver of its server, which leaves nothing there.
    Driven {
        /// The driver.
        driver: Box<dyn Driver>,
        /// The places of the data.
        place: DataPlace,
        /// The id of the server while it is blank: another one as soon as anything has been written there.
        blank: String,
    },
}

impl DataDir {
    /// The data directory of a server beside this agent that this driver knows.
    pub(super) fn driven(driver: Box<dyn Driver>, place: DataPlace, agent: NodeId) -> Self {
        let written = last_written(&driver.first_filled(&place)).unwrap_or_else(|_| new_id());
        let blank = format!("{}:blank/{agent}-{written}", driver.kind().word());
        Self::Driven { driver, place, blank }
    }

    /// The data directory of any other server; `ours` are the files that `exec` writes, and `name` that of its agent.
    pub(super) fn plain(
        driver: Option<Box<dyn Driver>>,
        dir: &Path,
        ours: &[PathBuf],
        name: &str,
    ) -> Result<Self, ExecError> {
        // Files that this program writes from now on are no change of the server's.
        let unwritten = is_unwritten(dir).map_err(|error| cannot_use(dir, error))?;
        Ok(Self::Plain {
            dir: dir.to_owned(),
            ours: ours.to_owned(),
            name: name.to_owned(),
            driver,
            unwritten,
        })
    }

    /// Looks into it.
    pub(super) fn look(&self) -> Result<Found, ExecError> {
        match self {
            Self::Plain { dir, ours, name, unwritten, .. } => {
                let found = look(dir, ours, name).map_err(|error| cannot_use(dir, error))?;
                Ok(Found { unwritten: *unwritten && !found.has_state, ..found })
            }
            Self::Driven { driver, place, blank } => {
                let identity = driver.look(place)?;
                let has_state = identity.is_some();
                let id = identity.as_ref().and_then(|identity| identity.server_id(driver.kind()));
                Ok(Found {
                    server_id: id.map_or_else(|| blank.clone(), |id| id.to_string()),
                    has_state,
                    group: identity.map(|identity| identity.group),
                    starts: driver.last_entry(place)?,
                    // Its id is another one as soon as anything was written.
                    unwritten: !has_state,
                })
            }
        }
    }

    /// True if a start is the server's way back to the others, whether they have removed it or not.
    pub(super) fn takes_place_itself(&self) -> bool {
        matches!(self, Self::Plain { driver: Some(driver), .. } if driver.kind().facts().takes_place_itself)
    }

    /// The lack of a server without data, before it may start beside these others.
    pub(super) async fn lacks(&self, others: &[Endpoints]) -> Option<String> {
        match self {
            Self::Plain { driver: Some(driver), .. } => driver.lacks(others, unix_ms()).await,
            Self::Plain { driver: None, .. } | Self::Driven { .. } => None,
        }
    }

    /// Files that a server with data keeps, with what they should hold for the endpoints of the voters, by their numbers.
    pub(super) fn readdressed(
        &self,
        configuration: &[PathBuf],
        voters: &BTreeMap<u16, Endpoints>,
    ) -> Result<Vec<(PathBuf, String)>, ExecError> {
        match self {
            Self::Driven { driver, .. } => Ok(driver.readdressed(configuration, voters)?),
            Self::Plain { .. } => Ok(Vec::new()),
        }
    }

    /// Looks into it once more, immediately before the server is started, and counts the start where the number can lie beside the
    /// data: a driver leaves nothing there.
    pub(super) fn begin(&self) -> Result<Found, ExecError> {
        let Self::Plain { dir, .. } = self else {
            // The id of a blank one is this program's own: it is its first start.
            let found = self.look()?;
            return Ok(Found { starts: found.starts.or((!found.has_state).then_some(1)), ..found });
        };
        // Beside the data first: a crash before the agent knows makes no data look old.
        let starts = count_start(dir).map_err(|error| cannot_use(dir, error))?;
        Ok(Found { starts: Some(starts), ..self.look()? })
    }
}

fn cannot_use(dir: &Path, error: io::Error) -> ExecError {
    ExecError::File { what: "cannot use", path: dir.to_owned(), error }
}

/// The directory that a command names itself, the data directory as `data_dir`: by an argument `--data-dir DIR` or
/// `data_dir=DIR`, or by a value that is set for its template. One that is filled in later cannot be looked into.
pub(super) fn named(command: &[OsString], set: &[(String, String)], what: &str) -> Option<PathBuf> {
    let is_name = |name: &str| name.trim_start_matches('-').replace('-', "_") == what;
    let set = set.iter().find(|(key, _)| is_name(key)).map(|(_, value)| value.clone());
    let words: Vec<&str> = command.iter().filter_map(|word| word.to_str()).collect();
    let follows =
        words.windows(2).find(|pair| pair[0].starts_with('-') && is_name(pair[0])).map(|pair| pair[1]);
    let holds = words.iter().filter_map(|word| word.split_once('=')).find(|(name, _)| is_name(name));
    let found = set.or(follows.or(holds.map(|(_, dir)| dir)).map(str::to_owned));
    found.filter(|dir| !dir.is_empty() && !dir.contains("{{")).map(PathBuf::from)
}

/// Makes `dir` if it is missing, and the missing ones above it, for the owner of the one that is there: a server that gives up root
/// has to write in it. One that is there stays as it is.
pub(super) fn make(dir: &Path) -> io::Result<()> {
    if dir.is_dir() {
        return Ok(());
    }
    let above = above(dir);
    make(above)?;
    // Closed to others, because etcd warns about a data directory that is not.
    fs::DirBuilder::new().mode(0o700).create(dir)?;
    let (made, above) = (fs::metadata(dir)?, fs::metadata(above)?);
    if (made.uid(), made.gid()) != (above.uid(), above.gid()) {
        // Only root may give it away; for others it is their own server's.
        chown(dir, Some(above.uid()), Some(above.gid())).ok();
    }
    Ok(())
}

/// The directory that this one, or this file, lies in.
pub(super) fn above(path: &Path) -> &Path {
    path.parent().filter(|above| !above.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Looks into `dir`, which is made if it is missing; files at the places `ours` count as no data. The id of a new server begins
/// with `name`.
///
/// # Errors
/// If it cannot be read or written.
fn look(dir: &Path, ours: &[PathBuf], name: &str) -> io::Result<Found> {
    make(dir)?;
    let has_state = has_data(dir, ours)?;
    let file = dir.join(ID_FILE);
    let kept = match fs::read_to_string(&file) {
        Ok(kept) => kept.trim().to_owned(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
        Err(error) => return Err(error),
    };
    let (starts, _) = read_starts(dir)?;
    if !kept.is_empty() {
        return Ok(Found { server_id: kept, has_state, group: None, starts, unwritten: false });
    }
    let id = new_id();
    let server_id = format!("{}-{}", plain(name), id.get(..8).unwrap_or(&id));
    // Whole or not at all: half an id would be that of another server after the next start.
    durable::replace(&file, server_id.as_bytes(), ID_MODE)?;
    Ok(Found { server_id, has_state, group: None, starts, unwritten: false })
}

/// True if `dir` contains anything that `exec` did not write; `ours` are its output files.
pub(super) fn has_data(dir: &Path, ours: &[PathBuf]) -> io::Result<bool> {
    let place = |path: &PathBuf| Some(fs::canonicalize(above(path)).ok()?.join(path.file_name()?));
    let ours: Vec<PathBuf> = ours.iter().filter_map(place).collect();
    holds_data(&fs::canonicalize(dir)?, &ours)
}

/// True if there is anything but files at the places `ours`, and directories with nothing else in them.
fn holds_data(dir: &Path, ours: &[PathBuf]) -> io::Result<bool> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let (path, name) = (entry.path(), entry.file_name());
        // Servers write such a file anew under a name that begins with its own.
        let begins_as = |ours: &PathBuf| {
            path.as_os_str().as_encoded_bytes().starts_with(ours.as_os_str().as_encoded_bytes())
        };
        let is_ours = NO_DATA.iter().any(|known| name == *known) || ours.iter().any(begins_as);
        let leads_to_ours = ours.iter().any(|ours| ours.starts_with(&path));
        if !is_ours && (!leads_to_ours || holds_data(&path, ours)?) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Counts one more start of the server in `dir`, and returns its number; notes beside it how the directory is left to the server.
/// Numbers are times, like the epochs of agents, so that they grow even where the file was deleted.
///
/// # Errors
/// If it cannot be read or written.
fn count_start(dir: &Path) -> io::Result<u64> {
    let Epoch(number) = Epoch::next(read_starts(dir)?.0.map(Epoch), unix_ms());
    let file = dir.join(STARTS_FILE);
    durable::replace(&file, format!("{number}\n").as_bytes(), ID_MODE)?;
    // Added in place, which does not change the directory.
    fs::OpenOptions::new().append(true).open(file)?.write_all(last_change(dir)?.as_bytes())?;
    Ok(number)
}

/// The number of the last start, and the directory as it was left to the server then.
fn read_starts(dir: &Path) -> io::Result<(Option<u64>, Option<String>)> {
    let kept = match fs::read_to_string(dir.join(STARTS_FILE)) {
        Ok(kept) => kept,
        Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
        Err(error) => return Err(error),
    };
    let mut lines = kept.lines();
    Ok((lines.next().and_then(|number| number.parse().ok()), lines.next().map(str::to_owned)))
}

/// True if the last start was a moment ago, and `dir` is as it was left to the server then.
fn is_unwritten(dir: &Path) -> io::Result<bool> {
    let (Some(started), Some(left)) = read_starts(dir)? else { return Ok(false) };
    let is_recent = Duration::from_millis(unix_ms().saturating_sub(started)) < FAILS_WITHIN;
    Ok(is_recent && left == last_change(dir)?)
}

#[expect(clippy::disallowed_methods, reason = "a command at the edge, which nobody repeats with a seed")]
pub(super) fn unix_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// The last change of an empty directory, which is made if it is missing: nothing was written there while that is the same.
///
/// # Errors
/// It is not empty, so that something may be written below it that does not show; or it cannot be made or read.
fn last_written(dir: &Path) -> io::Result<String> {
    make(dir)?;
    if fs::read_dir(dir)?.next().is_some() {
        return Err(io::ErrorKind::DirectoryNotEmpty.into());
    }
    last_change(dir)
}

/// The birth and the last change of a directory: of its own entries, not of what is in them.
fn last_change(dir: &Path) -> io::Result<String> {
    let found = fs::metadata(dir)?;
    // File systems need not know the birth.
    let born = found.created().ok().and_then(|born| born.duration_since(UNIX_EPOCH).ok()).unwrap_or_default();
    let [seconds, nanoseconds] = [found.mtime(), found.mtime_nsec()];
    Ok(format!("{:x}-{:x}-{seconds:x}.{nanoseconds:x}", found.ino(), born.as_nanos()))
}

#[expect(clippy::disallowed_methods, reason = "a command at the edge, which nobody repeats with a seed")]
fn new_id() -> String {
    uuid::Builder::from_random_bytes(rand::rng().random()).into_uuid().to_string()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn a_command_names_its_data_directory_itself() {
        let found = |words: &[&str], set: &[(&str, &str)]| {
            let words: Vec<OsString> = words.iter().map(OsString::from).collect();
            let set: Vec<_> =
                set.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
            named(&words, &set, "data_dir").map(|dir| dir.display().to_string())
        };
        let dir = Some("/data".to_owned());
        assert_eq!(found(&["etcd", "--data-dir", "/data"], &[]), dir);
        assert_eq!(found(&["etcd", "--data-dir=/data", "--name", "x"], &[]), dir);
        assert_eq!(found(&["server", "data_dir=/data"], &[]), dir);
        assert_eq!(found(&["server"], &[("data_dir", "/data")]), dir);
        assert_eq!(found(&["etcd", "--name", "data-dir"], &[]), None);
        assert_eq!(found(&["etcd", "--data-dir={{ node.name }}"], &[]), None, "it is filled in later");
    }

    #[test]
    fn a_directory_tells_whether_it_was_written_to_only_while_it_is_empty() {
        let dir = std::env::temp_dir().join(format!("chronik-written-{}", std::process::id()));
        let data = dir.join("data");
        make(&data).unwrap();
        fs::File::open(&data).unwrap().set_modified(UNIX_EPOCH).unwrap();
        let first = last_written(&data).unwrap();
        assert_eq!(last_written(&data).unwrap(), first);
        fs::create_dir(data.join("member")).unwrap();
        assert!(last_written(&data).is_err(), "what is written into `member` does not change `data`");
        fs::remove_dir(data.join("member")).unwrap();
        assert_ne!(last_written(&data).unwrap(), first);
        fs::remove_dir_all(dir).unwrap();
    }

    #[test]
    fn a_directory_holds_data_unless_there_are_only_our_files() {
        let dir = std::env::temp_dir().join(format!("chronik-ours-{}", std::process::id()));
        make(&dir.join("own")).unwrap();
        let ours = [dir.join("own/its.conf")];
        let has_state = || look(&dir, &ours, "box").unwrap().has_state;
        assert!(!has_state());
        for name in ["its.conf", "its.conf-7.tmp"] {
            fs::write(dir.join("own").join(name), "").unwrap();
            assert!(!has_state(), "{name}");
        }
        fs::write(dir.join("own/its.wal"), "").unwrap();
        assert!(has_state());
        fs::remove_dir_all(dir).unwrap();
    }

    #[test]
    fn a_name_alone_lies_in_the_present_directory() {
        assert_eq!(above(Path::new("sentinel.conf")), Path::new("."));
        assert!(make(above(Path::new("sentinel.conf"))).is_ok());
        assert_eq!(above(Path::new("/data/sentinel.conf")), Path::new("/data"));
    }

    #[test]
    fn a_directory_that_is_made_is_nobody_elses_business() {
        let dir = std::env::temp_dir().join(format!("chronik-data-{}", std::process::id()));
        let found = look(&dir.join("server"), &[], "box").unwrap();
        assert!(!found.has_state);
        assert_eq!(fs::metadata(dir.join("server")).unwrap().permissions().mode() & 0o777, 0o700);
        assert_eq!(look(&dir.join("server"), &[], "box").unwrap(), found, "the same server");
        let first = count_start(&dir.join("server")).unwrap();
        let second = count_start(&dir.join("server")).unwrap();
        assert!(first < second);
        let counted = Found { starts: Some(second), ..found };
        assert_eq!(look(&dir.join("server"), &[], "box").unwrap(), counted, "no data yet");
        fs::remove_dir_all(dir).unwrap();
    }
}
