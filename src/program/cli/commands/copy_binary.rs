//! Implements `copy-binary`. The container image has no `cp` with which an init container could do this.

use std::{
    fs, io,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

use chronik_os::atomic_file;
use clap::{Args, ValueHint};

use crate::cli::{
    error::CliError,
    output::{Outcome, Output},
};

const MODE: u32 = 0o755;

/// Copy this program to a file
///
/// An init container uses this to give the server's container the `exec` and `health` commands.
#[derive(Debug, Args)]
pub(crate) struct CopyBinaryArgs {
    /// The file to write, or an existing directory in which to write chronik-agent
    #[arg(value_hint = ValueHint::AnyPath)]
    path: PathBuf,
}

/// Copies this program to the given file or directory, through a temporary file that is removed on failure.
pub(crate) fn run(args: &CopyBinaryArgs, output: &mut Output<'_>) -> Result<Outcome, CliError> {
    let target = if args.path.is_dir() {
        args.path.join("chronik-agent")
    } else {
        args.path.clone()
    };

    let temporary = atomic_file::temporary_path(&target);
    let Err(error) = copy_program(&temporary, &target) else {
        return Ok(Outcome::Done);
    };

    fs::remove_file(&temporary).ok();
    writeln!(
        output.err,
        "cannot write {}: {error}; the directory must exist and be writable",
        target.display()
    )?;
    Ok(Outcome::Failed)
}

/// The program is streamed, because an init container has little memory, and renamed, because it may be running.
fn copy_program(temporary: &Path, target: &Path) -> io::Result<()> {
    fs::copy(std::env::current_exe()?, temporary)?;
    fs::set_permissions(temporary, fs::Permissions::from_mode(MODE))?;
    fs::rename(temporary, target)
}
