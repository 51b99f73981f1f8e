//! The driver for ZooKeeper 3.5 or later. It reads state with four-letter words and changes members with `reconfig`.

mod client;
mod data_dir;
pub(super) mod descriptor;
mod members;
mod merge_user_config;
mod reconfig;

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use chronik_core::{bootstrap::InitialConfig, node::Endpoints};
use chronik_rules::admission;
use data_encoding::BASE64;
use futures_util::future::{BoxFuture, join, join_all};
use sha1::{Digest as _, Sha1};
use tokio::{
    net::TcpStream,
    time::{sleep, timeout},
};

use self::{
    client::ZooKeeperClient,
    members::{Server, ZooKeeperMembership},
    reconfig::Reconfiguration,
};
use super::{
    admin_credential,
    client::{
        tls::TlsFiles,
        url::{Url, authority},
    },
    driver::{
        CHANGE_TIMEOUT, DataError, Driver, Fault, Identity, MemberChange, PROBE_TIMEOUT,
        SERVER_POLL_TIMEOUT, ServerChangeFuture, ServerDataDirs, ServerMember, ServerPollFuture,
        ServerPollResult, ServerRequestError,
    },
    health_check_results::MemberHealth,
    kind::Kind,
    running_settings::{RunningSettings, SettingsFuture},
};
use crate::default_endpoints::zookeeper::PEER;

/// Timeout for reading the configuration.
const CONF_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for connecting to a member's election port, to see whether ZooKeeper is running there after its client port
/// could not be reached.
const ELECTION_PORT_TIMEOUT: Duration = Duration::from_millis(300);
/// Time for all requests of one poll. The rest of `SERVER_POLL_TIMEOUT` is reserved for diagnosing a failure.
const POLL_TIMEOUT: Duration = SERVER_POLL_TIMEOUT.saturating_sub(Duration::from_millis(500));
/// Polling interval while a new leader takes over; equal to the wait at the end of a ZooKeeper election.
const HANDOVER_POLL: Duration = Duration::from_millis(200);
/// Pause before each attempt to complete a staged promotion. The learner reconnects as a follower after one election.
const STAGED_INTERVAL: Duration = Duration::from_millis(750);
/// Number of those attempts that fit into `CHANGE_TIMEOUT`.
const STAGED_ATTEMPTS: usize = 4;
const CHANGED: &str = "ZooKeeper's membership configuration has changed since the agent read it";
/// The four-letter command that returns the server's mode and version. It is the only one allowed by default.
const STATUS: &str = "srvr";
/// The four-letter command that returns the server's id and the members.
const CONFIGURATION: &str = "conf";
/// The membership rules of ZooKeeper: any number of learners (observers), and additions and removals in one atomic
/// change.
const CAPABILITIES: admission::ReconfigCapabilities = admission::ReconfigCapabilities {
    learner_room: usize::MAX,
    can_swap: true,
    admits_beside_the_dead: true,
};

/// The local ZooKeeper server.
#[derive(Debug)]
struct ZooKeeper {
    client: ZooKeeperClient,
}

/// The `srvr` reply of a server that is part of a quorum.
#[derive(Debug, PartialEq, Eq)]
struct Status {
    is_leader: bool,
    version: Option<String>,
}

/// The effect of a membership change on ZooKeeper's member list.
#[derive(Default)]
struct ListChange {
    /// The line to add. It replaces any line with the same id.
    joining: Option<Server>,
    /// The id of the line to remove.
    leaving: Option<u16>,
}

impl ListChange {
    /// Translates `change`, or explains why it does not apply to `membership`.
    fn new(change: &MemberChange, membership: &ZooKeeperMembership) -> Result<Self, String> {
        let listed = |member: &str| {
            let server = member.parse().ok().and_then(|id| membership.server(id));
            server
                .cloned()
                .ok_or_else(|| format!("member {member} is not in the configuration"))
        };
        let promoted = |member: &str| {
            listed(member).map(|server| Server {
                votes: true,
                ..server
            })
        };

        let mut list_change = Self::default();
        match change {
            MemberChange::Admit {
                address,
                endpoints,
                number,
                votes,
                ..
            } => {
                let id = number.ok_or("the joining server has not been assigned a server id")?;
                let server = membership.joining_server(id, address, endpoints, *votes)?;
                list_change.joining = Some(server);
            }
            MemberChange::Promote { member } => list_change.joining = Some(promoted(member)?),
            MemberChange::Swap { leaving, member } => {
                list_change.joining = Some(promoted(member)?);
                list_change.leaving = Some(listed(leaving)?.id);
            }
            MemberChange::Remove { member, .. } => list_change.leaving = Some(listed(member)?.id),
            MemberChange::Move { member, address } => {
                list_change.joining = Some(listed(member)?.with_address(address)?);
            }
        }
        Ok(list_change)
    }
}

