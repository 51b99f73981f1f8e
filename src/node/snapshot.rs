//! Defines the immutable snapshot of the agent's state. The agent publishes a new one after every change, or after
//! several in a large fleet. The HTTP API, library callers and the retry-join loop read it instead of querying the
//! event loop.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};

use chronik_core::{
    bootstrap::{Attestation, Reason, Status},
    membership::{Member, Membership},
    mode::ServerSigns,
    node::{ClusterName, Epoch, NodeId},
    quorum::Quorum,
    roster::Roster,
    view::View,
};
use chronik_os::quota::QuotaUsage;
use chronik_providers::Instance;
use chronik_rules::{
    planner::{SharedState, Verdict},
    status::ReasonContext,
};
use chronik_servers::{PolledServerStatus, ServerFlag};

use crate::{notice::History, services::server_list::ShownServers};

pub use chronik_core::{counters::Counters, wire::EncryptionStatus};

/// The agent version of each member that reports one.
pub type MemberVersions = BTreeMap<NodeId, Arc<str>>;

/// The voters whose agents have confirmed that their server lost its data.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct LostVoters {
    pub(crate) confirmed: BTreeSet<NodeId>,
}

impl LostVoters {
    /// Returns the voters of an established cluster whose servers have no data, according to gossip. They are only
    /// candidates for data loss, because a voter may just not have started yet. Each one's agent is asked to confirm.
    pub(crate) fn candidates(snapshot: &Snapshot) -> BTreeSet<NodeId> {
        let cluster = snapshot.founding.cluster.as_ref();
        let Some(cluster) = cluster.filter(|cluster| cluster.established) else {
            return BTreeSet::new();
        };

        let mut candidates = BTreeSet::new();
        for member in snapshot.membership.members.values() {
            if member.bootstrap.attestation != Attestation::Empty {
                continue;
            }
            let is_voter = cluster
                .voters
                .iter()
                .any(|voter| voter.is(member.id, &member.endpoints));
            if is_voter {
                candidates.insert(member.id);
            }
        }
        candidates
    }

    /// Returns the voters whose data loss was confirmed, and that still have no data according to `snapshot`.
    pub(crate) fn voters(&self, snapshot: &Snapshot) -> BTreeSet<NodeId> {
        if self.confirmed.is_empty() {
            return BTreeSet::new();
        }

        let candidates = Self::candidates(snapshot);
        self.confirmed.intersection(&candidates).copied().collect()
    }
}

/// The planners' verdict as this agent shows it. Published just before each [`Snapshot`].
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct ShownVerdict {
    /// A change index for long polling. It also increases when a verdict expires.
    pub(crate) index: u64,
    /// The verdict and the time of its observation, unless it is outdated.
    pub(crate) current: Option<(Verdict, Instant)>,
}

impl ShownVerdict {
    /// Returns the value to publish with `snapshot`: the latest verdict in `shared`, unless it is too old, or its
    /// author or the author's server is down. The index rises if the verdict appears, disappears or changes in more
    /// than its times.
    pub(crate) fn next(&self, shared: &SharedState, snapshot: &Snapshot) -> Self {
        let me = snapshot.about.id;
        let latest = shared.verdict(me, &snapshot.membership, snapshot.taken);

        // An isolated agent still lists the author as alive, so it believes only its own verdict or a report of
        // failing writes.
        let is_isolated = snapshot.quorum.stale;
        let believed = latest
            .filter(|(verdict, _)| !is_isolated || verdict.author == me || !verdict.is_writable);

        let has_changed = match (&self.current, believed) {
            (Some((before, _)), Some((after, _))) => !before.is_same_as(after),
            (Some(_), None) | (None, Some(_)) => true,
            (None, None) => false,
        };
        Self {
            index: self.index + u64::from(has_changed),
            current: believed.map(|(verdict, observed_at)| (verdict.clone(), observed_at)),
        }
    }
}

