//! Lists the codes of status problems. `docs/reference/codes.md` is generated from this table and `catalogue`.

pub mod catalogue;

macro_rules! codes {
    ($($name:ident = $word:literal, $meaning:literal, $fix:literal;)+) => {
        #[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Code {
            $($name,)+
            /// The code of a reason to wait, or one from a later release.
            Other(String),
        }

        impl Code {
            pub const TABLE: &[catalogue::Entry] = &[$(($word, $meaning, $fix),)+];

            pub fn as_str(&self) -> &str {
                match self {
                    $(Self::$name => $word,)+
                    Self::Other(word) => word,
                }
            }

            pub fn named(word: &str) -> Self {
                match word {
                    $($word => Self::$name,)+
                    _ => Self::Other(word.to_owned()),
                }
            }
        }
    };
}

impl Code {
    /// Returns true for a problem with what a host offers to clients, or tells them through a handler.
    pub fn concerns_only_clients(&self) -> bool {
        matches!(
            self,
            Self::EndpointFailing
                | Self::EndpointLoopback
                | Self::EndpointUnavailable
                | Self::HandlerFailing
                | Self::HostDraining
        )
    }

    /// Returns true for a problem with the backups.
    pub fn concerns_only_backups(&self) -> bool {
        matches!(
            self,
            Self::BackupConflict | Self::BackupFailed | Self::BackupOverdue
        )
    }
}

