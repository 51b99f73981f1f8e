//! Defines how a server's data is copied for a backup, and how a new cluster of one member is made from a copy.

use std::{ffi::OsString, fmt::Debug, io, path::PathBuf};

use bytes::Bytes;
use chronik_core::{disaster_recovery::LogEnd, node::Endpoints};
use futures_util::{future::BoxFuture, stream::BoxStream};

use super::driver::{Identity, ServerDataDirs};

/// The bytes of a snapshot file. The stream ends with an error unless the file is complete.
pub(crate) type SnapshotStream = BoxStream<'static, io::Result<Bytes>>;

/// How far a running server's data has advanced.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct DataPosition {
    /// The applied log index.
    pub(crate) index: Option<u64>,
    /// A text that changes whenever the data does, and is equal on all members that are up to date; `None` if unknown.
    pub(crate) data_version: Option<String>,
}

/// A request to make a new cluster whose only member is the local server.
#[derive(Debug, Clone)]
pub(crate) struct RestoreJob {
    pub(crate) dirs: ServerDataDirs,
    /// A snapshot file outside the staging directory; `None` to use the stopped server's own data.
    pub(crate) snapshot: Option<PathBuf>,
    /// The agent's name.
    pub(crate) name: String,
    pub(crate) endpoints: Endpoints,
    /// A text that is unique to the new cluster. For hooks, the new cluster id.
    pub(crate) token: String,
    /// The amount by which to advance revisions that clients may have seen.
    pub(crate) revision_bump: u64,
    /// The server's command, as given to `exec`.
    pub(crate) command: Vec<OsString>,
    /// The `--set` values of `exec`, and their defaults.
    pub(crate) set: Vec<(String, String)>,
}

/// How advanced a stopped server's data is.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct StoredPosition {
    /// The committed index, which is comparable with [`DataPosition::index`].
    pub(crate) index: Option<u64>,
    pub(crate) log_end: Option<LogEnd>,
}

/// The snapshots of one server. The agent calls the asynchronous methods while the server runs, and `exec` calls the
/// blocking ones while it is stopped.
pub(crate) trait Snapshots: Debug + Send + Sync {
    /// Returns the current position. A snapshot that is started afterwards is at least that recent.
    fn position(&self) -> BoxFuture<'_, Result<DataPosition, String>>;

    /// Starts a snapshot. Dropping the stream cancels it.
    fn stream(&self) -> BoxFuture<'_, Result<SnapshotStream, String>>;

    /// Reads how advanced the data is.
    fn stored_position(&self, dirs: &ServerDataDirs) -> io::Result<StoredPosition>;

    /// Checks that the programs for a restore are installed. `_command` is the server's.
    fn check_tools(&self, _command: &[OsString]) -> io::Result<()> {
        Ok(())
    }

    /// Durably stages the new cluster's data, replacing any earlier attempt, and returns its identity if the data has
    /// one. The existing data is not changed.
    fn prepare(&self, job: &RestoreJob) -> io::Result<Option<Identity>>;

    /// Moves the staged data into place, once the old data has been moved aside. Can be repeated at any point.
    fn install(&self, dirs: &ServerDataDirs) -> io::Result<()>;
}
