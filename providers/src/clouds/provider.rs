//! Turns a [`Cloud`] into a provider: keeps its credentials between polls, and renews them after a rejection.

use std::{collections::BTreeMap, num::NonZeroU16, sync::Arc, time::Duration};

use async_trait::async_trait;
use futures_util::future::join_all;
use reqwest::{Client, Url};
use tokio::{sync::watch, time::timeout};

use super::{
    api::{self, Api, ApiError},
    listing::Listing,
    retry_after::Pauses,
    token::TokenSource,
};
use crate::{
    discover::{Cadence, Discover, InstanceState, ListKind, Presence},
    registration::Source,
    seeds::{DiscoverError, FailureKind, Seeds},
    spec::{REDACTED, error::SpecError, keys::Keys},
};

/// As for AWS: all agents share the account's rate limit.
const CADENCE: Cadence = Cadence {
    floor: Duration::from_secs(15),
    settled: Duration::from_secs(300),
    rationed: true,
};
/// Timeout for getting a token. The credential libraries retry for much longer.
const TOKEN_TIMEOUT: Duration = Duration::from_secs(10);

/// The validated keys of a spec for one cloud, and the requests that they lead to.
#[async_trait]
pub(super) trait Cloud: Clone + Send + Sync + 'static {
    /// The name in `provider=NAME`.
    const PROVIDER: &'static str;
    /// The API's name in messages.
    const API: &'static str;
    /// The default of `endpoint`.
    const ENDPOINT: &'static str;
    /// The permission that the requests need.
    const PERMISSION: &'static str;
    /// True if [`Self::presence`] is implemented.
    const CONFIRMS_TERMINATION: bool = false;

    /// Parses the keys other than `endpoint` and `port`.
    fn read(keys: &mut Keys) -> Result<Self, SpecError>;

    /// Reads the secrets that the spec refers to, so that a missing one is reported at startup.
    fn check_secrets(&self) -> Result<(), SpecError>;

    /// Finds the credentials for the API at `endpoint`.
    fn token_source(&self, endpoint: &Url) -> Result<Arc<dyn TokenSource>, String>;

    /// Lists the machines that match the spec.
    async fn list(&self, api: &Api) -> Result<Listing, ApiError>;

    /// Looks up one machine by the id that [`Self::list`] gives it.
    async fn presence(&self, _api: &Api, _id: &str) -> Result<Presence, ApiError> {
        Ok(Presence::Unknown)
    }

    /// Returns true if the cloud states that the machine with this id is running.
    async fn is_running(&self, _api: &Api, _id: &str) -> Result<bool, ApiError> {
        Ok(false)
    }
}

/// Parses a spec for the cloud `C`.
pub(super) fn read<C: Cloud>(mut keys: Keys) -> Result<Arc<dyn Source>, SpecError> {
    let endpoint = keys
        .take_optional("endpoint")
        .unwrap_or_else(|| C::ENDPOINT.to_owned());
    let endpoint = parse_url(&keys, "endpoint", &endpoint)?;
    Ok(Arc::new(CloudSpec {
        cloud: C::read(&mut keys)?,
        endpoint,
        port: keys.take_port()?,
    }))
}

/// Parses the value of `key` as an HTTP URL. Specs are printed, so it must not contain a password.
pub(super) fn parse_url(keys: &Keys, key: &'static str, text: &str) -> Result<Url, SpecError> {
    if let Ok(url) = Url::parse(text) {
        let is_http = matches!(url.scheme(), "http" | "https");
        let has_credentials = !url.username().is_empty() || url.password().is_some();
        if is_http && !has_credentials {
            return Ok(url);
        }
    }

    // Even an invalid URL may have a password before its `@`, so it is not quoted.
    if text.contains('@') {
        let remedy = "contains a user name or password: use a token instead";
        return Err(keys.bad_value(key, REDACTED, remedy));
    }
    let remedy = "is not a valid URL: write https://HOST[:PORT][/PATH] or http://…";
    Err(keys.bad_value(key, text, remedy))
}

/// Splits an instance id into the segments of a URL path. The id comes from another agent, so it is validated.
pub(super) fn id_segments(id: &str) -> Vec<&str> {
    let segments: Vec<_> = id.split('/').collect();
    if segments
        .iter()
        .any(|segment| matches!(*segment, "" | "." | ".."))
    {
        Vec::new()
    } else {
        segments
    }
}

#[derive(Clone)]
struct CloudSpec<C> {
    cloud: C,
    endpoint: Url,
    port: Option<NonZeroU16>,
}

impl<C: Cloud> Source for CloudSpec<C> {
    fn connect(&self, default_port: u16) -> Result<Box<dyn Discover>, SpecError> {
        self.cloud.check_secrets()?;
        Ok(Box::new(Provider {
            spec: self.clone(),
            default_port,
            session: watch::Sender::new(None),
            pauses: Pauses::default(),
        }))
    }
}

struct Provider<C> {
    spec: CloudSpec<C>,
    default_port: u16,
    /// The client and credentials, created by the first poll.
    session: watch::Sender<Option<(Client, Arc<dyn TokenSource>)>>,
    pauses: Pauses,
}

