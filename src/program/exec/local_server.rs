//! The local server as `exec` knows it: its command, its directories and its agent's settings.

use std::{
    ffi::OsString,
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use chronik_core::node::Endpoints;
use chronik_node::api;
use chronik_os::private_file;
use chronik_rules::launch::unshared_writes::{LogPosition, StoredLog};
use chronik_servers::{
    Driver, ServerDataDirs, ServerFlag, TlsFiles,
    capabilities::{ManagedTls, PeerInspection, StartGuard},
    launch::{
        data_archive::DataEntries,
        data_dir::{self, DataDir},
        error::ExecError,
    },
    pki::{self},
    snapshots::Snapshots,
};

use super::server_config::ServerConfigArgs;

/// What is known without touching the directories, whose volumes may be missing.
pub(super) struct Location {
    pub(super) dirs: ServerDataDirs,
    info: api::Info,
    configuration: ServerConfigArgs,
    driver: Option<Box<dyn Driver>>,
    driver_values: Option<DriverValues>,
}

/// The template variables that a driver reads from the agent's secret file.
type DriverValues = Vec<(&'static str, String)>;

/// A server whose volumes were mounted when it was opened.
pub(super) struct LocalServer {
    pub(super) dirs: ServerDataDirs,
    pub(super) data: DataDir,
    pub(super) info: api::Info,
    pub(super) configuration: ServerConfigArgs,
    pub(super) command: Vec<OsString>,
    pub(super) start_guard: Option<Arc<dyn StartGuard>>,
    /// The values in `configuration`; `None` if it has none from a driver.
    driver_values: Option<DriverValues>,
}

/// Replaces the agent's paths for automatic TLS with those that this process can read.
fn use_local_tls_paths(info: &mut api::Info, dir: &Path, configuration: &ServerConfigArgs) {
    // This process may see the CA at another path.
    if configuration.tls_ca_file.is_some() {
        info.config
            .tls
            .ca_file
            .clone_from(&configuration.tls_ca_file);
    }

    // The agent's own certificate is in its private state directory.
    if info.config.server_ca_file.is_some() {
        let [ca, cert, key] = pki::host::files(dir);
        info.config.server_ca_file = Some(ca.display().to_string());
        info.config.server_cert_file = Some(cert.display().to_string());
        info.config.server_key_file = Some(key.display().to_string());
    }
}

impl Location {
    /// Selects the driver by the agent's `--server` and, if `uses_defaults`, the templates that the user has not given.
    /// `uses_defaults` is false for a command that does not start the server, such as one with `--for joined`.
    pub(super) fn new(
        mut info: api::Info,
        dir: &Path,
        command: &[OsString],
        mut configuration: ServerConfigArgs,
        uses_defaults: bool,
    ) -> Result<Self, ExecError> {
        // Automatic TLS is one of the defaults.
        if !uses_defaults {
            info.config.tls.ca_file = None;
        }
        let has_auto_tls = info.config.tls.ca_file.is_some();
        if has_auto_tls {
            use_local_tls_paths(&mut info, dir, &configuration);
        }

        // A secret may be given as an environment variable. Such variables must not be rendered as templates.
        configuration.secret_variables = secret_sources(&info)
            .filter_map(|path| private_file::variable(path).map(OsString::from))
            .collect();

        let flag = server_flag(&info);
        let has_managed_tls = flag
            .as_ref()
            .is_some_and(|flag| flag.managed_tls(&tls_files(&info)).is_some());
        let driver = flag.map(|flag| flag.driver(&Endpoints::new(), &tls_files(&info), None));
        let kind = driver.as_ref().map(|driver| driver.kind());

        let driver_values = match &driver {
            Some(driver) if uses_defaults => Some(driver.values()?),
            Some(_) | None => None,
        };
        if uses_defaults {
            let mut values = driver_values.clone().unwrap_or_default();
            let requires_tls = has_managed_tls && has_auto_tls && !info.config.tls.allows_plain;
            if requires_tls {
                // A restore reads this variable for the scheme of the new member's peer URL.
                values.push(("scheme", "https".to_owned()));
            }
            if info.config.auto_replace {
                values.push(("auto_replace", "true".to_owned()));
            }
            configuration.apply_defaults(kind, dir, values);
        }

        let has_templates = kind.is_some_and(|kind| !kind.properties().templates.is_empty());
        // A driver without templates, or one that only a newer agent knows, is assumed to form the cluster in another
        // way, so the command is not required to have cluster settings.
        configuration.is_managed_otherwise = info.config.server.is_some() && !has_templates;

        let log_settings = kind.and_then(|kind| kind.properties().data);
        // This fails if the server's own settings put its data elsewhere. If a driver reads the data, `dir` must be
        // exactly that directory, and otherwise it may be a parent. A server in a container is not checked.
        configuration.set_reported_data_dir(command, dir, log_settings.is_some())?;
        let log_dir = match log_settings {
            Some(names) => configuration.log_dir(command, names)?,
            None => None,
        };

        Ok(Self {
            dirs: ServerDataDirs {
                dir: dir.to_owned(),
                log_dir,
            },
            info,
            configuration,
            driver,
            driver_values,
        })
    }

    /// Returns true if a driver can read this server's data.
    pub(super) fn is_inspected(&self) -> bool {
        self.driver
            .as_ref()
            .is_some_and(|driver| driver.kind().properties().data.is_some())
    }

    /// Returns true if the driver finds data, which writes nothing.
    pub(super) fn has_data(&self) -> bool {
        self.is_inspected()
            && self
                .driver
                .as_ref()
                .is_some_and(|driver| matches!(driver.look(&self.dirs), Ok(Some(_))))
    }

    pub(super) fn snapshots(&self) -> Option<Arc<dyn Snapshots>> {
        server_flag(&self.info)?.snapshots(&TlsFiles::default())
    }

    /// Opens the data directory. If no driver can read the server's identity from its data, `exec` keeps the id in a
    /// file of its own there.
    pub(super) fn open(self, command: &[OsString]) -> Result<LocalServer, ExecError> {
        let Self {
            dirs,
            info,
            configuration,
            driver,
            driver_values,
        } = self;
        let data = match driver {
            Some(driver) if driver.kind().properties().data.is_some() => {
                DataDir::driver_inspected(driver, dirs.clone(), info.id)
            }
            // No driver can read this server's identity from its data, so `exec` stores it in its own file.
            driver => {
                let name = info.config.node_name.to_string();
                DataDir::generic(
                    driver,
                    &dirs.dir,
                    &configuration.generated_files(&dirs.dir),
                    &name,
                )?
            }
        };

        let start_guard = server_flag(&info).and_then(|flag| flag.start_guard(&tls_files(&info)));
        Ok(LocalServer {
            dirs,
            data,
            info,
            configuration,
            command: command.to_vec(),
            start_guard,
            driver_values,
        })
    }
}

impl LocalServer {
    /// Returns the agent's `--server`.
    pub(super) fn flag(&self) -> Option<ServerFlag> {
        server_flag(&self.info)
    }

    /// Returns true if the agent's secret file has changed, or become unreadable, since the server was opened.
    pub(super) fn has_outdated_secret(&self) -> bool {
        let Some((flag, known)) = self.flag().zip(self.driver_values.as_ref()) else {
            return false;
        };

        let driver = flag.driver(&Endpoints::new(), &self.tls_files(), None);
        !driver.values().is_ok_and(|values| values == *known)
    }

    pub(super) fn managed_tls(&self) -> Option<Arc<dyn ManagedTls>> {
        self.flag()?.managed_tls(&self.tls_files())
    }

    pub(super) fn peer_inspection(&self) -> Option<Arc<dyn PeerInspection>> {
        self.flag()?.peer_inspection(&self.tls_files())
    }

    pub(super) fn tls_files(&self) -> TlsFiles {
        tls_files(&self.info)
    }

    /// Reads the last committed index from the data, if this kind of server stores one.
    pub(super) fn committed_index(&self) -> Option<u64> {
        Some(self.stored_log()?.position.committed)
    }

    /// Reads the position of the log from the data, if this kind of server stores a committed index.
    pub(super) fn stored_log(&self) -> Option<StoredLog> {
        let flag = self.flag()?;
        if !flag.kind().properties().recovery.has_committed_index {
            return None;
        }

        let snapshots = flag.snapshots(&TlsFiles::default())?;
        let stored = snapshots.stored_position(&self.dirs).ok()?;
        let position = LogPosition {
            committed: stored.index?,
            end: stored.log_end,
        };
        Some(StoredLog {
            position,
            committed_term: stored.term,
        })
    }

    pub(super) fn entries(&self) -> io::Result<DataEntries> {
        self.data
            .entries(&self.configuration.generated_files(&self.dirs.dir))
    }

    /// Checks that nothing on this host would prevent a move. It lists every file, so a normal start does without it.
    pub(super) fn check_movable(&self) -> io::Result<()> {
        self.entries()?.check(&self.needed_paths(&self.info), now())
    }

    /// Returns the paths that must not be moved aside with the data: the agent's secrets and state directory, and each
    /// existing file that the server's command or `--set` names by an absolute path.
    pub(super) fn needed_paths(&self, info: &api::Info) -> Vec<PathBuf> {
        let mut needed: Vec<PathBuf> = secret_sources(info).map(PathBuf::from).collect();
        needed.push(PathBuf::from(&info.config.state_dir));

        // An argument names a file either by itself or as `--flag=FILE`.
        let arguments = self
            .command
            .iter()
            .filter_map(|word| word.to_str()?.rsplit('=').next());
        let variables = self
            .configuration
            .set()
            .iter()
            .map(|(_, value)| value.as_str());
        for path in arguments.chain(variables).map(PathBuf::from) {
            if path.is_absolute() && path.is_file() {
                needed.push(path);
            }
        }
        needed
    }
}

/// Returns the agent's `--server`. A kind that only a newer agent knows is treated as having no driver.
fn server_flag(info: &api::Info) -> Option<ServerFlag> {
    info.config.server.as_ref()?.parse().ok()
}

/// Returns the files and variables that hold the agent's secrets.
fn secret_sources(info: &api::Info) -> impl Iterator<Item = &Path> {
    let config = &info.config;
    let sources = [
        &config.encrypt_key_file,
        &config.http_token_file,
        &config.server_secret_file,
        &config.server_ca_file,
        &config.server_cert_file,
        &config.server_key_file,
        &config.backup_key_file,
    ];
    sources
        .into_iter()
        .flatten()
        .map(Path::new)
        .chain(config.tls.ca_file.as_deref())
}

fn tls_files(info: &api::Info) -> TlsFiles {
    TlsFiles {
        ca: info.config.server_ca_file.as_ref().map(PathBuf::from),
        cert: info.config.server_cert_file.as_ref().map(PathBuf::from),
        key: info.config.server_key_file.as_ref().map(PathBuf::from),
        secret: info.config.server_secret_file.as_ref().map(PathBuf::from),
    }
}

pub(super) fn now() -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(data_dir::unix_ms())
}
