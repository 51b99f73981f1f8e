//! Loads and verifies the API token. It is one line in a variable, or in a file that only the agent's user and group can
//! read, and it is never logged or displayed.

use std::{
    fmt, io,
    path::{Path, PathBuf},
};

use chronik_os::private_file::{self, AllowedOwner, KUBERNETES_MODE_HINT, PrivateFileError};
use chronik_providers::text;
use sha2::{Digest as _, Sha256};
use subtle::ConstantTimeEq as _;

/// The token file that the Debian package and the AWS template create.
pub const SYSTEM_FILE: &str = "/etc/chronik-agent/token";

/// Minimum token length. 128 bits take 22 characters in base64, but 16 characters of any usual alphabet already make
/// guessing through the local API infeasible.
const MIN_LEN: usize = 16;
/// Maximum token length, which fits easily into a request header.
const MAX_LEN: usize = 512;

/// The bearer token that authorises API requests, sent in the `Authorization` header.
#[derive(Clone)]
pub struct Token(String);

/// The reason why the token file is unusable, with a suggested fix. Never includes the token.
#[derive(Debug, thiserror::Error)]
#[error("--http-token-file {}: {problem}", path.display())]
pub struct TokenError {
    /// The path of the token file.
    pub path: PathBuf,
    /// The problem and a suggested fix.
    pub problem: String,
}

impl Token {
    /// Reads the token file for use by the agent.
    ///
    /// # Errors
    /// Fails if the file is unreadable, accessible to other users or owned by another user, or if the token is invalid.
    pub fn read(path: &Path) -> Result<Self, TokenError> {
        Self::read_from(path, AllowedOwner::CurrentUserOrRoot)
    }

    /// Reads the token file for use by an API client, which may have access through the agent's group.
    ///
    /// # Errors
    /// As for [`Token::read`], except that the owner is not checked.
    pub fn read_shared(path: &Path) -> Result<Self, TokenError> {
        Self::read_from(path, AllowedOwner::Any)
    }

    fn read_from(path: &Path, owner: AllowedOwner) -> Result<Self, TokenError> {
        let failed = |problem: String| TokenError {
            path: path.to_owned(),
            problem,
        };

        let bytes = private_file::read(path, owner)
            .map_err(|error| failed(explain_rejection(path, error)))?;
        let text = text::decode(&bytes).map_err(|error| failed(explain_unreadable(&error)))?;
        Self::parse(&text).map_err(failed)
    }

    /// Returns true if both tokens are equal. Not constant-time, so never use it on a client's input.
    pub(crate) fn is_same_as(&self, other: &Self) -> bool {
        self.0 == other.0
    }

    /// Validates the content of a token file, ignoring surrounding whitespace. An error describes the problem and a
    /// fix, and never quotes the token.
    fn parse(text: &str) -> Result<Self, String> {
        let line = text.trim();
        let remedy = "make one with `openssl rand -hex 32`";

        if line.len() > MAX_LEN || line.contains('\n') {
            return Err(format!(
                "holds more than one line, or more than {MAX_LEN} characters: {remedy}"
            ));
        }
        if line.len() < MIN_LEN {
            return Err(format!("holds less than {MIN_LEN} characters: {remedy}"));
        }

        // RFC 6750 allows these characters in a bearer token.
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~+/=".contains(&byte);
        if !line.bytes().all(is_allowed) {
            return Err(format!(
                "holds characters other than letters, digits and -._~+/=: {remedy}"
            ));
        }
        Ok(Self(line.to_owned()))
    }

    /// Returns the password that allows only FleetLock requests. It is valid in a URL, and does not reveal this token.
    pub fn turn_password(&self) -> String {
        data_encoding::HEXLOWER.encode(&Sha256::digest(format!("chronik-agent turns:{}", self.0)))
    }

    /// Like [`Self::matches_header`], but also accepts [`Self::turn_password`].
    pub(crate) fn allows_turns(&self, authorization: &[u8]) -> bool {
        self.matches_header(authorization)
            || Self(self.turn_password()).matches_header(authorization)
    }

    /// Returns the `Authorization` header value for this token.
    pub fn bearer(&self) -> String {
        format!("Bearer {}", self.0)
    }

    /// Returns true if an `Authorization` header contains this token. The comparison is constant-time, so it leaks only
    /// the length.
    pub(crate) fn matches_header(&self, authorization: &[u8]) -> bool {
        let Some((scheme, given)) = authorization.split_at_checked("Bearer ".len()) else {
            return false;
        };
        scheme.eq_ignore_ascii_case(b"Bearer ") && bool::from(given.ct_eq(self.0.as_bytes()))
    }
}

/// Returns the problem with the token's file or variable, and a fix.
fn explain_rejection(path: &Path, error: PrivateFileError) -> String {
    match error {
        PrivateFileError::Io(error) => {
            if private_file::variable(path).is_some() {
                // The error about a variable already includes its fix.
                error.to_string()
            } else if error.kind() == io::ErrorKind::PermissionDenied {
                format!(
                    "cannot be read: {error}; give it mode 0640, the agent's user as its owner \
                     and a group of the users who run commands"
                )
            } else {
                explain_unreadable(&error)
            }
        }
        PrivateFileError::TooPermissive { mode } => format!(
            "others can read or change it (mode {mode:04o}): chmod 640 or 600; \
             {KUBERNETES_MODE_HINT}"
        ),
        PrivateFileError::WrongOwner { owner, user } => format!(
            "it belongs to user {owner}, and this agent runs as user {user}: chown {user} {}",
            path.display()
        ),
    }
}

fn explain_unreadable(error: &io::Error) -> String {
    format!("cannot be read: {error}; specify a file that contains the token on one line")
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("<redacted>")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn debug_output_hides_the_token() {
        let token = Token::parse("0123456789abcdef\n").unwrap();

        assert_eq!(format!("{token:?}"), "<redacted>");
    }

    #[test]
    fn matches_only_a_bearer_header_with_the_exact_token() {
        let token = Token::parse("0123456789abcdef\n").unwrap();

        for header in ["Bearer 0123456789abcdef", "bearer 0123456789abcdef"] {
            assert!(token.matches_header(header.as_bytes()), "{header}");
        }

        for header in [
            "",
            "Bearer",
            "Bearer ",
            "Bearer 0123456789abcdeg",
            "Bearer 0123456789abcdef0",
            "Basic 0123456789abcdef",
        ] {
            assert!(!token.matches_header(header.as_bytes()), "{header}");
        }
    }

    #[test]
    fn validates_token_length_and_characters() {
        for (text, expected) in [
            (
                "",
                "holds less than 16 characters: make one with `openssl rand -hex 32`",
            ),
            (
                "0123456789abcde\n",
                "holds less than 16 characters: make one with `openssl rand -hex 32`",
            ),
            (
                "0123456789abcdef\nx",
                "holds more than one line, or more than 512 characters: make one with `openssl rand -hex 32`",
            ),
            (
                "0123456789 abcdef",
                "holds characters other than letters, digits and -._~+/=: make one with `openssl rand -hex 32`",
            ),
        ] {
            assert_eq!(Token::parse(text).unwrap_err(), expected, "{text:?}");
        }

        assert!(Token::parse(&"a".repeat(MAX_LEN)).is_ok());
        assert!(Token::parse(&"a".repeat(MAX_LEN + 1)).is_err());
    }
}
