//! Reads the names and settings that a NATS server must keep, or share with a joining one.

use std::{collections::BTreeSet, time::Duration};

use chronik_core::node::Endpoints;
use serde_json::{Value, json};

use super::connection::{Connection, Reply};
use crate::servers::{
    driver::Fault,
    kind::Kind,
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
    let text = |value: &Value, default: &str| {
        let text = value
            .as_str()
            .map(str::to_owned)
            .or_else(|| value.as_i64().map(|it| it.to_string()));
        text.filter(|text| text != default).unwrap_or_default()
    };
    let accounts = jsz["account_details"].as_array().into_iter().flatten();
    let accounts: BTreeSet<_> = accounts
        .filter_map(|it| it["name"].as_str())
        .filter(|it| *it != "$G")
        .collect();
    let accounts = accounts
        .iter()
        .take(MAX_ACCOUNTS)
        .map(|name| format!("accounts.{name}"));
    let tls = [("tls", &varz), ("cluster.tls", &varz["cluster"])];
    let tls = tls
        .iter()
        .filter(|(_, block)| block["tls_required"] == true)
        .map(|(key, _)| (*key).to_owned());
    Ok(RunningSettings::default()
        .own(SERVER_NAME, &server.info.server_name)
        .shared("cluster_name", &server.info.cluster)
        .shared("domain", text(&jsz["config"]["domain"], ""))
        .shared("system_account", text(&varz["system_account"], "$SYS"))
        .shared("max_payload", text(&varz["max_payload"], "1048576"))
        .shared("pool_size", text(&varz["cluster"]["pool_size"], "3"))
        .shared(
            "required",
            tls.chain(accounts).collect::<Vec<_>>().join(","),
        ))
}

/// Checks that the agent announces the server's route port.
pub(super) async fn check(
    server: Result<Connection, Fault>,
    own: &Endpoints,
) -> Result<(), String> {
    let varz = async { request(&mut server?, "VARZ", json!({})).await };
    let varz = varz.await.map_err(|fault| format!("NATS {fault}"))?;
    let port = varz["cluster"]["cluster_port"]
        .as_u64()
        .and_then(|port| port.try_into().ok());
    port.map_or(Ok(()), |port| {
        check_port(&Kind::Nats.facts().endpoints[1], own, port)
    })
}

async fn request(server: &mut Connection, report: &str, options: Value) -> Result<Value, Fault> {
    let subject = format!("$SYS.REQ.SERVER.{}.{report}", server.info.server_id);
    Ok(server
        .request::<Reply<Value>>(&subject, &options, REQUEST_TIMEOUT)
        .await?
        .data)
}
