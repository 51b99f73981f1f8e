//! Parses the TOML file given by `--config`. Its keys are the flag names.

use std::{collections::BTreeMap, path::Path};

use chronik_providers::text::{self, abridged};
use toml::{
    Spanned,
    de::{DeTable, DeValue},
};

use super::{
    error::ConfigError,
    flag_definition::{Flag, FlagArity, FlagValueSeparator, split_commas},
    flags::{FLAGS, find_flag},
    other_names,
};

/// Size limit of the config file: four times the size of the longest accepted seed list.
const MAX_FILE_BYTES: usize = 256 << 10;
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
    let text =
        text::read_bytes(path, MAX_FILE_BYTES).and_then(|bytes| text::decode_commented(&bytes));
    parse(
        path,
        &text.map_err(|error| file_error(path, format!("cannot be read: {error}")))?,
    )
}

fn file_error(path: &Path, problem: String) -> ConfigError {
    ConfigError::File {
        path: path.display().to_string(),
        problem,
    }
}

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
        values.insert(
            flag.name,
            parser
                .values(flag, value)
                .map_err(|problem| file_error(path, problem))?,
        );
    }
    Ok(ParsedConfigFile {
        values,
        warnings: parser.warnings,
    })
}

/// Describes a syntax error by its position and key. The rest of the line is not quoted, because it may hold a secret.
fn syntax_error(source: &str, error: &toml::de::Error) -> String {
    let (before, after) =
        source.split_at(source.floor_char_boundary(error.span().map_or(0, |span| span.start)));
    let start = before.rsplit('\n').next().unwrap_or_default();
    let (number, column) = (before.matches('\n').count() + 1, start.chars().count() + 1);
    let line = source[before.len() - start.len()..]
        .lines()
        .next()
        .unwrap_or_default();
    let key = line
        .trim_start()
        .split(|char: char| !char.is_ascii_alphanumeric() && !"-_.".contains(char))
        .next();
    let key = key.filter(|key| find_flag(&key.replace('_', "-")).is_some());
    let key = key.map(|key| format!(" (`{key}`)")).unwrap_or_default();
    let hint = match after
        .chars()
        .take_while(|char| *char != '\n')
        .chain(start.chars())
        .find(|char| !char.is_ascii())
    {
        _ if source.trim_start().starts_with('{') => "; the file must be TOML, not JSON".to_owned(),
        Some(char) if !char.is_alphanumeric() => {
            format!(
                "; the line has the non-ASCII character U+{:04X}, perhaps a typographic quote or space",
                u32::from(char)
            )
        }
        _ if line.split('=').next().is_some_and(|key| key.contains(':')) => {
            "; the file must be TOML (key = \"value\"), not YAML".to_owned()
        }
        _ if !key.is_empty() && is_bare_string(line) => {
            "; put quotes around a value that is text".to_owned()
        }
        _ => String::new(),
    };
    let message = abridged(error.message().trim_end(), 4 * MAX_DISPLAYED_KEY_LEN);
    format!("TOML parse error at line {number}, column {column}{key}: {message}{hint}")
}

/// Returns true if `line` assigns a value that has neither quotes nor brackets, and is not a number or a switch.
fn is_bare_string(line: &str) -> bool {
    line.split_once('=')
        .map(|(_, value)| value.split('#').next().unwrap_or(value).trim())
        .is_some_and(|value| {
            !value.contains(['"', '\'', '[', '{'])
                && value.parse::<i64>().is_err()
                && !["", "true", "false"].contains(&value)
        })
}

