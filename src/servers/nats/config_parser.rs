//! An outline of a NATS configuration: its keys and scalar values, with includes followed. NATS itself validates the
//! syntax.

use std::{collections::BTreeMap, iter::Peekable, path::Path, vec};

use crate::servers::launch::{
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
        files
            .iter()
            .try_for_each(|file| outline.include(context, file, "", 0))?;
        Ok(outline)
    }

    /// Returns the setting for the first of `keys` that is set.
    pub(super) fn get(&self, keys: &[&str]) -> Option<Setting> {
        keys.iter().find_map(|key| self.settings.get(*key)).cloned()
    }

    fn include(
        &mut self,
        context: &ConfigMergeContext<'_>,
        file: &Path,
        prefix: &str,
        depth: usize,
    ) -> Result<(), ExecError> {
        self.includes_generated |= context.is_generated(file);
        self.parse_block(
            context,
            file,
            &mut tokens(&context.read(file)?).into_iter().peekable(),
            prefix,
            depth,
        )
    }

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
        while let Some(name) = tokens.next().filter(|token| *token != "}") {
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
            let inner = format!("{key}.");
            let variable = value.strip_prefix('$').and_then(|name| {
                let lower = name.to_lowercase();
                self.get(&[&format!("{prefix}{lower}"), &lower])
                    .or_else(|| context.launch.variable(name))
            });
            let text = unquote(variable.as_ref().map_or(value, |variable| &variable.value));
            // `/` follows `.` in ASCII, so the range holds exactly the keys that begin with `inner`.
            self.settings
                .extract_if(inner.clone()..format!("{key}/"), |_, _| true)
                .for_each(drop);
            self.settings
                .insert(key.clone(), Setting::in_file(file, &key, text));
            if value == "{" {
                self.parse_block(context, file, tokens, &inner, depth + 1)?;
            }
            let mut open = usize::from(value == "[");
            while let Some(token) = tokens.next_if(|_| open > 0) {
                open = open + usize::from(token == "[") - usize::from(token == "]");
            }
        }
        Ok(())
    }
}

/// Splits configuration text into brackets, keys and values, and drops comments and separators.
fn tokens(mut text: &str) -> Vec<&str> {
    let (mut tokens, mut open, mut is_value) = (Vec::new(), Vec::new(), false);
    loop {
        text = text.trim_start_matches(|char: char| char.is_whitespace() || ",;:=".contains(char));
        let Some(first) = text.chars().next() else {
            return tokens;
        };
        if first == '#' || text.starts_with("//") {
            text = text.split_once('\n').map_or("", |(_, rest)| rest);
            continue;
        }
        let ends = if is_value || open.last() == Some(&'[') {
            ",;]}"
        } else {
            ":={["
        };
        let mut is_escaped = false;
        let closes = |char: char| {
            let closes = char == first && !is_escaped;
            is_escaped = first == '"' && char == '\\' && !is_escaped;
            closes
        };
        let length = match first {
            '{' | '[' | '}' | ']' => Some(1),
            '"' | '\'' => text[1..].find(closes).map(|at| at + 2),
            '(' => text.find("\n)").map(|at| at + 2),
            _ => text.find(|char: char| char.is_whitespace() || ends.contains(char)),
        };
        match first {
            '{' | '[' => open.push(first),
            '}' | ']' => open.truncate(open.len().saturating_sub(1)),
            _ => {}
        }
        is_value = !is_value && !"{[]}".contains(first);
        let (token, rest) = text.split_at(length.unwrap_or(text.len()));
        tokens.push(token);
        text = rest;
    }
}

fn unquote(token: &str) -> String {
    serde_json::from_str(token).unwrap_or_else(|_| token.trim_matches(['"', '\'']).to_owned())
}
