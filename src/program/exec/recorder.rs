//! Follows the agent's decision while the server runs, for the resume record and the watch for a newer cluster.

use std::{
    io::{self, Write as _},
    sync::Arc,
    time::{Duration, Instant},
};

use chronik_node::api;
use chronik_os::{atomic_file, clock::now};
use chronik_rules::launch::{successors::AGENT_GRACE, without_agent::Assessment};
use chronik_servers::{ServerFlag, launch::data_dir::RESUME_FILE};
use serde::Deserialize as _;
use serde_json::Value;
use tokio::{sync::watch, task::spawn_blocking, time::sleep};

use super::{
    decision::{Decision, Node},
    local_server::LocalServer,
    resume_record::{DataIdentity, HostIdentity, ResumeRecord, VERSION},
    running_settings,
    successor_watch::{self, AgentView},
    unsupervised_run,
    voter_check::other_voters,
};
use crate::cli::{
    api_flags::ApiFlags,
    client::{BOOTSTRAP_PEEK_PATH, Client},
};

const MODE: u32 = 0o600;
const LONG_POLL: Duration = Duration::from_secs(30);
/// The pause between two requests for the decision.
const PAUSE: Duration = Duration::from_millis(500);

/// Keeps the record of a running server in step with the agent's decision.
pub(super) struct Recorder {
    server: Arc<LocalServer>,
    /// Whether the agent has a backup store; `None` if it directs no recoveries at all.
    has_store: Option<bool>,
    /// False for a server that has started from the record, until the agent agrees.
    is_confirmed: bool,
    /// The decision and the agent's settings in the stored record.
    stored: Option<(Decision, Value)>,
    has_warned: bool,
    agent: watch::Sender<AgentView>,
    /// The time since which the agent has been missing or unable to decide.
    silent_since: Option<Instant>,
    /// Whether that time is set.
    is_silent: watch::Sender<bool>,
}

impl Recorder {
    pub(super) fn new(
        server: Arc<LocalServer>,
        decision: &Decision,
        has_store: Option<bool>,
        is_confirmed: bool,
    ) -> Box<Self> {
        let voters = other_voters(&server, decision);
        let agent = watch::Sender::new(AgentView {
            voters,
            is_supervised: is_confirmed,
        });
        Box::new(Self {
            server,
            has_store,
            is_confirmed,
            stored: None,
            has_warned: false,
            agent,
            silent_since: None,
            is_silent: watch::Sender::new(false),
        })
    }

    /// Returns only if the server must stop, with the reason.
    pub(super) async fn run(&mut self, api: &ApiFlags) -> String {
        let successor_watch = Box::pin(successor_watch::watch(
            self.server.clone(),
            self.agent.subscribe(),
        ));
        let absence = Box::pin(unsupervised_run::watch(
            self.server.clone(),
            self.is_silent.subscribe(),
        ));
        tokio::select! {
            why = Box::pin(self.follow_agent(api)) => why,
            never = absence => never,
            why = successor_watch => why,
        }
    }

    /// Tells the watch for a newer cluster whether the agent supervises the server, and who the voters are. `decision` is `None` if the
    /// agent has not responded.
    fn inform_successor_watch(&mut self, decision: Option<&Decision>) {
        let can_decide =
            decision.is_some_and(|decision| decision.assessment() != Assessment::Unknown);
        if can_decide {
            self.silent_since = None;
        } else {
            self.silent_since.get_or_insert(now());
        }
        self.is_silent.send_replace(!can_decide);
        let is_given_up = self
            .silent_since
            .is_some_and(|since| now() >= since + AGENT_GRACE);

        // The configuration index is zero until a server has reported the voters.
        let voters = decision
            .filter(|decision| decision.allows_start() && decision.response.config_index > 0)
            .map(|decision| other_voters(&self.server, decision));

        // An agent that has been silent for less than `AGENT_GRACE` may only be restarting, so the view stays as it is.
        self.agent.send_modify(|view| {
            if can_decide {
                view.is_supervised = true;
            } else if is_given_up {
                view.is_supervised = false;
            }
            if let Some(voters) = voters {
                view.voters = voters;
            }
        });
    }

