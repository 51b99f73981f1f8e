//! Reads the names and settings that a NATS server must keep, or share with a joining one.

use std::{collections::BTreeSet, time::Duration};

use chronik_core::node::Endpoints;
use serde_json::{Value, json};

use super::connection::{Connection, Reply};
use crate::{
    default_endpoints::nats::ROUTE,
    driver::Fault,
    running_settings::{RunningSettings, SERVER_NAME, check_port},
};

/// Timeout for each of the two requests, which the local server answers itself.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(900);
/// A few accounts suffice to notice a configuration without them, and keep the gossiped value short.
const MAX_ACCOUNTS: usize = 8;

/// Reads the settings. Blocks that hold credentials or local paths are only named, in `required`.
pub(super) async fn read(mut server: Connection) -> Result<RunningSettings, Fault> {
    let varz = request(&mut server, "VARZ", json!({})).await?;
    let jsz = request(&mut server, "JSZ", json!({"accounts": true})).await?;

    // A default value becomes empty, and `own` and `shared` leave empty values out. `own` adds a setting that this
    // server must keep, and `shared` one that all servers must have in common.
    let domain = unless_default(&jsz["config"]["domain"], "");
    let system_account = unless_default(&varz["system_account"], "$SYS");
    let max_payload = unless_default(&varz["max_payload"], "1048576");
    let pool_size = unless_default(&varz["cluster"]["pool_size"], "3");
    Ok(RunningSettings::default()
        .own(SERVER_NAME, &server.info.server_name)
        .shared("cluster_name", &server.info.cluster)
        .shared("domain", domain)
        .shared("system_account", system_account)
        .shared("max_payload", max_payload)
        .shared("pool_size", pool_size)
        .shared("required", required_blocks(&varz, &jsz).join(",")))
}

/// Returns a string or an integer as text. The result is empty if the value is missing or equals `default`.
fn unless_default(value: &Value, default: &str) -> String {
    let text = match value.as_i64() {
        Some(number) => number.to_string(),
        None => value.as_str().unwrap_or_default().to_owned(),
    };
    if text == default { String::new() } else { text }
}

/// Lists the keys of the TLS and account blocks that a joining server must have too.
fn required_blocks(varz: &Value, jsz: &Value) -> Vec<String> {
    let mut keys = Vec::new();
    if varz["tls_required"] == true {
        keys.push("tls".to_owned());
    }
    if varz["cluster"]["tls_required"] == true {
        keys.push("cluster.tls".to_owned());
    }

    // The global account, `$G`, exists without a block.
    let accounts = jsz["account_details"].as_array().into_iter().flatten();
    let names: BTreeSet<_> = accounts
        .filter_map(|account| account["name"].as_str())
        .filter(|name| *name != "$G")
        .collect();
    for name in names.iter().take(MAX_ACCOUNTS) {
        keys.push(format!("accounts.{name}"));
    }
    keys
}

/// Checks that the agent announces the server's route port.
pub(super) async fn check(
    server: Result<Connection, Fault>,
    own: &Endpoints,
) -> Result<(), String> {
    let describe = |fault: Fault| format!("NATS {fault}");
    let mut server = server.map_err(describe)?;
    let varz = request(&mut server, "VARZ", json!({}))
        .await
        .map_err(describe)?;

    let port = varz["cluster"]["cluster_port"].as_u64();
    let Some(port) = port.and_then(|port| port.try_into().ok()) else {
        return Ok(());
    };
    check_port(&ROUTE, own, port)
}

async fn request(server: &mut Connection, report: &str, options: Value) -> Result<Value, Fault> {
    let subject = format!("$SYS.REQ.SERVER.{}.{report}", server.info.server_id);
    let reply: Reply<Value> = server.request(&subject, &options, REQUEST_TIMEOUT).await?;
    Ok(reply.data)
}
