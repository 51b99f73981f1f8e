//! Reads the environment variables that the clouds' own tools use.

/// Reads an environment variable. An empty or whitespace-only value counts as unset, because Helm charts and unit files
/// produce those for omitted settings.
#[expect(
    clippy::disallowed_methods,
    reason = "the clouds' standard variables, not agent settings"
)]
pub(crate) fn env_var(name: &str) -> Option<String> {
    std::env::var(name)
        .ok()
        .filter(|value| !value.trim().is_empty())
}
