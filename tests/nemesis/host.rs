//! Runs a host's agent and its server (through `exec`), and restarts either when it exits, as a service manager would.

use std::{
    fs,
    io::{Read as _, Seek as _, SeekFrom},
    net::SocketAddr,
    os::unix::process::ExitStatusExt as _,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use rustix::process::{Pid, Signal, kill_process};

use crate::{
    disks::HostDisks,
    fault_schedule::{AgentMode, AlternateFlags, FaultSchedule, FaultTarget},
    history::{HistoryEventKind, ServerStartRecord},
    network::{BridgeNetwork, addr},
    support::environment,
};

/// Pause before a process that ended is started again.
const RESTART_DELAY_MS: u64 = 1_000;
/// Timeout for a graceful shutdown: three times what the agent promises, to allow for a busy machine.
const SHUTDOWN_TIMEOUT_MS: u64 = 9_000;
/// Time after which the agents replace a voter that is gone: longer than any fault of the network, or restart.
const REPLACED_AFTER: &str = "12s";
/// Number of bytes read from the end of a log when its process exits.
const LOG_TAIL_BYTES: u64 = 600;

/// A process that should run.
#[derive(Debug)]
struct SupervisedProcess {
    child: Option<Child>,
    /// Number of active faults that keep the process from being started.
    holds: u32,
    /// Time in milliseconds at which the process was sent SIGTERM.
    terminated: Option<u64>,
    not_before: u64,
    /// Size of the log when the process was started; everything after that is its output.
    log_offset: u64,
}

/// A host.
#[derive(Debug)]
pub(crate) struct NemesisHost {
    pub(crate) host: usize,
    pub(crate) disks: HostDisks,
    root: PathBuf,
    command_prefix: [String; 5],
    flags: Vec<String>,
    expect: usize,
    /// Flags that a fault substitutes for the agent's normal ones.
    pub(crate) other_flags: Option<AlternateFlags>,
    shifts_clock: bool,
    has_driver: bool,
    /// The `strace` that blocks the server's syncs. It is dropped first, so that the server can be reaped.
    tracer: SupervisedProcess,
    agent: SupervisedProcess,
    server: SupervisedProcess,
    starts_read: usize,
}

impl NemesisHost {
    pub(crate) fn new(
        host: usize,
        place: &Path,
        network: &BridgeNetwork,
        program: &FaultSchedule,
    ) -> Self {
        let root = place.join(format!("h{host}"));
        fs::create_dir_all(&root).unwrap();
        // Hosts that join later are not seeds, or too many servers would count towards bootstrap.
        let seeds = if program.has_drivers() {
            program.expect
        } else {
            program.hosts
        };
        let seeds: Vec<String> = (0..seeds).map(|other| addr(other).to_string()).collect();
        let mut flags = vec![
            format!("--node-name=h{host}"),
            format!("--bind={}", addr(host)),
            format!("--http=unix:{}", root.join("agent.sock").display()),
            format!("--join={}", seeds.join(",")),
        ];
        if program.has_drivers() {
            flags.push(format!("--server=etcd=http://{}", Self::client_addr(host)));
        } else {
            flags.push("--endpoint=peer=:2380".to_owned());
        }
        flags.extend(match program.mode {
            AgentMode::NoDriver => vec!["--profile=local".to_owned()],
            AgentMode::Assisted => {
                vec![
                    "--profile=local".to_owned(),
                    format!("--replace-failed={REPLACED_AFTER}"),
                ]
            }
            AgentMode::Unattended | AgentMode::Outages => {
                vec![format!("--voters={}", program.expect)]
            }
        });
        if program.keyed {
            flags.push(format!(
                "--encrypt-key-file={}",
                place.join("keys").display()
            ));
        }
        let disks = if program.mode == AgentMode::Outages {
            HostDisks::format(&root)
        } else {
            HostDisks::mount(&root, program.has_drivers())
        };
        flags.push(format!("--state-dir={}", disks.state().display()));
        let node = Self {
            host,
            disks,
            command_prefix: network.command_prefix(host),
            flags,
            expect: program.expect,
            other_flags: None,
            shifts_clock: program.shifts_clock(host),
            has_driver: program.has_drivers(),
            tracer: SupervisedProcess::new(0),
            agent: SupervisedProcess::new(program.starts[host]),
            server: SupervisedProcess::new(program.starts[host]),
            starts_read: 0,
            root,
        };
        node.set_clock(0);
        node
    }

    pub(crate) fn socket(&self) -> PathBuf {
        self.root.join("agent.sock")
    }

    /// The address at which etcd answers clients.
    pub(crate) fn client_addr(host: usize) -> SocketAddr {
        (addr(host), 2379).into()
    }

    pub(crate) fn peer_url(host: usize) -> String {
        format!("http://{}:2380", addr(host))
    }

    pub(crate) fn set_clock(&self, seconds: i64) {
        let place = self.root.join("clock");
        fs::write(self.root.join("clock.new"), format!("{seconds:+}")).unwrap();
        fs::rename(self.root.join("clock.new"), place).unwrap();
    }

    /// Reaps exited processes, and starts those that should run. `starts_server` is false if the server has not been
    /// added to the cluster that it would join.
    pub(crate) fn supervise(&mut self, at: u64, starts_server: bool) -> Vec<HistoryEventKind> {
        let mut seen = Vec::new();
        let (agent_log, server_log) = (self.root.join("agent.log"), self.root.join("server.log"));
        if let Some(how) = self.agent.reap(at, &agent_log, Some(0)) {
            seen.push(HistoryEventKind::AgentExited(how));
        }
        if let Some(how) = self.server.reap(at, &server_log, None) {
            seen.push(HistoryEventKind::ServerExited(how));
        }
        if self.agent.should_start(at) {
            let mut command = self.command(&agent_log);
            self.agent
                .start(command.args(self.agent_flags()), &agent_log);
        }
        if starts_server && self.server.should_start(at) {
            let mut command = self.server_command(&server_log);
            self.server.start(&mut command, &server_log);
        }
        let starts = fs::read_to_string(self.root.join("starts")).unwrap_or_default();
        for line in starts.lines().skip(self.starts_read) {
            seen.push(HistoryEventKind::Started(ServerStartRecord::read(line)));
            self.starts_read += 1;
        }
        seen
    }

    fn agent_flags(&self) -> Vec<String> {
        let own = [
            format!("--bootstrap-expect={}", self.expect),
            "--cluster=nemesis".to_owned(),
        ];
        let [expect, cluster] = own;
        let more = match self.other_flags {
            None => vec![expect, cluster],
            Some(AlternateFlags::OtherCluster) => vec![expect, "--cluster=other".to_owned()],
            Some(AlternateFlags::Expect(other)) => {
                vec![format!("--bootstrap-expect={other}"), cluster]
            }
            Some(AlternateFlags::Observer) => vec!["--role=observer".to_owned(), cluster],
            Some(AlternateFlags::JoinOnly) => vec!["--join-only".to_owned(), expect, cluster],
        };
        self.flags.iter().cloned().chain(more).collect()
    }

    /// Builds a command that runs the agent binary on this host.
    fn command(&self, log: &Path) -> Command {
        let mut command = Command::new(&self.command_prefix[0]);
        command.args(&self.command_prefix[1..]);
        if self.shifts_clock
            && let Some(library) = libfaketime()
        {
            command
                .arg("env")
                .arg(format!("LD_PRELOAD={}", library.display()));
            command.arg(format!(
                "FAKETIME_TIMESTAMP_FILE={}",
                self.root.join("clock").display()
            ));
            command.args([
                "FAKETIME_NO_CACHE=1",
                "FAKETIME_DONT_FAKE_MONOTONIC=1",
                "DONT_FAKE_MONOTONIC=1",
            ]);
        }
        let log = fs::OpenOptions::new()
            .create(true)
            .append(true)
            .open(log)
            .unwrap();
        command
            .arg(agent_binary())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log);
        command
    }

    fn server_command(&self, log: &Path) -> Command {
        let mut command = Command::new(&self.command_prefix[0]);
        let (data, addr) = (self.disks.data().display().to_string(), addr(self.host));
        let log = fs::OpenOptions::new()
            .create(true)
            .append(true)
            .open(log)
            .unwrap();
        command.args(&self.command_prefix[1..]).arg(agent_binary());
        command.args([
            "exec",
            "--http",
            &format!("unix:{}", self.socket().display()),
        ]);
        if self.has_driver {
            command.args(["--", "etcd"]);
        } else {
            // The wrapper records its arguments, and then executes etcd.
            command
                .args(["--template", "etcd", "--attest", &data, "--"])
                .arg(self.root.with_file_name("etcd"));
        }
        command.args(["--data-dir", &data]);
        command.args(["--listen-peer-urls", &Self::peer_url(self.host)]);
        command.args(["--listen-client-urls", &format!("http://{addr}:2379")]);
        command.args(["--advertise-client-urls", &format!("http://{addr}:2379")]);
        command
            .env("NEMESIS_DATA", &data)
            .env("NEMESIS_STARTS", self.root.join("starts"));
        command
            .env("GOMAXPROCS", "1")
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log);
        command
    }

    fn processes(&mut self, part: FaultTarget) -> impl Iterator<Item = &mut SupervisedProcess> {
        let agent = part.has_agent().then_some(&mut self.agent);
        agent
            .into_iter()
            .chain(part.has_server().then_some(&mut self.server))
    }

    /// Keeps the agent, the server or both from being started.
    pub(crate) fn hold(&mut self, part: FaultTarget) {
        self.processes(part).for_each(|process| process.holds += 1);
    }

    pub(crate) fn release(&mut self, part: FaultTarget) {
        self.processes(part).for_each(|process| process.holds -= 1);
    }

    /// Kills the selected processes with SIGKILL, and waits for them to exit.
    pub(crate) fn kill(&mut self, part: FaultTarget) {
        self.processes(part).for_each(SupervisedProcess::kill);
    }

    /// Asks the selected processes to shut down gracefully.
    pub(crate) fn terminate(&mut self, part: FaultTarget, at: u64) {
        // A second SIGTERM stops an agent immediately, with a different exit code.
        let asks = |process: &&mut SupervisedProcess| {
            process.child.is_some() && process.terminated.is_none()
        };
        for process in self.processes(part).filter(asks) {
            process.signal(Signal::CONT);
            process.signal(Signal::TERM);
            process.terminated.get_or_insert(at);
        }
    }

    pub(crate) fn pause(&mut self, part: FaultTarget, pauses: bool) {
        let signal = if pauses { Signal::STOP } else { Signal::CONT };
        self.processes(part)
            .for_each(|process| process.signal(signal));
    }

    /// Blocks or releases the syncs of the running server.
    pub(crate) fn hang_disk(&mut self, hangs: bool) {
        self.tracer.kill();
        let Some(server) = self.server.child.as_ref().filter(|_| hangs) else {
            return;
        };
        let mut command = Command::new(&self.command_prefix[0]);
        command
            .args(&self.command_prefix[1..])
            .args(["strace", "-f", "-qq", "-o", "/dev/null"]);
        command.args([
            "-e",
            "trace=fsync,fdatasync",
            "-e",
            "inject=fsync,fdatasync:delay_enter=1500s",
        ]);
        let pid = children(server)
            .pop()
            .unwrap_or_else(|| Pid::from_child(server));
        self.tracer.child = Some(
            command
                .args(["-p", &pid.as_raw_nonzero().to_string()])
                .spawn()
                .unwrap(),
        );
    }

    /// The end of both logs, for a program that failed.
    pub(crate) fn logs(&self) -> String {
        let log = |name: &str, max: u64| tail(&self.root.join(name), max);
        format!(
            "--- agent {0}\n{1}\n--- server {0}\n{2}",
            self.host,
            log("agent.log", 6_000),
            log("server.log", 3_000)
        )
    }

    /// Everything that the agent has logged.
    pub(crate) fn agent_log(&self) -> String {
        self.log("agent.log")
    }

    /// Everything that the server has logged since the operator last emptied its data directory.
    pub(crate) fn server_log(&self) -> String {
        self.log("server.log")
    }

    fn log(&self, name: &str) -> String {
        let log = fs::read(self.root.join(name)).unwrap_or_default();
        String::from_utf8_lossy(&log).into_owned()
    }

    /// Empties the server's data directory; the server is restarted automatically.
    pub(crate) fn wipe_server(&mut self) {
        self.server.kill();
        self.disks.wipe(FaultTarget::Server);
        fs::remove_file(self.root.join("server.log")).ok();
    }
}

