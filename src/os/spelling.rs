//! Reads addresses and paths in the ways that people write them. `docs/reference/inputs.md` lists the forms.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    num::NonZeroU16,
    path::{self, PathBuf},
};

use chronik_providers::{Address, Host, expand_path, parse_port, text::unquoted};

/// Removes surrounding whitespace and quotes, a trailing slash, and a scheme that promises no encryption.
pub(crate) fn authority(text: &str) -> &str {
    let text = unquoted(text.trim());
    let is_plain = |scheme: &str| {
        ["http", "tcp", "udp"]
            .iter()
            .any(|it| scheme.eq_ignore_ascii_case(it))
    };
    text.split_once("://")
        .filter(|(scheme, _)| is_plain(scheme))
        .map_or(text, |(_, rest)| rest)
        .trim_end_matches('/')
}

/// Parses `ADDR[:PORT]`. The only name is `localhost`, because another may later resolve differently. The port may be 0.
pub(crate) fn ip_and_port(text: &str) -> Option<(IpAddr, Option<u16>)> {
    let text = authority(text).to_ascii_lowercase();
    let text = match text
        .strip_prefix("localhost")
        .filter(|rest| rest.is_empty() || rest.starts_with(':'))
    {
        Some(port) => format!("127.0.0.1{port}"),
        None => text,
    };
    match text.parse() {
        Ok(Address {
            host: Host::Ip(ip),
            port,
        }) => Some((ip, port.map(NonZeroU16::get))),
        Ok(Address {
            host: Host::Name(_),
            ..
        }) => None,
        // `Address` rejects port 0, which cannot be dialled. For a listener, it means any free port.
        Err(_) => text
            .parse()
            .ok()
            .filter(|addr: &SocketAddr| addr.port() == 0)
            .map(|addr| (addr.ip(), Some(0))),
    }
}

/// Parses the address of a listener. `:PORT` and `*:PORT` mean every interface, as in Go. `default` completes an
/// address or a port that stands alone.
pub(crate) fn listener(text: &str, default: SocketAddr) -> Option<SocketAddr> {
    let bare = authority(text);
    let on_all = || {
        let port = bare.strip_prefix(':').or_else(|| bare.strip_prefix("*:"))?;
        Some(SocketAddr::from((
            Ipv4Addr::UNSPECIFIED,
            port.parse().ok()?,
        )))
    };
    // Only the standard parser keeps the zone of a link-local address.
    (bare.parse().ok())
        .or_else(|| {
            ip_and_port(text).map(|(ip, port)| SocketAddr::new(ip, port.unwrap_or(default.port())))
        })
        .or_else(on_all)
        .or_else(|| Some(SocketAddr::new(default.ip(), parse_port(bare).ok()?.get())))
}

/// Expands a path and makes it absolute, for a process with another working directory.
pub(crate) fn absolute_path(text: &str) -> Result<PathBuf, String> {
    match expand_path(text)? {
        path if path.is_absolute() => Ok(path),
        path => path::absolute(path).map_err(|error| format!("is not a usable path: {error}")),
    }
}

/// Tells a path from a mistyped URL, a remote location or a keyword, in a setting that takes more than paths.
pub(crate) fn is_path(text: &str) -> bool {
    let text = unquoted(text.trim());
    text.starts_with('/')
        || !text.contains([':', '@', '?'])
            && (text.starts_with(['~', '$'])
                || text.contains('/')
                || path::Path::new(text).is_dir())
}
