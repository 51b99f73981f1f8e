//! Defines the driver interface, through which the agent inspects, queries and reconfigures one kind of server.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsString,
    fmt, io,
    path::{Path, PathBuf},
    time::Duration,
};

use chronik_core::{
    bootstrap::{Cluster, ClusterId, InitialConfig, ServerId},
    membership::Membership,
    node::Endpoints,
    server_version::MinorVersion,
    string_enum::StringEnum as _,
};
use chronik_rules::admission::{self, Placement};
use futures_util::future::BoxFuture;

pub(super) use super::error::{Fault, ServerRequestError};
use super::{
    health_check_results::{DatabaseUsage, MemberHealth, Replication, WriteCheck},
    kind::Kind,
    running_settings::{RunningSettings, SettingsFuture},
};

/// The agent's interface to its local server. There is one implementation for each kind of server.
pub trait Driver: fmt::Debug + Send + Sync {
    /// Returns the kind of server that this driver handles.
    fn kind(&self) -> Kind;

    /// Returns where the server is queried: a URL, or the hooks directory.
    fn place(&self) -> String;

    /// Names the local server in messages.
    fn label(&self) -> String {
        format!("{} at {}", self.kind().word(), self.place())
    }

    /// Describes a failed request to the local server, with its fix.
    fn explain(&self, error: &ServerRequestError) -> String {
        format!("{} at {error}", self.kind().word())
    }

    /// Reads the server's identity from a data directory, without modifying it. Returns `None` if the server itself
    /// would consider the directory to have no data.
    ///
    /// # Errors
    /// Fails if there is data but it does not identify its server.
    fn look(&self, place: &ServerDataDirs) -> Result<Option<Identity>, DataError>;

    /// Returns a directory whose modification shows that the server has started to take part in a cluster. The server
    /// must write or replace it just before it first does so, and not earlier. `exec` watches it to tell a start that
    /// wrote nothing from a loss of data.
    fn first_filled(&self, place: &ServerDataDirs) -> PathBuf {
        place.dir.clone()
    }

    /// Returns the index of the last log entry in a data directory, which is used to detect a restore from backup;
    /// `None` if the data does not record it.
    ///
    /// # Errors
    /// Fails if the log cannot be read.
    fn last_entry(&self, _: &ServerDataDirs) -> Result<Option<u64>, DataError> {
        Ok(None)
    }

    /// Returns the files of an already initialised server that need updated member addresses, each with its new
    /// contents. The server then listens on the address that its agent now advertises, and finds the other members at
    /// theirs.
    ///
    /// `voters` maps member numbers to their current endpoints, and `configuration` lists the server's configuration
    /// files. The result is empty for servers that are given the addresses on every start.
    ///
    /// # Errors
    /// Fails if the files cannot be read.
    fn readdressed(
        &self,
        _configuration: &[PathBuf],
        _voters: &BTreeMap<u16, Endpoints>,
    ) -> Result<Vec<(PathBuf, String)>, DataError> {
        Ok(Vec::new())
    }

    /// Returns the cluster identifiers that this kind of server could report if it was bootstrapped from
    /// `initial_config`. The agent uses them to check that a server belongs to its cluster. There can be several,
    /// because the founders' addresses can be written in several ways. The list is empty if the identifier cannot be
    /// computed.
    fn founded_as(&self, initial_config: &InitialConfig) -> Vec<String>;

    /// Returns the cluster id with which `exec` last configured the server, if the server's data refers to that id, so
    /// that an adoption must keep it. `generated` lists the files that `exec` writes.
    fn configured_cluster(&self, _generated: &[PathBuf]) -> Option<ClusterId> {
        None
    }

    /// Returns the extra values that the server's configuration template needs in addition to the bootstrap decision.
    ///
    /// # Errors
    /// Fails if the file given by `--server-secret-file` is unusable.
    fn values(&self) -> Result<Vec<(&'static str, String)>, ServerRequestError> {
        Ok(Vec::new())
    }

    /// Reads the names and settings that the servers of an adopted cluster must be started with. Templates get them as
    /// `running`. Returns within two seconds.
    fn running_settings<'a>(&'a self, _: &'a ServerPollResult) -> SettingsFuture<'a> {
        Box::pin(std::future::ready(Ok(RunningSettings::default())))
    }

