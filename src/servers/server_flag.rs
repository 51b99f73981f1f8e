//! Parses the value of `--server`, which gives the kind and address of the local server, and connects each kind to its
//! descriptor.

use std::{fmt, path::PathBuf, str::FromStr, sync::Arc};

use chronik_core::{node::Endpoints, signing::NodeKey, string_enum::StringEnum};
use chronik_providers::nearest;
use chronik_rules::survivors::Support;

use super::{
    capabilities::{Defrag, ManagedTls, PeerInspection, StartGuard},
    client::{tls::TlsFiles, url::Url},
    descriptor::Properties,
    driver::Driver,
    kind::Kind,
    launch::built_in_template::BuiltInTemplate,
    registry::with_kinds,
    snapshots::Snapshots,
};

/// Defines `ServerFlag` and every method that dispatches on the kind of server.
macro_rules! define_dispatch {
    ($($variant:ident($address:ty) in $module:ident,)*) => {
        $(use super::$module::descriptor as $module;)*

        /// The value of `--server`: `KIND`, `KIND=URL`, `hooks=DIR`, or `api`, which is [`Self::api`].
        #[derive(Debug, Clone, PartialEq, Eq)]
        pub enum ServerFlag {
            $(
                #[doc = concat!("`--server ", stringify!($module), "`, with the address that the agent queries.")]
                $variant($address),
            )*
        }

        const KINDS: &[Kind] = &[$(Kind::$variant),*];

        impl Kind {
            /// Returns the part of this kind's descriptor that does not depend on the server's address.
            pub fn properties(self) -> &'static Properties {
                match self {
                    $(Self::$variant => &$module::DESCRIPTOR.properties,)*
                }
            }

            /// Returns true if an agent can query other servers of this kind directly.
            pub fn has_peer_inspection(self) -> bool {
                match self {
                    $(Self::$variant => $module::DESCRIPTOR.capabilities.peer_inspection.is_some(),)*
                }
            }
        }

        impl ServerFlag {
            fn new(kind: Kind, address: &str) -> Result<Self, String> {
                match kind {
                    $(Kind::$variant => ($module::DESCRIPTOR.address.parse)(address).map(Self::$variant),)*
                }
            }

            /// Creates the driver for this server.
            ///
            /// `own` are the endpoints that the agent advertises, `tls` holds the TLS and credential files, and `key`
            /// is the agent's key, for servers that authenticate the agent by it. Without `tls` and `key`, the driver
            /// can still inspect the data directory.
            pub fn driver(&self, own: &Endpoints, tls: &TlsFiles, key: Option<&NodeKey>) -> Box<dyn Driver> {
                match self {
                    $(Self::$variant(address) => ($module::DESCRIPTOR.new_driver)(address, own, tls, key),)*
                }
            }

            /// Returns the server's snapshots, if it has any. Hooks are given the endpoints `own`.
            pub fn snapshots_at(&self, own: &Endpoints, tls: &TlsFiles) -> Option<Arc<dyn Snapshots>> {
                match self {
                    $(Self::$variant(address) => ($module::DESCRIPTOR.capabilities.snapshots)(address, own, tls),)*
                }
            }

            /// Returns the server's defragmentation, if it has one.
            pub fn defrag(&self, tls: &TlsFiles) -> Option<Arc<dyn Defrag>> {
                match self {
                    $(Self::$variant(address) => {
                        let create = $module::DESCRIPTOR.capabilities.defrag?;
                        Some(create(address.clone(), tls.clone()))
                    })*
                }
            }

            /// Returns the server's support for automatic TLS, if it has any.
            pub fn managed_tls(&self, tls: &TlsFiles) -> Option<Arc<dyn ManagedTls>> {
                match self {
                    $(Self::$variant(address) => {
                        let create = $module::DESCRIPTOR.capabilities.managed_tls?;
                        Some(create(address.clone(), tls.clone()))
                    })*
                }
            }

            /// Returns the client for other servers of this kind, if there is one.
            pub fn peer_inspection(&self, tls: &TlsFiles) -> Option<Arc<dyn PeerInspection>> {
                match self {
                    $(Self::$variant(address) => {
                        let create = $module::DESCRIPTOR.capabilities.peer_inspection?;
                        Some(create(address.clone(), tls.clone()))
                    })*
                }
            }

            /// Returns the checks that precede a start of the server, if it has any.
            pub fn start_guard(&self, tls: &TlsFiles) -> Option<Arc<dyn StartGuard>> {
                match self {
                    $(Self::$variant(address) => {
                        let create = $module::DESCRIPTOR.capabilities.start_guard?;
                        Some(create(address.clone(), tls.clone()))
                    })*
                }
            }

            /// Returns true if the agent connects to the server over TLS.
            pub fn is_secure(&self) -> bool {
                match self {
                    $(Self::$variant(address) => ($module::DESCRIPTOR.address.uses_tls)(address),)*
                }
            }

            /// Returns the kind of server.
            pub fn kind(&self) -> Kind {
                match self {
                    $(Self::$variant(_) => Kind::$variant,)*
                }
            }

            /// Returns the server's address, or the hooks directory, for display.
            pub fn place(&self) -> String {
                match self {
                    $(Self::$variant(address) => ($module::DESCRIPTOR.address.format)(address),)*
                }
            }

            /// Checks that any local files named by the address are usable.
            pub(super) fn check_address(&self) -> Result<(), String> {
                match self {
                    $(Self::$variant(address) => ($module::DESCRIPTOR.address.check)(address),)*
                }
            }
        }
    };
}

