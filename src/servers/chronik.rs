//! Driver for Chronik, using its admin API. `versions` says how its releases differ.
//!
//! Its `StartGuard` checks the version, and holds an empty server back until it leads no partition (`join_wait`). It then
//! watches the running server (`server_watch`), and compares its copy with the others (`copy_check`).

mod admin_api;
mod copy_check;
mod copy_rule;
mod data_format;
mod default_data_dir;
pub(super) mod descriptor;
mod failover;
mod first_copy;
mod first_start;
mod in_sync;
mod join_wait;
mod kafka;
mod log_files;
mod member_changes;
mod merge_user_config;
mod moved_server;
mod partitions;
mod raft_config_comparison;
mod replacement_settings;
mod server_lists;
mod server_watch;
mod spread;
mod start_guard;
mod versions;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    time::{Duration, Instant},
};

use chronik_core::{bootstrap::InitialConfig, node::Endpoints};
use chronik_os::clock::now;
use chronik_rules::admission::{self, Placement};
use futures_util::future::{BoxFuture, join_all};
use tokio::{net::TcpStream, sync::watch, time::timeout};

use self::{
    admin_api::{AdminApi, HEALTH, REQUEST_TIMEOUT, STATUS_TIMEOUT},
    kafka::KafkaPort,
    member_changes::MemberChanges,
    raft_config_comparison::{ChronikMemberView, ChronikMemberViews, ChronikPeerProbe, IN_A_TURN},
    server_lists::{List, ServerLists, Source},
    versions::{ClusterRules, Version},
};
use super::{
    driver::{
        DataError, Driver, Fault, Identity, MemberChange, PROBE_TIMEOUT, SERVER_POLL_TIMEOUT,
        ServerChangeFuture, ServerDataDirs, ServerMember, ServerPollFuture, ServerPollResult,
        ServerRequestError, UpMembersFuture,
    },
    health_check_results::MemberHealth,
    kind::Kind,
    running_settings::{NODE_ID, RunningSettings, SettingsFuture},
};
use crate::default_endpoints::chronik::{KAFKA, RAFT};

/// Timeout for the TCP connection that checks whether a Chronik server's Raft port is open after its API has failed to
/// respond. It is short, because the failed request may have used most of the time allowed for the poll or probe.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(300);
const _: () = assert!(
    REQUEST_TIMEOUT.as_millis() * 3 + CONNECT_TIMEOUT.as_millis() < SERVER_POLL_TIMEOUT.as_millis()
);
/// How long a poll waits for the other servers' lists. A server that is down is known to be absent by then.
const PLACEMENT_TIMEOUT: Duration = Duration::from_millis(1_700);
const HANG_HINT: &str = "`exec` restarts a server that hangs while the others work, unless it has schemas or \
     maintenance mode is on; if this lasts for more than a minute, kill it with SIGKILL";
/// Chronik can take minutes to recover its logs.
const RECOVERY_HINT: &str =
    "Chronik opens its API after it has recovered its logs; its own log shows the progress";
const LEADERLESS: &str = "does not follow the cluster's leader, so it does not count for the quorum: it is still \
     joining, is cut off, or its Raft has stopped; see \"A server that follows no leader\" in \
     chronik.md";
const SINGLE_COPY_RESTART_COST: &str =
    "this server may hold the only copy of some data, which is unavailable while it is down";
const FEW_REPLICAS_RESTART_COST: &str = "this server has a partition with fewer than three replicas, which takes no writes while it \
     is down";
/// The membership changes that Chronik supports. It has no learners, and cannot make a change conditional on the
/// configuration's version.
const CAPABILITIES: admission::ReconfigCapabilities = admission::ReconfigCapabilities {
    learner_room: 0,
    can_swap: false,
    admits_beside_the_dead: true,
};

/// The local Chronik server.
#[derive(Debug)]
struct Chronik {
    api: AdminApi,
    kafka: KafkaPort,
    /// The Raft address that the agent advertises.
    raft_addr: Option<String>,
    /// The voters and the claim to leadership that each member has reported at `/admin/health`.
    member_views: watch::Sender<ChronikMemberViews>,
    /// Each server's version and its list: the reply to `/admin/status`, which names the Raft leader and all
    /// partitions.
    lists: ServerLists,
}

