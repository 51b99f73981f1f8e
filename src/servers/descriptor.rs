//! Defines the descriptor, which tells the rest of the agent everything that is specific to one kind of server.

use std::{ffi::OsString, io, net::SocketAddr, path::Path, sync::Arc};

use chronik_core::{node::Endpoints, signing::NodeKey};

use super::{
    admin_credential,
    capabilities::{Defrag, ManagedTls, PeerInspection, StartGuard},
    client::{tls::TlsFiles, url::Url},
    driver::{Driver, ServerDataDirs},
    error::Fault,
    kind::{DefaultEndpoint, LogDirSettings, Recovery},
    launch::built_in_template::BuiltInTemplate,
    snapshots::Snapshots,
};

/// Describes one kind of server. `A` is the type of the address in `--server KIND=ADDRESS`.
pub(super) struct Descriptor<A> {
    pub(super) properties: Properties,
    pub(super) address: AddressSyntax<A>,
    pub(super) capabilities: Capabilities<A>,
    pub(super) new_driver: NewDriver<A>,
}

/// Creates a driver from the server's address, the endpoints that the agent advertises, the TLS and credential files,
/// and the agent's key.
type NewDriver<A> = fn(&A, &Endpoints, &TlsFiles, Option<&NodeKey>) -> Box<dyn Driver>;

/// Like [`NewDriver`], for the server's snapshots. Returns `None` if it has none.
type NewSnapshots<A> = fn(&A, &Endpoints, &TlsFiles) -> Option<Arc<dyn Snapshots>>;

/// Creates a capability from the server's address and the TLS and credential files. It must not do any I/O.
type NewCapability<A, T> = fn(A, TlsFiles) -> Arc<T>;

/// The constructors of the optional operations that a kind of server supports.
pub(super) struct Capabilities<A> {
    pub(super) snapshots: NewSnapshots<A>,
    pub(super) defrag: Option<NewCapability<A, dyn Defrag>>,
    pub(super) managed_tls: Option<NewCapability<A, dyn ManagedTls>>,
    pub(super) peer_inspection: Option<NewCapability<A, dyn PeerInspection>>,
    pub(super) start_guard: Option<NewCapability<A, dyn StartGuard>>,
}

impl<A> Capabilities<A> {
    pub(super) const NONE: Self = Self {
        snapshots: |_, _, _| None,
        defrag: None,
        managed_tls: None,
        peer_inspection: None,
        start_guard: None,
    };
}

/// The part of a `Descriptor` that does not depend on the server's address.
#[derive(Debug)]
pub struct Properties {
    /// The name in `--server`. It is part of stored server ids, so it must never change.
    pub(super) name: &'static str,
    /// The product name and the supported versions.
    pub(super) description: &'static str,
    /// The endpoints that the agent advertises for this kind of server. Members identify each other by the first one.
    pub endpoints: &'static [DefaultEndpoint],
    /// The address at which the server is queried if `--server` gives none.
    pub default_url: Option<&'static str>,
    /// The settings that locate the server's data; `None` if that data does not record the server's identity.
    pub data: Option<LogDirSettings>,
    /// True if the server is configured to use, as its member name, the server id that `exec` stores in its data
    /// directory. Agents can then use a member's name directly as its server id.
    pub is_named_by_exec: bool,
    /// True if a server joins the cluster simply by starting, with no explicit membership change. A removed server
    /// rejoins in the same way.
    pub takes_place_itself: bool,
    /// True if each server holds data that no other server takes over, so it is better to wait for a failed server than
    /// to replace it.
    pub is_missed: bool,
    /// How a member can recover from quorum loss by continuing as the only member with its own data; `None` if that is
    /// not supported.
    pub recovery_method: Option<Recovery>,
    /// Checks that the file given by `--server-secret-file` is readable and has the format that this server needs.
    pub(super) check_secret: fn(&Path) -> Result<(), Fault>,
    /// True if a poll of this kind of server need not say who the leader is or which members are up. The agents then
    /// use what they know about each other's servers.
    pub is_status_optional: bool,
    /// True if the driver's placement is pinned, so that a replacement gets the number of the old member.
    pub has_pinned_data: bool,
    /// True if the server reads its peers' addresses only at startup, so that it must restart when one has moved.
    pub reads_peers_once: bool,
    pub recovery: RecoveryProperties,
    /// True if every voter holds all the data.
    pub is_fully_replicated: bool,
    /// True if `exec` restarts the server without its agent, unless `--agent-timeout` says otherwise.
    pub restarts_without_agent: bool,
    /// True if a server that rejects the agent's login is known to serve its clients.
    pub serves_if_login_refused: bool,
    /// How `clone detach` gives copied data a new identity; `None` if the server has no tool for that.
    pub detach: Option<Detach>,
    /// The subdirectory of the usual data directory in which a distribution's own service keeps its data.
    pub package_subdir: Option<&'static str>,
    /// The templates that `exec` renders if the user gives no `--template`.
    pub templates: &'static [BuiltInTemplate],
    /// How `demo --server` runs this server; `None` if it cannot.
    pub demo: Option<Demo>,
}