fn unknown_key_error(path: &Path, key: &str, value: &DeValue<'_>) -> ConfigError {
    let key = abridged(key, MAX_DISPLAYED_KEY_LEN).into_owned();
    let names = FLAGS.iter().map(|flag| flag.name);
    let remedy = match (key.as_str(), value) {
        ("config" | "check" | "skip-store", _) => "it is a command-line flag only".to_owned(),
        (_, DeValue::Table(_)) => other_names::setting(&key)
            .filter(|known| ["tag", "endpoint"].contains(known))
            .map_or_else(
                || TABLES_HINT.to_owned(),
                |known| format!("did you mean `{known}`?"),
            ),
        _ => other_names::setting(&key).map_or_else(
            || format!("known keys: {}", names.collect::<Vec<_>>().join(", ")),
            |known| format!("did you mean `{known}`?"),
        ),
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
    fn values(&mut self, flag: &Flag, value: &Spanned<DeValue<'_>>) -> Result<Vec<String>, String> {
        let key = flag.name;
        let item = |item: &Spanned<DeValue<'_>>| {
            self.scalar(item)
                .filter(|_| matches!(flag.arity, FlagArity::Switch) || !item.get_ref().is_bool())
        };
        let values: Option<Vec<_>> = match (flag.arity, value.get_ref()) {
            (FlagArity::Pairs(..), DeValue::Table(table)) => return self.pairs(flag, "", table),
            (_, DeValue::Table(_)) if key == "retry-join" => {
                return Err(format!(
                    "`{key}` is a table, but a spec is one string: {key} = \"provider=NAME KEY=VALUE\""
                ));
            }
            (_, DeValue::Table(_)) => return Err(format!("`{key}` is a table, but {TABLES_HINT}")),
            (FlagArity::Many(..) | FlagArity::Pairs(..), DeValue::Array(items)) => {
                items.iter().map(item).collect()
            }
            _ => item(value).map(|text| vec![text]),
        };
        let values = values.ok_or_else(|| match flag.arity {
            FlagArity::Switch => format!("`{key}` must be true or false"),
            FlagArity::One(_) => format!("`{key}` must be a single string or number"),
            FlagArity::Many(..) => format!("`{key}` must be a string or a list of strings"),
            FlagArity::Pairs(..) => {
                format!("`{key}` must be a list of `KEY=VALUE` strings or a table")
            }
        })?;
        if !matches!(
            flag.arity,
            FlagArity::Many(_, FlagValueSeparator::Comma)
                | FlagArity::Pairs(_, FlagValueSeparator::Comma)
        ) {
            return Ok(values);
        }
        // Commas separate values as on the command line, unless they are part of one, such as a socket path.
        let split: Vec<_> = values
            .iter()
            .flat_map(|value| split_commas(value))
            .collect();
        Ok(
            if split.is_empty() || (flag.accepts(&values) && !flag.accepts(&split)) {
                values
            } else {
                split
            },
        )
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
                pairs.extend(self.pairs(
                    flag,
                    &format!("{}.", abridged(&name, MAX_DISPLAYED_KEY_LEN)),
                    inner,
                )?);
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
        let before = self.source[..at].trim_end_matches([' ', '\t']);
        // Inline tables and dotted keys name their table on the same line, so they are deliberate.
        if !before.ends_with('\n') {
            return Ok(());
        }
        let (name, is_protective) = (table.name, is_safety_critical(setting));
        let message = || {
            format!(
                "line {}: `{key}` is below a [{name}] header, so it is read as part of `{name}` and not as a setting; \
                 move it above the first header, or write `{name} = [\"{key}=…\"]` if this is intended",
                before.matches('\n').count() + 1
            )
        };
        match value.filter(|value| !is_protective && table.accepts(&[format!("{key}={value}")])) {
            None => return Err(message()),
            Some(value) => {
                let is_plausible = setting.name.contains('-')
                    || setting.accepts(&split_commas(value).collect::<Vec<_>>());
                if is_plausible && self.warnings.len() < MAX_WARNINGS {
                    self.warnings
                        .push(format!("--config {}: {}", self.path.display(), message()));
                }
            }
        }
        Ok(())
    }

    /// Returns a scalar value as a string. Floats and dates keep their spelling, so that version `1.10` does not become
    /// `1.1`.
    fn scalar(&self, value: &Spanned<DeValue<'_>>) -> Option<String> {
        let written = || self.source[value.span()].to_owned();
        match value.get_ref() {
            DeValue::String(text) => Some(text.to_string()),
            DeValue::Integer(number) => Some(
                i64::from_str_radix(number.as_str(), number.radix())
                    .map_or_else(|_| written(), |it| it.to_string()),
            ),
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

    #[test]
    fn reports_setting_misplaced_below_table_header() {
        let outcome = |text: &str| match parse(Path::new("agent.toml"), text) {
            Ok(parsed) => ("accepted", parsed.warnings.concat()),
            Err(error) => ("rejected", error.to_string()),
        };
        for (table, line, expected) in [
            ("tag", "encrypt-key-file = '/k'", "rejected"),
            ("tag", "  Require_Encryption = true", "rejected"),
            ("tag", "retry-join = ['a']", "rejected"),
            ("tag.topology", "http-token-file = '/t'", "rejected"),
            ("endpoint", "cluster = 'blue'", "rejected"),
            ("endpoint", "bootstrap-expect = 3", "accepted"),
            ("tag", "cluster = 'blue'", "accepted"),
            ("tag", "role = 'observer'", "accepted"),
        ] {
            let (result, message) = outcome(&format!("[{table}]\n{line}\n"));
            let key = line.split_whitespace().next().unwrap();
            assert!(
                result == expected && message.contains(&format!("line 2: `{key}` is below")),
                "{line}: {message}"
            );
        }
        for deliberate in [
            "[tag]\nrole = 'db'",
            "tag = { cluster = 'a' }",
            "tag.cluster = 'a'",
            "tag = ['join-only=1']",
        ] {
            assert_eq!(
                outcome(deliberate),
                ("accepted", String::new()),
                "{deliberate}"
            );
        }
    }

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
            assert!(
                error.contains(cause) && !error.contains("hush"),
                "{text}: {error}"
            );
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
        let broken = parsed("cluster = ").unwrap_err();
        assert!(
            broken.starts_with("--config agent.toml: TOML parse error at line 1, column 11"),
            "{broken}"
        );
    }
}
