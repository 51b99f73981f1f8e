//! Sanitises text from other programs so that it fits on one line of a terminal or log.

/// Replaces each run of whitespace and control characters with a single space.
pub(crate) fn one_line(text: &str) -> String {
    let words = text
        .split(|c: char| c.is_whitespace() || c.is_control())
        .filter(|word| !word.is_empty());
    words.collect::<Vec<_>>().join(" ")
}

/// Maximum number of characters that [`one_line_excerpt`] keeps.
#[cfg(any(
    feature = "aws",
    feature = "clouds",
    feature = "exec",
    feature = "file",
    feature = "k8s"
))]
const MAX_EXCERPT_CHARS: usize = 64;

/// Collapses `text` to one line and truncates it. Used for ids and invalid addresses in messages.
#[cfg(any(
    feature = "aws",
    feature = "clouds",
    feature = "exec",
    feature = "file",
    feature = "k8s"
))]
pub(crate) fn one_line_excerpt(text: &str) -> String {
    one_line(text).chars().take(MAX_EXCERPT_CHARS).collect()
}
