//! Implements `provider=hcloud`, which finds Hetzner Cloud servers by label.

use std::sync::Arc;

use async_trait::async_trait;
use reqwest::Url;
use serde::Deserialize;
use serde_json::Value;

use super::{
    api::{Api, ApiError, Page, with_parameter},
    listing::{Listing, instance},
    provider::{self, Cloud},
    token::{ApiToken, TokenSource},
};
use crate::{
    registration::Registration,
    spec::{
        error::SpecError,
        keys::{Keys, Schema},
    },
};

/// This provider's entry in the registry.
pub(crate) const REGISTRATION: Registration = Registration {
    schema: &Schema {
        provider: Hetzner::PROVIDER,
        keys: &[
            "label_selector",
            "location",
            "address_type",
            "api_token",
            "endpoint",
            "port",
        ],
        secrets: &["api_token"],
    },
    read: provider::read::<Hetzner>,
};

/// The values of `address_type`, each with the JSON pointer to that address in a server. The first is the default.
const ADDRESS_TYPES: [(&str, &str); 2] = [
    ("private_v4", "/private_net/0/ip"),
    ("public_v4", "/public_net/ipv4/ip"),
];

#[derive(Clone)]
struct Hetzner {
    selector: Option<String>,
    location: Option<String>,
    address_pointer: &'static str,
    token: ApiToken,
}

#[derive(Deserialize)]
struct Servers {
    servers: Vec<Server>,
    #[serde(default)]
    meta: Value,
}

#[derive(Deserialize)]
struct Server {
    id: u64,
    status: String,
    #[serde(flatten)]
    details: Value,
}

impl Page for Servers {
    fn total(&self) -> Option<u64> {
        self.meta["pagination"]["total_entries"].as_u64()
    }

    fn next(&self, current: &Url) -> Option<String> {
        let page = self.meta["pagination"]["next_page"].as_u64()?;
        Some(with_parameter(current, "page", &page.to_string()).into())
    }
}

#[async_trait]
impl Cloud for Hetzner {
    const PROVIDER: &'static str = "hcloud";
    const API: &'static str = "Hetzner Cloud";
    const ENDPOINT: &'static str = "https://api.hetzner.cloud";
    const PERMISSION: &'static str = "the permission Read in the project";

    fn read(keys: &mut Keys) -> Result<Self, SpecError> {
        Ok(Self {
            selector: keys.take_optional("label_selector"),
            location: keys.take_optional("location"),
            address_pointer: keys.take_choice("address_type", &ADDRESS_TYPES)?,
            token: ApiToken::take(keys, Some("HCLOUD_TOKEN"))?,
        })
    }

    fn check_secrets(&self) -> Result<(), SpecError> {
        self.token.read().map(drop)
    }

    fn token_source(&self, _: &Url) -> Result<Arc<dyn TokenSource>, String> {
        Ok(Arc::new(self.token.clone()))
    }

    /// Lists the matching servers' addresses of the selected type. Those that are not running are no seeds, but are counted, so that
    /// an inventory of all hosts can tell that it is incomplete.
    async fn list(&self, api: &Api) -> Result<Listing, ApiError> {
        let mut parameters = vec![("per_page", "50")];
        if let Some(selector) = self.selector.as_deref() {
            parameters.push(("label_selector", selector));
        }
        let url = api.url(&["v1", "servers"], &parameters);
        let pages = api.pages::<Servers>(url).await?;

        let mut listing = Listing::default();
        for server in pages.iter().flat_map(|page| &page.servers) {
            let text_at = |pointer| server.details.pointer(pointer).and_then(Value::as_str);
            let location = text_at("/location/name");
            if self.location.is_some() && self.location.as_deref() != location {
                continue;
            }

            let instance = instance(&server.id.to_string(), &server.status, location);
            let address = text_at(self.address_pointer);
            listing.add_machine(Self::PROVIDER, address, instance, text_at("/created"));
        }
        Ok(listing)
    }
}
