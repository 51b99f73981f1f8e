//! Keeps the record from which a voter can restart without its agent. It is beside the data, so it shares that data's fate.

use std::{
    fs,
    io::{self, Write as _},
    net::ToSocketAddrs as _,
    os::unix::fs::MetadataExt as _,
    path::Path,
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

use chronik_core::{launch::without_agent::Assessment, node::Endpoints};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::{sync::watch, task::spawn_blocking, time::sleep};

use super::{
    decision::{Decision, Node},
    local_server::LocalServer,
    lookout::{self, AgentView},
    running_settings,
    voter_check::other_voters,
};
use crate::{
    api,
    cli::{
        api_flags::ApiFlags,
        client::{BOOTSTRAP_PEEK_PATH, Client},
    },
    os::atomic_file,
    servers::{
        ServerFlag,
        launch::data_dir::{DataDir, RESUME_FILE},
        running_settings::Values,
    },
    storage::state_dir::copy_detection::machine_digest,
};

const VERSION: u32 = 1;
const MODE: u32 = 0o600;
const LONG_POLL: Duration = Duration::from_secs(30);
/// The pause between two requests for the decision.
const PAUSE: Duration = Duration::from_millis(500);

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ResumeRecord {
    version: u32,
    pub(super) data: DataIdentity,
    pub(super) host: HostIdentity,
    /// The responses of `/v1/info`, `/v1/self` and `/v1/bootstrap`, from which the command is rendered.
    pub(super) info: Value,
    pub(super) node: Value,
    pub(super) decision: Value,
    pub(super) running: Values,
    /// Whether the agent has a backup store, if it directs recoveries at all.
    pub(super) has_store: Option<bool>,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct DataIdentity {
    pub(super) server_id: String,
    /// The directory's creation time in nanoseconds, or else its inode. A copy of the files keeps neither.
    directory: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct HostIdentity {
    machine: Option<String>,
    /// The server's endpoints that lead to this host itself, as opposed to a NAT or a proxy.
    endpoints: Vec<String>,
}

impl DataIdentity {
    /// Returns `None` unless the server has readable data.
    pub(super) fn of(server: &LocalServer) -> Option<Self> {
        let (server_id, dir) = match &server.data {
            // Unlike an inspection, this does not read the log that a running server is writing.
            DataDir::DriverInspected { driver, dirs, .. } => {
                (driver.look(dirs).ok()??.server_id(driver.kind())?.to_string(), driver.first_filled(dirs))
            }
            DataDir::Generic { dir, .. } => {
                (server.data.inspect().ok().filter(|it| it.has_state)?.server_id, dir.clone())
            }
        };
        let found = fs::metadata(dir).ok()?;
        let created =
            || u64::try_from(found.created().ok()?.duration_since(UNIX_EPOCH).ok()?.as_nanos()).ok();
        Some(Self { server_id, directory: created().unwrap_or(found.ino()) })
    }
}

impl HostIdentity {
    fn of(endpoints: &Endpoints) -> Self {
        Self {
            machine: machine_digest(),
            endpoints: endpoints.values().filter(|it| is_local(it)).cloned().collect(),
        }
    }

    pub(super) fn is_this_host(&self) -> bool {
        self.machine == machine_digest() && self.endpoints.iter().all(|it| is_local(it))
    }
}

/// A successful bind would prove nothing: with `ip_nonlocal_bind`, a clone can bind its original's address.
fn is_local(endpoint: &str) -> bool {
    let interfaces = if_addrs::get_if_addrs().unwrap_or_default();
    let mut addresses = endpoint.to_socket_addrs().into_iter().flatten().map(|address| address.ip());
    addresses.any(|ip| ip.is_loopback() || interfaces.iter().any(|interface| interface.ip() == ip))
}

impl ResumeRecord {
    /// Returns `None` if the record is missing, damaged or of a later release. The server then waits for its agent.
    pub(super) fn read(dir: &Path) -> Option<Self> {
        let record: Self = serde_json::from_slice(&fs::read(dir.join(RESUME_FILE)).ok()?).ok()?;
        (record.version == VERSION).then_some(record)
    }

    /// Deletes any record. No server could start on a volume that refuses that.
    pub(super) fn revoke(dir: &Path) {
        fs::remove_file(dir.join(RESUME_FILE)).and_then(|()| atomic_file::sync_dir(dir)).ok();
    }
}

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
}

impl Recorder {
    pub(super) fn new(
        server: Arc<LocalServer>,
        decision: &Decision,
        has_store: Option<bool>,
        is_confirmed: bool,
    ) -> Box<Self> {
        let agent = watch::Sender::new(AgentView { voters: other_voters(&server, decision), is_confirmed });
        Box::new(Self { server, has_store, is_confirmed, stored: None, has_warned: false, agent })
    }

    /// Returns only if the server must stop, with the reason.
    pub(super) async fn run(&mut self, api: &ApiFlags) -> String {
        let lookout = Box::pin(lookout::watch(self.server.clone(), self.agent.subscribe()));
        tokio::select! {
            why = Box::pin(self.follow_agent(api)) => why,
            why = lookout => why,
        }
    }

    fn inform_lookout(&self, decision: Option<&Decision>) {
        let allowing = decision.filter(|it| it.allows_start());
        let listing = allowing.filter(|it| it.response.config_index > 0);
        let voters = listing.map(|it| other_voters(&self.server, it));

        self.agent.send_modify(|view| {
            view.is_confirmed = decision.is_some_and(|it| it.assessment() != Assessment::Unknown);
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
                    spawn_blocking(move || ResumeRecord::revoke(&dir)).await.ok();
                }
                if assessment == Assessment::Unsafe && !self.is_confirmed {
                    return decision.response.why();
                }
                if assessment == Assessment::Confirmed {
                    self.is_confirmed = true;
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
            || self.stored.as_ref().is_some_and(|it| it.0.is_like(&decision) && it.1 == config)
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
            Some(atomic_file::replace(&server.dirs.dir.join(RESUME_FILE), &bytes, MODE))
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
    let flag = info["config"]["server"].as_str().and_then(|it| it.parse::<ServerFlag>().ok());
    flag.zip(server.flag()).is_some_and(|(one, other)| one.kind() != other.kind())
}

async fn next_decision(client: &Client, after: Option<u64>) -> Option<Decision> {
    let query = after.map(|index| format!("&index={index}&wait={}s", LONG_POLL.as_secs()));
    let path = format!("{BOOTSTRAP_PEEK_PATH}{}", query.unwrap_or_default());
    client.parse(&path, &client.get(&path, LONG_POLL).await.ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_of_version_1_is_read_whole() {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/state/auxiliary-files/resume-1");
        let record = ResumeRecord::read(&dir).unwrap();
        let stored: Value = serde_json::from_slice(&fs::read(dir.join(RESUME_FILE)).unwrap()).unwrap();
        assert_eq!(serde_json::to_value(&record).unwrap(), stored);
        assert!(api::Info::deserialize(&record.info).is_ok() && Node::deserialize(&record.node).is_ok());
        assert_eq!(Decision::try_from(record.decision).unwrap().assessment(), Assessment::Confirmed);
    }
}
