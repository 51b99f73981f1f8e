//! The driver for NATS with JetStream. It uses the system account, as an nkey user derived from the agent's key.
//!
//! A server joins the meta group by starting, so removal is the only membership change that the driver makes.

mod authentication;
mod config_parser;
mod connection;
pub(super) mod descriptor;
mod handshake;
mod members;
mod merge_user_config;
mod nkey_auth;
mod placement;
mod replication_check;
mod running_settings;
mod stream_names;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    time::Duration,
};

use chronik_core::{
    bootstrap::{ClusterId, InitialConfig, ServerId},
    node::Endpoints,
    signing::NodeKey,
};
use chronik_rules::admission::{self, Placement};
use futures_util::future::BoxFuture;
use serde_json::{Value, json};
use tokio::{sync::watch, time::timeout};

use self::{
    connection::{Connection, JSZ, REQUEST_TIMEOUT, Reply},
    handshake::{Dialer, ServerInfo},
    members::{
        ClientAddress, Group, JetStream, PEER_ID_PREFIX, member_id, members_not_down, voter,
    },
    nkey_auth::User,
    placement::{PlacementReader, inventory},
};
use super::{
    client::{
        tls::TlsFiles,
        url::{Url, address},
    },
    driver::{
        CHANGE_TIMEOUT, DataError, Driver, Fault, Identity, MemberChange, SERVER_POLL_TIMEOUT,
        ServerChangeFuture, ServerDataDirs, ServerMember, ServerPollFuture, ServerPollResult,
        ServerRequestError, StartBlockerFuture,
    },
    health_check_results::MemberHealth,
    kind::Kind,
    launch::config_file,
    running_settings::SettingsFuture,
};

/// The membership rules of NATS: a new server votes immediately, and can join while another member is down.
const CAPABILITIES: admission::ReconfigCapabilities = admission::ReconfigCapabilities {
    learner_room: 0,
    can_swap: false,
    admits_beside_the_dead: true,
};
/// Time to wait for all servers to answer a broadcast, which takes one round trip.
const PING_TIMEOUT: Duration = Duration::from_millis(500);
const VARZ: &str = "$SYS.REQ.SERVER.PING.VARZ";
const REMOVE: &str = "$JS.API.SERVER.REMOVE";
const STEP_DOWN: &str = "$JS.API.META.LEADER.STEPDOWN";
const MOVE: &str = "$JS.API.ACCOUNT.STREAM.MOVE";

const DISABLED: &str = "JetStream is disabled, or the server was removed from its cluster; \
     check its log. To rejoin a removed server, stop it and move its data directory aside";
const NO_LEADER: &str =
    "JetStream has no leader; start a majority of the servers, and check the server's log";
const NOT_LISTED: &str =
    "the leader has not added this server yet; if this persists, check the server's log";

/// The local NATS server.
#[derive(Debug)]
struct Nats {
    dialer: Dialer,
    /// The NATS user that the agent logs in as; `None` if the driver is only used offline, as in `exec`.
    user: Option<User>,
    placement: watch::Sender<PlacementReader>,
}

impl Nats {
    fn new(url: Url, tls: TlsFiles, key: Option<&NodeKey>) -> Self {
        Self {
            dialer: Dialer::new(url, tls),
            user: key.map(User::derive_from),
            placement: watch::Sender::default(),
        }
    }

