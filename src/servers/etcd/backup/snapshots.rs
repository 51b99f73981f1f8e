//! Takes snapshots of the local etcd member. They are the same files that `etcdctl snapshot save` writes.

use std::{ffi::OsString, fs::File, io, time::Duration};

use bytes::Bytes;
use chronik_core::server_version::MinorVersion;
use futures_util::{StreamExt as _, TryStreamExt as _, future::BoxFuture, stream};
use prost::Message as _;
use sha2::{Digest as _, Sha256};
use tokio::time::timeout;

use crate::{
    client::http::Client,
    driver::{Fault, Identity, ServerDataDirs},
    etcd::{
        WAL_BYTES,
        backup::{
            agent_user::LoginReader,
            export::{CORRUPT_ALARM, export},
            installation::Installation,
            restore,
        },
        client::{
            authenticated_client::Session,
            grpc,
            messages::{Empty, SNAPSHOT, STATUS, SnapshotPart, Status},
        },
        status::{cluster_version, local_member::METRICS, status_from_metrics::number},
    },
    snapshots::{DataPosition, Login, RestoreJob, SnapshotStream, Snapshots, StoredPosition},
};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest wait for the next part of a snapshot. Before the first, etcd flushes its database.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// etcd survives a kill, and when all members stop at once, its shutdown waits in vain to transfer the leadership.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct EtcdSnapshots {
    session: Session,
    login: LoginReader,
    installed: Installation,
}

impl EtcdSnapshots {
    pub(crate) fn new(client: Client) -> Self {
        Self {
            session: Session::new(client),
            login: LoginReader::default(),
            installed: Installation::default(),
        }
    }

    async fn status(&self) -> Result<Status, String> {
        self.session
            .call(STATUS, &Empty {}, REQUEST_TIMEOUT)
            .await
            .map_err(|error| error.to_string())
    }

    /// Returns a text that changes with the users and roles, which the revision does not cover.
    async fn auth_version(&self) -> Option<String> {
        let client = &self.session.client;
        let metrics = client.get_prefix(METRICS, REQUEST_TIMEOUT).await.ok()?;
        let metrics = String::from_utf8_lossy(&metrics);
        let revision = number(&metrics, "etcd_debugging_auth_revision")?;

        // `auth enable` does not advance that revision.
        let state = if self.session.is_logged_in() {
            "on"
        } else {
            "off"
        };
        Some(format!("{revision}-{state}"))
    }

    /// Requests a snapshot, and waits for its beginning.
    async fn open_snapshot(&self) -> Result<grpc::Response, String> {
        let error = match self.session.open(SNAPSHOT, STALL_TIMEOUT).await {
            Ok(response) => return Ok(response),
            Err(error) => error,
        };

        if let Fault::Broken(why) = &error.fault {
            return Err(format!(
                "{} does not serve gRPC ({why}): set --server to one of etcd's listen-client-urls",
                self.session.client.url()
            ));
        }
        Err(error.to_string())
    }
}

impl Snapshots for EtcdSnapshots {
    fn position(&self) -> BoxFuture<'_, Result<DataPosition, String>> {
        Box::pin(async {
            let status = self.status().await?;
            let auth = self.auth_version().await;
            let data_version = auth.map(|auth| format!("{}-{auth}", status.header.revision));
            Ok(DataPosition {
                index: Some(status.applied),
                data_version,
            })
        })
    }

    /// Starts to download a snapshot, whose checksum is verified at the end of the stream. Refuses while etcd has a
    /// CORRUPT alarm, because this member's data may be the damaged one.
    fn stream(&self) -> BoxFuture<'_, Result<SnapshotStream, String>> {
        Box::pin(async {
            let status = self.status().await?;
            if status.errors.iter().any(|error| error.contains("CORRUPT")) {
                return Err(CORRUPT_ALARM.to_owned());
            }

            let download = Download {
                response: self.open_snapshot().await?,
                hash: Sha256::new(),
                is_verified: false,
            };
            let parts = stream::try_unfold(download, Download::next);

            let client = self.session.client.clone();
            let explain = move |fault| io::Error::other(client.fault(SNAPSHOT.grpc, fault));
            Ok(parts.map_err(explain).boxed())
        })
    }

    fn login(&self) -> BoxFuture<'_, Result<Login, String>> {
        Box::pin(async {
            self.login
                .read(&self.session.client)
                .await
                .map_err(|error| error.to_string())
        })
    }

    fn stored_position(&self, dirs: &ServerDataDirs) -> io::Result<StoredPosition> {
        restore::stored_position(dirs)
    }

    fn check_tools(&self, command: &[OsString]) -> io::Result<()> {
        self.installed
            .restore_tool(&restore::command_line(command))
            .map(drop)
    }

    fn version(&self, command: &[OsString]) -> Option<(u32, u32)> {
        self.installed
            .server_version(&restore::command_line(command))
    }

    fn exact_version(&self, command: &[OsString]) -> Option<MinorVersion> {
        let (major, minor) = self
            .installed
            .unwrapped_version(&restore::command_line(command))?;
        Some(MinorVersion { major, minor })
    }

    fn stored_version(&self, dirs: &ServerDataDirs) -> Option<MinorVersion> {
        cluster_version::stored(&dirs.dir)
    }

    fn stop_timeout(&self) -> Duration {
        STOP_TIMEOUT
    }

    fn overhead_bytes(&self) -> u64 {
        WAL_BYTES
    }

    fn can_export(&self) -> bool {
        true
    }

    fn export(&self, dirs: &ServerDataDirs, command: &[OsString]) -> io::Result<File> {
        export(dirs, command, &self.installed)
    }

    fn commit_log(&self, dirs: &ServerDataDirs) -> io::Result<()> {
        restore::commit_log(dirs)
    }

    fn prepare(&self, job: &RestoreJob) -> io::Result<Option<Identity>> {
        restore::prepare(job, &self.installed)
    }

    fn install(&self, dirs: &ServerDataDirs) -> io::Result<()> {
        restore::install(dirs)
    }
}

/// A snapshot in transit. Its last part is the SHA-256 of the others.
struct Download {
    response: grpc::Response,
    hash: Sha256,
    /// True if the latest part was the checksum of all parts before it.
    is_verified: bool,
}

impl Download {
    /// Returns the next part of the snapshot and the download's new state, or `None` at the end. Fails if etcd stalls,
    /// or the last part is not the checksum of the others.
    async fn next(mut self) -> Result<Option<(Bytes, Self)>, Fault> {
        let Ok(result) = timeout(STALL_TIMEOUT, self.response.message()).await else {
            return Err(Fault::Silent(STALL_TIMEOUT));
        };
        let Some(message) = result? else {
            if !self.is_verified {
                let problem = "the snapshot does not end with its checksum".to_owned();
                return Err(Fault::Broken(problem));
            }
            return Ok(None);
        };

        // Any part may be the last, so each is compared with the checksum of those before it.
        let SnapshotPart { blob } = SnapshotPart::decode(message).map_err(Fault::not_understood)?;
        self.is_verified =
            blob.len() == Sha256::output_size() && blob == self.hash.clone().finalize()[..];
        self.hash.update(&blob);
        Ok(Some((blob, self)))
    }
}
