//! The servers that `setup` installs, and the settings that each gets.

use super::layout::{
    ADMIN_KEY, BACKUP_KEY, CA, CHRONIK, CHRONIK_UNIT, ETCD_UNIT, GOSSIP_KEY, TOKEN,
};
use crate::config::file_settings::FileSettings;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Server {
    #[default]
    Etcd,
    Chronik,
}

impl Server {
    /// Returns the server in `--server`, if that is given.
    pub(super) fn given(settings: &FileSettings) -> Result<Option<Self>, String> {
        let Some(word) = settings.get("server").and_then(|values| values.last()) else {
            return Ok(None);
        };
        let found = [Self::Etcd, Self::Chronik]
            .into_iter()
            .find(|it| word.trim().eq_ignore_ascii_case(it.name()));
        // A URL may contain credentials.
        let kind = word
            .split_once('=')
            .map_or(word.clone(), |(kind, _)| format!("{kind}=…"));
        found.map(Some).ok_or_else(|| {
            format!("setup cannot install --server {kind}: write `etcd` or `chronik`, or configure the host manually")
        })
    }

    /// The value of `--server`, and the name of the unit.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Etcd => "etcd",
            Self::Chronik => CHRONIK,
        }
    }

    pub(super) fn unit_file(self) -> &'static str {
        match self {
            Self::Etcd => ETCD_UNIT,
            Self::Chronik => CHRONIK_UNIT,
        }
    }

    /// The settings on which the units and files rely.
    pub(super) fn fixed(self) -> Vec<(&'static str, &'static str)> {
        let own: &[_] = match self {
            Self::Etcd => &[("tls-ca-file", CA), ("backup-key-file", BACKUP_KEY)],
            Self::Chronik => &[("server-secret-file", ADMIN_KEY)],
        };
        let common = [
            ("server", self.name()),
            ("require-encryption", "true"),
            ("encrypt-key-file", GOSSIP_KEY),
            ("http-token-file", TOKEN),
        ];
        [&common, own].concat()
    }

    /// Returns what this server lacks for `flag`.
    pub(super) fn lacks(self, flag: &str) -> Option<&'static str> {
        match (self, flag) {
            (Self::Etcd, _) => None,
            (_, "restore-from" | "auto-recover") => Some("Chronik has no backups"),
            _ if flag.starts_with("backup") => Some("Chronik has no backups"),
            (_, "server-ca-file" | "server-cert-file" | "server-key-file") => {
                Some("Chronik has no TLS")
            }
            _ => flag.starts_with("tls-").then_some("Chronik has no TLS"),
        }
    }
}