with_kinds!(define_dispatch);

impl Kind {
    /// Returns what `voters recover` can do for this kind of server.
    pub fn recovery_support(self) -> Support {
        match self.properties().recovery_method {
            None => Support::None,
            Some(_) if self.properties().recovery.has_committed_index => Support::Ranked,
            Some(_) => Support::Unranked,
        }
    }

    /// Returns the built-in templates of all kinds.
    pub fn all_templates() -> impl Iterator<Item = &'static BuiltInTemplate> {
        KINDS.iter().flat_map(|kind| kind.properties().templates)
    }
}

impl StringEnum for Kind {
    const ALL: &'static [Self] = KINDS;

    fn word(self) -> &'static str {
        self.properties().name
    }

    fn meaning(self) -> &'static str {
        self.properties().description
    }
}

impl ServerFlag {
    /// The value of `--server` for a server that reports through the API.
    pub const API: &str = "api";

    /// Returns `--server api`, with which the server reports to the agent. It follows the contract of hooks, and is
    /// represented as hooks without a directory.
    pub fn api() -> Self {
        Self::Hooks(PathBuf::new())
    }

    /// Like [`Self::snapshots_at`], for a caller that does not query the running server.
    pub fn snapshots(&self, tls: &TlsFiles) -> Option<Arc<dyn Snapshots>> {
        self.snapshots_at(&Endpoints::new(), tls)
    }

    /// Returns the `HOST:PORT` that the agent connects to.
    pub fn address(&self) -> Option<String> {
        if self.kind() == Kind::Hooks {
            return None;
        }
        self.place().rsplit("://").next().map(str::to_owned)
    }

    /// Returns true for `--server api`.
    pub fn is_api(&self) -> bool {
        *self == Self::api()
    }
}

impl FromStr for ServerFlag {
    type Err = String;

    /// Parses the flag's value. The error message is worded to follow that value.
    fn from_str(text: &str) -> Result<Self, String> {
        let (word, address) = match text.split_once('=') {
            Some((word, address)) => (word, Some(address)),
            None => (text, None),
        };

        if word == Self::API {
            if address.is_some() {
                return Err(
                    "takes no address, because the server calls the agent: write api".to_owned(),
                );
            }
            return Ok(Self::api());
        }

        let kind = Kind::named(word).ok_or_else(|| unknown_kind(word))?;
        // Only hooks have no default. Their parser rejects the empty address, and asks for a directory.
        let default = kind.properties().default_url;
        let error = match Self::new(kind, address.or(default).unwrap_or_default()) {
            Ok(flag) => return Ok(flag),
            Err(error) => error,
        };

        // Try the address as a shorthand. If that fails too, the error is about what the user wrote.
        if let Some(address) = address
            && let Some(default) = default
            && let Some(completed) = complete_url(address, default)
            && let Ok(flag) = Self::new(kind, &completed)
        {
            return Ok(flag);
        }
        Err(error)
    }
}

