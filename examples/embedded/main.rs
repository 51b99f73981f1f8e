//! Bootstraps and repairs a real three-node Raft cluster through the library. The servers run in one process, each with
//! its own embedded agent, state directory and Raft node listening on a TCP port.
//!
//! ```sh
//! cargo run -p chronik-node --example embedded
//! ```
//!
//! `Server::start`, `Candidate::start_raft` and the `membership` module show what your own server has to do. The `store`
//! and `network` modules are ordinary openraft plumbing.

mod membership;
mod network;
mod store;

use std::{
    collections::BTreeMap,
    fmt::Display,
    fs,
    io::{self, Write},
    net::{Ipv4Addr, SocketAddr},
    num::NonZeroU16,
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
    process::ExitCode,
    sync::Arc,
    time::Duration,
};

use chronik_node::{
    Agent, AgentError, Config, ConfigBuilder, ConfigError, EndpointFlag, Handle, HandleError, Host,
    HttpAddr, Key, Profile, ReplaceFailed, Snapshot, StatusRefused, Stopped,
    bootstrap::{Decision, Founder, Group, ServerReport},
    node::{EndpointName, InvalidName},
};
use openraft::{
    BasicNode,
    errors::{ClientWriteError, InitializeError, RaftError},
};
use tokio::{
    net::TcpListener,
    sync::watch,
    task::{JoinError, JoinSet},
    time::{interval, timeout},
};

use self::{
    network::{Network, serve},
    store::{LogStore, Put, Raft, State, StateMachine},
};

/// Timeout for the whole example. It normally takes about half a minute; the rest is headroom for a busy machine.
const EXAMPLE_TIMEOUT: Duration = Duration::from_secs(180);
/// Interval at which a waiting server asks for its decision. The agents add only a server that keeps asking.
const DECISION_INTERVAL: Duration = Duration::from_millis(500);
/// Time after which a failed voter is replaced. Keep the default in production.
const REPLACE_FAILED: Duration = Duration::from_secs(10);
/// Name of the gossip key's file, which all servers share.
const KEY_FILE: &str = "gossip.key";
/// Raft heartbeat interval.
const HEARTBEAT_MS: u64 = 100;
/// Minimum Raft election timeout: ten missed heartbeats. Three nodes that share two cores with a compiler can be slow
/// without having failed.
const ELECTION_MIN_MS: u64 = 1_000;
/// Maximum Raft election timeout: twice the minimum, so that two nodes rarely start an election at the same time.
const ELECTION_MAX_MS: u64 = 2_000;
/// Name of the endpoint under which each server advertises its Raft port.
const RAFT: &str = "raft";

fn main() -> ExitCode {
    let runtime_result = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .map_err(ExampleError::Io);
    match runtime_result.and_then(|runtime| runtime.block_on(run_example(&mut io::stdout()))) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            // If standard error is closed, there is nothing left to do.
            writeln!(io::stderr(), "embedded: {error}").ok();
            ExitCode::FAILURE
        }
    }
}

/// Runs the example: bootstraps the cluster, writes a value, crashes the leader, writes again, starts a new server in its
/// place, and shuts down.
pub(crate) async fn run_example(out: &mut (dyn Write + Send)) -> Result<(), ExampleError> {
    let state_root = TempStateRoot(
        std::env::temp_dir().join(format!("chronik-agent-embedded-{}", std::process::id())),
    );
    timeout(EXAMPLE_TIMEOUT, run_scenario(&state_root.0, out))
        .await
        .map_err(|_| ExampleError::TooSlow)?
}

