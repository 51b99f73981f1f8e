//! The settings with which a member restarts without `exec`.

use std::{collections::BTreeMap, fs, path::PathBuf};

use serde_json::json;

use super::{
    auto_tls, database,
    merge_user_config::{DISCOVERY_KEYS, env_variable_name, split_flag},
    messages::{Member, hex},
    yaml::EtcdYamlDocument,
};
use crate::{
    pki::host,
    servers::{
        driver::ServerDataDirs,
        launch::setting_origin::{Setting, split_address},
    },
};

pub(crate) struct PlainSettings {
    /// Flags become variables too, because etcd refuses a setting that is given as both.
    variables: BTreeMap<String, String>,
    /// With a configuration file, etcd ignores the variables.
    file: Option<EtcdYamlDocument>,
}

impl PlainSettings {
    /// Completes etcd's arguments and `NAME=VALUE` pairs from its data, for which it needs no running server.
    pub(crate) fn load(arguments: &[String], environment: &[String]) -> Result<Self, String> {
        let mut settings = Self::parse(arguments, environment)?;
        if let Some(path) = settings.path("config-file")? {
            let text = fs::read_to_string(&path).map_err(|error| error.to_string());
            let file = text.and_then(|it| EtcdYamlDocument::parse(&it));
            settings.file =
                Some(file.map_err(|error| format!("cannot read {}: {error}", path.display()))?);
        }
        let dirs = ServerDataDirs {
            dir: settings.data_dir()?,
            log_dir: settings.path("wal-dir")?,
        };
        let no_member = || {
            let dir = dirs.dir.display();
            format!(
                "{dir} holds no member of a cluster: mount its volume, or wait until this host has joined"
            )
        };
        let (id, peer_urls) = dirs
            .etcd_peer_urls()
            .map_err(|it| it.to_string())?
            .ok_or_else(no_member)?;
        // This can fail under writes, but a running server has these settings.
        let stored = database::get(
            &dirs.dir.join("member/snap/db"),
            b"members",
            hex(id).as_bytes(),
        );
        let stored: Option<Member> = stored
            .ok()
            .flatten()
            .and_then(|it| serde_json::from_slice(&it).ok());
        settings
            .set_member(&Member {
                peer_urls,
                ..stored.unwrap_or_default()
            })
            .ok_or_else(no_member)?;
        Ok(settings)
    }

    fn parse(arguments: &[String], environment: &[String]) -> Result<Self, String> {
        let pairs = environment
            .iter()
            .filter(|it| it.starts_with("ETCD_"))
            .filter_map(|it| it.split_once('='));
        let variables = pairs
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect();
        let (mut settings, mut words) = (
            Self {
                variables,
                file: None,
            },
            arguments.iter().peekable(),
        );
        // A negative number is a value.
        let is_flag = |word: &str| {
            word.starts_with('-')
                && word
                    .trim_start_matches('-')
                    .starts_with(char::is_alphabetic)
        };
        while let Some(word) = words.next() {
            if !is_flag(word) {
                return Err(format!(
                    "etcd's argument {word:?} is not a flag: correct ExecStart"
                ));
            }
            let (key, value) = split_flag(word);
            let value = value.or_else(|| words.next_if(|it| !is_flag(it)).map(String::as_str));
            settings.set(key, value.unwrap_or("true"));
        }
        match settings
            .variables
            .iter()
            .find(|(_, value)| value.contains("{{") || value.contains("{%"))
        {
            Some((name, _)) => Err(format!(
                "the setting {name} is a template: put its value in the unit"
            )),
            None => Ok(settings),
        }
    }