/// The state of the agent at one moment.
#[derive(Debug)]
pub struct Snapshot {
    /// Facts that do not change while the agent runs.
    pub about: Arc<AgentStartupInfo>,
    /// The gossip members.
    pub membership: Arc<Membership>,
    /// The quorum status of the cluster.
    pub quorum: Arc<Quorum>,
    /// The bootstrap status: the decision for the local server, and this node's view of the cluster.
    pub founding: Arc<Status>,
    /// The latest result from each seed provider.
    pub discovery: Arc<Discovery>,
    /// The observed state of the local server, if a driver polls it.
    pub server: Option<Arc<PolledServerStatus>>,
    /// Counters for metrics and diagnosis.
    pub counters: Counters,
    /// Limits on the resources that peers may consume, and their current usage.
    pub budgets: Vec<QuotaUsage>,
    /// Statistics on writes of the node's persistent state.
    pub writes: StateWriteStats,
    /// Recent notices for operators.
    pub notices: Arc<History>,
    /// The gossip encryption status.
    pub encryption: EncryptionStatus,
    /// True once this node has been in contact with another one.
    pub joined: bool,
    /// True while the agent is leaving the cluster.
    pub leaving: bool,
    /// Time at which this view of the agent's state was captured.
    pub taken: Instant,
    /// The members and endpoints that clients can use.
    pub view: Arc<View>,
    /// The list of `GET /v1/servers`.
    pub servers: ShownServers,
    /// The agent version of each member.
    pub versions: Arc<MemberVersions>,
    /// Whose list of voters counts.
    pub roster: Roster,
}

impl Snapshot {
    /// Returns true if there is no sign of a server, so that no message may speak of one.
    pub(crate) fn has_only_agents(&self) -> bool {
        self.server_signs().has_only_agents()
    }

    pub(crate) fn server_signs(&self) -> ServerSigns<'_> {
        ServerSigns {
            membership: &self.membership,
            bootstrap: &self.founding,
            has_driver: self.server.is_some(),
        }
    }

    /// Returns this node's own entry in the member list.
    pub fn myself(&self) -> Option<&Member> {
        self.membership.members.get(&self.about.id)
    }

    /// Returns those of [`Self::unjoined_seeds`] that have not answered with the name of another cluster.
    pub(crate) fn silent_seeds(&self) -> Vec<SocketAddr> {
        let mut seeds = self.unjoined_seeds();
        seeds.retain(|seed| !self.discovery.other_clusters.contains_key(seed));
        seeds
    }

    /// Returns the seeds other than this agent, for as long as it has been in contact with no other agent.
    pub(crate) fn unjoined_seeds(&self) -> Vec<SocketAddr> {
        if self.joined {
            return Vec::new();
        }

        let own = [self.about.advertised, self.about.bound];
        let seeds = self
            .discovery
            .providers
            .iter()
            .flat_map(|report| &report.addrs);
        seeds.copied().filter(|addr| !own.contains(addr)).collect()
    }

    /// Returns a reason to wait, with the fix that applies to this agent.
    pub(crate) fn explain(&self, reason: &Reason) -> String {
        // The fix depends on whether `exec` can read this kind of server's data. It is `None` without `--server`.
        let has_readable_data = self.server.as_deref().map(|status| {
            let flag = status.server.parse::<ServerFlag>();
            flag.is_ok_and(|server| server.kind().properties().data.is_some())
        });

        let context = ReasonContext {
            me: self.about.id,
            membership: &self.membership,
            bootstrap: &self.founding,
            quorum: &self.quorum,
            has_readable_data,
            has_key: !self.encryption.keys.is_empty(),
            has_providers: !self.discovery.providers.is_empty(),
        };
        format!("{}: {}", reason.sentence(), context.fix(reason))
    }

    /// Adds the member's name to each node id in a log message. A command, which is quoted with backticks, stays as it is.
    pub(crate) fn with_names(&self, message: &str) -> String {
        let mut parts: Vec<String> = message.split('`').map(str::to_owned).collect();
        for member in self.membership.members.values() {
            let id = member.id.to_string();
            for prose in parts.iter_mut().step_by(2) {
                if prose.contains(&id) && !prose.contains(member.name.as_str()) {
                    *prose = prose.replace(&id, &format!("{id} ({})", member.name));
                }
            }
        }
        parts.join("`")
    }
}

