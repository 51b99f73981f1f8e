//! Parses the TOML file given by `--config`. Its keys are the flag names.

use std::{collections::BTreeMap, path::Path};

use chronik_providers::text::{self, abridged};
use toml::{
    Spanned,
    de::{DeTable, DeValue},
};

use super::{
    error::ConfigError,
    flag_definition::{Flag, FlagArity, split_commas},
    flags::{FLAGS, find_flag},
    other_names,
};

/// Size limit of the config file: four times the size of the longest accepted seed list.
const MAX_FILE_BYTES: usize = 256 << 10;
/// The TOML parser's limit on nested arrays and tables, and on the parts of a dotted key.
const MAX_DEPTH: usize = 80;
/// Length limit of a config file key that is quoted in an error or warning.
const MAX_DISPLAYED_KEY_LEN: usize = 80;
/// Maximum number of warnings kept.
const MAX_WARNINGS: usize = 16;
/// Hint for the error about an unexpected TOML table.
const TABLES_HINT: &str =
    "settings belong at the top level, and only `tag` and `endpoint` are tables";

/// The parsed config file.
#[derive(Debug, Default)]
pub(super) struct ParsedConfigFile {
    /// The values by flag name. A TOML array represents a repeated flag, and a table represents `KEY=VALUE` pairs.
    pub(super) values: BTreeMap<&'static str, Vec<String>>,
    /// Probable mistakes that are not errors.
    pub(super) warnings: Vec<String>,
}

/// Reads and parses the file.
pub(super) fn read(path: &Path) -> Result<ParsedConfigFile, ConfigError> {
    let source = text::read_bytes(path, MAX_FILE_BYTES)
        .and_then(|bytes| text::decode_commented(&bytes))
        .map_err(|error| file_error(path, format!("cannot be read: {error}")))?;
    parse(path, &source)
}

fn file_error(path: &Path, problem: String) -> ConfigError {
    ConfigError::File {
        path: path.display().to_string(),
        problem,
    }
}

/// Parses `source`, the content of the config file. `path` is used only in messages.
pub(super) fn parse(path: &Path, source: &str) -> Result<ParsedConfigFile, ConfigError> {
    let table =
        DeTable::parse(source).map_err(|error| file_error(path, syntax_error(source, &error)))?;
    let mut parser = Parser {
        path,
        source,
        warnings: Vec::new(),
    };

    if source.trim().is_empty() {
        // A failed command or a truncated copy would otherwise silently drop every setting, including encryption.
        parser
            .warnings
            .push(format!("--config {}: the file is empty", path.display()));
    }

    let mut values = BTreeMap::new();
    for (key, value) in table.get_ref() {
        let flag = find_flag(key.get_ref())
            .ok_or_else(|| unknown_key_error(path, key.get_ref(), value.get_ref()))?;
        let texts = parser
            .values(flag, value)
            .map_err(|problem| file_error(path, problem))?;
        values.insert(flag.name, texts);
    }

    Ok(ParsedConfigFile {
        values,
        warnings: parser.warnings,
    })
}

/// Describes a syntax error by its position and key. The rest of the line is not quoted, because it may hold a secret.
fn syntax_error(source: &str, error: &toml::de::Error) -> String {
    let offset = source.floor_char_boundary(error.span().map_or(0, |span| span.start));
    let (before, after) = source.split_at(offset);

    // Find the line, and its parts on either side of the error.
    let line_head = before.rsplit('\n').next().unwrap_or_default();
    let line_tail = after.split('\n').next().unwrap_or_default();
    let line = source[offset - line_head.len()..]
        .lines()
        .next()
        .unwrap_or_default();
    let number = before.matches('\n').count() + 1;
    let column = line_head.chars().count() + 1;

    let key = match leading_setting(line) {
        Some(key) => format!(" (`{key}`)"),
        None => String::new(),
    };
    let non_ascii = line_tail
        .chars()
        .chain(line_head.chars())
        .find(|char| !char.is_ascii());
    // Only the error about a key with too many parts can lack a position.
    let is_too_deep = error.span().is_none() || depth_at_end(before) >= MAX_DEPTH;
    let hint = if is_too_deep {
        format!(
            "; the limit is {MAX_DEPTH} levels of nesting, so remove brackets or the dots of a key"
        )
    } else {
        syntax_hint(source, line, non_ascii)
    };
    let message = abridged(error.message().trim_end(), 4 * MAX_DISPLAYED_KEY_LEN);
    format!("TOML parse error at line {number}, column {column}{key}: {message}{hint}")
}

