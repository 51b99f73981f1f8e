//! Reports the supervised server's volumes, and defragments a spare when the agent asks for that.

use std::{ffi::OsString, iter::once, path::PathBuf, time::Duration};

use chronik_node::storage::disk_space::{
    DefragStage, OldCopies, SpaceInstruction, SpaceReport, VolumeSpace,
};
use chronik_os::systemd;
use chronik_servers::{
    ServerDataDirs,
    capabilities::{Defrag, OfflineDefrag},
    launch::data_archive,
};
use tokio::time::{sleep, timeout};

use super::local_server::LocalServer;
use crate::cli::{api_flags::ApiFlags, client::KeepAlive};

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

/// Reports the volumes every second, until the agent asks for a defragmentation that this host can make. While the data
/// grows, it also extends systemd's start timeout.
pub(super) async fn watch(server: &LocalServer, api: &ApiFlags) -> Defragmentation {
    let tool = server
        .flag()
        .and_then(|flag| flag.defrag(&server.tls_files()));
    let keep_alive = KeepAlive::default();
    let mut stored_bytes = None;
    let mut peak_bytes = None;

    loop {
        for round in 0..LISTING_PERIOD {
            sleep(REPORT_INTERVAL).await;

            let tool = tool.clone();
            let dirs = server.dirs.clone();
            let command = server.command.clone();
            let lists_files = round == 0;
            // A hung disk must not keep signals from reaching the server.
            let inspection = tokio::task::spawn_blocking(move || {
                inspect(tool.as_deref(), &command, &dirs, lists_files)
            });
            let Ok((mut report, job)) = inspection.await else {
                continue;
            };

            if let Some(measured) = report.stored_bytes {
                let peak = peak_bytes.get_or_insert(measured);
                if measured > *peak {
                    systemd::extend_timeout(START_EXTENSION);
                    *peak = measured;
                }
                stored_bytes = Some(measured);
            }
            // Between listings, the reports repeat the last measurement.
            report.stored_bytes = stored_bytes;

            let instruction = send(api, &keep_alive, &report).await;
            if instruction.is_some_and(|instruction| instruction.defragment)
                && let Some(job) = job
            {
                return Defragmentation {
                    job,
                    volumes: report.volumes,
                };
            }
        }
    }
}

/// Measures the volumes, and prepares a defragmentation if `tool` can make one. With `lists_files`, also measures the
/// data, and the copies that were moved aside. Blocks.
fn inspect(
    tool: Option<&dyn Defrag>,
    command: &[OsString],
    dirs: &ServerDataDirs,
    lists_files: bool,
) -> (SpaceReport, Option<OfflineDefrag>) {
    let mut report = SpaceReport::default();
    let mut job = None;
    if let Some(tool) = tool {
        match tool.prepare_offline(command, &dirs.dir) {
            Ok(prepared) => job = Some(prepared),
            Err(error) => report.error = Some(error.to_string()),
        }
    }

    // The agent takes the first volume for the data's, so the list ends at one that cannot be measured.
    report.volumes = all(dirs).map_while(|dir| VolumeSpace::of(dir)).collect();
    if lists_files {
        report.old_copies = Some(old_copies(dirs));
        report.stored_bytes = Some(all(dirs).map(|dir| data_archive::data_bytes(dir)).sum());
    }
    (report, job)
}

impl Defragmentation {
    /// Runs the defragmentation, reports to the agent every second meanwhile, and then reports the result.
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

        report.defrag = Some(DefragStage::Finished);
        report.error = result.err();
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
    let request = Box::pin(client.put("/v1/server/space", report));
    timeout(REPORT_TIMEOUT, request).await.ok()?.ok()
}
