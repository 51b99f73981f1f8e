//! Parses addresses in the forms that users write: `host`, `host:port`, `10.0.0.1:7946`, `::1`, `[::1]:7946`.

use std::{
    fmt, io,
    net::{IpAddr, Ipv6Addr},
    num::NonZeroU16,
    str::FromStr,
};

/// Maximum length of a DNS label, in characters (RFC 1035).
const MAX_LABEL: usize = 63;

/// Maximum length of a DNS name without its trailing dot, in characters: 255 bytes on the wire (RFC 1035), minus the
/// first length byte and the root label.
const MAX_NAME: usize = 253;

/// A host, and a port if one is given: `HOST`, `HOST:PORT`, `10.0.0.1:7946`, `::1`, `[::1]`, `[::1]:7946`.
///
/// ```
/// use chronik_providers::{Address, AddressFault};
///
/// let address: Address = "node-1.example.com:7946".parse()?;
/// assert_eq!((address.host.to_string().as_str(), address.port_or(1)), ("node-1.example.com", 7946));
/// assert_eq!("10.0.0.256:7946".parse::<Address>(), Err(AddressFault::NotIpv4));
/// # Ok::<(), AddressFault>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Address {
    /// The host: an IP address or a name.
    pub host: Host,
    /// The port; `None` if the text has none, in which case the caller supplies a default.
    pub port: Option<NonZeroU16>,
}

impl Address {
    /// Returns the port, or `default_port` if the address has none.
    #[must_use]
    pub fn port_or(&self, default_port: u16) -> u16 {
        self.port.map_or(default_port, NonZeroU16::get)
    }
}

/// Splits a list of addresses at commas, semicolons and whitespace (including zero-width spaces), and removes quotes.
pub(crate) fn split_list(list: &str) -> impl Iterator<Item = &str> {
    let is_separator =
        |c: char| c.is_whitespace() || matches!(c, ',' | ';' | '"' | '\'' | '\u{200b}');
    list.split(is_separator).filter(|word| !word.is_empty())
}

/// Removes the brackets around a whole list, as in `[a, b]` or `['a', 'b']`, but not those of an IPv6 address.
pub(crate) fn without_brackets(list: &str) -> &str {
    let after_bracket = list.trim().strip_prefix('[');
    let Some(inner) = after_bracket.and_then(|rest| rest.strip_suffix(']')) else {
        return list;
    };

    let first_bracketed = inner.split(']').next().unwrap_or(inner);
    let begins_with_ipv6 = first_bracketed.parse::<Ipv6Addr>().is_ok();
    if begins_with_ipv6 { list } else { inner }
}

/// Returns the `HOST[:PORT]` part of a URL. Text that is not a URL is returned unchanged.
pub(crate) fn authority(word: &str) -> &str {
    let Some((_, rest)) = word.split_once("://") else {
        return word;
    };
    let authority = rest.split(['/', '?']).next().unwrap_or(rest);
    authority.rsplit('@').next().unwrap_or(authority)
}

impl FromStr for Address {
    type Err = AddressFault;

    fn from_str(text: &str) -> Result<Self, AddressFault> {
        // This comes first, because the colons of a bare IPv6 address do not introduce a port.
        if let Ok(ip) = text.parse() {
            return Ok(Self {
                host: Host::Ip(ip),
                port: None,
            });
        }

        if let Some((host, rest)) = split_bracketed_host(text)? {
            if rest.is_empty() {
                return Ok(Self { host, port: None });
            }
            let port = rest.strip_prefix(':').ok_or(AddressFault::Port)?;
            let port = Some(parse_port(port)?);
            return Ok(Self { host, port });
        }

        let (host, port) = match text.split_once(':') {
            Some((host, port)) => (host, Some(parse_port(port)?)),
            None => (text, None),
        };
        Ok(Self {
            host: host.parse()?,
            port,
        })
    }
}

