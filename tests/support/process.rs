//! Runs the real binary: one-off commands, and agents that tests query over HTTP.

use std::{
    ffi::OsStr,
    fs,
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    os::unix::net::UnixStream,
    path::PathBuf,
    process::{Child, Command, Output, Stdio},
    rc::Rc,
    sync::atomic::{AtomicU32, Ordering},
    time::Duration,
};

use serde_json::Value;

use crate::support::wait::poll_until;

/// Time for one step of an agent on loopback, even on a busy machine.
pub(crate) const STEP_TIMEOUT: Duration = Duration::from_secs(30);

/// Waits until no other test runs a demo, and keeps them waiting until the result is dropped. Two demos that start
/// together both find the default ports free.
pub(crate) fn lock_demo_ports() -> fs::File {
    let path = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join("demo.lock");
    let file = fs::File::create(path).unwrap();
    file.lock().unwrap();
    file
}

/// A temporary directory that is removed when dropped.
pub(crate) struct TestDir(pub(crate) PathBuf);

impl TestDir {
    pub(crate) fn new() -> Self {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let path = std::env::temp_dir().join(format!(
            "chronik-agent-test-{}-{number}",
            std::process::id()
        ));
        fs::create_dir_all(&path).unwrap();
        Self(path)
    }

    pub(crate) fn file(&self, name: &str, text: &str) -> String {
        let path = self.0.join(name);
        fs::write(&path, text).unwrap();
        path.display().to_string()
    }

    /// Writes a file that only its owner can read.
    pub(crate) fn private_file(&self, name: &str, text: &str) -> String {
        let path = self.file(name, text);
        fs::set_permissions(&path, std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
        path
    }

    /// Writes a new gossip key to a file.
    pub(crate) fn gossip_key_file(&self) -> String {
        self.private_file("key", &run(["keygen"]).stdout)
    }
}

impl Drop for TestDir {
    fn drop(&mut self) {
        fs::remove_dir_all(&self.0).ok();
    }
}

/// Returns a command for the binary, with the agent's environment variables cleared.
pub(crate) fn agent_command() -> Command {
    wrapped_agent_command(&[])
}

/// Returns a command that runs the binary through a wrapper, which must exec it.
pub(crate) fn wrapped_agent_command(wrapper: &[String]) -> Command {
    // `benches/measure` selects the release build.
    let ours = std::env::var_os("CHRONIK_AGENT")
        .unwrap_or_else(|| env!("CARGO_BIN_EXE_chronik-agent").into());
    let mut command = match wrapper {
        [] => Command::new(ours),
        [first, rest @ ..] => {
            let mut command = Command::new(first);
            command.args(rest).arg(ours);
            command
        }
    };
    // The agent words its advice differently in a pod, where some CI runners are.
    command.env_remove("KUBERNETES_SERVICE_HOST");
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("CHRONIK_AGENT_") {
            command.env_remove(name);
        }
    }
    command
}

/// The result of a command: its exit code and output.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct CliOutput {
    pub(crate) code: i32,
    /// Standard output.
    pub(crate) stdout: String,
    /// Standard error.
    pub(crate) stderr: String,
}

impl CliOutput {
    /// Returns a successful result with empty standard error.
    pub(crate) fn succeeded(out: impl Into<String>) -> Self {
        Self {
            code: 0,
            stdout: out.into(),
            stderr: String::new(),
        }
    }

    /// Returns a failed result with empty standard output.
    pub(crate) fn failed(code: i32, error: impl Into<String>) -> Self {
        Self {
            code,
            stdout: String::new(),
            stderr: error.into(),
        }
    }
}

impl From<Output> for CliOutput {
    fn from(output: Output) -> Self {
        let text = |bytes| String::from_utf8(bytes).unwrap();
        Self {
            code: output.status.code().unwrap(),
            stdout: text(output.stdout),
            stderr: text(output.stderr),
        }
    }
}

/// Runs a command to completion.
pub(crate) fn run<S: AsRef<OsStr>>(args: impl IntoIterator<Item = S>) -> CliOutput {
    agent_command()
        .args(args)
        .stdin(Stdio::null())
        .output()
        .unwrap()
        .into()
}

