//! Parses the value of `--server`, which gives the kind and address of the local server, and creates the matching
//! driver.

use std::{fmt, path::PathBuf, str::FromStr};

use chronik_providers::{expand_path, nearest};

use super::{
    chronik::{self, Chronik},
    client::{http::Client, tls::TlsFiles, url::Url},
    driver::Driver,
    etcd::{self, Etcd},
    hooks::{self, Hooks},
    kind::{Facts, Kind},
    nats::{self, Nats},
    rabbitmq::{self, RabbitMq},
    redis::{self, Redis},
    zookeeper::{self, ZooKeeper},
};
use crate::{choice::Choice as _, node::Endpoints, signing::NodeKey};

/// The value of `--server`: `KIND`, `KIND=URL` or `hooks=DIR`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ServerFlag {
    /// Chronik, with the URL of its admin API.
    Chronik(Url),
    /// etcd, with its client URL.
    Etcd(Url),
    /// NATS, with its client URL.
    Nats(Url),
    /// RabbitMQ, with the address of its inter-node port.
    RabbitMq(Url),
    /// Redis, with its client URL.
    Redis(Url),
    /// ZooKeeper, with the address of its client port.
    ZooKeeper(Url),
    /// Any other server, queried through the hook programs in this directory.
    Hooks(PathBuf),
}

impl Kind {
    /// Returns the static properties of this kind of server.
    pub fn facts(self) -> &'static Facts {
        match self {
            Self::Chronik => &chronik::FACTS,
            Self::Etcd => &etcd::FACTS,
            Self::Nats => &nats::FACTS,
            Self::RabbitMq => &rabbitmq::FACTS,
            Self::Redis => &redis::FACTS,
            Self::ZooKeeper => &zookeeper::FACTS,
            Self::Hooks => &hooks::FACTS,
        }
    }
}

impl ServerFlag {
    /// Creates the driver for this server.
    ///
    /// `own` are the endpoints that the agent advertises, `tls` holds the TLS and credential files, and `key` is the
    /// agent's key, for servers that authenticate the agent by it. Without `tls` and `key`, the driver can still
    /// inspect the data directory.
    pub fn driver(&self, own: &Endpoints, tls: &TlsFiles, key: Option<&NodeKey>) -> Box<dyn Driver> {
        match self {
            Self::Chronik(url) => {
                Box::new(Chronik::new(Client::new(url.clone(), tls.clone()).with_secret("x-api-key"), own))
            }
            Self::Etcd(url) => Box::new(Etcd::new(Client::new(url.clone(), tls.clone()), own)),
            Self::Nats(url) => Box::new(Nats::new(url.clone(), tls.clone(), key)),
            Self::RabbitMq(url) => Box::new(RabbitMq::new(url.clone(), tls.clone())),
            Self::Redis(url) => Box::new(Redis::new(url.clone(), tls.clone(), own)),
            Self::ZooKeeper(url) => Box::new(ZooKeeper::new(url.clone(), tls.clone())),
            Self::Hooks(dir) => Box::new(Hooks::new(dir.clone(), own)),
        }
    }

    /// Returns true if the agent connects to the server over TLS.
    pub fn is_secure(&self) -> bool {
        match self {
            Self::Chronik(url)
            | Self::Etcd(url)
            | Self::Nats(url)
            | Self::Redis(url)
            | Self::RabbitMq(url)
            | Self::ZooKeeper(url) => url.is_secure,
            Self::Hooks(_) => false,
        }
    }

    /// Returns the kind of server.
    pub fn kind(&self) -> Kind {
        match self {
            Self::Chronik(_) => Kind::Chronik,
            Self::Etcd(_) => Kind::Etcd,
            Self::Nats(_) => Kind::Nats,
            Self::RabbitMq(_) => Kind::RabbitMq,
            Self::Redis(_) => Kind::Redis,
            Self::ZooKeeper(_) => Kind::ZooKeeper,
            Self::Hooks(_) => Kind::Hooks,
        }
    }

