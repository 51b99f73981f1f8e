//! A server setting with its origin, and the errors that name it.

use std::{
    fmt, fs,
    net::IpAddr,
    path::{Component, Path, PathBuf},
};

use super::error::ExecError;

/// A value from a flag, an environment variable or a configuration file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Setting {
    /// The name as the user would search for it: `--name`, `ETCD_NAME` or `name in FILE`.
    pub(crate) origin: String,
    pub value: String,
}

impl Setting {
    pub(crate) fn in_file(file: &Path, key: &str, value: impl Into<String>) -> Self {
        Self {
            origin: format!("`{key}` in {}", file.display()),
            value: value.into(),
        }
    }

    /// Returns false if a shell or a template has yet to expand the value, in which case it cannot be checked.
    pub(crate) fn is_literal(&self) -> bool {
        !["$", "`", "{{", "{%"]
            .iter()
            .any(|mark| self.value.contains(mark))
    }

    /// Returns the value as a path, unless a shell or a template has yet to expand it.
    pub fn into_path(self) -> Option<PathBuf> {
        self.is_literal().then(|| self.value.into())
    }

    /// Fails if the setting has a literal value other than `expected`.
    pub(crate) fn require(&self, expected: &str) -> Result<(), ExecError> {
        if !self.is_literal() || self.value == expected {
            return Ok(());
        }
        Err(config_error(
            format!("{self}, but the agent expects {expected:?}"),
            "remove the setting",
        ))
    }

    /// Fails if the setting's port differs from `port`, which the agent advertises for `endpoint`.
    pub(crate) fn require_port(&self, endpoint: &str, port: &str) -> Result<(), ExecError> {
        // Only the port is shown, because a URL may hold credentials.
        let address = self.value.rsplit('@').next().unwrap_or_default();
        let (_, found) = split_address(address);
        if !self.is_literal() || found == port {
            return Ok(());
        }

        let cause = format!(
            "{} has port {found}, but the agent announces port {port}",
            self.origin
        );
        let fix =
            format!("remove the setting, or start the agent with --endpoint {endpoint}=:PORT");
        Err(config_error(cause, &fix))
    }

    /// Fails if the setting differs from the secret `expected`. The error reveals neither value.
    pub(crate) fn require_secret(&self, expected: &str) -> Result<(), ExecError> {
        if self.value == expected {
            return Ok(());
        }

        if self.value.trim() == expected {
            let cause = format!(
                "{} has whitespace around the credential, which the agent ignores",
                self.origin
            );
            return Err(config_error(
                cause,
                "remove the whitespace, such as a final line break",
            ));
        }

        let cause = format!(
            "{} differs from the agent's --server-secret-file",
            self.origin
        );
        Err(config_error(
            cause,
            "remove the setting, or put the same value in that file",
        ))
    }

    /// Builds the error for a user's setting that would override the cluster membership that the agents decided. The
    /// message names the setting but not its value, which may contain credentials.
    pub(crate) fn overrides_membership(&self) -> ExecError {
        config_error(
            format!(
                "{} would override the membership that the agents decided",
                self.origin
            ),
            "remove it",
        )
    }
}

impl fmt::Display for Setting {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} is {:?}", self.origin, self.value)
    }
}

/// Builds a configuration error from a cause and a fix. It results in exit code 64.
pub fn config_error(cause: impl fmt::Display, fix: &str) -> ExecError {
    // The public variant holds a static string, and the process exits after printing it.
    ExecError::Usage(format!("cannot start the server: {cause}; {fix}").leak())
}

/// Returns the absolute path with symlinks and `..` resolved. The path need not exist.
pub fn resolve(path: impl AsRef<Path>) -> PathBuf {
    let mut resolved = std::env::current_dir().unwrap_or_default();
    for part in path.as_ref().components() {
        if part == Component::ParentDir {
            resolved.pop();
        } else {
            resolved.push(part);
            resolved = fs::canonicalize(&resolved).unwrap_or(resolved);
        }
    }
    resolved
}

/// Splits `[HOST:]PORT` into host and port.
pub fn split_address(address: &str) -> (&str, &str) {
    address.rsplit_once(':').unwrap_or(("", address))
}

pub fn is_loopback(host: &str) -> bool {
    host == "localhost"
        || host
            .trim_matches(['[', ']'])
            .parse()
            .is_ok_and(|ip: IpAddr| ip.is_loopback())
}
