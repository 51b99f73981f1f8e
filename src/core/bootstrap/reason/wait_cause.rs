//! Lists the reasons to wait whose details and remedy are worded where they arise.
//!
//! The API reports each with the code `not_admitted` and its own `cause`, on which `exec` and `clone` act.

/// The cause of a [`Reason::Other`](super::Reason::Other).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WaitCause {
    /// The value of `cause` in API responses.
    pub code: &'static str,
    /// True if the wait may need an operator, so that the cluster is not healthy while it lasts.
    pub degrades: bool,
    /// The description, in which `{}` stands for the details.
    pub sentence: &'static str,
}

impl WaitCause {
    pub(crate) const INCOMPATIBLE_PEER: Self = Self {
        code: "incompatible_peer",
        degrades: true,
        sentence: "incompatible agent at {}; it may belong to a running cluster, so no cluster is bootstrapped",
    };
    /// Only a warning, for an agent that already has a cluster.
    pub const PEER_REFUSED: Self = Self {
        sentence: "incompatible agent at {}, which counts as down here",
        ..Self::INCOMPATIBLE_PEER
    };
    /// The agent at a seed belongs to another cluster.
    pub const FOREIGN_SEED: Self = Self {
        code: "foreign_seed",
        degrades: false,
        sentence: "the agents at these seeds belong to another cluster, and clusters never merge: {}",
    };
    pub(crate) const FOUNDERS_NOT_UPGRADED: Self = Self {
        code: "founders_not_upgraded",
        degrades: true,
        sentence: "--founders lists pre-upgrade node ids that match no upgraded agent, or more than one ({})",
    };
    pub(crate) const AGENT_ROLLED_BACK: Self = Self {
        code: "agent_rolled_back",
        degrades: true,
        sentence: "this agent's saved state was rolled back to an older copy, and the local server has not yet \
                   reported whether it has data",
    };
    /// The peers have not yet confirmed that this host's state is current.
    pub const ROLLBACK_CHECK: Self = Self {
        code: "rollback_check",
        degrades: true,
        sentence: "waiting for {} to confirm that this host was not reverted to a snapshot",
    };
    /// Voters that may have been recovered have not answered yet.
    pub const RECOVERY_CHECK: Self = Self {
        code: "recovery_check",
        degrades: false,
        sentence: "looking for {}, in case the cluster was recovered there while this host was down",
    };
    /// The server's data is from a snapshot.
    pub const SNAPSHOT_RESTORED: Self = Self {
        code: "snapshot_restored",
        degrades: true,
        sentence: "the server's data was restored from a snapshot, and lacks the writes acknowledged since",
    };
    pub(crate) const RECOVERY_ON_HOLD: Self = Self {
        code: "recovery_on_hold",
        degrades: false,
        sentence: "a recovery from quorum loss, requested before this agent restarted, is on hold because a majority \
                   of the voters may be running again",
    };
    pub(crate) const ENDPOINT_IN_USE: Self = Self {
        code: "endpoint_in_use",
        degrades: true,
        sentence: "the server has no data, but its endpoint {}, whose vote it must not take over",
    };
    pub(crate) const VOTER_LIST_CHECK: Self = Self {
        code: "voter_list_check",
        degrades: false,
        sentence: "the server joins once {} confirm that no voter has its endpoints",
    };
    pub(crate) const PARTIAL_SEEDS: Self = Self {
        code: "partial_seeds",
        degrades: true,
        sentence: "an outage hides part of a provider's list, so the servers cannot be counted",
    };
    pub(crate) const LOOKUP_FAILED: Self = Self {
        code: "lookup_failed",
        degrades: true,
        sentence: "a lookup of seeds has failed, and may hide the members of an existing cluster",
    };
    pub(crate) const ADDRESS_PENDING: Self = Self {
        code: "address_pending",
        degrades: false,
        sentence: "this agent may be about to advertise another address",
    };
    pub(crate) const INSTANCE_UNREACHABLE: Self = Self {
        code: "instance_unreachable",
        degrades: true,
        sentence: "older instances are stopped or cannot be reached, and may already have a cluster: {}",
    };
    pub(crate) const REMOVAL_UNVERIFIED: Self = Self {
        code: "removal_unverified",
        degrades: true,
        sentence: "this server may have been removed long ago: most voters that it knows are gone, and other hosts report \
                   the voters {}",
    };
    /// Only a warning, and never a reason to wait.
    pub(crate) const STATE_LIMIT: Self = Self {
        code: "state_limit",
        degrades: false,
        sentence: "the agents' replicated state is close to a limit, with {}",
    };
    /// What `/v1/peers` says. The status reports the seats by itself.
    pub const SEAT: Self = Self {
        code: "seat",
        degrades: false,
        sentence: "the server {}",
    };
    pub(crate) const FOUNDERS_REPLACED: Self = Self {
        code: "founders_replaced",
        degrades: true,
        sentence: "most initial members were replaced before the cluster had a server, so none can bootstrap it",
    };
    pub(crate) const DATA_MOVED: Self = Self {
        code: "data_moved",
        degrades: true,
        sentence: "the server has the data of the voter {}, and nothing shows that its former host has stopped",
    };
    /// The state is a copy of another node's.
    pub const STATE_COPIED: Self = Self {
        code: "state_copied",
        degrades: true,
        sentence: "this agent's state is a copy of {}, so no server is started",
    };
    /// The state has woken up in another place, and may have been moved or copied.
    pub const STATE_DISPLACED: Self = Self {
        code: "state_displaced",
        degrades: true,
        sentence: "this agent's state may be a copy, because it belongs to {}",
    };
    /// The backup store has not been read.
    pub const STORE_UNREAD: Self = Self {
        code: "store_unread",
        degrades: true,
        sentence: "the backup store must first say whether the cluster exists{}",
    };
    /// The backup store records a cluster that this agent has not found.
    pub const CLUSTER_EXISTS: Self = Self {
        code: "cluster_exists",
        degrades: true,
        sentence: "no empty cluster is bootstrapped, because the backup store records the cluster {}",
    };
    /// The cluster is closed for a recovery.
    pub const RECOVERING: Self = Self {
        code: "recovering",
        degrades: true,
        sentence: "the cluster is being recovered{}",
    };
    /// A recovery has replaced the cluster of the local data.
    pub const CLUSTER_REPLACED: Self = Self {
        code: "cluster_replaced",
        degrades: true,
        sentence: "a recovery has replaced the cluster of this server's data{}",
    };

