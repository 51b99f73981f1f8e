//! Chooses which of this host's addresses to advertise to other nodes, and explains the choice.

use std::{
    io,
    net::{IpAddr, Ipv6Addr, SocketAddr},
};

use if_addrs::IfAddr;

use crate::config::{Advertise, Config, HttpAddr};

/// An address of this host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InterfaceAddr {
    /// The name of the network interface.
    pub name: String,
    /// The IP address.
    pub ip: IpAddr,
    /// True if the interface is up and has a link.
    pub is_up: bool,
    /// False for a /32 or /128 address. Such addresses are often virtual IPs that hosts share or pass between them.
    pub has_network: bool,
}

impl InterfaceAddr {
    /// Returns true unless the address is internal to this host, or its link is down.
    pub(crate) fn is_external(&self) -> bool {
        // Addresses on the loopback interface are virtual IPs, as for a load balancer's direct return.
        rank(self) < Rank::Bridge && self.name != "lo" && !is_link_local(self.ip)
    }
}

/// Returns this host's addresses, in the order in which the operating system lists them.
///
/// # Errors
/// Fails if the interfaces cannot be listed.
pub fn interfaces() -> io::Result<Vec<InterfaceAddr>> {
    let interfaces = if_addrs::get_if_addrs()?
        .into_iter()
        .map(|interface| InterfaceAddr {
            ip: interface.ip(),
            is_up: interface.is_oper_up(),
            has_network: match &interface.addr {
                IfAddr::V4(addr) => addr.prefixlen < 32,
                IfAddr::V6(addr) => addr.prefixlen < 128,
            },
            name: interface.name,
        });
    Ok(interfaces.collect())
}

/// The gossip address advertised to other nodes, and why it was chosen.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Advertised {
    /// The advertised address.
    pub addr: SocketAddr,
    /// The reason for the choice, as a short phrase to show in parentheses.
    pub because: String,
}

/// A failure to find an address to advertise.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AdvertiseError {
    /// The requested interface does not exist, or has no usable address.
    #[error(
        "--advertise {name}: no interface of that name has a usable address here; \
         available: {there}; specify one of these, a network or an address"
    )]
    NoInterface {
        /// The requested interface name.
        name: String,
        /// The interfaces that have an address, listed in the error message.
        there: String,
    },
    /// This host has no address in the requested network.
    #[error(
        "--advertise {network}: no address of this host is in that network; \
         available: {there}; specify one of these"
    )]
    NotInNetwork {
        /// The requested network.
        network: String,
        /// This host's addresses, listed in the error message.
        there: String,
    },
    /// The bound socket does not support the requested address's IP family.
    #[error(
        "--advertise {asked}: --bind {bound} does not support that IP family; \
         bind [::] for both, or advertise an address of the same family"
    )]
    OtherFamily {
        /// The requested address.
        asked: IpAddr,
        /// The bound address.
        bound: SocketAddr,
    },
    /// The host has no usable address.
    #[error("no address to advertise was found on this host; specify one with --advertise")]
    Nothing,
}

/// Chooses the address to advertise: the one selected by `--advertise`, otherwise the bound address, otherwise the
/// host's address that is most likely to be reachable.
///
/// # Errors
/// Fails if the host has no suitable address, or the bound socket does not support the family of the requested one.
pub fn choose(
    asked: Option<&Advertise>,
    bound: SocketAddr,
    interfaces: &[InterfaceAddr],
) -> Result<Advertised, AdvertiseError> {
    let advertise = |ip: IpAddr, port: Option<u16>, because: String| Advertised {
        addr: SocketAddr::new(ip, port.unwrap_or(bound.port())),
        because,
    };

    match asked {
        Some(Advertise::Addr(ip, port)) => {
            if !supports_family(bound, *ip) {
                return Err(AdvertiseError::OtherFamily { asked: *ip, bound });
            }
            Ok(advertise(*ip, *port, "selected by --advertise".to_owned()))
        }
        Some(Advertise::Interface(name, port)) => {
            let matching = candidates(interfaces, bound, |addr| addr.name == *name);
            let best = matching
                .first()
                .ok_or_else(|| AdvertiseError::NoInterface {
                    name: name.clone(),
                    there: format_available(interfaces, |addr| addr.name.clone()),
                })?;

            let because = format!("the address of {name}, selected by --advertise");
            Ok(advertise(best.ip, *port, because))
        }
        Some(Advertise::Network(network, port)) => {
            let matching = candidates(interfaces, bound, |addr| network.contains(&addr.ip));
            let best = matching
                .first()
                .ok_or_else(|| AdvertiseError::NotInNetwork {
                    network: network.to_string(),
                    there: format_available(interfaces, |addr| addr.ip.to_string()),
                })?;

            let because = format!(
                "the address of {} in {network}, selected by --advertise",
                best.name
            );
            Ok(advertise(best.ip, *port, because))
        }
        None => {
            if !bound.ip().is_unspecified() {
                let because = "the address that --bind names".to_owned();
                return Ok(advertise(bound.ip(), None, because));
            }

            let all = candidates(interfaces, bound, |_| true);
            let best = all.first().ok_or(AdvertiseError::Nothing)?;
            Ok(advertise(best.ip, None, explain_choice(best, all.len())))
        }
    }
}

