//! Describes the server's disk to the agent, which remembers its volumes and counts failed starts.

use std::{
    collections::BTreeMap,
    path::{self, PathBuf},
    time::Duration,
};

use chronik_node::api::server_disk::{DiskReport, DiskVerdict};
use chronik_rules::launch::Obstacle;
use chronik_servers::{ServerDataDirs, mounts};

use crate::cli::{
    client::{Client, ClientError},
    output::wait_progress::WaitProgress,
};

const PATH: &str = "/v1/server/disk";
/// How long an agent that hangs may delay an error message or a restart.
const NOTICE_TIMEOUT: Duration = Duration::from_secs(2);

/// Reports why `exec` exits, if the agent responds.
pub(super) async fn send_exit(client: &Client, obstacle: Obstacle) {
    let report = DiskReport {
        obstacle: Some(obstacle),
        is_exiting: true,
        ..DiskReport::default()
    };
    send_once(client, &report).await;
}

/// Reports that `exec` is about to start or restart the server, if the agent responds.
pub(super) async fn send_pending_start(client: &Client) {
    send_once(client, &DiskReport::default()).await;
}

async fn send_once(client: &Client, report: &DiskReport) {
    tokio::time::timeout(NOTICE_TIMEOUT, client.put::<DiskVerdict>(PATH, report))
        .await
        .ok();
}

/// Sends `report` with the current state of `dirs`, without writing there.
pub(super) async fn send(
    client: &Client,
    dirs: &ServerDataDirs,
    report: DiskReport,
    waiting: &mut WaitProgress<'_, '_>,
) -> Result<DiskVerdict, ClientError> {
    // Each attempt looks at the directories again.
    waiting
        .retry(async || client.put(PATH, &with_volumes(report.clone(), dirs)).await)
        .await
}

/// Adds the volume of each of `dirs` to `report`, and the free space on the data's volume.
fn with_volumes(report: DiskReport, dirs: &ServerDataDirs) -> DiskReport {
    let mut locations = BTreeMap::new();
    for dir in [dirs.log_dir.as_ref(), Some(&dirs.dir)]
        .into_iter()
        .flatten()
    {
        if let Ok(absolute) = path::absolute(dir)
            && let Some(location) = mounts::locate(dir)
        {
            let normalized: PathBuf = absolute.components().collect();
            locations.insert(normalized.display().to_string(), location);
        }
    }

    DiskReport {
        dirs: locations,
        free_bytes: mounts::free_bytes(&dirs.dir).ok(),
        ..report
    }
}