    /// Long-polls the decision, and stores or revokes the record. Returns only if the server must stop, with the reason.
    async fn follow_agent(&mut self, api: &ApiFlags) -> String {
        // Without an index, the next request returns at once.
        let mut index = None;
        loop {
            // A new client reads the API token again, which may have been rotated.
            let client = api.client().ok();
            let decision = match &client {
                Some(client) => next_decision(client, index.take()).await,
                None => None,
            };
            self.inform_successor_watch(decision.as_ref());

            if let Some(client) = client
                && let Some(decision) = decision
            {
                index = Some(decision.response.index);
                let assessment = decision.assessment();
                // The agent objects to a restart on this data. The deletion makes that hold even if the agent dies.
                if assessment.revokes_record() {
                    self.revoke().await;
                }
                // `Unsafe` means data that is rolled back or copied, which the peers would not notice. Only a server
                // that has started from the record, and that the agent has not confirmed since, is stopped here. Any
                // other has had its data accepted by the agent, and only loses its record.
                if assessment == Assessment::Unsafe && !self.is_confirmed {
                    return decision.response.why();
                }
                if assessment == Assessment::Confirmed {
                    self.confirm().await;
                    let must_retry = Box::pin(self.store(&client, decision)).await.is_none();
                    if must_retry {
                        index = None;
                    }
                }
            }
            sleep(PAUSE).await;
        }
    }

    async fn revoke(&mut self) {
        self.stored = None;
        let dir = self.server.dirs.dir.clone();
        // A hung disk must not keep signals from reaching the server.
        spawn_blocking(move || ResumeRecord::revoke(&dir))
            .await
            .ok();
    }

    /// Notes that the agent agrees with the running server, and ends any run without it.
    async fn confirm(&mut self) {
        self.is_confirmed = true;
        let server = self.server.clone();
        spawn_blocking(move || unsupervised_run::end(&server))
            .await
            .ok();
    }

    /// Writes the record, unless it is up to date.
    /// Returns `None` if it must be tried again soon, because the agent or the server is not ready.
    async fn store(&mut self, client: &Client, decision: Decision) -> Option<()> {
        let info: Value = client.get_json("/v1/info").await.ok()?;
        // The settings of an agent that manages another kind of server must not enter the record. A retry would not
        // help.
        if is_other_kind(&self.server, &info) {
            return Some(());
        }

        let config = info["config"].clone();
        if let Some((stored_decision, stored_config)) = &self.stored
            && stored_decision.is_like(&decision)
            && *stored_config == config
        {
            return Some(());
        }

        let node: Value = client.get_json("/v1/self").await.ok()?;
        let servers: api::Members = client.get_json(running_settings::SERVERS_PATH).await.ok()?;
        let server = self.server.clone();
        let has_store = self.has_store;
        let Decision { response, values } = decision.clone();
        let writing = spawn_blocking(move || {
            let outputs = Some(server.configuration.outputs());
            let record = ResumeRecord {
                version: VERSION,
                data: DataIdentity::of(&server)?,
                host: HostIdentity::of(&Node::deserialize(&node).ok()?.endpoints),
                running: running_settings::of(&servers.members, &response, outputs),
                decision: values,
                info,
                node,
                has_store,
            };
            let bytes = serde_json::to_vec(&record).ok()?;
            let path = server.dirs.dir.join(RESUME_FILE);
            Some(atomic_file::replace(&path, &bytes, MODE))
        });

        let Ok(Some(written)) = writing.await else {
            return None;
        };
        match written {
            Ok(()) => self.stored = Some((decision, config)),
            // A failed write is not retried at once, but only after the next response about the decision.
            Err(error) => self.warn_once(&error),
        }
        Some(())
    }

    fn warn_once(&mut self, error: &io::Error) {
        if self.has_warned {
            return;
        }
        self.has_warned = true;

        let effect = "so the next start may need the agent";
        writeln!(
            io::stderr(),
            "chronik-agent: warning: cannot write {RESUME_FILE} ({error}), {effect}"
        )
        .ok();
    }
}

/// Returns true if the agent that has sent this `/v1/info` manages another kind of server.
pub(super) fn is_other_kind(server: &LocalServer, info: &Value) -> bool {
    let flag = info["config"]["server"]
        .as_str()
        .and_then(|text| text.parse::<ServerFlag>().ok());
    flag.zip(server.flag())
        .is_some_and(|(one, other)| one.kind() != other.kind())
}

async fn next_decision(client: &Client, after: Option<u64>) -> Option<Decision> {
    let query = after.map(|index| format!("&index={index}&wait={}s", LONG_POLL.as_secs()));
    let path = format!("{BOOTSTRAP_PEEK_PATH}{}", query.unwrap_or_default());
    let response = client.get(&path, LONG_POLL).await.ok()?;
    client.parse(&path, &response).ok()
}
