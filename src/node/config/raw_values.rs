//! Collects raw, unvalidated flag values from the command line, the environment and the config file.

use std::{
    collections::BTreeMap,
    ffi::OsString,
    fmt,
    path::{Path, PathBuf},
};

use chronik_providers::text::unquoted;
use clap::{Arg, ArgAction, ArgMatches, Command, ValueHint, parser::ValueSource};

use super::{
    error::ConfigError,
    flag_definition::{
        Flag, FlagArity, FlagValueSeparator, Origin, RawFlagValues, split_commas, variable,
    },
    flags::{FLAGS, heading},
    parsed_settings::ConfigBuilder,
};

/// The raw values given for each flag. The command line overrides the environment, and both override the config file.
#[derive(Clone, Default)]
pub struct Options {
    given: BTreeMap<&'static str, RawFlagValues>,
    /// `--config`: the path of the config file.
    pub config: Option<PathBuf>,
    /// `--check`: validate the configuration and exit.
    pub check: bool,
    /// `--skip-store`: the check does not contact the backup store.
    pub skips_store: bool,
}

impl Options {
    /// Parses every given flag into `flags`, in the order of the flag table.
    pub(super) fn apply_to(&self, flags: &mut ConfigBuilder) -> Result<(), ConfigError> {
        for flag in FLAGS {
            if let Some(given) = self.given.get(flag.name) {
                (flag.set)(flags, given)?;
            }
        }
        Ok(())
    }

    /// Returns true if any source sets this flag.
    pub(super) fn is_set(&self, flag: &str) -> bool {
        self.given.contains_key(flag) || (flag == "config" && self.config.is_some())
    }

    /// Returns the source of each given value, by flag name.
    pub(super) fn origins(&self) -> BTreeMap<&'static str, String> {
        self.given
            .iter()
            .map(|(flag, given)| (*flag, given.source()))
            .collect()
    }

    /// Adds the values from the config file at `path`, for flags that no other source sets.
    pub(super) fn add_from_file(
        &mut self,
        path: &Path,
        values: BTreeMap<&'static str, Vec<String>>,
    ) {
        for (flag, values) in values {
            let origin = Origin::File(path.to_owned());
            self.given.entry(flag).or_insert(RawFlagValues {
                flag,
                values,
                origin,
            });
        }
    }

    /// Returns the values given for the flag `name`, and their source.
    pub fn get(&self, name: &'static str) -> Option<&RawFlagValues> {
        self.given.get(name)
    }

    /// Builds options from flag names, without dashes, and their values, as if from the command line.
    ///
    /// # Panics
    /// If a name is not in [`FLAGS`].
    #[expect(
        clippy::panic,
        reason = "an unknown name is a mistake in the calling program"
    )]
    pub fn from_flags<'a>(flags: impl IntoIterator<Item = (&'a str, &'a str)>) -> Self {
        let mut options = Self::default();
        for (name, value) in flags {
            let Some(flag) = super::flags::find_flag(name).map(|flag| flag.name) else {
                panic!("unknown flag `{name}`: use the command line's name, such as `retry-join`");
            };

            let given = options.given.entry(flag).or_insert(RawFlagValues {
                flag,
                values: Vec::new(),
                origin: Origin::Flag,
            });
            given.values.push(value.to_owned());
        }
        options
    }
}

/// Prints only the flag names, because values may contain secrets.
impl fmt::Debug for Options {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.given.keys()).finish()
    }
}

