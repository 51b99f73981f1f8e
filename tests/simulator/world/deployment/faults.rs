//! Injects faults into a deployment's hosts, agents, servers, disks and links.

use std::time::Duration;

use chronik_core::membership_rpc::ChangeOperation;
use chronik_core::server_version::MinorVersion;
use chronik_rules::planner::History;

use super::{Deployment, Lifecycle};
use crate::world::HostIndex;

pub(super) const CLUSTER_VERSION: MinorVersion = MinorVersion { major: 3, minor: 5 };

/// One fault on one host.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Fault {
    pub(crate) kind: FaultKind,
    pub(crate) host: HostIndex,
    pub(crate) at: Duration,
    pub(crate) lasts: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FaultKind {
    /// The host loses power.
    PowerCut,
    /// Every host in its zone loses power.
    ZoneOutage,
    /// The server stops, and the agent leaves gracefully.
    Shutdown,
    /// The host and its disks are gone permanently. Another host is launched when the fault ends.
    HostLoss,
    /// The same, and the cloud confirms it.
    Termination,
    /// The host asks to leave, and is terminated when the fault ends.
    SpotNotice,
    /// The agent is down, while its server keeps running.
    AgentCrash,
    /// The same, and `exec` restarts the server alone.
    BrokenAgent,
    /// The agent is gone, and the service manager starts the server unchecked.
    Ejected,
    /// The host has missed a rotation, so the others and the store reject it.
    OldSecrets,
    AgentPause,
    /// The server and its launcher are stopped.
    ServerStop,
    /// The server has stopped, and its launcher is about to.
    OrderlyStop,
    /// The server has a later version than the others.
    NewerServer,
    /// The server is restarted with this minor version. It exits if that is older than the cluster's.
    Version(u32),
    BrokenRestoreTool,
    /// The launcher cannot back up its stopped server.
    BrokenExport,
    /// The agent is in maintenance mode, as far as recoveries go.
    Maintenance,
    /// The server exits whenever it is started.
    BrokenServer,
    /// The agent reports an expired certificate, while the server keeps its connections.
    ExpiredCertificate,
    HungDisk,
    /// A follower's writes take this many seconds.
    SlowDisk(u64),
    /// The server cannot run, and its launcher finds no free space.
    FullDisk,
    /// The server's data is destroyed.
    DiskLoss,
    /// The agent's state is destroyed too.
    Reimage,
    /// The server can never open its data again.
    Corruption,
    /// The host reboots, and its data volume is not mounted.
    LateVolume,
    /// The server is restarted with another data directory. It runs only if its data has been moved there.
    OtherDataDir(DirContents),
    /// The cluster refuses writes.
    NoSpaceAlarm,
    /// The server refuses every membership change, transfer of the leadership and request to clear an alarm.
    RefusedSteps,
    /// The server accepts membership changes and transfers of the leadership, but makes none.
    IgnoredSteps,
    /// The host reaches only the others' client ports, which require a password.
    OnlyClientPorts,
    /// No traffic passes to or from the host.
    Isolation,
    /// No traffic passes between the host and this other one.
    CutLink(HostIndex),
    /// The server answers probes, but cannot replicate.
    PeerPortBlocked,
    /// The server replicates, but other hosts cannot probe it.
    ProbesBlocked,
    /// The server replicates, but rejects the certificate with which other hosts probe it.
    ProbesRejected,
    GossipBlocked,
    /// A third of the agent's packets are lost.
    PacketLoss,
    /// The provider that lists other deployments' hosts fails.
    ProviderOutage,
    /// The host cannot reach the backup store.
    StoreOutage,
    /// Its reads and writes of the record take this many seconds.
    SlowRecords(u64),
    /// Its backups take this many seconds to succeed or fail.
    SlowBackups(u64),
    /// An operator requests this change to the host's server.
    Request(ChangeOperation),
}

/// What a launcher finds in a data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DirContents {
    Nothing,
    UnreadableFiles,
    ForeignData,
    OwnData,
}

impl Fault {
    pub(crate) fn end(&self) -> Duration {
        self.at + self.lasts
    }
}

impl Deployment {
    /// Begins the same fault on each of `hosts` now.
    pub(crate) fn inject_all(
        &mut self,
        kind: FaultKind,
        hosts: impl IntoIterator<Item = HostIndex>,
        lasts: Duration,
    ) {
        for host in hosts {
            self.inject(kind, host, lasts);
        }
    }

