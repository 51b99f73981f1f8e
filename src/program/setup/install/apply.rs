//! Tries out the new settings, and carries out the plan's steps.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    os::unix::{fs::chown, process::CommandExt as _},
    path::Path,
    process::{Command, Stdio},
};

use chronik_node::config::file_settings::{self, FileSettings};
use chronik_os::{atomic_file, environment_file::EnvironmentFile};
use chronik_servers::launch::data_dir::unix_ms;

use super::{
    host::{self, DataState, HostState, run},
    layout::{ADMIN_KEY, AGENT, CA_GROUP, DATA, TOKEN},
    plan::{Request, Step},
};

const SCRATCH: &str = "/run/chronik-agent-setup";
/// Stands in for an agent's user that does not exist yet. Neither Debian nor systemd assigns this id.
const UNUSED_ID: u32 = 65_533;

/// A directory in memory for the files of the check. Holding it keeps out a second `setup`.
pub(super) struct Scratch {
    _lock: File,
}

impl Scratch {
    pub(super) fn lock() -> Result<Self, String> {
        // The agent must be able to enter the directories that are created from here on.
        rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));

        let path = format!("{SCRATCH}.lock");
        let cannot_lock = |error: io::Error| format!("cannot lock {path}: {error}");
        atomic_file::overwrite(Path::new(&path), b"", 0o600).map_err(cannot_lock)?;
        let file = File::open(&path).map_err(cannot_lock)?;
        file.lock().map_err(cannot_lock)?;
        Ok(Self { _lock: file })
    }

    /// Runs `--check` on copies of the files, with the user and the environment that the unit will have. Returns
    /// true if it passes.
    pub(super) fn check(
        &self,
        mut settings: FileSettings,
        request: &Request<'_>,
        host: &HostState,
        skips_store: bool,
        secrets_file: &Path,
    ) -> io::Result<bool> {
        let (uid, gid) = host.agent_ids.unwrap_or((UNUSED_ID, UNUSED_ID));
        // With a directory store, the agent's user will get the id of that directory's owner.
        let uid = host.store.as_ref().map_or(uid, |store| store.uid);
        let state = format!("{SCRATCH}/state");
        fs::create_dir_all(&state)?;
        chown(&state, Some(uid), None)?;

        let gossip_keys = request.secrets.gossip.to_text();
        let ca = request.secrets.authority.to_pem();
        let admin_key = request.secrets.admin_key();
        let secret_files: [(&'static str, &str); 5] = [
            ("encrypt-key-file", &gossip_keys),
            ("tls-ca-file", &ca),
            ("backup-key-file", &request.secrets.backup_keys),
            ("http-token-file", host.text(TOKEN).unwrap_or(request.token)),
            (
                "server-secret-file",
                host.text(ADMIN_KEY).unwrap_or(&admin_key),
            ),
        ];
        for (flag, text) in secret_files {
            let is_used = host.server.fixed().iter().any(|(fixed, _)| *fixed == flag);
            if is_used {
                settings.insert(flag, vec![stage(flag, text, uid)?]);
            }
        }
        let config = stage("config", &file_settings::to_toml(&settings), uid)?;

        let [agent_program, _] = &host.programs;
        let mut check = Command::new(agent_program);
        check.args(["--check", "--config", &config, "--state-dir", &state]);
        if skips_store {
            check.arg("--skip-store");
        }

        let environment = EnvironmentFile::read_system_file()?;
        for warning in &environment.warnings {
            writeln!(io::stderr(), "chronik-agent: warning: {warning}").ok();
        }

        let checked = check
            .env_clear()
            .env("PATH", "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin")
            .envs(environment.variables)
            .uid(uid)
            .gid(gid)
            .current_dir("/")
            .stdout(Stdio::null())
            .output()?;

        // The copies are gone by the time that the user reads their names.
        let mut errors = String::from_utf8_lossy(&checked.stderr).into_owned();
        for flag in ["encrypt-key-file", "tls-ca-file", "backup-key-file"] {
            errors = errors.replace(
                &format!("{SCRATCH}/{flag}"),
                &secrets_file.to_string_lossy(),
            );
        }
        io::stderr().write_all(errors.as_bytes()).ok();
        Ok(checked.status.success())
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        fs::remove_dir_all(SCRATCH).ok();
    }
}

/// Writes a file that only the user `uid` can read to the scratch directory, and returns its path.
fn stage(name: &str, text: &str, uid: u32) -> io::Result<String> {
    let path = format!("{SCRATCH}/{name}");
    atomic_file::overwrite(Path::new(&path), text.as_bytes(), 0o600)?;
    chown(&path, Some(uid), None)?;
    Ok(path)
}

/// Carries out one step of the plan on this host.
pub(super) fn step(step: &Step) -> Result<(), String> {
    match step {
        Step::RetireDebianEtcd => return retire_debian_etcd(),
        Step::CreateGroup(group) => run("groupadd", &["--system", group])?,
        Step::CreateUser(user) => run(
            "useradd",
            &[
                "--system",
                "--gid",
                user,
                "--home-dir=/nonexistent",
                "--shell=/usr/sbin/nologin",
                user,
            ],
        )?,
        // systemd changes the owner of the state directory.
        Step::SetUserId(uid) => run("usermod", &["--uid", &uid.to_string(), AGENT])?,
        Step::JoinCaGroup => run("usermod", &["--append", "--groups", CA_GROUP, AGENT])?,
        Step::Write(name, file) => {
            let path = Path::new(name);
            fs::create_dir_all(path.with_file_name(""))
                .and_then(|()| atomic_file::replace(path, file.text.as_bytes(), file.mode))
                .map_err(|error| error.to_string())?;
            run("chown", &[&file.owner, name])?
        }
        Step::Start(server) => {
            run("systemctl", &["daemon-reload"])?;
            // etcd's start lasts until the other hosts are up, and cloud-init may precede what the units wait for.
            run(
                "systemctl",
                &["enable", "--now", "--no-block", AGENT, server.name()],
            )?
        }
    };
    Ok(())
}

/// Stops Debian's standalone etcd and moves its data aside, unless a client has written to it since the inspection.
fn retire_debian_etcd() -> Result<(), String> {
    let has_unit = run("systemctl", &["cat", "etcd"]).is_ok();
    if has_unit {
        run("systemctl", &["stop", "etcd"])?;
    }

    if host::data()? == DataState::Used {
        run("systemctl", &["start", "--no-block", "etcd"])?;
        return Err("a client has just written to it, so it was started again".to_owned());
    }

    if has_unit {
        // This also removes the alias etcd2.service, which would start Debian's unit.
        run("systemctl", &["disable", "etcd"])?;
    }
    fs::rename(DATA, format!("{DATA}.unused-{}", unix_ms() / 1000))
        .map_err(|error| error.to_string())
}
