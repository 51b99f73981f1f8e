//! Runs etcd's own programs for a restore. They need no shell, and write only to their working directory.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::{MetadataExt as _, lchown},
    path::{self, Path, PathBuf},
    time::Duration,
};

use tokio::process::Command;

use super::{
    database,
    installation::{self, Installation, MAX_OUTPUT_BYTES},
    log_tail,
};
use crate::servers::{
    launch::{data_archive::data_bytes, wrapped_command::ServerCommandLine},
    staging::remove_tree,
    subprocess,
};

/// The paths of the database and the default log in a data directory.
pub(super) const DATABASE: &str = "member/snap/db";
pub(super) const LOG: &str = "member/wal";
/// The longest time in which a program writes nothing. Enough to check 8 GiB, etcd's suggested maximum, at 5 MB/s.
const STALL_TIMEOUT: Duration = Duration::from_secs(30 * 60);
const REPLAY_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The flags of an etcd that only applies its log. Its sockets are files in the working directory.
const REPLAY_FLAGS: [&str; 6] = [
    "--data-dir=replay",
    "--listen-peer-urls=unix://peer:0",
    "--listen-client-urls=unix://client:0",
    "--advertise-client-urls=unix://client:0",
    "--quota-backend-bytes=-1",
    // etcd 3.4 otherwise saves its applied index only when a key changes.
    "--snapshot-count=1",
];
/// The absent member prevents an election. A leader would expire leases, and raise the data's version to its own.
const REPLAY_CLUSTER: [&str; 2] = [
    "--initial-cluster=default=unix://peer:0,absent=unix://absent:0",
    "--initial-advertise-peer-urls=unix://peer:0",
];

/// The server and its restore tool.
pub(super) struct RestoreTools<'a> {
    launch: &'a ServerCommandLine,
    work: &'a Path,
    etcd: Option<PathBuf>,
    tool: PathBuf,
    /// The user and group to run as, if `exec` is root and the data is not root's.
    user: Option<(u32, u32)>,
}

impl<'a> RestoreTools<'a> {
    /// Finds the programs, which will run in the staging subdirectory `work` as the owner of the file `owner`.
    pub(super) fn new(
        launch: &'a ServerCommandLine,
        installed: &Installation,
        work: &'a Path,
        owner: &fs::Metadata,
    ) -> io::Result<Self> {
        let (etcd, tool) = (
            installation::server(launch),
            installed.restore_tool(launch)?,
        );
        let user = (rustix::process::geteuid().is_root() && owner.uid() != 0)
            .then(|| (owner.uid(), owner.gid()));
        let tools = Self {
            launch,
            work,
            etcd,
            tool,
            user,
        };
        work.ancestors()
            .take(3)
            .try_for_each(|dir| tools.hand_over(dir))?;
        Ok(tools)
    }

    /// Returns a path under which the programs can read the private file `snapshot`.
    pub(super) fn share(&self, snapshot: &Path) -> io::Result<PathBuf> {
        if self.user.is_none() {
            return Ok(snapshot.to_owned());
        }
        let shared = self.work.join("snapshot");
        fs::hard_link(snapshot, &shared).or_else(|_| fs::copy(snapshot, &shared).map(drop))?;
        self.hand_over(&shared).map(|()| shared)
    }

    /// Returns true if the tool can advance the revision, which depends on its patch release.
    pub(super) fn can_bump_revision(&self) -> io::Result<bool> {
        Ok(
            String::from_utf8_lossy(&self.run_tool(&["--help".to_owned()], None)?)
                .contains("--bump-revision"),
        )
    }

    /// Creates the data directory `name` from the database or snapshot `source`, and returns its path.
    pub(super) fn restore(
        &self,
        source: &Path,
        name: &str,
        flags: &[String],
    ) -> io::Result<PathBuf> {
        let mut flags = [flags, &[format!("--data-dir={name}")]].concat();
        flags.extend((!has_checksum(source)?).then(|| "--skip-hash-check".to_owned()));
        self.run_tool(&flags, Some(path::absolute(source)?))?;
        Ok(self.work.join(name))
    }

