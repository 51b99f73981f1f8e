//! Bootstraps a real three-node Raft cluster through the library. The three servers run in one process, each with its
//! own embedded agent, state directory and Raft node listening on a TCP port.
//!
//! ```sh
//! cargo run --no-default-features --example embedded
//! ```
//!
//! `Server::start` and `Candidate::bootstrap` show what your own server has to do. The `store` and `network` modules
//! are ordinary openraft plumbing.

mod network;
mod store;

use std::{
    collections::BTreeMap,
    convert::Infallible,
    fmt::Display,
    io::{self, Write},
    net::{Ipv4Addr, SocketAddr},
    num::NonZeroU16,
    path::{Path, PathBuf},
    process::ExitCode,
    sync::Arc,
    time::Duration,
};

use chronik_agent::{
    agent::{Agent, AgentError},
    bootstrap::{Decision, EstablishedReport, Founder, Group, ReportRefused, ServerReport, VoterRef},
    config::{Config, ConfigBuilder, ConfigError, EndpointFlag, Host, HttpAddr, Profile},
    handle::{Handle, HandleError, Stopped},
    node::{EndpointName, InvalidName},
    quorum::Quorum,
    snapshot::Snapshot,
};
use openraft::{
    BasicNode, Raft, RaftMetrics,
    error::{ClientWriteError, InitializeError, RaftError},
};
use tokio::{
    net::TcpListener,
    sync::watch,
    task::{JoinError, JoinSet},
    time::timeout,
};

use self::{
    network::{Network, serve},
    store::{KeyValue, LogStore, Put, State, StateMachine},
};

/// Timeout for the whole example. It normally takes about five seconds; the rest is headroom for a busy machine.
const EXAMPLE_TIMEOUT: Duration = Duration::from_secs(60);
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
    let runtime_result =
        tokio::runtime::Builder::new_multi_thread().enable_all().build().map_err(ExampleError::Io);
    match runtime_result.and_then(|runtime| runtime.block_on(run_example(&mut io::stdout()))) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            // If standard error is closed, there is nothing left to do.
            writeln!(io::stderr(), "embedded: {error}").ok();
            ExitCode::FAILURE
        }
    }
}

/// Runs the example: bootstraps the cluster, writes a value, crashes the leader, writes again, and shuts down.
pub(crate) async fn run_example(out: &mut (dyn Write + Send)) -> Result<(), ExampleError> {
    let state_root =
        TempStateRoot(std::env::temp_dir().join(format!("chronik-agent-embedded-{}", std::process::id())));
    timeout(EXAMPLE_TIMEOUT, run_scenario(&state_root.0, out)).await.map_err(|_| ExampleError::TooSlow)?
}

