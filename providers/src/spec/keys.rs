//! Checks a spec's keys against those that the provider accepts, and gives access to their values.

use std::{collections::BTreeMap, num::NonZeroU16};

use super::{error::SpecError, hints, pairs::Pair};
use crate::address::parse_port;

/// The keys that a provider accepts.
#[derive(Clone, Copy)]
pub(crate) struct Schema {
    /// The provider's name, as in `provider=NAME`.
    pub(crate) provider: &'static str,
    /// The accepted keys. A trailing `KEY`, as in `tag.KEY`, matches any suffix.
    pub(crate) keys: &'static [&'static str],
    /// Secret keys, whose values are never shown; also listed in `keys`.
    pub(crate) secrets: &'static [&'static str],
}

impl Schema {
    /// Fails unless the provider accepts `key`. `given` are the spec's pairs, on which the hint depends.
    pub(crate) fn check(&self, key: &str, given: &[Pair]) -> Result<(), SpecError> {
        let fits = |known: &&str| match known.strip_suffix("KEY") {
            Some(prefix) => key.len() > prefix.len() && key.starts_with(prefix),
            None => key == *known,
        };
        if self.keys.iter().any(fits) {
            return Ok(());
        }

        let hint = hints::for_key(key, self.keys, given);
        Err(SpecError::UnknownKey {
            key: key.to_owned(),
            provider: self.provider,
            hint,
        })
    }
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
        for pair in &pairs {
            schema.check(&pair.key, &pairs)?;
        }

        let values = pairs
            .into_iter()
            .map(|Pair { key, value }| (key, value))
            .collect();
        Ok(Self {
            provider: schema.provider,
            values,
        })
    }

    /// Builds the error for an invalid value. `remedy` follows the value in the message.
    pub(crate) fn bad_value(
        &self,
        key: &'static str,
        value: &str,
        remedy: impl ToString,
    ) -> SpecError {
        SpecError::BadValue {
            provider: self.provider,
            key: key.to_owned(),
            value: value.to_owned(),
            remedy: remedy.to_string(),
        }
    }

    /// Builds the error for an invalid combination of keys.
    pub(crate) fn conflict(&self, problem: impl ToString) -> SpecError {
        SpecError::Conflict {
            provider: self.provider,
            problem: problem.to_string(),
        }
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
        self.take_optional(key)
            .ok_or_else(|| self.missing(key, example))
    }

    /// Builds the error for a missing key. `example` is a sample `key=value` pair.
    pub(crate) fn missing(&self, key: &'static str, example: &'static str) -> SpecError {
        SpecError::MissingKey {
            provider: self.provider,
            key,
            example,
        }
    }

    /// Removes and parses a Boolean value, in the spellings that go-discover accepts.
    #[cfg(any(feature = "k8s", feature = "mdns"))]
    pub(crate) fn take_bool(&mut self, key: &'static str) -> Result<Option<bool>, SpecError> {
        match self.take_optional(key).as_deref() {
            None => Ok(None),
            Some("1" | "t" | "T" | "true" | "True" | "TRUE") => Ok(Some(true)),
            Some("0" | "f" | "F" | "false" | "False" | "FALSE") => Ok(Some(false)),
            Some(other) => Err(self.bad_value(key, other, "write true or false")),
        }
    }

    /// Removes a value that names one of `choices`, and returns what it stands for. The first choice is the default.
    #[cfg(feature = "clouds")]
    pub(crate) fn take_choice<T: Copy>(
        &mut self,
        key: &'static str,
        choices: &[(&str, T)],
    ) -> Result<T, SpecError> {
        let given = self.take_optional(key);
        let chosen = match &given {
            Some(given) => choices.iter().find(|(name, _)| given == name),
            None => choices.first(),
        };
        if let Some((_, value)) = chosen {
            return Ok(*value);
        }

        let names: Vec<_> = choices.iter().map(|(name, _)| *name).collect();
        let remedy = format!("is unknown: write {}", names.join(" or "));
        Err(self.bad_value(key, &given.unwrap_or_default(), remedy))
    }

    /// Removes and parses the value of `port`.
    pub(crate) fn take_port(&mut self) -> Result<Option<NonZeroU16>, SpecError> {
        let Some(text) = self.take_optional("port") else {
            return Ok(None);
        };
        parse_port(&text)
            .map(Some)
            .map_err(|e| self.bad_value("port", &text, e))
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
