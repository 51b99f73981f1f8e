//! Uses the seeds to find which of this host's addresses the other agents can reach.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use super::advertise::{Advertised, InterfaceAddr};

/// Number of seeds whose routes are looked up.
pub(crate) const MAX_ROUTES: usize = 16;

/// What is known about one seed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Seed {
    pub(crate) addr: SocketAddr,
    /// True if a cloud's inventory lists it as the address of an instance, so that it is not a virtual IP.
    pub(crate) is_instance: bool,
    /// True if a live member advertises it.
    pub(crate) is_member: bool,
    /// True if it has led to an agent that advertises another address.
    pub(crate) is_alias: bool,
}

/// Returns the address to advertise in place of `current`, if the seeds point to another. That is the local address
/// that a provider lists, or else the one from which this host reaches the seeds. `members` are the addresses of
/// some other live members.
pub(crate) fn choose(
    current: SocketAddr,
    seeds: &[Seed],
    members: &[SocketAddr],
    interfaces: &[InterfaceAddr],
    route_source: impl Fn(SocketAddr) -> Option<IpAddr>,
) -> Option<Advertised> {
    // A provider lists the current address, so other agents already dial it.
    if seeds.iter().any(|seed| seed.addr.ip() == current.ip()) {
        return None;
    }

    let interface_of = |ip: IpAddr| {
        interfaces
            .iter()
            .find(|interface| interface.ip == ip && interface.is_external())
    };
    let advertise = |interface: &InterfaceAddr, why: &str| Advertised {
        addr: SocketAddr::new(interface.ip, current.port()),
        because: format!("the address of {}, {why}", interface.name),
    };

    for seed in seeds {
        let Some(listed) = interface_of(seed.addr.ip()) else {
            continue;
        };
        if seed.is_instance {
            return Some(advertise(listed, "which a provider lists"));
        }
        // A hand-written list may name a virtual IP that this host holds only for now. Such an address has no network
        // of its own, or is secondary to the one that the route starts from.
        let is_primary = listed.has_network && route_source(seed.addr) == Some(listed.ip);
        // A VPN's address has no network either, but the routes to other hosts start from it.
        let others = seeds.iter().map(|other| &other.addr).take(MAX_ROUTES);
        let leads_to_others = others
            .chain(members)
            .any(|other| other.ip() != listed.ip && route_source(*other) == Some(listed.ip));
        if is_primary || leads_to_others {
            return Some(advertise(listed, "which a provider lists"));
        }
    }

    // The route to a seed that has never answered proves nothing: the default route leads to any address.
    let sources_towards = |is_selected: fn(&Seed) -> bool| -> Vec<_> {
        let selected = seeds
            .iter()
            .filter(|seed| is_selected(seed) && interface_of(seed.addr.ip()).is_none());
        selected
            .take(MAX_ROUTES)
            .filter_map(|seed| route_source(seed.addr))
            .collect()
    };
    let mut sources = sources_towards(|seed| seed.is_member);
    if sources.is_empty() {
        // A balancer beyond the default route says nothing about the network that the agents share.
        let default_source = route_source(unrouted_addr(current));
        sources = sources_towards(|seed| seed.is_alias);
        sources.retain(|source| *source == current.ip() || Some(*source) != default_source);
    }

    // The current address already leads to an agent.
    if sources.contains(&current.ip()) {
        return None;
    }
    let interface = sources.into_iter().find_map(interface_of)?;
    Some(advertise(interface, "which leads to the seeds"))
}

/// Returns an address of the same family that only a default route leads to, because it is reserved for documentation.
fn unrouted_addr(like: SocketAddr) -> SocketAddr {
    let ip: IpAddr = if like.is_ipv4() {
        Ipv4Addr::new(203, 0, 113, 1).into()
    } else {
        Ipv6Addr::new(0x2001, 0xdb8, 0xffff, 0, 0, 0, 0, 1).into()
    };
    SocketAddr::new(ip, like.port())
}

