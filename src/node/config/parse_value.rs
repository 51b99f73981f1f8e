//! Parses flag values. Each error is one line that says what is wrong and what to write instead.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    num::NonZeroU16,
    path::PathBuf,
    str::FromStr,
};

use chronik_core::{
    bootstrap::MOST_FOUNDERS,
    node::{InvalidName, TagKey, check_endpoint, check_tag_value},
    string_enum::StringEnum,
};
use chronik_os::spelling::{authority, ip_and_port, listener};
use chronik_providers::{Address, Host, expand_path, nearest, parse_port, text::unquoted};
use chronik_rules::admission::{InvalidVoterCount, VoterCount};
use ipnet::IpNet;
use tracing::Level;
use tracing_subscriber::filter::Targets;

use super::address::{Advertise, DEFAULT_GOSSIP_PORT, DEFAULT_HTTP_PORT, EndpointFlag, HttpAddr};

const LOG_LEVELS: [&str; 6] = ["error", "warn", "info", "debug", "trace", "off"];

/// Parses a peer's IP address and port.
pub(crate) fn gossip_addr(text: &str, default_port: u16) -> Option<SocketAddr> {
    let (ip, port) = ip_and_port(text)?;
    let port = nonzero(port).ok()?;
    Some(SocketAddr::new(ip, port.unwrap_or(default_port)))
}

pub(super) fn bind(text: &str) -> Result<SocketAddr, String> {
    listener(text, (Ipv4Addr::UNSPECIFIED, DEFAULT_GOSSIP_PORT).into()).ok_or_else(|| {
        if let Some(port) = bad_port(text) {
            return invalid_port(port);
        }

        "is not an IP address; write ADDR or ADDR:PORT, such as 0.0.0.0:7946 or [::]:7946 \
         (--advertise takes interface names)"
            .to_owned()
    })
}

/// Parses `--advertise`: an IP address, a network or an interface, each with an optional port.
pub(super) fn advertise(text: &str) -> Result<Advertise, String> {
    if let Some((ip, port)) = ip_and_port(text) {
        if ip.is_unspecified() {
            return Err(
                "is not an address that other agents can reach; leave the flag out to detect one \
                 automatically, or give an address, an interface or a network"
                    .to_owned(),
            );
        }
        return Ok(Advertise::Addr(ip, nonzero(port)?));
    }

    let (name, port) = split_port(text);
    let port = match port {
        Some(port) => nonzero(Some(port.parse().map_err(|_| invalid_port(port))?))?,
        None => None,
    };

    if name.contains('/') {
        return Ok(Advertise::Network(network(name)?, port));
    }

    if !is_interface_name(name) {
        return Err(
            "is neither an address (10.0.0.1, 10.0.0.1:7946, [fd00::1]:7946), nor an interface \
             (eth0), nor a network (10.0.0.0/8); host names are not looked up"
                .to_owned(),
        );
    }
    Ok(Advertise::Interface(name.to_owned(), port))
}

/// Returns true if `name` could be that of an interface, and does not look like a mistyped address.
fn is_interface_name(name: &str) -> bool {
    let looks_like_ipv4 = name
        .bytes()
        .all(|byte| byte.is_ascii_digit() || byte == b'.');
    let looks_like_ipv6 = name.contains(':');
    // The kernel's IFNAMSIZ is 16, including the terminating NUL. Interface names contain no whitespace or slashes.
    let is_valid = (1..=15).contains(&name.len()) && !name.contains(char::is_whitespace);

    is_valid && !looks_like_ipv4 && !looks_like_ipv6
}

/// Returns the port of `ADDR:PORT` if the address is valid and the port is not.
fn bad_port(text: &str) -> Option<&str> {
    let (host, port) = authority(text).rsplit_once(':')?;
    // Anything else may be the rest of a URL, with a password or a token in it.
    let is_word = !port.is_empty() && port.bytes().all(|byte| byte.is_ascii_alphanumeric());
    if !is_word || parse_port(port).is_ok() {
        return None;
    }

    // The address is tried with a valid port, because an IPv6 address takes a port only after brackets.
    let (_, parsed_port) = ip_and_port(&format!("{host}:{DEFAULT_GOSSIP_PORT}"))?;
    parsed_port.is_some().then_some(port)
}

fn invalid_port(port: &str) -> String {
    format!("has no valid port: `{port}` is not between 1 and 65535")
}

