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

use chronik_node::config::Config;
use chronik_os::environment_file;
use chronik_providers::text;
use chronik_servers::{is_unused_etcd, launch::data_dir::ID_FILE};
use zeroize::Zeroizing;

use super::{
    layout::{
        ADMIN_KEY, AGENT, API_GROUP, BACKUP_KEY, CA, CA_BUNDLE, CA_GROUP, CHRONIK, CHRONIK_DATA,
        CHRONIK_UNIT, CLIENT, CONFIG, DATA, DATA_CA_BUNDLE, DEBIAN_DATA, DEBIAN_SETTINGS,
        ENVIRONMENT, ETCD_UNIT, ETCDCTL, GOSSIP_KEY, HEADER, PRIVATE_DATA, STATE, TOKEN,
    },
    server::Server,
};

/// The port in the default `--server chronik`.
const CHRONIK_API_PORT: u16 = 6092;

/// Everything that the plan depends on.
#[derive(Clone, Default)]
pub(super) struct HostState {
    /// The server that is to run here.
    pub(super) server: Server,
    /// The files that exist among those of the layout, and the units' drop-ins.
    pub(super) files: BTreeMap<String, FileState>,
    /// The agent's user and group ids.
    pub(super) agent_ids: Option<(u32, u32)>,
    pub(super) has_chronik_user: bool,
    /// The members of the groups that exist among those of the layout.
    pub(super) groups: BTreeMap<&'static str, Vec<String>>,
    /// The paths of the agent and of the server.
    pub(super) programs: [String; 2],
    pub(super) agent: UnitState,
    pub(super) server_unit: UnitState,
    pub(super) has_agent_state: bool,
    /// One of the server's ports that is in use.
    pub(super) busy_port: Option<u16>,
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

/// What is at [`DATA`] or [`CHRONIK_DATA`].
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
    /// Chronik's data with the id that `exec` gave it, by which the agents decide whether it may start.
    Identified,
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
        self.text(self.server.unit_file())
            .is_some_and(|unit| unit.contains(HEADER))
    }
}

/// Returns the server of an earlier run, or else the default.
pub(super) fn installed_server() -> Server {
    let is_set_up = |unit| fs::read_to_string(unit).is_ok_and(|text| text.contains(HEADER));
    if is_set_up(CHRONIK_UNIT) && !is_set_up(ETCD_UNIT) {
        Server::Chronik
    } else {
        Server::Etcd
    }
}

/// Collects everything that the plan depends on. Fails if the agent's unit or a required program is not installed.
pub(super) fn inspect(server: Server, config: &Config) -> Result<HostState, String> {
    let files = existing_files(server)?;

    let server_program = match server {
        Server::Etcd => {
            // etcd 3.4 restores with etcdctl, and later releases ship etcdutl with it.
            let packages = "install the packages chronik-agent, etcd-server and etcd-client";
            program("etcdctl", packages)?;
            program("etcd", packages)?
        }
        Server::Chronik => program("chronik-server", "install Chronik's binary there")?,
    };
    run("systemctl", &["cat", AGENT]).map_err(|why| {
        format!(
            "{why}; install the agent's Debian package or tarball, \
             and run `systemctl daemon-reload`"
        )
    })?;

    let store = config.backup.url.as_ref().and_then(|url| url.directory());
    Ok(HostState {
        server,
        files,
        agent_ids: user_and_group_id(AGENT),
        has_chronik_user: account("passwd", CHRONIK).is_some(),
        groups: [AGENT, API_GROUP, CA_GROUP, CHRONIK]
            .into_iter()
            .filter_map(|group| Some((group, group_members(group)?)))
            .collect(),
        programs: [
            program(AGENT, "install its Debian package or tarball")?,
            server_program,
        ],
        agent: unit(AGENT)?,
        server_unit: unit(server.name())?,
        has_agent_state: !entries(STATE)?.is_empty(),
        busy_port: busy_port(server, config),
        data: match server {
            Server::Etcd => data()?,
            Server::Chronik => chronik_data()?,
        },
        has_private_data: server == Server::Etcd && !entries(PRIVATE_DATA)?.is_empty(),
        store: store.map(store_directory).transpose()?,
    })
}

/// Reads the files that exist among those of the layout, and the units' drop-ins.
fn existing_files(server: Server) -> Result<BTreeMap<String, FileState>, String> {
    let common = [ENVIRONMENT, TOKEN, GOSSIP_KEY, CONFIG, server.unit_file()];
    let for_server: &[&str] = match server {
        Server::Etcd => &[
            BACKUP_KEY,
            CA,
            CA_BUNDLE,
            CLIENT,
            DATA_CA_BUNDLE,
            ETCDCTL,
            DEBIAN_SETTINGS,
        ],
        Server::Chronik => &[ADMIN_KEY],
    };
    let mut paths: Vec<_> = common.iter().chain(for_server).map(PathBuf::from).collect();

    for unit in [AGENT, server.name()] {
        for path in entries(&format!("/etc/systemd/system/{unit}.service.d"))? {
            if path
                .extension()
                .is_some_and(|extension| extension == "conf")
            {
                paths.push(path);
            }
        }
    }
    paths.push(format!("/etc/systemd/system/{AGENT}.service").into());

    let mut files = BTreeMap::new();
    for path in paths {
        if path.symlink_metadata().is_ok() {
            let name = path.display().to_string();
            let state = file(&path).map_err(|error| format!("cannot read {name}: {error}"))?;
            files.insert(name, state);
        }
    }
    Ok(files)
}

