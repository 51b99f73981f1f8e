//! The settings with which a member restarts without `exec`.

use std::{collections::BTreeMap, fs, path::PathBuf};

use serde_json::json;

use crate::{
    driver::ServerDataDirs,
    etcd::{
        client::messages::{Member, hex},
        data::database,
        security::auto_tls,
        settings::{
            merge_user_config::{DISCOVERY_KEYS, env_variable_name, split_flag},
            yaml::EtcdYamlDocument,
        },
    },
    launch::setting_origin::{Setting, split_address},
    pki::host,
};

/// The settings with which etcd is started without the agent.
pub struct PlainSettings {
    /// Flags become variables too, because etcd refuses a setting that is given as both.
    variables: BTreeMap<String, String>,
    /// With a configuration file, etcd ignores the variables.
    file: Option<EtcdYamlDocument>,
}

/// Reads member `id` from the database.
fn stored_member(dirs: &ServerDataDirs, id: u64) -> Option<Member> {
    let path = dirs.dir.join("member/snap/db");
    let json = database::get(&path, b"members", hex(id).as_bytes()).ok()??;
    serde_json::from_slice(&json).ok()
}

/// Returns true if `word` is a flag. A negative number is a value.
fn is_flag(word: &str) -> bool {
    let name = word.trim_start_matches('-');
    word.starts_with('-') && name.starts_with(char::is_alphabetic)
}

impl PlainSettings {
    /// Completes etcd's arguments and `NAME=VALUE` pairs from its data, for which it needs no running server. Fails if
    /// the configuration file or the log cannot be read, a path is relative, or the data records no member.
    pub fn load(arguments: &[String], environment: &[String]) -> Result<Self, String> {
        let mut settings = Self::parse(arguments, environment)?;
        if let Some(path) = settings.path("config-file")? {
            let document = fs::read_to_string(&path)
                .map_err(|error| error.to_string())
                .and_then(|text| EtcdYamlDocument::parse(&text))
                .map_err(|error| format!("cannot read {}: {error}", path.display()))?;
            settings.file = Some(document);
        }

        let dirs = ServerDataDirs {
            dir: settings.data_dir()?,
            log_dir: settings.path("wal-dir")?,
        };
        let no_member = || {
            let dir = dirs.dir.display();
            format!(
                "{dir} holds no member of a cluster: mount its volume, or wait until this host has \
                 joined"
            )
        };
        let (id, peer_urls) = dirs
            .etcd_peer_urls()
            .map_err(|error| error.to_string())?
            .ok_or_else(no_member)?;

        // Reading the database can fail while etcd writes to it. The member's name and client URLs are then taken from
        // the settings, which a running server has.
        let mut member = stored_member(&dirs, id).unwrap_or_default();
        member.peer_urls = peer_urls;
        settings.set_member(&member).ok_or_else(no_member)?;
        Ok(settings)
    }

    /// Collects the `ETCD_` variables in `environment`, and then the flags in `arguments`, which override them. Fails
    /// on an argument that is not a flag, and on a value that is still a template.
    fn parse(arguments: &[String], environment: &[String]) -> Result<Self, String> {
        let variables = environment
            .iter()
            .filter(|assignment| assignment.starts_with("ETCD_"))
            .filter_map(|assignment| assignment.split_once('='))
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect();
        let mut settings = Self {
            variables,
            file: None,
        };

        let mut words = arguments.iter().peekable();
        while let Some(word) = words.next() {
            if !is_flag(word) {
                return Err(format!(
                    "etcd's argument {word:?} is not a flag: correct ExecStart"
                ));
            }

            let (key, mut value) = split_flag(word);
            if value.is_none() {
                value = words.next_if(|next| !is_flag(next)).map(String::as_str);
            }
            settings.set(key, value.unwrap_or("true"));
        }

        for (name, value) in &settings.variables {
            if value.contains("{{") || value.contains("{%") {
                return Err(format!(
                    "the setting {name} is a template: put its value in the unit"
                ));
            }
        }
        Ok(settings)
    }

