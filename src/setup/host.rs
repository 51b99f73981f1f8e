//! Inspects the host, without changing it.

use std::{
    collections::BTreeMap,
    fs,
    io::{self, ErrorKind},
    net::{Ipv4Addr, TcpListener},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    process::Command,
};

use chronik_providers::text;
use zeroize::Zeroizing;

use crate::{config, os::environment_file, servers::is_unused_etcd, storage::api_token};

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
pub(super) const STATE: &str = "/var/lib/chronik-agent";

/// The agent's unit, user and group.
pub(super) const AGENT: &str = "chronik-agent";
pub(super) const API_GROUP: &str = "chronik-agent-api";
pub(super) const CA_GROUP: &str = "chronik-agent-ca";

/// The first line of the config file and the units.
pub(super) const HEADER: &str = "# Written by chronik-agent setup, which keeps your changes.\n";

/// Everything that the plan depends on.
#[derive(Clone, Default)]
pub(super) struct HostState {
    /// The files that exist among those above, and the units' drop-ins.
    pub(super) files: BTreeMap<String, FileState>,
    /// The agent's user and group ids.
    pub(super) agent_ids: Option<(u32, u32)>,
    /// The members of the groups that exist among those above.
    pub(super) groups: BTreeMap<&'static str, Vec<String>>,
    /// The paths of the agent and of etcd.
    pub(super) programs: [String; 2],
    pub(super) agent: UnitState,
    pub(super) etcd: UnitState,
    pub(super) has_agent_state: bool,
    pub(super) has_busy_etcd_port: bool,
    pub(super) data: DataState,
    pub(super) has_private_data: bool,
    pub(super) store: Option<StoreDirectory>,
}

#[derive(Clone, PartialEq, Eq)]
pub(super) struct FileState {
    pub(super) text: Zeroizing<String>,
    /// `USER:GROUP`, by name.
    pub(super) owner: String,
    pub(super) mode: u32,
}

#[derive(Clone, Copy, Default)]
pub(super) struct UnitState {
    pub(super) is_enabled: bool,
    /// Also true while it is starting.
    pub(super) is_running: bool,
}

/// What is at [`DATA`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum DataState {
    /// Nothing, or systemd's link.
    #[default]
    Absent,
    Empty,
    /// Only Debian's standalone member, which no client has changed.
    Unused,
    /// No data, but a mount point or a link, which systemd cannot move.
    Mounted,
    Used,
}

/// The directory in `--backup`.
#[derive(Clone)]
pub(super) struct StoreDirectory {
    pub(super) path: String,
    pub(super) uid: u32,
    /// The local user with that id.
    pub(super) user: Option<String>,
}

impl HostState {
    /// Returns false once the config file has been moved aside, to run `setup` with other settings.
    pub(super) fn is_configured(&self) -> bool {
        self.is_set_up() && self.text(CONFIG).is_some()
    }

    pub(super) fn text(&self, path: &str) -> Option<&str> {
        self.files.get(path).map(|file| file.text.as_str())
    }

    /// The unit is the last file that is written.
    pub(super) fn is_set_up(&self) -> bool {
        self.text(ETCD_UNIT).is_some_and(|unit| unit.contains(HEADER))
    }
}

pub(super) fn inspect(store: Option<&Path>) -> Result<HostState, String> {
    let secrets = [ENVIRONMENT, TOKEN, GOSSIP_KEY, BACKUP_KEY, CA, CA_BUNDLE, CLIENT, DATA_CA_BUNDLE];
    let mut paths: Vec<_> =
        secrets.into_iter().chain([CONFIG, ETCDCTL, ETCD_UNIT, DEBIAN_SETTINGS]).map(PathBuf::from).collect();
    for unit in [AGENT, "etcd"] {
        let drop_ins = entries(&format!("/etc/systemd/system/{unit}.service.d"))?;
        paths.extend(drop_ins.into_iter().filter(|path| path.extension().is_some_and(|it| it == "conf")));
    }
    paths.push(format!("/etc/systemd/system/{AGENT}.service").into());
    let mut files = BTreeMap::new();
    for path in paths.into_iter().filter(|path| path.symlink_metadata().is_ok()) {
        let name = path.display().to_string();
        files.insert(name.clone(), file(&path).map_err(|error| format!("cannot read {name}: {error}"))?);
    }
    let members =
        |group| Some((group, account("group", group)?.get(3)?.split(',').map(str::to_owned).collect()));
    let ids = |user: Vec<String>| Some((user.get(2)?.parse().ok()?, user.get(3)?.parse().ok()?));
    // etcd 3.4 restores with etcdctl, and later releases ship etcdutl with it.
    program("etcdctl")?;
    run("systemctl", &["cat", AGENT]).map_err(|why| {
        format!("{why}; install the agent's Debian package or tarball, and run `systemctl daemon-reload`")
    })?;
    Ok(HostState {
        files,
        agent_ids: account("passwd", AGENT).and_then(ids),
        groups: [AGENT, API_GROUP, CA_GROUP].into_iter().filter_map(members).collect(),
        programs: [program(AGENT)?, program("etcd")?],
        agent: unit(AGENT)?,
        etcd: unit("etcd")?,
        has_agent_state: !entries(STATE)?.is_empty(),
        has_busy_etcd_port: [2379, 2380]
            .iter()
            .any(|port| TcpListener::bind((Ipv4Addr::UNSPECIFIED, *port)).is_err()),
        data: data()?,
        has_private_data: !entries(PRIVATE_DATA)?.is_empty(),
        store: store.map(store_directory).transpose()?,
    })
}

