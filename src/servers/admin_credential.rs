//! The local server's admin credential. The file is read for each use, so a new credential takes effect immediately.

use std::path::Path;

use chronik_os::private_file::{self, AllowedOwner, KUBERNETES_MODE_HINT, PrivateFileError};
use chronik_providers::text;

use super::driver::Fault;

/// Maximum length of the server's admin credential, in bytes. Earlier agent versions truncate the credential to this
/// length, so with a longer one, old and new agents in a cluster would use different passwords.
const MAX_LENGTH: usize = 512;

/// Reads a credential that consists of one line.
pub(super) fn read(path: &Path) -> Result<String, Fault> {
    let secret = read_lines(path)?;
    if secret.lines().count() > 1 {
        return Err(Fault::Secret(format!(
            "{}: it has more than one line",
            path.display()
        )));
    }
    Ok(secret)
}

/// Reads a credential that may have several lines, without surrounding whitespace. Fails if the file is not private, or
/// the credential is empty or longer than `MAX_LENGTH`.
pub(super) fn read_lines(path: &Path) -> Result<String, Fault> {
    let fault = |problem: String| Fault::Secret(format!("{}: {problem}", path.display()));
    let bytes = private_file::read(path, AllowedOwner::Shared)
        .map_err(|error| fault(describe_file_error(error)))?;
    let content = text::decode(&bytes).map_err(|error| fault(error.to_string()))?;

    let secret = content.trim();
    if secret.is_empty() {
        return Err(fault("it is empty".to_owned()));
    }
    if secret.len() > MAX_LENGTH {
        return Err(fault(format!(
            "it is longer than the limit of {MAX_LENGTH} bytes; if an earlier version configured \
             the server, its password is the first {MAX_LENGTH} bytes"
        )));
    }
    Ok(secret.to_owned())
}

fn describe_file_error(error: PrivateFileError) -> String {
    match error {
        PrivateFileError::Io(error) => error.to_string(),
        PrivateFileError::TooPermissive { mode } => format!(
            "others can read or change it (mode {mode:04o}): chmod 640 or 600; \
             {KUBERNETES_MODE_HINT}"
        ),
        PrivateFileError::WrongOwner { owner, .. } => format!("it belongs to user {owner}"),
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::PermissionsExt as _};

    use super::*;

    #[test]
    fn password_is_read_unchanged_or_rejected() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("password");
        let read_back = |content: &[u8]| {
            fs::write(&path, content).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
            read(&path).map_err(|fault| fault.to_string())
        };
        let longest = "a".repeat(MAX_LENGTH);
        for password in ["password", "#a 'b' \\ ü", "\"quoted\"", &longest] {
            for content in [
                password.to_owned(),
                format!("\u{feff}{password}\r\n"),
                format!("\n {password} \n\n"),
            ] {
                assert_eq!(
                    read_back(content.as_bytes()).as_deref(),
                    Ok(password),
                    "{content:?}"
                );
            }
        }
        assert_eq!(read_back(b"\xff\xfep\0w\0\r\0\n\0").as_deref(), Ok("pw"));
        for (content, cause) in [
            (
                format!("{longest}a").as_bytes(),
                "longer than the limit of 512 bytes",
            ),
            (b"#p\xe4ss", "not valid UTF-8"),
            (b"a\rb", "more than one line"),
            (b"\xef\xbb\xbf\n", "it is empty"),
        ] {
            assert!(read_back(content).unwrap_err().contains(cause), "{cause}");
        }
    }
}
