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

use super::{
    layout::{
        ADMIN_KEY, AGENT, API_GROUP, BACKUP_KEY, CA, CA_BUNDLE, CA_GROUP, CHRONIK, CHRONIK_DATA,
        CHRONIK_UNIT, CLIENT, CONFIG, DATA, DATA_CA_BUNDLE, DEBIAN_DATA, DEBIAN_SETTINGS,
        ENVIRONMENT, ETCD_UNIT, ETCDCTL, GOSSIP_KEY, HEADER, PRIVATE_DATA, STATE, TOKEN,
    },
    server::Server,
};
use crate::{
    config::Config,
    servers::{is_unused_etcd, launch::data_dir::ID_FILE},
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

pub(super) fn inspect(server: Server, config: &Config) -> Result<HostState, String> {
    let (own, ports): (&[_], Vec<u16>) = match server {
        Server::Etcd => (
            &[
                BACKUP_KEY,
                CA,
                CA_BUNDLE,
                CLIENT,
                DATA_CA_BUNDLE,
                ETCDCTL,
                DEBIAN_SETTINGS,
            ],
            vec![2379, 2380],
        ),
        Server::Chronik => (
            &[ADMIN_KEY],
            config
                .endpoints
                .iter()
                .map(|it| it.port)
                .chain([CHRONIK_API_PORT])
                .collect(),
        ),
    };
    let common = [ENVIRONMENT, TOKEN, GOSSIP_KEY, CONFIG, server.unit_file()];
    let mut paths: Vec<_> = common.iter().chain(own).map(PathBuf::from).collect();
    for unit in [AGENT, server.name()] {
        let drop_ins = entries(&format!("/etc/systemd/system/{unit}.service.d"))?;
        paths.extend(
            drop_ins
                .into_iter()
                .filter(|path| path.extension().is_some_and(|it| it == "conf")),
        );
    }
    paths.push(format!("/etc/systemd/system/{AGENT}.service").into());
    let mut files = BTreeMap::new();
    for path in paths
        .into_iter()
        .filter(|path| path.symlink_metadata().is_ok())
    {
        let name = path.display().to_string();
        files.insert(
            name.clone(),
            file(&path).map_err(|error| format!("cannot read {name}: {error}"))?,
        );
    }
    let members = |group| {
        Some((
            group,
            account("group", group)?
                .get(3)?
                .split(',')
                .map(str::to_owned)
                .collect(),
        ))
    };
    let ids = |user: Vec<String>| Some((user.get(2)?.parse().ok()?, user.get(3)?.parse().ok()?));
    let packages = "install the packages chronik-agent, etcd-server and etcd-client";
    let server_program = match server {
        // etcd 3.4 restores with etcdctl, and later releases ship etcdutl with it.
        Server::Etcd => program("etcdctl", packages).and_then(|_| program("etcd", packages))?,
        Server::Chronik => program("chronik-server", "install Chronik's binary there")?,
    };
    run("systemctl", &["cat", AGENT]).map_err(|why| {
        format!("{why}; install the agent's Debian package or tarball, and run `systemctl daemon-reload`")
    })?;
    let store = config
        .flags
        .backup
        .url
        .as_ref()
        .and_then(|url| url.directory());
    Ok(HostState {
        server,
        files,
        agent_ids: account("passwd", AGENT).and_then(ids),
        has_chronik_user: account("passwd", CHRONIK).is_some(),
        groups: [AGENT, API_GROUP, CA_GROUP, CHRONIK]
            .into_iter()
            .filter_map(members)
            .collect(),
        programs: [
            program(AGENT, "install its Debian package or tarball")?,
            server_program,
        ],
        agent: unit(AGENT)?,
        server_unit: unit(server.name())?,
        has_agent_state: !entries(STATE)?.is_empty(),
        busy_port: ports
            .into_iter()
            .find(|port| TcpListener::bind((Ipv4Addr::UNSPECIFIED, *port)).is_err()),
        data: if server == Server::Etcd {
            data()?
        } else {
            chronik_data()?
        },
        has_private_data: server == Server::Etcd && !entries(PRIVATE_DATA)?.is_empty(),
        store: store.map(store_directory).transpose()?,
    })
}

pub(super) fn data() -> Result<DataState, String> {
    let is_systemds_link = fs::read_link(DATA)
        .is_ok_and(|to| Path::new("/var/lib").join(to) == Path::new(PRIVATE_DATA));
    if is_systemds_link
        || fs::symlink_metadata(DATA).is_err_and(|error| error.kind() == ErrorKind::NotFound)
    {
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

fn entries(dir: &str) -> Result<Vec<PathBuf>, String> {
    let listed: io::Result<Vec<_>> =
        fs::read_dir(dir).and_then(|list| list.map(|it| Ok(it?.path())).collect());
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
    let owner = [
        name("passwd", metadata.uid()),
        name("group", metadata.gid()),
    ]
    .map(Option::unwrap_or_default);
    let text = text::decode_commented(&Zeroizing::new(fs::read(path)?))?.into();
    Ok(FileState {
        text,
        owner: owner.join(":"),
        mode: metadata.mode() & 0o777,
    })
}

/// Returns the fields of a user or a group. The static binary cannot ask NSS itself.
fn account(database: &str, key: &str) -> Option<Vec<String>> {
    Some(
        run("getent", &[database, key])
            .ok()?
            .split(':')
            .map(str::to_owned)
            .collect(),
    )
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
    let found = fs::metadata(dir);
    let uid = found
        .map_err(|error| {
            format!("--backup {path}: {error}: mount the share, and create the directory in it; for a bucket, write s3://BUCKET/PREFIX")
        })?
        .uid();
    Ok(StoreDirectory {
        path,
        uid,
        user: name("passwd", uid),
    })
}