async fn run_scenario(state_root: &Path, out: &mut (dyn Write + Send)) -> Result<(), ExampleError> {
    create_key(state_root)?;
    let mut candidates = Vec::new();
    for name in ["n1", "n2", "n3"] {
        let seed = candidates.first().map(Candidate::gossip_addr);
        let candidate = Server::start(name, state_root, seed).await?;
        let gossip = candidate.gossip_addr();
        let raft = candidate.listener.local_addr()?;
        writeln!(out, "{name}: gossip address {gossip}, Raft address {raft}")?;
        candidates.push(candidate);
    }
    let mut bootstraps: JoinSet<_> = candidates.into_iter().map(Candidate::start_raft).collect();
    let mut servers = BTreeMap::new();
    while let Some(joined) = bootstraps.join_next().await {
        let (server, description) = joined??;
        writeln!(out, "{}: {description}", server.name)?;
        servers.insert(server.id, server);
    }
    await_voters(&servers, out).await?;
    let leader = write(&servers, "colour", "blue", out).await?;
    read(&servers, "colour", "blue", out).await?;

    let lost = servers
        .remove(&leader)
        .expect("the leader is one of the servers");
    writeln!(out, "{}: crashed without a leave message", lost.name)?;
    lost.crash().await?;
    write(&servers, "colour", "green", out).await?;
    read(&servers, "colour", "green", out).await?;

    // The agents add the new server as a learner, remove the dead voter and promote the learner.
    let seed = servers
        .values()
        .next()
        .map(|server| server.handle.snapshot().about.bound);
    let (server, description) = Server::start("n4", state_root, seed)
        .await?
        .start_raft()
        .await?;
    writeln!(out, "{}: {description}", server.name)?;
    servers.insert(server.id, server);
    await_voters(&servers, out).await?;
    read(&servers, "colour", "green", out).await?;
    for server in servers.into_values() {
        let name = server.leave().await?;
        writeln!(out, "{name}: left the cluster")?;
    }
    Ok(())
}

/// Waits until every agent knows exactly these servers as the voters, and sees them alive.
async fn await_voters(
    servers: &BTreeMap<u16, Server>,
    out: &mut (dyn Write + Send),
) -> Result<(), ExampleError> {
    let is_complete = |seen: &Snapshot| {
        matches!(seen.founding.decision, Decision::Resume(_))
            && seen.quorum.voters == servers.len()
            && seen.quorum.missing.is_empty()
    };
    for server in servers.values() {
        let seen = server.handle.wait_for(is_complete).await?;
        let voters = seen
            .founding
            .cluster
            .iter()
            .flat_map(|cluster| &cluster.voters);
        let names: Vec<_> = voters.map(ToString::to_string).collect();
        writeln!(
            out,
            "{}: all {} voters are alive: {}",
            server.name,
            names.len(),
            names.join(", ")
        )?;
    }
    Ok(())
}

/// Writes a value through the leader, and returns the leader's id.
async fn write(
    servers: &BTreeMap<u16, Server>,
    key: &str,
    value: &str,
    out: &mut (dyn Write + Send),
) -> Result<u16, ExampleError> {
    for server in servers.values().cycle() {
        let known = |id: Option<u16>| id.and_then(|id| servers.get(&id));
        let seen = server
            .raft
            .wait(None)
            .metrics(|seen| known(seen.current_leader).is_some(), "a leader")
            .await;
        let seen = seen.map_err(ExampleError::raft)?;
        let Some(leader) = known(seen.current_leader) else {
            continue;
        };
        let put = Put {
            key: key.to_owned(),
            value: value.to_owned(),
        };
        match leader.raft.client_write(put).await {
            Ok(written) => {
                let name = &leader.name;
                let term = seen.current_term;
                let index = written.log_id.index;
                writeln!(
                    out,
                    "{name}: leader in term {term}; {key}={value} is committed as entry {index}"
                )?;
                return Ok(leader.id);
            }
            // That server is no longer the leader; ask the next server for the new one.
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_))) => {}
            Err(error) => return Err(ExampleError::raft(error)),
        }
    }
    Err(ExampleError::Raft(
        "no server is left to write to".to_owned(),
    ))
}

/// Waits until the value appears in each server's local state, and prints it.
async fn read(
    servers: &BTreeMap<u16, Server>,
    key: &str,
    value: &str,
    out: &mut (dyn Write + Send),
) -> Result<(), ExampleError> {
    for server in servers.values() {
        let mut state = server.state.clone();
        let is_there = |state: &State| state.values.get(key).is_some_and(|found| found == value);
        let found = state
            .wait_for(is_there)
            .await
            .map_err(ExampleError::raft)?
            .values[key]
            .clone();
        writeln!(out, "{}: reads {key}={found}", server.name)?;
    }
    Ok(())
}

