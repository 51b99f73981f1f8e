//! Describes whether an operator directive applies to every node or only to the node on which it was issued.

use chronik_node::api;

use crate::cli::{client::Client, error::CliError};

/// Returns a phrase that says on which nodes an operator's manual intervention in bootstrap applies. Without a gossip
/// encryption key, an attacker could forge such commands, so each must be repeated on every other node; the phrase then
/// lists those that are alive or suspect.
pub(crate) async fn describe_directive_scope(client: &Client) -> Result<String, CliError> {
    let info: api::Info = client.get_json("/v1/info").await?;
    if info.encryption.enabled {
        return Ok(" on every node".to_owned());
    }

    let members: api::Members = client.get_json("/v1/members").await?;
    let others: Vec<String> = members
        .members
        .iter()
        .filter(|member| !member.myself && member.status.is_active())
        .map(|member| format!("{} at {}", member.name, member.addr.ip()))
        .collect();
    if others.is_empty() {
        return Ok(" on this node; no other node is alive".to_owned());
    }

    Ok(format!(
        " on this node; without --encrypt-key-file run the same command \
         on every other node too: {}",
        others.join(", ")
    ))
}
