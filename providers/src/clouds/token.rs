//! Defines the sources of bearer tokens.

use async_trait::async_trait;

use crate::{
    environment::env_var,
    secret::{Secret, SecretSource},
    spec::{error::SpecError, keys::Keys},
};

/// A source of bearer tokens, which it renews before they expire.
#[async_trait]
pub(super) trait TokenSource: Send + Sync {
    /// Returns the current token, or a message that says why there is none and how to fix that.
    async fn token(&self) -> Result<Secret, String>;
}

/// The spec's key `api_token`. It is read for each poll, so that it can be rotated.
#[derive(Debug, Clone)]
pub(super) struct ApiToken(SecretSource);

const KEY: &str = "api_token";

impl ApiToken {
    /// Takes the token out of a spec. Without the key, it is read from `variable` if that is set.
    pub(super) fn take(keys: &mut Keys, variable: Option<&str>) -> Result<Self, SpecError> {
        if let Some(source) = SecretSource::take(keys, KEY)? {
            return Ok(Self(source));
        }
        if let Some(name) = variable
            && env_var(name).is_some()
        {
            return Ok(Self(SecretSource::Env(name.to_owned())));
        }
        Err(keys.missing(KEY, "api_token=env:NAME or api_token=file:PATH"))
    }

    pub(super) fn read(&self) -> Result<Secret, SpecError> {
        self.0.read(KEY)
    }
}

#[async_trait]
impl TokenSource for ApiToken {
    async fn token(&self) -> Result<Secret, String> {
        self.read().map_err(|error| error.to_string())
    }
}
