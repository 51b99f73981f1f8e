//! Runs etcd's own programs for a restore. They need no shell, and write only to their working directory.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::{MetadataExt as _, lchown},
    path::{self, Path, PathBuf},
    time::Duration,
};

use tokio::process::Command;

use crate::{
    etcd::{
        backup::{
            installation::{self, Installation, MAX_OUTPUT_BYTES},
            revision,
        },
        data::{database, log_tail},
    },
    launch::{data_archive::data_bytes, wrapped_command::ServerCommandLine},
    staging::remove_tree,
    subprocess,
};

/// The paths of the database and the default log in a data directory.
pub(crate) const DATABASE: &str = "member/snap/db";
pub(crate) const LOG: &str = "member/wal";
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
/// The socket files of that etcd, which stay when it is killed.
const REPLAY_SOCKETS: [&str; 2] = ["peer:0", "client:0"];
/// The absent member prevents an election. A leader would expire leases, and raise the data's version to its own.
const REPLAY_CLUSTER: [&str; 2] = [
    "--initial-cluster=default=unix://peer:0,absent=unix://absent:0",
    "--initial-advertise-peer-urls=unix://peer:0",
];

/// The server and its restore tool.
pub(crate) struct RestoreTools<'a> {
    launch: &'a ServerCommandLine,
    work: &'a Path,
    etcd: Option<PathBuf>,
    tool: PathBuf,
    /// The user and group to run as, if `exec` is root and the data is not root's.
    user: Option<(u32, u32)>,
}

impl<'a> RestoreTools<'a> {
    /// Finds the programs, which will run in the staging subdirectory `work`. If `exec` is root, they run as the owner
    /// of the file `owner`, who also gets `work` and the two directories above it. Fails without a restore tool, but
    /// not without etcd's own executable.
    pub(crate) fn new(
        launch: &'a ServerCommandLine,
        installed: &Installation,
        work: &'a Path,
        owner: &fs::Metadata,
    ) -> io::Result<Self> {
        let etcd = installation::server(launch);
        let tool = installed.restore_tool(launch)?;
        let must_switch_user = rustix::process::geteuid().is_root() && owner.uid() != 0;
        let user = if must_switch_user {
            Some((owner.uid(), owner.gid()))
        } else {
            None
        };
        let tools = Self {
            launch,
            work,
            etcd,
            tool,
            user,
        };

        // That user must be able to reach `work` through the staging directory and the archive.
        for dir in work.ancestors().take(3) {
            tools.give_to_user(dir)?;
        }
        Ok(tools)
    }

    /// Returns a path under which the programs can read the private file `snapshot`.
    pub(crate) fn share(&self, snapshot: &Path) -> io::Result<PathBuf> {
        if self.user.is_none() {
            return Ok(snapshot.to_owned());
        }
        let shared = self.work.join("snapshot");
        if fs::hard_link(snapshot, &shared).is_err() {
            fs::copy(snapshot, &shared)?;
        }
        self.give_to_user(&shared)?;
        Ok(shared)
    }

    /// Returns true if the tool can advance the revision, which depends on its patch release.
    pub(crate) fn can_bump_revision(&self) -> io::Result<bool> {
        let help = self.run_tool(&["--help".to_owned()], None)?;
        Ok(String::from_utf8_lossy(&help).contains("--bump-revision"))
    }

    /// Returns true if etcd's executable was found.
    pub(crate) fn can_replay(&self) -> bool {
        self.etcd.is_some()
    }

    /// Creates the data directory `name` from the database or snapshot `source`, and returns its path.
    pub(crate) fn restore(
        &self,
        source: &Path,
        name: &str,
        flags: &[String],
    ) -> io::Result<PathBuf> {
        let mut flags = flags.to_vec();
        flags.push(format!("--data-dir={name}"));
        if !has_checksum(source)? {
            flags.push("--skip-hash-check".to_owned());
        }

        self.run_tool(&flags, Some(path::absolute(source)?))?;
        Ok(self.work.join(name))
    }