fn nonzero(port: Option<u16>) -> Result<Option<u16>, String> {
    match port {
        Some(0) => {
            Err("has port 0, which is unreachable; write the port that peers connect to".to_owned())
        }
        port => Ok(port),
    }
}

/// Splits a port off `eth0:7946`, `10.0.0.0/8:7946` and `fd00::/8:7946`.
fn split_port(text: &str) -> (&str, Option<&str>) {
    // The colons before a network's slash belong to its IPv6 address.
    let search_from = text.find('/').unwrap_or(0);
    match text.rsplit_once(':') {
        Some((name, port)) if name.len() >= search_from => (name, Some(port)),
        Some(_) | None => (text, None),
    }
}

/// Parses `--http`: the path of a unix socket, with or without `unix:`, or a TCP address.
pub fn http(text: &str) -> Result<HttpAddr, String> {
    let text = unquoted(text.trim());
    if let Some(path) = text.strip_prefix("unix:") {
        return unix_socket(path);
    }
    if text.starts_with(['/', '~', '$']) || text.starts_with("./") {
        return unix_socket(text);
    }

    let addr = listener(text, (Ipv4Addr::LOCALHOST, DEFAULT_HTTP_PORT).into()).ok_or(
        "is neither ADDR:PORT nor unix:PATH; \
         write 127.0.0.1:7947, [::1]:7947 or unix:/run/chronik-agent.sock",
    )?;
    Ok(HttpAddr::Tcp(addr))
}

fn unix_socket(path: &str) -> Result<HttpAddr, String> {
    let path = expand_path(path)?;

    // `sun_path` holds 108 bytes including the terminating NUL, and the socket is first created with a temporary
    // suffix.
    match path.as_os_str().len() {
        0 => Err("has an empty path; write unix:/run/chronik-agent.sock".to_owned()),
        1..=100 => Ok(HttpAddr::Unix(path)),
        _ => Err("is longer than the 100-byte limit for a socket path".to_owned()),
    }
}

pub(super) fn metrics(text: &str) -> Result<SocketAddr, String> {
    listener(text, (Ipv4Addr::LOCALHOST, 7948).into())
        .ok_or_else(|| "is not ADDR:PORT, such as 0.0.0.0:7948 or [::]:7948".to_owned())
}

pub(super) fn dns(text: &str) -> Result<SocketAddr, String> {
    listener(text, (Ipv4Addr::LOCALHOST, 8600).into())
        .ok_or_else(|| "is not ADDR:PORT, such as 127.0.0.1:8600 or [::1]:53".to_owned())
}

pub(super) fn statefulset(text: &str) -> Result<String, String> {
    let is_allowed =
        |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-.".contains(&byte);
    let is_name = !text.is_empty() && text.bytes().all(is_allowed);
    if !is_name {
        return Err("is not the name of a StatefulSet, such as etcd".to_owned());
    }
    Ok(text.to_owned())
}

/// Parses `--probe-interval`.
pub(super) fn probe_interval(text: &str) -> Result<std::time::Duration, String> {
    let interval = humantime::parse_duration(text)
        .ok()
        .filter(|interval| (300..=1000).contains(&interval.as_millis()));
    interval
        .ok_or_else(|| "is not a duration from 300ms to 1s: write 500ms, for example".to_owned())
}

/// Parses `--server-timeout` and `--drain-time`.
pub(super) fn short_duration(text: &str) -> Result<std::time::Duration, String> {
    let timeout = humantime::parse_duration(text)
        .ok()
        .filter(|timeout| (1000..=300_000).contains(&timeout.as_millis()));
    timeout.ok_or_else(|| "is not a duration from 1s to 5m: write 30s, for example".to_owned())
}

pub(super) fn backup_interval(text: &str) -> Result<std::time::Duration, String> {
    let interval = humantime::parse_duration(text)
        .ok()
        .filter(|interval| (1..=86_400).contains(&interval.as_secs()));
    interval.ok_or_else(|| "is not a duration from 1s to 24h: write 5m, for example".to_owned())
}

pub(super) fn backup_compression(text: &str) -> Result<bool, String> {
    match text {
        "zstd" => Ok(true),
        "none" => Ok(false),
        _ => Err("is not a compression: write zstd or none".to_owned()),
    }
}

pub(super) fn backup_retention(text: &str) -> Result<std::time::Duration, String> {
    let retention = humantime::parse_duration(text)
        .ok()
        .filter(|retention| (1..=3653 * 86_400).contains(&retention.as_secs()));
    retention.ok_or_else(|| "is not a duration from 1s to 10y: write 30d, for example".to_owned())
}