/// Estimates the nesting at the end of `text`: its open brackets, or the dots of the key with which it ends. The parser's
/// error does not tell its kind.
fn depth_at_end(text: &str) -> usize {
    let opened = text.matches(['[', '{']).count();
    let closed = text.matches([']', '}']).count();
    let key = text.rsplit(['\n', ' ', ',', '=']).next().unwrap_or(text);
    opened.saturating_sub(closed).max(key.matches('.').count())
}

/// Returns the key with which `line` begins, as it is written, if it is the name of a setting.
fn leading_setting(line: &str) -> Option<&str> {
    let is_key_char = |char: char| char.is_ascii_alphanumeric() || "-_.".contains(char);
    let key = line.trim_start().split(|char| !is_key_char(char)).next()?;

    let is_setting = find_flag(&key.replace('_', "-")).is_some();
    is_setting.then_some(key)
}

/// Guesses the cause of a syntax error in `line`, which has the character `non_ascii`. Returns a suffix for the message,
/// which is empty if there is no guess.
fn syntax_hint(source: &str, line: &str, non_ascii: Option<char>) -> String {
    if source.trim_start().starts_with('{') {
        return "; the file must be TOML, not JSON".to_owned();
    }

    if let Some(char) = non_ascii
        && !char.is_alphanumeric()
    {
        return format!(
            "; the line has the non-ASCII character U+{:04X}, perhaps a typographic quote or space",
            u32::from(char)
        );
    }

    let has_colon_in_key = line.split('=').next().is_some_and(|key| key.contains(':'));
    if has_colon_in_key {
        return "; the file must be TOML (key = \"value\"), not YAML".to_owned();
    }

    if leading_setting(line).is_some() && is_bare_string(line) {
        return "; put quotes around a value that is text".to_owned();
    }
    String::new()
}

/// Returns true if `line` assigns a value that has neither quotes nor brackets, and is not a number or a switch.
fn is_bare_string(line: &str) -> bool {
    let Some((_key, rest)) = line.split_once('=') else {
        return false;
    };
    let without_comment = rest.split('#').next().unwrap_or(rest);
    let value = without_comment.trim();

    !value.contains(['"', '\'', '[', '{'])
        && value.parse::<i64>().is_err()
        && !["", "true", "false"].contains(&value)
}

/// Returns the error for a key that is not a setting, with the most helpful hint.
fn unknown_key_error(path: &Path, key: &str, value: &DeValue<'_>) -> ConfigError {
    let key = abridged(key, MAX_DISPLAYED_KEY_LEN).into_owned();
    // `similar` is the setting that the key may be a misspelling or another name of. A table that resembles `tag` or
    // `endpoint` gets that suggestion, because those two may be tables.
    let similar = other_names::setting(&key);

    let remedy = if matches!(key.as_str(), "config" | "check" | "skip-store") {
        "it is a command-line flag only".to_owned()
    } else if matches!(value, DeValue::Table(_)) && !matches!(similar, Some("tag" | "endpoint")) {
        TABLES_HINT.to_owned()
    } else if let Some(known) = similar {
        format!("did you mean `{known}`?")
    } else {
        let names: Vec<_> = FLAGS.iter().map(|flag| flag.name).collect();
        format!("known keys: {}", names.join(", "))
    };

    ConfigError::UnknownKey {
        path: path.display().to_string(),
        key,
        remedy,
    }
}

/// A converter from TOML values to the strings that the flags accept.
struct Parser<'a> {
    path: &'a Path,
    source: &'a str,
    warnings: Vec<String>,
}

