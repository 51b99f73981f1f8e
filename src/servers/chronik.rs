//! Driver for Chronik 2.10 or later, using its admin API.

mod default_data_dir;
pub(super) mod descriptor;
mod merge_user_config;
mod partitions;
mod raft_config_comparison;
mod topic_catalog;

use std::{collections::BTreeMap, io, path::Path, time::Duration};

use chronik_core::{
    admission::{self, Placement},
    bootstrap::InitialConfig,
    node::Endpoints,
};
use chronik_providers::Address;
use futures_util::future::{BoxFuture, join_all};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Value, json};
use tokio::{net::TcpStream, sync::watch, time::timeout};

use self::{
    partitions::Partitions,
    raft_config_comparison::{ChronikMemberView, ChronikMemberViews, ChronikPeerProbe, RESTART_COST},
    topic_catalog::CatalogReply,
};
use super::{
    client::http::Client,
    driver::{
        DataError, Driver, Fault, Identity, JoinFiles, MemberChange, PROBE_TIMEOUT, SERVER_POLL_TIMEOUT,
        ServerChangeFuture, ServerDataDirs, ServerMember, ServerPollFuture, ServerPollResult,
        ServerRequestError, UpMembersFuture,
    },
    health_check_results::MemberHealth,
    kind::{DefaultEndpoint, Kind},
    running_settings::{NODE_ID, RunningSettings, SettingsFuture},
};
use crate::os::clock::wall_time;

/// The Raft port, by which members identify each other.
const RAFT: DefaultEndpoint = DefaultEndpoint { names: &["raft"], port: 5001 };

/// Timeout for each of the three requests of a poll.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(1_200);
/// Timeout for the TCP connection that checks whether a Chronik server's Raft port is open after its API has failed to
/// respond. It is short, because the failed request may have used most of the time allowed for the poll or probe.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(300);
const _: () =
    assert!(REQUEST_TIMEOUT.as_millis() * 3 + CONNECT_TIMEOUT.as_millis() < SERVER_POLL_TIMEOUT.as_millis());
/// Timeout for Chronik to commit a membership change. With the request that precedes it, a change stays within the six
/// seconds that [`Driver::change`] allows.
const COMMIT_TIMEOUT: Duration = Duration::from_millis(4_700);
/// Limits on the whole list of partitions, which a server needs before it starts. Each partition takes about a hundred bytes.
const CATALOG_TIMEOUT: Duration = Duration::from_secs(6);
const HANG_HINT: &str = "if this lasts for more than a minute, Chronik is probably hung and must be killed";
const MAX_CATALOG_BYTES: usize = 64 << 20;
const KEY_HEADER: &str = "x-api-key";
const HEALTH: &str = "/admin/health";
const VERSION: &str = "/health";
const STATUS: &str = "/admin/status";
const PARTITIONS_KEY: &str = r#","partitions":"#;
const ADD: &str = "/admin/add-node";
const REMOVE: &str = "/admin/remove-node";
/// Interval between checks that a change was applied: two ticks of Chronik's Raft loop.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The smallest cluster size at which Chronik removes a member without the `force` option. In smaller clusters the
/// agent sets `force`, after checking for itself that the removal keeps quorum.
const MIN_MEMBERS_WITHOUT_FORCE: usize = 4;
/// The Chronik versions that discard their Raft log at startup. With these versions, a follower's restart blocks
/// membership changes until the next election. With other versions it does not.
const VERSIONS_THAT_DISCARD_LOG: &[&str] = &["2.10.0", "2.10.1", "2.10.2", "2.10.3", "2.10.4"];
/// The membership changes that Chronik supports. It has no learners, and cannot make a change conditional on the
/// configuration's version.
const CAPABILITIES: admission::ReconfigCapabilities =
    admission::ReconfigCapabilities { learner_room: 0, can_swap: false, admits_beside_the_dead: true };

/// The local Chronik server.
#[derive(Debug)]
struct Chronik {
    client: Client,
    /// The Raft address that the agent advertises.
    raft_addr: Option<String>,
    member_views: watch::Sender<ChronikMemberViews>,
    /// The partitions as of the last poll.
    partitions: watch::Sender<Partitions>,
}

#[derive(Debug, Deserialize)]
struct Version {
    version: String,
}