pub(super) fn lifecycle_hook(text: &str) -> Result<String, String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_/".contains(&byte);
    let is_name = (1..=255).contains(&text.len()) && text.bytes().all(is_allowed);
    if !is_name {
        return Err("is not the name of a lifecycle hook, such as chronik-agent".to_owned());
    }
    Ok(text.to_owned())
}

/// Parses the name of a datacenter.
pub(super) fn datacenter(text: &str) -> Result<String, String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    let is_name = (1..=63).contains(&text.len()) && text.bytes().all(is_allowed);
    if !is_name {
        return Err(
            "is not a datacenter name: use up to 63 letters, digits, `-`, `_` and `.`, \
             such as eu-central-1"
                .to_owned(),
        );
    }
    Ok(text.to_owned())
}

/// Parses the maximum number of voters, which must be odd.
pub(super) fn voters(text: &str) -> Result<VoterCount, String> {
    let count = text.parse::<u16>().map_err(|_| {
        "is not a valid number of voters: write an odd one, such as 3 or 5, \
         or leave the flag out"
            .to_owned()
    })?;
    count
        .try_into()
        .map_err(|error: InvalidVoterCount| error.advice())
}

/// Parses `--endpoint NAME=[HOST]:PORT`. A bare port is accepted too.
pub(super) fn endpoint(text: &str) -> Result<EndpointFlag, String> {
    let (name, addr) = text.split_once('=').ok_or(
        "is not NAME=[HOST]:PORT, such as raft=:5001, kafka=db1:9092 or raft=[fd00::1]:5001",
    )?;
    let name = name
        .parse()
        .map_err(|error| format!("is not NAME=[HOST]:PORT: {error}"))?;

    // This strips quotes, a trailing slash and a plain scheme such as `http://`. An empty host stands for the
    // advertised address.
    let addr = authority(addr);
    let (host, port) = addr.rsplit_once(':').unwrap_or(("", addr));
    let port = parse_port(port).map_err(|_| invalid_port(port))?.get();
    let host = match host {
        "" => None,
        host => Some(endpoint_host(host, port)?),
    };

    Ok(EndpointFlag { name, host, port })
}

fn endpoint_host(text: &str, port: u16) -> Result<String, String> {
    match text.parse() {
        Ok(Host::Ip(IpAddr::V6(_))) if !text.starts_with('[') => Err(format!(
            "has an IPv6 address without brackets: write [{text}]:{port}"
        )),
        Ok(Host::Ip(_) | Host::Name(_)) => {
            check_endpoint(&format!("{text}:{port}"))
                .map_err(|error| format!("has no valid host: {error}"))?;
            Ok(text.to_owned())
        }
        Err(fault) => Err(format!("has no valid host: `{text}` {fault}")),
    }
}

/// Parses the host part of a URL: a host name or an IPv4 address.
pub(super) fn web_host(text: &str) -> Result<String, String> {
    match text.parse() {
        Ok(Host::Name(_) | Host::Ip(IpAddr::V4(_))) => Ok(text.to_lowercase()),
        Ok(Host::Ip(IpAddr::V6(_))) | Err(_) => Err(
            "is not a valid host name; write it without scheme and port, \
             such as node-1.example.com"
                .to_owned(),
        ),
    }
}

pub(super) fn tag(text: &str) -> Result<(TagKey, String), String> {
    let (key, value) = text
        .split_once('=')
        .ok_or_else(|| "is not KEY=VALUE, such as zone=a".to_owned())?;
    let key = key
        .parse()
        .map_err(|error| format!("is not KEY=VALUE: {error}"))?;
    check_tag_value(value).map_err(|error| format!("has an invalid value: {}", error.rule))?;
    Ok((key, value.to_owned()))
}

pub(super) fn default_log_level() -> Targets {
    Targets::new().with_default(Level::INFO)
}

/// Parses a log level or per-module directives. Rejects an unknown bare level, which would otherwise be silently
/// treated as a module name.
pub(super) fn log_level(text: &str) -> Result<Targets, String> {
    let mut directives = Vec::new();
    for word in text.split(',').map(str::trim) {
        let Some(directive) = normalize_directive(word) else {
            return Err(format!(
                "has an invalid level `{word}`; write one of {}, \
                 or directives such as info,chronik_agent=debug",
                LOG_LEVELS.join(", ")
            ));
        };
        directives.push(directive);
    }

    let targets: Targets = directives.join(",").parse().map_err(|error| {
        format!("cannot be read: {error}; write a filter like info,chronik_agent=debug")
    })?;

    // Directives that name none of the agent's crates must not silence even its errors. Only the first segment of a
    // module path is checked.
    let covers_agent = targets.default_level().is_some()
        || targets.iter().any(|(module, _)| is_own_module(module));
    Ok(if covers_agent {
        targets
    } else {
        targets.with_default(Level::INFO)
    })
}