/// Sends a signal, such as `TERM`, through the shell: a minimal system has no `kill` program.
pub(crate) fn send_signal(pid: u32, name: &str) {
    assert!(
        Command::new("sh")
            .args(["-c", &format!("kill -s {name} {pid}")])
            .status()
            .unwrap()
            .success()
    );
}

/// A running agent, or one that has been killed and can be started again.
pub(crate) struct AgentProcess {
    child: Child,
    wrapper: Vec<String>,
    args: Vec<String>,
    pub(crate) http: SocketAddr,
    pub(crate) dir: Rc<TestDir>,
}

impl AgentProcess {
    /// Starts an agent on free loopback ports.
    pub(crate) fn start(flags: &[&str]) -> Self {
        let own = ["--bind", "127.0.0.1:0", "--node-name", "box"];
        Self::launch(TestDir::new(), &[&own, flags].concat())
    }

    /// Starts an agent with its state and its log in `dir`; `DIR` in `flags` is replaced by its path.
    pub(crate) fn launch(dir: impl Into<Rc<TestDir>>, flags: &[&str]) -> Self {
        Self::launch_wrapped(&[], dir, flags)
    }

    /// Starts an agent through a wrapper that execs it, such as `env` or `unshare`. `DIR` is also replaced in the
    /// wrapper.
    pub(crate) fn launch_wrapped(
        wrapper: &[&str],
        dir: impl Into<Rc<TestDir>>,
        flags: &[&str],
    ) -> Self {
        let dir = dir.into();
        let place = dir.0.to_str().unwrap();
        let placed = flags
            .windows(2)
            .any(|pair| pair[0] == "--http" && !pair[1].starts_with("unix:"));
        let http: &[&str] = if placed {
            &[]
        } else {
            &["--http", "127.0.0.1:0"]
        };
        let own = [http, &["--state-dir", "DIR/state"]].concat();
        let args: Vec<_> = own
            .iter()
            .chain(flags)
            .map(|flag| flag.replace("DIR", place))
            .collect();
        let wrapper: Vec<_> = wrapper
            .iter()
            .map(|word| word.replace("DIR", place))
            .collect();
        let (child, http) = spawn(&dir, &wrapper, &args);
        Self {
            child,
            wrapper,
            args,
            http,
            dir,
        }
    }

    /// Kills the agent with SIGKILL, and waits until it is gone.
    pub(crate) fn kill(&mut self) {
        self.child.kill().ok();
        self.child.wait().unwrap();
    }

    /// Starts the agent again with the same flags, after it has exited.
    pub(crate) fn restart(&mut self) {
        (self.child, self.http) = spawn(&self.dir, &self.wrapper, &self.args);
    }

    /// Sends a signal, such as `TERM`.
    pub(crate) fn signal(&self, name: &str) {
        send_signal(self.pid(), name);
    }

    /// Everything that the agent has logged, over all its restarts.
    pub(crate) fn log(&self) -> String {
        read_log(&self.dir)
    }

    /// Returns the `--http` flag that points a command at this agent.
    pub(crate) fn http_flag(&self) -> String {
        format!("--http={}", self.http)
    }

    pub(crate) fn get(&self, path: &str) -> RawHttpResponse {
        self.send(&format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n"), "")
    }

    pub(crate) fn post(&self, path: &str, body: &str) -> RawHttpResponse {
        self.send(
            &format!(
                "POST {path} HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n"
            ),
            body,
        )
    }

    pub(crate) fn put(&self, path: &str, body: &str) -> RawHttpResponse {
        self.send(
            &format!(
                "PUT {path} HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n"
            ),
            body,
        )
    }

    /// Sends a request whose head is `head`.
    pub(crate) fn send(&self, head: &str, body: &str) -> RawHttpResponse {
        let mut stream = TcpStream::connect(self.http).unwrap();
        stream.set_read_timeout(Some(STEP_TIMEOUT)).unwrap();
        exchange(&mut stream, head, body)
    }

    /// Waits for the agent to exit, and returns its exit code.
    pub(crate) fn wait_for_exit(&mut self) -> i32 {
        let ended = || {
            self.child
                .try_wait()
                .unwrap()
                .ok_or_else(|| "the agent is still running".to_owned())
        };
        let (status, _) = poll_until(STEP_TIMEOUT, ended);
        status
            .code()
            .unwrap_or_else(|| panic!("the agent was killed by a signal:\n{}", read_log(&self.dir)))
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }
}

impl Drop for AgentProcess {
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
        if std::thread::panicking() {
            eprintln!("--- log of {}\n{}", self.args.join(" "), self.log());
        }
    }
}