impl ZooKeeper {
    fn new(url: Url, files: TlsFiles) -> Self {
        Self {
            client: ZooKeeperClient { url, files },
        }
    }

    /// Reads the members from the local server, and asks each of them for its status.
    async fn read_state(&self) -> Result<ServerPollResult, ServerRequestError> {
        #[expect(clippy::disallowed_methods, reason = "a network timeout")]
        let started = std::time::Instant::now();
        // Read the configuration first, so that each status is at least as recent.
        let membership = configuration(&self.client).await?;

        // A TLS handshake with a JVM that is short of CPU can take seconds, so the members get all the remaining time.
        let within = POLL_TIMEOUT
            .saturating_sub(started.elapsed())
            .max(PROBE_TIMEOUT);
        let peer_requests = membership.peers().map(async |server| {
            let status = self.peer_status(&membership, server, within).await;
            (server.id, status)
        });
        let (own_status, peer_statuses) =
            join(status(&self.client, within), join_all(peer_requests)).await;

        // A server outside a quorum replies with an error, so the poll fails for it.
        let own_status = own_status?;
        let version = own_status.version.clone();
        let mut statuses = BTreeMap::from_iter(peer_statuses);
        statuses.insert(membership.local_id, Ok(own_status));

        // A follower does not say who its leader is, so the leader is the member whose own status says that it leads.
        let leader = statuses
            .iter()
            .find(|(_, status)| status.as_ref().is_ok_and(|status| status.is_leader));
        let inconclusive = statuses
            .values()
            .filter_map(|status| status.as_ref().err())
            .find(|error| error.fault.is_inconclusive());
        if leader.is_none()
            && let Some(error) = inconclusive
        {
            // The local server is serving, so a leader exists, and may be the member that could not be checked. The
            // poll fails, because reporting no leader would look like a lost quorum.
            return Err(error.clone());
        }

        let mut members = Vec::new();
        for server in &membership.servers {
            // After an inconclusive error, such as a TLS failure, the member is neither up nor down.
            let is_up = match statuses.get(&server.id) {
                Some(Ok(_)) => Some(true),
                Some(Err(error)) if !error.fault.is_inconclusive() => Some(false),
                Some(Err(_)) | None => None,
            };
            members.push(ServerMember {
                is_up,
                ..ServerMember::from(server)
            });
        }

        Ok(ServerPollResult {
            identity: Identity {
                group: String::new(),
                member: membership.local_id.to_string(),
            },
            version,
            leader: leader.map(|(id, _)| id.to_string()),
            index: Some(membership.version),
            list_version: Some(membership.version),
            members,
            troubles: Vec::new(),
        })
    }

    /// Returns a client for the client port of the member `server`, with the local client's scheme and TLS files.
    fn peer_client(
        &self,
        membership: &ZooKeeperMembership,
        server: &Server,
    ) -> Result<ZooKeeperClient, ServerRequestError> {
        let Some((host, port)) = membership.client_address(server, self.client.url.is_secure)
        else {
            let fault = Fault::not_understood(format!("{server} has no client port"));
            return Err(self.client.fault(CONFIGURATION, fault));
        };

        Ok(ZooKeeperClient {
            url: Url {
                host,
                port,
                ..self.client.url.clone()
            },
            files: self.client.files.clone(),
        })
    }

    /// Fetches the `srvr` status of another ZooKeeper member. If its client port is unreachable but its election port
    /// is open, the member is running, so the error says to open the client port instead of reporting the member as
    /// down.
    async fn peer_status(
        &self,
        membership: &ZooKeeperMembership,
        server: &Server,
        within: Duration,
    ) -> Result<Status, ServerRequestError> {
        let client = self.peer_client(membership, server)?;
        let result = status(&client, within).await;

        if let Err(error) = &result
            && let Fault::Unreachable(cause) = &error.fault
            && is_election_port_open(server).await
        {
            let problem = format!(
                "cannot connect to this ZooKeeper server's client port ({cause}), although its \
                 election port is open; let all agents reach the client port"
            );
            return Err(client.fault(STATUS, Fault::Refused(problem)));
        }
        result
    }

