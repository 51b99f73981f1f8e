//! Defragments a stopped etcd's database with etcd's own tool, which replaces the file atomically.

use std::{ffi::OsString, fs, io, os::unix::fs::MetadataExt as _, path::Path};

use chronik_rules::defrag::TIMEOUT;
use tokio::process::Command;

use crate::{
    etcd::backup::{
        installation::{self, Installation, MAX_OUTPUT_BYTES},
        restore::command_line,
        restore_tools::DATABASE,
    },
    subprocess,
};

/// Returns the tool's command for the data in `dir`, which belongs to `server`.
pub(crate) fn command(
    installed: &Installation,
    server: &[OsString],
    dir: &Path,
) -> io::Result<Command> {
    let launch = command_line(server);
    let mut command = installation::command(&launch, &installed.restore_tool(&launch)?);
    command.args(["defrag", "--data-dir"]).arg(dir);
    // The new file must belong to the server's user.
    let owner = fs::metadata(dir.join(DATABASE))?;
    if rustix::process::geteuid().is_root() && owner.uid() != 0 {
        command.uid(owner.uid()).gid(owner.gid());
    }
    Ok(command)
}

/// Runs the tool. If it is cancelled, etcd removes the unfinished copy at its next start.
pub(crate) async fn run(command: Command) -> Result<(), String> {
    let tool = command.as_std().get_program().display().to_string();
    let result = subprocess::run(command, &[], TIMEOUT, MAX_OUTPUT_BYTES).await;
    result
        .map(drop)
        .map_err(|why| format!("{tool} failed ({why})"))
}
