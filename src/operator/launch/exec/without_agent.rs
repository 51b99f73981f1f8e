//! Checks a voter against its resume record, and prepares its start, while the agent gives no decision.

use std::{ffi::OsString, io, path::Path, str::FromStr, sync::Arc, time::Duration};

use chronik_core::{launch::without_agent::Findings, node::Endpoints};
use futures_util::future::join_all;
use serde::Deserialize as _;
use tokio::{net::TcpStream, time::timeout};

use super::{
    decision::{Decision, Node, Prepared},
    local_server::{LocalServer, Location, NewerInfo},
    recovery::Restorer,
    resume_record::{DataIdentity, Recorder, ResumeRecord},
    server_config::ServerConfigArgs,
    supervisor::Supervised,
    tls::{self, ServerTls},
};
use crate::{
    api,
    cli::{error::CliError, output::wait_progress::WaitProgress},
    servers::launch::{error::ExecError, setting_origin::config_error},
};

/// As long as returning agents look for a recovered cluster.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(20);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// The value of `--agent-timeout`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AgentTimeout {
    /// Only etcd restarts alone, because its peers reject a removed member and another cluster.
    Auto,
    Never,
    After(Duration),
}

impl FromStr for AgentTimeout {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.trim() {
            "" | "auto" => Ok(Self::Auto),
            "never" => Ok(Self::Never),
            text => {
                let time = humantime::parse_duration(text).ok().filter(|it| !it.is_zero());
                time.map(Self::After).ok_or("write a duration such as 20s, or `never` to wait for the agent")
            }
        }
    }
}

impl AgentTimeout {
    /// Returns true if `server` gets a resume record.
    pub(super) fn applies_to(self, server: &LocalServer) -> Result<bool, ExecError> {
        match self {
            Self::Auto => Ok(server.flag().is_some_and(|it| it.kind().properties().restarts_without_agent)),
            Self::Never => Ok(false),
            Self::After(_) if server.data.rejoins_on_start() => Err(config_error(
                "this server cannot restart without its agent, because it would erase its data if it had been removed"
                    .to_owned(),
                "remove --agent-timeout",
            )),
            Self::After(_) => Ok(true),
        }
    }
}

/// The time into the wait at which the agent is given up. The checks run during the second half of the timeout.
pub(super) struct Countdown {
    timeout: Duration,
    due: Duration,
}

impl Countdown {
    pub(super) fn new(setting: AgentTimeout) -> Self {
        let timeout = if let AgentTimeout::After(time) = setting { time } else { DEFAULT_TIMEOUT };
        Self { timeout, due: timeout }
    }

    pub(super) fn restart(&mut self, elapsed: Duration) {
        self.due = elapsed.saturating_add(self.timeout);
    }

    pub(super) fn is_check_due(&self, elapsed: Duration) -> bool {
        elapsed >= self.due - self.timeout / 2
    }

    /// Adds the time to `findings`. The agents of hosts that have only just returned get half of the timeout.
    pub(super) fn complete(&mut self, findings: Findings, elapsed: Duration) -> Findings {
        if findings.is_isolated {
            self.due = elapsed.saturating_add(self.timeout / 2);
        }
        Findings { is_due: elapsed >= self.due, ..findings }
    }
}

/// A server as its resume record describes it.
pub(super) struct RecordedServer {
    pub(super) server: Arc<LocalServer>,
    pub(super) decision: Decision,
    node: Node,
    record: ResumeRecord,
}

impl RecordedServer {
    /// Returns `None` unless `dir` holds the recorded data. It writes nothing to a volume that may be missing.
    pub(super) fn open(
        dir: &Path,
        command: &[OsString],
        configuration: &ServerConfigArgs,
    ) -> Result<Option<Self>, ExecError> {
        let parse = |record: ResumeRecord| {
            let info = (
                api::Info::deserialize(&record.info).ok()?,
                NewerInfo::deserialize(&record.info).ok()?.config,
            );
            Some((
                info,
                Node::deserialize(&record.node).ok()?,
                record.decision.clone().try_into().ok()?,
                record,
            ))
        };
        let Some((info, node, decision, record)) = ResumeRecord::read(dir).and_then(parse) else {
            return Ok(None);
        };
        let location = Location::new(info, dir, command, configuration.clone(), true)?;
        if location.is_inspected() && !location.has_data() {
            return Ok(None);
        }
        let server = Arc::new(location.open(command)?);
        let is_same = DataIdentity::of(&server).as_ref() == Some(&record.data);
        Ok(is_same.then_some(Self { server, decision, node, record }))
    }

    pub(super) async fn examine(&self) -> Findings {
        if !self.record.host.is_this_host() {
            return Findings { is_other_host: true, ..Findings::default() };
        }
        let (own, voters) = (&self.node.endpoints, self.decision.voter_endpoints());
        let (own_port, ports) = tokio::join!(probe(own), join_all(voters.iter().map(probe)));
        let running = voters.iter().zip(&ports).filter(|(_, port)| **port == Port::Open);
        tls::ensure_certificate(&self.server);
        let peers = self.server.peer_inspection();
        let lists = join_all(
            running.filter_map(|(voter, _)| Some(peers.as_ref()?.members_at(voter, &self.server.command))),
        )
        .await;
        let (lists, me) = (Vec::from_iter(lists.iter().flatten()), self.server.data.identity());
        Findings {
            is_running: own_port == Port::Open,
            is_replaced: me.as_ref().is_some_and(|me| lists.iter().any(|(cluster, _)| *cluster != me.group)),
            is_removed: !lists.is_empty()
                && me.is_some_and(|me| {
                    lists.iter().all(|(_, members)| members.iter().all(|it| it.member != me.member))
                }),
            is_isolated: ports.iter().filter(|it| **it != Port::Silent).count() <= voters.len() / 2,
            ..Findings::default()
        }
    }

    pub(super) async fn prepare(
        self,
        waiting: &mut WaitProgress<'_, '_>,
    ) -> Result<(Prepared, Supervised), CliError> {
        let Self { server, decision, node, record } = self;
        let tls = ServerTls::prepare(&server, &node.endpoints, &decision).await?.map(Box::new);
        let variables = tls.as_ref().map_or(&[][..], |it| &it.template_variables);
        let (args, local) = ((&server.configuration, &*server.command), (node, record.node, record.running));
        let prepared = decision.render(args, local, variables, Some(&server.data), waiting)?;
        let restorer = record.has_store.and_then(|it| Restorer::new(server.clone(), it)).map(Box::new);
        let recorder = Some(Recorder::new(server.clone(), record.has_store, false));
        Ok((prepared, Supervised { server, restorer, tls, recorder, companion: None }))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Port {
    Silent,
    /// The host is up, or has no endpoint to check.
    Closed,
    Open,
}

async fn probe(endpoints: &Endpoints) -> Port {
    let connect = async |address: &String| match timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await {
        Ok(Ok(_)) => Port::Open,
        Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => Port::Closed,
        Ok(Err(_)) | Err(_) => Port::Silent,
    };
    join_all(endpoints.values().map(connect)).await.into_iter().max().unwrap_or(Port::Closed)
}
