//! The reasons for automatic removals, which the history of membership changes records.

/// The reason why a member is removed automatically.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RepairCause {
    /// The server is down, and the other voters' agents agree that its agent has failed.
    HostFailed,
    /// The server is down, and its agent has shut down gracefully or been forgotten. This may be a planned restart.
    HostStopped,
    /// The server is down or keeps crashing, while its agent is alive.
    ServerDown,
    /// The host is alive, but its server has lost its data.
    DataLost,
    /// The server is down, and the cluster has more voters than `--voters`.
    AboveTarget,
    /// The voter is running, but `--voters` was lowered.
    ScaleDown,
    /// The member is running, but a spare in another zone would spread the voters more evenly.
    ZoneImbalance,
    /// The server and its agent are down, and the cloud confirms that their instance is terminated.
    InstanceTerminated,
    /// The server answers, but does not replicate, as with a hung disk.
    Stalled,
    /// A learner or a newly added voter does not start, or does not catch up.
    NotReady,
}

impl RepairCause {
    /// Every cause.
    pub const ALL: &'static [Self] = &[
        Self::HostFailed,
        Self::HostStopped,
        Self::ServerDown,
        Self::DataLost,
        Self::AboveTarget,
        Self::ScaleDown,
        Self::ZoneImbalance,
        Self::InstanceTerminated,
        Self::Stalled,
        Self::NotReady,
    ];

    /// Returns the name used in logs and metrics.
    pub fn code(self) -> &'static str {
        match self {
            Self::HostFailed => "host_failed",
            Self::HostStopped => "host_stopped",
            Self::ServerDown => "server_down",
            Self::DataLost => "data_lost",
            Self::AboveTarget => "above_target",
            Self::ScaleDown => "scale_down",
            Self::ZoneImbalance => "zone_imbalance",
            Self::InstanceTerminated => "instance_terminated",
            Self::Stalled => "stalled",
            Self::NotReady => "not_ready",
        }
    }

    /// Returns true if the member is healthy, and is removed only to reach the desired layout.
    pub fn is_layout_change(self) -> bool {
        matches!(self, Self::ScaleDown | Self::ZoneImbalance)
    }
}
