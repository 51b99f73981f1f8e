//! Runs one simulated host of the demo: an agent and, optionally, its local server, both on loopback.

use std::{
    fs, io,
    net::{SocketAddr, TcpListener, UdpSocket},
    os::unix::process::ExitStatusExt,
    path::{Path, PathBuf},
    process::Stdio,
    sync::LazyLock,
    time::Duration,
};

use chronik_core::string_enum::StringEnum as _;
use chronik_node::config::DEFAULT_GOSSIP_PORT;
use chronik_servers::{
    Kind,
    descriptor::{Demo, DemoAddresses},
};
use clap::{ValueEnum, builder::PossibleValue};
use rustix::process::{Pid, Signal, kill_process, kill_process_group, test_kill_process_group};
use tokio::process::{Child, Command};

use crate::cli::error::DemoError;

/// The interval between checks of whether a killed process group has ended.
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A kind of server that the demo can run with each agent.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DemoServerKind {
    name: &'static str,
    demo: &'static Demo,
}

impl ValueEnum for DemoServerKind {
    fn value_variants<'a>() -> &'a [Self] {
        static ALL: LazyLock<Vec<DemoServerKind>> = LazyLock::new(|| {
            let server = |kind: &Kind| {
                Some(DemoServerKind {
                    name: kind.word(),
                    demo: kind.properties().demo.as_ref()?,
                })
            };
            Kind::ALL.iter().filter_map(server).collect()
        });
        &ALL
    }

    fn to_possible_value(&self) -> Option<PossibleValue> {
        Some(PossibleValue::new(self.name).help(format!(
            "Run `{}`, which must be installed",
            self.demo.program
        )))
    }
}

/// The loopback addresses used by one demo host.
#[derive(Debug, Clone, Copy)]
struct DemoHostAddrs {
    gossip: SocketAddr,
    http: SocketAddr,
    server: DemoAddresses,
}

impl DemoHostAddrs {
    /// Picks addresses for `count` hosts. Uses the default ports, offset by 10 per host, if all are free; otherwise
    /// uses ephemeral ports.
    fn find(count: u16) -> io::Result<Vec<Self>> {
        let local = |port: u16| SocketAddr::from(([127, 0, 0, 1], port));
        let is_free =
            |at: &SocketAddr| TcpListener::bind(at).is_ok() && UdpSocket::bind(at).is_ok();

        // Each host has four ports: gossip, the API, and its server's client and peer ports.
        let usual: Vec<_> = (0..count)
            .map(|host| [0, 1, 2, 3].map(|port| local(DEFAULT_GOSSIP_PORT + 10 * host + port)))
            .collect();
        if usual.iter().flatten().all(is_free) {
            return Ok(usual.into_iter().map(Self::from_addrs).collect());
        }

        // Keep every listener open until the last is bound, so that no port is assigned twice.
        let mut listeners = Vec::new();
        let mut hosts = Vec::new();
        for _ in 0..count {
            let mut addrs = [local(0); 4];
            for addr in &mut addrs {
                let listener = TcpListener::bind(local(0))?;
                *addr = listener.local_addr()?;
                listeners.push(listener);
            }
            hosts.push(Self::from_addrs(addrs));
        }
        Ok(hosts)
    }

    fn from_addrs([gossip, http, client, peer]: [SocketAddr; 4]) -> Self {
        Self {
            gossip,
            http,
            server: DemoAddresses { client, peer },
        }
    }
}

/// A child process of the demo, which is killed on drop.
#[derive(Debug)]
struct DemoProcess {
    child: Child,
    pid: Option<Pid>,
}

impl DemoProcess {
    fn start(mut command: Command, log: &Path) -> io::Result<Self> {
        let log = fs::OpenOptions::new().create(true).append(true).open(log)?;

        // Inherited settings would change the demo's agents.
        for (variable, _) in std::env::vars_os() {
            if variable.to_string_lossy().starts_with("CHRONIK_AGENT_") {
                command.env_remove(variable);
            }
        }

        // Use a separate process group, so that Ctrl-C reaches only the demo, which then stops the child.
        command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log)
            .process_group(0)
            .kill_on_drop(true);

        let child = command.spawn()?;
        let pid = child
            .id()
            .and_then(|pid| i32::try_from(pid).ok())
            .and_then(Pid::from_raw);
        Ok(Self { child, pid })
    }

    /// Describes the process's exit code or terminating signal, or returns `None` while it is running.
    fn exit_status(&mut self) -> Option<String> {
        let status = self.child.try_wait().ok()??;
        Some(match status.signal() {
            Some(signal) => format!("signal {signal}"),
            None => format!("exit code {}", status.code().unwrap_or_default()),
        })
    }

    /// Sends SIGTERM to the process.
    fn terminate(&self) {
        // Ignore the error if the process has already exited.
        if let Some(pid) = self.pid {
            kill_process(pid, Signal::TERM).ok();
        }
    }

    /// Sends SIGKILL to the process and its children, such as the server under `exec`.
    fn kill(&self) {
        // Once the process has been reaped, its id may belong to another one.
        if self.child.id().is_some()
            && let Some(group) = self.pid
        {
            kill_process_group(group, Signal::KILL).ok();
        }
    }

    /// Waits until the process and its children have exited.
    async fn wait_for_exit(&mut self) {
        let Some(group) = self.child.id().and(self.pid) else {
            return;
        };
        self.child.wait().await.ok();

        // Only its parent can wait for a process, so the children are polled.
        while test_kill_process_group(group).is_ok() {
            tokio::time::sleep(EXIT_POLL_INTERVAL).await;
        }
    }
}