impl clap::Args for Options {
    fn augment_args(command: Command) -> Command {
        let config = Arg::new("config")
            .long("config")
            .value_name("FILE")
            .env(variable("config"))
            .hide_env_values(true)
            .value_parser(clap::value_parser!(OsString))
            .value_hint(ValueHint::FilePath)
            .help(
                "A TOML file whose keys are the names of these flags; \
                 flags and environment variables override it",
            );
        let check = Arg::new("check")
            .long("check")
            .action(ArgAction::SetTrue)
            .help("Check the whole configuration, print what it would do, and exit");
        let skip_store = Arg::new("skip-store")
            .long("skip-store")
            .action(ArgAction::SetTrue)
            .requires("check")
            .help("With --check, do not try out the backup store");

        command
            .next_help_heading("Running the agent")
            .args(FLAGS.iter().map(arg))
            .args([config, check, skip_store])
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

/// Describes one flag to clap.
fn arg(flag: &Flag) -> Arg {
    let arg = Arg::new(flag.name)
        .long(flag.name)
        .value_name(flag.value_name())
        .env(flag.variable())
        .hide_env_values(true)
        .value_hint(match flag.value_name() {
            "FILE" => ValueHint::FilePath,
            "DIR" => ValueHint::DirPath,
            _ => ValueHint::Unknown,
        })
        .help_heading(heading(flag.name))
        .help(flag.help());

    match flag.arity {
        // A switch takes a value only as `--flag=false`, so that it does not consume the next word.
        FlagArity::Switch => arg
            .num_args(0..=1)
            .require_equals(true)
            .default_missing_value("true"),
        FlagArity::One(_) => arg,
        FlagArity::Many(_, FlagValueSeparator::Comma)
        | FlagArity::Pairs(_, FlagValueSeparator::Comma) => {
            arg.action(ArgAction::Append).value_delimiter(',')
        }
        // These values may contain commas, so the flag is repeated. Only its variable is split, by `split_variable`.
        FlagArity::Many(_, FlagValueSeparator::InVariable(_))
        | FlagArity::Pairs(_, FlagValueSeparator::InVariable(_)) => arg.action(ArgAction::Append),
    }
}

impl clap::FromArgMatches for Options {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let given = FLAGS
            .iter()
            .filter_map(|flag| Some((flag.name, read_raw_values(flag, matches)?)));

        // An empty environment variable counts as unset, as for the other flags.
        let is_from_variable = matches.value_source("config") == Some(ValueSource::EnvVariable);
        let config = match matches.get_one::<OsString>("config") {
            Some(path) if path.is_empty() && is_from_variable => None,
            path => path.map(PathBuf::from),
        };

        Ok(Self {
            given: given.collect(),
            config,
            check: matches.get_flag("check"),
            skips_store: matches.get_flag("skip-store"),
        })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

/// Returns the raw values for one flag. An empty environment variable counts as unset, because that is what `${NAME:-}`
/// in a Compose file produces.
fn read_raw_values(flag: &Flag, matches: &ArgMatches) -> Option<RawFlagValues> {
    let values: Vec<String> = matches.get_many::<String>(flag.name)?.cloned().collect();

    if matches.value_source(flag.name) != Some(ValueSource::EnvVariable) {
        return Some(RawFlagValues {
            flag: flag.name,
            values: clean_arguments(flag, values),
            origin: Origin::Flag,
        });
    }

    // Undoes clap's split at commas, because `docker run --env-file` keeps the quotes around the whole value.
    let values = split_variable(flag, &values.join(","));
    if values.is_empty() {
        return None;
    }
    Some(RawFlagValues {
        flag: flag.name,
        values,
        origin: Origin::Environment,
    })
}

/// Removes stray quotes and empty items from a comma-separated list on the command line. Other values stay as they are.
fn clean_arguments(flag: &Flag, mut values: Vec<String>) -> Vec<String> {
    if !flag.arity.is_comma_separated() {
        return values;
    }

    // Without a shell, the quotes in `--join="a,b"` remain, and clap's split separates them.
    let joined = values.join(",");
    if values.len() > 1 && unquoted(&joined) != joined {
        values = unquoted(&joined).split(',').map(str::to_owned).collect();
    }

    // A script that builds a list often leaves a trailing comma. If all items are blank, they stay for the flag's
    // parser to judge.
    if values.iter().any(|value| !value.trim().is_empty()) {
        values.retain(|value| !value.trim().is_empty());
    }
    values
}

/// Splits the content of a flag's environment variable into its values, trimmed and without empty ones.
fn split_variable(flag: &Flag, content: &str) -> Vec<String> {
    let text = unquoted(content.trim());
    let values = match flag.arity {
        FlagArity::Many(_, FlagValueSeparator::InVariable(separator))
        | FlagArity::Pairs(_, FlagValueSeparator::InVariable(separator)) => {
            split_unquoted(text, separator)
        }
        FlagArity::Many(_, FlagValueSeparator::Comma)
        | FlagArity::Pairs(_, FlagValueSeparator::Comma) => split_commas(text).collect(),
        // A path keeps its quotes here. `expand_path` removes them later, unless a file of exactly that name exists.
        FlagArity::One("FILE" | "DIR") if !text.is_empty() => vec![content.to_owned()],
        FlagArity::Switch | FlagArity::One(_) => vec![text.to_owned()],
    };

    values
        .iter()
        .map(|value| value.trim().to_owned())
        .filter(|value| !value.is_empty())
        .collect()
}

/// Splits at `separator` outside of quotes; an unbalanced quote is left for the parser of the value to report.
fn split_unquoted(text: &str, separator: char) -> Vec<String> {
    let mut parts = Vec::new();
    let mut part = String::new();
    let mut open_quote = None;
    let mut is_escaped = false;

    for char in text.chars() {
        if char == separator && open_quote.is_none() {
            parts.push(std::mem::take(&mut part));
            continue;
        }
        part.push(char);

        // A backslash escapes the next character, but only inside double quotes.
        if is_escaped {
            is_escaped = false;
        } else if open_quote == Some('"') && char == '\\' {
            is_escaped = true;
        } else if open_quote == Some(char) {
            open_quote = None;
        } else if open_quote.is_none() && matches!(char, '"' | '\'') {
            open_quote = Some(char);
        }
    }

    parts.push(part);
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn splits_variable_only_outside_quotes() {
        assert_eq!(
            split_unquoted(r#"a=1;b="x;\";y";c='z;'"#, ';'),
            ["a=1", r#"b="x;\";y""#, "c='z;'"]
        );
        assert_eq!(split_unquoted("a=\"open;b", ';'), ["a=\"open;b"]);
    }
}
