//! Servers that are started by the very commands of their page: each beside an agent of its own, on a loopback address of its own.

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

use super::service::Service;
use crate::{
    awaiting::{now, within},
    cluster,
    founding_api::{LOOK, wait_until},
    running::{Agent, Dir, program, run},
};

/// Time for a change of members, with all starts and elections that it takes, while five such clusters run beside this one.
pub(super) const PATIENCE: Duration = Duration::from_secs(180);
/// Time between two writes, which leaves the processors to the servers.
const PACE: Duration = Duration::from_millis(10);
/// Words of the pages that stand for a place of the reader's own, and must be found there.
const SEEDS: &str = "provider=dns name=_chronik._udp.example.com";
const KEY: &str = "/etc/chronik-agent/key";
/// The same for servers that have one.
const SECRET: &str = "/etc/chronik-agent/secret";
/// The word in that file.
pub(super) const PASSWORD: &str = "hush";

/// Pieces of a page, each with what stands for it here; `ADDR` and `DIR` are those of the host.
pub(super) type Places = &'static [(&'static str, &'static str)];

/// The commands of one page, for hosts that find each other.
pub(super) struct Site {
    /// The commands of the page's first example: that of the agent, the one that starts the server, and what runs beside it.
    commands: Vec<String>,
    places: Places,
    /// Further words for the agent, for `exec`, and for the server.
    more: [Vec<String>; 3],
    pub(super) addrs: Vec<String>,
    key: String,
    secret: String,
    _dir: Dir,
}

/// An agent, and the server that `exec` starts beside it.
pub(super) struct Host {
    pub(super) agent: Agent,
    pub(super) addr: String,
    pub(super) server: Option<Service>,
    exec: Vec<String>,
    beside: Vec<String>,
    /// Groups of processes, each a command that runs beside the server.
    groups: Vec<Child>,
}

impl Site {
    /// The first example of this page, for agents with `more` flags.
    pub(super) fn of(page: &str, places: Places, more: &[&str]) -> Self {
        let (_, example) = page.split_once("```sh\n").unwrap();
        let (example, _) = example.split_once("```").unwrap();
        for (piece, _) in places.iter().chain(&[(SEEDS, ""), (KEY, "")]) {
            assert!(example.contains(piece), "the page has no {piece}");
        }
        let dir = Dir::new();
        let [key, secret] = [dir.group_key(), dir.private("secret", &format!("{PASSWORD}\n"))];
        Self {
            commands: example.replace("\\\n", " ").lines().map(str::to_owned).collect(),
            places,
            more: [owned(more), vec![], vec![]],
            addrs: cluster::addrs(3).0,
            key,
            secret,
            _dir: dir,
        }
    }

    /// Further words for `exec`, and for the server that it starts.
    #[cfg(feature = "tls")]
    pub(super) fn add(&mut self, exec: &[&str], server: &[&str]) {
        self.more[1].extend(owned(exec));
        self.more[2].extend(owned(server));
    }

    /// Hosts `a`, `b`, `c` and so on, whose servers do not run yet.
    pub(super) fn hosts(&self) -> Vec<Host> {
        let names = ["a", "b", "c", "d", "e"].into_iter().zip(&self.addrs);
        names.map(|(name, addr)| self.host_in(Dir::new(), name, addr)).collect()
    }

    /// Hosts `a`, `b` and `c`, whose servers have founded a cluster.
    #[track_caller]
    pub(super) fn found(&self) -> Vec<Host> {
        let mut hosts = self.hosts();
        hosts.iter_mut().for_each(Host::exec);
        for host in &hosts {
            host.wait_for_voters(&["a", "b", "c"]);
            // Servers that start for the first time are no outage.
            assert!(!host.agent.log().contains("quorum-lost"), "{}", host.agent.log());
        }
        hosts
    }

    /// Founds a cluster of `a`, `b` and `c` although a stranger had this port of the last one until the others had founded it.
    #[track_caller]
    pub(super) fn found_with_taken(&self, port: u16) {
        let mut hosts = self.hosts();
        let in_its_place = TcpListener::bind((hosts[2].addr.as_str(), port)).unwrap();
        hosts.iter_mut().for_each(Host::exec);
        wait_until(&hosts[2].agent, LOOK, |answer| answer["established"] == true);
        drop(in_its_place);
        hosts[0].wait_for_voters(&["a", "b", "c"]);
    }

