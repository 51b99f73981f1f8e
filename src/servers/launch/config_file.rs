//! Reads and writes a server's configuration files.

use std::{
    fs,
    io::{self, Write as _},
    os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, fchown},
    path::{Path, PathBuf},
};

use chronik_providers::text;

use super::{
    data_dir,
    error::ExecError,
    setting_origin::{config_error, resolve},
};

/// Size limit of a template or a server's configuration file. Large NATS files with preloaded accounts take a few MiB.
pub const MAX_CONFIG_FILE_BYTES: usize = 8 << 20;

/// A rendered configuration file that is waiting to be written.
#[derive(Debug)]
pub struct RenderedConfigFile {
    pub path: PathBuf,
    pub text: String,
    /// True if the file may contain secrets, so its permissions must be restricted.
    pub is_private: bool,
}

impl RenderedConfigFile {
    pub fn private(path: PathBuf, text: String) -> Self {
        Self {
            path,
            text,
            is_private: true,
        }
    }

    /// Writes the file in place, because the path may be a mount point or a symlink. Syncs it to disk, because it may
    /// never be written again once the server has data.
    pub fn write(&self) -> Result<(), ExecError> {
        self.write_in_place()
            .map_err(map_file_error("cannot write", &self.path))
    }

    /// Creates or truncates the file, writes the text, and syncs it if it is a regular file. A private file is created
    /// with mode 0600, and an existing one loses its permissions for other users unless root owns it.
    fn write_in_place(&self) -> io::Result<()> {
        let dir = data_dir::parent_dir(&self.path);
        data_dir::create_dir_inheriting_owner(dir)?;

        let is_new = !self.path.exists();
        let mode = if self.is_private { 0o600 } else { 0o666 };
        let mut file = fs::File::options()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(mode)
            .open(&self.path)?;

        let metadata = file.metadata()?;
        if self.is_private && metadata.is_file() {
            // Errors in changing the owner or the mode are ignored, because returning here would leave the file
            // truncated.
            let is_owned_by_root = metadata.uid() == 0;
            if is_new && is_owned_by_root {
                // Give the file to the directory's owner, so that a server that drops root privileges can still
                // read it.
                if let Ok(owner) = fs::metadata(dir) {
                    fchown(&file, Some(owner.uid()), Some(owner.gid())).ok();
                }
            } else if !is_owned_by_root {
                // Only a file that root does not own is closed to other users. An existing file owned by root keeps its
                // mode, because the server may rely on it being world-readable.
                let without_others = fs::Permissions::from_mode(metadata.mode() & !0o007);
                file.set_permissions(without_others).ok();
            }
        }

        file.write_all(self.text.as_bytes())?;
        if metadata.is_file() {
            file.sync_all()?;
        }
        Ok(())
    }
}

/// Reads a server configuration file. If `path` is one of the `pending` files, which are rendered but not written yet,
/// returns that text instead. Invalid UTF-8 is tolerated in comment lines only.
pub(crate) fn read(path: &Path, pending: &[RenderedConfigFile]) -> Result<String, ExecError> {
    for file in pending {
        if resolve(&file.path) == resolve(path) {
            return Ok(file.text.clone());
        }
    }

    // Not transcoded, because the server reads the same bytes.
    let bytes = text::read_bytes(path, MAX_CONFIG_FILE_BYTES)
        .map_err(map_file_error("cannot read", path))?;
    let is_invalid =
        |line: &[u8]| str::from_utf8(line).is_err() && !line.trim_ascii().starts_with(b"#");
    if bytes.contains(&0) || bytes.split(|byte| *byte == b'\n').any(is_invalid) {
        return Err(config_error(
            format!("{} is not UTF-8 text", path.display()),
            "save it as UTF-8",
        ));
    }

    let text = String::from_utf8_lossy(&bytes);
    let without_byte_order_mark = text.trim_start_matches('\u{feff}');
    Ok(without_byte_order_mark.to_owned())
}

/// Reads an `--output` file that `exec` wrote on an earlier start. Returns an empty string if the file is unreadable or
/// too large. That is not an error, because the server may have changed the file since.
pub fn read_previous(path: &Path) -> String {
    String::from_utf8_lossy(&text::read_bytes(path, MAX_CONFIG_FILE_BYTES).unwrap_or_default())
        .into_owned()
}

/// Returns the files that match a glob pattern, in alphabetical order.
#[cfg(feature = "drivers")]
pub(crate) fn glob_files(pattern: &str) -> Vec<PathBuf> {
    let Ok(paths) = glob::glob(pattern) else {
        return Vec::new();
    };
    paths.flatten().filter(|path| path.is_file()).collect()
}

pub fn map_file_error(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> ExecError {
    move |error| ExecError::File {
        what,
        path: path.to_owned(),
        error,
    }
}
