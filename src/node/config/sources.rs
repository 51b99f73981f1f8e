//! Merges the configuration sources, at startup and on reload: the command line, the environment, the config file and
//! overrides set by operators at run time.

use std::{collections::BTreeMap, os::unix::fs::FileTypeExt as _, path::PathBuf};

use chronik_core::node::TagKey;
use chronik_providers::expand_path;
use tracing_subscriber::filter::Targets;

use super::{
    Config, error::ConfigError, file, host_defaults::Host, likely_mistakes, parse_value,
    parsed_settings::ConfigBuilder, raw_values::Options, secret_sources, unknown_variables,
};

/// The origin shown for a value that was overridden at run time.
const OVERRIDE_ORIGIN: &str = "said to the running agent";
/// The special log level that clears a run-time override and restores the configured level.
const CONFIGURED: &str = "configured";

/// Overrides set by operators at run time. They take precedence over all other sources, and are lost when the process
/// exits, except for tags with `--persist-tags`.
#[derive(Debug, Clone, Default)]
struct RuntimeOverrides {
    /// Tag overrides. `None` removes a tag that another source sets.
    tags: BTreeMap<TagKey, Option<String>>,
    /// The override of `--log-level`.
    log_level: Option<Targets>,
}

impl RuntimeOverrides {
    fn apply_to(&self, flags: &mut ConfigBuilder) {
        for (key, value) in &self.tags {
            match value {
                Some(value) => flags.tags.insert(key.clone(), value.clone()),
                None => flags.tags.remove(key),
            };
        }
        if let Some(level) = &self.log_level {
            flags.log_level = level.clone();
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
    merged: Options,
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
        let (merged, warnings) = merge_config_file(&given)?;

        // A variable that a setting names as `env:NAME` is not a typo, whatever it is called.
        let mut host = host;
        host.variables
            .retain(|name| !secret_sources::is_named(name, &merged));
        // Only a likely typo of a safety-critical setting is an error. Other unknown variables get warnings.
        unknown_variables::check(&host.variables, &merged)?;

        Ok(Self {
            cli_and_env: given,
            merged,
            warnings,
            host,
            overrides: RuntimeOverrides::default(),
        })
    }

    /// Returns probable mistakes that do not stop the agent: ignored variables, keys that seem misplaced in the
    /// file, and doubtful values.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        for name in unknown_variables::unknown_variables(&self.host.variables) {
            let hint = match unknown_variables::find_similar_variable(name) {
                Some(known) => format!(" (did you mean `{known}`?)"),
                None => String::new(),
            };
            warnings.push(format!(
                "{name}{hint}: unknown environment variable: correct it, or unset it"
            ));
        }

        warnings.extend_from_slice(&self.warnings);

        // An invalid value is an error, which `config` reports.
        let mut flags = ConfigBuilder::default();
        let parsed = self.merged.apply_to(&mut flags);
        if parsed.is_ok() {
            warnings.extend(likely_mistakes::find(&self.merged, &flags));
        }
        warnings
    }

    /// Returns a copy for a pod whose StatefulSet begins with this ordinal.
    #[cfg(feature = "k8s")]
    pub(crate) fn with_start_ordinal(&self, start: u32) -> Self {
        let mut sources = self.clone();
        sources.host.start_ordinal = start;
        sources
    }

    /// Returns a copy with the config file read again, and logs its warnings. A pipe is not read again.
    ///
    /// # Errors
    /// Fails if the file cannot be read or is invalid.
    pub fn reread(&self) -> Result<Self, ConfigError> {
        // A pipe is empty the second time, which would reset every setting.
        let metadata = config_path(&self.cli_and_env)?.and_then(|path| path.metadata().ok());
        if metadata.is_some_and(|metadata| metadata.file_type().is_fifo()) {
            return Ok(self.clone());
        }

        let (merged, warnings) = merge_config_file(&self.cli_and_env)?;
        for warning in &warnings {
            tracing::warn!("possible configuration mistake: {warning}");
        }
        Ok(Self {
            merged,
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

    pub(crate) fn tag_overrides(&self) -> &BTreeMap<TagKey, Option<String>> {
        &self.overrides.tags
    }

    /// Drops the tag overrides that agree with the other sources, so that those tags follow the configuration again.
    pub(crate) fn drop_redundant_tag_overrides(&mut self) -> Result<(), ConfigError> {
        let mut configured = ConfigBuilder::default();
        self.merged.apply_to(&mut configured)?;

        self.overrides
            .tags
            .retain(|key, value| configured.tags.get(key) != value.as_ref());
        Ok(())
    }

    /// Merges the sources into a validated configuration.
    ///
    /// # Errors
    /// Returns the first invalid setting, with its flag, value and a suggested fix.
    pub fn config(&self) -> Result<Config, ConfigError> {
        // This rejects a secret that is given in place of its file, and an `env:NAME` that is unset or empty.
        secret_sources::check(&self.merged)?;

        let mut flags = ConfigBuilder::default();
        self.merged.apply_to(&mut flags)?;
        self.overrides.apply_to(&mut flags);

        let mut origins = self.merged.origins();
        origins.extend(self.overrides.origins());

        Ok(Config {
            origins,
            skips_store: self.merged.skips_store,
            ..Config::new(flags, &self.host)?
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
