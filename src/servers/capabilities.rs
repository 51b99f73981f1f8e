//! Defines the operations that only some kinds of server support, apart from [snapshots](super::snapshots).
//!
//! The operator asks for a capability instead of testing the kind. These traits are private, unlike the released `Driver`.

use std::{
    collections::BTreeMap,
    ffi::OsString,
    fmt::Debug,
    io,
    path::{Path, PathBuf},
};

use chronik_core::{node::Endpoints, shared_state::server_start::CopyDoubt};
use chronik_rules::{
    certificate::PlainPeerCause,
    defrag::Database,
    launch::Obstacle,
    planner::{HashRequest, Hashes},
};
use futures_util::future::BoxFuture;

use super::{
    client::tls::TlsFiles,
    driver::{
        Identity, ServerChangeFuture, ServerDataDirs, ServerMember, ServerPollResult,
        ServerRequestError,
    },
    health_check_results::WriteCheck,
};

/// Reclaims the unused space in the local server's database.
pub trait Defrag: Debug + Send + Sync {
    fn read(&self) -> BoxFuture<'_, Result<Database, ServerRequestError>>;

    /// Defragments the running server, which pauses meanwhile.
    fn defragment(&self) -> ServerChangeFuture<'_>;

    /// Prepares to defragment the data in `dir`, which belongs to the command `server`. Blocks, but is cheap to repeat.
    fn prepare_offline(&self, server: &[OsString], dir: &Path) -> io::Result<OfflineDefrag>;

    /// Clears the alarms about space, including those of former members, and no others. Returns true if there were any.
    fn clear_alarm(&self) -> BoxFuture<'_, Result<bool, ServerRequestError>>;

    /// Returns the alarm in `poll`, with the fix that applies with `--auto-defrag`.
    fn describe_alarm(&self, poll: &ServerPollResult) -> Option<WriteCheck>;
}

/// A defragmentation that begins when it is awaited. The server must have stopped by then.
pub type OfflineDefrag = BoxFuture<'static, Result<(), String>>;

/// Inspects the other members of the local server's cluster, without their agents.
pub trait PeerInspection: Debug + Send + Sync {
    /// Returns the cluster id and the members that the server of `voter` reports. The local server need not run.
    /// `server` is its command, whose peer certificate is used if the agent's is not accepted.
    fn members_at<'a>(
        &'a self,
        voter: &'a Endpoints,
        server: &'a [OsString],
    ) -> BoxFuture<'a, Option<(String, Vec<ServerMember>)>>;

    /// Returns the identity of the server at the client port `address`. That may be a stranger's, so no password is sent.
    /// A server that requires one is identified only by the `known` ids.
    fn identity_at<'a>(
        &'a self,
        address: &'a str,
        known: &'a [chronik_core::bootstrap::ServerId],
    ) -> BoxFuture<'a, Option<Identity>>;

    /// Returns true if the server of `voter` accepts the connection, but no TLS session with `files`.
    fn rejects_certificate<'a>(
        &'a self,
        voter: &'a Endpoints,
        files: &'a TlsFiles,
    ) -> BoxFuture<'a, bool>;

    /// Returns the name and endpoints of each member that the stopped server's data lists; none if it is unreadable.
    fn stored_members(&self, dirs: &ServerDataDirs) -> Vec<(String, Endpoints)>;

    /// Hashes the data of the `local` member, whose size is `data_bytes`, and then that of the requested ones.
    fn hashes(
        &self,
        request: HashRequest,
        local: Identity,
        data_bytes: u64,
    ) -> BoxFuture<'static, Result<Hashes, ServerRequestError>>;
}

/// A server whose client and peer ports `exec` configures for TLS. It loads a renewed certificate by itself.
pub trait ManagedTls: Debug + Send + Sync {
    /// Returns the `HOST:PORT` at which the server with these endpoints accepts its peers.
    fn peer_address<'a>(&self, endpoints: &'a Endpoints) -> Option<&'a str>;

    /// Returns the schemes with which `member` must start, after moving it to TLS if that is safe.
    fn settle_schemes<'a>(&'a self, member: &'a StartingMember<'a>) -> BoxFuture<'a, PeerSchemes>;

    /// Returns whether the server has started without serving its plain clients; `None` if that is not known yet.
    fn has_lost_plain_clients(&self) -> BoxFuture<'_, Option<bool>>;
}