    /// Every cause.
    pub const ALL: &'static [Self] = &[
        Self::INCOMPATIBLE_PEER,
        Self::FOUNDERS_NOT_UPGRADED,
        Self::AGENT_ROLLED_BACK,
        Self::ROLLBACK_CHECK,
        Self::RECOVERY_CHECK,
        Self::SNAPSHOT_RESTORED,
        Self::RECOVERY_ON_HOLD,
        Self::ENDPOINT_IN_USE,
        Self::VOTER_LIST_CHECK,
        Self::FOREIGN_SEED,
        Self::PARTIAL_SEEDS,
        Self::LOOKUP_FAILED,
        Self::INSTANCE_UNREACHABLE,
        Self::STATE_COPIED,
        Self::STATE_DISPLACED,
        Self::STORE_UNREAD,
        Self::CLUSTER_EXISTS,
        Self::RECOVERING,
        Self::CLUSTER_REPLACED,
        Self::REMOVAL_UNVERIFIED,
        Self::STATE_LIMIT,
        Self::FOUNDERS_REPLACED,
        Self::SEAT,
        Self::DATA_MOVED,
        Self::ADDRESS_PENDING,
    ];

    /// Returns true if `code` is the cause of an agent that stays away from its cluster because it may be a copy.
    pub fn is_quarantine(code: &str) -> bool {
        [Self::STATE_COPIED.code, Self::STATE_DISPLACED.code].contains(&code)
    }
}