    /// Founds a cluster of `a`, `b` and `c` although strangers had this port of all of them until a server had failed.
    #[track_caller]
    pub(super) fn found_with_all_taken(&self, port: u16) {
        let mut hosts = self.hosts();
        let take = |host: &Host| TcpListener::bind((host.addr.as_str(), port)).unwrap();
        let in_their_place: Vec<TcpListener> = hosts.iter().map(take).collect();
        hosts.iter_mut().for_each(Host::exec);
        let process = |host: &Host| host.server.as_ref().unwrap().process();
        let first: Vec<u32> = hosts.iter().map(process).collect();
        // Redis' founders wait for the first of them, which alone is started then.
        within(PATIENCE, || {
            let has_failed = hosts.iter().map(process).ne(first.iter().copied());
            if has_failed { Ok(()) } else { Err("no server has failed".to_owned()) }
        });
        drop(in_their_place);
        hosts[0].wait_for_voters(&["a", "b", "c"]);
    }

    /// A further host.
    pub(super) fn host(&self, name: &str) -> Host {
        self.host_in(Dir::new(), name, &cluster::loopback().to_string())
    }

    /// A host with its state in this directory.
    pub(super) fn host_in(&self, dir: impl Into<Rc<Dir>>, name: &str, addr: &str) -> Host {
        let dir = dir.into();
        let place = dir.0.display().to_string();
        let seeds = format!("provider=static addrs={}", self.addrs.join(","));
        let fill = |command: &String| {
            let placed = self.places.iter().fold(command.clone(), |text, (from, to)| text.replace(from, to));
            let placed = placed.replace("ADDR", addr).replace("DIR", &place);
            placed.replace(SEEDS, &seeds).replace(KEY, &self.key).replace(SECRET, &self.secret)
        };
        let filled: Vec<String> = self.commands.iter().map(fill).collect();
        let [agent, exec, beside @ ..] = filled.as_slice() else { panic!("{filled:?}") };
        let [for_agent, for_exec, for_server] = &self.more;
        let own = owned(&["--node-name", name, "--bind", addr, "--profile", "local"]);
        let flags = [own, words(agent).split_off(1), for_agent.clone()].concat();
        let exec = words(exec).split_off(2);
        Host {
            agent: Agent::launch(dir, &flags.iter().map(String::as_str).collect::<Vec<_>>()),
            addr: addr.to_owned(),
            server: None,
            exec: [for_exec.clone(), exec, for_server.clone()].concat(),
            beside: beside.to_vec(),
            groups: vec![],
        }
    }
}

fn owned(words: &[&str]) -> Vec<String> {
    words.iter().map(|word| (*word).to_owned()).collect()
}

/// The words of a command, as a shell takes them.
fn words(command: &str) -> Vec<String> {
    let parts = command.split('"').enumerate();
    let words =
        parts.flat_map(|(at, part)| if at % 2 == 1 { vec![part] } else { part.split_whitespace().collect() });
    words.map(str::to_owned).collect()
}

impl Host {
    /// Starts the server as the page says, which waits for its agent's decision, and what runs beside it.
    pub(super) fn exec(&mut self) {
        let log = fs::OpenOptions::new().create(true).append(true).open(self.agent.dir.0.join("server.log"));
        let log = log.unwrap();
        let logged = |command: &mut Command| {
            let (out, errors) = (log.try_clone().unwrap(), log.try_clone().unwrap());
            command.stdin(Stdio::null()).stdout(out).stderr(errors);
        };
        let mut command = program();
        logged(
            command
                .args(["exec", &self.agent.at(), "--set", &format!("bind={}", self.addr)])
                .args(&self.exec),
        );
        self.server = Some(Service::start(command));
        if self.groups.is_empty() {
            let beside = |line: &String| {
                let mut command = Command::new("sh");
                logged(command.args(["-c", line]).process_group(0));
                command.spawn().unwrap()
            };
            self.groups = self.beside.iter().map(beside).collect();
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

    /// Gives the server a variable in its environment.
    pub(super) fn set(&mut self, name: &str, value: &str) {
        self.exec.splice(0..0, owned(&["--env", &format!("{name}={value}")]));
    }

    /// A command of a shell that runs beside the server from its next start on.
    pub(super) fn run_beside(&mut self, command: &str) {
        self.beside.push(command.to_owned());
    }

    /// All that the server here has written to its log.
    pub(super) fn server_log(&self) -> String {
        fs::read_to_string(self.agent.dir.0.join("server.log")).unwrap_or_default()
    }

    /// The data directory, as the page's places have it.
    pub(super) fn data(&self) -> PathBuf {
        self.agent.dir.0.join("data")
    }

    /// Kills all that runs on this host.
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
            server.end(Signal::KILL);
        }
    }

