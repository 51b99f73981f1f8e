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
    if variables.is_empty()
        || IDENTITIES
            .iter()
            .filter_map(env::var_os)
            .any(|value| !value.is_empty())
    {
        return Ok(());
    }
    Err(Command::new(env::current_exe()?)
        .args(env::args_os().skip(1))
        .envs(variables)
        .exec())
}

/// Follows systemd.exec(5), which ignores any line that is not an assignment to a valid name.
pub(crate) fn parse(text: &str) -> BTreeMap<String, String> {
    let (mut variables, mut chars) = (BTreeMap::new(), text.chars().peekable());
    while let Some(first) = chars.find(|char| !char.is_ascii_whitespace()) {
        let is_comment = matches!(first, '#' | ';');
        let mut name = String::from(first);
        while let Some(char) = chars.next_if(|char| *char != '\n' && (is_comment || *char != '=')) {
            name.push(char);
        }
        if chars.next() != Some('=') {
            continue;
        }
        let (name, value) = (name.trim_end(), value(&mut chars));
        if !first.is_ascii_digit()
            && name
                .chars()
                .all(|char| char.is_ascii_alphanumeric() || char == '_')
        {
            variables.insert(name.to_owned(), value);
        }
    }
    variables
}

/// Consumes quoted parts and then the rest of the line, in which quotes are literal.
fn value(chars: &mut Peekable<Chars<'_>>) -> String {
    let mut value = String::new();
    loop {
        while chars.next_if(|char| matches!(char, ' ' | '\t')).is_some() {}
        let Some(quote) = chars.next_if(|char| matches!(char, '"' | '\'')) else {
            break;
        };
        while let Some(char) = chars.next().filter(|char| *char != quote) {
            match chars.next_if(|next| (quote, char) == ('"', '\\') && "\"\\`$\n".contains(*next)) {
                Some('\n') => {}
                escaped => value.push(escaped.unwrap_or(char)),
            }
        }
    }
    let mut end = value.len();
    while let Some(char) = chars.next().filter(|char| !matches!(char, '\n' | '\r')) {
        value.extend(if char == '\\' {
            chars.next().filter(|next| *next != '\n')
        } else {
            Some(char)
        });
        if !char.is_ascii_whitespace() {
            end = value.len();
        }
    }
    value.truncate(end);
    value
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_read_as_systemd_reads_them() {
        for (text, expected) in [
            ("A=x/y+z==\r\n", "x/y+z=="),
            ("# B='\n; C=1\nexport D=1\nE\n1F=1\n  A = $x y  \n", "$x y"),
            ("A=old\nA=it's # kept", "it's # kept"),
            ("A='{\n\"k\": \"\\n\"}'\n", "{\n\"k\": \"\\n\"}"),
            (r#"A="a\"b\\c\n " "#, r#"a"b\c\n "#),
            ("A=a\\\nb\\ ", "ab "),
            ("A=", ""),
        ] {
            assert_eq!(
                parse(text),
                [("A".to_owned(), expected.to_owned())].into(),
                "{text}"
            );
        }
    }
}
