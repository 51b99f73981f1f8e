//! Checks a voter against its resume record, and prepares its start, while the agent gives no decision.

use std::{
    collections::BTreeSet, ffi::OsString, path::Path, str::FromStr, sync::Arc, time::Duration,
};

use chronik_node::api;
use chronik_rules::launch::without_agent::{Findings, RemovalTimer};
use chronik_servers::launch::{error::ExecError, setting_origin::config_error};
use serde::Deserialize as _;

use super::{
    decision::{Decision, Node, NodeSettings, Prepared},
    launch_report,
    local_server::{LocalServer, Location},
    recorder::Recorder,
    recovery::Restorer,
    resume_record::{DataIdentity, ResumeRecord},
    server_config::ServerConfigArgs,
    supervisor::Supervised,
    tls::{self, ServerTls},
    unsupervised_run, voter_check,
};
use crate::cli::{error::CliError, output::wait_progress::WaitProgress};

/// As long as returning agents look for a recovered cluster.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(20);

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
            text => match humantime::parse_duration(text) {
                Ok(time) if !time.is_zero() => Ok(Self::After(time)),
                Ok(_) | Err(_) => {
                    Err("write a duration such as 20s, or `never` to wait for the agent")
                }
            },
        }
    }
}

impl AgentTimeout {
    /// Returns true if `server` gets a resume record.
    pub(super) fn applies_to(self, server: &LocalServer) -> Result<bool, ExecError> {
        match self {
            Self::Auto => Ok(server
                .flag()
                .is_some_and(|flag| flag.kind().properties().restarts_without_agent)),
            Self::Never => Ok(false),
            Self::After(_) if server.data.rejoins_on_start() => Err(config_error(
                "this server cannot restart without its agent, because it would erase its data \
                 if it had been removed"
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
    pub(super) removal: RemovalTimer,
}

impl Countdown {
    pub(super) fn new(setting: AgentTimeout) -> Self {
        let timeout = if let AgentTimeout::After(time) = setting {
            time
        } else {
            DEFAULT_TIMEOUT
        };
        Self {
            timeout,
            due: timeout,
            removal: RemovalTimer::default(),
        }
    }

    pub(super) fn restart(&mut self, elapsed: Duration) {
        self.due = elapsed.saturating_add(self.timeout);
        self.removal = RemovalTimer::default();
    }

    pub(super) fn is_check_due(&self, elapsed: Duration) -> bool {
        elapsed >= self.due - self.timeout / 2
    }

    /// Adds the time to `findings`. The agents of hosts that have only just returned get half of the timeout.
    pub(super) fn complete(&mut self, findings: Findings, elapsed: Duration) -> Findings {
        if findings.is_isolated {
            self.due = elapsed.saturating_add(self.timeout / 2);
        }
        Findings {
            is_due: elapsed >= self.due,
            ..findings
        }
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
    /// Returns `None` unless `dir` holds a readable resume record and the data that it describes. After `None`, the
    /// caller needs the agent's decision. It writes nothing to a volume that may be missing.
    pub(super) fn open(
        dir: &Path,
        command: &[OsString],
        configuration: &ServerConfigArgs,
    ) -> Result<Option<Self>, ExecError> {
        let Some(record) = ResumeRecord::read(dir) else {
            return Ok(None);
        };
        let Ok(info) = api::Info::deserialize(&record.info) else {
            return Ok(None);
        };
        let Ok(node) = Node::deserialize(&record.node) else {
            return Ok(None);
        };
        let Ok(decision) = Decision::try_from(record.decision.clone()) else {
            return Ok(None);
        };

        // The default templates and automatic TLS apply.
        let uses_defaults = true;
        let location = Location::new(info, dir, command, configuration.clone(), uses_defaults)?;
        // Opening may write to the directory, so data that a driver can read is looked for first. For any other kind of
        // server, it writes only to `dir`, whose volume is present because the record was read from it.
        if location.is_inspected() && !location.has_data() {
            return Ok(None);
        }

        let server = Arc::new(location.open(command)?);
        let is_recorded_data = DataIdentity::of(&server).as_ref() == Some(&record.data);
        if !is_recorded_data {
            return Ok(None);
        }
        Ok(Some(Self {
            server,
            decision,
            node,
            record,
        }))
    }

    /// Checks this host and asks the other voters. It revokes the record if they show a newer cluster.
    pub(super) async fn examine(&self) -> Findings {
        // The record is void if the machine differs or a recorded endpoint is not local, as when the disk has been
        // moved or copied.
        if !self.record.host.is_this_host() {
            return Findings {
                is_other_host: true,
                ..Findings::default()
            };
        }

        // With automatic TLS, asking the other voters needs a certificate. This issues one if needed.
        tls::ensure_certificate(&self.server);
        let me = self.server.data.identity();
        let voters = voter_check::other_voters(&self.server, &self.decision);
        let (own_port, answers) = tokio::join!(
            voter_check::check_ports(&self.server, &self.node.endpoints),
            voter_check::ask(&self.server, me.as_ref(), &voters)
        );
        // If something listens on the server's own ports, the server counts as already running.
        let mut findings = Findings {
            is_running: own_port.is_listening(),
            ..Findings::of_voters(&answers)
        };

        let dir = &self.server.dirs.dir;
        // `remember` also returns the voters that were seen in a newer cluster earlier, and that may be down now.
        if let Some(me) = me {
            let successors = voter_check::remember(dir, &me.group, &answers, &BTreeSet::new());
            findings.is_replaced |= successors.is_ok_and(|successors| successors.first().is_some());
        }
        findings
    }

    /// Renders the server's command from the record, and sets up what must run beside the server.
    pub(super) async fn prepare(
        self,
        waiting: &mut WaitProgress<'_, '_>,
    ) -> Result<(Prepared, Supervised), CliError> {
        let Self {
            server,
            decision,
            node,
            record,
        } = self;
        let tls = ServerTls::prepare(&server, &node.endpoints, &decision)
            .await?
            .map(Box::new);
        let variables = match &tls {
            Some(tls) => tls.template_variables.as_slice(),
            None => &[],
        };

        let settings = NodeSettings {
            node,
            node_json: record.node,
            running: record.running,
        };
        let prepared = decision.render(
            &server.configuration,
            &server.command,
            settings,
            variables,
            Some(&server.data),
            waiting,
        )?;

        // The restorer carries out this host's part of a later recovery. There is none if the agent directs no
        // recoveries (`has_store` is `None`), or if this kind of server has no snapshots.
        let restorer = record
            .has_store
            .and_then(|has_store| Restorer::new(server.clone(), has_store));
        unsupervised_run::record_start(&server).await;

        // Until the agent agrees with this start, the recorder stops the server if the agent finds it unsafe.
        let is_confirmed = false;
        let recorder = Recorder::new(server.clone(), &decision, record.has_store, is_confirmed);
        let supervised = Supervised {
            launch: launch_report::of(&server, &decision),
            server,
            restorer: restorer.map(Box::new),
            tls,
            recorder: Some(recorder),
            companion: None,
            seats: None,
        };
        Ok((prepared, supervised))
    }
}
