//! Reads addresses and paths in the ways that people write them. `docs/reference/flags.md` lists the forms.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    num::NonZeroU16,
    path::{self, PathBuf},
};

use chronik_providers::{Address, Host, expand_path, parse_port, text::unquoted};

/// Removes surrounding whitespace and quotes, a trailing slash, and a scheme that promises no encryption.
pub fn authority(text: &str) -> &str {
    let mut text = unquoted(text.trim());
    if let Some((scheme, rest)) = text.split_once("://")
        && ["http", "tcp", "udp"]
            .iter()
            .any(|plain| scheme.eq_ignore_ascii_case(plain))
    {
        text = rest;
    }
    text.trim_end_matches('/')
}

/// Parses `ADDR[:PORT]`. The only name is `localhost`, because another may later resolve differently. The port may be 0.
pub fn ip_and_port(text: &str) -> Option<(IpAddr, Option<u16>)> {
    // `authority` strips quotes, a trailing slash and an unencrypted scheme such as `http://`.
    let mut text = authority(text).to_ascii_lowercase();
    if text == "localhost" || text.starts_with("localhost:") {
        text = text.replacen("localhost", "127.0.0.1", 1);
    }

    if let Ok(Address { host, port }) = text.parse() {
        return match host {
            Host::Ip(ip) => Some((ip, port.map(NonZeroU16::get))),
            Host::Name(_) => None,
        };
    }

    // `Address` rejects port 0, which cannot be dialled. For a listener, it means any free port.
    let addr: SocketAddr = text.parse().ok()?;
    if addr.port() != 0 {
        return None;
    }
    Some((addr.ip(), Some(0)))
}

/// Parses the address of a listener. `:PORT` and `*:PORT` mean every IPv4 interface. `default` completes an
/// address or a port that stands alone.
pub fn listener(text: &str, default: SocketAddr) -> Option<SocketAddr> {
    // `authority` strips quotes, a trailing slash and an unencrypted scheme such as `http://`.
    let bare = authority(text);

    // Only the standard parser keeps the zone of a link-local address.
    if let Ok(addr) = bare.parse::<SocketAddr>() {
        return Some(addr);
    }
    if let Some((ip, port)) = ip_and_port(text) {
        return Some(SocketAddr::new(ip, port.unwrap_or(default.port())));
    }

    if let Some(port) = bare.strip_prefix(':').or_else(|| bare.strip_prefix("*:"))
        && let Ok(port) = port.parse::<u16>()
    {
        return Some(SocketAddr::from((Ipv4Addr::UNSPECIFIED, port)));
    }

    // What remains can only be a port on its own.
    let port = parse_port(bare).ok()?;
    Some(SocketAddr::new(default.ip(), port.get()))
}

/// Expands a path and makes it absolute, for a process with another working directory.
pub fn absolute_path(text: &str) -> Result<PathBuf, String> {
    match expand_path(text)? {
        path if path.is_absolute() => Ok(path),
        path => path::absolute(path).map_err(|error| format!("is not a usable path: {error}")),
    }
}

/// Tells a path from a mistyped URL, a remote location or a keyword, in a setting that takes more than paths.
pub fn is_path(text: &str) -> bool {
    let text = unquoted(text.trim());
    if text.starts_with('/') {
        return true;
    }

    let looks_like_url = text.contains([':', '@', '?']);
    if looks_like_url {
        return false;
    }
    text.starts_with(['~', '$']) || text.contains('/') || path::Path::new(text).is_dir()
}
