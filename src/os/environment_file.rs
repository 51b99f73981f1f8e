//! Reads the agent unit's `EnvironmentFile=`, so that commands can reach the store with the agent's credentials.

use std::{
    collections::BTreeMap, env, fs, iter::Peekable, os::unix::process::CommandExt as _,
    process::Command, str::Chars,
};

pub(crate) const SYSTEM_FILE: &str = "/etc/chronik-agent/env";

/// Variables that choose an identity. Mixing a caller's with the file's would give neither.
const IDENTITIES: [&str; 7] = [
    "AWS_ACCESS_KEY_ID",
    "AWS_PROFILE",
    "AWS_SHARED_CREDENTIALS_FILE",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AZURE_CLIENT_ID",
    "AZURE_STORAGE_ACCOUNT_KEY",
    "GOOGLE_APPLICATION_CREDENTIALS",
];

/// Runs this process again with the variables of [`SYSTEM_FILE`] that it lacks, because setting them in place is unsafe.
/// Returns if there are none, the user cannot read the file, or the caller has credentials of its own.
pub(crate) fn restart_with_system_file() -> std::io::Result<()> {
    let mut variables = parse(&fs::read_to_string(SYSTEM_FILE).unwrap_or_default());
    variables.retain(|name, _| env::var_os(name).is_none());

    let has_own_credentials = IDENTITIES
        .iter()
        .filter_map(env::var_os)
        .any(|value| !value.is_empty());
    if variables.is_empty() || has_own_credentials {
        return Ok(());
    }

    // `exec` returns only if it fails.
    Err(Command::new(env::current_exe()?)
        .args(env::args_os().skip(1))
        .envs(variables)
        .exec())
}

/// Parses an environment file. Follows systemd.exec(5), which ignores any line that is not an assignment to a valid name.
pub(crate) fn parse(text: &str) -> BTreeMap<String, String> {
    let mut variables = BTreeMap::new();
    let mut chars = text.chars().peekable();

    while let Some(first) = chars.find(|char| !char.is_ascii_whitespace()) {
        let is_comment = matches!(first, '#' | ';');
        if is_comment {
            while chars.next_if(|char| *char != '\n').is_some() {}
            continue;
        }

        let mut name = String::from(first);
        while let Some(char) = chars.next_if(|char| !matches!(char, '\n' | '=')) {
            name.push(char);
        }
        let is_assignment = chars.next() == Some('=');
        if !is_assignment {
            continue;
        }

        // The value may span several lines, so it is consumed even if the name is invalid.
        let value = read_value(&mut chars);
        let name = name.trim_end();
        let is_valid_name = !first.is_ascii_digit()
            && name
                .chars()
                .all(|char| char.is_ascii_alphanumeric() || char == '_');
        if is_valid_name {
            variables.insert(name.to_owned(), value);
        }
    }
    variables
}

/// Consumes quoted parts and then the rest of the line, in which quotes are literal.
fn read_value(chars: &mut Peekable<Chars<'_>>) -> String {
    let mut value = String::new();
    loop {
        while chars.next_if(|char| matches!(char, ' ' | '\t')).is_some() {}
        let Some(quote) = chars.next_if(|char| matches!(char, '"' | '\'')) else {
            break;
        };
        read_quoted(chars, quote, &mut value);
    }

    read_rest_of_line(chars, &mut value);
    value
}

/// Appends the text up to the closing `quote` to `value`. Only double quotes know escapes.
fn read_quoted(chars: &mut Peekable<Chars<'_>>, quote: char, value: &mut String) {
    while let Some(char) = chars.next() {
        if char == quote {
            return;
        }
        if quote != '"' || char != '\\' {
            value.push(char);
            continue;
        }

        match chars.next_if(|next| "\"\\`$\n".contains(*next)) {
            // The line is continued.
            Some('\n') => {}
            Some(escaped) => value.push(escaped),
            // Before any other character, the backslash is literal.
            None => value.push('\\'),
        }
    }
}

/// Appends the rest of the line to `value`, without trailing whitespace. A backslash escapes any character.
fn read_rest_of_line(chars: &mut Peekable<Chars<'_>>, value: &mut String) {
    let mut trimmed_len = value.len();
    while let Some(char) = chars.next() {
        match char {
            '\n' | '\r' => break,
            '\\' => match chars.next() {
                // The line is continued, or the file ends.
                Some('\n') | None => {}
                Some(escaped) => value.push(escaped),
            },
            _ => value.push(char),
        }

        if !char.is_ascii_whitespace() {
            trimmed_len = value.len();
        }
    }
    value.truncate(trimmed_len);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each text sets only `A`. Comments and lines that are not valid assignments are skipped.
    #[test]
    fn values_are_read_as_systemd_reads_them() {
        for (rule, text, expected) in [
            ("the line ending is dropped", "A=x/y+z==\r\n", "x/y+z=="),
            (
                "other lines are skipped, spaces are trimmed, and `$` is literal",
                "# B='\n; C=1\nexport D=1\nE\n1F=1\n  A = $x y  \n",
                "$x y",
            ),
            (
                "the last assignment wins, and an inner quote or `#` is literal",
                "A=old\nA=it's # kept",
                "it's # kept",
            ),
            (
                "single quotes keep newlines and backslashes",
                "A='{\n\"k\": \"\\n\"}'\n",
                "{\n\"k\": \"\\n\"}",
            ),
            (
                "double quotes unescape a quote and a backslash, but not `n`",
                r#"A="a\"b\\c\n " "#,
                r#"a"b\c\n "#,
            ),
            (
                "a backslash joins lines or keeps a trailing space",
                "A=a\\\nb\\ ",
                "ab ",
            ),
            ("a value may be empty", "A=", ""),
        ] {
            assert_eq!(
                parse(text),
                [("A".to_owned(), expected.to_owned())].into(),
                "{rule}: {text}"
            );
        }
    }
}