impl Chronik {
    /// Creates a driver for the server behind `api`, whose agent advertises `own`.
    fn new(api: AdminApi, own: &Endpoints) -> Self {
        let raft_addr = RAFT.of(own).map(|(_, address)| address.to_owned());
        Self {
            kafka: KafkaPort::beside(&api, kafka_port(own)),
            api,
            raft_addr,
            member_views: watch::Sender::default(),
            lists: ServerLists::default(),
        }
    }

    fn rules(&self) -> ClusterRules {
        ClusterRules::of(&self.lists.get().versions())
    }

    /// Polls the local server for its voters, its version and the Raft leader, and records them in `member_views` and
    /// `lists`.
    ///
    /// Fails if the server does not report its health or its version, rejects the agent, is not one of its own voters,
    /// or is stalled: it knows no leader although a majority follows one.
    async fn read_state(&self) -> Result<ServerPollResult, ServerRequestError> {
        let began = now();
        let view = self.api.health(REQUEST_TIMEOUT).await?;
        self.check_membership(&view)?;

        let me = view.node_id;
        let version = self.api.version(REQUEST_TIMEOUT).await?;
        if let Some(reason) = Version::parse(&version).and_then(Version::unsupported) {
            return Err(self.api.fault("", Fault::Unsupported(reason)));
        }

        // `record_version` keeps the version for `rules`. `refresh` requests the list only if one is due, so the list
        // may be from an earlier poll. `review` forgets the servers that are no longer voters, and marks the stalled
        // ones.
        self.lists.record_version(me, &version);
        self.lists
            .refresh(vec![(me, Source::Local(self.api.clone()))], REQUEST_TIMEOUT)
            .await;
        self.lists
            .review(&Vec::from_iter(view.voters.iter().copied()));

        // Of the three requests, only the one for the list needs the API key. An inconclusive error, such as a rejected
        // key, fails the poll. After any other failure, the poll continues without the list.
        let list = self.lists.get().list(me);
        if let List::Failed(error) = &list
            && error.fault.is_inconclusive()
        {
            return Err(error.clone());
        }
        if self.lists.get().is_stalled(me) {
            return Err(self.api.fault(HEALTH, Fault::Leaderless));
        }

        self.member_views
            .send_modify(|views| views.handle_local(view.clone()));
        // The troubles start with the members' disagreements about the leader or the voters.
        let mut troubles = self.member_views.borrow().problems();
        let leader = self.leader(&view, &list, began, &mut troubles);

        Ok(ServerPollResult {
            identity: Identity {
                group: String::new(),
                member: me.to_string(),
            },
            version: Some(version),
            leader: leader.map(|leader| leader.to_string()),
            index: None,
            list_version: None,
            members: view.voters.into_iter().map(member).collect(),
            troubles,
        })
    }

    /// Fails if the local server is not one of its own voters.
    fn check_membership(&self, view: &ChronikMemberView) -> Result<(), ServerRequestError> {
        if view.voters.contains(&view.node_id) {
            return Ok(());
        }

        let fault = if !view.voters.is_empty() {
            Fault::refused("it was removed from the cluster; stop it")
        } else if view.is_leader {
            Fault::refused("it runs in single-node mode; start it with `chronik-agent exec`")
        } else {
            // A joining server has no voters until the leader has sent it the catalog.
            Fault::Leaderless
        };
        Err(self.api.fault(HEALTH, fault))
    }

    /// Returns the node id of the Raft leader, for a poll that started at `began`. `view` and `list` are the local
    /// server's replies to `/admin/health` and `/admin/status`.
    ///
    /// Returns `None`, and adds the reason to `troubles`, if no leader is named or the replies contradict each other.
    /// It also returns `None` if the local server leads with a voter list that is not trusted yet. That case is left to
    /// `ChronikMemberViews::problems` to report.
    fn leader(
        &self,
        view: &ChronikMemberView,
        list: &List,
        began: Instant,
        troubles: &mut Vec<String>,
    ) -> Option<u16> {
        let views = self.member_views.borrow();
        if views.is_disputed_leader() {
            return None;
        }

        // Only the list names the leader. If no list has been read during this poll, the leader is the server that
        // claims to lead in its health reply.
        let named = match list {
            List::Finished {
                began: listed_at,
                status,
            } if *listed_at >= began => status.leader_id,
            List::Finished { .. } | List::Unknown | List::Absent | List::Failed(_) => {
                views.claimed_leader()
            }
        };

        let Some(leader) = named else {
            troubles.push(views.missing_leader());
            return None;
        };

        let me = view.node_id;
        if !view.voters.contains(&leader) {
            troubles.push(format!(
                "node {me} missed a membership change: its leader, node {leader}, is not among its \
                 voters; restart Chronik on node {me}{IN_A_TURN}"
            ));
            return None;
        }

        // The replies contradict each other if an election fell between them.
        let is_named_leader = leader == me;
        if view.is_leader != is_named_leader {
            troubles.push(views.missing_leader());
            return None;
        }
        Some(leader)
    }