/// What `voters recover` can rely on.
#[derive(Debug)]
pub struct RecoveryProperties {
    /// How to make a cluster from a learner's data, if `voters recover` cannot.
    pub learner_restore: Option<&'static str>,
    /// True if polls and the stopped server's data both show its committed index.
    pub has_committed_index: bool,
    /// True if `voters recover` can make a new cluster from the local data, without a backup store.
    pub works_without_store: bool,
}

impl Properties {
    /// Creates the properties of a server that has no endpoints, templates or demo, and accepts any one-line secret.
    pub(super) const fn new(name: &'static str, description: &'static str) -> Self {
        Self {
            name,
            description,
            endpoints: &[],
            default_url: None,
            data: None,
            is_named_by_exec: false,
            takes_place_itself: false,
            is_missed: false,
            recovery_method: None,
            check_secret: |path| admin_credential::read(path).map(drop),
            is_status_optional: false,
            has_pinned_data: false,
            reads_peers_once: false,
            recovery: RecoveryProperties {
                learner_restore: None,
                has_committed_index: false,
                works_without_store: false,
            },
            is_fully_replicated: false,
            restarts_without_agent: false,
            serves_if_login_refused: false,
            detach: None,
            package_subdir: None,
            templates: &[],
            demo: None,
        }
    }
}

/// The steps that make a new cluster of one member from copied data. The copy is moved aside between them, and each can be
/// repeated after a crash.
#[derive(Debug, Clone, Copy)]
pub struct Detach {
    /// Writes the new data beside the copy, given the agent's endpoints and the server's command.
    pub prepare: fn(&ServerDataDirs, &Endpoints, &[OsString]) -> io::Result<()>,
    /// Moves the new data into place.
    pub install: fn(&ServerDataDirs) -> io::Result<()>,
}

/// The functions that handle the address in `--server KIND=ADDRESS`.
pub(super) struct AddressSyntax<A> {
    /// Parses the address. The error message is worded to follow the flag's value.
    pub(super) parse: fn(&str) -> Result<A, String>,
    /// Formats the address so that `parse` accepts it.
    pub(super) format: fn(&A) -> String,
    /// Returns true if the agent connects to this address over TLS.
    pub(super) uses_tls: fn(&A) -> bool,
    /// Checks that any local files named by the address are usable.
    pub(super) check: fn(&A) -> Result<(), String>,
}

impl AddressSyntax<Url> {
    /// The syntax `SCHEME://HOST:PORT`.
    pub(super) const fn url(parse: fn(&str) -> Result<Url, String>) -> Self {
        Self {
            parse,
            format: Url::to_string,
            uses_tls: |url| url.is_secure,
            check: |_| Ok(()),
        }
    }

    /// The syntax `HOST:PORT`, which has a scheme only for TLS.
    pub(super) const fn host_port(parse: fn(&str) -> Result<Url, String>) -> Self {
        Self {
            format: |url| {
                if url.is_secure {
                    url.to_string()
                } else {
                    url.authority()
                }
            },
            ..Self::url(parse)
        }
    }
}

/// Describes how `demo --server` runs a server next to each agent.
#[derive(Debug)]
pub struct Demo {
    /// The server's executable, which must be in `PATH`.
    pub program: &'static str,
    /// Returns the agent's `--server` and `--endpoint` flags.
    pub agent_flags: fn(DemoAddresses) -> Vec<String>,
    /// Returns the server's arguments for the given data directory. `exec` adds the cluster settings.
    pub arguments: fn(DemoAddresses, &Path) -> Vec<OsString>,
}

/// The loopback addresses that the demo reserves for one server.
#[derive(Debug, Clone, Copy)]
pub struct DemoAddresses {
    pub client: SocketAddr,
    pub peer: SocketAddr,
}