impl Parser<'_> {
    /// Converts the TOML `value` of `flag` into the texts that would be given on the command line.
    fn values(&mut self, flag: &Flag, value: &Spanned<DeValue<'_>>) -> Result<Vec<String>, String> {
        let key = flag.name;
        if let DeValue::Table(table) = value.get_ref() {
            if matches!(flag.arity, FlagArity::Pairs(..)) {
                return self.pairs(flag, "", table);
            }
            if key == "retry-join" {
                return Err(format!(
                    "`{key}` is a table, but a spec is one string: \
                     {key} = \"provider=NAME KEY=VALUE\""
                ));
            }
            return Err(format!("`{key}` is a table, but {TABLES_HINT}"));
        }

        if key == "server" && value.get_ref().is_bool() {
            return Err(format!(
                "`{key}` names the software that the agent manages, such as \"etcd\": for Consul's \
                 `{key} = false`, leave it out, and write role = \"observer\" if the host offers no service"
            ));
        }

        let values: Option<Vec<_>> = match (flag.arity, value.get_ref()) {
            (FlagArity::Many(..) | FlagArity::Pairs(..), DeValue::Array(items)) => {
                items.iter().map(|item| self.item(flag, item)).collect()
            }
            _ => self.item(flag, value).map(|text| vec![text]),
        };
        let values = values.ok_or_else(|| match flag.arity {
            FlagArity::Switch => format!("`{key}` must be true or false"),
            FlagArity::One(_) => format!("`{key}` must be a single string or number"),
            FlagArity::Many(..) => format!("`{key}` must be a string or a list of strings"),
            FlagArity::Pairs(..) => {
                format!("`{key}` must be a list of `KEY=VALUE` strings or a table")
            }
        })?;
        if !flag.arity.is_comma_separated() {
            return Ok(values);
        }

        // Commas separate values as on the command line, unless they are part of one, such as a socket path.
        let split: Vec<_> = values
            .iter()
            .flat_map(|value| split_commas(value))
            .collect();
        // A value that is blank or only commas is left for the flag's parser to judge, and does not become an empty
        // list.
        if split.is_empty() {
            return Ok(values);
        }
        let is_valid_only_unsplit = flag.accepts(&values) && !flag.accepts(&split);
        Ok(if is_valid_only_unsplit { values } else { split })
    }

    /// Returns one value of `flag` as a string, or `None` if it has the wrong type. Only a switch takes a boolean.
    fn item(&self, flag: &Flag, value: &Spanned<DeValue<'_>>) -> Option<String> {
        if value.get_ref().is_bool() && !matches!(flag.arity, FlagArity::Switch) {
            return None;
        }
        self.scalar(value)
    }

    /// Flattens a table into `KEY=VALUE` texts. TOML parses a key with dots as nested tables.
    fn pairs(
        &mut self,
        flag: &Flag,
        prefix: &str,
        table: &DeTable<'_>,
    ) -> Result<Vec<String>, String> {
        let mut pairs = Vec::new();
        for (key, value) in table {
            // No valid key is this long, and a long prefix would be copied for every key below it.
            let name = format!("{prefix}{}", abridged(key.get_ref(), MAX_DISPLAYED_KEY_LEN));
            if let DeValue::Table(inner) = value.get_ref() {
                let inner_prefix = format!("{}.", abridged(&name, MAX_DISPLAYED_KEY_LEN));
                pairs.extend(self.pairs(flag, &inner_prefix, inner)?);
                continue;
            }

            let text = self.scalar(value);
            self.check_placement(flag, key.get_ref(), key.span().start, text.as_deref())?;
            let text = text
                .ok_or_else(|| format!("`{}.{name}` must be one value, not a list", flag.name))?;
            pairs.push(format!("{name}={text}"));
        }
        Ok(pairs)
    }

    /// Checks whether `key`, found inside a TOML table such as `[tag]`, is really a top-level setting that the user
    /// wrote below the table's header by mistake.
    ///
    /// That is an error if the setting is safety-critical, or if the line is not a valid entry of the table. Otherwise
    /// it is at most a warning, because names such as `role` and `cluster` are also legitimate tags.
    fn check_placement(
        &mut self,
        table: &Flag,
        key: &str,
        at: usize,
        value: Option<&str>,
    ) -> Result<(), String> {
        let Some(setting) = find_flag(&key.to_lowercase().replace('_', "-")) else {
            return Ok(());
        };

        // Inline tables and dotted keys name their table on the same line, so they are deliberate.
        let before = self.source[..at].trim_end_matches([' ', '\t']);
        if !before.ends_with('\n') {
            return Ok(());
        }

        let name = table.name;
        let message = || {
            format!(
                "line {}: `{key}` is below a [{name}] header, so it is read as part of `{name}` \
                 and not as a setting; move it above the first header, or write \
                 `{name} = [\"{key}=…\"]` if this is intended",
                before.matches('\n').count() + 1
            )
        };

        // `None` stands for a list, which no entry of a table may be.
        let Some(value) = value else {
            return Err(message());
        };
        if is_safety_critical(setting) || !table.accepts(&[format!("{key}={value}")]) {
            return Err(message());
        }

        let items: Vec<_> = split_commas(value).collect();
        // A name of one word, such as `role`, is suspect only if the value would also be valid for that setting.
        let looks_like_setting = setting.name.contains('-') || setting.accepts(&items);
        if looks_like_setting && self.warnings.len() < MAX_WARNINGS {
            self.warnings
                .push(format!("--config {}: {}", self.path.display(), message()));
        }
        Ok(())
    }

    /// Returns a scalar value as a string. Floats and dates keep their spelling, so that version `1.10` does not become
    /// `1.1`.
    fn scalar(&self, value: &Spanned<DeValue<'_>>) -> Option<String> {
        let written = || self.source[value.span()].to_owned();
        match value.get_ref() {
            DeValue::String(text) => Some(text.to_string()),
            DeValue::Integer(number) => {
                match i64::from_str_radix(number.as_str(), number.radix()) {
                    Ok(number) => Some(number.to_string()),
                    Err(_) => Some(written()),
                }
            }
            DeValue::Float(_) | DeValue::Boolean(_) | DeValue::Datetime(_) => Some(written()),
            DeValue::Array(_) | DeValue::Table(_) => None,
        }
    }
}