/// An IP address or a host name: `10.0.0.1`, `::1`, `[::1]`, `node-1.example.com`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Host {
    /// An IP address, which needs no DNS lookup.
    Ip(IpAddr),
    /// A host name.
    Name(HostName),
}

impl Host {
    /// Resolves this host with the system resolver, which also consults `/etc/hosts`. Applies no timeout of its own.
    pub(crate) async fn lookup(&self) -> io::Result<Vec<IpAddr>> {
        let name = match self {
            Self::Ip(ip) => return Ok(vec![*ip]),
            Self::Name(name) => name.as_str(),
        };
        let addrs = tokio::net::lookup_host((name, 0)).await?;
        Ok(addrs.map(|addr| addr.ip()).collect())
    }
}

impl FromStr for Host {
    type Err = AddressFault;

    fn from_str(text: &str) -> Result<Self, AddressFault> {
        if let Ok(ip) = text.parse() {
            return Ok(Self::Ip(ip));
        }
        match split_bracketed_host(text)? {
            Some((host, "")) => Ok(host),
            Some(_) => Err(AddressFault::Name),
            None => text.parse().map(Self::Name),
        }
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ip(ip) => ip.fmt(f),
            Self::Name(name) => name.fmt(f),
        }
    }
}

/// A valid DNS host name: dot-separated labels of 1 to 63 letters, digits, `-` and `_`, at most 253 characters in total
/// (RFC 1035, RFC 1123; `_` is allowed for service names). No label begins or ends with `-`, the last label is not all
/// digits, and a trailing dot is allowed. Case is preserved.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostName(String);

impl HostName {
    /// Returns the name as it was written. It is always ASCII.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Creates a name without validation, so that tests can use one whose lookup fails before any DNS query is sent.
    #[cfg(test)]
    pub(crate) fn unchecked(name: String) -> Self {
        Self(name)
    }
}

impl FromStr for HostName {
    type Err = AddressFault;

    fn from_str(text: &str) -> Result<Self, AddressFault> {
        let name = text.strip_suffix('.').unwrap_or(text);
        if name.is_empty() {
            return Err(AddressFault::NoHost);
        }
        if name.len() > MAX_NAME || !name.split('.').all(is_valid_label) {
            return Err(AddressFault::Name);
        }

        // No top-level domain is a number: 10.0.0.256 is a mistyped address, not a name.
        let last_label = name.rsplit('.').next().unwrap_or(name);
        if last_label.bytes().all(|b| b.is_ascii_digit()) {
            return Err(AddressFault::NotIpv4);
        }

        Ok(Self(text.to_owned()))
    }
}

impl fmt::Display for HostName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// An error from parsing an address, host or port. The message is meant to follow the offending text, and ends with the
/// fix.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum AddressFault {
    /// An opening bracket without a closing one.
    #[error("has no closing bracket: write [IPv6]:PORT")]
    Bracket,
    /// Brackets around anything but an IPv6 address.
    #[error("has no IPv6 address between its brackets: write [IPv6]:PORT")]
    NotIpv6,
    /// The port is not a number from 1 to 65535.
    #[error("has a bad port: a port is a number from 1 to 65535")]
    Port,
    /// The host is empty.
    #[error("has no host: write HOST or HOST:PORT")]
    NoHost,
    /// The host is not a valid DNS name.
    #[error(
        "is not a valid host name: use labels of 1 to 63 letters, digits, `-` and `_` with dots between them, \
         253 characters at most (international names in their xn-- form)"
    )]
    Name,
    /// The host ends in a numeric label, as only IPv4 addresses do, but is not a valid IPv4 address.
    #[error("is not a valid IPv4 address: write four numbers from 0 to 255 with dots between them")]
    NotIpv4,
}

