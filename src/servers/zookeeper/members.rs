//! Parses and formats ZooKeeper's member list, whose lines have the form
//! `server.ID=HOST:PORT:ELECTION[|…][:ROLE][;[ADDRESS:]CLIENTS]`.

use std::{fmt, str::FromStr};

use chronik_core::node::Endpoints;
use chronik_providers::{Address, Host};

use crate::servers::{
    client::url::authority, driver::ServerMember, kind::DefaultEndpoint,
    running_settings::check_port,
};

/// The quorum port, whose address identifies a member.
pub(super) const PEER: DefaultEndpoint = DefaultEndpoint {
    names: &["peer", "zk-peer"],
    port: 2888,
};
/// The port on which the members elect their leader.
pub(super) const ELECTION: DefaultEndpoint = DefaultEndpoint {
    names: &["election", "zk-election"],
    port: 3888,
};
/// The port for clients.
pub(super) const CLIENT: DefaultEndpoint = DefaultEndpoint {
    names: &["client", "zk-client"],
    port: 2181,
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

    /// Returns the address at which other hosts reach a member's plain or TLS client port.
    pub(super) fn client_address(&self, server: &Server, is_secure: bool) -> Option<(Host, u16)> {
        let peer = server.addresses.first()?.host.clone();
        let (host, port) = match server
            .client_endpoint
            .as_deref()
            .map(|it| it.rsplit_once(':').ok_or(it))
        {
            None => (peer, self.client_port),
            Some(Err(port)) => (peer, port.parse().ok()),
            Some(Ok((host, port))) => {
                let host: Host = host.parse().ok()?;
                let is_any = matches!(&host, Host::Ip(ip) if ip.is_unspecified());
                // Another host's loopback address would reach the local server, and make a dead member look alive.
                let is_unusable = is_any || is_loopback(&host) && !is_loopback(&peer);
                (if is_unusable { peer } else { host }, port.parse().ok())
            }
        };
        // With port unification, the plain port also accepts TLS.
        Some((
            host,
            self.secure_client_port.filter(|_| is_secure).or(port)?,
        ))
    }

    /// Checks that members can be changed, and that a joining server would find this one at the endpoints `own`.
    pub(super) fn check_adoption(&self, own: &Endpoints, is_secure: bool) -> Result<(), String> {
        if self.has_groups {
            return Err(
                "the agents cannot change a hierarchical quorum; remove the `group` and `weight` lines"
                    .to_owned(),
            );
        }
        let Some(me) = self.server(self.local_id) else {
            return Ok(());
        };
        me.addresses.first().map_or(Ok(()), |peer| {
            check_port(&ELECTION, own, peer.election_port)
        })?;
        self.client_address(me, is_secure)
            .map_or(Ok(()), |(_, port)| check_port(&CLIENT, own, port))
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
        let is_needed =
            self.staged.is_some() || joining.is_some_and(|it| it.client_endpoint.is_none());
        (is_needed && !self.has_groups).then(|| self.lines_with(joining, leaving))
    }

    /// Returns the configuration for the first step of promoting `learner` beside a single voter, or `None` if it can
    /// be promoted directly.
    ///
    /// ZooKeeper requires a quorum of the new configuration to follow the leader already, and observers do not count,
    /// so one voter can never promote an observer. This configuration makes it a follower with weight 0. The quorum is
    /// unchanged, the learner stays a member, and any agent can continue from there.
    pub(super) fn staged_promotion(&self, learner: &Server) -> Option<String> {
        let mut voters = self.servers.iter().filter(|server| server.votes);
        let (voter, id) = (
            voters.next().filter(|_| voters.next().is_none())?.id,
            learner.id,
        );
        (voter != id && self.staged != Some(id) && !self.has_groups).then(|| {
            let lines = self.lines_with(Some(learner), None);
            format!("{lines},{STAGING_GROUP}={voter}:{id},weight.{voter}=1,weight.{id}=0")
        })
    }

    fn lines_with(&self, joining: Option<&Server>, leaving: Option<u16>) -> String {
        let changed = [joining.map(|server| server.id), leaving];
        let kept = self
            .servers
            .iter()
            .filter(|server| !changed.contains(&Some(server.id)));
        kept.chain(joining)
            .map(ToString::to_string)
            .collect::<Vec<_>>()
            .join(",")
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
        let announced = |endpoint: &DefaultEndpoint| {
            let (name, at) = (
                endpoint.names.first().copied().unwrap_or_default(),
                endpoint.of(endpoints),
            );
            at.map(|(_, address)| address).ok_or_else(|| {
                format!(
                    "the joining agent advertises no `{name}` endpoint: run it with --endpoint {name}=:{}",
                    endpoint.port
                )
            })
        };
        let (elections, clients) = (announced(&ELECTION)?, announced(&CLIENT)?);
        let port = |address: &str| {
            address
                .rsplit_once(':')
                .map(|(_, port)| port.to_owned())
                .unwrap_or_default()
        };
        let own = self
            .server(self.local_id)
            .and_then(|server| server.client_endpoint.as_deref());
        let is_for_one_host = own
            .and_then(|own| own.rsplit_once(':'))
            .is_some_and(|(host, _)| {
                !host
                    .parse::<Host>()
                    .is_ok_and(|host| matches!(host, Host::Ip(ip) if ip.is_unspecified()))
            });
        let clients = if is_for_one_host {
            clients.to_owned()
        } else {
            port(clients)
        };
        let place = parse_peer_address(&format!("{address}:{}", port(elections)));
        let place = place.ok_or_else(|| {
            format!("the joining agent advertises an invalid address: {address} or {elections}")
        })?;
        // A client address in the line opens a plain port, which a TLS-only ensemble must not get.
        Ok(Server {
            id: number,
            addresses: vec![place],
            votes,
            client_endpoint: self.client_port.map(|_| clients),
        })
    }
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
            .any(|place| authority(&place.host, place.quorum_port) == address)
    }

    /// Returns this member with a new peer address (`HOST:PORT`), keeping its election and client ports.
    pub(super) fn with_address(self, address: &str) -> Result<Self, String> {
        let before = self.addresses.first();
        let elections = before.map_or(0, |place| place.election_port);
        let place = parse_peer_address(&format!("{address}:{elections}"))
            .ok_or_else(|| format!("{address} is not a valid HOST:PORT"))?;
        let clients = self.client_endpoint.map(|clients| {
            let at = clients
                .parse::<Address>()
                .ok()
                .filter(|at| before.is_some_and(|it| it.host == at.host));
            at.and_then(|at| at.port)
                .map_or(clients, |port| authority(&place.host, port.get()))
        });
        Ok(Self {
            addresses: vec![place],
            client_endpoint: clients,
            ..self
        })
    }
}

