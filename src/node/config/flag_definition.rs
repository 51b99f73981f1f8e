//! Defines the types that describe a flag and the raw values given for it.

use std::path::PathBuf;

use chronik_core::string_enum::StringEnum as _;
use chronik_providers::text::{abridged, unquoted};
use chronik_servers::Kind;

use super::{error::ConfigError, parsed_settings::ConfigBuilder};

/// Length limit of a value, and of the problem with it, in an error message.
const MAX_DISPLAYED_LEN: usize = 400;

/// The definition of one setting: its name, its help text, and functions to parse and display its value.
#[derive(Debug)]
pub struct Flag {
    /// The name on the command line, without the dashes, and the key in the file.
    pub name: &'static str,
    /// The number and form of the values that the flag accepts.
    pub(super) arity: FlagArity,
    /// The help text, without the default. `{server_kinds}` is replaced by the names in the server registry.
    pub(super) help: &'static str,
    /// A description of the default for the help text. If `None`, the value in `ConfigBuilder::default()` is shown, if
    /// any.
    pub(super) default: Option<&'static str>,
    /// A function that parses the raw values and stores the result in the builder.
    pub(super) set: fn(&mut ConfigBuilder, &RawFlagValues) -> Result<(), ConfigError>,
    /// A function that formats the value in command-line syntax, with secrets masked. Its result is empty if the flag
    /// is unset.
    pub(super) show: fn(&ConfigBuilder) -> Vec<String>,
}

/// The number and form of a flag's values, with the placeholder shown in the help text.
#[derive(Debug, Clone, Copy)]
pub(super) enum FlagArity {
    /// `true` or `false`; on the command line the value may be left out.
    Switch,
    /// A single value.
    One(&'static str),
    /// A list of values.
    Many(&'static str, FlagValueSeparator),
    /// A list of `KEY=VALUE` pairs, which may also be a table in the config file.
    Pairs(&'static str, FlagValueSeparator),
}

impl FlagArity {
    /// Returns true for a list whose values are separated by commas in every source.
    pub(super) fn is_comma_separated(self) -> bool {
        matches!(
            self,
            Self::Many(_, FlagValueSeparator::Comma) | Self::Pairs(_, FlagValueSeparator::Comma)
        )
    }

    /// Returns the character between the values in the environment variable, or `None` unless this is a list.
    pub(super) fn variable_separator(self) -> Option<char> {
        match self {
            Self::Switch | Self::One(_) => None,
            Self::Many(_, separator) | Self::Pairs(_, separator) => match separator {
                FlagValueSeparator::Comma => Some(','),
                FlagValueSeparator::InVariable(separator) => Some(separator),
            },
        }
    }
}

/// The separator between multiple values in one string.
#[derive(Debug, Clone, Copy)]
pub(super) enum FlagValueSeparator {
    /// A comma, on the command line and in the environment.
    Comma,
    /// The given character, outside quotes and only in the environment variable. On the command line the flag is
    /// repeated instead, because its values may contain any character.
    InVariable(char),
}

impl Flag {
    /// Returns the name of this flag's environment variable.
    pub fn variable(&self) -> String {
        variable(self.name)
    }

    /// Returns the default as shown in the help text, or `None` if there is none to show.
    pub fn default(&self) -> Option<String> {
        if let Some(description) = self.default {
            return Some(description.to_owned());
        }

        let value = self.show(&ConfigBuilder::default()).join(",");
        if value.is_empty() { None } else { Some(value) }
    }

    /// Formats this flag's value in `builder` in command-line syntax, with secrets masked. The result is empty if the
    /// flag is unset.
    pub fn show(&self, builder: &ConfigBuilder) -> Vec<String> {
        (self.show)(builder)
    }

    /// Returns true if `values` are valid for this flag.
    pub(super) fn accepts(&self, values: &[String]) -> bool {
        self.parse(values).is_some()
    }

    /// Returns the default settings with `values` for this flag, or `None` if they are invalid.
    pub(super) fn parse(&self, values: &[String]) -> Option<ConfigBuilder> {
        let given = RawFlagValues {
            flag: self.name,
            values: values.to_vec(),
            origin: Origin::Flag,
        };
        let mut builder = ConfigBuilder::default();
        (self.set)(&mut builder, &given).ok()?;
        Some(builder)
    }

    /// Returns the value's placeholder in the help text.
    pub(super) fn value_name(&self) -> &'static str {
        match self.arity {
            FlagArity::Switch => "true|false",
            FlagArity::One(name) | FlagArity::Many(name, _) | FlagArity::Pairs(name, _) => name,
        }
    }

    /// Returns true if the value names a file with a secret or a certificate, or a variable as `env:NAME`.
    pub(super) fn is_secret_source(&self) -> bool {
        self.name.ends_with("-file")
    }

    /// Returns the help text, including the default.
    pub(super) fn help(&self) -> String {
        let kinds: Vec<_> = Kind::ALL
            .iter()
            .map(|kind| format!("`{}`", kind.word()))
            .collect();
        let mut help = self.help.replace("{server_kinds}", &kinds.join(", "));
        if self.is_secret_source() {
            help.push_str(". Also takes env:NAME");
        }
        match self.default() {
            Some(default) => format!("{help} [default: {default}]"),
            None => help,
        }
    }
}

/// Returns the name of the environment variable for the flag `name`.
pub fn variable(name: &str) -> String {
    format!("CHRONIK_AGENT_{}", name.replace('-', "_").to_uppercase())
}

/// The source of a value, for messages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Origin {
    /// The command line.
    Flag,
    /// The flag's environment variable.
    Environment,
    /// The config file at this path.
    File(PathBuf),
}

/// The raw values given for one flag, all from the same source.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RawFlagValues {
    /// The flag's name.
    pub(super) flag: &'static str,
    /// The values, as written.
    pub values: Vec<String>,
    /// The source of the values.
    pub origin: Origin,
}

