//! Reads etcd's command from its unit's processes, in which systemd has expanded every variable and specifier.

use std::{fs, path::Path};

use chronik_os::systemd_unit::UnitProperties;

use crate::setup::install::layout::AGENT;

/// The running etcd or, while there is none, the command that `exec` waits to run.
#[derive(PartialEq, Eq)]
pub(super) struct EtcdProcess {
    pid: String,
    pub(super) is_running: bool,
    pub(super) program: String,
    pub(super) arguments: Vec<String>,
    pub(super) environment: Vec<String>,
}

impl EtcdProcess {
    /// Returns the unit's running etcd, or else the etcd command that its `exec` is waiting to run. Fails if the unit
    /// is stopped or runs neither.
    pub(super) fn find(unit: &UnitProperties) -> Result<Self, String> {
        let main = unit.get("MainPID");
        let main_command = read(main, "cmdline")?;
        let children = read(main, &format!("task/{main}/children"))?.concat();

        // A running etcd is the main process, or a child of `exec`.
        let mut pids = std::iter::once(main).chain(children.split_whitespace());
        let server = pids.find_map(|pid| {
            let command = read(pid, "cmdline").ok()?;
            is_server(&command).then_some((pid, command))
        });

        // Otherwise, `exec` has etcd's command after `--`.
        let (pid, command) = match &server {
            Some((pid, command)) => (*pid, &command[..]),
            None => {
                let after_dashes = main_command.splitn(2, |word| word == "--").nth(1);
                (main, after_dashes.unwrap_or_default())
            }
        };
        let (program, arguments) = match command.split_first() {
            Some(parts) if is_server(command) => parts,
            Some(_) | None => {
                return Err(format!(
                    "etcd.service runs neither etcd nor `{AGENT} exec -- etcd`: restart it"
                ));
            }
        };

        Ok(Self {
            pid: pid.to_owned(),
            is_running: server.is_some(),
            program: program.clone(),
            arguments: arguments.to_vec(),
            environment: read(pid, "environ")?,
        })
    }

    /// Returns the program's absolute path. systemd would not search the service's own `PATH`.
    pub(super) fn locate(&self) -> Result<String, String> {
        let dirs = self
            .environment
            .iter()
            .find_map(|variable| variable.strip_prefix("PATH="))
            .unwrap_or_default();

        for dir in dirs.split(':') {
            let path = Path::new(dir).join(&self.program);
            if path.is_absolute() && path.is_file() {
                return Ok(path.display().to_string());
            }
        }
        Err(format!("{} does not exist: install etcd", self.program))
    }
}

/// `exec` also runs etcd to read its version, and to replay a log.
fn is_server(command: &[String]) -> bool {
    let is_etcd = command
        .first()
        .is_some_and(|program| Path::new(program).ends_with("etcd"));
    let is_helper_run = command
        .iter()
        .any(|word| word == "--version" || word.starts_with("--data-dir=replay"));
    is_etcd && !is_helper_run
}

fn read(pid: &str, file: &str) -> Result<Vec<String>, String> {
    let path = format!("/proc/{pid}/{file}");
    match fs::read_to_string(&path) {
        Ok(text) => Ok(text.split_terminator('\0').map(str::to_owned).collect()),
        Err(_) if pid == "0" => {
            Err("etcd.service is stopped: run `systemctl start --no-block etcd`".to_owned())
        }
        Err(error) => Err(format!("cannot read {path}: {error}: try again")),
    }
}
