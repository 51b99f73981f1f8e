//! Encodes and decodes snapshots with the keys of `--backup-key-file`, which is read again for each one.

use std::path::PathBuf;

use super::{
    backend::{Chunks, Failure},
    layout::Format,
};
#[cfg(feature = "backup")]
use super::{codec, keys};
use crate::os::private_file::AllowedOwner;

#[derive(Debug, Clone, Default)]
pub(crate) struct KeyFile(Option<(PathBuf, AllowedOwner)>);

/// Turns a snapshot into a stored object, or back.
pub(super) type Converter = Box<dyn FnOnce(Chunks<'_>) -> Chunks<'_> + Send>;

#[derive(Debug, Clone, Copy)]
pub(super) enum Direction {
    Encode,
    Decode,
}

impl KeyFile {
    pub(crate) fn of_agent(path: Option<PathBuf>) -> Self {
        Self(path.map(|path| (path, AllowedOwner::CurrentUserOrRoot)))
    }

    /// A command only decrypts, and root may use the agent's file for that.
    pub(crate) fn of_command(path: Option<PathBuf>) -> Self {
        Self(path.map(|path| (path, AllowedOwner::Any)))
    }
}

#[cfg(feature = "backup")]
impl KeyFile {
    pub(crate) async fn ids(&self) -> Result<Vec<String>, String> {
        Ok(self.read().await?.iter().map(keys::id).collect())
    }

    /// Uses the key `id`, or else all keys. A missing key proves nothing about the backup.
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
        let needed = id.map_or("a backup key".to_owned(), |id| format!("the backup key {id}…"));
        match &self.0 {
            _ if !found.is_empty() => Ok(found),
            Some((path, _)) => Err(format!(
                "it needs {needed}: name that cluster's key or secrets file with --backup-key-file, or add the key to {}",
                path.display()
            )),
            None => Err(format!("it needs {needed}: name its file with --backup-key-file")),
        }
    }

    async fn read(&self) -> Result<Vec<age::x25519::Identity>, String> {
        let Some((path, owner)) = self.0.clone() else { return Ok(Vec::new()) };
        let read = move || {
            keys::read(&path, owner)
                .map_err(|why| format!("cannot use --backup-key-file {}: {why}", path.display()))
        };
        tokio::task::spawn_blocking(read).await.map_err(|error| error.to_string())?
    }
}

#[cfg(not(feature = "backup"))]
impl KeyFile {
    const UNSUPPORTED: &str = "compressed and encrypted backups need a build with the `backup` feature";

    pub(crate) fn ids(&self) -> std::future::Ready<Result<Vec<String>, String>> {
        std::future::ready(if self.0.is_none() { Ok(Vec::new()) } else { Err(Self::UNSUPPORTED.to_owned()) })
    }

    pub(super) fn converter(
        &self,
        _: Direction,
        format: Format,
        _: Option<&str>,
    ) -> std::future::Ready<Result<Converter, Failure>> {
        let unchanged: Converter = Box::new(|data| data);
        let unsupported = Failure::Other(Self::UNSUPPORTED.to_owned());
        std::future::ready(if format == Format::Plain { Ok(unchanged) } else { Err(unsupported) })
    }
}