fn spawn(dir: &TestDir, wrapper: &[String], args: &[String]) -> (Child, SocketAddr) {
    let before = read_log(dir).len();
    let log = fs::OpenOptions::new()
        .create(true)
        .append(true)
        .open(dir.0.join("log"))
        .unwrap();
    let mut command = wrapped_agent_command(wrapper);
    // A flag overrides this.
    command.env(
        "CHRONIK_AGENT_LOG_LEVEL",
        "info,chronik_agent::members=debug",
    );
    let mut child = command
        .args(args)
        .stdin(Stdio::null())
        .stderr(log)
        .spawn()
        .unwrap();
    let (http, _) = poll_until(STEP_TIMEOUT, || {
        let ended = child.try_wait().unwrap();
        let log = read_log(dir).split_off(before);
        // The log may be text or JSON.
        let lines = log.rsplit_once('\n').map_or("", |(lines, _)| lines);
        let addr = ["at=http://127.", "\"at\":\"http://127."]
            .iter()
            .find_map(|mark| lines.split_once(mark))
            .and_then(|(_, rest)| rest.split(['"', '\n', ' ']).next());
        match addr {
            Some(addr) => Ok(format!("127.{addr}").parse().unwrap()),
            None if ended.is_some() => panic!("the agent has exited:\n{log}"),
            None => Err(format!("no API yet:\n{log}")),
        }
    });
    (child, http)
}

fn read_log(dir: &TestDir) -> String {
    fs::read(dir.0.join("log"))
        .map(|log| String::from_utf8_lossy(&log).into_owned())
        .unwrap_or_default()
}

/// Sends a request over a connection.
pub(crate) fn request(stream: &mut TcpStream, head: &str, body: &str) -> RawHttpResponse {
    stream.set_read_timeout(Some(STEP_TIMEOUT)).unwrap();
    exchange(stream, head, body)
}

/// Sends a request over a unix socket.
pub(crate) fn request_over_unix(path: &str, head: &str) -> RawHttpResponse {
    let mut stream = UnixStream::connect(path).unwrap();
    stream.set_read_timeout(Some(STEP_TIMEOUT)).unwrap();
    exchange(&mut stream, head, "")
}

fn exchange(stream: &mut (impl Read + Write), head: &str, body: &str) -> RawHttpResponse {
    let length = if body.is_empty() {
        String::new()
    } else {
        format!("Content-Length: {}\r\n", body.len())
    };
    write!(stream, "{head}{length}Connection: close\r\n\r\n{body}").unwrap();
    let mut text = String::new();
    stream.read_to_string(&mut text).unwrap();
    let (head, body) = text.split_once("\r\n\r\n").unwrap();
    RawHttpResponse {
        head: head.to_owned(),
        body: body.to_owned(),
    }
}

/// A raw HTTP response.
pub(crate) struct RawHttpResponse {
    head: String,
    pub(crate) body: String,
}

impl RawHttpResponse {
    pub(crate) fn status(&self) -> u16 {
        self.head.split(' ').nth(1).unwrap().parse().unwrap()
    }

    pub(crate) fn header(&self, name: &str) -> &str {
        let mut headers = self.head.lines().filter_map(|line| line.split_once(": "));
        headers
            .find_map(|(found, value)| found.eq_ignore_ascii_case(name).then_some(value))
            .unwrap_or("")
    }

    pub(crate) fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap()
    }

    /// Checks that the body is a well-formed problem document, and returns its status and detail.
    pub(crate) fn problem(&self) -> (u16, String) {
        assert_eq!(self.header("content-type"), "application/problem+json");
        let document = self.json();
        let keys: Vec<&String> = document.as_object().unwrap().keys().collect();
        assert_eq!(keys, ["type", "title", "status", "detail"]);
        assert_eq!(document["status"], self.status());
        assert_eq!(document["type"], "about:blank");
        (
            self.status(),
            document["detail"].as_str().unwrap().to_owned(),
        )
    }
}