/// A simulated host in the demo: an agent and its optional local server.
#[derive(Debug)]
pub(crate) struct DemoHost {
    pub(crate) name: String,
    addrs: DemoHostAddrs,
    /// The agent's flags, which are reused on every restart.
    flags: Vec<String>,
    dir: PathBuf,
    server: Option<DemoServerKind>,
    agent: DemoProcess,
    server_process: Option<DemoProcess>,
}

impl DemoHost {
    /// Starts `count` hosts, each with its state and logs in a subdirectory of `dir`.
    pub(crate) fn start_all(
        count: u16,
        server: Option<DemoServerKind>,
        dir: &Path,
    ) -> Result<Vec<Self>, DemoError> {
        let folders = std::env::var_os("PATH").unwrap_or_default();
        if let Some(program) = server.map(|server| server.demo.program)
            && !std::env::split_paths(&folders).any(|folder| folder.join(program).exists())
        {
            return Err(DemoError::NoServer(program));
        }

        let addrs = DemoHostAddrs::find(count).map_err(DemoError::Ports)?;
        let seeds: Vec<_> = addrs.iter().map(|at| at.gossip.to_string()).collect();

        let mut hosts = Vec::new();
        for (number, at) in addrs.iter().enumerate() {
            let name = format!("node-{}", number + 1);
            let mut flags = vec![
                "--cluster=demo".to_owned(),
                "--profile=local".to_owned(),
                format!("--node-name={name}"),
                format!("--bind={}", at.gossip),
                format!("--http={}", at.http),
                format!("--bootstrap-expect={count}"),
            ];
            if count > 1 {
                flags.push(format!("--join={}", seeds.join(",")));
            }
            if let Some(server) = server {
                flags.extend((server.demo.agent_flags)(at.server));
            }
            hosts.push(Self::start(name, *at, flags, dir, server)?);
        }
        Ok(hosts)
    }

    fn start(
        name: String,
        addrs: DemoHostAddrs,
        flags: Vec<String>,
        dir: &Path,
        server: Option<DemoServerKind>,
    ) -> Result<Self, DemoError> {
        let dir = dir.join(&name);
        let failed = |error| DemoError::Directory {
            path: dir.display().to_string(),
            error,
        };
        fs::create_dir_all(&dir).map_err(failed)?;

        let agent = Self::start_agent(&flags, &dir)?;
        // The server runs under `exec`, which waits for the agent's bootstrap decision, so both can start at once.
        let server_process = server
            .map(|server| Self::start_server(server, &addrs, &dir))
            .transpose()?;
        Ok(Self {
            name,
            addrs,
            flags,
            dir,
            server,
            agent,
            server_process,
        })
    }

    fn start_agent(flags: &[String], dir: &Path) -> Result<DemoProcess, DemoError> {
        let mut command = Command::new(std::env::current_exe().map_err(DemoError::Start)?);
        command
            .args(flags)
            .arg("--state-dir")
            .arg(dir.join("agent"));
        DemoProcess::start(command, &dir.join("agent.log")).map_err(DemoError::Start)
    }

    fn start_server(
        server: DemoServerKind,
        at: &DemoHostAddrs,
        dir: &Path,
    ) -> Result<DemoProcess, DemoError> {
        let mut command = Command::new(std::env::current_exe().map_err(DemoError::Start)?);
        command.args([
            "exec",
            "--http",
            &at.http.to_string(),
            "--",
            server.demo.program,
        ]);
        command.args((server.demo.arguments)(at.server, &dir.join(server.name)));
        DemoProcess::start(command, &dir.join(format!("{}.log", server.name)))
            .map_err(DemoError::Start)
    }

    /// Kills a running host to simulate a power failure, or restarts a stopped host with its existing data.
    pub(crate) fn toggle(&mut self) -> Result<(), DemoError> {
        if self.agent.exit_status().is_none() {
            self.kill();
            return Ok(());
        }

        self.agent = Self::start_agent(&self.flags, &self.dir)?;
        self.server_process = self
            .server
            .map(|server| Self::start_server(server, &self.addrs, &self.dir))
            .transpose()?;
        Ok(())
    }

    fn processes(&mut self) -> impl Iterator<Item = &mut DemoProcess> {
        std::iter::once(&mut self.agent).chain(&mut self.server_process)
    }

    /// Describes how the host's agent exited, or returns `None` while it is running.
    pub(crate) fn exit_status(&mut self) -> Option<String> {
        self.agent.exit_status()
    }

    /// Returns the address of the agent's API.
    pub(crate) fn http(&self) -> SocketAddr {
        self.addrs.http
    }

    /// Returns the agent's process id.
    pub(crate) fn pid(&self) -> u32 {
        self.agent.child.id().unwrap_or_default()
    }

    /// Returns the last line of the agent's log.
    pub(crate) fn last_log_line(&self) -> String {
        let log = fs::read_to_string(self.dir.join("agent.log")).unwrap_or_default();
        log.lines().last().unwrap_or("none").to_owned()
    }

    /// Sends SIGTERM to the host's agent and server.
    pub(crate) fn terminate(&mut self) {
        self.processes().for_each(|process| process.terminate());
    }

    /// Sends SIGKILL to the host's agent and server.
    pub(crate) fn kill(&mut self) {
        self.processes().for_each(|process| process.kill());
    }

    /// Waits until the host's agent and server have exited.
    pub(crate) async fn wait_for_exit(&mut self) {
        for process in self.processes() {
            process.wait_for_exit().await;
        }
    }
}
