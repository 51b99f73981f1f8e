//! Defines the enum of server kinds, and the types of their public static properties.

use chronik_core::node::{EndpointName, Endpoints};

use super::registry::with_kinds;

macro_rules! define_kind {
    ($($variant:ident($address:ty) in $module:ident,)*) => {
        /// A supported kind of server.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Kind {
            $(
                #[doc = concat!("The server selected by `--server ", stringify!($module), "`.")]
                $variant,
            )*
        }
    };
}

with_kinds!(define_kind);

/// An endpoint that agents advertise by default for a kind of server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DefaultEndpoint {
    /// The accepted names for the endpoint. The first is the default.
    pub names: &'static [&'static str],
    /// The server's default port for this endpoint.
    pub port: u16,
}

/// The names of the server settings that move its log out of the data directory.
#[derive(Debug, Clone, Copy)]
pub struct LogDirSettings {
    /// The command-line option that sets a separate log directory, written with `_` in place of `-`.
    pub log_dir: &'static str,
    /// The environment variable that sets a separate log directory.
    pub log_dir_variable: &'static str,
}

/// When a member can be made the only member of its cluster, to recover from quorum loss.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Recovery {
    /// On the server's next start.
    Start,
    /// Immediately, while the server is running.
    Running,
}

impl DefaultEndpoint {
    /// Finds this endpoint among the advertised endpoints, and returns its name and address.
    pub fn of<'a>(&self, announced: &'a Endpoints) -> Option<(&'a EndpointName, &'a str)> {
        let named = |name: &&str| {
            announced
                .iter()
                .find(|(announced, _)| announced.as_str() == *name)
        };
        self.names
            .iter()
            .find_map(named)
            .map(|(name, address)| (name, address.as_str()))
    }
}
