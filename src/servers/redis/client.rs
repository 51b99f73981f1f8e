//! A RESP client for the port of a Redis server or Sentinel.

use std::path::Path;
use std::time::Duration;

use chronik_providers::Address;
use tokio::time::timeout;

use super::replies::{self, Info, MonitorSettings, SentinelState, SentinelView, split};
use crate::{
    admin_credential,
    client::{
        line_protocol::LineConnection,
        tls::{self, TlsFiles},
        url::Url,
    },
    driver::{Fault, ServerRequestError},
};

/// Timeout for one connection with all its commands. A poll makes up to three in sequence, and has four seconds.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of values that a reply may have announced but not sent yet. Sentinel sends about 40 per server.
const MAX_VALUES: u64 = 10_000;

/// The address of a server or Sentinel, and the files needed to connect to it.
#[derive(Debug, Clone)]
pub(super) struct RedisClient {
    pub(super) url: Url,
    pub(super) tls: TlsFiles,
}

/// The credentials of all servers and Sentinels.
pub(super) struct Login {
    /// The ACL user; `None` for the default user.
    pub(super) user: Option<String>,
    pub(super) password: String,
}

impl Login {
    /// Reads either a password, or a user name and a password on two lines.
    pub(super) fn read(path: &Path) -> Result<Self, Fault> {
        let text = admin_credential::read_lines(path)?;
        let lines: Vec<_> = text.lines().collect();

        match lines[..] {
            [password] => Ok(Self {
                user: None,
                password: password.to_owned(),
            }),
            [user, password] => Ok(Self {
                user: Some(user.trim().to_owned()),
                password: password.to_owned(),
            }),
            _ => Err(Fault::Secret(format!(
                "{} has more than two lines; write a password, or a user name and then a password",
                path.display()
            ))),
        }
    }

    /// Returns the options with which Sentinel logs in to the servers. Sentinel rewrites its credentials without
    /// quotes, so whitespace and quotes in the password are percent-encoded. The templates make the servers accept that
    /// form as a second password.
    pub(super) fn for_sentinel(&self) -> Vec<(&'static str, String)> {
        let mut password = String::new();
        for char in self.password.chars() {
            if " \"'\t\n\r".contains(char) {
                password.push_str(&format!("%{:02X}", u32::from(char)));
            } else {
                password.push(char);
            }
        }

        let mut options = Vec::new();
        if let Some(user) = &self.user {
            options.push(("auth-user", user.clone()));
        }
        options.push(("auth-pass", password));
        options
    }
}

impl RedisClient {
    /// Returns a client for another address, with the same scheme and credentials.
    pub(super) fn for_address(&self, address: &str) -> Result<Self, ServerRequestError> {
        let Ok(Address {
            host,
            port: Some(port),
        }) = address.parse()
        else {
            let problem = format!("invalid HOST:PORT {address:?}");
            return Err(self.fault(Fault::not_understood(problem)));
        };

        Ok(Self {
            url: Url {
                host,
                port: port.get(),
                ..self.url.clone()
            },
            tls: self.tls.clone(),
        })
    }

    pub(super) fn fault(&self, fault: Fault) -> ServerRequestError {
        ServerRequestError {
            place: self.url.to_string(),
            path: String::new(),
            fault,
        }
    }

    /// Reads `--server-secret-file`, if it is set.
    pub(super) fn login(&self) -> Result<Option<Login>, Fault> {
        self.tls.secret.as_deref().map(Login::read).transpose()
    }

    /// Returns a server's replication state.
    pub(super) async fn info(&self) -> Result<Info, ServerRequestError> {
        let reply = self.run_command(&["INFO"]).await?;
        Info::parse(&reply.concat()).map_err(|fault| self.fault(fault))
    }

    /// Returns the value of a server's setting.
    pub(super) async fn setting(&self, name: &str) -> Result<String, ServerRequestError> {
        // The reply is the name followed by the value.
        let mut reply = self.run_command(&["CONFIG", "GET", name]).await?;
        Ok(reply.pop().unwrap_or_default())
    }

    /// Makes a server a replica of `master`, also after a restart.
    pub(super) async fn follow(&self, master: &str) -> Result<(), ServerRequestError> {
        let (host, port) = split(master);
        self.run_pipeline(&[], &[&["REPLICAOF", host, port], &["CONFIG", "REWRITE"]])
            .await
    }

