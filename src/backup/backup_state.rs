//! Defines how backups and recoveries are described to `exec` and to operators.

use std::{
    collections::BTreeSet,
    time::{Duration, UNIX_EPOCH},
};

use chronik_core::bootstrap::ClusterId;
use chronik_os::kubernetes;
use chronik_providers::Spec;
use chronik_rules::{
    disaster_recovery::{LogEnd, Plan, Recovered, Shutdown, Staged, latest_backup},
    launch::volume::DirLocation,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::Backup;

/// What this agent last saw of the backups.
#[derive(Debug, Clone, Default)]
pub struct Listing {
    /// The backups that the store lists.
    pub backups: Vec<Backup>,
    /// True if the store failed its last upload.
    pub is_refusing: bool,
}

/// The request of `PUT /v1/server/recovery`.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct LauncherReport {
    /// True if the launcher has started the server. It describes the data only once that has exited.
    pub is_running: bool,
    /// The absolute paths of the server's data and log directories.
    pub paths: Vec<String>,
    /// The same without symbolic links; null where a link leads nowhere. For a running server, these are the
    /// directories in which it started.
    #[serde(default)]
    pub resolved_paths: Vec<Option<String>>,
    /// Their places among the mounts.
    pub dirs: Vec<DirLocation>,
    /// The server's id; null if it has no readable data.
    pub server_id: Option<String>,
    /// True if there is data that cannot be read.
    pub is_unreadable: bool,
    /// The last committed log index in the data.
    pub index: Option<u64>,
    /// The last entry of the log; null if it is unknown.
    pub log_end: Option<LogEnd>,
    /// The new cluster that the launcher has staged.
    pub staged: Option<Staged>,
    /// The reason why the last task failed, or why a restore would.
    pub error: Option<String>,
    /// The `order` of the restoration that has failed with `error`.
    pub failed_order: Option<u64>,
    /// The major and minor version of the installed server.
    pub version: Option<[u32; 2]>,
    /// True if the launcher stages a backup while the server runs.
    #[serde(default)]
    pub can_prepare: bool,
    /// True if the launcher can upload the stopped server's data, and has not tried that yet.
    #[serde(default)]
    pub can_export: bool,
    /// The room for a copy of the data; null unless the last instruction was urgent.
    pub free_bytes: Option<u64>,
    /// How far the launcher has got since it was told to stop.
    pub shutdown: Option<Shutdown>,
}

/// The response to `POST /v1/recovery`.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct RecoveryPlan {
    /// The cluster that is replaced.
    pub cluster_id: ClusterId,
    /// The copy that is restored, and what is lost.
    pub summary: String,
    /// The copies on the live hosts.
    pub copies: Vec<String>,
    /// The hosts that may still run, have newer data or hold up the recovery.
    pub warnings: Vec<String>,
    /// The id of the backup of the present data; null if none was taken. It lacks the writes until the servers stop,
    /// which the status's `last_recovery.undo_backup` has.
    pub undo_backup: Option<String>,
}

impl From<Plan> for RecoveryPlan {
    fn from(
        Plan {
            cluster_id,
            backup,
            host,
            index,
            copies,
            warnings,
            undo_backup,
        }: Plan,
    ) -> Self {
        let summary = describe_source(backup.as_ref(), &host, index);
        Self {
            cluster_id,
            summary,
            copies,
            warnings,
            undo_backup,
        }
    }
}

impl Listing {
    /// Returns a cluster's latest intact backup.
    pub fn latest(&self, cluster_id: ClusterId) -> Option<&Backup> {
        let intact = crate::intact(&self.backups);
        let latest = latest_backup(&intact, cluster_id)?;
        self.backups.iter().find(|backup| backup.id == latest.id)
    }
}

/// Identifies where agents look for each other, whatever the order of a spec's keys and hosts. The store's records hold
/// these digests, so they must stay the same from release to release.
pub fn seed_digests(specs: &[Spec], statefulset: Option<&String>) -> BTreeSet<String> {
    let namespace = kubernetes::namespace_identity().unwrap_or_default();

    // The chart's spec changes with its other values.
    if let Some(name) = statefulset {
        return [seed_digest(&namespace, name)].into();
    }
    if specs.is_empty() {
        return [seed_digest(&namespace, "")].into();
    }
    specs
        .iter()
        .map(|spec| seed_digest(&namespace, &spec.to_string()))
        .collect()
}

fn seed_digest(namespace: &str, spec: &str) -> String {
    let mut words: Vec<_> = spec
        .split([' ', ',', '=', '"'])
        .filter(|word| !word.is_empty())
        .collect();
    words.sort_unstable();

    let hash = Sha256::digest(format!("{namespace}\n{}", words.join(" ")));
    data_encoding::HEXLOWER.encode(&hash[..8])
}

/// Names a backup, or else the data of `host`, and says what a recovery from it loses.
fn describe_source(backup: Option<&(String, u64)>, host: &str, index: Option<u64>) -> String {
    let index = index
        .map(|index| format!(" (index {index})"))
        .unwrap_or_default();
    match backup {
        Some((id, unix_ms)) => {
            format!(
                "the backup {id}{index}; any writes after {} are lost",
                format_time(*unix_ms)
            )
        }
        None => format!("the data of {host}{index}; any writes that it had not applied are lost"),
    }
}

/// Says how, when and from which copy a cluster was recovered.
pub fn describe_recovery(recovery: &Recovered) -> String {
    let how = match &recovery.requested_at {
        Some(node) => format!("on a request made at {node}"),
        None => "automatically".to_owned(),
    };
    let time = format_time(recovery.unix_ms);
    let source = describe_source(recovery.backup.as_ref(), &recovery.host, recovery.index);
    let undo = match &recovery.undo_backup {
        Some(id) => format!("; the replaced data was saved as the backup {id}"),
        None => String::new(),
    };
    format!("{how} at {time}, from {source}{undo}")
}

fn format_time(unix_ms: u64) -> String {
    format!("{:.0}", timestamp(unix_ms))
}

/// Converts milliseconds since the Unix epoch to a timestamp.
pub fn timestamp(unix_ms: u64) -> jiff::Timestamp {
    (UNIX_EPOCH + Duration::from_millis(unix_ms))
        .try_into()
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seed_digest_is_stable_and_ignores_the_order() {
        let digests = |text: &str| seed_digests(&[text.parse().unwrap()], None);
        assert_eq!(
            digests("provider=static addrs=10.0.0.1,10.0.0.2"),
            ["1d3a0f87a46511ae".to_owned()].into()
        );
        assert_eq!(digests("10.0.0.2,10.0.0.1"), digests("10.0.0.1,10.0.0.2"));
        assert_ne!(digests("10.0.0.3,10.0.0.1"), digests("10.0.0.1,10.0.0.2"));
    }
}
