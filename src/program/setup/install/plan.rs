//! Decides what `setup` changes on a host, or why it must not. This does no I/O.

#[cfg(test)]
mod tests;

use std::fmt;

use chronik_backup::keys;
use chronik_core::wire::Keyring;
use chronik_node::config::file_settings::{self, FileSettings};
use chronik_os::environment_file::EnvironmentFile;
use chronik_servers::pki::{
    authority::Authority,
    fingerprints::{History, SAVED_KEYS, Secret},
};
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

/// Built in, because minimal images leave out /usr/share/doc.
const PACKAGED_ETCD_UNIT: &str = include_str!("../../../../deploy/systemd/etcd.service");
const PACKAGED_CHRONIK_UNIT: &str = include_str!("../../../../deploy/systemd/chronik.service");
const EXAMPLE_CONFIG: &str = include_str!("../../../../deploy/chronik-agent.toml");

/// Settings in a unit or a drop-in that would override those of `setup`.
const OVERRIDES: [&str; 8] = [
    "ExecStart=",
    "CHRONIK_AGENT_",
    "ETCD_DATA_DIR",
    "ETCD_WAL_DIR",
    "ETCD_CONFIG_FILE",
    "CHRONIK_CONFIG",
    "CHRONIK_DATA_DIR",
    "CHRONIK_NODE_ID",
];

/// Flags on whose defaults the units rely.
const RESERVED: [&str; 3] = ["state-dir", "http", "role"];

/// A file's user, group and mode.
type Access = (&'static str, &'static str, u32);
const PUBLIC: Access = ("root", "root", 0o644);
const FOR_AGENT: Access = ("root", AGENT, 0o640);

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

/// Adds the production checklist's settings to the user's: defaults that the user may override, and fixed settings on
/// which the units rely. Fails if the user gives a fixed or reserved flag other than `--server`, or one for a feature
/// that this server lacks.
pub(super) fn settings(server: Server, given: &FileSettings) -> Result<FileSettings, String> {
    for flag in given.keys() {
        if let Some(lack) = server.lacks(flag) {
            return Err(format!("{lack}: leave out --{flag}"));
        }
    }

    let fixed = server.fixed();
    let fixed_flags = fixed.iter().map(|(flag, _)| *flag);
    for flag in fixed_flags.chain(RESERVED) {
        if flag != "server" && given.contains_key(flag) {
            return Err(format!(
                "setup chooses --{flag} itself: leave it out, or configure the host manually"
            ));
        }
    }

    // Either of these two flags is the default for the other.
    let size = ["voters", "bootstrap-expect"]
        .iter()
        .find_map(|flag| given.get(flag)?.first());
    let size = size.map_or("3", String::as_str);
    let mut defaults = vec![
        ("bootstrap-expect", size),
        ("voters", size),
        ("metrics", "0.0.0.0:7948"),
    ];
    if server == Server::Etcd {
        defaults.push(("auto-defrag", "true"));
    }

    let mut settings = given.clone();
    for (flag, value) in defaults {
        settings
            .entry(flag)
            .or_insert_with(|| vec![value.to_owned()]);
    }
    for (flag, value) in fixed {
        settings.insert(flag, vec![value.to_owned()]);
    }
    Ok(settings)
}

/// Returns the steps that bring the host to the requested state, or the reason to leave it alone.
pub(super) fn plan(request: &Request<'_>, host: &HostState) -> Result<Vec<Step>, String> {
    let mut steps = Vec::new();
    // A host is set up once it has the server's unit from `setup`, which is the last file that a run writes.
    if !host.is_set_up() {
        check_first_run(request.secrets, host)?;
        // After that check, the directory is empty or has only the unused data of Debian's standalone etcd.
        if host.server == Server::Etcd && host.data != DataState::Absent {
            steps.push(Step::RetireDebianEtcd);
        }
    }

    check_secrets(request.secrets, host)?;
    let config = config(request.given, host)?;
    let new_uid = user_id(host)?;

    steps.extend(account_steps(host, new_uid));

    for (path, file) in files(request, &config, host) {
        let differs = host.files.get(path) != Some(&file);
        // The token belongs to the agent's user, so it must follow a change of that user's id.
        let needs_new_owner = path == TOKEN && new_uid.is_some();
        if differs || needs_new_owner {
            steps.push(Step::Write(path, file));
        }
    }

    let is_started = [host.agent, host.server_unit]
        .iter()
        .all(|unit| unit.is_enabled && unit.is_running);
    if !is_started {
        steps.push(Step::Start(host.server));
    }
    Ok(steps)
}

