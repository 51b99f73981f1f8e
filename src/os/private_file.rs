//! Reads secrets from files, or from the environment for the path `env:NAME`. Rejects files that anyone but the owner
//! could modify, or that anyone outside the file's group could read.

use std::{
    fs::{self, File},
    io::{self, ErrorKind, Read},
    os::unix::{ffi::OsStringExt as _, fs::MetadataExt as _},
    path::Path,
};

use chronik_providers::text::{self, SECRET_LIMIT};
use zeroize::Zeroizing;

/// Permission bits that a secret file must not have: write for the group, and anything for others. Group read is
/// allowed, because that is how secrets are mounted into containers and how the API token is shared with clients.
const FORBIDDEN_MODE_BITS: u32 = 0o027;

/// Suggested fix for Kubernetes secret volumes, which are read-only (so `chmod` fails) and world-readable by default.
pub const KUBERNETES_MODE_HINT: &str = "for a Kubernetes secret volume, set `defaultMode: 0400`";

/// The policy on who may own a secret file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AllowedOwner {
    /// The current user or root. Any other owner could replace the secret.
    CurrentUserOrRoot,
    /// Any owner, for a file that both the agent and `exec` read. They may be different users, and only one can own it.
    Shared,
    /// Any owner. Used by clients, which read the agent's secret through its group and send it only to that agent.
    Any,
}

/// The reason why a secret file was rejected.
#[derive(Debug)]
pub enum PrivateFileError {
    /// The file cannot be read, or is not a regular file.
    Io(io::Error),
    /// Other users can read or modify the file.
    TooPermissive {
        /// The file's permission bits.
        mode: u32,
    },
    /// The file is owned by neither the current user nor root.
    WrongOwner {
        /// The user id of the file's owner.
        owner: u32,
        /// The user id of this process.
        user: u32,
    },
}

/// Returns the variable's name if `path` is `env:NAME`. An existing file of that name stays a file, as in earlier
/// versions.
pub fn variable(path: &Path) -> Option<&str> {
    let name = path.to_str()?.strip_prefix("env:")?;
    let is_existing_file = path.symlink_metadata().is_ok();
    if is_existing_file { None } else { Some(name) }
}

/// Returns true for a character of a variable's name. Kubernetes allows `-` and `.` too.
pub fn is_name_char(char: char) -> bool {
    char.is_ascii_alphanumeric() || "_-.".contains(char)
}

/// Returns the variable's value, or `None` if `path` names a file.
pub fn read_variable(path: &Path) -> Option<io::Result<Zeroizing<Vec<u8>>>> {
    let name = variable(path)?;
    Some(secret_in_variable(name).map_err(|problem| io::Error::new(ErrorKind::NotFound, problem)))
}

/// Returns the value of the environment variable `name`, or the problem with it and a fix.
fn secret_in_variable(name: &str) -> Result<Zeroizing<Vec<u8>>, &'static str> {
    if name.is_empty() || !name.chars().all(is_name_char) {
        return Err("that is not the name of an environment variable: write env:NAME, without `$`");
    }
    let Some(value) = std::env::var_os(name) else {
        return Err("the environment variable is not set for this process: set it, or name a file");
    };

    let value = Zeroizing::new(value.into_vec());
    if value.trim_ascii().is_empty() {
        return Err("the environment variable is empty: set it to the secret");
    }
    Ok(value)
}

/// Fails if `path` names a variable, for a command that is about to write to it.
pub fn require_file(path: &Path) -> Result<(), String> {
    let Some(name) = variable(path) else {
        return Ok(());
    };
    Err(format!(
        "cannot write to the environment variable {name}: \
         name a file, and set the variable from it"
    ))
}

/// Reads PEM from a variable, or from a file of any mode.
pub fn read_pem(path: &Path) -> io::Result<String> {
    match read_variable(path) {
        Some(value) => text::decode_pem(&value?),
        None => text::read_pem(path),
    }
}

/// Reads the variable, or the file if it is private. Pass the bytes to [`text::decode`].
pub fn read(path: &Path, owner: AllowedOwner) -> Result<Zeroizing<Vec<u8>>, PrivateFileError> {
    if let Some(value) = read_variable(path) {
        return value.map_err(PrivateFileError::Io);
    }
    let file = open(path, owner)?;
    let length = file.metadata().map_err(PrivateFileError::Io)?.len();
    read_from(file, usize::try_from(length).unwrap_or(SECRET_LIMIT)).map_err(PrivateFileError::Io)
}

