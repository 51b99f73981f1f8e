//! The names and settings of a server in an adopted cluster, which the agents did not choose and so must read from it.
//!
//! The driver reads them, the agent stores them and announces them in a tag, and `exec` passes them to the templates as
//! `running`. A server that starts with them reports them in turn, so they outlive the original hosts.

use std::collections::BTreeMap;

use chronik_core::{
    membership::ReservedTag,
    node::{Endpoints, Tags, check_tag_value},
};
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};

use super::{error::ServerRequestError, kind::DefaultEndpoint};

/// The own setting with the server's name.
pub const SERVER_NAME: &str = "server_name";
/// The own setting with the server's numeric id, if its cluster lists members without addresses.
pub const NODE_ID: &str = "node_id";
/// The start of the comment in which a generated file repeats `running`, for the case that all agents lose their state.
pub const FILE_COMMENT: &str = "# Running settings: ";

pub(crate) type SettingsFuture<'a> = BoxFuture<'a, Result<RunningSettings, ServerRequestError>>;
pub type Values = BTreeMap<String, String>;

/// What a running server's configuration must keep. It is gossiped, so it must not hold secrets.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RunningSettings {
    #[serde(default, skip_serializing_if = "Values::is_empty")]
    pub shared: Values,
    #[serde(default, skip_serializing_if = "Values::is_empty")]
    pub own: Values,
}

impl RunningSettings {
    /// Adds a setting that all servers must have in common. An empty or unprintable value is left out.
    #[must_use]
    pub fn shared(mut self, key: &str, value: impl ToString) -> Self {
        insert_if_valid(&mut self.shared, key, value.to_string());
        self
    }

    /// Adds a setting that this server keeps for as long as it has its data. An empty or unprintable value is left out.
    #[must_use]
    pub fn own(mut self, key: &str, value: impl ToString) -> Self {
        insert_if_valid(&mut self.own, key, value.to_string());
        self
    }
}

fn insert_if_valid(values: &mut Values, key: &str, value: String) {
    if !value.is_empty() && check_tag_value(&value).is_ok() {
        values.insert(key.to_owned(), value);
    }
}

/// What an agent tells the others about its server.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Announcement {
    #[serde(flatten)]
    pub settings: RunningSettings,
    /// Why the server cannot be adopted, with the fix. Set only while the agent knows no cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
}

impl Announcement {
    /// Reads a member's announcement. It is empty if the tag is missing or unreadable.
    pub fn of(tags: &Tags) -> Self {
        ReservedTag::Settings
            .of(tags)
            .and_then(|value| serde_json::from_str(value).ok())
            .unwrap_or_default()
    }

    pub fn to_tag(&self) -> Option<String> {
        serde_json::to_string(self)
            .ok()
            .filter(|tag| *self != Self::default() && check_tag_value(tag).is_ok())
    }
}

/// Fails if the server listens on another `port` than its agent announces, which is where joining servers are sent.
pub(super) fn check_port(
    endpoint: &DefaultEndpoint,
    own: &Endpoints,
    port: u16,
) -> Result<(), String> {
    let Some((name, address)) = endpoint.of(own) else {
        return Ok(());
    };
    if address.ends_with(&format!(":{port}")) {
        return Ok(());
    }

    Err(format!(
        "the server's `{name}` port is {port}, but its agent announces {address}; start the agent \
         with --endpoint {name}=:{port}"
    ))
}
