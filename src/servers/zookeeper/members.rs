//! Parses and formats ZooKeeper's member list, whose lines have the form
//! `server.ID=HOST:PORT:ELECTION[|…][:ROLE][;[ADDRESS:]CLIENTS]`.

use std::{fmt, str::FromStr};

use chronik_core::node::Endpoints;
use chronik_providers::{Address, Host};

use crate::{
    client::url::authority,
    default_endpoints::zookeeper::{CLIENT, ELECTION},
    driver::ServerMember,
    kind::DefaultEndpoint,
    running_settings::check_port,
};

const OBSERVER: &str = "observer";
const PARTICIPANT: &str = "participant";
/// The quorum group of a [staged promotion](ZooKeeperMembership::staged_promotion). Its unusual id distinguishes it from
/// an operator's hierarchical quorum.
const STAGING_GROUP: &str = "group.7946";

/// The membership information in the reply to `conf`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ZooKeeperMembership {
    /// The id of the responding member.
    pub(super) local_id: u16,
    /// The version of the configuration, which is the id of the transaction that created it.
    pub(super) version: u64,
    pub(super) servers: Vec<Server>,
    /// The local plain client port, if there is one. It is assumed for members whose line has none.
    client_port: Option<u16>,
    /// The local TLS client port, if there is one. It is assumed for all members, because their lines cannot name it.
    secure_client_port: Option<u16>,
    /// True for an operator's hierarchical quorum.
    has_groups: bool,
    /// The member whose promotion is staged. It is listed as a learner, because its vote has no weight yet.
    pub(super) staged: Option<u16>,
}

/// One member: a `server.ID=…` line of the configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Server {
    pub(super) id: u16,
    /// The member's peer addresses. There are several if it is on several networks.
    pub(super) addresses: Vec<ZooKeeperPeerAddress>,
    pub(super) votes: bool,
    /// The member's client port, optionally preceded by an address.
    pub(super) client_endpoint: Option<String>,
}

/// One peer address of a member, with its quorum and election ports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ZooKeeperPeerAddress {
    pub(super) host: Host,
    pub(super) quorum_port: u16,
    pub(super) election_port: u16,
}

impl ZooKeeperMembership {
    /// Returns the member with this id.
    pub(super) fn server(&self, id: u16) -> Option<&Server> {
        self.servers.iter().find(|server| server.id == id)
    }

    /// Returns the members other than the responding one.
    pub(super) fn peers(&self) -> impl Iterator<Item = &Server> {
        self.servers
            .iter()
            .filter(|server| server.id != self.local_id)
    }

    /// Returns the address at which other hosts reach a member's plain or TLS client port. Returns `None` if no such
    /// port is known, or if the host in the member's line is invalid.
    pub(super) fn client_address(&self, server: &Server, is_secure: bool) -> Option<(Host, u16)> {
        // The defaults are the member's peer host and the local client port. The member's own line overrides them.
        let mut host = server.addresses.first()?.host.clone();
        let mut port = self.client_port;

        if let Some(endpoint) = &server.client_endpoint {
            port = match endpoint.rsplit_once(':') {
                Some((bound_host, bound_port)) => {
                    let bound_host: Host = bound_host.parse().ok()?;
                    // Another host's loopback address would reach the local server, and make a dead member look alive.
                    let is_remote_loopback = is_loopback(&bound_host) && !is_loopback(&host);
                    if !is_unspecified(&bound_host) && !is_remote_loopback {
                        host = bound_host;
                    }
                    bound_port.parse().ok()
                }
                None => endpoint.parse().ok(),
            };
        }

        // A TLS client uses the TLS port if there is one. Otherwise it keeps the plain port, which also accepts TLS
        // with port unification.
        if is_secure && self.secure_client_port.is_some() {
            port = self.secure_client_port;
        }
        Some((host, port?))
    }

