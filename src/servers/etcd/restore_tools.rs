//! Runs etcd's own programs for a restore. They need no shell, and write only to their working directory.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::{MetadataExt as _, lchown},
    path::{self, Path, PathBuf},
    time::Duration,
};

use tokio::process::Command;

use super::{database, log_tail};
use crate::servers::{launch::wrapped_command::ServerCommandLine, subprocess};

/// The paths of the database and the default log in a data directory.
pub(super) const DATABASE: &str = "member/snap/db";
pub(super) const LOG: &str = "member/wal";
/// Enough to copy 8 GiB, etcd's suggested maximum, at 5 MB/s.
const TIMEOUT: Duration = Duration::from_secs(30 * 60);
const MAX_OUTPUT_BYTES: usize = 1 << 20;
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

/// The server and its restore tool.
pub(super) struct RestoreTools<'a> {
    launch: &'a ServerCommandLine,
    work: &'a Path,
    etcd: PathBuf,
    tool: PathBuf,
    /// The user and group to run as, if `exec` is root and the data is not root's.
    user: Option<(u32, u32)>,
}

impl<'a> RestoreTools<'a> {
    /// Finds the programs, which will run in the staging subdirectory `work` as the owner of the file `owner`.
    pub(super) fn new(
        launch: &'a ServerCommandLine,
        work: &'a Path,
        owner: &fs::Metadata,
    ) -> io::Result<Self> {
        let (etcd, tool) = locate(launch)?;
        let user =
            (rustix::process::geteuid().is_root() && owner.uid() != 0).then(|| (owner.uid(), owner.gid()));
        let etcd = etcd.map_or_else(|| Ok("etcd".into()), path::absolute)?;
        let tools = Self { launch, work, etcd, tool: path::absolute(tool)?, user };
        work.ancestors().take(3).try_for_each(|dir| tools.hand_over(dir))?;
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
        Ok(String::from_utf8_lossy(&self.run_tool(&["--help".to_owned()], None)?).contains("--bump-revision"))
    }

    /// Creates the data directory `name` from the database or snapshot `source`, and returns its path.
    pub(super) fn restore(&self, source: &Path, name: &str, flags: &[String]) -> io::Result<PathBuf> {
        self.run_tool(&[flags, &[format!("--data-dir={name}")]].concat(), Some(path::absolute(source)?))?;
        Ok(self.work.join(name))
    }

    /// Returns a copy of the database `source` to which etcd has applied `requests`. That etcd is the only member of a
    /// temporary cluster, so it contacts nobody.
    pub(super) fn replay(&self, source: &Path, mut requests: Vec<Vec<u8>>) -> io::Result<PathBuf> {
        let dir = self.restore(source, "replay", &["--skip-hash-check".to_owned()])?;
        // Some versions save an entry's index before its effects, so an empty entry marks the end.
        requests.push(Vec::new());
        let (last, copy) = (log_tail::append(&dir.join(LOG), &requests)?, dir.join(DATABASE));
        let is_applied = || database::applied_index(&copy).is_ok_and(|index| index >= last);
        let mut command = self.command(&self.etcd);
        command.args(REPLAY_FLAGS);
        let applied = async {
            while !is_applied() {
                tokio::time::sleep(REPLAY_POLL_INTERVAL).await;
            }
        };
        let failure = subprocess::block_on(async {
            tokio::select! {
                ended = subprocess::run(command, &[], TIMEOUT, MAX_OUTPUT_BYTES) => ended.err(),
                () = applied => None,
            }
        })?;
        // etcd has been killed, and holds this lock until it is gone.
        File::open(&copy)?.lock_shared()?;
        if is_applied() {
            return Ok(copy);
        }
        let why = failure.map_or_else(|| "it stopped early".to_owned(), |failure| failure.to_string());
        Err(io::Error::other(format!("{} failed to replay the log ({why})", self.etcd.display())))
    }

    fn run_tool(&self, flags: &[String], source: Option<PathBuf>) -> io::Result<Vec<u8>> {
        let mut command = self.command(&self.tool);
        command.args(["snapshot", "restore"]).args(flags).args(source);
        subprocess::block_on(subprocess::run(command, &[], TIMEOUT, MAX_OUTPUT_BYTES))?
            .map_err(|why| io::Error::other(format!("{} failed ({why})", self.tool.display())))
    }

    fn command(&self, program: &Path) -> Command {
        let mut command = Command::new(program);
        // These are meant for the real server. `ETCD_WAL_DIR` would even point the replay at the real log.
        let names = self.launch.env.keys().filter_map(|name| name.to_str());
        for name in names.filter(|name| name.starts_with("ETCD") && *name != "ETCD_UNSUPPORTED_ARCH") {
            command.env_remove(name);
        }
        command.env_remove("NOTIFY_SOCKET").current_dir(self.work);
        if let Some((user, group)) = self.user {
            command.uid(user).gid(group);
        }
        command
    }

    fn hand_over(&self, path: &Path) -> io::Result<()> {
        self.user.map_or(Ok(()), |(user, group)| lchown(path, Some(user), Some(group)))
    }
}

/// Returns the paths of etcd, if it is found, and of the restore tool.
pub(super) fn locate(launch: &ServerCommandLine) -> io::Result<(Option<PathBuf>, PathBuf)> {
    let etcd = launch.executable().filter(|etcd| etcd.is_file()).or_else(|| launch.locate("etcd"));
    // etcd 3.4 has no etcdutl, and the etcdctl of 3.6 cannot restore. A tool next to etcd has etcd's version.
    let find = |name| {
        let beside = etcd.as_ref().map(|etcd| etcd.with_file_name(name));
        beside.filter(|tool| tool.is_file()).or_else(|| launch.locate(name))
    };
    let tool = find("etcdutl").or_else(|| find("etcdctl"));
    let tool = tool.ok_or_else(|| io::Error::other("neither etcdutl nor etcdctl is in PATH"))?;
    Ok((etcd, tool))
}
