//! Checks the settings that name a secret's file, or its environment variable as `env:NAME`.

use std::path::{Path, PathBuf};

use chronik_core::wire::Key;
use chronik_providers::expand_path;

use super::{
    error::ConfigError, flag_definition::RawFlagValues, flags::FLAGS, raw_values::Options,
};
use crate::os::private_file;

/// Rejects a secret in place of its source, and a variable that is unset or empty. Unlike a file, that cannot appear
/// later.
pub(super) fn check(options: &Options) -> Result<(), ConfigError> {
    for (given, path) in sources(options) {
        let (value, problem) = match (find_exposed(&path), private_file::read_variable(&path)) {
            (Some((shown, problem)), _) => (shown.to_owned(), problem.to_owned()),
            (None, Some(Err(error))) => (
                path.display().to_string(),
                format!("cannot be read: {error}"),
            ),
            (None, Some(Ok(_)) | None) => continue,
        };
        return Err(ConfigError::Value {
            flag: given.flag,
            value,
            origin: given.origin(),
            problem,
        });
    }
    Ok(())
}

/// If `path` looks like a secret and not like its source, returns a stand-in that may be shown, and the problem.
pub(crate) fn find_exposed(path: &Path) -> Option<(&'static str, &'static str)> {
    let text = path.to_str().filter(|_| path.symlink_metadata().is_err())?;
    // Shorter names such as `CAFE` are plausible, but `openssl rand -hex 16` gives 32 digits.
    let is_hex = |text: &str| text.len() >= 32 && text.bytes().all(|it| it.is_ascii_hexdigit());
    let is_secret = |text: &str| {
        is_hex(text)
            || text.contains("-----BEGIN ")
            || text.contains("AGE-SECRET-KEY-")
            || text.lines().any(|line| Key::parse(line.trim()).is_some())
    };
    match text.strip_prefix("env:") {
        Some(name) if is_secret(name) || !name.chars().all(private_file::is_name_char) => Some((
            "env:***",
            "does not name an environment variable: write env:NAME, without `$`",
        )),
        None if is_secret(text) => Some((
            "***",
            "looks like the secret itself: name its file, or its environment variable as env:NAME",
        )),
        Some(_) | None => None,
    }
}

/// Returns true if a setting or a provider spec reads the variable `name`.
pub(super) fn is_named(name: &str, options: &Options) -> bool {
    let values = FLAGS
        .iter()
        .filter_map(|flag| options.get(flag.name))
        .flat_map(|given| &given.values);
    let mut rests = values.flat_map(|value| value.split("env:").skip(1));
    rests.any(|rest| rest.split(|it| !private_file::is_name_char(it)).next() == Some(name))
}

/// Returns the first flag whose secret is in a variable.
#[cfg(all(feature = "tls", feature = "backup"))]
pub(crate) fn find_variable(options: &Options) -> Option<&'static str> {
    sources(options)
        .find(|(_, path)| private_file::variable(path).is_some())
        .map(|(given, _)| given.flag)
}

/// Leaves out invalid paths, which the parser reports.
fn sources(options: &Options) -> impl Iterator<Item = (&RawFlagValues, PathBuf)> {
    let given = FLAGS
        .iter()
        .filter(|flag| flag.is_secret_source())
        .filter_map(|flag| options.get(flag.name));
    given.filter_map(|given| Some((given, expand_path(given.values.last()?).ok()?)))
}
