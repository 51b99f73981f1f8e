//! The templates that `exec` can render, and how each is applied.

use std::{
    path::{Path, PathBuf},
    str::FromStr,
};

use chronik_providers::{expand_path, text};

use super::{chronik, etcd, nats, rabbitmq, redis, zookeeper};
use crate::servers::{
    Kind,
    launch::{error::ExecError, file, start::Start},
};

const ETCD: &str = include_str!("../templates/etcd.args");
const ETCD_JOIN: &str = include_str!("../templates/etcd.join");
const CHRONIK: &str = include_str!("../templates/chronik.toml");
const CHRONIK_JOIN: &str = include_str!("../templates/chronik.join");
const NATS: &str = include_str!("../templates/nats.conf");
const RABBITMQ: &str = include_str!("../templates/rabbitmq.conf");
const REDIS: &str = include_str!("../templates/redis.conf");
const SENTINEL: &str = include_str!("../templates/sentinel.conf");
const ZOOKEEPER: &str = include_str!("../templates/zookeeper.cfg");

/// A template that `exec` renders from the bootstrap decision, in addition to the command line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Template {
    /// Arguments for etcd.
    Etcd,
    /// The configuration file for nats-server, and the argument that points to it.
    Nats,
    /// The configuration file for rabbitmq-server, and the variables that set its path, the data directory and the node
    /// name.
    RabbitMq,
    /// The configuration file for redis-server.
    Redis,
    /// The configuration file for Redis Sentinel.
    Sentinel,
    /// The configuration file for chronik-server.
    Chronik,
    /// The configuration file for ZooKeeper, and the `myid` file in its data directory.
    ZooKeeper,
    /// A template file supplied by the user.
    File(PathBuf),
}

impl FromStr for Template {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Ok(match text {
            "etcd" => Self::Etcd,
            "nats" => Self::Nats,
            "rabbitmq" => Self::RabbitMq,
            "redis" => Self::Redis,
            "sentinel" => Self::Sentinel,
            "chronik" => Self::Chronik,
            "zookeeper" => Self::ZooKeeper,
            path => Self::File(expand_path(path)?),
        })
    }
}

impl Template {
    /// Returns the built-in templates for this kind of server.
    pub(super) fn of(kind: Kind) -> Vec<Self> {
        match kind {
            Kind::Chronik => vec![Self::Chronik],
            Kind::Etcd => vec![Self::Etcd],
            Kind::Nats => vec![Self::Nats],
            Kind::RabbitMq => vec![Self::RabbitMq],
            Kind::Redis => vec![Self::Redis, Self::Sentinel],
            Kind::ZooKeeper => vec![Self::ZooKeeper],
            Kind::Hooks => vec![],
        }
    }

    /// Returns the default path of the rendered file within the data directory `dir`.
    pub(super) fn place(&self, dir: &Path) -> Option<PathBuf> {
        let name = match self {
            Self::Nats => "nats.conf",
            Self::Chronik => "cluster.toml",
            Self::ZooKeeper => "zoo.cfg",
            Self::RabbitMq => "rabbitmq.conf",
            Self::Redis => "redis.conf",
            // Sentinel rewrites its file constantly. Directly in the data directory, that would look like a write by
            // Redis.
            Self::Sentinel => "sentinel/sentinel.conf",
            Self::Etcd | Self::File(_) => return None,
        };
        Some(dir.join(name))
    }

    /// Returns true if the server never modifies the file, so it is rendered again at every start.
    pub(super) fn is_fresh(&self) -> bool {
        matches!(self, Self::Nats | Self::RabbitMq | Self::Chronik)
    }

    /// Returns true if quorum recovery is applied through the configuration file rather than through the running
    /// server.
    pub(super) fn tells_recovery(&self) -> bool {
        !matches!(self, Self::Redis | Self::Sentinel)
    }