/// The addresses on which the agent listens. They are those of its flags, except that `0.0.0.0` becomes `[::]` if other
/// hosts reach this one over IPv6.
#[derive(Debug)]
pub struct ListenAddrs {
    /// For `--bind`.
    pub gossip: SocketAddr,
    /// For `--http`.
    pub http: Vec<HttpAddr>,
    /// For `--metrics`.
    pub metrics: Option<SocketAddr>,
    /// For `--dns`.
    pub dns: Option<SocketAddr>,
}

impl ListenAddrs {
    /// Returns the addresses for a host that has these `interfaces`.
    pub fn of(config: &Config, interfaces: &[InterfaceAddr]) -> Self {
        let bound = |asked| bound_for(asked, config.advertise.as_ref(), interfaces);
        let http = config.http.iter().map(|addr| match addr {
            HttpAddr::Tcp(asked) => HttpAddr::Tcp(bound(*asked)),
            HttpAddr::Unix(_) => addr.clone(),
        });

        Self {
            gossip: bound(config.bind),
            http: http.collect(),
            metrics: config.metrics.map(bound),
            dns: config.dns.map(bound),
        }
    }
}

/// Returns the address to bind: `[::]` if `asked` is `0.0.0.0`, and `advertise` names IPv6 or the host has only IPv6.
/// The IPv4 address of a container bridge does not count.
fn bound_for(
    asked: SocketAddr,
    advertise: Option<&Advertise>,
    interfaces: &[InterfaceAddr],
) -> SocketAddr {
    if !asked.is_ipv4() || !asked.ip().is_unspecified() {
        return asked;
    }

    let advertises_ipv6 = match advertise {
        Some(Advertise::Addr(ip, _)) => ip.is_ipv6(),
        Some(Advertise::Network(network, _)) => network.addr().is_ipv6(),
        Some(Advertise::Interface(..)) | None => false,
    };

    let dual_stack = SocketAddr::new(Ipv6Addr::UNSPECIFIED.into(), asked.port());
    let ipv4_rank = best_rank(interfaces, asked);
    // A lower rank is better.
    let is_ipv6_only = ipv4_rank >= Rank::Bridge && best_rank(interfaces, dual_stack) < ipv4_rank;

    if advertises_ipv6 || is_ipv6_only {
        dual_stack
    } else {
        asked
    }
}

/// Returns the rank of the best address that a socket bound to `bound` can use.
fn best_rank(interfaces: &[InterfaceAddr], bound: SocketAddr) -> Rank {
    let usable = candidates(interfaces, bound, |_| true);
    usable.first().map_or(Rank::Loopback, |best| rank(best))
}

/// Returns true if the agent chooses its address itself, because neither `--advertise` nor `--bind` names one.
pub(crate) fn is_automatic(asked: Option<&Advertise>, bound: SocketAddr) -> bool {
    asked.is_none() && bound.ip().is_unspecified()
}

/// Returns the address of the previous run, if this host still has it. One that other hosts are unlikely to reach is
/// kept only if a cluster's configuration may name it (`is_configured`).
pub(crate) fn keep_previous(
    previous: IpAddr,
    is_configured: bool,
    bound: SocketAddr,
    interfaces: &[InterfaceAddr],
) -> Option<Advertised> {
    let interface = *candidates(interfaces, bound, |addr| addr.ip == previous).first()?;
    let may_be_in_configuration = is_configured && !previous.is_loopback();
    if !interface.is_external() && !may_be_in_configuration {
        return None;
    }

    Some(Advertised {
        addr: SocketAddr::new(previous, bound.port()),
        because: format!(
            "the address of {}, as before the restart; --advertise picks another",
            interface.name
        ),
    })
}

