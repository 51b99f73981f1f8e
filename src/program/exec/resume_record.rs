//! Defines the record from which a voter can restart without its agent. It is beside the data, so it shares that data's fate.

use std::{
    fs, net::ToSocketAddrs as _, os::unix::fs::MetadataExt as _, path::Path, time::UNIX_EPOCH,
};

use chronik_core::node::Endpoints;
use chronik_node::storage::state_dir::copy_detection::machine_digest;
use chronik_os::atomic_file;
use chronik_servers::{
    launch::data_dir::{DataDir, RESUME_FILE},
    running_settings::Values,
};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::local_server::LocalServer;

pub(super) const VERSION: u32 = 1;

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ResumeRecord {
    pub(super) version: u32,
    pub(super) data: DataIdentity,
    pub(super) host: HostIdentity,
    /// The responses of `/v1/info`, `/v1/self` and `/v1/bootstrap`, from which the command is rendered.
    pub(super) info: Value,
    pub(super) node: Value,
    pub(super) decision: Value,
    pub(super) running: Values,
    /// Whether the agent has a backup store, if it directs recoveries at all.
    pub(super) has_store: Option<bool>,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct DataIdentity {
    pub(super) server_id: String,
    /// The directory's creation time in nanoseconds, or else its inode. A copy of the files keeps neither.
    directory: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct HostIdentity {
    machine: Option<String>,
    /// The server's endpoints that lead to this host itself, as opposed to a NAT or a proxy.
    endpoints: Vec<String>,
}

impl DataIdentity {
    /// Identifies the server's present data, so that a resume record is not applied to other data or to a copy. Returns
    /// `None` unless the server has readable data.
    pub(super) fn of(server: &LocalServer) -> Option<Self> {
        let (server_id, dir) = match &server.data {
            // `look` reads only the server's identity, which etcd has at the start of its oldest log file. Unlike an
            // inspection, it does not scan the entries that a running server is writing.
            DataDir::DriverInspected { driver, dirs, .. } => {
                let identity = driver.look(dirs).ok().flatten()?;
                let server_id = identity.server_id(driver.kind())?;
                // `first_filled` does not search. It is a fixed directory for each driver, which the server fills when
                // it first takes part in a cluster, such as etcd's write-ahead log directory.
                (server_id.to_string(), driver.first_filled(dirs))
            }
            // No driver can read this kind of data, so the id is the one that `exec` keeps in the directory.
            DataDir::Generic { dir, .. } => {
                let found = server.data.inspect().ok()?;
                if !found.has_state {
                    return None;
                }
                (found.server_id, dir.clone())
            }
        };

        let metadata = fs::metadata(dir).ok()?;
        Some(Self {
            server_id,
            directory: creation_nanos(&metadata).unwrap_or(metadata.ino()),
        })
    }
}

/// Returns a file's creation time in nanoseconds since the Unix epoch, if its file system records one.
fn creation_nanos(metadata: &fs::Metadata) -> Option<u64> {
    let since_epoch = metadata.created().ok()?.duration_since(UNIX_EPOCH).ok()?;
    u64::try_from(since_epoch.as_nanos()).ok()
}

impl HostIdentity {
    pub(super) fn of(endpoints: &Endpoints) -> Self {
        Self {
            machine: machine_digest(),
            endpoints: endpoints
                .values()
                .filter(|endpoint| is_local(endpoint))
                .cloned()
                .collect(),
        }
    }

    pub(super) fn is_this_host(&self) -> bool {
        self.machine == machine_digest() && self.endpoints.iter().all(|endpoint| is_local(endpoint))
    }
}

/// A successful bind would prove nothing: with `ip_nonlocal_bind`, a clone can bind its original's address.
fn is_local(endpoint: &str) -> bool {
    let interfaces = if_addrs::get_if_addrs().unwrap_or_default();
    let mut addresses = endpoint
        .to_socket_addrs()
        .into_iter()
        .flatten()
        .map(|address| address.ip());
    addresses.any(|ip| ip.is_loopback() || interfaces.iter().any(|interface| interface.ip() == ip))
}

impl ResumeRecord {
    /// Returns `None` if the record is missing, damaged or of a later release. The server then waits for its agent.
    pub(super) fn read(dir: &Path) -> Option<Self> {
        let record: Self = serde_json::from_slice(&fs::read(dir.join(RESUME_FILE)).ok()?).ok()?;
        (record.version == VERSION).then_some(record)
    }

    /// Deletes any record. No server could start on a volume that refuses that.
    pub(super) fn revoke(dir: &Path) {
        fs::remove_file(dir.join(RESUME_FILE))
            .and_then(|()| atomic_file::sync_dir(dir))
            .ok();
    }
}

#[cfg(test)]
mod tests {
    use chronik_node::api;
    use chronik_rules::launch::without_agent::Assessment;

    use super::*;
    use crate::exec::decision::{Decision, Node};

    #[test]
    fn record_of_version_1_is_read_whole() {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("tests/golden/state/auxiliary-files/resume-1");
        let record = ResumeRecord::read(&dir).unwrap();
        let stored: Value =
            serde_json::from_slice(&fs::read(dir.join(RESUME_FILE)).unwrap()).unwrap();
        assert_eq!(serde_json::to_value(&record).unwrap(), stored);
        assert!(
            api::Info::deserialize(&record.info).is_ok() && Node::deserialize(&record.node).is_ok()
        );
        assert_eq!(
            Decision::try_from(record.decision).unwrap().assessment(),
            Assessment::Confirmed
        );
    }
}