/// Returns the error for a `word` that names no kind of server.
fn unknown_kind(word: &str) -> String {
    let mut words: Vec<_> = Kind::ALL.iter().map(|kind| kind.word()).collect();
    words.push(ServerFlag::API);

    let all = words.join(", ");
    match nearest(word, words) {
        Some(near) => format!("is not a known kind of server: did you mean `{near}`?"),
        None => format!(
            "is not a known kind of server: write KIND or KIND=URL, where KIND is one of {all}"
        ),
    }
}

/// Rewrites another spelling of a server's address in the form of its `default`, which supplies the missing parts.
fn complete_url(text: &str, default: &str) -> Option<String> {
    if let Some((scheme, rest)) = text.split_once("://") {
        return Some(format!("{}://{rest}", scheme.to_ascii_lowercase()));
    }

    let address_start = default.find("://").map_or(0, |at| at + "://".len());
    let (scheme_prefix, default_address) = default.split_at(address_start);

    // `:PORT` is reduced to `PORT`, which gets the default's loopback host, because the agent connects to this address.
    let text = text
        .strip_prefix(':')
        .filter(|port| !port.contains(':'))
        .unwrap_or(text);
    // If the text is not a form of socket address, as with a host name, it only gets the default's scheme.
    match chronik_os::spelling::listener(text, default_address.parse().ok()?) {
        Some(addr) => Some(format!("{scheme_prefix}{addr}")),
        None => Some(format!("{scheme_prefix}{text}")),
    }
}

impl fmt::Display for ServerFlag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_api() {
            return f.write_str(Self::API);
        }
        write!(f, "{}={}", self.kind().word(), self.place())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn kind_names_and_template_names_are_unique() {
        let kinds: BTreeSet<_> = KINDS.iter().map(|kind| kind.word()).collect();
        assert_eq!(kinds.len(), KINDS.len());
        let templates: BTreeSet<_> = Kind::all_templates()
            .map(|template| template.name)
            .collect();
        assert_eq!(templates.len(), Kind::all_templates().count());
    }

    /// `exec` learns the kind and address by parsing the flag as the agent displays it.
    #[test]
    fn every_default_address_round_trips_and_selects_its_own_driver() {
        for kind in KINDS
            .iter()
            .filter(|kind| kind.properties().default_url.is_some())
        {
            let flag: ServerFlag = kind.word().parse().unwrap();
            assert_eq!(flag.to_string().parse(), Ok(flag.clone()));
            assert_eq!(
                flag.driver(&Endpoints::new(), &TlsFiles::default(), None)
                    .kind(),
                *kind
            );
        }
    }

    #[test]
    fn parses_server_kind_and_optional_url() {
        let flag = |text: &str| text.parse::<ServerFlag>().map(|flag| flag.to_string());
        assert_eq!(flag("etcd").unwrap(), "etcd=http://127.0.0.1:2379");
        assert_eq!(flag("chronik").unwrap(), "chronik=http://127.0.0.1:6092");
        assert_eq!(
            flag("etcd=http://db1:4001").unwrap(),
            "etcd=http://db1:4001"
        );
        assert_eq!(
            flag("etc").unwrap_err(),
            "is not a known kind of server: did you mean `etcd`?"
        );
        let kinds =
            "where KIND is one of chronik, etcd, nats, rabbitmq, redis, zookeeper, hooks, api";
        assert_eq!(flag("api").unwrap(), "api");
        assert!(flag("api=x").unwrap_err().ends_with("write api") && flag("hooks=").is_err());
        assert!(flag("sql").unwrap_err().ends_with(kinds));
        assert_eq!(flag("hooks=/etc/hooks").unwrap(), "hooks=/etc/hooks");
        assert!(
            flag("hooks").unwrap_err().starts_with("needs a directory") && flag("hooks=x").is_err()
        );
        assert_eq!(flag("zookeeper").unwrap(), "zookeeper=127.0.0.1:2181");
        assert_eq!(
            flag("zookeeper=tls://zk1:2281").unwrap(),
            "zookeeper=tls://zk1:2281"
        );
        assert!(
            flag("zookeeper=http://zk1:2181")
                .unwrap_err()
                .ends_with("write HOST:PORT, such as 127.0.0.1:2181")
        );
        assert!(
            flag("etcd=db1")
                .unwrap_err()
                .starts_with("has an invalid URL `db1`: write http://HOST:PORT")
        );
    }
}
