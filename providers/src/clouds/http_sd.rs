//! Implements `provider=http`, which downloads an address list, such as that of Prometheus HTTP service discovery.

use std::{num::NonZeroU16, sync::Arc, time::Duration};

use async_trait::async_trait;
use reqwest::{Client, Url};
use tokio::sync::OnceCell;

use super::{
    api::{self, Api, ApiError},
    provider::parse_url,
    retry_after::Pauses,
};
use crate::{
    address_list,
    discover::{Cadence, Discover, DiscoverError, FailureKind, Seeds},
    registration::{Registration, Source},
    resolve_hosts::HostNameResolver,
    secret::{Secret, SecretSource},
    spec::{
        error::SpecError,
        keys::{Keys, Schema},
    },
};

const NAME: &str = "http";
const TOKEN_KEY: &str = "bearer_token";

/// This provider's entry in the registry.
pub(crate) const REGISTRATION: Registration = Registration {
    schema: &Schema {
        provider: NAME,
        keys: &["url", TOKEN_KEY, "port"],
        secrets: &[TOKEN_KEY],
    },
    read: |keys| Ok(Arc::new(HttpSpec::read(keys)?)),
};

/// Once formed, the cluster as a whole polls as often as one Prometheus server.
const CADENCE: Cadence = Cadence {
    floor: Duration::from_secs(2),
    settled: Duration::from_secs(60),
    rationed: true,
};

#[derive(Clone)]
struct HttpSpec {
    url: Url,
    token: Option<SecretSource>,
    /// A port that overrides the port of every address.
    port: Option<NonZeroU16>,
}

impl HttpSpec {
    fn read(mut keys: Keys) -> Result<Self, SpecError> {
        let url = keys.take_required("url", "url=https://inventory.example.com/targets")?;
        let url = parse_url(&keys, "url", &url)?;
        Ok(Self {
            url,
            token: SecretSource::take(&mut keys, TOKEN_KEY)?,
            port: keys.take_port()?,
        })
    }

    fn read_token(&self) -> Result<Option<Secret>, SpecError> {
        self.token
            .as_ref()
            .map(|token| token.read(TOKEN_KEY))
            .transpose()
    }
}

impl Source for HttpSpec {
    fn connect(&self, default_port: u16) -> Result<Box<dyn Discover>, SpecError> {
        self.read_token()?;
        let resolver = HostNameResolver::new(default_port);
        Ok(Box::new(Provider {
            spec: self.clone(),
            client: OnceCell::new(),
            pauses: Pauses::default(),
            resolver,
        }))
    }
}

struct Provider {
    spec: HttpSpec,
    client: OnceCell<Client>,
    pauses: Pauses,
    resolver: HostNameResolver,
}

impl Provider {
    /// Downloads the address list and resolves the names in it.
    async fn poll(&self) -> Result<Seeds, ApiError> {
        let api = self.api().await?;
        let body = api.get(self.spec.url.clone()).await?;

        // Problems and warnings quote the response, which may echo the token.
        let invalid = |problem: &str| {
            let message = format!("the response {}", api.quote(problem));
            ApiError::new(FailureKind::Unavailable, message)
        };
        if body.len() > address_list::MAX_DOCUMENT_BYTES {
            return Err(invalid("is larger than 4 MiB"));
        }
        let redact = |entry: &str| api.quote(entry);
        let mut seeds = address_list::seeds(&body, self.spec.port, &self.resolver, &redact)
            .await
            .map_err(|problem| invalid(&problem))?;

        for warning in &mut seeds.warnings {
            *warning = api.quote(warning);
        }
        Ok(seeds)
    }

    /// Returns the API for one poll, with the token read again.
    async fn api(&self) -> Result<Api, ApiError> {
        let rejected = |message| ApiError::new(FailureKind::Rejected, message);
        let client = self
            .client
            .get_or_try_init(async || api::client())
            .await
            .map_err(rejected)?;
        let token = self
            .spec
            .read_token()
            .map_err(|error| rejected(error.to_string()))?;

        let refresh_seconds = CADENCE.settled.as_secs().to_string();
        Ok(Api {
            client: client.clone(),
            name: "the HTTP endpoint",
            permission: "access to the URL for the bearer_token",
            base: self.spec.url.clone(),
            token,
            pauses: self.pauses.clone(),
            header: Some(("X-Prometheus-Refresh-Interval-Seconds", refresh_seconds)),
        })
    }
}

#[async_trait]
impl Discover for Provider {
    async fn discover(&self) -> Result<Seeds, DiscoverError> {
        self.poll().await.map_err(|error| DiscoverError {
            provider: NAME,
            kind: error.kind,
            message: error.message,
        })
    }

    fn cadence(&self) -> Cadence {
        CADENCE
    }
}