async fn run_scenario(state_root: &Path, out: &mut (dyn Write + Send)) -> Result<(), ExampleError> {
    let mut candidates = Vec::new();
    for name in ["n1", "n2", "n3"] {
        let seed = candidates.first().map(Candidate::gossip_addr);
        let candidate = Server::start(name, &state_root.join(name), seed).await?;
        let (gossip, raft) = (candidate.gossip_addr(), candidate.listener.local_addr()?);
        writeln!(out, "{name}: gossip address {gossip}, Raft address {raft}")?;
        candidates.push(candidate);
    }
    let mut bootstraps: JoinSet<_> = candidates.into_iter().map(Candidate::bootstrap).collect();
    let mut servers = BTreeMap::new();
    while let Some(joined) = bootstraps.join_next().await {
        let (server, description) = joined??;
        writeln!(out, "{}: {description}", server.name)?;
        servers.insert(server.id, server);
    }
    for server in servers.values() {
        let has_resumed = |seen: &Snapshot| matches!(seen.founding.decision, Decision::Resume(_));
        let snapshot =
            server.handle.wait_for(|seen| has_resumed(seen) && seen.quorum.missing.is_empty()).await?;
        let quorum = &snapshot.quorum;
        let (alive, voters) = (quorum.voters_alive, quorum.voters);
        writeln!(out, "{}: decision is now `resume`; {alive} of {voters} voters are alive", server.name)?;
    }
    let leader = write(&servers, "colour", "blue", out).await?;
    read(&servers, "colour", "blue", out).await?;

    let lost = servers.remove(&leader).expect("the leader is one of the servers");
    writeln!(out, "{}: crashed without a leave message", lost.name)?;
    let gone = lost.crash().await?;
    write(&servers, "colour", "green", out).await?;
    read(&servers, "colour", "green", out).await?;
    for server in servers.values() {
        let missing =
            |quorum: &Quorum| quorum.missing.iter().map(|voter| voter.name.clone()).collect::<Vec<_>>();
        let seen = server.handle.wait_for(|seen| missing(&seen.quorum) == [gone.as_str()]).await?;
        let quorum = &seen.quorum;
        let (alive, voters, required) = (quorum.voters_alive, quorum.voters, quorum.required);
        let has = if quorum.has_quorum() { "quorum" } else { "no quorum" };
        writeln!(
            out,
            "{}: {alive} of {voters} voters are alive, {required} required: {has}; missing: {gone}",
            server.name
        )?;
    }
    for server in servers.into_values() {
        let name = server.leave().await?;
        writeln!(out, "{name}: left the cluster")?;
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
        let seen =
            server.raft.wait(None).metrics(|seen| known(seen.current_leader).is_some(), "a leader").await;
        let seen = seen.map_err(ExampleError::raft)?;
        let Some(leader) = known(seen.current_leader) else { continue };
        let put = Put { key: key.to_owned(), value: value.to_owned() };
        match leader.raft.client_write(put).await {
            Ok(written) => {
                let (name, term, index) = (&leader.name, seen.current_term, written.log_id.index);
                writeln!(out, "{name}: leader in term {term}; {key}={value} is committed as entry {index}")?;
                return Ok(leader.id);
            }
            // That server is no longer the leader; ask the next server for the new one.
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_))) => {}
            Err(error) => return Err(ExampleError::raft(error)),
        }
    }
    Err(ExampleError::Raft("no server is left to write to".to_owned()))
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
        let found = state.wait_for(is_there).await.map_err(ExampleError::raft)?.values[key].clone();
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
    /// The Raft node id. It is the server's ordinal among the founders, on which all nodes agree.
    id: u16,
    handle: Handle,
    raft: Raft<KeyValue>,
    state: watch::Receiver<State>,
    /// The agent task and the Raft listener task. Dropping the set aborts both.
    tasks: JoinSet<Result<(), ExampleError>>,
}

impl Server {
    /// Binds the Raft port and starts the agent. The port is bound first because the agent advertises it.
    async fn start(
        name: &str,
        state_dir: &Path,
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
            state_dir: Some(state_dir.to_owned()),
            // One address of any member is enough.
            join: seed.into_iter().collect(),
            ..ConfigBuilder::default()
        };
        let config = Config::new(builder, &Host::here())?;
        let agent = Agent::bind(config).await?;
        let handle = agent.handle();
        let mut tasks = JoinSet::new();
        tasks.spawn(
            async move { agent.run(std::future::pending()).await.map(drop).map_err(ExampleError::from) },
        );
        Ok(Candidate { name: name.to_owned(), handle, listener, tasks })
    }

    /// Stops the server abruptly, simulating a crash.
    async fn crash(self) -> Result<String, ExampleError> {
        drop(self.tasks);
        self.raft.shutdown().await?;
        Ok(self.name)
    }

    /// Sends a leave message to the other agents and stops the server.
    async fn leave(mut self) -> Result<String, ExampleError> {
        self.handle.leave().await?;
        self.raft.shutdown().await?;
        // This joins the agent task: the Raft listener never finishes.
        self.tasks.join_next().await.transpose()?.transpose()?;
        Ok(self.name)
    }
}

impl Candidate {
    fn gossip_addr(&self) -> SocketAddr {
        self.handle.snapshot().about.bound
    }

