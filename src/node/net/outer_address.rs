//! Finds the outer address of an agent on a container bridge: the address of its host, which forwards the gossip port.

use std::{
    collections::BTreeSet,
    io,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use chronik_core::gossip::Callers;
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use if_addrs::IfAddr;
use ipnet::IpNet;
use rand::{RngExt as _, rngs::StdRng};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    time::timeout,
};

/// Number of consecutive connections that must come back. A random balancer over two agents passes once in 65,536 times.
const TEST_CONNECTIONS: usize = 16;
/// Time for each of them. It allows for one lost SYN.
const TEST_TIMEOUT: Duration = Duration::from_millis(1_500);

/// Identifies a test connection. It is shorter than a frame's length, so that another agent takes it for a port check.
type Nonce = [u8; 3];

/// This host's addresses, each with the network that it reaches without a router.
#[derive(Debug, Clone, Default)]
pub(crate) struct OwnNetworks(Vec<IpNet>);

impl OwnNetworks {
    /// Lists the networks of all interfaces.
    pub(crate) fn read() -> io::Result<Self> {
        let interfaces = if_addrs::get_if_addrs()?;
        let networks = interfaces.iter().filter_map(|interface| {
            let prefix_len = match &interface.addr {
                IfAddr::V4(addr) => addr.prefixlen,
                IfAddr::V6(addr) => addr.prefixlen,
            };
            IpNet::new(interface.ip(), prefix_len).ok()
        });
        Ok(Self(networks.collect()))
    }

    pub(crate) fn into_vec(self) -> Vec<IpNet> {
        self.0
    }

    fn has_address(&self, ip: IpAddr) -> bool {
        self.0.iter().any(|network| network.addr() == ip)
    }

    /// Returns true if `ip` is in one of the networks. In a container, that is the bridge and the host's end of it.
    pub(crate) fn contains(&self, ip: IpAddr) -> bool {
        self.0.iter().any(|network| network.contains(&ip))
    }
}

/// What a running agent knows about the way from its peers to itself.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Evidence<'a> {
    pub(crate) networks: &'a OwnNetworks,
    pub(crate) seeds: &'a [SocketAddr],
    /// The addresses that a cloud lists for its instances. Any other seed may be a load balancer.
    pub(crate) instances: &'a [SocketAddr],
    /// The seeds that have so far led only to this agent.
    pub(crate) own_seeds: &'a BTreeSet<SocketAddr>,
    pub(crate) callers: &'a Callers,
    /// The addresses of the other live members, or else of the seeds at which another agent has answered.
    pub(crate) peers: &'a [IpAddr],
}

impl Evidence<'_> {
    /// Returns true if the agent is certainly not hidden by a bridge: one of its own addresses is a seed, or a probe
    /// has come through a router. Containers on the same bridge reach each other in any case.
    pub(crate) fn is_direct(&self) -> bool {
        let networks = self.networks;
        let mut seeds = self.seeds.iter();
        let mut probers = self.callers.probers.iter();

        seeds.any(|addr| networks.has_address(addr.ip()))
            || probers.any(|ip| !networks.contains(*ip))
    }

    /// Returns the listed addresses that may be the outer one. It lies beyond the bridge, and a connection to it comes
    /// back from the bridge. Through a proxy on another host or a cloud's own NAT, it comes back from outside.
    pub(crate) fn candidates(&self) -> impl Iterator<Item = SocketAddr> {
        let mut own_dials = self.callers.own_dials.iter();
        let has_come_back = own_dials.any(|ip| self.networks.contains(*ip));

        self.outer_instances()
            .filter(move |addr| has_come_back && self.own_seeds.contains(addr))
    }

    /// Returns true if there are peers that should have probed this agent, and none has. Probes from its own network
    /// count only if most peers are there, because those of a few others may take long to come round.
    pub(crate) fn lacks_probes(&self) -> bool {
        let has_outer_seed = self
            .seeds
            .iter()
            .any(|addr| !self.networks.contains(addr.ip()));
        if self.peers.is_empty() || !has_outer_seed {
            return false;
        }

        // A peer with this agent's own address is on another host's bridge.
        let is_neighbour = |ip| self.networks.contains(ip) && !self.networks.has_address(ip);
        let neighbours = self.peers.iter().filter(|ip| is_neighbour(**ip)).count();
        self.callers.probers.is_empty() || 2 * neighbours <= self.peers.len()
    }

    /// Returns true if a cloud lists instances, and none is in one of this agent's networks.
    pub(crate) fn is_apart_from_instances(&self) -> bool {
        !self.instances.is_empty() && self.outer_instances().count() == self.instances.len()
    }

    fn outer_instances(&self) -> impl Iterator<Item = SocketAddr> {
        let instances = self.instances.iter().copied();
        instances.filter(|addr| !self.networks.contains(addr.ip()))
    }
}

/// Returns true if every connection to `addr` comes back to `listener` from one of `networks`. Call it before the agent
/// serves that socket: it closes the connections of peers, who try again.
pub(crate) async fn leads_back(
    addr: SocketAddr,
    listener: &TcpListener,
    networks: &OwnNetworks,
    rng: &mut StdRng,
) -> bool {
    for _ in 0..TEST_CONNECTIONS {
        let result = timeout(TEST_TIMEOUT, call_self(addr, listener, rng.random())).await;
        let has_come_back = matches!(result, Ok(Ok(source)) if networks.contains(source));
        if !has_come_back {
            return false;
        }
    }
    true
}

