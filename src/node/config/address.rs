//! Defines the address settings: the gossip ports, the advertised address, server endpoints and API listeners.

use std::{
    fmt,
    net::{IpAddr, SocketAddr},
    path::PathBuf,
};

use chronik_core::node::EndpointName;
use ipnet::IpNet;

/// Default gossip port, for both UDP and TCP.
pub const DEFAULT_GOSSIP_PORT: u16 = 7946;
/// Default port of the local HTTP API.
pub const DEFAULT_HTTP_PORT: u16 = 7947;

/// A parsed `--endpoint` value: a named address of the local server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EndpointFlag {
    /// The endpoint's name, such as `raft`.
    pub name: EndpointName,
    /// The host, as written. `None` means the advertised address.
    pub host: Option<String>,
    /// The port.
    pub port: u16,
}

/// The value of `--advertise`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Advertise {
    /// An explicit IP address. The port defaults to the bound port.
    Addr(IpAddr, Option<u16>),
    /// The first address of an interface.
    Interface(String, Option<u16>),
    /// The first address of this host inside a network.
    Network(IpNet, Option<u16>),
}

/// An address on which the local HTTP API listens.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HttpAddr {
    /// A TCP address.
    Tcp(SocketAddr),
    /// A unix socket.
    Unix(PathBuf),
}

impl HttpAddr {
    /// Returns true if other hosts can reach this address.
    pub fn is_exposed(&self) -> bool {
        match self {
            Self::Tcp(addr) => !addr.ip().to_canonical().is_loopback(),
            Self::Unix(_) => false,
        }
    }
}

impl fmt::Display for HttpAddr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(addr) => write!(f, "http://{addr}"),
            Self::Unix(path) => write!(f, "unix:{}", path.display()),
        }
    }
}

impl fmt::Display for EndpointFlag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}={}:{}",
            self.name,
            self.host.as_deref().unwrap_or(""),
            self.port
        )
    }
}

impl fmt::Display for Advertise {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let port = match self {
            Self::Addr(ip, Some(port)) => return SocketAddr::new(*ip, *port).fmt(f),
            Self::Addr(ip, None) => return ip.fmt(f),
            Self::Interface(name, port) => {
                f.write_str(name)?;
                port
            }
            Self::Network(network, port) => {
                network.fmt(f)?;
                port
            }
        };
        port.map_or(Ok(()), |port| write!(f, ":{port}"))
    }
}