    /// Queries a ZooKeeper member again and returns the error, if any. It is used when the last poll could not tell
    /// whether the member is up, because a [`ServerPollResult`] does not record why.
    async fn probe_error(&self, member: &ServerMember) -> Option<ServerRequestError> {
        let membership = configuration(&self.client).await.ok()?;
        let server = membership.server(member.number?)?;
        self.peer_status(&membership, server, PROBE_TIMEOUT)
            .await
            .err()
    }

    /// Returns the name of a member whose state is unknown, and the reason.
    async fn explain_unknown(&self, member: &ServerMember) -> (String, String) {
        let reason = match timeout(PROBE_TIMEOUT, self.probe_error(member)).await {
            Ok(Some(error)) => error.to_string(),
            Ok(None) | Err(_) => "its last check was inconclusive".to_owned(),
        };
        (member.member.clone(), reason)
    }

    /// Waits until the removal of the local ZooKeeper server has taken effect: some other member reports a
    /// configuration that is newer than `before` and no longer lists the local server. Failed requests are repeated. If
    /// the removal was never committed, only the caller's timeout ends the wait.
    async fn await_handover(&self, before: &ZooKeeperMembership) {
        let peers: Vec<_> = before
            .peers()
            .filter_map(|server| self.peer_client(before, server).ok())
            .collect();

        loop {
            sleep(HANDOVER_POLL).await;
            let memberships = join_all(peers.iter().map(configuration)).await;
            let is_removed = memberships
                .iter()
                .flatten()
                .any(|now| now.version > before.version && now.server(before.local_id).is_none());
            if is_removed {
                return;
            }
        }
    }

    /// Applies `change` with `reconfig`. Fails if `version` is given and the configuration has another one.
    async fn change_members(
        &self,
        change: &MemberChange,
        version: Option<u64>,
    ) -> Result<(), ServerRequestError> {
        let refused = |problem: String| self.client.fault(CONFIGURATION, Fault::Refused(problem));

        let membership = configuration(&self.client).await?;
        if version.is_some_and(|expected| expected != membership.version) {
            return Err(refused(CHANGED.to_owned()));
        }
        let version = membership.version;

        let ListChange { joining, leaving } =
            ListChange::new(change, &membership).map_err(refused)?;
        // A single voter cannot promote a learner in one step. `staged_promotion` returns a configuration only in that
        // case.
        if matches!(change, MemberChange::Promote { .. })
            && let Some(learner) = &joining
            && let Some(staged) = membership.staged_promotion(learner)
        {
            return self.promote_in_stages(learner, staged, version).await;
        }

        // `members` is set only if ZooKeeper would reject an incremental change, and then overrides `joining` and
        // `leaving`.
        let request = Reconfiguration {
            joining: joining.as_ref().map(ToString::to_string),
            leaving: leaving.map(|id| id.to_string()),
            members: membership.full_replacement(joining.as_ref(), leaving),
            version,
        };
        let password = self.password()?;
        let result = reconfig::reconfigure(&self.client, password.as_deref(), &request).await;

        // ZooKeeper has no separate leadership transfer. A leader that commits its own removal designates a successor
        // and drops its clients, often before it has replied.
        let removes_local_server = leaving == Some(membership.local_id);
        let was_disconnected = result
            .as_ref()
            .is_err_and(|error| matches!(error.fault, Fault::Broken(_)));
        if removes_local_server && was_disconnected {
            self.await_handover(&membership).await;
            return Ok(());
        }
        result
    }

