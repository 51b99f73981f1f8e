//! The driver for ZooKeeper 3.5 or later. It reads state with four-letter words and changes members with `reconfig`.

mod config;
mod data;
pub(super) mod descriptor;
mod list;
mod port;
mod session;

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use data_encoding::BASE64;
use futures_util::future::{BoxFuture, join, join_all};
use sha1::{Digest as _, Sha1};
use tokio::{
    net::TcpStream,
    time::{sleep, timeout},
};

use self::{
    list::{List, PEER, Server},
    port::Port,
    session::Reconfiguration,
};
use super::{
    client::{
        tls::TlsFiles,
        url::{Url, authority},
    },
    driver::{
        ASK_WITHIN, Answer, Ask, AskError, CHANGE_WITHIN, Changing, DataError, DataPlace, Driver, Fault,
        Identity, MemberChange, SIGHT_WITHIN, ServerMember,
    },
    health::MemberHealth,
    kind::Kind,
    secret,
};
use crate::{admission, bootstrap::Founding, node::Endpoints};

/// Timeout for reading the configuration.
const CONF_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for a TCP connection to the election port of a host that has just refused another one.
const ELECTION_PORT_TIMEOUT: Duration = Duration::from_millis(300);
/// Time for all requests of one poll. The rest of `ASK_WITHIN` is reserved for diagnosing a failure.
const POLL_TIMEOUT: Duration = ASK_WITHIN.saturating_sub(Duration::from_millis(500));
/// Polling interval while a new leader takes over; equal to the wait at the end of a ZooKeeper election.
const HANDOVER_POLL: Duration = Duration::from_millis(200);
/// The four-letter command that returns the server's mode and version. It is the only one allowed by default.
const STATUS: &str = "srvr";
/// The four-letter command that returns the server's id and the members.
const CONFIGURATION: &str = "conf";
/// The membership rules of ZooKeeper: any number of learners (observers), and additions and removals in one atomic
/// change.
const ABILITY: admission::Kind =
    admission::Kind { learner_room: usize::MAX, can_swap: true, admits_beside_the_dead: true };

/// The local ZooKeeper server.
#[derive(Debug)]
struct ZooKeeper {
    port: Port,
}

/// The `srvr` reply of a server that is part of a quorum.
#[derive(Debug, PartialEq, Eq)]
struct Status {
    leads: bool,
    version: Option<String>,
}

impl ZooKeeper {
    fn new(url: Url, files: TlsFiles) -> Self {
        Self { port: Port { url, files } }
    }

    async fn answer(&self) -> Result<Answer, AskError> {
        #[expect(clippy::disallowed_methods, reason = "a network timeout")]
        let started = std::time::Instant::now();
        // Read the configuration first, so that each status is at least as recent.
        let list = configuration(&self.port).await?;
        // A TLS handshake with a JVM that is short of CPU can take seconds, so the members get all the remaining time.
        let within = POLL_TIMEOUT.saturating_sub(started.elapsed()).max(SIGHT_WITHIN);
        let others = list.servers.iter().filter(|server| server.id != list.me);
        let others = others.map(async |server| (server.id, self.peer_status(&list, server, within).await));
        let (own, others) = join(status(&self.port, within), join_all(others)).await;
        let own = own?;
        let version = own.version.clone();
        let statuses: BTreeMap<_, _> = others.into_iter().chain([(list.me, Ok(own))]).collect();
        // A follower does not report its leader.
        let leader = statuses.iter().find(|(_, status)| status.as_ref().is_ok_and(|status| status.leads));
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
        Ok(Answer {
            identity: Identity { group: String::new(), member: list.me.to_string() },
            version,
            leader: leader.map(|(id, _)| id.to_string()),
            index: Some(list.version),
            list_version: Some(list.version),
            members: list.servers.iter().map(member).collect(),
            troubles: Vec::new(),
        })
    }

    fn peer_port(&self, list: &List, server: &Server) -> Result<Port, AskError> {
        let (host, port) = list.client_address(server, self.port.url.is_secure).ok_or_else(|| {
            self.port.fault(CONFIGURATION, Fault::not_understood(format!("{server} has no client port")))
        })?;
        Ok(Port { url: Url { host, port, ..self.port.url.clone() }, files: self.port.files.clone() })
    }

