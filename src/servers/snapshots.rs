//! Defines how a server's data is copied for a backup, and how a new cluster of one member is made from a copy.

use std::{ffi::OsString, fmt::Debug, fs::File, io, path::PathBuf, time::Duration};

use bytes::Bytes;
use chronik_core::{node::Endpoints, server_version::MinorVersion};
use chronik_rules::{disaster_recovery::LogEnd, launch::EtcdClusterId};
use futures_util::{future::BoxFuture, stream::BoxStream};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::driver::{Identity, ServerDataDirs};

/// The bytes of a snapshot file. The stream ends with an error unless the file is complete.
pub(crate) type SnapshotStream = BoxStream<'static, io::Result<Bytes>>;

/// How far a running server's data has advanced.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DataPosition {
    /// The applied log index.
    pub index: Option<u64>,
    /// A text that changes whenever the data does, and is equal on all members that are up to date; `None` if unknown.
    pub data_version: Option<String>,
}

/// How far a cluster may have advanced beyond its last known state. It exceeds a week of 1,500 writes a second.
pub const REVISION_BUMP: u64 = 1_000_000_000;

/// A request to make a new cluster whose only member is the local server.
#[derive(Debug, Clone)]
pub struct RestoreJob {
    pub dirs: ServerDataDirs,
    /// A snapshot file outside the staging directory; `None` to use the stopped server's own data.
    pub snapshot: Option<PathBuf>,
    /// The agent's name.
    pub name: String,
    pub endpoints: Endpoints,
    /// A text that is unique to the new cluster. For hooks, the new cluster id.
    pub token: String,
    /// The id that a new etcd cluster gets; `None` for the one that follows from the token.
    pub etcd_cluster: Option<EtcdClusterId>,
    /// The least amount by which to advance revisions that clients may have seen; 0 to leave them as they are.
    pub revision_bump: u64,
    /// The highest log index among the store's backups.
    pub backed_up_index: Option<u64>,
    /// The server's command, as given to `exec`.
    pub command: Vec<OsString>,
    /// The `--set` values of `exec`, and their defaults.
    pub set: Vec<(String, String)>,
    /// The credential that the new cluster must accept; `None` to leave its users alone.
    pub login: Option<Login>,
}

/// How the agent authenticates to its server.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "method", rename_all = "snake_case")]
pub enum Login {
    /// The agent has no credential.
    None,
    /// With a client certificate.
    Certificate {
        /// The certificate's CommonName.
        user: String,
    },
    /// With a password.
    Password {
        /// The user's name.
        user: String,
        /// The password's bcrypt hash.
        hash: String,
    },
}

/// Omits the hash, from which a weak password can be guessed.
impl Debug for Login {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::None => formatter.write_str("None"),
            Self::Certificate { user } => write!(formatter, "Certificate({user:?})"),
            Self::Password { user, .. } => write!(formatter, "Password({user:?})"),
        }
    }
}

/// How advanced a stopped server's data is.
#[derive(Debug, Clone, Copy, Default)]
pub struct StoredPosition {
    /// The committed index, which is comparable with [`DataPosition::index`].
    pub index: Option<u64>,
    /// The term of the entry at that index.
    pub term: Option<u64>,
    pub log_end: Option<LogEnd>,
}

/// The snapshots of one server. The agent calls the asynchronous methods, and `exec` the blocking ones.
pub trait Snapshots: Debug + Send + Sync {
    /// Returns the current position. A snapshot that is started afterwards is at least that recent.
    fn position(&self) -> BoxFuture<'_, Result<DataPosition, String>>;

    /// Starts a snapshot. Dropping the stream cancels it.
    fn stream(&self) -> BoxFuture<'_, Result<SnapshotStream, String>>;

    /// Returns the agent's current credential. The server need not run.
    fn login(&self) -> BoxFuture<'_, Result<Login, String>> {
        Box::pin(async { Ok(Login::None) })
    }

    /// Reads how advanced the stopped server's data is.
    fn stored_position(&self, dirs: &ServerDataDirs) -> io::Result<StoredPosition>;

    /// Checks that the programs for a restore are installed and fit the server, whose command is `_command`. Cheap
    /// to repeat.
    fn check_tools(&self, _command: &[OsString]) -> io::Result<()> {
        Ok(())
    }

    /// Returns the major and minor version of the installed server. Cheap to repeat.
    fn version(&self, _command: &[OsString]) -> Option<(u32, u32)> {
        None
    }

    /// Like [`Self::version`], but `None` if a wrapper might run another program than the one that was found.
    fn exact_version(&self, _command: &[OsString]) -> Option<MinorVersion> {
        None
    }

    /// Returns the cluster version that is recorded in the data. Writes nothing.
    fn stored_version(&self, _: &ServerDataDirs) -> Option<MinorVersion> {
        None
    }

    /// Returns how long a recovery waits between SIGTERM and SIGKILL.
    fn stop_timeout(&self) -> Duration {
        Duration::from_secs(15)
    }

    /// Returns the space that a new member needs besides the data.
    fn overhead_bytes(&self) -> u64 {
        0
    }

    /// Returns true if [`Self::export`] is supported.
    fn can_export(&self) -> bool {
        false
    }

    /// Returns all the stopped server's data as a snapshot, in an unlinked file that is positioned at its start.
    /// Changes neither the data nor a staged restore.
    fn export(&self, _dirs: &ServerDataDirs, _command: &[OsString]) -> io::Result<File> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Marks the stopped server's whole log as committed, so that a recovery in place discards none of it.
    fn commit_log(&self, _: &ServerDataDirs) -> io::Result<()> {
        Ok(())
    }

    /// Durably stages the new cluster's data, replacing any earlier attempt, and returns its identity if the data has
    /// one. The existing data is not changed. If the job has a snapshot, the server may be running.
    fn prepare(&self, job: &RestoreJob) -> io::Result<Option<Identity>>;

    /// Moves the staged data into place, once the old data has been moved aside. Can be repeated at any point.
    fn install(&self, dirs: &ServerDataDirs) -> io::Result<()>;
}