    /// Checks, without changing anything, that the agents could replace this server, whose agent announces `own`. The
    /// error names the setting and the fix. Returns within two seconds.
    fn check_adoption<'a>(
        &'a self,
        _: &'a ServerPollResult,
        _own: &'a Endpoints,
    ) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// Returns the reason why a server without data must not start yet; `None` if it may start. The arguments are the
    /// endpoints of the servers that should already be running, and the current Unix time in milliseconds. Returns
    /// within two seconds.
    fn lacks<'a>(&'a self, _: &'a [Endpoints], _: u64) -> StartBlockerFuture<'a> {
        Box::pin(std::future::ready(None))
    }

    /// Returns the reason why `command` must not yet start a server on the data in `dir`; `None` if it may. Returns
    /// within two seconds.
    fn restart_blocker<'a>(
        &'a self,
        _dir: &'a Path,
        _command: &'a [OsString],
        _voters: &'a [Endpoints],
    ) -> StartBlockerFuture<'a> {
        Box::pin(std::future::ready(None))
    }

    /// Receives the recorded voters and the agents before each poll, for servers that keep no member list themselves.
    fn observe_agents(&self, _: Option<&Cluster>, _: &Membership) {}

    /// Polls the local server for its state, and limits the size of the response. Returns within four seconds, except
    /// for hooks and `--server api`.
    fn ask(&self) -> ServerPollFuture<'_>;

    /// Polls the local server like [`Self::ask`]. If the server cannot report its cluster id, the driver may infer it
    /// from the server ids that the agents have reported.
    fn ask_among<'a>(&'a self, _known: &'a [ServerId]) -> ServerPollFuture<'a> {
        self.ask()
    }

    /// Returns the identity that a running server announces before login, if it shows that `exec` started the server
    /// in some cluster. It is used when [`Self::ask`] is rejected. Returns within two seconds.
    fn announced_identity(&self) -> BoxFuture<'_, Option<Identity>> {
        Box::pin(std::future::ready(None))
    }

    /// Returns the user name that the agent logs in with, which the server's configuration must list; `None` if no such
    /// user is needed.
    fn user(&self) -> Option<String> {
        None
    }

    /// Corrects the member names in a poll result, for servers that sometimes list a member under an internal id
    /// instead of its usual name. The iterator yields the server ids that the agents know. The default does nothing.
    fn recognise(&self, _: &mut ServerPollResult, _: &mut dyn Iterator<Item = &ServerId>) {}

    /// Returns which membership changes this kind of server supports; `None` if the driver cannot change the
    /// membership.
    fn ability(&self) -> Option<admission::ReconfigCapabilities> {
        None
    }

    /// Returns true if a new server adds itself when it starts, so that [`MemberChange::Admit`] is never needed.
    fn joins_itself(&self) -> bool {
        self.kind().properties().takes_place_itself
    }

    /// Makes the running server continue as the only member, keeping its data, to recover from quorum loss. Returns
    /// within six seconds.
    fn go_alone(&self) -> ServerChangeFuture<'_> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// Returns the ids of the members in `poll` that are currently up, as seen from this host. By default this relies
    /// on what the server reported; a driver may probe the members itself. Returns within two seconds.
    fn sight<'a>(&'a self, poll: &'a ServerPollResult) -> UpMembersFuture<'a> {
        let up = poll
            .members
            .iter()
            .filter(|member| member.is_up == Some(true));
        Box::pin(std::future::ready(
            up.map(|member| member.member.clone()).collect(),
        ))
    }

    /// Classifies each member of `poll` as up, down or unknown. Returns within two seconds.
    ///
    /// The default treats every member that [`Self::sight`] does not return as down. Override it if a check can be
    /// inconclusive.
    fn probe<'a>(&'a self, poll: &'a ServerPollResult) -> BoxFuture<'a, MemberHealth> {
        Box::pin(async {
            MemberHealth {
                up: self.sight(poll).await,
                ..MemberHealth::default()
            }
        })
    }

    /// Checks whether writes commit, without changing any application data. The leader's agent calls this at every
    /// poll, and the other voters' agents only while the cluster has a problem. Returns within three seconds.
    fn check_writes<'a>(&'a self, _: &'a ServerPollResult) -> BoxFuture<'a, WriteCheck> {
        Box::pin(std::future::ready(WriteCheck::Unknown))
    }

    /// Returns, by member id, whether each member currently answers the replication of the local server, which must be
    /// the leader. Members about which the leader gives no account are omitted. Returns within 1.5 seconds.
    fn acknowledgements<'a>(
        &'a self,
        _: &'a ServerPollResult,
    ) -> BoxFuture<'a, BTreeMap<String, bool>> {
        Box::pin(std::future::ready(BTreeMap::new()))
    }

    /// Returns the version at which the cluster operates, if its members agree on one. Returns within two seconds.
    fn cluster_version(&self) -> BoxFuture<'_, Option<MinorVersion>> {
        Box::pin(std::future::ready(None))
    }

    /// Returns the local server's progress at the time of `poll`, which is the last one.
    fn applied(&self, poll: &ServerPollResult) -> Option<u64> {
        poll.index
    }

    /// Returns true if the server can work although a poll names no leader.
    fn is_leader_optional(&self) -> bool {
        false
    }

    /// Returns true if [`Self::applied`] is a position in one shared log, so that a working member always
    /// reaches the leader's value within seconds.
    fn has_comparable_index(&self) -> bool {
        false
    }

    /// Returns a number that changes with the application data, as of the last poll. A driver whose
    /// [`Self::check_writes`] advances the log index must provide it, so that an idle cluster stays quiet.
    fn data_version(&self) -> Option<u64> {
        None
    }

    /// Returns the least disk space that a new member needs, as of the last poll; `None` if it is unknown.
    fn data_bytes(&self) -> Option<u64> {
        None
    }

    /// Returns how close the local database is to the size at which the server refuses writes.
    fn quota_usage(&self) -> BoxFuture<'_, Option<DatabaseUsage>> {
        Box::pin(std::future::ready(None))
    }

    /// Reports, without changing anything, which members hold the application data and which of them are current.
    /// Returns within four seconds.
    ///
    /// No member is removed while this fails, and no running member while a replica is pending. The default suits
    /// servers whose voters all hold all the data.
    fn placement<'a>(
        &'a self,
        _: &'a ServerPollResult,
    ) -> BoxFuture<'a, Result<Placement, ServerRequestError>> {
        Box::pin(std::future::ready(Ok(Placement::default())))
    }

    /// Returns true if the last poll showed that the result of [`Self::placement`] has changed.
    fn is_placement_stale(&self) -> bool {
        false
    }

    /// Reports whether [`Self::placement`] finds all replicas.
    fn replication<'a>(
        &'a self,
        poll: &'a ServerPollResult,
    ) -> BoxFuture<'a, Result<Replication, ServerRequestError>> {
        Box::pin(async {
            match self.placement(poll).await?.pending {
                Some(reason) => Ok(Replication::Pending(reason)),
                None => Ok(Replication::Complete),
            }
        })
    }

    /// Starts to restore missing replicas. The leader's agent calls this repeatedly while replication is pending, so it
    /// must be idempotent and work from the server's current state alone. Returns within six seconds.
    fn restore_replicas<'a>(&'a self, _: &'a ServerPollResult) -> ServerChangeFuture<'a> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// Transfers leadership to another member, as a remedy for a leader that keeps refusing a membership change
    /// although all members are up. Returns `None` if a transfer would not help with this kind of server or this
    /// `refusal`. The future completes within six seconds.
    fn clear_stuck_leader<'a>(
        &'a self,
        _: &'a ServerPollResult,
        _refusal: &ServerRequestError,
    ) -> Option<ServerChangeFuture<'a>> {
        None
    }

    /// Asks the leader to hand its leadership to the local server, or at least to step down. A follower's agent calls
    /// this if a change is due and the leader has no agent. Returns `None` if this kind of server has no safe way to do
    /// so. The future completes within six seconds.
    fn request_leadership<'a>(&'a self, _: &'a ServerPollResult) -> Option<ServerChangeFuture<'a>> {
        None
    }

    /// Transfers the local server's leadership before it is stopped, to the member `successor` if the server lets the
    /// caller choose. Returns `None` if this kind of server cannot. Nothing happens unless the future is awaited.
    fn hand_over<'a>(
        &'a self,
        _: &'a ServerPollResult,
        _successor: &'a str,
    ) -> Option<ServerChangeFuture<'a>> {
        None
    }

    /// Returns true if [`Self::probe`] and [`Self::change`] are correct and safe through a server that is not the
    /// leader, even if two agents act at once.
    fn forwards_changes(&self) -> bool {
        false
    }

    /// Returns true if [`MemberChange::Move`] works for a voter. If not, a voter that has moved is replaced.
    fn can_move_voter(&self) -> bool {
        true
    }

    /// Returns true if [`MemberChange::Move`] works for a learner. If not, the learner must be removed and added again.
    fn can_move_learner(&self, _: &ServerPollResult) -> bool {
        true
    }

    /// Applies one membership change through the local server, which must be the leader unless
    /// [`Self::forwards_changes`] is true. If `on_version` is set, the change is applied only if the cluster
    /// configuration still has that version. Returns within six seconds, except that Chronik may take
    /// about 36, and that hooks and `--server api` follow `--server-timeout`.
    fn change<'a>(
        &'a self,
        change: &'a MemberChange,
        on_version: Option<u64>,
    ) -> ServerChangeFuture<'a>;

    /// Returns the peer address that the local server has for the member `number`, if it is the leader and its polls
    /// list no addresses.
    fn listed_address(&self, _number: u16) -> Option<String> {
        None
    }

    /// Prepares the cluster for an empty server at `endpoints` that takes over the member `number`.
    fn prepare_takeover<'a>(
        &'a self,
        _number: u16,
        _endpoints: &'a Endpoints,
    ) -> ServerChangeFuture<'a> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// Returns what a restart of the local server costs even if all others are healthy, as of the last poll. A maintenance
    /// turn then needs consent.
    fn restart_cost(&self) -> Option<&'static str> {
        None
    }

    /// Returns true if the servers' versions let `--auto-replace` restart the local one, as of the last poll.
    fn allows_automatic_restart(&self) -> bool {
        false
    }

    /// Receives, before each poll, the id of the data that this host has last reported.
    fn observe_local_id(&self, _id: Option<&ServerId>) {}

    /// Applies a removal like [`Self::change`], which may refuse to give up the only copy of any data. This one is called
    /// instead if that data is already lost, or if an operator has accepted its loss.
    fn change_with_data_loss<'a>(
        &'a self,
        change: &'a MemberChange,
        on_version: Option<u64>,
    ) -> ServerChangeFuture<'a> {
        self.change(change, on_version)
    }
}

