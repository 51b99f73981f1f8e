//! Reports the supervised server's volumes, and defragments a spare when the agent asks for that.

use std::{iter::once, path::PathBuf, time::Duration};

use tokio::time::{sleep, timeout};

use super::local_server::LocalServer;
use crate::{
    cli::{api_flags::ApiFlags, client::KeepAlive},
    disk_space::{DefragStage, OldCopies, SpaceInstruction, SpaceReport, VolumeSpace},
    os::systemd,
    servers::{ServerDataDirs, capabilities::OfflineDefrag, launch::data_archive},
};

const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// How long an agent that hangs may keep the server stopped.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);
/// The data and the old copies are measured for one of this many reports, because that visits each of their files.
const LISTING_PERIOD: u32 = 10;
/// How much longer a server whose data has grown may take to start. etcd is ready only once it has copied the cluster's data.
const START_EXTENSION: Duration = Duration::from_secs(600);

/// A defragmentation that can begin once the server has stopped.
pub(super) struct Defragmentation {
    job: OfflineDefrag,
    volumes: Vec<VolumeSpace>,
}

pub(super) fn old_copies(dirs: &ServerDataDirs) -> OldCopies {
    all(dirs)
        .flat_map(|dir| data_archive::copies(dir))
        .collect()
}

/// Reports until the agent asks for a defragmentation.
pub(super) async fn watch(server: &LocalServer, api: &ApiFlags) -> Defragmentation {
    let tool = server.flag().and_then(|it| it.defrag(&server.tls_files()));
    let (mut stored_bytes, mut most_bytes) = (None, None);
    let keep_alive = KeepAlive::default();
    loop {
        for round in 0..LISTING_PERIOD {
            sleep(REPORT_INTERVAL).await;
            let (tool, dirs, command) = (tool.clone(), server.dirs.clone(), server.command.clone());
            // A hung disk must not keep signals from reaching the server.
            let inspection = tokio::task::spawn_blocking(move || {
                let job = tool
                    .map(|it| it.prepare_offline(&command, &dirs.dir))
                    .transpose();
                let volumes = Vec::from_iter(all(&dirs).map_while(|dir| VolumeSpace::of(dir)));
                let is_listed = round == 0 && volumes.iter().any(VolumeSpace::is_nearly_full);
                let (old_copies, error) = (
                    is_listed.then(|| old_copies(&dirs)),
                    job.as_ref().err().map(ToString::to_string),
                );
                let stored_bytes = if round == 0 {
                    Some(all(&dirs).map(|dir| data_archive::data_bytes(dir)).sum())
                } else {
                    stored_bytes
                };
                (
                    SpaceReport {
                        volumes,
                        old_copies,
                        stored_bytes,
                        defrag: None,
                        error,
                    },
                    job,
                )
            });
            let Ok((report, job)) = inspection.await else {
                continue;
            };
            stored_bytes = report.stored_bytes;
            if most_bytes.is_some() && stored_bytes > most_bytes {
                systemd::extend_timeout(START_EXTENSION);
            }
            most_bytes = most_bytes.max(stored_bytes);
            if send(api, &keep_alive, &report)
                .await
                .is_some_and(|it| it.defragment)
                && let Ok(Some(job)) = job
            {
                return Defragmentation {
                    job,
                    volumes: report.volumes,
                };
            }
        }
    }
}

impl Defragmentation {
    pub(super) async fn run(self, api: &ApiFlags) {
        let mut report = SpaceReport {
            volumes: self.volumes,
            defrag: Some(DefragStage::Running),
            ..SpaceReport::default()
        };
        let reporting = async {
            let keep_alive = KeepAlive::default();
            loop {
                send(api, &keep_alive, &report).await;
                sleep(REPORT_INTERVAL).await;
            }
        };
        let result = tokio::select! {
            result = self.job => result,
            never = reporting => never,
        };
        (report.defrag, report.error) = (Some(DefragStage::Finished), result.err());
        send(api, &KeepAlive::default(), &report).await;
    }
}

fn all(dirs: &ServerDataDirs) -> impl Iterator<Item = &PathBuf> {
    once(&dirs.dir).chain(&dirs.log_dir)
}

/// A new client reads the API token again, which may have been rotated.
async fn send(
    api: &ApiFlags,
    keep_alive: &KeepAlive,
    report: &SpaceReport,
) -> Option<SpaceInstruction> {
    let client = api.client().ok()?.with_keep_alive(keep_alive);
    timeout(
        REPORT_TIMEOUT,
        Box::pin(client.put("/v1/server/space", report)),
    )
    .await
    .ok()?
    .ok()
}
