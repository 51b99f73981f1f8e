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
    discover::{Cadence, Discover},
    failure::Failure,
    registration::{Registration, Source},
    resolve_hosts::HostNameResolver,
    secret::{Secret, SecretSource},
    seeds::{DiscoverError, FailureKind, Seeds},
    spec::{
        REDACTED,
        error::SpecError,
        keys::{Keys, Schema},
    },
};

const NAME: &str = "http";
const TOKEN_KEY: &str = "bearer_token";
/// A token of this length does not occur in a host's name by chance.
const MIN_DISTINCT_TOKEN_BYTES: usize = 20;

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
    async fn poll(&self) -> Result<Seeds, Failure> {
        let api = self.api().await?;
        let mut body = api.get(self.spec.url.clone()).await?;

        // Problems and warnings quote the response, in which a token may appear only after decoding.
        let invalid = |problem: &str| format!("the response {}", api.quote(problem));
        if body.len() > address_list::MAX_DOCUMENT_BYTES {
            return Err(invalid("is larger than 4 MiB").into());
        }

        if let Some(token) = &api.token {
            body = without_token(&body, token.expose());
        }
        let redact = |entry: &str| api.quote(entry);
        let mut lookup = address_list::seeds(&body, self.spec.port, &self.resolver, &redact)
            .await
            .map_err(|error| error.map_message(invalid))?;

        for warning in &mut lookup.warnings {
            *warning = api.quote(warning);
        }
        Ok(lookup)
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
        self.poll()
            .await
            .map_err(|failure| failure.in_provider(NAME))
    }

    fn cadence(&self) -> Cadence {
        CADENCE
    }
}

impl From<ApiError> for Failure {
    fn from(error: ApiError) -> Self {
        Self {
            kind: error.kind,
            ..error.message.into()
        }
    }
}

/// Removes an echoed token from a response, before the parser can split it or look it up as a host name. A token that
/// could be part of a listed address is removed only where it follows `Bearer`.
fn without_token(body: &[u8], token: &str) -> Vec<u8> {
    let is_address_char = |char: char| char.is_ascii_alphanumeric() || "-_.:".contains(char);
    let may_be_in_address =
        token.len() < MIN_DISTINCT_TOKEN_BYTES && token.chars().all(is_address_char);
    let echo = if may_be_in_address {
        format!("Bearer {token}")
    } else {
        token.to_owned()
    };

    let mut cleaned = Vec::new();
    for chunk in body.utf8_chunks() {
        cleaned.extend(chunk.valid().replace(&echo, REDACTED).bytes());
        cleaned.extend(chunk.invalid());
    }
    cleaned
}
