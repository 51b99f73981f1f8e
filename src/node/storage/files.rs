//! Lists the files of the state directory, and reads and writes them.
//!
//! `bootstrap reset` replaces only [`NODE`]. An agent ignores unknown files, so a new one permits a rollback.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

use chronik_os::atomic_file;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use self::{
    Encoding::{Compact, Own, Pretty},
    OnClone::{Keep, MoveAside},
    OnDamage::{Ignore, Refuse},
    OnFullDisk::{Fail, UseReserve},
};

pub(super) const MODE: u32 = 0o600;
/// Holds an inode and blocks for a write to a full disk.
const RESERVE: &str = ".reserve.chronik-agent";
/// Several times the largest file that may use the reserve.
const RESERVE_BYTES: usize = 16 << 10;

pub(super) const NODE: StateFile = file("node.json", Own, Refuse, MoveAside, Fail);
pub(super) const PEERS: StateFile = file("peers.json", Own, Ignore, MoveAside, Fail);
pub(super) const PEER_IDS: StateFile = file("peer-ids.json", Compact(1), Ignore, MoveAside, Fail);
pub(super) const HOME: StateFile = file("home.json", Own, Ignore, Keep, Fail);
pub(super) const RECOVERY: StateFile = file("recovery.json", Own, Ignore, MoveAside, Fail);
pub(super) const REMOVED: StateFile = file("removed.json", Own, Refuse, MoveAside, UseReserve);
pub(super) const MEMBERSHIP: StateFile =
    file("membership.json", Pretty(1), Ignore, MoveAside, Fail);
pub(super) const SETTINGS: StateFile = file(
    "server-settings.json",
    Pretty(1),
    Ignore,
    MoveAside,
    UseReserve,
);
pub(super) const LOCATION: StateFile = file("location.json", Compact(1), Ignore, Keep, Fail);
pub(crate) const VOLUMES: StateFile = file("volumes.json", Compact(2), Refuse, Keep, UseReserve);
pub(super) const STORE_RECORD: StateFile =
    file("cluster-record.json", Pretty(1), Ignore, Keep, UseReserve);
pub(super) const OUTLIVED: StateFile =
    file("outlived.json", Pretty(1), Ignore, MoveAside, UseReserve);
pub(super) const DRAIN: StateFile = file("drain.json", Compact(1), Refuse, MoveAside, Fail);
pub(super) const TAGS: StateFile = file("tags.json", Pretty(1), Ignore, Keep, Fail);
pub(super) const CLOUD_TAGS: StateFile =
    file("cloud-tags.json", Pretty(1), Ignore, MoveAside, Fail);
pub(super) const EVENTS: StateFile = file("events.json", Compact(1), Ignore, MoveAside, Fail);
pub(super) const TURN: StateFile = file("turn.json", Compact(1), Ignore, MoveAside, Fail);
pub(super) const SUCCESSION: StateFile =
    file("succession.json", Pretty(1), Refuse, MoveAside, Fail);
pub(super) const VOTER_HOSTS: StateFile =
    file("voter-hosts.json", Pretty(1), Ignore, MoveAside, Fail);
pub(super) const EJECTED: StateFile = file("ejected.json", Pretty(1), Ignore, Keep, UseReserve);
pub(super) const SERVER_USER: StateFile = file("server-user.json", Compact(1), Ignore, Keep, Fail);
pub(super) const DATA_DIR: StateFile = file("data-dir.json", Compact(1), Ignore, MoveAside, Fail);
pub(super) const PLAIN_GOSSIP: StateFile =
    file("plain-gossip.json", Compact(1), Ignore, MoveAside, Fail);
pub(super) const TRUSTED: StateFile = file("trusted.json", Compact(1), Ignore, MoveAside, Fail);
const ALL: [StateFile; 24] = [
    NODE,
    PEERS,
    PEER_IDS,
    HOME,
    RECOVERY,
    REMOVED,
    MEMBERSHIP,
    SETTINGS,
    LOCATION,
    VOLUMES,
    STORE_RECORD,
    OUTLIVED,
    DRAIN,
    TAGS,
    CLOUD_TAGS,
    EVENTS,
    TURN,
    SUCCESSION,
    VOTER_HOSTS,
    EJECTED,
    SERVER_USER,
    DATA_DIR,
    PLAIN_GOSSIP,
    TRUSTED,
];

/// One file of the state directory, with the rules for reading and writing it.
#[derive(Clone, Copy)]
pub(crate) struct StateFile {
    name: &'static str,
    encoding: Encoding,
    on_damage: OnDamage,
    on_clone: OnClone,
    on_full_disk: OnFullDisk,
}

/// JSON with a field `version` from 1 to the given number, or a format of the file's own.
#[derive(Clone, Copy)]
enum Encoding {
    Pretty(u32),
    Compact(u32),
    Own,
}

/// Whether an unreadable file is an error, or counts as missing.
#[derive(Clone, Copy, PartialEq)]
enum OnDamage {
    Refuse,
    Ignore,
}

