//! The word by which a server knows its administrators, read from its file for each change, so that a new one is used at once.

use std::{io::Read as _, path::Path};

use super::driver::Fault;
use crate::private_file::{self, Owner};

/// Longest line that is read.
const MOST: u64 = 512;

/// Reads a credential that consists of one line.
pub(super) fn read(path: &Path) -> Result<String, Fault> {
    let secret = read_lines(path)?;
    if secret.lines().count() > 1 {
        return Err(Fault::Secret(format!("{}: it has more than one line", path.display())));
    }
    Ok(secret)
}

/// Reads a credential that may have several lines, without surrounding whitespace.
pub(super) fn read_lines(path: &Path) -> Result<String, Fault> {
    let fault = |problem: &dyn std::fmt::Display| Fault::Secret(format!("{}: {problem}", path.display()));
    let file = private_file::open(path, Owner::OursOrRoot).map_err(|refused| match refused {
        private_file::Fault::Io(error) => fault(&error),
        private_file::Fault::Open { mode } => {
            fault(&format!("others can read or change it (mode {mode:04o}): chmod 640 or 600"))
        }
        private_file::Fault::Foreign { owner, user } => {
            fault(&format!("it belongs to user {owner}: chown it to {user}"))
        }
    })?;
    let mut text = String::new();
    file.take(MOST).read_to_string(&mut text).map_err(|error| fault(&error))?;
    match text.trim() {
        "" => Err(fault(&"it is empty")),
        secret => Ok(secret.to_owned()),
    }
}