#[derive(Debug, Deserialize)]
struct Status {
    /// The leader's node id; null without a leader. A reply that lacks the field is not recognised.
    #[serde(deserialize_with = "Option::deserialize")]
    leader_id: Option<u16>,
}

/// The reply to a change. Its HTTP status is 200 even if the change was rejected.
#[derive(Debug, Deserialize)]
struct ChronikChangeReply {
    success: bool,
    message: String,
}

impl Chronik {
    /// Creates a driver for the server that `client` connects to and whose agent advertises `own`.
    fn new(client: Client, own: &Endpoints) -> Self {
        let raft_addr = RAFT.of(own).map(|(_, address)| address.to_owned());
        Self {
            client,
            raft_addr,
            member_views: watch::Sender::default(),
            partitions: watch::Sender::default(),
        }
    }

    async fn read_state(&self) -> Result<ServerPollResult, ServerRequestError> {
        let view: ChronikMemberView = self.get(HEALTH).await?;
        let me = view.node_id;
        if !view.voters.contains(&me) {
            let problem = if view.voters.is_empty() {
                "it runs in single-node mode; start it with `chronik-agent exec`"
            } else {
                "it was removed from the cluster; stop it"
            };
            return Err(self.client.fault(HEALTH, Fault::refused(problem)));
        }
        let version: Version = self.get(VERSION).await?;
        // Requested from the leader too, because only this request verifies the API key.
        let leader = self.read_status().await?;
        self.member_views.send_modify(|views| views.handle_local(view.clone()));
        let views = self.member_views.borrow();
        let mut problems = views.problems();
        let leader = match leader {
            _ if views.is_disputed_leader() => None,
            Some(leader) if !view.voters.contains(&leader) => {
                problems.push(format!(
                    "node {me} missed a membership change: its leader, node {leader}, is not among its voters; \
                     restart Chronik on node {me}{RESTART_COST}"
                ));
                None
            }
            // The replies contradict each other if an election fell between them.
            Some(leader) if view.is_leader == (leader == me) => Some(leader),
            _ => {
                problems.push(views.missing_leader());
                None
            }
        };
        Ok(ServerPollResult {
            identity: Identity { group: String::new(), member: me.to_string() },
            version: Some(version.version),
            leader: leader.map(|leader| leader.to_string()),
            index: None,
            list_version: None,
            members: view.voters.into_iter().map(member).collect(),
            troubles: problems,
        })
    }

    /// Adds a hint to the `error` of a failed API request if the local Chronik server seems hung rather than stopped.
    /// Chronik opens its Raft port first and its API last, so an open Raft port shows that the process is running.
    async fn diagnose(&self, error: ServerRequestError) -> ServerRequestError {
        let Fault::Unreachable(symptom) = &error.fault else { return error };
        // The next reply comes from a new process.
        self.member_views.send_replace(ChronikMemberViews::default());
        match &self.raft_addr {
            Some(addr) if connect(addr).await.is_ok() => {
                let cause = format!("{symptom}, although the server's Raft port {addr} is open; {HANG_HINT}");
                ServerRequestError { fault: Fault::Unreachable(cause), ..error }
            }
            _ => error,
        }
    }

    /// Returns the leader's node id, and stores the partitions. Their list ends the reply, and may be cut off.
    async fn read_status(&self) -> Result<Option<u16>, ServerRequestError> {
        let start = self.client.get_prefix(STATUS, REQUEST_TIMEOUT).await?;
        let start = String::from_utf8_lossy(&start);
        let parts = start.split_once(PARTITIONS_KEY);
        self.partitions.send_replace(parts.map(|(_, list)| Partitions::parse(list)).unwrap_or_default());
        let status = parts.map(|(status, _)| format!("{status}}}"));
        let status: Status = parse(&self.client, STATUS, status.as_deref().unwrap_or(&start).as_bytes())?;
        Ok(status.leader_id)
    }

    /// Returns the topic catalog for the server in `dir`, from all voters that answer.
    async fn fetch_catalog(
        &self,
        dir: &Path,
        voters: &BTreeMap<u16, Endpoints>,
        is_member: bool,
    ) -> Result<JoinFiles, String> {
        let replies = join_all(voters.iter().map(|(id, endpoints)| self.partitions_of(*id, endpoints))).await;
        let partitions = topic_catalog::collect(replies, is_member)?;
        let now = humantime::format_rfc3339(wall_time()).to_string();
        let Some(log) = topic_catalog::encode(&partitions, &now) else { return Ok(Vec::new()) };
        let path = topic_catalog::next_segment(dir)
            .map_err(|error| format!("cannot read {}: {error}", dir.display()))?;
        Ok(vec![(path, log)])
    }

