//! Checks a spec's keys against those that the provider accepts, and gives access to their values.

use std::collections::BTreeMap;
#[cfg(any(feature = "aws", feature = "dns", feature = "exec", feature = "file", feature = "k8s"))]
use std::num::NonZeroU16;

use super::{error::SpecError, pairs::Pair};
#[cfg(any(feature = "aws", feature = "dns", feature = "exec", feature = "file", feature = "k8s"))]
use crate::address::parse_port;
use crate::suggest::nearest;

/// The keys that a provider accepts.
pub(crate) struct Schema {
    /// The provider's name, as in `provider=NAME`.
    pub(crate) provider: &'static str,
    /// The accepted keys. A trailing `KEY`, as in `tag.KEY`, matches any suffix.
    pub(crate) keys: &'static [&'static str],
    /// Secret keys, whose values are never shown; also listed in `keys`.
    pub(crate) secrets: &'static [&'static str],
}

/// The key-value pairs of a spec, except `provider`. Every key is one that the provider accepts.
///
/// The provider removes each value by its key, and uses this type's methods to build errors for invalid values.
pub(crate) struct Keys {
    provider: &'static str,
    values: BTreeMap<String, String>,
}

impl Keys {
    /// Checks every key against the schema.
    ///
    /// # Errors
    /// [`SpecError::UnknownKey`].
    pub(crate) fn new(schema: &Schema, pairs: Vec<Pair>) -> Result<Self, SpecError> {
        let mut values = BTreeMap::new();
        for Pair { key, value } in pairs {
            let fits = |known: &&str| match known.strip_suffix("KEY") {
                Some(prefix) => key.len() > prefix.len() && key.starts_with(prefix),
                None => key == *known,
            };
            if !schema.keys.iter().any(fits) {
                let hint = nearest(&key, schema.keys.iter().copied());
                return Err(SpecError::UnknownKey { key, provider: schema.provider, hint });
            }
            values.insert(key, value);
        }
        Ok(Self { provider: schema.provider, values })
    }

    /// Builds the error for an invalid value. `remedy` follows the value in the message.
    pub(crate) fn bad_value(&self, key: &'static str, value: &str, remedy: impl ToString) -> SpecError {
        SpecError::BadValue {
            provider: self.provider,
            key: key.to_owned(),
            value: value.to_owned(),
            remedy: remedy.to_string(),
        }
    }

    /// Builds the error for an invalid combination of keys.
    pub(crate) fn conflict(&self, problem: impl ToString) -> SpecError {
        SpecError::Conflict { provider: self.provider, problem: problem.to_string() }
    }

    /// Removes and returns a key's value, even if it is empty.
    pub(crate) fn take(&mut self, key: &str) -> Option<String> {
        self.values.remove(key)
    }

    /// Removes and returns a key's value, treating an empty value as missing. Templates produce empty values for unset
    /// options, and go-discover treats them the same way.
    pub(crate) fn take_optional(&mut self, key: &'static str) -> Option<String> {
        self.take(key).filter(|value| !value.is_empty())
    }

    /// Removes and returns a required value. `example` is a sample `key=value` pair for the error message.
    pub(crate) fn take_required(
        &mut self,
        key: &'static str,
        example: &'static str,
    ) -> Result<String, SpecError> {
        let provider = self.provider;
        self.take_optional(key).ok_or(SpecError::MissingKey { provider, key, example })
    }

    /// Removes and parses the value of `port`.
    #[cfg(any(feature = "aws", feature = "dns", feature = "exec", feature = "file", feature = "k8s"))]
    pub(crate) fn take_port(&mut self) -> Result<Option<NonZeroU16>, SpecError> {
        let Some(text) = self.take_optional("port") else {
            return Ok(None);
        };
        parse_port(&text).map(Some).map_err(|e| self.bad_value("port", &text, e))
    }

    /// Removes and returns every pair whose key begins with `prefix`, with the prefix stripped.
    #[cfg(feature = "aws")]
    pub(crate) fn take_prefixed(&mut self, prefix: &str) -> BTreeMap<String, String> {
        self.values
            .extract_if(.., |key, _| key.starts_with(prefix))
            .map(|(key, value)| (key[prefix.len()..].to_owned(), value))
            .collect()
    }
}