    /// With data, etcd ignores the initial cluster. Without, `existing` keeps it from founding one, and a list without
    /// peers keeps it from joining under its old id, which would forget its votes.
    fn set_member(&mut self, member: &Member) -> Option<()> {
        let name = Some(member.name.clone())
            .filter(|it| !it.is_empty())
            .or_else(|| self.get("name"))?;
        let alone = Vec::from_iter(member.peer_urls.iter().map(|url| format!("{name}={url}")));
        self.set("name", &name);
        self.set("initial-advertise-peer-urls", &member.peer_urls.join(","));
        self.set("initial-cluster", &alone.join(","));
        self.set("initial-cluster-state", "existing");
        if self.get("advertise-client-urls").is_none() && !member.client_urls.is_empty() {
            self.set("advertise-client-urls", &member.client_urls.join(","));
        }
        for key in Self::forbidden_keys() {
            self.variables.remove(&env_variable_name(key));
            self.file.iter_mut().for_each(|file| file.remove(key));
        }
        Some(())
    }

    fn forbidden_keys() -> impl Iterator<Item = &'static str> {
        DISCOVERY_KEYS.iter().copied().chain(["force-new-cluster"])
    }

    /// Returns the variables that could start another cluster.
    pub(crate) fn forbidden_variables() -> Vec<String> {
        Self::forbidden_keys().map(env_variable_name).collect()
    }

    /// Replaces the files of automatic TLS. Returns false if the member has its own certificates, or none.
    pub(crate) fn replace_auto_tls(
        &mut self,
        [ca, cert, key]: [String; 3],
        is_running: bool,
    ) -> Result<bool, String> {
        let [_, issued, _] = host::files(&self.data_dir()?);
        let has_plain = |key| self.get(key).is_some_and(|urls| urls.contains("http://"));
        let has_plain_peer = has_plain("initial-advertise-peer-urls");
        let is_automatic = if is_running {
            self.get("cert-file")
                .is_some_and(|it| PathBuf::from(it).file_name() == issued.file_name())
        } else {
            let has_own = auto_tls::CONFLICTS
                .iter()
                .filter_map(|key| self.get(key))
                .any(|it| it != "false");
            self.file.is_none() && !has_own && (issued.exists() || !has_plain_peer)
        };
        if !is_automatic {
            return Ok(false);
        }
        // Without `exec`, nothing would restart an etcd that has dropped its plain clients.
        if has_plain_peer || is_running && has_plain("listen-client-urls") {
            return Err(
                "etcd still has plain URLs: finish \"Move a running cluster to TLS\" in how-to/tls.md".into(),
            );
        }
        let urls = |key: &str| {
            let value = self.get(key).filter(|_| key.ends_with("-urls"))?;
            Some(Setting {
                origin: format!("--{key}"),
                value,
            })
        };
        let flags = auto_tls::flags(
            urls,
            &json!({"ca_file": ca, "cert_file": cert, "key_file": key}),
            "https",
        );
        for flag in flags.map_err(|error| error.to_string())? {
            let (key, value) = split_flag(&flag);
            self.set(key, value.unwrap_or("true"));
        }
        Ok(true)
    }

    pub(crate) fn data_dir(&self) -> Result<PathBuf, String> {
        self.path("data-dir")?
            .ok_or_else(|| "etcd has no data directory: add --data-dir to its unit".to_owned())
    }

    /// Returns the host and the port of each HTTPS URL in a setting.
    pub(crate) fn tls_addresses(&self, key: &str) -> Vec<(&str, &str)> {
        let urls = self
            .variables
            .get(&env_variable_name(key))
            .map_or("", String::as_str);
        urls.split(',')
            .filter_map(|it| it.strip_prefix("https://"))
            .map(split_address)
            .collect()
    }

    /// Returns the variables, and the text of any configuration file, which they expect at `file_path`.
    pub(crate) fn render(self, file_path: String) -> (BTreeMap<String, String>, Option<String>) {
        match self.file {
            Some(file) => (
                [(env_variable_name("config-file"), file_path)].into(),
                Some(file.render()),
            ),
            None => (self.variables, None),
        }
    }

    fn get(&self, key: &str) -> Option<String> {
        match &self.file {
            Some(file) => file.get(key),
            None => self
                .variables
                .get(&env_variable_name(key))
                .filter(|it| !it.is_empty())
                .cloned(),
        }
    }

    fn set(&mut self, key: &str, value: &str) {
        match &mut self.file {
            Some(file) => file.set(key, Some(value)),
            None => self
                .variables
                .extend([(env_variable_name(key), value.to_owned())]),
        }
    }

    fn path(&self, key: &str) -> Result<Option<PathBuf>, String> {
        match self.get(key) {
            Some(path) if !path.starts_with('/') => Err(format!(
                "etcd's {key} {path:?} is relative: make it absolute"
            )),
            path => Ok(path.map(PathBuf::from)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn founder_and_survivor_cannot_start_another_cluster() {
        let flags = "--name=x -quota-backend-bytes -1 --enable-pprof --max-wals 7 --force-new-cluster \
                     --initial-cluster-state=new --initial-cluster a=http://a:1,b=http://b:1";
        let mut settings = parse(flags, "ETCD_MAX_WALS=1 ETCD_DISCOVERY_SRV=x HOME=/").unwrap();
        settings.set_member(&member("http://a:1")).unwrap();
        let lines = Vec::from_iter(
            settings
                .variables
                .iter()
                .map(|(name, value)| format!("{name}={value}")),
        );
        assert_eq!(
            lines.join(" "),
            "ETCD_ENABLE_PPROF=true ETCD_INITIAL_ADVERTISE_PEER_URLS=http://a:1 ETCD_INITIAL_CLUSTER=a=http://a:1 \
             ETCD_INITIAL_CLUSTER_STATE=existing ETCD_MAX_WALS=7 ETCD_NAME=a ETCD_QUOTA_BACKEND_BYTES=-1"
        );

        settings.file =
            EtcdYamlDocument::parse("force-new-cluster: true\ninitial-cluster-state: new").ok();
        settings.set_member(&member("http://a:1")).unwrap();
        assert_eq!(settings.get("force-new-cluster"), None);
        assert_eq!(settings.get("initial-cluster-state").unwrap(), "existing");
    }

    #[test]
    fn only_complete_automatic_tls_is_replaced() {
        for (flags, peer, is_running, expected) in [
            (
                "--cert-file=/none/.chronik-tls.crt",
                "https://a:1",
                true,
                Some(true),
            ),
            (
                "--cert-file=/none/.chronik-tls.crt",
                "http://a:1",
                true,
                None,
            ),
            (
                "--cert-file=/none/.chronik-tls.crt --listen-client-urls=http://a:2",
                "https://a:1",
                true,
                None,
            ),
            ("--cert-file=/own.crt", "https://a:1", true, Some(false)),
            ("--peer-auto-tls", "https://a:1", false, Some(false)),
            (
                "--listen-client-urls=http://a:2",
                "https://a:1",
                false,
                Some(true),
            ),
            ("", "http://a:1", false, Some(false)),
        ] {
            let mut settings = parse(flags, "ETCD_DATA_DIR=/none").unwrap();
            settings.set_member(&member(peer)).unwrap();
            assert_eq!(
                settings
                    .replace_auto_tls(Default::default(), is_running)
                    .ok(),
                expected,
                "{flags}"
            );
        }
    }

    #[test]
    fn unusable_settings_and_missing_data_are_named() {
        for (flags, expected) in [
            ("--name={{node.name}}", "ETCD_NAME is a template"),
            ("--name=a b", "\"b\" is not a flag"),
            ("--data-dir data", "\"data\" is relative"),
            ("--data-dir /none", "/none holds no member"),
        ] {
            let error = PlainSettings::load(&words(flags), &[]).err().unwrap();
            assert!(error.contains(expected), "{error}");
        }
    }

    fn words(text: &str) -> Vec<String> {
        text.split_whitespace().map(str::to_owned).collect()
    }

    fn parse(flags: &str, environment: &str) -> Result<PlainSettings, String> {
        PlainSettings::parse(&words(flags), &words(environment))
    }

    fn member(url: &str) -> Member {
        Member {
            name: "a".to_owned(),
            peer_urls: vec![url.to_owned()],
            ..Member::default()
        }
    }
}
