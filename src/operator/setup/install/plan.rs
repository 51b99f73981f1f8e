//! Decides what `setup` changes on a host, or why it must not. This does no I/O.

#[cfg(test)]
mod tests;

use std::fmt;

use chronik_core::wire::Keyring;
use zeroize::Zeroizing;

use super::{
    host::{DataState, FileState, HostState, StoreDirectory},
    layout::{
        ADMIN_KEY, AGENT, AGENT_DROP_IN, API_GROUP, BACKUP_KEY, CA, CA_BUNDLE, CA_GROUP, CHRONIK,
        CHRONIK_DATA, CHRONIK_UNIT, CLIENT, CONFIG, DATA, DATA_CA_BUNDLE, DEBIAN_SETTINGS,
        ENVIRONMENT, ETCD_UNIT, ETCDCTL, GOSSIP_KEY, HEADER, PRIVATE_DATA, STATE, TOKEN,
    },
    secrets::{BACKUP_KEY_PREFIX, Secrets},
    server::Server,
};
use crate::{
    backup_store::keys,
    config::file_settings::{self, FileSettings},
    fingerprints::{History, SAVED_KEYS, Secret},
    os::environment_file,
    pki::authority::Authority,
};

/// Built in, because minimal images leave out /usr/share/doc.
const PACKAGED_ETCD_UNIT: &str = include_str!("../../../../deploy/systemd/etcd.service");
const PACKAGED_CHRONIK_UNIT: &str = include_str!("../../../../deploy/systemd/chronik.service");
const EXAMPLE_CONFIG: &str = include_str!("../../../../deploy/chronik-agent.toml");

/// Flags on whose defaults the units rely.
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
    CreateUser(&'static str),
    SetUserId(u32),
    JoinCaGroup,
    Write(&'static str, FileState),
    Start(Server),
}

impl Step {
    pub(super) fn writes(&self, file: &str) -> bool {
        matches!(self, Self::Write(path, _) if *path == file)
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::RetireDebianEtcd => {
                write!(f, "stop the unused standalone etcd, and move {DATA} aside")
            }
            Self::CreateGroup(group) => write!(f, "create the group {group}"),
            Self::CreateUser(user) => write!(f, "create the user {user}"),
            Self::SetUserId(uid) => {
                write!(
                    f,
                    "give the user {AGENT} the id {uid}, which owns the backup directory"
                )
            }
            Self::JoinCaGroup => write!(f, "add the user {AGENT} to the group {CA_GROUP}"),
            Self::Write(path, file) => {
                write!(f, "write {path} ({}, {:04o})", file.owner, file.mode)
            }
            Self::Start(server) => write!(f, "enable and start {AGENT} and {}", server.name()),
        }
    }
}

