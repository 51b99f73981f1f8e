//! An outline of a NATS configuration: its keys and scalar values, with includes followed. NATS itself validates the
//! syntax.

use std::{collections::BTreeMap, iter::Peekable, path::Path, vec};

use crate::launch::{
    config_merge::ConfigMergeContext,
    error::ExecError,
    setting_origin::{Setting, config_error},
};

/// The maximum nesting depth of blocks and includes, which also stops include cycles.
const MAX_DEPTH: usize = 32;

/// Settings by lowercase dotted key. As in NATS, a repeated key replaces the whole earlier value, also a block.
#[derive(Default)]
pub(super) struct NatsConfigOutline {
    settings: BTreeMap<String, Setting>,
    pub(super) includes_generated: bool,
}

impl NatsConfigOutline {
    /// Parses the files in order into one set of settings.
    pub(super) fn parse(
        context: &ConfigMergeContext<'_>,
        files: &[&Path],
    ) -> Result<Self, ExecError> {
        let mut outline = Self::default();
        for file in files {
            outline.include(context, file, "", 0)?;
        }
        Ok(outline)
    }

    /// Returns the setting for the first of `keys` that is set.
    pub(super) fn get(&self, keys: &[&str]) -> Option<Setting> {
        keys.iter().find_map(|key| self.settings.get(*key)).cloned()
    }

    /// Returns the number of keys directly inside the block `key`.
    pub(super) fn count_keys_in(&self, key: &str) -> usize {
        let prefix = format!("{key}.");
        self.settings
            .keys()
            .filter_map(|key| key.strip_prefix(&prefix))
            .filter(|inner_key| !inner_key.contains('.'))
            .count()
    }

    /// Adds the settings of a file, with `prefix` before each key.
    fn include(
        &mut self,
        context: &ConfigMergeContext<'_>,
        file: &Path,
        prefix: &str,
        depth: usize,
    ) -> Result<(), ExecError> {
        self.includes_generated |= context.is_generated(file);

        let text = context.read(file)?;
        let mut tokens = tokens(&text).into_iter().peekable();
        self.parse_block(context, file, &mut tokens, prefix, depth)
    }

    /// Adds the settings up to the end of the current block or file, with `prefix` before each key.
    fn parse_block(
        &mut self,
        context: &ConfigMergeContext<'_>,
        file: &Path,
        tokens: &mut Peekable<vec::IntoIter<&str>>,
        prefix: &str,
        depth: usize,
    ) -> Result<(), ExecError> {
        if depth > MAX_DEPTH {
            return Err(config_error(
                format!("{} is nested too deeply", file.display()),
                "check for an include cycle",
            ));
        }

        while let Some(name) = tokens.next() {
            if name == "}" {
                break;
            }
            // The outer brace of a file in JSON syntax.
            if name == "{" {
                continue;
            }

            let value = tokens.next_if(|token| *token != "}").unwrap_or_default();
            if name.eq_ignore_ascii_case("include") {
                // NATS treats an absolute path as relative, too.
                let included = file.with_file_name(unquote(value).trim_start_matches('/'));
                self.include(context, &included, prefix, depth + 1)?;
                continue;
            }

            let key = format!("{prefix}{}", unquote(name).to_lowercase());
            let text = match self.resolve_variable(context, prefix, value) {
                Some(variable) => unquote(&variable.value),
                None => unquote(value),
            };
            // As in NATS, a repeated key replaces the whole earlier block.
            self.remove_block(&key);
            self.settings
                .insert(key.clone(), Setting::in_file(file, &key, text));

            if value == "{" {
                self.parse_block(context, file, tokens, &format!("{key}."), depth + 1)?;
            } else if value == "[" {
                skip_array(tokens);
            }
        }
        Ok(())
    }

    /// If `value` is `$NAME`, looks the name up in the current block, then at the top level, then in the environment.
    fn resolve_variable(
        &self,
        context: &ConfigMergeContext<'_>,
        prefix: &str,
        value: &str,
    ) -> Option<Setting> {
        let name = value.strip_prefix('$')?;
        let key = name.to_lowercase();
        self.get(&[&format!("{prefix}{key}"), &key])
            .or_else(|| context.launch.variable(name))
    }

    /// Removes all settings inside the block `key`.
    fn remove_block(&mut self, key: &str) {
        // `/` follows `.` in ASCII, so the range holds exactly the keys that begin with `KEY.`.
        let inner_keys = format!("{key}.")..format!("{key}/");
        self.settings
            .extract_if(inner_keys, |_, _| true)
            .for_each(drop);
    }
}

/// Consumes the rest of an array whose opening bracket has been read, including nested arrays.
fn skip_array(tokens: &mut Peekable<vec::IntoIter<&str>>) {
    let mut depth = 1_usize;
    for token in tokens {
        match token {
            "[" => depth += 1,
            "]" => depth -= 1,
            _ => {}
        }
        if depth == 0 {
            return;
        }
    }
}

/// Splits configuration text into brackets, keys and values, and drops comments and separators.
fn tokens(mut text: &str) -> Vec<&str> {
    let mut tokens = Vec::new();
    let mut open_brackets = Vec::new();
    let mut follows_key = false;
    loop {
        text = text.trim_start_matches(|char: char| char.is_whitespace() || ",;:=".contains(char));
        let Some(first) = text.chars().next() else {
            return tokens;
        };
        if first == '#' || text.starts_with("//") {
            text = text.split_once('\n').map_or("", |(_, rest)| rest);
            continue;
        }

        let is_value = follows_key || open_brackets.last() == Some(&'[');
        let length = token_length(text, first, is_value).unwrap_or(text.len());
        let (token, rest) = text.split_at(length);
        tokens.push(token);
        text = rest;

        // Keys and values alternate, and a key comes next after any bracket.
        match first {
            '{' | '[' => {
                open_brackets.push(first);
                follows_key = false;
            }
            '}' | ']' => {
                open_brackets.pop();
                follows_key = false;
            }
            _ => follows_key = !follows_key,
        }
    }
}

/// Returns the length of the token that `text` begins with, and whose first character is `first`. Returns `None` if it
/// is not terminated.
fn token_length(text: &str, first: char, is_value: bool) -> Option<usize> {
    match first {
        '{' | '[' | '}' | ']' => Some(1),
        '"' | '\'' => quoted_length(text, first),
        // A multi-line string ends with `)` at the start of a line.
        '(' => text.find("\n)").map(|at| at + 2),
        _ => {
            // An unquoted value may contain `:` and `=`, as a URL does.
            let terminators = if is_value { ",;]}" } else { ":={[" };
            text.find(|char: char| char.is_whitespace() || terminators.contains(char))
        }
    }
}

/// Returns the length of the quoted string that `text` begins with, including both quotes. Only double quotes allow
/// escapes.
fn quoted_length(text: &str, quote: char) -> Option<usize> {
    let mut is_escaped = false;
    for (at, char) in text.char_indices().skip(1) {
        if is_escaped {
            is_escaped = false;
        } else if char == quote {
            return Some(at + 1);
        } else if char == '\\' && quote == '"' {
            is_escaped = true;
        }
    }
    None
}

fn unquote(token: &str) -> String {
    serde_json::from_str(token).unwrap_or_else(|_| token.trim_matches(['"', '\'']).to_owned())
}