impl<C: Cloud> Provider<C> {
    /// Returns the API with a current token. The client and credentials are kept once they have produced one. Every
    /// failure here counts as a rejection, even a timeout, so that `fail` discards them and the next poll looks again.
    async fn open(&self) -> Result<Api, ApiError> {
        let CloudSpec {
            cloud, endpoint, ..
        } = &self.spec;
        let rejected = |message| ApiError::new(FailureKind::Rejected, message);

        let cached = self.session.borrow().clone();
        let (client, token_source) = match cached {
            Some(session) => session,
            None => (
                api::client().map_err(rejected)?,
                cloud.token_source(endpoint).map_err(rejected)?,
            ),
        };

        let Ok(token) = timeout(TOKEN_TIMEOUT, token_source.token()).await else {
            let seconds = TOKEN_TIMEOUT.as_secs();
            return Err(rejected(format!(
                "no token for {} within {seconds} s: give the machine an identity, or set \
                 credentials",
                C::API
            )));
        };
        let token = token.map_err(rejected)?;
        self.session
            .send_replace(Some((client.clone(), token_source)));

        Ok(Api {
            client,
            name: C::API,
            permission: C::PERMISSION,
            base: endpoint.clone(),
            token: Some(token),
            header: None,
            pauses: self.pauses.clone(),
        })
    }

    async fn list(&self) -> Result<Listing, DiscoverError> {
        let api = self.open().await.map_err(|error| self.fail(error))?;
        let listing = self.spec.cloud.list(&api).await;
        listing.map_err(|error| self.fail(error))
    }

    fn port(&self) -> u16 {
        self.spec.port.map_or(self.default_port, NonZeroU16::get)
    }

    async fn instance_state(&self, api: &Api, id: &str) -> Result<InstanceState, ApiError> {
        let presence = self.spec.cloud.presence(api, id).await?;
        if presence == Presence::Exists
            && matches!(self.spec.cloud.is_running(api, id).await, Ok(true))
        {
            return Ok(InstanceState::Running);
        }
        Ok(InstanceState::of(presence, C::CONFIRMS_TERMINATION))
    }

    /// Pairs each id with the result of its lookup, and omits those whose lookup failed. If all failed, returns the
    /// last error, and discards the cached credentials if that is a rejection.
    fn by_id<T>(
        &self,
        ids: &[String],
        results: Vec<Result<T, ApiError>>,
    ) -> Result<BTreeMap<String, T>, DiscoverError> {
        let mut found = BTreeMap::new();
        let mut last_error = None;
        for (id, result) in ids.iter().zip(results) {
            match result {
                Ok(answer) => {
                    found.insert(id.clone(), answer);
                }
                Err(error) => last_error = Some(error),
            }
        }

        // A machine that cannot be read, for example in another project, must not hide the others.
        if found.is_empty()
            && let Some(error) = last_error
        {
            return Err(self.fail(error));
        }
        Ok(found)
    }

    /// Converts an error, and after a rejection makes the next poll look for credentials again.
    fn fail(&self, error: ApiError) -> DiscoverError {
        if error.kind == FailureKind::Rejected {
            self.session.send_replace(None);
        }
        DiscoverError {
            provider: C::PROVIDER,
            kind: error.kind,
            message: error.message,
        }
    }
}

#[async_trait]
impl<C: Cloud> Discover for Provider<C> {
    async fn discover(&self) -> Result<Seeds, DiscoverError> {
        Ok(self.list().await?.into_seeds(self.port()))
    }

    fn list_kind(&self) -> ListKind {
        ListKind::Instances
    }

    async fn inventory(&self) -> Result<Seeds, DiscoverError> {
        let mut listing = self.list().await?;
        if listing.stopped > 0 {
            listing.warnings.push(format!(
                "it omits the machines that are not running ({})",
                listing.stopped
            ));
        }
        Ok(listing.into_seeds(self.port()))
    }

    fn cadence(&self) -> Cadence {
        CADENCE
    }

    fn confirms_termination(&self) -> bool {
        C::CONFIRMS_TERMINATION
    }

    async fn presence(&self, ids: &[String]) -> Result<BTreeMap<String, Presence>, DiscoverError> {
        let api = self.open().await.map_err(|error| self.fail(error))?;
        let results = join_all(ids.iter().map(|id| self.spec.cloud.presence(&api, id))).await;
        self.by_id(ids, results)
    }

    async fn instance_states(
        &self,
        ids: &[String],
    ) -> Result<BTreeMap<String, InstanceState>, DiscoverError> {
        let api = self.open().await.map_err(|error| self.fail(error))?;
        let results = join_all(ids.iter().map(|id| self.instance_state(&api, id))).await;
        self.by_id(ids, results)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn instance_id_cannot_leave_its_path() {
        assert_eq!(id_segments("project/zone/7"), ["project", "zone", "7"]);

        // The segments become part of a URL, so an id with an empty or relative one is rejected as a whole.
        for id in ["", "a//b", "a/../b", "a/./b"] {
            assert!(id_segments(id).is_empty(), "{id}");
        }
    }
}
