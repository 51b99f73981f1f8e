//! Uses the seeds to find which of this host's addresses the other agents can reach.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use super::advertise::{Advertised, InterfaceAddr};

/// Number of seeds whose routes are looked up.
const MAX_ROUTES: usize = 16;

/// What is known about one seed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Seed {
    pub(crate) addr: SocketAddr,
    /// True if a cloud's inventory lists it as the address of an instance, so that it is not a virtual IP.
    pub(crate) is_instance: bool,
    /// True if a live member advertises it.
    pub(crate) is_member: bool,
}

/// Returns the address to advertise in place of `current`, if the seeds point to another. That is the local address
/// that a provider lists, or else the one from which this host reaches the seeds.
pub(crate) fn choose(
    current: SocketAddr,
    seeds: &[Seed],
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
        if listed.has_network && route_source(seed.addr) == Some(listed.ip) {
            return Some(advertise(listed, "which a provider lists"));
        }
    }

    // The route to a seed that has never answered proves nothing: the default route leads to any address.
    let members = seeds.iter().filter(|seed| seed.is_member).take(MAX_ROUTES);
    let sources: Vec<_> = members.filter_map(|seed| route_source(seed.addr)).collect();
    // The current address already leads to a member.
    if sources.contains(&current.ip()) {
        return None;
    }
    let interface = sources.into_iter().find_map(interface_of)?;
    Some(advertise(interface, "which leads to the seeds"))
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

    /// Returns the choice on a host that advertises 10.0.2.15, and has a second network with two virtual IPs.
    fn chosen(seeds: &[(&str, bool, bool)]) -> Option<String> {
        let interface = |name: &str, ip: &str, has_network| InterfaceAddr {
            name: name.to_owned(),
            ip: ip.parse().unwrap(),
            is_up: true,
            has_network,
        };
        let interfaces = [
            interface("lo", "127.0.0.1", true),
            interface("eth0", "10.0.2.15", true),
            interface("eth1", "192.168.56.11", true),
            interface("eth1", "192.168.56.100", true),
            interface("eth1", "192.168.56.101", false),
        ];
        let route_source = |to: SocketAddr| match to.ip().to_string() {
            ip if ip == "192.168.56.101" || ip == "127.0.0.1" => Some(to.ip()),
            ip if ip.starts_with("192.168.56.") => "192.168.56.11".parse().ok(),
            _ => "10.0.2.15".parse().ok(),
        };
        let seed = |&(ip, is_instance, is_member): &(&str, bool, bool)| Seed {
            addr: SocketAddr::new(ip.parse().unwrap(), 7946),
            is_instance,
            is_member,
        };

        let seeds: Vec<_> = seeds.iter().map(seed).collect();
        let chosen = choose(
            "10.0.2.15:7946".parse().unwrap(),
            &seeds,
            &interfaces,
            route_source,
        )?;
        Some(chosen.addr.ip().to_string())
    }

    #[test]
    fn prefers_a_listed_address_unless_it_may_be_virtual() {
        assert_eq!(
            chosen(&[("192.168.56.11", false, false)]).as_deref(),
            Some("192.168.56.11")
        );
        assert_eq!(
            chosen(&[("192.168.56.101", true, false)]).as_deref(),
            Some("192.168.56.101")
        );
        for ip in ["192.168.56.100", "192.168.56.101", "127.0.0.1"] {
            assert_eq!(chosen(&[(ip, false, false)]), None, "{ip}");
        }
        assert_eq!(
            chosen(&[("192.168.56.11", false, false), ("10.0.2.15", false, false)]),
            None
        );
    }

    #[test]
    fn follows_only_the_routes_to_members() {
        assert_eq!(chosen(&[("192.168.56.12", false, false)]), None);
        assert_eq!(
            chosen(&[("192.168.56.12", false, true)]).as_deref(),
            Some("192.168.56.11")
        );
        assert_eq!(
            chosen(&[("192.168.56.12", false, true), ("10.0.2.16", false, true)]),
            None
        );
        assert_eq!(chosen(&[("127.0.0.1", false, true)]), None);
    }
}