impl SupervisedProcess {
    fn new(not_before: u64) -> Self {
        Self {
            child: None,
            holds: 0,
            terminated: None,
            not_before,
            log_offset: 0,
        }
    }

    fn start(&mut self, command: &mut Command, log: &Path) {
        self.log_offset = size(log);
        self.child = Some(command.spawn().unwrap());
    }

    fn should_start(&self, at: u64) -> bool {
        self.child.is_none() && self.holds == 0 && at >= self.not_before
    }

    /// Reaps the process if it has exited; returns a description if the exit was unexpected or not graceful.
    fn reap(&mut self, at: u64, log: &Path, orderly: Option<i32>) -> Option<String> {
        let child = self.child.as_mut()?;
        let Some(status) = child.try_wait().unwrap() else {
            let is_late = self
                .terminated
                .is_some_and(|asked| at > asked + SHUTDOWN_TIMEOUT_MS);
            if is_late {
                self.kill();
            }
            return (is_late && orderly.is_some())
                .then(|| format!("killed; still running {SHUTDOWN_TIMEOUT_MS} ms after SIGTERM"));
        };
        let asked = self.terminated.take().is_some();
        (self.child, self.not_before) = (None, at + RESTART_DELAY_MS);
        let message = tail(log, LOG_TAIL_BYTES.min(size(log) - self.log_offset));
        // Before its signal handler is installed, SIGTERM simply kills the process, and no peer knows of it yet.
        let has_not_begun = message.is_empty() && status.signal() == Some(Signal::TERM.as_raw());
        let is_orderly = |code| status.code() == Some(code) || has_not_begun;
        let as_asked = asked && orderly.is_none_or(is_orderly);
        (!as_asked).then(|| {
            format!(
                "{status}, SIGTERM {asked}: {}",
                message.lines().last().unwrap_or_default()
            )
        })
    }

