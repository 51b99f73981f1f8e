//! Keeps the record of an [`UnsupervisedRun`] beside the data, and checks it before the data is moved aside.
//!
//! The record is the content of the marker that `eject` leaves empty. Any other content, such as the line of version 1,
//! keeps the data in place whatever its log shows.

use std::{fs, io, sync::Arc, time::Duration};

use chronik_rules::launch::unshared_writes::{ClusterHistory, LogPosition, UnsupervisedRun};
use chronik_servers::launch::agentless_marker::{self, Marker};
use tokio::{sync::watch, task::spawn_blocking, time::sleep};

use super::{bounded_write, local_server::LocalServer, resume_record::ResumeRecord};

/// How long a hung disk may delay a start or a stop of the server.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// The time in which a host that shuts down may stop its server after its agent. The agent itself needs as long to notice
/// that a voter is out of contact.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// Records that the server is about to start without its agent. A failure only warns, because the cluster may need it.
pub(super) async fn record_start(server: &Arc<LocalServer>) {
    write(server, |server| {
        let run = match agentless_marker::read(&server.dirs.dir) {
            Marker::Missing => UnsupervisedRun::begin(position(server)),
            Marker::Run(mut run) => {
                run.handle_restart();
                run
            }
            Marker::Unconditional => return Ok(()),
        };
        agentless_marker::write(&server.dirs.dir, run)
    })
    .await;
}

/// Begins a run whenever the agent of the running server falls silent.
pub(super) async fn watch(server: Arc<LocalServer>, mut is_silent: watch::Receiver<bool>) -> ! {
    while is_silent.wait_for(|is_silent| *is_silent).await.is_ok() {
        let recording = record_absence(&server);
        let answer = async { is_silent.wait_for(|is_silent| !is_silent).await.is_ok() };
        tokio::select! {
            () = recording => {}
            _ = answer => {}
        }
    }
    std::future::pending().await
}

/// Writes the record, and does so again whenever it is missing. Never returns.
///
/// The position is read only once, because a later one could include writes that the agent knows nothing of.
async fn record_absence(server: &Arc<LocalServer>) {
    // The writes of the grace period count too, so the position is read first.
    let reader = server.clone();
    let reading = spawn_blocking(move || begin_if_voter(&reader));
    sleep(SHUTDOWN_GRACE).await;
    let Ok(Some(run)) = reading.await else {
        return std::future::pending().await;
    };

    loop {
        write(server, move |server| {
            match agentless_marker::read(&server.dirs.dir) {
                Marker::Missing => agentless_marker::write(&server.dirs.dir, run),
                Marker::Run(_) | Marker::Unconditional => Ok(()),
            }
        })
        .await;
        sleep(RETRY_INTERVAL).await;
    }
}

/// Only a voter has a resume record. A spare acknowledges no write, and no confirmation would ever end its run.
fn begin_if_voter(server: &LocalServer) -> Option<UnsupervisedRun> {
    ResumeRecord::read(&server.dirs.dir)?;
    Some(UnsupervisedRun::begin(position(server)))
}

/// Records that the server has shut down on request.
pub(super) async fn record_clean_stop(server: &Arc<LocalServer>) {
    write(server, |server| {
        let Marker::Run(mut run) = agentless_marker::read(&server.dirs.dir) else {
            return Ok(());
        };
        run.handle_clean_stop();
        agentless_marker::write(&server.dirs.dir, run)
    })
    .await;
}

/// Ends any run, because the agent has accepted the data. From here on, it knows which voters this server outlives.
pub(super) fn end(server: &LocalServer) {
    let dir = &server.dirs.dir;
    if matches!(agentless_marker::read(dir), Marker::Run(_)) || agentless_marker::is_legacy(dir) {
        fs::remove_file(agentless_marker::path(dir)).ok();
    }
}

/// Fails if the stopped server's data must stay in place, given what has become of its cluster.
pub(super) fn check_movable(server: &LocalServer, history: ClusterHistory) -> io::Result<()> {
    let dir = &server.dirs.dir;
    let Marker::Run(run) = agentless_marker::read(dir) else {
        return Ok(());
    };
    // The marker outlasts a move, until the next start.
    let is_blank = server.data.inspect().is_ok_and(|found| !found.has_state);

    if !is_blank && run.may_have_unshared_writes(server.stored_log(), history) {
        return Err(agentless_marker::refusal(dir));
    }
    Ok(())
}

fn position(server: &LocalServer) -> Option<LogPosition> {
    Some(server.stored_log()?.position)
}

/// Makes `change` for a kind of server that can be recovered while it runs without its agent.
async fn write(
    server: &Arc<LocalServer>,
    change: impl FnOnce(&LocalServer) -> io::Result<()> + Send + 'static,
) {
    if server.peer_inspection().is_none() {
        return;
    }

    let server = server.clone();
    let what = "that the server runs without its agent";
    bounded_write::record(what, WRITE_TIMEOUT, move || change(&server)).await;
}
