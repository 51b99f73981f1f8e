//! Binds the API's listening sockets. This happens first at startup, so that configuration errors are reported
//! immediately.

use std::{
    fs, io,
    net::{IpAddr, SocketAddr},
    os::unix::fs::{FileTypeExt, PermissionsExt},
    path::{Path, PathBuf},
};

use chronik_os::atomic_file;
use socket2::Type;
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};

use crate::{config::HttpAddr, net::sockets};

/// Mode of a unix socket: its owner and group may connect.
const SOCKET_MODE: u32 = 0o660;

/// A bound TCP or Unix socket on which the API listens.
// Released as a tuple struct; cargo-semver-checks rejects a change to named fields.
#[derive(Debug)]
pub struct Listener(ListenerSocket, ListenerExposure);

#[derive(Debug)]
enum ListenerSocket {
    Tcp {
        listener: TcpListener,
        addr: SocketAddr,
    },
    Unix {
        listener: UnixListener,
        file: SocketFile,
    },
}

/// The clients that can reach a listener.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ListenerExposure {
    /// Clients on this host only.
    Local,
    /// Clients on other hosts as well.
    Exposed,
    /// Any client, but only for the metrics, the health checks and the usable servers.
    MetricsOnly,
}

/// An accepted connection.
#[derive(Debug)]
pub(super) enum AcceptedApiStream {
    Tcp(TcpStream),
    Unix(UnixStream),
}

/// Details of the listener and address at which a connection arrived, used in each request's access checks.
#[derive(Debug, Clone, Copy)]
pub(super) struct ApiConnectionInfo {
    /// The connection's local IP address; `None` for a Unix socket.
    pub(super) local: Option<IpAddr>,
    pub(super) exposure: ListenerExposure,
    pub(super) peer: ApiPeer,
}

/// What a connection reveals about its client.
#[derive(Debug, Clone, Copy)]
pub(super) enum ApiPeer {
    Tcp {
        client: SocketAddr,
        server: SocketAddr,
    },
    Unix {
        uid: Option<u32>,
    },
}

impl Listener {
    /// Returns the listening address, including the assigned port if port 0 was requested.
    pub fn addr(&self) -> HttpAddr {
        match &self.0 {
            ListenerSocket::Tcp { addr, .. } => HttpAddr::Tcp(*addr),
            ListenerSocket::Unix { file, .. } => HttpAddr::Unix(file.0.clone()),
        }
    }

    pub(super) fn exposure(&self) -> ListenerExposure {
        self.1
    }

    /// Accepts the next connection.
    pub(super) async fn accept(&self) -> io::Result<(AcceptedApiStream, ApiConnectionInfo)> {
        let exposure = self.exposure();
        match &self.0 {
            ListenerSocket::Tcp { listener, .. } => {
                let (stream, client) = listener.accept().await?;
                stream.set_nodelay(true)?;
                let server = stream.local_addr()?;
                let info = ApiConnectionInfo {
                    local: Some(server.ip()),
                    exposure,
                    peer: ApiPeer::Tcp { client, server },
                };
                Ok((AcceptedApiStream::Tcp(stream), info))
            }
            ListenerSocket::Unix { listener, .. } => {
                let (stream, _) = listener.accept().await?;
                let uid = stream.peer_cred().ok().map(|client| client.uid());
                let info = ApiConnectionInfo {
                    local: None,
                    exposure,
                    peer: ApiPeer::Unix { uid },
                };
                Ok((AcceptedApiStream::Unix(stream), info))
            }
        }
    }
}

/// The path of a Unix socket file, which is removed on drop.
#[derive(Debug)]
struct SocketFile(PathBuf);

impl Drop for SocketFile {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_file(&self.0) {
            tracing::debug!(path = %self.0.display(), %error, "the socket file is gone already");
        }
    }
}

/// An error from binding an API address, with a suggested fix.
#[derive(Debug, thiserror::Error)]
#[error("{}{addr}: {problem}", if addr.starts_with("--") { "" } else { "--http " })]
pub struct BindError {
    /// The address as given in `--http`, or another flag with its value.
    pub addr: String,
    /// A description of the problem and how to fix it.
    pub problem: String,
}

/// Binds a listener to each address.
///
/// # Errors
/// Fails at the first address that cannot be bound, and releases those already bound.
pub async fn bind(addrs: &[HttpAddr]) -> Result<Vec<Listener>, BindError> {
    let mut listeners = Vec::with_capacity(addrs.len());
    for addr in addrs {
        let socket = match addr {
            HttpAddr::Tcp(addr) => bind_tcp(*addr).await.map_err(|problem| BindError {
                addr: addr.to_string(),
                problem,
            })?,
            HttpAddr::Unix(path) => bind_unix(path).await.map_err(|problem| BindError {
                addr: format!("unix:{}", path.display()),
                problem,
            })?,
        };

        let exposure = if addr.is_exposed() {
            ListenerExposure::Exposed
        } else {
            ListenerExposure::Local
        };
        listeners.push(Listener(socket, exposure));
    }
    Ok(listeners)
}

