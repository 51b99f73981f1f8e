//! Stops a replica that is being removed. The other Sentinels forget it afterwards, in `sentinel_repair`.

use super::{
    client::RedisClient,
    replies::{SentinelView, split},
    roster::Roster,
};
use crate::driver::{Fault, ServerRequestError};

/// Shuts down the replica `member` if it is running, and detaches it from the local `master`.
///
/// Its Sentinel is shut down only together with a running server. Otherwise `exec` may be waiting to start the server
/// as a new member, and nothing would start the Sentinel again.
pub(super) async fn remove(
    master: &RedisClient,
    roster: &Roster,
    monitor: &SentinelView,
    member: &str,
) -> Result<(), ServerRequestError> {
    let server = master.for_address(member)?;
    let is_running = unless_down(server.info().await)?.is_some();
    if is_running {
        shut_down(&server).await?;
    }

    // If the server is down and an agent announces its host, its Sentinel is left to `sentinel_repair`. That repair
    // cannot find a Sentinel without an agent, so such a one is retired here.
    let must_retire = is_running || !roster.hosts.contains_key(member);
    if must_retire && let Some(address) = roster.sentinel_of(member, monitor) {
        let sentinel = master.for_address(address)?;
        let state = unless_down(sentinel.sentinel_state().await)?;
        // A Sentinel that is down, is idle or monitors several masters is left alone.
        let is_monitoring = state.is_some_and(|state| state.view().is_some());
        if is_monitoring {
            // Removing the master from the Sentinel's configuration keeps it from voting if it is restarted.
            sentinel
                .configure_sentinel(&[&["REMOVE", &monitor.master.name]])
                .await?;
            if is_running {
                shut_down(&sentinel).await?;
            }
        }
    }

    disconnect(master, member).await
}

/// Closes the master's replication connection to `member`. Otherwise the master would keep listing the replica of a
/// dead host until `repl-timeout`, and the Sentinels would discover it again.
async fn disconnect(master: &RedisClient, member: &str) -> Result<(), ServerRequestError> {
    if !master.info().await?.has_replica(member) {
        return Ok(());
    }

    let clients = master
        .run_command(&["CLIENT", "LIST", "TYPE", "replica"])
        .await?
        .concat();
    let (member_host, _) = split(member);
    for address in clients
        .split_whitespace()
        .filter_map(|field| field.strip_prefix("addr="))
    {
        // The port is that of the outgoing connection, so only the host can be compared. Any other replica on
        // that host is disconnected too, and reconnects by itself.
        let (host, _) = split(address);
        if host == member_host {
            master
                .run_command(&["CLIENT", "KILL", "ADDR", address])
                .await?;
        }
    }

    if master.info().await?.has_replica(member) {
        let problem =
            format!("{member} is still connected to the master; stop it, or wait for repl-timeout");
        return Err(master.fault(Fault::Refused(problem)));
    }
    Ok(())
}

/// Sends `SHUTDOWN` to a Redis server or Sentinel. A refused connection counts as success: the process exits without
/// replying, so the client's retry cannot connect.
async fn shut_down(process: &RedisClient) -> Result<(), ServerRequestError> {
    match process.run_command(&["SHUTDOWN"]).await {
        Ok(_)
        | Err(ServerRequestError {
            fault: Fault::Unreachable(_),
            ..
        }) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Converts the result of a request to a Redis server or Sentinel, so that an error which shows that it is down becomes
/// `Ok(None)`. Errors that leave its state unknown, such as a rejected password, remain errors.
fn unless_down<T>(result: Result<T, ServerRequestError>) -> Result<Option<T>, ServerRequestError> {
    match result {
        Err(error) if !error.fault.is_inconclusive() => Ok(None),
        result => result.map(Some),
    }
}
