//! Finds the installed etcd and a restore tool of the same version.

use std::{
    collections::BTreeMap,
    fs,
    io::{self, Read as _},
    os::unix::fs::MetadataExt as _,
    path::{self, Path, PathBuf},
    time::{Duration, Instant},
};

use tokio::{process::Command, sync::watch};

use crate::{
    os::clock::now,
    servers::{launch::wrapped_command::ServerCommandLine, subprocess},
};

const TIMEOUT: Duration = Duration::from_secs(10);
/// How long a failure is remembered. It may be due to a busy host, and not to the file.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
pub(super) const MAX_OUTPUT_BYTES: usize = 1 << 20;

/// A major and a minor version.
type Version = (u32, u32);

/// The versions of etcd's programs. Each is run only once, until its file changes.
#[derive(Debug, Default)]
pub(super) struct Installation(watch::Sender<BTreeMap<PathBuf, Reading>>);

#[derive(Debug)]
struct Reading {
    /// The device, the inode and its time of change.
    file: (u64, u64, i64, i64),
    time: Instant,
    version: Result<Version, String>,
}

impl Installation {
    pub(super) fn server_version(&self, launch: &ServerCommandLine) -> Option<Version> {
        self.version(launch, &server(launch)?, "--version").ok()
    }

    /// Returns the version only if the command starts with etcd's binary. A script might ignore `--version` and start it.
    pub(super) fn unwrapped_version(&self, launch: &ServerCommandLine) -> Option<Version> {
        let (program, mut magic) = (launch.locate(launch.argv.first()?.to_str()?)?, [0; 4]);
        fs::File::open(&program).ok()?.read_exact(&mut magic).ok()?;
        (launch.executable()? == program && magic == *b"\x7fELF")
            .then(|| self.server_version(launch))?
    }

    /// Returns the first tool that can restore for the server. One of another version writes another format.
    pub(super) fn restore_tool(&self, launch: &ServerCommandLine) -> io::Result<PathBuf> {
        let (etcd, wanted, mut problem) = (server(launch), self.server_version(launch), None);
        for name in ["etcdutl", "etcdctl"] {
            let beside = etcd
                .as_ref()
                .map(|etcd| etcd.with_file_name(name))
                .filter(|tool| tool.is_file());
            for tool in beside.into_iter().chain(launch.locate(name)) {
                let why = match self.version(launch, &tool, "version") {
                    Ok(found) if name == "etcdctl" && found >= (3, 6) => {
                        "cannot restore since 3.6".to_owned()
                    }
                    Ok(found) if wanted.is_none_or(|wanted| wanted == found) => {
                        return path::absolute(tool);
                    }
                    Ok((major, minor)) => format!("has the version {major}.{minor}"),
                    Err(why) => format!("failed ({why})"),
                };
                problem.get_or_insert(format!("{} {why}", tool.display()));
            }
        }
        let needed = match wanted {
            Some((3, 4)) => "etcdctl 3.4".to_owned(),
            Some((major, minor)) => format!("etcdutl {major}.{minor}"),
            None => "etcdutl".to_owned(),
        };
        let problem = problem
            .as_deref()
            .unwrap_or("neither etcdutl nor etcdctl is in PATH");
        Err(io::Error::other(format!(
            "{problem}: install {needed} next to etcd"
        )))
    }

    fn version(
        &self,
        launch: &ServerCommandLine,
        program: &Path,
        argument: &str,
    ) -> Result<Version, String> {
        let file = fs::metadata(program).map_err(|error| error.to_string())?;
        let file = (file.dev(), file.ino(), file.ctime(), file.ctime_nsec());
        if let Some(known) = self.0.borrow().get(program)
            && known.file == file
            && (known.version.is_ok() || now() < known.time + RETRY_INTERVAL)
        {
            return known.version.clone();
        }
        let mut command = command(launch, program);
        command.arg(argument);
        let version =
            subprocess::block_on(subprocess::run(command, &[], TIMEOUT, MAX_OUTPUT_BYTES))
                .map_err(|error| error.to_string())?
                .map_err(|error| error.to_string())
                .and_then(|output| {
                    parse(&output).ok_or_else(|| "it printed no version".to_owned())
                });
        let reading = Reading {
            file,
            time: now(),
            version: version.clone(),
        };
        self.0
            .send_modify(|known| known.extend([(program.to_owned(), reading)]));
        version
    }
}

/// Returns the path of etcd; `None` if a wrapper hides it.
pub(super) fn server(launch: &ServerCommandLine) -> Option<PathBuf> {
    path::absolute(
        launch
            .executable()
            .filter(|etcd| etcd.is_file())
            .or_else(|| launch.locate("etcd"))?,
    )
    .ok()
}

/// Returns a command without the real server's variables. `ETCD_WAL_DIR` would even point a replay at the real log.
pub(super) fn command(launch: &ServerCommandLine, program: &Path) -> Command {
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
