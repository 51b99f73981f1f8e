//! The driver for ZooKeeper 3.5 or later. It reads state with four-letter words and changes members with `reconfig`.

mod client;
mod data_dir;
pub(super) mod descriptor;
mod members;
mod merge_user_config;
mod reconfig;

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use chronik_core::{admission, bootstrap::InitialConfig, node::Endpoints};
use data_encoding::BASE64;
use futures_util::future::{BoxFuture, join, join_all};
use sha1::{Digest as _, Sha1};
use tokio::{
    net::TcpStream,
    time::{sleep, timeout},
};

use self::{
    client::ZooKeeperClient,
    members::{PEER, Server, ZooKeeperMembership},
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

impl ZooKeeper {
    fn new(url: Url, files: TlsFiles) -> Self {
        Self {
            client: ZooKeeperClient { url, files },
        }
    }

    async fn read_state(&self) -> Result<ServerPollResult, ServerRequestError> {
        #[expect(clippy::disallowed_methods, reason = "a network timeout")]
        let started = std::time::Instant::now();
        // Read the configuration first, so that each status is at least as recent.
        let membership = configuration(&self.client).await?;
        // A TLS handshake with a JVM that is short of CPU can take seconds, so the members get all the remaining time.
        let within = POLL_TIMEOUT
            .saturating_sub(started.elapsed())
            .max(PROBE_TIMEOUT);
        let others = membership
            .servers
            .iter()
            .filter(|server| server.id != membership.local_id);
        let others = others.map(async |server| {
            (
                server.id,
                self.peer_status(&membership, server, within).await,
            )
        });
        let (own, others) = join(status(&self.client, within), join_all(others)).await;
        let own = own?;
        let version = own.version.clone();
        let statuses: BTreeMap<_, _> = others
            .into_iter()
            .chain([(membership.local_id, Ok(own))])
            .collect();
        // A follower does not report its leader.
        let leader = statuses
            .iter()
            .find(|(_, status)| status.as_ref().is_ok_and(|status| status.is_leader));
        let mut errors = statuses.values().filter_map(|status| status.as_ref().err());
        if let (None, Some(error)) = (leader, errors.find(|error| error.fault.is_inconclusive())) {
            // The local server is serving, so a leader exists. Reporting none would look like a lost quorum.
            return Err(error.clone());
        }
        let member = |server: &Server| ServerMember {
            is_up: statuses.get(&server.id).and_then(|status| match status {
                Err(error) if error.fault.is_inconclusive() => None,
                status => Some(status.is_ok()),
            }),
            ..ServerMember::from(server)
        };
        Ok(ServerPollResult {
            identity: Identity {
                group: String::new(),
                member: membership.local_id.to_string(),
            },
            version,
            leader: leader.map(|(id, _)| id.to_string()),
            index: Some(membership.version),
            list_version: Some(membership.version),
            members: membership.servers.iter().map(member).collect(),
            troubles: Vec::new(),
        })
    }

    fn peer_client(
        &self,
        membership: &ZooKeeperMembership,
        server: &Server,
    ) -> Result<ZooKeeperClient, ServerRequestError> {
        let (host, port) = membership
            .client_address(server, self.client.url.is_secure)
            .ok_or_else(|| {
                self.client.fault(
                    CONFIGURATION,
                    Fault::not_understood(format!("{server} has no client port")),
                )
            })?;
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
        let port = self.peer_client(membership, server)?;
        let status = status(&port, within).await;
        if let Err(ServerRequestError {
            fault: Fault::Unreachable(error),
            ..
        }) = &status
            && let Some(election) = server
                .addresses
                .first()
                .map(|place| authority(&place.host, place.election_port))
            && let Ok(Ok(_)) = timeout(ELECTION_PORT_TIMEOUT, TcpStream::connect(election)).await
        {
            let problem = format!(
                "cannot connect to this ZooKeeper server's client port ({error}), although its election port is \
                 open; let all agents reach the client port"
            );
            return Err(port.fault(STATUS, Fault::Refused(problem)));
        }
        status
    }

    /// Queries a ZooKeeper member again and returns the error, if any. It is used when the last poll could not tell
    /// whether the member is up, because a [`ServerPollResult`] does not record why.
    async fn probe_error(&self, member: &ServerMember) -> Option<ServerRequestError> {
        let membership = configuration(&self.client).await.ok()?;
        self.peer_status(
            &membership,
            membership.server(member.number?)?,
            PROBE_TIMEOUT,
        )
        .await
        .err()
    }

    /// Waits until the removal of the local ZooKeeper server has taken effect: some other member reports a
    /// configuration that is newer than `before` and no longer lists the local server.
    async fn await_handover(&self, before: &ZooKeeperMembership) {
        let others = before
            .servers
            .iter()
            .filter(|server| server.id != before.local_id);
        let ports: Vec<_> = others
            .filter_map(|server| self.peer_client(before, server).ok())
            .collect();
        loop {
            sleep(HANDOVER_POLL).await;
            let memberships = join_all(ports.iter().map(configuration)).await;
            if memberships
                .iter()
                .flatten()
                .any(|it| it.version > before.version && it.server(before.local_id).is_none())
            {
                return;
            }
        }
    }

    async fn change_members(
        &self,
        change: &MemberChange,
        version: Option<u64>,
    ) -> Result<(), ServerRequestError> {
        let membership = configuration(&self.client).await?;
        let refused = |problem: &str| {
            self.client
                .fault(CONFIGURATION, Fault::Refused(problem.to_owned()))
        };
        let version = version.unwrap_or(membership.version);
        if membership.version != version {
            return Err(refused(CHANGED));
        }
        let listed = |member: &str| {
            let server = member
                .parse()
                .ok()
                .and_then(|id| membership.server(id))
                .cloned();
            server.ok_or_else(|| refused(&format!("member {member} is not in the configuration")))
        };
        let (joining, leaving) = match change {
            MemberChange::Admit {
                address,
                endpoints,
                number,
                votes,
                ..
            } => {
                let number = number.ok_or_else(|| {
                    refused("the joining server has not been assigned a server id")
                })?;
                let joiner = membership
                    .joining_server(number, address, endpoints, *votes)
                    .map_err(|it| refused(&it))?;
                (Some(joiner), None)
            }
            MemberChange::Promote { member } => {
                let learner = Server {
                    votes: true,
                    ..listed(member)?
                };
                if let Some(members) = membership.staged_promotion(&learner) {
                    return self.promote_in_stages(&learner, members, version).await;
                }
                (Some(learner), None)
            }
            MemberChange::Swap { leaving, member } => (
                Some(Server {
                    votes: true,
                    ..listed(member)?
                }),
                Some(listed(leaving)?.id),
            ),
            MemberChange::Remove { member, .. } => (None, Some(listed(member)?.id)),
            MemberChange::Move { member, address } => (
                Some(
                    listed(member)?
                        .with_address(address)
                        .map_err(|it| refused(&it))?,
                ),
                None,
            ),
        };
        let change = Reconfiguration {
            joining: joining.as_ref().map(ToString::to_string),
            leaving: leaving.map(|id| id.to_string()),
            members: membership.full_replacement(joining.as_ref(), leaving),
            version,
        };
        let result =
            reconfig::reconfigure(&self.client, self.password()?.as_deref(), &change).await;
        // ZooKeeper has no separate leadership transfer. A leader that commits its own removal designates a successor
        // and drops its clients, often before it has replied.
        if leaving == Some(membership.local_id)
            && matches!(
                result,
                Err(ServerRequestError {
                    fault: Fault::Broken(_),
                    ..
                })
            )
        {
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
        let replace = async |members, version| {
            let change = Reconfiguration {
                members,
                version,
                ..Reconfiguration::default()
            };
            reconfig::reconfigure(&self.client, password.as_deref(), &change).await
        };
        replace(Some(staged), version).await?;
        let membership = configuration(&self.client).await?;
        if membership.staged != Some(learner.id) {
            return Err(self.client.fault(CONFIGURATION, Fault::refused(CHANGED)));
        }
        let mut result = Ok(());
        for _ in 0..STAGED_ATTEMPTS {
            sleep(STAGED_INTERVAL).await;
            result = replace(
                membership.full_replacement(Some(learner), None),
                membership.version,
            )
            .await;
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
        let addresses = voters
            .iter()
            .filter_map(|(id, endpoints)| Some((*id, PEER.of(endpoints)?.1)));
        let addresses = addresses.collect();
        let files = configuration
            .iter()
            .map(|file| data_dir::updated_member_file(file, &addresses));
        files.filter_map(Result::transpose).collect()
    }

    /// Returns the cluster names that a ZooKeeper server may report. An ensemble has no name, so the only one is the
    /// empty string, and the server is assumed to belong to the agent's cluster.
    fn founded_as(&self, _: &InitialConfig) -> Vec<String> {
        vec![String::new()]
    }

    /// Returns the template values: the digest of the `super` user's password in the format of
    /// `DigestAuthenticationProvider`, and whether the agent uses TLS.
    fn values(&self) -> Result<Vec<(&'static str, String)>, ServerRequestError> {
        let digest = |password| BASE64.encode(&Sha1::digest(format!("super:{password}")));
        let digest = self
            .password()?
            .map(|password| ("super_digest", digest(password)));
        Ok(digest
            .into_iter()
            .chain([("agent_uses_tls", self.client.url.is_secure.to_string())])
            .collect())
    }

    fn running_settings<'a>(&'a self, _: &'a ServerPollResult) -> SettingsFuture<'a> {
        Box::pin(async {
            let reply = self
                .client
                .four_letter_command(CONFIGURATION, CONF_TIMEOUT)
                .await?;
            let pairs = reply.lines().filter_map(|line| line.split_once('='));
            let timing =
                pairs.filter(|(key, _)| ["tickTime", "initLimit", "syncLimit"].contains(key));
            Ok(
                timing.fold(RunningSettings::default(), |settings, (key, value)| {
                    settings.shared(key, value)
                }),
            )
        })
    }

    fn check_adoption<'a>(
        &'a self,
        _: &'a ServerPollResult,
        own: &'a Endpoints,
    ) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async {
            let describe = |error: ServerRequestError| format!("zookeeper at {error}");
            configuration(&self.client)
                .await
                .map_err(describe)?
                .check_adoption(own, self.client.url.is_secure)?;
            reconfig::check_allowed(&self.client, self.password().map_err(describe)?.as_deref())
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
        let unknown = join_all(unknown.map(|member| async move {
            let error = timeout(PROBE_TIMEOUT, self.probe_error(member))
                .await
                .ok()
                .flatten();
            let error = error.map_or_else(
                || "its last check was inconclusive".to_owned(),
                |it| it.to_string(),
            );
            (member.member.clone(), error)
        }));
        Box::pin(async {
            MemberHealth {
                up: self.sight(poll).await,
                unknown: unknown.await.into_iter().collect(),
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

async fn configuration(port: &ZooKeeperClient) -> Result<ZooKeeperMembership, ServerRequestError> {
    match port
        .four_letter_command(CONFIGURATION, CONF_TIMEOUT)
        .await?
        .parse()
    {
        Ok(membership) => Ok(membership),
        Err(problem) => {
            // A read-only or standalone server lists no members; its mode is the better diagnosis.
            let by_mode = status(port, PROBE_TIMEOUT).await.err();
            Err(by_mode.unwrap_or_else(|| port.fault(CONFIGURATION, Fault::NotUnderstood(problem))))
        }
    }
}

async fn status(port: &ZooKeeperClient, within: Duration) -> Result<Status, ServerRequestError> {
    parse_status(&port.four_letter_command(STATUS, within).await?)
        .map_err(|fault| port.fault(STATUS, fault))
}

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