/// Binds the listener of `--metrics`.
pub(crate) async fn bind_metrics(addr: SocketAddr) -> Result<Listener, BindError> {
    let socket = bind_tcp(addr)
        .await
        .map_err(|problem| metrics_error(addr, &problem))?;
    Ok(Listener(socket, ListenerExposure::MetricsOnly))
}

/// Checks that the address of `--metrics` can be bound, without keeping it.
pub fn try_bind_metrics(addr: SocketAddr) -> Result<(), BindError> {
    try_bind(&[HttpAddr::Tcp(addr)]).map_err(|error| metrics_error(addr, &error.problem))
}

fn metrics_error(addr: SocketAddr, problem: &str) -> BindError {
    BindError {
        addr: format!("--metrics {addr}"),
        problem: problem.replace("--http", "--metrics"),
    }
}

/// Checks that the TCP addresses can be bound, without keeping them. Unix sockets are skipped, because their directory
/// may not exist until the agent starts.
///
/// # Errors
/// Fails at the first address that cannot be bound.
pub fn try_bind(addrs: &[HttpAddr]) -> Result<(), BindError> {
    for addr in addrs {
        if let HttpAddr::Tcp(addr) = addr {
            let free = sockets::try_bind_socket(*addr, Type::STREAM);
            free.map_err(|error| BindError {
                addr: addr.to_string(),
                problem: describe_bind_error(error),
            })?;
        }
    }
    Ok(())
}

fn describe_bind_error(error: io::Error) -> String {
    let known = [
        (
            io::ErrorKind::AddrInUse,
            "address in use, possibly by another agent: choose another --http",
        ),
        (
            io::ErrorKind::AddrNotAvailable,
            "this host has no such address: choose another --http",
        ),
        (
            io::ErrorKind::PermissionDenied,
            "not permitted: choose a port above 1023",
        ),
    ];
    message_for_error_kind(&error, known)
}

async fn bind_tcp(addr: SocketAddr) -> Result<ListenerSocket, String> {
    let listener = TcpListener::bind(addr).await.map_err(describe_bind_error)?;
    let bound = listener.local_addr().map_err(describe_bind_error)?;
    Ok(ListenerSocket::Tcp {
        listener,
        addr: bound,
    })
}

/// Binds a Unix socket at a temporary path and renames it, so that it appears with the right mode and atomically
/// replaces a stale socket file.
async fn bind_unix(path: &Path) -> Result<ListenerSocket, String> {
    require_free(path).await?;

    let temporary = atomic_file::temporary_path(path);
    let error = match bind_and_rename(&temporary, path) {
        Ok(socket) => return Ok(socket),
        Err(error) => error,
    };

    // Remove the temporary socket file, if it was created.
    fs::remove_file(&temporary).ok();

    let known = [
        (
            io::ErrorKind::NotFound,
            "no such directory: create it, or choose another --http",
        ),
        (
            io::ErrorKind::PermissionDenied,
            "not permitted to create a socket there: choose another --http",
        ),
    ];
    Err(message_for_error_kind(&error, known))
}

/// Returns the message in `known` for this kind of error, or else the operating system's message.
fn message_for_error_kind<const N: usize>(
    error: &io::Error,
    known: [(io::ErrorKind, &str); N],
) -> String {
    let found = known.iter().find(|(kind, _)| *kind == error.kind());
    found.map_or_else(|| error.to_string(), |(_, text)| (*text).to_owned())
}

fn bind_and_rename(temporary: &Path, path: &Path) -> io::Result<ListenerSocket> {
    let removed = fs::remove_file(temporary);
    if let Err(error) = removed
        && error.kind() != io::ErrorKind::NotFound
    {
        return Err(error);
    }

    let listener = UnixListener::bind(temporary)?;
    fs::set_permissions(temporary, fs::Permissions::from_mode(SOCKET_MODE))?;
    fs::rename(temporary, path)?;
    Ok(ListenerSocket::Unix {
        listener,
        file: SocketFile(path.to_owned()),
    })
}

/// Checks that `path` is safe to replace: it either does not exist or is a socket on which no process listens.
async fn require_free(path: &Path) -> Result<(), String> {
    // Any error passes, not only a missing file. A directory that cannot be used makes the bind fail instead.
    let Ok(found) = fs::symlink_metadata(path) else {
        return Ok(());
    };
    if !found.file_type().is_socket() {
        return Err("the path exists and is not a socket: choose another --http".to_owned());
    }

    match UnixStream::connect(path).await {
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => Ok(()),
        Err(error) => Err(format!(
            "cannot check whether the existing socket is in use: {error}; choose another --http"
        )),
        Ok(_) => Err(
            "address in use: another agent is listening there; choose another --http".to_owned(),
        ),
    }
}
