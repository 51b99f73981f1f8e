//! Expands paths in settings that have not passed through a shell.

use std::path::{Path, PathBuf};

use crate::text::unquoted;

/// Resolves a path as its author meant it: removes surrounding whitespace and quotes, and expands a leading `~` or
/// `$HOME`.
///
/// A path that exists exactly as written is returned unchanged, because it may already hold state.
///
/// # Errors
/// The path begins with something that cannot be expanded. The message continues a sentence that begins with the path.
pub fn expand_path(path: impl AsRef<Path>) -> Result<PathBuf, String> {
    expand(
        path.as_ref(),
        std::env::var_os("HOME").as_deref().map(Path::new),
    )
}

/// Removes stray whitespace and quotes from `path`, and replaces a leading `~` or `$HOME` with `home`. A path that
/// exists as written, or is not UTF-8, is returned unchanged.
fn expand(path: &Path, home: Option<&Path>) -> Result<PathBuf, String> {
    let Some(written) = path.to_str() else {
        return Ok(path.to_owned());
    };
    let text = unquoted(written.trim());
    let needs_expansion = text.starts_with(['~', '$']);

    let is_plain = text == written && !needs_expansion;
    if is_plain || path.symlink_metadata().is_ok() {
        return Ok(path.to_owned());
    }
    if text.is_empty() {
        return Err("is blank".to_owned());
    }
    if !needs_expansion {
        return Ok(text.into());
    }

    let (first, rest) = text.split_once('/').unwrap_or((text, ""));
    let unexpanded = |why| format!("begins with `{first}`, {why}; write the absolute path");
    if !matches!(first, "~" | "$HOME" | "${HOME}") {
        return Err(unexpanded("which is not expanded"));
    }
    let Some(home) = home.filter(|home| home.is_absolute()) else {
        return Err(unexpanded("but HOME is not set"));
    };
    Ok(home.join(rest.trim_start_matches('/')))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expands_home_directory_and_rejects_other_references() {
        let home = Some(Path::new("/home/me"));

        for (text, expected) in [
            ("~", "/home/me"),
            ("~//a", "/home/me/a"),
            ("$HOME/a", "/home/me/a"),
            ("\"${HOME}/a\"", "/home/me/a"),
            (" /a b\r", "/a b"),
            ("a/~/$b", "a/~/$b"),
        ] {
            assert_eq!(expand(Path::new(text), home), Ok(expected.into()), "{text}");
        }

        for (text, home, cause) in [
            ("~/a", None, "HOME is not set"),
            ("~bob/a", home, "`~bob`, which is not expanded"),
            ("$STATE/a", home, "`$STATE`, which is not expanded"),
            ("''", home, "is blank"),
        ] {
            let error = expand(Path::new(text), home).unwrap_err();
            assert!(error.contains(cause), "{text}: {error}");
        }
    }
}
