//! Released methods and trait implementations that the agent no longer uses. They must stay in their types' crate.

use std::ops::DerefMut;

use chronik_core::string_enum::StringEnum;
use clap::{ValueEnum, builder::PossibleValue};

use crate::{
    config::{
        Config, ConfigBuilder, ConfigError, Host, LogFormat, Options, Profile, sources::Sources,
    },
    net::advertise::{AdvertiseError, Advertised},
};

impl Config {
    /// Reads the file of `--config`, if any, and validates the whole configuration.
    ///
    /// # Errors
    /// The first invalid setting.
    #[deprecated(note = "use `Sources::read` and `Sources::config`")]
    pub fn load(options: Options, host: &Host) -> Result<Self, ConfigError> {
        Sources::read(options, host.clone())?.config()
    }

    /// Returns the text that `--check` prints.
    #[deprecated(note = "use `chronik_agent::cli::commands::check::plan`")]
    pub fn plan(&self, advertised: &Result<Advertised, AdvertiseError>) -> String {
        crate::config_summary::plan(self, advertised)
    }
}

/// Allows assignments to the settings. They are not validated, and the derived fields of `Config` are not recomputed,
/// so prefer changing a [`ConfigBuilder`] before [`Config::new`].
impl DerefMut for Config {
    fn deref_mut(&mut self) -> &mut ConfigBuilder {
        &mut self.flags
    }
}

impl Profile {
    /// Returns the name on the command line.
    #[deprecated(note = "use `StringEnum::word`")]
    pub fn name(self) -> &'static str {
        self.word()
    }
}

impl ValueEnum for Profile {
    fn value_variants<'a>() -> &'a [Self] {
        Self::ALL
    }

    fn to_possible_value(&self) -> Option<PossibleValue> {
        Some(PossibleValue::new(self.word()).help(self.meaning()))
    }
}

impl ValueEnum for LogFormat {
    fn value_variants<'a>() -> &'a [Self] {
        Self::ALL
    }

    fn to_possible_value(&self) -> Option<PossibleValue> {
        Some(PossibleValue::new(self.word()).help(self.meaning()))
    }
}
