//! Encodes and decodes snapshots with the keys of `--backup-key-file`, which is read again for each one.

use std::{fmt, path::PathBuf};

use chronik_os::private_file::AllowedOwner;
use zeroize::Zeroizing;

use super::{
    backend::{Chunks, Failure},
    layout::Format,
};
#[cfg(feature = "backup")]
use super::{codec, keys};

/// Where the keys that encrypt backups are read from.
#[derive(Clone, Default)]
pub struct KeyFile {
    path: Option<(PathBuf, AllowedOwner)>,
    /// The keys of a file that has been read already, and may be a pipe.
    text: Option<Zeroizing<String>>,
}

impl fmt::Debug for KeyFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeyFile")
            .field("path", &self.path)
            .field("is_read", &self.text.is_some())
            .finish()
    }
}

/// Turns a snapshot into a stored object, or back.
pub(super) type Converter = Box<dyn FnOnce(Chunks<'_>) -> Chunks<'_> + Send>;

#[derive(Debug, Clone, Copy)]
pub(super) enum Direction {
    Encode,
    Decode,
}

impl KeyFile {
    /// Creates the source for an agent's `--backup-key-file`.
    pub fn of_agent(path: Option<PathBuf>) -> Self {
        Self {
            path: path.map(|path| (path, AllowedOwner::CurrentUserOrRoot)),
            text: None,
        }
    }

    /// A command only decrypts, and root may use the agent's file for that.
    pub fn of_command(path: Option<PathBuf>) -> Self {
        Self {
            path: path.map(|path| (path, AllowedOwner::Any)),
            text: None,
        }
    }

    /// Creates a key file from `text`, which was already read from `path`.
    #[cfg(feature = "backup")]
    pub fn of_text(path: PathBuf, text: Zeroizing<String>) -> Self {
        Self {
            text: Some(text),
            ..Self::of_command(Some(path))
        }
    }
}

#[cfg(feature = "backup")]
impl KeyFile {
    /// Returns the id of each key in the file.
    pub async fn ids(&self) -> Result<Vec<String>, String> {
        Ok(self.read().await?.iter().map(keys::id).collect())
    }

    /// Returns the function that encodes or decodes a snapshot in `format`. For an encrypted one, it uses the key `id`,
    /// or all keys of the file if `id` is `None`. A missing key gives `Failure::Other`, because it does not prove that
    /// the backup is corrupt.
    pub(super) async fn converter(
        &self,
        direction: Direction,
        format: Format,
        id: Option<&str>,
    ) -> Result<Converter, Failure> {
        let mut keys = match format {
            Format::Plain => return Ok(Box::new(|data| data)),
            Format::Compressed => Vec::new(),
            Format::Encrypted => self.find(id).await.map_err(Failure::Other)?,
        };
        Ok(Box::new(move |data| match direction {
            Direction::Encode => codec::encode(data, keys.pop()),
            Direction::Decode => codec::decode(data, keys),
        }))
    }

    async fn find(&self, id: Option<&str>) -> Result<Vec<age::x25519::Identity>, String> {
        let mut found = self.read().await?;
        found.retain(|key| id.is_none_or(|id| keys::id(key) == id));
        if found.is_empty() {
            return Err(self.describe_missing_key(id));
        }
        Ok(found)
    }

    /// Returns the error for a missing key. The fix depends on whether there is no key file, a command's key file, or
    /// any other: the agent's own key file, or a command's `--secrets`.
    fn describe_missing_key(&self, id: Option<&str>) -> String {
        let needed = match id {
            Some(id) => format!("the backup key {id}…"),
            None => "a backup key".to_owned(),
        };
        let Some((path, owner)) = &self.path else {
            return format!("it needs {needed}: name its file with --backup-key-file");
        };

        let path = path.display();
        // Only a command accepts a file of any owner, and `text` is set only for the secrets file of `--secrets`.
        let is_commands_key_file = self.text.is_none() && *owner == AllowedOwner::Any;
        if is_commands_key_file {
            format!(
                "it needs {needed}: name that cluster's key or secrets file with \
                 --backup-key-file, or add the key to {path}"
            )
        } else {
            format!(
                "it needs {needed}: use that cluster's current secrets file, which \
                 `secrets export` writes on its hosts, or add the key to {path}"
            )
        }
    }

    async fn read(&self) -> Result<Vec<age::x25519::Identity>, String> {
        if let Some(text) = &self.text {
            return keys::parse(text);
        }
        let Some((path, owner)) = self.path.clone() else {
            return Ok(Vec::new());
        };

        let read = move || {
            keys::read(&path, owner)
                .map_err(|why| format!("cannot use --backup-key-file {}: {why}", path.display()))
        };
        tokio::task::spawn_blocking(read)
            .await
            .map_err(|error| error.to_string())?
    }
}

#[cfg(not(feature = "backup"))]
impl KeyFile {
    const UNSUPPORTED: &str =
        "compressed and encrypted backups need a build with the `backup` feature";

    /// Returns the ids of the keys.
    pub fn ids(&self) -> std::future::Ready<Result<Vec<String>, String>> {
        std::future::ready(if self.path.is_none() {
            Ok(Vec::new())
        } else {
            Err(Self::UNSUPPORTED.to_owned())
        })
    }

    pub(super) fn converter(
        &self,
        _: Direction,
        format: Format,
        _: Option<&str>,
    ) -> std::future::Ready<Result<Converter, Failure>> {
        let unchanged: Converter = Box::new(|data| data);
        let unsupported = Failure::Other(Self::UNSUPPORTED.to_owned());
        std::future::ready(if format == Format::Plain {
            Ok(unchanged)
        } else {
            Err(unsupported)
        })
    }
}