/// Refuses a host that has another installation of the server or the agent.
fn check_first_run(secrets: &Secrets, host: &HostState) -> Result<(), String> {
    check_units(host)?;
    let has_own_data = match host.server {
        Server::Etcd => check_etcd(secrets, host)?,
        Server::Chronik => check_chronik(host)?,
    };

    let has_foreign_state = host.has_agent_state && !has_own_data;
    if host.agent.is_running || has_foreign_state {
        return Err(format!(
            "an agent has run here with other settings: \
             if it is in no cluster, stop it and move {STATE} aside"
        ));
    }
    Ok(())
}

/// Returns the steps that create or change the users and groups. `new_uid` is the owner of the backup directory, if the
/// agent's user must take that id. Only an etcd host has a CA, whose key the members of `CA_GROUP` can read.
fn account_steps(host: &HostState, new_uid: Option<u32>) -> Vec<Step> {
    let is_etcd = host.server == Server::Etcd;
    let mut steps = Vec::new();

    let server_group = if is_etcd { CA_GROUP } else { CHRONIK };
    for group in [AGENT, API_GROUP, server_group] {
        if !host.groups.contains_key(group) {
            steps.push(Step::CreateGroup(group));
        }
    }

    if host.agent_ids.is_none() {
        steps.push(Step::CreateUser(AGENT));
    }
    if !is_etcd && !host.has_chronik_user {
        steps.push(Step::CreateUser(CHRONIK));
    }
    if let Some(uid) = new_uid {
        steps.push(Step::SetUserId(uid));
    }

    let ca_group = host.groups.get(CA_GROUP);
    let is_in_ca_group = ca_group.is_some_and(|members| members.iter().any(|user| user == AGENT));
    if is_etcd && !is_in_ca_group {
        steps.push(Step::JoinCaGroup);
    }
    steps
}

/// Refuses settings that the new units would ignore, or that would override the new config file.
fn check_units(host: &HostState) -> Result<(), String> {
    for (path, FileState { text, .. }) in &host.files {
        let is_server_unit = matches!(path.as_str(), ETCD_UNIT | CHRONIK_UNIT);
        // A masked unit is a link to /dev/null, so it reads as empty.
        if is_server_unit && text.is_empty() {
            return Err(format!(
                "{0}.service is masked: run `systemctl unmask {0}`",
                host.server.name()
            ));
        }

        let mut lines = text
            .lines()
            .map(str::trim)
            .filter(|line| !line.starts_with(['#', ';']));
        let has_settings = match path.as_str() {
            // This check runs only before `setup` has written its unit, so an existing one is someone else's.
            ETCD_UNIT | CHRONIK_UNIT => true,
            DEBIAN_SETTINGS => !EnvironmentFile::parse(text.as_bytes()).variables.is_empty(),
            ENVIRONMENT => lines.any(|line| line.starts_with("CHRONIK_AGENT_")),
            other => {
                let is_override =
                    |line: &str| OVERRIDES.iter().any(|setting| line.contains(setting));
                other.starts_with("/etc/systemd/") && lines.any(is_override)
            }
        };
        if has_settings {
            return Err(format!(
                "{path} has settings of another installation: \
                 move it aside, or configure the host manually"
            ));
        }
    }
    Ok(())
}

