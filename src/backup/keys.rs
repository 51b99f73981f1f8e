//! Parses and generates the age keys of `--backup-key-file`. No error quotes a line, because it may be a secret.

use std::path::Path;

use age::{secrecy::ExposeSecret as _, x25519::Identity};
use chronik_os::private_file::{self, AllowedOwner, KUBERNETES_MODE_HINT, PrivateFileError};
use chronik_providers::text;
use zeroize::Zeroizing;

/// Every agent gossips the ids of its keys.
const MAX_KEYS: usize = 8;
/// `age1` and 60 bits of the public key.
const ID_LEN: usize = 16;

/// Returns a new key, without a newline.
#[expect(
    deprecated,
    reason = "the `age` command reads post-quantum keys only from version 1.3 on"
)]
pub fn generate() -> Zeroizing<String> {
    Zeroizing::new(Identity::generate().to_string().expose_secret().to_owned())
}

/// Checks the contents of a key file.
pub fn check(text: &str) -> Result<(), String> {
    parse(text).map(drop)
}

/// Returns the beginning of the public key, as `age-keygen -y` prints it.
pub(super) fn id(key: &Identity) -> String {
    key.to_public().to_string().chars().take(ID_LEN).collect()
}

/// Returns the ids of the keys in `text`, in their order.
pub fn ids(text: &str) -> Vec<String> {
    text.lines()
        .filter_map(|line| Some(id(&line.trim().parse().ok()?)))
        .collect()
}

pub(super) fn read(path: &Path, owner: AllowedOwner) -> Result<Vec<Identity>, String> {
    let bytes = private_file::read(path, owner).map_err(|error| match error {
        // A path of the form `env:NAME` names an environment variable, so advice about a file would not fit.
        PrivateFileError::Io(error) if private_file::variable(path).is_some() => error.to_string(),
        PrivateFileError::Io(error) => format!("{error}: name a key file that this user can read"),
        PrivateFileError::TooPermissive { mode } => {
            format!(
                "its mode {mode:04o} gives other users access: run `chmod 600` on it; \
                 {KUBERNETES_MODE_HINT}"
            )
        }
        PrivateFileError::WrongOwner { owner, user } => {
            format!("it belongs to user {owner}: make root or user {user} its owner")
        }
    })?;

    let text = text::decode_commented(&bytes).map_err(|error| error.to_string())?;
    parse(&Zeroizing::new(text))
}

/// Returns the keys in `text`, of which there must be 1 to [`MAX_KEYS`]. Lines that do not begin with `AGE-` are
/// ignored.
pub(super) fn parse(text: &str) -> Result<Vec<Identity>, String> {
    let mut keys = Vec::new();
    for (index, line) in text.lines().map(str::trim).enumerate() {
        if !line.starts_with("AGE-") {
            continue;
        }

        // A damaged key, or one of another kind, is an error. If it were skipped, the next key would take its place as
        // the one that encrypts.
        let Ok(key) = line.parse() else {
            let number = index + 1;
            return Err(format!(
                "line {number} is not a valid backup key: copy the whole line \
                 AGE-SECRET-KEY-1… again"
            ));
        };
        keys.push(key);
    }

    match keys.len() {
        0 => Err("it has no backup key: add a line AGE-SECRET-KEY-1… from `age-keygen`".to_owned()),
        1..=MAX_KEYS => Ok(keys),
        count => Err(format!(
            "it has {count} backup keys: keep at most {MAX_KEYS}"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_text_is_ignored_and_a_damaged_key_is_not_quoted() {
        let key = generate().to_string();
        assert_eq!(
            parse(&format!("# a comment\r\n {key}\r\nother\n{key}"))
                .unwrap()
                .len(),
            2
        );
        for (text, expected) in [
            (format!("# {key}"), "no backup key"),
            (format!("\n{}\n{key}", &key[..60]), "line 2"),
            (format!("{key}\n").repeat(9), "at most 8"),
        ] {
            let error = check(&text).unwrap_err();
            assert!(
                error.contains(expected) && !error.contains(&key[16..30]),
                "{error}"
            );
        }
    }
}