    /// Checks that members can be changed, and that a joining server would find this one at the endpoints `own`.
    pub(super) fn check_adoption(&self, own: &Endpoints, is_secure: bool) -> Result<(), String> {
        if self.has_groups {
            let problem = "the agents cannot change a hierarchical quorum; remove the `group` and \
                           `weight` lines";
            return Err(problem.to_owned());
        }

        // A server that its own configuration does not list has no line to compare with the announced ports.
        let Some(local) = self.server(self.local_id) else {
            return Ok(());
        };
        if let Some(peer) = local.addresses.first() {
            check_port(&ELECTION, own, peer.election_port)?;
        }
        if let Some((_, port)) = self.client_address(local, is_secure) {
            check_port(&CLIENT, own, port)?;
        }
        Ok(())
    }

    /// Returns the complete new member list for a non-incremental `reconfig`, with `joining` added and `leaving`
    /// removed. An incremental `reconfig` is rejected if `joining` has no plain-text client port, or while a promotion
    /// is staged. The list ends the staging: unless it is `joining`, the staged member becomes an observer again.
    ///
    /// Returns `None` if an incremental `reconfig` will do. Also returns `None` if the ensemble uses a hierarchical
    /// quorum, because replacing the member list would drop its groups.
    pub(super) fn full_replacement(
        &self,
        joining: Option<&Server>,
        leaving: Option<u16>,
    ) -> Option<String> {
        let lacks_plain_port = joining.is_some_and(|server| server.client_endpoint.is_none());
        let is_needed = self.staged.is_some() || lacks_plain_port;
        if !is_needed || self.has_groups {
            return None;
        }
        Some(self.lines_with(joining, leaving))
    }

    /// Returns the configuration for the first step of promoting `learner` beside a single voter, or `None` if it can
    /// be promoted directly.
    ///
    /// ZooKeeper requires a quorum of the new configuration to follow the leader already, and observers do not count,
    /// so one voter can never promote an observer. This configuration makes it a follower with weight 0. The quorum is
    /// unchanged, the learner stays a member, and any agent can continue from there.
    pub(super) fn staged_promotion(&self, learner: &Server) -> Option<String> {
        let voters: Vec<_> = self.servers.iter().filter(|server| server.votes).collect();
        let [only_voter] = voters[..] else {
            return None;
        };

        let voter_id = only_voter.id;
        let learner_id = learner.id;
        let is_already_staged = self.staged == Some(learner_id);
        if voter_id == learner_id || is_already_staged || self.has_groups {
            return None;
        }

        let lines = self.lines_with(Some(learner), None);
        let group = format!("{STAGING_GROUP}={voter_id}:{learner_id}");
        Some(format!(
            "{lines},{group},weight.{voter_id}=1,weight.{learner_id}=0"
        ))
    }

    /// Joins the members' lines with commas, without `leaving`, and with `joining` in place of any line with its id.
    fn lines_with(&self, joining: Option<&Server>, leaving: Option<u16>) -> String {
        let mut lines = Vec::new();
        for server in &self.servers {
            let is_replaced = joining.is_some_and(|joining| joining.id == server.id);
            if !is_replaced && leaving != Some(server.id) {
                lines.push(server.to_string());
            }
        }
        if let Some(joining) = joining {
            lines.push(joining.to_string());
        }
        lines.join(",")
    }

    /// Builds the configuration line for a joining server from the endpoints that its agent advertises. The client port
    /// is bound in the same way as on the responding member: on all interfaces, or only on the advertised address.
    ///
    /// # Errors
    /// Fails if the agent does not advertise a required endpoint. The message says which one.
    pub(super) fn joining_server(
        &self,
        number: u16,
        address: &str,
        endpoints: &Endpoints,
        votes: bool,
    ) -> Result<Server, String> {
        let election = advertised(&ELECTION, endpoints)?;
        let client = advertised(&CLIENT, endpoints)?;

        let Some(peer) = parse_peer_address(&format!("{address}:{}", port_of(election))) else {
            return Err(format!(
                "the joining agent advertises an invalid address: {address} or {election}"
            ));
        };

        // A client address in the line opens a plain port, which a TLS-only ensemble must not get.
        let client_endpoint = if self.client_port.is_none() {
            None
        } else if self.binds_one_client_address() {
            Some(client.to_owned())
        } else {
            Some(port_of(client).to_owned())
        };

        Ok(Server {
            id: number,
            addresses: vec![peer],
            votes,
            client_endpoint,
        })
    }

