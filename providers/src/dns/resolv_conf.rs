//! Reads the name servers and the search list from `/etc/resolv.conf`, with the C library's limits (resolv.conf(5)).
//!
//! The parser is hickory's `resolv-conf` crate. hickory's wrapper around it is not used, because it drops IPv6 zones
//! and `use-vc`, and fails if no name server is listed; the tests below require all three. The parser rejects zones
//! such as `br-lan`, so they are converted to numbers first (`the_parser_alone_rejects_common_interface_names`).

use std::{
    io,
    net::{Ipv4Addr, SocketAddr, SocketAddrV6},
};

use hickory_resolver::proto::rr::Name;
use resolv_conf::{Config, ScopedIp};

use super::single_query::Transport;
use crate::text;

/// Path of the resolver configuration file.
pub(crate) const PATH: &str = "/etc/resolv.conf";

/// Size limit of the file. Generated files have less than 2 KiB, mostly comments.
const SIZE_LIMIT: usize = 256 << 10;

/// The standard DNS port (RFC 1035).
pub(crate) const DNS_PORT: u16 = 53;

/// Maximum number of name servers used. The C library has the same limit (`MAXNS`) and ignores the rest.
const MAX_SERVERS: usize = 3;

/// Maximum number of search domains tried. Each may cost a query, and a poll has limited time.
const MAX_SEARCH: usize = 8;

/// Maximum value of the `ndots` option, as in the C library.
const MAX_NDOTS: u8 = 15;

/// The parsed contents of `/etc/resolv.conf`. Unknown lines and options are ignored, as in the C library.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ResolvConf {
    /// The name servers, in the order in which they are queried.
    pub(crate) servers: Vec<SocketAddr>,
    /// The search list: domains that are appended to a name in turn.
    pub(crate) search: Vec<Name>,
    /// The minimum number of dots for a name to be tried as written before the search list, rather than after it.
    pub(crate) ndots: u8,
    /// The transport that queries use first.
    pub(crate) transport: Transport,
}

impl ResolvConf {
    /// Reads `/etc/resolv.conf`. A missing file is treated as empty.
    ///
    /// # Errors
    /// Fails if the file exists but cannot be read.
    pub(crate) async fn read() -> Result<Self, String> {
        let read =
            tokio::task::spawn_blocking(|| text::read_bytes(PATH.as_ref(), SIZE_LIMIT)).await;
        match read.unwrap_or_else(|error| Err(error.into())) {
            Ok(bytes) => Ok(Self::parse(&String::from_utf8_lossy(&bytes))),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(Self::parse("")),
            Err(e) => Err(format!(
                "{PATH} cannot be read: {e}; fix it, or add resolver=HOST:PORT"
            )),
        }
    }

    /// Parses the text of the file.
    fn parse(text: &str) -> Self {
        let text = text
            .lines()
            .map(with_numeric_zone)
            .collect::<Vec<_>>()
            .join("\n");
        let (config, _invalid_lines) = Config::parse_with_errors(text.as_bytes());

        let mut servers: Vec<_> = config
            .nameservers
            .iter()
            .filter_map(server)
            .take(MAX_SERVERS)
            .collect();
        // Like the C library, fall back to a name server on this host.
        if servers.is_empty() {
            servers.push(SocketAddr::new(Ipv4Addr::LOCALHOST.into(), DNS_PORT));
        }

        let search = config
            .get_last_search_or_domain()
            .filter_map(|text| domain(text));
        Self {
            servers,
            search: search.take(MAX_SEARCH).collect(),
            ndots: u8::try_from(config.ndots).map_or(MAX_NDOTS, |ndots| ndots.min(MAX_NDOTS)),
            transport: if config.use_vc {
                Transport::Tcp
            } else {
                Transport::Udp
            },
        }
    }
}

/// Replaces the interface name in a line such as `nameserver fe80::53%eth0` with the interface's index.
fn with_numeric_zone(line: &str) -> String {
    if line.trim_start().starts_with("nameserver")
        && let Some((before_zone, rest)) = line.split_once('%')
        && let Some(zone) = rest.split_whitespace().next()
        && let Some(index) = zone_index(zone)
    {
        return format!("{before_zone}%{index}");
    }
    line.to_owned()
}