pub(super) fn data() -> Result<DataState, String> {
    let is_systemds_link =
        fs::read_link(DATA).is_ok_and(|to| Path::new("/var/lib").join(to) == Path::new(PRIVATE_DATA));
    if is_systemds_link || fs::symlink_metadata(DATA).is_err_and(|error| error.kind() == ErrorKind::NotFound)
    {
        return Ok(DataState::Absent);
    }
    let state = match entries(DATA)?.as_slice() {
        [] => DataState::Empty,
        [only] if only == Path::new(DEBIAN_DATA) && is_unused_etcd(only) => DataState::Unused,
        _ => return Ok(DataState::Used),
    };
    let is_mounted = Path::new(DATA).is_symlink() || run("mountpoint", &[DATA]).is_ok();
    Ok(if is_mounted { DataState::Mounted } else { state })
}

/// Runs a system tool, and returns its output.
pub(super) fn run(program: &str, args: &[&str]) -> Result<String, String> {
    let mut command = Command::new(program);
    // `su` keeps a PATH without sbin. A dynamic user disappears with its unit, so it does not count.
    command.args(args).env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin").env("SYSTEMD_NSS_DYNAMIC_BYPASS", "1");
    let output = command.output().map_err(|error| format!("cannot run {program}: {error}"))?;
    if !output.status.success() {
        let error = String::from_utf8_lossy(&output.stderr);
        return Err(format!("`{program} {}` failed: {}", args.join(" "), error.trim().replace('\n', " ")));
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

fn entries(dir: &str) -> Result<Vec<PathBuf>, String> {
    let listed: io::Result<Vec<_>> =
        fs::read_dir(dir).and_then(|list| list.map(|it| Ok(it?.path())).collect());
    match listed {
        Ok(paths) => Ok(paths.into_iter().filter(|path| !path.ends_with("lost+found")).collect()),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(format!("cannot read {dir}: {error}")),
    }
}

fn file(path: &Path) -> io::Result<FileState> {
    let metadata = fs::metadata(path)?;
    let owner =
        [name("passwd", metadata.uid()), name("group", metadata.gid())].map(Option::unwrap_or_default);
    let text = text::decode_commented(&Zeroizing::new(fs::read(path)?))?.into();
    Ok(FileState { text, owner: owner.join(":"), mode: metadata.mode() & 0o777 })
}

/// Returns the fields of a user or a group. The static binary cannot ask NSS itself.
fn account(database: &str, key: &str) -> Option<Vec<String>> {
    Some(run("getent", &[database, key]).ok()?.split(':').map(str::to_owned).collect())
}

fn name(database: &str, id: u32) -> Option<String> {
    account(database, &id.to_string())?.into_iter().next()
}

fn program(name: &str) -> Result<String, String> {
    let mut paths = ["/usr/local/bin", "/usr/bin"].into_iter().map(|dir| format!("{dir}/{name}"));
    paths.find(|path| Path::new(path).is_file()).ok_or_else(|| {
        format!("{name} is not in /usr/bin or /usr/local/bin: install the packages chronik-agent, etcd-server and etcd-client")
    })
}

fn unit(name: &str) -> Result<UnitState, String> {
    let shown = run("systemctl", &["show", "--property=ActiveState,UnitFileState", name])?;
    let has = |wanted| shown.lines().any(|line| line == wanted);
    let is_running = !has("ActiveState=inactive") && !has("ActiveState=failed");
    Ok(UnitState { is_enabled: has("UnitFileState=enabled"), is_running })
}

fn store_directory(dir: &Path) -> Result<StoreDirectory, String> {
    let path = dir.display().to_string();
    let found = fs::metadata(dir);
    let uid = found
        .map_err(|error| {
            format!("--backup {path}: {error}: mount the share, and create the directory in it; for a bucket, write s3://BUCKET/PREFIX")
        })?
        .uid();
    Ok(StoreDirectory { path, uid, user: name("passwd", uid) })
}