    /// Applies a timeout to `operation`, and adds the server's address to its error.
    fn with_timeout<'a, T>(
        &'a self,
        within: Duration,
        operation: impl Future<Output = Result<T, Fault>> + Send + 'a,
    ) -> BoxFuture<'a, Result<T, ServerRequestError>> {
        Box::pin(async move {
            let result = timeout(within, operation)
                .await
                .unwrap_or(Err(Fault::Silent(within)));
            result.map_err(|fault| self.error(fault))
        })
    }

    fn error(&self, fault: Fault) -> ServerRequestError {
        ServerRequestError {
            place: self.place(),
            path: String::new(),
            fault,
        }
    }

    async fn connect(&self) -> Result<Connection, Fault> {
        Connection::open(&self.dialer, self.user.as_ref()).await
    }

    /// Lists the members of the meta group. If the local server is not a working member, lists only that server, with
    /// the reason.
    async fn read_state(&self) -> Result<ServerPollResult, Fault> {
        let mut server = self.connect().await?;
        let subject = format!("$SYS.REQ.SERVER.{}.JSZ", server.info.server_id);
        let local: Reply<JetStream> = server
            .request(&subject, &json!({}), REQUEST_TIMEOUT)
            .await?;
        // The meta group is the Raft group of JetStream's metadata, whose peers are the cluster's members.
        let Some(local_view) = local.data.meta_cluster else {
            return Ok(local_only_result(&server.info, Some(DISABLED)));
        };
        if local_view.leader.is_empty() {
            return Ok(local_only_result(&server.info, Some(NO_LEADER)));
        }

        // Only the leader's view of the members is accurate.
        let Some(meta) = meta_group(&mut server).await? else {
            return Ok(local_only_result(&server.info, Some(NO_LEADER)));
        };
        let leader = meta.leader.clone();
        let mut members = meta.members();
        let is_listed = members
            .iter()
            .any(|member| member.member == server.info.server_name);
        if !is_listed {
            return Ok(local_only_result(&server.info, Some(NOT_LISTED)));
        }

        // The meta group has no addresses, so each server is asked for its own.
        let replies = server
            .gather(VARZ, &json!({}), &members_not_down(&members), PING_TIMEOUT)
            .await?;
        for member in &mut members {
            if let Some(ClientAddress { host, port }) = replies.get(&member.member) {
                member.addresses.push(address(host, port));
            } else if member.is_up == Some(true) {
                // The leader has heard from this member recently, but it has not answered. It is either slow or has
                // just failed, so its state is unknown.
                member.is_up = None;
            }
        }

        Ok(ServerPollResult {
            leader: Some(leader),
            members,
            ..local_only_result(&server.info, None)
        })
    }

    /// Makes the leader named in `poll` step down, unless another server has taken over since.
    async fn step_down(&self, poll: &ServerPollResult) -> Result<(), Fault> {
        let mut server = self.connect().await?;
        let meta = meta_group(&mut server).await?.ok_or(Fault::Leaderless)?;
        if poll.leader != Some(meta.leader) {
            return Ok(());
        }
        command(&mut server, STEP_DOWN, &json!({})).await
    }

    /// Removes `member` from the meta group. Fails, so that the caller retries, while a preparatory step is under way.
    ///
    /// The streams whose only replica is on a running member are first moved elsewhere. A member that has stopped since
    /// the placement was last read is refused until the placement has been read again, because that placement still
    /// counts its replicas as running.
    async fn remove(&self, member: &str) -> Result<(), Fault> {
        let mut server = self.connect().await?;
        let meta = meta_group(&mut server).await?.ok_or(Fault::Leaderless)?;

        // A leader that is to be removed steps down first. Only the leader reassigns the replicas of a removed server,
        // and NATS 2.10 skips that if it is removed itself.
        if meta.leader == member {
            command(&mut server, STEP_DOWN, &json!({})).await?;
            return Err(Fault::refused(
                "the leader is stepping down first; the next leader will remove this server",
            ));
        }

        let members = meta.members();
        let running = members_not_down(&members);
        if running.contains(member) {
            evacuate(&mut server, member, &running).await?;
        } else if self.placement.borrow().has_reported(member) {
            return Err(Fault::refused(
                "the server has just stopped, so its streams must be checked again",
            ));
        }

        // `member_id` is NATS's peer id, a hash of the name. It also identifies a member whose name the leader does not
        // know.
        let request = json!({"peer": "", "peer_id": member_id(member)});
        command(&mut server, REMOVE, &request).await
    }
}

/// Returns the JetStream meta group as its leader sees it; `None` if no leader replies.
async fn meta_group(server: &mut Connection) -> Result<Option<Group>, Fault> {
    let reply = server
        .request(JSZ, &json!({"leader_only": true}), REQUEST_TIMEOUT)
        .await;
    if matches!(reply, Err(Fault::Silent(_))) {
        return Ok(None);
    }

    let reply: Reply<JetStream> = reply?;
    let meta = reply
        .data
        .meta_cluster
        .ok_or_else(|| Fault::not_understood("the leader reports no meta group"))?;
    if meta.leader.is_empty() {
        return Ok(None);
    }
    Ok(Some(meta))
}

