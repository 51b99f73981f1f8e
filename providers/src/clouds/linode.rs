//! Implements `provider=linode`, which finds Linodes by tag and region, with go-discover's keys.

use std::sync::Arc;

use async_trait::async_trait;
use futures_util::future::try_join_all;
use reqwest::{StatusCode, Url};
use serde::Deserialize;
use serde_json::{Map, Value};

use super::{
    api::{Api, ApiError, Page, with_parameter},
    listing::{Listing, instance},
    provider::{self, Cloud},
    token::{ApiToken, TokenSource},
};
use crate::{
    host_state::HostState,
    registration::Registration,
    spec::{
        error::SpecError,
        keys::{Keys, Schema},
    },
};

/// This provider's entry in the registry.
pub(crate) const REGISTRATION: Registration = Registration {
    schema: &Schema {
        provider: Linode::PROVIDER,
        keys: &[
            "tag_name",
            "region",
            "address_type",
            "api_token",
            "endpoint",
            "port",
        ],
        secrets: &["api_token"],
    },
    read: provider::read::<Linode>,
};

/// The values of `address_type`, each with the JSON pointer to those addresses in a Linode's networking information. The
/// first is the default.
const ADDRESS_TYPES: [(&str, &str); 5] = [
    ("private_v4", "/ipv4/private"),
    ("public_v4", "/ipv4/public"),
    ("vpc_v4", "/ipv4/vpc"),
    ("private_v6", "/ipv6/link_local"),
    ("public_v6", "/ipv6/slaac"),
];
/// Number of Linodes whose addresses are requested at once.
const CONCURRENT_REQUESTS: usize = 8;
/// Number of stopped Linodes whose addresses are requested. The oldest come first, because they hold up a bootstrap.
const MAX_STOPPED_LOOKUPS: usize = 32;

#[derive(Clone)]
struct Linode {
    /// The value of the header `X-Filter`.
    filter: String,
    address_pointer: &'static str,
    token: ApiToken,
}

#[derive(Deserialize)]
struct Machines {
    data: Vec<Machine>,
    page: u32,
    pages: u32,
    results: Option<u64>,
}

#[derive(Deserialize)]
struct Machine {
    id: u64,
    status: String,
    /// In UTC, but without a zone.
    created: Option<String>,
    region: String,
}

/// Returns the first address in one entry or a list of them. The list of VPC addresses also has ranges, and the
/// addresses of inactive configurations.
fn first_address(entries: &Value) -> Option<&str> {
    let entries = entries
        .as_array()
        .map_or(std::slice::from_ref(entries), Vec::as_slice);
    entries
        .iter()
        .filter(|entry| entry["active"] != false)
        .find_map(|entry| entry["address"].as_str())
}

/// Returns a Linode's networking information, or `None` if it was deleted after it was listed.
async fn network(api: &Api, machine: &Machine) -> Result<Option<Value>, ApiError> {
    let id = machine.id.to_string();
    let url = api.url(&["v4", "linode", "instances", &id, "ips"], &[]);
    let error = match api.json(url).await {
        Ok(network) => return Ok(Some(network)),
        Err(error) => error,
    };

    let is_from_linode = error.body["errors"].is_array();
    if error.status == Some(StatusCode::NOT_FOUND) && is_from_linode {
        return Ok(None);
    }
    Err(error)
}

impl Page for Machines {
    fn total(&self) -> Option<u64> {
        self.results
    }

    fn next(&self, current: &Url) -> Option<String> {
        if self.page >= self.pages {
            return None;
        }
        let next_page = (self.page + 1).to_string();
        Some(with_parameter(current, "page", &next_page).into())
    }
}

#[async_trait]
impl Cloud for Linode {
    const PROVIDER: &'static str = "linode";
    const API: &'static str = "Linode";
    const ENDPOINT: &'static str = "https://api.linode.com";
    const PERMISSION: &'static str = "the scope linodes:read_only";

    fn read(keys: &mut Keys) -> Result<Self, SpecError> {
        let mut filter = Map::new();
        if let Some(region) = keys.take_optional("region") {
            filter.insert("region".to_owned(), Value::String(region));
        }
        if let Some(tag) = keys.take_optional("tag_name") {
            filter.insert("tags".to_owned(), Value::String(tag));
        }

        Ok(Self {
            filter: Value::from(filter).to_string(),
            address_pointer: keys.take_choice("address_type", &ADDRESS_TYPES)?,
            token: ApiToken::take(keys, Some("LINODE_TOKEN"))?,
        })
    }

    fn check_secrets(&self) -> Result<(), SpecError> {
        self.token.read().map(drop)
    }

    fn token_source(&self, _: &Url) -> Result<Arc<dyn TokenSource>, String> {
        Ok(Arc::new(self.token.clone()))
    }

    /// Lists the matching Linodes' addresses of the selected type. Those that are not running are no seeds, but are counted, so that
    /// an inventory of all hosts can tell that it is incomplete.
    async fn list(&self, api: &Api) -> Result<Listing, ApiError> {
        let filtered_api = Api {
            header: Some(("X-Filter", self.filter.clone())),
            ..api.clone()
        };
        let url = api.url(&["v4", "linode", "instances"], &[("page_size", "500")]);
        let pages = filtered_api.pages::<Machines>(url).await?;

        let (mut machines, mut stopped): (Vec<_>, Vec<_>) = pages
            .into_iter()
            .flat_map(|page| page.data)
            .partition(|machine| HostState::of(Self::PROVIDER, &machine.status).may_run());
        stopped.sort_by(|one, other| one.created.cmp(&other.created));

        let mut listing = Listing::default();
        listing.stopped = stopped.len().saturating_sub(MAX_STOPPED_LOOKUPS);
        machines.extend(stopped.into_iter().take(MAX_STOPPED_LOOKUPS));

        // The addresses of each Linode take a request of their own.
        for batch in machines.chunks(CONCURRENT_REQUESTS) {
            let networks = try_join_all(batch.iter().map(|machine| network(api, machine))).await?;
            for (machine, network) in batch.iter().zip(&networks) {
                // A Linode has no networking information if it was deleted after it was listed.
                let Some(network) = network else { continue };
                let address = network
                    .pointer(self.address_pointer)
                    .and_then(first_address);
                let id = machine.id.to_string();
                let instance = instance(&id, &machine.status, Some(&machine.region));
                let created = machine.created.as_ref().map(|time| format!("{time}Z"));
                listing.add_machine(Self::PROVIDER, address, instance, created.as_deref());
            }
        }
        Ok(listing)
    }
}
