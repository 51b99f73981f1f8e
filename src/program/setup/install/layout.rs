//! The files, users and groups of a host that `setup` has configured.

use chronik_node::{config, storage::api_token};
use chronik_os::environment_file;

pub(super) const CONFIG: &str = config::SYSTEM_FILE;
pub(super) const ENVIRONMENT: &str = environment_file::SYSTEM_FILE;
pub(super) const TOKEN: &str = api_token::SYSTEM_FILE;
pub(super) const GOSSIP_KEY: &str = "/etc/chronik-agent/key";
pub(super) const BACKUP_KEY: &str = "/etc/chronik-agent/backup.key";
pub(super) const CA: &str = "/etc/chronik-agent/ca.pem";
pub(super) const CA_BUNDLE: &str = "/etc/chronik-agent/ca.crt";
pub(super) const CLIENT: &str = "/etc/chronik-agent/root.pem";
pub(super) const ETCDCTL: &str = "/etc/chronik-agent/etcdctl.env";
pub(super) const AGENT_DROP_IN: &str = "/etc/systemd/system/chronik-agent.service.d/setup.conf";
pub(super) const ETCD_UNIT: &str = "/etc/systemd/system/etcd.service";
pub(super) const DEBIAN_SETTINGS: &str = "/etc/default/etcd";
pub(super) const DEBIAN_DATA: &str = "/var/lib/etcd/default";
pub(super) const DATA: &str = "/var/lib/etcd";
/// Where systemd keeps the state of a dynamic user. It makes [`DATA`] a link to this.
pub(super) const PRIVATE_DATA: &str = "/var/lib/private/etcd";
/// The CA certificates that `exec` leaves with the data.
pub(super) const DATA_CA_BUNDLE: &str = "/var/lib/private/etcd/.chronik-ca.crt";
pub(super) const ADMIN_KEY: &str = "/etc/chronik-agent/secret";
pub(super) const CHRONIK_UNIT: &str = "/etc/systemd/system/chronik.service";
pub(super) const CHRONIK_DATA: &str = "/var/lib/chronik";
pub(super) const STATE: &str = "/var/lib/chronik-agent";

/// The agent's unit, user and group.
pub(super) const AGENT: &str = "chronik-agent";
/// Chronik's unit, user and group.
pub(super) const CHRONIK: &str = "chronik";
pub(super) const API_GROUP: &str = "chronik-agent-api";
pub(super) const CA_GROUP: &str = "chronik-agent-ca";

/// The first line of the config file and the units.
pub(super) const HEADER: &str = "# Written by chronik-agent setup, which keeps your changes.\n";