/// A server whose agent is running but has not made its bootstrap decision yet.
struct Candidate {
    name: String,
    handle: Handle,
    listener: TcpListener,
    tasks: JoinSet<Result<(), ExampleError>>,
}

/// A server that is a member of the Raft cluster.
struct Server {
    name: String,
    /// The Raft node id. It is the member number that the agents assign, which is never reused.
    id: u16,
    handle: Handle,
    raft: Raft,
    state: watch::Receiver<State>,
    /// The agent, the Raft listener and the status reports. Dropping the set aborts them.
    tasks: JoinSet<Result<(), ExampleError>>,
}

impl Server {
    /// Binds the Raft port and starts the agent. The port is bound first because the agent advertises it.
    async fn start(
        name: &str,
        state_root: &Path,
        seed: Option<SocketAddr>,
    ) -> Result<Candidate, ExampleError> {
        let any_port = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let listener = TcpListener::bind(any_port).await?;
        let raft = listener.local_addr()?;
        let builder = ConfigBuilder {
            cluster: "embedded".parse()?,
            node_name: Some(name.parse()?),
            profile: Profile::Local,
            bind: any_port,
            http: vec![HttpAddr::Tcp(any_port)],
            bootstrap_expect: NonZeroU16::new(3),
            endpoints: vec![EndpointFlag {
                name: RAFT.parse()?,
                host: Some(raft.ip().to_string()),
                port: raft.port(),
            }],
            state_dir: Some(state_root.join(name)),
            server: Some("api".parse().expect("`api` is a value of --server")),
            encrypt_key_file: Some(state_root.join(KEY_FILE)),
            replace_failed: Some(ReplaceFailed(Some(REPLACE_FAILED))),
            // One address of any member is enough.
            join: seed.into_iter().collect(),
            ..ConfigBuilder::default()
        };
        let config = Config::new(builder, &Host::here())?;
        let agent = Agent::bind(config).await?;
        let handle = agent.handle();
        let mut tasks = JoinSet::new();
        tasks.spawn(async move {
            agent
                .run(std::future::pending())
                .await
                .map(drop)
                .map_err(ExampleError::from)
        });
        Ok(Candidate {
            name: name.to_owned(),
            handle,
            listener,
            tasks,
        })
    }

    /// Stops the server abruptly, simulating a crash.
    async fn crash(self) -> Result<(), ExampleError> {
        drop(self.tasks);
        Ok(self.raft.shutdown().await?)
    }

    /// Sends a leave message to the other agents and stops the server.
    async fn leave(mut self) -> Result<String, ExampleError> {
        self.handle.leave().await?;
        // This joins the agent and the status reports: the Raft listener never finishes.
        while self.tasks.len() > 1 {
            self.tasks.join_next().await.transpose()?.transpose()?;
        }
        Ok(self.name)
    }
}

impl Candidate {
    fn gossip_addr(&self) -> SocketAddr {
        self.handle.snapshot().about.bound
    }

    /// Asks until the agent lets the server start. Returns the name of the decision, and the cluster.
    async fn await_decision(&self) -> Result<(&'static str, Group), ExampleError> {
        // The id identifies the server's data. A server with persistent data stores a random one with that data.
        let report = ServerReport {
            once: true,
            ..ServerReport::blank(self.name.clone().try_into()?)
        };
        let mut polls = interval(DECISION_INTERVAL);
        loop {
            polls.tick().await;
            match self.handle.begin(report.clone()).await? {
                Decision::Bootstrap(group) => return Ok(("bootstrap", group)),
                Decision::Join(group) => return Ok(("join", group)),
                Decision::Resume(group) => return Ok(("resume", group)),
                Decision::Wait { .. } | Decision::Conflict(_) => {}
            }
        }
    }

