//! Defines the gossip tag in which an agent announces the IP addresses of its endpoints that name another host.
//!
//! Only the publishing agent can resolve a name such as that of a sibling container. An endpoint without an entry is at
//! the member's own address.

use std::{collections::BTreeMap, net::IpAddr};

use crate::{
    membership::{Member, ReservedTag},
    node::{EndpointName, Endpoints},
};

/// The address by endpoint, or `None` if its name cannot be resolved.
pub type EndpointIps = BTreeMap<EndpointName, Option<IpAddr>>;

/// The address that was chosen for each host name.
pub type ResolvedNames = BTreeMap<String, IpAddr>;

/// Returns an endpoint's host if it is a name that must be resolved.
pub fn host_name(endpoint: &str) -> Option<&str> {
    let (host, _port) = endpoint.rsplit_once(':')?;
    let is_address = host.starts_with('[') || host.parse::<IpAddr>().is_ok();
    let is_own_host = host.eq_ignore_ascii_case("localhost");

    (!is_address && !is_own_host).then_some(host)
}

/// Chooses among the addresses that a name has now. A new order changes nothing.
pub fn choose(found: &[IpAddr], previous: Option<IpAddr>, own: IpAddr) -> Option<IpAddr> {
    // Many systems resolve their own name to a loopback address.
    let is_own_host = |ip: &IpAddr| *ip == own || ip.is_loopback() || ip.is_unspecified();
    if found.iter().any(is_own_host) {
        return Some(own);
    }

    let rank = |ip: &IpAddr| (Some(*ip) != previous, ip.is_ipv4() != own.is_ipv4(), *ip);
    found.iter().copied().min_by_key(rank)
}

/// Returns the value of [`ReservedTag::EndpointIps`], such as `db=,web=172.17.0.3`.
pub fn encode(endpoints: &Endpoints, resolved: &ResolvedNames, own: IpAddr) -> Option<String> {
    let mut entries = Vec::new();
    for (name, endpoint) in endpoints {
        let Some(host) = host_name(endpoint) else {
            continue;
        };
        match resolved.get(host) {
            Some(ip) if *ip == own => {}
            Some(ip) => entries.push(format!("{name}={ip}")),
            None => entries.push(format!("{name}=")),
        }
    }

    (!entries.is_empty()).then(|| entries.join(","))
}

pub fn of(member: &Member) -> EndpointIps {
    decode(
        ReservedTag::EndpointIps
            .of(&member.tags)
            .unwrap_or_default(),
    )
}

fn decode(announced: &str) -> EndpointIps {
    let parse = |entry: &str| {
        let (endpoint, ip) = entry.split_once('=')?;
        Some((endpoint.parse().ok()?, ip.parse().ok()))
    };
    announced.split(',').filter_map(parse).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: &str = "10.0.0.1";

    #[test]
    fn only_names_of_other_hosts_are_announced() {
        let endpoints = [
            ("address", "10.0.0.9:80"),
            ("local", "localhost:80"),
            ("own", "me:80"),
            ("sibling", "app:80"),
            ("six", "[fd00::9]:80"),
            ("unknown", "nowhere:80"),
        ];
        let endpoints = endpoints.map(|(name, at)| (name.parse().unwrap(), at.to_owned()));
        let resolved = [("me".into(), ip(OWN)), ("app".into(), ip("fd00::2"))];

        let tag = encode(&endpoints.into(), &resolved.into(), ip(OWN)).unwrap();

        assert_eq!(tag, "sibling=fd00::2,unknown=");
        assert_eq!(
            Vec::from_iter(decode(&tag).into_values()),
            [Some(ip("fd00::2")), None]
        );
    }

    #[test]
    fn choice_among_several_addresses_is_stable() {
        for (found, previous, expected) in [
            ("10.0.0.3 10.0.0.2", None, Some("10.0.0.2")),
            ("10.0.0.2 10.0.0.3", Some("10.0.0.3"), Some("10.0.0.3")),
            ("10.0.0.2", Some("10.0.0.3"), Some("10.0.0.2")),
            ("fd00::2 10.0.0.2", None, Some("10.0.0.2")),
            ("10.0.0.0 10.0.0.1", None, Some(OWN)),
            ("127.0.1.1", None, Some(OWN)),
            ("", Some("10.0.0.3"), None),
        ] {
            let addresses = Vec::from_iter(found.split_whitespace().map(ip));

            let chosen = choose(&addresses, previous.map(ip), ip(OWN));

            assert_eq!(chosen, expected.map(ip), "{found}, {previous:?}");
        }
    }

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }
}
