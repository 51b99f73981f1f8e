//! Merges the configuration sources, at startup and on reload: the command line, the environment, the config file and
//! overrides set by operators at run time.

use std::{collections::BTreeMap, os::unix::fs::FileTypeExt as _, path::PathBuf};

use chronik_core::node::TagKey;
use chronik_providers::expand_path;
use tracing_subscriber::filter::Targets;

use super::{
    Config, ParsedFlags, error::ConfigError, file, host_defaults::Host, likely_mistakes,
    parse_value, parsed_settings::ConfigBuilder, raw_values::Options, secret_sources,
    unknown_variables,
};

/// The origin shown for a value that was overridden at run time.
const OVERRIDE_ORIGIN: &str = "said to the running agent";
/// The special log level that clears a run-time override and restores the configured level.
const CONFIGURED: &str = "configured";

/// Overrides set by operators at run time. They take precedence over all other sources, and are lost when the process
/// exits.
#[derive(Debug, Clone, Default)]
struct RuntimeOverrides {
    /// Tag overrides. `None` removes a tag that another source sets.
    tags: BTreeMap<TagKey, Option<String>>,
    /// The override of `--log-level`.
    log_level: Option<Targets>,
}

impl RuntimeOverrides {
    fn apply_to(&self, draft: &mut ConfigBuilder) {
        for (key, value) in &self.tags {
            match value {
                Some(value) => draft.tags.insert(key.clone(), value.clone()),
                None => draft.tags.remove(key),
            };
        }
        if let Some(level) = &self.log_level {
            draft.log_level = level.clone();
        }
    }

    fn origins(&self) -> impl Iterator<Item = (&'static str, String)> {
        let flags = [
            ("tag", !self.tags.is_empty()),
            ("log-level", self.log_level.is_some()),
        ];
        flags
            .into_iter()
            .filter(|(_, is_set)| *is_set)
            .map(|(flag, _)| (flag, OVERRIDE_ORIGIN.to_owned()))
    }
}

/// All configuration sources, as last read.
#[derive(Debug, Clone)]
pub struct Sources {
    /// Options from the command line and the environment.
    cli_and_env: Options,
    /// Options from the command line and the environment, merged with the config file.
    read: Options,
    /// Warnings about the config file.
    warnings: Vec<String>,
    host: Host,
    overrides: RuntimeOverrides,
}

impl Sources {
    /// Reads the config file, if the command line or the environment names one, and checks the environment for typos.
    ///
    /// # Errors
    /// Returns the first problem found, with a suggested fix.
    pub fn read(given: Options, host: Host) -> Result<Self, ConfigError> {
        let (read, warnings) = merge_config_file(&given)?;
        let mut host = host;
        host.variables
            .retain(|name| !secret_sources::is_named(name, &read));
        unknown_variables::check(&host.variables, &read)?;
        Ok(Self {
            cli_and_env: given,
            read,
            warnings,
            host,
            overrides: RuntimeOverrides::default(),
        })
    }

    /// Returns probable mistakes that do not stop the agent: ignored variables, keys that seem misplaced in the
    /// file, and doubtful values.
    pub fn warnings(&self) -> Vec<String> {
        let variables = unknown_variables::unknown_variables(&self.host.variables).map(|name| {
            let hint = unknown_variables::find_similar_variable(name)
                .map(|known| format!(" (did you mean `{known}`?)"));
            format!(
                "{name}{}: unknown environment variable: correct it, or unset it",
                hint.unwrap_or_default()
            )
        });
        let mut draft = ParsedFlags::default();
        let doubts = self
            .read
            .apply_to(&mut draft)
            .map(|()| likely_mistakes::find(&self.read, &draft));
        variables
            .chain(self.warnings.iter().cloned())
            .chain(doubts.unwrap_or_default())
            .collect()
    }

    /// Reloads the config file.
    ///
    /// # Errors
    /// Fails if the file cannot be read or is invalid.
    pub fn reread(&self) -> Result<Self, ConfigError> {
        // A pipe is empty the second time, which would reset every setting.
        let metadata = config_path(&self.cli_and_env)?.and_then(|path| path.metadata().ok());
        if metadata.is_some_and(|metadata| metadata.file_type().is_fifo()) {
            return Ok(self.clone());
        }
        let (read, warnings) = merge_config_file(&self.cli_and_env)?;
        for warning in &warnings {
            tracing::warn!("possible configuration mistake: {warning}");
        }
        Ok(Self {
            read,
            warnings,
            ..self.clone()
        })
    }

    /// Returns a copy with run-time overrides for tags and the log level. The level `configured` clears the log level
    /// override.
    ///
    /// # Errors
    /// Fails if the log level is invalid.
    pub fn say(
        &self,
        tags: BTreeMap<TagKey, Option<String>>,
        log_level: Option<&str>,
    ) -> Result<Self, ConfigError> {
        let mut next = self.clone();
        next.overrides.tags.extend(tags);
        match log_level {
            Some(CONFIGURED) => next.overrides.log_level = None,
            Some(level) => {
                let refused = |problem| ConfigError::Value {
                    flag: "log-level",
                    value: level.to_owned(),
                    origin: String::new(),
                    problem,
                };
                next.overrides.log_level = Some(parse_value::log_level(level).map_err(refused)?);
            }
            None => {}
        }
        Ok(next)
    }

    /// Merges the sources into a validated configuration.
    ///
    /// # Errors
    /// Returns the first invalid setting, with its flag, value and a suggested fix.
    pub fn config(&self) -> Result<Config, ConfigError> {
        secret_sources::check(&self.read)?;
        let mut draft = ParsedFlags::default();
        self.read.apply_to(&mut draft)?;
        self.overrides.apply_to(&mut draft);
        let origins = self
            .read
            .origins()
            .into_iter()
            .chain(self.overrides.origins())
            .collect();
        Ok(Config {
            origins,
            skips_store: self.read.skips_store,
            ..Config::from_parsed(draft, &self.host)?
        })
    }
}

fn config_path(given: &Options) -> Result<Option<PathBuf>, ConfigError> {
    let Some(path) = &given.config else {
        return Ok(None);
    };
    expand_path(path)
        .map(Some)
        .map_err(|problem| ConfigError::File {
            path: path.display().to_string(),
            problem,
        })
}

/// Returns the options merged with the config file's values, and any warnings about the file.
fn merge_config_file(given: &Options) -> Result<(Options, Vec<String>), ConfigError> {
    let mut options = given.clone();
    let Some(path) = config_path(given)? else {
        return Ok((options, Vec::new()));
    };
    let file::ParsedConfigFile { values, warnings } = file::read(&path)?;
    options.add_from_file(&path, values);
    Ok((options, warnings))
}