    pub(super) async fn sentinel_state(&self) -> Result<SentinelState, ServerRequestError> {
        self.with_connection(read_sentinel_state).await
    }

    /// Runs a command, which must be safe to repeat, and returns the reply with nested arrays flattened.
    pub(super) async fn run_command(
        &self,
        command: &[&str],
    ) -> Result<Vec<String>, ServerRequestError> {
        self.with_connection(|mut lines| async move { call(&mut lines, command).await })
            .await
    }

    /// Runs subcommands of `SENTINEL`. They take effect even if the Sentinel has lost its disk and cannot save them.
    pub(super) async fn configure_sentinel(
        &self,
        commands: &[&[&str]],
    ) -> Result<(), ServerRequestError> {
        match self.run_pipeline(&["SENTINEL"], commands).await {
            Err(ServerRequestError {
                fault: Fault::Refused(text),
                ..
            }) if text.contains("Failed to save config") => Ok(()),
            result => result,
        }
    }

    /// Sends commands that start with `prefix` in one write, so that a crash of the agent cannot separate them.
    pub(super) async fn run_pipeline(
        &self,
        prefix: &[&str],
        commands: &[&[&str]],
    ) -> Result<(), ServerRequestError> {
        let mut request = String::new();
        for command in commands {
            request.push_str(&encode(&[prefix, command].concat()));
        }
        let request = request.as_str();

        self.with_connection(|mut lines| async move {
            lines.send(request).await?;

            // Every reply is awaited, and the first error is returned.
            let mut result = Ok(());
            for _ in commands {
                let reply = read_reply(&mut lines).await;
                if result.is_ok() {
                    result = reply.map(drop);
                }
            }
            result
        })
        .await
    }

    /// Queues a write in a transaction, and discards it. Redis checks whether it accepts a command when it queues it.
    pub(super) async fn queue_write(&self) -> Result<(), ServerRequestError> {
        self.with_connection(|mut lines| async move {
            call(&mut lines, &["MULTI"]).await?;
            // The two conditions exclude each other, so not even executing this would set a key.
            call(&mut lines, &["SET", "chronik-agent", "", "NX", "XX"]).await?;
            call(&mut lines, &["DISCARD"]).await.map(drop)
        })
        .await
    }

    /// Runs `exchange` on an authenticated connection, and distinguishes a TLS mismatch from a server that is down. If
    /// the connection breaks, `exchange` runs once more, so its commands may be executed twice.
    async fn with_connection<T, F>(
        &self,
        exchange: impl Fn(LineConnection) -> F,
    ) -> Result<T, ServerRequestError>
    where
        F: Future<Output = Result<T, Fault>>,
    {
        let attempt = || Box::pin(async { exchange(self.connect().await?).await });
        let retried = async {
            match attempt().await {
                // Sentinel disconnects all clients when it reconfigures a server. A server that has exited refuses the
                // retry.
                Err(Fault::Broken(_)) => attempt().await,
                result => result,
            }
        };

        let fault = match timeout(REQUEST_TIMEOUT, retried).await {
            Ok(Ok(value)) => return Ok(value),
            Ok(Err(fault)) => fault,
            Err(_) => Fault::Silent(REQUEST_TIMEOUT),
        };

        let mut fault = tls::diagnose(&self.url, &self.tls, fault).await;
        if let Fault::Broken(cause) = &fault {
            // Something accepted two connections, so this is no evidence of a failure.
            fault = Fault::not_understood(format!(
                "the port closes connections without a reply: {cause}"
            ));
        }
        Err(self.fault(fault))
    }

    /// Opens a connection, with TLS if the URL asks for it, and logs in if the agent has a password.
    async fn connect(&self) -> Result<LineConnection, Fault> {
        let mut lines = LineConnection::open(&self.url).await?;
        if self.url.is_secure {
            lines = lines.upgrade_to_tls(&self.url, &self.tls).await?;
        }

        let Some(Login { user, password }) = self.login()? else {
            return Ok(lines);
        };
        let command = match user.as_deref() {
            Some(user) => vec!["AUTH", user, password.as_str()],
            None => vec!["AUTH", password.as_str()],
        };
        match call(&mut lines, &command).await {
            Ok(_) => Ok(lines),
            // The server does not require a password.
            Err(Fault::Refused(text)) if text.contains("without any password") => Ok(lines),
            Err(fault) => Err(fault),
        }
    }
}

