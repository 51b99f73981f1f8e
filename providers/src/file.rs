//! Implements `provider=file`, which reads addresses from a file. The path is reopened on every poll, so the file can
//! be replaced at any time.

use std::{
    num::NonZeroU16,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use async_trait::async_trait;
use tokio::sync::Semaphore;

use crate::{
    address_list,
    discover::{Cadence, Discover, ListKind},
    expand_path::expand_path,
    failure::Failure,
    registration::{Registration, Source},
    resolve_hosts::HostNameResolver,
    seeds::{DiscoverError, Seeds},
    spec::{
        error::SpecError,
        keys::{Keys, Schema},
    },
    text,
};

const NAME: &str = "file";

/// This provider's entry in the registry.
pub(crate) const REGISTRATION: Registration = Registration {
    schema: &Schema {
        provider: NAME,
        keys: &["path", "port"],
        secrets: &[],
    },
    read: |keys| Ok(Arc::new(FileSourceSpec::read(keys)?)),
};

/// Poll intervals. Both are short, because reading a file is cheap and edits should take effect soon. Names in the file
/// are resolved on each poll, but DNS caches keep them for longer than that.
const CADENCE: Cadence = Cadence {
    floor: Duration::from_secs(1),
    settled: Duration::from_secs(10),
    rationed: false,
};

/// The validated values of a `file` spec.
#[derive(Clone)]
struct FileSourceSpec {
    path: PathBuf,
    /// A port that overrides the port of every address.
    port: Option<NonZeroU16>,
}

impl FileSourceSpec {
    fn read(mut keys: Keys) -> Result<Self, SpecError> {
        let path = keys.take_required("path", "path=/etc/chronik-agent/seeds")?;
        let path = expand_path(&path).map_err(|problem| keys.bad_value("path", &path, problem))?;
        Ok(Self {
            path,
            port: keys.take_port()?,
        })
    }
}

impl Source for FileSourceSpec {
    fn connect(&self, default_port: u16) -> Result<Box<dyn Discover>, SpecError> {
        Ok(Box::new(Provider {
            spec: self.clone(),
            resolver: HostNameResolver::new(default_port),
            read_permit: Arc::new(Semaphore::new(1)),
        }))
    }

    fn check_files(&self) -> Result<Vec<String>, String> {
        read(&self.path).map(|document| address_list::problems(&document))
    }
}

/// The `file` provider, ready to be polled.
struct Provider {
    spec: FileSourceSpec,
    resolver: HostNameResolver,
    /// A permit held while the seed file is being read, so that a hung disk blocks one thread rather than one more on
    /// every poll.
    read_permit: Arc<Semaphore>,
}

impl Provider {
    /// Reads the file, and resolves the addresses in it. Only one read runs at a time, so that a hung disk blocks only
    /// one thread.
    async fn poll(&self) -> Result<Seeds, Failure> {
        let path = self.spec.path.clone();
        let Ok(permit) = Arc::clone(&self.read_permit).try_acquire_owned() else {
            let message = format!(
                "{} is still being read by an earlier poll: is the disk that holds the file \
                 responding?",
                path.display()
            );
            return Err(message.into());
        };

        // The thread holds the permit, because it goes on if this poll is cancelled.
        let reader = tokio::task::spawn_blocking(move || {
            let result = read(&path);
            drop(permit);
            result
        });
        let result = reader.await.map_err(|e| e.to_string())?;

        let with_path = |problem: &str| format!("{} {problem}", self.spec.path.display());
        let document = result.map_err(|problem| with_path(&problem))?;
        let seeds =
            address_list::seeds(&document, self.spec.port, &self.resolver, &str::to_owned).await;
        seeds.map_err(|error| error.map_message(with_path))
    }
}

/// Reads the file, which must be a regular file: a pipe or device would not return the same list on the next poll.
fn read(path: &Path) -> Result<Vec<u8>, String> {
    let regular = std::fs::metadata(path).and_then(|metadata| text::require_regular(&metadata));
    regular
        .and_then(|()| text::read_bytes(path, address_list::MAX_DOCUMENT_BYTES))
        .map_err(|e| format!("cannot be read: {e}"))
}

#[async_trait]
impl Discover for Provider {
    async fn discover(&self) -> Result<Seeds, DiscoverError> {
        self.poll()
            .await
            .map_err(|failure| failure.in_provider(NAME))
    }

    fn list_kind(&self) -> ListKind {
        ListKind::Manual
    }

    fn cadence(&self) -> Cadence {
        CADENCE
    }
}