/// What happens to the file when a copy becomes a new node.
#[derive(Clone, Copy, PartialEq)]
enum OnClone {
    MoveAside,
    Keep,
}

/// The reserve is for facts that guard the server's data, and that no peer would repeat.
#[derive(Clone, Copy, PartialEq)]
enum OnFullDisk {
    UseReserve,
    Fail,
}

const fn file(
    name: &'static str,
    encoding: Encoding,
    on_damage: OnDamage,
    on_clone: OnClone,
    on_full_disk: OnFullDisk,
) -> StateFile {
    StateFile {
        name,
        encoding,
        on_damage,
        on_clone,
        on_full_disk,
    }
}

impl StateFile {
    pub(crate) fn path(self, dir: &Path) -> PathBuf {
        dir.join(self.name)
    }

    pub(super) fn version(self) -> u32 {
        if let Pretty(version) | Compact(version) = self.encoding {
            version
        } else {
            0
        }
    }

    /// Returns `None` if the file is missing, or is unreadable or damaged and may be ignored.
    pub(super) fn read_with<T>(
        self,
        dir: &Path,
        decode: impl FnOnce(&[u8]) -> io::Result<T>,
    ) -> io::Result<Option<T>> {
        match fs::read(self.path(dir)).and_then(|bytes| decode(&bytes)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) if self.on_damage == Ignore => {
                tracing::warn!(file = self.name, %error, "ignoring an unreadable state file");
                Ok(None)
            }
            result => result.map(Some),
        }
    }

    /// Reads versioned JSON. An unknown version counts as damage.
    pub(super) fn read<T: DeserializeOwned>(self, dir: &Path) -> io::Result<Option<T>> {
        #[derive(Deserialize)]
        struct Header {
            version: u32,
        }

        self.read_with(dir, |bytes| {
            let Header { version } = serde_json::from_slice(bytes)?;
            if !(1..=self.version()).contains(&version) {
                let problem = format!("it has the unknown version {version}");
                return Err(io::Error::other(problem));
            }
            Ok(serde_json::from_slice(bytes)?)
        })
    }

    pub(super) fn write(self, dir: &Path, content: &impl Serialize) -> io::Result<()> {
        let encode = if let Pretty(_) = self.encoding {
            serde_json::to_vec_pretty
        } else {
            serde_json::to_vec
        };
        self.replace(dir, &encode(content)?)
    }

    /// Replaces the file atomically and durably. If the disk is full and this file may use the reserve, the write is
    /// repeated in the space of the reserve file. Afterwards the reserve is renewed if there is room.
    pub(super) fn replace(self, dir: &Path, bytes: &[u8]) -> io::Result<()> {
        let path = self.path(dir);

        if let Err(error) = atomic_file::replace(&path, bytes, MODE) {
            let is_full = matches!(
                error.kind(),
                io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
            );
            if !is_full || self.on_full_disk == Fail {
                return Err(error);
            }

            // Without a reserve, the full disk is the error to report.
            take_reserve(dir, &path).map_err(|_| error)?;
            atomic_file::replace(&path, bytes, MODE)?;
        }

        renew_reserve(dir).ok();
        Ok(())
    }

    pub(super) fn remove(self, dir: &Path) -> io::Result<()> {
        if self.path(dir).exists() {
            fs::remove_file(self.path(dir))
        } else {
            Ok(())
        }
    }
}

/// Turns the reserve into the temporary file through which `path` is replaced.
fn take_reserve(dir: &Path, path: &Path) -> io::Result<()> {
    let _lock = lock(dir)?;
    // Overwriting the reserve, instead of deleting it, keeps other programs from taking its space.
    fs::rename(dir.join(RESERVE), atomic_file::temporary_path(path))
}

/// Writes the reserve, unless it has its full size already.
fn renew_reserve(dir: &Path) -> io::Result<()> {
    let reserve = dir.join(RESERVE);
    let is_complete = fs::metadata(&reserve).is_ok_and(|file| file.len() >= RESERVE_BYTES as u64);
    if is_complete {
        return Ok(());
    }

    let _lock = lock(dir)?;
    atomic_file::overwrite(&reserve, &[0xff; RESERVE_BYTES], MODE)
}

/// Keeps one thread from filling the reserve while another turns it into a state file.
fn lock(dir: &Path) -> io::Result<File> {
    let dir = File::open(dir)?;
    dir.lock()?;
    Ok(dir)
}

/// Removes what is true only of the host from which the directory was copied.
pub(crate) fn remove_host_facts(dir: &Path) -> io::Result<()> {
    DRAIN.remove(dir)?;
    CLOUD_TAGS.remove(dir)
}

/// Renames the files of a copied identity to `NAME.copy-UNIX_MS.json`.
pub(crate) fn move_identity_aside(dir: &Path, unix_ms: u64) -> io::Result<()> {
    for file in ALL {
        let path = file.path(dir);
        if file.on_clone == MoveAside && path.try_exists()? {
            fs::rename(&path, path.with_extension(format!("copy-{unix_ms}.json")))?;
        }
    }
    atomic_file::sync_dir(dir)
}
