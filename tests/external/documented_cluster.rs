//! Starts servers with the exact commands in their documentation, each with its own agent and loopback address.

use std::{
    fs,
    net::TcpListener,
    os::unix::process::CommandExt as _,
    path::PathBuf,
    process::{Child, Command, Stdio},
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::JoinHandle,
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::Value;

use super::supervisor::SupervisedService;
use crate::{
    api::bootstrap::{PEEK_DECISION_PATH, wait_until},
    support::{
        cluster,
        process::{AgentProcess, TestDir, agent_command, run},
        wait::{now, poll_until},
    },
};

/// Timeout for a membership change, including all its starts and elections, while five other such clusters are running.
pub(super) const TIMEOUT: Duration = Duration::from_secs(180);
/// Interval between writes, which leaves CPU time for the servers.
const WRITE_INTERVAL: Duration = Duration::from_millis(10);
/// Placeholders that each documented example must contain, and that the tests replace.
const SEEDS: &str = "provider=dns name=_chronik._udp.example.com";
const KEY: &str = "/etc/chronik-agent/key";
/// Placeholder for the secret file, for servers that have one.
const SECRET: &str = "/etc/chronik-agent/secret";
/// The password in the secret file.
pub(super) const PASSWORD: &str = "hush";

/// Pairs of documented text and its replacement in a test; `ADDR` and `DIR` expand to the host's address and directory.
pub(super) type Substitutions = &'static [(&'static str, &'static str)];

/// The commands of one documentation page, for a set of hosts that discover each other.
pub(super) struct DocumentedCluster {
    /// The commands of the page's first example: the agent, the server's `exec`, then any companion processes.
    commands: Vec<String>,
    substitutions: Substitutions,
    /// Extra arguments for the agent, for `exec`, and for the server.
    extra_args: [Vec<String>; 3],
    pub(super) addrs: Vec<String>,
    key: String,
    secret: String,
    _dir: TestDir,
}

/// An agent and its local server, which `exec` starts.
pub(super) struct DocumentedHost {
    pub(super) agent: AgentProcess,
    pub(super) addr: String,
    pub(super) server: Option<SupervisedService>,
    exec: Vec<String>,
    companions: Vec<String>,
    /// One process group for each of the server's companion commands.
    groups: Vec<Child>,
}

impl DocumentedCluster {
    /// Parses the first example of this page; the agents get `more` as extra flags.
    pub(super) fn from_page(page: &str, places: Substitutions, more: &[&str]) -> Self {
        let (_, example) = page.split_once("```sh\n").unwrap();
        let (example, _) = example.split_once("```").unwrap();
        for (piece, _) in places.iter().chain(&[(SEEDS, ""), (KEY, "")]) {
            assert!(example.contains(piece), "the page has no {piece}");
        }
        let dir = TestDir::new();
        let [key, secret] = [dir.gossip_key_file(), dir.private_file("secret", &format!("{PASSWORD}\n"))];
        Self {
            commands: example.replace("\\\n", " ").lines().map(str::to_owned).collect(),
            substitutions: places,
            extra_args: [owned(more), vec![], vec![]],
            addrs: cluster::addrs(3).0,
            key,
            secret,
            _dir: dir,
        }
    }

    /// Adds arguments for `exec`, and for the server that it starts.
    #[cfg(feature = "tls")]
    pub(super) fn add(&mut self, exec: &[&str], server: &[&str]) {
        self.extra_args[1].extend(owned(exec));
        self.extra_args[2].extend(owned(server));
    }

    /// Starts the agents of hosts `a`, `b`, `c` and so on, but not their servers.
    pub(super) fn hosts(&self) -> Vec<DocumentedHost> {
        let names = ["a", "b", "c", "d", "e"].into_iter().zip(&self.addrs);
        names.map(|(name, addr)| self.host_in(TestDir::new(), name, addr)).collect()
    }

    /// Bootstraps a cluster of hosts `a`, `b` and `c`.
    #[track_caller]
    pub(super) fn bootstrap(&self) -> Vec<DocumentedHost> {
        let mut hosts = self.hosts();
        hosts.iter_mut().for_each(DocumentedHost::exec);
        for host in &hosts {
            host.wait_for_voters(&["a", "b", "c"]);
            // A first start must not be reported as an outage.
            assert!(!host.agent.log().contains("quorum-lost"), "{}", host.agent.log());
        }
        hosts
    }

    /// Bootstraps a cluster of `a`, `b` and `c`, with this port occupied on `c` until the others have established the
    /// cluster.
    #[track_caller]
    pub(super) fn bootstrap_with_port_conflict(&self, port: u16) {
        let mut hosts = self.hosts();
        let in_its_place = TcpListener::bind((hosts[2].addr.as_str(), port)).unwrap();
        hosts.iter_mut().for_each(DocumentedHost::exec);
        wait_until(&hosts[2].agent, PEEK_DECISION_PATH, |answer| answer["established"] == true);
        drop(in_its_place);
        hosts[0].wait_for_voters(&["a", "b", "c"]);
    }

    /// Bootstraps a cluster of `a`, `b` and `c`, with this port occupied on all hosts until a server has failed.
    #[track_caller]
    pub(super) fn bootstrap_with_port_conflict_on_all(&self, port: u16) {
        let mut hosts = self.hosts();
        let take = |host: &DocumentedHost| TcpListener::bind((host.addr.as_str(), port)).unwrap();
        let in_their_place: Vec<TcpListener> = hosts.iter().map(take).collect();
        hosts.iter_mut().for_each(DocumentedHost::exec);
        let process = |host: &DocumentedHost| host.server.as_ref().unwrap().pid();
        let first: Vec<u32> = hosts.iter().map(process).collect();
        // Only the first Redis founder is started at this point; the others wait for it.
        poll_until(TIMEOUT, || {
            let has_failed = hosts.iter().map(process).ne(first.iter().copied());
            if has_failed { Ok(()) } else { Err("no server has failed".to_owned()) }
        });
        drop(in_their_place);
        hosts[0].wait_for_voters(&["a", "b", "c"]);
    }

    /// Starts an additional host's agent.
    pub(super) fn host(&self, name: &str) -> DocumentedHost {
        self.host_in(TestDir::new(), name, &cluster::loopback().to_string())
    }

    /// Starts the agent of a host that keeps its state in this directory.
    pub(super) fn host_in(&self, dir: impl Into<Rc<TestDir>>, name: &str, addr: &str) -> DocumentedHost {
        let dir = dir.into();
        let place = dir.0.display().to_string();
        let seeds = format!("provider=static addrs={}", self.addrs.join(","));
        let fill = |command: &String| {
            let placed =
                self.substitutions.iter().fold(command.clone(), |text, (from, to)| text.replace(from, to));
            let placed = placed.replace("ADDR", addr).replace("DIR", &place);
            placed.replace(SEEDS, &seeds).replace(KEY, &self.key).replace(SECRET, &self.secret)
        };
        let filled: Vec<String> = self.commands.iter().map(fill).collect();
        let [agent, exec, companion @ ..] = filled.as_slice() else { panic!("{filled:?}") };
        let [for_agent, for_exec, for_server] = &self.extra_args;
        let own = owned(&["--node-name", name, "--bind", addr, "--profile", "local"]);
        let flags = [own, split_command(agent).split_off(1), for_agent.clone()].concat();
        let exec = split_command(exec).split_off(2);
        DocumentedHost {
            agent: AgentProcess::launch(dir, &flags.iter().map(String::as_str).collect::<Vec<_>>()),
            addr: addr.to_owned(),
            server: None,
            exec: [for_exec.clone(), exec, for_server.clone()].concat(),
            companions: companion.to_vec(),
            groups: vec![],
        }
    }
}

fn owned(words: &[&str]) -> Vec<String> {
    words.iter().map(|word| (*word).to_owned()).collect()
}

/// Splits a command into arguments, honouring double quotes.
fn split_command(command: &str) -> Vec<String> {
    let parts = command.split('"').enumerate();
    let words =
        parts.flat_map(|(at, part)| if at % 2 == 1 { vec![part] } else { part.split_whitespace().collect() });
    words.map(str::to_owned).collect()
}

impl DocumentedHost {
    /// Starts the server and its companion processes as documented. The server waits for its agent's decision.
    pub(super) fn exec(&mut self) {
        let log = fs::OpenOptions::new().create(true).append(true).open(self.agent.dir.0.join("server.log"));
        let log = log.unwrap();
        let logged = |command: &mut Command| {
            let (out, errors) = (log.try_clone().unwrap(), log.try_clone().unwrap());
            command.stdin(Stdio::null()).stdout(out).stderr(errors);
        };
        let mut command = agent_command();
        logged(
            command
                .args(["exec", &self.agent.http_flag(), "--set", &format!("bind={}", self.addr)])
                .args(&self.exec),
        );
        self.server = Some(SupervisedService::start(command));
        if self.groups.is_empty() {
            let companion = |line: &String| {
                let mut command = Command::new("sh");
                let wait = format!(
                    "{} clone wait {}",
                    agent_command().get_program().display(),
                    self.agent.http_flag()
                );
                let line = line.replace("chronik-agent clone wait", &wait);
                logged(command.args(["-c", &line]).process_group(0));
                command.spawn().unwrap()
            };
            self.groups = self.companions.iter().map(companion).collect();
        }
    }

    /// Starts the server as `exec` does, under another program.
    pub(super) fn exec_under(&mut self, program: &[&str]) {
        let alone = self.exec.clone();
        let at = alone.iter().position(|word| word == "--").unwrap() + 1;
        self.exec.splice(at..at, owned(program));
        self.exec();
        self.exec = alone;
    }

    /// Sets an environment variable for the server.
    pub(super) fn set_env(&mut self, name: &str, value: &str) {
        self.exec.splice(0..0, owned(&["--env", &format!("{name}={value}")]));
    }

    /// Adds a shell command to run alongside the server from its next start.
    pub(super) fn add_companion(&mut self, command: &str) {
        self.companions.push(command.to_owned());
    }

    /// Returns the server's whole log.
    pub(super) fn server_log(&self) -> String {
        fs::read_to_string(self.agent.dir.0.join("server.log")).unwrap_or_default()
    }

    /// Returns the server's data directory.
    pub(super) fn data(&self) -> PathBuf {
        self.agent.dir.0.join("data")
    }

    /// Kills every process on this host.
    pub(super) fn kill(&mut self) {
        self.kill_server();
        self.kill_groups();
        self.agent.kill();
    }

    fn kill_groups(&mut self) {
        for mut group in self.groups.drain(..) {
            let id = Pid::from_child(&group);
            kill_process_group(id, Signal::KILL).ok();
            group.wait().ok();
        }
    }

    pub(super) fn kill_server(&mut self) {
        if let Some(server) = self.server.take() {
            server.stop(Signal::KILL);
        }
    }

    /// Stops the server gracefully.
    pub(super) fn stop_server(&mut self) {
        if let Some(server) = self.server.take() {
            server.stop(Signal::TERM);
        }
    }

    /// Deletes the server's data, and restarts it as a service manager would.
    #[track_caller]
    pub(super) fn lose_disk(&mut self) {
        self.kill_server();
        self.delete_data();
        self.exec();
        self.wait_for_reason("server_state_lost");
    }

    /// Deletes the server's data, retrying because companion processes may still write there.
    #[track_caller]
    pub(super) fn delete_data(&self) {
        poll_until(TIMEOUT, || {
            let removed = fs::remove_dir_all(self.data());
            if self.data().exists() { Err(format!("{removed:?}")) } else { Ok(()) }
        });
    }

    /// Waits until `exec` has moved the server's old data aside.
    #[track_caller]
    pub(super) fn wait_for_data_moved_aside(&self) {
        poll_until(TIMEOUT, || {
            let server = self.agent.get("/v1/self").json()["server"].clone();
            let is_moved = self.data().join(".chronik-old-data").is_dir() && server["has_state"] == false;
            if is_moved { Ok(()) } else { Err(server.to_string()) }
        });
    }

    /// Retries a command on this agent until it succeeds, since the leader's agent may not have learned of a loss yet.
    #[track_caller]
    pub(super) fn command(&self, words: &[&str]) {
        let at = self.agent.http_flag();
        poll_until(TIMEOUT, || {
            let ended = run(words.iter().copied().chain([at.as_str()]));
            if ended.code == 0 { Ok(()) } else { Err(format!("{ended:?}")) }
        });
    }

    /// Waits until the local server reports exactly these members, all running as voters.
    #[track_caller]
    pub(super) fn wait_for_voters(&self, wanted: &[&str]) {
        poll_until(TIMEOUT, || {
            let answer = self.agent.get("/v1/voters").json();
            let members = answer["members"].as_array().cloned().unwrap_or_default();
            let votes = |member: &&Value| member["votes"] == true && member["up"] == true;
            let mut found: Vec<_> =
                members.iter().filter(votes).filter_map(|it| it["name"].as_str()).collect();
            found.sort_unstable();
            let is_all = found.len() == members.len() && !answer["leader"].is_null();
            if is_all && found == wanted {
                Ok(())
            } else {
                Err(format!("expected the voters {wanted:?}: {answer}"))
            }
        });
    }

    /// Waits until the local server is held back for this reason; returns its message.
    #[track_caller]
    pub(super) fn wait_for_reason(&self, code: &str) -> String {
        let (message, _) = poll_until(TIMEOUT, || {
            let answer = self.agent.get(PEEK_DECISION_PATH).json();
            let reason = &answer["reasons"][0];
            if reason["code"] == code { Ok(reason["message"].clone()) } else { Err(answer.to_string()) }
        });
        message.as_str().unwrap().to_owned()
    }
}

impl Drop for DocumentedHost {
    fn drop(&mut self) {
        self.kill_groups();
        self.kill_server();
        if std::thread::panicking() {
            let log = self.server_log();
            let reports = ["bootstrap", "voters"]
                .map(|what| run([what, "--format", "json", &self.agent.http_flag()]).stdout);
            eprintln!("--- at {}:\n{}\n--- log of the server there\n{log}", self.addr, reports.concat());
        }
    }
}

/// A client that continuously writes consecutive numbers, and records the acknowledged ones.
pub(super) struct BackgroundWriter<T> {
    stop: Arc<AtomicBool>,
    acknowledged: JoinHandle<Vec<T>>,
}

impl<T: Send + 'static> BackgroundWriter<T> {
    /// Starts writing with `write`, which returns what the server has acknowledged.
    pub(super) fn start(mut write: impl FnMut(u32) -> Option<T> + Send + 'static) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let ends = stop.clone();
        let acknowledged = std::thread::spawn(move || {
            let mut acknowledged = Vec::new();
            for number in 0.. {
                if ends.load(Ordering::Relaxed) {
                    break;
                }
                let began = now();
                acknowledged.extend(write(number));
                poll_until(TIMEOUT, || {
                    if began.elapsed() < WRITE_INTERVAL { Err("too early".to_owned()) } else { Ok(()) }
                });
            }
            acknowledged
        });
        Self { stop, acknowledged }
    }

    /// Stops the client and returns the acknowledged writes, asserting that there are more than ten.
    #[track_caller]
    pub(super) fn finish(self) -> Vec<T> {
        self.stop.store(true, Ordering::Relaxed);
        let acknowledged = self.acknowledged.join().unwrap();
        assert!(acknowledged.len() > 10, "{} writes were acknowledged", acknowledged.len());
        acknowledged
    }
}