    /// Begins a fault now.
    pub(crate) fn inject(&mut self, kind: FaultKind, host: HostIndex, lasts: Duration) {
        if kind == FaultKind::ZoneOutage {
            let zone = (host % self.setup.zones..self.hosts.len()).step_by(self.setup.zones);
            return zone.for_each(|host| self.inject(FaultKind::PowerCut, host, lasts));
        }
        self.note(format_args!("fault: {kind:?} on n{host} for {lasts:?}"));
        let fault = Fault {
            kind,
            host,
            at: self.now,
            lasts,
        };
        self.faults.push(fault);
        self.active_faults.push(fault);
        self.begin(fault);
        self.apply_conditions();
    }

    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "the other faults are conditions without an onset"
    )]
    fn begin(&mut self, Fault { kind, host, .. }: Fault) {
        match kind {
            FaultKind::PowerCut | FaultKind::LateVolume => self.kill_agent(host),
            FaultKind::Shutdown if self.has_agent(host) => self.world.leave(host),
            FaultKind::Shutdown => self.kill_agent(host),
            FaultKind::HostLoss | FaultKind::Termination => {
                self.kill_agent(host);
                self.clear_data_dir(host);
                self.hosts[host].lifecycle = Lifecycle::Gone;
            }
            FaultKind::DiskLoss => self.clear_data_dir(host),
            FaultKind::Reimage if self.hosts[host].lifecycle == Lifecycle::InService => {
                self.kill_agent(host);
                self.clear_data_dir(host);
                self.world.wipe(host);
                self.hosts[host].history = History::default();
                self.hosts[host].is_removal_recorded = false;
                self.hosts[host].recovery.record = None;
            }
            FaultKind::Corruption => self.raft.servers[host]
                .data
                .iter_mut()
                .for_each(|data| data.is_corrupt = true),
            FaultKind::ServerStop
            | FaultKind::OrderlyStop
            | FaultKind::BrokenServer
            | FaultKind::Version(_)
            | FaultKind::OtherDataDir(_)
            | FaultKind::FullDisk => {}
            FaultKind::AgentCrash | FaultKind::BrokenAgent | FaultKind::Ejected => {
                return self.kill_agent(host);
            }
            FaultKind::AgentPause if self.has_agent(host) => return self.world.pause(host),
            FaultKind::SpotNotice => return self.submit(ChangeOperation::Remove, host, true),
            FaultKind::Request(operation) => return self.submit(operation, host, false),
            _ => return,
        }
        self.raft.servers[host].process = None;
    }

    /// Lets the remaining faults end now.
    pub(crate) fn end_lasting_faults(&mut self) {
        self.active_faults
            .iter_mut()
            .for_each(|fault| fault.lasts = Duration::ZERO);
    }

    pub(super) fn end_faults(&mut self) {
        while let Some(ended) = self
            .active_faults
            .iter()
            .position(|fault| fault.end() <= self.now)
        {
            let Fault { kind, host, .. } = self.active_faults.remove(ended);
            self.note(format_args!("over: {kind:?} on n{host}"));
            if kind == FaultKind::SpotNotice {
                self.inject(FaultKind::Termination, host, Duration::ZERO);
            } else if matches!(kind, FaultKind::HostLoss | FaultKind::Termination) {
                self.add_host();
            } else if self.world.is_paused(host) && !self.suffers(host, &[FaultKind::AgentPause]) {
                self.world.resume(host);
            }
            self.apply_conditions();
        }
    }

    /// Derives the state of the links and disks from the active faults.
    fn apply_conditions(&mut self) {
        self.oracle.changed_at = self.now;
        self.world.heal();
        self.world.network.egress_loss.clear();
        self.raft.cuts.clear();
        self.raft.is_out_of_space = self.raft.has_quota_alarm
            || self
                .active_faults
                .iter()
                .any(|it| it.kind == FaultKind::NoSpaceAlarm);
        for host in 0..self.hosts.len() {
            for other in (0..self.world.hosts.len()).filter(|other| *other != host) {
                let is_cut = self.is_cut(host, other) || self.has_other_secrets(host, other);
                if is_cut || self.suffers(host, &[FaultKind::GossipBlocked]) {
                    self.world.cut(&[host], &[other]);
                }
                if is_cut || self.suffers(host, &[FaultKind::PeerPortBlocked]) {
                    self.raft.cuts.extend([(host, other), (other, host)]);
                }
            }
            if self.suffers(host, &[FaultKind::PacketLoss]) {
                self.world.network.egress_loss.insert(host, 0.33);
            }
            self.raft.servers[host].is_hung = self.suffers(host, &[FaultKind::HungDisk]);
            self.raft.servers[host].write_delay = Duration::ZERO;
        }
        for fault in &self.active_faults {
            if let FaultKind::SlowDisk(seconds) = fault.kind {
                self.raft.servers[fault.host].write_delay = Duration::from_secs(seconds);
            }
        }
    }

    /// Returns true if a fault of `host` blocks all its traffic with `other`.
    pub(super) fn is_cut(&self, host: HostIndex, other: HostIndex) -> bool {
        self.hosts[host].lifecycle == Lifecycle::Gone
            || self.suffers(
                host,
                &[
                    FaultKind::PowerCut,
                    FaultKind::Isolation,
                    FaultKind::OnlyClientPorts,
                    FaultKind::CutLink(other),
                ],
            )
    }

    pub(super) fn suffers(&self, host: HostIndex, kinds: &[FaultKind]) -> bool {
        self.active_faults
            .iter()
            .any(|fault| fault.host == host && kinds.contains(&fault.kind))
    }

    /// Returns the contents of the host's data directory, unless that is the usual one.
    pub(super) fn other_data_dir(&self, host: HostIndex) -> Option<DirContents> {
        for fault in &self.active_faults {
            if fault.host == host
                && let FaultKind::OtherDataDir(contents) = fault.kind
            {
                return Some(contents);
            }
        }
        None
    }

    pub(super) fn server_version(&self, host: HostIndex) -> MinorVersion {
        let installed = self
            .active_faults
            .iter()
            .rev()
            .filter(|it| it.host == host)
            .find_map(|it| {
                if let FaultKind::Version(minor) = it.kind {
                    Some(minor)
                } else {
                    None
                }
            });
        installed.map_or(CLUSTER_VERSION, |minor| MinorVersion {
            minor,
            ..CLUSTER_VERSION
        })
    }

    pub(super) fn may_run_agent(&self, host: HostIndex) -> bool {
        let is_off = self.suffers(host, &[FaultKind::PowerCut, FaultKind::Shutdown]);
        !is_off
            && !self.suffers(
                host,
                &[
                    FaultKind::AgentCrash,
                    FaultKind::BrokenAgent,
                    FaultKind::Ejected,
                ],
            )
    }

    pub(super) fn kill_agent(&mut self, host: HostIndex) {
        self.world.crash(host);
        self.hosts[host].restart_at = self.now + Duration::from_secs(2);
    }
}