/// Refuses another etcd and its data. Returns true if the host has this cluster's data.
fn check_etcd(secrets: &Secrets, host: &HostState) -> Result<bool, String> {
    // A volume of this cluster may move to a new host. It is recognised by the CAs that `exec` leaves with the data.
    // The unit from `setup` keeps its data in `PRIVATE_DATA`, whereas Debian's unit uses `DATA`.
    let is_own = host
        .text(DATA_CA_BUNDLE)
        .is_some_and(|bundle| bundle.trim() == secrets.authority.bundle().trim());

    let holds_data = |dir| {
        format!(
            "{dir} holds data, which the new cluster would not have: stop etcd and move the \
             directory aside to start empty, or see \"Keep Debian's data\" in install.md"
        )
    };
    if host.data == DataState::Used {
        return Err(holds_data(DATA));
    }
    if host.has_private_data && !is_own {
        return Err(holds_data(PRIVATE_DATA));
    }
    if host.data == DataState::Mounted {
        return Err(format!(
            "{DATA} is a mount point or a link, which the unit cannot use: \
             mount an empty volume at {PRIVATE_DATA} instead"
        ));
    }

    // A running unit is acceptable only if it is Debian's unused standalone etcd, which `setup` retires. If the unit is
    // not running, nothing else may hold etcd's ports.
    let is_other_etcd = if host.server_unit.is_running {
        host.data != DataState::Unused
    } else {
        host.busy_port.is_some()
    };
    if is_other_etcd {
        return Err(format!(
            "another etcd is running or has port 2379 or 2380, with its data outside {DATA}: \
             stop it, or adopt its cluster"
        ));
    }
    Ok(is_own)
}

/// Refuses another Chronik and its data. Returns true if the host has data that agents have managed.
fn check_chronik(host: &HostState) -> Result<bool, String> {
    let adopt = "or adopt its cluster, as in eject.md";
    if host.server_unit.is_running {
        return Err(format!(
            "another Chronik is running as {CHRONIK}.service: stop it, {adopt}"
        ));
    }
    if let Some(port) = host.busy_port {
        return Err(format!(
            "Chronik's port {port} is in use: stop the program that has it; \
             for a running Chronik cluster, see eject.md"
        ));
    }
    if host.data == DataState::Used {
        return Err(format!(
            "{CHRONIK_DATA} holds data, which the new cluster would not have: \
             move it aside to start empty, {adopt}"
        ));
    }

    // Data with an id from `exec` is accepted, because the agents decide by that id whether it may start.
    Ok(host.data == DataState::Identified)
}

/// Accepts only the installed secrets or a later step of their rotation. A host may skip steps if the file's history
/// lists its secrets as retired, or its gossip key as being replaced, because the other hosts have then moved on.
fn check_secrets(secrets: &Secrets, host: &HostState) -> Result<(), String> {
    let revision = secrets.history.revision;
    let installed_history = host.text(GOSSIP_KEY).and_then(History::find);
    let installed = installed_history.unwrap_or_default().revision;
    if revision < installed {
        return Err(format!(
            "--secrets has revision {revision}, and this host already has revision {installed}: \
             use this cluster's current secrets file, which `secrets export` writes"
        ));
    }

    let mismatch = |path: &str| {
        format!(
            "--secrets does not match {path}: use this cluster's current secrets file, and skip \
             no step of a rotation; if the installed file is the wrong one, \
             see \"Wrong secrets\" in how-to/tls.md"
        )
    };
    if let Some(text) = host.text(GOSSIP_KEY)
        && !follows_gossip_keys(secrets, text)
    {
        return Err(mismatch(GOSSIP_KEY));
    }
    if let Some(text) = host.text(CA)
        && !follows_ca(secrets, text)
    {
        return Err(mismatch(CA));
    }
    if let Some(text) = host.text(BACKUP_KEY)
        && !keeps_backup_keys(secrets, text)
    {
        return Err(mismatch(BACKUP_KEY));
    }
    Ok(())
}

/// Returns true if the gossip keys of `secrets` may replace the `installed` ones.
fn follows_gossip_keys(secrets: &Secrets, installed: &str) -> bool {
    let Ok(old) = Keyring::parse(installed) else {
        return false;
    };
    let old_key = (Secret::Gossip, old.sending().id().to_string());
    if secrets.history.retired.contains(&old_key) {
        return true;
    }

    let can_read = |reader: &Keyring, sender: &Keyring| reader.get(sender.sending().id()).is_some();
    let new_reads_old = can_read(&secrets.gossip, &old);
    let old_reads_new = can_read(&old, &secrets.gossip);
    let is_being_replaced = secrets.history.replacing.contains(&old_key);
    new_reads_old && (old_reads_new || is_being_replaced)
}