    /// Returns true if the responding member accepts clients on one address, rather than on all interfaces.
    fn binds_one_client_address(&self) -> bool {
        let endpoint = self
            .server(self.local_id)
            .and_then(|server| server.client_endpoint.as_deref());
        let Some((host, _)) = endpoint.and_then(|endpoint| endpoint.rsplit_once(':')) else {
            return false;
        };
        !host.parse::<Host>().is_ok_and(|host| is_unspecified(&host))
    }
}

/// Returns the address that a joining agent advertises for `endpoint`, or a message that says how to add it.
fn advertised<'a>(endpoint: &DefaultEndpoint, endpoints: &'a Endpoints) -> Result<&'a str, String> {
    if let Some((_, address)) = endpoint.of(endpoints) {
        return Ok(address);
    }

    let name = endpoint.names.first().copied().unwrap_or_default();
    Err(format!(
        "the joining agent advertises no `{name}` endpoint: run it with --endpoint {name}=:{}",
        endpoint.port
    ))
}

/// Returns the text after the last colon, which is empty if there is none.
fn port_of(address: &str) -> &str {
    address.rsplit_once(':').map_or("", |(_, port)| port)
}

fn is_unspecified(host: &Host) -> bool {
    matches!(host, Host::Ip(ip) if ip.is_unspecified())
}

fn is_loopback(host: &Host) -> bool {
    match host {
        Host::Ip(ip) => ip.is_loopback(),
        Host::Name(name) => name.as_str() == "localhost",
    }
}

impl Server {
    /// Returns true if `address` (`HOST:PORT`) is one of this member's peer addresses.
    pub(super) fn has_address(&self, address: &str) -> bool {
        self.addresses
            .iter()
            .any(|peer| authority(&peer.host, peer.quorum_port) == address)
    }

    /// Returns this member with `address` (`HOST:PORT`) in place of all its peer addresses. It keeps its client port
    /// and the election port of its first address.
    pub(super) fn with_address(mut self, address: &str) -> Result<Self, String> {
        let old_peer = self.addresses.first();
        let election_port = old_peer.map_or(0, |peer| peer.election_port);
        let new_peer = parse_peer_address(&format!("{address}:{election_port}"))
            .ok_or_else(|| format!("{address} is not a valid HOST:PORT"))?;

        // A client port that was bound to the old peer address moves too.
        if let Some(endpoint) = &self.client_endpoint
            && let Ok(Address {
                host,
                port: Some(port),
            }) = endpoint.parse()
            && old_peer.is_some_and(|peer| peer.host == host)
        {
            self.client_endpoint = Some(authority(&new_peer.host, port.get()));
        }

        self.addresses = vec![new_peer];
        Ok(self)
    }
}

impl FromStr for ZooKeeperMembership {
    type Err = String;

    fn from_str(reply: &str) -> Result<Self, String> {
        let invalid = |key: &str| format!("the configuration has no valid {key}");
        let number = |key: &str| value_of(reply, key)?.parse::<u16>().ok();

        let local_id = number("serverId").ok_or_else(|| invalid("serverId"))?;
        let mut servers: Vec<Server> = reply
            .lines()
            .filter(|line| line.starts_with("server."))
            .map(str::parse)
            .collect::<Result<_, _>>()?;
        let version = match value_of(reply, "version") {
            Some(hex) => u64::from_str_radix(hex, 16).map_err(|_| invalid("version"))?,
            // The version is missing if the configuration has never been changed or adopted from other members.
            None => 0,
        };
        if servers.is_empty() {
            return Err("it is not a member of an ensemble".to_owned());
        }

        // The staged member is the one without weight in the staging group.
        let has_no_weight = |id: u16| value_of(reply, &format!("weight.{id}")) == Some("0");
        let mut staged = None;
        if value_of(reply, STAGING_GROUP).is_some()
            && let Some(server) = servers.iter_mut().find(|server| has_no_weight(server.id))
        {
            server.votes = false;
            staged = Some(server.id);
        }

        Ok(Self {
            local_id,
            version,
            servers,
            staged,
            has_groups: staged.is_none() && reply.lines().any(|line| line.starts_with("group.")),
            // A disabled port is reported as -1, which does not parse and so becomes `None`.
            client_port: number("clientPort"),
            secure_client_port: number("secureClientPort"),
        })
    }
}

