//! Suggests the known word that a mistyped word most likely means.

/// Jaro similarity above which a known word is suggested, on a scale from 0 (no letter in common) to 1 (equal).
///
/// One wrong letter in a word of n letters gives a similarity of 1 - 2 / 3n; a missing, added or transposed letter
/// gives more, if n is at least 4. The shortest known words have three letters (`aws`, `dns`, `tag`), so 7/9 = 0.778 is
/// the lowest similarity that one typo should give.
///
/// Measured on the 72 words in the 9 lists from which both crates make suggestions (flags, spec keys, providers, paths,
/// query keys and values): every single typo is recognised in words of four or more letters, and 143 of 162 in
/// three-letter words, where Jaro does not recognise a moved letter. A word from another list triggers a suggestion in
/// 26 of 576 cases, or 43 with clap's threshold of 0.7. Jaro-Winkler above 0.8, which favours common prefixes, also
/// gives 26, but misses 56 of the 162.
const MIN_SIMILARITY: f64 = 0.77;

/// Returns the entry of `known` that is most similar to `word`, or `None` if none is similar enough. Ignores case,
/// leading hyphens, and the difference between `_` and `-`.
///
/// ```
/// assert_eq!(chronik_providers::nearest("Bootstrap_expct", ["bind", "bootstrap-expect"]), Some("bootstrap-expect"));
/// assert_eq!(chronik_providers::nearest("xyz", ["bind", "bootstrap-expect"]), None);
/// ```
#[must_use]
pub fn nearest<'a>(word: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let word = normalize(word);
    known
        .into_iter()
        .map(|known| (strsim::jaro(&word, &normalize(known)), known))
        .filter(|(similarity, _)| *similarity > MIN_SIMILARITY)
        .max_by(|(left, _), (right, _)| left.total_cmp(right))
        .map(|(_, known)| known)
}

/// Like [`nearest`], but only for a typo or an abbreviation. Among many settings, some name resembles almost any word,
/// as `profile` does `role`.
#[must_use]
pub fn misspelling_of<'a>(word: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let word = normalize(word);
    let candidates = known
        .into_iter()
        .filter(|known| is_typo_or_abbreviation(&word, &normalize(known)));
    nearest(&word, candidates)
}

/// Compares two normalised words.
fn is_typo_or_abbreviation(word: &str, known: &str) -> bool {
    let is_short = word.len().max(known.len()) < 7;
    let max_typos = if is_short { 1 } else { 2 };

    let is_typo = strsim::osa_distance(word, known) <= max_typos;
    let is_abbreviation = word.len() > 3 && known.starts_with(word);
    is_typo || is_abbreviation
}

fn normalize(word: &str) -> String {
    word.trim_start_matches('-')
        .replace('_', "-")
        .to_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggests_intended_word_for_typo() {
        let flags = [
            "bind",
            "bootstrap-expect",
            "cluster",
            "http-allow-host",
            "join",
            "node-name",
            "tag",
        ];
        let keys = [
            "tag_key",
            "tag_value",
            "tag.KEY",
            "region",
            "addr_type",
            "access_key_id",
            "states",
        ];
        let paths = [
            "/v1/members",
            "/v1/rtt",
            "/v1/server",
            "/v1/bootstrap/reset",
            "/livez",
        ];
        let statuses = ["alive", "suspect", "failed", "left"];

        for (word, known, meant) in [
            ("clutser", &flags[..], "cluster"),
            ("bootstrap_expect", &flags, "bootstrap-expect"),
            ("--tags", &flags, "tag"),
            ("nodename", &flags, "node-name"),
            ("tag_kye", &keys, "tag_key"),
            ("tag.", &keys, "tag.KEY"),
            ("ADDRTYPE", &keys, "addr_type"),
            ("/v1/member", &paths, "/v1/members"),
            ("/v1/rt", &paths, "/v1/rtt"),
            ("fail", &statuses, "failed"),
            ("state", &["status", "role", "tag"], "status"),
            ("ROLES", &["status", "role", "tag"], "role"),
            ("sever", &["server", "observer"], "server"),
            ("awss", &["aws", "dns", "static"], "aws"),
            ("dms", &["aws", "dns", "static"], "dns"),
            ("satic", &["aws", "dns", "static"], "static"),
            ("adrs", &["addrs"], "addrs"),
            ("nam", &["name", "port", "resolver"], "name"),
            ("boxx", &["box", "n2"], "box"),
        ] {
            assert_eq!(nearest(word, known.iter().copied()), Some(meant), "{word}");
        }
    }

    #[test]
    fn suggests_nothing_for_unrelated_word() {
        for word in ["", "q", "zz", "xyz", "port", "members"] {
            assert_eq!(
                nearest(word, ["status", "role", "tag", "index", "wait"]),
                None,
                "{word}"
            );
        }
    }
}