/// Asks a Sentinel what it monitors, and for the details if that is exactly one master.
async fn read_sentinel_state(mut lines: LineConnection) -> Result<SentinelState, Fault> {
    let masters = call(&mut lines, &["SENTINEL", "MASTERS"]).await?;
    if masters.is_empty() {
        return Ok(SentinelState::Idle);
    }
    let Ok([master]) = <[_; 1]>::try_from(replies::instances(&masters)?) else {
        return Ok(SentinelState::Shared);
    };
    let settings = MonitorSettings::parse(&masters)?;

    let mut reply = call(&mut lines, &["SENTINEL", "CONFIG", "GET", "announce-ip"]).await?;
    let announced_host = reply.pop().unwrap_or_default();

    let reply = call(&mut lines, &["SENTINEL", "REPLICAS", &master.name]).await?;
    let replicas = replies::instances(&reply)?;

    let reply = call(&mut lines, &["SENTINEL", "SENTINELS", &master.name]).await?;
    let peers = replies::instances(&reply)?;

    Ok(SentinelState::Monitoring(Box::new(SentinelView {
        master,
        replicas,
        peers,
        settings,
        announced_host,
    })))
}

async fn call(lines: &mut LineConnection, command: &[&str]) -> Result<Vec<String>, Fault> {
    lines.send(&encode(command)).await?;
    read_reply(lines).await
}

/// Encodes a command as an array of bulk strings, so that arguments need no quoting.
fn encode(command: &[&str]) -> String {
    let arguments: Vec<String> = command
        .iter()
        .map(|text| format!("${}\r\n{text}\r\n", text.len()))
        .collect();
    format!("*{}\r\n{}", command.len(), arguments.concat())
}

/// Reads one RESP reply, with nested arrays flattened. The first character of each line gives the type of its value.
async fn read_reply(lines: &mut LineConnection) -> Result<Vec<String>, Fault> {
    let mut values = Vec::new();
    let mut remaining: u64 = 1;
    while remaining > 0 {
        remaining -= 1;
        let line = lines.line().await?;
        let invalid = || {
            let excerpt: String = line.chars().take(80).collect();
            Fault::not_understood(format!("{excerpt:?}"))
        };

        match line.split_at_checked(1).ok_or_else(invalid)? {
            // A null array, and a null string.
            ("*", "-1") => {}
            ("$", "-1") => values.push(String::new()),
            // An array, whose elements follow.
            ("*", count) => {
                let count: u32 = count.parse().map_err(|_| invalid())?;
                remaining += u64::from(count);
            }
            // A bulk string, whose bytes follow.
            ("$", length) => {
                let length = length.parse().map_err(|_| invalid())?;
                let body = lines.body(length).await?;
                values.push(String::from_utf8_lossy(&body).into_owned());
            }
            // A simple string or an integer.
            ("+" | ":", text) => values.push(text.to_owned()),
            ("-", text) => return Err(error_reply(text)),
            _ => return Err(invalid()),
        }

        if remaining > MAX_VALUES {
            let problem = format!("the reply has more than {MAX_VALUES} values");
            return Err(Fault::not_understood(problem));
        }
    }
    Ok(values)
}

/// Classifies the text of a Redis error reply. A server that is still loading its data counts as leaderless, and so as
/// down. Every other error is inconclusive: it leaves the server's health unknown.
fn error_reply(text: &str) -> Fault {
    if text.starts_with("ERR unknown command") {
        // The rest repeats the arguments, which may include the password.
        let error = text.split(',').next().unwrap_or(text);
        return Fault::refused(&format!(
            "{error}; check the port, and remove any rename-command for this command"
        ));
    }

    let code = text.split(' ').next().unwrap_or(text);
    match code {
        "NOAUTH" | "WRONGPASS" => Fault::Secret(text.to_owned()),
        "NOPERM" => Fault::Secret(format!("{text}; grant the command to the agent's ACL user")),
        "LOADING" => Fault::Leaderless,
        _ => Fault::refused(text),
    }
}