/// Sends `nonce` to `addr`, and returns the source of the connection on which it arrives at `listener`.
async fn call_self(addr: SocketAddr, listener: &TcpListener, nonce: Nonce) -> io::Result<IpAddr> {
    let mut outgoing = TcpStream::connect(addr).await?;
    outgoing.write_all(&nonce).await?;

    let mut incoming = FuturesUnordered::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => {
                let (mut stream, from) = accepted?;
                incoming.push(async move {
                    let mut received = Nonce::default();
                    let is_read = stream.read_exact(&mut received).await.is_ok();
                    (is_read && received == nonce).then_some(from.ip().to_canonical())
                });
            }
            Some(result) = incoming.next() => {
                if let Some(source) = result {
                    return Ok(source);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng as _;

    use super::*;

    const CONTAINER: &str = "172.17.0.2";
    const NEIGHBOUR: &str = "172.17.0.3";
    const GATEWAY: &str = "172.17.0.1";
    const HOST: &str = "10.0.0.1";
    const OTHER_HOST: &str = "10.0.0.2";

    #[derive(Debug, PartialEq, Eq)]
    enum Outcome {
        Direct,
        Candidate(IpAddr),
        LacksProbes,
        Nothing,
    }

    /// What the agent at `CONTAINER` has seen.
    #[derive(Clone, Copy)]
    struct Case {
        instances: &'static [&'static str],
        own_seeds: &'static [&'static str],
        own_dials: &'static [&'static str],
        probers: &'static [&'static str],
        peers: &'static [&'static str],
    }

    const BRIDGED: Case = Case {
        instances: &[HOST, OTHER_HOST],
        own_seeds: &[HOST],
        own_dials: &[GATEWAY],
        probers: &[],
        peers: &[],
    };

    #[test]
    fn takes_the_listed_host_that_leads_back_even_if_a_neighbour_probes() {
        let with_neighbour = Case {
            probers: &[NEIGHBOUR],
            ..BRIDGED
        };

        for case in [BRIDGED, with_neighbour] {
            assert_eq!(outcome(case), Outcome::Candidate(ip(HOST)));
        }
    }

    #[test]
    fn changes_nothing_if_the_container_is_listed_or_reached_through_a_router() {
        let listed = Case {
            instances: &[HOST, CONTAINER],
            ..BRIDGED
        };
        let routed = Case {
            probers: &[OTHER_HOST],
            ..BRIDGED
        };

        for case in [listed, routed] {
            assert_eq!(outcome(case), Outcome::Direct);
        }
    }

    #[test]
    fn never_takes_a_balancer_or_a_proxy_on_another_host() {
        let balancer = Case {
            instances: &[OTHER_HOST],
            ..BRIDGED
        };
        let distant_proxy = Case {
            own_dials: &[HOST],
            ..BRIDGED
        };
        let proxy_in_own_network = Case {
            instances: &[NEIGHBOUR],
            own_seeds: &[NEIGHBOUR],
            own_dials: &[NEIGHBOUR],
            ..BRIDGED
        };

        for case in [balancer, distant_proxy, proxy_in_own_network] {
            assert_eq!(outcome(case), Outcome::Nothing);
        }
    }

    #[test]
    fn lacks_probes_unless_it_is_alone_or_most_peers_are_neighbours_that_probe() {
        let cases: [(&[&str], &[&str], Outcome); 6] = [
            (&[], &[], Outcome::Nothing),
            (&[OTHER_HOST], &[], Outcome::LacksProbes),
            (&[NEIGHBOUR], &[], Outcome::LacksProbes),
            (&[NEIGHBOUR], &[NEIGHBOUR], Outcome::Nothing),
            (&[NEIGHBOUR, OTHER_HOST], &[NEIGHBOUR], Outcome::LacksProbes),
            (&[NEIGHBOUR, CONTAINER], &[NEIGHBOUR], Outcome::LacksProbes),
        ];

        for (peers, probers, expected) in cases {
            let without_hairpin = Case {
                own_seeds: &[],
                own_dials: &[],
                probers,
                peers,
                ..BRIDGED
            };
            assert_eq!(outcome(without_hairpin), expected, "{peers:?}, {probers:?}");
        }
    }

    #[tokio::test]
    async fn address_leads_back_only_to_its_own_listener_and_from_an_own_network() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let own_addr = listener.local_addr().unwrap();
        let other_listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let other_addr = other_listener.local_addr().unwrap();
        let loopback = OwnNetworks(vec!["127.0.0.1/8".parse().unwrap()]);
        let mut rng = StdRng::seed_from_u64(1);
        let _silent_peer = TcpStream::connect(own_addr).await.unwrap();

        assert!(leads_back(own_addr, &listener, &loopback, &mut rng).await);
        assert!(!leads_back(own_addr, &listener, &OwnNetworks::default(), &mut rng).await);
        assert!(!leads_back(other_addr, &listener, &loopback, &mut rng).await);
    }

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    fn outcome(case: Case) -> Outcome {
        let ips = |texts: &'static [&str]| texts.iter().map(|text| ip(text));
        let addrs = |texts| ips(texts).map(|ip| SocketAddr::new(ip, 7946));
        let evidence = Evidence {
            networks: &OwnNetworks(vec![format!("{CONTAINER}/16").parse().unwrap()]),
            seeds: &Vec::from_iter(addrs(case.instances)),
            instances: &Vec::from_iter(addrs(case.instances)),
            own_seeds: &addrs(case.own_seeds).collect(),
            callers: &Callers {
                probers: ips(case.probers).collect(),
                own_dials: ips(case.own_dials).collect(),
            },
            peers: &Vec::from_iter(ips(case.peers)),
        };

        if evidence.is_direct() {
            return Outcome::Direct;
        }
        match evidence.candidates().next() {
            Some(addr) => Outcome::Candidate(addr.ip()),
            None if evidence.lacks_probes() => Outcome::LacksProbes,
            None => Outcome::Nothing,
        }
    }
}