/// Timeout for one poll of the local server, including all its requests. A local server responds within milliseconds,
/// or up to a second if it is waiting for its disk.
pub(super) const SERVER_POLL_TIMEOUT: Duration = Duration::from_secs(4);

/// Timeout for probing all members concurrently. A member whose host is down never responds.
pub(super) const PROBE_TIMEOUT: Duration = Duration::from_millis(1_500);
/// Timeout for one membership change. etcd gives up on its own after seven seconds; other servers are given only as
/// long as they need to elect a new leader.
pub(super) const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);

/// A future that resolves to the result of polling the local server.
pub type ServerPollFuture<'a> = BoxFuture<'a, Result<ServerPollResult, ServerRequestError>>;

/// A future that resolves to the ids of the members that are up.
pub type UpMembersFuture<'a> = BoxFuture<'a, BTreeSet<String>>;

/// A future that resolves to the reason, if any, why a server must not start yet.
pub type StartBlockerFuture<'a> = BoxFuture<'a, Option<String>>;

/// A future that completes when a change to the server has succeeded or failed.
pub type ServerChangeFuture<'a> = BoxFuture<'a, Result<(), ServerRequestError>>;

/// A single change to the membership of the server's cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MemberChange {
    /// Adds a new member. The joining server is started afterwards.
    Admit {
        /// The joining server's human-readable name.
        name: String,
        /// The joining server's peer address, `HOST:PORT`.
        address: String,
        /// All endpoints that the joining server's agent advertises.
        endpoints: Endpoints,
        /// The joining server's numeric id, if this kind of server uses them.
        number: Option<u16>,
        /// True if the member joins directly as a voter. Always false for servers that support learners.
        votes: bool,
    },
    /// Promotes a learner to a voter.
    Promote {
        /// The server's id for the member to promote.
        member: String,
    },
    /// Removes a member from the cluster configuration.
    Remove {
        /// The server's id for the member to remove.
        member: String,
        /// Other failed members, which may be removed as well if the server cannot forget one down member without
        /// forgetting all of them.
        gone: BTreeSet<String>,
    },
    /// Atomically removes a voter and promotes a learner. Only some servers support this.
    Swap {
        /// The server's id for the voter to remove.
        leaving: String,
        /// The server's id for the learner to promote.
        member: String,
    },
    /// Changes a member's peer address.
    Move {
        /// The server's id for the member to update.
        member: String,
        /// The new peer address, `HOST:PORT`.
        address: String,
    },
}

