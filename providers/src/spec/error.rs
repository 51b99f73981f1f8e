//! Defines the errors for invalid specs. Each message names the key, the value and the fix.

use super::pairs::GrammarFault;

/// A mistake in a spec that can be detected offline. The message never includes the value of a secret key.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SpecError {
    /// The spec is empty or only whitespace.
    #[error(
        "the spec is empty: give provider=NAME and its keys, or addresses such as \
         10.0.0.1:7946,10.0.0.2"
    )]
    Empty,
    /// The text cannot be parsed into key-value pairs.
    #[error("column {column}: {fault}")]
    Grammar {
        /// The column at which the error begins, in characters, starting at 1.
        column: usize,
        /// The syntax error.
        fault: GrammarFault,
    },
    /// The spec has key-value pairs but no `provider=`.
    #[error("the spec names no provider: add provider=NAME, where NAME is one of {}", known.join(", "))]
    NoProvider {
        /// Names of all providers, whether or not this build has them.
        known: &'static [&'static str],
    },
    /// The provider name is not known in any build.
    #[error("unknown provider `{provider}`{}: the providers are {}", did_you_mean(hint), known.join(", "))]
    UnknownProvider {
        /// The name given.
        provider: String,
        /// The most similar known name, as a suggestion.
        hint: Option<&'static str>,
        /// Names of all providers, whether or not this build has them.
        known: &'static [&'static str],
    },
    /// The provider exists but was not compiled into this build.
    #[error("provider={provider} is not in this build: build with --features {feature}")]
    NotBuilt {
        /// The provider.
        provider: &'static str,
        /// The cargo feature that enables the provider.
        feature: &'static str,
    },
    /// The provider does not accept this key.
    #[error("unknown key `{key}` for provider={provider}{}", did_you_mean(hint))]
    UnknownKey {
        /// The key given.
        key: String,
        /// The provider.
        provider: &'static str,
        /// What to write instead: an accepted key, or example pairs.
        hint: Option<&'static str>,
    },
    /// A key that the provider requires is missing.
    #[error("provider={provider} needs `{key}`: add {example}")]
    MissingKey {
        /// The provider.
        provider: &'static str,
        /// The key.
        key: &'static str,
        /// An example `key=value` pair for the missing key.
        example: &'static str,
    },
    /// A key has an invalid value.
    #[error("provider={provider}: {key}: `{value}` {remedy}")]
    BadValue {
        /// The provider.
        provider: &'static str,
        /// The key.
        key: String,
        /// The invalid value. It is never a secret.
        value: String,
        /// The problem and its fix, worded to follow the value in the message.
        remedy: String,
    },
    /// The combination of keys is invalid.
    #[error("provider={provider}: {problem}")]
    Conflict {
        /// The provider.
        provider: &'static str,
        /// A description of the conflicting keys, and the fix.
        problem: String,
    },
    /// A secret that cannot be read.
    #[error("{key}: {problem}")]
    Secret {
        /// The key.
        key: String,
        /// The problem and its fix. It never includes the secret.
        problem: String,
    },
}

fn did_you_mean(hint: &Option<&'static str>) -> String {
    hint.map(|hint| format!("; did you mean `{hint}`?"))
        .unwrap_or_default()
}