/// Facts that do not change while the agent runs.
#[derive(Debug)]
pub struct AgentStartupInfo {
    /// This node's id.
    pub id: NodeId,
    /// The start counter of this node; it increases with every restart.
    pub epoch: Epoch,
    /// The name of the cluster that this node belongs to.
    pub cluster: ClusterName,
    /// The address that the gossip sockets are bound to.
    pub bound: SocketAddr,
    /// The gossip address advertised to other nodes.
    pub advertised: SocketAddr,
    /// A human-readable explanation of how the advertised address was chosen.
    pub advertised_because: String,
    /// The path of the state directory.
    pub state_dir: String,
    /// The name of the timing profile (`--profile`).
    pub profile: &'static str,
    /// The start time on the monotonic and wall clocks. Timestamps in API responses are derived from it.
    pub started: Clock,
}

impl AgentStartupInfo {
    /// Returns the number from which the change indexes of this run count. They thus differ from those of earlier runs,
    /// and a long poll from before a restart returns at once. The result stays exact as a JSON number.
    pub(crate) fn index_base(&self) -> u64 {
        const CHANGES_PER_MILLISECOND: u64 = 1_000;
        const EPOCH_RANGE: u64 = 1 << 42;

        self.epoch.0 % EPOCH_RANGE * CHANGES_PER_MILLISECOND
    }
}

/// Simultaneous readings of the monotonic and wall clocks, used to convert an `Instant` to a time of day.
#[derive(Debug, Clone, Copy)]
pub struct Clock {
    /// The monotonic clock reading. The core uses only this clock.
    pub instant: Instant,
    /// The wall clock reading.
    pub wall: SystemTime,
}

impl Clock {
    /// Returns the milliseconds since the Unix epoch, or 0 if the wall clock is earlier than that.
    pub fn unix_ms(&self) -> u64 {
        let since = self
            .wall
            .duration_since(SystemTime::UNIX_EPOCH)
            .unwrap_or_default();
        u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
    }

    /// Returns the wall-clock time at `instant`, clamped to the years 1970 to 9999.
    pub fn wall_at(&self, instant: Instant) -> SystemTime {
        printable_time(match instant.checked_duration_since(self.instant) {
            Some(after) => self.wall + after,
            None => self.wall - self.instant.duration_since(instant),
        })
    }
}

/// Limits `time` to the range that every date formatter in use accepts. Some of them panic outside it.
pub fn printable_time(time: SystemTime) -> SystemTime {
    /// 9999-12-30T00:00:00Z; jiff's range ends on that day.
    const LATEST: Duration = Duration::from_secs(253_402_128_000);
    time.clamp(SystemTime::UNIX_EPOCH, SystemTime::UNIX_EPOCH + LATEST)
}

/// Statistics on writes of the node's persistent state since the agent started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StateWriteStats {
    /// Number of finished writes of the node's state file, including failed ones.
    pub ended: u64,
    /// Number of failed writes of the node's state file.
    pub failed: u64,
    /// Total time spent writing the node's state file.
    pub took: Duration,
}

/// The latest results from the seed providers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Discovery {
    /// A version number that increases with every change to a seed provider's status.
    pub index: u64,
    /// One report per `--retry-join`, in the order given.
    pub providers: Vec<ProviderReport>,
    /// The seeds whose agents have another `--cluster`, each with that name.
    pub other_clusters: BTreeMap<SocketAddr, ClusterName>,
}

/// The status of one seed provider: its latest result, latest error and next poll.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProviderReport {
    /// The provider's name, as in `provider=NAME`.
    pub provider: &'static str,
    /// The full `--retry-join` value, with secrets masked.
    pub spec: String,
    /// The addresses from the last successful poll. A failed poll does not clear them.
    pub addrs: Vec<SocketAddr>,
    /// Details of the instance at each address, if the provider supplies them.
    pub instances: BTreeMap<SocketAddr, Instance>,
    /// Time of the last successful poll.
    pub answered: Option<Instant>,
    /// Duration of the last poll.
    pub took: Option<Duration>,
    /// Warnings that the provider returned along with the addresses.
    pub warnings: Vec<String>,
    /// The error of the last poll, if it failed.
    pub error: Option<String>,
    /// Number of consecutive failed polls.
    pub failures: u32,
    /// Number of polls so far.
    pub polls: u64,
    /// Time of the next poll.
    pub next: Option<Instant>,
}
