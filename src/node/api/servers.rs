//! Defines the responses of `/v1/servers`, which lists the servers for their clients.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::Serialize;

use crate::services::server_list::ServerList;

/// The response to `GET /v1/servers`.
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct Servers {
    /// The change index for long polling.
    pub(crate) index: u64,
    #[serde(flatten)]
    pub(crate) list: ServerList,
}

/// One server, in the format of Prometheus's HTTP service discovery.
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct TargetGroup {
    /// The address to scrape, as `HOST:PORT`.
    pub(crate) targets: Vec<String>,
    /// Labels for relabelling. Their names start with `__meta_chronik_`.
    pub(crate) labels: BTreeMap<String, String>,
}