    /// Returns the possible names of the server's executable.
    pub(super) fn programs(&self) -> &'static [&'static str] {
        match self {
            Self::Etcd => etcd::PROGRAMS,
            Self::Nats => nats::PROGRAMS,
            Self::RabbitMq => rabbitmq::PROGRAMS,
            Self::Redis => redis::PROGRAMS,
            Self::Chronik => chronik::PROGRAMS,
            Self::ZooKeeper => zookeeper::PROGRAMS,
            Self::Sentinel | Self::File(_) => &[],
        }
    }

    /// Merges the rendered template with the server's own configuration, and fails if they conflict.
    pub(super) fn configure(&self, start: &mut Start<'_>) -> Result<(), ExecError> {
        match self {
            Self::Etcd => etcd::configure(start),
            Self::Nats => nats::configure(start),
            Self::RabbitMq => rabbitmq::configure(start),
            Self::Redis => redis::configure(start),
            Self::Chronik => chronik::configure(start),
            Self::ZooKeeper => zookeeper::configure(start),
            Self::Sentinel | Self::File(_) => Ok(()),
        }
    }

    /// Returns true if the rendered file contains the server's credential.
    pub(super) fn holds_secret(&self) -> bool {
        matches!(self, Self::Redis | Self::Sentinel | Self::ZooKeeper)
    }

    /// Returns templates for the defaults of the server's environment variables. A variable that renders as empty is
    /// not set.
    pub(super) fn variables(&self) -> &'static [(&'static str, &'static str)] {
        match self {
            Self::Chronik => &[
                ("CHRONIK_UNIFIED_API_PORT", "{{ api_port | default }}"),
                ("CHRONIK_ADMIN_API_KEY", "{{ api_key | default }}"),
            ],
            Self::RabbitMq => &[
                ("RABBITMQ_NODENAME", "rabbit@{{ host(endpoint(node, 'rabbitmq')) }}"),
                ("RABBITMQ_USE_LONGNAME", "{{ '.' in host(endpoint(node, 'rabbitmq')) }}"),
                ("RABBITMQ_MNESIA_BASE", "{{ data_dir | default }}"),
                ("RABBITMQ_ERLANG_COOKIE", "{{ cookie | default }}"),
            ],
            Self::Etcd | Self::Nats | Self::Redis | Self::Sentinel | Self::ZooKeeper | Self::File(_) => &[],
        }
    }

    pub(super) fn makes_file(&self) -> bool {
        *self != Self::Etcd
    }

    /// Returns the template's name for error messages, and its text.
    pub(super) fn read(&self) -> Result<(String, String), ExecError> {
        Ok(match self {
            Self::Etcd => ("the etcd template".to_owned(), ETCD.to_owned()),
            Self::Nats => ("the nats template".to_owned(), NATS.to_owned()),
            Self::RabbitMq => ("the rabbitmq template".to_owned(), RABBITMQ.to_owned()),
            Self::Redis => ("the redis template".to_owned(), REDIS.to_owned()),
            Self::Sentinel => ("the sentinel template".to_owned(), SENTINEL.to_owned()),
            Self::Chronik => ("the chronik template".to_owned(), CHRONIK.to_owned()),
            Self::ZooKeeper => ("the zookeeper template".to_owned(), ZOOKEEPER.to_owned()),
            Self::File(path) => {
                let text = text::read(path, file::LIMIT).map_err(file::at("cannot read", path))?;
                (path.display().to_string(), text)
            }
        })
    }

    /// Returns the template of the instructions for adding the server to its cluster manually, if there is one.
    pub(super) fn admission(&self) -> Option<&'static str> {
        match self {
            Self::Etcd => Some(ETCD_JOIN),
            Self::Chronik => Some(CHRONIK_JOIN),
            Self::Nats | Self::RabbitMq | Self::Redis | Self::Sentinel | Self::ZooKeeper | Self::File(_) => {
                None
            }
        }
    }
}
