//! Checks whether the local master would accept a write.

use super::client::RedisClient;
use crate::{
    driver::{Fault, ServerPollResult},
    health_check_results::WriteCheck,
};

/// The error codes with which a master rejects writes, each with its meaning and its fix.
const REFUSALS: [(&str, &str, &str); 3] = [
    (
        "MISCONF",
        "cannot write to its disk",
        "free space in its data directory, and check its log",
    ),
    (
        "NOREPLICAS",
        "has fewer replicas than min-replicas-to-write",
        "start the replicas, or lower that setting",
    ),
    (
        "OOM",
        "has reached maxmemory",
        "delete keys, or raise maxmemory on every server",
    ),
];

/// Tests whether the local server would accept a write, without making one. The result is `Unknown` if it is not the
/// master, if the error is not one of `REFUSALS`, or if it accepts the write while `poll` names no leader.
pub(super) async fn check(server: &RedisClient, poll: &ServerPollResult) -> WriteCheck {
    let own_address = &poll.identity.member;
    // A poll names no leader while the master refuses writes for lack of replicas, so the server is then asked for its
    // role.
    let is_master = match &poll.leader {
        Some(leader) => leader == own_address,
        None => server.info().await.is_ok_and(|info| info.is_master()),
    };
    if !is_master {
        return WriteCheck::Unknown;
    }

    let error = match server.queue_write().await.map_err(|error| error.fault) {
        Ok(()) if poll.leader.is_some() => return WriteCheck::Committed,
        Err(Fault::Refused(error)) => error,
        Ok(()) | Err(_) => return WriteCheck::Unknown,
    };

    let refusal = REFUSALS
        .into_iter()
        .find(|(code, ..)| error.starts_with(code));
    let Some((code, meaning, fix)) = refusal else {
        return WriteCheck::Unknown;
    };
    WriteCheck::Refused {
        problem: format!("the master at {own_address} {meaning} ({code})"),
        fix: fix.to_owned(),
    }
}
