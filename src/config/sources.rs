//! The sources of a configuration, which are read again while an agent runs: the command line, the environment, the file, and what
//! operators have said since the start.

use std::{collections::BTreeMap, os::unix::fs::FileTypeExt as _, path::PathBuf};

use chronik_providers::expand_path;
use tracing_subscriber::filter::Targets;

use super::{
    Config, draft::Draft, environment, error::ConfigError, file, host::Host, options::Options, value,
};
use crate::node::TagKey;

/// The source of a value that was said to the running agent.
const SAID: &str = "said to the running agent";
/// The word for the level of the log that the other sources give.
const CONFIGURED: &str = "configured";

/// Values that operators have said to the running agent: they win over all others, and end with its process.
#[derive(Debug, Clone, Default)]
struct Said {
    /// Tags: `None` takes away one that is given elsewhere.
    tags: BTreeMap<TagKey, Option<String>>,
    /// `--log-level`.
    log_level: Option<Targets>,
}

impl Said {
    fn set(&self, draft: &mut Draft) {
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
        let flags = [("tag", !self.tags.is_empty()), ("log-level", self.log_level.is_some())];
        flags.into_iter().filter(|(_, is_said)| *is_said).map(|(flag, _)| (flag, SAID.to_owned()))
    }
}

/// The sources of a configuration, as they were read last.
#[derive(Debug, Clone)]
pub struct Sources {
    /// The command line and the environment.
    given: Options,
    /// Both, with the file.
    read: Options,
    /// Warnings about the file.
    warnings: Vec<String>,
    host: Host,
    said: Said,
}

impl Sources {
    /// Reads the file that the command line or the environment names, if they name one.
    ///
    /// # Errors
    /// The first mistake, with flag, value and remedy.
    pub fn read(given: Options, host: Host) -> Result<Self, ConfigError> {
        let (read, warnings) = with_file(&given)?;
        environment::check(&host.variables, &read)?;
        Ok(Self { given, read, warnings, host, said: Said::default() })
    }

    /// Probable mistakes that do not stop the agent: ignored variables, and keys that seem misplaced in the file.
    pub fn warnings(&self) -> Vec<String> {
        let variables = environment::unknown(&self.host.variables).map(|name| {
            let hint = environment::similar(name).map(|known| format!(" (did you mean `{known}`?)"));
            format!(
                "{name}{}: no flag has the name of this variable: correct it, or unset it",
                hint.unwrap_or_default()
            )
        });
        variables.chain(self.warnings.iter().cloned()).collect()
    }

    /// Reads the file again.
    ///
    /// # Errors
    /// The first mistake, with flag, value and remedy.
    pub fn reread(&self) -> Result<Self, ConfigError> {
        // A pipe is empty the second time, which would reset every setting.
        let metadata = config_path(&self.given)?.and_then(|path| path.metadata().ok());
        if metadata.is_some_and(|metadata| metadata.file_type().is_fifo()) {
            return Ok(self.clone());
        }
        let (read, warnings) = with_file(&self.given)?;
        for warning in &warnings {
            tracing::warn!("possible configuration mistake: {warning}");
        }
        Ok(Self { read, warnings, ..self.clone() })
    }

    /// These sources, and over them tags and a level of the log; the word `configured` takes back what was said of that.
    ///
    /// # Errors
    /// The level is none.
    pub fn say(
        &self,
        tags: BTreeMap<TagKey, Option<String>>,
        log_level: Option<&str>,
    ) -> Result<Self, ConfigError> {
        let mut next = self.clone();
        next.said.tags.extend(tags);
        match log_level {
            Some(CONFIGURED) => next.said.log_level = None,
            Some(level) => {
                let refused = |problem| ConfigError::Value {
                    flag: "log-level",
                    value: level.to_owned(),
                    origin: String::new(),
                    problem,
                };
                next.said.log_level = Some(value::log_level(level).map_err(refused)?);
            }
            None => {}
        }
        Ok(next)
    }

    /// The configuration that they make together.
    ///
    /// # Errors
    /// The first mistake, with flag, value and remedy.
    pub fn config(&self) -> Result<Config, ConfigError> {
        let mut draft = Draft::default();
        self.read.set(&mut draft)?;
        self.said.set(&mut draft);
        let origins = self.read.origins().into_iter().chain(self.said.origins()).collect();
        Ok(Config { origins, ..Config::new(draft, &self.host)? })
    }
}

fn config_path(given: &Options) -> Result<Option<PathBuf>, ConfigError> {
    let Some(path) = &given.config else { return Ok(None) };
    expand_path(path)
        .map(Some)
        .map_err(|problem| ConfigError::File { path: path.display().to_string(), problem })
}

/// The options with the file's values added, and warnings about the file.
fn with_file(given: &Options) -> Result<(Options, Vec<String>), ConfigError> {
    let mut options = given.clone();
    let Some(path) = config_path(given)? else { return Ok((options, Vec::new())) };
    let file::Parsed { values, warnings } = file::read(&path)?;
    options.add_from_file(&path, values);
    Ok((options, warnings))
}