/// Returns the local address from which the kernel would send to `to`. No packet is sent.
pub(crate) fn route_source(to: SocketAddr) -> Option<IpAddr> {
    let any: IpAddr = if to.is_ipv4() {
        Ipv4Addr::UNSPECIFIED.into()
    } else {
        Ipv6Addr::UNSPECIFIED.into()
    };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(to).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    // The addresses of the host in `advertised_instead_of`.
    const DEFAULT_ROUTE_IP: &str = "10.0.2.15";
    const SECOND_NETWORK_IP: &str = "192.168.56.11";
    const VIRTUAL_IP: &str = "192.168.56.100";
    const VIRTUAL_IP_WITHOUT_NETWORK: &str = "192.168.56.101";
    const VPN_IP: &str = "100.70.0.1";

    fn listed(ip: &str) -> Seed {
        Seed {
            addr: SocketAddr::new(ip.parse().unwrap(), 7946),
            is_instance: false,
            is_member: false,
            is_alias: false,
        }
    }

    fn cloud_instance(ip: &str) -> Seed {
        Seed {
            is_instance: true,
            ..listed(ip)
        }
    }

    fn live_member(ip: &str) -> Seed {
        Seed {
            is_member: true,
            ..listed(ip)
        }
    }

    fn seed_leading_to_an_agent(ip: &str) -> Seed {
        Seed {
            is_alias: true,
            ..listed(ip)
        }
    }

    /// The test host's routing table.
    fn local_ip_towards(ip: &str) -> &str {
        match ip {
            VIRTUAL_IP_WITHOUT_NETWORK | "127.0.0.1" => ip,
            _ if ip.starts_with("192.168.56.") => SECOND_NETWORK_IP,
            _ if ip.starts_with("100.70.") => VPN_IP,
            _ => DEFAULT_ROUTE_IP,
        }
    }

    /// Returns the choice on a host with a default route from 10.0.2.15, a second network with two virtual IPs, and a VPN.
    fn advertised_instead_of(current: &str, seeds: &[Seed]) -> Option<String> {
        let interface = |name: &str, ip: &str, has_network| InterfaceAddr {
            name: name.to_owned(),
            ip: ip.parse().unwrap(),
            is_up: true,
            has_network,
        };
        let interfaces = [
            interface("lo", "127.0.0.1", true),
            interface("eth0", DEFAULT_ROUTE_IP, true),
            interface("eth1", SECOND_NETWORK_IP, true),
            interface("eth1", VIRTUAL_IP, true),
            interface("eth1", VIRTUAL_IP_WITHOUT_NETWORK, false),
            interface("tailscale0", VPN_IP, false),
        ];
        let route_source = |to: SocketAddr| local_ip_towards(&to.ip().to_string()).parse().ok();

        let chosen = choose(
            SocketAddr::new(current.parse().unwrap(), 7946),
            seeds,
            &[],
            &interfaces,
            route_source,
        )?;
        Some(chosen.addr.ip().to_string())
    }

    /// Both addresses belong to this host. Its peers dial those that a provider lists as seeds.
    #[test]
    fn switches_to_a_listed_address_unless_the_current_one_is_listed_too() {
        let current = DEFAULT_ROUTE_IP;
        let other = SECOND_NETWORK_IP;

        let only_other_listed = advertised_instead_of(current, &[listed(other)]);
        let both_listed = advertised_instead_of(current, &[listed(other), listed(current)]);

        assert_eq!(only_other_listed.as_deref(), Some(other));
        assert_eq!(both_listed, None, "the advertised address stays");
    }

    /// A virtual IP may move to another host, and no other host can reach loopback.
    #[test]
    fn does_not_switch_to_its_virtual_or_loopback_address_although_it_is_a_seed() {
        for own_ip in [VIRTUAL_IP, VIRTUAL_IP_WITHOUT_NETWORK, "127.0.0.1"] {
            let chosen = advertised_instead_of(DEFAULT_ROUTE_IP, &[listed(own_ip)]);

            assert_eq!(chosen, None, "{own_ip} must not be advertised");
        }
    }

    #[test]
    fn switches_to_an_address_that_looks_virtual_if_a_cloud_lists_it_as_an_instance() {
        let own_ip = VIRTUAL_IP_WITHOUT_NETWORK;

        let chosen = advertised_instead_of(DEFAULT_ROUTE_IP, &[cloud_instance(own_ip)]);

        assert_eq!(chosen.as_deref(), Some(own_ip));
    }

    /// This host's `VPN_IP` is a /32, so it would be ignored as a virtual IP if no route to another host started there.
    #[test]
    fn listed_vpn_address_counts_if_it_leads_to_another_seed() {
        let peer_ip = "100.70.0.2";
        assert_eq!(local_ip_towards(peer_ip), VPN_IP);

        let alone = advertised_instead_of(DEFAULT_ROUTE_IP, &[listed(VPN_IP)]);
        let with_peer = advertised_instead_of(DEFAULT_ROUTE_IP, &[listed(VPN_IP), listed(peer_ip)]);

        assert_eq!(alone, None, "the advertised address stays");
        assert_eq!(with_peer.as_deref(), Some(VPN_IP));
    }

    #[test]
    fn follows_the_route_to_a_balancer_on_a_second_network() {
        let balancer_ip = "192.168.56.200";
        assert_eq!(local_ip_towards(balancer_ip), SECOND_NETWORK_IP);
        let balancer = seed_leading_to_an_agent(balancer_ip);

        let chosen = advertised_instead_of(DEFAULT_ROUTE_IP, &[balancer]);

        assert_eq!(chosen.as_deref(), Some(SECOND_NETWORK_IP));
    }

    /// The default route leads to any address, so it says nothing about the network that the agents share.
    #[test]
    fn ignores_a_balancer_beyond_the_default_route() {
        let balancer_ip = "198.51.100.7";
        assert_eq!(local_ip_towards(balancer_ip), DEFAULT_ROUTE_IP);
        let balancer = seed_leading_to_an_agent(balancer_ip);

        let chosen = advertised_instead_of(SECOND_NETWORK_IP, &[balancer]);

        assert_eq!(chosen, None, "the advertised address stays");
    }

    /// The seed is a /32 that this host holds for now. It may move to another host, so it must not be advertised.
    #[test]
    fn ignores_its_own_virtual_ip_although_it_answers() {
        let answering_seed = seed_leading_to_an_agent(VIRTUAL_IP_WITHOUT_NETWORK);

        let chosen = advertised_instead_of(DEFAULT_ROUTE_IP, &[answering_seed]);

        assert_eq!(chosen, None, "the advertised address stays");
    }

    /// The host advertises the local address from which it reaches a live member. A seed that is only `listed` has
    /// never answered, so its route proves nothing. With `None`, the host keeps advertising `DEFAULT_ROUTE_IP`.
    #[test]
    fn follows_the_routes_to_members_but_not_to_silent_seeds() {
        let chosen = |seeds: &[Seed]| advertised_instead_of(DEFAULT_ROUTE_IP, seeds);
        let on_second_network = "192.168.56.12";
        assert_eq!(local_ip_towards(on_second_network), SECOND_NETWORK_IP);

        assert_eq!(chosen(&[listed(on_second_network)]), None);
        assert_eq!(
            chosen(&[live_member(on_second_network)]).as_deref(),
            Some(SECOND_NETWORK_IP)
        );
    }

    #[test]
    fn keeps_an_address_that_leads_to_one_of_the_members() {
        let member_ips = ["192.168.56.12", "10.0.2.16"];
        assert_eq!(
            member_ips.map(local_ip_towards),
            [SECOND_NETWORK_IP, DEFAULT_ROUTE_IP]
        );

        let chosen = advertised_instead_of(DEFAULT_ROUTE_IP, &member_ips.map(live_member));

        assert_eq!(chosen, None, "the advertised address stays");
    }

    #[test]
    fn does_not_switch_to_loopback_to_reach_a_member() {
        let chosen = advertised_instead_of(DEFAULT_ROUTE_IP, &[live_member("127.0.0.1")]);

        assert_eq!(chosen, None, "the advertised address stays");
    }
}