/// A member that is about to start.
pub struct StartingMember<'a> {
    pub dirs: &'a ServerDataDirs,
    pub endpoints: &'a Endpoints,
    /// The voters of the existing cluster, if there is one.
    pub voters: &'a [Endpoints],
    pub files: &'a TlsFiles,
    pub allows_plain: bool,
}

#[derive(Default)]
pub struct PeerSchemes {
    /// Set if the member's own port is plain.
    pub plain: Option<PlainPeerCause>,
    /// For a joining member, which must repeat the member list exactly: the scheme of each `HOST:PORT`.
    pub listed: BTreeMap<String, String>,
}

/// Checks a start against the server's version, its data and the other voters. One instance serves one wait of `exec`.
pub trait StartGuard: Debug + Send + Sync {
    /// Returns what must be done just before the start, or why the server must not start. It writes nothing.
    fn check<'a>(
        &'a self,
        start: &'a ServerStart<'a>,
    ) -> BoxFuture<'a, Result<Option<Box<dyn StartStep>>, StartVeto>>;

    /// Returns why the agent cannot work with the local server, and the way out, if one runs that is too old.
    fn unsupported_server(&self) -> BoxFuture<'_, Option<String>>;

    /// Waits until the server, which has started, must stop again. Returns the reason.
    fn objection(&self) -> BoxFuture<'_, String>;

    /// Returns what is known about the server, which has started.
    fn facts(&self) -> ServerFacts;

    /// Returns true if the server that `command` starts is stopped with SIGKILL, because its own shutdown loses data.
    fn is_stopped_by_kill(&self, command: &[OsString]) -> bool;

    /// Returns true if `command` and the generated files have the settings that `--auto-replace` relies on.
    fn has_replacement_settings(
        &self,
        command: &std::process::Command,
        outputs: &[PathBuf],
    ) -> bool;
}

/// What a [`StartGuard`] has found out about the running server.
#[derive(Debug, Clone, Default)]
pub struct ServerFacts {
    /// True if this process has started without the list of voters.
    pub is_joining: bool,
    /// Why its copy of the data does not count, or cannot be compared with the others.
    pub copy_doubt: Option<CopyDoubt>,
    /// True if it has long stopped answering, while the others work.
    pub is_hung: bool,
    /// True if it holds schemas, which a restart loses.
    pub has_schemas: bool,
}

/// Why a server must not start although the bootstrap decision allows it.
#[derive(Debug, Clone)]
pub enum StartVeto {
    Wait(Obstacle),
    /// The server cannot rejoin on its data, and this evidence shows that the cluster can do without that.
    Stranded(String),
}

impl From<Obstacle> for StartVeto {
    fn from(obstacle: Obstacle) -> Self {
        Self::Wait(obstacle)
    }
}

/// A start that the bootstrap decision allows.
#[derive(Debug)]
pub struct ServerStart<'a> {
    /// The directory whose state `exec` reports.
    pub dir: &'a Path,
    pub command: &'a [OsString],
    /// The generated configuration files, and the values of `--set`.
    pub outputs: &'a [PathBuf],
    pub set: &'a [(String, String)],
    /// The values of `--env`.
    pub env: &'a [(String, String)],
    /// The local server's member number.
    pub me: u16,
    /// The voters, by member number.
    pub voters: BTreeMap<u16, Endpoints>,
    /// True if the server has no data, and its cluster has not formed yet.
    pub is_first: bool,
    /// True if the server has no data, and joins a cluster that it did not found.
    pub is_joining: bool,
    /// True if the agent runs with `--auto-replace`.
    pub has_auto_replace: bool,
}

/// Prepares the data directory once the start is certain.
pub trait StartStep: Send {
    /// Changes the server's command for this start alone.
    fn configure(&self, _command: &mut std::process::Command) {}

    /// Returns the work that must continue beside the running server.
    fn run(self: Box<Self>) -> io::Result<BoxFuture<'static, ()>>;
}
