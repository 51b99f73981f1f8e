//! Decides which parts of a check may be shown, since its path can hold a token.

use chronik_core::view::announced_check::MAX_PATH_LEN;

/// The words of common health paths. No rule about length or letters could tell a word from a password.
const COMMON_WORDS: &str = "actuator admin alive api app check cluster health healthcheck healthy healthz \
    heartbeat html index info internal is json leader live liveness livez management metrics monitor node ok php \
    ping primary probe q readiness ready readyz replica server service started startup stats status sys system \
    txt up version";

/// Returns what an error may quote of an invalid check or option: the `NAME` of `NAME=VALUE`. A typo, a space or a comma
/// can put a part of the path anywhere else.
pub(crate) fn without_value(text: &str) -> String {
    let is_in_name = |char: char| char.is_ascii_alphanumeric() || "-_.".contains(char);
    match text.split_once('=') {
        Some((name, _)) if name.chars().all(is_in_name) => format!("{name}=…"),
        _ => "…".to_owned(),
    }
}

/// Returns true if `path` plainly has no secret.
pub(super) fn is_common_path(path: &str) -> bool {
    let mut words = path
        .split(['/', '-', '_', '.'])
        .filter(|word| !word.is_empty());
    path.len() <= MAX_PATH_LEN && words.all(is_common_word)
}

fn is_common_word(word: &str) -> bool {
    let is_version = matches!(word.as_bytes(), [b'v', b'0'..=b'9']);
    is_version
        || COMMON_WORDS
            .split(' ')
            .any(|common| common.eq_ignore_ascii_case(word))
}