    /// Fetches the status of another member. A closed client port means that it is down only if the election port is
    /// closed too.
    async fn peer_status(&self, list: &List, server: &Server, within: Duration) -> Result<Status, AskError> {
        let port = self.peer_port(list, server)?;
        let status = status(&port, within).await;
        if let Err(AskError { fault: Fault::Unreachable(error), .. }) = &status
            && let Some(election) = server.places.first().map(|place| authority(&place.host, place.elections))
            && let Ok(Ok(_)) = timeout(ELECTION_PORT_TIMEOUT, TcpStream::connect(election)).await
        {
            let problem =
                format!("{error}, but its election port is open; let all agents reach the client port");
            return Err(port.fault(STATUS, Fault::Refused(problem)));
        }
        status
    }

    /// Repeats the inconclusive check of a member to get its error, which an [`Answer`] cannot carry.
    async fn explain(&self, member: &ServerMember) -> Option<AskError> {
        let list = configuration(&self.port).await.ok()?;
        self.peer_status(&list, list.server(member.number?)?, SIGHT_WITHIN).await.err()
    }

    /// Waits until another member serves a newer configuration than `before`, without the local server.
    async fn await_handover(&self, before: &List) {
        let others = before.servers.iter().filter(|server| server.id != before.me);
        let ports: Vec<_> = others.filter_map(|server| self.peer_port(before, server).ok()).collect();
        loop {
            sleep(HANDOVER_POLL).await;
            let lists = join_all(ports.iter().map(configuration)).await;
            if lists.iter().flatten().any(|it| it.version > before.version && it.server(before.me).is_none())
            {
                return;
            }
        }
    }

    async fn change_members(&self, change: &MemberChange, version: Option<u64>) -> Result<(), AskError> {
        let list = configuration(&self.port).await?;
        let refused = |problem: &str| self.port.fault(CONFIGURATION, Fault::Refused(problem.to_owned()));
        let version = version.unwrap_or(list.version);
        if list.version != version {
            return Err(refused("the configuration has changed since it was read"));
        }
        let listed = |member: &str| {
            let server = member.parse().ok().and_then(|id| list.server(id)).cloned();
            server.ok_or_else(|| refused(&format!("member {member} is not in the configuration")))
        };
        let (joining, leaving) = match change {
            MemberChange::Admit { address, endpoints, number, votes, .. } => {
                let number =
                    number.ok_or_else(|| refused("the joining server has not been assigned a server id"))?;
                let newcomer =
                    list.newcomer(number, address, endpoints, *votes).map_err(|it| refused(&it))?;
                (Some(newcomer), None)
            }
            MemberChange::Promote { member } => (Some(Server { votes: true, ..listed(member)? }), None),
            MemberChange::Swap { leaving, member } => {
                (Some(Server { votes: true, ..listed(member)? }), Some(listed(leaving)?.id))
            }
            MemberChange::Remove { member, .. } => (None, Some(listed(member)?.id)),
            MemberChange::Move { member, address } => {
                (Some(listed(member)?.moved(address).map_err(|it| refused(&it))?), None)
            }
        };
        let change = Reconfiguration {
            joining: joining.as_ref().map(ToString::to_string),
            leaving: leaving.map(|id| id.to_string()),
            members: joining.as_ref().and_then(|joining| list.full_replacement(joining, leaving)),
            version,
        };
        let result = session::reconfigure(&self.port, self.password()?.as_deref(), &change).await;
        // ZooKeeper has no separate leadership transfer. A leader that commits its own removal designates a successor and drops
        // its clients, often before it has replied.
        if leaving == Some(list.me) && matches!(result, Err(AskError { fault: Fault::Broken(_), .. })) {
            self.await_handover(&list).await;
            return Ok(());
        }
        result
    }

    fn password(&self) -> Result<Option<String>, AskError> {
        let password = self.port.files.secret.as_deref().map(secret::read).transpose();
        password.map_err(|fault| self.port.fault(CONFIGURATION, fault))
    }
}

impl Driver for ZooKeeper {
    fn kind(&self) -> Kind {
        Kind::ZooKeeper
    }

    fn place(&self) -> String {
        self.port.to_string()
    }

    fn look(&self, place: &DataPlace) -> Result<Option<Identity>, DataError> {
        data::identity(&place.dir)
    }

    fn first_filled(&self, place: &DataPlace) -> PathBuf {
        data::snapshots(&place.dir)
    }