/// Returns `LEVEL` or `MODULE=LEVEL` as `tracing` spells it. Returns `None` for an unknown bare level, or an empty part.
fn normalize_directive(directive: &str) -> Option<String> {
    let Some((module, level)) = directive.split_once('=') else {
        let level = normalize_level(directive);
        return LOG_LEVELS.contains(&level.as_str()).then_some(level);
    };
    if module.is_empty() || level.is_empty() {
        return None;
    }

    // Modules are named after the crate, `chronik_agent`, and not after the program.
    let module = module.trim().replace('-', "_");
    Some(format!("{module}={}", normalize_level(level)))
}

fn normalize_level(level: &str) -> String {
    match level.trim().to_lowercase().as_str() {
        "warning" => "warn".to_owned(),
        "err" => "error".to_owned(),
        level => level.to_owned(),
    }
}

fn is_own_module(module: &str) -> bool {
    let first = module.split("::").next().unwrap_or(module);
    [
        "chronik_agent",
        "chronik_core",
        "chronik_providers",
        "chronik_rules",
    ]
    .iter()
    .any(|own| own.starts_with(first))
}

/// Parses a validated name or id type. The error states that type's syntax rule.
pub(super) fn parse_validated<T: FromStr<Err = InvalidName>>(text: &str) -> Result<T, String> {
    text.parse().map_err(|error: InvalidName| {
        format!("is not a valid {}: write {}", error.what, error.rule)
    })
}

/// Parses one of a fixed set of values. The error suggests the closest match.
pub(super) fn choice<T: StringEnum>(text: &str) -> Result<T, String> {
    T::named(text).ok_or_else(|| {
        let words: Vec<_> = T::ALL.iter().map(|value| value.word()).collect();
        let all = words.join(", ");
        match nearest(text, words) {
            Some(near) => format!("is not one of {all}: did you mean `{near}`?"),
            None => format!("is not one of {all}"),
        }
    })
}

pub(super) fn count(text: &str) -> Result<NonZeroU16, String> {
    let count = text
        .parse()
        .ok()
        .filter(|count: &NonZeroU16| usize::from(count.get()) <= MOST_FOUNDERS);
    count.ok_or_else(|| {
        format!(
            "is not a valid number of servers: write 1 to {MOST_FOUNDERS}, usually 3 or 5, \
             or leave the flag out to disable bootstrapping"
        )
    })
}

pub(super) fn network(text: &str) -> Result<IpNet, String> {
    text.parse()
        .map_err(|_| "is not a network; write it as 10.0.0.0/8 or fd00::/8".to_owned())
}

pub(super) fn parse_bool(text: &str) -> Result<bool, String> {
    match text {
        "true" | "yes" | "on" | "1" => Ok(true),
        "false" | "no" | "off" | "0" => Ok(false),
        _ => Err("is neither true nor false".to_owned()),
    }
}

/// Parses the IP address or host name of another agent.
pub fn seed_addr(text: &str) -> Result<SeedAddr, String> {
    if let Some((ip, port)) = ip_and_port(text)
        && let Ok(port) = nonzero(port)
    {
        return Ok(SeedAddr::Ip(ip, port));
    }
    if let Some(port) = bad_port(text) {
        return Err(invalid_port(port));
    }

    if let Ok(Address { host, port }) = authority(text).parse()
        && let Host::Name(name) = host
    {
        return Ok(SeedAddr::Name(name.to_string(), port.map(NonZeroU16::get)));
    }

    let problem = "is not an IP address or a host name; write 10.0.0.1 or node1:7946; \
                   for discovery use --retry-join, which also takes provider specs";
    Err(problem.to_owned())
}

/// A value of `--join`. Without a port, it means the agent's own gossip port.
#[derive(Debug, PartialEq, Eq)]
pub enum SeedAddr {
    Ip(IpAddr, Option<u16>),
    Name(String, Option<u16>),
}