    /// Asks another voter for its partitions. It gets the API key only after it has given the expected node id.
    async fn partitions_of(&self, id: u16, endpoints: &Endpoints) -> CatalogReply {
        let address = RAFT.of(endpoints).and_then(|(_, address)| address.parse::<Address>().ok());
        let Some(Address { host, .. }) = address else {
            return CatalogReply::Absent(format!("node {id} has no address"));
        };
        let client = self.client.for_address(host, self.client.url().port);
        let identify = async {
            let reply = client.send(HEALTH, None, PROBE_TIMEOUT).await?;
            if parse::<ChronikMemberView>(&client, HEALTH, &reply.body)?.node_id != id {
                return Err(client.fault(HEALTH, Fault::Refused(format!("it is not node {id}"))));
            }
            Ok(())
        };
        if let Err(error) = identify.await {
            return CatalogReply::Absent(error.to_string());
        }
        let read = async {
            let reply = client.send(VERSION, None, PROBE_TIMEOUT).await?;
            if !parse::<Version>(&client, VERSION, &reply.body)?.version.starts_with(topic_catalog::VERSION) {
                return Ok(Vec::new());
            }
            let client = client.clone().with_secret(KEY_HEADER);
            let status = client.get_up_to(STATUS, MAX_CATALOG_BYTES, CATALOG_TIMEOUT).await?;
            let status = String::from_utf8_lossy(&status);
            let partitions = status.split_once(PARTITIONS_KEY).map(|(_, list)| Partitions::parse(list));
            let partitions = partitions.filter(|it| it.is_complete).map(|it| it.listed);
            partitions
                .ok_or_else(|| client.fault(STATUS, Fault::refused("its list of partitions is incomplete")))
        };
        read.await.map_or_else(|error| CatalogReply::Withheld(error.to_string()), CatalogReply::Listed)
    }

    async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, ServerRequestError> {
        let reply = self.client.send(path, None, REQUEST_TIMEOUT).await?;
        parse(&self.client, path, &reply.body)
    }

    async fn probe_members(&self, poll: &ServerPollResult) -> MemberHealth {
        let others = poll.members.iter().filter(|member| member.member != poll.identity.member);
        let probes = others.map(async |member| Some((member.number?, self.probe_peer(member).await)));
        let mut peers: BTreeMap<u16, ChronikPeerProbe> =
            join_all(probes).await.into_iter().flatten().collect();
        if !poll.version.as_deref().is_some_and(|version| VERSIONS_THAT_DISCARD_LOG.contains(&version)) {
            peers.retain(|_, peer| *peer != ChronikPeerProbe::Stopped);
        }
        let mut health = MemberHealth::default();
        health.up.insert(poll.identity.member.clone());
        for (id, peer) in &peers {
            match peer {
                ChronikPeerProbe::Up(_) => health.up.extend([id.to_string()]),
                ChronikPeerProbe::Unknown(error) => health.unknown.extend([(id.to_string(), error.clone())]),
                ChronikPeerProbe::Stopped | ChronikPeerProbe::Down => {}
            }
        }
        let addresses =
            poll.members.iter().filter_map(|it| Some((it.number?, it.addresses.first()?.clone())));
        self.member_views.send_modify(|views| {
            views.handle_addresses(addresses.collect());
            views.handle_peers(peers);
        });
        health
    }

