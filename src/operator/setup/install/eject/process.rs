//! Reads etcd's command from its unit's processes, in which systemd has expanded every variable and specifier.

use std::{fs, path::Path};

use crate::{operator::setup::install::layout::AGENT, os::systemd_unit::UnitProperties};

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
    pub(super) fn find(unit: &UnitProperties) -> Result<Self, String> {
        let main = unit.get("MainPID");
        let command = read(main, "cmdline")?;
        let children = read(main, &format!("task/{main}/children"))?.concat();
        let mut all = [main].into_iter().chain(children.split_whitespace());
        let server =
            all.find_map(|pid| Some((pid, read(pid, "cmdline").ok().filter(|it| is_server(it))?)));
        let (pid, command) = match &server {
            Some((pid, command)) => (*pid, &command[..]),
            None => (
                main,
                command
                    .splitn(2, |word| word == "--")
                    .nth(1)
                    .unwrap_or_default(),
            ),
        };
        let Some((program, arguments)) = command.split_first().filter(|_| is_server(command))
        else {
            return Err(format!(
                "etcd.service runs neither etcd nor `{AGENT} exec -- etcd`: restart it"
            ));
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
            .find_map(|it| it.strip_prefix("PATH="))
            .unwrap_or_default();
        let mut paths = dirs
            .split(':')
            .map(|dir| Path::new(dir).join(&self.program));
        let path = paths
            .find(|it| it.is_absolute() && it.is_file())
            .map(|it| it.display().to_string());
        path.ok_or_else(|| format!("{} does not exist: install etcd", self.program))
    }
}

/// `exec` also runs etcd to read its version, and to replay a log.
fn is_server(command: &[String]) -> bool {
    command
        .first()
        .is_some_and(|it| Path::new(it).ends_with("etcd"))
        && !command
            .iter()
            .any(|it| it == "--version" || it.starts_with("--data-dir=replay"))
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
