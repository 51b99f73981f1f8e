//! Implements `provider=digitalocean`, which finds Droplets by tag and region, with go-discover's keys.

use std::sync::Arc;

use async_trait::async_trait;
use reqwest::Url;
use serde::Deserialize;
use serde_json::Value;

use super::{
    api::{Api, ApiError, Page},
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
        provider: DigitalOcean::PROVIDER,
        keys: &["tag_name", "region", "api_token", "endpoint", "port"],
        secrets: &["api_token"],
    },
    read: provider::read::<DigitalOcean>,
};

#[derive(Clone)]
struct DigitalOcean {
    tag: Option<String>,
    region: Option<String>,
    token: ApiToken,
}

#[derive(Deserialize)]
struct Droplets {
    droplets: Vec<Droplet>,
    #[serde(default)]
    links: Value,
    #[serde(default)]
    meta: Value,
}

#[derive(Deserialize)]
struct Droplet {
    id: u64,
    status: String,
    created_at: Option<String>,
    region: Region,
    networks: Networks,
}

#[derive(Deserialize)]
struct Region {
    slug: String,
}

#[derive(Deserialize)]
struct Networks {
    #[serde(default)]
    v4: Vec<Network>,
}

#[derive(Deserialize)]
struct Network {
    ip_address: String,
    r#type: String,
}

impl Page for Droplets {
    fn total(&self) -> Option<u64> {
        self.meta["total"].as_u64()
    }

    fn next(&self, _: &Url) -> Option<String> {
        self.links["pages"]["next"].as_str().map(str::to_owned)
    }
}

#[async_trait]
impl Cloud for DigitalOcean {
    const PROVIDER: &'static str = "digitalocean";
    const API: &'static str = "DigitalOcean";
    const ENDPOINT: &'static str = "https://api.digitalocean.com";
    const PERMISSION: &'static str = "the scopes droplet:read and tag:read";

    fn read(keys: &mut Keys) -> Result<Self, SpecError> {
        let tag = keys.take_optional("tag_name");
        let region = keys.take_optional("region");
        if tag.is_none() && region.is_none() {
            return Err(keys.missing("tag_name", "tag_name=TAG"));
        }

        Ok(Self {
            tag,
            region,
            token: ApiToken::take(keys, None)?,
        })
    }

    fn check_secrets(&self) -> Result<(), SpecError> {
        self.token.read().map(drop)
    }

    fn token_source(&self, _: &Url) -> Result<Arc<dyn TokenSource>, String> {
        Ok(Arc::new(self.token.clone()))
    }

    /// Lists the private IPv4 addresses of the matching droplets. Those that are not active are no seeds, but are counted, so that
    /// an inventory of all hosts can tell that it is incomplete.
    async fn list(&self, api: &Api) -> Result<Listing, ApiError> {
        let mut parameters = vec![("per_page", "200")];
        if let Some(tag) = self.tag.as_deref() {
            parameters.push(("tag_name", tag));
        }
        let url = api.url(&["v2", "droplets"], &parameters);
        let pages = api.pages::<Droplets>(url).await?;

        let mut listing = Listing::default();
        for droplet in pages.iter().flat_map(|page| &page.droplets) {
            let region = &droplet.region.slug;
            if self.region.as_ref().is_some_and(|wanted| wanted != region) {
                continue;
            }

            let mut networks = droplet.networks.v4.iter();
            let private_network = networks.find(|network| network.r#type == "private");
            let address = private_network.map(|network| network.ip_address.as_str());
            let instance = instance(&droplet.id.to_string(), &droplet.status, Some(region));
            let created = droplet.created_at.as_deref();
            listing.add_machine(Self::PROVIDER, address, instance, created);
        }
        Ok(listing)
    }
}
