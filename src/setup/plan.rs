//! Decides what `setup` changes on a host, or why it must not. This does no I/O.

#[cfg(test)]
mod tests;

use std::fmt;

use chronik_core::wire::Keyring;

use super::{
    host::{
        AGENT, AGENT_DROP_IN, API_GROUP, BACKUP_KEY, CA, CA_BUNDLE, CA_GROUP, CLIENT, CONFIG, DATA,
        DATA_CA_BUNDLE, DEBIAN_SETTINGS, DataState, ENVIRONMENT, ETCD_UNIT, ETCDCTL, FileState, GOSSIP_KEY,
        HEADER, HostState, PRIVATE_DATA, STATE, StoreDirectory, TOKEN,
    },
    secrets::{BACKUP_KEY_PREFIX, Secrets},
};
use crate::{
    config::file_settings::{self, FileSettings},
    os::environment_file,
    pki::authority::Authority,
};

/// Built in, because minimal images leave out /usr/share/doc.
const PACKAGED_ETCD_UNIT: &str = include_str!("../../deploy/systemd/etcd.service");
const EXAMPLE_CONFIG: &str = include_str!("../../deploy/chronik-agent.toml");

const FIXED: [(&str, &str); 6] = [
    ("server", "etcd"),
    ("require-encryption", "true"),
    ("encrypt-key-file", GOSSIP_KEY),
    ("http-token-file", TOKEN),
    ("tls-ca-file", CA),
    ("backup-key-file", BACKUP_KEY),
];
/// Further flags on whose values the units rely.
const RESERVED: [&str; 3] = ["state-dir", "http", "role"];

pub(super) struct Request<'a> {
    /// The agent's flags on the command line.
    pub(super) given: &'a FileSettings,
    pub(super) secrets: &'a Secrets,
    /// A new certificate and key for root, and a new API token, in case the host needs them.
    pub(super) client: &'a str,
    pub(super) token: &'a str,
}