    /// Returns the member files whose addresses need updating. ZooKeeper keeps the member list in a file of its own,
    /// and listens on the address in its own entry.
    fn readdressed(
        &self,
        configuration: &[PathBuf],
        voters: &BTreeMap<u16, Endpoints>,
    ) -> Result<Vec<(PathBuf, String)>, DataError> {
        let addresses = voters.iter().filter_map(|(id, endpoints)| Some((*id, PEER.of(endpoints)?.1)));
        let addresses = addresses.collect();
        let files = configuration.iter().map(|file| data::readdressed(file, &addresses));
        files.filter_map(Result::transpose).collect()
    }

    /// Returns a single empty name. An ensemble has no name, so the server's member list is trusted.
    fn founded_as(&self, _: &Founding) -> Vec<String> {
        vec![String::new()]
    }

    /// Returns the template values: the digest of the `super` user's password in the format of
    /// `DigestAuthenticationProvider`, and whether the agent uses TLS.
    fn values(&self) -> Result<Vec<(&'static str, String)>, AskError> {
        let digest = |password| BASE64.encode(&Sha1::digest(format!("super:{password}")));
        let digest = self.password()?.map(|password| ("super_digest", digest(password)));
        Ok(digest.into_iter().chain([("agent_uses_tls", self.port.url.is_secure.to_string())]).collect())
    }

    fn ask(&self) -> Ask<'_> {
        Box::pin(self.answer())
    }

    fn ability(&self) -> Option<admission::Kind> {
        Some(ABILITY)
    }

    fn probe<'a>(&'a self, answer: &'a Answer) -> BoxFuture<'a, MemberHealth> {
        let unknown = answer.members.iter().filter(|member| member.is_up.is_none());
        let unknown = join_all(unknown.map(|member| async move {
            let error = timeout(SIGHT_WITHIN, self.explain(member)).await.ok().flatten();
            let error =
                error.map_or_else(|| "its last check was inconclusive".to_owned(), |it| it.to_string());
            (member.member.clone(), error)
        }));
        Box::pin(async {
            MemberHealth { up: self.sight(answer).await, unknown: unknown.await.into_iter().collect() }
        })
    }

    fn change<'a>(&'a self, change: &'a MemberChange, on_version: Option<u64>) -> Changing<'a> {
        Box::pin(async move {
            let result = timeout(CHANGE_WITHIN, self.change_members(change, on_version)).await;
            result
                .unwrap_or_else(|_| Err(self.port.fault(session::RECONFIGURE, Fault::Silent(CHANGE_WITHIN))))
        })
    }
}

async fn configuration(port: &Port) -> Result<List, AskError> {
    match port.word(CONFIGURATION, CONF_TIMEOUT).await?.parse() {
        Ok(list) => Ok(list),
        Err(problem) => {
            // A read-only or standalone server lists no members; its mode is the better diagnosis.
            let by_mode = status(port, SIGHT_WITHIN).await.err();
            Err(by_mode.unwrap_or_else(|| port.fault(CONFIGURATION, Fault::NotUnderstood(problem))))
        }
    }
}

async fn status(port: &Port, within: Duration) -> Result<Status, AskError> {
    parse_status(&port.word(STATUS, within).await?).map_err(|fault| port.fault(STATUS, fault))
}

fn parse_status(reply: &str) -> Result<Status, Fault> {
    let value = |key: &str| reply.lines().find_map(|line| line.strip_prefix(key));
    // "3.8.0-${mvngit.commit.id}, built on 2024-12-29 17:54 UTC"
    let version =
        value("Zookeeper version: ").and_then(|text| text.split(['-', ',']).next()).map(str::to_owned);
    match value("Mode: ") {
        Some("leader") => Ok(Status { leads: true, version }),
        Some("follower" | "observer") => Ok(Status { leads: false, version }),
        Some("read-only") => Err(Fault::Leaderless),
        Some("standalone") => Err(Fault::not_understood("it runs standalone; set `standaloneEnabled=false`")),
        Some(mode) => Err(Fault::not_understood(format!("unknown mode {mode:?}"))),
        None => {
            Err(Fault::not_understood(format!("no mode in {:?}", reply.chars().take(80).collect::<String>())))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_known_mode_is_up_or_down() {
        assert_eq!(parse_status("Mode: observer\n"), Ok(Status { leads: false, version: None }));
        assert_eq!(parse_status("Mode: read-only\n"), Err(Fault::Leaderless));
        for reply in ["Mode: witness\n", "Mode: standalone\n", "HTTP/1.1 400 Bad Request"] {
            assert!(parse_status(reply).unwrap_err().is_inconclusive(), "{reply}");
        }
    }
}
