//! Describes the server's disk to the agent, which remembers its volumes and counts failed starts.

use std::path::{self, PathBuf};

use crate::{
    api::server_disk::{DiskReport, DiskVerdict, LaunchStage},
    cli::{
        client::{Client, ClientError},
        output::wait_progress::WaitProgress,
    },
    os::mounts,
    servers::ServerDataDirs,
};

/// Reports the current state of `dirs`, without writing there.
pub(super) async fn send(
    client: &Client,
    dirs: &ServerDataDirs,
    stage: LaunchStage,
    can_move_data: bool,
    waiting: &mut WaitProgress<'_, '_>,
) -> Result<DiskVerdict, ClientError> {
    let locate = |dir: &PathBuf| {
        let name: PathBuf = path::absolute(dir).ok()?.components().collect();
        Some((name.display().to_string(), mounts::locate(dir)?))
    };
    let report = || DiskReport {
        stage,
        dirs: dirs.log_dir.iter().chain([&dirs.dir]).filter_map(locate).collect(),
        free_bytes: mounts::free_bytes(&dirs.dir).ok(),
        can_move_data,
    };
    match waiting.retry(async || client.put("/v1/server/disk", &report()).await).await {
        // An earlier agent has no such route.
        Err(ClientError::Refused { status: 404, .. }) => Ok(DiskVerdict::default()),
        result => result,
    }
}
