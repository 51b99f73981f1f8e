//! Settings as text, on their way from a command line into a config file.

use std::{collections::BTreeMap, path::Path};

use chronik_os::spelling::absolute_path;

use super::{
    error::ConfigError,
    file,
    flag_definition::{Flag, FlagArity},
    flags::FLAGS,
    raw_values::Options,
};

/// The values of each flag, by name.
pub type FileSettings = BTreeMap<&'static str, Vec<String>>;

pub fn parse(path: &str, text: &str) -> Result<FileSettings, ConfigError> {
    Ok(file::parse(Path::new(path), text)?.values)
}

/// Makes the paths absolute, because the service has another home and working directory. Invalid values are kept for
/// the parser to report.
pub fn from_options(options: &Options) -> FileSettings {
    let mut settings = FileSettings::new();
    for flag in FLAGS {
        if let Some(given) = options.get(flag.name) {
            let values = given.values.iter().map(|text| make_absolute(flag, text));
            settings.insert(flag.name, values.collect());
        }
    }
    settings
}

/// Returns a value of `flag` as an absolute path if it is a usable path, and otherwise unchanged.
fn make_absolute(flag: &Flag, text: &str) -> String {
    let is_path = match flag.value_name() {
        "FILE" | "DIR" => true,
        "URL" | "URL|FILE" => !text.contains("://") && flag.accepts(&[text.to_owned()]),
        _ => false,
    };

    if is_path && let Ok(path) = absolute_path(text) {
        path.display().to_string()
    } else {
        text.to_owned()
    }
}

pub fn to_options(settings: &FileSettings) -> Options {
    let each = settings
        .iter()
        .flat_map(|(name, values)| values.iter().map(|value| (*name, value.as_str())));
    Options::from_flags(each)
}

/// Writes no table header, so that the file is safe to append to.
pub fn to_toml(settings: &FileSettings) -> String {
    let mut toml = String::new();
    for flag in FLAGS {
        if let Some(values) = settings.get(flag.name) {
            let line = format!("{} = {}\n", flag.name, toml_value(flag.arity, values));
            toml.push_str(&line);
        }
    }
    toml
}

/// Formats a flag's values as a TOML boolean, integer, string or array.
fn toml_value(arity: FlagArity, values: &[String]) -> String {
    let is_list = matches!(arity, FlagArity::Many(..) | FlagArity::Pairs(..));
    let value = match values {
        [value] if !is_list => value,
        _ => return toml::Value::from(values.to_vec()).to_string(),
    };

    let needs_no_quotes = if matches!(arity, FlagArity::Switch) {
        value.parse::<bool>().is_ok()
    } else {
        // A number such as `007` would lose its spelling.
        value
            .parse::<u16>()
            .is_ok_and(|number| number.to_string() == *value)
    };
    if needs_no_quotes {
        value.clone()
    } else {
        toml::Value::from(value.as_str()).to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_become_absolute() {
        let absolute = std::env::current_dir()
            .unwrap()
            .join("b")
            .display()
            .to_string();

        for (flag, text, expected) in [
            ("backup", "./b", &*absolute),
            ("restore-from", "b", &absolute),
            ("backup", "s3://b", "s3://b"),
            // This is not a valid backup location, so it is kept for the parser to report.
            ("backup", "b", "b"),
        ] {
            let settings = from_options(&Options::from_flags([(flag, text)]));

            assert_eq!(settings[flag], [expected], "--{flag} {text}");
        }
    }

    /// A value that looks like a number, a boolean or TOML syntax is unchanged after it is written and read back.
    #[test]
    fn values_stay_text() {
        for text in [
            "3",
            "007",
            "true",
            "a\"\njoin-only = true\n[tag]",
            "'''\\ # é\r",
        ] {
            let settings = ["node-name", "on", "auto-defrag"]
                .map(|name| (name, vec![text.to_owned()]))
                .into();

            assert_eq!(
                parse("file", &to_toml(&settings)).unwrap(),
                settings,
                "{text:?}"
            );
        }
    }
}