/// Returns true if the CA of `secrets` may replace the `installed` one.
fn follows_ca(secrets: &Secrets, installed: &str) -> bool {
    let Ok(old) = Authority::parse(installed) else {
        return false;
    };
    // A host whose CAs have all been retired has missed a rotation, and may catch up in one step.
    let retired = &secrets.history.retired;
    let is_retired = old
        .ids()
        .into_iter()
        .all(|id| retired.contains(&(Secret::Ca, id)));
    if is_retired {
        return true;
    }

    // `can_follow` requires that each file trusts the other's certificates, and that no retired CA returns. The new
    // file must also contain the CA that now signs, because a file from before a rotation could pass `can_follow` too,
    // but would bring back the old key.
    let mut certificates = secrets.authority.certificates().iter();
    let knows_signer = certificates.any(|ca| ca.public_key == old.signer().public_key);
    secrets.authority.can_follow(&old) && knows_signer
}

/// Returns true if `secrets` has every `installed` backup key.
fn keeps_backup_keys(secrets: &Secrets, installed: &str) -> bool {
    installed
        .lines()
        .map(str::trim)
        .filter(|line| line.starts_with(BACKUP_KEY_PREFIX))
        .all(|key| secrets.backup_keys.contains(key))
}

/// Returns the text that the config file must have. A file that is missing or has only the package's example settings
/// is replaced. Any other file is kept as it is, and is refused if it contradicts the wanted settings.
fn config(given: &FileSettings, host: &HostState) -> Result<String, String> {
    let parse = |text| file_settings::parse(CONFIG, text).map_err(|error| error.to_string());
    let wanted = settings(host.server, given)?;
    let text = host.text(CONFIG).unwrap_or_default();
    let found = parse(text)?;

    let mut example = parse(EXAMPLE_CONFIG)?;
    // The Debian package installs the example with this setting enabled.
    example.insert("http-token-file", vec![TOKEN.to_owned()]);
    let has_only_example_settings = found
        .iter()
        .all(|(flag, values)| example.get(flag) == Some(values));
    if has_only_example_settings {
        let has_seeds = given.contains_key("retry-join") || given.contains_key("join");
        if !has_seeds && wanted["bootstrap-expect"] != ["1"] {
            let message = "this host needs seeds to find the others: \
                           add --retry-join HOST,HOST,HOST or a provider";
            return Err(message.into());
        }
        return Ok(format!("{HEADER}{}", file_settings::to_toml(&wanted)));
    }

    // Once the host is set up, the file may differ from the defaults, but not from the given or fixed settings.
    for (flag, values) in &wanted {
        let is_fixed = host.server.fixed().iter().any(|(fixed, _)| fixed == flag);
        let must_match = !host.is_set_up() || given.contains_key(flag) || is_fixed;
        if must_match && found.get(flag) != Some(values) {
            return Err(format!(
                "{CONFIG} differs in `{flag}`, and setup overwrites no settings: edit the file \
                 and restart the agent, or on a host that has never joined, run \
                 `systemctl stop {} chronik-agent`, move the file aside and run setup again",
                host.server.name()
            ));
        }
    }
    Ok(text.to_owned())
}

/// Returns the id that the agent's user must get, or `None` if it needs no change. The files of a directory store are
/// private to one id on all hosts, so on a new host the user takes the id of the directory's owner. Fails if another
/// local user has that id.
fn user_id(host: &HostState) -> Result<Option<u32>, String> {
    if host.is_configured() {
        return Ok(None);
    }
    let Some(StoreDirectory { path, uid, user }) = &host.store else {
        return Ok(None);
    };

    match user.as_deref() {
        None => Ok(Some(*uid)),
        Some(AGENT) => Ok(None),
        Some(user) => Err(format!(
            "--backup {path} belongs to the user {user}: \
             give it an id that is free on all hosts, as with `chown 794`"
        )),
    }
}

