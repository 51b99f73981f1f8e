//! Simulates operators, who send reports and directives to agents and repair what a fault program has left behind.

use serde_json::json;

use crate::{history::poll_agent, host::NemesisHost, http::request_agent};

/// Derives an id that no cluster has from a random number.
pub(crate) fn wrong_id(number: u64) -> String {
    uuid::Uuid::from_u64_pair(number, number.rotate_left(7)).to_string()
}

/// Reports that this server belongs to a cluster that does not exist.
pub(crate) fn report_wrong_cluster(node: &NemesisHost, number: u64) -> String {
    let body = json!({ "cluster_id": wrong_id(number), "adopt": true });
    send_request(node, "PUT", "/v1/bootstrap/established", &body.to_string())
}

/// Reports, truthfully, that the cluster this agent knows is established.
pub(crate) fn report(node: &NemesisHost) -> String {
    match poll_agent(&node.socket()) {
        Ok(status)
            if matches!(status.decision.as_str(), "bootstrap" | "resume")
                && node.disks.holds_data() =>
        {
            let body = json!({ "cluster_id": status.cluster });
            send_request(node, "PUT", "/v1/bootstrap/established", &body.to_string())
        }
        Ok(status) => format!(
            "not reported: decision {}, server holds data: {}",
            status.decision,
            node.disks.holds_data()
        ),
        Err(error) => format!("not reported: {error}"),
    }
}

/// Retracts a report.
pub(crate) fn retract(node: &NemesisHost) -> String {
    send_request(node, "DELETE", "/v1/bootstrap/established", "")
}

/// Resolves a conflict by naming the cluster to keep.
pub(crate) fn resolve(node: &NemesisHost, keep: &str) -> String {
    send_request(
        node,
        "POST",
        "/v1/bootstrap/resolve",
        &json!({ "keep": keep }).to_string(),
    )
}

/// Retires a cluster.
pub(crate) fn retire_cluster(node: &NemesisHost, cluster: &str) -> String {
    send_request(
        node,
        "POST",
        "/v1/bootstrap/reset",
        &json!({ "cluster_id": cluster }).to_string(),
    )
}

/// Resets an agent to a new id, as an agent that can no longer vote advises.
pub(crate) fn reset_agent(node: &NemesisHost) -> String {
    send_request(node, "POST", "/v1/bootstrap/reset", "{}")
}

/// Sends a request to an agent; returns the status and any error detail, or the connection error.
fn send_request(node: &NemesisHost, method: &str, path: &str, body: &str) -> String {
    match request_agent(&node.socket(), method, path, body) {
        Ok((200, _)) => "200".to_owned(),
        Ok((status, answer)) => {
            format!("{status} {}", answer["detail"].as_str().unwrap_or_default())
        }
        Err(error) => error,
    }
}

/// Returns true if the agent accepted the request.
pub(crate) fn is_accepted(answer: &str) -> bool {
    answer == "200"
}