impl RawFlagValues {
    /// Parses a single value and stores it in `place`.
    pub(super) fn store_one<T>(
        &self,
        place: &mut T,
        parse: impl Fn(&str) -> Result<T, String>,
    ) -> Result<(), ConfigError> {
        if let Some(last) = self.parse_all(parse)?.pop() {
            *place = last;
        }
        Ok(())
    }

    /// Parses a single value and stores it in the optional setting `place`.
    pub(super) fn store_optional<T>(
        &self,
        place: &mut Option<T>,
        parse: impl Fn(&str) -> Result<T, String>,
    ) -> Result<(), ConfigError> {
        self.store_one(place, |text| parse(text).map(Some))
    }

    /// Parses all values and stores them in `place`. An empty list, which the config file allows, keeps the default.
    pub(super) fn store_many<T>(
        &self,
        place: &mut Vec<T>,
        parse: impl Fn(&str) -> Result<T, String>,
    ) -> Result<(), ConfigError> {
        let values = self.parse_all(parse)?;
        if !values.is_empty() {
            *place = values;
        }
        Ok(())
    }

    /// Parses all values, and fails at the first invalid one.
    pub(super) fn parse_all<T>(
        &self,
        parse: impl Fn(&str) -> Result<T, String>,
    ) -> Result<Vec<T>, ConfigError> {
        let mut parsed = Vec::new();
        for text in &self.values {
            // If the lenient attempt fails too, the error is about the value as it was written.
            let value = match parse(text) {
                Ok(value) => value,
                Err(problem) => parse_leniently(text, &parse)
                    .ok_or_else(|| self.invalid_value(text, &problem))?,
            };
            parsed.push(value);
        }
        Ok(parsed)
    }

    fn invalid_value(&self, text: &str, problem: &str) -> ConfigError {
        ConfigError::Value {
            flag: self.flag,
            value: abridged(text, MAX_DISPLAYED_LEN).into_owned(),
            origin: self.origin(),
            problem: abridged(problem, MAX_DISPLAYED_LEN).into_owned(),
        }
    }

    /// Returns a ` (from SOURCE)` suffix for error messages, or an empty string for the command line.
    pub(super) fn origin(&self) -> String {
        match &self.origin {
            Origin::Flag => String::new(),
            Origin::Environment | Origin::File(_) => format!(" (from {})", self.source()),
        }
    }

    /// Returns a human-readable name for the source of the values.
    pub(super) fn source(&self) -> String {
        match &self.origin {
            Origin::Flag => "the command line".to_owned(),
            Origin::Environment => variable(self.flag),
            Origin::File(path) => path.display().to_string(),
        }
    }
}

/// Parses a flag value that was rejected as written, tolerating common slips. First it trims surrounding whitespace and
/// quotes. If that fails, it also tries lower case, unless the value contains `/`, `=` or `:` and so may be a path or a command.
fn parse_leniently<T>(value: &str, parse: impl Fn(&str) -> Result<T, String>) -> Option<T> {
    let value = unquoted(value.trim());
    if let Ok(parsed) = parse(value) {
        return Some(parsed);
    }

    let may_be_case_sensitive = value.contains(['/', '=', ':']);
    if may_be_case_sensitive {
        return None;
    }
    parse(&value.to_ascii_lowercase()).ok()
}

/// Splits a comma-separated list, and drops empty items.
pub(super) fn split_commas(list: &str) -> impl Iterator<Item = String> {
    list.split(',')
        .map(str::trim)
        .filter(|item| !item.is_empty())
        .map(str::to_owned)
}
