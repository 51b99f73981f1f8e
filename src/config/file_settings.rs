//! Settings as text, on their way from a command line into a config file.

use std::{collections::BTreeMap, path::Path};

use super::{
    error::ConfigError, file, flag_definition::FlagArity, flags::FLAGS, raw_values::Options,
};
use crate::os::spelling::absolute_path;

/// The values of each flag, by name.
pub(crate) type FileSettings = BTreeMap<&'static str, Vec<String>>;

pub(crate) fn parse(path: &str, text: &str) -> Result<FileSettings, ConfigError> {
    Ok(file::parse(Path::new(path), text)?.values)
}

/// Makes the paths absolute, because the service has another home and working directory. Invalid values are kept for
/// the parser to report.
pub(crate) fn from_options(options: &Options) -> FileSettings {
    let each = FLAGS.iter().filter_map(|flag| {
        let resolve = |text: &String| {
            let is_path = match flag.value_name() {
                "FILE" | "DIR" => true,
                "URL" | "URL|FILE" => {
                    !text.contains("://") && flag.accepts(std::slice::from_ref(text))
                }
                _ => false,
            };
            let path = is_path.then(|| absolute_path(text).ok()).flatten();
            path.map_or_else(|| text.clone(), |path| path.display().to_string())
        };
        Some((
            flag.name,
            options.get(flag.name)?.values.iter().map(resolve).collect(),
        ))
    });
    each.collect()
}

pub(crate) fn to_options(settings: &FileSettings) -> Options {
    let each = settings
        .iter()
        .flat_map(|(name, values)| values.iter().map(|value| (*name, value.as_str())));
    Options::from_flags(each)
}

/// Writes no table header, so that the file is safe to append to.
pub(crate) fn to_toml(settings: &FileSettings) -> String {
    let lines = FLAGS.iter().filter_map(|flag| {
        let values = settings.get(flag.name)?;
        let value = match (flag.arity, values.as_slice()) {
            (FlagArity::Switch, [one]) if one.parse::<bool>().is_ok() => one.clone(),
            (FlagArity::One(_), [one])
                if one.parse::<u16>().is_ok_and(|it| it.to_string() == *one) =>
            {
                one.clone()
            }
            (FlagArity::Switch | FlagArity::One(_), [one]) => {
                toml::Value::from(one.as_str()).to_string()
            }
            _ => toml::Value::from(values.clone()).to_string(),
        };
        Some(format!("{} = {value}\n", flag.name))
    });
    lines.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_become_absolute() {
        let here = std::env::current_dir()
            .unwrap()
            .join("b")
            .display()
            .to_string();
        for (flag, text, expected) in [
            ("backup", "./b", &*here),
            ("restore-from", "b", &here),
            ("backup", "s3://b", "s3://b"),
            ("backup", "b", "b"),
        ] {
            assert_eq!(
                from_options(&Options::from_flags([(flag, text)]))[flag],
                [expected]
            );
        }
    }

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
            assert_eq!(parse("file", &to_toml(&settings)).unwrap(), settings);
        }
    }
}