/// Starts moving the JetStream streams whose only replica is on `member` to other servers. Returns an error as long as
/// any such stream remains, so the caller must retry. Removing the member earlier would lose their messages, because
/// NATS would recreate the streams elsewhere, empty.
async fn evacuate(
    server: &mut Connection,
    member: &str,
    running: &BTreeSet<&str>,
) -> Result<(), Fault> {
    let inventory = inventory(server, running).await?;
    let streams = inventory.unreplicated_on(member);
    let Some((first_stream, _)) = streams.first() else {
        return Ok(());
    };

    for (name, is_moving) in &streams {
        if *is_moving {
            continue;
        }

        let subject = format!("{MOVE}.{}.{}", name.account, name.stream);
        let reply = server
            .request::<Value>(&subject, &json!({"server": member}), REQUEST_TIMEOUT)
            .await;
        match reply {
            Ok(_) => {}
            Err(Fault::Refused(error)) => {
                return Err(Fault::refused(&format!("cannot move {name}: {error}")));
            }
            // The reply comes from the stream's leader, which may have to be elected first. After a timeout, the
            // remaining streams are left to the caller's retry.
            Err(Fault::Silent(_)) => break,
            Err(fault) => return Err(fault),
        }
    }

    Err(Fault::refused(&format!(
        "the only replica of {first_stream} is being moved to another server first"
    )))
}

/// Sends a JetStream API request that changes the meta group.
async fn command(server: &mut Connection, subject: &str, body: &Value) -> Result<(), Fault> {
    let reply: Value = server.request(subject, body, CHANGE_TIMEOUT).await?;
    if reply["success"] != true {
        let problem = format!("{subject} reports neither success nor an error");
        return Err(Fault::not_understood(problem));
    }
    Ok(())
}

/// Builds a poll result that lists only the local server.
fn local_only_result(info: &ServerInfo, problem: Option<&str>) -> ServerPollResult {
    let addresses = vec![address(&info.host, info.port)];
    ServerPollResult {
        identity: Identity {
            group: info.cluster.clone(),
            member: info.server_name.clone(),
        },
        version: Some(info.version.clone()),
        leader: None,
        index: None,
        list_version: None,
        members: vec![ServerMember {
            addresses,
            ..voter(info.server_name.clone(), true)
        }],
        troubles: problem.into_iter().map(str::to_owned).collect(),
    }
}

impl Driver for Nats {
    fn kind(&self) -> Kind {
        Kind::Nats
    }

    fn place(&self) -> String {
        self.dialer.url.to_string()
    }

    fn look(&self, place: &ServerDataDirs) -> Result<Option<Identity>, DataError> {
        let problem = "NATS data files do not identify their server".to_owned();
        Err(DataError {
            path: place.dir.clone(),
            problem,
        })
    }

    /// Returns the id of the initial configuration, which is used as the cluster name in the NATS configuration.
    fn founded_as(&self, initial_config: &InitialConfig) -> Vec<String> {
        vec![initial_config.id().to_string()]
    }

    /// Reads the cluster id from the heading of the generated file. JetStream places replicas only on servers with the
    /// cluster name under which their stream was created, so a renamed cluster could not replace a replica.
    fn configured_cluster(&self, generated: &[PathBuf]) -> Option<ClusterId> {
        generated.iter().find_map(|file| {
            let text = config_file::read_previous(file);
            let heading = text
                .lines()
                .find_map(|line| line.strip_prefix("# Cluster "))?;
            let (id, _) = heading.split_once(", written by chronik-agent")?;
            id.parse().ok()
        })
    }

    fn values(&self) -> Result<Vec<(&'static str, String)>, ServerRequestError> {
        let password = self.dialer.password().map_err(|fault| self.error(fault))?;
        Ok(password
            .map(authentication::template_values)
            .unwrap_or_default())
    }

    fn lacks<'a>(&'a self, others: &'a [Endpoints], _: u64) -> StartBlockerFuture<'a> {
        let has_secret = self.dialer.files.secret.is_some();
        Box::pin(authentication::mismatch(
            &self.dialer.url,
            has_secret,
            others,
        ))
    }

    fn running_settings<'a>(&'a self, _: &'a ServerPollResult) -> SettingsFuture<'a> {
        self.with_timeout(SERVER_POLL_TIMEOUT, async {
            running_settings::read(self.connect().await?).await
        })
    }

