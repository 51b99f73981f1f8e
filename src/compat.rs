//! Items of release 9312a66 that have since been moved or removed, kept so that its users still compile.
//!
//! Each submodule is re-exported by the module that had its items. A module that imports a moved item for its own use re-exports
//! it there instead, because a private import would hide the name. The core has a file like this one.

use std::ops::DerefMut;

use clap::{ValueEnum, builder::PossibleValue};

use crate::{
    advertise::{AdvertiseError, Advertised},
    choice::StringEnum,
    config::{Config, ConfigBuilder, ConfigError, Host, LogFormat, Options, Profile, sources::Sources},
};

pub(crate) mod config_flags {
    pub use crate::config::{Options, variable};
}

pub(crate) mod handle {
    use crate::node::NodeId;

    /// The former result of [`Handle::reset`](crate::handle::Handle::reset), which now returns the new id.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub enum Forgotten {
        /// A second cluster of the same name was forgotten.
        Rival,
        /// The agent restarts as a new node.
        Everything {
            /// The id of the new node.
            new_id: NodeId,
        },
    }
}

pub(crate) mod http {
    pub use crate::api::INDEX_HEADER;
}

pub(crate) mod snapshot {
    use std::sync::OnceLock;

    use bytes::Bytes;

    pub use crate::{
        bootstrap::{Server, Status as Founding},
        wire::{KeyState, MemberKeys},
    };

    /// A cache of response bodies. Snapshots no longer carry one.
    #[derive(Debug, Default)]
    pub struct Rendered {
        /// `GET /v1/members` without filters.
        pub members: OnceLock<Bytes>,
        /// `GET /v1/quorum`.
        pub quorum: OnceLock<Bytes>,
        /// `GET /v1/bootstrap`.
        pub founding: OnceLock<Bytes>,
    }
}

pub(crate) mod transport {
    pub use crate::sockets::{BindError, Datagrams, Sockets, bind};
}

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
    #[deprecated(note = "use `cli::plan::plan`")]
    pub fn plan(&self, advertised: &Result<Advertised, AdvertiseError>) -> String {
        crate::cli::plan::plan(self, advertised)
    }
}

/// Allows assignments to the settings. They are not validated, and the fields of `Config` itself are not derived again, so prefer
/// changing a [`ConfigBuilder`] before [`Config::new`].
impl DerefMut for Config {
    fn deref_mut(&mut self) -> &mut ConfigBuilder {
        &mut self.draft
    }
}

impl Profile {
    /// Returns the name on the command line.
    #[deprecated(note = "use `Choice::word`")]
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