    /// Checks that etcd starts on a copy of `snapshot`, unless a wrapper hides etcd.
    pub(super) fn try_start(&self, snapshot: &Path) -> io::Result<()> {
        if self.etcd.is_some() {
            fs::remove_file(self.replay(snapshot, Vec::new())?)
        } else {
            Ok(())
        }
    }

    /// Returns a copy of the database `source` to which etcd has applied `requests`. That etcd is alone in a
    /// temporary cluster, so it contacts nobody. The copy replaces that of an earlier call.
    pub(super) fn replay(&self, source: &Path, requests: Vec<Vec<u8>>) -> io::Result<PathBuf> {
        let copy = self.work.join("replayed");
        let result = self
            .restore(source, "replay", &REPLAY_CLUSTER.map(str::to_owned))
            .and_then(|dir| {
                self.apply(&dir, requests)?;
                fs::rename(dir.join(DATABASE), &copy)
            });
        result
            .and(remove_tree(&self.work.join("replay")))
            .map(|()| copy)
    }

    fn apply(&self, dir: &Path, mut requests: Vec<Vec<u8>>) -> io::Result<()> {
        // Some versions save an entry's index before its effects, so empty entries mark the end. There are two, because
        // etcd may save only every other index.
        requests.extend([Vec::new(), Vec::new()]);
        let (end, copy) = (
            log_tail::append(&dir.join(LOG), &requests)? - 1,
            dir.join(DATABASE),
        );
        let index = || database::applied_index(&copy).ok();
        let is_applied = || index() >= Some(end);
        let etcd = self.etcd.as_deref().unwrap_or(Path::new("etcd"));
        let mut command = self.command(etcd);
        command.args(REPLAY_FLAGS);
        let applied = async {
            while !is_applied() {
                tokio::time::sleep(REPLAY_POLL_INTERVAL).await;
            }
        };
        let failure = subprocess::block_on(async {
            tokio::select! {
                ended = subprocess::run_while(command, &[], (STALL_TIMEOUT, index), MAX_OUTPUT_BYTES) => ended.err(),
                () = applied => None,
            }
        })?;
        // etcd has been killed, and holds this lock until it is gone.
        File::open(&copy)?.lock_shared()?;
        if is_applied() {
            return Ok(());
        }
        let why = failure.map_or_else(
            || "it stopped early".to_owned(),
            |failure| failure.to_string(),
        );
        let version = database::get(&copy, b"cluster", b"clusterVersion")?;
        Err(io::Error::other(format!(
            "{} does not start on a copy of the data ({why}): use at least the data's etcd version ({}), or another backup",
            etcd.display(),
            String::from_utf8_lossy(version.as_deref().unwrap_or(b"unknown")),
        )))
    }

    fn run_tool(&self, flags: &[String], source: Option<PathBuf>) -> io::Result<Vec<u8>> {
        let mut command = self.command(&self.tool);
        command
            .args(["snapshot", "restore"])
            .args(flags)
            .args(source);
        let limit = (STALL_TIMEOUT, || data_bytes(self.work));
        subprocess::block_on(subprocess::run_while(command, &[], limit, MAX_OUTPUT_BYTES))?
            .map_err(|why| io::Error::other(format!("{} failed ({why})", self.tool.display())))
    }

    fn command(&self, program: &Path) -> Command {
        let mut command = installation::command(self.launch, program);
        command.current_dir(self.work);
        if let Some((user, group)) = self.user {
            command.uid(user).gid(group);
        }
        command
    }

    fn hand_over(&self, path: &Path) -> io::Result<()> {
        self.user.map_or(Ok(()), |(user, group)| {
            lchown(path, Some(user), Some(group))
        })
    }
}

/// Tells a snapshot from a database as the restore tool does: a SHA-256 follows its whole sectors.
pub(super) fn has_checksum(file: &Path) -> io::Result<bool> {
    Ok(fs::metadata(file)?.len() % 512 == 32)
}
