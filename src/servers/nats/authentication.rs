//! The passwords that `exec` derives from `--server-secret-file`, and the checks that a new server is not left open.

use std::time::Duration;

use chronik_core::node::Endpoints;
use data_encoding::HEXLOWER;
use futures_util::future::join_all;
use serde_json::Value;
use sha2::{Digest as _, Sha256};
use tokio::time::timeout;

use super::config_parser::NatsConfigOutline;
use crate::{
    client::{line_protocol::LineConnection, url::Url},
    default_endpoints::nats::ROUTE,
    launch::{config_merge::ConfigMergeContext, error::ExecError, setting_origin::config_error},
};

/// The account of the clients in the template.
pub(super) const CLIENT_ACCOUNT: &str = "APP";
/// The agent's user in that account. With its own name, it cannot be a client's user in another account.
pub(super) const AGENT_USER: &str = "chronik-agent-app";
/// A server sends its `INFO` as soon as it accepts a route, unless it waits for a TLS handshake.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

/// Returns the template's variables. The routes' password is a hash, because it must fit into a URL.
pub(super) fn template_values(password: String) -> Vec<(&'static str, String)> {
    let route_password = HEXLOWER.encode(&Sha256::digest(format!("nats-route:{password}")));
    vec![("password", password), ("route_password", route_password)]
}

/// Fails if a server would found a cluster that accepts any client or any route.
pub(super) fn require(
    context: &ConfigMergeContext<'_>,
    config: &NatsConfigOutline,
) -> Result<(), ExecError> {
    if !context.needs_authentication()? {
        return Ok(());
    }

    let checks_routes = config.get(&["cluster.authorization", "cluster.tls"]);
    let open_port = if !checks_clients(context, config) {
        "client"
    } else if checks_routes.is_none() {
        "route"
    } else {
        return Ok(());
    };
    Err(config_error(
        format!("the new NATS cluster would accept any {open_port}"),
        "give the agent --server-secret-file, and give any `accounts` block of yours an account \
         for the clients; if you protect NATS in another way, add --set authentication=own",
    ))
}

/// An `authorization` block does not count: before 2.9.23, NATS ignores it if the only account is the system account.
fn checks_clients(context: &ConfigMergeContext<'_>, config: &NatsConfigOutline) -> bool {
    let verifies_certificates = [
        config.get(&["tls.verify"]),
        config.get(&["tls.verify_and_map"]),
        context.launch.flag(&["tlsverify"]),
    ]
    .into_iter()
    .flatten()
    .any(|setting| ["true", "yes", "on"].contains(&setting.value.to_lowercase().as_str()));

    // One of the accounts is the system account.
    verifies_certificates || config.count_keys_in("accounts") > 1
}

/// Returns the reason why an empty server must not join the `others`: it differs from them in having a password.
pub(super) async fn mismatch(
    local: &Url,
    has_secret: bool,
    others: &[Endpoints],
) -> Option<String> {
    let probes = others
        .iter()
        .map(|other| timeout(PROBE_TIMEOUT, requires_password(local, other)));
    let answers: Vec<bool> = join_all(probes)
        .await
        .into_iter()
        .flatten()
        .flatten()
        .collect();
    // One match suffices, because another cluster's server may have taken a member's address.
    if answers.is_empty() || answers.contains(&has_secret) {
        return None;
    }

    let reason = if has_secret {
        "the NATS cluster was created without a password; restart the agent without \
         --server-secret-file, and then `exec`"
    } else {
        "the NATS cluster has a password; restart the agent with the same --server-secret-file as \
         the others, and then `exec`"
    };
    Some(reason.to_owned())
}

/// Reads from a server's route port whether it requires a password. Returns `None` if it does not say.
async fn requires_password(local: &Url, server: &Endpoints) -> Option<bool> {
    let (_, address) = ROUTE.of(server)?;
    let url = format!("{}://{address}", local.schemes.plain);
    let url = Url::read(&url, local.schemes).ok()?;

    let mut lines = LineConnection::open(&url).await.ok()?;
    let line = lines.line().await.ok()?;
    let info: Value = serde_json::from_str(line.strip_prefix("INFO ")?).ok()?;
    Some(info["auth_required"] == true)
}