/// Returns every file as it should be, in the order of writing. Those that are `kept` keep any text that they have.
fn files(request: &Request<'_>, config: &str, host: &HostState) -> Vec<(&'static str, FileState)> {
    let secrets = request.secrets;
    let kept = |path, default: &str, access| file(path, host.text(path).unwrap_or(default), access);

    let gossip = Zeroizing::new(format!("{}{}", secrets.history, *secrets.gossip.to_text()));
    let mut files = vec![file(GOSSIP_KEY, &gossip, FOR_AGENT)];
    match host.server {
        Server::Etcd => files.extend(etcd_files(request, host)),
        Server::Chronik => {
            // Kept, because a running Chronik would refuse the agent's new key.
            let access = (AGENT, CHRONIK, 0o440);
            files.push(kept(ADMIN_KEY, &secrets.admin_key(), access));
        }
    }

    files.push(kept(TOKEN, request.token, (AGENT, API_GROUP, 0o440)));
    let environment = "# Credentials for the store and the providers, as NAME=VALUE.\n";
    files.push(kept(ENVIRONMENT, environment, FOR_AGENT));

    // An existing drop-in is kept only on a configured host. It is written before the config file, because a host
    // that already has the server's unit counts as configured once that file exists.
    if host.server == Server::Etcd {
        let drop_in = agent_drop_in(host);
        if host.is_configured() {
            files.push(kept(AGENT_DROP_IN, &drop_in, PUBLIC));
        } else {
            files.push(file(AGENT_DROP_IN, &drop_in, PUBLIC));
        }
    }

    // A provider spec may contain a secret.
    files.push(file(CONFIG, config, FOR_AGENT));
    files.push(kept(host.server.unit_file(), &server_unit(host), PUBLIC));
    files
}

/// Returns the files that only an etcd host has: the backup keys, the CA, and root's certificate for etcdctl.
fn etcd_files(request: &Request<'_>, host: &HostState) -> [(&'static str, FileState); 5] {
    let Secrets {
        backup_keys,
        authority,
        ..
    } = request.secrets;
    let key_ids = keys::ids(backup_keys).join(" ");
    let backup_keys = Zeroizing::new(format!("{}{SAVED_KEYS} {key_ids}\n", **backup_keys));

    // The bundle is written after the client's certificate, so it shows which CA issued that.
    let bundle = authority.bundle();
    let is_same_ca = host.text(CA_BUNDLE) == Some(&bundle);
    let client = match host.text(CLIENT) {
        Some(installed) if is_same_ca => installed,
        Some(_) | None => request.client,
    };

    let etcdctl = format!(
        "export ETCDCTL_ENDPOINTS=https://127.0.0.1:2379\nexport ETCDCTL_CACERT={CA_BUNDLE}\n\
         export ETCDCTL_CERT={CLIENT}\nexport ETCDCTL_KEY={CLIENT}\n"
    );
    [
        file(BACKUP_KEY, &backup_keys, FOR_AGENT),
        file(CA, &authority.to_pem(), ("root", CA_GROUP, 0o640)),
        file(CLIENT, client, ("root", "root", 0o600)),
        file(CA_BUNDLE, &bundle, PUBLIC),
        file(ETCDCTL, host.text(ETCDCTL).unwrap_or(&etcdctl), PUBLIC),
    ]
}

fn file(path: &'static str, text: &str, (user, group, mode): Access) -> (&'static str, FileState) {
    let state = FileState {
        text: text.to_owned().into(),
        owner: format!("{user}:{group}"),
        mode,
    };
    (path, state)
}

/// Returns the drop-in that lets the agent read the CA, and write to a directory store.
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

/// Returns the server's packaged unit, with this host's program paths and the groups that `exec` needs.
fn server_unit(host: &HostState) -> String {
    let [agent, server] = &host.programs;
    let (unit, packaged_program, user_line, groups) = match host.server {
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

    let with_groups = format!("{user_line}SupplementaryGroups={}\n", groups.join(" "));
    let unit = unit
        .replace("/usr/local/bin/chronik-agent", agent)
        .replace(packaged_program, server)
        .replace(user_line, &with_groups);
    format!("{HEADER}{unit}")
}
