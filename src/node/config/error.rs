//! Defines configuration errors. Each message names the flag, the value and a fix.

use chronik_providers::{Spec, SpecError};

use crate::services::check_secrets::without_value;

/// An invalid configuration, with a suggested fix.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// The config file cannot be read, or its TOML is invalid.
    #[error("--config {path}: {problem}")]
    File {
        /// The path of the config file.
        path: String,
        /// A description of the problem.
        problem: String,
    },
    /// The config file has a key that matches no flag.
    #[error("{path}: unknown key `{key}`: {remedy}")]
    UnknownKey {
        /// The path of the config file.
        path: String,
        /// The unknown key.
        key: String,
        /// A hint: the closest valid key, or the list of all valid keys.
        remedy: String,
    },
    /// Environment variables look like typos of safety-critical settings. Holds each name with its likely correction.
    #[error("unknown environment variables {0}: correct or unset them")]
    UnknownVariables(String),
    /// A flag has an invalid value.
    #[error("--{flag} {value:?}{origin} {problem}")]
    Value {
        /// The flag, without dashes.
        flag: &'static str,
        /// The value, as written.
        value: String,
        /// The value's source in parentheses; empty for the command line.
        origin: String,
        /// The problem and a fix, phrased to follow the value in the error message.
        problem: String,
    },
    /// A `--retry-join` spec is invalid. It is identified by position, because its text may contain secrets.
    #[error("--retry-join number {number}{origin}: {}", explain_spec_error(error))]
    Spec {
        /// The spec's position, counted from 1.
        number: usize,
        /// The spec's source in parentheses; empty for the command line.
        origin: String,
        /// The problem and a suggested fix.
        error: SpecError,
    },
    /// Two settings conflict, or a required setting is missing.
    #[error("{0}")]
    Together(String),
}

impl ConfigError {
    /// Hides all but the name of an invalid check, whose path may hold a secret.
    pub(super) fn mask_check(mut self) -> Self {
        if let Self::Value { value, .. } = &mut self {
            *value = without_value(value);
        }
        self
    }

    /// Hides the parts of an invalid URL that may hold credentials.
    pub(super) fn mask_url(mut self) -> Self {
        let Self::Value { value, .. } = &mut self else {
            return self;
        };

        // With a user name, only the scheme stays. Otherwise only the query goes.
        let visible_len = if value.contains('@') {
            Some(value.find("//").map_or(0, |at| at + 2))
        } else {
            value.find('?').map(|at| at + 1)
        };
        if let Some(len) = visible_len {
            value.replace_range(len.., "***");
        }
        self
    }
}

/// Returns the error's message. For an unknown key without a hint, adds the valid keys.
pub fn explain_spec_error(error: &SpecError) -> String {
    let SpecError::UnknownKey {
        key,
        provider,
        hint: None,
    } = error
    else {
        return error.to_string();
    };
    let keys = Spec::keys_of(provider).join(", ");
    if key.starts_with('-') {
        format!("{error}: a flag goes outside the spec and its quotes")
    } else {
        format!("{error}: its keys are {keys}")
    }
}
