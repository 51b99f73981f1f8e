//! Reads and atomically rewrites the gossip key file. A file that is not private is rejected.

use std::{
    fs, io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    time::SystemTime,
};

use chronik_core::wire::{KeyError, Keyring};
use chronik_os::{
    atomic_file,
    private_file::{self, AllowedOwner, KUBERNETES_MODE_HINT, PrivateFileError},
};
use chronik_providers::text::{self, SECRET_LIMIT};
use zeroize::Zeroizing;

/// The reason why the key file is unusable. Never includes the file's content.
#[derive(Debug, thiserror::Error)]
pub enum KeyFileError {
    /// The file cannot be read or written.
    #[error("--encrypt-key-file {}: {error}", path.display())]
    Io {
        /// The path of the key file.
        path: PathBuf,
        /// The underlying I/O error.
        error: io::Error,
    },
    /// Other users can read or modify the file.
    #[error(
        "--encrypt-key-file {0}: others can read or change it (mode {mode:04o}): \
         chmod 600 {0}; {KUBERNETES_MODE_HINT}",
        path.display()
    )]
    Open {
        /// The path of the key file.
        path: PathBuf,
        /// The file's permission bits.
        mode: u32,
    },
    /// The file is owned by neither the agent's user nor root.
    #[error(
        "--encrypt-key-file {0}: it belongs to user {owner}, and this agent runs as user {user}: \
         chown {user} {0}",
        path.display()
    )]
    Owner {
        /// The path of the key file.
        path: PathBuf,
        /// The user id of the file's owner.
        owner: u32,
        /// The user id that the agent runs as.
        user: u32,
    },
    /// The file's content is not a valid keyring.
    #[error("--encrypt-key-file {}: {error}", path.display())]
    Keys {
        /// The path of the key file.
        path: PathBuf,
        /// The parse error.
        error: KeyError,
    },
}

/// The reason why `keys install`, `use` and `remove` cannot change keys that come from `env:NAME`.
pub(crate) const IN_VARIABLE: &str = "the agent cannot change an environment variable: \
                                      set the keys there and restart each agent, \
                                      as in network.md";

/// A fingerprint of the key file's metadata, used to detect changes without reading the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Version {
    modified: Option<SystemTime>,
    file: FileId,
    length: u64,
}

/// A file's device and inode numbers, which change when the file is replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct FileId {
    device: u64,
    inode: u64,
}

/// Returns the file's current fingerprint, or `None` if its metadata cannot be read.
pub fn version(path: &Path) -> Option<Version> {
    let metadata = fs::metadata(path).ok()?;
    let file = FileId {
        device: metadata.dev(),
        inode: metadata.ino(),
    };
    Some(Version {
        modified: metadata.modified().ok(),
        file,
        length: metadata.len(),
    })
}

/// Reads the keyring from the key file, or from the environment variable if `path` is `env:NAME`.
///
/// # Errors
/// Fails if the file is unreadable, not private or invalid. The error names the file and a fix.
pub fn read(path: &Path) -> Result<Keyring, KeyFileError> {
    let failed = |error| KeyFileError::Io {
        path: path.to_owned(),
        error,
    };

    let bytes =
        private_file::read(path, AllowedOwner::CurrentUserOrRoot).map_err(|error| match error {
            PrivateFileError::Io(error) => failed(error),
            PrivateFileError::TooPermissive { mode } => KeyFileError::Open {
                path: path.to_owned(),
                mode,
            },
            PrivateFileError::WrongOwner { owner, user } => KeyFileError::Owner {
                path: path.to_owned(),
                owner,
                user,
            },
        })?;

    let text = Zeroizing::new(text::decode_commented(&bytes).map_err(failed)?);
    Keyring::parse(&text).map_err(|error| KeyFileError::Keys {
        path: path.to_owned(),
        error,
    })
}

/// Atomically and durably replaces the key file with `keyring`. If `path` is a symlink, its target is replaced. The
/// file keeps its mode, owner, group and comments.
///
/// # Errors
/// Fails on an I/O error, and names the file.
pub fn write(path: &Path, keyring: &Keyring) -> Result<(), KeyFileError> {
    replace(path, keyring).map_err(|error| KeyFileError::Io {
        path: path.to_owned(),
        error: explain_read_only(error),
    })
}

fn explain_read_only(error: io::Error) -> io::Error {
    let fix = if chronik_os::kubernetes::is_in_pod() {
        "the file is read-only: change the keys in the Kubernetes Secret"
    } else {
        "the file is read-only for the agent: edit it on each host, as in network.md"
    };
    if error.kind() == io::ErrorKind::ReadOnlyFilesystem {
        io::Error::new(error.kind(), fix)
    } else {
        error
    }
}

