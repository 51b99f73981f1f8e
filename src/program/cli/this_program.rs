//! Runs this program again.

use std::process::Command;

/// Returns a command without arguments that runs this program.
pub(crate) fn this_program() -> Command {
    // After an upgrade has replaced the file, only the link still leads to it.
    let path = std::env::current_exe().ok().filter(|path| path.exists());
    Command::new(path.unwrap_or_else(|| "/proc/self/exe".into()))
}