    /// Asks another Chronik member for its view of the cluster, to find out whether it is up and which voters it knows.
    /// The request goes to the host of the member's Raft address, on the same API port as the local server uses.
    async fn probe_peer(&self, member: &ServerMember) -> ChronikPeerProbe {
        // A node id without an address is not assigned to any agent, so `exec` starts no server with it.
        let Some(raft_addr) = member.addresses.first() else { return ChronikPeerProbe::Down };
        let client = match raft_addr.parse::<Address>() {
            Ok(address) => self.client.for_address(address.host, self.client.url().port),
            Err(error) => {
                return ChronikPeerProbe::Unknown(format!("invalid Raft address {raft_addr:?}: {error}"));
            }
        };
        let reply = client.send(HEALTH, None, PROBE_TIMEOUT).await;
        match reply.and_then(|reply| parse::<ChronikMemberView>(&client, HEALTH, &reply.body)) {
            Ok(view) if Some(view.node_id) == member.number && !view.voters.is_empty() => {
                ChronikPeerProbe::Up(view)
            }
            Ok(_) => ChronikPeerProbe::Down,
            Err(error) if error.fault.is_inconclusive() => ChronikPeerProbe::Unknown(error.to_string()),
            Err(_) => match connect(raft_addr).await {
                Ok(()) => ChronikPeerProbe::Unknown(format!(
                    "its Raft port is open but {} does not respond; if this lasts, make that port reachable or restart the server",
                    client.url()
                )),
                Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => ChronikPeerProbe::Stopped,
                Err(_) => ChronikPeerProbe::Down,
            },
        }
    }

    async fn change_members(&self, change: &MemberChange) -> Result<(), ServerRequestError> {
        let view: ChronikMemberView = self.get(HEALTH).await?;
        match change {
            MemberChange::Admit { endpoints, number: Some(number), .. } => {
                let address =
                    |at: usize| Kind::Chronik.facts().endpoints[at].of(endpoints).map(|(_, address)| address);
                let (Some(raft), Some(kafka), Some(wal)) = (address(0), address(1), address(2)) else {
                    let problem = "the joining agent does not advertise the raft, kafka and wal endpoints; run it \
                    with --server chronik";
                    return Err(self.client.fault(ADD, Fault::Refused(problem.to_owned())));
                };
                let body =
                    json!({"node_id": number, "raft_addr": raft, "kafka_addr": kafka, "wal_addr": wal});
                self.propose(ADD, &body, *number, &view).await
            }
            MemberChange::Remove { member, .. } => {
                let number = view.voters.iter().find(|listed| listed.to_string() == *member);
                let Some(number) = number.copied() else { return Ok(()) };
                if number == view.node_id {
                    let problem = "Chronik cannot transfer leadership; restart this server so that another one is elected".to_owned() + RESTART_COST;
                    return Err(self.client.fault(REMOVE, Fault::Refused(problem)));
                }
                let body = json!({"node_id": number, "force": view.voters.len() < MIN_MEMBERS_WITHOUT_FORCE});
                self.propose(REMOVE, &body, number, &view).await
            }
            MemberChange::Admit { number: None, .. }
            | MemberChange::Promote { .. }
            | MemberChange::Swap { .. }
            | MemberChange::Move { .. } => {
                let problem = "Chronik only supports adding and removing voters".to_owned();
                Err(self.client.fault("", Fault::Refused(problem)))
            }
        }
    }

    /// Asks Chronik to add or remove node `id`, and waits until the leader has applied the change. The wait is needed
    /// because Chronik replies before the change is committed.
    async fn propose(
        &self,
        path: &str,
        body: &Value,
        id: u16,
        before: &ChronikMemberView,
    ) -> Result<(), ServerRequestError> {
        let was_voter = before.voters.contains(&id);
        if let Some(obstacle) = self.member_views.borrow().change_blocker(was_voter.then_some(id)) {
            return Err(self.client.fault(path, Fault::Refused(format!("blocked by the agent: {obstacle}"))));
        }
        let mut is_accepted = false;
        let applied = async {
            let reply = self.client.send(path, Some(body.to_string().into()), COMMIT_TIMEOUT).await?;
            let changed: ChronikChangeReply = parse(&self.client, path, &reply.body)?;
            if !changed.success {
                return Err(self.client.fault(path, Fault::refused(&changed.message)));
            }
            is_accepted = true;
            // One failed poll must not end the wait: an admission that commits unnoticed leaves a node id without an
            // agent.
            while !self
                .get::<ChronikMemberView>(HEALTH)
                .await
                .is_ok_and(|view| view.voters.contains(&id) != was_voter)
            {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            Ok(())
        };
        let fault = match timeout(COMMIT_TIMEOUT, applied).await {
            Ok(result) => return result,
            Err(_) if is_accepted => {
                self.member_views.send_modify(ChronikMemberViews::handle_uncommitted_change);
                Fault::Refused(raft_config_comparison::uncommitted_change(before.node_id))
            }
            Err(_) => Fault::Silent(COMMIT_TIMEOUT),
        };
        Err(self.client.fault(path, fault))
    }
}

fn parse<T: DeserializeOwned>(client: &Client, path: &str, body: &[u8]) -> Result<T, ServerRequestError> {
    serde_json::from_slice(body).map_err(|error| client.fault(path, Fault::not_understood(error)))
}

async fn connect(addr: &str) -> io::Result<()> {
    timeout(CONNECT_TIMEOUT, TcpStream::connect(addr)).await?.map(drop)
}

/// Builds a member entry from its node id, which is all that Chronik reports about a member.
fn member(number: u16) -> ServerMember {
    ServerMember {
        member: number.to_string(),
        name: String::new(),
        addresses: Vec::new(),
        votes: true,
        number: Some(number),
        has_run: None,
        is_up: None,
    }
}

impl Driver for Chronik {
    fn kind(&self) -> Kind {
        Kind::Chronik
    }