impl MemberChange {
    /// If this change is a removal, returns the member to remove and the other failed members that may be removed with
    /// it. Fails for any other change. It is used by drivers whose servers join a cluster by themselves, and so support
    /// only removals.
    pub(super) fn as_removal(&self) -> Result<(&str, &BTreeSet<String>), Fault> {
        match self {
            Self::Remove { member, gone } => Ok((member, gone)),
            Self::Admit { .. } | Self::Promote { .. } | Self::Swap { .. } | Self::Move { .. } => {
                Err(Fault::Refused(
                    "servers of this kind join automatically; only removal is supported".to_owned(),
                ))
            }
        }
    }
}

/// A server's identity as recorded in its data. It is lost if the data is lost.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Identity {
    /// The server's own name or id for its cluster.
    pub group: String,
    /// This server's member id within that cluster.
    pub member: String,
}

impl Identity {
    /// Returns the id by which agents know a server with this identity.
    pub fn server_id(&self, kind: Kind) -> Option<ServerId> {
        member_id(kind, &self.group, &self.member)
    }
}

/// Builds the id by which agents know a member of a server's cluster.
fn member_id(kind: Kind, group: &str, member: &str) -> Option<ServerId> {
    let is_named = kind.properties().is_named_by_exec;
    let id = if is_named {
        member.to_owned()
    } else {
        format!("{}:{group}/{member}", kind.word())
    };
    id.try_into().ok()
}

