//! Finds the installed etcd and a restore tool of the same version.

use std::{
    collections::BTreeMap,
    fs,
    io::{self, Read as _},
    os::unix::fs::MetadataExt as _,
    path::{self, Path, PathBuf},
    time::{Duration, Instant},
};

use chronik_os::clock::now;
use tokio::{process::Command, sync::watch};

use crate::{launch::wrapped_command::ServerCommandLine, subprocess};

const TIMEOUT: Duration = Duration::from_secs(10);
/// How long a failure is remembered. It may be due to a busy host, and not to the file.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
pub(crate) const MAX_OUTPUT_BYTES: usize = 1 << 20;

/// A major and a minor version.
type Version = (u32, u32);

/// The versions of etcd's programs. Each is run again only if its file changes, or to retry a failure.
#[derive(Debug, Default)]
pub(crate) struct Installation(watch::Sender<BTreeMap<PathBuf, CachedVersion>>);

#[derive(Debug)]
struct CachedVersion {
    /// The device, the inode and its time of change.
    file_stamp: (u64, u64, i64, i64),
    read_at: Instant,
    version: Result<Version, String>,
}

impl Installation {
    pub(crate) fn server_version(&self, launch: &ServerCommandLine) -> Option<Version> {
        self.version(launch, &server(launch)?, "--version").ok()
    }

    /// Returns the version only if the command starts with etcd's binary. A script might ignore `--version` and start it.
    pub(crate) fn unwrapped_version(&self, launch: &ServerCommandLine) -> Option<Version> {
        let program = launch.locate(launch.argv.first()?.to_str()?)?;
        let mut magic = [0; 4];
        fs::File::open(&program).ok()?.read_exact(&mut magic).ok()?;

        let is_server = launch.executable()? == program;
        let is_binary = magic == *b"\x7fELF";
        if !is_server || !is_binary {
            return None;
        }
        self.server_version(launch)
    }

    /// Returns the first tool that can restore for the server. One of another version writes another format. If the
    /// server's version is unknown, the versions are not compared. The error names the first tool that was rejected.
    pub(crate) fn restore_tool(&self, launch: &ServerCommandLine) -> io::Result<PathBuf> {
        let etcd = server(launch);
        let server_version = self.server_version(launch);

        let mut first_problem = None;
        // etcd 3.4 has no `etcdutl`, and `etcdctl` cannot restore since 3.6, so `check_tool` rejects it from then on.
        for name in ["etcdutl", "etcdctl"] {
            let beside_etcd = etcd
                .as_ref()
                .map(|etcd| etcd.with_file_name(name))
                .filter(|tool| tool.is_file());
            let in_path = launch.locate(name);

            for tool in [beside_etcd, in_path].into_iter().flatten() {
                let Err(why) = self.check_tool(launch, &tool, name, server_version) else {
                    return path::absolute(tool);
                };
                if first_problem.is_none() {
                    first_problem = Some(format!("{} {why}", tool.display()));
                }
            }
        }

        let needed = match server_version {
            Some((3, 4)) => "etcdctl 3.4".to_owned(),
            Some((major, minor)) => format!("etcdutl {major}.{minor}"),
            None => "etcdutl".to_owned(),
        };
        let problem = first_problem
            .as_deref()
            .unwrap_or("neither etcdutl nor etcdctl is in PATH");
        Err(io::Error::other(format!(
            "{problem}: install {needed} next to etcd"
        )))
    }

    /// Fails with the reason why `tool`, the program `name`, cannot restore for a server of this version.
    fn check_tool(
        &self,
        launch: &ServerCommandLine,
        tool: &Path,
        name: &str,
        server_version: Option<Version>,
    ) -> Result<(), String> {
        let version = self
            .version(launch, tool, "version")
            .map_err(|why| format!("failed ({why})"))?;

        // Tuples compare field by field, as versions do.
        if name == "etcdctl" && version >= (3, 6) {
            return Err("cannot restore since 3.6".to_owned());
        }
        if server_version.is_some_and(|server_version| server_version != version) {
            let (major, minor) = version;
            return Err(format!("has the version {major}.{minor}"));
        }
        Ok(())
    }

    /// Returns the version that `program` prints when it is run with `argument`, from the cache if possible.
    fn version(
        &self,
        launch: &ServerCommandLine,
        program: &Path,
        argument: &str,
    ) -> Result<Version, String> {
        let file = fs::metadata(program).map_err(|error| error.to_string())?;
        let file_stamp = (file.dev(), file.ino(), file.ctime(), file.ctime_nsec());
        if let Some(cached) = self.0.borrow().get(program)
            && cached.file_stamp == file_stamp
        {
            let is_retry_due = cached.version.is_err() && now() >= cached.read_at + RETRY_INTERVAL;
            if !is_retry_due {
                return cached.version.clone();
            }
        }

        let mut command = command(launch, program);
        command.arg(argument);
        let result = subprocess::block_on(subprocess::run(command, &[], TIMEOUT, MAX_OUTPUT_BYTES))
            .map_err(|error| error.to_string())?;
        let version = match result {
            Ok(output) => parse(&output).ok_or_else(|| "it printed no version".to_owned()),
            Err(failure) => Err(failure.to_string()),
        };

        let cached = CachedVersion {
            file_stamp,
            read_at: now(),
            version: version.clone(),
        };
        self.0.send_modify(|cache| {
            cache.insert(program.to_owned(), cached);
        });
        version
    }
}

/// Returns the path of the etcd that the command names, or else of the one in `PATH`; `None` if there is neither.
pub(crate) fn server(launch: &ServerCommandLine) -> Option<PathBuf> {
    let etcd = launch
        .executable()
        .filter(|etcd| etcd.is_file())
        .or_else(|| launch.locate("etcd"))?;
    path::absolute(etcd).ok()
}

/// Returns a command without the real server's variables. `ETCD_WAL_DIR` would even point a replay at the real log.
pub(crate) fn command(launch: &ServerCommandLine, program: &Path) -> Command {
    let mut command = Command::new(program);
    let names = launch.env.keys().filter_map(|name| name.to_str());
    for name in names.filter(|name| name.starts_with("ETCD") && *name != "ETCD_UNSUPPORTED_ARCH") {
        command.env_remove(name);
    }
    command.env_remove("NOTIFY_SOCKET");
    command
}

/// Parses `etcd Version: 3.5.30` or `etcdutl version: 3.5.30`.
fn parse(output: &[u8]) -> Option<Version> {
    let output = String::from_utf8_lossy(output).to_lowercase();
    let mut parts = output.split_once("version: ")?.1.split('.');
    Some((parts.next()?.parse().ok()?, parts.next()?.parse().ok()?))
}