    /// Waits for the bootstrap decision, carries it out, and reports to the agent that the cluster exists. Returns the
    /// server and a description of the decision.
    async fn bootstrap(mut self) -> Result<(Server, String), ExampleError> {
        // A server that runs in the same process as its agent needs no heartbeat. The id identifies the server's data,
        // so a server with persistent data stores the id with that data.
        let report = ServerReport { once: true, ..ServerReport::blank(self.name.clone().try_into()?) };
        self.handle.attest(report).await?;
        let (group, initialise) = match self.handle.decision().await? {
            Decision::Bootstrap(group) => (group, true),
            // Another founder has already initialised the cluster; the leader will replicate the log to this node.
            Decision::Resume(group) => (group, false),
            other @ (Decision::Wait { .. } | Decision::Join(_) | Decision::Conflict(_)) => {
                return Err(ExampleError::Decision { name: self.name, decision: Box::new(other) });
            }
        };
        let id =
            group.me.ordinal.ok_or_else(|| ExampleError::Raft(format!("{} is not a founder", self.name)))?;
        let (log, machine) = (LogStore::default(), StateMachine::default());
        let state = machine.0.subscribe();
        let raft = Raft::new(id, Arc::new(raft_config()?), Network, log, machine)
            .await
            .map_err(ExampleError::raft)?;
        let (listener, served) = (self.listener, raft.clone());
        self.tasks.spawn(async move { Ok(serve(listener, served).await?) });
        if initialise {
            match raft.initialize(members(&group)?).await {
                // `NotAllowed` means that another founder initialised the cluster first, with the same members.
                Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {}
                Err(error) => return Err(ExampleError::raft(error)),
            }
        }
        report_established(&self.handle, &raft, &group).await?;
        let founders: Vec<_> = group.founders.iter().map(|founder| founder.name.as_str()).collect();
        let what = if initialise { "bootstrap" } else { "resume" };
        let description =
            format!("`{what}` cluster {}: {}; Raft id {id}", group.cluster_id, founders.join(", "));
        Ok((Server { name: self.name, id, handle: self.handle, raft, state, tasks: self.tasks }, description))
    }
}

/// Returns the initial Raft membership: exactly the founders, keyed by their ordinals.
fn members(group: &Group) -> Result<BTreeMap<u16, BasicNode>, ExampleError> {
    let name: EndpointName = RAFT.parse()?;
    let member = |(id, founder): (u16, &Founder)| {
        let addr = founder.endpoints.get(&name);
        let addr = addr
            .ok_or_else(|| ExampleError::Raft(format!("{} advertises no {RAFT} endpoint", founder.name)))?;
        Ok((id, BasicNode::new(addr)))
    };
    (1..).zip(&group.founders).map(member).collect()
}

/// Waits until the Raft membership is committed, then reports the voters to the agent. A server must report them again
/// whenever they change.
async fn report_established(
    handle: &Handle,
    raft: &Raft<KeyValue>,
    group: &Group,
) -> Result<(), ExampleError> {
    let is_committed = |seen: &RaftMetrics<u16, BasicNode>| {
        seen.last_applied.is_some() && seen.last_applied >= *seen.membership_config.log_id()
    };
    let seen = raft.wait(None).metrics(is_committed, "the voters are committed").await;
    let voters = seen.map_err(ExampleError::raft)?.membership_config;
    let report = EstablishedReport {
        cluster_id: group.cluster_id,
        // openraft's log indexes start at 0, but the agent treats 0 as "nothing reported".
        config_index: Some(voters.log_id().map_or(0, |id| id.index) + 1),
        adopt: false,
        voters: voters.voter_ids().map(|id| VoterRef::Ordinal(id).into()).collect(),
        highest_number: None,
    };
    Ok(handle.establish(report).await?)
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
        std::fs::remove_dir_all(&self.0).ok();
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
    NotDone(#[from] HandleError<ReportRefused>),
    #[error("no decision: {0}")]
    Undecided(#[from] HandleError<Infallible>),
    #[error(transparent)]
    Name(#[from] InvalidName),
    #[error("{name} expected to bootstrap a three-node cluster, but the decision was {decision:?}")]
    Decision { name: String, decision: Box<Decision> },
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
