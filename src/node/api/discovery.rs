//! Defines the response to `GET /v1/discovery`, which lists what each seed provider has found.

use std::{collections::BTreeMap, net::SocketAddr};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::time::Time;

/// The response to `GET /v1/discovery`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Discovery {
    /// The change index for long polling. It increases whenever a provider's state changes.
    pub index: u64,
    /// One entry per `--retry-join` flag, in the order given.
    pub providers: Vec<Provider>,
}

/// The latest result and polling state of one seed provider.
// This mirrors `snapshot::ProviderReport`, which holds monotonic instants and durations instead of wall-clock times. A
// shared generic type would need three type parameters and another name for `took_s`, and would be longer than both.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Provider {
    /// The provider name, as in `provider=NAME`.
    pub provider: String,
    /// The full provider spec, with secrets masked.
    pub spec: String,
    /// The addresses returned by the last successful poll.
    pub addrs: Vec<SocketAddr>,
    /// The cloud instance behind each address; absent if the provider has no instance details.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub instances: BTreeMap<SocketAddr, Instance>,
    /// The time of the last successful poll.
    pub answered: Option<Time>,
    /// Duration of the last poll in seconds.
    pub took_s: Option<f64>,
    /// Non-fatal problems that the provider reported along with the addresses.
    pub warnings: Vec<String>,
    /// The error of the last poll, if it failed.
    pub error: Option<String>,
    /// Number of polls that have failed in a row.
    pub failures: u32,
    /// Number of polls so far.
    pub polls: u64,
    /// The time of the next poll.
    pub next: Option<Time>,
}

/// A cloud instance, as reported by a seed provider.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Instance {
    /// The provider's id for the instance.
    pub id: String,
    /// The instance state, as the provider names it.
    pub state: String,
    /// The availability zone.
    pub zone: Option<String>,
}

impl From<&chronik_providers::Instance> for Instance {
    fn from(instance: &chronik_providers::Instance) -> Self {
        Self {
            id: instance.id.clone(),
            state: instance.state.clone(),
            zone: instance.zone.clone(),
        }
    }
}
