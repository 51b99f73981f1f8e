//! Converts between endpoints and the targets of SRV records. A target must be a name, so an IP address gets one that spells it out.

use std::net::{IpAddr, Ipv6Addr};

use super::record::{Record, encode_name, labels_below};

/// The parent of those names, below the zone's origin.
pub(super) const PARENT: &str = "ip.";

/// Returns the SRV record for an endpoint, unless that is not `HOST:PORT` or makes too long a name.
pub(super) fn service_record(endpoint: &str, origin: &str) -> Option<Record> {
    let (host, port) = endpoint.rsplit_once(':')?;
    let port = port.parse().ok()?;

    let Some(ip) = ip_of_host(host) else {
        return Some(Record::service(&encode_name(host)?, port));
    };

    let label = match ip {
        IpAddr::V4(ip) => ip.to_string().replace('.', "-"),
        IpAddr::V6(ip) => format!("{:032x}", ip.to_bits()),
    };
    let name = encode_name(&format!("{label}.{PARENT}{origin}"))?;
    Some(Record::service(&name, port).with_target(name, ip))
}

/// Parses an endpoint's host, unless it is a name. An IPv6 address has brackets, and may have a scope after `%`.
pub(super) fn ip_of_host(host: &str) -> Option<IpAddr> {
    let bare_host = host.trim_matches(['[', ']']).split('%').next()?;
    bare_host.parse().ok()
}

/// Returns the address that a name below the zone's origin spells out.
pub(super) fn address(name: &str) -> Option<IpAddr> {
    let label = labels_below(name, PARENT)?.strip_suffix('.')?;
    if label.len() == 32 && label.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        let bits = u128::from_str_radix(label, 16).ok()?;
        return Some(Ipv6Addr::from_bits(bits).into());
    }

    if label.contains('.') {
        return None;
    }
    label.replace('-', ".").parse().ok().map(IpAddr::V4)
}