    /// Promotes a learner beside a single voter. `staged` is the configuration that makes it a follower without weight,
    /// and `version` that of the current one. If it needs longer to resynchronise, a later promotion completes this.
    async fn promote_in_stages(
        &self,
        learner: &Server,
        staged: String,
        version: u64,
    ) -> Result<(), ServerRequestError> {
        let password = self.password()?;
        let replace_members = async |members, version| {
            let change = Reconfiguration {
                members,
                version,
                ..Reconfiguration::default()
            };
            reconfig::reconfigure(&self.client, password.as_deref(), &change).await
        };

        // First the learner becomes a follower without weight.
        replace_members(Some(staged), version).await?;
        let membership = configuration(&self.client).await?;
        if membership.staged != Some(learner.id) {
            return Err(self.client.fault(CONFIGURATION, Fault::refused(CHANGED)));
        }

        // Its vote can get weight only once it has reconnected as a follower. The full member list does that, because
        // it has no weights. If every attempt fails, the last error is returned and the promotion stays staged.
        let mut result = Ok(());
        for _ in 0..STAGED_ATTEMPTS {
            sleep(STAGED_INTERVAL).await;
            let members = membership.full_replacement(Some(learner), None);
            result = replace_members(members, membership.version).await;
            if result.is_ok() {
                break;
            }
        }
        result
    }

    fn password(&self) -> Result<Option<String>, ServerRequestError> {
        let password = self
            .client
            .files
            .secret
            .as_deref()
            .map(admin_credential::read)
            .transpose();
        password.map_err(|fault| self.client.fault(CONFIGURATION, fault))
    }
}

impl Driver for ZooKeeper {
    fn kind(&self) -> Kind {
        Kind::ZooKeeper
    }

    fn place(&self) -> String {
        self.client.to_string()
    }

    fn look(&self, place: &ServerDataDirs) -> Result<Option<Identity>, DataError> {
        data_dir::identity(&place.dir)
    }

    fn first_filled(&self, place: &ServerDataDirs) -> PathBuf {
        data_dir::snapshots(&place.dir)
    }

    /// Returns the member files whose addresses need updating. ZooKeeper keeps the member list in a file of its own,
    /// and listens on the address in its own entry.
    fn readdressed(
        &self,
        configuration: &[PathBuf],
        voters: &BTreeMap<u16, Endpoints>,
    ) -> Result<Vec<(PathBuf, String)>, DataError> {
        let mut addresses = BTreeMap::new();
        for (id, endpoints) in voters {
            if let Some((_, address)) = PEER.of(endpoints) {
                addresses.insert(*id, address);
            }
        }

        let mut updated_files = Vec::new();
        for file in configuration {
            if let Some(updated) = data_dir::updated_member_file(file, &addresses)? {
                updated_files.push(updated);
            }
        }
        Ok(updated_files)
    }

    /// Returns the cluster names that a ZooKeeper server may report. An ensemble has no name, so the only one is the
    /// empty string, and the server is assumed to belong to the agent's cluster.
    fn founded_as(&self, _: &InitialConfig) -> Vec<String> {
        vec![String::new()]
    }

    /// Returns the template values: the digest of the `super` user's password in the format of
    /// `DigestAuthenticationProvider`, and whether the agent uses TLS.
    fn values(&self) -> Result<Vec<(&'static str, String)>, ServerRequestError> {
        let mut values = Vec::new();
        if let Some(password) = self.password()? {
            let digest = Sha1::digest(format!("super:{password}"));
            values.push(("super_digest", BASE64.encode(&digest)));
        }
        values.push(("agent_uses_tls", self.client.url.is_secure.to_string()));
        Ok(values)
    }

    /// Reads `tickTime`, `initLimit` and `syncLimit`, which all servers of the ensemble must share.
    fn running_settings<'a>(&'a self, _: &'a ServerPollResult) -> SettingsFuture<'a> {
        Box::pin(async {
            let reply = self
                .client
                .four_letter_command(CONFIGURATION, CONF_TIMEOUT)
                .await?;

            let mut settings = RunningSettings::default();
            for (key, value) in reply.lines().filter_map(|line| line.split_once('=')) {
                if matches!(key, "tickTime" | "initLimit" | "syncLimit") {
                    settings = settings.shared(key, value);
                }
            }
            Ok(settings)
        })
    }