    /// Adds a hint to the `error` of a failed API request if the local Chronik server seems to be starting rather than stopped.
    /// Chronik opens its Raft port first and its API last, so an open Raft port shows that the process is running.
    async fn diagnose(&self, error: ServerRequestError) -> ServerRequestError {
        let Fault::Unreachable(symptom) = &error.fault else {
            return error;
        };

        // The server is unreachable, so its next reply is taken to come from a new process, to which the recorded views
        // and lists do not apply. The recorded versions are kept.
        self.member_views
            .send_replace(ChronikMemberViews::default());
        self.lists.discard();

        let Some(addr) = &self.raft_addr else {
            return error;
        };
        if connect(addr).await.is_err() {
            return error;
        }

        let cause =
            format!("{symptom}, although the server's Raft port {addr} is open; {RECOVERY_HINT}");
        ServerRequestError {
            fault: Fault::Unreachable(cause),
            ..error
        }
    }

    /// Probes the other members in `poll`, records the results in `member_views`, and returns which members are up or
    /// of unknown health. The local server counts as up, and a member in neither set is down.
    async fn probe_members(&self, poll: &ServerPollResult) -> MemberHealth {
        let probes = others(poll).map(async |(id, member)| (id, self.probe_peer(id, member).await));
        let peers = BTreeMap::from_iter(join_all(probes).await);

        let mut health = MemberHealth::default();
        health.up.insert(poll.identity.member.clone());
        for (id, peer) in &peers {
            match peer {
                ChronikPeerProbe::Up(_) => {
                    health.up.insert(id.to_string());
                }
                ChronikPeerProbe::Unknown(error) => {
                    health.unknown.insert(id.to_string(), error.clone());
                }
                ChronikPeerProbe::Down => {}
            }
        }

        // A list from before a server's return may still show it as in sync.
        let has_returned = self.member_views.borrow().has_peer_returned(&peers);
        if has_returned {
            self.lists.discard();
        }

        self.member_views
            .send_modify(|views| views.handle_peers(peers));
        health
    }

    /// Asks another Chronik member for its view of the cluster, to find out whether it is up and which voters it knows.
    async fn probe_peer(&self, id: u16, member: &ServerMember) -> ChronikPeerProbe {
        // A node id without an address is not assigned to any agent, so `exec` starts no server with it.
        let Some(raft_addr) = member.addresses.first() else {
            return ChronikPeerProbe::Down;
        };
        let peer = match self.api.peer(raft_addr) {
            Ok(peer) => peer,
            Err(problem) => return ChronikPeerProbe::Unknown(problem),
        };

        let error = match peer.health(PROBE_TIMEOUT).await {
            Ok(view) => {
                // A server counts as down if it is another node, has no voters yet, or is stalled: it follows no leader
                // although a majority does. None of these contributes to the quorum as this member.
                let is_this_member = view.node_id == id && !view.voters.is_empty();
                if !is_this_member || self.lists.get().is_stalled(id) {
                    return ChronikPeerProbe::Down;
                }
                return ChronikPeerProbe::Up(view);
            }
            Err(error) => error,
        };
        // Something listens, but the agent cannot authenticate to it or understand it, which shows neither health nor
        // failure.
        if error.fault.is_inconclusive() {
            return ChronikPeerProbe::Unknown(error.to_string());
        }

        // The API does not respond, so the Raft port shows whether the process is running.
        match connect(raft_addr).await {
            Ok(()) => ChronikPeerProbe::Unknown(format!(
                "its Raft port is open but {} does not respond; if this lasts, make that port \
                 reachable or restart the server",
                peer.client.url()
            )),
            Err(_) => ChronikPeerProbe::Down,
        }
    }