pub(super) enum Step {
    /// Stops Debian's etcd and, if its data is still unused then, renames [`DATA`].
    RetireDebianEtcd,
    CreateGroup(&'static str),
    CreateUser,
    SetUserId(u32),
    JoinCaGroup,
    Write(&'static str, FileState),
    Start,
}

impl Step {
    pub(super) fn writes(&self, file: &str) -> bool {
        matches!(self, Self::Write(path, _) if *path == file)
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::RetireDebianEtcd => write!(f, "stop the unused standalone etcd, and move {DATA} aside"),
            Self::CreateGroup(group) => write!(f, "create the group {group}"),
            Self::CreateUser => write!(f, "create the user {AGENT}"),
            Self::SetUserId(uid) => {
                write!(f, "give the user {AGENT} the id {uid}, which owns the backup directory")
            }
            Self::JoinCaGroup => write!(f, "add the user {AGENT} to the group {CA_GROUP}"),
            Self::Write(path, file) => write!(f, "write {path} ({}, {:04o})", file.owner, file.mode),
            Self::Start => write!(f, "enable and start {AGENT} and etcd"),
        }
    }
}

/// Adds the production checklist's settings to the user's.
pub(super) fn settings(given: &FileSettings) -> Result<FileSettings, String> {
    if let Some(flag) =
        FIXED.iter().map(|(flag, _)| flag).chain(&RESERVED).find(|flag| given.contains_key(*flag))
    {
        return Err(format!("setup chooses --{flag} itself: leave it out, or configure the host manually"));
    }
    let size = ["voters", "bootstrap-expect"].iter().find_map(|flag| given.get(flag)?.first());
    let size = size.map_or("3", String::as_str);
    let defaults =
        [("bootstrap-expect", size), ("voters", size), ("auto-defrag", "true"), ("metrics", "0.0.0.0:7948")];
    let own = defaults.into_iter().chain(FIXED).map(|(flag, value)| (flag, vec![value.to_owned()]));
    Ok(own.chain(given.clone()).collect())
}

pub(super) fn plan(request: &Request<'_>, host: &HostState) -> Result<Vec<Step>, String> {
    let mut steps = Vec::new();
    if !host.is_set_up() {
        check_units(host)?;
        check_data(request.secrets, host)?;
        steps.extend((host.data != DataState::Absent).then_some(Step::RetireDebianEtcd));
    }
    check_secrets(request.secrets, host)?;
    let config = config(request.given, host)?;
    let new_uid = user_id(host)?;

    let groups = [AGENT, API_GROUP, CA_GROUP].into_iter().filter(|group| !host.groups.contains_key(group));
    steps.extend(groups.map(Step::CreateGroup));
    steps.extend(host.agent_ids.is_none().then_some(Step::CreateUser));
    steps.extend(new_uid.map(Step::SetUserId));
    let is_member = host.groups.get(CA_GROUP).is_some_and(|members| members.iter().any(|it| it == AGENT));
    steps.extend((!is_member).then_some(Step::JoinCaGroup));
    for (path, file) in files(request, &config, host) {
        if host.files.get(path) != Some(&file) || (path == TOKEN && new_uid.is_some()) {
            steps.push(Step::Write(path, file));
        }
    }
    let is_started = [host.agent, host.etcd].iter().all(|unit| unit.is_enabled && unit.is_running);
    steps.extend((!is_started).then_some(Step::Start));
    Ok(steps)
}

/// Refuses settings that the new units would ignore, or that would override the new config file.
fn check_units(host: &HostState) -> Result<(), String> {
    for (path, FileState { text, .. }) in &host.files {
        let mut lines = text.lines().map(str::trim).filter(|line| !line.starts_with(['#', ';']));
        let has_settings = match path.as_str() {
            ETCD_UNIT if text.is_empty() => {
                return Err("etcd.service is masked: run `systemctl unmask etcd`".into());
            }
            ETCD_UNIT => true,
            DEBIAN_SETTINGS => !environment_file::parse(text).is_empty(),
            ENVIRONMENT => lines.any(|line| line.starts_with("CHRONIK_AGENT_")),
            _ if path.starts_with("/etc/systemd/") => {
                let overrides =
                    ["ExecStart=", "CHRONIK_AGENT_", "ETCD_DATA_DIR", "ETCD_WAL_DIR", "ETCD_CONFIG_FILE"];
                lines.any(|line| overrides.iter().any(|it| line.contains(it)))
            }
            _ => false,
        };
        if has_settings {
            return Err(format!(
                "{path} has settings of another installation: move it aside, or configure the host manually"
            ));
        }
    }
    Ok(())
}

fn check_data(secrets: &Secrets, host: &HostState) -> Result<(), String> {
    // A volume of this cluster may move to a new host.
    let is_own = host.text(DATA_CA_BUNDLE).is_some_and(|it| it.trim() == secrets.authority.bundle().trim());
    let is_other_etcd =
        if host.etcd.is_running { host.data != DataState::Unused } else { host.has_busy_etcd_port };
    let has_data = |dir| {
        format!(
            "{dir} holds data, which the new cluster would not have: stop etcd and move the directory aside to start \
             empty, or see \"Keep Debian's data\" in manual-setup.md"
        )
    };
    Err(if host.data == DataState::Used {
        has_data(DATA)
    } else if host.has_private_data && !is_own {
        has_data(PRIVATE_DATA)
    } else if host.data == DataState::Mounted {
        format!(
            "{DATA} is a mount point or a link, which the unit cannot use: mount an empty volume at {PRIVATE_DATA} instead"
        )
    } else if is_other_etcd {
        format!(
            "another etcd is running or has port 2379 or 2380, with its data outside {DATA}: stop it, or adopt its cluster"
        )
    } else if host.agent.is_running || (host.has_agent_state && !is_own) {
        format!(
            "an agent has run here with other settings: if it is in no cluster, stop it and move {STATE} aside"
        )
    } else {
        return Ok(());
    })
}

/// Accepts only the installed secrets, or the next step of their rotation.
fn check_secrets(secrets: &Secrets, host: &HostState) -> Result<(), String> {
    let reads = |one: &Keyring, other: &Keyring| one.get(other.sending().id()).is_some();
    let gossip = |text| {
        Keyring::parse(text).is_ok_and(|old| reads(&old, &secrets.gossip) && reads(&secrets.gossip, &old))
    };
    // A file from before a rotation would work too, but bring back the old key.
    let knows = |old: &Authority| {
        secrets.authority.certificates().iter().any(|it| it.public_key == old.signer().public_key)
    };
    let ca = |text| Authority::parse(text).is_ok_and(|old| secrets.authority.can_follow(&old) && knows(&old));
    let backup = |text: &str| {
        let mut keys = text.lines().map(str::trim).filter(|line| line.starts_with(BACKUP_KEY_PREFIX));
        keys.all(|key| secrets.backup_keys.contains(key))
    };
    for (path, follows) in [
        (GOSSIP_KEY, host.text(GOSSIP_KEY).is_none_or(gossip)),
        (CA, host.text(CA).is_none_or(ca)),
        (BACKUP_KEY, host.text(BACKUP_KEY).is_none_or(backup)),
    ] {
        if !follows {
            return Err(format!(
                "--secrets does not match {path}: use this cluster's current secrets file, and skip no step of a \
                 rotation; if the installed file is the wrong one, see \"Wrong secrets\" in reference/setup.md"
            ));
        }
    }
    Ok(())
}

/// Returns the text of the config file. Only the package's example is replaced.
fn config(given: &FileSettings, host: &HostState) -> Result<String, String> {
    let parse = |text| file_settings::parse(CONFIG, text).map_err(|error| error.to_string());
    let (wanted, text) = (settings(given)?, host.text(CONFIG).unwrap_or_default());
    let (found, mut example) = (parse(text)?, parse(EXAMPLE_CONFIG)?);
    example.insert("http-token-file", vec![TOKEN.to_owned()]);
    if found.iter().all(|(flag, values)| example.get(flag) == Some(values)) {
        if !given.contains_key("retry-join")
            && !given.contains_key("join")
            && wanted["bootstrap-expect"] != ["1"]
        {
            return Err(
                "this host needs seeds to find the others: add --retry-join HOST,HOST,HOST or a provider"
                    .into(),
            );
        }
        return Ok(format!("{HEADER}{}", file_settings::to_toml(&wanted)));
    }
    let is_required =
        |flag: &&str| !host.is_set_up() || given.contains_key(flag) || FIXED.iter().any(|it| it.0 == *flag);
    match wanted.keys().filter(|flag| is_required(flag)).find(|flag| found.get(*flag) != wanted.get(*flag)) {
        Some(flag) => Err(format!(
            "{CONFIG} differs in `{flag}`, and setup overwrites no settings: edit the file and restart the agent, or on \
             a host that has never joined, run `systemctl stop etcd chronik-agent`, move the file aside and run setup again"
        )),
        None => Ok(text.to_owned()),
    }
}

/// Returns the id that the agent's user must get. The files of a directory store are private to one id on all hosts.
fn user_id(host: &HostState) -> Result<Option<u32>, String> {
    let Some(StoreDirectory { path, uid, user }) = host.store.as_ref().filter(|_| !host.is_configured())
    else {
        return Ok(None);
    };
    match user.as_deref() {
        None => Ok(Some(*uid)),
        Some(AGENT) => Ok(None),
        Some(user) => Err(format!(
            "--backup {path} belongs to the user {user}: give it an id that is free on all hosts, as with `chown 794`"
        )),
    }
}

/// Returns every file as it should be, in the order of writing.
fn files(request: &Request<'_>, config: &str, host: &HostState) -> Vec<(&'static str, FileState)> {
    let file = |path, text: &str, (user, group, mode)| {
        (path, FileState { text: text.to_owned().into(), owner: format!("{user}:{group}"), mode })
    };
    let kept = |path, text: &str, access| file(path, host.text(path).unwrap_or(text), access);
    let (public, for_agent) = (("root", "root", 0o644), ("root", AGENT, 0o640));
    let Secrets { gossip, backup_keys, authority } = request.secrets;
    let bundle = authority.bundle();
    // The bundle is written after the client's certificate, so it shows which CA issued that.
    let client =
        host.text(CLIENT).filter(|_| host.text(CA_BUNDLE) == Some(&bundle)).unwrap_or(request.client);
    let etcdctl = format!(
        "export ETCDCTL_ENDPOINTS=https://127.0.0.1:2379\nexport ETCDCTL_CACERT={CA_BUNDLE}\n\
         export ETCDCTL_CERT={CLIENT}\nexport ETCDCTL_KEY={CLIENT}\n"
    );
    vec![
        file(GOSSIP_KEY, &gossip.to_text(), for_agent),
        file(BACKUP_KEY, backup_keys, for_agent),
        file(CA, &authority.to_pem(), ("root", CA_GROUP, 0o640)),
        file(CLIENT, client, ("root", "root", 0o600)),
        file(CA_BUNDLE, &bundle, public),
        kept(ETCDCTL, &etcdctl, public),
        kept(TOKEN, request.token, (AGENT, API_GROUP, 0o440)),
        kept(ENVIRONMENT, "# Credentials for the store and the providers, as NAME=VALUE.\n", for_agent),
        // Before the config file, whose absence says that these settings are new.
        if host.is_configured() {
            kept(AGENT_DROP_IN, &agent_drop_in(host), public)
        } else {
            file(AGENT_DROP_IN, &agent_drop_in(host), public)
        },
        // A provider spec may contain a secret.
        file(CONFIG, config, for_agent),
        kept(ETCD_UNIT, &etcd_unit(host), public),
    ]
}

fn agent_drop_in(host: &HostState) -> String {
    let mut text = format!("{HEADER}[Service]\nSupplementaryGroups={CA_GROUP}\n");
    if let Some(store) = &host.store {
        let path = store.path.replace('\\', "\\\\").replace('"', "\\\"").replace('%', "%%");
        // The `-` lets the agent start without the share.
        text.push_str(&format!("ReadWritePaths=\"-{path}\"\n[Unit]\nAfter=remote-fs.target\n"));
    }
    text
}

fn etcd_unit(host: &HostState) -> String {
    let [agent, etcd] = &host.programs;
    let unit =
        PACKAGED_ETCD_UNIT.replace("/usr/local/bin/chronik-agent", agent).replace("/usr/bin/etcd", etcd);
    let groups = format!("DynamicUser=yes\nSupplementaryGroups={API_GROUP} {CA_GROUP}\n");
    format!("{HEADER}{}", unit.replace("DynamicUser=yes\n", &groups))
}
