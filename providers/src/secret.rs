//! Reads secrets from a spec, an environment variable or a file, and keeps them out of all output.

use std::{fmt, path::PathBuf};

use crate::spec::{REDACTED, error::SpecError, keys::Keys};

/// A secret value that never appears in logs, errors or printed specs.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Secret(String);

impl Secret {
    #[cfg(feature = "clouds")]
    pub(crate) fn new(value: String) -> Self {
        Self(value)
    }

    /// Returns the secret value. It must be sent only to the service that it is for.
    pub(crate) fn expose(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(REDACTED)
    }
}

/// The source of a secret: the spec itself, or a variable or file that the spec refers to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum SecretSource {
    /// A secret given directly in the spec.
    Given(Secret),
    /// The name of an environment variable that holds the secret.
    Env(String),
    /// A file that holds the secret, ignoring surrounding whitespace. It is re-read on each use, because secret files
    /// are rotated.
    File(PathBuf),
}

impl SecretSource {
    /// Takes the value of `key`, such as `secret_access_key`, out of a provider spec and parses it as the source of a
    /// secret. Returns `None` if the key is missing or empty.
    pub(crate) fn take(keys: &mut Keys, key: &'static str) -> Result<Option<Self>, SpecError> {
        keys.take_optional(key)
            .map(|value| Self::parse(key, &value))
            .transpose()
    }

    /// Parses the value of a secret key: `env:NAME`, `file:PATH`, or the secret itself.
    pub(crate) fn parse(key: &str, value: &str) -> Result<Self, SpecError> {
        let fault = |problem: &str| {
            Err(SpecError::Secret {
                key: key.to_owned(),
                problem: problem.to_owned(),
            })
        };

        if value == REDACTED {
            return fault(
                "this is the placeholder for a redacted secret: give the secret, env:NAME or \
                 file:PATH",
            );
        }

        match value.split_once(':') {
            Some(("env", "")) => fault("env: has no variable name: write env:NAME"),
            Some(("env", name)) => Ok(Self::Env(name.to_owned())),
            Some(("file", "")) => fault("file: has no path: write file:PATH"),
            Some(("file", path)) => match crate::expand_path(path) {
                Ok(path) => Ok(Self::File(path)),
                Err(problem) => fault(&format!("{path} {problem}")),
            },
            _ => Ok(Self::Given(Secret(value.to_owned()))),
        }
    }

    /// Reads the secret from its source. `key` is used in error messages.
    pub(crate) fn read(&self, key: &str) -> Result<Secret, SpecError> {
        let fault = |problem| SpecError::Secret {
            key: key.to_owned(),
            problem,
        };

        let value = match self {
            Self::Given(secret) => return Ok(secret.clone()),
            Self::Env(name) => read_env(name).map_err(fault)?,
            Self::File(path) => crate::text::read(path, crate::text::SECRET_LIMIT)
                .map_err(|e| fault(format!("{} cannot be read: {e}", path.display())))?
                .trim()
                .to_owned(),
        };

        if value.is_empty() {
            return Err(fault(match self {
                Self::Env(name) => format!("the environment variable {name} is empty"),
                Self::File(path) => format!("{} is empty", path.display()),
                Self::Given(_) => "the value is empty".to_owned(),
            }));
        }
        Ok(Secret(value))
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "`env:NAME` in a spec asks for exactly this variable"
)]
fn read_env(name: &str) -> Result<String, String> {
    // The error's own message would reveal the value if it is not valid Unicode.
    std::env::var(name).map_err(|e| match e {
        std::env::VarError::NotPresent => {
            format!("the environment variable {name} is not set: set it, or use file:PATH")
        }
        std::env::VarError::NotUnicode(_) => {
            format!("the environment variable {name} is not valid UTF-8")
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(value: &str) -> SecretSource {
        SecretSource::parse("secret_access_key", value).unwrap()
    }

    fn read_error(value: &str) -> String {
        parse(value)
            .read("secret_access_key")
            .unwrap_err()
            .to_string()
    }

    #[test]
    fn inline_secret_is_read_and_redacted_in_debug() {
        let given = parse("hunter2");

        assert_eq!(given.read("secret_access_key").unwrap().expose(), "hunter2");
        assert_eq!(format!("{given:?}"), "Given(<redacted>)");
    }

    #[test]
    fn secret_file_is_reread_and_trimmed() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("secret");
        let source = parse(&format!("file:{}", path.display()));

        for secret in ["one", "two"] {
            std::fs::write(&path, format!("{secret}\n")).unwrap();
            assert_eq!(source.read("secret_access_key").unwrap().expose(), secret);
        }

        std::fs::write(&path, " \n").unwrap();
        let problem = format!("secret_access_key: {} is empty", path.display());
        assert_eq!(
            source.read("secret_access_key").unwrap_err().to_string(),
            problem
        );
    }

    #[test]
    fn reads_secret_from_environment_variable() {
        // Cargo sets this variable to the crate's directory.
        let manifest = parse("env:CARGO_MANIFEST_DIR")
            .read("secret_access_key")
            .unwrap();

        assert!(manifest.expose().ends_with("providers"));
    }

    #[test]
    fn error_names_the_missing_variable_or_file() {
        assert_eq!(
            read_error("env:CHRONIK_NO_SUCH"),
            "secret_access_key: the environment variable CHRONIK_NO_SUCH is not set: set it, or use file:PATH"
        );
        assert_eq!(
            read_error("file:/no/such"),
            "secret_access_key: /no/such cannot be read: No such file or directory (os error 2)"
        );
    }

    #[test]
    fn rejects_empty_reference_and_redacted_placeholder() {
        for value in ["env:", "file:", "<redacted>"] {
            assert!(
                SecretSource::parse("secret_access_key", value).is_err(),
                "{value}"
            );
        }
    }
}