    /// Checks that the ensemble has no hierarchical quorum, that the agent announces the server's ports, and that
    /// `reconfig` is enabled and permitted. Changes nothing.
    fn check_adoption<'a>(
        &'a self,
        _: &'a ServerPollResult,
        own: &'a Endpoints,
    ) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async {
            let describe = |error: ServerRequestError| format!("zookeeper at {error}");
            let membership = configuration(&self.client).await.map_err(describe)?;
            membership.check_adoption(own, self.client.url.is_secure)?;

            let password = self.password().map_err(describe)?;
            reconfig::check_allowed(&self.client, password.as_deref())
                .await
                .map_err(describe)
        })
    }

    fn ask(&self) -> ServerPollFuture<'_> {
        Box::pin(self.read_state())
    }

    fn ability(&self) -> Option<admission::ReconfigCapabilities> {
        Some(CAPABILITIES)
    }

    fn probe<'a>(&'a self, poll: &'a ServerPollResult) -> BoxFuture<'a, MemberHealth> {
        let unknown = poll.members.iter().filter(|member| member.is_up.is_none());
        let reasons = join_all(unknown.map(|member| self.explain_unknown(member)));
        Box::pin(async {
            MemberHealth {
                up: self.sight(poll).await,
                unknown: reasons.await.into_iter().collect(),
            }
        })
    }

    /// Returns true: a follower forwards `reconfig`, and of two changes to the same version the leader accepts only one.
    fn forwards_changes(&self) -> bool {
        true
    }

    fn change<'a>(
        &'a self,
        change: &'a MemberChange,
        on_version: Option<u64>,
    ) -> ServerChangeFuture<'a> {
        Box::pin(async move {
            let result = timeout(CHANGE_TIMEOUT, self.change_members(change, on_version)).await;
            result.unwrap_or_else(|_| {
                Err(self
                    .client
                    .fault(reconfig::RECONFIGURE, Fault::Silent(CHANGE_TIMEOUT)))
            })
        })
    }
}

/// Reads the members as the server at `client` lists them.
async fn configuration(
    client: &ZooKeeperClient,
) -> Result<ZooKeeperMembership, ServerRequestError> {
    let reply = client
        .four_letter_command(CONFIGURATION, CONF_TIMEOUT)
        .await?;
    let problem = match reply.parse() {
        Ok(membership) => return Ok(membership),
        Err(problem) => problem,
    };

    // A read-only or standalone server lists no members; its mode is the better diagnosis.
    status(client, PROBE_TIMEOUT).await?;
    Err(client.fault(CONFIGURATION, Fault::NotUnderstood(problem)))
}

async fn status(client: &ZooKeeperClient, within: Duration) -> Result<Status, ServerRequestError> {
    let reply = client.four_letter_command(STATUS, within).await?;
    parse_status(&reply).map_err(|fault| client.fault(STATUS, fault))
}

async fn is_election_port_open(server: &Server) -> bool {
    let Some(peer) = server.addresses.first() else {
        return false;
    };
    let address = authority(&peer.host, peer.election_port);
    let connection = timeout(ELECTION_PORT_TIMEOUT, TcpStream::connect(address)).await;
    matches!(connection, Ok(Ok(_)))
}

/// Parses the reply to `srvr`. Fails unless the server is a leader, follower or observer. A read-only server counts as
/// leaderless.
fn parse_status(reply: &str) -> Result<Status, Fault> {
    let value = |key: &str| reply.lines().find_map(|line| line.strip_prefix(key));
    // "3.8.0-${mvngit.commit.id}, built on 2024-12-29 17:54 UTC"
    let version = value("Zookeeper version: ")
        .and_then(|text| text.split(['-', ',']).next())
        .map(str::to_owned);

    match value("Mode: ") {
        Some("leader") => Ok(Status {
            is_leader: true,
            version,
        }),
        Some("follower" | "observer") => Ok(Status {
            is_leader: false,
            version,
        }),
        Some("read-only") => Err(Fault::Leaderless),
        Some("standalone") => Err(Fault::not_understood(
            "it runs standalone; set `standaloneEnabled=false`",
        )),
        Some(mode) => Err(Fault::not_understood(format!("unknown mode {mode:?}"))),
        None => Err(Fault::not_understood(format!(
            "no mode in {:?}",
            reply.chars().take(80).collect::<String>()
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_mode_is_inconclusive() {
        assert_eq!(
            parse_status("Mode: observer\n"),
            Ok(Status {
                is_leader: false,
                version: None
            })
        );
        assert_eq!(parse_status("Mode: read-only\n"), Err(Fault::Leaderless));
        for reply in [
            "Mode: witness\n",
            "Mode: standalone\n",
            "HTTP/1.1 400 Bad Request",
        ] {
            assert!(
                parse_status(reply).unwrap_err().is_inconclusive(),
                "{reply}"
            );
        }
    }
}