    fn check_adoption<'a>(
        &'a self,
        _: &'a ServerPollResult,
        own: &'a Endpoints,
    ) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async { running_settings::check(self.connect().await, own).await })
    }

    fn ask(&self) -> ServerPollFuture<'_> {
        self.with_timeout(SERVER_POLL_TIMEOUT, self.read_state())
    }

    /// Reads the identity from the `INFO` line, which needs no login. Returns `None` if the server does not answer, or
    /// its cluster name is not a cluster id.
    fn announced_identity(&self) -> BoxFuture<'_, Option<Identity>> {
        Box::pin(async {
            let (_, info) = self.dialer.dial(REQUEST_TIMEOUT).await.ok()?;
            // The generated configuration names the cluster by its id.
            if info.cluster.parse::<ClusterId>().is_err() {
                return None;
            }
            Some(Identity {
                group: info.cluster,
                member: info.server_name,
            })
        })
    }

    fn user(&self) -> Option<String> {
        self.user.as_ref().map(User::name)
    }

    /// Replaces NATS peer ids (hashes of server names) in the poll result with the matching names from `known`. After a
    /// restart, the leader lists a member only by its peer id until it hears from that member.
    fn recognise(&self, poll: &mut ServerPollResult, known: &mut dyn Iterator<Item = &ServerId>) {
        let mut unnamed: Vec<_> = poll
            .members
            .iter_mut()
            .filter(|member| member.member.starts_with(PEER_ID_PREFIX))
            .collect();
        if unnamed.is_empty() {
            return;
        }

        for name in known.map(ServerId::to_string) {
            let id = format!("{PEER_ID_PREFIX}{}", member_id(&name));
            if let Some(member) = unnamed.iter_mut().find(|member| member.member == id) {
                member.member = name.clone();
                member.name = name;
            }
        }
    }

    fn ability(&self) -> Option<admission::ReconfigCapabilities> {
        Some(CAPABILITIES)
    }

    fn probe<'a>(&'a self, poll: &'a ServerPollResult) -> BoxFuture<'a, MemberHealth> {
        let problem = "it sent a recent heartbeat but did not answer a status request";
        let unknown = poll
            .members
            .iter()
            .filter(|member| member.is_up.is_none())
            .map(|member| (member.member.clone(), problem.to_owned()))
            .collect();
        Box::pin(async move {
            MemberHealth {
                up: self.sight(poll).await,
                unknown,
            }
        })
    }

    /// Reads the leader's view from `poll`, in which a member is down exactly if the leader has not heard from it.
    fn acknowledgements<'a>(
        &'a self,
        poll: &'a ServerPollResult,
    ) -> BoxFuture<'a, BTreeMap<String, bool>> {
        let mut acknowledgements = BTreeMap::new();
        if poll.leader.is_some() {
            for member in &poll.members {
                let is_down = member.is_up == Some(false);
                acknowledgements.insert(member.member.clone(), !is_down);
            }
        }
        Box::pin(std::future::ready(acknowledgements))
    }

    fn hand_over<'a>(
        &'a self,
        poll: &'a ServerPollResult,
        _: &'a str,
    ) -> Option<ServerChangeFuture<'a>> {
        self.request_leadership(poll)
    }

    fn request_leadership<'a>(
        &'a self,
        poll: &'a ServerPollResult,
    ) -> Option<ServerChangeFuture<'a>> {
        Some(self.with_timeout(CHANGE_TIMEOUT, self.step_down(poll)))
    }

    fn placement<'a>(
        &'a self,
        poll: &'a ServerPollResult,
    ) -> BoxFuture<'a, Result<Placement, ServerRequestError>> {
        Box::pin(async {
            // The reader is taken out while in use, so a cancelled call discards its state.
            let mut reader = self.placement.send_replace(PlacementReader::default());
            let result = self
                .with_timeout(
                    SERVER_POLL_TIMEOUT,
                    reader.read(&self.dialer, self.user.as_ref(), poll),
                )
                .await;
            self.placement.send_replace(reader);
            result
        })
    }

    fn change<'a>(&'a self, change: &'a MemberChange, _: Option<u64>) -> ServerChangeFuture<'a> {
        self.with_timeout(CHANGE_TIMEOUT, async move {
            let (member, _) = change.as_removal()?;
            self.remove(member).await
        })
    }
}