    /// Ends the server in good order.
    pub(super) fn stop_server(&mut self) {
        if let Some(server) = self.server.take() {
            server.end(Signal::TERM);
        }
    }

    /// Destroys the server's data, and starts it again as its host would.
    #[track_caller]
    pub(super) fn lose_disk(&mut self) {
        self.kill_server();
        self.empty();
        self.exec();
        self.wait_for_reason("server_state_lost");
    }

    /// Destroys the server's data, though what runs beside it may still write there.
    #[track_caller]
    pub(super) fn empty(&self) {
        within(PATIENCE, || {
            let removed = fs::remove_dir_all(self.data());
            if self.data().exists() { Err(format!("{removed:?}")) } else { Ok(()) }
        });
    }

    /// Carries out a command at the agent here until it is done: the one beside the leader may not have heard of a loss yet.
    #[track_caller]
    pub(super) fn command(&self, words: &[&str]) {
        let at = self.agent.at();
        within(PATIENCE, || {
            let ended = run(words.iter().copied().chain([at.as_str()]));
            if ended.code == 0 { Ok(()) } else { Err(format!("{ended:?}")) }
        });
    }

    /// Waits until exactly these vote and run, by the word of the server here.
    #[track_caller]
    pub(super) fn wait_for_voters(&self, wanted: &[&str]) {
        within(PATIENCE, || {
            let answer = self.agent.get("/v1/voters").json();
            let members = answer["members"].as_array().cloned().unwrap_or_default();
            let votes = |member: &&Value| member["votes"] == true && member["up"] == true;
            let mut found: Vec<_> =
                members.iter().filter(votes).filter_map(|it| it["name"].as_str()).collect();
            found.sort_unstable();
            let is_all = found.len() == members.len() && !answer["leader"].is_null();
            if is_all && found == wanted { Ok(()) } else { Err(format!("{wanted:?} do not vote: {answer}")) }
        });
    }

    /// Waits until the server here is held back by this reason; returns its sentence.
    #[track_caller]
    pub(super) fn wait_for_reason(&self, code: &str) -> String {
        let (said, _) = within(PATIENCE, || {
            let answer = self.agent.get(LOOK).json();
            let reason = &answer["reasons"][0];
            if reason["code"] == code { Ok(reason["message"].clone()) } else { Err(answer.to_string()) }
        });
        said.as_str().unwrap().to_owned()
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        self.kill_groups();
        self.kill_server();
        if std::thread::panicking() {
            let log = self.server_log();
            let told =
                ["bootstrap", "voters"].map(|what| run([what, "--format", "json", &self.agent.at()]).out);
            eprintln!("--- at {}:\n{}\n--- log of the server there\n{log}", self.addr, told.concat());
        }
    }
}

/// A client that writes one number after the other all the time, and keeps what was acknowledged.
pub(super) struct Writer<T> {
    stop: Arc<AtomicBool>,
    acknowledged: JoinHandle<Vec<T>>,
}

impl<T: Send + 'static> Writer<T> {
    /// Writes by `write`, which returns what the server has acknowledged.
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
                within(
                    PATIENCE,
                    || if began.elapsed() < PACE { Err("too early".to_owned()) } else { Ok(()) },
                );
            }
            acknowledged
        });
        Self { stop, acknowledged }
    }

    /// Ends it; returns all that was acknowledged, more than ten.
    #[track_caller]
    pub(super) fn end(self) -> Vec<T> {
        self.stop.store(true, Ordering::Relaxed);
        let acknowledged = self.acknowledged.join().unwrap();
        assert!(acknowledged.len() > 10, "{} writes were acknowledged", acknowledged.len());
        acknowledged
    }
}