    /// Checks that etcd starts on a copy of `snapshot`, unless etcd's executable cannot be found.
    pub(crate) fn try_start(&self, snapshot: &Path) -> io::Result<()> {
        if !self.can_replay() {
            return Ok(());
        }
        let copy = self.replay(snapshot, Vec::new())?;
        fs::remove_file(copy)
    }

    /// Returns a copy of the database `source` to which etcd has applied `requests`. That etcd is alone in a
    /// temporary cluster, so it contacts nobody. The copy replaces that of an earlier call.
    pub(crate) fn replay(&self, source: &Path, requests: Vec<Vec<u8>>) -> io::Result<PathBuf> {
        let result = self.replay_in_temporary_dir(source, requests);

        // The temporary data directory is removed even after a failure.
        let cleanup = remove_tree(&self.work.join("replay"));
        let copy = result?;
        cleanup?;
        Ok(copy)
    }

    fn replay_in_temporary_dir(
        &self,
        source: &Path,
        requests: Vec<Vec<u8>>,
    ) -> io::Result<PathBuf> {
        // etcd 3.4 does not start if an earlier replay has left its client socket.
        for name in REPLAY_SOCKETS {
            let socket = self.work.join(name);
            if socket.exists() {
                fs::remove_file(socket)?;
            }
        }

        let dir = self.restore(source, "replay", &REPLAY_CLUSTER.map(str::to_owned))?;
        self.apply(&dir, requests)?;

        let copy = self.work.join("replayed");
        fs::rename(dir.join(DATABASE), &copy)?;
        Ok(copy)
    }

    /// Appends `requests` to the log in the data directory `dir`, and runs etcd until they are in its database.
    fn apply(&self, dir: &Path, mut requests: Vec<Vec<u8>>) -> io::Result<()> {
        let ends_with_compaction = requests
            .last()
            .is_some_and(|request| revision::is_compaction(request));

        // Some versions save an entry's index before its effects, so empty entries mark the end. There are two, because
        // etcd may save only every other index. `append` returns the index of the second.
        requests.extend([Vec::new(), Vec::new()]);
        let first_end_marker = log_tail::append(&dir.join(LOG), &requests)? - 1;

        let copy = dir.join(DATABASE);
        let applied_index = || database::applied_index(&copy).ok();
        let is_applied = || applied_index().is_some_and(|index| index >= first_end_marker);
        let is_compacting =
            || ends_with_compaction && !revision::is_compacted(&copy).unwrap_or(false);

        let etcd = self.etcd.as_deref().unwrap_or(Path::new("etcd"));
        let mut command = self.command(etcd);
        command.args(REPLAY_FLAGS);
        // `run_while` kills etcd if the applied index stands still for that long. Leaving the `select!` kills it too.
        let stall_limit = (STALL_TIMEOUT, applied_index);
        let run_etcd = subprocess::run_while(command, &[], stall_limit, MAX_OUTPUT_BYTES);
        let wait_until_applied = async {
            while !is_applied() || is_compacting() {
                tokio::time::sleep(REPLAY_POLL_INTERVAL).await;
            }
        };
        let failure = subprocess::block_on(async {
            tokio::select! {
                ended = run_etcd => ended.err(),
                () = wait_until_applied => None,
            }
        })?;

        // etcd has been killed, and holds this lock until it is gone.
        File::open(&copy)?.lock_shared()?;
        if is_applied() {
            return Ok(());
        }

        let why = match failure {
            Some(failure) => failure.to_string(),
            None => "it stopped early".to_owned(),
        };
        let version = database::get(&copy, b"cluster", b"clusterVersion")?;
        Err(io::Error::other(format!(
            "{} does not start on a copy of the data ({why}): use at least the data's etcd version \
             ({}), or another backup",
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

    /// Makes the user that the programs run as the owner of `path`.
    fn give_to_user(&self, path: &Path) -> io::Result<()> {
        match self.user {
            Some((user, group)) => lchown(path, Some(user), Some(group)),
            None => Ok(()),
        }
    }
}

/// Tells a snapshot from a database as the restore tool does: a SHA-256 follows its whole sectors.
pub(crate) fn has_checksum(file: &Path) -> io::Result<bool> {
    Ok(fs::metadata(file)?.len() % 512 == 32)
}