/// Returns a new address to advertise if the current one, `now`, has disappeared from this host or is a loopback
/// address. Returns `None` if there is no better address yet, because the link may be down only briefly, and always if
/// `--advertise` or `--bind` fixes the address. An interface or a network in `--advertise` only limits the choice.
/// `bound` is the value of `--bind`.
pub fn moved(
    asked: Option<&Advertise>,
    bound: SocketAddr,
    now: SocketAddr,
    interfaces: &[InterfaceAddr],
) -> Option<Advertised> {
    let is_fixed_by_advertise = matches!(asked, Some(Advertise::Addr(..)));
    let is_fixed_by_bind = asked.is_none() && !bound.ip().is_unspecified();
    if is_fixed_by_advertise || is_fixed_by_bind {
        return None;
    }

    let next = choose(asked, bound_for(bound, asked, interfaces), interfaces).ok()?;
    let is_present = interfaces.iter().any(|addr| addr.ip == now.ip());
    let needs_replacement = !is_present || now.ip().is_loopback();
    let is_replacement = next.addr.ip() != now.ip() && !next.addr.ip().is_loopback();
    if !needs_replacement || !is_replacement {
        return None;
    }

    Some(Advertised {
        addr: SocketAddr::new(next.addr.ip(), now.port()),
        ..next
    })
}

/// Returns the addresses that match `wanted` and that the bound socket can use, most likely to be reachable first.
fn candidates(
    interfaces: &[InterfaceAddr],
    bound: SocketAddr,
    wanted: impl Fn(&InterfaceAddr) -> bool,
) -> Vec<&InterfaceAddr> {
    let usable = |addr: &&InterfaceAddr| {
        !is_link_local(addr.ip)
            && !addr.ip.is_unspecified()
            && supports_family(bound, addr.ip)
            && wanted(addr)
    };
    let mut found: Vec<&InterfaceAddr> = interfaces.iter().filter(usable).collect();

    // Within a rank, `false` sorts first. The sort is stable, so ties keep the operating system's order.
    found.sort_by_key(|addr| {
        let is_other_family = addr.ip.is_ipv4() != bound.is_ipv4();
        let may_be_virtual_ip = !addr.has_network;
        (rank(addr), is_other_family, may_be_virtual_ip)
    });
    found
}

/// Returns true if a socket bound to `bound` supports the IP family of `ip`. A socket bound to `[::]` supports both.
fn supports_family(bound: SocketAddr, ip: IpAddr) -> bool {
    ip.is_ipv4() == bound.is_ipv4() || bound.ip() == IpAddr::V6(Ipv6Addr::UNSPECIFIED)
}

/// A ranking of how likely other hosts are to reach an address; lower is better.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    /// A private address (RFC 1918 or RFC 4193).
    Private,
    /// Any other routable address.
    Public,
    /// An address on a bridge to this host's containers or virtual machines, or on an interface without a link.
    Bridge,
    /// A loopback address, reachable only from this host.
    Loopback,
}

fn rank(addr: &InterfaceAddr) -> Rank {
    let is_private = match addr.ip {
        IpAddr::V4(ip) => ip.is_private(),
        IpAddr::V6(ip) => ip.is_unique_local(),
    };

    if addr.ip.is_loopback() {
        Rank::Loopback
    } else if is_bridge(&addr.name) || !addr.is_up {
        Rank::Bridge
    } else if is_private {
        Rank::Private
    } else {
        Rank::Public
    }
}

/// Returns true for the bridge names of Docker, libvirt, podman, LXC and common container networks. Inside a container
/// the interface is `eth0`, which does not match.
fn is_bridge(name: &str) -> bool {
    [
        "docker", "br-", "virbr", "veth", "podman", "cni", "lxc", "lxdbr", "flannel", "cali",
    ]
    .iter()
    .any(|prefix| name.starts_with(prefix))
}

fn is_link_local(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    }
}