    /// Refreshes the other members' lists of partitions, and returns which servers hold each partition. The placement
    /// forbids membership changes if the servers' versions do not allow them.
    async fn read_placement(&self, poll: &ServerPollResult) -> Placement {
        let mut lists = BTreeMap::new();
        let mut sources = Vec::new();
        for (id, member) in others(poll) {
            if let Some(raft_addr) = member.addresses.first()
                && let Ok(peer) = self.api.peer(raft_addr)
            {
                sources.push((id, Source::Peer(peer)));
            } else {
                lists.insert(id, List::Absent);
            }
        }
        self.lists.refresh(sources, PLACEMENT_TIMEOUT).await;

        let rules = self.rules();
        let servers = self.lists.get();
        for id in poll.members.iter().filter_map(|member| member.number) {
            // A stalled server follows no Raft leader although a majority does, so its list is not trusted.
            let list = if servers.is_stalled(id) {
                List::Absent
            } else {
                servers.list(id)
            };
            // A member without a usable address stays `Absent`, even if an earlier list of it is stored.
            lists.entry(id).or_insert(list);
        }

        let me = poll.identity.member.parse().unwrap_or_default();
        let mut placement = partitions::placement(me, &lists, rules.counts_followers);
        placement.known_losses = rules.known_losses;
        if let Some(problem) = servers.stale_snapshot() {
            placement.pending = Some(problem);
        }

        match rules.refusal {
            Some(reason) => placement.without_changes(reason),
            None => placement,
        }
    }

    /// Returns a running member that has not reported its version.
    fn peer_without_version(&self) -> Option<u16> {
        let servers = self.lists.get();
        let views = self.member_views.borrow();
        views
            .running_peers()
            .find(|id| servers.version(*id).is_none())
    }

    /// Has every voter that stays copy every partition. Fails until they have, so that `change` is made only then.
    async fn spread_partitions(&self, change: &MemberChange) -> Result<(), ServerRequestError> {
        if !self.rules().can_reassign {
            return Ok(());
        }

        let me = self.member_views.borrow().local_id();
        let mut staying = BTreeSet::from_iter(self.member_views.borrow().running_peers());
        staying.insert(me);
        let lists = BTreeMap::from_iter(staying.iter().map(|id| (*id, self.lists.get().list(*id))));
        if let MemberChange::Remove { member, .. } = change {
            staying.retain(|id| id.to_string() != *member);
        }

        let fault = match spread::next_step(me, &lists, &staying) {
            spread::Step::Done => return Ok(()),
            spread::Step::Wait(reason) => Fault::NotReady(reason),
            spread::Step::Reassign(partitions) => {
                match self.kafka.reassign(&Vec::from_iter(&partitions)).await {
                    Ok(()) => {
                        Fault::NotReady("every voter first copies every partition".to_owned())
                    }
                    Err(fault) => Fault::Refused(format!(
                        "give every voter every partition with a Kafka client first, because the \
                         Kafka port {fault}"
                    )),
                }
            }
        };
        Err(self.api.fault("", fault))
    }

    /// Returns the means to change the members, once the version of each one that runs is known.
    fn member_changes(&self) -> Result<MemberChanges<'_>, ServerRequestError> {
        // The procedure for a change depends on the version of every server.
        if let Some(id) = self.peer_without_version() {
            let problem = format!("blocked by the agent: node {id} has not reported its version");
            return Err(self.api.fault("", Fault::Refused(problem)));
        }

        Ok(MemberChanges {
            api: &self.api,
            views: &self.member_views,
        })
    }
}

/// Returns the members of a poll other than the local server, each with its node id.
fn others(poll: &ServerPollResult) -> impl Iterator<Item = (u16, &ServerMember)> {
    let others = poll
        .members
        .iter()
        .filter(|member| member.member != poll.identity.member);
    others.filter_map(|member| Some((member.number?, member)))
}

/// Returns the Kafka port of the server whose agent advertises `endpoints`.
fn kafka_port(endpoints: &Endpoints) -> u16 {
    let address = KAFKA.of(endpoints).map(|(_, address)| address);
    let port = address.and_then(|address| address.rsplit_once(':')?.1.parse().ok());
    port.unwrap_or(KAFKA.port)
}