/// The directories that hold a server's data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerDataDirs {
    /// The data directory.
    pub dir: PathBuf,
    /// The directory of the server's write-ahead log, if it is kept separately.
    pub log_dir: Option<PathBuf>,
}

/// The state of the local server and its cluster, from a successful poll.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerPollResult {
    /// The identity of the responding server.
    pub identity: Identity,
    /// The server's software version.
    pub version: Option<String>,
    /// The current leader, as this server sees it. Without a leader, the member list and index may not be committed.
    pub leader: Option<String>,
    /// The applied log index, read before the member list so that the list is at least that recent.
    pub index: Option<u64>,
    /// The version of the cluster configuration, if the server supports changes that are conditional on it.
    pub list_version: Option<u64>,
    /// The members of the cluster, according to this server.
    pub members: Vec<ServerMember>,
    /// Problems that the server reports; empty if it is healthy.
    pub troubles: Vec<String>,
}

impl ServerPollResult {
    /// Returns the id by which agents know `member`.
    pub fn member_id(&self, kind: Kind, member: &ServerMember) -> Option<ServerId> {
        member_id(kind, &self.identity.group, &member.member)
    }
}

/// A cluster member, as reported by the server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerMember {
    /// The server's id for the member, unique within the cluster.
    pub member: String,
    /// The member's human-readable name; empty until it has started for the first time.
    pub name: String,
    /// The member's peer addresses, as `HOST:PORT`.
    pub addresses: Vec<String>,
    /// True for a voter, false for a learner.
    pub votes: bool,
    /// The member's numeric id, for servers that are configured with small integer ids. The agents then assign one to
    /// each joining server.
    pub number: Option<u16>,
    /// Whether the member list shows that this member has ever been started under this id; `None` if the list does not
    /// say.
    pub has_run: Option<bool>,
    /// Whether the server reports the member as up; `None` if it does not say.
    pub is_up: Option<bool>,
}

/// An error from reading a server's data, for example when the data does not identify its server.
#[derive(Debug, thiserror::Error)]
#[error(
    "cannot read the data in {} ({problem}): restore it, or replace this server",
    path.display()
)]
pub struct DataError {
    /// The file or directory that could not be read.
    pub path: PathBuf,
    /// A description of the problem.
    pub problem: String,
}

impl DataError {
    /// Returns a function that converts an I/O error at `path` into this error type.
    pub(super) fn at(path: &Path) -> impl Fn(io::Error) -> Self {
        move |error| Self {
            path: path.to_owned(),
            problem: error.to_string(),
        }
    }
}