impl FromStr for ZooKeeperMembership {
    type Err = String;

    fn from_str(reply: &str) -> Result<Self, String> {
        let value = |key: &str| {
            let mut values = reply.lines().filter_map(|line| line.split_once('='));
            values
                .find(|(name, _)| *name == key)
                .map(|(_, value)| value)
        };
        let none = |key: &str| format!("the configuration has no valid {key}");
        let me = value("serverId")
            .and_then(|id| id.parse().ok())
            .ok_or_else(|| none("serverId"))?;
        // The version is missing if the configuration has never been changed or adopted from other members.
        let version = value("version").map_or(Ok(0), |version| u64::from_str_radix(version, 16));
        let servers = reply
            .lines()
            .filter(|line| line.starts_with("server."))
            .map(str::parse);
        let mut servers: Vec<Server> = servers.collect::<Result<_, _>>()?;
        let is_staged = |server: &&mut Server| {
            value(STAGING_GROUP).and(value(&format!("weight.{}", server.id))) == Some("0")
        };
        let staged = servers.iter_mut().find(is_staged).map(|server| {
            server.votes = false;
            server.id
        });
        let list = Self {
            local_id: me,
            version: version.map_err(|_| none("version"))?,
            servers,
            staged,
            has_groups: staged.is_none() && reply.lines().any(|line| line.starts_with("group.")),
            // A disabled port is reported as -1.
            client_port: value("clientPort").and_then(|port| port.parse().ok()),
            secure_client_port: value("secureClientPort").and_then(|port| port.parse().ok()),
        };
        if list.servers.is_empty() {
            Err("it is not a member of an ensemble".to_owned())
        } else {
            Ok(list)
        }
    }
}

impl FromStr for Server {
    type Err = String;

    fn from_str(line: &str) -> Result<Self, String> {
        let read = || {
            let (id, text) = line.strip_prefix("server.")?.split_once('=')?;
            let (text, clients) = text
                .split_once(';')
                .map_or((text, None), |(text, it)| (text, Some(it)));
            let observes = text
                .strip_suffix(OBSERVER)
                .and_then(|text| text.strip_suffix(':'));
            let participates = text
                .strip_suffix(PARTICIPANT)
                .and_then(|text| text.strip_suffix(':'));
            let places = observes
                .or(participates)
                .unwrap_or(text)
                .split('|')
                .map(parse_peer_address);
            Some(Self {
                id: id.parse().ok()?,
                addresses: places.collect::<Option<_>>()?,
                votes: observes.is_none(),
                client_endpoint: clients.map(str::to_owned),
            })
        };
        read().ok_or_else(|| format!("invalid server line {line:?}"))
    }
}

/// Parses a peer address of the form `HOST:PORT:ELECTION`.
fn parse_peer_address(text: &str) -> Option<ZooKeeperPeerAddress> {
    let (rest, elections) = text.rsplit_once(':')?;
    let Address { host, port } = rest.parse().ok()?;
    Some(ZooKeeperPeerAddress {
        host,
        quorum_port: port?.get(),
        election_port: elections.parse().ok()?,
    })
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "server.{}=", self.id)?;
        for (at, place) in self.addresses.iter().enumerate() {
            let between = if at == 0 { "" } else { "|" };
            write!(
                f,
                "{between}{}:{}",
                authority(&place.host, place.quorum_port),
                place.election_port
            )?;
        }
        write!(f, ":{}", if self.votes { PARTICIPANT } else { OBSERVER })?;
        self.client_endpoint
            .iter()
            .try_for_each(|clients| write!(f, ";{clients}"))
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
                .map(|it| authority(&it.host, it.quorum_port))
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