    /// Returns the server's address, or the hooks directory, for display.
    pub fn place(&self) -> String {
        match self {
            Self::Chronik(url) | Self::Etcd(url) | Self::Nats(url) | Self::Redis(url) => url.to_string(),
            Self::RabbitMq(url) | Self::ZooKeeper(url) if url.is_secure => url.to_string(),
            Self::RabbitMq(url) | Self::ZooKeeper(url) => url.authority(),
            Self::Hooks(dir) => dir.display().to_string(),
        }
    }
}

impl FromStr for ServerFlag {
    type Err = String;

    /// Parses the flag's value. The error message is worded to follow that value.
    fn from_str(text: &str) -> Result<Self, String> {
        let (word, place) = text.split_once('=').map_or((text, None), |(word, place)| (word, Some(place)));
        let kind = Kind::named(word).ok_or_else(|| {
            let words: Vec<_> = Kind::ALL.iter().map(|kind| kind.word()).collect();
            let all = words.join(", ");
            match nearest(word, words) {
                Some(near) => format!("is not a known kind of server: did you mean `{near}`?"),
                None => format!(
                    "is not a known kind of server: write KIND or KIND=URL, where KIND is one of {all}"
                ),
            }
        })?;
        let place = place.or(kind.facts().default_url).unwrap_or_default();
        match kind {
            Kind::Chronik => place.parse().map(Self::Chronik),
            Kind::Etcd => place.parse().map(Self::Etcd),
            Kind::Nats => Url::read(place, nats::SCHEMES).map(Self::Nats),
            Kind::RabbitMq if place.contains("://") => {
                Url::read(place, rabbitmq::SCHEMES).map(Self::RabbitMq)
            }
            Kind::RabbitMq => Url::of_port(place).map(Self::RabbitMq),
            Kind::Redis => Url::read(place, redis::SCHEMES).map(Self::Redis),
            Kind::ZooKeeper => zookeeper::parse_address(place).map(Self::ZooKeeper),
            Kind::Hooks if place.starts_with('/') => Ok(Self::Hooks(PathBuf::from(place))),
            Kind::Hooks if place.starts_with(['~', '$']) => expand_path(place).map(Self::Hooks),
            Kind::Hooks => {
                Err("needs an absolute directory path: write hooks=/etc/chronik-agent/hooks".to_owned())
            }
        }
    }
}

impl fmt::Display for ServerFlag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.kind().word(), self.place())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_has_a_kind_and_perhaps_a_url() {
        let flag = |text: &str| text.parse::<ServerFlag>().map(|flag| flag.to_string());
        assert_eq!(flag("etcd").unwrap(), "etcd=http://127.0.0.1:2379");
        assert_eq!(flag("chronik").unwrap(), "chronik=http://127.0.0.1:6092");
        assert_eq!(flag("etcd=http://db1:4001").unwrap(), "etcd=http://db1:4001");
        assert_eq!(flag("etc").unwrap_err(), "is not a known kind of server: did you mean `etcd`?");
        let kinds = "where KIND is one of chronik, etcd, nats, rabbitmq, redis, zookeeper, hooks";
        assert!(flag("sql").unwrap_err().ends_with(kinds));
        assert_eq!(flag("hooks=/etc/hooks").unwrap(), "hooks=/etc/hooks");
        assert!(
            flag("hooks").unwrap_err().starts_with("needs an absolute directory") && flag("hooks=x").is_err()
        );
        assert_eq!(flag("zookeeper").unwrap(), "zookeeper=127.0.0.1:2181");
        assert_eq!(flag("zookeeper=tls://zk1:2281").unwrap(), "zookeeper=tls://zk1:2281");
        assert!(
            flag("zookeeper=http://zk1:2181")
                .unwrap_err()
                .ends_with("write HOST:PORT, such as 127.0.0.1:2181")
        );
        assert!(
            flag("etcd=db1").unwrap_err().starts_with("has an invalid URL `db1`: write http://HOST:PORT")
        );
    }
}