    /// Sets the name and the URLs of `member`, and removes the settings that could start another cluster. Returns
    /// `None` if neither `member` nor the settings have a name.
    ///
    /// The initial cluster is set to this member alone, in the state `existing`. etcd ignores both while it has data.
    /// If the data is lost, `existing` keeps it from founding a cluster, and a list without peers keeps it from joining
    /// under its old id, which would forget its votes.
    fn set_member(&mut self, member: &Member) -> Option<()> {
        let name = if member.name.is_empty() {
            self.get("name")?
        } else {
            member.name.clone()
        };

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
            if let Some(file) = &mut self.file {
                file.remove(key);
            }
        }
        Some(())
    }

    fn forbidden_keys() -> impl Iterator<Item = &'static str> {
        DISCOVERY_KEYS.iter().copied().chain(["force-new-cluster"])
    }

    /// Returns the variables that could start another cluster.
    pub fn forbidden_variables() -> Vec<String> {
        Self::forbidden_keys().map(env_variable_name).collect()
    }

    /// Replaces the files of automatic TLS. Returns false if the member has its own certificates, or none. `is_running`
    /// is true if the settings are those of a running etcd. Fails if the member still has plain URLs.
    pub fn replace_auto_tls(
        &mut self,
        [ca, cert, key]: [String; 3],
        is_running: bool,
    ) -> Result<bool, String> {
        if !self.uses_auto_tls(is_running)? {
            return Ok(false);
        }

        // Without `exec`, nothing would restart an etcd that has dropped its plain clients.
        let serves_plain_clients = is_running && self.has_plain_url("listen-client-urls");
        if self.has_plain_url("initial-advertise-peer-urls") || serves_plain_clients {
            let problem = "etcd still has plain URLs: finish \"Move a running cluster to TLS\" in \
                           how-to/tls.md";
            return Err(problem.into());
        }

        let files = json!({"ca_file": ca, "cert_file": cert, "key_file": key});
        let flags = auto_tls::flags(|key| self.url_setting(key), &files, "https")
            .map_err(|error| error.to_string())?;
        for flag in flags {
            let (key, value) = split_flag(&flag);
            self.set(key, value.unwrap_or("true"));
        }
        Ok(true)
    }

    /// Returns true if the member's certificates come from `exec`.
    ///
    /// If `is_running`, the settings are those of the running etcd, and name its certificate. Otherwise they lack the
    /// flags that `exec` adds, so the answer is inferred: the user has configured no TLS, and either a certificate has
    /// been issued or the peer URLs use HTTPS.
    fn uses_auto_tls(&self, is_running: bool) -> Result<bool, String> {
        let [_, issued_cert, _] = host::files(&self.data_dir()?);
        if is_running {
            let cert = self.get("cert-file").map(PathBuf::from);
            return Ok(cert.is_some_and(|cert| cert.file_name() == issued_cert.file_name()));
        }

        let has_conflicting_setting = auto_tls::CONFLICTS
            .iter()
            .filter_map(|key| self.get(key))
            .any(|value| value != "false");
        if self.file.is_some() || has_conflicting_setting {
            return Ok(false);
        }
        Ok(issued_cert.exists() || !self.has_plain_url("initial-advertise-peer-urls"))
    }

    fn has_plain_url(&self, key: &str) -> bool {
        self.get(key).is_some_and(|urls| urls.contains("http://"))
    }

    /// Returns a setting only if it holds URLs, so that the certificate files being replaced do not count as a conflict.
    fn url_setting(&self, key: &str) -> Option<Setting> {
        if !key.ends_with("-urls") {
            return None;
        }
        Some(Setting {
            origin: format!("--{key}"),
            value: self.get(key)?,
        })
    }

    /// Returns the data directory, or an error if the settings name none.
    pub fn data_dir(&self) -> Result<PathBuf, String> {
        self.path("data-dir")?
            .ok_or_else(|| "etcd has no data directory: add --data-dir to its unit".to_owned())
    }

    /// Returns the host and the port of each HTTPS URL in a setting.
    pub fn tls_addresses(&self, key: &str) -> Vec<(&str, &str)> {
        let urls = self
            .variables
            .get(&env_variable_name(key))
            .map_or("", String::as_str);
        urls.split(',')
            .filter_map(|url| url.strip_prefix("https://"))
            .map(split_address)
            .collect()
    }

    /// Returns the variables, and the text of any configuration file, which they expect at `file_path`.
    pub fn render(self, file_path: String) -> (BTreeMap<String, String>, Option<String>) {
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
                .filter(|value| !value.is_empty())
                .cloned(),
        }
    }

    fn set(&mut self, key: &str, value: &str) {
        match &mut self.file {
            Some(file) => file.set(key, Some(value)),
            None => {
                self.variables
                    .insert(env_variable_name(key), value.to_owned());
            }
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