async fn connect(addr: &str) -> io::Result<()> {
    timeout(CONNECT_TIMEOUT, TcpStream::connect(addr))
        .await?
        .map(drop)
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
        if error.fault == Fault::Leaderless {
            return format!("chronik at {} {LEADERLESS}", error.place);
        }

        let problem = format!("chronik at {error}");
        if matches!(error.fault, Fault::Silent(_)) {
            format!("{problem}; {HANG_HINT}")
        } else {
            problem
        }
    }

    fn place(&self) -> String {
        self.api.client.url().to_string()
    }

    fn look(&self, place: &ServerDataDirs) -> Result<Option<Identity>, DataError> {
        let problem = "Chronik's data contains no cluster id".to_owned();
        Err(DataError {
            path: place.dir.clone(),
            problem,
        })
    }

    /// Returns the cluster names that a Chronik server may report. Chronik does not name its cluster, so the only one
    /// is the empty string.
    fn founded_as(&self, _: &InitialConfig) -> Vec<String> {
        vec![String::new()]
    }

    /// Returns the API port and the API key as template values.
    fn values(&self) -> Result<Vec<(&'static str, String)>, ServerRequestError> {
        let key = self
            .api
            .client
            .secret()
            .map_err(|fault| self.api.client.fault("", fault))?;

        let mut values = vec![("api_port", self.api.client.url().port.to_string())];
        if let Some(key) = key {
            values.push(("api_key", key));
        }
        Ok(values)
    }

    fn running_settings<'a>(&'a self, poll: &'a ServerPollResult) -> SettingsFuture<'a> {
        let settings = RunningSettings::default()
            .own(NODE_ID, &poll.identity.member)
            .shared("api_port", self.api.client.url().port);
        Box::pin(std::future::ready(Ok(settings)))
    }

    /// Fails if nothing accepts connections at the Raft address that the agent advertises. Passes if it advertises
    /// none.
    fn check_adoption<'a>(
        &'a self,
        _: &'a ServerPollResult,
        _: &'a Endpoints,
    ) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async {
            let Some(addr) = &self.raft_addr else {
                return Ok(());
            };
            connect(addr).await.map_err(|error| {
                format!(
                    "Chronik has no Raft port at {addr} ({error}); set it with --endpoint \
                     raft=HOST:PORT"
                )
            })
        })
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
        Box::pin(async { Ok(self.read_placement(poll).await) })
    }

    /// Always returns true, because `ServerLists` itself limits how often each server is asked for its partitions.
    fn is_placement_stale(&self) -> bool {
        true
    }

    fn change<'a>(&'a self, change: &'a MemberChange, _: Option<u64>) -> ServerChangeFuture<'a> {
        Box::pin(async {
            let changes = self.member_changes()?;
            self.spread_partitions(change).await?;
            changes.apply(change).await
        })
    }

    fn listed_address(&self, number: u16) -> Option<String> {
        if !self.rules().allows_automatic_changes() {
            return None;
        }

        let me = self.member_views.borrow().local_id();
        let List::Finished { began, status } = self.lists.get().list(me) else {
            return None;
        };
        if status.leader_id != Some(me) || now() > began + STATUS_TIMEOUT {
            return None;
        }

        status.address_of(number).map(str::to_owned)
    }

    fn prepare_takeover<'a>(
        &'a self,
        number: u16,
        endpoints: &'a Endpoints,
    ) -> ServerChangeFuture<'a> {
        Box::pin(async move { self.member_changes()?.add_again(number, endpoints).await })
    }

    fn allows_automatic_restart(&self) -> bool {
        self.peer_without_version().is_none() && self.rules().allows_automatic_changes()
    }

    /// Returns what a restart of the local server makes unavailable, or `None` if no such cost is known.
    fn restart_cost(&self) -> Option<&'static str> {
        if !self.rules().counts_followers {
            return Some(SINGLE_COPY_RESTART_COST);
        }

        // No cost is reported without a list. That is safe, because the placement then reports the replication as
        // pending, which makes a maintenance turn wait.
        let me = self.member_views.borrow().local_id();
        let servers = self.lists.get();
        let List::Finished { status, .. } = servers.list(me) else {
            return None;
        };

        let mut listed = status.partitions.iter();
        if listed.any(|partition| partitions::is_indispensable(me, partition)) {
            return Some(FEW_REPLICAS_RESTART_COST);
        }
        None
    }
}