/// Returns the socket address of a name server, or `None` if its zone is an unknown interface.
fn server(ip: &ScopedIp) -> Option<SocketAddr> {
    match ip {
        ScopedIp::V6(ip, Some(zone)) => {
            Some(SocketAddrV6::new(*ip, DNS_PORT, 0, zone.parse().ok()?).into())
        }
        ScopedIp::V4(_) | ScopedIp::V6(_, None) => Some(SocketAddr::new(ip.into(), DNS_PORT)),
    }
}

/// Returns the index of the interface that a zone names. As in the C library, a name takes precedence over a number.
fn zone_index(zone: &str) -> Option<u32> {
    // Ask through a socket: `/sys/class/net` may be missing, or may describe another network namespace.
    #[cfg(target_os = "linux")]
    if let Ok(socket) = std::os::unix::net::UnixDatagram::unbound()
        && let Ok(index) = rustix::net::netdevice::name_to_index(&socket, zone)
    {
        return Some(index);
    }
    zone.parse().ok()
}

fn domain(text: &str) -> Option<Name> {
    let mut name = Name::from_ascii(text).ok()?;
    name.set_fqdn(true);
    Some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn servers(text: &str) -> Vec<String> {
        ResolvConf::parse(text)
            .servers
            .iter()
            .map(ToString::to_string)
            .collect()
    }

    fn search(text: &str) -> Vec<String> {
        ResolvConf::parse(text)
            .search
            .iter()
            .map(ToString::to_string)
            .collect()
    }

    #[test]
    fn keeps_first_three_name_servers_in_order() {
        let text = "# c\n\
            ; x\n\
            nameserver\t10.0.0.2  # trailing\n\
            nameserver not-an-ip\n\
            nameserver ::1\n\
            nameserver 10.0.0.1\n\
            nameserver 10.0.0.9\n";

        assert_eq!(servers(text), ["10.0.0.2:53", "[::1]:53", "10.0.0.1:53"]);
    }

    #[test]
    fn falls_back_to_localhost_without_a_valid_name_server() {
        for text in [
            "",
            "# nothing\nsearch test\n",
            "nameserver\n",
            "nameserver x\n",
        ] {
            assert_eq!(servers(text), ["127.0.0.1:53"], "{text:?}");
        }
    }

    #[test]
    fn resolves_ipv6_zone_to_interface_index() {
        assert_eq!(servers("nameserver fe80::53%7"), ["[fe80::53%7]:53"]);

        // The loopback interface has the index 1.
        assert_eq!(servers("nameserver fe80::53%lo"), ["[fe80::53%1]:53"]);

        // A server with an invalid zone is skipped, which leaves the default.
        for invalid in ["fe80::53%no-such-link", "fe80::53%../../etc", "10.0.0.1%lo"] {
            assert_eq!(
                servers(&format!("nameserver {invalid}")),
                ["127.0.0.1:53"],
                "{invalid}"
            );
        }
    }

    /// Shows why interface names are replaced with their indexes before the `resolv_conf` crate parses the file.
    #[test]
    fn the_parser_alone_rejects_common_interface_names() {
        for zone in ["br-lan", "eth0.100"] {
            assert!(
                Config::parse(format!("nameserver fe80::53%{zone}")).is_err(),
                "{zone}"
            );
        }
    }

    #[test]
    fn last_search_list_wins() {
        assert_eq!(search("search a b.c\n"), ["a.", "b.c."]);
        assert_eq!(search("search a b\ndomain c.d.\n"), ["c.d."]);
        assert_eq!(search("search a\nsearch\n"), Vec::<String>::new());
    }

    #[test]
    fn long_search_list_is_truncated() {
        let twenty_domains = format!("search {}\n", "a ".repeat(20));

        assert_eq!(search(&twenty_domains).len(), MAX_SEARCH);
    }

    #[test]
    fn parses_ndots_and_use_vc_options() {
        for (text, ndots, transport) in [
            (
                "options timeout:5 ndots:5 rotate gibberish\n",
                5,
                Transport::Udp,
            ),
            // As in the C library, `ndots` is at most 15.
            ("options ndots:99\noptions use-vc\n", 15, Transport::Tcp),
            // Invalid values leave the default.
            ("options ndots:x ndots:-1 ndots\n", 1, Transport::Udp),
        ] {
            let conf = ResolvConf::parse(text);

            assert_eq!(conf.ndots, ndots, "{text}");
            assert_eq!(conf.transport, transport, "{text}");
        }
    }
}
