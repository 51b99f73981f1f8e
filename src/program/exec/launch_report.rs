//! Tells the agent which peer addresses the running server was started with, and learns when to restart it.
//!
//! `exec` lives exactly as long as its server, so the report needs no file, and outlasts a restart of the agent.

use std::time::Duration;

use chronik_node::api::{
    bootstrap::DecisionName,
    server_launch::{LAUNCH_PATH, LaunchInstruction, LaunchReport},
};
use chronik_servers::launch::data_dir::{self, FIRST_COPY_FILE};
use tokio::{
    sync::watch,
    task::spawn_blocking,
    time::{sleep, timeout},
};

use super::{decision::Decision, local_server::LocalServer, seat_watch::SeatWatch};
use crate::cli::{api_flags::ApiFlags, client::KeepAlive};

/// The variable that carries the purpose of a restart to the next `exec`.
pub(super) const RESTARTED_FOR: &str = "CHRONIK_EXEC_RESTARTED_FOR";
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// The age from which a snapshot of the data has a lower counter.
const COUNTER_INTERVAL: Duration = Duration::from_secs(5);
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
        restarted_for: std::env::var_os(RESTARTED_FOR).and_then(|text| text.into_string().ok()),
        ..LaunchReport::default()
    })
}

/// Repeats `report` until the agent orders a restart, and returns its purpose.
pub(super) async fn watch(
    report: Option<LaunchReport>,
    seats: Option<&mut SeatWatch>,
    server: &LocalServer,
    api: &ApiFlags,
) -> String {
    let Some(report) = report else {
        return std::future::pending().await;
    };

    let (counter, latest_counter) = watch::channel(None);
    tokio::select! {
        purpose = repeat(report, seats, latest_counter, server, api) => purpose,
        never = advance_counter(server, counter) => never,
    }
}

/// Advances the counter in the data directory while the server runs, if its driver cannot tell how recent data is.
async fn advance_counter(server: &LocalServer, counter: watch::Sender<Option<u64>>) -> ! {
    if !server
        .flag()
        .is_some_and(|flag| flag.kind().properties().has_pinned_data)
    {
        std::future::pending::<!>().await;
    }

    loop {
        sleep(COUNTER_INTERVAL).await;
        let dir = server.dirs.dir.clone();
        // After a failed write, the data still has the last value, or a later one.
        if let Ok(Ok(value)) = spawn_blocking(move || data_dir::advance_counter(&dir)).await {
            counter.send_replace(Some(value));
        }
    }
}

async fn repeat(
    mut report: LaunchReport,
    mut seats: Option<&mut SeatWatch>,
    counter: watch::Receiver<Option<u64>>,
    server: &LocalServer,
    api: &ApiFlags,
) -> String {
    let keep_alive = KeepAlive::default();
    loop {
        report.counter = *counter.borrow();
        report.is_copy_unconfirmed = server.dirs.dir.join(FIRST_COPY_FILE).exists();
        if let Some(guard) = &server.start_guard {
            let facts = guard.facts();
            report.is_joining = facts.is_joining;
            report.copy_doubt = facts.copy_doubt;
            report.is_hung = facts.is_hung;
            report.has_schemas = facts.has_schemas;
        }
        if let Some(seats) = &mut seats
            && let Ok(client) = api.client()
        {
            let client = client.with_keep_alive(&keep_alive);
            Box::pin(seats.report_first_data(server, &client)).await;
            report.has_new_command = Box::pin(seats.has_new_command(server, &client)).await;
        }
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