impl std::fmt::Display for SeedAddr {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Ip(ip, Some(port)) => SocketAddr::new(*ip, *port).fmt(f),
            Self::Ip(ip, None) => ip.fmt(f),
            Self::Name(name, Some(port)) => write!(f, "{name}:{port}"),
            Self::Name(name, None) => name.fmt(f),
        }
    }
}

pub(super) fn file_name(text: &str) -> Result<PathBuf, String> {
    if text.is_empty() {
        Err("is an empty path".to_owned())
    } else {
        expand_path(text)
    }
}

pub(super) fn directory(text: &str) -> Result<PathBuf, String> {
    if text.is_empty() {
        Err("is an empty path".to_owned())
    } else {
        expand_path(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bind_takes_an_address_with_or_without_a_port() {
        for (text, expected) in [
            ("0.0.0.0", "0.0.0.0:7946"),
            ("10.0.0.1:9", "10.0.0.1:9"),
            ("::", "[::]:7946"),
            ("[::1]", "[::1]:7946"),
            ("[::1]:9", "[::1]:9"),
        ] {
            assert_eq!(bind(text), Ok(expected.parse().unwrap()), "{text}");
        }

        for text in [
            "eth0",
            "10.0.0.1:99999",
            "[10.0.0.1]:9",
            "[10.0.0.1]",
            "",
            ":",
            "0",
            "localhost1",
            "https://10.0.0.1",
        ] {
            assert!(bind(text).is_err(), "{text}");
        }
    }

    /// Without this check, an empty level would be read as `error`, and an empty module as no module.
    #[test]
    fn log_directive_requires_module_and_level() {
        for text in ["=", "=debug", "chronik_agent=", "info,="] {
            assert!(
                log_level(text)
                    .unwrap_err()
                    .starts_with("has an invalid level"),
                "{text}"
            );
        }

        assert!(log_level("info, chronik_agent=debug").is_ok());
    }

    #[test]
    fn common_spellings_of_levels_and_modules_are_understood() {
        for (text, expected) in [
            ("chronik-agent=debug", "chronik_agent=debug"),
            ("WARNING", "warn"),
            ("err, chronik-core = Debug", "chronik_core=debug,error"),
            // If none of the agent's crates is named, the agent keeps logging at `info`.
            ("chronik_agnet=debug", "chronik_agnet=debug,info"),
        ] {
            assert_eq!(log_level(text).unwrap().to_string(), expected, "{text}");
        }
    }

    #[test]
    fn bad_port_is_not_blamed_on_the_address() {
        for (text, port) in [
            ("127.0.0.1:99999", "99999"),
            ("[::1]:65536", "65536"),
            ("tcp://localhost:gossip/", "gossip"),
        ] {
            assert_eq!(seed_addr(text), Err(invalid_port(port)), "{text}");
            assert_eq!(bind(text), Err(invalid_port(port)), "{text}");
        }
        assert_eq!(seed_addr("10.0.0.1:0"), Err(invalid_port("0")));

        // Here the address itself is wrong.
        for text in ["db!:7946", "10.0.0.256:7946", "fd00::1:zz", "10.0.0.1:1:2"] {
            let error = seed_addr(text).unwrap_err();
            assert!(error.starts_with("is not an IP address"), "{text}: {error}");
        }
    }

    #[test]
    fn port_0_is_valid_for_bind_but_not_for_peers() {
        assert_eq!(bind("127.0.0.1:0"), Ok("127.0.0.1:0".parse().unwrap()));
        assert_eq!(bind("[::1]:0"), Ok("[::1]:0".parse().unwrap()));
        assert_eq!(gossip_addr("10.0.0.1:0", 7946), None);
        assert_eq!(
            gossip_addr("10.0.0.1", 7946),
            Some("10.0.0.1:7946".parse().unwrap())
        );
    }

    #[test]
    fn advertise_takes_addresses_interfaces_and_networks() {
        let ip = |text: &str| text.parse().unwrap();

        for (text, expected) in [
            ("10.0.0.1", Advertise::Addr(ip("10.0.0.1"), None)),
            ("10.0.0.1:9", Advertise::Addr(ip("10.0.0.1"), Some(9))),
            ("[fd00::1]:9", Advertise::Addr(ip("fd00::1"), Some(9))),
            ("fd00::1", Advertise::Addr(ip("fd00::1"), None)),
            ("eth0", Advertise::Interface("eth0".to_owned(), None)),
            ("eth0:9", Advertise::Interface("eth0".to_owned(), Some(9))),
            (
                "10.0.0.0/8",
                Advertise::Network("10.0.0.0/8".parse().unwrap(), None),
            ),
            (
                "fd00::/8:9",
                Advertise::Network("fd00::/8".parse().unwrap(), Some(9)),
            ),
        ] {
            assert_eq!(advertise(text), Ok(expected), "{text}");
        }

        for text in [
            "0.0.0.0",
            "10.0.0.300",
            "10.0.0.1:0",
            "eth0:http",
            "10.0.0.0/40",
            "db1.example.com.",
            "a b",
            "",
        ] {
            assert!(advertise(text).is_err(), "{text}");
        }
    }

    #[test]
    fn http_takes_tcp_and_unix() {
        let tcp = |text: &str| HttpAddr::Tcp(text.parse().unwrap());

        assert_eq!(http("127.0.0.1:7947"), Ok(tcp("127.0.0.1:7947")));
        assert_eq!(http("http://localhost:1/"), Ok(tcp("127.0.0.1:1")));
        assert_eq!(http("[::1]:1"), Ok(tcp("[::1]:1")));
        assert_eq!(
            http("unix:/run/a.sock"),
            Ok(HttpAddr::Unix("/run/a.sock".into()))
        );

        assert!(http("unix:").is_err());
        assert!(http("79470").is_err());
        assert!(http("unix:/").is_ok());
    }

    #[test]
    fn endpoint_has_name_port_and_optional_host() {
        for (text, host, port) in [
            ("raft=:5001", None, 5001),
            ("raft=5001", None, 5001),
            ("kafka=db1.example.com:9092", Some("db1.example.com"), 9092),
            ("kafka=10.0.0.1:9092", Some("10.0.0.1"), 9092),
            ("raft=[fd00::1]:5001", Some("[fd00::1]"), 5001),
        ] {
            let endpoint = endpoint(text).unwrap();

            assert_eq!(endpoint.host.as_deref(), host, "{text}");
            assert_eq!(endpoint.port, port, "{text}");
        }
    }

    #[test]
    fn rejects_malformed_endpoint() {
        assert_eq!(
            endpoint("raft=fd00::1:5001").unwrap_err(),
            "has an IPv6 address without brackets: write [fd00::1]:5001"
        );

        for text in [
            "raft",
            "raft=",
            "raft=:0",
            "raft=:x",
            "raft=:+1",
            "two words=:1",
        ] {
            assert!(endpoint(text).is_err(), "{text}");
        }
    }

    #[test]
    fn rejects_endpoint_with_invalid_host() {
        let bad_name = "is not a valid host name: use labels of 1 to 63 letters, digits, `-` and `_` with dots between them, 253 characters \
                    at most (international names in their xn-- form)";

        for (host, message) in [
            (
                "10.0.0.256",
                "is not a valid IPv4 address: write four numbers from 0 to 255 with dots between them",
            ),
            (
                "10.0.0",
                "is not a valid IPv4 address: write four numbers from 0 to 255 with dots between them",
            ),
            ("-x", bad_name),
            ("a b", bad_name),
            ("db1..example.com", bad_name),
            (
                "[10.0.0.1]",
                "has no IPv6 address between its brackets: write [IPv6]:PORT",
            ),
        ] {
            let error = endpoint(&format!("raft={host}:5001")).unwrap_err();

            assert_eq!(error, format!("has no valid host: `{host}` {message}"));
        }
    }

    #[test]
    fn parses_tag_as_key_value_pair() {
        assert_eq!(
            tag("note=a=b"),
            Ok(("note".parse().unwrap(), "a=b".to_owned()))
        );
        assert_eq!(tag("zone="), Ok(("zone".parse().unwrap(), String::new())));

        assert!(tag("zone").is_err());
        assert!(tag("a b=c").is_err());
        assert!(tag("a=b\nc").is_err());
    }

    #[test]
    fn mistyped_log_level_is_not_treated_as_module() {
        for text in ["info,chronik_agent=debug", " Info, chronik_agent=debug"] {
            let levels = log_level(text).unwrap();

            assert!(
                levels.would_enable("chronik_agent::agent", &Level::DEBUG),
                "{text}"
            );
            assert!(levels.would_enable("hyper", &Level::INFO), "{text}");
            assert!(!levels.would_enable("hyper", &Level::DEBUG), "{text}");
        }

        // A bare word must be a level. Taken for a module's name, this typo of `info` would be accepted.
        assert!(log_level("inof").is_err());
        assert!(log_level("chronik_agent=loud").is_err());
    }
}