/// Returns the first of the server's ports that cannot be bound.
fn busy_port(server: Server, config: &Config) -> Option<u16> {
    let ports = match server {
        Server::Etcd => vec![2379, 2380],
        Server::Chronik => {
            let mut ports: Vec<_> = config
                .endpoints
                .iter()
                .map(|endpoint| endpoint.port)
                .collect();
            ports.push(CHRONIK_API_PORT);
            ports
        }
    };

    ports
        .into_iter()
        .find(|port| TcpListener::bind((Ipv4Addr::UNSPECIFIED, *port)).is_err())
}

fn user_and_group_id(user: &str) -> Option<(u32, u32)> {
    // NAME:PASSWORD:UID:GID:…
    let fields = account("passwd", user)?;
    let uid = fields.get(2)?.parse().ok()?;
    let gid = fields.get(3)?.parse().ok()?;
    Some((uid, gid))
}

fn group_members(group: &str) -> Option<Vec<String>> {
    // NAME:PASSWORD:GID:MEMBERS
    let fields = account("group", group)?;
    Some(fields.get(3)?.split(',').map(str::to_owned).collect())
}

/// Classifies etcd's data directory.
pub(super) fn data() -> Result<DataState, String> {
    // For the unit that `setup` installs, systemd makes `DATA` a link to `PRIVATE_DATA`, which is inspected separately.
    let is_systemds_link = fs::read_link(DATA)
        .is_ok_and(|to| Path::new("/var/lib").join(to) == Path::new(PRIVATE_DATA));
    let is_missing =
        fs::symlink_metadata(DATA).is_err_and(|error| error.kind() == ErrorKind::NotFound);
    if is_systemds_link || is_missing {
        return Ok(DataState::Absent);
    }

    let state = match entries(DATA)?.as_slice() {
        [] => DataState::Empty,
        [only] if only == Path::new(DEBIAN_DATA) && is_unused_etcd(only) => DataState::Unused,
        _ => return Ok(DataState::Used),
    };

    let is_mounted = Path::new(DATA).is_symlink() || run("mountpoint", &[DATA]).is_ok();
    Ok(if is_mounted {
        DataState::Mounted
    } else {
        state
    })
}

fn chronik_data() -> Result<DataState, String> {
    Ok(match entries(CHRONIK_DATA)?.as_slice() {
        [] => DataState::Empty,
        found if found.iter().any(|path| path.ends_with(ID_FILE)) => DataState::Identified,
        _ => DataState::Used,
    })
}

/// Runs a system tool, and returns its output.
pub(super) fn run(program: &str, args: &[&str]) -> Result<String, String> {
    let mut command = Command::new(program);
    // `su` keeps a PATH without sbin. A dynamic user disappears with its unit, so it does not count.
    command
        .args(args)
        .env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin")
        .env("SYSTEMD_NSS_DYNAMIC_BYPASS", "1");

    let output = command
        .output()
        .map_err(|error| format!("cannot run {program}: {error}"))?;
    if !output.status.success() {
        let error = String::from_utf8_lossy(&output.stderr);
        return Err(format!(
            "`{program} {}` failed: {}",
            args.join(" "),
            error.trim().replace('\n', " ")
        ));
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// Lists a directory without `lost+found`. One that does not exist is empty.
fn entries(dir: &str) -> Result<Vec<PathBuf>, String> {
    let listed: io::Result<Vec<_>> =
        fs::read_dir(dir).and_then(|list| list.map(|entry| Ok(entry?.path())).collect());
    match listed {
        Ok(paths) => Ok(paths
            .into_iter()
            .filter(|path| !path.ends_with("lost+found"))
            .collect()),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(format!("cannot read {dir}: {error}")),
    }
}

fn file(path: &Path) -> io::Result<FileState> {
    let metadata = fs::metadata(path)?;
    let user = name("passwd", metadata.uid()).unwrap_or_default();
    let group = name("group", metadata.gid()).unwrap_or_default();

    let bytes = if path == Path::new(ENVIRONMENT) {
        environment_file::read_system_bytes()?
    } else {
        fs::read(path)?
    };
    let text = text::decode_commented(&Zeroizing::new(bytes))?.into();

    Ok(FileState {
        text,
        owner: format!("{user}:{group}"),
        mode: metadata.mode() & 0o777,
    })
}

/// Returns the fields of a user or a group. The static binary cannot ask NSS itself.
fn account(database: &str, key: &str) -> Option<Vec<String>> {
    let entry = run("getent", &[database, key]).ok()?;
    Some(entry.split(':').map(str::to_owned).collect())
}

fn name(database: &str, id: u32) -> Option<String> {
    account(database, &id.to_string())?.into_iter().next()
}

fn program(name: &str, fix: &str) -> Result<String, String> {
    let mut paths = ["/usr/local/bin", "/usr/bin"]
        .into_iter()
        .map(|dir| format!("{dir}/{name}"));
    paths
        .find(|path| Path::new(path).is_file())
        .ok_or_else(|| format!("{name} is not in /usr/bin or /usr/local/bin: {fix}"))
}

fn unit(name: &str) -> Result<UnitState, String> {
    let shown = run(
        "systemctl",
        &["show", "--property=ActiveState,UnitFileState", name],
    )?;
    let has = |wanted| shown.lines().any(|line| line == wanted);
    let is_running = !has("ActiveState=inactive") && !has("ActiveState=failed");
    Ok(UnitState {
        is_enabled: has("UnitFileState=enabled"),
        is_running,
    })
}

fn store_directory(dir: &Path) -> Result<StoreDirectory, String> {
    let path = dir.display().to_string();
    let metadata = fs::metadata(dir).map_err(|error| {
        format!(
            "--backup {path}: {error}: mount the share, and create the directory in it; \
             for a bucket, write s3://BUCKET/PREFIX"
        )
    })?;

    let uid = metadata.uid();
    Ok(StoreDirectory {
        path,
        uid,
        user: name("passwd", uid),
    })
}
