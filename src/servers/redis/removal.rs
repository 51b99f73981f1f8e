//! Removal of a replica and its Sentinel.
//!
//! Sentinel cannot forget a single member. `SENTINEL RESET` forgets all of them and rediscovers those that are running,
//! so the leaving member must be stopped first, and every other member must be connected.

use std::collections::BTreeSet;

use futures_util::future::{join_all, try_join_all};

use super::{
    client::RedisClient,
    replies::{SentinelView, split},
};
use crate::servers::driver::{Fault, ServerRequestError};

/// Removes `member` from the cluster of the local `master`. The failed members in `gone` may be forgotten with it.
pub(super) async fn remove(
    (master, sentinel): (&RedisClient, &RedisClient),
    monitor: &SentinelView,
    member: &str,
    gone: &BTreeSet<String>,
) -> Result<(), ServerRequestError> {
    let name = monitor.master.name.as_str();
    let server = master.for_address(member)?;
    let views = monitor.peers.iter().map(|peer| async move {
        let port = sentinel.for_address(&peer.address)?;
        Ok::<_, ServerRequestError>(
            unless_down(port.sentinel_view().await)?.flatten().map(|view| (peer, port, view)),
        )
    });
    let (views, running) = tokio::try_join!(try_join_all(views), async { unless_down(server.info().await) })?;
    let (leaving, staying): (Vec<_>, Vec<_>) = views
        .into_iter()
        .flatten()
        .partition(|(peer, ..)| belongs_to(&peer.address, member, monitor, sentinel.url.port));
    // A Sentinel that is reset while it monitors a stopped server never discovers the new master.
    if let Some((_, late, _)) =
        staying.iter().find(|(.., view)| view.master.address != monitor.master.address)
    {
        return Err(late.fault(Fault::refused("this Sentinel has not switched to the new master yet")));
    }
    if running.is_some() {
        shut_down(&server).await?;
    }
    for (_, port, _) in &leaving {
        // Keeps it from voting if it is restarted. This fails if its disk is lost, but then so is its configuration.
        let removed = port.run_command(&["SENTINEL", "REMOVE", name]).await;
        shut_down(port).await.or(removed.map(drop))?;
    }
    disconnect(master, member, gone).await?;
    let reset = ["SENTINEL", "RESET", name];
    // The local Sentinel is last: while it lists the member, a removal that failed is retried.
    for result in join_all(staying.iter().map(|(_, port, _)| port.run_command(&reset))).await {
        result?;
    }
    sentinel.run_command(&reset).await.map(drop)
}

/// Fails if removing `member` would make the Sentinels forget another replica too. A removal resets the Sentinels,
/// which then rediscover only the replicas that are connected to the master. The failed members in `gone` are exempt,
/// because they may be forgotten.
pub(super) async fn check_others(
    master: &RedisClient,
    monitor: &SentinelView,
    member: &str,
    gone: &BTreeSet<String>,
) -> Result<(), ServerRequestError> {
    let info = master.info().await?;
    let mut known = monitor.replicas.iter().map(|replica| &replica.address);
    match known.find(|other| *other != member && !gone.contains(*other) && info.streaming().all(|up| up != *other)) {
        Some(other) => Err(master.fault(Fault::Refused(format!(
            "{other} is not replicating, so this removal would make the Sentinels forget that replica too; start it \
             and let it synchronise"
        )))),
        None => Ok(()),
    }
}

/// Closes the master's replication connections to `member` and to the failed members in `gone`, which are being
/// removed. Otherwise the master would keep listing the replica of a dead host until `repl-timeout`, and the Sentinels
/// would rediscover it from that list.
async fn disconnect(
    master: &RedisClient,
    member: &str,
    gone: &BTreeSet<String>,
) -> Result<(), ServerRequestError> {
    let is_leaving = |address: &str| address == member || gone.contains(address);
    let listed = master.info().await?.replicas;
    let hosts: Vec<&str> =
        listed.iter().filter(|it| is_leaving(&it.address)).map(|it| split(&it.address).0).collect();
    if hosts.is_empty() {
        return Ok(());
    }
    let clients = master.run_command(&["CLIENT", "LIST", "TYPE", "replica"]).await?.concat();
    for field in clients.split_whitespace() {
        if let Some(address) = field.strip_prefix("addr=").filter(|address| hosts.contains(&split(address).0))
        {
            master.run_command(&["CLIENT", "KILL", "ADDR", address]).await?;
        }
    }
    if master.info().await?.replicas.iter().any(|replica| replica.address == member) {
        let problem = format!("{member} is still connected to the master; stop it, or wait for repl-timeout");
        return Err(master.fault(Fault::Refused(problem)));
    }
    Ok(())
}

/// Sends `SHUTDOWN` to a Redis server or Sentinel. A refused connection counts as success: the process exits without
/// replying, so the client's retry cannot connect.
async fn shut_down(port: &RedisClient) -> Result<(), ServerRequestError> {
    match port.run_command(&["SHUTDOWN"]).await {
        Ok(_) | Err(ServerRequestError { fault: Fault::Unreachable(_), .. }) => Ok(()),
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

/// Returns true if the Sentinel at the address `sentinel` is the one that runs beside the Redis server `member`. They
/// must be on the same host. If that host has several Redis servers, the difference between the two ports must also
/// equal that between the local Sentinel's port and the master's.
fn belongs_to(sentinel: &str, member: &str, monitor: &SentinelView, local_sentinel_port: u16) -> bool {
    let host = split(member).0;
    let mut servers = monitor.replicas.iter().chain([&monitor.master]);
    let is_shared = servers.any(|other| other.address != member && split(&other.address).0 == host);
    let port = |address: &str| split(address).1.parse::<i32>().ok();
    let expected = || Some(port(member)? + i32::from(local_sentinel_port) - port(&monitor.master.address)?);
    split(sentinel).0 == host && (!is_shared || port(sentinel) == expected())
}

#[cfg(test)]
mod tests {
    use super::{super::replies::Instance, *};

    #[test]
    fn only_the_sentinel_of_the_leaving_member_is_stopped() {
        let instance = |address: &str| Instance {
            name: String::new(),
            address: address.to_owned(),
            is_down: false,
            is_failing_over: false,
        };
        let replicas = ["a:6380", "a:6381", "b:6379"].map(instance).into();
        let monitor = SentinelView { master: instance("a:6379"), replicas, peers: Vec::new() };
        let stopped =
            |member| ["a:26380", "a:26381", "b:5000"].map(|it| belongs_to(it, member, &monitor, 26379));
        assert_eq!(stopped("a:6380"), [true, false, false]);
        assert_eq!(stopped("b:6379"), [false, false, true]);
    }
}