codes! {
    AddressChanged = "address_changed", "Too many voters have new addresses for etcd to update its member list",
        "[Restore the addresses, or rebuild the cluster](../servers/etcd.md#changing-addresses)";
    AdmittedNotUp = "admitted_not_up", "A new member's server has not started yet",
        "Start that server";
    AgentDown = "agent_down", "A voter's agent is down, but its server is up",
        "Start the agent";
    ApiUnrestricted = "api_unrestricted", "The agent's systemd unit hides the host's users, so any of them can report for the server",
        "Remove `PrivateUsers=` from the unit, or set `--http-token-file`";
    AutoScalingFailed = "auto_scaling_failed", "This agent cannot complete a lifecycle hook, read termination notices or exchange health with its Auto Scaling group",
        "If this persists, check the [hook's name and the instance's role](../how-to/autoscaling.md#use-your-own-group)";
    BackupConflict = "backup_conflict", "The backup store belongs to another cluster of this name, so this one is not backed up",
        "Give this cluster its own `--backup`";
    BackupFailed = "backup_failed", "The backup store cannot be used, or this agent's last backup or deletion of old backups failed",
        "Correct the reported error";
    BackupOverdue = "backup_overdue", "Changes have gone without a backup for over two intervals",
        "Run `backup now` on the leader's host to see why";
    BelowTarget = "below_target", "There are fewer voters than desired",
        "Start another host";
    BootstrapStalled = "bootstrap_stalled", "A majority of the initial members is gone",
        "Bring them back with their state directories";
    CertificateExpired = "certificate_expired", "A certificate of a server, its agent or their CA has expired",
        "[Renew it](../how-to/tls.md)";
    CertificateExpiring = "certificate_expiring", "Such a certificate expires soon",
        "Renew it";
    ConfigRejected = "config_rejected", "The last reload of the configuration failed",
        "Run `config reload` to see the error";
    StateUnsaved = "state_unsaved", "The agent cannot store a fact that guards the server's data, or its state was deleted",
        "Free space in `--state-dir`, repair its disk, or put it back";
    CopiesMissing = "copies_missing", "The server in a seat has not reported data, or fails its endpoint check",
        "Start it, and have it [report its data](../how-to/own-server.md) once it has a copy";
    CopyIncomplete = "copy_incomplete", "A Chronik server lacks messages that a partition's leader has, although it counts as in sync",
        "[Replace its data](../servers/chronik.md#a-copy-with-a-gap)";
    CrashLoop = "crash_loop", "A server exits after each start",
        "Read the server's log";
    CreatorMissing = "creator_missing", "The cluster of a server that starts from its seat is not known to be created",
        "Start the servers that the message names; see [If no host creates the cluster](../how-to/own-server.md#if-no-host-creates-the-cluster)";
    DataDiffers = "data_differs", "The members of an etcd cluster hold different data, or a change waits because they do",
        "Keep all data, and see [Voters with different data](../how-to/runbook.md#voters-with-different-data)";
    DataDiverged = "data_diverged", "A server's data may have writes that the recovered cluster lacks, so it is not moved aside",
        "Keep that data, and see [Split brain](../how-to/runbook.md#split-brain)";
    DataLost = "data_lost", "A voter's data directory is empty",
        "Mount the data if it still exists; otherwise the voter must be replaced";
    DataReassigned = "data_reassigned", "A server is not added or removed, because Chronik would reassign the partitions without their messages",
        "See [Change the size](../servers/chronik.md#change-the-size)";
    DataRefused = "data_refused", "A server's data belongs to another cluster, or to a member that runs elsewhere or has been replaced, or is not in its directory",
        "Mount the right volume, or move the data aside";
    DataUnavailable = "data_unavailable", "A stream, queue or partition has no leader, or its only server is down",
        "Start the servers that hold it";
    DataUnreadable = "data_unreadable", "A server's data cannot be read",
        "Check the disk and the permissions";
    DatacenterUnreachable = "datacenter_unreachable", "All agents of a datacenter have failed",
        "Check the network connection to it";
    DefragBlocked = "defrag_blocked", "`--auto-defrag` cannot defragment a member that needs it",
        "Remove the reported obstacle";
    DefragRisky = "defrag_risky", "`--auto-defrag` is on, and this etcd version has a rare fault in its defragmentation",
        "[Upgrade etcd](../servers/etcd.md#versions)";
    Defragmenting = "defragmenting", "A member is defragmenting its database, and is not replaced meanwhile",
        "Wait";
    DiskFailing = "disk_failing", "A server's data volume returns errors or is read-only",
        "Copy the data to a working volume";
    DiskFull = "disk_full", "A server has failed on a full data volume",
        "Free space, or grow the volume";
    DiskNearlyFull = "disk_nearly_full", "A volume with a server's data or an agent's state has less than 10% and less than 1 GiB free",
        "Free space, or grow the volume";
    DuplicateAddress = "duplicate_address", "Another live agent advertises this agent's address",
        "Give each host its own `--advertise`, and restart its agent";
    HandlerFailing = "handler_failing", "The last run of an event handler has failed",
        "Correct the handler; its error is in the agent's log";
    HookHeld = "hook_held", "A lifecycle hook holds this instance, because the agents would not replace a terminated server",
        "Remove the reported obstacle, or [replace the server by hand](../how-to/autoscaling.md#when-no-replacement-would-follow)";
    HostDraining = "host_draining", "Some hosts are draining, so clients are not sent there",
        "None; `drain --cancel` puts a host back in service";
    HostExpectsCluster = "host_expects_cluster", "Most hosts use only discovery, but some wait for a cluster, so `/v1/servers` and `servers-changed` have no list",
        "Unless a cluster is intended, remove `--server`, `--bootstrap-expect` and `--founders` there, and restart those agents";
    HostUnlisted = "host_unlisted", "A host can become a voter, but the platform does not list it like the others",
        "Correct its tags or labels, or its `--retry-join`";
    EndpointFailing = "endpoint_failing", "An endpoint fails its `--endpoint-check` on some hosts, so clients are not sent there",
        "Start its service, or correct `--endpoint` or `--endpoint-check`";
    EndpointLoopback = "endpoint_loopback", "An endpoint has a loopback address, which clients on other hosts cannot use",
        "Give `--endpoint` only a port, or an address that the clients reach";
    EndpointUnavailable = "endpoint_unavailable", "No host offers an endpoint, because all of its hosts are drained, down or out of reach",
        "Bring one back, or `forget` those that are permanently gone";
    Fault = "fault", "An agent cannot read or write its state",
        "Repair its state directory";
    FewerReplicas = "fewer_replicas", "A replica group tolerates fewer failures than the voters",
        "Give it more replicas";
    GossipBlocked = "gossip_blocked", "A member has answered its last probe only over TCP, or only through other agents",
        "If this persists, open the gossip port for UDP and TCP in both directions";
    GossipKey = "gossip_key", "Another agent has a different gossip key, or the key file cannot be loaded",
        "Give every host the same key or secrets file";
    HealthUnconfirmed = "health_unconfirmed", "No fault is known, but nothing confirms yet that writes commit or that the voters hold the same data",
        "If this persists, check that the voters' agents have `--server` and are reachable";
    IncompatibleVersion = "incompatible_version", "A server's version is too old or too new for the cluster",
        "Install an accepted version";
    KeyPending = "key_pending", "Some agents have a new gossip key, which they use only once every member has it",
        "[Restart the other agents](../how-to/network.md#add-a-key-to-a-running-cluster) with that key";
    KnownDefects = "known_defects", "This version of Chronik is known to lose acknowledged messages",
        "[Upgrade Chronik](../servers/chronik.md#upgrade-chronik)";
    LeaderAgentDown = "leader_agent_down", "The leader has no agent. Usually the `cause` of `agent_down`",
        "Start that agent";
    LeavePending = "leave_pending", "This host has asked to leave permanently, but its server cannot be removed yet",
        "Remove the reported obstacle";
    LocalServer = "local_server", "A server reports an error to its agent, or the agent cannot check it",
        "Correct the reported error";
    LoginRefused = "login_refused", "The local etcd rejects the agent's login. The `cause` of `local_server`",
        "Correct `--server-secret-file`";
    Maintenance = "maintenance", "Maintenance mode is on",
        "Wait, or run `maintenance off`";
    MaintenanceTurn = "maintenance_turn", "A host has the turn to restart or defragment. Also the `cause` while its server is down",
        "Wait";
    MemberFailed = "member_failed", "An agent without a vote has failed. This degrades only a discovery-only cluster",
        "Start it, or run `forget NODE` if it is permanently gone";
    MemberUnreachable = "member_unreachable", "A member's messages arrive, but nothing reaches it at its advertised address. This degrades the cluster if its failure would",
        "Correct its `--advertise`, or open its gossip port";
    MemberUnlisted = "member_unlisted", "Gossip has no key, and no provider lists a member. A new one is ignored, which degrades the status if it has a service or an event",
        "If it belongs to this deployment, [have it trusted](../security.md#trust-without-a-key). Otherwise stop its agent";
    MemberUnrelated = "member_unrelated", "Some members share no seed with this agent, so two deployments may have merged",
        "[Separate them](cluster.md#separate-merged-deployments), or give all agents a common seed";
    MemberUnresponsive = "member_unresponsive", "An agent is suspected, or keeps being suspected",
        "If this persists, check its network and CPU load";
    MixedVersions = "mixed_versions", "The members run different versions of the server",
        "Finish the upgrade";
    NextStartFails = "next_start_fails", "An agent could not start again from its configuration, token, gossip key or state as they are on disk",
        "Correct the file that the message names";
    NoContact = "no_contact", "This agent reaches no other agent, or too few voters",
        "Check the seeds, the gossip port and the gossip key";
    NoCopy = "no_copy", "The seats have had data, and none has any now",
        "Start a server on a disk that has the data, or [create an empty cluster](../how-to/own-server.md#if-no-host-creates-the-cluster)";
    NoLeader = "no_leader", "There is no leader",
        "Check that a majority of the servers can reach each other";
    NonVoterDown = "non_voter_down", "A server with data but without a vote does not respond",
        "Run `status` on its host";
    OldBackupsKept = "old_backups_kept", "Backups from before a recovery, which never expire, still take space in the store",
        "Delete them when you are sure that you will not return to their data";
    OldClusterRunning = "old_cluster_running", "A server still runs in a cluster that a recovery has replaced",
        "Stop that server now, and keep its data";
    OldDataKept = "old_data_kept", "Data that was moved aside still takes space on this host",
        "Delete it when you are sure that the cluster has all that you need";
    OldPeerAddress = "old_peer_address", "A Chronik server still has the old address of another, and cannot restart in a turn now",
        "See [A new address](../servers/chronik.md#a-new-address)";
    OnlyCopy = "only_copy", "A member stays because it may hold the only copy of some data",
        "Start it, and copy that data elsewhere";
    ProviderEmpty = "provider_empty", "A seed provider finds no host, not even this one. This degrades an agent that has found no other",
        "[Check the provider's spec](../how-to/troubleshooting.md#when-nothing-is-found)";
    ProviderFailed = "provider_failed", "A seed provider is failing",
        "Correct the error that `discovery` shows";
    QuorumLost = "quorum_lost", "Too few voters are available",
        "Bring them back, or see [Lost majority](../how-to/runbook.md#lost-majority)";
    QuorumUnknown = "quorum_unknown", "Too little is known about the voters",
        "Run `bootstrap` for the reason";
    QuotaNearlyFull = "quota_nearly_full", "An etcd's database has reached 80% of its quota",
        "Compact and defragment it, or raise the quota";
    Recovered = "recovered", "The cluster was rebuilt from one copy, and may have lost writes",
        "Check whether applications depend on those writes";
    RecoveryBlocked = "recovery_blocked", "`--auto-recover` lacks proof that the old majority cannot return",
        "Bring the voters back, or see [Lost majority](../how-to/runbook.md#lost-majority)";
    RecoveryCancelled = "recovery_cancelled", "Within the last hour, the agents have cancelled a recovery that could not go on",
        "Correct the reported cause, and ask again if the recovery is still needed";
    RecoveryUnprepared = "recovery_unprepared", "A host does not share the store or lacks the restore tool, or its server was started before `--backup` was set",
        "Supply what is missing, or restart that server";
    RemovalPlanned = "removal_planned", "A member will be removed for the cause in `next_action`",
        "See [Repair causes](#repair-causes)";
    RepairBlocked = "repair_blocked", "A repair cannot proceed",
        "Remove the reported obstacle";
    RepairOff = "repair_off", "Failed voters are not replaced, because there is no gossip key, `--replace-failed` is `never`, or a condition of `--auto-replace` does not hold",
        "Change that setting, or run `voters replace NODE`";
    ReplicasUnavailable = "replicas_unavailable", "A member stays until other replicas are current",
        "Start their servers";
    ReplicationPending = "replication_pending", "A stream, queue or replica lacks a current copy",
        "If this persists, read the server's log";
    RestartDue = "restart_due", "A Chronik server still has the old address of another, and can restart safely",
        "Run `maintenance restart` on its host, unless `--auto-replace` does that";
    RestartRequired = "restart_required", "`voters recover` is waiting for a restart of the local server",
        "Restart it through `exec`, or [cancel the recovery](../recovery.md#cancel-a-recovery)";
    RotationUnfinished = "rotation_unfinished", "A rotation of the secrets has begun, and the old ones still work",
        "Run [`secrets continue`](../how-to/tls.md#rotate-the-secrets)";
    ScaleDown = "scale_down", "A voter will be removed to reach `--voters`",
        "Raise `--voters` to keep it";
    SecretsDiffer = "secrets_differ", "A host uses or trusts other keys or CAs than the rest",
        "Install the [current secrets](../how-to/tls.md) on every host";
    SecretsUnsaved = "secrets_unsaved", "The backup key was changed on the host, and not in the secrets file",
        "[Export the file](../how-to/tls.md#export-a-lost-file), save it and install it";
    ServerDown = "server_down", "A voter's server is down. If the reason is known, `cause` has its code",
        "Start or restart the server";
    ServerNotStarted = "server_not_started", "An initial member has not started",
        "Start it through `exec`; if it runs, check its ports";
    ServerSlow = "server_slow", "A server does not answer its agent in time",
        "Check the host's CPU, memory and disk";
    ServerStarting = "server_starting", "`exec` is starting a server",
        "Wait";
    ServerUnreachable = "server_unreachable", "A server responds to its agent, but not to the other servers",
        "Check its listen address and the firewall";
    SharedHost = "shared_host", "Several voters run on one host",
        "Run each voter on its own host";
    SettingIgnored = "setting_ignored", "A setting of this agent has no effect on the voters",
        "Follow the advice, or remove the setting";
    SingleVoter = "single_voter", "There is only one voter",
        "Set `--voters 3` and add hosts. A server without learners also needs `voters add NODE`";
    SpareNotReady = "spare_not_ready", "A spare cannot take a voter's place",
        "Check its server's log, disk and network";
    StartDelayed = "start_delayed", "A server waits for a reason that `status` on its host explains",
        "Run `status` there";
    StartRefused = "start_refused", "`exec` does not start a server until an operator has acted",
        "Correct the reported error";
    TlsFailing = "tls_failing", "Automatic TLS cannot renew a certificate, or two hosts reject each other's",
        "Give every host the same valid CA file";
    TlsIncomplete = "tls_incomplete", "With automatic TLS, a server still has a plain port or trusts a retired CA",
        "Finish the [move to TLS or the rotation](../how-to/tls.md)";
    TurnFailed = "turn_failed", "A server fails after the work in its turn, so the other hosts' requests are cancelled",
        "Repair or roll back that host, and [ask again](../how-to/maintenance.md#if-a-host-does-not-come-back)";
    TurnOverdue = "turn_overdue", "A host has not come back from its turn in time, so no other host may restart",
        "Bring it back, or [end its turn](../how-to/maintenance.md)";
    TurnRefused = "turn_refused", "A host asks for a turn, but the cluster cannot run without it",
        "Add voters, or remove the reported obstacle";
    TurnWaiting = "turn_waiting", "A host waits for its turn",
        "Wait";
    UnreplicatedData = "unreplicated_data", "A member holds data with one copy",
        "Give that data more replicas";
    UnsupportedVersion = "unsupported_version", "The agents do not add, remove or replace servers of this version, or only with consent",
        "See [Chronik's versions](../servers/chronik.md#versions)";
    UpgradeHeldBack = "upgrade_held_back", "Every voter is upgraded, but a spare keeps etcd's cluster version from rising",
        "Upgrade the spare";
    VolumeMissing = "volume_missing", "A server's data volume is not mounted",
        "Mount it";
    VoterBehind = "voter_behind", "A voter lags",
        "If this persists, check its disk and network";
    VoterFailed = "voter_failed", "A voter's server and agent are down",
        "Start them, or start a new host to take its place";
    VoterListConflict = "voter_list_conflict", "Other hosts count a restarted list of voters, which this agent cannot verify",
        "Make the providers list those hosts, or stop them";
    VoterListRestarted = "voter_list_restarted", "The agents have started a new list of voters after the loss of a majority",
        "If a server runs on these hosts, check its own quorum and data";
    VoterStalled = "voter_stalled", "A voter responds, but does not replicate",
        "Check its disk and network";
    VoterUnverified = "voter_unverified", "A voter shows no evidence of progress",
        "If this persists, run `status` on its host";
    WritesFailing = "writes_failing", "Writes time out or are refused, as with etcd's NOSPACE alarm",
        "Check the servers' disks, quota and network";
    ZoneImbalance = "zone_imbalance", "A voter will be removed to spread the voters",
        "Wait";
}