impl FromStr for Server {
    type Err = String;

    fn from_str(line: &str) -> Result<Self, String> {
        parse_server_line(line).ok_or_else(|| format!("invalid server line {line:?}"))
    }
}

/// Returns the value of the first line `KEY=VALUE` in `reply`.
fn value_of<'a>(reply: &'a str, key: &str) -> Option<&'a str> {
    let mut pairs = reply.lines().filter_map(|line| line.split_once('='));
    let (_, value) = pairs.find(|(name, _)| *name == key)?;
    Some(value)
}

/// Parses `server.ID=ADDRESS[|ADDRESS…][:ROLE][;CLIENT_ENDPOINT]`.
fn parse_server_line(line: &str) -> Option<Server> {
    let (id, value) = line.strip_prefix("server.")?.split_once('=')?;
    let (addresses_and_role, client_endpoint) = match value.split_once(';') {
        Some((before, endpoint)) => (before, Some(endpoint.to_owned())),
        None => (value, None),
    };

    let (addresses, votes) = match addresses_and_role.rsplit_once(':') {
        Some((addresses, OBSERVER)) => (addresses, false),
        Some((addresses, PARTICIPANT)) => (addresses, true),
        // A member without a role is a participant.
        _ => (addresses_and_role, true),
    };

    Some(Server {
        id: id.parse().ok()?,
        addresses: addresses
            .split('|')
            .map(parse_peer_address)
            .collect::<Option<_>>()?,
        votes,
        client_endpoint,
    })
}

/// Parses a peer address of the form `HOST:PORT:ELECTION`.
fn parse_peer_address(text: &str) -> Option<ZooKeeperPeerAddress> {
    let (rest, election_port) = text.rsplit_once(':')?;
    let Address { host, port } = rest.parse().ok()?;
    Some(ZooKeeperPeerAddress {
        host,
        quorum_port: port?.get(),
        election_port: election_port.parse().ok()?,
    })
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "server.{}=", self.id)?;
        for (index, peer) in self.addresses.iter().enumerate() {
            let separator = if index == 0 { "" } else { "|" };
            let quorum_address = authority(&peer.host, peer.quorum_port);
            write!(f, "{separator}{quorum_address}:{}", peer.election_port)?;
        }

        let role = if self.votes { PARTICIPANT } else { OBSERVER };
        write!(f, ":{role}")?;
        if let Some(endpoint) = &self.client_endpoint {
            write!(f, ";{endpoint}")?;
        }
        Ok(())
    }
}

