//! Follows the agent's decision while the server runs, for the resume record and the lookout.

use std::{
    io::{self, Write as _},
    sync::Arc,
    time::{Duration, Instant},
};

use chronik_core::launch::{successors::AGENT_GRACE, without_agent::Assessment};
use serde::Deserialize as _;
use serde_json::Value;
use tokio::{sync::watch, task::spawn_blocking, time::sleep};

use super::{
    decision::{Decision, Node},
    local_server::LocalServer,
    lookout::{self, AgentView},
    resume_record::{DataIdentity, HostIdentity, ResumeRecord, VERSION},
    running_settings,
    voter_check::other_voters,
};
use crate::{
    api,
    cli::{
        api_flags::ApiFlags,
        client::{BOOTSTRAP_PEEK_PATH, Client},
    },
    os::{atomic_file, clock::now},
    servers::{ServerFlag, launch::data_dir::RESUME_FILE},
};

const MODE: u32 = 0o600;
const LONG_POLL: Duration = Duration::from_secs(30);
/// The pause between two requests for the decision.
const PAUSE: Duration = Duration::from_millis(500);

/// Keeps the record of a running server in step with the agent's decision.
pub(super) struct Recorder {
    server: Arc<LocalServer>,
    has_store: Option<bool>,
    /// False for a server that has started from the record, until the agent agrees.
    is_confirmed: bool,
    /// The decision and the agent's settings in the stored record.
    stored: Option<(Decision, Value)>,
    has_warned: bool,
    agent: watch::Sender<AgentView>,
    /// The time since which the agent has been missing or unable to decide.
    silent_since: Option<Instant>,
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
        })
    }

    /// Returns only if the server must stop, with the reason.
    pub(super) async fn run(&mut self, api: &ApiFlags) -> String {
        let lookout = Box::pin(lookout::watch(self.server.clone(), self.agent.subscribe()));
        tokio::select! {
            why = Box::pin(self.follow_agent(api)) => why,
            why = lookout => why,
        }
    }

    fn inform_lookout(&mut self, decision: Option<&Decision>) {
        let can_decide = decision.is_some_and(|it| it.assessment() != Assessment::Unknown);
        self.silent_since = if can_decide {
            None
        } else {
            self.silent_since.or(Some(now()))
        };
        let is_given_up = self
            .silent_since
            .is_some_and(|since| now() >= since + AGENT_GRACE);

        let allowing = decision.filter(|it| it.allows_start());
        let listing = allowing.filter(|it| it.response.config_index > 0);
        let voters = listing.map(|it| other_voters(&self.server, it));

        self.agent.send_modify(|view| {
            view.is_supervised = can_decide || view.is_supervised && !is_given_up;
            if let Some(voters) = voters {
                view.voters = voters;
            }
        });
    }

    async fn follow_agent(&mut self, api: &ApiFlags) -> String {
        let mut index = None;
        loop {
            // A new client reads the API token again, which may have been rotated.
            let client = api.client().ok();
            let decision = match &client {
                Some(client) => next_decision(client, index.take()).await,
                None => None,
            };
            self.inform_lookout(decision.as_ref());

            if let (Some(client), Some(decision)) = (client, decision) {
                let (assessment, dir) = (decision.assessment(), self.server.dirs.dir.clone());
                index = Some(decision.response.index);
                if assessment.revokes_record() {
                    self.stored = None;
                    // A hung disk must not keep signals from reaching the server.
                    spawn_blocking(move || ResumeRecord::revoke(&dir))
                        .await
                        .ok();
                }
                if assessment == Assessment::Unsafe && !self.is_confirmed {
                    return decision.response.why();
                }
                if assessment == Assessment::Confirmed {
                    self.is_confirmed = true;
                    // From here on, the agent knows which voters this server outlives.
                    let dir = self.server.dirs.dir.clone();
                    spawn_blocking(move || lookout::keep_data(&dir, false))
                        .await
                        .ok();
                    index = Box::pin(self.store(&client, decision)).await.and(index);
                }
            }
            sleep(PAUSE).await;
        }
    }

    /// Returns `None` if it must be tried again soon, because the agent or the server is not ready.
    async fn store(&mut self, client: &Client, decision: Decision) -> Option<()> {
        let info: Value = client.get_json("/v1/info").await.ok()?;
        let config = info["config"].clone();
        if is_other_kind(&self.server, &info)
            || self
                .stored
                .as_ref()
                .is_some_and(|it| it.0.is_like(&decision) && it.1 == config)
        {
            return Some(());
        }
        let node: Value = client.get_json("/v1/self").await.ok()?;
        let servers: api::Members = client.get_json(running_settings::SERVERS_PATH).await.ok()?;
        let (server, has_store, copy) = (self.server.clone(), self.has_store, decision.clone());
        let written = spawn_blocking(move || {
            let outputs = Some(server.configuration.outputs());
            let record = ResumeRecord {
                version: VERSION,
                data: DataIdentity::of(&server)?,
                host: HostIdentity::of(&Node::deserialize(&node).ok()?.endpoints),
                running: running_settings::of(&servers.members, &copy.response, outputs),
                decision: copy.values,
                info,
                node,
                has_store,
            };
            let bytes = serde_json::to_vec(&record).ok()?;
            Some(atomic_file::replace(
                &server.dirs.dir.join(RESUME_FILE),
                &bytes,
                MODE,
            ))
        });
        match written.await.ok()?? {
            Ok(()) => self.stored = Some((decision, config)),
            Err(error) if !std::mem::replace(&mut self.has_warned, true) => {
                let effect = "so the next start may need the agent";
                writeln!(
                    io::stderr(),
                    "chronik-agent: warning: cannot write {RESUME_FILE} ({error}), {effect}"
                )
                .ok();
            }
            Err(_) => {}
        }
        Some(())
    }
}

/// Returns true if the agent that has sent this `/v1/info` manages another kind of server.
pub(super) fn is_other_kind(server: &LocalServer, info: &Value) -> bool {
    let flag = info["config"]["server"]
        .as_str()
        .and_then(|it| it.parse::<ServerFlag>().ok());
    flag.zip(server.flag())
        .is_some_and(|(one, other)| one.kind() != other.kind())
}

async fn next_decision(client: &Client, after: Option<u64>) -> Option<Decision> {
    let query = after.map(|index| format!("&index={index}&wait={}s", LONG_POLL.as_secs()));
    let path = format!("{BOOTSTRAP_PEEK_PATH}{}", query.unwrap_or_default());
    client
        .parse(&path, &client.get(&path, LONG_POLL).await.ok()?)
        .ok()
}