    /// Starts the Raft node as the agent decides. Returns the server and a description of the decision.
    async fn start_raft(mut self) -> Result<(Server, String), ExampleError> {
        let (decision, group) = self.await_decision().await?;
        let id = group
            .me
            .ordinal
            .ok_or_else(|| ExampleError::Raft(format!("{} has no member number", self.name)))?;
        let log = LogStore::default();
        let machine = StateMachine::default();
        let state = machine.0.subscribe();
        let raft = Raft::new(id, Arc::new(raft_config()?), Network, log, machine)
            .await
            .map_err(ExampleError::raft)?;

        let listener = self.listener;
        let served = raft.clone();
        self.tasks
            .spawn(async move { Ok(serve(listener, served).await?) });
        if decision == "bootstrap" {
            match raft.initialize(members(&group)?).await {
                // `NotAllowed` means that another founder initialised the cluster first, with the same members.
                Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {}
                Err(error) => return Err(ExampleError::raft(error)),
            }
        }
        let reports = membership::follow_agent(
            self.handle.clone(),
            raft.clone(),
            state.clone(),
            group.cluster_id,
        );
        let node = raft.clone();
        self.tasks.spawn(async move {
            reports.await?;
            Ok(node.shutdown().await?)
        });
        let description = format!("`{decision}` cluster {}; Raft id {id}", group.cluster_id);
        Ok((
            Server {
                name: self.name,
                id,
                handle: self.handle,
                raft,
                state,
                tasks: self.tasks,
            },
            description,
        ))
    }
}

/// Returns the initial Raft membership: exactly the founders, keyed by their ordinals.
fn members(group: &Group) -> Result<BTreeMap<u16, BasicNode>, ExampleError> {
    let name: EndpointName = RAFT.parse()?;
    let member = |(id, founder): (u16, &Founder)| {
        let addr = founder.endpoints.get(&name);
        let addr = addr.ok_or_else(|| {
            ExampleError::Raft(format!("{} advertises no {RAFT} endpoint", founder.name))
        })?;
        Ok((id, BasicNode::new(addr)))
    };
    (1..).zip(&group.founders).map(member).collect()
}

/// Creates the gossip key, without which the agents change no members by themselves.
fn create_key(state_root: &Path) -> io::Result<()> {
    fs::create_dir_all(state_root)?;
    let key = Key::new(rand::random::<[u8; Key::LEN]>().into());
    let mut file = fs::File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(state_root.join(KEY_FILE))?;
    writeln!(file, "{}", *key.to_text())
}

fn raft_config() -> Result<openraft::Config, ExampleError> {
    let config = openraft::Config {
        cluster_name: "embedded".to_owned(),
        heartbeat_interval: HEARTBEAT_MS,
        election_timeout_min: ELECTION_MIN_MS,
        election_timeout_max: ELECTION_MAX_MS,
        ..openraft::Config::default()
    };
    config.validate().map_err(ExampleError::raft)
}

/// The directory that holds the servers' state directories. It is removed on drop.
struct TempStateRoot(PathBuf);

impl Drop for TempStateRoot {
    fn drop(&mut self) {
        fs::remove_dir_all(&self.0).ok();
    }
}

/// An error that ends the example early.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ExampleError {
    #[error("invalid agent configuration: {0}")]
    Config(#[from] ConfigError),
    #[error("agent error: {0}")]
    Agent(#[from] AgentError),
    #[error(transparent)]
    Stopped(#[from] Stopped),
    #[error(transparent)]
    Status(#[from] HandleError<StatusRefused>),
    #[error("no decision: {0}")]
    Undecided(#[from] HandleError<!>),
    #[error(transparent)]
    Name(#[from] InvalidName),
    #[error("Raft: {0}")]
    Raft(String),
    #[error("a task failed: {0}")]
    Task(#[from] JoinError),
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("timed out after {EXAMPLE_TIMEOUT:?}; the machine may be overloaded")]
    TooSlow,
}

impl ExampleError {
    fn raft(error: impl Display) -> Self {
        Self::Raft(error.to_string())
    }
}