    fn explain(&self, error: &ServerRequestError) -> String {
        let problem = format!("chronik at {error}");
        if matches!(error.fault, Fault::Silent(_)) { format!("{problem}; {HANG_HINT}") } else { problem }
    }

    fn place(&self) -> String {
        self.client.url().to_string()
    }

    fn look(&self, place: &ServerDataDirs) -> Result<Option<Identity>, DataError> {
        let problem = "Chronik's data contains no cluster id".to_owned();
        Err(DataError { path: place.dir.clone(), problem })
    }

    /// Returns the cluster names that a Chronik server may report. Chronik does not name its cluster, so the only one
    /// is the empty string.
    fn founded_as(&self, _: &InitialConfig) -> Vec<String> {
        vec![String::new()]
    }

    /// Returns the API port and the API key as template values.
    fn values(&self) -> Result<Vec<(&'static str, String)>, ServerRequestError> {
        let key = self.client.secret().map_err(|fault| self.client.fault("", fault))?;
        let port = ("api_port", self.client.url().port.to_string());
        Ok([port].into_iter().chain(key.map(|key| ("api_key", key))).collect())
    }

    fn running_settings<'a>(&'a self, poll: &'a ServerPollResult) -> SettingsFuture<'a> {
        let settings = RunningSettings::default().own(NODE_ID, &poll.identity.member);
        Box::pin(std::future::ready(Ok(settings.shared("api_port", self.client.url().port))))
    }

    fn check_adoption<'a>(
        &'a self,
        _: &'a ServerPollResult,
        _: &'a Endpoints,
    ) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async {
            let Some(addr) = &self.raft_addr else { return Ok(()) };
            connect(addr).await.map_err(|error| {
                format!("Chronik has no Raft port at {addr} ({error}); set it with --endpoint raft=HOST:PORT")
            })
        })
    }

    fn join_files<'a>(
        &'a self,
        dir: &'a Path,
        voters: &'a BTreeMap<u16, Endpoints>,
        is_member: bool,
    ) -> BoxFuture<'a, Result<JoinFiles, String>> {
        Box::pin(self.fetch_catalog(dir, voters, is_member))
    }

    fn ask(&self) -> ServerPollFuture<'_> {
        Box::pin(async {
            match self.read_state().await {
                Ok(poll) => Ok(poll),
                Err(error) => Err(self.diagnose(error).await),
            }
        })
    }

    fn ability(&self) -> Option<admission::ReconfigCapabilities> {
        Some(CAPABILITIES)
    }

    fn sight<'a>(&'a self, poll: &'a ServerPollResult) -> UpMembersFuture<'a> {
        Box::pin(async { self.probe_members(poll).await.up })
    }

    fn probe<'a>(&'a self, poll: &'a ServerPollResult) -> BoxFuture<'a, MemberHealth> {
        Box::pin(self.probe_members(poll))
    }

    fn placement<'a>(
        &'a self,
        poll: &'a ServerPollResult,
    ) -> BoxFuture<'a, Result<Placement, ServerRequestError>> {
        Box::pin(std::future::ready(Ok(self.partitions.borrow().placement(&poll.members))))
    }

    /// Every poll reads the partitions.
    fn is_placement_stale(&self) -> bool {
        true
    }

    fn change<'a>(&'a self, change: &'a MemberChange, _: Option<u64>) -> ServerChangeFuture<'a> {
        Box::pin(self.change_members(change))
    }
}
