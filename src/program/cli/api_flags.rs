//! Defines the flags that tell a command how to connect to the agent's API.

use std::{ffi::OsString, path::Path};

use chronik_node::{
    config::{HttpAddr, parse_value, secret_sources, variable},
    storage::api_token::{SYSTEM_FILE, Token, TokenError},
};
use chronik_providers::{expand_path, text::unquoted};
use clap::{Args, ValueHint};

use super::client::Client;

/// The default API address, which matches the default of the agent's `--http`.
const DEFAULT_HTTP: &str = "127.0.0.1:7947";

/// The address of an agent's API and the file containing its token.
#[derive(Debug, Clone, Args)]
pub(crate) struct ApiFlags {
    /// Address of the agent's API, as ADDR:PORT or unix:PATH
    #[arg(
        long,
        value_name = "ADDR:PORT|unix:PATH",
        env = variable("http"),
        hide_env_values = true,
        default_value = DEFAULT_HTTP,
        value_parser = parse_first_http_addr
    )]
    http: HttpAddr,
    /// File containing the API token, or env:NAME, if the agent requires one [default: /etc/chronik-agent/token, for the default address]
    #[arg(
        long,
        value_name = "FILE",
        env = variable("http-token-file"),
        hide_env_values = true,
        value_hint = ValueHint::FilePath
    )]
    http_token_file: Option<OsString>,
}

impl ApiFlags {
    /// Creates a client for the agent, reading the token file if one is set.
    pub(crate) fn client(&self) -> Result<Client, TokenError> {
        let token = self.named_token()?.or_else(|| self.system_token());
        Ok(Client::new(self.http.clone(), token))
    }

    /// Reads the token for local use, from the default file unless one is set.
    pub(crate) fn token(&self) -> Result<Token, TokenError> {
        match self.named_token()? {
            Some(token) => Ok(token),
            None => Token::read_shared(Path::new(SYSTEM_FILE)),
        }
    }

    /// Reads the token that `--http-token-file` names, if the flag is set.
    fn named_token(&self) -> Result<Option<Token>, TokenError> {
        let Some(file) = self.http_token_file.as_deref() else {
            return Ok(None);
        };
        // Treat an empty value as unset: `${NAME:-}` in a Compose file produces one.
        if file.is_empty() {
            return Ok(None);
        }

        let path = expand_path(file).map_err(|problem| TokenError {
            path: file.into(),
            problem,
        })?;
        // A value that looks like the token itself, or a malformed `env:NAME`, is refused and masked in the error.
        if let Some((shown, problem)) = secret_sources::find_exposed(&path) {
            return Err(TokenError {
                path: shown.into(),
                problem: problem.to_owned(),
            });
        }

        Token::read_shared(&path).map(Some)
    }

    /// Returns the token of the host's own agent, if this user can read it. Any other address may belong to another
    /// host or user, and never receives it.
    fn system_token(&self) -> Option<Token> {
        if !is_default(&self.http) {
            return None;
        }
        Token::read_shared(Path::new(SYSTEM_FILE)).ok()
    }
}

/// Returns true for the address of the host's own agent.
pub(crate) fn is_default(http: &HttpAddr) -> bool {
    matches!(http, HttpAddr::Tcp(addr) if DEFAULT_HTTP.parse() == Ok(*addr))
}

/// Parses the first address of a comma-separated list, because the environment variable is shared with the agent, which
/// may listen on several. An empty value counts as unset, as for all variables.
fn parse_first_http_addr(text: &str) -> Result<HttpAddr, String> {
    let first = unquoted(text.trim())
        .split(',')
        .map(str::trim)
        .find(|addr| !addr.is_empty());
    parse_value::http(first.unwrap_or(DEFAULT_HTTP))
}

#[cfg(test)]
mod tests {
    use chronik_node::config::FLAGS;

    use super::*;

    #[test]
    fn client_flags_use_same_env_variables_as_agent() {
        let command = ApiFlags::augment_args(clap::Command::new("client"));

        for arg in command.get_arguments() {
            let name = arg.get_long().unwrap();
            let flag = FLAGS.iter().find(|flag| flag.name == name).unwrap();

            assert_eq!(arg.get_env().unwrap(), flag.variable().as_str(), "--{name}");
        }
    }
}
