//! Checks the settings that name a secret's file, or its environment variable as `env:NAME`.

use std::path::{Path, PathBuf};

use chronik_core::wire::Key;
use chronik_os::private_file;
use chronik_providers::expand_path;

use super::{
    error::ConfigError, flag_definition::RawFlagValues, flags::FLAGS, raw_values::Options,
};

/// Rejects a secret in place of its source, and an `env:NAME` whose variable is unset or empty. A missing file passes,
/// because unlike a variable it can appear later.
pub(super) fn check(options: &Options) -> Result<(), ConfigError> {
    for (given, path) in sources(options) {
        let invalid = |value: String, problem: String| ConfigError::Value {
            flag: given.flag,
            value,
            origin: given.origin(),
            problem,
        };

        if let Some((stand_in, problem)) = find_exposed(&path) {
            return Err(invalid(stand_in.to_owned(), problem.to_owned()));
        }
        if let Some(Err(error)) = private_file::read_variable(&path) {
            let problem = format!("cannot be read: {error}");
            return Err(invalid(path.display().to_string(), problem));
        }
    }
    Ok(())
}

/// If `path` looks like a secret and not like its source, returns a stand-in that may be shown, and the problem.
pub fn find_exposed(path: &Path) -> Option<(&'static str, &'static str)> {
    let text = path.to_str()?;
    let is_existing_file = path.symlink_metadata().is_ok();
    if is_existing_file {
        return None;
    }

    if let Some(name) = text.strip_prefix("env:") {
        if looks_like_secret(name) || !name.chars().all(private_file::is_name_char) {
            let problem = "does not name an environment variable: write env:NAME, without `$`";
            return Some(("env:***", problem));
        }
    } else if looks_like_secret(text) {
        let problem =
            "looks like the secret itself: name its file, or its environment variable as env:NAME";
        return Some(("***", problem));
    }
    None
}

/// Returns true for a hexadecimal token, PEM, an age key or a gossip key.
fn looks_like_secret(text: &str) -> bool {
    // Shorter names such as `CAFE` are plausible, but `openssl rand -hex 16` gives 32 digits.
    let is_hex = text.len() >= 32 && text.bytes().all(|byte| byte.is_ascii_hexdigit());

    is_hex
        || text.contains("-----BEGIN ")
        || text.contains("AGE-SECRET-KEY-")
        || text.lines().any(|line| Key::parse(line.trim()).is_some())
}

/// Returns true if a setting or a provider spec reads the variable `name`.
pub(super) fn is_named(name: &str, options: &Options) -> bool {
    let values = FLAGS
        .iter()
        .filter_map(|flag| options.get(flag.name))
        .flat_map(|given| &given.values);

    // A variable's name follows `env:`, and ends at the first character that cannot be part of one.
    values
        .flat_map(|value| value.split("env:").skip(1))
        .filter_map(|rest| rest.split(|char| !private_file::is_name_char(char)).next())
        .any(|variable| variable == name)
}

/// Returns the first flag whose secret is in a variable.
#[cfg(all(feature = "tls", feature = "backup"))]
pub fn find_variable(options: &Options) -> Option<&'static str> {
    sources(options)
        .find(|(_, path)| private_file::variable(path).is_some())
        .map(|(given, _)| given.flag)
}

/// Returns each given flag that names a secret's source, with its path. Leaves out invalid paths, which the parser reports.
fn sources(options: &Options) -> impl Iterator<Item = (&RawFlagValues, PathBuf)> {
    let given = FLAGS
        .iter()
        .filter(|flag| flag.is_secret_source())
        .filter_map(|flag| options.get(flag.name));
    given.filter_map(|given| {
        let path = expand_path(given.values.last()?).ok()?;
        Some((given, path))
    })
}
