//! Tells the agent which peer addresses the running server was started with, and learns when to restart it.
//!
//! `exec` lives exactly as long as its server, so the report needs no file, and outlasts a restart of the agent.

use std::time::Duration;

use chronik_node::api::{
    bootstrap::DecisionName,
    server_launch::{LAUNCH_PATH, LaunchInstruction, LaunchReport},
};
use chronik_servers::launch::data_dir::FIRST_COPY_FILE;
use tokio::time::{sleep, timeout};

use super::{decision::Decision, local_server::LocalServer};
use crate::cli::{api_flags::ApiFlags, client::KeepAlive};

/// The variable that carries the purpose of a restart to the next `exec`.
pub(super) const RESTARTED_FOR: &str = "CHRONIK_EXEC_RESTARTED_FOR";
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// An order that takes longer to arrive may be out of date.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// Describes a start with `decision`. Returns `None` if this kind of server follows its peers' addresses by itself.
pub(super) fn of(server: &LocalServer, decision: &Decision) -> Option<LaunchReport> {
    let kind = server.flag()?.kind();
    if !kind.properties().reads_peers_once {
        return None;
    }

    let members = if decision.response.decision == DecisionName::Bootstrap {
        decision.numbered_founders()
    } else {
        decision.numbered_voters()
    };
    let peer_endpoint = kind.properties().endpoints.first()?;
    let peers = members.iter().filter_map(|(number, endpoints)| {
        let (_, address) = peer_endpoint.of(endpoints)?;
        Some((*number, address.to_owned()))
    });

    Some(LaunchReport {
        id: rand::random(),
        peers: peers.collect(),
        is_joining: decision.response.decision == DecisionName::Join,
        restarted_for: std::env::var_os(RESTARTED_FOR).and_then(|text| text.into_string().ok()),
        ..LaunchReport::default()
    })
}

/// Repeats `report` until the agent orders a restart, and returns its purpose.
pub(super) async fn watch(
    report: Option<LaunchReport>,
    server: &LocalServer,
    api: &ApiFlags,
) -> String {
    let Some(mut report) = report else {
        return std::future::pending().await;
    };

    let keep_alive = KeepAlive::default();
    loop {
        report.is_copy_unconfirmed = server.dirs.dir.join(FIRST_COPY_FILE).exists();
        if let Some(instruction) = send(api, &keep_alive, &report).await
            && let Some(purpose) = instruction.restart_for
        {
            return purpose;
        }
        sleep(REPORT_INTERVAL).await;
    }
}

/// A new client reads the API token again, which may have been rotated.
async fn send(
    api: &ApiFlags,
    keep_alive: &KeepAlive,
    report: &LaunchReport,
) -> Option<LaunchInstruction> {
    let client = api.client().ok()?.with_keep_alive(keep_alive);
    let request = Box::pin(client.put(LAUNCH_PATH, report));
    timeout(REPORT_TIMEOUT, request).await.ok()?.ok()
}
