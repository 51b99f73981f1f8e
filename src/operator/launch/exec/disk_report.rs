//! Describes the server's disk to the agent, which remembers its volumes and counts failed starts.

use std::{
    path::{self, PathBuf},
    time::Duration,
};

use chronik_core::launch::Obstacle;

use crate::{
    api::server_disk::{DiskReport, DiskVerdict},
    cli::{
        client::{Client, ClientError},
        output::wait_progress::WaitProgress,
    },
    os::mounts,
    servers::ServerDataDirs,
};

const PATH: &str = "/v1/server/disk";
/// How long an agent that hangs may delay an error message.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);

/// Reports why `exec` exits, if the agent responds.
pub(super) async fn send_exit(client: &Client, obstacle: Obstacle) {
    let report = DiskReport {
        obstacle: Some(obstacle),
        is_exiting: true,
        ..DiskReport::default()
    };
    tokio::time::timeout(EXIT_TIMEOUT, client.put::<DiskVerdict>(PATH, &report))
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
    let locate = |dir: &PathBuf| {
        let name: PathBuf = path::absolute(dir).ok()?.components().collect();
        Some((name.display().to_string(), mounts::locate(dir)?))
    };
    let report = || DiskReport {
        dirs: dirs
            .log_dir
            .iter()
            .chain([&dirs.dir])
            .filter_map(locate)
            .collect(),
        free_bytes: mounts::free_bytes(&dirs.dir).ok(),
        ..report.clone()
    };
    match waiting
        .retry(async || client.put(PATH, &report()).await)
        .await
    {
        // An earlier agent has no such route.
        Err(ClientError::Refused { status: 404, .. }) => Ok(DiskVerdict::default()),
        result => result,
    }
}