/// Adds the production checklist's settings to the user's.
pub(super) fn settings(server: Server, given: &FileSettings) -> Result<FileSettings, String> {
    if let Some((flag, lack)) = given
        .keys()
        .find_map(|flag| Some((flag, server.lacks(flag)?)))
    {
        return Err(format!("{lack}: leave out --{flag}"));
    }
    let fixed = server.fixed();
    let mut chosen = fixed
        .iter()
        .map(|(flag, _)| *flag)
        .chain(RESERVED)
        .filter(|flag| *flag != "server");
    if let Some(flag) = chosen.find(|flag| given.contains_key(flag)) {
        return Err(format!(
            "setup chooses --{flag} itself: leave it out, or configure the host manually"
        ));
    }
    let size = ["voters", "bootstrap-expect"]
        .iter()
        .find_map(|flag| given.get(flag)?.first());
    let size = size.map_or("3", String::as_str);
    let defaults = [
        ("bootstrap-expect", size),
        ("voters", size),
        ("metrics", "0.0.0.0:7948"),
    ];
    let defaults = defaults
        .into_iter()
        .chain((server == Server::Etcd).then_some(("auto-defrag", "true")));
    let owned = |(flag, value): (&'static str, &str)| (flag, vec![value.to_owned()]);
    Ok(defaults
        .map(owned)
        .chain(given.clone())
        .chain(fixed.into_iter().map(owned))
        .collect())
}

pub(super) fn plan(request: &Request<'_>, host: &HostState) -> Result<Vec<Step>, String> {
    let (mut steps, is_etcd) = (Vec::new(), host.server == Server::Etcd);
    if !host.is_set_up() {
        check_units(host)?;
        let is_own = if is_etcd {
            check_etcd(request.secrets, host)?
        } else {
            check_chronik(host)?
        };
        if host.agent.is_running || (host.has_agent_state && !is_own) {
            return Err(format!(
                "an agent has run here with other settings: if it is in no cluster, stop it and move {STATE} aside"
            ));
        }
        steps.extend((is_etcd && host.data != DataState::Absent).then_some(Step::RetireDebianEtcd));
    }
    check_secrets(request.secrets, host)?;
    let config = config(request.given, host)?;
    let new_uid = user_id(host)?;

    let groups = [AGENT, API_GROUP, if is_etcd { CA_GROUP } else { CHRONIK }];
    steps.extend(
        groups
            .into_iter()
            .filter(|group| !host.groups.contains_key(group))
            .map(Step::CreateGroup),
    );
    steps.extend(host.agent_ids.is_none().then_some(Step::CreateUser(AGENT)));
    steps.extend((!is_etcd && !host.has_chronik_user).then_some(Step::CreateUser(CHRONIK)));
    steps.extend(new_uid.map(Step::SetUserId));
    let is_member = host
        .groups
        .get(CA_GROUP)
        .is_some_and(|members| members.iter().any(|it| it == AGENT));
    steps.extend((is_etcd && !is_member).then_some(Step::JoinCaGroup));
    for (path, file) in files(request, &config, host) {
        if host.files.get(path) != Some(&file) || (path == TOKEN && new_uid.is_some()) {
            steps.push(Step::Write(path, file));
        }
    }
    let is_started = [host.agent, host.server_unit]
        .iter()
        .all(|unit| unit.is_enabled && unit.is_running);
    steps.extend((!is_started).then_some(Step::Start(host.server)));
    Ok(steps)
}

/// Refuses settings that the new units would ignore, or that would override the new config file.
fn check_units(host: &HostState) -> Result<(), String> {
    for (path, FileState { text, .. }) in &host.files {
        let mut lines = text
            .lines()
            .map(str::trim)
            .filter(|line| !line.starts_with(['#', ';']));
        let has_settings = match path.as_str() {
            ETCD_UNIT | CHRONIK_UNIT if text.is_empty() => {
                return Err(format!(
                    "{0}.service is masked: run `systemctl unmask {0}`",
                    host.server.name()
                ));
            }
            ETCD_UNIT | CHRONIK_UNIT => true,
            DEBIAN_SETTINGS => !environment_file::parse(text).is_empty(),
            ENVIRONMENT => lines.any(|line| line.starts_with("CHRONIK_AGENT_")),
            _ if path.starts_with("/etc/systemd/") => {
                let overrides = [
                    "ExecStart=",
                    "CHRONIK_AGENT_",
                    "ETCD_DATA_DIR",
                    "ETCD_WAL_DIR",
                    "ETCD_CONFIG_FILE",
                    "CHRONIK_CONFIG",
                    "CHRONIK_DATA_DIR",
                    "CHRONIK_NODE_ID",
                ];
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

/// Refuses another etcd and its data. Returns true if the host has this cluster's data.
fn check_etcd(secrets: &Secrets, host: &HostState) -> Result<bool, String> {
    // A volume of this cluster may move to a new host.
    let is_own = host
        .text(DATA_CA_BUNDLE)
        .is_some_and(|it| it.trim() == secrets.authority.bundle().trim());
    let is_other_etcd = if host.server_unit.is_running {
        host.data != DataState::Unused
    } else {
        host.busy_port.is_some()
    };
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
    } else {
        return Ok(is_own);
    })
}

/// Refuses another Chronik and its data. Returns true if the host has data that agents have managed.
fn check_chronik(host: &HostState) -> Result<bool, String> {
    let adopt = "or adopt its cluster, as in adopt.md";
    Err(if host.server_unit.is_running {
        format!("another Chronik is running as {CHRONIK}.service: stop it, {adopt}")
    } else if let Some(port) = host.busy_port {
        format!(
            "Chronik's port {port} is in use: stop the program that has it; for a running Chronik cluster, see adopt.md"
        )
    } else if host.data == DataState::Used {
        format!(
            "{CHRONIK_DATA} holds data, which the new cluster would not have: move it aside to start empty, {adopt}"
        )
    } else {
        return Ok(host.data == DataState::Identified);
    })
}

/// Accepts only the installed secrets or a later step of their rotation. Steps can be skipped only if `secrets continue` took
/// them, because the other hosts have then moved on.
fn check_secrets(secrets: &Secrets, host: &HostState) -> Result<(), String> {
    let History {
        revision,
        replacing,
        retired,
    } = &secrets.history;
    let installed = host
        .text(GOSSIP_KEY)
        .and_then(History::find)
        .unwrap_or_default()
        .revision;
    if *revision < installed {
        return Err(format!(
            "--secrets has revision {revision}, and this host already has revision {installed}: use this cluster's \
             current secrets file, which `secrets export` writes"
        ));
    }
    let reads = |one: &Keyring, other: &Keyring| one.get(other.sending().id()).is_some();
    let gossip = |text| {
        Keyring::parse(text).is_ok_and(|old| {
            let used = (Secret::Gossip, old.sending().id().to_string());
            retired.contains(&used)
                || reads(&secrets.gossip, &old)
                    && (reads(&old, &secrets.gossip) || replacing.contains(&used))
        })
    };
    let is_retired = |old: &Authority| {
        old.ids()
            .into_iter()
            .all(|id| retired.contains(&(Secret::Ca, id)))
    };
    // A file from before a rotation would work too, but bring back the old key.
    let knows = |old: &Authority| {
        secrets
            .authority
            .certificates()
            .iter()
            .any(|it| it.public_key == old.signer().public_key)
    };
    let ca = |text| {
        Authority::parse(text)
            .is_ok_and(|old| is_retired(&old) || secrets.authority.can_follow(&old) && knows(&old))
    };
    let backup = |text: &str| {
        let mut keys = text
            .lines()
            .map(str::trim)
            .filter(|line| line.starts_with(BACKUP_KEY_PREFIX));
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
    let (wanted, text) = (
        settings(host.server, given)?,
        host.text(CONFIG).unwrap_or_default(),
    );
    let (found, mut example) = (parse(text)?, parse(EXAMPLE_CONFIG)?);
    example.insert("http-token-file", vec![TOKEN.to_owned()]);
    if found
        .iter()
        .all(|(flag, values)| example.get(flag) == Some(values))
    {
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
    let is_required = |flag: &&str| {
        !host.is_set_up()
            || given.contains_key(flag)
            || host.server.fixed().iter().any(|it| it.0 == *flag)
    };
    match wanted
        .keys()
        .filter(|flag| is_required(flag))
        .find(|flag| found.get(*flag) != wanted.get(*flag))
    {
        Some(flag) => Err(format!(
            "{CONFIG} differs in `{flag}`, and setup overwrites no settings: edit the file and restart the agent, or on \
             a host that has never joined, run `systemctl stop {} chronik-agent`, move the file aside and run setup again",
            host.server.name()
        )),
        None => Ok(text.to_owned()),
    }
}

/// Returns the id that the agent's user must get. The files of a directory store are private to one id on all hosts.
fn user_id(host: &HostState) -> Result<Option<u32>, String> {
    let Some(StoreDirectory { path, uid, user }) =
        host.store.as_ref().filter(|_| !host.is_configured())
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
        (
            path,
            FileState {
                text: text.to_owned().into(),
                owner: format!("{user}:{group}"),
                mode,
            },
        )
    };
    let kept = |path, text: &str, access| file(path, host.text(path).unwrap_or(text), access);
    let (public, for_agent) = (("root", "root", 0o644), ("root", AGENT, 0o640));
    let Secrets {
        gossip,
        backup_keys,
        authority,
        history,
        ..
    } = request.secrets;
    let gossip = Zeroizing::new(format!("{history}{}", *gossip.to_text()));
    let backup_keys = &Zeroizing::new(format!(
        "{}{SAVED_KEYS} {}\n",
        **backup_keys,
        keys::ids(backup_keys).join(" ")
    ));
    let bundle = authority.bundle();
    // The bundle is written after the client's certificate, so it shows which CA issued that.
    let client = host
        .text(CLIENT)
        .filter(|_| host.text(CA_BUNDLE) == Some(&bundle))
        .unwrap_or(request.client);
    let etcdctl = format!(
        "export ETCDCTL_ENDPOINTS=https://127.0.0.1:2379\nexport ETCDCTL_CACERT={CA_BUNDLE}\n\
         export ETCDCTL_CERT={CLIENT}\nexport ETCDCTL_KEY={CLIENT}\n"
    );
    let mut files = vec![file(GOSSIP_KEY, &gossip, for_agent)];
    files.extend(match host.server {
        Server::Etcd => vec![
            file(BACKUP_KEY, backup_keys, for_agent),
            file(CA, &authority.to_pem(), ("root", CA_GROUP, 0o640)),
            file(CLIENT, client, ("root", "root", 0o600)),
            file(CA_BUNDLE, &bundle, public),
            kept(ETCDCTL, &etcdctl, public),
        ],
        // Kept, because a running Chronik would refuse the agent's new key.
        Server::Chronik => vec![kept(
            ADMIN_KEY,
            &request.secrets.admin_key(),
            (AGENT, CHRONIK, 0o440),
        )],
    });
    files.extend([
        kept(TOKEN, request.token, (AGENT, API_GROUP, 0o440)),
        kept(
            ENVIRONMENT,
            "# Credentials for the store and the providers, as NAME=VALUE.\n",
            for_agent,
        ),
    ]);
    // Before the config file, whose absence says that these settings are new.
    files.extend(match host.server {
        Server::Etcd if host.is_configured() => {
            Some(kept(AGENT_DROP_IN, &agent_drop_in(host), public))
        }
        Server::Etcd => Some(file(AGENT_DROP_IN, &agent_drop_in(host), public)),
        Server::Chronik => None,
    });
    // A provider spec may contain a secret.
    files.extend([
        file(CONFIG, config, for_agent),
        kept(host.server.unit_file(), &server_unit(host), public),
    ]);
    files
}

fn agent_drop_in(host: &HostState) -> String {
    let mut text = format!("{HEADER}[Service]\nSupplementaryGroups={CA_GROUP}\n");
    if let Some(store) = &host.store {
        let path = store
            .path
            .replace('\\', "\\\\")
            .replace('"', "\\\"")
            .replace('%', "%%");
        // The `-` lets the agent start without the share.
        text.push_str(&format!(
            "ReadWritePaths=\"-{path}\"\n[Unit]\nAfter=remote-fs.target\n"
        ));
    }
    text
}

fn server_unit(host: &HostState) -> String {
    let [agent, server] = &host.programs;
    let (unit, program, user, groups) = match host.server {
        Server::Etcd => (
            PACKAGED_ETCD_UNIT,
            "/usr/bin/etcd",
            "DynamicUser=yes\n",
            &[API_GROUP, CA_GROUP][..],
        ),
        Server::Chronik => (
            PACKAGED_CHRONIK_UNIT,
            "/usr/local/bin/chronik-server",
            "Group=chronik\n",
            &[API_GROUP][..],
        ),
    };
    let unit = unit
        .replace("/usr/local/bin/chronik-agent", agent)
        .replace(program, server);
    format!(
        "{HEADER}{}",
        unit.replace(
            user,
            &format!("{user}SupplementaryGroups={}\n", groups.join(" "))
        )
    )
}