impl From<&Server> for ServerMember {
    fn from(server: &Server) -> Self {
        Self {
            member: server.id.to_string(),
            name: String::new(),
            addresses: server
                .addresses
                .iter()
                .map(|peer| authority(&peer.host, peer.quorum_port))
                .collect(),
            votes: server.votes,
            number: Some(server.id),
            has_run: None,
            is_up: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A `conf` reply from ZooKeeper 3.8.0, including a member with two networks in the format used since 3.6.
    const CONF_REPLY: &str = "clientPort=2181\nsecureClientPort=-1\ndataDir=/data/version-2\nserverId=2\npeerType=0\nmembership: \n\
        server.1=10.0.0.1:2888:3888:participant;0.0.0.0:2181\nserver.2=zk-2:2888:3888:observer\n\
        server.3=[::1]:2888:3888|10.0.0.3:2888:3888:participant;2182\nversion=100000012";

    #[test]
    fn member_list_round_trips() {
        let list: ZooKeeperMembership = CONF_REPLY.parse().unwrap();
        assert_eq!((list.local_id, list.version), (2, 0x1_0000_0012));
        let lines: Vec<String> = list.servers.iter().map(ToString::to_string).collect();
        assert_eq!(
            lines,
            CONF_REPLY
                .lines()
                .filter(|line| line.starts_with("server."))
                .collect::<Vec<_>>()
        );
        assert_eq!(
            client_addresses(CONF_REPLY, false),
            ["10.0.0.1:2181", "zk-2:2181", "[::1]:2182"]
        );
        let members: Vec<ServerMember> = list.servers.iter().map(ServerMember::from).collect();
        assert_eq!(
            (members[1].votes, &members[1].addresses),
            (false, &vec!["zk-2:2888".to_owned()])
        );
        assert_eq!(members[2].addresses, ["[::1]:2888", "10.0.0.3:2888"]);
    }

    #[test]
    fn peer_client_address_uses_tls_port_and_avoids_loopback() {
        let reply = CONF_REPLY
            .replace("Port=-1", "Port=2281")
            .replace("0.0.0.0", "127.0.0.1");
        assert_eq!(
            client_addresses(&reply, true),
            ["10.0.0.1:2281", "zk-2:2281", "[::1]:2281"]
        );
        assert_eq!(
            client_addresses(&reply, false),
            ["10.0.0.1:2181", "zk-2:2181", "[::1]:2182"]
        );
    }

    #[test]
    fn member_without_client_port_needs_full_reconfig() {
        let list: ZooKeeperMembership = CONF_REPLY.parse().unwrap();
        let promoted = Server {
            votes: true,
            ..list.servers[1].clone()
        };
        let expected = "server.1=10.0.0.1:2888:3888:participant;0.0.0.0:2181,server.2=zk-2:2888:3888:participant";
        assert_eq!(
            list.full_replacement(Some(&promoted), Some(3)).unwrap(),
            expected
        );
        assert_eq!(list.full_replacement(Some(&list.servers[0]), None), None);
        let hierarchical: ZooKeeperMembership =
            format!("{CONF_REPLY}\ngroup.1=1:3").parse().unwrap();
        assert_eq!(hierarchical.full_replacement(Some(&promoted), None), None);
    }

    #[test]
    fn single_voter_promotes_in_two_steps() {
        let parse = |lines: &str| {
            format!("serverId=1\n{}", lines.replace(',', "\n")).parse::<ZooKeeperMembership>()
        };
        let line = |id, role| format!("server.{id}=10.0.0.{id}:2888:3888:{role};2181");
        let (first, second) = (line(1, PARTICIPANT), line(2, PARTICIPANT));
        let promoted: Server = second.parse().unwrap();
        let before = parse(&format!("{first},{}", line(2, OBSERVER))).unwrap();
        let step = before.staged_promotion(&promoted).unwrap();
        assert_eq!(
            step,
            format!("{first},{second},group.7946=1:2,weight.1=1,weight.2=0")
        );

        let staged = parse(&step).unwrap();
        assert_eq!((staged.staged, &staged.servers), (Some(2), &before.servers));
        assert_eq!(staged.staged_promotion(&promoted), None);
        assert_eq!(
            staged.full_replacement(Some(&promoted), None).unwrap(),
            format!("{first},{second}")
        );
        assert_eq!(staged.full_replacement(None, Some(2)).unwrap(), first);

        let operators = parse(&step.replace(STAGING_GROUP, "group.1")).unwrap();
        assert_eq!(
            (operators.staged, operators.full_replacement(None, Some(2))),
            (None, None)
        );
        let third = line(3, PARTICIPANT).parse().unwrap();
        assert_eq!(
            parse(&format!("{first},{second}"))
                .unwrap()
                .staged_promotion(&third),
            None
        );
    }

    fn client_addresses(reply: &str, is_secure: bool) -> Vec<String> {
        let list: ZooKeeperMembership = reply.parse().unwrap();
        let addresses = list
            .servers
            .iter()
            .map(|server| list.client_address(server, is_secure).unwrap());
        addresses
            .map(|(host, port)| authority(&host, port))
            .collect()
    }

    #[test]
    fn rejects_invalid_conf_replies() {
        for (reply, error) in [
            ("", "the configuration has no valid serverId"),
            ("serverId=1\nversion=0", "it is not a member of an ensemble"),
            (
                "serverId=1\nversion=x",
                "the configuration has no valid version",
            ),
            (
                "serverId=1\nserver.1=a:1",
                "invalid server line \"server.1=a:1\"",
            ),
            (
                "serverId=1\nserver.1=a:1:2;3\nserver.=",
                "invalid server line \"server.=\"",
            ),
        ] {
            assert_eq!(reply.parse::<ZooKeeperMembership>().unwrap_err(), error);
        }
    }
}
