//! Reads the names and settings that a RabbitMQ node must keep, or share with a joining one.

use chronik_core::node::Endpoints;

use super::erlang_eval::Node;
use crate::{
    driver::Fault,
    kind::Kind,
    running_settings::{RunningSettings, check_port},
};

/// Lists the plain and the TLS client ports. A listener is a port, or a tuple with the port in second place.
const CLIENT_PORTS: &str = "[[if is_tuple(L) -> element(2, L); true -> L end \
     || L <- application:get_env(rabbit, Key, [])] || Key <- [tcp_listeners, ssl_listeners]].";

/// Reads the settings of the node whose inter-node port is `port`.
pub(super) async fn read(mut node: Node, port: u16) -> Result<RunningSettings, Fault> {
    let (plain, _) = client_ports(&mut node).await?;
    let (prefix, host) = node.name.split_once('@').unwrap_or_default();
    Ok(RunningSettings::default()
        .shared("node_prefix", prefix)
        .shared(
            "node_names",
            if host.contains('.') { "long" } else { "short" },
        )
        .shared("dist_port", port)
        .shared("scheme", if plain.is_empty() { "amqps" } else { "amqp" }))
}

/// Checks that the agent announces one of the node's client ports. Passes if the node has none.
pub(super) async fn check(node: Result<Node, Fault>, own: &Endpoints) -> Result<(), String> {
    let describe = |fault: Fault| format!("RabbitMQ {fault}");
    let mut node = node.map_err(describe)?;
    let (plain, secure) = client_ports(&mut node).await.map_err(describe)?;

    // If no port matches, the error is that for the last one.
    let client_endpoint = &Kind::RabbitMq.properties().endpoints[1];
    let mut result = Ok(());
    for port in secure.into_iter().chain(plain) {
        result = check_port(client_endpoint, own, port);
        if result.is_ok() {
            break;
        }
    }
    result
}

async fn client_ports(node: &mut Node) -> Result<(Vec<u16>, Vec<u16>), Fault> {
    node.evaluate(CLIENT_PORTS, &()).await
}