/// Parses a port, a number from 1 to 65535 without a sign.
///
/// # Errors
/// [`AddressFault::Port`].
pub fn parse_port(text: &str) -> Result<NonZeroU16, AddressFault> {
    // `parse` alone would accept "+1".
    if !text.bytes().all(|b| b.is_ascii_digit()) {
        return Err(AddressFault::Port);
    }
    text.parse().map_err(|_| AddressFault::Port)
}

/// Returns true if `label` may stand between the dots of a [`HostName`].
fn is_valid_label(label: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    (1..=MAX_LABEL).contains(&label.len())
        && label.bytes().all(is_allowed)
        && !label.starts_with('-')
        && !label.ends_with('-')
}

/// Splits a leading `[IPv6]` off `text`, and returns the host and the remainder; `None` if there is no opening bracket.
fn split_bracketed_host(text: &str) -> Result<Option<(Host, &str)>, AddressFault> {
    let Some(rest) = text.strip_prefix('[') else {
        return Ok(None);
    };
    let (ip, rest) = rest.split_once(']').ok_or(AddressFault::Bracket)?;
    let ip: Ipv6Addr = ip.parse().map_err(|_| AddressFault::NotIpv6)?;
    Ok(Some((Host::Ip(ip.into()), rest)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_addresses() {
        for (text, host, port) in [
            ("10.0.0.1", "10.0.0.1", None),
            ("10.0.0.1:7946", "10.0.0.1", Some(7946)),
            ("::1", "::1", None),
            ("[::1]", "::1", None),
            ("[2001:db8::1]:1", "2001:db8::1", Some(1)),
            ("node-1", "node-1", None),
            (
                "node-1.example.com.:65535",
                "node-1.example.com.",
                Some(65535),
            ),
            ("_gossip._udp.example.com", "_gossip._udp.example.com", None),
        ] {
            let address: Address = text.parse().unwrap();

            assert_eq!(address.host.to_string().as_str(), host, "{text}");
            assert_eq!(address.port.map(u16::from), port, "{text}");
        }
    }

    #[test]
    fn parses_hosts() {
        for (text, host) in [
            ("10.0.0.1", Ok("10.0.0.1")),
            ("::1", Ok("::1")),
            ("[::1]", Ok("::1")),
            ("Node-1.example.com.", Ok("Node-1.example.com.")),
            ("[::1]:7946", Err(AddressFault::Name)),
            ("[::1", Err(AddressFault::Bracket)),
            ("[10.0.0.1]", Err(AddressFault::NotIpv6)),
            ("node-1:7946", Err(AddressFault::Name)),
            ("10.0.0.256", Err(AddressFault::NotIpv4)),
            ("", Err(AddressFault::NoHost)),
        ] {
            assert_eq!(
                text.parse::<Host>().map(|host| host.to_string()),
                host.map(str::to_owned),
                "{text}"
            );
        }
    }

    #[test]
    fn rejects_invalid_addresses() {
        let assert_fault =
            |text: &str, fault| assert_eq!(text.parse::<Address>(), Err(fault), "{text}");

        assert_fault("[::1", AddressFault::Bracket);
        assert_fault("[10.0.0.1]:1", AddressFault::NotIpv6);
        assert_fault("[::1]7946", AddressFault::Port);

        for text in [
            "a:0",
            "a:65536",
            "a:",
            "a:+1",
            "a:x",
            "a:1:2",
            "[::1]:",
            "2001:db8:::1",
        ] {
            assert_fault(text, AddressFault::Port);
        }

        for text in ["", ".", ":1"] {
            assert_fault(text, AddressFault::NoHost);
        }

        // The last two exceed the limits of 63 characters for a label and 253 for a name.
        for text in [
            "a..b",
            "-a",
            "a-",
            "a b",
            "bücher",
            "fe80%eth0",
            &"a".repeat(64),
            &"a.".repeat(128),
        ] {
            assert_fault(text, AddressFault::Name);
        }

        assert_fault("10.0.0.256", AddressFault::NotIpv4);
    }
}
