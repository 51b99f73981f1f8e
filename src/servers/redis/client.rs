//! A RESP client for the port of a Redis server or Sentinel.

use std::path::Path;
use std::time::Duration;

use chronik_providers::Address;
use tokio::time::timeout;

use super::replies::{self, Info, MonitorSettings, SentinelState, SentinelView, split};
use crate::servers::{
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
/// Maximum number of values in a reply. Sentinel sends about 40 per server.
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
        match admin_credential::read_lines(path)?
            .lines()
            .collect::<Vec<_>>()[..]
        {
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

    /// Returns the options with which Sentinel logs in to the servers. The password is encoded as in the templates.
    pub(super) fn for_sentinel(&self) -> Vec<(&'static str, String)> {
        let encode = |it: char| {
            if " \"'\t\n\r".contains(it) {
                format!("%{:02X}", u32::from(it))
            } else {
                it.to_string()
            }
        };
        let user = self.user.clone().map(|user| ("auth-user", user));
        user.into_iter()
            .chain([("auth-pass", self.password.chars().map(encode).collect())])
            .collect()
    }
}

impl RedisClient {
    /// Returns a client for another address, with the same scheme and credentials.
    pub(super) fn for_address(&self, address: &str) -> Result<Self, ServerRequestError> {
        let invalid = || {
            self.fault(Fault::not_understood(format!(
                "invalid HOST:PORT {address:?}"
            )))
        };
        let Address { host, port } = address.parse().map_err(|_| invalid())?;
        let port = port.ok_or_else(invalid)?.get();
        Ok(Self {
            url: Url {
                host,
                port,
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
        Info::parse(&self.run_command(&["INFO"]).await?.concat()).map_err(|fault| self.fault(fault))
    }

    /// Returns the value of a server's setting.
    pub(super) async fn setting(&self, name: &str) -> Result<String, ServerRequestError> {
        Ok(self
            .run_command(&["CONFIG", "GET", name])
            .await?
            .pop()
            .unwrap_or_default())
    }

    /// Makes a server a replica of `master`, also after a restart.
    pub(super) async fn follow(&self, master: &str) -> Result<(), ServerRequestError> {
        let (host, port) = split(master);
        self.run_pipeline(&[], &[&["REPLICAOF", host, port], &["CONFIG", "REWRITE"]])
            .await
    }

    pub(super) async fn sentinel_state(&self) -> Result<SentinelState, ServerRequestError> {
        self.with_connection(|mut lines| async move {
            let reply = call(&mut lines, &["SENTINEL", "MASTERS"]).await?;
            let Ok([master]) = <[_; 1]>::try_from(replies::instances(&reply)?) else {
                return Ok(if reply.is_empty() {
                    SentinelState::Idle
                } else {
                    SentinelState::Shared
                });
            };
            let settings = MonitorSettings::parse(&reply)?;
            let announced_host = call(&mut lines, &["SENTINEL", "CONFIG", "GET", "announce-ip"])
                .await?
                .pop()
                .unwrap_or_default();
            let replicas = replies::instances(
                &call(&mut lines, &["SENTINEL", "REPLICAS", &master.name]).await?,
            )?;
            let peers = replies::instances(
                &call(&mut lines, &["SENTINEL", "SENTINELS", &master.name]).await?,
            )?;
            Ok(SentinelState::Monitoring(Box::new(SentinelView {
                master,
                replicas,
                peers,
                settings,
                announced_host,
            })))
        })
        .await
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
        let request = &String::from_iter(
            commands
                .iter()
                .map(|command| encode(&[prefix, command].concat())),
        );
        self.with_connection(|mut lines| async move {
            lines.send(request).await?;
            let mut result = Ok(());
            for _ in commands {
                result = result.and(read_reply(&mut lines).await.map(drop));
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

    /// Runs `exchange` on an authenticated connection, and distinguishes a TLS mismatch from a server that is down.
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

    async fn connect(&self) -> Result<LineConnection, Fault> {
        let mut lines = LineConnection::open(&self.url).await?;
        if self.url.is_secure {
            lines = lines.upgrade_to_tls(&self.url, &self.tls).await?;
        }
        if let Some(Login { user, password }) = self.login()? {
            let command: Vec<&str> = ["AUTH"]
                .into_iter()
                .chain(user.as_deref())
                .chain([&*password])
                .collect();
            match call(&mut lines, &command).await {
                // The server does not require a password.
                Err(Fault::Refused(text)) if text.contains("without any password") => {}
                result => drop(result?),
            }
        }
        Ok(lines)
    }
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

async fn read_reply(lines: &mut LineConnection) -> Result<Vec<String>, Fault> {
    let (mut values, mut left) = (Vec::new(), 1);
    while left > 0 {
        left -= 1;
        let line = lines.line().await?;
        let invalid =
            || Fault::not_understood(format!("{:?}", line.chars().take(80).collect::<String>()));
        let (kind, text) = line.split_at_checked(1).ok_or_else(invalid)?;
        match (kind, text) {
            ("*", "-1") => {}
            ("$", "-1") => values.push(String::new()),
            ("*", _) => left += u64::from(text.parse::<u32>().map_err(|_| invalid())?),
            ("$", _) => {
                let body = lines.body(text.parse().map_err(|_| invalid())?).await?;
                values.push(String::from_utf8_lossy(&body).into_owned());
            }
            ("+" | ":", _) => values.push(text.to_owned()),
            ("-", _) => return Err(error_reply(text)),
            _ => return Err(invalid()),
        }
        if left > MAX_VALUES {
            return Err(Fault::not_understood(format!(
                "the reply has more than {MAX_VALUES} values"
            )));
        }
    }
    Ok(values)
}

fn error_reply(text: &str) -> Fault {
    match text.split(' ').next() {
        Some("NOAUTH" | "WRONGPASS") => Fault::Secret(text.to_owned()),
        Some("NOPERM") => {
            Fault::Secret(format!("{text}; grant the command to the agent's ACL user"))
        }
        Some("LOADING") => Fault::Leaderless,
        _ if text.starts_with("ERR unknown command") => {
            // The rest repeats the arguments, which may include the password.
            let error = text.split(',').next().unwrap_or(text);
            Fault::refused(&format!(
                "{error}; check the port, and remove any rename-command for this command"
            ))
        }
        _ => Fault::refused(text),
    }
}
