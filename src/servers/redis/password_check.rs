//! Keeps an empty server from starting without a password in a cluster that has one. It could not replicate, and would
//! be open to every host.

use chronik_core::node::Endpoints;
use futures_util::future::join_all;

use super::client::RedisClient;
use crate::{default_endpoints::redis::SERVER, driver::Fault};

/// Returns the reason why the server must wait, if its agent has no password and the `others` ask for one.
pub(super) async fn blocker(client: &RedisClient, others: &[Endpoints]) -> Option<String> {
    if client.tls.secret.is_some() {
        return None;
    }

    let members: Vec<_> = others
        .iter()
        .filter_map(|other| client.for_address(SERVER.of(other)?.1).ok())
        .collect();
    let replies = join_all(members.iter().map(|member| member.run_command(&["PING"]))).await;
    // One open member suffices, because another cluster's server may have taken a member's address.
    if replies.iter().any(Result::is_ok) {
        return None;
    }

    let refusal = replies
        .into_iter()
        .filter_map(Result::err)
        .find(|error| matches!(error.fault, Fault::Secret(_)))?;
    Some(format!(
        "{} has a password; restart the agent with the same --server-secret-file as the others, \
         and then `exec`",
        refusal.place
    ))
}
