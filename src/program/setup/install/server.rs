//! The servers that `setup` installs, and the settings that each gets.

use chronik_node::config::file_settings::FileSettings;

use super::layout::{
    ADMIN_KEY, BACKUP_KEY, CA, CHRONIK, CHRONIK_UNIT, ETCD_UNIT, GOSSIP_KEY, TOKEN,
};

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
        for server in [Self::Etcd, Self::Chronik] {
            if word.trim().eq_ignore_ascii_case(server.name()) {
                return Ok(Some(server));
            }
        }

        // A URL may contain credentials.
        let kind = match word.split_once('=') {
            Some((kind, _url)) => format!("{kind}=…"),
            None => word.clone(),
        };
        Err(format!(
            "setup cannot install --server {kind}: \
             write `etcd` or `chronik`, or configure the host manually"
        ))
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
        if self == Self::Etcd {
            return None;
        }

        if flag.starts_with("backup") || matches!(flag, "restore-from" | "auto-recover") {
            return Some("Chronik has no backups");
        }
        let is_tls_file = matches!(
            flag,
            "server-ca-file" | "server-cert-file" | "server-key-file"
        );
        if flag.starts_with("tls-") || is_tls_file {
            return Some("Chronik has no TLS");
        }
        None
    }
}