/// Says why `chosen` was picked automatically from `candidate_count` addresses.
fn explain_choice(chosen: &InterfaceAddr, candidate_count: usize) -> String {
    let name = &chosen.name;
    let others = match candidate_count {
        1 => String::new(),
        count => format!(
            ", preferred to {} more; --advertise picks another",
            count - 1
        ),
    };

    match rank(chosen) {
        Rank::Private => format!("the private address of {name}{others}"),
        Rank::Public => {
            format!("the address of {name}, because this host has no private address{others}")
        }
        Rank::Bridge => {
            let drawback = if chosen.is_up {
                "that looks like a container network"
            } else {
                "that has no link"
            };
            format!("the address of {name}, though {drawback}{others}")
        }
        Rank::Loopback => "only this host can reach this address: no other address was found; \
                           name one with --advertise"
            .to_owned(),
    }
}

/// Returns a comma-separated list of the distinct addresses or interface names, for error messages.
fn format_available(
    interfaces: &[InterfaceAddr],
    describe: impl Fn(&InterfaceAddr) -> String,
) -> String {
    let mut names: Vec<String> = Vec::new();
    for addr in interfaces {
        let name = describe(addr);
        if !is_link_local(addr.ip) && !names.contains(&name) {
            names.push(name);
        }
    }
    names.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(addrs: &[(&str, &str)]) -> Vec<InterfaceAddr> {
        let addr = |(name, ip): &(&str, &str)| InterfaceAddr {
            name: (*name).to_owned(),
            ip: ip.trim_end_matches("/32").parse().unwrap(),
            is_up: !name.ends_with("-down"),
            has_network: !ip.ends_with("/32"),
        };
        addrs.iter().map(addr).collect()
    }

    /// An address on an interface that is down, or a /32, is probably a virtual IP that other hosts have too.
    #[test]
    fn likely_shared_addresses_rank_last() {
        let chosen = |addrs: &[(&str, &str)]| {
            choose(
                NO_ADVERTISE_FLAG,
                "0.0.0.0:1".parse().unwrap(),
                &host(addrs),
            )
            .unwrap()
            .addr
            .ip()
            .to_string()
        };

        // The suffix `-down` marks the interface as down. Its private address loses even to a public one.
        let kubernetes_service = ("kube-ipvs0-down", "10.96.0.1/32");
        assert_eq!(
            chosen(&[kubernetes_service, ("eth0", "203.0.113.9")]),
            "203.0.113.9"
        );
        assert_eq!(
            chosen(&[("eth0", "10.0.0.5/32"), ("eth0", "10.0.0.20")]),
            "10.0.0.20"
        );

        // In some clouds, a host has only /32 addresses.
        assert_eq!(
            chosen(&[("eth0", "203.0.113.9/32"), ("ens10", "10.0.0.2/32")]),
            "10.0.0.2"
        );

        // A likely shared address is still chosen if there is no other.
        assert_eq!(chosen(&[kubernetes_service]), "10.96.0.1");
    }

    fn typical_interfaces() -> Vec<InterfaceAddr> {
        host(&[
            ("lo", "127.0.0.1"),
            ("docker0", "172.17.0.1"),
            ("lo", "::1"),
            ("eth0", "169.254.3.4"),
            ("eth1", "203.0.113.9"),
            ("eth0", "10.1.2.3"),
            ("eth0", "fe80::1"),
            ("eth0", "fd00::3"),
        ])
    }

    const NO_ADVERTISE_FLAG: Option<&Advertise> = None;

    #[test]
    fn advertise_flag_takes_precedence() {
        // The host has 203.0.113.9 on eth1 and 172.17.0.1 on docker0, and would choose neither by itself.
        let interfaces = typical_interfaces();
        let bound = "0.0.0.0:7946".parse().unwrap();
        let ip = "198.51.100.7".parse().unwrap();
        let no_port = None;

        for (flag, expected_addr, expected_reason) in [
            (
                Advertise::Addr(ip, no_port),
                "198.51.100.7:7946",
                "selected by --advertise",
            ),
            (
                Advertise::Addr(ip, Some(9)),
                "198.51.100.7:9",
                "selected by --advertise",
            ),
            (
                Advertise::Interface("eth1".to_owned(), no_port),
                "203.0.113.9:7946",
                "the address of eth1, selected by --advertise",
            ),
            (
                Advertise::Network("172.16.0.0/12".parse().unwrap(), Some(1)),
                "172.17.0.1:1",
                "the address of docker0 in 172.16.0.0/12, selected by --advertise",
            ),
        ] {
            let choice = choose(Some(&flag), bound, &interfaces).unwrap();

            assert_eq!(choice.addr.to_string(), expected_addr, "{flag}");
            assert_eq!(choice.because, expected_reason, "{flag}");
        }
    }

    #[test]
    fn rejects_address_family_the_socket_does_not_support() {
        let asked = Advertise::Addr("198.51.100.7".parse().unwrap(), None);

        let error = choose(
            Some(&asked),
            "[::1]:7946".parse().unwrap(),
            &typical_interfaces(),
        )
        .unwrap_err()
        .to_string();
        assert!(
            error.starts_with("--advertise 198.51.100.7: --bind [::1]:7946 does not support"),
            "{error}"
        );

        let dual_stack = "[::]:7946".parse().unwrap();
        let choice = choose(Some(&asked), dual_stack, &typical_interfaces()).unwrap();
        assert_eq!(choice.addr.to_string(), "198.51.100.7:7946");
        assert_eq!(choice.because, "selected by --advertise");
    }

    #[test]
    fn dual_stack_socket_advertises_ipv4_on_ipv4_only_host() {
        let interfaces = host(&[("lo", "127.0.0.1"), ("eth0", "10.1.2.3")]);

        let choice = choose(NO_ADVERTISE_FLAG, "[::]:7946".parse().unwrap(), &interfaces).unwrap();

        assert_eq!(choice.addr, "10.1.2.3:7946".parse().unwrap());
    }

    #[test]
    fn advertises_specific_bind_address() {
        let bound: SocketAddr = "127.0.0.1:7946".parse().unwrap();

        let choice = choose(NO_ADVERTISE_FLAG, bound, &typical_interfaces()).unwrap();

        assert_eq!(choice.addr, bound);
        assert_eq!(choice.because, "the address that --bind names");
    }

    #[test]
    fn defaults_to_private_address_of_bound_family() {
        // eth0 has the private addresses 10.1.2.3 and fd00::3. The host also has a public address, a container bridge,
        // 127.0.0.1 and ::1. A socket on `[::]` can use all six, and one on `0.0.0.0` the four of IPv4.
        let interfaces = typical_interfaces();

        for (bound, usable, expected) in [
            ("0.0.0.0:7946", 4, "10.1.2.3:7946"),
            ("[::]:7946", 6, "[fd00::3]:7946"),
        ] {
            let choice = choose(NO_ADVERTISE_FLAG, bound.parse().unwrap(), &interfaces).unwrap();

            let others = usable - 1;
            let reason = format!(
                "the private address of eth0, preferred to {others} more; --advertise picks another"
            );
            assert_eq!(choice.addr.to_string(), expected, "{bound}");
            assert_eq!(choice.because, reason, "{bound}");
        }
    }

    #[test]
    fn defaults_to_public_address_without_a_private_one() {
        let interfaces = host(&[("lo", "127.0.0.1"), ("eth0", "203.0.113.9")]);
        let bound = "0.0.0.0:1".parse().unwrap();

        let choice = choose(NO_ADVERTISE_FLAG, bound, &interfaces).unwrap();

        assert_eq!(choice.addr.to_string(), "203.0.113.9:1");
        assert_eq!(
            choice.because,
            "the address of eth0, because this host has no private address, preferred to 1 more; \
             --advertise picks another"
        );
    }

    #[test]
    fn defaults_to_loopback_without_any_other_address() {
        let interfaces = host(&[("lo", "127.0.0.1")]);
        let bound = "0.0.0.0:1".parse().unwrap();

        let choice = choose(NO_ADVERTISE_FLAG, bound, &interfaces).unwrap();

        assert_eq!(choice.addr.to_string(), "127.0.0.1:1");
        assert_eq!(
            choice.because,
            "only this host can reach this address: no other address was found; \
             name one with --advertise"
        );
    }

    /// `bound_for` turns the value of `--bind` into the address to listen on. On a host whose only IPv4 address is
    /// loopback, no peer could reach `0.0.0.0`.
    #[test]
    fn ipv6_only_host_binds_dual_stack() {
        let addr = |text: &str| text.parse::<SocketAddr>().unwrap();
        let ipv6_only = host(&[
            ("lo", "127.0.0.1"),
            ("lo", "::1"),
            ("eth0", "fe80::1"),
            ("eth0", "fd00::3"),
        ]);

        assert_eq!(
            bound_for(addr("0.0.0.0:7946"), None, &ipv6_only),
            addr("[::]:7946")
        );
        assert_eq!(
            bound_for(addr("127.0.0.1:7946"), None, &ipv6_only),
            addr("127.0.0.1:7946"),
            "a specific address is kept"
        );

        // A host that has IPv4, only loopback or no address at all keeps the IPv4 wildcard.
        let with_ipv4 = typical_interfaces();
        let only_loopback = host(&[("lo", "127.0.0.1"), ("lo", "::1")]);
        for interfaces in [with_ipv4, only_loopback, vec![]] {
            assert_eq!(
                bound_for(addr("0.0.0.0:7946"), None, &interfaces),
                addr("0.0.0.0:7946"),
                "{interfaces:?}"
            );
        }
    }

    #[test]
    fn switches_address_only_from_loopback_or_a_vanished_one() {
        let bound = "0.0.0.0:7946".parse().unwrap();
        let lo = ("lo", "127.0.0.1");
        // Returns the address to switch to, given `--advertise`, the current address and the host's interfaces.
        let switch_to = |asked: Option<&Advertise>, current: &str, interfaces: &[(&str, &str)]| {
            moved(asked, bound, current.parse().unwrap(), &host(interfaces))
                .map(|next| next.addr.to_string())
        };
        let first = ("eth0", "10.1.2.3");
        let second = ("eth1", "10.9.9.9");
        let at = |addr: &str| Some(addr.to_owned());

        assert_eq!(
            switch_to(NO_ADVERTISE_FLAG, "127.0.0.1:7946", &[lo]),
            None,
            "no other address exists yet"
        );
        assert_eq!(
            switch_to(NO_ADVERTISE_FLAG, "127.0.0.1:7946", &[lo, first]),
            at("10.1.2.3:7946")
        );
        assert_eq!(
            switch_to(
                NO_ADVERTISE_FLAG,
                "127.0.0.1:7946",
                &[lo, ("eth0", "fd00::3")]
            ),
            at("[fd00::3]:7946")
        );

        assert_eq!(
            switch_to(NO_ADVERTISE_FLAG, "10.1.2.3:7946", &[lo, first, second]),
            None,
            "the current address still exists"
        );
        assert_eq!(
            switch_to(NO_ADVERTISE_FLAG, "10.1.2.3:7946", &[lo, second]),
            at("10.9.9.9:7946")
        );
        assert_eq!(
            switch_to(NO_ADVERTISE_FLAG, "10.1.2.3:7946", &[lo]),
            None,
            "there is no replacement yet"
        );

        let eth0 = Advertise::Interface("eth0".to_owned(), None);
        assert_eq!(
            switch_to(Some(&eth0), "10.1.2.3:7946", &[lo, second]),
            None,
            "other interfaces are ignored"
        );
        assert_eq!(
            switch_to(
                Some(&eth0),
                "10.1.2.3:7946",
                &[lo, second, ("eth0", "10.1.2.4")]
            ),
            at("10.1.2.4:7946")
        );

        let fixed = Advertise::Addr("10.1.2.3".parse().unwrap(), None);
        assert_eq!(
            switch_to(Some(&fixed), "10.1.2.3:7946", &[lo, second]),
            None,
            "an address given with --advertise stays even if it vanishes"
        );
    }

    #[test]
    fn missing_interface_or_network_error_lists_available_ones() {
        let bound = "0.0.0.0:7946".parse().unwrap();
        let error = |asked| {
            choose(Some(&asked), bound, &typical_interfaces())
                .unwrap_err()
                .to_string()
        };

        // The usable addresses are 127.0.0.1 and ::1 (lo), 172.17.0.1 (docker0), 203.0.113.9 (eth1), and 10.1.2.3 and
        // fd00::3 (eth0).
        assert_eq!(
            error(Advertise::Interface("wlan0".to_owned(), None)),
            "--advertise wlan0: no interface of that name has a usable address here; available: lo, docker0, eth1, \
             eth0; specify one of these, a network or an address"
        );

        assert_eq!(
            error(Advertise::Network("192.168.0.0/16".parse().unwrap(), None)),
            "--advertise 192.168.0.0/16: no address of this host is in that network; available: 127.0.0.1, \
             172.17.0.1, ::1, 203.0.113.9, 10.1.2.3, fd00::3; specify one of these"
        );

        assert_eq!(
            choose(NO_ADVERTISE_FLAG, bound, &[]),
            Err(AdvertiseError::Nothing)
        );
    }
}