/// Reads a secret of about `length` bytes into a preallocated buffer, because growing it would leave copies in memory.
pub fn read_from(source: impl Read, length: usize) -> io::Result<Zeroizing<Vec<u8>>> {
    let mut bytes = Zeroizing::new(Vec::with_capacity(length.min(SECRET_LIMIT) + 1));
    text::read_into(source, SECRET_LIMIT, &mut bytes)?;
    Ok(bytes)
}

/// Opens a secret's file, and checks its type, mode and owner.
fn open(path: &Path, owner: AllowedOwner) -> Result<File, PrivateFileError> {
    if owner != AllowedOwner::Any {
        // The agent rereads its secrets later, which is impossible with a pipe.
        fs::metadata(path)
            .and_then(|metadata| text::require_regular(&metadata))
            .map_err(PrivateFileError::Io)?;
    }
    let file =
        text::open(path).map_err(|error| PrivateFileError::Io(explain_denial(error, owner)))?;

    // Check the open file rather than the path, so that the file cannot be swapped in between.
    let metadata = file.metadata().map_err(PrivateFileError::Io)?;
    check_mode(metadata.mode())?;
    if owner == AllowedOwner::CurrentUserOrRoot {
        check_owner(metadata.uid(), rustix::process::geteuid().as_raw())?;
    }
    Ok(file)
}

/// Advises a group, because a new owner would lock out the other process.
fn explain_denial(error: io::Error, owner: AllowedOwner) -> io::Error {
    if owner != AllowedOwner::Shared || error.kind() != ErrorKind::PermissionDenied {
        return error;
    }
    let user = rustix::process::geteuid().as_raw();
    let fix = "give it mode 0640, the agent's user as its owner and a group of the server's user";
    io::Error::new(error.kind(), format!("{error} for user {user}: {fix}"))
}

fn check_mode(mode: u32) -> Result<(), PrivateFileError> {
    if mode & FORBIDDEN_MODE_BITS != 0 {
        Err(PrivateFileError::TooPermissive {
            mode: mode & 0o7777,
        })
    } else {
        Ok(())
    }
}

fn check_owner(owner: u32, user: u32) -> Result<(), PrivateFileError> {
    if owner == user || owner == 0 {
        Ok(())
    } else {
        Err(PrivateFileError::WrongOwner { owner, user })
    }
}

#[cfg(test)]
mod tests {
    use std::{fs::Permissions, os::unix::fs::PermissionsExt as _};

    use super::*;

    #[test]
    fn rejects_file_accessible_to_others() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("private");
        fs::write(&path, "secret").unwrap();

        // The group may read the file.
        for mode in [0o400, 0o600, 0o640, 0o440] {
            fs::set_permissions(&path, Permissions::from_mode(mode)).unwrap();
            assert!(
                open(&path, AllowedOwner::CurrentUserOrRoot).is_ok(),
                "{mode:o}"
            );
        }

        // The group may not write it, and others may have no access.
        for mode in [0o644, 0o660, 0o620, 0o601] {
            fs::set_permissions(&path, Permissions::from_mode(mode)).unwrap();
            for owner in [
                AllowedOwner::CurrentUserOrRoot,
                AllowedOwner::Shared,
                AllowedOwner::Any,
            ] {
                let opened = open(&path, owner);
                assert!(
                    matches!(opened, Err(PrivateFileError::TooPermissive { mode: reported }) if reported == mode),
                    "{mode:o}: {opened:?}"
                );
            }
        }
    }

    #[test]
    fn owner_must_be_current_user_or_root() {
        const ROOT: u32 = 0;
        const USER: u32 = 7;
        const OTHER_USER: u32 = 8;

        for (file_owner, current_user) in [(USER, USER), (ROOT, USER)] {
            let checked = check_owner(file_owner, current_user);
            assert!(checked.is_ok(), "owner {file_owner}: {checked:?}");
        }

        for (file_owner, current_user) in [(OTHER_USER, USER), (OTHER_USER, ROOT)] {
            let checked = check_owner(file_owner, current_user);

            let Err(PrivateFileError::WrongOwner { owner, user }) = checked else {
                panic!("user {current_user}: {checked:?}");
            };
            assert_eq!(owner, file_owner, "user {current_user}");
            assert_eq!(user, current_user);
        }
    }

    #[test]
    fn rejects_directory() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("private-dir");
        fs::create_dir_all(&path).unwrap();
        fs::set_permissions(&path, Permissions::from_mode(0o700)).unwrap();

        let opened = open(&path, AllowedOwner::CurrentUserOrRoot);

        assert!(matches!(opened, Err(PrivateFileError::Io(_))), "{opened:?}");
    }
}