/// Returns true if ignoring the setting would disable encryption or authentication, or allow a second cluster.
fn is_safety_critical(setting: &Flag) -> bool {
    setting.name.ends_with("-file")
        || matches!(
            setting.name,
            "require-encryption" | "join-only" | "founders"
        )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: &str) -> Result<BTreeMap<&'static str, Vec<String>>, String> {
        parse(Path::new("agent.toml"), text)
            .map(|parsed| parsed.values)
            .map_err(|error| error.to_string())
    }

    #[test]
    fn maps_keys_arrays_and_tables_to_flag_values() {
        let values = parsed(
            "cluster = 'blue'\nbootstrap-expect = 3\nhttp = ['127.0.0.1:1', 'unix:/x']\njoin = 'a'\n\
             endpoint = ['raft=:5001']\n[tag]\nzone = 'a'\nrack = 7\n",
        );

        let expected = [
            ("bootstrap-expect", vec!["3"]),
            ("cluster", vec!["blue"]),
            ("endpoint", vec!["raft=:5001"]),
            ("http", vec!["127.0.0.1:1", "unix:/x"]),
            ("join", vec!["a"]),
            ("tag", vec!["rack=7", "zone=a"]),
        ];
        let expected =
            expected.map(|(name, values)| (name, values.into_iter().map(str::to_owned).collect()));
        assert_eq!(values, Ok(BTreeMap::from(expected)));
    }

    #[test]
    fn converts_toml_values_without_changing_meaning() {
        for (text, flag, expected) in [
            (
                "[tag]\nssd = true\nv = 1.10\nw = 2024-01-02\nx = 0x10",
                "tag",
                "ssd=true v=1.10 w=2024-01-02 x=16",
            ),
            (
                "[tag]\ntopology.zone = 'a'\n[tag.k8s]\nio.app = 'b'",
                "tag",
                "k8s.io.app=b topology.zone=a",
            ),
            ("tag = 'a=1,2'", "tag", "a=1,2"),
            ("join = '10.0.0.1, 10.0.0.2,'", "join", "10.0.0.1 10.0.0.2"),
            (
                "http = ['unix:/a,127.0.0.1:1']",
                "http",
                "unix:/a 127.0.0.1:1",
            ),
            ("http = 'unix:/a,b'", "http", "unix:/a,b"),
        ] {
            assert_eq!(parsed(text).unwrap()[flag].join(" "), expected, "{text}");
        }
    }

    /// TOML assigns every key below a header to that table, so the setting would be ignored.
    #[test]
    fn setting_below_table_header_is_rejected_if_critical_or_invalid_there() {
        for (table, line) in [
            // Ignoring these would disable encryption or authentication.
            ("tag", "encrypt-key-file = '/k'"),
            ("tag", "  Require_Encryption = true"),
            ("tag.topology", "http-token-file = '/t'"),
            // A tag cannot be a list, and an endpoint needs a port.
            ("tag", "retry-join = ['a']"),
            ("endpoint", "cluster = 'blue'"),
        ] {
            let error = parsed(&format!("[{table}]\n{line}\n")).unwrap_err();

            let key = line.split_whitespace().next().unwrap();
            assert!(
                error.contains(&format!("line 2: `{key}` is below")),
                "{line}: {error}"
            );
        }
    }

    /// Each line is valid both as a top-level setting and as an entry of the table, so it may be misplaced.
    #[test]
    fn ambiguous_key_below_table_header_gets_a_warning() {
        for (table, key, value) in [
            ("endpoint", "bootstrap-expect", "3"),
            ("tag", "cluster", "'blue'"),
            ("tag", "role", "'observer'"),
        ] {
            let text = format!("[{table}]\n{key} = {value}\n");

            let file = parse(Path::new("agent.toml"), &text).unwrap();

            let warnings = file.warnings.concat();
            assert!(
                warnings.contains(&format!("line 2: `{key}` is below")),
                "{key}: {warnings}"
            );
        }
    }

    #[test]
    fn deliberate_tag_with_the_name_of_a_setting_gets_no_warning() {
        for text in [
            // `db` is not a valid value of the setting `role`.
            "[tag]\nrole = 'db'",
            // These name the table on the same line.
            "tag = { cluster = 'a' }",
            "tag.cluster = 'a'",
            "tag = ['join-only=1']",
        ] {
            let file = parse(Path::new("agent.toml"), text).unwrap();

            assert!(file.warnings.is_empty(), "{text}: {:?}", file.warnings);
        }
    }

    /// A value may be a secret, for which `hush` stands here.
    #[test]
    fn errors_name_the_cause_without_quoting_values() {
        for (text, cause) in [
            (
                "retry-join = \"secret_access_key=hush",
                "line 1, column 37 (`retry-join`)",
            ),
            (
                "cluster = 'a'\ncluster = 'hush'",
                "line 2, column 1 (`cluster`): duplicate key",
            ),
            ("cluster = “hush”", "U+201C"),
            ("{\"cluster\": \"hush\"}", "not JSON"),
            ("cluster: hush", "not YAML"),
            ("[agent]\ncluster = 'hush'", TABLES_HINT),
            ("[server]\nkind = 'hush'", TABLES_HINT),
            ("[tags]\nzone = 'hush'", "did you mean `tag`?"),
            ("[tag]\nzones = ['hush']", "`tag.zones` must be one value"),
        ] {
            let error = parsed(text).unwrap_err();

            assert!(error.contains(cause), "{text}: {error}");
            assert!(!error.contains("hush"), "{text}: {error}");
        }
    }

    #[test]
    fn suggests_correction_for_unknown_key() {
        assert_eq!(
            parsed("bootstrap_expect = 3"),
            Err(
                "agent.toml: unknown key `bootstrap_expect`: did you mean `bootstrap-expect`?"
                    .to_owned()
            )
        );
        assert_eq!(
            parsed("check = true"),
            Err("agent.toml: unknown key `check`: it is a command-line flag only".to_owned())
        );
    }

    #[test]
    fn type_error_names_the_expected_type() {
        assert_eq!(
            parsed("cluster = ['a', 'b']"),
            Err("--config agent.toml: `cluster` must be a single string or number".to_owned())
        );
        assert_eq!(
            parsed("http = [true]"),
            Err("--config agent.toml: `http` must be a string or a list of strings".to_owned())
        );
    }

    #[test]
    fn syntax_error_names_line_and_column() {
        let broken = parsed("cluster = ").unwrap_err();
        assert!(
            broken.starts_with("--config agent.toml: TOML parse error at line 1, column 11"),
            "{broken}"
        );
    }

    #[test]
    fn deep_nesting_is_refused_with_the_limit() {
        let forms: [fn(usize) -> String; 4] = [
            |depth| format!("tag = {}{}", "[".repeat(depth), "]".repeat(depth)),
            |depth| format!("tag = {}1{}", "{a=".repeat(depth), "}".repeat(depth)),
            |depth| format!("tag{} = 1", ".a".repeat(depth - 1)),
            |depth| format!("[tag{}]", ".a".repeat(depth - 1)),
        ];
        for (number, form) in forms.iter().enumerate() {
            assert!(DeTable::parse(&form(MAX_DEPTH)).is_ok(), "form {number}");

            for depth in [MAX_DEPTH + 1, MAX_DEPTH + 2, 10_000] {
                let error = parsed(&form(depth)).unwrap_err();
                assert!(
                    error.contains("the limit is 80 levels"),
                    "form {number} at {depth}: {error}"
                );
            }
        }
    }
}