    fn kill(&mut self) {
        self.terminated = None;
        if let Some(mut child) = self.child.take() {
            children(&child)
                .into_iter()
                .for_each(|server| _ = kill_process(server, Signal::KILL));
            child.kill().ok();
            child.wait().unwrap();
        }
    }

    fn signal(&self, signal: Signal) {
        if let Some(child) = &self.child {
            kill_process(Pid::from_child(child), signal).ok();
            // `exec` passes SIGTERM on itself.
            for server in children(child)
                .into_iter()
                .filter(|_| signal != Signal::TERM)
            {
                kill_process(server, signal).ok();
            }
        }
    }
}

/// Returns the server that `exec` supervises, if any.
fn children(parent: &Child) -> Vec<Pid> {
    let listed =
        fs::read_to_string(format!("/proc/{0}/task/{0}/children", parent.id())).unwrap_or_default();
    listed
        .split_whitespace()
        .filter_map(|pid| Pid::from_raw(pid.parse().ok()?))
        .collect()
}

impl Drop for SupervisedProcess {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Returns the path of the agent under test: `CHRONIK_AGENT`, or the binary that Cargo has built.
pub(crate) fn agent_binary() -> String {
    environment::text("CHRONIK_AGENT")
        .unwrap_or_else(|| env!("CARGO_BIN_EXE_chronik-agent").to_owned())
}

/// Returns the path of libfaketime, if installed, which shifts one process's wall clock. A time namespace only shifts
/// the other clocks.
pub(crate) fn libfaketime() -> Option<PathBuf> {
    let places = fs::read_dir("/usr/lib")
        .ok()?
        .filter_map(|entry| Some(entry.ok()?.path()));
    places
        .map(|place| place.join("faketime/libfaketimeMT.so.1"))
        .find(|path| path.exists())
}

fn size(path: &Path) -> u64 {
    fs::metadata(path).map_or(0, |file| file.len())
}

fn tail(path: &Path, max: u64) -> String {
    let Ok(mut file) = fs::File::open(path) else {
        return String::new();
    };
    let mut end = Vec::new();
    file.seek(SeekFrom::Start(size(path).saturating_sub(max)))
        .and_then(|_| file.read_to_end(&mut end))
        .ok();
    String::from_utf8_lossy(&end).trim().to_owned()
}
