//! Reports a joining server's first data, in a process that outlives `peers`.
//!
//! The agent cannot do that: it usually runs as another user or in another container, and so cannot read the directory.

use std::{env, io, path::Path, process::Stdio, time::Duration};

use chronik_core::seats::DataIdentity;
use chronik_node::api::peers::{Peers, PeersRequest};
use chronik_servers::launch::{data_dir::has_data_since, seat_file};
use tokio::time::sleep;

use crate::cli::{api_flags::ApiFlags, error::CliError, this_program::this_program};

/// The variable that makes `peers` the watching process. It has the directory's start counter.
const WATCHED_START: &str = "CHRONIK_PEERS_WATCHED_START";
/// The first file descriptor after standard input, output and error.
const FIRST_OTHER_DESCRIPTOR: i32 = 3;
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Runs this command again in the background, to watch the `start` that it has just recorded.
pub(super) fn spawn(start: u64) -> io::Result<()> {
    // The process must keep neither the caller's pipes open, nor a lock such as that of `flock`.
    close_fds::set_fds_cloexec(FIRST_OTHER_DESCRIPTOR, &[]);
    this_program()
        .args(env::args_os().skip(1))
        .env(WATCHED_START, start.to_string())
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .map(drop)
}

/// Returns the start to watch, if this is the process of [`spawn`].
pub(super) fn start_to_watch() -> Option<u64> {
    env::var_os(WATCHED_START)?.to_str()?.parse().ok()
}

/// Returns once the agent has answered a report of the data. A later start has a watch of its own, and so ends this one,
/// as does the loss of the directory.
pub(super) async fn report_first_data(
    api: &ApiFlags,
    dir: &Path,
    start: u64,
) -> Result<(), CliError> {
    while let Some(has_data) = has_data_since(dir, start)? {
        if has_data {
            let report = report_of_data(dir, seat_file::read(dir)?);
            // A new client reads the API token again, which may have been rotated.
            let answer: Result<Peers, _> = api.client()?.post_slow("/v1/peers", &report).await;
            if !answer.is_err_and(|error| error.is_transient()) {
                break;
            }
        }
        sleep(CHECK_INTERVAL).await;
    }
    Ok(())
}

pub(super) fn report_of_data(dir: &Path, identity: Option<DataIdentity>) -> PeersRequest {
    PeersRequest {
        has_state: true,
        cluster_id: identity.map(|identity| identity.cluster_id),
        ordinal: identity.map(|identity| identity.ordinal),
        unwritten: false,
        joining: false,
        data_dir: seat_file::name_of_dir(dir),
    }
}