/// Rewrites the key file with its comments first, followed by the keys of `keyring`. Fails if `path` is `env:NAME`,
/// which names an environment variable.
fn replace(path: &Path, keyring: &Keyring) -> io::Result<()> {
    if private_file::variable(path).is_some() {
        return Err(io::Error::other(IN_VARIABLE));
    }

    let target = fs::canonicalize(path)?;
    let mode = fs::metadata(&target)?.mode() & 0o777;
    let old = private_file::read_from(text::open(&target)?, SECRET_LIMIT)?;
    let old = Zeroizing::new(text::decode_commented(&old)?);

    // The buffer never grows, which would leave copies of the keys in memory.
    let capacity = old.len() + keyring.to_text().len() + 1;
    let mut text = Zeroizing::new(String::with_capacity(capacity));
    for line in old.lines() {
        let is_comment = line.trim_start().starts_with('#');
        if is_comment {
            text.push_str(line);
            text.push('\n');
        }
    }
    text.push_str(&keyring.to_text());

    atomic_file::replace(&target, text.as_bytes(), mode)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use chronik_core::wire::Key;

    use super::*;

    #[test]
    fn read_only_key_file_points_to_its_source() {
        let advice = if chronik_os::kubernetes::is_in_pod() {
            "change the keys in the Kubernetes Secret"
        } else {
            "edit it on each host"
        };

        let message = explain_read_only(rustix::io::Errno::ROFS.into()).to_string();

        assert!(message.starts_with("the file is read-only"), "{message}");
        assert!(message.contains(advice), "{message}");
    }

    #[test]
    fn full_disk_is_not_explained_as_a_read_only_file() {
        let disk_full = io::Error::from(rustix::io::Errno::NOSPC);
        let original = disk_full.to_string();

        assert_eq!(explain_read_only(disk_full).to_string(), original);
    }

    #[test]
    fn write_keeps_comments_and_leaves_sibling_files_untouched() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path();
        let path = dir.join("keys");
        let keyring = Keyring::single(Key::new(Zeroizing::new([1; 32])));
        fs::write(&path, "\u{feff}# of rack 4\r\n\r\n# until May\r\n").unwrap();
        let siblings = ["keys.new", "keys~", "keys.old", "keys.tmp"].map(|name| dir.join(name));
        for sibling in &siblings {
            fs::write(sibling, "mine").unwrap();
        }

        write(&path, &keyring).unwrap();

        let text = fs::read_to_string(&path).unwrap();
        assert_eq!(
            text,
            format!("# of rack 4\n# until May\n{}", *keyring.to_text())
        );
        for sibling in &siblings {
            assert_eq!(fs::read(sibling).unwrap(), b"mine", "{sibling:?}");
        }
        assert_eq!(fs::read_dir(dir).unwrap().count(), 1 + siblings.len());
    }

    #[test]
    fn read_refuses_a_file_that_others_can_access_or_the_group_can_write() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path();
        let path = dir.join("keys");
        let keyring = Keyring::single(Key::new(Zeroizing::new([1; 32])));
        fs::write(&path, keyring.to_text().as_bytes()).unwrap();

        for mode in [0o644, 0o660, 0o620, 0o601] {
            fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
            let error = read(&path).unwrap_err().to_string();
            assert!(
                error.ends_with(&format!(
                    "(mode {mode:04o}): chmod 600 {}; {KUBERNETES_MODE_HINT}",
                    path.display()
                )),
                "{error}"
            );
        }
    }

    #[test]
    fn write_changes_the_keys_and_version_but_preserves_the_mode() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("keys");
        let mut keyring = Keyring::single(Key::new(Zeroizing::new([1; 32])));
        fs::write(&path, keyring.to_text().as_bytes()).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o440)).unwrap();
        assert_eq!(read(&path).unwrap(), keyring);
        // The version is a fingerprint of the file's metadata, which reveals that the file has been rewritten.
        let before = version(&path);
        assert_eq!(
            version(&path),
            before,
            "an untouched file keeps its version"
        );

        keyring.install(Key::new(Zeroizing::new([2; 32]))).unwrap();
        write(&path, &keyring).unwrap();

        assert_eq!(read(&path).unwrap(), keyring);
        assert_ne!(version(&path), before);
        assert_eq!(
            fs::metadata(&path).unwrap().mode() & 0o777,
            0o440,
            "the mode is preserved"
        );
    }
}
